//! What one node observes about one resource: plain values, gathered at one time.
//!
//! This module does not access the system, so the planner can be tested with facts that rarely occur on a real node.
//! `None` always means "not known", never a default.

mod mismatch;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::error::{Error, ErrorKind};
use crate::compat::text::journal::decode_last_step;
use crate::model::conflict::Conflict;
use crate::model::request::BEGINS_TO_SERVE;
use crate::state::ledger::{Ledger, OwnerRecord};
use crate::state::lock::Working;
use crate::state::maintenance::Maintenance;

pub use crate::model::last_step::{LastStep, StepOutcome};
pub use mismatch::{DiskMismatch, Drift};

/// DRBD's current generation UUID in metadata that was never used.
pub(crate) const UUID_JUST_CREATED: u64 = drbd_nl::Uuid::JUST_CREATED.0;

/// Everything that a plan is made from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Facts {
    /// This node's name.
    pub node: String,
    /// The resource.
    pub resource: String,
    /// The kernel's boot id: changes with each boot.
    pub boot_id: String,
    /// Whether the caller is root with the needed capabilities.
    pub privileged: bool,
    /// What drbd.conf says for this node.
    pub conf: Conf,
    /// The DRBD module.
    pub module: Module,
    /// The resource in the kernel; `None` when it is not configured there.
    pub drbd: Option<Drbd>,
    /// What would have to change in the running resource to match drbd.conf.
    pub differs: Vec<String>,
    /// The settings among those differences. `reload` applies them.
    pub drift: Vec<Drift>,
    /// The differences that cannot be applied without interrupting replication.
    pub differs_offline: Vec<String>,
    /// The detached disks that do not hold what their metadata describes, by volume.
    pub disk_mismatches: BTreeMap<u16, DiskMismatch>,
    /// A resync to this node has started, and the peer has not confirmed its end.
    pub resync_unconfirmed: bool,
    /// Containers that run from the store and are not in the placement.
    pub unplaced_containers: Vec<String>,
    /// What uses the resource's volumes other than the store's, by volume.
    pub volume_users: BTreeMap<u16, Vec<String>>,
    /// Resources in the kernel that are not in the placement.
    pub strangers: Vec<String>,
    /// Other resources of the placement that this node serves according to its ledgers.
    pub also_ours: Vec<String>,
    /// Other programs that would act on the store, according to this node's files.
    pub managers: Vec<Conflict>,
    /// The backing devices that are not attached, by volume.
    pub disks: BTreeMap<u16, BackingDisk>,
    /// The sizes of the backing devices, attached or not, by volume.
    pub backing: BTreeMap<u16, BackingFacts>,
    /// The whole disks under the volumes that drbd.conf puts on a partition, by volume.
    pub whole_disks: BTreeMap<u16, WholeDisk>,
    /// Mount point and mount.
    pub mount: MountFacts,
    /// The snapshots in the store by container; only readable while it is mounted.
    pub snapshots: BTreeMap<String, Vec<SnapshotFacts>>,
    /// Containers in the lxcpath, of the placement or not; only readable while the store is mounted.
    pub lxcpath: Vec<String>,
    /// The containers of the placement, by name.
    pub containers: BTreeMap<String, ContainerFacts>,
    /// Whether the needed bridges exist, by name.
    pub bridges: BTreeMap<String, bool>,
    /// What holds a disk that is not attached, by volume: DRBD could not claim it.
    pub disk_holders: BTreeMap<u16, Vec<String>>,
    /// When a resync to this node ended, as reported by DRBD's handler, if none has started since in this boot.
    pub resync_ended: Option<String>,
    /// The record by which another node has acknowledged writes that are missing here: Pacemaker's, or the last one of
    /// `failover-agent`.
    pub outdated: Option<String>,
    /// By the placement `failover-agent` keeps a record in etcd, and this node has neither seen it nor been told that people
    /// decide. So nothing here would show that another node has gone on alone.
    pub record_unseen: bool,
    /// When DRBD reported a split brain to its handler, if it has not been resolved.
    pub split_brain: Option<String>,
    /// The other resources that are Primary on this node and whose I/O is suspended by DRBD.
    pub held: Vec<String>,
    /// Set while this node should serve nothing.
    pub maintenance: Option<Maintenance>,
    /// Needed programs that are missing.
    pub missing_programs: Vec<String>,
    /// This node's own record.
    pub ledger: Ledger,
    /// The record in the store; only readable while it is mounted.
    pub store: Option<OwnerRecord>,
    /// An interrupted operation of this node.
    pub open: Option<OpenOperation>,
    /// A command that works on the resource right now, perhaps the one that looks.
    #[serde(skip)]
    pub(crate) working: Option<Working>,
    /// What exists but could not be examined.
    pub unseen: Vec<Unseen>,
    /// Lines of this node's journal that cannot be read, by file and number.
    pub journal_damage: Vec<String>,
    /// Measured times of earlier runs in milliseconds, by step name.
    pub timings: BTreeMap<String, u64>,
}

/// Something that could not be examined. It may prevent a node from starting to serve, but never from stopping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Unseen {
    /// Which kind of thing.
    pub kind: UnseenKind,
    /// What failed, naming the file.
    pub why: String,
    /// What to do about it, if known.
    pub remedy: Option<String>,
    /// It was read, but this program did not write it like this.
    #[serde(default)]
    pub damaged: bool,
}

/// The kinds of things that could not be examined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum UnseenKind {
    /// The placement file; the version that was used last is used instead.
    Placement,
    /// This node's ledger. Nothing is recorded in it until it is repaired.
    Ledger,
    /// This node's journal.
    Journal,
    /// The record in the store.
    OwnerRecord,
    /// The snapshots in the store.
    Snapshots,
    /// The containers that are defined in the store.
    Containers,
    /// Other programs that act on the store.
    Managers,
    /// The network interfaces.
    Interfaces,
    /// Whether this node is in maintenance.
    Maintenance,
}

impl Facts {
    /// The other nodes with a copy of the data that are not connected.
    pub(crate) fn apart(&self) -> Vec<&str> {
        self.drbd.as_ref().map(Drbd::apart).unwrap_or_default()
    }

    /// Whether this node's ledger exists and cannot be read: [`Facts::ledger`] is empty then.
    #[must_use]
    pub fn ledger_unseen(&self) -> bool {
        self.unseen.iter().any(|u| u.kind == UnseenKind::Ledger)
    }

    /// Whether an interrupted operation that started to serve here left nothing to clean up or to continue: this node
    /// is Secondary and serves nothing, and its peer is connected, and serves or cannot be taken over from.
    #[must_use]
    pub fn open_is_settled(&self) -> bool {
        let Some(open) = &self.open else {
            return false;
        };
        BEGINS_TO_SERVE.contains(&open.request.as_str())
            && self.mount.store.is_none()
            && !self.ledger.serving
            && self.drbd.as_ref().is_some_and(|d| {
                let useless = open.request == "takeover" && d.connected();
                d.role == Role::Secondary && (d.primary_peer().is_some() || useless)
            })
    }
}

/// The kernel's own name of a DRBD device.
pub(crate) fn kernel_device(minor: u32) -> PathBuf {
    PathBuf::from(format!("/dev/drbd{minor}"))
}

/// What drbd.conf says about the resource for this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Conf {
    /// The file.
    pub path: PathBuf,
    /// Why it cannot be used; everything below is empty then.
    pub problem: Option<ConfProblem>,
    /// The volumes, by number.
    pub volumes: BTreeMap<u16, ConfVolume>,
    /// Settings of the resource that the DRBD of this node does not know.
    pub not_of_release: Vec<String>,
    /// Settings that are left out because the DRBD of this node is too old for them.
    pub left_out: Vec<String>,
    /// An address of this node in drbd.conf that no interface of this host has; not checked with
    /// `disable-ip-verification`.
    pub foreign_address: Option<String>,
    /// The nodes that this one is connected to, by name.
    pub peers: BTreeMap<String, ConfPeer>,
    /// The replication protocol: `A`, `B` or `C`; the weakest where the connections differ.
    pub protocol: Option<String>,
    /// The fencing policy.
    pub fencing: Option<String>,
    /// The maximum time that DRBD needs to notice the loss of a peer: twice `ping-int`, plus `ping-timeout`.
    pub notices_within: Option<Duration>,
    /// What it says about DRBD 9's quorum.
    pub quorum: ConfQuorum,
    /// Whether two primaries are allowed.
    pub two_primaries: bool,
    /// The nodes named by `become-primary-on`.
    pub become_primary_on: Vec<String>,
    /// Warnings of the parser, with their place in the file.
    pub advice: Vec<String>,
}

/// The settings around DRBD 9's quorum in drbd.conf; `None` where it has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ConfQuorum {
    /// `quorum`.
    pub quorum: Option<String>,
    /// `on-no-quorum`.
    pub on_no_quorum: Option<String>,
    /// `on-no-data-accessible`.
    pub on_no_data_accessible: Option<String>,
    /// `on-suspended-primary-outdated`.
    pub on_suspended_primary_outdated: Option<String>,
    /// `rr-conflict`, if all connections have the same.
    pub rr_conflict: Option<String>,
}

/// A connection in drbd.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ConfPeer {
    /// This node's replication address.
    pub address: Option<String>,
    /// The peer's replication address.
    pub peer_address: Option<String>,
}

/// Why drbd.conf cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "problem", content = "text")]
#[non_exhaustive]
pub enum ConfProblem {
    /// Missing, unreadable or not parsable; the text has file, line and column.
    Unusable(String),
    /// Has no such resource; the text names those it has.
    NoResource(String),
    /// Has no section for this host; the text names those it has.
    NoSuchNode(String),
}

impl fmt::Display for ConfProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ConfProblem::Unusable(text)
        | ConfProblem::NoResource(text)
        | ConfProblem::NoSuchNode(text)) = self;
        f.write_str(text)
    }
}

/// A volume in drbd.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ConfVolume {
    /// The minor number.
    pub minor: u32,
    /// The device node, e.g. `/dev/drbd0`.
    pub device: PathBuf,
    /// The backing device.
    pub disk: PathBuf,
    /// The minors on the other nodes.
    pub peer_minors: BTreeMap<String, u32>,
}

/// The DRBD kernel module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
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
    /// Whether opening the device for writing promotes this node (9).
    #[serde(default)]
    pub auto_promote: Option<bool>,
    /// The fencing policy that the kernel uses, if it reports one.
    #[serde(default)]
    pub fencing: Option<String>,
    /// Whether I/O is suspended because the fence-peer handler has not proved the peer to be off.
    #[serde(default)]
    pub suspended_for_fencing: bool,
    /// Its quorum (9); `None` if it needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<QuorumFacts>,
    /// The weakest replication protocol that the kernel uses; `None` without a configured connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<Protocol>,
    /// [`Conf::notices_within`] by the kernel's ping times; `None` without a configured connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notices_within: Option<Duration>,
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
    /// Without it writes wait (`on-no-quorum suspend-io`), instead of failing.
    #[serde(default)]
    pub suspends: bool,
}

impl QuorumFacts {
    /// A quorum that takes so many nodes.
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
#[non_exhaustive]
pub struct PeerFacts {
    /// The connection; `None` when it is not configured.
    pub link: Option<Link>,
    /// The node's last reported role.
    pub role: Role,
    /// According to the placement it has no copy of the data: it only votes.
    #[serde(default)]
    pub diskless: bool,
    /// The data that is marked as out of sync with it exists here; the peer has only not confirmed that it has it too.
    /// DRBD 9 leaves such marks between two copies when there is a third one. No online verify has found a difference.
    #[serde(default)]
    pub unconfirmed: bool,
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
}

impl PeerVolume {
    /// A volume with this disk, and nothing out of sync.
    #[must_use]
    pub fn new(disk: Disk) -> Self {
        PeerVolume {
            disk,
            replication: Replication::Idle,
            out_of_sync_kib: Some(0),
        }
    }

    /// Whether the peer's disk has all data of this node's disk.
    ///
    /// That is the case when it is UpToDate, and also when this node is the source of a resync with nothing left to
    /// send: each block has been acknowledged as written. DRBD 8.4 can stay in that state. The source of a resync waits
    /// for the peer to report the end (`maybe_schedule_on_disk_bitmap_update`, drbd_actlog.c). The report uses the data
    /// socket and the acknowledgements use another one; if the report overtakes the last acknowledgement,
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

    /// Whether DRBD here takes a disk there for Inconsistent or Outdated. Then it goes on without that node if it is lost, and
    /// neither asks a handler nor needs its vote. That is so until it has heard of the end of a resync, whatever
    /// [`PeerFacts::has_all`] says, and although the node is UpToDate by then.
    #[must_use]
    pub fn counted_out(&self) -> bool {
        let mut volumes = self.volumes.values();
        volumes.any(|v| matches!(v.disk, Disk::Inconsistent | Disk::Outdated))
    }

    /// Whether the two nodes are still comparing their data generations, or a verify or a paused resync is active.
    #[must_use]
    pub fn busy(&self) -> bool {
        self.runs(Replication::Busy)
    }

    pub(crate) fn runs(&self, replication: Replication) -> bool {
        let mut volumes = self.volumes.values();
        volumes.any(|v| v.replication == replication)
    }

    /// Whether it is connected and both know whose data is newer.
    pub(crate) fn settled(&self) -> bool {
        let settles = |v: &PeerVolume| matches!(v.disk, Disk::Unknown | Disk::Negotiating);
        self.connected() && !self.busy() && !self.volumes.values().any(settles)
    }
}

impl Drbd {
    /// The device of a volume, by the kernel's name.
    pub(crate) fn device(&self, volume: u16) -> Option<PathBuf> {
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
        }
    }

    /// Whether DRBD lets this node write nothing, because too many nodes are missing.
    #[must_use]
    pub fn lacks_quorum(&self) -> bool {
        self.quorum.as_ref().is_some_and(|quorum| !quorum.held)
    }

    /// Whether this node is Primary and has a quorum. Never where `quorum` is off.
    #[must_use]
    pub fn primary_with_quorum(&self) -> bool {
        self.role == Role::Primary && self.quorum.as_ref().is_some_and(|quorum| quorum.held)
    }

    /// The other nodes that have a copy of the data.
    pub fn copies(&self) -> impl Iterator<Item = (&str, &PeerFacts)> {
        let copies = self.peers.iter().filter(|(_, p)| !p.diskless);
        copies.map(|(name, peer)| (name.as_str(), peer))
    }

    /// Whether every other node that has a copy of the data is connected, a resync included.
    #[must_use]
    pub fn connected(&self) -> bool {
        self.copies().next().is_some() && self.apart().is_empty()
    }

    /// Whether this node is connected, a resync included.
    #[must_use]
    pub fn connected_to(&self, node: &str) -> bool {
        self.peers.get(node).is_some_and(PeerFacts::connected)
    }

    /// The other nodes with a copy of the data that are not connected.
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

    /// Whether this node and another one have the same, complete data now: connected, both disks UpToDate, and nothing
    /// out of sync between them.
    ///
    /// Disk states alone do not show that. After an online verify that found differences both sides stay UpToDate; see
    /// [`Drbd::differs_kib`].
    #[must_use]
    pub fn in_sync_with(&self, node: &str) -> bool {
        self.complete_with(node, |_| false)
    }

    /// Like [`Drbd::in_sync_with`], except for what may be marked as out of sync.
    fn complete_with(&self, node: &str, may_be_marked: impl Fn(&PeerFacts) -> bool) -> bool {
        self.all_disks(Disk::UpToDate)
            && self.peers.get(node).is_some_and(|p| {
                let marked =
                    |v: &PeerVolume| v.replication == Replication::Idle && may_be_marked(p);
                let complete = |v: &PeerVolume| v.out_of_sync_kib == Some(0) || marked(v);
                p.connected() && p.has_all() && p.volumes.values().all(complete)
            })
    }

    /// Whether all copies are identical and complete: [`Drbd::in_sync_with`] each of the others.
    #[must_use]
    pub fn in_sync(&self) -> bool {
        self.copies().next().is_some() && self.copies().all(|(name, _)| self.in_sync_with(name))
    }

    /// Whether the data here is known to be the newest: identical to that of the Primary, or of all others. Data that
    /// another node has only not confirmed ([`PeerFacts::unconfirmed`]) does not matter for that.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let current = |node: &str| self.complete_with(node, |p| p.unconfirmed);
        match self.primary_peer() {
            Some(serves) => current(serves),
            None => self.copies().next().is_some() && self.copies().all(|(name, _)| current(name)),
        }
    }

    /// How many KiB differ between this node's disks and another node's disks although both count as UpToDate and no
    /// resync is active; `None` if nothing differs, or while not connected.
    ///
    /// This happens after an online verify. DRBD does not know which copy is right.
    #[must_use]
    pub fn differs_from(&self, node: &str) -> Option<u64> {
        let unconfirmed = self.peers.get(node)?.unconfirmed;
        self.marked(node).filter(|_| !unconfirmed)
    }

    /// How many KiB another node has only not confirmed ([`PeerFacts::unconfirmed`]); `None` if it has confirmed
    /// everything, or while not connected.
    #[must_use]
    pub fn unconfirmed_by(&self, node: &str) -> Option<u64> {
        let unconfirmed = self.peers.get(node)?.unconfirmed;
        self.marked(node).filter(|_| unconfirmed)
    }

    /// How many KiB are marked as out of sync between two disks that are UpToDate, without an active resync.
    pub(crate) fn marked(&self, node: &str) -> Option<u64> {
        let peer = self.peers.get(node).filter(|p| p.connected())?;
        let marked = peer.volumes.iter().filter(|(number, v)| {
            let here = self.volumes.get(number).map(|v| v.disk);
            here == Some(Disk::UpToDate)
                && v.disk == Disk::UpToDate
                && v.replication == Replication::Idle
        });
        let kib = marked
            .filter_map(|(_, v)| v.out_of_sync_kib)
            .fold(0, u64::saturating_add);
        (kib > 0).then_some(kib)
    }

    /// [`Drbd::differs_from`] the copy that differs most.
    #[must_use]
    pub fn differs_kib(&self) -> Option<u64> {
        self.copies()
            .filter_map(|(name, _)| self.differs_from(name))
            .max()
    }

    /// How many KiB of the data here are in doubt for [`Drbd::is_current`] although it counts as UpToDate: with a node
    /// that serves only its copy counts; without one, all copies.
    #[must_use]
    pub fn differs_here(&self) -> Option<u64> {
        match self.primary_peer() {
            Some(serves) => self.differs_from(serves),
            None => self.differs_kib(),
        }
    }

    /// How many KiB of a volume are out of sync with another node: with the source of a resync, or else the largest
    /// number.
    #[must_use]
    pub fn out_of_sync_kib(&self, volume: u16) -> Option<u64> {
        let towards = || self.copies().filter_map(|(_, p)| p.volumes.get(&volume));
        let source = towards().find(|v| v.replication == Replication::SyncTarget);
        let most = || towards().filter_map(|v| v.out_of_sync_kib).max();
        source.map_or_else(most, |v| v.out_of_sync_kib)
    }

    /// Whether a Primary that loses its peer suspends writes until the peer is fenced (`fencing resource-and-stonith`):
    /// then everything that it acknowledged is on both disks.
    #[must_use]
    pub fn freezes(&self) -> bool {
        self.fencing.as_deref() == Some("resource-and-stonith")
    }

    /// Whether the kernel acknowledges writes before they are on the peers' disks (protocol A or B).
    #[must_use]
    pub fn asynchronous(&self) -> bool {
        self.protocol.is_some_and(|p| p != Protocol::C)
    }

    /// Whether the kernel's settings keep every acknowledged write on each peer that has not been fenced or outdated.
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

    /// Whether DRBD has stopped trying to reach one of the other copies, as after a split brain.
    #[must_use]
    pub fn given_up(&self) -> bool {
        self.copies().next().is_none() || self.copies().any(|(_, p)| p.given_up())
    }

    /// Whether no write can succeed here: they wait for a lost node, or there is no disk and no other copy is connected.
    /// Such a Primary cannot be stopped in order; [`Request::stop_failing_writes`](crate::Request::stop_failing_writes) stops it.
    #[must_use]
    pub fn cannot_write(&self) -> bool {
        let alone = self.copies().all(|(_, peer)| !peer.connected());
        (self.suspended_for_fencing && !self.connected()) || (alone && self.has_lost_its_disks())
    }

    /// Whether all disks are detached, or about to be after an error.
    pub(crate) fn has_lost_its_disks(&self) -> bool {
        let lost = |disk| matches!(disk, Disk::Diskless | Disk::Failed | Disk::Detaching);
        !self.volumes.is_empty() && self.volumes.values().all(|v| lost(v.disk))
    }

    /// Whether I/O is suspended only because the peer was lost and is not proved to be off.
    #[must_use]
    pub fn waits_for_fencing_alone(&self) -> bool {
        self.suspended_for_fencing && self.suspended.as_deref() == Some(Self::FENCING)
    }

    /// The text in [`Drbd::suspended`] for the loss of a peer that is not proved to be off.
    pub(crate) const FENCING: &str = "the fence-peer handler has not answered";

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
    /// A volume of which only this is known.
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

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident,)* } other $other:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$vdoc])* $variant,)*
            /// Another state, by its number.
            $other(u32),
        }

        impl std::str::FromStr for $name {
            type Err = Error;

            /// Parses the output of `Display`.
            fn from_str(text: &str) -> Result<Self, Error> {
                match text {
                    $(stringify!($variant) => Ok($name::$variant),)*
                    _ => text
                        .strip_prefix(concat!(stringify!($other), "("))
                        .and_then(|rest| rest.strip_suffix(')')?.parse().ok())
                        .map($name::$other)
                        .ok_or_else(|| {
                            let message = format!("`{text}` is not a valid {}", stringify!($name));
                            Error::new(ErrorKind::Usage, message)
                        }),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $($name::$variant => f.write_str(stringify!($variant)),)*
                    $name::$other(n) => write!(f, "{}({n})", stringify!($other)),
                }
            }
        }
    };
}

words! {
    /// A role.
    Role {
        /// Not known: no connection.
        Unknown,
        /// May be written.
        Primary,
        /// May not even be read.
        Secondary,
    } other Other
}

words! {
    /// When a write is acknowledged. The weakest protocol sorts first.
    Protocol {
        /// When it is in the send buffer.
        A,
        /// When the peer has received it.
        B,
        /// When it is on the peer's disk.
        C,
    } other Other
}

words! {
    /// A disk's state.
    Disk {
        /// No disk is attached.
        Diskless,
        /// Being attached.
        Attaching,
        /// Being detached.
        Detaching,
        /// Failed.
        Failed,
        /// Attached, but the data generations are not yet compared with the peer.
        Negotiating,
        /// Not a usable state of the data.
        Inconsistent,
        /// An older state of the data, known to be outdated.
        Outdated,
        /// Not known (the peer's, without a connection).
        Unknown,
        /// A complete state of the data; it is not known whether it is the newest.
        Consistent,
        /// Current, in this node's opinion.
        UpToDate,
    } other Other
}

words! {
    /// The connection to the peer, in a few states.
    Link {
        /// Closed; DRBD does not try to connect again.
        StandAlone,
        /// Trying to reach the peer, or between two states.
        Connecting,
        /// Connected, a resync included.
        Connected,
    } other Other
}

words! {
    /// The replication between two disks of a volume.
    Replication {
        /// Nothing: established, or off.
        Idle,
        /// This node sends a resync.
        SyncSource,
        /// This node receives a resync.
        SyncTarget,
        /// A verify, a paused resync, a handshake step.
        Busy,
    } other Other
}

/// A backing device that is not attached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "holds")]
#[non_exhaustive]
pub enum BackingDisk {
    /// Data that no tool recognizes.
    Blank,
    /// DRBD metadata of the version that this kernel uses.
    #[non_exhaustive]
    Metadata {
        /// Never used: created, but never synced.
        just_created: bool,
        /// It was Primary when the node was lost: its activity log must be applied before attaching.
        needs_activity_log: bool,
        /// The current generation.
        current_uuid: u64,
        /// Marked as consistent when it was last written.
        consistent: bool,
    },
    /// DRBD metadata at the former end of the device: the device was enlarged while it was not attached.
    #[non_exhaustive]
    Grown {
        /// The former size of the device in bytes.
        from: u64,
    },
    /// Something else, which would be destroyed.
    #[non_exhaustive]
    Other {
        /// The recognized data.
        what: String,
    },
    /// It cannot be opened.
    #[non_exhaustive]
    Unusable {
        /// Why.
        why: String,
    },
}

/// The size of a backing device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackingFacts {
    /// Its size now, in bytes.
    pub size: u64,
    /// Its size when its metadata was last seen at its end.
    pub noted: Option<u64>,
    /// The space for data in bytes, if known.
    pub offers: Option<u64>,
    /// Its metadata has room for one peer, and this DRBD version (9) then writes no activity log while it is Secondary,
    /// and only a part of it when it becomes Primary.
    pub may_skip_log: bool,
}

/// A disk with a partition that drbd.conf uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WholeDisk {
    /// The disk.
    pub disk: PathBuf,
    /// The partition that drbd.conf names.
    pub partition: PathBuf,
    /// Its number.
    pub number: u32,
    /// Whether that partition is there.
    pub exists: bool,
    /// What the disk contains, including partition tables and partitions.
    pub holds: Vec<String>,
    /// The partition's size in bytes and its possible size, if it can be enlarged.
    pub room: Option<(u64, u64)>,
    /// Why the partition cannot be enlarged.
    pub no_room: Option<String>,
    /// Why it cannot be partitioned.
    pub problem: Option<String>,
}

/// A snapshot of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct SnapshotFacts {
    /// Its name.
    pub name: String,
    /// When it was taken, by the clock of the node that served; `None` for an incomplete one.
    pub taken: Option<String>,
    /// The epoch in which it was taken.
    pub epoch: u64,
    /// The node that served then.
    pub node: String,
}

/// The mount point, and what is mounted there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MountFacts {
    /// Whether the mount point is a directory.
    pub point_exists: bool,
    /// Whether it has entries of its own (only checked while nothing is mounted there).
    pub point_has_entries: bool,
    /// The store's mount at the mount point.
    pub store: Option<StoreMount>,
    /// The source of another file system that is mounted at the mount point.
    pub occupied_by: Option<String>,
    /// Other places where the store's device is mounted.
    pub elsewhere: Vec<PathBuf>,
    /// Whether the lxcpath exists (only checked while the store is mounted).
    pub lxcpath_exists: bool,
    /// Processes outside the placement's containers that hold the mount.
    pub holders: Vec<String>,
}

/// The mounted store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StoreMount {
    /// The device.
    pub source: PathBuf,
    /// The file system type.
    pub fs_type: String,
    /// The file system's id.
    pub fsid: Option<String>,
    /// Whether it is read-only now.
    pub read_only: bool,
    /// Its size on its device in bytes, if known.
    pub size: Option<u64>,
    /// Bytes that can still be written, if known.
    pub free: Option<u64>,
    /// The errors of its device as text; empty if there were none.
    pub device_errors: Vec<String>,
}

/// A container of the placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ContainerFacts {
    /// Its state; `None` while the store is not mounted.
    pub state: Option<ContainerState>,
    /// Why its configuration cannot be used.
    pub problem: Option<String>,
    /// Whether another program would start it at boot.
    pub autostart: bool,
    /// Bridges its configuration names.
    pub bridges: Vec<String>,
    /// Its init process while it runs or is frozen.
    pub init_pid: Option<i32>,
}

impl ContainerFacts {
    /// A container of which only the state is known.
    #[must_use]
    pub fn new(state: Option<ContainerState>) -> Self {
        ContainerFacts {
            state,
            problem: None,
            autostart: false,
            bridges: Vec::new(),
            init_pid: None,
        }
    }

    /// Whether it is known to run.
    #[must_use]
    pub fn running(&self) -> bool {
        matches!(
            self.state,
            Some(ContainerState::Running | ContainerState::Monitored)
        )
    }
}

/// A container's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ContainerState {
    /// It has no configuration in the lxcpath.
    Missing,
    /// Stopped.
    Stopped,
    /// Running.
    Running,
    /// Frozen: it does not answer a shutdown.
    Frozen,
    /// It has a monitor process. The store does not answer while its I/O is suspended, so nothing more is known.
    Monitored,
    /// Another state, with liblxc's name.
    Other(String),
}

impl fmt::Display for ContainerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ContainerState::Missing => "missing",
            ContainerState::Stopped => "STOPPED",
            ContainerState::Running => "RUNNING",
            ContainerState::Frozen => "FROZEN",
            ContainerState::Monitored => "has a monitor",
            ContainerState::Other(word) => word,
        })
    }
}

/// An operation with a beginning in the journal and no end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct OpenOperation {
    /// The operation's id.
    pub id: String,
    /// The process that ran it.
    pub pid: u32,
    /// The request, e.g. `release`.
    pub request: String,
    /// When it began.
    pub began: String,
    /// The last step with an intent, and its result if it has one.
    pub last: Option<String>,
    /// The state when it started, or when the first operation started that it continues.
    #[serde(flatten)]
    pub before: Before,
    /// The boot in which it started.
    #[serde(default)]
    pub boot_id: String,
}

impl OpenOperation {
    /// Returns the last step that was started; `None` if there was none.
    #[must_use]
    pub fn last_step(&self) -> Option<LastStep> {
        self.last.as_deref().map(decode_last_step)
    }
}

/// The state when an operation started, or when the first operation started that it continues: an undo restores this
/// state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Before {
    /// This node was Primary.
    pub was_primary: bool,
    /// The store was mounted.
    pub was_mounted: bool,
    /// This node's record said that it served.
    pub was_serving: bool,
    /// The containers that ran.
    pub running: Vec<String>,
    /// An earlier one of them disconnected the peer, and none has connected it again.
    pub disconnected: bool,
}
