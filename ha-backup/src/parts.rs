//! Takes the snapshots of a container's nested subvolumes.
//!
//! Each takes a commit. So they are taken before the container is frozen, and in the freeze only those that have changed
//! are taken again.

use std::collections::{HashMap, HashSet};
use std::os::fd::BorrowedFd;

use btrfs_ops::{
    Access, DeleteOptions, ErrorKind, Generation, Listed, Scope, SubvolId, Subvolume, list,
};
use ha_container::Bytes;
use ha_container::subvolumes::Quotas;
use node_ops::shown;

use crate::error::Result;
use crate::layout::part_name;
use crate::manifest::{Manifest, Nested};

pub(crate) struct Parts<'a> {
    root: &'a Subvolume,
    dir: BorrowedFd<'a>,
    snapshot: &'a str,
    /// The number of each subvolume's part, and the transaction in which that was taken.
    taken: HashMap<SubvolId, (u32, Generation)>,
    last_number: u32,
}

impl<'a> Parts<'a> {
    pub(crate) fn new(root: &'a Subvolume, dir: BorrowedFd<'a>, snapshot: &'a str) -> Self {
        Self {
            root,
            dir,
            snapshot,
            taken: HashMap::new(),
            last_number: 0,
        }
    }

    /// Brings the parts up to date, and returns `base` with them.
    pub(crate) fn update(&mut self, base: &Manifest) -> Result<Manifest> {
        if !self.taken.is_empty() {
            // The listing shows a change only after its commit.
            btrfs_ops::sync(self.root)?;
        }
        let (mut manifest, listing) = (base.clone(), list(self.root, Scope::Below)?);
        for hidden in listing.unreachable {
            let path = hidden
                .path
                .unwrap_or_else(|| format!("subvolume {}", hidden.id).into());
            let why = format!("a nested subvolume that cannot be read: {}", hidden.error);
            manifest
                .omitted
                .push(format!("{}: {}", shown(&path), shown(&why)));
            manifest.unread.push(Bytes::of(&path));
        }
        let mut found = listing.subvolumes;
        let ids: HashSet<_> = found.iter().map(|listed| listed.info.id).collect();
        self.delete(|id| !ids.contains(&id))?;
        let quotas = if found.is_empty() {
            Quotas::default()
        } else {
            Quotas::read(self.root)?
        };
        // The outer ones first, and otherwise by age, so that a layer follows the one that it was made from.
        found.sort_by_key(|listed| listed.path.components().count());
        for listed in &found {
            manifest
                .nested
                .extend(self.take(listed)?.map(|part| Nested {
                    path: Bytes::of(&listed.path),
                    part,
                    read_only: listed.info.access == Access::ReadOnly,
                    quota: quotas.of(listed.info.id),
                }));
        }
        Ok(manifest)
    }

    pub(crate) fn transactions(&self) -> impl Iterator<Item = Generation> {
        self.taken.values().map(|(_, transaction)| *transaction)
    }

    /// Deletes the parts of these subvolumes.
    pub(crate) fn delete(&mut self, which: impl Fn(SubvolId) -> bool) -> Result<()> {
        let ids: Vec<_> = self.taken.keys().copied().filter(|id| which(*id)).collect();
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
    fn take(&mut self, Listed { info, .. }: &Listed) -> Result<Option<u32>> {
        if let Some((number, _)) = self
            .taken
            .get(&info.id)
            .filter(|(_, taken)| info.ctransid <= *taken)
        {
            return Ok(Some(*number));
        }
        let number = self.forget(info.id)?.unwrap_or(self.last_number + 1);
        self.last_number = self.last_number.max(number);
        let name = part_name(self.snapshot, number);
        let source = Subvolume::open_by_id(self.root, info.id);
        // A read-only snapshot would inherit a received UUID, and have no identity of its own in streams.
        let access = match info.received_uuid {
            Some(_) => Access::ReadWrite,
            None => Access::ReadOnly,
        };
        match source.and_then(|source| source.snapshot(self.dir, name, access)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            part => {
                let part = part?;
                self.taken.insert(info.id, (number, part.info()?.otransid));
                part.make_read_only()?;
                Ok(Some(number))
            }
        }
    }
}

impl Manifest {
    /// Adds nested subvolumes that were created since, and therefore are not in the snapshot. Returns true if there are any.
    pub(crate) fn add_late_subvolumes(&mut self, root: &Subvolume) -> Result<bool> {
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
        Ok(!late.is_empty())
    }
}
