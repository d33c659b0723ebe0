//! The default output of an operation: each phase once, then the warnings, the result and the next step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_admin::{PlanSummary, Progress};
use ha_failover::Event;
use ha_failover::operate::{EventBody, EventRecord, StepOutcome, StepRecord};
use indicatif::{ProgressBar, ProgressStyle};

use crate::output::Output;

const CONFIGURE: &str = "update the configuration";

/// The phases that stand for several steps, each with the names of those steps.
const PHASES: [(&str, &[&str]); 8] = [
    (
        CONFIGURE,
        &[
            "exchange-keys",
            "write-files",
            "install-config",
            "reload",
            "reload-agent",
            "commit-config",
            "finish-container",
        ],
    ),
    (
        "set up etcd",
        &["install-etcd", "await-etcd", "settle-etcd", "enroll"],
    ),
    (
        "start the services",
        &["enable-units", "require-running", "restart-statusd", "arm"],
    ),
    (
        "move its snapshots and backups",
        &[
            "mark-started",
            "detach-backups",
            "move-backups",
            "copy-snapshots",
            "read-target",
            "mark-delivered",
        ],
    ),
    ("stop the services", &["disable-units"]),
    ("zero the disks, if that is quick", &["zero-disks"]),
    ("wait until the replicas are in sync", &["wait-sync"]),
    ("wait until the agents have taken control", &["await-agent"]),
];

/// In these steps ssh may ask for a password, which a spinner would overwrite.
const MAY_PROMPT: [&str; 7] = [
    "authorize-key",
    "revoke-key",
    "install-etcd",
    "join-etcd",
    "settle-etcd",
    "remove-etcd",
    "collect",
];

/// What has been printed, and what is kept for the end.
#[derive(Debug, Default)]
pub(crate) struct Brief {
    printed: BTreeSet<String>,
    /// By resource; `None` for an administrative operation.
    warnings: BTreeMap<Option<String>, Vec<String>>,
    next: Option<String>,
    /// Shows the running step and its time, on a terminal.
    spinner: Option<ProgressBar>,
}

fn phase(step: &StepRecord) -> &str {
    let shared = PHASES
        .iter()
        .find(|(_, steps)| steps.contains(&step.step.as_str()));
    shared
        .filter(|_| !step.undo)
        .map_or(&step.text, |(phase, _)| phase)
}

impl Brief {
    /// Prints the progress of an administrative operation.
    pub(crate) fn show(&mut self, progress: &Progress<'_>, output: &Output) {
        match progress {
            Progress::Plan(summary) => self.begin(summary, output),
            Progress::Event(record) => self.follow(record, &progress.to_string(), output),
        }
    }

    fn begin(&mut self, summary: &PlanSummary, output: &Output) {
        for what in &summary.destroys {
            output.say(&format!("DESTROYS {what}"));
        }
        if summary.steps.is_empty() {
            output.say("nothing to do");
        }
        summary
            .findings
            .iter()
            .for_each(|it| self.warn(None, it.to_string()));
        self.next.clone_from(&summary.next);
    }

    fn follow(&mut self, record: &EventRecord, line: &str, output: &Output) {
        let spinner = self.spinner.take();
        if let (EventBody::Sync { .. }, Some(spinner)) = (&record.body, &spinner)
            && !spinner.is_hidden()
        {
            spinner.set_message(line.trim().to_owned());
            self.spinner = Some(spinner.clone());
            return;
        }
        spinner.inspect(ProgressBar::finish_and_clear);
        let node = record.on.as_deref().unwrap_or_default();
        match &record.body {
            EventBody::Begin(step) => {
                let undo = if step.undo { "undo: " } else { "" };
                self.say_once(format!("- {undo}{}", phase(step)), output);
                self.spinner = (!MAY_PROMPT.contains(&step.step.as_str())).then(|| spin(node));
            }
            // The last event explains a failure, and lists what was left out.
            EventBody::Step(result) if result.outcome == StepOutcome::Done => {
                let notes = result.note.iter().flat_map(|it| it.lines());
                for note in notes.filter(|it| !it.starts_with(ha_admin::OMISSION)) {
                    match (result.step.step.as_str(), phase(&result.step)) {
                        ("preflight", _) => self.warn(None, note.to_owned()),
                        (_, CONFIGURE) => self.warn(None, format!("{node}: {note}")),
                        _ => self.say_once(format!("    {node}: {note}"), output),
                    }
                }
            }
            EventBody::Step(_) => {}
            EventBody::Refused { .. } => output.complain(line),
            EventBody::End(end) => {
                let warnings = self.warnings.remove(&None).unwrap_or_default();
                warnings.iter().for_each(|it| output.say(it));
                if end.exit != 0 {
                    return output.complain(line);
                }
                output.say(line);
                self.next
                    .iter()
                    .for_each(|it| output.say(&format!("next: {it}")));
            }
            _ => output.say(line),
        }
    }

    fn say_once(&mut self, line: String, output: &Output) {
        if self.printed.insert(line.clone()) {
            output.say(&line);
        }
    }

    fn warn(&mut self, resource: Option<&String>, text: String) {
        let all = self.warnings.entry(resource.cloned()).or_default();
        if !all.contains(&text) {
            all.push(text);
        }
    }

    /// The text of an event of a resource's operation. Its steps are printed as they end, so a plan shrinks to its title.
    pub(crate) fn shorten(&mut self, event: &Event) -> String {
        let (text, resource) = (event.text(), event.resource.as_ref());
        let plans = match event.record().body {
            EventBody::Plan {
                plan: Some(plan), ..
            } => vec![*plan],
            EventBody::Switch { plan, .. } => {
                Vec::from_iter(plan.give.into_iter().chain([plan.take]))
            }
            EventBody::End(_) => {
                let warnings = self.warnings.remove(&event.resource).unwrap_or_default();
                return [warnings, vec![text]].concat().join("\n");
            }
            _ => return text,
        };
        if plans.iter().all(|plan| plan.steps.is_empty()) {
            return text;
        }
        for finding in plans.iter().flat_map(|plan| &plan.findings) {
            self.warn(resource, finding.to_string());
        }
        let title = text
            .lines()
            .next()
            .unwrap_or_default()
            .trim_start_matches("plan: ");
        let resumed = plans.iter().filter_map(|plan| plan.resumes.as_ref());
        resumed.fold(title.to_owned(), |text, what| {
            format!("{text}\n  resumes: {what}")
        })
    }
}

/// It is hidden unless standard error is a terminal.
fn spin(node: &str) -> ProgressBar {
    let style = ProgressStyle::with_template("  {spinner} {prefix}, {elapsed}  {msg}");
    let style = style
        .unwrap_or_else(|_| ProgressStyle::default_spinner())
        .tick_chars("|/-\\ ");
    let spinner = ProgressBar::new_spinner()
        .with_style(style)
        .with_prefix(node_ops::shown(node).to_string());
    if !spinner.is_hidden() {
        spinner.enable_steady_tick(Duration::from_millis(250));
    }
    spinner
}
