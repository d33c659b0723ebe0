//! The error type.

use std::error::Error as StdError;
use std::path::Path;
use std::{fmt, io};

use node_ops::shown;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

type Cause = Box<dyn StdError + Send + Sync>;

/// A failed operation. `{}` prints the outermost message, `{:#}` appends its causes.
pub struct Error(Box<Inner>);

#[derive(Debug)]
struct Inner {
    kind: ErrorKind,
    message: Cause,
    source: Option<Cause>,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The repository directory does not exist.
    NoRepository,
    /// The directory exists but does not have the layout of a repository.
    NotRepository,
    /// No snapshot or stream file matches the request.
    NoSnapshot,
    /// The lxcpath does not exist.
    NoLxcPath,
    /// The lxcpath has no matching container.
    NoContainer,
    /// The target does not exist, so pruning cannot protect the last common snapshot.
    NoTarget,
    /// The target held backups before, and is now missing or empty.
    TargetGone,
    /// The target is on a file system of `/etc/fstab` that is not mounted.
    NotMounted,
    /// A directory is not on Btrfs, or a root file system is not a subvolume.
    NotBtrfs,
    /// The container or snapshot to be created exists already.
    AlreadyExists,
    /// Another process is freezing containers or restoring the same container.
    Busy,
    /// A snapshot, stream or state file is unreadable or incomplete.
    Damaged,
    /// The target holds different data under the snapshot's name.
    Diverged,
    /// A newer release wrote the snapshot.
    UnsupportedFormat,
    /// An argument is not valid for the operation.
    InvalidInput,
    /// The command of a remote target failed or gave an invalid reply.
    Remote,
    /// The command of a remote target made no progress within its deadline.
    Stalled,
    /// The command of a restore test failed in the container.
    TestFailed,
    /// A Btrfs operation failed.
    Btrfs,
    /// A liblxc call failed.
    Lxc,
    /// Another system call failed.
    Io,
    /// The remote host runs a release up to 0.2.1, which cannot serve its backups.
    RemoteTooOld,
    /// The target holds the backups of another store.
    OtherStore,
}

/// One line, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return fmt::Debug::fmt(&self.0, f);
        }
        write!(f, "{self}")?;
        let source = std::error::Error::source(self);
        for cause in std::iter::successors(source, |&cause| cause.source()) {
            write!(f, ": {cause}")?;
        }
        write!(f, " [{:?}]", self.kind())
    }
}

impl Error {
    /// Returns the category. If several containers failed, it is that of the first failure.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// After a stall, further requests would each wait for the whole deadline again.
    pub(crate) fn is_stall(&self) -> bool {
        self.kind() == ErrorKind::Stalled
    }

    pub(crate) fn is_path_too_long(&self) -> bool {
        self.raw_os_error() == Some(nix::errno::Errno::ENAMETOOLONG as i32)
    }

    /// Whether a file system or a quota was full, or would have become so.
    #[must_use]
    pub fn is_lack_of_space(&self) -> bool {
        self.causes().any(|cause| {
            cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::StorageFull)
                || cause.downcast_ref().map(btrfs_ops::Error::kind)
                    == Some(btrfs_ops::ErrorKind::NoSpace)
        })
    }

    /// Returns the error number of the system call that has failed, if one has.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        self.causes().find_map(|cause| {
            let of_btrfs = cause
                .downcast_ref()
                .and_then(btrfs_ops::Error::raw_os_error);
            let of_file = cause
                .downcast_ref()
                .and_then(confined_fs::Error::raw_os_error);
            (of_btrfs.or(of_file)).or(cause.downcast_ref().and_then(io::Error::raw_os_error))
        })
    }

    /// The chain of causes, in which each of our own errors is replaced by what it wraps.
    fn causes(&self) -> impl Iterator<Item = &(dyn StdError + 'static)> {
        let chain = std::iter::successors(Some(self as &dyn StdError), |&error| error.source());
        chain.map(|cause| match cause.downcast_ref::<Self>() {
            Some(own) => &*own.0.message,
            None => cause,
        })
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<Cause>) -> Self {
        Self(Box::new(Inner {
            kind,
            message: message.into(),
            source: None,
        }))
    }

    pub(crate) fn caused_by(mut self, source: impl Into<Cause>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    pub(crate) fn context(self, message: impl fmt::Display) -> Self {
        Self::new(self.kind(), message.to_string()).caused_by(self)
    }

    /// Combines the failures of a run that achieved nothing. Succeeds if there are none.
    pub(crate) fn combine(failures: &mut Vec<Self>) -> Result<()> {
        match &failures[..] {
            [first, _, ..] => Err(Self::new(first.kind(), Self::lines(failures).join("\n"))),
            _ => failures.pop().map_or(Ok(()), Err),
        }
    }

    pub(crate) fn lines(failures: &[Self]) -> Vec<String> {
        failures.iter().map(|error| format!("{error:#}")).collect()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.message)?;
        if f.alternate() {
            for cause in std::iter::successors(self.source(), |&cause| cause.source()) {
                write!(f, ": {cause}")?;
            }
        }
        Ok(())
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match &self.0.source {
            Some(source) => Some(source.as_ref()),
            None => self.0.message.source(),
        }
    }
}

impl From<btrfs_ops::Error> for Error {
    fn from(error: btrfs_ops::Error) -> Self {
        Self::new(ErrorKind::Btrfs, error)
    }
}

impl From<lxc_rs::Error> for Error {
    fn from(error: lxc_rs::Error) -> Self {
        Self::new(ErrorKind::Lxc, error)
    }
}

impl From<node_ops::Error> for Error {
    fn from(error: node_ops::Error) -> Self {
        Self::new(ErrorKind::Io, error)
    }
}

impl From<confined_fs::Error> for Error {
    fn from(error: confined_fs::Error) -> Self {
        Self::new(ErrorKind::Io, error)
    }
}

impl From<ha_container::Error> for Error {
    fn from(error: ha_container::Error) -> Self {
        match error {
            ha_container::Error::Btrfs(error) => error.into(),
            ha_container::Error::Lxc(error) => error.into(),
            other => Self::new(ErrorKind::Io, other),
        }
    }
}

/// Names the file in an I/O error.
pub(crate) trait At<T> {
    fn at(self, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> At<T> for Result<T, E> {
    fn at(self, path: &Path) -> Result<T> {
        self.map_err(|error| {
            Error::new(ErrorKind::Io, shown(path).to_string()).caused_by(error.into())
        })
    }
}

/// Adds an outer message to an error and keeps its kind.
pub(crate) trait Context<T> {
    fn context(self, message: impl fmt::Display) -> Result<T>;
}

impl<T, E: Into<Error>> Context<T> for Result<T, E> {
    fn context(self, message: impl fmt::Display) -> Result<T> {
        self.map_err(|error| error.into().context(message))
    }
}

/// Builds an [`Error`] from a kind and a format string.
macro_rules! error {
    ($kind:ident, $($message:tt)+) => {
        $crate::error::Error::new($crate::error::ErrorKind::$kind, format!($($message)+))
    };
}

/// Returns such an error unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($error:tt)+) => {
        if !$condition {
            return Err($crate::error::error!($($error)+));
        }
    };
}

pub(crate) use {ensure, error};
