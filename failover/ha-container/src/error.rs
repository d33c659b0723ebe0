//! The error type.

use std::io;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation. It names the file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call on a container's files failed.
    #[error(transparent)]
    Files(#[from] confined_fs::Error),
    /// A call on a subvolume failed.
    #[error(transparent)]
    Btrfs(#[from] btrfs_ops::Error),
    /// A configuration cannot be read.
    #[error(transparent)]
    Lxc(#[from] lxc_rs::Error),
    /// The mount table cannot be read.
    #[error(transparent)]
    Host(#[from] node_ops::Error),
    /// Another error, such as a damaged archive.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// The errno, if the kernel reported the error.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        match self {
            Self::Files(error) => error.raw_os_error(),
            Self::Btrfs(error) => error.raw_os_error(),
            Self::Lxc(error) => error.raw_os_error(),
            Self::Host(error) => error.raw_os_error(),
            Self::Io(error) => error.raw_os_error(),
        }
    }
}

pub(crate) fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}
