//! `./measure`: measures whole operations beside their rivals, and writes `docs/report`.

mod cost;
mod draw;
mod measured;
mod page;
mod probe;
mod programs;
mod scale;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use uml_lab::{Lab, LabBuilder};

use measured::Measured;

/// Where the report is, from the top of the repository.
const REPORT: &str = "docs/report";

/// Measures whole operations beside their rivals on real nodes, and writes tables and plots into docs/report.
///
/// Nothing else should run on the machine. LAB_KERNEL and LAB_MODULES name a kernel with DRBD 9, for what needs one.
/// RIVAL_REACTOR names the program drbd-reactor. BTRFS_BENCH_DIR names a directory on a Btrfs of this machine, for `send`.
#[derive(Debug, Parser)]
#[command(
    name = "./measure",
    bin_name = "./measure",
    disable_help_subcommand = true
)]
struct Options {
    /// What to measure; by default all, which takes hours.
    parts: Vec<Part>,
    /// Only see that it works: small, once, unoptimised, without Pacemaker and DRBD 9. Writes into target/report.
    #[arg(long)]
    quick: bool,
    /// How many takeovers and moves each way gets.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// How long each setting runs under load, for `alarms`.
    #[arg(long, value_name = "SECONDS", default_value_t = 1800, value_parser = clap::value_parser!(u16).range(1..))]
    load: u16,
    /// Only these numbers of stores, containers or nodes.
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    only: Vec<usize>,
    /// Measure nothing, and make tables and plots of the samples in docs/report.
    #[arg(long, conflicts_with = "quick")]
    draw: bool,
    #[arg(long, hide = true, default_value = "unknown")]
    commit: String,
    #[arg(long, hide = true, requires = "modules")]
    kernel: Option<PathBuf>,
    #[arg(long, hide = true)]
    modules: Option<PathBuf>,
    #[command(subcommand)]
    probe: Option<probe::Probe>,
}

impl Options {
    /// The kernel with DRBD 9, and its modules.
    fn drbd9(&self) -> Option<(&Path, &Path)> {
        self.kernel
            .as_deref()
            .zip(self.modules.as_deref())
            .filter(|_| !self.quick)
    }

    fn lab(&self, drbd9: bool) -> LabBuilder {
        let lab = Lab::builder().name("report");
        match self.drbd9().filter(|_| drbd9) {
            Some((kernel, modules)) => lab.kernel(kernel).modules(modules),
            None => lab,
        }
    }
}

/// What is measured in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// From the loss of a node to the first acknowledged write.
    Takeover,
    /// False alarms under CPU, disk and network load.
    Alarms,
    /// The time without service in a planned move.
    Move,
    /// The bytes that a commit writes.
    Writes,
    /// MariaDB's commits per second.
    Database,
    /// From blank disks to a healthy store.
    Create,
    /// A node with 1 to 100 stores.
    Stores,
    /// A store with 1 to 100 containers. Writes into target/report.
    Containers,
    /// A store on 2 to 5 nodes. Writes into target/report.
    Nodes,
    /// Reading the state of 1 to 1000 resources.
    State,
    /// Sending a snapshot into a file.
    Send,
}

impl Part {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Whether the report has a section for it.
    fn is_published(self) -> bool {
        !matches!(self, Part::Containers | Part::Nodes)
    }

    fn measure(self, options: &Options) -> Result<Measured> {
        let mut measured = Measured::begin(self, options)?;
        match self {
            Part::Takeover => programs::takeovers(options, &mut measured),
            Part::Alarms => programs::false_alarms(options, &mut measured),
            Part::Move => programs::moves(options, &mut measured),
            Part::Writes => cost::writes(options, &mut measured),
            Part::Database => cost::commits(options, &mut measured),
            Part::Create => cost::creations(options, &mut measured),
            Part::Stores | Part::Containers | Part::Nodes => {
                scale::all(self, options, &mut measured)
            }
            Part::State => programs::bench("drbd_state", &[], options, &mut measured)?,
            Part::Send => programs::bench("btrfs", &["streams"], options, &mut measured)?,
        }
        Ok(measured)
    }
}

/// A program that was built with this one.
fn program(name: &str) -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name(name))
}

/// The directory for logs, and for a report that does not count.
fn scratch() -> Result<PathBuf> {
    let dir = program("../report")?;
    std::fs::create_dir_all(&dir)?;
    Ok(dir.canonicalize()?)
}

fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(probe) = &options.probe {
        return probe.run();
    }
    let mut failed = Vec::new();
    for &part in Part::value_variants() {
        if !options.parts.is_empty() && !options.parts.contains(&part) {
            continue;
        }
        let dir = if options.quick || !part.is_published() {
            scratch()?
        } else {
            REPORT.into()
        };
        if !options.draw {
            println!("== {}", part.name());
            let measured = part.measure(&options)?;
            failed.extend(measured.failed.clone());
            if measured.rows.is_empty() {
                println!("nothing was measured; the report stays as it is");
                continue;
            }
            measured.save(part, &dir)?;
        }
        if let Some(measured) = Measured::load(part, &dir)? {
            println!("\n{}", page::section(part, &measured));
            draw::plot(part, &measured, &dir)?;
        }
        if !options.quick {
            for (path, text) in page::pages(Path::new("."))? {
                std::fs::write(path, text)?;
            }
        }
    }
    ensure!(failed.is_empty(), "these broke off: {}", failed.join("; "));
    Ok(())
}
