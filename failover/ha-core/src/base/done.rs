//! The result of an action: done, or why not.

use serde::{Deserialize, Serialize};

/// The result of a successful action.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Done {
    /// The system was already in the desired state.
    pub already: bool,
    /// Additional information, e.g. the epoch that was claimed.
    pub note: Option<String>,
    /// The ownership epoch, if the action claimed the store.
    pub epoch: Option<u64>,
    /// What the action had to leave out. The operation is then incomplete.
    pub omitted: Vec<String>,
}

impl Done {
    /// Done by this call.
    #[must_use]
    pub fn now() -> Self {
        Done::default()
    }

    /// Nothing had to be done.
    #[must_use]
    pub fn already() -> Self {
        Done {
            already: true,
            ..Done::default()
        }
    }

    /// Sets the epoch that was claimed, and a note that names it.
    #[must_use]
    pub fn with_epoch(mut self, epoch: u64) -> Self {
        self.epoch = Some(epoch);
        self.note(format!("epoch {epoch}"))
    }

    /// Adds something that was left out.
    #[must_use]
    pub fn without(mut self, what: impl Into<String>) -> Self {
        self.omitted.push(what.into());
        self
    }

    /// Adds additional information.
    #[must_use]
    pub fn note(mut self, text: impl Into<String>) -> Self {
        self.note = Some(text.into());
        self
    }
}

/// The error of a failed action.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[error("{message}")]
#[non_exhaustive]
pub struct Failure {
    /// What may have changed.
    pub kind: FailureKind,
    /// What happened, naming the object.
    pub message: String,
    /// The suggested remedy, if any.
    pub remedy: Option<String>,
}

/// The state after a failed action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum FailureKind {
    /// The action was refused or failed, possibly after a partial change.
    Failed,
    /// A wait timed out. Nothing changed.
    Timeout,
    /// The peer is Primary. Nothing changed.
    PeerPrimary,
    /// The action exceeded its deadline. It may have taken effect, or may still do so.
    Unknown,
    /// A wait was cancelled. Nothing changed.
    Interrupted,
    /// The action is still in progress. The executor polls it until its deadline.
    Pending,
}

impl Failure {
    /// Creates a failure.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Failure {
            kind,
            message: message.into(),
            remedy: None,
        }
    }

    /// Creates the failure of an action that is done, except for these things.
    #[must_use]
    pub fn omitted(what: &[String]) -> Self {
        Failure::new(
            FailureKind::Failed,
            format!("left out: {}", what.join(", ")),
        )
    }

    /// Creates the failure of a cancelled wait.
    #[must_use]
    pub fn interrupted() -> Self {
        Failure::new(FailureKind::Interrupted, "interrupted before it was done")
    }

    /// Adds a suggested remedy.
    #[must_use]
    pub fn remedy(mut self, text: impl Into<String>) -> Self {
        self.remedy = Some(text.into());
        self
    }
}
