//! Compares subvolumes with their disk limits, by the kernel's own figures.

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use btrfs_ops::{Bytes, Qgroup};
use confined_fs::Dir;

use crate::error::Result;
use crate::subvolumes::{Properties, as_subvolume};

/// With less than this left of its limit, a container cannot even delete a file.
pub const LEAST_ROOM: u64 = 1 << 20;
/// A rescan reads all metadata of the store.
const COUNTING: Duration = Duration::from_secs(3600);

/// Turns quotas on unless they are, and waits until their figures are valid. Returns all groups.
///
/// # Errors
///
/// If the kernel refuses, or still counts after an hour.
pub fn count(fs: impl AsFd) -> Result<Vec<Qgroup>> {
    if btrfs_ops::qgroups(&fs)?.is_none() {
        btrfs_ops::enable_quotas(&fs, false)?;
    }
    btrfs_ops::wait_quota_rescan(&fs, COUNTING)?;
    Ok(btrfs_ops::qgroups(&fs)?.unwrap_or_default())
}

/// A subvolume of a copy that has a limit.
#[derive(Debug)]
pub struct Limited {
    /// Its path in the copy.
    pub path: PathBuf,
    /// The bytes that it takes.
    pub used: u64,
    /// The bytes that it may take.
    pub limit: u64,
    group: Qgroup,
}

impl Limited {
    /// Those of `all` below `root` that have a limit. A copy can be larger than its original, because shared extents
    /// become separate ones.
    ///
    /// # Errors
    ///
    /// As [`count`].
    pub fn among(root: &Dir, all: &[Properties]) -> Result<Vec<Self>> {
        let limited = Vec::from_iter(all.iter().filter(|it| it.quota.max_referenced.is_some()));
        if limited.is_empty() || btrfs_ops::qgroups(root)?.is_none() {
            return Ok(Vec::new());
        }
        let groups = count(root)?;
        let measure = |wanted: &Properties| {
            let path = wanted.path.path().to_owned();
            let id = as_subvolume(&root.inode(&path).ok()?)?.id().ok()?;
            let group = *groups.iter().find(|group| group.id == id.into())?;
            Some(Self {
                path,
                used: group.referenced.0,
                limit: group.max_referenced?.0,
                group,
            })
        };
        Ok(limited.into_iter().filter_map(measure).collect())
    }

    /// Raises its limit to a quarter more than it takes, and returns the new one.
    ///
    /// # Errors
    ///
    /// The kernel's.
    pub fn make_room(&self, fs: &Dir) -> Result<u64> {
        let limit = (self.used + self.used / 4).next_multiple_of(LEAST_ROOM);
        let Qgroup {
            id, max_exclusive, ..
        } = self.group;
        btrfs_ops::limit_qgroup(fs, id, Some(Bytes(limit)), max_exclusive)?;
        Ok(limit)
    }
}
