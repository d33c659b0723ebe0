//! What a node does at boot and before shutdown.

mod retry;
mod shutdown;

use std::time::Duration;

use super::group::{GroupReport, side_by_side};
use super::{Cluster, Event, LOOK, Observer, Report, Sink, Tell, What, execute, sink_to};
use crate::base::error::Result;
use crate::control::pacemaker;
use crate::exec::Outcome;
use crate::model::action::Action;
use crate::model::facts::{Drbd, Facts, Role};
use crate::model::plan::Plan;
use crate::model::request::Request;
use crate::node::Node;
use crate::placement::Resource;
use crate::planner;

/// Brings the resources up, and serves those that this node owns if the peer is present and agrees. All in parallel,
/// because each may have to wait for its peer. Without names: all resources of the placement.
///
/// # Errors
///
/// [`ErrorKind::UnknownResource`](crate::ErrorKind::UnknownResource). The result for each resource is in the report.
pub fn boot(
    cluster: &Cluster,
    only: &[String],
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    each(cluster, only, observer, up_and_start)
}

/// Stops what this node serves, and removes the resources from the kernel. All in parallel. Without names: all
/// resources of the placement.
///
/// Obstacles are removed by force: processes that use the store are terminated, a running operation is interrupted, and
/// writes that DRBD has suspended fail.
///
/// # Errors
///
/// As [`boot`].
pub fn shutdown(
    cluster: &Cluster,
    only: &[String],
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    let cluster = shutdown::with_dropped(cluster);
    each(&cluster, only, observer, shutdown::unless_agent_decides)
}

impl Cluster {
    /// [`shutdown`](fn@shutdown) for a machine that is going down: it also stops resources that the agent controls.
    ///
    /// # Errors
    ///
    /// As [`boot`].
    pub fn shutdown_system(
        &self,
        only: &[String],
        observer: &mut dyn Observer,
    ) -> Result<GroupReport> {
        let cluster = shutdown::with_dropped(self);
        each(&cluster, only, observer, shutdown::stop_and_down)
    }

    /// Finishes a [`boot`] that was refused or did not reach its peer. Blocks until it succeeds, another node is
    /// active, an operator intervenes, or it is interrupted.
    ///
    /// # Errors
    ///
    /// As [`boot`].
    pub fn retry_boot(&self, only: &[String], observer: &mut dyn Observer) -> Result<GroupReport> {
        each(self, only, observer, retry::until_done)
    }
}

/// Plans [`boot`] without changing anything: one event for each resource. For a resource that is not up yet, the plan
/// is only to bring it up: whether this node serves it then depends on its peer.
///
/// # Errors
///
/// As for [`boot`], and when the facts of this node cannot be gathered.
pub fn plan_boot(cluster: &Cluster, only: &[String]) -> Result<Vec<Event>> {
    plan_each(cluster, only, |node, facts| {
        let resource = node.resource();
        let up = planned(&facts, resource, &Request::Boot);
        // A resource that is up already has only records left to write.
        let is_up = |plan: &Plan| plan.steps().iter().all(|s| s.action.only_records());
        if !matches!(&up, What::Planned(plan) if is_up(plan)) {
            return vec![up];
        }
        match stays_secondary(&cluster.name, facts.ledger.owner.as_deref()) {
            Some(why) => vec![What::Stays { why }],
            None => vec![planned(&facts, resource, &Request::Start)],
        }
    })
}

/// Plans [`shutdown`](fn@shutdown) without changing anything: events for each resource.
///
/// # Errors
///
/// As [`plan_boot`].
pub fn plan_shutdown(cluster: &Cluster, only: &[String]) -> Result<Vec<Event>> {
    plan_each(&shutdown::with_dropped(cluster), only, shutdown::plan)
}

fn planned(facts: &Facts, resource: &Resource, request: &Request) -> What {
    match planner::plan(facts, resource, request) {
        Ok(plan) => What::Planned(plan.into()),
        Err(refusal) => What::Refused(refusal),
    }
}

fn plan_each(
    cluster: &Cluster,
    only: &[String],
    plan: impl Fn(&Node, Facts) -> Vec<What>,
) -> Result<Vec<Event>> {
    let mut nodes = cluster.nodes(&names(cluster, only)?)?;
    cluster
        .guard
        .begin(super::child::MAIN, "look at the system", LOOK);
    let facts = Node::facts_of(&mut nodes);
    let mut events = Vec::new();
    for (node, facts) in nodes.iter().zip(facts) {
        let (resource, facts) = (node.resource(), facts?);
        let left = facts.ledger.handed_back.then(|| HANDED_BACK.into());
        let left = left.or_else(|| pacemaker::left_to(&resource.name, &cluster.name));
        let all = if let Some(why) = left {
            vec![What::Stays { why }]
        } else {
            plan(node, facts)
        };
        let event = |what| Event::new(&cluster.name, Some(&resource.name), what);
        events.extend(all.into_iter().map(event));
    }
    Ok(events)
}

/// These resources, or all of the placement.
fn names<'a>(cluster: &'a Cluster, only: &'a [String]) -> Result<Vec<&'a str>> {
    let mut names: Vec<&str> = only.iter().map(String::as_str).collect();
    if names.is_empty() {
        let all = cluster.placement.resources.iter();
        names = all.map(|r| r.name.as_str()).collect();
    }
    for name in &names {
        cluster.placement.resource(name)?;
    }
    Ok(names)
}

/// How often a node tries to serve at boot.
const ATTEMPTS: usize = 4;

type Work = fn(&Cluster, &str, &mut Tell<'_>) -> Result<Report>;

fn each(
    cluster: &Cluster,
    only: &[String],
    observer: &mut dyn Observer,
    work: Work,
) -> Result<GroupReport> {
    cluster.guard.ends_in_order();
    let names = names(cluster, only)?;
    let sink = sink_to(observer);
    let sink: Sink<'_> = &sink;
    cluster.guard.over(super::child::MAIN);
    let reports = side_by_side(names.into_iter().map(|name| {
        let work = move || {
            let mut tell = Tell::new(cluster, name, sink).one_of_several();
            let result = work(cluster, name, &mut tell);
            tell.ended(result)
        };
        (name.to_owned(), work)
    }));
    Ok(GroupReport::new(reports))
}

fn up_and_start(cluster: &Cluster, name: &str, tell: &mut Tell<'_>) -> Result<Report> {
    tell.begins("look at the system", LOOK);
    let mut node = cluster.node(name)?;
    // A vote is of use even without its agent.
    if node.resource().automatic.is_some() && node.resource().has_data(&cluster.name) {
        return Ok(tell.left_to_agent());
    }
    if let Some(why) = pacemaker::left_to(name, &cluster.name) {
        return Ok(tell.stays(why));
    }
    node.ask_holders(false);
    retry::arm(&node);
    let _lock = node.lock(&format!("boot {name}"))?;
    // Nobody may be there to run it again, and on a busy node DRBD loses a link for a moment.
    let attempts = (0..ATTEMPTS).rev();
    let mut was_connected = false;
    for (left, request) in attempts.flat_map(|left| [(left, Request::Boot), (left, Request::Start)])
    {
        tell.begins("look at the system", LOOK);
        let facts = node.facts()?;
        if facts.ledger.handed_back {
            return Ok(tell.stays(HANDED_BACK.into()));
        }
        let connected = facts.drbd.as_ref().is_some_and(Drbd::settled);
        let lost = (was_connected || node.met()) && !connected;
        was_connected = connected;
        if request == Request::Start {
            node.note(&facts)?;
            let owner = node.ledger()?.owner;
            let why = stays_secondary(&cluster.name, owner.as_deref());
            // An operation that was cut short has promoted it before that was recorded.
            if let Some(why) = why.filter(|_| !is_primary(&facts)) {
                return Ok(tell.stays(why));
            }
        }
        match planner::plan(&facts, node.resource(), &request) {
            Ok(plan) => {
                tell.planned(&plan);
                let report = execute(cluster, &mut node, facts, plan, &request, tell)?;
                let ended = report.outcome != Outcome::Done || request == Request::Start;
                if request == Request::Start && report.outcome == Outcome::Done {
                    retry::cancel(name);
                }
                if ended && (left == 0 || !is_not_promoted(&report.outcome)) {
                    return Ok(tell.over(report));
                }
            }
            Err(_) if request == Request::Start && lost && left > 0 => {}
            // A node that cannot ask its peer should not serve.
            Err(refusal) if request == Request::Start => {
                tell.event(What::Refused(refusal));
                let how = if is_primary(&facts) {
                    "is left as it is"
                } else {
                    "stays Secondary"
                };
                return Ok(tell.stays(how.into()));
            }
            Err(refusal) => return Ok(tell.refused(refusal)),
        }
    }
    Ok(tell.over(done(name)))
}

fn is_primary(facts: &Facts) -> bool {
    let drbd = facts.drbd.as_ref();
    drbd.is_some_and(|drbd| drbd.role == Role::Primary)
}

/// Whether it could not become Primary, as when the link breaks at that moment, and all is as before.
fn is_not_promoted(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Undone { step, .. } if step == Action::Promote.name())
}

/// Why a node does not serve after boot, if it is not the recorded owner.
fn stays_secondary(node: &str, owner: Option<&str>) -> Option<String> {
    match owner {
        Some(owner) if owner == node => None,
        Some(owner) => Some(format!(
            "stays Secondary: {owner} is the owner as far as this node knows"
        )),
        None => Some("stays Secondary: no node has served it yet".to_owned()),
    }
}

const NOT_UP: &str = "nothing to do: it is not in the kernel";
const HANDED_BACK: &str = "left alone: it was handed back to other tools";

fn done(name: &str) -> Report {
    Report::new(name, Outcome::Done, Duration::ZERO)
}

impl Tell<'_> {
    /// The end of an operation that the agent does by itself.
    pub(super) fn left_to_agent(&self) -> Report {
        let shown = crate::control::agent::shown(&self.resource);
        let text = shown.as_ref().and_then(|shown| shown["text"].as_str());
        let text = text.map_or(String::new(), |text| format!(": {text}"));
        self.stays(format!("left to failover-agent{text}"))
    }

    /// The end of an operation that rightly changes nothing.
    fn stays(&self, why: String) -> Report {
        self.event(What::Stays { why });
        self.over(done(&self.resource))
    }

    /// The end of the work on one of several resources: an error is reported, and does not affect the others.
    pub(super) fn ended(&self, result: Result<Report>) -> Report {
        let report = result.unwrap_or_else(|e| {
            self.event(What::Error {
                message: e.chain(),
                remedy: e.how_to_go_on().map(str::to_owned),
            });
            let message = e.chain();
            self.over(Report::new(
                &self.resource,
                Outcome::Error { message },
                Duration::ZERO,
            ))
        });
        self.guard.over(&self.task);
        report
    }
}
