//! The status of each resource: its active node, its problems, and the command to run.
//!
//! A [`Status`] is one node's observation. An [`Overview`] combines those of all nodes.
//!
//! ```no_run
//! use ha_failover::{Cluster, status};
//!
//! let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
//! let (_local, overviews) = status::survey(&cluster, None)?;
//! for overview in overviews {
//!     println!("{}", overview.headline());
//!     for problem in overview.problems() {
//!         println!("  {}", problem.text);
//!     }
//! }
//! # Ok::<(), ha_failover::Error>(())
//! ```

mod addresses;
mod checklist;
mod combine;
mod details;
mod failovers;
mod gather;
mod judge;
mod local;
mod overview;
mod peers;
mod problem;
mod topology;
mod verdict;
mod view;
mod warnings;

#[cfg(test)]
mod tests;

pub use checklist::{Check, CheckKind, CheckResult};
pub use combine::why_not;
pub(crate) use failovers::Transition;
pub use failovers::{Failover, FailoverKind};
pub(crate) use gather::{look, subjects};
pub use gather::{status, with_warnings};
pub use ha_core::model::records::lock::Working;
pub use local::{Status, StatusRecord, worst};
pub use overview::Overview;
pub use peers::{Answers, everywhere, peer_obstacle, survey};
pub use problem::{Problem, ProblemKind};
pub use verdict::{Verdict, VerdictKind, rank};
pub use view::{NodeState, Space, View};
