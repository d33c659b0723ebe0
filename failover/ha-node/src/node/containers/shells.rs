//! Tells whether an administrator has a shell in a container. Each one holds a shared lock, which ends with its process.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use nix::fcntl::{FcntlArg, fcntl};
use node_ops::files;

use ha_core::placement::Resource;
use ha_core::{runtime, stored};

/// Keeps a failing health check from restarting a container, until it is dropped.
#[derive(Debug)]
pub struct OpenShell {
    _lock: File,
}

impl OpenShell {
    /// Records a shell in this container.
    ///
    /// # Errors
    ///
    /// If the runtime directory is not writable.
    pub fn record(resource: &Resource, container: &str) -> io::Result<Self> {
        let (dir, path) = (directory(resource), directory(resource).join(container));
        let created =
            files::make_dirs(&dir, files::PRIVATE_DIR).and_then(|()| files::open_append(&path));
        let file = created.and_then(|_| files::open(&path));
        let file = file.map_err(io::Error::other)?;
        fcntl(&file, FcntlArg::F_OFD_SETLK(&whole_file(libc::F_RDLCK)))?;
        Ok(Self { _lock: file })
    }

    /// Takes no lock, so that two readers do not mistake each other for a shell.
    pub(super) fn exists(resource: &Resource, container: &str) -> bool {
        let mut lock = whole_file(libc::F_WRLCK);
        File::open(directory(resource).join(container))
            .is_ok_and(|file| fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok())
            && i32::from(lock.l_type) != libc::F_UNLCK
    }
}

fn directory(resource: &Resource) -> PathBuf {
    runtime::resolve(stored::SHELLS.name).join(&resource.name)
}

fn whole_file(kind: libc::c_int) -> libc::flock {
    libc::flock {
        l_type: kind as libc::c_short,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}
