//! A safe interface to liblxc: the containers of an lxcpath, their state, their
//! configuration and their life cycle.
//!
//! ```no_run
//! use std::time::Duration;
//! use lxc_rs::{AttachCommand, Container, ContainerName, CreateSpec, LxcPath, StartOptions};
//!
//! let store = LxcPath::new("/srv/store1/containers")?;
//! let spec = CreateSpec::new(ContainerName::new("m1")?)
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
//! # Overview
//!
//! | task | items |
//! |---|---|
//! | open a container | [`LxcPath`], [`ContainerName`], [`Container::open`] |
//! | list containers | [the table below](#listing-containers), [`autostart()`] |
//! | read the state | [`Container::state`], [`State`], [`Container::init_pidfd`], [`Container::addresses`], [`Container::stats`] |
//! | follow changes | [`StateEvents`], [`StateEvent`], [`Container::wait`], [`Container::wait_gone`] |
//! | start and stop | [`Container::start`], [`StartOptions`], [`Container::start_foreground`], [`Container::shutdown`], [`Container::stop`], [`Container::freeze`], [`PreparedCall`] |
//! | run a command inside | [`AttachCommand`], [`Container::attach_run`], [`Container::attach_piped`], [`AttachChild`], [`Container::console`] |
//! | make it so, and learn whether that changed anything | [`Container::ensure_created`], [`Container::ensure_running`], [`Container::ensure_snapshot`], [`Container::ensure_stopped`], [`Container::ensure_destroyed`] |
//! | change a running container | [`Container::set_cgroup_item`], [`Container::mount`], [`Container::add_device`], [`Container::attach_interface`] |
//! | create, copy and delete | [`CreateSpec`], [`Template`], [`Container::clone_to`], [`Container::rename`], [`Container::destroy`], [`partial`] |
//! | snapshots and checkpoints | [`Container::snapshot`], [`Container::restore_snapshot`], [`Container::checkpoint`] |
//! | configuration | [`Container::config_item`], [`Container::set_config_item`], [`ConfigFile`], [`ConfigChecker`], [`Rootfs`], [`IdMap`] |
//! | read container directories without liblxc | [`layout`] |
//! | handle failures | [`Error`], [`ErrorKind`], [`Outcome`], [`LogLine`] |
//!
//! # Features
//!
//! | feature | effect |
//! |---|---|
//! | `dlopen` | loads `liblxc.so.1` at run time instead of linking it, so the build does not need `lxc-dev` |
//! | `serde` | `Serialize` and `Deserialize` for names, states, events, statistics, snapshots, findings and log lines |
//! | `tokio` | `AsyncContainer`, with changes, waits and commands as futures; `StateEvents::into_stream` |
//! | `tracing` | a `debug` event for each change and a `trace` event for each query, with the fields `operation`, `object` and, after a failure, the [`ErrorKind`] as `error` |
//!
//! None is on by default.
//!
//! # Listing containers
//!
//! | function | lists | result for each | reads the lxcpath | waits for monitors |
//! |---|---|---|---|---|
//! | [`names`] | defined | name | the directory | no |
//! | [`list()`] | defined | a [`Container`], or why it cannot be opened | every configuration | no |
//! | [`states`] | defined | [`State`] | the directory | yes |
//! | [`active`] | running | name | its identity | no |
//! | [`all`] | defined or running | [`ContainerSummary`] | the directory | no |
//! | [`monitored`] | running | name | its identity, for a second at most | no |
//! | [`monitors()`] | running anywhere on this host | lxcpath and name | no | no |
//!
//! "Running" here means that the container has a monitor. That includes containers that were started
//! through another path to the same directory.
//!
//! # What runs where
//!
//! Queries ([`Container::state`], [`Container::init_pidfd`], configuration
//! items) are calls into liblxc in this process; they do not fork. Clones, snapshots, restores, renames and deletions of
//! root file systems that are directories are this crate's own work, on a thread. Every other change runs in a **helper process**, a small program that is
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
//! [`Outcome::Unknown`]. [`Error::may_have_taken_effect`] tells whether a failed call may have
//! changed something.
//!
//! A call with a deadline also returns if the container's monitor or its file system hangs, at most three seconds late.
//! Only looking up the container's own files is not limited: that blocks if I/O is suspended and they are not cached.
//!
//! # Blocking and async
//!
//! The calls of [`Container`] block their thread, queries too: liblxc waits for the container's monitor. With the feature
//! `tokio`, `AsyncContainer` has the same calls as futures, and says what dropping one does.
//!
//! # What this crate does not do
//!
//! It does not use liblxc's private socket protocol, does not run `lxc-*`
//! programs, and does not run functions of the calling program inside a
//! container. The README lists the problems of liblxc that this crate avoids,
//! and where.

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(target_os = "linux"))]
compile_error!("lxc-rs supports only Linux");

mod announce;
#[cfg(feature = "tokio")]
mod asynchronous;
mod attach;
mod autostart;
mod call;
mod checker;
mod checkpoint;
mod child;
mod client;
mod clone;
mod command_cgroup;
mod config;
mod config_file;
mod container;
mod copied;
mod create;
mod dependents;
mod destroy;
mod edits;
mod ended;
mod ensure;
mod error;
mod events;
mod files;
mod fixed_paths;
mod foreground;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod hooks;
mod idmap;
mod include;
mod interactive;
mod job;
mod keys;
pub mod layout;
mod legacy;
mod list;
mod live;
mod loaded;
mod log;
mod modernize;
mod monitors;
mod mount_table;
mod network;
mod os;
mod ownership;
pub mod partial;
mod path;
mod paths_in_text;
mod prepared;
mod reaper;
mod rename;
mod restore;
mod rootfs;
mod runner;
mod shift;
mod snapshot;
mod start_lock;
mod state;
mod stats;
mod storage;
mod sys;
mod template;
mod trace;
mod tree;
mod wire;
mod worker;

#[cfg(feature = "tokio")]
pub use asynchronous::AsyncContainer;
pub use attach::{AttachCommand, AttachOutput, Namespace};
pub use autostart::{Autostart, ToStart, autostart};
pub use checker::{ConfigChecker, Finding, Problem};
pub use child::{AttachChild, Pipes};
pub use clone::CloneOptions;
pub use config_file::{ConfigFile, Item};
pub use container::{Container, StartOptions};
pub use create::CreateSpec;
pub use error::{Error, ErrorKind, Result};
#[cfg(feature = "tokio")]
pub use events::StateStream;
pub use events::{StateEvent, StateEvents};
pub use foreground::Foreground;
pub use idmap::IdMap;
pub use include::{Expanded, Substitute};
#[doc(no_inline)]
pub use layout::Snapshot;
pub use list::{
    ContainerSummary, Listed, active, all, list, monitored, monitors, names, states, unaddressable,
};
pub use live::{Console, Mount};
pub use log::{LogLevel, LogLine};
pub use modernize::{Change, ChangeKind};
pub use path::{ContainerName, LxcPath, global_config_item};
pub use prepared::PreparedCall;
pub use restore::RestoreOptions;
pub use rootfs::Rootfs;
pub use shift::IdShift;
pub use snapshot::SnapshotOptions;
pub use state::{Outcome, State, Unknown};
pub use stats::{CpuStats, IoStats, MemoryStats, NetworkStats, Stats};
pub use sys::Version;
pub use template::{Backing, Template};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
