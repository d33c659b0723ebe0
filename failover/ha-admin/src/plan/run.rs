//! Runs a plan, with its journal and rollback.

use std::sync::Arc;

use ha_core::human;
use ha_failover::operate::{
    EndOutcome, EndRecord, EventBody, FailedStep, StepOutcome, StepRecord, StepResult,
};
use ha_failover::{ExitStatus, Result};

use super::{Entry, Plan, Task, Work};
use crate::base::error::failed;
use crate::progress::reporter::Reporter;
use crate::progress::summary::{PlannedStep, Progress};
use crate::session::host::Host;
use crate::session::hosts::Hosts;

impl Reporter<'_> {
    fn run(&mut self, task: Task<'_>, hosts: Option<&Hosts>, mut record: StepRecord) -> Result<()> {
        let PlannedStep { node, step, text } = task.step;
        let number = if record.undo {
            " undo".to_owned()
        } else {
            format!("{:4}.", record.n)
        };
        let title = format!("{number} {node}: {text}");
        self.node = Some(node.clone());
        (record.step, record.text) = (step, text);
        let begun = self.elapsed_ms();
        (record.at, record.at_ms) = (ha_core::clock::wall_clock(), begun);
        self.emit(EventBody::Begin(record.clone()), format!("{title} ..."));

        let result = match (task.work, hosts) {
            (Work::Closure(closure), _) => closure(self),
            (Work::Action(action), Some(hosts)) => action.perform(hosts, &node, self),
            (Work::Action(_), None) => Err(failed("the plan has no sessions")),
        };
        (record.at, record.at_ms) = (ha_core::clock::wall_clock(), self.elapsed_ms());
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
}

impl Plan<'_> {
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
        reporter.cancelled = Arc::clone(&self.cancelled);
        match self
            .hosts
            .map(|hosts| hosts.journal(&self.summary))
            .transpose()
        {
            Ok(journal) => reporter.journal = journal,
            Err(error) => {
                let mut end = EndRecord::new(EndOutcome::Error, ExitStatus::Error.into());
                end.failure = Some(FailedStep::new("journal", &error));
                return reporter.end(end, format!("{}; nothing was changed", error.chain()));
            }
        }
        let mut position = StepRecord::default();
        position.of = self.summary.steps.len();
        let (mut undo, mut permanent) = (Vec::new(), 0);
        for entry in self.entries {
            match entry {
                Entry::Undo(task) => undo.push(task),
                Entry::Interruptible(true) => reporter.cancelled = Arc::clone(&self.cancelled),
                Entry::Interruptible(false) => reporter.cancelled = Arc::default(),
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
                    let result = reporter.unless_cancelled();
                    if let Err(error) =
                        result.and_then(|()| reporter.run(task, self.hosts, position.clone()))
                    {
                        return roll_back(
                            &mut reporter,
                            self.hosts,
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
    hosts: Option<&Hosts>,
    failure: FailedStep,
    undo: Vec<Task<'_>>,
    mut position: StepRecord,
    covers_all: bool,
) -> ExitStatus {
    position.undo = true;
    // The signal must not end the rollback too.
    reporter.cancelled = Arc::default();
    let errors = undo
        .into_iter()
        .rev()
        .filter_map(|task| reporter.run(task, hosts, position.clone()).err());
    let lasting: Vec<_> = errors
        .map(|e| format!("not rolled back: {}", e.chain()))
        .collect();
    let (outcome, status, advice) =
        if hosts.is_some_and(|hosts| hosts.iter().any(Host::has_timed_out)) {
            (
                EndOutcome::Unknown,
                ExitStatus::Unknown,
                "a step may still be running; run the same command again when the node responds",
            )
        } else if covers_all && lasting.is_empty() {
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
    use ha_failover::operate::EventRecord;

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
    fn a_failed_plan_exits_as_rolled_back_only_if_every_step_was_undone() {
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
