//! Faults that leave a node running but unable to serve, alone or during a failover.

use std::time::Duration;

use anyhow::Result;
use uml_lab::Policy;

use crate::automatic;
use crate::cluster::{CLIENT, Cluster, other};
use crate::engine::{Engine, Link};

/// A failure of the node on which the first store is active.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Partial {
    HungDisk,
    ReadOnlyStore,
    ReadOnlyState,
    HungState,
    NoCarrier,
    HungServer,
    UnkillableContainer,
    CrashDuringVerify,
    /// The standby's state directory is full.
    CrashWithFullState,
    /// The standby's link to the witness is slow.
    CrashWithSlowWitness,
}

/// Puts the state directory on the last disk, so that it can fill up and freeze.
pub(crate) const MOUNT_STATE: &str = "d=/var/lib/ha-failover; for disk in /dev/ubd[bc]; do :; done; mkdir -p $d
    mount -t ext4 $disk $d 2>/dev/null || { mkfs.ext4 -q $disk && mount $disk $d && chmod 700 $d; }";

/// The process name of the database.
const SERVER: &str = "story";

/// Btrfs rereads its superblock at a thaw, and turns read-only if that is damaged.
const READ_ONLY: &str = "one='dd bs=4096 count=1 status=none'; fsfreeze -f /srv/store1 &&
    $one if=/dev/drbd0 iflag=direct skip=16 of=/run/block && $one if=/dev/zero of=/dev/drbd0 oflag=direct seek=16 &&
    fsfreeze -u /srv/store1 && $one if=/run/block of=/dev/drbd0 oflag=direct seek=16";

impl Partial {
    pub(super) const ALL: [Self; 10] = [
        Self::HungDisk,
        Self::ReadOnlyStore,
        Self::ReadOnlyState,
        Self::HungState,
        Self::NoCarrier,
        Self::HungServer,
        Self::UnkillableContainer,
        Self::CrashDuringVerify,
        Self::CrashWithFullState,
        Self::CrashWithSlowWitness,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::HungDisk => "disk hangs",
            Self::ReadOnlyStore => "store read-only",
            Self::ReadOnlyState => "state dir read-only",
            Self::HungState => "state dir hangs",
            Self::NoCarrier => "no carrier",
            Self::HungServer => "server hangs",
            Self::UnkillableContainer => "unkillable container",
            Self::CrashDuringVerify => "crash during verify",
            Self::CrashWithFullState => "crash, peer's /var full",
            Self::CrashWithSlowWitness => "crash, slow witness",
        }
    }

    /// Whether the service must return before the repair.
    pub(super) fn is_survived_by(self, engine: Engine) -> bool {
        match self {
            // Here etcd is on the client network, and the node cannot hand its stores over without it.
            Self::NoCarrier => engine != Engine::Etcd,
            // Recovery takes a watchdog, and longer than the clients wait.
            Self::UnkillableContainer => false,
            _ => true,
        }
    }

    /// The node that needs the repair.
    pub(super) fn node(self, active: &str) -> &str {
        match self {
            Self::CrashWithFullState | Self::CrashWithSlowWitness => other(active),
            _ => active,
        }
    }

    pub(super) fn inject(self, cluster: &mut Cluster, active: &str) -> Result<()> {
        let node = self.node(active);
        let run =
            |cluster: &mut Cluster, script: &str| cluster.stage.shell(node, self.name(), script);
        match self {
            Self::HungDisk => run(
                cluster,
                "dmsetup --noudevsync suspend --nolockfs --noflush ubda",
            ),
            Self::ReadOnlyStore => run(cluster, READ_ONLY),
            Self::ReadOnlyState => run(
                cluster,
                "d=/var/lib/ha-failover; mount --bind $d $d && mount -o remount,bind,ro $d",
            ),
            Self::HungState => run(cluster, "fsfreeze -f /var/lib/ha-failover"),
            Self::NoCarrier => run(cluster, "ip link set vec1 state dormant"),
            Self::HungServer => automatic::signal(cluster, node, SERVER, "STOP"),
            Self::UnkillableContainer => {
                run(cluster, "fsfreeze -f /srv/store1 && sleep 1")?;
                automatic::signal(cluster, node, SERVER, "KILL")
            }
            Self::CrashDuringVerify => {
                let failover = cluster.stage.nodes.program("failover");
                let failover = failover.display();
                let verify = format!(
                    "dmesg -C; {failover} verify r0 --rate 5M >/run/verify 2>&1 </dev/null &
                     until dmesg | grep -q VerifyS; do sleep 0.2; kill -0 $! || {{ cat /run/verify >&2; exit 1; }}; done"
                );
                run(cluster, &verify)?;
                cluster.kill(active)
            }
            Self::CrashWithFullState => {
                run(
                    cluster,
                    "cat /dev/zero 2>&1 >/var/lib/ha-failover/filler | grep -q 'No space'",
                )?;
                cluster.kill(active)
            }
            Self::CrashWithSlowWitness => {
                set_witness_link(
                    cluster,
                    node,
                    Policy::new().delay(Duration::from_millis(150)),
                )?;
                cluster.kill(active)
            }
        }
    }

    pub(super) fn repair(self, cluster: &mut Cluster, node: &str) -> Result<()> {
        let script = match self {
            // As after a failed disk, a reboot attaches it again.
            Self::HungDisk => return cluster.kill(node),
            Self::ReadOnlyStore | Self::CrashDuringVerify => return Ok(()),
            Self::HungServer => return automatic::signal(cluster, node, SERVER, "CONT"),
            Self::CrashWithSlowWitness => return set_witness_link(cluster, node, Policy::new()),
            Self::ReadOnlyState => "mount -o remount,bind,rw /var/lib/ha-failover",
            Self::HungState => "fsfreeze -u /var/lib/ha-failover",
            Self::NoCarrier => "ip link set vec1 state up",
            Self::UnkillableContainer => "fsfreeze -u /srv/store1",
            Self::CrashWithFullState => "cd /var/lib/ha-failover && rm filler && sync -f .",
        };
        cluster.stage.shell(node, "repair the fault", script)
    }
}

fn set_witness_link(cluster: &mut Cluster, node: &str, policy: Policy) -> Result<()> {
    let links = cluster.changes.engine.into_iter().flat_map(Engine::links);
    let links: Vec<Link> = links.filter(|link| link.ends == [node, CLIENT]).collect();
    super::set(cluster, &links, policy)
}
