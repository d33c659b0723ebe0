//! What the progress displays and the metrics show of long work and of faults.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use testkit::{Cluster, DEADLINE, FAILOVER, PLACEMENT};
use uml_lab::{Command, Disk};

/// Two nodes that may run operations on each other, by the lines that `failover peer-key` prints.
fn boot(name: &str) -> Option<Cluster> {
    let fence = "[resource.fence]";
    let ssh = "nodes.node1.ssh = \"node1\"\nnodes.node2.ssh = \"node2\"\n";
    let placement = PLACEMENT.replace(fence, &format!("{ssh}{fence}"));
    let disks = [Disk::new("192M")];
    let packages = [&testkit::SSH[..], &["drbd-utils"]].concat();
    let conf = testkit::fenced().replace("net {", "net { verify-alg sha1;");
    let cluster = Cluster::builder(name, &conf, &placement)
        .disks(&disks)
        .packages(&packages)
        .boot()?;
    cluster.start_ssh();
    Some(cluster)
}

/// Starts `failover-statusd` and its `failover watch` on node1.
fn start_statusd(cluster: &Cluster) -> [uml_lab::Child; 2] {
    let statusd = Path::new(FAILOVER).with_file_name("failover-statusd");
    assert!(statusd.exists(), "build it first: `cargo build -p statusd`");
    let node = cluster.node("node1");
    let socket = "/run/watch.sock";
    let watch = Command::new(FAILOVER).args(["watch", "--socket", socket]);
    let watch = node.spawn(watch).unwrap();
    let page = Command::new(statusd).args(["--socket", socket]);
    [node.spawn(page).unwrap(), watch]
}

/// Its metrics, as soon as they have all of these parts.
fn metrics_with(cluster: &Cluster, wanted: &[&str]) -> String {
    let begun = std::time::Instant::now();
    loop {
        let text = cluster.sh(
            "node1",
            "/bin/busybox wget -q -O - http://127.0.0.1:9964/metrics || true",
        );
        if wanted.iter().all(|part| text.contains(part)) {
            return text;
        }
        assert!(begun.elapsed() < DEADLINE, "no {wanted:?} in {text}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// What a command draws on a terminal.
fn drawn(cluster: &Cluster, command: &str) -> String {
    let script = format!("TERM=xterm script -qec 'stty cols 100 rows 24; {command}' /dev/null");
    cluster.sh("node1", &script)
}

#[test]
#[ignore = "takes minutes"]
fn deep_watch_shows_the_progress_of_long_running_jobs() {
    let Some(cluster) = boot("long-work") else {
        return;
    };
    cluster.serve();
    let sh = |script: &str| cluster.sh("node1", &format!("PATH=$PATH:/usr/sbin; {script}"));
    sh("head -c 10M /dev/zero >/srv/store1/containers/app/rootfs/large; sync");
    let backup = Path::new(FAILOVER).with_file_name("backup");
    let backup = backup.display();
    sh(&format!(
        "{backup} snapshot --lxcpath /srv/store1/containers --into /srv/store1/kept; mkdir /run/copies"
    ));
    sh(&format!(
        "{backup} send --from /srv/store1/kept --to /run/copies --files; mkdir /srv/store1/there"
    ));
    let slow = format!(
        "#!/bin/sh\ncase \"$*\" in *receive*) (head -c 3M; sleep 2; cat);; esac | {backup} \"$@\"\n"
    );
    cluster
        .node("node1")
        .write_file("/run/slow", slow, 0o755)
        .unwrap();
    for command in [
        "send --from /srv/store1/kept --to /srv/store1/there --via /run/slow",
        "verify /run/copies",
    ] {
        let said = drawn(&cluster, &format!("{backup} {command}"));
        assert!(said.contains("B/s, ") && said.contains(" left  "), "{said}");
    }
    let metrics = sh(&format!("{backup} status --metrics /run/copies"));
    let times = metrics
        .split("{container=\"app\",target=\"/run/copies\"} ")
        .skip(1);
    let never: Vec<_> = times.map(|rest| rest.starts_with("0\n")).collect();
    assert_eq!(never, [false, true], "{metrics}");

    let watch = Command::new(FAILOVER).args(["--json", "watch"]);
    let watch = cluster.node("node1").spawn(watch).unwrap();
    let mut pictures = BufReader::new(watch.stdout()).lines();
    pictures.next().unwrap().unwrap();
    let (sender, jobs) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for line in pictures.map_while(Result::ok) {
            let picture: Value = serde_json::from_str(&line).unwrap();
            let _ = sender.send(picture);
        }
    });
    for (kind, begin, end) in [
        (
            "scrub",
            "echo 1M | tee /sys/fs/btrfs/*/devinfo/1/scrub_speed_max; btrfs scrub start /srv/store1",
            "btrfs scrub cancel /srv/store1 || true",
        ),
        (
            "balance",
            "while [ ! -e /run/enough ]; do btrfs balance start -d /srv/store1; done",
            ">/run/enough",
        ),
        (
            "verify",
            "drbdsetup disk-options 0 --c-plan-ahead=0 --resync-rate=2M; drbdadm verify r0",
            "true",
        ),
    ] {
        sh(&format!("({begin}) >/run/{kind}.log 2>&1 </dev/null &"));
        let begun = std::time::Instant::now();
        let job = loop {
            let picture = jobs.recv_timeout(DEADLINE.saturating_sub(begun.elapsed()));
            let picture = [picture
                .unwrap_or_else(|_| panic!("no {kind}: {}", sh("cat /run/*.log /proc/drbd")))];
            testkit::schema::assert_fit(include_str!("../schema/failover.json"), &picture);
            let job = &picture[0]["stores"][0]["jobs"][0];
            if job["kind"] == kind
                && job["left"].as_u64() <= job["total"].as_u64()
                && job["left"] != 0
            {
                break job.clone();
            }
        };
        eprintln!("{job}");
        sh(end);
    }
}

/// Faults move the metrics. `RECORD=write` keeps them in failover/statusd/recorded, for the test of the alerts.
#[test]
#[ignore = "takes minutes"]
fn deep_metrics_reflect_each_injected_fault() {
    let Some(cluster) = boot("metrics") else {
        return;
    };
    cluster.serve();
    let _programs = start_statusd(&cluster);
    let shows = |name: &str, state: &str, metric: &str, value: u8| {
        let state = format!("state=\"{state}\"}} 1\n");
        let sample = format!("_{metric}{{resource=\"r0\"}} {value}\n");
        let text = metrics_with(
            &cluster,
            &[&state, &sample, "operation_running{resource=\"r0\"} 0"],
        );
        if std::env::var_os("RECORD").is_some() {
            let lines = text.split_inclusive('\n');
            let samples: String = lines
                .filter(|l| !l.starts_with('#') && !l.contains("step="))
                .collect();
            std::fs::write(format!("../statusd/recorded/{name}.prom"), samples).unwrap();
        }
    };
    let well = || shows("well", "well", "standbys", 1);
    let run = |arguments: &[&str]| cluster.failover("node1", arguments);
    let app = "-P /srv/store1/containers -n app";
    let fill = "for size in 16M 1M 64K; do while n=$((n + 1)); fallocate -l $size /srv/store1/filler$n; do :; done; done";
    well();
    for (name, node, begin, end) in [
        (
            "container-frozen",
            "node1",
            &*format!("lxc-freeze {app}"),
            &*format!("lxc-unfreeze {app}"),
        ),
        ("full", "node1", fill, "rm /srv/store1/filler*; sync; sync"),
        (
            "standby-disk-lost",
            "node2",
            "drbdadm detach r0",
            "drbdadm attach r0",
        ),
        (
            "disk-lost",
            "node1",
            "drbdadm detach r0",
            "drbdadm attach r0",
        ),
    ] {
        cluster.sh(node, &format!("PATH=$PATH:/usr/sbin; {begin}"));
        match name {
            // It is the only one.
            "container-frozen" => shows(name, "nobody-serves", "serving", 0),
            _ => shows(name, "degraded", "standbys", u8::from(node == "node1")),
        }
        cluster.sh(node, &format!("PATH=$PATH:/usr/sbin; {end}"));
        well();
    }
    cluster.lab.wire("repl").cut_all();
    shows("link-lost", "cannot-tell", "io_suspended", 1);
    cluster.lab.wire("repl").heal_all();
    well();
    run(&["--die-at", "before:unmount", "stop", "r0"]);
    shows("command-cut-short", "nobody-serves", "open_operation", 1);
    run(&["stop", "r0"]).ok("stop");
    shows("nobody-serves", "nobody-serves", "open_operation", 0);
    run(&["start", "r0"]).ok("start");
    run(&["switch", "r0"]).ok("switch");
    cluster.node("node2").kill().unwrap();
    metrics_with(&cluster, &["state=\"Connecting\"} 1"]);
    shows("owner-lost", "cannot-tell", "serving", 0);
    let said = cluster.sh("node1", &format!("{FAILOVER} status --nagios || true"));
    assert!(said.starts_with("FAILOVER CRITICAL: "), "{said}");
    run(&["takeover", "r0"]).ok("takeover");
    metrics_with(&cluster, &["request=\"takeover\",outcome=\"done\"} 1"]);
    shows("taken-over", "degraded", "serving", 1);
}
