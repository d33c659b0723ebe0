//! The kernel's settings, the agent and the systemd units of this node.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ha_failover::{Code, Error, Request, Result, agent};
use node_ops::modules;

use super::local::{Local, when_unlocked};
use super::system::{self, entries, file_name, find_program};
use crate::error::failed;
use crate::protocol::Inventory;

const AGENT: &str = "failover-agent";

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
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
    let wanted = entries("/etc/systemd/system")
        .into_iter()
        .filter(|dir| file_name(dir).ends_with(".wants"))
        .flat_map(entries);
    let units = wanted
        .map(|link| file_name(&link).to_owned())
        .filter(|unit| unit.starts_with("ha-failover-") || unit.starts_with(AGENT));
    Inventory {
        drbd9,
        missing,
        has_agent: local.program.with_file_name(AGENT).exists(),
        units: has_systemd().then(|| units.collect()),
    }
}

pub(super) fn enable(units: &BTreeSet<String>) -> Result<Vec<String>> {
    let is_installed =
        |unit: &&String| system::run(Command::new("systemctl").args(["cat", "--", unit])).is_ok();
    let (installed, missing): (Vec<_>, Vec<_>) = units.iter().partition(is_installed);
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

pub(super) fn enroll(local: &Local) -> Result<()> {
    system::run(
        Command::new(local.program.with_file_name(AGENT))
            .arg("--placement")
            .arg(&local.placement)
            .arg("enroll"),
    )
    .map(drop)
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
    if local.drbd(resource)?.is_none() {
        return Ok(());
    }
    let node = local.cluster()?.node(resource)?;
    let _lock = when_unlocked(|| node.lock(&format!("apply {resource}")))?;
    node.reconnect().map(drop).map_err(|failure| {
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
        return Ok(vec![format!(
            "{AGENT} is not running; `systemctl enable --now {AGENT}` starts automatic failover"
        )]);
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
