//! Brings a container back from a restore point.
//!
//! Every restore has two phases. [`RestorePoint::stage`] assembles the container and its mounted data beside their places,
//! which takes long and may fail, but disturbs nothing that runs. [`StagingDir::commit`] then only renames.

mod config;
mod isolate;
mod mounted;
mod one_path;
mod point;
mod rollback;
mod rootfs;
pub(crate) mod seal;
pub(crate) mod swaps;

use std::collections::BTreeSet;
use std::path::Path;

use confined_fs::{Dir, Inode, Loss};
use ha_container::users::Neighbours;
use ha_container::{Budget, Role, Usage, planted_links};
use lxc_rs::{ContainerName, LxcPath};
use node_ops::paths::resolve;
use node_ops::shown;

use self::config::ConfigRestore;
pub(crate) use self::config::Purpose;
use self::mounted::MountedRestore;
pub(crate) use self::mounted::other_user;
pub use self::point::{Description, RestorePoint, RestoreSource};
use self::rollback::Present;
pub(crate) use self::rootfs::Counted;
use self::rootfs::RootfsRestore;
use crate::error::{At, Error, Result, ensure, error};
use crate::event::Observer;
use crate::layout::require_btrfs;
use crate::lineage;
use crate::manifest::Manifest;
use crate::note::RestoreNote;
use crate::repository::Repository;
use crate::snapshot::SnapshotOptions;
use crate::staging::{StagingDir, open_lxcpath, remove_abandoned};

/// `HOST_NAME_MAX` of linux/limits.h, the tightest limit on the name of a container.
pub(crate) const HOST_NAME_MAX: usize = 64;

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
        require_free(&lxcpath, &ContainerName::new(name)?)?;
        (self.point(source, Purpose::Keep)?).restore(lxcpath.as_path(), name, observer)
    }
}

/// Copies a container as it is now, to the new, stopped container `name`. The copy is what [`Repository::restore`] makes of
/// a [snapshot](Repository::snapshot), and shares its blocks with the original.
///
/// # Errors
///
/// Those of the two.
pub fn clone_container(
    (lxcpath, container): (&Path, &str),
    name: &str,
    options: &SnapshotOptions,
    observer: &mut dyn Observer,
) -> Result<RestoreReport> {
    let scratch = StagingDir::begin(lxcpath, &temporary_name(name, "clone")?)?;
    let repository = Repository::new(scratch.lxcpath()).select([container]);
    let cloned = (repository.snapshot(lxcpath, options, observer)).and_then(|mut taken| {
        Error::combine(&mut taken.failures)?;
        let source = RestoreSource::new(container, Some(&taken.name));
        repository.restore(source, lxcpath, name, observer)
    });
    // A later snapshot run deletes what stays.
    let _ = scratch.remove();
    cloned
}

#[allow(
    clippy::missing_errors_doc,
    reason = "those of the methods that they name"
)]
impl RestorePoint {
    /// Does what [`Repository::restore`] does.
    pub fn restore(
        &self,
        lxcpath: &Path,
        name: &str,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        let (lxcpath, name) = (
            prepare_lxcpath(lxcpath, observer)?,
            ContainerName::new(name)?,
        );
        require_free(&lxcpath, &name)?;
        let (mut staging, report) = self.stage(&lxcpath, &name, Purpose::Keep, observer)?;
        let committed = require_free(&lxcpath, &name).and_then(|()| staging.commit(observer));
        committed.and(staging.remove())?;
        Ok(report)
    }

    /// Does the slow part of [`replace`](Self::replace) while the container may still run, and returns the notes about
    /// it. What is still unused after an hour is deleted by the next snapshot or restore.
    pub fn prepare_replace(
        &self,
        lxcpath: &Path,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        self.prepare(lxcpath, Purpose::Replace, observer)
    }

    /// Does what [`Backups::replace`](crate::Backups::replace) does.
    pub fn replace(&self, lxcpath: &Path, observer: &mut dyn Observer) -> Result<RestoreReport> {
        let (staging, report) = self.commit(lxcpath, Purpose::Replace, observer)?;
        // The container is restored, and a later snapshot run deletes what stays.
        let _ = staging.remove();
        Ok(report)
    }

    /// Stages the container under its own name, and leaves that for a later [`commit`](Self::commit).
    fn prepare(
        &self,
        lxcpath: &Path,
        purpose: Purpose,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        let lxcpath = prepare_lxcpath(lxcpath, observer)?;
        let name = ContainerName::new(&*self.container)?;
        let (staging, report) = self.stage(&lxcpath, &name, purpose, observer)?;
        // The neighbours that run now may be stopped before the commit.
        let is_harmless = match purpose {
            Purpose::Replace => require_no_loss(&lxcpath, &name, &staging, &[])
                .and_then(|()| self.require_mounts(&lxcpath, &name, &staging)),
            _ => Ok(()),
        };
        let is_harmless = is_harmless.and_then(|()| self.require_links(&lxcpath, &name, &staging));
        match is_harmless.and_then(|()| staging.save()) {
            Ok(()) => Ok(report),
            Err(error) => staging.remove().and(Err(error)),
        }
    }

    /// Refuses to replace a running container by one that cannot start, because data that it mounts is missing.
    fn require_mounts(
        &self,
        lxcpath: &LxcPath,
        name: &ContainerName,
        staging: &StagingDir,
    ) -> Result<()> {
        let home = lxcpath.container_dir(name);
        let ((usage, restored), staged) = (
            self.usage_at(&home),
            Dir::open(staging.lxcpath())?.dir(name.as_str())?,
        );
        let is_missing = |path: &Path| match path.strip_prefix(&home) {
            Ok(own) => staged.inode(own).is_err_and(|error| !error.is_obstructed()),
            Err(_) => path.is_absolute() && Inode::without_links(&resolve(path)).is_err(),
        };
        let needed = usage
            .mounts()
            .iter()
            .filter(|it| it.is_bind() && !it.has("optional"));
        let mut needed = needed
            .map(|it| &it.source)
            .filter(|path| !restored.iter().any(|it| path.starts_with(it)));
        let runs = lxc_rs::active(lxcpath)?.contains(name);
        match needed.find(|path| runs && is_missing(path)) {
            Some(path) => Err(error!(
                InvalidInput,
                "{} mounts {}, which it does not hold, so the container could not start; choose another one, or stop the container to restore it anyway",
                shown(&self.name),
                shown(path)
            )),
            None => Ok(()),
        }
    }

    /// The same for a [planted link](planted_links), and for a bridge or another network link that the present container
    /// does not use.
    fn require_links(
        &self,
        lxcpath: &LxcPath,
        name: &ContainerName,
        staging: &StagingDir,
    ) -> Result<()> {
        let home = lxcpath.container_dir(name);
        if !lxc_rs::active(lxcpath)?.contains(name) {
            return Ok(());
        }
        let usage = self.usage_at(&home).0;
        if let Some(problem) = planted_links::find(&usage, &staging.plan.swaps.staged()) {
            return Err(error!(
                InvalidInput,
                "the container could not start on {}: {problem}; if the snapshot holds that link, choose another one, or stop the container to go back anyway",
                shown(&self.name)
            ));
        }
        let links = |usage: &Usage| {
            let links = usage.networks().filter(|(_, part, _)| *part == "link");
            BTreeSet::from_iter(links.map(|(_, _, link)| link.to_owned()))
        };
        let (saved, present) = (links(&usage), links(&Usage::read(&home)?));
        let host = Dir::open("/sys/class/net")?;
        match saved
            .difference(&present)
            .find(|link| !link.is_empty() && host.inode(link).is_err())
        {
            Some(link) => Err(error!(
                InvalidInput,
                "{} needs the network link {}, which this node lacks, so the container could not start; create that, or stop the container to go back anyway",
                shown(&self.name),
                shown(link)
            )),
            None => Ok(()),
        }
    }

    /// Whether [`commit`](Self::commit) would find its work prepared.
    pub(crate) fn is_prepared(&self, lxcpath: &Path) -> bool {
        StagingDir::is_prepared(lxcpath, &self.container, &self.key(Purpose::Replace))
    }

    /// Puts the container in the place of the stopped one of its name. It is staged first, unless that has been done.
    fn commit(
        &self,
        lxcpath: &Path,
        purpose: Purpose,
        observer: &mut dyn Observer,
    ) -> Result<(StagingDir, RestoreReport)> {
        let (path, name) = (
            open_lxcpath(lxcpath)?,
            ContainerName::new(&*self.container)?,
        );
        require_stopped(&path, &name)?;
        let (mut staging, mut report) =
            match StagingDir::resume(lxcpath, &name, &self.key(purpose))? {
                Some(staging) => {
                    let report = self.report(&name, staging.plan.omitted.clone(), Vec::new());
                    (staging, report)
                }
                None => self.stage(
                    &prepare_lxcpath(lxcpath, observer)?,
                    &name,
                    purpose,
                    observer,
                )?,
            };
        // The transfer may have taken hours.
        let mut is_free = staging.save().and_then(|()| require_stopped(&path, &name));
        if purpose == Purpose::Replace {
            is_free = is_free
                .and_then(|()| require_no_loss(&path, &name, &staging, &lxc_rs::active(&path)?));
        }
        match is_free.and_then(|()| staging.commit(observer)) {
            Ok(notes) => report.notes.extend(notes),
            Err(error) => return staging.remove().and(Err(error)),
        }
        Ok((staging, report))
    }

    /// Tells one staging of a container from another.
    fn key(&self, purpose: Purpose) -> String {
        let origin = self.entry.state.origin().map(|it| it.to_string());
        format!("{purpose:?} {} {}", self.name, origin.unwrap_or_default())
    }

    fn report(
        &self,
        name: &ContainerName,
        omitted: Vec<String>,
        notes: Vec<RestoreNote>,
    ) -> RestoreReport {
        RestoreReport {
            container: name.to_string(),
            original: self.container.clone(),
            snapshot: self.name.clone(),
            omitted,
            notes,
            in_future: self.in_future.clone(),
        }
    }

    /// Assembles the container in a staging directory, which is removed on failure.
    pub(crate) fn stage(
        &self,
        lxcpath: &LxcPath,
        name: &ContainerName,
        purpose: Purpose,
        observer: &mut dyn Observer,
    ) -> Result<(StagingDir, RestoreReport)> {
        let mut staging = StagingDir::begin(lxcpath.as_path(), name)?;
        let (mut manifest, mut notes) = (self.manifest.clone(), Vec::new());
        let place = (lxcpath, name, purpose);
        match self.assemble(&mut staging, place, (&mut manifest, &mut notes), observer) {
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
        staging.plan.key = self.key(purpose);
        staging.plan.omitted.clone_from(&manifest.omitted);
        Ok((staging, self.report(name, manifest.omitted, notes)))
    }

    /// Returns what had to be left out.
    fn assemble(
        &self,
        staging: &mut StagingDir,
        (lxcpath, name, purpose): (&LxcPath, &ContainerName, Purpose),
        (manifest, notes): (&mut Manifest, &mut Vec<RestoreNote>),
        observer: &mut dyn Observer,
    ) -> Result<Vec<Loss>> {
        let (home, place) = (staging.create_home()?, lxcpath.container_dir(name));
        let present = (purpose == Purpose::RollBack)
            .then(|| Present::read(&place, self, manifest, notes))
            .transpose()?;
        let mut budget = Budget::for_restore(&home).at(home.path())?;
        RootfsRestore {
            home: &home,
            point: self,
        }
        .run(manifest, &mut budget, observer)?;
        let is_temporary = matches!(purpose, Purpose::Test | Purpose::Read);
        if is_temporary {
            // It would count against the limits of the original's groups.
            manifest.forget_quotas();
        }
        let keeps_name = !is_temporary && name.as_str() == self.container;
        let mut mounted = MountedRestore {
            home: &home,
            original_place: keeps_name.then_some(&place),
            replaces: purpose != Purpose::Keep,
            present: present.as_ref(),
            plan: &mut staging.plan,
        };
        let mut lost = mounted.run(manifest, &mut budget, notes)?;
        let root = seal::Tree {
            name: Path::new("rootfs"),
            flags: &manifest.flags,
            quota: &manifest.quota,
            nested: &manifest.nested,
            may_refuse: false,
        };
        if let Some(present) = present {
            let seal = |dir: &Dir, name: &Path| {
                seal::seal(dir, &seal::Tree { name, ..root }, manifest, &mut budget)
            };
            let saved = (&self.config[..], &*manifest);
            lost.extend(present.stage(&home, saved, &mut staging.plan, notes, seal)?);
            return Ok(lost);
        }
        if keeps_name {
            lineage::inherit(&home, manifest)?;
            lineage::inherit_identity(&home, manifest, &place)?;
        }
        let config = ConfigRestore {
            home: &home,
            lxcpath,
            original: &self.container,
            name,
            manifest,
            purpose,
        };
        lost.extend(config.run(&self.config, notes)?);
        lost.extend(seal::seal(&home, &root, manifest, &mut budget)?);
        if !is_temporary {
            (staging.plan.swaps).add_container(lxcpath.as_path(), home.path())?;
        }
        Ok(lost)
    }
}

/// The name of a container that only this process uses.
pub(crate) fn temporary_name(container: &str, task: &str) -> Result<ContainerName> {
    let suffix = format!("-{task}-{}", std::process::id());
    Ok(ContainerName::new(with_suffix(container, &suffix))?)
}

fn require_free(lxcpath: &LxcPath, name: &ContainerName) -> Result<()> {
    ensure!(
        Dir::open(lxcpath.as_path())?.find(name.as_str())?.is_none(),
        AlreadyExists,
        "{} already exists; restore under another name",
        shown(&lxcpath.container_dir(name))
    );
    Ok(())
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
fn require_no_loss(
    lxcpath: &LxcPath,
    name: &ContainerName,
    staging: &StagingDir,
    running: &[ContainerName],
) -> Result<()> {
    let home = resolve(&lxcpath.container_dir(name));
    let Ok(present) = Dir::open(&home) else {
        return Ok(());
    };
    ensure!(
        Dir::open(lxcpath.as_path())?.dir(name.as_str()).is_ok(),
        InvalidInput,
        "{} is a symbolic link; put what it leads to in its place",
        shown(&lxcpath.container_dir(name))
    );
    let restored = Dir::open(staging.lxcpath())?.dir(name.as_str())?;
    for (user, used, path) in Neighbours::around(&lxcpath.container_dir(name)).paths() {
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
