//! A replica is trusted only for what its disk and the kernel really hold.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::Duration;

use testkit::{Cluster, PLACEMENT, Run, conf_with, fenced, peer};
use uml_lab::Disk;

const BOTH: [&str; 2] = ["node1", "node2"];

#[track_caller]
fn assert_refused(run: &Run, code: &str) {
    run.assert_refused(&[code]);
}

#[track_caller]
fn assert_degraded(cluster: &Cluster, node: &str, names: &str) {
    let status = cluster.status(node);
    assert_eq!(status["exit"], 10, "{status:#}");
    assert!(status["degraded"].to_string().contains(names), "{status:#}");
}

#[track_caller]
fn assert_healthy(cluster: &Cluster, node: &str) {
    let status = cluster.status(node);
    assert_eq!(status["exit"], 0, "{status:#}");
}

#[test]
fn a_wrong_disk_under_old_metadata_is_never_up_to_date() {
    let conf = fenced().replace("meta-disk internal", "meta-disk /dev/ubdb");
    let disks = ["192M", "16M"].map(Disk::new);
    let Some(cluster) = Cluster::builder("replicas-disk", &conf, PLACEMENT)
        .disks(&disks)
        .packages(&["drbd-utils"])
        .boot()
    else {
        return;
    };
    cluster.serve();
    let dd = "/bin/busybox dd bs=1M conv=fsync";
    cluster.sh(
        "node2",
        &format!("{dd} if=/dev/ubda iflag=direct of=/run/older count=1"),
    );
    let sum = cluster.write_test_file("node1");
    cluster.failover("node2", &["down", "r0"]).ok("down");

    // This standby has never mounted the store.
    for (found, replace, commands) in [
        (
            "older-copy",
            format!("{dd} if=/run/older of=/dev/ubda"),
            &["up", "prepare"][..],
        ),
        (
            "other-filesystem",
            "mkfs.btrfs -qf /dev/ubda".into(),
            &["up", "prepare"],
        ),
        (
            "not-btrfs",
            format!("{dd} if=/dev/urandom of=/dev/ubda count=1"),
            &["up", "prepare"],
        ),
        (
            "blank",
            format!("{dd} if=/dev/zero of=/dev/ubda count=192"),
            &["up"],
        ),
    ] {
        cluster.sh("node2", &replace);
        for command in commands {
            assert_refused(
                &cluster.failover("node2", &[command, "r0"]),
                "disk-data-mismatch",
            );
        }
        let facts = &cluster.status("node2")["facts"];
        assert_eq!(facts["disk_mismatches"]["0"]["found"], found);
        assert!(facts["drbd"].is_null());
    }
    assert_eq!(
        cluster.failover("node2", &["boot"]).codes(),
        ["disk-data-mismatch"]
    );

    // drbdadm attaches it unchecked. It is not promoted even by force, which would make it the resync source.
    cluster.lab.wire("repl").cut_all();
    cluster.sh("node2", "drbdadm up r0");
    let forced = [
        "takeover",
        "r0",
        "--attest",
        "test: off",
        "--declare-data-current",
        "test: accepted",
    ];
    let forced = cluster.failover("node2", &forced);
    assert_eq!(forced.status, Some(4), "{forced:#?}");
    assert_eq!(
        cluster.sh("node2", "drbdadm dstate r0"),
        "Outdated/DUnknown\n"
    );
    cluster.failover("node2", &["down", "r0"]).ok("down");
    cluster.lab.wire("repl").heal_all();

    cluster.failover("node2", &["prepare", "r0"]).ok("prepare");
    cluster
        .failover("node2", &["wait-sync", "r0"])
        .ok("wait-sync");
    cluster.node("node1").kill().unwrap();
    cluster
        .failover("node2", &["takeover", "r0"])
        .ok("takeover");
    assert_eq!(cluster.test_file_checksum("node2"), sum);
}

#[test]
fn reload_applies_drbd_conf_and_status_shows_the_difference() {
    let (disks, weak) = (
        [Disk::new("192M")],
        conf_with("")
            .replace("protocol C", "protocol B")
            .replace(testkit::DRBD_TIMERS, ""),
    );
    let Some(cluster) = Cluster::builder("replicas-reload", &weak, PLACEMENT)
        .disks(&disks)
        .packages(&["drbd-utils"])
        .boot()
    else {
        return;
    };
    cluster.serve();
    let edited = fenced().replace("\"lab\"", "\"Swordfish\"");
    for node in BOTH {
        cluster
            .node(node)
            .write_file("/etc/drbd.conf", edited.as_str(), 0o600)
            .unwrap();
        for setting in [
            "fencing is `dont-care`",
            "protocol is `B`",
            "ping-int is `10`",
            "shared-secret",
        ] {
            assert_degraded(&cluster, node, setting);
        }
        assert!(!cluster.status(node).to_string().contains("Swordfish"));
    }
    for node in BOTH {
        assert_eq!(
            cluster
                .failover(node, &["reload", "r0"])
                .ok("reload")
                .steps(),
            ["adjust"]
        );
    }
    for node in BOTH {
        assert_eq!(cluster.sh(node, "drbdadm -d adjust r0"), "");
        assert_healthy(&cluster, node);
    }
    assert_eq!(cluster.epochs("node1").lines().count(), 1);

    // A new port would break the connection.
    cluster.sh("node1", "sed -i s/7788/7790/ /etc/drbd.conf");
    let moved = cluster.failover("node1", &["reload", "r0"]).ok("reload");
    assert!(moved.steps().is_empty() && moved.warnings().contains(&"resource-differs".into()));

    cluster.sh(
        "node2",
        "sed -i s/resource-and-stonith/dont-care/ /etc/drbd.conf",
    );
    cluster.failover("node2", &["reload", "r0"]).ok("reload");
    cluster.lab.wire("repl").cut_all();
    cluster.await_status("node1", "suspended", |f| {
        f["drbd"]["suspended_for_fencing"] == true
    });

    // A policy that is applied after the link has failed proves nothing about the time before.
    cluster.await_status("node2", "disconnected", |f| peer(f)["link"] != "Connected");
    cluster.sh(
        "node2",
        "sed -i s/dont-care/resource-and-stonith/ /etc/drbd.conf",
    );
    cluster.failover("node2", &["reload", "r0"]).ok("reload");
    assert_refused(
        &cluster.failover("node2", &["takeover", "r0"]),
        "data-may-be-stale",
    );
}

#[test]
fn a_takeover_needs_the_confirmed_end_of_the_last_resync() {
    let Some(cluster) = Cluster::boot_with("replicas-window", &fenced(), PLACEMENT) else {
        return;
    };
    cluster.serve();
    cluster.failover("node2", &["down", "r0"]).ok("down");
    cluster.write_test_file("node1");
    cluster.pause_resync_completion("node2");
    cluster.failover("node2", &["up", "r0"]).ok("up");
    cluster.cut_before_resync_completion("node2", Duration::ZERO, || {
        assert_degraded(&cluster, "node2", "not confirmed");
        cluster.lab.wire("repl").cut_all();
    });
    // The source has not heard of the end, so it acknowledges this alone.
    cluster.sh("node1", "echo alone >/srv/store1/late; sync");
    cluster.await_status("node2", "disconnected", |f| peer(f)["link"] != "Connected");
    assert_refused(
        &cluster.failover("node2", &["takeover", "r0"]),
        "data-may-be-stale",
    );

    // The next resync is confirmed without any command.
    cluster.lab.wire("repl").heal_all();
    cluster.await_status("node2", "confirmed", |f| f["resync_unconfirmed"] == false);
    for node in BOTH {
        cluster.sh(node, "while pidof drbd-helper; do sleep 0.2; done");
    }
    cluster.node("node1").kill().unwrap();
    cluster
        .failover("node2", &["takeover", "r0"])
        .ok("takeover");
    assert_eq!(cluster.sh("node2", "cat /srv/store1/late"), "alone\n");
}

#[test]
fn a_source_that_does_not_answer_by_udp_is_asked_by_ssh() {
    let placement = PLACEMENT.replace(
        "[resource.fence]",
        "nodes.node1.ssh = \"node1\"\nnodes.node2.ssh = \"node2\"\n[resource.fence]",
    );
    let disks = [Disk::new("192M")];
    let Some(cluster) = Cluster::builder("replicas-ssh", &fenced(), &placement)
        .disks(&disks)
        .packages(&testkit::SSH)
        .boot()
    else {
        return;
    };
    cluster.serve();
    cluster.failover("node2", &["down", "r0"]).ok("down");
    // Like the helper of 0.2.0, this one starts no responder.
    cluster.sh(
        "node1",
        "printf /bin/true >/sys/module/drbd/parameters/usermode_helper",
    );
    cluster.write_test_file("node1");
    cluster.failover("node2", &["up", "r0"]).ok("up");
    cluster.await_status("node2", "resynced", |f| f["resync_ended"].is_string());
    assert_degraded(&cluster, "node2", "not confirmed");
    cluster.start_ssh();
    cluster
        .failover("node2", &["wait-sync", "r0"])
        .ok("wait-sync");
    assert_eq!(
        cluster.status("node2")["facts"]["resync_unconfirmed"],
        false
    );
}

#[test]
fn what_the_placement_does_not_move_refuses_a_switchover() {
    let conf = fenced().replace(" meta-disk internal;", "").replace(
        "device /dev/drbd0; disk /dev/ubda;",
        "volume 0 { device /dev/drbd0; disk /dev/ubda; meta-disk internal; } \
             volume 1 { device /dev/drbd1; disk /dev/ubdb; meta-disk internal; }",
    );
    let Some(cluster) = Cluster::builder("replicas-volumes", &conf, PLACEMENT)
        .disks(&["192M", "128M"].map(uml_lab::Disk::new))
        .boot()
    else {
        return;
    };
    cluster.serve();
    assert_healthy(&cluster, "node1");
    let release = || cluster.failover("node1", &["release", "r0", "--alone"]);
    cluster.sh(
        "node1",
        "mkfs.btrfs -qK /dev/drbd1 && mkdir /srv/data && mount /dev/drbd1 /srv/data",
    );
    assert_degraded(&cluster, "node1", "/srv/data");
    assert_refused(&release(), "volume-not-placed");
    cluster.sh("node1", "umount /srv/data");

    let place = |text: &str| {
        let node = cluster.node("node1");
        node.write_file("/etc/ha-failover/placement.toml", text, 0o644)
            .unwrap();
    };
    place(PLACEMENT.split("[[resource.container]]").next().unwrap());
    assert_degraded(&cluster, "node1", "lxc-stop");
    assert_refused(&release(), "container-not-placed");
    place(PLACEMENT);
    assert_eq!(cluster.epochs("node1").lines().count(), 1);

    // A hook mounts the volume after the plan was made: the demotion fails there, and is rolled back for both.
    let config = "/srv/store1/containers/app/config";
    let hook = "#!/bin/sh\nrm /run/once || exit 0\nnsenter -t $(cat /run/host) -m mount /dev/drbd1 /srv/data\n";
    cluster
        .node("node1")
        .write_file("/run/hook", hook, 0o755)
        .unwrap();
    cluster.sh(
        "node1",
        &format!("echo $PPID >/run/host; echo 'lxc.hook.stop = /run/hook' >>{config}"),
    );
    cluster
        .failover("node1", &["restart", "r0", "app"])
        .ok("restart");
    cluster.sh("node1", "touch /run/once");
    let failed = release();
    assert_eq!(failed.status, Some(4), "{failed:#?}");
    assert!(
        failed.end().to_string().contains("/dev/drbd1"),
        "{failed:#?}"
    );
    cluster.assert_serves("node1");

    cluster.node("node1").kill().unwrap();
    let taken = cluster
        .failover("node2", &["takeover", "r0"])
        .ok("takeover");
    assert!(taken.warnings().contains(&"volume-not-placed".into()));
}
