//! The positions of the metadata's parts, computed from a superblock.
//! Arithmetic only.

use crate::placement::{BLOCK, Placement, bitmap_bytes, superblock_offset};
use crate::superblock::Superblock;

/// Byte offsets of the parts of valid metadata.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) superblock: u64,
    pub(crate) al: u64,
    pub(crate) bitmap: u64,
    /// Largest size the replicated device can have, in sectors.
    pub(crate) usable: u64,
}

impl Layout {
    /// Computes the positions; `None` if a part is outside of the device.
    pub(crate) fn of(sb: &Superblock, placement: Placement, size: u64) -> Option<Layout> {
        let superblock = superblock_offset(placement, size)?;
        let at = |sectors: i32| superblock.checked_add_signed(i64::from(sectors) * 512);
        let (al, bitmap) = (at(sb.al_offset)?, at(sb.bm_offset)?);
        let usable = match placement {
            Placement::Internal => superblock.min(al).min(bitmap) >> 9,
            Placement::FlexibleExternal | Placement::Indexed(_) => {
                let sectors = sb
                    .md_size
                    .0
                    .checked_sub(u64::try_from(sb.bm_offset).ok()?)?;
                let bits = sectors * 512 * 8 / 64 / u64::from(sb.max_peers) * 64;
                // No device has more bytes than 64 bits can count.
                bits.saturating_mul(u64::from(sb.bm_bytes_per_bit) / 512)
                    .min(u64::MAX >> 9)
            }
        };
        let end = al.checked_add(sb.al_blocks() * BLOCK)?;
        (end <= size && bitmap < size).then_some(Layout {
            superblock,
            al,
            bitmap,
            usable,
        })
    }

    /// Returns the room for the bitmap outside of the data area, in bytes.
    pub(crate) fn bitmap_room(&self, sb: &Superblock) -> u64 {
        let end = self.superblock + sb.md_size.0 * 512;
        end.saturating_sub(self.bitmap) & !(BLOCK - 1)
    }

    /// Returns the size of the used part of the bitmap in bytes, for the last
    /// agreed size.
    pub(crate) fn bitmap_in_use(&self, sb: &Superblock) -> u64 {
        bitmap_bytes(
            sb.effective_size.0.min(self.usable),
            sb.bm_bytes_per_bit,
            sb.max_peers,
        )
    }
}
