//! The operations, run on the simulator.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::sync::mpsc;
use std::thread;

use serde_json::json;

use super::*;
use crate::control::peer::protocol::read_report;
use crate::sim::Simulator;
use crate::sim::backend::Conditions;
use crate::{
    Action, Code, ErrorKind, FailureKind, GroupRequest, Outcome, Placement, Request, Takeover, exit,
};

const EXAMPLE: &str = include_str!("../sim/example.toml");

fn ignore(_: &Event) {}

fn simulate(text: &str) -> Simulator {
    Simulator::new(Placement::parse(text, "test").unwrap())
}

fn two_stores() -> Simulator {
    let second = EXAMPLE
        .replace("version = 2", "")
        .replace("r0", "r1")
        .replace("store1", "store2")
        .replace("db", "db2")
        .replace("web", "web2");
    simulate(&format!("{EXAMPLE}{second}"))
}

fn nodes(sim: &Simulator) -> [Cluster; 2] {
    ["node1", "node2"].map(|node| sim.cluster(node).unwrap())
}

#[track_caller]
fn assert_active(sim: &Simulator, node: &str) {
    for resource in &sim.cluster(node).unwrap().placement().resources {
        assert_eq!(sim.active_nodes(&resource.name).unwrap(), [node]);
        sim.with_model(&resource.name, |model| model.write())
            .unwrap();
    }
    assert_eq!(sim.violations(), [""; 0]);
}

fn is_armed(event: &Event) -> bool {
    matches!(
        &event.what,
        EventKind::Begun {
            action: Action::AwaitPeerSecondary { .. },
            ..
        }
    )
}

#[test]
fn a_switchover_has_typed_events_from_both_nodes() {
    for caller in 0..2 {
        let sim = Simulator::example();
        let mut steps = Vec::new();
        let mut observer = |event: &Event| {
            let json = event.to_json();
            let record: EventRecord = serde_json::from_str(&json.to_string()).unwrap();
            assert_eq!(json!(record), json);
            if let EventKind::SwitchPlanned(plan) = &event.what {
                assert_eq!(json["plan"], json!(plan));
            }
            if let EventBody::Step(StepResult { step, .. }) = record.body
                && step.container.as_deref() == Some("db")
            {
                steps.push(format!("{} {}", record.on.unwrap(), step.step));
            }
        };
        let report = switch(&nodes(&sim)[caller], "r0", None, &mut observer).unwrap();
        assert_eq!((report.outcome, report.epoch), (Outcome::Done, Some(2)));
        for step in ["node1 stop-container", "node2 start-container"] {
            assert!(steps.iter().any(|s| s == step), "{steps:?}");
        }
        assert_active(&sim, "node2");
    }
}

#[test]
fn an_attestation_is_refused_while_the_peer_reports_being_active() {
    let sim = Simulator::example();
    sim.with_model("r0", |model| model.set_link(false)).unwrap();
    let standby = sim.cluster("node2").unwrap();
    let mut takeover = Takeover::default();
    takeover.attest = Some(crate::Attestation::new("test: node1 is off").unwrap());
    let request = Request::Takeover(takeover.clone());
    let refusal = plan(&standby, "r0", &request, &[]).unwrap().unwrap_err();
    assert_eq!(refusal.findings[0].code, Code::PeerPrimary);
    let planned = plan_takeover_all(&standby, "node1", &takeover, &[]).unwrap();
    assert!(matches!(&planned[0].what, EventKind::Refused(same) if *same == refusal));
    let one = run(&standby, "r0", &request, &mut ignore).unwrap();
    assert_eq!(one.outcome, Outcome::Refused(refusal));
    let all = takeover_all(&standby, "node1", &takeover, &mut ignore).unwrap();
    assert_eq!(all.reports[0].outcome, one.outcome);

    sim.power_off("node1").unwrap();
    run(&standby, "r0", &request, &mut ignore)
        .unwrap()
        .done()
        .unwrap();
    assert_active(&sim, "node2");
}

#[test]
fn failed_step_gives_the_same_outcome_whichever_node_runs_the_switch() {
    for (node, step) in [
        ("node1", "unmount"),
        ("node2", "promote"),
        ("node2", "mount"),
    ] {
        let outcomes = ["node1", "node2"].map(|caller| {
            let sim = Simulator::example();
            sim.with_model("r0", |model| {
                model.fail_next(node, step, FailureKind::Failed)
            })
            .unwrap();
            let report = switch(&sim.cluster(caller).unwrap(), "r0", None, &mut ignore).unwrap();
            assert_eq!(report.outcome.failure().unwrap().0, step);
            assert_eq!(report.peer.as_deref(), (caller != node).then_some(node));
            assert_active(&sim, "node1");
            report.done().unwrap_err().report().unwrap().outcome.clone()
        });
        assert_eq!(outcomes[0], outcomes[1]);
    }
}

#[test]
fn event_lines_of_newer_releases_are_parsed() {
    for kind in ["later", "step"] {
        let event = Event::relayed("node2", json!({"event": kind, "line": "text"}));
        assert_eq!(
            (event.record().body, event.text().as_str()),
            (EventBody::Other, "text")
        );
    }
    let undone = json!({"event": "end", "outcome": "undone", "exit": 4, "step": "mount", "message": "", "remedy": null});
    assert_eq!(EventRecord::parse(&undone).to_json(), undone);
    for (line, status) in [
        (undone, exit::UNDONE),
        (
            json!({"event": "end", "outcome": "later", "exit": 0}),
            exit::ERROR,
        ),
        (
            json!({"event": "end", "outcome": "failed", "exit": 0, "detail": {"outcome": "done"}}),
            exit::ERROR,
        ),
    ] {
        let outcome = read_report("r0", "node2", &line).outcome;
        assert!(
            matches!(outcome, Outcome::Elsewhere { exit, .. } if exit == status),
            "{line}"
        );
    }
}

#[test]
fn a_takeover_fences_the_isolated_node_which_then_rejoins() {
    let sim = two_stores();
    let [node1, node2] = nodes(&sim);
    let takeover = Takeover::default();
    let take = || takeover_all(&node2, "node1", &takeover, &mut ignore).unwrap();
    assert_eq!(take().exit(), exit::REFUSED);
    for resource in ["r0", "r1"] {
        sim.with_model(resource, |model| model.set_link(false))
            .unwrap();
    }
    assert_eq!(
        dry_run::takeover_all(&node2, "node1", &takeover, &[])
            .unwrap()
            .plans
            .len(),
        2
    );
    assert_active(&sim, "node1");
    take().done().unwrap();
    assert_active(&sim, "node2");
    assert_eq!(
        switch(&node2, "r0", None, &mut ignore).unwrap_err().kind(),
        ErrorKind::Peer
    );
    sim.power_on("node1").unwrap();
    for resource in ["r0", "r1"] {
        sim.with_model(resource, |model| model.set_link(true))
            .unwrap();
    }
    boot(&node1, &[], &mut ignore).unwrap().done().unwrap();
    assert_active(&sim, "node2");
    switch_from(&node1, "node2", &mut ignore)
        .unwrap()
        .done()
        .unwrap();
    assert_active(&sim, "node1");
}

#[test]
fn takeover_and_switch_check_a_third_node_with_the_injected_fencer() {
    let third = r#".2" }, { name = "node3", address = "192.0.2.3" }]
fence = { method = "command", status = ["/nonexistent", "{node}"], off = ["/nonexistent", "off", "{node}"] }"#;
    let sim = simulate(&EXAMPLE.replace(".2\" }]", third));
    let [node1, _] = nodes(&sim);
    sim.power_off("node3").unwrap();
    takeover_all(&node1, "node3", &Takeover::default(), &mut ignore)
        .unwrap()
        .done()
        .unwrap();
    switch(&node1, "r0", Some("node2"), &mut ignore)
        .unwrap()
        .done()
        .unwrap();
    assert_active(&sim, "node2");
}

#[test]
fn maintenance_drains_a_node_and_shows_in_the_status() {
    let sim = two_stores();
    let [_, node2] = nodes(&sim);
    let status = || node2.status().unwrap().remove(0);
    assert_eq!(status().exit, exit::DONE, "{}", status());
    maintenance(&node2, "node1", Some("Ann: new disks"), &mut ignore)
        .unwrap()
        .done()
        .unwrap();
    assert_active(&sim, "node2");
    assert!(status().nodes["node2"].serves && !status().nodes["node1"].could_serve());
    assert!(dry_run::switch(&node2, "r0", None).unwrap().is_refused());
    assert_eq!(
        dry_run::switch_from(&node2, "node1").unwrap().skipped.len(),
        2
    );
    maintenance(&node2, "node1", None, &mut ignore)
        .unwrap()
        .done()
        .unwrap();
    assert_eq!(
        why(&node2, "r0", Some("node1")).unwrap(),
        Eligibility::CouldServe
    );
}

#[test]
fn evacuate_run_on_both_nodes_moves_all_stores() {
    let sim = two_stores();
    let [node1, node2] = nodes(&sim);
    let (request, options) = (&GroupRequest::evacuate("node1"), &GroupOptions::default());
    assert!(
        dry_run::group(&node1, request, options)
            .unwrap()
            .is_refused()
    );
    let (sender, events) = mpsc::channel();
    thread::scope(|scope| {
        let mut observer = move |event: &Event| sender.send(event.clone()).unwrap();
        scope.spawn(move || {
            group(&node2, request, options, &mut observer)
                .unwrap()
                .done()
                .unwrap()
        });
        assert_eq!(events.iter().filter(is_armed).take(2).count(), 2);
        group(&node1, request, options, &mut ignore)
            .unwrap()
            .done()
            .unwrap();
    });
    assert_active(&sim, "node2");
}

#[test]
fn cancelling_one_operation_does_not_cancel_another() {
    let sim = two_stores();
    let [_, node2] = nodes(&sim);
    let (cancellable, handle) = node2.cancellable();
    let handover = Request::handover(None);
    let mut observer = |event: &Event| {
        if is_armed(event) {
            handle.cancel();
            switch(&node2, "r1", None, &mut ignore)
                .unwrap()
                .done()
                .unwrap();
        }
    };
    let report = run(&cancellable, "r0", &handover, &mut observer).unwrap();
    assert_eq!(
        report.outcome.failure().unwrap().1.kind,
        FailureKind::Interrupted
    );
    assert_eq!(sim.active_nodes("r0").unwrap(), ["node1"]);
    assert_eq!(sim.active_nodes("r1").unwrap(), ["node2"]);
}

#[test]
fn simulated_cluster_refuses_real_node_access_and_unknown_node_names() {
    let sim = Simulator::example();
    let [node1, _] = nodes(&sim);
    assert_eq!(node1.node("r0").unwrap_err().kind(), ErrorKind::Usage);
    assert_eq!(sim.cluster("node9").unwrap_err().kind(), ErrorKind::Usage);
    assert!(
        run(
            &node1.with_node_name("node9"),
            "r0",
            &Request::Stop,
            &mut ignore
        )
        .is_err()
    );
}

#[test]
fn manual_operations_and_their_dry_runs_are_refused_while_the_agent_has_control() {
    let dir = tempfile::tempdir().unwrap();
    let mut placement = Placement::parse(EXAMPLE, "test").unwrap();
    placement.local.state_dir = dir.path().into();
    placement.local.drbd_conf = dir.path().join("drbd.conf");
    std::fs::create_dir(dir.path().join("r0")).unwrap();
    std::fs::write(ha_node::state::arbiter::noted(dir.path(), "r0"), "{}").unwrap();
    let cluster = Cluster::new(placement, "node1");
    let takeover = Takeover::default();
    for request in [
        Request::Start,
        Request::handover(None),
        Request::Takeover(takeover.clone()),
    ] {
        let Outcome::Refused(refusal) = run(&cluster, "r0", &request, &mut ignore).unwrap().outcome
        else {
            panic!("{request:?} was not refused")
        };
        assert!(refusal.because_of(Code::AgentDecides));
        assert_eq!(plan(&cluster, "r0", &request, &[]).unwrap(), Err(refusal));
    }
    let all = dry_run::takeover_all(&cluster, "node2", &takeover, &[]).unwrap();
    assert!(all.refusals[0].because_of(Code::AgentDecides));
}

#[test]
fn simulated_run_prints_numbered_steps_and_times_like_a_real_run() {
    let sim = Simulator::example();
    let node1 = sim.cluster("node1").unwrap();
    let mut lines = Vec::new();
    let mut print = |event: &Event| lines.push(event.to_string());
    let switched = switch(&node1, "r0", None, &mut print).unwrap();
    sim.power_off("node2").unwrap();
    let takeover = Request::Takeover(crate::Takeover::default());
    let taken = run(&node1, "r0", &takeover, &mut print).unwrap();
    for report in [switched, taken] {
        assert!(report.gap.is_some_and(|gap| gap <= report.took), "{report}");
    }
    let text = lines.join("\n");
    for expected in ["node1:    1. ", "node2:    1. ", " 2000-01-01T00:00:00."] {
        assert!(text.contains(expected), "{text}");
    }
    assert!(!text.contains("weak-promise"), "{text}");
}

/// The codes of the errors with which each way to make `node2` active is refused, in its dry run and in its run.
fn refusals_of_every_move(sim: &Simulator) -> Vec<(&'static str, Vec<Code>)> {
    let node2 = sim.cluster("node2").unwrap();
    let errors = |refusals: &[crate::Refusal]| {
        let findings = refusals.iter().flat_map(|it| &it.findings);
        let errors = findings.filter(|it| it.severity == crate::Severity::Error);
        Vec::from_iter(errors.map(|it| it.code))
    };
    let refused = |report: Report| match report.outcome {
        Outcome::Refused(refusal) => errors(&[refusal]),
        other => panic!("{other:?}"),
    };
    let (handover, evacuate) = (Request::handover(None), GroupRequest::evacuate("node1"));
    let options = GroupOptions::default();
    let group = || group(&node2, &evacuate, &options, &mut ignore).unwrap();
    vec![
        (
            "plan switch",
            errors(&dry_run::switch(&node2, "r0", None).unwrap().refusals),
        ),
        (
            "plan handover",
            errors(&dry_run::run(&node2, "r0", &handover, &[]).unwrap().refusals),
        ),
        (
            "plan evacuate",
            errors(
                &dry_run::group(&node2, &evacuate, &options)
                    .unwrap()
                    .refusals,
            ),
        ),
        (
            "switch",
            refused(switch(&node2, "r0", None, &mut ignore).unwrap()),
        ),
        (
            "handover",
            refused(run(&node2, "r0", &handover, &mut ignore).unwrap()),
        ),
        ("evacuate", refused(group().reports.remove(0))),
    ]
}

#[test]
fn every_move_is_refused_if_pacemaker_has_control_or_the_target_fails_preflight() {
    let mut managed = Conditions::default();
    managed.controllers.pacemaker = Some(ha_node::node::cib::Control {
        id: "r0-clone".into(),
        runs: true,
    });
    let finding = crate::Finding::error(Code::BridgeMissing, "br0", "it is missing", "create it");
    let unfit = Conditions {
        preflight: vec![finding],
        ..Conditions::default()
    };
    for (conditions, code) in [
        (managed, Code::PacemakerDecides),
        (unfit, Code::BridgeMissing),
    ] {
        let sim = Simulator::example();
        sim.set_conditions("node2", conditions);
        for (command, codes) in refusals_of_every_move(&sim) {
            assert_eq!(codes, [code], "{command}");
        }
        assert_active(&sim, "node1");
    }
}

#[test]
fn boot_does_not_start_a_store_that_has_an_etcd_record() {
    let sim = Simulator::example();
    let [node1, _] = nodes(&sim);
    run(&node1, "r0", &Request::Stop, &mut ignore)
        .unwrap()
        .done()
        .unwrap();
    let mut conditions = Conditions::default();
    conditions.controllers.has_noted_record = true;
    sim.set_conditions("node1", conditions);
    assert!(dry_run::boot(&node1, &[]).unwrap().refusals[0].because_of(Code::AgentDecides));
    _ = boot(&node1, &[], &mut ignore).unwrap();
    assert_eq!(sim.active_nodes("r0").unwrap(), [""; 0]);

    sim.set_conditions("node1", Conditions::default());
    _ = boot(&node1, &[], &mut ignore).unwrap();
    assert_active(&sim, "node1");
}

#[test]
fn guest_container_does_not_change_the_placement_digest() {
    let cluster = Simulator::example().cluster("node1").unwrap();
    let digest = cluster.placement().resource("r0").unwrap().digest();
    for wrong in ["web", "../x", ""] {
        let refused = cluster.clone().hosting("r0", wrong).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Usage, "{wrong}");
    }
    let hosts = cluster.hosting("r0", "drill").unwrap();
    let r0 = hosts.placement().resource("r0").unwrap();
    assert_eq!((r0.containers.len(), r0.digest()), (3, digest));
}

#[test]
fn cluster_refuses_a_placement_that_was_edited_into_an_invalid_one() {
    let mut placement = Placement::parse(EXAMPLE, "test").unwrap();
    placement.resources[0].containers[0].name = "../x".into();
    let error = placement.validate().unwrap_err().to_string();
    let refused = Simulator::new(placement).cluster("node1").unwrap_err();
    assert_eq!(refused.to_string(), error);
}
