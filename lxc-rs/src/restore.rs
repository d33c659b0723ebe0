//! Restores snapshots, in place or as a new container.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::{Listed, Quotas, Subvolume};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use crate::clone::CloneOptions;
use crate::clone::named_files::{self, Adoption};
use crate::container::Container;
use crate::destroy::refuse_dependents;
use crate::error::{ErrorKind, Result};
use crate::job::{Job, Needs};
use crate::layout::{self, Snapshot};
use crate::ownership::{belongs_to, refuse_mounts};
use crate::path::ContainerName;
use crate::rootfs::{self, Rootfs};
use crate::state::Outcome;
use crate::storage::{self, Storage};
use crate::{copied, files, tree};

/// How a root file system is restored.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct RestoreOptions {
    lose_nested: bool,
    allow_copy: bool,
}

impl RestoreOptions {
    /// Refuses a restore that would lose nested subvolumes or copy files.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allows losing the subvolumes inside the current root file system (e.g.
    /// of container engines) that the snapshot does not contain. Otherwise a
    /// restore is refused if there are any.
    pub fn lose_nested_subvolumes(mut self) -> Self {
        self.lose_nested = true;
        self
    }

    /// Allows a copy, file by file, for the drivers `dir` (the whole root file
    /// system) and `overlay` (the container's changes). Otherwise this is
    /// refused. The copy needs space for another root file system meanwhile.
    pub fn allow_copy(mut self) -> Self {
        self.allow_copy = true;
        self
    }
}

impl Container {
    /// Restores the stopped container from a snapshot, which is kept.
    ///
    /// The new root file system is complete before the old one is changed, and
    /// the two are exchanged in one step. Then the configuration is replaced by
    /// that of the snapshot, with the includes and the fstab in the container's directory, and the old root file system is deleted. Hardware
    /// address and host name are those of the snapshot. (liblxc's own restore
    /// destroys the original first, so that a crash in between loses it, and
    /// generates new addresses and names.) Clone hooks are not run. Each subvolume keeps the quota limits and the
    /// quota groups that it has now.
    ///
    /// After a crash, the container has either the old or the new root file
    /// system, and the same call completes the restore. A handle that was
    /// opened before still has the old configuration in memory.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::SnapshotMissing`]; [`ErrorKind::AlreadyRunning`];
    /// [`ErrorKind::NestedSubvolumes`]; [`ErrorKind::HasSnapshots`] if clones need its files; [`ErrorKind::WrongDriver`] unless
    /// container and snapshot are both of the same driver, `btrfs`, or with
    /// [`RestoreOptions::allow_copy`] `dir` or `overlay` over the same lower
    /// directory; [`ErrorKind::Refused`] if the root file system is another container's; [`ErrorKind::Io`] with the path
    /// and the errno, also if the root file system is mounted somewhere or has a mount in it.
    ///
    /// # Privileges
    ///
    /// Root: Btrfs allows other users to snapshot only their own subvolumes.
    #[doc(alias = "snapshot_restore")]
    pub fn restore_snapshot(
        &self,
        snapshot: &str,
        options: &RestoreOptions,
        deadline: Duration,
    ) -> Result<Outcome> {
        const CALL: &str = "restore_snapshot";
        let (name, options) = (self.find_snapshot(CALL, snapshot)?.name, options.clone());
        self.job(CALL, Needs::Stopped, deadline, move |job, container| {
            let snapshot = container.find_snapshot(CALL, &name)?;
            let rootfs = container.copyable_rootfs(job, options.allow_copy)?;
            let (source, target) = exchangeable(job, &snapshot, &rootfs)?;
            if !belongs_to(target.files(), &container.dir()) {
                let detail = format!(
                    "{} is also another container's: make a new container, by restore_snapshot_as",
                    target.files().display()
                );
                return Err(job.error(ErrorKind::Refused, detail));
            }
            refuse_dependents(job, &container.dir(), target.files())?;
            refuse_mounts(target.files()).map_err(job.failed("its root file system is in use"))?;
            if !options.lose_nested {
                refuse_nested(job, target.files(), &snapshot, "would be lost", |_| true)?;
            }
            container.restore(job, &snapshot, &source, &target, &rootfs)
        })
    }

    fn restore(
        &self,
        job: &Job,
        snapshot: &Snapshot,
        source: &Storage,
        target: &Storage,
        rootfs: &Rootfs,
    ) -> Result<()> {
        let (saved, aside) = (layout::config(&snapshot.dir)?, target.aside());
        let is_subvolume = matches!(target, Storage::Subvolume(_));
        let prepare = || -> io::Result<_> {
            // An interrupted restore leaves an incomplete copy there, or the old root file system.
            storage::remove(&aside)?;
            source.copy_to(&aside, is_subvolume, true, job)?;
            if is_subvolume {
                carry_quotas(target.files(), &aside)?;
            }
            files::flush(&aside)
        };
        let configure = || -> io::Result<_> {
            let homes = [snapshot.dir.clone()];
            let (mut config, _) =
                named_files::adopt(job, &saved, &homes, &self.dir(), Adoption::Restore)?;
            config.set("lxc.rootfs.path", rootfs.to_value());
            copied::settle_rootfs(&mut config, rootfs);
            files::flush(&self.dir())?;
            Ok(config)
        };
        let prepared = prepare().map_err(job.failed("the snapshot cannot be copied"));
        let exchanged = prepared.and_then(|()| {
            job.begin_change()?;
            renameat2(
                AT_FDCWD,
                &aside,
                AT_FDCWD,
                target.files(),
                RenameFlags::RENAME_EXCHANGE,
            )
            .inspect_err(|_| job.set_changed(false))
            .map_err(job.failed(&format!("{} cannot be exchanged", target.files().display())))?;
            // The configuration must not reach the disk before the exchange.
            files::flush(&aside).map_err(job.failed("the exchange cannot be flushed"))?;
            let config = configure().map_err(job.failed("the configuration cannot be restored"))?;
            config.write(self.config_file())
        });
        let removed = storage::remove(&aside)
            .map_err(job.failed("the old root file system cannot be deleted"));
        exchanged.and(removed)
    }

    /// Makes a new container from a snapshot. The options decide whether it
    /// keeps host name and hardware addresses. Directories of data in the container's directory are in no snapshot,
    /// so it gets them as they are now.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::SnapshotMissing`]; [`ErrorKind::NestedSubvolumes`] if the snapshot has an empty directory where the
    /// container has a subvolume, as one by `lxc-snapshot` does; and as [`Container::clone_to`].
    pub fn restore_snapshot_as(
        &self,
        snapshot: &str,
        name: ContainerName,
        options: &CloneOptions,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        const CALL: &str = "restore_snapshot_as";
        let (snapshot, options) = (snapshot.to_owned(), options.clone());
        self.job(CALL, Needs::AnyState, deadline, move |job, container| {
            let snapshot = container.find_snapshot(CALL, &snapshot)?;
            if let Some(rootfs) = container.rootfs()? {
                refuse_nested(
                    job,
                    &rootfs.path,
                    &snapshot,
                    "would be empty",
                    rootfs::is_placeholder,
                )?;
            }
            // A snapshot has the layout of a container whose lxcpath is this directory.
            let place = container
                .lxcpath()
                .sibling(&layout::snapshots_dir(&container.dir()))?;
            let source = Self::open_for(CALL, &place, ContainerName::new(snapshot.name)?)?;
            let homes = vec![snapshot.dir, container.dir()];
            source.clone_as(job, container.lxcpath(), name, &options, homes)
        })
    }
}

/// The storage of a snapshot, and the one that it can replace.
fn exchangeable(job: &Job, snapshot: &Snapshot, rootfs: &Rootfs) -> Result<(Storage, Storage)> {
    const OTHER_WAY: &str = "make a new container of it, by restore_snapshot_as";
    let Some(saved) = &snapshot.rootfs else {
        return Err(job.error(
            ErrorKind::RootfsMissing,
            "there is no root file system to put back",
        ));
    };
    if tree::ordinary_user() {
        let detail =
            format!("its files belong to users inside, so only root may copy them: {OTHER_WAY}");
        return Err(job.error(ErrorKind::NoPermission, detail));
    }
    let same_kind = |(source, target): &(Storage, Storage)| {
        source.moved_to(&snapshot.dir) == target.moved_to(&snapshot.dir)
    };
    let Some(pair) = Storage::of(saved)
        .zip(Storage::of(rootfs))
        .filter(same_kind)
    else {
        let (from, to) = (saved.to_value(), rootfs.to_value());
        let detail = format!(
            "{} cannot be put in the place of {}: {OTHER_WAY}",
            from.display(),
            to.display()
        );
        return Err(job.error(ErrorKind::WrongDriver, detail));
    };
    if !pair.0.files().is_dir() {
        let detail = format!("{} is not there", pair.0.files().display());
        return Err(job.error(ErrorKind::RootfsMissing, detail));
    }
    Ok(pair)
}

/// Refuses if a subvolume inside `current` is none in the snapshot, and what is there instead `matters`.
fn refuse_nested(
    job: &Job,
    current: &Path,
    snapshot: &Snapshot,
    fate: &str,
    matters: fn(&Path) -> bool,
) -> Result<()> {
    let saved = snapshot
        .rootfs
        .as_ref()
        .map_or(&snapshot.dir, |rootfs| &rootfs.path);
    let paths =
        |root| rootfs::nested_paths(root).map_err(job.failed("its subvolumes cannot be listed"));
    let kept = paths(saved)?;
    let is_lost = |path: &PathBuf| !kept.contains(path) && matters(&saved.join(path));
    match paths(current)?.into_iter().find(is_lost) {
        None => Ok(()),
        Some(path) => {
            let detail = format!(
                "the subvolume {} is not in {}, and {fate}",
                current.join(path).display(),
                snapshot.name
            );
            Err(job.error(ErrorKind::NestedSubvolumes, detail))
        }
    }
}

/// Gives each subvolume of `new` the quota of the one with the same path in `old`.
fn carry_quotas(old: &Path, new: &Path) -> io::Result<()> {
    let (from, to) = (Subvolume::open(old)?, Subvolume::open(new)?);
    let quotas = Quotas::read(&from)?;
    let before = rootfs::nested(old)?;
    for Listed { path, info, .. } in rootfs::nested(new)? {
        if let Some(original) = before.iter().find(|listed| listed.path == path) {
            quotas.apply(&to, info.id, &quotas.of(original.info.id))?;
        }
    }
    Ok(quotas.apply(&to, to.id()?, &quotas.of(from.id()?))?)
}
