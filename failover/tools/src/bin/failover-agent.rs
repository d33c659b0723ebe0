//! `failover-agent`: the automatic failover daemon. The logic is in [`ha_agent`].
#![warn(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

use std::io::IsTerminal;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use clap::{CommandFactory, Parser, Subcommand};
use ha_core::human;
use ha_failover::agent::{self, AgentState, Client, ResourceStatus};
use ha_failover::disarmed::Disarmed;
use ha_failover::{Cluster, Event, EventKind};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tools::failpoint::Failpoint;
use tools::{answer, complain, exit};

const AFTER: &str = "\
Examples:
  failover-agent status r0
  failover-agent switch r0 --to node2
  failover-agent resume r0
  failover-agent enroll
  failover-agent forget r0

Exit status:
  0  success, or stopped by a signal
  1  error, or refused; the reason is printed
  2  usage";

/// Automatic failover of LXC containers on DRBD.
///
/// Runs on every node, as `failover-agent.service`. It manages the resources that have
/// [resource.automatic] in the placement, using an etcd lease or DRBD 9 quorum.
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
    /// Show the state of this node's agent: as text on a terminal, otherwise as JSON.
    Status {
        /// One resource; all if omitted.
        resource: Option<String>,
        /// Print JSON on a terminal too.
        #[arg(long)]
        json: bool,
    },
    /// Switch a resource over to another node. Run it on any node.
    #[command(visible_alias = "switchover")]
    Switch {
        /// The resource.
        resource: String,
        /// The target node; any up-to-date standby if omitted.
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Retry automatic recovery now, and reset its pauses and the failover limit.
    Resume {
        /// The resource.
        resource: String,
    },
    /// Bind this node's name in etcd to this machine, which locks out the one that it replaces.
    Enroll,
    /// Delete a resource's record in etcd and return to manual failover. Run it on each node, with
    /// all agents stopped.
    Forget {
        /// The resource.
        resource: String,
        /// etcd is lost: change only this node. If the record reappears, a background process or the
        /// next agent here deletes it.
        #[arg(long)]
        etcd_is_gone: bool,
    },
    /// Wait for etcd, and delete the record that `forget --etcd-is-gone` has abandoned.
    #[command(hide = true)]
    Discard { resource: String },
}

fn main() -> ExitCode {
    if let Some(ended) = tools::asked_by_packages(&Cli::command, &[], &tools::complete::names) {
        return ended;
    }
    let cli = Cli::try_parse().unwrap_or_else(|e| tools::without_suggestions(e).exit());
    ExitCode::from(run(&cli).unwrap_or_else(|error| {
        complain(&format!("failover-agent: {error}"));
        exit::ERROR
    }))
}

fn run(cli: &Cli) -> Result<u8> {
    match &cli.command {
        None => run_daemon(cli)?,
        Some(Command::Forget {
            resource,
            etcd_is_gone,
        }) => forget(&cli.placement, resource, *etcd_is_gone)?,
        Some(Command::Discard { resource }) => discard(&cli.placement, resource)?,
        Some(Command::Enroll) => ha_agent::enroll(&load(&cli.placement)?)?,
        Some(Command::Resume { resource }) => agent::resume(resource).map_err(with_causes)?,
        Some(Command::Status { resource, json }) => return status(resource.as_deref(), *json),
        Some(Command::Switch { resource, to }) => {
            return switch(&load(&cli.placement)?, resource, to.as_deref());
        }
    }
    Ok(exit::DONE)
}

fn with_causes(error: ha_failover::Error) -> anyhow::Error {
    anyhow!(error.chain())
}

fn load(placement: &Path) -> Result<Cluster> {
    Cluster::load(placement)
        .map(tools::with_own_helper)
        .map_err(with_causes)
}

fn forget(placement: &Path, resource: &str, etcd_is_gone: bool) -> Result<()> {
    ha_agent::forget(&load(placement)?, resource, etcd_is_gone)?;
    if !etcd_is_gone {
        return Ok(());
    }
    complain(&format!(
        "failover-agent: a node that has not run `forget` still trusts the old record of {resource}. \
         Do not start its agent before DRBD has connected"
    ));
    let mut discard = std::process::Command::new("/proc/self/exe");
    discard
        .arg0("failover-discard")
        .arg("--placement")
        .arg(std::path::absolute(placement)?)
        .current_dir("/")
        .args(["discard", "--", resource]);
    let spawned = discard
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn();
    spawned
        .map(drop)
        .context("cannot watch for the return of etcd; start failover-agent, which does")
}

fn discard(placement: &Path, resource: &str) -> Result<()> {
    // It outlasts the operator's session.
    signal_hook::flag::register(SIGHUP, Arc::default())?;
    Ok(ha_agent::discard_abandoned(&load(placement)?, resource)?)
}

fn run_daemon(cli: &Cli) -> Result<()> {
    let (stop, trigger) = UnixStream::pair()?;
    for signal in [SIGTERM, SIGINT] {
        signal_hook::low_level::pipe::register(signal, trigger.try_clone()?)?;
    }
    let mut cluster = load(&cli.placement)?;
    if let Some(point) = &cli.die_at {
        cluster = Failpoint::new(point).install_in_agent(cluster);
    }
    Ok(tools::agent_log::run(&cluster, stop)?)
}

/// Like `failover switch`, but only through the agent.
fn switch(cluster: &Cluster, resource: &str, to: Option<&str>) -> Result<u8> {
    if agent::status(resource).is_none() {
        bail!("no running agent manages {resource} on this node");
    }
    let started = Instant::now();
    let mut observer = |event: &Event| {
        if matches!(event.what, EventKind::Relayed(_) | EventKind::Stays { .. }) {
            complain(&event.text());
        }
    };
    let report =
        ha_failover::operate::switch(cluster, resource, to, &mut observer).map_err(with_causes)?;
    if let Some(why) = report.error_message() {
        bail!(why);
    }
    let result = report.advice.as_deref().unwrap_or("done");
    let text = format!("{result} after {}", human::duration(started.elapsed()));
    Ok(answer("failover-agent", &text, exit::DONE))
}

fn status(resource: Option<&str>, json: bool) -> Result<u8> {
    let statuses = Client::default().statuses(resource)?;
    let text = if json || !std::io::stdout().is_terminal() {
        // A `Value` sorts the keys, as released.
        format!("{:#}", serde_json::to_value(statuses)?)
    } else if statuses.is_empty() {
        format!(
            "failover-agent does not manage {}",
            resource.unwrap_or("any resource")
        )
    } else {
        let all: Vec<_> = statuses.into_iter().map(render).collect();
        node_ops::shown_lines(&all.join("\n\n")).to_string()
    };
    Ok(answer("failover-agent", &text, exit::DONE))
}

/// A headline, and a row for each fact that the headline does not state.
fn render(status: ResourceStatus) -> String {
    let headline = format!("{}: {}", status.resource, status.description());
    let list = |names: Vec<String>| (!names.is_empty()).then(|| names.join(", "));
    let health = |(name, ready)| format!("{name} {}", if ready { "healthy" } else { "UNHEALTHY" });
    let owner = status
        .owner
        .zip(status.epoch)
        .map(|(owner, epoch)| format!("{owner}, epoch {epoch}"));
    let lease = status
        .lease_left_s
        .map(|left| format!("{} left", human::seconds(left)));
    let downtime = status.last_failover.map(|times| {
        let [total, start] = [times.downtime_ms, times.start_ms].map(human::millis);
        format!(
            "{total} of downtime since a peer was last shown as active, including {start} to start"
        )
    });
    let mode = status
        .disarmed
        .filter(|_| status.state != AgentState::Manual);
    let blocked = status.held.filter(|_| {
        !matches!(
            status.state,
            AgentState::Blocked | AgentState::ActiveDegraded
        )
    });
    let rows = [
        ("active node", status.served_by.or(Some("none".into()))),
        ("owner", owner),
        ("up to date", list(status.current)),
        ("lease", lease),
        (
            "containers",
            list(status.ready.into_iter().map(health).collect()),
        ),
        ("last start", downtime),
        ("watchdog", status.watchdog_device),
        ("no watchdog", status.watchdog_error),
        ("placement", status.placement),
        ("differs on", list(status.differs)),
        ("error", status.engine),
        ("mode", mode.as_ref().map(Disarmed::line)),
        ("etcd", status.engine_warning),
        ("delayed", blocked),
        ("unsafe", status.unprotected),
        ("fencing", status.fencing_failed),
    ];
    let rows = rows
        .into_iter()
        .filter_map(|(label, value)| Some(format!("\n  {label:12} {}", value?)));
    std::iter::once(headline).chain(rows).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_text_omits_empty_rows_and_shows_a_reason_only_once() {
        let mut status = ResourceStatus::new("r0");
        status.set_active();
        status.served_by = Some("node1".into());
        status.ready.insert("db".into(), false);
        assert_eq!(
            render(status.clone()),
            "r0: active on this node\n  active node  node1\n  containers   db UNHEALTHY"
        );
        status.held = Some("mount failed".into());
        assert_eq!(render(status.clone()).matches("mount failed").count(), 1);
        status.set_state(AgentState::Blocked, "blocked: mount failed");
        assert_eq!(render(status).matches("mount failed").count(), 1);
    }
}
