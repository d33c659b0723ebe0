//! What the operations and the program `backup` tell each other, and what each backup records of its cluster.
//!
//! `backup` is in a package of its own, so a node runs it as `backup admin` and writes a [`Request`] to it. This module is
//! for that program; other programs use [`Restore`](crate::Restore) and [`MoveContainer`](crate::MoveContainer).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use ha_container::migration::{Obstacle, Progress, Scope};
use ha_core::secret::Withheld;
use ha_failover::placement::Fence;
use ha_failover::setup::SetupFile;
use ha_failover::{Cluster, Finding, Resource, Result};
use serde::{Deserialize, Serialize};

use crate::base::error::Context;
use crate::model::backup_settings::retention;
use crate::model::container_tables::{container_tables, is_named};
use crate::model::files::Files;
use crate::model::named::{self, BACKUP_KEY, ETCD_CA_KEY, ETCD_CLIENT_KEY, NOTIFY};

/// The first line of the standard input of `backup admin`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// The reply lists the [`Backup`]s that a restore would use.
    Describe(Selection),
    /// The reply lists the file systems from which the container in this directory was restored or moved.
    FormerStores(PathBuf),
    /// The reply has the snapshots of the backup settings of this name, as [`Scheduled`].
    List(String),
    /// Does the slow part of [`Restore`](Self::Restore), with the same reply.
    Prepare(Selection, PathBuf),
    /// Restores one container under its own name. The reply is [`Restored`].
    Restore(Selection, PathBuf),
    /// Restores a path of one container into the one in an lxcpath. The reply is [`Restored`].
    RestorePath(Selection, PathBuf, PathBuf),
    /// Copies one container into an lxcpath, under this name: as it is now, unless a snapshot is selected. The reply is
    /// [`Restored`].
    Clone(Selection, PathBuf, String),
    /// Checks that a host with stream files can be written to.
    Probe(Place),
    /// The reply is the script that confines a key to backups.
    ForcedCommand,
    /// Carries out a step of a move.
    Move(Box<Move>, MoveStep),
}

/// A container that goes from one store to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Move {
    /// The container.
    pub container: String,
    /// The source.
    pub from: Store,
    /// The destination.
    pub to: Store,
    /// The space that the container takes at least, once the source has measured it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// The paths of a store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Store {
    /// The resource, which is also the name of its backup settings.
    pub resource: String,
    /// Its mount point.
    pub mount: PathBuf,
    /// Its lxcpath.
    pub lxcpath: PathBuf,
}

/// What a node does for a [`Move`]. The reply is null unless it is stated.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveStep {
    /// The reply is the [`MoveState`] of the source.
    InspectSource,
    /// The reply is the [`MoveState`] of the destination, whose node must have these paths.
    InspectDestination(Vec<PathBuf>),
    /// Records the move in the source, with whether the container is to run afterwards.
    Begin(bool),
    /// Writes a transfer to standard output, without the subvolumes that the destination has received.
    Send(Scope, BTreeSet<String>),
    /// Reads a transfer from the rest of standard input. The reply lists what the result lacks.
    Receive,
    /// Keeps the original from starting.
    Retire,
    /// Gives the copy the container's name.
    Place,
    /// Lets the original start again, after the operator has deleted the copy.
    Revive,
    /// Records in the source that a rerun must not start the container.
    MarkStarted,
    /// Takes the container's snapshots away from the source's backup jobs.
    DetachBackups,
    /// Renames the container's backups on the target. The stores need not be mounted.
    MoveBackups,
    /// Records in the source that the destination has everything.
    MarkDelivered,
    /// Deletes the move's files in the source.
    CleanSource,
    /// Deletes the move's files in the destination.
    CleanDestination,
}

/// What one of the two stores knows of a [`Move`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MoveState {
    /// Only the source knows this.
    pub progress: Progress,
    /// What the container uses outside the store: on the source's node, or what the destination's lacks of that.
    pub host_paths: Vec<PathBuf>,
    /// Only the destination has received subvolumes.
    pub received: BTreeSet<String>,
    /// Whether the destination has a complete copy, under either name.
    pub has_copy: bool,
    /// The reasons not to begin the move.
    pub obstacles: Vec<Obstacle>,
    /// Whether the store has backup settings.
    pub has_backups: bool,
    /// The container's mounts from outside the store that the destination does not accept. Only the source knows them.
    #[serde(default)]
    pub outside_store: Vec<Finding>,
    /// The space that the container takes at least. Only the source knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Why the destination cannot take that much.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks_space: Option<String>,
}

/// Some backups on a target.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// The target.
    pub place: Place,
    /// None for all that have not been removed.
    pub containers: Vec<String>,
    /// `None` for the newest.
    pub snapshot: Option<String>,
}

/// A target.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// That of the backup settings of this name.
    Settings(String),
    /// A directory, on the host that this command reaches unless it is empty.
    Directory(PathBuf, Vec<String>),
    /// No target, but the directory of a container's named snapshots, with the lxcpath of their store.
    Named(PathBuf, PathBuf),
}

/// The snapshots of a store's backup settings.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Scheduled {
    /// By container, oldest first.
    pub snapshots: BTreeMap<String, Vec<ScheduledSnapshot>>,
    /// Why the target could not be listed.
    pub target_problem: Option<String>,
}

/// A snapshot of a backup job.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ScheduledSnapshot {
    /// Its time in UTC.
    pub name: String,
    /// Whether the store has it, undamaged.
    pub in_store: bool,
    /// Whether the target has it, undamaged.
    pub on_target: bool,
    /// The container's data that it lacks.
    pub omitted: Vec<String>,
}

/// One container's backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Backup {
    /// The container.
    pub container: String,
    /// The snapshot.
    pub snapshot: String,
    /// The UUID of the file system on which it was taken.
    #[serde(default)]
    pub store: Option<String>,
    /// Its static addresses, each with its link.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The containers that must be restored before it.
    pub needs: Vec<String>,
    /// The mount entries for which a restore brings no data. They may have passwords in them, so they stay on the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_mounts: Vec<String>,
    /// Backups of releases up to 0.2.2 have none.
    pub record: Option<Record>,
    /// Why the container has no backup to restore. Only its name is set then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The result of [`Request::Restore`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Restored {
    /// Remarks for the operator.
    pub notes: Vec<String>,
    /// What the container lacks.
    pub omitted: Vec<String>,
}

/// What a backup records of its cluster. This is a stored format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The container's entry in the placement, as an inline table; `None` if it is not placed.
    pub(crate) entry: Option<String>,
    /// The position of that entry.
    pub(crate) position: usize,
    pub(crate) is_stopped: bool,
    /// The placement's settings and DRBD's files, without secrets.
    pub(crate) configuration: String,
    /// The names of what is left out.
    pub(crate) secrets: Vec<String>,
    /// The backup settings that say what is kept.
    pub(crate) retention: Option<String>,
    pub(crate) has_fencing: bool,
    pub(crate) has_automatic: bool,
    pub(crate) has_monitoring: bool,
}

/// The record of each container in `lxcpath`; none unless that belongs to a store of the placement.
///
/// # Errors
///
/// If the placement exists, and it or drbd.conf cannot be read.
pub fn records(placement: &Path, lxcpath: &Path) -> Result<BTreeMap<String, Record>> {
    if !placement.exists() {
        return Ok(BTreeMap::new());
    }
    let (cluster, real) = (
        Cluster::load_to_stop(placement, None)?,
        node_ops::paths::resolve(lxcpath),
    );
    let mut resources = cluster.placement().resources.iter();
    let Some(resource) = resources.find(|it| node_ops::paths::resolve(&it.lxcpath) == real) else {
        return Ok(BTreeMap::new());
    };
    let mut files = Files {
        placement: read(placement)?,
        drbd_conf: cluster.placement().local.drbd_conf.clone(),
        drbd: BTreeMap::new(),
    };
    let notify = bounded_read::read(NOTIFY, Limit::CONFIG);
    let has_monitoring = notify.is_ok_and(|text| !named::is_template(NOTIFY.as_ref(), &text));
    let common = Record {
        configuration: configuration(&files)?,
        secrets: secrets(resource, has_monitoring),
        retention: retention_in(&named::backup_settings(&resource.name)),
        has_fencing: resource.fence != Fence::Operator,
        has_automatic: resource.automatic.is_some(),
        has_monitoring,
        ..Record::default()
    };
    let (node, mut all) = (cluster.node(&resource.name)?, BTreeMap::new());
    files.edit_resource(&resource.name, |table| {
        let tables = container_tables(table)?;
        for name in lxc_rs::layout::containers(lxcpath).unwrap_or_default() {
            let found = tables
                .iter()
                .enumerate()
                .find(|(_, it)| is_named(it, &name));
            let record = Record {
                entry: found.map(|(_, table)| table.clone().into_inline_table().to_string()),
                position: found.map_or(0, |(position, _)| position),
                is_stopped: node.kept_stopped(&name),
                ..common.clone()
            };
            all.insert(name, record);
        }
        Ok(())
    })?;
    Ok(all)
}

/// What the settings file says is kept; `None` if there is no such file.
fn retention_in(settings: &Path) -> Option<String> {
    match crate::base::system::read(settings) {
        Ok(bytes) => Some(retention(&named::NamedFile::private(bytes?).text())),
        // Without any retention, a restored cluster would prune the target by the default policy.
        Err(_) => Some(retention("")),
    }
}

fn read(path: &Path) -> Result<String> {
    let bytes = bounded_read::read(path, Limit::CONFIG)
        .context(format!("cannot read {}", path.display()))?;
    Ok(named::NamedFile::private(bytes).text())
}

fn configuration(files: &Files) -> Result<String> {
    let mut text = format!(
        "# The settings of the placement\n{}",
        crate::model::diff::settings(files)
    );
    let config = drbd_conf::Config::load(&files.drbd_conf);
    for path in config.iter().flat_map(drbd_conf::Config::files) {
        let name = path.to_string_lossy();
        let masked = SetupFile::masked_drbd_conf(&name, &read(path)?, &mut Withheld::default());
        text.extend(["\n# ", &name, "\n", &masked.text]);
    }
    Ok(text)
}

fn secrets(resource: &Resource, has_monitoring: bool) -> Vec<String> {
    let mut files = Vec::from_iter([BACKUP_KEY, ETCD_CA_KEY, ETCD_CLIENT_KEY].map(Path::new));
    files.extend(has_monitoring.then_some(Path::new(NOTIFY)));
    files.extend(
        resource
            .automatic
            .iter()
            .filter_map(|it| it.password_file.as_deref()),
    );
    if let Fence::Agent { nodes, .. } = &resource.fence {
        files.extend(
            nodes
                .values()
                .flat_map(|it| it.secret_files.values())
                .map(PathBuf::as_path),
        );
    }
    files.sort();
    files.dedup();
    let files = files.into_iter().filter(|it| it.exists());
    let in_text = [
        "DRBD's shared secret",
        "the arguments of hooks, fence commands and the restore test",
    ];
    in_text
        .map(str::to_owned)
        .into_iter()
        .chain(files.map(|it| it.display().to_string()))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn unreadable_backup_settings_are_recorded_as_keeping_everything() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(retention_in(&dir.path().join("absent")), None);
        let recorded = retention_in(&crate::base::system::unreadable_path(dir.path()));
        assert_eq!(recorded.as_deref(), Some("TARGET=\"--files\"\n"));
    }
}
