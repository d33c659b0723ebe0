//! Operations on one resource of this node.

use std::time::Duration;

use super::automatic;
use super::perform::{complete_request, execute, prefixed, refuse_handover};
use super::reporter::{OBSERVE_TIMEOUT, Reporter, Sink, sink_to};
use super::stopping::LastResort;
use crate::base::child;
use crate::base::error::{Error, Result};
use crate::base::finding::Refusal;
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use crate::control::{agent, authority};
use crate::event::{Observer, Report, Syncing, What};
use crate::exec::Outcome;
use crate::model::plan::Plan;
use crate::model::request::Request;
use crate::model::suppose::Suppose;
use crate::node::NewContainer;
use crate::planner;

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
    run_with(
        cluster,
        resource,
        request,
        Reporter::new(cluster, resource, &sink),
    )
}

/// Like [`run`], for one of several operations in parallel. If it is `forbidden`, only that is reported.
pub(super) fn run_concurrent(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    forbidden: Option<Error>,
    sink: Sink<'_>,
) -> Report {
    cluster.guard.ends_in_order();
    let reporter = || Reporter::new(cluster, resource, sink).per_resource();
    reporter().finish_task(match forbidden {
        Some(why) => Err(why),
        None => run_with(cluster, resource, request, reporter()),
    })
}

/// Like [`run`], for one resource or for several in parallel.
pub(super) fn run_with(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    mut reporter: Reporter<'_>,
) -> Result<Report> {
    let mut node = cluster.backend(resource)?;
    if !cluster.for_agent
        && let Some(delegation) = automatic::Delegation::of(request)
        && let Some(knows) = automatic::decides(node.resource())
    {
        let resource = node.resource();
        return Ok(automatic::follow(
            cluster,
            resource,
            &delegation,
            &knows,
            &reporter,
        ));
    }
    if let Some(refusal) = authority::refuse(cluster, node.resource(), request) {
        return Ok(reporter.refuse(refusal));
    }
    let last_resort = node.host().and_then(|node| LastResort::arm(node, request));
    let result = run_locked(cluster, &mut *node, request, &mut reporter);
    let done = result.as_ref().is_ok_and(|r| r.outcome == Outcome::Done);
    match (
        result,
        last_resort.filter(|_| !done).and_then(LastResort::apply),
    ) {
        (Ok(mut report), silenced) => {
            report.advice = silenced.or(report.advice);
            Ok(reporter.finish(report))
        }
        (Err(e), Some(silenced)) => Err(prefixed(&format!("{silenced}; "), &e)),
        (Err(e), None) => Err(e),
    }
}

/// Locks, plans and executes. The caller reports the end.
fn run_locked(
    cluster: &Cluster,
    node: &mut dyn Backend,
    request: &Request,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    let resource = node.resource().name.clone();
    node.ask_holders(request.asks_holders());
    let request = complete_request(cluster, node, request, reporter)?;
    reporter.set_deadline("look at the system", OBSERVE_TIMEOUT);
    let lock = node.lock(&format!("{} {resource}", request.name()));
    let facts = match (&lock, node.facts()) {
        (Err(_), Err(e)) => return Err(e),
        (_, facts) => facts?,
    };
    let planned = planner::plan(&facts, node.resource(), &request).and_then(|plan| {
        refuse_handover(cluster, node.resource(), &facts, &request).map_or(Ok(plan), Err)
    });
    let mut plan = match planned {
        Ok(plan) => plan,
        Err(refusal) => {
            reporter.emit(What::Refused(refusal.clone()));
            return Ok(Report::new(
                &resource,
                Outcome::Refused(refusal),
                Duration::ZERO,
            ));
        }
    };
    if matches!(request, Request::Reload | Request::Restart { .. })
        && !cluster.for_agent
        && !cluster.is_simulated()
    {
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
    reporter.planned(&plan);
    let mut report = execute(cluster, node, facts, plan, &request, reporter)?;
    if steps_down && matches!(report.outcome, Outcome::Failed { .. }) {
        // A Primary that cannot unmount would keep every other node from starting the service.
        report.advice = node
            .host()
            .and_then(|node| node.kill_all_holders())
            .or(report.advice);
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
    let reporter = Reporter::new(cluster, resource, &|_| {});
    let mut node = cluster.backend(resource)?;
    node.ask_holders(request.asks_holders());
    let mut request = complete_request(cluster, &*node, request, &reporter)?;
    reporter.set_deadline("look at the system", OBSERVE_TIMEOUT);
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
    let reporter = Reporter::new(cluster, resource, &sink);
    let mut node = cluster.node(resource)?;
    cluster.guard.ends_at_once();
    let mut syncing = Syncing::new();
    node.wait_sync(deadline, &mut |drbd| {
        reporter.set_deadline("look at the system", OBSERVE_TIMEOUT);
        let copies = drbd.copies().flat_map(|(_, p)| p.volumes.values());
        let kib = copies.filter_map(|v| v.out_of_sync_kib);
        if let Some(news) = syncing.shows(reporter.started.elapsed(), kib.sum(), drbd.connected()) {
            reporter.emit(news);
        }
    })?;
    let report = Report::new(resource, Outcome::Done, Duration::ZERO);
    Ok(reporter.finish(report))
}

/// Checks whether [`create_container`] could begin now. Changes nothing.
///
/// # Errors
///
/// Those of [`Node::create_container`](crate::Node::create_container) that are known before.
pub fn plan_create_container(cluster: &Cluster, resource: &str, new: &NewContainer) -> Result<()> {
    let mut node = cluster.node(resource)?;
    cluster
        .guard
        .begin(child::MAIN, "look at the system", OBSERVE_TIMEOUT);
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
    let reporter = Reporter::new(cluster, resource, &sink);
    let mut node = cluster.node(resource)?;
    let _lock = node.lock(&format!("create-container {resource} {}", new.name))?;
    reporter.set_deadline(&format!("create container {}", new.name), deadline);
    node.create_container(new, deadline)?;
    let report = Report::new(resource, Outcome::Done, Duration::ZERO);
    Ok(reporter.finish(report))
}
