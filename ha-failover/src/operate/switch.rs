//! A planned move as one operation, from any node: plans both nodes' parts, runs them, and gives one result.
//!
//! First the node that will serve starts to wait; only then does the node that serves release. Each node does its part
//! under its own lock and with its own undo, exactly like the commands `handover` and `release`. So if the connection
//! between them is lost, the result is the same as with these.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::automatic::{self, Wish};
use super::both::{Both, Side};
use super::group::{GroupReport, Turns, side_by_side};
use super::perform::{ask_power, fencing};
use super::{Cluster, Event, Observer, Report, Sink, SwitchPlan, Tell, What, child, sink_to};
use crate::base::error::{Error, ErrorKind, Result};
use crate::base::exit;
use crate::base::finding::{Code, Finding, Refusal, Severity};
use crate::control::agent::{self, Health};
use crate::control::pacemaker;
use crate::control::peer::{Ask, Session, Ssh};
use crate::exec::Outcome;
use crate::model::evidence::Power;
use crate::model::facts::{Drbd, Facts, Role};
use crate::model::plan::{Plan, settle};
use crate::model::request::{Armed, Request};
use crate::node::Node;
use crate::placement::{Resource, differences, digest_of, listed};
use crate::planner;
use crate::preflight::{self, Reuse};
use crate::state::maintenance::Maintenance;
use crate::status::{Answers, status, why_not};

/// How long another node may take to report its facts.
const ANSWER: Duration = Duration::from_secs(60);

/// How often to ask a node whether it has ended.
const AGAIN: Duration = Duration::from_millis(500);

/// Moves a resource to another node: to `to`, or to the node that does not serve. Can be called on any node.
///
/// Connects to the other nodes by [`Ssh`]. Both nodes' events are reported, with their names.
///
/// # Errors
///
/// [`ErrorKind::Peer`] when a node cannot be reached, [`ErrorKind::Usage`] when the target is not clear. If either node
/// refuses, the report says so, and nothing was changed.
pub fn switch(
    cluster: &Cluster,
    resource: &str,
    to: Option<&str>,
    observer: &mut dyn Observer,
) -> Result<Report> {
    cluster.guard.ends_in_order();
    let sink = sink_to(observer);
    let tell = Tell::new(cluster, resource, &sink);
    one(cluster, resource, To::named(to), None, tell, &sink)
}

/// Moves everything that `from` serves to the other nodes, in parallel: 16 resources at a time for each processor of this
/// node, and at least 32. More would share the processors, and each service would be down for longer.
///
/// # Errors
///
/// [`ErrorKind::Usage`] when no resource has that node. The result for each resource is in the report.
pub fn switch_from(
    cluster: &Cluster,
    from: &str,
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    cluster.guard.ends_in_order();
    let sink = sink_to(observer);
    let sink: Sink<'_> = &sink;
    let looks = looks_at(cluster, from)?;
    cluster.guard.over(child::MAIN);
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let turns = &Turns::new(16 * processors.max(2));
    let reports = side_by_side(looks.into_iter().map(|(resource, looked)| {
        let name = resource.name.as_str();
        let work = move || {
            let _turn = turns.take();
            let tell = || Tell::new(cluster, name, sink).one_of_several();
            if cluster.guard.is_interrupted() {
                return tell().over(Report::new(name, Outcome::not_begun(), Duration::ZERO));
            }
            let to = To::AwayFrom(from);
            tell().ended(one(cluster, name, to, Some(looked), tell(), sink))
        };
        (name.to_owned(), work)
    }));
    Ok(GroupReport::new(reports))
}

/// Plans [`switch_from`] without changing anything: one event for each resource that has that node.
///
/// # Errors
///
/// As for [`switch_from`], and [`ErrorKind::Peer`] when a necessary node cannot be reached.
pub fn plan_switch_from(cluster: &Cluster, from: &str) -> Result<Vec<Event>> {
    let looks = looks_at(cluster, from)?.into_iter();
    let plans = looks.map(|(resource, looked)| {
        if let Some(left) = left_to_agent(cluster, resource, To::AwayFrom(from), Some(&looked)) {
            return Ok(left);
        }
        let course = course(cluster, resource, To::AwayFrom(from), Some(looked))?;
        Ok(course.shown(cluster, resource))
    });
    plans.collect()
}

/// The name of a move, where it is refused as a whole.
const SWITCH: &str = "switch";

/// What a plan says of a resource whose moves `failover-agent` or Pacemaker plans itself.
fn left_to_agent(
    cluster: &Cluster,
    resource: &Resource,
    to: To<'_>,
    looked: Option<&Looked>,
) -> Option<Event> {
    let what = if let Some(knows) = automatic::decides(resource) {
        let why = "left to failover-agent, which moves it if another node can serve it".into();
        wish(cluster, resource, to, &knows, looked)
            .map_or_else(What::Refused, |_| What::Stays { why })
    } else {
        What::Refused(pacemaker::in_charge(resource, &cluster.name, SWITCH)?)
    };
    Some(Event::new(&cluster.name, Some(&resource.name), what))
}

/// What to ask of the agent, unless every possible target fails its preflight checks.
fn wish<'a>(
    cluster: &Cluster,
    resource: &'a Resource,
    to: To<'a>,
    knows: &Value,
    looked: Option<&Looked>,
) -> std::result::Result<Wish<'a>, Refusal> {
    let owner = knows["owner"].as_str().unwrap_or_default();
    let (wish, targets) = match to {
        To::Node(node) if node == owner => return Ok(Wish::Move(Some(node))),
        To::AwayFrom(node) if node != owner => return Ok(Wish::Leave(node)),
        To::Node(node) => (Wish::Move(Some(node)), vec![node]),
        To::Other => (Wish::Move(None), resource.others(owner)),
        To::AwayFrom(node) => (Wish::Leave(node), resource.others(owner)),
    };
    let reports = match looked {
        Some(looked) => looked.reports.clone(),
        None => reports_on(resource, &preflight_all(cluster, Some(&resource.name))),
    };
    let against = |to: &&str| preflight::against_switchover(&reports, owner, to, cluster.for_agent);
    let findings: Vec<_> = targets.iter().flat_map(against).collect();
    match targets.into_iter().find(|to| against(to).is_empty()) {
        _ if findings.is_empty() => Ok(wish),
        Some(ready) => Ok(Wish::Move(Some(ready))),
        None => Err(refusal(resource, findings)),
    }
}

fn refusal(resource: &Resource, findings: Vec<Finding>) -> Refusal {
    Refusal {
        request: SWITCH.into(),
        resource: resource.name.clone(),
        findings,
    }
}

/// Runs the preflight checks on the nodes that ssh reaches. The agents need no ssh, so a silent node refuses nothing.
fn preflight_all(cluster: &Cluster, only: Option<&str>) -> Answers {
    let here = status(cluster, only).unwrap_or_default();
    Answers::with_preflight(cluster, only, &here, &Health::ask(cluster), Reuse::Passes)
}

fn reports_on(resource: &Resource, answers: &Answers) -> BTreeMap<String, preflight::Report> {
    let of = |node: &String| Some((node.clone(), answers.report(node, resource)?.clone()));
    resource.nodes.keys().filter_map(of).collect()
}

/// The resources that have this node, and the facts of all nodes about them.
fn looks_at<'a>(cluster: &'a Cluster, node: &str) -> Result<Vec<(&'a Resource, Looked)>> {
    let resources = cluster.placement.resources.iter();
    let its: Vec<_> = resources.filter(|r| r.nodes.contains_key(node)).collect();
    cluster.placement.has_node(node)?;
    let asks = "ask the nodes what they see";
    cluster.guard.begin(child::MAIN, asks, ANSWER * 4);
    // The agents know about theirs, without ssh.
    let by_agent = |r: &&Resource| automatic::decides(r).is_some();
    let (theirs, ours): (Vec<_>, Vec<_>) = its.into_iter().partition(by_agent);
    let looks = look_at_all(cluster, &ours)?;
    let answers = LazyCell::new(|| preflight_all(cluster, None));
    let theirs = theirs.into_iter().map(|r| {
        let reports = reports_on(r, &answers);
        (
            r,
            Looked {
                reports,
                ..Looked::default()
            },
        )
    });
    Ok(ours.into_iter().zip(looks).chain(theirs).collect())
}

/// Puts a node into maintenance for this reason: prevents it from starting to serve, then moves away what it serves.
/// Without a reason, maintenance ends; nothing moves back automatically.
///
/// # Errors
///
/// As for [`switch_from`]. What could not be moved is in the report; then the node is in maintenance only if it was
/// before.
pub fn maintenance(
    cluster: &Cluster,
    node: &str,
    reason: Option<&str>,
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    let resources = &cluster.placement.resources;
    let shares = |r: &&Resource| r.nodes.contains_key(node);
    cluster.placement.has_node(node)?;
    let resource = resources.iter().find(shares);
    let resource = resource.ok_or_else(|| super::internal("a node without a resource"))?;
    let set = |reason: Option<&str>| {
        if node == cluster.name {
            return Maintenance::set(&cluster.placement.local.state_dir, reason);
        }
        let ask = Ask::Maintenance {
            reason: reason.map(str::to_owned),
        };
        Session::open(&Ssh::to(resource, node))?
            .settle(&ask, ANSWER)
            .map(drop)
    };
    if reason.is_none() {
        set(None)?;
        return Ok(GroupReport::new(Vec::new()));
    }
    cluster.guard.ends_in_order();
    let before = look(cluster, resource, node)?.facts.maintenance;
    // It must not start to serve anything while the rest is moved away.
    set(reason)?;
    let moved = switch_from(cluster, node, observer);
    let empty = moved.as_ref().is_ok_and(|m| m.exit() == exit::DONE);
    if !empty && before.is_none() {
        set(None).map_err(|e| {
            let text = format!("{node} still serves something, and stays in maintenance");
            let off = format!("run `failover maintenance {node} off`, or move the rest away");
            Error::new(e.kind(), text).caused_by(e).remedy(off)
        })?;
    }
    moved
}

/// What a node could do for a resource now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It is Primary, has the store mounted, and can write to it.
    Serves,
    /// It does not serve, and could.
    CouldServe,
    /// It could not serve: all findings against it.
    CannotServe(Refusal),
}

/// Whether a node serves a resource or could serve it now, and why not.
///
/// # Errors
///
/// [`ErrorKind::Peer`] when the node cannot be reached, [`ErrorKind::Usage`] when the resource has no such node.
pub fn why(cluster: &Cluster, resource: &str, node: Option<&str>) -> Result<Standing> {
    let resource = cluster.placement.resource(resource)?;
    let node = node.unwrap_or(&cluster.name);
    has_node(resource, node)?;
    let seen = look(cluster, resource, node)?;
    let held = (seen.facts.drbd.as_ref()).is_some_and(|drbd| drbd.suspended.is_some());
    if seen.is_primary() && seen.facts.mount.store.is_some() && !held {
        return Ok(Standing::Serves);
    }
    let mut refused = why_not(&seen.facts, resource);
    let answers = preflight_all(cluster, Some(&resource.name));
    if let Some(report) = answers
        .report(node, resource)
        .filter(|r| !r.findings.is_empty())
    {
        let all = refused.get_or_insert_with(|| refusal(resource, Vec::new()));
        all.findings.extend(report.findings.iter().cloned());
        settle(&mut all.findings);
    }
    Ok(refused.map_or(Standing::CouldServe, Standing::CannotServe))
}

fn has_node(resource: &Resource, node: &str) -> Result<()> {
    if resource.nodes.contains_key(node) {
        return Ok(());
    }
    let nodes: Vec<_> = resource.nodes.keys().map(String::as_str).collect();
    Err(Error::new(
        ErrorKind::Usage,
        format!(
            "`{node}` is not a node of {}; its nodes are {}",
            resource.name,
            nodes.join(", ")
        ),
    ))
}

/// The facts of one node, and its placement.
struct Seen {
    node: String,
    facts: Facts,
    placement: Value,
    /// The command that works on the resource there now.
    at_work: Option<String>,
    /// The connection over which it was asked; `None` for this node.
    session: Option<Session>,
}

impl Seen {
    fn is_primary(&self) -> bool {
        let drbd = self.facts.drbd.as_ref();
        drbd.is_some_and(|d| d.role == Role::Primary)
    }

    /// Adds the request that it has to carry out.
    fn does(self, request: Request) -> Side {
        Side {
            node: self.node,
            session: self.session,
            request,
        }
    }

    /// Whether it has released, or is about to, and has not seen the other node take over.
    fn lets_go(&self) -> bool {
        let open = self.facts.open.as_ref();
        self.is_primary() || open.is_some_and(|open| open.request == "release")
    }

    /// Whether this command was cut short there, and nothing has carried it on.
    fn has_left(&self, request: &str) -> bool {
        let open = self.facts.open.as_ref();
        self.at_work.is_none() && open.is_some_and(|open| open.request == request)
    }
}

/// Where a move was going that was cut short. The same command again carries it on, and does not turn it round.
fn cut_short(seen: &[Seen]) -> Option<&str> {
    let taker = seen.iter().find(|s| s.has_left("handover"));
    let source = || seen.iter().find(|s| s.has_left("release"));
    let taken = || {
        let source = source()?;
        let mut others = seen.iter().filter(|s| s.node != source.node);
        others.find(|s| s.is_primary())
    };
    taker.or_else(taken).map(|s| s.node.as_str())
}

fn look(cluster: &Cluster, resource: &Resource, node: &str) -> Result<Seen> {
    look_at(cluster, &[resource], node)?.0.remove(0)
}

/// The facts of a node about these resources, and the connection that they share.
fn look_at(
    cluster: &Cluster,
    resources: &[&Resource],
    node: &str,
) -> Result<(Vec<Result<Seen>>, Option<Session>)> {
    if node == cluster.name {
        let names: Vec<_> = resources.iter().map(|r| r.name.as_str()).collect();
        let facts = Node::facts_of(&mut cluster.nodes(&names)?);
        let all = resources.iter().zip(facts).map(|(resource, facts)| {
            let facts = facts?;
            facts.as_root("switch")?;
            Ok(Seen {
                node: node.to_owned(),
                at_work: facts.working.as_ref().map(|w| w.command.clone()),
                facts,
                placement: resource.canonical(),
                session: None,
            })
        });
        return Ok((all.collect(), None));
    }
    let Some(first) = resources.first() else {
        return Ok((Vec::new(), None));
    };
    let only = (resources.len() == 1).then_some(first.name.as_str());
    let mut session = Session::open(&Ssh::to(first, node))?;
    let mut told = session.statuses(only, true, ANSWER)?;
    let all = resources.iter().map(|resource| {
        let about = told.iter_mut().find(|v| v["resource"] == resource.name);
        let mut about = about.map(Value::take).unwrap_or_default();
        let facts = serde_json::from_value(about["facts"].take()).map_err(|e| {
            let text = format!("{node}: its answer is not understood");
            Error::new(ErrorKind::Peer, text).caused_by(e)
        })?;
        Ok(Seen {
            node: node.to_owned(),
            at_work: about["working"].as_str().map(str::to_owned),
            facts,
            placement: about["canonical"].take(),
            session: Some(session.beside(&resource.name)),
        })
    });
    Ok((all.collect(), Some(session)))
}

/// Where a resource should go.
#[derive(Clone, Copy)]
enum To<'a> {
    /// To this node, whether it serves or not.
    Node(&'a str),
    /// To the node that does not serve it.
    Other,
    /// Away from this node, if it serves the resource.
    AwayFrom(&'a str),
}

impl<'a> To<'a> {
    fn named(node: Option<&'a str>) -> Self {
        node.map_or(To::Other, To::Node)
    }
}

/// The target of a resource, and both plans; nothing is changed.
enum Course {
    /// Nothing to do, for this reason.
    Stays(String),
    /// All findings against it.
    Refused(Refusal),
    /// The plan, and the facts of the nodes.
    Planned(Box<SwitchPlan>, Vec<Seen>),
}

impl Course {
    fn shown(self, cluster: &Cluster, resource: &Resource) -> Event {
        let what = match self {
            Course::Stays(why) => What::Stays { why },
            Course::Refused(refusal) => What::Refused(refusal),
            Course::Planned(plan, _) => What::SwitchPlanned(plan),
        };
        Event::new(&cluster.name, Some(&resource.name), what)
    }
}

fn course(
    cluster: &Cluster,
    resource: &Resource,
    to: To<'_>,
    looked: Option<Looked>,
) -> Result<Course> {
    let name = &resource.name;
    if let To::Node(node) | To::AwayFrom(node) = to {
        has_node(resource, node)?;
    }
    match to {
        To::Node(node) if !resource.has_data(node) => {
            return Err(Error::new(
                ErrorKind::Usage,
                format!(
                    "{node} has no disk for {name} by the placement: it votes, and never serves"
                ),
            )
            .remedy(format!("name one of {}", listed(&resource.data_nodes()))));
        }
        To::AwayFrom(node) if !resource.has_data(node) => {
            return Ok(Course::Stays(format!("{node} does not serve {name}")));
        }
        _ => {}
    }
    let Looked {
        seen,
        mut silent,
        reports,
    } = match looked {
        Some(looked) => looked,
        None => look_at_all(cluster, &[resource])?.remove(0),
    };
    let serves = seen.iter().find(|s| s.is_primary());
    let serves = serves.map(|s| s.node.clone());
    let known = serves.is_some() || seen.iter().any(Seen::lets_go);
    let named = match to {
        To::Node(node) | To::AwayFrom(node) => silent.remove(node),
        To::Other => None,
    };
    if let Some(e) = named {
        return Err(e);
    }
    // The node that serves may be one of those that cannot be reached.
    if !known && let Some((_, e)) = silent.pop_first() {
        return Err(e);
    }
    let begun = cut_short(&seen).and_then(|node| resource.nodes.get_key_value(node));
    let to = match (to, begun) {
        (To::Other, Some((node, _))) => To::Node(node),
        _ => to,
    };
    let targets = match (to, &serves) {
        (To::Node(node), _) => vec![node],
        (To::AwayFrom(node), _) => {
            let lets_go = seen.iter().any(|s| s.node == node && s.lets_go());
            if !lets_go {
                return Ok(Course::Stays(format!("{node} does not serve {name}")));
            }
            resource.others(node)
        }
        (To::Other, Some(serves)) => resource.others(serves),
        (To::Other, None) => {
            let source = seen.iter().find(|s| s.lets_go()).ok_or_else(|| {
                let text = format!("no node serves {name}, so it is not clear where it should go");
                Error::new(ErrorKind::Usage, text).remedy("choose the target: `--to NODE`")
            })?;
            resource.others(&source.node)
        }
    };
    let mut power = BTreeMap::new();
    let mut refused: Option<Refusal> = None;
    for to in targets {
        // After an interruption it may be Primary without serving yet: running it again does the rest.
        let half = |s: &Seen| s.node == to && s.facts.open.is_some();
        if serves.as_deref() == Some(to) && !seen.iter().any(half) {
            return Ok(Course::Stays(format!("{name} is served by {to} already")));
        }
        let Some(target) = seen.iter().find(|s| s.node == to) else {
            continue;
        };
        // Once the service is down, finishing the switchover is better than refusing it.
        let active = seen
            .iter()
            .find(|s| s.node != to && s.is_primary() && !s.has_left("release"));
        let findings = active.map_or_else(Vec::new, |from| {
            preflight::against_switchover(&reports, &from.node, to, cluster.for_agent)
        });
        let checked = match planned(resource, &seen, target, &mut power)? {
            Ok(plan) if findings.is_empty() => Ok(plan),
            Ok(_) => Err(refusal(resource, findings)),
            Err(mut refusal) => {
                refusal.findings.extend(findings);
                settle(&mut refusal.findings);
                Err(refusal)
            }
        };
        match checked {
            Ok(plan) => return Ok(Course::Planned(Box::new(plan), seen)),
            Err(refusal) => match &mut refused {
                None => refused = Some(refusal),
                Some(all) => {
                    let new = refusal.findings.into_iter();
                    let new: Vec<_> = new.filter(|f| !all.findings.contains(f)).collect();
                    all.findings.extend(new);
                }
            },
        }
    }
    match (refused, silent.pop_first()) {
        (Some(refusal), _) => Ok(Course::Refused(refusal)),
        (None, Some((_, e))) => Err(e),
        (None, None) => Err(super::internal("a resource without another node")),
    }
}

/// The facts of the nodes with a copy of a resource's data, and why others could not be asked.
#[derive(Default)]
struct Looked {
    seen: Vec<Seen>,
    silent: BTreeMap<String, Error>,
    /// Preflight results, by node.
    reports: BTreeMap<String, preflight::Report>,
}

/// The resources of which a node has a copy, each with its place in the list.
fn with_data<'a>(
    all: &'a [&'a Resource],
    node: &'a str,
) -> impl Iterator<Item = (usize, &'a Resource)> {
    let all = all.iter().copied().enumerate();
    all.filter(move |(_, r)| r.has_data(node))
}

/// Asks all nodes in parallel, each of them once.
fn look_at_all(cluster: &Cluster, resources: &[&Resource]) -> Result<Vec<Looked>> {
    let nodes = resources.iter().flat_map(|r| r.data_nodes());
    let nodes: BTreeSet<&str> = nodes.collect();
    let of = |node| with_data(resources, node);
    let mut all: Vec<_> = resources.iter().map(|_| Looked::default()).collect();
    let mut sessions = BTreeMap::new();
    thread::scope(|scope| {
        let looks: Vec<_> = nodes
            .into_iter()
            .map(|node| {
                let its: Vec<&Resource> = of(node).map(|(_, r)| r).collect();
                (node, scope.spawn(move || look_at(cluster, &its, node)))
            })
            .collect();
        for (node, look) in looks {
            let look = look.join();
            let look = look.unwrap_or_else(|_| Err(super::internal("a look has ended")));
            let (seen, session) =
                look.unwrap_or_else(|e| (of(node).map(|_| Err(e.again())).collect(), None));
            sessions.extend(session.map(|session| (node.to_owned(), session)));
            for ((at, _), seen) in of(node).zip(seen) {
                match seen {
                    Ok(one) => all[at].seen.push(one),
                    Err(e) if node == cluster.name => return Err(e),
                    Err(e) => {
                        all[at].silent.insert(node.to_owned(), e);
                    }
                }
            }
        }
        Ok(())
    })?;
    let here = resources.iter().zip(&all).filter_map(|(resource, looked)| {
        let own = looked.seen.iter().find(|s| s.node == cluster.name)?;
        Some((*resource, &own.facts))
    });
    let (here, agents) = (here.collect::<Vec<_>>(), Health::ask(cluster));
    // The agent ignores the fence device's result, and must not wait for it.
    let reuse = if cluster.for_agent {
        Reuse::Recent
    } else {
        Reuse::Passes
    };
    for (node, mut reports) in preflight::exchange(cluster, &here, &agents, sessions, reuse) {
        for (resource, looked) in resources.iter().zip(&mut all) {
            let report = reports.remove(&resource.name);
            looked
                .reports
                .extend(report.map(|report| (node.clone(), report)));
        }
    }
    Ok(all)
}

/// The maximum time until all nodes have answered, and the fence agent about those that did not.
fn asking(cluster: &Cluster, resource: &Resource) -> Duration {
    let silent = u32::try_from(resource.data_nodes().len().saturating_sub(2)).unwrap_or(u32::MAX);
    let powers = fencing(cluster, resource).saturating_mul(silent);
    ANSWER.saturating_mul(4).saturating_add(powers)
}

/// Plans a move without changing anything: the event has the plan, the refusal, or why nothing is to be done.
///
/// # Errors
///
/// Those of [`switch`].
pub fn plan_switch(cluster: &Cluster, resource: &str, to: Option<&str>) -> Result<Event> {
    let resource = cluster.placement.resource(resource)?;
    if let Some(left) = left_to_agent(cluster, resource, To::named(to), None) {
        return Ok(left);
    }
    let limit = asking(cluster, resource);
    let asks = "ask the nodes what they see";
    cluster.guard.begin(child::MAIN, asks, limit);
    Ok(course(cluster, resource, To::named(to), None)?.shown(cluster, resource))
}

fn one(
    cluster: &Cluster,
    name: &str,
    to: To<'_>,
    looked: Option<Looked>,
    tell: Tell<'_>,
    sink: Sink<'_>,
) -> Result<Report> {
    let resource = cluster.placement.resource(name)?;
    if let Some(knows) = automatic::decides(resource) {
        if let To::Node(node) | To::AwayFrom(node) = to {
            has_node(resource, node)?;
        }
        tell.begins("run the preflight checks", asking(cluster, resource));
        return Ok(match wish(cluster, resource, to, &knows, looked.as_ref()) {
            Ok(wish) => automatic::follow(cluster, resource, &wish, &knows, &tell),
            Err(refusal) => tell.refused(refusal),
        });
    }
    let frozen = || agent::frozen(resource, SWITCH);
    if let Some(refusal) = pacemaker::in_charge(resource, &cluster.name, SWITCH).or_else(frozen) {
        return Ok(tell.refused(refusal));
    }
    tell.begins("ask the nodes what they see", asking(cluster, resource));
    let (plan, seen) = match course(cluster, resource, to, looked)? {
        Course::Stays(why) => {
            tell.event(What::Stays { why });
            return Ok(tell.over(Report::new(name, Outcome::Done, Duration::ZERO)));
        }
        Course::Refused(refusal) => return Ok(tell.refused(refusal)),
        Course::Planned(plan, seen) => (plan, seen),
    };
    tell.event(What::SwitchPlanned(plan.clone()));
    if cluster.guard.is_interrupted() {
        return Ok(tell.over(Report::new(name, Outcome::not_begun(), Duration::ZERO)));
    }
    let both = Both {
        cluster,
        resource,
        sink,
    };
    tell.begins(
        "move it",
        Duration::from_millis(plan.take.deadline_ms().saturating_mul(3)),
    );
    // Left by a command that was cut short: it still waits there, and only the source has to go on.
    let handover = format!("handover {name}");
    let left = |s: &Seen| s.node == plan.to && s.at_work.as_ref() == Some(&handover);
    let waits = seen.iter().any(left) && seen.iter().any(|s| s.has_left("release"));
    let mut seen = seen;
    let mut side = |node: &str, request: Request| {
        let at = seen.iter().position(|s| s.node == node)?;
        Some(seen.swap_remove(at).does(request))
    };
    let target = side(&plan.to, plan.take.request.clone());
    let source = plan.give.as_ref().and_then(|give| {
        let mut release = give.request.clone();
        if let Request::Release { peer_armed, .. } = &mut release {
            *peer_armed = Armed::NotAsked;
        }
        side(&give.node, release)
    });
    let target =
        target.ok_or_else(|| super::internal("a resource without the node it was planned for"))?;
    match source {
        Some(source) if waits => {
            let released = both.alone(source);
            if released.outcome != Outcome::Done {
                return Ok(tell.over(released));
            }
            let limit = Duration::from_millis(plan.take.deadline_ms());
            tell.begins(&format!("wait for {}", plan.to), limit + ANSWER);
            let begun = Instant::now();
            while begun.elapsed() < limit && look(cluster, resource, &plan.to)?.at_work.is_some() {
                thread::sleep(AGAIN);
            }
            one(cluster, name, To::Node(&plan.to), None, tell, sink)
        }
        source => Ok(tell.over(both.run(target, source))),
    }
}

/// Where the placement of a node differs from that of another one, and what to do.
fn differing(seen: &[Seen], node: &str) -> (String, String) {
    let own = seen.iter().find(|s| s.node == node);
    let differences = seen.iter().filter_map(|other| {
        let differ = differences(&own?.placement, &other.placement);
        let text = format!("that of {}: {}", other.node, differ.join("; "));
        (!differ.is_empty()).then_some(text)
    });
    let differences: Vec<_> = differences.collect();
    (
        format!(
            "its placement differs from {}",
            differences.join("; and from ")
        ),
        "make the files equal (all but [local])".to_owned(),
    )
}

/// Both plans, or all findings against either of them.
fn planned(
    resource: &Resource,
    seen: &[Seen],
    target: &Seen,
    power: &mut BTreeMap<String, Power>,
) -> Result<std::result::Result<SwitchPlan, Refusal>> {
    let to = target.node.as_str();
    let others = || seen.iter().filter(|s| s.node != to);
    let serves = others().find(|s| s.is_primary());
    let from = serves.or_else(|| others().find(|s| s.lets_go()));
    if resource.data_nodes().len() > 2 {
        let apart = target.facts.drbd.as_ref().map(Drbd::apart);
        let bystanders = apart.unwrap_or_default().into_iter();
        for node in bystanders.filter(|n| from.is_none_or(|f| f.node != *n)) {
            ask_power(resource, node, power)?;
        }
    }
    // The placement of another node, preferably one that differs.
    let placement = |but: &str| {
        let ours = resource.digest();
        let others = seen.iter().filter(|s| s.node != but);
        let digests: Vec<_> = others.map(|s| digest_of(&s.placement)).collect();
        let differs = digests.iter().find(|d| **d != ours);
        differs.or(digests.first()).cloned()
    };
    let handover = Request::Handover {
        peer_placement: placement(to),
        power: power.clone(),
    };
    let take = Some(planner::plan(&target.facts, resource, &handover));
    let give = from.map(|source| {
        let release = Request::Release {
            to: Some(to.to_owned()),
            peer_placement: placement(&source.node),
            peer_armed: Armed::Yes,
        };
        planner::plan(&source.facts, resource, &release)
    });
    let mut findings = Vec::new();
    let mut kept = |plan: Option<std::result::Result<Plan, Refusal>>, node: &str| match plan {
        Some(Err(refusal)) => {
            for mut finding in refusal.findings {
                if finding.code == Code::PlacementDiffers && finding.severity == Severity::Error {
                    (finding.evidence, finding.remedy) = differing(seen, node);
                }
                finding.subject = format!("{node}: {}", finding.subject);
                findings.push(finding);
            }
            None
        }
        Some(Ok(plan)) => Some(plan),
        None => None,
    };
    let source = from.map(|s| s.node.clone());
    let give = kept(give, source.as_deref().unwrap_or_default());
    let take = kept(take, to);
    Ok(match take {
        Some(take) if findings.is_empty() => Ok(SwitchPlan {
            from: source.filter(|_| give.is_some()),
            to: to.to_owned(),
            take,
            give,
        }),
        _ => Err(Refusal {
            request: "switch".into(),
            resource: resource.name.clone(),
            findings,
        }),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;

    /// A node in this role, on which the command `left` was cut short.
    fn seen(node: &str, role: Role, left: Option<&str>) -> Seen {
        let mut drbd = Drbd::bare();
        drbd.role = role;
        let open = left.map(|request| {
            serde_json::from_value(serde_json::json!({
                "id": "1", "pid": 1, "request": request, "began": "then", "last": null, "running": [],
            }))
            .unwrap()
        });
        Seen {
            node: node.to_owned(),
            facts: Facts {
                node: node.to_owned(),
                drbd: Some(drbd),
                open,
                ..Facts::default()
            },
            placement: Value::Null,
            at_work: None,
            session: None,
        }
    }

    #[test]
    fn the_same_command_again_does_not_turn_a_move_round() {
        use Role::{Primary, Secondary};
        for (node1, node2, goes_to) in [
            (
                (Secondary, None),
                (Primary, Some("handover")),
                Some("node2"),
            ),
            (
                (Primary, None),
                (Secondary, Some("handover")),
                Some("node2"),
            ),
            // It has released, and the other one serves.
            ((Secondary, Some("release")), (Primary, None), Some("node2")),
            // It still has to release: the move goes to the other one as if it began now.
            ((Primary, Some("release")), (Secondary, None), None),
            ((Primary, None), (Secondary, None), None),
        ] {
            let all = [
                seen("node1", node1.0, node1.1),
                seen("node2", node2.0, node2.1),
            ];
            assert_eq!(cut_short(&all), goes_to, "{node1:?} {node2:?}");
        }
        let mut waits = seen("node2", Secondary, Some("handover"));
        waits.at_work = Some("handover r0".into());
        assert_eq!(cut_short(&[seen("node1", Primary, None), waits]), None);
    }

    #[test]
    fn a_node_that_cannot_be_reached_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("placement.toml");
        std::fs::write(&path, include_str!("../../examples/placement.toml")).unwrap();
        let cluster = Cluster::load(&path).unwrap();
        let resource = cluster.placement.resource("r0").unwrap();
        for (role, to) in [
            (Role::Primary, To::Other),
            (Role::Primary, To::Node("node2")),
            (Role::Primary, To::AwayFrom("node1")),
            (Role::Secondary, To::Other),
        ] {
            let why = Error::new(ErrorKind::Peer, "node2: no route");
            let looked = Looked {
                seen: vec![seen("node1", role, None)],
                silent: [("node2".to_owned(), why)].into(),
                ..Looked::default()
            };
            let error = match course(&cluster, resource, to, Some(looked)) {
                Err(e) => e.chain(),
                Ok(_) => panic!("{role}: node2 is needed"),
            };
            assert_eq!(error, "node2: no route", "{role}");
        }
    }
}
