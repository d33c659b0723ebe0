//! `./demo --stock`: follows the README on virtual machines with stock Debian, while a client
//! commits rows to MariaDB. See docs/getting-started/stock.md.

mod client;
mod host;
mod inbox;
mod mariadb;
mod node;
mod operator;
mod power;
mod rack;
mod scenario;
mod vm;

use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Parser, ValueEnum};

use crate::host::{Debian, Host, Packages};
use crate::rack::Rack;
use crate::scenario::{Phase, Sabotage, Scenario};

/// Follows the README on two emulated Debian nodes and a witness while a client commits rows to MariaDB.
///
/// Exit status: 0 passed, 1 the verdict failed, 2 a step failed.
#[derive(Debug, Parser)]
#[command(bin_name = "./demo --stock")]
struct Options {
    /// The Debian release of the nodes and the container.
    #[arg(long, value_name = "RELEASE", default_value = "13")]
    debian: Debian,
    /// Install the packages in this directory instead of running `./package --quick`.
    #[arg(long, value_name = "DIR")]
    debs: Option<PathBuf>,
    /// Where images, disks and logs are kept.
    #[arg(long, default_value = "target/stock")]
    dir: PathBuf,
    /// After the quick start, switch over and replace a node; or run the phases of --only.
    #[arg(long, conflicts_with = "from")]
    create: bool,
    /// In place of the quick start, adopt a running cluster.
    #[arg(long, conflicts_with = "create")]
    adopt: bool,
    /// After adopting the cluster, skip to this phase.
    #[arg(long, value_name = "PHASE")]
    from: Option<Phase>,
    /// After adopting the cluster, run only these phases (comma-separated).
    #[arg(
        long,
        value_name = "PHASES",
        value_delimiter = ',',
        conflicts_with = "from",
        hide_possible_values = true
    )]
    only: Vec<Phase>,
    /// Lose rows on purpose at each power loss: the verdict must fail.
    #[arg(long, value_name = "HOW")]
    sabotage: Option<Sabotage>,
    /// CPUs of each node [default: 2, or 1 if the host has fewer than five].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    cpus: Option<u8>,
    /// When a step fails, keep the nodes running for inspection, and retry it on Enter.
    #[arg(long)]
    pause: bool,
    /// Build the images and exit.
    #[arg(long)]
    images_only: bool,
}

impl Options {
    fn adopts(&self) -> bool {
        self.adopt || (!self.create && (self.from.is_some() || !self.only.is_empty()))
    }

    fn phases(&self) -> Vec<Phase> {
        if self.create && self.only.is_empty() {
            return vec![Phase::Switchover, Phase::ReplaceNode, Phase::Return];
        }
        if !self.create && !self.adopts() {
            return vec![Phase::AgentPowerLoss, Phase::RebootAll, Phase::Blackout];
        }
        let all = Phase::value_variants().iter().copied();
        all.filter(|phase| self.from.is_none_or(|from| *phase >= from))
            .filter(|phase| {
                (self.only.is_empty() && phase.is_default()) || self.only.contains(phase)
            })
            .collect()
    }
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("\nthe scenario failed: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(options: &Options) -> Result<bool> {
    log("preparing QEMU and the images");
    if options.images_only {
        return Host::prepare(&options.dir, options.debian).map(|_| true);
    }
    let packages = match &options.debs {
        Some(dir) => Packages::find(dir)?,
        None => Packages::build()?,
    };
    let host = Host::prepare(&options.dir, options.debian)?;
    let has_room = std::thread::available_parallelism()?.get() >= 5;
    let rack = Rack::new(&host, options.cpus.unwrap_or(1 + u8::from(has_room)))?;
    log(format!("logs are in {}", host.run.display()));
    let outcome = Scenario::new(&rack, &packages, options).run();
    if outcome.is_err() {
        rack.save_journals();
    }
    let outcome = outcome?;
    println!("\n{outcome}");
    let kept = outcome.verdict.kept();
    println!(
        "{}",
        match (options.sabotage, kept) {
            (None, true) => "No committed row was lost.",
            (None, false) => "THE VERDICT FAILED.",
            (Some(_), false) => "The sabotage shows, as it must.",
            (Some(_), true) => "THE SABOTAGE WENT UNNOTICED.",
        }
    );
    Ok(kept)
}

/// Time since the first log line.
fn elapsed() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

fn log(text: impl Display) {
    let seconds = elapsed().as_secs();
    println!("{:3}:{:02}  {text}", seconds / 60, seconds % 60);
}
