//! Table tests of the planners, on surveys without nodes.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod fake_cluster;
mod faults;

use std::collections::BTreeMap;

use ha_core::model::records::ledger::OwnerRecord;
use ha_failover::facts::{Disk, Drbd, Link, PeerFacts, PeerVolume, Role, VolumeFacts};
use ha_failover::{Attestation, Code, Facts, Finding, Severity};

use crate::model::blueprint::{ContainerHost, Inspection};
use crate::model::generation::Generation;
use crate::planners::disk;
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::{Applied, Call, DiskInfo, Inventory, NodeConfig, call};
use crate::*;

const SIZE: u64 = 1 << 30;
const PLACEMENT: &str = "version = 2
[[resource]]
name = 'r0'
mount = '/srv/r0'
lxcpath = '/srv/r0/containers'
node = [{ name = 'a', address = '10.0.0.1' }, { name = 'b', address = '10.0.0.2' }]
deadlines.boot = '20s'
deadlines.mount = '30s'
container = [{ name = 'web' }]
";
const DRBD_CONF: &str = "include \"drbd.d/*.res\";
resource r0 { device /dev/drbd0; disk /dev/sdb; meta-disk internal; net { shared-secret old; }
    on a { address 10.0.0.1:7788; }
    on b { address 10.0.0.2:7788; }
}";

pub(crate) type Setup = fn(&mut Survey);

/// `r0` is active on a. Both nodes have applied the same files, and have a blank `/dev/sdc`.
pub(crate) fn healthy() -> Survey {
    let files = Files {
        placement: PLACEMENT.into(),
        drbd_conf: "/etc/drbd.conf".into(),
        drbd: [("/etc/drbd.conf".into(), DRBD_CONF.into())].into(),
    };
    let node = |name: &str, peer: &str, role| {
        let (mut drbd, mut seen, mut facts) =
            (Drbd::bare(), PeerFacts::unknown(), Facts::default());
        let mut volume = VolumeFacts::new(0, Disk::UpToDate);
        volume.size = Some(disk::internal_capacity(SIZE, 1));
        seen.link = Some(Link::Connected);
        seen.volumes.insert(0, PeerVolume::new(Disk::UpToDate));
        (drbd.role, drbd.volumes, drbd.peers) =
            (role, [(0, volume)].into(), [(peer.into(), seen)].into());
        (facts.node, facts.resource, facts.drbd) = (name.into(), "r0".into(), Some(drbd));
        if role == Role::Primary {
            facts.store = Some(OwnerRecord::new(name, 1, files.resources()[0].canonical()));
            facts.mount.store = Some(Default::default());
            (facts.lxcpath, facts.data_users) = (vec!["web".into()], Some(Vec::new()));
        }
        let blank = DiskInfo {
            device: "/dev/sdc".into(),
            size: SIZE,
            ..DiskInfo::default()
        };
        let generation = Some(Generation::after([], "first"));
        let applied = Some(Applied {
            files: files.clone(),
            pending: false,
            pending_by: None,
            received: None,
            generation,
        });
        NodeSurvey {
            name: name.into(),
            destination: (role != Role::Primary).then(|| name.into()),
            login_error: None,
            config: NodeConfig {
                files: files.clone(),
                applied,
                is_record_damaged: false,
                behind: [].into(),
            },
            inventory: Inventory {
                units: Some([].into()),
                ..Inventory::default()
            },
            facts: [("r0".into(), facts)].into(),
            disks: [(("/dev/sdc".into(), None), Ok(blank))].into(),
            offers: ContainerHost {
                reads_exports: true,
                bridges: vec!["br0".into()],
                first_ids: Some((1_000_000, 1_000_000)),
                is_confined: true,
            },
            named: Default::default(),
            resolves_local: true,
        }
    };
    Survey {
        placement_path: "/etc/ha-failover/placement.toml".into(),
        nodes: vec![
            node("a", "b", Role::Primary),
            node("b", "a", Role::Secondary),
        ],
        unreachable: BTreeMap::new(),
        pacemaker: BTreeMap::new(),
        id: "next".into(),
        secrets: vec!["new".into(); 2],
    }
}

impl Survey {
    pub(crate) fn edit(&mut self, node: usize, from: &str, to: &str) -> &mut Self {
        let files = &mut self.nodes[node].config.files;
        files
            .drbd
            .values_mut()
            .chain([&mut files.placement])
            .for_each(|text| *text = text.replace(from, to));
        self
    }

    /// Records a node's files as applied, without its peer.
    fn commit(&mut self, node: usize, id: &str) -> &mut Self {
        let config = &mut self.nodes[node].config;
        let generation = Some(Generation::after(config.generation(), id));
        config.applied = Some(Applied {
            files: config.files.clone(),
            pending: false,
            pending_by: None,
            received: None,
            generation,
        });
        self
    }

    fn unrecorded(&mut self) -> &mut Self {
        self.nodes
            .iter_mut()
            .for_each(|node| node.config.applied = None);
        self
    }

    pub(crate) fn on_drbd9(&mut self) -> &mut Self {
        self.nodes
            .iter_mut()
            .for_each(|node| node.inventory.drbd9 = true);
        self
    }

    pub(crate) fn lose_peer(&mut self) -> &mut Self {
        self.nodes.pop();
        self.unreachable.insert(
            "b".into(),
            Finding::error(Code::NodeNotReached, "b", "down", "start it"),
        );
        self
    }

    pub(crate) fn facts(&mut self, node: usize) -> &mut Facts {
        self.nodes[node].facts.get_mut("r0").unwrap()
    }

    fn disk(&mut self, node: usize) -> &mut DiskInfo {
        self.nodes[node]
            .disks
            .values_mut()
            .next()
            .unwrap()
            .as_mut()
            .unwrap()
    }
}

/// The refusal, or the steps and what they install.
pub(crate) fn outline(plan: Result<Plan<'_>>) -> String {
    let plan = match plan {
        Ok(plan) => plan,
        Err(error) => return format!("error: {error}"),
    };
    let summary = plan.summary();
    if let Some(f) = summary
        .findings
        .iter()
        .find(|f| f.severity == Severity::Error)
    {
        return format!("refused: {} {}", f.code, f.subject);
    }
    let mut words = Vec::from_iter(
        summary
            .steps
            .iter()
            .map(|s| format!("{}@{}", s.step, s.node)),
    );
    words.extend(
        summary
            .findings
            .iter()
            .map(|f| format!("warning: {}", f.code)),
    );
    for (node, call) in plan.calls() {
        match call {
            Call::Install(call::Install { new, .. }) => {
                words.extend(new.drbd.values().chain([&new.placement]).cloned())
            }
            Call::Commit(call::Commit {
                generation: Some(g),
                behind,
                ..
            }) => words.push(format!("{node}: generation {} {behind:?}", g.number)),
            _ => {}
        }
    }
    words.join(" ")
}

#[track_caller]
pub(crate) fn check(plan: impl Fn(&Survey) -> Result<Plan<'static>>, table: &[(Setup, &str)]) {
    for (row, (setup, expected)) in table.iter().enumerate() {
        let mut survey = healthy();
        setup(&mut survey);
        let seen = outline(plan(&survey));
        assert!(
            seen.contains(expected),
            "row {row}: no `{expected}` in: {seen}"
        );
    }
}

#[test]
fn apply_refuses_to_overwrite_an_edit_or_newer_generation_on_the_peer() {
    const DIFFERS: &str = "refused: placement-differs b";
    check(
        |survey| Apply::default().plan_from(survey),
        &[
            (
                |_| {},
                "reload@a reload@b commit-config@a commit-config@b a: generation 1",
            ),
            (|s| _ = s.edit(0, "20s", "25s"), "b: generation 2"),
            (|s| _ = s.edit(1, "20s", "25s"), DIFFERS),
            (
                |s| _ = s.edit(0, "20s", "25s").edit(1, "30s", "35s"),
                DIFFERS,
            ),
            (
                |s| _ = s.edit(0, "20s", "25s").edit(1, "20s", "25s"),
                "b: generation 2",
            ),
            (
                |s| _ = s.edit(1, "20s", "25s").commit(1, "second"),
                "refused: node-behind b",
            ),
            (
                |s| {
                    _ = s
                        .edit(0, "20s", "25s")
                        .commit(0, "second")
                        .commit(0, "third")
                },
                "b: generation 4",
            ),
            (
                |s| {
                    _ = s
                        .edit(0, "20s", "25s")
                        .commit(0, "ours")
                        .edit(1, "30s", "35s")
                        .commit(1, "theirs")
                },
                DIFFERS,
            ),
            (
                |s| {
                    _ = s.edit(1, "20s", "25s").commit(1, "second").nodes[1]
                        .config
                        .behind
                        .insert("a".into())
                },
                "boot = '25s'",
            ),
            (
                |s| _ = s.unrecorded().edit(0, "20s", "25s"),
                "b: generation 1",
            ),
            (|s| _ = s.unrecorded().edit(1, "20s", "25s"), DIFFERS),
            (
                |s| _ = s.unrecorded().edit(0, "20s", "25s").edit(1, "30s", "35s"),
                DIFFERS,
            ),
            (
                |s| s.unrecorded().edit(0, "20s", "25s").facts(0).drbd = None,
                DIFFERS,
            ),
            (
                |s| s.edit(0, "20s", "25s").nodes[1].login_error = Some("typo".into()),
                "refused: node-not-reached b",
            ),
            (
                |s| _ = s.edit(0, "20s", "25s").lose_peer(),
                "a: generation 2 {\"b\"}",
            ),
        ],
    );
    let from_b = Apply {
        from: Some("b".into()),
    };
    check(
        |survey| from_b.plan_from(survey),
        &[(
            |s| _ = s.edit(0, "20s", "25s").edit(1, "30s", "35s"),
            "mount = '35s'",
        )],
    );
}

#[test]
fn files_left_by_an_interrupted_apply_do_not_count_as_a_local_edit() {
    /// Node `a` has received two changed files from an `apply` that has not ended.
    fn received(survey: &mut Survey) -> &mut Survey {
        let config = &mut survey.edit(0, "20s", "25s").edit(0, "old", "new").nodes[0].config;
        let applied = config.applied.as_mut().unwrap();
        (applied.pending, applied.pending_by) = (true, Some("apply".into()));
        applied.received = Some(config.files.clone());
        survey
    }
    fn missed(survey: &mut Survey) -> &mut Survey {
        let ahead = &mut survey.edit(1, "30s", "35s").commit(1, "second").nodes[1];
        ahead.config.behind.insert("a".into());
        survey
    }
    fn on_b(survey: &mut Survey) {
        survey.nodes.reverse();
    }
    const DIFFERS: &str = "refused: placement-differs a";
    check(
        |survey| Apply::default().plan_from(survey),
        &[
            (|s| on_b(received(s)), "boot = '20s'"),
            // The rollback has restored one of the files.
            (|s| on_b(received(s).edit(0, "25s", "20s")), "secret old"),
            (|s| _ = missed(received(s)), "mount = '35s'"),
            (|s| on_b(missed(received(s))), "mount = '35s'"),
            (|s| on_b(received(s).edit(0, "30s", "31s")), DIFFERS),
            // The interrupted change is the node's own edit.
            (
                |s| {
                    let applied = received(s).nodes[0].config.applied.as_mut().unwrap();
                    applied.received = None;
                    on_b(s);
                },
                DIFFERS,
            ),
        ],
    );
}

#[test]
fn damaged_record_of_the_applied_configuration_does_not_hide_an_edit() {
    fn damage(survey: &mut Survey) -> &mut Survey {
        let config = &mut survey.nodes[1].config;
        (config.applied, config.is_record_damaged) = (None, true);
        survey
    }
    const REFUSED: &str = "refused: placement-differs b";
    check(
        |survey| Apply::default().plan_from(survey),
        &[
            (
                |s| _ = damage(s).edit(1, "secret old", "secret edited"),
                REFUSED,
            ),
            // With the same files on both nodes, it only writes a new record.
            (|s| _ = damage(s), "commit-config@b"),
        ],
    );
    let from_a = Apply {
        from: Some("a".into()),
    };
    check(
        |survey| from_a.plan_from(survey),
        &[(|s| _ = damage(s).edit(1, "30s", "35s"), "commit-config@b")],
    );
}

#[test]
fn damaged_record_of_the_applied_configuration_refuses_other_changes() {
    let mut survey = healthy();
    let config = &mut survey.nodes[1].config;
    (config.applied, config.is_record_damaged) = (None, true);
    let mut remove = RemoveContainer::new("r0", "web");
    remove.keep_data = true;
    let outline = outline(remove.plan_from(&survey));
    assert!(
        outline.contains("refused: placement-differs b"),
        "{outline}"
    );
}

#[test]
fn apply_on_a_node_with_an_older_configuration_suggests_choosing_the_source_node() {
    let mut survey = healthy();
    survey
        .edit(0, "20s", "25s")
        .edit(1, "30s", "35s")
        .commit(1, "second");
    survey.nodes[0].config.applied.as_mut().unwrap().pending = true;
    survey.nodes[1].config.behind.insert("a".into());
    let plan = Apply::default().plan_from(&survey).unwrap();
    let remedy = &plan.summary().findings[0].remedy;
    assert!(
        remedy.contains("--from a") && remedy.contains("--from b"),
        "{remedy}"
    );
}

#[test]
fn apply_uses_the_applied_files_as_baseline_even_if_a_node_has_edits() {
    let table: [Setup; 3] = [
        |s| _ = s.edit(0, "20s", "25s"),
        |s| _ = s.edit(0, "20s", "25s").edit(1, "20s", "25s"),
        |s| _ = s.edit(0, "20s", "25s").edit(1, "30s", "35s"),
    ];
    let in_effect = healthy().nodes.remove(0).config.files;
    for (row, setup) in table.into_iter().enumerate() {
        let mut survey = healthy();
        setup(&mut survey);
        let plan = Apply {
            from: Some("a".into()),
        }
        .plan_from(&survey)
        .unwrap();
        let earlier = plan.calls().filter_map(|(_, call)| match call {
            Call::Install(call::Install { old, .. }) => Some(old),
            _ => None,
        });
        assert!(earlier.eq([&in_effect; 2]), "row {row}");
    }
}

#[test]
fn resumed_remove_container_is_refused_if_the_files_were_edited_since() {
    fn interrupted(s: &mut Survey) -> &mut Survey {
        let applied = s.nodes[0].config.applied.as_mut().unwrap();
        (applied.pending, applied.pending_by) = (true, Some("remove-container".into()));
        s
    }
    let mut remove = RemoveContainer::new("r0", "web");
    remove.keep_data = true;
    check(
        |survey| remove.plan_from(survey),
        &[
            (|s| _ = interrupted(s), "commit-config@b"),
            (
                |s| _ = interrupted(s).edit(0, "secret old", "secret draft"),
                "refused: placement-differs b",
            ),
        ],
    );
}

#[test]
fn apply_of_new_addresses_reconnects_drbd_and_keeps_the_node_ids() {
    check(
        |survey| Apply::default().plan_from(survey),
        &[
            (
                |s| _ = s.edit(0, "7788", "7799"),
                "reconnect@b reconnect@a await-connected@b await-connected@a commit-config",
            ),
            (
                |s| _ = s.edit(0, "7788", "7799").lose_peer(),
                "refused: node-not-reached b",
            ),
            (
                |s| {
                    let drbd = s.edit(0, "7788", "7799").facts(0).drbd.as_mut().unwrap();
                    let mut volumes = drbd.peers.values_mut().flat_map(|p| p.volumes.values_mut());
                    volumes.next().unwrap().out_of_sync_kib = Some(4);
                },
                "refused: out-of-sync a",
            ),
        ],
    );
    for network in 1..10 {
        let mut survey = healthy();
        let id = |files: &Files| files.drbd_view("r0", "a").unwrap().node_id.unwrap();
        let before = id(&survey.local().config.files);
        let plan = Apply::default()
            .plan_from(
                survey
                    .on_drbd9()
                    .edit(0, "10.0.0.", &format!("10.8.{network}.")),
            )
            .unwrap();
        let installed = plan.calls().filter_map(|(_, call)| {
            if let Call::Install(call::Install { new, .. }) = call {
                Some(id(new))
            } else {
                None
            }
        });
        assert_eq!(Vec::from_iter(installed), [before; 2]);
    }
}

#[test]
fn create_container_is_refused_while_unrelated_edits_are_not_applied() {
    let create = CreateContainer::new("r0", "db", ContainerSource::Directory("/root/db".into()));
    let plan = |systemd| {
        let inspection = Inspection {
            systemd,
            ..Inspection::default()
        };
        let create = &create;
        move |survey: &Survey| create.completed(survey)?.plan_from(survey, &inspection)
    };
    const LISTED: &str = "{ name = 'web' }, { name = 'db' }";
    check(
        plan(false),
        &[
            (
                |_| {},
                "build-container@a install-config@a install-config@b reload@a reload@b commit-config@a commit-config@b start-container@a",
            ),
            (
                |s| _ = s.edit(1, "secret old", "secret new"),
                "refused: placement-differs b",
            ),
            (
                |s| _ = s.edit(0, "20s", "25s").edit(1, "20s", "25s"),
                "refused: placement-differs a",
            ),
            (
                |s| {
                    _ = s
                        .edit(0, "{ name = 'web' }", LISTED)
                        .edit(1, "{ name = 'web' }", LISTED)
                },
                "start-container@a",
            ),
            (
                |s| _ = s.edit(1, "version", "# a comment\nversion"),
                "start-container@a",
            ),
            (
                |s| _ = s.edit(1, "secret old", "secret new").commit(1, "second"),
                "refused: node-behind a",
            ),
            (
                |s| s.nodes[1].offers.bridges.clear(),
                "refused: bridge-missing b",
            ),
            (
                |s| s.facts(0).mount.store = None,
                "refused: store-not-mounted r0",
            ),
        ],
    );
    check(plan(true), &[(|_| {}, "systemctl is-system-running")]);
}

#[test]
fn remove_container_is_refused_without_consent_or_with_an_unreachable_node() {
    let mut remove = RemoveContainer::new("r0", "web");
    check(
        |survey| remove.plan_from(survey),
        &[(|_| {}, "refused: consent-missing")],
    );
    remove.erase = Some(Attestation::new("root: it is obsolete").unwrap());
    check(
        |survey| remove.plan_from(survey),
        &[
            (|_| {}, "commit-config@b delete-container@a"),
            (|s| _ = s.lose_peer(), "refused: node-not-reached b"),
            (|s| s.facts(0).lxcpath.clear(), "refused: container-missing"),
            (
                |s| _ = s.edit(1, "secret old", "secret new"),
                "refused: placement-differs b",
            ),
        ],
    );
}

#[test]
fn replacing_a_disk_or_node_is_refused_without_a_healthy_source_replica() {
    let common: &[(Setup, &str)] = &[
        (
            |s| s.facts(0).damaged = Some("noon".into()),
            "refused: out-of-sync r0",
        ),
        (|s| s.facts(0).drbd = None, "refused: nobody-serves r0"),
        (
            |s| s.facts(0).drbd.as_mut().unwrap().suspended = Some("fencing".into()),
            "refused: io-suspended r0",
        ),
        (
            |s| s.disk(1).size -= 8192,
            "refused: disk-too-small b: /dev/sdc",
        ),
        (
            |s| s.disk(1).contents.push("a replica of r1".into()),
            "refused: consent-missing b: /dev/sdc",
        ),
        (
            |s| s.disk(1).configured.push(("r1".into(), 0)),
            "refused: disk-unusable b: /dev/sdc",
        ),
        (|s| _ = s.on_drbd9(), "warning: activity-log-may-be-skipped"),
        (|s| _ = s.lose_peer(), "refused: node-not-reached b"),
    ];
    let mut disk = ReplaceDisk::new("r0", "b");
    disk.disk = Some("/dev/sdc".into());
    check(|survey| disk.plan_from(survey), common);
    check(
        |survey| disk.plan_from(survey),
        &[(|_| {}, "commit-config@b prepare@b check-disk@b wait-sync@b")],
    );
    let mut node = ReplaceNode::new("b");
    node.disks.insert("r0".into(), "/dev/sdc".into());
    check(|survey| node.plan_from(survey, None, None), common);
    check(
        |survey| node.plan_from(survey, None, None),
        &[
            (
                |s| s.facts(0).drbd.as_mut().unwrap().peers.clear(),
                "shared-secret new",
            ),
            (|s| s.nodes[1].facts.clear(), "refused: peer-connected r0"),
        ],
    );
}

#[test]
fn create_rerun_with_other_options_is_accepted_only_before_the_file_system_exists() {
    fn create(algorithm: &str) -> Create {
        let nodes = [("a", [10, 0, 0, 1]), ("b", [10, 0, 0, 2])];
        let mut create = Create::new(
            "r1",
            nodes
                .map(|(name, ip)| NewNode::new(name, ip.into(), "/dev/sdc"))
                .into(),
        );
        create
            .drbd_options
            .push(format!("net.verify-alg={algorithm}").parse().unwrap());
        create
    }
    /// An earlier run has written the files, and has made the file system if there is an `epoch`.
    fn earlier(survey: &mut Survey, epoch: u64) -> &mut Survey {
        let plan = create("sha265").plan_from(survey).unwrap();
        for (node, (_, call)) in plan
            .calls()
            .filter(|(_, call)| matches!(call, Call::Commit(_)))
            .enumerate()
        {
            let Call::Commit(call::Commit {
                files: Some(files), ..
            }) = call
            else {
                unreachable!()
            };
            survey.nodes[node].config.files = files.clone();
            survey.commit(node, "second").nodes[node]
                .facts
                .entry("r1".into())
                .or_default()
                .ledger
                .epoch = epoch;
        }
        survey.secrets[0] = "another".into();
        survey
    }
    check(
        |survey| create("sha256").plan_from(survey),
        &[
            (
                |_| {},
                "format-disk@a format-disk@b zero-disks@a exchange-keys@a install-config@a",
            ),
            // Its data may be the store's.
            (
                |s| earlier(s, 0).disk(0).contents.push("btrfs".into()),
                "format-disk@b exchange-keys@a",
            ),
            (|_| {}, "address 10.0.0.1:7789"),
            (|s| _ = s.on_drbd9(), "node-id 1;"),
            (
                |s| s.disk(0).contents.push("ext4".into()),
                "refused: consent-missing a: /dev/sdc",
            ),
            (|s| _ = earlier(s, 0), "verify-alg sha256"),
            (|s| _ = earlier(s, 0), "shared-secret \"new\""),
            (|s| _ = earlier(s, 1), "format-disk@a format-disk@b"),
            (
                |s| earlier(s, 1).disk(0).contents.push("btrfs".into()),
                "error: r1 already exists with other options",
            ),
        ],
    );
}

#[test]
fn signal_skips_the_remaining_steps_and_rolls_the_plan_back() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    let (signal, done) = (
        Arc::new(AtomicBool::new(false)),
        std::cell::RefCell::new(Vec::new()),
    );
    let mut plan = Plan::new("test", None).cancelled_by(Arc::clone(&signal));
    let record = |name| {
        let (signal, done) = (&signal, &done);
        move |reporter: &mut Reporter<'_>| {
            done.borrow_mut().push((name, reporter.is_cancelled()));
            signal.store(true, Ordering::SeqCst);
            Ok(())
        }
    };
    plan.on_failure("a", "undo", "", record("undo"));
    plan.step("a", "first", "", record("first"));
    plan.step("a", "second", "", record("second"));
    assert_eq!(plan.run(&mut |_| {}), ha_failover::ExitStatus::RolledBack);
    assert_eq!(*done.borrow(), [("first", false), ("undo", false)]);
}
