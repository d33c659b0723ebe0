//! Text in operation journals, and in the facts derived from them.

use crate::model::last_step::{LastStep, StepOutcome};

const UNDO: &str = "undo ";
const NO_RESULT: &str = "result unknown";

/// Whether a takeover's reason is the one by which the agent of 0.2 marks a routine start.
pub(crate) fn is_routine_reason(reason: Option<&str>) -> bool {
    reason == Some("failover-agent")
}

/// Encodes `OpenOperation::last`, e.g. `undo demote (failed)`.
pub(crate) fn encode_last_step(last: &LastStep) -> String {
    let prefix = if last.undo { UNDO } else { "" };
    let outcome = last.outcome.map_or(NO_RESULT, StepOutcome::as_str);
    format!("{prefix}{} ({outcome})", last.step)
}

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
