//! The last rungs of recovery, for a store that cannot be stopped in order.

use std::time::Duration;

use ha_failover::agent::AgentState;

use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// How long forced stops are attempted before the whole node is given up.
const FORCE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Rung {
    #[default]
    None,
    /// The containers are silenced, and the store is stopped by force.
    Force { until: Duration },
    /// The other stores move away.
    Evacuate,
    /// The watchdog is no longer fed.
    Reset,
}

impl Rung {
    pub(super) fn step(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
    ) {
        let Some(why) = service.stuck.clone() else {
            (*self, service.escalated) = (Rung::None, false);
            return;
        };
        let target = match &service.status.disarmed {
            Some(disarmed) => Err(disarmed.line()),
            None => engine.target(service, None, CauseKind::Stuck),
        };
        let has_watchdog = service.deadlines.watchdog_timeout.is_some()
            && matches!(cx.host.watchdog(), Some(Ok(_)));
        let (next, action) = match (*self, &target) {
            (Rung::None, Err(no)) => {
                service.degraded = Some(format!("{why}; {no}"));
                return;
            }
            (Rung::None, Ok(_)) => (
                Rung::Force {
                    until: cx.now + FORCE_TIMEOUT,
                },
                "stopping by force",
            ),
            (Rung::Force { until }, _) if cx.now < until => (*self, "stopping by force"),
            // A reset would not bring the service back.
            (_, Err(no)) => (Rung::Force { until: cx.now }, no.as_str()),
            _ if !has_watchdog => (
                Rung::Force { until: cx.now },
                "no watchdog can reset this node, so reboot it",
            ),
            _ if cx.node.healthy_stores > 0 => (
                Rung::Evacuate,
                "this node resets once its other stores have moved",
            ),
            _ => (Rung::Reset, "the watchdog resets this node"),
        };
        (*self, service.escalated) = (next, true);
        let cause = Cause::new(CauseKind::Stuck, &why);
        let reason = cause.reason(cx.me());
        if let Ok(to) = &target {
            engine.yield_to(service, cx, to, cause);
        }
        service.step_down(cx, &why, true, Some(reason));
        let text = format!("{why}; {action}");
        service
            .status
            .set_state(AgentState::Stopping, format!("stepping down: {text}"));
        service.degraded = Some(text);
    }
}
