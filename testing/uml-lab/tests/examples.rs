//! The examples work as described in their headers.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::process::Command;

/// Runs an example that was built with this test, and returns its output.
fn run(name: &str, args: &[&str]) -> String {
    let test = std::env::current_exe().unwrap();
    // A test is in <profile>/build/<package>/<hash>/out.
    let program = test.ancestors().nth(5).unwrap().join("examples").join(name);
    let output = Command::new(program).args(args).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}\n{errors}");
    text
}

#[test]
#[ignore = "deep: the parts of the examples are tested by themselves"]
fn deep_examples_run_and_print_the_expected_output() {
    if let Err(error) = uml_lab::prerequisites() {
        return uml_lab::skip_unless_required(error);
    }
    let text = run("two_nodes", &[]);
    assert!(text.ends_with("node2 is back, on its disk: written before the loss\n"));
    let text = run("power_cut", &[]);
    let (synced, rest) = text.split_at(text.find("without").unwrap());
    assert_eq!(synced.matches("nothing lost").count(), 3, "{text}");
    assert_eq!(rest.matches("LOST").count(), 3, "{text}");
    let text = run("random_faults", &["7"]);
    assert!(text.starts_with("schedule of seed 7\n"), "{text}");
    assert!(text.ends_with("then sound again: node2\n"), "{text}");
}
