//! A list of steps on several nodes, and its execution.

use std::fmt;
use std::time::Instant;

use ha_failover::operate::{
    EndOutcome, EndRecord, EventBody, EventRecord, FailedStep, StepOutcome, StepRecord, StepResult,
};
use ha_failover::{Attestation, Code, ExitStatus, Finding, Result, Severity, human};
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

/// A report from [`Plan::run`] or [`Plan::show`]. `Display` renders it as text.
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

/// Lets a running step report its progress.
pub struct Reporter<'a> {
    observer: &'a mut dyn FnMut(&Progress<'_>),
    resource: Option<String>,
    node: Option<String>,
    notes: Vec<String>,
    omitted: Vec<String>,
    started: Instant,
}

impl fmt::Debug for Reporter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}

impl<'a> Reporter<'a> {
    fn new(summary: &PlanSummary, observer: &'a mut dyn FnMut(&Progress<'_>)) -> Self {
        Reporter {
            observer,
            resource: summary.resource.clone(),
            node: None,
            notes: Vec::new(),
            omitted: Vec::new(),
            started: Instant::now(),
        }
    }

    /// Adds a line to the step's result.
    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Names something that the step had to leave out. The operation then ends as incomplete.
    pub fn omit(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.note(format!("NOT INCLUDED: {what}"));
        self.omitted.push(what);
    }

    /// Reports an event at once. Its `line` is the text to print.
    pub fn record(&mut self, mut record: EventRecord) {
        record.on = record.on.or_else(|| self.node.clone());
        record.resource = record.resource.or_else(|| self.resource.clone());
        (self.observer)(&Progress::Event(&record));
    }

    pub(crate) fn emit(&mut self, body: EventBody, line: String) {
        let mut record = EventRecord::new(body);
        record.line = Some(line);
        self.record(record);
    }

    pub(crate) fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn run(&mut self, task: Task<'_>, mut record: StepRecord) -> Result<()> {
        let PlannedStep { node, step, text } = task.step;
        let number = if record.undo {
            " undo".to_owned()
        } else {
            format!("{:4}.", record.n)
        };
        let title = format!("{number} {node}: {text}");
        self.node = Some(node);
        (record.step, record.text) = (step, text);
        let begun = self.elapsed_ms();
        (record.at, record.at_ms) = (ha_failover::node::wall_clock(), begun);
        self.emit(EventBody::Begin(record.clone()), format!("{title} ..."));

        let result = (task.action)(self);
        (record.at, record.at_ms) = (ha_failover::node::wall_clock(), self.elapsed_ms());
        let ms = record.at_ms - begun;
        let outcome = if result.is_ok() {
            StepOutcome::Done
        } else {
            StepOutcome::Failed
        };
        let mut notes = std::mem::take(&mut self.notes);
        let line = format!("{title} [{outcome}, {}]", human::millis(ms));
        let line = notes
            .iter()
            .fold(line, |line, note| line + "\n        " + note);
        notes.extend(result.as_ref().err().map(ha_failover::Error::chain));
        let note = (!notes.is_empty()).then(|| notes.join("\n"));
        self.emit(
            EventBody::Step(StepResult::new(record, outcome, ms, note)),
            line,
        );
        self.node = None;
        result
    }

    fn end(&mut self, mut end: EndRecord, line: String) -> ExitStatus {
        end.ms = Some(self.elapsed_ms());
        let status = end.exit.into();
        self.emit(EventBody::End(end), line);
        status
    }
}

type Action<'a> = Box<dyn FnOnce(&mut Reporter<'_>) -> Result<()> + 'a>;

struct Task<'a> {
    step: PlannedStep,
    action: Action<'a>,
}

impl<'a> Task<'a> {
    fn new(node: &str, name: &str, text: String, action: Action<'a>) -> Self {
        Task {
            step: PlannedStep {
                node: node.to_owned(),
                step: name.to_owned(),
                text,
            },
            action,
        }
    }
}

enum Entry<'a> {
    Step(Task<'a>),
    Undo(Task<'a>),
    Checkpoint,
}

/// The steps of an operation, or the reasons to refuse it.
#[must_use = "a plan does nothing until it is run"]
pub struct Plan<'a> {
    summary: PlanSummary,
    entries: Vec<Entry<'a>>,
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
        let task = Task::new(node, name, text.into(), Box::new(action));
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
            Box::new(action),
        )));
    }

    /// Makes the steps so far permanent: a later failure does not roll them back.
    pub fn checkpoint(&mut self) {
        self.entries.push(Entry::Checkpoint);
    }

    /// Reports the plan or its refusal. Changes nothing.
    pub fn show(&self, observer: &mut dyn FnMut(&Progress<'_>)) -> ExitStatus {
        if !self.is_refused() {
            observer(&Progress::Plan(&self.summary));
            return ExitStatus::Done;
        }
        let (request, mut findings) = (
            self.summary.operation.clone(),
            self.summary.findings.clone(),
        );
        findings.sort_by_key(|f| std::cmp::Reverse(f.severity));
        let line = findings
            .iter()
            .fold(format!("{request}: refused"), |text, f| {
                format!("{text}\n  {f}")
            });
        let mut reporter = Reporter::new(&self.summary, observer);
        // The JSON schema promises a resource in every refusal.
        reporter.resource.get_or_insert_default();
        reporter.emit(EventBody::Refused { request, findings }, line);
        ExitStatus::Refused
    }

    /// Reports the plan and runs it, unless it is refused. The last event has the details of a failure.
    pub fn run(self, observer: &mut dyn FnMut(&Progress<'_>)) -> ExitStatus {
        let status = self.show(observer);
        let mut reporter = Reporter::new(&self.summary, observer);
        if status != ExitStatus::Done {
            return reporter.end(
                EndRecord::new(EndOutcome::Refused, status.into()),
                "refused; nothing was changed".into(),
            );
        }
        let mut position = StepRecord::default();
        position.of = self.summary.steps.len();
        let (mut undo, mut permanent) = (Vec::new(), 0);
        for entry in self.entries {
            match entry {
                Entry::Undo(task) => undo.push(task),
                Entry::Checkpoint => {
                    undo.clear();
                    permanent = position.n;
                }
                Entry::Step(task) => {
                    position.n += 1;
                    if undo.is_empty() {
                        permanent = position.n;
                    }
                    let name = task.step.step.clone();
                    if let Err(error) = reporter.run(task, position.clone()) {
                        return roll_back(
                            &mut reporter,
                            FailedStep::new(&name, &error),
                            undo,
                            position,
                            permanent == 0,
                        );
                    }
                }
            }
        }
        let line = format!("done in {}", human::millis(reporter.elapsed_ms()));
        if reporter.omitted.is_empty() {
            return reporter.end(EndRecord::new(EndOutcome::Done, status.into()), line);
        }
        let line = format!(
            "{line}, but incomplete; left out:\n  {}",
            reporter.omitted.join("\n  ")
        );
        let mut end = EndRecord::new(EndOutcome::Incomplete, ExitStatus::Incomplete.into());
        end.lasting = reporter
            .omitted
            .iter()
            .map(|what| format!("left out: {what}"))
            .collect();
        reporter.end(end, line)
    }
}

/// `covers_all`: the rollbacks cover every step that has run.
fn roll_back(
    reporter: &mut Reporter<'_>,
    failure: FailedStep,
    undo: Vec<Task<'_>>,
    mut position: StepRecord,
    covers_all: bool,
) -> ExitStatus {
    position.undo = true;
    let errors = undo
        .into_iter()
        .rev()
        .filter_map(|task| reporter.run(task, position.clone()).err());
    let lasting: Vec<_> = errors
        .map(|e| format!("not rolled back: {}", e.chain()))
        .collect();
    let (outcome, status, advice) = if covers_all && lasting.is_empty() {
        (
            EndOutcome::Undone,
            ExitStatus::RolledBack,
            "the earlier steps were rolled back",
        )
    } else {
        (
            EndOutcome::Failed,
            ExitStatus::Error,
            "after fixing the cause, run the same command again to resume",
        )
    };
    let mut lines = vec![format!("{} failed: {}", failure.step, failure.message)];
    lines.extend(failure.remedy.iter().chain(&lasting).cloned());
    lines.push(advice.to_owned());
    let mut end = EndRecord::new(outcome, status.into());
    (end.failure, end.lasting) = (Some(failure), lasting);
    reporter.end(end, lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::failed;

    /// Words are steps, `-` marks a rollback, `!` a failure and `|` a checkpoint.
    fn run(script: &str) -> (String, ExitStatus) {
        let mut plan = Plan::new("test", None);
        for word in script.split(' ') {
            let action = move |_: &mut Reporter<'_>| {
                if word.ends_with('!') {
                    Err(failed(word))
                } else {
                    Ok(())
                }
            };
            match word {
                "|" => plan.checkpoint(),
                "erase" => plan.destroys("disk", "data", None),
                _ if word.starts_with('-') => plan.on_failure("node1", word, "", action),
                _ => plan.step("node1", word, "", action),
            }
        }
        let mut ran = Vec::new();
        let status = plan.run(&mut |progress| {
            if let Progress::Event(EventRecord {
                body: EventBody::Begin(step),
                ..
            }) = progress
            {
                ran.push(step.step.clone());
            }
        });
        (ran.join(" "), status)
    }

    #[test]
    fn only_a_complete_rollback_is_reported_as_one() {
        for (script, ran, status) in [
            ("-a a b", "a b", ExitStatus::Done),
            ("a erase", "", ExitStatus::Refused),
            ("-a a -b b! -c c", "a b! -b -a", ExitStatus::RolledBack),
            ("-a a -b! b!", "a b! -b! -a", ExitStatus::Error),
            ("-a a | -b b!", "a b! -b", ExitStatus::Error),
            ("a -b b!", "a b! -b", ExitStatus::Error),
        ] {
            assert_eq!(run(script), (ran.to_owned(), status), "{script}");
        }
    }
}
