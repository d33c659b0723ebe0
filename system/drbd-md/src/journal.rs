//! The journal of a move of metadata, stored at the new position until the move is done.

use crate::device::{Buffer, Device};
use crate::error::Result;
use crate::placement::BLOCK;
use crate::superblock::Superblock;

/// The progress of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Journal {
    /// Size of the device when the superblock was written.
    pub(crate) old_size: u64,
    /// Bytes of the bitmap that have moved, counted from its end.
    pub(crate) done: u64,
    /// The superblock at its old place.
    pub(crate) sb: Superblock,
}

const JOURNAL_MAGIC: &[u8; 16] = b"drbd-md moving 1";
/// Larger than the used part of any superblock.
const JOURNAL_SB: usize = 2048;
/// Only the first sector changes during the move, and it has its own checksum: a power failure can
/// leave a block partly written, but not a sector.
const SECTOR: usize = 512;

impl Journal {
    /// Decodes a block; `None` if it is not a valid journal.
    pub(crate) fn decode(block: &[u8; BLOCK as usize]) -> Option<Journal> {
        let (head, body) = block.split_at(SECTOR);
        let whole = |part: &[u8]| {
            let (content, sum) = part.split_at(part.len() - 4);
            sum == crc32c::crc32c(content).to_be_bytes()
        };
        if !head.starts_with(JOURNAL_MAGIC) || !whole(head) || !whole(body) {
            return None;
        }
        let number = |at: usize| {
            let mut b = [0; 8];
            b.copy_from_slice(&head[at..at + 8]);
            u64::from_be_bytes(b)
        };
        let mut sb = [0; BLOCK as usize];
        sb[..JOURNAL_SB].copy_from_slice(&body[..JOURNAL_SB]);
        Some(Journal {
            old_size: number(16),
            done: number(24),
            sb: Superblock::decode(&sb)?,
        })
    }

    fn encode(&self) -> Buffer {
        let mut block = Buffer::zeroed(BLOCK as usize);
        let (head, body) = block.split_at_mut(SECTOR);
        head[..16].copy_from_slice(JOURNAL_MAGIC);
        head[16..24].copy_from_slice(&self.old_size.to_be_bytes());
        head[24..32].copy_from_slice(&self.done.to_be_bytes());
        body[..JOURNAL_SB].copy_from_slice(&self.sb.encode()[..JOURNAL_SB]);
        for part in [head, body] {
            let (content, sum) = part.split_at_mut(part.len() - 4);
            sum.copy_from_slice(&crc32c::crc32c(content).to_be_bytes());
        }
        block
    }

    /// Writes it durably at the place of the new superblock, and reads it back.
    pub(crate) fn write(&self, device: &Device, at: u64) -> Result<()> {
        let block = self.encode();
        device.write(at, &block)?;
        device.flush_and_verify(at, &block)
    }
}
