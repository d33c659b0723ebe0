//! The traits of the public types, checked by compiling.

use drbd_nl::testing::FakeSocket;
use drbd_nl::*;
use std::panic::{RefUnwindSafe, UnwindSafe};

macro_rules! implement {
    ([$($bound:tt)*]: $($name:ty),* $(,)?) => {
        const _: () = {
            const fn check<T: $($bound)*>() {}
            $(check::<$name>();)*
        };
    };
}

// Each owns its position in the events, so none is `Clone`.
implement!([Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static]: Watcher, RawEvents, Drbd);
implement!([Send + Sync + 'static]: Updates<FakeSocket>, EventStream<FakeSocket>, Error);

implement!([Send + Sync + Clone + 'static]:
    Drbd, Drbd<super::Opened>, Kernel, Family, Operation, Base, DiscardPlan, Loss, OptionInfo, Unit,
    Secret, ErrorKind, InvalidAddress, InvalidName, OptionError, Rejected, UnknownWord,
);

implement!([Send + Sync + Clone + serde::Serialize + serde::de::DeserializeOwned + 'static]:
    Action, Address, AddressPair, AfterSplitBrain, Change, Connection, ConnectionInfo,
    ConnectionRef, ConnectionState, ConnectionStatistics, Core, DemotionRisk, Device, DeviceInfo,
    DeviceOptions, DeviceStatistics, Dialect, DiskFlags, DiskOptions, DiskState, Event, EventKind,
    FencingPolicy, Generations, HelperEvent, InvalidateOptions, InvalidatePeerOptions, KeySerial,
    LegacyEvent, MetaDisk, Minor, NetOptions, NewUuidOptions, NodeId, ObjectKey, ObjectState,
    Obstacle, OnCongestion, OnIoError, OnNoData, OnSuspendedPrimaryOutdated, Outcome, Path,
    PeerDevice, PeerDeviceFlags, PeerDeviceInfo, PeerDeviceOptions, PeerDeviceRef,
    PeerDeviceStatistics, Protocol, Quorum, RawEvent, ReadBalancing, Relation, Release,
    ReplicationState, Report, ResizeOptions, Resource, ResourceInfo, ResourceName, ResourceOptions,
    ResourceStatistics, ResyncAfter, ResyncProgress, ResyncSuspended, Role, RrConflict, Sectors,
    Setting, SplitBrain, State, SuspendIoOptions, Suspended, Text, TimeoutType, UnknownAttr, Update,
    Uuid, VerifyOptions, VolumeNumber, WriteOrdering,
);

/// The futures can move to another task.
const _: fn(&mut Updates<FakeSocket>) = |updates| {
    fn check(_: impl Send) {}
    check(updates.recv());
    check(updates.wait_for(super::TIMEOUT, |_| true));
};
