//! Brings a failed peer back after a failover: fences it if it still hangs, and switches it on
//! again.
//!
//! The failover does not depend on this module, so a peer is left alone when in doubt. A peer that
//! is connected, or has written to etcd since the failover, is not fenced, and a disarmed agent
//! switches no node off or on.

use std::time::Duration;

use ha_arbiter::Node;
use ha_failover::placement::Fence;

use super::state::{EtcdEngine, ServicePhase};
use crate::host::PowerAction;
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// A fenced node is switched on after this time even if no service runs, because etcd may need that
/// node for its majority.
const MAX_POWER_OFF_TIME: Duration = Duration::from_secs(60);

/// After this time the agent stops trying to switch a fenced node on, because somebody may be
/// working on the machine by then.
const POWER_ON_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct FailedPeer {
    /// The former owner and the time of the failover, if this node took over without evidence that
    /// the former owner was off.
    unfenced_former_owner: Option<(Node, Duration)>,
    /// Since when this process has known of a fenced node that is to be switched on.
    powered_off_since: Option<Duration>,
}

impl EtcdEngine {
    /// Remembers the former owner if this node has taken over without evidence that the former
    /// owner is off, so that it can be fenced after the failover. Call this when the service starts
    /// here.
    pub(super) fn note_unfenced_owner(&mut self, service: &Service, now: Duration) {
        // A former owner that this process has never seen active is not fenced: after a power cut
        // it is booting, as this node was.
        let is_due = self.off_evidence.is_none()
            && service.last_active_peer.is_some()
            && service.resource.fence != Fence::Operator
            && !service.automatic().client_lease.is_zero();
        let former = self.former_owner_and_epoch.filter(|_| is_due);
        self.failed_peer.unfenced_former_owner = former.map(|(node, _)| (node, now));
    }

    pub(super) fn note_peer_fenced(&mut self, service: &mut Service, peer: &str) {
        self.failed_peer = FailedPeer::default();
        #[cfg(test)]
        if crate::sim::regression::Regression::StaysFenced.is_active() {
            return;
        }
        if service.automatic().power_on && service.resource.fence.can_power_on() {
            service
                .flap_guard
                .nodes_to_switch_on()
                .insert(peer.to_owned());
        }
    }

    pub(super) fn recover_failed_peer(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if self.notes.disarmed.is_some() {
            self.failed_peer.unfenced_former_owner = None;
        }
        self.fence_after_failover(service, cx);
        self.switch_on_fenced_peer(service, cx);
    }

    /// Fences a former owner that has stayed silent since the failover. There is only one attempt,
    /// because a fence device that answers later may have regained power together with a node that
    /// is now booting.
    fn fence_after_failover(&mut self, service: &Service, cx: &mut Context<'_>) {
        let Some((node, replaced_at)) = self.failed_peer.unfenced_former_owner else {
            return;
        };
        let name = self.node_name(node).to_owned();
        let heard = cx.session(self.setup.session).heard(&name);
        let is_back = heard > Some(replaced_at) || self.view.connected.contains(node);
        let mut is_over = is_back || !service.primary || cx.now > replaced_at + MAX_POWER_OFF_TIME;
        if let Some(seen) = self
            .state_machine_record()
            .filter(|_| !is_over && self.may_fence(cx, node))
        {
            let fencing = &mut cx.node.fencing;
            fencing.note_record_revision(&service.name, seen.revision);
            is_over =
                fencing.request_power_action(cx.now, &name, PowerAction::FenceLate, &service.name);
        }
        self.failed_peer.unfenced_former_owner.take_if(|_| is_over);
    }

    fn switch_on_fenced_peer(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let Some(peer) = service.flap_guard.nodes_to_switch_on().first().cloned() else {
            self.failed_peer.powered_off_since = None;
            return;
        };
        let off_for = cx.now - *self.failed_peer.powered_off_since.get_or_insert(cx.now);
        let node = self.setup.members.node(&peer);
        if node.is_none_or(|node| self.view.connected.contains(node)) {
            // The fenced peer shows as connected, but DRBD can take up to a lease to notice that it
            // was powered off. Only a connection after that time proves that the peer runs and need
            // not be switched on.
            if off_for > self.timing.lease {
                service.flap_guard.nodes_to_switch_on().remove(&peer);
            }
            return;
        }
        let is_served = self.phase == ServicePhase::Running || !self.view.primaries.is_empty();
        let why_not = if off_for > POWER_ON_TIMEOUT {
            Some("it could not be switched on in time")
        } else if !service.flap_guard.may_switch_on(cx.host.wall_clock()) {
            Some("it has failed too often in the last hour")
        } else {
            None
        };
        if let Some(why) = why_not {
            tracing::warn!(resource = %service.name, "{peer} stays off: {why}; run `failover power on {peer}`");
            service.flap_guard.nodes_to_switch_on().remove(&peer);
        } else if (is_served || off_for >= MAX_POWER_OFF_TIME) && self.notes.disarmed.is_none() {
            let fencing = &mut cx.node.fencing;
            fencing.request_power_action(cx.now, &peer, PowerAction::On, &service.name);
        }
    }
}
