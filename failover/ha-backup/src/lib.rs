#![doc = include_str!("../README.md")]
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "callers render reports and events"
)]

mod availability;
mod backup_host;
mod backups;
mod catalogue;
mod chain;
mod cksum;
mod collect;
mod decision;
mod deletion;
mod error;
mod event;
mod file_host;
mod freeze;
mod full_every;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod integrity;
mod inventory;
pub mod json;
mod known_targets;
mod layers;
mod layout;
mod lineage;
mod location;
mod manifest;
pub mod migration;
mod mounted;
mod named;
mod note;
mod orphans;
mod parts;
mod pieces;
mod prune;
mod receive;
mod remote;
mod removal;
mod repository;
mod restore;
mod restore_test;
mod send;
mod serve;
mod session;
mod snapshot;
mod staging;
mod status;
mod survey;
mod target;
mod test_record;
mod verify;

pub use backups::Backups;
pub use btrfs_ops::retention;
pub use catalogue::{Entry, Part, State};
pub use decision::{PruneDecision, PruneReason};
pub use error::{Error, ErrorKind, Result};
pub use event::{Event, Observer, Transfer};
pub use file_host::FORCED_COMMAND;
pub use freeze::{run_thaw_helper, thaw_abandoned};
pub use full_every::FullEvery;
pub use lineage::predecessors;
pub use named::{NamedSnapshot, Taken};
pub use note::RestoreNote;
pub use prune::{PruneOptions, PruneReport};
pub use receive::receive;
pub use repository::{Listing, Repository};
pub use restore::{Description, RestorePoint, RestoreReport, RestoreSource, clone_container};
pub use restore_test::{PassedTest, TestOptions, TestReport};
pub use send::{SendReport, SentSnapshot};
pub use serve::serve;
pub use snapshot::{ContainerSnapshot, Quiescence, SnapshotOptions, SnapshotReport};
pub use staging::{complete_restore, discard_restore, is_half_restored};
pub use status::{BackupStatus, LastSuccess, StatusReport};
pub use target::Target;
pub use verify::{VerifiedFile, verify};
