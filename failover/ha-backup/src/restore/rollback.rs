//! Puts the parts of a restore point into the directory of its container, whose other files stay.
//!
//! What is replaced is deleted, so the caller takes a snapshot of the stopped container first.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use btrfs_ops::Subvolume;
use confined_fs::{Dir, Loss};
use ha_container::own_files::{OwnFile, Rollback};
use ha_container::subvolumes::Properties;
use ha_container::users::Neighbours;
use ha_container::{Bytes, Usage, exposure};
use lxc_rs::ConfigFile;
use nix::fcntl::RenameFlags;
use node_ops::paths::resolve;
use node_ops::shown;

use super::swaps::{Former, open_parent, rename};
use super::{Purpose, RestorePoint, RestoreReport};
use crate::error::{Result, ensure, error};
use crate::event::Observer;
use crate::freeze::NOT_ONE_MOMENT;
use crate::lineage;
use crate::manifest::{Manifest, MountSource};
use crate::note::RestoreNote;
use crate::staging::Plan;

const ROOTFS: &str = "lxc.rootfs.path";

impl RestorePoint {
    /// Does the slow part of [`roll_back`](Self::roll_back) while the container may still run, and returns the notes about it.
    ///
    /// # Errors
    ///
    /// As for [`Repository::restore`](crate::Repository::restore); `NoSnapshot` if it is of another container of this name.
    pub fn prepare_rollback(
        &self,
        lxcpath: &Path,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        self.prepare(lxcpath, Purpose::RollBack, observer)
    }

    /// Gives the stopped container its saved root file system, configuration and mounted data. Its quotas stay.
    ///
    /// [`discard_restore`](crate::discard_restore), or the next snapshot, deletes what a snapshot of the container had of
    /// that before. So take one first.
    ///
    /// # Errors
    ///
    /// As for [`prepare_rollback`](Self::prepare_rollback); `Busy` if the container runs.
    pub fn roll_back(&self, lxcpath: &Path, observer: &mut dyn Observer) -> Result<RestoreReport> {
        Ok(self.commit(lxcpath, Purpose::RollBack, observer)?.1)
    }

    /// What the container in the directory `home` would use after a rollback, and the paths for which that brings data.
    #[must_use]
    pub fn usage_at(&self, home: &Path) -> (Usage, Vec<PathBuf>) {
        let mut manifest = self.manifest.clone();
        manifest.adapt_to(home);
        let files = manifest.own_files(home, &mut Vec::new());
        let files = files.iter().map(|it| (it.path.as_path(), &it.content[..]));
        let config = ConfigFile::parse(&manifest.relocation(home).apply(&self.config));
        let data = manifest.mount_sources().map(|it| it.path.path().to_owned());
        (Usage::with_files(home, &config, files), data.collect())
    }
}

impl Manifest {
    /// Makes its paths those of the container in the directory `place`. Spellings that still lead there stay.
    fn adapt_to(&mut self, place: &Path) {
        let real = resolve(place);
        self.rootfs = Bytes::default();
        self.aliases.push(std::mem::take(&mut self.home));
        self.aliases.retain(|it| resolve(it.path()) != real);
        let sources = self.mounted.iter_mut().flat_map(|it| &mut it.sources);
        for source in sources.filter(|it| it.path.path().is_relative()) {
            if resolve(&place.join(source.path.path())) != source.real.path() {
                source.real = Bytes::of(&real.join(source.path.path()));
            }
            source.path = Bytes::of(&place.join(source.path.path()));
        }
    }
}

/// The container as it is before the rollback.
pub(super) struct Present {
    place: PathBuf,
    config: ConfigFile,
    usage: Usage,
    neighbours: Neighbours,
    rootfs: PathBuf,
    /// The mounted data that a snapshot of it includes.
    saved: Vec<MountSource>,
}

impl Present {
    /// Reads the container in the directory `place`, and adapts the manifest of `point` to it.
    pub(super) fn read(
        place: &Path,
        point: &RestorePoint,
        manifest: &mut Manifest,
        notes: &mut Vec<RestoreNote>,
    ) -> Result<Self> {
        let (container, snapshot) = (shown(&point.container), shown(&point.name));
        ensure!(
            manifest.identity.is_none() || manifest.identity == lineage::identity(place),
            NoSnapshot,
            "snapshot `{snapshot}` is of an earlier container that had the name {container}; restore it as a new one"
        );
        let config = ConfigFile::read(place.join("config"))?;
        let usage = Usage::of(place, &config);
        let rootfs = usage
            .rootfs()
            .filter(|it| it.is_subvolume())
            .ok_or_else(|| {
                error!(
                    NotBtrfs,
                    "{container}: the root file system is not a Btrfs subvolume"
                )
            })?;
        let (rootfs, neighbours) = (resolve(&rootfs.path), Neighbours::around(place));
        let root = Subvolume::open(&rootfs)?;
        let (_, holders) = Manifest::collect(&usage, &neighbours, &rootfs, &root, &point.dir())?;
        let sources = holders.iter().flat_map(|it| &it.sources);

        manifest.adapt_to(place);
        // Quotas are the operator's policy.
        let now = Properties::below(&root)?;
        let quota_of = |path: &Path| {
            now.iter()
                .find(|it| it.path.path() == path)
                .map(|it| &it.quota)
        };
        manifest.quota = quota_of(Path::new("")).cloned().unwrap_or_default();
        for nested in &mut manifest.nested {
            nested.quota = quota_of(nested.path.path())
                .unwrap_or(&nested.quota)
                .clone();
        }
        let unchanged = manifest.omitted.extract_if(.., |it| it != NOT_ONE_MOMENT);
        notes.extend(unchanged.map(RestoreNote::NotInSnapshot));
        Ok(Self {
            saved: sources.cloned().collect(),
            place: place.to_owned(),
            config,
            usage,
            neighbours,
            rootfs,
        })
    }

    /// Its directory, without links.
    pub(super) fn home(&self) -> &Path {
        self.usage.home()
    }

    pub(super) fn has_saved(&self, path: &Path) -> bool {
        self.saved.iter().any(|it| path.starts_with(it.real.path()))
    }

    pub(super) fn only_reads(&self, path: &Path) -> bool {
        (self.saved.iter()).any(|it| it.read_only && path.starts_with(it.real.path()))
    }

    /// Adds the root file system in the directory `staged`, the configuration and the files that it names to the plan.
    /// `seal` completes the root file system. Returns what had to be left out.
    pub(super) fn stage(
        &self,
        staged: &Dir,
        (config, manifest): (&[u8], &Manifest),
        plan: &mut Plan,
        notes: &mut Vec<RestoreNote>,
        seal: impl FnOnce(&Dir, &Path) -> Result<Vec<Loss>>,
    ) -> Result<Vec<Loss>> {
        let mut config = ConfigFile::parse(&manifest.relocation(&self.place).apply(config));
        // The root file system may have moved since the snapshot.
        if let Some(path) = self.config.get(ROOTFS) {
            config.set(ROOTFS, path);
        }
        let files = manifest.own_files(&self.place, notes);
        let has_directories = !manifest.lacks_directories;
        let files = Rollback::plan(
            &self.usage,
            &self.neighbours,
            &config,
            &files,
            has_directories,
        )?;
        let mut lost = files.left_out;
        lost.extend(exposure::remove_devices(
            &staged.dir("rootfs")?,
            &files.usage,
        )?);
        plan.changes_id_map = self.usage.id_map() != files.usage.id_map();

        let (parent, name) = open_parent(&self.rootfs)?;
        lost.extend(
            plan.swaps
                .prepare((&parent, name), Former::Deleted, |spare| {
                    let (from, to) = (
                        resolve(staged.path()).join("rootfs"),
                        parent.path().join(spare),
                    );
                    rename(&from, &to, RenameFlags::RENAME_NOREPLACE)?;
                    seal(&parent, spare)
                })?,
        );
        let (home, mut changes) = (Dir::open(self.home())?, files.changes);
        if config.to_bytes() != self.config.to_bytes() {
            // It may be a link.
            let old = home.inode("config")?;
            let mode = old.metadata().is_file().then(|| old.metadata().mode());
            let file = OwnFile {
                path: "config".into(),
                mode: mode.unwrap_or(0o600),
                owner: Some(old.owner()),
                modified: None,
                is_config: true,
                content: config.to_bytes(),
            };
            changes.push((file.path.clone(), Some(file)));
        }
        for (path, file) in changes {
            let dir = home.create_dirs(path.parent().unwrap_or(Path::new("")), 0o755)?;
            let write = |spare: &Path| match &file {
                Some(it) => Ok(it.write(&dir, spare)?),
                None => Ok(()),
            };
            let place = (&dir, path.file_name().unwrap_or_default());
            plan.swaps.prepare(place, Former::Deleted, write)?;
        }
        // The configuration goes first, so that the checks of a start see the new one from then on.
        plan.swaps.reverse();
        Ok(lost)
    }
}
