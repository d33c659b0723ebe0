//! Commands that wait for the peer while the link breaks, or while DRBD finds a split brain.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{Cluster, PLACEMENT};

fn edited(from: &str, to: &str) -> String {
    let text = PLACEMENT.replace(from, to);
    assert_ne!(text, PLACEMENT);
    text
}

/// The link breaks when the owner is about to become Primary: it serves when the link is back, and nobody has to ask.
fn a_boot_waits_for_a_link_that_breaks(cluster: &Cluster) {
    for command in ["stop", "down"] {
        cluster.failover("node1", &[command, "r0"]).ok(command);
    }
    let mut boot = cluster.spawn("node1", &["boot", "r0"]);
    boot.until("record-seen");
    cluster.lab.wire("repl").cut_all();
    boot.until("settle");
    cluster.lab.wire("repl").heal_all();
    boot.wait().ok("boot");
    cluster.assert_serves("node1");
    cluster.on_all(&["wait-sync", "r0"]);
}

/// If the kernel reports a split brain, a waiting command ends with that at
/// once and not at its deadline.
#[test]
fn split_brain_ends_a_waiting_command_before_its_deadline() {
    let long = edited("boot = \"15s\"", "boot = \"600s\"")
        .replace("connect = \"5s\"", "connect = \"600s\"");
    let Some(cluster) = Cluster::boot_with("failover-told", testkit::DRBD_CONF, &long) else {
        return;
    };
    cluster.serve();
    a_boot_waits_for_a_link_that_breaks(&cluster);
    cluster.await_end_of_resync();
    // Both write independently: node1 while node2 is absent, node2 after a
    // false statement while node1 is absent.
    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node2");
    let word = "the test: it is off (it is not)";
    let takeover = [
        "takeover",
        "r0",
        "--attest",
        word,
        "--declare-data-current",
        word,
    ];
    cluster.failover("node2", &takeover).ok("takeover");
    for node in ["node1", "node2"] {
        let write = "echo $$ > /srv/store1/written; /bin/busybox sync";
        let node = cluster.node(node);
        node.run_ok(["/bin/busybox", "sh", "-c", write]).unwrap();
    }
    let waiting = cluster.spawn("node1", &["wait-sync", "r0", "--deadline", "900s"]);
    cluster.lab.wire("repl").heal_all();
    let waited = waiting.wait();
    assert_eq!(waited.status, Some(1), "{waited:#?}");
    assert!(format!("{waited:?}").contains("split brain"), "{waited:#?}");
    // And after a boot.
    cluster.node("node1").kill().unwrap();
    cluster.reboot("node1");
    let up = cluster.spawn("node2", &["up", "r0"]);
    let boot = cluster.failover("node1", &["boot", "r0"]);
    for run in [boot, up.wait()] {
        assert_eq!(run.status, Some(1), "{run:#?}");
        let said = format!("{run:?}");
        assert!(
            said.contains("split brain") || said.contains("StandAlone"),
            "{run:#?}"
        );
    }
}
