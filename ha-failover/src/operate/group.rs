//! Operations on several resources: empties a node, or moves each resource to its owner in the placement.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use super::tell::lock;
use super::{Cluster, Event, LOOK, Observer, Report, Sink, Tell, What, execute, internal, sink_to};
use crate::base::error::{Error, ErrorKind, Result};
use crate::exec::Outcome;
use crate::model::facts::{Facts, Role};
use crate::model::plan::Plan;
use crate::model::request::Armed;
use crate::node::Node;
use crate::placement::Resource;
use crate::planner::group::{GroupPlan, GroupRequest, PeerSays};
use crate::{Refusal, exit, preflight};

/// How several resources are moved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupOptions {
    /// Only take over what this node should serve.
    pub take: bool,
    /// Only release what the other node should serve.
    pub give: bool,
    /// Release although the other node does not wait to take over.
    pub alone: bool,
    /// A copy of the other node's placement: nothing is done if they differ.
    pub peer_placement: Option<PathBuf>,
}

/// The result of an operation on several resources.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "some of the operations may have been refused, undone, or left unfinished"]
#[non_exhaustive]
pub struct GroupReport {
    /// The result for each.
    pub reports: Vec<Report>,
}

impl GroupReport {
    pub(super) fn new(reports: Vec<Report>) -> Self {
        GroupReport { reports }
    }

    /// The most important exit status of all resources.
    #[must_use]
    pub fn exit(&self) -> u8 {
        let order = [
            exit::UNKNOWN,
            exit::ERROR,
            exit::UNDONE,
            exit::REFUSED,
            exit::INCOMPLETE,
        ];
        let ended = |status: &u8| self.reports.iter().any(|r| r.outcome.exit() == *status);
        order.into_iter().find(ended).unwrap_or(exit::DONE)
    }

    /// The same in a word.
    #[must_use]
    pub fn word(&self) -> &'static str {
        let exit = self.exit();
        let mut outcomes = self.reports.iter().map(|r| &r.outcome);
        let worst = outcomes.find(|o| o.exit() == exit);
        worst.map_or("done", Outcome::word)
    }
}

/// Works on several resources in parallel, each with its name. A panic ends the work on its resource like a crash.
pub(super) fn side_by_side<W: FnOnce() -> Report + Send>(
    all: impl Iterator<Item = (String, W)>,
) -> Vec<Report> {
    thread::scope(|scope| {
        let all: Vec<_> = all.map(|(name, work)| (name, scope.spawn(work))).collect();
        let joined = all.into_iter().map(|(name, work)| {
            let crashed = |_| Report::new(&name, Outcome::Crashed, Duration::ZERO);
            work.join().unwrap_or_else(crashed)
        });
        joined.collect()
    })
}

/// Lets only so many threads work at a time.
pub(super) struct Turns {
    free: Mutex<usize>,
    freed: Condvar,
}

/// Ends when it is dropped.
pub(super) struct Turn<'a>(&'a Turns);

impl Turns {
    pub(super) fn new(free: usize) -> Self {
        Turns {
            free: Mutex::new(free),
            freed: Condvar::new(),
        }
    }

    pub(super) fn take(&self) -> Turn<'_> {
        let free = self.freed.wait_while(lock(&self.free), |free| *free == 0);
        *free.unwrap_or_else(PoisonError::into_inner) -= 1;
        Turn(self)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *lock(&self.0.free) += 1;
        self.0.freed.notify_one();
    }
}

/// Everything one resource needs.
struct Part {
    node: Node,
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
    let mut parts = look(cluster, all(cluster)?)?;
    planned(cluster, request, options, &mut parts)
}

/// Does this node's part of a request for all resources, in parallel. A resource that cannot be moved does not delay
/// the others.
///
/// # Errors
///
/// As for [`plan_group`]; and when a resource is locked. The result for each resource is in the report.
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
    let mut parts = look(cluster, nodes)?;
    let sink = sink_to(observer);
    let sink: Sink<'_> = &sink;
    let tell = |resource: &str| Tell::new(cluster, resource, sink).one_of_several();
    let plan = match planned(cluster, request, options, &mut parts)? {
        Ok(plan) => plan,
        Err(refusals) => {
            let refused = |r: Refusal| tell(&r.resource.clone()).refused(r);
            return Ok(GroupReport::new(
                refusals.into_iter().map(refused).collect(),
            ));
        }
    };
    let whole = What::GroupPlanned(Box::new(plan.clone()));
    sink(&Event::new(&cluster.name, None, whole));
    let plans = plan.takes.into_iter().chain(plan.gives);
    let work: Vec<_> = plans
        .map(|plan| {
            let part = parts.remove(plan.resource());
            let part = part.ok_or_else(|| internal("a plan for an unknown resource"))?;
            Ok((plan, part))
        })
        .collect::<Result<_>>()?;
    cluster.guard.over(super::child::MAIN);
    let tell = &tell;
    let reports = side_by_side(work.into_iter().map(|(plan, part)| {
        let name = plan.resource().to_owned();
        let work = move || {
            let mut tell = tell(plan.resource());
            tell.knows(&plan);
            let result = one(cluster, plan, part, &mut tell);
            tell.ended(result)
        };
        (name, work)
    }));
    drop(locks);
    Ok(GroupReport::new(reports))
}

fn one(cluster: &Cluster, plan: Plan, part: Part, tell: &mut Tell<'_>) -> Result<Report> {
    tell.begins("begin", LOOK);
    let Part { mut node, facts } = part;
    let request = plan.request().clone();
    if let Some(refusal) = cluster.left_to_agent(node.resource(), &request) {
        return Ok(tell.refused(refusal));
    }
    let report = execute(cluster, &mut node, facts, plan, &request, tell)?;
    Ok(tell.over(report))
}

fn all(cluster: &Cluster) -> Result<Vec<Node>> {
    let resources = cluster.placement.resources.iter();
    cluster.nodes(&resources.map(|r| r.name.as_str()).collect::<Vec<_>>())
}

fn look(cluster: &Cluster, mut nodes: Vec<Node>) -> Result<BTreeMap<String, Part>> {
    cluster
        .guard
        .begin(super::child::MAIN, "look at the system", LOOK);
    let all = Node::facts_of(&mut nodes);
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
fn peers_armed(parts: &mut BTreeMap<String, Part>) -> BTreeMap<String, Armed> {
    let serves = |part: &Part| {
        let drbd = part.facts.drbd.as_ref();
        drbd.is_some_and(|d| d.role == Role::Primary)
    };
    thread::scope(|scope| {
        let served = parts.iter_mut().filter(|(_, part)| serves(part));
        let asked: Vec<_> = served
            .map(|(name, part)| {
                let node = &mut part.node;
                (name, scope.spawn(move || node.peer_armed(None).0))
            })
            .collect();
        let told = asked.into_iter().map(|(name, asked)| {
            let why = || Armed::No("asking it ended without an answer".into());
            (name.clone(), asked.join().unwrap_or_else(|_| why()))
        });
        told.collect()
    })
}

fn planned(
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
        peers_armed(parts)
    };
    let looks: Vec<(&Facts, &Resource)> = resources
        .iter()
        .filter_map(|r| parts.get(&r.name).map(|p| (&p.facts, r)))
        .collect();
    let says = |resource: &str| PeerSays {
        placement: digests.get(resource).cloned(),
        armed: match armed.get(resource) {
            _ if options.alone => Armed::Alone,
            Some(armed) => armed.clone(),
            None => Armed::NotAsked,
        },
    };
    let mut plan = match crate::planner::group::plan_group(&looks, request, &says) {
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
                "balance: this node has to take {} and to give {}",
                names(&plan.takes),
                names(&plan.gives)
            ),
        )
        .remedy("run `failover balance --take` on both nodes, and when both are armed `failover balance --give` on both"));
    }
    let takes = plan.takes.iter().filter(|_| !give);
    let refused = takes.filter_map(|take| {
        let Part { node, facts } = parts.get(take.resource())?;
        preflight::refuse_handover(cluster, (node.resource(), facts), take.request())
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
        let why = format!("{} is not asked for now", part.request().name());
        plan.stays.push((part.resource().to_owned(), why));
    }
    Ok(Ok(plan))
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn as_many_work_at_a_time_as_there_are_turns_and_a_crash_frees_its_turn() {
        let (turns, together) = (&Turns::new(3), &Barrier::new(3));
        let (working, most) = (&AtomicUsize::new(0), &AtomicUsize::new(0));
        let reports = side_by_side((0..12).map(|n| {
            let work = move || {
                let _turn = turns.take();
                most.fetch_max(working.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                together.wait();
                working.fetch_sub(1, Ordering::SeqCst);
                assert!(n % 2 == 0, "on purpose");
                Report::new("r", Outcome::Done, Duration::ZERO)
            };
            (n.to_string(), work)
        }));
        let done = reports.iter().filter(|r| r.outcome == Outcome::Done);
        assert_eq!((done.count(), most.load(Ordering::SeqCst)), (6, 3));
    }
}
