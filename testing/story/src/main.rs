//! `./demo`: plays the story on real nodes, prints plans, timeline and verdict.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{CommandFactory, Parser, Subcommand, ValueEnum, error};
use story::chaos::{Fault, schedule, shortest};
use story::database;
use story::ending::Ending;
use story::engine::{Engine, Timeouts};
use story::losses::tell_mount;
use story::plot::{Plot, play};
use story::stage::{Changes, DATABASE, PORT, dress, kernel_log};

/// Plays a failover of a two-node cluster on real kernels, and judges the result: from blank disks to a container, a
/// planned move, the loss of a node during writes, the takeover, and the return.
///
/// `./demo --stock` runs on virtual machines with stock Debian instead: see `./demo --stock --help`.
///
/// Exit status: 0 if nothing was lost and never two nodes served, 1 if the promise was broken, 2 if the story could not
/// be played.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Play both resources and several services: moves, lost node and link, hang, cold starts, split
    /// brain. Takes longer.
    #[arg(long, conflicts_with = "sabotage")]
    full: bool,
    /// Let `failover-agent` decide: a node is lost and taken over from, returns, the service is moved, etcd is lost, and
    /// the node that serves is cut off from everybody.
    #[arg(long, conflicts_with_all = ["full", "sabotage", "power_cuts", "by_hand"])]
    auto: bool,
    /// Let nobody decide but an engine, while this many random things fail, one after the other: nodes, power, wires,
    /// disks, clocks, processes.
    #[arg(long, value_name = "FAULTS", conflicts_with_all = ["full", "auto", "sabotage", "power_cuts", "by_hand"])]
    chaos: Option<usize>,
    /// Let an engine decide, lose the node that serves this many times, and tell what each part of the takeovers took.
    #[arg(long, value_name = "TIMES", conflicts_with_all = ["full", "auto", "chaos", "sabotage", "power_cuts", "by_hand"])]
    losses: Option<usize>,
    /// With `--losses`, which may be 0: first let the engine move the service this many times.
    #[arg(long, value_name = "TIMES", default_value_t = 0, requires = "losses")]
    moves: usize,
    /// With `--losses`: how soon a node is missed.
    #[arg(
        long,
        value_name = "WHICH",
        default_value = "patient",
        requires = "losses"
    )]
    timeouts: Timeouts,
    /// With `--chaos` or `--losses`: what decides about the service meanwhile.
    #[arg(long, value_name = "ENGINE", default_value = "etcd")]
    engine: Engine,
    /// With `--chaos` or `--losses`: nothing can switch a node off. Each has a watchdog instead, and leases are waited for.
    #[arg(long)]
    watchdog: bool,
    /// Of these faults, play only the ones with these numbers.
    #[arg(
        long,
        value_name = "NUMBERS",
        value_delimiter = ',',
        requires = "chaos"
    )]
    only: Vec<usize>,
    /// Begin no further fault after so many minutes, and judge those that were played.
    #[arg(long, value_name = "MINUTES", requires = "chaos")]
    minutes: Option<u32>,
    /// If the promise is broken, leave faults out as long as it still is, and name those that are left. Takes many runs.
    #[arg(long, requires = "chaos")]
    shortest: bool,
    /// How many nodes have a copy of the data: 2, or 3 with DRBD 9, for which LAB_KERNEL and LAB_MODULES must name a
    /// kernel.
    #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=3))]
    nodes: u8,
    /// Break the promise on purpose; the verdict must detect it.
    #[arg(long, value_name = "HOW")]
    sabotage: Option<Sabotage>,
    /// Instead, cut the power of both nodes this many times during writes. The promise must hold, unless `--sabotage
    /// no-fsync` breaks it (by default with two power cuts).
    #[arg(long, value_name = "TIMES", conflicts_with = "full")]
    power_cuts: Option<u64>,
    /// Move the service this many times there and back with `failover`, and as often with the commands of the post, and
    /// compare the downtimes.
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
    /// The resource is replicated with protocol A and without fencing, the link breaks just before the node is lost,
    /// and the other one is forced to take over.
    ProtocolA,
    /// A node that missed the newest writes is forced to take over.
    StaleTakeover,
    /// Without fencing in drbd.conf, a node takes over because of a false statement that the other one is off.
    TwoOwners,
    /// `failover-agent` decides, and DRBD gets the false answer that its lost standby is recorded as outdated.
    FalseAnswer,
    /// `failover-agent` decides. That of the node that serves hangs, no watchdog resets this node, and the other one takes
    /// over without waiting.
    HungOwner,
    /// `failover-agent` decides, but the two nodes ask different etcds.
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
    /// Prepares files, disks and the bridge in a node.
    Dress {
        /// Address of the bridge, with the length of its prefix.
        address: String,
        #[command(flatten)]
        changes: Changes,
    },
    /// Prints the messages of the node's kernel.
    KernelLog,
    /// Waits until the store is mounted, and says so in those messages.
    TellMount,
    /// Serves records from a database, as the init of its container.
    Database,
    /// Checks a database and prints its records.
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
            eprintln!("\nthe story could not be played: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(options: &Options) -> Result<bool> {
    if let Some(Part::InNode(part)) = &options.part {
        match part {
            InNode::Dress { address, changes } => dress(address, *changes)?,
            InNode::KernelLog => print!("{}", kernel_log()?),
            InNode::TellMount => tell_mount()?,
            InNode::Database => database::serve(Path::new(DATABASE), PORT)?,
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
    let two = options.full
        || options.auto
        || options.chaos.is_some()
        || options.losses.is_some()
        || options.sabotage.is_some()
        || options.power_cuts.is_some()
        || options.by_hand.is_some();
    if options.nodes > 2 && two {
        let text = "--nodes 3 has a story of its own, and goes with no other one";
        Options::command()
            .error(error::ErrorKind::ArgumentConflict, text)
            .exit()
    }
    let decides = options.chaos.is_some() || options.losses.is_some();
    if (options.engine != Engine::Etcd || options.watchdog) && !decides {
        let text = "--engine and --watchdog go with --chaos or --losses";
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
    let cuts = |times, fsync| Plot::PowerCuts { seed, times, fsync };
    let plot = match (options.sabotage, options.power_cuts) {
        (Some(Sabotage::NoFsync), times) => cuts(times.unwrap_or(2), false),
        (Some(_), Some(_)) => Options::command()
            .error(
                error::ErrorKind::ArgumentConflict,
                "--power-cuts goes with --sabotage no-fsync alone",
            )
            .exit(),
        (Some(Sabotage::ProtocolA), None) => Plot::ProtocolA,
        (Some(Sabotage::StaleTakeover), None) => Plot::StaleTakeover,
        (Some(Sabotage::TwoOwners), None) => Plot::TwoOwners,
        (Some(Sabotage::FalseAnswer), None) => Plot::FalseAnswer,
        (Some(Sabotage::HungOwner), None) => Plot::HungOwner,
        (Some(Sabotage::TwoClusters), None) => Plot::TwoClusters,
        (None, Some(times)) => cuts(times, true),
        (None, None) if options.full => Plot::Full,
        (None, None) if options.auto => Plot::Automatic,
        (None, None) if options.chaos.is_some() => return chaos(options),
        (None, None) if options.losses.is_some() => Plot::Losses {
            engine: options.engine,
            times: options.losses.unwrap_or_default(),
            moves: options.moves,
            timeouts: options.timeouts,
            watchdog: options.watchdog,
        },
        (None, None) => match options.by_hand {
            Some(rounds) => Plot::ByHand { rounds },
            None if options.nodes > 2 => Plot::ThreeNodes,
            None => Plot::Short,
        },
    };
    let ending = play(plot)?;
    tell(options, &ending)?;
    let kept = ending.verdict.kept();
    match (options.sabotage, kept) {
        (None, _) => {}
        (Some(_), false) => println!("The sabotage shows, as it must."),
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
            "./demo --chaos {count} --engine {} --seed {seed}{}",
            engine.name(),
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
        play(Plot::Chaos {
            engine,
            faults: faults.to_vec(),
            limit,
            watchdog: options.watchdog,
        })
    };
    let ending = plays(&faults);
    if let Ok(ending) = &ending {
        tell(options, ending)?;
    }
    if !ending.as_ref().is_ok_and(|ending| ending.verdict.kept()) {
        if options.shortest {
            // A run that breaks off says nothing about a broken promise, nor the other way round.
            let kept = |ending: &Result<Ending>| ending.as_ref().ok().map(|e| e.verdict.kept());
            faults = shortest(faults, |rest| {
                println!("\ntrying: {}", again(rest));
                kept(&plays(rest)) == kept(&ending)
            });
            println!("\nthe shortest schedule that fails:");
            for fault in &faults {
                println!("{fault}");
            }
        }
        println!("\nagain: {}", again(&faults));
    }
    Ok(ending?.verdict.kept())
}

/// Prints the ending, and writes it into the files of the options.
fn tell(options: &Options, ending: &Ending) -> Result<()> {
    println!("\n{ending}");
    if let Some(path) = &options.json {
        let text = serde_json::to_string_pretty(ending).context("writing the result as JSON")?;
        std::fs::write(path, text + "\n").with_context(|| path.display().to_string())?;
    }
    if let Some(path) = &options.svg {
        std::fs::write(path, ending.to_svg()).with_context(|| path.display().to_string())?;
    }
    if options.sabotage.is_none() {
        println!(
            "{}",
            if ending.verdict.kept() {
                "The promise was kept: nothing lost, one owner at any time."
            } else {
                "THE PROMISE WAS BROKEN."
            }
        );
    }
    Ok(())
}
