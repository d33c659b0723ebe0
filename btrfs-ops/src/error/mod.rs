//! Errors: what failed, on which object, and the kernel's answer.

mod kind;
#[cfg(feature = "serde")]
mod record;
mod request;

use std::borrow::Cow;
use std::fmt;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::Arc;

use nix::errno::Errno;

use crate::descriptor::is_btrfs;

pub use kind::ErrorKind;
pub(crate) use request::Request;
use request::{explain_any, general_kind};

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed request: what was tried, on which object, and the kernel's answer.
///
/// Programs branch on [`kind`](Self::kind). `Display` is for people: one line with what was tried
/// and the kernel's answer. [`source`](std::error::Error::source) is the cause below that; only
/// errors from a caller's reader or writer have one.
#[derive(Clone)]
pub struct Error(Box<Inner>);

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    op: Cow<'static, str>,
    target: String,
    cause: Cause,
    note: Option<String>,
    may_have_taken_effect: bool,
}

#[derive(Clone, Debug)]
enum Cause {
    /// errno of a system call.
    Os(Arc<io::Error>),
    /// The errno with an explanation for this request, where its own text is not clear.
    Explained {
        meaning: Cow<'static, str>,
        error: Arc<io::Error>,
    },
    /// Decided by this crate, without a system call that failed.
    Message(String),
    /// A stream ended too early.
    EarlyEnd(String),
    /// The subvolume is mounted somewhere.
    Mounted(Vec<MountedAt>),
}

// Without a derive macro, which would be six of this crate's packages.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Os(error) => error.fmt(f),
            Self::Explained { meaning, error } => write!(f, "{meaning}: {error}"),
            Self::Message(text) | Self::EarlyEnd(text) => f.write_str(text),
            Self::Mounted(mounts) => write!(f, "mounted at {}", places(mounts)),
        }
    }
}

impl Cause {
    fn os(error: Arc<io::Error>, meaning: Option<&'static str>) -> Self {
        match meaning {
            Some(meaning) => Self::Explained {
                meaning: meaning.into(),
                error,
            },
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

impl Error {
    /// An error of your own, for tests of the code that handles these.
    #[must_use]
    pub fn custom(kind: ErrorKind, operation: &'static str, target: &str, message: &str) -> Self {
        Self::message(kind, operation, target, message)
    }

    /// What kind of failure it is.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The call that failed, such as `snapshot`.
    #[must_use]
    pub fn operation(&self) -> &str {
        &self.0.op
    }

    /// The object of the call: a path, or the id of a subvolume.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.0.target
    }

    /// Whether the call may have changed something although it failed, or still may: a step after the first one failed,
    /// the device failed, or the deadline of a deletion passed. If so, read the state before you repeat the call.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        self.0.may_have_taken_effect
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

    fn new(kind: ErrorKind, op: &'static str, target: String, cause: Cause) -> Self {
        Self(Box::new(Inner {
            kind,
            op: op.into(),
            target,
            cause,
            note: None,
            may_have_taken_effect: false,
        }))
    }

    pub(crate) fn message(
        kind: ErrorKind,
        op: &'static str,
        target: impl Into<String>,
        text: impl Into<String>,
    ) -> Self {
        Self::new(kind, op, target.into(), Cause::Message(text.into()))
    }

    pub(crate) fn mounted(op: &'static str, target: String, mounts: Vec<MountedAt>) -> Self {
        Self::new(ErrorKind::Mounted, op, target, Cause::Mounted(mounts))
    }

    /// The same error, of a call that has already changed something.
    pub(crate) fn after_change(self) -> Self {
        self.after_change_if(true)
    }

    pub(crate) fn after_change_if(mut self, changed: bool) -> Self {
        self.0.may_have_taken_effect |= changed;
        self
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
        let kind = match source.raw_os_error() {
            Some(raw) => general_kind(Errno::from_raw(raw)),
            None if source.kind() == io::ErrorKind::StorageFull => ErrorKind::NoSpace,
            None => ErrorKind::Other,
        };
        Self::new(kind, op, target.into(), Cause::Os(Arc::new(source)))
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
        Self::new(kind, op, target, Cause::os(Arc::new(source), meaning))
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

/// One line, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            return write!(f, "{self} [{:?}]", self.0.kind);
        }
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("operation", &self.0.op)
            .field("target", &self.0.target)
            .field("cause", &self.0.cause)
            .field("note", &self.0.note)
            .field("may_have_taken_effect", &self.0.may_have_taken_effect)
            .finish()
    }
}

/// The original error is available from `io::Error::downcast`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        use {ErrorKind as K, io::ErrorKind as Io};
        let kind = match error.kind() {
            K::TimedOut => Io::TimedOut,
            K::Permission => Io::PermissionDenied,
            K::NotFound | K::MissingParent => Io::NotFound,
            K::AlreadyExists => Io::AlreadyExists,
            K::NotBtrfs | K::NotSubvolume | K::InvalidName | K::InvalidSize => Io::InvalidInput,
            K::BadStream | K::Malformed => Io::InvalidData,
            K::Unsupported | K::NoProc => Io::Unsupported,
            K::Busy | K::Mounted => Io::ResourceBusy,
            _ => match &error.0.cause {
                Cause::Os(cause) | Cause::Explained { error: cause, .. } => cause.kind(),
                _ => Io::Other,
            },
        };
        // Callers retry a read after `Interrupted`, but an interrupted send cannot continue.
        let kind = if kind == Io::Interrupted {
            Io::Other
        } else {
            kind
        };
        Self::new(kind, error)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.0.cause {
            Cause::Os(error) => error.source(),
            _ => None,
        }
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::error::Error as _;

    #[test]
    fn an_error_message_names_the_operation_the_path_and_the_cause_once() {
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
    fn an_error_is_one_line_and_converts_to_io_error() {
        let error = Error::os("open", "/srv/x", Errno::EPERM);
        let line = "open /srv/x: Operation not permitted (os error 1) [Permission]";
        assert_eq!(format!("{error:?}"), line);
        assert!(format!("{error:#?}").contains("may_have_taken_effect: false"));
        let late = Error::message(ErrorKind::TimedOut, "delete", "/srv/x", "late").after_change();
        let full = Error::os("write", "/srv/x", Errno::ENOSPC);
        for (error, kind) in [
            (error, io::ErrorKind::PermissionDenied),
            (late, io::ErrorKind::TimedOut),
            (full, io::ErrorKind::StorageFull),
        ] {
            let converted = io::Error::from(error.clone());
            assert_eq!(converted.kind(), kind);
            let back = converted.downcast::<Error>().unwrap();
            assert_eq!(format!("{back:#?}"), format!("{error:#?}"));
        }
    }

    #[test]
    fn a_wrapped_reader_error_keeps_its_source() {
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
