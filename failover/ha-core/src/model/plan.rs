//! Plans: what will be done, in order, known before anything is done.
//!
//! A [`Plan`] is a value: it can be printed, serialized and compared. Its steps are [`Action`]s
//! with a deadline. The undo is data too, so it survives a crash of the program just as the plan
//! does. Only the planner creates plans: a list of actions that was made manually cannot run.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::finding::{Finding, Severity};
use crate::base::human;
use crate::model::action::Action;
use crate::model::evidence::FenceEvidence;
use crate::model::facts::Before;
use crate::model::request::Request;

/// An action in a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Step {
    /// What is done.
    pub action: Action,
    /// After this many milliseconds its outcome counts as unknown.
    pub deadline_ms: u64,
    /// Its duration in an earlier run, in milliseconds.
    pub predicted_ms: Option<u64>,
    /// Whether the step counts as downtime.
    pub in_gap: bool,
    /// Its failure is reported and does not end the operation.
    pub optional: bool,
    /// Its failure does not end the operation, but then the running service is incomplete.
    #[serde(default)]
    pub stays: bool,
    /// The containers whose preceding steps must finish first. `None`: all preceding steps must.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<String>>,
}

impl Step {
    /// A step during which the service is not interrupted by the operation.
    #[must_use]
    pub fn new(action: Action, deadline: Duration) -> Self {
        Step {
            action,
            deadline_ms: millis(deadline),
            predicted_ms: None,
            in_gap: false,
            optional: false,
            stays: false,
            waits_for: None,
        }
    }

    /// The deadline.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        Duration::from_millis(self.deadline_ms)
    }
}

/// A step, or a part of the rollback.
pub(crate) trait Ordered {
    fn action(&self) -> &Action;
    fn waits_for(&self) -> Option<&[String]>;

    /// Whether it waits for the end of one before it.
    fn waits(&self, before: &Self) -> bool {
        match (self.waits_for(), before.action().container()) {
            (Some(names), Some(name)) if before.waits_for().is_some() => {
                names.iter().any(|n| n == name)
            }
            _ => true,
        }
    }
}

impl Ordered for Step {
    fn action(&self) -> &Action {
        &self.action
    }

    fn waits_for(&self) -> Option<&[String]> {
        self.waits_for.as_deref()
    }
}

impl Ordered for Undo {
    fn action(&self) -> &Action {
        &self.action
    }

    fn waits_for(&self) -> Option<&[String]> {
        self.waits_for.as_deref()
    }
}

/// Those before the one at `i` (counted from 0) that must have ended when it begins.
pub(crate) fn waits<T: Ordered>(all: &[T], i: usize) -> impl Iterator<Item = usize> {
    let before = all.iter().take(i).enumerate();
    before.filter_map(move |(at, before)| all.get(i)?.waits(before).then_some(at))
}

/// Steps in order, with the findings that do not prevent them. Only [`plan()`](crate::planner::plan())
/// creates one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Plan {
    pub(crate) request: Request,
    pub(crate) resource: String,
    pub(crate) node: String,
    /// The boot in which it was made: monotonic times of its run refer to it.
    pub(crate) boot_id: String,
    pub(crate) evidence: Vec<EvidenceNeed>,
    pub(crate) findings: Vec<Finding>,
    pub(crate) steps: Vec<Step>,
    pub(crate) undo: Vec<Undo>,
    pub(crate) lasting: Vec<Lasts>,
    #[serde(flatten)]
    pub(crate) before: Before,
    pub(crate) resumes: Option<String>,
}

/// A change that a rollback does not revert.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "kind")]
#[non_exhaustive]
#[cfg_attr(feature = "schema", schemars(rename = "Lasting"))]
pub enum Irreversible {
    /// A node that was powered off as the first step stays off.
    #[non_exhaustive]
    PeerOff {
        /// The node.
        node: String,
    },
    /// The recorded ownership, with its epoch, stays recorded.
    Epoch,
    /// The plan has no rollback: if a step fails, the steps before it stay done.
    StepsDone,
    /// Resumed writes are acknowledged, and exist only on this node.
    Writes,
    /// DRBD treats old data as current, because it was declared current.
    DeclaredCurrent,
}

impl fmt::Display for Irreversible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Irreversible::PeerOff { node } => write!(f, "{node} stays off"),
            Irreversible::Epoch => f.write_str("the new epoch stays recorded, with its owner"),
            Irreversible::StepsDone => f.write_str(
                "completed steps remain in effect after a failure; the same command resumes \
                 from there",
            ),
            Irreversible::DeclaredCurrent => {
                f.write_str("DRBD treats the data here as current from now on, as declared")
            }
            Irreversible::Writes => {
                f.write_str("the resumed writes are acknowledged, and exist only on this node")
            }
        }
    }
}

/// An [`Irreversible`] change, and from when on it applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Lasts {
    /// The irreversible change.
    pub what: Irreversible,
    /// It applies once this step (counted from 0) has started.
    pub once_begun: usize,
}

/// A step of a plan's rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Undo {
    /// What is done.
    pub action: Action,
    /// After this many milliseconds its outcome counts as unknown.
    pub deadline_ms: u64,
    /// It is part of the rollback once this step (counted from 0) has started.
    pub once_begun: usize,
    /// As `Step::waits_for`, among the parts of the rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<String>>,
}

impl Undo {
    pub(crate) fn new(once_begun: usize, action: Action, deadline: Duration) -> Self {
        Undo {
            action,
            deadline_ms: millis(deadline),
            once_begun,
            waits_for: None,
        }
    }
}

fn millis(deadline: Duration) -> u64 {
    u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX)
}

/// Evidence that a plan needs to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EvidenceNeed {
    /// The node that must be off.
    pub node: String,
    /// The source of the evidence.
    pub from: String,
    /// The node is not part of the operation: it is not powered off, and must be off already.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bystander: bool,
}

impl Plan {
    /// The plan's warnings, to which its caller can add those that only it knows.
    pub fn findings_mut(&mut self) -> &mut Vec<Finding> {
        &mut self.findings
    }

    /// Removes the rollback, so that a failed step leaves the earlier ones in effect.
    pub fn forgo_undo(&mut self) {
        self.undo.clear();
    }

    /// The request.
    #[must_use]
    pub fn request(&self) -> &Request {
        &self.request
    }

    /// The resource.
    #[must_use]
    pub fn resource(&self) -> &str {
        &self.resource
    }

    /// The node it runs on.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.node
    }

    /// The nodes that must be confirmed off, and how, before the first step.
    #[must_use]
    pub fn evidence(&self) -> &[EvidenceNeed] {
        &self.evidence
    }

    /// Findings that should be known in advance; none of them is an error.
    #[must_use]
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// The steps.
    #[must_use]
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// The actions that restore the service when a step fails, in this order.
    #[must_use]
    pub fn undo(&self) -> &[Undo] {
        &self.undo
    }

    /// What a rollback does not revert.
    #[must_use]
    pub fn lasting(&self) -> &[Lasts] {
        &self.lasting
    }

    /// What a rollback does not revert after so many steps have started. Nodes are powered off
    /// before the first.
    pub(crate) fn lasts_after(&self, begun: usize) -> Vec<Irreversible> {
        let applies =
            |l: &&Lasts| l.once_begun < begun || matches!(l.what, Irreversible::PeerOff { .. });
        let lasts = self.lasting.iter().filter(applies);
        lasts.map(|l| l.what.clone()).collect()
    }

    /// The containers that ran when the operation started, or when the first operation started that
    /// it continues: a rollback restores these.
    #[must_use]
    pub fn running(&self) -> &[String] {
        &self.before.running
    }

    /// The interrupted operation that this plan continues or replaces.
    #[must_use]
    pub fn resumes(&self) -> Option<&str> {
        self.resumes.as_deref()
    }

    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Predicts this node's share of the downtime from earlier runs, if all its steps have been
    /// timed.
    ///
    /// Without the steps that wait for the peer, because their time is part of its plan.
    #[must_use]
    pub fn predicted_gap_ms(&self) -> Option<u64> {
        let in_gap = |s: &&Step| s.in_gap && !s.action.awaits_peer();
        self.steps.iter().find(in_gap)?;
        self.longest(|s| if in_gap(&s) { s.predicted_ms } else { Some(0) })
    }

    /// The sum of the deadlines on the longest chain of steps: the maximum duration of this plan
    /// without its rollback. On a busy node, each step that waits, or reads DRBD's state, may add
    /// up to a minute.
    #[must_use]
    pub fn deadline_ms(&self) -> u64 {
        self.longest(|s| Some(s.deadline_ms)).unwrap_or(u64::MAX)
    }

    /// The duration of the longest chain of steps that wait for each other.
    fn longest(&self, takes: impl Fn(&Step) -> Option<u64>) -> Option<u64> {
        let mut ends: Vec<u64> = Vec::new();
        for (i, step) in self.steps.iter().enumerate() {
            let begins = waits(&self.steps, i).filter_map(|at| ends.get(at));
            let begins = begins.max().copied().unwrap_or(0);
            ends.push(begins.saturating_add(takes(step)?));
        }
        Some(ends.into_iter().max().unwrap_or(0))
    }

    /// Whether a step runs in parallel with the one before it.
    fn is_beside(&self, i: usize) -> bool {
        i > 0 && waits(&self.steps, i).all(|at| at + 1 != i)
    }

    /// Makes a plan runnable that needs no evidence.
    ///
    /// # Errors
    ///
    /// Returns the plan if it needs evidence.
    #[allow(clippy::result_large_err, reason = "the plan comes back to its owner")]
    pub fn ready(self) -> std::result::Result<Runnable, Plan> {
        if !self.evidence.is_empty() || self.steps.iter().any(|s| s.action.needs_evidence()) {
            return Err(self);
        }
        Ok(Runnable {
            plan: self,
            evidence: Vec::new(),
        })
    }

    /// Makes a takeover runnable, with evidence about each node that must be off.
    ///
    /// # Errors
    ///
    /// Returns the plan if evidence about one of them is missing or expired, or if the plan needs
    /// none.
    #[allow(clippy::result_large_err, reason = "the plan comes back to its owner")]
    pub fn with_evidence(
        self,
        evidence: impl IntoIterator<Item = FenceEvidence>,
    ) -> std::result::Result<Runnable, Plan> {
        let evidence: Vec<_> = evidence.into_iter().collect();
        let proved = |need: &EvidenceNeed| {
            let mut about = evidence.iter().filter(|e| e.node() == need.node);
            about.any(|e| !e.has_expired())
        };
        if self.evidence.is_empty() || !self.evidence.iter().all(proved) {
            return Err(self);
        }
        let mut plan = self;
        for evidence in evidence.iter().filter(|e| e.has_powered_node_off()) {
            let off = Irreversible::PeerOff {
                node: evidence.node().to_owned(),
            };
            if plan.lasting.iter().all(|l| l.what != off) {
                plan.lasting.push(Lasts {
                    what: off,
                    once_begun: 0,
                });
            }
        }
        Ok(Runnable { plan, evidence })
    }

    /// The containers this plan stops.
    #[must_use]
    pub fn stops(&self) -> BTreeSet<&str> {
        self.steps
            .iter()
            .filter_map(|s| match &s.action {
                Action::StopContainer { name } => Some(name.as_str()),
                _ => None,
            })
            .collect()
    }
}

/// A plan that may run: complete, with the necessary evidence.
#[derive(Debug)]
#[must_use = "a runnable plan does nothing until an Executor takes it"]
pub struct Runnable {
    pub(crate) plan: Plan,
    pub(crate) evidence: Vec<FenceEvidence>,
}

impl Runnable {
    /// The plan.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The evidence, for a takeover.
    pub fn evidence(&self) -> &[FenceEvidence] {
        &self.evidence
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "plan: {} {} on {}",
            self.request.title(),
            self.resource,
            self.node
        )?;
        if let Some(what) = &self.resumes {
            write!(f, "\n  resumes: {what}")?;
        }
        for finding in &self.findings {
            write!(f, "\n  {finding}")?;
        }
        if self.steps.is_empty() {
            return write!(f, "\n  nothing to do");
        }
        for need in &self.evidence {
            write!(f, "\n   0. prove that {} is off: {}", need.node, need.from)?;
        }
        for (i, step) in self.steps.iter().enumerate() {
            write!(
                f,
                "\n  {:2}. {} {}",
                i + 1,
                if step.in_gap { "!" } else { " " },
                step.action
            )?;
            let mut notes = Vec::new();
            if let Some(ms) = step.predicted_ms {
                notes.push(format!("~{}", human::millis(ms)));
            }
            notes.push(format!("at most {}", human::millis(step.deadline_ms)));
            if step.optional {
                notes.push("optional".into());
            }
            if step.stays {
                notes.push("no rollback on failure".into());
            }
            if self.is_beside(i) {
                notes.push("in parallel with the previous step".into());
            }
            write!(f, " [{}]", notes.join(", "))?;
        }
        if self.steps.iter().any(|s| s.in_gap) {
            write!(f, "\n  `!`: downtime")?;
            if let Some(ms) = self.predicted_gap_ms() {
                write!(
                    f,
                    "; this node's part was {} in earlier runs",
                    human::millis(ms)
                )?;
            }
        }
        if !self.undo.is_empty() {
            let words: Vec<_> = self.undo.iter().map(|u| u.action.to_string()).collect();
            write!(f, "\n  rollback if a step fails: {}", words.join(", "))?;
        }
        let lasts: Vec<_> = self.lasting.iter().map(|l| l.what.to_string()).collect();
        if !lasts.is_empty() {
            write!(f, "\n  not rolled back: {}", lasts.join("; "))?;
        }
        Ok(())
    }
}

/// Sorts errors first and returns whether there are any.
pub fn settle(findings: &mut [Finding]) -> bool {
    findings.sort_by_key(|f| std::cmp::Reverse(f.severity));
    findings.iter().any(|f| f.severity == Severity::Error)
}
