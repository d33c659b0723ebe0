//! `failover verify` and `failover scrub` on real nodes, with damaged backing disks.
#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use testkit::{BOTH, Cluster, PLACEMENT, Run, Running, assert_names};
use uml_lab::Disk;

const FILE: &str = "/srv/store1/containers/app/rootfs/table";

#[test]
fn verify_and_scrub() {
    let conf = testkit::fenced();
    let builder = Cluster::builder("integrity", &conf, PLACEMENT).disks(&[Disk::new("128M")]);
    let Some(cluster) = builder.boot() else {
        return;
    };
    cluster.serve();
    refusals(&cluster);
    a_switchover_cancels_a_scrub(&cluster);
    a_verify_resumes_after_a_kill_and_a_switchover(&cluster);
    the_timers_skip_what_is_not_due(&cluster);
    damage_on_the_standby(&cluster);
    damage_on_the_active_node(&cluster);
}

#[track_caller]
fn check(cluster: &Cluster, kind: &str, status: i32) -> Run {
    let run = cluster.failover("node1", &[kind, "r0", "--rate", "0"]);
    assert_eq!(run.status, Some(status), "{run:#?}");
    run
}

/// Starts a check that would take many minutes.
fn slow(cluster: &Cluster, node: &str, kind: &str) -> Running {
    let running = cluster.spawn(node, &[kind, "r0", "--rate", "64K"]);
    cluster.eventually(node, "ls -l /proc/$(tr -dc '0-9:' </run/ha-failover/checks/r0/lock | cut -d: -f1)/fd | grep kmsg");
    running
}

fn kill_check(cluster: &Cluster, node: &str) {
    cluster.shell(
        node,
        "kill -9 $(tr -dc '0-9:' </run/ha-failover/checks/r0/lock | cut -d: -f1)",
    );
}

/// Creates a file of one block, and returns that block's number on the backing disks.
fn marked_file(cluster: &Cluster, path: &str, marker: &str) -> u64 {
    let offset = cluster.shell(
        "node1",
        &format!(
            "printf '%-4096s' {marker} >>{path}; sync
         dd if=/dev/ubda bs=1M iflag=direct | tr -c A-Za-z '\\n' | grep -obaF -m1 {marker} | tr -dc 0-9"
        ),
    );
    offset.parse::<u64>().unwrap() / 4096
}

fn overwrite(cluster: &Cluster, node: &str, block: u64) {
    cluster.shell(
        node,
        &format!("dd if=/dev/urandom of=/dev/ubda bs=4k count=1 seek={block} oflag=direct"),
    );
}

fn only(path: &str, checksummed: bool) -> Value {
    json!([{"path": path, "checksummed": checksummed}])
}

fn refusals(cluster: &Cluster) {
    assert_eq!(cluster.failover("node2", &["scrub"]).status, Some(2));
    check(cluster, "verify", 3).assert_refused(&["no-verify-alg"]);
    for node in BOTH {
        cluster.shell(
            node,
            "sed -i 's/net {/& verify-alg crc32c;/' /etc/drbd.conf; failover reload r0",
        );
    }
    cluster.failover_ok("node1", &["plan", "verify", "r0"]);
    let last = cluster.failover_ok("node1", &["verify", "r0", "--last"]);
    assert!(last.end()["result"].is_null());
}

fn a_switchover_cancels_a_scrub(cluster: &Cluster) {
    const LIMIT: &str = "cat /sys/fs/btrfs/*/devinfo/1/scrub_speed_max";
    cluster.shell("node1", "head -c 16M /dev/zero >/srv/store1/ballast; sync");
    let killed = slow(cluster, "node1", "scrub");
    assert_eq!(cluster.shell("node1", LIMIT), "65536\n");
    check(cluster, "verify", 3).assert_refused(&["check-running"]);
    kill_check(cluster, "node1");
    check(cluster, "scrub", 0);
    killed.wait();

    let scrub = slow(cluster, "node1", "scrub");
    cluster.switch_over("node1", "node2");
    assert_eq!(scrub.wait().status, Some(4));
}

fn a_verify_resumes_after_a_kill_and_a_switchover(cluster: &Cluster) {
    let killed = slow(cluster, "node2", "verify");
    cluster.eventually(
        "node2",
        "grep position /srv/store1/.ha-failover/verify.json",
    );
    kill_check(cluster, "node2");
    killed.wait();
    let verify = slow(cluster, "node2", "verify");
    // A scrub that another program has started does not block the switchover either.
    cluster.shell("node2", "echo 64K | tee /sys/fs/btrfs/*/devinfo/1/scrub_speed_max; btrfs scrub start /srv/store1 >/dev/null 2>&1");
    cluster.switch_over("node2", "node1");
    assert_eq!(verify.wait().status, Some(4));

    let resumed = check(cluster, "verify", 0);
    let first = &resumed.events[1]["job"];
    assert!(first["left"].as_u64() < first["total"].as_u64(), "{first}");
}

fn the_timers_skip_what_is_not_due(cluster: &Cluster) {
    let before = cluster.status("node1")["facts"]["checks"].take();
    assert!(
        before[0]["clean"] == true && before[1]["clean"] == true,
        "{before}"
    );
    let script = |unit: &str| {
        let value = |key| {
            unit.lines()
                .find_map(|line| line.strip_prefix(key))
                .unwrap()
        };
        format!(
            "{}; {}",
            value("Environment="),
            value("ExecStart=/usr/lib/ha-failover/")
        )
    };
    let scrub = script(include_str!("../systemd/ha-failover-scrub.service"));
    for node in BOTH {
        cluster.shell(
            node,
            &script(include_str!("../systemd/ha-failover-verify.service")),
        );
        cluster.shell(node, &scrub);
    }
    assert_eq!(cluster.status("node1")["facts"]["checks"], before);
    cluster.shell("node1", &scrub.replace("30d", "1ms"));
    assert_ne!(cluster.status("node1")["facts"]["checks"][1], before[1]);
    assert_names(
        cluster.shell("node1", "failover status --here || true"),
        &["last verify", "last scrub"],
    );
}

fn damage_on_the_standby(cluster: &Cluster) {
    overwrite(cluster, "node2", marked_file(cluster, FILE, "FirstMarker"));
    let run = check(cluster, "verify", 10);
    let result = &run.end()["result"];
    assert_eq!(result["differences"]["files"], only(FILE, true), "{result}");
    assert_eq!(result["active_replica"], "intact", "{result}");
    let text = cluster.shell("node1", "failover verify r0 --last || test $? = 10");
    eprintln!("{text}");
    assert_names(text, &[FILE, "were resynced to node2"]);

    let nocow = "/srv/store1/nocow";
    cluster.shell("node1", &format!("mount -o remount,nodatasum /srv/store1; touch {nocow}; mount -o remount,datasum /srv/store1"));
    overwrite(
        cluster,
        "node2",
        marked_file(cluster, nocow, "SecondMarker"),
    );
    let run = check(cluster, "verify", 10);
    let result = &run.end()["result"];
    assert_eq!(
        result["differences"]["files"],
        only(nocow, false),
        "{result}"
    );
    assert_eq!(result["active_replica"], "inconclusive");
    cluster.failover_ok(
        "node2",
        &["resync", "r0", "--accept", "the test: node1 is intact"],
    );
    cluster.on_all(&["wait-sync", "r0"]);
}

fn damage_on_the_active_node(cluster: &Cluster) {
    overwrite(cluster, "node1", marked_file(cluster, FILE, "ThirdMarker"));
    let run = check(cluster, "verify", 10);
    let result = &run.end()["result"];
    assert_eq!(result["differences"]["bytes"], 4096, "{result}");
    assert_eq!(result["damage"]["files"], only(FILE, true), "{result}");
    assert_eq!(result["active_replica"], "damaged");
    assert_names(
        &cluster.status("node1")["degraded"],
        &["failover scrub r0 --last"],
    );

    cluster.shell("node1", &format!(
        "failover stop r0; failover resync r0 --accept 'the test: node1 is damaged'; failover start r0
         grep ThirdMarker {FILE}"
    ));
    check(cluster, "scrub", 0);
}
