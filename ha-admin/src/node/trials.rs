//! The real tests with which an `enable` ends.

use std::process::Command;

use ha_failover::backups::Recorder;
use ha_failover::{Result, exit, fence};
use node_ops::program::{self, Ended};

use super::local::Local;
use super::{named, system};
use crate::error::{Context, failed};
use crate::protocol::BACKUP_TIMEOUT;

/// Logs in to the device of each peer, and reads its power state.
pub(super) fn fence_devices(local: &Local) -> Result<Vec<String>> {
    let cluster = local.cluster()?;
    let mut tested = Vec::new();
    for resource in cluster
        .placement()
        .resources
        .iter()
        .filter(|r| r.has_data(cluster.name()))
    {
        for peer in resource
            .others(cluster.name())
            .into_iter()
            .filter(|peer| resource.has_data(peer))
        {
            if !tested.contains(&(peer, &resource.fence)) {
                fence::check_device(resource, peer).map_err(|finding| {
                    failed(finding.evidence.clone()).remedy(finding.remedy.clone())
                })?;
                tested.push((peer, &resource.fence));
            }
        }
    }
    Ok(tested
        .iter()
        .map(|(peer, _)| format!("the device reports {peer} as on"))
        .collect())
}

pub(super) fn notification(local: &Local) -> Result<Vec<String>> {
    if named::receivers().is_empty() {
        return Ok(vec![
            "there is no receiver, so notifications are only logged; add one with --notify".into(),
        ]);
    }
    system::run(
        Command::new(local.program.with_file_name("failover-statusd")).arg("--test-notification"),
    )?;
    Ok(vec!["each receiver has accepted it".into()])
}

pub(super) fn login(ssh: &[String]) -> Result<()> {
    let (program, arguments) = ssh
        .split_first()
        .ok_or_else(|| failed("the ssh command is empty"))?;
    system::run(Command::new(program).args(arguments).arg("true"))
        .map(drop)
        .map_err(|e| {
            e.remedy("each node must reach the host by that name, and log in without a prompt")
        })
}

/// Returns what the backup lacks.
pub(super) fn back_up(local: &Local, resource: &str) -> Result<Vec<String>> {
    let mut omitted = Vec::new();
    for job in ["snapshot", "send"] {
        let mut backup = Command::new(local.program.with_file_name("backup"));
        let (ran, output) =
            program::run_for_output(backup.args(["run", job, resource]), BACKUP_TIMEOUT)
                .context("cannot run backup")?;
        let status = match ran.ended {
            Ended::Status(status) => status.code().and_then(|code| u8::try_from(code).ok()),
            _ => None,
        };
        match status {
            Some(exit::DONE) => {}
            Some(exit::INCOMPLETE) => {
                let output = String::from_utf8_lossy(&output);
                let mut lacks =
                    Vec::from_iter(output.lines().filter(|line| line.contains("NOT INCLUDED")));
                lacks.extend(lacks.is_empty().then_some(ran.said.as_str()));
                omitted.extend(lacks.iter().map(|line| line.replace("NOT INCLUDED: ", "")));
            }
            _ => {
                return Err(failed(format!(
                    "`backup run {job} {resource}` failed: {}",
                    ran.said
                )));
            }
        }
    }
    Ok(omitted)
}

pub(super) fn forget_backups(local: &Local, resource: &str) -> Result<()> {
    let cluster = local.cluster()?;
    let mount = &cluster.placement().resource(resource)?.mount;
    crate::named::BACKUP_JOBS
        .iter()
        .try_for_each(|job| Recorder::new(mount, resource, job, std::time::Duration::ZERO).forget())
}
