//! Programs in a node: arguments, environment, input, output, status, deadline, files, many at
//! once. One node is used for all tests.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::fs::Permissions;
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::sync::mpsc::channel;
use std::time::Duration;

use nix::sys::ptrace::{self, Options};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Pid, getpgid};
use uml_lab::{Command, ErrorKind, Lab, Node};

const LONG: Duration = Duration::from_secs(120);

#[test]
fn programs_in_a_node_get_their_input_and_report_output_and_status() {
    let Some(lab) = Lab::builder()
        .name("programs")
        .node("node1", |n| n)
        .start_for_test()
    else {
        return;
    };
    let node = lab.node("node1");
    what_a_program_is_given(&node);
    how_a_program_ends(&node);
    a_program_that_cannot_start(&node);
    a_deadline_kills_the_group_and_keeps_the_output(&node);
    output_is_live_and_input_too(&node);
    an_unread_program_waits_and_an_abandoned_one_does_not(&node);
    a_daemon_does_not_hold_its_starter(&node);
    files(&node);
    big_streams_are_byte_exact(&node);
    many_at_once(&node);
    orphans_are_reaped(&node);
    a_lost_timer_signal_does_not_stop_the_clock(&node);
    node.run_test("inner_test_runs_on_the_node_in_the_package_directory")
        .unwrap();
    a_failing_or_unknown_inner_test_is_an_error(&node);
    node.load_module("loop", ["max_loop=4"]).unwrap();
    let error = node.load_module("no_such_module", [""; 0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Failed);
    assert!(error.to_string().contains("no_such_module"), "{error}");
}

/// As for a project in a private home directory.
#[test]
fn another_user_in_a_node_can_run_a_test_from_a_private_directory() {
    let private = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let private = private.path();
    std::fs::set_permissions(private, Permissions::from_mode(0o700)).unwrap();
    let own = std::env::current_exe().unwrap();
    std::fs::hard_link(own, private.join("test")).unwrap();
    let ran = std::process::Command::new(private.join("test"))
        .args([
            "--exact",
            "a_lab_started_from_a_private_directory_runs_a_test_on_its_node",
            "--ignored",
        ])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(said.contains("1 passed"), "{said}");
    let mode = private.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "the host's directory was changed");
}

#[test]
#[ignore = "another test runs it"]
fn a_lab_started_from_a_private_directory_runs_a_test_on_its_node() {
    let builder = Lab::builder().name("private").node("node1", |n| n);
    if let Some(lab) = builder.start_for_test() {
        lab.node("node1")
            .run_test("the_test_program_can_be_executed_as_nobody")
            .unwrap();
    }
}

#[test]
#[ignore = "runs inside a node"]
fn the_test_program_can_be_executed_as_nobody() {
    let mut own = std::process::Command::new(std::env::current_exe().unwrap());
    let ran = own.arg("--list").uid(65534).gid(65534).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
}

fn what_a_program_is_given(node: &Node) {
    let script = "echo \"$0|$1|$2\"; echo \"$A|$HOME|$UML_LAB_NODE\"; pwd; cat";
    let command = Command::new("sh")
        .args(["-c", script, "zero", "a b", "\u{fc}"])
        .env("A", "x=y")
        .current_dir("/usr/bin")
        .stdin("typed");
    let output = node.run(command).unwrap();
    assert_eq!(
        output.stdout_text(),
        "zero|a b|\u{fc}\nx=y|/root|node1\n/usr/bin\ntyped"
    );
    let output = node.run(["uname", "-n"]).unwrap();
    assert_eq!(output.stdout, b"node1\n");
    // Without input the program sees the end of input at once.
    assert_eq!(node.run("cat").unwrap().stdout, b"");
}

fn how_a_program_ends(node: &Node) {
    let output = node
        .run(["sh", "-c", "echo out; echo err >&2; exit 7"])
        .unwrap();
    assert_eq!(output.status.code(), Some(7));
    assert_eq!(
        (output.stdout_text().as_str(), output.stderr_text().as_str()),
        ("out\n", "err\n")
    );
    // Without a limit.
    let command = Command::new("sh").args(["-c", "sleep 0.1; kill -TERM $$"]);
    let output = node.run(command.deadline(Duration::MAX)).unwrap();
    assert_eq!(output.status.signal(), Some(15));
    let error = node
        .run_ok(["sh", "-c", "echo why >&2; exit 3"])
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Failed);
    assert_eq!(error.output().unwrap().status.code(), Some(3));
    assert!(
        error.to_string().contains("node node1: run sh -c"),
        "{error}"
    );
    assert!(error.to_string().contains("why"), "{error}");
}

fn a_program_that_cannot_start(node: &Node) {
    let error = node.run("/no/such/program").unwrap_err();
    assert_eq!(
        (error.kind(), error.raw_os_error()),
        (ErrorKind::Spawn, Some(2))
    );
    assert!(error.to_string().contains("/no/such/program"), "{error}");
    let error = node.run("/etc/passwd").unwrap_err();
    assert_eq!(
        (error.kind(), error.raw_os_error()),
        (ErrorKind::Spawn, Some(13))
    );
    let error = node
        .run(Command::new("true").current_dir("/no/such/dir"))
        .unwrap_err();
    assert_eq!(
        (error.kind(), error.raw_os_error()),
        (ErrorKind::Spawn, Some(2))
    );
    let empty: [&str; 0] = [];
    assert_eq!(node.run(empty).unwrap_err().kind(), ErrorKind::Spawn);
}

fn a_deadline_kills_the_group_and_keeps_the_output(node: &Node) {
    // The shell's child ignores the signal that ends ordinary programs.
    let script = "echo started; (trap '' TERM HUP; sleep 1000) & echo $! >/run/child; wait";
    let command = Command::new("sh")
        .args(["-c", script])
        .deadline(Duration::from_secs(3));
    let error = node.run(command).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Deadline);
    assert_eq!(error.output().unwrap().stdout, b"started\n");
    let gone = "while kill -0 $(cat /run/child); do sleep 0.1; done";
    node.run(["sh", "-c", gone]).unwrap();
}

fn output_is_live_and_input_too(node: &Node) {
    let command =
        Command::new("sh").args(["-c", "while read x; do echo got $x; done; echo end >&2"]);
    let child = node.spawn(command.stdin_piped()).unwrap();
    assert!(child.id() > 1);
    let mut lines = BufReader::new(child.stdout()).lines();
    for n in 0..3 {
        child.write_stdin(format!("{n}\n").as_bytes()).unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), format!("got {n}"));
        assert_eq!(child.try_status().unwrap(), None);
    }
    child.close_stdin().unwrap();
    assert!(lines.next().is_none());
    let output = child.wait(LONG).unwrap();
    assert!(output.status.success());
    assert_eq!(
        (output.stdout.len(), output.stderr_text().as_str()),
        (0, "end\n")
    );

    // Waiting does not take data from a reader.
    let script =
        "i=0; while [ $i -lt 300 ]; do echo line $i; i=$((i+1)); done; sleep 0.2; echo last";
    let child = node.spawn(["sh", "-c", script]).unwrap();
    let lines = BufReader::new(child.stdout()).lines();
    let reader = std::thread::spawn(move || lines.map(Result::unwrap).collect::<Vec<_>>());
    assert!(child.wait(LONG).unwrap().stdout.is_empty());
    let lines = reader.join().unwrap();
    let expected = (0..300)
        .map(|n| format!("line {n}"))
        .chain(["last".to_owned()]);
    assert!(
        lines.iter().eq(expected.collect::<Vec<_>>().iter()),
        "{lines:?}"
    );

    let child = node.spawn(["sleep", "1000"]).unwrap();
    child.kill(15).unwrap();
    assert_eq!(child.wait(LONG).unwrap().status.signal(), Some(15));
    // It may have ended already.
    child.kill(15).unwrap();
}

fn an_unread_program_waits_and_an_abandoned_one_does_not(node: &Node) {
    let script = "head -c 8000000 /dev/zero; echo done >/run/unread";
    let child = node.spawn(["sh", "-c", script]).unwrap();
    let other = node.run(["echo", "the channel is free"]).unwrap();
    assert_eq!(other.stdout, b"the channel is free\n");
    assert!(node.read_file("/run/unread").is_err(), "8 MB went nowhere");
    let mut first = [0; 1000];
    child.stdout().read_exact(&mut first).unwrap();
    drop(child);
    node.run(["sh", "-c", "until test -e /run/unread; do sleep 0.1; done"])
        .unwrap();
}

fn a_daemon_does_not_hold_its_starter(node: &Node) {
    let script = "(sleep 2; head -c 300000 /dev/zero; echo >/run/daemon) & echo started";
    let output = node.run(["sh", "-c", script]).unwrap();
    assert_eq!(output.stdout, b"started\n");
    // Its output is discarded, but does not block it.
    node.run(["sh", "-c", "until test -e /run/daemon; do sleep 0.1; done"])
        .unwrap();
}

fn files(node: &Node) {
    let bytes: Vec<u8> = (0..=255).cycle().take(1_000_000).collect();
    node.write_file("/srv/a/b/file", bytes.clone(), 0o640)
        .unwrap();
    assert_eq!(node.read_file("/srv/a/b/file").unwrap(), bytes);
    let mode = node.run(["stat", "-c", "%a", "/srv/a/b/file"]).unwrap();
    assert_eq!(mode.stdout, b"640\n");
    node.write_file("/srv/a/b/file", "short", 0o755).unwrap();
    assert_eq!(node.read_file("/srv/a/b/file").unwrap(), b"short");
    assert!(
        !std::path::Path::new("/srv/a/b/file").exists(),
        "written on the host"
    );
    node.write_file("/proc/sys/kernel/panic", "7", 0o644)
        .unwrap();
    assert_eq!(node.read_file("/proc/sys/kernel/panic").unwrap(), b"7\n");
    // Over a file of the host, which does not change.
    let on_host = std::fs::read("/etc/passwd").unwrap();
    node.write_file("/etc/passwd", "root:x:0:0::/:/bin/sh\n", 0o644)
        .unwrap();
    assert_eq!(std::fs::read("/etc/passwd").unwrap(), on_host);
    let error = node.read_file("/no/such/file").unwrap_err();
    assert_eq!(
        (error.kind(), error.raw_os_error()),
        (ErrorKind::Failed, Some(2))
    );
    let error = node.write_file("/proc/x/y", "", 0o644).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Failed);
    assert!(error.to_string().contains("write /proc/x/y"), "{error}");
}

/// A program's checksum of its input or output, compared with our bytes.
fn checksum(node: &Node, bytes: &[u8]) -> String {
    let output = node.run_ok(Command::new("sha256sum").stdin(bytes)).unwrap();
    output.stdout_text().split(' ').next().unwrap().to_owned()
}

fn big_streams_are_byte_exact(node: &Node) {
    let script = "head -c 20000000 /dev/urandom >/run/big; cat /run/big; sha256sum </run/big >&2";
    let output = node.run(["sh", "-c", script]).unwrap();
    assert_eq!(output.stdout.len(), 20_000_000);
    let said = output.stderr_text().split(' ').next().unwrap().to_owned();
    assert_eq!(
        checksum(node, &output.stdout),
        said,
        "bytes changed on the way"
    );

    // Both directions at once, through a program that returns its input.
    let bytes = &output.stdout[..5_000_000];
    let child = node.spawn(Command::new("cat").stdin_piped()).unwrap();
    let back = std::thread::scope(|scope| {
        scope.spawn(|| {
            // Parts of all sizes, over the line and by file.
            let mut rest = bytes;
            for size in [1, 100, 2048, 2049, 70_000].into_iter().cycle() {
                let (now, later) = rest.split_at(rest.len().min(size));
                child.write_stdin(now).unwrap();
                rest = later;
                if rest.is_empty() {
                    break;
                }
            }
            child.close_stdin().unwrap();
        });
        child.wait(LONG).unwrap()
    });
    assert!(
        back.stdout == bytes,
        "bytes changed on the way there and back"
    );

    // A program that does not want its input.
    let output = node
        .run(Command::new("true").stdin(vec![0; 3_000_000]))
        .unwrap();
    assert!(output.status.success());
    let child = node.spawn(Command::new("true").stdin_piped()).unwrap();
    child.write_stdin(&vec![0; 3_000_000]).unwrap();
    assert!(child.wait(LONG).unwrap().status.success());
}

fn many_at_once(node: &Node) {
    std::thread::scope(|scope| {
        for n in 0..24_u32 {
            scope.spawn(move || {
                let bytes: Vec<u8> = (0..150_000).map(|i| (i * n) as u8).collect();
                let script = "tee /run/many-$N | cat; sha256sum </run/many-$N >&2; exit $N";
                let command = Command::new("sh")
                    .args(["-c", script])
                    .env("N", n.to_string())
                    .stdin(bytes.clone());
                let output = node.run(command).unwrap();
                assert_eq!(output.status.code(), Some(n.cast_signed()));
                assert!(
                    output.stdout == bytes,
                    "program {n} has the bytes of another"
                );
                assert_eq!(output.stderr.len(), 64 + 4);
            });
        }
    });
}

fn orphans_are_reaped(node: &Node) {
    let script = "for i in 1 2 3 4 5; do (true & ) ; done; sleep 0.5; grep -l 'State:.Z' /proc/[0-9]*/status";
    let output = node.run(["sh", "-c", script]).unwrap();
    assert_eq!(output.stdout_text(), "", "zombies");
}

/// A node's kernel under load sometimes loses a signal of its timer, and it sets the timer again
/// only when it handles one. Here the signal is removed from outside.
fn a_lost_timer_signal_does_not_stop_the_clock(node: &Node) {
    const TIMER: i32 = -2; // SI_TIMER of <asm-generic/siginfo.h>
    let busy = node.spawn(["sh", "-c", "while :; do :; done"]).unwrap();
    let kernel = kernel_of(node);
    ptrace::seize(kernel, Options::empty()).unwrap();
    loop {
        let WaitStatus::Stopped(_, signal) = waitpid(kernel, None).unwrap() else {
            panic!("the kernel did not go on");
        };
        if signal == Signal::SIGALRM && ptrace::getsiginfo(kernel).unwrap().si_code == TIMER {
            break;
        }
        ptrace::cont(kernel, signal).unwrap();
    }
    ptrace::detach(kernel, None).unwrap();
    let sleep = Command::new("sleep").arg("0.1").deadline(LONG);
    node.run_ok(sleep).unwrap();
    busy.kill(9).unwrap();
}

/// The kernel's main process, which leads its process group; its helpers have the same command
/// line.
fn kernel_of(node: &Node) -> Pid {
    let place = format!("/programs-{}-0/{}/", std::process::id(), node.name());
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let mut pids = processes.filter_map(|process| {
        let line = std::fs::read(process.path().join("cmdline")).ok()?;
        let pid = process.file_name().to_str()?.parse().ok()?;
        let ours = String::from_utf8_lossy(&line).contains(&place);
        (ours && getpgid(Some(Pid::from_raw(pid))) == Ok(Pid::from_raw(pid)))
            .then_some(Pid::from_raw(pid))
    });
    pids.next().unwrap()
}

/// A node's kernel under load sometimes misses notifications of its serial line, a few in this many
/// answers; every answer must still arrive.
#[test]
#[ignore = "deep: takes minutes"]
fn deep_every_answer_of_a_node_arrives_under_load() {
    const ANSWERS: u32 = 100_000;
    const HANGS: u32 = 50;
    let mut lab = Lab::builder().name("load");
    for name in ["node1", "node2"] {
        lab = lab.node(name, |n| n.disk("64M").disk("64M"));
    }
    for n in 0..3 {
        let address = |host| format!("10.0.{n}.{host}/24");
        lab = lab.wire(format!("wire{n}"), |w| {
            w.port("node1", address(1)).port("node2", address(2))
        });
    }
    let Some(lab) = lab.start_for_test() else {
        return;
    };
    let program = std::env::current_exe().unwrap();
    let mut load = Vec::new();
    for (name, peer) in [("node1", 2), ("node2", 1)] {
        let mut add = |command: Command| load.push(lab.node(name).spawn(command).unwrap());
        for disk in ["ubda", "ubdb"] {
            let read =
                format!("while dd if=/dev/{disk} of=/dev/null bs=4k iflag=direct; do :; done");
            add(Command::from(["sh", "-c", &read]));
        }
        for n in 0..3 {
            let send = [
                "--exact",
                "inner_floods_the_peer_with_udp_datagrams",
                "--include-ignored",
            ];
            let peer = format!("10.0.{n}.{peer}:{}", 7000 + n);
            add(Command::new(&program).args(send).env("PEER", peer));
        }
    }
    std::thread::scope(|scope| {
        for name in ["node1", "node2"] {
            let cat = lab.node(name).spawn(Command::new("cat").stdin_piped());
            let cat = cat.unwrap();
            let (sender, answers) = channel();
            let mut output = cat.stdout();
            scope.spawn(move || {
                let mut byte = [0];
                while output.read_exact(&mut byte).is_ok() && sender.send(byte[0]).is_ok() {}
            });
            scope.spawn(move || {
                let missed = (0..ANSWERS).find(|n| {
                    let byte = n.to_le_bytes()[0];
                    cat.write_stdin(&[byte]).unwrap();
                    answers.recv_timeout(LONG) != Ok(byte)
                });
                cat.kill(9).unwrap();
                assert_eq!(missed, None, "{name}");
            });
        }
        let node = lab.node("node1");
        for _ in 0..HANGS {
            std::thread::sleep(Duration::from_secs(1));
            node.hang().unwrap();
            std::thread::sleep(Duration::from_millis(500));
            node.resume().unwrap();
        }
    });
}

#[test]
#[ignore = "runs inside a node"]
fn inner_floods_the_peer_with_udp_datagrams() {
    let peer: SocketAddr = std::env::var("PEER").unwrap().parse().unwrap();
    let socket = UdpSocket::bind(("0.0.0.0", peer.port())).unwrap();
    let wait = Duration::from_millis(5);
    socket.set_read_timeout(Some(wait)).unwrap();
    let mut datagram = [0; 1400];
    loop {
        // Lost events cannot be recovered.
        for _ in 0..4 {
            let _ = socket.send_to(&datagram, peer);
        }
        let _ = (0..8).any(|_| socket.recv(&mut datagram).is_err());
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_test_runs_on_the_node_in_the_package_directory() {
    assert_eq!(std::env::var("UML_LAB_NODE").unwrap(), "node1");
    assert_eq!(
        std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap(),
        "node1\n"
    );
    assert!(
        std::path::Path::new("Cargo.toml").exists(),
        "not in the package's directory"
    );
}

fn a_failing_or_unknown_inner_test_is_an_error(node: &Node) {
    let error = node
        .run_test("inner_panics_with_a_text_for_the_parent_to_find")
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Failed);
    assert!(
        error.to_string().contains("this text is in the error"),
        "{error}"
    );
    let error = node.run_test("inner_tset").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Failed);
    assert!(error.to_string().contains("no such test"), "{error}");
    let changed = node.run_test_with("inner_test_sees_the_environment_set_by_the_parent", |c| {
        c.env("SAID", "yes")
    });
    changed.unwrap();
}

#[test]
#[ignore = "runs inside a node"]
fn inner_panics_with_a_text_for_the_parent_to_find() {
    panic!("this text is in the error");
}

#[test]
#[ignore = "runs inside a node"]
fn inner_test_sees_the_environment_set_by_the_parent() {
    assert_eq!(std::env::var("SAID").unwrap(), "yes");
}
