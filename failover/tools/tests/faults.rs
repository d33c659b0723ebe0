//! The faults that can happen to two nodes in manual mode: see docs/internals/faults.md.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::Duration;

use serde_json::Value;
use testkit::{Cluster, DRBD_CONF, PLACEMENT, WRITER, conf_with};
use uml_lab::Policy;

/// Served by node1; its container writes numbers, both disks are identical.
fn serve(name: &str, conf: &str) -> Option<Cluster> {
    let cluster = Cluster::boot_with(name, conf, PLACEMENT)?;
    let node = cluster.node("node1");
    node.write_file("/run/rootfs/rc", WRITER, 0o644).unwrap();
    cluster.serve();
    cluster.await_more_numbers("node1", 0);
    Some(cluster)
}

fn local(facts: &Value) -> &Value {
    &facts["drbd"]["volumes"]["0"]["disk"]
}

/// Connected again, both disks identical, no split brain.
fn await_together(cluster: &Cluster) {
    for node in ["node1", "node2"] {
        cluster.await_in_sync(node);
    }
    cluster.on_all(&["wait-sync", "r0"]);
}

/// Both nodes are lost one after the other, the second one as the new owner: its writes to places where the first one
/// had written before are marked in its activity log, so that the first one receives them. The copies are compared.
// Fault 47
#[test]
fn replicas_are_identical_after_old_and_new_owner_both_lose_power() {
    let Some(cluster) = serve("failover-noted", &testkit::fenced()) else {
        return;
    };
    let target = |node: &str| drbd_md::Target::internal(cluster.node(node).disk_path(0));
    cluster.await_more_numbers("node1", 20);
    cluster.node("node1").kill().unwrap();
    cluster.await_disconnected("node2");
    cluster
        .failover("node2", &["takeover", "r0"])
        .ok("takeover");
    let taken = cluster.numbers("node2");
    cluster.await_more_numbers("node2", taken + 20);
    let written = cluster.acknowledged("node2");
    cluster.node("node2").kill().unwrap();
    let log = drbd_md::activity_log_state(&target("node2")).unwrap();
    assert!(!log.active.is_empty(), "{log:?}");
    for node in ["node1", "node2"] {
        cluster.reboot(node);
        cluster.failover(node, &["up", "r0"]).ok("up");
    }
    await_together(&cluster);
    cluster.failover("node2", &["start", "r0"]).ok("start");
    cluster.switch_over("node2", "node1");
    cluster.assert_kept("node1", written);
    cluster.failover("node1", &["stop", "r0"]).ok("stop");
    await_together(&cluster);
    let size = drbd_md::read(&target("node1")).unwrap().effective_size;
    let data = |node: &str| {
        let mut bytes = std::fs::read(cluster.node(node).disk_path(0)).unwrap();
        bytes.truncate(usize::try_from(size.bytes()).unwrap());
        bytes
    };
    let (one, two) = (data("node1"), data("node2"));
    let differ = one.chunks(4096).zip(two.chunks(4096));
    let differ: Vec<_> = differ.enumerate().filter(|(_, (a, b))| a != b).collect();
    let places: Vec<_> = differ.iter().map(|(n, _)| n).collect();
    assert!(!one.is_empty() && differ.is_empty(), "blocks {places:?}");
}

/// A link with loss, delay, reordering, short interruptions, or only one direction: no second node serves, nothing is
/// lost.
// Fault 27
#[test]
#[ignore = "deep"]
fn deep_lossy_slow_or_one_way_link_causes_no_second_primary_or_lost_write() {
    let conf = conf_with("").replace(testkit::DRBD_TIMERS, "");
    let Some(cluster) = serve("failover-lines", &conf) else {
        return;
    };
    let wire = cluster.lab.wire("repl");
    let s = Duration::from_secs;
    let policy = Policy::new;
    for (what, direction, policy) in [
        ("to node2 cut", Some(("node1", "node2")), policy().cut()),
        ("to node1 cut", Some(("node2", "node1")), policy().cut()),
        ("30 % loss", None, policy().loss(0.3).seed(7)),
        ("2 s late", None, policy().delay(s(2))),
        (
            "reordered",
            None,
            policy().reorder(0.3, Duration::from_millis(50)).seed(8),
        ),
        ("flapping", None, policy().flap(s(3), s(3))),
    ] {
        let before = cluster.numbers("node1");
        match direction {
            Some((from, to)) => wire.set(from, to, policy),
            None => wire.set_all(policy),
        }
        let begun = std::time::Instant::now();
        while begun.elapsed() < s(25) {
            // The node that does not serve tries to, again and again.
            let refused = cluster.failover("node2", &["start", "r0"]);
            assert_eq!(refused.status, Some(3), "{what}: {refused:#?}");
            assert_eq!(
                cluster.status("node2")["facts"]["drbd"]["role"],
                "Secondary",
                "{what}"
            );
            std::thread::sleep(s(2));
        }
        wire.heal_all();
        await_together(&cluster);
        cluster.await_more_numbers("node1", before);
        cluster.assert_serves("node1");
        eprintln!("{what}: {} numbers", cluster.numbers("node1") - before);
    }
    cluster.switch_over("node1", "node2");
    cluster.numbers("node2");
}

/// The owner hangs: for a moment nothing happens; after a longer time it is taken over, and its later writes are not
/// served.
// Fault 28
#[test]
#[ignore = "deep"]
fn deep_hung_owner_resumes_after_a_pause_but_cannot_write_after_a_takeover() {
    let conf = testkit::fenced().replace(testkit::DRBD_TIMERS, "");
    let Some(cluster) = serve("failover-standstill", &conf) else {
        return;
    };
    for seconds in [5, 15] {
        let before = cluster.numbers("node1");
        cluster.node("node1").hang().unwrap();
        std::thread::sleep(Duration::from_secs(seconds));
        let refused = cluster.failover("node2", &["start", "r0"]);
        assert_eq!(refused.status, Some(3), "{seconds}: {refused:#?}");
        cluster.node("node1").resume().unwrap();
        await_together(&cluster);
        let thawed = cluster.status("node1")["facts"]["drbd"]["suspended"].clone();
        assert!(thawed.is_null(), "{seconds}: {thawed}");
        cluster.await_more_numbers("node1", before);
        cluster.assert_serves("node1");
    }
    let stood = cluster.acknowledged("node1");
    cluster.node("node1").hang().unwrap();
    cluster.await_disconnected("node2");
    std::thread::sleep(Duration::from_secs(60));
    let word = "the test: node1 stands still";
    cluster
        .failover("node2", &["takeover", "r0", "--attest", word])
        .ok("takeover");
    cluster.assert_kept("node2", stood);
    let taken = cluster.numbers("node2");
    cluster.node("node1").resume().unwrap();
    // Its container continues, and its next write waits for ever: as far as it knows, the peer is not fenced.
    cluster.await_more_numbers("node2", taken);
    cluster.await_disconnected("node1");
    let frozen = || {
        let status = cluster.status("node1");
        (
            status["facts"]["drbd"]["suspended"].clone(),
            status["summary"].clone(),
        )
    };
    let (suspended, summary) = frozen();
    assert!(suspended.is_string(), "{suspended} {summary}");
    let refused = cluster.failover("node1", &["release", "r0", "--alone"]);
    assert!(
        refused.codes().contains(&"io-suspended".to_owned()),
        "{refused:#?}"
    );
    let at = cluster.sh(
        "node1",
        "/bin/busybox tail -n 1 /srv/store1/containers/app/rootfs/log",
    );
    std::thread::sleep(Duration::from_secs(5));
    let later = cluster.sh(
        "node1",
        "/bin/busybox tail -n 1 /srv/store1/containers/app/rootfs/log",
    );
    assert_eq!(at, later, "it writes no more");
    // After it was switched off, it returns as the node that must ask.
    cluster.node("node1").kill().unwrap();
    cluster.node("node1").boot().unwrap();
    cluster.provision("node1", &conf, PLACEMENT);
    cluster.failover("node1", &["boot", "r0"]).ok("boot");
    cluster.assert_serves("node2");
}

/// A resync that is interrupted by the link, by its target, or by its source: an incomplete copy is never served.
// Fault 34
#[test]
#[ignore = "deep"]
fn deep_interrupted_resync_never_lets_the_incomplete_copy_serve() {
    let conf = DRBD_CONF.replace("c-min-rate 0; resync-rate 200M", "resync-rate 4M");
    let Some(cluster) = serve("failover-resync", &conf) else {
        return;
    };
    let reboot = |node: &str| {
        cluster.node(node).boot().unwrap();
        cluster.provision(node, &conf, PLACEMENT);
        cluster.failover(node, &["up", "r0"]).ok("up");
    };
    for (round, cause) in ["the link", "the target", "the source"]
        .into_iter()
        .enumerate()
    {
        // node2 lacks enough data for a resync of many seconds.
        cluster.node("node2").kill().unwrap();
        let fill = format!(
            "/bin/busybox dd if=/dev/urandom of=/srv/store1/fill bs=1M count=70 2>&1; /bin/busybox sync; echo {round}"
        );
        cluster.sh("node1", &fill);
        reboot("node2");
        cluster.await_status("node2", "a target", |f| {
            testkit::peer(f)["volumes"]["0"]["replication"] == "SyncTarget"
        });
        let never = |why: &str| {
            assert_eq!(
                local(&cluster.status("node2")["facts"]),
                "Inconsistent",
                "{cause}: {why}"
            );
            for attempt in [
                &["start", "r0"][..],
                &["handover", "r0"],
                &["takeover", "r0", "--attest", "the test: node1 is off"],
            ] {
                let refused = cluster.failover("node2", attempt);
                assert_eq!(
                    refused.status,
                    Some(3),
                    "{cause}, {why}: {attempt:?}: {refused:#?}"
                );
            }
        };
        never("meanwhile");
        match cause {
            "the link" => {
                cluster.lab.wire("repl").cut_all();
                cluster.await_disconnected("node2");
                never("interrupted");
                cluster.lab.wire("repl").heal_all();
            }
            "the target" => {
                cluster.node("node2").kill().unwrap();
                reboot("node2");
                // Read before it connects to its source again, or while the resync continues: never good.
                assert_ne!(local(&cluster.status("node2")["facts"]), "Outdated");
            }
            _ => {
                cluster.node("node1").kill().unwrap();
                cluster.await_disconnected("node2");
                never("interrupted");
                let refused = cluster.failover("node2", &["takeover", "r0"]);
                assert!(
                    refused.codes().contains(&"disk-not-up-to-date".to_owned()),
                    "{refused:#?}"
                );
                reboot("node1");
                cluster.await_connected("node1", "r0");
                cluster.failover("node1", &["start", "r0"]).ok("start");
            }
        }
        await_together(&cluster);
        cluster.assert_serves("node1");
    }
    // The data that was copied in parts is complete.
    let sum = "/bin/busybox md5sum /srv/store1/fill";
    let before = cluster.sh("node1", sum);
    cluster.switch_over("node1", "node2");
    assert_eq!(cluster.sh("node2", sum), before);
}

/// A container with more processes than one signal reaches, and one that waits for a disk that does not answer: all
/// processes of the first are killed, the second is reported as an error.
// Fault 37
#[test]
#[ignore = "deep"]
fn deep_stop_kills_a_forking_container_and_fails_on_one_stuck_in_disk_io() {
    let conf = conf_with("").replace(
        "on node1 { device /dev/drbd0; disk /dev/ubda;",
        "on node1 { device /dev/drbd0; disk /dev/dm-0;",
    );
    let placement = PLACEMENT.replace("stop_deadline = \"10s\"", "stop_deadline = \"6s\"");
    let Some(cluster) = Cluster::boot_with("failover-stubborn", &conf, &placement) else {
        return;
    };
    let node = cluster.node("node1");
    node.load_module::<&str>("dm_mod", []).unwrap();
    let dm = "d='/sbin/dmsetup --noudevsync --noudevrules'; ";
    cluster.sh(
        "node1",
        &format!(
            "{dm} $d create frost --table \"0 $(cat /sys/block/ubda/size) linear /dev/ubda 0\""
        ),
    );
    // Sixty processes that start each other and ignore every signal they can, after the writer has begun.
    let bomb = "\
/bin/busybox cat > /bomb <<'END'
trap '' TERM INT HUP USR1 USR2 PWR
while true; do /bin/busybox sleep 0.2 & /bin/busybox sh /bomb & wait; done
END
(/bin/busybox sleep 5; /bin/busybox sh /bomb) &
";
    node.write_file("/run/rootfs/rc", format!("{WRITER}{bomb}"), 0o644)
        .unwrap();
    let config = node.read_file("/run/app.config").unwrap();
    let config = format!(
        "{}lxc.cgroup2.pids.max = 60\n",
        String::from_utf8(config).unwrap()
    );
    node.write_file("/run/app.config", config, 0o644).unwrap();
    cluster.serve();
    cluster.await_more_numbers("node1", 0);
    let many = "/bin/busybox ps | /bin/busybox grep -c '[b]omb'";
    let begun = std::time::Instant::now();
    while cluster
        .sh("node1", &format!("{many} || true"))
        .trim()
        .parse::<u32>()
        .unwrap()
        < 10
    {
        assert!(begun.elapsed() < testkit::DEADLINE, "no bomb");
        std::thread::sleep(Duration::from_secs(1));
    }
    let stop = cluster
        .failover("node1", &["stop", "r0"])
        .ok("stop")
        .show("fork bomb");
    assert_eq!(
        cluster.status("node1")["facts"]["drbd"]["role"],
        "Secondary",
        "{stop:#?}"
    );
    cluster.sh("node1", "! /bin/busybox ps | /bin/busybox grep -q '[b]omb'");

    // Without these processes: a writer that waits in an fsync for ever.
    cluster.failover("node1", &["start", "r0"]).ok("start");
    let rc = "/srv/store1/containers/app/rootfs/rc";
    cluster.failover("node1", &["stop", "r0", "--die-at", "after:stop-container"]);
    node.write_file(rc, WRITER, 0o644).unwrap();
    cluster.failover("node1", &["start", "r0"]).ok("start");
    let before = cluster.numbers("node1");
    cluster.await_more_numbers("node1", before);
    cluster.sh(
        "node1",
        &format!("{dm} $d suspend --nolockfs --noflush frost"),
    );
    std::thread::sleep(Duration::from_secs(2));
    let run = cluster.failover("node1", &["stop", "r0"]);
    eprintln!("waits for its disk: {}", run.end());
    assert_eq!(run.status, Some(5), "{run:#?}");
    assert!(
        run.steps().len() <= 2,
        "nothing was done after it: {run:#?}"
    );
    cluster.sh("node1", &format!("{dm} $d resume frost"));
    let begun = std::time::Instant::now();
    while cluster.failover("node1", &["stop", "r0"]).status != Some(0) {
        assert!(begun.elapsed() < testkit::DEADLINE);
        std::thread::sleep(Duration::from_secs(1));
    }
    assert_eq!(
        cluster.status("node1")["facts"]["drbd"]["role"],
        "Secondary"
    );
}
