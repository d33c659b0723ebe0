//! Combines the reports of a resource's nodes into an [`Overview`]. Does not access the system.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::local::Status;
use super::overview::Overview;
use super::problem::{Problem, ProblemKind};
use super::verdict::suspended_summary;
use super::verdict::{Verdict, VerdictKind, rank};
use super::view::{NodeState, Space, View};
use crate::preflight::Report;
use ha_core::exit;
use ha_core::finding::{Code, Finding, Refusal, Severity};
use ha_core::model::evidence::Power;
use ha_core::model::facts::{Drbd, Facts, Link, Role};
use ha_core::model::readiness::Blocks;
use ha_core::model::request::{BEGINS_TO_SERVE, Request, Takeover};
use ha_core::placement::{Resource, differences};
use ha_core::planner::plan;
use ha_core::remedy::{Advice, Subcommand as Run, advice};

impl Overview {
    /// Combines recorded statuses, the first of which is the observing node's.
    /// A node without a status counts as unreachable.
    #[must_use]
    pub fn of(resource: &Resource, statuses: &[Status]) -> Self {
        let mut reports: Vec<_> = statuses
            .iter()
            .map(|s| NodeReport::local(&s.facts.node, s))
            .collect();
        for node in resource.nodes.keys() {
            if !statuses.iter().any(|s| s.facts.node == *node) {
                reports.push(NodeReport::unreachable(node, "no response"));
            }
        }
        combine(resource, &reports)
    }
}

/// What one node has reported, or why it has not.
#[derive(Default)]
pub(super) struct NodeReport {
    pub(super) node: String,
    pub(super) verdict: Option<Verdict>,
    pub(super) warnings: Option<Vec<Problem>>,
    pub(super) preflight: Option<Report>,
    pub(super) facts: Option<Facts>,
    pub(super) placement: Option<Value>,
    pub(super) unknown: Option<String>,
    /// The node was queried and did not respond.
    pub(super) unreachable: bool,
    pub(super) age: Duration,
    /// A command holds the resource's lock there.
    pub(super) is_working: bool,
}

impl NodeReport {
    pub(super) fn local(node: &str, status: &Status) -> Self {
        NodeReport {
            node: node.to_owned(),
            verdict: Some(status.verdict.clone()),
            warnings: status.warnings.clone(),
            preflight: status.preflight.clone(),
            facts: Some(status.facts.clone()),
            placement: Some(status.resource.canonical()),
            is_working: status.working.is_some(),
            ..Self::default()
        }
    }

    pub(super) fn unknown(node: &str, why: &str) -> Self {
        NodeReport {
            node: node.to_owned(),
            unknown: Some(why.to_owned()),
            ..Self::default()
        }
    }

    pub(super) fn unreachable(node: &str, why: &str) -> Self {
        let why = why.strip_prefix(&format!("{node}: ")).unwrap_or(why);
        NodeReport {
            unreachable: true,
            ..Self::unknown(node, why)
        }
    }

    fn is(&self, kind: VerdictKind) -> bool {
        self.verdict.as_ref().is_some_and(|v| v.kind() == kind)
    }

    fn drbd(&self) -> Option<&Drbd> {
        self.facts.as_ref()?.drbd.as_ref()
    }

    /// The first reason why this node cannot take over.
    fn obstacle(&self, resource: &Resource) -> Option<Finding> {
        let refusal = why_not(self.facts.as_ref()?, resource);
        let mut findings = refusal.into_iter().flat_map(|refusal| refusal.findings);
        findings
            .find(|f| f.severity == Severity::Error)
            .or_else(|| self.preflight.as_ref()?.obstacle().cloned())
    }

    /// Why its agent would not take over from a node that gives the store up.
    pub(super) fn automatic_obstacle(&self, resource: &Resource) -> Option<String> {
        let Some(facts) = &self.facts else {
            return self.unknown.clone();
        };
        let warning = self.blocking_warning();
        let obstacle = self.obstacle(resource).map(|f| describe(&f, facts).text);
        obstacle.or_else(|| warning.map(|problem| problem.text.clone()))
    }

    /// The first of its warnings that blocks a failover.
    fn blocking_warning(&self) -> Option<&Problem> {
        let mut warnings = self.warnings.iter().flatten();
        warnings.find(|problem| problem.blocks() >= Blocks::Failover)
    }

    /// Whether `verdict`, the cluster-wide one, already states the cause of this node's obstacle.
    fn is_explained(&self, obstacle: &Finding, verdict: &Verdict) -> bool {
        let mut own = verdict
            .replication
            .iter()
            .filter(|p| p.node.as_ref() == Some(&self.node));
        let by_replication = own.any(|problem| match problem.kind {
            ProblemKind::Disconnected => obstacle.code == Code::NotConnected,
            _ => matches!(
                obstacle.code,
                Code::DiskNotUpToDate | Code::ResyncRunning | Code::OutOfSync
            ),
        });
        by_replication
            || self.is(VerdictKind::IoSuspended)
            || (self.is(VerdictKind::Down)
                && self
                    .verdict
                    .as_ref()
                    .is_some_and(|own| own.says == verdict.says))
            || verdict
                .degraded
                .contains(&crate::preflight::line(&self.node, obstacle))
    }

    fn view(&self, resource: &Resource, active: bool, verdict: &Verdict) -> View {
        let tiebreaker = !resource.has_data(&self.node);
        let Some(facts) = &self.facts else {
            return View {
                unknown: self.unknown.clone(),
                tiebreaker,
                ..View::default()
            };
        };
        let drbd = self.drbd();
        let containers = facts.containers.iter();
        let container_states: BTreeMap<_, _> = containers
            .filter_map(|(name, c)| Some((name.clone(), c.state.clone()?)))
            .collect();
        let running = facts.containers.values().filter(|c| c.running()).count();
        let obstacle = (!active).then(|| self.obstacle(resource)).flatten();
        let warning = self.blocking_warning();
        let warning =
            warning.filter(|p| !active && obstacle.is_none() && verdict.degraded.contains(&p.text));
        let diverged = !active && verdict.exit == exit::SPLIT_BRAIN;
        let peers = drbd.into_iter().flat_map(|d| &d.peers);
        let sizes = facts.mount.store.as_ref().and_then(|s| s.size.zip(s.free));
        let explained = diverged
            || warning.is_some()
            || (obstacle.as_ref()).is_some_and(|f| self.is_explained(f, verdict));
        let obstacle = obstacle.map(|f| describe(&f, facts));
        let advised = obstacle.iter().filter(|_| !explained && !tiebreaker);
        let running_operation = facts.open.as_ref().filter(|_| self.is_working);
        View {
            unknown: None,
            in_transition: running_operation.is_some_and(|open| {
                let request = open.request.as_str();
                matches!(request, "release" | "stop") || BEGINS_TO_SERVE.contains(&request)
            }),
            role: drbd.map(|d| d.role.to_string()),
            disk: drbd
                .and_then(|d| d.volumes.get(&resource.volume))
                .map(|v| v.disk.to_string()),
            serves: active,
            containers: active.then_some((running, container_states.len())),
            explained,
            remedies: advised.flat_map(|it| it.remedies.clone()).collect(),
            cannot_serve: obstacle
                .map(|it| it.text)
                .or_else(|| warning.map(|p| p.text.clone()))
                .or_else(|| diverged.then(|| "split brain".into())),
            preflight: self.preflight.clone(),
            age_ms: u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX),
            tiebreaker,
            // DRBD 8.4 forgets a connection that 9 keeps as StandAlone.
            links: peers
                .map(|(peer, p)| (peer.clone(), p.link.unwrap_or(Link::StandAlone)))
                .collect(),
            container_states,
            kept_stopped: facts
                .containers
                .iter()
                .filter(|(_, c)| c.kept_stopped)
                .map(|(name, _)| name.clone())
                .collect(),
            checks: facts.checks.clone(),
            backups: facts.backups.clone(),
            container_backups: facts.container_backups.clone(),
            space: sizes.map(|(size, free)| Space { size, free }),
        }
    }
}

fn describe(finding: &Finding, facts: &Facts) -> Advice {
    let cause = if finding.subject == facts.resource {
        finding.evidence.clone()
    } else {
        finding.said()
    };
    // A disconnected node's remedies assume that its peer has failed, and may discard data.
    if facts.apart().is_empty() {
        advice!("{cause}; {}", finding.advice())
    } else {
        cause.into()
    }
}

/// Lists why a node cannot become active now; `None` if it can.
///
/// A connected node is checked for a switchover, a disconnected one for a failover after fencing.
#[must_use]
pub fn why_not(facts: &Facts, resource: &Resource) -> Option<Refusal> {
    let drbd = facts.drbd.as_ref();
    let disconnected: Vec<_> = drbd.map(|d| d.apart()).unwrap_or_default();
    let power: BTreeMap<_, _> = disconnected
        .iter()
        .map(|node| ((*node).to_owned(), Power::Off))
        .collect();
    // With an active node it is a switchover, whatever the state of the remaining nodes.
    let has_active = drbd.is_none_or(|d| d.role == Role::Primary || d.primary_peer().is_some());
    let request = if has_active || disconnected.is_empty() {
        Request::handover_with_power(None, power)
    } else {
        let mut takeover = Takeover::default();
        takeover.power = power;
        takeover.into()
    };
    let mut refusal = plan(facts, resource, &request).err()?;
    // Differences refuse a switchover, but no failover.
    let mut errors = refusal
        .findings
        .iter()
        .filter(|f| f.severity == Severity::Error);
    errors.find(|f| f.code != Code::OutOfSync)?;
    refusal
        .findings
        .sort_by_key(|f| (Reverse(f.severity), f.code == Code::OutOfSync));
    Some(refusal)
}

/// The first report is the observing node's.
pub(super) fn combine(resource: &Resource, reports: &[NodeReport]) -> Overview {
    let name = &resource.name;
    // A node with suspended I/O is still active if all nodes respond and none has taken over.
    let superseded = reports
        .iter()
        .any(|s| s.is(VerdictKind::Active) || s.verdict.is_none());
    let is_active = |s: &NodeReport| {
        s.is(VerdictKind::Active) || (!superseded && s.is(VerdictKind::IoSuspended))
    };
    let active: Vec<_> = reports.iter().filter(|s| is_active(s)).collect();
    let (mut verdict, io_suspended) = cluster_verdict(name, reports, &active);
    for warning in warnings(resource, reports) {
        if !verdict.degraded.contains(&warning.text) {
            verdict.add(warning);
        }
    }
    let views = reports
        .iter()
        .map(|s| (s.node.clone(), s.view(resource, is_active(s), &verdict)));
    let nodes: BTreeMap<_, _> = views.collect();
    let mut degraded = !verdict.degraded.is_empty();
    if let ([active], VerdictKind::Active, false) = (&active[..], verdict.kind(), io_suspended) {
        let standbys = standbys(&nodes, reports);
        verdict.set_summary(format!("{name} is active on {}{standbys}.", active.node));
        degraded |= nodes
            .values()
            .any(|view| view.state() == NodeState::NotReady);
    }
    if degraded && verdict.exit == exit::DONE {
        verdict.exit = exit::DEGRADED;
    }
    let placement_differences = placement_differences(reports);
    Overview {
        resource: name.clone(),
        summary: verdict.says,
        remedies: verdict.remedies,
        exit: verdict.exit,
        verdict: verdict.word,
        degraded: verdict.degraded,
        replication: verdict.replication,
        findings: verdict.findings,
        io_suspended: Some(io_suspended),
        disagree: placement_differences
            .iter()
            .cloned()
            .chain(owner_conflict(name, reports))
            .collect(),
        placement_differences,
        nodes,
    }
}

/// The verdict that stands for all nodes, and whether it is about I/O that waits for a peer.
fn cluster_verdict(name: &str, reports: &[NodeReport], active: &[&NodeReport]) -> (Verdict, bool) {
    let verdicts = || {
        reports
            .iter()
            .filter_map(|s| Some((s, s.verdict.as_ref()?)))
    };
    let split_brain = |summary: Advice| {
        (
            Verdict::new(VerdictKind::SplitBrain, exit::SPLIT_BRAIN, summary),
            false,
        )
    };
    let worst = verdicts().map(|(_, v)| v).max_by_key(|v| rank(v.exit));
    if let Some(worst) = worst.filter(|v| v.exit == exit::SPLIT_BRAIN) {
        return split_brain(worst.summary());
    }
    if active.len() > 1 {
        let nodes: Vec<_> = active.iter().map(|s| s.node.as_str()).collect();
        let nodes = nodes.join(" and ");
        return split_brain(advice!(
            "SPLIT BRAIN of {name}: {nodes} are both active, and disconnected. Run {} on the node whose changes you will discard.",
            Run::Stop.of(name)
        ));
    }
    // Without an active node, the one that knows most speaks for all.
    let source = verdicts().min_by_key(|(s, v)| {
        let is_active = active.iter().any(|active| active.node == s.node);
        (
            !is_active,
            v.exit == exit::CANNOT_TELL,
            Reverse(rank(v.exit)),
        )
    });
    let Some(((source, verdict), worst)) = source.zip(worst) else {
        let summary = format!("STATE UNKNOWN for {name}. No node has reported its status.");
        return (
            Verdict::new(VerdictKind::Unknown, exit::CANNOT_TELL, summary),
            false,
        );
    };
    let mut verdict = verdict.clone();
    let mut suspended = source.is(VerdictKind::IoSuspended);
    if active.is_empty() {
        verdict.word.clone_from(&worst.word);
        if let Some(summary) = unreachable_primary(name, source, reports) {
            verdict.set_summary(summary);
        }
        if verdict.exit == exit::DONE
            && source.is(VerdictKind::PeerActive)
            && reports.iter().all(|s| s.verdict.is_some())
        {
            let summary = format!(
                "STATE UNKNOWN for {name}: it moved while the nodes were asked. Check again."
            );
            verdict = Verdict::new(VerdictKind::Unknown, exit::CANNOT_TELL, summary);
        }
        suspended &= !source.drbd().is_some_and(Drbd::lacks_quorum);
    } else if suspended {
        let state = suspended_summary(name, &source.node);
        let next = how_to_reconnect(name, reports);
        verdict.set_summary(advice!("{state}, the active node. {}", next));
        verdict.word = VerdictKind::Active.as_str().into();
        verdict.exit = exit::DEGRADED;
    } else {
        for former in reports.iter().filter(|s| s.is(VerdictKind::IoSuspended)) {
            let text = advice!(
                "{} was active before, and its I/O is still suspended: run {} there",
                &former.node,
                Run::Stop
                    .of(name)
                    .with_consent("--fail-held-writes")
                    .on(&former.node)
            );
            verdict.add(Problem::on(&former.node, Code::IoSuspended, text));
        }
    }
    (verdict, suspended)
}

/// The summary's clauses about the standbys. The reasons are in [`Overview::problems`].
fn standbys(nodes: &BTreeMap<String, View>, reports: &[NodeReport]) -> String {
    let alarm = if nodes.values().any(View::could_serve) {
        ""
    } else {
        "NO STANDBY: "
    };
    let replicas = nodes.iter().filter(|(_, view)| !view.tiebreaker);
    let clauses = replicas.filter_map(|(node, view)| match view.state() {
        // A switchover is refused then.
        NodeState::Standby if !placement_differences(reports).is_empty() => {
            Some(format!("; {node} would take over with another placement"))
        }
        NodeState::Standby => Some(format!("; {node} is ready to take over")),
        NodeState::NotReady => Some(format!("; {alarm}{node} cannot take over")),
        NodeState::Unknown => Some(format!("; the state of {node} is unknown")),
        NodeState::Active | NodeState::Tiebreaker => None,
    });
    clauses.collect()
}

/// The warnings of all nodes. They count only if the observing node has asked for its own.
fn warnings(resource: &Resource, reports: &[NodeReport]) -> Vec<Problem> {
    if reports.first().is_none_or(|local| local.warnings.is_none()) {
        return Vec::new();
    }
    let of_nodes = reports.iter().flat_map(|s| {
        let findings = s.preflight.iter().flat_map(|report| &report.findings);
        let findings = findings.map(|finding| Problem::found(&s.node, finding));
        s.warnings.iter().flatten().cloned().chain(findings)
    });
    of_nodes
        .chain(fencing_differs(&resource.name, reports))
        .chain(addresses_differ(reports))
        .chain(unverified(resource, reports))
        .collect()
}

/// Connected nodes for which preflight proves nothing: they do not answer, or would run another placement.
fn unverified(resource: &Resource, reports: &[NodeReport]) -> Vec<Problem> {
    let Some((here, others)) = reports.split_first().filter(|(s, _)| s.preflight.is_some()) else {
        return Vec::new();
    };
    let problem = |other: &NodeReport| {
        let node = &other.node;
        let peer = here.facts.as_ref()?.drbd.as_ref()?.peers.get(node)?;
        if !peer.connected() || !resource.has_data(node) {
            return None;
        }
        if other.unreachable {
            let text = format!(
                "{node} does not answer over ssh, so preflight is incomplete; check its sshd, and run `failover status --here` there"
            );
            return Some(Problem::on(node, Code::NodeNotReached, text));
        }
        let differ = differences(here.placement.as_ref()?, other.placement.as_ref()?);
        (!differ.is_empty()).then(|| {
            let text = advice!(
                "{node} has a different placement; run {} on the node that has the right one",
                Run::Apply.alone()
            );
            Problem::on(node, Code::PlacementDiffers, text)
        })
    };
    others.iter().filter_map(problem).collect()
}

/// A standby assumes that the active node has its own fencing policy.
fn fencing_differs(name: &str, reports: &[NodeReport]) -> Option<Problem> {
    let mut policies = reports.iter().filter_map(|s| {
        let drbd = s.facts.as_ref()?.drbd.as_ref().filter(|d| d.attached())?;
        Some((&s.node, drbd.fencing.as_ref()?))
    });
    let (node, policy) = policies.next()?;
    let (peer, other) = policies.find(|(_, other)| *other != policy)?;
    Some(Problem::on(
        peer,
        Code::ResourceDiffers,
        advice!(
            "DRBD runs with `fencing {policy}` on {node} but `fencing {other}` on {peer}, so a failover could lose writes; make drbd.conf equal, then run {} on both",
            Run::Reload.of(name).on(node).on(peer)
        ),
    ))
}

/// Two disconnected nodes whose drbd.conf disagrees about their connection, as after an edit on one of them.
fn addresses_differ(reports: &[NodeReport]) -> Option<Problem> {
    let all = || reports.iter().filter_map(|s| s.facts.as_ref());
    let mut pairs = all().flat_map(|here| all().map(move |there| (here, there)));
    pairs.find_map(|(here, there)| {
        let (node, peer) = (&here.node, &there.node);
        let (own, theirs) = here.conf.peers.get(peer)?.sockets?;
        let (far, near) = there.conf.peers.get(node)?.sockets?;
        let is_apart = !here.drbd.as_ref()?.peers.get(peer)?.connected();
        (is_apart && (own, theirs) != (near, far)).then(|| {
            let text = advice!(
                "drbd.conf connects {own} to {theirs} on {node}, but {near} to {far} on {peer}; run {} on the node that has the right one",
                Run::Apply.alone()
            );
            Problem::on(peer, Code::ResourceDiffers, text)
        })
    })
}

/// The remedy when all nodes answer but DRBD is disconnected.
fn how_to_reconnect(name: &str, reports: &[NodeReport]) -> Advice {
    let not_trying = reports.iter().find_map(|s| match &s.facts.as_ref()?.drbd {
        None => Some((&s.node, "down")),
        Some(drbd) => drbd.given_up().then_some((&s.node, "StandAlone")),
    });
    match not_trying {
        Some((node, state)) => {
            advice!(
                "{name} is {state} on {node}: run {} there.",
                Run::Up.of(name).on(node)
            )
        }
        None => "All nodes are up: repair the replication link.".into(),
    }
}

/// The summary if the node that DRBD still shows as Primary is unreachable.
fn unreachable_primary(name: &str, of: &NodeReport, reports: &[NodeReport]) -> Option<String> {
    let primary = of.facts.as_ref()?.drbd.as_ref()?.primary_peer()?;
    let primary = reports
        .iter()
        .find(|s| s.node == primary && s.unreachable)?;
    let node = &primary.node;
    Some(format!(
        "{name} should be active on {node}, which DRBD shows as Primary. If {node} has just failed, DRBD will detect that within seconds: check again."
    ))
}

fn placement_differences(reports: &[NodeReport]) -> Vec<String> {
    let mut all = Vec::new();
    let placed = reports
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
    all
}

/// An older epoch with the same owner is harmless.
fn owner_conflict(resource: &str, reports: &[NodeReport]) -> Option<String> {
    let ledgers = reports.iter().filter_map(|s| {
        let ledger = &s.facts.as_ref()?.ledger;
        // A node that took no part in the last move records it with its next operation.
        let active = s.drbd().and_then(Drbd::primary_peer);
        let active =
            active.and_then(|node| reports.iter().find(|s| s.node == node)?.facts.as_ref());
        if active.is_some_and(|f| {
            f.ledger.owner.as_ref() == Some(&f.node) && f.ledger.epoch > ledger.epoch
        }) {
            return None;
        }
        Some((&s.node, ledger.owner.as_ref()?, ledger.epoch))
    });
    let ledgers: Vec<_> = ledgers.collect();
    ledgers.windows(2).any(|w| w[0].1 != w[1].1).then(|| {
        let words = ledgers.iter();
        let words =
            words.map(|(node, owner, epoch)| format!("{node} records {owner} (epoch {epoch})"));
        let conflict = format!("owner: {}", words.collect::<Vec<_>>().join("; "));
        // A node that was restored from an image has an old ledger. `start` is then refused everywhere.
        let has_claimant = ledgers.iter().any(|(node, owner, _)| node == owner);
        let latest = ledgers.iter().max_by_key(|(.., epoch)| epoch);
        match latest.filter(|_| !has_claimant) {
            Some((_, owner, _)) => {
                format!("{conflict}; `failover switch {resource} --to {owner}` settles that")
            }
            None => conflict,
        }
    })
}
