//! The slots of a v09 bitmap, whose 32-bit words are interleaved.

use crate::device::Device;
use crate::error::Result;
use crate::features::Bookmark;
use crate::layout::Layout;
use crate::placement::BLOCK;
use crate::superblock::Superblock;

const WORD: usize = 4;

/// Prepares a slot that still has its owner for reuse.
///
/// The driver takes a free slot for a record of all writes since the metadata was created. So this
/// copies another free slot, or sets every bit if there is none.
pub(crate) fn reset(device: &Device, layout: &Layout, sb: &Superblock, slot: u32) -> Result<()> {
    let offset = |slot: u32| slot as usize * WORD;
    let (source, target) = (first_free(sb).map(offset), offset(slot));
    // Each window starts with a word of slot 0.
    let window = 32 * BLOCK * u64::from(sb.max_peers);
    let len = layout.bitmap_in_use(sb);
    for start in (0..len).step_by(window as usize) {
        let (at, used) = (layout.bitmap + start, window.min(len - start));
        let mut bytes = device.read(at, used.next_multiple_of(BLOCK) as usize)?;
        for row in bytes[..used as usize].chunks_exact_mut(offset(sb.max_peers)) {
            match source {
                Some(source) => row.copy_within(source..source + WORD, target),
                None => row[target..target + WORD].fill(0xff),
            }
        }
        device.write(at, &bytes)?;
        device.flush_and_verify(at, &bytes)?;
    }
    Ok(())
}

fn first_free(sb: &Superblock) -> Option<u32> {
    let tracking = sb.bookmark.filter(Bookmark::is_in_use);
    let mut taken: Vec<_> = sb.peers.iter().filter_map(|p| p.bitmap_index).collect();
    taken.extend(tracking.and_then(|bookmark| bookmark.bitmap_index));
    (0..sb.max_peers).find(|slot| !taken.contains(slot))
}
