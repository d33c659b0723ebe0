//! Brings a failed peer back after a failover: fences it if it still hangs, and switches it on again.

use std::time::Duration;

use ha_arbiter::Node;
use ha_failover::placement::Fence;

use super::state::{EtcdEngine, Phase};
use crate::host::PowerAction;
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// A fenced node is switched on after this time even if no service runs. It may be what etcd lacks for its majority.
const LONGEST_OFF: Duration = Duration::from_secs(60);

/// After this time somebody may be working on the machine, so a device that has failed until then is not tried again.
const LAST_ATTEMPT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct FailedPeer {
    /// The former owner, if it was replaced without evidence, and when.
    unfenced: Option<(Node, Duration)>,
    /// Since when this process knows of a node to switch on.
    off_since: Option<Duration>,
}

impl EtcdEngine {
    /// Call it when the service starts here.
    pub(super) fn note_unfenced(&mut self, service: &Service, now: Duration) {
        // A node that this process has never seen active is booting too, after a power cut.
        let is_due = self.evidence.is_none()
            && service.came_from.is_some()
            && service.resource.fence != Fence::Operator
            && !service.automatic().client_lease.is_zero();
        let former = self.taken_from.filter(|_| is_due);
        self.failed_peer.unfenced = former.map(|(node, _)| (node, now));
    }

    pub(super) fn note_fenced(&mut self, service: &mut Service, peer: &str) {
        self.failed_peer = FailedPeer::default();
        #[cfg(test)]
        if crate::sim::regression::Regression::StaysFenced.is_active() {
            return;
        }
        if service.automatic().power_on && service.resource.fence.can_power_on() {
            service.flap_guard.fenced().insert(peer.to_owned());
        }
    }

    pub(super) fn recover_failed_peer(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if self.notes.disarmed.is_some() {
            self.failed_peer.unfenced = None;
        }
        self.fence_late(service, cx);
        self.switch_on(service, cx);
    }

    /// One attempt only: a device that returns later may do so with a node that is booting.
    fn fence_late(&mut self, service: &Service, cx: &mut Context<'_>) {
        let Some((node, replaced_at)) = self.failed_peer.unfenced else {
            return;
        };
        let name = self.name(node).to_owned();
        let heard = cx.session(self.setup.session).heard(&name);
        let is_back = heard > Some(replaced_at) || self.view.connected.contains(node);
        let mut is_over = is_back || !service.primary || cx.now > replaced_at + LONGEST_OFF;
        if let Some(seen) = self.seen().filter(|_| !is_over && self.may_fence(cx, node)) {
            let fencing = &mut cx.node.fencing;
            fencing.note_record(&service.name, seen.revision);
            is_over = fencing.request(cx.now, &name, PowerAction::FenceLate, &service.name);
        }
        self.failed_peer.unfenced.take_if(|_| is_over);
    }

    fn switch_on(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let Some(peer) = service.flap_guard.fenced().first().cloned() else {
            self.failed_peer.off_since = None;
            return;
        };
        let off_for = cx.now - *self.failed_peer.off_since.get_or_insert(cx.now);
        let node = self.setup.members.node(&peer);
        if node.is_none_or(|node| self.view.connected.contains(node)) {
            // The node may have connected just before it was fenced, and DRBD notices that loss only within a lease.
            if off_for > self.timing.lease {
                service.flap_guard.fenced().remove(&peer);
            }
            return;
        }
        let is_served = self.phase == Phase::Running || !self.view.primaries.is_empty();
        let why_not = if off_for > LAST_ATTEMPT {
            Some("it could not be switched on in time")
        } else if !service.flap_guard.may_switch_on(cx.host.wall_clock()) {
            Some("it has failed too often in the last hour")
        } else {
            None
        };
        if let Some(why) = why_not {
            tracing::warn!(resource = %service.name, "{peer} stays off: {why}; run `failover power on {peer}`");
            service.flap_guard.fenced().remove(&peer);
        } else if (is_served || off_for >= LONGEST_OFF) && self.notes.disarmed.is_none() {
            let fencing = &mut cx.node.fencing;
            fencing.request(cx.now, &peer, PowerAction::On, &service.name);
        }
    }
}
