//! The file `partial` itself.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use nix::fcntl::{FcntlArg, fcntl};

use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::path::{ContainerName, LxcPath};

pub(crate) const MARKER: &str = "partial";

/// The state of a creation that is marked by a file `partial`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Partial {
    /// A process on this machine holds the lock: the creation is still running.
    Ongoing,
    /// No process on this machine holds the lock: the creation was interrupted.
    Leftover,
}

/// Tells whether a container's creation is still running or was interrupted.
///
/// The lock is local: a creation on another machine looks interrupted, which is
/// right for a file system that only one machine mounts at a time.
///
/// # Errors
///
/// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`] if it cannot be determined.
pub fn find(lxcpath: &LxcPath, name: &ContainerName) -> Result<Option<Partial>> {
    let file = partial_file(lxcpath, name);
    let failed = |error| {
        Error::io(
            "partial",
            format!("{} cannot be examined", file.display()),
            error,
        )
        .on(name.as_str(), lxcpath.as_path())
    };
    // liblxc creates it with mode 0000, so this needs root, or chmod by its
    // owner.
    let opened = match File::options().read(true).write(true).open(&file) {
        Ok(opened) => opened,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let mut lock = whole_file();
    fcntl(opened.as_fd(), FcntlArg::F_OFD_GETLK(&mut lock))
        .map_err(|error| failed(error.into()))?;
    let free = lock.l_type == libc::F_UNLCK as libc::c_short;
    Ok(Some(if free {
        Partial::Leftover
    } else {
        Partial::Ongoing
    }))
}

/// The lock that liblxc takes.
pub(crate) fn whole_file() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

/// An error if there is a `partial` file.
pub(crate) fn refuse(call: &'static str, lxcpath: &LxcPath, name: &ContainerName) -> Result<()> {
    if !exists(&partial_file(lxcpath, name)) {
        return Ok(());
    }
    let detail = match find(lxcpath, name) {
        Ok(None) => return Ok(()),
        Ok(Some(Partial::Ongoing)) => "it is being created at this moment (file partial is locked)",
        Ok(Some(Partial::Leftover)) => {
            "its deletion or creation was interrupted (the file partial exists and is not locked): discard it"
        }
        Err(_) => "its creation has not ended (file partial is there)",
    };
    Err(Error::new(ErrorKind::PartialCreate, call, detail).on(name.as_str(), lxcpath.as_path()))
}

/// The file that marks a running creation.
fn partial_file(lxcpath: &LxcPath, name: &ContainerName) -> PathBuf {
    lxcpath.container_dir(name).join(MARKER)
}
