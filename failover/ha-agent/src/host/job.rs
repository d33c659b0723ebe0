//! The work that can block, and its results.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use ha_arbiter::etcd::Known;
use ha_failover::placement::ClientNetwork;
use ha_failover::{Power, Trouble};

use super::reading::Reading;
use super::setup::{FailedNodes, FenceSetup, FlapCounts, Name};

pub(crate) type JobId = u64;
pub(crate) type JobResult = Result<Output, Failure>;

/// The containers that fail their health checks, and why.
pub(crate) type ProbeFailures = BTreeMap<String, Trouble>;

/// A job succeeds with [`Output::Done`] unless another output is named.
#[derive(Clone, Debug)]
pub(crate) enum Job {
    /// Reads DRBD for all stores, then the local state of these: [`Output::Reading`].
    Read {
        inspect: Vec<Name>,
    },
    /// [`Output::Network`].
    ProbeNetwork(ClientNetwork),
    /// Uses the fence device that `store` has for `node`.
    Power {
        store: Name,
        node: String,
        action: PowerAction,
    },
    Store(Name, StoreJob),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PowerAction {
    /// Queries the power state: [`Output::Power`].
    Test,
    /// Fails unless the node is already off: [`Output::Fenced`].
    ConfirmOff,
    /// Powers the node off: [`Output::Fenced`].
    Fence,
    /// The same after a failover. It fails unless the device reports the power state first.
    FenceLate,
    /// Powers the node on.
    On,
}

#[derive(Clone, Debug)]
pub(crate) enum StoreJob {
    /// With the reason for the operation journal.
    Operate(Operation, Option<String>),
    ResumeIo,
    /// Silences the containers and fails the store's I/O, without its lock.
    Evict,
    /// Runs the `deactivate` hook.
    Deactivate,
    /// Asks the command that holds the store's lock to end.
    InterruptCommand {
        only_hung: bool,
    },
    /// Detaches the local disk by force, if a connected peer is UpToDate.
    Detach,
    /// Drops the connection to a peer without asking it, and starts connecting again.
    Disconnect(String),
    ReportResyncEnd,
    /// [`Output::Containers`] or [`Output::Stalled`].
    ProbeContainers,
    /// The containers that have exited, without any health check: [`Output::Containers`].
    FindExits,
    /// [`Output::Storage`].
    ProbeStorage {
        /// A detached disk is not probed, because its fault would hide one of the file system.
        has_disk: bool,
    },
    /// Fails unless the state directory is writable.
    CheckStateDir,
    /// Runs the preflight checks on this node: [`Output::Obstacle`].
    Preflight,
    /// Looks for data that a switchover would leave on this node: [`Output::Obstacle`].
    CheckMounts,
    /// [`Output::FenceSetup`].
    ReadFenceSetup,
    /// Fails like a switchover to this node if that would be refused.
    CheckSwitchover(String),
    /// Fails unless this peer says over ssh that it could take over.
    AskStandby(String),
    /// Agrees with a peer on whether quorum stores are disarmed.
    SyncMode(String),
    /// Notes in the standby's ledger that this peer is active.
    RecordOwner(String),
    /// Reads the list in the mounted store: [`Output::FailedNodes`].
    ReadFailedNodes,
    WriteFailedNodes(FailedNodes),
    /// These jobs take effect in the order of their submission.
    Save(StateFile),
}

/// The jobs of which a store runs one at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Configures and connects DRBD, and attaches a detached disk.
    Up,
    Down,
    /// Only makes the node Primary.
    Promote,
    /// Attempts a promotion without quorum, to fail with DRBD's explanation. Undoes a success.
    ExplainQuorum,
    /// Mounts and starts. Without an epoch from etcd, it first promotes by quorum.
    Start {
        epoch: Option<u64>,
        routine: bool,
        /// An operator has asked for the switchover, so a container that does not start fails it.
        requested: bool,
        /// The peer that was last seen active.
        from: Option<String>,
    },
    /// Stops, unmounts and demotes. Is refused while the store is busy, and undone if it fails.
    Stop,
    /// Stops without undo. Takes the resource down if its writes are suspended for fencing.
    ForceStop,
    Restart(Vec<String>),
    /// Runs both halves of a quorum store's switchover to this node.
    Switch(String),
    /// Reads the operation journal: [`Output::Interrupted`].
    Examine,
}

/// A change in the state directory.
#[derive(Clone, Debug)]
pub(crate) enum StateFile {
    Flaps(FlapCounts),
    Vote(Option<u64>),
    Known(Known),
    /// Tells manual commands whether this node has all writes, deletes `Known`, and sets the marker.
    EnterManual {
        has_all: Option<bool>,
        marker: Option<String>,
    },
    ClearManualMarker,
    ClearAbandoned,
}

#[derive(Debug)]
pub(crate) enum Output {
    Done,
    Reading(Reading),
    /// The fault, if there is one.
    Network(Option<String>),
    Power(Power),
    /// The evidence, for the log.
    Fenced(String),
    Containers(ProbeFailures),
    /// Health checks fail while this peer does not acknowledge writes.
    Stalled(String),
    /// Why the containers would not start here.
    Obstacle(Option<String>),
    FenceSetup(FenceSetup),
    /// The fault and its description.
    Storage(Option<(StorageFault, String)>),
    FailedNodes(FailedNodes),
    Interrupted(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorageFault {
    ReadOnly,
    DiskHung,
    DiskFailed,
}

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    pub(crate) why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The operation did not get the store's lock, or was cancelled before its first step.
    NotBegun,
    /// A precondition does not hold. Nothing was changed.
    Refused,
    /// A switchover is refused only because a host process uses the store.
    InUse,
    /// DRBD does not allow a promotion at present.
    NotPromoted,
    Failed,
    /// A deadline has passed. The work may still take effect.
    TimedOut,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, why: impl Display) -> Self {
        Failure {
            kind,
            why: why.to_string(),
        }
    }
}

impl Job {
    /// How long the supervisor waits for a result or for progress.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(match self {
            Job::Read { .. } | Job::ProbeNetwork(_) => 15,
            Job::Power { .. } => 600,
            Job::Store(
                _,
                StoreJob::CheckStateDir | StoreJob::Preflight | StoreJob::CheckMounts,
            ) => 10,
            Job::Store(_, StoreJob::Operate(Operation::Promote | Operation::ExplainQuorum, _)) => {
                30
            }
            Job::Store(_, StoreJob::Operate(..) | StoreJob::CheckSwitchover(_)) => 120,
            // Until it has ended, no peer may be recorded as up to date.
            Job::Store(_, StoreJob::ResumeIo) => u32::MAX.into(),
            Job::Store(..) => 60,
        })
    }
}
