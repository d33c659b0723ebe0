//! The demo keeps its promise, and each sabotage breaks it in its own column of the verdict.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

/// Runs the demo, and prints its transcript for the report of a failed test.
fn run_demo(arguments: &[&str]) -> Output {
    let program = Path::new(testkit::PROGRAM_DIR).join("story");
    let output = Command::new(&program)
        .args(arguments)
        .current_dir(testkit::workspace_root())
        .output()
        .unwrap_or_else(|error| panic!("{}: {error}; run `./check build`", program.display()));
    print!("{}", String::from_utf8_lossy(&output.stdout));
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    output
}

#[track_caller]
fn assert_promise_kept(arguments: &[&str]) {
    let status = run_demo(arguments).status;
    assert!(status.success(), "{status}");
}

#[track_caller]
fn assert_sabotage_shows(sabotage: &str, column: &str, more_arguments: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("result.json");
    let arguments = ["--sabotage", sabotage, "--json", file.to_str().unwrap()];
    let status = run_demo(&[&arguments, more_arguments].concat()).status;
    assert!(!status.success(), "the sabotage went unnoticed");
    let text = std::fs::read_to_string(&file).expect("the demo ended before its verdict");
    let result = serde_json::from_str(&text).unwrap();
    assert!(counts_any(&result, column), "nothing in {column}: {text}");
}

/// Whether a member of this name is a positive number, at any depth. Each variant of the demo has its own document.
fn counts_any(value: &Value, column: &str) -> bool {
    match value {
        Value::Object(members) => {
            members.get(column).and_then(Value::as_u64) > Some(0)
                || members.values().any(|member| counts_any(member, column))
        }
        Value::Array(items) => items.iter().any(|item| counts_any(item, column)),
        _ => false,
    }
}

#[test]
fn demo_loses_no_write_in_a_switchover_and_a_failover() {
    let json = concat!(env!("CARGO_TARGET_TMPDIR"), "/story.json");
    let svg = concat!(env!("CARGO_TARGET_TMPDIR"), "/story.svg");
    assert_promise_kept(&["--json", json, "--svg", svg]);
}

#[test]
fn power_cuts_lose_no_write() {
    assert_promise_kept(&["--power-cuts", "2"]);
}

#[test]
fn three_random_faults_lose_no_write() {
    assert_promise_kept(&["--chaos", "3"]);
}

// Fault 23: only the node with old data remains | the standby is lost, the owner continues alone and is lost, the standby
//   boots (`./demo --sabotage stale-takeover`) | takeover refused (`data-may-be-stale`); if the operator accepts the loss,
//   the writes acknowledged since are lost
#[test]
fn sabotage_stale_takeover_loses_writes() {
    assert_sabotage_shows("stale-takeover", "lost", &[]);
}

#[test]
fn sabotage_no_fsync_loses_writes() {
    assert_sabotage_shows("no-fsync", "lost", &[]);
}

#[test]
fn sabotage_protocol_a_loses_writes() {
    assert_sabotage_shows("protocol-a", "lost", &[]);
}

#[test]
fn sabotage_two_owners_shows_two_owners() {
    assert_sabotage_shows("two-owners", "dual_owner", &[]);
}

#[test]
fn sabotage_false_answer_loses_writes() {
    assert_sabotage_shows("false-answer", "lost", &[]);
}

#[test]
#[ignore = "takes minutes"]
fn deep_full_demo_loses_no_write() {
    let json = concat!(env!("CARGO_TARGET_TMPDIR"), "/story-full.json");
    let svg = concat!(env!("CARGO_TARGET_TMPDIR"), "/story-full.svg");
    assert_promise_kept(&["--full", "--json", json, "--svg", svg]);
}

#[test]
#[ignore = "takes minutes"]
fn deep_automatic_demo_loses_no_write() {
    let json = concat!(env!("CARGO_TARGET_TMPDIR"), "/story-auto.json");
    assert_promise_kept(&["--auto", "--json", json]);
}

#[test]
#[ignore = "takes minutes"]
fn deep_twenty_power_cuts_lose_no_write() {
    let json = concat!(env!("CARGO_TARGET_TMPDIR"), "/story-power-cuts.json");
    assert_promise_kept(&["--power-cuts", "20", "--json", json]);
}

#[test]
#[ignore = "takes minutes"]
fn deep_sabotage_no_fsync_loses_writes_in_twenty_power_cuts() {
    assert_sabotage_shows("no-fsync", "lost", &["--power-cuts", "20"]);
}

#[test]
#[ignore = "takes minutes"]
fn deep_sabotage_hung_owner_shows_two_owners() {
    assert_sabotage_shows("hung-owner", "dual_owner", &[]);
}

#[test]
#[ignore = "takes minutes"]
fn deep_sabotage_two_clusters_shows_two_owners() {
    assert_sabotage_shows("two-clusters", "dual_owner", &[]);
}
