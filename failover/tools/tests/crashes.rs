//! `kill -9` of `failover` at its steps, on both nodes of a handover: running it again reaches the goal.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;

use ha_node::state::ledger::StateDir;
use testkit::{Cluster, DEADLINE, Run};
use uml_lab::{Command, Disk, Lab};

const RELEASE: &[&str] = &[
    "stop-container",
    "unmount",
    "demote",
    "await-peer-primary",
    "record-peer-owns",
];
const HANDOVER: &[&str] = &[
    "await-peer-secondary",
    "promote",
    "mount",
    "verify-store",
    "check-containers",
    "claim",
    "start-container",
    "announce",
    "await-ready",
];

/// Which side dies, and where.
#[derive(Clone, Debug)]
struct Case {
    source: bool,
    at: String,
}

/// Before the step, at each point inside it directly after a change to the system, and after it.
fn points(step: &str) -> Vec<String> {
    let inside = ha_core::model::action::points(step);
    let inside = inside.iter().map(|point| format!("in:{step}:{point}"));
    [format!("before:{step}")]
        .into_iter()
        .chain(inside)
        .chain([format!("after:{step}")])
        .collect()
}

fn all() -> Vec<Case> {
    let side = |source: bool, steps: &[&str]| -> Vec<Case> {
        let at = steps.iter().flat_map(|step| points(step));
        at.map(|at| Case { source, at }).collect()
    };
    [side(true, RELEASE), side(false, HANDOVER)].concat()
}

fn killed(run: &Run) -> bool {
    run.status.is_none()
}

/// One handover in which a node's command is killed, followed by what an operator does: run it again.
fn play(cluster: &Cluster, case: &Case, from: &str, to: &str) {
    let die = ["--die-at", case.at.as_str()];
    let with = |command: &'static str, dies: bool| -> Vec<&str> {
        if dies {
            [&[command, "r0"][..], &die[..]].concat()
        } else {
            vec![command, "r0"]
        }
    };
    let mut target = cluster.spawn(to, &with("handover", !case.source));
    target.until("await-peer-secondary");
    let mut release = with("release", case.source);
    if !case.source {
        // It may be dead before it is asked.
        release.push("--alone");
    }
    let source = cluster.failover(from, &release);
    assert_eq!(killed(&source), case.source, "{case:?}: {source:#?}");
    let (dead, at) = if case.source {
        (from, &case.at)
    } else {
        (to, &case.at)
    };
    if case.source {
        cluster.assert_dead(dead, at);
        // The rerun continues; the target still waits, or has the store already.
        let again = cluster
            .failover(from, &["release", "r0"])
            .ok("release again");
        eprintln!("{case:?}: the rerun of release did {:?}", again.steps());
        target.wait().ok("handover");
    } else {
        let target = target.wait();
        assert!(killed(&target), "{case:?}: {target:#?}");
        cluster.assert_dead(dead, at);
        // Both never served at the same time, whatever the killed target left behind.
        assert!(
            cluster.serving().len() <= 1,
            "{case:?}: {:?}",
            cluster.serving()
        );
        if source.status == Some(4) {
            // It started the service again, because no node took over.
            cluster.assert_serves(from);
            cluster.switch_over(from, to);
        } else {
            source.ok("release");
            let again = cluster
                .failover(to, &["handover", "r0"])
                .ok("handover again");
            eprintln!("{case:?}: the rerun of handover did {:?}", again.steps());
        }
    }
    cluster.assert_serves(to);
    cluster.assert_clean(at);
    for node in [from, to] {
        let ledger = cluster.status(node)["facts"]["ledger"].clone();
        assert_eq!(ledger["owner"], to, "{case:?}: {node}: {ledger}");
        assert_eq!(ledger["serving"], to == node, "{case:?}: {node}: {ledger}");
        assert!(
            cluster.status(node)["facts"]["open"].is_null(),
            "{case:?}: {node}"
        );
    }
}

fn play_all(name: &str, cases: &[Case]) {
    let Some(cluster) = Cluster::boot(name) else {
        return;
    };
    cluster.serve();
    let (mut from, mut to) = ("node1", "node2");
    for case in cases {
        eprintln!("{case:?}: {from} to {to}");
        play(&cluster, case, from, to);
        (from, to) = (to, from);
    }
}

/// Two kill points on each node, selected by a seed that is printed.
// Fault 45
#[test]
fn rerun_completes_a_switchover_killed_at_random_points() {
    let seed = std::env::var("CRASH_SEED")
        .ok()
        .and_then(|s| s.parse().ok())
        .unwrap_or_else(|| u64::from(std::process::id()));
    eprintln!("CRASH_SEED={seed}");
    let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut pick = |from: Vec<Case>| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let n = usize::try_from(random % from.len() as u64).unwrap();
        from[n].clone()
    };
    let cases: Vec<Case> = [true, false, true, false]
        .into_iter()
        .map(|source| pick(all().into_iter().filter(|c| c.source == source).collect()))
        .collect();
    play_all("failover-crash", &cases);
}

/// Every kill point of both sides.
// Fault 45
#[test]
#[ignore = "deep"]
fn deep_rerun_completes_a_switchover_killed_at_every_point() {
    play_all("failover-crash-all", &all());
}

const TAKEOVER: &[&str] = &[
    "promote-fenced",
    "mount",
    "verify-store",
    "check-containers",
    "claim",
    "start-container",
    "announce",
    "await-ready",
];

/// The owner loses its power; the takeover is killed at each of `at`, and run again. Both nodes in turn.
fn takeovers(name: &str, at: &[String]) {
    let conf = testkit::fenced();
    let Some(cluster) = Cluster::boot_with(name, &conf, testkit::PLACEMENT) else {
        return;
    };
    cluster.serve();
    let (mut owner, mut other) = ("node1", "node2");
    let last = at.len();
    for (n, at) in at.iter().enumerate() {
        eprintln!("takeover on {other}, killed at {at}");
        let mark = format!("{n}: {at}\n");
        let store = "/srv/store1/mark";
        let node = cluster.node(owner);
        node.write_file(store, mark.as_str(), 0o644).unwrap();
        node.run_ok(["/bin/busybox", "sync"]).unwrap();
        let before = cluster.status(owner)["facts"]["ledger"]["epoch"].clone();
        node.kill().unwrap();
        let mut command = vec!["takeover", "r0"];
        let word = "the test: it was killed";
        if at.contains("promote-unfenced") {
            command.extend(["--promote-unfenced", word]);
        } else if at.contains("declare-data-current") {
            command.extend(["--declare-data-current", word]);
            // After a boot DRBD does not consider its own data up to date before it has connected to the peer.
            cluster.node(other).kill().unwrap();
            cluster.reboot(other);
            cluster.failover(other, &["up", "r0"]).ok("up");
        }
        let returns_first = n + 1 == last;
        if returns_first {
            // Nobody runs the takeover again before the lost node is back.
            let run = cluster.failover(other, &[&command[..], &["--die-at", at]].concat());
            assert!(killed(&run), "{at}: {run:#?}");
            cluster.reboot(owner);
            cluster.failover(owner, &["boot", "r0"]).ok("boot alone");
            cluster.failover(other, &["boot", "r0"]).ok("boot goes on");
        } else {
            twice(&cluster, other, &command, at).ok("takeover again");
        }
        cluster.assert_serves(other);
        let read = cluster.node(other).read_file(store).unwrap();
        assert_eq!(String::from_utf8(read).unwrap(), mark, "{at}: lost");
        let after = cluster.status(other)["facts"]["ledger"]["epoch"].clone();
        assert!(after.as_u64() > before.as_u64(), "{at}: {before} {after}");
        cluster.assert_clean(at);
        if !returns_first {
            cluster.reboot(owner);
            // It served when it was lost.
            let log = points("apply-activity-log");
            let at = &log[n % log.len()];
            twice(&cluster, owner, &["boot", "r0"], at).ok("boot again");
        }
        cluster.on_all(&["wait-sync", "r0"]);
        (owner, other) = (other, owner);
    }
    // After all of that an ordinary loss of the connection proves nothing: the owner's writes are suspended.
    let suspended = |is: bool| {
        cluster.await_status(owner, "suspended, or not", |f| {
            f["drbd"]["suspended"].is_string() == is
        });
    };
    cluster.lab.wire("repl").cut_all();
    suspended(true);
    let script = "(/bin/busybox dd if=/dev/zero of=/srv/store1/after bs=4k count=1 conv=fsync 2>/dev/null \
                  && /bin/busybox touch /run/acknowledged) >/dev/null 2>&1 & /bin/busybox sleep 3";
    cluster.sh(owner, script);
    let acknowledged = || cluster.node(owner).read_file("/run/acknowledged").is_ok();
    assert!(
        !acknowledged(),
        "a write on one disk alone was acknowledged"
    );
    cluster.lab.wire("repl").heal_all();
    suspended(false);
    let begun = std::time::Instant::now();
    while !acknowledged() {
        assert!(
            begun.elapsed() < DEADLINE,
            "the write goes on with the link"
        );
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
}

/// In a takeover: with the marker set, promoted but not recorded, between the two records of ownership.
#[test]
fn rerun_completes_a_killed_takeover() {
    let at = [
        "in:promote-fenced:marked",
        "in:promote-fenced:promoted",
        "in:claim:store",
    ];
    takeovers("failover-crash-takeover", &at.map(str::to_owned));
}

#[test]
#[ignore = "deep"]
fn deep_rerun_completes_a_takeover_killed_at_every_point() {
    let forced = ["promote-unfenced", "declare-data-current"];
    let steps = TAKEOVER.iter().chain(&forced);
    let at: Vec<String> = steps.flat_map(|step| points(step)).collect();
    takeovers("failover-crash-takeovers", &at);
}

/// A takeover with an operator's statement cuts the connection first; the loss of the standby is proved to resume
/// writes; and the second node is stopped and started.
fn around_a_loss(name: &str, all: bool) {
    let conf = testkit::fenced();
    let Some(cluster) = Cluster::boot_with(name, &conf, testkit::PLACEMENT) else {
        return;
    };
    cluster.serve();
    let chosen = |steps: &[&str], sample: &str| -> Vec<String> {
        if all {
            steps.iter().flat_map(|step| points(step)).collect()
        } else {
            vec![sample.to_owned()]
        }
    };
    let back = |node: &str| {
        cluster.reboot(node);
        cluster.failover(node, &["boot", "r0"]).ok("boot");
        cluster.on_all(&["wait-sync", "r0"]);
    };
    for at in chosen(&["take-down"], "in:take-down:down") {
        twice(&cluster, "node2", &["down", "r0"], &at).ok("down again");
        cluster.assert_clean(&at);
        cluster.failover("node2", &["up", "r0"]).ok("up");
    }
    let up = ["attach", "connect", "settle", "record-seen"];
    for at in chosen(&up, "in:attach:request") {
        cluster.failover("node2", &["down", "r0"]).ok("down");
        twice(&cluster, "node2", &["up", "r0"], &at).ok("up again");
        cluster.await_connected("node2", "r0");
        cluster.assert_clean(&at);
    }
    cluster.on_all(&["wait-sync", "r0"]);
    for at in chosen(&["resume-io", "record-seen"], "in:resume-io:resumed") {
        cluster.node("node2").kill().unwrap();
        cluster.await_status("node1", "held", |f| f["drbd"]["suspended"].is_string());
        twice(&cluster, "node1", &["takeover", "r0"], &at).ok("takeover again");
        cluster.assert_serves("node1");
        cluster.assert_clean(&at);
        back("node2");
    }
    let (mut owner, mut other) = ("node1", "node2");
    let takeover = ["disconnect", "promote-fenced", "connect"];
    for at in chosen(&takeover, "in:disconnect:disconnected") {
        cluster.node(owner).kill().unwrap();
        cluster.await_disconnected(other);
        let command = ["takeover", "r0", "--attest", "the test: it was killed"];
        twice(&cluster, other, &command, &at).ok("takeover again");
        cluster.assert_serves(other);
        cluster.assert_clean(&at);
        back(owner);
        (owner, other) = (other, owner);
    }
}

#[test]
fn rerun_completes_a_killed_down_up_or_attested_takeover() {
    around_a_loss("failover-crash-loss", false);
}

#[test]
#[ignore = "deep"]
fn deep_rerun_completes_down_up_or_attested_takeover_killed_at_every_point() {
    around_a_loss("failover-crash-losses", true);
}

/// Runs a command that is killed at `at`, then again to its end.
fn twice(cluster: &Cluster, node: &str, command: &[&str], at: &str) -> Run {
    eprintln!("{command:?} on {node}, killed at {at}");
    let run = cluster.failover(node, &[command, &["--die-at", at]].concat());
    assert!(killed(&run), "{command:?} {at}: {run:#?}");
    cluster.assert_dead(node, at);
    cluster.failover(node, command)
}

/// Resets both nodes: blank disks, no ledgers.
fn blank(cluster: &Cluster) {
    for node in ["node1", "node2"] {
        for command in ["stop", "down"] {
            let run = cluster.failover(node, &[command, "r0"]);
            assert!(matches!(run.status, Some(0 | 3)), "{node}: {run:#?}");
        }
        cluster.sh(node,
            "size=$(/bin/busybox blockdev --getsz /dev/ubda); \
             /bin/busybox dd if=/dev/zero of=/dev/ubda bs=1M count=2 2>/dev/null; \
             /bin/busybox dd if=/dev/zero of=/dev/ubda bs=512 seek=$((size - 4096)) count=4096 2>/dev/null; \
             /bin/busybox dd if=/dev/zero of=/dev/ubda bs=1M seek=60 count=8 2>/dev/null; \
             /bin/busybox sync; /bin/busybox rm -rf /var/lib/ha-failover/r0; \
             if [ -e /sys/module/drbd ]; then /bin/busybox rmmod drbd; fi",
        );
    }
}

/// Before the first initialization, during it, and before the next one.
fn day_zero(name: &str, prepare: &[String], initialize: &[String], wipe: &[String]) {
    let Some(cluster) = Cluster::boot(name) else {
        return;
    };
    let begin = |at: Option<&str>| {
        if let Some(at) = at {
            twice(&cluster, "node1", &["prepare", "r0"], at).ok("prepare again");
        } else {
            cluster.failover("node1", &["prepare", "r0"]).ok("prepare");
        }
        cluster.failover("node2", &["prepare", "r0"]).ok("prepare");
        cluster.await_connected("node1", "r0");
    };
    for at in prepare {
        blank(&cluster);
        begin(Some(at));
        cluster.assert_clean(at);
    }
    assert!(wipe.len() <= initialize.len());
    for (n, at) in initialize.iter().enumerate() {
        blank(&cluster);
        begin(None);
        let command = ["initialize", "r0", "--wait-sync"];
        twice(&cluster, "node1", &command, at).ok("initialize again");
        let facts = cluster.status("node1")["facts"].clone();
        assert_eq!(facts["ledger"]["epoch"], 1, "{at}");
        assert_eq!(facts["mount"]["store"]["fs_type"], "btrfs", "{at}");
        assert!(facts["open"].is_null(), "{at}: {}", facts["open"]);
        cluster.assert_clean(at);
        if let Some(at) = wipe.get(n) {
            for command in ["stop", "down"] {
                cluster.failover("node1", &[command, "r0"]).ok(command);
            }
            let command = ["wipe-metadata", "r0", "--erase", "the test: it may go"];
            twice(&cluster, "node1", &command, at).ok("wipe-metadata again");
            let facts = cluster.status("node1")["facts"].clone();
            assert_eq!(facts["ledger"]["epoch"], 0, "{at}");
        }
    }
}

#[test]
fn rerun_completes_a_killed_prepare_initialize_or_wipe() {
    let at = [
        "in:initialize-from-here:promoted",
        "in:make-filesystem:made",
    ];
    day_zero(
        "failover-crash-day-0",
        &["in:load-module:loaded".to_owned()],
        &at.map(str::to_owned),
        &["in:wipe-metadata:wiped".to_owned()],
    );
}

#[test]
#[ignore = "deep"]
fn deep_rerun_completes_prepare_initialize_or_wipe_killed_at_every_point() {
    let prepare = [
        "load-module",
        "create-metadata",
        "attach",
        "connect",
        "settle",
        "record-seen",
    ];
    let initialize = [
        "initialize-from-here",
        "make-filesystem",
        "mount",
        "ensure-directory",
        "verify-store",
        "claim",
        "await-sync",
        "record-seen",
    ];
    let at = |steps: &[&str]| -> Vec<String> { steps.iter().flat_map(|s| points(s)).collect() };
    day_zero(
        "failover-crash-days-0",
        &at(&prepare),
        &at(&initialize),
        &at(&["wipe-metadata", "record-wiped"]),
    );
}

/// Snapshots, a changed placement, stop and start, adopting: on one node, one after the other.
fn on_one_node(name: &str, all: bool) {
    let Some(cluster) = Cluster::boot(name) else {
        return;
    };
    cluster.serve();
    let chosen = |step: &str, sample: &[&str]| -> Vec<String> {
        if all {
            points(step)
        } else {
            sample
                .iter()
                .map(|point| format!("in:{step}:{point}"))
                .collect()
        }
    };
    let done = |run: Run, code: &str, case: &str| {
        let is_done = run.status == Some(0) || run.codes().contains(&code.to_owned());
        assert!(is_done, "{case}: {run:#?}");
    };
    let subvolumes = || cluster.sh("node1", "/usr/bin/btrfs subvolume list /srv/store1");
    for (n, at) in chosen("snapshot", &["taken"]).iter().enumerate() {
        let name = format!("s{n}");
        let run = twice(
            &cluster,
            "node1",
            &["snapshot", "r0", "app", "--name", &name],
            at,
        );
        done(run, "snapshot-exists", at);
        let listed = cluster.failover("node1", &["snapshots", "r0"]).ok("list");
        assert!(format!("{listed:?}").contains(&name), "{at}: {listed:#?}");
    }
    for (n, at) in chosen("restore-snapshot", &["copied"]).iter().enumerate() {
        let into = format!("copy{n}");
        let command = ["restore-snapshot", "r0", "app", "s0", "--into", &into];
        done(
            twice(&cluster, "node1", &command, at),
            "container-exists",
            at,
        );
        let config = format!("/srv/store1/containers/{into}/config");
        assert!(cluster.node("node1").read_file(&config).is_ok(), "{at}");
        assert!(
            subvolumes().contains(&format!("containers/{into}/rootfs")),
            "{at}"
        );
        cluster.assert_clean(at);
    }
    for (n, at) in chosen("delete-snapshot", &["deleted"]).iter().enumerate() {
        let name = format!("d{n}");
        let make = ["snapshot", "r0", "app", "--name", &name];
        cluster.failover("node1", &make).ok("snapshot");
        let command = ["delete-snapshot", "r0", "app", &name];
        done(
            twice(&cluster, "node1", &command, at),
            "snapshot-missing",
            at,
        );
        assert!(!subvolumes().contains(&format!("app/{name}")), "{at}");
    }
    let changed = testkit::PLACEMENT.replace("stop_deadline = \"10s\"", "stop_deadline = \"11s\"");
    for at in chosen("record-placement", &["store"]) {
        let file = "/etc/ha-failover/placement.toml";
        let node = cluster.node("node1");
        node.write_file(file, changed.as_str(), 0o644).unwrap();
        twice(&cluster, "node1", &["reload", "r0"], &at).ok("reload again");
        node.write_file(file, testkit::PLACEMENT, 0o644).unwrap();
        cluster
            .failover("node1", &["reload", "r0"])
            .ok("reload back");
    }
    let stops = [
        chosen("stop-container", &[]),
        chosen("unmount", &["unmounted"]),
        chosen("demote", &[]),
        chosen("record-released", &["ledger"]),
    ];
    for at in stops.concat() {
        twice(&cluster, "node1", &["stop", "r0"], &at).ok("stop again");
        assert_eq!(cluster.serving(), [""; 0], "{at}");
        cluster.assert_clean(&at);
        cluster.failover("node1", &["start", "r0"]).ok("start");
    }
    let starts = [
        chosen("promote", &["promoted"]),
        chosen("mount", &["mounted"]),
        chosen("claim", &["store"]),
        chosen("start-container", &[]),
    ];
    for at in starts.concat() {
        cluster.failover("node1", &["stop", "r0"]).ok("stop");
        twice(&cluster, "node1", &["start", "r0"], &at).ok("start again");
        cluster.assert_serves("node1");
        cluster.assert_clean(&at);
    }
    for (command, step, sample) in [
        ("hand-back", "record-handed-back", &[][..]),
        ("adopt", "record-adopted", &["ledger"]),
        ("adopt", "claim", &[]),
    ] {
        for at in chosen(step, sample) {
            if command == "adopt" {
                cluster
                    .failover("node1", &["hand-back", "r0"])
                    .ok("hand back");
            }
            done(
                twice(&cluster, "node1", &[command, "r0"], &at),
                "handed-back",
                &at,
            );
            cluster.failover("node1", &["adopt", "r0"]).ok("adopt");
            cluster.assert_serves("node1");
            cluster.assert_clean(&at);
        }
    }
}

#[test]
fn rerun_completes_a_killed_snapshot_stop_start_or_adopt() {
    on_one_node("failover-crash-one", false);
}

#[test]
#[ignore = "deep"]
fn deep_rerun_completes_snapshot_stop_start_or_adopt_killed_at_every_point() {
    on_one_node("failover-crash-ones", true);
}

/// A split brain, and the victim's part of its resolution, killed at each of `at`. DRBD suspends writes while the nodes
/// are disconnected, so this needs a false statement on both nodes.
fn split_brains(name: &str, at: &[String]) {
    let Some(cluster) = Cluster::boot_with(name, &testkit::fenced(), testkit::PLACEMENT) else {
        return;
    };
    cluster.serve();
    let word = "the test: it is off (it is not)";
    for (n, at) in at.iter().enumerate() {
        cluster.lab.wire("repl").cut_all();
        cluster.await_disconnected("node2");
        cluster.await_status("node1", "held", |f| f["drbd"]["suspended"].is_string());
        for node in ["node2", "node1"] {
            let takeover = ["takeover", "r0", "--attest", word];
            cluster.failover(node, &takeover).ok("takeover");
        }
        for node in ["node1", "node2"] {
            cluster.sh(node, "echo $$ > /srv/store1/written; /bin/busybox sync");
        }
        let mark = format!("of round {n}");
        let node2 = cluster.node("node2");
        node2
            .write_file("/srv/store1/lost", mark.as_str(), 0o644)
            .unwrap();
        cluster.sh("node2", "/bin/busybox sync");
        cluster.lab.wire("repl").heal_all();
        cluster.await_split_brain();
        // A node that has just booted has nothing to stop.
        let stops = ["stop-container", "unmount", "demote"];
        if n % 2 == 0 && !stops.iter().any(|step| at.contains(step)) {
            // After a boot DRBD does not consider its own data up to date before it has connected to the peer.
            node2.kill().unwrap();
            cluster.reboot("node2");
            cluster.failover("node2", &["up", "r0"]);
        }
        let keep = format!("/run/kept{n}");
        let accept = "the test: it may go";
        let resolve = |keep: &[&str]| -> Vec<String> {
            let command = [
                "resolve-split-brain",
                "r0",
                "--victim",
                "node2",
                "--accept",
                accept,
            ];
            command
                .iter()
                .chain(keep)
                .map(|a| (*a).to_owned())
                .collect()
        };
        let survivor = resolve(&[]);
        let survivor: Vec<&str> = survivor.iter().map(String::as_str).collect();
        let victim = resolve(&["--keep", &keep]);
        let victim: Vec<&str> = victim.iter().map(String::as_str).collect();
        // The survivor is killed as well: before it waits for the victim, or afterwards.
        let dies = |at| [&survivor[..], &["--die-at", at]].concat();
        let first = n % 2 == 0;
        let other = if first {
            let run = cluster.failover("node1", &dies("before:await-victim"));
            assert!(killed(&run), "{at}: {run:#?}");
            cluster.spawn("node1", &survivor)
        } else {
            cluster.spawn("node1", &dies("after:await-victim"))
        };
        twice(&cluster, "node2", &victim, at).ok("resolve again");
        let mut run = other.wait();
        if !first {
            assert!(killed(&run), "{at}: {run:#?}");
            run = cluster.failover("node1", &survivor);
        }
        run.ok("the survivor");
        cluster.on_all(&["wait-sync", "r0"]);
        assert_eq!(cluster.serving(), ["node1"], "{at}");
        let kept = node2.read_file(format!("{keep}/r0/top.btrfs")).unwrap();
        let found = kept.windows(mark.len()).any(|w| w == mark.as_bytes());
        assert!(found, "{at}: what is given up is kept");
        cluster.assert_clean(at);
    }
}

#[test]
fn rerun_completes_a_killed_split_brain_resolution() {
    split_brains("failover-crash-split", &["in:keep-aside:sent".to_owned()]);
}

#[test]
#[ignore = "deep"]
fn deep_rerun_completes_a_split_brain_resolution_killed_at_every_point() {
    let steps = [
        "stop-container",
        "unmount",
        "demote",
        "disconnect",
        "keep-aside",
        "record-released",
        "connect-discarding",
    ];
    let at: Vec<String> = steps.iter().flat_map(|step| points(step)).collect();
    split_brains("failover-crash-splits", &at);
}

/// The power is lost as soon as a node's first state directory is created: each level of it must be on disk.
#[test]
fn new_state_directory_survives_an_immediate_power_cut() {
    let lab = Lab::builder()
        .name("failover-first-use")
        .packages(["btrfs-progs", "busybox-static"])
        .node("node1", |n| n.disk(Disk::new("256M").power_cut()))
        .start_for_test();
    let Some(lab) = lab else { return };
    let node = lab.node("node1");
    let sh = |script: &str| {
        let command = Command::new("/bin/busybox").args(["sh", "-c", script]);
        node.run_ok(command.deadline(DEADLINE)).unwrap();
    };
    let mount = "/bin/busybox mkdir /disk && /bin/busybox mount -t btrfs /dev/ubda /disk";
    sh(&format!("mkfs.btrfs -q /dev/ubda && {mount}"));
    node.run_test("inner_helper_process_creates_the_state_directory")
        .unwrap();
    node.kill().unwrap();
    node.boot().unwrap();
    sh(mount);
    sh("test -d /disk/lib/ha-failover/r0");
}

#[test]
#[ignore = "runs inside a node"]
fn inner_helper_process_creates_the_state_directory() {
    StateDir::open(Path::new("/disk/lib/ha-failover"), "r0").unwrap();
}
