//! The clients that write during a drill.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ha_failover::{Cluster, Error, ErrorKind, Result, operate};

use super::workload::client;
use super::workload::verdict::{self, History};

pub(super) const WRITERS: u32 = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The writers, on a thread, with what was acknowledged so far.
pub(super) struct Writers {
    stop: Arc<AtomicBool>,
    history: Arc<Mutex<History>>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl Writers {
    pub(super) fn start(addresses: Vec<SocketAddr>) -> Result<Self> {
        let (stop, history) = (
            Arc::<AtomicBool>::default(),
            Arc::<Mutex<History>>::default(),
        );
        let (stops, notes) = (Arc::clone(&stop), Arc::clone(&history));
        let write = move || {
            client::write_gently(&addresses, WRITERS, WRITE_INTERVAL, &stops, &|line| {
                if let Some(report) = verdict::Report::from_line(line) {
                    notes
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(report);
                }
                Ok(())
            })
        };
        let thread = thread::Builder::new().name("ha-drill".into()).spawn(write);
        let thread = thread.map_err(|e| {
            Error::new(ErrorKind::Observe, "cannot start the writer thread").caused_by(e)
        })?;
        Ok(Writers {
            stop,
            history,
            thread,
        })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn mark(&self) -> usize {
        self.lock().len()
    }

    pub(super) fn await_reply(
        &self,
        cluster: &Cluster,
        node: &str,
        from: usize,
        listen: &[(&str, SocketAddr)],
    ) -> Result<()> {
        operate::announce_step(cluster, "wait for the workload", REPLY_TIMEOUT);
        let begun = Instant::now();
        while !self.lock().answered_by(node, from) {
            if begun.elapsed() > REPLY_TIMEOUT {
                let at = listen.iter().find(|(name, _)| *name == node);
                let at = at.map(|(_, at)| at.to_string()).unwrap_or_default();
                let text = format!("the drill container does not answer at {at} on {node}");
                return Err(Error::new(ErrorKind::Observe, text)
                    .remedy("open that TCP port between the nodes, or choose another port; if it is open, the store is overloaded"));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Lets each writer finish its record.
    pub(super) fn stop(self) -> History {
        self.stop.store(true, Ordering::Relaxed);
        // Its lines are in the history in any case.
        let _ = self.thread.join();
        std::mem::take(&mut *self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
