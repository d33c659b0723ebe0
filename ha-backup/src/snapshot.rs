//! Takes consistent snapshots of containers.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::{
    Access, DeleteOptions, Freeze, Generation, Member, ReceivedUuid, Subvolume, snapshot_group,
};
use confined_fs::Dir;
use ha_container::Usage;
use ha_container::users::Neighbours;
use lxc_rs::{ConfigFile, Container, ContainerName, ErrorKind, LxcPath, State};
use node_ops::shown;

use crate::error::{At, Error, Result, error};
use crate::event::{Event, Observer};
use crate::freeze::{FreezeLock, Freezer};
use crate::layout::{
    create_container_dir, part_name, remove_unused_config, require_btrfs, snapshot_name,
    write_config,
};
use crate::manifest::Manifest;
use crate::orphans::remove_orphans;
use crate::parts::Parts;
use crate::repository::{Repository, name_list};
use crate::staging::{open_lxcpath, remove_abandoned};

/// Options of [`Repository::snapshot`].
#[derive(Clone, Debug)]
#[must_use]
pub struct SnapshotOptions {
    freeze: bool,
    freeze_timeout: Duration,
    timeout: Duration,
    thaw_helper: Vec<OsString>,
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        Self {
            freeze: true,
            freeze_timeout: Duration::from_secs(5),
            timeout: Duration::from_secs(30),
            thaw_helper: Vec::new(),
        }
    }
}

impl SnapshotOptions {
    /// Sets whether running containers are frozen during the snapshot. The default is true.
    pub fn freeze(mut self, freeze: bool) -> Self {
        self.freeze = freeze;
        self
    }

    /// Limits each freeze and thaw, and the wait for another snapshot run.
    ///
    /// The default is 5 s for a freeze, since the other containers stand still meanwhile, and 30 s
    /// for the rest.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.freeze_timeout = timeout;
        self.timeout = timeout;
        self
    }

    /// Sets a command that thaws the containers if this process is killed.
    ///
    /// It must call [`run_thaw_helper`](crate::run_thaw_helper), as `backup thaw-if-killed` does.
    /// Without a helper they stay frozen until the next snapshot or
    /// [`thaw_abandoned`](crate::thaw_abandoned).
    pub fn thaw_helper(mut self, command: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.thaw_helper = command.into_iter().map(Into::into).collect();
        self
    }
}

/// The result of [`Repository::snapshot`].
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "check `is_complete`"]
pub struct SnapshotReport {
    /// The name that all snapshots of this run share.
    pub name: String,
    /// The containers that were saved.
    pub containers: Vec<ContainerSnapshot>,
    /// The containers that were skipped because their root file system is not a subvolume.
    pub skipped: Vec<String>,
    /// The containers that could not be saved.
    pub failures: Vec<Error>,
    /// The Btrfs transaction of each subvolume snapshot.
    pub transactions: Vec<Generation>,
}

impl SnapshotReport {
    /// Whether every container was saved with all of its data.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.failures.is_empty()
            && self.skipped.is_empty()
            && self.containers.iter().all(|saved| saved.omitted.is_empty())
    }
}

/// The snapshot of one container.
#[derive(Debug)]
#[non_exhaustive]
pub struct ContainerSnapshot {
    /// The container's name.
    pub container: String,
    /// The container's state during the snapshot.
    pub quiescence: Quiescence,
    /// The time from freezing the container's group to thawing it.
    pub freeze_time: Duration,
    /// The number of nested subvolumes included.
    pub nested: usize,
    /// Descriptions of the data that is not included, such as bind mounts.
    pub omitted: Vec<String>,
}

/// The state of a container during its snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quiescence {
    /// Frozen for the snapshot and thawed afterwards.
    Frozen,
    /// Frozen by another program, and left frozen.
    AlreadyFrozen,
    /// Not running.
    Stopped,
    /// Running, because freezing was turned off or the container did not freeze.
    Running,
}

impl Repository {
    /// Takes read-only snapshots of the containers in `lxcpath`, all at one point in time.
    ///
    /// The repository must be on the containers' file system. If the group fails, each container is
    /// retried alone. One that does not freeze is saved while it runs, with [`Event::NotFrozen`].
    /// While containers are frozen, the calling thread blocks SIGINT, SIGTERM and SIGHUP; see
    /// [`SnapshotOptions::thaw_helper`] for other ways in which the process may die.
    ///
    /// # Errors
    ///
    /// `NoLxcPath`, `NoContainer` or `NotBtrfs` for unusable arguments; `Busy` if another run does
    /// not finish in time; `Btrfs` or `Lxc` if no snapshot could be taken, or thawing failed.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::Repository;
    ///
    /// let repository = Repository::new("/srv/store1/snapshots").select(["web", "db"]);
    /// let report = repository.snapshot("/srv/store1/containers", &Default::default(), &mut ())?;
    /// assert!(report.is_complete());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn snapshot(
        &self,
        lxcpath: impl AsRef<Path>,
        options: &SnapshotOptions,
        observer: &mut dyn Observer,
    ) -> Result<SnapshotReport> {
        let lxcpath = lxcpath.as_ref();
        let path = open_lxcpath(lxcpath)?;
        require_btrfs(&self.dir, "use a directory on the containers' file system")?;
        // This thaws abandoned containers, so it must precede reading their states.
        let mut lock = FreezeLock::acquire(options.timeout, observer)?;
        let mut report = SnapshotReport {
            failures: remove_abandoned(lxcpath, observer)?,
            ..SnapshotReport::default()
        };
        let sources = self.prepare_sources(&path, options, &mut report)?;
        if !sources.is_empty() {
            take_all(&sources, &mut lock, options, &mut report, observer)?;
        }
        if report.containers.is_empty() {
            Error::combine(&mut report.failures)?;
            return Err(error!(
                NoContainer,
                "{}: no container has a Btrfs subvolume as its root file system",
                shown(lxcpath)
            ));
        }
        Ok(report)
    }

    fn prepare_sources(
        &self,
        path: &LxcPath,
        options: &SnapshotOptions,
        report: &mut SnapshotReport,
    ) -> Result<Vec<Source>> {
        let mut names = self.selection.clone();
        if names.is_empty() {
            for name in lxc_rs::unaddressable(path)? {
                report.failures.push(error!(
                    Lxc,
                    "{}: liblxc does not support this name; rename its directory",
                    shown(Path::new(&name))
                ));
            }
            names.extend(lxc_rs::names(path)?.iter().map(ToString::to_string));
        }
        report.name = unused_name(&names, &self.dir);
        let (mut sources, all) = (Vec::new(), Neighbours::all([path.as_path()]));
        for name in names {
            match prepare(path, &name, &all, &self.dir, options.freeze) {
                Ok(source) => sources.push(source),
                Err(SkipReason::NotSubvolume) if self.selection.is_empty() => {
                    report.skipped.push(name)
                }
                Err(SkipReason::NotSubvolume) => report.failures.push(error!(
                    NotBtrfs,
                    "{}: the root file system is not a Btrfs subvolume",
                    shown(&name)
                )),
                Err(SkipReason::Failed(error)) => report.failures.push(error.context(shown(&name))),
            }
        }
        Ok(sources)
    }
}

/// A container that is ready for its snapshot.
struct Source {
    name: String,
    root: Subvolume,
    has_received_uuid: bool,
    directory: PathBuf,
    parent: File,
    config: Vec<u8>,
    /// Without the nested subvolumes.
    manifest: Manifest,
    quiescence: Quiescence,
    container: Container,
}

/// Why a container is skipped.
enum SkipReason {
    /// Its root file system is not a subvolume, so no snapshot is possible.
    NotSubvolume,
    /// Something is wrong with it.
    Failed(Error),
}

impl<E: Into<Error>> From<E> for SkipReason {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

fn prepare(
    path: &LxcPath,
    name: &str,
    all: &Neighbours,
    into: &Path,
    freeze: bool,
) -> Result<Source, SkipReason> {
    let container = match Container::open(path, name) {
        Err(error) if error.kind() == ErrorKind::NotDefined => {
            let names = lxc_rs::names(path).unwrap_or_default();
            let available = name_list(names.iter().map(ContainerName::as_str));
            let lxcpath = shown(path.as_path());
            return Err(error!(
                NoContainer,
                "no such container in {lxcpath}; available: {available}"
            )
            .into());
        }
        opened => opened?,
    };
    let config =
        bounded_read::read(container.config_file(), Limit::CONFIG).at(&container.config_file())?;
    let usage = Usage::of(&container.dir(), &ConfigFile::parse(&config));
    let rootfs = usage.rootfs().filter(|rootfs| rootfs.is_subvolume());
    let rootfs = rootfs.ok_or(SkipReason::NotSubvolume)?;
    let root = Subvolume::open(&rootfs.path)?;
    let directory = create_container_dir(into, name)?;
    // No other run is active: this one has the lock.
    remove_orphans(&directory, true)?;
    let parent = File::open(&directory).at(&directory)?;
    let manifest = Manifest::collect(&usage, all, &rootfs.path, &root)?;
    let quiescence = match container.state()? {
        state if !state.is_up() => Quiescence::Stopped,
        // Another program has frozen it, and will thaw it.
        State::Frozen => Quiescence::AlreadyFrozen,
        _ if freeze => Quiescence::Frozen,
        _ => Quiescence::Running,
    };
    Ok(Source {
        name: name.to_owned(),
        has_received_uuid: root.info()?.received_uuid.is_some(),
        root,
        directory,
        parent,
        config,
        manifest,
        quiescence,
        container,
    })
}

/// A name that no snapshot of these containers has. Names contain the time in seconds: directly after another run this
/// may have to wait for the next second.
fn unused_name(names: &[String], into: &Path) -> String {
    loop {
        let stamp = snapshot_name(jiff::Timestamp::now());
        let taken = |name: &String| into.join(name).join(&stamp).exists();
        if !names.iter().any(taken) {
            return stamp;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn take_all(
    sources: &[Source],
    lock: &mut FreezeLock,
    options: &SnapshotOptions,
    report: &mut SnapshotReport,
    observer: &mut dyn Observer,
) -> Result<()> {
    let name = report.name.clone();
    let exists = |source: &Source| source.directory.join(&name).exists();
    let mut take = |sources: &[Source], report: &mut SnapshotReport| {
        let mut group = Group {
            members: sources
                .iter()
                .map(|source| Taking::new(source, &name))
                .collect(),
            freezer: {
                let running = sources
                    .iter()
                    .filter(|source| source.quiescence == Quiescence::Frozen);
                let running = running.map(|source| &source.container).collect();
                Freezer::new(
                    running,
                    lock,
                    &options.thaw_helper,
                    options.freeze_timeout,
                    options.timeout,
                )
            },
        };
        group.take(report, observer).inspect_err(|_| {
            for taking in group
                .members
                .iter_mut()
                .filter(|taking| !exists(taking.source))
            {
                // The next run deletes what is left.
                let _ = taking.parts.delete(|_| true);
                let options = DeleteOptions::new().absent_is_success();
                let _ = btrfs_ops::delete(&taking.source.parent, part_name(&name, 0), &options);
                remove_unused_config(&taking.source.directory.join(&name));
            }
        })
    };
    match take(sources, report) {
        Ok(()) => {}
        // If the snapshots exist, only thawing failed.
        Err(error) if sources.len() == 1 || sources.iter().any(exists) => return Err(error),
        // One failing container must not prevent snapshots of the others.
        Err(_) => {
            for source in sources {
                if let Err(error) = take(std::slice::from_ref(source), report) {
                    report.failures.push(error.context(shown(&source.name)));
                }
            }
        }
    }
    Ok(())
}

/// Containers whose snapshots are taken at once, or not at all.
struct Group<'a> {
    members: Vec<Taking<'a>>,
    freezer: Freezer<'a>,
}

impl Group<'_> {
    fn take(&mut self, report: &mut SnapshotReport, observer: &mut dyn Observer) -> Result<()> {
        self.members.iter_mut().try_for_each(Taking::update)?;
        let roots = self
            .members
            .iter()
            .map(|taking @ &Taking { source, .. }| Member {
                source: &source.root,
                parent: source.parent.as_fd(),
                name: taking.first_name().into(),
            });
        let taken = snapshot_group(&roots.collect::<Vec<_>>(), Access::ReadOnly, self)?;
        for (taking, snapshot) in self.members.iter().zip(&taken.snapshots) {
            taking.give_own_identity(snapshot)?;
        }
        for taking in &mut self.members {
            let (source, mut not_frozen) = (taking.source, self.freezer.not_frozen.iter());
            let mut quiescence = source.quiescence;
            if let Some((_, reason)) =
                not_frozen.find(|(it, _)| it.name() == source.container.name())
            {
                quiescence = Quiescence::Running;
                observer.event(&Event::NotFrozen {
                    container: source.name.clone(),
                    reason: reason.to_string(),
                });
            }
            report
                .containers
                .push(taking.finish(quiescence, taken.frozen)?);
            report.transactions.extend(taking.parts.transactions());
        }
        report.transactions.extend(taken.transactions);
        Ok(())
    }
}

impl Freeze for Group<'_> {
    fn freeze(&mut self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        self.freezer.freeze()?;
        let updated = self.members.iter_mut().try_for_each(Taking::update);
        Ok(updated.map_err(|error| format!("{error:#}"))?)
    }

    fn thaw(&mut self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        self.freezer.thaw()
    }
}

/// The snapshot of one container, while it is being taken.
struct Taking<'a> {
    source: &'a Source,
    name: &'a str,
    parts: Parts<'a>,
    /// As it was last written.
    manifest: Manifest,
}

impl<'a> Taking<'a> {
    fn new(source: &'a Source, name: &'a str) -> Self {
        Self {
            source,
            name,
            parts: Parts::new(&source.root, source.parent.as_fd(), name),
            manifest: Manifest::default(),
        }
    }

    /// Takes the parts and writes the configuration, so that a snapshot of the root file system always has both.
    fn update(&mut self) -> Result<()> {
        let manifest = self.parts.update(&self.source.manifest)?;
        if std::mem::replace(&mut self.manifest, manifest) != self.manifest {
            self.write()?;
        }
        Ok(())
    }

    /// The name under which the root file system is saved.
    ///
    /// A snapshot that inherits a received UUID must not be sent before it has lost it. Until then it has the name of
    /// the unused part 0, so that the next run deletes it after a crash.
    fn first_name(&self) -> String {
        match self.source.has_received_uuid {
            true => part_name(self.name, 0),
            false => self.name.to_owned(),
        }
    }

    /// Clears an inherited UUID, which would stand for all snapshots of the container in streams and on targets.
    fn give_own_identity(&self, snapshot: &Subvolume) -> Result<()> {
        if self.source.has_received_uuid {
            snapshot.make_writable(ReceivedUuid::Clear)?;
            snapshot.make_read_only()?;
            Dir::open(&self.source.directory)?.rename(self.first_name(), self.name)?;
            btrfs_ops::sync(snapshot)?;
        }
        Ok(())
    }

    fn finish(
        &mut self,
        quiescence: Quiescence,
        freeze_time: Duration,
    ) -> Result<ContainerSnapshot> {
        let source = self.source;
        if quiescence == Quiescence::Running && self.manifest.add_late_subvolumes(&source.root)? {
            self.write()?;
        }
        Ok(ContainerSnapshot {
            container: source.name.clone(),
            quiescence,
            freeze_time,
            nested: self.manifest.nested.len(),
            omitted: self.manifest.omitted.clone(),
        })
    }

    fn write(&self) -> Result<()> {
        let text = self.manifest.embed(&self.source.config)?;
        write_config(&self.source.directory.join(self.name), &text)
    }
}
