//! The etcd engine: drives [`ha_arbiter::Agent`], the state machine, for one store. The numbered
//! rules are those in the README of `ha-arbiter`.
//!
//! While a record exists, only the arbiter decides that this node promotes, starts the store or
//! resumes I/O: through the state machine, or through [`ha_arbiter::Helper`] for DRBD's fence-peer
//! handler. The model check covers those decisions alone, so a shortcut here could let two nodes
//! acknowledge writes. The engine may always delay such an action, or step down.
//!
//! The state machine trusts that every node in the view's `clean` set has all acknowledged writes.
//! [`EtcdEngine::remove_unproven_clean_nodes`] must therefore run on the view of each reading
//! before the state machine sees it. Otherwise a stale replica could be recorded as current, or
//! become active.

mod actions;
mod client_lease;
mod deadlines;
mod failed_peer;
mod fence_handler;
mod fencing;
mod lost_peer;
mod members;
pub(super) mod notes;
mod premises;
mod readiness;
mod record;
mod replica;
mod state;
mod switchover;
mod view;

use std::time::Duration;

use ha_arbiter::etcd::Event;
use ha_arbiter::{Nodes, Revision};
use ha_failover::agent::{AgentRequest, AgentResponse, AgentState};
use ha_failover::facts::Drbd;
use tracing::{info, warn};

use super::engine::Engine;
use super::node::{Context, EtcdRequester};
use super::service::{Cause, CauseKind, EndedOperation, Service};
use crate::host::{
    ClientId, EngineSetup, FailureKind, JobResult, Operation, StopReason, StoreJob, StoreReading,
};
pub(super) use state::EtcdEngine;
use state::{OffEvidence, ServicePhase, StopUrgency, Switchover};

impl Engine for EtcdEngine {
    fn reconcile(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        reading: &StoreReading,
        reading_age: Duration,
    ) {
        let drbd = &*reading.drbd;
        self.read_notes(service, cx);
        self.handle_record_deletion(service);
        self.update_timing_from_kernel(cx.now, drbd, reading_age);
        self.check_drbd_safety_settings(service, cx, drbd);
        self.replica.update_from_reading(reading);
        if service.is_idle() {
            self.sync_phase_with_role(service, cx);
        }
        let may_answer_clients = self.phase != ServicePhase::Stopped;
        self.drbd_view = view::arbiter_view(
            drbd,
            &self.setup.members,
            self.setup.me,
            may_answer_clients,
            reading.counts.losses,
        );
        self.remove_unproven_clean_nodes(service, drbd);
        self.outdated_nodes = self.outdated_peers(drbd, cx.now);
        if !self.outdated_nodes.is_empty() {
            self.peer_seen_outdated_at = cx.now.saturating_sub(reading_age);
        }
        self.handle_lost_peer(service, cx);
        let is_active_here = service.is_primary
            && !service.is_evicting()
            && (self.phase == ServicePhase::Running || self.state_machine.is_none());
        service.set_active_node(
            cx.now,
            if is_active_here {
                Some(cx.me())
            } else {
                drbd.primary_peer()
            },
        );
        if service.is_evicting() && service.is_primary {
            return self.step_while_evicting(service, cx);
        }
        if self.in_manual_mode() && service.is_idle() {
            return self.step_in_manual_mode(service, cx);
        }
        // Step down by force if the record in etcd was deleted while this node was isolated, and
        // DRBD has stopped connecting, which shows that the peer has become Primary. This node has
        // acknowledged no write since the link failed, so the forced stop loses nothing.
        if self.state_machine.is_none() && self.is_isolated && drbd.given_up() {
            return service.step_down(cx, "the peer has taken over", true, None);
        }
        // An owner that has failed to bring DRBD up does not reconnect for twice the length of its
        // lease. If a replica is damaged or unrelated, every new connection ends at once, and would
        // only restart the owner's wait for the peer's lease to expire.
        let own_lease_length = self
            .state_machine_record()
            .filter(|versioned| versioned.record.owner == self.setup.me)
            .map(|versioned| versioned.record.lease);
        let has_not_started = !service.is_primary || self.phase == ServicePhase::Stopped;
        let waits_for_peer_lease_expiry = has_not_started
            && (service.drbd_up_failed_at.zip(own_lease_length))
                .is_some_and(|(failed_at, lease)| cx.now < failed_at + 2 * lease);
        // DRBD stops connecting when both ends were Primary, so the agent must reconnect it.
        if drbd.given_up()
            && !waits_for_peer_lease_expiry
            && self.stop_urgency == StopUrgency::None
            && !self.resuming_io
            && !(service.is_primary && drbd.fails_all_io())
        {
            service.bring_drbd_up(cx);
        }
        if self.state_machine.is_none() {
            if let Some(local_state) = &reading.local {
                self.ledger_says_active = local_state.claimed && local_state.command.is_none();
            }
            self.find_or_create_record(service, cx, drbd);
        } else {
            self.advance_switchover(service, cx);
            self.step_down_if_cut_off(service, cx);
            self.repeat_resync_end_report(service, cx, drbd);
        }
        if !service.is_primary && self.must_stay_secondary(service, cx) {
            self.read_record_when_due(service, cx);
        } else {
            self.announces_step_down = false;
            self.accept_step_down_note();
            self.poll_and_act(service, cx);
        }
        if !self.drbd_view.primaries.is_empty() {
            self.off_evidence = None;
        }
        if self.phase == ServicePhase::StartFailed && !service.forced_recovery_active {
            service.step_down(cx, "the start failed", drbd.cannot_write(), None);
        }
    }

    fn reconcile_without_reading(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.read_notes(service, cx);
        self.handle_record_deletion(service);
        if service.is_evicting() && service.is_primary {
            return self.step_while_evicting(service, cx);
        }
        if self.state_machine.is_none() {
            return self.read_record_when_due(service, cx);
        }
        #[cfg(test)]
        if crate::sim::regression::Regression::RenewalNeedsReading.is_active() {
            return;
        }
        self.poll_and_act_without_reading(service, cx);
    }

    fn reconcile_while_drbd_down(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.read_notes(service, cx);
        self.drbd_view = ha_arbiter::Drbd::default();
        self.handle_record_deletion(service);
        if service.is_idle() {
            self.sync_phase_with_role(service, cx);
        }
        service.handle_drbd_down(cx, self.in_manual_mode());
        self.read_record_when_due(service, cx);
    }

    fn finish_step(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.set_deadlines(service, cx.now);
        self.start_waiting_fence_handlers(service, cx);
        self.answer_fence_handlers(cx);
        self.publish_member_status(service, cx);
        self.recover_failed_peer(service, cx);
        service.status.obstacle = self.obstacle_to_failover(service);
        let status = &mut service.status;
        status.engine_warning = cx
            .node
            .etcd_capacity_warnings
            .get(&self.setup.session)
            .cloned()
            .flatten();
        status.decides =
            self.state_machine.is_some() || (status.decides && self.entering_manual_mode);
        let active_state_machine = self
            .state_machine
            .as_ref()
            .filter(|_| self.phase != ServicePhase::Stopped);
        status.lease_left_s =
            active_state_machine.map(|machine| machine.until().saturating_sub(cx.now).as_secs());
        status.fencing_failed = service
            .peers
            .iter()
            .find_map(|peer| cx.node.fencing.fence_failure(peer))
            .cloned();
    }

    fn operation_ended(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        ended_operation: EndedOperation,
    ) {
        match (ended_operation.operation, ended_operation.result) {
            (Operation::Promote, Ok(_)) => info!(resource = %service.name, "promoted to Primary"),
            (Operation::Promote, Err(_)) => service.delay_next_operation(cx.now),
            (Operation::Start { .. }, Ok(_)) => {
                (self.phase, self.peer_step_down_fault, self.off_evidence) =
                    (ServicePhase::Running, None, None)
            }
            (Operation::Start { .. }, Err(failure)) => {
                service.note_start_or_stop_failure(cx.now, &failure.why);
                if failure.kind == FailureKind::NotBegun {
                    self.phase = ServicePhase::Stopped;
                    return service.delay_next_operation(cx.now);
                }
                self.phase = ServicePhase::StartFailed;
                if !ended_operation.cancelled {
                    service.start_failed(cx.now, failure.why);
                }
            }
            (Operation::Stop | Operation::ForceStop, Ok(_)) => self.note_service_stopped(service),
            (Operation::Stop | Operation::ForceStop, Err(failure)) => {
                service.delay_next_operation(cx.now);
                if self.stop_urgency == StopUrgency::ByDeadline {
                    service.retry_stop_soon(cx.now);
                }
                if service.is_evicting() {
                    return;
                }
                if self.stop_urgency != StopUrgency::None {
                    self.stop_urgency = StopUrgency::Now;
                    service.note_start_or_stop_failure(cx.now, &failure.why);
                } else if self.switchover_target().is_some() {
                    self.switchover_stop_failed(service, cx, &failure);
                } else {
                    service.note_start_or_stop_failure(cx.now, &failure.why);
                    // A store that cannot be stopped is started again, unless the flap guard or the
                    // recovery ladder forbids that.
                    if service.flap_guard.pause_reason(cx.now).is_none()
                        && !service.forced_recovery_active
                    {
                        self.restart_state_machine(service);
                    }
                }
            }
            _ => {}
        }
    }

    fn job_ended(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        job: StoreJob,
        result: JobResult,
    ) {
        let resource = &service.name;
        match (job, result) {
            (StoreJob::ResumeIo, result) => {
                match result {
                    Ok(_) => {
                        info!(%resource, "I/O resumed: the disconnected peer is recorded as outdated")
                    }
                    Err(failure) => warn!(%resource, "cannot resume I/O: {}", failure.why),
                }
                self.resuming_io = false;
                service.schedule.invalidate_readings();
            }
            (StoreJob::ReportResyncEnd, Err(failure)) => {
                warn!(%resource, "cannot report the end of the resync again: {}", failure.why);
            }
            (StoreJob::CheckStateDir, result) => {
                self.state_dir_check.check_ended(cx.now, result);
                service.schedule.wake();
            }
            (StoreJob::Preflight, result) => {
                self.preflight_check.check_ended(cx.now, result);
                service.schedule.wake();
            }
            (StoreJob::CheckMounts, result) => {
                self.mounts_check.check_ended(cx.now, result);
                service.schedule.wake();
            }
            (StoreJob::ReadFenceSetup, result) => {
                self.fence_setup_read_ended(service, cx.now, result)
            }
            (StoreJob::Save(file), result) => {
                self.state_file_saved(service, file, result);
                self.answer_fence_handlers(cx);
            }
            _ => {}
        }
    }

    fn handle_request(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        client: ClientId,
        request: &AgentRequest,
    ) -> Result<(), String> {
        match request {
            AgentRequest::FencePeer { peer, .. } => {
                self.begin_fence_handler_call(service, cx, client, *peer)
            }
            AgentRequest::Switch { to, .. } => {
                let id = self.request_switchover(service, cx, to.clone())?;
                cx.host.respond(client, AgentResponse::Switch { id });
            }
            _ => {
                if let AgentRequest::Takeover {
                    attest: Some(text), ..
                } = request
                {
                    self.accept_attestation(service, text);
                }
                cx.host.respond(client, AgentResponse::Done {});
            }
        }
        Ok(())
    }

    fn is_running_steadily(&self) -> bool {
        self.phase == ServicePhase::Running
            && self.drbd_view.primary
            && !self.drbd_view.frozen
            && !self.is_isolated
            && self.stop_urgency == StopUrgency::None
            && !self.has_pending_switchover()
    }

    fn objection_to_target(
        &self,
        service: &Service,
        peer: &str,
        cause: CauseKind,
    ) -> Option<String> {
        let Some(peer_status) = self.notes.member_statuses.get(peer) else {
            return Some("failover-agent is not running there".into());
        };
        if Some(&peer_status.placement) != service.status.placement.as_ref() {
            return Some("its placement differs".into());
        }
        let peer_network_is_unfit = match cause {
            CauseKind::Network => match &peer_status.networks_up {
                Some(peer_networks_up) => !self
                    .client_network_states
                    .is_peer_better(peer_networks_up, &service.networks),
                None => peer_status.network_up != Some(true),
            },
            CauseKind::Failback | CauseKind::Disk | CauseKind::Container => {
                peer_status.network_up == Some(false) && self.client_networks_up
            }
            _ => false,
        };
        if peer_network_is_unfit {
            return Some("its client network is not known to work".into());
        }
        let container_failure = self
            .notes
            .failed_nodes
            .get(peer)
            .filter(|_| cause.avoids_failed_nodes());
        let preflight_obstacle = peer_status
            .obstacle
            .as_ref()
            .filter(|_| cause != CauseKind::Requested);
        peer_status
            .why_not
            .as_ref()
            .or(preflight_obstacle)
            .or(container_failure)
            .cloned()
    }

    fn switch_over(&mut self, service: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        if cause.kind == CauseKind::Container {
            let mut failed_nodes = self.notes.failed_nodes.clone();
            failed_nodes.insert(cx.me().to_owned(), cause.text.clone());
            self.write_failed_nodes(service, cx, &failed_nodes);
        }
        self.queue_switchover(service, cx, Some(to.to_owned()), cause);
    }

    fn yield_to(&mut self, _: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        self.own_step_down_fault
            .get_or_insert_with(|| cause.reason(cx.me()));
        let can_receive_handover =
            |to: &_| self.drbd_view.clean.contains(*to) && !self.drbd_view.frozen;
        if let (None, Some(to)) = (
            self.switchover_target(),
            self.setup.members.node(to).filter(can_receive_handover),
        ) {
            self.switchover = Switchover::handing_over(to, cause, cx.now);
        }
    }

    fn clear_failed_nodes(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.state_dir_check.expire_result();
        if !self.notes.failed_nodes.is_empty() {
            self.write_failed_nodes(service, cx, &Default::default());
        }
    }

    fn drain(&mut self, service: &mut Service, cx: &mut Context<'_>, reason: StopReason) -> bool {
        // No switchover is possible, and the kernel keeps the containers off the network. They stay
        // running, for the next agent or for an operator who resumes the store by hand.
        if reason == StopReason::Stop && self.is_isolated && service.deadlines.fails_closed {
            return true;
        }
        if !std::mem::replace(&mut self.is_draining, true) {
            if self.phase == ServicePhase::Stopped
                || self.state_machine.is_none()
                || service.is_evicting()
            {
                return true;
            }
            info!(resource = %service.name, "failover-agent is stopping: switching over");
            self.queue_switchover(
                service,
                cx,
                None,
                Cause::new(CauseKind::Requested, "failover-agent is stopping"),
            );
        }
        // The drain is not complete while the containers are isolated from the network, because
        // such a store must step down before the agent exits. After the step-down, a node that
        // reaches neither its peer nor etcd exits without waiting for the store to start elsewhere.
        if self.is_isolated && !service.is_evicted() {
            return false;
        }
        if self.phase == ServicePhase::Stopped
            && !service.is_primary
            && service.status.engine.is_some()
            && self.drbd_view.connected.is_empty()
        {
            return true;
        }
        // If this node is still the owner at a shutdown, the switchover was aborted. No peer will
        // start the store, so there is nothing to wait for.
        let is_owner_at_shutdown = reason == StopReason::Shutdown && self.is_owner();
        let store_stays_here = (self.phase != ServicePhase::Stopped || is_owner_at_shutdown)
            && !service.is_stopping()
            && !self.has_pending_switchover();
        let is_peer = |node: &String| node != cx.me();
        store_stays_here
            || match reason {
                StopReason::Shutdown => service.status.served_by.iter().any(is_peer),
                // Wait until the peer's start has completed, because this node takes the store back
                // if that start fails.
                _ => service.status.serving.iter().any(is_peer),
            }
    }

    fn apply_changed_setup(&mut self, setup: &EngineSetup) -> bool {
        let EngineSetup::Etcd(new_setup) = setup else {
            return false;
        };
        let applies_without_restart =
            new_setup.session == self.setup.session && new_setup.members == self.setup.members;
        if applies_without_restart {
            self.state_machine_has_stale_grace |= new_setup.config.grace != self.setup.config.grace;
            (self.setup.config, self.setup.fence) = (new_setup.config.clone(), new_setup.fence);
            self.notes_version = 0;
        }
        applies_without_restart
    }

    fn needs_local_state(&self, _: &Service, _: Duration) -> bool {
        self.state_machine.is_none() && !self.in_manual_mode()
    }

    fn etcd_session(&self) -> Option<usize> {
        Some(self.setup.session)
    }

    fn handle_etcd_event(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        event: Event<EtcdRequester>,
    ) {
        match event.tag {
            EtcdRequester::ModeChange(_) => service.schedule.wake(),
            EtcdRequester::FenceHandler(client) => {
                self.save_record_revision(service, cx, event.answer);
                self.continue_fence_handler_call(service, cx, client, &event);
            }
            _ => {
                self.read_notes(service, cx);
                self.save_record_revision(service, cx, event.answer);
                self.handle_etcd_answer(service, cx, &event);
            }
        }
    }

    fn peer_fenced(&mut self, service: &mut Service, peer: &str, revision: Option<Revision>) {
        if let Some((node, revision)) = self.setup.members.node(peer).zip(revision)
            && !service.is_primary
        {
            self.record_off_evidence(node, revision, OffEvidence::Fenced);
        }
        self.note_peer_fenced(service, peer);
    }

    fn peer_agent_runs(&self, service: &Service, cx: &Context<'_>, peer: &str) -> Option<bool> {
        let last_sign_of_life = cx.node.etcd_sessions.get(&self.setup.session)?.heard(peer);
        let peer_placement = self
            .notes
            .member_statuses
            .get(peer)
            .map(|member| &member.placement);
        let is_within_two_renewals = |at| cx.now < at + 2 * self.timing.renew;
        Some(
            last_sign_of_life.is_some_and(is_within_two_renewals)
                && peer_placement == service.status.placement.as_ref(),
        )
    }
}

impl EtcdEngine {
    /// Drops the state machine if the record in etcd was deleted, even while an operation runs: the
    /// lease can no longer be renewed, and its deadline would kill the containers. During an urgent
    /// stop, the state machine and its deadline are kept until the stop has ended.
    fn handle_record_deletion(&mut self, service: &mut Service) {
        if self.etcd_has_no_record
            && self.state_machine.is_some()
            && (service.is_idle() || self.stop_urgency == StopUrgency::None)
        {
            warn!(resource = %service.name, "the record in etcd was deleted");
            self.forget_record(service);
        }
    }

    /// Removes nodes from the view's `clean` set if DRBD's disk states alone do not prove that they
    /// have all acknowledged writes.
    fn remove_unproven_clean_nodes(&mut self, service: &Service, drbd: &Drbd) {
        let (me, current_nodes) = (
            self.setup.me,
            self.state_machine_record()
                .map(|versioned| versioned.record.current),
        );
        let is_recorded_as_current = current_nodes.is_none_or(|nodes| nodes.contains(me));
        let view = &mut self.drbd_view;
        // With unsafe DRBD settings a standby may miss writes. The Primary then leaves its peers
        // out of `clean`, the set of nodes with all writes, so that the state machine records them
        // as outdated and they cannot take over.
        let must_outdate_peers = view.primary && self.may_lose_writes && view.clean.contains(me);
        if must_outdate_peers {
            view.clean = Nodes::only(me);
        }
        // While all peers are connected, DRBD itself shows whether one of them has newer data.
        if !view.primary && self.replica.doubt.is_some() && !drbd.connected() {
            view.clean = view.clean.without(me);
        }
        // A node that the record does not list as current may take over only if it is in sync with
        // a current peer (rule 9 of `ha-arbiter`). Peers that are UpToDate but not in sync with
        // this node are therefore removed from `clean`.
        if !view.primary
            && !is_recorded_as_current
            && view.clean.contains(me)
            && !drbd.has_all_writes()
        {
            let peers_in_sync = service.peers.iter().filter(|peer| drbd.in_sync_with(peer));
            let peers_in_sync: Nodes = peers_in_sync
                .filter_map(|peer| self.setup.members.node(peer))
                .collect();
            view.clean = view.clean.among(peers_in_sync.with(me));
        }
        // A Primary may start the store or resume I/O only if the record lists it as current and
        // its disk is good. If the Primary fails that test while its I/O is suspended or its
        // service is stopped, `clean` is emptied below. The state machine then steps down, and
        // leaves the store to a peer that has the data.
        let lacks_current_replica =
            current_nodes.is_some_and(|nodes| !nodes.among(view.clean).contains(me));
        if view.primary && lacks_current_replica && (view.frozen || !view.serving) {
            view.clean = Nodes::NONE;
        }
    }

    /// Runs one step for a store that is being evicted. The state machine is not polled, because it
    /// would outdate the peer that must take over, or ask for a stop that has already failed.
    fn step_while_evicting(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        (self.queued_switchover, self.switchover) = (None, Switchover::None);
        self.announces_step_down = service.is_evicted();
        if self.announces_step_down {
            cx.etcd_session(self.setup.session).vacate(&service.name);
        }
        self.read_record_when_due(service, cx);
        service.stop_if_evicted(cx, self.own_step_down_fault.clone());
    }

    /// Updates the service's phase if DRBD's role has changed outside this agent's operations.
    fn sync_phase_with_role(&mut self, service: &mut Service, cx: &Context<'_>) {
        if !service.is_primary {
            service.end_eviction();
        }
        match (self.phase, service.is_primary) {
            (ServicePhase::Running, true) => service.flap_guard.note_service_running(),
            (_, true) if self.state_machine.is_none() => service.flap_guard.note_service_running(),
            (ServicePhase::Stopped, true) if service.flap_guard.pause_reason(cx.now).is_some() => {
                self.phase = ServicePhase::StartFailed
            }
            (ServicePhase::Running, false) => {
                warn!(resource = %service.name, "became Secondary unexpectedly");
                self.note_service_stopped(service);
            }
            (ServicePhase::StartFailed, false) => self.note_service_stopped(service),
            (ServicePhase::Stopped, false)
                if self.state_machine_has_stale_grace && !self.drbd_view.primaries.is_empty() =>
            {
                self.restart_state_machine(service)
            }
            _ => {}
        }
    }

    /// Whether this Secondary must not become active. If so, sets the status to the reason.
    fn must_stay_secondary(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        if self.switchover_target().is_some()
            || service.current_operation() == Some(&Operation::Promote)
        {
            return false;
        }
        if service.current_operation() == Some(&Operation::Up) {
            service
                .status
                .set_state(AgentState::Configuring, "bringing DRBD up");
            return true;
        }
        if let Some(pause_text) = service.flap_guard.pause_status_text(cx.now) {
            service.status.set_state(AgentState::Blocked, pause_text);
            self.hand_over_after_failed_start(service, cx);
        } else if let Some(why) = self.why_must_not_become_active(service, cx) {
            service.report_not_ready(&why);
        } else {
            return false;
        }
        cx.etcd_session(self.setup.session).vacate(&service.name);
        self.announces_step_down =
            self.phase == ServicePhase::Stopped && self.switchover_target().is_none();
        true
    }
}
