//! Brings one file or directory back into a container, which may run.

use std::path::{Component, Path, PathBuf};

use confined_fs::{Inode, Loss};
use ha_container::own_files::resolve_trusted;
use ha_container::users::{Neighbours, Owner};
use ha_container::{MountEntry, Usage};
use lxc_rs::ContainerName;
use node_ops::paths::resolve;
use node_ops::shown;

use super::mounted::copy;
use super::swaps::Former;
use super::{Purpose, RestorePoint, RestoreReport, prepare_lxcpath, temporary_name};
use crate::error::{Context, Result, ensure, error};
use crate::event::Observer;
use crate::mounted::file_system_of;

impl RestorePoint {
    /// Brings one file or directory back into the container, which may run. `path` is absolute, as the container sees it,
    /// and may be in its mounted data. What is in the way is kept as `NAME-replaced-TIME`.
    ///
    /// # Errors
    ///
    /// As for [`restore`](Self::restore); `NoSnapshot` if the backup lacks the path; `Busy` if it is or contains a mount
    /// point of a running container, or is another container's data.
    pub fn restore_path(
        &self,
        lxcpath: &Path,
        path: &Path,
        observer: &mut dyn Observer,
    ) -> Result<RestoreReport> {
        let is_plain = |part| matches!(part, Component::Normal(_));
        let inside = path.strip_prefix("/").ok();
        let inside = inside.filter(|it| it.file_name().is_some() && it.components().all(is_plain));
        let inside = inside.ok_or_else(|| {
            let path = shown(path);
            error!(InvalidInput, "{path}: give the absolute path of a file or directory in the container, without `..`")
        })?;
        let lxcpath = prepare_lxcpath(lxcpath, observer)?;
        let container = ContainerName::new(&*self.container)?;
        let present = Usage::read(&lxcpath.container_dir(&container))?;
        let place = host_path(&present, inside)?;
        let is_affected = |mount: &MountEntry| {
            let is_inside = |(source, _): &(PathBuf, bool)| resolve(source).starts_with(&place);
            target(mount, &present).starts_with(inside) || mount.host_paths().iter().any(is_inside)
        };
        ensure!(
            !present.mounts().iter().any(is_affected)
                || !lxc_rs::active(&lxcpath)?.contains(&container),
            Busy,
            "{} is or contains a mount point or what is mounted, so the running container would not see the restored data; name a path below that, or stop the container",
            shown(path)
        );
        require_own(&present, inside, &place)?;
        let dir = place.parent().unwrap_or(&place);
        let dir = Inode::without_links(dir).and_then(|it| it.open_dir()).context(format_args!(
            "cannot open the directory of {}; restore that instead, or name the path without symbolic links",
            shown(path)
        ))?;
        ensure!(
            file_system_of(dir.path()) == file_system_of(lxcpath.as_path()),
            InvalidInput,
            "{} is mounted from outside the store",
            shown(path)
        );

        let name = temporary_name(&self.container, "restore")?;
        let (mut staging, mut report) = self.stage(&lxcpath, &name, Purpose::Read, observer)?;
        let saved = Usage::read(&staging.lxcpath().join(name.as_str())).map_err(Into::into);
        let restored = saved.and_then(|saved| {
            let data = find(&saved, &present, inside)
                .context(format_args!("snapshot {}", report.snapshot))?;
            let place = (&dir, place.file_name().unwrap_or_default());
            let copy = |spare: &Path| copy(&data, &dir, spare);
            let mut lost = staging.plan.swaps.prepare(place, Former::Kept, copy)?;
            let points = saved
                .mounts()
                .iter()
                .filter(|it| it.is_bind())
                .map(|it| target(it, &saved));
            let below = points.filter(|it| it.starts_with(inside) && it != inside);
            let why = "a mount point; its data needs a `--path` of its own";
            lost.extend(below.map(|it| Loss::new(Path::new("/").join(it), why)));
            report.notes = staging.commit(observer)?;
            report.omitted = ha_container::described(&lost);
            Ok(())
        });
        restored.and(staging.remove())?;
        report.container.clone_from(&self.container);
        Ok(report)
    }
}

/// Refuses to change the data of another container. `place` is where the host has the path `inside`.
fn require_own(usage: &Usage, inside: &Path, place: &Path) -> Result<()> {
    let neighbours = Neighbours::around(usage.home());
    let is_read_only = covering(usage, inside).is_some_and(|(mount, _)| {
        mount
            .host_paths()
            .iter()
            .all(|(_, is_writable)| !is_writable)
    });
    let mut sharing =
        (neighbours.paths()).filter(|(_, used, path)| used.is_mount() && place.starts_with(path));
    let problem = if let Some(owner) = neighbours.owner_of(place) {
        format!("it belongs to container {}", shown(owner))
    } else if is_read_only && let Some((name, ..)) = sharing.next() {
        format!(
            "this container only reads it, and container {} mounts it too",
            shown(name)
        )
    } else if let Some(user) = neighbours.users(place, place, Owner::MayRun)?.first() {
        user.to_string()
    } else {
        return Ok(());
    };
    Err(error!(
        Busy,
        "cannot replace {}: {problem}; `failover clone --snapshot TIME` makes a copy with the saved data",
        shown(place)
    ))
}

/// The file or directory in the restored container `saved`, if it fits the `present` one.
fn find(saved: &Usage, present: &Usage, inside: &Path) -> Result<Inode> {
    let (host, path) = (host_path(saved, inside)?, shown(inside));
    ensure!(
        saved.values("lxc.idmap").eq(present.values("lxc.idmap")),
        InvalidInput,
        "the container had another ID map then, so its files would get the wrong owners; use `failover clone`"
    );
    ensure!(
        host.starts_with(saved.home()),
        NoSnapshot,
        "/{path} was mounted from outside the store, and is not in the backup"
    );
    let data = Inode::without_links(&host).ok();
    data.filter(|it| it.metadata().is_dir() || it.metadata().is_file())
        .ok_or_else(|| {
            error!(
                NoSnapshot,
                "it has no file or directory /{path}; name the path without symbolic links, or another snapshot"
            )
        })
}

/// The mount point, relative to the root file system.
fn target(mount: &MountEntry, usage: &Usage) -> PathBuf {
    let rootfs = usage.rootfs().map(|it| it.path.as_path());
    let below = rootfs.and_then(|root| mount.target.strip_prefix(root).ok());
    let parts = below.unwrap_or(&mount.target).components();
    parts
        .filter(|it| matches!(it, Component::Normal(_)))
        .collect()
}

/// The mount in which a path of the container is, and the path in there.
fn covering<'a>(usage: &'a Usage, inside: &'a Path) -> Option<(&'a MountEntry, &'a Path)> {
    let mut mounts = usage.mounts().iter().rev();
    mounts.find_map(|it| Some((it, inside.strip_prefix(target(it, usage)).ok()?)))
}

/// Where the host has a path of the container. Links that the container may have made are not resolved.
fn host_path(usage: &Usage, inside: &Path) -> Result<PathBuf> {
    let rootfs = usage.rootfs().filter(|it| it.layers().len() == 1);
    let rootfs =
        rootfs.ok_or_else(|| error!(NotBtrfs, "its root file system is no plain directory"))?;
    let (base, below) = match covering(usage, inside) {
        None => (rootfs.path.clone(), inside),
        Some((mount, below)) => {
            let source = mount.host_paths().pop().filter(|_| mount.is_bind());
            let (source, _) = source.ok_or_else(|| {
                error!(
                    InvalidInput,
                    "/{} is in a mount that has no backup",
                    shown(inside)
                )
            })?;
            (source, below)
        }
    };
    let neighbours = Neighbours::around(usage.home());
    let base = resolve_trusted(usage, &neighbours, &base)?;
    Ok(base.components().chain(below.components()).collect())
}
