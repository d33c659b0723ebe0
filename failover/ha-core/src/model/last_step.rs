//! The point at which an operation was interrupted.

/// The last step that an interrupted operation started.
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

const UNDO: &str = "undo ";
const NO_RESULT: &str = "result unknown";

/// Encodes `OpenOperation::last`, e.g. `undo demote (failed)`. Peers exchange this text.
pub(crate) fn encode_last_step(last: &LastStep) -> String {
    let prefix = if last.undo { UNDO } else { "" };
    let outcome = last.outcome.map_or(NO_RESULT, StepOutcome::as_str);
    format!("{prefix}{} ({outcome})", last.step)
}

/// The inverse of [`encode_last_step`].
pub(crate) fn decode_last_step(text: &str) -> LastStep {
    let (step, outcome) = text.split_once(" (").unwrap_or((text, NO_RESULT));
    let outcome = outcome.trim_end_matches(')');
    let undone = step.strip_prefix(UNDO);
    LastStep {
        step: undone.unwrap_or(step).to_owned(),
        undo: undone.is_some(),
        outcome: (outcome != NO_RESULT).then(|| StepOutcome::from_name(outcome)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_step_round_trips_through_its_released_text_form() {
        for (text, undo, outcome) in [
            ("demote (result unknown)", false, None),
            ("demote (unknown)", false, Some(StepOutcome::Unknown)),
            ("undo demote (failed)", true, Some(StepOutcome::Failed)),
        ] {
            let last = LastStep {
                step: "demote".into(),
                undo,
                outcome,
            };
            assert_eq!(decode_last_step(text), last);
            assert_eq!(encode_last_step(&last), text);
        }
    }
}
