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
//! The planner and the executor are in [`ha_core`], and the real node is in [`ha_node`]. Structs and variants may
//! gain fields in any release, so match them with `..`.
//!
//! # Calls block
//!
//! An operation blocks its thread, possibly for minutes. In an async program, move a clone of the
//! [`Cluster`] to a blocking thread (tokio's `spawn_blocking`) and send each [`Event`] into a
//! channel. Dropping the future does not cancel the operation: use [`Cluster::cancellable`], and
//! wait for the report. [`try_in_child`] works only before any thread is started.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod confirmation;
mod control;
pub mod drbd_helper;
mod embedded;
#[cfg(feature = "unstable-fuzz")]
#[doc(hidden)]
pub mod fuzz;
mod host;
pub mod operate;
pub mod preflight;
pub mod setup;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
pub mod status;
pub mod watch;

pub use control::{agent, disarmed, pacemaker, peer};
#[doc(no_inline)]
pub use facts::Facts;
pub use ha_core::done::{Failure, FailureKind};
pub use ha_core::error::{Error, ErrorKind, Result};
pub use ha_core::exec::Outcome;
pub use ha_core::exit_status::ExitStatus;
pub use ha_core::finding::{Code, Finding, Refusal, Severity};
pub use ha_core::model::action::Action;
pub use ha_core::model::evidence::{Attestation, FenceEvidence, Fencer, Power};
pub use ha_core::model::facts;
pub use ha_core::model::plan::{EvidenceNeed, Irreversible, Lasts, Plan, Step, Undo};
pub use ha_core::model::records::maintenance::Maintenance;
pub use ha_core::model::request::{Armed, GrowOptions, ReleaseOptions, Request, Takeover};
pub use ha_core::model::what_if::WhatIf;
pub use ha_core::planner::group::{GroupPlan, GroupRequest, PeerReport};
pub use ha_core::planner::plan;
pub use ha_core::remedy::{Program, Remedy, Subcommand};
pub use ha_core::{exit, placement, runtime};
pub use ha_node::fence::command::CommandFencer;
pub use ha_node::journal;
pub use ha_node::node::{NewContainer, Node, SpaceReport, Trouble};
pub use ha_node::state::drills::LastDrill;
pub use ha_node::state::lock::Lock;
#[doc(no_inline)]
pub use operate::try_in_child;
pub use operate::{
    CancelHandle, Cluster, Event, EventKind, EventRecord, Observer, Planned, Report,
};
pub use placement::{Placement, Resource};
pub use status::{Status, Verdict};

/// Gives the unit tests a runtime directory that cannot exist, so they never touch the host's state.
#[cfg(test)]
#[ctor::ctor(unsafe)]
fn isolate_runtime_directory() {
    ha_core::runtime::relocate("/proc/no-ha-failover").expect("nothing has used it yet");
}

/// The README's program compiles.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
