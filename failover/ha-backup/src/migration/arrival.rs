//! The steps of a move in its destination store.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::{Access, ReceiveOptions, ReceivedUuid, Subvolume};
use confined_fs::{Dir, Flags, Loss};
use ha_container::import::Import;
use ha_container::subvolumes::{Quota, as_subvolume, remove_tree};
use ha_container::{Budget, disk_limits};
use node_ops::paths::resolve;
use node_ops::{files, shown};

use super::wire::{BackupSnapshot, History, Home, Message, NamedSnapshot, Tree};
use super::{Obstacle, Paths, Pool};
use crate::error::{At, Context, Result, ensure, error};
use crate::layout::{create_container_dir, write_config};
use crate::lineage;
use crate::manifest::Manifest;
use crate::pieces::Pieces;
use crate::restore::{Counted, seal};

/// The container's directory in the pool while it is assembled, and when it is complete and on disk.
const INCOMPLETE: &str = "incomplete";
const COMPLETE: &str = "complete";
/// Has the [`identity`] of the copy, from just before that gets the container's name.
const PLACED: &str = "placed";
/// The name of a subvolume in the repository until it is read-only again.
const ARRIVING: &str = ".arriving";

/// A container in the store to which it moves. Each step can be repeated, and returns the errors of the store.
#[derive(Debug)]
pub struct Arrival(pub Paths);

#[allow(clippy::missing_errors_doc, reason = "stated for the type")]
impl Arrival {
    /// Lists what the store already has under the container's name.
    #[must_use]
    pub fn obstacles(&self) -> Vec<Obstacle> {
        if let Some(obstacle) = self.0.earlier_move() {
            return vec![obstacle];
        }
        let has_files = |dir: &Path| dir.read_dir().is_ok_and(|mut all| all.next().is_some());
        let mut all = Vec::new();
        let mut add = |path: &Path, remedy: &str| {
            let (problem, remedy) = (format!("{} already exists", shown(path)), remedy.to_owned());
            all.push(Obstacle { problem, remedy });
        };
        let remove = "delete that container with `failover remove-container`";
        if self.0.home().symlink_metadata().is_ok() {
            add(&self.0.home(), remove);
        } else if has_files(&self.0.snapshots) {
            add(&self.0.snapshots, remove);
        }
        if let Some(dir) = self.0.backups().filter(|dir| has_files(dir)) {
            let remedy = "it holds the snapshots of another container of this name; rename it, and its directory on the backup target";
            add(&dir, remedy);
        }
        all
    }

    /// Fails unless the store can take so many bytes, and keep its reserve.
    pub fn require_space(&self, bytes: u64) -> Result<()> {
        let lxcpath = Dir::open(resolve(&self.0.lxcpath))?;
        Budget::new(&lxcpath).reserve(bytes).at(&self.0.mount)
    }

    /// The subvolumes that earlier transfers have left in the pool.
    pub fn received(&self) -> Result<BTreeSet<String>> {
        let mut all = BTreeSet::new();
        let path = self.0.lxcpath.join(self.pool_name());
        if !path.exists() {
            return Ok(all);
        }
        let pool = Dir::open(resolve(&path))?;
        for name in pool.names()? {
            let info = as_subvolume(&pool.inode(&name)?).map(|it| it.info());
            let info = info.transpose()?;
            if info.is_some_and(|it| it.access == Access::ReadOnly && it.received_uuid.is_some()) {
                all.extend(name.into_string());
            }
        }
        Ok(all)
    }

    /// Reads a transfer, and returns what the result lacks. The result of `lock_repository` is held while that changes.
    pub fn receive<L>(
        &self,
        mut input: impl BufRead,
        lock_repository: impl Fn() -> L,
    ) -> Result<Vec<String>> {
        let pool = self.pool()?;
        btrfs_ops::remove_partial_receives(&pool.dir)?;
        let mut budget = Budget::new(&pool.dir);
        let lost = loop {
            match Message::read(&mut input)? {
                Message::Subvolume(name) => {
                    remove_tree(&pool.dir, &name)?;
                    let mut pieces = Pieces::new(&mut input);
                    let options = ReceiveOptions::new().name(&name).sparse();
                    btrfs_ops::receive(&pool.dir, Counted(&mut pieces, &mut budget), &options)?;
                }
                Message::Advance => break Vec::new(),
                Message::Container(home) => break assemble_home(&pool, &home, &mut budget)?,
                Message::History(history) => {
                    let _lock = lock_repository();
                    break self.install(&pool, &history, &mut budget)?;
                }
            }
        };
        pool.flush()?;
        Ok(ha_container::described(&lost))
    }

    /// Gives the copy the container's name. The original must be retired.
    pub fn place(&self) -> Result<()> {
        let (pool, name) = (self.pool()?, &self.0.container);
        if pool.dir.find(COMPLETE)?.is_some() {
            let copy = identity(&pool.dir.path().join(COMPLETE)).at(pool.dir.path())?;
            pool.dir.replace(PLACED, copy.as_bytes(), 0o600, None)?;
            let renamed = pool
                .lxcpath
                .rename(Path::new(&pool.name).join(COMPLETE), name);
            renamed.context("another container has taken its name; remove that first")?;
        }
        ensure!(
            self.is_placed(),
            NoContainer,
            "the copy of container {} was deleted",
            shown(name)
        );
        pool.flush()
    }

    /// Deletes the pool.
    pub fn clean_up(&self) -> Result<()> {
        self.pool()?.remove()
    }

    /// Whether a complete copy exists, under its hidden name or the container's.
    #[must_use]
    pub fn has_copy(&self) -> bool {
        self.is_placed()
            || self
                .0
                .lxcpath
                .join(self.pool_name())
                .join(COMPLETE)
                .exists()
    }

    /// Whether the container has arrived, and its move has not ended.
    pub(super) fn is_placed(&self) -> bool {
        let pool = self.0.lxcpath.join(self.pool_name());
        let copy = bounded_read::read_to_string(pool.join(PLACED), Limit::STATE).ok();
        copy.is_some() && copy == identity(&self.0.home()).ok()
    }

    fn pool_name(&self) -> String {
        format!("{}{}", ha_container::migration::INCOMING, self.0.container)
    }

    fn pool(&self) -> Result<Pool> {
        Pool::open(&self.0, self.pool_name())
    }

    fn install(
        &self,
        pool: &Pool,
        history: &History,
        budget: &mut Budget<'_>,
    ) -> Result<Vec<Loss>> {
        let mut lost = Vec::new();
        for snapshot in &history.snapshots {
            files::make_dirs(&self.0.snapshots, files::PRIVATE_DIR)?;
            let dir = Dir::open(resolve(&self.0.snapshots))?;
            lost.extend(install_named(&pool.dir, &dir, snapshot, budget)?);
        }
        for snapshot in &history.backups {
            let repository = self.0.repository.as_ref().ok_or_else(|| {
                error!(
                    NoRepository,
                    "the destination store has no backups; run `failover enable backups`"
                )
            })?;
            let dir = resolve(&create_container_dir(repository, &self.0.container)?);
            install_backup(&pool.dir, &Dir::open(dir)?, snapshot)?;
        }
        Ok(lost)
    }
}

/// Tells a directory from another that has taken its name.
fn identity(dir: &Path) -> std::io::Result<String> {
    let metadata = dir.symlink_metadata()?;
    let created = metadata.created()?.duration_since(std::time::UNIX_EPOCH);
    Ok(format!(
        "{} {}",
        metadata.ino(),
        created.unwrap_or_default().as_nanos()
    ))
}

/// Opens a part of a tree in the pool.
fn part(pool: &Dir, tree: &Tree, number: u32) -> Result<Dir> {
    let name = tree.parts.get(number as usize);
    Ok(pool.dir(name.ok_or_else(|| error!(Damaged, "the transfer lacks part {number}"))?)?)
}

/// Puts writable snapshots of the nested subvolumes in their places below `top`.
fn add_nested(pool: &Dir, tree: &Tree, top: &Dir) -> Result<()> {
    for nested in &tree.nested {
        let source = Subvolume::from_fd(part(pool, tree, nested.part)?.into())?;
        let (dir, name) = top.parent_of(nested.path.path())?;
        let create = || source.snapshot(&dir, name, Access::ReadWrite);
        dir.inode("")?.unnoticed(create)??;
    }
    Ok(())
}

/// Sets the inode flags, read-only flags and quotas of the tree that is `name` in `parent`.
fn seal_tree(parent: &Dir, name: &str, tree: &Tree, budget: &mut Budget<'_>) -> Result<Vec<Loss>> {
    let sealed = seal::Tree {
        name: name.as_ref(),
        flags: &tree.flags,
        quota: &Quota::default(),
        nested: &tree.nested,
        may_refuse: true,
    };
    let mut lost = seal::seal(parent, &sealed, &Manifest::default(), budget)?;
    if tree.unrecorded > 0 {
        let what = format!("the inode flags of {} files", tree.unrecorded);
        lost.push(Loss::new("/", what));
    }
    Ok(lost)
}

fn assemble_home(pool: &Pool, source: &Home, budget: &mut Budget<'_>) -> Result<Vec<Loss>> {
    // The copy of an earlier attempt is out of date. It loses its name first, so that no part of it looks complete.
    remove_tree(&pool.dir, INCOMPLETE)?;
    if pool.dir.find(COMPLETE)?.is_some() {
        pool.dir.rename(COMPLETE, INCOMPLETE)?;
        remove_tree(&pool.dir, INCOMPLETE)?;
    }
    pool.dir.remove(PLACED)?;
    let (home, tree) = (pool.dir.create_dir(INCOMPLETE, 0o770)?, &source.tree);
    let plain = part(&pool.dir, tree, 0)?.dir(source.within.path())?;
    let mut lost = Import::directory(plain.path(), &home, Duration::MAX)?.seal(&home)?;
    add_nested(&pool.dir, tree, &home)?;
    for (path, content) in &source.rewritten {
        let file = home.inode(path.path())?;
        let mode = file.metadata().mode() & 0o777;
        home.replace(path.path(), &content.0, mode, Some(file.owner()))?;
    }
    let lineage = Manifest {
        predecessors: source.stores.clone(),
        ..Manifest::default()
    };
    lineage::inherit(&home, &lineage)?;
    if source.quotas().next().is_some() {
        disk_limits::count(&home)?;
    }
    lost.extend(seal_tree(&pool.dir, INCOMPLETE, tree, budget)?);
    pool.flush()?;
    pool.dir.rename(INCOMPLETE, COMPLETE)?;
    Ok(lost)
}

fn install_named(
    pool: &Dir,
    dir: &Dir,
    NamedSnapshot { name, record, tree }: &NamedSnapshot,
    budget: &mut Budget<'_>,
) -> Result<Vec<Loss>> {
    let record_name = format!("{name}.json");
    if let Some(present) = dir.find(&record_name)? {
        ensure!(
            present.read(Limit::STATE.bytes())?.as_ref() == record.as_ref().map(|it| &it.0),
            AlreadyExists,
            "the container has a new snapshot `{}`, like one that it had before; delete the new one",
            shown(name)
        );
        return Ok(Vec::new());
    }
    // Without its record, it is what an interrupted run has left.
    remove_tree(dir, name)?;
    let source = Subvolume::from_fd(part(pool, tree, 0)?.into())?;
    let (snapshot, top) = (
        source.snapshot(dir, name, Access::ReadWrite)?,
        dir.dir(name)?,
    );
    add_nested(pool, tree, &top)?;
    let (mut kept, mut lost) = (Tree::default(), Vec::new());
    (kept.flags, kept.nested) = (tree.flags.clone(), tree.nested.clone());
    kept.unrecorded = tree.unrecorded;
    kept.nested
        .iter_mut()
        .for_each(|nested| nested.quota = Quota::default());
    // Setting this flag rewrites a file, after which each snapshot would take the file's whole size.
    for file in &mut kept.flags {
        let has_data = |it: confined_fs::Inode| it.metadata().is_file() && it.metadata().len() > 0;
        if file.flags & Flags::NO_COW.bits() != 0 && top.inode(file.path.path()).is_ok_and(has_data)
        {
            file.flags &= !Flags::NO_COW.bits();
            let path = Path::new("/").join(file.path.path());
            lost.push(Loss::new(path, format!("inode flag C in snapshot {name}")));
        }
    }
    lost.extend(seal_tree(dir, name, &kept, budget)?);
    snapshot.make_read_only()?;
    btrfs_ops::sync(dir)?;
    if let Some(record) = record {
        dir.replace(record_name, &record.0, 0o600, None)?;
    }
    Ok(lost)
}

/// Moves the received subvolumes themselves, which know each other as parents, so that they can be sent incrementally.
fn install_backup(pool: &Dir, dir: &Dir, snapshot: &BackupSnapshot) -> Result<()> {
    write_config(&dir.path().join(&snapshot.name), &snapshot.config.0)?;
    for (name, in_pool) in &snapshot.components {
        if dir.find(name)?.is_some() {
            continue;
        }
        let subvolume = Subvolume::from_fd(pool.dir(in_pool)?.into())?;
        let info = subvolume.info()?;
        let (origin, transaction) = (info.received_uuid.zip(info.stransid))
            .ok_or_else(|| error!(Damaged, "snapshot {name} was not received"))?;
        remove_tree(dir, ARRIVING)?;
        // A read-only subvolume cannot change its directory.
        subvolume.make_writable(ReceivedUuid::Clear)?;
        let flags = nix::fcntl::RenameFlags::RENAME_NOREPLACE;
        let moved = nix::fcntl::renameat2(pool, in_pool.as_str(), dir, ARRIVING, flags);
        moved.at(dir.path())?;
        subvolume.set_received(origin, transaction)?;
        subvolume.make_read_only()?;
        dir.rename(ARRIVING, name)?;
    }
    Ok(())
}
