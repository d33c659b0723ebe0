//! The error type.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use rustix::io::Errno;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Of a longer path, messages show this many characters at each end.
const SHOWN_END: usize = 150;

/// A failed call, and the file that it concerned.
pub struct Error {
    path: PathBuf,
    cause: io::Error,
}

/// One line, so that an error returned from `main` is readable; `{:#?}` shows the fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return f
                .debug_struct("Error")
                .field("path", &self.path)
                .field("cause", &self.cause)
                .finish();
        }
        write!(f, "{self} [{:?}]", self.kind())
    }
}

impl Error {
    /// Names the file in an error.
    pub fn new(path: impl Into<PathBuf>, cause: impl Into<io::Error>) -> Self {
        Self {
            path: path.into(),
            cause: cause.into(),
        }
    }

    /// The file, without control characters and shortened if it is very long.
    #[must_use]
    pub fn shown_path(&self) -> String {
        Shown(&self.path).to_string()
    }

    /// The category of the cause.
    #[must_use]
    pub fn kind(&self) -> io::ErrorKind {
        self.cause.kind()
    }

    /// The errno, if the kernel reported the error.
    #[must_use]
    pub fn raw_os_error(&self) -> Option<i32> {
        self.cause.raw_os_error()
    }

    /// Whether a symbolic link, a mount or another file is in the place of a directory.
    #[must_use]
    pub fn is_obstructed(&self) -> bool {
        [Errno::LOOP, Errno::XDEV, Errno::NOTDIR]
            .into_iter()
            .any(|errno| self.is(errno))
    }

    pub(crate) fn is(&self, errno: Errno) -> bool {
        self.raw_os_error() == Some(errno.raw_os_error())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", Shown(&self.path))?;
        match () {
            () if self.is(Errno::LOOP) => f.write_str("the path has a symbolic link in it"),
            () if self.is(Errno::XDEV) => f.write_str("the path leads into another mount"),
            () => self.cause.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(error.kind(), error)
    }
}

/// A path for a message: without control characters, and of a bounded length.
pub(crate) struct Shown<'a>(pub(crate) &'a Path);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.to_string_lossy();
        let left_out = SHOWN_END..text.chars().count().saturating_sub(SHOWN_END);
        for (at, character) in text.chars().enumerate() {
            match character {
                _ if left_out.contains(&at) && at == left_out.start => f.write_str("...")?,
                _ if left_out.contains(&at) => {}
                _ if character.is_control() => write!(f, "{}", character.escape_default())?,
                _ => write!(f, "{character}")?,
            }
        }
        Ok(())
    }
}

pub(crate) trait At<T> {
    fn at(self, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> At<T> for Result<T, E> {
    fn at(self, path: &Path) -> Result<T> {
        self.map_err(|cause| Error::new(path, cause))
    }
}
