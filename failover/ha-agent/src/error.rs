//! The crate's error type.

use std::fmt::Display;
use std::io;

/// The crate's result type.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why the agent could not start or continue. `Display` names the object and all causes.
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
    /// The placement or drbd.conf does not allow automatic failover.
    Config,
    /// Another agent is running on this node.
    AlreadyRunning,
    /// etcd is unreachable or unusable.
    Etcd,
    /// A call of `ha-failover` failed.
    Cluster(ha_failover::ErrorKind),
    /// A file, socket or thread could not be created or used.
    System,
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

    pub(crate) fn config(message: impl Display) -> Self {
        Error::new(ErrorKind::Config, message)
    }

    pub(crate) fn io(object: impl Display, cause: io::Error) -> Self {
        Error::new(ErrorKind::System, cause).context(object)
    }

    pub(crate) fn context(self, object: impl Display) -> Self {
        Error::new(self.kind, format_args!("{object}: {self}"))
    }

    /// Returns the category.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<ha_failover::Error> for Error {
    fn from(error: ha_failover::Error) -> Self {
        Error::new(ErrorKind::Cluster(error.kind()), error.chain())
    }
}

impl From<ha_arbiter::Error> for Error {
    fn from(error: ha_arbiter::Error) -> Self {
        match error.kind() {
            ha_arbiter::ErrorKind::Config => Error::config(error),
            _ => Error::new(ErrorKind::Etcd, error),
        }
    }
}

impl From<node_ops::Error> for Error {
    fn from(error: node_ops::Error) -> Self {
        Error::new(ErrorKind::System, error)
    }
}
