//! One node's status of one resource.

use serde::{Deserialize, Serialize};

use super::judge::judge;
use super::problem::Problem;
use super::verdict::{Verdict, VerdictKind, rank};
use super::warnings::warnings;
use crate::control::agent::Health;
use crate::preflight::Report;
use ha_core::model::facts::{ContainerFacts, Facts, Role};
use ha_core::model::records::lock::Working;
use ha_core::placement::Resource;
use ha_core::remedy::Remedy;

/// One node's facts about a resource, and its verdict.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Status {
    /// The resource in the placement.
    pub resource: Resource,
    /// The state, the problems and the command to run.
    pub verdict: Verdict,
    /// The observations behind the verdict.
    pub facts: Facts,
    /// The command that is running on the resource.
    pub working: Option<Working>,
    /// The result of this node's [preflight](crate::preflight) checks, if they were run.
    pub preflight: Option<Report>,
    /// What [`Status::warn`] has added to the verdict; `None` if it was not called.
    pub(super) warnings: Option<Vec<Problem>>,
}

impl Status {
    /// Derives the status from recorded facts, without accessing the system.
    #[must_use]
    pub fn of(resource: &Resource, facts: Facts) -> Self {
        Self::during(resource, facts, None)
    }

    pub(super) fn during(resource: &Resource, facts: Facts, working: Option<Working>) -> Self {
        Status {
            resource: resource.clone(),
            verdict: judge(&facts, resource, working.as_ref()),
            facts,
            working,
            preflight: None,
            warnings: None,
        }
    }

    /// Counts risks as degraded, such as a nearly full store or an agent that cannot fail over.
    /// An [`Overview`](super::Overview) of this status then includes the peers' warnings too.
    ///
    /// Programs that act on a verdict should not call this: a drill needs a disarmed agent, and a
    /// switchover does not free space.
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
            self.verdict = judge(&self.facts, &self.resource, self.working.as_ref());
            self.verdict
                .degrade(self.warnings.clone().unwrap_or_default());
        }
        let problems = report
            .findings
            .iter()
            .map(|f| Problem::found(&self.facts.node, f));
        self.verdict.degrade(problems.collect());
    }

    /// What [`Status::warn`] would add.
    pub(crate) fn dangers(&self, agent: Option<&Health>) -> Vec<Problem> {
        warnings(&self.facts, &self.resource, agent, self.working.as_ref())
    }

    /// The serializable form, as in `failover --json status`.
    #[must_use]
    pub fn record(&self) -> StatusRecord {
        StatusRecord {
            resource: self.resource.name.clone(),
            placement_digest: self.resource.digest(),
            verdict: self.verdict.kind(),
            exit: self.verdict.exit,
            serving: is_fully_active(&self.facts),
            summary: self.verdict.says.clone(),
            remedies: self.verdict.remedies.clone(),
            degraded: self.verdict.degraded.clone(),
            replication: self.verdict.replication.clone(),
            findings: self.verdict.findings.clone(),
            working: self.working.as_ref().map(|w| w.command.clone()),
            facts: self.facts.clone(),
            preflight: self.preflight.clone(),
        }
    }

    /// [`Status::record`] as JSON; `null` if the facts contain a path that is not UTF-8.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self.record()).unwrap_or_default()
    }
}

/// One node's status of a resource, as plain data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StatusRecord {
    /// The resource.
    pub resource: String,
    /// The digest of the resource's placement.
    pub placement_digest: String,
    /// The state.
    pub verdict: VerdictKind,
    /// The matching exit status.
    pub exit: u8,
    /// Whether this node is active and all containers are running.
    pub serving: bool,
    /// The state and the command to run, as text.
    pub summary: String,
    /// The commands that `summary` recommends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
    /// Further problems, as text.
    pub degraded: Vec<String>,
    /// The entries of `degraded` that concern replication.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replication: Vec<Problem>,
    /// The other entries of `degraded`, with their codes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Problem>,
    /// The running command.
    pub working: Option<String>,
    /// The raw observations (`ha_failover::Facts`).
    #[cfg_attr(
        feature = "schema",
        schemars(with = "serde_json::Map<String, serde_json::Value>")
    )]
    pub facts: Facts,
    /// The preflight results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preflight: Option<Report>,
}

/// The most severe verdict, by [`rank`].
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

fn is_fully_active(facts: &Facts) -> bool {
    let drbd = facts.drbd.as_ref();
    drbd.is_some_and(|d| {
        d.role == Role::Primary
            && !d.suspended_for_fencing
            && !d.lacks_quorum()
            && !d.fails_all_io()
    }) && facts.mount.store.is_some()
        && !facts.containers.values().any(ContainerFacts::is_down)
}
