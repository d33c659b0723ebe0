//! The last rungs of recovery, for a store that cannot be stopped in order.

use std::time::Duration;

use ha_failover::agent::AgentState;

use crate::host::StoreJob;
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// How long forced stops are attempted before the store is evicted.
const FORCE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Ladder {
    /// Set while the containers are silenced and the store is stopped by force.
    evict_at: Option<Duration>,
}

impl Ladder {
    pub(super) fn step(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
    ) {
        let Some(why) = service.stuck.clone() else {
            (self.evict_at, service.escalated) = (None, false);
            return;
        };
        let target = match &service.status.disarmed {
            Some(disarmed) => Err(disarmed.line()),
            None => engine.target(service, None, CauseKind::Stuck),
        };
        if let (None, Err(no)) = (self.evict_at, &target) {
            service.degraded = Some(format!("{why}; {no}"));
            return;
        }
        let evict_at = *self.evict_at.get_or_insert_with(|| {
            service.submit(cx, StoreJob::InterruptCommand { only_hung: false });
            // What has already survived its kill gets no more time.
            cx.now
                + if service.hung {
                    Duration::ZERO
                } else {
                    FORCE_TIMEOUT
                }
        });
        service.escalated = true;
        service.schedule.wake_at(cx.now, evict_at);
        let cause = Cause::new(CauseKind::Stuck, &why);
        let reason = cause.reason(cx.me());
        if let Ok(to) = &target {
            engine.yield_to(service, cx, to, cause);
            if cx.now >= evict_at {
                service.evict(cx, &why);
            }
        }
        if !service.is_evicting() {
            service.step_down(cx, &why, true, Some(reason));
            let text = format!(
                "{why}; {}",
                target.err().as_deref().unwrap_or("stopping by force")
            );
            service
                .status
                .set_state(AgentState::Stopping, format!("stepping down: {text}"));
            service.degraded = Some(text);
        }
    }
}
