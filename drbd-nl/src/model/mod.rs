//! The objects that DRBD has configured, and their state: one model for 8.4 and
//! DRBD 9.
//!
//! What a kernel does not have, or does not report, is `None`.

mod address;
mod change;
mod decide;
mod difference;
mod enums;
mod event;
mod ids;
mod keys;
mod merge;
mod options;
#[cfg(feature = "serde")]
mod serialization;
mod state;
mod update;
mod value;

pub use address::{Address, AddressPair, InvalidAddress};
pub use change::{Change, ObjectState};
#[cfg(feature = "testing")]
pub(crate) use decide::UUID_FLAG_STABLE;
pub use decide::{DemotionRisk, Generations, Obstacle, Relation, ResyncProgress, split_brain};
pub(crate) use difference::difference;
pub use enums::{
    AfterSplitBrain, ConnectionState, DiskState, FencingPolicy, OnCongestion, OnIoError, OnNoData,
    OnSuspendedPrimaryOutdated, Protocol, ReadBalancing, ReplicationState, Role, RrConflict,
    TimeoutType, UnknownWord, WriteOrdering,
};
pub use event::{Action, Event, EventKind, HelperEvent, LegacyEvent, SplitBrain};
pub use ids::{
    InvalidName, Minor, NodeId, ResourceName, Secret, Sectors, Text, Uuid, VolumeNumber,
};
pub use keys::{ConnectionRef, ObjectKey, PeerDeviceRef};
pub(crate) use merge::merge;
pub use options::{
    DeviceOptions, DiskOptions, InvalidateOptions, InvalidatePeerOptions, NetOptions,
    NewUuidOptions, OptionError, OptionInfo, PeerDeviceOptions, Rejected, ResizeOptions,
    ResourceOptions, Setting, SuspendIoOptions, UnknownAttr, VerifyOptions,
};
pub use state::{
    Connection, ConnectionInfo, ConnectionStatistics, Device, DeviceInfo, DeviceStatistics,
    DiskFlags, MetaDisk, Path, PeerDevice, PeerDeviceFlags, PeerDeviceInfo, PeerDeviceStatistics,
    Resource, ResourceInfo, ResourceStatistics, ResyncSuspended, State, Suspended,
};
pub(crate) use update::make_room;
#[cfg(feature = "serde")]
pub(crate) use value::Shown;
pub use value::{KeySerial, Quorum, ResyncAfter, Unit};
