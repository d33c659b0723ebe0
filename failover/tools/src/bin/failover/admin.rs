//! Runs the operations of [`ha_admin`]. They are not in a supervised child, because ssh may need the terminal.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ha_admin::{
    Admin, Apply, CheckMachines, Checklist, Create, NewNode, Plan, Progress, ReplaceDisk,
    ReplaceNode,
};
use ha_failover::{Attestation, Error, ErrorKind, Result, exit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::cli::{AdminCommand, Cli, CreateStore, Login, Machines, NewReplica};
use crate::context::{absolute, leave_directory};
use crate::documents::Document;
use crate::enable;
use crate::output::Output;

pub(crate) fn run(cli: &Cli, command: &AdminCommand, dry_run: bool) -> Result<u8> {
    let output = Output::of(cli);
    let finish = |plan: Result<Plan<'_>>| Ok(execute(plan?, dry_run, &output));
    match command {
        AdminCommand::Create(options) => {
            let create = new_store(options)?;
            let nodes: Vec<_> = create.nodes.iter().map(|node| node.name.as_str()).collect();
            finish(create.plan(&context(cli, &options.replica.login)?.connect_with(&nodes)?))
        }
        AdminCommand::Apply { from, login } => {
            let mut apply = Apply::default();
            apply.from.clone_from(from);
            finish(apply.plan(&context(cli, login)?.connect()?))
        }
        AdminCommand::Enable(what) => enable::on(cli, what, dry_run, &finish),
        AdminCommand::Disable(what) => enable::off(cli, what, &finish),
        AdminCommand::RemoveContainer {
            resource,
            container,
            erase,
            keep_data,
            login,
        } => {
            let mut remove = ha_admin::RemoveContainer::new(resource, container);
            remove.erase = erase.as_deref().map(Attestation::new).transpose()?;
            remove.keep_data = *keep_data;
            finish(remove.plan(&context(cli, login)?.connect()?))
        }
        AdminCommand::SetContainer {
            resource,
            container,
            limits,
            ready,
            login,
        } => {
            let mut set = ha_admin::SetContainer::new(resource, container);
            (set.limits, set.ready) = (limits.limits(), ready.clone());
            finish(set.plan(&context(cli, login)?.connect()?))
        }
        AdminCommand::MoveContainer {
            resource,
            container,
            to,
            login,
        } => {
            let admin = context(cli, login)?;
            leave_directory();
            finish(ha_admin::MoveContainer::new(resource, container, to).plan(&admin.connect()?))
        }
        AdminCommand::RemoveStore { resource, login } => {
            let admin = context(cli, login)?;
            leave_directory();
            finish(ha_admin::RemoveStore::new(resource).plan(&admin.connect()?))
        }
        AdminCommand::ConvertContainer {
            resource,
            container,
            login,
        } => {
            let convert = ha_admin::ConvertContainer::new(resource, container);
            finish(convert.plan(&context(cli, login)?.connect()?))
        }
        AdminCommand::Restore {
            resource,
            containers,
            from,
            snapshot,
            of_store,
            path,
            login,
        } => {
            let mut restore = ha_admin::Restore::new(resource);
            (restore.containers, restore.from, restore.snapshot) =
                (containers.clone(), from.clone(), snapshot.clone());
            (restore.of_store, restore.path) = (of_store.clone(), path.clone());
            finish(restore.plan(&context(cli, login)?.connect()?))
        }
        AdminCommand::Clone {
            resource,
            container,
            name,
            snapshot,
            address,
            login,
        } => {
            let mut clone = ha_admin::CloneContainer::new(resource, container, name);
            (clone.snapshot, clone.address) = (snapshot.clone(), *address);
            finish(clone.plan(&context(cli, login)?.connect()?))
        }
        AdminCommand::SupportBundle { output, login } => {
            let default = format!("support-bundle-{}.tar.gz", crate::snapshots::name_of_now());
            let bundle = ha_admin::SupportBundle::new(output.clone().unwrap_or(default.into()));
            finish(bundle.plan(&context(cli, login)?))
        }
        AdminCommand::ReplaceDisk {
            resource,
            of,
            disk,
            meta_disk,
            volume,
            replica,
        } => {
            let mut replace = ReplaceDisk::new(resource, of);
            (replace.disk, replace.meta_disk) = (disk.clone(), meta_disk.clone());
            (replace.volume, replace.erase, replace.wait) =
                (*volume, consent(replica)?, !replica.no_wait);
            finish(replace.plan(&context(cli, &replica.login)?.connect()?))
        }
        AdminCommand::ReplaceNode {
            of,
            disk,
            meta_disk,
            replica,
        } => {
            let mut replace = ReplaceNode::new(of);
            (replace.disks, replace.meta_disks) =
                (unique(disk.clone())?, unique(meta_disk.clone())?);
            (replace.erase, replace.wait) = (consent(replica)?, !replica.no_wait);
            finish(replace.plan(&context(cli, &replica.login)?.connect()?))
        }
    }
}

/// `ticked`: the items that somebody has checked, and who.
pub(crate) fn checklist(
    cli: &Cli,
    ticked: Option<(&[String], &str)>,
    login: &Login,
    output: &Output,
) -> Result<u8> {
    let hosts = context(cli, login)?.connect()?;
    ticked.map_or(Ok(()), |(items, by)| Checklist::tick(&hosts, items, by))?;
    let checklist = Checklist::evaluate(&hosts)?;
    output.json(&Document::Checklist(&checklist));
    output.say(&checklist.to_string());
    Ok(checklist.exit_status().into())
}

pub(crate) fn check_machines(cli: &Cli, options: &Machines, output: &Output) -> Result<u8> {
    let mut check = CheckMachines::new(options.nodes.clone());
    check.disks = by_node(&options.disk, &options.nodes)?;
    if let Some(bridge) = &options.bridge {
        (check.bridge, check.accepts_any_bridge) = (bridge.clone(), false);
    }
    (check.witness, check.backup_host) = (options.witness.clone(), options.backup_host.clone());
    let report = check.run(&context(cli, &options.login)?)?;
    output.json(&Document::Machines(&report));
    output.say(&report.to_string());
    Ok(report.exit_status().into())
}

pub(crate) fn serve(cli: &Cli) -> Result<u8> {
    let placement = absolute(&cli.placement);
    leave_directory();
    // A client that gets this signal with its process group needs the session to roll back.
    let _ = signal_hook::flag::register(SIGTERM, Arc::default());
    ha_admin::serve(
        &placement,
        &node_name(cli)?,
        cli.reason.as_deref(),
        io::stdin().lock(),
        io::stdout(),
    )?;
    Ok(exit::DONE)
}

pub(crate) fn context(cli: &Cli, login: &Login) -> Result<Admin> {
    let program = std::env::current_exe().unwrap_or_else(|_| "failover".into());
    let admin = Admin::new(&cli.placement, &node_name(cli)?)
        .with_program(program)
        .with_reason(cli.reason.clone());
    let admin = login.ssh.iter().fold(admin, |admin, (node, destination)| {
        admin.with_destination(node, destination)
    });
    Ok(login
        .ssh_option
        .iter()
        .fold(admin, |admin, option| admin.with_ssh_option(option)))
}

pub(crate) fn execute(plan: Plan<'_>, dry_run: bool, output: &Output) -> u8 {
    let mut observer = |progress: &Progress<'_>| output.admin(progress);
    u8::from(if dry_run {
        plan.show(&mut observer)
    } else {
        plan.cancelled_by(on_signal()).run(&mut observer)
    })
}

/// A flag that the first signal sets. A second Ctrl-C ends the process.
fn on_signal() -> Arc<AtomicBool> {
    let flag = Arc::new(AtomicBool::new(false));
    // Without a handler the signal ends the process, and a rerun resumes.
    let _ = signal_hook::flag::register_conditional_default(SIGINT, Arc::clone(&flag));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        let _ = signal_hook::flag::register(signal, Arc::clone(&flag));
    }
    flag
}

fn node_name(cli: &Cli) -> Result<String> {
    if let Some(name) = &cli.node {
        return Ok(name.clone());
    }
    let name = node_ops::host::hostname()
        .map_err(|e| Error::new(ErrorKind::Observe, "the host name cannot be read").caused_by(e))?;
    Ok(name.to_string_lossy().into_owned())
}

fn consent(replica: &NewReplica) -> Result<Option<Attestation>> {
    replica.erase.as_deref().map(Attestation::new).transpose()
}

/// Gives each node the device that is named for it, or else for all.
fn by_node(values: &[String], nodes: &[(String, IpAddr)]) -> Result<BTreeMap<String, PathBuf>> {
    const ALL: &str = "all nodes";
    let split = values.iter().map(|value| {
        value
            .split_once('=')
            .filter(|_| !value.starts_with('/'))
            .unwrap_or((ALL, value))
    });
    let devices = unique(
        split
            .map(|(node, device)| (node.to_owned(), device.into()))
            .collect(),
    )?;
    if let Some(key) = devices
        .keys()
        .find(|key| *key != ALL && !nodes.iter().any(|(node, _)| node == *key))
    {
        let problem = format!("a device is given for `{key}`, which is not one of the nodes");
        return Err(Error::new(ErrorKind::Usage, problem));
    }
    let device = |(node, _): &(String, _)| {
        Some((
            node.clone(),
            devices.get(node).or(devices.get(ALL))?.clone(),
        ))
    };
    Ok(nodes.iter().filter_map(device).collect())
}

fn new_store(options: &CreateStore) -> Result<Create> {
    let (disks, meta_disks) = (
        by_node(&options.disk, &options.nodes)?,
        by_node(&options.meta_disk, &options.nodes)?,
    );
    let mut create = Create::new(&options.name, Vec::new());
    for (name, address) in &options.nodes {
        let [disk, meta_disk] = [&disks, &meta_disks].map(|all| all.get(name).cloned());
        let disk = disk.ok_or_else(|| {
            Error::new(ErrorKind::Usage, format!("{name} has no disk"))
                .remedy(format!("add --disk {name}=DEVICE"))
        })?;
        let mut node = NewNode::new(name, *address, disk);
        node.meta_disk = meta_disk;
        create.nodes.push(node);
    }
    if let Some(mount) = &options.mount {
        create.mount = mount.components().collect();
    }
    (create.port, create.timing) = (options.port, options.timing);
    (create.fence_command, create.drbd_options) =
        (options.fence_command.clone(), options.drbd_option.clone());
    (create.erase, create.wait) = (consent(&options.replica)?, !options.replica.no_wait);
    create.node_size = options.btrfs_node_size.map(|size| size as u32);
    create.validate()?;
    Ok(create)
}

fn unique(devices: Vec<(String, PathBuf)>) -> Result<BTreeMap<String, PathBuf>> {
    let mut all = BTreeMap::new();
    for (key, device) in devices {
        if all.insert(key.clone(), device).is_some() {
            return Err(Error::new(
                ErrorKind::Usage,
                format!("two devices are given for {key}"),
            ));
        }
    }
    Ok(all)
}
