//! Checks and sets the limits of a container in the mounted store.

use std::path::Path;
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::{Bytes, Subvolume};
use ha_container::{Usage, identity};
use ha_core::human;
use ha_failover::{Code, Finding, Resource, Result};
use ha_node::node::ContainerUsage;
use lxc_rs::{ConfigFile, Container, LxcPath};

use crate::base::error::{Context, failed};
use crate::model::limits::{CPU_PERIOD, CpuLimit, Limits, SizeLimit};
use crate::server::local::{Local, when_unlocked};

const CONTROLLERS: &str = "/sys/fs/cgroup/cgroup.controllers";
const DEADLINE: Duration = Duration::from_secs(60);

/// The files of the container's cgroup with their new values, and whether each is a limit.
fn cgroup_items(limits: &Limits) -> Vec<(&'static str, String, bool)> {
    let number = |limit: Option<u64>| limit.map_or("max".to_owned(), |it| it.to_string());
    let memory = limits
        .memory
        .map(|SizeLimit(bytes)| ("memory.max", number(bytes), bytes.is_some()));
    let cpus = limits.cpus.map(|CpuLimit(quota)| {
        (
            "cpu.max",
            format!("{} {CPU_PERIOD}", number(quota)),
            quota.is_some(),
        )
    });
    memory.into_iter().chain(cpus).collect()
}

fn has_controller(item: &str) -> bool {
    let available = bounded_read::read_to_string(CONTROLLERS, Limit::KERNEL).unwrap_or_default();
    available
        .split_whitespace()
        .any(|it| item.split('.').next() == Some(it))
}

/// Why this node could not enforce the limits, or the container not live with them. It need not exist yet.
pub(crate) fn check(
    local: &Local,
    resource: &str,
    name: &str,
    limits: &Limits,
) -> Result<Vec<Finding>> {
    let cluster = local.cluster()?;
    let (placed, mut findings) = (cluster.placement().resource(resource)?, Vec::new());
    if !placed.has_data(cluster.name()) {
        return Ok(findings);
    }
    for (item, ..) in cgroup_items(limits)
        .iter()
        .filter(|(item, _, limits)| *limits && !has_controller(item))
    {
        findings.push(Finding::error(
            Code::RequirementMissing,
            &local.name,
            format!("its kernel offers no {item} of cgroup v2"),
            "boot it with the unified cgroup hierarchy and that controller",
        ));
    }
    if local
        .drbd(resource)?
        .is_some_and(|drbd| drbd.role == ha_failover::facts::Role::Primary)
    {
        findings.extend(against_usage(placed, name, limits));
    }
    Ok(findings)
}

fn against_usage(resource: &Resource, name: &str, limits: &Limits) -> Vec<Finding> {
    let mut usage = ContainerUsage::of_all(resource)
        .remove(name)
        .unwrap_or_default();
    let (mut findings, subject) = (Vec::new(), format!("container {name}"));
    let (memory, disk) = (
        limits.memory.and_then(|it| it.0),
        limits.disk.and_then(|it| it.0),
    );
    if disk.is_some() {
        let home = resource.lxcpath.join(name);
        if home.exists() && root(&home).is_err() {
            let remedy = format!(
                "run `failover convert-container {} {name}` first",
                resource.name
            );
            findings.push(Finding::error(
                Code::ContainerConfig,
                &subject,
                "only a subvolume can have a quota",
                remedy,
            ));
        }
        if !std::fs::File::open(&resource.mount)
            .is_ok_and(|it| btrfs_ops::qgroups(it).is_ok_and(|it| it.is_some()))
        {
            let problem =
                "this turns Btrfs quotas on, which makes taking and deleting snapshots slower";
            let remedy = format!(
                "`btrfs quota disable {}` ends them",
                resource.mount.display()
            );
            findings.push(Finding::warning(
                Code::ContainerConfig,
                &resource.name,
                problem,
                remedy,
            ));
        }
        usage.measure_disk(resource, name);
    }
    for (used, limit, what, remedy) in [
        (
            usage.memory_bytes,
            memory,
            "memory, so the kernel would kill its processes",
            "stop it first",
        ),
        (
            usage.disk_bytes,
            disk,
            "disk space, so it could not even delete a file",
            "delete files first",
        ),
    ] {
        if let Some((used, _)) = used.zip(limit).filter(|(used, limit)| used >= limit) {
            let problem = format!("it uses {} of {what}", human::bytes(used));
            findings.push(Finding::error(
                Code::ContainerConfig,
                &subject,
                problem,
                format!("give a higher limit, or {remedy}"),
            ));
        }
    }
    findings
}

fn root(home: &Path) -> Result<Subvolume> {
    let usage = Usage::read(home).context("cannot read its configuration")?;
    let root = usage.rootfs().filter(|it| it.is_subvolume());
    let root = root.ok_or_else(|| failed("its root file system is no subvolume"))?;
    Subvolume::open(&root.path).context("cannot open its root file system")
}

pub(crate) fn set(local: &Local, resource: &str, name: &str, limits: &Limits) -> Result<()> {
    let node = local.cluster()?.node(resource)?;
    // A start or a rollback meanwhile would miss the change.
    let _lock = when_unlocked(|| {
        node.records()
            .lock(&format!("set-container {resource} {name}"))
    })?;
    let what = &format!("cannot set the limits of container {name}");
    let lxcpath = LxcPath::spelled(&node.resource().lxcpath).context(what)?;
    let container = Container::open(&lxcpath, name).context(what)?;
    // A used-up quota is lifted first, and the kernel accepts each value before the next start depends on it.
    if let Some(SizeLimit(bytes)) = limits.disk {
        set_quota(&container.dir(), bytes, what)?;
    }
    let mut config = ConfigFile::read(container.config_file()).context(what)?;
    for (item, value, is_limit) in cgroup_items(limits) {
        let key = format!("lxc.cgroup2.{item}");
        if has_controller(item) && container.is_up().context(what)? {
            container
                .set_cgroup_item(item, &value, DEADLINE)
                .and_then(lxc_rs::Outcome::done)
                .context(what)?;
        }
        config.remove(&key);
        // An included file may have a limit too.
        if is_limit || Usage::of(&container.dir(), &config).value(&key).is_some() {
            identity::set(&mut config, &key, &value);
        }
        config.write(container.config_file()).context(what)?;
    }
    Ok(())
}

fn set_quota(home: &Path, bytes: Option<u64>, what: &str) -> Result<()> {
    let root = match root(home) {
        Err(_) if bytes.is_none() => return Ok(()),
        root => root?,
    };
    let id = root.id().context(what)?.into();
    let groups = btrfs_ops::qgroups(&root).context(what)?;
    match (&groups, bytes) {
        (None, None) => return Ok(()),
        (None, Some(_)) => btrfs_ops::enable_quotas(&root, false).context(what)?,
        _ => {}
    }
    let exclusive = groups
        .iter()
        .flatten()
        .find(|it| it.id == id)
        .and_then(|it| it.max_exclusive);
    btrfs_ops::limit_qgroup(&root, id, bytes.map(Bytes), exclusive).context(what)?;
    btrfs_ops::sync(&root).context(what)
}
