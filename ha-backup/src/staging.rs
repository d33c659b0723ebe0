//! Staging directories for restores.
//!
//! Containers are assembled in a directory of their own, `LXCPATH/.backup-unfinished.NAME/NAME`, and moved to `LXCPATH/NAME`
//! when they are complete. No program mistakes them for containers of LXCPATH, because the name of the directory begins
//! with a dot. The process that creates one holds a lock on the directory, which the kernel releases when the process
//! dies. So a later run can recognize what a killed run has left, and deletes it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::{DeleteOptions, delete_nested};
use lxc_rs::{Container, ContainerName, ErrorKind, LxcPath};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag, RenameFlags, open, renameat2};
use nix::sys::stat::Mode;
use node_ops::{files, shown};

use crate::error::{At, Context, Result, ensure, error};
use crate::event::{Event, Observer};

const PREFIX: &str = ".backup-unfinished.";
/// The maximum time to stop a container that a killed run has left running.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The locked directory in which a container is assembled.
pub(crate) struct StagingDir {
    /// The directory, locked.
    _lock: Flock<File>,
    dir: PathBuf,
    name: ContainerName,
}

impl StagingDir {
    /// Creates an empty directory for it that no other process uses.
    pub(crate) fn begin(lxcpath: &Path, name: &ContainerName) -> Result<Self> {
        let dir = lxcpath.join(format!("{PREFIX}{}", name.as_str()));
        // An unprivileged container must be able to pass through it in a restore test.
        files::make_dir(&dir, 0o711)?.done()?;
        let Some(lock) = lock(&dir)? else {
            return Err(error!(
                Busy,
                "container {} is being restored by another process (in {})",
                shown(name.as_str()),
                shown(&dir)
            ));
        };
        let staging = Self {
            _lock: lock,
            dir,
            name: name.clone(),
        };
        staging.empty()?;
        Ok(staging)
    }

    /// The directory, which is an lxcpath of its own.
    pub(crate) fn lxcpath(&self) -> &Path {
        &self.dir
    }

    /// The container's directory.
    pub(crate) fn home(&self) -> PathBuf {
        self.dir.join(self.name.as_str())
    }

    /// Moves it to its final place, which must be free.
    pub(crate) fn finish(self, lxcpath: &Path) -> Result<()> {
        let to = lxcpath.join(self.name.as_str());
        let cwd = nix::fcntl::AT_FDCWD;
        let moved = renameat2(cwd, &self.home(), cwd, &to, RenameFlags::RENAME_NOREPLACE);
        if let Err(errno) = moved {
            self.remove()?;
            return Err(errno).at(&to);
        }
        let flushed = File::open(lxcpath).and_then(|dir| dir.sync_all());
        flushed.at(lxcpath)?;
        self.remove()
    }

    /// Deletes the directory and the container in it.
    pub(crate) fn remove(self) -> Result<()> {
        self.empty()?;
        fs::remove_dir(&self.dir).at(&self.dir)
    }

    /// Deletes the contents of the directory, including a running container that a killed run has left.
    fn empty(&self) -> Result<()> {
        let home = self.home();
        // Only a container with a monitor can be running. The configuration of another one may be the reason for the
        // failure, so it is not loaded.
        let path = LxcPath::new(&self.dir)?;
        if lxc_rs::active(&path)?.contains(&self.name) {
            let container = Container::open(&path, self.name.as_str())?;
            match container
                .stop(STOP_TIMEOUT)
                .and_then(|outcome| outcome.done())
            {
                // It ended in the meantime.
                Err(error) if error.kind() == ErrorKind::NotRunning => {}
                stopped => stopped?,
            }
        }
        if let Ok(fd) = open(&home, OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty()) {
            for entry in fs::read_dir(&home).at(&home)? {
                let entry = entry.at(&home)?;
                if btrfs_ops::is_subvolume(entry.path())? {
                    delete_nested(&fd, entry.file_name(), &DeleteOptions::new())?;
                }
            }
        }
        for entry in fs::read_dir(&self.dir).at(&self.dir)? {
            let path = entry.at(&self.dir)?.path();
            let removed = if path.is_dir() && !path.is_symlink() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            removed.at(&path)?;
        }
        Ok(())
    }
}

/// Deletes what killed runs have left in an lxcpath, and reports it.
pub(crate) fn remove_abandoned(lxcpath: &Path, observer: &mut dyn Observer) -> Result<()> {
    for entry in fs::read_dir(lxcpath).at(lxcpath)? {
        let name = entry.at(lxcpath)?.file_name();
        let name = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        let Some(Ok(name)) = name.map(ContainerName::new) else {
            continue;
        };
        let dir = lxcpath.join(format!("{PREFIX}{}", name.as_str()));
        let Some(lock) = lock(&dir)? else {
            continue;
        };
        let left = StagingDir {
            _lock: lock,
            dir: dir.clone(),
            name,
        };
        left.remove().context(format_args!(
            "cannot remove {}, left by an interrupted restore",
            shown(&dir)
        ))?;
        observer.event(&Event::StagingRemoved(dir));
    }
    Ok(())
}

/// `None`: a running process has it.
fn lock(dir: &Path) -> Result<Option<Flock<File>>> {
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let fd = match open(dir, flags, Mode::empty()) {
        Ok(fd) => File::from(fd),
        // Its process has ended meanwhile.
        Err(Errno::ENOENT) => return Ok(None),
        Err(errno) => return Err(errno).at(dir),
    };
    let lock = match Flock::lock(fd, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => lock,
        Err((_, Errno::EWOULDBLOCK)) => return Ok(None),
        Err((_, errno)) => return Err(errno).at(dir),
    };
    // Before we got the lock, another process may have deleted the directory and created it again.
    let ours = lock.metadata().at(dir)?;
    let same =
        fs::symlink_metadata(dir).is_ok_and(|d| (d.dev(), d.ino()) == (ours.dev(), ours.ino()));
    Ok(same.then_some(lock))
}

/// Opens an lxcpath, which must exist.
pub(crate) fn open_lxcpath(lxcpath: &Path) -> Result<LxcPath> {
    ensure!(
        lxcpath.is_dir(),
        NoLxcPath,
        "{}: no such directory",
        shown(lxcpath)
    );
    Ok(LxcPath::new(lxcpath)?)
}
