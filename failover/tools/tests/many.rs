//! A whole node with many stores, two containers each: what does not wait for each other moves side by side.
//!
//! `STORES=8 cargo test -p tools --test many -- --nocapture` prints what the commands took for all stores, and what the
//! one took that was slowest in the same run. Compare the two within a run only.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use jiff::Timestamp;
use testkit::{Cluster, Run};
use uml_lab::{Command, Disk};

/// No Btrfs fits into less.
const MIB: usize = 120;

/// Two nodes with one processor each take so long for 30 stores on a busy machine.
const DEADLINE: Duration = Duration::from_secs(900);

const CONFIG: &str = "\
lxc.uts.name = one
lxc.mount.auto = proc:mixed sys:ro
lxc.signal.halt = SIGUSR1
lxc.net.0.type = empty
";

fn files(stores: usize) -> (String, String) {
    let mut conf = String::from("global { usage-count no; }\n");
    let mut placement = String::from("version = 1\n");
    for n in 0..stores {
        let port = 7788 + n;
        writeln!(
            conf,
            "resource r{n} {{ protocol C; disk {{ c-plan-ahead 0; resync-rate 400M; fencing resource-and-stonith; }}\n\
             net {{ cram-hmac-alg sha1; shared-secret lab; }}\n\
             device /dev/drbd{n}; disk /dev/dm-{n}; meta-disk internal;\n\
             on node1 {{ address 10.0.254.1:{port}; }} on node2 {{ address 10.0.254.2:{port}; }} }}"
        )
        .unwrap();
        writeln!(
            placement,
            "[[resource]]\nname = \"r{n}\"\nmount = \"/srv/s{n}\"\nlxcpath = \"/srv/s{n}/containers\"\nowner = \"node1\"\n\
             nodes.node1 = {{ address = \"10.0.254.1\", ssh = \"node1\" }}\n\
             nodes.node2 = {{ address = \"10.0.254.2\", ssh = \"node2\" }}\n\
             deadlines = {{ connect = \"100s\", boot = \"200s\", drbd = \"100s\", mount = \"100s\", unmount = \"100s\", promote = \"100s\", \
             demote = \"100s\", handover = \"900s\", take_back = \"300s\" }}\n\
             fence = {{ method = \"command\", status = [\"/run/lab/power\", \"status\", \"{{node}}\"], off = [\"/run/lab/power\", \"off\", \"{{node}}\"] }}"
        )
        .unwrap();
        for name in ["a", "b"] {
            writeln!(
                placement,
                "[[resource.container]]\nname = \"{name}{n}\"\nstart_deadline = \"300s\"\nstop_deadline = \"300s\"\nready.exec = [\"/bin/busybox\", \"test\", \"-e\", \"/ready\"]"
            )
            .unwrap();
        }
    }
    (conf, placement)
}

/// A part of the node's disk for each store; gone with the next boot.
fn slice(cluster: &Cluster, node: &str, stores: usize) {
    let sectors = MIB << 11;
    let mut script = String::from("set -e\n");
    for n in 0..stores {
        let table = format!("0 {sectors} linear /dev/ubda {}", n * sectors);
        writeln!(
            script,
            "/sbin/dmsetup --noudevsync --noudevrules create s{n} --table '{table}'"
        )
        .unwrap();
    }
    let node = cluster.node(node);
    let shell = ["/bin/busybox", "sh", "-c", &script];
    node.run_ok(shell).unwrap();
    node.write_file("/run/one.config", CONFIG, 0o644).unwrap();
}

fn serving(cluster: &Cluster, node: &str) -> usize {
    let run = cluster.failover_within(node, &["status", "--here"], DEADLINE);
    let all = run.events[0]["resources"].as_array().unwrap().clone();
    all.iter().filter(|r| r["serving"] == true).count()
}

/// Prints a row: how long the command took, of which it looked and planned, and how long the steps of the store took
/// that was slowest.
fn show(what: &str, begun: Timestamp, run: &Run) {
    let ended = Timestamp::now();
    let mut stores: BTreeMap<String, (Timestamp, Timestamp)> = BTreeMap::new();
    let steps = run.events.iter();
    for event in steps.filter(|e| e["event"] == "step" || e["event"] == "begin") {
        let at: Timestamp = event["at"].as_str().unwrap().parse().unwrap();
        let store = event["resource"].as_str().unwrap().to_owned();
        let (first, last) = stores.entry(store).or_insert((at, at));
        (*first, *last) = ((*first).min(at), (*last).max(at));
    }
    let first = *stores.values().map(|(first, _)| first).min().unwrap();
    let s = |from: Timestamp, to: Timestamp| to.duration_since(from).as_secs_f64();
    let slowest = stores.values().map(|(first, last)| s(*first, *last));
    let (all, slowest) = (s(begun, ended), slowest.fold(0.0, f64::max));
    println!(
        "{what:<14} {all:5.1} s for {} stores, {:4.1} s of them before the first step; {slowest:5.1} s for the slowest; {:.2} times as long",
        stores.len(),
        s(begun, first),
        all / slowest
    );
}

/// Serves a new store with two containers on node1.
fn fill(cluster: &Cluster, n: usize) {
    let name = format!("r{n}");
    let run = |arguments: &[&str]| {
        let run = cluster.failover_within("node1", arguments, DEADLINE);
        run.ok(&name);
    };
    cluster.on_all(&["prepare", &name]);
    run(&["initialize", &name]);
    for container in [format!("a{n}"), format!("b{n}")] {
        let from = ["--rootfs", "/run/rootfs", "--config", "/run/one.config"];
        run(&[&["create-container", &name, &container], &from[..]].concat());
    }
    run(&["start", &name]);
    cluster.on_all(&["wait-sync", &name]);
}

/// Two nodes, of which node1 serves so many stores.
fn filled(stores: usize) -> Option<Cluster> {
    let (conf, placement) = files(stores);
    let disk = [Disk::new(format!("{}M", MIB * stores))];
    let memory = format!("{}M", 384 + 40 * stores);
    let cluster = Cluster::builder("many", &conf, &placement)
        .disks(&disk)
        .packages(&testkit::SSH)
        .memory(&memory)
        .boot()?;
    for (name, _) in testkit::HOSTS {
        slice(&cluster, name, stores);
    }
    // A few at a time.
    std::thread::scope(|scope| {
        for first in 0..4 {
            let cluster = &cluster;
            scope.spawn(move || (first..stores).step_by(4).for_each(|n| fill(cluster, n)));
        }
    });
    Some(cluster)
}

#[test]
fn switch_takeover_boot_and_shutdown_handle_all_stores_of_a_node() {
    let stores = std::env::var("STORES").map_or(2, |n| n.parse().unwrap());
    let Some(cluster) = filled(stores) else {
        return;
    };
    cluster.start_ssh();

    let begun = Timestamp::now();
    let run = cluster.failover_within("node1", &["switch", "--all"], DEADLINE);
    show("switch --all", begun, &run.ok("switch --all"));
    assert_eq!(serving(&cluster, "node2"), stores);

    cluster.node("node2").kill().unwrap();
    let begun = Timestamp::now();
    let run = cluster.failover_within("node1", &["takeover-all", "node2"], DEADLINE);
    show("takeover-all", begun, &run.ok("takeover-all"));
    assert_eq!(serving(&cluster, "node1"), stores);

    cluster.node("node1").kill().unwrap();
    for node in ["node1", "node2"] {
        cluster.reboot(node);
        slice(&cluster, node, stores);
    }
    let begun = Timestamp::now();
    let boot = Command::new(testkit::FAILOVER)
        .args(["--json", "boot"])
        .deadline(DEADLINE);
    let other = cluster.node("node2").spawn(boot).unwrap();
    let run = cluster.failover_within("node1", &["boot"], DEADLINE);
    show("boot", begun, &run.ok("boot"));
    assert!(other.wait(DEADLINE).unwrap().status.success());
    assert_eq!(serving(&cluster, "node1"), stores);

    let begun = Timestamp::now();
    let run = cluster.failover_within("node1", &["shutdown"], DEADLINE);
    show("shutdown", begun, &run.ok("shutdown"));
}
