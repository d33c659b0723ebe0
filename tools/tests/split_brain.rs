//! Recovery from a split brain under `fencing resource-and-stonith` that DRBD does not report.

use std::time::Duration;

use testkit::{BOTH, Cluster, PLACEMENT, fenced, peer};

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
