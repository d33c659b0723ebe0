//! The repeated report of a resync's end, which DRBD 8.4 can drop.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use drbd_nl::{Dialect, Drbd, Operation, Outcome, PeerDeviceRef, ResourceName, VolumeNumber};
use testkit::{Cluster, DEADLINE, DRBD_CONF, PLACEMENT};

/// To tell of the end of a resync again, a node with DRBD 8.4 pauses and resumes it.
#[test]
fn repeated_end_of_resync_report_keeps_an_operators_sync_pause_but_not_a_leftover_one() {
    let Some(cluster) = Cluster::boot_with("failover-report", DRBD_CONF, PLACEMENT) else {
        return;
    };
    cluster.serve();
    cluster.await_status("node2", "UpToDate", |facts| {
        facts["drbd"]["volumes"]["0"]["disk"] == "UpToDate"
    });
    cluster
        .node("node2")
        .run_test("inner_end_of_resync_report_keeps_a_sync_pause_set_by_an_operator")
        .unwrap();
    cluster
        .node("node2")
        .run_test("inner_resync_completes_despite_a_leftover_sync_pause")
        .unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_resync_completes_despite_a_leftover_sync_pause() {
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
fn inner_end_of_resync_report_keeps_a_sync_pause_set_by_an_operator() {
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
