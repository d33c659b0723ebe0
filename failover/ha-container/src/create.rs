//! Builds the root file system of a new container: fills it, converts its owners, and seals it.

use std::path::Path;
use std::time::Duration;

use confined_fs::Dir;
use lxc_rs::{Container, CreateSpec, IdMap, LxcPath, Outcome};

use crate::Archive;
use crate::error::Result;
use crate::import::Import;
use crate::subvolumes::wait_for_space;

/// How long to wait until the space of a failed import is free again.
const CLEANING: Duration = Duration::from_secs(60);

/// Where the files of a new container come from.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Source<'a> {
    /// A directory tree: see [`Import::directory`].
    Directory(&'a Path),
    /// A tar archive: see [`Import::archive`]. Its files get the owners that they have under the map as they are unpacked.
    Archive(&'a Archive, &'a IdMap),
}

/// The filled root file system of a new container, in which everything is still writable.
#[derive(Debug)]
#[must_use = "the copy is not faithful until `seal` is called"]
pub struct NewRootfs {
    dir: Dir,
    /// `None` after a template, which leaves nothing to seal.
    import: Option<Import>,
    /// The files have their owners, and the devices are dropped.
    is_converted: bool,
}

impl NewRootfs {
    /// Creates the container of `spec`, and fills its root file system from `source`. `adapt` runs next, before
    /// [`Container::create`] applies an `lxc.idmap` of `spec`.
    ///
    /// # Errors
    ///
    /// As [`Container::create`], also for an error of the import or of `adapt`. The container is then removed, and the
    /// call waits up to a minute until its space is free.
    pub fn import(
        lxcpath: &LxcPath,
        spec: CreateSpec<'_>,
        source: Source<'_>,
        deadline: Duration,
        adapt: impl FnOnce(&mut Self) -> Result<()> + Send,
    ) -> lxc_rs::Result<Outcome<Self>> {
        let mut filled = None;
        let spec = spec.populate_send(|path| -> Result<()> {
            let dir = Dir::open(path)?;
            let import = Some(match source {
                Source::Directory(source) => Import::directory(source, &dir, deadline)?,
                Source::Archive(source, map) => Import::unpack(source, Some(map), &dir, deadline)?,
            });
            let is_converted = matches!(source, Source::Archive(..));
            adapt(filled.insert(Self {
                dir,
                import,
                is_converted,
            }))
        });
        match Container::create(lxcpath, spec, deadline) {
            Ok(Outcome::Done(_)) => Ok(Outcome::Done(
                filled.expect("a created container has been populated"),
            )),
            Ok(Outcome::Unknown(unknown)) => Ok(Outcome::Unknown(unknown)),
            Err(error) => {
                // Btrfs does not free a deleted subvolume while it is open.
                drop(filled);
                if let Ok(store) = Dir::open(lxcpath.as_path()) {
                    await_freed_space(&store);
                }
                Err(error)
            }
        }
    }

    /// Takes a root file system that a template has filled.
    pub fn of_template(dir: Dir) -> Self {
        Self {
            dir,
            import: None,
            is_converted: false,
        }
    }

    /// Deletes the imported device nodes that an unprivileged container cannot have.
    ///
    /// # Errors
    ///
    /// As [`Import::drop_devices`].
    pub fn drop_devices(&mut self) -> Result<()> {
        let import = self.import.as_mut().filter(|_| !self.is_converted);
        import.map_or(Ok(()), |import| import.drop_devices(&self.dir))
    }

    /// Gives each file the owner that it has under `map`, also if the source's owners were shifted already.
    ///
    /// # Errors
    ///
    /// As [`IdMap::convert`].
    pub fn convert_owners(&self, map: &IdMap) -> Result<()> {
        if !self.is_converted {
            map.convert(&self.dir, Path::new("/"))?;
        }
        Ok(())
    }

    /// Sets what forbids changes, and describes what the copy lacks.
    ///
    /// # Errors
    ///
    /// As [`Import::seal`].
    pub fn seal(self) -> Result<Vec<String>> {
        let lost = self.import.map(|import| import.seal(&self.dir));
        Ok(crate::described(&lost.transpose()?.unwrap_or_default()))
    }
}

/// Waits up to a minute until the space of a removed container is free, so that the next attempt finds it.
pub fn await_freed_space(store: &Dir) {
    // The error that caused the removal says more.
    let _ = wait_for_space(store, CLEANING);
}
