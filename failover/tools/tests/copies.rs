//! Two copies that differ although both count as UpToDate: nothing is served or
//! moved before that is resolved.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::Cluster;

/// Inside a node: a complete online verify.
#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_runs_an_online_verify() {
    testkit::verify(None);
}

#[test]
fn differences_found_by_verify_block_a_switchover_until_a_resync() {
    let conf = testkit::fenced().replace("net {", "net { verify-alg sha1;");
    let Some(cluster) = Cluster::boot_with("failover-differ", &conf, testkit::PLACEMENT) else {
        return;
    };
    cluster.serve();
    let right = cluster.write_test_file("node1");
    cluster.corrupt_test_file("node2");
    // A node that already waits to take over does not continue.
    let mut armed = cluster.spawn("node2", &["handover", "r0"]);
    armed.until("await-peer-secondary");
    cluster
        .node("node1")
        .run_test("inner_helper_process_runs_an_online_verify")
        .unwrap();
    let armed = armed.wait();
    assert_ne!(armed.status, Some(0), "{armed:#?}");
    assert!(format!("{armed:?}").contains("128 KiB"), "{armed:#?}");

    for node in ["node1", "node2"] {
        let status = cluster.status(node);
        let volume = &status["facts"]["drbd"]["volumes"]["0"];
        let copy = &testkit::peer(&status["facts"])["volumes"]["0"];
        assert_eq!(
            (&volume["disk"], &copy["disk"]),
            (&"UpToDate".into(), &"UpToDate".into()),
            "{node}"
        );
        assert_eq!(copy["out_of_sync_kib"], 128, "{node}: {copy}");
        assert!(
            status["summary"].as_str().unwrap().contains("128 KiB")
                || status["degraded"].to_string().contains("128 KiB"),
            "{node}: {status:#}"
        );
    }
    // Neither node starts a move, and none waits in vain.
    for (node, command) in [
        ("node1", &["release", "r0", "--alone"][..]),
        ("node2", &["handover", "r0"]),
    ] {
        let refused = cluster.failover(node, command);
        assert_eq!(refused.codes(), ["out-of-sync"], "{refused:#?}");
        let said = format!("{refused:?}");
        assert!(
            said.contains("128 KiB") && said.contains("failover resync r0"),
            "{said}"
        );
    }
    for node in ["node1", "node2"] {
        let waited = cluster.failover(node, &["wait-sync", "r0"]);
        assert_eq!(waited.status, Some(1), "{waited:#?}");
        assert!(format!("{waited:?}").contains("128 KiB"), "{waited:#?}");
    }
    // If the owner is lost, the service returns with a warning.
    let lost = ["plan", "--what-if", "node1=lost", "takeover", "r0"];
    let planned = cluster.failover("node2", &lost).ok("takeover");
    assert!(
        format!("{planned:?}").contains("out-of-sync"),
        "{planned:#?}"
    );
    let accept = [
        "resync",
        "r0",
        "--accept",
        "the test: the copy of node1 is right",
    ];
    let refused = cluster.failover("node1", &accept);
    assert_eq!(refused.codes(), ["serving"], "{refused:#?}");

    for at in [
        "before:resync",
        "in:resync:disconnected",
        "in:resync:request",
    ] {
        let killed = [&accept[..], &["--die-at", at]].concat();
        let killed = cluster.failover("node2", &killed);
        assert_eq!(killed.status, None, "{at}: {killed:#?}");
        cluster.assert_dead("node2", at);
    }
    let resync = cluster.failover("node2", &accept).ok("resync");
    cluster
        .failover("node2", &["wait-sync", "r0"])
        .ok("resynced");
    assert_eq!(
        testkit::peer(&cluster.status("node2")["facts"])["volumes"]["0"]["out_of_sync_kib"],
        0
    );
    eprintln!(
        "resync: {:?}",
        resync
            .events
            .iter()
            .filter_map(|e| e["note"].as_str())
            .collect::<Vec<_>>()
    );
    for node in ["node1", "node2"] {
        cluster.failover(node, &["wait-sync", "r0"]).ok("wait-sync");
    }
    cluster.assert_serves("node1");
    cluster.assert_clean("after the resync");
    cluster.switch_over("node1", "node2");
    assert_eq!(
        cluster.test_file_checksum("node2"),
        right,
        "the file is whole on the other disk"
    );
    // Run again there is nothing to do.
    let again = cluster.failover("node1", &accept).ok("again");
    assert!(again.steps().is_empty(), "{again:#?}");
}
