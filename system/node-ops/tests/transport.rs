//! Deadlines, standard error and reaping of `transport`, with a local shell in the place of ssh.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{ErrorKind, Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use node_ops::transport::{Dialogue, run};

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(300);

fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]);
    command
}

#[test]
fn run_feeds_a_program_that_fills_both_of_its_output_pipes() {
    let input = vec![b'x'; 1 << 20];
    let mut command = shell("head -c 300000 /dev/zero >&2; cat; exit 3");
    let (output, fed) = run(&mut command, LONG, |pipe| pipe.write_all(&input)).unwrap();
    fed.unwrap();
    assert_eq!(output.status.code(), Some(3));
    assert_eq!((output.stdout, output.stderr.len()), (input, 300_000));
}

#[test]
fn program_that_stops_reading_or_does_not_exit_times_out() {
    for size in [0, 1 << 20] {
        let feed = |pipe: &mut Dialogue| pipe.write_all(&vec![0; size]);
        let error = run(&mut shell("exec sleep 1000"), SHORT, feed).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }
}

#[test]
fn silent_program_is_killed_and_reaped() {
    let mut dialogue = Dialogue::open(&mut shell("echo $$; exec sleep 1000"), SHORT).unwrap();
    let pid = String::from_utf8(dialogue.read_message(LONG, &|| false).unwrap()).unwrap();
    let error = dialogue.read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut);
    assert!(dialogue.has_failed() && dialogue.connection().is_running());
    drop(dialogue);
    assert!(!Path::new("/proc").join(pid.trim()).exists());
}

#[test]
fn message_may_arrive_in_pieces_but_not_trickle_past_its_timeout() {
    let script = "printf a; sleep 0.5; echo b; while printf c; do sleep 0.05; done";
    let mut dialogue = Dialogue::open(&mut shell(script), LONG).unwrap();
    assert_eq!(dialogue.read_message(LONG, &|| false).unwrap(), b"ab\n");
    let late = dialogue.read_message(SHORT, &|| false).unwrap_err();
    assert_eq!(late.kind(), ErrorKind::TimedOut);
    let cancelled = dialogue.read_message(LONG, &|| true).unwrap_err();
    assert_eq!(cancelled.kind(), ErrorKind::Interrupted);
}

#[test]
fn closed_dialogue_delivers_no_late_reply() {
    let mut dialogue = Dialogue::open(&mut shell("cat; echo late"), LONG).unwrap();
    assert!(dialogue.close(LONG).unwrap().success());
    assert!(dialogue.read_message(LONG, &|| false).is_err());
    assert!(dialogue.connection().send(b"\n").is_err());
}

#[test]
fn stderr_is_returned_although_a_background_process_keeps_it_open() {
    // The loop ends when nobody reads it any more.
    let script = "echo denied >&2; while echo; do sleep 0.2; done >&2 & exit 255";
    let (output, ()) = run(&mut shell(script), LONG, |_| ()).unwrap();
    assert_eq!(output.status.code(), Some(255));
    assert_eq!(output.stderr.trim_ascii(), b"denied");
}
