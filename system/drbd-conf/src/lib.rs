//! drbd.conf: parse, check, and resolve for one node.
//!
//! ```no_run
//! let config = drbd_conf::Config::load("/etc/drbd.conf")?;
//! for warning in config.warnings() {
//!     eprintln!("{warning}");
//! }
//! let view = config.require("r0")?.for_node("node1")?;
//! for volume in &view.volumes {
//!     println!("{} on {:?}", volume.device.display(), volume.disk);
//! }
//! # Ok::<(), drbd_conf::Error>(())
//! ```
//!
//! The grammar is that of drbd-utils for DRBD 8.4 and 9, old forms included. Every error and every
//! warning carries file, line and column, shows the line, and has a stable code. With the feature
//! `drbd-nl`, `NodeView::ensure_up`, `ensure_adjusted` and `ensure_down` do what `drbdadm` would, and `up`, `adjust` and
//! `down` return their steps. The feature `tokio` adds their async forms.
//!
//! Note: a device's name depends on the node. The same volume may be `/dev/drbd1` here and
//! `/dev/drbd2` on the peer. Take the name from the [`NodeView`] of the node where it is used.
//!
//! This crate does not talk to DRBD Proxy; a view lists the commands for it.

#[cfg(feature = "drbd-nl")]
mod adjust;
mod build;
mod dump;
mod edit;
#[cfg(feature = "drbd-nl")]
mod ensure;
mod error;
#[cfg(feature = "drbd-nl")]
mod expand;
mod lint;
mod model;
mod name;
mod pieces;
mod quote;
mod schema;
mod settings;
mod source;
mod syntax;
#[cfg(feature = "drbd-nl")]
mod verbs;
mod view;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[cfg(feature = "drbd-nl")]
pub use adjust::{Running, RunningConnection, RunningVolume, adjust_all};
pub use edit::{Document, ResourceFile};
#[cfg(feature = "drbd-nl")]
pub use ensure::execute;
pub use error::{Diagnostic, Error, ErrorKind, Result, Severity};
#[cfg(feature = "drbd-nl")]
pub use expand::{LeftOut, Step};
pub use model::{
    Address, Config, Connection, Family, Global, Host, HostName, MetaDisk, PathEnd, Proxy,
    Resource, Volume, Volumes,
};
pub use name::{Name, same_host};
#[doc(hidden)]
pub use schema::every_option;
pub use schema::{Drbdadm, Section, Unit};
pub use settings::{After, Sections, Setting, Settings, Value};
pub use source::{Location, secret_values};
pub use view::{NodeView, PeerView, SettingsOf, VolumeView};

/// A diagnostic about something that still works.
pub type Warning = Diagnostic;

impl Config {
    /// Reads a configuration file and everything it includes.
    ///
    /// Includes are relative to the including file. Patterns are expanded in alphabetical order.
    /// Each file is read once.
    ///
    /// # Errors
    /// `Io`, `Syntax`, `IncludeCycle` or `Invalid`; the error carries every diagnostic found.
    pub fn load(path: impl AsRef<Path>) -> Result<Config> {
        build::Builder::load(path.as_ref())
    }

    /// Reads `main` and its includes from `files` instead of the file system, to check an edit before it is saved.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn from_files(main: &Path, files: &BTreeMap<PathBuf, String>) -> Result<Config> {
        build::Builder::from_files(main, files)
    }

    /// Reads a configuration from a string. `name` is used in messages, and includes are relative
    /// to its directory.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn parse(text: &str, name: impl AsRef<Path>) -> Result<Config> {
        build::Builder::parse(text, name.as_ref())
    }
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
