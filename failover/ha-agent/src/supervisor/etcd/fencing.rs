//! Decides when a store may use the fence device. Fencing a failed owner saves the wait for that
//! owner's lease to expire.
//!
//! Waiting for the lease is safe without fencing, so a node is powered off only where the power-off
//! can do no harm. This node must have taken the record, the former owner must be disconnected and
//! silent in etcd, and this node must hold the fence lock in etcd. Otherwise two nodes could power
//! each other off, or a healthy node could lose its other stores.
//!
//! Evidence that a node is off is always passed to the state machine with the revision of the
//! record that was read before the evidence was obtained. With a later revision, the node may be
//! active again.

use std::time::Duration;

use ha_arbiter::{Node, Refused, Revision, VersionedRecord};
use ha_failover::placement::Fence;

use super::state::{EtcdEngine, OffEvidence};
use crate::host::PowerAction;
use crate::supervisor::node::Context;
use crate::supervisor::service::Service;

/// How long a node must be silent in etcd before it may be fenced. A running agent of any version
/// writes to etcd twice in this time.
const SILENCE_BEFORE_FENCING: Duration = Duration::from_secs(14);

impl EtcdEngine {
    pub(super) fn request_power_action_if_needed(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        refusal: Option<Refused>,
    ) {
        if service.resource.fence == Fence::Operator || service.is_primary {
            return;
        }
        let Some(versioned_record) = self.state_machine_record() else {
            return;
        };
        cx.node
            .fencing
            .note_record_revision(&service.name, versioned_record.revision);
        let Some((node, action)) =
            self.choose_power_action(service, cx, refusal, &versioned_record)
        else {
            return;
        };
        let (fencing, peer) = (&mut cx.node.fencing, self.node_name(node));
        if action != PowerAction::Test && fencing.is_confirmed_off(cx.now, peer, &service.name) {
            self.record_off_evidence(node, versioned_record.revision, OffEvidence::Fenced);
            service.schedule.invalidate_readings();
        } else {
            fencing.request_power_action(cx.now, peer, action, &service.name);
        }
    }

    pub(super) fn record_off_evidence(
        &mut self,
        node: Node,
        revision: Revision,
        evidence: OffEvidence,
    ) {
        if let Some(state_machine) = &mut self.state_machine {
            state_machine.proved_off(node, revision);
            (self.record_revision_when_peer_was_off, self.off_evidence) =
                (Some(revision), Some(evidence));
        }
    }

    /// If the former owner's note in etcd says that it has stepped down, accepts that as evidence
    /// that it answers no clients. The note is safe to trust, because that node must change the
    /// record before it answers clients again. The note may arrive after this node has taken the
    /// record.
    pub(super) fn accept_step_down_note(&mut self) {
        let Some(versioned_record) = self.state_machine_record() else {
            return;
        };
        let other_owner =
            Some(versioned_record.record.owner).filter(|owner| *owner != self.setup.me);
        let Some(former_owner) = other_owner.or(self.former_owner_and_epoch.map(|(node, _)| node))
        else {
            return;
        };
        let former_owner_status = self.notes.member_statuses.get(self.node_name(former_owner));
        if former_owner_status
            .is_some_and(|status| status.silent_at == Some(versioned_record.revision.0))
        {
            self.record_off_evidence(
                former_owner,
                versioned_record.revision,
                OffEvidence::SteppedDown,
            );
        }
    }

    /// Describes the evidence about the former owner, for the recorded reason of a failover.
    pub(super) fn describe_off_evidence(&self) -> &'static str {
        match self.off_evidence {
            Some(OffEvidence::Fenced) => "it was fenced",
            Some(OffEvidence::Attested) => "it is attested to be off",
            Some(OffEvidence::SteppedDown) => "it has stepped down, and was not fenced",
            None => "it was not fenced",
        }
    }

    fn choose_power_action(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        refusal: Option<Refused>,
        versioned_record: &VersionedRecord,
    ) -> Option<(Node, PowerAction)> {
        let (me, record) = (self.setup.me, versioned_record.record);
        if let Some(primary_peer) = self.drbd_view.primaries.iter().next() {
            self.may_query_owner_power_at = cx.now
                + self
                    .setup
                    .config
                    .grace
                    .saturating_sub(service.automatic_settings().grace);
            return Some((primary_peer, PowerAction::Test));
        }
        #[cfg(test)]
        if crate::sim::regression::Regression::FencesAnyPeer.is_active()
            && refusal == Some(Refused::MaySpeak)
        {
            return Some((
                self.peers().but(self.drbd_view.connected).iter().next()?,
                PowerAction::Fence,
            ));
        }
        let has_off_evidence =
            self.record_revision_when_peer_was_off == Some(versioned_record.revision);
        if has_off_evidence
            || self.notes.disarmed.is_some()
            || !record.current.among(self.drbd_view.clean).contains(me)
        {
            return None;
        }
        if record.owner != me {
            // An owner that still has its lease may have lost only the replication link, so its
            // power state is queried, but it is not powered off.
            let should_query_owner_power =
                matches!(refusal, Some(Refused::LeaseHeld | Refused::Grace))
                    && !self.drbd_view.connected.contains(record.owner)
                    && cx.now >= self.may_query_owner_power_at;
            return should_query_owner_power.then_some((record.owner, PowerAction::ConfirmOff));
        }
        let (former_owner, _) = self
            .former_owner_and_epoch
            .filter(|(_, epoch)| *epoch == record.epoch)?;
        (refusal == Some(Refused::MaySpeak) && self.may_fence(cx, former_owner))
            .then_some((former_owner, PowerAction::Fence))
    }

    /// Whether the former owner may be powered off: it is disconnected, has been silent in etcd for
    /// long enough, and this node holds the fence lock. Requests that lock once the other
    /// conditions hold.
    pub(super) fn may_fence(&self, cx: &mut Context<'_>, former_owner: Node) -> bool {
        let former_owner_name = self.node_name(former_owner);
        if self.drbd_view.connected.contains(former_owner)
            || cx.node.connected_peers.contains(former_owner_name)
        {
            return false;
        }
        // The former owner's silence in etcd counts only while this node itself reaches etcd, so an
        // outage of etcd restarts the wait before fencing.
        let Some(etcd_reachable_since) = cx.etcd_session(self.setup.session).reachable_since()
        else {
            return false;
        };
        let sessions = cx.node.etcd_sessions.values();
        let sign_of_life_times = sessions.filter_map(|session| session.heard(former_owner_name));
        if cx.now
            < sign_of_life_times.fold(etcd_reachable_since, Duration::max) + SILENCE_BEFORE_FENCING
        {
            return false;
        }
        cx.node
            .fencing
            .request_fence_lock(cx.now, self.setup.session);
        cx.etcd_session(self.setup.session).holds_fence_lock()
    }

    /// Records an operator's attestation as evidence that all disconnected peers are off.
    pub(super) fn accept_attestation(&mut self, service: &Service, text: &str) {
        let Some(versioned_record) = self.state_machine_record() else {
            return;
        };
        for node in self.peers().but(self.drbd_view.connected).iter() {
            tracing::warn!(resource = %service.name, "{} is attested to be off: {text}", self.node_name(node));
            self.record_off_evidence(node, versioned_record.revision, OffEvidence::Attested);
        }
    }
}
