//! `doctor`: checks the configuration of a cluster.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, ValueEnum};
use node_ops::{shown, shown_lines};
use tools::doctor::{self, DrbdVersion, Finding, Options, Report, Severity};
use tools::exit;

const AFTER: &str = "\
Examples:
  doctor
  doctor --tree node1=copies/node1 --tree node2=copies/node2 --fix-into corrected

Exit status:
  0  no error was found; there may be warnings
  1  a file cannot be read or written
  2  usage error
  3  an error was found";

/// Checks the DRBD, Btrfs and LXC configuration of a cluster.
///
/// Without `--tree` it checks this node and the peers that the placement reaches over ssh, and compares the placement
/// with each running system. That needs root.
///
/// A tree is a directory with the files of one node at their usual paths: etc/drbd.conf, etc/network/interfaces,
/// etc/lxc/, etc/fstab, etc/modprobe.d/, and the containers' configurations. Nothing in it is changed and nothing is
/// run; corrected copies are written to the directory of `--fix-into`.
#[derive(Debug, Parser)]
#[command(name = "doctor", version, after_help = AFTER)]
struct Cli {
    /// The files of a node: NAME=DIRECTORY; once for each node [default: the running nodes].
    #[arg(long = "tree", value_name = "NAME=DIR", value_parser = tree_argument)]
    trees: Vec<(String, PathBuf)>,
    /// The placement file [default without --tree: /etc/ha-failover/placement.toml].
    #[arg(long, value_name = "FILE")]
    placement: Option<PathBuf>,
    /// The setup commands in order, one per line as "NODE: COMMAND" ("all" for every node).
    #[arg(long, value_name = "FILE")]
    commands: Option<PathBuf>,
    /// Writes the files of each node to DIR/NAME, with all automatic corrections, and then checks those;
    /// DIR must be new or empty.
    #[arg(long, value_name = "DIR", requires = "trees")]
    fix_into: Option<PathBuf>,
    /// The DRBD version to check for [default: that of the loaded module; with --tree, 8.4 unless the files need 9].
    #[arg(long, value_name = "VERSION", value_enum)]
    drbd: Option<Drbd>,
    /// The version N of the drbd-utils 9.N that read the files with DRBD 9; newer options are reported, and left out of
    /// corrected files.
    #[arg(long, value_name = "N", default_value_t = 22)]
    drbd_utils: u16,
    /// Prints one JSON document.
    #[arg(long)]
    json: bool,
}

/// Versions of DRBD that need different settings in drbd.conf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Drbd {
    #[value(name = "8.4")]
    V84,
    #[value(name = "9")]
    V9,
}

fn tree_argument(text: &str) -> Result<(String, PathBuf), String> {
    match text.split_once('=') {
        Some((name, dir)) if !name.is_empty() && !dir.is_empty() => {
            Ok((name.to_owned(), PathBuf::from(dir)))
        }
        _ => Err("expected NAME=DIRECTORY".into()),
    }
}

fn main() -> ExitCode {
    if let Some(ended) = tools::asked_by_packages(&Cli::command, &[], &|_| Vec::new()) {
        return ended;
    }
    let cli = Cli::try_parse().unwrap_or_else(|e| tools::without_suggestions(e).exit());
    tools::journal::DOCTOR.begin();
    run(cli)
        .unwrap_or_else(|error| {
            let causes = std::iter::successors(Some(&*error), |&error| error.source());
            let text = causes
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(": ");
            tracing::info!(exit = exit::ERROR, "{}", shown_lines(&text));
            tools::complain(&format!("doctor: {text}"));
            exit::ERROR
        })
        .into()
}

fn run(cli: Cli) -> Result<u8, Box<dyn Error>> {
    let mut options = Options::default();
    options.trees = cli.trees;
    options.placement = cli.placement;
    options.commands = cli.commands;
    options.fix_into = cli.fix_into;
    options.drbd = cli.drbd.map(|version| match version {
        Drbd::V84 => DrbdVersion::V84,
        Drbd::V9 => DrbdVersion::V9,
    });
    options.drbd_utils = cli.drbd_utils;
    options.helper = std::env::current_exe()
        .ok()
        .map(|program| program.with_file_name("drbd-helper"));
    let mut report = doctor::check(&options)?;
    let text = if cli.json {
        // Programs select by code, so JSON keeps every finding.
        serde_json::to_string_pretty(&report)?
    } else {
        report.collapse_duplicates();
        render(&report)
    };
    let (errors, warnings) = (report.errors, report.warnings);
    let exit = if errors == 0 {
        exit::DONE
    } else {
        exit::REFUSED
    };
    tracing::info!(
        errors,
        warnings,
        exit,
        "checked {}",
        report.nodes.join(", ")
    );
    Ok(tools::answer("doctor", &text, exit))
}

fn render(report: &Report) -> String {
    let fixes = report.fixed.iter().flatten().map(|fix| {
        let line = format!("corrected: {} {}: {}", fix.node, fix.file, fix.what);
        shown(&line).to_string()
    });
    let mut lines: Vec<_> = fixes
        .chain(report.findings.iter().map(render_finding))
        .collect();
    let drbd = match report.drbd {
        DrbdVersion::V84 => "8.4",
        DrbdVersion::V9 => "9",
    };
    let count = |n: usize, what: &str| {
        let plural = if n == 1 { "" } else { "s" };
        format!("{n} {what}{plural}")
    };
    lines.push(format!(
        "{}, {}, for DRBD {drbd}, on {}",
        count(report.errors, "error"),
        count(report.warnings, "warning"),
        report.nodes.join(", ")
    ));
    shown_lines(&lines.join("\n")).to_string()
}

fn render_finding(finding: &Finding) -> String {
    let severity = match finding.severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
    };
    let node = finding
        .node
        .as_ref()
        .map(|n| format!("{n}: "))
        .unwrap_or_default();
    // It may quote files that others have written.
    let message = format!("{severity}: {node}{} [{}]", finding.message, finding.code);
    let mut lines = shown_lines(&message).to_string();
    for p in &finding.evidence {
        let (file, text) = (shown(&p.file), p.text.trim());
        let text = shown_lines(text);
        lines.push_str(&match p.text.trim() {
            "" => format!("\n  {file}"),
            _ => format!("\n  {file}:{}:{}: {text}", p.line, p.column),
        });
    }
    lines.push_str(&format!("\n  = {}", shown_lines(&finding.remedy)));
    lines
}
