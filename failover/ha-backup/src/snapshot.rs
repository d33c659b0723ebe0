//! Takes consistent snapshots of containers.

mod group;
mod options;
mod report;

use std::path::Path;
use std::time::Duration;

use bounded_read::Limit;
use btrfs_ops::Subvolume;
use confined_fs::Dir;
use ha_container::Usage;
use ha_container::users::{HOST_LXCPATH, Neighbours};
use lxc_rs::{ConfigFile, Container, ContainerName, ErrorKind, LxcPath, State};
use node_ops::shown;

use self::group::{Source, take_all};
pub use self::options::SnapshotOptions;
pub use self::report::{ContainerSnapshot, Quiescence, SnapshotReport};
use crate::error::{At, Error, Result, error};
use crate::event::Observer;
use crate::freeze::FreezeLock;
use crate::layout::{create_container_dir, require_btrfs, snapshot_name};
use crate::manifest::Manifest;
use crate::orphans::remove_orphans;
use crate::repository::{Repository, name_list};
use crate::staging::{is_set_aside, open_lxcpath, remove_abandoned};

impl Repository {
    /// Takes read-only snapshots of the containers in `lxcpath`, all at one point in time.
    ///
    /// The repository must be on the containers' file system. If the group fails, each container is
    /// retried alone, and so is one that is slow to freeze. One that does not freeze, or would stay frozen too long, is
    /// saved while it runs, with [`Event::NotFrozen`](crate::Event::NotFrozen). Data that it mounts from the same file
    /// system is included.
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
            names.retain(|name| !is_set_aside(&path.as_path().join(name)));
        }
        report.name = unused_name(&names, &self.dir);
        let (mut sources, all) = (
            Vec::new(),
            Neighbours::all([path.as_path(), HOST_LXCPATH.as_ref()]),
        );
        for name in names {
            match prepare(path, &name, &all, &self.dir, options.freeze) {
                Ok(mut source) => {
                    source.manifest.annotation = options.annotations.get(&name).cloned();
                    source.defers_trim = options.defers_trim;
                    sources.push(source);
                }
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
    let (mut manifest, holders) = Manifest::collect(&usage, all, &rootfs.path, &root, into)?;
    manifest.created = container.dir().metadata().and_then(|it| it.created()).ok();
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
        holders,
        directory: Dir::open(directory)?,
        config,
        manifest,
        quiescence,
        defers_trim: false,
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
