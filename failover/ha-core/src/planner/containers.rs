//! Plans operations on one container. The other containers keep running, even those that depend on
//! it.
//!
//! A rollback to a snapshot prepares its copy, stops the container, and saves its present state as
//! a new snapshot, so that the operator can return to it. A container is removed only if it is neither
//! running nor in the placement.

use super::snapshots::{COPY_DEADLINE, SUBVOLUME_DEADLINE};
use super::{Planner, QUICK_STEP_DEADLINE, REQUESTS_EXCUSING_UNRECORDED_PRIMARY};
use crate::base::finding::Code;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::action::Action;
use crate::model::evidence::Attestation;
use crate::model::facts::ContainerFacts;
use crate::model::plan::Irreversible;
use crate::placement::{ContainerSpec, listed};

impl<'a> Planner<'a> {
    pub(super) fn plan_container_restart(
        &mut self,
        first: &str,
        others: &[String],
        only_if_ended: bool,
    ) {
        let mut names = Vec::from_iter(others.iter().map(String::as_str).chain([first]));
        names.retain(|name| self.prepare_restart(name, only_if_ended));
        let resource = self.resource;
        let specs = (resource.containers.iter()).filter(|it| names.contains(&it.name.as_str()));
        let is_joint = names.len() > 1;
        for spec in specs.clone().rev() {
            let first_step = self.steps.len();
            self.add_container_stop(spec);
            self.order_steps_from(first_step, resource.stops_after(spec).filter(|_| is_joint));
        }
        for spec in specs {
            let first_step = self.steps.len();
            self.add_container_start(spec, !only_if_ended);
            self.order_steps_from(first_step, resource.starts_after(spec).filter(|_| is_joint));
        }
    }

    /// Makes the steps from `first_step` on wait only for those of the containers `waits_for`.
    fn order_steps_from(&mut self, first_step: usize, waits_for: Option<Vec<String>>) {
        for step in self.steps.iter_mut().skip(first_step) {
            step.waits_for.clone_from(&waits_for);
        }
    }

    /// Checks a container, and returns whether it is to be restarted.
    fn prepare_restart(&mut self, container: &str, only_if_ended: bool) -> bool {
        let Some(spec) = self.require_container_on_active_node(container) else {
            return false;
        };
        if only_if_ended
            && (self.container_is_running(container) || self.is_kept_stopped(container))
        {
            return false;
        }
        if let Some(refusal) = self.facts.retired_original(container) {
            self.findings.push(refusal);
        } else if self.is_kept_stopped(container) {
            self.add_error(
                Code::ContainerState,
                format!("container {container}"),
                "it is kept stopped",
                advice!(
                    "{} starts it",
                    self.remedy_on_this_node(Run::StartContainer)
                        .with(container)
                ),
            );
        }
        self.refuse_planted_link(container);
        // A failed restart should leave the container running even if it was already down, so the
        // rollback starts it (the inverse of a stop). That is not needed with `only_if_ended`,
        // whose caller is a cluster manager that retries by itself.
        if !self.container_is_running(container) && !only_if_ended {
            self.add_rollback(
                0,
                &Action::StopContainer {
                    name: spec.name.clone(),
                },
            );
        }
        true
    }

    pub(super) fn plan_container_stop(&mut self, container: &str) {
        let Some(spec) = self.require_container_on_active_node(container) else {
            return;
        };
        for other in &self.resource.containers {
            if other.after.contains(&spec.name) && !self.is_kept_stopped(&other.name) {
                self.add_warning(
                    Code::ContainerState,
                    format!("container {}", other.name),
                    format!("it starts after {container}, and will run without it"),
                    "stop it too if its health check would fail",
                );
            }
        }
        let name = spec.name.clone();
        // The operator's stop replaces that of a move, which would start the container again.
        let facts = self.facts.containers.get(container);
        let awaits_start = facts.is_some_and(|it| it.start_pending && !it.running());
        if !self.is_kept_stopped(container) || awaits_start {
            self.add_step(
                Action::KeepStopped {
                    name: name.clone(),
                    for_move: false,
                },
                QUICK_STEP_DEADLINE,
            );
        }
        if self.container_is_running(container) {
            self.add_step(Action::StopContainer { name }, spec.stop_within());
        }
    }

    pub(super) fn plan_container_start(&mut self, container: &str) {
        let Some(spec) = self.require_container_on_active_node(container) else {
            return;
        };
        self.findings.extend(self.facts.retired_original(container));
        let name = spec.name.clone();
        let allow_start_action = Action::AllowStart { name: name.clone() };
        if self.is_kept_stopped(container) {
            self.add_step(allow_start_action.clone(), QUICK_STEP_DEADLINE);
        }
        if self.container_is_running(container) {
            return;
        }
        // The container's configuration may never have been checked, because other operations skip
        // a container that is kept stopped. So it is checked before this start.
        if let Some(problem) = self
            .facts
            .containers
            .get(container)
            .and_then(|it| it.problem.as_ref())
        {
            let remedy = "correct its configuration in the store";
            self.add_error(
                Code::ContainerConfig,
                format!("container {container}"),
                problem,
                remedy,
            );
        }
        self.refuse_planted_link(container);
        if self.is_kept_stopped(container) {
            self.add_rollback(0, &allow_start_action);
        }
        self.add_rollback(0, &Action::StartContainer { name });
        self.add_container_start(spec, true);
        self.steps.iter_mut().for_each(|step| step.in_gap = false);
    }

    pub(super) fn plan_rollback_to_snapshot(&mut self, container: &str, name: &str, keep_as: &str) {
        let Some(spec) = self.require_container_on_active_node(container) else {
            return;
        };
        self.require_complete_snapshot(container, name);
        self.findings.extend(self.facts.retired_original(container));
        self.findings.extend(self.facts.data_in_use(container));
        // The container's present state is saved as a snapshot under the first unused name of
        // `keep_as`, `keep_as-2` and so on. An interrupted run's snapshot is not reused, because
        // the container may have run since.
        let numbered_names = (2..).map(|number| format!("{keep_as}-{number}"));
        let mut candidate_names = std::iter::once(keep_as.to_owned()).chain(numbered_names);
        let unused_name =
            candidate_names.find(|name| self.find_snapshot(container, name).is_none());
        let restarts_container = !self.is_kept_stopped(container);
        let prepare = Action::PrepareRollback {
            container: container.to_owned(),
            name: name.to_owned(),
        };
        self.add_rollback(0, &prepare);
        self.add_step(prepare, COPY_DEADLINE);
        let first_step_of_outage = self.steps.len();
        if restarts_container && !self.container_is_running(container) {
            self.add_rollback(
                0,
                &Action::StopContainer {
                    name: spec.name.clone(),
                },
            );
        }
        self.add_container_stop(spec);
        self.plan_snapshot(container, &unused_name.unwrap_or_default(), true);
        self.mark_irreversible(Irreversible::StepsDone);
        self.add_step(
            Action::RollBack {
                container: container.to_owned(),
                name: name.to_owned(),
            },
            SUBVOLUME_DEADLINE,
        );
        let first_step_after_restore = self.steps.len();
        if restarts_container {
            self.add_container_start(spec, true);
        }
        let outage = first_step_of_outage..self.steps.len();
        self.add_step(
            Action::CleanUpRollback {
                container: container.to_owned(),
            },
            COPY_DEADLINE,
        );
        for (index, step) in self.steps.iter_mut().enumerate() {
            step.in_gap = restarts_container && outage.contains(&index);
            step.stays = index >= first_step_after_restore && !step.optional;
        }
    }

    pub(super) fn plan_container_removal(&mut self, container: &str, erase: &Attestation) {
        self.check_name_is_valid(container);
        if self.require_drbd_up().is_none() || !self.require_mounted_store() {
            return;
        }
        let facts = self.facts;
        if facts.containers.contains_key(container)
            || facts.unplaced_containers.iter().any(|c| c == container)
        {
            self.add_error(
                Code::ContainerState,
                format!("container {container}"),
                "it is running or still in the placement",
                "stop it and remove it from the placement first",
            );
        }
        self.findings.extend(facts.data_in_use(container));
        let (name, accepted) = (container.to_owned(), erase.clone());
        self.add_step(
            Action::DeleteContainer { name, accepted },
            SUBVOLUME_DEADLINE,
        );
        for snapshot in facts.snapshots.get(container).into_iter().flatten() {
            self.add_step(
                Action::DeleteSnapshot {
                    container: container.to_owned(),
                    name: snapshot.name.clone(),
                },
                SUBVOLUME_DEADLINE,
            );
        }
    }

    fn refuse_planted_link(&mut self, container: &str) {
        let facts = self.facts.containers.get(container);
        if let Some(problem) = facts.and_then(|it| it.planted_link.as_ref()) {
            let subject = format!("container {container}");
            self.add_error(
                Code::ContainerConfig,
                subject,
                problem,
                "it cannot start until then",
            );
        }
    }

    pub(super) fn is_kept_stopped(&self, container: &str) -> bool {
        self.facts
            .containers
            .get(container)
            .is_some_and(|c| c.kept_stopped)
    }

    fn container_is_running(&self, container: &str) -> bool {
        self.facts
            .containers
            .get(container)
            .is_some_and(ContainerFacts::running)
    }

    /// Returns the container's entry in the placement, after checking that this node is active and
    /// that the container is not frozen. Adds an error if it returns `None`.
    fn require_container_on_active_node(&mut self, container: &str) -> Option<&'a ContainerSpec> {
        let drbd = self.require_drbd_up()?;
        if !self.require_mounted_store() {
            return None;
        }
        self.check_primary_is_recorded_owner(drbd, &REQUESTS_EXCUSING_UNRECORDED_PRIMARY);
        let resource = self.resource;
        let spec = resource.containers.iter().find(|c| c.name == container);
        if spec.is_none() {
            let placed_names: Vec<_> = resource.containers.iter().map(|c| &c.name).collect();
            self.add_error(
                Code::ContainerMissing,
                format!("container {container}"),
                format!("the placement of {} has no such container", resource.name),
                match placed_names.is_empty() {
                    true => "it has none".to_owned(),
                    false => format!("it has {}", listed(&placed_names)),
                },
            );
        }
        spec.filter(|_| !self.report_if_container_frozen(container, false))
    }

    /// Adds a step that stops the container, or that verifies that its processes are gone if it
    /// does not run.
    fn add_container_stop(&mut self, spec: &ContainerSpec) {
        let name = spec.name.clone();
        if self.container_is_running(&name) {
            self.add_reversible_step(Action::StopContainer { name }, spec.stop_within());
        } else {
            self.add_downtime_step(Action::VerifyGone { name }, QUICK_STEP_DEADLINE);
        }
    }

    /// Adds the steps that start the container, announce its addresses and, with `check_health`,
    /// wait until it is ready.
    fn add_container_start(&mut self, spec: &ContainerSpec, check_health: bool) {
        let name = || spec.name.clone();
        self.add_downtime_step(Action::StartContainer { name: name() }, spec.start_deadline);
        if !spec.addresses.is_empty() {
            self.add_downtime_step(Action::Announce { name: name() }, QUICK_STEP_DEADLINE)
                .optional = true;
        }
        if spec.ready.is_some() && check_health {
            self.add_downtime_step(Action::AwaitReady { name: name() }, spec.start_deadline);
        }
    }
}
