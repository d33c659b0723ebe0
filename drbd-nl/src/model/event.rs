//! Events about the objects of the model: [`Event`].

use super::address::AddressPair;
use super::ids::{Minor, NodeId, ResourceName, Sectors, Text, Uuid, VolumeNumber};
use super::state::{
    ConnectionInfo, ConnectionStatistics, DeviceInfo, DeviceStatistics, DiskFlags, PeerDeviceInfo,
    PeerDeviceStatistics, ResourceInfo, ResourceStatistics,
};

/// What happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Action {
    /// The object exists: part of the initial state.
    Exists,
    /// It was created.
    Create,
    /// It changed.
    Change,
    /// It no longer exists.
    Destroy,
    /// A helper program is called.
    Call,
    /// A helper program ended.
    Response,
    /// It has a new name (DRBD 9).
    Rename,
    /// A number this version has no name for.
    Other(u32),
}

impl From<u32> for Action {
    fn from(number: u32) -> Self {
        match number {
            0 => Self::Exists,
            1 => Self::Create,
            2 => Self::Change,
            3 => Self::Destroy,
            4 => Self::Call,
            5 => Self::Response,
            6 => Self::Rename,
            other => Self::Other(other),
        }
    }
}

/// One event of the kernel, like a line of `drbdsetup events2`.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Event {
    /// Sequence number: the kernel's counter for live events, the request's
    /// for the initial state.
    pub seq: u32,
    /// Whether the object exists, or was created, changed or destroyed.
    pub action: Action,
    /// More events of the same change follow.
    pub continues: bool,
    /// The object, with its state after the event.
    pub kind: EventKind,
}

/// What an event is about. Information is absent when the object is gone.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
#[allow(
    missing_docs,
    reason = "the fields are those of the objects in `model`"
)]
#[allow(
    clippy::large_enum_variant,
    reason = "the counters of a resync come often, and are not to cost an allocation"
)]
pub enum EventKind {
    /// A resource.
    #[non_exhaustive]
    Resource {
        resource: ResourceName,
        info: Option<ResourceInfo>,
        statistics: Option<ResourceStatistics>,
        /// With [`Action::Rename`]: the new name.
        new_name: Option<ResourceName>,
    },
    /// A volume on this node.
    #[non_exhaustive]
    Device {
        resource: ResourceName,
        volume: VolumeNumber,
        minor: Option<Minor>,
        info: Option<DeviceInfo>,
        statistics: Option<DeviceStatistics>,
    },
    /// A connection.
    #[non_exhaustive]
    Connection {
        resource: ResourceName,
        peer_node_id: Option<NodeId>,
        name: Option<Text>,
        addresses: Option<AddressPair>,
        info: Option<ConnectionInfo>,
        statistics: Option<ConnectionStatistics>,
    },
    /// A volume as seen over a connection.
    #[non_exhaustive]
    PeerDevice {
        resource: ResourceName,
        volume: VolumeNumber,
        peer_node_id: Option<NodeId>,
        info: Option<PeerDeviceInfo>,
        statistics: Option<PeerDeviceStatistics>,
    },
    /// A path of a connection (DRBD 9).
    #[non_exhaustive]
    Path {
        resource: ResourceName,
        peer_node_id: Option<NodeId>,
        addresses: AddressPair,
        established: Option<bool>,
    },
    /// A helper program (`usermode_helper`).
    Helper(HelperEvent),
    /// The initial state is complete.
    InitialStateDone,
    /// 8.4's older kind of event, which is sent in addition to the others.
    Legacy(Box<LegacyEvent>),
    /// A command this version has no name for.
    Unknown { command: u8 },
}

impl EventKind {
    /// The resource that it is about, if any; with its old name if it was
    /// renamed.
    #[must_use]
    pub fn resource(&self) -> Option<&ResourceName> {
        match self {
            Self::Resource { resource, .. }
            | Self::Device { resource, .. }
            | Self::Connection { resource, .. }
            | Self::PeerDevice { resource, .. }
            | Self::Path { resource, .. } => Some(resource),
            Self::Helper(helper) => helper.resource.as_ref(),
            Self::Legacy(legacy) => legacy.resource.as_ref(),
            Self::InitialStateDone | Self::Unknown { .. } => None,
        }
    }
}

/// DRBD found that both sides have written on their own while they were
/// disconnected.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct SplitBrain {
    /// The resource.
    pub resource: Option<ResourceName>,
    /// The device, if DRBD reports it.
    pub minor: Option<Minor>,
    /// The peer (DRBD 9).
    pub peer_node_id: Option<NodeId>,
    /// True when the `after-sb-*` settings did not solve it and the connection
    /// is dropped; false when they have not been tried yet.
    pub unsolved: bool,
}

/// A call of the helper program, or the end of that call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct HelperEvent {
    /// The resource.
    pub resource: Option<ResourceName>,
    /// The device, if it is about one.
    pub minor: Option<Minor>,
    /// Its volume, if it is about one.
    pub volume: Option<VolumeNumber>,
    /// The peer, if it is about one (DRBD 9).
    pub peer_node_id: Option<NodeId>,
    /// The event it is called for, e.g. `fence-peer`.
    pub name: Text,
    /// With [`Action::Response`]: its wait status, as from wait(2).
    pub status: Option<u32>,
}

impl HelperEvent {
    /// Whether DRBD calls because it found a split brain.
    #[must_use]
    pub fn split_brain(&self) -> Option<SplitBrain> {
        let unsolved = if self.name == "split-brain" {
            true
        } else if self.name == "initial-split-brain" {
            false
        } else {
            return None;
        };
        // Once, when it is called.
        self.status.is_none().then(|| SplitBrain {
            resource: self.resource.clone(),
            minor: self.minor,
            peer_node_id: self.peer_node_id,
            unsolved,
        })
    }

    /// The exit code of the helper, if it ended by exiting.
    #[must_use]
    pub fn exit_code(&self) -> Option<u32> {
        self.status
            .filter(|status| status & 0x7f == 0)
            .map(|status| (status >> 8) & 0xff)
    }
}

/// 8.4's `DRBD_EVENT`; kept so that no message is dropped without notice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct LegacyEvent {
    /// The resource.
    pub resource: Option<ResourceName>,
    /// The device.
    pub minor: Option<Minor>,
    /// `sib_reason`: 1 status, 2 state change, 3 helper called, 4 helper
    /// ended, 5 sync progress.
    pub reason: u32,
    /// The packed state (`union drbd_state`).
    pub state: Option<u32>,
    /// The packed state before.
    pub previous_state: Option<u32>,
    /// The packed state after.
    pub new_state: Option<u32>,
    /// The usable size of the device.
    pub capacity: Option<Sectors>,
    /// Generation the application sees.
    pub exposed_data_uuid: Option<Uuid>,
    /// Current and bitmap generation, and two of the history (with a disk); 0
    /// for none.
    pub uuids: Vec<u64>,
    /// Flags of the metadata (with a disk).
    pub disk_flags: Option<DiskFlags>,
    /// Size of the device in sectors (with a disk).
    pub total: Option<Sectors>,
    /// What differs from the peer (with a disk).
    pub out_of_sync: Option<Sectors>,
    /// The amount to resync at the start (with a disk).
    pub resync_total: Option<Sectors>,
    /// What failed to resync (with a disk).
    pub resync_failed: Option<Sectors>,
    /// With reason 3 and 4: the helper.
    pub helper: Option<Text>,
    /// With reason 4: its wait status.
    pub helper_status: Option<u32>,
    /// `send_cnt`, `recv_cnt`, `read_cnt`, `writ_cnt`, `al_writ_cnt`,
    /// `bm_writ_cnt`, `ap_bio_cnt`, `ap_pending_cnt`, `rs_pending_cnt`, as
    /// far as the kernel sends them.
    pub counters: [Option<u64>; 9],
}
