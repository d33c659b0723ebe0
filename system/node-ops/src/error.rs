//! Errors: what failed, on which object, and the system's answer.

use std::fmt;
use std::io;
use std::path::Path;

use nix::errno::Errno;

use crate::holder::Holder;
use crate::shown::{shown, shown_lines};

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed request: what was tried, on which object, and the system's answer.
///
/// Programs branch on [`kind`](Self::kind). `Display` is for people: it
/// includes all causes, so there is no separate
/// [`source`](std::error::Error::source). It converts into [`io::Error`].
#[derive(thiserror::Error)]
#[error(transparent)]
pub struct Error(Box<Inner>);

#[derive(Debug, thiserror::Error)]
#[error(
    "{op} {}{}{}{}",
    shown(.target),
    layer(.text.as_ref().map(shown_lines)),
    layer(.cause.as_ref()),
    held_by(.holders)
)]
struct Inner {
    kind: ErrorKind,
    op: &'static str,
    target: String,
    /// An explanation, or the kernel's text for the errno.
    text: Option<String>,
    /// Not named `source`, because the message already includes it.
    cause: Option<io::Error>,
    holders: Vec<Holder>,
    may_have_taken_effect: bool,
}

fn layer(layer: Option<impl fmt::Display>) -> String {
    layer.map_or_else(String::new, |layer| format!(": {layer}"))
}

fn held_by(holders: &[Holder]) -> String {
    let names: Vec<String> = holders.iter().map(Holder::to_string).collect();
    match names[..] {
        [] => String::new(),
        _ => format!("; held by {}", names.join("; ")),
    }
}

/// What a caller may branch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// In use; [`Error::holders`] lists the users, as far as they can be seen.
    Busy,
    /// No such path, link, process or parameter.
    NotFound,
    /// A capability or permission is missing.
    Permission,
    /// Something else is mounted at the target.
    AlreadyMounted,
    /// The name is taken by something else.
    AlreadyExists,
    /// The source of a mount is not the path of a block device.
    NotBlockDevice,
    /// The target is not a directory.
    NotDirectory,
    /// The target directory has entries that the mount would hide.
    NotEmpty,
    /// An invalid argument, refused before anything was done.
    InvalidArgument,
    /// The device does not contain the requested file system.
    WrongFileSystem,
    /// The device already contains a file system or other data.
    HasData,
    /// The device cannot be opened now, e.g. because a DRBD device is
    /// Secondary.
    NotReady,
    /// The kernel has no module of this name.
    ModuleNotFound,
    /// The kernel lacks a necessary feature.
    Unsupported,
    /// The file system or device is read-only.
    ReadOnly,
    /// The deadline passed.
    TimedOut,
    /// A program that was started failed.
    ProgramFailed,
    /// The kernel's answer is invalid.
    Malformed,
    /// Anything else; see [`Error::raw_os_error`].
    Other,
}

/// One line, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return fmt::Debug::fmt(&self.0, f);
        }
        write!(f, "{self} [{:?}]", self.kind())
    }
}

impl Error {
    /// What kind of failure it is.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The call that failed, such as `unmount`.
    #[must_use]
    pub fn operation(&self) -> &str {
        self.0.op
    }

    /// The object of the call, such as a path or the name of a link.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.0.target
    }

    /// Whether some or all of a change may have happened. If so, read the state
    /// before you repeat the call. False for refusals, bad input and queries.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        self.0.may_have_taken_effect
    }

    /// The errno, if a system call failed.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        self.0.cause.as_ref().and_then(io::Error::raw_os_error)
    }

    /// The users of the object, for [`ErrorKind::Busy`]. Empty if none was
    /// found: they have ended meanwhile, or are inside the kernel.
    #[must_use]
    pub fn holders(&self) -> &[Holder] {
        &self.0.holders
    }

    fn new(kind: ErrorKind, op: &'static str, target: String) -> Self {
        let inner = Inner {
            kind,
            op,
            target,
            text: None,
            cause: None,
            holders: Vec::new(),
            may_have_taken_effect: false,
        };
        Self(Box::new(inner))
    }

    /// An error without a failed system call.
    pub(crate) fn message(
        kind: ErrorKind,
        op: &'static str,
        target: impl Into<String>,
        text: impl Into<String>,
    ) -> Self {
        Self::new(kind, op, target.into()).with_text(text)
    }

    pub(crate) fn os(op: &'static str, target: impl Into<String>, errno: Errno) -> Self {
        Self::io(op, target, errno.into())
    }

    pub(crate) fn io(op: &'static str, target: impl Into<String>, source: io::Error) -> Self {
        let mut error = Self::new(kind_of(&source), op, target.into());
        error.0.cause = Some(source);
        error
    }

    /// For calls of the standard library with one path.
    pub(crate) fn path(op: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::io(op, path.display().to_string(), source)
    }

    /// Adds an explanation, or the kernel's text.
    pub(crate) fn with_text(mut self, text: impl Into<String>) -> Self {
        self.0.text = Some(text.into());
        self
    }

    /// Marks an error that came after the call had begun to change something.
    pub(crate) fn after_change(mut self) -> Self {
        self.0.may_have_taken_effect = true;
        self
    }

    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    pub(crate) fn with_holders(mut self, holders: Vec<Holder>) -> Self {
        self.0.holders = holders;
        self
    }
}

/// Keeps the original, for [`io::Error::get_ref`] and `io::Error::downcast`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Busy => io::ErrorKind::ResourceBusy,
            ErrorKind::NotFound | ErrorKind::ModuleNotFound => io::ErrorKind::NotFound,
            ErrorKind::Permission => io::ErrorKind::PermissionDenied,
            ErrorKind::AlreadyMounted | ErrorKind::AlreadyExists | ErrorKind::HasData => {
                io::ErrorKind::AlreadyExists
            }
            ErrorKind::NotDirectory => io::ErrorKind::NotADirectory,
            ErrorKind::NotEmpty => io::ErrorKind::DirectoryNotEmpty,
            ErrorKind::InvalidArgument | ErrorKind::NotBlockDevice => io::ErrorKind::InvalidInput,
            ErrorKind::WrongFileSystem | ErrorKind::Malformed => io::ErrorKind::InvalidData,
            ErrorKind::Unsupported => io::ErrorKind::Unsupported,
            ErrorKind::ReadOnly => io::ErrorKind::ReadOnlyFilesystem,
            ErrorKind::TimedOut => io::ErrorKind::TimedOut,
            ErrorKind::NotReady | ErrorKind::ProgramFailed | ErrorKind::Other => error
                .0
                .cause
                .as_ref()
                .map_or(io::ErrorKind::Other, io::Error::kind),
        };
        Self::new(kind, error)
    }
}

fn kind_of(error: &io::Error) -> ErrorKind {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ENOENT | Errno::ENODEV | Errno::ESRCH | Errno::ENXIO) => ErrorKind::NotFound,
        Some(Errno::EPERM | Errno::EACCES) => ErrorKind::Permission,
        Some(Errno::EBUSY | Errno::ETXTBSY) => ErrorKind::Busy,
        Some(Errno::EEXIST) => ErrorKind::AlreadyExists,
        Some(Errno::ENOTDIR) => ErrorKind::NotDirectory,
        Some(Errno::ENOTEMPTY) => ErrorKind::NotEmpty,
        Some(Errno::ENOTBLK) => ErrorKind::NotBlockDevice,
        Some(Errno::EROFS) => ErrorKind::ReadOnly,
        Some(Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::ENOTTY | Errno::EAFNOSUPPORT) => {
            ErrorKind::Unsupported
        }
        Some(Errno::ETIMEDOUT) => ErrorKind::TimedOut,
        Some(Errno::EMEDIUMTYPE) => ErrorKind::NotReady,
        _ => ErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_prints_operation_object_text_and_errno() {
        let error = Error::os("mount", "/dev/drbd0", Errno::EMEDIUMTYPE).with_text("not now");
        assert_eq!(error.kind(), ErrorKind::NotReady);
        assert_eq!(error.raw_os_error(), Some(libc::EMEDIUMTYPE));
        let text = error.to_string();
        assert!(text.starts_with("mount /dev/drbd0: not now: "), "{text}");
        assert!(text.contains("os error 124"), "{text}");
        assert!(size_of::<Error>() == size_of::<usize>());
    }

    #[test]
    fn a_busy_error_lists_the_holders_at_the_end_of_its_message() {
        let swap = |path: &str| Holder::Swap { path: path.into() };
        let error = Error::message(ErrorKind::Busy, "unmount", "/srv", "in use")
            .with_holders(vec![swap("/srv/a"), swap("/srv/b")]);
        let text = "unmount /srv: in use; held by swap on /srv/a; swap on /srv/b";
        assert_eq!(error.to_string(), text);
        assert!(std::error::Error::source(&error).is_none());
    }
}
