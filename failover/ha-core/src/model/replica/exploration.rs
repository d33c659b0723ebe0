//! Explores every reachable state of a model of two nodes under DRBD 8.4's generation rules, to
//! test the standing of a replica and the guards that refuse a resync. No reachable state may be a
//! [`Violation`].
//!
//! Either node can lose power, and the link can fail, between any two steps and any number of
//! times. A history has at most one bad block and one declared takeover. Fencing is
//! `resource-and-stonith`.

mod drbd;
mod operator;

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::{Standing, StandingInputs};
use crate::model::facts::Disk;
use crate::model::records::guards::{GuardEvent, Guards, UnreplicatedWrites};
use drbd::Generations;

/// The release whose rules the modelled nodes follow. The faulty rules of 0.2.2 show that the
/// exploration can find violations.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ModelledRelease {
    Current,
    /// The rules of release 0.2.2: a node neither knows nor records that it is ahead of its peer,
    /// and every clean scrub lifts a verdict of damage.
    V0_2_2,
}

/// The kind of the single block that can go bad: a scrub can judge it only if it has a checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum BadBlockKind {
    Checksummed,
    WithoutChecksum,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    is_on: bool,
    is_primary: bool,
    /// The node is Primary, and its I/O is suspended until its peer is fenced.
    is_suspended: bool,
    /// The node has stopped trying to connect (StandAlone).
    is_standalone: bool,
    /// The node lost power as Primary, and has not been resynced since.
    crashed_as_primary: bool,
    disk: Disk,
    /// DRBD knows that the peer's disk is Outdated or Inconsistent.
    peer_is_outdated: bool,
    generations: Generations,
    /// The node has acknowledged writes that the peer lacks.
    has_unreplicated_writes: bool,
    has_bad_block: bool,
    is_owner: bool,
    was_current: bool,
    resync_unconfirmed: bool,
    /// DRBD has reported a split brain in this boot.
    split_brain: bool,
    guards: Guards,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    Disconnected,
    /// A resync is running. Its target may have finished without the source knowing that yet.
    Resync {
        source: usize,
    },
    InSync,
}

/// One state of the modelled cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct World {
    nodes: [Node; 2],
    link: Link,
    /// A resync has overwritten acknowledged writes that only its target had.
    has_lost_writes: bool,
    /// An operator has taken over with `--declare-data-current`.
    operator_declared_data_current: bool,
    /// The block that has gone bad, if any.
    bad_block: Option<BadBlockKind>,
    /// A verify has marked the bad block as out of sync, so the next resync copies it.
    bad_block_is_marked_out_of_sync: bool,
    /// An operator has agreed to lose the good version of the bad block.
    loss_of_good_block_is_accepted: bool,
}

/// An event in the model. A `usize` is the index of the node on which it happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Write(usize),
    PowerLoss(usize),
    LinkLoss,
    /// A block goes bad on this node, and a verify finds the difference.
    FindBadBlock(usize, BadBlockKind),
    Boot(usize),
    Connect,
    TargetFinishes,
    SourceFinishes,
    Stop(usize),
    Start(usize),
    Takeover(usize),
    DeclaredTakeover(usize),
    /// An operator restores the damaged file on the active node.
    RestoreFile(usize),
    Scrub(usize),
    OverwritePeer(usize),
    ResolveSplitBrain {
        victim: usize,
    },
}

impl Step {
    fn all() -> Vec<Step> {
        let mut steps = vec![
            Step::LinkLoss,
            Step::Connect,
            Step::TargetFinishes,
            Step::SourceFinishes,
        ];
        for n in 0..2 {
            steps.extend([
                Step::Write(n),
                Step::PowerLoss(n),
                Step::FindBadBlock(n, BadBlockKind::Checksummed),
                Step::FindBadBlock(n, BadBlockKind::WithoutChecksum),
                Step::Boot(n),
                Step::Stop(n),
                Step::Start(n),
                Step::Takeover(n),
                Step::DeclaredTakeover(n),
                Step::RestoreFile(n),
                Step::Scrub(n),
                Step::OverwritePeer(n),
                Step::ResolveSplitBrain { victim: n },
            ]);
        }
        steps
    }

    /// Whether the step may be part of a recovery: it happens by itself or is a command that the
    /// program recommends, and it gives up no data.
    fn is_recovery_step(self) -> bool {
        use Step as S;
        !matches!(
            self,
            S::Write(_)
                | S::PowerLoss(_)
                | S::LinkLoss
                | S::FindBadBlock(..)
                | S::DeclaredTakeover(_)
                | S::RestoreFile(_)
                | S::OverwritePeer(_)
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Violation {
    /// An acknowledged write is on neither disk, and was not saved.
    WriteOverwritten,
    /// A node serves although it lacks an acknowledged write, and no operator has accepted that.
    ServesStaleData,
    /// A resync has copied the bad block over its good version without an operator's consent.
    GoodBlockOverwritten,
    /// No sequence of recovery steps gets the service running again, even with both nodes
    /// available.
    NoService,
    /// The node that served alone last cannot start while its peer stays off.
    SurvivorCannotStart,
}

impl World {
    fn healthy() -> Self {
        let healthy_node = |is_active| Node {
            is_on: true,
            is_primary: is_active,
            is_suspended: false,
            is_standalone: false,
            crashed_as_primary: false,
            disk: Disk::UpToDate,
            peer_is_outdated: false,
            generations: Generations::IN_SYNC,
            has_unreplicated_writes: false,
            has_bad_block: false,
            is_owner: is_active,
            was_current: true,
            resync_unconfirmed: false,
            split_brain: false,
            guards: Guards::default(),
        };
        World {
            nodes: [healthy_node(true), healthy_node(false)],
            link: Link::InSync,
            has_lost_writes: false,
            operator_declared_data_current: false,
            bad_block: None,
            bad_block_is_marked_out_of_sync: false,
            loss_of_good_block_is_accepted: false,
        }
    }

    fn is_serving(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        node.is_on && node.is_primary && !node.is_suspended
    }

    fn standing(&self, n: usize, release: ModelledRelease) -> Standing<'static> {
        let node = &self.nodes[n];
        let may_be_ahead = release == ModelledRelease::Current && self.link == Link::Disconnected;
        let standing_inputs = StandingInputs {
            disk: node.disk,
            epoch: 0,
            outdated_by_record: None,
            etcd_record_unread: false,
            resync_unconfirmed: node.resync_unconfirmed,
            split_brain: node.split_brain
                || node.guards.unreplicated_writes == UnreplicatedWrites::Diverged,
            served_alone: may_be_ahead && node.is_owner && node.generations.has_own_generation(),
            refused_as_source: may_be_ahead && node.has_refused_to_be_sync_source(),
            was_current: node.was_current,
            peer_waits_for_fencing: true,
            policy_unconfirmed: false,
        };
        standing_inputs.standing()
    }

    /// Applies `event` to node `n`'s records of unreplicated writes and of damage, and returns
    /// whether the node refuses the resync that is about to start.
    fn update_resync_guards(
        &mut self,
        n: usize,
        event: GuardEvent,
        release: ModelledRelease,
    ) -> bool {
        if release == ModelledRelease::V0_2_2 && event == GuardEvent::UnreplicatedWrites {
            return false;
        }
        let transition = self.nodes[n].guards.transition_on(event);
        self.nodes[n].guards = transition.new_guards;
        transition.refuses_resync
    }

    fn violation(&self) -> Option<Violation> {
        let [one, other] = &self.nodes;
        let serves_stale_data =
            |n: usize| self.is_serving(n) && self.nodes[1 - n].has_unreplicated_writes;
        if self.has_lost_writes {
            Some(Violation::WriteOverwritten)
        } else if !self.operator_declared_data_current && (0..2).any(serves_stale_data) {
            Some(Violation::ServesStaleData)
        } else if one.has_bad_block && other.has_bad_block && !self.loss_of_good_block_is_accepted {
            Some(Violation::GoodBlockOverwritten)
        } else {
            None
        }
    }

    /// Returns the node that has served without its peer, if that peer is still off.
    fn lone_survivor(&self) -> Option<usize> {
        (0..2).find(|&n| {
            let (node, peer) = (&self.nodes[n], &self.nodes[1 - n]);
            !self.operator_declared_data_current && !peer.is_on && node.has_unreplicated_writes
        })
    }
}

/// The graph of all states ("worlds") that the modelled cluster can reach.
struct Exploration {
    release: ModelledRelease,
    /// Each reachable world, with the index of its predecessor and the step by which it was first
    /// reached. The initial world has no predecessor.
    worlds: Vec<(World, Option<(usize, Step)>)>,
    /// For each world, the recovery steps that lead to it, each with the index of the world in
    /// which the step starts.
    recovery_steps_into: Vec<Vec<(usize, Step)>>,
}

impl Exploration {
    fn explore_all_worlds(release: ModelledRelease) -> Self {
        let mut exploration = Exploration {
            release,
            worlds: vec![(World::healthy(), None)],
            recovery_steps_into: vec![Vec::new()],
        };
        let mut index_of_world = HashMap::from([(World::healthy(), 0)]);
        let (steps, mut from_index) = (Step::all(), 0);
        while let Some(&(world, _)) = exploration.worlds.get(from_index) {
            for &step in steps.iter().filter(|_| world.violation().is_none()) {
                let Some(next) = world.after_step(step, release) else {
                    continue;
                };
                let to_index = *index_of_world.entry(next).or_insert_with(|| {
                    exploration.worlds.push((next, Some((from_index, step))));
                    exploration.recovery_steps_into.push(Vec::new());
                    exploration.worlds.len() - 1
                });
                if step.is_recovery_step() {
                    exploration.recovery_steps_into[to_index].push((from_index, step));
                }
            }
            from_index += 1;
        }
        exploration
    }

    /// Returns, for each world, whether recovery steps that pass `is_step_allowed` lead from it to
    /// a world for which `is_goal` holds.
    fn worlds_that_can_reach(
        &self,
        is_goal: impl Fn(&World) -> bool,
        is_step_allowed: impl Fn(Step) -> bool,
    ) -> Vec<bool> {
        let mut reaches_goal = Vec::from_iter(self.worlds.iter().map(|(world, _)| is_goal(world)));
        let mut queue = VecDeque::from_iter((0..reaches_goal.len()).filter(|&at| reaches_goal[at]));
        while let Some(to) = queue.pop_front() {
            for &(from, step) in &self.recovery_steps_into[to] {
                if is_step_allowed(step) && !std::mem::replace(&mut reaches_goal[from], true) {
                    queue.push_back(from);
                }
            }
        }
        reaches_goal
    }

    /// Returns each kind of violation that occurs, with its shortest history.
    fn violations(&self) -> Vec<(Violation, Vec<Step>)> {
        let can_recover_service =
            self.worlds_that_can_reach(|world| (0..2).any(|n| world.is_serving(n)), |_| true);
        let can_start_alone = [0, 1].map(|n| {
            self.worlds_that_can_reach(
                |world| world.is_serving(n),
                |step| step != Step::Boot(1 - n),
            )
        });
        let mut reported_kinds = BTreeSet::new();
        let first_violations =
            self.worlds
                .iter()
                .enumerate()
                .filter_map(|(world_index, (world, _))| {
                    let survivor_cannot_start = world
                        .lone_survivor()
                        .is_some_and(|n| !can_start_alone[n][world_index]);
                    let violation = (world.violation())
                        .or((!can_recover_service[world_index]).then_some(Violation::NoService))
                        .or(survivor_cannot_start.then_some(Violation::SurvivorCannotStart))?;
                    reported_kinds
                        .insert(violation)
                        .then(|| (violation, self.steps_leading_to(world_index)))
                });
        first_violations.collect()
    }

    fn steps_leading_to(&self, mut world_index: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some((from, step)) = self.worlds[world_index].1 {
            steps.insert(0, step);
            world_index = from;
        }
        steps
    }

    /// Whether the step is possible in at least one reachable world.
    fn allows_step(&self, wanted: Step) -> bool {
        (self.worlds.iter()).any(|(world, _)| world.after_step(wanted, self.release).is_some())
    }
}

#[test]
fn no_history_overwrites_data_without_consent_or_ends_without_service() {
    let exploration = Exploration::explore_all_worlds(ModelledRelease::Current);
    assert_eq!(exploration.violations(), []);
    for step in Step::all() {
        assert!(exploration.allows_step(step), "no history has {step:?}");
    }
}

#[test]
fn exploration_finds_data_loss_and_stranded_nodes_with_the_rules_of_0_2_2() {
    let violations = Exploration::explore_all_worlds(ModelledRelease::V0_2_2).violations();
    let history_of = |kind| {
        &violations
            .iter()
            .find(|(it, _)| *it == kind)
            .expect("a violation of each kind")
            .1
    };
    let history_has_step = |kind, wanted: fn(&Step) -> bool| history_of(kind).iter().any(wanted);
    assert!(history_has_step(
        Violation::GoodBlockOverwritten,
        |step| matches!(step, Step::FindBadBlock(_, BadBlockKind::WithoutChecksum))
    ));
    assert!(history_has_step(Violation::NoService, |step| matches!(
        step,
        Step::FindBadBlock(..)
    )));
    assert!(history_has_step(
        Violation::WriteOverwritten,
        |step| matches!(step, Step::DeclaredTakeover(_))
    ));
    assert!(history_has_step(
        Violation::SurvivorCannotStart,
        |step| matches!(step, Step::Takeover(_))
    ));
}
