//! The inodes and extents of a subvolume, read from its tree without opening a file.

use std::ffi::OsString;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use nix::errno::Errno;

use crate::descriptor::target;
use crate::error::{Error, Request, Result};
use crate::roots::directory;
use crate::search::{Item, Key, search_tree};
use crate::subvolume::Subvolume;
use crate::types::Generation;
use crate::uapi;

/// `BTRFS_EXTENT_DATA_KEY`, linux/btrfs_tree.h.
const EXTENT_DATA_KEY: u32 = 108;
/// Each `BTRFS_INODE_*` flag with its `FS_*_FL`, as in `btrfs_inode_flags_to_fsflags`.
const FLAGS: [(u64, u32); 9] = [
    (1 << 1, 0x0080_0000),  // NODATACOW
    (1 << 3, 0x0000_0400),  // NOCOMPRESS
    (1 << 5, 0x0000_0008),  // SYNC
    (1 << 6, 0x0000_0010),  // IMMUTABLE
    (1 << 7, 0x0000_0020),  // APPEND
    (1 << 8, 0x0000_0040),  // NODUMP
    (1 << 9, 0x0000_0080),  // NOATIME
    (1 << 10, 0x0001_0000), // DIRSYNC
    (1 << 11, 0x0000_0004), // COMPRESS
];

/// A part of a subvolume, from [`Subvolume::scan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Content {
    /// A file of any type.
    Inode(InodeItem),
    /// A reference to data. Holes and data that is stored with its inode have none.
    #[non_exhaustive]
    Extent {
        /// The logical address of the extent, which all files that share it have in common.
        address: u64,
        /// The length of the reference.
        bytes: u64,
        /// Whether the data is compressed.
        compressed: bool,
    },
}

/// The state of a file (`struct btrfs_inode_item`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct InodeItem {
    /// Its inode number.
    pub number: u64,
    /// The transaction in which it was created.
    pub generation: Generation,
    /// When it was created, in seconds and nanoseconds.
    pub created: (u64, u32),
    /// Its type and permissions.
    pub mode: u32,
    /// Its size in bytes.
    pub size: u64,
    /// The number of a device node, as the kernel encodes it.
    pub device: u64,
    /// Its inode flags, as `FS_IOC_GETFLAGS` reports them.
    pub flags: u32,
}

impl Subvolume {
    /// Calls `each` for all inodes, by number, and their extents. Nested subvolumes are not included. It reads all
    /// metadata of the subvolume, which should be read-only: unwritten changes are missed.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Permission`](crate::ErrorKind::Permission).
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN`.
    pub fn scan(&self, mut each: impl FnMut(Content)) -> Result<()> {
        let key = |objectid| Key {
            objectid,
            kind: 0,
            offset: 0,
        };
        let (first, last) = (uapi::FIRST_FREE_OBJECTID, uapi::LAST_FREE_OBJECTID);
        let (fd, tree) = (self.as_fd(), self.id()?.get());
        search_tree(
            Request::List,
            fd,
            tree,
            key(first),
            key(last),
            &mut |item| {
                decode(item)?.into_iter().for_each(&mut each);
                Some(())
            },
        )
    }

    /// One path of an inode, relative to this subvolume; `None` if it has no name.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Permission`](crate::ErrorKind::Permission).
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN`.
    #[doc(alias = "inode-resolve")]
    pub fn inode_path(&self, number: u64) -> Result<Option<PathBuf>> {
        let fd = self.as_fd();
        match directory(fd, self.id()?, number, b"") {
            Ok(mut path) => {
                // Its slash.
                path.pop();
                Ok(Some(OsString::from_vec(path).into()))
            }
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => Err(Error::ioctl(Request::List, target(fd), fd, errno)),
        }
    }
}

/// The outer `None` is for an item that is too short.
fn decode(Item { key, data }: Item<'_>) -> Option<Option<Content>> {
    let word = |at: usize| Some(u64::from_le_bytes(*data.get(at..)?.first_chunk()?));
    let half = |at: usize| Some(u32::from_le_bytes(*data.get(at..)?.first_chunk()?));
    Some(match key.kind {
        uapi::INODE_ITEM_KEY => {
            let own = word(64)?;
            let flags = FLAGS.iter().filter(|(flag, _)| own & flag != 0);
            Some(Content::Inode(InodeItem {
                number: key.objectid,
                generation: Generation(word(0)?),
                created: (word(148)?, half(156)?),
                mode: half(52)?,
                size: word(16)?,
                device: word(56)?,
                flags: flags.fold(0, |all, (_, flag)| all | flag),
            }))
        }
        // `struct btrfs_file_extent_item`: type 0 is inline, and address 0 a hole.
        EXTENT_DATA_KEY if *data.get(20)? != 0 && word(21)? != 0 => Some(Content::Extent {
            address: word(21)?,
            bytes: word(45)?,
            compressed: *data.get(16)? != 0,
        }),
        _ => None,
    })
}
