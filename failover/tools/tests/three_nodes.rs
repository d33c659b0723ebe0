//! More than two nodes: three copies of the data, and two copies with a third node that only votes. This needs DRBD 9;
//! with 8.4 it is refused before anything is written.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::Cluster;
use uml_lab::{Command, Disk};

const NAMES: [&str; 3] = ["node1", "node2", "node3"];

/// Boots three nodes, the first `copies` of them with a disk.
fn boot(name: &str, copies: usize) -> Option<Cluster> {
    let (mut hosts, mut placed) = (String::new(), String::new());
    for (node, id) in NAMES.into_iter().zip(0..) {
        let address = format!("10.0.254.{}", id + 1);
        let (disk, kind) = if id < copies {
            ("/dev/ubda", "data")
        } else {
            ("none", "diskless")
        };
        hosts += &format!(
            "on {node} {{ node-id {id}; address {address}:7788; volume 0 {{ device minor 0; disk {disk}; meta-disk internal; }} }}\n"
        );
        placed += &format!(
            "[[resource.node]]\nname = \"{node}\"\naddress = \"{address}\"\nkind = \"{kind}\"\n"
        );
    }
    let conf = format!(
        "global {{ usage-count no; }}\nresource r0 {{\n\
         net {{ protocol C; verify-alg sha1; cram-hmac-alg sha1; shared-secret \"lab\"; fencing resource-and-stonith; }}\n\
         disk {{ c-plan-ahead 0; c-min-rate 0; resync-rate 200M; }}\n\
         {hosts}connection-mesh {{ hosts {}; }}\n}}\n",
        NAMES.join(" ")
    );
    let (before, after) = testkit::PLACEMENT.split_once("owner = ").unwrap();
    let (_, after) = after.split_once("[resource.fence]").unwrap();
    let placement = format!("{before}{placed}[resource.fence]{after}");
    let placement = placement.replace("version = 1", "version = 2");
    let disk = [Disk::new("192M")];
    let nodes = NAMES.into_iter().zip(0..);
    let nodes: Vec<_> = nodes
        .map(|(node, id)| (node, if id < copies { &disk[..] } else { &[] }))
        .collect();
    Cluster::builder(name, &conf, &placement)
        .nodes(&nodes)
        .boot()
}

/// The same, with node1 active.
fn serving(name: &str, copies: usize) -> Option<Cluster> {
    let cluster = boot(name, copies)?;
    testkit::require_drbd9(&cluster.node("node1"));
    cluster.serve();
    cluster.assert_serves("node1");
    Some(cluster)
}

/// The node that serves is lost, another one takes over, and the lost one returns.
fn lose(cluster: &Cluster, lost: &str, next: &str) {
    cluster.node(lost).kill().unwrap();
    let taken = cluster.failover(next, &["takeover", "r0"]).ok("takeover");
    assert!(!taken.warnings().contains(&"attested-only".to_owned()));
    cluster.assert_serves(next);
    cluster.reboot(lost);
    cluster.failover(lost, &["boot", "r0"]).ok("boot");
    cluster.on_all(&["wait-sync", "r0"]);
    cluster.assert_serves(next);
}

#[test]
fn drbd84_refuses_three_nodes() {
    let Some(cluster) = boot("three-refused", 2) else {
        return;
    };
    if testkit::has_drbd9(&cluster.node("node1")) {
        return testkit::skip("needs DRBD 8.4");
    }
    let refused = cluster.failover("node1", &["prepare", "r0"]);
    refused.assert_refused(&["not-of-release"]);
    testkit::assert_names(&refused.events[0]["findings"], &["3 nodes", "DRBD 8.4"]);
    assert!(refused.steps().is_empty(), "{refused:#?}");
}

/// Inside node1: a complete online verify with node2.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_runs_an_online_verify() {
    testkit::verify(Some(1));
}

/// The findings of a verify are distinguished from marks that DRBD leaves when there is a third copy: nothing moves
/// automatically.
fn found_to_differ(cluster: &Cluster) {
    let right = cluster.write_test_file("node1");
    cluster.corrupt_test_file("node2");
    cluster
        .node("node1")
        .run_test("inner_helper_process_runs_an_online_verify")
        .unwrap();
    for (node, command) in [
        ("node1", &["release", "r0", "--to", "node2", "--alone"][..]),
        ("node2", &["handover", "r0"]),
    ] {
        let refused = cluster.failover(node, command);
        assert_eq!(refused.codes(), ["out-of-sync"], "{refused:#?}");
    }
    let accept = [
        "resync",
        "r0",
        "--accept",
        "the test: the copy of node1 is right",
    ];
    cluster.failover("node2", &accept).ok("resync");
    cluster.switch_over("node1", "node2");
    assert_eq!(cluster.test_file_checksum("node2"), right);
}

#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_three_copies_switch_over_and_take_over_with_nodes_lost() {
    let Some(cluster) = serving("three-copies", 3) else {
        return;
    };
    found_to_differ(&cluster);
    for (from, to) in [("node2", "node3"), ("node3", "node1")] {
        cluster.switch_over(from, to);
        cluster.assert_serves(to);
    }
    lose(&cluster, "node1", "node3");
    assert_eq!(cluster.epochs("node3").lines().last(), Some("node3 5"));

    // A node that is not part of a move is off: that is proved, and does not prevent the move.
    cluster.node("node2").kill().unwrap();
    cluster.await_status("node1", "without node2", |f| {
        f["drbd"]["peers"]["node2"]["link"] != "Connected"
    });
    cluster.failover("node3", &["takeover", "r0"]).ok("go on");
    cluster.switch_over("node3", "node1");
    cluster.assert_serves("node1");

    // The node that serves is lost as well: node2 is proved to be off again, and is not part of the loss.
    cluster.node("node1").kill().unwrap();
    let taken = cluster.failover("node3", &["takeover-all", "node1"]);
    assert_eq!(proved_off(&taken), ["node1", "node2"], "{taken:#?}");
    taken.ok("takeover-all");
    cluster.assert_serves("node3");
}

/// The nodes that were proved to be off.
fn proved_off(run: &testkit::Run) -> Vec<&str> {
    let proofs = run.events.iter().filter(|e| e["event"] == "evidence");
    let mut off: Vec<_> = proofs.filter_map(|e| e["node"].as_str()).collect();
    off.sort_unstable();
    off
}

/// Both absent nodes resync from the one that serves. DRBD may leave marks between these two.
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_switchovers_work_after_two_standbys_resync_at_once() {
    let Some(cluster) = serving("two-return", 3) else {
        return;
    };
    let away = ["node2", "node3"];
    for node in away {
        cluster.node(node).kill().unwrap();
        cluster.await_status("node1", "a node less", |f| {
            f["drbd"]["peers"][node]["link"] != "Connected"
        });
        // The second time the first one is proved to be off, too.
        let goes_on = cluster.failover("node1", &["takeover-all", node]);
        let off: Vec<_> = away
            .into_iter()
            .take_while(|n| *n != node)
            .chain([node])
            .collect();
        assert_eq!(proved_off(&goes_on), off, "{goes_on:#?}");
        goes_on.ok("go on");
    }
    // It writes all the time, because DRBD's marks depend on that.
    let writes = "while :; do i=$(((i + 1) % 40)); dd if=/dev/urandom of=/srv/store1/some$i bs=64k count=10 conv=fsync,notrunc; done";
    let writer = Command::new("sh")
        .args(["-c", writes])
        .deadline(testkit::DEADLINE);
    let writer = cluster.node("node1").spawn(writer).unwrap();
    for node in away {
        cluster.reboot(node);
    }
    let boots = away.map(|node| cluster.spawn(node, &["boot", "r0"]));
    for boot in boots {
        boot.wait().ok("boot");
    }
    let waits = away.map(|node| cluster.spawn(node, &["wait-sync", "r0"]));
    for wait in waits {
        wait.wait().ok("wait-sync");
    }
    writer.kill(9).unwrap();
    // Remaining marks between those two are removed when they prevent something.
    for (node, other) in [("node2", "node3"), ("node3", "node2")] {
        let marked = &cluster.status(node)["facts"]["drbd"]["peers"][other]["volumes"]["0"];
        eprintln!(
            "{node}: {} KiB marked towards {other}",
            marked["out_of_sync_kib"]
        );
    }
    cluster.on_all(&["wait-sync", "r0"]);
    for (from, to) in [("node1", "node3"), ("node3", "node2")] {
        cluster.switch_over(from, to);
    }
    cluster.assert_serves("node2");
}

#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_diskless_voter_refuses_start_and_the_two_copies_fail_over() {
    let Some(cluster) = serving("two-copies-and-a-vote", 2) else {
        return;
    };
    let refused = cluster.failover("node3", &["start", "r0"]);
    assert_eq!(refused.codes(), ["no-disk"], "{refused:#?}");
    cluster.switch_over("node1", "node2");
    cluster.assert_serves("node2");
    lose(&cluster, "node2", "node1");
}
