//! The faults that can happen to two nodes in manual mode: see docs/internals/faults.md.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::Duration;

use serde_json::Value;
use testkit::{Cluster, DRBD_CONF, PLACEMENT, Run, WRITER, conf_with};
use uml_lab::{Command, Disk, DiskFault, Policy};

/// Served by node1; its container writes numbers, both disks are identical.
fn serve(name: &str, conf: &str, disks: &[Disk]) -> Option<Cluster> {
    let cluster = Cluster::builder(name, conf, PLACEMENT)
        .disks(disks)
        .boot()?;
    let node = cluster.node("node1");
    node.write_file("/run/rootfs/rc", WRITER, 0o644).unwrap();
    cluster.serve();
    cluster.await_more_numbers("node1", 0);
    Some(cluster)
}

/// Options with which a takeover is accepted without `fencing resource-and-stonith`.
const STALE: [&str; 2] = [
    "--declare-data-current",
    "the test: what it acknowledged alone may go",
];

fn plain() -> Disk {
    Disk::new("192M")
}

fn message(run: &Run) -> String {
    let of = |e: &Value| format!("{} {}\n", e["message"], e["note"]);
    run.events.iter().map(of).collect()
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

/// A placement with another fence agent, which is a script on node2.
fn agent(cluster: &Cluster, status: &str, off: &str) -> [&'static str; 2] {
    let node = cluster.node("node2");
    for (path, script) in [("/run/agent-status", status), ("/run/agent-off", off)] {
        node.write_file(path, format!("#!/bin/sh\n{script}\n"), 0o755)
            .unwrap();
    }
    let placement = PLACEMENT
        .replace(
            "/run/lab/power\", \"status",
            "/run/agent-status\", \"status",
        )
        .replace("/run/lab/power\", \"off", "/run/agent-off\", \"off")
        .replace(
            "method = \"command\"",
            "method = \"command\"\ndeadline = \"2s\"",
        );
    node.write_file("/run/agent.toml", placement, 0o644)
        .unwrap();
    ["--placement", "/run/agent.toml"]
}

/// Runs a command on two nodes, or twice on one, at the same moment.
fn twice(cluster: &Cluster, first: (&str, &[&str]), second: (&str, &[&str])) -> [Run; 2] {
    std::thread::scope(|scope| {
        let other = scope.spawn(|| cluster.failover(second.0, second.1));
        let run = cluster.failover(first.0, first.1);
        [run, other.join().unwrap()]
    })
}

#[test]
fn manual_mode_scenarios() {
    let boot = || serve("failover-faults", &conf_with(""), &[plain()]);
    testkit::scenario::run(
        boot,
        Cluster::ensure_healthy,
        testkit::scenarios![
            clocks_differ_and_jump,
            the_target_lacks_a_bridge,
            the_container_configuration_is_invalid,
            a_brief_reader_blocks_nothing,
            a_command_runs_twice_at_once,
            the_container_is_frozen,
            the_container_ignores_its_shutdown,
            the_store_is_full,
            the_network_is_partitioned,
            the_fence_agent_fails,
            a_handler_vetoes_the_resync
        ],
    );
}

fn partition(cluster: &Cluster) {
    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node2");
}

fn reconnect(cluster: &Cluster) {
    cluster.lab.wire("repl").heal_all();
    await_together(cluster);
}

/// The clocks of the nodes differ by an hour, and jump during a handover: nothing depends on them.
// Fault 44
// Fault 60
fn clocks_differ_and_jump(cluster: &Cluster) {
    let written = cluster.acknowledged("node1");
    cluster.node("node1").shift_clock(-3_600_000).unwrap();
    let mut target = cluster.spawn("node2", &["handover", "r0"]);
    target.until("await-peer-secondary");
    cluster.node("node2").shift_clock(3_600_000).unwrap();
    cluster.failover("node1", &["release", "r0"]).ok("release");
    let target = target.wait().ok("handover");
    assert_eq!(target.end()["epoch"], 2);
    assert!(
        target.end()["ms"].as_u64().unwrap() < 600_000,
        "{target:#?}"
    );
    cluster.node("node2").shift_clock(-7_200_000).unwrap();
    cluster.switch_over("node2", "node1");
    for node in ["node1", "node2"] {
        cluster.node(node).shift_clock(0).unwrap();
    }
    cluster.assert_kept("node1", written);
}

/// The target lacks a bridge: it refuses before it waits to take over, so nothing stops here.
// Fault 42
fn the_target_lacks_a_bridge(cluster: &Cluster) {
    cluster.sh(
        "node2",
        "/bin/busybox ip link set br0 down; /bin/busybox brctl delbr br0",
    );
    let refused = cluster.failover("node2", &["handover", "r0"]);
    assert_eq!(refused.codes(), ["bridge-missing"], "{refused:#?}");
    cluster.create_bridge_and_image("node2");
}

/// A configuration that no node could load or start: refused before anything stops.
// Fault 43
fn the_container_configuration_is_invalid(cluster: &Cluster) {
    let config = "/srv/store1/containers/app/config";
    let good = cluster.node("node1").read_file(config).unwrap();
    for wrong in ["lxc.rootfs.path =", "lxc.no.such.key = 1"] {
        cluster.sh("node1", &format!("echo '{wrong}' >> {config}"));
        let refused = cluster.failover("node1", &["release", "r0", "--alone"]);
        // Then its processes belong to no known container, so they are reported, too.
        let codes = refused.codes();
        let told = codes.contains(&"container-config".to_owned());
        assert_eq!((refused.status, told), (Some(3), true), "{refused:#?}");
    }
    cluster
        .node("node1")
        .write_file(config, good, 0o644)
        .unwrap();
}

/// A short access to the store, as by another `failover` that reads its state, delays nothing.
fn a_brief_reader_blocks_nothing(cluster: &Cluster) {
    let look = "exec 3</srv/store1/containers/app/config; sleep 1.5";
    let look = Command::new("/bin/busybox").args(["sh", "-c", look]);
    let passing = cluster.node("node1").spawn(look).unwrap();
    let plan = cluster.failover("node1", &["plan", "release", "r0", "--alone"]);
    assert_eq!(plan.status, Some(0), "{plan:#?}");
    passing.wait(testkit::DEADLINE).unwrap();
}

/// The same command twice at once: one does the work, the other names that process.
// Fault 46
fn a_command_runs_twice_at_once(cluster: &Cluster) {
    let mut target = cluster.spawn("node2", &["handover", "r0"]);
    target.until("await-peer-secondary");
    let second = cluster.failover("node2", &["handover", "r0"]);
    assert!(message(&second).contains("held by process"), "{second:#?}");
    let release: &[&str] = &["release", "r0", "--alone"];
    let both = twice(cluster, ("node1", release), ("node1", release));
    target.wait().ok("handover");
    let done = both.iter().filter(|r| r.status == Some(0)).count();
    let told = both
        .iter()
        .filter(|r| message(r).contains("held by process"))
        .count();
    assert!(done == 2 || (done, told) == (1, 1), "{both:#?}");
    cluster.assert_serves("node2");
    // On both nodes at once while no node serves: one of them does.
    cluster.failover("node2", &["stop", "r0"]).ok("stop");
    let start: &[&str] = &["start", "r0"];
    let both = twice(cluster, ("node1", start), ("node2", start));
    assert_eq!(both[1].status, Some(0), "the owner starts: {both:#?}");
    let code = &both[0].codes()[0];
    assert!(
        code == "owned-by-peer" || code == "peer-primary",
        "{both:#?}"
    );
    cluster.assert_serves("node2");
    cluster.switch_over("node2", "node1");
}

/// A frozen container does not react to a shutdown, and starting does not thaw it: refused before anything is done.
// Fault 36
fn the_container_is_frozen(cluster: &Cluster) {
    let lxc = |verb: &str| format!("/bin/lxc-{verb} -P /srv/store1/containers -n app");
    cluster.sh("node1", &lxc("freeze"));
    for command in [&["release", "r0", "--alone"][..], &["start", "r0"]] {
        let refused = cluster.failover("node1", command);
        assert_eq!(refused.codes(), ["container-state"], "{refused:#?}");
    }
    cluster.sh("node1", &lxc("unfreeze"));
}

/// A container that ignores the shutdown is killed at its deadline, and the store can be unmounted.
// Fault 35
fn the_container_ignores_its_shutdown(cluster: &Cluster) {
    let config = "/srv/store1/containers/app/config";
    cluster.sh(
        "node1",
        &format!("/bin/busybox sed -i s/SIGUSR1/SIGWINCH/ {config}"),
    );
    let stop = cluster
        .failover("node1", &["stop", "r0"])
        .ok("stop")
        .show("ignores shutdown");
    testkit::assert_names(&stop.step("stop-container")["note"], &["10 s", "killed"]);
    cluster.sh(
        "node2",
        "! /bin/busybox ps | /bin/busybox grep -q '[s]leep 1000'",
    );
    cluster.failover("node1", &["start", "r0"]).ok("start");
    cluster.sh(
        "node1",
        &format!("/bin/busybox sed -i s/SIGWINCH/SIGUSR1/ {config}"),
    );
}

/// No space for a snapshot: this is reported, and the handover continues without one.
// Fault 39
fn the_store_is_full(cluster: &Cluster) {
    cluster.node("node1").fill("/srv/store1", 0).unwrap();
    let full = cluster.failover("node1", &["snapshot", "r0", "app", "--name", "full"]);
    eprintln!(
        "snapshot of a full store: {:?} {}",
        full.status,
        full.end()["message"]
    );
    cluster.switch_over("node1", "node2");
    cluster.node("node2").unfill("/srv/store1").unwrap();
    cluster.switch_over("node2", "node1");
}

/// Both nodes live but cannot reach each other: no second node starts to serve, whatever the agent reports.
// Fault 24
fn the_network_is_partitioned(cluster: &Cluster) {
    partition(cluster);
    let refused = cluster.failover("node2", &["start", "r0"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    let operator = PLACEMENT.replace("method = \"command\"", "method = \"operator\"");
    let operator: Vec<&str> = operator
        .lines()
        .filter(|l| !l.contains("/run/lab/power"))
        .collect();
    let node2 = cluster.node("node2");
    node2
        .write_file("/run/operator.toml", operator.join("\n"), 0o644)
        .unwrap();
    let refused = cluster.failover(
        "node2",
        &["--placement", "/run/operator.toml", "takeover", "r0"],
    );
    // Nothing can prove that the other node is off, and it may have continued to write.
    assert_eq!(
        refused.codes(),
        ["freshness-not-proved", "no-fence-method"],
        "{refused:#?}"
    );
    reconnect(cluster);
}

/// A fence agent that lies, fails or does not answer in time proves nothing.
// Fault 26
// Fault 57
fn the_fence_agent_fails(cluster: &Cluster) {
    partition(cluster);
    for (what, status, off, says) in [
        ("lies", "exit 0", "exit 0", "reads back as on"),
        ("fails", "exit 0", "exit 1", "exit status 1"),
        ("cannot tell", "exit 3", "exit 0", "exit status 3"),
        ("does not answer", "exit 0", "exec sleep 1000", "2 s"),
        (
            "is late",
            "test -e /run/late && exit 2; exit 0",
            // One process continues in a session that the agent has lost, like a power switch would; the other one is
            // killed with the agent.
            "(sleep 4; touch /run/ended) & setsid sh -c '(sleep 4; touch /run/late) &'; exec sleep 1000",
            "2 s",
        ),
    ] {
        let placement = agent(cluster, status, off);
        let refused = cluster.failover(
            "node2",
            &[&placement[..], &["takeover", "r0"], &STALE].concat(),
        );
        eprintln!("an agent that {what}: {}", message(&refused));
        assert_eq!(refused.status, Some(1), "{what}: {refused:#?}");
        assert!(
            message(&refused).contains(says),
            "{what}: {}",
            message(&refused)
        );
        assert!(refused.steps().is_empty(), "{what}: {refused:#?}");
    }
    // The late success has no effect.
    cluster.sh(
        "node2",
        "/bin/busybox sleep 5; test -e /run/late && ! test -e /run/ended",
    );
    assert_eq!(
        cluster.status("node2")["facts"]["drbd"]["role"],
        "Secondary"
    );
    cluster.assert_serves("node1");
    reconnect(cluster);
}

/// The kernel asks the operator's program before the resync, and uses its answer; a call of `failover` in that
/// program, which would wait for DRBD, is refused.
fn a_handler_vetoes_the_resync(cluster: &Cluster) {
    let node2 = cluster.node("node2");
    partition(cluster);
    cluster.sh("node1", "echo resync >/srv/store1/missed; sync");
    let asks = format!(
        "{} --json status r0 > /run/asked; exit 4",
        testkit::FAILOVER
    );
    let handlers = format!(
        "[before-resync-target]\nrun = [\"/bin/sh\", \"-c\", \"{asks}\"]\ndecides = true\n"
    );
    node2
        .write_file("/etc/ha-failover/handlers.toml", handlers, 0o644)
        .unwrap();
    cluster.lab.wire("repl").heal_all();
    cluster.await_status("node2", "given up", |f| {
        matches!(testkit::peer(f)["link"].as_str(), None | Some("StandAlone"))
    });
    let asked = String::from_utf8(node2.read_file("/run/asked").unwrap()).unwrap();
    let asked = Run::parse(None, &asked, String::new());
    assert_eq!(asked.events[0]["event"], "error", "{asked:#?}");
    testkit::assert_names(&asked.events[0]["message"], &["handler"]);
    cluster.sh("node2", "/bin/busybox rm /etc/ha-failover/handlers.toml");
    for node in ["node1", "node2"] {
        cluster.failover(node, &["up", "r0"]).ok("up");
    }
    await_together(cluster);
    cluster.assert_serves("node1");
}

/// Both nodes are lost one after the other, the second one as the new owner: its writes to places where the first one
/// had written before are marked in its activity log, so that the first one receives them. The copies are compared.
// Fault 47
#[test]
fn what_a_new_owner_writes_is_noted() {
    let Some(cluster) = serve("failover-noted", &testkit::fenced(), &[plain()]) else {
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
fn deep_bad_lines() {
    let conf = conf_with("").replace(testkit::DRBD_TIMERS, "");
    let Some(cluster) = serve("failover-lines", &conf, &[plain()]) else {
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
fn deep_the_owner_hangs_and_goes_on() {
    let conf = testkit::fenced().replace(testkit::DRBD_TIMERS, "");
    let Some(cluster) = serve("failover-standstill", &conf, &[plain()]) else {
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

/// Failing disks: the owner's, the other one, the owner's without a link, both.
// Fault 29
// Fault 30
// Fault 31
// Fault 40
#[test]
#[ignore = "deep"]
fn deep_disks_fail() {
    let breakable = [Disk::new("192M").faults()];
    let conf = conf_with("on-io-error detach;");
    let Some(cluster) = serve("failover-disks", &conf, &breakable) else {
        return;
    };
    let disk = |node: &str| cluster.node(node).disk(0);
    let again = |node: &str| {
        disk(node).heal().unwrap();
        if cluster.failover(node, &["up", "r0"]).status != Some(0) {
            panic!("{node}: {:#}", cluster.status(node));
        }
        await_together(&cluster);
    };

    // The disk of the other node: it must not serve.
    disk("node2").inject(DiskFault::FailWrites).unwrap();
    cluster.await_status("node2", "without a disk", |f| local(f) == "Diskless");
    let before = cluster.numbers("node1");
    let refused = cluster.failover("node2", &["handover", "r0"]);
    assert!(
        refused.codes().contains(&"disk-not-up-to-date".to_owned()),
        "{refused:#?}"
    );
    let refused = cluster.failover("node1", &["release", "r0", "--alone"]);
    assert!(
        refused
            .codes()
            .contains(&"peer-disk-not-up-to-date".to_owned()),
        "{refused:#?}"
    );
    cluster.await_more_numbers("node1", before);
    again("node2");

    // The owner's disk: the service continues on the other node's disk, and is handed over.
    disk("node1").inject(DiskFault::Fail).unwrap();
    cluster.await_status("node1", "without a disk", |f| local(f) == "Diskless");
    cluster.await_more_numbers("node1", cluster.numbers("node1") + 1);
    let before = cluster.acknowledged("node1");
    cluster.switch_over("node1", "node2");
    cluster.assert_serves("node2");
    cluster.assert_kept("node2", before);
    again("node1");

    // The owner's disk and the link: no data can be read or written. Nothing hangs, and no second node serves.
    cluster.switch_over("node2", "node1");
    cluster.lab.wire("repl").cut_all();
    cluster.await_disconnected("node1");
    disk("node1").inject(DiskFault::Fail).unwrap();
    cluster.await_status("node1", "without a disk", |f| local(f) != "UpToDate");
    let status = cluster.status("node1");
    eprintln!("disk and link: {}", status["summary"]);
    let refused = cluster.failover("node1", &["release", "r0", "--alone"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
    // Btrfs accepts no more writes; that is reported, and nothing is started or stopped automatically.
    cluster.await_status("node1", "read-only", |f| {
        f["mount"]["store"]["read_only"] == true
    });
    let refused = cluster.failover("node1", &["start", "r0"]);
    assert!(
        refused.codes().contains(&"store-read-only".to_owned()),
        "{refused:#?}"
    );
    // The solution: the owner is switched off, and the other node serves the common data.
    cluster.await_disconnected("node2");
    cluster
        .failover("node2", &[&["takeover", "r0"][..], &STALE].concat())
        .ok("takeover");
    cluster.assert_serves("node2");
    cluster.lab.wire("repl").heal_all();

    // Both disks: the node that serves reports it, and every command ends.
    disk("node2").inject(DiskFault::Fail).unwrap();
    cluster.await_status("node2", "without a disk", |f| local(f) != "UpToDate");
    cluster.await_status("node2", "read-only", |f| {
        f["mount"]["store"]["read_only"] == true
    });
    let refused = cluster.failover("node2", &["release", "r0", "--alone"]);
    assert_eq!(refused.status, Some(3), "{refused:#?}");
}

/// A resync that is interrupted by the link, by its target, or by its source: an incomplete copy is never served.
// Fault 34
#[test]
#[ignore = "deep"]
fn deep_a_resync_is_interrupted() {
    let conf = DRBD_CONF.replace("c-min-rate 0; resync-rate 200M", "resync-rate 4M");
    let Some(cluster) = serve("failover-resync", &conf, &[plain()]) else {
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

/// The DRBD module is removed during a command: the command ends with a clear error, and the next one works.
// Fault 59
#[test]
#[ignore = "deep"]
fn deep_the_module_goes() {
    let Some(cluster) = serve("failover-rmmod", &conf_with(""), &[plain()]) else {
        return;
    };
    let mut armed = cluster.spawn("node2", &["handover", "r0"]);
    armed.until("await-peer-secondary");
    cluster.node("node2").run_test("down_by_hand").unwrap();
    cluster.sh("node2", "/bin/busybox rmmod drbd");
    let run = armed.wait();
    eprintln!("armed, and the module went: {}", run.end());
    assert!(matches!(run.status, Some(1 | 4)), "{run:#?}");
    let refused = cluster.failover("node2", &["handover", "r0"]);
    assert!(
        refused.codes().contains(&"module-not-loaded".to_owned()),
        "{refused:#?}"
    );
    cluster.assert_serves("node1");
    cluster.failover("node2", &["up", "r0"]).ok("up");
    await_together(&cluster);
    cluster.switch_over("node1", "node2");
}

/// Inside a node: the action of an operator who does not know `failover`.
#[test]
#[ignore = "runs inside a node"]
fn down_by_hand() {
    let drbd = drbd_nl::Drbd::open().unwrap();
    let resource = drbd_nl::ResourceName::new("r0").unwrap();
    let operation = drbd_nl::Operation::Down { resource };
    let outcome = drbd.run(&operation, Duration::from_secs(20)).unwrap();
    assert_eq!(outcome, drbd_nl::Outcome::Done);
}

/// A container with more processes than one signal reaches, and one that waits for a disk that does not answer: all
/// processes of the first are killed, the second is reported as an error.
// Fault 37
#[test]
#[ignore = "deep"]
fn deep_containers_that_do_not_stop() {
    let conf = conf_with("").replace(
        "on node1 { device /dev/drbd0; disk /dev/ubda;",
        "on node1 { device /dev/drbd0; disk /dev/dm-0;",
    );
    let placement = PLACEMENT.replace("stop_deadline = \"10s\"", "stop_deadline = \"6s\"");
    let Some(cluster) = Cluster::builder("failover-stubborn", &conf, &placement)
        .disks(&[plain()])
        .boot()
    else {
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
