//! Two user-mode kernels for the examples, set up with the usual tools.
//!
//! The DRBD resource `r0` is in sync and Secondary on both. It holds a Btrfs file system, for `/srv/store1`, with the
//! container `mysql`. A BusyBox init stands in for the database.

use std::time::Duration;

use uml_lab::{Command, Lab, Output};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);

const DRBD_CONF: &str = "
global { usage-count no; }
resource r0 {
    protocol C;
    device /dev/drbd0;
    disk /dev/ubda;
    meta-disk internal;
    on node1 { address 10.0.254.1:7788; }
    on node2 { address 10.0.254.2:7788; }
}";

const UP: &str = "
mkdir -p /srv/store1
modprobe drbd usermode_helper=/bin/true
drbdadm create-md r0
drbdadm up r0";

// Both disks are empty, so the first sync can be skipped.
const CREATE_STORE: &str = "
drbdadm wait-connect r0
drbdadm new-current-uuid --clear-bitmap r0/0
drbdadm primary r0
mkfs.btrfs -q /dev/drbd0
mount /dev/drbd0 /srv/store1
mkdir -p /srv/store1/containers/mysql
cd /srv/store1/containers/mysql
btrfs subvolume create rootfs
mkdir rootfs/sbin rootfs/etc rootfs/dev rootfs/proc rootfs/sys
cp /bin/busybox rootfs/sbin/init
touch rootfs/etc/inittab
cat >config <<END
lxc.include = /usr/share/lxc/config/common.conf
lxc.rootfs.path = btrfs:$PWD/rootfs
lxc.net.0.type = empty
lxc.signal.halt = SIGUSR1
END
cd /
umount /srv/store1
drbdadm secondary r0";

/// Boots the nodes `node1` and `node2`, each with a blank disk. Dropping the lab removes them.
pub(crate) fn boot_blank() -> Result<Lab, uml_lab::Error> {
    eprintln!("booting two lab nodes; the first run downloads their kernel and packages");
    Lab::builder()
        .name("example")
        .packages(["btrfs-progs", "busybox-static", "drbd-utils", "lxc"])
        .node("node1", |node| node.disk("256M"))
        .node("node2", |node| node.disk("256M"))
        .wire("repl", |wire| {
            wire.port("node1", "10.0.254.1/30")
                .port("node2", "10.0.254.2/30")
        })
        .start()
}

/// The same with the store.
pub(crate) fn boot() -> Result<Lab, uml_lab::Error> {
    let lab = boot_blank()?;
    for node in ["node1", "node2"] {
        lab.node(node)
            .write_file("/etc/drbd.conf", DRBD_CONF, 0o600)?;
        shell(&lab, node, UP)?;
    }
    shell(&lab, "node1", CREATE_STORE)?;
    Ok(lab)
}

/// Runs a script on a node, up to its first failing command.
pub(crate) fn shell(lab: &Lab, node: &str, script: &str) -> Result<Output, uml_lab::Error> {
    let command = Command::new("/bin/sh").args(["-ec", script]);
    let command = command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    lab.node(node).run_ok(command.deadline(TIMEOUT))
}

/// The running example, which nodes see under the same path.
pub(crate) fn this_program() -> std::io::Result<Command> {
    Ok(Command::new(std::env::current_exe()?).deadline(TIMEOUT))
}
