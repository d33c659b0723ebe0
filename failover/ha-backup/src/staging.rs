//! Staging directories for restores.
//!
//! Containers are assembled in a directory of their own, `LXCPATH/.backup-unfinished.NAME/NAME`, and moved to `LXCPATH/NAME`
//! when they are complete. No program mistakes them for containers of LXCPATH, because the name of the directory begins
//! with a dot. The process that creates one holds a lock on the directory, which the kernel releases when the process
//! dies. So a later run can recognize what a killed run has left, and deletes it.
//!
//! A restore that is ready has its [`Plan`] in the directory. With that, another process can commit it, or complete an
//! interrupted commit.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use bounded_read::Limit;
use confined_fs::{Dir, Owner};
use ha_container::subvolumes::remove_tree;
use ha_container::{Bytes, Usage, exposure};
use lxc_rs::{Container, ContainerName, ErrorKind, LxcPath};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use node_ops::shown;
use serde::{Deserialize, Serialize};

use crate::error::{At, Context, Error, Result, ensure, error};
use crate::event::{Event, Observer};
use crate::layout::CONFIG_LIMIT;
use crate::note::RestoreNote;
use crate::restore::other_user;
use crate::restore::swaps::{Swaps, delete_unlisted};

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

/// No container can have this name.
const PLAN: &str = ".plan.json";
/// A plan that nobody has committed for this long is a leftover.
const PLAN_LIFETIME: Duration = Duration::from_secs(3600);

/// What remains to be done for a restore that is staged. The field names are a stored format.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// Names the restore point, and the kind of restore.
    pub(crate) key: String,
    pub(crate) swaps: Swaps,
    /// The container's directory stays, and must get the owner that its new ID map needs.
    pub(crate) changes_id_map: bool,
    /// The mounted data that is replaced, which must still have no other user then.
    pub(crate) replaced_data: Vec<Bytes>,
    pub(crate) omitted: Vec<String>,
}

impl Plan {
    fn read(lxcpath: &Path, container: &str) -> Result<Option<Self>> {
        let path = lxcpath.join(format!("{PREFIX}{container}/{PLAN}"));
        match bounded_read::read(&path, CONFIG_LIMIT) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => serde_json::from_slice(&text.at(&path)?).at(&path),
        }
    }

    fn needs_completion(&self) -> Result<bool> {
        Ok(self.swaps.are_interrupted()? || self.changes_id_map && self.swaps.have_begun()?)
    }

    fn is_for(&self, key: &str, home: &Path) -> bool {
        let is_own = |data: &Bytes| other_user(home, data.path()).is_ok_and(|it| it.is_none());
        self.key == key && self.swaps.are_current() && self.replaced_data.iter().all(is_own)
    }
}

/// The locked directory in which a container is assembled.
pub(crate) struct StagingDir {
    _lock: Flock<File>,
    lxcpath: Dir,
    dir: Dir,
    name: ContainerName,
    pub(crate) plan: Plan,
}

impl StagingDir {
    /// Creates an empty directory for it that no other process uses.
    pub(crate) fn begin(lxcpath: &Path, name: &ContainerName) -> Result<Self> {
        let lxcpath = Dir::open(lxcpath)?;
        // An unprivileged container must be able to pass through it in a restore test.
        let dir = lxcpath.create_dirs(dir_name(name), 0o711)?;
        let mut staging = Self::lock(&lxcpath, name)?.ok_or_else(|| busy(dir.path(), name))?;
        staging.empty()?;
        staging.plan.swaps.staging = Some(dir);
        Ok(staging)
    }

    /// Whether the restore `key` of a container is staged, and can still be committed.
    pub(crate) fn is_prepared(lxcpath: &Path, container: &str, key: &str) -> bool {
        Plan::read(lxcpath, container)
            .is_ok_and(|plan| plan.is_some_and(|it| it.is_for(key, &lxcpath.join(container))))
    }

    /// Takes over the directory of such a restore.
    pub(crate) fn resume(lxcpath: &Path, name: &ContainerName, key: &str) -> Result<Option<Self>> {
        let staging = Self::lock(&Dir::open(lxcpath)?, name)?;
        Ok(staging.filter(|it| it.plan.is_for(key, &lxcpath.join(name.as_str()))))
    }

    /// The directory, which is an lxcpath of its own.
    pub(crate) fn lxcpath(&self) -> &Path {
        self.dir.path()
    }

    /// Creates the container's directory, as liblxc does.
    pub(crate) fn create_home(&self) -> Result<Dir> {
        Ok(self.dir.create_dir(self.name.as_str(), 0o770)?)
    }

    /// Makes the copies durable, and then the plan, unless that has been done.
    pub(crate) fn save(&self) -> Result<()> {
        if self.dir.find(PLAN)?.is_some() {
            return Ok(());
        }
        let text = serde_json::to_vec(&self.plan).at(self.dir.path())?;
        nix::unistd::syncfs(&self.dir).at(self.dir.path())?;
        Ok(self.dir.replace(PLAN, &text, 0o600, None)?)
    }

    /// Moves the copies to their places. Returns notes about what was there.
    pub(crate) fn commit(&mut self, observer: &mut dyn Observer) -> Result<Vec<RestoreNote>> {
        self.save()?;
        self.swap(observer)?;
        let notes = self.plan.swaps.keep_former()?;
        btrfs_ops::sync(&self.dir)?;
        Ok(notes)
    }

    fn swap(&self, observer: &mut dyn Observer) -> Result<()> {
        self.plan.swaps.make(observer)?;
        if self.plan.changes_id_map {
            let usage = Usage::read(&self.lxcpath.path().join(self.name.as_str()))?;
            let home = Dir::open(usage.home())?;
            home.inode("")?.set_owner(Owner::default())?;
            exposure::restrict(&home, &usage)?;
        }
        Ok(())
    }

    /// Whether a later process may still commit the plan.
    fn is_waiting(&self) -> bool {
        let written = self
            .dir
            .inode(PLAN)
            .ok()
            .and_then(|it| it.metadata().modified().ok());
        written.is_some_and(|time| time.elapsed().is_ok_and(|age| age < PLAN_LIFETIME))
            && self.plan.swaps.are_current()
    }

    /// Deletes the directory and the container in it. An interrupted commit is completed first.
    pub(crate) fn remove(mut self) -> Result<()> {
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
            plan: Plan::read(lxcpath.path(), name.as_str())?.unwrap_or_default(),
            _lock: lock,
            lxcpath: lxcpath.dir("")?,
            dir,
            name: name.clone(),
        }))
    }

    /// Deletes the contents of the directory, including a running container that a killed run has left.
    fn empty(&mut self) -> Result<()> {
        if self.plan.needs_completion()? {
            self.swap(&mut ())?;
        }
        self.plan.swaps.keep_former()?;
        self.plan.swaps.delete_spares()?;
        if self.dir.find(PLAN)?.is_none() {
            delete_unlisted(&self.dir)?;
        }
        self.plan = Plan::default();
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
        // Without the plan, the names of its copies would count as those of leftovers.
        let mut names = self.dir.names()?;
        names.sort_by_key(|name| name == PLAN);
        for name in names {
            remove_tree(&self.dir, name)?;
        }
        Ok(())
    }
}

fn busy(dir: &Path, name: &ContainerName) -> Error {
    let (name, dir) = (shown(name.as_str()), shown(dir));
    error!(
        Busy,
        "container {name} is being restored by another process (in {dir})"
    )
}

/// Completes a restore or rollback that was interrupted between its renames, and returns whether there was one. Call it
/// before you start a container, which could otherwise have the files of two different times.
///
/// # Errors
///
/// `Busy` if that restore still runs; `Io` if a rename fails.
pub fn complete_restore(lxcpath: &Path, container: &str) -> Result<bool> {
    let Some(plan) = Plan::read(lxcpath, container)? else {
        return Ok(false);
    };
    let is_interrupted = plan.swaps.are_interrupted()?;
    if plan.needs_completion()? {
        let name = ContainerName::new(container)?;
        let staging = StagingDir::lock(&Dir::open(lxcpath)?, &name)?;
        let dir = lxcpath.join(dir_name(&name));
        staging.ok_or_else(|| busy(&dir, &name))?.commit(&mut ())?;
    }
    Ok(is_interrupted)
}

/// Whether [`complete_restore`] has work to do.
#[must_use]
pub fn is_half_restored(lxcpath: &Path, container: &str) -> bool {
    let plan = Plan::read(lxcpath, container).ok().flatten();
    plan.is_some_and(|it| it.swaps.are_interrupted().unwrap_or_default())
}

/// Deletes what a restore or rollback of a container has prepared or replaced, unless it still runs.
///
/// # Errors
///
/// `Io` or `Btrfs` if something remains.
pub fn discard_restore(lxcpath: &Path, container: &str) -> Result<()> {
    let staging = StagingDir::lock(&Dir::open(lxcpath)?, &ContainerName::new(container)?)?;
    staging.map_or(Ok(()), StagingDir::remove)
}

/// Keeps a replaced container from starting, because its paths and addresses are those of its successor. `home` will be
/// renamed to `path`.
pub(crate) fn make_unstartable(home: &Dir, path: &Path) -> Result<()> {
    if home.find("config")?.is_some() && !is_set_aside(home.path()) {
        home.remove(FORMER_CONFIG)?;
        home.rename("config", FORMER_CONFIG)?;
    }
    let comment = format!("{SET_ASIDE} Its configuration is in {FORMER_CONFIG}.");
    let config = unstartable_config(&comment, &path.join("rootfs"));
    Ok(home.replace("config", config.as_bytes(), 0o600, None)?)
}

/// A configuration with which a directory stays a container that can be removed, but cannot start.
pub(crate) fn unstartable_config(comment: &str, rootfs: &Path) -> String {
    let rootfs = rootfs.display();
    format!("{comment}\nlxc.rootfs.path = dir:{rootfs}\nlxc.hook.pre-start = /bin/false\n")
}

/// Whether a restore or a move has replaced the container in this directory.
pub(crate) fn is_set_aside(home: &Path) -> bool {
    let config = bounded_read::read(home.join("config"), Limit::CONFIG);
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
        let name = entry.to_str().and_then(|name| name.strip_prefix(PREFIX));
        let Some(Ok(name)) = name.map(ContainerName::new) else {
            continue;
        };
        if is_beginning(&lxcpath, &name) {
            continue;
        }
        let dir = lxcpath.path().join(&entry);
        let removed = StagingDir::lock(&lxcpath, &name).and_then(|left| {
            left.filter(|it| !it.is_waiting())
                .map(StagingDir::remove)
                .transpose()
        });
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
