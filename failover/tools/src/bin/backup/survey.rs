//! Looks at the target of a settings file, and records in the store what it holds.

use std::fs::File;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{Result, anyhow, ensure};
use ha_backup::{BackupStatus, Backups, ErrorKind, LastSuccess, StatusReport};
use ha_core::model::records::backups::StoredBackup;
use ha_failover::Cluster;
use ha_failover::placement::DEFAULT_PATH;
use ha_node::state::backups::{self, Inventory, Recorder};

use crate::render::{self, Output};
use crate::scheduled;
use crate::settings::Settings;

/// Returns the listing; `None` if the target has no backups. If it cannot be read, that is recorded too.
pub(crate) fn record(settings: &Settings) -> Result<Option<StatusReport>> {
    let (store, mut inventory) = (settings.dir("STORE")?, Inventory::default());
    let report = look(settings, &mut inventory);
    inventory.unreadable = report
        .as_ref()
        .err()
        .map(|error| bounded_read::excerpt(&format!("{error:#}")).into());
    // A store that is full or read-only keeps what was found before, which then becomes too old.
    if let Err(error) = Recorder::found(store.as_ref(), &settings.name(), inventory) {
        tools::complain(&format!(
            "backup: cannot record the target for `failover status`: {error}"
        ));
    }
    report
}

fn look(settings: &Settings, inventory: &mut Inventory) -> Result<Option<StatusReport>> {
    let backups = Backups::on(scheduled::cached_target(settings)?);
    inventory.selection = settings.words("CONTAINERS")?;
    let report = match backups.status(None) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NoRepository | ErrorKind::NoSnapshot
            ) =>
        {
            None
        }
        report => Some(report?),
    };
    inventory.host = backups.host_name();
    let store = btrfs_ops::filesystem_info(File::open(settings.dir("STORE")?)?)?.fsid;
    let lxcpath = settings.dir("LXCPATH").unwrap_or_default();
    let is_own = |status: &&BackupStatus| !status.removed && status.is_of(store, lxcpath.as_ref());
    let own = report
        .iter()
        .flat_map(|report| &report.containers)
        .filter(is_own);
    inventory.containers = own
        .filter_map(|it| Some((it.container.clone(), stored(it)?)))
        .collect();
    Ok(report)
}

fn stored(status: &BackupStatus) -> Option<StoredBackup> {
    let seconds = |last: &LastSuccess| {
        i64::try_from(last.time.duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()
    };
    let omitted = status.omitted.iter().cloned();
    let (outside, mut omitted): (_, Vec<_>) = omitted.partition(|it| status.outside.contains(it));
    omitted.extend(
        status
            .damage
            .iter()
            .map(|it| format!("its latest state, in {it}")),
    );
    let taken = status.newest.as_ref().and_then(seconds);
    Some(StoredBackup {
        // A container whose backups are all damaged must not pass for one that awaits its first.
        taken: taken.or(status
            .damage
            .as_ref()
            .map(|_| jiff::Timestamp::now().as_second()))?,
        tested: status.tested.as_ref().and_then(seconds),
        outside,
        omitted,
    })
}

/// `backup status --settings`.
pub(crate) fn status(name: &str, as_metrics: bool) -> Output {
    judge(name, as_metrics).unwrap_or_else(|error| render::failure(&error))
}

fn judge(name: &str, as_metrics: bool) -> Result<Output> {
    let settings = Settings::load(name)?;
    let store = settings.dir("STORE")?;
    ensure!(
        scheduled::is_mounted(&settings)?,
        "{} is not mounted here; run this on the active node",
        node_ops::shown(&store)
    );
    let mut output = render::status(record(&settings)?.as_slice(), as_metrics);
    let (cluster, mount) = (
        Cluster::load_to_stop(DEFAULT_PATH, None)?,
        node_ops::paths::resolve(Path::new(&store)),
    );
    for resource in cluster
        .placement()
        .resources
        .iter()
        .filter(|it| it.mount == mount)
    {
        let mut all = backups::containers(resource);
        all.retain(|it| it.settings == settings.name());
        if all.is_empty() && !resource.containers.is_empty() {
            output.fail(&anyhow!("`backup run send {name}` has never run"));
        }
        for problem in all
            .iter()
            .filter_map(|it| it.problem(&resource.name, cluster.name()))
        {
            output.fail(&anyhow!(problem));
        }
    }
    Ok(output)
}
