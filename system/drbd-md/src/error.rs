//! Errors: what failed, on which device, at which byte.

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use crate::signature::Signature;

/// Result with this crate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation: what was tried, on which device, at which position, and
/// why it failed. It converts into [`io::Error`].
pub struct Error(Box<Inner>);

#[derive(Debug)]
struct Inner {
    op: &'static str,
    device: PathBuf,
    /// The device's path as text.
    target: String,
    offset: Option<u64>,
    cause: Cause,
    may_have_taken_effect: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    #[error(transparent)]
    Os(io::Error),
    #[error("not a block device or regular file")]
    NotADevice,
    #[error("in use (mounted, attached to DRBD, or held by another program)")]
    InUse(#[source] io::Error),
    #[error("read-only")]
    ReadOnly(#[source] io::Error),
    #[error("too small: {size} bytes, at least {needed} are needed")]
    TooSmall { size: u64, needed: u64 },
    #[error("too large: {size} bytes, at most {limit} can be described")]
    TooLarge { size: u64, limit: u64 },
    #[error("no DRBD metadata")]
    NoMetadata,
    #[error("would overwrite {}; {}", list(found), leave(named))]
    Occupied {
        found: Vec<Signature>,
        named: Vec<String>,
    },
    #[error("{named} was named for overwriting, but found: {}", list(found))]
    NotThere {
        named: String,
        found: Vec<Signature>,
    },
    #[error("{0}")]
    Corrupt(String),
    /// An earlier call was interrupted.
    #[error("{0}")]
    Interrupted(&'static str),
    /// The state of the metadata forbids the operation.
    #[error("{0}")]
    State(String),
    #[error("{0}")]
    Unsupported(String),
    #[error("{0}")]
    InvalidOption(String),
    #[error("read back something else than the {wrote} bytes written")]
    Verify { wrote: usize },
}

fn list(found: &[Signature]) -> String {
    match found {
        [] => "nothing".to_owned(),
        found => found
            .iter()
            .map(Signature::to_string)
            .collect::<Vec<_>>()
            .join(", "),
    }
}

/// What may be overwritten, and how to allow it.
fn leave(named: &[String]) -> String {
    match named {
        [] => "name it to overwrite it".to_owned(),
        named => format!("only {} named for overwriting", named.join(", ")),
    }
}

/// What a caller may branch on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The path does not exist.
    NotFound,
    /// The caller may not open the device.
    PermissionDenied,
    /// The path is neither a block device nor a regular file.
    NotADevice,
    /// The device is in use: mounted, attached to DRBD, part of a volume group,
    /// …
    InUse,
    /// The device, or the medium, cannot be written.
    ReadOnly,
    /// The device cannot hold the metadata.
    TooSmall,
    /// The device is larger than the format can describe.
    TooLarge,
    /// There is no DRBD metadata at the expected position.
    NoMetadata,
    /// The device has a signature that the caller did not allow to be
    /// overwritten.
    WouldOverwrite,
    /// The caller allowed a signature to be overwritten that is not on the
    /// device.
    NotThere,
    /// The metadata or the activity log is inconsistent.
    Corrupt,
    /// An earlier call was interrupted and must be repeated before anything
    /// else.
    Interrupted,
    /// The metadata is in a state that forbids the operation, e.g. because the
    /// log was not applied.
    WrongState,
    /// This version of the library cannot do it for this format, or lacks a system library.
    Unsupported,
    /// An option has a value outside the limits of the format.
    InvalidOption,
    /// The data read back differs from the written data.
    VerifyFailed,
    /// Any other error of the operating system.
    Io,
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
    pub(crate) fn new(op: &'static str, device: &Path, offset: Option<u64>, cause: Cause) -> Self {
        Error(Box::new(Inner {
            op,
            device: device.to_owned(),
            target: device.display().to_string(),
            offset,
            cause,
            may_have_taken_effect: false,
        }))
    }

    /// Records whether the call had already written to the device.
    pub(crate) fn after_write_if(mut self, has_written: bool) -> Self {
        self.0.may_have_taken_effect = has_written;
        self
    }

    pub(crate) fn os(op: &'static str, device: &Path, offset: Option<u64>, e: io::Error) -> Self {
        Self::new(op, device, offset, Cause::Os(e))
    }

    /// Returns what kind of failure this is.
    pub fn kind(&self) -> ErrorKind {
        match &self.0.cause {
            Cause::Os(e) => match e.kind() {
                io::ErrorKind::NotFound => ErrorKind::NotFound,
                io::ErrorKind::PermissionDenied => ErrorKind::PermissionDenied,
                _ => ErrorKind::Io,
            },
            Cause::NotADevice => ErrorKind::NotADevice,
            Cause::InUse(_) => ErrorKind::InUse,
            Cause::ReadOnly(_) => ErrorKind::ReadOnly,
            Cause::TooSmall { .. } => ErrorKind::TooSmall,
            Cause::TooLarge { .. } => ErrorKind::TooLarge,
            Cause::NoMetadata => ErrorKind::NoMetadata,
            Cause::Occupied { .. } => ErrorKind::WouldOverwrite,
            Cause::NotThere { .. } => ErrorKind::NotThere,
            Cause::Corrupt(_) => ErrorKind::Corrupt,
            Cause::Interrupted(_) => ErrorKind::Interrupted,
            Cause::State(_) => ErrorKind::WrongState,
            Cause::Unsupported(_) => ErrorKind::Unsupported,
            Cause::InvalidOption(_) => ErrorKind::InvalidOption,
            Cause::Verify { .. } => ErrorKind::VerifyFailed,
        }
    }

    /// Returns the call that failed, such as `read metadata of`.
    pub fn operation(&self) -> &str {
        self.0.op
    }

    /// Returns [`device`](Self::device) as text.
    pub fn target(&self) -> &str {
        &self.0.target
    }

    /// Returns whether the call had begun to write. If so, read the metadata before you decide what
    /// to do. False for refusals, bad input and queries.
    pub fn may_have_taken_effect(&self) -> bool {
        self.0.may_have_taken_effect
    }

    /// Returns the device or file the operation was about.
    pub fn device(&self) -> &Path {
        &self.0.device
    }

    /// Returns the byte offset on the device, where the failure has one.
    pub fn offset(&self) -> Option<u64> {
        self.0.offset
    }

    /// Returns the errno, where the operating system gave one.
    pub fn raw_os_error(&self) -> Option<i32> {
        self.io().and_then(io::Error::raw_os_error)
    }

    /// Returns the signatures found on the device, if they are the reason.
    pub fn found(&self) -> &[Signature] {
        match &self.0.cause {
            Cause::Occupied { found, .. } | Cause::NotThere { found, .. } => found,
            _ => &[],
        }
    }

    fn io(&self) -> Option<&io::Error> {
        match &self.0.cause {
            Cause::Os(e) | Cause::InUse(e) | Cause::ReadOnly(e) => Some(e),
            _ => None,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner {
            op,
            target,
            offset,
            cause,
            ..
        } = &*self.0;
        write!(f, "{op} {target}")?;
        if let Some(at) = offset {
            write!(f, " at byte {at}")?;
        }
        write!(f, ": {cause}")
    }
}

/// The system's error, if the message does not contain it already.
impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.cause.source()
    }
}

/// Keeps the original, for [`io::Error::get_ref`] and `io::Error::downcast`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::NotFound | ErrorKind::NoMetadata | ErrorKind::NotThere => {
                io::ErrorKind::NotFound
            }
            ErrorKind::PermissionDenied => io::ErrorKind::PermissionDenied,
            ErrorKind::NotADevice
            | ErrorKind::TooSmall
            | ErrorKind::TooLarge
            | ErrorKind::InvalidOption => io::ErrorKind::InvalidInput,
            ErrorKind::InUse => io::ErrorKind::ResourceBusy,
            ErrorKind::ReadOnly => io::ErrorKind::ReadOnlyFilesystem,
            ErrorKind::WouldOverwrite => io::ErrorKind::AlreadyExists,
            ErrorKind::Corrupt | ErrorKind::VerifyFailed => io::ErrorKind::InvalidData,
            ErrorKind::Unsupported => io::ErrorKind::Unsupported,
            // Not `Interrupted`, which loops over `io::Error` retry.
            ErrorKind::Interrupted | ErrorKind::WrongState | ErrorKind::Io => {
                error.io().map_or(io::ErrorKind::Other, io::Error::kind)
            }
        };
        Self::new(kind, error)
    }
}
