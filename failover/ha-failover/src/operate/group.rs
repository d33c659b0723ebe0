//! Evacuates a node, or moves each resource to its preferred node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;

use super::attestation::ActivePeers;
use super::driver;
use super::execute::execute;
use super::parallel::{GroupReport, in_parallel};
use super::perform::internal;
use super::reporter::{OBSERVE_TIMEOUT, Reporter, Sink, sink_to};
use crate::control::backend::Backend;
use crate::control::cluster::Cluster;
use crate::control::{authority, backend};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::event::{Event, EventKind, Observer, Report};
use ha_core::finding::Refusal;
use ha_core::model::facts::{Facts, Role};
use ha_core::model::plan::Plan;
use ha_core::model::request::Armed;
use ha_core::placement::Resource;
use ha_core::planner::group::{GroupPlan, GroupRequest, PeerReport};
use ha_node::child;

/// The options of [`group`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupOptions {
    /// Only take over the resources that should be active on this node.
    pub take: bool,
    /// Only release the resources that should be active on a peer.
    pub give: bool,
    /// Release even if no peer is waiting to take over.
    pub alone: bool,
    /// A copy of the other node's placement: nothing is done if they differ.
    pub peer_placement: Option<PathBuf>,
}

/// Everything one resource needs.
struct Part {
    node: Box<dyn Backend>,
    facts: Facts,
}

/// Plans a request for all resources without changing anything.
///
/// # Errors
///
/// When the facts of a node cannot be gathered, or the options do not fit the request.
pub fn plan_group(
    cluster: &Cluster,
    request: &GroupRequest,
    options: &GroupOptions,
) -> Result<std::result::Result<GroupPlan, Vec<Refusal>>> {
    let mut parts = observe(cluster, all(cluster)?)?;
    Ok(
        plan_parts(cluster, request, options, &mut parts)?.and_then(|group| {
            let refuse = |plan: &Plan| {
                authority::refuse(
                    cluster,
                    parts.get(plan.resource())?.node.resource(),
                    plan.request(),
                )
            };
            let refusals: Vec<_> = group
                .takes
                .iter()
                .chain(&group.gives)
                .filter_map(refuse)
                .collect();
            if refusals.is_empty() {
                Ok(group)
            } else {
                Err(refusals)
            }
        }),
    )
}

/// Runs this node's half of a request for all resources, in parallel. The peer must run the same
/// request; [`switch_from`](super::switch_from) needs only one call.
///
/// # Errors
///
/// As for [`plan_group`]; and when a resource is locked. The result for each resource is in the report.
///
/// # Examples
///
/// ```
/// # #[cfg(feature = "testing")] {
/// use ha_failover::{Event, GroupRequest, exit, operate, sim::Simulator};
///
/// let sim = Simulator::example();
/// let (request, options) = (GroupRequest::evacuate("node1"), operate::GroupOptions::default());
/// let report = operate::group(&sim.cluster("node1")?, &request, &options, &mut |_: &Event| {})?;
/// assert_eq!(report.exit(), exit::REFUSED); // node2 has not started its half
/// # }
/// # Ok::<(), ha_failover::Error>(())
/// ```
pub fn group(
    cluster: &Cluster,
    request: &GroupRequest,
    options: &GroupOptions,
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    cluster.guard.ends_in_order();
    let nodes = all(cluster)?;
    let locks = nodes.iter().map(|node| node.lock(request.name()));
    let locks: Vec<_> = locks.collect::<Result<_>>()?;
    let mut parts = observe(cluster, nodes)?;
    let sink = sink_to(observer);
    let sink: Sink<'_> = &sink;
    let reporter = |resource: &str| Reporter::new(cluster, resource, sink).per_resource();
    let plan = match plan_parts(cluster, request, options, &mut parts)? {
        Ok(plan) => plan,
        Err(refusals) => {
            let refused = |r: Refusal| reporter(&r.resource.clone()).refuse(r);
            return Ok(GroupReport::new(
                refusals.into_iter().map(refused).collect(),
            ));
        }
    };
    let whole = EventKind::GroupPlanned(Box::new(plan.clone()));
    sink(&Event::new(&cluster.name, None, whole));
    let plans = plan.takes.into_iter().chain(plan.gives);
    let work: Vec<_> = plans
        .map(|plan| {
            let part = parts.remove(plan.resource());
            let part = part.ok_or_else(|| internal("a plan for an unknown resource"))?;
            Ok((plan, part))
        })
        .collect::<Result<_>>()?;
    cluster.guard.over(child::MAIN);
    let reporter = &reporter;
    let reports = in_parallel(work.into_iter().map(|(plan, part)| {
        let name = plan.resource().to_owned();
        let work = move || {
            let mut reporter = reporter(plan.resource());
            reporter.track(&plan);
            let result = run_part(cluster, plan, part, &mut reporter);
            reporter.finish_task(result)
        };
        (name, work)
    }));
    drop(locks);
    Ok(GroupReport::new(reports))
}

fn run_part(
    cluster: &Cluster,
    plan: Plan,
    part: Part,
    reporter: &mut Reporter<'_>,
) -> Result<Report> {
    reporter.set_deadline("begin", OBSERVE_TIMEOUT);
    let Part { mut node, facts } = part;
    let request = plan.request().clone();
    if let Some(refusal) = authority::refuse(cluster, node.resource(), &request) {
        return Ok(reporter.refuse(refusal));
    }
    let report = execute(cluster, &mut *node, facts, plan, &request, reporter)?;
    Ok(reporter.finish(report))
}

fn all(cluster: &Cluster) -> Result<Vec<Box<dyn Backend>>> {
    let resources = cluster.placement.resources.iter();
    cluster.backends(&resources.map(|r| r.name.as_str()).collect::<Vec<_>>())
}

fn observe(cluster: &Cluster, mut nodes: Vec<Box<dyn Backend>>) -> Result<BTreeMap<String, Part>> {
    cluster
        .guard
        .begin(child::MAIN, "read the system state", OBSERVE_TIMEOUT);
    let all = backend::facts_of(&mut nodes);
    let parts = nodes.into_iter().zip(all).map(|(node, facts)| {
        let name = node.resource().name.clone();
        Ok((
            name,
            Part {
                node,
                facts: facts?,
            },
        ))
    });
    parts.collect()
}

/// Whether another node waits to take over what this one serves. All are asked in parallel, because each may take long.
fn peers_armed(cluster: &Cluster, parts: &mut BTreeMap<String, Part>) -> BTreeMap<String, Armed> {
    let serves = |part: &Part| {
        let drbd = part.facts.drbd.as_ref();
        drbd.is_some_and(|d| d.role == Role::Primary)
    };
    thread::scope(|scope| {
        let served = parts.iter_mut().filter(|(_, part)| serves(part));
        let asked: Vec<_> = served
            .map(|(name, part)| {
                let node = &mut part.node;
                let ask = move || match node.peer_armed(None).0 {
                    Armed::No(_) if cluster.waiting_peer(node.resource(), None).is_some() => {
                        Armed::Yes
                    }
                    armed => armed,
                };
                (name, scope.spawn(ask))
            })
            .collect();
        let replies = asked.into_iter().map(|(name, asked)| {
            let why = || Armed::No("the query thread panicked".into());
            (name.clone(), asked.join().unwrap_or_else(|_| why()))
        });
        replies.collect()
    })
}

fn plan_parts(
    cluster: &Cluster,
    request: &GroupRequest,
    options: &GroupOptions,
    parts: &mut BTreeMap<String, Part>,
) -> Result<std::result::Result<GroupPlan, Vec<Refusal>>> {
    let resources = &cluster.placement.resources;
    let mut digests = BTreeMap::new();
    if let Some(copy) = &options.peer_placement {
        for resource in resources {
            let digest = cluster.same_placement(&resource.name, copy)?;
            digests.insert(resource.name.clone(), digest);
        }
    }
    let armed = if options.alone {
        BTreeMap::new()
    } else {
        peers_armed(cluster, parts)
    };
    let looks: Vec<(&Facts, &Resource)> = resources
        .iter()
        .filter_map(|r| parts.get(&r.name).map(|p| (&p.facts, r)))
        .collect();
    let says = |resource: &str| PeerReport {
        placement: digests.get(resource).cloned(),
        armed: match armed.get(resource) {
            _ if options.alone => Armed::Alone,
            Some(armed) => armed.clone(),
            None => Armed::NotAsked,
        },
    };
    let mut plan = match ha_core::planner::group::plan_group(&looks, request, &says) {
        Ok(plan) => plan,
        Err(refusals) => return Ok(Err(refusals)),
    };
    let (take, give) = (options.take, options.give);
    let both = !plan.takes.is_empty() && !plan.gives.is_empty();
    if *request == GroupRequest::Balance && both && !take && !give {
        let names = |plans: &[Plan]| {
            let names: Vec<_> = plans.iter().map(Plan::resource).collect();
            names.join(", ")
        };
        return Err(Error::new(
            ErrorKind::Usage,
            format!(
                "balance: this node must take over {} and release {}",
                names(&plan.takes),
                names(&plan.gives)
            ),
        )
        .remedy("run `failover balance --take` on both nodes, and when both are armed `failover balance --give` on both"));
    }
    let takes = plan.takes.iter().filter(|_| !give);
    let refused = takes.filter_map(|take| {
        let Part { node, facts } = parts.get_mut(take.resource())?;
        let (active, reporter) = (
            ActivePeers::default(),
            Reporter::new(cluster, take.resource(), &|_| {}),
        );
        driver::plan(
            cluster,
            &mut **node,
            facts,
            take.request(),
            &active,
            &reporter,
        )
        .err()
    });
    let refused: Vec<_> = refused.collect();
    if !refused.is_empty() {
        return Ok(Err(refused));
    }
    let mut later = Vec::new();
    if take {
        later.append(&mut plan.gives);
    }
    if give {
        later.append(&mut plan.takes);
    }
    for part in later {
        let why = format!("{} was not selected", part.request().name());
        plan.stays.push((part.resource().to_owned(), why));
    }
    Ok(Ok(plan))
}
