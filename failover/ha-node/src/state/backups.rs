//! The results of scheduled backup jobs. They are kept in the store, so they follow the active node.
//!
//! A backup program reports each run, and what it has found on the target, through a [`Recorder`].
//! `status` warns of jobs that have failed or are overdue, and of containers without a current
//! backup. No plan depends on these results. Deleting a job's file ends its monitoring.
//!
//! ```no_run
//! use std::time::Duration;
//! use ha_node::state::backups::{Outcome, Recorder};
//!
//! let recorder = Recorder::new("/srv/r0".as_ref(), "r0", "send", Duration::from_secs(26 * 3600));
//! recorder.started()?;
//! recorder.finished(&Outcome::Failed("the target is not mounted".into()))?;
//! # Ok::<(), ha_core::Error>(())
//! ```

mod coverage;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use node_ops::shown;
use serde::{Deserialize, Serialize};

pub use self::coverage::{Inventory, containers};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::files::{make_dirs, read_json, write_json};
use ha_core::model::records::backups::{
    BACKUP_RECORDS_DIR, BackupJob, SEND_JOB, age_in_seconds, job_record_path,
};
use ha_core::model::records::ledger::STORE_DIR;

/// Each kind of job, with the default number of hours without a success after which it is overdue.
/// The defaults are long enough even if an hourly timer was changed to a daily one.
const DEFAULT_MAX_AGE_HOURS_BY_JOB: [(&str, u64); 4] = [
    ("snapshot", 26),
    (SEND_JOB, 26),
    ("prune", 3 * 24),
    ("restore-test", 9 * 24),
];
const ENABLED_TIMERS_DIR: &str = "/etc/systemd/system/timers.target.wants";
const KILLED_FAILURE_TEXT: &str = "the process was killed";

/// The default time without a success after which a job is overdue.
#[must_use]
pub fn default_max_age(kind: &str) -> Duration {
    let hours = DEFAULT_MAX_AGE_HOURS_BY_JOB
        .iter()
        .find(|(it, _)| *it == kind)
        .map_or(0, |(_, hours)| *hours);
    Duration::from_secs(hours * 3600)
}

/// How a run of a backup job ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The run succeeded.
    Complete,
    /// The run succeeded, but left some data out.
    Incomplete,
    /// The run failed for this reason, which must contain no secrets.
    Failed(String),
}

/// Records the runs of one backup job. A recorder keeps no file open, so it does not delay an
/// unmount.
///
/// It records nothing where no store is mounted, and on a file system that is not a store.
#[derive(Clone, Debug)]
pub struct Recorder {
    store_dir: PathBuf,
    path: PathBuf,
    max_age: Duration,
}

impl Recorder {
    /// Creates a recorder for a job of the store at `mount`. The job is overdue without a success
    /// in `max_age`. `kind` must not contain a dot, and neither `kind` nor `settings` may contain a
    /// slash.
    #[must_use]
    pub fn new(mount: &Path, settings: &str, kind: &str, max_age: Duration) -> Self {
        Recorder {
            store_dir: mount.join(STORE_DIR),
            path: job_record_path(mount, settings, kind),
            max_age,
        }
    }

    /// Records that this process runs the job. If the process dies, the run counts as failed.
    ///
    /// # Errors
    ///
    /// `State` if the store cannot be written.
    pub fn started(&self) -> Result<()> {
        self.update_record(|record| {
            if record.running.as_ref().is_some_and(Process::was_killed) {
                record.failure = Some(KILLED_FAILURE_TEXT.into());
            }
            if record.failure.is_none() {
                record.node = hostname();
            }
            record.running = node_ops::host::boot_id().ok().map(|boot_id| Process {
                boot_id,
                pid: std::process::id(),
            });
        })
    }

    /// Records the end of a run.
    ///
    /// # Errors
    ///
    /// `State` if the store cannot be written.
    pub fn finished(&self, outcome: &Outcome) -> Result<()> {
        self.update_record(|record| {
            (record.node, record.running) = (hostname(), None);
            record.incomplete = *outcome == Outcome::Incomplete;
            match outcome {
                Outcome::Failed(why) => record.failure = Some(bounded_read::excerpt(why).into()),
                _ => (record.failure, record.last_success) = (None, Some(now_unix_seconds())),
            }
        })
    }

    /// Records what the backup target of `settings` holds now. The inventory is stored in the
    /// record of the `send` job, and is discarded if that job has never run.
    ///
    /// # Errors
    ///
    /// `State` if the store cannot be written.
    pub fn found(mount: &Path, settings: &str, inventory: Inventory) -> Result<()> {
        let recorder = Recorder::new(mount, settings, SEND_JOB, Duration::ZERO);
        let _lock = recorder.lock_records_dir();
        let Some(mut record) = read_json::<Record>(&recorder.path)? else {
            return Ok(());
        };
        if record.target.as_ref() == Some(&inventory) {
            return Ok(());
        }
        record.target = Some(inventory);
        write_json(&recorder.path, &record)
    }

    /// Locks the directory of the job records, so that two processes cannot overwrite each other's
    /// change of a record.
    fn lock_records_dir(&self) -> Option<Flock<fs::File>> {
        Flock::lock(
            fs::File::open(self.path.parent()?).ok()?,
            FlockArg::LockExclusive,
        )
        .ok()
    }

    /// Ends the monitoring of the job, until its next run.
    ///
    /// # Errors
    ///
    /// If its record cannot be deleted.
    pub fn forget(&self) -> Result<()> {
        match fs::remove_file(&self.path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::io(
                ErrorKind::Observe,
                format!("cannot delete {}", shown(&self.path)),
                e,
            )),
            _ => Ok(()),
        }
    }

    fn update_record(&self, change: impl FnOnce(&mut Record)) -> Result<()> {
        if !self.store_dir.is_dir() {
            return Ok(());
        }
        let _lock = self.lock_records_dir();
        let existing_record = read_json(&self.path).ok().flatten();
        let mut record = existing_record.unwrap_or_else(|| Record {
            first_run: now_unix_seconds(),
            ..Record::default()
        });
        record.max_age_s = self.max_age.as_secs();
        change(&mut record);
        make_dirs(&self.store_dir.join(BACKUP_RECORDS_DIR))?;
        write_json(&self.path, &record)
    }
}

/// The stored state of one backup job, in the file `SETTINGS.KIND.json`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    node: String,
    first_run: i64,
    last_success: Option<i64>,
    max_age_s: u64,
    failure: Option<String>,
    incomplete: bool,
    running: Option<Process>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    target: Option<Inventory>,
}

/// The process that is running a backup job.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Process {
    boot_id: String,
    pid: u32,
}

impl Process {
    /// Whether the job's process has died in this boot. A run that a failover or reboot has
    /// interrupted does not count as failed, because the next run is due soon.
    fn was_killed(&self) -> bool {
        !Path::new("/proc").join(self.pid.to_string()).exists()
            && node_ops::host::boot_id().is_ok_and(|id| id == self.boot_id)
    }
}

/// Returns the jobs that have run in the store at `mount`. Blocks while the store's I/O is
/// suspended.
pub(crate) fn recorded_jobs(mount: &Path) -> Vec<BackupJob> {
    let files = fs::read_dir(mount.join(STORE_DIR).join(BACKUP_RECORDS_DIR));
    let files = files.into_iter().flatten().flatten();
    let mut jobs: Vec<_> = files
        .filter(|file| file.file_type().is_ok_and(|kind| kind.is_file()))
        .filter_map(|file| read_job(&file.path()))
        .collect();
    jobs.sort_by(|a, b| (&a.settings, &a.kind).cmp(&(&b.settings, &b.kind)));
    jobs
}

/// Returns the [`recorded_jobs`], and also the jobs that have never run although their timer for
/// the resource has been enabled for longer than their default maximum age.
pub(crate) fn recorded_and_never_run_jobs(mount: &Path, resource: &str) -> Vec<BackupJob> {
    let mut jobs = recorded_jobs(mount);
    let jobs_that_never_ran =
        overdue_jobs_that_never_ran(&jobs, Path::new(ENABLED_TIMERS_DIR), resource);
    jobs.extend(jobs_that_never_ran);
    jobs
}

fn overdue_jobs_that_never_ran(
    jobs_that_ran: &[BackupJob],
    timers_dir: &Path,
    settings: &str,
) -> Vec<BackupJob> {
    let job_if_overdue = |kind: &str| {
        let timer_link = timers_dir.join(format!("ha-failover-backup-{kind}@{settings}.timer"));
        let time_since_enabled = timer_link
            .symlink_metadata()
            .ok()?
            .modified()
            .ok()?
            .elapsed()
            .ok()?;
        let has_run = jobs_that_ran
            .iter()
            .any(|job| job.settings == settings && job.kind == kind);
        (!has_run && time_since_enabled > default_max_age(kind)).then(|| BackupJob {
            settings: settings.to_owned(),
            kind: kind.to_owned(),
            node: hostname(),
            overdue: true,
            max_age_s: default_max_age(kind).as_secs(),
            ..BackupJob::default()
        })
    };
    DEFAULT_MAX_AGE_HOURS_BY_JOB
        .iter()
        .filter_map(|(kind, _)| job_if_overdue(kind))
        .collect()
}

fn read_job(path: &Path) -> Option<BackupJob> {
    let name = path.file_name()?.to_str()?.strip_suffix(".json")?;
    let (settings, kind) = name.rsplit_once('.')?;
    let record = read_json(path).transpose()?.unwrap_or_else(|error| Record {
        node: hostname(),
        max_age_s: u64::MAX,
        failure: Some(error.to_string()),
        ..Record::default()
    });
    // The record is read again, because the process may have finished normally since the first
    // read.
    let was_killed = record.running.as_ref().is_some_and(Process::was_killed)
        && read_json::<Record>(path)
            .is_ok_and(|reread_record| reread_record.as_ref() == Some(&record));
    Some(BackupJob {
        settings: settings.to_owned(),
        kind: kind.to_owned(),
        node: record.node,
        last_success: record.last_success,
        failure: record
            .failure
            .or(was_killed.then(|| KILLED_FAILURE_TEXT.into())),
        incomplete: record.incomplete,
        overdue: age_in_seconds(record.last_success.unwrap_or(record.first_run)) > record.max_age_s,
        max_age_s: record.max_age_s,
    })
}

fn now_unix_seconds() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn hostname() -> String {
    shown(&node_ops::host::hostname().unwrap_or_default()).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const DAY: i64 = 86_400;

    fn store() -> (tempfile::TempDir, Recorder) {
        let mount = tempfile::tempdir().unwrap();
        fs::create_dir(mount.path().join(STORE_DIR)).unwrap();
        let day = Duration::from_secs(DAY.unsigned_abs());
        let recorder = Recorder::new(mount.path(), "r0.nas", "send", day);
        (mount, recorder)
    }

    /// Whether the job has failed, and whether it is overdue.
    fn state(mount: &tempfile::TempDir) -> (bool, bool) {
        let job = recorded_jobs(mount.path()).remove(0);
        assert_eq!((&*job.settings, &*job.kind), ("r0.nas", "send"));
        let state = (job.failure.is_some(), job.overdue);
        assert_eq!(
            job.status_warning("r0", mount.path(), "node1").is_some(),
            state.0 || state.1
        );
        state
    }

    #[test]
    fn backup_job_stays_failed_until_a_later_run_succeeds() {
        let (mount, recorder) = store();
        recorder.started().unwrap();
        assert_eq!(state(&mount), (false, false));
        recorder.finished(&Outcome::Failed("full".into())).unwrap();
        recorder.started().unwrap();
        assert_eq!(state(&mount), (true, false));
        recorder.finished(&Outcome::Incomplete).unwrap();
        assert_eq!(state(&mount), (false, false));
        fs::write(&recorder.path, "{").unwrap();
        assert_eq!(state(&mount), (true, false));
        recorder.finished(&Outcome::Complete).unwrap();
        assert_eq!(state(&mount), (false, false));
    }

    #[test]
    fn backup_job_is_overdue_if_its_last_success_is_too_old_or_far_in_the_future() {
        let (mount, recorder) = store();
        recorder.update_record(|r| r.first_run -= 2 * DAY).unwrap();
        assert_eq!(state(&mount), (false, true));
        for (offset, overdue) in [(-2 * DAY, true), (-DAY / 2, false), (900 * DAY, true)] {
            let success = Some(now_unix_seconds() + offset);
            recorder
                .update_record(|r| r.last_success = success)
                .unwrap();
            assert_eq!(state(&mount), (false, overdue));
        }
    }

    #[test]
    fn killed_backup_run_counts_as_failed_unless_the_node_rebooted() {
        let (mount, recorder) = store();
        let this_boot = node_ops::host::boot_id().unwrap();
        for (boot_id, failed) in [("other".to_owned(), false), (this_boot, true)] {
            let pid = u32::MAX;
            let running = Some(Process { boot_id, pid });
            recorder.update_record(|r| r.running = running).unwrap();
            assert_eq!(state(&mount), (failed, false));
            recorder.started().unwrap();
            assert_eq!(state(&mount), (failed, false));
        }
    }

    #[test]
    fn backup_job_whose_timer_is_enabled_but_never_ran_becomes_overdue() {
        let timers = tempfile::tempdir().unwrap();
        let enabled = std::time::SystemTime::now() - Duration::from_secs(2 * DAY.unsigned_abs());
        for kind in ["snapshot", "send", "prune"] {
            let link = timers
                .path()
                .join(format!("ha-failover-backup-{kind}@r0.timer"));
            fs::File::create(link)
                .unwrap()
                .set_modified(enabled)
                .unwrap();
        }
        let (mount, _) = store();
        Recorder::new(mount.path(), "r0", "snapshot", Duration::MAX)
            .started()
            .unwrap();
        let silent = overdue_jobs_that_never_ran(&recorded_jobs(mount.path()), timers.path(), "r0");
        assert_eq!(
            Vec::from_iter(silent.iter().map(|job| (&*job.kind, job.overdue))),
            [("send", true)]
        );
    }

    #[test]
    fn backup_result_is_not_recorded_if_the_store_is_not_mounted() {
        let mount = tempfile::tempdir().unwrap();
        let recorder = Recorder::new(mount.path(), "r0", "send", Duration::ZERO);
        recorder.finished(&Outcome::Complete).unwrap();
        assert_eq!(fs::read_dir(mount.path()).unwrap().count(), 0);
    }
}
