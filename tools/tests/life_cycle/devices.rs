//! Stores on large disks, persistent names and logical volumes.

use testkit::{BOTH, Cluster, assert_names};
use uml_lab::Disk;

use crate::machines::{self, failover, ok};

const NODES: &str = "node1=10.0.254.1 node2=10.0.254.2 --drbd-option net.ping-timeout=40 --drbd-option net.connect-int=3";

/// A loop device names its partitions as NVMe does, and can grow. The lab has no udev, which would make the links.
const DEVICES: &str = "\
truncate -s 140M /run/disk; losetup -P /dev/loop0 /run/disk
mkdir -p /dev/disk/by-id; ln -s /dev/loop0 /dev/disk/by-id/nvme-X_1; ln -s /dev/loop0p1 /dev/disk/by-id/nvme-X_1-part1";

const VOLUMES: &str = "\
export DM_DISABLE_UDEV=1
vgcreate vg /dev/ubda; lvcreate -y -L 16M -n store vg; lvcreate -y -L 140M -n store1 vg";

fn assert_valid_gpt(cluster: &Cluster, node: &str, disk: &str, mib: u64) {
    let table = cluster.shell(
        node,
        &format!("sfdisk --verify {disk} 2>&1; sfdisk --dump {disk} 2>&1"),
    );
    assert_names(
        &table,
        &[
            "No errors detected",
            "label: gpt",
            &format!("{}, type=0FC63DAF", mib * 2048),
        ],
    );
    assert!(!table.contains("GPT"), "sfdisk warns: {table}");
}

#[test]
#[ignore = "deep"]
fn deep_kinds_of_devices() {
    let Some(c) = &machines::boot("devices", &["320M", "144M"].map(Disk::new), false) else {
        return;
    };
    for node in BOTH {
        for module in ["loop", "dm_mod"] {
            c.node(node).load_module::<&str>(module, []).unwrap();
        }
        c.shell(node, DEVICES);
    }
    c.shell("node2", VOLUMES);
    let create = format!(
        "create r0 {NODES} --disk node1=/dev/disk/by-id/nvme-X_1 --disk node2=/dev/vg/store1"
    );
    eprintln!("{}", c.shell("node1", &format!("failover {create}")));
    assert_valid_gpt(c, "node1", "/dev/loop0", 138);
    c.sh("node2", "grep nvme-X_1-part1 /etc/drbd.d/r0.res");

    // A second store, whose healthy disk is then replaced.
    failover(
        c,
        "node2",
        &format!("create r1 {NODES} --disk /dev/loop0 --erase root:~mistaken"),
    )
    .assert_refused(&["disk-unusable"]);
    ok(
        c,
        "node2",
        &format!("create r1 {NODES} --disk node1=/dev/ubdb --disk node2=/dev/loop0"),
    );
    c.sh("node2", "test -e /sys/block/drbd1/slaves/loop0p1");
    eprintln!(
        "{}",
        c.shell("node1", "failover replace-disk r1 node2 --disk /dev/ubdb")
    );

    c.shell("node2", "DM_DISABLE_UDEV=1 lvextend -L 272M vg/store1");
    c.shell("node1", "truncate -s 272M /run/disk; losetup -c /dev/loop0");
    assert!(
        !ok(c, "node2", "grow r0")
            .warnings()
            .contains(&"partition-not-growable".to_owned())
    );
    ok(c, "node1", "grow r0 --wait-sync");
    assert_valid_gpt(c, "node1", "/dev/loop0", 270);
    c.shell(
        "node1",
        "test $(df -m --output=size /srv/r0 | tail -n 1) -gt 260",
    );

    // The single-node commands.
    ok(c, "node2", "down r1");
    c.sh(
        "node2",
        "sed -i '/on node2/,$s|/dev/ubdb1|/dev/vg/store|' /etc/drbd.d/r1.res",
    );
    failover(c, "node2", "prepare r1").assert_refused(&["disk-too-small"]);
    c.shell("node2", "truncate -s 3T /run/large; losetup -P /dev/loop1 /run/large; sed -i 's|/dev/vg/store|/dev/loop1p1|' /etc/drbd.d/r1.res");
    ok(c, "node2", "partition r1");
    assert_valid_gpt(c, "node2", "/dev/loop1", (3 << 20) - 2);
}
