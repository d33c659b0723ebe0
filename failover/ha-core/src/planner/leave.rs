//! Plans `stop` and `release`, by which the active node stops serving.
//!
//! The containers stop first, then the store is unmounted, and only then is the node demoted. The
//! peer may promote and mount as soon as it sees the demotion, and a Btrfs that is mounted on two
//! nodes is corrupted.
//!
//! `release` makes its checks before anything stops, so a refusal causes no downtime. The target
//! must be connected and have a complete replica, or it would serve without acknowledged writes.
//!
//! The plans that fail suspended writes or kill the containers have no rollback. Another node may
//! be active by then, and restarting the service here would cause a split brain.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Planner, QUICK_STEP_DEADLINE, REQUESTS_EXCUSING_UNRECORDED_PRIMARY};
use crate::base::finding::{Code, Severity};
use crate::base::human;
use crate::model::action::Action;
use crate::model::evidence::Attestation;
use crate::model::facts::{Before, ContainerState, Disk, Drbd, Role};
use crate::model::plan::{Plan, Step};
use crate::model::request::{Armed, Request};
use crate::placement::{ContainerSpec, Resource, listed};

/// The time allowed for killed processes to exit. A process that waits for its disk exits only when
/// the disk answers.
const KILL_DEADLINE: Duration = Duration::from_secs(60);

impl Plan {
    /// Removes the rollback, for a stop that must not restart anything if it fails.
    pub fn without_undo(mut self) -> Self {
        self.undo.clear();
        self
    }

    /// Plans `stop` and `down` without facts. Every step is attempted, even if earlier steps
    /// failed.
    ///
    /// `running_containers` may name containers outside the placement. `unblock_action` is an
    /// action that ends suspended I/O and kills the containers; it replaces the steps that stop
    /// them.
    pub fn forced_stop(
        resource: &Resource,
        node: &str,
        boot_id: &str,
        running_containers: &BTreeSet<String>,
        unblock_action: Option<Action>,
    ) -> Self {
        let is_placed = |name: &&String| resource.containers.iter().any(|c| c.name == **name);
        let unplaced_containers: Vec<_> = running_containers
            .iter()
            .filter(|n| !is_placed(n))
            .cloned()
            .collect();
        let stop_step = |container: &ContainerSpec, waits_for| {
            let name = container.name.clone();
            let mut step = Step::new(Action::StopContainer { name }, container.stop_within());
            step.waits_for = Some(waits_for);
            step
        };
        let mut steps = Vec::new();
        if let Some(action) = unblock_action {
            steps.push(Step::new(action, KILL_DEADLINE));
        } else {
            // Containers outside the placement stop first, because they may depend on any placed
            // container.
            for name in &unplaced_containers {
                steps.push(stop_step(&ContainerSpec::guest(name), Vec::new()));
            }
            for container in resource.containers.iter().rev() {
                let mut containers_to_stop_first =
                    resource.stops_after(container).unwrap_or_default();
                containers_to_stop_first.extend_from_slice(&unplaced_containers);
                steps.push(stop_step(container, containers_to_stop_first));
            }
        }
        let (target, deadlines) = (resource.mount.clone(), &resource.deadlines);
        steps.extend([
            Step::new(
                Action::Unmount { target },
                deadlines.unmount.saturating_add(KILL_DEADLINE),
            ),
            Step::new(Action::Demote, deadlines.demote),
            Step::new(Action::TakeDown, deadlines.drbd),
            Step::new(Action::RecordReleased, QUICK_STEP_DEADLINE),
        ]);
        for step in &mut steps {
            step.stays = true;
        }
        if !running_containers.is_empty() {
            steps.extend(super::hooks::deactivate_hook_step(resource));
        }
        Plan {
            request: Request::Stop,
            resource: resource.name.clone(),
            node: node.to_owned(),
            boot_id: boot_id.to_owned(),
            evidence: Vec::new(),
            findings: Vec::new(),
            steps,
            undo: Vec::new(),
            lasting: Vec::new(),
            before: Before::default(),
            resumes: None,
        }
    }
}

impl Planner<'_> {
    /// Adds whichever of these steps remain, with their rollback: stop the containers, unmount the
    /// store, demote the node.
    pub(super) fn add_stop_serving_steps(&mut self) {
        self.add_steps_to_stop_containers();
        self.add_steps_to_unmount_and_demote();
    }

    fn add_steps_to_stop_containers(&mut self) {
        let facts = self.facts;
        let resource = self.resource;
        let is_store_mounted = facts.mount.store.is_some();
        // The rollback must also restart the containers that an interrupted run has stopped, so it
        // needs the state from before that run.
        let baseline = self.rollback_baseline.clone();
        for container in resource.containers.iter().rev() {
            let name = container.name.clone();
            let waits_for = resource.stops_after(container);
            let stop_action = Action::StopContainer { name: name.clone() };
            let state = facts.containers.get(&name).and_then(|c| c.state.clone());
            match state {
                Some(ContainerState::Running | ContainerState::Monitored) => {
                    self.add_reversible_step(stop_action, container.stop_within())
                        .waits_for = waits_for;
                    continue;
                }
                Some(ContainerState::Frozen) => self.add_error(
                    Code::ContainerState,
                    format!("container {name}"),
                    "FROZEN: it cannot shut down",
                    "thaw it (lxc-unfreeze) and run the command again",
                ),
                Some(ContainerState::Other(state_name)) => self.add_error(
                    Code::ContainerState,
                    format!("container {name}"),
                    format!("{state_name}: a state change is in progress"),
                    "wait until it has settled and run the command again",
                ),
                _ => {}
            }
            if baseline.running.contains(&name) {
                self.add_rollback(0, &stop_action);
                if is_store_mounted {
                    self.add_downtime_step(Action::VerifyGone { name }, QUICK_STEP_DEADLINE)
                        .waits_for = waits_for;
                }
            }
        }
    }

    fn add_steps_to_unmount_and_demote(&mut self) {
        let (resource, baseline) = (self.resource, self.rollback_baseline.clone());
        let deadlines = &resource.deadlines;
        let is_store_mounted = self.facts.mount.store.is_some();
        let unmount_action = Action::Unmount {
            target: resource.mount.clone(),
        };
        if is_store_mounted {
            self.add_reversible_step(unmount_action, deadlines.unmount);
        } else if baseline.was_mounted {
            self.add_rollback(0, &unmount_action);
        }
        if self.is_primary() {
            self.add_reversible_step(Action::Demote, deadlines.demote);
        } else if baseline.was_primary {
            self.add_rollback(0, &Action::Demote);
        }
    }

    pub(super) fn plan_stop_resource(&mut self) {
        if self.facts.drbd.is_none() && self.facts.mount.store.is_none() {
            // The resource is not configured in the kernel, so nothing runs here. The ledger can
            // still say `serving` if the node failed while it was active.
            if self.facts.ledger.serving {
                self.add_step(Action::RecordReleased, QUICK_STEP_DEADLINE);
            }
            return;
        }
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        self.check_store_has_no_other_users();
        let first_new_finding = self.findings.len();
        self.check_primary_is_recorded_owner(drbd, &REQUESTS_EXCUSING_UNRECORDED_PRIMARY);
        for finding in &mut self.findings[first_new_finding..] {
            // A Primary that is not the recorded owner may still stop: stopping is always safe.
            finding.severity = Severity::Warning;
        }
        if drbd.role != Role::Primary && self.facts.mount.store.is_none() {
            if self.facts.ledger.serving {
                self.add_step(Action::RecordReleased, QUICK_STEP_DEADLINE);
            }
            return;
        }
        self.add_stop_serving_steps();
        self.add_step(Action::RecordReleased, QUICK_STEP_DEADLINE);
    }

    /// Plans `stop --fail-held-writes`, which stops the service even while DRBD has suspended its
    /// writes. A normal stop would hang then, like any other process that accesses the store.
    pub(super) fn plan_stop_failing_held_writes(&mut self, accept: &Attestation) {
        let facts = self.facts;
        let is_store_mounted = facts.mount.store.is_some();
        // A Secondary with a mounted store also counts as having lost quorum, because DRBD may
        // demote a Primary without quorum while the store is still mounted.
        let has_lost_quorum = |d: &Drbd| match d.role {
            Role::Primary => d.lacks_quorum(),
            _ => d.quorum.is_some() && is_store_mounted,
        };
        if facts.drbd.as_ref().is_some_and(has_lost_quorum) {
            self.plan_stop_without_quorum(accept);
            return;
        }
        let name = self.resource_name();
        let peer_names = self.peer_names_text();
        // Writes cannot complete while I/O is suspended for fencing, or without a disk. The disk
        // may have failed, or an interrupted run of this request may have detached it.
        let cannot_write = |d: &Drbd| d.suspended_for_fencing || d.has_lost_its_disks();
        let Some(drbd) = facts
            .drbd
            .as_ref()
            .filter(|d| !d.connected() && cannot_write(d))
        else {
            self.plan_stop_resource();
            if self.downgrade_busy_store_errors() {
                // Something else keeps the store busy, so the unmount may fail. The containers must
                // stay stopped even then, so the plan has no rollback.
                self.rollback_steps.clear();
            }
            return;
        };
        self.check_store_has_no_other_users();
        self.downgrade_busy_store_errors();
        self.add_warning(
            Code::IoSuspended,
            &name,
            "the containers and all other processes that use the store are killed, and the \
             suspended writes fail; these writes were never acknowledged",
            format!(
                "`failover up {name}` rejoins this node afterwards: it keeps the writes \
             acknowledged before it lost {peer_names}, and resyncs later ones from {peer_names}"
            ),
        );
        let deadlines = &self.resource.deadlines;
        if drbd.role == Role::Primary {
            let attestation = accept.clone();
            self.add_downtime_step(
                Action::FailHeldWrites {
                    accepted: attestation,
                },
                KILL_DEADLINE,
            );
        }
        if facts.mount.store.is_some() {
            let mount_point = self.resource.mount.clone();
            self.add_downtime_step(
                Action::Unmount {
                    target: mount_point,
                },
                deadlines.unmount,
            );
        }
        if drbd.role == Role::Primary {
            self.add_downtime_step(Action::Demote, deadlines.demote);
        }
        // The resource is taken down, because after its writes were failed DRBD reconnects it only
        // once it has been brought up anew.
        self.add_step(Action::TakeDown, deadlines.drbd);
        self.add_step(Action::RecordReleased, QUICK_STEP_DEADLINE);
    }

    /// Downgrades to warnings the findings about anything that keeps the store busy, and returns
    /// whether there are any.
    fn downgrade_busy_store_errors(&mut self) -> bool {
        let mut found_busy_store = false;
        for finding in &mut self.findings {
            if matches!(
                finding.code,
                Code::MountHeld
                    | Code::StoreMountedElsewhere
                    | Code::VolumeNotPlaced
                    | Code::ContainerNotPlaced
            ) {
                finding.severity = Severity::Warning;
                finding.replace_remedy(
                    "the containers are stopped regardless; if the store stays \
                 busy, release it and run the command again",
                );
                found_busy_store = true;
            }
        }
        found_busy_store
    }

    /// Plans the stop of a node that has lost quorum. On such a node DRBD blocks all writes, or has
    /// forced the role to Secondary while the store was mounted.
    fn plan_stop_without_quorum(&mut self, accept: &Attestation) {
        let first_new_finding = self.findings.len();
        self.check_store_has_no_other_users();
        for finding in &mut self.findings[first_new_finding..] {
            // Processes and mounts that keep the store busy are only a warning: without quorum,
            // their reads and writes fail anyway.
            finding.severity = Severity::Warning;
        }
        let name = self.resource_name();
        self.add_warning(
            Code::NoQuorum,
            &name,
            "the containers are killed, as in a power failure: DRBD allows no writes without \
             quorum",
            "no acknowledged write is lost; another node may already be active",
        );
        let attestation = accept.clone();
        self.add_downtime_step(
            Action::CutOff {
                accepted: attestation,
            },
            KILL_DEADLINE,
        );
        if self.facts.mount.store.is_some() {
            let mount_point = self.resource.mount.clone();
            self.add_downtime_step(
                Action::Unmount {
                    target: mount_point,
                },
                self.resource.deadlines.unmount,
            );
        }
        self.add_step(Action::RecordReleased, QUICK_STEP_DEADLINE);
    }

    /// Refuses a release unless the peer is waiting to take over. Without a waiting peer, the
    /// service would be down until this node starts it again.
    fn check_peer_waits_to_take_over(&mut self, armed: &Armed, peer: &str) {
        let name = self.resource_name();
        let take_back_delay = human::duration(self.resource.deadlines.take_back);
        let not_waiting_reason = match armed {
            Armed::Yes => return,
            Armed::Alone => {
                self.add_warning(
                    Code::PeerNotArmed,
                    &name,
                    format!("the service stops whether or not {peer} waits to take over"),
                    format!(
                        "if the target does not take over within {take_back_delay}, the service \
                         restarts on this node"
                    ),
                );
                return;
            }
            Armed::No(not_waiting_reason) => not_waiting_reason.as_str(),
            Armed::NotAsked => "it was not asked",
        };
        self.add_error(
            Code::PeerNotArmed,
            &name,
            format!(
                "{peer} is not waiting to take over ({not_waiting_reason}): the service would be down \
             for {take_back_delay}, then restart here"
            ),
            format!(
                "run `failover handover {name}` on {peer} first and wait until it is \
             ready to take over; if it is ready but UDP is blocked, `failover release {name} \
             --alone`"
            ),
        );
    }

    /// Returns the node that is to take the store: `requested_target`, or else the only other node
    /// with a replica. Adds an error and returns `None` if neither identifies a peer.
    fn choose_release_target(&mut self, requested_target: Option<&str>) -> Option<String> {
        let name = self.resource_name();
        let peers = self.other_replica_nodes();
        match (requested_target, &peers[..]) {
            (Some(requested_target), _) if peers.contains(&requested_target) => {
                Some(requested_target.to_owned())
            }
            (Some(requested_target), _) => {
                self.add_error(
                    Code::NodeNotInPlacement,
                    requested_target,
                    format!("it is not a peer with a replica of {name}"),
                    format!("name one of {}", listed(&peers)),
                );
                None
            }
            (None, [only]) => Some((*only).to_owned()),
            (None, _) => {
                self.add_error(
                    Code::PeerNotArmed,
                    &name,
                    format!("none of {} waits to take over", listed(&peers)),
                    format!(
                        "run `failover handover {name}` on one of them first and wait \
                     until it is ready to take over; or name the target node"
                    ),
                );
                None
            }
        }
    }

    pub(super) fn plan_release_to_peer(
        &mut self,
        to: Option<&str>,
        peer_placement: Option<&str>,
        peer_armed: &Armed,
    ) {
        let name = self.resource_name();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        self.check_peer_placement_matches(peer_placement);
        if drbd.role != Role::Primary {
            let is_recorded_owner = self.facts.ledger.owner.as_deref() == Some(&self.facts.node);
            if let Some(active_peer) = drbd.primary_peer() {
                // A peer is already active, so at most this node's ledger remains to be updated.
                if is_recorded_owner || self.facts.ledger.serving {
                    let node = active_peer.to_owned();
                    self.add_step(Action::RecordPeerOwns { node }, QUICK_STEP_DEADLINE);
                } else {
                    self.add_warning(
                        Code::NothingToDo,
                        &name,
                        format!("it is active on {active_peer}, not on this node"),
                        format!("for a switchover, run `failover switch {name}`"),
                    );
                }
                return;
            }
            if !self.has_interrupted_operation("release") {
                self.add_error(
                    Code::NotPrimary,
                    &name,
                    "this node is not active",
                    format!(
                        "nothing to release here; `failover status {name}` shows the active node",
                    ),
                );
                return;
            }
        }
        let Some(peer) = self.choose_release_target(to) else {
            return;
        };
        self.check_connected_to(drbd, &[&peer]);
        // After an interrupted release the service may already be down, so the rerun continues
        // whether or not the peer is waiting.
        if !self.has_interrupted_operation("release") {
            self.check_peer_waits_to_take_over(peer_armed, &peer);
        }
        self.warn_of_changed_placement();
        let connected_target = drbd.peers.get(&peer).filter(|p| p.connected());
        let has_lost_local_disks = connected_target.is_some() && drbd.has_lost_its_disks();
        if has_lost_local_disks && connected_target.is_some_and(|p| p.all_disks(Disk::UpToDate)) {
            self.add_warning(
                Code::DiskNotUpToDate,
                &name,
                format!("the disk is detached: all I/O goes to the disk of {peer}"),
                "proceed with the switchover, then check this disk",
            );
        } else {
            self.check_in_sync_with(drbd, &peer);
        }
        for (container, facts) in &self.facts.containers {
            let planted_link = facts.planted_link.as_ref().filter(|_| facts.running());
            if let Some(problem) =
                (facts.problem.as_ref().or(planted_link)).filter(|_| !facts.kept_stopped)
            {
                self.add_error(
                    Code::ContainerConfig,
                    format!("container {container}"),
                    problem,
                    format!("{peer} could not start it: correct its configuration in the store; nothing has been stopped yet"),
                );
            }
        }
        if drbd.role == Role::Primary {
            self.check_primary_is_recorded_owner(drbd, &REQUESTS_EXCUSING_UNRECORDED_PRIMARY);
            self.check_store_has_no_other_users();
            if let Some(store) = &self.facts.mount.store
                && !store.device_errors.is_empty()
            {
                self.add_warning(
                    Code::StoreErrors,
                    self.resource.mount.display().to_string(),
                    format!(
                        "its device has had errors: {}",
                        store.device_errors.join(", ")
                    ),
                    "local read errors do not affect the peer's disk; proceed with the \
                     switchover, then check this disk",
                );
            }
            if let Some(store) = &self.facts.mount.store
                && store.read_only
            {
                self.add_warning(
                    Code::StoreReadOnly,
                    self.resource.mount.display().to_string(),
                    "mounted read-only, perhaps after I/O errors",
                    "proceed with the switchover, then check the kernel log",
                );
            }
        }
        if drbd.role == Role::Primary && drbd.unconfirmed_by(&peer).is_some() {
            let node = peer.clone();
            self.add_step(Action::ResyncPeer { node }, self.resource.deadlines.sync);
        }
        self.add_steps_to_stop_containers();
        self.add_deactivate_hook_before_handover();
        self.add_steps_to_unmount_and_demote();
        let node = peer.clone();
        self.add_downtime_step(
            Action::AwaitPeerPrimary { node },
            self.resource.deadlines.take_back,
        );
        let node = peer.clone();
        self.add_step(Action::RecordPeerOwns { node }, QUICK_STEP_DEADLINE);
        let fencing_policy = drbd.fencing.as_ref().or(self.facts.conf.fencing.as_ref());
        let fencing_suspends_io =
            fencing_policy.is_some_and(|policy| policy == "resource-and-stonith");
        // The warning about weak fencing does not apply if DRBD's quorum decides the failover,
        // because that mode uses no fencing.
        if !fencing_suspends_io && !self.resource.by_quorum() {
            self.add_warning(
                Code::WeakPromise,
                &name,
                format!(
                    "without fencing resource-and-stonith, writes acknowledged while \
                 disconnected from {peer} exist on one disk only"
                ),
                "`fencing resource-and-stonith` suspends I/O until the peer is fenced",
            );
        }
    }
}
