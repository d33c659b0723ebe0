//! The crate's error: what was attempted, on which object, and all causes.

use std::any::Any;
use std::{fmt, io};

/// The error type of this crate.
///
/// `Display` is for display and names the object; [`Error::kind`] is for programs. A cause is in
/// [`std::error::Error::source`], and not repeated in `Display`.
#[derive(thiserror::Error)]
#[error(transparent)]
pub struct Error(Box<Inner>);

/// The message with its causes and remedy, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return fmt::Debug::fmt(&self.0, f);
        }
        f.write_str(&self.chain())?;
        if let Some(remedy) = self.hint() {
            write!(f, "; {}", node_ops::shown_lines(remedy))?;
        }
        write!(f, " [{:?}]", self.kind())
    }
}

#[derive(Debug)]
struct Inner {
    kind: ErrorKind,
    message: String,
    remedy: Option<String>,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
    /// A typed value from a higher layer, such as the report of a failed operation.
    payload: Option<Box<dyn Any + Send + Sync>>,
    /// `message` is the text of `source`, so the chain continues below it.
    transparent: bool,
    hung: bool,
}

impl fmt::Display for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The message may contain names of files and containers.
        write!(f, "{}", node_ops::shown_lines(&self.message))
    }
}

impl std::error::Error for Inner {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        let source = self.source.as_deref()?;
        if self.transparent {
            source.source()
        } else {
            Some(source)
        }
    }
}

/// The category of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The placement file cannot be read or has an error.
    Placement,
    /// The placement file has no such name.
    UnknownResource,
    /// `drbd.conf` cannot be read, parsed, or has no such resource or node.
    DrbdConf,
    /// The state directory (ledger, journal, lock) cannot be used.
    State,
    /// A state file is damaged or in an unknown format.
    Damaged,
    /// Another process works on the same resource on this node.
    Locked,
    /// The caller lacks a privilege.
    Permission,
    /// A fact could not be gathered from the system.
    Observe,
    /// A fence agent could not be run or its answer proves nothing.
    Fence,
    /// An argument is invalid.
    Usage,
    /// Another node cannot be reached, or does not understand the request.
    Peer,
    /// An operation was refused, rolled back, or left unfinished:
    /// [`Report::done`](crate::event::Report::done).
    NotDone,
}

impl Error {
    /// Creates an error.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Error(Box::new(Inner {
            kind,
            message: message.into(),
            remedy: None,
            source: None,
            payload: None,
            transparent: false,
            hung: false,
        }))
    }

    /// Adds a suggested remedy, which [`Error::hint`] returns.
    #[must_use]
    pub fn remedy(mut self, text: impl Into<String>) -> Self {
        self.0.remedy = Some(text.into());
        self
    }

    /// Sets the underlying cause.
    #[must_use]
    pub fn caused_by(
        mut self,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        self.0.source = Some(source.into());
        self.0.transparent = false;
        self
    }

    /// Creates an error caused by `source`. Its kind is [`ErrorKind::Permission`] if `source` says so.
    pub fn io(kind: ErrorKind, message: impl Into<String>, source: io::Error) -> Self {
        let kind = if source.kind() == io::ErrorKind::PermissionDenied {
            ErrorKind::Permission
        } else {
            kind
        };
        Error::new(kind, message).caused_by(source)
    }

    /// An error of `node_ops`, which names the object itself.
    pub fn host(kind: ErrorKind, source: node_ops::Error) -> Self {
        let kind = if source.kind() == node_ops::ErrorKind::Permission {
            ErrorKind::Permission
        } else {
            kind
        };
        let mut error = Error::new(kind, source.to_string()).caused_by(source);
        error.0.transparent = true;
        error
    }

    pub(crate) fn with_payload(mut self, payload: impl Any + Send + Sync) -> Self {
        self.0.payload = Some(Box::new(payload));
        self
    }

    pub(crate) fn payload<T: Any>(&self) -> Option<&T> {
        self.0.payload.as_ref()?.downcast_ref()
    }

    /// Returns the operating system's error number, if a system call caused this error.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        errno(self.0.source.as_deref()?)
    }

    /// A copy, for another resource that it concerns; its causes become text.
    pub fn again(&self) -> Self {
        let inner = &self.0;
        let cause = std::error::Error::source(self).map(|e| chain(e).into());
        Error(Box::new(Inner {
            kind: inner.kind,
            message: inner.message.clone(),
            remedy: inner.remedy.clone(),
            source: cause,
            payload: None,
            transparent: false,
            hung: inner.hung,
        }))
    }

    /// The category of an error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the node's state could not be read because a call did not return by its deadline.
    #[must_use]
    pub fn is_hang(&self) -> bool {
        self.0.hung
    }

    /// Creates the error for a reading that hangs in the kernel.
    pub fn hang(message: String) -> Self {
        let mut error = Error::new(ErrorKind::Observe, message);
        error.0.hung = true;
        error
    }

    /// The suggested remedy, if any.
    #[must_use]
    pub fn hint(&self) -> Option<&str> {
        self.0.remedy.as_deref()
    }

    /// This error and all its causes in one line, outermost first.
    #[must_use]
    pub fn chain(&self) -> String {
        chain(self)
    }
}

/// Keeps the original, for [`io::Error::get_ref`] and `io::Error::downcast`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            _ if error.is_hang() => io::ErrorKind::TimedOut,
            ErrorKind::Placement | ErrorKind::DrbdConf | ErrorKind::Damaged => {
                io::ErrorKind::InvalidData
            }
            ErrorKind::UnknownResource => io::ErrorKind::NotFound,
            ErrorKind::Locked => io::ErrorKind::ResourceBusy,
            ErrorKind::Permission => io::ErrorKind::PermissionDenied,
            ErrorKind::Usage => io::ErrorKind::InvalidInput,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// Joins an error and its causes by `: `, without causes that the error above already quotes. Any
/// of them may contain names that others chose (of processes, containers, files, or in liblxc's
/// log), so the result is escaped as by [`node_ops::shown_lines`].
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let line = cause.to_string();
        if !text.contains(&line) {
            text.push_str(": ");
            text.push_str(&line);
        }
        next = cause.source();
    }
    node_ops::shown_lines(&text).to_string()
}

/// The crate's result.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The first error number in an error's chain of causes.
pub(crate) fn errno(error: &(dyn std::error::Error + 'static)) -> Option<i32> {
    std::iter::successors(Some(error), |&e| e.source()).find_map(|e| {
        let of_io = e.downcast_ref().and_then(io::Error::raw_os_error);
        let of_host = e.downcast_ref().and_then(node_ops::Error::raw_os_error);
        of_io
            .or(of_host)
            .or_else(|| e.downcast_ref().and_then(Error::raw_os_error))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_node_ops_error_keeps_its_errno_and_its_source_does_not_repeat_the_message() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let cause = node_ops::files::open(&dir.path().join("missing/file")).expect_err("no parent");
        let error = Error::host(ErrorKind::State, cause);
        assert_eq!(errno(&error), Some(libc::ENOENT));
        assert_ne!(
            std::error::Error::source(&error).map(ToString::to_string),
            Some(error.to_string())
        );
    }
}
