//! The point at which an operation was interrupted.

/// The last step that an interrupted operation started.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastStep {
    /// The step's stable name, e.g. `demote`.
    pub step: String,
    /// Whether the step was part of a rollback.
    pub undo: bool,
    /// The recorded result; `None` if the operation was interrupted during the step.
    pub outcome: Option<StepOutcome>,
}

/// The result of a step, as recorded in the operation journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StepOutcome {
    /// The step succeeded.
    Done,
    /// The system was already in the desired state.
    Already,
    /// The step failed.
    Failed,
    /// The step exceeded its deadline and may still take effect.
    Unknown,
}

impl StepOutcome {
    /// Returns the name used in the journal.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Already => "already",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }

    /// Parses a name from the journal. Names from later releases count as `Unknown`.
    pub(crate) fn from_name(name: &str) -> Self {
        [Self::Done, Self::Already, Self::Failed]
            .into_iter()
            .find(|outcome| outcome.as_str() == name)
            .unwrap_or(Self::Unknown)
    }
}
