//! The deadlines that keep this node from being a second active node.
//!
//! A peer may start the service when this node's lease has ended, so this node must stop answering
//! clients before then. While it is Primary, it gives the host up to three deadlines: `isolate`
//! takes the containers off the network, `silence` kills them, and `reset` lets the watchdog reset
//! the node. The host enforces them even if the supervisor stalls.
//!
//! While the lease is in force, `silence` or `reset` is lifted only after the host has confirmed
//! that the containers are off the network, or that the kernel will take them off. The deadlines are postponed only at the agent's start,
//! while the state machine asks etcd about a lease that has already ended.

use std::time::Duration;

use ha_arbiter::{Agent, Config};
use ha_failover::agent::AgentState;
use ha_failover::facts::Drbd;
use ha_failover::placement::Watchdog;

use super::state::{EtcdEngine, ServicePhase, StopUrgency};
use crate::feeder::PATIENT_TIMEOUT;
use crate::host::Operation;
use crate::supervisor::kernel;
use crate::supervisor::node::next_multiple;
use crate::supervisor::service::Service;

/// How long before the end of the lease the containers are killed.
const CONTAINER_KILL_LEAD_TIME: Duration = Duration::from_secs(1);

/// Up to this age, a reading of DRBD does not lengthen the assumed failure detection time, because
/// the lease's safety margin covers the delay. The watchdog's timeout leaves the same time to feed
/// the watchdog after a reading.
const READING_AGE_ALLOWANCE: Duration = Duration::from_millis(500);

/// How often the reset of a store that fails closed is postponed.
const RESET_STEP: Duration = Duration::from_secs(5);

impl EtcdEngine {
    /// Updates from the kernel's settings how long DRBD takes to detect a lost peer. That time
    /// limits how long a DRBD connection lets the owner stay active without etcd (rule 5 of
    /// `ha-arbiter`).
    pub(super) fn update_timing_from_kernel(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        reading_age: Duration,
    ) {
        let configured_timing = &self.setup.config;
        self.excess_reading_age = reading_age.saturating_sub(READING_AGE_ALLOWANCE);
        if let Some(detection_time) = drbd.notices_within {
            self.timing = kernel::timing_with_detection(configured_timing, detection_time);
            if drbd.connected() {
                self.all_peers_connected_at = self
                    .all_peers_connected_at
                    .max(now.saturating_sub(detection_time + reading_age));
            }
        }
        // A DRBD connection normally renews the lease, because a connected peer cannot become
        // Primary. With `allow-two-primaries` it can, so that kind of renewal is switched off.
        self.timing.notices_loss.take_if(|_| drbd.two_primaries);
    }

    pub(super) fn set_deadlines(&mut self, service: &mut Service, now: Duration) {
        service.deadlines.renewed = self
            .state_machine
            .as_ref()
            .map(Agent::renewed)
            .filter(|at| !at.is_zero());
        // Deleting the record removes the lease, and would put isolated containers back on the
        // network. A peer may have taken over before the deletion, and both nodes would then answer
        // clients. The isolation therefore stays in force for as long as this node's I/O is
        // blocked.
        let stays_isolated_without_record =
            self.state_machine.is_none() && self.is_isolated && service.is_io_blocked();
        let isolate_at = if stays_isolated_without_record {
            service.deadlines.isolate
        } else {
            let is_unrivalled = (self.state_machine.iter()).any(|it| !it.may_have_successor());
            self.isolation_deadline(service)
                .filter(|_| service.is_primary)
                .map(|at| if is_unrivalled { Duration::MAX } else { at })
        };
        service.deadlines.isolate = isolate_at;
        // A client lease is offered only while a connection counts as a renewal (rule 5).
        let offers_lease = isolate_at.is_some() && self.offered_client_lease(service).is_some();
        let is_connected = offers_lease && !self.drbd_view.connected.is_empty();
        service.deadlines.connection = is_connected.then_some(self.drbd_view.losses);
        service.deadlines.fails_closed = offers_lease
            && service.is_gated
            && self.stop_urgency == StopUrgency::None
            && !(self.is_draining || service.containers_killed)
            && !(service.forced_recovery_active || service.is_evicting());
        let connection_keeps_gate_open = is_connected && service.is_gated;
        self.is_isolated = isolate_at.is_some_and(|at| now >= at) && !connection_keeps_gate_open;
        let [isolation_is_enforced, _] = service.isolation_and_kill_are_enforced();
        service.status.isolated = self.is_isolated && isolation_is_enforced;
        let service_keeps_running =
            self.phase == ServicePhase::Running && self.stop_urgency == StopUrgency::None;
        if self.is_isolated && service_keeps_running && !stays_isolated_without_record {
            let status_text = if isolation_is_enforced {
                "neither the peer nor etcd answers, so the containers are off the network until one does"
            } else {
                "neither the peer nor etcd answers, so the containers must leave the network"
            };
            service.status.set_state(AgentState::Waiting, status_text);
        }
        let timeout = watchdog_timeout(&self.timing);
        let primary_state_machine = self
            .state_machine
            .as_ref()
            .filter(|machine| service.is_primary && !machine.is_confirming(now));
        let Some(lease_end) = primary_state_machine.map(Agent::until) else {
            self.stop_urgency = StopUrgency::None;
            service.clear_deadlines();
            let watchdog_is_needed = service.automatic_settings().watchdog == Watchdog::Required
                || service.current_operation() == Some(&Operation::Promote);
            service.use_watchdog(timeout, None);
            service
                .deadlines
                .watchdog_timeout
                .take_if(|_| !watchdog_is_needed);
            return;
        };
        service.use_watchdog(timeout, Some(lease_end));
        // A peer cannot take over until a whole lease after it was last connected to this Primary.
        // The containers need not be killed before that time, which lets a clean stop continue even
        // if the lease in etcd ends earlier.
        let earliest_peer_takeover_at =
            self.all_peers_connected_at + self.timing.lease.saturating_sub(self.timing.margin);
        service.deadlines.silence = Some(match self.stop_urgency {
            StopUrgency::Now => Duration::ZERO,
            _ => lease_end
                .max(earliest_peer_takeover_at)
                .saturating_sub(CONTAINER_KILL_LEAD_TIME),
        });
        let [isolation_is_enforced, kill_is_enforced] = service.isolation_and_kill_are_enforced();
        if service.deadlines.fails_closed {
            // The reset then only ends a hang that a restart of the agent has not cured.
            let reset_at = next_multiple(now, RESET_STEP) + RESET_STEP + PATIENT_TIMEOUT;
            service.use_watchdog(timeout, Some(reset_at));
            service.deadlines.silence = None;
        }
        if isolation_is_enforced && self.stop_urgency == StopUrgency::None {
            service.deadlines.silence = None;
        }
        // Lift the watchdog's reset if the containers are isolated, or if they are killed, I/O is
        // blocked and no `deactivate` hook has to run. No client gets an answer then, so a reset
        // would gain nothing. A store that cannot write is evicted if it does not stop.
        let has_deactivate_hook = service.resource.hooks.deactivate.is_some();
        if isolation_is_enforced
            || (kill_is_enforced && service.is_io_blocked() && !has_deactivate_hook)
        {
            service.deadlines.reset = None;
        }
    }
}

/// The watchdog's timeout: the time left of a lease after two renewals have failed, or after DRBD
/// has detected a lost connection, whichever takes longer.
fn watchdog_timeout(config: &Config) -> Duration {
    let two_failed_renewals_time = 2 * (config.renew + config.patience);
    let loss_detection_time = config
        .notices_loss
        .map_or(Duration::ZERO, |detection_time| {
            detection_time + READING_AGE_ALLOWANCE
        });
    let lease_without_margin = config.lease.saturating_sub(config.margin);
    Duration::from_secs(
        lease_without_margin
            .saturating_sub(two_failed_renewals_time.max(loss_detection_time))
            .as_secs(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn for_every_accepted_lease_the_watchdog_timeout_covers_the_stop_timeout() {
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
