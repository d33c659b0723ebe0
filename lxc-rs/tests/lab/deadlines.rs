//! Every function with a deadline returns while the monitor hangs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use lxc_rs::{
    AttachCommand, CloneOptions, Container, ErrorKind, Mount, Outcome, PreparedCall,
    RestoreOptions, Result, SnapshotOptions, StartOptions, State, StateEvents, Template, partial,
};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};

use crate::common::*;

const SHORT: Duration = Duration::from_secs(1);

/// How a call ends while the monitor hangs.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Ends {
    /// With a timeout after which it may have taken effect.
    Uncertain,
    /// With a timeout after which nothing has changed.
    Unchanged,
    /// Normally, because it does not need the monitor or reports the deadline as a value.
    Normally,
}
use Ends::*;

type Row<'a> = (
    &'static str,
    Ends,
    Box<dyn FnOnce() -> Result<()> + Send + 'a>,
);

macro_rules! rows {
    ($($name:literal $ends:ident $call:expr;)*) => {
        vec![$(($name, $ends, Box::new(|| $call) as _)),*]
    };
}

fn done<T>(outcome: Result<Outcome<T>>) -> Result<()> {
    outcome?.done().map(drop)
}

fn none<T: std::fmt::Debug>(waited: Result<Option<T>>) -> Result<()> {
    waited.map(|value| assert!(value.is_none(), "{value:?}"))
}

#[test]
#[ignore = "runs inside a node"]
fn inner_every_call_returns_by_its_deadline_while_the_monitor_hangs() {
    let store = store("deadlines");
    let [m1, m2, m3] = ["m1", "m2", "m3"].map(|name| create(&store, name));
    let (options, snapshot) = (StartOptions::new(), SnapshotOptions::new());
    done(m1.snapshot(&snapshot, LONG)).unwrap();
    start(&m1);
    start(&m2);
    let mut foreground = m3.start_foreground(&options, LONG).unwrap();
    let null = || [(); 3].map(|()| File::open("/dev/null").unwrap().into());
    let sleep = AttachCommand::new("sleep").arg("1000");
    let child = m1.attach_spawn(&sleep, null(), LONG).unwrap();
    let mut events = StateEvents::open(&store).unwrap();
    let prepared = PreparedCall::start(store.as_path(), name("m1")).unwrap();
    let script = store.as_path().join("template");
    fs::write(&script, "#!/bin/sh\nsleep 1000\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let template = Template::new(name("m4"), script);
    fs::write(m3.dir().join("partial"), "").unwrap();
    let (clone, restore) = (CloneOptions::new(), RestoreOptions::new());
    let again = || Container::open(&store, "m1").unwrap();

    let threads = || fs::read_dir("/proc/self/task").unwrap().count();
    let monitors = [&m1, &m2, &m3].map(monitor_of);
    let signal = |signal| monitors.map(|monitor| kill(monitor, signal).unwrap());
    signal(Signal::SIGSTOP);
    let before = threads();
    for _ in 0..30 {
        done(m2.query_within(SHORT / 100, Container::stats)).unwrap_err();
    }
    assert!(threads() <= before + 1, "queries to a hung monitor pile up");
    let parallel: Vec<Row<'_>> = rows! {
        "Container::state_within" Unchanged done(m1.state_within(SHORT));
        "Container::query_within" Unchanged done(m1.query_within(SHORT, Container::stats));
        "Container::wait" Unchanged m1.wait(State::Stopped, SHORT).map(drop);
        "Container::wait_gone" Unchanged m1.wait_gone(SHORT).map(drop);
        "Container::interfaces" Unchanged done(m1.interfaces(SHORT));
        "Container::addresses" Unchanged done(m1.addresses(None, SHORT));
        "Container::clone_to" Unchanged done(m1.clone_to(name("m5"), &clone, SHORT));
        "Container::rename" Unchanged done(again().rename(name("m5"), SHORT));
        "Container::start_foreground" Uncertain m2.start_foreground(&options, SHORT).map(drop);
        "Container::shutdown" Uncertain done(m1.shutdown(SHORT));
        "Container::stop" Uncertain done(m1.stop(SHORT));
        "Container::reboot" Uncertain done(m1.reboot(SHORT));
        "Container::freeze" Uncertain done(m1.freeze(SHORT));
        "Container::unfreeze" Uncertain done(m1.unfreeze(SHORT));
        "Container::destroy" Unchanged done(again().destroy(SHORT));
        "Container::destroy_with_snapshots" Unchanged done(again().destroy_with_snapshots(SHORT));
        "Container::snapshot" Unchanged done(m1.snapshot(&snapshot, SHORT));
        "Container::restore_snapshot" Unchanged done(m1.restore_snapshot("snap0", &restore, SHORT));
        "Container::checkpoint" Uncertain done(m1.checkpoint("/tmp", false, SHORT));
        "Container::attach_run" Uncertain done(m1.attach_run(&sleep, SHORT));
        "Container::attach_spawn" Uncertain m1.attach_spawn(&sleep, null(), SHORT).map(drop);
        "Container::attach_piped" Uncertain m1.attach_piped(&sleep, SHORT).map(drop);
        "Container::ensure_running" Unchanged m1.ensure_running(&options, SHORT).map(drop);
        "Container::ensure_stopped" Unchanged m1.ensure_stopped(SHORT).map(drop);
        "Container::ensure_snapshot" Unchanged m1.ensure_snapshot(&SnapshotOptions::new().name("named"), SHORT).map(drop);
        "Container::ensure_destroyed" Unchanged Container::ensure_destroyed(&store, m1.name(), SHORT).map(drop);
        "Container::set_cgroup_item" Uncertain done(m1.set_cgroup_item("pids.max", "9", SHORT));
        "Container::attach_interface" Uncertain done(m1.attach_interface("no0", None, SHORT));
        "Container::detach_interface" Uncertain done(m1.detach_interface("no0", None, SHORT));
        "Container::add_device" Uncertain done(m1.add_device("/dev/null", SHORT));
        "Container::remove_device" Uncertain done(m1.remove_device("/dev/null", SHORT));
        "Container::mount" Uncertain done(m1.mount(&Mount::new("tmpfs", "/tmp"), SHORT));
        "Container::unmount" Uncertain done(m1.unmount("/tmp", 0, SHORT));
        "Container::create_from_template" Uncertain done(Container::create_from_template(&store, &template, SHORT));
        "discard" Unchanged done(partial::discard(&store, m3.name(), SHORT));
        "AttachChild::wait" Normally none(child.wait(SHORT));
        "Foreground::wait" Normally none(foreground.wait(SHORT));
        "StateEvents::next" Normally none(events.next(SHORT));
        "PreparedCall::wait" Normally { prepared.wait(SHORT); Ok(()) };
    };
    // These would get in the way of the calls above, or of each other.
    let sequential: Vec<Row<'_>> = rows! {
        "Container::start" Uncertain done(m1.start(&options, SHORT));
        "Container::restore_checkpoint" Uncertain done(m1.restore_checkpoint("/tmp", Duration::ZERO));
        "Container::create" Normally done(Container::create(&store, spec(&name("m6")), LONG));
        "Container::ensure_created" Normally Container::ensure_created(&store, spec(m1.name()), LONG).map(drop);
        "Container::restore_snapshot_as" Normally done(m1.restore_snapshot_as("snap0", name("m7"), &clone, LONG));
        "Container::destroy_snapshot" Normally done(m1.destroy_snapshot("snap0", LONG));
        "Container::destroy_all_snapshots" Normally done(m1.destroy_all_snapshots(LONG));
    };
    let mut pending: BTreeSet<_> = parallel
        .iter()
        .chain(&sequential)
        .map(|row| row.0)
        .collect();
    let batches = sequential.into_iter().map(|row| vec![row]);
    let mut wrong = Vec::new();
    std::thread::scope(|scope| {
        // A query without a deadline hangs, and must not hold up other calls on its handle.
        let unbounded = scope.spawn(|| m1.state().unwrap());
        let (sender, receiver) = mpsc::channel();
        'batches: for batch in [parallel].into_iter().chain(batches) {
            let count = batch.len();
            for (name, ends, call) in batch {
                let sender = sender.clone();
                scope.spawn(move || sender.send((name, ends, call())).is_ok());
            }
            for _ in 0..count {
                let Ok((name, expected, result)) = receiver.recv_timeout(2 * LONG) else {
                    break 'batches;
                };
                pending.remove(name);
                let ends = match &result {
                    Ok(()) => Some(Normally),
                    Err(error) if error.kind() != ErrorKind::Timeout => None,
                    Err(error) if error.may_have_taken_effect() => Some(Uncertain),
                    Err(_) => Some(Unchanged),
                };
                wrong.extend((ends != Some(expected)).then_some((name, result)));
            }
        }
        // Since 6.0 liblxc itself has a timeout, but only for the state.
        let limited = again();
        let limited = limited
            .set_answer_timeout(Some(SHORT))
            .map(|()| limited.state());
        let hung = !unbounded.is_finished();
        signal(Signal::SIGCONT);
        assert!(hung);
        match limited {
            Ok(state) => assert_eq!(state.unwrap_err().kind(), ErrorKind::Refused),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported),
        }
    });
    assert!(pending.is_empty(), "did not return: {pending:?}");
    assert!(wrong.is_empty(), "{wrong:?}");

    rename_returns_on_a_frozen_store(Container::open(&store, "m6").unwrap());

    let state = m1.query_within(LONG, Container::state).unwrap();
    assert_eq!(state.done().unwrap(), State::Running);
    fs::remove_file(m3.dir().join("partial")).unwrap();
    stop(&m1);
    stop(&m2);
    kill(monitors[2], Signal::SIGKILL).unwrap();
    drop((child, foreground, prepared));
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    eventually("all helpers are collected", || {
        waitid(Id::All, flags) == Err(Errno::ECHILD)
    });
}

/// The other changes run in the helper, which is abandoned whatever it waits for.
fn rename_returns_on_a_frozen_store(container: Container) {
    let freeze = |flag| {
        let status = Command::new("fsfreeze").arg(flag).arg(mounted()).status();
        assert!(status.unwrap().success());
    };
    let (sender, receiver) = mpsc::channel();
    freeze("-f");
    std::thread::spawn(move || sender.send(done(container.rename(name("m8"), 2 * SHORT))));
    let result = receiver.recv_timeout(LONG);
    freeze("-u");
    assert_eq!(result.unwrap().unwrap_err().kind(), ErrorKind::Timeout);
}

#[test]
fn every_function_with_a_deadline_is_covered_by_the_deadline_test() {
    let mut todo = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    let mut found = BTreeSet::new();
    while let Some(path) = todo.pop() {
        if let Ok(entries) = fs::read_dir(&path) {
            todo.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        let word = |text: &str| text.split(['<', '(', ' ']).next().unwrap().to_owned();
        for (at, _) in source.match_indices("pub fn ") {
            let (before, signature) = (&source[..at], &source[at + "pub fn ".len()..]);
            if signature.split('{').next().unwrap().contains(": Duration") {
                let owner = before
                    .rsplit_once("\nimpl ")
                    .filter(|_| before.ends_with(' '));
                let owner = owner.map_or_else(String::new, |(_, owner)| word(owner) + "::");
                found.insert(owner + &word(signature));
            }
        }
    }
    let rows = include_str!("deadlines.rs").lines();
    let rows = rows.filter_map(|line| line.strip_prefix("        \"")?.split_once('"'));
    assert_eq!(found, rows.map(|(name, _)| name.to_owned()).collect());
}
