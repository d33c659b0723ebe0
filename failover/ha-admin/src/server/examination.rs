//! Examines this node for the production checklist. Only refreshes what the stores record of their backups.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use ha_container::Usage;
use ha_core::model::readiness;
use ha_core::stored;
use ha_failover::{Code, Facts, Finding, LastDrill, Resource, Result, Severity, status};
use ha_node::node::managers::{Store, conflicts};
use node_ops::program::{self, Ended};

use super::local::Local;
use super::{agent, backups, config, named, services};
use crate::applied;
use crate::base::error::Context;
use crate::base::hash::fnv1a;
use crate::base::system;
use crate::model::backup_settings::has_remote_target;
use crate::model::examination::{Examination, Tick, Units};
use crate::model::files::{Files, SAFE_FENCING};
use crate::model::named::BACKUP_DIR;

const TICKS: &str = stored::TICKS.name;

/// The items of a damaged file are open again.
fn ticks(local: &Local) -> Result<BTreeMap<String, Tick>> {
    let bytes = system::read(
        &local
            .settings()
            .state_dir
            .join(applied::DIRECTORY)
            .join(TICKS),
    )?;
    Ok(bytes
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default())
}

pub(super) fn tick(local: &Local, new: BTreeMap<String, Tick>) -> Result<()> {
    let mut all = ticks(local)?;
    all.extend(new);
    let json = serde_json::to_vec(&all).context("cannot record the ticks")?;
    system::write(
        &config::directory(local)?.join(TICKS),
        json,
        Some(system::PRIVATE),
    )
}

pub(super) fn examine(local: &Local, doctor: bool) -> Result<Examination> {
    let (cluster, files, settings) = (local.cluster()?, config::files(local)?, local.settings());
    let (mut statuses, mut overviews) = status::survey(&cluster, None)?;
    let jobs = statuses.iter().flat_map(|it| &it.facts.backups);
    let targets = Vec::from_iter(
        jobs.filter(|job| job.kind == "send")
            .map(|job| job.settings.clone()),
    );
    let look = |name: &String| Some((name.clone(), backups::look_at_target(local, name)?));
    let unseen_targets = targets.iter().filter_map(look).collect();
    if !targets.is_empty() {
        (statuses, overviews) = status::survey(&cluster, None)?;
    }
    let mut found = Examination {
        unseen_targets,
        ticks: ticks(local)?,
        now: SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |since| since.as_secs().try_into().unwrap_or(i64::MAX)),
        overviews,
        doctor: doctor.then(|| passes_doctor(local)),
        units: units()?,
        receivers: named::receivers().len(),
        agent: agent::statuses().unwrap_or_default(),
        has_watchdog: settings.watchdog_device.exists(),
        machine: system::read(Path::new("/etc/machine-id"))?
            .filter(|id| id.len() >= 32)
            .map(|id| fnv1a(&id)),
        ..Examination::default()
    };
    for status in statuses
        .iter()
        .filter(|status| status.resource.has_data(&status.facts.node))
    {
        let (resource, name) = (&status.resource, &status.resource.name);
        found
            .replication
            .extend(replication(&files, resource, &status.facts));
        let is_privileged = |container: &&String| {
            Usage::read(&resource.lxcpath.join(container)).is_ok_and(|it| !it.is_unprivileged())
        };
        let seen = status.facts.containers.iter();
        let seen = seen.filter(|(container, _)| status.facts.lxcpath.contains(container));
        let privileged = seen.map(|(container, _)| container).filter(is_privileged);
        (found.privileged).extend(privileged.map(|container| format!("{name}/{container}")));
        let store = Store {
            resource: Some(name),
            device: None,
            mount: Some(&resource.mount),
        };
        let others = conflicts(Path::new("/"), &store).context("cannot look for other managers")?;
        let others = others
            .into_iter()
            .filter(|it| it.severity == Severity::Error);
        found.conflicts.extend(
            others.map(|it| {
                Finding::error(it.code, it.file.display().to_string(), it.what, it.remedy)
            }),
        );
        found.drills.extend(
            LastDrill::read(&settings.state_dir, name)
                .ok()
                .flatten()
                .map(|drill| (name.clone(), drill)),
        );
    }
    for path in system::list(BACKUP_DIR)? {
        if let Some((name, file)) = system::file_name(&path)
            .strip_suffix(".conf")
            .zip(named::read_file(&path)?)
        {
            let is_remote = has_remote_target(&file.text());
            found.backups.insert(name.to_owned(), is_remote);
        }
    }
    Ok(found)
}

fn replication(files: &Files, resource: &Resource, facts: &Facts) -> Vec<Finding> {
    let (conf, name) = (&facts.conf, &resource.name);
    let mut findings = readiness::drbd_conf(conf, resource, &facts.node);
    findings.retain(|it| it.severity == Severity::Error || it.code == Code::WeakPromise);
    if !resource.by_quorum() && conf.fencing.as_deref() != Some(SAFE_FENCING) {
        let problem =
            format!("without `fencing {SAFE_FENCING}`, a failover can lose acknowledged writes");
        findings.push(Finding::warning(
            Code::WeakPromise,
            name,
            problem,
            "failover enable fencing",
        ));
    }
    let peers = files
        .drbd_view(name, &facts.node)
        .map(|view| view.peers)
        .unwrap_or_default();
    if peers
        .iter()
        .any(|peer| peer.net.get("shared-secret").is_none())
    {
        let remedy =
            "set `cram-hmac-alg` and `shared-secret` in drbd.conf, and run `failover apply`";
        findings.push(Finding::warning(
            Code::DrbdConfAdvice,
            name,
            "DRBD accepts any machine as its peer",
            remedy,
        ));
    }
    findings
}

fn passes_doctor(local: &Local) -> bool {
    let mut doctor = Command::new(local.program.with_file_name("doctor"));
    let ran = program::run(
        doctor.arg("--placement").arg(&local.placement),
        Duration::from_secs(300),
    );
    ran.is_ok_and(|ran| matches!(ran.ended, Ended::Status(status) if status.success()))
}

fn units() -> Result<Option<Units>> {
    const PATTERNS: [&str; 3] = ["ha-failover-*", "failover-agent.service", "etcd.service"];
    let Some(enabled) = services::enabled_units() else {
        return Ok(None);
    };
    let active = services::active_units(&PATTERNS)?;
    Ok(Some(Units { enabled, active }))
}
