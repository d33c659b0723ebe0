//! Records an operation whose steps are not [`Action`](ha_core::model::action::Action)s.

use std::path::Path;

use serde::Serialize;
use serde_json::Value;

use super::{Entry, Journal, Record};
use ha_core::error::Result;

/// An operation in the journal of a directory that holds no resource's journal.
#[derive(Debug)]
pub struct OperationLog {
    journal: Journal,
    id: String,
}

impl OperationLog {
    /// Records its plan, which must hold no secret. Creates the directory if needed.
    ///
    /// # Errors
    ///
    /// If the journal cannot be written.
    pub fn begin(dir: &Path, plan: &impl Serialize, reason: Option<&str>) -> Result<Self> {
        ha_core::files::make_dirs(dir)?;
        let pid = std::process::id();
        let mut log = OperationLog {
            journal: Journal::in_dir(dir),
            id: format!("{}-{pid}", jiff::Timestamp::now().as_millisecond()),
        };
        let plan = serde_json::to_value(plan).unwrap_or_default();
        log.append(Entry::Begin {
            plan,
            evidence: None,
            reason: reason.map(str::to_owned),
            pid,
        })?;
        Ok(log)
    }

    /// Records an event, if it serializes as a map. A full journal must not stop a rollback, so errors are ignored.
    pub fn event(&mut self, event: &impl Serialize) {
        if let Ok(Value::Object(fields)) = serde_json::to_value(event) {
            let _ = self.append(Entry::Other(fields));
        }
    }

    /// Records its end, likewise.
    pub fn end(mut self, outcome: &str) {
        let _ = self.append(Entry::End {
            outcome: outcome.to_owned(),
        });
    }

    fn append(&mut self, entry: Entry) -> Result<()> {
        self.journal.append(&Record {
            op: self.id.clone(),
            mono_ms: ha_core::clock::since_boot().unwrap_or_default(),
            wall: jiff::Timestamp::now().to_string(),
            entry,
        })
    }
}
