//! Two stores with several containers: from disks with other data to a node that is emptied and filled again, and the
//! start after both nodes have lost power.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::thread::sleep;
use std::time::Duration;

use drbd_nl::{Drbd, Operation, Outcome, ResourceName};
use ha_failover::{Event, EventKind, operate};
use serde_json::Value;
use testkit::{Cluster, DEADLINE, Run};

const DRBD_CONF: &str = r#"
global { usage-count no; }
resource r0 {
    protocol C;
    net { ping-int 2; ping-timeout 30; connect-int 3; }
    disk { c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }
    on node1 { device /dev/drbd0; disk /dev/ubda1; address 10.0.254.1:7788; meta-disk internal; }
    on node2 { device /dev/drbd0; disk /dev/ubda1; address 10.0.254.2:7788; meta-disk internal; }
}
resource r1 {
    protocol C;
    net { ping-int 2; ping-timeout 30; connect-int 3; }
    disk { c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }
    on node1 { device /dev/drbd1; disk /dev/ubdb1; address 10.0.254.1:7789; meta-disk internal; }
    on node2 { device /dev/drbd1; disk /dev/ubdb1; address 10.0.254.2:7789; meta-disk internal; }
}
"#;

const PLACEMENT: &str = r#"
version = 1
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
deadlines = { connect = "10s", boot = "15s", handover = "100s", take_back = "60s" }
fence = { method = "command", status = ["/run/lab/power", "status", "{node}"], off = ["/run/lab/power", "off", "{node}"] }
[[resource.container]]
name = "web"
after = ["db"]
[[resource.container]]
name = "db"
ready.exec = ["/bin/busybox", "test", "-e", "/ready"]
[[resource]]
name = "r1"
mount = "/srv/store2"
lxcpath = "/srv/store2/containers"
owner = "node2"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
deadlines = { connect = "10s", boot = "15s", handover = "100s", take_back = "60s" }
[[resource.container]]
name = "mail"
"#;

/// Without a network: another test covers the bridge.
const CONFIG: &str = "\
lxc.uts.name = one
lxc.mount.auto = proc:mixed sys:ro
lxc.signal.halt = SIGUSR1
lxc.net.0.type = empty
";

fn boot(name: &str) -> Option<Cluster> {
    let cluster = Cluster::builder(name, DRBD_CONF, PLACEMENT)
        .disks(&["160M", "160M"].map(uml_lab::Disk::new))
        .boot()?;
    for node in ["node1", "node2"] {
        cluster
            .node(node)
            .write_file("/run/one.config", CONFIG, 0o644)
            .unwrap();
    }
    Some(cluster)
}

fn reboot(cluster: &Cluster, node: &str) {
    cluster.node(node).boot().unwrap();
    cluster.provision(node, DRBD_CONF, PLACEMENT);
}

/// Both stores are initialized on their owners, and all containers are created.
fn found(cluster: &Cluster) {
    for resource in ["r0", "r1"] {
        cluster.on_all(&["partition", resource]);
        cluster.on_all(&["prepare", resource]);
    }
    for (resource, node) in [("r0", "node1"), ("r1", "node2")] {
        cluster.await_connected(node, resource);
        cluster
            .failover(node, &["initialize", resource])
            .ok("initialize");
    }
    for (resource, node, name) in [
        ("r0", "node1", "db"),
        ("r0", "node1", "web"),
        ("r1", "node2", "mail"),
    ] {
        let from = ["--rootfs", "/run/rootfs", "--config", "/run/one.config"];
        let arguments = [&["create-container", resource, name], &from[..]].concat();
        cluster.failover(node, &arguments).ok("create-container");
    }
}

fn serves(cluster: &Cluster, node: &str, resource: &str) -> bool {
    let status = cluster
        .failover(node, &["status", resource])
        .resource_status("status");
    status["serving"] == true
}

fn assert_served(cluster: &Cluster, wanted: [(&str, &str); 2]) {
    for (resource, at) in wanted {
        for node in ["node1", "node2"] {
            assert_eq!(
                serves(cluster, node, resource),
                node == at,
                "{resource} on {node}"
            );
        }
    }
}

fn started(run: &Run) -> Vec<String> {
    run.events
        .iter()
        .filter(|e| e["event"] == "step" && e["step"] == "start-container")
        .map(|e| e["container"].as_str().unwrap().to_owned())
        .collect()
}

fn subvolumes(cluster: &Cluster, node: &str) -> String {
    let list = ["/bin/btrfs", "subvolume", "list", "-r", "/srv/store1"];
    cluster.node(node).run_ok(list).unwrap().stdout_text()
}

fn sh(cluster: &Cluster, node: &str, script: &str) -> String {
    cluster.sh(node, &format!("set -e; {script}"))
}

// Fault 51
#[test]
fn two_stores() {
    let Some(cluster) = boot("failover-stores") else {
        return;
    };
    partition_a_used_disk(&cluster);
    start_in_dependency_order(&cluster);
    take_snapshots(&cluster);
    drain_node1(&cluster);
    restore_and_delete_snapshots(&cluster);
    fail_back(&cluster);
    fail_over_all_stores(&cluster);
}

/// A disk with data: reported and not changed, then explicitly erased.
fn partition_a_used_disk(cluster: &Cluster) {
    let node2 = cluster.node("node2");
    node2
        .run_ok(["/sbin/mkfs.btrfs", "-q", "/dev/ubda"])
        .unwrap();
    let refused = cluster.failover("node2", &["partition", "r0"]);
    refused.assert_refused(&["disk-not-blank"]);
    assert!(
        refused.events[0].to_string().contains("btrfs"),
        "{refused:#?}"
    );
    let erase = ["partition", "r0", "--erase", "the test: nothing of value"];
    let die = ["--die-at", "in:partition:partitioned"];
    let killed = cluster.failover("node2", &[&erase[..], &die].concat());
    assert_eq!(killed.status, None, "{killed:#?}");
    cluster.assert_dead("node2", "in:partition:partitioned");
    cluster.failover("node2", &erase).ok("partition --erase");
    // A standard tool reads the same partition table.
    let table = node2
        .run_ok(["/sbin/sfdisk", "--dump", "/dev/ubda"])
        .unwrap()
        .stdout_text();
    assert!(table.contains("label: dos"), "{table}");
    assert!(
        table.contains("/dev/ubda1 : start=        2048, size=      325632, type=83"),
        "{table}"
    );
    let again = cluster
        .failover("node2", &["partition", "r0"])
        .ok("partition again");
    assert!(again.steps().is_empty(), "{again:#?}");

    found(cluster);
    let refused = cluster.failover("node2", &erase);
    assert!(
        refused.steps().is_empty(),
        "an attached disk is left alone: {refused:#?}"
    );
}

/// `web` stands first in the file and is started after `db`.
fn start_in_dependency_order(cluster: &Cluster) {
    let start = cluster.failover("node1", &["start", "r0"]).ok("start r0");
    assert_eq!(started(&start), ["db", "web"]);
    cluster.failover("node2", &["start", "r1"]).ok("start r1");
    cluster.on_all(&["wait-sync", "r0"]);
    cluster.on_all(&["wait-sync", "r1"]);
    assert_served(cluster, [("r0", "node1"), ("r1", "node2")]);
}

/// Snapshots: created, visible with Btrfs's own tool, and restored as a container; with nested subvolumes, and with
/// files beside the root file system.
fn take_snapshots(cluster: &Cluster) {
    sh(
        cluster,
        "node1",
        r"cd /srv/store1/containers/db; /bin/btrfs -q subvolume create rootfs/nested
          /bin/btrfs -q subvolume create rootfs/nested/inner; echo payload >rootfs/nested/inner/file
          echo 'tmpfs tmp tmpfs size=1M 0 0' >fstab; mkdir data
          printf '#!/bin/busybox sh
echo ran >/run/db-hook-ran
' >hook.sh; chmod 755 hook.sh
          echo 'lxc.mount.fstab = /srv/store1/containers/db/fstab' >>config
          echo 'lxc.hook.pre-start = /srv/store1/containers/db/hook.sh' >>config
          echo 'lxc.mount.entry = /srv/store1/containers/db/data data none bind,optional 0 0' >>config",
    );
    // Incomplete, because the mounted directory is not in it.
    let taken = cluster.failover("node1", &["snapshot", "r0", "db", "--name", "monday"]);
    assert_eq!(taken.status, Some(6), "{taken:?}");
    let said = format!("{taken:?}");
    for words in ["2 nested", "/srv/store1/containers/db/data"] {
        assert!(said.contains(words), "{said}");
    }
    let named_by_time = cluster.failover("node1", &["snapshot", "r0", "db"]);
    assert_eq!(named_by_time.status, Some(6), "{named_by_time:?}");
    let refused = cluster.failover("node1", &["snapshot", "r0", "db", "--name", "monday"]);
    assert_eq!(refused.codes(), ["snapshot-exists"]);
    let refused = cluster.failover("node2", &["snapshot", "r0", "db"]);
    assert_eq!(refused.codes(), ["store-not-mounted"]);
    let list = cluster
        .failover("node1", &["snapshots", "r0", "db"])
        .ok("snapshots");
    let kept = list.events[0]["snapshots"]["db"]
        .as_array()
        .unwrap()
        .clone();
    assert_eq!(
        (kept.len(), &kept[0]["name"], &kept[0]["epoch"]),
        (2, &"monday".into(), &1.into())
    );
    let seen = subvolumes(cluster, "node1");
    assert!(
        seen.contains("path .ha-failover/snapshots/db/monday") && seen.lines().count() == 6,
        "{seen}"
    );
    let space = cluster.failover("node1", &["space", "r0"]).ok("space");
    assert_eq!(space.events[0]["space"]["snapshots"]["db"], 2, "{space:#?}");
    assert_eq!(
        space.events[0]["space"]["device_errors"],
        Value::Array(Vec::new())
    );
}

/// The node is emptied: it releases what it serves, and nothing else changes.
fn drain_node1(cluster: &Cluster) {
    let mut target = cluster.spawn("node2", &["evacuate", "node1"]);
    target.until("await-peer-secondary");
    let source = cluster
        .failover("node1", &["evacuate", "node1"])
        .ok("evacuate, source");
    assert_eq!(
        source.events[0]["plan"]["gives"].as_array().unwrap().len(),
        1
    );
    let target = target.wait().ok("evacuate, target");
    assert_eq!(started(&target), ["db", "web"]);
    assert_served(cluster, [("r0", "node2"), ("r1", "node2")]);
    cluster
        .failover("node1", &["evacuate", "node1"])
        .ok("nothing left");
}

/// The snapshots have moved with the store; one is restored as a container that is not in the placement.
fn restore_and_delete_snapshots(cluster: &Cluster) {
    let restore = ["restore-snapshot", "r0", "db", "monday", "--into", "db-old"];
    let restored = cluster.failover("node2", &restore);
    assert_eq!(restored.status, Some(6), "{restored:?}");
    assert_eq!(
        cluster.failover("node2", &restore).codes(),
        ["container-exists"]
    );
    let lxc = ["/bin/lxc-ls", "-P", "/srv/store1/containers", "-1"];
    let names = cluster.node("node2").run_ok(lxc).unwrap().stdout_text();
    assert_eq!(
        names.split_whitespace().collect::<Vec<_>>(),
        ["db", "db-old", "web"]
    );
    // It can be written to, and starts with files of its own.
    let seen = sh(
        cluster,
        "node2",
        "rm -f /run/db-hook-ran; mv /srv/store1/containers/db/fstab /srv/store1/containers/db/hook.sh /srv/store1
         cd /srv/store1/containers/db-old; echo new >rootfs/nested/inner/new; cat rootfs/nested/inner/*",
    );
    assert_eq!(seen, "payload\nnew\n");
    let run = [
        "/bin/lxc-start",
        "-P",
        "/srv/store1/containers",
        "-n",
        "db-old",
    ];
    cluster.node("node2").run_ok(run).unwrap();
    assert_eq!(sh(cluster, "node2", "cat /run/db-hook-ran"), "ran\n");
    sh(
        cluster,
        "node2",
        "mv /srv/store1/fstab /srv/store1/hook.sh /srv/store1/containers/db/",
    );
    let stop = [
        "/bin/lxc-stop",
        "-P",
        "/srv/store1/containers",
        "-n",
        "db-old",
        "-k",
    ];
    cluster.node("node2").run_ok(stop).unwrap();
    let list = cluster.failover_ok("node2", &["snapshots", "r0", "db"]);
    for snapshot in list.events[0]["snapshots"]["db"].as_array().unwrap() {
        let name = snapshot["name"].as_str().unwrap();
        cluster
            .failover("node2", &["delete-snapshot", "r0", "db", name])
            .ok("delete-snapshot");
    }
    assert_eq!(subvolumes(cluster, "node2"), "");
    assert_eq!(
        cluster
            .failover("node2", &["delete-snapshot", "r0", "db", "monday"])
            .codes(),
        ["snapshot-missing"]
    );
}

/// And back to the owners in the placement.
fn fail_back(cluster: &Cluster) {
    let mut target = cluster.spawn("node1", &["balance", "--take"]);
    target.until("await-peer-secondary");
    cluster
        .failover("node2", &["balance", "--give"])
        .ok("balance, source");
    target.wait().ok("balance, target");
    assert_served(cluster, [("r0", "node1"), ("r1", "node2")]);
}

/// The node is lost: one proof is enough, and only what it served is taken over.
fn fail_over_all_stores(cluster: &Cluster) {
    cluster.node("node1").kill().unwrap();
    let accept = [
        "--declare-data-current",
        "the test: nothing was written since",
    ];
    let taken = cluster.failover("node2", &[&["takeover-all", "node1"][..], &accept].concat());
    let taken = taken.ok("takeover-all");
    let proofs = taken.events.iter().filter(|e| e["event"] == "evidence");
    assert_eq!(proofs.count(), 1, "{taken:#?}");
    assert_eq!(started(&taken), ["db", "web"]);
    for resource in ["r0", "r1"] {
        assert!(serves(cluster, "node2", resource), "{resource}");
    }
}

/// Inside a node: the link breaks after the nodes have met, and before the start is planned.
#[test]
#[ignore = "runs inside a node"]
fn boot_and_lose_the_link() {
    let helper = std::path::Path::new(testkit::FAILOVER).with_file_name("drbd-helper");
    let cluster = ha_failover::Cluster::load("/etc/ha-failover/placement.toml").unwrap();
    let r0 = ResourceName::new("r0").unwrap();
    let mut lost = false;
    let mut lose = |event: &Event| {
        if !lost && matches!(event.what, EventKind::Ended { n, of, .. } if n == of) {
            let drbd = Drbd::open().unwrap();
            let state = drbd.snapshot(DEADLINE).unwrap();
            let connection = state.resource("r0").unwrap().connections[0].reference(&r0);
            let done = drbd.run(&Operation::Disconnect { connection }, DEADLINE);
            lost = done.unwrap() == Outcome::Done;
        }
    };
    let report = operate::boot(&cluster.with_helper(&helper), &["r0".into()], &mut lose).unwrap();
    assert!(lost && report.exit() == 0, "{report:?}");
}

/// node2 dies first and misses writes, then node1 dies: whichever boots first, node1's data is served.
fn cold_start(cluster: &Cluster, first: &str) {
    let second = if first == "node1" { "node2" } else { "node1" };
    cluster.node("node2").kill().unwrap();
    let mark = format!("written while node2 was off, before {first} boots");
    let node1 = cluster.node("node1");
    node1
        .write_file("/srv/store1/mark", mark.as_str(), 0o644)
        .unwrap();
    node1.run_ok(["/bin/busybox", "sync"]).unwrap();
    node1.kill().unwrap();

    reboot(cluster, first);
    // The node is so busy that the wait for the other one, of 15 s, ends later than any other step may.
    let mut alone = cluster.spawn(first, &["boot", "r0"]);
    alone.until("settle");
    sleep(Duration::from_secs(1));
    cluster.signal_worker(first, "STOP");
    sleep(Duration::from_secs(22));
    cluster.signal_worker(first, "CONT");
    let alone = alone.wait().ok("boot alone");
    assert!(!alone.steps().contains(&"promote".to_owned()), "{alone:#?}");
    let refused = cluster.failover(first, &["start", "r0"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    let refused = cluster.failover(first, &["takeover", "r0"]);
    assert!(
        refused.codes().contains(&"data-may-be-stale".to_owned()),
        "{refused:#?}"
    );
    reboot(cluster, second);
    if first == "node1" {
        let standby = cluster.spawn(second, &["boot", "r0"]);
        node1.run_test("boot_and_lose_the_link").unwrap();
        standby.wait().ok("boot of the standby");
    } else {
        cluster.on_all(&["boot", "r0"]);
    }
    assert!(serves(cluster, "node1", "r0"), "{first} first");
    let read = node1.read_file("/srv/store1/mark").unwrap();
    assert_eq!(String::from_utf8(read).unwrap(), mark, "{first} first");
    cluster.on_all(&["wait-sync", "r0"]);
}

// Fault 19
// Fault 48
#[test]
fn after_both_have_lost_power() {
    let Some(cluster) = boot("failover-cold") else {
        return;
    };
    found(&cluster);
    cluster.failover("node1", &["start", "r0"]).ok("start");
    cluster.on_all(&["wait-sync", "r0"]);
    for first in ["node2", "node1"] {
        cold_start(&cluster, first);
    }
}
