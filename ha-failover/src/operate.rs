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

mod answer;
mod automatic;
mod boot;
mod both;
mod group;
mod lost;
mod perform;
mod spans;
mod stopping;
mod switch;
mod tell;

use std::time::Duration;

use crate::base::child;
use crate::base::error::{Error, Result};
use crate::exec::Outcome;
use crate::model::plan::Plan;
use crate::model::request::Request;
use crate::node::{NewContainer, Node};
use crate::{Refusal, Suppose, agent, event, planner};
use perform::{completed, execute, internal, prefixed};
use stopping::LastResort;
use tell::{Sink, Tell, sink_to};

pub use crate::base::child::{Guard, Word, in_child};
pub use crate::control::cluster::{Cluster, HELPER};
pub use crate::event::{Event, Observer, Report, SCHEMA, SwitchPlan, What};
pub use answer::serve_peer;
pub use boot::{boot, plan_boot, plan_shutdown, shutdown};
pub use group::{GroupOptions, GroupReport, group, plan_group};
pub use lost::{plan_takeover_all, takeover_all};
pub use switch::{Standing, maintenance, plan_switch, plan_switch_from, switch, switch_from, why};

/// Gathering facts has a deadline of its own; this one is for the case that not even that starts.
const LOOK: Duration = Duration::from_secs(120);

/// Carries out a request for one resource of this node.
///
/// Takes the resource's lock, observes, plans, obtains the evidence that a takeover needs, plans again with it, and
/// runs the plan. Missing parts of the request are determined first: whether the peer waits to take over, and whether
/// it is powered. If it was interrupted, run it again: it continues.
///
/// Blocks until the operation has ended: at most the sum of the deadlines of all steps and their undo. On a busy node, a step
/// that waits or reads DRBD's state may end up to a minute after its deadline.
///
/// # Errors
///
/// When it could not be started or recorded. A refusal and a failed step are not errors but [`Report::outcome`]s.
///
/// # Privileges
///
/// Root.
pub fn run(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    observer: &mut dyn Observer,
) -> Result<Report> {
    let sink = sink_to(observer);
    // Before the fence agent is called.
    cluster.guard.ends_in_order();
    run_side(
        cluster,
        resource,
        request,
        Tell::new(cluster, resource, &sink),
    )
}

/// Like [`run`], for one of several operations in parallel. If it is `forbidden`, only that is reported.
pub(crate) fn run_beside(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    forbidden: Option<Error>,
    sink: Sink<'_>,
) -> Report {
    cluster.guard.ends_in_order();
    let tell = || Tell::new(cluster, resource, sink).one_of_several();
    tell().ended(match forbidden {
        Some(why) => Err(why),
        None => run_side(cluster, resource, request, tell()),
    })
}

/// Like [`run`], for one resource or for several in parallel.
fn run_side(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    mut tell: Tell<'_>,
) -> Result<Report> {
    let mut node = cluster.node(resource)?;
    if !cluster.for_agent
        && let Some(wish) = automatic::Wish::of(request)
        && let Some(knows) = automatic::decides(node.resource())
    {
        let resource = node.resource();
        return Ok(automatic::follow(cluster, resource, &wish, &knows, &tell));
    }
    if let Some(refusal) = cluster.left_to_agent(node.resource(), request) {
        return Ok(tell.refused(refusal));
    }
    let last_resort = LastResort::arm(&node, request);
    let result = run_locked(cluster, &mut node, request, &mut tell);
    let done = result.as_ref().is_ok_and(|r| r.outcome == Outcome::Done);
    match (
        result,
        last_resort.filter(|_| !done).and_then(LastResort::apply),
    ) {
        (Ok(mut report), silenced) => {
            report.advice = silenced.or(report.advice);
            Ok(tell.over(report))
        }
        (Err(e), Some(silenced)) => Err(prefixed(&format!("{silenced}; "), &e)),
        (Err(e), None) => Err(e),
    }
}

/// Locks, plans and executes. The caller reports the end.
fn run_locked(
    cluster: &Cluster,
    node: &mut Node,
    request: &Request,
    tell: &mut Tell<'_>,
) -> Result<Report> {
    let resource = node.resource().name.clone();
    node.ask_holders(request.asks_holders());
    let request = completed(cluster, node, request, tell)?;
    tell.begins("look at the system", LOOK);
    let lock = node.lock(&format!("{} {resource}", request.name()));
    let facts = match (&lock, node.facts()) {
        (Err(_), Err(e)) => return Err(e),
        (_, facts) => facts?,
    };
    let planned = planner::plan(&facts, node.resource(), &request).and_then(|plan| {
        crate::preflight::refuse_handover(cluster, (node.resource(), &facts), &request)
            .map_or(Ok(plan), Err)
    });
    let mut plan = match planned {
        Ok(plan) => plan,
        Err(refusal) => {
            tell.event(What::Refused(refusal.clone()));
            return Ok(Report::new(
                &resource,
                Outcome::Refused(refusal),
                Duration::ZERO,
            ));
        }
    };
    if matches!(request, Request::Reload | Request::Restart { .. }) && !cluster.for_agent {
        plan.findings
            .extend(agent::stale_placement(node.resource()));
    }
    // Another node may be about to start the containers, so nothing may restart them here.
    let steps_down = cluster.for_agent && matches!(request, Request::StopFailingWrites { .. });
    if steps_down {
        plan.undo.clear();
    }
    // Without the lock the findings above may still be useful; nothing is done.
    let _lock = lock?;
    tell.planned(&plan);
    let mut report = execute(cluster, node, facts, plan, &request, tell)?;
    if steps_down && matches!(report.outcome, Outcome::Failed { .. }) {
        // A Primary that cannot unmount would keep every other node from starting the service.
        report.advice = node.kill_all_holders().or(report.advice);
    }
    Ok(report)
}

/// Plans a request without changing anything: for the current state, or for a supposed one.
///
/// # Errors
///
/// When the facts of the node cannot be gathered, or the supposition is impossible here.
pub fn plan(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    suppose: &[Suppose],
) -> Result<std::result::Result<Plan, Refusal>> {
    let tell = Tell::new(cluster, resource, &|_| {});
    let mut node = cluster.node(resource)?;
    node.ask_holders(request.asks_holders());
    let mut request = completed(cluster, &node, request, &tell)?;
    tell.begins("look at the system", LOOK);
    let mut facts = node.facts()?;
    for what in suppose {
        what.apply(node.resource(), &mut facts, &mut request)?;
    }
    Ok(planner::plan(&facts, node.resource(), &request))
}

/// Waits until both disks are UpToDate with nothing out of sync, and records that.
///
/// # Errors
///
/// [`ErrorKind::Observe`](crate::ErrorKind::Observe) at the deadline, or as soon as waiting is useless: a split brain,
/// or two copies that differ.
pub fn wait_sync(
    cluster: &Cluster,
    resource: &str,
    deadline: Duration,
    observer: &mut dyn Observer,
) -> Result<Report> {
    let sink = sink_to(observer);
    let tell = Tell::new(cluster, resource, &sink);
    let mut node = cluster.node(resource)?;
    cluster.guard.ends_at_once();
    let mut syncing = event::Syncing::new();
    node.wait_sync(deadline, &mut |drbd| {
        tell.begins("look at the system", LOOK);
        let copies = drbd.copies().flat_map(|(_, p)| p.volumes.values());
        let kib = copies.filter_map(|v| v.out_of_sync_kib);
        if let Some(news) = syncing.shows(tell.begun.elapsed(), kib.sum(), drbd.connected()) {
            tell.event(news);
        }
    })?;
    let report = Report::new(resource, Outcome::Done, Duration::ZERO);
    Ok(tell.over(report))
}

/// Checks whether [`create_container`] could begin now. Changes nothing.
///
/// # Errors
///
/// Those of [`Node::create_container`](crate::Node::create_container) that are known before.
pub fn plan_create_container(cluster: &Cluster, resource: &str, new: &NewContainer) -> Result<()> {
    let mut node = cluster.node(resource)?;
    cluster.guard.begin(child::MAIN, "look at the system", LOOK);
    node.new_container(new).map(drop)
}

/// Creates a container of the placement in the mounted store. Does not start it.
///
/// # Errors
///
/// Those of [`Node::create_container`](crate::Node::create_container).
pub fn create_container(
    cluster: &Cluster,
    resource: &str,
    new: &NewContainer,
    deadline: Duration,
    observer: &mut dyn Observer,
) -> Result<Report> {
    let sink = sink_to(observer);
    let tell = Tell::new(cluster, resource, &sink);
    let mut node = cluster.node(resource)?;
    let _lock = node.lock(&format!("create-container {resource} {}", new.name))?;
    tell.begins(&format!("create container {}", new.name), deadline);
    node.create_container(new, deadline)?;
    let report = Report::new(resource, Outcome::Done, Duration::ZERO);
    Ok(tell.over(report))
}
