//! Carries a quota over to another subvolume. Limits and memberships belong to a subvolume's id, so they stay behind
//! when it is replaced by a snapshot or a received copy.

use std::collections::BTreeMap;
use std::os::fd::AsFd;

use super::{assign_qgroup, begin_rescan, limit_qgroup, qgroup_members, qgroups};
use crate::error::{Error, ErrorKind, Result};
use crate::subvolume::Subvolume;
use crate::types::{Bytes, QgroupId, SubvolId};

/// The limits of a subvolume, and the groups that it is a member of. The default has neither.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(default))]
#[non_exhaustive]
pub struct Quota {
    /// The groups above it.
    pub groups: Vec<QgroupId>,
    /// Limit of the referenced data.
    pub max_referenced: Option<Bytes>,
    /// Limit of the exclusive data.
    pub max_exclusive: Option<Bytes>,
}

impl Quota {
    /// Removes these limits from a snapshot that has inherited them, so that it can be changed although they are used up.
    ///
    /// # Errors
    ///
    /// As [`limit_qgroup`], except that quotas may be off.
    pub fn lift(&self, copy: &Subvolume) -> Result<()> {
        if self.is_none() {
            return Ok(());
        }
        match limit_qgroup(copy, copy.id()?.into(), None, None) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            lifted => lifted,
        }
    }

    /// Whether it has neither a limit nor a group.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// The quotas of all subvolumes of a file system.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{Quotas, Subvolume};
///
/// let (old, new) = (Subvolume::open("/srv/store1/data")?, Subvolume::open("/srv/store1/data.new")?);
/// let quotas = Quotas::read(&old)?;
/// quotas.apply(&new, new.id()?, &quotas.of(old.id()?))?;
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Quotas {
    /// Empty if quotas are off.
    all: BTreeMap<QgroupId, Quota>,
}

impl Quotas {
    /// Reads those of the file system of `fs`.
    ///
    /// # Errors
    ///
    /// As [`qgroups`].
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN`.
    pub fn read(fs: impl AsFd) -> Result<Self> {
        let mut all = BTreeMap::new();
        for group in qgroups(&fs)?.unwrap_or_default() {
            let quota = Quota {
                groups: Vec::new(),
                max_referenced: group.max_referenced,
                max_exclusive: group.max_exclusive,
            };
            all.insert(group.id, quota);
        }
        for (member, group) in qgroup_members(&fs)? {
            all.entry(member).or_default().groups.push(group);
        }
        Ok(Self { all })
    }

    /// The quota that a subvolume had when they were read.
    #[must_use]
    pub fn of(&self, id: SubvolId) -> Quota {
        self.all.get(&id.into()).cloned().unwrap_or_default()
    }

    /// Gives the subvolume `id` the limits of `quota`, and adds it to the groups. It changes only what differed when
    /// the quotas were read, and begins a rescan if a new membership needs one.
    ///
    /// # Errors
    ///
    /// As [`limit_qgroup`] and [`assign_qgroup`]. The limits are set first.
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_ADMIN`.
    pub fn apply(&self, fs: impl AsFd, id: SubvolId, quota: &Quota) -> Result<()> {
        let (fs, present) = (fs.as_fd(), self.of(id));
        let limits = |quota: &Quota| (quota.max_referenced, quota.max_exclusive);
        let mut changed = limits(quota) != limits(&present);
        if changed {
            limit_qgroup(fs, id.into(), quota.max_referenced, quota.max_exclusive)?;
        }
        for group in quota
            .groups
            .iter()
            .filter(|it| !present.groups.contains(it))
        {
            let joined = assign_qgroup(fs, id.into(), *group, true);
            if joined.map_err(|error| error.after_change_if(changed))? {
                begin_rescan(fs).map_err(Error::after_change)?;
            }
            changed = true;
        }
        Ok(())
    }
}
