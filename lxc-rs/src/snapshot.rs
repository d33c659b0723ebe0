//! Snapshots of a container.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;

use crate::clone::CloneOptions;
use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::copied;
use crate::ended::{Ended, Nothing, run};
use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::layout::{self, Snapshot};
use crate::partial::marker;
use crate::path::ContainerName;
use crate::rootfs::Rootfs;
use crate::state::Outcome;
use crate::tree;
use crate::wire::{Reply, Restore, Verb};

/// How a snapshot is taken.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SnapshotOptions {
    comment: Option<Vec<u8>>,
    allow_copy: bool,
}

impl SnapshotOptions {
    /// Without a comment.
    pub fn new() -> Self {
        Self::default()
    }

    /// A comment that is stored with the snapshot.
    pub fn comment(mut self, comment: impl Into<Vec<u8>>) -> Self {
        self.comment = Some(comment.into());
        self
    }

    /// Allows a full copy, file by file, if the root file system is not a
    /// subvolume. Otherwise this is refused.
    pub fn allow_copy(mut self) -> Self {
        self.allow_copy = true;
        self
    }
}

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
    /// of container engines), because no snapshot contains them. Otherwise a
    /// restore is refused if there are any.
    pub fn lose_nested_subvolumes(mut self) -> Self {
        self.lose_nested = true;
        self
    }

    /// Allows a copy, file by file, for the drivers `dir` (the whole root file
    /// system) and `overlay` (the container's changes). Otherwise this is
    /// refused. The copy may take longer than the deadline, and needs space for
    /// another root file system meanwhile.
    pub fn allow_copy(mut self) -> Self {
        self.allow_copy = true;
        self
    }
}

impl Nothing for Snapshot {}

impl Container {
    /// Takes a snapshot of the stopped container: root file system,
    /// configuration, comment.
    ///
    /// With `btrfs:` it is a writable Btrfs snapshot, which needs no space and
    /// almost no time; this is checked afterwards. Subvolumes inside the root
    /// file system are not included, see [`Snapshot::nested_subvolumes`]. It is
    /// on disk when this returns.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyRunning`]: liblxc cannot snapshot running containers
    /// (freeze it and use [`Container::clone_to`] with
    /// [`CloneOptions::allow_running`]). [`ErrorKind::WrongDriver`] if the root
    /// file system is not `btrfs:` and the snapshot would be a copy.
    /// [`ErrorKind::Refused`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath, SnapshotOptions};
    /// use std::time::Duration;
    ///
    /// let app = Container::open(&LxcPath::new("/srv/store1/containers")?, "app")?;
    /// let snapshot = app.snapshot(&SnapshotOptions::new(), Duration::from_secs(60))?.done()?;
    /// println!("{}", snapshot.name);
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-snapshot")]
    pub fn snapshot(
        &self,
        options: &SnapshotOptions,
        deadline: Duration,
    ) -> Result<Outcome<Snapshot>> {
        const CALL: &str = "snapshot";
        marker::refuse(CALL, self.lxcpath(), self.name())?;
        let rootfs = self.rootfs()?;
        self.check_driver(CALL, rootfs.as_ref(), options.allow_copy)?;
        let nested = rootfs.and_then(|rootfs| rootfs.nested_subvolumes().ok());
        let call = self.call(CALL, Verb::Snapshot, deadline);
        let number = match run(&call)? {
            Ended::Reply(Reply::Number { number }, _) => number,
            ended => return self.outcome(&call, ended),
        };
        let mut snapshot = self
            .complete_snapshot(number, options)
            .map_err(Error::after_change)?;
        snapshot.nested_subvolumes = nested.unwrap_or(0);
        Ok(Outcome::Done(snapshot))
    }

    /// Adds the comment to a new snapshot, checks it, and flushes it.
    fn complete_snapshot(&self, number: i32, options: &SnapshotOptions) -> Result<Snapshot> {
        const CALL: &str = "snapshot";
        let mut snapshot = self.find_snapshot(CALL, &format!("snap{number}"))?;
        if let Some(comment) = &options.comment {
            let file = snapshot.dir.join("comment");
            let write = || {
                let mut file = File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(&file)?;
                file.write_all(comment)
            };
            write().map_err(|error| {
                let detail = format!("the snapshot is there, but not {}", file.display());
                self.io(CALL, &detail, error)
            })?;
            snapshot.comment = Some(comment.clone());
        }
        if !options.allow_copy && !snapshot.is_subvolume() {
            let detail = format!("{} is no subvolume but a copy", snapshot.dir.display());
            return Err(self.error(CALL, ErrorKind::WrongDriver, detail));
        }
        self.flush(CALL)?;
        Ok(snapshot)
    }

    /// The snapshots, sorted by number. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
    #[doc(alias = "snapshot_list")]
    pub fn snapshots(&self) -> Result<Vec<Snapshot>> {
        layout::snapshots(&self.dir())
    }

    /// Restores the stopped container from a snapshot, which is kept.
    ///
    /// The new root file system is complete before the old one is changed, and
    /// the two are exchanged in one step. Then the configuration is replaced by
    /// that of the snapshot, and the old root file system is deleted. Hardware
    /// address and host name are those of the snapshot. (liblxc's own restore
    /// destroys the original first, so that a crash in between loses it, and
    /// generates new addresses and names.) Clone hooks are not run.
    ///
    /// After a crash, the container has either the old or the new root file
    /// system, and the same call completes the restore. A handle that was
    /// opened before still has the old configuration in memory.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::SnapshotMissing`]; [`ErrorKind::AlreadyRunning`];
    /// [`ErrorKind::NestedSubvolumes`]; [`ErrorKind::WrongDriver`] unless
    /// container and snapshot are both of the same driver, `btrfs`, or with
    /// [`RestoreOptions::allow_copy`] `dir` or `overlay` over the same lower
    /// directory; [`ErrorKind::Io`] with the path and the errno.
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
        marker::refuse(CALL, self.lxcpath(), self.name())?;
        let snapshot = self.find_snapshot(CALL, snapshot)?;
        let rootfs = self.rootfs()?;
        self.check_driver(CALL, rootfs.as_ref(), options.allow_copy)?;
        let (Some(rootfs), Some(from)) = (rootfs, snapshot.rootfs.clone()) else {
            let detail = "there is no root file system to put back";
            return Err(self.error(CALL, ErrorKind::RootfsMissing, detail));
        };
        if rootfs.driver.as_deref() != Some("btrfs") {
            return self.restore_copy(&snapshot, &from, &rootfs, deadline);
        }
        if !snapshot.is_subvolume() {
            let detail = format!("{} is no subvolume", from.path.display());
            return Err(self.error(CALL, ErrorKind::WrongDriver, detail));
        }
        if tree::ordinary_user() {
            let detail = "it takes a snapshot of a subvolume that belongs to somebody inside, \
                which only root may: make a new container of it, by restore_snapshot_as";
            return Err(self.error(CALL, ErrorKind::NoPermission, detail));
        }
        let nested = rootfs
            .nested_subvolumes()
            .map_err(|error| self.io(CALL, "the root file system cannot be examined", error))?;
        if nested > 0 && !options.lose_nested {
            let detail = format!(
                "{} has {nested} subvolumes inside, which are in no snapshot and would be lost",
                rootfs.path.display()
            );
            return Err(self.error(CALL, ErrorKind::NestedSubvolumes, detail));
        }
        let config = self.restored_config(CALL, &snapshot, &rootfs)?;
        let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
        let restore = Restore {
            from: Some(bytes(&from.path)),
            aside: bytes(&aside(&rootfs.path)),
            rootfs: bytes(&rootfs.path),
            config_file: bytes(&self.config_file()),
            config: config.to_bytes(),
        };
        let call = self.call(CALL, Verb::Restore { restore }, deadline);
        self.outcome(&call, run(&call)?)
    }

    /// For drivers whose snapshots are copies: the new copy is complete before
    /// it is exchanged with the current files.
    fn restore_copy(
        &self,
        snapshot: &Snapshot,
        from: &Rootfs,
        rootfs: &Rootfs,
        deadline: Duration,
    ) -> Result<Outcome> {
        const CALL: &str = "restore_snapshot";
        let (source, target) = match (from.parts(), rootfs.parts()) {
            (Some((None, source)), Some((None, target))) => (source, target),
            (Some((Some(lower), source)), Some((Some(own), target))) if lower == own => {
                (source, target)
            }
            _ => {
                let (from, to) = (from.to_value(), rootfs.to_value());
                let detail = format!(
                    "{} cannot be put in the place of {}: make a new container of it, by restore_snapshot_as",
                    from.display(),
                    to.display()
                );
                return Err(self.error(CALL, ErrorKind::WrongDriver, detail));
            }
        };
        for dir in [&source, &target] {
            if !dir.is_dir() {
                let detail = format!("{} is not there", dir.display());
                return Err(self.error(CALL, ErrorKind::RootfsMissing, detail));
            }
        }
        if tree::ordinary_user() {
            let detail = "it gives files to users inside, which only root may";
            return Err(self.error(CALL, ErrorKind::NoPermission, detail));
        }
        if let Some(unknown) = self.require_stopped(CALL, deadline)? {
            return Ok(Outcome::Unknown(unknown));
        }
        let config = self.restored_config(CALL, snapshot, rootfs)?;
        let aside = aside(&target);
        let failed = |error| self.io(CALL, "the snapshot cannot be copied", error);
        // Left by an interrupted restore.
        match std::fs::remove_dir_all(&aside) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(failed(error));
            }
            _ => {}
        }
        let copied = std::fs::create_dir(&aside).and_then(|()| tree::copy(&source, &aside));
        if let Err(error) = copied {
            // If something remains, the next restore removes it.
            let _ = std::fs::remove_dir_all(&aside);
            return Err(failed(error));
        }
        self.flush(CALL)?;
        let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
        let restore = Restore {
            from: None,
            aside: bytes(&aside),
            rootfs: bytes(&target),
            config_file: bytes(&self.config_file()),
            config: config.to_bytes(),
        };
        let call = self.call(CALL, Verb::Restore { restore }, deadline);
        self.outcome(&call, run(&call)?)
    }

    /// Makes a new container from a snapshot. The options decide whether it
    /// keeps host name and hardware addresses.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::SnapshotMissing`], and as [`Container::clone_to`].
    pub fn restore_snapshot_as(
        &self,
        snapshot: &str,
        name: ContainerName,
        options: &CloneOptions,
        deadline: Duration,
    ) -> Result<Outcome<Self>> {
        const CALL: &str = "restore_snapshot_as";
        let snapshot = self.find_snapshot(CALL, snapshot)?;
        let Some(place) = snapshot.dir.parent() else {
            return Err(self.error(CALL, ErrorKind::SnapshotMissing, "it has no place"));
        };
        // A snapshot has the layout of a container whose lxcpath is this
        // directory.
        let place = self.lxcpath().sibling(place)?;
        let source = Self::open_for(CALL, &place, ContainerName::new(snapshot.name)?)?;
        let into = options.lxcpath_or(self.lxcpath());
        source.clone_for(CALL, name, &options.clone().lxcpath(&into), deadline)
    }

    /// Deletes a snapshot. This cannot be undone.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::SnapshotMissing`], [`ErrorKind::Refused`].
    #[doc(alias = "snapshot_destroy")]
    pub fn destroy_snapshot(&self, snapshot: &str, deadline: Duration) -> Result<Outcome> {
        const CALL: &str = "destroy_snapshot";
        let snapshot = self.find_snapshot(CALL, snapshot)?;
        let verb = Verb::SnapshotDestroy {
            snapshot: snapshot.name.into_bytes(),
        };
        let call = self.call(CALL, verb, deadline);
        self.outcome(&call, run(&call)?)
    }

    /// Deletes all snapshots and keeps the container. This cannot be undone. It
    /// is not an error if there are none.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Refused`]: stops at the first one that cannot be deleted.
    #[doc(alias = "snapshot_destroy_all")]
    pub fn destroy_all_snapshots(&self, deadline: Duration) -> Result<Outcome> {
        self.simple("destroy_all_snapshots", Verb::SnapshotDestroyAll, deadline)
    }

    /// Deletes the stopped container and its snapshots. The snapshots are
    /// deleted first, so they are lost even if the rest fails.
    ///
    /// # Errors
    ///
    /// As [`Container::destroy`], save [`ErrorKind::HasSnapshots`].
    pub fn destroy_with_snapshots(self, deadline: Duration) -> Result<Outcome> {
        let call = self.call("destroy_with_snapshots", Verb::DestroyAll, deadline);
        self.outcome(&call, run(&call)?)
    }

    fn find_snapshot(&self, call: &'static str, name: &str) -> Result<Snapshot> {
        let mut found = self.snapshots()?.into_iter();
        found.find(|snapshot| snapshot.name == name).ok_or_else(|| {
            let detail = format!("there is no snapshot {name:?}");
            self.error(call, ErrorKind::SnapshotMissing, detail)
        })
    }

    /// Refuses a copy where a Btrfs snapshot is expected.
    pub(crate) fn check_driver(
        &self,
        call: &'static str,
        rootfs: Option<&Rootfs>,
        allow_copy: bool,
    ) -> Result<()> {
        let error = |kind, detail| Err(self.error(call, kind, detail));
        match rootfs {
            Some(rootfs) if rootfs.loses_btrfs() => {
                let path = rootfs.path.display();
                let detail = format!(
                    "its root file system is configured as {path} and would be copied: make it btrfs:{path}"
                );
                error(ErrorKind::WrongDriver, detail)
            }
            Some(rootfs) if !exists(&rootfs.path) && rootfs.driver.as_deref() == Some("btrfs") => {
                let detail = format!(
                    "its root file system {} is not there",
                    rootfs.path.display()
                );
                error(ErrorKind::RootfsMissing, detail)
            }
            Some(rootfs) if !allow_copy && rootfs.driver.as_deref() != Some("btrfs") => {
                let driver = rootfs.driver.as_deref().unwrap_or("dir");
                let detail = format!(
                    "its root file system is of driver {driver}, and would be copied file by file"
                );
                error(ErrorKind::WrongDriver, detail)
            }
            _ => Ok(()),
        }
    }

    /// The configuration of a snapshot for the container: paths in the
    /// snapshot's directory become paths in the container's.
    fn restored_config(
        &self,
        call: &'static str,
        snapshot: &Snapshot,
        rootfs: &Rootfs,
    ) -> Result<ConfigFile> {
        let file = snapshot.dir.join("config");
        let text = bounded_read::read(&file, Limit::CONFIG)
            .map_err(|error| self.io(call, "the snapshot's configuration cannot be read", error))?;
        let text = layout::rebase(&text, &snapshot.dir, &self.dir());
        let mut config = ConfigFile::parse(&text);
        config.set("lxc.rootfs.path", rootfs.to_value());
        copied::settle_rootfs(&mut config, rootfs);
        Ok(config)
    }

    /// Flushes the files that liblxc wrote beside the subvolume.
    pub(crate) fn flush(&self, call: &'static str) -> Result<()> {
        let dir = std::fs::File::open(self.lxcpath().as_path());
        dir.and_then(|dir| Ok(nix::unistd::syncfs(&dir)?))
            .map_err(|error: std::io::Error| {
                Error::io(call, "flushing failed", error).at(self.lxcpath().as_path())
            })
    }
}

/// The temporary place for the new root file system, and then for the old one.
fn aside(rootfs: &Path) -> PathBuf {
    let mut name = OsStr::new(".").to_owned();
    name.push(rootfs.file_name().unwrap_or_default());
    name.push(".restore");
    rootfs.with_file_name(name)
}
