//! The plan of a switchover.

use std::fmt;

use serde::Serialize;

use crate::base::human;
use crate::model::action::{AWAITS_RELEASE, AWAITS_TAKER};
use crate::model::plan::{Plan, Step};

/// Both halves of a switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SwitchPlan {
    /// The active node, if there is one.
    pub from: Option<String>,
    /// The target node.
    pub to: String,
    /// The target's plan.
    pub take: Plan,
    /// The active node's plan.
    pub give: Option<Plan>,
}

impl SwitchPlan {
    /// The downtime predicted from earlier runs, if every step has run before.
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
        write!(f, "plan: switch {}", self.take.resource)?;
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
        f.write_str("\n  `!` marks downtime")?;
        if let Some(ms) = self.predicted_gap_ms() {
            write!(f, "; {} in earlier runs", human::millis(ms))?;
        }
        f.write_str("\n  if a step fails, the switchover is rolled back")
    }
}
