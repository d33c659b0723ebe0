#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::*;
use crate::base::finding::Severity;
use crate::exec::world::World;
use crate::model::evidence::{Attestation, Power};
use crate::model::facts::{
    BackingDisk, Conf, ConfPeer, ConfProblem, ConfVolume, ContainerFacts, ContainerState, Disk,
    Drbd, Link, OpenOperation, PeerFacts, PeerVolume, Replication, StoreMount, UUID_JUST_CREATED,
    Unseen, UnseenKind, VolumeFacts,
};
use crate::model::request::{Armed, Takeover};
use crate::placement::{Fence, Placement};
use crate::sim::{Model, SimWorld};

const PLACEMENT: &str = include_str!("../../../ha-failover/examples/placement.toml");

fn resource() -> Resource {
    Placement::parse(PLACEMENT, "test")
        .unwrap()
        .resources
        .remove(0)
}

/// The facts of node1 (serving) or node2 (not serving) without problems.
fn healthy(node: &str) -> Facts {
    let cluster = Rc::new(RefCell::new(Model::serving(&resource())));
    let mut facts = SimWorld::new(&cluster, node).facts().unwrap();
    facts.bridges.insert("br0".into(), true);
    facts
}

fn errors(facts: &Facts, request: &Request) -> Vec<Code> {
    match plan(facts, &resource(), request) {
        Ok(_) => Vec::new(),
        Err(refusal) => refusal
            .findings
            .iter()
            .filter(|f| f.severity == Severity::Error)
            .map(|f| f.code)
            .collect(),
    }
}

fn warnings(facts: &Facts, request: &Request) -> Vec<Code> {
    plan(facts, &resource(), request)
        .unwrap()
        .findings
        .iter()
        .map(|f| f.code)
        .collect()
}

fn release() -> Request {
    Request::Release {
        to: None,
        peer_placement: None,
        peer_armed: Armed::Yes,
    }
}

fn handover() -> Request {
    Request::handover(None)
}

fn takeover() -> Request {
    Request::Takeover(Takeover {
        power: all_nodes_with_power(&Power::Off),
        ..Takeover::default()
    })
}

/// Reports the same power state for both nodes, so that it applies to whichever is the peer.
fn all_nodes_with_power(power: &Power) -> BTreeMap<String, Power> {
    let names = ["node1", "node2"].into_iter();
    names.map(|n| (n.to_owned(), power.clone())).collect()
}

/// The facts of node2 after the loss of node1: it is disconnected, and its own data is up to date.
fn survivor() -> Facts {
    let mut facts = healthy("node2");
    lose_peer(&mut facts);
    facts
}

/// Changes the facts so that the peer is unreachable.
fn lose_peer(facts: &mut Facts) {
    peer(facts).link = Some(Link::Connecting);
    peer(facts).role = Role::Unknown;
    peer_volume(facts).disk = Disk::Unknown;
}

fn drbd(facts: &mut Facts) -> &mut Drbd {
    facts.drbd.as_mut().unwrap()
}

fn volume(facts: &mut Facts) -> &mut VolumeFacts {
    drbd(facts).volumes.get_mut(&0).unwrap()
}

/// The facts about the only peer.
fn peer(facts: &mut Facts) -> &mut PeerFacts {
    drbd(facts).peers.values_mut().next().unwrap()
}

fn peer_volume(facts: &mut Facts) -> &mut PeerVolume {
    peer(facts).volumes.get_mut(&0).unwrap()
}

type FactsChange = fn(&mut Facts);
type StoreChange = fn(&mut StoreMount);

#[test]
fn conditional_restart_starts_a_stopped_container_and_leaves_a_running_one_alone() {
    let mut resource = resource();
    resource.containers[0].ready = Some(crate::placement::Ready::Exec(vec!["/probe".into()]));
    let name = resource.containers[0].name.clone();
    let has = |facts: &Facts, request: &Request| {
        let plan = plan(facts, &resource, request).unwrap();
        let has = |step| plan.steps().iter().any(|s| s.action.name() == step);
        ["stop-container", "start-container", "await-ready"].map(has)
    };
    let mut facts = healthy("node1");
    assert_eq!(has(&facts, &Request::restart(&name)), [true; 3]);
    assert_eq!(has(&facts, &Request::restart_if_ended(&name)), [false; 3]);
    let ended = ContainerFacts::new(Some(ContainerState::Stopped));
    facts.containers.insert(name.clone(), ended);
    assert_eq!(has(&facts, &Request::restart(&name)), [false, true, true]);
    let steps = has(&facts, &Request::restart_if_ended(&name));
    assert_eq!(steps, [false, true, false]);
    let again = plan(&facts, &resource, &Request::restart_if_ended(&name)).unwrap();
    assert!(again.undo().is_empty(), "{again}");
}

#[test]
fn release_is_refused_at_planning_for_each_unmet_precondition() {
    let cases: &[(Code, FactsChange)] = &[
        (Code::NotPrivileged, |f| f.privileged = false),
        (Code::NodeNotInPlacement, |f| f.node = "node9".into()),
        (Code::ModuleNotLoaded, |f| f.module.loaded = false),
        (Code::ResourceDown, |f| f.drbd = None),
        (Code::IoSuspended, |f| {
            drbd(f).suspended = Some("no data".into())
        }),
        (Code::NotConnected, |f| {
            peer(f).link = Some(Link::Connecting)
        }),
        (Code::SplitBrainSuspected, |f| {
            peer(f).link = Some(Link::StandAlone)
        }),
        (Code::SplitBrainSuspected, |f| peer(f).link = None),
        (Code::SplitBrain, |f| {
            peer(f).link = Some(Link::Connecting);
            f.split_brain = Some("told".into());
        }),
        (Code::DiskNotUpToDate, |f| {
            volume(f).disk = Disk::Inconsistent
        }),
        (Code::PeerDiskNotUpToDate, |f| {
            peer_volume(f).disk = Disk::Inconsistent
        }),
        (Code::ResyncRunning, |f| {
            peer_volume(f).replication = Replication::Busy
        }),
        (Code::OutOfSync, |f| {
            peer_volume(f).out_of_sync_kib = Some(128)
        }),
        (Code::MountHeld, |f| {
            f.mount.holders.push("process 7 (sh)".into())
        }),
        (Code::StoreMountedElsewhere, |f| {
            f.mount.elsewhere.push("/mnt".into())
        }),
        (Code::ContainerState, |f| {
            f.containers.insert(
                "web".into(),
                ContainerFacts::new(Some(ContainerState::Frozen)),
            );
        }),
    ];
    assert_eq!(errors(&healthy("node1"), &release()), []);
    for (code, change) in cases {
        let mut facts = healthy("node1");
        change(&mut facts);
        assert_eq!(errors(&facts, &release()), [*code], "{code}");
    }
    let differs = Request::Release {
        to: None,
        peer_placement: Some("0000000000000000".into()),
        peer_armed: Armed::Yes,
    };
    assert_eq!(
        errors(&healthy("node1"), &differs),
        [Code::PlacementDiffers]
    );
    let mut idle = healthy("node2");
    peer(&mut idle).role = Role::Secondary;
    assert_eq!(errors(&idle, &release()), [Code::NotPrimary]);
}

/// `up` would refuse a disk without metadata.
#[test]
fn refusal_for_a_down_resource_suggests_prepare_if_the_disk_is_blank() {
    let changes: [FactsChange; 2] = [|f| f.module.loaded = false, |f| f.drbd = None];
    for change in changes {
        let mut facts = healthy("node1");
        change(&mut facts);
        for (disk, command) in [
            (None, "`failover up r0`"),
            (Some(BackingDisk::Blank), "`failover prepare r0`"),
        ] {
            facts.disks.extend(disk.map(|disk| (0, disk)));
            let text = plan(&facts, &resource(), &Request::Stop)
                .unwrap_err()
                .to_string();
            assert!(text.contains(command), "{text}");
        }
    }
}

/// The peer may be back, off, or serving after a false attestation. The refusal names a remedy for
/// each case.
#[test]
fn stop_with_held_writes_is_refused_with_three_remedies() {
    let mut facts = healthy("node1");
    peer(&mut facts).link = Some(Link::StandAlone);
    drbd(&mut facts).suspended = Some(Drbd::FENCING.into());
    drbd(&mut facts).suspended_for_fencing = true;
    let refusal = plan(&facts, &resource(), &Request::Stop).unwrap_err();
    let text = refusal.to_string();
    for remedy in [
        "restore node2",
        "`failover takeover r0`",
        "--fail-held-writes",
    ] {
        assert!(text.contains(remedy), "{text}");
    }
}

/// A resource that is not configured in the kernel counts as stopped, without a prior `up`.
#[test]
fn stop_of_a_resource_that_is_down_only_records_the_release() {
    let mut facts = healthy("node1");
    facts.drbd = None;
    facts.mount.store = None;
    for loaded in [true, false] {
        facts.module.loaded = loaded;
        for request in [Request::Stop, Request::Down] {
            facts.ledger.serving = false;
            assert!(plan(&facts, &resource(), &request).unwrap().is_empty());
        }
        facts.ledger.serving = true;
        let stop = plan(&facts, &resource(), &Request::Stop).unwrap();
        let steps: Vec<_> = stop.steps().iter().map(|s| s.action.name()).collect();
        assert_eq!(steps, ["record-released"]);
    }
}

#[test]
fn handover_is_refused_on_a_node_that_could_not_serve() {
    let cases: &[(Code, FactsChange)] = &[
        (Code::MountPointMissing, |f| f.mount.point_exists = false),
        (Code::MountPointNotEmpty, |f| {
            f.mount.point_has_entries = true
        }),
        (Code::MountPointOccupied, |f| {
            f.mount.occupied_by = Some("tmpfs".into())
        }),
        (Code::StoreMountedElsewhere, |f| {
            f.mount.elsewhere.push("/mnt".into())
        }),
        (Code::BridgeMissing, |f| {
            f.bridges.insert("br0".into(), false);
        }),
        (Code::DiskNotUpToDate, |f| volume(f).disk = Disk::Outdated),
        (Code::NotConnected, |f| {
            peer(f).link = Some(Link::Connecting)
        }),
    ];
    assert_eq!(errors(&healthy("node2"), &handover()), []);
    for (code, change) in cases {
        let mut facts = healthy("node2");
        change(&mut facts);
        assert_eq!(errors(&facts, &handover()), [*code], "{code}");
    }
    // All problems are reported together.
    let mut facts = healthy("node2");
    for (_, change) in &cases[..5] {
        change(&mut facts);
    }
    let told = errors(&facts, &handover());
    assert!(told.len() >= 3, "{told:?}");
}

#[test]
fn start_is_refused_on_a_wrong_or_read_only_store_or_a_bad_container() {
    let cases: &[(Code, StoreChange)] = &[
        (Code::NotBtrfs, |s| s.fs_type = "ext4".into()),
        (Code::StoreReadOnly, |s| s.read_only = true),
        (Code::StoreIdDiffers, |s| s.fsid = Some("another".into())),
    ];
    for (code, change) in cases {
        let mut facts = healthy("node1");
        change(facts.mount.store.as_mut().unwrap());
        assert_eq!(errors(&facts, &Request::Start), [*code], "{code}");
    }
    let mut facts = healthy("node1");
    facts.containers.insert(
        "web".into(),
        ContainerFacts::new(Some(ContainerState::Missing)),
    );
    assert_eq!(errors(&facts, &Request::Start), [Code::ContainerMissing]);
    let mut facts = healthy("node1");
    facts.containers.get_mut("web").unwrap().problem = Some("unknown key lxc.betwork.type".into());
    facts.containers.get_mut("web").unwrap().autostart = true;
    assert_eq!(errors(&facts, &Request::Start), [Code::ContainerConfig]);
}

#[test]
fn frozen_container_refuses_a_start_and_is_skipped_by_a_takeover() {
    let frozen = |mut facts: Facts| {
        let state = Some(ContainerState::Frozen);
        facts
            .containers
            .insert("web".into(), ContainerFacts::new(state));
        facts
    };
    let refused = plan(&frozen(healthy("node1")), &resource(), &Request::Start).unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("lxc-unfreeze -P /srv/store1/containers -n web"),
        "{refused}"
    );
    // A frozen container does not prevent a takeover of the others, and no step waits for it.
    let plan = plan(&frozen(survivor()), &resource(), &takeover()).unwrap();
    assert!(
        plan.findings.iter().any(|f| f.code == Code::ContainerState),
        "{plan}"
    );
    let mut steps = plan.steps.iter().map(|step| step.action.to_string());
    assert!(!steps.any(|step| step.contains("web")), "{plan}");
}

#[test]
fn takeover_is_refused_without_current_data_or_with_a_live_peer() {
    assert_eq!(errors(&survivor(), &takeover()), []);
    let cases: &[(Code, FactsChange)] = &[
        (Code::DiskNotUpToDate, |f| volume(f).disk = Disk::Consistent),
        (Code::DiskNotUpToDate, |f| volume(f).disk = Disk::Outdated),
        (Code::DiskNotUpToDate, |f| {
            volume(f).disk = Disk::Inconsistent
        }),
        (Code::SplitBrainSuspected, |f| {
            peer(f).link = Some(Link::StandAlone)
        }),
        (Code::DataMayBeStale, |f| f.boot_id = "another boot".into()),
        (Code::DataMayBeStale, |f| f.ledger.current = None),
        (Code::MountPointNotEmpty, |f| {
            f.mount.point_has_entries = true
        }),
    ];
    for (code, change) in cases {
        let mut facts = survivor();
        change(&mut facts);
        assert_eq!(errors(&facts, &takeover()), [*code], "{code}");
    }
    // An attestation does not overrule DRBD, which shows the peer as connected. A fence agent's
    // report does, because DRBD may not have noticed the loss yet.
    let attested = Request::Takeover(Takeover {
        attest: Some(Attestation::new("me: I believe so").unwrap()),
        ..Takeover::default()
    });
    let reported = errors(&healthy("node2"), &attested);
    assert_eq!(reported, [Code::PeerConnected, Code::PeerPrimary]);
    assert_eq!(errors(&healthy("node2"), &takeover()), []);
    // Without a fence agent, a takeover needs an attestation.
    let mut resource = resource();
    resource.fence = Fence::Operator;
    let refusal = plan(&survivor(), &resource, &takeover()).unwrap_err();
    assert!(refusal.because_of(Code::NoFenceMethod), "{refusal}");
    assert!(plan(&survivor(), &resource, &attested).is_ok());
}

#[test]
fn standalone_link_is_accepted_only_if_the_open_takeover_disconnected_it() {
    let mut facts = survivor();
    peer(&mut facts).link = Some(Link::StandAlone);
    let mut open = OpenOperation {
        id: "op".into(),
        pid: 1,
        request: "takeover".into(),
        began: "then".into(),
        last: Some("disconnect (done)".into()),
        before: Before {
            disconnected: true,
            ..Before::default()
        },
        boot_id: facts.boot_id.clone(),
    };
    let reported = |facts: &mut Facts, open: &OpenOperation| {
        facts.open = Some(open.clone());
        errors(facts, &takeover())
    };
    assert_eq!(reported(&mut facts, &open), []);
    let rerun = plan(&facts, &resource(), &takeover()).unwrap();
    let undo: Vec<_> = rerun.undo.iter().map(|u| u.action.name()).collect();
    assert_eq!(undo.last(), Some(&"connect"), "{rerun}");
    assert!(rerun.before.disconnected);
    // The interrupted takeover had not disconnected yet, or another operation has connected since.
    open.before.disconnected = false;
    assert_eq!(reported(&mut facts, &open), [Code::SplitBrainSuspected]);
    open.before.disconnected = true;
    open.boot_id = "the one before".into();
    assert_eq!(reported(&mut facts, &open), [Code::SplitBrainSuspected]);
    // A reported split brain refuses the rerun, even though the takeover itself had disconnected.
    open.boot_id.clone_from(&facts.boot_id);
    facts.split_brain = Some("told".into());
    assert_eq!(reported(&mut facts, &open), [Code::SplitBrain]);
}

#[test]
fn resync_is_refused_after_a_split_brain() {
    let mut facts = survivor();
    peer(&mut facts).link = Some(Link::StandAlone);
    facts.split_brain = Some("told".into());
    let accept = Attestation::new("Ann: node1 has the right one").unwrap();
    assert_eq!(
        errors(&facts, &Request::Resync { accept }),
        [Code::SplitBrain]
    );
}

/// Broken files do not prevent stopping, and are reported.
#[test]
fn broken_files_are_reported_but_do_not_refuse_a_stop() {
    let unseen = |kind| Unseen {
        kind,
        why: "/x: not JSON".into(),
        remedy: None,
        damaged: false,
    };
    let broken: &[(Code, FactsChange)] = &[
        (Code::DrbdConfUnusable, |f| {
            f.conf = Conf::default();
            f.conf.problem = Some(ConfProblem::Unusable(
                "/etc/drbd.conf:3:1: expected `;`".into(),
            ));
        }),
        (Code::DrbdConfNoResource, |f| {
            f.conf = Conf::default();
            f.conf.problem = Some(ConfProblem::NoResource("no resource `r0`".into()));
        }),
        (Code::DrbdConfPromotes, |f| f.conf.two_primaries = true),
        (Code::PlacementDisagreesWithDrbdConf, |f| {
            f.conf.peers = BTreeMap::from([("nodeB".into(), ConfPeer::default())])
        }),
        (Code::PlacementDisagreesWithDrbdConf, |f| {
            let conf = f.conf.peers.get_mut("node2").unwrap();
            conf.address = Some("10.0.254.1".into());
            conf.peer_address = Some("10.0.254.3".into());
        }),
        (Code::PlacementDisagreesWithDrbdConf, |f| {
            f.conf.volumes.clear()
        }),
    ];
    let starts = |facts: &Facts| errors(facts, &Request::Start);
    for (code, change) in broken {
        let mut facts = healthy("node1");
        change(&mut facts);
        for request in [release(), Request::Stop, Request::Down] {
            if request == Request::Down {
                facts.mount.store = None;
                drbd(&mut facts).role = Role::Secondary;
            }
            let plan = plan(&facts, &resource(), &request).unwrap();
            let reported: Vec<_> = plan.findings.iter().map(|f| f.code).collect();
            assert!(reported.contains(code), "{code}: {plan}");
            // The rollback must find the device to mount even though drbd.conf is broken.
            let device = |a: &Action| match a {
                Action::Mount { device, .. } => Some(device.clone()),
                _ => None,
            };
            let devices: Vec<_> = plan.undo.iter().filter_map(|u| device(&u.action)).collect();
            let expected: &[&str] = if request == Request::Down {
                &[]
            } else {
                &["/dev/drbd0"]
            };
            let expected: Vec<_> = expected.iter().map(std::path::PathBuf::from).collect();
            assert_eq!(devices, expected, "{plan}");
        }
        let mut facts = healthy("node1");
        change(&mut facts);
        assert!(starts(&facts).contains(code), "{code}");
    }
    for kind in [
        UnseenKind::Ledger,
        UnseenKind::Journal,
        UnseenKind::OwnerRecord,
        UnseenKind::Managers,
    ] {
        let mut facts = healthy("node1");
        facts.unseen = vec![unseen(kind)];
        if kind == UnseenKind::Ledger {
            facts.ledger = crate::model::records::ledger::Ledger::default();
        }
        assert_eq!(starts(&facts), [Code::CannotBeRead], "{kind:?}");
        let release = errors(&facts, &release());
        let expected: &[Code] = match kind {
            UnseenKind::OwnerRecord => &[Code::CannotBeRead],
            _ => &[],
        };
        assert_eq!(release, expected, "{kind:?}");
        let plan = plan(&facts, &resource(), &Request::Stop).unwrap();
        assert!(plan.findings.iter().any(|f| f.code == Code::CannotBeRead));
        // An unreadable ledger is not overwritten.
        let records = plan.steps.iter().any(|s| s.action.only_records());
        assert_eq!(records, kind != UnseenKind::Ledger, "{plan}");
    }
    // A damaged owner record refuses nothing, because the next claim replaces it.
    let mut facts = healthy("node1");
    facts.unseen = vec![unseen(UnseenKind::OwnerRecord)];
    facts.unseen[0].damaged = true;
    assert_eq!(
        (starts(&facts), errors(&facts, &release())),
        (vec![], vec![])
    );
    // Snapshots only matter for requests about snapshots.
    let mut facts = healthy("node1");
    facts.unseen = vec![unseen(UnseenKind::Snapshots)];
    assert_eq!(starts(&facts), []);
    let snapshot = Request::Snapshot {
        container: "db".into(),
        name: "s".into(),
    };
    assert_eq!(errors(&facts, &snapshot), [Code::CannotBeRead]);
}

#[test]
fn a_standby_that_has_received_writes_takes_over_unless_it_is_outdated() {
    let mut facts = survivor();
    drbd(&mut facts).fencing = Some("resource-and-stonith".into());
    facts.ledger.current = None;
    facts.received_writes = true;
    plan(&facts, &resource(), &takeover()).unwrap();
    let mut unconfirmed = facts.clone();
    unconfirmed.resync_unconfirmed = true;
    assert_eq!(errors(&unconfirmed, &takeover()), [Code::DataMayBeStale]);
    facts.outdated = Some("the record of failover-agent".into());
    assert_eq!(errors(&facts, &takeover()), [Code::DataMayBeStale]);
}

#[test]
fn connected_standby_reports_data_may_be_stale_until_it_has_received_writes() {
    let mut facts = healthy("node2");
    drbd(&mut facts).fencing = Some("resource-and-stonith".into());
    facts.ledger.current = None;
    let codes = |facts: &Facts| Vec::from_iter(facts.hazards(&resource()).iter().map(|f| f.code));
    assert_eq!(codes(&facts), [Code::DataMayBeStale]);
    facts.received_writes = true;
    assert_eq!(codes(&facts), []);
}

#[test]
fn takeover_first_replaces_a_usermode_helper_that_no_longer_exists() {
    let first_step = |facts: &Facts| {
        plan(facts, &resource(), &takeover()).unwrap().steps[0]
            .action
            .name()
    };
    let mut facts = survivor();
    facts.module.wanted_helper = "/opt/new/program".into();
    facts.module.helper = Some("/opt/old/program".into());
    assert_ne!(first_step(&facts), "set-helper");
    facts.missing_programs.push("/opt/old/program".into());
    assert_eq!(first_step(&facts), "set-helper");
}

#[test]
fn takeover_is_refused_before_fencing_if_no_helper_could_answer_fence_peer() {
    for kernel_helper in ["/opt/old/program", "/opt/new/program"] {
        let mut facts = survivor();
        drbd(&mut facts).fencing = Some("resource-and-stonith".into());
        facts.module.wanted_helper = "/opt/new/program".into();
        facts.module.helper = Some(kernel_helper.into());
        facts.missing_programs = vec!["/opt/new/program".into(), kernel_helper.into()];
        assert_eq!(errors(&facts, &takeover()), [Code::ProgramMissing]);
        // DRBD does not call the handler for a peer that is already outdated.
        peer_volume(&mut facts).disk = Disk::Outdated;
        assert_eq!(errors(&facts, &takeover()), []);
    }
}

/// The standby has booted and was resynced, and no command has run on it since.
#[test]
fn resync_that_ended_in_this_boot_proves_the_data_current_for_a_takeover() {
    let mut facts = survivor();
    drbd(&mut facts).fencing = Some("resource-and-stonith".into());
    facts.ledger.current = None;
    assert_eq!(errors(&facts, &takeover()), [Code::DataMayBeStale]);
    facts.resync_ended = Some("2026-12-01T10:00:00.000Z".into());
    let plan = plan(&facts, &resource(), &takeover()).unwrap();
    assert!(
        plan.to_string()
            .contains("its resync ended at 2026-12-01T10:00"),
        "{plan}"
    );
    // Without a policy that suspends writes, the peer may have written alone since the resync
    // ended.
    drbd(&mut facts).fencing = Some("dont-care".into());
    assert_eq!(errors(&facts, &takeover()), [Code::FreshnessNotProved]);
    // The takeover is refused if the agent's record is unread, or if Pacemaker has recorded that
    // the peer continued alone.
    drbd(&mut facts).fencing = Some("resource-and-stonith".into());
    let mut unseen = facts.clone();
    unseen.record_unseen = true;
    assert_eq!(errors(&unseen, &takeover()), [Code::DataMayBeStale]);
    facts.outdated = Some("Pacemaker's constraint failover-outdated-1".into());
    assert_eq!(errors(&facts, &takeover()), [Code::DataMayBeStale]);
}

/// Two replicas are equal, but the third, which is off now, has continued without them.
#[test]
fn handover_is_refused_if_an_absent_third_copy_may_be_newer() {
    let mut three = resource();
    let etcd = "[resource.automatic]\nengine = 'etcd'\nendpoints = ['http://10.0.254.9:2379']\nsingle_witness = true";
    let placement = Placement::parse(&format!("{PLACEMENT}\n{etcd}"), "test").unwrap();
    three
        .automatic
        .clone_from(&placement.resources[0].automatic);
    let third = three.nodes["node1"].clone();
    three.nodes.insert("node3".into(), third);
    three.preference.push("node3".into());
    let cluster = Rc::new(RefCell::new(Model::serving(&three)));
    let mut facts = SimWorld::new(&cluster, "node2").facts().unwrap();
    facts.bridges.insert("br0".into(), true);
    drbd(&mut facts)
        .peers
        .insert("node3".into(), PeerFacts::unknown());
    let request = Request::Handover {
        rolls_back: false,
        peer_placement: None,
        power: [("node3".to_owned(), Power::Off)].into(),
    };
    let refused = |facts: &Facts| {
        let findings = plan(facts, &three, &request)
            .err()
            .into_iter()
            .flat_map(|r| r.findings);
        findings
            .filter(|f| f.severity == Severity::Error)
            .map(|f| f.code)
            .collect::<Vec<_>>()
    };
    facts.record_unseen = true;
    assert_eq!(refused(&facts), [], "node1 serves");
    drbd(&mut facts).peers.get_mut("node1").unwrap().role = Role::Secondary;
    assert_eq!(refused(&facts), [Code::DataMayBeStale]);
    facts.record_unseen = false;
    assert_eq!(refused(&facts), []);
    let mut forgotten = facts.clone();
    forgotten.ledger.current = None;
    assert_eq!(refused(&forgotten), [Code::DataMayBeStale]);
    facts.outdated = Some("the record of failover-agent".into());
    assert_eq!(refused(&facts), [Code::DataMayBeStale]);
}

#[test]
fn resync_is_refused_while_disconnected_unless_it_resumes_an_earlier_run() {
    let mut facts = survivor();
    let accept = Attestation::new("Ann: node1 has the right one").unwrap();
    let resync = Request::Resync { accept };
    assert_eq!(errors(&facts, &resync), [Code::NotConnected]);
    peer(&mut facts).link = Some(Link::StandAlone);
    assert_eq!(errors(&facts, &resync), [Code::SplitBrainSuspected]);
    // An interrupted run recorded the difference, and disconnected.
    facts.ledger.differs_kib = Some(128);
    assert_eq!(errors(&facts, &resync), []);
}

#[test]
fn mounting_while_another_store_holds_writes_gives_a_warning() {
    let mut facts = healthy("node2");
    facts.held = vec!["r1".into()];
    assert!(warnings(&facts, &handover()).contains(&Code::OtherStoreHeld));
    // Nothing is mounted if the node serves already.
    let mut facts = healthy("node1");
    facts.held = vec!["r1".into()];
    assert!(!warnings(&facts, &Request::Start).contains(&Code::OtherStoreHeld));
}

#[test]
fn rollback_of_a_rerun_keeps_the_state_from_before_the_interrupted_run() {
    let mut facts = healthy("node1");
    facts.containers.get_mut("db").unwrap().state = Some(ContainerState::Stopped);
    let mut open = OpenOperation {
        id: "op".into(),
        pid: 1,
        request: "start".into(),
        began: "then".into(),
        last: None,
        before: Before {
            was_primary: true,
            was_mounted: true,
            was_serving: true,
            running: vec!["web".into()],
            disconnected: false,
        },
        boot_id: "boot".into(),
    };
    let undo = |facts: &Facts| -> Vec<String> {
        let plan = plan(facts, &resource(), &Request::Start).unwrap();
        plan.undo.iter().map(|u| u.action.to_string()).collect()
    };
    facts.open = Some(open.clone());
    assert_eq!(undo(&facts), ["stop container db"]);
    open.before = Before::default();
    facts.open = Some(open);
    let all = undo(&facts);
    for what in [
        "stop container web",
        "become Secondary",
        "that this node is no longer active",
    ] {
        assert!(all.iter().any(|u| u.contains(what)), "{what}: {all:?}");
    }
}

#[test]
fn interrupted_takeover_needs_no_rerun_once_the_peer_is_connected() {
    let mut facts = healthy("node2");
    let mut open = OpenOperation {
        id: "op".into(),
        pid: 1,
        request: "takeover".into(),
        began: "then".into(),
        last: Some("disconnect (done)".into()),
        before: Before::default(),
        boot_id: "boot".into(),
    };
    assert!(!facts.open_is_settled());
    facts.open = Some(open.clone());
    assert!(facts.open_is_settled());
    // No node serves: an interrupted handover can be continued, a takeover from a connected peer cannot.
    peer(&mut facts).role = Role::Secondary;
    assert!(facts.open_is_settled());
    open.request = "handover".into();
    facts.open = Some(open);
    assert!(!facts.open_is_settled());
    peer(&mut facts).role = Role::Primary;
    assert!(facts.open_is_settled());
    peer(&mut facts).link = Some(Link::Connecting);
    assert!(!facts.open_is_settled());
}

#[test]
fn declare_data_current_is_shown_in_the_plan_and_refused_with_a_live_peer() {
    let mut facts = survivor();
    facts.ledger.current = None;
    volume(&mut facts).disk = Disk::Outdated;
    let attestation = Attestation::new("Ann: the other disk burned").unwrap();
    let request = Request::Takeover(Takeover {
        declare_data_current: Some(attestation.clone()),
        power: all_nodes_with_power(&Power::Off),
        ..Takeover::default()
    });
    let plan = plan(&facts, &resource(), &request).unwrap();
    assert!(plan.steps.iter().any(|s| s.action
        == Action::DeclareDataCurrent {
            accepted: attestation.clone(),
            off: vec!["node1".into()],
        }));
    let text = plan.to_string();
    assert!(
        text.contains("DECLARING LOCAL DATA CURRENT") && text.contains("the other disk burned"),
        "{text}"
    );
    assert!(plan.findings.iter().any(|f| f.code == Code::DataMayBeStale));
    // The declaration accepts a loss of data, but not a second owner.
    let mut connected = facts.clone();
    peer(&mut connected).link = Some(Link::Connected);
    let alive = Request::Takeover(Takeover {
        declare_data_current: Some(attestation),
        power: all_nodes_with_power(&Power::On),
        ..Takeover::default()
    });
    assert!(errors(&connected, &alive).contains(&Code::PeerConnected));
}

/// The standby was lost a moment ago: writes already wait for it, and DRBD has not noticed the
/// loss.
#[test]
fn takeover_on_the_primary_disconnects_a_dead_standby_and_resumes_io() {
    let mut facts = healthy("node1");
    let resume_steps = ["disconnect", "resume-io", "record-seen", "connect"];
    assert_eq!(steps(&facts, &takeover()), resume_steps);
    // The plan is the same if another node was lost earlier.
    let mut one_more_lost = facts.clone();
    let other = ("node3".to_owned(), PeerFacts::unknown());
    drbd(&mut one_more_lost).peers.extend([other]);
    assert_eq!(steps(&one_more_lost, &takeover()), resume_steps);
    // An attestation does not justify cutting a connection. Nor is a connection cut that has
    // returned since the node was proved to be off.
    let attested = Request::Takeover(Takeover {
        attest: Some(Attestation::new("the test: it is off").unwrap()),
        ..Takeover::default()
    });
    assert_eq!(errors(&facts, &attested), [Code::PeerConnected]);
    let back = Request::Takeover(Takeover {
        power: all_nodes_with_power(&Power::Off),
        were_apart: ["node2".to_owned()].into(),
        ..Takeover::default()
    });
    assert_eq!(errors(&facts, &back), [Code::LinkCameBack]);
    // A running standby blocks no writes. Nor does a standby that is off, if the fencing policy
    // never suspends writes.
    let alive = Request::Takeover(Takeover {
        power: all_nodes_with_power(&Power::On),
        ..Takeover::default()
    });
    assert!(warnings(&facts, &alive).contains(&Code::NothingToDo));
    facts.drbd.as_mut().unwrap().fencing = Some("dont-care".into());
    assert!(warnings(&facts, &takeover()).contains(&Code::NothingToDo));
}

/// The arbiter has decided and this node is Primary, so only the store and the containers remain to
/// be started.
#[test]
fn takeover_granted_by_an_arbiter_mounts_and_starts_without_fence_evidence() {
    let granted = Request::Takeover(Takeover {
        granted: Some("the test, epoch 7".into()),
        ..Takeover::default()
    });
    let mut facts = survivor();
    assert_eq!(errors(&facts, &granted), [Code::NotPrimary]);
    drbd(&mut facts).role = Role::Primary;
    let plan = plan(&facts, &resource(), &granted).unwrap();
    assert!(plan.evidence().is_empty(), "{plan}");
    let steps: Vec<_> = plan.steps().iter().map(|s| s.action.name()).collect();
    assert_eq!(steps[..2], ["mount", "verify-store"]);
    assert!(steps.contains(&"claim") && steps.contains(&"start-container"));
    // The agent has promoted the node, so the rollback leaves the demotion to the agent.
    assert!(plan.undo.iter().all(|undo| undo.action != Action::Demote));
    drbd(&mut facts).suspended = Some("no answer".into());
    assert_eq!(errors(&facts, &granted), [Code::IoSuspended]);
}

#[test]
fn start_on_a_rebooted_former_owner_is_refused_while_the_peer_may_own() {
    // The owner failed while it served, then booted alone. DRBD says UpToDate and would promote it.
    let mut facts = healthy("node1");
    facts.mount.store = None;
    facts.containers.values_mut().for_each(|c| c.state = None);
    facts.boot_id = "another boot".into();
    drbd(&mut facts).role = Role::Secondary;
    peer(&mut facts).link = Some(Link::Connecting);
    assert_eq!(errors(&facts, &Request::Start), [Code::AskThePeer]);
    assert_eq!(errors(&facts, &takeover()), [Code::DataMayBeStale]);
    // The former owner has connected to the node that took over.
    peer(&mut facts).link = Some(Link::Connected);
    peer(&mut facts).role = Role::Primary;
    assert_eq!(errors(&facts, &Request::Start), [Code::PeerPrimary]);
    // The ledger records that the peer owns the store, and the peer does not serve.
    facts.ledger.owner = Some("node2".into());
    peer(&mut facts).role = Role::Secondary;
    assert_eq!(errors(&facts, &Request::Start), [Code::OwnedByPeer]);
}

#[test]
fn start_and_handover_are_refused_on_a_manually_promoted_primary() {
    let mut facts = survivor();
    drbd(&mut facts).role = Role::Primary;
    assert_eq!(
        errors(&facts, &Request::Start),
        [Code::PrimaryWithoutRecord]
    );
    assert_eq!(errors(&facts, &handover()), [Code::PrimaryWithoutRecord]);
}

#[test]
fn initialize_is_refused_unless_both_disks_are_new_and_connected() {
    let mut facts = healthy("node1");
    facts.ledger = crate::model::records::ledger::Ledger::default();
    facts.mount.store = None;
    facts.containers.values_mut().for_each(|c| c.state = None);
    drbd(&mut facts).role = Role::Secondary;
    peer_volume(&mut facts).disk = Disk::Inconsistent;
    volume(&mut facts).disk = Disk::Inconsistent;
    volume(&mut facts).current_uuid = Some(UUID_JUST_CREATED);
    let request = Request::initialize(false);
    assert_eq!(errors(&facts, &request), []);
    let cases: &[FactsChange] = &[
        |f| volume_of(f).current_uuid = Some(0x1234),
        |f| volume_of(f).current_uuid = None,
        |f| volume_of(f).disk = Disk::UpToDate,
        |f| peer_volume(f).disk = Disk::UpToDate,
        |f| peer_volume(f).replication = Replication::SyncTarget,
        |f| f.ledger.epoch = 1,
    ];
    for (n, change) in cases.iter().enumerate() {
        let mut facts = facts.clone();
        change(&mut facts);
        assert_eq!(errors(&facts, &request), [Code::NotDayZero], "case {n}");
    }
    let mut alone = facts.clone();
    peer(&mut alone).link = Some(Link::Connecting);
    peer_volume(&mut alone).disk = Disk::Unknown;
    assert_eq!(errors(&alone, &request), [Code::NotConnected]);
    facts.missing_programs.push("mkfs.btrfs".into());
    assert_eq!(errors(&facts, &request), [Code::ProgramMissing]);
}

fn volume_of(facts: &mut Facts) -> &mut VolumeFacts {
    volume(facts)
}

#[test]
fn up_and_prepare_are_refused_with_the_specific_problem_of_the_disk() {
    let mut facts = healthy("node1");
    facts.drbd = None;
    facts.mount.store = None;
    facts.ledger = crate::model::records::ledger::Ledger::default();
    facts.conf.volumes.insert(
        0,
        ConfVolume {
            minor: 0,
            device: "/dev/drbd0".into(),
            disk: "/dev/vda".into(),
            peer_minors: BTreeMap::from([("node2".into(), 1)]),
        },
    );
    facts.disks.insert(0, BackingDisk::Blank);
    assert_eq!(errors(&facts, &Request::Up), [Code::MetadataMissing]);
    assert!(
        warnings(&facts, &Request::Prepare).contains(&Code::DrbdConfAdvice),
        "the minors differ"
    );
    facts.disks.insert(
        0,
        BackingDisk::Other {
            what: "ext4 at byte 1080".into(),
        },
    );
    assert_eq!(errors(&facts, &Request::Prepare), [Code::DiskNotBlank]);
    facts.disks.insert(
        0,
        BackingDisk::Unusable {
            why: "no such device".into(),
        },
    );
    assert_eq!(errors(&facts, &Request::Up), [Code::DiskUnusable]);
    facts.disks.insert(
        0,
        BackingDisk::Metadata {
            just_created: false,
            needs_activity_log: true,
            current_uuid: 8,
            consistent: true,
        },
    );
    let plan = plan(&facts, &resource(), &Request::Up).unwrap();
    let names: Vec<_> = plan.steps.iter().map(|s| s.action.name()).collect();
    assert_eq!(
        names,
        [
            "apply-activity-log",
            "attach",
            "connect",
            "settle",
            "record-seen"
        ]
    );
    assert!(!names.iter().any(|n| n.contains("promote")));
    facts.module.wanted_helper = "/usr/lib/ha-failover/drbd-helper".into();
    facts.module.helper = Some("/sbin/drbdadm".into());
    // The wrong helper is replaced, as is needed after each boot with drbd-utils installed.
    for request in [Request::Up, Request::Boot, Request::Prepare] {
        let plan = super::plan(&facts, &resource(), &request).unwrap();
        assert_eq!(plan.steps[0].action.name(), "set-helper");
    }
    facts.ledger = crate::model::records::ledger::Ledger::default();
    facts.strangers = vec!["other".into()];
    assert_eq!(errors(&facts, &Request::Up), [Code::ModuleHelperDiffers]);
    // The remedy depends on whether a node is active.
    let remedy_for = |facts: &Facts| {
        let refusal = super::plan(facts, &resource(), &Request::Up).unwrap_err();
        refusal.findings[0].remedy.clone()
    };
    let said = remedy_for(&facts);
    assert!(
        said.starts_with("first run `printf %s /usr/lib/ha-failover/drbd-helper > /sys/module/drbd/parameters/usermode_helper`"),
        "{said}"
    );
    let said = remedy_for(&unadopted("node2"));
    assert!(
        said.contains("run `failover adopt r0` on both nodes"),
        "{said}"
    );
}

#[test]
fn up_is_refused_on_a_damaged_primary_whether_or_not_it_is_already_connecting() {
    use crate::model::facts::Link;
    for link in [Link::StandAlone, Link::Connecting] {
        let mut facts = healthy("node1");
        (facts.damaged, facts.refused_as_source) = (Some("today".into()), true);
        let peer = facts.drbd.as_mut().unwrap().peers.get_mut("node2");
        peer.unwrap().link = Some(link);
        assert_eq!(errors(&facts, &Request::Up), [Code::OutOfSync], "{link:?}");
    }
}

#[test]
fn down_is_refused_on_the_active_node_and_allowed_on_the_standby() {
    assert_eq!(errors(&healthy("node1"), &Request::Down), [Code::Serving]);
    assert_eq!(errors(&healthy("node2"), &Request::Down), []);
}

#[test]
fn weak_fencing_policy_or_protocol_gives_a_weak_promise_warning() {
    let mut facts = healthy("node1");
    // The kernel's fencing policy counts. The policy in drbd.conf counts only if the kernel reports
    // none.
    let (strong, weak) = (Some("resource-and-stonith"), Some("dont-care"));
    for (kernel, conf, warns) in [
        (weak, strong, true),
        (None, None, true),
        (None, strong, false),
        (strong, None, false),
    ] {
        facts.drbd.as_mut().unwrap().fencing = kernel.map(Into::into);
        facts.conf.fencing = conf.map(Into::into);
        let warned = warnings(&facts, &release()).contains(&Code::WeakPromise);
        assert_eq!(warned, warns, "{kernel:?}, {conf:?}");
    }
    facts.conf.protocol = Some("A".into());
    assert!(warnings(&facts, &release()).contains(&Code::WeakPromise));
    facts.conf.become_primary_on.push("node1".into());
    assert!(warnings(&facts, &release()).contains(&Code::DrbdConfPromotes));
    assert!(!warnings(&facts, &release()).contains(&Code::ActivityLogMayBeSkipped));
    let backing = crate::model::facts::BackingFacts {
        may_skip_log: true,
        ..Default::default()
    };
    facts.backing.insert(0, backing);
    assert!(warnings(&facts, &release()).contains(&Code::ActivityLogMayBeSkipped));
}

#[test]
fn rerun_plans_only_the_remaining_steps_and_its_rollback_also_undoes_the_first_run() {
    let mut facts = healthy("node1");
    facts.open = Some(OpenOperation {
        id: "op".into(),
        pid: 1,
        request: "release".into(),
        began: "then".into(),
        last: Some("unmount (done)".into()),
        before: Before {
            was_primary: true,
            was_mounted: true,
            was_serving: true,
            running: vec!["db".into(), "web".into()],
            disconnected: false,
        },
        boot_id: "boot".into(),
    });
    facts.mount.store = None;
    facts.containers.values_mut().for_each(|c| c.state = None);
    let plan = plan(&facts, &resource(), &release()).unwrap();
    let names: Vec<_> = plan.steps.iter().map(|s| s.action.name()).collect();
    assert_eq!(names, ["demote", "await-peer-primary", "record-peer-owns"]);
    let undo: Vec<_> = plan
        .undo
        .iter()
        .map(|u| (u.action.name(), u.once_begun))
        .collect();
    assert_eq!(
        undo,
        [
            ("promote", 0),
            ("mount", 0),
            ("start-container", 0),
            ("start-container", 0)
        ]
    );
    assert!(
        matches!(&plan.undo[2].action, Action::StartContainer { name } if name == "db"),
        "in start order"
    );
}

#[test]
fn plan_prints_steps_estimates_and_rollback_and_serializes_to_json() {
    let mut facts = healthy("node1");
    facts.timings.extend(
        [("stop-container", 400), ("unmount", 30), ("demote", 20)]
            .map(|(n, ms)| (n.to_owned(), ms)),
    );
    let plan = plan(&facts, &resource(), &release()).unwrap();
    let text = plan.to_string();
    assert!(text.starts_with("plan: release r0 on node1\n"), "{text}");
    assert!(
        text.contains(" 1. ! stop container web [~400 ms, at most 45 s]"),
        "{text}"
    );
    assert!(
        text.contains("this node's part was 850 ms in earlier runs"),
        "{text}"
    );
    assert!(text.contains("rollback if a step fails: become Primary, mount /dev/drbd0 at /srv/store1, start container db, start container web"), "{text}");
    let json = serde_json::to_string(&plan).unwrap();
    assert!(
        json.contains(r#""do":"stop-container","name":"web""#),
        "{json}"
    );
}

#[test]
fn partition_is_refused_on_a_disk_with_data_without_consent_to_erase() {
    let whole = |change: fn(&mut crate::model::facts::WholeDisk)| {
        let mut facts = healthy("node1");
        facts.drbd = None;
        let mut whole = crate::model::facts::WholeDisk {
            disk: "/dev/sdb".into(),
            partition: "/dev/sdb1".into(),
            number: 1,
            ..Default::default()
        };
        change(&mut whole);
        facts.whole_disks.insert(0, whole);
        facts
    };
    let request = |erase: bool| Request::Partition {
        erase: erase.then(|| Attestation::new("Ann: an old disk").unwrap()),
    };
    let steps = |facts: &Facts, erase| {
        plan(facts, &resource(), &request(erase))
            .unwrap()
            .steps
            .len()
    };
    assert_eq!(steps(&whole(|_| ()), false), 1);
    let holds = whole(|w| w.holds = vec!["ext4 (filesystem) at byte 1080".into()]);
    assert_eq!(errors(&holds, &request(false)), [Code::DiskNotBlank]);
    assert_eq!(steps(&holds, true), 1);
    // An existing partition is left alone, unless `--erase` is given.
    let exists = whole(|w| w.exists = true);
    assert_eq!((steps(&exists, false), steps(&exists, true)), (0, 1));
    let other = whole(|w| w.number = 2);
    assert_eq!(errors(&other, &request(true)), [Code::DiskUnusable]);
    let broken = whole(|w| w.problem = Some("the kernel takes no writes for it".into()));
    assert_eq!(errors(&broken, &request(true)), [Code::DiskUnusable]);
    // A disk that had a store is not partitioned even with `--erase`.
    let mut store = exists;
    store.disks.insert(
        0,
        BackingDisk::Metadata {
            just_created: false,
            needs_activity_log: false,
            current_uuid: 7,
            consistent: true,
        },
    );
    assert_eq!(errors(&store, &request(true)), [Code::DiskNotBlank]);
    // If drbd.conf names a whole disk, the plan only warns that there is nothing to do.
    assert_eq!(
        warnings(&healthy("node1"), &request(false))[0],
        Code::NothingToDo
    );
}

#[test]
fn wipe_metadata_of_a_used_disk_needs_consent_and_a_stopped_resource() {
    let metadata = |just_created| BackingDisk::Metadata {
        just_created,
        needs_activity_log: false,
        current_uuid: 7,
        consistent: true,
    };
    let request = |erase: bool| Request::WipeMetadata {
        erase: erase.then(|| Attestation::new("Ann: it was a trial").unwrap()),
    };
    let mut facts = healthy("node1");
    facts.conf.volumes.insert(
        0,
        ConfVolume {
            minor: 0,
            device: "/dev/drbd0".into(),
            disk: "/dev/vda".into(),
            peer_minors: BTreeMap::from([("node2".into(), 0)]),
        },
    );
    assert_eq!(errors(&facts, &request(true)), [Code::Serving], "it runs");
    facts.drbd = None;
    facts.mount.store = None;
    facts.disks.insert(0, metadata(false));
    let refused = errors(&facts, &request(false));
    assert_eq!(
        refused,
        [Code::DiskNotBlank, Code::DiskNotBlank],
        "disk and ledger"
    );
    let steps = |facts: &Facts, erase| -> Vec<&'static str> {
        let plan = plan(facts, &resource(), &request(erase)).unwrap();
        plan.steps.iter().map(|s| s.action.name()).collect()
    };
    assert_eq!(steps(&facts, true), ["wipe-metadata", "record-wiped"]);
    // A run was interrupted after it wiped the metadata and before it reset the ledger.
    facts.disks.insert(0, BackingDisk::Blank);
    assert_eq!(steps(&facts, true), ["record-wiped"]);
    // Metadata that was never used is wiped without `--erase`.
    facts.ledger = crate::model::records::ledger::Ledger::default();
    facts.disks.insert(0, metadata(true));
    assert_eq!(steps(&facts, false), ["wipe-metadata"]);
    facts.disks.insert(0, BackingDisk::Blank);
    assert_eq!(steps(&facts, false), [""; 0]);
}

#[test]
fn start_is_allowed_on_a_resync_source_and_refused_on_a_resync_target() {
    let mut facts = healthy("node1");
    drbd(&mut facts).role = Role::Secondary;
    facts.mount.store = None;
    peer_volume(&mut facts).disk = Disk::Inconsistent;
    peer_volume(&mut facts).replication = Replication::SyncSource;
    peer_volume(&mut facts).out_of_sync_kib = Some(512);
    assert!(warnings(&facts, &Request::Start).contains(&Code::PeerDiskNotUpToDate));
    peer_volume(&mut facts).replication = Replication::Busy;
    assert!(errors(&facts, &Request::Start).contains(&Code::ResyncRunning));
    peer_volume(&mut facts).replication = Replication::SyncTarget;
    volume(&mut facts).disk = Disk::Inconsistent;
    assert!(errors(&facts, &Request::Start).contains(&Code::DiskNotUpToDate));
}

#[test]
fn device_errors_give_a_warning_on_release_and_start() {
    let mut facts = healthy("node1");
    facts.mount.store.as_mut().unwrap().device_errors = vec!["device 1: 3 failed writes".into()];
    assert!(warnings(&facts, &release()).contains(&Code::StoreErrors));
    assert!(warnings(&facts, &Request::Start).contains(&Code::StoreErrors));
}

/// The facts of node1 (serving) or node2 (not serving) after its disk of 512 MiB was enlarged to 1 GiB.
fn with_enlarged_disk(node: &str) -> Facts {
    let mut facts = healthy(node);
    volume(&mut facts).size = Some(511 << 20);
    if let Some(store) = &mut facts.mount.store {
        store.size = Some(511 << 20);
    }
    let backing = crate::model::facts::BackingFacts {
        size: 1024 << 20,
        noted: Some(512 << 20),
        offers: Some(1023 << 20),
        ..Default::default()
    };
    facts.backing.insert(0, backing);
    facts
}

fn steps(facts: &Facts, request: &Request) -> Vec<&'static str> {
    let plan = plan(facts, &resource(), request).unwrap();
    plan.steps.iter().map(|s| s.action.name()).collect()
}

#[test]
fn grow_plans_partition_device_and_store_and_a_rerun_skips_finished_steps() {
    let grow = |peer_offers, wait_sync| Request::Grow {
        peer_offers,
        wait_sync,
    };
    let request = grow(None, false);
    let facts = with_enlarged_disk("node1");
    assert_eq!(
        steps(&facts, &request),
        ["grow-device", "grow-store", "record-seen"]
    );
    assert!(warnings(&facts, &request).contains(&Code::PeerDiskNotUpToDate));
    assert_eq!(steps(&facts, &grow(None, true)).len(), 4);

    // Finished steps are not repeated; the new part may still need a sync.
    let mut facts = with_enlarged_disk("node1");
    volume(&mut facts).size = Some(1023 << 20);
    peer_volume(&mut facts).disk = Disk::Inconsistent;
    assert_eq!(steps(&facts, &request), ["grow-store", "record-seen"]);
    facts.mount.store.as_mut().unwrap().size = Some(1023 << 20);
    assert_eq!(steps(&facts, &request), ["record-seen"]);
    facts.backing.get_mut(&0).unwrap().noted = Some(1024 << 20);
    assert_eq!(errors(&facts, &request), [Code::NothingToGrow]);

    // The node that does not serve only prepares its partition.
    let mut facts = with_enlarged_disk("node2");
    assert_eq!(steps(&facts, &request), Vec::<&str>::new());
    assert!(warnings(&facts, &request).contains(&Code::NothingToDo));
    let whole = crate::model::facts::WholeDisk {
        number: 1,
        exists: true,
        room: Some((512 << 20, 1024 << 20)),
        ..Default::default()
    };
    facts.whole_disks.insert(0, whole.clone());
    assert_eq!(steps(&facts, &request), ["grow-partition", "record-seen"]);
    let mut facts = with_enlarged_disk("node1");
    facts.backing.get_mut(&0).unwrap().size = 512 << 20;
    facts.backing.get_mut(&0).unwrap().offers = Some(511 << 20);
    facts.whole_disks.insert(0, whole);
    assert_eq!(
        steps(&facts, &request),
        ["grow-partition", "grow-device", "grow-store", "record-seen"]
    );
}

#[test]
fn grow_is_refused_for_each_unmet_precondition() {
    let request = Request::Grow {
        peer_offers: None,
        wait_sync: false,
    };
    let cases: &[(Code, FactsChange)] = &[
        (Code::NotConnected, |f| {
            peer(f).link = Some(Link::Connecting)
        }),
        (Code::NotPrimary, |f| drbd(f).role = Role::Secondary),
        (Code::StoreNotMounted, |f| f.mount.store = None),
        (Code::StoreReadOnly, |f| {
            f.mount.store.as_mut().unwrap().read_only = true;
        }),
        (Code::IoSuspended, |f| {
            drbd(f).suspended = Some("no data".into())
        }),
        (Code::ResourceDown, |f| f.drbd = None),
        (Code::DiskNotUpToDate, |f| {
            volume(f).disk = Disk::Inconsistent
        }),
        (Code::PeerDiskNotUpToDate, |f| {
            peer_volume(f).disk = Disk::Inconsistent;
        }),
        (Code::ResyncRunning, |f| {
            peer_volume(f).replication = Replication::Busy
        }),
        (Code::StoreTooSmall, |f| {
            volume(f).size = Some(100 << 20);
            f.backing.get_mut(&0).unwrap().offers = Some(200 << 20);
        }),
    ];
    for (code, change) in cases {
        let mut facts = with_enlarged_disk("node1");
        change(&mut facts);
        assert!(errors(&facts, &request).contains(code), "{code}");
    }
    let small = Request::Grow {
        peer_offers: Some(511 << 20),
        wait_sync: false,
    };
    assert_eq!(
        errors(&with_enlarged_disk("node1"), &small),
        [Code::PeerDiskSmaller]
    );
    let mut facts = with_enlarged_disk("node2");
    facts.backing.get_mut(&0).unwrap().offers = Some(511 << 20);
    assert_eq!(errors(&facts, &request), [Code::NothingToGrow]);
    facts.whole_disks.insert(
        0,
        crate::model::facts::WholeDisk {
            no_room: Some("not a primary partition of an msdos table".into()),
            ..Default::default()
        },
    );
    let refusal = plan(&facts, &resource(), &request).unwrap_err();
    let code = Code::PartitionNotGrowable;
    assert!(refusal.findings.iter().any(|f| f.code == code), "{refusal}");
}

/// The metadata is at the former end of the disk. It must be moved, and not mistaken for foreign
/// data.
#[test]
fn metadata_of_a_disk_that_grew_offline_is_moved_before_attach() {
    let mut facts = healthy("node1");
    facts.drbd = None;
    facts.mount.store = None;
    facts
        .disks
        .insert(0, BackingDisk::Grown { from: 512 << 20 });
    for request in [Request::Up, Request::Boot, Request::Prepare] {
        assert_eq!(steps(&facts, &request)[..2], ["move-metadata", "attach"]);
    }
}

/// A resource that other tools manage, seen from node1 (serving) or node2 (not serving).
fn unadopted(node: &str) -> Facts {
    let mut facts = healthy(node);
    facts.ledger = crate::model::records::ledger::Ledger::default();
    facts.module.helper = Some("/sbin/drbdadm".into());
    facts.module.wanted_helper = "/usr/lib/ha-failover/drbd-helper".into();
    facts
}

#[test]
fn adopt_plans_no_stop_or_start_of_containers() {
    assert_eq!(
        steps(&unadopted("node1"), &Request::Adopt),
        [
            "record-adopted",
            "set-helper",
            "verify-store",
            "claim",
            "record-seen"
        ]
    );
    assert_eq!(
        steps(&unadopted("node2"), &Request::Adopt),
        ["record-adopted", "set-helper", "record-peer-owns"]
    );
    for node in ["node1", "node2"] {
        assert!(steps(&healthy(node), &Request::Adopt).is_empty());
        assert!(warnings(&healthy(node), &Request::Adopt).contains(&Code::NothingToDo));
    }
    // Until the resource is adopted, `up` is refused because of the foreign usermode helper.
    assert!(errors(&unadopted("node1"), &Request::Up).contains(&Code::ModuleHelperDiffers));
    let cases: &[(Code, FactsChange)] = &[
        (Code::ResourceDiffers, |f| f.differs.push("x".into())),
        (Code::NotConnected, |f| {
            peer(f).link = Some(Link::Connecting)
        }),
        (Code::PeerPrimary, |f| peer(f).role = Role::Primary),
        (Code::NobodyServes, |f| drbd(f).role = Role::Secondary),
        (Code::StoreNotMounted, |f| f.mount.store = None),
        (Code::StoreReadOnly, |f| {
            f.mount.store.as_mut().unwrap().read_only = true
        }),
        (Code::ContainerMissing, |f| {
            f.containers
                .values_mut()
                .for_each(|c| c.state = Some(ContainerState::Missing));
        }),
        (Code::BridgeMissing, |f| {
            f.bridges.insert("br0".into(), false);
        }),
        (Code::ProgramMissing, |f| {
            f.missing_programs
                .push("/usr/lib/ha-failover/drbd-helper".into());
        }),
    ];
    for (code, change) in cases {
        let mut facts = unadopted("node1");
        change(&mut facts);
        assert!(errors(&facts, &Request::Adopt).contains(code), "{code}");
    }
    // A holder of the store, a stopped container and a foreign resource do not prevent the
    // adoption.
    let mut facts = unadopted("node1");
    facts.mount.holders.push("process 1".into());
    facts
        .containers
        .values_mut()
        .for_each(|c| c.state = Some(ContainerState::Stopped));
    facts.strangers.push("r7".into());
    let seen = warnings(&facts, &Request::Adopt);
    for code in [Code::MountHeld, Code::ContainerState, Code::OtherResources] {
        assert!(seen.contains(&code), "{code}");
    }
}

#[test]
fn handed_back_resource_refuses_operations_until_it_is_adopted() {
    let mut facts = healthy("node1");
    facts.module.helper = Some("/usr/lib/ha-failover/drbd-helper".into());
    facts.module.wanted_helper = "/usr/lib/ha-failover/drbd-helper".into();
    let plan = plan(&facts, &resource(), &Request::HandBack).unwrap();
    assert_eq!(
        plan.steps[0].action,
        Action::SetHelper {
            helper: "/sbin/drbdadm".into()
        }
    );
    assert_eq!(plan.steps.len(), 2);
    facts.ledger.helper_before = Some("/bin/true".into());
    facts.also_ours.push("r1".into());
    assert_eq!(steps(&facts, &Request::HandBack), ["record-handed-back"]);
    facts.ledger.hand_back();
    assert_eq!(
        facts.ledger.epoch, 1,
        "the next owner is later than all before"
    );
    for request in [
        release(),
        handover(),
        takeover(),
        Request::Up,
        Request::Start,
        Request::Down,
    ] {
        assert_eq!(errors(&facts, &request), [Code::HandedBack]);
    }
    assert!(steps(&facts, &Request::HandBack).is_empty());
    assert_eq!(
        steps(&facts, &Request::Adopt),
        ["record-adopted", "verify-store", "claim", "record-seen"]
    );
}

#[test]
fn switchover_from_a_diskless_node_is_allowed_with_a_warning() {
    let mut facts = healthy("node1");
    volume(&mut facts).disk = Disk::Diskless;
    assert!(warnings(&facts, &release()).contains(&Code::DiskNotUpToDate));
    peer_volume(&mut facts).disk = Disk::Inconsistent;
    assert!(errors(&facts, &release()).contains(&Code::PeerDiskNotUpToDate));
    let mut facts = healthy("node2");
    peer_volume(&mut facts).disk = Disk::Diskless;
    assert!(warnings(&facts, &handover()).contains(&Code::PeerDiskNotUpToDate));
    volume(&mut facts).disk = Disk::Inconsistent;
    assert!(errors(&facts, &handover()).contains(&Code::DiskNotUpToDate));
    // If the target could not load a container's configuration, the store stays where it runs.
    let mut facts = healthy("node1");
    facts
        .containers
        .values_mut()
        .for_each(|c| c.problem = Some("bad key".into()));
    assert!(errors(&facts, &release()).contains(&Code::ContainerConfig));
}

/// DRBD 8.4 can remain the source of a resync that has nothing left to send. The peer then has all
/// data.
#[test]
fn resync_source_with_nothing_left_to_send_counts_as_in_sync() {
    let mut facts = healthy("node1");
    let copied = peer_volume(&mut facts);
    copied.replication = Replication::SyncSource;
    copied.disk = Disk::Inconsistent;
    copied.out_of_sync_kib = Some(4);
    assert!(!drbd(&mut facts).in_sync());
    assert_eq!(errors(&facts, &release()), [Code::PeerDiskNotUpToDate]);
    peer_volume(&mut facts).out_of_sync_kib = Some(0);
    assert!(drbd(&mut facts).in_sync());
    assert_eq!(errors(&facts, &release()), []);
    // The target of a resync is not in sync until the resync ends, even with nothing left to
    // receive.
    peer_volume(&mut facts).replication = Replication::SyncTarget;
    assert!(!drbd(&mut facts).in_sync());
}

fn step_names(facts: &Facts, request: &Request) -> Vec<String> {
    let plan = plan(facts, &resource(), request).unwrap();
    let names = plan.steps.iter().map(|s| s.action.name().to_owned());
    names.collect()
}

/// On the active node, evidence resumes the suspended writes. On a node that was promoted but does
/// not serve yet, the remaining steps follow. Nothing is resumed if the suspension also has another
/// reason.
#[test]
fn takeover_resumes_io_only_if_it_is_suspended_for_fencing_alone() {
    let mut facts = healthy("node1");
    lose_peer(&mut facts);
    drbd(&mut facts).suspended = Some(Drbd::FENCING.into());
    drbd(&mut facts).suspended_for_fencing = true;
    assert_eq!(
        step_names(&facts, &takeover()),
        ["resume-io", "record-seen"]
    );
    let mut two_reasons = facts.clone();
    drbd(&mut two_reasons).suspended = Some(format!("no data, {}", Drbd::FENCING));
    assert_eq!(errors(&two_reasons, &takeover()), [Code::IoSuspended]);
    let mut lost = facts.clone();
    volume(&mut lost).disk = Disk::Diskless;
    assert_eq!(errors(&lost, &takeover()), [Code::DiskNotUpToDate]);
    // A handover promoted this node, and was interrupted before the mount.
    facts.mount.store = None;
    facts.containers.values_mut().for_each(|c| c.state = None);
    let steps = step_names(&facts, &takeover());
    assert_eq!(
        steps[..3],
        ["resume-io", "mount", "verify-store"],
        "{steps:?}"
    );
}

/// Errors in files do not prevent stopping, and a changed address does not prevent a takeover.
#[test]
fn wrong_drbd_conf_refuses_neither_stop_nor_takeover() {
    let mut facts = healthy("node1");
    facts.conf.two_primaries = true;
    facts.ledger.owner = None;
    assert_eq!(errors(&facts, &Request::Stop), []);
    assert!(warnings(&facts, &Request::Stop).contains(&Code::DrbdConfPromotes));
    assert_ne!(errors(&facts, &release()), []);
    let mut facts = survivor();
    let conf = facts.conf.peers.get_mut("node1").unwrap();
    conf.address = Some("10.0.254.2".into());
    conf.peer_address = Some("10.0.254.3".into());
    assert_eq!(errors(&facts, &takeover()), []);
    assert_eq!(
        errors(&facts, &handover()),
        [Code::PlacementDisagreesWithDrbdConf, Code::NotConnected]
    );
}

/// In an emergency one incomplete container does not prevent the others from being served.
#[test]
fn failed_container_check_rolls_back_a_handover_but_not_a_takeover() {
    let facts = survivor();
    let planned = plan(&facts, &resource(), &takeover()).unwrap();
    let check = planned
        .steps
        .iter()
        .find(|s| s.action == Action::CheckContainers);
    assert!(check.unwrap().stays);
    let planned = plan(&healthy("node2"), &resource(), &handover()).unwrap();
    let check = planned
        .steps
        .iter()
        .find(|s| s.action == Action::CheckContainers);
    assert!(!check.unwrap().stays, "the source can go on serving");
}
