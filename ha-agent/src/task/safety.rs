//! What keeps this node from being a second active node, or from being promoted when it cannot run
//! the service.

use std::time::Duration;

use ha_failover::{agent, facts};

use super::{Task, now};
use crate::kernel;

/// How long before the end of the lease the containers are silenced.
const SILENCING: Duration = Duration::from_secs(1);

impl Task {
    /// Takes the settings that the protocol relies on from the kernel.
    pub(super) fn follow_kernel(&mut self, drbd: &facts::Drbd) {
        let configured = &self.handle.config.setup;
        if let Some(detection) = drbd.notices_within {
            self.timing = kernel::timing(configured, detection);
            if drbd.connected() {
                self.connected_at = self.connected_at.max(now().saturating_sub(detection));
            }
        }
        let name = &self.resource.name;
        let too_slow = configured.notices_loss.is_some() && self.timing.notices_loss.is_none();
        self.status.unprotected = match kernel::loses_writes(drbd) {
            Some(problem) => Some(kernel::explain(
                name,
                &problem,
                "there is no automatic failover from this node",
            )),
            None => too_slow.then(|| {
                let problem = "the kernel's ping-int and ping-timeout are too long for the lease";
                kernel::explain(name, problem, "the service stops when etcd is unreachable")
            }),
        };
    }

    /// Has the containers silenced before another node can start them, whatever becomes of this
    /// thread and of the stop.
    pub(super) fn set_deadline(&self) {
        let Some(agent) = &self.agent else {
            return;
        };
        // A peer waits a whole lease after it has lost its connection to a Primary. Until then a
        // clean stop can go on.
        let by_connection =
            self.connected_at + self.timing.lease.saturating_sub(self.timing.margin);
        let left = agent
            .until()
            .max(by_connection)
            .saturating_sub(now() + SILENCING);
        self.silencer.set(if self.step_down == StepDown::Now {
            Duration::ZERO
        } else {
            left
        });
    }

    /// Nothing of the resource is bound to a lease on this node any more.
    pub(super) fn unguard(&mut self) {
        self.watchdog.release(&self.resource.name);
        self.silencer.cancel();
        self.step_down = StepDown::No;
    }

    pub(super) fn check_state_dir(&mut self) {
        let checked = agent::can_record(&self.state_dir, &self.resource.name);
        self.unwritable = checked.err().map(|e| e.chain());
    }

    /// Whether a start could be recorded. If not, it counts as failed before the record or DRBD has
    /// changed.
    pub(super) fn can_start(&mut self) -> bool {
        self.check_state_dir();
        let Some(why) = self.unwritable.clone() else {
            return true;
        };
        self.start_failed(why);
        self.handle.wake();
        false
    }

    pub(super) fn start_failed(&mut self, why: String) {
        self.flap_guard.start_failed(now(), why);
        self.blocked = true;
        self.status.failed_starts += 1;
    }
}

/// Whether this node has lost the right to run the service. A switchover is not such a case: it can
/// be given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StepDown {
    No,
    /// The containers may shut down until the deadline.
    Cleanly,
    /// They cannot shut down, or the stop has failed.
    Now,
}
