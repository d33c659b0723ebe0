//! What a snapshot has saved, and how consistently.

use std::time::Duration;

use btrfs_ops::Generation;

use crate::error::Error;

/// The result of [`Repository::snapshot`](crate::Repository::snapshot).
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "check `is_complete`"]
pub struct SnapshotReport {
    /// The name that all snapshots of this run share.
    pub name: String,
    /// The containers that were saved.
    pub containers: Vec<ContainerSnapshot>,
    /// The containers that were skipped because their root file system is not a subvolume.
    pub skipped: Vec<String>,
    /// The containers that could not be saved.
    pub failures: Vec<Error>,
    /// The Btrfs transaction of each subvolume snapshot.
    pub transactions: Vec<Generation>,
}

impl SnapshotReport {
    /// Whether every container was saved with all of its data.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.failures.is_empty()
            && self.skipped.is_empty()
            && self.containers.iter().all(|saved| saved.omitted.is_empty())
    }
}

/// The snapshot of one container.
#[derive(Debug)]
#[non_exhaustive]
pub struct ContainerSnapshot {
    /// The container's name.
    pub container: String,
    /// The container's state during the snapshot.
    pub quiescence: Quiescence,
    /// The time from freezing the container to thawing it.
    pub freeze_time: Duration,
    /// The number of nested subvolumes included.
    pub nested: usize,
    /// Descriptions of the data that is not included, such as mounts from outside the store.
    pub omitted: Vec<String>,
}

/// The state of a container during its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quiescence {
    /// Frozen for the snapshot and thawed afterwards.
    Frozen,
    /// Frozen by another program, and left frozen.
    AlreadyFrozen,
    /// Not running.
    Stopped,
    /// Running, because freezing was turned off or the container did not freeze.
    Running,
}
