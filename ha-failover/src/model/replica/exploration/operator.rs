//! The steps of the model: faults, the workload and the commands.

use super::drbd::Comparison;
use super::{Block, Evidence, Link, Rules, Standing, Step, World};
use crate::model::facts::Disk;
use crate::state::guards::{Lead, Suspicion};

/// Returns `None` unless the precondition of a step holds, so that `?` rejects the step.
fn require(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl World {
    /// Returns the world after `step`, or `None` if the step is impossible or refused.
    pub(super) fn after(mut self, step: Step, rules: Rules) -> Option<Self> {
        let both_on = self.nodes.iter().all(|node| node.is_on);
        match step {
            Step::Write(n) => {
                // With a connection, a write reaches both disks, and changes nothing in the model.
                require(self.serves(n) && self.link == Link::Apart)?;
                self.nodes[n].has_own_writes = true;
            }
            Step::PowerLoss(n) => {
                require(self.nodes[n].is_on)?;
                self.power_off(n);
            }
            Step::LinkLoss => {
                require(self.link != Link::Apart)?;
                self.break_link();
            }
            Step::FindBadBlock(n, block) => self.verify(n, block, rules)?,
            Step::Boot(n) => {
                // The step also stands for `failover up` on a running node that is StandAlone.
                require(!self.nodes[n].is_on || self.nodes[n].stands_alone)?;
                (self.nodes[n].is_on, self.nodes[n].stands_alone) = (true, false);
                self.record_lead(n, rules);
            }
            Step::Connect => {
                let both_try = self.nodes.iter().all(|node| !node.stands_alone);
                require(both_on && both_try && self.link == Link::Apart)?;
                self.handshake(None, rules);
            }
            Step::TargetFinishes | Step::SourceFinishes => {
                let Link::Resync { source } = self.link else {
                    return None;
                };
                let has_finished = self.nodes[1 - source].disk == Disk::UpToDate;
                require(has_finished == (step == Step::SourceFinishes))?;
                if has_finished {
                    self.source_finishes(source, rules);
                } else {
                    self.target_finishes(source);
                }
            }
            Step::Stop(n) => {
                require(self.serves(n))?;
                self.nodes[n].is_primary = false;
                self.record_lead(n, rules);
            }
            Step::Start(n) => self.start(n, rules)?,
            Step::Takeover(n) => self.take_over(n, false, rules)?,
            Step::DeclaredTakeover(n) => {
                require(!self.has_declared_takeover && self.nodes[n].disk != Disk::Inconsistent)?;
                self.has_declared_takeover = true;
                self.take_over(n, true, rules)?;
            }
            Step::RestoreFile(n) => {
                require(self.serves(n) && self.bad_block == Some(Block::Checksummed))?;
                self.nodes[n].has_bad_block = false;
            }
            Step::Scrub(n) => {
                require(self.serves(n) && self.nodes[n].guards.damage != Suspicion::None)?;
                let is_covered = self.bad_block == Some(Block::Checksummed);
                let is_clean = !(is_covered && self.nodes[n].has_bad_block);
                require(is_clean && (is_covered || rules == Rules::Release022))?;
                self.apply_guards(n, Evidence::DamageRefuted, rules);
            }
            Step::OverwritePeer(n) => {
                require(self.serves(n) && self.nodes[n].guards.damage != Suspicion::None)?;
                self.good_block_is_given_up = true;
                self.apply_guards(n, Evidence::DamageRefuted, rules);
            }
            Step::ResolveSplitBrain { victim } => {
                require(both_on && self.link == Link::Apart)?;
                self.resolve_split_brain(victim, rules)?;
            }
        }
        Some(self.renumbered())
    }

    /// Lets a block go bad on node `bad_node`, and a verify find it. The active node judges its own
    /// version of the block. The product repairs a standby's checksummed block at once, which the
    /// model leaves out.
    fn verify(&mut self, bad_node: usize, block: Block, rules: Rules) -> Option<()> {
        let active = (0..2).find(|&n| self.serves(n))?;
        require(self.link == Link::InSync && self.bad_block.is_none())?;
        (
            self.bad_block,
            self.bad_block_is_marked,
            self.nodes[bad_node].has_bad_block,
        ) = (Some(block), true, true);
        let is_suspected = match block {
            Block::Checksummed => bad_node == active,
            Block::WithoutChecksum => rules == Rules::Current,
        };
        if is_suspected {
            self.nodes[active].guards.damage = Suspicion::Recorded;
        }
        Some(())
    }

    fn record_lead(&mut self, n: usize, rules: Rules) {
        let node = self.nodes[n];
        if self.link == Link::Apart
            && !node.is_primary
            && node.disk >= Disk::Outdated
            && node.generations.has_own_generation()
        {
            self.apply_guards(n, Evidence::UnreplicatedWrites, rules);
            if node.split_brain {
                self.apply_guards(n, Evidence::SplitBrain, rules);
            }
        }
    }

    fn start(&mut self, n: usize, rules: Rules) -> Option<()> {
        let (node, peer) = (self.nodes[n], self.nodes[1 - n]);
        require(node.is_on && !node.is_primary && node.is_owner)?;
        if self.link != Link::Apart {
            require(node.disk == Disk::UpToDate && !peer.is_primary)?;
            (self.nodes[n].is_primary, self.nodes[1 - n].is_owner) = (true, false);
            // A target's promotion tells its source that the resync has ended.
            if self.link == (Link::Resync { source: 1 - n }) {
                self.source_finishes(1 - n, rules);
            }
            return Some(());
        }
        require(matches!(self.standing(n, rules), Standing::Ahead { .. }))?;
        if peer.is_on {
            require(node.has_refused_as_source() && !peer.stands_alone)?;
            self.nodes[n].stands_alone = false;
            self.handshake(None, rules);
            require(self.nodes[n].stands_alone && self.nodes[n].disk == Disk::UpToDate)?;
            require(self.nodes[1 - n].disk <= Disk::Outdated)?;
        }
        self.continue_alone(n);
        Some(())
    }

    fn take_over(&mut self, n: usize, is_declared: bool, rules: Rules) -> Option<()> {
        let node = self.nodes[n];
        require(node.is_on && self.link == Link::Apart && !self.serves(n))?;
        let is_allowed = match self.standing(n, rules) {
            // On a Primary, a takeover only resumes the suspended writes.
            _ if node.is_primary => true,
            Standing::Ahead { .. } => true,
            Standing::Current => node.disk == Disk::UpToDate,
            _ => false,
        };
        require(is_allowed != is_declared)?;
        self.power_off(1 - n);
        let is_explained = self.bad_block == Some(Block::Checksummed) && !node.has_bad_block;
        if self.bad_block_is_marked
            && !node.is_owner
            && !is_explained
            && !self.good_block_is_given_up
        {
            self.nodes[n].guards.damage = Suspicion::Recorded;
        }
        self.continue_alone(n);
        let node = &mut self.nodes[n];
        (node.is_owner, node.was_current, node.resync_unconfirmed) = (true, true, false);
        node.stands_alone = false;
        Some(())
    }

    /// Models `resolve-split-brain`. The victim's writes are saved first, so overwriting them does
    /// not count as a loss.
    fn resolve_split_brain(&mut self, victim: usize, rules: Rules) -> Option<()> {
        let survivor = 1 - victim;
        let is_reported = |n: usize| self.standing(n, rules) == Standing::Diverged;
        require((0..2).any(is_reported))?;
        self.nodes[victim].has_own_writes = false;
        self.good_block_is_given_up |=
            self.bad_block_is_marked && self.nodes[survivor].guards.damage == Suspicion::None;
        self.apply_guards(victim, Evidence::WritesDiscarded, rules);
        let node = &mut self.nodes[victim];
        (node.is_primary, node.is_suspended, node.is_owner) = (false, false, false);
        node.generations.begin_unless_ahead();
        *self = self.renumbered();
        let is_missed = self.compare_generations() != Comparison::SplitBrain;
        if is_missed && self.nodes[survivor].guards.lead == Lead::Diverged {
            self.nodes[survivor].generations.begin();
            *self = self.renumbered();
        }
        for node in &mut self.nodes {
            (node.stands_alone, node.split_brain) = (false, false);
        }
        self.nodes[survivor].is_owner = true;
        self.handshake(Some(victim), rules);
        Some(())
    }
}
