//! The files that a drill, a damaged replica, a failed disk and a failover leave in the state directory.
//!
//! Each event spoils the cluster, so it happens to a copy of the stored one, of which only these files are kept.

use std::path::Path;

use testkit::{DEADLINE, PLACEMENT_FILE};

use crate::administered::query;
use crate::build::{Build, assert_no_breaks, frozen, is_since, read, read_json};
use crate::cluster::{Cluster, INSTALLED, require_node};
use crate::freeze::{self, save};
use crate::stored::lost;

const STATE: &str = "/var/lib/ha-failover/r0";
/// The other side of the recorded split brain.
const PEER: &str = "10.0.254.1";

/// Returns the exit status of DRBD's usermode helper for an event about the peer with this address.
fn call_helper(cluster: &Cluster, node: &str, event: &str, peer: &str) -> u8 {
    let script =
        format!("DRBD_PEER_ADDRESS={peer} {INSTALLED}/drbd-helper {event} r0 >&2; echo $?");
    cluster.sh(node, &script).trim().parse().unwrap()
}

fn keep(cluster: &Cluster, node: &str, name: &str, dir: &Path) {
    let file = format!("{STATE}/{name}");
    cluster.eventually(node, &format!("test -e {file}"));
    save(
        &dir.join(name),
        &cluster.node(node).read_file(file).unwrap(),
    );
}

pub(crate) fn record_drill(build: &Build, dir: &Path) {
    let cluster = freeze::resume(build);
    // A drill needs a healthy status, and one of the jobs has failed.
    cluster.sh("node1", "rm -r /srv/store1/.ha-failover/backups");
    cluster.run("node1", "failover drill r0 --with-power-off");
    keep(&cluster, "node1", "drill.json", dir);
}

pub(crate) fn record_faults(build: &Build, dir: &Path) {
    let cluster = freeze::resume(build);
    cluster
        .node("node2")
        .run_test("markers::inner_helper_process_force_detaches_the_disk")
        .unwrap();
    keep(&cluster, "node2", "disk-failed", dir);
    cluster.run("node2", "failover up r0");
    cluster.await_redundant("node1");
    cluster.write_test_file("node1");
    cluster.corrupt_test_file("node1");
    cluster.output("node1", "failover verify r0 --rate 0");
    keep(&cluster, "node1", "damaged", dir);
}

pub(crate) fn record_ahead(build: &Build, dir: &Path) {
    let cluster = freeze::resume(build);
    cluster.fail("node1");
    // The record is written when a node stops with writes that its peer lacks.
    cluster.end_agent("node2");
    cluster.run("node2", "failover shutdown");
    keep(&cluster, "node2", "ahead.json", dir);
    assert_eq!(call_helper(&cluster, "node2", "split-brain", PEER), 0);
    keep(&cluster, "node2", "ahead.json", &dir.join("diverged"));
}

#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_force_detaches_the_disk() {
    require_node();
    let cluster = ha_failover::Cluster::load(PLACEMENT_FILE).unwrap();
    let node = cluster.node("r0").unwrap();
    node.operation().detach_by_force(DEADLINE).unwrap();
}

/// Since 0.2.3, while DRBD is down. It gives node2 each form of `ahead.json`, and takes it away again.
pub(crate) fn check_ahead(cluster: &Cluster, version: &str) {
    let dir = frozen(version).join("stored/ahead");
    let copy = |name: &str| {
        let script = format!("cp '{}' {STATE}", dir.join(name).display());
        cluster.sh("node2", &script)
    };
    let split_brain = || {
        let mut status = query(cluster, "node2", "status r0 --here");
        status["resources"][0]["facts"]["split_brain"].take()
    };
    copy("ahead.json");
    cluster.run("node2", "failover up r0");
    assert_eq!(split_brain(), serde_json::Value::Null);
    assert_eq!(
        call_helper(cluster, "node2", "before-resync-target", PEER),
        1
    );

    // A resync to a third node ends the record, unless that names another peer.
    cluster.sh("node2", "rm -rf /run/ha-failover/split-brain");
    copy("diverged/ahead.json");
    assert_eq!(
        call_helper(cluster, "node2", "before-resync-source", "10.0.254.3"),
        0
    );
    let record = read_json(dir.join("diverged/ahead.json"));
    testkit::assert_names(split_brain(), &[record["diverged"].as_str().unwrap()]);

    cluster.run("node2", "failover down r0");
    cluster.sh(
        "node2",
        &format!("rm -r {STATE}/ahead.json /run/ha-failover/ahead"),
    );
}

/// Since 0.2.2, before `up`. It gives both markers to node2, and takes them away again.
pub(crate) fn check(cluster: &Cluster, version: &str) {
    let dir = frozen(version).join("stored/faults");
    let copy = |name: &str| format!("cp '{}' {STATE}", dir.join(name).display());

    // A failed disk must not count as current in manual mode either.
    let script = format!(
        "set -e; cp -r {STATE} /run/state; {}; {INSTALLED}/failover-agent forget --etcd-is-gone r0 >&2
        cat {STATE}/ledger.json; rm -r {STATE}/*; cp -r /run/state/. {STATE}",
        copy("disk-failed")
    );
    let ledger: serde_json::Value = cluster.sh("node2", &script).parse().unwrap();
    assert!(ledger["outdated"].is_string(), "{ledger:#}");

    cluster.sh("node2", &copy("damaged"));
    cluster.run_on_both("failover up r0");
    let status = query(cluster, "node2", "status r0 --here");
    let facts = &status["resources"][0]["facts"];
    if is_since(version, "0.2.3") {
        let verdict = read_json(dir.join("damaged"));
        assert_eq!(facts["damaged"], verdict["since"]);
        assert_no_breaks(
            version,
            &lost("verdict", &verdict, &facts["damage_verdict"]),
        );
    } else {
        assert_eq!(facts["damaged"], read(dir.join("damaged")));
    }
    let resync = cluster.output("node2", "drbd-helper before-resync-source r0");
    assert_eq!(resync.status.code(), Some(1), "{resync:?}");
    let remove = format!("rm -r {STATE}/damaged /run/ha-failover/damaged");
    cluster.sh("node2", &remove);
}
