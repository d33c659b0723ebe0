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
pub(super) struct FailedPeerRecovery {
    /// The former owner and the time of the failover, if this node took over without evidence that
    /// the former owner was off.
    unfenced_former_owner: Option<(Node, Duration)>,
    /// When this agent process first saw a fenced node that is waiting to be switched on.
    powered_off_since: Option<Duration>,
}

impl EtcdEngine {
    /// Remembers the former owner if this node has taken over without evidence that the former
    /// owner is off, so that it can be fenced after the failover. Call this when the service starts
    /// here.
    pub(super) fn note_unfenced_owner(&mut self, service: &Service, now: Duration) {
        // A former owner that this process has never seen active is not fenced: both nodes may have
        // lost power, and the former owner may still be booting.
        let should_fence_former_owner = self.off_evidence.is_none()
            && service.last_active_peer.is_some()
            && service.resource.fence != Fence::Operator
            && !service.automatic_settings().client_lease.is_zero();
        let owner_to_fence = self
            .former_owner_and_epoch
            .filter(|_| should_fence_former_owner);
        self.failed_peer_recovery.unfenced_former_owner =
            owner_to_fence.map(|(node, _)| (node, now));
    }

    pub(super) fn note_peer_fenced(&mut self, service: &mut Service, peer: &str) {
        self.failed_peer_recovery = FailedPeerRecovery::default();
        #[cfg(test)]
        if crate::sim::regression::Regression::StaysFenced.is_active() {
            return;
        }
        if service.automatic_settings().power_on && service.resource.fence.can_power_on() {
            service
                .flap_guard
                .nodes_to_switch_on()
                .insert(peer.to_owned());
        }
    }

    pub(super) fn recover_failed_peer(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if self.notes.disarmed.is_some() {
            self.failed_peer_recovery.unfenced_former_owner = None;
        }
        self.fence_after_failover(service, cx);
        self.switch_on_fenced_peer(service, cx);
    }

    /// Fences a former owner that has stayed silent since the failover. There is only one attempt,
    /// because a fence device that answers later may have regained power together with a node that
    /// is now booting.
    fn fence_after_failover(&mut self, service: &Service, cx: &mut Context<'_>) {
        let Some((former_owner, failover_at)) = self.failed_peer_recovery.unfenced_former_owner
        else {
            return;
        };
        let former_owner_name = self.node_name(former_owner).to_owned();
        let last_sign_of_life = cx
            .etcd_session(self.setup.session)
            .heard(&former_owner_name);
        let former_owner_is_back = last_sign_of_life > Some(failover_at)
            || self.drbd_view.connected.contains(former_owner);
        let mut nothing_left_to_fence = former_owner_is_back
            || !service.is_primary
            || cx.now > failover_at + MAX_POWER_OFF_TIME;
        if let Some(versioned_record) = self
            .state_machine_record()
            .filter(|_| !nothing_left_to_fence && self.may_fence(cx, former_owner))
        {
            let fencing = &mut cx.node.fencing;
            fencing.note_record_revision(&service.name, versioned_record.revision);
            nothing_left_to_fence = fencing.request_power_action(
                cx.now,
                &former_owner_name,
                PowerAction::FenceLate,
                &service.name,
            );
        }
        self.failed_peer_recovery
            .unfenced_former_owner
            .take_if(|_| nothing_left_to_fence);
    }

    fn switch_on_fenced_peer(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let Some(fenced_peer) = service.flap_guard.nodes_to_switch_on().first().cloned() else {
            self.failed_peer_recovery.powered_off_since = None;
            return;
        };
        let powered_off_time = cx.now
            - *self
                .failed_peer_recovery
                .powered_off_since
                .get_or_insert(cx.now);
        let node = self.setup.members.node(&fenced_peer);
        if node.is_none_or(|node| self.drbd_view.connected.contains(node)) {
            // The fenced peer shows as connected, but DRBD can take up to a lease to notice that it
            // was powered off. Only a connection after that time proves that the peer runs and need
            // not be switched on.
            if powered_off_time > self.timing.lease {
                service.flap_guard.nodes_to_switch_on().remove(&fenced_peer);
            }
            return;
        }
        let some_node_is_active =
            self.phase == ServicePhase::Running || !self.drbd_view.primaries.is_empty();
        let reason_to_stay_off = if powered_off_time > POWER_ON_TIMEOUT {
            Some("it could not be switched on in time")
        } else if !service.flap_guard.may_switch_on(cx.host.wall_clock()) {
            Some("it has failed too often in the last hour")
        } else {
            None
        };
        if let Some(why) = reason_to_stay_off {
            tracing::warn!(resource = %service.name, "{fenced_peer} stays off: {why}; run `failover power on {fenced_peer}`");
            service.flap_guard.nodes_to_switch_on().remove(&fenced_peer);
        } else if (some_node_is_active || powered_off_time >= MAX_POWER_OFF_TIME)
            && self.notes.disarmed.is_none()
        {
            let fencing = &mut cx.node.fencing;
            fencing.request_power_action(cx.now, &fenced_peer, PowerAction::On, &service.name);
        }
    }
}
