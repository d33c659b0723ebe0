//! `failover create-container`, `containers`, `logs` and `shell`.

use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use bounded_read::Limit;
use ha_admin::{ContainerList, ContainerNetwork, ContainerSource, CreateContainer, Shell};
use ha_failover::{Cluster, Error, ErrorKind, Result, exit};
use nix::poll::{PollFd, PollFlags, poll};

use crate::cli::{Cli, Create, Login};
use crate::context::{absolute, leave_directory};
use crate::documents::Document;
use crate::output::Output;
use crate::{admin, forward};

pub(crate) fn create(cli: &Cli, options: &Create, dry_run: bool, output: &Output) -> Result<u8> {
    let mut create = CreateContainer::new(&options.resource, &options.name, source(options));
    let mut network = ContainerNetwork::default();
    (network.bridge, network.mac) = (options.bridge.clone(), options.mac);
    (network.addresses, network.gateways) = (options.address.clone(), options.gateway.clone());
    create.network = (!options.no_network).then_some(network);
    create.unprivileged = !options.privileged;
    create.start = !options.no_start;
    create.deadline = options.deadline;
    create.limits = options.limits.limits();
    create.ready.clone_from(&options.ready);
    if let Some(path) = &options.config {
        create.extra_config = bounded_read::read_text(path, Limit::CONFIG).map_err(|e| {
            Error::new(ErrorKind::Usage, format!("cannot read {}", path.display())).caused_by(e)
        })?;
    }
    let hosts = admin::context(cli, &options.login)?.connect()?;
    Ok(admin::execute(create.plan(&hosts)?, dry_run, output))
}

fn source(options: &Create) -> ContainerSource {
    if let Some(archive) = &options.archive {
        return ContainerSource::Archive(absolute(archive));
    }
    if let Some(tree) = &options.rootfs {
        return ContainerSource::Directory(absolute(tree));
    }
    let mut name = options.template.clone().unwrap_or_default();
    if name.contains('/') {
        name = absolute(Path::new(&name)).display().to_string();
    }
    ContainerSource::Template {
        name,
        arguments: options.arguments.clone(),
    }
}

pub(crate) fn list(
    cli: &Cli,
    resource: Option<&str>,
    login: &Login,
    output: &Output,
) -> Result<u8> {
    let list = ContainerList::gather(&admin::context(cli, login)?, resource)?;
    output.json(&Document::Containers(&list));
    output.say(&list.to_string());
    list.problems.iter().for_each(|it| output.complain(it));
    Ok(list.exit_status().into())
}

/// Finds a container. If a peer is its active node, the command continues there instead.
pub(crate) fn on_active_node<'a>(
    cli: &Cli,
    cluster: &'a Cluster,
    name: &str,
    login: &Login,
) -> Result<Shell<'a>> {
    let shell = Shell::find(cluster, name)?;
    forward::to_active_node(cli, cluster, shell.resource(), login)?;
    leave_directory();
    Ok(shell)
}

pub(crate) fn logs(shell: Shell<'_>, last: usize, follow: bool, output: &Output) -> Result<u8> {
    let show = |line: &String| {
        let (resource, container) = (shell.resource(), shell.container());
        output.json(&Document::Logs {
            resource,
            container,
            console: line,
        });
        output.say(line);
    };
    let mut log = shell.console_log();
    let mut lines = log.new_lines()?;
    if !follow {
        lines.extend(log.into_rest());
        lines[lines.len().saturating_sub(last)..]
            .iter()
            .for_each(show);
        return Ok(exit::DONE);
    }
    lines[lines.len().saturating_sub(last)..]
        .iter()
        .for_each(show);
    while !waits_in_vain() {
        log.new_lines()?.iter().for_each(show);
    }
    Ok(exit::DONE)
}

/// Pauses briefly. Returns whether the reader of the output has gone, as `head` or ssh's client does.
fn waits_in_vain() -> bool {
    let stdout = std::io::stdout();
    let mut output = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
    poll(&mut output, 250_u16).is_ok_and(|events| events > 0)
}

pub(crate) fn shell(shell: Shell<'_>, argv: &[String]) -> Result<u8> {
    shell.run(argv).map(exit_code)
}

/// As a shell reports it.
pub(crate) fn exit_code(status: std::process::ExitStatus) -> u8 {
    let status = status.code().or(status.signal().map(|signal| 128 + signal));
    status
        .and_then(|status| u8::try_from(status).ok())
        .unwrap_or(exit::ERROR)
}
