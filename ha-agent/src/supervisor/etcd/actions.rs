//! Polls the etcd engine's state machine, and carries out its actions.
//!
//! The state machine assumes that every action that it returns is carried out.
//! [`EtcdEngine::decide`] therefore polls a copy, and keeps the copy only if
//! [`EtcdEngine::is_ready_for`] allows the action. Otherwise the state machine could believe, for
//! example, that a service has started which has not.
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
const RESYNC_REMINDER_INTERVAL: Duration = Duration::from_secs(15);

impl EtcdEngine {
    pub(super) fn decide(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if self
            .seen_record()
            .is_some_and(|seen| seen.record.owner != self.setup.me)
            && self.moving_to().is_some()
        {
            self.switchover = Switchover::None;
        }
        // A promotion or a resume-io must end before the state machine decides the next action.
        if self.resuming_io || service.operation() == Some(&Operation::Promote) {
            return self.renew_lease_only(service, cx);
        }
        // Poll a copy, which replaces the state machine only if its action can be carried out now.
        let Some(mut machine) = self.state_machine.clone() else {
            return;
        };
        #[cfg(test)]
        if crate::sim::regression::Regression::RenewalsFirst.is_active()
            && service.primary
            && cx.now >= machine.renewed() + self.timing.renew
        {
            return self.renew_lease_only(service, cx);
        }
        if let Some(to) = self.moving_to() {
            machine.hand_over(to);
        }
        machine.set_notices_loss(self.timing.notices_loss.map(|loss| loss + self.reading_lag));
        machine.set_outdated(self.outdated_nodes);
        self.report_client_leases(&mut machine, service, cx);
        let action = machine.poll(cx.now, &self.view);
        if !self.is_ready_for(service, cx, action) {
            return self.renew_lease_only(service, cx);
        }
        service.schedule.wake_at(cx.now, machine.next_poll(cx.now));
        self.state_machine = Some(machine);
        self.perform_action(service, cx, action);
        if let Action::Wait(why) = action {
            self.handle_wait(service, cx, why);
        }
    }

    pub(super) fn decide_without_reading(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let me = self.setup.me;
        if let Some(mut machine) = self.state_machine.clone() {
            self.report_client_leases(&mut machine, service, cx);
            self.state_machine = Some(machine);
        }
        // DRBD's events show a failed disk or a lost peer. Rule 7 must remove that node from the
        // record's current nodes now, and cannot wait for a reading.
        if let Some(current) = self.seen_record().map(|seen| seen.record.current)
            && let Some(events) = cx
                .host
                .announced(&service.name)
                .filter(|events| events.primary)
            && (!events.disks_usable || events.current_peers < current.without(me).iter().count())
            && current.contains(me)
            && self.phase != ServicePhase::Stopped
            && !self.resuming_io
            && let Some(machine) = &mut self.state_machine
        {
            // The next reading adds the healthy peers again, and continues a switchover.
            let clean = if events.disks_usable {
                Nodes::only(me)
            } else {
                current.without(me)
            };
            machine.stay();
            machine.set_notices_loss(None);
            let action = machine.poll(
                cx.now,
                &Drbd {
                    primary: true,
                    serving: true,
                    frozen: false,
                    clean,
                    ..self.view
                },
            );
            return self.perform_action(service, cx, action);
        }
        self.renew_lease_only(service, cx);
    }

    fn renew_lease_only(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let primary = service.primary || service.operation() == Some(&Operation::Promote);
        if let Some(mut machine) = self.state_machine.clone() {
            self.report_client_leases(&mut machine, service, cx);
            let action = machine.poll_without_drbd(cx.now, primary);
            service.schedule.wake_at(cx.now, machine.next_poll(cx.now));
            self.state_machine = Some(machine);
            self.perform_action(service, cx, action);
        }
    }

    fn is_ready_for(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        action: Action,
    ) -> bool {
        let takes_over = self
            .seen_record()
            .is_some_and(|seen| seen.record.owner != self.setup.me);
        let revision_is_saved = cx.now >= self.revision_save_deadline;
        match action {
            // These checks come before this node takes the record. If one fails, the former owner
            // keeps the record and can still return.
            Action::Ask(_, Request::Acquire(swap)) if takes_over => {
                !service.exiting
                    && !self.gives_head_start(service, cx.now)
                    && self.why_not_active(service, cx).is_none()
                    && self.can_start(service, cx)
                    && service.count_failover(cx, &swap.record.epoch.to_string())
            }
            Action::Ask(_, Request::MarkOutdated(_)) if self.view.frozen => {
                cx.now >= self.may_outdate_at
                    && self.fence_handlers.is_empty()
                    && self.decide_outdating(service, cx) == OutdatingDecision::Allowed
            }
            Action::Serve => revision_is_saved && service.may_start(cx.now),
            // Resuming I/O begins a new data generation. On a store that is being given up, that
            // could end in a split brain.
            Action::ResumeIo => {
                revision_is_saved
                    && !service.is_evicting()
                    && service.operation() != Some(&Operation::ForceStop)
            }
            _ => true,
        }
    }

    /// Whether the flap guard allows a start and the state directory could record it. An unwritable
    /// state directory counts as a failed start, before DRBD's role has changed.
    fn can_start(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        if service.flap_guard.pause_reason(cx.now).is_some() || !self.state_dir.refresh(service, cx)
        {
            return false;
        }
        if let Some(why) = &self.state_dir.error {
            cx.node.start_slots.release(&service.name);
            service.start_failed(cx.now, why.clone());
            service.schedule.wake();
        }
        self.state_dir.error.is_none()
    }

    fn perform_action(&mut self, service: &mut Service, cx: &mut Context<'_>, action: Action) {
        let cannot_write = service
            .drbd
            .as_deref()
            .is_some_and(facts::Drbd::cannot_write);
        let owner = self.seen_record().map(|seen| seen.record.owner);
        let former = owner.filter(|owner| *owner != self.setup.me);
        self.stop_urgency = match action {
            Action::LetGo(Refused::NotOwner) if former.is_none() => StopUrgency::None,
            Action::LetGo(_) if cannot_write => StopUrgency::Now,
            Action::LetGo(_) => self.stop_urgency.max(StopUrgency::ByDeadline),
            _ => StopUrgency::None,
        };
        match action {
            Action::Wait(_) => {}
            Action::Ask(ticket, request) => {
                if let (Request::Acquire(swap), Some(former)) = (request, former) {
                    self.taken_from = Some((former, swap.record.epoch));
                }
                cx.host.crash_point("ask", request_name(&request));
                self.ask_etcd(
                    service,
                    cx,
                    EtcdRequester::Machine(self.incarnation, ticket),
                    request,
                );
            }
            Action::Promote => {
                service.status.why = None;
                // The start slot is taken before `can_start`, so that queued stores do not keep
                // testing the state directory.
                if service.may_start(cx.now)
                    && cx.take_start_slot(&service.name)
                    && self.can_start(service, cx)
                {
                    service.status.set_state(AgentState::Starting, "promoting");
                    service.begin_operation(cx, Operation::Promote, None);
                }
            }
            Action::Serve => {
                self.note_unfenced_owner(service, cx.now);
                (self.phase, self.taken_from) = (ServicePhase::Starting, None);
                let (failover, evidence) = (service.failover_reason(), self.describe_evidence());
                let epoch = self.seen_record().map_or(0, |seen| seen.record.epoch);
                let is_switchover_to_me = |reply: &SwitchoverReply| {
                    reply.to.as_deref() == Some(cx.me())
                        && reply.why.is_none()
                        && reply.epoch == epoch.checked_sub(1)
                };
                // A requested start may fail and so return the store to the former node, which is
                // wrong if that node had a fault.
                let is_healthy = self.peer_fault.is_none()
                    && self.notes.failed_nodes.keys().all(|node| node == cx.me());
                let start = Operation::Start {
                    epoch: Some(epoch),
                    routine: failover.is_none(),
                    requested: failover.is_none()
                        && is_healthy
                        && self
                            .notes
                            .switchover_reply
                            .as_ref()
                            .is_some_and(is_switchover_to_me),
                    from: service.former_active_peer.clone(),
                };
                let reason = match (self.peer_fault.clone(), failover) {
                    (fault, Some(lost)) => Some(format!("{}; {evidence}", fault.unwrap_or(lost))),
                    (fault, None) => fault,
                };
                service.begin_operation(cx, start, reason);
            }
            Action::ResumeIo => {
                self.resuming_io = true;
                service.submit(cx, StoreJob::ResumeIo);
            }
            Action::LetGo(_) if self.resuming_io => {}
            // The recovery ladder stops a stuck store, on which a clean stop would hang.
            Action::LetGo(_)
                if self.stop_urgency == StopUrgency::None
                    && service.stuck_reason.is_some()
                    && service.last_operation_hung => {}
            Action::LetGo(why) => {
                let forced = self.stop_urgency != StopUrgency::None || cannot_write;
                let why = match self.moving_to() {
                    Some(to) => format!("switchover to {}", self.node_name(to)),
                    None => why.meaning().to_owned(),
                };
                service.status.why = None;
                service.step_down(cx, &why, forced, self.own_fault.clone());
            }
        }
    }

    fn handle_wait(&mut self, service: &mut Service, cx: &mut Context<'_>, why: Option<Refused>) {
        // The containers were killed at a deadline, but this node has kept the store after all, so
        // the service must be started again.
        if self.phase == ServicePhase::Running && service.silenced && service.may_start(cx.now) {
            return self.restart_state_machine(service);
        }
        self.use_fence_device(service, cx, why);
        let moving = self.moving_to().is_some();
        if why != Some(Refused::NoAnswer) {
            service.status.why = why.map(|why| why.as_str().to_owned());
        }
        let owner_is_lost = self
            .seen_record()
            .is_some_and(|seen| !self.view.connected.contains(seen.record.owner));
        let status = &mut service.status;
        match (why, status.served_by.clone()) {
            (Some(why @ (Refused::TargetNotReady | Refused::WritesWait)), _) if moving => {
                self.abort_switchover(service, cx, why.meaning());
            }
            _ if matches!(self.phase, ServicePhase::Starting | ServicePhase::Failed) => {}
            _ if moving && self.phase == ServicePhase::Running => {}
            _ if moving => status.set_state(AgentState::SwitchingOver, "switching over"),
            (None, _) if self.phase == ServicePhase::Running => service.report_running(),
            (Some(Refused::NoAnswer), _) if self.is_settled_here() => service.report_running(),
            (Some(Refused::NoAnswer), _) => {}
            (Some(Refused::LeaseHeld | Refused::PeerPrimary) | None, Some(node)) => {
                status.set_standby(&node)
            }
            (Some(why), Some(node)) if self.phase == ServicePhase::Stopped => {
                let text = format!("active on {node}; cannot take over: {}", why.meaning());
                status.set_state(AgentState::StandbyNotReady, text);
            }
            (Some(Refused::LeaseHeld), _) if owner_is_lost => {
                let owner = status.owner.as_deref().unwrap_or_default();
                let text =
                    format!("no connection to the owner, {owner}, whose lease is still valid");
                status.set_state(AgentState::Waiting, text);
            }
            (Some(why), _) => status.set_state(AgentState::Waiting, why.meaning()),
            (None, None) => status.set_state(AgentState::Waiting, "no active node"),
        }
    }

    fn is_settled_here(&self) -> bool {
        self.phase == ServicePhase::Running && self.is_owner() && !self.view.frozen
    }

    /// Reports the end of a resync again while this node is connected but not recorded as current.
    /// The owner records it as current only when the owner's DRBD knows that the resync has ended.
    pub(super) fn remind_sync_source(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        drbd: &facts::Drbd,
    ) {
        let left_out = self
            .record
            .is_some_and(|seen| !seen.record.current.contains(self.setup.me));
        if !left_out || !drbd.connected() {
            self.resync_reminder_at = None;
        } else if cx.now
            >= *self
                .resync_reminder_at
                .get_or_insert(cx.now + RESYNC_REMINDER_INTERVAL)
        {
            self.resync_reminder_at = None;
            service.submit(cx, StoreJob::ReportResyncEnd);
        }
    }
}
