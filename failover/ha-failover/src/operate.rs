//! Switchover, failover and the other operations, each as one blocking call.
//!
//! ```no_run
//! use ha_failover::{Cluster, Event, Request, Takeover, operate};
//!
//! let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
//! let request = Request::Takeover(Takeover::default());
//! let report = operate::run(&cluster, "r0", &request, &mut |event: &Event| println!("{event}"))?;
//! report.done()?; // refused, undone, incomplete and unknown are errors here
//! # Ok::<(), ha_failover::Error>(())
//! ```
//!
//! An operation locks the resource, gathers facts, plans, fences if necessary, and executes the
//! plan. It reports progress as [`Event`]s. [`dry_run`] only plans. The examples use
//! `sim::Simulator`, from the `testing` feature.
//!
//! A thread that hangs in the kernel cannot be cancelled. A program that must exit on time
//! regardless runs its operations in a supervised child process: see [`try_in_child`].

mod addresses;
mod attestation;
mod automatic;
mod boot;
mod bystanders;
mod coordinate;
mod driver;
pub mod dry_run;
mod eligibility;
mod execute;
mod group;
mod guest;
pub mod integrity;
mod maintenance;
mod parallel;
mod peer_checks;
mod peer_server;
mod perform;
mod power;
mod reporter;
mod single;
mod spans;
mod stopping;
mod survey;
mod switch;
mod switch_planning;
mod takeover_all;
#[cfg(test)]
mod tests;

pub use crate::control::cluster::{CancelHandle, Cluster, HELPER};
pub use boot::{boot, plan_boot, plan_shutdown, shutdown};
pub use dry_run::Planned;
pub use eligibility::{Eligibility, why};
pub use group::{GroupOptions, group, plan_group};
pub use guest::{
    announce_step, await_failover, await_healthy_containers, await_standby, set_guest_running,
};
pub use ha_core::event::{
    EndOutcome, EndRecord, Event, EventBody, EventKind, EventRecord, FailedStep, GroupRecord,
    Observer, PlanRecord, Report, SCHEMA, StepOutcome, StepRecord, StepResult, SwitchPlan,
    SwitchRecord,
};
pub use ha_node::child::{Guard, SupervisorMessage, in_child, try_in_child};
pub use maintenance::maintenance;
pub use parallel::GroupReport;
pub use peer_server::serve_peer;
pub use power::power;
pub use single::{create_container, plan, plan_create_container, run, wait_sync};
pub use switch::{plan_switch, plan_switch_from, switch, switch_from};
pub use takeover_all::{plan_takeover_all, takeover_all};
