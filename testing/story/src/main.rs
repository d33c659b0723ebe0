//! `./demo`: plays the story on real nodes, prints plans, timeline and verdict.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{CommandFactory, Parser, Subcommand, ValueEnum, error};
use story::chaos::{Fault, schedule, shortest};
#[cfg(feature = "database")]
use story::database;
use story::engine::{Engine, Timeouts};
use story::losses::{Conditions, await_etcd_leader, flood, tell_mount};
use story::result::RunResult;
use story::scenario::{Scenario, play};
use story::transcript;

/// Builds a two-node cluster on user-mode kernels and tests it under client writes: switchover, node failure, failover
/// and resync.
///
/// `./demo --stock` runs on virtual machines with stock Debian instead: see `./demo --stock --help`.
/// `./demo --random-operations MINUTES` searches for faults with random commands and workloads.
///
/// Exit status: 0 if no write was lost and two nodes were never active at once, 1 otherwise, 2 if the scenario could not
/// be run.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Also show every command, plan and step, and the timeline.
    #[arg(long, short)]
    verbose: bool,
    /// Use two stores and several services, and add a link failure, a hang, cold starts and a split brain.
    #[arg(long, conflicts_with = "sabotage")]
    full: bool,
    /// Test automatic failover with etcd: node failure, switchover, an etcd outage, and isolation of the active node.
    #[arg(long, conflicts_with_all = ["full", "sabotage", "power_cuts", "by_hand"])]
    auto: bool,
    /// Inject this many random faults under automatic failover: nodes, power, links, disks, clocks, processes.
    #[arg(long, value_name = "FAULTS", conflicts_with_all = ["full", "auto", "sabotage", "power_cuts", "by_hand"])]
    chaos: Option<usize>,
    /// Crash the active node this many times, and time the phases of each automatic failover.
    #[arg(long, value_name = "TIMES", conflicts_with_all = ["full", "auto", "chaos", "sabotage", "power_cuts", "by_hand"])]
    losses: Option<usize>,
    /// With `--losses`, which may be 0: first run this many switchovers.
    #[arg(long, value_name = "TIMES", default_value_t = 0, requires = "losses")]
    moves: usize,
    /// With `--chaos` or `--losses`: how quickly a node failure is detected.
    #[arg(long, value_name = "WHICH", default_value = "patient")]
    timeouts: Timeouts,
    #[command(flatten)]
    conditions: Conditions,
    /// With `--chaos` or `--losses`: what decides on a failover.
    #[arg(long, value_name = "ENGINE", default_value = "etcd")]
    engine: Engine,
    /// With `--chaos` or `--losses`: use watchdogs instead of a fence device.
    #[arg(long)]
    watchdog: bool,
    /// Inject only the faults with these numbers.
    #[arg(
        long,
        value_name = "NUMBERS",
        value_delimiter = ',',
        requires = "chaos"
    )]
    only: Vec<usize>,
    /// Inject no further fault after this many minutes.
    #[arg(long, value_name = "MINUTES", requires = "chaos")]
    minutes: Option<u32>,
    /// After a failure, find the shortest sequence of faults that still fails. Takes many runs.
    #[arg(long, requires = "chaos")]
    shortest: bool,
    /// The number of replicas: 2, or 3 with DRBD 9 (set LAB_KERNEL and LAB_MODULES).
    #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=3))]
    nodes: u8,
    /// Break the guarantee on purpose; the verdict must detect it.
    #[arg(long, value_name = "HOW")]
    sabotage: Option<Sabotage>,
    /// Instead, cut the power of both nodes this many times during writes. The guarantee must hold, unless `--sabotage
    /// no-fsync` breaks it (by default with two power cuts).
    #[arg(long, value_name = "TIMES", conflicts_with = "full")]
    power_cuts: Option<u64>,
    /// Compare the downtime of this many switchovers in each direction with that of the manual procedure.
    #[arg(long, value_name = "TIMES", value_parser = clap::value_parser!(u64).range(1..), conflicts_with_all = ["full", "sabotage", "power_cuts"])]
    by_hand: Option<u64>,
    /// The seed of the random faults, or of the first power cut, which selects the unflushed writes that survive.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    seed: u64,
    /// Write verdict, downtimes and timeline as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Draw the timeline as SVG.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(subcommand)]
    part: Option<Part>,
}

/// A way to break the promise on purpose, to show that the verdict detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sabotage {
    /// The workload acknowledges records that are not durable, and both nodes lose power.
    NoFsync,
    /// Protocol A without fencing: the link fails just before the active node, and the standby is forced to take over.
    ProtocolA,
    /// A node that missed the newest writes is forced to take over.
    StaleTakeover,
    /// Without fencing in drbd.conf, the standby takes over on a false attestation that its peer is off.
    TwoOwners,
    /// DRBD is falsely told that the standby is recorded as outdated.
    FalseAnswer,
    /// The agent of the active node hangs without a watchdog, and the standby takes over without waiting.
    HungOwner,
    /// The two agents use different etcd clusters.
    TwoClusters,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// What the demo runs inside the nodes.
    #[command(hide = true, subcommand)]
    InNode(InNode),
}

#[derive(Debug, Subcommand)]
enum InNode {
    /// Waits until the store is mounted, and says so in those messages.
    TellMount,
    /// Moves etcd's leadership to the member on a node.
    EtcdLeader {
        node: String,
        /// Leaves that to the agents.
        #[arg(long)]
        only_wait: bool,
    },
    /// Exchanges as much data as possible with the same command on a peer, and prints the MiB received.
    Flood {
        peer: std::net::IpAddr,
        seconds: u64,
    },
    /// Serves records from a database, as the init of its container.
    #[cfg(feature = "database")]
    Database,
    /// Checks a database and prints its records.
    #[cfg(feature = "database")]
    ReadDatabase {
        /// The database.
        path: PathBuf,
    },
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            transcript::show_details();
            eprintln!("\nthe demo failed: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(options: &Options) -> Result<bool> {
    if let Some(Part::InNode(part)) = &options.part {
        match part {
            InNode::TellMount => tell_mount()?,
            InNode::EtcdLeader { node, only_wait } => await_etcd_leader(node, !only_wait)?,
            InNode::Flood { peer, seconds } => flood(*peer, *seconds)?,
            #[cfg(feature = "database")]
            InNode::Database => {
                database::serve(story::stage::DATABASE.as_ref(), story::stage::PORT)?
            }
            #[cfg(feature = "database")]
            InNode::ReadDatabase { path } => {
                for (writer, lines) in database::read(path)? {
                    for line in String::from_utf8_lossy(&lines).lines() {
                        println!("{writer} {line}");
                    }
                }
            }
        }
        return Ok(true);
    }
    if options.verbose {
        transcript::show_details();
    }
    let two = options.full
        || options.auto
        || options.chaos.is_some()
        || options.losses.is_some()
        || options.sabotage.is_some()
        || options.power_cuts.is_some()
        || options.by_hand.is_some();
    if options.nodes > 2 && two {
        let text = "--nodes 3 has its own scenario and cannot be combined with another";
        Options::command()
            .error(error::ErrorKind::ArgumentConflict, text)
            .exit()
    }
    let decides = options.chaos.is_some() || options.losses.is_some();
    let is_timed = options.timeouts != Timeouts::Patient;
    if (options.engine != Engine::Etcd || options.watchdog || is_timed) && !decides {
        let text = "--engine, --timeouts and --watchdog go with --chaos or --losses";
        Options::command()
            .error(error::ErrorKind::MissingRequiredArgument, text)
            .exit()
    }
    if options.engine == Engine::Reactor && (options.chaos.is_some() || options.moves > 0) {
        let text = "--engine reactor goes with --losses alone";
        Options::command()
            .error(error::ErrorKind::ArgumentConflict, text)
            .exit()
    }
    if options.watchdog && !matches!(options.engine, Engine::Etcd | Engine::Quorum) {
        let text = "--watchdog goes with --engine etcd or quorum";
        Options::command()
            .error(error::ErrorKind::ArgumentConflict, text)
            .exit()
    }
    let seed = options.seed;
    let cuts = |times, fsync| Scenario::PowerCuts { seed, times, fsync };
    let scenario = match (options.sabotage, options.power_cuts) {
        (Some(Sabotage::NoFsync), times) => cuts(times.unwrap_or(2), false),
        (Some(_), Some(_)) => Options::command()
            .error(
                error::ErrorKind::ArgumentConflict,
                "--power-cuts goes with --sabotage no-fsync alone",
            )
            .exit(),
        (Some(Sabotage::ProtocolA), None) => Scenario::ProtocolA,
        (Some(Sabotage::StaleTakeover), None) => Scenario::StaleTakeover,
        (Some(Sabotage::TwoOwners), None) => Scenario::TwoOwners,
        (Some(Sabotage::FalseAnswer), None) => Scenario::FalseAnswer,
        (Some(Sabotage::HungOwner), None) => Scenario::HungOwner,
        (Some(Sabotage::TwoClusters), None) => Scenario::TwoClusters,
        (None, Some(times)) => cuts(times, true),
        (None, None) if options.full => Scenario::Full,
        (None, None) if options.auto => Scenario::Automatic,
        (None, None) if options.chaos.is_some() => return chaos(options),
        (None, None) if options.losses.is_some() => Scenario::Losses {
            engine: options.engine,
            times: options.losses.unwrap_or_default(),
            moves: options.moves,
            conditions: options.conditions,
            timeouts: options.timeouts,
            watchdog: options.watchdog,
        },
        (None, None) => match options.by_hand {
            Some(rounds) => Scenario::ByHand { rounds },
            None if options.nodes > 2 => Scenario::ThreeNodes,
            None => Scenario::Short,
        },
    };
    let result = play(scenario)?;
    tell(options, &result)?;
    let kept = result.verdict.kept();
    match (options.sabotage, kept) {
        (None, _) => {}
        (Some(_), false) => println!("The verdict detected the sabotage."),
        (Some(_), true) => println!("THE SABOTAGE WENT UNNOTICED."),
    }
    Ok(kept)
}

/// Plays random faults; after a failure it says how to play them again.
fn chaos(options: &Options) -> Result<bool> {
    let (seed, count) = (options.seed, options.chaos.unwrap_or_default());
    let engine = options.engine;
    let mut faults = schedule(engine, seed, count);
    if !options.only.is_empty() {
        faults.retain(|fault| options.only.contains(&fault.number));
    }
    for fault in &faults {
        println!("{fault}");
    }
    let again = |faults: &[Fault]| {
        let numbers: Vec<_> = faults
            .iter()
            .map(|fault| fault.number.to_string())
            .collect();
        let all = format!(
            "./demo --chaos {count} --engine {} --seed {seed} --timeouts {}{}",
            engine.name(),
            options.timeouts.name(),
            if options.watchdog { " --watchdog" } else { "" }
        );
        if numbers.len() == count {
            return all;
        }
        format!("{all} --only {}", numbers.join(","))
    };
    let limit = options
        .minutes
        .map(|minutes| minutes * Duration::from_secs(60));
    let plays = |faults: &[Fault]| {
        play(Scenario::Chaos {
            engine,
            faults: faults.to_vec(),
            limit,
            timeouts: options.timeouts,
            watchdog: options.watchdog,
        })
    };
    let result = plays(&faults);
    if let Ok(result) = &result {
        tell(options, result)?;
    }
    if !result.as_ref().is_ok_and(|result| result.verdict.kept()) {
        if options.shortest {
            // A run that breaks off says nothing about a broken promise, nor the other way round.
            let kept = |result: &Result<RunResult>| result.as_ref().ok().map(|e| e.verdict.kept());
            faults = shortest(faults, |rest| {
                println!("\ntrying: {}", again(rest));
                kept(&plays(rest)) == kept(&result)
            });
            println!("\nthe shortest schedule that fails:");
            for fault in &faults {
                println!("{fault}");
            }
        }
        println!("\nagain: {}", again(&faults));
    }
    Ok(result?.verdict.kept())
}

/// Prints the result, and writes it into the files of the options.
fn tell(options: &Options, result: &RunResult) -> Result<()> {
    if options.verbose || options.sabotage.is_none() && !result.verdict.kept() {
        transcript::show_details();
        transcript::show(&format!("\n{}", result.timeline()));
    }
    transcript::show(&format!("\n{result}"));
    for seen in &result.dual_owners {
        transcript::show(&format!("dual owner: {seen}"));
    }
    if let Some(path) = &options.json {
        let text = serde_json::to_string_pretty(result).context("writing the result as JSON")?;
        std::fs::write(path, text + "\n").with_context(|| path.display().to_string())?;
    }
    if let Some(path) = &options.svg {
        std::fs::write(path, result.to_svg()).with_context(|| path.display().to_string())?;
    }
    if options.sabotage.is_none() {
        println!(
            "{}",
            if result.verdict.kept() {
                "PASSED: no acknowledged write was lost, and two nodes were never active at once."
            } else {
                "FAILED: the guarantee was broken."
            }
        );
    }
    Ok(())
}
