//! A disk that does not answer: every step ends at its deadline, and so does the program, although
//! the kernel holds the thread that waits for the disk.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use testkit::{Cluster, PLACEMENT, Run};
use uml_lab::Command;

/// The backing device of node2 as a device-mapper device, which can be suspended.
const FREEZER: &str = "\
set -e
size=$(/bin/busybox cat /sys/block/ubda/size)
case $1 in
make) /sbin/dmsetup --noudevsync --noudevrules create frost --table \"0 $size linear /dev/ubda 0\" ;;
freeze) /sbin/dmsetup --noudevsync suspend --nolockfs --noflush frost ;;
thaw) /sbin/dmsetup --noudevsync resume frost ;;
esac
";

fn disk(cluster: &Cluster, what: &str) {
    cluster
        .node("node2")
        .run_ok(["/bin/busybox", "sh", "/run/freezer", what])
        .unwrap();
}

/// Runs a command on node2 with short deadlines, over a frozen disk.
fn hangs(cluster: &Cluster, arguments: &[&str]) -> Run {
    let short = [&["--placement", "/run/short.toml"], arguments].concat();
    cluster.failover("node2", &short)
}

/// Runs it again when the disk answers. The hanging process holds the lock until the kernel
/// releases it.
fn goes_on(cluster: &Cluster, arguments: &[&str]) -> Run {
    let begun = std::time::Instant::now();
    loop {
        let run = cluster.failover("node2", arguments);
        let locked = run.end()["outcome"] == "error"
            && run.events.iter().any(|e| {
                e["message"]
                    .as_str()
                    .is_some_and(|m| m.contains("held by process"))
            });
        if !locked || begun.elapsed() > testkit::DEADLINE {
            return run;
        }
        std::thread::sleep(std::time::Duration::from_millis(300));
    }
}

fn last_result(cluster: &Cluster) -> (String, String) {
    let journal = cluster
        .node("node2")
        .read_file("/var/lib/ha-failover/r0/journal.jsonl")
        .unwrap();
    let journal = String::from_utf8(journal).unwrap();
    let records: Vec<serde_json::Value> = journal
        .lines()
        .map(|l| serde_json::from_str(l).unwrap())
        .collect();
    let result = records.iter().rev().find(|r| r["outcome"].is_string());
    let intent = records.iter().rev().find(|r| !r["action"].is_null());
    (
        intent.unwrap()["action"]["do"].as_str().unwrap().to_owned(),
        result.unwrap()["outcome"].as_str().unwrap().to_owned(),
    )
}

// Fault 32
#[test]
fn a_frozen_disk_outlives_no_deadline() {
    let conf = testkit::fenced().replace(
        "on node2 { device /dev/drbd0; disk /dev/ubda;",
        "on node2 { device /dev/drbd0; disk /dev/dm-0;",
    );
    let Some(cluster) = Cluster::boot_with("failover-hang", &conf, PLACEMENT) else {
        return;
    };
    let node = cluster.node("node2");
    node.load_module::<&str>("dm_mod", []).unwrap();
    node.write_file("/run/freezer", FREEZER, 0o755).unwrap();
    let short = PLACEMENT.replace(
        "connect = \"5s\"",
        "connect = \"5s\"\npromote = \"4s\"\nmount = \"4s\"\nunmount = \"4s\"",
    );
    node.write_file("/run/short.toml", short, 0o644).unwrap();
    disk(&cluster, "make");
    cluster.serve();

    // The promotion writes DRBD's metadata.
    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node2");
    disk(&cluster, "freeze");
    let run = hangs(&cluster, &["takeover", "r0"]);
    assert_eq!(run.status, Some(5), "{run:#?}");
    assert!(!cluster.node("node1").is_running(), "it was fenced");
    let lasting = run.end()["lasting"].to_string();
    assert!(lasting.contains("node1"), "{run:#?}");
    assert_eq!(run.end()["step"], "promote-fenced", "{run:#?}");
    let (step, result) = last_result(&cluster);
    assert_eq!((&*step, &*result), ("promote-fenced", "unknown"));
    // The kernel may still hold the process, but its marker for node1 is gone.
    assert_eq!(cluster.fence_peer("node2"), Some(1), "its marker counts");
    // The screen is drawn although the kernel hangs and the peer is dead.
    let watch = format!(
        "echo q | TERM=xterm script -qc 'stty cols 80 rows 24; {} watch' /run/screen",
        testkit::FAILOVER
    );
    cluster.sh(
        "node2",
        &format!("({watch}) >/run/drawn 2>&1 & until grep -qs quit /run/drawn; do sleep 0.2; done"),
    );
    disk(&cluster, "thaw");
    // Dies when it is Primary, whether this run or the hanging one promoted it.
    let run = goes_on(&cluster, &["takeover", "r0", "--die-at", "before:mount"]);
    assert_eq!(run.status, None, "{run:#?}");

    // The mount reads from the store. The text output must not keep its reader waiting.
    disk(&cluster, "freeze");
    let command = Command::new(testkit::FAILOVER)
        .args(["--placement", "/run/short.toml", "takeover", "r0"])
        .deadline(testkit::DEADLINE);
    let output = node.run(command).unwrap();
    assert_eq!(
        output.status.code(),
        Some(5),
        "{}{}",
        output.stdout_text(),
        output.stderr_text()
    );
    testkit::assert_names(output.stderr_text(), &["/dev/drbd0", "/srv/store1", "4 s"]);
    disk(&cluster, "thaw");
    goes_on(&cluster, &["takeover", "r0"]).ok("takeover");
    assert_eq!(cluster.serving(), ["node2"]);

    // The unmount writes to it.
    disk(&cluster, "freeze");
    let run = hangs(&cluster, &["stop", "r0"]);
    assert_eq!(run.status, Some(5), "{run:#?}");
    disk(&cluster, "thaw");
    goes_on(&cluster, &["stop", "r0"]).ok("stop");
    assert_eq!(
        cluster.status("node2")["facts"]["drbd"]["role"],
        "Secondary"
    );
}
