//! Recovery from a split brain under `fencing resource-and-stonith`, where the node that took over survives.

use std::time::Duration;

use testkit::{BOTH, Cluster, PLACEMENT, fenced, peer, scenarios};

#[test]
fn the_formerly_active_node_is_the_victim() {
    testkit::scenario::run(
        || Cluster::boot_with("split-brain", &fenced(), PLACEMENT).inspect(Cluster::serve),
        Cluster::ensure_healthy,
        scenarios![the_survivor_is_stopped, the_victim_has_rebooted],
    );
}

/// The procedure of docs/troubleshooting/split-brain.md for a split brain that DRBD 8.4 misses.
#[test]
fn erasing_the_replica_that_took_over_keeps_the_writes_of_the_resync_source() {
    let Some(cluster) = Cluster::boot_with("split-unreported", &fenced(), PLACEMENT) else {
        return;
    };
    cluster.serve();
    cluster.failover_ok("node2", &["down", "r0"]);
    cluster.write_test_file("node1");
    cluster.pause_resync_completion("node2");
    cluster.failover_ok("node2", &["up", "r0"]);
    let wire = cluster.lab.wire("repl");
    cluster.cut_before_resync_completion("node2", Duration::ZERO, || wire.cut_all());
    cluster.shell("node1", "echo written-on-node1 >/srv/store1/orders; sync");
    cluster.await_disconnected("node2");
    cluster.shell(
        "node2",
        "failover takeover r0 --attest 'the test: false' --declare-data-current 'the test: false'
         echo written-on-node2 >/srv/store1/orders; sync
         failover stop-container r0 app",
    );
    wire.heal_all();
    testkit::wait_until("a node refuses the connection", || {
        let has_given_up = |node| peer(&cluster.status(node)["facts"])["link"].is_null();
        BOTH.into_iter().any(has_given_up)
    });
    for node in BOTH {
        assert_ne!(cluster.status(node)["verdict"], "split-brain");
    }
    cluster.shell("node2", "grep written-on-node2 /srv/store1/orders");

    let page = include_str!("../../docs/troubleshooting/split-brain.md");
    let (_, section) = page.split_once("## If DRBD misses").expect("the section");
    let (_, script) = section.split_once("```sh\n").expect("a script");
    cluster.shell("node2", script.split_once("```").expect("its end").0);
    cluster.failover_ok("node1", &["up", "r0"]);
    cluster.failover_ok("node2", &["wait-sync", "r0"]);
    cluster.switch_over("node1", "node2");
    cluster.assert_serves("node2");
    cluster.shell("node2", "grep written-on-node1 /srv/store1/orders");
}

fn split(cluster: &Cluster) {
    cluster.lab.wire("repl").cut_all();
    for node in BOTH {
        cluster.await_disconnected(node);
        cluster.failover_ok(node, &["takeover", "r0", "--attest", "the test: false"]);
        cluster.shell(
            node,
            &format!("echo written-on-{node} >/srv/store1/orders; sync"),
        );
    }
    cluster.lab.wire("repl").heal_all();
    cluster.await_split_brain();
}

fn resolve(cluster: &Cluster) {
    let command = [
        "resolve-split-brain",
        "r0",
        "--victim",
        "node1",
        "--accept",
        "the test: keep node2",
    ];
    let survivor = cluster.spawn("node2", &command);
    cluster.failover_ok("node1", &[&command[..], &["--keep", "/run/kept"]].concat());
    survivor.wait().ok("survivor");
    cluster.shell(
        "node1",
        "grep -rq written-on-node1 /run/kept; rm -r /run/kept",
    );
    assert_eq!(cluster.status("node1")["facts"]["ledger"]["owner"], "node2");
    cluster.on_all(&["wait-sync", "r0"]);
    cluster.failover_ok("node2", &["start", "r0"]);
    cluster.switch_over("node2", "node1");
    cluster.shell("node1", "grep written-on-node2 /srv/store1/orders");
}

fn the_survivor_is_stopped(cluster: &Cluster) {
    split(cluster);
    cluster.failover_ok("node2", &["stop", "r0"]);
    resolve(cluster);
}

fn the_victim_has_rebooted(cluster: &Cluster) {
    split(cluster);
    cluster.node("node1").kill().expect("the node runs");
    cluster.reboot("node1");
    // Its result depends on whether node2 still tries to connect.
    cluster.failover("node1", &["up", "r0"]);
    resolve(cluster);
}
