//! DRBD's metadata on disk: read, create, change, apply the activity log, dump and restore.
//!
//! The functions of `drbdmeta` that a failover needs, as a library. After a node was lost while
//! primary, its disk cannot be attached before its activity log was applied:
//!
//! ```no_run
//! use drbd_md::{Target, activity_log_state, apply_activity_log};
//!
//! let disk = Target::internal("/dev/sdb1");
//! if activity_log_state(&disk)?.attach_refused {
//!     let applied = apply_activity_log(&disk)?;
//!     println!("{} extents marked out of sync", applied.extents.len());
//! }
//! # Ok::<(), drbd_md::Error>(())
//! ```
//!
//! Creates metadata on a blank disk. A disk that is not blank is refused, unless the caller names
//! what may be overwritten:
//!
//! ```no_run
//! use drbd_md::{CreateOptions, Overwrite, Target, create};
//!
//! let disk = Target::internal("/dev/sdb1");
//! let options = CreateOptions::default().overwrite(Overwrite::named("btrfs"));
//! println!("{} left for data", create(&disk, &options)?.usable);
//! # Ok::<(), drbd_md::Error>(())
//! ```
//!
//! Note: the driver does not know that these functions run. Block devices are opened exclusively,
//! which fails while DRBD has them attached. Regular files have no such protection, only a lock
//! between users of this crate.
//!
//! Every change is: read, check, write, flush, read back. Each function documents what a crash
//! leaves: the old state, the new one, or one that is reported and refused until the call is
//! repeated.
//!
//! Not supported: format v07, bitmaps with another size than 4 KiB per bit, logs in persistent
//! memory.

mod activity_log;
mod apply;
mod blkid;
mod change;
#[cfg(test)]
mod crash;
mod create;
mod device;
mod dump;
mod ensure;
mod error;
mod features;
mod journal;
mod layout;
mod placement;
mod probe;
mod resize;
mod signature;
mod slots;
mod superblock;
mod units;

pub use activity_log::LogFormat;
pub use apply::{ActivityLogState, Applied, activity_log_state, apply_activity_log};
pub use change::{
    Generations, Repair, check_repair, convert, forget_peer, invalidate, outdate, repair,
    set_generations, wipe,
};
pub use create::{CreateOptions, Created, InitialBitmap, Overwrite, create};
pub use dump::{Dump, DumpError, dump, dump_to_string};
pub use ensure::{ensure_attachable, ensure_created, ensure_wiped};
pub use error::{Error, ErrorKind, Result};
pub use features::{Bookmark, BookmarkFlags, Features};
pub use placement::{Placement, Target};
pub use probe::{Found, probe, read};
pub use resize::{LastKnown, Moved, internal_usable, move_after_grow, read_before_grow};
pub use signature::Signature;
pub use superblock::{Flags, Format, Peer, PeerFlags, Superblock};
pub use units::{Sectors, Uuid};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
