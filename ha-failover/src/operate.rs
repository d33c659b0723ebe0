//! Operations, each as one call: lock, observe, plan, obtain evidence, plan again, run, report.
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
//! Every front end (the program `failover`, an agent, a cluster manager's resource agent) calls these functions and
//! shows the same [`Event`]s; it makes no decisions. All functions block until the operation has ended.
//!
//! A thread that hangs in the kernel cannot be ended, so a program that must end in time runs its operations with
//! [`in_child`].

mod automatic;
mod boot;
mod coordinate;
pub mod dry_run;
mod eligibility;
mod group;
mod maintenance;
mod parallel;
mod peer_server;
mod perform;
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

pub use crate::base::child::{Guard, Word, Word as SupervisorMessage, in_child};
pub use crate::control::cluster::{CancelHandle, Cluster, HELPER};
pub use crate::event::{
    EndOutcome, EndRecord, Event, EventBody, EventRecord, FailedStep, GroupRecord, Observer,
    PlanRecord, Report, SCHEMA, StepOutcome, StepRecord, StepResult, SwitchPlan, SwitchRecord,
    What, What as EventKind,
};
pub use boot::{boot, plan_boot, plan_shutdown, shutdown};
pub use dry_run::Planned;
pub use eligibility::{Standing, Standing as Eligibility, why};
pub use group::{GroupOptions, group, plan_group};
pub use maintenance::maintenance;
pub use parallel::GroupReport;
pub use peer_server::serve_peer;
pub use single::{create_container, plan, plan_create_container, run, wait_sync};
pub use switch::{plan_switch, plan_switch_from, switch, switch_from};
pub use takeover_all::{plan_takeover_all, takeover_all};
