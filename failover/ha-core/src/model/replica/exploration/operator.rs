//! The steps of the model: faults, the workload and the commands.

use super::drbd::UuidComparison;
use super::{BadBlockKind, GuardEvent, Link, ModelledRelease, Standing, Step, World};
use crate::model::facts::Disk;
use crate::model::records::guards::{DamageSuspicion, UnreplicatedWrites};

/// Returns `None` unless the precondition of a step holds, so that `?` rejects the step.
fn require_precondition(precondition: bool) -> Option<()> {
    precondition.then_some(())
}

impl World {
    /// Returns the world after `step`, or `None` if the step is impossible or refused.
    pub(super) fn after_step(mut self, step: Step, release: ModelledRelease) -> Option<Self> {
        let both_nodes_are_on = self.nodes.iter().all(|node| node.is_on);
        match step {
            Step::Write(n) => {
                // A write on a connected node reaches both disks and changes nothing in the model,
                // so only writes on a disconnected node are steps.
                require_precondition(self.is_serving(n) && self.link == Link::Disconnected)?;
                self.nodes[n].has_unreplicated_writes = true;
            }
            Step::PowerLoss(n) => {
                require_precondition(self.nodes[n].is_on)?;
                self.power_off(n);
            }
            Step::LinkLoss => {
                require_precondition(self.link != Link::Disconnected)?;
                self.break_link();
            }
            Step::FindBadBlock(n, block) => self.corrupt_block_and_verify(n, block, release)?,
            Step::Boot(n) => {
                // `Boot` also models `failover up`, so it is possible on a running node that is
                // StandAlone.
                require_precondition(!self.nodes[n].is_on || self.nodes[n].is_standalone)?;
                (self.nodes[n].is_on, self.nodes[n].is_standalone) = (true, false);
                self.record_if_ahead_of_peer(n, release);
            }
            Step::Connect => {
                let both_try_to_connect = self.nodes.iter().all(|node| !node.is_standalone);
                require_precondition(
                    both_nodes_are_on && both_try_to_connect && self.link == Link::Disconnected,
                )?;
                self.connect_with_handshake(None, release);
            }
            Step::TargetFinishes | Step::SourceFinishes => {
                let Link::Resync { source } = self.link else {
                    return None;
                };
                let target_has_finished = self.nodes[1 - source].disk == Disk::UpToDate;
                require_precondition(target_has_finished == (step == Step::SourceFinishes))?;
                if target_has_finished {
                    self.finish_resync_on_source(source, release);
                } else {
                    self.finish_resync_on_target(source);
                }
            }
            Step::Stop(n) => {
                require_precondition(self.is_serving(n))?;
                self.nodes[n].is_primary = false;
                self.record_if_ahead_of_peer(n, release);
            }
            Step::Start(n) => self.start_service(n, release)?,
            Step::Takeover(n) => self.take_over(n, false, release)?,
            Step::DeclaredTakeover(n) => {
                require_precondition(
                    !self.operator_declared_data_current
                        && self.nodes[n].disk != Disk::Inconsistent,
                )?;
                self.operator_declared_data_current = true;
                self.take_over(n, true, release)?;
            }
            Step::RestoreFile(n) => {
                require_precondition(
                    self.is_serving(n) && self.bad_block == Some(BadBlockKind::Checksummed),
                )?;
                self.nodes[n].has_bad_block = false;
            }
            Step::Scrub(n) => {
                require_precondition(
                    self.is_serving(n) && self.nodes[n].guards.damage != DamageSuspicion::None,
                )?;
                let bad_block_has_checksum = self.bad_block == Some(BadBlockKind::Checksummed);
                let scrub_finds_no_damage =
                    !(bad_block_has_checksum && self.nodes[n].has_bad_block);
                require_precondition(
                    scrub_finds_no_damage
                        && (bad_block_has_checksum || release == ModelledRelease::V0_2_2),
                )?;
                self.update_resync_guards(n, GuardEvent::DamageRefuted, release);
            }
            Step::OverwritePeer(n) => {
                require_precondition(
                    self.is_serving(n) && self.nodes[n].guards.damage != DamageSuspicion::None,
                )?;
                self.loss_of_good_block_is_accepted = true;
                self.update_resync_guards(n, GuardEvent::DamageRefuted, release);
            }
            Step::ResolveSplitBrain { victim } => {
                require_precondition(both_nodes_are_on && self.link == Link::Disconnected)?;
                self.resolve_split_brain(victim, release)?;
            }
        }
        Some(self.with_renumbered_uuids())
    }

    /// Models that a block goes bad on `bad_node` and an online verify finds the difference. The
    /// active node records a verdict of damage unless a checksum shows that its own version is
    /// good. Unlike the real program, the model does not repair a standby's checksummed block at
    /// once.
    fn corrupt_block_and_verify(
        &mut self,
        bad_node: usize,
        block: BadBlockKind,
        release: ModelledRelease,
    ) -> Option<()> {
        let active_node = (0..2).find(|&n| self.is_serving(n))?;
        require_precondition(self.link == Link::InSync && self.bad_block.is_none())?;
        (
            self.bad_block,
            self.bad_block_is_marked_out_of_sync,
            self.nodes[bad_node].has_bad_block,
        ) = (Some(block), true, true);
        let active_replica_is_suspected = match block {
            BadBlockKind::Checksummed => bad_node == active_node,
            BadBlockKind::WithoutChecksum => release == ModelledRelease::Current,
        };
        if active_replica_is_suspected {
            self.nodes[active_node].guards.damage = DamageSuspicion::Recorded;
        }
        Some(())
    }

    fn record_if_ahead_of_peer(&mut self, n: usize, release: ModelledRelease) {
        let node = self.nodes[n];
        if self.link == Link::Disconnected
            && !node.is_primary
            && node.disk >= Disk::Outdated
            && node.generations.has_own_generation()
        {
            self.update_resync_guards(n, GuardEvent::UnreplicatedWrites, release);
            if node.split_brain {
                self.update_resync_guards(n, GuardEvent::SplitBrain, release);
            }
        }
    }

    fn start_service(&mut self, n: usize, release: ModelledRelease) -> Option<()> {
        let (node, peer) = (self.nodes[n], self.nodes[1 - n]);
        require_precondition(node.is_on && !node.is_primary && node.is_owner)?;
        if self.link != Link::Disconnected {
            require_precondition(node.disk == Disk::UpToDate && !peer.is_primary)?;
            (self.nodes[n].is_primary, self.nodes[1 - n].is_owner) = (true, false);
            // If the promoted node was the target of a resync, its source learns from the promotion
            // that the resync has ended.
            if self.link == (Link::Resync { source: 1 - n }) {
                self.finish_resync_on_source(1 - n, release);
            }
            return Some(());
        }
        require_precondition(matches!(self.standing(n, release), Standing::Ahead { .. }))?;
        if peer.is_on {
            require_precondition(node.has_refused_to_be_sync_source() && !peer.is_standalone)?;
            self.nodes[n].is_standalone = false;
            self.connect_with_handshake(None, release);
            require_precondition(
                self.nodes[n].is_standalone && self.nodes[n].disk == Disk::UpToDate,
            )?;
            require_precondition(self.nodes[1 - n].disk <= Disk::Outdated)?;
        }
        self.continue_alone(n);
        Some(())
    }

    fn take_over(
        &mut self,
        n: usize,
        declares_data_current: bool,
        release: ModelledRelease,
    ) -> Option<()> {
        let node = self.nodes[n];
        require_precondition(node.is_on && self.link == Link::Disconnected && !self.is_serving(n))?;
        let is_allowed_without_declaration = match self.standing(n, release) {
            // On a Primary, a takeover only resumes the suspended writes.
            _ if node.is_primary => true,
            Standing::Ahead { .. } => true,
            Standing::Current => node.disk == Disk::UpToDate,
            _ => false,
        };
        require_precondition(is_allowed_without_declaration != declares_data_current)?;
        self.power_off(1 - n);
        let checksum_proves_replica_intact =
            self.bad_block == Some(BadBlockKind::Checksummed) && !node.has_bad_block;
        if self.bad_block_is_marked_out_of_sync
            && !node.is_owner
            && !checksum_proves_replica_intact
            && !self.loss_of_good_block_is_accepted
        {
            self.nodes[n].guards.damage = DamageSuspicion::Recorded;
        }
        self.continue_alone(n);
        let node = &mut self.nodes[n];
        (node.is_owner, node.was_current, node.resync_unconfirmed) = (true, true, false);
        node.is_standalone = false;
        Some(())
    }

    /// Models `resolve-split-brain`. The victim's writes are saved first, so overwriting them does
    /// not count as a loss.
    fn resolve_split_brain(&mut self, victim: usize, release: ModelledRelease) -> Option<()> {
        let survivor = 1 - victim;
        let reports_split_brain = |n: usize| self.standing(n, release) == Standing::Diverged;
        require_precondition((0..2).any(reports_split_brain))?;
        self.nodes[victim].has_unreplicated_writes = false;
        self.loss_of_good_block_is_accepted |= self.bad_block_is_marked_out_of_sync
            && self.nodes[survivor].guards.damage == DamageSuspicion::None;
        self.update_resync_guards(victim, GuardEvent::WritesDiscarded, release);
        let node = &mut self.nodes[victim];
        (node.is_primary, node.is_suspended, node.is_owner) = (false, false, false);
        node.generations.begin_generation_unless_ahead();
        *self = self.with_renumbered_uuids();
        let drbd_misses_split_brain = self.compare_generations() != UuidComparison::SplitBrain;
        if drbd_misses_split_brain
            && self.nodes[survivor].guards.unreplicated_writes == UnreplicatedWrites::Diverged
        {
            self.nodes[survivor].generations.begin_generation();
            *self = self.with_renumbered_uuids();
        }
        for node in &mut self.nodes {
            (node.is_standalone, node.split_brain) = (false, false);
        }
        self.nodes[survivor].is_owner = true;
        self.connect_with_handshake(Some(victim), release);
        Some(())
    }
}
