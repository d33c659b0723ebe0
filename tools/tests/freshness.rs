//! Whether a takeover may rely on the local data: which writes were
//! acknowledged while the two nodes were disconnected.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::{Duration, Instant};

use drbd_nl::{Dialect, Drbd, Operation, Outcome, PeerDeviceRef, ResourceName, VolumeNumber};
use serde_json::Value;
use testkit::{Cluster, DEADLINE, DRBD_CONF, PLACEMENT, fenced};
use uml_lab::{Child, Command};

/// DRBD's state on a node.
fn drbd(cluster: &Cluster, node: &str) -> Value {
    let status = cluster.failover(node, &["status", "r0"]);
    status.events[0]["resources"][0]["facts"]["drbd"].clone()
}

fn await_drbd(cluster: &Cluster, node: &str, what: &str, wanted: impl Fn(&Value) -> bool) {
    cluster.await_status(node, what, |facts| wanted(&facts["drbd"]));
}

fn await_held(cluster: &Cluster, node: &str) {
    await_drbd(cluster, node, "suspended", |drbd| {
        drbd["suspended_for_fencing"] == true
    });
}

/// Starts to write a file into the store of node1; the process ends when the
/// file is on disk.
fn write(cluster: &Cluster, name: &str) -> Child {
    let of = format!("of=/srv/store1/{name}");
    let dd = ["dd", "if=/etc/drbd.conf", of.as_str(), "conv=fsync"];
    let command = Command::new("/bin/busybox").args(dd).deadline(DEADLINE);
    cluster.node("node1").spawn(command).unwrap()
}

fn written(child: Child) -> bool {
    child.wait(DEADLINE).unwrap().status.success()
}

fn has(cluster: &Cluster, node: &str, name: &str) -> bool {
    let file = cluster.node(node).read_file(format!("/srv/store1/{name}"));
    file.is_ok_and(|bytes| !bytes.is_empty())
}

/// The link breaks, the owner acknowledges writes that only it has, and is lost
/// later.
// Fault 21
#[test]
fn a_takeover_does_not_pass_over_writes_that_were_not_held() {
    let Some(cluster) = Cluster::boot_with("fresh-unfenced", DRBD_CONF, PLACEMENT) else {
        return;
    };
    cluster.serve();
    assert!(written(write(&cluster, "before")));
    cluster.lab.wire("repl").cut_all();
    for (node, other) in [("node1", "node2"), ("node2", "node1")] {
        await_drbd(&cluster, node, "disconnected", |drbd| {
            drbd["peers"][other]["link"] != "Connected"
        });
    }
    assert!(written(write(&cluster, "after")), "node1 writes on alone");
    cluster.node("node1").kill().unwrap();
    let refused = cluster.failover("node2", &["takeover", "r0"]);
    refused.assert_refused(&["freshness-not-proved"]);
    // The warning describes the real effect.
    let words = "the test: what node1 wrote alone is given up";
    let taken = cluster.failover(
        "node2",
        &["takeover", "r0", "--declare-data-current", words],
    );
    let warnings = taken.ok("takeover, declared").warnings();
    assert!(
        warnings.contains(&"freshness-not-proved".to_owned()),
        "{warnings:?}"
    );
    cluster.assert_serves("node2");
    assert!(has(&cluster, "node2", "before") && !has(&cluster, "node2", "after"));
}

/// The same with `fencing resource-and-stonith`: no write is acknowledged that
/// is on only one disk.
// Fault 20
// Fault 22
#[test]
fn writes_are_held_while_the_nodes_are_apart() {
    let conf = fenced();
    let Some(cluster) = Cluster::boot_with("fresh-fenced", &conf, PLACEMENT) else {
        return;
    };
    cluster.serve();
    // Keeps the file system busy, so that access to it would wait for suspended
    // writes.
    let _load = {
        let script = "while true; do /bin/busybox dd if=/dev/zero of=/srv/store1/load bs=64k count=16 conv=fsync; /bin/busybox sync; done";
        let command = Command::new("/bin/busybox").args(["sh", "-c", script]);
        cluster.node("node1").spawn(command).unwrap()
    };
    // The link breaks and returns: the suspended writes are finished, on both
    // disks.
    cluster.lab.wire("repl").cut_all();
    await_held(&cluster, "node1");
    let waits = write(&cluster, "waits");
    cluster.lab.wire("repl").heal_all();
    assert!(written(waits));
    cluster
        .failover("node2", &["wait-sync", "r0"])
        .ok("wait-sync");
    assert_eq!(drbd(&cluster, "node1")["suspended_for_fencing"], false);

    // The standby is lost. Suspended writes resume when it is proved to be off,
    // whether or not DRBD has noticed.
    cluster.node("node2").kill().unwrap();
    let waits = write(&cluster, "alone");
    let released = cluster.failover("node1", &["release", "r0"]);
    assert_eq!(released.status, Some(3), "{released:#?}");
    let resumed = cluster
        .failover("node1", &["takeover", "r0"])
        .ok("takeover");
    let noticed = ["resume-io", "record-seen"];
    let cut = ["disconnect", "resume-io", "record-seen", "connect"];
    assert!(
        resumed.steps() == noticed || resumed.steps() == cut,
        "{resumed:#?}"
    );
    assert!(resumed.warnings().contains(&"weak-promise".to_owned()));
    assert!(written(waits));
    cluster.assert_serves("node1");
    cluster.node("node2").boot().unwrap();
    cluster.provision("node2", &conf, PLACEMENT);
    // No command runs on it after the resync: DRBD's handler reports the end.
    cluster.failover("node2", &["up", "r0"]).ok("up");
    await_drbd(&cluster, "node1", "resynced", |drbd| {
        let copy = &drbd["peers"]["node2"]["volumes"]["0"];
        copy["disk"] == "UpToDate" && copy["out_of_sync_kib"] == 0
    });

    // The link breaks, and the owner is lost later: everything that it
    // acknowledged is here.
    assert!(written(write(&cluster, "before")));
    cluster.lab.wire("repl").cut_all();
    await_held(&cluster, "node1");
    await_drbd(&cluster, "node2", "disconnected", |drbd| {
        drbd["peers"]["node1"]["link"] != "Connected"
    });
    let _never = write(&cluster, "after");
    cluster.node("node1").kill().unwrap();
    // With a statement instead of fencing: this disconnects first, and the
    // kernel must still accept the answer.
    let words = "the test: node1 was killed";
    let taken = cluster.failover("node2", &["takeover", "r0", "--attest", words]);
    let warnings = taken.ok("takeover").warnings();
    assert!(
        warnings.contains(&"data-seen-current".to_owned()),
        "{warnings:?}"
    );
    cluster.assert_serves("node2");
    assert!(has(&cluster, "node2", "before") && !has(&cluster, "node2", "after"));
}

/// A source that has sent everything still takes its peer for Inconsistent, until the peer reports the end.
#[test]
fn wait_sync_on_the_source_waits_for_the_report_of_the_target() {
    let Some(cluster) = Cluster::boot_with("fresh-source", DRBD_CONF, PLACEMENT) else {
        return;
    };
    cluster.serve();
    cluster.failover("node2", &["down", "r0"]).ok("down");
    assert!(written(write(&cluster, "missed")));
    cluster.pause_resync_completion("node2");
    cluster.failover("node2", &["up", "r0"]).ok("up");
    cluster.sh("node2", "until [ -e /run/ended ]; do sleep 0.2; done");
    let mut waiting = cluster.spawn("node1", &["wait-sync", "r0"]);
    waiting.until_event("its progress", |e| e["event"] == "sync");
    let (waited, released) = std::thread::scope(|scope| {
        let release = scope.spawn(|| {
            std::thread::sleep(Duration::from_secs(3));
            let released = Instant::now();
            cluster.sh("node2", ": >/run/report");
            released
        });
        waiting.wait().ok("wait-sync");
        (Instant::now(), release.join().unwrap())
    });
    assert!(released < waited, "wait-sync ended before the report");

    cluster.await_end_of_resync();

    // DRBD 8.4 can drop that report, so the target repeats it: by a pause that it ends again.
    if !testkit::has_drbd9(&cluster.node("node2")) {
        cluster.sh("node2", "dmesg -c");
        cluster.failover("node2", &["wait-sync", "r0"]).ok("target");
        let changes = cluster.sh("node2", "dmesg | grep -o 'user_isp([^)]*)'");
        assert_eq!(changes, "user_isp( 0 -> 1 )\nuser_isp( 1 -> 0 )\n");
    }
}

/// To tell of the end of a resync again, a node with DRBD 8.4 pauses and resumes it.
#[test]
fn a_repeated_report_ends_only_its_own_pause() {
    let Some(cluster) = Cluster::boot_with("failover-report", DRBD_CONF, PLACEMENT) else {
        return;
    };
    cluster.serve();
    await_drbd(&cluster, "node2", "UpToDate", |drbd| {
        drbd["volumes"]["0"]["disk"] == "UpToDate"
    });
    cluster.node("node2").run_test("report_again").unwrap();
    cluster
        .node("node2")
        .run_test("resync_despite_a_leftover_pause")
        .unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn resync_despite_a_leftover_pause() {
    let drbd = Drbd::open().unwrap();
    let peer_device = PeerDeviceRef::only(ResourceName::new("r0").unwrap(), VolumeNumber(0));
    let note = std::path::Path::new("/run/ha-failover/paused/r0.0");
    std::fs::create_dir_all(note.parent().unwrap()).unwrap();
    std::fs::write(note, "").unwrap();
    let invalidate = Operation::Invalidate {
        minor: drbd_nl::Minor(0),
        options: drbd_nl::InvalidateOptions::default(),
    };
    for operation in [Operation::PauseSync { peer_device }, invalidate] {
        assert_eq!(drbd.run(&operation, DEADLINE).unwrap(), Outcome::Done);
    }
    let cluster = ha_failover::Cluster::load(testkit::PLACEMENT_FILE).unwrap();
    let node = cluster.node("r0").unwrap();
    testkit::wait_until("the resync ends", || {
        !note.exists() && node.drbd().unwrap().unwrap().is_current()
    });
}

/// Inside a node whose data is current.
#[test]
#[ignore = "runs inside a node"]
fn report_again() {
    let cluster = ha_failover::Cluster::load("/etc/ha-failover/placement.toml").unwrap();
    let (node, drbd) = (cluster.node("r0").unwrap(), Drbd::open().unwrap());
    assert!(node.drbd().unwrap().unwrap().is_current());
    let r0 = ResourceName::new("r0").unwrap();
    let state = || drbd.snapshot(DEADLINE).unwrap();
    let paused = || {
        let state = state();
        let connection = &state.resource("r0").unwrap().connections[0];
        connection.peer_devices[0].resync_suspended.user
    };
    node.report_end_of_resync().unwrap();
    assert!(!paused());
    if drbd.family().dialect != Dialect::V84 {
        return;
    }

    let peer_device = PeerDeviceRef::only(r0, VolumeNumber(0));
    let by_a_person = drbd.run(&Operation::PauseSync { peer_device }, DEADLINE);
    assert_eq!(by_a_person.unwrap(), Outcome::Done);
    for _ in 0..2 {
        node.report_end_of_resync().unwrap();
        assert!(paused());
    }

    // As a call leaves it that is killed after its pause.
    let note = std::path::Path::new("/run/ha-failover/paused/r0.0");
    std::fs::write(note, "").unwrap();
    node.report_end_of_resync().unwrap();
    assert!(!paused() && !note.exists());
}
