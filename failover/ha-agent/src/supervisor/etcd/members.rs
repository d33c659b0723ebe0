//! Exchanges notes with the peers' agents: modes, readiness and faults.
//!
//! A peer treats `silent_at` in this node's note as evidence, and skips the wait for the lease. The
//! field must therefore be set only while the store is stopped or evicted on this node. Otherwise
//! both nodes could answer clients.

use ha_arbiter::etcd::Lifetime;
use serde::Serialize;

use super::notes::{self, MemberStatus, Notes};
use super::state::{EtcdEngine, ServicePhase};
use crate::host::{FailedNodes, StopReason};
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

impl EtcdEngine {
    pub(super) fn read_notes(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let session = cx.etcd_session(self.setup.session);
        let notes_version = session.notes_version(&service.name);
        if std::mem::replace(&mut self.notes_version, notes_version) != notes_version {
            self.notes = Notes::parse(session.notes(&service.name));
            self.accept_switchover_notes(service, cx);
            self.update_status_from_member_notes(service, cx.me());
        }
        // A standby has no running containers, so it probes the network links that the active
        // node's containers use.
        let mut members = self.notes.member_statuses.values();
        if let Some(active_peer) = members
            .find(|member| member.serves && member.networks_up.is_some() && member.node != cx.me())
            && !service.is_primary
            && service
                .container_links
                .as_ref()
                .is_some_and(|links| *links != active_peer.links)
        {
            service.set_container_links(active_peer.links.clone());
            cx.node.networks_changed = true;
        }
    }

    fn accept_switchover_notes(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if let Some(request) = &self.notes.switchover_request
            && request.from == cx.me()
            && self.last_switchover_request_id.as_ref() != Some(&request.id)
            && self
                .notes
                .switchover_reply
                .as_ref()
                .is_none_or(|reply| reply.id != request.id)
        {
            self.last_switchover_request_id = Some(request.id.clone());
            self.queued_switchover = Some((request.clone(), Cause::new(CauseKind::Requested, "")));
        }
        if let Some(readiness_question) = &self.notes.readiness_question
            && readiness_question.node == cx.me()
            && self.last_readiness_question_id.as_ref() != Some(&readiness_question.id)
        {
            self.last_readiness_question_id = Some(readiness_question.id.clone());
            // This node may have entered or left maintenance just before the active node asked
            // whether it is ready. Readings include that mode, so the answer must come from a new
            // reading.
            service.schedule.invalidate_readings();
            self.state_dir_check.expire_result();
            self.state_dir_check.is_fresh_or_rerun(service, cx);
            if readiness_question.preflight {
                self.preflight_check.expire_result();
                self.preflight_check.is_fresh_or_rerun(service, cx);
            }
        }
    }

    fn update_status_from_member_notes(&mut self, service: &mut Service, me: &str) {
        service.set_disarmed(self.notes.disarmed.as_ref());
        let status = &mut service.status;
        let peer_statuses = || {
            self.notes
                .member_statuses
                .values()
                .filter(|member| member.node != me)
        };
        let peers_with_other_placement =
            peer_statuses().filter(|peer| Some(&peer.placement) != status.placement.as_ref());
        let peers_with_other_placement: Vec<_> = peers_with_other_placement
            .map(|peer| peer.node.clone())
            .collect();
        if peers_with_other_placement != status.differs && !peers_with_other_placement.is_empty() {
            tracing::warn!(
                resource = %service.name,
                "the placement differs on {}: make the files identical except for [local], and \
                 run `failover reload {}` on every node",
                peers_with_other_placement.join(", "),
                service.name
            );
        }
        status.differs = peers_with_other_placement;
        let serving_members = self
            .notes
            .member_statuses
            .values()
            .filter(|member| member.serves);
        status.serving = serving_members.map(|member| member.node.clone()).collect();
        if self.notes.switchover_reply.is_some() {
            status.heard.clone_from(&self.notes.switchover_reply);
        }
        // Keep the peer's fault when its note disappears, as it does when the peer is reset, so
        // that the failover can still name the fault.
        let reported_peer_fault = peer_statuses()
            .find_map(|peer| peer.fault.clone())
            .filter(|_| self.phase == ServicePhase::Stopped);
        if reported_peer_fault.is_some() || peer_statuses().any(|peer| peer.serves) {
            self.peer_step_down_fault = reported_peer_fault;
        }
    }

    /// Returns the reason why this node must not become active, or `None` if it may.
    pub(super) fn why_must_not_become_active(
        &self,
        service: &Service,
        cx: &Context<'_>,
    ) -> Option<String> {
        // An owner restarts its own service even while disarmed.
        let disarmed_note = self.notes.disarmed.as_ref().filter(|_| !self.is_owner());
        service
            .why_unavailable(cx)
            .or_else(|| {
                service
                    .is_evicting()
                    .then(|| "the store was evicted from it".to_owned())
            })
            .or_else(|| disarmed_note.map(|note| note.line()))
            .or_else(|| self.network_reason_to_yield(service, cx))
    }

    /// Writes this node's [`MemberStatus`] to its note in etcd, if the status has changed.
    pub(super) fn publish_member_status(&mut self, service: &Service, cx: &mut Context<'_>) {
        let has_left_manual_mode = self.leave_manual_mode(service, cx);
        if self.state_dir_check.error.is_some() {
            self.state_dir_check.is_fresh_or_rerun(service, cx);
        }
        self.preflight_check.error.take_if(|_| service.is_primary);
        if self.preflight_check.error.is_some() {
            self.preflight_check.is_fresh_or_rerun(service, cx);
        }
        let is_giving_store_up = service.forced_recovery_active || service.is_evicting();
        let service_is_fully_started =
            self.phase == ServicePhase::Running && service.is_idle() && !is_giving_store_up;
        if !self.has_pending_switchover()
            && (service_is_fully_started
                || service.status.serving.iter().any(|node| node != cx.me()))
        {
            self.own_step_down_fault = None;
        }
        self.client_networks_up = cx.node.networks.all_networks_up(cx.now, &service.networks);
        self.client_network_states = cx.node.networks.interface_states(cx.now, &service.networks);
        let client_lease = self.client_lease_to_publish(service);
        let reason_not_to_start = || {
            let start_pause_reason = service.flap_guard.pause_reason(cx.now).map(str::to_owned);
            start_pause_reason
                .or_else(|| self.why_must_not_become_active(service, cx))
                .or_else(|| self.state_dir_check.error.clone())
                .or_else(|| service.disk_fault.clone())
        };
        let withdraws_member_status = service.agent_is_exiting
            && !service.is_primary
            && cx.node.stop_reason != Some(StopReason::Restart);
        let member_status = (!withdraws_member_status).then(|| MemberStatus {
            node: cx.me().to_owned(),
            machine: self.setup.machine.clone(),
            placement: service.status.placement.clone().unwrap_or_default(),
            serves: service_is_fully_started,
            why_not: if service.is_primary && !service.is_evicting() {
                None
            } else {
                reason_not_to_start()
            },
            answers: match &self.published_member_status {
                Some(published_member_status)
                    if self.state_dir_check.job_is_running
                        || self.preflight_check.job_is_running =>
                {
                    published_member_status.answers.clone()
                }
                _ => self.last_readiness_question_id.clone(),
            },
            network_up: Some(self.client_networks_up),
            networks_up: Some(self.client_network_states.up_interfaces.clone()),
            links: service
                .container_links
                .clone()
                .filter(|_| service_is_fully_started)
                .unwrap_or_default(),
            fault: self.own_step_down_fault.clone(),
            obstacle: self.preflight_check.error.clone(),
            silent_at: self
                .record
                .filter(|_| self.announces_step_down)
                .map(|versioned| versioned.revision.0),
            client_lease_ms: client_lease.and_then(|lease| lease.as_millis().try_into().ok()),
            left_manual_mode: (has_left_manual_mode && self.etcd_has_no_record)
                .then_some(self.notes.deleted_record_note_revision),
        });
        if client_lease.is_some() {
            cx.etcd_session(self.setup.session).show_renewals();
        }
        if member_status != self.published_member_status {
            self.write_note(
                service,
                cx,
                &MemberStatus::note_name(cx.me()),
                member_status.as_ref(),
                Lifetime::Node,
            );
            self.published_member_status = member_status;
        }
    }

    pub(super) fn write_failed_nodes(
        &self,
        service: &Service,
        cx: &mut Context<'_>,
        failed_nodes: &FailedNodes,
    ) {
        let note = Some(failed_nodes).filter(|nodes| !nodes.is_empty());
        self.write_note(
            service,
            cx,
            notes::FAILED_NODES_NOTE,
            note,
            Lifetime::Permanent,
        );
    }

    pub(super) fn write_note(
        &self,
        service: &Service,
        cx: &mut Context<'_>,
        name: &str,
        value: Option<&impl Serialize>,
        lifetime: Lifetime,
    ) {
        let note_json = value.map(|value| serde_json::to_string(value).expect("notes serialize"));
        cx.etcd_session(self.setup.session).set_note(
            &service.name,
            name,
            note_json.as_deref(),
            lifetime,
        );
    }
}
