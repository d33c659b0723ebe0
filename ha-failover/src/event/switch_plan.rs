//! The plan of a planned move: the steps of both nodes in the order in which they happen.

use std::fmt;

use serde::Serialize;

use crate::model::action::{AWAITS_RELEASE, AWAITS_TAKER};
use crate::model::plan::{Plan, Step};

/// Both nodes' parts of a planned move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SwitchPlan {
    /// The node that serves; `None` when no node does.
    pub from: Option<String>,
    /// The node that will serve.
    pub to: String,
    /// Its part of the operation.
    pub take: Plan,
    /// The part of the node that serves.
    pub give: Option<Plan>,
}

impl SwitchPlan {
    /// The interruption predicted from earlier runs, if the durations of all
    /// its steps are known.
    #[must_use]
    pub fn predicted_gap_ms(&self) -> Option<u64> {
        let give = self.give.as_ref().map_or(Some(0), Plan::predicted_gap_ms);
        Some(give? + self.take.predicted_gap_ms()?)
    }

    /// The steps of both in the order in which they happen, each with its node.
    fn steps(&self) -> Vec<(&str, &Step)> {
        let take = || self.take.steps.iter().map(|s| (self.to.as_str(), s));
        let give = || {
            let node = self.from.as_deref().unwrap_or_default();
            self.give
                .iter()
                .flat_map(|p| &p.steps)
                .map(move |s| (node, s))
        };
        let armed = take().position(|(_, s)| s.action.name() == AWAITS_RELEASE);
        let armed = armed.map_or(0, |n| n + 1);
        let lets_go = |(_, s): &(&str, &Step)| s.action.name() != AWAITS_TAKER;
        let records = give().skip_while(lets_go).skip(1);
        take()
            .take(armed)
            .chain(give().take_while(lets_go))
            .chain(take().skip(armed))
            .chain(records)
            .collect()
    }
}

impl fmt::Display for SwitchPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "plan: move {}", self.take.resource)?;
        if let Some(from) = &self.from {
            write!(f, " from {from}")?;
        }
        write!(f, " to {}", self.to)?;
        let findings = self.give.iter().flat_map(|p| &p.findings);
        let mut told = Vec::new();
        for finding in findings.chain(&self.take.findings) {
            let text = finding.to_string();
            if !told.contains(&text) {
                write!(f, "\n  {text}")?;
                told.push(text);
            }
        }
        let width = self.from.as_ref().map_or(0, String::len).max(self.to.len());
        for (node, step) in self.steps() {
            let gap = if step.in_gap { '!' } else { ' ' };
            write!(f, "\n  {node:width$} {gap} {}", step.action)?;
        }
        f.write_str("\n  `!`: the service is down meanwhile")?;
        if let Some(ms) = self.predicted_gap_ms() {
            write!(f, "; that took {ms} ms in earlier runs")?;
        }
        f.write_str("\n  if a step fails, the node that serves now takes the service back")
    }
}
