//! ^C, SIGTERM and a closed terminal: the step ends, then the steps before it
//! are undone; a second signal stops at once.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{Cluster, Run};

/// What a command announces when it gets a signal.
fn announcement(run: &Run) -> &str {
    let event = run.events.iter().find(|e| e["event"] == "interrupted");
    event.unwrap()["message"].as_str().unwrap()
}

#[test]
fn sigint_sigterm_and_sighup_roll_back_a_running_operation() {
    let conf = testkit::fenced();
    let Some(cluster) = Cluster::boot_with("failover-signals", &conf, testkit::PLACEMENT) else {
        return;
    };
    cluster.serve();

    // A release while no node has taken over yet: each of the three signals
    // restores the running service.
    for signal in ["INT", "TERM", "HUP"] {
        let mut release = cluster.spawn("node1", &["release", "r0", "--alone"]);
        release.until("await-peer-primary");
        cluster.signal("node1", signal);
        let release = release.wait();
        assert_eq!(release.status, Some(4), "{signal}: {release:#?}");
        assert!(
            release.events.iter().any(|e| e["event"] == "interrupted"),
            "{signal}: {release:#?}"
        );
        assert!(
            release.end()["message"]
                .as_str()
                .unwrap()
                .contains("interrupted"),
            "{signal}: {release:#?}"
        );
        cluster.assert_serves("node1");
        assert!(cluster.status("node1")["facts"]["open"].is_null());
    }

    // It waits to take over, and nothing has happened yet: it ends, and nothing
    // has changed.
    let mut armed = cluster.spawn("node2", &["handover", "r0"]);
    armed.until("await-peer-secondary");
    cluster.signal("node2", "TERM");
    let armed = armed.wait();
    assert_eq!(armed.status, Some(4), "{armed:#?}");
    // It no longer answers.
    let refused = cluster.failover("node1", &["release", "r0"]);
    assert_eq!(refused.codes(), ["peer-not-armed"], "{refused:#?}");
    cluster.assert_serves("node1");

    // Two signals: it stops immediately, and the same command continues later.
    let mut release = cluster.spawn("node1", &["release", "r0", "--alone"]);
    release.until("await-peer-primary");
    cluster.signal("node1", "STOP");
    cluster.signal("node1", "INT");
    cluster.signal("node1", "TERM");
    cluster.signal("node1", "CONT");
    let release = release.wait();
    if release.status != Some(5) {
        // Both arrived together: the kernel keeps only one of each kind, so
        // this counts as the first one.
        panic!("not stopped at once: {release:#?}");
    }
    assert_eq!(release.end()["outcome"], "stopped", "{release:#?}");
    assert_eq!(cluster.serving(), [""; 0]);
    let status = cluster.status("node1");
    assert_eq!(status["facts"]["open"]["request"], "release", "{status:#}");
    let again = cluster.failover("node1", &["release", "r0"]);
    assert_eq!(again.status, Some(4), "{again:#?}");
    cluster.assert_serves("node1");

    // The link breaks while it waits: no node can take over, this node alone
    // cannot start again, and the message says so.
    let mut release = cluster.spawn("node1", &["release", "r0", "--alone"]);
    release.until("await-peer-primary");
    cluster.lab.wire("repl").cut_all();
    let release = release.wait();
    assert_eq!(release.status, Some(1), "{release:#?}");
    let why = release.end()["message"].as_str().unwrap();
    testkit::assert_names(why, &["connection", "node2"]);
    assert_eq!(release.end()["step"], "await-peer-primary");
    cluster.lab.wire("repl").heal_all();
    cluster.await_connected("node1", "r0");
    cluster.failover("node1", &["start", "r0"]).ok("start");
    cluster.assert_serves("node1");

    // In a takeover that has switched the peer off: the service is released
    // again, and the lasting change is reported.
    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node2");
    let mut takeover = cluster.spawn("node2", &["takeover", "r0"]);
    takeover.until("start-container");
    cluster.signal("node2", "INT");
    let takeover = takeover.wait();
    assert_eq!(takeover.status, Some(4), "{takeover:#?}");
    assert!(!cluster.node("node1").is_running(), "it was fenced");
    let lasting = takeover.end()["lasting"].to_string();
    assert!(lasting.contains("node1"), "{takeover:#?}");
    let facts = cluster.status("node2")["facts"].clone();
    assert_eq!(facts["drbd"]["role"], "Secondary");
    assert!(facts["mount"]["store"].is_null() && facts["open"].is_null());
    assert_eq!(cluster.fence_peer("node2"), Some(1));
    // And again, without an interruption.
    cluster
        .failover("node2", &["takeover", "r0"])
        .ok("takeover");
    cluster.assert_serves("node2");

    // A command that only waits announces no undo.
    let waits = cluster.spawn("node2", &["wait-sync", "r0"]);
    std::thread::sleep(std::time::Duration::from_secs(3));
    cluster.signal("node2", "TERM");
    let waits = waits.wait();
    assert_eq!(waits.status, Some(1), "{waits:#?}");
    assert_ne!(announcement(&waits), announcement(&armed));
}
