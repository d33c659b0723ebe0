//! The files that a drill, a damaged replica and a failed disk leave in the state directory since 0.2.2.
//!
//! Each event spoils the cluster, so it happens to a copy of the stored one, of which only these files are kept.

use std::path::Path;

use testkit::{DEADLINE, PLACEMENT_FILE};

use crate::administered::query;
use crate::build::{Build, frozen, read};
use crate::cluster::{Cluster, INSTALLED, require_node};
use crate::freeze::{self, save};

const STATE: &str = "/var/lib/ha-failover/r0";

fn keep(cluster: &Cluster, node: &str, name: &str, dir: &Path) {
    let file = format!("{STATE}/{name}");
    cluster.eventually(node, &format!("test -e {file}"));
    save(
        &dir.join(name),
        &cluster.node(node).read_file(file).unwrap(),
    );
}

pub(crate) fn record_drill(build: &Build, version: &str, dir: &Path) {
    let cluster = freeze::resume(build, version);
    // A drill needs a healthy status, and one of the jobs has failed.
    cluster.sh("node1", "rm -r /srv/store1/.ha-failover/backups");
    cluster.run("node1", "failover drill r0 --with-power-off");
    keep(&cluster, "node1", "drill.json", dir);
}

pub(crate) fn record_faults(build: &Build, version: &str, dir: &Path) {
    let cluster = freeze::resume(build, version);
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

#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_force_detaches_the_disk() {
    require_node();
    let cluster = ha_failover::Cluster::load(PLACEMENT_FILE).unwrap();
    let node = cluster.node("r0").unwrap();
    node.detach_by_force(DEADLINE).unwrap();
}

/// Before `up`. It gives both markers to node2, and takes them away again.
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
    let since = &status["resources"][0]["facts"]["damaged"];
    assert_eq!(*since, read(dir.join("damaged")));
    let resync = cluster.output("node2", "drbd-helper before-resync-source r0");
    assert_eq!(resync.status.code(), Some(1), "{resync:?}");
    let remove = format!("rm -r {STATE}/damaged /run/ha-failover/damaged");
    cluster.sh("node2", &remove);
}
