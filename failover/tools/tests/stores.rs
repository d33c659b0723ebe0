//! The start after both nodes have lost power.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::thread::sleep;
use std::time::Duration;

use drbd_nl::{Drbd, Operation, Outcome, ResourceName};
use ha_failover::{Event, EventKind, operate};
use testkit::{Cluster, DEADLINE};

const DRBD_CONF: &str = r#"
global { usage-count no; }
resource r0 {
    protocol C;
    net { cram-hmac-alg sha1; shared-secret "lab"; ping-int 2; ping-timeout 30; connect-int 3; }
    disk { c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }
    on node1 { device /dev/drbd0; disk /dev/ubda1; address 10.0.254.1:7788; meta-disk internal; }
    on node2 { device /dev/drbd0; disk /dev/ubda1; address 10.0.254.2:7788; meta-disk internal; }
}
resource r1 {
    protocol C;
    net { cram-hmac-alg sha1; shared-secret "lab"; ping-int 2; ping-timeout 30; connect-int 3; }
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

/// Inside a node: the link breaks after the nodes have met, and before the start is planned.
#[test]
#[ignore = "runs inside a node"]
fn inner_boot_succeeds_if_the_link_breaks_before_the_start_is_planned() {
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
    // DRBD can take longer than that to connect when the nodes' attempts cross.
    cluster.node(second).boot().unwrap();
    let patient = PLACEMENT.replace(r#"boot = "15s""#, r#"boot = "90s""#);
    cluster
        .node(first)
        .write_file(testkit::PLACEMENT_FILE, patient.as_str(), 0o644)
        .unwrap();
    cluster.provision(second, DRBD_CONF, &patient);
    if first == "node1" {
        let standby = cluster.spawn(second, &["boot", "r0"]);
        node1
            .run_test("inner_boot_succeeds_if_the_link_breaks_before_the_start_is_planned")
            .unwrap();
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
fn newer_data_is_served_after_both_nodes_lose_power_in_either_boot_order() {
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
