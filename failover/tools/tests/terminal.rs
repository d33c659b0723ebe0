//! Called from a terminal.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs::File;
use std::io::Read;
use std::process::{Command, Stdio};

/// The working process is not in the foreground; `stty tostop` stops background
/// processes that print.
#[test]
fn failover_prints_and_exits_on_a_terminal_with_tostop() {
    let failover = env!("CARGO_BIN_EXE_failover");
    let dir = tempfile::tempdir().unwrap();
    let placement = dir.path().join("placement.toml");
    let line = format!(
        "stty tostop; exec {failover} --placement {} status",
        placement.display()
    );
    let output = Command::new("script")
        .args(["-qefc", &line, "/dev/null"])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("placement.toml"), "{text}");
    // Not 5, the status of a step that timed out.
    assert_eq!(output.status.code(), Some(1), "{text}");
}

/// A full disk below a log, a reader that has exited: the exit status shows it,
/// and nothing panics.
#[test]
fn unwritable_output_gives_a_failure_status_and_no_panic() {
    let dir = tempfile::tempdir().unwrap();
    let here = dir.path().to_str().unwrap();
    let tree = format!("node1={here}");
    let (backup, doctor) = (env!("CARGO_BIN_EXE_backup"), env!("CARGO_BIN_EXE_doctor"));
    let helper = env!("CARGO_BIN_EXE_drbd-helper");
    let failover = env!("CARGO_BIN_EXE_failover");
    for (program, arguments, written, full) in [
        // A missing answer is not a success.
        (backup, &["list", here][..], 0, 1),
        (backup, &["--json", "list", here], 0, 1),
        (backup, &["list", "/nope"], 1, 1),
        (doctor, &["--tree", &tree], 3, 3),
        (doctor, &["--json", "--tree", &tree], 3, 3),
        (doctor, &["--tree", "node1=/nope"], 1, 1),
        (doctor, &["--man-pages"], 2, 2),
        (helper, &["fence-peer", "r0"], 1, 1),
        (helper, &["--help"], 0, 0),
        (failover, &["--placement", "/nope", "status"], 1, 1),
    ] {
        let run = |full: bool| {
            let mut command = Command::new(program);
            command.args(arguments).stdin(Stdio::null());
            if full {
                let file = || File::options().write(true).open("/dev/full").unwrap();
                command.stdout(file()).stderr(file());
            } else {
                let (reader, writer) = std::io::pipe().unwrap();
                drop(reader);
                command.stdout(writer).stderr(Stdio::null());
            }
            command.status().unwrap().code()
        };
        assert_eq!(run(false), Some(written), "{program} {arguments:?}");
        assert_eq!(run(true), Some(full), "{program} {arguments:?}, full");
    }
    // Called by hand it explains its answer.
    let output = Command::new(helper).args(["fence-peer", "r0"]).output();
    let said = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(said.contains("fence-peer r0: 1 ("), "{said}");
}

/// `failover watch | head -1`, while nothing changes.
#[test]
fn watch_exits_when_its_output_pipe_is_closed() {
    let picture = |state: &str| {
        let lines = include_str!("../src/bin/failover/watch/states.jsonl").lines();
        let mut all = lines.map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        format!(
            "{}\n",
            all.find(|v| v["state"] == state).unwrap()["picture"]
        )
    };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pictures");
    // If it goes on, it ends with the exit status of the last one.
    std::fs::write(&file, picture("well").repeat(120) + &picture("split-brain")).unwrap();
    let mut child = Command::new(env!("CARGO_BIN_EXE_failover"))
        .args(["watch", "--replay"])
        .arg(&file)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
}
