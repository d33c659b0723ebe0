//! Reads the backups on a target.

use std::path::Path;
use std::time::Duration;

use crate::error::Result;
use crate::event::Observer;
use crate::repository::{Listing, Repository};
use crate::restore::{RestoreReport, RestoreSource};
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
