//! Decides how long a stop that cannot be skipped waits for the store's lock. The stop first waits,
//! then asks the command that holds the lock to end, and finally gives up.

use std::time::Duration;

use super::Service;
use crate::host::StoreJob;
use crate::supervisor::node::Context;

/// The minimum wait for the store's lock, and also the time that an interrupted command gets to
/// roll back.
const MIN_LOCK_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(crate) enum LockWait {
    /// The stop has been waiting for the lock since this time.
    WaitingSince(Duration),
    /// The command that holds the lock was asked to end at this time.
    HolderInterruptedAt(Duration),
}

impl Service {
    /// Call this after each stop that found the store locked. Returns `true` if the stop should be
    /// retried, and `false` when only force can free the store.
    pub(crate) fn should_keep_waiting_for_lock(&mut self, cx: &mut Context<'_>) -> bool {
        let stop_deadlines = self.resource.containers.iter().map(|c| c.stop_deadline);
        let max_wait = stop_deadlines.fold(MIN_LOCK_WAIT, Duration::max);
        match *self.lock_wait.get_or_insert(LockWait::WaitingSince(cx.now)) {
            LockWait::WaitingSince(at) if cx.now.saturating_sub(at) < max_wait => true,
            LockWait::WaitingSince(_) => {
                self.submit(cx, StoreJob::InterruptCommand { only_hung: false });
                self.lock_wait = Some(LockWait::HolderInterruptedAt(cx.now));
                true
            }
            LockWait::HolderInterruptedAt(at) => cx.now < at + MIN_LOCK_WAIT,
        }
    }
}
