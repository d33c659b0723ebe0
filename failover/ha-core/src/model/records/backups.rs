//! The state of scheduled backup jobs, and of each container's newest backup.

use std::fmt;
use std::path::{Path, PathBuf};

use node_ops::shown;
use serde::{Deserialize, Serialize};

use crate::base::human;
use crate::base::remedy::{Advice, Subcommand as Run, advice};
use crate::model::records::ledger::STORE_DIR;
use crate::stored;

/// The directory of the job records, in [`STORE_DIR`].
pub const BACKUP_RECORDS_DIR: &str = stored::BACKUPS.name;

/// The kind of job that sends backups to the target.
pub const SEND_JOB: &str = "send";

/// The state of a scheduled backup job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BackupJob {
    /// The name of its settings file, without `.conf`.
    pub settings: String,
    /// `snapshot`, `send`, `prune` or `restore-test`.
    pub kind: String,
    /// The node of the last run.
    pub node: String,
    /// When it last succeeded, in seconds since 1970.
    pub last_success: Option<i64>,
    /// Why the last run failed.
    pub failure: Option<String>,
    /// Whether the last run succeeded, but left something out.
    pub incomplete: bool,
    /// Whether it has not succeeded within `max_age_s`.
    pub overdue: bool,
    /// The longest permitted time between two successes, in seconds.
    pub max_age_s: u64,
}

impl BackupJob {
    /// Describes the job's problem and its remedy, if the job has failed or is overdue. The text
    /// stays the same while the problem does, so that it is notified only once.
    pub fn status_warning(&self, resource: &str, mount: &Path, node: &str) -> Option<Advice> {
        let (settings, kind) = (shown(&self.settings), shown(&self.kind));
        let problem = match (&self.failure, self.overdue) {
            (Some(_), _) => format!("has failed; `failover status {resource}` shows why"),
            (None, true) => format!(
                "has not succeeded for more than {}; check ha-failover-backup-{kind}@{settings}.timer on each node",
                human::seconds(self.max_age_s)
            ),
            (None, false) => return None,
        };
        let job_command = |kind: &str| Run::BackupRun.of(kind).with(&settings.to_string()).on(node);
        let (retry_command, record_path) = (
            job_command(&kind.to_string()),
            shown(&job_record_path(mount, &self.settings, &self.kind)).to_string(),
        );
        // `send` needs a snapshot, and the other jobs need a backup on the target, so the remedy
        // names the jobs that may have to run first.
        let prerequisite_note = match self.kind.as_str() {
            "snapshot" => Advice::default(),
            SEND_JOB => advice!(
                ", after {} if there is no snapshot",
                job_command("snapshot")
            ),
            _ => advice!(
                ", after {} and {} if the target is empty",
                job_command("snapshot"),
                job_command(SEND_JOB)
            ),
        };
        Some(advice!(
            "backup job {kind} of {settings} {problem}. {} on the active node retries it{}; if it was given up, delete {record_path}",
            retry_command,
            prerequisite_note
        ))
    }
}

impl fmt::Display for BackupJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (settings, kind) = (shown(&self.settings), shown(&self.kind));
        write!(f, "backup job {kind} of {settings}: ")?;
        match self.last_success {
            Some(at) => write!(f, "last success {} ago", human::seconds(age_in_seconds(at)))?,
            None => write!(f, "no success yet")?,
        }
        match &self.failure {
            Some(why) => write!(f, "; FAILED on {}: {}", shown(&self.node), shown(why)),
            None if self.incomplete => write!(f, ", INCOMPLETE"),
            None => Ok(()),
        }
    }
}

/// A container's newest restorable backup on a target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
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
    pub fn status_warning(&self, resource: &str, node: &str) -> Option<Advice> {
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

/// The record of a job in the store at `mount`.
pub fn job_record_path(mount: &Path, settings: &str, kind: &str) -> PathBuf {
    let name = format!("{settings}.{kind}.json");
    mount.join(STORE_DIR).join(BACKUP_RECORDS_DIR).join(name)
}

/// Returns the seconds between `time` and now. A time in the future counts by its distance, so that
/// a wrong clock cannot keep a job from becoming overdue.
pub fn age_in_seconds(time: i64) -> u64 {
    jiff::Timestamp::now().as_second().abs_diff(time)
}
