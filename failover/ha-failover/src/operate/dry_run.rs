//! Dry runs. Each function is named after its operation, returns a [`Planned`], and changes nothing.
//!
//! ```
//! # #[cfg(feature = "testing")] {
//! use ha_failover::{Code, Request, Takeover, operate::dry_run, sim::Simulator};
//!
//! let standby = Simulator::example().cluster("node2")?;
//! assert_eq!(dry_run::switch(&standby, "r0", None)?.plans[0].to, "node2");
//!
//! let takeover = dry_run::run(&standby, "r0", &Request::Takeover(Takeover::default()), &[])?;
//! assert!(takeover.refusals[0].because_of(Code::PeerConnected));
//! # }
//! # Ok::<(), ha_failover::Error>(())
//! ```

use super::boot::{plan_boot, plan_shutdown};
use super::group::{GroupOptions, plan_group};
use super::single::{plan, plan_create_container};
use super::switch::{plan_switch, plan_switch_from};
use super::takeover_all::plan_takeover_all;
use crate::control::cluster::Cluster;
use ha_core::error::Result;
use ha_core::event::{Event, EventKind, SwitchPlan};
use ha_core::finding::Refusal;
use ha_core::model::plan::Plan;
use ha_core::model::request::{Request, Takeover};
use ha_core::model::what_if::WhatIf;
use ha_core::planner::group::GroupRequest;
use ha_node::node::NewContainer;

/// The result of a dry run on one or several resources.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the operation may be refused"]
#[non_exhaustive]
pub struct Planned<T = Plan> {
    /// The plans that would run.
    pub plans: Vec<T>,
    /// The resources for which the operation would be refused.
    pub refusals: Vec<Refusal>,
    /// The resources that need no action, or that are left to the agent or Pacemaker.
    pub skipped: Vec<Skipped>,
}

/// A resource for which a dry run has no plan.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// The resource.
    pub resource: String,
    /// The reason, for display.
    pub reason: String,
}

impl<T> Planned<T> {
    /// Whether the operation would be refused for any resource.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        !self.refusals.is_empty()
    }

    fn new(plans: Vec<T>, refusals: Vec<Refusal>) -> Self {
        Planned {
            plans,
            refusals,
            skipped: Vec::new(),
        }
    }

    fn from_events(events: Vec<Event>, plan: fn(EventKind) -> Option<T>) -> Self {
        let mut planned = Self::new(Vec::new(), Vec::new());
        for event in events {
            match event.what {
                EventKind::Refused(refusal) => planned.refusals.push(refusal),
                EventKind::Stays { why, .. } => planned.skipped.push(Skipped {
                    resource: event.resource.unwrap_or_default(),
                    reason: why,
                }),
                other => planned.plans.extend(plan(other)),
            }
        }
        planned
    }
}

/// Plans [`operate::run`](crate::operate::run()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
pub fn run(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    what_if: &[WhatIf],
) -> Result<Planned<Plan>> {
    Ok(match plan(cluster, resource, request, what_if)? {
        Ok(plan) => Planned::new(vec![plan], Vec::new()),
        Err(refusal) => Planned::new(Vec::new(), vec![refusal]),
    })
}

/// Plans [`operate::switch`](crate::operate::switch()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, operate::dry_run};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let planned = dry_run::switch(&cluster, "r0", None)?;
/// for plan in &planned.plans {
///     println!("r0 would move to {}", plan.to);
/// }
/// for refusal in &planned.refusals {
///     println!("{refusal}");
/// }
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover switch --dry-run")]
pub fn switch(cluster: &Cluster, resource: &str, to: Option<&str>) -> Result<Planned<SwitchPlan>> {
    let event = plan_switch(cluster, resource, to)?;
    Ok(Planned::from_events(vec![event], switch_plan))
}

/// Plans [`operate::switch_from`](crate::operate::switch_from()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
pub fn switch_from(cluster: &Cluster, from: &str) -> Result<Planned<SwitchPlan>> {
    let events = plan_switch_from(cluster, from)?;
    Ok(Planned::from_events(events, switch_plan))
}

/// Plans [`operate::takeover_all`](crate::operate::takeover_all()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
pub fn takeover_all(
    cluster: &Cluster,
    failed: &str,
    takeover: &Takeover,
    what_if: &[WhatIf],
) -> Result<Planned<Plan>> {
    let events = plan_takeover_all(cluster, failed, takeover, what_if)?;
    Ok(Planned::from_events(events, local_plan))
}

/// Plans [`operate::group`](crate::operate::group()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
pub fn group(
    cluster: &Cluster,
    request: &GroupRequest,
    options: &GroupOptions,
) -> Result<Planned<Plan>> {
    Ok(match plan_group(cluster, request, options)? {
        Ok(group) => Planned {
            skipped: group
                .stays
                .into_iter()
                .map(|(resource, reason)| Skipped { resource, reason })
                .collect(),
            ..Planned::new([group.takes, group.gives].concat(), Vec::new())
        },
        Err(refusals) => Planned::new(Vec::new(), refusals),
    })
}

/// Plans [`operate::boot`](crate::operate::boot()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
pub fn boot(cluster: &Cluster, only: &[String]) -> Result<Planned<Plan>> {
    let events = plan_boot(cluster, only)?;
    Ok(Planned::from_events(events, local_plan))
}

/// Plans [`operate::shutdown`](crate::operate::shutdown()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
pub fn shutdown(cluster: &Cluster, only: &[String]) -> Result<Planned<Plan>> {
    let events = plan_shutdown(cluster, only)?;
    Ok(Planned::from_events(events, local_plan))
}

/// Plans [`operate::create_container`](crate::operate::create_container()).
///
/// # Errors
///
/// Those with which the operation would fail before its first step.
pub fn create_container(
    cluster: &Cluster,
    resource: &str,
    new: &NewContainer,
) -> Result<Planned<NewContainer>> {
    plan_create_container(cluster, resource, new)?;
    Ok(Planned::new(vec![new.clone()], Vec::new()))
}

fn local_plan(what: EventKind) -> Option<Plan> {
    match what {
        EventKind::Planned(plan) => Some(*plan),
        _ => None,
    }
}

fn switch_plan(what: EventKind) -> Option<SwitchPlan> {
    match what {
        EventKind::SwitchPlanned(plan) => Some(*plan),
        _ => None,
    }
}
