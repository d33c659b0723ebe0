//! Snapshots that have a name, and that no policy prunes.
//!
//! Each is a subvolume `NAME` that holds a [`Repository`] with one snapshot. Its record, `NAME.json`, is written last.

pub(crate) mod record;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use btrfs_ops::Subvolume;
use confined_fs::Dir;
use ha_container::subvolumes::remove_tree;
use node_ops::{files, shown};
use serde::{Deserialize, Serialize};

use self::record::{Record, VERSION};
use crate::error::{At, Error, Result, ensure, error};
use crate::event::Observer;
use crate::layout::CONFIG_LIMIT;
use crate::lineage;
use crate::mounted::trim;
use crate::repository::Repository;
use crate::restore::{Purpose, RestorePoint, RestoreSource};
use crate::snapshot::{SnapshotOptions, SnapshotReport};

/// When and where a [`NamedSnapshot`] was taken.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Taken {
    /// The time, as text that sorts by it.
    pub taken: String,
    /// The store's epoch.
    pub epoch: u64,
    /// The node that had the store.
    pub node: String,
}

/// A snapshot of `failover snapshot`, which need not exist.
#[derive(Clone, Debug)]
pub struct NamedSnapshot {
    dir: PathBuf,
    container: String,
    name: String,
}

impl NamedSnapshot {
    /// Refers to a snapshot in `dir`, the directory of the container's named snapshots. Both names must be file names.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>, container: &str, name: &str) -> Self {
        Self {
            dir: dir.into(),
            container: container.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Returns its subvolume.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.dir.join(&self.name)
    }

    /// Reads its record. `None` means that it does not exist, or is incomplete.
    ///
    /// # Errors
    ///
    /// If the record is damaged, or of a newer release.
    pub fn taken(&self) -> Result<Option<Taken>> {
        Ok(self.read_record()?.map(|record| record.taken))
    }

    /// Takes it, in the place of an incomplete one. It stays incomplete until it is [recorded](Self::record).
    ///
    /// # Errors
    ///
    /// As for [`Repository::snapshot`].
    pub fn take(
        &self,
        lxcpath: &Path,
        options: &SnapshotOptions,
        observer: &mut dyn Observer,
    ) -> Result<SnapshotReport> {
        files::make_dirs(&self.dir, files::PRIVATE_DIR)?;
        let dir = Dir::open(&self.dir)?;
        ensure!(
            dir.find(&self.name)?.is_none() || dir.find(self.record_name())?.is_none(),
            AlreadyExists,
            "{} already exists",
            shown(&self.path())
        );
        let is_dir = |name: &str| dir.find(name).map(|it| it.map(|it| it.metadata().is_dir()));
        ensure!(
            is_dir(&self.name)? != Some(false) && is_dir(&self.record_name())? != Some(true),
            AlreadyExists,
            "`{}` differs from another snapshot's name only by `.json`; choose another name",
            shown(&self.name)
        );
        dir.remove(self.record_name())?;
        remove_tree(&dir, &self.name)?;
        lineage::ensure_identity(&lxcpath.join(&self.container))?;
        Subvolume::create(&dir, &self.name)?;
        let repository = Repository::new(self.path()).select([&self.container]);
        let taken = repository.snapshot(lxcpath, options, observer);
        taken.inspect_err(|_| drop(remove_tree(&dir, &self.name)))
    }

    /// Deletes the files around the mounted data from the container's snapshots in `dir`, where that was deferred.
    ///
    /// # Errors
    ///
    /// If the store cannot be written to.
    pub fn trim_all(dir: &Path, container: &str) -> Result<()> {
        for name in Dir::open(dir).and_then(|it| it.names()).unwrap_or_default() {
            let snapshot = Self::new(dir, container, &name.to_string_lossy());
            let is_current = matches!(snapshot.read_record(), Ok(Some(it)) if it.format1.is_none());
            // A damaged one is reported when it is used.
            if is_current && let Ok(point) = snapshot.open_repository() {
                trim(&Dir::open(point.dir())?, &point.entry.name, &point.manifest)?;
            }
        }
        Ok(())
    }

    /// Completes it.
    ///
    /// # Errors
    ///
    /// If the record cannot be written.
    pub fn record(&self, taken: Taken) -> Result<()> {
        let record = Record {
            version: VERSION,
            taken,
            format1: None,
        };
        let text = serde_json::to_vec_pretty(&record).at(&self.dir)?;
        Ok(Dir::open(&self.dir)?.replace(self.record_name(), &text, 0o600, None)?)
    }

    /// Deletes its subvolumes.
    ///
    /// # Errors
    ///
    /// If one is mounted, or cannot be deleted.
    pub fn delete_data(&self) -> Result<()> {
        Ok(remove_tree(&Dir::open(&self.dir)?, &self.name)?)
    }

    /// Deletes its record durably, which makes it incomplete.
    ///
    /// # Errors
    ///
    /// If the store cannot be written to.
    pub fn delete_record(&self) -> Result<()> {
        let dir = Dir::open(&self.dir)?;
        dir.remove(self.record_name())?;
        Ok(dir.sync()?)
    }

    /// Opens it for a restore. `lxcpath` is that of its store.
    ///
    /// # Errors
    ///
    /// `NoSnapshot` if it is missing or incomplete; `Damaged` if a part of it is.
    pub fn open(&self, lxcpath: &Path) -> Result<RestorePoint> {
        let (container, name) = (shown(&self.container), shown(&self.name));
        let missing = || error!(NoSnapshot, "container {container}: no snapshot `{name}`");
        if let Some(earlier) = self.read_record()?.ok_or_else(missing)?.format1 {
            return earlier.into_point(self, &lxcpath.join(&self.container));
        }
        self.open_repository()
    }

    fn open_repository(&self) -> Result<RestorePoint> {
        let (repository, name) = (Repository::new(self.path()), shown(&self.name));
        // It is named, because it may be dated in the future.
        let time = repository.entries(&self.container)?.pop().map(|it| it.name);
        let source = RestoreSource::new(&self.container, time.as_deref());
        let point = repository
            .point(source, Purpose::Keep)
            .map_err(|error: Error| {
                error.context(format!(
                    "snapshot `{name}` is damaged, as after an interrupted deletion"
                ))
            })?;
        Ok(RestorePoint {
            name: self.name.clone(),
            ..point
        })
    }

    fn record_name(&self) -> String {
        format!("{}.json", self.name)
    }

    fn read_record(&self) -> Result<Option<Record>> {
        let path = self.dir.join(self.record_name());
        match bounded_read::read(&path, CONFIG_LIMIT) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => Record::parse(&text.at(&path)?, &path).map(Some),
        }
    }
}
