//! Runs the examples that need no cluster of their own, as `cargo run --example` does.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::process::Command;

use drbd_nl::{ObjectState, Role, Update};
use lxc_rs::{State, StateEvent};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The output of an example, which must succeed.
fn run(name: &str) -> String {
    let this = std::env::current_exe().unwrap();
    // A test is in <profile>/build/<package>/<hash>/out.
    let program = this.ancestors().nth(5).unwrap().join("examples").join(name);
    assert!(program.exists(), "run `cargo build --example {name}`");
    let output = Command::new(program).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{name}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Reports a skip if not.
fn lab_works() -> bool {
    let lab = uml_lab::Lab::builder().node("node1", |node| node);
    lab.start_for_test().is_some()
}

#[test]
fn simulated_failover_moves_the_service_twice() {
    let text = run("simulated_failover");
    let results = text
        .lines()
        .filter(|line| line.ends_with(']') && line.contains(": ["));
    let expected = [
        r#"active: ["node2"]"#,
        r#"active: ["node1"]"#,
        "lost writes or dual Primaries: []",
    ];
    assert_eq!(results.collect::<Vec<_>>(), expected, "{text}");
}

#[test]
fn manual_failover_finds_the_first_snapshot_on_the_second_node() {
    if !lab_works() {
        return;
    }
    let text = run("manual_failover");
    let (first, second) = text.split_once("node2# ").unwrap();
    let snapshots = |part: &str| -> Vec<String> {
        let lines = part
            .lines()
            .filter(|line| line.starts_with("subvolume mysql@"));
        lines.map(str::to_owned).collect()
    };
    assert_eq!(snapshots(second).len(), 2, "{text}");
    assert_eq!(snapshots(first), snapshots(second)[..1], "{text}");
    assert!(first.contains("mysql is STOPPED"), "{text}");
    assert!(second.contains("mysql is RUNNING"), "{text}");
}

#[test]
fn embedded_failover_loses_no_write_in_a_switchover_and_a_failover() {
    if !lab_works() {
        return;
    }
    let text = run("embedded_failover");
    let (switchover, failover) = text.split_once("node2 hangs").unwrap();
    assert!(switchover.contains("db runs on node2: 0 of "), "{text}");
    assert!(
        failover.contains("node2 was on, fenced by /run/lab/power"),
        "{text}"
    );
    assert!(failover.contains("db runs on node1: 0 of "), "{text}");
}

#[test]
fn event_exporter_prints_a_switchover() {
    #[derive(Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Line {
        DrbdState(IgnoredAny),
        Containers(IgnoredAny),
        Drbd(Update),
        Container(StateEvent),
    }
    if !lab_works() {
        return;
    }
    let text = run("event_exporter");
    let (mut roles, mut states) = (Vec::new(), Vec::new());
    for line in text.lines() {
        match serde_json::from_str(line).unwrap() {
            Line::Drbd(Update::Changed(changes)) => {
                for change in changes {
                    if let (Some(ObjectState::Resource(old)), Some(ObjectState::Resource(new))) =
                        (change.old, change.new)
                        && old.role != new.role
                    {
                        roles.push(new.role);
                    }
                }
            }
            Line::Container(StateEvent::Changed { state, .. }) => states.push(state),
            _ => {}
        }
    }
    assert_eq!(roles, [Role::Primary, Role::Secondary], "{text}");
    let life = [
        State::Starting,
        State::Running,
        State::Stopping,
        State::Stopped,
    ];
    assert_eq!(states, life, "{text}");
}

#[test]
fn provisioner_is_cancelled_and_repeated_up_to_a_running_container_and_back() {
    if !lab_works() {
        return;
    }
    let text = run("provisioner");
    let steps = Vec::from_iter(text.split("\nnode").skip(1));
    let ends = |step: usize| steps[step].lines().last().unwrap();
    assert!(steps[1].contains("cancelled after 1 ms"), "{text}");
    assert_eq!(
        [0, 2, 7, 8, 9].map(ends),
        ["changed", "unchanged", "changed", "unchanged", "blank"],
        "{text}"
    );
    for (step, shown) in [
        (3, "role:Primary"),
        (3, "peer-disk:UpToDate"),
        (4, "RUNNING"),
        (5, "20.00MiB"),
    ] {
        assert!(steps[step].contains(shown), "{shown}: {text}");
    }
}

#[test]
fn exporter_reports_a_standby_and_an_active_node() {
    if !lab_works() {
        return;
    }
    let text = run("exporter");
    let (standby, active) = text.split_once("drbdadm primary").unwrap();
    let samples = [
        (standby, r#"drbd_primary{name="r0"} 0"#),
        (standby, r#"collector_up{name="btrfs"} 0"#),
        (active, r#"drbd_primary{name="r0"} 1"#),
        (active, r#"lxc_processes{name="mysql"} 1"#),
        (active, r#"lxc_oom_kills_total{name="mysql"} 0"#),
        (active, r#"btrfs_alarms{name="/srv/store1/containers"} 0"#),
    ];
    for (part, sample) in samples {
        assert!(part.lines().any(|line| line == sample), "{sample}: {text}");
    }
}

#[test]
fn the_readme_lists_every_example() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let readme = std::fs::read_to_string(dir.join("README.md")).unwrap();
    for entry in std::fs::read_dir(dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.ends_with(".rs") {
            assert!(readme.contains(&format!("]({name})")), "{name}");
        }
    }
}
