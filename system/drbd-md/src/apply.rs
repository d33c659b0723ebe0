//! After a crash: marks the extents of the activity log in the bitmap.

use crate::activity_log::{
    self, BM_BYTES_PER_AL_EXT, LogFormat, Replay, Unusable, initialized_block, replay_4k,
    replay_512,
};
use crate::create::{fill, write_superblock};
use crate::device::{Access, Device, is_attached};
use crate::error::{Cause, Result};
use crate::layout::Layout;
use crate::placement::{BLOCK, Placement, Target, superblock_offset};
use crate::probe;
use crate::superblock::{Flags, Format, Superblock};
use crate::units::Sectors;

/// The content of the activity log, and whether it must be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ActivityLogState {
    /// The driver would refuse to attach (165, `ERR_MD_UNCLEAN`) until the log has been applied.
    pub attach_refused: bool,
    /// The node was primary, so the active extents will be marked out of sync.
    pub was_primary: bool,
    /// Layout of the log.
    pub format: LogFormat,
    /// Blocks in the ring (sectors, for the old format).
    pub blocks: u32,
    /// Positions in the ring with a wrong checksum, e.g. an interrupted write.
    pub broken: Vec<u32>,
    /// Valid transactions in the ring.
    pub transactions: u32,
    /// Number of the newest transaction.
    pub newest: Option<u32>,
    /// Extents (4 MiB each) that were active, ascending.
    pub active: Vec<u32>,
    /// Why the log cannot be replayed; the fields with its content are empty then.
    pub unusable: Option<String>,
}

/// The result of [`apply_activity_log`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// Extents of 4 MiB marked out of sync; empty if the node was not primary.
    pub extents: Vec<u32>,
    /// The log was switched off when the node went down (`al-updates no`), so any block may differ. The whole bitmap
    /// was set, for every peer there is room for, and `extents` is empty.
    pub everything: bool,
    /// Extents in the log past the end of the bitmap; they were ignored.
    pub beyond_end: Vec<u32>,
    /// Storage newly marked out of sync; in v09 the sum over all peers there is room for.
    pub marked: Sectors,
    /// Positions in the log with a wrong checksum; they were ignored.
    pub broken: Vec<u32>,
    /// The log was written again.
    pub log_initialized: bool,
    /// The superblock was written; it is marked clean now.
    pub superblock_written: bool,
    /// DRBD has the device attached. The log is the driver's then, and nothing was read or written.
    pub attached: bool,
}

impl Applied {
    /// Tells whether anything was written.
    pub fn changed(&self) -> bool {
        self.log_initialized || self.superblock_written
    }
}

/// The superblock, the positions and the log of a device.
struct Opened {
    device: Device,
    sb: Superblock,
    layout: Layout,
    format: LogFormat,
    replay: Result<Replay, Unusable>,
}

fn open(target: &Target, access: Access, op: &'static str) -> Result<Opened> {
    let device = Device::open(&target.path, access, op)?;
    let at = superblock_offset(target.placement, device.size());
    let sb =
        probe::superblock(target, &device)?.ok_or_else(|| device.error(at, Cause::NoMetadata))?;
    let size = device.size();
    look(target.placement, device, sb, size)
}

/// Reads the log for a superblock, on a device that had this size when the superblock was written.
fn look(placement: Placement, device: Device, sb: Superblock, size: u64) -> Result<Opened> {
    let at = superblock_offset(placement, size);
    if sb.bm_bytes_per_bit != 4096 {
        let text = format!(
            "{} bytes per bitmap bit (only 4096 are implemented)",
            sb.bm_bytes_per_bit
        );
        return Err(device.error(at, Cause::Unsupported(text)));
    }
    let layout = Layout::of(&sb, placement, size).ok_or_else(|| {
        device.error(
            at,
            Cause::Corrupt("log or bitmap are outside of the device".into()),
        )
    })?;
    let log = device.read(layout.al, (sb.al_blocks() * BLOCK) as usize)?;
    let (stripes, stripe) = (sb.al_stripes as usize, sb.al_stripe_size_4k as usize);
    let format = activity_log::format_of(
        &log,
        sb.format == Format::V09 || sb.unclean || (stripes, stripe) != (1, 8),
    );
    let replay = match format {
        LogFormat::Blocks4k => replay_4k(&log, stripes, stripe),
        LogFormat::Sectors512 => replay_512(&log, sb.al_nr_extents),
        LogFormat::PersistentMemory => {
            let text = "activity log in persistent-memory layout".into();
            return Err(device.error(Some(layout.al), Cause::Unsupported(text)));
        }
    };
    Ok(Opened {
        device,
        sb,
        layout,
        format,
        replay,
    })
}

/// Reads the activity log of a device, without changing anything.
///
/// If the device is attached, this is a snapshot of a log that is being written.
///
/// # Errors
/// `NoMetadata`, `Corrupt` if the superblock is inconsistent, `Unsupported` for bitmaps that are not of 4 KiB a bit and
/// logs in persistent memory, and the errors of opening and reading. A log that cannot be replayed is not an error
/// here, see [`ActivityLogState::unusable`].
///
/// # Privileges
/// Permission to read the device.
pub fn activity_log_state(target: &Target) -> Result<ActivityLogState> {
    let o = open(target, Access::Read, "read activity log of")?;
    let mut state = ActivityLogState {
        attach_refused: o.sb.needs_activity_log_applied(),
        was_primary: o.sb.flags.contains(Flags::PRIMARY_IND),
        format: o.format,
        blocks: o.sb.al_blocks() as u32,
        broken: Vec::new(),
        transactions: 0,
        newest: None,
        active: Vec::new(),
        unusable: None,
    };
    match o.replay {
        Ok(replay) => {
            state.blocks = replay.blocks;
            state.broken = replay.broken;
            state.transactions = replay.updates;
            state.newest = replay.newest;
            state.active = replay.active;
        }
        Err(e) => state.unusable = Some(e.to_string()),
    }
    Ok(state)
}

/// Applies the activity log of a device, so that it can be attached again.
///
/// If the node was primary when it went down, every active extent is marked out of sync in the bitmap, because its
/// blocks may differ from the peer's. With `al-updates no` the log contains nothing, and the whole bitmap is marked,
/// for every peer the metadata has room for; a slot that is still free is what a new peer will start from. Then the log
/// is initialised and the superblock marked clean. The written bytes equal those of `drbdmeta apply-al`, except that
/// drbd-utils up to 9.34 also apply a log that was switched off. Neither a clean nor an attached device is
/// changed, so it is right and cheap to call this before every attach, also a repeated one.
///
/// The steps become durable in this order: bitmap, log, superblock. Each is read back. After a crash in between, call
/// this again.
///
/// # Errors
/// `NoMetadata`; `Corrupt` if the superblock is inconsistent, or if the node was primary and the log cannot be replayed
/// (nothing was written then, and only a full resynchronisation helps); `Unsupported` as for [`activity_log_state`];
/// `InUse` if something else uses the device; `ReadOnly`; `VerifyFailed`; and the errors of opening, reading and writing.
///
/// # Privileges
/// Permission to write the device.
///
/// # Source
/// `meta_apply_al` in drbd-utils v9.22.0, user/shared/drbdmeta.c.
pub fn apply_activity_log(target: &Target) -> Result<Applied> {
    if is_attached(&target.path) {
        return Ok(Applied {
            attached: true,
            ..Applied::default()
        });
    }
    apply(&mut open(
        target,
        Access::Exclusive,
        "apply activity log of",
    )?)
}

/// Applies the log for a superblock at the position it had on a device of `size` bytes.
pub(crate) fn apply_at(device: Device, sb: Superblock, size: u64) -> Result<(Device, Superblock)> {
    let mut o = look(Placement::Internal, device, sb, size)?;
    apply(&mut o)?;
    Ok((o.device, o.sb))
}

fn apply(o: &mut Opened) -> Result<Applied> {
    let was_primary = o.sb.flags.contains(Flags::PRIMARY_IND);
    let mut applied = Applied::default();

    // An old log is converted: a new one is written, whatever the old one contains.
    let mut initialize = o.format == LogFormat::Sectors512;
    let unrecorded =
        was_primary && o.sb.flags.contains(Flags::AL_DISABLED) && o.sb.needs_activity_log_applied();
    if unrecorded {
        let len = BM_BYTES_PER_AL_EXT * u64::from(o.sb.max_peers);
        let count = o.layout.bitmap_in_use(&o.sb).div_ceil(len);
        let all: Vec<u32> = (0..).take(count as usize).collect();
        mark(o, &all, &mut applied)?;
        applied.extents = Vec::new();
        applied.everything = true;
    }
    match &o.replay {
        // The extents of an older log are marked as well now.
        _ if unrecorded => initialize = true,
        Ok(replay) => {
            applied.broken.clone_from(&replay.broken);
            if replay.updates > 0 {
                initialize = true;
                if was_primary {
                    mark(o, &replay.active, &mut applied)?;
                }
            }
        }
        Err(e) if was_primary => {
            return Err(o
                .device
                .error(Some(o.layout.al), Cause::Corrupt(e.to_string())));
        }
        // On a secondary nothing was active, so a damaged log does not matter.
        Err(_) => initialize = true,
    }
    let marked = unrecorded || matches!(&o.replay, Ok(r) if r.updates > 0) && was_primary;

    if initialize {
        fill(
            &o.device,
            o.layout.al,
            &initialized_block(),
            o.sb.al_blocks(),
        )?;
        applied.log_initialized = true;
    }
    if marked || o.sb.needs_activity_log_applied() {
        // PRIMARY_IND stays: it lets the driver distinguish a crash from a clean stop.
        o.sb.unclean = false;
        o.sb.flags |= Flags::AL_CLEAN;
        o.sb.effective_size = Sectors(o.sb.effective_size.0.min(o.layout.usable));
        write_superblock(&o.device, o.layout.superblock, &o.sb)?;
        applied.superblock_written = true;
    }
    Ok(applied)
}

/// Sets the bits of all active extents durably.
fn mark(o: &Opened, active: &[u32], applied: &mut Applied) -> Result<()> {
    /// The largest part of the bitmap in memory at once.
    const WINDOW: u64 = 1 << 20;
    let in_use = o.layout.bitmap_in_use(&o.sb);
    // The words of all peers are interleaved, and any of them may lack the write.
    let extent_len = BM_BYTES_PER_AL_EXT * u64::from(o.sb.max_peers);
    // Bits of the device for each peer; the first attach records its size.
    let all = match o.sb.effective_size.0 {
        0 => o.layout.usable,
        noted => noted.min(o.layout.usable),
    }
    .div_ceil(8);
    let mut bits = 0;
    let (mut rest, mut written) = (active, Vec::new());
    while let Some(first) = rest.first() {
        let start = u64::from(*first) * extent_len;
        if start >= in_use {
            applied.beyond_end.extend_from_slice(rest);
            break;
        }
        // Extents in the same or the next block are written together.
        let window = start & !(BLOCK - 1);
        let mut end = start;
        let adjoins = |extent: &&u32| {
            let from = u64::from(**extent) * extent_len;
            let near = from
                < (end.next_multiple_of(BLOCK) + BLOCK)
                    .min(window + WINDOW)
                    .min(in_use);
            end = from + extent_len;
            near
        };
        let n = rest.iter().take_while(adjoins).count();
        let (these, later) = rest.split_at(n);
        rest = later;
        // Only up to the last block that changes. The last extent may be smaller.
        let last = (u64::from(these[n - 1]) * extent_len + extent_len).min(in_use);
        let len = last.next_multiple_of(BLOCK) - window;
        let at = o.layout.bitmap + window;
        let mut bitmap = o.device.read(at, len as usize)?;
        for extent in these {
            let from = u64::from(*extent) * extent_len;
            let to = (from + extent_len).min(in_use);
            let bytes = &mut bitmap[(from - window) as usize..(to - window) as usize];
            for (at, byte) in (from..).zip(bytes) {
                // Words of 32 bits, alternating between the peers. The last may reach beyond the end of the device: its
                // bits are set, as drbdmeta does, and have no meaning.
                let first = at / 4 / u64::from(o.sb.max_peers) * 32 + at % 4 * 8;
                let of_device = (1u16 << all.saturating_sub(first).min(8)) - 1;
                bits += u64::from((u16::from(!*byte) & of_device).count_ones());
                *byte = 0xff;
            }
        }
        o.device.write(at, &bitmap)?;
        written.push((at, bitmap.len(), crc32c::crc32c(&bitmap)));
        applied.extents.extend_from_slice(these);
    }
    o.device.flush()?;
    for (at, wrote, sum) in written {
        if crc32c::crc32c(&o.device.read(at, wrote)?) != sum {
            return Err(o.device.error(Some(at), Cause::Verify { wrote }));
        }
    }
    applied.marked = Sectors(bits * 8);
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::device::crash::FLUSHES;

    #[test]
    fn scattered_extents_are_marked_with_one_flush() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(256 << 30).unwrap();
        let target = Target::internal(file.path());
        crate::create(&target, &crate::CreateOptions::default()).unwrap();
        let mut opened = open(&target, Access::Exclusive, "mark").unwrap();
        opened.sb.effective_size = Sectors(255 << 21);
        let (extents, mut applied) = (
            Vec::from_iter((0..60).map(|n| n * 1000)),
            Applied::default(),
        );
        FLUSHES.set(0);
        mark(&opened, &extents, &mut applied).unwrap();
        assert_eq!((FLUSHES.get(), applied.extents), (1, extents));
    }
}
