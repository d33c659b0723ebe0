//! A plan as data, and the reports of its progress.

use std::fmt;

use ha_failover::Finding;
use ha_failover::operate::EventRecord;
use serde::Serialize;

/// What an administrative operation would do.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PlanSummary {
    /// The command's name.
    pub operation: String,
    /// The resource, if it concerns only one.
    pub resource: Option<String>,
    /// The changes to configuration files, without secrets.
    pub differences: Vec<Difference>,
    /// The data that is destroyed.
    pub destroys: Vec<String>,
    /// Warnings, and errors that refuse the plan.
    pub findings: Vec<Finding>,
    /// The steps, in order.
    pub steps: Vec<PlannedStep>,
    /// The command that usually follows.
    #[serde(skip)]
    pub next: Option<String>,
}

/// A change to one configuration file.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Difference {
    /// The nodes on which it changes in this way.
    pub nodes: Vec<String>,
    /// The file.
    pub file: String,
    /// Lines that begin with `-`, `+` or a space; none if only comments or hidden values change.
    pub lines: Vec<String>,
}

/// One step of an administrative operation.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "AdminStep")
)]
#[non_exhaustive]
pub struct PlannedStep {
    /// The node that it acts on.
    pub node: String,
    /// Its stable name.
    pub step: String,
    /// The step as text.
    pub text: String,
}

impl fmt::Display for PlanSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "plan: {}", self.operation)?;
        if let Some(resource) = &self.resource {
            write!(f, " {resource}")?;
        }
        for Difference { nodes, file, lines } in &self.differences {
            write!(f, "\n  {file} on {}:", nodes.join(", "))?;
            if lines.is_empty() {
                f.write_str(" only comments, layout or hidden values change")?;
            }
            lines
                .iter()
                .try_for_each(|line| write!(f, "\n    {line}"))?;
        }
        for (step, n) in self.steps.iter().zip(1..) {
            write!(f, "\n{n:4}. {}: {}", step.node, step.text)?;
        }
        if self.steps.is_empty() {
            f.write_str("\n  nothing to do")?;
        }
        self.destroys
            .iter()
            .try_for_each(|what| write!(f, "\n  DESTROYS {what}"))?;
        self.findings
            .iter()
            .try_for_each(|finding| write!(f, "\n  {finding}"))
    }
}

/// A report from [`Plan::run`](crate::Plan::run) or [`Plan::show`](crate::Plan::show). `Display` renders it as text.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// The plan, before its first step.
    Plan(&'a PlanSummary),
    /// Everything else, in the form that all operations share.
    Event(&'a EventRecord),
}

impl fmt::Display for Progress<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Progress::Plan(summary) => summary.to_string(),
            Progress::Event(record) => record.line.clone().unwrap_or_default(),
        };
        write!(f, "{}", node_ops::shown_lines(&text))
    }
}
