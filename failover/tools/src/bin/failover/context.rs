//! Loads the cluster that the command line names.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use ha_failover::operate::Guard;
use ha_failover::{Cluster, Result};
use tools::failpoint::Failpoint;

use crate::cli::{self, Cli, Command, PlanCommand, RequestCommand};

pub(crate) fn cluster(cli: &Cli, guard: &Guard) -> Result<Cluster> {
    let cluster = match only_reads_or_stops(&cli.command) {
        Some(only) => Cluster::load_to_stop(&cli.placement, only),
        None => Cluster::load(&cli.placement),
    }?;
    tools::allow_files(cluster.placement());
    let mut cluster = cluster.guarded(guard).with_reason(cli.reason.clone());
    if let Some(node) = &cli.node {
        cluster = cluster.with_node_name(node);
    }
    if cli.node.is_none() && stops(&cli.command) {
        cluster = cluster.after_renaming();
    }
    if matches!(cli.command, Command::Status { .. } | Command::ServePeer) {
        let (placement, node) = (absolute(&cli.placement), cli.node.clone());
        cluster = cluster
            .with_rehearsals(move || init_in_background(&placement, node.as_deref(), "--rehearse"));
    }
    cluster = tools::with_own_helper(cluster);
    Ok(match &cli.die_at {
        Some(point) => Failpoint::new(point).install(cluster),
        None => cluster,
    })
}

/// Runs `failover init` with this flag in a detached process, which caches its results. If that fails, a later query
/// tries again.
pub(crate) fn init_in_background(placement: &Path, node: Option<&str>, flag: &str) {
    let _ = std::env::current_exe().and_then(|program| {
        std::process::Command::new(program)
            .arg("--placement")
            .arg(placement)
            .args(node.iter().flat_map(|node| ["--node", node]))
            .args(["init", flag])
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
    });
}

fn stops(command: &Command) -> bool {
    matches!(
        command,
        Command::Shutdown { .. }
            | Command::Plan {
                request: PlanCommand::Shutdown { .. },
                ..
            }
            | Command::Request(RequestCommand::Stop { .. } | RequestCommand::Down { .. })
    )
}

/// Whether a command only reads, or only stops a running service, and for which resource if it has one: such a command
/// does not need a usable placement file.
fn only_reads_or_stops(command: &Command) -> Option<Option<&str>> {
    let stops = |command: &RequestCommand| {
        matches!(
            command,
            RequestCommand::Stop { .. }
                | RequestCommand::Release { .. }
                | RequestCommand::Down { .. }
        )
    };
    match command {
        Command::Status { resource, .. } | Command::Watch(cli::Watch { resource, .. }) => {
            Some(resource.as_deref())
        }
        Command::Snapshots { resource, .. }
        | Command::Space { resource }
        | Command::History { resource, .. }
        | Command::WaitSync { resource, .. } => Some(Some(resource)),
        Command::Shutdown { .. } => Some(None),
        Command::Plan {
            request: PlanCommand::Request(command),
            ..
        }
        | Command::Request(command)
            if stops(command) =>
        {
            Some(Some(command.resource()))
        }
        _ => None,
    }
}

/// If the shell's current directory is in the store, this process would prevent unmounting it.
pub(crate) fn leave_directory() {
    let _ = std::env::set_current_dir("/");
}

pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
