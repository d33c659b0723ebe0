//! An operator states that the other node is off, but it is running: only the link is cut. Both nodes serve, and the
//! writes of one are suspended. That node can be stopped, and returns as the standby.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::Duration;

use serde_json::Value;
use testkit::{Cluster, DEADLINE, FAILOVER, PLACEMENT, WRITER, fenced};
use uml_lab::{Command, Policy};

const WORD: &str = "the test: it is off (it is not)";

/// Writes a file in the store, and flushes it to disk.
fn write(cluster: &Cluster, node: &str, name: &str) {
    let file = format!("of=/srv/store1/{name}");
    let command = Command::new("/bin/busybox")
        .args(["dd", "if=/etc/drbd.conf", &file, "conv=fsync"])
        .deadline(DEADLINE);
    cluster.node(node).run_ok(command).unwrap();
}

fn has(cluster: &Cluster, node: &str, name: &str) -> bool {
    let file = cluster.node(node).read_file(format!("/srv/store1/{name}"));
    file.is_ok_and(|bytes| !bytes.is_empty())
}

// Fault 25
#[test]
fn stop_with_fail_held_writes_recovers_from_a_false_attestation() {
    let Some(cluster) = Cluster::boot_with("failover-held", &fenced(), PLACEMENT) else {
        return;
    };
    for node in ["node1", "node2"] {
        let node = cluster.node(node);
        node.write_file("/run/rootfs/rc", WRITER, 0o644).unwrap();
    }
    cluster.serve();
    let (owner, other) = ("node1", "node2");
    for healed in [true, false] {
        let before = format!("before-{healed}");
        write(&cluster, owner, &before);
        cluster.lab.wire("repl").cut_all();
        cluster.await_status(owner, "held", |f| f["drbd"]["suspended"].is_string());
        cluster.await_disconnected(other);
        let takeover = ["takeover", "r0", "--attest", WORD];
        cluster.failover(other, &takeover).ok("takeover");
        let after = format!("after-{healed}");
        write(&cluster, other, &after);
        if healed {
            cluster.lab.wire("repl").heal_all();
            // DRBD refuses a second Primary: one of them hangs up, or both do.
            let hung_up = |node: &&str| {
                let status = cluster.status(node);
                let link = testkit::peer(&status["facts"])["link"].as_str();
                link.is_none_or(|link| link == "StandAlone")
            };
            testkit::wait_until("a Primary disconnects", || {
                [owner, other].iter().any(hung_up)
            });
        }
        let status = cluster.status(owner);
        assert_eq!(status["verdict"], "writes-held", "{status:#}");
        assert_eq!(status["serving"], false, "{status:#}");
        let ways = status["degraded"].to_string();
        assert!(ways.contains("--fail-held-writes"), "{status:#}");
        let refused = cluster.failover(owner, &["stop", "r0"]);
        assert!(refused.codes().contains(&"io-suspended".to_owned()));
        assert!(format!("{refused:?}").contains("--fail-held-writes"));
        let stop = ["stop", "r0", "--fail-held-writes", "the test: it may go"];
        // Once without a pause between the parts of that step: the disk has to be gone before the writes go on.
        let points = ha_core::model::action::points("fail-held-writes");
        for point in points.iter().filter(|_| healed) {
            let at = format!("in:fail-held-writes:{point}");
            let killed = cluster.failover(owner, &[&stop[..], &["--die-at", &at]].concat());
            assert_eq!(killed.status, None, "{at}: {killed:#?}");
            cluster.assert_dead(owner, &at);
        }
        cluster.failover(owner, &stop).ok("stop").show("stop");
        assert_eq!(cluster.serving(), [other]);
        cluster.lab.wire("repl").heal_all();
        // When two Primaries connect, one of them or both close the connection.
        cluster.on_all(&["up", "r0"]);
        cluster.on_all(&["wait-sync", "r0"]);
        cluster.assert_serves(other);
        cluster.assert_clean("both connected again");
        cluster.switch_over(other, owner);
        for name in [&before, &after] {
            assert!(has(&cluster, owner, name), "{name} is lost");
        }
        assert!(cluster.numbers(owner) > 0);
    }
}

/// The writes go on, as after a late answer of DRBD's handler, while the containers are being killed. Then the link is back.
#[test]
fn stop_with_fail_held_writes_loses_no_data_if_killed_and_the_link_returns() {
    let booted = Cluster::builder("failover-late", &fenced(), PLACEMENT)
        .packages(&["strace", "drbd-utils"])
        .boot();
    let Some(cluster) = booted else {
        return;
    };
    cluster.serve();
    let wire = cluster.lab.wire("repl");
    let stop = ["stop", "r0", "--fail-held-writes", "the test: it may go"];
    let dies =
        format!("{FAILOVER} stop r0 --fail-held-writes 'a: b' --die-at after:fail-held-writes");
    let late = format!(
        ": >/run/kills
         /usr/bin/strace -f -o /run/kills -e trace=kill -e inject=kill:delay_exit=5s:when=1 {dies} &
         until grep -q SIGKILL /run/kills; do sleep 0.1; done
         drbdsetup resume-io 0 && wait"
    );
    for (script, goes_on) in [(late, true), (format!("! {dies}"), false)] {
        let name = format!("before-{goes_on}");
        write(&cluster, "node1", &name);
        wire.cut_all();
        cluster.await_status("node1", "held", |f| f["drbd"]["suspended"].is_string());
        cluster.await_disconnected("node2");
        cluster.sh("node1", &script);
        let link = |facts: &Value| testkit::peer(facts)["link"].as_str().map(str::to_owned);
        let given_up = |facts: &Value| link(facts).is_none_or(|link| link == "StandAlone");
        let status = cluster.status("node1");
        assert!(goes_on || given_up(&status["facts"]), "{status:#}");
        // The other node hears of this one before this one can hang up.
        wire.set(
            "node2",
            "node1",
            Policy::new().delay(Duration::from_millis(200)),
        );
        wire.heal("node1", "node2");
        cluster.await_status("node1", "met, or given up", |facts| {
            given_up(facts) || link(facts).is_some_and(|link| link == "Connected")
        });
        wire.heal_all();
        cluster.failover("node1", &stop).ok("stop");
        cluster.on_all(&["up", "r0"]);
        cluster.on_all(&["wait-sync", "r0"]);
        cluster.failover("node1", &["start", "r0"]).ok("start");
        assert!(has(&cluster, "node1", &name), "{name} is lost");
    }
}
