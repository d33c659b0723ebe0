//! Deletes containers and snapshots, in an order in which an interrupted deletion can be repeated.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use btrfs_ops::DeleteOptions;

use crate::config_file::ConfigFile;
use crate::container::Container;
use crate::error::{Error, ErrorKind, Result};
use crate::files::exists;
use crate::include::Expanded;
use crate::job::{Job, Needs};
use crate::ownership::{belongs_to, refuse_mount_points, refuse_mounts};
use crate::partial::claim::{Claim, Found};
use crate::partial::marker::MARKER;
use crate::path::{ContainerName, LxcPath, canonical_prefix};
use crate::paths_in_text::named_below;
use crate::rootfs::{MANAGED, Rootfs};
use crate::state::Outcome;
use crate::storage::{self, Storage};
use crate::wire::{Edit, Verb};
use crate::{dependents, layout, tree};

impl Container {
    /// Deletes the container: its directory, configuration and root file
    /// system, including subvolumes in it. This cannot be undone.
    ///
    /// The configuration goes last, so that the call can be repeated after an interruption. If it has includes or hooks
    /// in the container's directory, the last remains may need [`partial::discard`](crate::partial::discard) instead.
    ///
    /// A root file system that is gone already is no error. One outside of the container's directory is kept if it is another container's or
    /// this machine's, or with `lxc.rootfs.managed = 0`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyRunning`] if it is not stopped,
    /// [`ErrorKind::HasSnapshots`], also if another container needs its files; [`ErrorKind::Refused`];
    /// [`ErrorKind::Io`], also if it is mounted somewhere or has a mount in it.
    ///
    /// # Privileges
    ///
    /// Root, or the user who created it. That user needs the mount option
    /// `user_subvol_rm_allowed`; otherwise the result is
    /// [`ErrorKind::NoPermission`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use lxc_rs::{Container, LxcPath};
    /// use std::time::Duration;
    ///
    /// let web = Container::open(&LxcPath::new("/srv/store1/containers")?, "web")?;
    /// web.destroy(Duration::from_secs(60))?.done()?;
    /// # Ok::<(), lxc_rs::Error>(())
    /// ```
    #[doc(alias = "lxc-destroy")]
    pub fn destroy(self, deadline: Duration) -> Result<Outcome> {
        self.job("destroy", Needs::Stopped, deadline, |job, container| {
            if !container.snapshots()?.is_empty() {
                return Err(job.error(ErrorKind::HasSnapshots, "it has snapshots"));
            }
            container.destroy_all(job)
        })
    }

    /// Deletes the stopped container and its snapshots. The snapshots are
    /// deleted first, so they are lost even if the rest fails.
    ///
    /// # Errors
    ///
    /// As [`Container::destroy`]; [`ErrorKind::HasSnapshots`] only for other containers that need its files.
    pub fn destroy_with_snapshots(self, deadline: Duration) -> Result<Outcome> {
        let destroy = |job: &Job, container: Self| container.destroy_all(job);
        self.job("destroy_with_snapshots", Needs::Stopped, deadline, destroy)
    }

    /// Deletes a snapshot. This cannot be undone. It is not listed any more once the deletion has begun.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::SnapshotMissing`], [`ErrorKind::HasSnapshots`] if a container or another snapshot needs its files,
    /// [`ErrorKind::Io`], [`ErrorKind::Refused`].
    #[doc(alias = "snapshot_destroy")]
    pub fn destroy_snapshot(&self, snapshot: &str, deadline: Duration) -> Result<Outcome> {
        let name = snapshot.to_owned();
        self.job(
            "destroy_snapshot",
            Needs::AnyState,
            deadline,
            move |job, container| {
                if !layout::entries(&layout::snapshots_dir(&container.dir()))?.contains(&name) {
                    return Err(container.no_snapshot(job.call, &name));
                }
                container.delete_unused_snapshots(job, vec![name])
            },
        )
    }

    /// Deletes all snapshots and keeps the container. This cannot be undone. It
    /// is not an error if there are none.
    ///
    /// # Errors
    ///
    /// As [`Container::destroy_snapshot`]. It stops at the first one that cannot be deleted.
    #[doc(alias = "snapshot_destroy_all")]
    pub fn destroy_all_snapshots(&self, deadline: Duration) -> Result<Outcome> {
        let delete = |job: &Job, container: Self| {
            let names = layout::entries(&layout::snapshots_dir(&container.dir()))?;
            container.delete_unused_snapshots(job, names)
        };
        self.job("destroy_all_snapshots", Needs::AnyState, deadline, delete)
    }

    /// Deletes snapshots, unless one is a layer of the container, which stays, or of a snapshot that stays.
    fn delete_unused_snapshots(&self, job: &Job, names: Vec<String>) -> Result<()> {
        let place = layout::snapshots_dir(&self.dir());
        let others = (self.snapshots()?.into_iter()).filter(|it| !names.contains(&it.name));
        let staying = Vec::from_iter(others.map(|it| it.dir).chain([self.dir()]));
        for dir in names.iter().map(|name| place.join(name)) {
            refuse_users(job, &dir, &dependents::users(&dir, staying.clone()))?;
        }
        self.delete_snapshots(job, names)
    }

    fn delete_all_snapshots(&self, job: &Job) -> Result<()> {
        self.delete_snapshots(job, layout::entries(&layout::snapshots_dir(&self.dir()))?)
    }

    fn delete_snapshots(&self, job: &Job, names: Vec<String>) -> Result<()> {
        let place = layout::snapshots_dir(&self.dir());
        for dir in names.iter().map(|name| place.join(name)) {
            refuse_dependents(job, &dir, &dir)?;
        }
        for name in names {
            let (lxcpath, name) = (self.lxcpath().sibling(&place)?, ContainerName::new(name)?);
            let is_marked = exists(&lxcpath.container_dir(&name).join(MARKER));
            job.begin_change()?;
            let found = Claim::lock(&lxcpath, &name, !is_marked);
            match found.map_err(job.failed("a snapshot cannot be marked"))? {
                Found::Leftover(claim) => claim.discard(job)?,
                Found::Unmarked => {}
                Found::Ongoing => {
                    let detail = format!("the snapshot {name} is being taken");
                    return Err(job.error(ErrorKind::PartialCreate, detail));
                }
            }
        }
        Ok(())
    }

    fn destroy_all(&self, job: &Job) -> Result<()> {
        let (dir, rootfs) = (self.dir(), self.rootfs()?);
        refuse_dependents(job, &dir, &dir)?;
        let managed = self.config_item(MANAGED)?.is_none_or(|it| it != "0");
        let place = (self.lxcpath(), self.name());
        let Some(storage) = own_storage(rootfs.as_ref()) else {
            let edits = [
                self.edits.clone(),
                confine_liblxc(job, &dir, rootfs.as_ref())?,
            ]
            .concat();
            self.delete_all_snapshots(job)?;
            return by_liblxc(job, place, edits, rootfs.as_ref());
        };
        if !managed && storage.as_ref().is_some_and(|it| is_inside(it, &dir)) {
            let detail = "its root file system is in its directory, but lxc.rootfs.managed is 0: move it, or remove that line";
            return Err(job.error(ErrorKind::Unsupported, detail));
        }
        let storage = deletable(job, &dir, storage.filter(|_| managed))?;
        self.delete_all_snapshots(job)?;
        self.run_hooks(job, None)?;
        if let Some(storage) = storage {
            remove_storage(job, &storage)?;
        }
        job.begin_change()?;
        // A full file system may have no room for the marker, and must not prevent the deletion.
        let marker = (self.needs_files_beside_config())
            .then(|| Claim::lock(self.lxcpath(), self.name(), true));
        if let Some(Ok(Found::Leftover(_))) = &marker {
            // Without its includes, the configuration could make a discard delete a root file system that was to be kept.
            storage::remove(&self.config_file())
                .map_err(job.failed("its configuration cannot be deleted"))?;
        }
        remove_dir(job, &self.dir())
    }

    /// Whether it could not be opened or destroyed with only its configuration left.
    fn needs_files_beside_config(&self) -> bool {
        let dir = self.dir();
        let needs_file = |item: &Expanded| {
            ["lxc.include", "lxc.hook.destroy"].contains(&&*item.key)
                && (canonical_prefix(Path::new(&item.value)).starts_with(canonical_prefix(&dir))
                    || !named_below(&item.to_line(), &dir).is_empty())
        };
        ConfigFile::read(self.config_file())
            .is_ok_and(|config| config.expanded(Path::new("/")).iter().any(needs_file))
    }
}

impl Claim {
    /// Deletes the unfinished container, without its hooks.
    pub(crate) fn discard(self, job: &Job) -> Result<()> {
        let (dir, place) = (self.dir(), (&self.lxcpath, &self.name));
        job.require_stopped(&self.lxcpath, &self.name)?;
        let Ok(config) = ConfigFile::read(dir.join("config")) else {
            return remove(job, &dir, None);
        };
        let rootfs = Rootfs::of_items(&config.expanded(Path::new("/")));
        let managed = config.effective(MANAGED).is_none_or(|it| it != "0");
        match own_storage(rootfs.as_ref()) {
            Some(storage) => remove(job, &dir, storage.filter(|_| managed)),
            None => {
                let key = b"lxc.hook.destroy".to_vec();
                let mut edits = confine_liblxc(job, &dir, rootfs.as_ref())?;
                edits.push(Edit::Clear { key });
                by_liblxc(job, place, edits, rootfs.as_ref())
            }
        }
    }
}

/// The storage of a container that this crate deletes itself, which may have none.
fn own_storage(rootfs: Option<&Rootfs>) -> Option<Option<Storage>> {
    match rootfs {
        Some(rootfs) => Storage::of(rootfs).map(Some),
        None => (!tree::ordinary_user()).then_some(None),
    }
}

/// Refuses to change `files` of the container or snapshot in `dir` if it has clones, or if the root file system of
/// another container is in them.
pub(crate) fn refuse_dependents(job: &Job, dir: &Path, files: &Path) -> Result<()> {
    let clones = dependents::clones(dir);
    if let Some(names) = clones.map_err(job.failed("the list of its clones cannot be read"))? {
        let detail = format!("clones are snapshots of it: {names}; destroy them first");
        return Err(job.error(ErrorKind::HasSnapshots, detail));
    }
    let (lxcpath, own) = (job.lxcpath.as_path(), canonical_prefix(&job.dir()));
    let all = layout::entries(lxcpath)?.into_iter();
    let mut users = dependents::users(files, all.map(|name| lxcpath.join(name)).collect());
    users.retain(|user| canonical_prefix(user) != own);
    refuse_users(job, files, &users)
}

fn refuse_users(job: &Job, files: &Path, users: &[PathBuf]) -> Result<()> {
    dependents::names(users).map_or(Ok(()), |names| {
        let detail = format!(
            "{} holds all or part of the root file system of {names}: change that lxc.rootfs.path, or destroy its container first",
            files.display()
        );
        Err(job.error(ErrorKind::HasSnapshots, detail))
    })
}

/// The edits with which liblxc deletes only the files of the container in `dir`, unless a mount prevents that.
fn confine_liblxc(job: &Job, dir: &Path, rootfs: Option<&Rootfs>) -> Result<Vec<Edit>> {
    let files = rootfs.and_then(|rootfs| rootfs.layers().pop());
    // liblxc fails if the root file system is gone.
    let is_gone = |path: &Path| canonical_prefix(path).starts_with(dir) && !exists(path);
    let own = files.filter(|path| belongs_to(path, dir) && !is_gone(path));
    let checked = own
        .into_iter()
        .chain([dir])
        .try_for_each(refuse_mount_points);
    checked.map_err(job.failed("it cannot be deleted"))?;
    let key = b"lxc.rootfs.path".to_vec();
    Ok(Vec::from_iter(
        (own != files).then_some(Edit::Clear { key }),
    ))
}

fn by_liblxc(
    job: &Job,
    (lxcpath, name): (&LxcPath, &ContainerName),
    edits: Vec<Edit>,
    rootfs: Option<&Rootfs>,
) -> Result<()> {
    let dir = lxcpath.container_dir(name);
    job.begin_change()?;
    let explain = |mut error: Error| {
        if error.kind() != ErrorKind::Refused
            || !tree::ordinary_user()
            || !rootfs.is_some_and(Rootfs::is_subvolume)
        {
            return error;
        }
        error.add_detail(
            "an unprivileged user can delete subvolumes only if the file system is mounted with user_subvol_rm_allowed",
        );
        error.with_kind(ErrorKind::NoPermission)
    };
    job.in_helper((lxcpath, name), edits, Verb::Destroy, None)
        .map_err(explain)?;
    // With `lxc.rootfs.managed = 0`, liblxc deletes nothing and reports success.
    match exists(&dir.join("config")) {
        true => Err(job.error(
            ErrorKind::Refused,
            "liblxc has left it; is lxc.rootfs.managed 0?",
        )),
        false => Ok(()),
    }
}

/// Deletes a root file system, and then the directory of its container.
fn remove(job: &Job, dir: &Path, storage: Option<Storage>) -> Result<()> {
    if let Some(storage) = deletable(job, dir, storage)? {
        remove_storage(job, &storage)?;
    }
    job.begin_change()?;
    remove_dir(job, dir)
}

fn is_inside(storage: &Storage, dir: &Path) -> bool {
    canonical_prefix(storage.files()).starts_with(canonical_prefix(dir))
}

/// The root file system that goes with a container's directory, unless a mount prevents the deletion of either.
fn deletable(job: &Job, dir: &Path, storage: Option<Storage>) -> Result<Option<Storage>> {
    let storage = storage.filter(|storage| belongs_to(storage.files(), dir));
    let outside = storage.iter().filter(|it| !is_inside(it, dir));
    let checked = outside
        .map(Storage::files)
        .chain([dir])
        .try_for_each(refuse_mounts);
    checked.map_err(job.failed("it cannot be deleted"))?;
    Ok(storage)
}

fn remove_dir(job: &Job, dir: &Path) -> Result<()> {
    let real = canonical_prefix(dir);
    let rest = || -> io::Result<()> {
        dependents::update(dir, |clones| {
            clones.retain(|clone| !canonical_prefix(clone).starts_with(&real))
        })?;
        let mut names = confined_fs::Dir::open(&real)?.names()?;
        names.sort_by_key(|name| ["config", MARKER].iter().position(|last| name == last));
        for name in names {
            storage::remove(&real.join(name))?;
        }
        fs::remove_dir(&real)?;
        // It may be a link to the directory.
        storage::remove(dir)
    };
    rest().map_err(job.failed("its directory cannot be deleted"))
}

/// Takes the files from their place in one step, so that no container starts with half of them.
fn remove_storage(job: &Job, storage: &Storage) -> Result<()> {
    const FAILED: &str = "its root file system cannot be deleted";
    let (files, aside, before) = (storage.files(), storage.aside(), job.has_changed());
    storage::remove(&aside).map_err(job.failed(FAILED))?;
    if !exists(files) {
        return Ok(());
    }
    job.begin_change()?;
    // The caller has looked for mounts.
    let options = DeleteOptions::new().even_while_mounted();
    if matches!(storage, Storage::Subvolume(_)) && btrfs_ops::delete_path(files, &options).is_ok() {
        return Ok(());
    }
    let moved = fs::rename(files, &aside).inspect_err(|_| job.set_changed(before));
    moved
        .and_then(|()| storage::remove(&aside))
        .map_err(job.failed(FAILED))
}
