//! Wakes a waiting task, and invalidates what it has read from DRBD.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::runtime::locked;

#[derive(Clone)]
pub(super) struct Waker {
    wakeups: SyncSender<()>,
    since: Arc<Mutex<Instant>>,
}

impl Waker {
    pub(super) fn new() -> (Self, Receiver<()>) {
        let (wakeups, receiver) = sync_channel(1);
        let since = Arc::new(Mutex::new(Instant::now()));
        (Waker { wakeups, since }, receiver)
    }

    pub(super) fn valid_since(&self) -> Instant {
        *locked(&self.since)
    }

    /// What was read of DRBD before `at` is too old for the task.
    pub(super) fn invalidate(&self, at: Instant) {
        let mut since = locked(&self.since);
        *since = at.max(*since);
    }

    pub(super) fn wake(&self) {
        self.invalidate(Instant::now());
        // Full: then it wakes anyway.
        let _ = self.wakeups.try_send(());
    }
}
