//! The age of backups and restore tests.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use crate::catalogue::newest;
use crate::error::{Error, Result};
use crate::layout::{is_in_future, snapshot_time};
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
    /// The newest intact snapshot that is not dated in the future.
    pub newest: Option<LastSuccess>,
    /// The last restore test that passed.
    pub tested: Option<LastSuccess>,
    /// The latest snapshot and its defect, if it cannot be restored.
    pub damage: Option<String>,
    /// The latest snapshot is not intact, or the container still exists and the newest exceeds the maximum age.
    pub stale: bool,
    /// The container was removed after its newest snapshot.
    pub removed: bool,
    /// The snapshots that do not count because they are dated in the future.
    pub in_future: Vec<String>,
    /// Descriptions of the data that the newest snapshot does not include.
    pub omitted: Vec<String>,
    /// Those of `omitted` whose data is not in the store.
    pub outside: Vec<String>,
    /// The file system on which the newest snapshot was taken, if it names one.
    pub store: Option<btrfs_ops::Uuid>,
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

impl BackupStatus {
    /// Whether the newest snapshot is of the container in `lxcpath`, which is on the file system `store`. It may have
    /// been taken before that container was moved or restored there.
    #[must_use]
    pub fn is_of(&self, store: btrfs_ops::Uuid, lxcpath: &std::path::Path) -> bool {
        let former = || crate::lineage::predecessors(&lxcpath.join(&self.container));
        self.store
            .is_none_or(|it| it == store || former().contains(&it))
    }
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
            let time = snapshot_time(time).filter(|time| !is_in_future(*time))?;
            let time = now.min(time.into());
            Some(LastSuccess {
                snapshot: snapshot.to_owned(),
                time,
                age: now.duration_since(time).unwrap_or_default(),
            })
        };
        let scan = self.scan()?;
        let containers = scan.containers.into_iter().map(|(container, mut entries)| {
            crate::chain::mark_broken(&mut entries);
            let last = newest(&entries);
            let removed = last.is_some_and(|last| self.is_removed(&container, last));
            let newest = last.and_then(|entry| success(&entry.name, &entry.name));
            // A test of a former container of this name proves nothing.
            let former = entries
                .iter()
                .rfind(|it| it.removed && last.is_some_and(|last| it.name < last.name));
            let test = self.test_record(&container).ok();
            let test = test.filter(|test| former.is_none_or(|it| it.name < test.snapshot));
            let latest = entries
                .iter()
                .rfind(|it| !it.is_absent() && !it.is_in_future());
            let damage = latest.and_then(|it| Some(format!("{}: {}", it.name, it.defect()?)));
            let in_future = entries.iter().filter(|entry| entry.is_in_future());
            BackupStatus {
                container,
                stale: damage.is_some()
                    || newest.as_ref().is_none_or(|newest| {
                        !removed && max_age.is_some_and(|max| newest.age > max)
                    }),
                removed,
                damage,
                in_future: in_future.map(|entry| entry.name.clone()).collect(),
                omitted: last.map(|last| last.omitted.clone()).unwrap_or_default(),
                outside: last.map(|last| last.outside.clone()).unwrap_or_default(),
                store: last.and_then(|last| last.stores.first().copied()),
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
