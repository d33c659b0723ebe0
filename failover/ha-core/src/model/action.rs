//! Actions: the steps of plans, which a [`World`](crate::exec::world::World) carries out.
//!
//! The table below is the only list of actions. A new action needs an entry there, an arm in
//! `node/act.rs` for the real node, and one in `sim/act.rs` for the simulated one. Whether the
//! service is down during an action, and whether the action is rolled back, depends on the purpose
//! of the plan: `Planner::add_downtime_step`, `Planner::add_rollback`.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::base::human;
use crate::model::evidence::Attestation;
use crate::placement::listed;

/// What the rest of the crate needs to know about an action, in addition to its name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nature {
    /// It does something without the peer's consent that normally needs it.
    NeedsEvidence,
    /// It only records what has happened.
    OnlyRecords,
    /// It asks the kernel to connect to other nodes.
    Connects,
    /// It only waits for something that is done on the peer.
    AwaitsPeer,
}

/// Each entry: the variant, its stable name, the points inside it ([`points`]), its [`Nature`]
/// where that matters, and the text that a plan shows for it.
macro_rules! actions {
    ($(
        $(#[$doc:meta])*
        $action:ident $({ $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ })?
            = $name:literal $points:tt $($nature:ident)?: $words:literal $(, $argument:expr)*;
    )+) => {
        /// One step of a plan. Every action is idempotent.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(tag = "do")]
        #[non_exhaustive]
        pub enum Action {$(
            $(#[$doc])*
            #[serde(rename = $name)]
            $action $({ $($(#[$field_doc])* $field: $type,)+ })?,
        )+}

        impl Action {
            /// The step's stable name, e.g. `stop-container`.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(Action::$action { .. } => $name,)+
                }
            }

            fn is(&self, nature: Nature) -> bool {
                let its: Option<Nature> = match self {
                    $(Action::$action { .. } => [$(Nature::$nature)?].first().copied(),)+
                };
                its == Some(nature)
            }
        }

        /// The names of all steps.
        #[cfg(test)]
        pub(crate) const NAMES: &[&str] = &[$($name,)+];

        /// Lists the crash points of a step, in order. At each one, a change has been made but not
        /// yet journaled.
        #[must_use]
        pub fn points(step: &str) -> &'static [&'static str] {
            match step {
                $($name => &$points,)+
                _ => &[],
            }
        }

        impl fmt::Display for Action {
            #[allow(unused_variables, reason = "the words do not name every field")]
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Action::$action $({ $($field),+ })? => write!(f, $words $(, $argument)*),)+
                }
            }
        }
    };
}

actions! {
    /// Create a directory if it is missing.
    #[non_exhaustive]
    EnsureDirectory {
        /// The directory.
        path: PathBuf,
    } = "ensure-directory" ["made"]: "create directory {}", path.display();

    /// Load the DRBD module with its helper program.
    #[non_exhaustive]
    LoadModule {
        /// The program that the kernel will call.
        helper: PathBuf,
    } = "load-module" ["loaded"]: "load module drbd with usermode_helper={}", helper.display();

    /// Remove DRBD's metadata from a disk.
    #[non_exhaustive]
    WipeMetadata {
        /// The volume.
        volume: u16,
        /// The disk, as named in drbd.conf.
        disk: PathBuf,
    } = "wipe-metadata" ["wiped"]: "remove DRBD's metadata from {}", disk.display();

    /// Delete this node's records about the store; a copy of them is kept.
    RecordWiped = "record-wiped" ["kept", "ledger"]: "delete this node's records about the store";

    /// Set DRBD's usermode helper.
    #[non_exhaustive]
    SetHelper {
        /// The program.
        helper: PathBuf,
    } = "set-helper" ["set"]: "set DRBD's usermode helper to {}", helper.display();

    /// Record the resource as adopted.
    #[non_exhaustive]
    RecordAdopted {
        /// The program that the kernel called before.
        helper_before: Option<String>,
    } = "record-adopted" ["ledger"]: "record the resource as adopted";

    /// Record that other tools run the resource from now on, and leave the files that they expect.
    RecordHandedBack = "record-handed-back" ["ledger"]: "record the resource as handed back";

    /// Destroy the contents of a disk and create one partition on it.
    #[non_exhaustive]
    Partition {
        /// The volume.
        volume: u16,
        /// The whole disk.
        disk: PathBuf,
        /// The partition that drbd.conf names.
        partition: PathBuf,
    } = "partition" ["partitioned"]:
        "create {} as the only partition of {}, and destroy the disk's data", partition.display(), disk.display();

    /// Enlarge a partition to the maximum at its place, while it is in use.
    #[non_exhaustive]
    GrowPartition {
        /// The volume.
        volume: u16,
        /// The whole disk.
        disk: PathBuf,
        /// The partition's number.
        number: u32,
        /// The new size, in bytes.
        to: u64,
    } = "grow-partition" ["grown"]: "grow partition {number} of {} to {}", disk.display(), human::bytes(*to);

    /// Move DRBD's metadata to the end of a disk that was grown while it was not attached.
    #[non_exhaustive]
    MoveMetadata {
        /// The volume.
        volume: u16,
        /// The backing device.
        disk: PathBuf,
        /// Its size when the metadata was written, in bytes.
        from: u64,
    } = "move-metadata" ["moved"]:
        "move DRBD's metadata to the end of {} (previously {})", disk.display(), human::bytes(*from);

    /// Make DRBD use the new size of both disks.
    #[non_exhaustive]
    GrowDevice {
        /// The volume.
        volume: u16,
        /// Its device.
        device: PathBuf,
    } = "grow-device" ["resized"]: "grow {} to the size of the smaller disk", device.display();

    /// Grow the mounted file system to the size of its device.
    #[non_exhaustive]
    GrowStore {
        /// The mount point.
        target: PathBuf,
    } = "grow-store" ["resized"]: "grow the file system on {}", target.display();

    /// Write DRBD metadata to a blank backing device.
    #[non_exhaustive]
    CreateMetadata {
        /// The volume.
        volume: u16,
        /// The backing device.
        disk: PathBuf,
    } = "create-metadata" ["created"]: "create DRBD metadata on {} (volume {volume})", disk.display();

    /// Mark everything that the failed Primary may have been writing as out of sync.
    #[non_exhaustive]
    ApplyActivityLog {
        /// The volume.
        volume: u16,
        /// The backing device.
        disk: PathBuf,
    } = "apply-activity-log" ["applied"]: "apply the activity log on {} (volume {volume})", disk.display();

    /// Configure the resource and attach its disks.
    Attach = "attach" ["request"]: "configure the resource and attach its disks";

    /// Configure the connections.
    Connect = "connect" ["request"] Connects: "connect to the other nodes";

    /// Close connections, so that a node that returns cannot connect in the middle of the
    /// operation.
    #[non_exhaustive]
    Disconnect {
        /// The nodes at their other ends.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        from: Vec<String>,
    } = "disconnect" ["disconnected"]:
        "disconnect from {} to prevent a reconnect during the operation", named(from);

    /// Wait for connections to the other nodes; finding none is fine.
    Settle = "settle" []: "wait for the peers to connect (optional)";

    /// Remove the resource from the kernel.
    TakeDown = "take-down" ["down", "ledger"]: "take the resource down";

    /// Make this node's disk the source of the first sync, and this node Primary.
    InitializeFromHere = "initialize-from-here" ["ledger", "promoted"]:
        "become Primary and the source of the initial sync";

    /// Declare new replicas identical, because all of them were zeroed.
    SkipInitialSync = "skip-initial-sync" ["ledger", "skipped"]:
        "declare the zeroed replicas in sync";

    /// Wait until all replicas are identical.
    AwaitSync = "await-sync" []: "wait until all replicas are in sync";

    /// Create a Btrfs file system on the device.
    #[non_exhaustive]
    MakeFilesystem {
        /// The device.
        device: PathBuf,
        /// The size of a metadata node in bytes, if it is not the default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node_size: Option<u32>,
        /// The device was zeroed, and need not be discarded.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        zeroed: bool,
    } = "make-filesystem" ["made", "ledger"]: "create a Btrfs file system on {}", device.display();

    /// Become Primary with the consent of all nodes that have a replica.
    Promote = "promote" ["promoted"]: "become Primary";

    /// Become Primary if DRBD's quorum allows it: that is the evidence that no other node can
    /// write.
    PromoteQuorate = "promote-quorate" ["promoted"]: "become Primary if DRBD's quorum allows it";

    /// Become Primary with evidence that the nodes which cannot consent are off.
    #[non_exhaustive]
    PromoteFenced {
        /// Those nodes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        off: Vec<String>,
    } = "promote-fenced" ["marked", "promoted"] NeedsEvidence:
        "become Primary on the evidence that {}", are_off(off);

    /// Become Primary with evidence although DRBD has no quorum here, as after a cold start with
    /// one disk. DRBD considers the nodes that are off as outdated from then on. Only with local
    /// disks that are UpToDate.
    #[non_exhaustive]
    PromoteWithoutQuorum {
        /// Those nodes.
        off: Vec<String>,
    } = "promote-without-quorum" ["marked", "promoted"] NeedsEvidence:
        "become Primary without a quorum, on the evidence that {}", are_off(off);

    /// Become Primary with evidence, and declare data current that may be outdated.
    #[non_exhaustive]
    DeclareDataCurrent {
        /// Who accepts the loss, and why.
        accepted: Attestation,
        /// The nodes that are confirmed off.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        off: Vec<String>,
    } = "declare-data-current" ["marked", "ledger", "promoted"] NeedsEvidence:
        "become Primary on evidence, DECLARING LOCAL DATA CURRENT; loss accepted by {accepted}";

    /// Become Primary with evidence, against the kernel's fencing policy.
    #[non_exhaustive]
    PromoteUnfenced {
        /// Who accepts it, and why.
        accepted: Attestation,
        /// The nodes that are confirmed off.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        off: Vec<String>,
    } = "promote-unfenced" ["marked", "promoted"] NeedsEvidence:
        "become Primary on evidence, AGAINST DRBD's FENCING POLICY; accepted by {accepted}";

    /// Kill the containers, and make the writes fail that the kernel suspended when the peer
    /// failed: detach the local disk, stop connecting to the failed nodes, then resume I/O. Every
    /// process that waits for such a write is killed before the first write is answered, so no
    /// process is told that its data was written.
    #[non_exhaustive]
    FailHeldWrites {
        /// Who accepts it, and why.
        accepted: Attestation,
    } = "fail-held-writes" ["killed", "detached", "disconnected", "resumed"]:
        "kill the containers, then fail the suspended writes; accepted by {accepted}";

    /// Kill the containers and become Secondary although the store is in use: every read and write
    /// of it fails from then on. For a node without quorum, whose writes fail or wait in any case.
    #[non_exhaustive]
    CutOff {
        /// Who accepts it, and why.
        accepted: Attestation,
    } = "cut-off" ["killed", "demoted"]:
        "kill the containers, then become Secondary although the store is in use; accepted by {accepted}";

    /// Become Secondary.
    Demote = "demote" ["demoted"]: "become Secondary";

    /// Wait until the active node has released the store.
    #[non_exhaustive]
    AwaitPeerSecondary {
        /// The node.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        node: String,
    } = "await-peer-secondary" [] AwaitsPeer: "ready to take over: wait until {node} has released the store";

    /// Wait until the peer has taken the store.
    #[non_exhaustive]
    AwaitPeerPrimary {
        /// The node.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        node: String,
    } = "await-peer-primary" [] AwaitsPeer: "wait until {node} has taken the store";

    /// Mount the store.
    #[non_exhaustive]
    Mount {
        /// The device.
        device: PathBuf,
        /// The mount point.
        target: PathBuf,
    } = "mount" ["mounted"]: "mount {} at {}", device.display(), target.display();

    /// Unmount the store, never lazily.
    #[non_exhaustive]
    Unmount {
        /// The mount point.
        target: PathBuf,
    } = "unmount" ["unmounted"]: "unmount {}", target.display();

    /// Check that the mounted store is the recorded one, is Btrfs, and is writable.
    VerifyStore = "verify-store" []: "check that the store is the recorded Btrfs and writable";

    /// Write the next epoch, with this node as owner, into the store and the ledger.
    #[non_exhaustive]
    Claim {
        /// Without the consent of the previously active node.
        takeover: bool,
    } = "claim" ["store", "ledger"]: "record this node as owner in {}", if *takeover {
        "a new epoch"
    } else {
        "the next epoch"
    };

    /// Load every container's configuration before the first is started.
    CheckContainers = "check-containers" []: "load every container's configuration";

    /// Start a container and wait until it runs.
    #[non_exhaustive]
    StartContainer {
        /// Its name.
        name: String,
    } = "start-container" ["started"]: "start container {name}";

    /// Wait until a container passes its health check.
    #[non_exhaustive]
    AwaitReady {
        /// Its name.
        name: String,
    } = "await-ready" []: "wait until container {name} is healthy";

    /// Wait for a container's `start_delay`.
    #[non_exhaustive]
    AwaitStartDelay {
        /// Its name.
        name: String,
    } = "await-start-delay" []: "wait for the start delay of container {name}";

    /// Announce a container's addresses on the network.
    #[non_exhaustive]
    Announce {
        /// Its name.
        name: String,
    } = "announce" ["announced"]: "announce the addresses of container {name}";

    /// Shut a container down; kill it after the deadline.
    #[non_exhaustive]
    StopContainer {
        /// Its name.
        name: String,
    } = "stop-container" ["stopped"]: "stop container {name}";

    /// Check that nothing of a container is left running.
    #[non_exhaustive]
    VerifyGone {
        /// Its name.
        name: String,
    } = "verify-gone" []: "verify that container {name} has exited";

    /// Write the store's subvolumes to files in a directory, as Btrfs streams: become Primary while
    /// disconnected, mount, read, unmount, become Secondary. This is one action, so that nothing
    /// else can happen while the node is Primary.
    #[non_exhaustive]
    KeepAside {
        /// The directory.
        into: PathBuf,
        /// Who gives the data up, and why.
        accepted: Attestation,
    } = "keep-aside" ["promoted", "mounted", "sent", "unmounted", "demoted", "recorded"]:
        "save this node's changes in {}: become Primary while disconnected, read the store, become Secondary; \
        accepted by {accepted}",
        into.display();

    /// Resync the out-of-sync blocks from a peer.
    #[non_exhaustive]
    Resync {
        /// The sync source.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        from: String,
    } = "resync" ["disconnected", "request"] Connects:
        "resync the out-of-sync blocks from {from} (in full if DRBD has not marked them)";

    /// Send another node the data that it has not confirmed, while this node is active.
    #[non_exhaustive]
    ResyncPeer {
        /// The node.
        node: String,
    } = "resync-peer" ["request"]: "send {node} the data that it has not confirmed";

    /// Resume writes that were suspended because a node failed, with evidence that it is off.
    #[non_exhaustive]
    ResumeIo {
        /// The nodes that are confirmed off.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        off: Vec<String>,
    } = "resume-io" ["resumed"] NeedsEvidence:
        "resume I/O, on the evidence that {}", are_off(off);

    /// Record a changed placement in the mounted store.
    RecordPlacement = "record-placement" ["store"]: "record the current placement in the store";

    /// Apply the settings of drbd.conf to the running resource.
    #[non_exhaustive]
    Adjust {
        /// The names of the settings that differ.
        settings: Vec<String>,
    } = "adjust" ["request"]: "apply drbd.conf to the kernel: {}", settings.join(", ");

    /// Connect as the node whose changes are discarded.
    ConnectDiscarding = "connect-discarding" ["request"] Connects:
        "connect, and DISCARD this node's changes since the split";

    /// Wait for the node whose changes are discarded, and connect again if DRBD detects the split
    /// brain first; finding no node is fine.
    AwaitVictim = "await-victim" [] Connects:
        "connect, and wait until the peer has discarded its changes";

    /// Take a read-only snapshot of a container in the store.
    #[non_exhaustive]
    Snapshot {
        /// The container.
        container: String,
        /// The snapshot's name.
        name: String,
        /// Leaves the slow removal of others' files from the snapshot to [`Action::CleanUpRollback`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        defers_trim: bool,
    } = "snapshot" ["taken", "recorded"]: "take snapshot {name} of container {container}";

    /// Create a new container from a snapshot.
    #[non_exhaustive]
    RestoreSnapshot {
        /// The container that the snapshot was taken of.
        container: String,
        /// The snapshot's name.
        name: String,
        /// The new container's name.
        into: String,
    } = "restore-snapshot" ["copied"]:
        "create container {into} from snapshot {name} of {container}";

    /// Delete a snapshot.
    #[non_exhaustive]
    DeleteSnapshot {
        /// The container that the snapshot was taken of.
        container: String,
        /// The snapshot's name.
        name: String,
    } = "delete-snapshot" ["deleted", "forgotten"]: "delete snapshot {name} of container {container}";

    /// Record that this node is no longer active.
    RecordReleased = "record-released" ["ledger"] OnlyRecords: "record that this node is no longer active";

    /// Record a peer as the owner in the next epoch.
    #[non_exhaustive]
    RecordPeerOwns {
        /// The node.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        node: String,
    } = "record-peer-owns" ["ledger"] OnlyRecords: "record {node} as owner in the next epoch";

    /// Record what is known about the local data.
    RecordSeen = "record-seen" [] OnlyRecords: "record the state of the local replica";
    /// Record in the store that a container must stay stopped.
    #[non_exhaustive]
    KeepStopped {
        /// Its name.
        name: String,
        /// A move to another store is still to start it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        for_move: bool,
    } = "keep-stopped" ["store"]: "record that container {name} stays stopped";
    /// Revert [`Action::KeepStopped`].
    #[non_exhaustive]
    AllowStart {
        /// Its name.
        name: String,
    } = "allow-start" ["store"]: "record that container {name} should run";
    /// Copy what [`Action::RollBack`] will put in place, while the container may still run.
    #[non_exhaustive]
    PrepareRollback {
        /// The container.
        container: String,
        /// The snapshot's name.
        name: String,
    } = "prepare-rollback" ["copied"]: "prepare a copy of snapshot {name} of container {container}";
    /// Delete what a rollback has replaced, or has prepared in vain.
    #[non_exhaustive]
    CleanUpRollback {
        /// The container.
        container: String,
    } = "clean-up-rollback" ["deleted"]: "delete the working files of the rollback of container {container}";
    /// Replace a stopped container's root file system, configuration and mounted data with a snapshot's.
    #[non_exhaustive]
    RollBack {
        /// The container.
        container: String,
        /// The snapshot's name.
        name: String,
    } = "roll-back" ["exchanged", "configured"]: "roll container {container} back to snapshot {name}";
    /// Delete a stopped container's directory.
    #[non_exhaustive]
    DeleteContainer {
        /// Its name.
        name: String,
        /// Who gives the data up, and why.
        accepted: Attestation,
    } = "delete-container" ["renamed", "deleted"]: "DELETE container {name}; accepted by {accepted}";
    /// Run the placement's `activate` hook.
    ActivateHook = "activate-hook" ["ran"]: "run the activate hook";
    /// Run the placement's `deactivate` hook. Its failure never fails an operation.
    DeactivateHook = "deactivate-hook" ["ran"]: "run the deactivate hook";
}

/// The step of a node that waits to take over.
pub const AWAITS_RELEASE: &str = "await-peer-secondary";
/// The step of a node that has released the store.
pub const AWAITS_TAKER: &str = "await-peer-primary";

/// The steps of a move that make both copies identical before anything stops.
pub const RESYNCS: [&str; 2] = ["resync", "resync-peer"];

/// Journals of versions that knew only two nodes name none.
fn named(nodes: &[impl AsRef<str>]) -> String {
    match nodes {
        [] => "the peer".to_owned(),
        nodes => listed(nodes),
    }
}

/// `node1 is off`, `node1 and node2 are off`.
pub fn are_off(nodes: &[impl AsRef<str>]) -> String {
    let are = if nodes.len() > 1 { "are" } else { "is" };
    format!("{} {are} off", named(nodes))
}

impl Action {
    /// [`Action::CutOff`], for a forced stop, which has no plan.
    #[must_use]
    pub fn cut_off(accepted: Attestation) -> Self {
        Action::CutOff { accepted }
    }

    /// [`Action::FailHeldWrites`], for a forced stop, which has no plan.
    #[must_use]
    pub fn fail_held_writes(accepted: Attestation) -> Self {
        Action::FailHeldWrites { accepted }
    }

    /// Whether it needs evidence that other nodes are off, because it does not wait for their
    /// consent.
    #[must_use]
    pub fn needs_evidence(&self) -> bool {
        self.is(Nature::NeedsEvidence)
    }

    /// Whether it only records what has happened: an operation that has reached it is finished.
    pub fn only_records(&self) -> bool {
        self.is(Nature::OnlyRecords)
    }

    /// Whether it asks the kernel to connect to other nodes.
    pub(crate) fn connects(&self) -> bool {
        self.is(Nature::Connects)
    }

    /// Whether it only waits for something that is done on another node.
    pub(crate) fn awaits_peer(&self) -> bool {
        self.is(Nature::AwaitsPeer)
    }

    /// Returns the container that this action starts, stops, announces or waits for.
    #[must_use]
    pub fn container(&self) -> Option<&str> {
        match self {
            Action::StartContainer { name }
            | Action::Announce { name }
            | Action::AwaitReady { name }
            | Action::AwaitStartDelay { name }
            | Action::StopContainer { name }
            | Action::VerifyGone { name } => Some(name),
            _ => None,
        }
    }

    /// Lists the action's crash points; see [`points`].
    #[must_use]
    pub fn points(&self) -> &'static [&'static str] {
        points(self.name())
    }
}
