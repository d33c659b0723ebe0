//! Suspends quota limits. A subvolume that has reached its limit refuses even the changes that copy or delete it.

use std::collections::HashMap;
use std::os::fd::BorrowedFd;

use super::{Qgroup, limit_qgroup, qgroup_members, qgroups};
use crate::error::Result;
use crate::types::{QgroupId, SubvolId};

/// Limits that are lifted until it is dropped.
pub(crate) struct Unlimited<'a> {
    fs: BorrowedFd<'a>,
    /// Empty without quotas, or without the privileges to read them.
    limits: HashMap<QgroupId, Qgroup>,
    lifted: Vec<Qgroup>,
}

impl<'a> Unlimited<'a> {
    pub(crate) fn new(fs: BorrowedFd<'a>) -> Self {
        let all = qgroups(fs).ok().flatten().into_iter().flatten();
        let limited = all.filter(|group| group.max_referenced.or(group.max_exclusive).is_some());
        Self {
            fs,
            limits: limited.map(|group| (group.id, group)).collect(),
            lifted: Vec::new(),
        }
    }

    /// Lifts the limit that the snapshot `copy` has inherited from `source`.
    pub(crate) fn lift_copy(&mut self, source: SubvolId, copy: SubvolId) -> Result<()> {
        self.lift(source.into(), copy.into())
    }

    /// Lifts the limits of subvolumes, and of all groups that they are in.
    pub(crate) fn lift_all(&mut self, subvolumes: impl Iterator<Item = SubvolId>) -> Result<()> {
        let mut above: HashMap<_, Vec<_>> = HashMap::new();
        for (member, group) in qgroup_members(self.fs)? {
            above.entry(member).or_default().push(group);
        }
        let mut next: Vec<_> = subvolumes.map(QgroupId::from).collect();
        while let Some(id) = next.pop() {
            self.lift(id, id)?;
            self.limits.remove(&id);
            next.extend(above.remove(&id).unwrap_or_default());
        }
        Ok(())
    }

    fn lift(&mut self, like: QgroupId, id: QgroupId) -> Result<()> {
        if let Some(limit) = self.limits.get(&like) {
            limit_qgroup(self.fs, id, None, None)?;
            self.lifted.push(Qgroup { id, ..*limit });
        }
        Ok(())
    }
}

impl Drop for Unlimited<'_> {
    fn drop(&mut self) {
        for group in &self.lifted {
            // The group of a deleted subvolume may be gone.
            let _ = limit_qgroup(self.fs, group.id, group.max_referenced, group.max_exclusive);
        }
    }
}
