//! Larger disks: a partition and a device are enlarged under a running container, and disks are enlarged while their
//! node is off.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use serde_json::Value;
use testkit::{Cluster, PLACEMENT, WRITER, conf_with};

/// r0 on a partition that does not fill its disk, r1 on a device whose size can be changed.
const CONF: &str = r#"
global { usage-count no; }
resource r0 {
    protocol C;
    net { cram-hmac-alg sha1; shared-secret "lab"; }
    disk { c-plan-ahead 0; resync-rate 200M; }
    on node1 { device /dev/drbd0; disk /dev/ubda1; address 10.0.254.1:7788; meta-disk internal; }
    on node2 { device /dev/drbd0; disk /dev/ubda1; address 10.0.254.2:7788; meta-disk internal; }
}
resource r1 {
    protocol C;
    net { cram-hmac-alg sha1; shared-secret "lab"; }
    disk { c-plan-ahead 0; resync-rate 200M; }
    on node1 { device /dev/drbd1; disk /dev/dm-0; address 10.0.254.1:7789; meta-disk internal; }
    on node2 { device /dev/drbd1; disk /dev/dm-0; address 10.0.254.2:7789; meta-disk internal; }
}
"#;

const SECOND: &str = r#"
[[resource]]
name = "r1"
mount = "/srv/store2"
lxcpath = "/srv/store2/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
deadlines = { drbd = "6s" }
"#;

const MIB: u64 = 1 << 20;

/// A device of r1 with this size in MiB, created or changed while in use.
fn device(cluster: &Cluster, node: &str, mib: u64) {
    let script = format!(
        "set -e; table=\"0 {} linear /dev/ubdb 0\"; d='/sbin/dmsetup --noudevsync --noudevrules'\n\
         if [ -e /dev/dm-0 ]; then $d suspend elastic; $d reload elastic --table \"$table\"; $d resume elastic\n\
         else $d create elastic --table \"$table\"; fi\n",
        mib * 2048
    );
    let node = cluster.node(node);
    node.write_file("/run/device", script, 0o755).unwrap();
    node.run_ok(["/bin/busybox", "sh", "-e", "/run/device"])
        .unwrap();
}

/// A device's size according to the kernel, in MiB.
fn kernel_size(cluster: &Cluster, node: &str, device: &str) -> u64 {
    let path = format!("/sys/class/block/{device}/size");
    let text = cluster.node(node).read_file(path).unwrap();
    let sectors: u64 = String::from_utf8(text).unwrap().trim().parse().unwrap();
    sectors / 2048
}

/// A store's size according to `statfs`, in MiB.
fn statfs(cluster: &Cluster, node: &str, mount: &str) -> u64 {
    let command = ["/bin/busybox", "stat", "-f", "-c", "%b %S", mount];
    let text = cluster.node(node).run_ok(command).unwrap().stdout_text();
    let mut words = text.split_whitespace().map(|w| w.parse::<u64>().unwrap());
    words.next().unwrap() * words.next().unwrap() / MIB
}

fn backing(cluster: &Cluster, node: &str, resource: &str) -> Value {
    let status = cluster
        .failover(node, &["status", resource])
        .resource_status("status");
    status["facts"]["backing"]["0"].clone()
}

fn init_pid(cluster: &Cluster) -> Value {
    cluster.status("node1")["facts"]["containers"]["app"]["init_pid"].clone()
}

fn boot(name: &str) -> Option<Cluster> {
    let placement = format!(
        "{}{SECOND}",
        PLACEMENT.replace("demote = \"5s\"", "demote = \"5s\"\ndrbd = \"6s\"")
    );
    let cluster = Cluster::builder(name, CONF, &placement)
        .disks(&["384M", "384M"].map(uml_lab::Disk::new))
        .boot()?;
    for name in ["node1", "node2"] {
        let node = cluster.node(name);
        node.load_module::<&str>("dm_mod", []).unwrap();
        device(&cluster, name, 160);
        node.write_file(
            "/run/table",
            "label: dos\nstart=2048, size=327680, type=83\n",
            0o644,
        )
        .unwrap();
        node.run_ok([
            "/bin/busybox",
            "sh",
            "-c",
            "/sbin/sfdisk -q /dev/ubda < /run/table",
        ])
        .unwrap();
    }
    Some(cluster)
}

/// r1 without containers, served by node1.
fn serve_second(cluster: &Cluster) {
    cluster.on_all(&["prepare", "r1"]);
    cluster.await_connected("node1", "r1");
    let refused = cluster.failover("node1", &["grow", "r1"]);
    assert!(
        refused.codes().contains(&"not-primary".to_owned()),
        "{refused:#?}"
    );
    cluster
        .failover("node1", &["initialize", "r1", "--wait-sync"])
        .ok("initialize r1");
}

// Fault 60
#[test]
fn store_grows_under_a_running_container_without_losing_writes() {
    let Some(cluster) = boot("failover-grow") else {
        return;
    };
    cluster
        .node("node1")
        .write_file("/run/rootfs/rc", WRITER, 0o644)
        .unwrap();
    cluster.serve();
    serve_second(&cluster);
    let pid = init_pid(&cluster);
    let before = cluster.acknowledged("node1");

    // The partition can be enlarged; the device of r1 has not changed.
    for node in ["node1", "node2"] {
        let refused = cluster.failover(node, &["grow", "r1"]);
        assert_eq!(refused.codes(), ["nothing-to-grow"], "{refused:#?}");
    }
    let theirs = backing(&cluster, "node2", "r0")["offers"].to_string();
    let refused = cluster.failover("node1", &["grow", "r0", "--peer-offers", &theirs]);
    assert_eq!(refused.codes(), ["peer-disk-smaller"], "{refused:#?}");
    let table = |node: &str| {
        let dump = ["/sbin/sfdisk", "--dump", "/dev/ubda"];
        cluster.node(node).run_ok(dump).unwrap().stdout_text()
    };
    assert!(
        table("node1").contains("size=      327680"),
        "nothing was changed"
    );

    // Only on this node: DRBD and the service do not change.
    let alone = cluster.failover("node1", &["grow", "r0"]);
    assert_eq!(
        (alone.status, alone.steps()),
        (
            Some(1),
            vec!["grow-partition".to_owned(), "grow-device".to_owned()]
        ),
        "{alone:#?}"
    );
    testkit::assert_names(&alone.end()["message"], &["node2"]);
    assert!(
        table("node1").contains("size=      784384"),
        "{}",
        table("node1")
    );
    assert_eq!(kernel_size(&cluster, "node1", "ubda1"), 383);
    assert_eq!(kernel_size(&cluster, "node1", "drbd0"), 159);

    // The other node prepares its disk, however often it is killed meanwhile.
    for at in ["before:grow-partition", "in:grow-partition:grown"] {
        let killed = cluster.failover("node2", &["grow", "r0", "--die-at", at]);
        assert_eq!(killed.status, None, "{at}: {killed:#?}");
        cluster.assert_dead("node2", at);
    }
    let ready = cluster.failover("node2", &["grow", "r0"]).ok("grow, node2");
    assert!(ready.steps().is_empty(), "{ready:#?}");
    assert_eq!(kernel_size(&cluster, "node2", "ubda1"), 383);

    // Killed between DRBD and Btrfs, while the new part is synced.
    let theirs = backing(&cluster, "node2", "r0")["offers"].to_string();
    let grow = ["grow", "r0", "--peer-offers", &theirs];
    let killed = cluster.failover(
        "node1",
        &[&grow[..], &["--die-at", "after:grow-device"]].concat(),
    );
    assert_eq!(killed.status, None, "{killed:#?}");
    cluster.assert_dead("node1", "after:grow-device");
    let rest = cluster
        .failover("node1", &["grow", "r0", "--wait-sync"])
        .ok("the rest")
        .show("grow r0");
    assert_eq!(rest.steps(), ["grow-store", "await-sync", "record-seen"]);
    cluster
        .failover("node2", &["wait-sync", "r0"])
        .ok("wait-sync");
    for node in ["node1", "node2"] {
        assert_eq!(kernel_size(&cluster, node, "drbd0"), 382, "{node}");
        let noted = backing(&cluster, node, "r0");
        assert_eq!(
            (&noted["noted"], &noted["size"]),
            (&(383 * MIB).into(), &(383 * MIB).into()),
            "{node}"
        );
    }
    assert_eq!(statfs(&cluster, "node1", "/srv/store1"), 382);
    cluster.assert_clean("grown");
    assert_eq!(init_pid(&cluster), pid, "the container was not touched");
    cluster.assert_kept("node1", before);
    let refused = cluster.failover("node1", &["grow", "r0"]);
    assert_eq!(refused.codes(), ["nothing-to-grow"], "{refused:#?}");

    // A device that is enlarged while attached. Without the peer nothing is done.
    for node in ["node1", "node2"] {
        device(&cluster, node, 288);
    }
    cluster.failover("node2", &["down", "r1"]).ok("down");
    let refused = cluster.failover("node1", &["grow", "r1"]);
    assert!(
        refused.codes().contains(&"not-connected".to_owned()),
        "{refused:#?}"
    );
    // It was enlarged while it was not attached there.
    let up = cluster.failover("node2", &["up", "r1"]).ok("up");
    eprintln!("up over a grown device: {:?}", up.steps());
    cluster.await_connected("node2", "r1");
    cluster.on_all(&["wait-sync", "r1"]);
    cluster
        .failover("node1", &["grow", "r1"])
        .ok("grow r1")
        .show("grow r1");
    for node in ["node1", "node2"] {
        assert_eq!(kernel_size(&cluster, node, "drbd1"), 287, "{node}");
    }
    assert_eq!(statfs(&cluster, "node1", "/srv/store2"), 287);

    // More than the old device could hold; read from the other node's disk, and correct.
    let dd = "/bin/busybox dd if=/dev/urandom of=/srv/store1/fill bs=1M count=240 && /bin/busybox sync && /bin/busybox md5sum /srv/store1/fill";
    let sum = cluster
        .node("node1")
        .run_ok(["/bin/busybox", "sh", "-c", dd])
        .unwrap()
        .stdout_text();
    cluster.switch_over("node1", "node2");
    let again = ["/bin/busybox", "md5sum", "/srv/store1/fill"];
    assert_eq!(
        cluster.node("node2").run_ok(again).unwrap().stdout_text(),
        sum
    );
    let scrub = ["/bin/btrfs", "scrub", "start", "-B", "/srv/store1"];
    let scrubbed = cluster.node("node2").run_ok(scrub).unwrap().stdout_text();
    assert!(scrubbed.contains("no errors found"), "{scrubbed}");
    cluster.assert_kept("node2", before);
    assert_eq!(statfs(&cluster, "node2", "/srv/store1"), 382);
}

/// `kill -9` before, inside and after every step: running it again reaches the new size.
#[test]
#[ignore = "deep"]
fn deep_rerun_completes_a_grow_killed_at_every_point() {
    let Some(cluster) = boot("failover-grow-crash") else {
        return;
    };
    serve_second(&cluster);
    let mut mib = 256;
    for step in ["grow-device", "grow-store", "record-seen"] {
        let inside = ha_core::model::action::points(step).iter();
        let inside = inside.map(|point| format!("in:{step}:{point}"));
        let before = [format!("before:{step}")].into_iter();
        for at in before.chain(inside).chain([format!("after:{step}")]) {
            mib += 16;
            for node in ["node1", "node2"] {
                device(&cluster, node, mib);
            }
            let killed = cluster.failover("node1", &["grow", "r1", "--die-at", &at]);
            assert_eq!(killed.status, None, "{at}: {killed:#?}");
            cluster.assert_dead("node1", &at);
            let again = cluster.failover("node1", &["grow", "r1"]);
            eprintln!("{at}: the rerun did {:?}", again.steps());
            assert!(
                again.status == Some(0)
                    || (at == "after:record-seen" && again.codes() == ["nothing-to-grow"]),
                "{at}: {again:#?}"
            );
            cluster.on_all(&["wait-sync", "r1"]);
            for node in ["node1", "node2"] {
                assert_eq!(
                    kernel_size(&cluster, node, "drbd1"),
                    mib - 1,
                    "{at}: {node}"
                );
                assert_eq!(
                    backing(&cluster, node, "r1")["noted"],
                    mib * MIB,
                    "{at}: {node}"
                );
            }
            assert_eq!(statfs(&cluster, "node1", "/srv/store2"), mib - 1, "{at}");
            cluster.assert_clean(&at);
        }
    }
}

/// A node returns with a larger disk: its metadata is not at the end, and is moved there.
#[test]
fn disk_enlarged_while_its_node_was_off_attaches_and_the_store_grows() {
    let conf = conf_with("");
    let Some(cluster) = Cluster::builder("failover-grow-off", &conf, PLACEMENT)
        .disks(&["160M"].map(uml_lab::Disk::new))
        .boot()
    else {
        return;
    };
    cluster.serve();
    for node in ["node2", "node1"] {
        // node1 is lost while it serves: its activity log must be applied before its metadata is moved.
        cluster.node(node).kill().unwrap();
        let disk = std::fs::OpenOptions::new()
            .write(true)
            .open(cluster.node(node).disk_path(0))
            .unwrap();
        disk.set_len(288 * MIB).unwrap();
        cluster.node(node).boot().unwrap();
        cluster.provision(node, &conf, PLACEMENT);
        assert_eq!(kernel_size(&cluster, node, "ubda"), 288, "{node}");
        for at in ["before:move-metadata", "in:move-metadata:moved"] {
            let killed = cluster.failover(node, &["up", "r0", "--die-at", at]);
            if killed.status.is_some() {
                // Only the first of the two is needed if the move was done.
                assert_eq!(at, "in:move-metadata:moved", "{node}: {killed:#?}");
            }
            cluster.assert_dead(node, at);
        }
        let up = cluster.failover(node, &["up", "r0"]).ok("up");
        eprintln!("{node}: {:?}", up.steps());
        assert!(
            !up.steps().contains(&"move-metadata".to_owned()),
            "{node}: moved once"
        );
        cluster.await_connected(node, "r0");
        cluster
            .failover("node2", &["wait-sync", "r0"])
            .ok("wait-sync");
    }
    cluster.failover("node1", &["start", "r0"]).ok("start");
    cluster.assert_serves("node1");
    assert_eq!(cluster.epochs("node1"), "node1 1\nnode1 1\n");
    cluster
        .failover("node1", &["grow", "r0", "--wait-sync"])
        .ok("grow")
        .show("grow");
    for node in ["node1", "node2"] {
        assert_eq!(kernel_size(&cluster, node, "drbd0"), 287, "{node}");
    }
    assert_eq!(statfs(&cluster, "node1", "/srv/store1"), 287);
}
