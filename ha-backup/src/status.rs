//! The age of backups and restore tests.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bounded_read::Limit;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::{At, Error, Result};
use crate::layout::{snapshot_name, snapshot_time};
use crate::repository::Repository;

/// The result of [`Repository::status`].
#[derive(Debug)]
#[non_exhaustive]
pub struct StatusReport {
    /// The repository's directory.
    pub dir: PathBuf,
    /// The containers that have snapshots.
    pub containers: Vec<BackupStatus>,
    /// The containers whose snapshots could not be listed.
    pub failures: Vec<Error>,
}

/// The backup status of one container.
#[derive(Debug)]
#[non_exhaustive]
pub struct BackupStatus {
    /// The container's name.
    pub container: String,
    /// The newest intact snapshot.
    pub newest: Option<LastSuccess>,
    /// The last restore test that passed.
    pub tested: Option<LastSuccess>,
    /// There is no intact snapshot, or the newest exceeds the maximum age.
    pub stale: bool,
}

/// When a snapshot was taken or tested.
#[derive(Debug)]
#[non_exhaustive]
pub struct LastSuccess {
    /// The snapshot's name.
    pub snapshot: String,
    /// The time; never later than the status query.
    pub time: SystemTime,
    /// The time that had passed at the status query.
    pub age: Duration,
}

impl StatusReport {
    /// Whether every container has a sufficiently recent, intact snapshot.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.failures.is_empty() && self.containers.iter().all(|status| !status.stale)
    }
}

impl Repository {
    /// Reports each container's newest snapshot and last restore test.
    ///
    /// # Errors
    ///
    /// `NoRepository` or `NoSnapshot` if the repository is missing or empty.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::Repository;
    ///
    /// let max_age = std::time::Duration::from_secs(26 * 3600);
    /// assert!(Repository::new("/var/backups/store1").status(Some(max_age))?.is_healthy());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn status(&self, max_age: Option<Duration>) -> Result<StatusReport> {
        let now = SystemTime::now();
        let success = |snapshot: &str, time: &str| {
            let time = now.min(snapshot_time(time)?.into());
            Some(LastSuccess {
                snapshot: snapshot.to_owned(),
                time,
                age: now.duration_since(time).unwrap_or_default(),
            })
        };
        let scan = self.scan()?;
        let containers = scan.containers.into_iter().map(|(container, entries)| {
            let newest = entries
                .iter()
                .filter(|entry| entry.defect().is_none())
                .max_by_key(|entry| entry.time())
                .and_then(|entry| success(&entry.name, &entry.name));
            let test = TestRecord::read(&self.dir.join(&container));
            BackupStatus {
                container,
                stale: newest
                    .as_ref()
                    .is_none_or(|newest| max_age.is_some_and(|max| newest.age > max)),
                newest,
                tested: test.and_then(|test| success(&test.snapshot, &test.at)),
            }
        });
        Ok(StatusReport {
            dir: self.dir.clone(),
            containers: containers.collect(),
            failures: scan.failures,
        })
    }
}

/// The last restore test of a container. It is stored in the repository, so every host sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TestRecord {
    pub(crate) snapshot: String,
    /// The time of the test, formatted like a snapshot name.
    at: String,
}

impl TestRecord {
    const FILE: &str = "restore-test.json";

    pub(crate) fn now(snapshot: &str) -> Self {
        Self {
            snapshot: snapshot.to_owned(),
            at: snapshot_name(Timestamp::now()),
        }
    }

    pub(crate) fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&bounded_read::read(dir.join(Self::FILE), Limit::STATE).ok()?).ok()
    }

    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        let text = serde_json::to_vec(self).at(dir)?;
        Ok(node_ops::files::replace(&dir.join(Self::FILE), &text)?)
    }
}
