#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::field_reassign_with_default,
    reason = "tests"
)]
use std::fs;
use std::path::Path;

use serde_json::json;

use super::combine::{NodeReport, combine};
use super::gather::resources_of;
use super::*;
use crate::control::agent::Health;
use ha_core::exit;
use ha_core::model::facts::{
    BackingDisk, ConfProblem, ContainerFacts, ContainerState, Disk, Drbd, Facts, Link,
    OpenOperation, PeerFacts, PeerVolume, Replication, Role, StoreMount, VolumeFacts, WholeDisk,
};
use ha_core::placement::{Placement, Resource};
use ha_node::state::lock;

const PLACEMENT: &str = r#"
version = 1
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
[[resource.container]]
name = "app"
[[resource.container]]
name = "web"
"#;
const HELPER: &str = "/usr/lib/ha-failover/drbd-helper";

fn placement() -> Placement {
    Placement::parse(PLACEMENT, "p.toml").unwrap()
}

/// node1, which is the owner in epoch 2, connected to node2, both Secondary, both UpToDate.
fn secondary() -> Facts {
    let mut facts = Facts::default();
    facts.node = "node1".into();
    facts.resource = "r0".into();
    facts.privileged = true;
    facts.module.loaded = true;
    facts.module.helper = Some(HELPER.into());
    facts.module.wanted_helper = HELPER.into();
    let mut drbd = Drbd::bare();
    drbd.volumes.insert(0, VolumeFacts::new(0, Disk::UpToDate));
    let mut peer = PeerFacts::unknown();
    peer.link = Some(Link::Connected);
    peer.role = Role::Secondary;
    peer.volumes.insert(0, PeerVolume::new(Disk::UpToDate));
    drbd.peers.insert("node2".into(), peer);
    facts.drbd = Some(drbd);
    facts.ledger.epoch = 2;
    facts.ledger.owner = Some("node1".into());
    for name in ["app", "web"] {
        facts
            .containers
            .insert(name.into(), ContainerFacts::new(None));
    }
    facts
}

/// The same node, serving.
fn serving_facts() -> Facts {
    let mut facts = secondary();
    with(&mut facts, |d| d.role = Role::Primary);
    facts.ledger.serving = true;
    let mut store = StoreMount::default();
    store.source = "/dev/drbd0".into();
    facts.mount.store = Some(store);
    for container in facts.containers.values_mut() {
        container.state = Some(ContainerState::Running);
    }
    facts
}

fn with(facts: &mut Facts, change: impl FnOnce(&mut Drbd)) {
    change(facts.drbd.as_mut().unwrap());
}

fn volume(facts: &mut Facts, change: impl FnOnce(&mut VolumeFacts)) {
    with(facts, |d| change(d.volumes.get_mut(&0).unwrap()));
}

/// The other node, and its disk.
fn peer_of(facts: &mut Facts) -> &mut PeerFacts {
    let drbd = facts.drbd.as_mut().unwrap();
    drbd.peers.values_mut().next().unwrap()
}

fn copy(facts: &mut Facts, change: impl FnOnce(&mut PeerVolume)) {
    change(peer_of(facts).volumes.get_mut(&0).unwrap());
}

fn lost(facts: &mut Facts, link: Option<Link>) {
    peer_of(facts).link = link;
    peer_of(facts).role = Role::Unknown;
    copy(facts, |v| v.disk = Disk::Unknown);
}

fn open(request: &str, last: Option<&str>) -> OpenOperation {
    serde_json::from_value(json!({
        "id": "2026-11-22T09:00:00.000Z-4711-0", "pid": 4711, "request": request, "began": "2026-11-22T09:00:00.000Z",
        "last": last, "running": ["app"],
    }))
    .unwrap()
}

fn judged(facts: &Facts) -> Verdict {
    judged_while(facts, None)
}

fn judged_while(facts: &Facts, working: Option<&Working>) -> Verdict {
    Status::during(&placement().resources[0], facts.clone(), working.cloned()).verdict
}

/// Collects the texts of one test, and compares them with its golden file at the end.
struct Transcript {
    name: &'static str,
    text: String,
}

impl Transcript {
    fn new(name: &'static str) -> Self {
        Transcript {
            name,
            text: String::new(),
        }
    }

    fn add(&mut self, text: impl std::fmt::Display) {
        self.text += &format!("{text}\n---\n");
    }

    #[track_caller]
    fn expect(&mut self, facts: &Facts, word: &str, exit: u8) {
        let verdict = judged(facts);
        assert_eq!(
            (verdict.kind().as_str(), verdict.exit),
            (word, exit),
            "{verdict:#?}"
        );
        assert_eq!((&*verdict.word, json!(verdict.kind())), (word, json!(word)));
        self.add([vec![verdict.says], verdict.degraded].concat().join("\n  "));
    }
}

impl Drop for Transcript {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            testkit::golden::check(
                format!("failover/ha-failover/src/status/golden/{}.txt", self.name),
                &self.text,
            );
        }
    }
}

/// The running services are shown although the files are broken, and the files
/// are named.
#[test]
fn unusable_files_degrade_the_status_and_are_named_once() {
    let mut golden = Transcript::new("unusable_files");
    let mut facts = serving_facts();
    facts.conf.path = "/etc/drbd.conf".into();
    facts.conf.problem = Some(ConfProblem::Unusable(
        "/etc/drbd.conf:3:1: expected `;`".into(),
    ));
    for drbd in [facts.drbd.clone(), None] {
        let mut facts = facts.clone();
        facts.drbd = drbd;
        let verdict = judged(&facts);
        let said = [&[verdict.says], &verdict.degraded[..]].concat().join("\n");
        assert_eq!(said.matches("expected `;`").count(), 1, "{said}");
    }
    golden.expect(&facts, "serving", exit::DEGRADED);
    let told = judged(&facts).degraded;
    assert_eq!(told.len(), 1, "once: {told:?}");
    let mut facts = serving_facts();
    facts.ledger = ha_core::model::records::ledger::Ledger::default();
    facts.unseen = vec![
        serde_json::from_value(
            json!({"kind": "ledger", "why": "/x/ledger.json: not JSON", "remedy": null}),
        )
        .unwrap(),
    ];
    golden.expect(&facts, "serving", exit::DEGRADED);
    // A resource without a record is not mistaken for one that was never set
    // up.
    with(&mut facts, |d| d.role = Role::Secondary);
    facts.mount.store = None;
    facts.containers.values_mut().for_each(|c| c.state = None);
    let verdict = judged(&facts);
    assert!(
        !["not-set-up", "not-managed"].contains(&&*verdict.word),
        "{verdict:?}"
    );
}

#[test]
fn healthy_primary_and_standby_report_success() {
    let mut golden = Transcript::new("healthy");
    let facts = serving_facts();
    golden.expect(&facts, "serving", exit::DONE);
    assert!(judged(&facts).degraded.is_empty());
    let mut peer = secondary();
    peer_of(&mut peer).role = Role::Primary;
    peer.ledger.owner = Some("node2".into());
    golden.expect(&peer, "peer-serves", exit::DONE);
    // The peer has initialized it, and nothing is recorded here yet.
    peer.ledger.owner = None;
    golden.expect(&peer, "peer-serves", exit::DONE);
}

#[test]
fn two_secondaries_report_nobody_serves() {
    let mut golden = Transcript::new("no_active_node");
    let mut facts = secondary();
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    facts.node = "node2".into();
    with(&mut facts, |d| {
        let peer = d.peers.remove("node2").unwrap();
        d.peers.insert("node1".into(), peer);
    });
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    // The owner's copy is outdated: `start` would be refused.
    copy(&mut facts, |v| {
        v.disk = Disk::Inconsistent;
        v.replication = Replication::SyncSource;
    });
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    // No resync runs, and no other copy is better.
    copy(&mut facts, |v| v.replication = Replication::Idle);
    with(&mut facts, |d| {
        d.volumes.values_mut().for_each(|v| v.disk = Disk::Outdated);
    });
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
}

#[test]
fn interrupted_command_without_an_active_node_reports_nobody_serves() {
    let mut golden = Transcript::new("interrupted_command");
    for (request, last) in [
        ("release", Some("demote (done)")),
        ("release", Some("demote (result unknown)")),
        ("release", Some("undo promote (failed)")),
        ("handover", None),
        ("stop", Some("demote (done)")),
    ] {
        let mut facts = secondary();
        facts.open = Some(open(request, last));
        golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    }
    // Partly started, or partly stopped.
    let mut facts = serving_facts();
    facts.mount.store = None;
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    facts.open = Some(open("release", Some("unmount (done)")));
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    facts.open = None;
    facts.ledger.owner = Some("node2".into());
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
}

#[test]
fn running_command_is_not_reported_as_interrupted() {
    let mut golden = Transcript::new("running_command");
    let working = Working {
        pid: "4711".into(),
        command: "release r0".into(),
    };
    let mut facts = secondary();
    facts.open = Some(open("release", Some("demote (done)")));
    let verdict = judged_while(&facts, Some(&working));
    assert_eq!(verdict.exit, exit::NOBODY_SERVES);
    golden.add(Status::during(
        &placement().resources[0],
        facts.clone(),
        Some(working.clone()),
    ));
    // Another command is working while that operation was interrupted.
    let other = Working {
        pid: "4712".into(),
        command: "up r0".into(),
    };
    let verdict = judged_while(&facts, Some(&other));
    golden.add(verdict.says);
    let mut armed = serving_facts();
    armed.open = Some(open("release", None));
    assert_eq!(judged_while(&armed, Some(&working)).exit, exit::DONE);
    golden.expect(&armed, "serving", exit::DEGRADED);
}

#[test]
fn command_counts_as_running_only_while_its_process_has_the_lock_file_open() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join("lock");
    assert_eq!(lock::find_holder(dir.path()), None);
    let me = std::process::id();
    fs::write(&lock, format!("process {me}: release r0\n")).unwrap();
    assert_eq!(
        lock::find_holder(dir.path()),
        None,
        "written, and let go since"
    );
    let held = fs::File::open(&lock).unwrap();
    let working = lock::find_holder(dir.path()).unwrap();
    assert_eq!(working.command, "release r0");
    let mut mine = open("release", None);
    assert!(!working.runs(&mine));
    mine.pid = me;
    assert!(working.runs(&mine));
    drop(held);
    fs::write(&lock, "process 0: release r0\n").unwrap();
    assert_eq!(lock::find_holder(dir.path()), None);
}

#[test]
fn one_stopped_container_degrades_and_all_stopped_report_nobody_serves() {
    let mut golden = Transcript::new("no_container_runs");
    let mut facts = serving_facts();
    let stop = |facts: &mut Facts, name: &str, state: Option<ContainerState>| {
        facts.containers.get_mut(name).unwrap().state = state;
    };
    stop(&mut facts, "app", Some(ContainerState::Stopped));
    golden.expect(&facts, "serving", exit::DEGRADED);
    stop(&mut facts, "web", Some(ContainerState::Stopped));
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    // Starting does not thaw it.
    stop(&mut facts, "web", Some(ContainerState::Frozen));
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    stop(&mut facts, "app", Some(ContainerState::Running));
    golden.expect(&facts, "serving", exit::DEGRADED);
    stop(&mut facts, "app", Some(ContainerState::Missing));
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
    // A container whose state is unknown is not reported as stopped.
    stop(&mut facts, "app", None);
    stop(&mut facts, "web", None);
    golden.expect(&facts, "serving", exit::DEGRADED);
    // A placement without containers: only the mounted store is served.
    facts.containers.clear();
    golden.expect(&facts, "serving", exit::DONE);
}

#[test]
fn link_disk_resync_and_store_faults_report_degraded() {
    let mut golden = Transcript::new("degraded");
    type Change = fn(&mut Facts);
    let cases: [Change; 11] = [
        |f| lost(f, Some(Link::Connecting)),
        |f| lost(f, None),
        |f| copy(f, |v| v.disk = Disk::Diskless),
        |f| volume(f, |v| v.disk = Disk::Failed),
        |f| {
            copy(f, |v| {
                v.disk = Disk::Inconsistent;
                v.replication = Replication::SyncSource;
                v.out_of_sync_kib = Some(4096);
            });
        },
        |f| copy(f, |v| v.out_of_sync_kib = Some(128)),
        |f| f.mount.store.as_mut().unwrap().read_only = true,
        |f| {
            let store = f.mount.store.as_mut().unwrap();
            store.device_errors = vec!["3 read errors".into()];
        },
        |f| with(f, |d| d.suspended = Some("no data".into())),
        |f| f.ledger.owner = Some("node2".into()),
        |f| f.conf.problem = Some(ConfProblem::Unusable("drbd.conf:3: no".into())),
    ];
    for change in cases {
        let mut facts = serving_facts();
        change(&mut facts);
        golden.expect(&facts, "serving", exit::DEGRADED);
    }
    // NodeReport from the other node, as far as that one can see.
    let mut peer = secondary();
    peer_of(&mut peer).role = Role::Primary;
    volume(&mut peer, |v| v.disk = Disk::Inconsistent);
    copy(&mut peer, |v| {
        v.replication = Replication::SyncTarget;
        v.out_of_sync_kib = Some(64);
    });
    golden.expect(&peer, "peer-serves", exit::DEGRADED);
    peer = secondary();
    peer_of(&mut peer).role = Role::Primary;
    copy(&mut peer, |v| v.out_of_sync_kib = Some(128));
    golden.expect(&peer, "peer-serves", exit::DEGRADED);
}

/// Without drbd.conf the device of the store is only known by its minor.
#[test]
fn store_is_recognized_by_its_minor_when_drbd_conf_is_broken() {
    let mut golden = Transcript::new("broken_drbd_conf");
    let mut facts = serving_facts();
    facts.conf.problem = Some(ConfProblem::Unusable("drbd.conf:3: no".into()));
    facts.mount.store = None;
    facts.mount.occupied_by = Some("/dev/drbd0".into());
    for container in facts.containers.values_mut() {
        container.state = None;
    }
    golden.expect(&facts, "serving", exit::DEGRADED);
    facts.mount.occupied_by = Some("/dev/drbd1".into());
    golden.expect(&facts, "nobody-serves", exit::NOBODY_SERVES);
}

#[test]
fn split_brain_and_two_primaries_exit_with_the_split_brain_status() {
    let mut golden = Transcript::new("split_brain_and_two_primaries");
    let mut facts = serving_facts();
    lost(&mut facts, None);
    facts.split_brain = Some("told by the kernel 12.3 s after boot".into());
    golden.expect(&facts, "split-brain", exit::SPLIT_BRAIN);
    facts.drbd = None;
    golden.expect(&facts, "split-brain", exit::SPLIT_BRAIN);
    let mut facts = serving_facts();
    peer_of(&mut facts).role = Role::Primary;
    golden.expect(&facts, "two-primaries", exit::SPLIT_BRAIN);
}

#[test]
fn disconnected_standby_reports_cannot_tell() {
    let mut golden = Transcript::new("state_unknown");
    let mut facts = secondary();
    facts.ledger.owner = Some("node2".into());
    lost(&mut facts, Some(Link::Connecting));
    golden.expect(&facts, "cannot-tell", exit::CANNOT_TELL);
    facts.record_unseen = true;
    let says = judged(&facts).says;
    golden.add(&says);
    assert!(!says.contains("failover takeover"), "{says}");
    facts.record_unseen = false;
    lost(&mut facts, None);
    golden.expect(&facts, "cannot-tell", exit::CANNOT_TELL);
    // The last role of a disconnected peer is not its current one.
    peer_of(&mut facts).link = Some(Link::Connecting);
    peer_of(&mut facts).role = Role::Primary;
    golden.expect(&facts, "cannot-tell", exit::CANNOT_TELL);
    facts = serving_facts();
    lost(&mut facts, Some(Link::Connecting));
    peer_of(&mut facts).role = Role::Primary;
    golden.expect(&facts, "serving", exit::DEGRADED);
}

#[test]
fn resource_that_is_down_reports_down_and_exits_with_cannot_tell() {
    let mut golden = Transcript::new("down");
    let mut facts = secondary();
    facts.drbd = None;
    golden.expect(&facts, "down", exit::CANNOT_TELL);
    facts.ledger.owner = Some("node2".into());
    facts.module.loaded = false;
    golden.expect(&facts, "down", exit::CANNOT_TELL);
    facts.conf.problem = Some(ConfProblem::Unusable("drbd.conf:3: no".into()));
    golden.expect(&facts, "down", exit::CANNOT_TELL);
}

/// The owner has lost its peer and suspends its writes. It cannot know whether
/// another node has taken over; with the facts of both nodes this is known.
#[test]
fn io_suspended_for_fencing_reports_writes_held() {
    let mut golden = Transcript::new("suspended_io");
    let mut facts = serving_facts();
    lost(&mut facts, Some(Link::Connecting));
    with(&mut facts, |d| {
        d.suspended = Some(Drbd::FENCING.into());
        d.suspended_for_fencing = true;
    });
    golden.expect(&facts, "writes-held", exit::CANNOT_TELL);
    assert!(
        !Status::of(&placement().resources[0], facts.clone())
            .record()
            .serving
    );
    let mut other = secondary();
    other.node = "node2".into();
    lost(&mut other, Some(Link::Connecting));
    let mut taken = serving_facts();
    taken.node = "node2".into();
    lost(&mut taken, Some(Link::Connecting));
    let resource = placement().resources.remove(0);
    let seen = |facts: &Facts| {
        let status = Status::of(&resource, facts.clone());
        NodeReport::local(&facts.node, &status)
    };
    let waits = combine(&resource, &[seen(&other), seen(&facts)]);
    assert_eq!(waits.exit, exit::DEGRADED, "{waits}");
    assert!(
        waits.writes_are_held() && waits.verdict == "serving",
        "{waits}"
    );
    golden.add(&waits.summary);
    lost(&mut other, Some(Link::StandAlone));
    for (drbd, why) in [(other.drbd.take(), "StandAlone"), (None, "down")] {
        other.drbd = drbd;
        let held = combine(&resource, &[seen(&other), seen(&facts)]);
        let advice = format!("r0 is {why} on node2: run `failover up r0` there.");
        assert!(
            held.writes_are_held() && held.summary.ends_with(&advice),
            "{held}"
        );
    }
    let taken = combine(&resource, &[seen(&facts), seen(&taken)]);
    assert_eq!(taken.exit, exit::DEGRADED, "{taken}");
    assert_eq!(
        (taken.active_node(), taken.writes_are_held()),
        (Some("node2"), false)
    );
    golden.add(taken);
    let silent = NodeReport::unknown("node2", "no response");
    let alone = combine(&resource, &[seen(&facts), silent]);
    assert_eq!(alone.exit, exit::CANNOT_TELL, "{alone}");
    assert!(alone.writes_are_held(), "{alone}");
}

/// Until DRBD notices that a node is lost, it shows it as it was.
#[test]
fn unreachable_primary_is_reported_with_its_error_once() {
    let mut golden = Transcript::new("unreachable_primary");
    let mut facts = secondary();
    peer_of(&mut facts).role = Role::Primary;
    let resource = placement().resources.remove(0);
    let status = Status::of(&resource, facts.clone());
    let here = || NodeReport::local("node1", &status);
    let silent = NodeReport::unreachable("node2", "node2: timed out");
    let all = combine(&resource, &[here(), silent]).to_string();
    golden.add(all.lines().next().unwrap());
    assert_eq!(all.matches("timed out").count(), 1, "{all}");
    let not_asked = NodeReport::unknown("node2", "not queried");
    let all = combine(&resource, &[here(), not_asked]).to_string();
    golden.add(all.lines().next().unwrap());
}

#[test]
fn overview_reports_differing_placements_and_owners_of_the_nodes() {
    let mut golden = Transcript::new("disagreements");
    let resource = placement().resources.remove(0);
    let other = PLACEMENT.replace("\"/srv/store1\"", "\"/srv/other\"");
    let other = other.replace("/srv/store1/", "/srv/other/");
    let other = Placement::parse(&other, "p.toml").unwrap();
    let seen = |node: &str, resource: &Resource, owner: &str, epoch: u64| {
        let mut facts = serving_facts();
        facts.node = node.into();
        facts.ledger.owner = Some(owner.into());
        facts.ledger.epoch = epoch;
        let status = Status::of(resource, facts);
        NodeReport::local(node, &status)
    };
    let all = |second: NodeReport| {
        let first = seen("node1", &resource, "node1", 5);
        combine(&resource, &[first, second]).disagree
    };
    let old = seen("node2", &resource, "node1", 3);
    assert!(all(old).is_empty());
    let differs = all(seen("node2", &other.resources[0], "node2", 6));
    golden.add(differs.join("\n"));
}

#[test]
fn resource_that_was_never_adopted_reports_not_managed() {
    let mut golden = Transcript::new("not_managed_yet");
    let mut facts = serving_facts();
    facts.ledger = ha_core::model::records::ledger::Ledger::default();
    facts.module.helper = Some("/sbin/drbdadm".into());
    golden.expect(&facts, "not-managed", exit::DEGRADED);
    with(&mut facts, |d| d.role = Role::Secondary);
    peer_of(&mut facts).role = Role::Primary;
    facts.mount.store = None;
    golden.expect(&facts, "not-managed", exit::DEGRADED);
    peer_of(&mut facts).role = Role::Secondary;
    golden.expect(&facts, "not-managed", exit::NOBODY_SERVES);
    let mut alone = facts.clone();
    lost(&mut alone, Some(Link::Connecting));
    golden.expect(&alone, "not-managed", exit::CANNOT_TELL);
    lost(&mut alone, Some(Link::StandAlone));
    golden.expect(&alone, "not-managed", exit::CANNOT_TELL);
    alone.drbd = None;
    golden.expect(&alone, "not-managed", exit::CANNOT_TELL);
}

#[test]
fn uninitialized_resource_reports_not_set_up() {
    let mut golden = Transcript::new("not_set_up_yet");
    let mut facts = secondary();
    facts.ledger = ha_core::model::records::ledger::Ledger::default();
    volume(&mut facts, |v| v.disk = Disk::Inconsistent);
    copy(&mut facts, |v| v.disk = Disk::Inconsistent);
    golden.expect(&facts, "not-set-up", exit::NOBODY_SERVES);
    lost(&mut facts, Some(Link::Connecting));
    golden.expect(&facts, "not-set-up", exit::CANNOT_TELL);
    facts.drbd = None;
    facts.disks.insert(0, BackingDisk::Blank);
    golden.expect(&facts, "not-set-up", exit::CANNOT_TELL);
    let mut whole = WholeDisk::default();
    whole.partition = "/dev/sdb1".into();
    facts.whole_disks.insert(0, whole);
    golden.expect(&facts, "not-set-up", exit::CANNOT_TELL);
}

#[test]
fn handed_back_resource_has_the_state_left_to_others_and_exits_with_0() {
    let mut golden = Transcript::new("handed_back");
    let mut facts = serving_facts();
    facts.ledger.handed_back = true;
    facts.ledger.owner = None;
    golden.expect(&facts, "left-to-others", exit::DONE);
    facts.ledger.handed_back_at = Some("2026-11-22T09:00:00.000Z".into());
    golden.expect(&facts, "left-to-others", exit::DONE);
}

#[test]
fn exit_statuses_rank_from_done_to_split_brain() {
    let order = [
        exit::DONE,
        exit::DEGRADED,
        exit::CANNOT_TELL,
        exit::NOBODY_SERVES,
        exit::SPLIT_BRAIN,
    ];
    assert!(order.is_sorted_by(|a, b| rank(*a) < rank(*b)));
}

#[test]
fn status_on_a_node_outside_the_placement_fails_and_lists_the_nodes() {
    let placement = placement();
    let path = Path::new("/etc/ha-failover/placement.toml");
    assert_eq!(
        resources_of(&placement, path, "node2", None).unwrap().len(),
        1
    );
    for only in [None, Some("r0")] {
        let error = resources_of(&placement, path, "db7", only).unwrap_err();
        let said = format!("{error} {}", error.hint().unwrap());
        for part in ["`db7`", "placement.toml", "node1, node2", "--node NAME"] {
            assert!(said.contains(part), "{said}");
        }
    }
}

#[test]
fn full_store_and_missing_agent_degrade_only_if_warnings_are_requested() {
    let resource = placement().resources.remove(0);
    let mut facts = serving_facts();
    let store = facts.mount.store.as_mut().unwrap();
    (store.size, store.free) = (Some(1000), Some(49));
    let mut owner = Status::of(&resource, facts);
    assert_eq!(owner.verdict.exit, exit::DONE, "as Pacemaker sees it");
    let mut facts = secondary();
    facts.node = "node2".into();
    let mut standby = Status::of(&resource, facts);
    standby.warn(Some(&Health::default()));
    let plain = Overview::of(&resource, &[owner.clone(), standby.clone()]);
    assert_eq!(plain.degraded, [""; 0], "as a drill sees it");

    owner.warn(None);
    assert_eq!(owner.verdict.exit, exit::DEGRADED);
    let all = Overview::of(&resource, &[owner, standby]);
    let [full, agent] = &all.degraded[..] else {
        panic!("{all}");
    };
    assert!(full.contains("/srv/store1"), "{all}");
    assert_eq!(*agent, Health::default().troubles("node2")[0]);
}

#[test]
fn sum_of_huge_out_of_sync_counts_saturates_instead_of_overflowing() {
    let mut facts = secondary();
    let drbd = facts.drbd.as_mut().unwrap();
    for number in [0, 1] {
        let mut volume = PeerVolume::new(Disk::UpToDate);
        volume.out_of_sync_kib = Some(u64::MAX);
        let peer = drbd.peers.get_mut("node2").unwrap();
        peer.volumes.insert(number, volume);
        let here = VolumeFacts::new(0, Disk::UpToDate);
        drbd.volumes.insert(number, here);
    }
    assert_eq!(drbd.marked("node2"), Some(u64::MAX));
}

#[test]
fn overview_warns_if_the_nodes_have_different_fencing_policies() {
    let resource = placement().resources.remove(0);
    for (policy, warns) in [("dont-care", true), ("resource-and-stonith", false)] {
        let (mut active, mut standby) = (serving_facts(), secondary());
        standby.node = "node2".into();
        active.drbd.as_mut().unwrap().fencing = Some(policy.into());
        standby.drbd.as_mut().unwrap().fencing = Some("resource-and-stonith".into());
        let mut both = [active, standby].map(|facts| Status::of(&resource, facts));
        both[0].warn(None);
        let text = Overview::of(&resource, &both).to_string();
        assert_eq!(text.contains("make drbd.conf equal"), warns, "{text}");
    }
}

#[test]
fn resync_progress_is_shown_only_once() {
    let resource = placement().resources.remove(0);
    let (mut active, mut standby) = (serving_facts(), secondary());
    standby.node = "node2".into();
    with(&mut standby, |d| {
        let peer = d.peers.remove("node2").unwrap();
        d.peers.insert("node1".into(), peer);
    });
    peer_of(&mut standby).role = Role::Primary;
    copy(&mut active, |v| v.disk = Disk::Inconsistent);
    volume(&mut standby, |v| v.disk = Disk::Inconsistent);
    for (facts, replication) in [
        (&mut active, Replication::SyncSource),
        (&mut standby, Replication::SyncTarget),
    ] {
        copy(facts, |v| {
            (v.replication, v.out_of_sync_kib) = (replication, Some(1_200_000))
        });
    }
    let [active, standby] = [active, standby].map(|facts| Status::of(&resource, facts));
    let overview = Overview::with_answer(&standby, "node1", &[active.to_json()]);
    assert_eq!(overview.problems()[0].kind, ProblemKind::Resync);
    let source = &overview.nodes["node1"];
    assert_eq!(
        (source.drbd_role(), source.disk_state()),
        (Some(Role::Primary), Some(Disk::UpToDate))
    );
    for text in [
        active.to_string(),
        format!("{overview}{}", standby.details(&overview)),
    ] {
        assert_eq!(text.matches("1.1 GiB").count(), 1, "{text}");
    }
}

#[test]
fn checklist_marks_checks_that_did_not_run_as_not_checked() {
    use CheckResult::{Failed, NotChecked, Passed};
    let mut view = View {
        age_ms: 3000,
        ..View::default()
    };
    assert_eq!(view.checklist(), []);
    let report = view.preflight.insert(crate::preflight::Report::default());
    report.fence_age_s = Some(40);
    report.findings.push(crate::Finding::error(
        crate::Code::BridgeMissing,
        "br0",
        "",
        "",
    ));
    let results: Vec<_> = view
        .checklist()
        .iter()
        .map(|c| (c.result, c.age_s))
        .collect();
    assert_eq!(
        results[..3],
        [(Passed, Some(43)), (Failed, Some(3)), (NotChecked, None)]
    );
}

#[test]
fn peer_status_from_before_a_local_change_is_treated_as_unknown() {
    let cluster = crate::Cluster::new(placement(), "node1");
    let status = |facts: &Facts| Status::of(&placement().resources[0], facts.clone());
    let combined = |before: &Facts, peer: &Facts, now: &Facts| {
        let mut peer = status(peer);
        peer.facts.node = "node2".into();
        let answers = Answers::recorded(&[status(before)], &peer);
        answers.beside(&cluster, &[status(now)]).unwrap().remove(0)
    };
    let (active, mut standby, mut alone) = (serving_facts(), secondary(), serving_facts());
    peer_of(&mut standby).role = Role::Primary;
    lost(&mut alone, Some(Link::Connecting));

    for (change, before, peer, now) in [
        ("switchover", &standby, &active, &active),
        ("failover", &standby, &active, &alone),
        ("failed standby", &active, &standby, &alone),
    ] {
        let overview = combined(before, peer, now);
        assert_eq!(overview.kind(), VerdictKind::Active, "{change}");
        assert_eq!(
            overview.nodes["node2"].state(),
            NodeState::Unknown,
            "{change}"
        );
    }
    assert_eq!(
        combined(&standby, &active, &standby).active_node(),
        Some("node2")
    );
    assert_eq!(
        combined(&alone, &alone, &alone).kind(),
        VerdictKind::SplitBrain
    );
}

#[test]
fn a_failing_health_check_degrades_the_status() {
    for (ready, expected) in [(true, exit::DONE), (false, exit::DEGRADED)] {
        let agent = Health {
            runs: true,
            ready: [("web".into(), ready)].into(),
            ..Health::default()
        };
        let mut status = Status::of(&placement().resources[0], serving_facts());
        status.warn(Some(&agent));
        assert_eq!(status.verdict.exit, expected, "{:?}", status.verdict);
    }
}
