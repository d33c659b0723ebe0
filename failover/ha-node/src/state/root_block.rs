//! Tells a replica that lacks only the last superblock from an image that lacks a whole transaction.
//!
//! Btrfs flushes all blocks of a transaction before it writes the superblock. If a node crashes just then, the
//! superblock may reach only one replica. The other has the previous generation, but also the new root block.
//!
//! The disk is read from below DRBD, so the root's logical address is translated here, by the chunk tree.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde::{Deserialize, Serialize};

/// The offsets in `struct btrfs_super_block`.
mod superblock {
    pub(super) const AT: u64 = 65536;
    pub(super) const LEN: usize = 4096;
    pub(super) const ROOT: usize = 80;
    pub(super) const CHUNK_ROOT: usize = 88;
    pub(super) const NODE_SIZE: usize = 148;
    pub(super) const SYSTEM_CHUNKS_LEN: usize = 160;
    pub(super) const SYSTEM_CHUNKS: usize = 811;
}

/// The offsets in `struct btrfs_header`.
mod header {
    pub(super) const GENERATION: usize = 80;
    pub(super) const ITEMS: usize = 96;
    pub(super) const LEVEL: usize = 100;
    pub(super) const LEN: usize = 101;
}

const KEY_LEN: usize = 17;
const CHUNK_ITEM_KEY: u8 = 228;
const CHUNK_LEN: usize = 48;
const STRIPE_LEN: usize = 32;
const MAX_LEVELS: usize = 8;
const MAX_NODE_SIZE: usize = 65536;

/// The root block of the tree of tree roots, which each transaction writes anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RootBlock {
    /// Its place on the disk.
    offset: u64,
    pub(crate) generation: u64,
    /// The first bytes of its checksum.
    checksum: u64,
}

impl RootBlock {
    /// The one that the superblock names. Returns `None` if `disk` has no Btrfs or cannot be read.
    pub(crate) fn of(disk: &Path) -> Option<Self> {
        let file = open(disk)?;
        let superblock = read(&file, superblock::AT, superblock::LEN)?;
        let root = number::<8>(&superblock, superblock::ROOT)?;
        Self::at(&file, translate(&file, &superblock, root)?)
    }

    /// Whether another replica has this block, whatever its superblock names.
    pub(crate) fn is_on(self, disk: &Path) -> bool {
        open(disk).and_then(|file| Self::at(&file, self.offset)) == Some(self)
    }

    fn at(file: &File, offset: u64) -> Option<Self> {
        let block = read(file, offset, header::LEN)?;
        Some(RootBlock {
            offset,
            generation: number::<8>(&block, header::GENERATION)?,
            checksum: number::<8>(&block, 0)?,
        })
    }
}

/// Opens a backing device without its stale page cache, which DRBD's writes bypass.
pub(super) fn open(disk: &Path) -> Option<File> {
    let file = File::open(disk).ok()?;
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).ok()?;
    Some(file)
}

fn read(file: &File, offset: u64, len: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}

/// The little-endian number of `N` bytes at `at`.
fn number<const N: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let mut wide = [0; 8];
    wide[..N].copy_from_slice(bytes.get(at..)?.get(..N)?);
    Some(u64::from_le_bytes(wide))
}

fn size<const N: usize>(bytes: &[u8], at: usize) -> Option<usize> {
    number::<N>(bytes, at)?.try_into().ok()
}

/// The logical address at which the chunk with this key begins, or 0 for the key of a device.
fn chunk_start(key: &[u8]) -> Option<u64> {
    match *key.get(8)? {
        CHUNK_ITEM_KEY => number::<8>(key, 9),
        _ => Some(0),
    }
}

/// The place of `logical` in the first stripe of a chunk. A store has one device, so each stripe is a whole copy.
fn place_in_chunk(key: &[u8], chunk: &[u8], logical: u64) -> Option<u64> {
    let within = logical.checked_sub(chunk_start(key)?)?;
    let stripe = number::<8>(chunk, CHUNK_LEN + 8)?;
    (within < number::<8>(chunk, 0)?).then(|| stripe.checked_add(within))?
}

/// The place of a block of the chunk tree, whose own chunks the superblock lists.
fn place_in_system_chunk(superblock: &[u8], logical: u64) -> Option<u64> {
    let len = size::<4>(superblock, superblock::SYSTEM_CHUNKS_LEN)?;
    let mut rest = superblock.get(superblock::SYSTEM_CHUNKS..)?.get(..len)?;
    loop {
        let (key, chunk) = rest.split_at_checked(KEY_LEN)?;
        if let Some(place) = place_in_chunk(key, chunk, logical) {
            return Some(place);
        }
        rest = chunk.get(CHUNK_LEN + size::<2>(chunk, 44)? * STRIPE_LEN..)?;
    }
}

/// The place of any block.
fn translate(file: &File, superblock: &[u8], logical: u64) -> Option<u64> {
    let node_size = size::<4>(superblock, superblock::NODE_SIZE)?.min(MAX_NODE_SIZE);
    let mut next = number::<8>(superblock, superblock::CHUNK_ROOT)?;
    for _ in 0..MAX_LEVELS {
        let node = read(file, place_in_system_chunk(superblock, next)?, node_size)?;
        let (is_leaf, body) = (*node.get(header::LEVEL)? == 0, node.get(header::LEN..)?);
        // After its key, an item has the offset and size of its data, and a pointer has an address and a generation.
        let entries = body.chunks_exact(KEY_LEN + if is_leaf { 8 } else { 16 });
        let mut entries = entries.take(size::<4>(&node, header::ITEMS)?);
        let entry = entries.rfind(|key| chunk_start(key).is_some_and(|start| start <= logical))?;
        if is_leaf {
            return place_in_chunk(entry, body.get(size::<4>(entry, KEY_LEN)?..)?, logical);
        }
        next = number::<8>(entry, KEY_LEN)?;
    }
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn disk_without_btrfs_has_no_root_block() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        for (byte, len) in [
            (0, 0),
            (0, 1 << 20),
            (1, 1 << 20),
            (CHUNK_ITEM_KEY, 1 << 20),
            (0xff, 1 << 20),
        ] {
            std::fs::write(&disk, vec![byte; len]).unwrap();
            assert_eq!(RootBlock::of(disk.path()), None);
        }
    }
}
