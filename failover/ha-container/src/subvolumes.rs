//! What a Btrfs snapshot or stream does not carry over from a subvolume, and the deletion of trees with subvolumes.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use btrfs_ops::{Access, Scope, Subvolume};
pub use btrfs_ops::{Quota, Quotas, remove_tree};
use confined_fs::{Dir, Inode, Loss};
use serde::{Deserialize, Serialize};

use crate::bytes::Bytes;
use crate::error::Result;

/// The inode number of every subvolume's root directory.
const ROOT_INODE: u64 = 256;

/// The settings of a root file system or of a subvolume in it. The field names are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Properties {
    /// Its path in the root file system; empty for that itself.
    pub path: Bytes,
    /// Whether it is read-only.
    pub read_only: bool,
    /// Its quota.
    #[serde(skip_serializing_if = "Quota::is_none")]
    pub quota: Quota,
}

impl Properties {
    /// Those of a root file system, which counts as writable, and of all subvolumes in it.
    ///
    /// # Errors
    ///
    /// If the subvolumes cannot be listed.
    pub fn below(root: &Subvolume) -> Result<Vec<Self>> {
        let quotas = Quotas::read(root)?;
        let top = Self {
            quota: quotas.of(root.id()?),
            ..Self::default()
        };
        let nested = btrfs_ops::list(root, Scope::Below)?.subvolumes.into_iter();
        let nested = nested.map(|listed| Self {
            path: Bytes::of(&listed.path),
            read_only: listed.info.access == Access::ReadOnly,
            quota: quotas.of(listed.info.id),
        });
        Ok([top].into_iter().chain(nested).collect())
    }
}

/// Where the original of a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// On the same file system.
    SameFileSystem,
    /// On another one, where the number of a quota group may mean something else.
    Other,
}

/// Gives the subvolumes of a complete copy their quotas and read-only flags, and returns what could not be set.
///
/// # Errors
///
/// If a subvolume cannot be opened or made read-only.
pub fn seal(root: &Dir, all: &[Properties], origin: Origin) -> Result<Vec<Loss>> {
    let quotas = Quotas::read(root)?;
    let mut lost = Vec::new();
    for Properties {
        path,
        read_only,
        quota,
    } in all
    {
        // It may have been deleted or moved while the snapshot was taken.
        let subvolume = match root.inode(path.path()) {
            Err(error) if error.is_obstructed() || error.kind() == ErrorKind::NotFound => None,
            inode => as_subvolume(&inode?),
        };
        let Some(subvolume) = subvolume else { continue };
        // First, because a limit that is used up would prevent it.
        if *read_only {
            subvolume.make_read_only()?;
        }
        let id = subvolume.id()?;
        let mut lose =
            |what: String| lost.push(Loss::new(std::path::Path::new("/").join(path.path()), what));
        let mut wanted = quota.clone();
        wanted.groups.clear();
        if quotas.apply(root, id, &wanted).is_err() {
            lose("its quota limit; enable quotas and set it again".to_owned());
        }
        let present = quotas.of(id).groups;
        for &group in quota.groups.iter().filter(|group| !present.contains(group)) {
            wanted.groups = vec![group];
            if origin == Origin::Other || quotas.apply(root, id, &wanted).is_err() {
                lose(format!("its membership in quota group {group}"));
            }
        }
    }
    Ok(lost)
}

/// Opens a file if it is the root of a subvolume.
#[must_use]
pub fn as_subvolume(inode: &Inode) -> Option<Subvolume> {
    let is_root = inode.metadata().is_dir() && inode.metadata().ino() == ROOT_INODE;
    Subvolume::from_fd(is_root.then(|| inode.open_dir())?.ok()?.into()).ok()
}

/// Waits until Btrfs has freed the space of the subvolumes that were deleted, for at most `timeout` in all.
///
/// # Errors
///
/// If the file system cannot be flushed.
pub fn wait_for_space(fs: &Dir, timeout: std::time::Duration) -> Result<()> {
    let started = std::time::Instant::now();
    btrfs_ops::sync(fs)?;
    let pending = btrfs_ops::list(fs, Scope::Filesystem)?.pending_deletion;
    for id in pending.unwrap_or_default() {
        if btrfs_ops::wait_cleaned(fs, id, timeout.saturating_sub(started.elapsed())).is_err() {
            break;
        }
    }
    Ok(btrfs_ops::sync(fs)?)
}
