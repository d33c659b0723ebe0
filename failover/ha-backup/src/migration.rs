//! Moves a container to another store, with its snapshots. `failover move-container` orders the steps.
//!
//! Each store has a hidden *pool* in its lxcpath. The source takes read-only snapshots into its pool, and sends those
//! that the destination's pool lacks. So every transfer is incremental, and an interrupted one is simply repeated.
//!
//! Three rules keep the container from being lost or from running twice:
//!
//! - The copy has a hidden name, under which nothing starts it, until the original is *retired*. Retiring replaces one
//!   file, the original's configuration, and is the point from which the move only goes forward.
//! - The original is retired only if nothing in it has changed since its last transfer. Otherwise writes would be lost.
//! - The original is deleted only after the destination has the container and its snapshots on disk.

mod arrival;
mod departure;
mod export;
mod target;
mod wire;

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use confined_fs::Dir;
pub use ha_container::migration::{Obstacle, Progress, Scope, Stage};
use ha_container::subvolumes::remove_tree;
use nix::fcntl::{Flock, FlockArg};
use node_ops::shown;

pub use self::arrival::Arrival;
pub use self::departure::Departure;
pub use self::target::move_backups;
use crate::error::{Result, error};

/// Where one store keeps, or will keep, the container.
#[derive(Clone, Debug)]
pub struct Paths {
    /// The container's name.
    pub container: String,
    /// The store's mount point.
    pub mount: PathBuf,
    /// The store's lxcpath.
    pub lxcpath: PathBuf,
    /// The directory of the container's named snapshots.
    pub snapshots: PathBuf,
    /// The repository of the store's backup settings, if it has any.
    pub repository: Option<PathBuf>,
}

impl Paths {
    /// The container's directory.
    #[must_use]
    pub fn home(&self) -> PathBuf {
        self.lxcpath.join(&self.container)
    }

    /// Refuses to begin a move while an earlier one, into this store or out of it, is incomplete.
    fn earlier_move(&self) -> Option<Obstacle> {
        let is_leaving = Departure(self.clone()).progress();
        let is_leaving =
            is_leaving.is_ok_and(|it| matches!(it.stage, Stage::Retired | Stage::Delivered));
        (is_leaving || Arrival(self.clone()).is_placed()).then(|| Obstacle {
            problem: format!(
                "its last move to or from {} was interrupted",
                shown(&self.mount)
            ),
            remedy: "repeat that `failover move-container` first".to_owned(),
        })
    }

    fn backups(&self) -> Option<PathBuf> {
        Some(self.repository.as_ref()?.join(&self.container))
    }
}

/// A pool that this process has locked.
struct Pool {
    lxcpath: Dir,
    name: String,
    dir: Dir,
    _lock: Flock<File>,
}

impl Pool {
    /// Creates the pool `name` if it does not exist.
    fn open(paths: &Paths, name: String) -> Result<Self> {
        let lxcpath = Dir::open(node_ops::paths::resolve(&paths.lxcpath))?;
        let dir = lxcpath.create_dirs(&name, 0o700)?;
        let file = File::from(OwnedFd::from(dir.dir("")?));
        let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|_| {
            error!(
                Busy,
                "`backup admin` of an interrupted move still uses {}; wait for that process, or end it",
                shown(dir.path())
            )
        })?;
        Ok(Self {
            lxcpath,
            name,
            dir,
            _lock: lock,
        })
    }

    fn flush(&self) -> Result<()> {
        Ok(btrfs_ops::sync(&self.dir)?)
    }

    fn remove(self) -> Result<()> {
        // Files last: the source's record tells a rerun that something is left to delete.
        for name in self.dir.names()? {
            if self.dir.inode(&name)?.metadata().is_dir() {
                remove_tree(&self.dir, name)?;
            }
        }
        remove_tree(&self.lxcpath, &self.name)?;
        Ok(btrfs_ops::sync(&self.lxcpath)?)
    }
}
