//! Errors of engines.

use std::fmt;

/// The result of this crate's calls.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed request: the request, its receiver, and the reason.
///
/// [`kind`](Self::kind) is for programs, `Display` for people.
#[derive(Clone, thiserror::Error)]
#[error("{}: {}", .0.object, .0.why)]
pub struct Error(Box<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    kind: ErrorKind,
    object: String,
    why: String,
}

/// The category of an [`Error`](struct@Error).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A comparison failed: the record has changed since it was read, or the
    /// lease has expired. Nothing was changed.
    Lost,
    /// No answer in time. The request may have been carried out, or may be
    /// later.
    Silent,
    /// The configuration is invalid.
    Config,
    /// This etcd cluster is not safe to use, for one of these reasons:
    ///
    /// - It has fewer than three voting members, and a single witness was not
    ///   accepted.
    /// - Another machine writes the resource's keys under this node's name.
    /// - Its cluster ID differs from the one seen before: etcd was rebuilt, or
    ///   an endpoint belongs to another cluster.
    /// - It was restored from a backup, so its revisions went back and its
    ///   record may name a node with old data.
    Unfit,
    /// The engine refuses access to this node.
    Denied,
    /// The engine has no space, or cannot write.
    Full,
    /// An answer or a record that this version cannot read.
    Malformed,
}

/// Prints one line, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return fmt::Debug::fmt(&self.0, f);
        }
        write!(f, "{self} [{:?}]", self.kind())
    }
}

impl Error {
    /// Creates a failure of this kind for `object`.
    pub fn new(kind: ErrorKind, object: impl Into<String>, why: impl Into<String>) -> Self {
        let (object, why) = (object.into(), why.into());
        Error(Box::new(Inner { kind, object, why }))
    }

    #[cfg(feature = "etcd")]
    pub(crate) fn with_note(mut self, note: &str) -> Self {
        self.0.why = format!("{}; {note}", self.0.why);
        self
    }

    /// The category of this error, on which a program can branch.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }
}
