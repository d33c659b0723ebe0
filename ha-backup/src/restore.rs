//! Creates a container from a snapshot.

mod config;
mod isolate;
mod rootfs;
mod seal;

use std::path::Path;

use confined_fs::Dir;
use ha_container::Budget;
use lxc_rs::{ContainerName, LxcPath};
use node_ops::shown;

use self::config::ConfigRestore;
pub(crate) use self::config::Purpose;
use self::rootfs::RootfsRestore;
use crate::catalogue::{Entry, newest, parse_config};
use crate::error::{At, Result, ensure, error};
use crate::event::Observer;
use crate::layout::{CONFIG, CONFIG_LIMIT, require_btrfs};
use crate::location::Streams;
use crate::note::RestoreNote;
use crate::repository::{Repository, name_list};
use crate::staging::{StagingDir, open_lxcpath, remove_abandoned};

/// The snapshot to restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreSource<'a> {
    container: &'a str,
    snapshot: Option<&'a str>,
}

impl<'a> RestoreSource<'a> {
    /// Selects a snapshot of `container` by name, or with `None` the newest intact one that is
    /// not dated in the future.
    #[must_use]
    pub fn new(container: &'a str, snapshot: Option<&'a str>) -> Self {
        Self {
            container,
            snapshot,
        }
    }

    fn find<'e>(&self, dir: &Path, all: &'e [Entry]) -> Result<&'e Entry> {
        let entry = match self.snapshot {
            Some(name) => all.iter().find(|entry| entry.name == name),
            None => newest(all),
        };
        if let Some(future) = all.iter().rfind(|entry| entry.is_in_future()) {
            ensure!(
                entry.is_some() || self.snapshot.is_some(),
                NoSnapshot,
                "{}: no intact snapshot has a date in the past, and {} is dated in the future; correct this host's clock, or name a snapshot",
                shown(dir),
                future.name
            );
        }
        let entry = entry.ok_or_else(|| {
            error!(
                NoSnapshot,
                "{}: no snapshot {}; found: {}",
                shown(dir),
                shown(self.snapshot.unwrap_or("is intact")),
                name_list(all.iter().map(|entry| entry.name.as_str()))
            )
        })?;
        match entry.defect() {
            Some(defect) => Err(error!(
                Damaged,
                "{}/{} cannot be restored: {defect}",
                shown(dir),
                entry.name
            )),
            None => Ok(entry),
        }
    }
}

/// The result of [`Repository::restore`].
#[derive(Debug)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The name of the new container.
    pub container: String,
    /// The name of the container that was backed up.
    pub original: String,
    /// The snapshot that was restored.
    pub snapshot: String,
    /// Descriptions of the data that the snapshot does not include.
    pub omitted: Vec<String>,
    /// Differences from the original, and conflicts with it.
    pub notes: Vec<RestoreNote>,
    /// The snapshots that were passed over because they are dated in the future.
    pub in_future: Vec<String>,
}

impl RestoreReport {
    /// Returns the notes and the snapshots from the future as sentences.
    #[must_use]
    pub fn remarks(&self) -> Vec<String> {
        let future = self.in_future.iter().map(|name| {
            format!("snapshot {name} is dated in the future and was skipped; check the clocks")
        });
        future
            .chain(self.notes.iter().map(ToString::to_string))
            .collect()
    }
}

impl Repository {
    /// Restores a snapshot as the new, stopped container `name` in `lxcpath`.
    ///
    /// The container appears atomically. Under a different name it gets a new host name, machine ID
    /// and MAC addresses, and no autostart. Its configuration and hooks come from the backup, so restore only trusted ones.
    ///
    /// # Errors
    ///
    /// `AlreadyExists` if the name is taken; `NoRepository`, `NoSnapshot` or `Damaged` for an
    /// unusable source; `NoLxcPath` or `NotBtrfs` for an unusable `lxcpath`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_backup::{Repository, RestoreSource};
    ///
    /// let backups = Repository::new("/var/backups/store1");
    /// let newest = RestoreSource::new("web", None);
    /// for note in backups.restore(newest, "/srv/store1/containers", "web2", &mut ())?.notes {
    ///     println!("{note}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn restore(
        &self,
        source: RestoreSource<'_>,
        lxcpath: impl AsRef<Path>,
        name: &str,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        let lxcpath = prepare_lxcpath(lxcpath.as_ref(), observer)?;
        let name = ContainerName::new(name)?;
        let dir = lxcpath.as_path().join(name.as_str());
        ensure!(
            Dir::open(lxcpath.as_path())?.find(name.as_str())?.is_none(),
            AlreadyExists,
            "{} already exists; restore under another name",
            shown(&dir)
        );
        let (staging, report) = self.stage(source, &lxcpath, &name, Purpose::Keep, observer)?;
        staging.finish()?;
        Ok(report)
    }

    /// Assembles the container in a staging directory, which is removed on failure.
    pub(crate) fn stage(
        &self,
        source: RestoreSource<'_>,
        lxcpath: &LxcPath,
        name: &ContainerName,
        purpose: Purpose,
        observer: &mut dyn Observer,
    ) -> Result<(StagingDir, RestoreReport)> {
        let all = self.as_served(self.required_entries(source.container)?);
        let dir = self.dir.join(source.container);
        let entry = source.find(&dir, &all)?;
        let (mut notes, mut in_future) = (Vec::new(), Vec::new());
        let skipped = all.iter().rev().filter(|other| !other.is_absent());
        for other in
            skipped.take_while(|other| source.snapshot.is_none() && other.name != entry.name)
        {
            if other.is_in_future() {
                in_future.push(other.name.clone());
                continue;
            }
            // A test that fell back to an older snapshot would hide the damage.
            ensure!(
                purpose != Purpose::Test,
                Damaged,
                "the newest backup, {}, cannot be restored: {}; delete it and send again",
                other.name,
                shown(&other.defect().unwrap_or_default())
            );
            notes.push(RestoreNote::SkippedSnapshot(other.name.clone()));
        }
        let file = format!("{}{CONFIG}", entry.name);
        let text = self.read(source.container, &file, CONFIG_LIMIT)?;
        let (saved_config, mut manifest) = parse_config(text.as_deref(), &dir.join(file))?;
        let staging = StagingDir::begin(lxcpath.as_path(), name)?;
        let mut assemble = || {
            let home = staging.create_home()?;
            let mut budget = Budget::for_restore(&home).at(home.path())?;
            let rootfs = RootfsRestore {
                home: &home,
                dir: &dir,
                streams: Streams {
                    repository: self,
                    container: source.container,
                },
                all: &all,
                entry,
            };
            rootfs.run(&mut manifest, &mut budget, observer)?;
            let config = ConfigRestore {
                home: &home,
                lxcpath,
                original: source.container,
                name,
                manifest: &manifest,
                purpose,
            };
            let mut lost = config.run(&saved_config, &mut notes)?;
            if purpose == Purpose::Test {
                // It would count against the limits of the original's groups.
                manifest.forget_quotas();
            }
            lost.extend(seal::seal(&home, &manifest, &mut budget)?);
            Result::<_>::Ok(lost)
        };
        match assemble() {
            Ok(lost) => manifest.omitted.extend(ha_container::described(&lost)),
            Err(error) => {
                return Err(match staging.remove() {
                    Ok(()) => error,
                    Err(cleanup) => {
                        error.context(format!("a partial container remains: {cleanup:#}"))
                    }
                });
            }
        }
        let report = RestoreReport {
            container: name.to_string(),
            original: source.container.to_owned(),
            snapshot: entry.name.clone(),
            omitted: manifest.omitted,
            notes,
            in_future,
        };
        Ok((staging, report))
    }
}

/// Validates the destination of a restore and removes the leftovers of interrupted ones.
pub(crate) fn prepare_lxcpath(path: &Path, observer: &mut dyn Observer) -> Result<LxcPath> {
    let lxcpath = open_lxcpath(path)?;
    require_btrfs(
        path,
        "containers are restored as subvolumes, so use an lxcpath on Btrfs",
    )?;
    // One that cannot be removed is in the way only of a restore under its own name.
    remove_abandoned(path, observer)?;
    Ok(lxcpath)
}
