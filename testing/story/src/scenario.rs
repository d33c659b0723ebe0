//! The scenario: the variants of the story, and the ways in which the promise is broken on purpose.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::automatic;
use crate::by_hand;
use crate::chaos::{self, Fault};
use crate::cluster::{Cluster, other};
use crate::engine::{Engine, Timeouts};
use crate::full;
use crate::losses;
use crate::result::RunResult;
use crate::stage::Changes;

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
    let mut cluster = Cluster::begin(begin, changes)?;
    let played = cluster.serve().and_then(|()| match scenario {
        Scenario::Short => short(&mut cluster),
        Scenario::Full => full::run(&mut cluster),
        Scenario::Automatic => automatic::run(&mut cluster, R0),
        Scenario::Chaos {
            engine,
            faults,
            limit,
            ..
        } => chaos::run(&mut cluster, engine, R0, &faults, limit),
        Scenario::Losses {
            engine,
            times,
            moves,
            conditions,
            ..
        } => losses::run(&mut cluster, engine, R0, moves, times, conditions),
        Scenario::ThreeNodes => three_nodes(&mut cluster),
        Scenario::PowerCuts { seed, times, .. } => power_cuts(&mut cluster, seed, times),
        Scenario::ByHand { rounds } => by_hand::compare(&mut cluster, R0, rounds),
        Scenario::ProtocolA => protocol_a(&mut cluster),
        Scenario::StaleTakeover => stale_takeover(&mut cluster),
        Scenario::TwoOwners => two_owners(&mut cluster),
        Scenario::FalseAnswer => automatic::false_answer(&mut cluster, R0),
        Scenario::HungOwner => automatic::hung_owner(&mut cluster, R0),
        Scenario::TwoClusters => automatic::two_clusters(&mut cluster, R0),
    });
    match played {
        Ok(()) => cluster.end(),
        Err(error) => {
            crate::transcript::show_details();
            cluster.show_nodes();
            Err(error)
        }
    }
}

/// The story itself.
fn short(cluster: &mut Cluster) -> Result<()> {
    let owner = cluster.owner(R0)?;
    let target = other(owner);
    cluster
        .stage
        .act(&format!("switchover: {owner} -> {target}"));
    cluster.hand_over(R0)?;
    let lost = target;
    cluster.lose_and_return(lost)?;

    cluster.stage.act(&format!("switchover back to {lost}"));
    cluster.hand_over(R0)?;
    cluster.writes(100)?;
    cluster.read_stores()?;
    cluster
        .stage
        .act("one more switchover, to verify the second replica");
    cluster.hand_over(R0)?;
    let enough = 2000_usize.saturating_sub(cluster.acknowledged());
    cluster.writes(enough.max(100))
}

/// The service moves around, and continues after one node and then another one is lost; at the end
/// each copy is read.
fn three_nodes(cluster: &mut Cluster) -> Result<()> {
    move_on(cluster)?;
    move_on(cluster)?;
    let first = cluster.owner(R0)?;
    cluster.stage.act(&format!(
        "{first} crashes during writes, two nodes are left"
    ));
    cluster.lose(first)?;
    let serves = cluster.owner(R0)?;
    let second = cluster.next(serves)?;
    cluster
        .stage
        .act(&format!("{second} fails too: {serves} continues alone"));
    cluster.lose(second)?;
    for node in [first, second] {
        cluster.stage.act(&format!("{node} returns and resyncs"));
        cluster.return_of(node)?;
    }
    for _ in 0..2 {
        cluster.read_stores()?;
        move_on(cluster)?;
    }
    let enough = 2000_usize.saturating_sub(cluster.acknowledged());
    cluster.writes(enough.max(100))
}

fn move_on(cluster: &mut Cluster) -> Result<()> {
    let owner = cluster.owner(R0)?;
    let target = cluster.next(owner)?;
    cluster
        .stage
        .act(&format!("switchover: {owner} -> {target}"));
    cluster.hand_over(R0)
}

/// Both nodes lose power at once, and boot again: the disks contain the flushed data and some of
/// the rest. Acknowledged records must be there, if the workload flushed them before it answered.
fn power_cuts(cluster: &mut Cluster, seed: u64, times: u64) -> Result<()> {
    for seed in seed..seed + times {
        let owner = cluster.owner(R0)?;
        cluster
            .stage
            .act(&format!("both nodes lose power during writes, seed {seed}"));
        cluster.cut_power(owner, seed)?;
        cluster.cut_power(other(owner), !seed)?;
        cluster.stage.act("cold start");
        for node in [owner, other(owner)] {
            cluster.boot(node)?;
            cluster.stage.failover(node, &["up", R0], 0)?;
        }
        cluster.stage.failover(owner, &["start", R0], 0)?;
        cluster.served_by(R0, owner)?;
        cluster
            .stage
            .failover(other(owner), &["wait-sync", R0], 0)?;
    }
    Ok(())
}

/// With protocol A a write is acknowledged before the other node has it.
fn protocol_a(cluster: &mut Cluster) -> Result<()> {
    let lost = cluster.owner(R0)?;
    cluster.stage.act(&format!(
        "the replication link fails, then {lost}; protocol A"
    ));
    cluster.stage.cut_replication()?;
    cluster.writes(40)?;
    cluster.kill(lost)?;
    let target = other(lost);
    cluster
        .stage
        .act("a takeover must be refused, and is then forced");
    cluster.stage.failover(target, &["takeover", R0], 3)?;
    let known = "sabotage: what the link has not carried is given up";
    cluster.take_over(target, R0, &["--declare-data-current", known])?;
    cluster.writes(200)
}

/// The other node misses writes, and is forced to serve.
fn stale_takeover(cluster: &mut Cluster) -> Result<()> {
    let lost = cluster.owner(R0)?;
    let stale = other(lost);
    cluster
        .stage
        .act(&format!("{stale} fails, {lost} continues alone"));
    cluster.lose(stale)?;
    cluster.writes(300)?;
    cluster
        .stage
        .act(&format!("{lost} fails too, {stale} boots alone"));
    cluster.kill(lost)?;
    cluster.boot(stale)?;
    cluster.stage.failover(stale, &["up", R0], 0)?;
    cluster
        .stage
        .act("a takeover must be refused, and is then forced");
    cluster.stage.failover(stale, &["takeover", R0], 3)?;
    let known = "sabotage: the data is known to be old";
    cluster.take_over(stale, R0, &["--declare-data-current", known])?;
    cluster.writes(200)
}

/// A person states that a node is off while it serves.
fn two_owners(cluster: &mut Cluster) -> Result<()> {
    let honest = cluster.owner(R0)?;
    let second = other(honest);
    cluster
        .stage
        .act("the replication link fails while both nodes run");
    cluster.part_nodes()?;
    cluster.stage.act(&format!(
        "{second} gets a false attestation that {honest} is off"
    ));
    let oath = "sabotage: a false attestation that the peer is off";
    let takeover = ["takeover", R0, "--attest", oath];
    cluster.stage.failover(second, &takeover, 3)?;
    let known = "sabotage: a false attestation that nothing was written since";
    let forced = [&takeover[..], &["--declare-data-current", known]].concat();
    cluster.stage.failover(second, &forced, 0)?;
    // Both answer to the same address now; the client reaches either of them by chance.
    cluster.writes(100)
}
