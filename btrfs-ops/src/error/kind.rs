//! The kinds of errors.

/// What a caller may branch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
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
    /// The deadline passed; see [`Error::may_have_taken_effect`](super::Error::may_have_taken_effect).
    TimedOut,
    /// The kernel's answer is invalid.
    Malformed,
    /// Anything else; see [`Error::raw_os_error`](super::Error::raw_os_error).
    Other,
}
