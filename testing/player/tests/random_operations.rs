//! A few short sequences of random operations, with fixed seeds.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;
use std::process::Command;

/// The limit of two minutes ends the sequences early on a slow machine. A failure is printed, and not cut down.
#[test]
fn three_short_sequences_pass_the_checks() {
    let logs = Path::new(env!("CARGO_TARGET_TMPDIR")).join("random-operations");
    if logs.exists() {
        fs::remove_dir_all(&logs).unwrap();
    }
    let status = Command::new(env!("CARGO_BIN_EXE_random-operations"))
        .args("2 --seed 1 --sequences 3 --length 15 --cluster manual --replays 0".split(' '))
        .arg("--output")
        .arg(&logs)
        .current_dir(testkit::workspace_root())
        .status()
        .unwrap();
    if !status.success() {
        let print_failures = "grep -h -B 40 -m 1 ^FAILED *.log";
        let mut shell = Command::new("sh");
        shell.args(["-c", print_failures]).current_dir(&logs);
        shell.status().unwrap();
    }
    assert!(status.success(), "{status}; see {}", logs.display());
}
