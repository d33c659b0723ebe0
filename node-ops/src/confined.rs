//! Reads and writes files where a container may plant symbolic links, even during the call.
//!
//! No link is followed in any part of a path. Resolve the links that the operator has made beforehand, with
//! [`paths::resolve_outside`](crate::paths::resolve_outside). Needs Linux 5.6.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, mkdirat};

use crate::error::{Error, ErrorKind, Result};
use crate::files::Replacement;
use crate::shown;

/// The result of [`read`].
#[derive(Debug)]
pub enum Found {
    /// The path does not exist.
    Nothing,
    /// A regular file.
    File {
        /// Its owner and mode.
        metadata: Metadata,
        /// All of its bytes.
        content: Vec<u8>,
    },
    /// A larger file, something that is not a regular file, or a path with a symbolic link in it.
    Other,
}

/// Reads a regular file of at most `limit` bytes. A device or FIFO is not opened.
///
/// # Errors
///
/// The system's error.
pub fn read(path: &Path, limit: u64) -> Result<Found> {
    let read = || -> io::Result<Found> {
        let handle = match locate(AT_FDCWD, path, OFlag::empty()) {
            Err(Errno::ENOENT | Errno::ENOTDIR) => return Ok(Found::Nothing),
            Err(Errno::ELOOP) => return Ok(Found::Other),
            handle => File::from(handle?),
        };
        let metadata = handle.metadata()?;
        if !metadata.is_file() || metadata.len() > limit {
            return Ok(Found::Other);
        }
        let mut content = Vec::new();
        let file = File::open(by_descriptor(&handle))?;
        let length = (file.take(limit.saturating_add(1))).read_to_end(&mut content)?;
        Ok(if length as u64 > limit {
            Found::Other
        } else {
            Found::File { metadata, content }
        })
    };
    read().map_err(Error::path("read", path))
}

/// Atomically replaces the file at `relative` below `dir`, and creates missing directories with mode 0755.
/// Returns false, and writes nothing, if a link or file is in the place of one of those directories.
///
/// # Errors
///
/// [`ErrorKind::InvalidArgument`] if `relative` is absolute or has `..` in it; the system's error.
pub fn replace(dir: &Path, relative: &Path, content: &[u8], mode: u32) -> Result<bool> {
    const OP: &str = "write";
    let path = dir.join(relative);
    let target = || shown(&path).to_string();
    let mut parts = relative.components();
    let inside = (parts.clone()).all(|part| matches!(part, Component::Normal(_)));
    let Some(name) = parts.next_back().filter(|_| inside) else {
        let text = format!("not below {}", shown(dir));
        return Err(Error::message(
            ErrorKind::InvalidArgument,
            OP,
            target(),
            text,
        ));
    };
    let mut parent = OwnedFd::from(File::open(dir).map_err(Error::path(OP, dir))?);
    for part in parts {
        let part = Path::new(&part);
        let opened = match mkdirat(&parent, part, Mode::from_bits_truncate(0o755)) {
            Ok(()) | Err(Errno::EEXIST) => locate(&parent, part, OFlag::O_DIRECTORY),
            Err(errno) => Err(errno),
        };
        parent = match opened {
            Err(Errno::ELOOP | Errno::ENOTDIR) => return Ok(false),
            opened => opened.map_err(|errno| Error::os(OP, target(), errno))?,
        };
    }
    let write = || {
        let mut file = Replacement::of(&by_descriptor(&parent).join(name))?.mode(mode);
        file.write(content)?;
        file.commit()
    };
    write().map_err(|error| match error.raw_os_error() {
        Some(errno) => Error::os(OP, target(), Errno::from_raw(errno)),
        None => Error::message(error.kind(), OP, target(), error.to_string()),
    })?;
    Ok(true)
}

fn locate(dir: impl AsFd, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
    let how = OpenHow::new().flags(flags | OFlag::O_PATH | OFlag::O_CLOEXEC);
    openat2(dir, path, how.resolve(ResolveFlag::RESOLVE_NO_SYMLINKS))
}

fn by_descriptor(fd: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    #[cfg_attr(miri, ignore = "uses the file system")]
    fn no_link_is_followed() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        let (home, host) = (top.join("home"), top.join("host"));
        fs::create_dir(&home).unwrap();
        fs::create_dir(&host).unwrap();
        fs::write(host.join("file"), "host").unwrap();
        symlink(&host, home.join("dir")).unwrap();
        symlink(host.join("file"), home.join("file")).unwrap();
        nix::unistd::mkfifo(&home.join("fifo"), Mode::S_IRWXU).unwrap();
        for path in ["dir/file", "file", "fifo", "."] {
            let found = read(&home.join(path), 9).unwrap();
            assert!(matches!(found, Found::Other), "{path}: {found:?}");
        }
        assert!(matches!(read(&home.join("no"), 9), Ok(Found::Nothing)));

        let write = |path: &str| replace(&home, Path::new(path), b"new", 0o640);
        assert!(!write("dir/file").unwrap() && !write("dir/sub/file").unwrap());
        for path in ["../host/file", "/file", ""] {
            assert_eq!(write(path).unwrap_err().kind(), ErrorKind::InvalidArgument);
        }
        for path in ["file", "a/b/file"] {
            assert!(write(path).unwrap());
            let found = read(&home.join(path), 3).unwrap();
            assert!(matches!(found, Found::File { metadata, content }
                if content == b"new" && metadata.mode() & 0o777 == 0o640));
            assert!(matches!(read(&home.join(path), 2), Ok(Found::Other)));
        }
        assert_eq!(fs::read(host.join("file")).unwrap(), b"host");
        assert_eq!(fs::read_dir(&host).unwrap().count(), 1);
    }
}
