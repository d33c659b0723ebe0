//! Passes a command that needs the mounted store on to the active node.

use std::os::unix::process::CommandExt;

use ha_failover::{Cluster, Error, ErrorKind, Placement, Result};

use crate::cli::{Cli, Command, Login, PlanCommand, RequestCommand};
use crate::{admin, containers};

/// The resource of such a command, if its store is not mounted here.
pub(crate) fn candidate(cli: &Cli) -> Option<&str> {
    let resource = match &cli.command {
        Command::Request(request)
        | Command::Plan {
            request: PlanCommand::Request(request),
            ..
        } => match request {
            RequestCommand::StopContainer { resource, .. }
            | RequestCommand::StartContainer { resource, .. }
            | RequestCommand::Restart { resource, .. }
            | RequestCommand::Snapshot { resource, .. }
            | RequestCommand::RestoreSnapshot { resource, .. }
            | RequestCommand::DeleteSnapshot { resource, .. }
            | RequestCommand::Rollback { resource, .. } => resource,
            _ => return None,
        },
        Command::Snapshots { resource, .. } | Command::Space { resource } => resource,
        Command::Check(check)
        | Command::Plan {
            request: PlanCommand::Check(check),
            ..
        } if check.options().if_older.is_none() => check.options().resource.as_ref()?,
        _ => return None,
    };
    let placement = Placement::load(&cli.placement).ok()?;
    let store = &placement.resource(resource).ok()?.mount;
    let mounts = node_ops::mounts::table().ok()?;
    mounts
        .iter()
        .all(|mount| mount.mount_point != *store)
        .then_some(resource.as_str())
}

/// Whether the command reports a failed login. The others go on here, and say where to run them.
pub(crate) fn needs_login(cli: &Cli) -> bool {
    match &cli.command {
        Command::Request(request)
        | Command::Plan {
            request: PlanCommand::Request(request),
            ..
        } => matches!(
            request,
            RequestCommand::StopContainer { .. }
                | RequestCommand::StartContainer { .. }
                | RequestCommand::Rollback { .. }
        ),
        command => !matches!(command, Command::Snapshots { .. } | Command::Space { .. }),
    }
}

/// Runs ssh in place of this process if DRBD shows a peer as Primary. Otherwise it returns.
pub(crate) fn to_active_node(
    cli: &Cli,
    cluster: &Cluster,
    resource: &str,
    login: &Login,
) -> Result<()> {
    // A forwarded command has `--node`, so it cannot loop.
    if cli.node.is_some() {
        return Ok(());
    }
    let drbd = cluster.node(resource)?.drbd().ok().flatten();
    let Some(active) = drbd.as_ref().and_then(|drbd| drbd.primary_peer()) else {
        return Ok(());
    };
    let arguments: Vec<_> = std::env::args_os()
        .skip(1)
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let error = Error::new(
        ErrorKind::Peer,
        format!("{resource} is active on {active}, and the login there failed"),
    )
    .remedy(format!("run the command on {active}"));
    Err(
        match admin::context(cli, login)?.remote_command(active, &arguments) {
            Ok(ssh) if matches!(cli.command, Command::Shell { .. }) => {
                match ha_admin::Shell::pass_on(ssh) {
                    Ok(status) => std::process::exit(containers::exit_code(status).into()),
                    Err(e) => error.caused_by(e),
                }
            }
            Ok(mut ssh) => error.caused_by(ssh.exec()),
            Err(e) => error.caused_by(e),
        },
    )
}
