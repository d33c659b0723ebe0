//! Snapshots of a container.

use std::path::PathBuf;
use std::time::Duration;

use crate::clone::{CloneOptions, Purpose};
use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::job::{Job, Needs};
use crate::layout::{self, Snapshot};
use crate::partial::marker::MARKER;
use crate::path::ContainerName;
use crate::rootfs::Rootfs;
use crate::state::{Outcome, State};
use crate::wire::Verb;

const THAW_DEADLINE: Duration = Duration::from_secs(60);

/// How a snapshot is taken.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SnapshotOptions {
    pub(crate) name: Option<String>,
    comment: Option<Vec<u8>>,
    allow_copy: bool,
    allow_running: bool,
}

impl SnapshotOptions {
    /// Without a comment.
    pub fn new() -> Self {
        Self::default()
    }

    /// Its name, instead of the first free one of `snap0`, `snap1` and so on. The rules are those of a container's name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Allows a snapshot of a running container, which holds what a crash at one moment would leave. If that takes more
    /// than one Btrfs snapshot, the container is frozen meanwhile; it stays so if this process is killed then.
    pub fn allow_running(mut self) -> Self {
        self.allow_running = true;
        self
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

impl Container {
    /// Takes a snapshot of the container: root file system,
    /// configuration, comment.
    ///
    /// With `btrfs:` it is a writable Btrfs snapshot, which needs no space and
    /// almost no time. It has the subvolumes inside the root file system, except for an unprivileged user; see
    /// [`Snapshot::nested_subvolumes`]. No hook is run. It is listed only when it is complete and on disk.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyRunning`] without [`SnapshotOptions::allow_running`];
    /// [`ErrorKind::AlreadyDefined`] if the name is taken. [`ErrorKind::WrongDriver`] if the root
    /// file system is not `btrfs:` and the snapshot would be a copy.
    /// [`ErrorKind::Io`], [`ErrorKind::Refused`].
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
        let options = options.clone();
        let needs = match options.allow_running {
            true => Needs::AnyState,
            false => Needs::Stopped,
        };
        let chosen = options.name.as_ref().map(ContainerName::new).transpose()?;
        self.job("snapshot", needs, deadline, move |job, container| {
            let rootfs = container.copyable_rootfs(job, options.allow_copy)?;
            let nested = rootfs.is_subvolume().then(|| rootfs.nested_subvolumes());
            let nested = nested
                .transpose()
                .map_err(job.failed("its subvolumes cannot be listed"))?;
            let place = layout::snapshots_dir(&container.dir());
            std::fs::create_dir_all(&place)
                .map_err(job.failed("the directory for snapshots cannot be made"))?;
            // The number of an interrupted snapshot is free.
            let mut names = (0_u64..).map(|number| format!("snap{number}"));
            let is_free = |dir: PathBuf| !exists(&dir) || exists(&dir.join(MARKER));
            let name = match chosen {
                Some(name) => name,
                None => ContainerName::new(
                    names
                        .find(|name| is_free(place.join(name)))
                        .unwrap_or_default(),
                )?,
            };
            let taken = jiff::Zoned::now().strftime("%Y:%m:%d %H:%M:%S").to_string();
            let mut files = vec![("ts", taken.into_bytes())];
            files.extend(options.comment.map(|comment| ("comment", comment)));
            let exact = CloneOptions::new()
                .keep_host_name()
                .keep_hardware_addresses();
            let mut exact = if options.allow_copy {
                exact.maybe_snapshot()
            } else {
                exact
            };
            exact.allow_running = options.allow_running;
            let (place, purpose) = (
                container.lxcpath().sibling(&place)?,
                Purpose::Snapshot { files },
            );
            let copy = || container.copy_as(job, &place, &name, &exact, &purpose);
            let is_atomic = nested == Some(0);
            match options.allow_running && !is_atomic && container.state()? == State::Running {
                true => container.while_frozen(job, copy)?,
                false => copy()?,
            }
            Ok(Snapshot {
                nested_subvolumes: nested.unwrap_or(0),
                ..container.find_snapshot(job.call, name.as_str())?
            })
        })
    }

    fn while_frozen(&self, job: &Job, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let frozen = job.in_helper(
            (self.lxcpath(), self.name()),
            Vec::new(),
            Verb::Freeze,
            None,
        );
        let result = frozen.and_then(|()| work());
        // The thaw has its own time, because the caller's may be over. An unfinished freeze needs it too.
        let thawed = self.unfreeze(THAW_DEADLINE).and_then(Outcome::done);
        thawed.inspect_err(|_| job.set_changed(true)).and(result)
    }

    /// The snapshots: the named ones, and then the others by number. Does not fork.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Io`] or [`ErrorKind::NoPermission`].
    #[doc(alias = "snapshot_list")]
    pub fn snapshots(&self) -> Result<Vec<Snapshot>> {
        layout::snapshots(&self.dir())
    }

    pub(crate) fn find_snapshot(&self, call: &'static str, name: &str) -> Result<Snapshot> {
        let mut found = self.snapshots()?.into_iter();
        found
            .find(|snapshot| snapshot.name == name)
            .ok_or_else(|| self.no_snapshot(call, name))
    }

    pub(crate) fn no_snapshot(&self, call: &'static str, name: &str) -> Error {
        let detail = format!("there is no snapshot {name:?}");
        self.error(call, ErrorKind::SnapshotMissing, detail)
    }

    /// Its root file system, if that exists and is not copied where a Btrfs snapshot is expected.
    pub(crate) fn copyable_rootfs(&self, job: &Job, allow_copy: bool) -> Result<Rootfs> {
        let Some(rootfs) = self.rootfs()? else {
            return Err(job.error(
                ErrorKind::RootfsMissing,
                "its configuration names no root file system",
            ));
        };
        let (path, driver) = (
            rootfs.path.display(),
            rootfs.driver.as_deref().unwrap_or("dir"),
        );
        let is_local = matches!(driver, "btrfs" | "dir" | "overlay" | "overlayfs");
        let (kind, detail) = if rootfs.loses_btrfs() {
            let detail = format!(
                "its root file system is configured as {path} and would be copied: make it btrfs:{path}"
            );
            (ErrorKind::WrongDriver, detail)
        } else if is_local && !rootfs.layers().into_iter().all(exists) {
            (
                ErrorKind::RootfsMissing,
                format!("its root file system {path} is not there"),
            )
        } else if !allow_copy && driver != "btrfs" {
            let detail = format!(
                "its root file system is of driver {driver}, and would be copied file by file"
            );
            (ErrorKind::WrongDriver, detail)
        } else {
            return Ok(rootfs);
        };
        Err(job.error(kind, detail))
    }
}
