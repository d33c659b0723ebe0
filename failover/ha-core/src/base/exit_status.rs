//! Exit statuses as an enum.

use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use crate::base::exit;

/// An [`exit`] status. It converts to and from `u8`, and is serialized as that number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(from = "u8", into = "u8")]
#[non_exhaustive]
pub enum ExitStatus {
    /// See [`exit::DONE`].
    Done,
    /// See [`exit::ERROR`].
    Error,
    /// See [`exit::USAGE`].
    Usage,
    /// See [`exit::REFUSED`].
    Refused,
    /// See [`exit::UNDONE`].
    RolledBack,
    /// See [`exit::UNKNOWN`].
    Unknown,
    /// See [`exit::INCOMPLETE`].
    Incomplete,
    /// See [`exit::DEGRADED`].
    Degraded,
    /// See [`exit::NOBODY_SERVES`].
    NoActiveNode,
    /// See [`exit::SPLIT_BRAIN`].
    SplitBrain,
    /// See [`exit::CANNOT_TELL`].
    CannotTell,
    /// A status that this release does not define.
    Other(u8),
}

impl From<u8> for ExitStatus {
    fn from(status: u8) -> Self {
        match status {
            exit::DONE => Self::Done,
            exit::ERROR => Self::Error,
            exit::USAGE => Self::Usage,
            exit::REFUSED => Self::Refused,
            exit::UNDONE => Self::RolledBack,
            exit::UNKNOWN => Self::Unknown,
            exit::INCOMPLETE => Self::Incomplete,
            exit::DEGRADED => Self::Degraded,
            exit::NOBODY_SERVES => Self::NoActiveNode,
            exit::SPLIT_BRAIN => Self::SplitBrain,
            exit::CANNOT_TELL => Self::CannotTell,
            other => Self::Other(other),
        }
    }
}

impl From<ExitStatus> for u8 {
    fn from(status: ExitStatus) -> Self {
        match status {
            ExitStatus::Done => exit::DONE,
            ExitStatus::Error => exit::ERROR,
            ExitStatus::Usage => exit::USAGE,
            ExitStatus::Refused => exit::REFUSED,
            ExitStatus::RolledBack => exit::UNDONE,
            ExitStatus::Unknown => exit::UNKNOWN,
            ExitStatus::Incomplete => exit::INCOMPLETE,
            ExitStatus::Degraded => exit::DEGRADED,
            ExitStatus::NoActiveNode => exit::NOBODY_SERVES,
            ExitStatus::SplitBrain => exit::SPLIT_BRAIN,
            ExitStatus::CannotTell => exit::CANNOT_TELL,
            ExitStatus::Other(other) => other,
        }
    }
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> Self {
        u8::from(status).into()
    }
}
