//! Creates a container from a snapshot.

mod config;
pub(crate) mod fetched;
mod isolate;
mod mounted;
mod one_path;
mod rootfs;
pub(crate) mod seal;
mod swaps;

use std::path::{Path, PathBuf};

use confined_fs::Dir;
use ha_container::users::Neighbours;
use ha_container::{Budget, Role};
use lxc_rs::{ContainerName, LxcPath};
use node_ops::paths::resolve;
use node_ops::shown;

use self::config::ConfigRestore;
pub(crate) use self::config::Purpose;
use self::mounted::MountedRestore;
pub(crate) use self::rootfs::Counted;
use self::rootfs::RootfsRestore;
use self::swaps::Swaps;
use crate::catalogue::{Entry, newest, parse_config};
use crate::chain::mark_broken;
use crate::error::{At, Result, ensure, error};
use crate::event::Observer;
use crate::layout::{CONFIG, CONFIG_LIMIT, require_btrfs, snapshot_name};
use crate::lineage;
use crate::location::Streams;
use crate::manifest::Manifest;
use crate::note::RestoreNote;
use crate::repository::{Repository, name_list};
use crate::staging::{StagingDir, open_lxcpath, remove_abandoned};

/// `HOST_NAME_MAX` of linux/limits.h, the tightest limit on the name of a container.
pub(crate) const HOST_NAME_MAX: usize = 64;

/// The snapshot to restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreSource<'a> {
    container: &'a str,
    snapshot: Option<&'a str>,
}

impl<'a> RestoreSource<'a> {
    /// Selects a snapshot of `container` by name, or with `None` the newest. That is refused if it is damaged, or if one is
    /// dated in the future: an older one must be named.
    #[must_use]
    pub fn new(container: &'a str, snapshot: Option<&'a str>) -> Self {
        Self {
            container,
            snapshot,
        }
    }

    pub(crate) fn container(&self) -> &'a str {
        self.container
    }

    pub(crate) fn snapshot(&self) -> Option<&'a str> {
        self.snapshot
    }

    fn find<'e>(&self, dir: &Path, all: &'e [Entry], purpose: Purpose) -> Result<&'e Entry> {
        // A test replaces nothing, so a wrong clock need not stop it.
        let counts =
            |it: &&Entry| !it.is_absent() && !(purpose == Purpose::Test && it.is_in_future());
        let entry = match self.snapshot {
            Some(name) => all.iter().find(|entry| entry.name == name),
            None => all.iter().rfind(counts).or(all.last()),
        };
        let entry = entry.ok_or_else(|| {
            error!(
                NoSnapshot,
                "{}: no snapshot {}; found: {}",
                shown(dir),
                shown(self.snapshot.unwrap_or_default()),
                name_list(all.iter().map(|entry| entry.name.as_str()))
            )
        })?;
        let (dir, name) = (shown(dir), &entry.name);
        let other = newest(all).map_or_else(String::new, |it| {
            format!(
                "; `--snapshot {}` selects the newest intact one before now",
                it.name
            )
        });
        if let Some(defect) = entry.defect() {
            return Err(error!(
                Damaged,
                "{dir}/{name} cannot be restored: {defect}{other}"
            ));
        }
        ensure!(
            self.snapshot.is_some() || !entry.is_in_future(),
            NoSnapshot,
            "{dir}: {name} is dated in the future; correct this host's clock, or name a snapshot{other}"
        );
        Ok(entry)
    }
}

/// A backup, as [`Backups::describe`](crate::Backups::describe) finds it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Description {
    /// The container's name.
    pub container: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// The file system on which it was taken; old releases name none.
    pub store: Option<btrfs_ops::Uuid>,
    /// The text that was [stored with it](crate::SnapshotOptions::annotate).
    pub annotation: Option<String>,
    /// The containers to restore first: it mounts from their directories, or a part of what they mount.
    pub needs: Vec<String>,
    /// The mount entries for which a restore brings no data, such as those of the host's directories.
    pub host_mounts: Vec<ha_container::MountEntry>,
    pub(crate) mounts: Vec<PathBuf>,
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
    /// The snapshots that a restore test has passed over because they are dated in the future.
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
        let (staging, swaps, report) =
            self.stage(source, &lxcpath, &name, Purpose::Keep, observer)?;
        swaps.commit(None, || staging.finish())?;
        Ok(report)
    }

    /// Restores a container under its own name, and renames what is in the way.
    pub(crate) fn replace(
        &self,
        source: RestoreSource<'_>,
        lxcpath: &Path,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        let (lxcpath, name) = (
            prepare_lxcpath(lxcpath, observer)?,
            ContainerName::new(source.container)?,
        );
        require_stopped(&lxcpath, &name)?;
        let suffix = replaced_suffix();
        let (staging, swaps, mut report) =
            self.stage(source, &lxcpath, &name, Purpose::Replace, observer)?;
        let (aside, mut existed) = (with_suffix(source.container, &suffix), false);
        // The transfer may have taken hours.
        let is_free = require_stopped(&lxcpath, &name)
            .and_then(|()| require_no_loss(&lxcpath, &name, &staging));
        let set_aside = || staging.set_aside(&aside).map(|it| existed = it);
        match is_free.and_then(|()| swaps.commit(Some(&suffix), set_aside)) {
            Ok(notes) => report.notes.extend(notes),
            Err(error) => return staging.remove().and(Err(error)),
        }
        report
            .notes
            .extend(existed.then_some(RestoreNote::ContainerSetAside(aside)));
        staging.finish()?;
        Ok(report)
    }

    pub(crate) fn describe(&self, source: RestoreSource<'_>) -> Result<Description> {
        let all = self.restorable_entries(source.container)?;
        let entry = source.find(&self.dir.join(source.container), &all, Purpose::Keep)?;
        let (config, manifest) = self.read_config(source.container, entry)?;
        Ok(Description {
            host_mounts: manifest.host_mounts(&config),
            container: source.container.to_owned(),
            snapshot: entry.name.clone(),
            store: manifest.filesystem,
            needs: manifest
                .mount_sources()
                .filter_map(|it| it.owner.clone())
                .collect(),
            mounts: manifest
                .mount_sources()
                .map(|it| it.real.path().to_owned())
                .collect(),
            annotation: manifest.annotation,
        })
    }

    /// The entries as a restore gets them, with the damage of their chains.
    fn restorable_entries(&self, container: &str) -> Result<Vec<Entry>> {
        let mut all = self.as_served(self.required_entries(container)?);
        mark_broken(&mut all);
        Ok(all)
    }

    fn read_config(&self, container: &str, entry: &Entry) -> Result<(Vec<u8>, Manifest)> {
        let file = format!("{}{CONFIG}", entry.name);
        let text = self.read(container, &file, CONFIG_LIMIT)?;
        parse_config(text.as_deref(), &self.dir.join(container).join(file))
    }

    /// Assembles the container in a staging directory, which is removed on failure.
    pub(crate) fn stage(
        &self,
        source: RestoreSource<'_>,
        lxcpath: &LxcPath,
        name: &ContainerName,
        purpose: Purpose,
        observer: &mut dyn Observer,
    ) -> Result<(StagingDir, Swaps, RestoreReport)> {
        let all = self.restorable_entries(source.container)?;
        let dir = self.dir.join(source.container);
        let entry = source.find(&dir, &all, purpose)?;
        let in_future = all.iter().rev();
        let in_future = in_future.filter(|it| source.snapshot.is_none() && it.is_in_future());
        let in_future = in_future.map(|it| it.name.clone()).collect();
        let mut notes = Vec::new();
        let (saved_config, mut manifest) = self.read_config(source.container, entry)?;
        let staging = StagingDir::begin(lxcpath.as_path(), name)?;
        let mut swaps = Swaps::default();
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
            let is_temporary = matches!(purpose, Purpose::Test | Purpose::Read);
            if is_temporary {
                // It would count against the limits of the original's groups.
                manifest.forget_quotas();
            }
            let place = lxcpath.container_dir(name);
            let keeps_name = !is_temporary && name.as_str() == source.container;
            if keeps_name {
                lineage::inherit(&home, &manifest)?;
            }
            let mut mounted = MountedRestore {
                home: &home,
                original_place: keeps_name.then_some(&place),
                replaces: purpose == Purpose::Replace,
                swaps: &mut swaps,
            };
            let mut lost = mounted.run(&mut manifest, &mut budget, &mut notes)?;
            let config = ConfigRestore {
                home: &home,
                lxcpath,
                original: source.container,
                name,
                manifest: &manifest,
                purpose,
            };
            lost.extend(config.run(&saved_config, &mut notes)?);
            let root = seal::Tree {
                name: "rootfs",
                flags: &manifest.flags,
                quota: &manifest.quota,
                nested: &manifest.nested,
            };
            lost.extend(seal::seal(&home, &root, &manifest, &mut budget)?);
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
        Ok((staging, swaps, report))
    }
}

/// What is appended to the name of something that a restore replaces now.
fn replaced_suffix() -> String {
    format!("-replaced-{}", snapshot_name(jiff::Timestamp::now()))
}

fn require_stopped(lxcpath: &LxcPath, name: &ContainerName) -> Result<()> {
    ensure!(
        !lxc_rs::active(lxcpath)?.contains(name),
        Busy,
        "container {} is running; stop it first",
        shown(name.as_str())
    );
    Ok(())
}

/// Refuses to take something from a neighbour that uses the directory of the container that is replaced.
fn require_no_loss(lxcpath: &LxcPath, name: &ContainerName, staging: &StagingDir) -> Result<()> {
    let home = resolve(&lxcpath.container_dir(name));
    let Ok(present) = Dir::open(&home) else {
        return Ok(());
    };
    let restored = Dir::open(staging.lxcpath())?.dir(name.as_str())?;
    let running = lxc_rs::active(lxcpath)?;
    for (user, used, path) in Neighbours::read(&home, [lxcpath.as_path()]).paths() {
        let Ok(path) = path.strip_prefix(&home) else {
            continue;
        };
        let problem = match used.role {
            Role::Root => "is an overlay on it; convert that first",
            _ if running.iter().any(|it| it.as_str() == user) => {
                "would keep the former files; stop it first"
            }
            _ if present.inode(path).is_ok() && restored.inode(path).is_err() => {
                "would lose it, because the backup lacks it; move it to another place in the store first"
            }
            _ => continue,
        };
        let (user, path) = (shown(user), shown(&used.path));
        return Err(error!(Busy, "container {user} uses {path}, and {problem}"));
    }
    Ok(())
}

/// Shortens a container's name so that it can have the suffix.
pub(crate) fn with_suffix(container: &str, suffix: &str) -> String {
    let mut name = container.to_owned();
    while name.len() + suffix.len() > HOST_NAME_MAX {
        name.pop();
    }
    name + suffix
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
