//! Decides whether a node's replica has every acknowledged write. The planner, `status`, the agent
//! and Pacemaker's resource agent all use this one decision, so that they cannot disagree.
//!
//! [`Facts::replica`] derives the state from DRBD's state, its metadata and this node's records,
//! without I/O. `state::guards` has the transitions of the records that keep DRBD from overwriting
//! the only copy of some data.
//!
//! A takeover serves a replica that is [`Standing::Current`] or [`Standing::Ahead`] without the
//! operator's consent, so either standing, given wrongly, loses acknowledged writes. Every sign
//! that the replica is behind or has diverged therefore takes precedence over both, and missing
//! evidence gives [`Standing::Unknown`].
//!
//! `Current` needs two things. A proof must date from this boot, because the peer may have
//! continued alone while this node was down. And DRBD's settings must suspend the peer's writes
//! when it loses this node, because otherwise the proof is obsolete as soon as the link fails. The
//! local settings say nothing about the peer's, so the peer must have confirmed them.
//!
//! `Ahead` is possible only with exactly two replicas and no quorum. In any other cluster the
//! remaining nodes can continue without an operator, so this node's lead may have been overtaken.

#[cfg(test)]
mod exploration;

use crate::model::facts::{Disk, Drbd, Facts, PeerFacts, Protocol, Replication, Role};
pub use crate::model::records::damage::{Damage, DamageReason};

/// What is known about a node's replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replica<'a> {
    /// Whether the replica has the acknowledged writes.
    pub standing: Standing<'a>,
    /// What shows that the replica had every acknowledged write at some time in this boot. It may
    /// have fallen behind since.
    pub proof: Option<Proof<'a>>,
    /// The verdict that some blocks may be bad here and good on the peer. A replica of any standing
    /// can have this verdict.
    pub damage: Option<&'a Damage>,
}

/// How a replica relates to the acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing<'a> {
    /// The replica has every acknowledged write.
    Current,
    /// The replica has continued without its peer. The peer cannot have taken over, unless an
    /// operator accepted the loss of data.
    Ahead {
        /// The epoch of this node's ledger.
        epoch: u64,
    },
    /// Both replicas have writes that the other lacks.
    Diverged,
    /// The replica lacks acknowledged writes.
    Behind(Behind<'a>),
    /// Nothing shows whether the replica lacks acknowledged writes.
    Unknown(Doubt),
}

/// What shows that a replica is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Behind<'a> {
    /// The agent, Pacemaker or the ledger has recorded that the replica is behind. The text names
    /// the record.
    Recorded(&'a str),
    /// DRBD calls the local disk Outdated or Inconsistent.
    Disk,
}

/// Why it is unknown whether a replica is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Doubt {
    /// `failover-agent` may have let the peer continue alone. It records such a decision in etcd,
    /// and this node has not read that record.
    RecordUnseen,
    /// The source of the last resync may have missed the end of that resync, and continued alone.
    ResyncUnconfirmed,
    /// The replica has not been seen to be current in this boot.
    NotSeen,
    /// The replica was current, but DRBD's settings let the peer acknowledge writes without it, or
    /// the peer has not confirmed that they do not.
    Unfenced,
}

/// What shows that a replica was current during this boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Proof<'a> {
    /// DRBD shows now that the replica is current.
    Connected,
    /// DRBD's handler reported the end of a resync to this node. The text is the time of that
    /// report.
    Resynced(&'a str),
    /// A `failover` command saw that the replica was current. The text is the time of that
    /// observation.
    Seen(&'a str),
    /// The replica has received replicated writes from the active node.
    ReceivedWrites,
}

/// The facts that decide whether a replica is current, ahead, behind or diverged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StandingInputs<'a> {
    /// The worst state among the local disks.
    pub(crate) disk: Disk,
    pub(crate) epoch: u64,
    /// The record, if any, which says that this replica lacks acknowledged writes.
    pub(crate) outdated_by_record: Option<&'a str>,
    /// This node has not read the record in etcd that says whether `failover-agent` has let a peer
    /// continue without it.
    pub(crate) etcd_record_unread: bool,
    /// The source of the last resync to this node has not confirmed its end.
    pub(crate) resync_unconfirmed: bool,
    pub(crate) split_brain: bool,
    /// This node is the recorded owner, and has begun a generation that its only peer lacks.
    pub(crate) served_alone: bool,
    /// A DRBD handshake in this boot has outdated the peer, and this node has then refused to be
    /// the source of the resync, because its replica may be damaged.
    pub(crate) refused_as_source: bool,
    /// A [`Proof`] shows that this replica was current at some time in this boot.
    pub(crate) was_current: bool,
    /// A Primary that loses this node acknowledges no more writes until this node is fenced or
    /// outdated.
    pub(crate) peer_waits_for_fencing: bool,
    /// Only the local settings say so, and the peer has not confirmed it.
    pub(crate) policy_unconfirmed: bool,
}

impl<'a> StandingInputs<'a> {
    /// Decides whether the replica is current, ahead, behind or diverged. The first match arm that
    /// applies wins, so the arms that forbid a takeover must stay above `Ahead` and `Current`.
    pub(crate) fn standing(&self) -> Standing<'a> {
        // A node that served alone is ahead only if its peer cannot have taken over since. If DRBD
        // does not suspend writes until fencing, every takeover needs `--declare-data-current`.
        // Operators then use that override routinely, so the peer may well have taken over.
        let is_ahead = (self.served_alone && self.peer_waits_for_fencing) || self.refused_as_source;
        match self.outdated_by_record {
            Some(record) => Standing::Behind(Behind::Recorded(record)),
            _ if self.etcd_record_unread => Standing::Unknown(Doubt::RecordUnseen),
            _ if self.split_brain => Standing::Diverged,
            _ if self.resync_unconfirmed => Standing::Unknown(Doubt::ResyncUnconfirmed),
            _ if matches!(self.disk, Disk::Inconsistent | Disk::Outdated) => {
                Standing::Behind(Behind::Disk)
            }
            _ if is_ahead && self.disk >= Disk::Consistent => Standing::Ahead { epoch: self.epoch },
            _ if !self.was_current => Standing::Unknown(Doubt::NotSeen),
            _ if !self.peer_waits_for_fencing || self.policy_unconfirmed => {
                Standing::Unknown(Doubt::Unfenced)
            }
            _ => Standing::Current,
        }
    }
}

impl Replica<'_> {
    /// Whether the replica has continued without its peer.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        matches!(self.standing, Standing::Ahead { .. })
    }

    /// Whether the agent, Pacemaker or the ledger has recorded that the replica lacks acknowledged
    /// writes.
    #[must_use]
    pub fn is_recorded_behind(&self) -> bool {
        matches!(self.standing, Standing::Behind(Behind::Recorded(_)))
    }
}

impl Facts {
    /// Derives the state of this node's replica.
    #[must_use]
    pub fn replica(&self) -> Replica<'_> {
        let drbd = self.drbd.as_ref();
        let drbd_shows = |test: fn(&Drbd) -> bool| drbd.is_some_and(test);
        let local_volumes = drbd.iter().flat_map(|drbd| drbd.volumes.values());
        let proof = (drbd_shows(Drbd::is_current).then_some(Proof::Connected))
            .or(self.recorded_proof_of_current_data());
        // A replica can count as ahead only if it has exactly one peer, which is disconnected. With
        // a third replica or a quorum, the other nodes may have continued without any operator.
        let is_only_peer_disconnected =
            drbd_shows(|d| d.copies().count() == 1 && d.quorum.is_none() && !d.connected());
        let is_owner =
            self.ledger.owner.as_ref() == Some(&self.node) && !self.ledger.unclaimed_generation;
        let standing_inputs = StandingInputs {
            disk: local_volumes
                .map(|v| v.disk)
                .min()
                .unwrap_or(Disk::Diskless),
            epoch: self.ledger.epoch,
            outdated_by_record: (self.outdated.as_deref()).or(self
                .replica_is_older
                .then_some("the Btrfs generation that the peer has recorded for this node")),
            etcd_record_unread: self.record_unseen,
            resync_unconfirmed: self.resync_unconfirmed,
            split_brain: self.split_brain.is_some(),
            served_alone: is_only_peer_disconnected
                && is_owner
                && drbd_shows(Drbd::has_own_generation),
            refused_as_source: is_only_peer_disconnected && self.refused_as_source,
            was_current: proof.is_some(),
            peer_waits_for_fencing: drbd_shows(|d| d.freezes() && d.protocol != Some(Protocol::A)),
            policy_unconfirmed: self.policy_unconfirmed,
        };
        Replica {
            standing: standing_inputs.standing(),
            proof,
            damage: self.damage_verdict.as_ref(),
        }
    }

    /// Returns the newest proof that the replica was current in this boot, among the proofs that
    /// remain after the connection to the peer is lost.
    pub(crate) fn recorded_proof_of_current_data(&self) -> Option<Proof<'_>> {
        let last_seen_current = self.ledger.current.as_ref();
        let last_seen_current =
            last_seen_current.filter(|_| self.ledger.data_was_current_in_boot(&self.boot_id));
        match (last_seen_current, &self.resync_ended) {
            (last_seen_current, Some(resync_ended_at))
                if last_seen_current.is_none_or(|seen| seen.at < *resync_ended_at) =>
            {
                Some(Proof::Resynced(resync_ended_at))
            }
            (Some(last_seen_current), _) => Some(Proof::Seen(&last_seen_current.at)),
            (None, _) => self.received_writes.then_some(Proof::ReceivedWrites),
        }
    }
}

impl Drbd {
    /// Whether the local disks have every acknowledged write now: they match the peers' disks, or
    /// they are UpToDate on a Primary.
    #[must_use]
    pub fn has_newest_data(&self) -> bool {
        self.has_all_writes() || (self.role == Role::Primary && self.all_disks(Disk::UpToDate))
    }

    /// Whether this node has begun a data generation that no peer is known to have. DRBD keeps that
    /// fact in its metadata, as a bitmap UUID, until this node has seen the end of a resync.
    #[must_use]
    pub fn has_own_generation(&self) -> bool {
        let lacks_own_generation =
            |peer: &PeerFacts| peer.volumes.values().any(|v| v.lacks_generation);
        self.copies().next().is_some() && self.copies().all(|(_, peer)| lacks_own_generation(peer))
    }

    /// Returns how many KiB the resyncs from this node still have to send, or `None` if no such
    /// resync is running.
    pub fn unsent_resync_kib(&self) -> Option<u64> {
        let peer_volumes = self.copies().flat_map(|(_, peer)| peer.volumes.values());
        let sync_source_volumes =
            peer_volumes.filter(|v| v.replication == Replication::SyncSource && !v.has_all());
        sync_source_volumes
            .map(|v| v.out_of_sync_kib.unwrap_or_default())
            .reduce(u64::saturating_add)
    }

    /// Whether this replica has writes that no other replica has, which a resync to this node would
    /// destroy. That requires all other replicas to be disconnected.
    pub fn has_unreplicated_writes(&self) -> bool {
        let lacks_writes = |peer: &PeerFacts| {
            let mut volumes = peer.volumes.values();
            !peer.connected() && volumes.any(|v| v.lacks_generation && v.out_of_sync_kib != Some(0))
        };
        self.copies().next().is_some()
            && self.copies().all(|(_, peer)| lacks_writes(peer))
            && self.volumes.values().all(|v| v.disk >= Disk::Outdated)
    }
}

impl PeerFacts {
    /// Whether the peer is connected, and DRBD calls all its disks UpToDate.
    #[must_use]
    pub fn is_up_to_date(&self) -> bool {
        self.connected() && self.all_disks(Disk::UpToDate)
    }
}
