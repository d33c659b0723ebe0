//! Optional parts of a v09 superblock, added in DRBD 9.2.20 and 9.3.4 or later.

use bitflags::bitflags;

use crate::units::Uuid;

bitflags! {
    /// The fields that the superblock's last writer kept valid (`DRBD_MDFF_*`, drbd.h).
    ///
    /// Unknown bits are cleared, so that the driver distrusts what this crate cannot maintain.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub struct Features: u64 {
        /// [`PeerFlags::DIVERGENCE_BITMAP`](crate::PeerFlags::DIVERGENCE_BITMAP).
        const DIVERGENCE_BITMAP = 1 << 0;
        /// [`PeerFlags::BITMAP_AUTHORITATIVE`](crate::PeerFlags::BITMAP_AUTHORITATIVE).
        const BITMAP_AUTHORITATIVE = 1 << 1;
        /// The [`Bookmark`] of changed-block tracking (DRBD 9.3.5).
        const CBT = 1 << 2;
    }
}

bitflags! {
    /// The state of changed-block tracking (`CBT_BOOKMARK_*`, drbd.h). Unknown bits are kept.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct BookmarkFlags: u32 {
        /// Tracking has been started.
        const IN_USE = 1 << 0;
        /// The tracked blocks cannot be trusted.
        const INVALID = 1 << 1;
        /// No tracked write is only in memory.
        const FLUSHED = 1 << 2;
        const _ = !0;
    }
}

/// The starting point of changed-block tracking, which backup software uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(alias = "cbt_bookmark_on_disk_9")]
#[non_exhaustive]
pub struct Bookmark {
    /// Its identifier.
    pub id: u64,
    /// The data generation when tracking started.
    pub bitmap_uuid: Option<Uuid>,
    /// The position in the write stream when tracking started.
    pub bitmap_dagtag: u64,
    /// When tracking started, in Unix time.
    pub since: i64,
    /// The state of tracking.
    pub flags: BookmarkFlags,
    /// The bitmap slot with the changed blocks.
    pub bitmap_index: Option<u32>,
}

impl Bookmark {
    /// Whether tracking has been started. Otherwise the other fields mean nothing.
    pub fn is_in_use(&self) -> bool {
        self.flags.contains(BookmarkFlags::IN_USE)
    }
}
