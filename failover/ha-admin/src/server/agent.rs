//! `failover-agent` on this node, and its watchdog.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ha_failover::agent::{self, AgentRequest, Client, ClientError, ResourceStatus};
use ha_failover::disarmed::Mode;
use ha_failover::{Attestation, Result};

use super::local::Local;
use super::services::AGENT;
use crate::base::error::{Context, failed};
use crate::base::system;

const LOAD_SOFTDOG: &str = "/etc/modules-load.d/ha-failover-watchdog.conf";
/// How long an agent may take to reach etcd, or to learn of a change there.
const PATIENCE: Duration = Duration::from_secs(60);

fn run(local: &Local, arguments: &[&str]) -> Result<()> {
    system::run(
        Command::new(local.program.with_file_name(AGENT))
            .arg("--placement")
            .arg(&local.placement)
            .args(arguments),
    )
    .map(drop)
}

pub(super) fn enroll(local: &Local) -> Result<()> {
    run(local, &["enroll"])
}

pub(super) fn forget(local: &Local, resource: &str, etcd_is_gone: bool) -> Result<()> {
    let option = etcd_is_gone.then_some("--etcd-is-gone");
    run(
        local,
        &Vec::from_iter(["forget"].into_iter().chain(option).chain(["--", resource])),
    )
}

pub(super) fn release(resource: &str) -> Result<()> {
    let resource = resource.to_owned();
    match Client::default()
        .with_timeout(PATIENCE)
        .send(&AgentRequest::Release { resource })
    {
        Ok(_) | Err(ClientError::Unreachable(_)) => Ok(()),
        Err(error) => Err(error).context("the agent keeps the store"),
    }
}

pub(super) fn statuses() -> Result<Vec<ResourceStatus>> {
    Client::default()
        .statuses(None)
        .context("cannot query the agent")
}

fn persist(limit: Duration, mut attempt: impl FnMut() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < limit => std::thread::sleep(Duration::from_millis(500)),
            result => return result,
        }
    }
}

/// Returns once the local agent, if one runs, moves no store when it is stopped.
pub(super) fn disarm(local: &Local, mode: Mode, etcd_is_gone: bool) -> Result<()> {
    let (cluster, reason) = (
        local.cluster()?,
        Attestation::new("failover disable automatic")?,
    );
    let is_armed = || {
        statuses().is_ok_and(|all| {
            all.iter()
                .any(|status| status.decides && status.disarmed.is_none())
        })
    };
    let limit = if etcd_is_gone { PATIENCE / 2 } else { PATIENCE };
    let result = persist(limit, || {
        if !is_armed() {
            return Ok(());
        }
        // It fails for a lost tiebreaker, and takes effect here all the same.
        let result = agent::disarm(&cluster, Some((mode, &reason)));
        if is_armed() {
            result.and(Err(failed(format!("{AGENT} is still armed"))))
        } else {
            Ok(())
        }
    });
    match result {
        // Without etcd, it can move nothing.
        Err(_) if etcd_is_gone && statuses()?.iter().all(|it| it.engine.is_some()) => Ok(()),
        result => result
            .map_err(|e| e.remedy("bring etcd back; if it is lost for good, add --etcd-is-gone")),
    }
}

pub(super) fn arm(local: &Local) -> Result<()> {
    let cluster = local.cluster()?;
    persist(PATIENCE, || agent::arm(&cluster))
}

/// Falls back on softdog, also at each boot.
pub(super) fn set_up_watchdog(local: &Local) -> Result<Vec<String>> {
    let device = local.settings().watchdog_device;
    if device.exists() && !node_ops::modules::is_loaded("softdog").unwrap_or(false) {
        return Ok(vec![format!("{} exists", device.display())]);
    }
    if let Err(error) = node_ops::modules::load("softdog", &[("nowayout", "0")]) {
        return Ok(vec![format!("there is no watchdog: {error}")]);
    }
    system::write(
        Path::new(LOAD_SOFTDOG),
        "# Written by `failover enable automatic`.\nsoftdog\n",
        Some(0o644),
    )?;
    Ok(vec![
        "softdog is loaded; unlike a hardware watchdog, it cannot reset a hung kernel".into(),
    ])
}

pub(super) fn remove_watchdog() -> Result<()> {
    system::remove(Path::new(LOAD_SOFTDOG))
}
