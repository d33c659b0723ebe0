//! High availability for LXC containers on DRBD and Btrfs: planned, resumable switchover and
//! failover.
//!
//! ```no_run
//! use ha_failover::{Cluster, Event, operate};
//!
//! let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
//! // Switches r0 over to the standby.
//! let report = operate::switch(&cluster, "r0", None, &mut |event: &Event| println!("{event}"))?;
//! report.done()?;
//! # Ok::<(), ha_failover::Error>(())
//! ```
//!
//! # Overview
//!
//! | task | items |
//! |---|---|
//! | describe the stores | [`Placement`]: nodes, mount points, containers, timeouts and fencing, from a file or a [builder](Placement::builder) |
//! | connect to the cluster | [`Cluster`]: a placement, as seen from this node. [`Cluster::load`] works with the installed programs, [`Cluster::embedded`] without them |
//! | switch over, fail over, start, stop | [`operate`], with a [`Request`]; [`operate::dry_run`] only plans |
//! | follow an operation | [`Event`]: one step or plan; [`Report`]: the result, with its [`Outcome`] |
//! | read the state | [`status`](mod@status): the active node and the eligible standbys; [`watch`](mod@watch) does so continuously |
//! | fence | [`Fencer`]; promoting without a peer's consent requires [`FenceEvidence`] |
//! | reach the peers without ssh | [`peer`], [`Cluster::with_transport`] |
//! | pause automatic failover | [`agent`] |
//! | plan without a cluster | [`plan()`]: a pure function from a node's [`facts`] to a [`Plan`] or a [`Refusal`] |
//! | audit | [`Node::history`], [`journal`] |
//! | test without root | `sim::Simulator` |
//! | errors | [`Error`], [`ErrorKind`], [`Finding`] |
//!
//! | feature | adds |
//! |---|---|
//! | `dlopen` | loads liblxc at run time instead of linking it |
//! | `schema` | JSON Schemas of the serialized types |
//! | `testing` | the module `sim` |
//! | `tracing` | a span for each operation and step |
//!
//! Each step is recorded in the journal, and rolled back if a later step fails. After a crash, a rerun inspects the
//! system and plans the remaining steps.
//!
//! DRBD's `UpToDate` is only one node's view. A Primary that fails and boots alone is `UpToDate`,
//! and DRBD would promote it even if the peer has taken over. A record on each node, the ledger, prevents that.
//!
//! This crate does not decide that a peer has failed. For automatic failover, see `ha-agent`.
//!
//! # Calls block
//!
//! An operation blocks its thread, possibly for minutes. In an async program, move a clone of the
//! [`Cluster`] to a blocking thread (tokio's `spawn_blocking`) and send each [`Event`] into a
//! channel. Dropping the future does not cancel the operation: use [`Cluster::cancellable`], and
//! wait for the report. [`try_in_child`] works only before any thread is started.

#![cfg_attr(docsrs, feature(doc_cfg))]

/// A path in the runtime directory. Unit tests get one that cannot exist, so they never touch the
/// host's state.
macro_rules! runtime_path {
    ($name:literal) => {
        if cfg!(test) {
            concat!("/proc/no-ha-failover/", $name)
        } else {
            concat!("/run/ha-failover/", $name)
        }
    };
}

mod base;
mod confirmation;
mod control;
#[doc(hidden)]
pub mod drbd_helper;
mod embedded;
mod event;
#[doc(hidden)]
pub mod exec;
#[doc(hidden)]
pub mod fence;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
#[cfg(test)]
mod layers;
mod model;
#[doc(hidden)]
pub mod node;
pub mod operate;
pub mod placement;
#[doc(hidden)]
pub mod planner;
#[doc(hidden)]
pub mod preflight;
#[doc(hidden)]
pub mod secret;
#[doc(hidden)]
pub mod setup;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
mod state;
pub mod status;
pub mod watch;

pub use base::{exit, runtime};
pub use control::{agent, peer};
#[doc(inline)]
pub use exec::journal;
pub use model::facts;

// The other crates of this project use these modules. They are released, so they stay.
#[doc(hidden)]
pub use {
    base::{human, threads},
    control::{disarmed, pacemaker},
    model::{action, quorum, readiness, recovery, replica},
    node::{managers, probe, silence},
    state::{backups, damage, ledger, marker, verify},
};

#[doc(hidden)]
pub use base::done::Done;
pub use base::done::{Failure, FailureKind};
pub use base::error::{Error, ErrorKind, Result};
pub use base::exit_status::ExitStatus;
pub use base::finding::{Code, Finding, Refusal, Severity};
pub use base::remedy::{Program, Remedy, Subcommand};
#[doc(inline)]
pub use exec::Outcome;
#[doc(no_inline)]
pub use facts::Facts;
pub use fence::command::CommandFencer;
#[doc(inline)]
pub use model::action::Action;
pub use model::evidence::{Attestation, FenceEvidence, Fencer, Power};
pub use model::plan::{EvidenceNeed, Irreversible, Lasts, Plan, Step, Undo};
pub use model::request::{Armed, GrowOptions, ReleaseOptions, Request, Takeover};
pub use model::what_if::WhatIf;
pub use node::{NewContainer, Node, SpaceReport, Trouble};
#[doc(no_inline)]
pub use operate::try_in_child;
pub use operate::{
    CancelHandle, Cluster, Event, EventKind, EventRecord, Observer, Planned, Report,
};
pub use placement::{Placement, Resource};
#[doc(inline)]
pub use planner::group::GroupRequest;
pub use planner::group::{GroupPlan, PeerReport};
#[doc(inline)]
pub use planner::plan;
pub use state::drills::LastDrill;
pub use state::lock::Lock;
pub use state::maintenance::Maintenance;
pub use status::{Status, Verdict};

// Runs plans step by step, in tests of programs that use this crate.
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub use {
    exec::world::World,
    exec::{Control, Event as StepEvent, Executor, Progress, Watch},
    model::plan::Runnable,
};

/// The README's program compiles.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
