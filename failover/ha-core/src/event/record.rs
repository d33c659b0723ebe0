//! The serialized form of events: the lines of `failover --json` and of the peer protocol.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::plan_record::{GroupRecord, PlanRecord, SwitchRecord};
use crate::base::done::{Done, Failure, FailureKind};
use crate::base::error::Error;
use crate::base::finding::Finding;
use crate::model::action::Action;

/// An event as plain data. It has the same type whichever node or process produced it.
///
/// # Examples
///
/// ```
/// # mod ha_failover { pub use ha_core::event as operate; }
/// use ha_failover::operate::{EndOutcome, EventBody, EventRecord};
///
/// let line = r#"{"event":"end","on":"node1","resource":"r0","outcome":"done","exit":0}"#;
/// let record: EventRecord = serde_json::from_str(line)?;
/// assert!(matches!(record.body, EventBody::End(end) if end.outcome == EndOutcome::Done));
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(
    feature = "schema",
    schemars(
        description = "An event as plain data. It has the same type whichever node or process produced it."
    )
)]
pub struct EventRecord {
    /// The node where it happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// The resource; absent if the event concerns several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The event as text. Only from a peer, the agent or an administrative command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<String>,
    /// Whether the event reports a problem. Only in events from a peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complains: Option<bool>,
    /// What happened.
    #[serde(flatten)]
    pub body: EventBody,
}

impl EventRecord {
    /// Creates a record without a node or resource.
    #[must_use]
    pub fn new(body: EventBody) -> Self {
        EventRecord {
            on: None,
            resource: None,
            line: None,
            complains: None,
            body,
        }
    }

    /// Reads an event of any compatible release. Unknown and malformed events become [`EventBody::Other`].
    #[must_use]
    pub fn parse(value: &Value) -> Self {
        Self::deserialize(value).unwrap_or_else(|_| {
            let Envelope {
                on,
                resource,
                line,
                complains,
            } = Envelope::deserialize(value).unwrap_or_default();
            EventRecord {
                on,
                resource,
                line,
                complains,
                body: EventBody::Other,
            }
        })
    }

    /// The record as a line of `--json` has it.
    pub fn to_json(&self) -> Value {
        serde_json::to_value(self).expect("own types always serialize")
    }
}

/// The fields that stay usable when the body cannot be read.
#[derive(Default, Deserialize)]
struct Envelope {
    on: Option<String>,
    resource: Option<String>,
    line: Option<String>,
    complains: Option<bool>,
}

/// The kinds of event, by the value of the `event` field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "event")]
#[non_exhaustive]
pub enum EventBody {
    /// The plan for one resource on one node.
    Plan {
        /// The plan; absent for `create-container`, which has no steps.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        plan: Option<Box<PlanRecord>>,
        /// The plan as text.
        text: String,
    },
    /// The plan of a switchover.
    Switch {
        /// The plans of both nodes.
        plan: Box<SwitchRecord>,
        /// The plan as text.
        text: String,
    },
    /// The plan for several resources.
    Group {
        /// The plan of each resource.
        plan: Box<GroupRecord>,
        /// The plan as text.
        text: String,
    },
    /// The operation was refused.
    Refused {
        /// The name of the operation.
        request: String,
        /// The reasons.
        findings: Vec<Finding>,
    },
    /// A node was confirmed or attested to be off.
    Evidence {
        /// The node that is off.
        node: String,
        /// How that is known.
        text: String,
        /// The duration of fencing, in milliseconds.
        ms: u64,
    },
    /// A step is about to start.
    Begin(StepRecord),
    /// A step has finished.
    Step(StepResult),
    /// The progress of a resync.
    Sync {
        /// The remaining data, in KiB.
        out_of_sync_kib: u64,
        /// Whether the peer is connected.
        connected: bool,
        /// The recent rate, in KiB/s.
        kib_per_s: Option<u64>,
        /// The remaining time at that rate, in seconds.
        eta_s: Option<u64>,
        /// Milliseconds since the wait began.
        at_ms: u64,
    },
    /// The resource needs no action.
    Stays {
        /// The reason.
        why: String,
    },
    /// The progress of an operation that `failover-agent` carries out.
    Agent {
        /// The agent's state as text.
        text: String,
    },
    /// The operation could not be started or recorded.
    Error {
        /// The error with its causes.
        message: String,
        /// How to fix it.
        remedy: Option<String>,
    },
    /// A signal has cancelled the operation.
    Interrupted {
        /// The signal, such as `SIGINT`.
        signal: String,
        /// What happens next.
        message: String,
    },
    /// The last event of a resource or command.
    End(EndRecord),
    /// An event that this version does not know.
    #[serde(other)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    Other,
}

/// A step of a running plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StepRecord {
    /// The step's number, from 1.
    pub n: usize,
    /// The number of steps in the plan.
    pub of: usize,
    /// The step's stable name, such as `stop-container`.
    pub step: String,
    /// The step as text.
    pub text: String,
    /// The container that the step starts, stops, checks or announces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// Whether the step is part of a rollback.
    pub undo: bool,
    /// The node's wall clock time.
    pub at: String,
    /// Milliseconds since the first step.
    pub at_ms: u64,
}

impl StepRecord {
    pub(super) fn new(
        n: usize,
        of: usize,
        action: &Action,
        undo: bool,
        at: &str,
        at_ms: u64,
    ) -> Self {
        StepRecord {
            n,
            of,
            step: action.name().to_owned(),
            text: action.to_string(),
            container: action.container().map(str::to_owned),
            undo,
            at: at.to_owned(),
            at_ms,
        }
    }
}

/// A finished step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StepResult {
    /// The step.
    #[serde(flatten)]
    pub step: StepRecord,
    /// Its result.
    pub outcome: StepOutcome,
    /// Its duration, in milliseconds.
    pub ms: u64,
    /// Details, or the error message.
    pub note: Option<String>,
}

impl StepResult {
    /// Creates the result of a step that took `ms` milliseconds.
    #[must_use]
    pub fn new(step: StepRecord, outcome: StepOutcome, ms: u64, note: Option<String>) -> Self {
        StepResult {
            step,
            outcome,
            ms,
            note,
        }
    }
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StepOutcome {
    /// The step succeeded.
    Done,
    /// The system was already in the wanted state.
    Already,
    /// The step failed.
    Failed,
    /// The step timed out and may still take effect.
    Unknown,
}

impl StepOutcome {
    /// The outcome of an action, with its note or error message.
    pub(super) fn of(result: &Result<Done, Failure>) -> (Self, Option<&str>) {
        match result {
            Ok(done) if done.already => (Self::Already, done.note.as_deref()),
            Ok(done) => (Self::Done, done.note.as_deref()),
            Err(f) if f.kind == FailureKind::Unknown => (Self::Unknown, Some(&f.message)),
            Err(f) => (Self::Failed, Some(&f.message)),
        }
    }
}

impl fmt::Display for StepOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EndRecord {
    /// The outcome.
    pub outcome: EndOutcome,
    /// The matching exit status.
    pub exit: u8,
    /// The duration, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms: Option<u64>,
    /// The downtime, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_ms: Option<u64>,
    /// The new owner's epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The step that failed.
    #[serde(flatten)]
    pub failure: Option<FailedStep>,
    /// Changes that were not rolled back, as text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lasting: Vec<String>,
}

impl EndRecord {
    /// Creates a result without details.
    #[must_use]
    pub fn new(outcome: EndOutcome, exit: u8) -> Self {
        EndRecord {
            outcome,
            exit,
            ms: None,
            gap_ms: None,
            epoch: None,
            failure: None,
            lasting: Vec::new(),
        }
    }
}

/// The step at which an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FailedStep {
    /// The step that failed.
    pub step: String,
    /// The error.
    pub message: String,
    /// How to fix it.
    pub remedy: Option<String>,
}

impl FailedStep {
    /// Describes the error of the step with this name.
    #[must_use]
    pub fn new(step: &str, error: &Error) -> Self {
        FailedStep {
            step: step.to_owned(),
            message: error.chain(),
            remedy: error.hint().map(str::to_owned),
        }
    }
}

/// The outcome of an operation, without details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EndOutcome {
    /// All steps succeeded.
    Done,
    /// The resource is active, but a container did not start or fails its health check.
    Incomplete,
    /// A step failed, and the operation was rolled back.
    Undone,
    /// A step failed, and the operation was not fully rolled back.
    Failed,
    /// A step timed out and may still take effect.
    Unknown,
    /// A second signal stopped the operation without a rollback.
    Stopped,
    /// The operation was cancelled before its first step.
    Interrupted,
    /// The operation was refused.
    Refused,
    /// The operation could not be started or recorded.
    Error,
}

impl EndOutcome {
    /// The name in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Incomplete => "incomplete",
            Self::Undone => "undone",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
            Self::Stopped => "stopped",
            Self::Interrupted => "interrupted",
            Self::Refused => "refused",
            Self::Error => "error",
        }
    }
}

impl From<&Error> for EventRecord {
    fn from(error: &Error) -> Self {
        Self::new(EventBody::Error {
            message: error.chain(),
            remedy: error.hint().map(str::to_owned),
        })
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
