//! Calls that make it so: each can be repeated, and returns whether it has changed anything.

use crate::change::wipe;
use crate::create::{CreateOptions, create};
use crate::device::is_attached;
use crate::error::{ErrorKind, Result};
use crate::placement::Target;
use crate::probe::read;
use crate::{Flags, Format, Generations, Superblock, apply_activity_log, set_generations};

/// Creates metadata unless the device has some, and returns whether it has done so. Existing metadata is not compared
/// with `options`, and may be attached.
///
/// # Errors
/// As [`read`] and [`create`].
pub fn ensure_created(target: &Target, options: &CreateOptions) -> Result<bool> {
    match read(target) {
        Ok(superblock) if !superblock.is_unfinished() => Ok(false),
        Err(error) if error.kind() != ErrorKind::NoMetadata => Err(error),
        _ => create(target, options).map(|_| true),
    }
}

/// Removes the metadata if the device has any, and returns whether it has done so.
///
/// # Errors
/// As [`wipe`].
pub fn ensure_wiped(target: &Target) -> Result<bool> {
    match wipe(target) {
        Err(error) if error.kind() == ErrorKind::NoMetadata => Ok(false),
        wiped => wiped.map(|_| true),
    }
}

impl Superblock {
    /// Whether the node was Primary, and its log may lack extents that it has written: DRBD 9 can skip the log if the
    /// metadata has room for one peer only. A resync of the logged extents would then leave the replicas different.
    #[must_use]
    pub fn may_lack_logged_writes(&self) -> bool {
        self.format == Format::V09
            && self.max_peers <= 1
            && self.flags.contains(Flags::PRIMARY_IND)
            && !self.flags.contains(Flags::AL_DISABLED | Flags::AL_CLEAN)
    }
}

/// Prepares a device for an attach, and returns whether that has changed it. It applies the activity log, and marks all
/// blocks as out of sync if that [may lack writes](Superblock::may_lack_logged_writes). An attached device is not changed.
///
/// # Errors
/// As [`apply_activity_log`].
pub fn ensure_attachable(target: &Target) -> Result<bool> {
    if is_attached(&target.path) {
        return Ok(false);
    }
    let superblock = read(target)?;
    if superblock.may_lack_logged_writes() {
        // This is the state of a node that has crashed without a log. DRBD enables the log again by itself.
        let without_log = Generations {
            flags: Some((superblock.flags | Flags::AL_DISABLED) - Flags::AL_CLEAN),
            ..Generations::default()
        };
        set_generations(target, Some(0), &without_log)?;
    }
    Ok(apply_activity_log(target)?.changed())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn crash_marks_all_blocks_only_with_room_for_one_peer() {
        for (peers, is_marked) in [(1, true), (2, false)] {
            let disk = tempfile::NamedTempFile::new().unwrap();
            disk.as_file().set_len(16 << 20).unwrap();
            let target = Target::internal(disk.path());
            assert!(ensure_created(&target, &CreateOptions::v09(peers)).unwrap());
            // The first attach would record the size.
            let text = crate::dump_to_string(&target).unwrap();
            let used = crate::Dump::parse(&text.replace("la-size-sect 0;", "la-size-sect 16384;"));
            assert!(ensure_wiped(&target).unwrap());
            used.unwrap()
                .restore(&target, &crate::Overwrite::default())
                .unwrap();
            let crashed = Generations {
                flags: Some(Flags::PRIMARY_IND | Flags::CONSISTENT),
                ..Generations::default()
            };
            set_generations(&target, Some(0), &crashed).unwrap();
            assert!(ensure_attachable(&target).unwrap());
            assert!(!ensure_attachable(&target).unwrap());
            let bytes = std::fs::read(disk.path()).unwrap();
            let has_marks = bytes.as_chunks::<256>().0.contains(&[0xff; 256]);
            assert_eq!(has_marks, is_marked, "{peers} peers");
        }
    }
}
