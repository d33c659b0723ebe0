//! Holds the marker of a container or snapshot while it is made or discarded.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};

use super::marker::{MARKER, whole_file};
use crate::error::{ErrorKind, Result};
use crate::files::exists;
use crate::job::Job;
use crate::path::{ContainerName, LxcPath};

/// A directory with a marker that this process has locked. If it is dropped, the directory is a leftover.
pub(crate) struct Claim {
    pub(crate) lxcpath: LxcPath,
    pub(crate) name: ContainerName,
    marker: File,
}

/// What is under a name.
pub(crate) enum Found {
    Leftover(Claim),
    /// Another call is making or discarding it.
    Ongoing,
    /// Nothing, or something without a marker.
    Unmarked,
}

impl Claim {
    /// Makes the directory of a new container, after discarding a leftover.
    pub(crate) fn new(job: &Job, lxcpath: &LxcPath, name: &ContainerName) -> Result<Self> {
        loop {
            make_room(job, lxcpath, name)?;
            job.begin_change()?;
            let dir = lxcpath.container_dir(name);
            // liblxc gives an unprivileged user's directory to the container's root, and leaves the group.
            let made = fs::DirBuilder::new().mode(0o700).create(&dir);
            let made =
                made.and_then(|()| fs::set_permissions(&dir, fs::Permissions::from_mode(0o770)));
            match made.and_then(|()| Self::lock(lxcpath, name, true)) {
                // Another call may have taken the empty directory, and finished since.
                Ok(Found::Leftover(claim)) if exists(&dir.join("config")) => {
                    claim
                        .finish()
                        .map_err(job.failed("its marker cannot be removed"))?;
                }
                Ok(Found::Leftover(claim)) => return Ok(claim),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    job.set_changed(exists(&dir) && fs::remove_dir(&dir).is_err());
                    return Err(job.failed(&format!("{} cannot be made", dir.display()))(
                        error,
                    ));
                }
            }
            job.set_changed(false);
        }
    }

    /// Locks the marker of a directory; `create` makes a new one.
    pub(crate) fn lock(lxcpath: &LxcPath, name: &ContainerName, create: bool) -> io::Result<Found> {
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .create_new(create)
            .mode(0o600);
        let marker = match options.open(lxcpath.container_dir(name).join(MARKER)) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                return Ok(Found::Unmarked);
            }
            opened => opened?,
        };
        match fcntl(&marker, FcntlArg::F_OFD_SETLK(&whole_file())) {
            Err(Errno::EAGAIN | Errno::EACCES) => Ok(Found::Ongoing),
            Err(errno) => Err(errno.into()),
            // Its last holder has finished.
            Ok(_) if marker.metadata()?.nlink() == 0 => Ok(Found::Unmarked),
            Ok(_) => Ok(Found::Leftover(Self {
                lxcpath: lxcpath.clone(),
                name: name.clone(),
                marker,
            })),
        }
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.lxcpath.container_dir(&self.name)
    }

    /// Copies of the locked descriptor, for a helper that may outlive this process.
    pub(crate) fn shared(&self, job: &Job) -> Result<[OwnedFd; 3]> {
        let failed = job.failed("its marker cannot be shared");
        let copy = || self.marker.try_clone().map(OwnedFd::from).map_err(&failed);
        Ok([copy()?, copy()?, copy()?])
    }

    /// Removes the marker durably. Everything else must be on disk.
    pub(crate) fn finish(&self) -> io::Result<()> {
        fs::remove_file(self.dir().join(MARKER))?;
        File::open(self.dir())?.sync_all()
    }
}

/// Frees a name of what an interrupted call has left, and waits for a call that is still making it.
pub(crate) fn make_room(job: &Job, lxcpath: &LxcPath, name: &ContainerName) -> Result<()> {
    let dir = lxcpath.container_dir(name);
    while exists(&dir) {
        match Claim::lock(lxcpath, name, false)
            .map_err(job.failed("its marker cannot be locked"))?
        {
            Found::Leftover(claim) => claim.discard(job)?,
            Found::Ongoing => {
                job.check()?;
                std::thread::sleep(Duration::from_millis(20));
            }
            Found::Unmarked if remove_if_empty(&dir) => {}
            Found::Unmarked if dir.join(MARKER).is_file() => job.check()?,
            Found::Unmarked => {
                let detail = format!("{} is there already", dir.display());
                return Err(job.error(ErrorKind::AlreadyDefined, detail));
            }
        }
        // The name is as free as it seemed to the caller.
        job.set_changed(false);
    }
    Ok(())
}

/// An empty directory remains if a call is killed before it has made the marker, or after it has deleted the last file.
pub(crate) fn remove_if_empty(dir: &Path) -> bool {
    fs::remove_dir(dir).is_ok() || !exists(dir)
}
