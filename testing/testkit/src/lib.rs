//! Clusters, fixtures and assertions that the tests of this workspace share. See `README.md`.
//!
//! Unless it returns a `Result`, a function fails the calling test by panicking.
#![allow(clippy::unwrap_used, clippy::panic, reason = "test support")]

#[cfg(feature = "lab")]
mod cluster;
#[cfg(feature = "lab")]
pub mod drbd_utils;
pub mod golden;
pub mod scenario;
pub mod schema;
#[cfg(feature = "states")]
pub mod states;
mod times;
mod workspace;

#[cfg(feature = "lab")]
pub use cluster::*;
#[cfg(feature = "lab")]
pub use uml_lab::{skip, skip_unless_required};
pub use workspace::*;
