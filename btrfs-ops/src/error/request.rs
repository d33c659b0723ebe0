//! What an errno means for each request.

use nix::errno::Errno;

use super::kind::ErrorKind;

pub(super) fn general_kind(errno: Errno) -> ErrorKind {
    match errno {
        Errno::ENOENT | Errno::ESTALE => ErrorKind::NotFound,
        Errno::EEXIST => ErrorKind::AlreadyExists,
        Errno::EPERM | Errno::EACCES => ErrorKind::Permission,
        Errno::EROFS => ErrorKind::ReadOnly,
        Errno::ENOTEMPTY => ErrorKind::NotEmpty,
        Errno::EXDEV => ErrorKind::OtherFileSystem,
        Errno::ETXTBSY | Errno::EBUSY => ErrorKind::Busy,
        Errno::EPIPE | Errno::ECANCELED => ErrorKind::Cancelled,
        Errno::ENOSPC | Errno::EDQUOT => ErrorKind::NoSpace,
        Errno::EIO | Errno::EUCLEAN => ErrorKind::Device,
        Errno::ENAMETOOLONG => ErrorKind::InvalidName,
        Errno::ENOTTY | Errno::EOPNOTSUPP => ErrorKind::Unsupported,
        _ => ErrorKind::Other,
    }
}

/// The requests of this crate, for the meaning of an errno.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Create,
    Snapshot,
    Delete,
    Info,
    GetFlags,
    SetFlags,
    List,
    Sync,
    WaitCleaned,
    FilesystemInfo,
    DeviceStats,
    Space,
    Label,
    Resize,
    Send,
    SetReceived,
    DefaultSubvolume,
    ResolveBlock,
    Scrub,
    Balance,
    Quota,
    Open,
}

impl Request {
    pub(crate) fn op(self) -> &'static str {
        match self {
            Self::Create => "create subvolume",
            Self::Snapshot => "snapshot",
            Self::Delete => "delete subvolume",
            Self::Info => "subvolume info",
            Self::GetFlags => "read subvolume flags",
            Self::SetFlags => "set subvolume flags",
            Self::List => "list subvolumes",
            Self::Sync => "sync",
            Self::WaitCleaned => "wait until cleaned",
            Self::FilesystemInfo => "file system info",
            Self::DeviceStats => "device statistics",
            Self::Space => "space info",
            Self::Label => "file system label",
            Self::Resize => "resize",
            Self::Send => "send",
            Self::SetReceived => "set received uuid",
            Self::DefaultSubvolume => "default subvolume",
            Self::ResolveBlock => "resolve block",
            Self::Scrub => "scrub",
            Self::Balance => "balance",
            Self::Quota => "quota",
            Self::Open => "open subvolume",
        }
    }

    /// The meaning of this errno for this request, as observed.
    pub(super) fn explain(self, errno: Errno) -> (ErrorKind, Option<&'static str>) {
        use ErrorKind as K;
        let (kind, text) = match (self, errno) {
            (Self::Snapshot, Errno::EINVAL) => (K::NotSubvolume, "the source is not a subvolume"),
            (Self::Snapshot, Errno::EPERM) => (K::Permission, "the source belongs to another user"),
            (Self::Snapshot, Errno::EXDEV) => (
                K::OtherFileSystem,
                "source and destination are on different file systems",
            ),
            (Self::Snapshot, Errno::ETXTBSY) => (K::Busy, "the source has an active swap file"),
            (Self::Create | Self::Snapshot, Errno::EROFS) => (
                K::ReadOnly,
                "the directory is in a read-only subvolume or file system",
            ),
            (Self::Delete, Errno::EINVAL) => (
                K::NotSubvolume,
                "not a subvolume, or the top level, which cannot be deleted",
            ),
            (Self::Delete, Errno::ENOTEMPTY) => (
                K::NotEmpty,
                "subvolumes are nested in it; delete those first",
            ),
            (Self::Delete, Errno::EPERM) => (
                K::Permission,
                "not permitted: it is the default subvolume, is being sent, has an active swap \
                 file, or CAP_SYS_ADMIN (or mount option user_subvol_rm_allowed) is missing",
            ),
            (Self::Delete, Errno::EROFS) => (
                K::ReadOnly,
                "it, its directory or the file system is read-only",
            ),
            (Self::GetFlags | Self::SetFlags, Errno::EINVAL) => {
                (K::NotSubvolume, "not the root directory of a subvolume")
            }
            (Self::SetFlags, Errno::EPERM) => (
                K::Permission,
                "not permitted: another user's, or it is being sent",
            ),
            (Self::SetFlags, Errno::EROFS) => (K::ReadOnly, "the file system is read-only"),
            (Self::Info, Errno::ENOTTY) => (
                K::NotSubvolume,
                "an empty directory where a nested subvolume was when the snapshot was taken, \
                 or a kernel before 4.18",
            ),
            (Self::Info, Errno::ENOENT) => (K::NotFound, "the subvolume has been deleted"),
            (Self::Send, Errno::EPERM) => (
                K::Permission,
                "not permitted: the snapshot, its parent or a clone source is not read-only, or \
                 CAP_SYS_ADMIN is missing",
            ),
            (Self::Send, Errno::EPIPE) => (K::Cancelled, "the reader of the stream went away"),
            (Self::Send, Errno::EINTR) => (
                K::Other,
                "the process was stopped or frozen, which ends a send; repeat it",
            ),
            (Self::Send, Errno::EPROTO) => (
                K::Unsupported,
                "this kernel does not have this version of the stream",
            ),
            (Self::Send, Errno::EAGAIN) => (
                K::Busy,
                "a balance is moving what is to be sent, or it is being deduplicated",
            ),
            (Self::Send, Errno::EINVAL | Errno::EOPNOTSUPP) => (
                K::Unsupported,
                "this kernel does not have this version or kind of stream, or does not write into \
                 such a file (not into /dev/null)",
            ),
            (Self::Resize, Errno::EINVAL | Errno::EFBIG) => (
                K::InvalidSize,
                "the size is below 256 MiB or beyond the end of the device",
            ),
            (Self::Resize | Self::Scrub, Errno::ENODEV) => {
                (K::NotFound, "the file system has no such device")
            }
            (Self::Resize, Errno::ENOSPC) => {
                (K::NoSpace, "what is stored does not fit into this size")
            }
            (Self::SetReceived, Errno::EROFS) => (
                K::ReadOnly,
                "it has to be set before the subvolume is made read-only",
            ),
            (Self::DefaultSubvolume, Errno::ENOENT) => (K::NotFound, "no subvolume has this id"),
            (Self::Scrub | Self::Balance, Errno::ENOTCONN) => (K::NotFound, "none is running"),
            (Self::Scrub | Self::Balance, Errno::EINPROGRESS) => (K::Busy, "one is running"),
            (Self::Scrub | Self::Balance, Errno::ECANCELED) => {
                (K::Cancelled, "cancelled or paused by a request")
            }
            (Self::Balance, Errno::ENOSPC) => (
                K::NoSpace,
                "no unallocated space to move block groups to; begin with those least used",
            ),
            (Self::Quota, Errno::ENOTCONN) => (K::NotFound, "quotas are not enabled"),
            (Self::Quota, Errno::EBUSY) => {
                (K::Busy, "the group has members or usage, or a rescan runs")
            }
            (Self::Resize | Self::Scrub | Self::Balance | Self::DefaultSubvolume, Errno::EBUSY) => {
                (
                    K::Busy,
                    "another exclusive operation runs on this file system",
                )
            }
            (
                Self::List
                | Self::Label
                | Self::Resize
                | Self::DefaultSubvolume
                | Self::Scrub
                | Self::Balance
                | Self::Quota,
                Errno::EPERM,
            ) => (K::Permission, "needs CAP_SYS_ADMIN"),
            (Self::Open, Errno::EPERM) => {
                (K::Permission, "needs CAP_SYS_ADMIN and CAP_DAC_READ_SEARCH")
            }
            (Self::Open, Errno::ENOENT | Errno::ESTALE) => {
                (K::NotFound, "no subvolume has this id")
            }
            _ => match explain_any(errno) {
                Some(explained) => explained,
                None => return (general_kind(errno), None),
            },
        };
        (kind, Some(text))
    }
}

/// The meaning of this errno for any request.
pub(super) fn explain_any(errno: Errno) -> Option<(ErrorKind, &'static str)> {
    Some(match errno {
        Errno::EROFS => (ErrorKind::ReadOnly, "read-only"),
        Errno::ENOSPC => (
            ErrorKind::NoSpace,
            "no space left for data or metadata; delete the oldest snapshots and wait until they \
             are cleaned",
        ),
        Errno::EDQUOT => (ErrorKind::NoSpace, "a quota is used up"),
        Errno::EIO => (
            ErrorKind::Device,
            "the device failed, or a checksum is wrong; see the device statistics, and whether \
             the file system is read-only by now",
        ),
        Errno::EUCLEAN => (
            ErrorKind::Device,
            "what the device holds is damaged; see the kernel's log, and `btrfs check`",
        ),
        Errno::ENOTTY => (
            ErrorKind::Unsupported,
            "this kernel does not have the request",
        ),
        _ => return None,
    })
}
