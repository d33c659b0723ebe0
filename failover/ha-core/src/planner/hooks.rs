//! Adds the placement's hooks to plans.

use super::Planner;
use crate::model::action::Action;
use crate::model::plan::Step;
use crate::placement::Resource;

/// Returns the step that runs the `deactivate` hook, if the placement has that hook.
pub(super) fn deactivate_hook_step(resource: &Resource) -> Option<Step> {
    resource.hooks.deactivate.as_ref()?;
    let mut step = Step::new(Action::DeactivateHook, resource.hooks.step_deadline());
    step.optional = true;
    Some(step)
}

impl Planner<'_> {
    /// Adds the step that runs the `activate` hook, if the placement has that hook. With
    /// `stays_active_after_failure`, the node becomes active even if the hook fails.
    pub(super) fn add_activate_hook(&mut self, stays_active_after_failure: bool) {
        let hooks = &self.resource.hooks;
        if hooks.activate.is_none() {
            return;
        }
        if !self.rollback_baseline.was_mounted {
            // If the store is already mounted, an interrupted run may have called the `activate`
            // hook, so the rollback runs `deactivate` whichever step fails.
            let rollback_from_step = if self.facts.mount.store.is_some() {
                0
            } else {
                self.steps.len()
            };
            self.add_rollback(rollback_from_step, &Action::ActivateHook);
        }
        self.add_downtime_step(Action::ActivateHook, hooks.step_deadline())
            .stays = stays_active_after_failure;
    }

    /// Adds a step that reruns the `activate` hook on the active node, if the hook has failed or
    /// its command has changed.
    pub(super) fn rerun_activate_hook(&mut self, command_changed: bool) {
        let hooks = &self.resource.hooks;
        if hooks.activate.is_some() && (command_changed || self.facts.hook_failure.is_some()) {
            let mut step = Step::new(Action::ActivateHook, hooks.step_deadline());
            step.stays = true;
            self.steps.push(step);
        }
    }

    /// Adds the `deactivate` hook to a switchover. The hook must run before the demotion, because
    /// the target may run its `activate` hook as soon as this node is demoted.
    pub(super) fn add_deactivate_hook_before_handover(&mut self) {
        let rollback_from_step = if self.has_interrupted_operation("release") {
            0
        } else {
            self.steps.len()
        };
        self.add_rollback(rollback_from_step, &Action::DeactivateHook);
        if let Some(mut step) = deactivate_hook_step(self.resource).filter(|_| self.is_primary()) {
            step.in_gap = true;
            self.steps.push(step);
        }
    }

    /// Adds the `deactivate` hook at the end of a stop, so that a hook that hangs on an unreachable
    /// API cannot delay the demotion.
    pub(super) fn add_deactivate_hook_after_stop(&mut self) {
        if self.rollback_baseline.was_primary || self.rollback_baseline.was_mounted {
            self.steps.extend(deactivate_hook_step(self.resource));
        }
    }
}
