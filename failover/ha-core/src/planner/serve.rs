//! Plans `start` and `handover` on the node that becomes active, and the steps that they share with
//! a takeover.
//!
//! Neither request powers a node off, so each must know that no other node can be writing. `start`
//! promotes only while the peers are connected and none is Primary, or if this replica is ahead and
//! its peer is off or outdated. A node that rebooted alone is otherwise refused: its disk can look
//! current although a peer has taken over since. `handover` waits until the source is Secondary. It
//! also requires that every unreachable replica is off, or is excluded by DRBD's quorum.
//!
//! The store is verified and claimed before any container starts. Otherwise containers could write
//! to the wrong file system, or in an epoch that no record names.

use std::collections::BTreeMap;

use super::{Planner, QUICK_STEP_DEADLINE, REQUESTS_EXCUSING_UNRECORDED_PRIMARY};
use crate::base::finding::Code;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::action::Action;
use crate::model::evidence::Power;
use crate::model::facts::{ContainerState, Disk, Drbd, Role};
use crate::model::plan::{EvidenceNeed, Irreversible};
use crate::model::replica::Standing;
use crate::placement::{StartFailed, does_not_answer, listed};

impl Planner<'_> {
    /// Adds whichever of these steps remain, with their rollback: promote by `promote_action`,
    /// mount, verify and claim the store, start the containers.
    ///
    /// `can_fail_back` says whether another node can serve if a container does not start here.
    /// Unless the placement decides otherwise, a failed start is rolled back only in that case.
    pub(super) fn add_start_serving_steps(
        &mut self,
        promote_action: Option<Action>,
        is_takeover: bool,
        can_fail_back: bool,
    ) {
        let stays_active_after_failure = match self.resource.start_failed {
            Some(StartFailed::Stay) => true,
            Some(StartFailed::Undo) => false,
            None => !can_fail_back,
        };
        let facts = self.facts;
        let resource = self.resource;
        let deadlines = &resource.deadlines;
        // The rollback also undoes the steps of an interrupted earlier run, but keeps what was in
        // place before that run.
        let baseline = self.rollback_baseline.clone();
        if let Some(action) = promote_action {
            self.add_reversible_step(action, deadlines.promote);
        } else if !baseline.was_primary {
            self.add_rollback(0, &Action::Promote);
        }
        let mount_action = Action::Mount {
            device: self.store_device(),
            target: resource.mount.clone(),
        };
        if facts.mount.store.is_none() {
            self.add_reversible_step(mount_action, deadlines.mount);
        } else if !baseline.was_mounted {
            self.add_rollback(0, &mount_action);
        }
        self.add_downtime_step(Action::VerifyStore, QUICK_STEP_DEADLINE);
        self.add_downtime_step(Action::CheckContainers, QUICK_STEP_DEADLINE)
            .stays = stays_active_after_failure;
        let claim_step_index = self.steps.len();
        self.mark_irreversible(Irreversible::Epoch);
        self.add_downtime_step(
            Action::Claim {
                takeover: is_takeover,
            },
            QUICK_STEP_DEADLINE,
        );
        self.add_activate_hook(stays_active_after_failure);
        for container in &resource.containers {
            // A container that is marked as kept stopped gets no steps. The mark cannot be read
            // while the store is unmounted, so the steps are then planned anyway, and check the
            // mark when they run.
            if self.is_kept_stopped(&container.name) {
                continue;
            }
            let name = container.name.clone();
            let waits_for = resource.starts_after(container);
            let start_action = Action::StartContainer { name: name.clone() };
            let is_running = facts
                .containers
                .get(&name)
                .is_some_and(crate::model::facts::ContainerFacts::running);
            if is_running {
                if !baseline.running.contains(&name) {
                    self.add_rollback(0, &start_action);
                }
            } else if self.report_if_container_frozen(&name, is_takeover) {
                continue;
            } else {
                let step = self.add_reversible_step(start_action, container.start_deadline);
                step.stays = stays_active_after_failure;
                step.waits_for.clone_from(&waits_for);
                // The addresses are announced before the health check, which may come from another
                // host.
                if !container.addresses.is_empty() {
                    let step = self.add_downtime_step(
                        Action::Announce { name: name.clone() },
                        QUICK_STEP_DEADLINE,
                    );
                    step.optional = true;
                    step.waits_for.clone_from(&waits_for);
                }
            }
            if container.ready.is_some() {
                let await_ready_action = Action::AwaitReady { name: name.clone() };
                let step = self.add_downtime_step(await_ready_action, container.start_deadline);
                step.stays = stays_active_after_failure;
                step.waits_for.clone_from(&waits_for);
            }
            if !is_running && !container.start_delay.is_zero() && resource.is_awaited(container) {
                let deadline = container.start_delay.saturating_add(QUICK_STEP_DEADLINE);
                let step = self.add_downtime_step(Action::AwaitStartDelay { name }, deadline);
                step.optional = true;
                step.waits_for = waits_for;
            }
        }
        let rollback_demotes = self
            .rollback_steps
            .iter()
            .any(|u| u.action == Action::Demote);
        // The rollback ends by recording in the ledger that this node no longer serves, unless the
        // node was already serving before and stays Primary.
        if rollback_demotes || !baseline.was_serving {
            let boot_id_of_claim = facts.ledger.claimed_in.as_deref();
            let already_claimed = facts.ledger.serving && boot_id_of_claim == Some(&facts.boot_id);
            let rollback_from_step = if already_claimed { 0 } else { claim_step_index };
            self.append_to_rollback(
                rollback_from_step,
                Action::RecordReleased,
                QUICK_STEP_DEADLINE,
            );
        }
    }

    /// Reports a frozen container, and returns whether `name` is frozen. A start does not thaw it.
    /// In a takeover this is only a warning, so that the other containers still start.
    pub(super) fn report_if_container_frozen(&mut self, name: &str, is_takeover: bool) -> bool {
        let facts = self.facts;
        let container = facts.containers.get(name);
        if container.is_none_or(|c| c.state != Some(ContainerState::Frozen)) {
            return false;
        }
        let subject = format!("container {name}");
        let message = "FROZEN: a start does not thaw it";
        let remedy = format!(
            "thaw it: `lxc-unfreeze -P {} -n {name}`",
            self.resource.lxcpath.display()
        );
        if is_takeover {
            self.add_warning(Code::ContainerState, subject, message, remedy);
        } else {
            self.add_error(Code::ContainerState, subject, message, remedy);
        }
        true
    }

    pub(super) fn plan_start_resource(&mut self) {
        let name = self.resource_name();
        let facts = self.facts;
        let ledger = &facts.ledger;
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        if let Some(peer) = drbd.primary_peer() {
            self.add_error(
                Code::PeerPrimary,
                &name,
                format!("{peer} is Primary and active"),
                advice!(
                    "{} moves it here",
                    self.remedy_on_this_node(Run::Switch)
                        .with("--to")
                        .with(&facts.node)
                ),
            );
            return;
        }
        let mut promote_action = Action::Promote;
        if drbd.role != Role::Primary {
            let owning_peer = ledger.owner.as_deref().filter(|o| *o != facts.node);
            if let Some(owning_peer) = owning_peer {
                self.add_error(
                    Code::OwnedByPeer,
                    &name,
                    format!("{owning_peer} owns it since epoch {}", ledger.epoch),
                    advice!(
                        "start it there, or switch over with {}",
                        self.remedy_on_this_node(Run::Switch)
                            .with("--to")
                            .with(&facts.node)
                    ),
                );
            }
            if drbd.connected() {
                self.check_local_data_newest(drbd);
            } else if let Some(promotion_without_peer) = self.promotion_without_peer() {
                promote_action = promotion_without_peer;
            } else if drbd.given_up() || facts.split_brain.is_some() {
                self.check_all_connected(drbd);
            } else {
                self.refuse_start_without_peers(drbd);
            }
        } else {
            self.check_primary_is_recorded_owner(drbd, &REQUESTS_EXCUSING_UNRECORDED_PRIMARY);
        }
        self.check_service_can_start();
        // An interrupted demotion may have made the store's volume Secondary and left another
        // volume Primary. The resource's role is then still Primary, so the promotion is repeated.
        let may_be_partly_primary = drbd.volumes.len() > 1 && facts.mount.store.is_none();
        let needs_promotion = drbd.role != Role::Primary || may_be_partly_primary;
        let starts_new_epoch = promote_action != Action::Promote;
        self.add_start_serving_steps(
            needs_promotion.then_some(promote_action),
            starts_new_epoch,
            false,
        );
        // If some containers already run, starting the rest does not count as downtime.
        if !self.rollback_baseline.running.is_empty() {
            self.steps.iter_mut().for_each(|step| step.in_gap = false);
        }
    }

    /// Returns the promotion by which a replica that is ahead starts while its peer is off or
    /// outdated, or `None` if it may not start alone. A `start` never powers a node off.
    fn promotion_without_peer(&mut self) -> Option<Action> {
        let (facts, peer) = (self.facts, self.peer_names_text());
        let Standing::Ahead { epoch } = facts.replica().standing else {
            return None;
        };
        let promote_action = if facts.answers.off.contains(&peer) {
            let status_command = self.resource.fence.status_command(&peer);
            self.fence_evidence_needs.push(EvidenceNeed {
                node: peer.clone(),
                from: status_command.map_or("the fence device".into(), |it| format!("`{it}`")),
                bystander: true,
            });
            let powered_off_nodes = vec![peer.clone()];
            Action::PromoteFenced {
                off: powered_off_nodes,
            }
        } else {
            facts.refused_as_source.then_some(Action::Promote)?
        };
        self.warn_replica_is_ahead(&peer, epoch);
        Some(promote_action)
    }

    /// Refuses a start because some peers are unreachable and may have taken over.
    fn refuse_start_without_peers(&mut self, drbd: &Drbd) {
        let name = self.resource_name();
        let ledger = &self.facts.ledger;
        let disconnected_nodes = drbd.apart();
        let no_answer_text = does_not_answer(&disconnected_nodes);
        let (peer_names, is_single_peer) =
            (listed(&disconnected_nodes), disconnected_nodes.len() < 2);
        let peer_pronoun = if is_single_peer { "it" } else { "one of them" };
        let evidence = if ledger.serving {
            format!(
                "this node was active in epoch {} when it failed, and {no_answer_text}: {peer_pronoun} may have \
                 taken over since, and this data may be outdated",
                ledger.epoch
            )
        } else {
            format!(
                "{no_answer_text}, so it is not known whether {peer_pronoun} took over since epoch {}",
                ledger.epoch
            )
        };
        let is_off_text = if is_single_peer { "is off" } else { "are off" };
        self.add_error(
            Code::AskThePeer,
            &name,
            evidence,
            advice!(
                "restore {peer_names} or the link and run {}; if {peer_names} {is_off_text} permanently, use `failover takeover {name}`",
                self.remedy_on_this_node(Run::Up)
            ),
        );
    }

    /// Returns the node that hands the store over: the Primary that DRBD shows, or else the owner
    /// in this node's ledger, or else the preferred peer.
    fn handover_source(&self, drbd: &Drbd) -> String {
        let peers = self.other_replica_nodes();
        let owner = self.facts.ledger.owner.as_deref();
        let recorded_owner = || owner.filter(|o| peers.contains(o));
        let preferred_peer = || peers.first().copied();
        let source = drbd
            .primary_peer()
            .or_else(recorded_owner)
            .or_else(preferred_peer);
        source.unwrap_or_default().to_owned()
    }

    pub(super) fn plan_handover_to_this_node(
        &mut self,
        peer_placement: Option<&str>,
        power: &BTreeMap<String, Power>,
        rolls_back: bool,
    ) {
        let name = self.resource_name();
        self.check_peer_placement_matches(peer_placement);
        self.check_service_can_start();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        if drbd.role == Role::Primary {
            self.check_primary_is_recorded_owner(drbd, &["handover", "takeover"]);
            if self.facts.ledger.owner.as_deref() == Some(&self.facts.node)
                && !self.has_interrupted_operation("handover")
            {
                self.add_warning(
                    Code::NothingToDo,
                    &name,
                    "this node is already active",
                    format!("`failover start {name}` starts any stopped containers"),
                );
                return;
            }
            self.add_start_serving_steps(None, false, !rolls_back);
            return;
        }
        let source_node = self.handover_source(drbd);
        self.check_connected_to(drbd, &[&source_node]);
        let connected_source = drbd.peers.get(&source_node).filter(|p| p.connected());
        let source_is_diskless = connected_source.is_some_and(|p| p.has_lost_its_disks());
        if source_is_diskless && drbd.all_disks(Disk::UpToDate) {
            self.add_warning(
                Code::PeerDiskNotUpToDate,
                &name,
                format!("the disk of {source_node} is detached: there is no redundancy"),
                format!("proceed with the switchover, then check the disk of {source_node}"),
            );
        } else {
            self.check_in_sync_with(drbd, &source_node);
        }
        let powered_off_nodes = self.require_unreachable_replicas_off(drbd, &source_node, power);
        // If no connected node is Primary, a node that is now off may have served last, and may
        // have writes that both connected nodes lack.
        if !powered_off_nodes.is_empty() && drbd.primary_peer().is_none() {
            let takeover_remedy = format!("use `failover takeover {name}`");
            let (facts, powered_off_names) = (self.facts, listed(&powered_off_nodes));
            let uses_etcd = self.resource.has_record();
            // With etcd, the handover also needs a record that this replica was current. That
            // record is missing after `failover-agent forget --etcd-is-gone`, for example.
            let lacks_proof_of_current_data =
                facts.ledger.current.is_none() && facts.resync_ended.is_none();
            if !self.refuse_if_peer_may_have_continued(&powered_off_names, &takeover_remedy)
                && uses_etcd
                && lacks_proof_of_current_data
            {
                self.add_error(
                    Code::DataMayBeStale,
                    &name,
                    format!("nothing shows that the replica was current when {powered_off_names} failed"),
                    format!("connect to {powered_off_names} if its disk can still be read; otherwise {takeover_remedy}"),
                );
            }
        }
        if drbd.unconfirmed_by(&source_node).is_some() {
            // DRBD marks blocks as differing from the node that hands over, although no verify has
            // found a difference. Clients have seen that node's version, so it is copied here
            // before this node serves.
            let sync_source = source_node.clone();
            self.add_step(
                Action::Resync { from: sync_source },
                self.resource.deadlines.sync,
            );
        }
        let node = source_node.clone();
        self.add_step(
            Action::AwaitPeerSecondary { node },
            self.resource.deadlines.handover,
        );
        let promote_action = if powered_off_nodes.is_empty() {
            Action::Promote
        } else {
            Action::PromoteFenced {
                off: powered_off_nodes,
            }
        };
        self.add_start_serving_steps(Some(promote_action), false, !rolls_back);
        if connected_source.is_some_and(|p| p.role == Role::Secondary) {
            self.add_warning(
                Code::PeerNotPrimary,
                &name,
                format!("{source_node} is not active"),
                "this node becomes active immediately",
            );
        }
    }

    /// Returns the unreachable nodes with a replica, other than `source`, that are powered off, and
    /// makes the plan require evidence of that. An unreachable node that is not known to be off
    /// could be active, so the request is refused: a switchover never powers a node off.
    fn require_unreachable_replicas_off(
        &mut self,
        drbd: &Drbd,
        source: &str,
        power: &BTreeMap<String, Power>,
    ) -> Vec<String> {
        let name = self.resource_name();
        let mut powered_off_nodes = Vec::new();
        // While the source is Primary with a quorum that excludes the others, an unreachable node
        // cannot write, and need not be off.
        let replica_count = self.resource.data_nodes().len();
        let is_quorate = drbd
            .quorum
            .as_ref()
            .is_some_and(|q| q.held && q.excludes_others(replica_count));
        if self.resource.by_quorum() && is_quorate && drbd.primary_peer() == Some(source) {
            return powered_off_nodes;
        }
        let peers = self.other_replica_nodes().into_iter();
        for node in peers.filter(|n| *n != source && !drbd.connected_to(n)) {
            if let (Some(Power::Off), Some(status_command)) =
                (power.get(node), self.resource.fence.status_command(node))
            {
                self.fence_evidence_needs.push(EvidenceNeed {
                    node: node.to_owned(),
                    from: format!("`{status_command}`"),
                    bystander: true,
                });
                powered_off_nodes.push(node.to_owned());
                continue;
            }
            let power_state_text = match power.get(node) {
                Some(Power::On) => "it is powered on",
                _ => "its power state is unknown",
            };
            self.add_error(
                Code::NotConnected,
                &name,
                format!(
                    "{node} also has a replica and is unreachable ({power_state_text}): it could be \
                 active at the same time"
                ),
                format!(
                    "restore {node} or its link. If it is off, configure fencing to \
                 confirm that, or remove it from the placement and drbd.conf"
                ),
            );
        }
        powered_off_nodes
    }
}
