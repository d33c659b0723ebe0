//! Checks and sets the limits of a container in the mounted store.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::{Bytes, Subvolume};
use ha_container::disk_limits::{self, LEAST_ROOM};
use ha_container::{Usage, identity};
use ha_core::human;
use ha_failover::{Code, Finding, Resource, Result};
use ha_node::node::ContainerUsage;
use lxc_rs::{ConfigFile, Container, LxcPath};

use crate::base::error::{Context, failed};
use crate::model::limits::{CPU_PERIOD, CpuLimit, Limits, SizeLimit};
use crate::server::local::{Local, when_unlocked};

const CONTROLLERS: &str = "/sys/fs/cgroup/cgroup.controllers";
const SWAP: &str = "memory.swap.max";
const DEADLINE: Duration = Duration::from_secs(60);

/// The files of the container's cgroup with their new values, and whether each is a limit.
fn cgroup_items(limits: &Limits) -> Vec<(&'static str, String, bool)> {
    let number = |limit: Option<u64>| limit.map_or("max".to_owned(), |it| it.to_string());
    let memory = limits
        .memory
        .map(|SizeLimit(bytes)| ("memory.max", number(bytes), bytes.is_some()));
    // Otherwise the kernel would move whatever exceeds the limit into the host's swap.
    let swap = (limits.memory.filter(|_| is_supported(SWAP)))
        .map(|SizeLimit(bytes)| (SWAP, number(bytes.map(|_| 0)), bytes.is_some()));
    let cpus = limits.cpus.map(|CpuLimit(quota)| {
        (
            "cpu.max",
            format!("{} {CPU_PERIOD}", number(quota)),
            quota.is_some(),
        )
    });
    [swap, memory, cpus].into_iter().flatten().collect()
}

/// Whether this kernel's cgroups have such a file. liblxc fails the start if that of a limit is missing.
pub(super) fn is_supported(item: &str) -> bool {
    let available = bounded_read::read_to_string(CONTROLLERS, Limit::KERNEL).unwrap_or_default();
    let feature = match item {
        SWAP => Some("/proc/swaps"),
        "cpu.max" => Some("/proc/sys/kernel/sched_cfs_bandwidth_slice_us"),
        _ => None,
    };
    (available.split_whitespace()).any(|it| item.split('.').next() == Some(it))
        && feature.is_none_or(|path| Path::new(path).exists())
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
        .filter(|(item, _, limits)| *limits && !is_supported(item))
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
    let has_quotas = limits.disk.is_some() && update_figures(resource);
    let usage = ContainerUsage::of_each(resource, [&name.to_owned()]).remove(name);
    let usage = usage.unwrap_or_default();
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
        if !has_quotas {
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
    }
    for (used, limit, what, remedy) in [
        (
            (usage.memory_bytes).map(|bytes| bytes + usage.swap_bytes.unwrap_or(0)),
            memory,
            "memory, so the kernel would kill its processes",
            "stop it first",
        ),
        (
            usage.disk_bytes,
            disk.map(|bytes| bytes.saturating_sub(LEAST_ROOM)),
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

/// Returns whether the store has quotas. Their figures are those of the last commit.
pub(super) fn update_figures(resource: &Resource) -> bool {
    File::open(&resource.mount).is_ok_and(|store| {
        matches!(btrfs_ops::qgroups(&store), Ok(Some(_))) && btrfs_ops::sync(&store).is_ok()
    })
}

pub(crate) fn count(local: &Local, resource: &str) -> Result<()> {
    let what = "cannot count the disk usage";
    let lxcpath = File::open(&local.cluster()?.placement().resource(resource)?.lxcpath);
    disk_limits::count(lxcpath.context(what)?)
        .map(drop)
        .context(what)
}

/// Has the kernel count what the container uses. A refusal leaves the quotas off if they were.
fn require_room(home: &Path, limit: u64, what: &str) -> Result<()> {
    let root = root(home)?;
    let (id, was_off) = (
        root.id().context(what)?.into(),
        btrfs_ops::qgroups(&root).context(what)?.is_none(),
    );
    let groups = disk_limits::count(&root).context(what)?;
    let used = groups
        .iter()
        .find(|it| it.id == id)
        .map_or(0, |it| it.referenced.0);
    if used + LEAST_ROOM <= limit {
        return Ok(());
    }
    if was_off {
        btrfs_ops::disable_quotas(&root).context(what)?;
    }
    let used = human::bytes(used);
    Err(failed(format!(
        "{what}: it uses {used} of disk space, so it could not even delete a file"
    ))
    .remedy("repeat the command with a higher limit"))
}

fn root(home: &Path) -> Result<Subvolume> {
    let usage = Usage::read(home).context("cannot read its configuration")?;
    let root = usage.rootfs().filter(|it| it.is_subvolume());
    let root = root.ok_or_else(|| failed("its root file system is no subvolume"))?;
    Subvolume::open(&root.path).context("cannot open its root file system")
}

pub(crate) fn set(local: &Local, resource: &str, name: &str, limits: &Limits) -> Result<()> {
    let node = local.cluster()?.node(resource)?;
    let what = &format!("cannot set the limits of container {name}");
    // Counting may take long, and the lock would hold up the agent's recovery.
    if let Some(SizeLimit(Some(limit))) = limits.disk {
        require_room(&node.resource().lxcpath.join(name), limit, what)?;
    }
    // A start or a rollback meanwhile would miss the change.
    let _lock = when_unlocked(|| {
        node.records()
            .lock(&format!("set-container {resource} {name}"))
    })?;
    let lxcpath = LxcPath::spelled(&node.resource().lxcpath).context(what)?;
    let container = Container::open(&lxcpath, name).context(what)?;
    // A used-up quota is lifted first, and the kernel accepts each value before the next start depends on it.
    if let Some(SizeLimit(bytes)) = limits.disk {
        set_quota(&container.dir(), bytes, what)?;
    }
    let mut config = ConfigFile::read(container.config_file()).context(what)?;
    for (item, value, is_limit) in cgroup_items(limits) {
        let key = format!("lxc.cgroup2.{item}");
        if is_supported(item) && container.is_up().context(what)? {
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
    let Some(groups) = btrfs_ops::qgroups(&root).context(what)? else {
        return Ok(());
    };
    let own = groups.iter().find(|it| it.id == id);
    let exclusive = own.and_then(|it| it.max_exclusive);
    btrfs_ops::limit_qgroup(&root, id, bytes.map(Bytes), exclusive).context(what)?;
    btrfs_ops::sync(&root).context(what)
}
