//! Deliberate faults in the planner, which the simulator's random histories
//! must find.

use std::cell::Cell;

use crate::base::finding::Code;
use crate::model::plan::{EvidenceNeed, Step, Undo};

thread_local! {
    static FAULT: Cell<Option<Fault>> = const { Cell::new(None) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A finding that should refuse a request is ignored.
    Ignores(Code),
    /// A step is left out.
    Omits(&'static str),
    /// A rollback step is left out.
    DoesNotUndo(&'static str),
    /// The plan requires evidence for only the first of several nodes that must be off.
    ProvesOne,
}

/// Makes the planner commit `fault` on this thread, until this is called with `None`.
pub(crate) fn inject_planner_fault(fault: Option<Fault>) {
    FAULT.set(fault);
}

/// Whether the fault that a test has injected makes the planner ignore errors with this code.
pub(super) fn fault_ignores_error(code: Code) -> bool {
    FAULT.get() == Some(Fault::Ignores(code))
}

/// Removes from a finished plan the step, rollback entry or evidence that the seeded fault omits.
pub(super) fn apply_fault(
    steps: &mut Vec<Step>,
    undo: &mut Vec<Undo>,
    needs: &mut Vec<EvidenceNeed>,
) {
    match FAULT.get() {
        Some(Fault::Omits(name)) => steps.retain(|s| s.action.name() != name),
        Some(Fault::DoesNotUndo(name)) => undo.retain(|u| u.action.name() != name),
        Some(Fault::ProvesOne) => needs.truncate(1),
        Some(Fault::Ignores(_)) | None => {}
    }
}
