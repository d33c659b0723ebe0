//! Renders results as text or as JSON lines.

use std::io::{IsTerminal, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ha_admin::Progress;
use ha_failover::operate::{
    EndOutcome, EndRecord, EventBody, EventKind, EventRecord, GroupReport, SupervisorMessage,
};
use ha_failover::{Event, exit};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tools::failpoint::Failpoint;

use crate::brief::Brief;
use crate::cli::{Cli, Command};
use crate::documents::{Document, Line};

#[derive(Debug, Default)]
pub(crate) struct Output {
    json: bool,
    /// `None` if plans and all steps are printed.
    brief: Option<Mutex<Brief>>,
    by_resource: bool,
    by_node: bool,
    failpoint: Option<Failpoint>,
    /// The progress of a resync, on a terminal.
    bar: Option<ProgressBar>,
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        Output {
            json,
            ..Self::default()
        }
    }

    /// The output that the command line asks for. Each event is passed on to its failpoint after printing.
    pub(crate) fn of(cli: &Cli) -> Self {
        let is_detailed = cli.json || cli.verbose || matches!(cli.command, Command::Plan { .. });
        Output {
            brief: (!is_detailed).then(Mutex::default),
            failpoint: cli.die_at.as_deref().map(Failpoint::new),
            ..Self::new(cli.json)
        }
    }

    pub(crate) fn is_brief(&self) -> bool {
        self.brief.is_some()
    }

    fn brief(&self) -> Option<MutexGuard<'_, Brief>> {
        Some(
            self.brief
                .as_ref()?
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Prefixes each line of text with its resource.
    pub(crate) fn by_resource(self) -> Self {
        Output {
            by_resource: true,
            ..self
        }
    }

    /// Prefixes each step with its node.
    pub(crate) fn by_node(self) -> Self {
        Output {
            by_node: true,
            ..self
        }
    }

    /// In JSON mode, prints one line, which must have the form of a [`Document`].
    pub(crate) fn json(&self, document: &impl Serialize) {
        if self.json {
            // `Value` sorts the keys, as all releases have.
            match serde_json::to_value(Line::new(document)) {
                Ok(line) => print(std::io::stdout(), &line.to_string()),
                Err(e) => {
                    tools::complain(&format!("failover: cannot encode the result as JSON: {e}"))
                }
            }
        }
    }

    /// In text mode, prints a line.
    pub(crate) fn say(&self, text: &str) {
        if !self.json {
            print(std::io::stdout(), &node_ops::shown_lines(text).to_string());
        }
    }

    /// In text mode, prints a line to standard error.
    pub(crate) fn complain(&self, text: &str) {
        if !self.json {
            let text = format!("failover: {}", node_ops::shown_lines(text));
            print(std::io::stderr(), &text);
        }
    }

    pub(crate) fn record(&self, record: &EventRecord) {
        self.json(&Document::Event(record));
    }

    pub(crate) fn observer(&mut self) -> impl FnMut(&Event) + Send {
        |event: &Event| self.event(event)
    }

    pub(crate) fn event(&mut self, event: &Event) {
        self.render(event);
        self.pass_over(event);
    }

    /// Prints nothing of an event.
    pub(crate) fn pass_over(&self, event: &Event) {
        if let Some(failpoint) = &self.failpoint {
            failpoint.observe(event);
        }
    }

    /// Prints the progress of an administrative operation.
    pub(crate) fn admin(&self, progress: &Progress<'_>) {
        match (self.brief(), progress) {
            (Some(mut brief), _) => brief.show(progress, self),
            (None, Progress::Plan(summary)) => {
                self.json(&Document::AdminPlan(summary));
                self.say(&progress.to_string());
            }
            (None, Progress::Event(record)) => {
                self.record(record);
                match &record.body {
                    EventBody::Begin(_) => {}
                    EventBody::Refused { .. } | EventBody::End(EndRecord { exit: 1.., .. }) => {
                        self.complain(&progress.to_string())
                    }
                    _ => self.say(&progress.to_string()),
                }
            }
        }
        if let (Some(failpoint), Progress::Event(record)) = (&self.failpoint, progress) {
            failpoint.observe_record(record);
        }
    }

    fn render(&mut self, event: &Event) {
        if self.json {
            // Unlike the record, this keeps the fields of a newer peer.
            return self.json(&event.to_json());
        }
        if self.progress(event) {
            return;
        }
        // A step is printed when it has ended; but an operator waits for the
        // message that a node is ready to take over.
        if event.is_beginning() {
            return;
        }
        let mut text = match self.brief() {
            Some(mut brief) => brief.shorten(event),
            None => event.text(),
        };
        let of = match &event.resource {
            Some(resource) if self.by_resource => Some(resource),
            _ if self.by_node => match &event.what {
                EventKind::Begun { .. } | EventKind::Ended { .. } | EventKind::Relayed(_) => {
                    Some(&event.node)
                }
                _ => None,
            },
            _ => None,
        };
        if let Some(of) = of {
            let lines: Vec<_> = text.lines().map(|l| format!("{of}: {l}")).collect();
            text = lines.join("\n");
        }
        if event.complains() {
            self.complain(&text);
        } else {
            self.say(&text);
        }
    }

    /// Shows the progress of a resync as a bar, if there is a terminal.
    fn progress(&mut self, event: &Event) -> bool {
        let EventKind::Syncing { left_kib, .. } = &event.what else {
            if let Some(bar) = self.bar.take() {
                bar.finish_and_clear();
            }
            return false;
        };
        if !std::io::stderr().is_terminal() {
            return false;
        }
        let bar = self.bar.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("{bar:30} {percent:>3} %  {msg}");
            ProgressBar::new(0).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        });
        // The largest remainder so far counts as the total.
        let total = bar.length().unwrap_or_default().max(*left_kib);
        bar.set_length(total);
        bar.set_position(total - left_kib);
        bar.set_message(event.text());
        true
    }

    /// The last line about several resources.
    pub(crate) fn group(&self, report: &GroupReport) -> u8 {
        self.record(&report.into());
        report.exit()
    }

    /// Prints a fatal error and returns its exit status.
    pub(crate) fn error(&self, error: &ha_failover::Error) -> u8 {
        let (message, remedy) = (error.chain(), error.hint());
        let status = match error.kind() {
            ha_failover::ErrorKind::Usage => exit::USAGE,
            _ => exit::ERROR,
        };
        self.record(&error.into());
        self.record(&EventRecord::new(EventBody::End(EndRecord::new(
            EndOutcome::Error,
            status,
        ))));
        let remedy = remedy.map(|r| format!("\n  {r}")).unwrap_or_default();
        self.complain(&format!("{message}{remedy}"));
        status
    }

    /// Prints a message from the process that supervises the operation.
    pub(crate) fn supervisor(&self, message: &SupervisorMessage) {
        self.record(&message.into());
        match message {
            SupervisorMessage::Interrupted { signal, how, .. } => {
                self.complain(&format!("{signal}: {how}"))
            }
            SupervisorMessage::LeftBehind {
                message, remedy, ..
            } => self.complain(&format!("{message}\n  {remedy}")),
            _ => {}
        }
    }
}

/// A closed terminal or an exited reader must not stop an operation half way.
fn print(mut to: impl Write, text: &str) {
    let _ = writeln!(to, "{text}").and_then(|()| to.flush());
}
