//! Runs the pages about LUKS and about rebuilding from a backup: an encrypted cluster is set up,
//! fails over, is destroyed, and returns on blank nodes.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{BOTH, Cluster, DRBD_CONF, PLACEMENT};
use uml_lab::Disk;

const LUKS: &str = include_str!("../../../docs/configuration/luks.md");
const REBUILD: &str = include_str!("../../../docs/operations/rebuild.md");
/// The heading after which the page needs the former files.
const BY_HAND: &str = "## Keep the former files instead";
const APP: &str = "/srv/store1/containers/app";
const DATA: &str = "the only copy of the accounts";

/// Runs the commands of a page's console blocks, and passes its lines in parentheses to `event`.
fn play(cluster: &Cluster, page: &str, event: impl Fn(&str)) {
    let blocks = page.split("```console\n").skip(1);
    for line in blocks.flat_map(|block| block.split("```").next().unwrap().lines()) {
        eprintln!("{line}");
        let Some((prompt, command)) = line.split_once("# ") else {
            event(line);
            continue;
        };
        let negation = if command.ends_with("# fails") {
            "! "
        } else {
            ""
        };
        let nodes = if prompt == "both" {
            &BOTH[..]
        } else {
            &[prompt]
        };
        for node in nodes {
            eprint!(
                "{}",
                cluster.shell(node, &format!("exec 2>&1; {negation}{command}"))
            );
        }
    }
}

/// Gives the lab's disk and image the names that the pages use.
fn name_devices(cluster: &Cluster, node: &str) {
    cluster.shell(
        node,
        "modprobe -a dm-crypt xts ecb algif_skcipher; ln -sf /dev/ubda /dev/sdb
         mkdir -p /srv/images /mnt/backup; cp -a /run/rootfs /srv/images/app; cp /run/app.config /root",
    );
}

fn encrypt(cluster: &Cluster) {
    let key = std::cell::OnceCell::new();
    play(cluster, LUKS, |event| match event {
        "(node1 loses power)" => {
            cluster.shell(
                "node1",
                &format!("printf '{DATA}' >{APP}/rootfs/data; sync"),
            );
            key.set(cluster.node("node1").read_file("/root/r0.key").unwrap())
                .unwrap();
            cluster.node("node1").kill().unwrap();
        }
        "(node1 boots with its disk locked)" => {
            cluster.reboot("node1");
            name_devices(cluster, "node1");
            // A lab node's /root does not survive a reboot.
            cluster
                .node("node1")
                .write_file("/root/r0.key", key.get().unwrap().clone(), 0o600)
                .unwrap();
        }
        _ => panic!("{event}"),
    });
    cluster.switch_over("node2", "node1");
    let holds = |device| format!("dd if={device} bs=4M iflag=direct | grep -aqF '{DATA}'");
    cluster.shell(
        "node2",
        &format!("{}; ! {}", holds("/dev/mapper/r0-disk"), holds("/dev/sdb")),
    );
}

/// Only the backup disk survives. The store's new disk is one that was never used.
fn replace_both_nodes(cluster: &Cluster) {
    cluster.shell("node1", "umount /mnt/backup");
    for node in BOTH {
        cluster.node(node).kill().unwrap();
    }
    for node in BOTH {
        cluster.node(node).boot().unwrap();
        cluster.create_bridge_and_image(node);
        cluster.shell(
            node,
            "find /var/lib/ha-failover -mindepth 1 -delete; test ! -e /etc/ha-failover; test ! -e /root/r0.key
             mkdir -p /dev/mapper /mnt/backup; ln -s /dev/ubdb /dev/mapper/r0-disk",
        );
    }
    cluster.shell("node1", "mount -t btrfs /dev/ubdc /mnt/backup");
    let archive = cluster
        .node("node1")
        .read_file("/mnt/backup/cluster.tar")
        .unwrap();
    cluster
        .node("node2")
        .write_file("/root/cluster.tar", archive, 0o600)
        .unwrap();
}

#[test]
fn an_encrypted_cluster_is_rebuilt_from_its_backup() {
    let conf = DRBD_CONF
        .replace("/dev/ubda", "/dev/mapper/r0-disk")
        .replace("disk {", "disk { fencing resource-and-stonith;");
    let disks = ["160M", "144M", "144M"].map(Disk::new);
    let builder = Cluster::builder("recovery", &conf, PLACEMENT).disks(&disks);
    let Some(cluster) = &builder.packages(&["cryptsetup-bin"]).boot() else {
        return;
    };
    BOTH.iter().for_each(|node| name_devices(cluster, node));
    encrypt(cluster);

    cluster.shell(
        "node1",
        "mkfs.btrfs -q /dev/ubdc; mount /dev/ubdc /mnt/backup",
    );
    play(cluster, REBUILD.split_once(BY_HAND).unwrap().1, |_| {
        replace_both_nodes(cluster)
    });
    let backups = cluster.shell("node1", "backup list /mnt/backup/store1");
    assert_eq!(backups.lines().count(), 2, "{backups}");
    cluster.switch_over("node1", "node2");
    cluster.assert_serves("node2");
    assert_eq!(
        cluster.shell("node2", &format!("cat {APP}/rootfs/data")),
        DATA
    );
    cluster.shell("node2", &format!("grep 00:16:3e:00:00:14 {APP}/config"));
}

#[test]
fn rebuild_scenario_runs_exactly_the_commands_of_the_manual() {
    let scenario =
        include_str!("../../../testing/scenarios/agent/the-default-cluster-is-rebuilt.txt");
    let lines = REBUILD.split_once(BY_HAND).unwrap().0.lines();
    let commands = Vec::from_iter(lines.filter_map(|line| line.strip_prefix("node1# ")));
    let played = scenario
        .lines()
        .filter_map(|line| line.strip_prefix("node1$ "));
    let played = Vec::from_iter(played.filter(|line| commands.contains(line)));
    assert!(!commands.is_empty());
    assert_eq!(played, commands);
}
