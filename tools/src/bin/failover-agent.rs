//! `failover-agent`: has services taken over by themselves. What it does is in [`tools::agent`].
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

use std::io::IsTerminal;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{CommandFactory, Parser, Subcommand};
use ha_failover::{Cluster, Event, What, agent};
use serde_json::{Value, json};
use signal_hook::consts::{SIGINT, SIGTERM};
use tools::{answer, complain, exit};

const AFTER: &str = "\
Examples:
  failover-agent status r0
  failover-agent switch r0 --to node2
  failover-agent resume r0
  failover-agent forget r0

Exit status:
  0  done, or ended by a signal
  1  error, or refused; the reason is printed
  2  usage";

/// Takes services over by itself when their node is lost.
///
/// Runs on every node, as `failover-agent.service`. It decides about the resources that have
/// [resource.automatic] in the placement, by a record in etcd or by DRBD 9's quorum.
#[derive(Parser)]
#[command(name = "failover-agent", version, after_help = AFTER)]
struct Cli {
    /// The placement file.
    #[arg(long, value_name = "FILE", default_value = ha_failover::placement::DEFAULT_PATH)]
    placement: PathBuf,
    #[command(subcommand)]
    command: Option<Command>,
    /// For tests: kills itself, as `kill -9` does, at this point.
    #[arg(long, hide = true, value_name = "WHEN:WHAT")]
    die_at: Option<String>,
}

#[derive(Subcommand)]
enum Command {
    /// Shows what the agent of this node knows, does and waits for: as text on a terminal, otherwise as JSON.
    Status {
        /// One resource; all of them if left out.
        resource: Option<String>,
        /// Prints JSON on a terminal too.
        #[arg(long)]
        json: bool,
    },
    /// Moves a service to another node, from any node.
    Switch {
        /// The resource.
        resource: String,
        /// The node that will serve; one that has all the data if left out.
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Tries again at once what is held after it has failed, and restarts containers again that had failed too often.
    Resume {
        /// The resource.
        resource: String,
    },
    /// Ends the agents' decisions about a resource, so that people decide. Run it on each node, with all agents stopped.
    Forget {
        /// The resource.
        resource: String,
        /// etcd is lost for good: only this node forgets. Should its record come back, the next agent here deletes it.
        #[arg(long)]
        etcd_is_gone: bool,
    },
}

fn main() -> ExitCode {
    if let Some(ended) = tools::asked_by_packages(&Cli::command, &[], &tools::complete::names) {
        return ended;
    }
    let cli = Cli::try_parse().unwrap_or_else(|e| tools::without_suggestions(e).exit());
    let done = match &cli.command {
        None => decide(&cli.placement, cli.die_at.clone()),
        Some(Command::Forget {
            resource,
            etcd_is_gone,
        }) => cluster(&cli.placement)
            .and_then(|cluster| tools::agent::forget(&cluster, resource, *etcd_is_gone))
            .map(|()| exit::DONE),
        Some(Command::Status { resource, json }) => status(resource.as_deref(), *json),
        Some(Command::Switch { resource, to }) => switch(&cli.placement, resource, to.as_deref()),
        Some(Command::Resume { resource }) => agent::resume(resource)
            .map(|()| exit::DONE)
            .map_err(|e| e.chain()),
    };
    ExitCode::from(done.unwrap_or_else(|why| {
        complain(&format!("failover-agent: {why}"));
        exit::ERROR
    }))
}

fn decide(placement: &Path, dies_at: Option<String>) -> Result<u8, String> {
    let io = |e: std::io::Error| e.to_string();
    let (stop, ends) = UnixStream::pair().map_err(io)?;

    for signal in [SIGTERM, SIGINT] {
        let ends = ends.try_clone().map_err(io)?;
        signal_hook::low_level::pipe::register(signal, ends).map_err(io)?;
    }
    tools::journal::FAILOVER.begin();
    tools::agent::run(&cluster(placement)?, stop, dies_at).map(|()| exit::DONE)
}

fn status(resource: Option<&str>, json: bool) -> Result<u8, String> {
    let told = ask(&json!({"ask": "status", "resource": resource}))?;
    let text = if json || !std::io::stdout().is_terminal() {
        format!("{:#}", told["resources"])
    } else {
        tools::agent::summary(&told["resources"])
    };
    Ok(answer("failover-agent", &text, exit::DONE))
}

fn cluster(placement: &Path) -> Result<Cluster, String> {
    let cluster = Cluster::load(placement).map_err(|e| e.chain())?;
    Ok(tools::with_own_helper(cluster))
}

fn ask(question: &Value) -> Result<Value, String> {
    let told = agent::ask(Path::new(agent::SOCKET), question, Duration::from_secs(30))
        .map_err(|e| format!("no agent answers on this node: {e}"))?;
    match told["error"].as_str() {
        Some(why) => Err(why.to_owned()),
        None => Ok(told),
    }
}

/// As `failover switch`, which knows how to follow it.
fn switch(placement: &Path, resource: &str, to: Option<&str>) -> Result<u8, String> {
    let cluster = cluster(placement)?;
    if ha_failover::agent::shown(resource).is_none() {
        return Err(format!(
            "no agent that decides about {resource} answers on this node"
        ));
    }
    let begun = Instant::now();
    let mut tell = |event: &Event| {
        if matches!(event.what, What::Relayed(_) | What::Stays { .. }) {
            complain(&event.to_string());
        }
    };
    let report = ha_failover::operate::switch(&cluster, resource, to, &mut tell);
    let report = report.map_err(|e| e.chain())?;
    if let Some(why) = report.complaint() {
        return Err(why);
    }
    let node = report.advice.unwrap_or_default();
    let text = format!("{node} after {} ms", begun.elapsed().as_millis());
    Ok(answer("failover-agent", &text, exit::DONE))
}
