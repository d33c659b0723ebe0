//! Judges the backup of each placed container from the last recorded inventory of the backup
//! target.

use std::collections::BTreeMap;
use std::path::Path;

use ha_container::Usage;
use ha_core::model::records::backups::{BackupState, ContainerBackup, StoredBackup};
use serde::{Deserialize, Serialize};

use super::{Record, SEND_JOB, age_in_seconds, job_record_path, recorded_jobs};
use ha_core::files::read_json;
use ha_core::placement::Resource;

/// The inventory of the backups that a backup target holds of one store. This is a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Inventory {
    /// The host name of the backup target, if the target is remote and reports its name.
    pub host: Option<String>,
    /// The containers that the backup settings select. An empty list selects all containers.
    pub selection: Vec<String>,
    /// Why the target could not be read.
    pub unreadable: Option<String>,
    /// The newest restorable backup of each container.
    pub containers: BTreeMap<String, StoredBackup>,
}

/// Judges the backup of each placed container on each target to which the mounted store is sent.
/// Blocks while the store's I/O is suspended.
#[must_use]
pub fn containers(resource: &Resource) -> Vec<ContainerBackup> {
    let mut container_backups = Vec::new();
    for job in recorded_jobs(&resource.mount)
        .iter()
        .filter(|job| job.kind == SEND_JOB)
    {
        let record =
            read_json::<Record>(&job_record_path(&resource.mount, &job.settings, SEND_JOB));
        let inventory = record.ok().flatten().and_then(|record| record.target);
        let target_host = inventory.as_ref().and_then(|it| it.host.as_deref());
        for name in resource.containers.iter().map(|it| &it.name) {
            container_backups.push(ContainerBackup {
                container: name.clone(),
                settings: job.settings.clone(),
                state: judge_backup_state(
                    inventory.as_ref(),
                    name,
                    &resource.lxcpath.join(name),
                    job.max_age_s,
                ),
                newest: inventory
                    .as_ref()
                    .and_then(|it| it.containers.get(name))
                    .cloned(),
                leaves_cluster: target_host.map(|host| !resource.has_data(host)),
            });
        }
    }
    container_backups
}

fn judge_backup_state(
    inventory: Option<&Inventory>,
    name: &str,
    container_dir: &Path,
    max_age_s: u64,
) -> BackupState {
    let Some(inventory) = inventory.filter(|it| it.unreadable.is_none()) else {
        return BackupState::Unknown;
    };
    if !inventory.selection.is_empty() && !inventory.selection.iter().any(|it| it == name) {
        return BackupState::NotSelected;
    }
    let rootfs_is_no_subvolume = || {
        Usage::read(container_dir)
            .is_ok_and(|it| it.rootfs().is_some_and(|root| !root.is_subvolume()))
    };
    // The container's age is that of its root file system. A conversion to a subvolume creates that
    // directory anew, so a converted container counts as new.
    let rootfs_created_at = container_dir
        .join("rootfs")
        .metadata()
        .and_then(|it| it.created());
    let is_container_new =
        rootfs_created_at.is_ok_and(|at| at.elapsed().unwrap_or_default().as_secs() <= max_age_s);
    match inventory.containers.get(name) {
        Some(it) if age_in_seconds(it.taken) <= max_age_s && it.omitted.is_empty() => {
            BackupState::Current
        }
        Some(it) if age_in_seconds(it.taken) <= max_age_s => BackupState::Incomplete,
        _ if rootfs_is_no_subvolume() => BackupState::NotSubvolume,
        Some(_) => BackupState::TooOld,
        None if is_container_new => BackupState::Pending,
        None => BackupState::Missing,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::super::now_unix_seconds;
    use super::*;

    #[test]
    fn backup_state_of_each_container_follows_from_the_inventory_of_the_target() {
        let home = tempfile::tempdir().unwrap();
        let backup = |age, omitted: &[&str]| StoredBackup {
            taken: now_unix_seconds() - age,
            omitted: omitted.iter().map(ToString::to_string).collect(),
            outside: vec!["/mnt/nfs".into()],
            tested: None,
        };
        let containers = [
            ("new", backup(10, &[])),
            ("partial", backup(10, &["/srv/r0/x"])),
            ("old", backup(999, &[])),
        ];
        let mut inventory = Inventory {
            containers: containers.map(|(name, it)| (name.to_owned(), it)).into(),
            ..Inventory::default()
        };
        let state = |inventory: &Inventory, name| {
            judge_backup_state(Some(inventory), name, home.path(), 100)
        };
        use BackupState::*;
        assert_eq!(
            ["new", "partial", "old", "other"].map(|it| state(&inventory, it)),
            [Current, Incomplete, TooOld, Missing]
        );
        let config = format!("lxc.rootfs.path = dir:{}\n", home.path().display());
        std::fs::write(home.path().join("config"), config).unwrap();
        assert_eq!(state(&inventory, "other"), NotSubvolume);
        inventory.selection = vec!["old".into()];
        assert_eq!(state(&inventory, "new"), NotSelected);
        inventory.unreadable = Some("no route".into());
        assert_eq!(state(&inventory, "old"), Unknown);
    }
}
