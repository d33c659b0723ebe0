//! Problems of an operator who knew only the documentation.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{Cluster, PLACEMENT};

fn edited(from: &str, to: &str) -> String {
    let text = PLACEMENT.replace(from, to);
    assert_ne!(text, PLACEMENT);
    text
}

/// A placement that was changed equally on both nodes, and a wrong probe: a
/// takeover still serves.
#[test]
fn an_edited_placement_and_a_wrong_probe() {
    let conf = testkit::fenced();
    let Some(cluster) = Cluster::boot_with("failover-operator", &conf, PLACEMENT) else {
        return;
    };
    cluster.serve();
    let file = "/etc/ha-failover/placement.toml";
    let write = |text: &str| {
        for node in ["node1", "node2"] {
            cluster.node(node).write_file(file, text, 0o644).unwrap();
        }
    };
    // Reported before the emergency, and repaired by a command while it serves.
    write(&edited(
        "stop_deadline = \"10s\"",
        "stop_deadline = \"11s\"",
    ));
    let plan = cluster
        .failover("node1", &["plan", "release", "r0", "--alone"])
        .ok("plan");
    assert!(
        plan.warnings().contains(&"placement-differs".to_owned()),
        "{plan:#?}"
    );
    let status = cluster.status("node1");
    assert!(
        status["degraded"]
            .to_string()
            .contains("failover reload r0"),
        "{status:#}"
    );
    cluster.failover("node1", &["reload", "r0"]).ok("reload");
    cluster.assert_serves("node1");
    let again = cluster.failover("node1", &["reload", "r0"]).ok("again");
    assert!(again.steps().is_empty(), "{again:#?}");

    // Changed again, and not applied before the owner dies; and the probe will
    // never answer. The deadline also covers the start, which must succeed.
    let wrong = edited(
        "stop_deadline = \"10s\"",
        "stop_deadline = \"12s\"\nstart_deadline = \"20s\"",
    )
    .replace("\"/ready\"", "\"/nowhere\"");
    write(&wrong);
    cluster.node("node1").kill().unwrap();
    let taken = cluster.failover("node2", &["takeover", "r0"]);
    assert_eq!(taken.status, Some(6), "{taken:#?}");
    assert_eq!(taken.end()["outcome"], "incomplete");
    let text = format!("{taken:?}");
    testkit::assert_names(&taken.step("verify-store")["note"], &["stop_deadline"]);
    testkit::assert_names(text, &["app", "`/bin/busybox *** -e ***`", "20 s"]);
    cluster.assert_serves("node2");
    assert!(cluster.status("node2")["facts"]["open"].is_null());

    // If the placement says so, it is undone.
    cluster.reboot("node1");
    cluster
        .node("node1")
        .write_file(file, wrong.as_str(), 0o644)
        .unwrap();
    cluster.failover("node1", &["boot", "r0"]).ok("boot");
    cluster.on_all(&["wait-sync", "r0"]);
    let undo = wrong.replace(
        "owner = \"node1\"",
        "owner = \"node1\"\nstart_failed = \"undo\"",
    );
    write(&undo);
    cluster.node("node2").kill().unwrap();
    let undone = cluster.failover("node1", &["takeover", "r0"]);
    assert_eq!(undone.status, Some(4), "{undone:#?}");
    assert_eq!(cluster.serving(), [""; 0]);
    // After a start there is no other node to return to either: by default the
    // service stays.
    write_one(&cluster, "node1", file, &wrong);
    let taken = cluster.failover("node1", &["takeover", "r0"]);
    assert_eq!(taken.status, Some(6), "{taken:#?}");
    cluster.assert_serves("node1");
}

fn write_one(cluster: &Cluster, node: &str, file: &str, text: &str) {
    cluster.node(node).write_file(file, text, 0o644).unwrap();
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
fn a_split_brain_ends_what_waits() {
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
