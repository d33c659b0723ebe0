//! Judges the backup of each placed container from the last recorded inventory of the backup
//! target.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use ha_container::Usage;
use node_ops::shown;
use serde::{Deserialize, Serialize};

use super::{Record, SEND_JOB, age_in_seconds, job_record_path, recorded_jobs};
use crate::base::files::read_json;
use crate::base::human;
use crate::base::remedy::{Advice, Subcommand as Run, advice};
use crate::placement::Resource;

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

/// A container's newest restorable backup on a target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct StoredBackup {
    /// When its snapshot was taken, in seconds since 1970.
    pub taken: i64,
    /// Descriptions of the data in the store that it leaves out.
    pub omitted: Vec<String>,
    /// Descriptions of the data outside the store that the container uses. No backup includes that.
    pub outside: Vec<String>,
    /// When a backup of the container last passed a restore test.
    pub tested: Option<i64>,
}

/// The verdict on a container's backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BackupState {
    /// It is recent, and has all of the container's data in the store.
    Current,
    /// It is recent, but lacks some of that data.
    Incomplete,
    /// It is older than the `MAX_AGE` of `send`.
    TooOld,
    /// There is none, because the container is new.
    Pending,
    /// There is none.
    Missing,
    /// The root file system is no subvolume, so there can be none.
    NotSubvolume,
    /// The settings select only other containers.
    NotSelected,
    /// The target cannot be read, or has not been read by this release.
    #[serde(other)]
    Unknown,
}

/// The backup of one container on one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ContainerBackup {
    /// The container.
    pub container: String,
    /// The name of the settings file that names the target, without `.conf`.
    pub settings: String,
    /// The verdict.
    pub state: BackupState,
    /// Its newest restorable backup.
    pub newest: Option<StoredBackup>,
    /// Whether the target is on a host without a replica; unknown for a local path.
    pub leaves_cluster: Option<bool>,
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

impl ContainerBackup {
    /// Describes what is wrong with the backup, and the remedy on the active `node`; `None` if the
    /// backup is current. The text stays the same while the problem does, so that it is notified
    /// only once.
    #[must_use]
    pub fn problem(&self, resource: &str, node: &str) -> Option<String> {
        self.problem_with_remedy(resource, node)
            .map(|advice| advice.text)
    }

    /// Returns the backup's problem if it degrades the status. An unreadable target gives no
    /// warning here, because the backup jobs already fail and are reported.
    pub(crate) fn status_warning(&self, resource: &str, node: &str) -> Option<Advice> {
        use BackupState::{NotSelected, Pending, Unknown};
        self.problem_with_remedy(resource, node)
            .filter(|_| !matches!(self.state, Pending | NotSelected | Unknown))
    }

    fn problem_with_remedy(&self, resource: &str, node: &str) -> Option<Advice> {
        let (name, settings) = (shown(&self.container), shown(&self.settings));
        let job_command = |job| Run::BackupRun.of(job).with(&self.settings).on(node);
        let problem = match self.state {
            BackupState::Current => return None,
            BackupState::NotSubvolume => {
                return Some(advice!(
                    "container {name} is not backed up, because its root file system is no subvolume; run {}",
                    Run::ConvertContainer
                        .of(resource)
                        .with(&self.container)
                        .on(node)
                ));
            }
            BackupState::NotSelected => {
                return Some(
                    format!(
                        "container {name} is not backed up; add it to CONTAINERS in {settings}.conf"
                    )
                    .into(),
                );
            }
            BackupState::Incomplete => {
                let omitted = self.newest.iter().flat_map(|it| &it.omitted);
                let omitted = Vec::from_iter(omitted.map(|it| shown(it).to_string())).join(", ");
                format!("lacks {omitted}; correct that, then")
            }
            BackupState::TooOld => "is too old;".to_owned(),
            BackupState::Pending | BackupState::Missing => "is not on the target;".to_owned(),
            BackupState::Unknown => "has not been seen on the target;".to_owned(),
        };
        Some(advice!(
            "the backup of container {name} {problem} run {} and {} on the active node",
            job_command("snapshot"),
            job_command(SEND_JOB)
        ))
    }
}

impl fmt::Display for ContainerBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "backup of container {} by {}: ",
            shown(&self.container),
            shown(&self.settings)
        )?;
        let Some(newest) = &self.newest else {
            return f.write_str(if self.state == BackupState::Unknown {
                "unknown"
            } else {
                "none"
            });
        };
        write!(f, "{} old", human::seconds(age_in_seconds(newest.taken)))?;
        if let Some(at) = newest.tested {
            write!(
                f,
                ", restore tested {} ago",
                human::seconds(age_in_seconds(at))
            )?;
        }
        if self.leaves_cluster == Some(false) {
            f.write_str(", on a node of the cluster")?;
        }
        let mut missing_data = newest.omitted.iter().chain(&newest.outside);
        missing_data.try_for_each(|it| write!(f, "; lacks {}", shown(it)))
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
