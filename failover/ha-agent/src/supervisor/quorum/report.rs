//! The status of a quorum store.

use std::time::Duration;

use ha_arbiter::quorum::WaitReason;
use ha_failover::agent::{AgentState, Obstacle};
use ha_failover::facts::{Disk, Drbd};

use super::state::QuorumEngine;
use crate::host::Operation;
use crate::supervisor::kernel;
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How often a node without quorum attempts a promotion, only to get DRBD's explanation of why
/// quorum is missing.
const TRIAL_PROMOTION_INTERVAL: Duration = Duration::from_secs(10);

const VOTE_PENDING_TEXT: &str = "waiting until this node's quorum vote is sure to count";

impl QuorumEngine {
    pub(super) fn report_roles(&mut self, service: &mut Service, cx: &Context<'_>, drbd: &Drbd) {
        let is_active_here =
            self.observation.primary && self.observation.whole && !service.is_evicting();
        if is_active_here {
            // The service runs here, possibly started by an operator, so the flap guard's pause
            // ends.
            service.flap_guard.note_service_running();
        }
        service.set_active_node(
            cx.now,
            if is_active_here {
                Some(cx.me())
            } else {
                drbd.primary_peer()
            },
        );
        let (name, status) = (&service.name, &mut service.status);
        status.epoch = Some(self.local_state.epoch);
        status.owner.clone_from(&status.served_by);
        if status.served_by.is_some() {
            self.setup.last_active.clone_from(&status.served_by);
        }
        let up_to_date_peers = drbd
            .copies()
            .filter(|(_, peer)| peer.is_up_to_date())
            .map(|(name, _)| name);
        status.current = up_to_date_peers
            .chain(drbd.all_disks(Disk::UpToDate).then(|| cx.me()))
            .map(str::to_owned)
            .collect();
        status.current.sort_unstable();
        status.unprotected = match &self.quorum_setting_problem {
            Some(problem) => Some(kernel::explain_setting_problem(
                name,
                problem,
                "this node does not run the service",
            )),
            None => kernel::protocol_problem(drbd)
                .filter(|_| self.setup.synchronous)
                .map(|problem| {
                    kernel::explain_setting_problem(
                        name,
                        &problem,
                        "there is no automatic failover",
                    )
                }),
        };
    }

    pub(super) fn report_wait(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        wait_reason: WaitReason,
        drbd: &Drbd,
    ) {
        service.status.why = Some(wait_reason.as_str().to_owned());
        if !matches!(wait_reason, WaitReason::NoQuorum | WaitReason::Refused) {
            self.promotion_refusal = None;
        }
        match (wait_reason, drbd.primary_peer()) {
            _ if service.is_starting() => {}
            (WaitReason::Serves, _) => service.report_running(),
            (WaitReason::Served, Some(active_peer)) => {
                self.report_standby(service, cx.now, active_peer, drbd)
            }
            _ => service.status.set_state(
                AgentState::Waiting,
                self.describe_wait(service, wait_reason, drbd),
            ),
        }
        // A trial promotion makes DRBD explain why quorum is missing. It is skipped if only the
        // `quorum` setting is too weak, because the promotion would then succeed.
        if wait_reason == WaitReason::NoQuorum
            && drbd.lacks_quorum()
            && service.may_start(cx.now)
            && cx.now >= self.next_trial_promotion_at
        {
            self.next_trial_promotion_at = cx.now + TRIAL_PROMOTION_INTERVAL;
            service.begin_operation(cx, Operation::ExplainQuorum, None);
        }
    }

    fn report_standby(&self, service: &mut Service, now: Duration, active_peer: &str, drbd: &Drbd) {
        let (state, why) = if let Some(pause_text) = service.flap_guard.pause_status_text(now) {
            (AgentState::Blocked, pause_text)
        } else if !drbd.all_disks(Disk::UpToDate) {
            (AgentState::StandbyNotReady, WaitReason::NotFit.to_string())
        } else {
            return service.status.set_standby(active_peer);
        };
        service
            .status
            .set_state(state, format!("active on {active_peer}; {why}"));
    }

    /// Why this standby would not take over if the active node failed now.
    pub(super) fn obstacle_to_failover(&self, service: &Service) -> Option<Obstacle> {
        let (why, remedy) = match &self.quorum_setting_problem {
            _ if !self.has_replica || !self.observation.served || !service.status.decides => {
                return None;
            }
            Some(problem) => (problem.as_str(), "correct drbd.conf"),
            None if self.vote_tracker.own_vote_is_in_doubt() => (
                VOTE_PENDING_TEXT,
                "if that lasts for more than a minute after a resync, the nodes need ssh, or a `shared-secret` and UDP on DRBD's port",
            ),
            None => return None,
        };
        Some(Obstacle {
            why: why.to_owned(),
            remedy: remedy.to_owned(),
        })
    }

    fn describe_wait(&self, service: &Service, why: WaitReason, drbd: &Drbd) -> String {
        let resource_name = &service.name;
        match (why, &self.promotion_refusal) {
            (WaitReason::NoQuorum, Some(refusal)) => format!(
                "{why}: {refusal}. If the missing nodes are powered off, run `failover takeover \
                 {resource_name}` to confirm fencing and start here"
            ),
            (WaitReason::NotCounted, _) if drbd.connected() => {
                format!("no active node; {VOTE_PENDING_TEXT}")
            }
            (WaitReason::NotCounted, _) => format!(
                "{why}, so {} may still be active. If that node is permanently down, `failover \
                 takeover {resource_name}` explains how to start here",
                service.peers.join(", ")
            ),
            (WaitReason::Refused, Some(refusal)) => format!("{why}: {refusal}"),
            _ => why.to_string(),
        }
    }
}
