//! The disk limits of a store's containers, as the kernel enforces them.
//!
//! liblxc creates a file in the root file system at each start, so a start lifts the limits that apply there. It adds
//! [`LIFTED`] to them, which needs no record: after a crash, the kernel's own value tells what the limit was.

use std::fs::File;
use std::sync::{Mutex, PoisonError};

use btrfs_ops::{Accounting, Bytes, Qgroup, QgroupId, Subvolume};
use ha_container::Usage;
use node_ops::host::kernel_file;

use crate::node::Node;
use ha_core::model::facts::QuotaFacts;
use ha_core::placement::Resource;

/// A bit that no real limit has.
const LIFTED: u64 = 1 << 62;

/// The quota groups of a mounted store that has quotas.
pub(super) struct StoreQuotas {
    store: File,
    groups: Vec<Qgroup>,
}

impl StoreQuotas {
    pub(super) fn read(resource: &Resource) -> Option<Self> {
        let store = File::open(&resource.mount).ok()?;
        let groups = btrfs_ops::qgroups(&store).ok()??;
        Some(Self { store, groups })
    }

    fn group(&self, id: QgroupId) -> Option<&Qgroup> {
        self.groups.iter().find(|group| group.id == id)
    }

    fn group_of(&self, container: &Usage) -> Option<&Qgroup> {
        let root = container.rootfs().filter(|it| it.is_subvolume())?;
        self.group(Subvolume::open(&root.path).ok()?.id().ok()?.into())
    }

    pub(super) fn limit_of(&self, container: &Usage) -> Option<QuotaFacts> {
        let group = self.group_of(container)?;
        Some(QuotaFacts {
            used: counted(group),
            limit: group.max_referenced?.0 & !LIFTED,
        })
    }

    /// The size of a root file system. Simple quotas know only what was written since they were turned on.
    pub(super) fn size_of(&self, container: &Usage) -> Option<u64> {
        let fsid = btrfs_ops::filesystem_info(&self.store).ok()?.fsid;
        let mode = kernel_file(format!("/sys/fs/btrfs/{fsid}/qgroups/mode").as_ref());
        let is_simple = mode.is_ok_and(|mode| mode.trim_ascii() == b"squota");
        counted(self.group_of(container)?).filter(|_| !is_simple)
    }

    /// Runs `start` without the limits of a container's root file system and of the groups above it. They stay lifted
    /// unless the store still `answers` afterwards.
    pub(super) fn without_limits<T>(
        &self,
        container: &Usage,
        start: impl FnOnce() -> T,
        answers: impl FnOnce(&T) -> bool,
    ) -> T {
        /// One start must not restore the limit of a group that another still needs lifted.
        static SHARED_GROUPS: Mutex<()> = Mutex::new(());
        let members = btrfs_ops::qgroup_members(&self.store).unwrap_or_default();
        let mut next = Vec::from_iter(self.group_of(container));
        let mut limited = Vec::<&Qgroup>::new();
        while let Some(group) = next.pop() {
            let above = members.iter().filter(|(member, _)| *member == group.id);
            next.extend(above.filter_map(|(_, above)| self.group(*above)));
            limited.extend(group.max_referenced.or(group.max_exclusive).map(|_| group));
        }
        let is_shared = limited.iter().any(|group| group.id.level > 0);
        let _turn = is_shared.then(|| SHARED_GROUPS.lock().unwrap_or_else(PoisonError::into_inner));
        limited.iter().for_each(|group| self.set(group, LIFTED));
        let started = start();
        if answers(&started) {
            limited.iter().for_each(|group| self.set(group, 0));
        }
        started
    }

    /// A failure shows as a failed start, or is repaired by [`Node::repair_quotas`].
    fn set(&self, group: &Qgroup, lifted: u64) {
        let [referenced, exclusive] = [group.max_referenced, group.max_exclusive]
            .map(|limit| limit.map(|limit| Bytes(limit.0 & !LIFTED | lifted)));
        let _ = btrfs_ops::limit_qgroup(&self.store, group.id, referenced, exclusive);
    }

    pub(super) fn repair(&self, node: &Node) {
        if (self.groups.first()).is_some_and(|it| it.accounting == Accounting::Inconsistent) {
            // The next reading tries again, and the status reports the missing figures meanwhile.
            let _ = btrfs_ops::rescan_quotas(&self.store);
        }
        let is_lifted = |group: &&Qgroup| {
            let mut limits = group.max_referenced.iter().chain(&group.max_exclusive);
            limits.any(|limit| limit.0 & LIFTED != 0)
        };
        for group in self.groups.iter().filter(is_lifted) {
            if node.records().working().is_none() {
                self.set(group, 0);
            }
        }
    }
}

fn counted(group: &Qgroup) -> Option<u64> {
    (group.accounting == Accounting::Current).then_some(group.referenced.0)
}

impl Node {
    /// Changes files in a container although it may have used up its disk limit.
    pub fn beyond_disk_limit<T>(&self, container: &str, change: impl FnOnce() -> T) -> T {
        let usage = Usage::read(&self.resource.lxcpath.join(container)).ok();
        match StoreQuotas::read(&self.resource).zip(usage) {
            Some((quotas, usage)) => quotas.without_limits(&usage, change, |_| true),
            None => change(),
        }
    }

    /// Makes the disk limits of the mounted store hold again: begins a rescan if the kernel has stopped counting, and
    /// restores the limits that an interrupted start has left lifted. It can block while the store's I/O is suspended.
    pub fn repair_quotas(&self) {
        if let Some(quotas) = StoreQuotas::read(&self.resource)
            && self.ensure_mounted().is_ok()
        {
            quotas.repair(self);
        }
    }
}
