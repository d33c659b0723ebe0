//! The status of a quorum store.

use std::time::Duration;

use ha_arbiter::quorum::WaitReason;
use ha_failover::agent::AgentState;
use ha_failover::facts::{Disk, Drbd};

use super::state::QuorumEngine;
use crate::host::Operation;
use crate::supervisor::kernel;
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How often DRBD is asked why this node has no quorum.
const TRIAL_PROMOTION_INTERVAL: Duration = Duration::from_secs(10);

const VOTE_PENDING: &str = "waiting until this node's quorum vote is sure to count";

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
        let peers = drbd
            .copies()
            .filter(|(_, peer)| peer.is_up_to_date())
            .map(|(name, _)| name);
        status.current = peers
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
        why: WaitReason,
        drbd: &Drbd,
    ) {
        service.status.why = Some(why.as_str().to_owned());
        if !matches!(why, WaitReason::NoQuorum | WaitReason::Refused) {
            self.promotion_refusal = None;
        }
        match (why, drbd.primary_peer()) {
            _ if service.is_starting() => {}
            (WaitReason::Serves, _) => service.report_running(),
            (WaitReason::Served, Some(active)) => {
                self.report_standby(service, cx.now, active, drbd)
            }
            _ => service
                .status
                .set_state(AgentState::Waiting, self.describe_wait(service, why, drbd)),
        }
        // A trial promotion makes DRBD explain why quorum is missing. It is skipped if only the
        // `quorum` setting is too weak, because the promotion would then succeed.
        if why == WaitReason::NoQuorum
            && drbd.lacks_quorum()
            && service.may_start(cx.now)
            && cx.now >= self.next_trial_promotion_at
        {
            self.next_trial_promotion_at = cx.now + TRIAL_PROMOTION_INTERVAL;
            service.begin_operation(cx, Operation::ExplainQuorum, None);
        }
    }

    fn report_standby(&self, service: &mut Service, now: Duration, active: &str, drbd: &Drbd) {
        let (state, why) = if let Some(blocked) = service.flap_guard.pause_status_text(now) {
            (AgentState::Blocked, blocked)
        } else if !drbd.all_disks(Disk::UpToDate) {
            (AgentState::StandbyNotReady, WaitReason::NotFit.to_string())
        } else if self.vote.own_vote_is_in_doubt() {
            (AgentState::StandbyNotReady, VOTE_PENDING.to_owned())
        } else {
            return service.status.set_standby(active);
        };
        service
            .status
            .set_state(state, format!("active on {active}; {why}"));
    }

    fn describe_wait(&self, service: &Service, why: WaitReason, drbd: &Drbd) -> String {
        let name = &service.name;
        match (why, &self.promotion_refusal) {
            (WaitReason::NoQuorum, Some(refusal)) => format!(
                "{why}: {refusal}. If the missing nodes are powered off, run `failover takeover \
                 {name}` to confirm fencing and start here"
            ),
            (WaitReason::NotCounted, _) if drbd.connected() => {
                format!("no active node; {VOTE_PENDING}")
            }
            (WaitReason::NotCounted, _) => format!(
                "{why}, so {} may still be active. If that node is permanently down, `failover \
                 takeover {name}` explains how to start here",
                service.peers.join(", ")
            ),
            (WaitReason::Refused, Some(refusal)) => format!("{why}: {refusal}"),
            _ => why.to_string(),
        }
    }
}
