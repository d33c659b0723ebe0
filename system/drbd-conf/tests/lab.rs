//! A drbd.conf on a real kernel: three nodes, from blank disks, by the steps of this crate.
//!
//! Only DRBD 9 connects more than two nodes; on 8.4 this must be refused before anything is changed.
#![cfg(feature = "drbd-nl")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use drbd_conf::{Config, ErrorKind, NodeView, Running, Step};
use drbd_md::{CreateOptions, Dump, Overwrite, Target};
use drbd_nl::{
    ConnectionState, Dialect, DiskState, Drbd, Operation, PeerDeviceOptions, ReplicationState,
    Resource, ResourceName, Role, State,
};
use uml_lab::{Lab, Node};

const DEADLINE: Duration = Duration::from_secs(120);
const CONF: &str = "/etc/drbd.conf";
/// What a watching node has seen.
const SEEN: &str = "/run/seen";

/// Three nodes, named as only DRBD 9 accepts them: with other case, and with a domain that `uname -n` lacks. The last
/// one has this name, id and address, and perhaps more settings.
fn conf(last: &str, id: u32, more: &str) -> String {
    let address = id + 1;
    format!(
        "resource r0 {{
            options {{ quorum majority; on-no-quorum io-error; auto-promote no; }}
            net {{ protocol C; ping-int 3; }}
            volume 0 {{ device minor 0; disk /dev/ubda; meta-disk internal; }}
            on Node1.lab.example {{ node-id 0; address 10.0.254.1:7700; }}
            on NODE2.lab.example {{ node-id 1; address 10.0.254.2:7700; }}
            on {last}.lab.example {{ node-id {id}; address 10.0.254.{address}:7700; {more} }}
            connection-mesh {{ hosts node1 node2 {last}; }}
        }}\n"
    )
}

const NAMES: [&str; 3] = ["node1", "node2", "node3"];

/// Three nodes with DRBD 9, the first `disks` of them with a disk.
fn lab(name: &str, disks: usize, first: &str) -> Option<Lab> {
    let mut builder = Lab::builder().name(name).packages(["drbd-utils"]);
    for (number, name) in NAMES.into_iter().enumerate() {
        builder = builder.node(name, |n| if number < disks { n.disk("32M") } else { n });
    }
    let lab = builder
        .wire("repl", |mut wire| {
            for (name, host) in NAMES.into_iter().zip(1..) {
                wire = wire.port(name, format!("10.0.254.{host}/24"));
            }
            wire
        })
        .start_for_test()?;
    for name in NAMES {
        let node = lab.node(name);
        node.load_module("drbd", ["usermode_helper=/bin/true"])
            .unwrap();
        node.write_file(CONF, first, 0o600).unwrap();
    }
    testkit::require_drbd9(&lab.node("node1"));
    Some(lab)
}

/// Runs a test in these nodes at the same time.
fn on_each<const N: usize>(lab: &Lab, nodes: [&str; N], test: &str) {
    std::thread::scope(|scope| {
        for node in nodes {
            let node = lab.node(node);
            scope.spawn(move || in_node(&node, test, ""));
        }
    });
}

fn in_node(node: &Node, test: &str, argument: &str) {
    let name = format!("{test} {argument}");
    node.run_test_with(test, |c| c.env("ARGUMENT", argument).deadline(DEADLINE * 2))
        .unwrap_or_else(|e| panic!("{name}: {e}"));
}

/// Cuts one node off until another one reports this quorum in its events; then repairs the link.
fn while_cut_off(lab: &Lab, lost: &str, watching: &str, quorum: &str) {
    let (wire, node) = (lab.wire("repl"), lab.node(watching));
    let others = || NAMES.into_iter().filter(|name| *name != lost);
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| {
            in_node(
                &node,
                "inner_events_report_quorum_kept_or_lost_while_a_peer_is_cut_off",
                quorum,
            )
        });
        wait_for(&node, "watching");
        for other in others() {
            wire.cut(lost, other);
            wire.cut(other, lost);
        }
        wait_for(&node, quorum);
        wire.heal_all();
        watch.join().unwrap();
    });
    on_each(
        lab,
        NAMES,
        "inner_both_peers_connect_and_all_disks_become_up_to_date",
    );
}

fn wait_for(node: &Node, word: &str) {
    for _ in 0..1200 {
        if node
            .read_file(SEEN)
            .is_ok_and(|seen| seen == word.as_bytes())
        {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("{SEEN} never said {word}");
}

#[test]
fn drbd84_refuses_three_nodes() {
    let lab = Lab::builder()
        .name("drbd-conf-84")
        .packages(["drbd-utils"])
        .node("node1", |n| n.disk("32M"));
    let Some(lab) = lab.start_for_test() else {
        return;
    };
    let node = lab.node("node1");
    if testkit::has_drbd9(&node) {
        return testkit::skip("needs DRBD 8.4");
    }
    node.load_module("drbd", ["usermode_helper=/bin/true"])
        .unwrap();
    for third in ["", "volume 0 { disk none; }"] {
        node.write_file(CONF, conf("node3", 2, third), 0o600)
            .unwrap();
        node.run_test("inner_up_of_three_nodes_is_refused_for_drbd_84")
            .unwrap();
    }
}

#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_three_data_nodes_replicate_and_an_isolated_node_loses_quorum() {
    // A third node that was lost before it ever connected.
    let Some(lab) = lab("drbd-conf-three", 3, &conf("gone", 3, "")) else {
        return;
    };
    on_each(
        &lab,
        ["node1", "node2"],
        "inner_adjust_converges_and_the_primary_keeps_quorum",
    );
    in_node(
        &lab.node("node1"),
        "inner_initialize_starts_the_first_sync_from_this_node",
        "",
    );
    for name in NAMES {
        let node = lab.node(name);
        node.write_file(CONF, conf("node3", 2, ""), 0o600).unwrap();
    }
    on_each(
        &lab,
        NAMES,
        "inner_adjust_converges_and_the_primary_keeps_quorum",
    );
    on_each(
        &lab,
        NAMES,
        "inner_both_peers_connect_and_all_disks_become_up_to_date",
    );
    on_each(
        &lab,
        NAMES,
        "inner_neither_this_crate_nor_drbdadm_finds_anything_to_adjust",
    );
    in_node(
        &lab.node("node1"),
        "inner_demotion_to_secondary_succeeds",
        "",
    );
    for (name, round) in NAMES.into_iter().zip(["1", "2", "3"]) {
        in_node(
            &lab.node(name),
            "inner_a_new_primary_reads_the_previous_primarys_write",
            round,
        );
    }
    in_node(
        &lab.node("node3"),
        "inner_metadata_restored_from_a_dump_needs_no_resync",
        "",
    );
    on_each(
        &lab,
        NAMES,
        "inner_both_peers_connect_and_all_disks_become_up_to_date",
    );
    // One of three nodes has no quorum alone; the others keep theirs.
    while_cut_off(&lab, "node1", "node1", "lost");
    while_cut_off(&lab, "node1", "node2", "kept");
}

#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_a_diskless_third_node_keeps_quorum_when_a_data_node_is_cut_off() {
    let without = |more: &str| conf("node3", 2, &format!("volume 0 {{ disk none; {more} }}"));
    let Some(lab) = lab("drbd-conf-diskless", 2, &without("")) else {
        return;
    };
    on_each(
        &lab,
        NAMES,
        "inner_adjust_converges_and_the_primary_keeps_quorum",
    );
    in_node(
        &lab.node("node1"),
        "inner_initialize_starts_the_first_sync_from_this_node",
        "",
    );
    on_each(
        &lab,
        NAMES,
        "inner_both_peers_connect_and_all_disks_become_up_to_date",
    );
    on_each(
        &lab,
        NAMES,
        "inner_neither_this_crate_nor_drbdadm_finds_anything_to_adjust",
    );
    in_node(
        &lab.node("node1"),
        "inner_demotion_to_secondary_succeeds",
        "",
    );
    for (name, round) in NAMES.into_iter().zip(["1", "2", "3"]) {
        in_node(
            &lab.node(name),
            "inner_a_new_primary_reads_the_previous_primarys_write",
            round,
        );
    }
    // The diskless node decides the majority.
    while_cut_off(&lab, "node2", "node1", "kept");
    // It can be told not to, if the release supports that.
    for name in ["node1", "node2"] {
        let node = lab.node(name);
        let file = without("tiebreaker no;");
        node.write_file(CONF, file, 0o600).unwrap();
    }
    on_each(
        &lab,
        ["node1", "node2"],
        "inner_adjust_converges_and_the_primary_keeps_quorum",
    );
    let release = lab.node("node1").read_file("/sys/module/drbd/version");
    let release = String::from_utf8(release.unwrap()).unwrap();
    let release = drbd_nl::Release::parse(release.trim());
    let has = peer_tiebreaker().is_in(Dialect::V9, release);
    while_cut_off(&lab, "node2", "node1", if has { "lost" } else { "kept" });
}

fn peer_tiebreaker() -> &'static drbd_nl::OptionInfo {
    let mut all = PeerDeviceOptions::INFO.iter();
    all.find(|info| info.name == "peer-tiebreaker").unwrap()
}

// ---- inside a node --------------------------------------------------------

fn argument() -> String {
    std::env::var("ARGUMENT").unwrap()
}

/// The view of this node.
fn view() -> NodeView {
    let config = Config::load(CONF).unwrap();
    let node = std::env::var("UML_LAB_NODE").unwrap();
    config.resource("r0").unwrap().for_node(&node).unwrap()
}

fn r0(state: &State) -> &Resource {
    state.resource("r0").unwrap()
}

/// The steps from the running state to the file, as far as this release supports it.
fn steps(drbd: &Drbd) -> Vec<Step> {
    let state = drbd.snapshot(DEADLINE).unwrap();
    let running = state.resource("r0").map(Running::from);
    let (dialect, release) = (drbd.family().dialect, drbd.family().release);
    let (view, left_out) = view().for_release(release.unwrap());
    // With a message for each setting that the release lacks.
    let written = fs::read_to_string(CONF).unwrap().contains("tiebreaker");
    let lacks = written && !peer_tiebreaker().is_in(dialect, release);
    let names: Vec<_> = left_out.iter().map(|left| left.option).collect();
    assert_eq!(names, if lacks { &["peer-tiebreaker"][..] } else { &[] });
    view.adjust(running.as_ref(), dialect).unwrap()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_up_of_three_nodes_is_refused_for_drbd_84() {
    let error = view().up(Dialect::V84).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownNode, "{error}");
    // With names that 8.4 accepts there are still too many peers.
    let plain = fs::read_to_string(CONF)
        .unwrap()
        .replace(".lab.example", "")
        .replace("Node1", "node1");
    fs::write(CONF, plain).unwrap();
    let error = view().up(Dialect::V84).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Ambiguous, "{error}");
}

/// Runs the steps of an adjustment; a second adjustment must find nothing. A Primary keeps its quorum all the time.
#[test]
#[ignore = "runs inside a node"]
fn inner_adjust_converges_and_the_primary_keeps_quorum() {
    let drbd = Drbd::open().unwrap();
    let before = drbd.snapshot(DEADLINE).unwrap();
    let primary = before
        .resource("r0")
        .is_some_and(|r| r.role == Role::Primary);
    for step in steps(&drbd) {
        println!("{step}");
        match &step {
            Step::ApplyActivityLog { disk, .. } => {
                let disk = Target::internal(disk);
                if drbd_md::probe(&disk).unwrap().metadata.is_none() {
                    // Room for every peer that will exist.
                    drbd_md::create(&disk, &CreateOptions::v09(3)).unwrap();
                }
                drbd_md::apply_activity_log(&disk).unwrap();
            }
            Step::Drbd(operation) => {
                drbd.run(operation, DEADLINE).unwrap().done().unwrap();
            }
            other => panic!("{other}"),
        }
        if primary {
            let state = drbd.snapshot(DEADLINE).unwrap();
            assert_eq!(r0(&state).devices[0].quorum, Some(true), "after {step}");
        }
    }
    assert_eq!(steps(&drbd), []);
}

/// `drbdadm` also finds nothing to adjust.
#[test]
#[ignore = "runs inside a node"]
fn inner_neither_this_crate_nor_drbdadm_finds_anything_to_adjust() {
    assert_eq!(steps(&Drbd::open().unwrap()), []);
    let theirs = Command::new("drbdadm")
        .args(["-d", "adjust", "all"])
        .output();
    let theirs = theirs.unwrap();
    assert!(theirs.status.success(), "{theirs:?}");
    assert_eq!(String::from_utf8(theirs.stdout).unwrap(), "");
}

fn connected(state: &State) -> usize {
    let states = r0(state).connections.iter().map(|c| c.state);
    states.filter(|s| *s == ConnectionState::Connected).count()
}

#[test]
#[ignore = "runs inside a node"]
fn inner_initialize_starts_the_first_sync_from_this_node() {
    let drbd = Drbd::open().unwrap();
    let mut watcher = drbd.watch().unwrap();
    let disks = |state: &State| {
        let peers = r0(state).connections.iter().flat_map(|c| &c.peer_devices);
        peers
            .filter(|p| p.peer_disk_state == DiskState::Inconsistent)
            .count()
    };
    watcher
        .wait_for(DEADLINE, |state| connected(state) > 0 && disks(state) == 1)
        .unwrap();
    let resource = ResourceName::new("r0").unwrap();
    let initialize = Operation::InitializeFromHere { resource };
    drbd.run(&initialize, DEADLINE).unwrap().done().unwrap();
}

/// Both peers are connected, and all disks have the same data.
#[test]
#[ignore = "runs inside a node"]
fn inner_both_peers_connect_and_all_disks_become_up_to_date() {
    let mut watcher = Drbd::open().unwrap().watch().unwrap();
    let current = |disk: DiskState, without: Option<bool>| match without {
        Some(true) => disk == DiskState::Diskless,
        _ => disk == DiskState::UpToDate,
    };
    watcher
        .wait_for(DEADLINE, |state| {
            let device = &r0(state).devices[0];
            let mut peers = r0(state).connections.iter().flat_map(|c| &c.peer_devices);
            connected(state) == 2
                && current(device.disk_state, device.intentional_diskless)
                && peers.all(|p| {
                    current(p.peer_disk_state, p.peer_intentional_diskless)
                        && p.replication == ReplicationState::Established
                })
        })
        .unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_demotion_to_secondary_succeeds() {
    let resource = ResourceName::new("r0").unwrap();
    let drbd = Drbd::open().unwrap();
    drbd.secondary(&resource, DEADLINE).unwrap().done().unwrap();
}

/// Becomes Primary, reads what the previous Primary has written, and writes.
#[test]
#[ignore = "runs inside a node"]
fn inner_a_new_primary_reads_the_previous_primarys_write() {
    let resource = ResourceName::new("r0").unwrap();
    let drbd = Drbd::open().unwrap();
    drbd.primary(&resource, DEADLINE).unwrap().done().unwrap();
    let device = fs::File::options()
        .read(true)
        .write(true)
        .open("/dev/drbd0")
        .unwrap();
    let round: u8 = argument().parse().unwrap();
    let mut block = [0; 4096];
    device.read_exact_at(&mut block, 0).unwrap();
    assert_eq!(block, [round - 1; 4096]);
    device.write_all_at(&[round; 4096], 0).unwrap();
    device.sync_all().unwrap();
    drop(device);
    inner_demotion_to_secondary_succeeds();
}

/// A node is taken down, its metadata saved as text, wiped and restored: no resync is needed.
#[test]
#[ignore = "runs inside a node"]
fn inner_metadata_restored_from_a_dump_needs_no_resync() {
    let drbd = Drbd::open().unwrap();
    let resource = ResourceName::new("r0").unwrap();
    let down = Operation::Down { resource };
    drbd.run(&down, DEADLINE).unwrap().done().unwrap();
    let disk = Target::internal("/dev/ubda");
    // DRBD 9 records which nodes were connected: only this node, after it has left.
    assert_eq!(drbd_md::read(&disk).unwrap().members, 1 << 2);
    // It was Primary.
    drbd_md::apply_activity_log(&disk).unwrap();
    let kept = drbd_md::dump_to_string(&disk).unwrap();
    drbd_md::wipe(&disk).unwrap();
    let dump = Dump::parse(&kept).unwrap();
    dump.restore(&disk, &Overwrite::named("data")).unwrap();
    let put_back = drbd_md::dump_to_string(&disk).unwrap();
    // Comments are not restored, such as the size of the log in use.
    let said = |text: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.map(str::to_owned).collect()
    };
    assert_eq!(said(&put_back), said(&kept));
    inner_adjust_converges_and_the_primary_keeps_quorum();
    inner_both_peers_connect_and_all_disks_become_up_to_date();
    let state = drbd.snapshot(DEADLINE).unwrap();
    for peer in r0(&state).connections.iter().flat_map(|c| &c.peer_devices) {
        assert_eq!(peer.statistics.received.0, 0, "{peer:?}");
    }
}

/// Reports changes of the quorum by events while a peer is disconnected.
#[test]
#[ignore = "runs inside a node"]
fn inner_events_report_quorum_kept_or_lost_while_a_peer_is_cut_off() {
    let drbd = Drbd::open().unwrap();
    let mut watcher = drbd.watch().unwrap();
    let quorum = |state: &State| r0(state).devices[0].quorum;
    assert_eq!(quorum(watcher.state()), Some(true));
    fs::write(SEEN, "watching").unwrap();
    let expected = argument();
    watcher
        .wait_for(DEADLINE, |state| match expected.as_str() {
            "kept" => connected(state) == 1,
            _ => quorum(state) == Some(false),
        })
        .unwrap();
    let now = drbd.snapshot(DEADLINE).unwrap();
    for state in [watcher.state(), &now] {
        assert_eq!(quorum(state), Some(expected == "kept"));
    }
    fs::write(SEEN, &expected).unwrap();
    watcher
        .wait_for(DEADLINE, |state| {
            connected(state) == 2 && quorum(state) == Some(true)
        })
        .unwrap();
}
