//! Reads the backups on a target.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::Result;
use crate::event::Observer;
use crate::repository::{Listing, Repository};
use crate::restore::{Description, RestoreReport, RestoreSource};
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
}

impl Backups {
    /// Refers to the backups on `target` without accessing it.
    #[must_use]
    pub fn on(target: Target) -> Self {
        Self {
            target,
            selection: Vec::new(),
        }
    }

    /// Limits operations to these containers. An empty list selects all, which is the default.
    #[must_use]
    pub fn select(mut self, containers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.selection = containers.into_iter().map(Into::into).collect();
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
        self.repository().restore(source, lxcpath, name, observer)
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
        self.repository()
            .replace(source, lxcpath.as_ref(), observer)
    }

    /// Describes the backup that a restore would use for each selected container. Without a selection, removed
    /// containers are left out.
    ///
    /// # Errors
    ///
    /// `NoRepository`, `NoSnapshot` or `Damaged` if one of them has no usable backup.
    pub fn describe(&self, snapshot: Option<&str>) -> Result<Vec<Description>> {
        let repository = self.repository();
        let names = match self.selection.is_empty() {
            true => repository.current_containers()?,
            false => self.selection.clone(),
        };
        let describe = |name: &String| repository.describe(RestoreSource::new(name, snapshot));
        let mut all: Vec<_> = names.iter().map(describe).collect::<Result<_>>()?;
        let mounts = all.iter().flat_map(|it| {
            it.mounts
                .iter()
                .map(|path| (path.clone(), it.container.clone()))
        });
        for (outer, container) in Vec::from_iter(mounts) {
            let is_inside = |path: &PathBuf| path.starts_with(&outer) && *path != outer;
            let inner = all.iter_mut().filter(|it| it.mounts.iter().any(is_inside));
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

    /// Restores each container temporarily in `lxcpath` on this host, and runs a command in it.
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
        self.repository().test_restore(lxcpath, options, observer)
    }

    fn repository(&self) -> Repository {
        self.target.repository().select(&self.selection)
    }
}
