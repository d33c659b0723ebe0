//! What one node observes about one resource: plain values, gathered at one time.
//!
//! This module does not access the system, so the planner can be tested with facts that rarely
//! occur on a real node. `None` always means "not known", never a default.

mod answers;
mod conf;
mod drbd;
mod mismatch;
mod states;
mod storage;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::error::Result;
use crate::base::error::{Error, ErrorKind};
use crate::base::finding::{Code, Finding};
use crate::model::conflict::Conflict;
use crate::model::last_step::decode_last_step;
use crate::model::records::backups::{BackupJob, ContainerBackup};
use crate::model::records::checks::CheckSummary;
use crate::model::records::damage::Damage;
use crate::model::records::ledger::{Ledger, OwnerRecord};
use crate::model::records::lock::Working;
use crate::model::records::maintenance::Maintenance;
use crate::model::request::BEGINS_TO_SERVE;

pub use crate::model::last_step::{LastStep, StepOutcome};
pub use answers::Answers;
pub use conf::{Conf, ConfPeer, ConfProblem, ConfQuorum, ConfVolume};
pub use drbd::kernel_device;
pub use drbd::{Drbd, Module, PeerFacts, PeerVolume, QuorumFacts, VolumeFacts};
pub use mismatch::{DiskMismatch, Drift};
pub use states::{Disk, Link, Protocol, Replication, Role};
pub use storage::{BackingDisk, BackingFacts, MountFacts, SnapshotFacts, StoreMount, WholeDisk};

/// DRBD's current generation UUID in metadata that was never used.
pub const UUID_JUST_CREATED: u64 = 4;

/// The name of the temporary container of `failover drill`.
pub const DRILL_CONTAINER: &str = "failover-drill";

/// Everything that a plan is made from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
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
    /// The peer has not confirmed that this replica is complete: that its last resync has ended, and
    /// that it has not returned with an older Btrfs generation than it once had.
    pub resync_unconfirmed: bool,
    /// A peer has found such an older generation, and the full resync has not begun yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replica_is_older: bool,
    /// `fencing resource-and-stonith` is in effect on this standby, but the active node has not
    /// confirmed the same.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub policy_unconfirmed: bool,
    /// Containers that run from the store and are not in the placement.
    pub unplaced_containers: Vec<String>,
    /// What uses the resource's volumes other than the store's, by volume.
    pub volume_users: BTreeMap<u16, Vec<String>>,
    /// Resources in the kernel that are not in the placement.
    pub strangers: Vec<String>,
    /// The other resources of the placement that are managed on this node.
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
    /// Containers in the lxcpath, of the placement or not; only readable while the store is
    /// mounted.
    pub lxcpath: Vec<String>,
    /// Who else uses the data that the request would delete or replace; only gathered for such a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_users: Option<Vec<node_ops::DataUser>>,
    /// The containers of the placement, by name.
    pub containers: BTreeMap<String, ContainerFacts>,
    /// Whether the needed bridges exist, by name.
    pub bridges: BTreeMap<String, bool>,
    /// What holds a disk that is not attached, by volume: DRBD could not claim it.
    pub disk_holders: BTreeMap<u16, Vec<String>>,
    /// When a resync to this node ended, as reported by DRBD's handler, if none has started since
    /// in this boot.
    pub resync_ended: Option<String>,
    /// DRBD has received writes from a peer since the replica was last not known to be current. If
    /// the disk is UpToDate, it was therefore current at some time in this boot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub received_writes: bool,
    /// The record by which another node has acknowledged writes that are missing here: Pacemaker's,
    /// or the last one of `failover-agent`.
    pub outdated: Option<String>,
    /// The placement uses etcd, but this node has not seen the record and is not in manual mode. It
    /// cannot know whether a peer continued without it.
    pub record_unseen: bool,
    /// When DRBD reported a split brain to its handler, if it has not been resolved.
    pub split_brain: Option<String>,
    /// When a check found this replica damaged in blocks that differ from a peer's. No resync starts from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged: Option<String>,
    /// The blocks and the reason of that verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage_verdict: Option<Damage>,
    /// This node has refused to be the source of a resync during this boot, because of that verdict.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refused_as_source: bool,
    /// What other nodes and the fence device have answered for one request.
    #[serde(skip)]
    pub answers: Answers,
    /// The detached volumes whose metadata is that of DRBD 8.4, on a node with DRBD 9.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unconverted: Vec<u16>,
    /// The other resources that are Primary on this node and whose I/O is suspended by DRBD.
    pub held: Vec<String>,
    /// Set while this node is in maintenance.
    pub maintenance: Option<Maintenance>,
    /// The command, such as `apply`, that began to change this node's configuration and was interrupted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interrupted_change: Option<String>,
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
    pub working: Option<Working>,
    /// What exists but could not be examined.
    pub unseen: Vec<Unseen>,
    /// Lines of this node's journal that cannot be read, by file and number.
    pub journal_damage: Vec<String>,
    /// Measured times of earlier runs in milliseconds, by step name.
    pub timings: BTreeMap<String, u64>,
    /// Why the `activate` hook failed when it last ran here; only while the store is mounted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hook_failure: Option<String>,
    /// The last completed verify and scrub; only readable while the store is mounted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<CheckSummary>,
    /// The scheduled backup jobs; only read for a status, while the store is mounted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupJob>,
    /// The backup of each container on each target; read like `backups`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub container_backups: Vec<ContainerBackup>,
    /// The containers whose move to another store was interrupted, each with that store; read like `backups`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub interrupted_moves: BTreeMap<String, String>,
}

impl Facts {
    /// The reasons not to take data from `container`: one for each of the [`data_users`](Self::data_users).
    #[must_use]
    pub fn data_in_use(&self, container: &str) -> Vec<Finding> {
        let finding = |user: &node_ops::DataUser| {
            let remedy = match &user.container {
                Some(other) => format!(
                    "remove that from the configuration of {other}, and restart it; or remove {other}"
                ),
                None => "unmount it, or end that process, first".to_owned(),
            };
            let evidence = format!("its data is in use: {user}");
            Finding::error(
                Code::ContainerDataInUse,
                format!("container {container}"),
                evidence,
                remedy,
            )
        };
        self.data_users.iter().flatten().map(finding).collect()
    }
}

/// An object that could not be read. It may block a start, but never a stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unseen {
    /// The kind of object.
    pub kind: UnseenKind,
    /// What failed, naming the file.
    pub why: String,
    /// The suggested remedy, if any.
    pub remedy: Option<String>,
    /// The file is readable, but damaged or in an unknown format.
    #[serde(default)]
    pub damaged: bool,
}

/// The kinds of [`Unseen`] objects.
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
    /// The other nodes with a replica that are not connected.
    pub fn apart(&self) -> Vec<&str> {
        self.drbd.as_ref().map(Drbd::apart).unwrap_or_default()
    }

    /// Whether this node's ledger exists and cannot be read: [`Facts::ledger`] is empty then.
    #[must_use]
    pub fn ledger_unseen(&self) -> bool {
        self.unseen.iter().any(|u| u.kind == UnseenKind::Ledger)
    }

    /// Whether an interrupted start, handover or takeover needs no recovery: this node is a clean
    /// standby, and a connected peer is active or rules out the takeover.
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

/// A container of the placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Whether an operator has stopped it until further notice.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept_stopped: bool,
    /// Whether it is kept stopped only for a move to another store, and is to run afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_pending: bool,
    /// Whether such a move has ended without starting it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_overdue: bool,
    /// The store that has its copy, if it is the retired original of a move that has not ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
    /// Whether `failover shell` is open in it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shell_open: bool,
    /// Its disk limit, if it has one. Only a status reads that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<QuotaFacts>,
    /// Whether a restore or rollback has exchanged only some of its files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub half_restored: bool,
    /// Describes a symbolic link that a container can have put in the way of one of its mounts. It is not started then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted_link: Option<String>,
    /// The MAC and IP addresses that its configuration fixes, each with its link.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Which of its interfaces are cut off from the host's links, and how.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub interface_faults: Vec<String>,
    /// It runs, but the kernel drops its frames because the client lease has ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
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
            kept_stopped: false,
            start_pending: false,
            start_overdue: false,
            moved_to: None,
            shell_open: false,
            quota: None,
            half_restored: false,
            planted_link: None,
            addresses: Vec::new(),
            interface_faults: Vec::new(),
            isolated: false,
        }
    }

    /// Whether it should be running, but is not known to.
    #[must_use]
    pub fn is_down(&self) -> bool {
        !self.running() && !self.kept_stopped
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

/// The disk limit of a container's root file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaFacts {
    /// The bytes that count against it; `None` while the kernel has no valid figure.
    pub used: Option<u64>,
    /// The limit, in bytes.
    pub limit: u64,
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
    /// Frozen: it cannot shut down.
    Frozen,
    /// It has a monitor process. The store does not answer while its I/O is suspended, so nothing
    /// more is known.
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
            ContainerState::Monitored => "started (no details while the store does not respond)",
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
    /// [`OpenOperation::last_step`] as text.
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

/// The state when an operation started, or when the first operation started that it continues: a
/// rollback restores this state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Before {
    /// This node was Primary.
    pub was_primary: bool,
    /// The store was mounted.
    pub was_mounted: bool,
    /// The ledger recorded this node as active.
    pub was_serving: bool,
    /// The containers that ran.
    pub running: Vec<String>,
    /// An earlier one of them disconnected the peer, and none has connected it again.
    pub disconnected: bool,
}

impl Unseen {
    /// What `error` has kept from being examined.
    pub fn because(kind: UnseenKind, error: &Error) -> Self {
        Unseen {
            kind,
            why: error.chain(),
            remedy: error.hint().map(str::to_owned),
            damaged: error.kind() == ErrorKind::Damaged,
        }
    }
}

impl Facts {
    /// Checks that root gathered these facts; other users can read almost nothing.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Permission`], naming the command.
    pub fn as_root(&self, command: &str) -> Result<()> {
        if self.privileged {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Permission,
            format!("`{command}` must run as root"),
        ))
    }
}
