//! The state of a subvolume.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, SystemTime};

use crate::types::{Generation, SubvolId, Uuid};
use crate::uapi;

/// Whether the content of a subvolume can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
pub enum Access {
    /// No: `BTRFS_SUBVOL_RDONLY` is set.
    ReadOnly,
    /// Yes.
    ReadWrite,
}

impl Access {
    pub(crate) fn from_read_only(read_only: bool) -> Self {
        if read_only {
            Self::ReadOnly
        } else {
            Self::ReadWrite
        }
    }
}

/// State of one subvolume (`struct btrfs_ioctl_get_subvol_info_args`).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct SubvolumeInfo {
    /// Its id.
    pub id: SubvolId,
    /// The subvolume that contains it; `None` for the top level.
    pub parent: Option<SubvolId>,
    /// Inode of the directory in the parent that contains its name.
    pub dir_id: u64,
    /// Its name there, as bytes; empty for the top level.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub name: OsString,
    /// Read-only or not.
    pub access: Access,
    /// Transaction of the last change to its tree, including snapshots of it
    /// and changes of flags.
    pub generation: Generation,
    /// Its own UUID; `None` for an old top level.
    pub uuid: Option<Uuid>,
    /// The subvolume this is a snapshot of.
    pub parent_uuid: Option<Uuid>,
    /// The sender's subvolume that it was received from.
    pub received_uuid: Option<Uuid>,
    /// Transaction of the last change to its content.
    pub ctransid: Generation,
    /// Transaction it was created in.
    pub otransid: Generation,
    /// The sender's `ctransid`, if it was received.
    pub stransid: Option<Generation>,
    /// Transaction in which it was received.
    pub rtransid: Option<Generation>,
    /// When its content changed last.
    pub ctime: Option<SystemTime>,
    /// When it was created.
    pub otime: Option<SystemTime>,
    /// When it was sent, by the sender's clock.
    pub stime: Option<SystemTime>,
    /// When it was received.
    pub rtime: Option<SystemTime>,
}

impl SubvolumeInfo {
    /// Only an id.
    pub(crate) fn blank(id: SubvolId) -> Self {
        Self {
            id,
            parent: None,
            dir_id: 0,
            name: OsString::new(),
            access: Access::ReadWrite,
            generation: Generation(0),
            uuid: None,
            parent_uuid: None,
            received_uuid: None,
            ctransid: Generation(0),
            otransid: Generation(0),
            stransid: None,
            rtransid: None,
            ctime: None,
            otime: None,
            stime: None,
            rtime: None,
        }
    }

    /// Whether its content is unchanged since it was made or received. If
    /// false, it was writable and something was changed. The kernel keeps UUID
    /// and received UUID after a change, but not the generations.
    ///
    /// Also false for a subvolume that was created writable and then filled.
    /// `btrfs receive` sets the received UUID before all data is written, so
    /// later writes look like a change. (The `receive` of this crate writes all
    /// data first.)
    #[must_use]
    pub fn is_as_made(&self) -> bool {
        self.ctransid <= self.otransid.max(self.rtransid.unwrap_or_default())
    }

    /// Whether it has its received UUID only because it is a read-only snapshot
    /// of a subvolume with that UUID. If the original is writable, all these
    /// snapshots have one UUID in send streams, whatever their content.
    #[must_use]
    pub fn inherits_received_uuid(&self) -> bool {
        self.received_uuid.is_some() && self.rtransid.is_some_and(|at| at < self.otransid)
    }

    pub(crate) fn from_args(args: &uapi::SubvolInfoArgs) -> Self {
        let some = |transid: u64| (transid != 0).then_some(Generation(transid));
        let time = |stamp: uapi::Timespec| time(stamp.sec, stamp.nsec);
        Self {
            id: SubvolId::from_kernel(args.treeid),
            parent: (args.parent_id != 0).then_some(SubvolId::from_kernel(args.parent_id)),
            dir_id: args.dirid,
            name: OsString::from_vec(uapi::until_nul(&args.name).to_vec()),
            access: Access::from_read_only(args.flags & uapi::ROOT_SUBVOL_RDONLY != 0),
            generation: Generation(args.generation),
            uuid: Uuid::from_bytes(args.uuid),
            parent_uuid: Uuid::from_bytes(args.parent_uuid),
            received_uuid: Uuid::from_bytes(args.received_uuid),
            ctransid: Generation(args.ctransid),
            otransid: Generation(args.otransid),
            stransid: some(args.stransid),
            rtransid: some(args.rtransid),
            ctime: time(args.ctime),
            otime: time(args.otime),
            stime: time(args.stime),
            rtime: time(args.rtime),
        }
    }
}

/// A time stamp; zero means none.
pub(crate) fn time(sec: u64, nsec: u32) -> Option<SystemTime> {
    if sec == 0 && nsec == 0 {
        return None;
    }
    SystemTime::UNIX_EPOCH.checked_add(Duration::new(sec, nsec.min(999_999_999)))
}
