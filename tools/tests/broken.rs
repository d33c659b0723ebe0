//! Files that break while a node serves, and settings that are impossible on every node.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use serde_json::Value;
use testkit::{Cluster, DRBD_CONF, PLACEMENT};

fn put(cluster: &Cluster, path: &str, text: &str) {
    let node1 = cluster.node("node1");
    node1.write_file(path, text, 0o600).unwrap();
}

/// node1 serves and reports it, together with the problem.
fn serves_beside(cluster: &Cluster, wrong: &str) {
    let status = cluster.status("node1");
    assert_eq!(
        (&status["serving"], &status["exit"]),
        (&true.into(), &10.into()),
        "{status:#}"
    );
    let told = status["degraded"].to_string();
    assert!(told.contains(wrong), "{wrong}: {told}");
}

fn is_down(cluster: &Cluster) {
    let facts = cluster.status("node1")["facts"].take();
    assert!(facts["mount"]["store"].is_null(), "{facts:#}");
    assert_ne!(facts["drbd"]["role"], "Primary", "{facts:#}");
    assert_eq!(cluster.serving(), [""; 0]);
}

/// Errors in files do not prevent reading the state or stopping. The device has a name that does not exist in `/dev` of
/// node1, and that refers to another device on node2: the kernel's own name is used.
#[test]
fn a_file_that_is_broken_while_a_node_serves() {
    const CONF: &str = "/etc/drbd.conf";
    const LEDGER: &str = "/var/lib/stores/r0/ledger.json";
    let conf = DRBD_CONF.replace("device /dev/drbd0;", "device /dev/drbd_web minor 5;");
    let own = "version = 1\nlocal.state_dir = \"/var/lib/stores\"";
    let placement = PLACEMENT.replace("version = 1", own);
    let Some(cluster) = Cluster::boot_with("failover-broken", &conf, &placement) else {
        return;
    };
    let elsewhere = ["/bin/busybox", "ln", "-s", "null", "/dev/drbd_web"];
    cluster.node("node2").run_ok(elsewhere).unwrap();
    cluster.serve();
    let mounted = cluster.status("node1")["facts"]["mount"]["store"]["source"].take();
    assert_eq!(mounted, "/dev/drbd5");

    // A missing semicolon: the handover still works.
    put(&cluster, CONF, &conf.replace("protocol C;", "protocol C"));
    serves_beside(&cluster, "/etc/drbd.conf:");
    let refused = cluster.failover("node1", &["start", "r0"]);
    assert_eq!(refused.codes(), ["drbd-conf-unusable"], "{refused:#?}");
    let (source, target) = cluster.hand_over("node1", "node2");
    let warned = source.ok("release").warnings();
    assert!(warned.contains(&"drbd-conf-unusable".into()), "{warned:?}");
    target.ok("handover");
    cluster.assert_serves("node2");
    put(&cluster, CONF, &conf);
    cluster.switch_over("node2", "node1");

    // The resource was removed from it. Without the peer the undo restores the service.
    put(&cluster, CONF, "global { usage-count no; }\n");
    serves_beside(&cluster, "r0");
    let back = cluster.failover("node1", &["release", "r0", "--alone"]);
    assert_eq!(back.status, Some(4), "{back:#?}");
    serves_beside(&cluster, "r0");
    cluster.failover("node1", &["stop", "r0"]).ok("stop");
    is_down(&cluster);
    // A refused setting only prevents starting.
    let start = || cluster.failover("node1", &["start", "r0"]);
    put(&cluster, CONF, &conf);
    start().ok("start");
    put(
        &cluster,
        CONF,
        &conf.replace("net {", "net { allow-two-primaries yes;"),
    );
    assert_eq!(start().codes(), ["drbd-conf-promotes"]);
    cluster.failover("node1", &["stop", "r0"]).ok("stop");
    put(&cluster, CONF, &conf);
    start().ok("start again");
    // Another minor than that of the running device: the store is still found.
    put(&cluster, CONF, &conf.replace("minor 5", "minor 7"));
    let mounted = cluster.status("node1")["facts"]["mount"]["store"]["source"].take();
    assert_eq!(mounted, "/dev/drbd5");
    cluster.failover("node1", &["stop", "r0"]).ok("stop");
    is_down(&cluster);
    put(&cluster, CONF, &conf);
    start().ok("start by the old minor");

    // The placement: the last used version is used.
    let path = "/etc/ha-failover/placement.toml";
    let slip = placement.replace("owner = ", "owner ");
    let others = placement.replace("name = \"r0\"", "name = \"r7\"");
    for broken in [Some(slip), Some(others), None] {
        match broken {
            Some(broken) => put(&cluster, path, &broken),
            None => {
                let remove = ["/bin/busybox", "rm", path];
                cluster.node("node1").run_ok(remove).unwrap();
            }
        }
        let status = cluster.failover("node1", &["status", "r0"]);
        assert_eq!(status.status, Some(10), "{status:#?}");
        let entry = &status.events[0]["resources"][0];
        assert_eq!(entry["serving"], Value::from(true), "{entry:#}");
        let look = cluster.failover("node1", &["snapshots", "r0"]);
        look.ok("snapshots");
        let stop = cluster.failover("node1", &["stop", "r0"]).ok("stop");
        assert!(
            stop.warnings().contains(&"cannot-be-read".into()),
            "{stop:#?}"
        );
        put(&cluster, path, &placement);
        is_down(&cluster);
        start().ok("start");
    }

    // This node's ledger.
    let ledger = cluster.node("node1").read_file(LEDGER).unwrap();
    put(&cluster, LEDGER, "{\"version\": 1, \"ep");
    serves_beside(&cluster, LEDGER);
    assert_eq!(start().codes(), ["cannot-be-read"]);
    cluster.failover("node1", &["shutdown"]).ok("shutdown");
    let text = cluster.node("node1").read_file(LEDGER).unwrap();
    assert_eq!(text, b"{\"version\": 1, \"ep", "it is as it was");
    assert_eq!(cluster.serving(), [""; 0]);
    let up = cluster.failover("node1", &["up", "r0"]);
    assert_eq!(up.codes(), ["cannot-be-read"], "{up:#?}");
    // Moved away, as suggested: the epoch is known from the store's record.
    let node1 = cluster.node("node1");
    node1
        .run_ok(["/bin/busybox", "mv", LEDGER, "/run/damaged"])
        .unwrap();
    cluster.failover("node1", &["up", "r0"]).ok("up");
    // `up` succeeds without the peer, and DRBD may connect later than it waits.
    cluster.await_connected("node1", "r0");
    start().ok("start without a ledger");
    cluster.assert_serves("node1");
    let epoch = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap()["epoch"].as_u64();
    let now = node1.read_file(LEDGER).unwrap();
    assert!(epoch(&now) >= epoch(&ledger), "epochs only grow");

    // The record in the store: the next claim replaces it.
    let owner = "/srv/store1/.ha-failover/owner.json";
    put(&cluster, owner, "damaged");
    serves_beside(&cluster, "owner.json");
    cluster.switch_over("node1", "node2");
    cluster.assert_serves("node2");
    let node2 = cluster.node("node2");
    let record = node2.read_file(owner).unwrap();
    assert!(epoch(&record) > epoch(&now));
    let aside = node2.read_file(format!("{owner}.damaged")).unwrap();
    assert_eq!(aside, b"damaged");
}

/// An address that this host does not have is refused by name; if addresses are not checked, it is reported that DRBD
/// stopped trying to connect.
#[test]
fn an_address_that_is_not_here() {
    let conf = DRBD_CONF.replace("10.0.254.1:", "10.0.254.9:");
    let placement = PLACEMENT.replace("\"10.0.254.1\"", "\"10.0.254.9\"");
    let Some(cluster) = Cluster::boot_with("failover-address", &conf, &placement) else {
        return;
    };
    let prepare = cluster.failover("node1", &["prepare", "r0"]);
    assert_eq!(prepare.codes(), ["address-not-here"], "{prepare:#?}");
    assert!(cluster.status("node1")["facts"]["drbd"].is_null());
    let any = conf.replace(
        "usage-count no;",
        "usage-count no; disable-ip-verification;",
    );
    put(&cluster, "/etc/drbd.conf", &any);
    for verb in ["prepare", "up"] {
        let run = cluster.failover("node1", &[verb, "r0"]);
        // DRBD 8.4 stops trying at once, 9 continues.
        let link = testkit::peer(&cluster.status("node1")["facts"])["link"].clone();
        let expected = if link.is_null() || link == "StandAlone" {
            (Some(1), "10.0.254.9")
        } else {
            (Some(0), "node2")
        };
        let said = format!("{:?}", run.events);
        assert_eq!(run.status, expected.0, "{verb}: {said}");
        assert!(said.contains(expected.1), "{verb}: {said}");
    }
}

/// Problems of a disk or a setting are reported before anything is written.
#[test]
fn a_disk_that_is_held_and_a_setting_of_another_release() {
    let Some(cluster) = Cluster::boot_with("failover-held", DRBD_CONF, PLACEMENT) else {
        return;
    };
    let node1 = cluster.node("node1");
    let sh = |script: &str| {
        let output = node1.run_ok(["/bin/sh", "-c", script]).unwrap();
        output.stdout_text().to_string()
    };
    let prepare = || cluster.failover("node1", &["prepare", "r0"]);
    let blank = || {
        let disks = cluster.status("node1")["facts"]["disks"]["0"].to_string();
        assert!(disks.contains("blank"), "{disks}");
    };
    // Each release has settings that the other one does not know.
    let old = sh("/bin/busybox modinfo drbd | /bin/busybox grep ^version:").contains(" 8.");
    let wrong = if old {
        DRBD_CONF.replace("protocol C;", "protocol C; options { quorum majority; }")
    } else {
        DRBD_CONF.replace("net {", "net { unplug-watermark 16;")
    };
    put(&cluster, "/etc/drbd.conf", &wrong);
    let refused = prepare();
    assert_eq!(refused.codes(), ["not-of-release"], "{refused:#?}");
    blank();
    put(&cluster, "/etc/drbd.conf", DRBD_CONF);

    node1.load_module::<&str>("dm_mod", []).unwrap();
    let dmsetup = "/sbin/dmsetup --noudevsync --noudevrules";
    sh(&format!(
        "{dmsetup} create hold --table '0 100000 linear /dev/ubda 0'"
    ));
    let refused = prepare();
    assert_eq!(refused.codes(), ["disk-unusable"], "{refused:#?}");
    let said = format!("{:?}", refused.events);
    assert!(said.contains("hold"), "{said}");
    sh(&format!("{dmsetup} remove hold"));
    blank();
    prepare().ok("prepare");

    // DRBD refuses a peer with another secret: the settings that may differ are named.
    let other = DRBD_CONF.replace("shared-secret \"lab\"", "shared-secret \"other\"");
    assert_ne!(other, DRBD_CONF);
    let node2 = cluster.node("node2");
    node2.write_file("/etc/drbd.conf", other, 0o600).unwrap();
    let given_up = cluster.failover("node2", &["prepare", "r0"]);
    let said = format!("{:?}", given_up.events);
    assert_eq!(given_up.status, Some(1), "{said}");
    assert!(said.contains("shared-secret"), "{said}");
}

/// A first initialization that was started on the wrong node: it is removed completely, and started again on the other
/// one.
#[test]
fn metadata_is_wiped_for_another_day_zero() {
    let Some(cluster) = Cluster::boot_with("failover-wipe", DRBD_CONF, PLACEMENT) else {
        return;
    };
    cluster.on_all(&["prepare", "r0"]);
    cluster.await_connected("node1", "r0");
    // Without the resource this node does not know what is written on the disk.
    let word = "/run/ha-failover/current/r0";
    let node2 = cluster.node("node2");
    node2.write_file(word, "then", 0o600).unwrap();
    let ended = || cluster.status("node2")["facts"]["resync_ended"].take();
    assert_eq!(ended(), "then");
    cluster.failover("node2", &["down", "r0"]).ok("down");
    assert!(ended().is_null(), "{}", ended());
    // A disk that was never used needs no statement.
    cluster
        .failover("node2", &["wipe-metadata", "r0"])
        .ok("wipe what was never used");
    let disks = || cluster.status("node2")["facts"]["disks"]["0"].to_string();
    assert!(disks().contains("blank"), "{}", disks());
    cluster.failover("node2", &["prepare", "r0"]).ok("prepare");
    cluster.await_connected("node2", "r0");
    let die = ["--die-at", "after:initialize-from-here", "initialize", "r0"];
    let died = cluster.failover("node2", &die);
    assert_ne!(died.status, Some(0), "{died:#?}");
    cluster.await_connected("node2", "r0");
    let refused = cluster.failover("node1", &["initialize", "r0"]);
    assert_eq!(refused.codes(), ["not-day-zero"], "{refused:#?}");
    let says = format!("{:?}", refused.events);
    assert!(says.contains("failover wipe-metadata r0"), "{says}");
    let refused = cluster.failover("node2", &["wipe-metadata", "r0", "--erase", "the test: no"]);
    assert_eq!(refused.codes(), ["serving"], "{refused:#?}");
    cluster.failover("node2", &["stop", "r0"]).ok("stop");
    for node in ["node1", "node2"] {
        cluster.failover(node, &["down", "r0"]).ok("down");
        let refused = cluster.failover(node, &["wipe-metadata", "r0"]);
        assert_eq!(refused.codes()[0], "disk-not-blank", "{refused:#?}");
        let word = "the test: begun on the wrong node";
        let wipe = ["wipe-metadata", "r0", "--erase", word];
        cluster.failover(node, &wipe).ok("wipe");
        let facts = cluster.status(node)["facts"].take();
        assert_eq!(facts["ledger"]["epoch"], 0, "{:#}", facts["ledger"]);
    }
    // A first initialization with a failed step can be run again, too.
    cluster.on_all(&["prepare", "r0"]);
    cluster.await_connected("node1", "r0");
    let node1 = cluster.node("node1");
    let mkfs = "/usr/sbin/mkfs.btrfs";
    let no_program = ["/bin/busybox", "mount", "--bind", "/bin/busybox", mkfs];
    node1.run_ok(no_program).unwrap();
    let failed = cluster.failover("node1", &["initialize", "r0"]);
    assert_eq!(failed.end()["step"], "make-filesystem", "{failed:#?}");
    node1.run_ok(["/bin/busybox", "umount", mkfs]).unwrap();
    cluster.serve();
    cluster.assert_serves("node1");
}
