//! The deadlines that keep this node from being a second active node.

use std::time::Duration;

use ha_arbiter::{Agent, Config};
use ha_failover::agent::AgentState;
use ha_failover::facts::Drbd;
use ha_failover::placement::Watchdog;

use super::state::{EtcdEngine, Phase, Urgency};
use crate::host::Operation;
use crate::supervisor::kernel;
use crate::supervisor::service::Service;

/// How long before the end of the lease the containers are silenced.
const SILENCING: Duration = Duration::from_secs(1);

/// The age of a reading that the margin covers, and the time in which it can feed the watchdog.
const SLACK: Duration = Duration::from_millis(500);

impl EtcdEngine {
    /// Takes the settings that the protocol relies on from the kernel.
    pub(super) fn follow_kernel(&mut self, now: Duration, drbd: &Drbd, age: Duration) {
        let configured = &self.setup.config;
        self.lag = age.saturating_sub(SLACK);
        if let Some(detection) = drbd.notices_within {
            self.timing = kernel::timing(configured, detection);
            if drbd.connected() {
                self.connected_at = self.connected_at.max(now.saturating_sub(detection + age));
            }
        }
        // A connection then no longer shows that no peer is Primary.
        self.timing.notices_loss.take_if(|_| drbd.two_primaries);
    }

    pub(super) fn set_deadlines(&mut self, service: &mut Service, now: Duration) {
        service.deadlines.renewed = self
            .machine
            .as_ref()
            .map(Agent::renewed)
            .filter(|at| !at.is_zero());
        // A deleted record does not show that no peer has taken over, so isolation then lasts while I/O is suspended.
        let stays_isolated = self.machine.is_none() && self.is_isolated && service.is_io_blocked();
        let isolate = if stays_isolated {
            service.deadlines.isolate
        } else {
            self.isolation_deadline(service).filter(|_| service.primary)
        };
        service.deadlines.isolate = isolate;
        self.is_isolated = isolate.is_some_and(|at| now >= at);
        service.status.isolated = self.is_isolated;
        let is_waiting = self.phase == Phase::Running && self.urgency == Urgency::None;
        if self.is_isolated && is_waiting && !stays_isolated {
            let text = "neither the peer nor etcd answers, so the containers are off the network until one does";
            service.status.set_state(AgentState::Waiting, text);
        }
        let timeout = watchdog_timeout(&self.timing);
        let machine = self
            .machine
            .as_ref()
            .filter(|m| service.primary && !m.is_confirming(now));
        let Some(until) = machine.map(Agent::until) else {
            self.urgency = Urgency::None;
            service.clear_deadlines();
            let needed = service.automatic().watchdog == Watchdog::Required
                || service.operation() == Some(&Operation::Promote);
            service.use_watchdog(timeout, None);
            service.deadlines.watchdog_timeout.take_if(|_| !needed);
            return;
        };
        service.use_watchdog(timeout, Some(until));
        // A peer waits a whole lease after losing its connection to a Primary. Until then a clean
        // stop can continue.
        let by_connection =
            self.connected_at + self.timing.lease.saturating_sub(self.timing.margin);
        service.deadlines.silence = Some(match self.urgency {
            Urgency::Now => Duration::ZERO,
            _ => until.max(by_connection).saturating_sub(SILENCING),
        });
        let [is_isolated, is_killed] = service.enforced();
        if is_isolated && self.urgency == Urgency::None {
            service.deadlines.silence = None;
        }
        // A reset would silence nothing more. A store that cannot write is evicted if it does not stop.
        let has_hook = service.resource.hooks.deactivate.is_some();
        if is_isolated || (is_killed && service.is_io_blocked() && !has_hook) {
            service.deadlines.reset = None;
        }
    }
}

/// What is left of a lease after two renewals, or the connection to the peers, have failed.
fn watchdog_timeout(config: &Config) -> Duration {
    let renewals = 2 * (config.renew + config.patience);
    let connection = config
        .notices_loss
        .map_or(Duration::ZERO, |loss| loss + SLACK);
    let left = config.lease.saturating_sub(config.margin);
    Duration::from_secs(left.saturating_sub(renewals.max(connection)).as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_accepted_lease_leaves_time_to_stop() {
        let seconds = Duration::from_secs;
        let config = |lease, loss: Option<u64>| Config {
            notices_loss: loss.map(Duration::from_millis),
            ..crate::config::timing(ha_arbiter::Nodes::NONE, seconds(lease))
        };
        assert_eq!(watchdog_timeout(&config(20, None)), seconds(8));
        assert_eq!(watchdog_timeout(&config(20, Some(10_500))), seconds(7));
        for loss in [None, Some(4000), Some(11_000)] {
            for config in (1..60)
                .map(|lease| config(lease, loss))
                .filter(|c| c.check().is_ok())
            {
                assert!(watchdog_timeout(&config) >= config.stop, "{config:?}");
            }
        }
    }
}
