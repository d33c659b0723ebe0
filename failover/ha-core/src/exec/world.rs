//! The interface between planning and acting.
//!
//! Everything that changes the system is an [`Action`], so one trait with one main method is enough
//! for the real system, for the simulator and for a recorder. To use the planner in another
//! program, implement [`World`]; executor, journal and tests stay the same.

use std::time::Duration;

use crate::base::error::Result;
use crate::exec::journal::Record;
use crate::model::action::Action;
use crate::model::evidence::FenceEvidence;
use crate::model::facts::Facts;
use crate::model::plan::Plan;

pub(crate) use crate::base::done::{Done, Failure, FailureKind};

/// A node on which a plan runs.
pub trait World {
    /// Gathers all current facts.
    ///
    /// # Errors
    ///
    /// When a necessary fact cannot be read.
    fn facts(&mut self) -> Result<Facts>;

    /// Carries out one action. If it is already done, the result is [`Done::already`].
    ///
    /// `evidence` is for the actions that need it. If the action has not ended at the deadline, the
    /// failure is [`FailureKind::Unknown`]. The time in which it only waits or reads is added, up
    /// to a minute.
    ///
    /// # Errors
    ///
    /// A [`Failure`] that says whether anything may have changed.
    fn perform(
        &mut self,
        action: &Action,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> std::result::Result<Done, Failure>;

    /// Starts an action that runs in parallel with others, or asks for its result. `None`: it is
    /// running; ask again. The world keeps its deadline.
    ///
    /// # Errors
    ///
    /// By default the same as [`World::perform`], for worlds without parallel actions.
    fn perform_beside(
        &mut self,
        action: &Action,
        deadline: Duration,
    ) -> Option<std::result::Result<Done, Failure>> {
        Some(self.perform(action, &[], deadline))
    }

    /// Prepares the plan's steps before the downtime begins. Changes nothing.
    fn make_ready(&mut self, plan: &Plan) {
        let _ = plan;
    }

    /// Waits a little before running actions are asked again.
    fn rest(&self) {
        std::thread::sleep(Duration::from_millis(5));
    }

    /// Appends a record to the journal and flushes it to disk.
    ///
    /// # Errors
    ///
    /// When it cannot be written: then the executor does nothing more.
    fn journal(&mut self, record: &Record) -> Result<()>;

    /// Whether the operation was cancelled. Checked before each step; waiting actions should return
    /// [`Failure::interrupted`].
    fn interrupted(&self) -> bool {
        false
    }

    /// Monotonic time since an arbitrary start.
    fn now(&self) -> Duration;

    /// The wall clock as text, for display.
    fn wall(&self) -> String;
}
