//! Staging directories for restores.
//!
//! Containers are assembled in a directory of their own, `LXCPATH/.backup-unfinished.NAME/NAME`, and moved to `LXCPATH/NAME`
//! when they are complete. No program mistakes them for containers of LXCPATH, because the name of the directory begins
//! with a dot. The process that creates one holds a lock on the directory, which the kernel releases when the process
//! dies. So a later run can recognize what a killed run has left, and deletes it.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use confined_fs::Dir;
use ha_container::subvolumes::remove_tree;
use lxc_rs::{Container, ContainerName, ErrorKind, LxcPath};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use node_ops::shown;

use crate::error::{At, Context, Error, Result, ensure, error};
use crate::event::{Event, Observer};
use crate::restore::fetched;

const PREFIX: &str = ".backup-unfinished.";
/// The start of the configuration that a replaced container gets, and the file with its former one.
const SET_ASIDE: &str = "# A restore has replaced this container.";
const FORMER_CONFIG: &str = "config.replaced";
/// The start of the configuration of a container that has moved to another store.
pub(crate) const RETIRED: &str = "# This container has moved to store";
/// The maximum time to stop a container that a killed run has left running.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a process may take to lock the directory that it has created.
const LOCK_GRACE: Duration = Duration::from_secs(60);

/// The locked directory in which a container is assembled.
pub(crate) struct StagingDir {
    _lock: Flock<File>,
    lxcpath: Dir,
    dir: Dir,
    name: ContainerName,
}

impl StagingDir {
    /// Creates an empty directory for it that no other process uses.
    pub(crate) fn begin(lxcpath: &Path, name: &ContainerName) -> Result<Self> {
        let lxcpath = Dir::open(lxcpath)?;
        // An unprivileged container must be able to pass through it in a restore test.
        let dir = lxcpath.create_dirs(dir_name(name), 0o711)?;
        let Some(staging) = Self::lock(&lxcpath, name)? else {
            return Err(error!(
                Busy,
                "container {} is being restored by another process (in {})",
                shown(name.as_str()),
                shown(dir.path())
            ));
        };
        staging.empty()?;
        Ok(staging)
    }

    /// The directory, which is an lxcpath of its own.
    pub(crate) fn lxcpath(&self) -> &Path {
        self.dir.path()
    }

    /// Creates the container's directory, as liblxc does.
    pub(crate) fn create_home(&self) -> Result<Dir> {
        Ok(self.dir.create_dir(self.name.as_str(), 0o770)?)
    }

    /// Moves the container to its final place, which must be free.
    pub(crate) fn finish(self) -> Result<()> {
        let name = self.name.as_str();
        let flushed = nix::unistd::syncfs(&self.dir).at(self.dir.path());
        let moved = flushed.and_then(|()| {
            self.lxcpath
                .rename(Path::new(&dir_name(&self.name)).join(name), name)?;
            Ok(self.lxcpath.sync()?)
        });
        moved.and(self.remove())
    }

    /// Renames the stopped container that is in the final place, if there is one, and keeps it from starting.
    pub(crate) fn set_aside(&self, new_name: &str) -> Result<bool> {
        let Some(present) = self.lxcpath.find(self.name.as_str())? else {
            return Ok(false);
        };
        let home = present.open_dir()?;
        self.lxcpath.rename(self.name.as_str(), new_name)?;
        if home.find("config")?.is_some() {
            home.remove(FORMER_CONFIG)?;
            home.rename("config", FORMER_CONFIG)?;
        }
        // Its paths and addresses are those of its successor.
        let comment = format!("{SET_ASIDE} Its configuration is in {FORMER_CONFIG}.");
        let config =
            unstartable_config(&comment, &self.lxcpath.path().join(new_name).join("rootfs"));
        home.replace("config", config.as_bytes(), 0o600, None)?;
        Ok(true)
    }

    /// Deletes the directory and the container in it.
    pub(crate) fn remove(self) -> Result<()> {
        self.empty()?;
        self.lxcpath.remove(dir_name(&self.name))?;
        Ok(())
    }

    /// `None`: a running process has it.
    fn lock(lxcpath: &Dir, name: &ContainerName) -> Result<Option<Self>> {
        let dir = match lxcpath.dir(dir_name(name)) {
            // Its process has ended meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            dir => dir?,
        };
        let lock = match Flock::lock(
            File::from(OwnedFd::from(dir.dir("")?)),
            FlockArg::LockExclusiveNonblock,
        ) {
            Ok(lock) => lock,
            Err((_, Errno::EWOULDBLOCK)) => return Ok(None),
            Err((_, errno)) => return Err(errno).at(dir.path()),
        };
        // Before we got the lock, another process may have deleted the directory and created it again.
        let (ours, there) = (
            lock.metadata().at(dir.path())?,
            lxcpath.find(dir_name(name))?,
        );
        let is_same = there.is_some_and(|there| there.metadata().ino() == ours.ino());
        Ok(is_same.then_some(Self {
            _lock: lock,
            lxcpath: lxcpath.dir("")?,
            dir,
            name: name.clone(),
        }))
    }

    /// Deletes the contents of the directory, including a running container that a killed run has left.
    fn empty(&self) -> Result<()> {
        // Only a container with a monitor can be running. The configuration of another one may be the reason for the
        // failure, so it is not loaded.
        let path = LxcPath::new(self.dir.path())?;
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
        for name in self.dir.names()? {
            remove_tree(&self.dir, name)?;
        }
        Ok(())
    }
}

/// A configuration with which a directory stays a container that can be removed, but cannot start.
pub(crate) fn unstartable_config(comment: &str, rootfs: &Path) -> String {
    let rootfs = rootfs.display();
    format!("{comment}\nlxc.rootfs.path = dir:{rootfs}\nlxc.hook.pre-start = /bin/false\n")
}

/// Whether a restore or a move has replaced the container in this directory.
pub(crate) fn is_set_aside(home: &Path) -> bool {
    let config = bounded_read::read(home.join("config"), bounded_read::Limit::CONFIG);
    config.is_ok_and(|text| {
        [SET_ASIDE, RETIRED]
            .iter()
            .any(|it| text.starts_with(it.as_bytes()))
    })
}

fn dir_name(container: &ContainerName) -> String {
    format!("{PREFIX}{}", container.as_str())
}

/// Whether a staging directory is new and has no contents. Its process may then be about to lock it, so it is not
/// abandoned. One that has just vanished counts too, because it may be created again at once.
fn is_beginning(lxcpath: &Dir, name: &ContainerName) -> bool {
    let found = lxcpath.find(dir_name(name)).ok().flatten();
    let modified = found.and_then(|entry| entry.metadata().modified().ok());
    let is_old = modified.is_some_and(|time| time.elapsed().is_ok_and(|age| age > LOCK_GRACE));
    let contents = lxcpath.dir(dir_name(name)).and_then(|dir| dir.names());
    !is_old && contents.unwrap_or_default().is_empty()
}

/// Deletes what killed runs have left in an lxcpath, and reports it. Returns an error for each that remains.
pub(crate) fn remove_abandoned(lxcpath: &Path, observer: &mut dyn Observer) -> Result<Vec<Error>> {
    let (lxcpath, mut failures) = (Dir::open(lxcpath)?, Vec::new());
    for entry in lxcpath.names()? {
        if let Some(name) = entry
            .to_str()
            .and_then(|it| it.strip_prefix(fetched::PREFIX))
        {
            failures.extend(fetched::discard_if_abandoned(lxcpath.path(), name).err());
        }
        let name = entry.to_str().and_then(|name| name.strip_prefix(PREFIX));
        let Some(Ok(name)) = name.map(ContainerName::new) else {
            continue;
        };
        if is_beginning(&lxcpath, &name) {
            continue;
        }
        let dir = lxcpath.path().join(&entry);
        let removed = StagingDir::lock(&lxcpath, &name)
            .and_then(|left| left.map(StagingDir::remove).transpose());
        match removed.context(format_args!(
            "cannot remove {}, left by an interrupted restore",
            shown(&dir)
        )) {
            Ok(Some(())) => observer.event(&Event::StagingRemoved(dir)),
            Ok(None) => {}
            Err(error) => failures.push(error),
        }
    }
    Ok(failures)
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn concurrent_cleanup_does_not_remove_the_staging_dir_of_a_new_restore() {
        let dir = tempfile::tempdir().unwrap();
        let (name, has_ended) = (ContainerName::new("web").unwrap(), AtomicBool::new(false));
        let (mut removed, mut restores) = (0, Ok(()));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                restores =
                    (0..300).try_for_each(|_| StagingDir::begin(dir.path(), &name)?.remove());
                has_ended.store(true, Ordering::SeqCst);
            });
            while !has_ended.load(Ordering::SeqCst) {
                let failures = remove_abandoned(dir.path(), &mut |_: &Event| removed += 1);
                assert!(failures.unwrap().is_empty());
            }
        });
        restores.unwrap();
        assert_eq!(removed, 0);
    }
}
