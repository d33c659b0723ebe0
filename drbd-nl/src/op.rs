//! The changes that DRBD can be asked for: [`Operation`].

use crate::dialect::{Dialect, Release};
use crate::model::{
    AddressPair, ConnectionRef, DeviceOptions, DiskOptions, InvalidateOptions,
    InvalidatePeerOptions, MetaDisk, Minor, NetOptions, NewUuidOptions, NodeId, PeerDeviceOptions,
    PeerDeviceRef, Rejected, ResizeOptions, ResourceName, ResourceOptions, Setting,
    SuspendIoOptions, Text, VerifyOptions, VolumeNumber,
};
use std::fmt;
use std::path::PathBuf;

/// A change to DRBD's configuration or state, which can be run, printed, compared or stored.
///
/// An operation means the same on both kernels where possible. What a kernel does not have is
/// refused before anything is sent ([`ErrorKind::Unsupported`](crate::ErrorKind)).
///
/// There is no "force". drbdsetup's `--force` on promotion stands for three different decisions
/// with different costs, so there are three operations:
/// [`InitializeFromHere`](Self::InitializeFromHere),
/// [`DeclareDataCurrent`](Self::DeclareDataCurrent) and [`PromoteUnfenced`](Self::PromoteUnfenced).
/// The kernel does not distinguish them, but the reader of a plan or a journal can.
///
/// # Privileges
/// All need CAP_NET_ADMIN, and CAP_SYS_ADMIN in the initial user namespace.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub enum Operation {
    /// Creates a resource (on 8.4 with its only connection, not configured yet).
    ///
    /// [`Outcome::AlreadyThere`](crate::Outcome) when the name is taken; its settings are
    /// then left as they are.
    #[doc(alias = "drbdsetup new-resource")]
    NewResource {
        /// Its name.
        resource: ResourceName,
        /// This node's id; DRBD 9 needs one, 8.4 ignores it.
        node_id: Option<NodeId>,
        /// The initial settings; DRBD uses its defaults for the others.
        options: ResourceOptions,
    },
    /// Changes settings of a resource.
    #[doc(alias = "drbdsetup resource-options")]
    ChangeResourceOptions {
        /// The resource.
        resource: ResourceName,
        /// Whether settings that `options` does not name are kept or reset.
        base: Base,
        /// The settings to change.
        options: ResourceOptions,
    },
    /// Deletes a resource without volumes and connections.
    #[doc(alias = "drbdsetup del-resource")]
    DelResource {
        /// The resource.
        resource: ResourceName,
    },
    /// Creates a volume without a disk.
    ///
    /// [`Outcome::AlreadyThere`](crate::Outcome) when this minor already is this volume.
    #[doc(alias = "drbdsetup new-minor")]
    NewMinor {
        /// The resource.
        resource: ResourceName,
        /// Number of the volume.
        volume: VolumeNumber,
        /// Its minor.
        minor: Minor,
        /// Settings (DRBD 9 only).
        options: DeviceOptions,
    },
    /// Deletes a volume that has no disk attached (and, on 8.4, is not connected).
    #[doc(alias = "drbdsetup del-minor")]
    DelMinor {
        /// Its minor.
        minor: Minor,
    },
    /// Attaches a disk. Its activity log must have been applied if the node
    /// was lost as Primary ([`ErrorKind::MetadataUnclean`](crate::ErrorKind)).
    ///
    /// A second attach to the same minor is refused before it is sent when the kernel reports an
    /// attached disk: it corrupts the memory of DRBD 9.3.3.
    #[doc(alias = "drbdsetup attach")]
    Attach {
        /// The minor of the volume.
        minor: Minor,
        /// The absolute path of the backing device.
        backing_dev: PathBuf,
        /// Where its metadata is.
        meta_disk: MetaDisk,
        /// The initial settings; DRBD uses its defaults for the others.
        options: Box<DiskOptions>,
    },
    /// Changes settings of an attached disk.
    #[doc(alias = "drbdsetup disk-options")]
    ChangeDiskOptions {
        /// The minor of the volume.
        minor: Minor,
        /// Whether settings that `options` does not name are kept or reset.
        base: Base,
        /// The settings to change.
        options: Box<DiskOptions>,
    },
    /// Detaches the disk. Waits for I/O on it.
    #[doc(alias = "drbdsetup detach")]
    Detach {
        /// The minor of the volume.
        minor: Minor,
    },
    /// Detaches a disk that no longer answers.
    ///
    /// # Cost
    /// Gives up the I/O in flight. The disk may still carry it out later, without DRBD. Do not use
    /// the disk for anything else before that has ended.
    #[doc(alias = "drbdsetup detach --force")]
    DetachFailingIo {
        /// The minor of the volume.
        minor: Minor,
    },
    /// Detaches the disk permanently: from now on the volume is meant to have none (DRBD 9 only).
    #[doc(alias = "drbdsetup detach --diskless")]
    DetachForGood {
        /// The minor of the volume.
        minor: Minor,
    },
    /// Makes a device as large as its disks allow, or as requested; on both nodes when connected.
    /// The new part is resynced unless the caller guarantees that it is equal. Shrinking needs an
    /// explicit size.
    ///
    /// It is done when the device has the new size and that resync has begun, so [`wait_sync`](crate::Watcher::wait_sync)
    /// can follow. If the size stays, the outcome is `AlreadyThere`. On 8.4 that takes the connection's `timeout` if only
    /// the local disk has room, because the peer's answer is not reported. Without a connection, 8.4 keeps the size unless
    /// an option asks for a change.
    #[doc(alias = "drbdsetup resize")]
    Resize {
        /// The minor of the volume.
        minor: Minor,
        /// The new size, and whether the new part is resynced.
        options: ResizeOptions,
    },
    /// Declares the local data invalid: it is overwritten from a peer.
    ///
    /// # Cost
    /// **The local copy is gone** until the resync is done.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Drbd, Minor, Operation};
    /// use std::time::Duration;
    ///
    /// let invalidate = Operation::Invalidate { minor: Minor(0), options: Default::default() };
    /// Drbd::open()?.run(&invalidate, Duration::from_secs(30))?.done()?;
    /// # Ok::<(), drbd_nl::Error>(())
    /// ```
    #[doc(alias = "drbdsetup invalidate", alias = "drbdadm invalidate")]
    Invalidate {
        /// The minor of the volume.
        minor: Minor,
        /// The peer to resync from, and whether to resync everything (DRBD 9 only).
        options: InvalidateOptions,
    },
    /// Declares the local data Outdated: this node cannot become Primary until it was resynced.
    /// Refused while connected or Primary, and for an Inconsistent disk.
    #[doc(alias = "drbdsetup outdate")]
    Outdate {
        /// The minor of the volume.
        minor: Minor,
    },
    /// Makes a new data generation: peers that are not connected will be resynced. With
    /// `clear_bitmap` on new disks, there is no first sync.
    ///
    /// # Cost
    /// With `clear_bitmap`, differences between the two sides remain.
    #[doc(alias = "drbdsetup new-current-uuid")]
    NewCurrentUuid {
        /// The minor of the volume.
        minor: Minor,
        /// Whether to clear the bitmap or to force a resync.
        options: NewUuidOptions,
    },
    /// Freezes I/O: of the volume on 8.4, of its resource on DRBD 9. Writes wait.
    #[doc(alias = "drbdsetup suspend-io")]
    SuspendIo {
        /// The minor of the volume.
        minor: Minor,
        /// Whether to freeze the file system first (since DRBD 9.3).
        options: SuspendIoOptions,
    },
    /// Resumes I/O.
    #[doc(alias = "drbdsetup resume-io")]
    ResumeIo {
        /// The minor of the volume.
        minor: Minor,
    },
    /// Compares a volume with the peer's, block by block, online. Needs `verify-alg` and two UpToDate disks. Blocks that
    /// differ are marked out of sync, but not resynced.
    #[doc(alias = "drbdsetup verify")]
    Verify {
        /// The volume and the peer.
        peer_device: PeerDeviceRef,
        /// The range of sectors to compare.
        options: VerifyOptions,
    },
    /// Declares the peer's data invalid: it is overwritten from here.
    ///
    /// # Cost
    /// **The peer's copy is gone** until the resync is done.
    #[doc(alias = "drbdsetup invalidate-remote")]
    InvalidatePeer {
        /// The volume and the peer.
        peer_device: PeerDeviceRef,
        /// Whether to resync everything (DRBD 9 only).
        options: InvalidatePeerOptions,
    },
    /// Pauses the resync. [`Outcome::AlreadyThere`](crate::Outcome) when it is already paused here.
    #[doc(alias = "drbdsetup pause-sync")]
    PauseSync {
        /// The volume and the peer.
        peer_device: PeerDeviceRef,
    },
    /// Resumes the resync. [`Outcome::AlreadyThere`](crate::Outcome) when it is not paused here.
    #[doc(alias = "drbdsetup resume-sync")]
    ResumeSync {
        /// The volume and the peer.
        peer_device: PeerDeviceRef,
    },
    /// Connects to a peer: on 8.4 by CONNECT; on DRBD 9 by NEW_PEER and NEW_PATH where needed, then
    /// CONNECT.
    ///
    /// Returns when the connection is configured, not when the peer is reached (wait for that with
    /// a [`Watcher`](crate::Watcher)). [`Outcome::AlreadyThere`](crate::Outcome) when exactly this
    /// connection is configured already; its settings are then left as they are on 8.4. On DRBD 9 a
    /// connection that existed StandAlone gets the settings given here.
    ///
    /// # Examples
    ///
    /// DRBD 8.4 ignores the node id and the name; on DRBD 9, `drbdsetup show` prints them.
    /// `drbd-conf` builds this operation from drbd.conf.
    ///
    /// ```no_run
    /// use drbd_nl::{AddressPair, ConnectionRef, Drbd, NetOptions, NodeId, Operation};
    /// use std::time::Duration;
    ///
    /// let mut connection = ConnectionRef::only("r0".parse()?);
    /// connection.peer_node_id = Some(NodeId(1));
    /// connection.addresses = Some(AddressPair {
    ///     local: "ipv4:10.0.254.2:7788".parse()?,
    ///     remote: "ipv4:10.0.254.1:7788".parse()?,
    /// });
    /// let mut options = Box::new(NetOptions::new());
    /// // The peer has the same settings.
    /// for (name, value) in [("cram-hmac-alg", "sha1"), ("shared-secret", "lab"), ("ping-timeout", "30")] {
    ///     options.set(name, value)?;
    /// }
    /// let connect = Operation::Connect { connection, name: Some("node1".into()), options };
    /// Drbd::open()?.run(&connect, Duration::from_secs(30))?.done()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "drbdsetup connect", alias = "drbdadm connect")]
    Connect {
        /// The resource and the peer. The addresses are needed unless the connection exists
        /// (DRBD 9).
        connection: ConnectionRef,
        /// Name of the connection (DRBD 9 requires one; the peer's host name is usual).
        name: Option<Text>,
        /// The initial settings; DRBD uses its defaults for the others.
        options: Box<NetOptions>,
    },
    /// Connects like [`Connect`](Self::Connect), as the side that loses its changes after a split
    /// brain.
    ///
    /// # Cost
    /// **What was written here since the nodes were disconnected is lost** and overwritten from the
    /// peer. The kernel refuses this on a Primary.
    #[doc(alias = "drbdsetup connect --discard-my-data")]
    ConnectDiscardingLocalData {
        /// The resource and the peer.
        connection: ConnectionRef,
        /// Name of the connection (DRBD 9).
        name: Option<Text>,
        /// The initial settings; DRBD uses its defaults for the others.
        options: Box<NetOptions>,
    },
    /// Connects like [`Connect`](Self::Connect), only to test whether the data of the two sides is
    /// compatible: the connection is dropped before a resync.
    #[doc(alias = "drbdsetup connect --tentative")]
    ConnectTentatively {
        /// The resource and the peer.
        connection: ConnectionRef,
        /// Name of the connection (DRBD 9).
        name: Option<Text>,
        /// The initial settings; DRBD uses its defaults for the others.
        options: Box<NetOptions>,
    },
    /// Changes settings of a connection.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{Base, ConnectionRef, Drbd, NetOptions, Operation};
    /// use std::time::Duration;
    ///
    /// let mut options = Box::new(NetOptions::new());
    /// options.max_buffers = Some(8000);
    /// let connection = ConnectionRef::only("r0".parse()?);
    /// let change = Operation::ChangeNetOptions { connection, base: Base::Current, options };
    /// Drbd::open()?.run(&change, Duration::from_secs(30))?.done()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "drbdsetup net-options")]
    ChangeNetOptions {
        /// The connection.
        connection: ConnectionRef,
        /// Whether settings that `options` does not name are kept or reset.
        base: Base,
        /// The settings to change.
        options: Box<NetOptions>,
    },
    /// Disconnects: the connection becomes StandAlone. On 8.4 dumps no longer list it.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::{ConnectionRef, Drbd, Operation};
    /// use std::time::Duration;
    ///
    /// let connection = ConnectionRef::only("r0".parse()?);
    /// Drbd::open()?.run(&Operation::Disconnect { connection }, Duration::from_secs(30))?.done()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[doc(alias = "drbdsetup disconnect", alias = "drbdadm disconnect")]
    Disconnect {
        /// The connection.
        connection: ConnectionRef,
    },
    /// Disconnects without the peer's consent.
    ///
    /// # Cost
    /// The peer is not asked to mark its data outdated, and may continue as if it had the newest.
    #[doc(alias = "drbdsetup disconnect --force")]
    DisconnectUnilaterally {
        /// The connection.
        connection: ConnectionRef,
    },
    /// Disconnects and forgets the connection (on 8.4 the same as
    /// [`Disconnect`](Self::Disconnect)).
    #[doc(alias = "drbdsetup del-peer")]
    DelConnection {
        /// The connection.
        connection: ConnectionRef,
    },
    /// [`DelConnection`](Self::DelConnection) without the peer's consent, as
    /// [`DisconnectUnilaterally`](Self::DisconnectUnilaterally).
    #[doc(alias = "drbdsetup del-peer --force")]
    DelConnectionUnilaterally {
        /// The connection.
        connection: ConnectionRef,
    },
    /// Creates a connection, without a path (DRBD 9 only; [`Connect`](Self::Connect) creates it
    /// when
    /// needed).
    #[doc(alias = "drbdsetup new-peer")]
    NewPeer {
        /// The resource.
        resource: ResourceName,
        /// The peer's node id.
        peer_node_id: NodeId,
        /// Name of the connection.
        name: Text,
        /// The initial settings; DRBD uses its defaults for the others.
        options: Box<NetOptions>,
    },
    /// Adds a path to a connection (DRBD 9 only).
    #[doc(alias = "drbdsetup new-path")]
    NewPath {
        /// The resource.
        resource: ResourceName,
        /// The peer's node id.
        peer_node_id: NodeId,
        /// The local and the remote address of the path.
        addresses: AddressPair,
    },
    /// Removes a path of a connection (DRBD 9 only).
    #[doc(alias = "drbdsetup del-path")]
    DelPath {
        /// The resource.
        resource: ResourceName,
        /// The peer's node id.
        peer_node_id: NodeId,
        /// The local and the remote address of the path.
        addresses: AddressPair,
    },
    /// Changes settings of a volume towards a peer (DRBD 9 only; on 8.4 they are
    /// in [`DiskOptions`]).
    #[doc(alias = "drbdsetup peer-device-options")]
    ChangePeerDeviceOptions {
        /// The resource.
        resource: ResourceName,
        /// The peer's node id.
        peer_node_id: NodeId,
        /// The volume.
        volume: VolumeNumber,
        /// Whether settings that `options` does not name are kept or reset.
        base: Base,
        /// The settings to change.
        options: PeerDeviceOptions,
    },
    /// Makes this node Primary, if DRBD agrees that its data is current and
    /// no peer is Primary.
    ///
    /// On 8.4 every volume is promoted in turn. If one is refused, the volumes promoted by this
    /// call are demoted again.
    Primary {
        /// The resource.
        resource: ResourceName,
    },
    /// Becomes Primary as the source of the first sync.
    ///
    /// # Cost
    /// Loses nothing on new disks, when no node has held data: the caller checks that with
    /// [`Resource::day_zero`](crate::Resource::day_zero). Otherwise this is the same as
    /// [`DeclareDataCurrent`](Self::DeclareDataCurrent).
    #[doc(alias = "drbdsetup primary --force")]
    InitializeFromHere {
        /// The resource.
        resource: ResourceName,
    },
    /// Becomes Primary by declaring the local data current although DRBD
    /// knows that it is not (`Outdated`, `Inconsistent`).
    ///
    /// # Cost
    /// **Everything that was acknowledged elsewhere since this data was current is lost.** Peers
    /// are overwritten when they return, or a split brain is found. An `Inconsistent` disk may hold
    /// a mixture of old and new blocks that was never a consistent state.
    #[doc(alias = "drbdsetup primary --force")]
    DeclareDataCurrent {
        /// The resource.
        resource: ResourceName,
    },
    /// Becomes Primary although the peer was not fenced.
    ///
    /// # Cost
    /// **If the peer is alive, both nodes serve: split brain.** What one of them acknowledges from
    /// then on will be lost.
    #[doc(alias = "drbdsetup primary --force")]
    PromoteUnfenced {
        /// The resource.
        resource: ResourceName,
    },
    /// Makes this node Secondary. Refused while a volume is open
    /// ([`ErrorKind::Busy`](crate::ErrorKind)).
    Secondary {
        /// The resource.
        resource: ResourceName,
    },
    /// Makes this node Secondary although volumes are open (DRBD 9 only).
    ///
    /// # Cost
    /// **Processes that have it open get I/O errors** until they close it, and lose what they had
    /// not synced. No promotion is possible until the last one has closed it. End these processes
    /// as well.
    #[doc(alias = "drbdsetup secondary --force")]
    DemoteFailingIo {
        /// The resource.
        resource: ResourceName,
    },
    /// Renames a resource (since DRBD 9.0.28).
    #[doc(alias = "drbdsetup rename-resource")]
    RenameResource {
        /// Its current name.
        resource: ResourceName,
        /// Its new name.
        new_name: ResourceName,
    },
    /// Frees the metadata slot of a peer that will not return, in every volume (DRBD 9 only).
    /// Refused
    /// while a connection to it exists.
    #[doc(alias = "drbdsetup forget-peer")]
    ForgetPeer {
        /// The resource.
        resource: ResourceName,
        /// The peer's node id.
        peer_node_id: NodeId,
    },
    /// Takes a whole resource down: demote, disconnect, detach, delete.
    ///
    /// Stops half way when a request is refused; the texts tell where.
    Down {
        /// The resource.
        resource: ResourceName,
    },
}

/// The base of a change of settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub enum Base {
    /// The current settings: settings that are not named stay as they are.
    #[default]
    Current,
    /// DRBD's defaults: settings that are not named are reset.
    Defaults,
}

impl Operation {
    /// The name of this operation: that of drbdsetup's command where there is one.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::NewResource { .. } => "new-resource",
            Self::ChangeResourceOptions { .. } => "resource-options",
            Self::DelResource { .. } => "del-resource",
            Self::NewMinor { .. } => "new-minor",
            Self::DelMinor { .. } => "del-minor",
            Self::Attach { .. } => "attach",
            Self::ChangeDiskOptions { .. } => "disk-options",
            Self::Detach { .. } => "detach",
            Self::Connect { .. } => "connect",
            Self::DetachFailingIo { .. } => "detach-failing-io",
            Self::DetachForGood { .. } => "detach-for-good",
            Self::Resize { .. } => "resize",
            Self::Invalidate { .. } => "invalidate",
            Self::Outdate { .. } => "outdate",
            Self::NewCurrentUuid { .. } => "new-current-uuid",
            Self::SuspendIo { .. } => "suspend-io",
            Self::ResumeIo { .. } => "resume-io",
            Self::Verify { .. } => "verify",
            Self::InvalidatePeer { .. } => "invalidate-remote",
            Self::PauseSync { .. } => "pause-sync",
            Self::ResumeSync { .. } => "resume-sync",
            Self::ConnectDiscardingLocalData { .. } => "connect-discarding-local-data",
            Self::ConnectTentatively { .. } => "connect-tentatively",
            Self::ChangeNetOptions { .. } => "net-options",
            Self::Disconnect { .. } => "disconnect",
            Self::DisconnectUnilaterally { .. } => "disconnect-unilaterally",
            Self::DelConnection { .. } => "del-connection",
            Self::DelConnectionUnilaterally { .. } => "del-connection-unilaterally",
            Self::NewPeer { .. } => "new-peer",
            Self::NewPath { .. } => "new-path",
            Self::DelPath { .. } => "del-path",
            Self::ChangePeerDeviceOptions { .. } => "peer-device-options",
            Self::Primary { .. } => "primary",
            Self::InitializeFromHere { .. } => "initialize-from-here",
            Self::DeclareDataCurrent { .. } => "declare-data-current",
            Self::PromoteUnfenced { .. } => "promote-unfenced",
            Self::Secondary { .. } => "secondary",
            Self::DemoteFailingIo { .. } => "demote-failing-io",
            Self::RenameResource { .. } => "rename-resource",
            Self::ForgetPeer { .. } => "forget-peer",
            Self::Down { .. } => "down",
        }
    }

    /// The object it is about, in words.
    #[must_use]
    pub fn target(&self) -> String {
        match self {
            Self::NewResource { resource, .. }
            | Self::ChangeResourceOptions { resource, .. }
            | Self::DelResource { resource }
            | Self::Primary { resource }
            | Self::InitializeFromHere { resource }
            | Self::DeclareDataCurrent { resource }
            | Self::PromoteUnfenced { resource }
            | Self::Secondary { resource }
            | Self::DemoteFailingIo { resource }
            | Self::Down { resource } => resource.to_string(),
            Self::NewMinor {
                resource,
                volume,
                minor,
                ..
            } => {
                format!("{resource}/{volume} minor {minor}")
            }
            Self::DelMinor { minor }
            | Self::ChangeDiskOptions { minor, .. }
            | Self::Detach { minor }
            | Self::DetachFailingIo { minor }
            | Self::DetachForGood { minor }
            | Self::Resize { minor, .. }
            | Self::Invalidate { minor, .. }
            | Self::Outdate { minor }
            | Self::NewCurrentUuid { minor, .. }
            | Self::SuspendIo { minor, .. }
            | Self::ResumeIo { minor } => format!("minor {minor}"),
            Self::Verify { peer_device, .. }
            | Self::InvalidatePeer { peer_device, .. }
            | Self::PauseSync { peer_device }
            | Self::ResumeSync { peer_device } => peer_device.to_string(),
            Self::RenameResource { resource, new_name } => format!("{resource} to {new_name}"),
            Self::ForgetPeer {
                resource,
                peer_node_id,
            } => format!("{resource} peer-node-id {peer_node_id}"),
            Self::Attach {
                minor,
                backing_dev,
                meta_disk,
                ..
            } => {
                let meta = match meta_disk {
                    MetaDisk::Internal => "internal".to_owned(),
                    MetaDisk::Flexible(path) => format!("{} flexible", path.display()),
                    MetaDisk::Indexed(path, index) => format!("{}[{index}]", path.display()),
                    MetaDisk::Other(path, index) => format!("{}[{index}]", path.display()),
                };
                format!(
                    "minor {minor} to {}, metadata {meta}",
                    backing_dev.display()
                )
            }
            Self::Connect { connection, .. }
            | Self::ConnectDiscardingLocalData { connection, .. }
            | Self::ConnectTentatively { connection, .. }
            | Self::ChangeNetOptions { connection, .. }
            | Self::Disconnect { connection }
            | Self::DisconnectUnilaterally { connection }
            | Self::DelConnection { connection }
            | Self::DelConnectionUnilaterally { connection } => connection.to_string(),
            Self::NewPeer {
                resource,
                peer_node_id,
                name,
                ..
            } => {
                format!("{resource} peer-node-id {peer_node_id} ({name})")
            }
            Self::NewPath {
                resource,
                peer_node_id,
                addresses,
            }
            | Self::DelPath {
                resource,
                peer_node_id,
                addresses,
            } => {
                format!("{resource} peer-node-id {peer_node_id} {addresses}")
            }
            Self::ChangePeerDeviceOptions {
                resource,
                peer_node_id,
                volume,
                ..
            } => {
                format!("{resource}/{volume} peer-node-id {peer_node_id}")
            }
        }
    }

    /// Whether it takes a resource, a volume, a disk or a connection away.
    #[must_use]
    pub fn removes(&self) -> bool {
        matches!(
            self,
            Self::Down { .. }
                | Self::DelResource { .. }
                | Self::DelMinor { .. }
                | Self::Detach { .. }
                | Self::DetachFailingIo { .. }
                | Self::DetachForGood { .. }
                | Self::Disconnect { .. }
                | Self::DisconnectUnilaterally { .. }
                | Self::DelConnection { .. }
                | Self::DelConnectionUnilaterally { .. }
                | Self::DelPath { .. }
        )
    }

    /// Tells whether a kernel accepts the settings of this operation, without asking it:
    /// [`Drbd::run`] refuses them in the same way before anything is sent.
    ///
    /// # Errors
    ///
    /// The first setting that this release does not have, or that is out of range.
    ///
    /// [`Drbd::run`]: crate::Drbd::run
    pub fn check(&self, dialect: Dialect, release: Option<Release>) -> Result<(), Rejected> {
        match self {
            Self::NewResource { options, .. } | Self::ChangeResourceOptions { options, .. } => {
                options.check(dialect, release)
            }
            Self::NewMinor { options, .. } => options.check(dialect, release),
            Self::Attach { options, .. } | Self::ChangeDiskOptions { options, .. } => {
                options.check(dialect, release)
            }
            Self::Connect { options, .. }
            | Self::ConnectDiscardingLocalData { options, .. }
            | Self::ConnectTentatively { options, .. }
            | Self::ChangeNetOptions { options, .. }
            | Self::NewPeer { options, .. } => options.check(dialect, release),
            Self::ChangePeerDeviceOptions { options, .. } => options.check(dialect, release),
            Self::Resize { options, .. } => options.check(dialect, release),
            Self::Verify { options, .. } => options.check(dialect, release),
            Self::NewCurrentUuid { options, .. } => options.check(dialect, release),
            Self::Invalidate { options, .. } => options.check(dialect, release),
            Self::InvalidatePeer { options, .. } => options.check(dialect, release),
            Self::SuspendIo { options, .. } => options.check(dialect, release),
            _ => Ok(()),
        }
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        // Settings to reset are shown without a value.
        macro_rules! list {
            ($name:ident, $options:expr) => {
                $name::INFO
                    .iter()
                    .filter_map(|info| match $options.setting(info.name)? {
                        Setting::Leave => None,
                        Setting::Set(value) => Some((info.name, value)),
                        Setting::Default => Some((info.name, "(default)".to_owned())),
                    })
                    .collect()
            };
        }
        match self {
            Self::NewResource { options, .. } | Self::ChangeResourceOptions { options, .. } => {
                list!(ResourceOptions, options)
            }
            Self::NewMinor { options, .. } => list!(DeviceOptions, options),
            Self::Attach { options, .. } | Self::ChangeDiskOptions { options, .. } => {
                list!(DiskOptions, options)
            }
            Self::Connect { options, .. }
            | Self::ConnectDiscardingLocalData { options, .. }
            | Self::ConnectTentatively { options, .. }
            | Self::ChangeNetOptions { options, .. }
            | Self::NewPeer { options, .. } => list!(NetOptions, options),
            Self::ChangePeerDeviceOptions { options, .. } => list!(PeerDeviceOptions, options),
            Self::Resize { options, .. } => list!(ResizeOptions, options),
            Self::Verify { options, .. } => list!(VerifyOptions, options),
            Self::NewCurrentUuid { options, .. } => list!(NewUuidOptions, options),
            Self::Invalidate { options, .. } => list!(InvalidateOptions, options),
            Self::InvalidatePeer { options, .. } => list!(InvalidatePeerOptions, options),
            Self::SuspendIo { options, .. } => list!(SuspendIoOptions, options),
            _ => Vec::new(),
        }
    }
}

/// `new-minor r0/0 minor 0`: the name, the object, then the settings as `--name=value` (a secret is
/// not shown).
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name(), self.target())?;
        let base = match self {
            Self::ChangeResourceOptions { base, .. }
            | Self::ChangeDiskOptions { base, .. }
            | Self::ChangeNetOptions { base, .. }
            | Self::ChangePeerDeviceOptions { base, .. } => *base,
            _ => Base::Current,
        };
        if base == Base::Defaults {
            f.write_str(" --set-defaults")?;
        }
        if let Self::NewResource {
            node_id: Some(id), ..
        } = self
        {
            write!(f, " node-id {id}")?;
        }
        self.settings()
            .iter()
            .try_for_each(|(name, value)| write!(f, " --{name}={value}"))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::model::Secret;

    #[test]
    fn an_operation_displays_as_a_command_line_without_secrets() {
        let r0 = ResourceName::new("r0").unwrap();
        let minor = Operation::NewMinor {
            resource: r0.clone(),
            volume: VolumeNumber(0),
            minor: Minor(0),
            options: DeviceOptions::new(),
        };
        assert_eq!(minor.to_string(), "new-minor r0/0 minor 0");
        let mut options = ResizeOptions::new().size(2048u64);
        options.reset("al-stripes").unwrap();
        let resize = Operation::Resize {
            minor: Minor(1),
            options,
        };
        assert_eq!(
            resize.to_string(),
            "resize minor 1 --size=2048 --al-stripes=(default)"
        );
        let connect = Operation::Connect {
            connection: ConnectionRef::only(r0).addresses(AddressPair {
                local: "10.0.254.1:7788".parse().unwrap(),
                remote: "10.0.254.2:7788".parse().unwrap(),
            }),
            name: None,
            options: Box::new(
                NetOptions::new()
                    .shared_secret(Secret::new("hunter2"))
                    .ko_count(3u32),
            ),
        };
        assert_eq!(
            connect.to_string(),
            "connect r0 ipv4:10.0.254.1:7788 ipv4:10.0.254.2:7788 \
             --shared-secret=(not shown) --ko-count=3"
        );
        assert!(!format!("{connect:?}").contains("hunter2"));
    }
}
