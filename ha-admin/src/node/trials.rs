//! The real tests with which an `enable` ends.

use std::process::Command;

use ha_failover::backups::Recorder;
use ha_failover::{Result, exit, fence};
use node_ops::program::{self, Ended};

use super::local::Local;
use super::{named, services, system};
use crate::enable::monitoring::STATUSD;
use crate::error::{Context, failed};
use crate::hosts::quoted;
use crate::named::BACKUP_JOBS;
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
    let unit = system::run(Command::new("systemctl").args(["cat", "--", STATUSD]))?;
    system::run(
        Command::new("systemd-run")
            .args(["--quiet", "--wait", "--pipe", "--collect"])
            // The running service keeps its user and its directories.
            .args(["--property=User=ha-failover-statusd", "--property=RuntimeDirectoryPreserve=yes"])
            .args(restrictions(&unit).iter().map(|setting| format!("--property={setting}")))
            .arg("--")
            .arg(local.program.with_file_name("failover-statusd"))
            .arg("--test-notification"),
    )
    .map_err(|e| {
        e.remedy(format!(
            "correct the receiver; a program runs as the unprivileged user of {STATUSD}, without /home and /root, and cannot write files"
        ))
    })?;
    Ok(vec!["each receiver has accepted it".into()])
}

/// The settings of a service and its drop-ins, except for what it runs and when.
fn restrictions(unit: &str) -> Vec<String> {
    let (mut section, mut settings) = ("", Vec::new());
    let unit = unit.replace("\\\n", " ");
    for line in unit.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        }
        let is_skipped = ["#", ";", "Exec", "Restart", "Standard", "Type"]
            .iter()
            .any(|it| line.starts_with(it));
        let setting = line
            .split_once('=')
            .filter(|_| section == "[Service]" && !is_skipped);
        settings.extend(setting.map(|(key, value)| format!("{}={}", key.trim(), value.trim())));
    }
    settings
}

pub(super) fn target(ssh: &[String], dir: &str) -> Result<()> {
    let dir = quoted(dir);
    let script = format!("umask 077 && mkdir -p {dir} && : >{dir}.test$$ && rm {dir}.test$$");
    let written = match ssh.split_first() {
        Some((program, arguments)) => {
            system::run(Command::new(program).args(arguments).arg(script))
        }
        None => system::run_script(&script),
    };
    written.map(drop).map_err(|e| {
        e.remedy("each node must reach the target without a prompt, and be allowed to write there")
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
                    Some(ran.said.as_str())
                        .filter(|said| !said.is_empty())
                        .unwrap_or("it was ended")
                )));
            }
        }
    }
    Ok(omitted)
}

pub(super) fn forget_backups(local: &Local, resource: &str) -> Result<()> {
    let cluster = local.cluster()?;
    let mount = &cluster.placement().resource(resource)?.mount;
    // A job that is running would record its result afterwards.
    services::disable(
        &BACKUP_JOBS
            .map(|job| format!("ha-failover-backup-{job}@{resource}.service"))
            .into(),
    )?;
    BACKUP_JOBS
        .iter()
        .try_for_each(|job| Recorder::new(mount, resource, job, std::time::Duration::ZERO).forget())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_test_notification_has_the_restrictions_of_the_service() {
        let unit = "# /a\n[Unit]\nAfter=x\n[Service]\nExecStart=/x\nRestartSec=5\nDynamicUser=yes\n[Install]\nWantedBy=y\n\
                    # /a.d/b.conf\n[Service]\n# A=b\nReadWritePaths = /a\\\n/b\n";
        assert_eq!(
            super::restrictions(unit),
            ["DynamicUser=yes", "ReadWritePaths=/a /b"]
        );
    }
}
