//! The values of a file's owner, time stamps and flags.

use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// The `FS_*_FL` of linux/fs.h that Btrfs has, with the letters of `chattr`.
const LETTERS: [(u32, char); 9] = [
    (0x0000_0004, 'c'),
    (0x0000_0008, 'S'),
    (0x0000_0010, 'i'),
    (0x0000_0020, 'a'),
    (0x0000_0040, 'd'),
    (0x0000_0080, 'A'),
    (0x0000_0400, 'm'),
    (0x0001_0000, 'D'),
    (0x0080_0000, 'C'),
];

/// Immutable and append-only.
const LOCKS: u32 = 0x30;

/// Compressed, not compressed, and no copy-on-write.
const STORAGE_HINTS: u32 = 0x0080_0404;

/// A numeric user and group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// The user ID.
    pub user: u32,
    /// The group ID.
    pub group: u32,
}

/// A time stamp of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Time {
    /// Since 1970; negative before.
    pub seconds: i64,
    /// After that second.
    pub nanoseconds: i32,
}

impl Time {
    /// The last access and the last modification.
    pub(crate) fn of(metadata: &Metadata) -> (Self, Self) {
        let time = |seconds, nanoseconds: i64| Self {
            seconds,
            nanoseconds: nanoseconds.try_into().unwrap_or_default(),
        };
        (
            time(metadata.atime(), metadata.atime_nsec()),
            time(metadata.mtime(), metadata.mtime_nsec()),
        )
    }
}

/// The inode flags that a user can set on Btrfs. They print as the letters of `chattr`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u32);

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// `chattr +C`: no copy-on-write.
    pub const NO_COW: Self = Self(0x0080_0000);

    /// From the `FS_*_FL` bits of linux/fs.h. Other bits are dropped.
    #[must_use]
    pub fn from_bits(bits: u32) -> Self {
        Self(LETTERS.iter().fold(0, |all, (bit, _)| all | (bits & bit)))
    }

    /// The `FS_*_FL` bits.
    #[must_use]
    pub fn bits(self) -> u32 {
        self.0
    }

    /// Whether it has all of `other`.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether all of them only say how Btrfs stores the data.
    pub(crate) fn are_storage_hints(self) -> bool {
        self.0 & !STORAGE_HINTS == 0
    }

    /// Without immutable and append-only, which forbid changes.
    #[must_use]
    pub fn unlocked(self) -> Self {
        Self(self.0 & !LOCKS)
    }
}

impl fmt::Display for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut set = LETTERS.iter().filter(|(bit, _)| self.0 & bit != 0);
        set.try_for_each(|(_, letter)| write!(f, "{letter}"))
    }
}
