//! Reads the backups on a target.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::Result;
use crate::event::Observer;
use crate::repository::{Listing, Repository};
use crate::restore::{Description, Purpose, RestorePoint, RestoreReport, RestoreSource};
use crate::restore_test::{TestOptions, TestReport};
use crate::status::StatusReport;
use crate::target::Target;

/// The backups on a local or remote [`Target`].
///
/// The methods are those of [`Repository`]. For a remote target they can also fail with `Remote` or
/// `Stalled`, and restores with `RemoteTooOld`.
///
/// ```no_run
/// use ha_backup::{Backups, Target, TestOptions};
///
/// let backups = Backups::on(Target::remote_files(["ssh", "nas"], "/backup/r0")?);
/// let report = backups.test_restore("/srv/r0/containers", &TestOptions::default(), &mut ())?;
/// assert!(report.failures.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Backups {
    target: Target,
    selection: Vec<String>,
    snapshots: Option<PathBuf>,
}

impl Backups {
    /// Refers to the backups on `target` without accessing it.
    #[must_use]
    pub fn on(target: Target) -> Self {
        Self {
            target,
            selection: Vec::new(),
            snapshots: None,
        }
    }

    /// Limits operations to these containers. An empty list selects all, which is the default.
    #[must_use]
    pub fn select(mut self, containers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.selection = containers.into_iter().map(Into::into).collect();
        self
    }

    /// Names the repository from which the backups were sent. A restore takes a snapshot from there if it
    /// can, which needs neither a download nor room for a second copy. A snapshot that is named need not be on the target.
    #[must_use]
    pub fn sent_from(mut self, repository: impl Into<PathBuf>) -> Self {
        self.snapshots = Some(repository.into());
        self
    }

    /// Lists the backups.
    ///
    /// # Errors
    ///
    /// As for [`Repository::list`].
    pub fn list(&self) -> Result<Listing> {
        self.repository().list()
    }

    /// Reports each container's newest backup and last restore test.
    ///
    /// # Errors
    ///
    /// As for [`Repository::status`].
    pub fn status(&self, max_age: Option<Duration>) -> Result<StatusReport> {
        self.repository().status(max_age)
    }

    /// Restores a backup as the new, stopped container `name` in `lxcpath` on this host.
    ///
    /// # Errors
    ///
    /// As for [`Repository::restore`].
    pub fn restore(
        &self,
        source: RestoreSource<'_>,
        lxcpath: impl AsRef<Path>,
        name: &str,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        let lxcpath = lxcpath.as_ref();
        self.nearest(source, lxcpath)?
            .restore(lxcpath, name, observer)
    }

    /// Restores a backup under its own name. A stopped container of that name is kept as `NAME-replaced-TIME`, and
    /// mounted data that only it uses gets the same suffix.
    ///
    /// # Errors
    ///
    /// As for [`Repository::restore`]; `Busy` if the container is running, or another one would lose what it uses of it.
    pub fn replace(
        &self,
        source: RestoreSource<'_>,
        lxcpath: impl AsRef<Path>,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        let lxcpath = lxcpath.as_ref();
        self.nearest(source, lxcpath)?.replace(lxcpath, observer)
    }

    /// Checks all stream files, and records the damaged ones on the target. Backups that need such a file then count as
    /// damaged, until a send has replaced it.
    ///
    /// A remote host computes the checksums if the target is [cached](Target::cached_in). Other files are read.
    ///
    /// # Errors
    ///
    /// `Damaged` if a file is; otherwise as for [`list`](Self::list).
    pub fn check_streams(&self) -> Result<()> {
        self.repository().check_streams()
    }

    /// Describes the backup that a restore would use for each selected container. Without a selection, removed
    /// containers are left out.
    ///
    /// # Errors
    ///
    /// `NoRepository`, `NoSnapshot` or `Damaged` if one of them has no usable backup.
    pub fn describe(&self, snapshot: Option<&str>) -> Result<Vec<Description>> {
        let all = self.describe_each(snapshot)?;
        all.into_iter().map(|(_, found)| found).collect()
    }

    /// Like [`describe`](Self::describe), with a result for each container. With a `snapshot`, it also has the containers
    /// that existed then and were removed later.
    ///
    /// # Errors
    ///
    /// If the target cannot be listed.
    pub fn describe_each(
        &self,
        snapshot: Option<&str>,
    ) -> Result<Vec<(String, Result<Description>)>> {
        let repository = self.repository();
        let describe = |name: &str| {
            let source = RestoreSource::new(name, snapshot);
            let on_target = || repository.point(source, Purpose::Keep);
            (self.at_sender(source).map_or_else(on_target, Ok)).map(|point| point.describe())
        };
        let (current, candidates) = match self.selection.is_empty() {
            true => (repository.current_containers()?, repository.containers()?),
            false => (self.selection.clone(), self.selection.clone()),
        };
        let mut all = Vec::new();
        for name in candidates {
            let is_current = current.contains(&name);
            match (is_current || snapshot.is_some()).then(|| describe(&name)) {
                Some(Err(error)) if error.is_stall() => return Err(error),
                Some(found) if is_current || found.is_ok() => all.push((name, found)),
                _ => {}
            }
        }
        let found = all.iter().filter_map(|(_, found)| found.as_ref().ok());
        let mounts = found.flat_map(|it| {
            it.mounts
                .iter()
                .map(|path| (path.clone(), it.container.clone()))
        });
        for (outer, container) in Vec::from_iter(mounts) {
            let is_inside = |path: &PathBuf| path.starts_with(&outer) && *path != outer;
            let found = all.iter_mut().filter_map(|(_, found)| found.as_mut().ok());
            let inner = found.filter(|it| it.mounts.iter().any(is_inside));
            inner.for_each(|it| it.needs.push(container.clone()));
        }
        Ok(all)
    }

    /// The name that a remote host gives itself; `None` for a local target, and if the host does not tell.
    #[must_use]
    pub fn host_name(&self) -> Option<String> {
        let name = self.repository().with_session(|session| {
            session.request("host", 0, "host/name")?;
            session.output()
        });
        let name = String::from_utf8(name.ok()??).ok()?;
        Some(name.trim().to_owned()).filter(|name| !name.is_empty() && name.len() <= 255)
    }

    /// Restores each container temporarily in `lxcpath` on this host, and runs a command in it. If a backup does not
    /// fit there, the [sender's](Self::sent_from) copy of it is tested.
    ///
    /// # Errors
    ///
    /// As for [`Repository::test_restore`].
    pub fn test_restore(
        &self,
        lxcpath: impl AsRef<Path>,
        options: &TestOptions,
        observer: &mut dyn Observer,
    ) -> Result<TestReport> {
        let sender = self.snapshots.as_ref().map(Repository::new);
        (self.repository()).test_copies(sender.as_ref(), lxcpath.as_ref(), options, observer)
    }

    /// The snapshot in the sender's repository that `source` means. Only the target knows its newest.
    fn at_sender(&self, source: RestoreSource<'_>) -> Option<RestorePoint> {
        let sender = Repository::new(self.snapshots.as_ref()?);
        let newest = || {
            let mut all = self.repository().entries(source.container()).ok()?;
            all.retain(|entry| !entry.is_absent());
            Some(all.pop().filter(|entry| !entry.is_in_future())?.name)
        };
        let name = source.snapshot().map(str::to_owned).or_else(newest)?;
        let source = RestoreSource::new(source.container(), Some(&name));
        sender.point(source, Purpose::Keep).ok()
    }

    /// Finds the copy from which a restore into `lxcpath` is cheapest: the [sender's](Self::sent_from) snapshot, if that
    /// is intact, and otherwise the target's.
    ///
    /// # Errors
    ///
    /// `NoRepository`, `NoSnapshot` or `Damaged` if neither is usable.
    pub fn nearest(&self, source: RestoreSource<'_>, lxcpath: &Path) -> Result<RestorePoint> {
        let is_usable = |it: &RestorePoint| it.is_prepared(lxcpath) || it.can_share(lxcpath);
        match self.at_sender(source).filter(is_usable) {
            Some(point) => Ok(point),
            None => self.repository().point(source, Purpose::Keep),
        }
    }

    fn repository(&self) -> Repository {
        self.target.repository().select(&self.selection)
    }
}
