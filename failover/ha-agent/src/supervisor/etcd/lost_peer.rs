//! Decides whether a Primary that has lost a peer continues without it.
//!
//! To continue, the Primary must record the peer as outdated, after which the peer cannot take
//! over. A Primary that has also lost its client network would then hold the only current replica
//! where no client can reach it. If the peer's client network works, this node therefore leaves its
//! I/O suspended and yields. A store that is being evicted never outdates its peer either.

use std::time::Duration;

use super::state::EtcdEngine;
use crate::host::Operation;
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

/// How long suspended writes wait for a probe of the client network.
const NETWORK_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long DRBD gets to resume I/O through its fence-peer handler, before the agent outdates the
/// peer itself. The handler is preferred because it needs no reconnect.
pub(super) const WAIT_FOR_FENCE_HANDLER: Duration = Duration::from_secs(2);

/// A running agent writes to etcd at least once in this time, so a longer silence rules its node
/// out as a target.
const MAX_AGENT_SILENCE: Duration = Duration::from_secs(7);

/// Whether this Primary may record a lost peer as outdated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OutdatingDecision {
    Allowed,
    /// The decision waits for a probe of the client network.
    Undecided,
    Refused(String),
}

impl EtcdEngine {
    /// Notes that this Primary has lost a peer, and probes the client networks at once.
    pub(super) fn note_lost_peer(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if self.peer_lost_at.is_none() {
            (self.peer_lost_at, self.may_outdate_peer_at) =
                (Some(cx.now), cx.now + WAIT_FOR_FENCE_HANDLER);
            cx.node.networks.probe_now(cx.now, &service.networks);
        }
        service.schedule.wake_at(cx.now, self.may_outdate_peer_at);
    }

    pub(super) fn handle_lost_peer(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if !self.drbd_view.frozen {
            self.peer_lost_at
                .take_if(|_| self.fence_handler_calls.is_empty());
            return;
        }
        self.note_lost_peer(service, cx);
        if service.current_operation() != Some(&Operation::Promote)
            && !self.resuming_io
            && self.fence_handler_calls.is_empty()
            && cx
                .node
                .networks
                .persistent_network_fault(cx.now, &service.networks)
                .is_some()
            && let Some(fault) = self.network_reason_to_yield(service, cx)
        {
            self.own_step_down_fault = Some(Cause::new(CauseKind::Network, &fault).reason(cx.me()));
            service.evict(cx, &fault);
        }
    }

    pub(super) fn decide_whether_to_outdate_peer(
        &self,
        service: &Service,
        cx: &Context<'_>,
    ) -> OutdatingDecision {
        let awaits_network_probe = |peer_lost_at: Duration| {
            cx.now < peer_lost_at + NETWORK_PROBE_TIMEOUT
                && !cx
                    .node
                    .networks
                    .probed_since(peer_lost_at, &service.networks)
        };
        if service.is_evicting() {
            OutdatingDecision::Refused("this node gives the store up".into())
        } else if self.peer_lost_at.is_some_and(awaits_network_probe) {
            OutdatingDecision::Undecided
        } else {
            self.network_reason_to_yield(service, cx)
                .map_or(OutdatingDecision::Allowed, OutdatingDecision::Refused)
        }
    }

    /// Describes the fault of this node's client network, if a peer with a better client network
    /// could take over.
    pub(super) fn network_reason_to_yield(
        &self,
        service: &Service,
        cx: &Context<'_>,
    ) -> Option<String> {
        let network_fault = cx
            .node
            .networks
            .latest_probe_fault(cx.now, &service.networks)?;
        let session = cx.node.etcd_sessions.get(&self.setup.session)?;
        let is_better_target = |peer: &&String| {
            session
                .heard(peer)
                .is_some_and(|at| cx.now < at + MAX_AGENT_SILENCE)
                && self
                    .choose_target(service, Some(peer), CauseKind::Network)
                    .is_ok()
        };
        let peer = service
            .peers
            .iter()
            .find(is_better_target)
            .filter(|_| self.notes.disarmed.is_none())
            // Do not yield to the peer just after etcd has become reachable again. A network switch
            // may have been down, so this node's network probe and the peer's report may both be
            // out of date.
            .filter(|_| !self.etcd_reachability.etcd_has_just_recovered(cx.now))?;
        Some(format!("{network_fault}, and that of {peer} works"))
    }
}
