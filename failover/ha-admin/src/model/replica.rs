//! The check that the planner and the server both make before a disk is erased.

use ha_failover::facts::{Disk, Drbd};

/// Whether a volume has usable data here, and no connected peer is known to have it too.
pub(crate) fn may_be_last_replica(drbd: &Drbd, volume: u16) -> bool {
    drbd.volumes
        .get(&volume)
        .is_some_and(|v| v.disk > Disk::Inconsistent)
        && !drbd
            .copies()
            .any(|(_, peer)| peer.connected() && peer.all_disks(Disk::UpToDate))
}
