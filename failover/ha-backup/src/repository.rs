//! The repository handle, and listing its snapshots.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use node_ops::shown;

use crate::backup_host::BackupHost;
use crate::catalogue::Entry;
use crate::error::{Error, ErrorKind, Result, ensure};
use crate::file_host::FileHost;

/// The host of a repository. Only [`Backups`](crate::Backups) and pruning use a remote one.
#[derive(Clone, Debug)]
pub(crate) enum Location {
    Local,
    Files(FileHost),
    Btrfs(BackupHost),
}

/// A local directory of snapshots or stream files, with one subdirectory per container.
///
/// Operations on several containers continue after a failure and list it in the `failures` of
/// their report. They return `Err` if nothing succeeded. Most operations need root.
#[derive(Clone, Debug)]
pub struct Repository {
    pub(crate) dir: PathBuf,
    pub(crate) selection: Vec<String>,
    pub(crate) location: Location,
}

/// The contents of a repository.
#[derive(Debug)]
#[non_exhaustive]
pub struct Listing {
    /// The snapshots of each container, oldest first, including damaged ones.
    pub containers: BTreeMap<String, Vec<Entry>>,
    /// If there is no snapshot at all: the subdirectories that hold other files, which suggest a
    /// wrong path.
    pub foreign_dirs: Vec<String>,
}

impl Listing {
    /// Whether the directory looks like a repository and no snapshot is damaged.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.foreign_dirs.is_empty() && !self.containers.values().flatten().any(Entry::is_damaged)
    }
}

/// The selected containers that have snapshots, and the errors of the others.
#[derive(Default)]
pub(crate) struct Scan {
    pub(crate) containers: Vec<(String, Vec<Entry>)>,
    pub(crate) failures: Vec<Error>,
}

impl Repository {
    /// Refers to a repository without accessing it. The first snapshot creates the directory.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            selection: Vec::new(),
            location: Location::Local,
        }
    }

    /// Limits operations to these containers. An empty list selects all, which is the default.
    #[must_use]
    pub fn select(mut self, containers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.selection = containers.into_iter().map(Into::into).collect();
        self
    }

    /// Returns the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Lists the snapshots. An empty directory gives an empty listing.
    ///
    /// # Errors
    ///
    /// `NoRepository` if the directory is missing; `NoSnapshot` if a selected container has none.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::Repository;
    ///
    /// for (container, snapshots) in Repository::new("/var/backups/store1").list()?.containers {
    ///     println!("{container}: {} snapshots", snapshots.len());
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn list(&self) -> Result<Listing> {
        let mut containers = BTreeMap::new();
        for name in self.selected()? {
            let mut entries = self.selected_entries(&name)?;
            crate::chain::mark_broken(&mut entries);
            containers.insert(name, entries);
        }
        let mut foreign_dirs = Vec::new();
        if matches!(self.location, Location::Local) && containers.values().all(Vec::is_empty) {
            let has_files = |name: &&String| {
                fs::read_dir(self.dir.join(name)).is_ok_and(|mut files| files.next().is_some())
            };
            foreign_dirs.extend(containers.keys().filter(has_files).cloned());
        }
        Ok(Listing {
            containers,
            foreign_dirs,
        })
    }

    pub(crate) fn selected(&self) -> Result<Vec<String>> {
        if self.selection.is_empty() {
            self.containers()
        } else {
            Ok(self.selection.clone())
        }
    }

    /// Only a container that was selected by name must have snapshots.
    fn selected_entries(&self, container: &str) -> Result<Vec<Entry>> {
        if self.selection.is_empty() {
            self.entries(container)
        } else {
            self.required_entries(container)
        }
    }

    pub(crate) fn required_entries(&self, container: &str) -> Result<Vec<Entry>> {
        let all = self.containers()?;
        let found = if all.iter().any(|name| name == container) {
            self.entries(container)?
        } else {
            Vec::new()
        };
        ensure!(
            !found.is_empty(),
            NoSnapshot,
            "no snapshots of {} in {}; available: {}",
            shown(container),
            self.place(),
            name_list(all.iter().map(String::as_str))
        );
        Ok(found)
    }

    /// Fails if the repository is missing or empty.
    pub(crate) fn scan(&self) -> Result<Scan> {
        let mut scan = Scan::default();
        for name in self.selected()? {
            match self.selected_entries(&name) {
                Ok(entries) if entries.is_empty() => {}
                Ok(entries) => scan.containers.push((name, entries)),
                Err(error) if error.kind() == ErrorKind::NoRepository || error.is_stall() => {
                    return Err(error);
                }
                Err(error) => scan.failures.push(error),
            }
        }
        ensure!(
            !scan.containers.is_empty() || !scan.failures.is_empty(),
            NoSnapshot,
            "no snapshots in {}",
            self.place()
        );
        Ok(scan)
    }
}

/// Joins names for a message.
pub(crate) fn name_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.map(|name| shown(name).to_string()).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}
