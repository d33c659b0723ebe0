//! A list of steps on several nodes.

mod run;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ha_failover::{Attestation, Code, Finding, Result, Severity};

use crate::action::{Action, Deferred};
use crate::progress::reporter::Reporter;
use crate::progress::summary::{Difference, PlanSummary, PlannedStep};
#[cfg(test)]
use crate::protocol::Call;
use crate::protocol::TypedCall;
use crate::session::hosts::Hosts;

type Closure<'a> = Box<dyn FnOnce(&mut Reporter<'_>) -> Result<()> + 'a>;

enum Work<'a> {
    Action(Box<Action>),
    /// A step that the caller has added.
    Closure(Closure<'a>),
}

struct Task<'a> {
    step: PlannedStep,
    work: Work<'a>,
}

impl<'a> Task<'a> {
    fn new(node: &str, name: &str, text: String, work: Work<'a>) -> Self {
        Task {
            step: PlannedStep {
                node: node.to_owned(),
                step: name.to_owned(),
                text,
            },
            work,
        }
    }
}

enum Entry<'a> {
    Step(Task<'a>),
    Undo(Task<'a>),
    Checkpoint,
    /// Whether a signal may end the operation from here on.
    Interruptible(bool),
}

/// The steps of an operation, or the reasons to refuse it.
#[must_use = "a plan does nothing until it is run"]
pub struct Plan<'a> {
    summary: PlanSummary,
    entries: Vec<Entry<'a>>,
    /// Calls that return findings about the plan, each with its node.
    checks: Vec<(String, Deferred<Vec<Finding>>)>,
    /// Findings of those calls, by code and subject, that the plan's own steps remove.
    waived: Vec<(Code, String)>,
    hosts: Option<&'a Hosts>,
    cancelled: Arc<AtomicBool>,
}

impl fmt::Debug for Plan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.summary, f)
    }
}

impl<'a> Plan<'a> {
    /// Creates an empty plan.
    pub fn new(operation: &str, resource: Option<&str>) -> Self {
        let summary = PlanSummary {
            operation: operation.to_owned(),
            resource: resource.map(str::to_owned),
            ..PlanSummary::default()
        };
        Plan {
            summary,
            entries: Vec::new(),
            checks: Vec::new(),
            waived: Vec::new(),
            hosts: None,
            cancelled: Arc::default(),
        }
    }

    /// The plan as data.
    #[must_use]
    pub fn summary(&self) -> &PlanSummary {
        &self.summary
    }

    /// Whether a finding is an error.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.summary
            .findings
            .iter()
            .any(|f| f.severity == Severity::Error)
    }

    /// Adds a warning, or an error that refuses the plan.
    pub fn finding(&mut self, finding: Finding) {
        if !self.summary.findings.contains(&finding) {
            self.summary.findings.push(finding);
        }
    }

    /// Declares that the plan destroys data. It is refused without consent.
    pub fn destroys(
        &mut self,
        subject: impl Into<String>,
        what: impl Into<String>,
        consent: Option<&Attestation>,
    ) {
        let (subject, what) = (subject.into(), what.into());
        self.summary.destroys.push(format!("{subject}: {what}"));
        if consent.is_none() {
            self.finding(Finding::error(
                Code::ConsentMissing,
                subject,
                format!("this would destroy {what}"),
                "if that is intended, add --erase \"who: why\"",
            ));
        }
    }

    pub(crate) fn suggest(&mut self, command: Option<String>) {
        self.summary.next = command;
    }

    pub(crate) fn difference(&mut self, node: &str, file: String, lines: Vec<String>) {
        let all = &mut self.summary.differences;
        match all.iter_mut().find(|d| d.file == file && d.lines == lines) {
            Some(same) => same.nodes.push(node.to_owned()),
            None => all.push(Difference {
                nodes: vec![node.to_owned()],
                file,
                lines,
            }),
        }
    }

    /// Appends a step. It must be safe to repeat.
    pub fn step(
        &mut self,
        node: &str,
        name: &str,
        text: impl Into<String>,
        action: impl FnOnce(&mut Reporter<'_>) -> Result<()> + 'a,
    ) {
        let task = Task::new(node, name, text.into(), Work::Closure(Box::new(action)));
        self.summary.steps.push(task.step.clone());
        self.entries.push(Entry::Step(task));
    }

    /// Registers a rollback for the steps that follow. Rollbacks run in reverse order.
    pub fn on_failure(
        &mut self,
        node: &str,
        name: &str,
        text: impl Into<String>,
        action: impl FnOnce(&mut Reporter<'_>) -> Result<()> + 'a,
    ) {
        self.entries.push(Entry::Undo(Task::new(
            node,
            name,
            text.into(),
            Work::Closure(Box::new(action)),
        )));
    }

    /// Makes the steps so far permanent: a later failure does not roll them back.
    pub fn checkpoint(&mut self) {
        self.entries.push(Entry::Checkpoint);
    }

    /// Puts a signal off until the steps that `add` appends have ended.
    pub(crate) fn uninterrupted<T>(&mut self, add: impl FnOnce(&mut Self) -> T) -> T {
        self.entries.push(Entry::Interruptible(false));
        let result = add(self);
        self.entries.push(Entry::Interruptible(true));
        result
    }

    /// Makes [`Plan::run`] roll back once `flag` is set, as by a signal handler. A step that changes something ends first.
    pub fn cancelled_by(mut self, flag: Arc<AtomicBool>) -> Self {
        self.cancelled = flag;
        self
    }

    pub(crate) fn act(&mut self, node: &str, name: &str, text: impl Into<String>, action: Action) {
        let task = Task::new(node, name, text.into(), Work::Action(action.into()));
        self.summary.steps.push(task.step.clone());
        self.entries.push(Entry::Step(task));
    }

    /// Like [`Plan::on_failure`].
    pub(crate) fn undo(&mut self, node: &str, name: &str, text: impl Into<String>, action: Action) {
        self.entries.push(Entry::Undo(Task::new(
            node,
            name,
            text.into(),
            Work::Action(action.into()),
        )));
    }

    /// Has a node judge what the plan proposes, in [`Plan::bind`].
    pub(crate) fn check(&mut self, node: &str, call: impl TypedCall<Reply = Vec<Finding>>) {
        self.checks.push((node.to_owned(), Deferred::new(call)));
    }

    pub(crate) fn waive(&mut self, code: Code, subject: &str) {
        self.waived.push((code, subject.to_owned()));
    }

    /// Adds the nodes' findings, and makes the actions run on them.
    pub(crate) fn bind(&mut self, hosts: &'a Hosts) -> Result<()> {
        self.hosts = Some(hosts);
        for (node, call) in std::mem::take(&mut self.checks) {
            for mut finding in hosts.get(&node)?.call(call)? {
                if self
                    .waived
                    .contains(&(finding.code, finding.subject.clone()))
                {
                    continue;
                }
                if finding.subject != node {
                    finding.subject = format!("{node}: {}", finding.subject);
                }
                self.finding(finding);
            }
        }
        Ok(())
    }

    pub(crate) fn bound(mut self, hosts: &'a Hosts) -> Result<Self> {
        self.bind(hosts).map(|()| self)
    }

    /// The calls of the steps, each with its node.
    #[cfg(test)]
    pub(crate) fn calls(&self) -> impl Iterator<Item = (&str, &Call)> {
        self.entries.iter().filter_map(|entry| match entry {
            Entry::Step(Task {
                step,
                work: Work::Action(action),
            }) => match &**action {
                Action::Call(deferred) => Some((&*step.node, &deferred.call)),
                _ => None,
            },
            _ => None,
        })
    }
}
