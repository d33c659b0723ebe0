//! Passes the progress of a running plan to its observer and its journal.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ha_failover::journal::OperationLog;
use ha_failover::operate::{EndRecord, EventBody, EventRecord};
use ha_failover::{ExitStatus, Result};

use crate::base::error::failed;
use crate::progress::summary::{PlanSummary, Progress};

/// Begins the note of a step that has left something out.
pub const OMISSION: &str = "NOT INCLUDED: ";

/// Lets a running step report its progress.
pub struct Reporter<'a> {
    observer: &'a mut dyn FnMut(&Progress<'_>),
    pub(crate) resource: Option<String>,
    pub(crate) node: Option<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) omitted: Vec<String>,
    started: Instant,
    pub(crate) journal: Option<OperationLog>,
    pub(crate) cancelled: Arc<AtomicBool>,
}

impl fmt::Debug for Reporter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(summary: &PlanSummary, observer: &'a mut dyn FnMut(&Progress<'_>)) -> Self {
        Reporter {
            observer,
            resource: summary.resource.clone(),
            node: None,
            notes: Vec::new(),
            omitted: Vec::new(),
            started: Instant::now(),
            journal: None,
            cancelled: Arc::default(),
        }
    }

    /// Adds a line to the step's result.
    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Names something that the step had to leave out. The operation then ends as incomplete.
    pub fn omit(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.note(format!("{OMISSION}{what}"));
        self.omitted.push(what);
    }

    /// Reports an event at once. Its `line` is the text to print.
    pub fn record(&mut self, mut record: EventRecord) {
        record.on = record.on.or_else(|| self.node.clone());
        record.resource = record.resource.or_else(|| self.resource.clone());
        if let Some(journal) = self
            .journal
            .as_mut()
            .filter(|_| !matches!(record.body, EventBody::Sync { .. }))
        {
            journal.event(&record);
        }
        (self.observer)(&Progress::Event(&record));
    }

    /// Whether the operation is to end. A step that waits should then fail.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::SeqCst)
    }

    pub(crate) fn unless_cancelled(&self) -> Result<()> {
        if self.is_cancelled() {
            Err(failed("interrupted"))
        } else {
            Ok(())
        }
    }

    pub(crate) fn emit(&mut self, body: EventBody, line: String) {
        let mut record = EventRecord::new(body);
        record.line = Some(line);
        self.record(record);
    }

    pub(crate) fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn end(&mut self, mut end: EndRecord, line: String) -> ExitStatus {
        end.ms = Some(self.elapsed_ms());
        let (status, outcome) = (end.exit.into(), end.outcome.as_str());
        if let Some(journal) = self.journal.take() {
            journal.end(outcome);
        }
        self.emit(EventBody::End(end), line);
        status
    }
}
