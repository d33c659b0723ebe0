//! The plot: the variants of the story, and the ways in which the promise is broken on purpose.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::automatic;
use crate::by_hand;
use crate::chaos::{self, Fault};
use crate::cluster::{Cluster, other};
use crate::ending::Ending;
use crate::engine::{Engine, Timeouts};
use crate::full;
use crate::losses;
use crate::stage::Changes;

/// The resource of the short story, and of every sabotage.
const R0: &str = "r0";

/// Which story is told.
#[derive(Clone, Debug, PartialEq)]
pub enum Plot {
    /// One resource, one service: handover, loss, takeover, return.
    Short,
    /// Both resources, several services, and more faults.
    Full,
    /// One service, about which `failover-agent` decides: losses and a partition without a hand.
    Automatic,
    /// One store, about which an engine decides, while one thing after the other fails.
    Chaos {
        /// What decides.
        engine: Engine,
        /// What fails.
        faults: Vec<Fault>,
        /// No fault begins later.
        limit: Option<Duration>,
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
    /// One service, moved alternately by `failover` and by the commands of the post.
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
pub fn play(plot: Plot) -> Result<Ending> {
    let begin = Instant::now();
    let changes = Changes {
        protocol_a: plot == Plot::ProtocolA,
        as_posted: matches!(plot, Plot::ProtocolA | Plot::TwoOwners),
        no_fsync: matches!(plot, Plot::PowerCuts { fsync: false, .. }),
        full: plot == Plot::Full,
        power_cut: matches!(plot, Plot::PowerCuts { .. } | Plot::Chaos { .. }),
        chaos: matches!(plot, Plot::Chaos { .. }),
        // The agents that others use are set up for one container.
        database: matches!(plot, Plot::Chaos { engine, .. } if !engine.needs_replaced()),
        by_hand: match plot {
            Plot::Chaos { engine, .. } | Plot::Losses { engine, .. } => engine.needs_replaced(),
            _ => matches!(plot, Plot::ByHand { .. }),
        },
        timed: matches!(plot, Plot::Losses { .. }),
        timeouts: match plot {
            Plot::Losses { timeouts, .. } => timeouts,
            _ => Timeouts::Patient,
        },
        watchdog: matches!(
            plot,
            Plot::Chaos { watchdog: true, .. } | Plot::Losses { watchdog: true, .. }
        ),
        three: plot == Plot::ThreeNodes,
        engine: match plot {
            Plot::Chaos { engine, .. } | Plot::Losses { engine, .. } => Some(engine),
            Plot::Automatic | Plot::FalseAnswer | Plot::HungOwner | Plot::TwoClusters => {
                Some(Engine::Etcd)
            }
            _ => None,
        },
    };
    let mut cluster = Cluster::begin(begin, changes)?;
    let played = cluster.serve().and_then(|()| match plot {
        Plot::Short => short(&mut cluster),
        Plot::Full => full::tell(&mut cluster),
        Plot::Automatic => automatic::tell(&mut cluster, R0),
        Plot::Chaos {
            engine,
            faults,
            limit,
            ..
        } => chaos::tell(&mut cluster, engine, R0, &faults, limit),
        Plot::Losses {
            engine,
            times,
            moves,
            ..
        } => losses::tell(&mut cluster, engine, R0, moves, times),
        Plot::ThreeNodes => three_nodes(&mut cluster),
        Plot::PowerCuts { seed, times, .. } => power_cuts(&mut cluster, seed, times),
        Plot::ByHand { rounds } => by_hand::compare(&mut cluster, R0, rounds),
        Plot::ProtocolA => protocol_a(&mut cluster),
        Plot::StaleTakeover => stale_takeover(&mut cluster),
        Plot::TwoOwners => two_owners(&mut cluster),
        Plot::FalseAnswer => automatic::false_answer(&mut cluster, R0),
        Plot::HungOwner => automatic::hung_owner(&mut cluster, R0),
        Plot::TwoClusters => automatic::two_clusters(&mut cluster, R0),
    });
    match played {
        Ok(()) => cluster.end(),
        Err(error) => {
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
        .act(&format!("planned handover: {owner} -> {target}"));
    cluster.hand_over(R0)?;
    let lost = target;
    cluster.lose_and_return(lost)?;

    cluster.stage.act(&format!("handover back to {lost}"));
    cluster.hand_over(R0)?;
    cluster.writes(300)?;
    cluster.read_stores()?;
    cluster
        .stage
        .act("once more, so that the other copy is read as well");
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
    cluster
        .stage
        .act(&format!("{first} is lost in mid-write, two nodes are left"));
    cluster.lose(first)?;
    let serves = cluster.owner(R0)?;
    let second = cluster.next(serves)?;
    cluster
        .stage
        .act(&format!("{second} is lost too: {serves} goes on alone"));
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
        .act(&format!("planned handover: {owner} -> {target}"));
    cluster.hand_over(R0)
}

/// Both nodes lose power at once, and boot again: the disks contain the flushed data and some of
/// the rest. Acknowledged records must be there, if the workload flushed them before it answered.
fn power_cuts(cluster: &mut Cluster, seed: u64, times: u64) -> Result<()> {
    for seed in seed..seed + times {
        let owner = cluster.owner(R0)?;
        cluster
            .stage
            .act(&format!("both nodes lose power in mid-write, seed {seed}"));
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
        "the replication link dies, then {lost}; protocol A"
    ));
    cluster.stage.lab_does("cut the replication wire", |lab| {
        lab.wire("replication").cut_all();
        Ok(())
    })?;
    cluster.writes(40)?;
    cluster.kill(lost)?;
    let target = other(lost);
    cluster
        .stage
        .act("a takeover must be refused, and is then forced by name");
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
        .act(&format!("{stale} is lost, {lost} goes on alone"));
    cluster.lose(stale)?;
    cluster.writes(300)?;
    cluster
        .stage
        .act(&format!("{lost} is lost too, {stale} boots alone"));
    cluster.kill(lost)?;
    cluster.boot(stale)?;
    cluster.stage.failover(stale, &["up", R0], 0)?;
    cluster
        .stage
        .act("a takeover must be refused, and is then forced by name");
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
        .act("the replication link dies, both nodes live");
    cluster.part_nodes()?;
    cluster
        .stage
        .act(&format!("{second} is told under oath that {honest} is off"));
    let oath = "sabotage: a false oath that the peer is off";
    let takeover = ["takeover", R0, "--attest", oath];
    cluster.stage.failover(second, &takeover, 3)?;
    let known = "sabotage: a false oath that nothing was written since";
    let forced = [&takeover[..], &["--declare-data-current", known]].concat();
    cluster.stage.failover(second, &forced, 0)?;
    // Both answer to the same address now; the client reaches either of them by chance.
    cluster.writes(100)
}
