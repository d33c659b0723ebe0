//! Moves internal metadata to the new end of a device that was grown while it was not in use.
//!
//! If the old and new positions overlap, the old superblock is kept in a journal at the position of the new one until
//! everything else was moved. The journal is not a superblock, so a half-finished move is not taken for metadata.

use std::fmt;
use std::path::PathBuf;

use crate::activity_log::initialized_block;
use crate::apply::apply_at;
use crate::create::{fill, write_superblock};
use crate::device::{Access, Buffer, Device};
use crate::error::{Cause, Result};
use crate::journal::Journal;
use crate::layout::Layout;
use crate::placement::{BLOCK, Placement, SIZE_MAX, Target, bitmap_bytes, superblock_offset};
use crate::probe;
use crate::superblock::Superblock;
use crate::units::Sectors;

/// The result of [`move_after_grow`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The superblock at its new place.
    pub superblock: Superblock,
    /// Size for data now.
    pub usable: Sectors,
    /// Its old position; `None` if it was already at the right one and nothing was done.
    pub from: Option<u64>,
    /// An interrupted move was completed.
    pub resumed: bool,
}

/// Moves internal metadata to the end of a device that was grown while DRBD did not use it.
///
/// `old_size` is the size of the device in bytes before it was grown; drbd-utils record it, see [`LastKnown`]. The
/// activity log is applied first if needed. If there is nothing to move, this does nothing. After an interruption, call
/// this again to complete the move; until then every other function refuses with `Interrupted`.
///
/// # Errors
/// `NoMetadata` if there is none at the old position either; `InvalidOption` if the metadata is not internal, or the
/// device has not grown; `Corrupt`, `TooLarge`, `InUse`, and the errors of opening, reading and writing.
///
/// # Privileges
/// Permission to write the device.
pub fn move_after_grow(target: &Target, old_size: u64) -> Result<Moved> {
    let device = Device::open(&target.path, Access::Exclusive, "move metadata of")?;
    probe::check_size(&device)?;
    let size = device.size();
    let invalid = |text: &str| Err(device.error(None, Cause::InvalidOption(text.into())));
    let (Placement::Internal, Some(at)) =
        (target.placement, superblock_offset(target.placement, size))
    else {
        return invalid("only internal metadata has to be moved");
    };
    if size > SIZE_MAX {
        let limit = SIZE_MAX;
        return Err(device.error(None, Cause::TooLarge { size, limit }));
    }
    if let Some(journal) = Journal::decode(&device.read_block(at)?) {
        return carry_on(device, at, journal, true);
    }
    if let Some(superblock) = probe::superblock(target, &device)? {
        let layout = Layout::of(&superblock, target.placement, size);
        let usable = Sectors(layout.map_or(0, |l| l.usable));
        return Ok(Moved {
            superblock,
            usable,
            from: None,
            resumed: false,
        });
    }
    let old_at = superblock_offset(Placement::Internal, old_size).filter(|old| *old < at);
    let Some(old_at) = old_at else {
        return invalid("the device is not larger than it was");
    };
    let sb = Superblock::decode(&device.read_block(old_at)?)
        .ok_or_else(|| device.error(Some(old_at), Cause::NoMetadata))?;
    sb.check(Placement::Internal, old_size)
        .map_err(|what| device.error(Some(old_at), Cause::Corrupt(what)))?;
    let (device, sb) = apply_at(device, sb, old_size)?;
    let done = 0;
    carry_on(device, at, Journal { old_size, done, sb }, false)
}

/// Reads the superblock of internal metadata at the position it had when the device had `old_size` bytes.
///
/// For a device that has grown since; [`read`](crate::read) looks at its current end. `None` if there is none, or if
/// its values do not fit that size. During an interrupted move, this is the superblock that is being moved.
///
/// # Errors
/// `NotFound`, `PermissionDenied`, `NotADevice`, `TooSmall`, `Io`.
///
/// # Privileges
/// Permission to read the device.
pub fn read_before_grow(target: &Target, old_size: u64) -> Result<Option<Superblock>> {
    let device = Device::open(&target.path, Access::Read, "read metadata of")?;
    probe::check_size(&device)?;
    let fits = |sb: Superblock, size| sb.check(Placement::Internal, size).ok().map(|()| sb);
    if let Some(at) = superblock_offset(Placement::Internal, device.size())
        && let Some(journal) = Journal::decode(&device.read_block(at)?)
    {
        return Ok(fits(journal.sb, journal.old_size));
    }
    let old = superblock_offset(Placement::Internal, old_size).filter(|_| old_size < device.size());
    let Some(at) = old else { return Ok(None) };
    Ok(Superblock::decode(&device.read_block(at)?).and_then(|sb| fits(sb, old_size)))
}

/// Returns the space that internal metadata leaves for data on a device of `size` bytes, without reading a device.
///
/// `max_peers` and the length of the activity log are those of its [`Superblock`]; a bitmap bit covers 4 KiB. `None`
/// for a size that is too small or too large.
pub fn internal_usable(size: u64, max_peers: u32, al_bytes: u64) -> Option<Sectors> {
    let bitmap = bitmap_bytes(size >> 9, 4096, max_peers);
    let at = superblock_offset(Placement::Internal, size.min(SIZE_MAX))?;
    let usable = at.checked_sub(al_bytes)?.checked_sub(bitmap)?;
    (size <= SIZE_MAX).then_some(Sectors(usable >> 9))
}

fn carry_on(device: Device, at: u64, mut journal: Journal, resumed: bool) -> Result<Moved> {
    let size = device.size();
    let corrupt = |text: &str| device.error(Some(at), Cause::Corrupt(text.into()));
    let outside = "the positions before and after do not fit each other";
    journal
        .sb
        .check(Placement::Internal, journal.old_size)
        .map_err(|what| device.error(Some(at), Cause::Corrupt(what)))?;
    let old = Layout::of(&journal.sb, Placement::Internal, journal.old_size)
        .ok_or_else(|| corrupt(outside))?;
    let mut sb = journal.sb.clone();
    sb.place(Placement::Internal, size)
        .ok_or_else(|| corrupt(outside))?;
    let new = Layout::of(&sb, Placement::Internal, size).ok_or_else(|| corrupt(outside))?;
    let len = bitmap_bytes(journal.old_size >> 9, sb.bm_bytes_per_bit, sb.max_peers);
    let Some(shift) = new.bitmap.checked_sub(old.bitmap) else {
        return Err(corrupt(outside));
    };
    if journal.done > len || !journal.done.is_multiple_of(BLOCK) || old.superblock >= at {
        return Err(corrupt(outside));
    }
    // Nothing of the old metadata is overwritten: its superblock stays valid until the new one is.
    let apart = new.bitmap >= old.superblock + BLOCK;
    if !apart && !resumed {
        journal.write(&device, at)?;
    }
    // From the end to the start, and never more than the distance between source and destination, so that after an
    // interruption the current part is still complete at its source.
    while shift > 0 && journal.done < len {
        let n = (1 << 20).min(shift).min(len - journal.done);
        let from = len - journal.done - n;
        let chunk = device.read(old.bitmap + from, n as usize)?;
        device.write(new.bitmap + from, &chunk)?;
        device.flush_and_verify(new.bitmap + from, &chunk)?;
        journal.done += n;
        if !apart {
            journal.write(&device, at)?;
        }
    }
    // The added part was never written to.
    let added = new.al.saturating_sub(new.bitmap + len);
    fill(
        &device,
        new.bitmap + len,
        &[0; BLOCK as usize],
        added / BLOCK,
    )?;
    fill(&device, new.al, &initialized_block(), sb.al_blocks())?;
    write_superblock(&device, at, &sb)?;
    if old.superblock < new.bitmap {
        let zeros = Buffer::zeroed(BLOCK as usize);
        device.write(old.superblock, &zeros)?;
        device.flush_and_verify(old.superblock, &zeros)?;
    }
    Ok(Moved {
        superblock: sb,
        usable: Sectors(new.usable),
        from: Some(old.superblock),
        resumed,
    })
}

/// What drbd-utils record about a backing device each time they see it, so that metadata is found again after the
/// device was grown.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastKnown {
    /// Size of the device, bytes.
    pub size: u64,
    /// Name of the device.
    pub device: Option<PathBuf>,
    /// Identity of its metadata, if it had any.
    pub device_uuid: Option<u64>,
}

impl LastKnown {
    /// Creates a record for a device.
    pub fn new(size: u64, device: impl Into<PathBuf>, superblock: &Superblock) -> LastKnown {
        LastKnown {
            size,
            device: Some(device.into()),
            device_uuid: (superblock.device_uuid != 0).then_some(superblock.device_uuid),
        }
    }

    /// Returns the path of the record for a minor in drbd-utils.
    pub fn path(minor: u32) -> PathBuf {
        PathBuf::from(format!("/var/lib/drbd/drbd-minor-{minor}.lkbd"))
    }

    /// Parses a record; `None` if the text is invalid.
    pub fn parse(text: &str) -> Option<LastKnown> {
        // Not `lines`: a carriage return may be part of a name.
        let mut lines = text.split('\n');
        let first = lines.next()?;
        let (size, device) = first.split_once('\t').unwrap_or((first, ""));
        let uuid = lines.next().and_then(|l| l.strip_prefix("uuid:"));
        let uuid = uuid.map(str::trim).map(|u| u.trim_start_matches("0x"));
        Some(LastKnown {
            size: size.trim().parse().ok()?,
            device: (!device.is_empty()).then(|| PathBuf::from(device)),
            device_uuid: uuid.and_then(|u| u64::from_str_radix(u, 16).ok()),
        })
    }
}

/// The text of the record, as drbd-utils write it.
impl fmt::Display for LastKnown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let device = self.device.as_deref().unwrap_or("".as_ref());
        writeln!(f, "{}\t{}", self.size, device.display())?;
        match self.device_uuid {
            Some(uuid) => writeln!(f, "uuid:\t{uuid:016X}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The same value as `create` returns.
    #[test]
    fn usable_size_with_internal_metadata_equals_what_create_leaves_for_data() {
        for (size, peers) in [
            (1 << 20, 1),
            (160 << 20, 1),
            ((160 << 20) + 700, 1),
            (1 << 40, 1),
            (1 << 36, 7),
        ] {
            let mut sb = crate::create::fresh_superblock(crate::Format::V08, peers);
            sb.place(Placement::Internal, size).unwrap();
            let layout = Layout::of(&sb, Placement::Internal, size).unwrap();
            assert_eq!(
                internal_usable(size, peers, sb.al_blocks() * BLOCK),
                Some(Sectors(layout.usable)),
                "{size} {peers}"
            );
        }
        assert_eq!(internal_usable(4096, 1, 32768), None);
        assert_eq!(internal_usable(SIZE_MAX + 1, 1, 32768), None);
    }

    #[test]
    fn the_last_known_size_file_round_trips_and_malformed_text_is_refused() {
        let text = "67108864\t/dev/sdb1\nuuid:\t00C0FFEE00C0FFEE\n";
        let note = LastKnown::parse(text).unwrap();
        assert_eq!(note.size, 67_108_864);
        assert_eq!(note.device_uuid, Some(0x00c0_ffee_00c0_ffee));
        assert_eq!(note.to_string(), text);
        let text = "1\t/dev/x\r\n";
        assert_eq!(LastKnown::parse(text).unwrap().to_string(), text);
        assert_eq!(LastKnown::parse("x\ty"), None);
        assert_eq!(LastKnown::parse(""), None);
    }
}
