//! The result of a call.

use crate::error::Result;

/// The result of a successful change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[must_use = "call `done` if either is right"]
pub enum Outcome {
    /// Something was changed.
    Done,
    /// There was nothing to do.
    AlreadyThere,
}

impl Outcome {
    /// Whether something was changed.
    #[must_use]
    pub fn changed(self) -> bool {
        self == Self::Done
    }

    /// For callers to whom it does not matter whether anything was changed.
    ///
    /// # Errors
    ///
    /// None: functions here block until the kernel has answered, so the outcome
    /// is always known. It returns a `Result` as in the other crates.
    pub fn done(self) -> Result<()> {
        match self {
            Self::Done | Self::AlreadyThere => Ok(()),
        }
    }
}
