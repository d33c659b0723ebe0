//! The result of an operation: [`Outcome`].

use crate::error::{Error, ErrorKind, MODULE, Result};
use crate::model::Text;
use crate::op::Operation;
use std::fmt;

/// The result of an operation that was not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[must_use = "an operation may have an unknown outcome"]
pub enum Outcome {
    /// The kernel carried it out.
    Done,
    /// It was already so; nothing changed.
    AlreadyThere,
    /// The kernel did not answer in time, and may still carry it out. Read the
    /// state before deciding what to do.
    Unknown,
}

impl Outcome {
    /// Turns an unknown outcome into an error, for callers that need a definite
    /// answer.
    ///
    /// An outcome does not know its operation, so the error names none. That of [`Drbd::ensure`](crate::Drbd::ensure) does.
    ///
    /// # Errors
    /// [`ErrorKind::Unknown`] for [`Outcome::Unknown`].
    pub fn done(self) -> Result<()> {
        match self {
            Self::Done | Self::AlreadyThere => Ok(()),
            Self::Unknown => Err(unanswered("change".into(), MODULE.into())),
        }
    }
}

/// The result of `ensure`.
pub(crate) fn has_changed(operation: &Operation, outcome: Result<Outcome>) -> Result<bool> {
    match outcome {
        Ok(Outcome::Done) => Ok(true),
        Ok(Outcome::AlreadyThere) => Ok(false),
        Ok(Outcome::Unknown) => Err(unanswered(operation.name().into(), operation.target())),
        Err(error) if error.kind() == ErrorKind::NotFound && operation.removes() => Ok(false),
        Err(error) => Err(error),
    }
}

pub(crate) fn unanswered(op: String, target: String) -> Error {
    let text = "the kernel did not answer in time; it may still carry it out: read the state \
                before you decide";
    Error::local(op, target, ErrorKind::Unknown, text)
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "done",
            Self::AlreadyThere => "already there",
            Self::Unknown => "unknown",
        })
    }
}

/// An outcome with the texts that the kernel sent.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Report {
    /// Whether the operation was carried out.
    pub outcome: Outcome,
    /// Texts that came with the success.
    pub info: Vec<Text>,
}
