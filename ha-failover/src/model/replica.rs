//! The state of a node's replica. The planner, `status`, the agent and Pacemaker's resource agent all ask here.
//!
//! [`Facts::replica`] derives it from DRBD's state, its metadata and this node's records. `state::guards` has the
//! transitions of the records that keep DRBD from overwriting the only copy of something.

#[cfg(test)]
mod exploration;

use crate::model::facts::{Disk, Drbd, Facts, PeerFacts, Protocol, Replication, Role};
pub use crate::state::damage::{Damage, DamageReason};

/// What is known about a node's replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replica<'a> {
    /// Whether it has the acknowledged writes.
    pub standing: Standing<'a>,
    /// What shows that it had all of them at some time in this boot. It may have fallen behind since.
    pub proof: Option<Proof<'a>>,
    /// The verdict that some of its blocks may be bad where the peer's are good. A replica of any standing can have one.
    pub damage: Option<&'a Damage>,
}

/// How a replica relates to the acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing<'a> {
    /// It has all of them.
    Current,
    /// It has continued without its peer, which cannot have taken over unless an operator accepted the loss.
    Ahead {
        /// The epoch of this node's ledger.
        epoch: u64,
    },
    /// Both replicas have writes that the other lacks.
    Diverged,
    /// It lacks some.
    Behind(Behind<'a>),
    /// Nothing shows whether it lacks some.
    Unknown(Doubt),
}

/// What shows that a replica is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Behind<'a> {
    /// This record of the agent, of Pacemaker or of the ledger.
    Recorded(&'a str),
    /// DRBD calls its disk Outdated or Inconsistent.
    Disk,
}

/// Why it is unknown whether a replica is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Doubt {
    /// The agent may have let the peer continue alone, and its record has not been read here.
    RecordUnseen,
    /// The source of the last resync may have missed its end, and continued alone.
    ResyncUnconfirmed,
    /// It has not been seen to be current in this boot.
    NotSeen,
    /// It was current, but DRBD's settings let the peer acknowledge writes without it.
    Unfenced,
}

/// What shows that a replica was current during this boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Proof<'a> {
    /// DRBD shows it now.
    Connected,
    /// DRBD's handler reported the end of a resync at this time.
    Resynced(&'a str),
    /// A command saw it at this time.
    Seen(&'a str),
    /// It has received replicated writes.
    ReceivedWrites,
}

/// The facts on which a standing depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed<'a> {
    /// The worst state among the local disks.
    pub(crate) disk: Disk,
    pub(crate) epoch: u64,
    pub(crate) outdated_by: Option<&'a str>,
    pub(crate) record_unseen: bool,
    pub(crate) resync_unconfirmed: bool,
    pub(crate) split_brain: bool,
    /// This node is the recorded owner, and has begun a generation that its only peer lacks.
    pub(crate) served_alone: bool,
    /// A handshake of this boot has outdated the peer, and this node has then refused to be its source.
    pub(crate) refused_as_source: bool,
    pub(crate) was_current: bool,
    /// A Primary that loses this node acknowledges nothing more until it is fenced or outdated.
    pub(crate) peer_waits: bool,
}

impl<'a> Observed<'a> {
    /// The first row that applies decides.
    pub(crate) fn standing(&self) -> Standing<'a> {
        // Where the peer does not wait, every takeover is a declared one, so the peer's would be no exception.
        let leads = (self.served_alone && self.peer_waits) || self.refused_as_source;
        match self.outdated_by {
            Some(record) => Standing::Behind(Behind::Recorded(record)),
            _ if self.record_unseen => Standing::Unknown(Doubt::RecordUnseen),
            _ if self.split_brain => Standing::Diverged,
            _ if self.resync_unconfirmed => Standing::Unknown(Doubt::ResyncUnconfirmed),
            _ if matches!(self.disk, Disk::Inconsistent | Disk::Outdated) => {
                Standing::Behind(Behind::Disk)
            }
            _ if leads && self.disk >= Disk::Consistent => Standing::Ahead { epoch: self.epoch },
            _ if !self.was_current => Standing::Unknown(Doubt::NotSeen),
            _ if !self.peer_waits => Standing::Unknown(Doubt::Unfenced),
            _ => Standing::Current,
        }
    }
}

impl Replica<'_> {
    /// Whether it has continued without its peer.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        matches!(self.standing, Standing::Ahead { .. })
    }

    /// Whether the agent, Pacemaker or the ledger has recorded that it lacks acknowledged writes.
    #[must_use]
    pub fn is_recorded_behind(&self) -> bool {
        matches!(self.standing, Standing::Behind(Behind::Recorded(_)))
    }
}

impl Facts {
    /// Derives the state of this node's replica.
    #[doc(hidden)]
    #[must_use]
    pub fn replica(&self) -> Replica<'_> {
        let drbd = self.drbd.as_ref();
        let holds = |test: fn(&Drbd) -> bool| drbd.is_some_and(test);
        let disks = drbd.iter().flat_map(|drbd| drbd.volumes.values());
        let proof = (holds(Drbd::is_current).then_some(Proof::Connected)).or(self.lasting_proof());
        // With a third replica or a quorum, the others can continue without any operator.
        let is_pair_apart =
            holds(|d| d.copies().count() == 1 && d.quorum.is_none() && !d.connected());
        let is_owner =
            self.ledger.owner.as_ref() == Some(&self.node) && !self.ledger.unclaimed_generation;
        let observed = Observed {
            disk: disks.map(|v| v.disk).min().unwrap_or(Disk::Diskless),
            epoch: self.ledger.epoch,
            outdated_by: self.outdated.as_deref(),
            record_unseen: self.record_unseen,
            resync_unconfirmed: self.resync_unconfirmed,
            split_brain: self.split_brain.is_some(),
            served_alone: is_pair_apart && is_owner && holds(Drbd::has_own_generation),
            refused_as_source: is_pair_apart && self.refused_as_source,
            was_current: proof.is_some(),
            peer_waits: holds(|d| d.freezes() && d.protocol != Some(Protocol::A)),
        };
        Replica {
            standing: observed.standing(),
            proof,
            damage: self.damage_verdict.as_ref(),
        }
    }

    /// The newest proof that outlasts the loss of the peer.
    pub(crate) fn lasting_proof(&self) -> Option<Proof<'_>> {
        let seen = self.ledger.current.as_ref();
        let seen = seen.filter(|_| self.ledger.was_current_in(&self.boot_id));
        match (seen, &self.resync_ended) {
            (seen, Some(ended)) if seen.is_none_or(|seen| seen.at < *ended) => {
                Some(Proof::Resynced(ended))
            }
            (Some(seen), _) => Some(Proof::Seen(&seen.at)),
            (None, _) => self.received_writes.then_some(Proof::ReceivedWrites),
        }
    }
}

impl Drbd {
    /// Whether the local disks have every acknowledged write now: they match the peers', or they are a Primary's.
    #[doc(hidden)]
    #[must_use]
    pub fn has_newest_data(&self) -> bool {
        self.has_all_writes() || (self.role == Role::Primary && self.all_disks(Disk::UpToDate))
    }

    /// Whether this node has begun a generation that no peer is known to have. DRBD keeps that in its metadata, as a
    /// bitmap UUID, until this node has seen the end of a resync.
    pub(crate) fn has_own_generation(&self) -> bool {
        let lacks_it = |peer: &PeerFacts| peer.volumes.values().any(|v| v.lacks_generation);
        self.copies().next().is_some() && self.copies().all(|(_, peer)| lacks_it(peer))
    }

    /// What the resyncs from this node still have to send; `None` if there is none.
    pub(crate) fn unsent_kib(&self) -> Option<u64> {
        let volumes = self.copies().flat_map(|(_, peer)| peer.volumes.values());
        let sending = volumes.filter(|v| v.replication == Replication::SyncSource && !v.has_all());
        sending
            .map(|v| v.out_of_sync_kib.unwrap_or_default())
            .reduce(u64::saturating_add)
    }

    /// Whether a resync could overwrite writes that no other replica has. All of those are disconnected then.
    pub(crate) fn has_unreplicated_writes(&self) -> bool {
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
    /// Whether it is connected, and DRBD calls all its disks UpToDate.
    #[must_use]
    pub fn is_up_to_date(&self) -> bool {
        self.connected() && self.all_disks(Disk::UpToDate)
    }
}
