//! One resource as seen by all its nodes: which one serves, and which others could.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Status, rank, subjects};
use crate::base::error::Result;
use crate::base::exit;
use crate::base::finding::{Refusal, Severity};
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::control::peer::{Session, ask_each};
use crate::model::facts::{Facts, Role};
use crate::model::request::{Request, Takeover};
use crate::placement::{Resource, differences};
use crate::planner::plan;
use crate::preflight::{self, Report, Reports, Reuse};
use crate::{Power, Verdict};

/// A node that has not answered within this time counts as not answering.
const ANSWER: Duration = Duration::from_secs(20);

/// From this age on, in milliseconds, a node's answer is shown with its age.
const OLD: u64 = 5000;

/// One resource on all its nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The resource.
    pub resource: String,
    /// The state in one sentence.
    pub summary: String,
    /// The matching exit status: [`exit`].
    pub exit: u8,
    /// The state in one word, e.g. `serving`.
    pub verdict: Cow<'static, str>,
    /// Problems where it is served.
    pub degraded: Vec<String>,
    /// The nodes' views of it, by name.
    pub nodes: BTreeMap<String, View>,
    /// Contradictions between the nodes.
    pub disagree: Vec<String>,
}

/// One resource on one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct View {
    /// Why nothing is known about it; then the rest is empty.
    pub unknown: Option<String>,
    /// Its role in DRBD.
    pub role: Option<String>,
    /// The state of its disk.
    pub disk: Option<String>,
    /// Whether it serves.
    pub serves: bool,
    /// How many containers run, and how many there are, if known.
    pub containers: Option<(usize, usize)>,
    /// Why it could not serve if necessary; `None` if it could.
    pub cannot_serve: Option<String>,
    /// The age of this view, in milliseconds.
    pub age_ms: u64,
    /// The result of its preflight checks; `None` if they were not run, or its release has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preflight: Option<Report>,
}

/// How the summary of held writes begins.
const HELD: &str = "WRITES TO ";

impl Overview {
    /// Whether the service cannot write, because DRBD waits for a lost node.
    #[must_use]
    pub fn writes_are_held(&self) -> bool {
        self.summary.starts_with(HELD)
    }

    /// One resource by what its nodes said, the first of them being the one that looks. Asks nobody: for answers that were
    /// recorded. A node without one did not answer.
    #[must_use]
    pub fn of(resource: &Resource, said: &[Status]) -> Self {
        let mut seen: Vec<_> = said.iter().map(|s| Seen::here(&s.facts.node, s)).collect();
        for node in resource.nodes.keys() {
            if !said.iter().any(|s| s.facts.node == *node) {
                seen.push(Seen::silent(node, "no answer"));
            }
        }
        overview(resource, seen)
    }

    /// The overview of this node's status and of what `node` has answered.
    #[cfg(feature = "unstable-fuzz")]
    pub(crate) fn with_answer(here: &Status, node: &str, values: &[Value]) -> Self {
        let there = Seen::there(node, &here.resource, values, Duration::ZERO);
        overview(
            &here.resource,
            vec![Seen::here(&here.facts.node, here), there],
        )
    }

    /// Adds a problem that does not keep it from being served.
    pub fn degrade(&mut self, why: String) {
        self.degraded.push(why);
        if self.exit == exit::DONE {
            self.exit = exit::DEGRADED;
        }
    }
}

impl View {
    /// Whether it does not serve, and could take over.
    #[must_use]
    pub fn could_serve(&self) -> bool {
        !self.serves && self.unknown.is_none() && self.cannot_serve.is_none()
    }
}

/// Asks the other nodes of the placement that have an `ssh` entry for their state, and combines it with this node's. A
/// node that does not answer within 20 s is reported as such.
///
/// # Errors
///
/// Errors of the other nodes are part of the result. [`ErrorKind::UnknownResource`](crate::ErrorKind::UnknownResource).
pub fn everywhere(cluster: &Cluster, only: Option<&str>, here: &[Status]) -> Result<Vec<Overview>> {
    Answers::ask(cluster, only, here).beside(cluster, here)
}

/// The answers of the other nodes, with their times. They can be combined with later states of this node.
#[derive(Debug, Default)]
pub struct Answers {
    peers: BTreeMap<String, Result<Answer>>,
    /// Preflight results by node, including this one.
    reports: BTreeMap<String, Reports>,
}

#[derive(Debug)]
struct Answer {
    values: Vec<Value>,
    at: Instant,
    ahead: i64,
}

impl Answers {
    /// Asks all nodes with an `ssh` entry in the placement about the resources in `here`, in parallel. Takes up to 20
    /// s. If `here` has preflight results, the other nodes then run their checks too.
    #[must_use]
    pub fn ask(cluster: &Cluster, only: Option<&str>, here: &[Status]) -> Self {
        if here.iter().any(|status| status.preflight.is_some()) {
            return Self::with_preflight(cluster, only, here, &Health::ask(cluster), Reuse::Recent);
        }
        Self::statuses(cluster, only, here).0
    }

    /// Like [`Answers::ask`], and runs the preflight checks on all nodes.
    pub(crate) fn with_preflight(
        cluster: &Cluster,
        only: Option<&str>,
        here: &[Status],
        agents: &BTreeMap<String, Health>,
        reuse: Reuse,
    ) -> Self {
        let (mut answers, sessions) = Self::statuses(cluster, only, here);
        answers.reports = preflight::exchange(cluster, &subjects(here), agents, sessions, reuse);
        answers
    }

    pub(crate) fn report(&self, node: &str, resource: &Resource) -> Option<&Report> {
        self.reports.get(node)?.get(&resource.name)
    }

    fn statuses(
        cluster: &Cluster,
        only: Option<&str>,
        here: &[Status],
    ) -> (Self, BTreeMap<String, Session>) {
        let resources = here.iter().map(|status| &status.resource);
        let asked = ask_each(cluster, resources, |mut session| {
            let answer = Answer {
                values: session.statuses(only, false, ANSWER)?,
                at: Instant::now(),
                ahead: session.ahead,
            };
            Ok((answer, session))
        });
        let (mut answers, mut sessions) = (Self::default(), BTreeMap::new());
        for (node, result) in asked {
            let answer = result.map(|(answer, session)| {
                sessions.insert(node.clone(), session);
                answer
            });
            answers.peers.insert(node, answer);
        }
        (answers, sessions)
    }

    /// By how many seconds the clock of a node is ahead of this one's, if it has answered.
    pub(crate) fn ahead(&self, node: &str) -> Option<i64> {
        Some(self.peers.get(node)?.as_ref().ok()?.ahead)
    }

    /// Each resource as seen by all its nodes: `here` is this node's current state.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::UnknownResource`](crate::ErrorKind::UnknownResource).
    pub fn beside(&self, cluster: &Cluster, here: &[Status]) -> Result<Vec<Overview>> {
        let mut all = Vec::new();
        for status in here {
            let resource = cluster.placement().resource(&status.resource.name)?;
            let mut status = Cow::Borrowed(status);
            let own = self.report(cluster.name(), resource);
            if own != status.preflight.as_ref() {
                status.to_mut().set_preflight(own);
            }
            let mut seen = vec![Seen::here(cluster.name(), &status)];
            for name in resource.nodes.keys().filter(|n| *n != cluster.name()) {
                seen.push(match self.peers.get(name) {
                    Some(Ok(Answer { values, at, .. })) => Seen {
                        preflight: self.report(name, resource).cloned(),
                        ..Seen::there(name, resource, values, at.elapsed())
                    },
                    Some(Err(e)) => Seen::silent(name, &e.chain()),
                    None if resource.nodes[name].ssh.is_some() => {
                        Seen::unknown(name, "it has not answered yet".into())
                    }
                    None => Seen::unknown(name, "the placement has no `ssh` for it".into()),
                });
            }
            all.push(overview(resource, seen));
        }
        Ok(all)
    }
}

/// The answer of one node.
pub(super) struct Seen {
    node: String,
    verdict: Option<Verdict>,
    warnings: Option<Vec<String>>,
    preflight: Option<Report>,
    facts: Option<Facts>,
    placement: Option<Value>,
    unknown: Option<String>,
    /// It was asked, and did not answer.
    silent: bool,
    age: Duration,
}

impl Seen {
    pub(super) fn here(node: &str, status: &Status) -> Self {
        Seen {
            node: node.to_owned(),
            verdict: Some(status.verdict.clone()),
            warnings: status.warnings.clone(),
            preflight: status.preflight.clone(),
            facts: Some(status.facts.clone()),
            placement: Some(status.resource.canonical()),
            unknown: None,
            silent: false,
            age: Duration::ZERO,
        }
    }

    pub(super) fn unknown(node: &str, why: String) -> Self {
        Seen {
            node: node.to_owned(),
            verdict: None,
            warnings: None,
            preflight: None,
            facts: None,
            placement: None,
            unknown: Some(why),
            silent: false,
            age: Duration::ZERO,
        }
    }

    pub(super) fn silent(node: &str, why: &str) -> Self {
        let why = why.strip_prefix(&format!("{node}: ")).unwrap_or(why);
        Seen {
            silent: true,
            ..Self::unknown(node, why.to_owned())
        }
    }

    fn there(node: &str, resource: &Resource, values: &[Value], age: Duration) -> Self {
        let own = values
            .iter()
            .find(|v| v["resource"] == resource.name.as_str());
        let facts = own.and_then(|v| serde_json::from_value(v["facts"].clone()).ok());
        let Some((value, facts)) = own.zip(facts) else {
            return Self::unknown(node, "it says nothing of this resource".into());
        };
        let words = value["degraded"].as_array().into_iter().flatten();
        let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
        Seen {
            node: node.to_owned(),
            verdict: Some(Verdict {
                word: text("verdict").into(),
                exit: value["exit"]
                    .as_u64()
                    .and_then(|e| e.try_into().ok())
                    .unwrap_or(exit::CANNOT_TELL),
                says: text("summary"),
                degraded: words.filter_map(|w| Some(w.as_str()?.to_owned())).collect(),
            }),
            warnings: Vec::deserialize(&value["warnings"]).ok(),
            preflight: None,
            facts: Some(facts),
            placement: Some(value["canonical"].clone()).filter(|v| !v.is_null()),
            unknown: None,
            silent: false,
            age,
        }
    }

    fn serves(&self) -> bool {
        self.verdict.as_ref().is_some_and(|v| v.word == "serving")
    }

    fn holds_writes(&self) -> bool {
        let verdict = self.verdict.as_ref();
        verdict.is_some_and(|v| v.word == "writes-held")
    }

    fn view(&self, resource: &Resource) -> View {
        let Some(facts) = &self.facts else {
            return View {
                unknown: self.unknown.clone(),
                ..View::default()
            };
        };
        let drbd = facts.drbd.as_ref();
        let seen = facts.containers.values().filter(|c| c.state.is_some());
        let serves = self.serves();
        let obstacle = || Some(self.preflight.as_ref()?.obstacle()?.said());
        View {
            unknown: None,
            role: drbd.map(|d| d.role.to_string()),
            disk: drbd
                .and_then(|d| d.volumes.get(&resource.volume))
                .map(|v| v.disk.to_string()),
            serves,
            containers: serves.then(|| {
                let running = facts.containers.values().filter(|c| c.running());
                (running.count(), seen.count())
            }),
            cannot_serve: (!serves)
                .then(|| cannot_serve(facts, resource).or_else(obstacle))
                .flatten(),
            preflight: self.preflight.clone(),
            age_ms: u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// Why a node could not serve now, if so: all findings against it.
///
/// If it is connected, the service would be handed over to it. Without its peer it would take over, after the peer is
/// proved to be off.
#[must_use]
pub fn why_not(facts: &Facts, resource: &Resource) -> Option<Refusal> {
    let drbd = facts.drbd.as_ref();
    let apart: Vec<_> = drbd.map(|d| d.apart()).unwrap_or_default();
    let power: BTreeMap<_, _> = apart
        .iter()
        .map(|node| ((*node).to_owned(), Power::Off))
        .collect();
    // If another node serves, the service would be handed over, whatever the state of the remaining nodes.
    let served = drbd.is_none_or(|d| d.role == Role::Primary || d.primary_peer().is_some());
    let request = if served || apart.is_empty() {
        Request::Handover {
            peer_placement: None,
            power,
        }
    } else {
        Request::Takeover(Takeover {
            power,
            ..Takeover::default()
        })
    };
    plan(facts, resource, &request).err()
}

fn cannot_serve(facts: &Facts, resource: &Resource) -> Option<String> {
    let findings = why_not(facts, resource)?.findings.into_iter();
    let mut errors = findings.filter(|f| f.severity == Severity::Error);
    errors.next().map(|f| f.said())
}

pub(super) fn overview(resource: &Resource, mut seen: Vec<Seen>) -> Overview {
    let name = &resource.name;
    let mut waits = false;
    // Every node has answered, and none has taken over from the node whose writes wait.
    if !seen.iter().any(|s| s.serves() || s.verdict.is_none()) {
        let held = seen.iter_mut().filter(|s| s.holds_writes());
        for verdict in held.filter_map(|s| s.verdict.as_mut()) {
            verdict.word = "serving".into();
            verdict.exit = exit::DEGRADED;
            waits = true;
        }
    }
    let nodes: BTreeMap<_, _> = seen
        .iter()
        .map(|s| (s.node.clone(), s.view(resource)))
        .collect();
    let others = |serving: &str| {
        let others = nodes.iter().filter(|(node, _)| *node != serving);
        let words: Vec<_> = others
            .map(|(node, view)| match (&view.unknown, &view.cannot_serve) {
                (Some(why), _) => format!("whether {node} could take over is not known ({why})"),
                (None, None) => format!("{node} could take over"),
                (None, Some(why)) => format!("NO STANDBY: {node} could not take over ({why})"),
            })
            .collect();
        words.join("; ")
    };
    let verdicts = || seen.iter().filter_map(|s| Some((s, s.verdict.as_ref()?)));
    let worst = verdicts().max_by_key(|(_, v)| rank(v.exit));
    let serving: Vec<_> = seen
        .iter()
        .filter(|s| s.serves())
        .map(|s| s.node.as_str())
        .collect();
    let (summary, exit, degraded) = match (worst, verdicts().find(|(s, _)| s.serves())) {
        (Some((_, v)), _) if v.exit == exit::SPLIT_BRAIN => (v.says.clone(), v.exit, Vec::new()),
        _ if serving.len() > 1 => {
            let nodes = serving.join(" and ");
            let text = format!(
                "SPLIT BRAIN of {name}: {nodes} both serve it, and do not see each other. Stop it on the one \
                whose changes are discarded: `failover stop {name}`."
            );
            (text, exit::SPLIT_BRAIN, Vec::new())
        }
        (_, Some((s, v))) => {
            let standby = nodes
                .values()
                .any(|n| !n.serves && n.cannot_serve.is_some());
            let exit = if standby && v.exit == exit::DONE {
                exit::DEGRADED
            } else {
                v.exit
            };
            let text = if waits {
                format!(
                    "{HELD}{name} ARE HELD on {}, which serves it. {}",
                    s.node,
                    how_to_reconnect(name, &seen)
                )
            } else {
                format!("{name} serves on {}; {}.", s.node, others(&s.node))
            };
            let held = seen.iter().filter(|other| other.holds_writes()).map(|other| {
                format!(
                    "{} served it before, and holds its writes: run `failover stop {name} --fail-held-writes \"who: why\"` there",
                    other.node
                )
            });
            (text, exit, v.degraded.iter().cloned().chain(held).collect())
        }
        // No node reports that it serves: the view of the node that knows most.
        _ => verdicts()
            .min_by_key(|(_, v)| (v.exit == exit::CANNOT_TELL, std::cmp::Reverse(rank(v.exit))))
            .map(|(s, v)| {
                let says = v.says.clone();
                let says = silent_primary(name, s, &seen).unwrap_or(says);
                (says, v.exit, v.degraded.clone())
            })
            .unwrap_or_default(),
    };
    let mut overview = Overview {
        resource: name.clone(),
        summary,
        exit,
        verdict: match exit {
            exit::SPLIT_BRAIN => "split-brain".into(),
            _ if !serving.is_empty() => "serving".into(),
            _ => worst.map_or("cannot-tell".into(), |(_, v)| v.word.clone()),
        },
        degraded,
        disagree: disagree(&seen),
        nodes,
    };
    // The node that looks decides whether warnings count.
    if seen.first().is_some_and(|here| here.warnings.is_some()) {
        let policies = fencing_differs(name, &seen);
        let unverified = unverified(resource, &seen);
        let warnings = seen.into_iter().flat_map(|s| {
            let findings = s.preflight.map(|report| report.lines(&s.node));
            s.warnings.into_iter().chain(findings).flatten()
        });
        for warning in warnings.chain(policies).chain(unverified) {
            if !overview.degraded.contains(&warning) {
                overview.degrade(warning);
            }
        }
    }
    overview
}

/// Connected nodes for which preflight proves nothing: they do not answer, or would run another placement.
fn unverified(resource: &Resource, seen: &[Seen]) -> Vec<String> {
    let Some((here, others)) = seen.split_first().filter(|(s, _)| s.preflight.is_some()) else {
        return Vec::new();
    };
    let problem = |other: &Seen| {
        let node = &other.node;
        let peer = here.facts.as_ref()?.drbd.as_ref()?.peers.get(node)?;
        if !peer.connected() || !resource.has_data(node) {
            return None;
        }
        if other.silent {
            return Some(format!(
                "{node} does not answer over ssh, so preflight is incomplete; check its sshd, and run `failover status --here` there"
            ));
        }
        let differ = differences(here.placement.as_ref()?, other.placement.as_ref()?);
        (!differ.is_empty()).then(|| {
            format!("{node} has a different placement; make the files equal, except for [local]")
        })
    };
    others.iter().filter_map(problem).collect()
}

/// A standby assumes that the active node has its own fencing policy.
fn fencing_differs(name: &str, seen: &[Seen]) -> Option<String> {
    let mut policies = seen.iter().filter_map(|s| {
        let drbd = s.facts.as_ref()?.drbd.as_ref().filter(|d| d.attached())?;
        Some((&s.node, drbd.fencing.as_ref()?))
    });
    let (node, policy) = policies.next()?;
    let (peer, other) = policies.find(|(_, other)| *other != policy)?;
    Some(format!(
        "DRBD runs with `fencing {policy}` on {node} but `fencing {other}` on {peer}, so a failover could lose writes; make drbd.conf equal, then run `failover reload {name}` on both"
    ))
}

/// The remedy when all nodes answer but DRBD is disconnected.
fn how_to_reconnect(name: &str, seen: &[Seen]) -> String {
    let not_trying = seen.iter().find_map(|s| match &s.facts.as_ref()?.drbd {
        None => Some((&s.node, "down")),
        Some(drbd) => drbd.given_up().then_some((&s.node, "StandAlone")),
    });
    match not_trying {
        Some((node, state)) => {
            format!("{name} is {state} on {node}: run `failover up {name}` there.")
        }
        None => "All nodes run: repair DRBD's link between them.".to_owned(),
    }
}

/// What is known if the node that DRBD still shows as Primary did not answer.
fn silent_primary(name: &str, of: &Seen, seen: &[Seen]) -> Option<String> {
    let primary = of.facts.as_ref()?.drbd.as_ref()?.primary_peer()?;
    let primary = seen.iter().find(|s| s.node == primary && s.silent)?;
    let (node, why) = (&primary.node, primary.unknown.as_deref()?);
    Some(format!(
        "{name} should be served by {node}: DRBD shows it as Primary, but it did not answer ({why}). If {node} has just failed, DRBD notices that within seconds: look again then."
    ))
}

fn disagree(seen: &[Seen]) -> Vec<String> {
    let mut all = Vec::new();
    let placed = seen
        .iter()
        .filter_map(|s| Some((&s.node, s.placement.as_ref()?)));
    let placed: Vec<_> = placed.collect();
    if let [(here, ours), others @ ..] = &placed[..] {
        for (there, theirs) in others {
            let differ = differences(ours, theirs);
            if !differ.is_empty() {
                let differ = differ.join("; ");
                all.push(format!(
                    "placement (here is {here}, there is {there}): {differ}"
                ));
            }
        }
    }
    // An old record of the same owner misleads nobody.
    let ledgers = seen.iter().filter_map(|s| {
        let ledger = &s.facts.as_ref()?.ledger;
        Some((&s.node, ledger.owner.as_ref()?, ledger.epoch))
    });
    let ledgers: Vec<_> = ledgers.collect();
    if ledgers.windows(2).any(|w| w[0].1 != w[1].1) {
        let words = ledgers.iter();
        let words = words.map(|(node, owner, epoch)| format!("{owner} by {node}, epoch {epoch}"));
        all.push(format!("owner: {}", words.collect::<Vec<_>>().join("; ")));
    }
    all
}

impl fmt::Display for Overview {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        use fmt::Write;
        let mut text = self.summary.clone();
        let f = &mut text;
        for degraded in &self.degraded {
            write!(f, "\n  degraded: {degraded}")?;
        }
        for text in &self.disagree {
            write!(f, "\n  the nodes do not agree on {text}")?;
        }
        let width = self.nodes.keys().map(String::len).max().unwrap_or_default();
        for (node, view) in &self.nodes {
            write!(f, "\n  {node:width$}  ")?;
            if let Some(why) = &view.unknown {
                write!(f, "not asked or not reached: {why}")?;
                continue;
            }
            let role = view.role.as_deref().unwrap_or("down");
            let disk = view.disk.as_deref().unwrap_or("-");
            write!(f, "{role:9}  {disk:12}  ")?;
            match (view.serves, view.containers, &view.cannot_serve) {
                (true, Some((running, all)), _) => {
                    write!(f, "serves, {running} of {all} containers run")?;
                }
                (true, None, _) => f.write_str("serves")?,
                (false, _, None) => f.write_str("could serve")?,
                (false, _, Some(why)) => write!(f, "could not serve: {why}")?,
            }
            if view.age_ms >= OLD {
                write!(f, " ({} s ago)", view.age_ms / 1000)?;
            }
        }
        // Other nodes have a say in it.
        node_ops::shown_lines(&text).fmt(to)
    }
}
