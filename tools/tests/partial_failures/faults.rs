//! Two data nodes with an HTTP service, a gateway on `node3`, and the scripts that break them.

use testkit::{BOTH, Cluster, ClusterBuilder, PLACEMENT};
use uml_lab::Disk;

pub(crate) const GATEWAY: &str = "10.1.0.3";

pub(crate) const HANG_DISK: &str = "dmsetup --noudevsync suspend --nolockfs --noflush ubda";
pub(crate) const RESUME_DISK: &str = "dmsetup --noudevsync resume ubda";

/// As after a failed port authentication. The lab's interfaces do not return from `down`.
pub(crate) const LOSE_LINK: &str = "ip link set vec1 state dormant";
pub(crate) const RESTORE_LINK: &str = "ip link set vec1 state up";

/// The kernel still accepts the server's connections.
pub(crate) const HANG_SERVER: &str = "lxc-attach -P /srv/store1/containers -n app -- /bin/sh -c 'read pid </dev/httpd; kill -STOP $pid'";

/// Btrfs rereads its superblock at a thaw, and turns read-only if that is damaged.
pub(crate) const MAKE_READ_ONLY: &str =
    "one='dd bs=4096 count=1 status=none'; fsfreeze -f /srv/store1
    $one if=/dev/drbd0 iflag=direct skip=16 of=/run/block
    $one if=/dev/zero of=/dev/drbd0 oflag=direct seek=16; fsfreeze -u /srv/store1
    $one if=/run/block of=/dev/drbd0 oflag=direct seek=16";

pub(crate) const LOCK_STATE: &str =
    "d=/var/lib/ha-failover; mount --bind $d $d; mount -o remount,bind,ro $d";
pub(crate) const UNLOCK_STATE: &str = "mount -o remount,bind,rw /var/lib/ha-failover";

/// Slow enough to outlast a scenario.
pub(crate) const START_VERIFY: &str =
    "drbdsetup disk-options 0 --resync-rate=100K; drbdadm verify r0";

pub(crate) fn drbd_conf() -> String {
    testkit::fenced().replace("net {", "net { verify-alg crc32c;")
}

pub(crate) fn placement() -> String {
    let keys = format!(
        "client_network = [{{ interface = 'br0', gateway = '{GATEWAY}' }}]
         disk_timeout = '15s'
         nodes.node1.ssh = 'node1'\nnodes.node2.ssh = 'node2'\n[resource.fence]"
    );
    let placement = PLACEMENT.replace("[resource.fence]", &keys);
    placement.replace("ready.exec", "ready.http = 'http://10.1.0.20/ready' #")
}

/// Boots the nodes with a disk for each store, and starts `r0` on node1.
pub(crate) fn serve(builder: ClusterBuilder<'_>, stores: usize) -> Option<Cluster> {
    let cluster = builder
        .disks(&vec![Disk::new("128M").faults(); stores])
        .witness()
        .wires(&[("clients", "10.1.0")])
        .packages(&testkit::SSH)
        .packages(&["drbd-utils", "e2fsprogs"])
        .boot()?;
    let rc = testkit::epoch_writer() + "/bin/busybox httpd -f -h / & echo $! >/dev/httpd\n";
    cluster.put("node1", "/run/rootfs/rc", &rc);
    BOTH.iter().for_each(|node| connect(&cluster, node));
    cluster.serve();
    Some(cluster)
}

/// Makes the client network the uplink of `br0`, and starts sshd.
pub(crate) fn connect(cluster: &Cluster, node: &str) {
    let host = node.trim_start_matches("node");
    let script = format!(
        "ip addr flush dev vec1; ip link set vec1 master br0; ip addr add 10.1.0.{host}/24 dev br0
         ip link set br0 address 02:00:00:00:00:0{host}; mkdir -p /var/lib/drbd /run/drbd /run/lock"
    );
    cluster.shell(node, &script);
    cluster.start_ssh_on(node);
}
