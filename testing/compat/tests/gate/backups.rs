//! What backups have gained in 0.2.3: mounted data, the cluster's configuration, and the identities of stores and snapshots.

use serde_json::{Value, json};

use crate::administered::{query, stored};
use crate::build::{assert_no_breaks, frozen, read};
use crate::cluster::{Cluster, INSTALLED, LXCPATH};
use crate::enabled::TARGET;
use crate::stored::lost;

/// The directory of a container whose root file system has a received UUID, with its snapshots and their stream files.
/// It is not the store's lxcpath, so no other check meets that container.
const RECEIVED: &str = "/srv/store1/received";

/// Sends one request to `backup admin` on node1, and returns the reply.
pub(crate) fn backup_admin(cluster: &Cluster, request: &Value) -> Value {
    let script = format!("echo '{request}' | {INSTALLED}/backup admin");
    cluster.sh("node1", &script).parse().unwrap()
}

/// Lets `idle` mount a directory of the store that is outside its own.
pub(crate) fn add_mounted_data(cluster: &Cluster) {
    let script = format!(
        "mkdir /srv/store1/uploads; echo mounted >/srv/store1/uploads/file
        echo 'lxc.mount.entry = /srv/store1/uploads uploads none bind,create=dir' >>{LXCPATH}/idle/config"
    );
    cluster.shell("node1", &script);
}

/// A copy of `idle` must mount a copy of that data from its own directory.
pub(crate) fn assert_mounted_data(cluster: &Cluster, container: &str) {
    let home = format!("{LXCPATH}/{container}");
    let script = format!(
        "source=$(awk '$4 == \"uploads\" {{ print $3 }}' {home}/config); echo $source; cat $source/file"
    );
    assert_eq!(
        cluster.shell("node1", &script),
        format!("{home}/elsewhere/srv/store1/uploads\nmounted\n")
    );
}

/// Writes `content` into the received container, and backs it up. Returns the report of the send.
fn back_up_received_container(cluster: &Cluster, content: &str) -> Value {
    let script = format!("echo {content} >{RECEIVED}/lxc/web/rootfs/{content}");
    cluster.sh("node1", &script);
    cluster.run(
        "node1",
        &format!("backup snapshot --lxcpath {RECEIVED}/lxc --into {RECEIVED}/snapshots"),
    );
    let send = format!(
        "backup --json send --from {RECEIVED}/snapshots --to {RECEIVED}/streams --files --full-every never"
    );
    cluster.run("node1", &send).parse().unwrap()
}

/// Leaves a chain of three stream files, whose snapshots would all have inherited the same received UUID.
///
/// The ioctl makes the subvolume writable as btrfs-progs before 5.14.2 does, which keeps that UUID.
pub(crate) fn record_received_container(cluster: &Cluster) {
    let script = format!(
        "mkdir -p {RECEIVED}/lxc/web; cd {RECEIVED}
        btrfs subvolume create rootfs; btrfs property set rootfs ro true
        btrfs send rootfs | btrfs receive lxc/web; btrfs subvolume delete rootfs
        cd lxc/web; perl -e 'open F, \"<\", \"rootfs\"; ioctl(F, 0x4008941a, $flags = pack \"Q\", 0) or die'
        btrfs subvolume show rootfs | grep -E 'Received UUID:\\s+[0-9a-f]'
        echo \"lxc.rootfs.path = btrfs:$PWD/rootfs\" >config"
    );
    cluster.shell("node1", &script);
    for content in ["first", "second", "third"] {
        back_up_received_container(cluster, content);
        // Snapshots are named by the second.
        cluster.sh("node1", "sleep 1");
    }
}

/// The chain must continue incrementally, restore whole, and be refused once a file in its middle is missing.
pub(crate) fn check_received_container(cluster: &Cluster) {
    let sent = back_up_received_container(cluster, "fourth");
    assert!(sent[0]["parent"].is_string(), "{sent:#}");
    let restore =
        format!("backup restore web --from {RECEIVED}/streams --lxcpath {RECEIVED}/lxc --name");
    cluster.run("node1", &format!("{restore} whole"));
    let script = format!(
        "cd {RECEIVED}; cat lxc/whole/rootfs/*; set -- streams/web/*.stream; rm ${{2%.stream}}.*"
    );
    assert_eq!(
        cluster.sh("node1", &script),
        "first\nfourth\nsecond\nthird\n"
    );
    cluster.run_expecting("node1", &format!("{restore} gap"), &[1]);
}

/// With node1 active, before any job has run.
pub(crate) fn check_records(cluster: &Cluster, version: &str) {
    let target = format!("{TARGET}/r0");
    let selection =
        json!({"place": {"directory": [target, []]}, "containers": ["idle"], "snapshot": null});
    let described = backup_admin(cluster, &json!({"describe": selection}));
    let snapshot = described[0]["snapshot"].as_str().unwrap();
    let config = read(frozen(version).join(format!("stored/target/r0/idle/{snapshot}.config")));
    let last_line = config.lines().last().unwrap();
    let manifest: Value = last_line[last_line.find('{').unwrap()..].parse().unwrap();
    let record: Value = manifest["annotation"].as_str().unwrap().parse().unwrap();
    assert!(
        record["entry"].is_string() && record["is_stopped"] == true,
        "{record:#}"
    );
    assert_no_breaks(version, &lost("cluster", &record, &described[0]["record"]));

    let listed = cluster.run("node1", &format!("backup --json list {target}"));
    let fsid = &stored(version, "store/.ha-failover/owner.json")["fsid"];
    testkit::assert_names(listed, &[&format!("\"stores\":[{fsid}]")]);

    // Without the record of what the target holds, each state would be `unknown`.
    let status = query(cluster, "node1", "status r0 --here");
    let backups = &status["resources"][0]["facts"]["container_backups"];
    assert_eq!(backups[0]["state"], "current", "{backups:#}");
}
