//! A necessary stop that finds the store locked: it waits, then asks the command to end, and then gives up.

use std::time::Duration;

use super::Service;
use crate::host::StoreJob;
use crate::supervisor::node::Context;

/// The least wait, and the time that an interrupted command has to roll back.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(crate) enum LockWait {
    Since(Duration),
    Interrupted(Duration),
}

impl Service {
    /// Call it after each attempt. Returns `false` when only force can help.
    pub(crate) fn waits_for_lock(&mut self, cx: &mut Context<'_>) -> bool {
        let stop_deadlines = self.resource.containers.iter().map(|c| c.stop_deadline);
        let patience = stop_deadlines.fold(PATIENCE, Duration::max);
        match *self.lock_wait.get_or_insert(LockWait::Since(cx.now)) {
            LockWait::Since(at) if cx.now.saturating_sub(at) < patience => true,
            LockWait::Since(_) => {
                self.submit(cx, StoreJob::InterruptCommand { only_hung: false });
                self.lock_wait = Some(LockWait::Interrupted(cx.now));
                true
            }
            LockWait::Interrupted(at) => cx.now < at + PATIENCE,
        }
    }
}
