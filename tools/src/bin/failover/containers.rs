//! `failover create-container` and `failover shell`.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use bounded_read::Limit;
use ha_admin::{ContainerNetwork, ContainerSource, CreateContainer, Shell};
use ha_failover::{Cluster, Error, ErrorKind, Result, exit};

use crate::cli::{Cli, Create, Login};
use crate::context::{absolute, leave_directory};
use crate::output::Output;
use crate::{admin, forward};

pub(crate) fn create(cli: &Cli, options: &Create, dry_run: bool, output: &Output) -> Result<u8> {
    let mut create = CreateContainer::new(&options.resource, &options.name, source(options));
    let mut network = ContainerNetwork::default();
    (network.bridge, network.mac) = (options.bridge.clone(), options.mac);
    (network.addresses, network.gateways) = (options.address.clone(), options.gateway.clone());
    create.network = (!options.no_network).then_some(network);
    create.unprivileged = options.unprivileged;
    create.start = !options.no_start;
    create.deadline = options.deadline;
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

pub(crate) fn shell(
    cli: &Cli,
    cluster: &Cluster,
    name: &str,
    argv: &[String],
    login: &Login,
) -> Result<u8> {
    let shell = Shell::find(cluster, name)?;
    forward::to_active_node(cli, cluster, shell.resource(), login)?;
    leave_directory();
    let status = shell.run(argv)?;
    let status = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(status
        .and_then(|status| u8::try_from(status).ok())
        .unwrap_or(exit::ERROR))
}
