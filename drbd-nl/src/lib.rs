//! DRBD's kernel interface as a library: state, events and every change, by
//! generic netlink, for DRBD 8.4 and DRBD 9. No process is started, no text
//! is parsed.
//!
//! ```no_run
//! use drbd_nl::{ConnectionState, Drbd, ResourceName};
//! use std::time::Duration;
//!
//! let drbd = Drbd::open()?;
//! let r0 = ResourceName::new("r0").expect("a valid name");
//! let mut watcher = drbd.watch()?;
//! watcher.wait_for(Duration::from_secs(30), |state| {
//!     state.resource("r0").is_some_and(|r| {
//!         r.connections.iter().any(|c| c.state == ConnectionState::Connected)
//!     })
//! })?;
//! drbd.primary(&r0, Duration::from_secs(10))?.done()?;
//! # Ok::<(), drbd_nl::Error>(())
//! ```
//!
//! - [`Drbd`] is the handle: [`Drbd::snapshot`] reads a [`State`],
//!   [`Drbd::run`] carries out an [`Operation`].
//! - [`Watcher`] keeps a [`State`] current by events and waits for conditions;
//!   [`RawEvents`] is the stream below it.
//! - [`model`] holds the objects of DRBD, the same for both kernels;
//!   [`Dialect`] tells which of the two is running.
//! - Decisions are functions of the model: [`Resource::promotion_obstacles`],
//!   [`Resource::demotion_risks`], [`split_brain`], [`PeerDevice::progress`].
//! - Feature `testing`: a simulated kernel, for tests of programs that use this
//!   crate.
//!
//! # Calls block
//!
//! A request blocks its thread until the kernel answers or its time is over. An
//! async program makes it on a thread that may block, for example
//! `spawn_blocking(move || Drbd::open()?.snapshot(limit)).await` with tokio.
//! Dropping that future does not take the request back. Events need no thread:
//! with the feature `tokio`, `Watcher::into_stream` gives them as a stream.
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
//!                 println!("{:?} {}", change.action, change.object);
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
//! if obstacles.is_empty() {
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
pub mod model;
mod op;
mod outcome;
mod recover;
mod run;
#[cfg(feature = "tokio")]
mod stream;
#[cfg(feature = "testing")]
pub mod testing;
mod trace;
mod wait;
mod watch;
mod workers;

// Internals, public because 0.1 exported them. They cannot be `#[deprecated]`:
// the types that the root re-exports from them would inherit the attribute.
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
