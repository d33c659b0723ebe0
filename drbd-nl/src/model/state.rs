//! Resources, devices, connections, peer devices and paths.

use super::address::AddressPair;
use super::enums::{ConnectionState, DiskState, ReplicationState, Role, WriteOrdering};
use super::ids::{Minor, NodeId, ResourceName, Sectors, Text, Uuid, VolumeNumber};
use super::keys::ConnectionRef;
use super::options::{DeviceOptions, DiskOptions, NetOptions, PeerDeviceOptions, ResourceOptions};
use bitflags::bitflags;
use std::path::PathBuf;

/// Everything DRBD has configured on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct State {
    /// The resources, by name.
    pub resources: Vec<Resource>,
    /// Whether nothing changed during the read. A state consists of several
    /// dumps. When a change was announced between them, they are read again, a
    /// few times. On a node that changes all the time this is `false`, and two
    /// objects may show slightly different moments.
    pub consistent: bool,
}

impl State {
    /// Nothing at all.
    pub(crate) fn empty() -> Self {
        Self {
            resources: Vec::new(),
            consistent: true,
        }
    }

    /// The resource of this name.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use drbd_nl::Drbd;
    /// use std::time::Duration;
    ///
    /// let state = Drbd::open()?.snapshot(Duration::from_secs(10))?;
    /// let r0 = state.resource("r0").ok_or("r0 is down")?;
    /// println!("{}, connected: {}", r0.role, r0.is_connected());
    /// for obstacle in r0.promotion_obstacles() {
    ///     println!("it cannot be promoted: {obstacle}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(
        alias = "drbdsetup role",
        alias = "drbdadm role",
        alias = "drbdadm cstate"
    )]
    #[must_use]
    pub fn resource(&self, name: &str) -> Option<&Resource> {
        self.resources.iter().find(|r| r.name == *name)
    }

    /// The device with this minor, and its resource.
    #[must_use]
    pub fn device(&self, minor: Minor) -> Option<(&Resource, &Device)> {
        self.resources
            .iter()
            .find_map(|r| r.devices.iter().find(|d| d.minor == minor).map(|d| (r, d)))
    }

    /// The same in a sorted state, which all states of this crate are.
    pub(crate) fn by_name(&self, name: &ResourceName) -> Option<&Resource> {
        let at = self.resources.binary_search_by(|r| r.name.cmp(name)).ok()?;
        self.resources.get(at)
    }

    /// As [`State::by_name`].
    pub(crate) fn by_name_mut(&mut self, name: &ResourceName) -> Option<&mut Resource> {
        let at = self.resources.binary_search_by(|r| r.name.cmp(name)).ok()?;
        self.resources.get_mut(at)
    }
}

/// A resource: volumes that share one role and the same peers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Resource {
    /// Its name.
    pub name: ResourceName,
    /// Its role on this node. On 8.4 each volume has its own role; this is the
    /// highest of them.
    pub role: Role,
    /// Why I/O is frozen, if it is frozen.
    pub suspended: Suspended,
    /// True for a Primary that fails I/O because it was demoted by force
    /// (since DRBD 9.1.7).
    pub fail_io: Option<bool>,
    /// The method that keeps writes to the backing devices in order.
    pub write_ordering: Option<WriteOrdering>,
    /// This node's id in the resource (DRBD 9).
    pub node_id: Option<NodeId>,
    /// Settings; `None` where they were not read (as in the
    /// [`Watcher`](crate::Watcher)).
    pub options: Option<ResourceOptions>,
    /// The volumes, by number.
    pub devices: Vec<Device>,
    /// The connections. 8.4 has at most one, and none while the network is not
    /// configured.
    pub connections: Vec<Connection>,
}

impl Resource {
    pub(crate) fn new(name: ResourceName) -> Self {
        Self {
            name,
            role: Role::Unknown,
            suspended: Suspended::default(),
            fail_io: None,
            write_ordering: None,
            node_id: None,
            options: None,
            devices: Vec::new(),
            connections: Vec::new(),
        }
    }

    /// The volume of this number.
    #[must_use]
    pub fn device(&self, volume: VolumeNumber) -> Option<&Device> {
        self.devices.iter().find(|d| d.volume == volume)
    }

    /// Whether there are connections, and all of them are up.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        !self.connections.is_empty() && self.connections.iter().all(Connection::is_connected)
    }

    /// Whether all peers are connected, and every volume is current here and at
    /// every peer that should have a copy, with no resync running and no block known to differ. After a verify has
    /// found differences, it is false until they are resynced.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        let here = |device: &Device| {
            device.disk_state == DiskState::UpToDate || device.intentional_diskless == Some(true)
        };
        let there = |peer: &PeerDevice| {
            peer.replication == ReplicationState::Established
                && (peer.peer_disk_state == DiskState::UpToDate && !self.differs_from(peer)
                    || peer.peer_intentional_diskless == Some(true))
        };
        self.is_connected()
            && self.devices.iter().all(here)
            && self.connections.iter().all(|connection| {
                connection.peer_devices.len() == self.devices.len()
                    && connection.peer_devices.iter().all(there)
            })
    }

    /// Whether the local bitmap has blocks that differ at the peer. A node without a disk has no bitmap.
    pub(super) fn differs_from(&self, peer: &PeerDevice) -> bool {
        let has_disk = |device: &Device| device.disk_state != DiskState::Diskless;
        peer.out_of_sync().0 > 0 && self.device(peer.volume).is_some_and(has_disk)
    }

    /// Whether this volume has never been used on any node: connected,
    /// `Inconsistent` on both sides, with new metadata.
    ///
    /// [`Operation::InitializeFromHere`](crate::Operation) relies on this: only
    /// then is nothing lost when one side is declared current. The kernel does
    /// not report the peer's generation, so the result of the handshake is
    /// checked instead: two unused generations stay `Established`; a used one
    /// makes this side a sync target or ends the connection.
    ///
    /// # Errors
    /// All reasons why this is not so.
    pub fn day_zero(&self) -> Result<(), Vec<String>> {
        let mut against = Vec::new();
        if self.devices.is_empty() {
            against.push(format!("{} has no volumes", self.name));
        }
        if self.connections.is_empty() {
            against.push(format!(
                "{} is not connected, so the peer's data is unknown",
                self.name
            ));
        }
        for device in &self.devices {
            let object = format!("{}/{}", self.name, device.volume);
            if device.disk_state != DiskState::Inconsistent {
                against.push(format!(
                    "{object} is {}, not Inconsistent",
                    device.disk_state
                ));
            }
            if !device
                .statistics
                .current_uuid
                .is_some_and(Uuid::is_just_created)
            {
                let uuid = device
                    .statistics
                    .current_uuid
                    .map_or("none".into(), |uuid| uuid.to_string());
                against.push(format!("{object} has held data before (generation {uuid})"));
            }
        }
        for connection in &self.connections {
            if connection.state != ConnectionState::Connected {
                against.push(format!(
                    "{} is {} to {connection}, so the peer's data is unknown",
                    self.name, connection.state
                ));
            }
            if connection.peer_role == Role::Primary {
                against.push(format!("{connection} is Primary for {}", self.name));
            }
            // A diskless client has never had a copy.
            let copies = |p: &&PeerDevice| p.peer_intentional_diskless != Some(true);
            for peer in connection.peer_devices.iter().filter(copies) {
                if peer.peer_disk_state != DiskState::Inconsistent {
                    against.push(format!(
                        "{}/{} is {} on {connection}, not Inconsistent",
                        self.name, peer.volume, peer.peer_disk_state
                    ));
                }
                if peer.replication != ReplicationState::Established {
                    against.push(format!(
                        "{}/{} is {} with {connection}, not Established",
                        self.name, peer.volume, peer.replication
                    ));
                }
            }
        }
        if against.is_empty() {
            Ok(())
        } else {
            Err(against)
        }
    }
}

/// Reasons why I/O on a resource is frozen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Suspended {
    /// Suspended by `suspend-io`.
    pub user: bool,
    /// No data is accessible (`on-no-data-accessible suspend-io`).
    pub no_data: bool,
    /// The fence-peer handler has not answered yet.
    pub fencing: bool,
    /// No quorum (DRBD 9).
    pub quorum: Option<bool>,
}

impl Suspended {
    /// Whether I/O is frozen at all.
    #[must_use]
    pub fn any(&self) -> bool {
        self.user || self.no_data || self.fencing || self.quorum == Some(true)
    }
}

/// A volume on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Device {
    /// Its minor: `/dev/drbdN`.
    pub minor: Minor,
    /// Its number in the resource.
    pub volume: VolumeNumber,
    /// State of the disk below it.
    pub disk_state: DiskState,
    /// Meant to have no disk (DRBD 9).
    pub intentional_diskless: Option<bool>,
    /// Whether it has quorum (DRBD 9).
    pub quorum: Option<bool>,
    /// Whether a process has it open (since DRBD 9.2.11).
    pub open: Option<bool>,
    /// The backing device, if attached (and reported).
    pub backing_dev: Option<PathBuf>,
    /// Where its metadata is, if attached and read.
    pub meta_disk: Option<MetaDisk>,
    /// Settings of the disk, if attached and read.
    pub options: Option<DiskOptions>,
    /// Settings of the volume, if read (DRBD 9).
    pub device_options: Option<DeviceOptions>,
    /// Size, counters, generations.
    pub statistics: DeviceStatistics,
    /// The generation since which the bitmap records what the peer lacks. Only
    /// for 8.4 without a connection, in a snapshot. Otherwise it is in
    /// [`PeerDeviceStatistics`].
    pub bitmap_uuid: Option<Uuid>,
    /// The amount that the peer lacks, as far as this node knows. Only for 8.4
    /// without a connection, in a snapshot. Otherwise it is in
    /// [`PeerDeviceStatistics`].
    pub out_of_sync: Option<Sectors>,
}

impl Device {
    pub(crate) fn new(minor: Minor, volume: VolumeNumber) -> Self {
        Self {
            minor,
            volume,
            disk_state: DiskState::Diskless,
            intentional_diskless: None,
            quorum: None,
            open: None,
            backing_dev: None,
            meta_disk: None,
            options: None,
            device_options: None,
            statistics: DeviceStatistics::default(),
            bitmap_uuid: None,
            out_of_sync: None,
        }
    }
}

/// Where the metadata of a disk is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum MetaDisk {
    /// At the end of the disk itself (`internal`).
    Internal,
    /// On a device of its own (`flexible-meta-disk`).
    Flexible(PathBuf),
    /// In a slot of 128 MiB of a shared device (`meta-disk DEV [N]`).
    Indexed(PathBuf, u32),
    /// Another index, kept as received (-1 is the old internal format).
    Other(PathBuf, i32),
}

/// A connection to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Connection {
    /// The peer's node id (DRBD 9).
    pub peer_node_id: Option<NodeId>,
    /// Its name, usually the peer's host name (DRBD 9).
    pub name: Option<Text>,
    /// State of the connection.
    pub state: ConnectionState,
    /// The peer's role.
    pub peer_role: Role,
    /// The paths; on 8.4 exactly one.
    pub paths: Vec<Path>,
    /// Settings, if read. Without CAP_SYS_ADMIN the secret is missing.
    pub options: Option<NetOptions>,
    /// Congestion and data in flight.
    pub statistics: ConnectionStatistics,
    /// The volumes as seen over this connection, by number.
    pub peer_devices: Vec<PeerDevice>,
}

impl Connection {
    pub(crate) fn new(peer_node_id: Option<NodeId>) -> Self {
        Self {
            peer_node_id,
            name: None,
            state: ConnectionState::StandAlone,
            peer_role: Role::Unknown,
            paths: Vec::new(),
            options: None,
            statistics: ConnectionStatistics::default(),
            peer_devices: Vec::new(),
        }
    }

    /// Whether it is up.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.state == ConnectionState::Connected
    }

    /// The reference that an [`Operation`](crate::Operation) needs for this
    /// connection.
    #[must_use]
    pub fn reference(&self, resource: &ResourceName) -> ConnectionRef {
        ConnectionRef {
            resource: resource.clone(),
            peer_node_id: self.peer_node_id,
            addresses: self.paths.first().map(|path| path.addresses.clone()),
        }
    }

    /// The volume of this number.
    #[must_use]
    pub fn peer_device(&self, volume: VolumeNumber) -> Option<&PeerDevice> {
        self.peer_devices.iter().find(|d| d.volume == volume)
    }
}

impl std::fmt::Display for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(name) = self.name.as_ref().filter(|name| !name.is_empty()) {
            write!(f, "{name}")
        } else if let Some(id) = self.peer_node_id {
            write!(f, "peer node {id}")
        } else if let Some(path) = self.paths.first() {
            write!(f, "{}", path.addresses.remote)
        } else {
            f.write_str("the peer")
        }
    }
}

/// A pair of addresses of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Path {
    /// The two ends.
    pub addresses: AddressPair,
    /// Whether it is established (DRBD 9; `None` where the kernel does not report
    /// it).
    pub established: Option<bool>,
}

impl Path {
    pub(crate) fn new(addresses: AddressPair, established: Option<bool>) -> Self {
        Self {
            addresses,
            established,
        }
    }
}

/// A volume as seen over a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PeerDevice {
    /// Number of the volume.
    pub volume: VolumeNumber,
    /// State of the replication.
    pub replication: ReplicationState,
    /// State of the peer's disk.
    pub peer_disk_state: DiskState,
    /// Why the resync is paused, if it is.
    pub resync_suspended: ResyncSuspended,
    /// The peer is meant to have no disk (DRBD 9).
    pub peer_intentional_diskless: Option<bool>,
    /// Settings, if asked for (DRBD 9).
    pub options: Option<PeerDeviceOptions>,
    /// Counters and resync progress.
    pub statistics: PeerDeviceStatistics,
}

impl PeerDevice {
    pub(crate) fn new(volume: VolumeNumber) -> Self {
        Self {
            volume,
            replication: ReplicationState::Off,
            peer_disk_state: DiskState::DUnknown,
            resync_suspended: ResyncSuspended::default(),
            peer_intentional_diskless: None,
            options: None,
            statistics: PeerDeviceStatistics::default(),
        }
    }

    /// The number of sectors that differ from the peer, as far as this node
    /// knows.
    #[must_use]
    pub fn out_of_sync(&self) -> Sectors {
        self.statistics.out_of_sync
    }
}

/// Reasons why a resync is paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ResyncSuspended {
    /// Paused on this node (`pause-sync`).
    pub user: bool,
    /// Paused on the peer.
    pub peer: bool,
    /// Another device is resynced first (`resync-after`).
    pub dependency: bool,
    /// Too many resyncs run at once (since DRBD 9.3.3).
    pub max_parallel: Option<bool>,
}

/// `resource_info`: what events say about a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ResourceInfo {
    /// Role on this node.
    pub role: Role,
    /// Why I/O is frozen.
    pub suspended: Suspended,
    /// Fails I/O (since DRBD 9.1.7).
    pub fail_io: Option<bool>,
}

/// `resource_statistics`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ResourceStatistics {
    /// The method that keeps writes to the backing devices in order.
    pub write_ordering: Option<WriteOrdering>,
}

/// `device_info`: what events say about a volume on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct DeviceInfo {
    /// State of the disk.
    pub disk_state: DiskState,
    /// Meant to have no disk (DRBD 9).
    pub intentional_diskless: Option<bool>,
    /// Has quorum (DRBD 9).
    pub quorum: Option<bool>,
    /// The disk (since DRBD 9.1.1).
    pub backing_dev: Option<PathBuf>,
    /// A process has it open (since DRBD 9.2.11).
    pub open: Option<bool>,
}

/// `connection_info`: what events say about a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ConnectionInfo {
    /// State of the connection.
    pub state: ConnectionState,
    /// The peer's role.
    pub peer_role: Role,
}

/// `peer_device_info`: what events say about a volume over a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PeerDeviceInfo {
    /// State of the replication.
    pub replication: ReplicationState,
    /// State of the peer's disk.
    pub peer_disk_state: DiskState,
    /// Why the resync is paused.
    pub resync_suspended: ResyncSuspended,
    /// The peer is meant to have no disk (DRBD 9).
    pub peer_intentional_diskless: Option<bool>,
}

/// `connection_statistics`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ConnectionStatistics {
    /// The send queue is full.
    pub congested: bool,
    /// Application data in flight, in sectors (DRBD 9).
    pub application_in_flight: Option<Sectors>,
    /// Resync data in flight, in sectors (DRBD 9).
    pub resync_in_flight: Option<Sectors>,
}

bitflags! {
    /// Flags of the metadata (`MDF_*`).
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct DiskFlags: u32 {
        /// `MDF_CONSISTENT`.
        const CONSISTENT = 0x1;
        /// `MDF_PRIMARY_IND`: was Primary.
        const PRIMARY_INDICATOR = 0x2;
        /// `MDF_CONNECTED_IND`: was connected (DRBD 8.4).
        const CONNECTED_INDICATOR = 0x4;
        /// `MDF_FULL_SYNC` (DRBD 8.4).
        const FULL_SYNC = 0x8;
        /// `MDF_WAS_UP_TO_DATE`.
        const WAS_UP_TO_DATE = 0x10;
        /// `MDF_PEER_OUT_DATED` (DRBD 8.4).
        const PEER_OUTDATED = 0x20;
        /// `MDF_CRASHED_PRIMARY`.
        const CRASHED_PRIMARY = 0x40;
        /// `MDF_AL_CLEAN`: the activity log need not be applied.
        const AL_CLEAN = 0x80;
        /// `MDF_AL_DISABLED`.
        const AL_DISABLED = 0x100;
        /// `MDF_PRIMARY_LOST_QUORUM` (DRBD 9).
        const PRIMARY_LOST_QUORUM = 0x200;
        /// `MDF_HAVE_QUORUM` (DRBD 9).
        const HAVE_QUORUM = 0x400;
        const _ = !0;
    }
}

bitflags! {
    /// Flags kept for a peer (`MDF_PEER_*`).
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct PeerDeviceFlags: u32 {
        /// `MDF_PEER_CONNECTED`.
        const CONNECTED = 0x1;
        /// `MDF_PEER_OUTDATED`.
        const OUTDATED = 0x2;
        /// `MDF_PEER_FENCING`.
        const FENCING = 0x4;
        /// `MDF_PEER_FULL_SYNC`.
        const FULL_SYNC = 0x8;
        /// `MDF_PEER_DEVICE_SEEN`.
        const DEVICE_SEEN = 0x10;
        /// `MDF_NODE_EXISTS`.
        const NODE_EXISTS = 0x10000;
        const _ = !0;
    }
}

/// `device_statistics`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct DeviceStatistics {
    /// Usable size.
    pub size: Sectors,
    /// Read from the disk.
    pub read: Sectors,
    /// Written to the disk.
    pub written: Sectors,
    /// Activity log transactions.
    pub al_writes: u64,
    /// Bitmap writes.
    pub bm_writes: u64,
    /// Application requests not completed.
    pub upper_pending: u32,
    /// Requests to the disk that are not complete.
    pub lower_pending: u32,
    /// Application I/O is blocked.
    pub upper_blocked: bool,
    /// Disk I/O is blocked.
    pub lower_blocked: bool,
    /// The activity log is suspended.
    pub al_suspended: bool,
    /// Generation the application sees.
    pub exposed_data_uuid: Option<Uuid>,
    /// Current generation of the disk.
    pub current_uuid: Option<Uuid>,
    /// Flags of the metadata.
    pub disk_flags: DiskFlags,
    /// Earlier generations, newest first.
    pub history_uuids: Vec<Uuid>,
}

/// `peer_device_statistics`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PeerDeviceStatistics {
    /// Received from the peer.
    pub received: Sectors,
    /// Sent to the peer.
    pub sent: Sectors,
    /// Requests that the peer has not answered.
    pub pending: u32,
    /// Requests of the peer that this node has not answered.
    pub unacked: u32,
    /// Sectors that differ from the peer, as far as this node knows.
    pub out_of_sync: Sectors,
    /// Resync of these failed.
    pub resync_failed: Sectors,
    /// Generation since which the bitmap records differences.
    pub bitmap_uuid: Option<Uuid>,
    /// Flags kept for the peer.
    pub flags: PeerDeviceFlags,
    /// The amount to resync or verify at the start (DRBD 9; on 8.4 in a snapshot).
    pub resync_total: Option<Sectors>,
    /// First sector of the verify (DRBD 9).
    pub verify_start: Option<Sectors>,
    /// Last sector of the verify (DRBD 9).
    pub verify_stop: Option<Sectors>,
    /// Where the verify is (DRBD 9).
    pub verify_position: Option<Sectors>,
    /// What is left to verify (DRBD 9).
    pub verify_left: Option<Sectors>,
    /// What the verify skipped (DRBD 9).
    pub verify_skipped: Option<Sectors>,
    /// Found equal by checksum, in bits of the bitmap (DRBD 9).
    pub resync_same_checksum: Option<u64>,
    /// Milliseconds since the resync or verify started (DRBD 9).
    pub resync_elapsed_ms: Option<u64>,
    /// Milliseconds it was paused (DRBD 9).
    pub resync_paused_ms: Option<u64>,
    /// Length in ms, and sectors done, of the shorter recent window (DRBD 9).
    pub resync_recent: Option<(u64, Sectors)>,
    /// Length in ms, and sectors done, of the longer recent window (DRBD 9).
    pub resync_recent_long: Option<(u64, Sectors)>,
    /// Rate the controller asks for, in KiB/s (DRBD 9).
    pub resync_wanted_rate: Option<u32>,
    /// Flags of the peer's generations (DRBD 9).
    pub uuid_flags: Option<u64>,
}

/// Serializes flags as their bits.
macro_rules! flags {
    ($($name:ident)*) => {$(
        #[cfg(feature = "serde")]
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_u32(self.bits())
            }
        }

        #[cfg(feature = "serde")]
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <u32 as serde::Deserialize>::deserialize(deserializer).map(Self::from_bits_retain)
            }
        }
    )*};
}

flags! { DiskFlags PeerDeviceFlags }
