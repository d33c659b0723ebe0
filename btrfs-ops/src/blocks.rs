//! Finds the files that use a block of a device. All of it needs `CAP_SYS_ADMIN`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use nix::errno::Errno;

use crate::descriptor::target;
use crate::error::{Error, Request, Result};
use crate::search::{Key, search_tree};
use crate::types::SubvolId;
use crate::uapi;

// From linux/btrfs_tree.h.
const DEV_TREE_OBJECTID: u64 = 4;
const DEV_EXTENT_KEY: u32 = 204;
const INODE_ITEM_KEY: u32 = 1;
const INODE_NODATASUM: u64 = 1;

/// Translates offsets on one device to logical addresses. Not valid for striped RAID profiles.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct DeviceMap {
    /// The device extents in order, each with the logical address of its block group.
    extents: Vec<(Range<u64>, u64)>,
}

impl DeviceMap {
    /// Reads the current allocation of the device `devid`.
    ///
    /// # Errors
    ///
    /// Without `CAP_SYS_ADMIN`, or if `fs` is not on Btrfs.
    pub fn read(fs: impl AsFd, devid: u64) -> Result<Self> {
        let key = |offset| Key {
            objectid: devid,
            kind: DEV_EXTENT_KEY,
            offset,
        };
        let mut extents = Vec::new();
        search_tree(
            Request::ResolveBlock,
            fs.as_fd(),
            DEV_TREE_OBJECTID,
            key(0),
            key(u64::MAX),
            &mut |item| {
                let (start, logical, length) =
                    (item.key.offset, word(item.data, 2)?, word(item.data, 3)?);
                extents.push((start..start.checked_add(length)?, logical));
                Some(())
            },
        )?;
        Ok(Self { extents })
    }

    /// Returns the logical address of a byte offset; `None` in unallocated space.
    #[must_use]
    pub fn logical(&self, offset: u64) -> Option<u64> {
        let index = self
            .extents
            .partition_point(|(range, _)| range.end <= offset);
        let (range, logical) = self.extents.get(index)?;
        logical.checked_add(offset.checked_sub(range.start)?)
    }
}

/// What a block holds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
pub enum BlockUse {
    /// Nothing refers to it.
    Unused,
    /// A node of one of the file system's trees.
    Metadata,
    /// Data of these files. Snapshots and reflinks share blocks.
    Data(BTreeSet<FileRef>),
}

/// Looks up the block at a logical address. Returns at most 2730 files.
///
/// # Errors
///
/// Without `CAP_SYS_ADMIN`, or if `fs` is not on Btrfs.
#[doc(alias = "BTRFS_IOC_LOGICAL_INO", alias = "logical-resolve")]
pub fn block_use(fs: impl AsFd, logical: u64) -> Result<BlockUse> {
    let fs = fs.as_fd();
    let file = |[inode, _, root]: [u64; 3]| FileRef {
        subvolume: SubvolId::from_kernel(root),
        inode,
    };
    match uapi::logical_ino(fs, logical) {
        Ok(all) if !all.is_empty() => Ok(BlockUse::Data(all.into_iter().map(file).collect())),
        Ok(_) | Err(Errno::ENOENT) => Ok(BlockUse::Unused),
        Err(Errno::EINVAL) => Ok(BlockUse::Metadata),
        Err(errno) => Err(Error::ioctl(Request::ResolveBlock, target(fs), fs, errno)),
    }
}

/// A file, identified by numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct FileRef {
    /// The subvolume that contains it.
    pub subvolume: SubvolId,
    /// Its inode number there.
    pub inode: u64,
}

impl FileRef {
    /// Returns one of the file's paths, relative to its subvolume.
    ///
    /// # Errors
    ///
    /// If the file was deleted.
    pub fn path(&self, fs: impl AsFd) -> Result<PathBuf> {
        let fs = fs.as_fd();
        let mut path = uapi::ino_lookup(fs, self.subvolume.get(), self.inode)
            .map_err(|errno| Error::ioctl(Request::ResolveBlock, target(fs), fs, errno))?;
        path.pop_if(|last| *last == b'/');
        Ok(OsString::from_vec(path).into())
    }

    /// Whether the file's data has checksums. It has none with `chattr +C` or `nodatasum`.
    ///
    /// # Errors
    ///
    /// If the subvolume was deleted.
    pub fn has_checksums(&self, fs: impl AsFd) -> Result<bool> {
        let key = Key {
            objectid: self.inode,
            kind: INODE_ITEM_KEY,
            offset: 0,
        };
        let mut found = false;
        search_tree(
            Request::ResolveBlock,
            fs.as_fd(),
            self.subvolume.get(),
            key,
            key,
            &mut |item| {
                found = word(item.data, 8)? & INODE_NODATASUM == 0;
                Some(())
            },
        )?;
        Ok(found)
    }
}

fn word(item: &[u8], index: usize) -> Option<u64> {
    item.as_chunks()
        .0
        .get(index)
        .copied()
        .map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_have_no_logical_address() {
        let map = DeviceMap {
            extents: vec![(10..20, 500), (30..40, 100)],
        };
        let found = [9, 10, 19, 20, 35, 40].map(|offset| map.logical(offset));
        assert_eq!(found, [None, Some(500), Some(509), None, Some(105), None]);
    }
}
