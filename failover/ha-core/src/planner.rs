//! The planner turns the facts of one node and a request into a plan, or into a refusal that lists
//! every reason at once.
//!
//! Planning does no I/O. The real node, the simulator and a dry run therefore get the same plan
//! from the same facts, and a refused request has changed nothing. A check that finds a problem
//! records a finding and usually lets planning continue. Steps may thus be added after an error,
//! but a single finding of severity `Error` discards all of them.
//!
//! A plan is made from the current state, so a rerun after a crash plans only the remaining steps:
//! a stopped container is not stopped again, and a mounted store is not mounted again. The
//! operation journal supplies only what cannot be observed, such as which containers ran before the
//! interrupted operation.
//!
//! A rollback must restore the state before the first of the interrupted runs, not the state that
//! the rerun found. Otherwise a failed rerun of `release` would leave stopped the containers that
//! the first run had stopped. So a step that is already done can still get a rollback entry.

mod adopt;
mod answers;
mod checks;
mod configure;
mod containers;
pub mod group;
mod grow;
mod hooks;
mod leave;
mod resync;
#[cfg(test)]
pub(crate) mod seeded;
mod serve;
mod snapshots;
mod split;
mod takeover;

use std::path::PathBuf;
use std::time::Duration;

use crate::base::finding::{Code, Finding, Refusal, Severity};
use crate::base::remedy::{Advice, Remedy, Subcommand};
use crate::model::action::Action;
use crate::model::facts::{BackingDisk, Before, Drbd, Facts, Role};
use crate::model::plan::{EvidenceNeed, Irreversible, Lasts, Plan, Step, Undo, settle};
use crate::model::request::Request;
use crate::placement::{ContainerSpec, Resource, listed};

/// The deadline for steps that are fast unless the machine is very busy:
/// records, reading state, sending a packet.
const QUICK_STEP_DEADLINE: Duration = Duration::from_secs(60);

/// The requests whose interruption explains why a node is Primary although its ledger does not name
/// it as the owner.
const REQUESTS_EXCUSING_UNRECORDED_PRIMARY: [&str; 6] = [
    "initialize",
    "start",
    "handover",
    "takeover",
    "release",
    "stop",
];

/// Plans a request, or refuses it with every reason at once.
///
/// Pure: the same arguments give the same plan.
///
/// # Errors
///
/// A [`Refusal`] when at least one finding is an error.
pub fn plan(facts: &Facts, resource: &Resource, request: &Request) -> Result<Plan, Refusal> {
    let mut planner = Planner::new(facts, resource, request);
    if planner.check_preconditions(request) && planner.check_not_handed_back(request) {
        if matches!(
            request,
            Request::Start | Request::Handover { .. } | Request::Takeover(_)
        ) {
            planner.replace_missing_usermode_helper();
        }
        match request {
            Request::Prepare => planner.plan_bring_up(true, resource.deadlines.connect),
            Request::Up => planner.plan_bring_up(false, resource.deadlines.connect),
            Request::Boot => planner.plan_bring_up(false, resource.deadlines.boot),
            Request::Partition { erase } => planner.plan_partition(erase.is_some()),
            Request::WipeMetadata { erase } => planner.plan_wipe_metadata(erase.is_some()),
            Request::ResolveSplitBrain {
                victim,
                keep,
                accept,
            } => planner.plan_split_brain_resolution(victim, keep.as_deref(), accept),
            Request::Snapshot { container, name } => planner.plan_snapshot(container, name, false),
            Request::RestoreSnapshot {
                container,
                name,
                into,
            } => planner.plan_snapshot_restore(container, name, into),
            Request::DeleteSnapshot { container, name } => {
                planner.plan_snapshot_deletion(container, name);
            }
            Request::Grow {
                peer_offers,
                wait_sync,
            } => planner.plan_store_growth(*peer_offers, *wait_sync),
            Request::StopContainer { container } => planner.plan_container_stop(container),
            Request::StartContainer { container } => planner.plan_container_start(container),
            Request::Rollback {
                container,
                name,
                keep_as,
            } => planner.plan_rollback_to_snapshot(container, name, keep_as),
            Request::RemoveContainer { container, erase } => {
                planner.plan_container_removal(container, erase)
            }
            Request::Adopt => planner.plan_adopt(),
            Request::HandBack => planner.plan_hand_back(),
            Request::Down => planner.plan_down(),
            Request::Initialize {
                wait_sync,
                zeroed,
                node_size,
            } => planner.plan_initialize(*wait_sync, *zeroed, *node_size),
            Request::Start => planner.plan_start_resource(),
            Request::Stop => planner.plan_stop_resource(),
            Request::StopFailingWrites { accept } => planner.plan_stop_failing_held_writes(accept),
            Request::Release {
                to,
                peer_placement,
                peer_armed,
            } => planner.plan_release_to_peer(to.as_deref(), peer_placement.as_deref(), peer_armed),
            Request::Resync { .. } => planner.plan_resync_from_peer(),
            Request::Reload => planner.plan_config_reload(),
            Request::Restart {
                container,
                if_ended,
                together_with,
            } => planner.plan_container_restart(container, together_with, *if_ended),
            Request::Handover {
                peer_placement,
                power,
                rolls_back,
            } => planner.plan_handover_to_this_node(peer_placement.as_deref(), power, *rolls_back),
            Request::Takeover(takeover) => planner.plan_takeover(takeover),
        }
    }
    if matches!(request, Request::Stop | Request::StopFailingWrites { .. }) {
        planner.add_deactivate_hook_after_stop();
    }
    let resumed_operation_text = facts.open.as_ref().map(|open| {
        format!(
            "{} {} of {}, interrupted after {}",
            open.request,
            open.id,
            open.began,
            open.last.as_deref().unwrap_or("no step")
        )
    });
    let refusal = |findings| Refusal {
        request: request.name().to_owned(),
        resource: resource.name.clone(),
        findings,
    };
    let answer_errors = planner.errors_from_peer_and_host_answers();
    let mut findings = planner.findings;
    if settle(&mut findings) {
        return Err(refusal(findings));
    }
    if !answer_errors.is_empty() {
        return Err(refusal(answer_errors));
    }
    #[cfg(test)]
    seeded::apply_injected_fault(
        &mut planner.steps,
        &mut planner.rollback_steps,
        &mut planner.fence_evidence_needs,
    );
    let mut steps = planner.steps;
    for step in &mut steps {
        step.predicted_ms = facts.timings.get(step.action.name()).copied();
    }
    let mut irreversible_changes = planner.irreversible_changes;
    if planner.rollback_steps.is_empty() && steps.len() > 1 {
        irreversible_changes.retain(|lasts| lasts.what != Irreversible::StepsDone);
        irreversible_changes.push(Lasts {
            what: Irreversible::StepsDone,
            once_begun: 0,
        });
    }
    Ok(Plan {
        request: request.clone(),
        resource: resource.name.clone(),
        node: facts.node.clone(),
        boot_id: facts.boot_id.clone(),
        evidence: planner.fence_evidence_needs,
        findings,
        steps,
        undo: planner.rollback_steps,
        lasting: irreversible_changes,
        before: planner.rollback_baseline,
        resumes: resumed_operation_text,
    })
}

/// Returns the problems that this node would have with the placement of `resource`. It plans
/// whichever of `adopt`, `prepare` and `up` the node needs next, and keeps only the findings.
pub fn placement_findings(facts: &Facts, resource: &Resource) -> Vec<Finding> {
    let is_blank = |disk: &BackingDisk| matches!(disk, BackingDisk::Blank);
    let is_adopted = facts.ledger.owner.is_some() && !facts.ledger.handed_back;
    let has_primary = |d: &Drbd| d.role == Role::Primary || d.primary_peer().is_some();
    let request = match &facts.drbd {
        Some(drbd) if has_primary(drbd) && !is_adopted => Request::Adopt,
        None if facts.disks.values().any(is_blank) => Request::Prepare,
        _ => Request::Up,
    };
    let mut planner = Planner::new(facts, resource, &request);
    if planner.check_preconditions(&request) {
        if request == Request::Adopt {
            planner.plan_adopt();
        } else {
            planner.plan_bring_up(request == Request::Prepare, QUICK_STEP_DEADLINE);
            if resource.has_data(&facts.node) {
                planner.check_service_can_start();
            }
        }
    }
    let mut findings = planner.findings;
    for hazard in facts.hazards(resource) {
        let is_duplicate = |f: &Finding| f.code == hazard.code && f.subject == hazard.subject;
        if !findings.iter().any(is_duplicate) {
            findings.push(hazard);
        }
    }
    findings.extend(crate::model::automatic::check_settings(
        &facts.conf,
        resource,
        &facts.node,
    ));
    // A missing mount point is no problem while the resource is down, because `prepare` and `up`
    // create it. "Nothing to do" is no problem either.
    findings.retain(|f| {
        let will_be_created = f.code == Code::MountPointMissing && facts.drbd.is_none();
        !will_be_created && f.code != Code::NothingToDo
    });
    findings
}

/// Returns the state that a rollback restores. That is the current state, unless `request`
/// continues an interrupted operation: then it is the state before that operation.
fn rollback_baseline(facts: &Facts, request: &str) -> Before {
    if let Some(open) = &facts.open
        && Request::name_carries_on(request, &open.request)
    {
        return open.before.clone();
    }
    Before {
        was_primary: facts.drbd.as_ref().is_some_and(|d| d.role == Role::Primary),
        was_mounted: facts.mount.store.is_some(),
        was_serving: facts.ledger.serving,
        running: facts
            .containers
            .iter()
            .filter(|(_, c)| c.running())
            .map(|(name, _)| name.clone())
            .collect(),
        disconnected: false,
    }
}

/// Collects the findings, steps and rollback of one request on one node.
struct Planner<'a> {
    facts: &'a Facts,
    resource: &'a Resource,
    findings: Vec<Finding>,
    steps: Vec<Step>,
    /// The rollback, in the order in which it runs.
    rollback_steps: Vec<Undo>,
    /// The changes that the rollback does not revert.
    irreversible_changes: Vec<Lasts>,
    /// The nodes that must be proved off before the plan may run.
    fence_evidence_needs: Vec<EvidenceNeed>,
    /// The state that the rollback restores.
    rollback_baseline: Before,
}

impl<'a> Planner<'a> {
    fn new(facts: &'a Facts, resource: &'a Resource, request: &Request) -> Self {
        Planner {
            facts,
            resource,
            findings: Vec::new(),
            steps: Vec::new(),
            rollback_steps: Vec::new(),
            irreversible_changes: Vec::new(),
            fence_evidence_needs: Vec::new(),
            rollback_baseline: rollback_baseline(facts, request.name()),
        }
    }

    /// Adds a finding that refuses the request.
    fn add_error(
        &mut self,
        code: Code,
        subject: impl Into<String>,
        evidence: impl Into<String>,
        remedy: impl Into<Advice>,
    ) {
        #[cfg(test)]
        if seeded::is_error_ignored_by_injected_fault(code) {
            return;
        }
        self.findings.push(Finding::new(
            Severity::Error,
            code,
            subject,
            evidence,
            remedy,
        ));
    }

    /// Adds a finding that is shown with the plan, and does not refuse the request.
    fn add_warning(
        &mut self,
        code: Code,
        subject: impl Into<String>,
        evidence: impl Into<String>,
        remedy: impl Into<Advice>,
    ) {
        self.findings.push(Finding::new(
            Severity::Warning,
            code,
            subject,
            evidence,
            remedy,
        ));
    }

    fn add_findings(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for f in findings {
            match f.severity {
                Severity::Error => self.add_error(f.code, &f.subject, &f.evidence, f.advice()),
                Severity::Warning => self.findings.push(f),
            }
        }
    }

    /// Returns the remedy "run this subcommand for this resource on this node".
    fn remedy_on_this_node(&self, subcommand: Subcommand) -> Remedy {
        subcommand.of(&self.resource.name).on(&self.facts.node)
    }

    fn resource_name(&self) -> String {
        self.resource.name.clone()
    }

    /// The other nodes with a replica, the preferred one first.
    fn other_replica_nodes(&self) -> Vec<&'a str> {
        self.resource.others(&self.facts.node)
    }

    /// Lists the names of the other nodes with a replica, for use in a message.
    fn peer_names_text(&self) -> String {
        listed(&self.other_replica_nodes())
    }

    /// Returns the path of the DRBD device that carries the store.
    fn store_device(&self) -> PathBuf {
        let facts = self.facts;
        let volume = self.resource.volume;
        if let Some(volume) = facts.conf.volumes.get(&volume) {
            return volume.device.clone();
        }
        let device_in_kernel = || facts.drbd.as_ref()?.device(volume);
        let mounted_device = facts.mount.store.as_ref().map(|s| s.source.clone());
        mounted_device.or_else(device_in_kernel).unwrap_or_default()
    }

    fn add_step(&mut self, action: Action, deadline: Duration) {
        // An unreadable ledger must not be overwritten, so steps that only update records are left
        // out. `report_unreadable_facts` reports the ledger.
        if action.only_records() && self.facts.ledger_unseen() {
            return;
        }
        self.steps.push(Step::new(action, deadline));
    }

    /// Adds a step during which the service is down.
    fn add_downtime_step(&mut self, action: Action, deadline: Duration) -> &mut Step {
        let mut step = Step::new(action, deadline);
        step.in_gap = true;
        self.steps.push(step);
        self.steps.last_mut().expect("pushed just now")
    }

    /// Adds a step during which the service is down, and a rollback entry that applies once the
    /// step has started.
    fn add_reversible_step(&mut self, action: Action, deadline: Duration) -> &mut Step {
        self.add_rollback(self.steps.len(), &action);
        self.add_downtime_step(action, deadline)
    }

    /// Adds the inverse of `action`, if it has one, at the front of the rollback, so that later
    /// steps are undone first. The entry applies once the step at index `from_step` has started.
    /// Callers pass 0 for an action that an interrupted run has already performed.
    fn add_rollback(&mut self, from_step: usize, action: &Action) {
        let resource = self.resource;
        let deadlines = &resource.deadlines;
        let find_container = |name: &String| resource.containers.iter().find(|c| c.name == *name);
        let (inverse_action, deadline) = match action {
            Action::StartContainer { name } => (
                Action::StopContainer { name: name.clone() },
                find_container(name).map(ContainerSpec::stop_within),
            ),
            Action::StopContainer { name } => (
                Action::StartContainer { name: name.clone() },
                find_container(name).map(|c| c.start_deadline),
            ),
            Action::Mount { target, .. } => (
                Action::Unmount {
                    target: target.clone(),
                },
                Some(deadlines.unmount),
            ),
            Action::Unmount { target } => (
                Action::Mount {
                    device: self.store_device(),
                    target: target.clone(),
                },
                Some(deadlines.mount),
            ),
            Action::AllowStart { name } => {
                let for_move = (self.facts.containers.get(name)).is_some_and(|it| it.start_pending);
                (
                    Action::KeepStopped {
                        name: name.clone(),
                        for_move,
                    },
                    None,
                )
            }
            Action::PrepareRollback { container, .. } => {
                let container = container.clone();
                (
                    Action::CleanUpRollback { container },
                    Some(snapshots::COPY_DEADLINE),
                )
            }
            Action::ActivateHook if resource.hooks.deactivate.is_some() => {
                (Action::DeactivateHook, Some(resource.hooks.step_deadline()))
            }
            Action::DeactivateHook if resource.hooks.activate.is_some() => {
                (Action::ActivateHook, Some(resource.hooks.step_deadline()))
            }
            Action::Demote => (Action::Promote, Some(deadlines.promote)),
            Action::Promote
            | Action::PromoteQuorate
            | Action::PromoteWithoutQuorum { .. }
            | Action::PromoteFenced { .. }
            | Action::DeclareDataCurrent { .. }
            | Action::PromoteUnfenced { .. } => (Action::Demote, Some(deadlines.demote)),
            _ => return,
        };
        let mut undo = Undo::new(
            from_step,
            inverse_action,
            deadline.unwrap_or(QUICK_STEP_DEADLINE),
        );
        undo.waits_for = match &undo.action {
            Action::StartContainer { name } => {
                find_container(name).and_then(|c| resource.starts_after(c))
            }
            Action::StopContainer { name } => {
                find_container(name).and_then(|c| resource.stops_after(c))
            }
            _ => None,
        };
        self.rollback_steps.insert(0, undo);
    }

    /// Adds `action` at the end of the rollback. The entry applies once the step at index
    /// `from_step` has started.
    fn append_to_rollback(&mut self, from_step: usize, action: Action, deadline: Duration) {
        self.rollback_steps
            .push(Undo::new(from_step, action, deadline));
    }

    /// Declares a change that the rollback cannot revert once the next added step has started.
    fn mark_irreversible(&mut self, change: Irreversible) {
        self.irreversible_changes.push(Lasts {
            what: change,
            once_begun: self.steps.len(),
        });
    }

    /// Whether DRBD's role on this node is Primary. The store need not be mounted.
    fn is_primary(&self) -> bool {
        self.facts
            .drbd
            .as_ref()
            .is_some_and(|d| d.role == Role::Primary)
    }

    /// Whether the operation journal ends in an unfinished operation with this request name.
    fn has_interrupted_operation(&self, request: &str) -> bool {
        self.facts
            .open
            .as_ref()
            .is_some_and(|open| open.request == request)
    }
}

#[cfg(test)]
mod tests;
