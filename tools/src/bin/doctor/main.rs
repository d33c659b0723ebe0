//! `doctor`: finds problems in a two-node set-up from its files, before anything runs.
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod checks;
mod commands;
mod fix;
mod lxc;
mod network;
mod nodes;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, ValueEnum};
use drbd_conf::Drbdadm;
use ha_failover::placement::Placement;
use node_ops::{shown, shown_lines};
use serde::Serialize;
use tools::exit;

const AFTER: &str = "\
Examples:
  doctor
  doctor --tree node1=copies/node1 --tree node2=copies/node2 --fix-into corrected

Exit status:
  0  no error was found; there may be warnings
  1  something cannot be read
  2  usage
  3  an error was found";

/// Finds what will go wrong in a set-up of DRBD, Btrfs and LXC, from its files.
///
/// Without `--tree` it looks at this node and, where the placement has an `ssh`, at the others; it says as well what
/// does not fit between the placement and each machine. That needs root.
///
/// A tree is a directory with the files of one node at their usual paths: etc/drbd.conf, etc/network/interfaces,
/// etc/lxc/, etc/fstab, etc/modprobe.d/, and the containers' configurations. Nothing in it is changed and nothing is
/// run; corrected copies are written to the directory of `--fix-into`.
#[derive(Debug, Parser)]
#[command(name = "doctor", version, after_help = AFTER)]
struct Cli {
    /// The files of a node: NAME=DIRECTORY; once for each node [default: the nodes themselves].
    #[arg(long = "tree", value_name = "NAME=DIR", value_parser = tree_argument)]
    trees: Vec<(String, PathBuf)>,
    /// What belongs together, and who owns it [default without --tree: /etc/ha-failover/placement.toml].
    #[arg(long, value_name = "FILE")]
    placement: Option<PathBuf>,
    /// The commands of the set-up in order, one per line as "NODE: COMMAND" ("all" for every node).
    #[arg(long, value_name = "FILE")]
    commands: Option<PathBuf>,
    /// Writes the files of each node to DIR/NAME, with all corrections that need no decision, and then checks those;
    /// DIR must be new or empty.
    #[arg(long, value_name = "DIR", requires = "trees")]
    fix_into: Option<PathBuf>,
    /// The DRBD version of the nodes: each refuses options of the other, and with one of them the whole file. By
    /// default, the release whose drbdadm can read everything in the files; if that is both or none, 8.4.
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

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Severity {
    /// It will fail, or lose data.
    Error,
    /// It works, but should be changed.
    Warning,
}

/// A position in one of the files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Place {
    file: String,
    line: usize,
    column: usize,
    text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Finding {
    code: String,
    severity: Severity,
    /// The node, if the finding is about the files of one node.
    node: Option<String>,
    message: String,
    evidence: Vec<Place>,
    remedy: String,
}

impl Finding {
    /// For people.
    fn text(&self) -> String {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let node = self
            .node
            .as_ref()
            .map(|n| format!("{n}: "))
            .unwrap_or_default();
        // It may quote files that others have written.
        let message = format!("{severity}: {node}{} [{}]", self.message, self.code);
        let mut lines = shown_lines(&message).to_string();
        for p in &self.evidence {
            let (file, text) = (shown(&p.file), p.text.trim());
            let text = shown_lines(text);
            lines.push_str(&format!("\n  {file}:{}:{}: {text}", p.line, p.column));
        }
        lines.push_str(&format!("\n  = {}", shown_lines(&self.remedy)));
        lines
    }
}

#[derive(Serialize)]
struct Report<'a> {
    nodes: Vec<&'a str>,
    /// The release that the files are for.
    drbd: &'static str,
    errors: usize,
    warnings: usize,
    findings: &'a [Finding],
    /// With `--fix-into`: the changes; the findings are about the remaining problems.
    #[serde(skip_serializing_if = "Option::is_none")]
    fixed: Option<&'a [fix::Fixed]>,
}

fn main() -> ExitCode {
    if let Some(ended) = tools::asked_by_packages(&Cli::command, &[], &|_| Vec::new()) {
        return ended;
    }
    let cli = Cli::try_parse().unwrap_or_else(|e| tools::without_suggestions(e).exit());
    tools::journal::DOCTOR.begin();
    match run(&cli) {
        Ok(Found {
            nodes,
            findings,
            reader,
            fixed,
        }) => {
            // Programs select by code, so JSON keeps every one.
            let findings = if cli.json {
                findings
            } else {
                once_per_cause(findings)
            };
            let errors = findings
                .iter()
                .filter(|f| f.severity == Severity::Error)
                .count();
            let report = Report {
                drbd: match reader {
                    Drbdadm::V84 => "8.4",
                    _ => "9",
                },
                nodes: nodes.iter().map(String::as_str).collect(),
                errors,
                warnings: findings.len() - errors,
                findings: &findings,
                fixed: fixed.as_deref(),
            };
            let text = if cli.json {
                match serde_json::to_string_pretty(&report) {
                    Ok(text) => text,
                    Err(e) => {
                        tools::complain(&format!("doctor: {e}"));
                        return exit::ERROR.into();
                    }
                }
            } else {
                let fixed = fixed.iter().flatten().map(fix::Fixed::text);
                let mut lines: Vec<_> = fixed.chain(findings.iter().map(Finding::text)).collect();
                let warnings = report.warnings;
                let count = |n: usize, what: &str| {
                    let plural = if n == 1 { "" } else { "s" };
                    format!("{n} {what}{plural}")
                };
                lines.push(format!(
                    "{}, {}, for DRBD {}, on {}",
                    count(errors, "error"),
                    count(warnings, "warning"),
                    report.drbd,
                    report.nodes.join(", ")
                ));
                shown_lines(&lines.join("\n")).to_string()
            };
            let status = if errors == 0 {
                exit::DONE
            } else {
                exit::REFUSED
            };
            let (on, warnings) = (report.nodes.join(", "), report.warnings);
            tracing::info!(errors, warnings, exit = status, "looked at {on}");
            tools::answer("doctor", &text, status).into()
        }
        Err(text) => {
            let text = shown_lines(&text);
            tracing::info!(exit = exit::ERROR, "{text}");
            tools::complain(&format!("doctor: {text}"));
            exit::ERROR.into()
        }
    }
}

/// Keeps only the first, most severe finding about each `become-primary-on` line: removing it settles them all.
fn once_per_cause(mut findings: Vec<Finding>) -> Vec<Finding> {
    const CODES: [&str; 3] = ["startup-owner", "boot-promotion", "become-primary-on"];
    let mut seen = BTreeSet::new();
    findings.retain(|f| {
        let line = f.evidence.first().map(|at| (at.file.clone(), at.line));
        !CODES.contains(&f.code.as_str()) || seen.insert((f.node.clone(), line))
    });
    findings
}

/// The drbdadm that will read the files.
fn reader(cli: &Cli, trees: &BTreeMap<String, tree::Tree>) -> Drbdadm {
    let v9 = Drbdadm::V9 {
        utils: cli.drbd_utils,
    };
    let configs = || {
        trees
            .values()
            .filter_map(|t| t.drbd.as_ref()?.as_ref().ok())
    };
    let all_read = |reader| configs().all(|c| c.is_read_by(reader));
    let runs = || node_ops::modules::version("drbd").ok().flatten();
    let here = cli.trees.is_empty().then(runs).flatten();
    match cli.drbd {
        Some(Drbd::V84) => Drbdadm::V84,
        Some(Drbd::V9) => v9,
        None if here
            .as_ref()
            .is_some_and(|version| version.starts_with("9.")) =>
        {
            v9
        }
        None if here.is_some() => Drbdadm::V84,
        None if !all_read(Drbdadm::V84) && all_read(v9) => v9,
        None => Drbdadm::V84,
    }
}

/// The findings, and the corrections made before, if requested.
struct Found {
    nodes: Vec<String>,
    findings: Vec<Finding>,
    reader: Drbdadm,
    fixed: Option<Vec<fix::Fixed>>,
}

fn run(cli: &Cli) -> Result<Found, String> {
    let mut running = None;
    let mut named = cli.trees.clone();
    let placement = match &cli.placement {
        _ if named.is_empty() => {
            let default = Path::new(ha_failover::placement::DEFAULT_PATH);
            let nodes = nodes::Nodes::look(cli.placement.as_deref().unwrap_or(default))?;
            named.clone_from(&nodes.trees);
            let placement = nodes.cluster.as_ref().map(|c| c.placement().clone());
            running = Some(nodes);
            placement
        }
        Some(path) => Some(Placement::load(path).map_err(|e| e.to_string())?),
        None => None,
    };
    let resources = placement.iter().flat_map(|p| &p.resources);
    let lxcpaths: BTreeSet<PathBuf> = resources.map(|r| r.lxcpath.clone()).collect();
    let mut trees = BTreeMap::new();
    for (name, dir) in &named {
        if trees
            .insert(name.clone(), tree::Tree::read(name, dir, &lxcpaths)?)
            .is_some()
        {
            return Err(format!("two trees of {name}"));
        }
    }
    let reader = reader(cli, &trees);
    let mut fixed = None;
    if let Some(into) = &cli.fix_into {
        fixed = Some(fix::write(&trees, into, reader)?);
        for (name, tree) in &mut trees {
            *tree = tree::Tree::read(name, &into.join(name), &lxcpaths)?;
        }
    }
    let commands = match &cli.commands {
        Some(path) => commands::read(path, trees.keys().map(String::as_str))?,
        None => Vec::new(),
    };
    let mut findings = checks::all(&trees, reader, placement.as_ref(), &commands);
    if let Some(running) = running {
        running.complete(&mut findings);
    }
    findings.sort_by(|a, b| (a.severity, &a.evidence).cmp(&(b.severity, &b.evidence)));
    findings.dedup();
    Ok(Found {
        nodes: named.into_iter().map(|(name, _)| name).collect(),
        findings,
        reader,
        fixed,
    })
}
