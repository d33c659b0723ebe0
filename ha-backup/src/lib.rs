#![doc = include_str!("../README.md")]
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "callers render reports and events"
)]

mod availability;
mod catalogue;
mod chain;
mod collect;
mod decision;
mod error;
mod event;
mod freeze;
mod full_every;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
pub mod json;
mod known_targets;
mod layout;
mod manifest;
mod mount;
mod note;
mod orphans;
mod prune;
mod receive;
mod remote;
mod repository;
mod restore;
mod restore_test;
mod send;
mod snapshot;
mod staging;
mod status;
mod target;
mod transport;
mod verify;

pub use btrfs_ops::retention;
pub use catalogue::{Entry, Part, State};
pub use decision::{PruneDecision, PruneReason};
pub use error::{Error, ErrorKind, Result};
pub use event::{Event, Observer, Transfer};
pub use freeze::{run_thaw_helper, thaw_abandoned};
pub use full_every::FullEvery;
pub use note::RestoreNote;
pub use prune::{PruneOptions, PruneReport};
pub use receive::receive;
pub use repository::{Listing, Repository};
pub use restore::{RestoreReport, RestoreSource};
pub use restore_test::{PassedTest, TestOptions, TestReport};
pub use send::{SendReport, SentSnapshot};
pub use snapshot::{ContainerSnapshot, Quiescence, SnapshotOptions, SnapshotReport};
pub use status::{BackupStatus, LastSuccess, StatusReport};
pub use target::Target;
pub use verify::{VerifiedFile, verify};
