//! One verdict for each resource: which node serves, what is wrong, what to run, and the facts behind it.

mod everywhere;
mod verdict;

#[cfg(test)]
mod tests;

use std::fmt;
use std::path::Path;

use serde_json::json;

use crate::base::error::{Error, ErrorKind, Result};
use crate::base::exit;
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::model::facts::{Disk, Facts, Link, OpenOperation, PeerFacts, Role};
use crate::node::Node;
use crate::placement::{Placement, Resource};
use crate::preflight::{self, Report, Reuse, Subject};
use verdict::interrupted;

pub use crate::state::lock::Working;
pub use everywhere::{Answers, Overview, View, everywhere, why_not};
pub use verdict::Verdict;

/// The facts about one resource, and the conclusion.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Status {
    /// The resource in the placement.
    pub resource: Resource,
    /// Which node serves, what is wrong, what to run.
    pub verdict: Verdict,
    /// The facts behind it.
    pub facts: Facts,
    /// A command that is working on the resource now.
    pub working: Option<Working>,
    /// The result of this node's [`preflight`] checks; `None` if they were not run.
    pub preflight: Option<Report>,
    /// What [`Status::warn`] has added to the verdict; `None` if it was not called.
    warnings: Option<Vec<String>>,
}

/// Gathers the state of the resources that this node has: of all, or of `only` one. Changes nothing.
///
/// # Errors
///
/// [`ErrorKind::Placement`] when the placement, or the resource, does not have this node; [`ErrorKind::Permission`] for
/// users other than root, who can read almost nothing.
pub fn status(cluster: &Cluster, only: Option<&str>) -> Result<Vec<Status>> {
    look(cluster, only, false)
}

/// Like [`status`], for people and monitoring systems: with the warnings of [`Status::warn`] and this node's
/// [`preflight`] findings. Waits up to 2 s for the agent, and up to 8 s for the first test of a fence device.
///
/// # Errors
///
/// Those of [`status`].
pub fn with_warnings(cluster: &Cluster, only: Option<&str>) -> Result<Vec<Status>> {
    let mut all = status(cluster, only)?;
    let agents = Health::ask(cluster);
    let subjects = subjects(&all);
    let published = preflight::publish(&subjects);
    let reports = preflight::check(cluster, &subjects, &agents, &published, Reuse::Recent);
    for one in &mut all {
        one.warn(agents.get(&one.resource.name));
        one.set_preflight(reports.get(&one.resource.name));
    }
    Ok(all)
}

/// [`with_warnings`] and [`everywhere`] in one pass, so that both results use the requirements just published.
///
/// # Errors
///
/// Those of [`status`].
pub fn survey(cluster: &Cluster, only: Option<&str>) -> Result<(Vec<Status>, Vec<Overview>)> {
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

pub(crate) fn subjects(all: &[Status]) -> Vec<Subject<'_>> {
    all.iter().map(|one| (&one.resource, &one.facts)).collect()
}

/// Like [`status`], with the holders of the store where a plan needs them.
pub(crate) fn look(cluster: &Cluster, only: Option<&str>, holders: bool) -> Result<Vec<Status>> {
    let placement = cluster.placement();
    let resources = resources_of(placement, cluster.path(), cluster.name(), only)?;
    let names: Vec<&str> = resources.iter().map(|r| r.name.as_str()).collect();
    let mut nodes = cluster.nodes(&names)?;
    for node in &mut nodes {
        node.ask_holders(holders);
        node.only_shows();
    }
    let all = Node::facts_of(&mut nodes);
    let seen = resources.into_iter().zip(all).map(|(resource, facts)| {
        let mut facts = facts?;
        facts.as_root("status")?;
        let working = facts.working.take();
        Ok(Status {
            resource: resource.clone(),
            verdict: verdict::judge(&facts, resource, working.as_ref()),
            facts,
            working,
            preflight: None,
            warnings: None,
        })
    });
    seen.collect()
}

/// The most important verdict: nothing is worse than two nodes that write.
#[must_use]
pub fn worst(all: &[Status]) -> Option<&Verdict> {
    let verdicts = all.iter().map(|s| &s.verdict);
    verdicts.reduce(|worst, v| {
        if rank(worst.exit) >= rank(v.exit) {
            worst
        } else {
            v
        }
    })
}

impl Status {
    /// What `status` says of these facts. Looks at nothing: for facts that were recorded.
    #[must_use]
    pub fn of(resource: &Resource, facts: Facts) -> Self {
        Status {
            resource: resource.clone(),
            verdict: verdict::judge(&facts, resource, None),
            facts,
            working: None,
            preflight: None,
            warnings: None,
        }
    }

    /// Counts as degraded what endangers a service that works now: a store that is nearly full, an agent that would take
    /// nothing over. An [`Overview`] of this status then has the warnings of the other nodes, too.
    ///
    /// Programs that act on a verdict leave this out: a drill needs a disarmed agent, and no move mends a full store.
    pub fn warn(&mut self, agent: Option<&Health>) {
        let warnings = self.dangers(agent);
        self.verdict.degrade(warnings.clone());
        self.warnings = Some(warnings);
    }

    /// Degrades the verdict by a preflight report, which replaces an earlier one.
    pub(crate) fn set_preflight(&mut self, report: Option<&Report>) {
        let Some(report) = report else {
            return;
        };
        if self.preflight.replace(report.clone()).is_some() {
            self.verdict = verdict::judge(&self.facts, &self.resource, self.working.as_ref());
            self.verdict
                .degrade(self.warnings.clone().unwrap_or_default());
        }
        self.verdict.degrade(report.lines(&self.facts.node));
    }

    /// What [`Status::warn`] would add.
    pub(crate) fn dangers(&self, agent: Option<&Health>) -> Vec<String> {
        verdict::warnings(&self.facts, &self.resource, agent)
    }

    /// Its part of the output of `failover --json status`.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        json!({
            "resource": self.resource.name,
            "placement_digest": self.resource.digest(),
            "verdict": self.verdict.word,
            "exit": self.verdict.exit,
            "serving": serving(&self.facts),
            "summary": self.verdict.says,
            "degraded": self.verdict.degraded,
            "working": self.working.as_ref().map(|w| &w.command),
            "facts": self.facts,
            "preflight": self.preflight,
        })
    }
}

/// The verdict, followed by the facts.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let working = self.working.as_ref();
        let mut text = text(&self.facts, &self.resource, &self.verdict, working);
        if let Some(report) = &self.preflight {
            let active = self.facts.drbd.as_ref().and_then(|d| d.primary_peer());
            if active.is_some()
                && self.resource.has_data(&self.facts.node)
                && !report.requirements_checked
            {
                text += "\n  preflight: the containers' requirements are not checked; `failover status` fetches them over ssh";
            }
            for (what, age) in [
                ("fence device", report.fence_age_s),
                ("liblxc settings", report.liblxc_age_s),
            ] {
                text.extend(age.map(|age| format!("\n  preflight: {what} tested {age} s ago")));
            }
        }
        node_ops::shown_lines(&text).fmt(f)
    }
}

impl Facts {
    /// Refuses a conclusion from the facts of a user other than root, who can read almost nothing.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Permission`], naming the command.
    pub fn as_root(&self, command: &str) -> Result<()> {
        if self.privileged {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Permission,
            format!("`{command}` must run as root"),
        ))
    }
}

/// The rank of an exit status by importance: nothing is worse than two nodes that write.
#[must_use]
pub fn rank(exit: u8) -> usize {
    const ORDER: [u8; 5] = [
        exit::DONE,
        exit::DEGRADED,
        exit::CANNOT_TELL,
        exit::NOBODY_SERVES,
        exit::SPLIT_BRAIN,
    ];
    ORDER.iter().position(|e| *e == exit).unwrap_or(ORDER.len())
}

/// The resources to examine: the named one, or all that this node has.
fn resources_of<'a>(
    placement: &'a Placement,
    path: &Path,
    name: &str,
    only: Option<&str>,
) -> Result<Vec<&'a Resource>> {
    let wanted: Vec<&Resource> = match only {
        Some(only) => vec![placement.resource(only)?],
        None => placement.resources.iter().collect(),
    };
    let here: Vec<&Resource> = wanted
        .iter()
        .copied()
        .filter(|r| r.nodes.contains_key(name))
        .collect();
    if !here.is_empty() {
        return Ok(here);
    }
    let mut nodes: Vec<&str> = wanted
        .iter()
        .flat_map(|r| r.nodes.keys().map(String::as_str))
        .collect();
    nodes.sort_unstable();
    nodes.dedup();
    let of = only.map(|o| format!(" of {o}")).unwrap_or_default();
    Err(Error::new(
        ErrorKind::Placement,
        format!(
            "this host is called `{name}`, which is not a node{of} in {}; its nodes are {}",
            path.display(),
            nodes.join(", ")
        ),
    )
    .remedy("run it on one of them; if this host is one of them under another name: `failover --node NAME status`"))
}

impl Working {
    /// Whether it runs this operation, which then is not interrupted.
    fn runs(&self, operation: &OpenOperation) -> bool {
        operation.pid.to_string() == self.pid
    }
}

fn serving(facts: &Facts) -> bool {
    let drbd = facts.drbd.as_ref();
    drbd.is_some_and(|d| d.role == Role::Primary && !d.suspended_for_fencing && !d.lacks_quorum())
        && facts.mount.store.is_some()
        && facts
            .containers
            .values()
            .all(crate::model::facts::ContainerFacts::running)
}

/// The verdict, followed by the facts.
fn text(
    facts: &Facts,
    resource: &Resource,
    verdict: &Verdict,
    working: Option<&Working>,
) -> String {
    let mut lines = vec![verdict.says.clone()];
    lines.extend(verdict.degraded.iter().map(|d| format!("  degraded: {d}")));
    if let Some(drbd) = &facts.drbd {
        let links: Vec<_> = drbd
            .peers
            .iter()
            .map(|(peer, p)| match p.link {
                _ if p.connected() => format!("{peer} is connected as {}", p.role),
                Some(link) => format!("{peer} is not connected ({link})"),
                None => format!("no connection to {peer} is configured"),
            })
            .collect();
        lines.push(format!(
            "  {} is {}; {}",
            facts.node,
            drbd.role,
            links.join("; ")
        ));
        for (number, volume) in &drbd.volumes {
            let usable = if volume.disk == Disk::UpToDate || !resource.has_data(&facts.node) {
                ""
            } else {
                " (not usable alone)"
            };
            let mut line = format!(
                "  volume {number}: minor {}, disk {} here{usable}",
                volume.minor, volume.disk
            );
            let copies = drbd
                .copies()
                .filter_map(|(n, p)| Some((n, p.volumes.get(number)?)));
            for (peer, copy) in copies {
                line.push_str(&format!(", {} on {peer}", copy.disk));
                if let Some(kib) = copy.out_of_sync_kib.filter(|kib| *kib > 0) {
                    let what = match drbd.unconfirmed_by(peer) {
                        Some(_) => "not confirmed there",
                        None => "out of sync",
                    };
                    line.push_str(&format!(", {kib} KiB {what}"));
                }
            }
            lines.push(line);
        }
        let alone = |p: &PeerFacts| p.link == Some(Link::StandAlone);
        if drbd.peers.values().any(alone) && facts.split_brain.is_none() {
            lines.push(
                "  StandAlone: an operator disconnected it, or DRBD refused the connection; the kernel log says which"
                    .into(),
            );
        }
    }
    if let Some(when) = &facts.split_brain {
        lines.push(format!("  split brain: {}", when.trim()));
    }
    lines.push(match &facts.ledger.owner {
        Some(owner) => format!(
            "  owner by this node's record: {owner}, epoch {}; placement {}",
            facts.ledger.epoch,
            resource.digest()
        ),
        None => format!(
            "  this node has no record of an owner; placement {}",
            resource.digest()
        ),
    });
    match &facts.mount.store {
        Some(store) => lines.push(format!(
            "  {} on {}{}",
            store.source.display(),
            resource.mount.display(),
            if store.read_only { ", READ-ONLY" } else { "" }
        )),
        None => lines.push(format!("  {} not mounted", resource.mount.display())),
    }
    for (name, container) in &facts.containers {
        let state = container
            .state
            .as_ref()
            .map_or_else(|| "not visible here".to_owned(), ToString::to_string);
        let problem = container.problem.as_ref().map(|p| format!(": {p}"));
        lines.push(format!(
            "  container {name}: {state}{}",
            problem.unwrap_or_default()
        ));
    }
    if let Some(working) = working {
        lines.push(format!(
            "  `failover {}` is at work here (process {})",
            working.command, working.pid
        ));
    }
    if let Some(open) = &facts.open
        && !working.is_some_and(|w| w.runs(open))
    {
        lines.push(format!("  {}", interrupted(open, &resource.name)));
    }
    lines.join("\n")
}
