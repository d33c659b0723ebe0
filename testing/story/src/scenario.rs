//! The scenario: the variants of the story, and the ways in which the promise is broken on purpose.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::automatic;
use crate::by_hand;
use crate::chaos::{self, Fault};
use crate::engine::{Engine, Timeouts};
use crate::full;
use crate::losses;
use crate::result::RunResult;
use crate::stage::Changes;
use crate::story::{Story, other};

/// The resource of the short story, and of every sabotage.
const R0: &str = "r0";

/// Which story is told.
#[derive(Clone, Debug, PartialEq)]
pub enum Scenario {
    /// One resource, one service: handover, loss, takeover, return.
    Short,
    /// Both resources, several services, and more faults.
    Full,
    /// One service, about which `failover-agent` decides: losses and a partition without a hand.
    Automatic,
    /// One or two stores, about which an engine decides, while one thing after the other fails.
    Chaos {
        /// What decides.
        engine: Engine,
        /// What fails.
        faults: Vec<Fault>,
        /// No fault begins later.
        limit: Option<Duration>,
        /// How soon a node is missed.
        timeouts: Timeouts,
        /// The nodes have a watchdog, and no power switch.
        watchdog: bool,
    },
    /// One service, about which this engine decides, whose node is lost this many times.
    Losses {
        /// What decides.
        engine: Engine,
        /// How often.
        times: usize,
        /// How often it is moved before that.
        moves: usize,
        /// What else happens.
        conditions: losses::Conditions,
        /// How soon a node is missed.
        timeouts: Timeouts,
        /// The nodes have a watchdog, and no power switch.
        watchdog: bool,
    },
    /// One service on three nodes, each with a copy of the data: it moves, and two nodes are lost.
    ThreeNodes,
    /// One service; both nodes lose power during writes, this many times, with consecutive seeds.
    PowerCuts {
        /// The first seed.
        seed: u64,
        /// How many times.
        times: u64,
        /// Whether the workload makes a record durable before acknowledging it.
        fsync: bool,
    },
    /// One service, moved alternately by `failover` and by the manual procedure.
    ByHand {
        /// How many times it moves there and back in each way.
        rounds: u64,
    },
    /// Broken on purpose: protocol A, and the link breaks just before the node is lost.
    ProtocolA,
    /// Broken on purpose: a node that missed the newest writes is forced to take over.
    StaleTakeover,
    /// Broken on purpose: a node takes over because of a false statement that the other one is off.
    TwoOwners,
    /// Broken on purpose: `failover-agent` decides, and DRBD is told that a lost standby is outdated, which nobody has
    /// recorded.
    FalseAnswer,
    /// Broken on purpose: the agent of the node that serves hangs without a watchdog, and the other node does not wait.
    HungOwner,
    /// Broken on purpose: the agents of the two nodes ask different etcds.
    TwoClusters,
}

/// Plays a story.
pub fn play(scenario: Scenario) -> Result<RunResult> {
    let begin = Instant::now();
    let changes = Changes {
        protocol_a: scenario == Scenario::ProtocolA,
        as_posted: matches!(scenario, Scenario::ProtocolA | Scenario::TwoOwners),
        no_fsync: matches!(scenario, Scenario::PowerCuts { fsync: false, .. }),
        full: scenario == Scenario::Full,
        power_cut: matches!(
            scenario,
            Scenario::PowerCuts { .. } | Scenario::Chaos { .. }
        ),
        chaos: matches!(scenario, Scenario::Chaos { .. }),
        // The agents that others use are set up for one container.
        database: matches!(scenario, Scenario::Chaos { engine, .. } if !engine.needs_replaced()),
        by_hand: match scenario {
            Scenario::Chaos { engine, .. } | Scenario::Losses { engine, .. } => {
                engine.needs_replaced()
            }
            _ => matches!(scenario, Scenario::ByHand { .. }),
        },
        timed: matches!(scenario, Scenario::Losses { .. }),
        timeouts: match scenario {
            Scenario::Chaos { timeouts, .. } | Scenario::Losses { timeouts, .. } => timeouts,
            _ => Timeouts::Patient,
        },
        watchdog: matches!(
            scenario,
            Scenario::Chaos { watchdog: true, .. } | Scenario::Losses { watchdog: true, .. }
        ),
        idle_containers: match scenario {
            Scenario::Losses { conditions, .. } => conditions.aged.map_or(0, |all| all - 1),
            _ => 0,
        },
        three: scenario == Scenario::ThreeNodes,
        engine: match scenario {
            Scenario::Chaos { engine, .. } | Scenario::Losses { engine, .. } => Some(engine),
            Scenario::Automatic
            | Scenario::FalseAnswer
            | Scenario::HungOwner
            | Scenario::TwoClusters => Some(Engine::Etcd),
            _ => None,
        },
    };
    let mut story = Story::begin(begin, changes)?;
    let played = story.serve().and_then(|()| match scenario {
        Scenario::Short => short(&mut story),
        Scenario::Full => full::run(&mut story),
        Scenario::Automatic => automatic::run(&mut story, R0),
        Scenario::Chaos {
            engine,
            faults,
            limit,
            ..
        } => chaos::run(&mut story, engine, R0, &faults, limit),
        Scenario::Losses {
            engine,
            times,
            moves,
            conditions,
            ..
        } => losses::run(&mut story, engine, R0, moves, times, conditions),
        Scenario::ThreeNodes => three_nodes(&mut story),
        Scenario::PowerCuts { seed, times, .. } => power_cuts(&mut story, seed, times),
        Scenario::ByHand { rounds } => by_hand::compare(&mut story, R0, rounds),
        Scenario::ProtocolA => protocol_a(&mut story),
        Scenario::StaleTakeover => stale_takeover(&mut story),
        Scenario::TwoOwners => two_owners(&mut story),
        Scenario::FalseAnswer => automatic::false_answer(&mut story, R0),
        Scenario::HungOwner => automatic::hung_owner(&mut story, R0),
        Scenario::TwoClusters => automatic::two_clusters(&mut story, R0),
    });
    match played {
        Ok(()) => story.end(),
        Err(error) => {
            crate::transcript::show_details();
            story.show_nodes();
            Err(error)
        }
    }
}

/// The story itself.
fn short(story: &mut Story) -> Result<()> {
    let owner = story.owner(R0)?;
    let target = other(owner);
    story.stage.act(&format!("switchover: {owner} -> {target}"));
    story.hand_over(R0)?;
    let lost = target;
    story.lose_and_return(lost)?;

    story.stage.act(&format!("switchover back to {lost}"));
    story.hand_over(R0)?;
    story.writes(100)?;
    story.read_stores()?;
    story
        .stage
        .act("one more switchover, to verify the second replica");
    story.hand_over(R0)?;
    let enough = 2000_usize.saturating_sub(story.acknowledged());
    story.writes(enough.max(100))
}

/// The service moves around, and continues after one node and then another one is lost; at the end
/// each copy is read.
fn three_nodes(story: &mut Story) -> Result<()> {
    move_on(story)?;
    move_on(story)?;
    let first = story.owner(R0)?;
    story.stage.act(&format!(
        "{first} crashes during writes, two nodes are left"
    ));
    story.lose(first)?;
    let serves = story.owner(R0)?;
    let second = story.next(serves)?;
    story
        .stage
        .act(&format!("{second} fails too: {serves} continues alone"));
    story.lose(second)?;
    for node in [first, second] {
        story.stage.act(&format!("{node} returns and resyncs"));
        story.return_of(node)?;
    }
    for _ in 0..2 {
        story.read_stores()?;
        move_on(story)?;
    }
    let enough = 2000_usize.saturating_sub(story.acknowledged());
    story.writes(enough.max(100))
}

fn move_on(story: &mut Story) -> Result<()> {
    let owner = story.owner(R0)?;
    let target = story.next(owner)?;
    story.stage.act(&format!("switchover: {owner} -> {target}"));
    story.hand_over(R0)
}

/// Both nodes lose power at once, and boot again: the disks contain the flushed data and some of
/// the rest. Acknowledged records must be there, if the workload flushed them before it answered.
fn power_cuts(story: &mut Story, seed: u64, times: u64) -> Result<()> {
    for seed in seed..seed + times {
        let owner = story.owner(R0)?;
        story
            .stage
            .act(&format!("both nodes lose power during writes, seed {seed}"));
        story.cut_power(owner, seed)?;
        story.cut_power(other(owner), !seed)?;
        story.stage.act("cold start");
        for node in [owner, other(owner)] {
            story.boot(node)?;
            story.stage.failover(node, &["up", R0], 0)?;
        }
        story.stage.failover(owner, &["start", R0], 0)?;
        story.served_by(R0, owner)?;
        story.stage.failover(other(owner), &["wait-sync", R0], 0)?;
    }
    Ok(())
}

/// With protocol A a write is acknowledged before the other node has it.
fn protocol_a(story: &mut Story) -> Result<()> {
    let lost = story.owner(R0)?;
    story.stage.act(&format!(
        "the replication link fails, then {lost}; protocol A"
    ));
    story.stage.cut_replication()?;
    story.writes(40)?;
    story.kill(lost)?;
    let target = other(lost);
    story
        .stage
        .act("a takeover must be refused, and is then forced");
    story.stage.failover(target, &["takeover", R0], 3)?;
    let known = "sabotage: what the link has not carried is given up";
    story.take_over(target, R0, &["--declare-data-current", known])?;
    story.writes(200)
}

/// The other node misses writes, and is forced to serve.
fn stale_takeover(story: &mut Story) -> Result<()> {
    let lost = story.owner(R0)?;
    let stale = other(lost);
    story
        .stage
        .act(&format!("{stale} fails, {lost} continues alone"));
    story.lose(stale)?;
    story.writes(300)?;
    story
        .stage
        .act(&format!("{lost} fails too, {stale} boots alone"));
    story.kill(lost)?;
    story.boot(stale)?;
    story.stage.failover(stale, &["up", R0], 0)?;
    story
        .stage
        .act("a takeover must be refused, and is then forced");
    story.stage.failover(stale, &["takeover", R0], 3)?;
    let known = "sabotage: the data is known to be old";
    story.take_over(stale, R0, &["--declare-data-current", known])?;
    story.writes(200)
}

/// A person states that a node is off while it serves.
fn two_owners(story: &mut Story) -> Result<()> {
    let honest = story.owner(R0)?;
    let second = other(honest);
    story
        .stage
        .act("the replication link fails while both nodes run");
    story.part_nodes()?;
    story.stage.act(&format!(
        "{second} gets a false attestation that {honest} is off"
    ));
    let oath = "sabotage: a false attestation that the peer is off";
    let takeover = ["takeover", R0, "--attest", oath];
    story.stage.failover(second, &takeover, 3)?;
    let known = "sabotage: a false attestation that nothing was written since";
    let forced = [&takeover[..], &["--declare-data-current", known]].concat();
    story.stage.failover(second, &forced, 0)?;
    // Both answer to the same address now; the client reaches either of them by chance.
    story.writes(100)
}
