//! A move of a container that was interrupted after its original was retired, as stored since 0.2.3.
//!
//! The cluster has one store, so the container moves between two lxcpaths in it, by the requests that
//! `failover move-container` sends to `backup admin`. Both halves of the move are on the stored disks.

use serde_json::{Value, json};

use crate::administered::query;
use crate::backups::backup_admin;
use crate::cluster::{Cluster, INSTALLED, LXCPATH};

const FROM: &str = "/srv/store1/leaving";
const TO: &str = "/srv/store1/arriving";

fn request(step: Value) -> Value {
    let store =
        |name, lxcpath| json!({"resource": name, "mount": "/srv/store1", "lxcpath": lxcpath});
    let what = json!({"container": "moved", "from": store("r1", FROM), "to": store("r2", TO)});
    json!({"move": [what, step]})
}

fn perform(cluster: &Cluster, step: Value) -> Value {
    backup_admin(cluster, &request(step))
}

fn transfer(cluster: &Cluster, scope: &str) {
    let (send, receive) = (
        request(json!({"send": [scope, []]})),
        request(json!("receive")),
    );
    let script = format!(
        "set -e; echo '{receive}' >/run/transfer; echo '{send}' | {INSTALLED}/backup admin >>/run/transfer
        {INSTALLED}/backup admin </run/transfer"
    );
    cluster.sh("node1", &script);
}

pub(crate) fn record(cluster: &Cluster) {
    cluster.sh("node1", &format!("mkdir {FROM} {TO}"));
    cluster.run(
        "node1",
        &format!("backup restore app --from /run/backups --lxcpath {FROM} --name moved"),
    );
    perform(cluster, json!({"begin": true}));
    transfer(cluster, "container");
    perform(cluster, json!("retire"));
}

/// `status` must name the move, and its remaining steps must leave the container whole at its destination.
pub(crate) fn check(cluster: &Cluster) {
    let pool = format!("{LXCPATH}/.moving-out.moved");
    let script = format!("mkdir {pool}; cp {FROM}/.moving-out.moved/move.json {pool}");
    cluster.sh("node1", &script);
    let status = query(cluster, "node1", "status r0 --here");
    testkit::assert_names(status, &["the move of container moved to r2"]);
    cluster.sh("node1", &format!("rm -r {pool}"));

    assert_eq!(
        perform(cluster, json!("inspect-source"))["progress"],
        json!({"stage": "retired", "to": "r2", "should_run": true, "marks_its_stop": false})
    );
    perform(cluster, json!("place"));
    transfer(cluster, "history");
    for step in ["mark-delivered", "clean-destination", "clean-source"] {
        perform(cluster, json!(step));
    }
    let script =
        format!("cd {TO}; ls -A; cat moved/rootfs/data; grep lxc.rootfs.path moved/config");
    assert_eq!(
        cluster.sh("node1", &script),
        format!("moved\nsecond\nlxc.rootfs.path = btrfs:{TO}/moved/rootfs\n")
    );
}
