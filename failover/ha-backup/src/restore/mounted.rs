//! Puts the restored data of a container's mounts in its place. What is there is kept, or has a snapshot.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use btrfs_ops::{Subvolume, filesystem_info};
use confined_fs::{Attributes, Dir, Flags, Inode, Loss, copy_content};
use ha_container::import::Import;
use ha_container::subvolumes::{as_subvolume, remove_tree};
use ha_container::users::{Neighbours, Owner, host_processes};
use ha_container::{Budget, Bytes};
use node_ops::paths::resolve;

use super::rollback::Present;
use super::seal::{Tree, seal};
use super::swaps::Former;
use crate::error::{At, Result, error};
use crate::manifest::{Manifest, MountSource, Mounted, elsewhere};
use crate::mounted::file_system_of;
use crate::note::RestoreNote;
use crate::staging::Plan;

/// The name in the container's directory under which a part is received.
pub(super) fn tree_name(mounted: &Mounted) -> String {
    format!(".mounted-{}", mounted.part)
}

pub(super) struct MountedRestore<'a> {
    /// The container's directory, in the staging directory.
    pub(super) home: &'a Dir,
    /// Its final directory, if it keeps its name. A copy gets data of its own.
    pub(super) original_place: Option<&'a Path>,
    /// Whether data that is in the way may be moved aside.
    pub(super) replaces: bool,
    /// The container that is rolled back.
    pub(super) present: Option<&'a Present>,
    /// Gets the copies that wait beside their original paths.
    pub(super) plan: &'a mut Plan,
}

pub(crate) enum Destination {
    /// The container's directory.
    Home,
    /// Its original path.
    Original,
    /// Nowhere: this other user has data at its original path.
    Shared(String),
    /// The same, but the user has only a part of it, or is no container.
    Blocked(String),
}

impl MountedRestore<'_> {
    /// Returns what had to be left out.
    pub(super) fn run(
        &mut self,
        manifest: &mut Manifest,
        budget: &mut Budget<'_>,
        notes: &mut Vec<RestoreNote>,
    ) -> Result<Vec<Loss>> {
        let (mut lost, mut moved_home, mut put_back) = (Vec::new(), Vec::new(), Vec::new());
        for mounted in &manifest.mounted {
            let name = &tree_name(mounted);
            let tree = Tree {
                name: name.as_ref(),
                flags: &mounted.flags,
                quota: &mounted.quota,
                may_refuse: false,
                nested: &mounted.nested,
            };
            lost.extend(seal(self.home, &tree, manifest, budget)?);
            for source in &mounted.sources {
                let path = source.path.path();
                let data = self
                    .home
                    .dir(name)?
                    .find(source.within.path())
                    .ok()
                    .flatten();
                let Some(data) =
                    data.filter(|it| it.metadata().is_dir() || it.metadata().is_file())
                else {
                    lost.push(Loss::new(
                        path,
                        "it was removed while the snapshot was taken",
                    ));
                    continue;
                };
                let (mut destination, mut source) = (self.destination(source)?, source.clone());
                let real = source.real.path();
                match (&destination, self.present) {
                    // A rollback keeps the container's directory, so the data has its place in there.
                    (Destination::Home, Some(present)) => {
                        let real = Bytes::of(&present.home().join(elsewhere(path)));
                        source = MountSource {
                            real,
                            within: Bytes::default(),
                            owner: None,
                            ..source
                        };
                        destination = self.destination_at(&source)?;
                        moved_home.push(path.to_owned());
                    }
                    (Destination::Home, None) => {}
                    _ if resolve(path) != real => {
                        manifest.resolved.push((path.to_owned(), real.to_owned()));
                    }
                    _ => {}
                }
                match destination {
                    Destination::Home => {
                        lost.extend(copy(&data, self.home, &elsewhere(path))?);
                        moved_home.extend(path.is_absolute().then(|| path.to_owned()));
                    }
                    Destination::Original => {
                        let (real, saved) = (source.real.path(), self.home.dir(name)?);
                        let dir = parent_for(&saved, &source, &mut lost)?;
                        let former = match self.present.is_some_and(|it| it.has_saved(real)) {
                            true => Former::Deleted,
                            false => Former::Kept,
                        };
                        let place = (&dir, real.file_name().unwrap_or_default());
                        let copy = |spare: &Path| copy(&data, &dir, spare);
                        lost.extend(self.plan.swaps.prepare(place, former, copy)?);
                        if Inode::without_links(real).is_ok() {
                            self.plan.replaced_data.push(source.real.clone());
                        }
                        put_back.push(path.to_owned());
                    }
                    Destination::Blocked(user) => lost.push(Loss::new(
                        path,
                        format!("not restored, because {user}; a restore under another name has the saved data"),
                    )),
                    Destination::Shared(user) => notes.push(RestoreNote::SharedDataKept {
                        path: path.to_owned(),
                        user,
                    }),
                }
            }
            remove_tree(self.home, name)?;
        }
        if self.original_place.is_some() {
            notes.extend(moved_home.iter().cloned().map(RestoreNote::DataRelocated));
        }
        // They are part of that data, and would seem to be missing until it is in its place.
        let is_apart = |path: &Bytes| !put_back.iter().any(|data| path.path().starts_with(data));
        manifest.files.retain(|file| is_apart(&file.path));
        manifest.directories.retain(is_apart);
        manifest.moved_home = moved_home;
        Ok(lost)
    }

    fn destination(&self, source: &MountSource) -> Result<Destination> {
        let (path, real) = (source.path.path(), source.real.path());
        let Some(lxcpath) = self.original_place.and_then(Path::parent) else {
            return Ok(Destination::Home);
        };
        // Creating the owner's directory would prevent its restore.
        let lacks_owner = source
            .owner
            .as_ref()
            .is_some_and(|it| Inode::without_links(&resolve(&lxcpath.join(it))).is_err());
        if path.is_relative()
            || lacks_owner
            // A link on the way leads to other data now.
            || (resolve(path) != real && Inode::without_links(&resolve(path)).is_ok())
            || file_system_of(real) != Some(filesystem_info(self.home)?.fsid)
        {
            return Ok(Destination::Home);
        }
        self.destination_at(source)
    }

    /// Whether the data can be put at the path `source.real`.
    fn destination_at(&self, source: &MountSource) -> Result<Destination> {
        let (real, place) = (
            source.real.path(),
            self.original_place.unwrap_or(Path::new("")),
        );
        if Inode::without_links(real).is_err() {
            return Ok(Destination::Original);
        }
        // Otherwise the rollback that undoes this one would leave the data as it is.
        if self
            .present
            .is_some_and(|it| source.read_only || it.only_reads(real))
        {
            return Ok(Destination::Shared(
                "the container only reads it, or did then".to_owned(),
            ));
        }
        if let Some(owner) = &source.owner {
            return Ok(Destination::Shared(format!(
                "it belongs to container {owner}"
            )));
        }
        Ok(match other_user(place, real)? {
            Some(destination) => destination,
            None if self.replaces => Destination::Original,
            None => Destination::Home,
        })
    }
}

/// Who keeps the container in the directory `home` from replacing the data at the path `real`.
pub(crate) fn other_user(home: &Path, real: &Path) -> Result<Option<Destination>> {
    let neighbours = Neighbours::around(home);
    let mut paths = neighbours.paths();
    if let Some((name, ..)) =
        paths.find(|(_, used, path)| used.is_mount() && real.starts_with(path))
    {
        return Ok(Some(Destination::Shared(format!(
            "container {name} mounts it too"
        ))));
    }
    let mut users = neighbours.users(real, real, Owner::MayRun)?;
    let table = node_ops::mounts::table()?;
    let above = table
        .iter()
        .map(|mount| &mount.mount_point)
        .filter(|it| real.starts_with(it));
    if let Some(store) = above.max_by_key(|it| it.components().count()) {
        users.extend(host_processes(store, &[real.to_owned()])?);
    }
    Ok(users
        .first()
        .map(|user| Destination::Blocked(user.to_string())))
}

/// Opens the directory above the data's original path. Missing ones get the attributes that they have in `saved`.
fn parent_for(saved: &Dir, source: &MountSource, lost: &mut Vec<Loss>) -> Result<Dir> {
    let within = source
        .within
        .path()
        .ancestors()
        .map(Some)
        .chain(std::iter::repeat(None));
    let mut missing = Vec::new();
    for (path, within) in source.real.path().ancestors().zip(within).skip(1) {
        let mut dir = match Inode::without_links(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                missing.push((path, within));
                continue;
            }
            inode => inode?.open_dir()?,
        };
        for (path, within) in missing.into_iter().rev() {
            dir = dir.create_dir(path.file_name().unwrap_or_default(), 0o755)?;
            if let Some(within) = within {
                Attributes::of(&saved.inode(within)?)?.apply(&dir.inode("")?, path, lost)?;
            }
        }
        return Ok(dir);
    }
    Err(error!(
        Damaged,
        "the path of its mounted data is not absolute"
    ))
}

/// Copies a directory or file with reflinks.
pub(super) fn copy(data: &Inode, below: &Dir, path: &Path) -> Result<Vec<Loss>> {
    below.create_dirs(path.parent().unwrap_or(Path::new("")), 0o755)?;
    let (dir, name) = below.parent_of(path)?;
    if data.metadata().is_dir() {
        match as_subvolume(data) {
            Some(_) => drop(Subvolume::create(&dir, name)?),
            None => drop(dir.create_dir(name, 0o700)?),
        }
        let to = dir.dir(name)?;
        return Ok(Import::directory(data.path(), &to, Duration::MAX)?.seal(&to)?);
    }
    let (file, flags, mut lost) = (dir.create_file(name)?, data.flags()?, Vec::new());
    let inode = dir.inode(name)?;
    // Btrfs takes this flag only on an empty file.
    inode.set_flags(Flags::from_bits(flags.bits() & Flags::NO_COW.bits()))?;
    copy_content(&data.open()?, &file, &mut |_| Ok(())).at(inode.path())?;
    Attributes::of(data)?.apply(&inode, path, &mut lost)?;
    inode.set_flags(flags)?;
    Ok(lost)
}
