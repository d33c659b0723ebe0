//! A temporary repository of one snapshot, in `LXCPATH/.backup-fetched.NAME`: a backup that is downloaded while the
//! container that it replaces still runs, or the snapshot from which a clone is made.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::{SendOptions, Subvolume};
use confined_fs::Dir;
use ha_container::Budget;
use ha_container::subvolumes::remove_tree;
use nix::fcntl::{Flock, FlockArg};
use node_ops::shown;

use super::rootfs::RootfsRestore;
use super::{Purpose, RestoreReport, RestoreSource, prepare_lxcpath};
use crate::catalogue::components;
use crate::error::{At, Error, Result, error};
use crate::event::Observer;
use crate::layout::write_config;
use crate::location::Streams;
use crate::mounted::file_system_of;
use crate::repository::Repository;
use crate::snapshot::SnapshotOptions;

pub(crate) const PREFIX: &str = ".backup-fetched.";
/// A download that no restore has used for this long is a leftover.
const LIFETIME: Duration = Duration::from_secs(3600);

pub(crate) fn directory(lxcpath: &Path, container: &str) -> PathBuf {
    lxcpath.join(format!("{PREFIX}{container}"))
}

impl Repository {
    /// Whether this local repository has the snapshot, complete.
    pub(crate) fn has(&self, container: &str, snapshot: &str) -> bool {
        let entries = self.entries(container).unwrap_or_default();
        (entries.iter()).any(|it| it.name == snapshot && it.defect().is_none())
    }

    /// Whether a restore into `lxcpath` can share the blocks of this local snapshot, and they are intact. They may be
    /// the very ones whose damage is the reason for the restore, so all are read, unless [`note_as_read`] says that they were.
    pub(crate) fn can_share(&self, (container, snapshot): (&str, &str), lxcpath: &Path) -> bool {
        let was_read = || {
            Dir::open(directory(lxcpath, container))?
                .dir(container)?
                .inode(snapshot)
        };
        let read = |name: &str| -> Result<u64> {
            let subvolume = Subvolume::open(self.dir.join(container).join(name))?;
            let mut stream = subvolume.send(&SendOptions::new())?;
            io::copy(&mut stream, &mut io::sink()).at(&self.dir)
        };
        let is_intact = || {
            let mut entries = self.entries(container).unwrap_or_default();
            entries.retain(|it| it.name == snapshot);
            components(&entries).all(|(name, _)| read(&name).is_ok())
        };
        self.has(container, snapshot)
            && file_system_of(&self.dir) == file_system_of(lxcpath)
            && (was_read().is_ok_and(|it| it.metadata().is_file()) || is_intact())
    }

    pub(crate) fn fetch(
        &self,
        source: RestoreSource<'_>,
        lxcpath: &Path,
        observer: &mut dyn Observer,
    ) -> Result<()> {
        let container = lxc_rs::ContainerName::new(source.container)?;
        let (container, dir) = (container.as_str(), self.dir.join(source.container));
        prepare_lxcpath(lxcpath, observer)?;
        let all = self.restorable_entries(container)?;
        let entry = source.find(&dir, &all, Purpose::Replace)?;
        let (config, mut manifest) = self.read_config(container, entry)?;
        let (into, _lock) = begin(lxcpath, container)?;
        let home = into.create_dir(container, 0o700)?;
        let download = RootfsRestore {
            home: &home,
            dir: &dir,
            streams: Streams {
                repository: self,
                container,
            },
            all: &all,
            entry,
        };
        let fetched = (Budget::for_restore(&home).at(home.path()))
            .and_then(|mut budget| download.receive(&mut manifest, &mut budget, observer))
            .and_then(|()| write_config(&home.path().join(&entry.name), &manifest.embed(&config)?));
        fetched.inspect_err(|_| drop(discard(lxcpath, container)))
    }
}

/// Leaves an empty file in the place of the download, which says that the store's own snapshot is intact. Fails if the
/// store has no room even for a restore from that.
pub(crate) fn note_as_read(lxcpath: &Path, (container, snapshot): (&str, &str)) -> Result<()> {
    let store = Dir::open(lxcpath)?;
    let room = Budget::for_restore(&store).and_then(|mut budget| budget.reserve(0));
    room.at(lxcpath)?;
    let (dir, _lock) = begin(lxcpath, container)?;
    Ok(dir
        .create_dir(container, 0o700)?
        .replace(snapshot, b"", 0o600, None)?)
}

/// Copies a container as it is now, to the new, stopped container `name`. The copy is what [`Repository::restore`] makes of
/// a [snapshot](Repository::snapshot), and shares its blocks with the original.
///
/// # Errors
///
/// Those of the two.
pub fn clone_container(
    (lxcpath, container): (&Path, &str),
    name: &str,
    options: &SnapshotOptions,
    observer: &mut dyn Observer,
) -> Result<RestoreReport> {
    let (dir, _lock) = begin(lxcpath, lxc_rs::ContainerName::new(name)?.as_str())?;
    let repository = Repository::new(dir.path()).select([container]);
    let cloned = (repository.snapshot(lxcpath, options, observer)).and_then(|mut taken| {
        Error::combine(&mut taken.failures)?;
        let source = RestoreSource::new(container, Some(&taken.name));
        repository.restore(source, lxcpath, name, observer)
    });
    // A later snapshot run deletes what stays.
    let _ = discard(lxcpath, name);
    cloned
}

/// Creates and locks the empty repository for the container that is to be restored.
fn begin(lxcpath: &Path, container: &str) -> Result<(Dir, Flock<File>)> {
    let dir = Dir::open(lxcpath)?.create_dirs(format!("{PREFIX}{container}"), 0o700)?;
    let lock = lock(dir.path()).ok_or_else(|| {
        let container = shown(container);
        error!(
            Busy,
            "container {container} is being restored by another process"
        )
    })?;
    for name in dir.names()? {
        remove_tree(&dir, name)?;
    }
    Ok((dir, lock))
}

pub(crate) fn discard(lxcpath: &Path, container: &str) -> Result<()> {
    let name = format!("{PREFIX}{container}");
    Ok(remove_tree(&Dir::open(lxcpath)?, name)?)
}

/// Deletes the download of a restore that has failed or was killed.
pub(crate) fn discard_if_abandoned(lxcpath: &Path, container: &str) -> Result<()> {
    let dir = directory(lxcpath, container);
    let changed = dir.join(container).metadata().and_then(|it| it.modified());
    let is_recent = changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < LIFETIME));
    match lock(&dir).filter(|_| !is_recent) {
        Some(_lock) => discard(lxcpath, container),
        None => Ok(()),
    }
}

fn lock(dir: &Path) -> Option<Flock<File>> {
    let dir = OwnedFd::from(Dir::open(dir).ok()?);
    Flock::lock(File::from(dir), FlockArg::LockExclusiveNonblock).ok()
}
