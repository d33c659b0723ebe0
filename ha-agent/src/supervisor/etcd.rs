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
        premises::update_disk_marker(service, cx, drbd);
        if service.is_idle() {
            self.sync_phase_with_role(service, cx);
        }
        let serving = self.phase != ServicePhase::Stopped;
        self.view = view::arbiter_view(
            drbd,
            &self.setup.members,
            self.setup.me,
            serving,
            reading.counts.losses,
        );
        self.remove_unproven_clean_nodes(service, drbd);
        self.outdated_nodes = self.outdated_peers(drbd, cx.now);
        self.handle_lost_peer(service, cx);
        let is_active_here = service.primary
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
        if service.is_evicting() && service.primary {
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
        // An owner that has failed to bring DRBD up does not reconnect for two leases, whose length
        // is looked up here. If its replica is damaged, every new connection ends at once, and
        // would only restart the owner's wait for the peer's lease to expire.
        let lease = self
            .state_machine_record()
            .filter(|seen| seen.record.owner == self.setup.me)
            .map(|seen| seen.record.lease);
        let awaits_lease = !service.primary
            && (service.drbd_up_failed_at.zip(lease))
                .is_some_and(|(at, lease)| cx.now < at + 2 * lease);
        // DRBD stops connecting when both ends were Primary, so the agent must reconnect it.
        if drbd.given_up()
            && !awaits_lease
            && self.stop_urgency == StopUrgency::None
            && !self.resuming_io
            && !(service.primary && drbd.fails_all_io())
        {
            service.bring_drbd_up(cx);
        }
        if self.state_machine.is_none() {
            if let Some(local) = &reading.local {
                self.ledger_says_active = local.claimed && local.command.is_none();
            }
            self.find_or_create_record(service, cx, drbd);
        } else {
            self.advance_switchover(service, cx);
            self.step_down_if_cut_off(service, cx);
            self.repeat_resync_end_report(service, cx, drbd);
        }
        if !service.primary && self.must_stay_secondary(service, cx) {
            self.read_record_when_due(service, cx);
        } else {
            self.announces_step_down = false;
            self.accept_step_down_note();
            self.decide(service, cx);
        }
        if !self.view.primaries.is_empty() {
            self.off_evidence = None;
        }
        if self.phase == ServicePhase::Failed && !service.forced_recovery_active {
            service.step_down(cx, "the start failed", drbd.cannot_write(), None);
        }
    }

    fn reconcile_without_reading(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.read_notes(service, cx);
        self.handle_record_deletion(service);
        if cx
            .host
            .announced(&service.name)
            .is_some_and(|events| events.disk_lost && events.current_peers > 0)
        {
            service.set_disk_marker(cx, true);
        }
        if service.is_evicting() && service.primary {
            return self.step_while_evicting(service, cx);
        }
        if self.state_machine.is_none() {
            return self.read_record_when_due(service, cx);
        }
        #[cfg(test)]
        if crate::sim::regression::Regression::RenewalNeedsReading.is_active() {
            return;
        }
        self.decide_without_reading(service, cx);
    }

    fn reconcile_while_drbd_down(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.read_notes(service, cx);
        self.view = ha_arbiter::Drbd::default();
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
        let status = &mut service.status;
        status.engine_warning = cx
            .node
            .etcd_capacity_warnings
            .get(&self.setup.session)
            .cloned()
            .flatten();
        status.decides =
            self.state_machine.is_some() || (status.decides && self.entering_manual_mode);
        let machine = self
            .state_machine
            .as_ref()
            .filter(|_| self.phase != ServicePhase::Stopped);
        status.lease_left_s = machine.map(|m| m.until().saturating_sub(cx.now).as_secs());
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
        ended: EndedOperation,
    ) {
        match (ended.operation, ended.result) {
            (Operation::Promote, Ok(_)) => info!(resource = %service.name, "promoted to Primary"),
            (Operation::Promote, Err(_)) => service.retry_later(cx.now),
            (Operation::Start { .. }, Ok(_)) => {
                (self.phase, self.peer_fault, self.off_evidence) =
                    (ServicePhase::Running, None, None)
            }
            (Operation::Start { .. }, Err(failure)) => {
                service.note_start_or_stop_failure(cx.now, &failure.why);
                if failure.kind == FailureKind::NotBegun {
                    self.phase = ServicePhase::Stopped;
                    return service.retry_later(cx.now);
                }
                self.phase = ServicePhase::Failed;
                if !ended.cancelled {
                    service.start_failed(cx.now, failure.why);
                }
            }
            (Operation::Stop | Operation::ForceStop, Ok(_)) => self.note_service_stopped(service),
            (Operation::Stop | Operation::ForceStop, Err(failure)) => {
                service.retry_later(cx.now);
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
            && self.view.primary
            && !self.view.frozen
            && !self.is_isolated
            && self.stop_urgency == StopUrgency::None
            && !self.is_switching()
    }

    fn objection_to_target(
        &self,
        service: &Service,
        peer: &str,
        cause: CauseKind,
    ) -> Option<String> {
        let Some(member) = self.notes.nodes.get(peer) else {
            return Some("failover-agent is not running there".into());
        };
        if Some(&member.placement) != service.status.placement.as_ref() {
            return Some("its placement differs".into());
        }
        let no_network = match cause {
            CauseKind::Network => match &member.networks_up {
                Some(theirs) => !self.networks.is_peer_better(theirs, &service.networks),
                None => member.network_up != Some(true),
            },
            CauseKind::Failback | CauseKind::Disk | CauseKind::Container => {
                member.network_up == Some(false) && self.network_up
            }
            _ => false,
        };
        if no_network {
            return Some("its client network is not known to work".into());
        }
        let failed = self
            .notes
            .failed_nodes
            .get(peer)
            .filter(|_| cause.avoids_failed_nodes());
        let obstacle = member
            .obstacle
            .as_ref()
            .filter(|_| cause != CauseKind::Requested);
        member.why_not.as_ref().or(obstacle).or(failed).cloned()
    }

    fn switch_over(&mut self, service: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        if cause.kind == CauseKind::Container {
            let mut failed = self.notes.failed_nodes.clone();
            failed.insert(cx.me().to_owned(), cause.text.clone());
            self.write_failed_nodes(service, cx, &failed);
        }
        self.queue_switchover(service, cx, Some(to.to_owned()), cause);
    }

    fn yield_to(&mut self, _: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        self.own_fault.get_or_insert_with(|| cause.reason(cx.me()));
        let reachable = |to: &_| self.view.clean.contains(*to) && !self.view.frozen;
        if let (None, Some(to)) = (
            self.switchover_target(),
            self.setup.members.node(to).filter(reachable),
        ) {
            self.switchover = Switchover::moving(to, cause, cx.now);
        }
    }

    fn clear_failed_nodes(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        self.state_dir_check.expire();
        if !self.notes.failed_nodes.is_empty() {
            self.write_failed_nodes(service, cx, &Default::default());
        }
    }

    fn drain(&mut self, service: &mut Service, cx: &mut Context<'_>, reason: StopReason) -> bool {
        if !std::mem::replace(&mut self.draining, true) {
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
        // such a store must step down before the agent exits. Once it has, a node that reaches
        // neither its peer nor etcd exits without waiting for the store to start elsewhere.
        if self.is_isolated && !service.is_evicted() {
            return false;
        }
        if self.phase == ServicePhase::Stopped
            && !service.primary
            && service.status.engine.is_some()
            && self.view.connected.is_empty()
        {
            return true;
        }
        // If this node is still the owner at a shutdown, the switchover was aborted. No peer will
        // start the store, so there is nothing to wait for.
        let stranded = reason == StopReason::Shutdown && self.is_owner();
        let stays_here = (self.phase != ServicePhase::Stopped || stranded)
            && !service.is_stopping()
            && !self.is_switching();
        let is_peer = |node: &String| node != cx.me();
        stays_here
            || match reason {
                StopReason::Shutdown => service.status.served_by.iter().any(is_peer),
                // Wait until the peer's start has completed, because this node takes the store back
                // if that start fails.
                _ => service.status.serving.iter().any(is_peer),
            }
    }

    fn apply_changed_setup(&mut self, setup: &EngineSetup) -> bool {
        let EngineSetup::Etcd(new) = setup else {
            return false;
        };
        let compatible = new.session == self.setup.session && new.members == self.setup.members;
        if compatible {
            self.has_old_grace_time |= new.config.grace != self.setup.config.grace;
            (self.setup.config, self.setup.fence) = (new.config.clone(), new.fence);
            self.notes_version = 0;
        }
        compatible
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

    fn peer_fenced(&mut self, service: &mut Service, peer: &str, revision: Revision) {
        if let Some(node) = self.setup.members.node(peer).filter(|_| !service.primary) {
            self.record_off_evidence(node, revision, OffEvidence::Fenced);
        }
        self.note_peer_fenced(service, peer);
    }

    fn peer_agent_runs(&self, service: &Service, cx: &Context<'_>, peer: &str) -> Option<bool> {
        let heard = cx.node.sessions.get(&self.setup.session)?.heard(peer);
        let placement = self.notes.nodes.get(peer).map(|it| &it.placement);
        let is_recent = |at| cx.now < at + 2 * self.timing.renew;
        Some(heard.is_some_and(is_recent) && placement == service.status.placement.as_ref())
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
        let (me, current) = (
            self.setup.me,
            self.state_machine_record().map(|seen| seen.record.current),
        );
        let is_listed = current.is_none_or(|current| current.contains(me));
        let view = &mut self.view;
        // With unsafe DRBD settings a standby may miss writes. The Primary then leaves its peers
        // out of `clean`, the set of nodes with all writes, so that the state machine records them
        // as outdated and they cannot take over.
        let must_outdate_peers = view.primary && self.may_lose_writes && view.clean.contains(me);
        if must_outdate_peers {
            view.clean = Nodes::only(me);
        }
        if !view.primary && service.disk_marker.is_set {
            view.clean = view.clean.without(me);
        }
        // A node that the record does not list as current may take over only if it is in sync with
        // a current peer (rule 9 of `ha-arbiter`). Peers that are UpToDate but not in sync with
        // this node are therefore removed from `clean`.
        if !view.primary && !is_listed && view.clean.contains(me) && !drbd.has_all_writes() {
            let in_sync = service.peers.iter().filter(|peer| drbd.in_sync_with(peer));
            let in_sync: Nodes = in_sync
                .filter_map(|peer| self.setup.members.node(peer))
                .collect();
            view.clean = view.clean.among(in_sync.with(me));
        }
        // A Primary may start the store or resume I/O only if the record lists it as current and
        // its disk is good. If it fails that test while its I/O is suspended or its service is
        // stopped, `clean` is emptied below. The state machine then steps down, and leaves the
        // store to a peer that has the data.
        let lacks_replica = current.is_some_and(|current| !current.among(view.clean).contains(me));
        if view.primary && lacks_replica && (view.frozen || !view.serving) {
            view.clean = Nodes::NONE;
        }
    }

    /// Steps a store that is being evicted. The state machine is not polled, because it would
    /// outdate the peer that must take over, or ask for a stop that has already failed.
    fn step_while_evicting(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        (self.queued_switchover, self.switchover) = (None, Switchover::None);
        self.announces_step_down = service.is_evicted();
        if self.announces_step_down {
            cx.session(self.setup.session).vacate(&service.name);
        }
        self.read_record_when_due(service, cx);
        service.stop_if_evicted(cx, self.own_fault.clone());
    }

    /// Updates the service's phase if DRBD's role has changed outside this agent's operations.
    fn sync_phase_with_role(&mut self, service: &mut Service, cx: &Context<'_>) {
        if !service.primary {
            service.end_eviction();
        }
        match (self.phase, service.primary) {
            (ServicePhase::Running, true) => service.flap_guard.note_service_running(),
            (_, true) if self.state_machine.is_none() => service.flap_guard.note_service_running(),
            (ServicePhase::Stopped, true) if service.flap_guard.pause_reason(cx.now).is_some() => {
                self.phase = ServicePhase::Failed
            }
            (ServicePhase::Running, false) => {
                warn!(resource = %service.name, "became Secondary unexpectedly");
                self.note_service_stopped(service);
            }
            (ServicePhase::Failed, false) => self.note_service_stopped(service),
            (ServicePhase::Stopped, false)
                if self.has_old_grace_time && !self.view.primaries.is_empty() =>
            {
                self.restart_state_machine(service)
            }
            _ => {}
        }
    }

    /// Whether this Secondary must not become active. If so, sets the status to the reason.
    fn must_stay_secondary(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        if self.switchover_target().is_some() || service.operation() == Some(&Operation::Promote) {
            return false;
        }
        if service.operation() == Some(&Operation::Up) {
            service
                .status
                .set_state(AgentState::Configuring, "bringing DRBD up");
            return true;
        }
        if let Some(line) = service.flap_guard.pause_status_text(cx.now) {
            service.status.set_state(AgentState::Blocked, line);
            self.hand_over_after_failed_start(service, cx);
        } else if let Some(why) = self.why_must_not_become_active(service, cx) {
            service.report_not_ready(&why);
        } else {
            return false;
        }
        cx.session(self.setup.session).vacate(&service.name);
        self.announces_step_down =
            self.phase == ServicePhase::Stopped && self.switchover_target().is_none();
        true
    }
}
