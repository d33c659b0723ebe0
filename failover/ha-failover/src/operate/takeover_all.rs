//! Manual failover of all resources of a failed node.

use std::collections::BTreeSet;
use std::time::Duration;

use super::attestation::ActivePeers;
use super::execute::execute;
use super::parallel::{GroupReport, Patience, in_turn, width};
use super::perform::{complete_request, obtain_evidence, perform_fenced};
use super::reporter::{OBSERVE_TIMEOUT, Reporter, Sink, sink_to};
use super::{automatic, driver};
use crate::control::agent::ResourceStatus;
use crate::control::backend::{Backend, LockGuard};
use crate::control::cluster::Cluster;
use crate::control::{authority, backend};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{Event, EventKind, Observer, Report};
use ha_core::exec::Outcome;
use ha_core::finding::{Code, Finding, Refusal, Severity};
use ha_core::model::evidence::FenceEvidence;
use ha_core::model::facts::{Facts, Role};
use ha_core::model::plan::EvidenceNeed;
use ha_core::model::request::{Request, Takeover};
use ha_core::model::what_if::WhatIf;
use ha_core::placement::Resource;
use ha_node::child;

/// Additional time for DRBD after it should have noticed a loss.
const DETECTION_MARGIN: Duration = Duration::from_secs(10);

/// Slow stores must not keep the others down, nor waiting until the fence evidence expires.
const PATIENCE: Patience = Patience {
    stall: Duration::from_secs(10),
    total: Duration::from_secs(FenceEvidence::VALID.as_secs() / 3),
};

/// A resource of which the lost node has a copy.
struct Part<'a> {
    node: Box<dyn Backend>,
    facts: Facts,
    reporter: Reporter<'a>,
}

/// Fences the node `lost` once, then takes over all its resources in parallel. Also resumes
/// suspended I/O of resources for which it was the standby.
///
/// A resource that cannot be taken over is refused, with the reasons, and does not delay the others. If all are
/// refused, nothing is fenced.
///
/// # Errors
///
/// [`ErrorKind::Usage`] if the nodes share no resource; [`ErrorKind::Fence`] if fencing cannot be
/// confirmed. The report has the result of each resource.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, Takeover, operate};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::takeover_all(&cluster, "node2", &Takeover::default(), &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover takeover-all")]
pub fn takeover_all(
    cluster: &Cluster,
    lost: &str,
    takeover: &Takeover,
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    cluster.guard.ends_in_order();
    let shared = shared(cluster, lost)?;
    let cluster = &with_common_fencer(cluster, &shared);
    let sink = sink_to(observer);
    let sink: Sink<'_> = &sink;
    let request = Request::Takeover(takeover.clone());
    let delegation = automatic::Delegation::of(&request).filter(|_| !cluster.for_agent);
    let (mut delegated, mut own) = (Vec::new(), Vec::new());
    for resource in shared {
        match delegation
            .as_ref()
            .and_then(|it| Some((it, automatic::decides(resource)?)))
        {
            Some((delegation, status)) => delegated.push((resource, delegation, status)),
            None => own.push(resource),
        }
    }
    // Each may take minutes, and none must wait for another.
    std::thread::scope(|scope| {
        let followers = Vec::from_iter(delegated.iter().map(|(resource, delegation, status)| {
            scope.spawn(move || {
                let reporter = Reporter::new(cluster, &resource.name, sink).per_resource();
                if concerns(cluster, status, lost) {
                    automatic::follow(cluster, resource, delegation, status, &reporter)
                } else {
                    reporter.skip(automatic::skip_reason(&resource.name))
                }
            })
        }));
        let result = if own.is_empty() {
            cluster.guard.over(child::MAIN);
            Ok(GroupReport::new(Vec::new()))
        } else {
            fence_and_take_over(cluster, &own, lost, takeover, sink)
        };
        let followed = followers.into_iter().map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        let followed = Vec::from_iter(followed);
        result.map(|own| GroupReport::new(followed.into_iter().chain(own.reports).collect()))
    })
}

/// Whether the agent's record names `lost` or this node. An attestation says nothing about a third owner.
fn concerns(cluster: &Cluster, status: &ResourceStatus, lost: &str) -> bool {
    let owner = status.served_by.as_ref().or(status.owner.as_ref());
    owner.is_none_or(|owner| owner == lost || *owner == cluster.name)
}

fn fence_and_take_over(
    cluster: &Cluster,
    shared: &[&Resource],
    lost: &str,
    takeover: &Takeover,
    sink: Sink<'_>,
) -> Result<GroupReport> {
    let (mut locks, mut nodes, mut reporters) = (Vec::new(), Vec::new(), Vec::new());
    let mut reports = Vec::new();
    let mut asked: Option<Takeover> = None;
    let names: Vec<_> = shared.iter().map(|r| r.name.as_str()).collect();
    for mut node in cluster.backends(&names)? {
        let reporter = Reporter::new(cluster, &node.resource().name, sink);
        let request = Request::Takeover(takeover.clone());
        node.gather_for(&request);
        if let Some(refusal) = authority::refuse(cluster, node.resource(), &request) {
            reports.push(reporter.refuse(refusal));
            continue;
        }
        // The fence agent is asked for the power state only once.
        match lock(
            cluster,
            &*node,
            asked.as_ref().unwrap_or(takeover),
            &reporter,
        ) {
            Ok((lock, request)) => {
                locks.push(lock);
                asked = Some(request);
                nodes.push(node);
                reporters.push(reporter);
            }
            // A resource whose facts cannot be gathered does not delay the others.
            Err(e) => reports.push(reporter.finish_task(Err(e))),
        }
    }
    cluster
        .guard
        .begin(child::MAIN, "query the peers", OBSERVE_TIMEOUT);
    let active_peers = ActivePeers::query(cluster, shared, &Request::Takeover(takeover.clone()));
    let mut observed = Vec::new();
    cluster
        .guard
        .begin(child::MAIN, "read the system state", OBSERVE_TIMEOUT);
    let seen = backend::facts_of(&mut nodes);
    for ((node, reporter), facts) in nodes.into_iter().zip(reporters).zip(seen) {
        match facts {
            Ok(facts) => observed.push(Part {
                node,
                facts,
                reporter,
            }),
            Err(e) => reports.push(reporter.finish_task(Err(e))),
        }
    }
    let Some(takeover) = asked else {
        return Ok(GroupReport::new(reports));
    };
    // A node that is connected for any resource has not failed, and fencing it would cause an
    // outage.
    let off = takeover.attest.is_some() || takeover.knows_off(lost);
    let connected = |p: &Part<'_>| p.facts.drbd.as_ref().is_some_and(|d| d.connected_to(lost));
    if let Some(alive) = observed.iter().find(|p| !off && connected(p)) {
        let seen = alive.node.resource().name.clone();
        let evidence = format!("{lost} has not failed: it is powered on and connected for {seen}");
        let remedy = format!(
            "drain it with `failover switch --from {lost}`; if it has just failed, retry once DRBD has detected that"
        );
        for part in observed {
            let finding = Finding::error(Code::PeerConnected, lost, &evidence, &remedy);
            reports.push(part.reporter.refuse(Refusal {
                request: "takeover".into(),
                resource: part.node.resource().name.clone(),
                findings: vec![finding],
            }));
        }
        return Ok(GroupReport::new(reports));
    }
    let request = Request::Takeover(takeover.clone());
    let mut needs: Vec<EvidenceNeed> = Vec::new();
    let mut parts = Vec::new();
    for mut part in observed {
        let (node, facts) = (&mut *part.node, &mut part.facts);
        match driver::plan(
            cluster,
            node,
            facts,
            &request,
            &active_peers,
            &part.reporter,
        ) {
            Ok(plan) if plan.is_empty() => {
                let Part {
                    mut node,
                    facts,
                    mut reporter,
                } = part;
                let done = execute(cluster, &mut *node, facts, plan, &request, &mut reporter);
                reports.push(reporter.finish_task(done.map(|report| reporter.finish(report))));
            }
            Ok(plan) => {
                part.reporter.planned(&plan);
                needs.extend(plan.evidence().iter().cloned());
                parts.push(part);
            }
            // The kernel must notice the loss first; this is waited for after the node is proved to be off.
            Err(refusal) if only_still_connected(&part.facts, lost, &refusal) => {
                let apart = part.facts.drbd.iter().flat_map(|d| d.apart());
                needs.extend(apart.map(proof));
                parts.push(part);
            }
            Err(refusal) => reports.push(part.reporter.refuse(refusal)),
        }
    }
    let Some(first) = parts.first() else {
        return Ok(GroupReport::new(reports));
    };
    if cluster.guard.is_interrupted() {
        for part in parts {
            let name = &part.node.resource().name;
            let report = Report::new(name, Outcome::not_begun(), Duration::ZERO);
            reports.push(part.reporter.finish(report));
        }
        return Ok(GroupReport::new(reports));
    }
    needs.push(proof(lost));
    let mut named = BTreeSet::new();
    needs.retain(|need| named.insert(need.node.clone()));
    let off = obtain_evidence(
        cluster,
        first.node.resource(),
        &request,
        &needs,
        &first.reporter,
    )?;
    cluster.guard.over(child::MAIN);
    let (request, off) = (&request, &off);
    // A suspended Btrfs can block the mount of another, so those that are active here resume first.
    parts.sort_by_key(|part| (part.facts.drbd.as_ref()).is_none_or(|it| it.role != Role::Primary));
    reports.extend(in_turn(
        width(),
        Some(PATIENCE),
        parts.into_iter().map(|part| {
            let name = part.node.resource().name.clone();
            let off = off.iter().map(FenceEvidence::duplicate).collect();
            (name, move || take_over(cluster, part, lost, request, off))
        }),
    ));
    drop(locks);
    Ok(GroupReport::new(reports))
}

/// Plans [`takeover_all`] for the current or a hypothetical state: one event for each shared
/// resource.
///
/// # Errors
///
/// As for [`takeover_all`], and when the facts of this node cannot be gathered.
pub fn plan_takeover_all(
    cluster: &Cluster,
    lost: &str,
    takeover: &Takeover,
    suppose: &[WhatIf],
) -> Result<Vec<Event>> {
    let shared = shared(cluster, lost)?;
    let cluster = &with_common_fencer(cluster, &shared);
    let mut request = Request::Takeover(takeover.clone());
    let active_peers = match suppose {
        [] => ActivePeers::query(cluster, &shared, &request),
        _ => ActivePeers::default(),
    };
    let delegates = !cluster.for_agent && automatic::Delegation::of(&request).is_some();
    let (mut names, mut events) = (Vec::new(), Vec::new());
    for resource in shared {
        let name = resource.name.as_str();
        let what = if let Some(status) = automatic::decides(resource).filter(|_| delegates) {
            let refusal = automatic::refuse_takeover(cluster, name, &status)
                .filter(|_| concerns(cluster, &status, lost));
            // For a hypothetical failure, show the plan that the agent would run.
            suppose.is_empty().then(|| {
                refusal.map_or_else(
                    || EventKind::Stays {
                        why: automatic::skip_reason(name),
                    },
                    EventKind::Refused,
                )
            })
        } else {
            authority::refuse(cluster, resource, &request).map(EventKind::Refused)
        };
        match what {
            Some(what) => events.push(Ok(Event::new(&cluster.name, Some(name), what))),
            None => names.push(name),
        }
    }
    let mut nodes = cluster.backends(&names)?;
    if let Some(first) = nodes.first() {
        let reporter = Reporter::new(cluster, &first.resource().name, &|_| {});
        request = complete_request(cluster, &**first, &request, &reporter)?;
    }
    cluster
        .guard
        .begin(child::MAIN, "read the system state", OBSERVE_TIMEOUT);
    let facts = backend::facts_of(&mut nodes);
    let plans = nodes.iter_mut().zip(facts).map(|(node, facts)| {
        let (mut facts, mut request) = (facts?, request.clone());
        for what in suppose {
            what.apply(node.resource(), &mut facts, &mut request)?;
        }
        let reporter = Reporter::new(cluster, &node.resource().name, &|_| {});
        let what = match driver::plan(
            cluster,
            &mut **node,
            &mut facts,
            &request,
            &active_peers,
            &reporter,
        ) {
            Ok(plan) => EventKind::Planned(plan.into()),
            Err(refusal) => EventKind::Refused(refusal),
        };
        Ok(Event::new(&cluster.name, Some(&reporter.resource), what))
    });
    events.into_iter().chain(plans).collect()
}

/// The resources of which both this node and `lost` have a copy.
fn shared<'a>(cluster: &'a Cluster, lost: &str) -> Result<Vec<&'a Resource>> {
    let resources = cluster.placement.resources.iter();
    let shared: Vec<_> = resources
        .filter(|r| lost != cluster.name && r.has_data(lost) && r.has_data(&cluster.name))
        .collect();
    if !shared.is_empty() {
        return Ok(shared);
    }
    if lost == cluster.name {
        let text = format!("{lost} is this node");
        return Err(Error::new(ErrorKind::Usage, text)
            .remedy("name the failed node, and run the command on its standby"));
    }
    cluster.placement.has_node(lost)?;
    let text = format!("{} and {lost} share no resource", cluster.name);
    Err(Error::new(ErrorKind::Usage, text).remedy(format!(
        "run this on a node that has replicas of the stores of {lost}"
    )))
}

/// The cluster with one fence agent for all these resources, even if some of them name none.
fn with_common_fencer(cluster: &Cluster, resources: &[&Resource]) -> Cluster {
    let mut agents = resources
        .iter()
        .filter_map(|r| ha_node::fence::for_resource(r));
    match agents.next() {
        Some(agent) if cluster.fencer.is_none() => cluster.clone().with_fencer(agent),
        _ => cluster.clone(),
    }
}

/// Locks a resource, and asks for the power state if it is not known.
fn lock(
    cluster: &Cluster,
    node: &dyn Backend,
    takeover: &Takeover,
    reporter: &Reporter<'_>,
) -> Result<(LockGuard, Takeover)> {
    let mut takeover = takeover.clone();
    if takeover.power.is_empty()
        && let Request::Takeover(asked) = complete_request(
            cluster,
            node,
            &Request::Takeover(takeover.clone()),
            reporter,
        )?
    {
        takeover = asked;
    }
    reporter.set_deadline("read the system state", OBSERVE_TIMEOUT);
    let lock = node.lock(&format!("takeover {}", node.resource().name))?;
    Ok((lock, takeover))
}

fn proof(node: &str) -> EvidenceNeed {
    EvidenceNeed {
        node: node.to_owned(),
        from: String::new(),
        bystander: false,
    }
}

/// Whether the only obstacle is that DRBD has not noticed the loss of a standby yet.
fn only_still_connected(facts: &Facts, lost: &str, refusal: &Refusal) -> bool {
    let errors = refusal
        .findings
        .iter()
        .filter(|f| f.severity == Severity::Error);
    active_and_still_connected(facts, lost)
        && errors.map(|f| f.code).all(|c| c == Code::PeerConnected)
}

/// Whether this node serves, and DRBD still considers `lost` connected: no writes are suspended yet that could be
/// resumed.
fn active_and_still_connected(facts: &Facts, lost: &str) -> bool {
    let drbd = facts.drbd.as_ref();
    drbd.is_some_and(|d| d.role == Role::Primary && d.connected_to(lost) && d.freezes())
}

/// Waits until DRBD has noticed that `lost` is gone. A connection is only cut with more proof than an operator's
/// statement.
fn await_disconnect(
    node: &mut dyn Backend,
    facts: &mut Facts,
    lost: &str,
    request: &Request,
    reporter: &Reporter<'_>,
) -> Result<()> {
    let known = matches!(request, Request::Takeover(takeover) if takeover.knows_off(lost));
    if known || !active_and_still_connected(facts, lost) {
        return Ok(());
    }
    let limit = facts.conf.notices_within.unwrap_or(DETECTION_MARGIN) + DETECTION_MARGIN;
    reporter.set_deadline(
        "wait for DRBD to detect the failure",
        limit + OBSERVE_TIMEOUT,
    );
    node.await_loss(lost, limit)?;
    *facts = node.facts()?;
    Ok(())
}

fn take_over(
    cluster: &Cluster,
    part: Part<'_>,
    lost: &str,
    request: &Request,
    off: Vec<FenceEvidence>,
) -> Report {
    let Part {
        mut node,
        mut facts,
        reporter,
    } = part;
    let mut reporter = reporter.per_resource();
    let run = || {
        await_disconnect(&mut *node, &mut facts, lost, request, &reporter)?;
        let report = perform_fenced(cluster, &mut *node, off, &facts, request, &mut reporter)?;
        Ok(reporter.finish(report))
    };
    let result = run();
    reporter.finish_task(result)
}
