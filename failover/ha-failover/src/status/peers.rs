//! Queries the peers, and combines their status with this node's.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::addresses::Addresses;
use super::combine::{NodeReport, combine};
use super::failovers::{self, Failover, Transition};
use super::gather::{status, subjects};
use super::local::{Status, StatusRecord};
use super::overview::Overview;
use super::topology::Topology;
use super::verdict::Verdict;
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::control::peer::Session;
use crate::preflight::{self, Report, Reports, Reuse};
use ha_core::error::Result;
use ha_core::placement::Resource;

/// A peer that has not responded within this time counts as unreachable.
const PEER_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads this node's status and the cluster-wide one, with warnings and preflight results.
///
/// This is [`with_warnings`](super::with_warnings) and [`everywhere`] in one pass.
///
/// # Errors
///
/// Those of [`status`].
pub fn survey(cluster: &Cluster, only: Option<&str>) -> Result<(Vec<Status>, Vec<Overview>)> {
    let (here, overviews) = survey_once(cluster, only)?;
    // A switchover between this node's reading and the peer's shows both as active.
    if overviews
        .iter()
        .any(|o| o.nodes.values().filter(|view| view.serves).count() > 1)
    {
        return survey_once(cluster, only);
    }
    Ok((here, overviews))
}

fn survey_once(cluster: &Cluster, only: Option<&str>) -> Result<(Vec<Status>, Vec<Overview>)> {
    let mut here = status(cluster, only)?;
    let agents = Health::ask(cluster);
    let answers = Answers::with_preflight(cluster, only, &here, &agents, Reuse::Recent);
    for one in &mut here {
        one.warn(agents.get(&one.resource.name));
        one.set_preflight(answers.report(cluster.name(), &one.resource));
    }
    let overviews = answers.beside(cluster, &here)?;
    Ok((here, overviews))
}

/// Queries the peers and combines their status with this node's, `here`.
/// A peer that does not respond within 20 s is reported as unreachable.
///
/// # Errors
///
/// Errors of the other nodes are part of the result. [`ErrorKind::UnknownResource`](crate::ErrorKind::UnknownResource).
pub fn everywhere(cluster: &Cluster, only: Option<&str>, here: &[Status]) -> Result<Vec<Overview>> {
    Answers::ask(cluster, only, here).beside(cluster, here)
}

/// Asks `peer` over ssh why it could not take over automatically; `None` if it could. A peer that does not answer cannot.
///
/// Reads nothing on this node, so it works while the store or the state directory hangs.
#[must_use]
pub fn peer_obstacle(cluster: &Cluster, resource: &Resource, peer: &str) -> Option<String> {
    let name = &resource.name;
    let asked = cluster.query_peers([resource], |mut session| {
        Ok(parse(&session.statuses(Some(name), false, PEER_TIMEOUT)?))
    });
    match asked.into_iter().find(|(node, _)| node == peer) {
        Some((_, Ok(statuses))) => {
            peer_report(peer, statuses.get(name)).automatic_obstacle(resource)
        }
        Some((_, Err(e))) => Some(e.chain()),
        None => Some("the placement has no `ssh` for it".to_owned()),
    }
}

/// The peers' responses, which can be combined with later statuses of this node.
#[derive(Debug, Default)]
pub struct Answers {
    peers: BTreeMap<String, Result<Answer>>,
    /// Preflight results by node, including this one.
    reports: BTreeMap<String, Reports>,
    /// What this node saw of each resource before it asked.
    topologies: BTreeMap<String, Topology>,
}

#[derive(Debug)]
struct Answer {
    statuses: BTreeMap<String, PeerStatus>,
    at: Instant,
    ahead: i64,
}

impl Answers {
    /// Queries the peers about the resources in `here`, in parallel, for up to 20 s.
    /// If `here` has preflight results, the peers run their checks too.
    #[must_use]
    pub fn ask(cluster: &Cluster, only: Option<&str>, here: &[Status]) -> Self {
        if here.iter().any(|status| status.preflight.is_some()) {
            return Self::with_preflight(cluster, only, here, &Health::ask(cluster), Reuse::Recent);
        }
        Self::statuses(&mut BTreeMap::new(), cluster, only, here)
    }

    /// Like [`Answers::ask`], and runs the preflight checks on all nodes.
    pub(crate) fn with_preflight(
        cluster: &Cluster,
        only: Option<&str>,
        here: &[Status],
        agents: &BTreeMap<String, Health>,
        reuse: Reuse,
    ) -> Self {
        Self::over(&mut BTreeMap::new(), cluster, only, here, agents, reuse)
    }

    /// Like [`Answers::with_preflight`], and keeps the connections in `sessions` for the next call.
    pub(crate) fn over(
        sessions: &mut BTreeMap<String, Session>,
        cluster: &Cluster,
        only: Option<&str>,
        here: &[Status],
        agents: &BTreeMap<String, Health>,
        reuse: Reuse,
    ) -> Self {
        let mut answers = Self::statuses(sessions, cluster, only, here);
        answers.reports = preflight::exchange(cluster, &subjects(here), agents, sessions, reuse);
        answers
    }

    pub(crate) fn report(&self, node: &str, resource: &Resource) -> Option<&Report> {
        self.reports.get(node)?.get(&resource.name)
    }

    fn statuses(
        sessions: &mut BTreeMap<String, Session>,
        cluster: &Cluster,
        only: Option<&str>,
        here: &[Status],
    ) -> Self {
        let resources = here.iter().map(|status| &status.resource);
        let asked = cluster.query_peers_over(std::mem::take(sessions), resources, |mut session| {
            let answer = Answer {
                statuses: parse(&session.statuses(only, false, PEER_TIMEOUT)?),
                at: Instant::now(),
                ahead: session.ahead,
            };
            Ok((answer, session))
        });
        let mut answers = Self::about(here);
        for (node, result) in asked {
            let answer = result.map(|(answer, session)| {
                sessions.insert(node.clone(), session);
                answer
            });
            answers.peers.insert(node, answer);
        }
        answers
    }

    fn about(here: &[Status]) -> Self {
        let topology = |s: &Status| (s.resource.name.clone(), Topology::of(&s.facts));
        Answers {
            topologies: here.iter().map(topology).collect(),
            ..Self::default()
        }
    }

    /// Whether a role or connection of the resource has changed since the peers were asked.
    pub(crate) fn predate(&self, here: &Status) -> bool {
        let then = self.topologies.get(&here.resource.name);
        then.is_some_and(|then| *then != Topology::of(&here.facts))
    }

    /// By how many seconds the clock of a node is ahead of this one's, if it has answered.
    pub(crate) fn ahead(&self, node: &str) -> Option<i64> {
        Some(self.peers.get(node)?.as_ref().ok()?.ahead)
    }

    /// A resource's recent failovers, from this node's transitions and those of the peers.
    pub(crate) fn failovers(&self, resource: &str, local: &[Transition]) -> Vec<Failover> {
        let mut all = local.to_vec();
        for answer in self.peers.values().flatten() {
            if let Some((_, fields)) = answer.statuses.get(resource) {
                all.extend(
                    fields
                        .transitions
                        .iter()
                        .map(|t| t.on_local_clock(answer.ahead)),
                );
            }
        }
        failovers::merge(all)
    }

    /// Combines the responses with this node's current status, `here`. A peer's state is unknown
    /// if a role or connection has changed since it was asked.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`](crate::ErrorKind::UnknownResource).
    pub fn beside(&self, cluster: &Cluster, here: &[Status]) -> Result<Vec<Overview>> {
        let (mut all, mut addresses) = (Vec::new(), Addresses::default());
        for status in here {
            let resource = cluster.placement().resource(&status.resource.name)?;
            let mut status = Cow::Borrowed(status);
            let own = self.report(cluster.name(), resource);
            if own != status.preflight.as_ref() {
                status.to_mut().set_preflight(own);
            }
            let mut reports = vec![NodeReport::local(cluster.name(), &status)];
            for name in resource.nodes.keys().filter(|n| *n != cluster.name()) {
                reports.push(match self.peers.get(name) {
                    Some(Ok(_)) if self.predate(&status) => {
                        NodeReport::unknown(name, "no response since DRBD's state changed")
                    }
                    Some(Ok(Answer { statuses, at, .. })) => NodeReport {
                        preflight: self.report(name, resource).cloned(),
                        age: at.elapsed(),
                        ..peer_report(name, statuses.get(&resource.name))
                    },
                    Some(Err(e)) => NodeReport::unreachable(name, &e.chain()),
                    None if cluster.reaches(resource, name) => {
                        NodeReport::unknown(name, "no response yet")
                    }
                    None => NodeReport::unknown(name, "the placement has no `ssh` for it"),
                });
            }
            addresses.add(&resource.name, &reports);
            all.push(combine(resource, &reports));
        }
        all.iter_mut()
            .for_each(|overview| addresses.report_duplicates(overview));
        Ok(all)
    }
}

/// The status that this node sends to a peer.
#[derive(Serialize)]
struct OwnStatus {
    #[serde(flatten)]
    record: StatusRecord,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    transitions: Vec<Transition>,
}

impl Status {
    /// The reply to a peer. `with_history` adds what it needs to list failovers.
    pub(crate) fn for_peer(&self, cluster: &Cluster, with_history: bool) -> impl Serialize {
        let transitions =
            with_history.then(|| failovers::transitions(cluster, &self.resource.name));
        OwnStatus {
            record: self.record(),
            transitions: transitions.unwrap_or_default(),
        }
    }
}

/// A peer's `status` line. `serde(flatten)` cannot read the integer keys in the facts.
type PeerStatus = (StatusRecord, PeerFields);

/// The fields that only the peer protocol has.
#[derive(Clone, Debug, Deserialize)]
struct PeerFields {
    /// The peer's placement of the resource.
    canonical: Option<Value>,
    typed_warnings: Option<Vec<super::Problem>>,
    #[serde(default)]
    transitions: Vec<Transition>,
}

/// The readable lines, by resource.
fn parse(lines: &[Value]) -> BTreeMap<String, PeerStatus> {
    let readable = lines.iter().filter_map(|line| {
        StatusRecord::deserialize(line)
            .ok()
            .zip(PeerFields::deserialize(line).ok())
    });
    readable
        .map(|(record, fields)| (record.resource.clone(), (record, fields)))
        .collect()
}

fn peer_report(node: &str, status: Option<&PeerStatus>) -> NodeReport {
    let Some((
        record,
        PeerFields {
            canonical,
            typed_warnings,
            ..
        },
    )) = status.cloned()
    else {
        return NodeReport::unknown(node, "it does not report this resource");
    };
    NodeReport {
        node: node.to_owned(),
        is_working: record.working.is_some(),
        verdict: Some(Verdict {
            remedies: record.remedies,
            degraded: record.degraded,
            replication: record.replication,
            findings: record.findings,
            ..Verdict::new(record.verdict, record.exit, record.summary)
        }),
        warnings: typed_warnings,
        facts: Some(record.facts),
        placement: canonical,
        ..NodeReport::default()
    }
}

#[cfg(test)]
impl Answers {
    /// The response of `peer` to a node with the status `here`.
    pub(super) fn recorded(here: &[Status], peer: &Status) -> Self {
        let answer = Answer {
            statuses: parse(&[peer.to_json()]),
            at: Instant::now(),
            ahead: 0,
        };
        let mut answers = Self::about(here);
        answers.peers.insert(peer.facts.node.clone(), Ok(answer));
        answers
    }
}

#[cfg(any(test, feature = "unstable-fuzz"))]
impl Overview {
    /// Combines this node's status with the lines that `node` has sent.
    pub(crate) fn with_answer(here: &Status, node: &str, lines: &[Value]) -> Self {
        let peer = peer_report(node, parse(lines).get(&here.resource.name));
        combine(
            &here.resource,
            &[NodeReport::local(&here.facts.node, here), peer],
        )
    }
}
