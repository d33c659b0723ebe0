#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::field_reassign_with_default,
    reason = "tests"
)]
use std::fs;

use super::everywhere::{Seen, overview};
use super::*;
use crate::model::facts::{
    BackingDisk, ConfProblem, ContainerFacts, ContainerState, Drbd, OpenOperation, PeerVolume,
    Replication, StoreMount, VolumeFacts, WholeDisk,
};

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
    let placement = placement();
    let resource = placement.resource("r0").unwrap();
    let verdict = verdict::judge(facts, resource, working);
    // For people, too, the verdict comes first, directly followed by all
    // problems.
    let text = text(facts, resource, &verdict, working);
    assert!(text.starts_with(&verdict.says), "{text}");
    for reason in &verdict.degraded {
        assert!(
            text.contains(&format!("\n  degraded: {reason}\n")),
            "{text}"
        );
    }
    verdict
}

#[track_caller]
fn is(facts: &Facts, word: &str, exit: u8, says: &[&str]) {
    let verdict = judged(facts);
    assert_eq!((&*verdict.word, verdict.exit), (word, exit), "{verdict:#?}");
    for part in says {
        assert!(
            verdict.says.contains(part) || verdict.degraded.iter().any(|d| d.contains(part)),
            "{part}: {verdict:#?}"
        );
    }
}

/// The running services are shown although the files are broken, and the files
/// are named.
#[test]
fn files_that_cannot_be_used() {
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
    is(
        &facts,
        "serving",
        exit::DEGRADED,
        &[
            "r0: serving here (node1) in epoch 2, DEGRADED.",
            "/etc/drbd.conf:3:1",
        ],
    );
    let told = judged(&facts).degraded;
    assert_eq!(told.len(), 1, "once: {told:?}");
    let mut facts = serving_facts();
    facts.ledger = crate::state::ledger::Ledger::default();
    facts.unseen = vec![
        serde_json::from_value(
            json!({"kind": "ledger", "why": "/x/ledger.json: not JSON", "remedy": null}),
        )
        .unwrap(),
    ];
    is(&facts, "serving", exit::DEGRADED, &["/x/ledger.json"]);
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
fn serving_well() {
    let facts = serving_facts();
    is(
        &facts,
        "serving",
        exit::DONE,
        &["r0: serving here (node1) in epoch 2."],
    );
    assert!(judged(&facts).degraded.is_empty());
    let mut peer = secondary();
    peer_of(&mut peer).role = Role::Primary;
    peer.ledger.owner = Some("node2".into());
    is(&peer, "peer-serves", exit::DONE, &["r0: served by node2"]);
    // The peer has initialized it, and nothing is recorded here yet.
    peer.ledger.owner = None;
    is(&peer, "peer-serves", exit::DONE, &[]);
}

#[test]
fn nobody_serves() {
    let nobody = ["NOBODY SERVES r0. Both nodes are Secondary."];
    let mut facts = secondary();
    is(&facts, "nobody-serves", exit::NOBODY_SERVES, &nobody);
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["Run `failover start r0` on node1."],
    );
    facts.node = "node2".into();
    with(&mut facts, |d| {
        let peer = d.peers.remove("node2").unwrap();
        d.peers.insert("node1".into(), peer);
    });
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["Run `failover start r0` on node1."],
    );
    // The owner's copy is outdated: `start` would be refused.
    copy(&mut facts, |v| {
        v.disk = Disk::Inconsistent;
        v.replication = Replication::SyncSource;
    });
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["The resync to node1 must end first: `failover wait-sync r0`"],
    );
    // No resync runs, and no other copy is better.
    copy(&mut facts, |v| v.replication = Replication::Idle);
    with(&mut facts, |d| {
        d.volumes.values_mut().for_each(|v| v.disk = Disk::Outdated);
    });
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["No disk is UpToDate, so no node can start it."],
    );
}

#[test]
fn nobody_serves_after_a_command_that_was_cut_short() {
    for (request, last, says) in [
        (
            "release",
            Some("demote (done)"),
            "Release of 2026-11-22T09:00:00.000Z was interrupted after demote; run `failover release r0` again on node1.",
        ),
        (
            "release",
            Some("demote (result unknown)"),
            "interrupted during demote; run `failover release r0` again on node1.",
        ),
        (
            "release",
            Some("undo promote (failed)"),
            "after promote had failed, while it took its changes back; run",
        ),
        (
            "handover",
            None,
            "was interrupted before its first step; run `failover handover r0` again, or `failover start r0` on node2.",
        ),
        (
            "stop",
            Some("demote (done)"),
            "Run `failover start r0` on node1.",
        ),
    ] {
        let mut facts = secondary();
        facts.open = Some(open(request, last));
        is(&facts, "nobody-serves", exit::NOBODY_SERVES, &[says]);
    }
    // Partly started, or partly stopped.
    let mut facts = serving_facts();
    facts.mount.store = None;
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &[
            "node1 is Primary, but its store is not mounted at /srv/store1.",
            "Run `failover start r0` on node1.",
        ],
    );
    facts.open = Some(open("release", Some("unmount (done)")));
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["after unmount; run `failover release r0` again on node1."],
    );
    facts.open = None;
    facts.ledger.owner = Some("node2".into());
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["node2 is the owner by this node's record, so something else promoted node1."],
    );
}

#[test]
fn a_command_at_work_is_not_one_that_was_cut_short() {
    let working = Working {
        pid: "4711".into(),
        command: "release r0".into(),
    };
    let mut facts = secondary();
    facts.open = Some(open("release", Some("demote (done)")));
    let verdict = judged_while(&facts, Some(&working));
    assert_eq!(verdict.exit, exit::NOBODY_SERVES);
    assert!(
        verdict
            .says
            .contains("`failover release r0` is at work here (process 4711)")
            && !verdict.says.contains("interrupted"),
        "{verdict:#?}"
    );
    // Another command is working while that operation was interrupted.
    let other = Working {
        pid: "4712".into(),
        command: "up r0".into(),
    };
    let verdict = judged_while(&facts, Some(&other));
    assert!(verdict.says.contains("interrupted"), "{verdict:#?}");
    let mut armed = serving_facts();
    armed.open = Some(open("release", None));
    assert_eq!(judged_while(&armed, Some(&working)).exit, exit::DONE);
    is(
        &armed,
        "serving",
        exit::DEGRADED,
        &["release of 2026-11-22T09:00:00.000Z was interrupted before its first step"],
    );
}

#[test]
fn the_process_that_holds_the_lock_is_at_work() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join("lock");
    assert_eq!(Working::on(dir.path()), None);
    let me = std::process::id();
    fs::write(&lock, format!("process {me}: release r0\n")).unwrap();
    assert_eq!(Working::on(dir.path()), None, "written, and let go since");
    let held = fs::File::open(&lock).unwrap();
    let working = Working::on(dir.path()).unwrap();
    assert_eq!(working.command, "release r0");
    let mut mine = open("release", None);
    assert!(!working.runs(&mine));
    mine.pid = me;
    assert!(working.runs(&mine));
    drop(held);
    fs::write(&lock, "process 0: release r0\n").unwrap();
    assert_eq!(Working::on(dir.path()), None);
}

#[test]
fn no_container_runs() {
    let mut facts = serving_facts();
    let stop = |facts: &mut Facts, name: &str, state: Option<ContainerState>| {
        facts.containers.get_mut(name).unwrap().state = state;
    };
    stop(&mut facts, "app", Some(ContainerState::Stopped));
    is(
        &facts,
        "serving",
        exit::DEGRADED,
        &[
            "r0: serving here (node1) in epoch 2, DEGRADED.",
            "container app is STOPPED; `failover restart r0 app` starts it",
        ],
    );
    stop(&mut facts, "web", Some(ContainerState::Stopped));
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["no container runs: app is STOPPED, web is STOPPED. Run `failover start r0` on node1."],
    );
    // Starting does not thaw it.
    let thaw = "lxc-unfreeze -P /srv/store1/containers -n web";
    stop(&mut facts, "web", Some(ContainerState::Frozen));
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &[
            "no container runs: app is STOPPED, web is FROZEN.",
            &format!("Thaw web by `{thaw}`, then run `failover start r0` on node1."),
        ],
    );
    stop(&mut facts, "app", Some(ContainerState::Running));
    is(
        &facts,
        "serving",
        exit::DEGRADED,
        &[&format!("container web is FROZEN; `{thaw}` thaws it")],
    );
    stop(&mut facts, "app", Some(ContainerState::Missing));
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["Make app by `failover create-container r0 app ...`"],
    );
    // A container whose state is unknown is not reported as stopped.
    stop(&mut facts, "app", None);
    stop(&mut facts, "web", None);
    is(
        &facts,
        "serving",
        exit::DEGRADED,
        &["whether container web runs cannot be seen"],
    );
    // A placement without containers: only the mounted store is served.
    facts.containers.clear();
    is(&facts, "serving", exit::DONE, &[]);
}

#[test]
fn degraded() {
    type Change = fn(&mut Facts);
    let cases: [(Change, &str); 11] = [
        (
            |f| lost(f, Some(Link::Connecting)),
            "node2 is not connected: new writes are on node1 alone",
        ),
        (
            |f| lost(f, None),
            "the connection to node2 was given up (StandAlone)",
        ),
        (
            |f| copy(f, |v| v.disk = Disk::Diskless),
            "the disk of node2 is Diskless",
        ),
        (
            |f| volume(f, |v| v.disk = Disk::Failed),
            "the disk of node1 is Failed",
        ),
        (
            |f| {
                copy(f, |v| {
                    v.disk = Disk::Inconsistent;
                    v.replication = Replication::SyncSource;
                    v.out_of_sync_kib = Some(4096);
                });
            },
            "a resync from node1 to node2 runs, 4096 KiB left",
        ),
        (
            |f| copy(f, |v| v.out_of_sync_kib = Some(128)),
            "128 KiB differ between the two copies, and no resync runs",
        ),
        (
            |f| f.mount.store.as_mut().unwrap().read_only = true,
            "/srv/store1 is mounted READ-ONLY",
        ),
        (
            |f| {
                let store = f.mount.store.as_mut().unwrap();
                store.device_errors = vec!["3 read errors".into()];
            },
            "the device of /srv/store1 has had errors: 3 read errors",
        ),
        (
            |f| with(f, |d| d.suspended = Some("no data".into())),
            "I/O is suspended (no data)",
        ),
        (
            |f| f.ledger.owner = Some("node2".into()),
            "something else promoted node1",
        ),
        (
            |f| f.conf.problem = Some(ConfProblem::Unusable("drbd.conf:3: no".into())),
            "drbd.conf:3: no",
        ),
    ];
    for (change, says) in cases {
        let mut facts = serving_facts();
        change(&mut facts);
        is(&facts, "serving", exit::DEGRADED, &["DEGRADED.", says]);
    }
    // Seen from the other node, as far as that one can see.
    let mut peer = secondary();
    peer_of(&mut peer).role = Role::Primary;
    volume(&mut peer, |v| v.disk = Disk::Inconsistent);
    copy(&mut peer, |v| {
        v.replication = Replication::SyncTarget;
        v.out_of_sync_kib = Some(64);
    });
    is(
        &peer,
        "peer-serves",
        exit::DEGRADED,
        &["a resync from node2 to node1 runs, 64 KiB left"],
    );
    peer = secondary();
    peer_of(&mut peer).role = Role::Primary;
    copy(&mut peer, |v| v.out_of_sync_kib = Some(128));
    is(&peer, "peer-serves", exit::DEGRADED, &["128 KiB differ"]);
}

/// Without drbd.conf the device of the store is only known by its minor.
#[test]
fn a_broken_configuration_stops_nobody() {
    let mut facts = serving_facts();
    facts.conf.problem = Some(ConfProblem::Unusable("drbd.conf:3: no".into()));
    facts.mount.store = None;
    facts.mount.occupied_by = Some("/dev/drbd0".into());
    for container in facts.containers.values_mut() {
        container.state = None;
    }
    is(&facts, "serving", exit::DEGRADED, &["drbd.conf:3: no"]);
    facts.mount.occupied_by = Some("/dev/drbd1".into());
    is(
        &facts,
        "nobody-serves",
        exit::NOBODY_SERVES,
        &["not mounted"],
    );
}

#[test]
fn split_brain_and_two_primaries() {
    let mut facts = serving_facts();
    lost(&mut facts, None);
    facts.split_brain = Some("told by the kernel 12.3 s after boot".into());
    is(
        &facts,
        "split-brain",
        exit::SPLIT_BRAIN,
        &[
            "SPLIT BRAIN of r0: node1 and node2 have both written",
            "node1 is Primary.",
            "`failover resolve-split-brain r0 --victim NODE --keep DIR --accept \"who: why\"` on that node",
        ],
    );
    facts.drbd = None;
    is(
        &facts,
        "split-brain",
        exit::SPLIT_BRAIN,
        &["run `failover up r0` here first"],
    );
    let mut facts = serving_facts();
    peer_of(&mut facts).role = Role::Primary;
    is(
        &facts,
        "two-primaries",
        exit::SPLIT_BRAIN,
        &["TWO NODES ARE PRIMARY for r0."],
    );
}

#[test]
fn cannot_tell() {
    let mut facts = secondary();
    facts.ledger.owner = Some("node2".into());
    lost(&mut facts, Some(Link::Connecting));
    is(
        &facts,
        "cannot-tell",
        exit::CANNOT_TELL,
        &[
            "CANNOT TELL whether r0 is served. node1 does not serve it, and node2 does not answer; whether node2 serves it is not known.",
            "By the record of node1, node2 is the owner since epoch 2.",
            "Run `failover status r0` on node2",
            "`failover takeover r0` here",
        ],
    );
    facts.record_unseen = true;
    let says = judged(&facts).says;
    assert!(says.contains("node1 has not read the record"), "{says}");
    assert!(!says.contains("failover takeover"), "{says}");
    facts.record_unseen = false;
    lost(&mut facts, None);
    is(
        &facts,
        "cannot-tell",
        exit::CANNOT_TELL,
        &["StandAlone", "`failover up r0` on both connects them"],
    );
    // The last role of a disconnected peer is not its current one.
    peer_of(&mut facts).link = Some(Link::Connecting);
    peer_of(&mut facts).role = Role::Primary;
    is(&facts, "cannot-tell", exit::CANNOT_TELL, &[]);
    facts = serving_facts();
    lost(&mut facts, Some(Link::Connecting));
    peer_of(&mut facts).role = Role::Primary;
    is(&facts, "serving", exit::DEGRADED, &[]);
}

#[test]
fn down() {
    let mut facts = secondary();
    facts.drbd = None;
    is(
        &facts,
        "down",
        exit::CANNOT_TELL,
        &[
            "DOWN: r0: it is not in the kernel of node1.",
            "Whether node2 serves it is not known.",
            "Run `failover boot r0`",
        ],
    );
    facts.ledger.owner = Some("node2".into());
    facts.module.loaded = false;
    is(
        &facts,
        "down",
        exit::CANNOT_TELL,
        &[
            "the module drbd is not loaded on node1",
            "Run `failover up r0`.",
        ],
    );
    facts.conf.problem = Some(ConfProblem::Unusable("drbd.conf:3: no".into()));
    is(
        &facts,
        "down",
        exit::CANNOT_TELL,
        &["drbd.conf:3: no", "Correct the file"],
    );
}

/// The owner has lost its peer and suspends its writes. It cannot know whether
/// another node has taken over; with the facts of both nodes this is known.
#[test]
fn writes_are_held() {
    let mut facts = serving_facts();
    lost(&mut facts, Some(Link::Connecting));
    with(&mut facts, |d| {
        d.suspended = Some(Drbd::FENCING.into());
        d.suspended_for_fencing = true;
    });
    is(
        &facts,
        "writes-held",
        exit::CANNOT_TELL,
        &[
            "WRITES TO r0 ARE HELD on node1",
            "has lost node2",
            "`failover stop r0 --fail-held-writes",
        ],
    );
    assert!(!serving(&facts));
    let mut other = secondary();
    other.node = "node2".into();
    lost(&mut other, Some(Link::Connecting));
    let mut taken = serving_facts();
    taken.node = "node2".into();
    lost(&mut taken, Some(Link::Connecting));
    let resource = placement().resources.remove(0);
    let seen = |facts: &Facts| {
        let status = Status {
            resource: resource.clone(),
            verdict: judged(facts),
            facts: facts.clone(),
            working: None,
            preflight: None,
            warnings: None,
        };
        Seen::here(&facts.node, &status)
    };
    let waits = overview(&resource, vec![seen(&other), seen(&facts)]);
    assert_eq!(waits.exit, exit::DEGRADED, "{waits}");
    assert!(
        waits.writes_are_held() && waits.verdict == "serving",
        "{waits}"
    );
    assert!(waits.to_string().contains("I/O is suspended"), "{waits}");
    assert!(waits.summary.contains("repair DRBD's link"), "{waits}");
    lost(&mut other, Some(Link::StandAlone));
    for (drbd, why) in [(other.drbd.take(), "StandAlone"), (None, "down")] {
        other.drbd = drbd;
        let held = overview(&resource, vec![seen(&other), seen(&facts)]);
        let advice = format!("r0 is {why} on node2: run `failover up r0` there.");
        assert!(
            held.writes_are_held() && held.summary.ends_with(&advice),
            "{held}"
        );
    }
    let taken = overview(&resource, vec![seen(&facts), seen(&taken)]);
    assert_eq!(taken.exit, exit::DEGRADED, "{taken}");
    assert!(taken.summary.starts_with("r0 serves on node2;"), "{taken}");
    let way = "node1 served it before, and holds its writes: run `failover stop r0";
    assert!(taken.to_string().contains(way), "{taken}");
    let silent = Seen::unknown("node2", "no answer".into());
    let alone = overview(&resource, vec![seen(&facts), silent]);
    assert_eq!(alone.exit, exit::CANNOT_TELL, "{alone}");
    assert!(
        alone.summary.starts_with("WRITES TO r0 ARE HELD"),
        "{alone}"
    );
}

/// Until DRBD notices that a node is lost, it shows it as it was.
#[test]
fn a_primary_that_does_not_answer() {
    let mut facts = secondary();
    peer_of(&mut facts).role = Role::Primary;
    let resource = placement().resources.remove(0);
    let status = Status {
        resource: resource.clone(),
        verdict: judged(&facts),
        facts: facts.clone(),
        working: None,
        preflight: None,
        warnings: None,
    };
    let here = || Seen::here("node1", &status);
    let silent = Seen::silent("node2", "node2: timed out");
    let all = overview(&resource, vec![here(), silent]).to_string();
    for part in [
        "r0 should be served by node2",
        "did not answer (timed out)",
        "look again then",
        "node2  not asked or not reached: timed out",
    ] {
        assert!(all.contains(part), "{all}");
    }
    let not_asked = Seen::unknown("node2", "it is not asked".into());
    let all = overview(&resource, vec![here(), not_asked]).to_string();
    assert!(all.starts_with("r0: served by node2"), "{all}");
}

#[test]
fn what_the_nodes_disagree_about() {
    let resource = placement().resources.remove(0);
    let other = PLACEMENT.replace("\"/srv/store1\"", "\"/srv/other\"");
    let other = other.replace("/srv/store1/", "/srv/other/");
    let other = Placement::parse(&other, "p.toml").unwrap();
    let seen = |node: &str, resource: &Resource, owner: &str, epoch: u64| {
        let mut facts = serving_facts();
        facts.node = node.into();
        facts.ledger.owner = Some(owner.into());
        facts.ledger.epoch = epoch;
        let status = Status {
            resource: resource.clone(),
            verdict: judged(&facts),
            facts,
            working: None,
            preflight: None,
            warnings: None,
        };
        Seen::here(node, &status)
    };
    let all = |second: Seen| {
        let first = seen("node1", &resource, "node1", 5);
        overview(&resource, vec![first, second]).disagree
    };
    let old = seen("node2", &resource, "node1", 3);
    assert!(all(old).is_empty());
    let differs = all(seen("node2", &other.resources[0], "node2", 6));
    assert!(
        differs[0].starts_with("placement (here is node1, there is node2): ")
            && differs[0].contains("mount: \"/srv/store1\" here, \"/srv/other\" there"),
        "{differs:?}"
    );
    assert_eq!(
        differs[1],
        "owner: node1 by node1, epoch 5; node2 by node2, epoch 6"
    );
}

#[test]
fn not_managed_yet() {
    let mut facts = serving_facts();
    facts.ledger = crate::state::ledger::Ledger::default();
    facts.module.helper = Some("/sbin/drbdadm".into());
    is(
        &facts,
        "not-managed",
        exit::DEGRADED,
        &["r0: not managed yet: run `failover adopt r0` on node1, then on node2."],
    );
    with(&mut facts, |d| d.role = Role::Secondary);
    peer_of(&mut facts).role = Role::Primary;
    facts.mount.store = None;
    is(
        &facts,
        "not-managed",
        exit::DEGRADED,
        &["run `failover adopt r0` on node2, then on node1"],
    );
    peer_of(&mut facts).role = Role::Secondary;
    is(
        &facts,
        "not-managed",
        exit::NOBODY_SERVES,
        &["NOBODY SERVES r0.", "`failover adopt r0`"],
    );
    let mut alone = facts.clone();
    lost(&mut alone, Some(Link::Connecting));
    is(
        &alone,
        "not-managed",
        exit::CANNOT_TELL,
        &["node2 does not answer; whether it serves is not known"],
    );
    lost(&mut alone, Some(Link::StandAlone));
    is(
        &alone,
        "not-managed",
        exit::CANNOT_TELL,
        &["StandAlone; `failover up r0`", "`failover adopt r0`"],
    );
    alone.drbd = None;
    is(
        &alone,
        "not-managed",
        exit::CANNOT_TELL,
        &["`failover adopt r0`"],
    );
}

#[test]
fn not_set_up_yet() {
    let mut facts = secondary();
    facts.ledger = crate::state::ledger::Ledger::default();
    volume(&mut facts, |v| v.disk = Disk::Inconsistent);
    copy(&mut facts, |v| v.disk = Disk::Inconsistent);
    is(
        &facts,
        "not-set-up",
        exit::NOBODY_SERVES,
        &["Run `failover initialize r0` on one node."],
    );
    lost(&mut facts, Some(Link::Connecting));
    is(
        &facts,
        "not-set-up",
        exit::CANNOT_TELL,
        &["run `failover prepare r0` there"],
    );
    facts.drbd = None;
    facts.disks.insert(0, BackingDisk::Blank);
    is(
        &facts,
        "not-set-up",
        exit::CANNOT_TELL,
        &["Its disk is new. Run `failover prepare r0`."],
    );
    let mut whole = WholeDisk::default();
    whole.partition = "/dev/sdb1".into();
    facts.whole_disks.insert(0, whole);
    is(
        &facts,
        "not-set-up",
        exit::CANNOT_TELL,
        &["/dev/sdb1 does not exist. Run `failover partition r0`, then"],
    );
}

#[test]
fn left_to_other_tools() {
    let mut facts = serving_facts();
    facts.ledger.handed_back = true;
    facts.ledger.owner = None;
    is(
        &facts,
        "left-to-others",
        exit::DONE,
        &["r0: left to other tools. `failover adopt r0` takes it back."],
    );
    facts.ledger.handed_back_at = Some("2026-11-22T09:00:00.000Z".into());
    is(
        &facts,
        "left-to-others",
        exit::DONE,
        &["left to other tools since 2026-11-22T09:00:00.000Z. `failover adopt r0`"],
    );
}

#[test]
fn the_worst_resource_decides() {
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
fn only_a_node_of_the_placement_is_asked() {
    let placement = placement();
    let path = Path::new("/etc/ha-failover/placement.toml");
    assert_eq!(
        resources_of(&placement, path, "node2", None).unwrap().len(),
        1
    );
    for only in [None, Some("r0")] {
        let error = resources_of(&placement, path, "db7", only).unwrap_err();
        let said = format!("{error} {}", error.how_to_go_on().unwrap());
        for part in ["`db7`", "placement.toml", "node1, node2", "--node NAME"] {
            assert!(said.contains(part), "{said}");
        }
    }
}

#[test]
fn warnings_count_only_where_they_are_asked_for() {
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
    assert!(full.starts_with("less than 5 % of /srv/store1"), "{all}");
    assert!(agent.contains("does not answer on node2"), "{all}");
}

#[test]
fn the_largest_numbers_of_another_node_do_not_overflow() {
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
fn different_fencing_policies_degrade() {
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
