//! A resource's state in the DRBD kernel module.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::states::{Disk, Link, Protocol, Replication, Role};
use crate::model::records::ledger::Ledger;

/// The kernel's own name of a DRBD device.
pub fn kernel_device(minor: u32) -> PathBuf {
    PathBuf::from(format!("/dev/drbd{minor}"))
}

impl Disk {
    /// Detached, or about to be. A hung disk stays `Failed` until its pending requests end.
    pub fn is_lost(self) -> bool {
        matches!(self, Disk::Diskless | Disk::Failed | Disk::Detaching)
    }
}

/// The DRBD kernel module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Module {
    /// Whether the kernel answers DRBD requests.
    pub loaded: bool,
    /// The program that the kernel calls for handlers now.
    pub helper: Option<String>,
    /// The program it should call.
    pub wanted_helper: PathBuf,
}

/// The resource as reported by the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Drbd {
    /// This node's role.
    pub role: Role,
    /// Whether I/O is suspended, and by what.
    pub suspended: Option<String>,
    /// The volumes, by number.
    pub volumes: BTreeMap<u16, VolumeFacts>,
    /// The other nodes of the resource, by their names in the placement.
    pub peers: BTreeMap<String, PeerFacts>,
    /// Whether opening the device for writing promotes this node (DRBD 9).
    #[serde(default)]
    pub auto_promote: Option<bool>,
    /// The fencing policy that the kernel uses, if it reports one.
    #[serde(default)]
    pub fencing: Option<String>,
    /// Whether I/O is suspended until the peer is fenced.
    #[serde(default)]
    pub suspended_for_fencing: bool,
    /// Its quorum (DRBD 9); `None` if it needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<QuorumFacts>,
    /// The weakest replication protocol that the kernel uses; `None` without a configured
    /// connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<Protocol>,
    /// [`Conf::notices_within`](super::Conf::notices_within) by the kernel's ping times; `None`
    /// without a configured connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notices_within: Option<Duration>,
    /// A connection has `allow-two-primaries`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub two_primaries: bool,
}

/// DRBD 9's quorum for a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct QuorumFacts {
    /// How many nodes it takes: `majority`, `all` or a number.
    pub needs: String,
    /// Whether this node has it, for all volumes.
    pub held: bool,
    /// Whether losing quorum suspends I/O (`on-no-quorum suspend-io`) instead of failing it.
    #[serde(default)]
    pub suspends: bool,
}

impl QuorumFacts {
    /// Creates quorum facts from the setting and the current state.
    #[must_use]
    pub fn new(needs: &str, held: bool) -> Self {
        QuorumFacts {
            needs: needs.to_owned(),
            held,
            suspends: false,
        }
    }
}

/// Another node of the resource, as reported by the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerFacts {
    /// The connection; `None` when it is not configured.
    pub link: Option<Link>,
    /// The node's last reported role.
    pub role: Role,
    /// Whether the peer is a diskless tiebreaker.
    #[serde(default)]
    pub diskless: bool,
    /// The data that is marked as out of sync with it exists here; the peer has only not confirmed
    /// that it has it too. DRBD 9 leaves such marks between two replicas when there is a third one.
    /// No online verify has found a difference.
    #[serde(default)]
    pub unconfirmed: bool,
    /// It is a connected tiebreaker that this node's metadata does not list, so its vote would not count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uncounted: bool,
    /// The volumes there, by number.
    pub volumes: BTreeMap<u16, PeerVolume>,
}

/// A volume on another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerVolume {
    /// The last reported state of the disk there.
    pub disk: Disk,
    /// The replication between the two disks.
    pub replication: Replication,
    /// Kibibytes out of sync between the two disks, if known.
    pub out_of_sync_kib: Option<u64>,
    /// An online verify is running. `replication` is then [`Replication::Busy`], but writes are
    /// replicated as usual.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verifying: bool,
    /// The nodes exchange their bitmaps before a resync. `replication` is then [`Replication::Busy`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exchanging_bitmaps: bool,
    /// This node has begun a data generation, and has not seen the end of a resync to that volume since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_generation: bool,
}

impl PeerVolume {
    /// A volume with this disk, and nothing out of sync.
    #[must_use]
    pub fn new(disk: Disk) -> Self {
        PeerVolume {
            disk,
            replication: Replication::Idle,
            out_of_sync_kib: Some(0),
            verifying: false,
            exchanging_bitmaps: false,
            lacks_generation: false,
        }
    }

    /// Whether no handshake or resync is under way.
    fn steady(&self) -> bool {
        self.replication == Replication::Idle || self.verifying
    }

    /// Whether the peer's disk has all data of this node's disk.
    ///
    /// That is the case when it is UpToDate, and also when this node is the source of a resync with
    /// nothing left to send: each block has been acknowledged as written. DRBD 8.4 can stay in that
    /// state. The source of a resync waits for the peer to report the end
    /// (`maybe_schedule_on_disk_bitmap_update`, drbd_actlog.c). The report uses the data socket and
    /// the acknowledgements use another one; if the report overtakes the last acknowledgement,
    /// `receive_state` (drbd_receiver.c) drops it. The next state change of the peer repairs this.
    #[must_use]
    pub fn has_all(&self) -> bool {
        let all_sent =
            self.replication == Replication::SyncSource && self.out_of_sync_kib == Some(0);
        self.disk == Disk::UpToDate || all_sent
    }
}

impl PeerFacts {
    /// A node of which nothing is known.
    #[must_use]
    pub fn unknown() -> Self {
        PeerFacts {
            link: None,
            role: Role::Unknown,
            diskless: false,
            unconfirmed: false,
            uncounted: false,
            volumes: BTreeMap::new(),
        }
    }

    /// Whether it is connected, a resync included.
    #[must_use]
    pub fn connected(&self) -> bool {
        self.link == Some(Link::Connected)
    }

    /// Whether DRBD has stopped trying to reach it, as after a split brain.
    #[must_use]
    pub fn given_up(&self) -> bool {
        // Where DRBD 8.4 forgets the connection, 9 keeps it.
        matches!(self.link, None | Some(Link::StandAlone))
    }

    /// Whether the disks of all volumes there are in this state; `false` without volumes.
    #[must_use]
    pub fn all_disks(&self, disk: Disk) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|v| v.disk == disk)
    }

    /// Whether the disks there have all data of this node's disks, as far as this node knows.
    #[must_use]
    pub fn has_all(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(PeerVolume::has_all)
    }

    /// Whether the local DRBD considers a disk of the peer Inconsistent or Outdated, and would
    /// continue without fencing it or needing its vote. This lasts until the end of a resync is
    /// reported, regardless of [`PeerFacts::has_all`].
    #[must_use]
    pub fn counted_out(&self) -> bool {
        let mut volumes = self.volumes.values();
        volumes.any(|v| matches!(v.disk, Disk::Inconsistent | Disk::Outdated))
    }

    /// Whether the two nodes are still comparing their data generations, or a resync is paused.
    /// An online verify does not count.
    #[must_use]
    pub fn busy(&self) -> bool {
        let mut volumes = self.volumes.values();
        volumes.any(|v| v.replication == Replication::Busy && !v.verifying)
    }

    /// Whether an online verify with this peer is running.
    #[must_use]
    pub fn verifying(&self) -> bool {
        self.volumes.values().any(|v| v.verifying)
    }

    pub(crate) fn has_lost_its_disks(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|v| v.disk.is_lost())
    }

    /// Whether any volume is in this replication state.
    pub fn runs(&self, replication: Replication) -> bool {
        let mut volumes = self.volumes.values();
        volumes.any(|v| v.replication == replication)
    }

    /// Whether it is connected and both know whose data is newer.
    #[must_use]
    pub fn settled(&self) -> bool {
        let settles = |v: &PeerVolume| matches!(v.disk, Disk::Unknown | Disk::Negotiating);
        self.connected() && !self.busy() && !self.volumes.values().any(settles)
    }
}

impl Drbd {
    /// The device of a volume, by the kernel's name.
    pub fn device(&self, volume: u16) -> Option<PathBuf> {
        let volume = self.volumes.get(&volume)?;
        Some(kernel_device(volume.minor))
    }

    /// A resource in the kernel without disks and without other nodes.
    #[must_use]
    pub fn bare() -> Self {
        Drbd {
            role: Role::Secondary,
            suspended: None,
            volumes: BTreeMap::new(),
            peers: BTreeMap::new(),
            auto_promote: None,
            fencing: None,
            suspended_for_fencing: false,
            quorum: None,
            protocol: None,
            notices_within: None,
            two_primaries: false,
        }
    }

    /// Whether quorum is enabled and this node has lost it.
    #[must_use]
    pub fn lacks_quorum(&self) -> bool {
        self.quorum.as_ref().is_some_and(|quorum| !quorum.held)
    }

    /// Whether this node is Primary and has a quorum. Never where `quorum` is off.
    #[must_use]
    pub fn primary_with_quorum(&self) -> bool {
        self.role == Role::Primary && self.quorum.as_ref().is_some_and(|quorum| quorum.held)
    }

    /// The other nodes that have a replica.
    pub fn copies(&self) -> impl Iterator<Item = (&str, &PeerFacts)> {
        let copies = self.peers.iter().filter(|(_, p)| !p.diskless);
        copies.map(|(name, peer)| (name.as_str(), peer))
    }

    /// Whether every other node that has a replica is connected, a resync included.
    #[must_use]
    pub fn connected(&self) -> bool {
        self.copies().next().is_some() && self.apart().is_empty()
    }

    /// Whether `node` is connected, including during a resync.
    #[must_use]
    pub fn connected_to(&self, node: &str) -> bool {
        self.peers.get(node).is_some_and(PeerFacts::connected)
    }

    /// The other nodes with a replica that are not connected.
    #[must_use]
    pub fn apart(&self) -> Vec<&str> {
        let apart = self.copies().filter(|(_, p)| !p.connected());
        apart.map(|(name, _)| name).collect()
    }

    /// The node that is connected and Primary.
    #[must_use]
    pub fn primary_peer(&self) -> Option<&str> {
        let serves = |p: &PeerFacts| p.connected() && p.role == Role::Primary;
        let mut peers = self.peers.iter();
        peers
            .find(|(_, p)| serves(p))
            .map(|(name, _)| name.as_str())
    }

    /// Whether all volumes' local disks are in this state; `false` without volumes.
    #[must_use]
    pub fn all_disks(&self, disk: Disk) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|v| v.disk == disk)
    }

    /// Whether this node and another one have the same, complete data now: connected, both disks
    /// UpToDate, and nothing out of sync between them.
    ///
    /// Disk states alone do not show that. After an online verify that found differences both sides
    /// stay UpToDate; see [`Drbd::differs_kib`].
    #[must_use]
    pub fn in_sync_with(&self, node: &str) -> bool {
        self.complete_with(node, |_| false)
    }

    /// Like [`Drbd::in_sync_with`], except for what may be marked as out of sync.
    fn complete_with(&self, node: &str, may_be_marked: impl Fn(&PeerFacts) -> bool) -> bool {
        self.all_disks(Disk::UpToDate)
            && self.peers.get(node).is_some_and(|p| {
                let marked = |v: &PeerVolume| v.steady() && may_be_marked(p);
                let complete = |v: &PeerVolume| v.out_of_sync_kib == Some(0) || marked(v);
                p.connected() && p.has_all() && p.volumes.values().all(complete)
            })
    }

    /// Whether all replicas are identical and complete: [`Drbd::in_sync_with`] each of the others.
    #[must_use]
    pub fn in_sync(&self) -> bool {
        self.copies().next().is_some() && self.copies().all(|(name, _)| self.in_sync_with(name))
    }

    /// Whether this node has sent all of a resync, and its target has yet to report the end.
    pub fn awaits_end_of_resync(&self) -> bool {
        self.copies()
            .any(|(_, p)| p.connected() && p.has_all() && p.counted_out())
    }

    /// Whether the data here is known to be the newest: identical to that of the Primary, or of all
    /// others. Data that another node has only not confirmed ([`PeerFacts::unconfirmed`]) does not
    /// matter for that.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let current = |node: &str| self.complete_with(node, |p| p.unconfirmed);
        match self.primary_peer() {
            Some(serves) => current(serves),
            None => self.copies().next().is_some() && self.copies().all(|(name, _)| current(name)),
        }
    }

    /// Like [`Drbd::is_current`], but blocks in which an online verify has found a difference do not matter: no
    /// acknowledged write is missing here.
    #[must_use]
    pub fn has_all_writes(&self) -> bool {
        let complete = |node: &str| self.complete_with(node, |_| true);
        match self.primary_peer() {
            Some(serves) => complete(serves),
            None => self.copies().next().is_some() && self.copies().all(|(name, _)| complete(name)),
        }
    }

    /// How many KiB differ between this node's disks and another node's disks although both count
    /// as UpToDate and no resync is active; `None` if nothing differs, or while not connected.
    ///
    /// This happens after an online verify. DRBD does not know which replica is correct.
    #[must_use]
    pub fn differs_from(&self, node: &str) -> Option<u64> {
        let unconfirmed = self.peers.get(node)?.unconfirmed;
        self.marked(node).filter(|_| !unconfirmed)
    }

    /// How many KiB another node has only not confirmed ([`PeerFacts::unconfirmed`]); `None` if it
    /// has confirmed everything, or while not connected.
    #[must_use]
    pub fn unconfirmed_by(&self, node: &str) -> Option<u64> {
        let unconfirmed = self.peers.get(node)?.unconfirmed;
        self.marked(node).filter(|_| unconfirmed)
    }

    /// How many KiB are marked as out of sync between two disks that are UpToDate, without an
    /// active resync.
    pub fn marked(&self, node: &str) -> Option<u64> {
        let peer = self.peers.get(node).filter(|p| p.connected())?;
        let marked = peer.volumes.iter().filter(|(number, v)| {
            let here = self.volumes.get(number).map(|v| v.disk);
            here == Some(Disk::UpToDate) && v.disk == Disk::UpToDate && v.steady()
        });
        let kib = marked
            .filter_map(|(_, v)| v.out_of_sync_kib)
            .fold(0, u64::saturating_add);
        (kib > 0).then_some(kib)
    }

    /// The largest [`Drbd::differs_from`] of all replicas.
    #[must_use]
    pub fn differs_kib(&self) -> Option<u64> {
        self.copies()
            .filter_map(|(name, _)| self.differs_from(name))
            .max()
    }

    /// How many KiB of this copy were found to differ from the peer's: seen now, or recorded before
    /// the connection was lost.
    ///
    /// Without data that another node has only not confirmed. DRBD 9 marks a block towards a node
    /// when this node has written it and no node has reported that the peer did, too
    /// (`got_peer_ack`, `cleanup_unacked_peer_requests`), and clears the mark after such a report,
    /// which does not always arrive. On a disk that is UpToDate such a mark never means that data
    /// is missing there. The failed node acknowledged no write before all nodes that it was
    /// connected to had it, including this one.
    pub fn differed(&self, ledger: &Ledger, node: &str) -> Option<u64> {
        if let Some(kib) = self.differs_kib().or(ledger.differs_kib) {
            return Some(kib);
        }
        // A node that served counts what the peer lacks; on a node that did not serve, only a verify counts anything
        // else.
        let served = ledger.owner.as_deref() == Some(node);
        let marked = |peer: &PeerFacts| -> u64 {
            let volumes = peer.volumes.values();
            volumes
                .filter_map(|v| v.out_of_sync_kib)
                .fold(0, u64::saturating_add)
        };
        let apart = self
            .copies()
            .filter(|(_, p)| !p.connected() && !p.unconfirmed);
        let kib = apart.map(|(_, p)| marked(p)).max().unwrap_or_default();
        (!self.connected() && !served && self.all_disks(Disk::UpToDate) && kib > 0).then_some(kib)
    }

    /// The KiB that differ from the active node's replica or, without an active node, from any
    /// replica.
    #[must_use]
    pub fn differs_here(&self) -> Option<u64> {
        match self.primary_peer() {
            Some(serves) => self.differs_from(serves),
            None => self.differs_kib(),
        }
    }

    /// How many KiB of a volume are out of sync with another node: with the source of a resync, or
    /// else the largest number.
    #[must_use]
    pub fn out_of_sync_kib(&self, volume: u16) -> Option<u64> {
        let towards = || self.copies().filter_map(|(_, p)| p.volumes.get(&volume));
        let source = towards().find(|v| v.replication == Replication::SyncTarget);
        let most = || towards().filter_map(|v| v.out_of_sync_kib).max();
        source.map_or_else(most, |v| v.out_of_sync_kib)
    }

    /// Whether a Primary that loses its peer suspends writes until the peer is fenced
    /// (`fencing resource-and-stonith`): then everything that it acknowledged is on both disks.
    #[must_use]
    pub fn freezes(&self) -> bool {
        self.fencing.as_deref() == Some("resource-and-stonith")
    }

    /// Whether the kernel acknowledges writes before they are on the peers' disks (protocol A or
    /// B).
    #[must_use]
    pub fn asynchronous(&self) -> bool {
        self.protocol.is_some_and(|p| p != Protocol::C)
    }

    /// Whether the kernel's settings keep every acknowledged write on each peer that has not been
    /// fenced or outdated.
    #[must_use]
    pub fn holds_writes_for_peers(&self) -> bool {
        self.freezes() && !self.asynchronous()
    }

    /// Whether all other nodes are connected, and all know whose data is newer.
    #[must_use]
    pub fn settled(&self) -> bool {
        let settles = |v: &VolumeFacts| matches!(v.disk, Disk::Negotiating | Disk::Attaching);
        !self.peers.is_empty()
            && self.peers.values().all(PeerFacts::settled)
            && !self.volumes.values().any(settles)
    }

    /// Whether DRBD has stopped trying to reach one of the other replicas, as after a split brain.
    #[must_use]
    pub fn given_up(&self) -> bool {
        self.copies().next().is_none() || self.copies().any(|(_, p)| p.given_up())
    }

    /// Whether writes cannot succeed: I/O is suspended for fencing, or no disk is reachable. Such a
    /// Primary cannot stop cleanly; use
    /// [`Request::stop_failing_writes`](crate::model::request::Request::stop_failing_writes).
    #[must_use]
    pub fn cannot_write(&self) -> bool {
        let alone = self.copies().all(|(_, peer)| !peer.connected());
        (self.suspended_for_fencing && !self.connected()) || (alone && self.has_lost_its_disks())
    }

    /// Whether every request fails at once, because no disk is attached here or connected.
    #[must_use]
    pub fn fails_all_io(&self) -> bool {
        self.suspended.is_none()
            && self.all_disks(Disk::Diskless)
            && self.copies().all(|(_, peer)| peer.given_up())
    }

    /// Whether all disks are detached, or about to be after an error.
    #[must_use]
    pub fn has_lost_its_disks(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|v| v.disk.is_lost())
    }

    /// Whether fencing is the only reason that I/O is suspended.
    #[must_use]
    pub fn waits_for_fencing_alone(&self) -> bool {
        self.suspended_for_fencing && self.suspended.as_deref() == Some(Self::FENCING)
    }

    /// The text in [`Drbd::suspended`] for the loss of a peer that is not confirmed off.
    /// Peers compare it, so it must not be reworded.
    pub const FENCING: &str = "the fence-peer handler has not answered";

    /// Whether a disk is attached.
    #[must_use]
    pub fn attached(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|v| v.disk != Disk::Diskless)
    }
}

/// A volume in the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VolumeFacts {
    /// The minor number.
    pub minor: u32,
    /// The local disk.
    pub disk: Disk,
    /// The current generation, where known.
    pub current_uuid: Option<u64>,
    /// The size in bytes.
    pub size: Option<u64>,
}

impl VolumeFacts {
    /// Creates volume facts without size and generation.
    #[must_use]
    pub fn new(minor: u32, disk: Disk) -> Self {
        VolumeFacts {
            minor,
            disk,
            current_uuid: None,
            size: None,
        }
    }
}
