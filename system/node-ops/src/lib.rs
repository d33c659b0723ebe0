//! This host, without policy: mounts, who holds them, links and bridges, ARP,
//! kernel modules, partitions, private files, the watchdog.
//!
//! ```no_run
//! use node_ops::mounts::{self, MountOptions};
//! use node_ops::{ErrorKind, modules};
//! use std::path::Path;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! modules::load("drbd", &[("usermode_helper", "/bin/true")])?.done()?;
//! let target = Path::new("/srv/store1");
//! mounts::mount_btrfs(Path::new("/dev/drbd0"), target, &MountOptions::new())?;
//! match mounts::unmount(target) {
//!     Err(error) if error.kind() == ErrorKind::Busy => {
//!         for holder in error.holders() {
//!             eprintln!("{holder}");
//!         }
//!     }
//!     other => other?.done()?,
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Functions that change something return [`Outcome::Done`] if they did, and
//! [`Outcome::AlreadyThere`] if the state was already as requested;
//! [`Outcome::changed`] gives the `bool` of the other crates' `ensure` calls. They never use
//! force: a mount in use stays, and the error names its users.
//!
//! Everything here applies to the namespaces of the calling thread, unless the
//! name says otherwise. [`netns::in_network_namespace_of`] runs link and ARP
//! functions in the namespace of another process.
//!
//! # What this crate does not do
//!
//! It makes no decisions: the caller decides which mount to unmount first,
//! which process to stop, and how long to wait.

#[cfg(feature = "links")]
pub mod arp;
mod data_user;
mod error;
pub mod files;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
#[cfg(feature = "links")]
pub mod gate;
mod holder;
pub mod holders;
pub mod host;
#[cfg(feature = "links")]
pub mod links;
pub mod mask;
pub mod modules;
pub mod mounts;
mod moved;
#[cfg(feature = "links")]
pub mod neighbour;
pub mod netns;
mod outcome;
#[cfg(feature = "partitions")]
pub mod partitions;
pub mod paths;
pub mod process;
pub mod program;
mod shown;
#[cfg_attr(
    not(all(feature = "links", feature = "partitions")),
    allow(dead_code, reason = "only those features make some of the calls")
)]
mod sys;
pub mod tcp;
#[cfg(feature = "serde")]
mod text;
pub mod transport;
pub mod watchdog;

pub use data_user::DataUser;
pub use error::{Error, ErrorKind, Result};
pub use moved::with_path_moved;
pub use outcome::Outcome;
pub use shown::{Shown, shown, shown_lines};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
