//! The result of an action: done, or why not.

use serde::{Deserialize, Serialize};

/// An action that is done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Done {
    /// It was already so before.
    pub already: bool,
    /// Additional information, e.g. the epoch that was claimed.
    pub note: Option<String>,
    /// The ownership epoch, if the action claimed the store.
    pub epoch: Option<u64>,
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
        self.note(crate::compat::text::epoch::note(epoch))
    }

    /// Adds additional information.
    #[must_use]
    pub fn note(mut self, text: impl Into<String>) -> Self {
        self.note = Some(text.into());
        self
    }
}

/// Why an action was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[error("{message}")]
#[non_exhaustive]
pub struct Failure {
    /// What may have changed.
    pub kind: FailureKind,
    /// What happened, naming the object.
    pub message: String,
    /// What to do about it, if known.
    pub remedy: Option<String>,
}

/// The state after a failed action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum FailureKind {
    /// It was refused or failed: what it should change is unchanged or half
    /// changed.
    Failed,
    /// What it waited for did not happen. Nothing changed.
    Timeout,
    /// The peer is Primary. Nothing changed.
    PeerPrimary,
    /// It exceeded its deadline: it may have happened, or may still happen.
    Unknown,
    /// It was only waiting, and the operation was asked to end. Nothing
    /// changed.
    Interrupted,
    /// Not finished: ask again. For worlds that must not block; the executor
    /// keeps the deadline.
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

    /// The end of a wait because the operation was asked to end.
    #[must_use]
    pub fn interrupted() -> Self {
        Failure::new(FailureKind::Interrupted, "interrupted before it was done")
    }

    /// Adds what to do about it.
    #[must_use]
    pub fn remedy(mut self, text: impl Into<String>) -> Self {
        self.remedy = Some(text.into());
        self
    }
}
