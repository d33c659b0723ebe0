//! The line format of the operation journal.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::model::action::Action;

/// One line of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The operation it belongs to.
    pub op: String,
    /// Monotonic milliseconds of this boot.
    pub mono_ms: u64,
    /// Wall clock of this node.
    pub wall: String,
    /// The recorded values.
    #[serde(flatten)]
    pub entry: Entry,
}

/// The content of a line of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "entry")]
#[non_exhaustive]
#[allow(
    clippy::large_enum_variant,
    reason = "one at a time, written and dropped"
)]
pub enum Entry {
    /// An operation begins.
    Begin {
        /// The whole plan, in its serialized form. Plans of other versions stay readable.
        plan: Value,
        /// The evidence, for a takeover.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        evidence: Option<serde_json::Value>,
        /// The reason given for the operation, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// The process.
        pid: u32,
    },
    /// A step is about to start.
    Intent {
        /// Its number, from 1.
        n: usize,
        /// What is done.
        action: Action,
        /// It is part of the rollback.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        undo: bool,
    },
    /// The result.
    Result {
        /// Its number, from 1.
        n: usize,
        /// `done`, `already`, `failed` or `unknown`.
        outcome: String,
        /// How long it took.
        ms: u64,
        /// The message about it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        /// It is part of the rollback.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        undo: bool,
    },
    /// The operation ends.
    End {
        /// `done`, `undone`, `failed` or `unknown`.
        outcome: String,
    },
    /// Unchanged, from another version of this program.
    #[serde(untagged)]
    Other(Map<String, Value>),
}

/// The name of the request of an operation, as on the command line.
pub(super) fn request(record: &Record) -> Option<&str> {
    match &record.entry {
        // Two requests of one command.
        Entry::Begin { plan, .. } => match plan["request"]["request"].as_str() {
            Some("stop-failing-writes") => Some("stop"),
            name => name,
        },
        _ => None,
    }
}
