//! One mount, and the numbers of devices.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// `major:minor` of a block device, or of a superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct DeviceNumber {
    /// The driver's part.
    pub major: u32,
    /// The device's part.
    pub minor: u32,
}

impl DeviceNumber {
    /// Splits the result of `stat`.
    #[must_use]
    pub fn from_raw(raw: u64) -> Self {
        Self {
            major: libc::major(raw),
            minor: libc::minor(raw),
        }
    }

    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let (major, minor) = std::str::from_utf8(text).ok()?.split_once(':')?;
        Some(Self {
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
        })
    }
}

impl fmt::Display for DeviceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.major, self.minor)
    }
}

/// One line of a mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Mount {
    /// Id of this mount, which is unique on this host, in all namespaces.
    pub id: u64,
    /// Id of the mount that it is mounted on.
    pub parent: u64,
    /// The superblock: the same for all mounts of one file system. On Btrfs it
    /// differs from the block device and from `stat` of a file.
    pub superblock: DeviceNumber,
    /// The mounted part of the file system: the path of a subvolume, or of the
    /// source of a bind mount.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub root: PathBuf,
    /// Its path, as seen from the root directory of the process.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub mount_point: PathBuf,
    /// Options of this mount.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub options: OsString,
    /// Propagation, such as `shared:1`.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub propagation: OsString,
    /// Type of the file system.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub fs_type: OsString,
    /// The device, for file systems that have one.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub source: OsString,
    /// Options of the superblock, which all its mounts share.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub super_options: OsString,
}

impl Mount {
    /// Whether writing through this mount is impossible, because it or its
    /// superblock is read-only. Btrfs makes its superblock read-only after an
    /// error.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        has_option(&self.options, b"ro") || self.is_superblock_read_only()
    }

    /// Is the superblock read-only?
    #[must_use]
    pub fn is_superblock_read_only(&self) -> bool {
        has_option(&self.super_options, b"ro")
    }

    /// The block device that this mount's source names, if it exists here.
    #[must_use]
    pub fn source_device(&self) -> Option<DeviceNumber> {
        if self.source.as_bytes().first() != Some(&b'/') {
            return None;
        }
        block_device(Path::new(&self.source))
    }
}

/// The number of the block device at `path`; `None` if it is not one.
pub(crate) fn block_device(path: &Path) -> Option<DeviceNumber> {
    let stat = fs::metadata(path).ok()?;
    (stat.mode() & libc::S_IFMT == libc::S_IFBLK).then(|| DeviceNumber::from_raw(stat.rdev()))
}

pub(super) fn has_option(options: &OsStr, wanted: &[u8]) -> bool {
    options
        .as_bytes()
        .split(|&b| b == b',')
        .any(|option| option == wanted)
}
