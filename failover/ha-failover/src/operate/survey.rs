//! Collects the facts and preflight results of all nodes before a switchover.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::perform::internal;
use crate::control::agent::Health;
use crate::control::backend;
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::{Header, PeerState, decode};
use crate::control::peer::session::Session;
use crate::preflight::Reuse;
use crate::status::Answers;
use crate::{preflight, status};
use ha_core::error::{Error, Result};
use ha_core::model::facts::{Facts, Role};
use ha_core::placement::Resource;

/// How long another node may take to report its facts.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The facts of one node, and its placement.
pub(super) struct NodeState {
    pub(super) node: String,
    pub(super) facts: Facts,
    pub(super) placement: Value,
    /// The command that holds the resource's lock.
    pub(super) running_command: Option<String>,
    /// The connection over which it was asked; `None` for this node.
    pub(super) session: Option<Session>,
}

impl NodeState {
    pub(super) fn is_primary(&self) -> bool {
        let drbd = self.facts.drbd.as_ref();
        drbd.is_some_and(|d| d.role == Role::Primary)
    }

    /// Whether the node is Primary or has an unfinished release.
    pub(super) fn is_source(&self) -> bool {
        let open = self.facts.open.as_ref();
        self.is_primary() || open.is_some_and(|open| open.request == "release")
    }

    /// Whether `request` was interrupted on the node and has not been resumed.
    pub(super) fn was_interrupted_in(&self, request: &str) -> bool {
        let open = self.facts.open.as_ref();
        self.running_command.is_none() && open.is_some_and(|open| open.request == request)
    }
}

/// The state of a resource's data nodes, and the errors of the unreachable ones.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) states: Vec<NodeState>,
    pub(super) unreachable: BTreeMap<String, Error>,
    /// Preflight results, by node.
    pub(super) reports: BTreeMap<String, preflight::Report>,
}

/// The resources with a replica on `node`, each with its index.
fn with_data<'a>(
    all: &'a [&'a Resource],
    node: &'a str,
) -> impl Iterator<Item = (usize, &'a Resource)> {
    let all = all.iter().copied().enumerate();
    all.filter(move |(_, r)| r.has_data(node))
}

/// Asks all nodes in parallel, each of them once.
pub(super) fn survey_all(cluster: &Cluster, resources: &[&Resource]) -> Result<Vec<Survey>> {
    let nodes = resources.iter().flat_map(|r| r.data_nodes());
    let nodes: BTreeSet<&str> = nodes.collect();
    let of = |node| with_data(resources, node);
    let mut all: Vec<_> = resources.iter().map(|_| Survey::default()).collect();
    let mut sessions = BTreeMap::new();
    thread::scope(|scope| {
        let surveys: Vec<_> = nodes
            .into_iter()
            .map(|node| {
                let its: Vec<&Resource> = of(node).map(|(_, r)| r).collect();
                (node, scope.spawn(move || query_node(cluster, &its, node)))
            })
            .collect();
        for (node, result) in surveys {
            let result = result.join();
            let result = result.unwrap_or_else(|_| Err(internal("a query thread panicked")));
            let (states, session) =
                result.unwrap_or_else(|e| (of(node).map(|_| Err(e.again())).collect(), None));
            sessions.extend(session.map(|session| (node.to_owned(), session)));
            for ((at, _), states) in of(node).zip(states) {
                match states {
                    Ok(state) => all[at].states.push(state),
                    Err(e) if node == cluster.name => return Err(e),
                    Err(e) => {
                        all[at].unreachable.insert(node.to_owned(), e);
                    }
                }
            }
        }
        Ok(())
    })?;
    let here = resources.iter().zip(&all).filter_map(|(resource, survey)| {
        let own = survey.states.iter().find(|s| s.node == cluster.name)?;
        Some((*resource, &own.facts))
    });
    let (here, agents) = (here.collect::<Vec<_>>(), Health::ask(cluster));
    // The agent ignores the fence device's result, and must not wait for it.
    let reuse = if cluster.for_agent {
        Reuse::Recent
    } else {
        Reuse::Passes
    };
    for (node, mut reports) in preflight::exchange(cluster, &here, &agents, &mut sessions, reuse) {
        for (resource, survey) in resources.iter().zip(&mut all) {
            let report = reports.remove(&resource.name);
            survey
                .reports
                .extend(report.map(|report| (node.clone(), report)));
        }
    }
    Ok(all)
}

pub(super) fn survey_node(cluster: &Cluster, resource: &Resource, node: &str) -> Result<NodeState> {
    query_node(cluster, &[resource], node)?.0.remove(0)
}

/// The facts of a node about these resources, and the connection that they share.
fn query_node(
    cluster: &Cluster,
    resources: &[&Resource],
    node: &str,
) -> Result<(Vec<Result<NodeState>>, Option<Session>)> {
    if node == cluster.name {
        let names: Vec<_> = resources.iter().map(|r| r.name.as_str()).collect();
        let facts = backend::facts_of(&mut cluster.backends(&names)?);
        let all = resources.iter().zip(facts).map(|(resource, facts)| {
            let facts = facts?;
            facts.as_root("switch")?;
            Ok(NodeState {
                node: node.to_owned(),
                running_command: facts.working.as_ref().map(|w| w.command.clone()),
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
    let mut session = cluster.connect(first, node)?;
    let replies = session.statuses(only, true, REPLY_TIMEOUT)?;
    let replies: BTreeMap<_, _> = replies
        .iter()
        .filter_map(|line| Some((Header::of(line).resource?, line)))
        .collect();
    let all = resources.iter().map(|resource| {
        let state: PeerState = decode(node, replies.get(&resource.name).copied())?;
        Ok(NodeState {
            node: node.to_owned(),
            running_command: state.working,
            facts: state.facts,
            placement: state.canonical,
            session: Some(session.for_resource(&resource.name)),
        })
    });
    Ok((all.collect(), Some(session)))
}

/// Runs the preflight checks on the nodes that ssh reaches. The agents need no ssh, so a silent node refuses nothing.
pub(super) fn preflight_all(cluster: &Cluster, only: Option<&str>) -> Answers {
    let here = status::status(cluster, only).unwrap_or_default();
    Answers::with_preflight(cluster, only, &here, &Health::ask(cluster), Reuse::Passes)
}

pub(super) fn reports_on(
    resource: &Resource,
    answers: &Answers,
) -> BTreeMap<String, preflight::Report> {
    let of = |node: &String| Some((node.clone(), answers.report(node, resource)?.clone()));
    resource.nodes.keys().filter_map(of).collect()
}
