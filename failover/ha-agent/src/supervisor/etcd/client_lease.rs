//! The client lease (rule 10 of `ha-arbiter`): a node's promise to take its containers off the
//! network soon after it has lost both its peer and etcd. The peer relies on the promise to take
//! over sooner.
//!
//! A node must keep a promise from before it publishes it until it has read from etcd that the
//! promise is withdrawn. [`EtcdEngine::isolation_deadline`] therefore uses the shorter of the
//! offered and the published client lease. Otherwise the peer could start the service while this
//! node still answers clients.

use std::time::Duration;

use ha_arbiter::{Agent, Answer, Config, Nodes, Request, Silence};
use ha_failover::facts::{Disk, Drbd};

use super::state::{EtcdEngine, ServicePhase};
use crate::supervisor::node::{Context, EtcdRequester, MAX_READING_INTERVAL};
use crate::supervisor::service::Service;

/// How long before the end of the client lease the containers leave the network: this, or a sixth of
/// a shorter lease.
const ISOLATION_LEAD_TIME: Duration = Duration::from_secs(1);

fn time_on_network(client_lease: Duration) -> Duration {
    client_lease - ISOLATION_LEAD_TIME.min(client_lease / 6)
}

/// After an outage of etcd, a standby delays its takeover by at most this time, so that the owner
/// can renew its lease first. Both nodes reach etcd again within this time of each other.
const MAX_OWNER_HEAD_START: Duration = Duration::from_secs(7);

/// When etcd last answered, and until when a takeover is delayed after an outage of etcd so that
/// the owner can renew its lease first.
#[derive(Default)]
pub(super) struct EtcdReachability {
    last_answer_at: Option<Duration>,
    owner_head_start_until: Duration,
}

impl EtcdReachability {
    pub(super) fn note_answer(&mut self, now: Duration, timing: &Config) {
        let time_since_last_answer =
            now.saturating_sub(self.last_answer_at.replace(now).unwrap_or(now));
        // A gap between etcd's answers counts as an outage, which delays a takeover to give the
        // owner a head start. A slow etcd leaves a short gap before every answer, and could delay
        // the takeover for ever. Soon after a head start, only a longer gap therefore counts.
        let had_recent_head_start = !self.owner_head_start_until.is_zero()
            && now < self.owner_head_start_until + 2 * MAX_OWNER_HEAD_START;
        let extra_gap_allowance = if had_recent_head_start {
            timing.patience
        } else {
            Duration::ZERO
        };
        if time_since_last_answer > timing.renew + extra_gap_allowance + MAX_READING_INTERVAL {
            self.owner_head_start_until = (now + time_since_last_answer.min(MAX_OWNER_HEAD_START))
                .max(self.owner_head_start_until);
        }
    }

    /// Whether etcd has returned so recently that the peer may not have reached it yet, or may not
    /// have updated its notes.
    pub(super) fn etcd_has_just_recovered(&self, now: Duration) -> bool {
        now < self.owner_head_start_until
    }
}

impl EtcdEngine {
    /// Returns the configured client lease, if this node can honour that lease without interrupting
    /// a healthy service.
    pub(super) fn offered_client_lease(&self, service: &Service) -> Option<Duration> {
        let (client_lease, timing) = (service.automatic_settings().client_lease, &self.timing);
        // The DRBD connection alone must keep the containers on the network while etcd is down. The
        // kernel does that if it can, and otherwise the agent needs time for its readings.
        let detection_time = timing.notices_loss?;
        let outlasts_detection = detection_time <= time_on_network(client_lease);
        let client_lease = if service.is_gated {
            client_lease
        } else {
            client_lease.max(detection_time + 2 * MAX_READING_INTERVAL + ISOLATION_LEAD_TIME)
        };
        // The client lease must also end early enough to leave time for a stop within the etcd lease.
        let client_lease_fits_timing =
            outlasts_detection && client_lease + timing.stop + timing.margin <= timing.lease;
        // The client lease promises that this node stops answering clients. A store with a
        // `deactivate` hook offers none, because the hook controls something outside the
        // containers, which isolating the containers would leave on the network.
        let has_deactivate_hook = service.resource.hooks.deactivate.is_some();
        (client_lease_fits_timing && service.peers.len() == 1 && !has_deactivate_hook)
            .then_some(client_lease)
    }

    /// Returns [`Self::offered_client_lease`], and logs a warning whenever a configured client
    /// lease becomes unusable. An agent that exits withdraws its lease.
    pub(super) fn client_lease_to_publish(&mut self, service: &Service) -> Option<Duration> {
        let offered_lease = self.offered_client_lease(service);
        let configured_lease_is_unusable =
            offered_lease.is_none() && !service.automatic_settings().client_lease.is_zero();
        if !std::mem::replace(&mut self.ignores_client_lease, configured_lease_is_unusable)
            && configured_lease_is_unusable
        {
            tracing::warn!(
                resource = %service.name,
                "`client_lease` has no effect: it needs two replicas, no `deactivate` hook, the default `engine_lost`, \
                 a fifth more than DRBD's detection time, and 5 s less than `lease`"
            );
        }
        // An exiting agent opens the gate, unless that is closed already.
        offered_lease.filter(|_| !service.agent_is_exiting || self.is_isolated)
    }

    fn published_client_lease(&self, node: &str) -> Option<Duration> {
        let client_lease_ms = self.notes.member_statuses.get(node)?.client_lease_ms;
        client_lease_ms.map(Duration::from_millis)
    }

    /// When the containers must leave the network to keep this node's client lease, or `None` if
    /// this node has no client lease or no state machine.
    pub(super) fn isolation_deadline(&self, service: &Service) -> Option<Duration> {
        let published_lease = self.published_client_lease(self.node_name(self.setup.me));
        let shortest_client_lease = self
            .offered_client_lease(service)
            .into_iter()
            .chain(published_lease)
            .min()?;
        let renewed_at = self.state_machine.as_ref()?.renewed();
        Some(renewed_at.max(self.peer_seen_outdated_at) + time_on_network(shortest_client_lease))
    }

    /// Tells the state machine about this node's client lease and the peer's. Call this method
    /// before each poll of the state machine.
    pub(super) fn report_client_leases(
        &self,
        state_machine: &mut Agent,
        service: &Service,
        cx: &mut Context<'_>,
    ) {
        // When its client lease ends, this node may keep the store with the containers off the
        // network, but only if they can serve again later. That rules out containers that were
        // killed, and an agent that has begun to hand the store over for its exit.
        let containers_can_serve_again = !service.containers_killed && !self.is_draining;
        state_machine.set_leaves_network(
            containers_can_serve_again && self.isolation_deadline(service).is_some(),
        );
        let session = cx.etcd_session(self.setup.session);
        let peer_silence = || {
            let peer = service.peers.first()?;
            let revision = session.read_revision(&service.name)?;
            Some(Silence::new(
                revision,
                session.heard(peer)?,
                self.published_client_lease(peer)?,
            ))
        };
        let client_lease_is_configured = !service.automatic_settings().client_lease.is_zero();
        #[cfg(test)]
        let client_lease_is_configured = client_lease_is_configured
            && !crate::sim::regression::Regression::TwoLeases.is_active();
        state_machine.report_silence(peer_silence().filter(|_| client_lease_is_configured));
    }

    /// Reads etcd again after this node has taken the record. Only such a read is sure to show the
    /// former owner's last renewal, from which its client lease counts.
    pub(super) fn reread_etcd_after_takeover(
        &self,
        service: &Service,
        cx: &mut Context<'_>,
        answer: Answer,
    ) {
        let has_published_client_lease =
            |peer: &String| self.published_client_lease(peer).is_some();
        if matches!(answer, Answer::Acquired(..))
            && service.peers.iter().any(has_published_client_lease)
        {
            self.ask_etcd(service, cx, EtcdRequester::Engine(cx.now), Request::Observe);
        }
    }

    /// Whether this node delays its takeover because etcd has only just returned. The disconnected
    /// owner may be waiting with its containers running, and gets time to reach etcd first.
    pub(super) fn delays_takeover_for_owner(&self, service: &Service, now: Duration) -> bool {
        !service.automatic_settings().client_lease.is_zero()
            && self.etcd_reachability.etcd_has_just_recovered(now)
            && self.drbd_view.connected.is_empty()
            && self.record_revision_when_peer_was_off
                != self
                    .state_machine_record()
                    .map(|versioned| versioned.revision)
    }

    /// The disconnected peers that DRBD has marked as Outdated, which keeps them from taking over.
    pub(super) fn outdated_peers(&mut self, drbd: &Drbd, now: Duration) -> Nodes {
        let peers_marked_outdated: Nodes = (drbd.copies())
            .filter(|(_, peer)| !peer.connected() && peer.all_disks(Disk::Outdated))
            .filter_map(|(name, _)| self.setup.members.node(name))
            .collect();
        if peers_marked_outdated != self.peers_marked_outdated_since.0 {
            self.peers_marked_outdated_since = (peers_marked_outdated, now);
        }
        // Trust DRBD's Outdated mark on a peer only after this node has written the record to start
        // the store, because an earlier mark may predate a time when that peer was the owner. A
        // fence-peer handler other than the agent's can set the mark too, so the handler settings
        // must have been known to be safe when the mark appeared.
        let outdated_mark_is_trusted = self.phase != ServicePhase::Stopped
            && !self.may_lose_writes
            && self.was_fence_setup_read_recently_at(self.peers_marked_outdated_since.1);
        #[cfg(test)]
        let outdated_mark_is_trusted = outdated_mark_is_trusted
            && !crate::sim::regression::Regression::DepartedPeerIsRival.is_active();
        if outdated_mark_is_trusted {
            peers_marked_outdated
        } else {
            Nodes::NONE
        }
    }
}
