//! Runs a switchover away from this node: takes the request, asks the target whether it is ready,
//! and tracks the stop of the service.
//!
//! This module only chooses the target and tracks the progress. The state machine records the
//! target as the owner after the service has stopped here (rule 6 of `ha-arbiter`), so the two
//! nodes are never active together. A healthy service is stopped only after the target has answered
//! that it can start, because the target's last published status may be out of date.

use std::time::Duration;

use ha_arbiter::etcd::Lifetime;

use super::notes::{self, ReadinessQuestion, SwitchoverReply, SwitchoverRequest};
use super::state::{EtcdEngine, ServicePhase, Switchover};
use crate::host::{Failure, FailureKind};
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// How long the target of a switchover may take to say whether it can start the store.
const TARGET_READINESS_TIMEOUT: Duration = Duration::from_secs(15);

/// After this many refused stops a switchover is given up. A refused stop is retried because the
/// cause of the refusal may pass.
const MAX_REFUSED_STOPS: u32 = 4;

/// How long a switchover that is not urgent waits for the store's lock.
const STORE_LOCK_TIMEOUT: Duration = Duration::from_secs(60);

impl EtcdEngine {
    /// Passes an operator's switchover request to the owner, and returns the request's id.
    pub(super) fn request_switchover(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        to: Option<String>,
    ) -> Result<String, String> {
        let status = &service.status;
        let Some(owner) = &status.owner else {
            return Err(format!(
                "{} has no owner: {}",
                service.name,
                status.description()
            ));
        };
        let request = new_switchover_request(cx, owner, to);
        if self.is_owner() {
            self.queued_switchover = Some((request.clone(), Cause::new(CauseKind::Requested, "")));
        } else if let Some(error) = &status.engine {
            return Err(error.clone());
        } else {
            self.write_note(
                service,
                cx,
                notes::SWITCHOVER_REQUEST_NOTE,
                Some(&request),
                Lifetime::For(notes::SWITCHOVER_REQUEST_TTL),
            );
        }
        Ok(request.id)
    }

    pub(super) fn queue_switchover(
        &mut self,
        service: &mut Service,
        cx: &Context<'_>,
        to: Option<String>,
        cause: Cause,
    ) {
        self.queued_switchover = Some((new_switchover_request(cx, cx.me(), to), cause));
        service.schedule.wake();
    }

    pub(super) fn advance_switchover(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if !service.is_idle() {
            return;
        }
        if matches!(self.switchover, Switchover::None)
            && self.resume_switchover(service, cx.now).is_none()
            && let Some((request, cause)) = self.queued_switchover.take()
        {
            self.ask_target_if_ready(service, cx, request, cause);
        }
        let Switchover::AskingTarget {
            id,
            to,
            cause,
            until,
        } = &self.switchover
        else {
            return;
        };
        let target_has_answered = self
            .notes
            .member_statuses
            .get(to)
            .is_some_and(|member| member.answers.as_ref() == Some(id));
        // Without ssh, the operator's command could not look at this node's containers.
        let is_by_choice = cause.kind == CauseKind::Requested
            && !service.agent_is_exiting
            && service.disk_fault.is_none();
        let are_mounts_checked = is_by_choice && self.mounts_check.is_fresh_or_rerun(service, cx);
        let data_left_behind = (self.mounts_check.error.clone()).filter(|_| are_mounts_checked);
        let is_waiting = !target_has_answered || is_by_choice != are_mounts_checked;
        let target = match (
            &self.notes.disarmed,
            self.choose_target(service, Some(to), cause.kind),
        ) {
            (Some(disarmed), _) => Err(disarmed.line()),
            _ if !self.is_owner() => Err(format!("{} is not the owner", cx.me())),
            _ if cause.kind == CauseKind::Network
                && cx
                    .node
                    .networks
                    .persistent_network_fault(cx.now, &service.networks)
                    .is_none() =>
            {
                Err("the client network is back".into())
            }
            _ if is_waiting && cx.now < *until && service.peers.contains(to) => {
                return self.read_record_when_due(service, cx);
            }
            (_, Ok(_)) if !target_has_answered => Err(format!(
                "failover-agent on {to} did not answer through etcd: it is not running, or cannot reach etcd"
            )),
            (_, target) => data_left_behind.map_or(target, Err),
        };
        if let Err(why) = &target {
            service.switchover_failed(cause.kind, why);
        }
        let reply = SwitchoverReply {
            id: id.clone(),
            to: target.clone().ok(),
            epoch: self.record.map(|versioned| versioned.record.epoch),
            why: target.err(),
        };
        let to = reply.to.as_ref().and_then(|to| self.setup.members.node(to));
        // The switchover's cause is a hung container restart, and a clean stop would hang as well.
        // Marking the store as stuck makes the recovery ladder free it by force.
        if to.is_some() && cause.kind == CauseKind::Stuck {
            service.stuck_reason = Some(cause.text.clone());
        }
        self.switchover = to.map_or(Switchover::None, |to| {
            Switchover::handing_over(to, cause.clone(), cx.now)
        });
        self.publish_switchover_reply(service, cx, reply);
    }

    fn ask_target_if_ready(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        request: SwitchoverRequest,
        cause: Cause,
    ) {
        // If the request names no target and no peer's last status qualifies it, the first peer is
        // asked anyway, because it may have recovered since it published that status.
        let target = request
            .to
            .or_else(|| self.choose_target(service, None, cause.kind).ok());
        let target = target
            .or_else(|| service.peers.first().cloned())
            .unwrap_or_default();
        let question = ReadinessQuestion {
            id: request.id,
            node: target,
            preflight: cause.kind != CauseKind::Requested,
        };
        self.write_note(
            service,
            cx,
            notes::READINESS_QUESTION_NOTE,
            Some(&question),
            Lifetime::For(notes::SWITCHOVER_REQUEST_TTL),
        );
        self.mounts_check.expire_result();
        self.own_step_down_fault = cause.kind.is_fault().then(|| cause.reason(cx.me()));
        self.switchover = Switchover::AskingTarget {
            id: question.id,
            to: question.node,
            cause,
            until: cx.now + TARGET_READINESS_TIMEOUT,
        };
    }

    /// Continues a switchover that an earlier agent process had accepted, if the record still has
    /// the same epoch. Returns `Some` if a switchover was resumed.
    fn resume_switchover(&mut self, service: &Service, now: Duration) -> Option<()> {
        let accepting_reply = self
            .notes
            .switchover_reply
            .as_ref()
            .filter(|reply| reply.why.is_none())?;
        if self.last_answered_switchover_id.is_some()
            || accepting_reply.epoch != Some(self.record?.record.epoch)
            || !self.is_owner()
        {
            return None;
        }
        self.last_answered_switchover_id = Some(accepting_reply.id.clone());
        let target = self.setup.members.node(accepting_reply.to.as_ref()?)?;
        tracing::info!(resource = %service.name, "resuming the switchover to {}", self.node_name(target));
        self.switchover =
            Switchover::handing_over(target, Cause::new(CauseKind::Requested, ""), now);
        Some(())
    }

    /// Hands the ownership record over to a peer, if this node is the owner but its starts are
    /// paused after a failure.
    pub(super) fn hand_over_after_failed_start(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
    ) {
        if self.is_owner()
            && self.notes.disarmed.is_none()
            && service.is_idle()
            && let Some(why) = service.flap_guard.pause_reason(cx.now)
            && let Ok(to) = self.choose_target(service, None, CauseKind::Stuck)
        {
            let cause = Cause::new(CauseKind::Stuck, format!("the start failed: {why}"));
            self.yield_to(service, cx, &to, cause);
            if self.switchover_target().is_some() {
                self.restart_state_machine(service);
            }
        }
    }

    /// Stops the service if this node has reached neither its client network nor etcd for a whole
    /// lease, so that a peer which reaches etcd can take over. Otherwise the DRBD connection alone
    /// would keep this node active for ever (rule 5 of `ha-arbiter`).
    pub(super) fn step_down_if_cut_off(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        // Step down only if some peer still reaches etcd. If a network switch has failed for all
        // nodes, no peer does, and none could take over.
        let lacks_etcd = |peer: &String| cx.host.lacks_etcd(service.resource.nodes[peer].address);
        let peer_could_take_over = self.phase == ServicePhase::Running
            && !service.peers.iter().all(lacks_etcd)
            && service.status.engine.is_some()
            && self.notes.disarmed.is_none()
            && self.peers().is_within(self.drbd_view.clean)
            && self
                .choose_target(service, None, CauseKind::Network)
                .is_ok();
        let Some(network_fault) = cx
            .node
            .networks
            .persistent_network_fault(cx.now, &service.networks)
            .filter(|_| peer_could_take_over)
        else {
            self.network_and_etcd_lost_since = None;
            return;
        };
        if cx.now
            >= *self.network_and_etcd_lost_since.get_or_insert(cx.now) + self.setup.config.lease
        {
            let why = format!("{network_fault}, and etcd is unreachable");
            service.step_down(cx, &why, true, Some(why.clone()));
        }
    }

    /// Handles a failed stop during a switchover: allows another attempt, declares the store stuck,
    /// or aborts the switchover.
    pub(super) fn switchover_stop_failed(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        failure: &Failure,
    ) {
        let Switchover::HandingOver {
            cause,
            since,
            refused_stops,
            service_partly_stopped,
            ..
        } = &mut self.switchover
        else {
            return;
        };
        let network_is_back = cause.kind == CauseKind::Network
            && cx
                .node
                .networks
                .persistent_network_fault(cx.now, &service.networks)
                .is_none();
        let stop_was_obstructed =
            matches!(failure.kind, FailureKind::Refused | FailureKind::NotBegun);
        if network_is_back && stop_was_obstructed && service.stuck_reason.is_none() {
            return self.abort_switchover(service, cx, "the client network is back");
        }
        let move_is_necessary = service.must_move_even_by_force(cx, cause.kind);
        let should_retry_stop = match failure.kind {
            FailureKind::NotBegun if move_is_necessary => service.should_keep_waiting_for_lock(cx),
            FailureKind::NotBegun => cx.now < *since + STORE_LOCK_TIMEOUT,
            FailureKind::Refused => {
                *refused_stops += 1;
                *refused_stops < MAX_REFUSED_STOPS
            }
            _ => {
                *service_partly_stopped = true;
                false
            }
        };
        if service.stuck_reason.is_some() || (should_retry_stop && cause.kind != CauseKind::Stuck) {
            return;
        }
        if cause.kind.is_outage() || (move_is_necessary && stop_was_obstructed) {
            service.stuck_reason = Some(cause.text.clone());
        } else if failure.kind == FailureKind::TimedOut {
            service.stuck_reason = Some(failure.why.clone());
        } else {
            self.abort_switchover(service, cx, &failure.why);
        }
    }

    pub(super) fn abort_switchover(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        why: &str,
    ) {
        let Switchover::HandingOver {
            cause,
            service_partly_stopped,
            ..
        } = std::mem::replace(&mut self.switchover, Switchover::None)
        else {
            return;
        };
        service.switchover_failed(cause.kind, why);
        if let Some(reply) = service.status.heard.clone() {
            self.publish_switchover_reply(
                service,
                cx,
                SwitchoverReply {
                    why: Some(why.to_owned()),
                    ..reply
                },
            );
        }
        match &mut self.state_machine {
            Some(state_machine) if !service_partly_stopped => state_machine.stay(),
            // The failed stop may have stopped part of the service, so the service is started
            // again.
            _ => self.restart_state_machine(service),
        }
    }

    fn publish_switchover_reply(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        reply: SwitchoverReply,
    ) {
        self.write_note(
            service,
            cx,
            notes::SWITCHOVER_REPLY_NOTE,
            Some(&reply),
            Lifetime::For(notes::SWITCHOVER_REPLY_TTL),
        );
        self.last_answered_switchover_id = Some(reply.id.clone());
        service.status.heard = Some(reply);
    }
}

fn new_switchover_request(cx: &Context<'_>, from: &str, to: Option<String>) -> SwitchoverRequest {
    SwitchoverRequest {
        id: format!("{}-{}", cx.me(), cx.now.as_millis()),
        from: from.to_owned(),
        to,
    }
}
