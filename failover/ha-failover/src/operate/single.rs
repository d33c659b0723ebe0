//! Operations on one resource of this node.

use std::time::Duration;

use super::automatic;
use super::automatic::Delegation;
use super::bystanders::Bystanders;
use super::driver::{self, Prepared, Purpose};
use super::execute::execute;
use super::perform::prefixed;
use super::reporter::{OBSERVE_TIMEOUT, Reporter, Sink, sink_to};
use super::stopping::LastResort;
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use crate::control::{agent, authority};
use ha_core::error::{Error, Result};
use ha_core::event::{EventKind, Observer, Report, Syncing};
use ha_core::exec::Outcome;
use ha_core::finding::Refusal;
use ha_core::model::facts::Drbd;
use ha_core::model::plan::Plan;
use ha_core::model::request::Request;
use ha_core::model::what_if::WhatIf;
use ha_node::child;
use ha_node::node::NewContainer;

/// Carries out a request for one resource of this node.
///
/// Locks the resource, gathers facts, plans, fences if necessary, plans again and executes. It
/// first queries what the request leaves open: whether the peer is waiting to take over, and its
/// power state. To resume an interrupted operation, call it again.
///
/// Blocks for at most the sum of the deadlines of all steps and their rollback. On a busy node, a
/// step that only waits or reads can overrun its deadline by up to a minute.
///
/// # Errors
///
/// If the operation cannot be started or recorded. Refusals and failed steps are reported in
/// [`Report::outcome`].
///
/// # Privileges
///
/// Root.
///
/// # Examples
///
/// Fences the peer, and starts the resource on this node:
///
/// ```no_run
/// use ha_failover::{Cluster, Event, Takeover, operate};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::run(&cluster, "r0", &Takeover::default().into(), &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(
    alias = "failover takeover",
    alias = "failover start",
    alias = "failover stop"
)]
pub fn run(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    observer: &mut dyn Observer,
) -> Result<Report> {
    // Before the fence agent is called.
    cluster.guard.ends_in_order();
    let sink = sink_to(observer);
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
        && let Some(delegation) = Delegation::of(request)
        && let Some(status) = automatic::decides(node.resource())
    {
        let resource = node.resource();
        return Ok(automatic::follow(
            cluster,
            resource,
            &delegation,
            &status,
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
    let Prepared {
        request,
        facts,
        plan,
        lock,
    } = driver::prepare(cluster, node, request, Purpose::Run, reporter)?;
    let mut plan = match plan {
        Ok(plan) => plan,
        Err(refusal) => {
            reporter.emit(EventKind::Refused(refusal.clone()));
            let refused = Outcome::Refused(refusal);
            return Ok(Report::new(&facts.resource, refused, Duration::ZERO));
        }
    };
    if matches!(request, Request::Reload | Request::Restart { .. })
        && !cluster.for_agent
        && node.host().is_some()
    {
        plan.findings_mut().extend(match request {
            Request::Reload if lock.is_ok() => agent::reload_agent(node.resource()),
            _ => agent::stale_placement(node.resource()),
        });
    }
    // Another node may be about to start the containers, so nothing may restart them here.
    let steps_down = cluster.for_agent && matches!(request, Request::StopFailingWrites { .. });
    if steps_down {
        plan.forgo_undo();
    }
    // Without the lock the findings above may still be useful; nothing is done.
    let _lock = lock?;
    reporter.planned(&plan);
    let mut report = execute(cluster, node, facts, plan, &request, reporter)?;
    if steps_down && matches!(report.outcome, Outcome::Failed { .. }) {
        // A Primary that cannot unmount would keep every other node from starting the service.
        report.advice = node
            .host()
            .and_then(|node| node.operation().kill_all_holders())
            .or(report.advice);
    }
    Ok(report)
}

/// Plans a request for the current or a hypothetical state. Changes nothing. See also
/// [`dry_run::run`](super::dry_run::run).
///
/// # Errors
///
/// If the facts cannot be gathered, or `suppose` does not apply to this node.
///
/// # Examples
///
/// ```
/// # #[cfg(feature = "testing")] {
/// use ha_failover::{Request, operate, sim::Simulator};
///
/// let sim = Simulator::example();
/// let plan = operate::plan(&sim.cluster("node1")?, "r0", &Request::Stop, &[])?;
/// assert!(plan.is_ok_and(|plan| plan.stops().contains("web")));
/// # }
/// # Ok::<(), ha_failover::Error>(())
/// ```
pub fn plan(
    cluster: &Cluster,
    resource: &str,
    request: &Request,
    suppose: &[WhatIf],
) -> Result<std::result::Result<Plan, Refusal>> {
    let reporter = Reporter::new(cluster, resource, &|_| {});
    let mut node = cluster.backend(resource)?;
    let refusal = if !cluster.for_agent
        && Delegation::of(request).is_some()
        && let Some(agent) = automatic::decides(node.resource())
    {
        automatic::refuse_while_frozen(cluster, resource, &agent)
    } else {
        authority::refuse(cluster, node.resource(), request)
    };
    if let Some(refusal) = refusal {
        return Ok(Err(refusal));
    }
    let purpose = Purpose::DryRun(suppose);
    let prepared = driver::prepare(cluster, &mut *node, request, purpose, &reporter)?;
    Ok(prepared.plan.map(|mut plan| {
        let bystanders = Bystanders::of(cluster, resource, &prepared.request, plan.evidence());
        plan.findings_mut().extend(bystanders.findings());
        plan
    }))
}

/// Waits until both disks are UpToDate with nothing out of sync, and records that.
///
/// # Errors
///
/// [`ErrorKind::Observe`](crate::ErrorKind::Observe) at the deadline, or at once on a split brain
/// or replicas that differ.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, operate};
/// use std::time::Duration;
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::wait_sync(&cluster, "r0", Duration::from_secs(3600), &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover wait-sync")]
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
    let mut report_progress = |drbd: &Drbd| {
        reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
        let copies = drbd.copies().flat_map(|(_, p)| p.volumes.values());
        let kib = copies.filter_map(|v| v.out_of_sync_kib);
        if let Some(news) = syncing.shows(reporter.started.elapsed(), kib.sum(), drbd.connected()) {
            reporter.emit(news);
        }
    };
    node.wait_until_confirmed(deadline, &mut report_progress, &|resource, _, peer| {
        cluster.ask_to_confirm(resource, peer)
    })?;
    Ok(reporter.finish(Report::new(resource, Outcome::Done, Duration::ZERO)))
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
        .begin(child::MAIN, "read the system state", OBSERVE_TIMEOUT);
    node.new_container(new).map(drop)
}

/// Creates a container of the placement in the mounted store. Does not start it. The outcome is incomplete if the copy
/// lacks something.
///
/// # Errors
///
/// Those of [`Node::create_container`](crate::Node::create_container).
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, NewContainer, operate};
/// use std::time::Duration;
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// let web = NewContainer::new("web", "/srv/images/web".as_ref(), "/srv/images/web.conf".as_ref());
/// operate::create_container(&cluster, "r0", &web, Duration::from_secs(600), &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover create-container")]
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
    let _lock = node
        .records()
        .lock_after_the_agent(&format!("create-container {resource} {}", new.name))?;
    reporter.set_deadline(&format!("create container {}", new.name), deadline);
    let outcome = match &node.import_container(new, deadline)?[..] {
        [] => Outcome::Done,
        lost => Outcome::Incomplete {
            failed: vec![(
                format!("create container {}", new.name),
                ha_core::done::Failure::omitted(lost),
            )],
        },
    };
    let report = Report::new(resource, outcome, Duration::ZERO);
    Ok(reporter.finish(report))
}
