//! Creates, reconfigures and repairs a cluster from one node.
//!
//! [`Admin::connect`] logs in to all nodes. An operation, such as [`Create`], locks and surveys them and
//! returns a [`Plan`], which can be shown or run. A plan is a function of the survey, so planning
//! again resumes an interrupted operation.

mod action;
mod apply;
#[doc(hidden)]
pub mod backup_program;
mod blueprint;
pub mod change;
mod checklist;
mod containers;
mod convert_container;
mod create;
mod create_container;
mod diff;
mod disk;
mod enable;
mod ensemble;
mod error;
mod examination;
mod files;
mod generation;
mod host;
mod hosts;
mod limits;
mod listing;
mod logs;
mod machines;
mod move_container;
mod named;
mod next_step;
mod node;
mod plan;
mod protocol;
mod random;
mod ready;
mod remove_container;
mod remove_store;
mod replace_disk;
mod replace_node;
mod restore;
mod set_container;
mod shell;
mod steps;
mod support_bundle;
mod survey;
#[cfg(test)]
mod tests;

pub use apply::Apply;
pub use blueprint::{ContainerNetwork, ContainerSource, CreateContainer, InterfaceAddress};
pub use checklist::{Checklist, ChecklistItem, ItemState};
pub use convert_container::ConvertContainer;
pub use create::{Create, DrbdOption, NewNode};
pub use enable::{
    BackupTarget, Disable, EnableAutomatic, EnableBackups, EnableFencing, EnableMonitoring, Engine,
    ExistingEtcd, FenceAgent, Receiver, ReceiverFormat, Tiebreaker, Witness,
};
pub use files::Files;
pub use ha_failover::{Error, Result};
pub use host::Host;
pub use hosts::{Admin, Hosts};
pub use limits::{CpuLimit, Limits, SizeLimit};
pub use listing::{ContainerList, ListedContainer};
pub use logs::ConsoleLog;
pub use machines::{CheckMachines, Gap, GapKind, MachineReport, MachinesReport};
pub use move_container::MoveContainer;
pub use node::serve;
pub use plan::{Difference, OMISSION, Plan, PlanSummary, PlannedStep, Progress, Reporter};
pub use protocol::CommandOutput;
pub use ready::ReadyCheck;
pub use remove_container::RemoveContainer;
pub use remove_store::RemoveStore;
pub use replace_disk::ReplaceDisk;
pub use replace_node::ReplaceNode;
pub use restore::Restore;
pub use set_container::SetContainer;
pub use shell::Shell;
pub use support_bundle::SupportBundle;
pub use toml_edit;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
