//! Data that a container mounts from its store.
//!
//! Only a subvolume can have a snapshot. So the one that holds the data gets one while the container is frozen, and
//! everything else is deleted from that afterwards. Unlike a copy, the result can be sent incrementally.

use std::fs::File;
use std::path::{Path, PathBuf};

use btrfs_ops::{Access, Subvolume, Uuid, filesystem_info};
use confined_fs::{Dir, Inode};
use ha_container::subvolumes::{as_subvolume, remove_tree};
use ha_container::users::Neighbours;
use ha_container::{Bytes, Place, Role, Usage, Used};

use crate::error::Result;
use crate::layout::part_name;
use crate::manifest::{Manifest, MountSource};

/// A subvolume, and what the container mounts from it.
pub(crate) struct Holder {
    pub(crate) subvolume: Subvolume,
    pub(crate) sources: Vec<MountSource>,
}

impl Holder {
    /// Whether a path in the subvolume is part of the mounted data.
    pub(crate) fn has(&self, path: &Path) -> bool {
        (self.sources.iter()).any(|source| path.starts_with(source.within.path()))
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.has(Path::new(""))
    }
}

/// Deletes everything but the `sources` from a writable snapshot.
pub(crate) fn strip(snapshot: &Dir, sources: &[&Path]) -> Result<()> {
    let mut left = vec![PathBuf::new()];
    while let Some(path) = left.pop() {
        let dir = snapshot.dir(&path)?;
        for name in dir.names()? {
            let child = path.join(&name);
            if sources.iter().any(|source| child.starts_with(source)) {
                continue;
            }
            let leads_on = sources.iter().any(|source| source.starts_with(&child));
            if leads_on && dir.inode(&name)?.metadata().is_dir() {
                left.push(child);
            } else {
                dir.inode("")?.unlocked(|| remove_tree(&dir, &name))??;
            }
        }
    }
    Ok(())
}

/// Strips the parts of the snapshot `name` in `dir` that are still writable, and makes them read-only.
pub(crate) fn trim(dir: &Dir, name: &str, manifest: &Manifest) -> Result<()> {
    for mounted in &manifest.mounted {
        let dir = dir.dir(part_name(name, mounted.part))?;
        let part = Subvolume::from_fd(dir.dir("")?.into())?;
        if part.info()?.access == Access::ReadWrite {
            mounted.quota.lift(&part)?;
            strip(
                &dir,
                &Vec::from_iter(mounted.sources.iter().map(|it| it.within.path())),
            )?;
            part.make_read_only()?;
        }
    }
    Ok(())
}

/// Selects the mounts that can be saved: those from the file system `store` that contain neither the container nor its
/// `snapshots`. Also returns their paths, as the configuration spells them.
pub(crate) fn select(
    usage: &Usage,
    neighbours: &Neighbours,
    data: &[(Used, PathBuf)],
    (store, snapshots): (Uuid, &Path),
) -> Result<(Vec<Holder>, Vec<PathBuf>)> {
    let (mut holders, mut included) = (Vec::<Holder>::new(), Vec::<(&Path, &Path)>::new());
    let mut data = Vec::from_iter(data);
    // The outer ones first.
    data.sort_by_key(|(_, real)| real.components().count());
    for (used, real) in data.iter().copied() {
        if let Some((outer, _)) = included.iter().find(|(_, outer)| real.starts_with(outer)) {
            // Under another spelling it would not follow the outer one to a new place.
            included.extend(
                used.path
                    .starts_with(outer)
                    .then_some((&*used.path, &**real)),
            );
            continue;
        }
        let is_apart = !usage.home().starts_with(real)
            && !snapshots.starts_with(real)
            && !real.starts_with(snapshots);
        let Some((subvolume, within)) = holder_of(real, store).filter(|_| is_apart) else {
            continue;
        };
        let (path, owner) = match usage.place(used) {
            Place::Home(path) => (path, None),
            _ => (used.path.clone(), neighbours.owner_of(real)),
        };
        let is_written = |(used, inner): &&(Used, PathBuf)| {
            inner.starts_with(real) && matches!(used.role, Role::Mount { writable: true, .. })
        };
        let source = MountSource {
            read_only: !data.iter().any(is_written) || subvolume.info()?.access == Access::ReadOnly,
            path: Bytes::of(&path),
            real: Bytes::of(real),
            within: Bytes::of(within),
            owner: owner.map(str::to_owned),
        };
        let id = subvolume.id()?;
        let is_same = |holder: &&mut Holder| holder.subvolume.id().is_ok_and(|it| it == id);
        match holders.iter_mut().find(is_same) {
            Some(holder) => holder.sources.push(source),
            None => holders.push(Holder {
                subvolume,
                sources: vec![source],
            }),
        }
        included.push((&used.path, real));
    }
    let included = included.into_iter().map(|(path, _)| path.to_owned());
    Ok((holders, included.collect()))
}

/// The subvolume of `store` in which a directory or regular file is, and the path in there.
pub(crate) fn holder_of(real: &Path, store: Uuid) -> Option<(Subvolume, &Path)> {
    let kind = Inode::without_links(real).ok()?.metadata().file_type();
    let mounts = node_ops::mounts::table().ok()?;
    for path in real.ancestors().filter(|_| kind.is_dir() || kind.is_file()) {
        if let Some(subvolume) = as_subvolume(&Inode::without_links(path).ok()?) {
            let is_in_store = filesystem_info(&subvolume).ok()?.fsid == store;
            return is_in_store.then_some((subvolume, real.strip_prefix(path).ok()?));
        }
        if mounts.iter().any(|mount| mount.mount_point == path) {
            break;
        }
    }
    None
}

/// The file system of the nearest directory at or above `path`, if that is Btrfs.
pub(crate) fn file_system_of(path: &Path) -> Option<Uuid> {
    let dir = path.ancestors().find(|dir| dir.is_dir())?;
    Some(filesystem_info(&File::open(dir).ok()?).ok()?.fsid)
}
