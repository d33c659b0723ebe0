//! Creates, reconfigures and repairs a cluster from one node.
//!
//! [`Admin::connect`] logs in to all nodes. An operation, such as [`Create`], locks and surveys them and
//! returns a [`Plan`], which can be shown or run. A plan is a function of the survey, so planning
//! again resumes an interrupted operation.

// The layers, lowest first: `base`, `model`, `protocol` and `applied`. On the nodes, `server` builds on those alone.
// In the client follow `session`, `ensemble`, `progress`, `action`, `plan`, `planners` and `queries`.
mod action;
mod applied;
mod base;
mod ensemble;
mod model;
mod plan;
mod planners;
mod progress;
mod protocol;
mod queries;
mod server;
mod session;
#[cfg(test)]
mod tests;

pub use ha_failover::{Error, Result};
pub use model::blueprint::{ContainerNetwork, ContainerSource, CreateContainer, InterfaceAddress};
pub use model::files::Files;
pub use model::limits::{CpuLimit, Limits, SizeLimit};
pub use model::listed_container::ListedContainer;
pub use model::ready::ReadyCheck;
pub use model::{backup_program, backup_settings};
pub use plan::Plan;
pub use planners::apply::Apply;
pub use planners::change;
pub use planners::clone_container::CloneContainer;
pub use planners::convert_container::ConvertContainer;
pub use planners::create::{Create, DrbdOption, NewNode};
pub use planners::enable::{
    BackupTarget, Disable, EnableAutomatic, EnableBackups, EnableFencing, EnableMonitoring, Engine,
    ExistingEtcd, FenceAgent, Receiver, ReceiverFormat, Tiebreaker, Witness,
};
pub use planners::move_container::MoveContainer;
pub use planners::remove_container::RemoveContainer;
pub use planners::remove_store::RemoveStore;
pub use planners::replace_disk::ReplaceDisk;
pub use planners::replace_node::ReplaceNode;
pub use planners::restore::Restore;
pub use planners::set_container::SetContainer;
pub use planners::support_bundle::SupportBundle;
pub use progress::reporter::{OMISSION, Reporter};
pub use progress::summary::{Difference, PlanSummary, PlannedStep, Progress};
pub use protocol::CommandOutput;
pub use queries::checklist::{Checklist, ChecklistItem, ItemState};
pub use queries::listing::ContainerList;
pub use queries::logs::ConsoleLog;
pub use queries::machines::{CheckMachines, Gap, GapKind, MachineReport, MachinesReport};
pub use queries::shell::Shell;
pub use server::backups::scheduled_snapshots;
pub use server::serve;
pub use session::host::Host;
pub use session::hosts::{Admin, Hosts};
pub use toml_edit;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
