//! Creates, reconfigures and repairs a cluster from one node.
//!
//! [`Admin::connect`] logs in to all nodes. An operation, such as [`Create`], inspects them and
//! returns a [`Plan`], which can be shown or run. Plans follow from the observed state, so planning
//! again resumes an interrupted operation.

mod apply;
pub mod change;
mod create;
mod diff;
mod disk;
mod error;
mod files;
mod host;
mod hosts;
mod node;
mod plan;
mod protocol;
mod random;
mod replace_disk;
mod replace_node;
mod steps;

pub use apply::Apply;
pub use create::{Create, DrbdOption, NewNode};
pub use files::Files;
pub use ha_failover::{Error, Result};
pub use host::Host;
pub use hosts::{Admin, Hosts};
pub use node::serve;
pub use plan::{Difference, Plan, PlanSummary, PlannedStep, Progress, Reporter};
pub use protocol::CommandOutput;
pub use replace_disk::ReplaceDisk;
pub use replace_node::ReplaceNode;
pub use toml_edit;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
