//! The recovery ladder: frees a store that cannot be stopped cleanly, first by a forced stop and
//! then by an eviction.
//!
//! The escalation begins only if the cluster is armed and a peer can take over, because it kills
//! the containers and would otherwise only end whatever service is left. A step also evicts the
//! store only while both conditions hold.

use std::time::Duration;

use ha_failover::agent::AgentState;

use crate::host::StoreJob;
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// How long forced stops are attempted before the store is evicted.
const FORCED_STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RecoveryLadder {
    /// When the store is to be evicted. The time is set while the containers are killed and forced
    /// stops are attempted.
    evict_at: Option<Duration>,
}

impl RecoveryLadder {
    pub(super) fn step(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
    ) {
        let Some(stuck_reason) = service.stuck_reason.clone() else {
            (self.evict_at, service.forced_recovery_active) = (None, false);
            return;
        };
        let target = match &service.status.disarmed {
            Some(disarmed) => Err(disarmed.line()),
            None => engine.choose_target(service, None, CauseKind::Stuck),
        };
        if let (None, Err(why_no_target)) = (self.evict_at, &target) {
            service.degraded_reason = Some(format!("{stuck_reason}; {why_no_target}"));
            return;
        }
        let evict_at = *self.evict_at.get_or_insert_with(|| {
            service.submit(cx, StoreJob::InterruptCommand { only_hung: false });
            // If the last operation has hung, a forced stop would hang too, so the eviction is due
            // at once.
            cx.now
                + if service.last_operation_hung {
                    Duration::ZERO
                } else {
                    FORCED_STOP_TIMEOUT
                }
        });
        service.forced_recovery_active = true;
        service.schedule.wake_at(cx.now, evict_at);
        let cause = Cause::new(CauseKind::Stuck, &stuck_reason);
        let stop_reason = cause.reason(cx.me());
        if let Ok(to) = &target {
            engine.yield_to(service, cx, to, cause);
            if cx.now >= evict_at {
                service.evict(cx, &stuck_reason);
            }
        }
        if !service.is_evicting() {
            service.step_down(cx, &stuck_reason, true, Some(stop_reason));
            let status_text = format!(
                "{stuck_reason}; {}",
                target.err().as_deref().unwrap_or("stopping by force")
            );
            service.status.set_state(
                AgentState::Stopping,
                format!("stepping down: {status_text}"),
            );
            service.degraded_reason = Some(status_text);
        }
    }
}
