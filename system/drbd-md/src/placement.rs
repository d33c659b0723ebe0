//! The device with the metadata, and the position on it. Arithmetic only.

use std::path::{Path, PathBuf};

/// All metadata I/O is done in blocks of this many bytes.
pub(crate) const BLOCK: u64 = 4096;

/// The minimum size for drbdmeta (it searches that much for other data).
pub(crate) const SIZE_MIN: u64 = 68 * 1024;

/// Largest device the format describes: 1 PiB.
pub(crate) const SIZE_MAX: u64 = 1 << 50;

/// Bytes of one slot of indexed external metadata.
pub(crate) const SLOT: u64 = 128 << 20;

/// A device or regular file, and the position of the metadata on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    pub(crate) path: PathBuf,
    pub(crate) placement: Placement,
}

impl Target {
    /// Metadata at the end of the device that holds the data (`meta-disk internal`).
    pub fn internal(path: impl Into<PathBuf>) -> Target {
        Target {
            path: path.into(),
            placement: Placement::Internal,
        }
    }

    /// Metadata that uses a whole device of its own (`meta-disk /dev/…`, without an index).
    pub fn flexible_external(path: impl Into<PathBuf>) -> Target {
        Target {
            path: path.into(),
            placement: Placement::FlexibleExternal,
        }
    }

    /// Metadata in one of the slots of 128 MiB of a device of its own (`meta-disk /dev/…[N]`).
    pub fn indexed(path: impl Into<PathBuf>, slot: u32) -> Target {
        Target {
            path: path.into(),
            placement: Placement::Indexed(slot),
        }
    }

    /// Returns the device that holds the metadata.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the position of the metadata on the device.
    pub fn placement(&self) -> Placement {
        self.placement
    }
}

/// Where the metadata of a device is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Placement {
    /// At the end of the device that also holds the data (`meta-disk internal`).
    Internal,
    /// On a device of its own, using all of it (`meta-disk DEVICE`, "flexible external").
    FlexibleExternal,
    /// In one of the slots of 128 MiB of a device of its own (`meta-disk DEVICE[N]`).
    Indexed(u32),
}

/// Returns the byte offset of the superblock on a device of `size` bytes.
pub(crate) fn superblock_offset(placement: Placement, size: u64) -> Option<u64> {
    match placement {
        Placement::Internal => Some(size.checked_sub(BLOCK)? & !(BLOCK - 1)),
        Placement::FlexibleExternal => (size >= BLOCK).then_some(0),
        Placement::Indexed(slot) => {
            let at = u64::from(slot).checked_mul(SLOT)?;
            (at.checked_add(BLOCK)? <= size).then_some(at)
        }
    }
}

/// Returns the size of the bitmap for a device of `sectors`, in bytes.
///
/// One bit per `bytes_per_bit` of storage, in words of 64 bits for each peer, rounded up to
/// blocks of 4 KiB.
pub(crate) fn bitmap_bytes(sectors: u64, bytes_per_bit: u32, peers: u32) -> u64 {
    let bits = sectors
        .div_ceil(u64::from(bytes_per_bit >> 9).max(1))
        .next_multiple_of(64);
    (bits / 8 * u64::from(peers)).next_multiple_of(BLOCK)
}
