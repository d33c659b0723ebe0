//! A safe interface to liblxc: the containers of an lxcpath, their state, their
//! configuration and their life cycle.
//!
//! ```no_run
//! use std::time::Duration;
//! use lxc_rs::{AttachCommand, Container, ContainerName, CreateSpec, LxcPath, StartOptions};
//!
//! let store = LxcPath::new("/srv/store1/containers")?;
//! let spec = CreateSpec::new(ContainerName::new("m1")?)
//!     .system_defaults()
//!     .config("lxc.net.0.type", "empty")
//!     .tree("/srv/images/debian");
//! let m1 = Container::create(&store, spec, Duration::from_secs(60))?.done()?;
//! m1.start(&StartOptions::new(), Duration::from_secs(30))?.done()?;
//! let hostname = AttachCommand::new("hostname");
//! let output = m1.attach_run(&hostname, Duration::from_secs(10))?.done()?;
//! assert_eq!(output.stdout, b"m1\n");
//! m1.shutdown(Duration::from_secs(60))?.done()?;
//! # Ok::<(), lxc_rs::Error>(())
//! ```
//!
//! # What runs where
//!
//! Queries ([`Container::state`], [`Container::init_pidfd`], configuration
//! items) are calls into liblxc in this process; they do not fork. Everything
//! that changes something runs in a **helper process**, a small program that is
//! embedded in the crate and executed from memory. For these functions liblxc
//! forks and continues to work in the child, which is not safe in a program
//! with threads. It waits for its children itself, which fails in a program
//! that ignores SIGCHLD or collects every child. It changes umask and
//! environment variables, and it can hang. In the helper, none of this affects
//! the caller: the helper has one thread, default signals and its own log, and
//! it can be killed at the deadline.
//!
//! # Errors and deadlines
//!
//! liblxc only returns success or failure; the reason is in its log. So every
//! [`Error`] contains the log lines of exactly that call. A call that takes
//! longer than its deadline is neither an error nor a success, but
//! [`Outcome::Unknown`].
//!
//! # Calls block
//!
//! Calls block their thread, queries too: liblxc waits for the container's
//! monitor. An async program opens the container and makes the call on a thread
//! that may block, for example inside tokio's `spawn_blocking`. Dropping that
//! future does not end the call, so use the call's own deadline instead of a
//! timeout around the future.
//!
//! # What this crate does not do
//!
//! It does not use liblxc's private socket protocol, does not run `lxc-*`
//! programs, and does not run functions of the calling program inside a
//! container. The README lists the problems of liblxc that this crate avoids,
//! and where.

mod ahead;
mod announce;
mod attach;
mod autostart;
mod call;
mod checkpoint;
mod clone;
mod config;
mod config_file;
mod container;
mod copied;
mod create;
mod ended;
mod error;
mod events;
mod files;
mod foreground;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod idmap;
mod include;
mod interactive;
mod judge;
mod keys;
pub mod layout;
mod legacy;
mod list;
mod live;
mod locate;
mod log;
mod modernize;
mod network;
mod os;
pub mod partial;
mod path;
mod reaper;
mod rootfs;
mod runner;
mod shift;
mod snapshot;
mod state;
mod sys;
mod template;
mod tree;
mod wire;

pub use ahead::Ahead;
pub use attach::{AttachChild, AttachCommand, AttachOutput, Namespace};
pub use autostart::{Autostart, ToStart, autostart};
pub use clone::CloneOptions;
pub use config_file::{ConfigFile, Item};
pub use container::{Container, StartOptions};
pub use create::CreateSpec;
pub use error::{Error, ErrorKind, Result};
pub use events::{StateEvent, StateEvents};
pub use foreground::Foreground;
pub use idmap::IdMap;
pub use include::{Expanded, Substitute};
pub use judge::{Finding, Judge, Problem};
pub use layout::Snapshot;
pub use list::{Known, Listed, active, all, list, monitored, names, states, unaddressable};
pub use live::{Console, Mount};
pub use locate::monitors;
pub use log::{LogLevel, LogLine};
pub use modernize::{Change, Now};
pub use path::{ContainerName, LxcPath, global_config_item};
pub use rootfs::Rootfs;
pub use snapshot::{RestoreOptions, SnapshotOptions};
pub use state::{Outcome, State, Unknown};
pub use sys::Version;
pub use template::{Backing, Template};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
