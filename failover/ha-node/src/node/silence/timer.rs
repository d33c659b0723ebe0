//! Silences a store at a deadline, even if the thread that set the deadline hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::{Silenced, silence};
use ha_core::placement::Resource;

/// How often an expired timer looks for containers that were started since.
const REPEAT: Duration = Duration::from_millis(500);

/// Calls [`silence`] on a thread of its own when a deadline passes, and repeats that until the
/// deadline is moved.
#[derive(Debug)]
#[must_use = "dropping this cancels the deadline"]
pub struct Timer {
    deadlines: Sender<Option<Instant>>,
    fired: Arc<AtomicBool>,
}

impl Timer {
    /// Starts a timer without a deadline. `report` is called after containers were silenced.
    ///
    /// # Errors
    ///
    /// When the thread cannot be started.
    pub fn new(
        resource: &Resource,
        report: impl Fn(&Silenced) + Send + 'static,
    ) -> io::Result<Self> {
        let (deadlines, changes) = mpsc::channel::<Option<Instant>>();
        let fired = Arc::new(AtomicBool::new(false));
        let (resource, flag) = (resource.clone(), Arc::clone(&fired));
        let work = move || {
            let mut deadline: Option<Instant> = None;
            let mut not_before = Instant::now();
            let mut last = Silenced::default();
            loop {
                let left =
                    |at: Instant| at.max(not_before).saturating_duration_since(Instant::now());
                match changes.recv_timeout(deadline.map_or(Duration::MAX, left)) {
                    Ok(new) => {
                        deadline = new;
                        if new.is_none() {
                            last = Silenced::default();
                        }
                    }
                    Err(RecvTimeoutError::Disconnected) => return,
                    Err(RecvTimeoutError::Timeout) => {
                        let done = silence(&resource, Duration::ZERO);
                        flag.fetch_or(!done.containers.is_empty(), Ordering::SeqCst);
                        let is_new =
                            done.containers != last.containers || done.errors != last.errors;
                        if is_new && !done.is_empty() {
                            report(&done);
                        }
                        (last, not_before) = (done, Instant::now() + REPEAT);
                    }
                }
            }
        };
        thread::Builder::new()
            .name("ha-silence".into())
            .spawn(work)?;
        Ok(Timer { deadlines, fired })
    }

    /// Moves the deadline to `left` from now.
    pub fn set(&self, left: Duration) {
        // The thread lives as long as this value.
        let _ = self.deadlines.send(Instant::now().checked_add(left));
    }

    /// Removes the deadline.
    pub fn cancel(&self) {
        let _ = self.deadlines.send(None);
    }

    /// Whether containers were killed since the last call.
    #[must_use]
    pub fn take_fired(&self) -> bool {
        self.fired.swap(false, Ordering::SeqCst)
    }
}
