//! Maps each command to its handler.

use std::io;

use ha_failover::operate::{self, Guard};
use ha_failover::{Error, ErrorKind, Result};

use crate::cli::{Cli, Command, Login, PlanCommand};
use crate::output::Output;
use crate::{
    admin, boot, checks, containers, context, control, drill, forward, init, nagios, operations,
    plan, query, snapshots, status, watch,
};

/// Whether the command may run ssh or a shell on the terminal.
pub(crate) fn needs_terminal(cli: &Cli) -> bool {
    match &cli.command {
        Command::Admin(_)
        | Command::Checklist { .. }
        | Command::CheckMachines(_)
        | Command::Containers { .. }
        | Command::Logs { .. }
        | Command::ServeAdmin
        | Command::Shell { .. }
        | Command::Plan {
            request: PlanCommand::Admin(_),
            ..
        } => true,
        Command::CreateContainer(options)
        | Command::Plan {
            request: PlanCommand::CreateContainer(options),
            ..
        } => options.low_level().is_none(),
        _ => forward::candidate(cli).is_some(),
    }
}

/// Runs the command and returns its exit status.
pub(crate) fn run(cli: &Cli, guard: &Guard) -> Result<u8> {
    if std::env::var_os(tools::INSIDE_HANDLER).is_some() {
        let text = "called from a handler of DRBD: DRBD waits for the handler, and this command would wait for DRBD";
        let remedy = "start it separately, for example with `systemd-run --no-block failover ...`";
        return Err(Error::new(ErrorKind::Usage, text).remedy(remedy));
    }
    tools::journal::FAILOVER.begin();
    let output = Output::of(cli);
    let cluster = || context::cluster(cli, guard);
    let reason = cli.reason.as_deref();
    if let Some(resource) = forward::candidate(cli) {
        match forward::to_active_node(cli, &cluster()?, resource, &Login::default()) {
            Err(error) if forward::needs_login(cli) => return Err(error),
            _ => {}
        }
    }
    match &cli.command {
        Command::Status {
            resource,
            here,
            nagios: true,
        } => Ok(nagios::run(cluster(), resource.as_deref(), *here, &output)),
        Command::Status { resource, here, .. } => {
            status::run(&cluster()?, resource.as_deref(), *here, &output)
        }
        Command::Watch(options) => watch::run(cli, options),
        Command::Why { resource, of } => query::why(&cluster()?, resource, of.as_deref(), &output),
        Command::History { resource, svg } => {
            query::history(&cluster()?, resource, svg.as_deref(), &output)
        }
        Command::Explain { code } => query::explain(code, &output),
        Command::Snapshots {
            resource,
            container,
        } => snapshots::list(cluster()?.node(resource)?, container.as_deref(), &output),
        Command::Space { resource } => snapshots::space(cluster()?.node(resource)?, &output),
        Command::Admin(command) => admin::run(cli, command, false),
        Command::Checklist { tick, by, login } => {
            admin::checklist(cli, by.as_deref().map(|by| (&tick[..], by)), login, &output)
        }
        Command::CheckMachines(options) => admin::check_machines(cli, options, &output),
        Command::Containers { resource, login } => {
            containers::list(cli, resource.as_deref(), login, &output)
        }
        Command::Logs {
            container,
            lines,
            follow,
            login,
        } => {
            let cluster = cluster()?;
            let shell = containers::on_active_node(cli, &cluster, container, login)?;
            containers::logs(shell, *lines, *follow, &output)
        }
        Command::Shell {
            container,
            command,
            login,
        } => {
            let cluster = cluster()?;
            containers::shell(
                containers::on_active_node(cli, &cluster, container, login)?,
                command,
            )
        }
        Command::CreateContainer(options) if options.low_level().is_none() => {
            containers::create(cli, options, false, &output)
        }
        Command::Plan {
            request: PlanCommand::CreateContainer(options),
            what_if: None,
        } if options.low_level().is_none() => containers::create(cli, options, true, &output),
        Command::ServeAdmin => admin::serve(cli),
        Command::Plan {
            request: PlanCommand::Admin(command),
            what_if: None,
        } => admin::run(cli, command, true),
        Command::Plan { request, what_if } => {
            plan::run(&cluster()?, request, what_if.as_deref(), output)
        }
        Command::Init(options) if options.rehearse => {
            ha_failover::preflight::rehearse(&cluster()?).map(|()| tools::exit::DONE)
        }
        Command::Init(options) if options.check => init::check(&cluster()?, &output),
        Command::Init(options) => init::write(&cli.placement, options, &output),
        Command::PeerKey { key } => init::peer_key(key, &output),
        Command::Request(command) => operations::request(&cluster()?, command, output),
        Command::Group(command) => operations::group(&cluster()?, command, output),
        Command::Switch { what, svg } => {
            operations::switch(&cluster()?, what, svg.as_deref(), output)
        }
        Command::TakeoverAll { lost, risks } => {
            operations::takeover_all(&cluster()?, lost, risks, output)
        }
        Command::WaitSync { resource, deadline } => {
            operations::wait_sync(&cluster()?, resource, *deadline, output)
        }
        Command::CreateContainer(options) => {
            operations::create_container(&cluster()?, options, output)
        }
        Command::Check(command) => checks::run(&cluster()?, command, false, output),
        Command::Drill(options) => drill::run(&cluster()?, options, &mut output.by_node()),
        Command::Boot { resources, retry } => boot::boot(&cluster()?, resources, *retry, output),
        Command::Shutdown { resources, system } => {
            boot::shutdown(&cluster()?, resources, *system, output)
        }
        Command::Maintenance { of, state } => {
            control::maintenance(&cluster()?, of, *state, reason, output)
        }
        Command::Disarm { mode } => control::disarm(&cluster()?, *mode, reason, &output),
        Command::Power { action, of } => control::power(&cluster()?, *action, of, &output),
        Command::Arm => control::arm(&cluster()?, &output),
        Command::Resume { resource } => cluster().and_then(|_| control::resume(resource, &output)),
        Command::ServePeer => Ok(operate::serve_peer(&cluster()?, io::stdin(), io::stdout())),
    }
}
