//! The stable codes of findings, and their meanings.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! codes {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal,)*) => {
        /// Stable names of findings. `Display` and JSON use the same kebab-case
        /// word.
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[non_exhaustive]
        pub enum Code {
            $($(#[doc = $doc])* #[serde(rename = $text)] $name,)*
        }

        impl Code {
            /// Every code this version knows.
            pub const ALL: &'static [Code] = &[$(Code::$name),*];

            /// The name in JSON and in messages.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Code::$name => $text,)* }
            }

            /// Its meaning, as a sentence.
            #[must_use]
            pub fn meaning(self) -> &'static str {
                match self { $(Code::$name => concat!($($doc),*).trim_ascii(),)* }
            }
        }
    };
}

// Add new codes at the end: released ones keep their discriminants and order.
codes! {
    /// This host is not one of the resource's nodes in the placement file.
    NodeNotInPlacement = "node-not-in-placement",
    /// The operation needs a replica, and this node is a diskless tiebreaker.
    NoDisk = "no-disk",
    /// The placement differs from that of the peer, or of the last active node.
    PlacementDiffers = "placement-differs",
    /// drbd.conf and the placement file disagree.
    PlacementDisagreesWithDrbdConf = "placement-disagrees-with-drbd-conf",
    /// drbd.conf cannot be read or parsed.
    DrbdConfUnusable = "drbd-conf-unusable",
    /// drbd.conf has no such resource.
    DrbdConfNoResource = "drbd-conf-no-resource",
    /// drbd.conf has no `on` section for this host.
    DrbdConfNoSuchNode = "drbd-conf-no-such-node",
    /// drbd.conf contains something that is accepted but should be changed.
    DrbdConfAdvice = "drbd-conf-advice",
    /// drbd.conf allows two Primaries, or allows DRBD or other programs to
    /// promote.
    DrbdConfPromotes = "drbd-conf-promotes",
    /// DRBD 9 metadata with room for only one peer: the activity log may lack
    /// writes of a new Primary.
    ActivityLogMayBeSkipped = "activity-log-may-be-skipped",
    /// The caller is not root.
    NotPrivileged = "not-privileged",
    /// The DRBD module is not loaded.
    ModuleNotLoaded = "module-not-loaded",
    /// The loaded module uses another usermode helper.
    ModuleHelperDiffers = "module-helper-differs",
    /// A needed file or program is missing.
    ProgramMissing = "program-missing",
    /// The resource is not configured in the kernel.
    ResourceDown = "resource-down",
    /// The running resource does not match drbd.conf.
    ResourceDiffers = "resource-differs",
    /// No DRBD metadata on the backing device.
    MetadataMissing = "metadata-missing",
    /// The backing device contains data that would be destroyed.
    DiskNotBlank = "disk-not-blank",
    /// The backing device cannot be opened.
    DiskUnusable = "disk-unusable",
    /// The node's own disk is not UpToDate.
    DiskNotUpToDate = "disk-not-up-to-date",
    /// A peer is unreachable over ssh.
    NodeNotReached = "node-not-reached",
    /// The clocks of two nodes are minutes or more apart.
    ClocksDiffer = "clocks-differ",
    /// No connection to the peer.
    NotConnected = "not-connected",
    /// The connection is StandAlone: the nodes may have diverged.
    SplitBrainSuspected = "split-brain-suspected",
    /// DRBD has detected a split brain: both nodes have written independently.
    SplitBrain = "split-brain",
    /// No directory was given for the data that would be discarded.
    NothingKept = "nothing-kept",
    /// The peer is connected, so it must not be taken over without its consent.
    PeerConnected = "peer-connected",
    /// The peer is Primary.
    PeerPrimary = "peer-primary",
    /// The peer is not Primary, so there is nothing to hand over.
    PeerNotPrimary = "peer-not-primary",
    /// The peer's disk is not UpToDate.
    PeerDiskNotUpToDate = "peer-disk-not-up-to-date",
    /// Two replicas differ although both count as UpToDate.
    OutOfSync = "out-of-sync",
    /// The switchover target is not waiting in a handover.
    PeerNotArmed = "peer-not-armed",
    /// A resync or a verify is running.
    ResyncRunning = "resync-running",
    /// I/O is suspended; a mount would hang.
    IoSuspended = "io-suspended",
    /// This node is Primary, but is not the recorded owner.
    PrimaryWithoutRecord = "primary-without-record",
    /// This node is not Primary.
    NotPrimary = "not-primary",
    /// The resource is in use on this node.
    Serving = "serving",
    /// The disks are not both new, so a first initialization would destroy
    /// data.
    NotDayZero = "not-day-zero",
    /// The mount point does not exist or is not a directory.
    MountPointMissing = "mount-point-missing",
    /// The mount point has entries that the mount would hide.
    MountPointNotEmpty = "mount-point-not-empty",
    /// Another file system is mounted at the mount point.
    MountPointOccupied = "mount-point-occupied",
    /// The store is also mounted at another place.
    StoreMountedElsewhere = "store-mounted-elsewhere",
    /// The store is mounted read-only.
    StoreReadOnly = "store-read-only",
    /// The store is not mounted.
    StoreNotMounted = "store-not-mounted",
    /// The store is full.
    StoreFull = "store-full",
    /// drbd.conf has a setting that the DRBD of this node does not know.
    NotOfRelease = "not-of-release",
    /// drbd.conf gives this node an address that this host does not have.
    AddressNotHere = "address-not-here",
    /// A file or state that must be checked exists but cannot be read.
    CannotBeRead = "cannot-be-read",
    /// I/O of another store is suspended on this node, which can block any Btrfs mount.
    OtherStoreHeld = "other-store-held",
    /// The store's device has had errors.
    StoreErrors = "store-errors",
    /// The lxcpath is not on Btrfs.
    NotBtrfs = "not-btrfs",
    /// This is not the recorded store: its file system id differs.
    StoreIdDiffers = "store-id-differs",
    /// A process outside the containers keeps the mount busy.
    MountHeld = "mount-held",
    /// A container of the placement does not exist.
    ContainerMissing = "container-missing",
    /// A container in the store is not in the placement.
    ContainerNotPlaced = "container-not-placed",
    /// A container's configuration cannot be loaded or lacks something, or its files expose the host.
    ContainerConfig = "container-config",
    /// Another program would start a container at boot.
    ContainerAutostart = "container-autostart",
    /// A container is neither running nor stopped.
    ContainerState = "container-state",
    /// The container already exists.
    ContainerExists = "container-exists",
    /// Two containers would have the same address.
    ContainerAddress = "container-address",
    /// No snapshot of this name.
    SnapshotMissing = "snapshot-missing",
    /// A snapshot with this name exists.
    SnapshotExists = "snapshot-exists",
    /// This name is not allowed.
    BadName = "bad-name",
    /// The node is in maintenance: no resource is started there.
    Maintenance = "maintenance",
    /// Automatic failover is enabled: `failover-agent` controls the resource.
    AgentDecides = "agent-decides",
    /// `failover-agent` refused the request.
    AgentRefuses = "agent-refuses",
    /// Pacemaker manages the resource.
    PacemakerDecides = "pacemaker-decides",
    /// Another program holds the watchdog that `failover-agent` needs.
    WatchdogHeld = "watchdog-held",
    /// The placement selects the quorum engine, but drbd.conf has no safe quorum setting.
    QuorumOff = "quorum-off",
    /// A single node or link failure would leave no partition with quorum.
    NoTieBreaker = "no-tie-breaker",
    /// drbd.conf has settings that conflict with the quorum engine.
    QuorumSettings = "quorum-settings",
    /// This node has no quorum, so DRBD allows no writes.
    NoQuorum = "no-quorum",
    /// The resource has no active node.
    NobodyServes = "nobody-serves",
    /// A bridge is missing.
    BridgeMissing = "bridge-missing",
    /// The recorded owner is the peer.
    OwnedByPeer = "owned-by-peer",
    /// The peer is unreachable and may have taken over.
    AskThePeer = "ask-the-peer",
    /// Nothing shows that the local data was up to date when the connection was
    /// lost.
    DataMayBeStale = "data-may-be-stale",
    /// When the local data was last known to be up to date.
    DataSeenCurrent = "data-seen-current",
    /// The peer may have acknowledged writes after the local data was last
    /// known to be up to date.
    FreshnessNotProved = "freshness-not-proved",
    /// The connection returned after the peer was confirmed off.
    LinkCameBack = "link-came-back",
    /// Acknowledged writes are not guaranteed to be on both disks.
    WeakPromise = "weak-promise",
    /// The placement has no method to fence the peer.
    NoFenceMethod = "no-fence-method",
    /// The only proof that the peer is off is an operator's attestation.
    AttestedOnly = "attested-only",
    /// The peer was not known to be off before fencing, so it may have been active until then.
    PeerWasPowered = "peer-was-powered",
    /// An earlier operation was interrupted.
    OperationOpen = "operation-open",
    /// The journal has lines that cannot be read.
    JournalDamaged = "journal-damaged",
    /// The resource was handed back to other tools.
    HandedBack = "handed-back",
    /// The kernel has resources that are not in the placement.
    OtherResources = "other-resources",
    /// A line of fstab mounts the store at boot.
    FstabAutomount = "fstab-automount",
    /// An enabled systemd unit mounts the store at boot.
    MountUnit = "mount-unit",
    /// The start script or a unit of drbd-utils is enabled.
    DrbdService = "drbd-service",
    /// Pacemaker or Corosync is enabled.
    Pacemaker = "pacemaker",
    /// drbd-reactor is enabled, or has a promoter for the resource.
    DrbdReactor = "drbd-reactor",
    /// An enabled LXC unit starts containers at boot.
    LxcService = "lxc-service",
    /// Nothing brings the resources up when this node boots.
    NotAtBoot = "not-at-boot",
    /// LXC's own bridge is created at boot.
    LxcNet = "lxc-net",
    /// The disks offer no more space than is used.
    NothingToGrow = "nothing-to-grow",
    /// The peer's disk offers no more space than is used.
    PeerDiskSmaller = "peer-disk-smaller",
    /// The store would still be smaller than the minimum size of the file
    /// system.
    StoreTooSmall = "store-too-small",
    /// A partition cannot be grown.
    PartitionNotGrowable = "partition-not-growable",
    /// There is nothing to do.
    NothingToDo = "nothing-to-do",
    /// The backing device does not hold the data that its DRBD metadata describes.
    DiskDataMismatch = "disk-data-mismatch",
    /// Another volume of the resource is in use, and would not move with the store.
    VolumeNotPlaced = "volume-not-placed",
    /// The kernel of this node would reject a mount option.
    MountOptionRejected = "mount-option-rejected",
    /// A block copy of the store is mounted on this node.
    StoreCopyMounted = "store-copy-mounted",
    /// A container needs something that this host does not provide.
    RequirementMissing = "requirement-missing",
    /// The state directory is not writable, or has no reserved space.
    StateDirUnusable = "state-dir-unusable",
    /// The fence device does not answer, rejects the login, or reports a running node as off.
    FenceDeviceUnusable = "fence-device-unusable",
    /// A client network is down, has no carrier, or its gateway does not answer.
    ClientNetworkDown = "client-network-down",
    /// `failover-agent` runs with a placement other than the current file.
    AgentPlacementStale = "agent-placement-stale",
    /// `shared-secret` or `cram-hmac-alg` differs between two nodes, so they could not reconnect.
    SharedSecretDiffers = "shared-secret-differs",
    /// The operation would destroy data, and `--erase` was not given.
    ConsentMissing = "consent-missing",
    /// A device is too small for the store or its metadata.
    DiskTooSmall = "disk-too-small",
    /// A node was unreachable during a configuration change, and has not caught up.
    NodeBehind = "node-behind",
    /// An online verify needs `verify-alg` in drbd.conf.
    NoVerifyAlg = "no-verify-alg",
    /// A verify or scrub of the store is already running.
    CheckRunning = "check-running",
    /// `[resource.automatic]` and drbd.conf do not allow a safe automatic failover.
    AgentSettings = "agent-settings",
    /// Another container or the host uses data that would be deleted or replaced.
    ContainerDataInUse = "container-data-in-use",
    /// A node has another version of a password, certificate or settings file, and keeps it.
    FileDiffers = "file-differs",
    /// The etcd member or login on another machine cannot be set up.
    MachineUnusable = "machine-unusable",
    /// An interface of a running container has left its bridge, or has disappeared.
    InterfaceDetached = "interface-detached",
    /// `failover-agent` reports a risk that does not prevent a failover yet.
    AgentWarns = "agent-warns",
    /// A container has a writable mount whose data would stay on its node in a switchover.
    MountOutsideStore = "mount-outside-store",
    /// A container has used 90 % of its disk limit or more.
    QuotaFull = "quota-full",
    /// Btrfs has no valid usage figures, so the disk limits may not hold until its rescan ends.
    QuotaNotCounted = "quota-not-counted",
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_codes_keep_their_discriminants() {
        assert_eq!(Code::AgentSettings as usize, 116, "the last code of 0.2.1");
    }
}
