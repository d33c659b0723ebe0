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
    /// Adds whichever of these steps remain, with their rollback: promote by the action `promote`,
    /// mount, verify and claim the store, start the containers.
    ///
    /// `can_fail_back` says whether another node can serve if a container does not start here.
    /// Unless the placement decides otherwise, a failed start is rolled back only in that case.
    pub(super) fn add_start_serving_steps(
        &mut self,
        promote: Option<Action>,
        takeover: bool,
        can_fail_back: bool,
    ) {
        let stays_after_failure = match self.resource.start_failed {
            Some(StartFailed::Stay) => true,
            Some(StartFailed::Undo) => false,
            None => !can_fail_back,
        };
        let facts = self.facts;
        let resource = self.resource;
        let deadlines = &resource.deadlines;
        // The rollback also undoes the steps of an interrupted earlier run, but keeps what was in
        // place before that run.
        let before = self.rollback_baseline.clone();
        if let Some(action) = promote {
            self.add_reversible_step(action, deadlines.promote);
        } else if !before.was_primary {
            self.add_rollback(0, &Action::Promote);
        }
        let mount = Action::Mount {
            device: self.store_device(),
            target: resource.mount.clone(),
        };
        if facts.mount.store.is_none() {
            self.add_reversible_step(mount, deadlines.mount);
        } else if !before.was_mounted {
            self.add_rollback(0, &mount);
        }
        self.add_downtime_step(Action::VerifyStore, QUICK_STEP_DEADLINE);
        self.add_downtime_step(Action::CheckContainers, QUICK_STEP_DEADLINE)
            .stays = stays_after_failure;
        let claim_step = self.steps.len();
        self.mark_irreversible(Irreversible::Epoch);
        self.add_downtime_step(Action::Claim { takeover }, QUICK_STEP_DEADLINE);
        self.add_activate_hook(stays_after_failure);
        for container in &resource.containers {
            // A container that is marked as kept stopped gets no steps. The mark cannot be read
            // while the store is unmounted, so the steps are then planned anyway, and check the
            // mark when they run.
            if self.is_kept_stopped(&container.name) {
                continue;
            }
            let name = container.name.clone();
            let waits_for = resource.starts_after(container);
            let start = Action::StartContainer { name: name.clone() };
            let running = facts
                .containers
                .get(&name)
                .is_some_and(crate::model::facts::ContainerFacts::running);
            if running {
                if !before.running.contains(&name) {
                    self.add_rollback(0, &start);
                }
            } else if self.report_if_container_frozen(&name, takeover) {
                continue;
            } else {
                let step = self.add_reversible_step(start, container.start_deadline);
                step.stays = stays_after_failure;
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
                let ready = Action::AwaitReady { name: name.clone() };
                let step = self.add_downtime_step(ready, container.start_deadline);
                step.stays = stays_after_failure;
                step.waits_for.clone_from(&waits_for);
            }
            if !running && !container.start_delay.is_zero() && resource.is_awaited(container) {
                let deadline = container.start_delay.saturating_add(QUICK_STEP_DEADLINE);
                let step = self.add_downtime_step(Action::AwaitStartDelay { name }, deadline);
                step.optional = true;
                step.waits_for = waits_for;
            }
        }
        let demotes = self
            .rollback_steps
            .iter()
            .any(|u| u.action == Action::Demote);
        // The rollback ends by recording in the ledger that this node no longer serves, unless the
        // node was already serving before and stays Primary.
        if demotes || !before.was_serving {
            let claimed_in = facts.ledger.claimed_in.as_deref();
            let already_claimed = facts.ledger.serving && claimed_in == Some(&facts.boot_id);
            let from = if already_claimed { 0 } else { claim_step };
            self.append_to_rollback(from, Action::RecordReleased, QUICK_STEP_DEADLINE);
        }
    }

    /// Reports a frozen container, and returns whether `name` is frozen. A start does not thaw it.
    /// In a takeover this is only a warning, so that the other containers still start.
    pub(super) fn report_if_container_frozen(&mut self, name: &str, takeover: bool) -> bool {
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
        if takeover {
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
        let mut promote = Action::Promote;
        if drbd.role != Role::Primary {
            let owner = ledger.owner.as_deref().filter(|o| *o != facts.node);
            if let Some(owner) = owner {
                self.add_error(
                    Code::OwnedByPeer,
                    &name,
                    format!("{owner} owns it since epoch {}", ledger.epoch),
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
            } else if let Some(alone) = self.promotion_without_peer() {
                promote = alone;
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
        let promotes = drbd.role != Role::Primary || may_be_partly_primary;
        let is_new_epoch = promote != Action::Promote;
        self.add_start_serving_steps(promotes.then_some(promote), is_new_epoch, false);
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
        let promote = if facts.answers.off.contains(&peer) {
            let status = self.resource.fence.status_command(&peer);
            self.fence_evidence_needs.push(EvidenceNeed {
                node: peer.clone(),
                from: status.map_or("the fence device".into(), |it| format!("`{it}`")),
                bystander: true,
            });
            let off = vec![peer.clone()];
            Action::PromoteFenced { off }
        } else {
            facts.refused_as_source.then_some(Action::Promote)?
        };
        self.warn_replica_is_ahead(&peer, epoch);
        Some(promote)
    }

    /// Refuses a start because some peers are unreachable and may have taken over.
    fn refuse_start_without_peers(&mut self, drbd: &Drbd) {
        let name = self.resource_name();
        let ledger = &self.facts.ledger;
        let apart = drbd.apart();
        let silent = does_not_answer(&apart);
        let (peer, is_single) = (listed(&apart), apart.len() < 2);
        let it = if is_single { "it" } else { "one of them" };
        let evidence = if ledger.serving {
            format!(
                "this node was active in epoch {} when it failed, and {silent}: {it} may have \
                 taken over since, and this data may be outdated",
                ledger.epoch
            )
        } else {
            format!(
                "{silent}, so it is not known whether {it} took over since epoch {}",
                ledger.epoch
            )
        };
        let is_off = if is_single { "is off" } else { "are off" };
        self.add_error(
            Code::AskThePeer,
            &name,
            evidence,
            advice!(
                "restore {peer} or the link and run {}; if {peer} {is_off} permanently, use `failover takeover {name}`",
                self.remedy_on_this_node(Run::Up)
            ),
        );
    }

    /// Returns the node that hands the store over: the Primary that DRBD shows, or else the owner
    /// in this node's ledger, or else the preferred peer.
    fn handover_source(&self, drbd: &Drbd) -> String {
        let others = self.other_replica_nodes();
        let owner = self.facts.ledger.owner.as_deref();
        let recorded = || owner.filter(|o| others.contains(o));
        let preferred = || others.first().copied();
        let source = drbd.primary_peer().or_else(recorded).or_else(preferred);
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
        let source = self.handover_source(drbd);
        self.check_connected_to(drbd, &[&source]);
        let peer = drbd.peers.get(&source).filter(|p| p.connected());
        let source_is_diskless = peer.is_some_and(|p| p.has_lost_its_disks());
        if source_is_diskless && drbd.all_disks(Disk::UpToDate) {
            self.add_warning(
                Code::PeerDiskNotUpToDate,
                &name,
                format!("the disk of {source} is detached: there is no redundancy"),
                format!("proceed with the switchover, then check the disk of {source}"),
            );
        } else {
            self.check_in_sync_with(drbd, &source);
        }
        let off = self.require_unreachable_replicas_off(drbd, &source, power);
        // With no Primary in sight, a node that is now off may have served last, and may have
        // writes that both connected nodes lack.
        if !off.is_empty() && drbd.primary_peer().is_none() {
            let takeover = format!("use `failover takeover {name}`");
            let (facts, off) = (self.facts, listed(&off));
            let uses_etcd = self.resource.has_record();
            // With etcd, the handover also needs a record that this replica was current. That
            // record is missing after `failover-agent forget --etcd-is-gone`, for example.
            let lacks_proof = facts.ledger.current.is_none() && facts.resync_ended.is_none();
            if !self.refuse_if_peer_may_have_continued(&off, &takeover) && uses_etcd && lacks_proof
            {
                self.add_error(
                    Code::DataMayBeStale,
                    &name,
                    format!("nothing shows that the replica was current when {off} failed"),
                    format!("connect to {off} if its disk can still be read; otherwise {takeover}"),
                );
            }
        }
        if drbd.unconfirmed_by(&source).is_some() {
            // DRBD marks blocks as differing from the node that hands over, although no verify has
            // found a difference. Clients have seen that node's version, so it is copied here
            // before this node serves.
            let from = source.clone();
            self.add_step(Action::Resync { from }, self.resource.deadlines.sync);
        }
        let node = source.clone();
        self.add_step(
            Action::AwaitPeerSecondary { node },
            self.resource.deadlines.handover,
        );
        let promote = if off.is_empty() {
            Action::Promote
        } else {
            Action::PromoteFenced { off }
        };
        self.add_start_serving_steps(Some(promote), false, !rolls_back);
        if peer.is_some_and(|p| p.role == Role::Secondary) {
            self.add_warning(
                Code::PeerNotPrimary,
                &name,
                format!("{source} is not active"),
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
        let mut off = Vec::new();
        // While the source is Primary with a quorum that excludes the others, an unreachable node
        // cannot write, and need not be off.
        let copies = self.resource.data_nodes().len();
        let is_quorate = drbd
            .quorum
            .as_ref()
            .is_some_and(|q| q.held && q.excludes_others(copies));
        if self.resource.by_quorum() && is_quorate && drbd.primary_peer() == Some(source) {
            return off;
        }
        let others = self.other_replica_nodes().into_iter();
        for node in others.filter(|n| *n != source && !drbd.connected_to(n)) {
            if let (Some(Power::Off), Some(status)) =
                (power.get(node), self.resource.fence.status_command(node))
            {
                self.fence_evidence_needs.push(EvidenceNeed {
                    node: node.to_owned(),
                    from: format!("`{status}`"),
                    bystander: true,
                });
                off.push(node.to_owned());
                continue;
            }
            let seen = match power.get(node) {
                Some(Power::On) => "it is powered on",
                _ => "its power state is unknown",
            };
            self.add_error(
                Code::NotConnected,
                &name,
                format!(
                    "{node} also has a replica and is unreachable ({seen}): it could be \
                 active at the same time"
                ),
                format!(
                    "restore {node} or its link. If it is off, configure fencing to \
                 confirm that, or remove it from the placement and drbd.conf"
                ),
            );
        }
        off
    }
}
