//! Deliberate faults in the planner. A test injects each of them, to prove that the simulator's
//! random histories detect it.

use std::cell::Cell;

use crate::base::finding::Code;
use crate::model::plan::{EvidenceNeed, Step, Undo};

thread_local! {
    static INJECTED_FAULT: Cell<Option<Fault>> = const { Cell::new(None) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The planner ignores errors with this code, which should refuse the request.
    Ignores(Code),
    /// The plan omits the steps whose action has this name.
    Omits(&'static str),
    /// The rollback omits the steps whose action has this name.
    DoesNotUndo(&'static str),
    /// The plan requires evidence for only the first of several nodes that must be off.
    RequiresEvidenceForFirstNodeOnly,
}

/// Makes the planner commit `fault` on this thread, until this is called with `None`.
pub(crate) fn inject_planner_fault(fault: Option<Fault>) {
    INJECTED_FAULT.set(fault);
}

/// Whether the fault that a test has injected makes the planner ignore errors with this code.
pub(super) fn is_error_ignored_by_injected_fault(code: Code) -> bool {
    INJECTED_FAULT.get() == Some(Fault::Ignores(code))
}

/// Removes from a finished plan the step, rollback entry or evidence that the seeded fault omits.
pub(super) fn apply_injected_fault(
    steps: &mut Vec<Step>,
    rollback_steps: &mut Vec<Undo>,
    evidence_needs: &mut Vec<EvidenceNeed>,
) {
    match INJECTED_FAULT.get() {
        Some(Fault::Omits(name)) => steps.retain(|s| s.action.name() != name),
        Some(Fault::DoesNotUndo(name)) => rollback_steps.retain(|u| u.action.name() != name),
        Some(Fault::RequiresEvidenceForFirstNodeOnly) => evidence_needs.truncate(1),
        Some(Fault::Ignores(_)) | None => {}
    }
}
