//! One command from any node: it reaches the other one through a real sshd,
//! with a key that may only run this program.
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
    let packages = [&testkit::SSH[..], &["drbd-utils", "tmux"]].concat();
    let conf = testkit::fenced().replace("net {", "net { verify-alg sha1;");
    let cluster = Cluster::builder(name, &conf, &placement)
        .disks(&disks)
        .packages(&packages)
        .boot()?;
    cluster.start_ssh();
    Some(cluster)
}

fn overview(cluster: &Cluster, node: &str) -> Value {
    let run = cluster.failover(node, &["status", "r0"]);
    run.resource_status("status")["everywhere"].clone()
}

/// `failover watch` on a real terminal, which it leaves as it was.
fn on_a_terminal(cluster: &Cluster) {
    let node = cluster.node("node2");
    let tmux = |arguments: &[&str]| {
        let command = Command::new("/usr/bin/tmux").args(["-L", "lab"]);
        let command = command.args(arguments).env("LANG", "C.UTF-8");
        node.run_ok(command).unwrap().stdout_text()
    };
    let shows = |wanted: &[&str]| {
        let begun = std::time::Instant::now();
        loop {
            let screen = tmux(&["capture-pane", "-p"]);
            if wanted.iter().all(|w| screen.contains(w)) {
                return screen;
            }
            assert!(begun.elapsed() < DEADLINE, "no {wanted:?} on {screen}");
            std::thread::sleep(Duration::from_millis(200));
        }
    };
    tmux(&[
        "new-session",
        "-d",
        "-x",
        "80",
        "-y",
        "24",
        "/bin/busybox sh",
    ]);
    let key = |key: &str| tmux(&["send-keys", key]);
    tmux(&[
        "send-keys",
        &format!("PS1=READY.; {FAILOVER} watch --allow-actions"),
        "Enter",
    ]);
    let screen = shows(&[
        "r0 is active on node1; node2 is ready to take over.",
        "node2 (here)",
    ]);
    assert!(
        screen.contains("● active 1/1") && screen.contains("○ standby"),
        "{screen}"
    );
    key("w");
    shows(&[
        "Takeover readiness for r0",
        "r0 is active on node1",
        "node2 is ready to take over r0",
    ]);
    key("Escape");
    shows(&["node2 (here)"]);
    key("Enter");
    shows(&["details from node2"]);
    tmux(&["send-keys", "x", "/", "z", "Enter"]);
    assert!(!shows(&["not only /z"]).contains("> r0"));
    key("Escape");
    shows(&["> r0"]);
    // The plan comes first, and only the name moves it.
    tmux(&["send-keys", "s", "y", "Enter", "s"]);
    shows(&["stop container app", "Type r0 to switch it over: _"]);
    tmux(&["send-keys", "r0", "Enter"]);
    shows(&["(press Enter)"]);
    key("Enter");
    shows(&[
        "r0 is active on node2; node1 is ready to take over.",
        "> r0",
    ]);
    key("e");
    shows(&["newest first", "r0 is active on node2"]);
    key("q");
    shows(&["READY."]);
    tmux(&["kill-server"]);
    cluster.failover("node1", &["switch", "r0"]).ok("back");
    let once = cluster.failover("node1", &["watch", "--once"]);
    let store = &once.ok("watch --once").events[0]["stores"][0];
    assert_eq!(
        store["overview"]["nodes"]["node2"]["role"], "Secondary",
        "{store:#}"
    );
    let last = &store["failovers"][0];
    assert_eq!(
        [&last["kind"], &last["from"], &last["to"]],
        ["switchover", "node2", "node1"],
        "{store:#}"
    );
    assert!(last["downtime_ms"].is_u64(), "{last:#}");
    assert_eq!(store["containers"]["app"], "RUNNING", "{store:#}");
}

/// The standby should run an agent, and does not: the node that serves warns of it.
fn without_its_agent(cluster: &Cluster) {
    let (node, file) = (cluster.node("node2"), ha_failover::placement::DEFAULT_PATH);
    let before = node.read_file(file).unwrap();
    let more = b"[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.1:2379']\n";
    node.write_file(file, [&before[..], more].concat(), 0o644)
        .unwrap();
    let said = cluster.sh("node1", &format!("{FAILOVER} status --nagios; echo $?"));
    for part in [
        "WARNING",
        "to node2: failover-agent is not responding",
        "\n1\n",
    ] {
        assert!(said.contains(part), "{said}");
    }
    node.write_file(file, before, 0o644).unwrap();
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

/// `failover-statusd` tells what `failover watch` sees.
fn on_a_page(cluster: &Cluster) {
    let programs = start_statusd(cluster);
    for wanted in [
        "ha_failover_serving{resource=\"r0\"} 1",
        "ha_failover_operations_total{resource=\"r0\",request=\"handover\",outcome=\"done\"} 1",
        "ha_failover_peer_device_sent_bytes_total{resource=\"r0\",peer=\"node2\",volume=\"0\"} ",
        "ha_failover_store_unallocated_bytes{resource=\"r0\"} ",
        "ha_failover_standbys{resource=\"r0\"} 1",
        "ha_failover_peer_device_disk_state{resource=\"r0\",peer=\"node2\",volume=\"0\",state=\"UpToDate\"} 1",
    ] {
        metrics_with(cluster, &[wanted]);
    }
    for program in programs {
        program.kill(9).unwrap();
    }
}

/// A store moves there and back, and once more, and then that node loses its power: every record that was acknowledged is
/// there. Nothing of the drill remains.
fn drilled(cluster: &Cluster) {
    let elsewhere = cluster.failover("node2", &["drill", "r0"]);
    assert_eq!(elsewhere.status, Some(1), "{elsewhere:#?}");
    let drill = ["drill", "r0", "--with-power-off", "--svg", "/run/drill.svg"];
    let run = cluster.failover_within("node1", &drill, 3 * DEADLINE);
    let run = run.ok("drill");
    let told = run.events.iter().find(|e| e["event"] == "drill").unwrap();
    let verdict = &told["verdict"];
    assert!(verdict["acknowledged"].as_u64() > Some(100), "{told:#}");
    assert_eq!(told["kept"], true, "{told:#}");
    assert_eq!(told["gaps"].as_array().unwrap().len(), 4, "{told:#}");
    let promise = told["promise"].as_str().unwrap();
    assert!(
        promise.contains("survives the loss of one node"),
        "{promise}"
    );
    let svg = cluster.node("node1").read_file("/run/drill.svg").unwrap();
    let svg = String::from_utf8(svg).unwrap();
    for part in [
        "switchover to node2",
        "node2 loses power",
        ">app</text>",
        "Nothing was lost",
    ] {
        assert!(svg.contains(part), "no {part} in {svg}");
    }
    if let Some(path) = std::env::var_os("DRILL_SVG") {
        std::fs::write(path, svg).unwrap();
    }
    let left = cluster.sh("node1", "/bin/busybox ls -A /srv/store1/containers");
    assert_eq!(left, "app\n");
    cluster.assert_serves("node1");
}

/// `doctor` without arguments looks at this node and, with the key that runs one program, at the other one.
fn looked_over(cluster: &Cluster) {
    let fstab = "/etc/fstab";
    let line = "/dev/drbd0 /srv/store1 btrfs defaults 0 0\n";
    cluster
        .node("node1")
        .write_file(fstab, line, 0o644)
        .unwrap();
    let doctor = std::path::Path::new(FAILOVER).with_file_name("doctor");
    let command = Command::new(doctor).arg("--json").deadline(DEADLINE);
    // A year and half a day.
    let shift = |sign| cluster.sh("node1", &format!("/bin/date -s '{sign}8772 hours'"));
    shift('+');
    let output = cluster.node("node2").run(command).unwrap();
    shift('-');
    cluster.node("node1").write_file(fstab, "", 0o644).unwrap();
    let report: Value =
        serde_json::from_str(&output.stdout_text()).unwrap_or_else(|e| panic!("{e}: {output:?}"));
    assert_eq!(
        report["nodes"],
        serde_json::json!(["node2", "node1"]),
        "{report:#}"
    );
    let findings = report["findings"].as_array().unwrap();
    let of = |code: &str| {
        findings
            .iter()
            .filter(|f| f["code"] == code)
            .collect::<Vec<_>>()
    };
    assert!(
        of("node-not-reached").is_empty() && of("no-placement").is_empty(),
        "{report:#}"
    );
    let said = format!("{:?}", of("clocks-differ"));
    assert!(said.contains("365 days"), "{report:#}");
    let [mount] = of("fstab-automount")[..] else {
        panic!("{report:#}")
    };
    assert_eq!(
        (&mount["node"], &mount["evidence"][0]["file"]),
        (&"node1".into(), &fstab.into()),
        "{mount:#}"
    );
}

#[test]
fn one_command_from_any_node() {
    let Some(cluster) = boot("switch") else {
        return;
    };
    cluster.serve();
    let seen = overview(&cluster, "node2");
    testkit::assert_standby_ready(&seen, "node1", "node2");
    assert_eq!(seen["nodes"]["node1"]["containers"][0], 1, "{seen:#}");
    on_a_terminal(&cluster);
    on_a_page(&cluster);
    looked_over(&cluster);
    without_its_agent(&cluster);

    switchovers_are_recorded(&cluster);
    plans_change_nothing(&cluster);
    maintenance_drains_a_node(&cluster);
    findings_of_the_peer_refuse(&cluster);
    a_failed_target_causes_a_rollback(&cluster);
    drilled(&cluster);
    an_unreachable_peer_blocks_a_switchover(&cluster);
}

/// From the node that serves, from the node that will serve, and with the
/// target named.
fn switchovers_are_recorded(cluster: &Cluster) {
    let reason = ["--reason", "the test: one after the other"];
    for (from, arguments, serves) in [
        ("node1", &["switch", "r0"][..], "node2"),
        ("node1", &["switch", "r0", "--to", "node1"], "node1"),
        ("node1", &["switch", "--from", "node1"], "node2"),
        // A picture that cannot be written does not make it a failure.
        ("node2", &["switch", "r0", "--svg", "/proc/no.svg"], "node1"),
    ] {
        let run = cluster.failover(from, &[arguments, &reason].concat());
        let run = run.ok("switch");
        assert!(
            run.end()["gap_ms"].is_u64() || arguments.contains(&"--from"),
            "{run:#?}"
        );
        cluster.assert_serves(serves);
    }
    let again = cluster.failover("node2", &["switch", "r0", "--to", "node1"]);
    assert!(again.ok("nothing to do").steps().is_empty());
    // Each node has recorded what it did, and who wanted it.
    for (node, request) in [("node1", "handover"), ("node2", "release")] {
        let history = cluster.failover(node, &["history", "r0"]).events[0].clone();
        let last = history["operations"]
            .as_array()
            .unwrap()
            .last()
            .unwrap()
            .clone();
        assert_eq!(last["request"], request, "{last:#}");
        assert_eq!(last["reason"], reason[1], "{last:#}");
        assert_eq!(last["outcome"], "done", "{last:#}");
    }

    let record = "/srv/store1/.ha-failover/owner.json";
    let record = cluster.node("node1").read_file(record).unwrap();
    let record: Value = serde_json::from_slice(&record).unwrap();
    assert_eq!(record["reason"], reason[1], "{record:#}");
}

/// Plans: for the current state, and for a supposed one.
fn plans_change_nothing(cluster: &Cluster) {
    let planned = cluster
        .failover("node2", &["plan", "switch", "r0"])
        .ok("plan");
    assert_eq!(planned.events[0]["plan"]["from"], "node1", "{planned:#?}");
    assert_eq!(
        cluster.failover("node1", &["why", "r0", "node2"]).status,
        Some(0)
    );
    let lost = ["plan", "--what-if", "node1=lost", "takeover", "r0"];
    let planned = cluster.failover("node2", &lost).ok("plan of a loss");
    let steps = planned.events[0]["plan"]["steps"].as_array().unwrap();
    assert_eq!(steps[0]["action"]["do"], "promote-fenced", "{planned:#?}");
    for command in [
        &["switch", "--from", "node1"][..],
        &["maintenance", "node1", "on"],
    ] {
        let planned = cluster.failover("node2", &[&["plan"], command].concat());
        let planned = planned.ok("plan of a node's moves");
        assert_eq!(planned.events[0]["plan"]["to"], "node2", "{planned:#?}");
    }
    let planned = cluster
        .failover("node1", &["plan", "shutdown"])
        .ok("plan of a shutdown");
    let first = |n: usize| &planned.events[n]["plan"]["steps"][0]["action"]["do"];
    assert_eq!(
        (first(0), first(1)),
        (&"stop-container".into(), &"take-down".into()),
        "{planned:#?}"
    );
    let planned = cluster.failover("node2", &["plan", "boot"]).ok("plan boot");
    assert_eq!(planned.events[0]["event"], "stays", "{planned:#?}");
    let refused = cluster.failover("node2", &["plan", "takeover-all", "node1"]);
    assert!(
        refused.codes().contains(&"peer-connected".into()),
        "{refused:#?}"
    );
    cluster.assert_serves("node1");
}

/// Maintenance, started from the other node: the service moves away, and
/// does not return until maintenance ends.
fn maintenance_drains_a_node(cluster: &Cluster) {
    let reason = ["--reason", "Ann: new memory"];
    let on = ["maintenance", "node1", "on"];
    assert_eq!(cluster.failover("node2", &on).status, Some(2));
    let on = [&on[..], &reason].concat();
    let mut leaves = cluster.spawn("node2", &on);
    leaves.until("stop-container");
    // From the beginning.
    let kept_empty = || cluster.status("node1")["facts"]["maintenance"].is_object();
    assert!(kept_empty());
    leaves.wait().ok("maintenance");
    cluster.assert_serves("node2");
    let refused = cluster.failover("node2", &["switch", "r0"]);
    assert_eq!(refused.codes(), ["maintenance"], "{refused:#?}");
    let why = cluster.failover("node2", &["why", "r0", "node1"]);
    assert_eq!(why.status, Some(3), "{why:#?}");
    cluster
        .failover("node1", &["maintenance", "node1", "off"])
        .ok("maintenance is over");
    cluster.failover("node2", &["switch", "r0"]).ok("back");
    cluster.assert_serves("node1");
}

/// Findings of the other node are reported here, and nothing was changed.
fn findings_of_the_peer_refuse(cluster: &Cluster) {
    let on = ["maintenance", "node1", "on", "--reason", "Ann: new memory"];
    let kept_empty = || cluster.status("node1")["facts"]["maintenance"].is_object();
    let config = "/srv/store1/containers/app/config";
    let good = cluster.node("node1").read_file(config).unwrap();
    let bad = [&good[..], b"lxc.net.0.type = nothing\n"].concat();
    cluster
        .node("node1")
        .write_file(config, bad, 0o600)
        .unwrap();
    let refused = cluster.failover("node2", &["switch", "r0"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    assert!(
        refused.codes().contains(&"container-config".to_owned()),
        "{refused:#?}"
    );
    // A node that could not be emptied is not in maintenance either.
    let refused = cluster.failover("node2", &on);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    assert!(!kept_empty());
    cluster
        .node("node1")
        .write_file(config, good, 0o600)
        .unwrap();
    cluster.assert_serves("node1");
}

/// The other node fails after this one has released for good: this one
/// starts the service again.
fn a_failed_target_causes_a_rollback(cluster: &Cluster) {
    let mounts = |limit: &str| {
        let node2 = cluster.node("node2");
        node2
            .write_file("/proc/sys/fs/mount-max", limit, 0o644)
            .unwrap();
    };
    mounts("1");
    let back = cluster.failover("node2", &["switch", "r0"]);
    assert_eq!(back.status, Some(4), "{back:#?}");
    cluster.assert_serves("node1");
    mounts("100000");
}

/// Without the other node there is a status, but no move.
fn an_unreachable_peer_blocks_a_switchover(cluster: &Cluster) {
    let alone = overview(cluster, "node1");
    assert!(alone["nodes"]["node2"]["unknown"].is_string(), "{alone:#}");
    let refused = cluster.failover("node1", &["switch", "r0"]);
    assert_eq!(refused.status, Some(1), "{refused:#?}");
    let error = &refused.events[0];
    let told = |key: &str, text: &str| error[key].as_str().is_some_and(|t| t.contains(text));
    assert!(
        told("message", "node2: ") && told("remedy", "`failover takeover-all node2`"),
        "{refused:#?}"
    );
    // Its writes are suspended by now.
    assert_eq!(cluster.serving(), ["node1"]);
}

/// An unknown key, and a node that continues to serve.
#[test]
fn a_signal_in_the_middle() {
    let Some(cluster) = boot("switch-signal") else {
        return;
    };
    cluster.serve();
    // The target waits; the source has a container that needs time to stop.
    let mut switch = cluster.spawn("node2", &["switch", "r0"]);
    switch.until("stop-container");
    cluster.signal("node2", "INT");
    let ended = switch.wait();
    assert_eq!(ended.status, Some(4), "{ended:#?}");
    let begun = std::time::Instant::now();
    while cluster.serving() != ["node1"] {
        assert!(begun.elapsed() < DEADLINE);
        std::thread::sleep(Duration::from_millis(200));
    }
    cluster.failover("node2", &["switch", "r0"]).ok("again");
    cluster.assert_serves("node2");

    // Killed in the middle: both processes on this node end, and with them this
    // node's part.
    let die = ["--die-at", "after:unmount", "switch", "r0"];
    let killed = cluster.failover("node2", &die);
    assert!(!matches!(killed.status, Some(0..=6)), "{killed:#?}");
    // The other node still waits for it: the same command there carries on.
    let begun = std::time::Instant::now();
    loop {
        let again = cluster.failover("node1", &["switch", "r0"]);
        if again.status == Some(0) {
            break;
        }
        assert!(begun.elapsed() < DEADLINE, "{again:#?}");
        std::thread::sleep(Duration::from_secs(1));
    }
    cluster.assert_serves("node1");

    // The node that takes over is killed: the same command from the other one does not turn the move round.
    let die = ["--die-at", "after:mount", "switch", "r0"];
    let killed = cluster.failover("node2", &die);
    assert!(!matches!(killed.status, Some(0..=6)), "{killed:#?}");
    cluster
        .failover("node1", &["switch", "r0"])
        .ok("carried on from the other node");
    cluster.assert_serves("node2");
}

/// What a command draws on a terminal.
fn drawn(cluster: &Cluster, command: &str) -> String {
    let script = format!("TERM=xterm script -qec 'stty cols 100 rows 24; {command}' /dev/null");
    cluster.sh("node1", &script)
}

#[test]
#[ignore = "takes minutes"]
fn deep_long_work_is_shown() {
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

/// A drill leaves nothing behind, and `--nagios` has a word for each state.
#[test]
#[ignore = "takes minutes"]
fn deep_a_drill_is_interrupted() {
    let Some(cluster) = boot("drill") else {
        return;
    };
    cluster.serve();
    let left = || cluster.sh("node1", "ls -A /srv/store1/containers");
    let mut drill = cluster.spawn("node1", &["drill", "r0"]);
    drill.until("await-ready");
    cluster.signal("node1", "INT");
    let ended = drill.wait();
    assert_eq!(ended.status, Some(4), "{ended:#?}");
    assert_eq!(left(), "app\n");
    cluster.assert_serves("node1");

    cluster.failover("node1", &["--die-at", "after:demote", "drill", "r0"]);
    cluster.await_status("node2", "it serves", |facts| {
        facts["ledger"]["serving"] == true
    });
    let begun = std::time::Instant::now();
    while cluster
        .failover("node1", &["switch", "r0", "--to", "node1"])
        .status
        != Some(0)
    {
        assert!(
            begun.elapsed() < DEADLINE,
            "{:#}",
            overview(&cluster, "node1")
        );
        cluster.failover("node2", &["drill", "r0", "--clean"]);
    }
    cluster
        .failover("node1", &["drill", "r0", "--clean"])
        .ok("clean");
    assert_eq!(left(), "app\n");

    let nagios = |options: &str, word: &str, status: u8| {
        let said = cluster.sh(
            "node1",
            &format!("{FAILOVER} {options} status --nagios; echo $?"),
        );
        let fits = said.starts_with(&format!("FAILOVER {word}: "))
            && said.ends_with(&format!("\n{status}\n"));
        assert!(fits, "{said}");
    };
    nagios("", "OK", 0);
    nagios("--node stranger", "UNKNOWN", 3);
    cluster.failover("node1", &["stop", "r0"]).ok("stop");
    nagios("", "CRITICAL", 2);
}

/// Faults move the metrics. `RECORD=write` keeps them in statusd/recorded, for the test of the alerts.
#[test]
#[ignore = "takes minutes"]
fn deep_metrics_of_faults() {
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
