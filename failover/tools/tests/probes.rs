//! The library's probes, called inside a node. What the commands report is in `partial-failures-are-detected.txt`.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::Duration;

use ha_failover::placement::ClientNetwork;
use ha_node::node::probe::{self, NetworkFault, StoreFault};
use testkit::{Cluster, DEADLINE, PLACEMENT, PLACEMENT_FILE, assert_names};
use uml_lab::Disk;

#[test]
fn probes_distinguish_a_lost_gateway_a_foreign_mount_and_a_failed_disk() {
    let Some(cluster) = Cluster::builder("probes", &testkit::fenced(), PLACEMENT)
        .disks(&[Disk::new("192M").faults()])
        .client_network()
        .boot()
    else {
        return;
    };
    cluster.serve();
    let inside = |node: &str, test: &str| cluster.node(node).run_test(test).unwrap();

    // node1 stands in for the gateways.
    cluster.shell(
        "node1",
        "ip addr add 10.7.0.1/24 dev br0; modprobe ipv6 || :
         echo 0 >/proc/sys/net/ipv6/conf/br0/disable_ipv6; ip addr add fd00::3/64 dev br0 nodad",
    );
    inside(
        "node2",
        "inner_gateway_outside_the_subnets_of_the_host_is_probed_correctly",
    );

    let ledger = "/var/lib/ha-failover/r0/ledger.json";
    let damage = format!(
        "mv {ledger} /run/ledger; echo x >{ledger}; mkdir -p /srv/store1; mount -t tmpfs -r none /srv/store1"
    );
    cluster.shell("node2", &damage);
    inside("node2", "inner_foreign_mount_is_not_taken_for_the_store");
    let restore = format!("mv /run/ledger {ledger}; umount /srv/store1");
    cluster.shell("node2", &restore);

    let fault = "failed-disk node1 0".parse().unwrap();
    cluster.inject(&fault).unwrap();
    cluster.shell("node1", "date >/srv/store1/probe; sync /srv/store1/probe");
    cluster.await_status("node1", "diskless", |facts| {
        facts["drbd"]["volumes"]["0"]["disk"] == "Diskless"
    });
    inside("node1", "inner_store_probe_reports_the_failed_disk");
    inside(
        "node2",
        "inner_force_detach_of_the_last_good_disk_is_refused",
    );
}

fn local_node() -> ha_failover::Node {
    ha_failover::Cluster::load(PLACEMENT_FILE)
        .unwrap()
        .node("r0")
        .unwrap()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_gateway_outside_the_subnets_of_the_host_is_probed_correctly() {
    let ask = |gateway: &str, deadline| {
        let network = ClientNetwork::new("br0", Some(gateway.parse().unwrap()));
        probe::client_network(&[network], deadline).unwrap()
    };
    for (present, absent) in [("10.7.0.1", "10.7.0.2"), ("fd00::3", "fd00::4")] {
        assert_eq!(ask(present, DEADLINE / 4), None);
        let fault = ask(absent, Duration::from_millis(300));
        assert!(matches!(
            fault,
            Some(NetworkFault::GatewayUnreachable { .. })
        ));
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_foreign_mount_is_not_taken_for_the_store() {
    let node = local_node();
    assert!(node.glance().is_err());
    assert!(!node.store_mounted().unwrap());
    assert_eq!(node.probe_store(DEADLINE).unwrap(), None);
}

#[test]
#[ignore = "runs inside a node"]
fn inner_force_detach_of_the_last_good_disk_is_refused() {
    assert_names(
        local_node()
            .operation()
            .detach_by_force(DEADLINE)
            .unwrap_err(),
        &["r0"],
    );
    assert!(local_node().drbd().unwrap().unwrap().attached());
}

#[test]
#[ignore = "runs inside a node"]
fn inner_store_probe_reports_the_failed_disk() {
    let fault = local_node().probe_store(DEADLINE).unwrap();
    assert!(
        matches!(fault, Some(StoreFault::DiskFailed { .. })),
        "{fault:?}"
    );
}
