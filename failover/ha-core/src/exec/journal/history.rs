//! Summarizes journal records as past operations.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use serde_json::Value;

use super::record::{Entry, Record, request};
use crate::base::human;
use crate::base::one_line::one_line;
use crate::model::action::{AWAITS_RELEASE, AWAITS_TAKER};
use crate::model::request::routine_title;

/// An operation in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Past"))]
pub struct HistoryEntry {
    /// When it started, by the clock of this node.
    pub began: String,
    /// The request, e.g. `handover`.
    pub request: String,
    /// The previously active node, for a switchover or failover.
    pub from: Option<String>,
    /// The target node, for a switchover or failover.
    pub to: Option<String>,
    /// The reason given for the operation, if any.
    pub reason: Option<String>,
    /// The fencing evidence: an object for one node, a list for several.
    pub evidence: Option<Value>,
    /// How it ended: `done`, `undone`, ...; `None` if it was interrupted.
    pub outcome: Option<String>,
    /// The steps with problems, and their messages.
    pub trouble: Vec<String>,
    /// Its duration in milliseconds; `None` if it was interrupted.
    pub ms: Option<u64>,
    /// The downtime on this node, in milliseconds.
    pub gap_ms: Option<u64>,
    /// Its steps, in the order in which they began.
    pub steps: Vec<PastStep>,
    /// The agent started the resource although no node had failed.
    #[serde(skip)]
    pub routine: bool,
}

/// A step of an operation in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PastStep {
    /// Its number in the plan, from 1.
    pub n: usize,
    /// Whether the step was part of a rollback.
    pub undo: bool,
    /// Its stable name, e.g. `stop-container`.
    pub step: &'static str,
    /// The container that the step acts on, if any.
    #[serde(skip)]
    pub container: Option<String>,
    /// A readable description of the step.
    pub text: String,
    /// When it began, in milliseconds since the beginning of the operation.
    pub at_ms: u64,
    /// Its duration in milliseconds; `None` if it was interrupted.
    pub ms: Option<u64>,
    /// How it ended: `done`, `already`, `failed` or `unknown`; `None` if it was interrupted.
    pub outcome: Option<String>,
}

/// The operations in these records, oldest first.
#[must_use]
pub fn history(records: &[Record]) -> Vec<HistoryEntry> {
    let mut all: Vec<(&Record, HistoryEntry)> = Vec::new();
    let mut names: BTreeMap<usize, &str> = BTreeMap::new();
    let (mut begun, mut in_gap) = (BTreeMap::new(), Vec::new());
    for record in records {
        if let Entry::Begin {
            plan,
            evidence,
            reason,
            ..
        } = &record.entry
        {
            let steps = plan["steps"].as_array().into_iter().flatten();
            in_gap = steps.map(|s| s["in_gap"] == true).collect();
            let (from, to) = moved(plan, evidence.as_ref());
            let past = HistoryEntry {
                began: record.wall.clone(),
                request: request(record).unwrap_or_default().to_owned(),
                from,
                to,
                reason: reason.as_deref().map(one_line),
                evidence: evidence.clone(),
                outcome: None,
                trouble: Vec::new(),
                ms: None,
                gap_ms: None,
                steps: Vec::new(),
                // The agents of early releases marked a routine start only by this reason.
                routine: plan["request"]["routine"] == true
                    || (request(record) == Some("takeover")
                        && reason.as_deref() == Some("failover-agent")),
            };
            all.push((record, past));
            continue;
        }
        let Some((begin, past)) = all.last_mut().filter(|(b, _)| b.op == record.op) else {
            continue;
        };
        match &record.entry {
            Entry::Intent { n, action, undo } => {
                names.insert(*n, action.name());
                past.steps.push(PastStep {
                    n: *n,
                    undo: *undo,
                    step: action.name(),
                    container: action.container().map(str::to_owned),
                    text: action.to_string(),
                    at_ms: record.mono_ms.saturating_sub(begin.mono_ms),
                    ms: None,
                    outcome: None,
                });
                let gap = *undo || is_in_gap(&in_gap, *n);
                if gap {
                    begun.entry(begin.op.as_str()).or_insert(record.mono_ms);
                }
            }
            Entry::Result {
                n,
                outcome,
                ms,
                note,
                undo,
            } => {
                let mut steps = past.steps.iter_mut().rev();
                if let Some(step) = steps.find(|s| (s.n, s.undo) == (*n, *undo)) {
                    (step.ms, step.outcome) = (Some(*ms), Some(outcome.clone()));
                }
                if let Some(from) = begun.get(begin.op.as_str())
                    && (*undo || is_in_gap(&in_gap, *n))
                {
                    past.gap_ms = Some(record.mono_ms.saturating_sub(*from));
                }
                if !matches!(outcome.as_str(), "done" | "already") {
                    let name = names.get(n).copied().unwrap_or("a step");
                    let note = one_line(note.as_deref().unwrap_or_default());
                    past.trouble.push(format!("{name} {outcome}: {note}"));
                }
            }
            Entry::End { outcome } => {
                past.outcome = Some(outcome.clone());
                past.ms = Some(record.mono_ms.saturating_sub(begin.mono_ms));
            }
            _ => {}
        }
    }
    all.into_iter().map(|(_, past)| past).collect()
}

/// Whether a step, counted from 1, is one without service.
fn is_in_gap(in_gap: &[bool], n: usize) -> bool {
    n.checked_sub(1).and_then(|i| in_gap.get(i)) == Some(&true)
}

impl fmt::Display for HistoryEntry {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        use fmt::Write;
        let mut text = String::new();
        let f = &mut text;
        let outcome = self.outcome.as_deref().unwrap_or("interrupted");
        let title = match self.routine {
            true => routine_title(self.from.is_some()),
            false => self.request.as_str(),
        };
        write!(f, "{}  {title}", self.began)?;
        if let (Some(from), Some(to)) = (&self.from, &self.to) {
            write!(f, " from {from} to {to}")?;
        }
        write!(f, ": {outcome}")?;
        if let Some(ms) = self.ms {
            write!(f, " in {}", human::millis(ms))?;
        }
        if let Some(gap) = self.gap_ms {
            write!(f, ", downtime {} within it", human::millis(gap))?;
        }
        if let Some(reason) = &self.reason {
            write!(f, "\n    requested by {reason}")?;
        }
        for off in self.evidence.iter().flat_map(proved) {
            write!(f, "\n    {off} was confirmed off")?;
        }
        for trouble in &self.trouble {
            write!(f, "\n    {trouble}")?;
        }
        node_ops::shown_lines(&text).fmt(to)
    }
}

/// The nodes that this evidence is about.
fn proved(evidence: &Value) -> impl Iterator<Item = &str> {
    let all = evidence
        .as_array()
        .map_or_else(|| std::slice::from_ref(evidence), Vec::as_slice);
    all.iter().filter_map(|one| one["node"].as_str())
}

/// From which node to which one a plan moves the service, if it does.
fn moved(plan: &Value, evidence: Option<&Value>) -> (Option<String>, Option<String>) {
    let here = plan["node"].as_str();
    let steps = || plan["steps"].as_array().into_iter().flatten();
    let waits_for = |name: &str| {
        let mut steps = steps().map(|s| &s["action"]);
        steps.find(|a| a["do"] == name)?["node"].as_str()
    };
    let promotes = || steps().any(|s| s["action"]["do"] == "promote-fenced");
    let (from, to) = match (waits_for(AWAITS_RELEASE), waits_for(AWAITS_TAKER)) {
        (Some(from), _) => (Some(from), here),
        (None, Some(to)) => (here, Some(to)),
        _ if promotes() => (evidence.and_then(|e| proved(e).next()), here),
        _ if plan["request"]["from"].is_string() => (plan["request"]["from"].as_str(), here),
        _ => return (None, None),
    };
    (from.map(str::to_owned), to.map(str::to_owned))
}
