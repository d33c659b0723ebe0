//! The crate's error type.

use std::fmt::Display;
use std::path::Path;

/// The crate's result type.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed query or action. `Display` has the object, all causes and any remedy.
#[derive(thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The category of an [`Error`](struct@Error).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A Pacemaker tool failed, timed out or printed invalid XML.
    Pacemaker,
    /// A runtime file or the state of this node could not be read or written.
    System,
    /// A call of `ha-failover` failed.
    Cluster(ha_failover::ErrorKind),
    /// A required parameter of the resource agent is missing.
    NotConfigured,
    /// The resource is not started on this node.
    NotRunning,
    /// The action was refused or did not complete.
    Failed,
}

/// One line, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl std::fmt::Debug for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if f.alternate() {
            return f
                .debug_struct("Error")
                .field("kind", &self.kind)
                .field("message", &self.message)
                .finish();
        }
        write!(f, "{self} [{:?}]", self.kind())
    }
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Display) -> Self {
        Error {
            kind,
            message: message.to_string(),
        }
    }

    pub(crate) fn failed(message: impl Display) -> Self {
        Error::new(ErrorKind::Failed, message)
    }

    pub(crate) fn system(cause: impl Display) -> Self {
        Error::new(ErrorKind::System, cause)
    }

    pub(crate) fn file(path: &Path, cause: impl Display) -> Self {
        Error::system(format_args!("{}: {cause}", path.display()))
    }

    pub(crate) fn tool(program: &str, cause: impl Display) -> Self {
        Error::new(ErrorKind::Pacemaker, format_args!("{program}: {cause}"))
    }

    /// Returns the category.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<ha_failover::Error> for Error {
    fn from(error: ha_failover::Error) -> Self {
        let remedy = error.hint().map(|how| format!("; {how}"));
        let message = error.chain() + &remedy.unwrap_or_default();
        Error::new(ErrorKind::Cluster(error.kind()), message)
    }
}
