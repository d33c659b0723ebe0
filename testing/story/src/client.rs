//! The client on the third node: its output is read while it runs, and every acknowledgement is
//! kept.

use std::io::{BufRead, BufReader};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use uml_lab::{Child, Command, Node};

pub use tools::workload::PROGRAM;
use tools::workload::verdict::Report;
pub use tools::workload::verdict::{History, Verdict};

/// A running client; its history so far can be read at any time.
#[derive(Debug)]
pub struct Client {
    /// When it was started: the beginning of its own clock.
    pub started: Instant,
    child: Child,
    shared: Arc<Shared>,
    reader: JoinHandle<()>,
}

#[derive(Debug, Default)]
struct Shared {
    history: Mutex<History>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Starts `workload client` on `node`: `writers` writers send to `address`, and pause after
    /// each answer. A `precise` one times outages to 50 ms.
    pub fn start(
        node: &Node,
        workload: &str,
        address: &str,
        writers: u32,
        pause: Duration,
        precise: bool,
    ) -> Result<Self> {
        let command = Command::new(workload)
            .arg(if precise { "precise-client" } else { "client" })
            .arg(address)
            .arg(writers.to_string())
            .arg(pause.as_millis().to_string());
        let started = Instant::now();
        let child = node.spawn(command).context("starting the client")?;
        let stdout = child.stdout();
        let shared = Arc::<Shared>::default();
        let reader = std::thread::spawn({
            let shared = Arc::clone(&shared);
            move || {
                for line in BufReader::new(stdout).lines() {
                    let Ok(line) = line else { break };
                    if let Some(report) = Report::from_line(&line) {
                        shared.lock().push(report);
                        shared.changed.notify_all();
                    }
                }
            }
        });
        Ok(Self {
            started,
            child,
            shared,
            reader,
        })
    }

    /// The current position in the history.
    #[must_use]
    pub fn mark(&self) -> usize {
        self.shared.lock().len()
    }

    /// Reads the history so far.
    pub fn look<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&self.shared.lock())
    }

    /// Waits until the history fulfils `condition`; after `patience`, returns an error with the
    /// text `what`.
    pub fn wait_until(
        &self,
        what: &str,
        patience: Duration,
        condition: impl Fn(&History) -> bool,
    ) -> Result<()> {
        let deadline = Instant::now() + patience;
        let mut history = self.shared.lock();
        let (answered, unanswered) = (history.acknowledged(), history.unknown());
        while !condition(&history) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                bail!(
                    "the client did not see {what} within {} s: {} records were acknowledged meanwhile, {} got no answer",
                    patience.as_secs(),
                    history.acknowledged() - answered,
                    history.unknown() - unanswered
                );
            }
            history = self
                .shared
                .changed
                .wait_timeout(history, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        Ok(())
    }

    /// Waits for `count` more acknowledged records.
    pub fn more(&self, count: usize, patience: Duration) -> Result<()> {
        let goal = self.look(History::acknowledged) + count;
        self.wait_until(
            &format!("{count} more acknowledgements"),
            patience,
            |history| history.acknowledged() >= goal,
        )
    }

    /// Lets every writer finish its record, ends the client, and returns its history.
    pub fn stop(self, patience: Duration) -> Result<History> {
        self.child
            .kill(libc::SIGTERM)
            .context("stopping the client")?;
        self.child
            .wait(patience)
            .context("waiting for the client")?;
        if self.reader.join().is_err() {
            bail!("the reader of the client panicked");
        }
        Ok(std::mem::take(&mut *self.shared.lock()))
    }
}
