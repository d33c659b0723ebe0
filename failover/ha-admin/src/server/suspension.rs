//! Keeps a call from waiting for ever on a store whose I/O is suspended, as after the loss of the peer in manual mode.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use ha_failover::{Node, Result};

use crate::base::error::failed;

/// The agents resume I/O sooner, and an operator much later.
const LONGEST_SUSPENSION: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(500);

/// Watches the I/O of one store.
pub(super) struct SuspensionWatch {
    node: Node,
    suspended_since: Option<Instant>,
}

impl SuspensionWatch {
    pub(super) fn new(node: Node) -> Self {
        SuspensionWatch {
            node,
            suspended_since: None,
        }
    }

    /// Fails once I/O has been suspended for too long.
    pub(super) fn check(&mut self) -> Result<()> {
        // A state that cannot be read is no reason to give up.
        let drbd = self.node.drbd().ok().flatten();
        if drbd.is_none_or(|drbd| drbd.suspended.is_none()) {
            self.suspended_since = None;
            return Ok(());
        }
        let since = self.suspended_since.get_or_insert_with(Instant::now);
        if since.elapsed() < LONGEST_SUSPENSION {
            return Ok(());
        }
        let resource = &self.node.resource().name;
        Err(failed(format!("the I/O of {resource} is suspended"))
            .remedy(format!("see `failover status {resource}`")))
    }

    /// Runs `work` in a thread. If that is given up, it ends with the session, so it must be safe to kill at any point.
    pub(super) fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, result) = mpsc::channel();
        std::thread::spawn(move || drop(sender.send(work())));
        loop {
            match result.recv_timeout(POLL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) => self.check()?,
                Err(RecvTimeoutError::Disconnected) => return Err(failed("the step has crashed")),
            }
        }
    }
}
