//! Keeps a copy from filling a store on which containers run.

use std::io;
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::filesystem_info;
use confined_fs::Dir;
use rustix::fs::{fstatvfs, syncfs};

use crate::subvolumes::wait_for_space;

/// The space that stays free: a twentieth of the file system, within these limits.
const RESERVE: std::ops::RangeInclusive<u64> = (16 << 20)..=(4 << 30);
/// What a file or a write takes of metadata, which is stored twice.
const OVERHEAD: u64 = 4 << 10;
/// The free space is read again after at most this many bytes, because others write too.
const RECHECK: u64 = 256 << 20;
/// How long to wait for the space of deleted subvolumes.
const CLEANING: Duration = Duration::from_secs(120);

/// Counts writes against the free space of a file system.
#[derive(Debug)]
pub struct Budget<'a> {
    dir: &'a Dir,
    /// What may be written before the free space is read again.
    credit: u64,
    largest_reserve: u64,
    /// Waiting has not helped before.
    is_full: bool,
}

impl<'a> Budget<'a> {
    /// For the file system of `dir`.
    #[must_use]
    pub fn new(dir: &'a Dir) -> Self {
        Self {
            dir,
            credit: 0,
            largest_reserve: *RESERVE.end(),
            is_full: false,
        }
    }

    /// Like [`new`](Self::new), but keeps no more space free than is in use now, so that a copy can fill an empty store.
    ///
    /// # Errors
    ///
    /// If the file system cannot be queried.
    pub fn for_restore(dir: &'a Dir) -> io::Result<Self> {
        let space = fstatvfs(dir)?;
        Ok(Self {
            largest_reserve: space.f_blocks.saturating_sub(space.f_bfree) * space.f_frsize,
            ..Self::new(dir)
        })
    }

    /// Accounts for a write or, with 0, for a new file. If space is short, it waits for that of deleted subvolumes.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if less than the reserve would be left.
    pub fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        let cost = bytes.saturating_add(OVERHEAD);
        if cost > self.credit {
            let (mut free, reserve) = self.free()?;
            if cost > free && !self.is_full && wait_for_space(self.dir, CLEANING).is_ok() {
                free = self.free()?.0;
                self.is_full = cost > free;
            }
            if cost > free {
                return Err(does_not_fit(reserve));
            }
            self.credit = (free / 2).min(RECHECK).max(cost);
        }
        self.credit -= cost;
        Ok(())
    }

    /// Checks the space that is left by a writer which cannot call [`reserve`](Self::reserve), such as another program.
    /// Flushes nothing, so it is quick enough for polling.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if the reserve is reached; others if the file system is not Btrfs.
    pub fn check(&self) -> io::Result<()> {
        let fsid = filesystem_info(self.dir).map_err(io::Error::other)?.fsid;
        // Read first: data that reaches the disk meanwhile is then counted twice, and never missed.
        let mut unflushed = 0;
        for counter in ["bytes_may_use", "bytes_reserved"] {
            let file = format!("/sys/fs/btrfs/{fsid}/allocation/data/{counter}");
            let text = bounded_read::read_to_string(file, Limit::KERNEL).unwrap_or_default();
            unflushed += text.trim().parse::<u64>().unwrap_or(0);
        }
        match self.free_on_disk()? {
            (free, reserve) if free <= unflushed => Err(does_not_fit(reserve)),
            _ => Ok(()),
        }
    }

    /// The bytes that may be written, and those that must stay free.
    fn free(&self) -> io::Result<(u64, u64)> {
        syncfs(self.dir)?;
        self.free_on_disk()
    }

    /// Like [`free`](Self::free), but Btrfs counts data only when it is on disk.
    fn free_on_disk(&self) -> io::Result<(u64, u64)> {
        let space = fstatvfs(self.dir)?;
        let share = space.f_blocks * space.f_frsize / 20;
        let reserve = share
            .clamp(*RESERVE.start(), *RESERVE.end())
            .min(self.largest_reserve);
        Ok((
            (space.f_bavail * space.f_frsize).saturating_sub(reserve),
            reserve,
        ))
    }
}

fn does_not_fit(reserve: u64) -> io::Error {
    let text = format!(
        "it does not fit into the store, of which {} MiB must stay free; free some space or grow the store",
        reserve >> 20
    );
    io::Error::new(io::ErrorKind::StorageFull, text)
}
