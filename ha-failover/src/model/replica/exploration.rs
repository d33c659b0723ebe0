//! Explores the standings and the guards exhaustively, against a model of two nodes under DRBD
//! 8.4's generation rules. No reachable state may be a [`Violation`].
//!
//! Either node can lose power, and the link can fail, between any two steps and any number of
//! times. A history has at most one bad block and one declared takeover. Fencing is
//! `resource-and-stonith`.

mod drbd;
mod operator;

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::{Standing, StandingInputs};
use crate::model::facts::Disk;
use crate::state::guards::{Evidence, Guards, Lead};
use drbd::Generations;

/// The rules that the modelled nodes follow. The faulty rules of release 0.2.2 show that the
/// exploration can find violations.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    Current,
    /// No standing `Ahead`, no record of a lead, and every clean scrub lifts a verdict of damage.
    Release022,
}

/// The kind of the single block that can go bad: a scrub can judge it only if it has a checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Block {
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
    stands_alone: bool,
    /// The node lost power as Primary, and has not been resynced since.
    has_crashed: bool,
    disk: Disk,
    /// DRBD knows that the peer's disk is Outdated or Inconsistent.
    peer_is_outdated: bool,
    generations: Generations,
    /// The node has acknowledged writes that the peer lacks.
    has_own_writes: bool,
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
    Apart,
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
    has_declared_takeover: bool,
    /// The block that has gone bad, if any.
    bad_block: Option<Block>,
    /// A verify has marked the bad block as out of sync, so the next resync copies it.
    bad_block_is_marked: bool,
    /// An operator has agreed to lose the good version of the bad block.
    good_block_is_given_up: bool,
}

/// An event in the model. A `usize` is the index of the node on which it happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Write(usize),
    PowerLoss(usize),
    LinkLoss,
    /// A block goes bad on this node, and a verify finds the difference.
    FindBadBlock(usize, Block),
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
        let mut all = vec![
            Step::LinkLoss,
            Step::Connect,
            Step::TargetFinishes,
            Step::SourceFinishes,
        ];
        for n in 0..2 {
            all.extend([
                Step::Write(n),
                Step::PowerLoss(n),
                Step::FindBadBlock(n, Block::Checksummed),
                Step::FindBadBlock(n, Block::WithoutChecksum),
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
        all
    }

    /// Whether the step happens by itself or is a remedy that the program prints, and gives up no
    /// data.
    fn is_remedy(self) -> bool {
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
    /// With both nodes available, the remedies do not reach a running service.
    NoService,
    /// The node that served alone last cannot start while its peer stays off.
    SurvivorCannotStart,
}

impl World {
    fn healthy() -> Self {
        let node = |is_active| Node {
            is_on: true,
            is_primary: is_active,
            is_suspended: false,
            stands_alone: false,
            has_crashed: false,
            disk: Disk::UpToDate,
            peer_is_outdated: false,
            generations: Generations::IN_SYNC,
            has_own_writes: false,
            has_bad_block: false,
            is_owner: is_active,
            was_current: true,
            resync_unconfirmed: false,
            split_brain: false,
            guards: Guards::default(),
        };
        World {
            nodes: [node(true), node(false)],
            link: Link::InSync,
            has_lost_writes: false,
            has_declared_takeover: false,
            bad_block: None,
            bad_block_is_marked: false,
            good_block_is_given_up: false,
        }
    }

    fn serves(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        node.is_on && node.is_primary && !node.is_suspended
    }

    fn standing(&self, n: usize, rules: Rules) -> Standing<'static> {
        let node = &self.nodes[n];
        let may_lead = rules == Rules::Current && self.link == Link::Apart;
        let observed = StandingInputs {
            disk: node.disk,
            epoch: 0,
            outdated_by: None,
            record_unseen: false,
            resync_unconfirmed: node.resync_unconfirmed,
            split_brain: node.split_brain || node.guards.lead == Lead::Diverged,
            served_alone: may_lead && node.is_owner && node.generations.has_own_generation(),
            refused_as_source: may_lead && node.has_refused_as_source(),
            was_current: node.was_current,
            peer_waits_for_fencing: true,
        };
        observed.standing()
    }

    /// Applies a transition of the guards, and returns whether it refuses a resync.
    fn apply_guards(&mut self, n: usize, evidence: Evidence, rules: Rules) -> bool {
        if rules == Rules::Release022 && evidence == Evidence::UnreplicatedWrites {
            return false;
        }
        let transition = self.nodes[n].guards.after(evidence);
        self.nodes[n].guards = transition.next;
        transition.refuses
    }

    fn violation(&self) -> Option<Violation> {
        let [one, other] = &self.nodes;
        let is_stale = |n: usize| self.serves(n) && self.nodes[1 - n].has_own_writes;
        if self.has_lost_writes {
            Some(Violation::WriteOverwritten)
        } else if !self.has_declared_takeover && (0..2).any(is_stale) {
            Some(Violation::ServesStaleData)
        } else if one.has_bad_block && other.has_bad_block && !self.good_block_is_given_up {
            Some(Violation::GoodBlockOverwritten)
        } else {
            None
        }
    }

    /// Returns the node that has served without its peer, if that peer is still off.
    fn lone_survivor(&self) -> Option<usize> {
        (0..2).find(|&n| {
            let (node, peer) = (&self.nodes[n], &self.nodes[1 - n]);
            !self.has_declared_takeover && !peer.is_on && node.has_own_writes
        })
    }
}

/// The graph of all reachable worlds.
struct Exploration {
    rules: Rules,
    /// Each world, with the index of the world and the step from which it was first reached.
    worlds: Vec<(World, Option<(usize, Step)>)>,
    /// For each world, the indices of the worlds from which a single remedy leads to it, with that
    /// remedy.
    remedied_from: Vec<Vec<(usize, Step)>>,
}

impl Exploration {
    fn run(rules: Rules) -> Self {
        let mut exploration = Exploration {
            rules,
            worlds: vec![(World::healthy(), None)],
            remedied_from: vec![Vec::new()],
        };
        let mut index_of = HashMap::from([(World::healthy(), 0)]);
        let (steps, mut from) = (Step::all(), 0);
        while let Some(&(world, _)) = exploration.worlds.get(from) {
            for &step in steps.iter().filter(|_| world.violation().is_none()) {
                let Some(next) = world.after(step, rules) else {
                    continue;
                };
                let to = *index_of.entry(next).or_insert_with(|| {
                    exploration.worlds.push((next, Some((from, step))));
                    exploration.remedied_from.push(Vec::new());
                    exploration.worlds.len() - 1
                });
                if step.is_remedy() {
                    exploration.remedied_from[to].push((from, step));
                }
            }
            from += 1;
        }
        exploration
    }

    /// Returns, for each world, whether the `allowed` remedies lead from it to a goal.
    fn reaches(
        &self,
        is_goal: impl Fn(&World) -> bool,
        allowed: impl Fn(Step) -> bool,
    ) -> Vec<bool> {
        let mut reaches = Vec::from_iter(self.worlds.iter().map(|(world, _)| is_goal(world)));
        let mut queue = VecDeque::from_iter((0..reaches.len()).filter(|&at| reaches[at]));
        while let Some(to) = queue.pop_front() {
            for &(from, step) in &self.remedied_from[to] {
                if allowed(step) && !std::mem::replace(&mut reaches[from], true) {
                    queue.push_back(from);
                }
            }
        }
        reaches
    }

    /// Returns each kind of violation that occurs, with its shortest history.
    fn violations(&self) -> Vec<(Violation, Vec<Step>)> {
        let recovers = self.reaches(|world| (0..2).any(|n| world.serves(n)), |_| true);
        let starts_alone =
            [0, 1].map(|n| self.reaches(|world| world.serves(n), |step| step != Step::Boot(1 - n)));
        let mut kinds = BTreeSet::new();
        let found = self
            .worlds
            .iter()
            .enumerate()
            .filter_map(|(at, (world, _))| {
                let is_stranded = world.lone_survivor().is_some_and(|n| !starts_alone[n][at]);
                let violation = (world.violation())
                    .or((!recovers[at]).then_some(Violation::NoService))
                    .or(is_stranded.then_some(Violation::SurvivorCannotStart))?;
                kinds
                    .insert(violation)
                    .then(|| (violation, self.history(at)))
            });
        found.collect()
    }

    fn history(&self, mut at: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some((from, step)) = self.worlds[at].1 {
            steps.insert(0, step);
            at = from;
        }
        steps
    }

    /// Whether the step is possible in at least one reachable world.
    fn allows_step(&self, wanted: Step) -> bool {
        (self.worlds.iter()).any(|(world, _)| world.after(wanted, self.rules).is_some())
    }
}

#[test]
fn no_history_overwrites_data_without_consent_or_ends_without_service() {
    let all = Exploration::run(Rules::Current);
    assert_eq!(all.violations(), []);
    for step in Step::all() {
        assert!(all.allows_step(step), "no history has {step:?}");
    }
}

#[test]
fn exploration_finds_data_loss_and_stranded_nodes_with_the_rules_of_0_2_2() {
    let found = Exploration::run(Rules::Release022).violations();
    let history = |kind| {
        &found
            .iter()
            .find(|(it, _)| *it == kind)
            .expect("a violation of each kind")
            .1
    };
    let has = |kind, wanted: fn(&Step) -> bool| history(kind).iter().any(wanted);
    assert!(has(Violation::GoodBlockOverwritten, |step| matches!(
        step,
        Step::FindBadBlock(_, Block::WithoutChecksum)
    )));
    assert!(has(Violation::NoService, |step| matches!(
        step,
        Step::FindBadBlock(..)
    )));
    assert!(has(Violation::WriteOverwritten, |step| matches!(
        step,
        Step::DeclaredTakeover(_)
    )));
    assert!(has(Violation::SurvivorCannotStart, |step| matches!(
        step,
        Step::Takeover(_)
    )));
}
