//! Errors: what failed, on which object, and the kernel's answer.

use std::fmt;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;

use nix::errno::Errno;

use crate::descriptor::is_btrfs;

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed request: what was tried, on which object, and the kernel's answer.
///
/// Programs branch on [`kind`](Self::kind). `Display` is for people: one line with what was tried
/// and the kernel's answer. [`source`](std::error::Error::source) is the cause below that; only
/// errors from a caller's reader or writer have one.
pub struct Error(Box<Inner>);

struct Inner {
    kind: ErrorKind,
    op: &'static str,
    target: String,
    cause: Cause,
    note: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    /// errno of a system call.
    #[error(transparent)]
    Os(io::Error),
    /// The errno with an explanation for this request, where its own text is not clear.
    #[error("{meaning}: {error}")]
    Explained {
        meaning: &'static str,
        error: io::Error,
    },
    /// Decided by this crate, without a system call that failed.
    #[error("{0}")]
    Message(String),
    /// A stream ended too early.
    #[error("{0}")]
    EarlyEnd(String),
    /// The subvolume is mounted somewhere.
    #[error("mounted at {}", places(.0))]
    Mounted(Vec<MountedAt>),
}

impl Cause {
    fn os(error: io::Error, meaning: Option<&'static str>) -> Self {
        match meaning {
            Some(meaning) => Self::Explained { meaning, error },
            None => Self::Os(error),
        }
    }
}

/// A mount of a subvolume or of a directory inside it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct MountedAt {
    /// Its path in that mount namespace.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub mount_point: PathBuf,
    /// A process in the mount namespace, for `/proc/PID/root` or `nsenter`.
    pub pid: u32,
    /// True if it is the mount namespace of the calling process.
    pub own_namespace: bool,
}

/// What a caller may branch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The path or descriptor is not on a Btrfs file system.
    NotBtrfs,
    /// On Btrfs, but not the root directory of a subvolume.
    NotSubvolume,
    /// No such path, or no subvolume with this id (`ENOENT`).
    NotFound,
    /// The name is taken (`EEXIST`).
    AlreadyExists,
    /// The name or number is not valid for a subvolume.
    InvalidName,
    /// A capability, ownership or directory permission is missing.
    Permission,
    /// The subvolume, its parent or the whole file system is read-only.
    ReadOnly,
    /// It contains other subvolumes (`ENOTEMPTY`).
    NotEmpty,
    /// The subvolume, or a directory in it, is mounted.
    Mounted,
    /// `/proc`, or a needed file in it, does not exist. This is not about the object itself, and
    /// nothing was done.
    NoProc,
    /// The subvolume was received and has its origin's UUID.
    ReceivedUuidSet,
    /// Source and destination are on different file systems (`EXDEV`).
    OtherFileSystem,
    /// An exclusive operation, an active send or a swap file prevents it.
    Busy,
    /// No space, or a quota is exceeded (`ENOSPC`, `EDQUOT`).
    NoSpace,
    /// The device failed, or its content is damaged (`EIO`, `EUCLEAN`). After a failed write the
    /// whole file system is read-only.
    Device,
    /// A size that a file system or device cannot have.
    InvalidSize,
    /// The caller stopped the operation, or the other end of a stream was closed (`EPIPE`).
    Cancelled,
    /// A send stream with a format error, or with commands that a receiver must not execute.
    BadStream,
    /// The parent of an incremental stream does not exist here.
    MissingParent,
    /// Freezing or thawing the writing processes failed.
    Freeze,
    /// This kernel does not support the request.
    Unsupported,
    /// The deadline passed. The request may still take effect.
    TimedOut,
    /// The kernel's answer is invalid.
    Malformed,
    /// Anything else; see [`Error::raw_os_error`].
    Other,
}

impl Error {
    /// What kind of failure it is.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The errno, if a system call failed.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        match &self.0.cause {
            Cause::Os(error) | Cause::Explained { error, .. } => error.raw_os_error(),
            Cause::Message(_) | Cause::EarlyEnd(_) | Cause::Mounted(_) => None,
        }
    }

    /// Where the subvolume is mounted, for [`ErrorKind::Mounted`].
    #[must_use]
    pub fn mounts(&self) -> &[MountedAt] {
        match &self.0.cause {
            Cause::Mounted(mounts) => mounts,
            _ => &[],
        }
    }

    pub(crate) fn message(
        kind: ErrorKind,
        op: &'static str,
        target: impl Into<String>,
        text: impl Into<String>,
    ) -> Self {
        let cause = Cause::Message(text.into());
        Self(Box::new(Inner {
            kind,
            op,
            target: target.into(),
            cause,
            note: None,
        }))
    }

    pub(crate) fn mounted(op: &'static str, target: String, mounts: Vec<MountedAt>) -> Self {
        let kind = ErrorKind::Mounted;
        Self(Box::new(Inner {
            kind,
            op,
            target,
            cause: Cause::Mounted(mounts),
            note: None,
        }))
    }

    /// The same error with an additional note.
    pub(crate) fn noted(mut self, note: impl Into<String>) -> Self {
        self.0.note = Some(note.into());
        self
    }

    /// The same message as for a stream that ended too early.
    pub(crate) fn early_end(mut self) -> Self {
        if let Cause::Message(text) = self.0.cause {
            self.0.cause = Cause::EarlyEnd(text);
        }
        self
    }

    pub(crate) fn is_early_end(&self) -> bool {
        matches!(self.0.cause, Cause::EarlyEnd(_))
    }

    /// Adds the explanation of an errno that does not depend on the request.
    pub(crate) fn explained(mut self) -> Self {
        self.0.cause = match self.0.cause {
            Cause::Os(error) | Cause::Explained { error, .. } => {
                let errno = error.raw_os_error().map(Errno::from_raw);
                let meaning = errno.and_then(explain_any).map(|(_, text)| text);
                Cause::os(error, meaning)
            }
            other => other,
        };
        self
    }

    /// An errno of an ordinary system call.
    pub(crate) fn os(op: &'static str, target: impl Into<String>, errno: Errno) -> Self {
        Self::with_meaning(op, target.into(), errno, general_kind(errno), None)
    }

    /// An error of a path below a subvolume.
    pub(crate) fn confined(op: &'static str, error: &confined_fs::Error) -> Self {
        let target = error.shown_path();
        match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::EXDEV) => {
                let text = "something is mounted on the way to it";
                Self::message(ErrorKind::Mounted, op, target, text)
            }
            Some(errno) => Self::os(op, target, errno),
            None => Self::message(
                ErrorKind::InvalidName,
                op,
                target,
                "not below its subvolume",
            ),
        }
    }

    /// An `io::Error` of the standard library.
    pub(crate) fn io(op: &'static str, target: impl Into<String>, source: io::Error) -> Self {
        let kind = source
            .raw_os_error()
            .map_or(ErrorKind::Other, |raw| general_kind(Errno::from_raw(raw)));
        Self(Box::new(Inner {
            kind,
            op,
            target: target.into(),
            cause: Cause::Os(source),
            note: None,
        }))
    }

    /// The error of a stream's reader; an error of this crate is returned unchanged.
    pub(crate) fn from_reader(target: impl Into<String>, source: io::Error) -> Self {
        match source.downcast::<Self>() {
            Ok(error) => error,
            Err(source) => Self::io("read stream", target, source),
        }
    }

    /// An errno of a Btrfs ioctl on `fd`. If the errno is ambiguous, checks whether `fd` is on
    /// Btrfs.
    pub(crate) fn ioctl(
        request: Request,
        target: impl Into<String>,
        fd: BorrowedFd<'_>,
        errno: Errno,
    ) -> Self {
        let target = target.into();
        if matches!(errno, Errno::ENOTTY | Errno::EINVAL | Errno::EOPNOTSUPP)
            && is_btrfs(fd) == Some(false)
        {
            let meaning = Some("not on a Btrfs file system");
            let kind = ErrorKind::NotBtrfs;
            return Self::with_meaning(request.op(), target, errno, kind, meaning);
        }
        let (kind, meaning) = request.explain(errno);
        Self::with_meaning(request.op(), target, errno, kind, meaning)
    }

    fn with_meaning(
        op: &'static str,
        target: String,
        errno: Errno,
        kind: ErrorKind,
        meaning: Option<&'static str>,
    ) -> Self {
        let source = io::Error::from_raw_os_error(errno as i32);
        Self(Box::new(Inner {
            kind,
            op,
            target,
            cause: Cause::os(source, meaning),
            note: None,
        }))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner {
            op,
            target,
            cause,
            note,
            ..
        } = &*self.0;
        write!(f, "{op} {target}: {cause}")?;
        note.iter().try_for_each(|note| write!(f, " ({note})"))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("message", &format_args!("{self}"))
            .finish()
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.cause.source()
    }
}

fn places(mounts: &[MountedAt]) -> String {
    let place = |at: &MountedAt| match at.own_namespace {
        true => at.mount_point.display().to_string(),
        false => format!(
            "{} (mount namespace of process {})",
            at.mount_point.display(),
            at.pid
        ),
    };
    mounts.iter().map(place).collect::<Vec<_>>().join(", ")
}

fn general_kind(errno: Errno) -> ErrorKind {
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
    fn explain(self, errno: Errno) -> (ErrorKind, Option<&'static str>) {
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
fn explain_any(errno: Errno) -> Option<(ErrorKind, &'static str)> {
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::error::Error as _;

    #[test]
    fn text_names_request_object_and_cause_once() {
        let plain = Error::os("open", "/srv/x", Errno::ENOENT);
        let text = "open /srv/x: No such file or directory (os error 2)";
        assert_eq!(plain.to_string(), text);
        let explained = Error::os("write", "/srv/x", Errno::EDQUOT).explained();
        let text = "write /srv/x: a quota is used up: Disk quota exceeded (os error 122)";
        assert_eq!(explained.to_string(), text);
        assert_eq!(explained.raw_os_error(), Some(122));
        let at = |path: &str, own_namespace| MountedAt {
            mount_point: path.into(),
            pid: 7,
            own_namespace,
        };
        let mounts = vec![at("/mnt/a", true), at("/mnt/b", false)];
        let mounted = Error::mounted("delete", "/srv/x".to_owned(), mounts).noted("kept");
        assert_eq!(
            mounted.to_string(),
            "delete /srv/x: mounted at /mnt/a, /mnt/b (mount namespace of process 7) (kept)"
        );
        for error in [plain, explained, mounted] {
            assert!(error.source().is_none(), "{error} says its cause twice");
        }
    }

    #[test]
    fn what_lies_below_a_readers_error_is_not_lost() {
        #[derive(Debug, thiserror::Error)]
        #[error("the connection broke")]
        struct Broke(#[source] std::num::ParseIntError);
        let below = "x".parse::<u8>().unwrap_err();
        let error = Error::from_reader("stream", io::Error::other(Broke(below.clone())));
        assert_eq!(
            error.to_string(),
            "read stream stream: the connection broke"
        );
        assert_eq!(error.source().unwrap().to_string(), below.to_string());
    }
}
