#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::cell::RefCell;
use std::rc::Rc;

use super::*;
use crate::base::finding::{Code, Refusal};
use crate::exec::world::World;
use crate::exec::{Control, Event, Executor, Outcome, Progress};
use crate::model::action::Action;
use crate::model::evidence::{FenceEvidence, Power};
use crate::model::facts::Facts;
use crate::model::plan::{Irreversible, Runnable};
use crate::model::request::{Armed, Request, Takeover};
use crate::placement::Placement;
use crate::planner::group::{GroupPlan, GroupRequest, PeerReport, plan_group};
use crate::planner::plan;

const PLACEMENT: &str = r#"
version = 1
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
owner = "node1"
nodes.node1.address = "10.0.254.1"
nodes.node2.address = "10.0.254.2"
deadlines = { handover = "40s", take_back = "10s" }
[resource.fence]
method = "command"
status = ["/power", "status", "{node}"]
off = ["/power", "off", "{node}"]
[[resource.container]]
name = "db"
[[resource.container]]
name = "web"
ready.exec = ["/probe"]
address = [{ ip = "10.1.0.20", mac = "00:16:3e:00:00:14", bridge = "br0" }]
"#;

fn resource() -> Resource {
    Placement::parse(PLACEMENT, "test")
        .unwrap()
        .resources
        .remove(0)
}

fn cluster() -> Rc<RefCell<Model>> {
    Rc::new(RefCell::new(Model::serving(&resource())))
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
        power: all(&Power::Off),
        ..Takeover::default()
    })
}

fn by_quorum() -> Request {
    Request::Takeover(Takeover {
        by_quorum: true,
        ..Takeover::default()
    })
}

/// The power state of the other node, for either node.
fn all(power: &Power) -> BTreeMap<String, Power> {
    let names = ["node1", "node2", "node3"].into_iter();
    names.map(|n| (n.to_owned(), power.clone())).collect()
}

fn planned(
    cluster: &Rc<RefCell<Model>>,
    node: &str,
    request: &Request,
) -> Result<Runnable, Refusal> {
    let facts = SimWorld::new(cluster, node).facts().unwrap();
    let plan = plan(&facts, &resource(), request)?;
    if plan.evidence.is_empty() {
        return Ok(plan.ready().unwrap());
    }
    let fencer = &mut SimFencer::new(cluster);
    let proofs = plan.evidence.iter().map(|need| match request {
        Request::Takeover(Takeover {
            attest: Some(text), ..
        }) => FenceEvidence::attested(&need.node, text.clone()),
        _ if need.bystander => FenceEvidence::seen(fencer, &need.node).unwrap(),
        _ => FenceEvidence::obtain(fencer, &need.node).unwrap(),
    });
    let proofs: Vec<_> = proofs.collect();
    Ok(plan.with_evidence(proofs).unwrap())
}

fn run(cluster: &Rc<RefCell<Model>>, node: &str, request: &Request) -> Result<Outcome, Refusal> {
    let runnable = planned(cluster, node, request)?;
    let mut world = SimWorld::new(cluster, node);
    let mut executor = Executor::new(runnable);
    let mut observer = |_: &Event| Control::Continue;
    for _ in 0..100_000 {
        if let Progress::Over(outcome) = executor.advance(&mut world, &mut observer).unwrap() {
            return Ok(outcome);
        }
    }
    panic!("{} does not end", request.name());
}

/// A small random number generator with a seed.
struct Rng(u64);

impl Rng {
    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % n as u64) as usize
    }
}

/// Runs both sides of a handover, interleaved by `rng`; each side may crash at an event.
fn both(
    cluster: &Rc<RefCell<Model>>,
    rng: &mut Rng,
    crash: [Option<usize>; 2],
) -> [Option<Outcome>; 2] {
    let sides = [("node2", handover()), ("node1", release())];
    let mut running: Vec<Option<Executor>> = sides
        .iter()
        .map(|(node, request)| planned(cluster, node, request).ok().map(Executor::new))
        .collect();
    let mut outcomes = [None, None];
    let mut events = [0, 0];
    for _ in 0..200_000 {
        let alive: Vec<usize> = (0..2).filter(|i| running[*i].is_some()).collect();
        let Some(&i) = alive.get(rng.below(alive.len().max(1))) else {
            return outcomes;
        };
        let mut world = SimWorld::new(cluster, sides[i].0);
        let seen = &mut events[i];
        let mut observer = |_: &Event| {
            *seen += 1;
            if crash[i] == Some(*seen) {
                Control::Crash
            } else {
                Control::Continue
            }
        };
        let executor = running[i].as_mut().unwrap();
        if let Progress::Over(outcome) = executor.advance(&mut world, &mut observer).unwrap() {
            outcomes[i] = Some(outcome);
            running[i] = None;
        }
        cluster.borrow_mut().write();
    }
    panic!("no end");
}

fn ensure(cluster: &Rc<RefCell<Model>>, at: &str, case: &str) {
    let cluster = cluster.borrow();
    assert!(
        cluster.violations().is_empty(),
        "{case}: {:?}",
        cluster.violations()
    );
    assert_eq!(cluster.serves(), [at], "{case}");
    assert_eq!(
        cluster.data_version("node1"),
        cluster.data_version("node2"),
        "{case}"
    );
}

#[test]
fn switchover_records_the_new_owner_on_both_nodes_and_a_rerun_is_empty() {
    let cluster = cluster();
    let mut rng = Rng(7);
    assert_eq!(
        both(&cluster, &mut rng, [None, None]),
        [Some(Outcome::Done), Some(Outcome::Done)]
    );
    ensure(&cluster, "node2", "handover");
    for node in ["node1", "node2"] {
        let ledger = cluster.borrow().ledger(node).unwrap().clone();
        assert_eq!(
            (ledger.epoch, ledger.owner.as_deref()),
            (2, Some("node2")),
            "{node}"
        );
    }
    // Again: both report that there is nothing to do.
    for (node, request) in [("node1", release()), ("node2", handover())] {
        assert!(
            planned(&cluster, node, &request).unwrap().plan().is_empty(),
            "{node}"
        );
    }
}

/// The containers that were begun to be started or stopped, and those for which that has ended, in order. What comes
/// after `undo` takes that back, because the step `fails` did.
fn order(
    resource: &Resource,
    cluster: &Model,
    node: &str,
    request: &Request,
    fails: Option<&str>,
) -> String {
    let cluster = Rc::new(RefCell::new(cluster.clone()));
    if let Some(step) = fails {
        cluster
            .borrow_mut()
            .fail_next(node, step, FailureKind::Failed);
    }
    let mut world = SimWorld::new(&cluster, node);
    let plan = plan(&world.facts().unwrap(), resource, request).unwrap();
    let last = |action: &Action, undo: bool| match action {
        Action::AwaitReady { name } | Action::StopContainer { name } => Some(name.clone()),
        Action::StartContainer { name } if undo => Some(name.clone()),
        _ => None,
    };
    let mut told: Vec<String> = Vec::new();
    let mut observer = |event: &Event| {
        match event {
            Event::Begun { action, undo, .. } => {
                if *undo && told.iter().all(|t| t != "undo") {
                    told.push("undo".into());
                }
                if let Action::StartContainer { name } | Action::StopContainer { name } = action {
                    told.push(format!("{name}.."));
                }
            }
            Event::Ended { action, undo, .. } => told.extend(last(action, *undo)),
        }
        Control::Continue
    };
    let executor = Executor::new(plan.ready().unwrap());
    let (outcome, _) = executor.run(&mut world, &mut observer).unwrap();
    match fails {
        None => assert_eq!(outcome, Outcome::Done),
        Some(_) => assert!(matches!(outcome, Outcome::Undone { .. }), "{outcome:?}"),
    }
    told.join(" ")
}

#[test]
fn containers_without_dependencies_start_and_stop_in_parallel() {
    let containers = "[[resource.container]]\nname = \"web\"\nafter = [\"db\"]\nready.exec = [\"/probe\"]\n\
        [[resource.container]]\nname = \"db\"\nready.exec = [\"/probe\"]\n\
        [[resource.container]]\nname = \"mail\"\nready.exec = [\"/probe\"]\n\
        [[resource.container]]\nname = \"dns\"\npriority = 1\nready.exec = [\"/probe\"]\n";
    let (head, _) = PLACEMENT.split_once("[[resource.container]]").unwrap();
    let placement = Placement::parse(&format!("{head}{containers}"), "test").unwrap();
    let resource = &placement.resources[0];
    let mut cluster = Model::serving(resource);
    let stop = "mail.. web.. mail web db.. db dns.. dns";
    let told = order(resource, &cluster, "node1", &Request::Stop, None);
    assert_eq!(told, stop);
    let told = order(resource, &cluster, "node1", &Request::Stop, Some("demote"));
    let start = "dns.. dns db.. mail.. db web.. web mail";
    assert_eq!(told, format!("{stop} undo {start}"));
    let node = cluster.nodes.get_mut("node1").unwrap();
    node.running.clear();
    let told = order(resource, &cluster, "node1", &Request::Start, None);
    assert_eq!(told, start);
}

#[test]
fn one_failed_container_start_rolls_back_all_containers_on_the_target() {
    for step in ["start-container", "await-ready"] {
        let cluster = cluster();
        cluster
            .borrow_mut()
            .fail_next("node2", step, FailureKind::Failed);
        let [target, source] = both(&cluster, &mut Rng(5), [None, None]);
        assert!(
            matches!(&target, Some(Outcome::Undone { step: s, .. }) if s == step),
            "{step}: {target:?} {source:?}"
        );
        assert!(!cluster.borrow().nodes["node2"].mounted, "{step}");
        assert!(cluster.borrow().nodes["node2"].running.is_empty(), "{step}");
    }
}

#[test]
fn release_rolls_back_if_the_peer_does_not_become_primary() {
    let cluster = cluster();
    let outcome = run(&cluster, "node1", &release()).unwrap();
    assert!(
        matches!(&outcome, Outcome::Undone { step, .. } if step == "await-peer-primary"),
        "{outcome:?}"
    );
    ensure(&cluster, "node1", "taken back");
}

#[test]
fn failed_stop_unmount_or_demote_rolls_back_to_the_running_service() {
    for step in ["stop-container", "unmount", "demote"] {
        let cluster = cluster();
        cluster
            .borrow_mut()
            .fail_next("node1", step, FailureKind::Failed);
        let outcome = run(&cluster, "node1", &release()).unwrap();
        assert!(
            matches!(&outcome, Outcome::Undone { step: s, .. } if s == step),
            "{step}: {outcome:?}"
        );
        ensure(&cluster, "node1", step);
    }
}

#[test]
fn failed_handover_step_rolls_back_and_the_source_can_serve_again() {
    for step in [
        "promote",
        "mount",
        "verify-store",
        "check-containers",
        "claim",
        "start-container",
    ] {
        let cluster = cluster();
        cluster
            .borrow_mut()
            .fail_next("node2", step, FailureKind::Failed);
        let mut rng = Rng(3);
        let [target, _] = both(&cluster, &mut rng, [None, None]);
        assert!(
            matches!(&target, Some(Outcome::Undone { step: s, .. }) if s == step),
            "{step}: {target:?}"
        );
        let serves = cluster.borrow().serves().join(" ");
        if serves.is_empty() {
            // The source had seen the peer as Primary and was finished: a handover moves the service back.
            assert_eq!(
                run(&cluster, "node1", &handover()).unwrap(),
                Outcome::Done,
                "{step}"
            );
        }
        ensure(&cluster, "node1", step);
    }
}

#[test]
fn step_with_unknown_outcome_halts_the_plan_and_a_rerun_resumes() {
    let cluster = cluster();
    cluster
        .borrow_mut()
        .fail_next("node1", "unmount", FailureKind::Unknown);
    let outcome = run(&cluster, "node1", &release()).unwrap();
    assert!(
        matches!(&outcome, Outcome::Unknown { step, .. } if step == "unmount"),
        "{outcome:?}"
    );
    assert!(cluster.borrow().serves().is_empty());
    let open = SimWorld::new(&cluster, "node1")
        .facts()
        .unwrap()
        .open
        .unwrap();
    assert_eq!(
        (open.request.as_str(), open.before.running.len()),
        ("release", 2)
    );
    // The other node does not come: the rerun ends by starting the containers that the first run stopped.
    let outcome = run(&cluster, "node1", &release()).unwrap();
    assert!(matches!(outcome, Outcome::Undone { .. }), "{outcome:?}");
    ensure(&cluster, "node1", "after unknown");
}

/// Every crash point of both sides, each pair interleaved differently: after a rerun of both the result is right.
#[test]
fn a_rerun_converges_after_a_crash_at_every_event() {
    let mut cases = 0;
    for crash_target in 0..30 {
        for crash_source in 0..30 {
            let seed = crash_target as u64 * 31 + crash_source as u64 + 1;
            {
                let case = format!(
                    "target crashes at {crash_target}, source at {crash_source}, seed {seed}"
                );
                let cluster = cluster();
                let mut rng = Rng(seed * 0x9e37_79b9);
                let crash = [crash_target, crash_source].map(|n| (n > 0).then_some(n));
                both(&cluster, &mut rng, crash);
                assert!(cluster.borrow().violations().is_empty(), "{case}");
                let mut rounds = 0;
                while cluster.borrow().serves() != ["node2"] {
                    both(&cluster, &mut rng, [None, None]);
                    rounds += 1;
                    assert!(rounds < 4, "{case}: {:?}", cluster.borrow());
                }
                // Remaining records on either side.
                both(&cluster, &mut rng, [None, None]);
                ensure(&cluster, "node2", &case);
                for node in ["node1", "node2"] {
                    let ledger = cluster.borrow().ledger(node).unwrap().clone();
                    assert_eq!(ledger.owner.as_deref(), Some("node2"), "{case}: {node}");
                }
                cases += 1;
            }
        }
    }
    assert_eq!(cases, 900);
}

#[test]
fn former_owner_that_returns_after_a_takeover_is_refused_a_start() {
    let cluster = cluster();
    cluster.borrow_mut().write();
    cluster.borrow_mut().power_off("node1");
    assert_eq!(run(&cluster, "node2", &takeover()).unwrap(), Outcome::Done);
    assert_eq!(cluster.borrow().serves(), ["node2"]);
    cluster.borrow_mut().write();

    // It returns alone, with the link down. It must not serve, although DRBD would allow it.
    cluster.borrow_mut().set_link(false);
    cluster.borrow_mut().power_on("node1");
    assert_eq!(run(&cluster, "node1", &Request::Up).unwrap(), Outcome::Done);
    let refusal = run(&cluster, "node1", &Request::Start).unwrap_err();
    assert!(refusal.because_of(Code::AskThePeer), "{refusal}");
    let refusal = run(&cluster, "node1", &takeover()).unwrap_err();
    assert!(refusal.because_of(Code::DataMayBeStale), "{refusal}");

    // Link up: it resyncs, and still does not serve; then the service is handed back.
    cluster.borrow_mut().set_link(true);
    assert_eq!(run(&cluster, "node1", &Request::Up).unwrap(), Outcome::Done);
    let refusal = run(&cluster, "node1", &Request::Start).unwrap_err();
    assert!(refusal.because_of(Code::PeerPrimary), "{refusal}");
    ensure(&cluster, "node2", "returned");
}

/// Crashes at the n-th event; never at 0.
fn crash_at(crash: usize) -> impl FnMut(&Event) -> Control {
    let mut seen = 0;
    move |_| {
        seen += 1;
        if seen == crash {
            Control::Crash
        } else {
            Control::Continue
        }
    }
}

#[test]
fn a_takeover_converges_after_a_crash_at_every_event() {
    for crash in 1..20 {
        let cluster = cluster();
        cluster.borrow_mut().power_off("node1");
        let mut executor = Executor::new(planned(&cluster, "node2", &takeover()).unwrap());
        let mut world = SimWorld::new(&cluster, "node2");
        let mut observer = crash_at(crash);
        while !matches!(
            executor.advance(&mut world, &mut observer).unwrap(),
            Progress::Over(_)
        ) {}
        assert_eq!(
            run(&cluster, "node2", &takeover()).unwrap(),
            Outcome::Done,
            "crash {crash}"
        );
        assert_eq!(cluster.borrow().serves(), ["node2"], "crash {crash}");
        assert_eq!(
            cluster.borrow().ledger("node2").unwrap().epoch,
            2,
            "crash {crash}"
        );
    }
}

/// For every cause of the loss: writes that wait for the standby resume before DRBD has noticed that it is off.
#[test]
fn takeover_on_the_primary_resumes_writes_before_drbd_notices_the_loss() {
    for crash in 0..12 {
        let cluster = cluster();
        cluster.borrow_mut().set_notices_late(true);
        cluster.borrow_mut().power_off("node2");
        let begun = cluster.borrow().now;
        cluster.borrow_mut().write();
        assert_eq!(cluster.borrow().data_version("node1"), Some(1));
        let mut observer = crash_at(crash);
        let runnable = planned(&cluster, "node1", &takeover()).unwrap();
        let mut world = SimWorld::new(&cluster, "node1");
        Executor::new(runnable)
            .run(&mut world, &mut observer)
            .unwrap();
        let again = run(&cluster, "node1", &takeover()).unwrap();
        assert_eq!(again, Outcome::Done, "crash {crash}");
        cluster.borrow_mut().write();
        let cluster = cluster.borrow();
        assert_eq!(cluster.data_version("node1"), Some(2), "crash {crash}");
        assert!(
            cluster.nodes["node1"].calls.contains("node2"),
            "crash {crash}"
        );
        assert!(cluster.now - begun < NOTICES_WITHIN, "crash {crash}");
    }
}

#[test]
fn takeover_is_refused_while_connected_and_fences_first_in_a_partition() {
    let cluster = cluster();
    let alive = Request::Takeover(Takeover {
        power: all(&Power::On),
        ..Takeover::default()
    });
    let refusal = run(&cluster, "node2", &alive).unwrap_err();
    assert!(
        refusal.because_of(Code::PeerConnected) && refusal.because_of(Code::PeerPrimary),
        "{refusal}"
    );
    // A network partition: the takeover fences first, so there is never a second owner.
    cluster.borrow_mut().set_link(false);
    assert_eq!(run(&cluster, "node2", &alive).unwrap(), Outcome::Done);
    assert!(cluster.borrow().violations().is_empty());
    assert_eq!(cluster.borrow().serves(), ["node2"]);
}

#[test]
fn false_attestation_makes_the_simulator_report_two_owners() {
    let cluster = cluster();
    cluster.borrow_mut().set_link(false);
    let facts = SimWorld::new(&cluster, "node2").facts().unwrap();
    let text = crate::model::evidence::Attestation::new("somebody: it is surely off").unwrap();
    let request = Request::Takeover(Takeover {
        attest: Some(text.clone()),
        ..Takeover::default()
    });
    let plan = plan(&facts, &resource(), &request).unwrap();
    assert!(plan.findings.iter().any(|f| f.code == Code::AttestedOnly));
    // The type requires evidence about the right node.
    let plan = plan.ready().unwrap_err();
    let plan = plan
        .with_evidence([FenceEvidence::attested("node9", text.clone())])
        .unwrap_err();
    let runnable = plan
        .with_evidence([FenceEvidence::attested("node1", text)])
        .unwrap();
    let mut executor = Executor::new(runnable);
    let mut world = SimWorld::new(&cluster, "node2");
    let mut observer = |_: &Event| Control::Continue;
    while !matches!(
        executor.advance(&mut world, &mut observer).unwrap(),
        Progress::Over(_)
    ) {}
    assert!(
        !cluster.borrow().violations().is_empty(),
        "the simulator must see two owners"
    );
}

/// Two resources on the same two nodes, each with a cluster of its own.
fn stores() -> Vec<(Resource, Rc<RefCell<Model>>)> {
    [("r0", "node1"), ("r1", "node2")]
        .map(|(name, owner)| {
            let mut resource = resource();
            resource.name = name.into();
            resource.owner = owner.into();
            let cluster = Rc::new(RefCell::new(Model::serving(&resource)));
            (resource, cluster)
        })
        .into()
}

fn group_part(
    stores: &[(Resource, Rc<RefCell<Model>>)],
    node: &str,
    request: &GroupRequest,
) -> Result<GroupPlan, Vec<Refusal>> {
    let facts: Vec<_> = stores
        .iter()
        .map(|(_, cluster)| SimWorld::new(cluster, node).facts().unwrap())
        .collect();
    let looks: Vec<_> = facts.iter().zip(stores.iter().map(|(r, _)| r)).collect();
    let says = |_: &str| PeerReport {
        armed: Armed::Yes,
        ..PeerReport::default()
    };
    plan_group(&looks, request, &says)
}

/// Runs both nodes' parts in parallel; a node may crash.
fn move_all(
    stores: &[(Resource, Rc<RefCell<Model>>)],
    request: &GroupRequest,
    rng: &mut Rng,
    mut crash: [Option<usize>; 2],
) {
    struct Side {
        node: &'static str,
        plans: Vec<(usize, Executor)>,
    }
    let store = |plan: &crate::model::plan::Plan| {
        stores
            .iter()
            .position(|(r, _)| r.name == plan.resource)
            .unwrap()
    };
    let mut sides: Vec<Side> = ["node1", "node2"]
        .into_iter()
        .filter_map(|node| {
            let plan = group_part(stores, node, request).ok()?;
            let plans = plan.takes.into_iter().chain(plan.gives);
            let plans = plans.map(|p| (store(&p), Executor::new(p.ready().unwrap())));
            Some(Side {
                node,
                plans: plans.collect(),
            })
        })
        .collect();
    for _ in 0..400_000 {
        sides.retain(|s| !s.plans.is_empty());
        if sides.is_empty() {
            return;
        }
        let n = rng.below(sides.len());
        let side = &mut sides[n];
        let at = rng.below(side.plans.len());
        let (which, executor) = &mut side.plans[at];
        let cluster = &stores[*which].1;
        let mut world = SimWorld::new(cluster, side.node);
        let left = &mut crash[usize::from(side.node == "node2")];
        let mut observer = |_: &Event| {
            if let Some(left) = left {
                *left -= 1;
                if *left == 0 {
                    return Control::Crash;
                }
            }
            Control::Continue
        };
        let progress = executor.advance(&mut world, &mut observer).unwrap();
        cluster.borrow_mut().write();
        match progress {
            Progress::Over(Outcome::Crashed) => {
                // The program exits.
                sides.remove(n);
            }
            Progress::Over(_) => drop(side.plans.remove(at)),
            _ => {}
        }
    }
    panic!("no end");
}

fn served(stores: &[(Resource, Rc<RefCell<Model>>)]) -> Vec<String> {
    for (_, cluster) in stores {
        assert!(cluster.borrow().violations().is_empty(), "{cluster:?}");
    }
    let of = |c: &Rc<RefCell<Model>>| c.borrow().serves().join(" ");
    stores.iter().map(|(_, c)| of(c)).collect()
}

#[test]
fn evacuate_moves_all_stores_off_a_node_and_balance_moves_them_back() {
    let stores = stores();
    let evacuate = GroupRequest::Evacuate {
        node: "node1".into(),
    };
    let plan = group_part(&stores, "node1", &evacuate).unwrap();
    assert_eq!(
        (plan.gives.len(), plan.takes.len(), plan.stays.len()),
        (1, 0, 1)
    );
    let text = plan.to_string();
    assert!(
        text.starts_with("plan: evacuate node1 on node1\n  r1: already active on node2")
            && text.contains("plan: release r0 on node1"),
        "{text}"
    );
    let mut rng = Rng(5);
    move_all(&stores, &evacuate, &mut rng, [None, None]);
    assert_eq!(served(&stores), ["node2", "node2"]);
    assert!(group_part(&stores, "node1", &evacuate).unwrap().is_empty());
    assert!(group_part(&stores, "node2", &evacuate).unwrap().is_empty());
    move_all(&stores, &GroupRequest::Balance, &mut rng, [None, None]);
    assert_eq!(served(&stores), ["node1", "node2"]);
    // An unknown node, and a resource that no node serves: all reasons together.
    let nobody = GroupRequest::Evacuate {
        node: "node9".into(),
    };
    let refusals = group_part(&stores, "node1", &nobody).unwrap_err();
    assert!(refusals[0].because_of(Code::NodeNotInPlacement));
    for (resource, cluster) in &stores {
        let facts = SimWorld::new(cluster, &resource.owner).facts().unwrap();
        let stop = plan_one(&facts, resource);
        let mut world = SimWorld::new(cluster, &resource.owner);
        let mut observer = |_: &Event| Control::Continue;
        let executor = Executor::new(stop);
        executor.run(&mut world, &mut observer).unwrap();
    }
    let refusals = group_part(&stores, "node2", &evacuate).unwrap_err();
    assert_eq!(refusals.len(), 2);
    assert!(refusals.iter().all(|r| r.because_of(Code::NobodyServes)));
    // A resource that was handed back must not be started by this tool.
    for (_, cluster) in &stores {
        for node in cluster.borrow_mut().nodes.values_mut() {
            node.ledger.hand_back();
        }
    }
    let plan = group_part(&stores, "node2", &evacuate).unwrap();
    assert!(plan.is_empty(), "{plan}");
    assert!(
        plan.to_string().contains("r0: left to other tools"),
        "{plan}"
    );
}

fn plan_one(facts: &Facts, resource: &Resource) -> Runnable {
    plan(facts, resource, &Request::Stop)
        .unwrap()
        .ready()
        .unwrap()
}

/// Either side may crash at any event: after a rerun all stores are where they should be, and none was served twice.
#[test]
fn evacuate_converges_after_a_crash_at_every_event() {
    for crash in 1..40 {
        for side in 0..2 {
            let stores = stores();
            let mut rng = Rng(crash as u64 * 7919 + side as u64 + 1);
            let balance = crash % 2 == 0;
            let request = if balance {
                // Both stores are on the wrong node, so each node takes one and releases one.
                for (node, other) in [("node1", "node2"), ("node2", "node1")] {
                    let away = GroupRequest::Evacuate { node: node.into() };
                    let one = usize::from(other == "node1");
                    // One side may be late; then the other one starts the service again.
                    while served(&stores)[one] != other {
                        move_all(&stores[one..=one], &away, &mut rng, [None, None]);
                    }
                }
                assert_eq!(served(&stores), ["node2", "node1"]);
                GroupRequest::Balance
            } else {
                GroupRequest::Evacuate {
                    node: "node1".into(),
                }
            };
            let mut crashes = [None, None];
            crashes[side] = Some(crash);
            move_all(&stores, &request, &mut rng, crashes);
            served(&stores);
            let wanted = if balance {
                ["node1", "node2"]
            } else {
                ["node2", "node2"]
            };
            let mut rounds = 0;
            while served(&stores) != wanted {
                // A store that no node serves is started by the node that should serve it.
                move_all(&stores, &request, &mut rng, [None, None]);
                for (which, (resource, cluster)) in stores.iter().enumerate() {
                    if cluster.borrow().serves().is_empty() {
                        let facts = SimWorld::new(cluster, wanted[which]).facts().unwrap();
                        if let Ok(plan) = plan(&facts, resource, &handover()) {
                            let mut world = SimWorld::new(cluster, wanted[which]);
                            let executor = Executor::new(plan.ready().unwrap());
                            let mut observer = |_: &Event| Control::Continue;
                            executor.run(&mut world, &mut observer).unwrap();
                        }
                    }
                }
                rounds += 1;
                assert!(
                    rounds < 5,
                    "crash {crash} of side {side}: {:?}",
                    served(&stores)
                );
            }
        }
    }
}

#[test]
fn snapshots_follow_the_store_to_the_other_node_in_a_switchover() {
    let cluster = cluster();
    let snapshot = |name: &str| Request::Snapshot {
        container: "db".into(),
        name: name.into(),
    };
    let delete = |name: &str| Request::DeleteSnapshot {
        container: "db".into(),
        name: name.into(),
    };
    let restore = |into: &str| Request::RestoreSnapshot {
        container: "db".into(),
        name: "monday".into(),
        into: into.into(),
    };
    let because = |node: &str, request: &Request, code: Code| {
        let refusal = planned(&cluster, node, request).unwrap_err();
        assert!(refusal.because_of(code), "{refusal}");
    };
    assert_eq!(
        run(&cluster, "node1", &snapshot("monday")).unwrap(),
        Outcome::Done
    );
    because("node1", &snapshot("monday"), Code::SnapshotExists);
    because("node1", &snapshot("../monday"), Code::BadName);
    because("node1", &restore("web"), Code::ContainerExists);
    because("node1", &restore(".hidden"), Code::BadName);
    because("node1", &delete("tuesday"), Code::SnapshotMissing);
    because("node2", &snapshot("tuesday"), Code::StoreNotMounted);
    // They move with the store.
    let mut rng = Rng(11);
    both(&cluster, &mut rng, [None, None]);
    because("node1", &delete("monday"), Code::StoreNotMounted);
    assert_eq!(
        run(&cluster, "node2", &restore("db-old")).unwrap(),
        Outcome::Done
    );
    because("node2", &restore("db-old"), Code::ContainerExists);
    assert_eq!(
        run(&cluster, "node2", &delete("monday")).unwrap(),
        Outcome::Done
    );
    because("node2", &restore("db-older"), Code::SnapshotMissing);
}

/// Both nodes lose power, one earlier than the other; whichever boots first, the newer data is served.
#[test]
fn a_cold_start_serves_the_newer_data() {
    for first in ["node1", "node2"] {
        let cluster = cluster();
        cluster.borrow_mut().set_freezes(false);
        cluster.borrow_mut().power_off("node2");
        cluster.borrow_mut().write();
        let newest = cluster.borrow().data_version("node1").unwrap();
        cluster.borrow_mut().power_off("node1");
        let second = if first == "node1" { "node2" } else { "node1" };
        cluster.borrow_mut().power_on(first);
        assert_eq!(run(&cluster, first, &Request::Boot).unwrap(), Outcome::Done);
        let refusal = planned(&cluster, first, &Request::Start).unwrap_err();
        let alone = [Code::AskThePeer, Code::OwnedByPeer];
        assert!(alone.iter().any(|c| refusal.because_of(*c)), "{refusal}");
        let refusal = planned(&cluster, first, &takeover()).unwrap_err();
        assert!(refusal.because_of(Code::DataMayBeStale), "{refusal}");
        cluster.borrow_mut().power_on(second);
        assert_eq!(
            run(&cluster, second, &Request::Boot).unwrap(),
            Outcome::Done
        );
        assert_eq!(run(&cluster, first, &Request::Boot).unwrap(), Outcome::Done);
        assert_eq!(
            run(&cluster, "node1", &Request::Start).unwrap(),
            Outcome::Done
        );
        ensure(&cluster, "node1", first);
        let seen = cluster.borrow();
        assert_eq!(seen.data_version("node2"), seen.data_version("node1"));
        assert!(seen.contains(seen.data_version("node2").unwrap(), newest));
    }
}

/// Two owners because of a false statement; the victim's changes are saved, the survivor continues to serve.
#[test]
fn a_split_brain_is_resolved_with_the_losers_changes_kept() {
    for crash in 0..30 {
        let cluster = cluster();
        cluster.borrow_mut().set_freezes(false);
        cluster.borrow_mut().set_link(false);
        let word = crate::model::evidence::Attestation::new("somebody: it is surely off").unwrap();
        let request = Request::Takeover(Takeover {
            attest: Some(word.clone()),
            declare_data_current: Some(word.clone()),
            ..Takeover::default()
        });
        let facts = SimWorld::new(&cluster, "node2").facts().unwrap();
        let evidence = FenceEvidence::attested("node1", word.clone());
        let runnable = plan(&facts, &resource(), &request)
            .unwrap()
            .with_evidence([evidence])
            .unwrap();
        let mut world = SimWorld::new(&cluster, "node2");
        let mut observer = |_: &Event| Control::Continue;
        Executor::new(runnable)
            .run(&mut world, &mut observer)
            .unwrap();
        cluster.borrow_mut().write();
        cluster.borrow_mut().write();
        cluster.borrow_mut().set_link(true);
        let refusal = planned(&cluster, "node1", &release()).unwrap_err();
        assert!(refusal.because_of(Code::SplitBrain), "{refusal}");

        let resolve = |keep: Option<&str>| Request::ResolveSplitBrain {
            victim: "node2".into(),
            keep: keep.map(Into::into),
            accept: word.clone(),
        };
        let refusal = planned(&cluster, "node2", &resolve(None)).unwrap_err();
        assert!(refusal.because_of(Code::NothingKept), "{refusal}");
        let inside = resolve(Some("/srv/store1/kept"));
        let refusal = planned(&cluster, "node2", &inside).unwrap_err();
        assert!(refusal.because_of(Code::NothingKept), "{refusal}");
        let lost = cluster.borrow().data_version("node2").unwrap();
        let kept = resolve(Some("/var/backups/kept"));
        // The victim's run crashes at some point and is repeated.
        let mut observer = crash_at(crash);
        let runnable = planned(&cluster, "node2", &kept).unwrap();
        Executor::new(runnable)
            .run(&mut world, &mut observer)
            .unwrap();
        assert_eq!(
            run(&cluster, "node1", &resolve(None)).unwrap(),
            Outcome::Done
        );
        for _ in 0..3 {
            run(&cluster, "node2", &kept).unwrap();
        }
        assert!(
            cluster.borrow().kept("node2").contains(&lost),
            "crash {crash}"
        );
        assert_eq!(cluster.borrow().serves(), ["node1"], "crash {crash}");
        let cluster = cluster.borrow();
        assert_eq!(cluster.data_version("node1"), cluster.data_version("node2"));
    }
}

/// A node, the request, and what has happened before.
type Scene = (&'static str, Request, fn(&mut Model));

fn scenes() -> Vec<Scene> {
    let word = || crate::model::evidence::Attestation::new("the test: it is so").unwrap();
    let attested = Request::Takeover(Takeover {
        attest: Some(word()),
        ..Takeover::default()
    });
    let declared = Request::Takeover(Takeover {
        attest: Some(word()),
        declare_data_current: Some(word()),
        ..Takeover::default()
    });
    let unfenced = Request::Takeover(Takeover {
        power: all(&Power::Off),
        promote_unfenced: Some(word()),
        ..Takeover::default()
    });
    fn as_stopped(c: &mut Model) {
        let node = c.nodes.get_mut("node1").unwrap();
        node.running.clear();
        node.mounted = false;
        node.role = Role::Secondary;
        node.ledger.serving = false;
        c.settle();
    }
    let snapshot = |c: &mut Model| {
        c.store("node1", |data| {
            data.snapshots.insert(("db".into(), "s".into()));
        });
    };
    let other_placement = |c: &mut Model| {
        let mut record = c.nodes["node1"].data.owner.as_deref().unwrap().clone();
        record.placement["start_failed"] = serde_json::json!("undo");
        let record = Arc::new(record);
        c.store("node1", |data| data.owner = Some(Arc::clone(&record)));
    };
    let named = || ("db".to_owned(), "s".to_owned());
    let alone = Request::Release {
        to: None,
        peer_placement: None,
        peer_armed: Armed::Alone,
    };
    let resolve = |victim: &str| Request::ResolveSplitBrain {
        victim: victim.into(),
        keep: Some("/var/kept".into()),
        accept: word(),
    };
    vec![
        ("node1", Request::initialize(true), |c| {
            *c = Model::blank(&resource());
        }),
        ("node1", Request::initialize_with(true, true, None), |c| {
            *c = Model::blank(&resource());
        }),
        ("node1", Request::Adopt, Model::forget_ledgers),
        ("node2", Request::Adopt, Model::forget_ledgers),
        (
            "node1",
            Request::Grow {
                peer_offers: None,
                wait_sync: true,
            },
            Model::enlarge_disks,
        ),
        // The disks were enlarged, but the partition on this one was not.
        (
            "node1",
            Request::Grow {
                peer_offers: None,
                wait_sync: true,
            },
            |c| {
                c.enlarge_disks();
                let room = Some((SIZE, 2 * SIZE));
                c.nodes.get_mut("node1").unwrap().whole = Some(partitioned(true, room));
            },
        ),
        ("node1", Request::Reload, other_placement),
        ("node1", Request::restart(&named().0), |_| {}),
        ("node1", Request::stop_container("db"), |_| {}),
        ("node1", Request::start_container("db"), |c| {
            c.nodes.get_mut("node1").unwrap().running.remove("db");
            c.store("node1", |data| _ = data.kept_stopped.insert("db".into()));
        }),
        ("node1", Request::rollback("db", "s", "before"), snapshot),
        ("node1", Request::remove_container("old", word()), |c| {
            c.store("node1", |data| _ = data.restored.insert("old".into()));
        }),
        ("node1", alone.clone(), |_| {}),
        // DRBD has left marks, on either side.
        ("node1", alone, |c| c.leave_unconfirmed("node1", "node2")),
        ("node1", Request::Stop, |_| {}),
        // Its writes are held.
        (
            "node1",
            Request::StopFailingWrites { accept: word() },
            |c| c.set_link(false),
        ),
        // It has lost its quorum.
        (
            "node1",
            Request::StopFailingWrites { accept: word() },
            |c| {
                c.set_quorum(Some("node2"));
                c.set_link(false);
            },
        ),
        ("node1", Request::Start, as_stopped),
        ("node2", handover(), as_stopped),
        ("node2", handover(), |c| {
            as_stopped(c);
            c.leave_unconfirmed("node2", "node1");
        }),
        ("node2", takeover(), |c| c.power_off("node1")),
        ("node2", attested, |c| c.power_off("node1")),
        ("node2", by_quorum(), |c| {
            c.set_quorum(Some("node2"));
            c.power_off("node1");
        }),
        ("node2", declared.clone(), |c| {
            c.set_quorum(None);
            c.power_off("node1");
        }),
        // The data here is old, and declared current.
        ("node2", declared, |c| {
            c.power_off("node1");
            c.nodes.get_mut("node2").unwrap().disk = Disk::Outdated;
        }),
        ("node2", unfenced, |c| c.power_off("node1")),
        // The standby is lost: this node continues alone.
        ("node1", takeover(), |c| c.power_off("node2")),
        (
            "node1",
            Request::Snapshot {
                container: named().0,
                name: named().1,
            },
            |_| {},
        ),
        (
            "node1",
            Request::RestoreSnapshot {
                container: named().0,
                name: named().1,
                into: "copy".into(),
            },
            snapshot,
        ),
        (
            "node1",
            Request::DeleteSnapshot {
                container: named().0,
                name: named().1,
            },
            snapshot,
        ),
        ("node2", Request::Up, |c| {
            c.power_off("node2");
            c.power_on("node2");
        }),
        // It served when it lost its power.
        ("node1", Request::Up, |c| {
            c.power_off("node1");
            c.power_on("node1");
        }),
        // Its disk was enlarged meanwhile.
        ("node2", Request::Up, |c| {
            c.power_off("node2");
            c.power_on("node2");
            c.nodes.get_mut("node2").unwrap().grown_from = Some(SIZE / 2);
        }),
        ("node2", Request::Partition { erase: None }, |c| {
            c.power_off("node2");
            c.power_on("node2");
            let node = c.nodes.get_mut("node2").unwrap();
            node.metadata = false;
            node.whole = Some(partitioned(false, None));
        }),
        ("node2", Request::Boot, |c| {
            c.power_off("node2");
            c.power_on("node2");
        }),
        ("node2", Request::Prepare, |c| {
            c.power_off("node2");
            c.power_on("node2");
        }),
        // Its disk is new.
        ("node2", Request::Prepare, |c| {
            c.power_off("node2");
            c.power_on("node2");
            let node = c.nodes.get_mut("node2").unwrap();
            node.metadata = false;
            node.disk = Disk::Inconsistent;
            node.data = Data::default();
        }),
        ("node2", Request::Down, |_| {}),
        (
            "node2",
            Request::WipeMetadata {
                erase: Some(word()),
            },
            |c| {
                c.power_off("node2");
                c.power_on("node2");
            },
        ),
        ("node1", Request::HandBack, |_| {}),
        ("node2", Request::Resync { accept: word() }, |c| {
            c.verify_finds_differences();
        }),
        ("node2", resolve("node2"), |c| c.set_link(false)),
        // The node that serves discards its changes; and the node that keeps them.
        ("node1", resolve("node1"), |c| {
            c.set_freezes(false);
            c.set_link(false);
        }),
        ("node1", resolve("node2"), |c| {
            c.set_freezes(false);
            c.set_link(false);
        }),
        ("node1", Request::Reload, |c| {
            c.nodes.get_mut("node1").unwrap().drift = vec![crate::model::facts::Drift::default()];
            c.store("node1", |data| {
                let mut record = (**data.owner.as_ref().unwrap()).clone();
                record.placement["deadlines"]["take_back"] = "11s".into();
                data.owner = Some(Arc::new(record));
            });
        }),
    ]
}

/// The disk below a partition that drbd.conf names.
fn partitioned(exists: bool, room: Option<(u64, u64)>) -> WholeDisk {
    WholeDisk {
        disk: "/dev/vda".into(),
        partition: "/dev/vda1".into(),
        number: 1,
        exists,
        room,
        ..WholeDisk::default()
    }
}

/// The facts of both nodes, except for data about the run itself.
fn seen(cluster: &Rc<RefCell<Model>>) -> [crate::model::facts::Facts; 2] {
    ["node1", "node2"].map(|node| {
        let mut facts = SimWorld::new(cluster, node).facts().unwrap();
        facts.open = None;
        facts.timings.clear();
        // A node keeps what it has learned by observing.
        facts.ledger.current = None;
        facts.ledger.fsid = None;
        // A node keeps the data that it has received from the other.
        for peer in facts.drbd.iter_mut().flat_map(|d| d.peers.values_mut()) {
            if std::mem::take(&mut peer.unconfirmed) {
                let copies = peer.volumes.values_mut();
                copies.for_each(|copy| copy.out_of_sync_kib = Some(0));
            }
        }
        facts
    })
}

/// Makes facts equal in everything that an undo is known not to restore.
fn forget(facts: &mut [crate::model::facts::Facts; 2], lasting: &[Irreversible]) {
    for facts in facts {
        for what in lasting {
            match what {
                Irreversible::Epoch => {
                    facts.ledger.epoch = 0;
                    facts.ledger.owner = None;
                    facts.ledger.serving = false;
                    facts.ledger.claimed_in = None;
                    facts.store = None;
                }
                Irreversible::PeerOff { .. } => facts.drbd = None,
                Irreversible::DeclaredCurrent => {
                    for volume in facts.drbd.iter_mut().flat_map(|d| d.volumes.values_mut()) {
                        volume.disk = Disk::UpToDate;
                    }
                    let quorum = facts.drbd.as_mut().and_then(|d| d.quorum.as_mut());
                    if let Some(quorum) = quorum {
                        quorum.held = true;
                    }
                }
                // `rollback` keeps the snapshot that it has taken.
                Irreversible::StepsDone => facts.snapshots.clear(),
                Irreversible::Writes => {}
            }
        }
    }
}

/// Every plan, with each of its steps failing once: afterwards the state is as before, except for the announced
/// changes.
#[test]
fn rollback_after_any_failed_step_restores_the_previous_state() {
    let mut undone = 0;
    for (node, request, before) in scenes() {
        let steps = {
            let cluster = cluster();
            before(&mut cluster.borrow_mut());
            planned(&cluster, node, &request)
                .unwrap()
                .plan()
                .steps
                .len()
        };
        assert!(steps > 0, "{request:?}");
        for failing in 1..=steps {
            let case = format!("{} on {node}, step {failing}", request.name());
            let cluster = cluster();
            before(&mut cluster.borrow_mut());
            let mut was = seen(&cluster);
            let runnable = planned(&cluster, node, &request).unwrap();
            let text = runnable.plan().to_string();
            let stays = runnable.plan().steps[failing - 1].stays;
            let optional = runnable.plan().steps[failing - 1].optional;
            let mut world = SimWorld::new(&cluster, node);
            let mut observer = |event: &Event| {
                if let Event::Begun {
                    n, action, undo, ..
                } = event
                    && *n == failing
                    && !undo
                {
                    cluster
                        .borrow_mut()
                        .fail_next(node, action.name(), FailureKind::Failed);
                }
                Control::Continue
            };
            let (outcome, _) = Executor::new(runnable)
                .run(&mut world, &mut observer)
                .unwrap();
            let (lasting, not_undone) = match &outcome {
                Outcome::Incomplete { .. } if stays => continue,
                Outcome::Done if optional => continue,
                Outcome::Undone { lasting, .. } => (lasting, &[][..]),
                Outcome::Failed {
                    lasting,
                    not_undone,
                    ..
                } => (lasting, not_undone.as_slice()),
                other => panic!("{case}: {other:?}"),
            };
            assert!(not_undone.is_empty(), "{case}: {not_undone:?}");
            for what in lasting {
                assert!(text.contains(&what.to_string()), "{case}: {text}");
            }
            if lasting.contains(&Irreversible::StepsDone) {
                // Nothing is undone, and the outcome says so: the same command continues.
                match run(&cluster, node, &request) {
                    Ok(Outcome::Done) => {}
                    Err(refusal) if is_done(&refusal) => {}
                    other => panic!("{case}: {other:?}"),
                }
                continue;
            }
            let mut is = seen(&cluster);
            forget(&mut was, lasting);
            forget(&mut is, lasting);
            for (was, is) in was.iter().zip(&is) {
                let json = |f: &crate::model::facts::Facts| serde_json::to_value(f).unwrap();
                let differ = crate::placement::differences(&json(was), &json(is));
                assert!(differ.is_empty(), "{case}: {}: {differ:#?}", was.node);
            }
            undone += 1;
        }
    }
    assert!(undone > 30, "{undone}");
}

/// Every plan that has an undo, killed at each of its events, then run again with each step failing once: the undo of
/// the second run restores the state before the first run, and changes nothing else.
#[test]
fn rollback_of_a_rerun_restores_the_state_from_before_the_crashed_run() {
    let half_started: fn(&mut Model) = |c| {
        c.nodes.get_mut("node1").unwrap().running.remove("web");
        c.settle();
    };
    let promoted: fn(&mut Model) = |c| {
        let node = c.nodes.get_mut("node1").unwrap();
        node.running.clear();
        node.mounted = false;
        c.settle();
    };
    let mut scenes = scenes();
    scenes.push(("node1", Request::Start, half_started));
    scenes.push(("node1", Request::Start, promoted));
    scenes.push(("node1", Request::Stop, promoted));
    let mut undone = 0;
    for (node, request, before) in scenes {
        let start = cluster();
        before(&mut start.borrow_mut());
        let was = seen(&start);
        if planned(&start, node, &request)
            .unwrap()
            .plan()
            .undo
            .is_empty()
        {
            continue;
        }
        for crash in 1.. {
            let crashed = Rc::new(RefCell::new(start.borrow().clone()));
            let first = planned(&crashed, node, &request).unwrap();
            let mut said = first.plan().lasting.clone();
            let mut events = 0;
            let mut observer = |_: &Event| {
                events += 1;
                if events == crash {
                    Control::Crash
                } else {
                    Control::Continue
                }
            };
            let (outcome, _) = Executor::new(first)
                .run(&mut SimWorld::new(&crashed, node), &mut observer)
                .unwrap();
            if outcome != Outcome::Crashed {
                break;
            }
            for failing in 1.. {
                let case = format!(
                    "{} on {node}, event {crash}, step {failing}",
                    request.name()
                );
                let cluster = Rc::new(RefCell::new(crashed.borrow().clone()));
                let again = match planned(&cluster, node, &request) {
                    Ok(again) => again,
                    Err(refusal) if is_done(&refusal) => break,
                    Err(refusal) => panic!("{case}: {refusal}"),
                };
                let Some(step) = again.plan().steps.get(failing - 1).cloned() else {
                    break;
                };
                if again.plan().undo.is_empty() {
                    // Only records are left to write, and no undo is announced.
                    assert!(
                        again.plan().steps.iter().all(|s| s.action.only_records()),
                        "{case}"
                    );
                    break;
                }
                said.extend(again.plan().lasting.iter().cloned());
                let mut observer = |event: &Event| {
                    if let Event::Begun {
                        n,
                        action,
                        undo: false,
                        ..
                    } = event
                        && *n == failing
                    {
                        cluster
                            .borrow_mut()
                            .fail_next(node, action.name(), FailureKind::Failed);
                    }
                    Control::Continue
                };
                let (outcome, _) = Executor::new(again)
                    .run(&mut SimWorld::new(&cluster, node), &mut observer)
                    .unwrap();
                let mut lasting = match outcome {
                    Outcome::Undone { lasting, .. } => lasting,
                    Outcome::Failed {
                        lasting,
                        not_undone,
                        ..
                    } => {
                        assert!(not_undone.is_empty(), "{case}: {not_undone:?}");
                        lasting
                    }
                    Outcome::Incomplete { .. } if step.stays => continue,
                    Outcome::Done if step.optional => continue,
                    other => panic!("{case}: {other:?}"),
                };
                // Lasting changes of the first run remain as well.
                lasting.extend(said.iter().map(|l| l.what.clone()));
                let (mut was, mut is) = (was.clone(), seen(&cluster));
                // A rerun of this one is a new operation. It must not bring back a marker that it did not find.
                if let Request::StartContainer { .. } = request {
                    for (was, found) in was.iter_mut().zip(seen(&crashed)) {
                        for (name, container) in &mut was.containers {
                            container.kept_stopped = found.containers[name].kept_stopped;
                        }
                    }
                }
                forget(&mut was, &lasting);
                forget(&mut is, &lasting);
                for (was, is) in was.iter().zip(&is) {
                    let json = |f: &crate::model::facts::Facts| serde_json::to_value(f).unwrap();
                    let differ = crate::placement::differences(&json(was), &json(is));
                    assert!(differ.is_empty(), "{case}: {}: {differ:#?}", was.node);
                }
                undone += 1;
            }
        }
    }
    assert!(undone > 300, "{undone}");
}

/// ^C before each step of each plan: the step ends, and the steps before it are undone; a rerun reaches the goal.
#[test]
fn ctrl_c_at_any_step_ends_the_operation_safely_and_a_rerun_completes_it() {
    for (node, request, before) in scenes() {
        for at in 1..20 {
            let case = format!("{} on {node}, interrupted in step {at}", request.name());
            let cluster = cluster();
            before(&mut cluster.borrow_mut());
            let runnable = planned(&cluster, node, &request).unwrap();
            let steps = runnable.plan().steps.len();
            if at > steps {
                break;
            }
            let mut world = SimWorld::new(&cluster, node);
            let flag = world.interrupt();
            let mut observer = |event: &Event| {
                if matches!(event, Event::Begun { n, undo: false, .. } if *n == at) {
                    flag.set(true);
                }
                Control::Continue
            };
            let (outcome, _) = Executor::new(runnable)
                .run(&mut world, &mut observer)
                .unwrap();
            match &outcome {
                // Only records were left to write.
                Outcome::Done => {}
                Outcome::Undone { cause, .. } | Outcome::Failed { cause, .. } => {
                    assert!(
                        cause.kind == FailureKind::Interrupted
                            || (request.name() == "release" && at == steps),
                        "{case}: {outcome:?}"
                    );
                }
                other => panic!("{case}: {other:?}"),
            }
            assert!(cluster.borrow().violations().is_empty(), "{case}");
            if request.name() != "release" && outcome != Outcome::Done {
                match run(&cluster, node, &request) {
                    Ok(Outcome::Done) => {}
                    Err(refusal) if is_done(&refusal) => {}
                    other => panic!("{case}: {other:?}"),
                }
            }
        }
    }
}

/// A node that was switched off for a takeover stays off, however the takeover ends; nothing else is named that has
/// not happened.
#[test]
fn unfinished_takeover_reports_that_the_fenced_node_stays_off() {
    let taken = Request::Takeover(Takeover {
        power: all(&Power::On),
        ..Takeover::default()
    });
    for (fails, interrupted) in [("promote-fenced", false), ("", true)] {
        let cluster = cluster();
        cluster.borrow_mut().set_link(false);
        let runnable = planned(&cluster, "node2", &taken).unwrap();
        let mut world = SimWorld::new(&cluster, "node2");
        world.interrupt().set(interrupted);
        if !interrupted {
            let mut cluster = cluster.borrow_mut();
            cluster.fail_next("node2", fails, FailureKind::Unknown);
        }
        let (outcome, _) = Executor::new(runnable)
            .run(&mut world, &mut |_: &Event| Control::Continue)
            .unwrap();
        let lasting = match &outcome {
            Outcome::Undone { lasting, .. } if interrupted => lasting,
            Outcome::Unknown { lasting, .. } if !interrupted => lasting,
            other => panic!("{other:?}"),
        };
        let node = "node1".to_owned();
        assert_eq!(lasting, &[Irreversible::PeerOff { node }], "{outcome:?}");
    }
}

/// A crash between the two records of ownership: a rerun continues, and no epoch is used twice.
#[test]
fn rerun_after_a_crash_between_store_record_and_ledger_uses_a_new_epoch() {
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    cluster.borrow_mut().crash_inside("node2", "claim", "store");
    let outcome = run(&cluster, "node2", &takeover()).unwrap();
    assert!(matches!(outcome, Outcome::Unknown { .. }), "{outcome:?}");
    assert_eq!(cluster.borrow().ledger("node2").unwrap().epoch, 1);
    assert_eq!(run(&cluster, "node2", &takeover()).unwrap(), Outcome::Done);
    assert_eq!(cluster.borrow().serves(), ["node2"]);
    let cluster = cluster.borrow();
    let ledger = cluster.ledger("node2").unwrap();
    let stored = cluster.nodes["node2"].data.owner.as_ref().unwrap().epoch;
    assert_eq!((ledger.epoch, stored), (3, 3));
}

/// Nobody has run a killed takeover again before the lost node is back: as a Secondary that is no obstacle.
#[test]
fn interrupted_takeover_completes_after_the_lost_node_returns_as_secondary() {
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    let (step, point) = ("promote-fenced", "promoted");
    cluster.borrow_mut().crash_inside("node2", step, point);
    let outcome = run(&cluster, "node2", &takeover()).unwrap();
    assert!(matches!(outcome, Outcome::Unknown { .. }), "{outcome:?}");
    cluster.borrow_mut().power_on("node1");
    for node in ["node1", "node2"] {
        assert_eq!(run(&cluster, node, &Request::Boot).unwrap(), Outcome::Done);
    }
    let again = Request::Takeover(Takeover {
        power: all(&Power::On),
        ..Takeover::default()
    });
    assert_eq!(run(&cluster, "node2", &again).unwrap(), Outcome::Done);
    ensure(&cluster, "node2", "after the return");
    assert_eq!(
        cluster.borrow().ledger("node2").unwrap().owner.as_deref(),
        Some("node2")
    );
}

/// A node took over in this boot and has lost the store since, without this tool being involved: another node may have
/// served after it, so its next takeover needs a new epoch as well.
#[test]
fn second_takeover_in_the_same_boot_gets_a_new_epoch() {
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    assert_eq!(run(&cluster, "node2", &takeover()).unwrap(), Outcome::Done);
    assert_eq!(cluster.borrow().ledger("node2").unwrap().epoch, 2);
    {
        let mut cluster = cluster.borrow_mut();
        let node = cluster.nodes.get_mut("node2").unwrap();
        node.running.clear();
        node.mounted = false;
        node.role = Role::Secondary;
        cluster.settle();
    }
    assert_eq!(run(&cluster, "node2", &takeover()).unwrap(), Outcome::Done);
    assert_eq!(cluster.borrow().ledger("node2").unwrap().epoch, 3);
}

#[test]
fn expired_fence_evidence_is_refused() {
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    let facts = SimWorld::new(&cluster, "node2").facts().unwrap();
    let obtained = || FenceEvidence::obtain(&mut SimFencer::new(&cluster), "node1").unwrap();
    let old = obtained().older_by(FenceEvidence::VALID);
    let plan = plan(&facts, &resource(), &takeover()).unwrap();
    let plan = plan.with_evidence([old]).unwrap_err();
    let runnable = plan.with_evidence([obtained()]).unwrap();
    assert!(!runnable.evidence()[0].has_expired());
}

/// If a connection returns after the peer was proved to be off, the proof is no longer valid.
#[test]
fn takeover_is_refused_if_the_link_came_back_after_fencing() {
    let cluster = cluster();
    cluster.borrow_mut().set_link(false);
    let mut request = Takeover {
        power: all(&Power::Off),
        were_apart: BTreeSet::from(["node1".to_owned()]),
        ..Takeover::default()
    };
    assert!(planned(&cluster, "node2", &Request::Takeover(request.clone())).is_ok());
    let cluster = Rc::new(RefCell::new(Model::serving(&resource())));
    let refusal = planned(&cluster, "node2", &Request::Takeover(request.clone())).unwrap_err();
    assert!(refusal.because_of(Code::LinkCameBack), "{refusal}");
    // This does not apply to a connection that only still looks established.
    request.were_apart.clear();
    assert!(planned(&cluster, "node2", &Request::Takeover(request)).is_ok());
}

/// Without fencing in drbd.conf the owner may have continued alone: only an operator's statement is accepted.
#[test]
fn takeover_without_a_fencing_policy_needs_declare_data_current() {
    let cluster = cluster();
    cluster.borrow_mut().set_freezes(false);
    cluster.borrow_mut().set_link(false);
    cluster.borrow_mut().write();
    cluster.borrow_mut().power_off("node1");
    let refusal = planned(&cluster, "node2", &takeover()).unwrap_err();
    assert!(refusal.because_of(Code::FreshnessNotProved), "{refusal}");
    assert!(
        refusal
            .to_string()
            .contains("last seen to be current at then"),
        "{refusal}"
    );
    let word = crate::model::evidence::Attestation::new("Ann: the last minutes may go").unwrap();
    let accepted = Request::Takeover(Takeover {
        power: all(&Power::Off),
        declare_data_current: Some(word),
        ..Takeover::default()
    });
    assert_eq!(run(&cluster, "node2", &accepted).unwrap(), Outcome::Done);
    // With it the owner's writes were suspended: nothing that it acknowledged is missing, and the plan says so.
    let cluster = Rc::new(RefCell::new(Model::serving(&resource())));
    cluster.borrow_mut().set_link(false);
    cluster.borrow_mut().write();
    assert_eq!(cluster.borrow().data_version("node1"), Some(1));
    cluster.borrow_mut().power_off("node1");
    let runnable = planned(&cluster, "node2", &takeover()).unwrap();
    let findings = runnable.plan().findings();
    assert!(
        findings.iter().any(|f| f.code == Code::DataSeenCurrent),
        "{findings:?}"
    );
}

/// The standby is lost and writes are suspended: with proof that it is off they resume, on the node that serves.
#[test]
fn takeover_on_the_owner_fences_the_standby_and_resumes_held_writes() {
    let cluster = cluster();
    cluster.borrow_mut().set_link(false);
    cluster.borrow_mut().write();
    assert_eq!(cluster.borrow().data_version("node1"), Some(1), "held");
    assert_eq!(run(&cluster, "node1", &takeover()).unwrap(), Outcome::Done);
    cluster.borrow_mut().write();
    assert_eq!(cluster.borrow().data_version("node1"), Some(2));
    assert_eq!(cluster.borrow().serves(), ["node1"]);
    // The other node was switched off by it, and returns as a Secondary.
    cluster.borrow_mut().set_link(true);
    cluster.borrow_mut().power_on("node2");
    assert_eq!(
        run(&cluster, "node2", &Request::Boot).unwrap(),
        Outcome::Done
    );
    ensure(&cluster, "node1", "after the return");
}

#[test]
fn replicas_that_differ_refuse_a_switchover_but_no_failover() {
    let cluster = cluster();
    cluster.borrow_mut().verify_finds_differences();
    for (node, request) in [("node1", release()), ("node2", handover())] {
        let refusal = planned(&cluster, node, &request).unwrap_err();
        assert!(refusal.because_of(Code::OutOfSync), "{refusal}");
        assert!(refusal.to_string().contains("128 KiB differ"), "{refusal}");
    }
    let accept = crate::model::evidence::Attestation::new("Ann: node1 has the right one").unwrap();
    let resync = Request::Resync { accept };
    let refusal = planned(&cluster, "node1", &resync).unwrap_err();
    assert!(refusal.because_of(Code::Serving), "{refusal}");
    // The owner is lost before this is repaired: the service returns, with a warning.
    let other = Rc::new(RefCell::new(cluster.borrow().clone()));
    other.borrow_mut().power_off("node1");
    let runnable = planned(&other, "node2", &takeover()).unwrap();
    assert!(
        runnable
            .plan()
            .findings
            .iter()
            .any(|f| f.code == Code::OutOfSync)
    );
    assert_eq!(run(&other, "node2", &takeover()).unwrap(), Outcome::Done);
    assert_eq!(run(&cluster, "node2", &resync).unwrap(), Outcome::Done);
    assert!(planned(&cluster, "node2", &handover()).is_ok());
}

/// DRBD 9 with three copies leaves marks although nothing differs. A move removes them automatically while the service
/// runs, and they do not prevent a takeover.
#[test]
fn out_of_sync_marks_without_a_verify_finding_allow_switchover_and_takeover() {
    for (has, by) in [("node1", "node2"), ("node2", "node1")] {
        let cluster = cluster();
        cluster.borrow_mut().leave_unconfirmed(has, by);
        let lost = Rc::new(RefCell::new(cluster.borrow().clone()));
        lost.borrow_mut().power_off("node1");
        assert_eq!(run(&lost, "node2", &takeover()).unwrap(), Outcome::Done);
        let ends = both(&cluster, &mut Rng(7), [None, None]);
        assert_eq!(ends, [Some(Outcome::Done), Some(Outcome::Done)], "{has}");
        let cluster = cluster.borrow();
        assert_eq!(cluster.serves(), ["node2"]);
        assert!(
            cluster.nodes.values().all(|n| n.unconfirmed.is_empty()),
            "{has}"
        );
    }
}

/// Where DRBD's quorum decides, it is the evidence: for one of two nodes that have lost each other.
#[test]
fn only_the_node_with_a_quorum_takes_over() {
    let cluster = cluster();
    cluster.borrow_mut().set_quorum(Some("node2"));
    let refusal = run(&cluster, "node2", &by_quorum()).unwrap_err();
    assert!(refusal.because_of(Code::PeerPrimary), "{refusal}");
    cluster.borrow_mut().set_link(false);
    cluster.borrow_mut().write();
    assert_eq!(cluster.borrow().data_version("node1"), Some(1), "fails");
    let refusal = run(&cluster, "node1", &by_quorum()).unwrap_err();
    assert!(refusal.because_of(Code::NoQuorum), "{refusal}");
    // It lets go, and the other one has taken over.
    let accept = crate::model::evidence::Attestation::new("the agent: no quorum").unwrap();
    let stop = Request::StopFailingWrites { accept };
    assert_eq!(run(&cluster, "node1", &stop).unwrap(), Outcome::Done);
    assert_eq!(run(&cluster, "node2", &by_quorum()).unwrap(), Outcome::Done);
    cluster.borrow_mut().write();
    cluster.borrow_mut().set_link(true);
    ensure(&cluster, "node2", "together again");
    // Without the setting a promotion proves nothing.
    let cluster = self::cluster();
    cluster.borrow_mut().power_off("node1");
    let refusal = run(&cluster, "node2", &by_quorum()).unwrap_err();
    assert!(refusal.because_of(Code::QuorumOff), "{refusal}");
}

/// A node that could not give up its role stays the owner in its own records.
#[test]
fn node_whose_rollback_cannot_demote_stays_the_recorded_owner() {
    let cluster = cluster();
    for step in ["start-container", "demote"] {
        cluster
            .borrow_mut()
            .fail_next("node2", step, FailureKind::Failed);
    }
    let [target, _] = both(&cluster, &mut Rng(3), [None, None]);
    let Some(Outcome::Failed { not_undone, .. }) = &target else {
        panic!("{target:?}");
    };
    assert_eq!(not_undone[0].0, "demote");
    let facts = SimWorld::new(&cluster, "node2").facts().unwrap();
    assert_eq!(facts.drbd.unwrap().role, Role::Primary);
    assert!(facts.ledger.serving);
    assert_eq!(facts.ledger.owner.as_deref(), Some("node2"));
    let again = run(&cluster, "node2", &Request::Start).unwrap();
    assert_eq!(again, Outcome::Done);
    ensure(&cluster, "node2", "run again");
}

/// A takeover with an operator's statement first cuts the connection. Its undo connects again, except for a node that
/// stayed Primary.
#[test]
fn takeover_rollback_reconnects_only_if_the_demotion_succeeded() {
    let word = crate::model::evidence::Attestation::new("the test: it is so").unwrap();
    let request = Request::Takeover(Takeover {
        attest: Some(word),
        ..Takeover::default()
    });
    for stays in [false, true] {
        let cluster = cluster();
        cluster.borrow_mut().power_off("node1");
        let mut faults = vec!["mount"];
        if stays {
            faults.push("demote");
        }
        for step in faults {
            cluster
                .borrow_mut()
                .fail_next("node2", step, FailureKind::Failed);
        }
        let outcome = run(&cluster, "node2", &request).unwrap();
        let wants_link = !cluster.borrow().nodes["node2"].calls.is_empty();
        assert_eq!(wants_link, !stays, "{outcome:?}");
        let left: Vec<_> = match &outcome {
            Outcome::Undone { .. } => Vec::new(),
            Outcome::Failed { not_undone, .. } => {
                let connect = not_undone.last().unwrap();
                let remedy = connect.1.remedy.as_deref().unwrap();
                assert!(remedy.contains("failover up r0"), "{remedy}");
                not_undone.iter().map(|(step, _)| step.as_str()).collect()
            }
            other => panic!("{other:?}"),
        };
        let expected: &[&str] = if stays { &["demote", "connect"] } else { &[] };
        assert_eq!(left, expected);
    }
}

/// The service runs, but the node does not connect to its peer: that is reported.
#[test]
fn takeover_that_fails_to_reconnect_serves_and_ends_incomplete() {
    let word = crate::model::evidence::Attestation::new("the test: it is so").unwrap();
    let request = Request::Takeover(Takeover {
        attest: Some(word),
        ..Takeover::default()
    });
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    cluster
        .borrow_mut()
        .fail_next("node2", "connect", FailureKind::Failed);
    let outcome = run(&cluster, "node2", &request).unwrap();
    assert!(
        matches!(&outcome, Outcome::Incomplete { failed } if failed.len() == 1),
        "{outcome:?}"
    );
    assert_eq!(cluster.borrow().serves(), ["node2"]);
}

/// A start that may still succeed is not a failure: the other containers are started, and the operation stays open.
#[test]
fn takeover_with_a_hanging_container_start_ends_with_an_unknown_outcome() {
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    cluster
        .borrow_mut()
        .fail_next("node2", "start-container", FailureKind::Unknown);
    let outcome = run(&cluster, "node2", &takeover()).unwrap();
    assert!(
        matches!(&outcome, Outcome::Unknown { step, .. } if step == "start container db"),
        "{outcome:?}"
    );
    let node = cluster.borrow().nodes["node2"].clone();
    assert!(node.mounted && node.running.contains("web"));
    let facts = SimWorld::new(&cluster, "node2").facts().unwrap();
    assert_eq!(facts.open.unwrap().request, "takeover");
    assert_eq!(run(&cluster, "node2", &takeover()).unwrap(), Outcome::Done);
    assert_eq!(cluster.borrow().serves(), ["node2"]);
}

/// A probe that hangs changes nothing, so its container is only not ready.
#[test]
fn takeover_with_a_hanging_readiness_probe_serves_and_ends_incomplete() {
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    cluster
        .borrow_mut()
        .fail_next("node2", "await-ready", FailureKind::Unknown);
    let outcome = run(&cluster, "node2", &takeover()).unwrap();
    assert!(
        matches!(&outcome, Outcome::Incomplete { failed }
            if failed.len() == 1 && failed[0].1.message.contains("timed out after")),
        "{outcome:?}"
    );
    assert_eq!(cluster.borrow().serves(), ["node2"]);
}

/// DRBD continues to treat old data as current after it was declared current. The next takeover must not rely on that.
#[test]
fn takeover_after_a_rolled_back_declare_data_current_needs_the_flag_again() {
    let cluster = cluster();
    cluster.borrow_mut().power_off("node1");
    let disk = |disk: Disk| cluster.borrow_mut().nodes.get_mut("node2").unwrap().disk = disk;
    disk(Disk::Outdated);
    let refusal = run(&cluster, "node2", &takeover()).unwrap_err();
    assert!(refusal.because_of(Code::DiskNotUpToDate), "{refusal}");
    let word = || crate::model::evidence::Attestation::new("the test: it may go").unwrap();
    let declared = Request::Takeover(Takeover {
        attest: Some(word()),
        declare_data_current: Some(word()),
        ..Takeover::default()
    });
    cluster
        .borrow_mut()
        .fail_next("node2", "mount", FailureKind::Failed);
    let outcome = run(&cluster, "node2", &declared).unwrap();
    let Outcome::Undone { lasting, .. } = outcome else {
        panic!("{outcome:?}");
    };
    assert!(
        lasting.contains(&Irreversible::DeclaredCurrent),
        "{lasting:?}"
    );
    let refusal = run(&cluster, "node2", &takeover()).unwrap_err();
    assert!(refusal.because_of(Code::DataMayBeStale), "{refusal}");
    assert_eq!(run(&cluster, "node2", &declared).unwrap(), Outcome::Done);
}

/// The plan names the caller's own fencer, whatever the placement has.
#[test]
fn takeover_uses_a_fencer_of_the_caller_when_the_placement_has_none() {
    let mut resource = resource();
    resource.fence = crate::placement::Fence::Operator;
    let cluster = Rc::new(RefCell::new(Model::serving(&resource)));
    cluster.borrow_mut().set_link(false);
    let mut world = SimWorld::new(&cluster, "node2");
    let mut mine = SimFencer::new(&cluster);
    let facts = world.facts().unwrap();
    let refusal = plan(&facts, &resource, &takeover()).unwrap_err();
    assert!(refusal.because_of(Code::NoFenceMethod), "{refusal}");
    let request = Takeover::default().by(&mut mine, "node1").unwrap();
    let plan = plan(&facts, &resource, &Request::Takeover(request)).unwrap();
    assert_eq!(
        plan.evidence()[0].from,
        "the simulated switch, then read back"
    );
    let evidence = FenceEvidence::obtain(&mut mine, "node1").unwrap();
    let runnable = plan.with_evidence([evidence]).unwrap();
    let mut observer = |_: &Event| Control::Continue;
    let (outcome, _) = Executor::new(runnable)
        .run(&mut world, &mut observer)
        .unwrap();
    assert_eq!(outcome, Outcome::Done);
    assert_eq!(cluster.borrow().serves(), ["node2"]);
}

/// A container that does not answer in a takeover is reported, and the others serve.
#[test]
fn takeover_with_a_failed_container_keeps_the_store_mounted_by_default() {
    for step in ["start-container", "await-ready"] {
        let mut resource = resource();
        resource.containers[0].ready = Some(crate::placement::Ready::Exec(vec!["/probe".into()]));
        let cluster = Rc::new(RefCell::new(Model::serving(&resource)));
        cluster.borrow_mut().power_off("node1");
        let go = |kind: Option<crate::placement::StartFailed>| {
            let mut resource = resource.clone();
            resource.start_failed = kind;
            let cluster = Rc::new(RefCell::new(cluster.borrow().clone()));
            cluster
                .borrow_mut()
                .fail_next("node2", step, FailureKind::Timeout);
            let mut world = SimWorld::new(&cluster, "node2");
            let facts = world.facts().unwrap();
            let evidence = FenceEvidence::obtain(&mut SimFencer::new(&cluster), "node1").unwrap();
            let runnable = plan(&facts, &resource, &takeover())
                .unwrap()
                .with_evidence([evidence])
                .unwrap();
            let mut observer = |_: &Event| Control::Continue;
            let (outcome, _) = Executor::new(runnable)
                .run(&mut world, &mut observer)
                .unwrap();
            let mounted = cluster.borrow().nodes["node2"].mounted;
            (outcome, mounted)
        };
        let (outcome, mounted) = go(None);
        assert!(
            matches!(&outcome, Outcome::Incomplete { failed } if failed.len() == 1) && mounted,
            "{outcome:?}"
        );
        let (outcome, mounted) = go(Some(crate::placement::StartFailed::Undo));
        assert!(matches!(outcome, Outcome::Undone { .. }) && !mounted);
    }
}

/// Every point of every plan: what the same command does after a crash there, as shown in docs/internals/faults.md.
/// `FAULTS_TABLE=write` writes that table.
#[test]
fn rerun_after_a_crash_at_each_point_matches_the_golden_table() {
    let mut rows: Vec<[String; 4]> = Vec::new();
    for (node, request, before) in scenes() {
        let steps: Vec<&str> = {
            let cluster = cluster();
            before(&mut cluster.borrow_mut());
            let runnable = planned(&cluster, node, &request).unwrap();
            runnable
                .plan()
                .steps()
                .iter()
                .map(|s| s.action.name())
                .collect()
        };
        for (n, step) in steps.iter().enumerate() {
            let points = crate::model::action::points(step);
            for point in ["before"].iter().chain(points).chain(&["after"]) {
                let Some(then) = crash(node, &request, before, n + 1, step, point) else {
                    continue;
                };
                let row = [
                    request.name().to_owned(),
                    (*step).to_owned(),
                    (*point).to_owned(),
                    then,
                ];
                // Points with the same end share a line; so do two containers.
                match rows.last_mut() {
                    Some(last) if last[0] == row[0] && last[1] == row[1] && last[3] == row[3] => {
                        if !last[2].split(", ").any(|p| p == row[2]) {
                            last[2] = format!("{}, {}", last[2], row[2]);
                        }
                    }
                    _ => rows.push(row),
                }
            }
        }
    }
    let mut seen = std::collections::BTreeSet::new();
    rows.retain(|row| seen.insert(row.clone()));
    let mut table = String::from(
        "| command | step | killed at | the same command again |\n|---|---|---|---|\n",
    );
    for [request, step, points, then] in &rows {
        table.push_str(&format!("| `{request}` | {step} | {points} | {then} |\n"));
    }
    let left_out: Vec<_> = crate::model::action::NAMES
        .iter()
        .filter(|name| !rows.iter().any(|row| row[1] == **name))
        .collect();
    assert_eq!(left_out, NOT_IN_THE_TABLE.iter().collect::<Vec<_>>());
    testkit::golden::check("failover/ha-core/src/sim/crash-points.txt", &table);
}

/// Steps that only occur in the plan of a rerun, or with hooks or a start delay in the placement.
const NOT_IN_THE_TABLE: [&str; 4] = [
    "await-start-delay",
    "verify-gone",
    "activate-hook",
    "deactivate-hook",
];

/// Refused because it is already done.
fn is_done(refusal: &Refusal) -> bool {
    [
        Code::SnapshotExists,
        Code::SnapshotMissing,
        Code::ContainerExists,
        Code::HandedBack,
        Code::NothingToGrow,
    ]
    .iter()
    .any(|code| refusal.because_of(*code))
}

/// Crashes a request in its step number `n`, runs it again, and returns the result.
fn crash(
    node: &str,
    request: &Request,
    before: fn(&mut Model),
    n: usize,
    step: &str,
    point: &str,
) -> Option<String> {
    let case = format!("{} on {node}, {step} {point}", request.name());
    let cluster = cluster();
    before(&mut cluster.borrow_mut());
    let runnable = planned(&cluster, node, request).unwrap();
    let mut world = SimWorld::new(&cluster, node);
    let mut observer = |event: &Event| match event {
        Event::Begun {
            n: at, undo: false, ..
        } if *at == n => {
            if point == "before" {
                return Control::Crash;
            }
            if point != "after" {
                cluster.borrow_mut().crash_inside(node, step, point);
            }
            Control::Continue
        }
        Event::Ended {
            n: at, undo: false, ..
        } if *at == n => Control::Crash,
        _ => Control::Continue,
    };
    let (outcome, _) = Executor::new(runnable)
        .run(&mut world, &mut observer)
        .unwrap();
    if matches!(&outcome, Outcome::Undone { step, .. } if step == "await-peer-primary") {
        // A release without a target gets no further.
        return None;
    }
    let inside = matches!(&outcome, Outcome::Unknown { cause, .. } if cause.message == "crashed");
    assert!(inside || outcome == Outcome::Crashed, "{case}: {outcome:?}");
    assert!(cluster.borrow().violations().is_empty(), "{case}");
    let version = cluster
        .borrow()
        .data_version("node1")
        .max(cluster.borrow().data_version("node2"));
    let again = run(&cluster, node, request);
    let words = match &again {
        Ok(Outcome::Done) => "done".to_owned(),
        Ok(Outcome::Undone { step, .. }) if step == "await-peer-primary" => {
            "taken back, because nobody came".to_owned()
        }
        Err(refusal) => {
            let codes: Vec<_> = refusal
                .findings
                .iter()
                .filter(|f| f.severity == crate::finding::Severity::Error)
                .map(|f| f.code.as_str())
                .collect();
            format!("refused, it is done: {}", codes.join(", "))
        }
        other => panic!("{case}: {other:?}"),
    };
    if let Err(refusal) = &again {
        assert!(is_done(refusal), "{case}: {refusal}");
    }
    let cluster = cluster.borrow();
    assert!(cluster.violations().is_empty(), "{case}");
    assert!(
        cluster
            .data_version("node1")
            .max(cluster.data_version("node2"))
            >= version,
        "{case}: lost"
    );
    assert!(!cluster.nodes[node].rescue, "{case}: still mounted apart");
    let serves = cluster.serves();
    Some(match serves[..] {
        [] => format!("{words}; nobody serves"),
        _ => format!("{words}; {} serves", serves.join(" and ")),
    })
}
