//! Takes the snapshots of a container's nested subvolumes and mounted data.
//!
//! Each takes a commit. So they are taken before the container is frozen, and in the freeze only those that have changed
//! are taken again.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use btrfs_ops::{
    Access, DeleteOptions, ErrorKind, Generation, Listed, Scope, SubvolId, Subvolume,
    SubvolumeInfo, list,
};
use confined_fs::Dir;
use ha_container::Bytes;
use ha_container::subvolumes::Quotas;
use node_ops::shown;

use crate::error::{Result, error};
use crate::layout::part_name;
use crate::manifest::{Manifest, Mounted, Nested};
use crate::mounted::Holder;

/// The path and description of a subvolume that cannot be read.
type Unread = (Bytes, String);

pub(crate) struct Parts<'a> {
    root: &'a Subvolume,
    holders: &'a [Holder],
    dir: &'a Dir,
    snapshot: &'a str,
    /// The number of each subvolume's part, and the transaction in which that was taken.
    taken: HashMap<SubvolId, (u32, Generation)>,
    last_number: u32,
}

impl<'a> Parts<'a> {
    pub(crate) fn new(
        root: &'a Subvolume,
        holders: &'a [Holder],
        dir: &'a Dir,
        snapshot: &'a str,
    ) -> Self {
        Self {
            root,
            holders,
            dir,
            snapshot,
            taken: HashMap::new(),
            last_number: 0,
        }
    }

    /// Brings the parts of the nested subvolumes up to date, and lists them in `manifest`. Calls `before_commit` for each
    /// that has changed.
    pub(crate) fn update_nested(
        &mut self,
        manifest: &mut Manifest,
        before_commit: &mut dyn FnMut(),
    ) -> Result<()> {
        let (found, hidden) = Self::list(self.root, &|_| true)?;
        for (path, omission) in hidden {
            if !manifest.unread.contains(&path) {
                manifest.omitted.push(omission);
                manifest.unread.push(path);
            }
        }
        manifest.nested = self.take_all(&found, before_commit)?;
        Ok(())
    }

    /// The same for the mounted data. The subvolumes that hold it nearly always change, so they are taken only `at_last`.
    pub(crate) fn update_mounted(
        &mut self,
        manifest: &mut Manifest,
        at_last: bool,
        before_commit: &mut dyn FnMut(),
    ) -> Result<()> {
        for holder in self.holders {
            let (found, hidden) = Self::list(&holder.subvolume, &|path| holder.has(path))?;
            if !at_last {
                self.take_all(&found, before_commit)?;
                continue;
            }
            let info = holder.subvolume.info()?;
            let part = self.take(&info, !holder.is_whole(), before_commit)?;
            manifest
                .omitted
                .extend(hidden.into_iter().map(|(_, omission)| omission));
            manifest.mounted.push(Mounted {
                part: part
                    .ok_or_else(|| error!(Btrfs, "its mounted data was deleted meanwhile"))?,
                sources: holder.sources.clone(),
                quota: Quotas::read(self.root)?.of(info.id),
                nested: self.take_all(&found, before_commit)?,
                flags: Vec::new(),
            });
        }
        Ok(())
    }

    /// Deletes the parts that `manifest` no longer lists.
    pub(crate) fn delete_unused(&mut self, manifest: &Manifest) -> Result<()> {
        let mounted = manifest.mounted.iter();
        let nested = mounted
            .clone()
            .flat_map(|it| &it.nested)
            .chain(&manifest.nested);
        let used: HashSet<_> = (nested.map(|it| it.part))
            .chain(mounted.map(|it| it.part))
            .collect();
        self.delete(|number| !used.contains(&number))
    }

    /// The wanted subvolumes below `top`, and those that cannot be read.
    fn list(
        top: &Subvolume,
        is_wanted: &dyn Fn(&Path) -> bool,
    ) -> Result<(Vec<Listed>, Vec<Unread>)> {
        let listing = list(top, Scope::Below)?;
        let hidden = listing.unreachable.into_iter().filter_map(|hidden| {
            let path = (hidden.path).unwrap_or_else(|| format!("subvolume {}", hidden.id).into());
            let why = format!("a nested subvolume that cannot be read: {}", hidden.error);
            is_wanted(&path).then(|| {
                (
                    Bytes::of(&path),
                    format!("{}: {}", shown(&path), shown(&why)),
                )
            })
        });
        let mut found = listing.subvolumes;
        found.retain(|listed| is_wanted(&listed.path));
        // The outer ones first, and otherwise by age, so that a layer follows the one that it was made from.
        found.sort_by_key(|listed| listed.path.components().count());
        Ok((found, hidden.collect()))
    }

    /// A listing shows a change only after its commit.
    pub(crate) fn commit(&self) -> Result<()> {
        if !self.taken.is_empty() {
            btrfs_ops::sync(self.root)?;
        }
        Ok(())
    }

    fn take_all(
        &mut self,
        found: &[Listed],
        before_commit: &mut dyn FnMut(),
    ) -> Result<Vec<Nested>> {
        if found.is_empty() {
            return Ok(Vec::new());
        }
        let (quotas, mut nested) = (Quotas::read(self.root)?, Vec::new());
        for Listed { path, info, .. } in found {
            nested.extend(self.take(info, false, before_commit)?.map(|part| Nested {
                path: Bytes::of(path),
                part,
                read_only: info.access == Access::ReadOnly,
                quota: quotas.of(info.id),
            }));
        }
        Ok(nested)
    }

    pub(crate) fn transactions(&self) -> impl Iterator<Item = Generation> {
        self.taken.values().map(|(_, transaction)| *transaction)
    }

    /// Deletes the parts with these numbers.
    pub(crate) fn delete(&mut self, which: impl Fn(u32) -> bool) -> Result<()> {
        let doomed = self.taken.iter().filter(|(_, (number, _))| which(*number));
        let ids = Vec::from_iter(doomed.map(|(id, _)| *id));
        ids.into_iter().try_for_each(|id| self.forget(id).map(drop))
    }

    /// Deletes a subvolume's part, and returns its number.
    fn forget(&mut self, id: SubvolId) -> Result<Option<u32>> {
        let Some((number, _)) = self.taken.remove(&id) else {
            return Ok(None);
        };
        // It is new, so the search for mounts would only prolong the freeze.
        let options = DeleteOptions::new()
            .absent_is_success()
            .even_while_mounted();
        btrfs_ops::delete(self.dir, part_name(self.snapshot, number), &options)?;
        Ok(Some(number))
    }

    /// Returns the number of the part; `None` if the subvolume was deleted meanwhile.
    fn take(
        &mut self,
        info: &SubvolumeInfo,
        stays_writable: bool,
        before_commit: &mut dyn FnMut(),
    ) -> Result<Option<u32>> {
        if let Some((number, _)) = self
            .taken
            .get(&info.id)
            .filter(|(_, taken)| info.ctransid <= *taken)
        {
            return Ok(Some(*number));
        }
        before_commit();
        let number = self.forget(info.id)?.unwrap_or(self.last_number + 1);
        self.last_number = self.last_number.max(number);
        let name = part_name(self.snapshot, number);
        let source = Subvolume::open_by_id(self.root, info.id);
        // A read-only snapshot would inherit a received UUID, and have no identity of its own in streams.
        let access = match stays_writable || info.received_uuid.is_some() {
            true => Access::ReadWrite,
            false => Access::ReadOnly,
        };
        match source.and_then(|source| source.snapshot(self.dir, name, access)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            part => {
                let part = part?;
                self.taken.insert(info.id, (number, part.info()?.otransid));
                if !stays_writable {
                    part.make_read_only()?;
                }
                Ok(Some(number))
            }
        }
    }
}

impl Manifest {
    /// Adds nested subvolumes that were created since, and therefore are not in the snapshot.
    pub(crate) fn add_late_subvolumes(&mut self, root: &Subvolume) -> Result<()> {
        let known: HashSet<_> = self
            .nested
            .iter()
            .map(|nested| nested.path.path())
            .collect();
        let mut late = list(root, Scope::Below)?.subvolumes;
        late.retain(|listed| !known.contains(listed.path.as_path()));
        for Listed { path, .. } in &late {
            let text = "a nested subvolume that was made while the snapshot was taken";
            self.omitted.push(format!("{}: {text}", shown(path)));
            self.unread.push(Bytes::of(path));
        }
        Ok(())
    }
}
