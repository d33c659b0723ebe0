//! The kernel's settings, the agent and the systemd units of this node.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ha_failover::{Code, Error, Request, Result, agent};
use node_ops::modules;

use super::config;
use super::local::{Local, when_unlocked};
use crate::base::error::failed;
use crate::base::system::{self, entries, file_name, find_program};
use crate::protocol::{ENABLE_AUTOMATIC, Inventory};

pub(super) const AGENT: &str = "failover-agent";

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// The units that start at boot; `None` without systemd.
pub(super) fn enabled_units() -> Option<BTreeSet<String>> {
    let dir = Path::new("/etc/systemd/system");
    let wanted = entries(dir)
        .into_iter()
        .filter(|dir| file_name(dir).ends_with(".wants"))
        .flat_map(entries);
    let is_masked = |unit: &String| {
        dir.join(unit)
            .read_link()
            .is_ok_and(|to| to == Path::new("/dev/null"))
    };
    has_systemd().then(|| {
        wanted
            .map(|link| file_name(&link).to_owned())
            .filter(|unit| !is_masked(unit))
            .collect()
    })
}

pub(super) fn inventory(local: &Local) -> Inventory {
    let programs = ["mkfs.btrfs", "ssh", "ssh-keygen", "sshd"];
    let mut missing: Vec<_> = programs
        .into_iter()
        .filter(|name| find_program(name).is_none())
        .map(str::to_owned)
        .collect();
    let has_module = |name| {
        modules::is_loaded(name).unwrap_or(false)
            || modules::file(name).is_ok_and(|file| file.is_some())
    };
    if !has_module("drbd") {
        missing.push("the kernel module drbd".into());
    }
    // The version of a compressed module is unknown until it is loaded, but only DRBD 9 has transports.
    let version = modules::version("drbd").ok().flatten();
    let drbd9 = version.map_or_else(
        || has_module("drbd_transport_tcp"),
        |version| !version.starts_with("8."),
    );
    let is_ours = |unit: &String| unit.starts_with("ha-failover-") || unit.starts_with(AGENT);
    Inventory {
        drbd9,
        missing,
        has_agent: local.program.with_file_name(AGENT).exists(),
        has_statusd: local.program.with_file_name("failover-statusd").exists(),
        has_backup: local.program.with_file_name("backup").exists(),
        units: enabled_units().map(|units| units.into_iter().filter(is_ours).collect()),
    }
}

fn is_installed(unit: &str) -> bool {
    system::run(Command::new("systemctl").args(["cat", "--", unit])).is_ok()
}

pub(super) fn enable(units: &BTreeSet<String>) -> Result<Vec<String>> {
    let (installed, missing): (Vec<_>, Vec<_>) = units.iter().partition(|unit| is_installed(unit));
    if !installed.is_empty() {
        system::run(
            Command::new("systemctl")
                .args(["enable", "--now", "--"])
                .args(installed),
        )?;
    }
    Ok(missing
        .iter()
        .map(|unit| format!("{unit} is not installed here: install its package and enable it"))
        .collect())
}

pub(super) fn disable(units: &BTreeSet<String>) -> Result<()> {
    let installed = Vec::from_iter(units.iter().filter(|unit| is_installed(unit)));
    if installed.is_empty() {
        return Ok(());
    }
    system::run(
        Command::new("systemctl")
            .args(["disable", "--now", "--"])
            .args(installed),
    )
    .map(drop)
}

pub(super) fn restart(unit: &str) -> Result<()> {
    system::run(Command::new("systemctl").args(["try-restart", "--", unit])).map(drop)
}

/// The units that fit these patterns and run.
pub(super) fn active_units(patterns: &[&str]) -> Result<BTreeSet<String>> {
    let listed = system::run(
        Command::new("systemctl")
            .args(["list-units", "--plain", "--no-legend", "--state=active"])
            .args(patterns),
    )?;
    let names = listed
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    Ok(names.map(str::to_owned).collect())
}

pub(super) fn require_running(unit: &str) -> Result<()> {
    // Less than the delay before its restart.
    std::thread::sleep(Duration::from_secs(2));
    if active_units(&[unit])?.contains(unit) {
        return Ok(());
    }
    Err(failed(format!("{unit} has not kept running"))
        .remedy(format!("`journalctl -u {unit}` says why")))
}

/// Puts the files into effect for the resources that are up. Returns what is left to the operator.
pub(super) fn reload(local: &Local) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    if !local.placement.exists() {
        return Ok(notes);
    }
    for resource in &local.cluster()?.placement().resources {
        let name = &resource.name;
        if local.drbd(name)?.is_none() {
            continue;
        }
        let warnings = local.operate(name, &Request::Reload)?;
        notes.extend(
            warnings
                .iter()
                .filter(|f| f.code == Code::ContainerNotPlaced)
                .map(ToString::to_string),
        );
    }
    notes.extend(restart_stale_agent(local)?);
    Ok(notes)
}

pub(super) fn reconnect(local: &Local, resource: &str) -> Result<()> {
    let Some(drbd) = local.drbd(resource)? else {
        return Ok(());
    };
    let node = local.cluster()?.node(resource)?;
    let _lock = when_unlocked(|| node.records().lock(&format!("apply {resource}")))?;
    if drbd.primary_peer().is_some() {
        // A standby that leaves quorum may have no record that it is current, and no resync will
        // make one. If this fails, `status` reports the lack.
        let _ = local.facts(resource, None).map(|facts| node.note(&facts));
    }
    node.operation().reconnect().map(drop).map_err(|failure| {
        failure
            .remedy
            .into_iter()
            .fold(failed(failure.message), Error::remedy)
    })
}

/// The changes of drbd.conf that a resource gets only when it comes up again.
pub(super) fn left_to_do(local: &Local) -> Vec<String> {
    let resources = local
        .cluster()
        .map(|cluster| cluster.placement().resources.clone());
    let up = resources
        .into_iter()
        .flatten()
        .filter(|r| matches!(local.drbd(&r.name), Ok(Some(_))));
    let changes = up.filter_map(|r| local.facts(&r.name, None).ok()).flat_map(|facts| {
        let name = facts.resource;
        facts.differs_offline.into_iter().map(move |change| {
            format!("not applied: `{change}` needs `failover down {name}` and `failover up {name}` while this node is the standby")
        })
    });
    changes.collect()
}

/// Restarts an agent that a reload has not brought up to date. The containers keep running.
pub(super) fn restart_stale_agent(local: &Local) -> Result<Vec<String>> {
    let cluster = local.cluster()?;
    let managed: Vec<_> = cluster
        .placement()
        .resources
        .iter()
        .filter(|r| r.needs_agent(cluster.name()))
        .collect();
    if managed.is_empty() {
        return Ok(Vec::new());
    }
    let client = agent::Client::default().with_timeout(Duration::from_secs(20));
    if client.statuses(None).is_err() {
        let starts_it =
            config::pending_by(local).is_some_and(|operation| operation == ENABLE_AUTOMATIC);
        let note = format!(
            "{AGENT} is not running; `systemctl enable --now {AGENT}` starts automatic failover"
        );
        return Ok(Vec::from_iter((!starts_it).then_some(note)));
    }
    let is_current = || {
        client.statuses(None).is_ok_and(|all| {
            managed.iter().all(|r| {
                all.iter()
                    .any(|s| s.resource == r.name && s.placement == Some(r.digest()))
            })
        })
    };
    if is_current() {
        return Ok(Vec::new());
    }
    if !has_systemd() {
        return Ok(vec![format!(
            "restart {AGENT}, which still has the previous placement"
        )]);
    }
    system::run(Command::new("systemctl").args(["try-restart", AGENT]))?;
    let started = Instant::now();
    while !is_current() {
        if started.elapsed() > Duration::from_secs(60) {
            return Err(failed(format!("{AGENT} has not accepted the placement"))
                .remedy(format!("see `journalctl -u {AGENT}`")));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(Vec::new())
}
