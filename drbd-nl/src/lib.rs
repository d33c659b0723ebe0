//! DRBD's kernel interface as a library: state, events and every change, by
//! generic netlink, for DRBD 8.4 and DRBD 9. No process is started, no text
//! is parsed.
//!
//! ```no_run
//! use drbd_nl::{ConnectionState, Drbd, ResourceName};
//! use std::time::Duration;
//!
//! let drbd = Drbd::open()?;
//! let r0 = ResourceName::new("r0")?;
//! let mut watcher = drbd.watch()?;
//! watcher.wait_for(Duration::from_secs(30), |state| {
//!     state.resource(&r0).is_some_and(|r| {
//!         r.connections.iter().any(|c| c.state == ConnectionState::Connected)
//!     })
//! })?;
//! drbd.primary(&r0, Duration::from_secs(10))?.done()?;
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! # Overview
//!
//! | task | items |
//! |---|---|
//! | Open DRBD | [`Drbd`]; [`Family`], [`Dialect`] and [`Release`] identify the running version |
//! | Read the state | [`Drbd::snapshot`], [`State`], [`Resource`], [`Device`], [`Connection`], [`PeerDevice`] |
//! | Promote, demote, take down | [`Drbd::primary`], [`Drbd::secondary`], [`Drbd::down`], [`Outcome`] |
//! | Make any other change | [`Drbd::run`], [`Operation`]; the settings [`ResourceOptions`], [`DiskOptions`], [`NetOptions`] |
//! | Make it so, and learn whether that changed anything | [`Drbd::ensure`] |
//! | Follow changes | [`Drbd::watch`], [`Watcher::start`], [`Watcher`], [`Update`]; a [`Change`] has the old and the new [`ObjectState`] |
//! | Wait for a state | [`Watcher::wait_for`], [`Watcher::wait_connect`], [`Watcher::wait_sync`] |
//! | Read the kernel's events | [`Drbd::events`], [`RawEvents`], [`Event`] |
//! | Evaluate a state | [`Resource::promotion_obstacles`], [`Resource::demotion_risks`], [`PeerDevice::progress`] |
//! | Resolve a split brain | [`split_brain`], [`DiscardPlan`], [`Drbd::discard_local_data`] |
//! | Handle errors | [`Error`], [`ErrorKind`], [`Error::may_have_taken_effect`] |
//!
//! The types are the same for DRBD 8.4 and DRBD 9. A value that a kernel does
//! not report is `None`.
//!
//! # From drbdsetup
//!
//! The variants of [`Operation`] are for [`Drbd::run`]. The search also finds a
//! call by its command, such as `drbdsetup connect`.
//!
//! | `drbdsetup` | calls |
//! |---|---|
//! | `status`, `show`, `role`, `cstate`, `dstate` | [`Drbd::snapshot`], [`State::resource`] |
//! | `events2` | [`Drbd::watch`], [`Drbd::events`] |
//! | `wait-connect`, `wait-sync` | [`Watcher::wait_connect`], [`Watcher::wait_sync`], [`Watcher::wait_for`] |
//! | `primary`, `secondary`, `down` | [`Drbd::primary`], [`Drbd::secondary`], [`Drbd::down`] |
//! | `primary --force`, `secondary --force` | [`InitializeFromHere`](Operation::InitializeFromHere), [`DeclareDataCurrent`](Operation::DeclareDataCurrent), [`PromoteUnfenced`](Operation::PromoteUnfenced), [`DemoteFailingIo`](Operation::DemoteFailingIo) |
//! | `new-resource`, `del-resource`, `rename-resource` | [`NewResource`](Operation::NewResource), [`DelResource`](Operation::DelResource), [`RenameResource`](Operation::RenameResource) |
//! | `new-minor`, `del-minor`, `resize` | [`NewMinor`](Operation::NewMinor), [`DelMinor`](Operation::DelMinor), [`Resize`](Operation::Resize) |
//! | `attach`, `detach` | [`Attach`](Operation::Attach), [`Detach`](Operation::Detach), [`DetachFailingIo`](Operation::DetachFailingIo), [`DetachForGood`](Operation::DetachForGood) |
//! | `new-peer`, `del-peer`, `forget-peer`, `new-path`, `del-path` | [`NewPeer`](Operation::NewPeer), [`DelConnection`](Operation::DelConnection), [`ForgetPeer`](Operation::ForgetPeer), [`NewPath`](Operation::NewPath), [`DelPath`](Operation::DelPath) |
//! | `connect`, `disconnect` | [`Connect`](Operation::Connect), [`Disconnect`](Operation::Disconnect), [`DisconnectUnilaterally`](Operation::DisconnectUnilaterally) |
//! | `connect --discard-my-data` | [`Drbd::discard_local_data`], [`ConnectDiscardingLocalData`](Operation::ConnectDiscardingLocalData) |
//! | `resource-options`, `disk-options`, `net-options`, `peer-device-options` | [`ChangeResourceOptions`](Operation::ChangeResourceOptions), [`ChangeDiskOptions`](Operation::ChangeDiskOptions), [`ChangeNetOptions`](Operation::ChangeNetOptions), [`ChangePeerDeviceOptions`](Operation::ChangePeerDeviceOptions) |
//! | `verify`, `invalidate`, `invalidate-remote`, `outdate`, `new-current-uuid` | [`Verify`](Operation::Verify), [`Invalidate`](Operation::Invalidate), [`InvalidatePeer`](Operation::InvalidatePeer), [`Outdate`](Operation::Outdate), [`NewCurrentUuid`](Operation::NewCurrentUuid) |
//! | `pause-sync`, `resume-sync`, `suspend-io`, `resume-io` | [`PauseSync`](Operation::PauseSync), [`ResumeSync`](Operation::ResumeSync), [`SuspendIo`](Operation::SuspendIo), [`ResumeIo`](Operation::ResumeIo) |
//!
//! # Features
//!
//! None is enabled by default.
//!
//! | feature | adds |
//! |---|---|
//! | `serde` | `Serialize` and `Deserialize` for state and events; drbdsetup's JSON in the module `json` |
//! | `tokio` | `AsyncDrbd`, with changes and waits as futures; `Watcher::into_stream` and `RawEvents::into_stream` |
//! | `tracing` | a `debug` event for each change and a `trace` event for each query, with the target `drbd_nl` |
//! | `testing` | the module `testing`: a simulated kernel, for tests of programs that use this crate |
//! | `unstable-wire` | documentation of the internal modules, which may change at any time |
//!
//! # Blocking and async
//!
//! A call of [`Drbd`] blocks its thread until the kernel answers or its time is over. With the feature `tokio`,
//! `AsyncDrbd` has the same calls as futures, and says what dropping one does.
//!
//! # A status printer
//!
//! ```no_run
//! # use drbd_nl::Drbd;
//! # use std::time::Duration;
//! for r in Drbd::open()?.snapshot(Duration::from_secs(60))?.resources {
//!     println!("{}: {}", r.name, r.role);
//!     for d in &r.devices {
//!         println!("  volume {}: {}", d.volume, d.disk_state);
//!     }
//!     for c in &r.connections {
//!         println!("  {c}: {}, {}", c.state, c.peer_role);
//!         for p in &c.peer_devices {
//!             println!("    volume {}: {}", p.volume, p.peer_disk_state);
//!         }
//!     }
//! }
//! # Ok::<(), drbd_nl::Error>(())
//! ```
//!
//! # An event watcher
//!
//! ```no_run
//! # use drbd_nl::{Drbd, Update};
//! for update in Drbd::open()?.watch()? {
//!     match update? {
//!         Update::Changed(changes) | Update::Resynced(changes) => {
//!             for change in changes {
//!                 println!("{change}");
//!             }
//!         }
//!         Update::Helper(helper) => println!("helper {}", helper.name),
//!         other => println!("{other:?}"),
//!     }
//! }
//! # Ok::<(), drbd_nl::Error>(())
//! ```
//!
//! # A promotion that explains why it is not possible
//!
//! ```no_run
//! # use drbd_nl::Drbd;
//! # use std::time::Duration;
//! let (drbd, limit) = (Drbd::open()?, Duration::from_secs(60));
//! let state = drbd.snapshot(limit)?;
//! let r0 = state.resource("r0").ok_or("there is no r0")?;
//! let obstacles = r0.promotion_obstacles();
//! // An unreachable peer is no obstacle, but it may be Primary.
//! if obstacles.is_empty() && r0.is_connected() {
//!     drbd.primary(&r0.name, limit)?.done()?;
//! }
//! for obstacle in obstacles {
//!     println!("not now: {obstacle}");
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! These examples are also programs in `examples/`, which the tests run on a
//! real kernel.
//!
//! This crate does not load the module, read or write metadata on disk, read
//! drbd.conf, or promote by itself.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(target_os = "linux"))]
compile_error!("drbd-nl uses Linux's generic netlink, and builds only for Linux");

#[cfg(feature = "tokio")]
mod asynchronous;
mod client;
mod dialect;
mod dump;
mod error;
mod error_debug;
mod event_socket;
mod events;
mod exchange;
mod family;
mod heap;
mod initial_state;
#[cfg(feature = "serde")]
pub mod json;
mod message;
// The root exports all of its items, so docs.rs lists them there. Hiding the
// module always would remove released paths from the public API.
#[cfg_attr(docsrs, doc(hidden))]
pub mod model;
mod op;
mod outcome;
mod recover;
mod run;
mod source;
#[cfg(feature = "tokio")]
mod stream;
mod tasks;
#[cfg(feature = "testing")]
pub mod testing;
mod trace;
mod wait;
mod watch;
mod workers;

// The internals, which the feature `unstable-wire` documents.
#[cfg_attr(not(feature = "unstable-wire"), doc(hidden))]
pub mod codec;
#[cfg_attr(not(feature = "unstable-wire"), doc(hidden))]
pub mod schema;
#[cfg_attr(not(feature = "unstable-wire"), doc(hidden))]
pub mod socket;
#[cfg_attr(not(feature = "unstable-wire"), doc(hidden))]
pub mod wire;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(feature = "tokio")]
pub use asynchronous::AsyncDrbd;
pub use client::Drbd;
pub use dialect::{Core, Dialect, Release};
pub use error::{Error, ErrorKind, Result};
pub use events::{RawEvent, RawEvents};
pub use family::Family;
pub use model::{
    Action, Address, AddressPair, AfterSplitBrain, Change, Connection, ConnectionInfo,
    ConnectionRef, ConnectionState, ConnectionStatistics, DemotionRisk, Device, DeviceInfo,
    DeviceOptions, DeviceStatistics, DiskFlags, DiskOptions, DiskState, Event, EventKind,
    FencingPolicy, Generations, HelperEvent, InvalidAddress, InvalidName, InvalidateOptions,
    InvalidatePeerOptions, KeySerial, LegacyEvent, MetaDisk, Minor, NetOptions, NewUuidOptions,
    NodeId, ObjectKey, ObjectState, Obstacle, OnCongestion, OnIoError, OnNoData,
    OnSuspendedPrimaryOutdated, OptionError, OptionInfo, Path, PeerDevice, PeerDeviceFlags,
    PeerDeviceInfo, PeerDeviceOptions, PeerDeviceRef, PeerDeviceStatistics, Protocol, Quorum,
    ReadBalancing, Rejected, Relation, ReplicationState, ResizeOptions, Resource, ResourceInfo,
    ResourceName, ResourceOptions, ResourceStatistics, ResyncAfter, ResyncProgress,
    ResyncSuspended, Role, RrConflict, Secret, Sectors, Setting, SplitBrain, State,
    SuspendIoOptions, Suspended, Text, TimeoutType, Unit, UnknownAttr, UnknownWord, Uuid,
    VerifyOptions, VolumeNumber, WriteOrdering, split_brain,
};
pub use op::{Base, Operation};
pub use outcome::{Outcome, Report};
pub use recover::{DiscardPlan, Loss};
pub use socket::{Connector, Kernel, Transport};
#[cfg(feature = "tokio")]
pub use stream::{EventStream, Updates};
pub use watch::{Update, Watcher};
