//! Polls the etcd engine's state machine, and carries out its actions.
//!
//! The state machine assumes that every action that it returns is carried out.
//! [`EtcdEngine::poll_and_act`] therefore polls a copy, and keeps the copy only if
//! [`EtcdEngine::can_perform_action`] allows the action. Otherwise the state machine could believe,
//! for example, that a service has started which has not.
//!
//! While a promotion or a resume-io is running, only the lease is renewed. A resume-io releases all
//! suspended writes, so a peer that was recorded as current before it ended could lack acknowledged
//! writes.

use std::time::Duration;

use ha_arbiter::{Action, Drbd, Nodes, Refused, Request};
use ha_failover::agent::AgentState;
use ha_failover::agent::SwitchoverReply;
use ha_failover::facts;

use super::lost_peer::OutdatingDecision;
use super::state::{EtcdEngine, ServicePhase, StopUrgency, Switchover, request_name};
use crate::host::{Operation, StoreJob};
use crate::supervisor::node::{Context, EtcdRequester};
use crate::supervisor::service::Service;

/// How often a node that is not recorded as up to date reports the end of its resync again.
const RESYNC_END_REPORT_INTERVAL: Duration = Duration::from_secs(15);

impl EtcdEngine {
    pub(super) fn poll_and_act(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if self
            .state_machine_record()
            .is_some_and(|versioned| versioned.record.owner != self.setup.me)
            && self.switchover_target().is_some()
        {
            self.switchover = Switchover::None;
        }
        // A promotion or a resume-io must end before the state machine decides the next action.
        if self.resuming_io || service.current_operation() == Some(&Operation::Promote) {
            return self.renew_lease_only(service, cx);
        }
        // The state machine assumes that its actions are carried out, so a clone of it is polled.
        // The clone replaces the original only if the action that it returns can be carried out
        // now.
        let Some(mut state_machine_copy) = self.state_machine.clone() else {
            return;
        };
        #[cfg(test)]
        if crate::sim::regression::Regression::RenewalsFirst.is_active()
            && service.is_primary
            && cx.now >= state_machine_copy.renewed() + self.timing.renew
        {
            return self.renew_lease_only(service, cx);
        }
        if let Some(to) = self.switchover_target() {
            state_machine_copy.hand_over(to);
        }
        state_machine_copy.set_notices_loss(
            self.timing
                .notices_loss
                .map(|detection_time| detection_time + self.excess_reading_age),
        );
        state_machine_copy.set_outdated(self.outdated_nodes);
        self.report_client_leases(&mut state_machine_copy, service, cx);
        let action = state_machine_copy.poll(cx.now, &self.drbd_view);
        if !self.can_perform_action(service, cx, action) {
            return self.renew_lease_only(service, cx);
        }
        service
            .schedule
            .wake_at(cx.now, state_machine_copy.next_poll(cx.now));
        self.state_machine = Some(state_machine_copy);
        self.perform_action(service, cx, action);
        if let Action::Wait(why) = action {
            self.handle_wait_action(service, cx, why);
        }
    }

    pub(super) fn poll_and_act_without_reading(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
    ) {
        let me = self.setup.me;
        if let Some(mut state_machine) = self.state_machine.clone() {
            self.report_client_leases(&mut state_machine, service, cx);
            self.state_machine = Some(state_machine);
        }
        // If DRBD's events show a failed local disk or a lost peer, the affected node must be
        // removed from the record's current nodes at once (rule 7 of `ha-arbiter`). The state
        // machine is therefore polled without waiting for a reading of DRBD.
        if let Some(current_nodes) = self
            .state_machine_record()
            .map(|versioned| versioned.record.current)
            && let Some(events) = cx
                .host
                .announced(&service.name)
                .filter(|events| events.primary)
            && (!events.disks_usable
                || events.current_peers < current_nodes.without(me).iter().count())
            && current_nodes.contains(me)
            && self.phase != ServicePhase::Stopped
            && !self.resuming_io
            && let Some(state_machine) = &mut self.state_machine
        {
            // The events do not say which peer was lost, so with a good local disk only this node
            // counts as having all writes. The next reading of DRBD adds the healthy peers again,
            // and continues any switchover.
            let clean_nodes = if events.disks_usable {
                Nodes::only(me)
            } else {
                current_nodes.without(me)
            };
            state_machine.stay();
            state_machine.set_notices_loss(None);
            let action = state_machine.poll(
                cx.now,
                &Drbd {
                    primary: true,
                    serving: true,
                    frozen: false,
                    clean: clean_nodes,
                    ..self.drbd_view
                },
            );
            return self.perform_action(service, cx, action);
        }
        self.renew_lease_only(service, cx);
    }

    fn renew_lease_only(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let is_primary_or_promoting =
            service.is_primary || service.current_operation() == Some(&Operation::Promote);
        if let Some(mut state_machine) = self.state_machine.clone() {
            self.report_client_leases(&mut state_machine, service, cx);
            let action = state_machine.poll_without_drbd(cx.now, is_primary_or_promoting);
            service
                .schedule
                .wake_at(cx.now, state_machine.next_poll(cx.now));
            self.state_machine = Some(state_machine);
            self.perform_action(service, cx, action);
        }
    }

    fn can_perform_action(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        action: Action,
    ) -> bool {
        let peer_owns_record = self
            .state_machine_record()
            .is_some_and(|versioned| versioned.record.owner != self.setup.me);
        let revision_is_saved = cx.now >= self.revision_save_deadline;
        match action {
            // Check that this node could start the store before it takes the record from another
            // owner. If a check fails, that owner keeps the record and can still resume the
            // service.
            Action::Ask(_, Request::Acquire(swap)) if peer_owns_record => {
                !service.agent_is_exiting
                    && !self.delays_takeover_for_owner(service, cx.now)
                    && self.why_must_not_become_active(service, cx).is_none()
                    && self.passes_start_checks(service, cx)
                    && service.count_failover(cx, &swap.record.epoch.to_string())
            }
            Action::Ask(_, Request::MarkOutdated(_)) if self.drbd_view.frozen => {
                cx.now >= self.may_outdate_peer_at
                    && self.fence_handler_calls.is_empty()
                    && self.decide_whether_to_outdate_peer(service, cx)
                        == OutdatingDecision::Allowed
            }
            Action::Serve => revision_is_saved && service.may_start(cx.now),
            // I/O is not resumed during an eviction or a forced stop. Resuming begins a new DRBD
            // data generation, which could end in a split brain when the peer takes over.
            Action::ResumeIo => {
                revision_is_saved
                    && !service.is_evicting()
                    && service.current_operation() != Some(&Operation::ForceStop)
            }
            _ => true,
        }
    }

    /// Whether the flap guard allows a start and the state directory could record it. An unwritable
    /// state directory counts as a failed start, before DRBD's role has changed.
    fn passes_start_checks(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        if service.flap_guard.pause_reason(cx.now).is_some()
            || !self.state_dir_check.is_fresh_or_rerun(service, cx)
        {
            return false;
        }
        if let Some(why) = &self.state_dir_check.error {
            cx.node.start_slots.release(&service.name);
            service.start_failed(cx.now, why.clone());
            service.schedule.wake();
        }
        self.state_dir_check.error.is_none()
    }

    fn perform_action(&mut self, service: &mut Service, cx: &mut Context<'_>, action: Action) {
        let drbd_cannot_write = service
            .drbd
            .as_deref()
            .is_some_and(facts::Drbd::cannot_write);
        let owner = self
            .state_machine_record()
            .map(|versioned| versioned.record.owner);
        let other_owner = owner.filter(|owner| *owner != self.setup.me);
        self.stop_urgency = match action {
            Action::LetGo(Refused::NotOwner) if other_owner.is_none() => StopUrgency::None,
            Action::LetGo(_) if drbd_cannot_write => StopUrgency::Now,
            Action::LetGo(_) => self.stop_urgency.max(StopUrgency::ByDeadline),
            _ => StopUrgency::None,
        };
        match action {
            Action::Wait(_) => {}
            Action::Ask(ticket, request) => {
                if let (Request::Acquire(swap), Some(other_owner)) = (request, other_owner) {
                    self.former_owner_and_epoch = Some((other_owner, swap.record.epoch));
                }
                cx.host.crash_point("ask", request_name(&request));
                self.ask_etcd(
                    service,
                    cx,
                    EtcdRequester::StateMachine(self.state_machine_incarnation, ticket),
                    request,
                );
            }
            Action::Promote => {
                service.status.why = None;
                // Take one of the node's limited start slots first, so that stores that wait for a
                // slot do not keep testing the state directory in `passes_start_checks`.
                if service.may_start(cx.now)
                    && cx.take_start_slot(&service.name)
                    && self.passes_start_checks(service, cx)
                {
                    service.status.set_state(AgentState::Starting, "promoting");
                    service.begin_operation(cx, Operation::Promote, None);
                }
            }
            Action::Serve => {
                self.note_unfenced_owner(service, cx.now);
                (self.phase, self.former_owner_and_epoch) = (ServicePhase::Starting, None);
                let (failover_reason, off_evidence_text) =
                    (service.failover_reason(), self.describe_off_evidence());
                let epoch = self
                    .state_machine_record()
                    .map_or(0, |versioned_record| versioned_record.record.epoch);
                let is_switchover_to_me = |reply: &SwitchoverReply| {
                    reply.to.as_deref() == Some(cx.me())
                        && reply.why.is_none()
                        && reply.epoch == epoch.checked_sub(1)
                };
                // A start that is marked `requested` is allowed to fail, which returns the store to
                // the previously active node. `requested` is therefore set only if no peer has
                // reported a fault.
                let no_peer_reported_fault = self.peer_step_down_fault.is_none()
                    && self.notes.failed_nodes.keys().all(|node| node == cx.me());
                let start_operation = Operation::Start {
                    epoch: Some(epoch),
                    routine: failover_reason.is_none(),
                    requested: failover_reason.is_none()
                        && no_peer_reported_fault
                        && self
                            .notes
                            .switchover_reply
                            .as_ref()
                            .is_some_and(is_switchover_to_me),
                    from: service.former_active_peer.clone(),
                };
                let start_reason = match (self.peer_step_down_fault.clone(), failover_reason) {
                    (fault, Some(disconnect_text)) => Some(format!(
                        "{}; {off_evidence_text}",
                        fault.unwrap_or(disconnect_text)
                    )),
                    (fault, None) => fault,
                };
                service.begin_operation(cx, start_operation, start_reason);
            }
            Action::ResumeIo => {
                self.resuming_io = true;
                service.submit(cx, StoreJob::ResumeIo);
            }
            Action::LetGo(_) if self.resuming_io => {}
            // Begin no stop if the store is stuck and its last operation has hung, because a clean
            // stop would hang too. The recovery ladder frees such a store by force.
            Action::LetGo(_)
                if self.stop_urgency == StopUrgency::None
                    && service.stuck_reason.is_some()
                    && service.last_operation_hung => {}
            Action::LetGo(why) => {
                let must_force_stop = self.stop_urgency != StopUrgency::None || drbd_cannot_write;
                let why = match self.switchover_target() {
                    Some(to) => format!("switchover to {}", self.node_name(to)),
                    None => why.meaning().to_owned(),
                };
                service.status.why = None;
                service.step_down(cx, &why, must_force_stop, self.own_step_down_fault.clone());
            }
        }
    }

    fn handle_wait_action(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        refusal: Option<Refused>,
    ) {
        // The containers were killed at a deadline, but this node has kept the store after all, so
        // the service must be started again.
        if self.phase == ServicePhase::Running
            && service.containers_killed
            && service.may_start(cx.now)
        {
            return self.restart_state_machine(service);
        }
        self.request_power_action_if_needed(service, cx, refusal);
        let is_switching_over = self.switchover_target().is_some();
        if refusal != Some(Refused::NoAnswer) {
            service.status.why = refusal.map(|refusal| refusal.as_str().to_owned());
        }
        let owner_is_disconnected = self
            .state_machine_record()
            .is_some_and(|versioned| !self.drbd_view.connected.contains(versioned.record.owner));
        let status = &mut service.status;
        match (refusal, status.served_by.clone()) {
            (Some(refusal @ (Refused::TargetNotReady | Refused::WritesWait)), _)
                if is_switching_over =>
            {
                self.abort_switchover(service, cx, refusal.meaning());
            }
            _ if matches!(
                self.phase,
                ServicePhase::Starting | ServicePhase::StartFailed
            ) => {}
            _ if is_switching_over && self.phase == ServicePhase::Running => {}
            _ if is_switching_over => status.set_state(AgentState::SwitchingOver, "switching over"),
            (None, _) if self.phase == ServicePhase::Running => service.report_running(),
            (Some(Refused::NoAnswer), _) if self.runs_as_writable_owner() => {
                service.report_running()
            }
            (Some(Refused::NoAnswer), _) => {}
            (Some(Refused::LeaseHeld | Refused::PeerPrimary) | None, Some(node)) => {
                status.set_standby(&node)
            }
            (Some(refusal), Some(node)) if self.phase == ServicePhase::Stopped => {
                let status_text =
                    format!("active on {node}; cannot take over: {}", refusal.meaning());
                status.set_state(AgentState::StandbyNotReady, status_text);
            }
            (Some(Refused::LeaseHeld), _) if owner_is_disconnected => {
                let owner = status.owner.as_deref().unwrap_or_default();
                let status_text =
                    format!("no connection to the owner, {owner}, whose lease is still valid");
                status.set_state(AgentState::Waiting, status_text);
            }
            (Some(refusal), _) => {
                let status_text = (status.obstacle.as_ref()).map_or_else(
                    || refusal.meaning().to_owned(),
                    |why| format!("cannot take over: {why}"),
                );
                status.set_state(AgentState::Waiting, status_text);
            }
            (None, None) => status.set_state(AgentState::Waiting, "no active node"),
        }
    }

    fn runs_as_writable_owner(&self) -> bool {
        self.phase == ServicePhase::Running && self.is_owner() && !self.drbd_view.frozen
    }

    /// Reports the end of a resync again while this node is connected but not recorded as current.
    /// The owner records this node as current only when the owner's DRBD knows that the resync has
    /// ended.
    pub(super) fn repeat_resync_end_report(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        drbd: &facts::Drbd,
    ) {
        let is_recorded_as_outdated = self
            .record
            .is_some_and(|versioned| !versioned.record.current.contains(self.setup.me));
        if !is_recorded_as_outdated || !drbd.connected() {
            self.next_resync_end_report_at = None;
        } else if cx.now
            >= *self
                .next_resync_end_report_at
                .get_or_insert(cx.now + RESYNC_END_REPORT_INTERVAL)
        {
            self.next_resync_end_report_at = None;
            service.submit(cx, StoreJob::ReportResyncEnd);
        }
    }
}
