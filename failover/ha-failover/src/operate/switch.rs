//! Switchover as one operation, callable on any node.
//!
//! The target starts waiting before the active node releases. Each runs its half with its own lock
//! and rollback, like `handover` and `release`, so a broken connection between them is harmless.

use std::cell::LazyCell;
use std::thread;
use std::time::{Duration, Instant};

use super::automatic;
use super::coordinate::{Coordinator, Side};
use super::parallel::{GroupReport, in_turn, width};
use super::perform::{fencing_timeout, internal};
use super::reporter::{Reporter, Sink, sink_to};
use super::survey::{
    NodeState, REPLY_TIMEOUT, Survey, preflight_all, reports_on, survey_all, survey_node,
};
use super::switch_planning::{Decision, Target, decide, delegation, require_node};
use crate::control::authority;
use crate::control::cluster::Cluster;
use ha_core::error::Result;
use ha_core::event::{Event, EventKind, Observer, Report};
use ha_core::exec::Outcome;
use ha_core::model::request::{Armed, Request};
use ha_core::placement::Resource;
use ha_node::child;

/// How often to poll a target that is still working.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Switches a resource over to `to`, or to the first eligible standby. Can be called on any node.
///
/// The observer receives the events of both nodes. If the target fails, the source resumes the
/// service.
///
/// # Errors
///
/// [`ErrorKind::Peer`](crate::ErrorKind::Peer) if a node is unreachable;
/// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the target is invalid or ambiguous. A refusal
/// is part of the report.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, operate};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::switch(&cluster, "r0", Some("node2"), &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover switch")]
pub fn switch(
    cluster: &Cluster,
    resource: &str,
    to: Option<&str>,
    observer: &mut dyn Observer,
) -> Result<Report> {
    cluster.guard.ends_in_order();
    let sink = sink_to(observer);
    let reporter = Reporter::new(cluster, resource, &sink);
    switch_one(cluster, resource, Target::named(to), None, reporter, &sink)
}

/// Switches over all resources that are active on `from`. To limit each one's downtime, 16 per CPU
/// run at a time.
///
/// # Errors
///
/// [`ErrorKind::Usage`](crate::ErrorKind::Usage) for an unknown node. The report has the result of
/// each resource.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, operate};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::switch_from(&cluster, "node2", &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover switch --from", alias = "drain")]
pub fn switch_from(
    cluster: &Cluster,
    from: &str,
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    cluster.guard.ends_in_order();
    let sink = sink_to(observer);
    let sink: Sink<'_> = &sink;
    let surveys = survey_resources_of(cluster, from)?;
    cluster.guard.over(child::MAIN);
    let reports = in_turn(
        width(),
        None,
        surveys.into_iter().map(|(resource, survey)| {
            let name = resource.name.as_str();
            let work = move || {
                let reporter = || Reporter::new(cluster, name, sink).per_resource();
                if cluster.guard.is_interrupted() {
                    return reporter().finish(Report::new(
                        name,
                        Outcome::not_begun(),
                        Duration::ZERO,
                    ));
                }
                let to = Target::AwayFrom(from);
                reporter().finish_task(switch_one(
                    cluster,
                    name,
                    to,
                    Some(survey),
                    reporter(),
                    sink,
                ))
            };
            (name.to_owned(), work)
        }),
    );
    Ok(GroupReport::new(reports))
}

/// Plans [`switch_from`] without changing anything: one event for each resource that has that node.
///
/// # Errors
///
/// As for [`switch`].
pub fn plan_switch_from(cluster: &Cluster, from: &str) -> Result<Vec<Event>> {
    let surveys = survey_resources_of(cluster, from)?.into_iter();
    let plans = surveys.map(|(resource, survey)| {
        if let Some(left) =
            controlled_elsewhere(cluster, resource, Target::AwayFrom(from), Some(&survey))
        {
            return Ok(left);
        }
        let decide = decide(cluster, resource, Target::AwayFrom(from), Some(survey))?;
        Ok(decide.into_event(cluster, resource))
    });
    plans.collect()
}

/// The dry run's result for a resource that the agent or Pacemaker controls.
fn controlled_elsewhere(
    cluster: &Cluster,
    resource: &Resource,
    to: Target<'_>,
    survey: Option<&Survey>,
) -> Option<Event> {
    let what = if let Some(agent) = automatic::decides(resource) {
        let why = "left to failover-agent, which switches over if a standby is eligible".into();
        delegation(cluster, resource, to, &agent, survey)
            .map_or_else(EventKind::Refused, |_| EventKind::Stays { why })
    } else {
        EventKind::Refused(authority::refuse_switchover(cluster, resource)?)
    };
    Some(Event::new(&cluster.name, Some(&resource.name), what))
}

/// The resources that have this node, and the facts of all nodes about them.
fn survey_resources_of<'a>(
    cluster: &'a Cluster,
    node: &str,
) -> Result<Vec<(&'a Resource, Survey)>> {
    let resources = cluster.placement.resources.iter();
    let its: Vec<_> = resources.filter(|r| r.nodes.contains_key(node)).collect();
    cluster.placement.has_node(node)?;
    let asks = "query the nodes";
    cluster.guard.begin(child::MAIN, asks, REPLY_TIMEOUT * 4);
    // Resources under the agent's control need no ssh.
    let by_agent = |r: &&Resource| automatic::decides(r).is_some();
    let (theirs, ours): (Vec<_>, Vec<_>) = its.into_iter().partition(by_agent);
    let surveys = survey_all(cluster, &ours)?;
    let answers = LazyCell::new(|| preflight_all(cluster, None));
    let theirs = theirs.into_iter().map(|r| {
        let reports = reports_on(r, &answers);
        (
            r,
            Survey {
                reports,
                ..Survey::default()
            },
        )
    });
    Ok(ours.into_iter().zip(surveys).chain(theirs).collect())
}

/// The maximum time until all nodes have answered, and the fence agent about those that did not.
fn survey_timeout(cluster: &Cluster, resource: &Resource) -> Duration {
    let unreachable =
        u32::try_from(resource.data_nodes().len().saturating_sub(2)).unwrap_or(u32::MAX);
    let powers = fencing_timeout(cluster, resource).saturating_mul(unreachable);
    REPLY_TIMEOUT.saturating_mul(4).saturating_add(powers)
}

/// Plans a switchover. The event holds the plan, the refusal, or the reason why none is needed.
///
/// # Errors
///
/// Those of [`switch`].
pub fn plan_switch(cluster: &Cluster, resource: &str, to: Option<&str>) -> Result<Event> {
    let resource = cluster.placement.resource(resource)?;
    if let Some(left) = controlled_elsewhere(cluster, resource, Target::named(to), None) {
        return Ok(left);
    }
    let limit = survey_timeout(cluster, resource);
    let asks = "query the nodes";
    cluster.guard.begin(child::MAIN, asks, limit);
    Ok(decide(cluster, resource, Target::named(to), None)?.into_event(cluster, resource))
}

fn switch_one(
    cluster: &Cluster,
    name: &str,
    to: Target<'_>,
    survey: Option<Survey>,
    reporter: Reporter<'_>,
    sink: Sink<'_>,
) -> Result<Report> {
    let resource = cluster.placement.resource(name)?;
    if let Some(agent) = automatic::decides(resource) {
        if let Target::Node(node) | Target::AwayFrom(node) = to {
            require_node(resource, node)?;
        }
        reporter.set_deadline(
            "run the preflight checks",
            survey_timeout(cluster, resource),
        );
        return Ok(
            match delegation(cluster, resource, to, &agent, survey.as_ref()) {
                Ok(delegation) => {
                    automatic::follow(cluster, resource, &delegation, &agent, &reporter)
                }
                Err(refusal) => reporter.refuse(refusal),
            },
        );
    }
    if let Some(refusal) = authority::refuse_switchover(cluster, resource) {
        return Ok(reporter.refuse(refusal));
    }
    reporter.set_deadline("query the nodes", survey_timeout(cluster, resource));
    let coordinator = Coordinator {
        cluster,
        resource,
        sink,
    };
    let stays = |why| {
        reporter.emit(EventKind::Stays { why });
        Report::new(name, Outcome::Done, Duration::ZERO)
    };
    let (plan, states) = match decide(cluster, resource, to, survey)? {
        Decision::Stays(why) => return Ok(reporter.finish(stays(why))),
        Decision::Unrecorded(why, source) => {
            reporter.set_deadline(
                "end the interrupted release",
                survey_timeout(cluster, resource),
            );
            let released = coordinator.run_alone(*source);
            let is_done = released.outcome == Outcome::Done;
            return Ok(reporter.finish(if is_done { stays(why) } else { released }));
        }
        Decision::Refused(refusal) => return Ok(reporter.refuse(refusal)),
        Decision::Planned(plan, states) => (plan, states),
    };
    reporter.emit(EventKind::SwitchPlanned(plan.clone()));
    if cluster.guard.is_interrupted() {
        return Ok(reporter.finish(Report::new(name, Outcome::not_begun(), Duration::ZERO)));
    }
    reporter.set_deadline(
        "switch over",
        Duration::from_millis(plan.take.deadline_ms().saturating_mul(3)),
    );
    // After an interruption the target may still be waiting; then only the source must resume.
    let handover = format!("handover {name}");
    let left = |s: &NodeState| s.node == plan.to && s.running_command.as_ref() == Some(&handover);
    let waits = states.iter().any(left) && states.iter().any(|s| s.was_interrupted_in("release"));
    let mut states = states;
    let mut side = |node: &str, request: Request| {
        let at = states.iter().position(|s| s.node == node)?;
        let NodeState { node, session, .. } = states.swap_remove(at);
        Some(Side {
            node,
            session,
            request,
        })
    };
    let target = side(&plan.to, plan.take.request().clone());
    let source = plan.give.as_ref().and_then(|give| {
        let mut release = give.request().clone();
        if let Request::Release { peer_armed, .. } = &mut release {
            *peer_armed = Armed::NotAsked;
        }
        side(give.node(), release)
    });
    let target =
        target.ok_or_else(|| internal("a resource without the node it was planned for"))?;
    match source {
        Some(source) if waits => {
            let released = coordinator.run_alone(source);
            if released.outcome != Outcome::Done {
                return Ok(reporter.finish(released));
            }
            let limit = Duration::from_millis(plan.take.deadline_ms());
            reporter.set_deadline(&format!("wait for {}", plan.to), limit + REPLY_TIMEOUT);
            let started = Instant::now();
            while started.elapsed() < limit
                && survey_node(cluster, resource, &plan.to)?
                    .running_command
                    .is_some()
            {
                thread::sleep(POLL_INTERVAL);
            }
            switch_one(cluster, name, Target::Node(&plan.to), None, reporter, sink)
        }
        source => Ok(reporter.finish(coordinator.run(target, source))),
    }
}
