//! Keeps a copy from filling a store on which containers run.

use std::io;

use confined_fs::Dir;
use rustix::fs::{fstatvfs, syncfs};

/// The space that stays free: a twentieth of the file system, within these limits.
const RESERVE: std::ops::RangeInclusive<u64> = (16 << 20)..=(4 << 30);
/// What a file or a write takes of metadata, which is stored twice.
const OVERHEAD: u64 = 4 << 10;
/// The free space is read again after at most this many bytes, because others write too.
const RECHECK: u64 = 256 << 20;

/// Counts writes against the free space of a file system.
#[derive(Debug)]
pub struct Budget<'a> {
    dir: &'a Dir,
    /// What may be written before the free space is read again.
    credit: u64,
}

impl<'a> Budget<'a> {
    /// For the file system of `dir`.
    #[must_use]
    pub fn new(dir: &'a Dir) -> Self {
        Self { dir, credit: 0 }
    }

    /// Accounts for a write or, with 0, for a new file.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if less than the reserve would be left.
    pub fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        let cost = bytes.saturating_add(OVERHEAD);
        if cost > self.credit {
            // Btrfs counts data only when it is on disk.
            syncfs(self.dir)?;
            let space = fstatvfs(self.dir)?;
            let reserve =
                (space.f_blocks * space.f_frsize / 20).clamp(*RESERVE.start(), *RESERVE.end());
            let free = (space.f_bavail * space.f_frsize).saturating_sub(reserve);
            if cost > free {
                let text = format!(
                    "it does not fit into the store, of which {} MiB must stay free; free some space or grow the store",
                    reserve >> 20
                );
                return Err(io::Error::new(io::ErrorKind::StorageFull, text));
            }
            self.credit = (free / 2).min(RECHECK).max(cost);
        }
        self.credit -= cost;
        Ok(())
    }
}
