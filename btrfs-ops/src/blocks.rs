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
const EXTENT_TREE_OBJECTID: u64 = 2;
const EXTENT_ITEM_KEY: u32 = 168;
const METADATA_ITEM_KEY: u32 = 169;
const EXTENT_FLAG_TREE_BLOCK: u64 = 2;
const LARGEST_NODE: u64 = 64 << 10;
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

    /// Returns the logical addresses of the block group at a byte offset; `None` in unallocated space.
    #[must_use]
    pub fn block_group(&self, offset: u64) -> Option<Range<u64>> {
        let index = self
            .extents
            .partition_point(|(range, _)| range.end <= offset);
        let (range, logical) = self
            .extents
            .get(index)
            .filter(|(range, _)| range.contains(&offset))?;
        Some(*logical..logical.checked_add(range.end - range.start)?)
    }
}

/// Logical addresses that Btrfs has allocated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Extent {
    /// The addresses.
    pub range: Range<u64>,
    /// Whether it is a node of a tree. Otherwise it is data.
    pub is_metadata: bool,
}

/// Lists the extents that begin at these logical addresses, in order. Those of the running transaction may be missing
/// until a [`sync`](crate::sync).
///
/// # Errors
///
/// Without `CAP_SYS_ADMIN`, or if `fs` is not on Btrfs.
pub fn extents(fs: impl AsFd, starts: Range<u64>) -> Result<Vec<Extent>> {
    let (fs, mut all) = (fs.as_fd(), Vec::new());
    if starts.is_empty() {
        return Ok(all);
    }
    let node_size = crate::filesystem_info(fs)?.node_size.0;
    let first = Key {
        objectid: starts.start,
        kind: EXTENT_ITEM_KEY,
        offset: 0,
    };
    let last = Key {
        objectid: starts.end - 1,
        kind: METADATA_ITEM_KEY,
        offset: u64::MAX,
    };
    search_tree(
        Request::ResolveBlock,
        fs,
        EXTENT_TREE_OBJECTID,
        first,
        last,
        &mut |item| {
            let (length, is_metadata) = match item.key.kind {
                METADATA_ITEM_KEY => (node_size, true),
                EXTENT_ITEM_KEY => (
                    item.key.offset,
                    word(item.data, 2)? & EXTENT_FLAG_TREE_BLOCK != 0,
                ),
                _ => return Some(()),
            };
            let range = item.key.objectid..item.key.objectid.checked_add(length)?;
            all.push(Extent { range, is_metadata });
            Some(())
        },
    )?;
    Ok(all)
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
    let users = block_users(&fs, logical)?;
    if !users.is_empty() {
        return Ok(BlockUse::Data(
            users.into_iter().map(|(file, _)| file).collect(),
        ));
    }
    let near = extents(
        fs,
        logical.saturating_sub(LARGEST_NODE)..logical.saturating_add(1),
    )?;
    let is_node = near
        .iter()
        .any(|e| e.is_metadata && e.range.contains(&logical));
    Ok(if is_node {
        BlockUse::Metadata
    } else {
        BlockUse::Unused
    })
}

/// Lists the files with data at a logical address, each with the block's offset in it; for compressed data, with
/// that of its extent. Returns at most 2730.
///
/// # Errors
///
/// Without `CAP_SYS_ADMIN`, or if `fs` is not on Btrfs.
pub fn block_users(fs: impl AsFd, logical: u64) -> Result<Vec<(FileRef, u64)>> {
    let fs = fs.as_fd();
    let user = |[inode, offset, root]: [u64; 3]| {
        (
            FileRef {
                subvolume: SubvolId::from_kernel(root),
                inode,
            },
            offset,
        )
    };
    match uapi::logical_ino(fs, logical) {
        Ok(all) => Ok(all.into_iter().map(user).collect()),
        Err(Errno::ENOENT | Errno::EINVAL) => Ok(Vec::new()),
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
    fn a_device_offset_between_extents_has_no_logical_address() {
        let map = DeviceMap {
            extents: vec![(10..20, 500), (30..40, 100)],
        };
        let found = [9, 10, 19, 20, 35, 40].map(|offset| map.logical(offset));
        assert_eq!(found, [None, Some(500), Some(509), None, Some(105), None]);
    }
}
