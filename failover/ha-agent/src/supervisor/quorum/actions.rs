//! Polls the quorum engine's state machine, and carries out its actions.
//!
//! Outside manual mode, a node that is Primary, has the store mounted or is starting it must have a
//! deadline at which its containers are killed. [`QuorumEngine::poll_state_machine`] sets that
//! deadline, which moves forward only while the node has quorum or holds no part of the service.
//! Without the deadline, a node that has lost quorum could keep answering clients beside its
//! successor.
//!
//! A start must not promote this node while its vote is in doubt. The peer may then have kept
//! quorum alone, and both nodes would write.

use std::time::Duration;

use ha_arbiter::quorum::{Action, Observation, WaitReason};
use ha_failover::agent::AgentState;
use ha_failover::disarmed::Disarmed;
use ha_failover::facts::Drbd;

use super::state::{
    QuorumEngine, has_given_up_connecting, set_kill_and_reset_deadline, state_machine_config,
};
use crate::host::{Failure, FailureKind, Operation};
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

impl QuorumEngine {
    pub(super) fn poll_and_act(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        drbd: &Drbd,
    ) {
        let config = state_machine_config(service);
        // Evict the store if DRBD has demoted this node and the store is still mounted shortly
        // before the watchdog's deadline. The store cannot write any more, and the eviction kills
        // its containers, so the node need not be reset.
        if !self.observation.primary
            && self.local_state.mounted
            && cx.now + config.stop * 3 / 4 >= self.state_machine.until(&config)
        {
            return service.evict(cx, "DRBD has demoted it, and it has not stopped yet");
        }
        if let Some(command) = &self.local_state.command {
            service.status.set_state(
                AgentState::Busy,
                format!("`failover {command}` is in progress"),
            );
            self.state_machine.refused(cx.now, &config);
            self.needs_journal_check = true;
            return self.update_deadlines_only(service, cx.now);
        }
        if service.is_idle()
            && std::mem::take(&mut self.needs_journal_check)
            && self.observation.primary
            && self.observation.quorum
        {
            service.begin_operation(cx, Operation::Examine, None);
        }
        if service.is_stopping()
            || matches!(
                service.current_operation(),
                Some(Operation::Switch(_) | Operation::Examine)
            )
        {
            if self.observation.primary && !self.observation.quorum {
                service.interrupt_operation(cx);
            }
            return self.update_deadlines_only(service, cx.now);
        }
        // The containers were killed at a deadline, but this node may keep the store after all, so
        // the service must be started again.
        if service.is_idle() && std::mem::take(&mut service.containers_killed) {
            (self.service_may_be_partly_running, self.observation.whole) = (true, false);
        }
        let action = self.poll_state_machine(service, cx.now, self.observation);
        if action != Action::LetGo && has_given_up_connecting(drbd) {
            service.bring_drbd_up(cx);
        }
        // Cancel a start that has not promoted yet if the peer may no longer count this node's
        // quorum vote. The peer could then have quorum alone, and both nodes would write.
        if service.is_starting() && !self.observation.primary && self.observation.uncounted {
            service.interrupt_operation(cx);
        }
        self.serves_with_quorum = action == Action::Rest(WaitReason::Serves);
        service.status.why = None;
        match action {
            Action::LetGo => self.step_down(service, cx, drbd),
            Action::Take => self.start_if_allowed(service, cx),
            Action::Rest(why) => self.report_wait(service, cx, why, drbd),
        }
        self.advance_switchover(service, cx);
    }

    /// Updates the deadlines and ignores the state machine's action, for use while a command or an
    /// operation changes the service. The node is then reset if it lacks quorum for too long, but
    /// not because that work is slow.
    pub(super) fn update_deadlines_only(&mut self, service: &mut Service, now: Duration) {
        self.poll_state_machine(
            service,
            now,
            Observation {
                whole: true,
                left: self.local_state.mounted,
                ..self.observation
            },
        );
    }

    fn poll_state_machine(
        &mut self,
        service: &mut Service,
        now: Duration,
        observation: Observation,
    ) -> Action {
        let config = state_machine_config(service);
        let action = self.state_machine.poll(now, &config, &observation);
        if let Some(next_poll_at) = self.state_machine.next_poll(now, &config, &observation) {
            service.schedule.wake_at(now, next_poll_at);
        }
        // A starting node needs the deadlines of a Primary, because the start may promote it before
        // the next reading of DRBD shows the new role.
        let start_is_running_or_due = service.is_starting() || action == Action::Take;
        let may_answer_clients =
            observation.primary || self.local_state.mounted || start_is_running_or_due;
        set_kill_and_reset_deadline(
            service,
            may_answer_clients.then(|| self.state_machine.until(&config)),
        );
        // An unsafe `quorum` setting makes this node step down. While all nodes are connected DRBD
        // promotes no peer, so the containers may stop cleanly and need not be killed at once.
        let is_connected_with_quorum = |drbd: &Drbd| drbd.connected() && !drbd.lacks_quorum();
        let can_stop_cleanly = observation.quorum
            || (self.quorum_setting_problem.is_some()
                && service
                    .drbd
                    .as_deref()
                    .is_some_and(is_connected_with_quorum));
        if action == Action::LetGo && (observation.served || !can_stop_cleanly) {
            service.deadlines.silence = Some(Duration::ZERO);
        }
        action
    }

    fn start_if_allowed(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if service.may_start(cx.now)
            && (self.observation.primary || self.may_promote(service, cx))
            && cx.take_start_slot(&service.name)
        {
            self.service_may_be_partly_running = true;
            let start_reason = service
                .failover_reason()
                .map(|disconnect_text| {
                    format!("{disconnect_text}; it has no quorum, and was not fenced")
                })
                // No peer is disconnected, so this is no failover, and a switchover would have
                // started the store without this agent. If a peer was active before, it must
                // therefore have stepped down.
                .or_else(|| {
                    Some(format!(
                        "{} has stepped down, and was not fenced",
                        service.former_active_peer.as_ref()?
                    ))
                });
            service.begin_operation(
                cx,
                Operation::Start {
                    epoch: None,
                    routine: start_reason.is_none(),
                    requested: false,
                    from: service.former_active_peer.clone(),
                },
                start_reason,
            );
        } else if !self.observation.primary && !service.is_starting() {
            service.clear_deadlines();
        }
    }

    /// Whether this node may become Primary now. If not, sets the status to the reason.
    fn may_promote(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        if let Some(pause_text) = service.flap_guard.pause_status_text(cx.now) {
            service.status.set_state(AgentState::Blocked, pause_text);
            return false;
        }
        // The last active node restarts its own service even while disarmed.
        let is_failover = self.setup.last_active.as_deref() != Some(cx.me());
        let status = &service.status;
        let reason_not_to_promote = if self.disarmed_mode_queries.blocks_promotion(cx.now) {
            Some("checking whether the rejoined peers are disarmed".to_owned())
        } else if !is_failover {
            (cx.now < self.leave_store_to_peer_until)
                .then(|| "leaving the store to a peer".to_owned())
        } else {
            status
                .unprotected
                .clone()
                .or_else(|| status.disarmed.as_ref().map(Disarmed::line))
        };
        if let Some(why) = service.why_unavailable(cx).or(reason_not_to_promote) {
            service.report_not_ready(&why);
            return false;
        }
        // The failover limit counts each attempt id once. The id includes the boot id, because a
        // failover that crashes this node before it claims the store leaves the epoch unchanged,
        // and the attempt after the reboot must count again.
        !is_failover
            || service.count_failover(
                cx,
                &format!("{} {}", self.setup.boot_id, self.local_state.epoch),
            )
    }

    pub(super) fn start_failed(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        failure: Failure,
        cancelled: bool,
    ) {
        let config = state_machine_config(service);
        service.note_start_or_stop_failure(cx.now, &failure.why);
        match failure.kind {
            FailureKind::NotPromoted => self.state_machine.promotion_refused(cx.now, &config),
            _ => self.state_machine.refused(cx.now, &config),
        }
        if cancelled
            || matches!(
                failure.kind,
                FailureKind::NotPromoted | FailureKind::NotBegun
            )
        {
            self.promotion_refusal = Some(failure.why);
        } else {
            service.start_failed(cx.now, failure.why);
            service.step_down(cx, "the start failed", false, None);
        }
    }

    fn step_down(&self, service: &mut Service, cx: &mut Context<'_>, drbd: &Drbd) {
        let why = if let Some(problem) = &self.quorum_setting_problem {
            problem.clone()
        } else if service.is_primary {
            let disconnected_peers = drbd.peers.iter().filter(|(_, peer)| !peer.connected());
            let disconnected_peers: Vec<_> =
                disconnected_peers.map(|(name, _)| name.as_str()).collect();
            format!("no quorum without {}", disconnected_peers.join(", "))
        } else {
            "DRBD demoted this node because a peer has newer data".to_owned()
        };
        service.step_down(cx, &why, true, Some(why.clone()));
    }
}
