//! What a Btrfs snapshot or stream does not carry over from a subvolume, and the deletion of trees with subvolumes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use btrfs_ops::{Access, DeleteOptions, QgroupId, Scope, SubvolId, Subvolume};
use confined_fs::{Dir, Inode, Loss};
use serde::{Deserialize, Serialize};

use crate::bytes::Bytes;
use crate::error::Result;

/// The inode number of every subvolume's root directory.
const ROOT_INODE: u64 = 256;

/// The quota settings of a subvolume. The field names are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quota {
    groups: Vec<QgroupId>,
    max_referenced: Option<btrfs_ops::Bytes>,
    max_exclusive: Option<btrfs_ops::Bytes>,
}

impl Quota {
    /// Removes these limits from a snapshot that has inherited them, so that it can be changed until [`seal`].
    ///
    /// # Errors
    ///
    /// If its ID cannot be read.
    pub fn lift(&self, copy: &Subvolume) -> Result<()> {
        if !self.is_none() {
            // It fails without quotas.
            let _ = btrfs_ops::limit_qgroup(copy, copy.id()?.into(), None, None);
        }
        Ok(())
    }

    /// Whether it has neither a limit nor a group.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// The quota settings of a file system at one moment.
#[derive(Debug, Default)]
pub struct Quotas {
    /// Empty if quotas are off.
    all: BTreeMap<QgroupId, Quota>,
}

impl Quotas {
    /// Reads those of the file system of `fs`.
    ///
    /// # Errors
    ///
    /// If it is not Btrfs, or the caller is not root.
    pub fn read(fs: impl AsFd) -> Result<Self> {
        let mut all = BTreeMap::new();
        for group in btrfs_ops::qgroups(&fs)?.unwrap_or_default() {
            let quota = Quota {
                groups: Vec::new(),
                max_referenced: group.max_referenced,
                max_exclusive: group.max_exclusive,
            };
            all.insert(group.id, quota);
        }
        for (member, group) in btrfs_ops::qgroup_members(&fs)? {
            all.entry(member).or_default().groups.push(group);
        }
        Ok(Self { all })
    }

    /// Those of one subvolume.
    #[must_use]
    pub fn of(&self, id: SubvolId) -> Quota {
        self.all.get(&id.into()).cloned().unwrap_or_default()
    }
}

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
    let (mut lost, mut has_joined) = (Vec::new(), false);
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
        let present = quotas.of(id);
        let mut lose =
            |what: String| lost.push(Loss::new(std::path::Path::new("/").join(path.path()), what));
        let limits = |quota: &Quota| (quota.max_referenced, quota.max_exclusive);
        if limits(quota) != limits(&present)
            && btrfs_ops::limit_qgroup(root, id.into(), quota.max_referenced, quota.max_exclusive)
                .is_err()
        {
            lose("its quota limit; enable quotas and set it again".to_owned());
        }
        let present: BTreeSet<_> = present.groups.into_iter().collect();
        for &group in quota.groups.iter().filter(|group| !present.contains(group)) {
            match origin == Origin::SameFileSystem
                && btrfs_ops::assign_qgroup(root, id.into(), group, true).is_ok()
            {
                true => has_joined = true,
                false => lose(format!("its membership in quota group {group}")),
            }
        }
    }
    if has_joined {
        // A group's usage is wrong until then. It is refused while another rescan runs, and with simple quotas.
        let _ = btrfs_ops::rescan_quotas(root);
    }
    Ok(lost)
}

/// Opens a file if it is the root of a subvolume.
#[must_use]
pub fn as_subvolume(inode: &Inode) -> Option<Subvolume> {
    let is_root = inode.metadata().is_dir() && inode.metadata().ino() == ROOT_INODE;
    Subvolume::from_fd(is_root.then(|| inode.open_dir())?.ok()?.into()).ok()
}

/// Deletes `name` in `parent` with everything in it: subvolumes, read-only or not, and immutable files. It need not exist.
///
/// # Errors
///
/// With the name of what cannot be deleted, such as a mount point or a subvolume that is mounted elsewhere.
pub fn remove_tree(parent: &Dir, name: impl AsRef<OsStr>) -> Result<()> {
    parent.remove_tree(name, |entry| {
        if as_subvolume(entry.inode).is_none() {
            return Ok(false);
        }
        // The second way lists all subvolumes of the file system.
        if btrfs_ops::delete(entry.parent, entry.name, &DeleteOptions::new()).is_err() {
            btrfs_ops::delete_nested(entry.parent, entry.name, &DeleteOptions::new())?;
        }
        Ok(true)
    })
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
