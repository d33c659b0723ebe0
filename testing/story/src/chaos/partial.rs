//! Faults that leave the active node running but unable to serve.

use anyhow::Result;

use crate::cluster::Cluster;
use crate::engine::Engine;

/// A partial failure of the node on which the first store is active.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Partial {
    HungDisk,
    ReadOnlyStore,
    ReadOnlyState,
    NoCarrier,
}

/// Btrfs rereads its superblock at a thaw, and turns read-only if that is damaged.
const READ_ONLY: &str = "one='dd bs=4096 count=1 status=none'; fsfreeze -f /srv/store1 &&
    $one if=/dev/drbd0 iflag=direct skip=16 of=/run/block && $one if=/dev/zero of=/dev/drbd0 oflag=direct seek=16 &&
    fsfreeze -u /srv/store1 && $one if=/run/block of=/dev/drbd0 oflag=direct seek=16";

impl Partial {
    pub(super) const ALL: [Self; 4] = [
        Self::HungDisk,
        Self::ReadOnlyStore,
        Self::ReadOnlyState,
        Self::NoCarrier,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::HungDisk => "disk hangs",
            Self::ReadOnlyStore => "store read-only",
            Self::ReadOnlyState => "state dir read-only",
            Self::NoCarrier => "no carrier",
        }
    }

    /// Whether the service must return before the repair.
    pub(super) fn is_survived_by(self, engine: Engine) -> bool {
        // Here etcd is on the client network, and the node cannot hand its stores over without it.
        !(engine.needs_replaced() || (self == Self::NoCarrier && engine == Engine::Etcd))
    }

    pub(super) fn inject(self, cluster: &mut Cluster, node: &str) -> Result<()> {
        let script = match self {
            Self::HungDisk => "dmsetup --noudevsync suspend --nolockfs --noflush ubda",
            Self::ReadOnlyStore => READ_ONLY,
            Self::ReadOnlyState => {
                "d=/var/lib/ha-failover; mount --bind $d $d && mount -o remount,bind,ro $d"
            }
            Self::NoCarrier => "ip link set vec1 state dormant",
        };
        cluster.stage.shell(node, self.name(), script)
    }

    pub(super) fn repair(self, cluster: &mut Cluster, node: &str) -> Result<()> {
        let script = match self {
            // As after a failed disk, a reboot attaches it again.
            Self::HungDisk => return cluster.kill(node),
            Self::ReadOnlyStore => return Ok(()),
            Self::ReadOnlyState => "mount -o remount,bind,rw /var/lib/ha-failover",
            Self::NoCarrier => "ip link set vec1 state up",
        };
        cluster.stage.shell(node, "repair the fault", script)
    }
}
