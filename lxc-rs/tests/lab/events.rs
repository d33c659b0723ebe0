//! The stream of states, while containers, monitors, mounts and the daemon change.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt;
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use futures_core::Stream;
use lxc_rs::State::{Frozen, Running, Starting, Stopped, Stopping};
use lxc_rs::{Container, LxcPath, State, StateEvent, StateEvents, StateStream};
use nix::mount::umount;
use nix::sys::signal::{Signal, kill};

use crate::common::*;

/// The blocking interface or its asynchronous twin.
enum Events {
    Blocking(StateEvents),
    Tokio(StateStream, tokio::runtime::Runtime),
}

type Twin = fn(StateEvents) -> Events;

impl Events {
    fn tokio(events: StateEvents) -> Self {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        let stream = runtime.block_on(async { events.into_stream() });
        Self::Tokio(stream.unwrap(), runtime)
    }

    fn next(&mut self, deadline: Duration) -> Option<StateEvent> {
        match self {
            Self::Blocking(events) => events.next(deadline).unwrap(),
            Self::Tokio(stream, runtime) => runtime.block_on(async {
                let next = std::future::poll_fn(|cx| Pin::new(&mut *stream).poll_next(cx));
                // The stream must wake the task itself.
                let begun = std::time::Instant::now();
                let next = tokio::time::timeout(deadline, next).await.ok()?;
                assert!(deadline < LONG || begun.elapsed() < deadline);
                Some(next.unwrap().unwrap())
            }),
        }
    }

    fn states(&self) -> Vec<(&str, State)> {
        let states: &BTreeMap<_, _> = match self {
            Self::Blocking(events) => events.states(),
            Self::Tokio(stream, _) => stream.states(),
        };
        states
            .iter()
            .map(|(name, state)| (&**name, *state))
            .collect()
    }

    /// The events up to the change of `m1` to `last`, as `lxc-monitor` prints them.
    #[track_caller]
    fn until(&mut self, last: State) -> Vec<String> {
        let mut lines = Vec::new();
        while lines.last() != Some(&changed(last)) {
            lines.push(match self.next(LONG) {
                Some(StateEvent::Changed {
                    container, state, ..
                }) if container == "m1" => changed(state),
                Some(StateEvent::Exited {
                    container, status, ..
                }) if container == "m1" => {
                    assert_eq!(status.signal(), Some(9));
                    KILLED.to_owned()
                }
                other => panic!("{other:?} after {lines:?}"),
            });
        }
        lines
    }
}

const KILLED: &str = "'m1' exited with status [0]";

fn changed(state: State) -> String {
    format!("'m1' changed state to [{state}]")
}

fn normal_end() -> [String; 3] {
    [KILLED.to_owned(), changed(Stopping), changed(Stopped)]
}

/// A running `lxc-monitor`.
struct Oracle(Child, Receiver<String>);

impl Oracle {
    /// Returns when it is connected.
    fn start(lxcpath: &str) -> Self {
        let mut monitor = Command::new("lxc-monitor");
        let monitor = monitor.args(["-P", lxcpath, "-n", "m1"]);
        let mut child = monitor.stdout(Stdio::piped()).spawn().unwrap();
        let (sender, lines) = mpsc::channel();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        std::thread::spawn(move || output.map_while(Result::ok).all(|l| sender.send(l).is_ok()));
        eventually("lxc-monitor is connected", || {
            let table = fs::read_to_string("/proc/net/unix").unwrap();
            let is_ours = |line: &&str| line.contains("@lxc/") && line.ends_with(lxcpath);
            table.lines().filter(is_ours).count() >= 2
        });
        Self(child, lines)
    }

    /// Compares the events of a whole run of `m1` with its output.
    fn compare(&self, m1: &Container, events: &mut Events) {
        start(m1);
        m1.freeze(LONG).unwrap().done().unwrap();
        m1.unfreeze(LONG).unwrap().done().unwrap();
        // Events are read while it stops.
        let ours = std::thread::scope(|scope| {
            scope.spawn(|| stop(m1));
            events.until(Stopped)
        });
        let mut theirs = Vec::new();
        while theirs.last() != Some(&changed(Stopped)) {
            theirs.push(self.1.recv_timeout(LONG).unwrap());
        }
        theirs.dedup();
        assert_eq!(ours, theirs);
        assert!(ours.contains(&changed(Frozen)) && ours.ends_with(&normal_end()));
    }
}

impl Drop for Oracle {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
#[ignore = "runs inside a node"]
fn inner_blocking_and_tokio_streams_report_every_state_change() {
    let twins: [(_, Twin); 2] = [
        (store("blocking"), Events::Blocking),
        (store("tokio"), Events::tokio),
    ];
    // Not in parallel: until it executes its program, a child of one suite holds the FIFO and the sockets of a stream
    // that the other has dropped. The next stream would join those, and rightly report their end.
    for (store, wrap) in &twins {
        suite(store, *wrap);
    }
    let before = descriptors();
    drop(StateEvents::open(&twins[0].0).unwrap());
    assert!(descriptors().is_subset(&before));
}

fn suite(store: &LxcPath, wrap: Twin) {
    // The lxcpath is below a mount point, and does not exist at first.
    let mount_point = store.as_path().with_extension("mounted");
    let lxcpath = mount_point.join("lxc");
    let path = lxcpath.to_str().unwrap();
    let mut events = wrap(StateEvents::open_path(path).unwrap());
    assert_eq!(events.states(), []);
    fs::create_dir(store.as_path().join("lxc")).unwrap();
    bind_mount(store.as_path(), &mount_point);
    let mounted = LxcPath::new(path).unwrap();
    let m1 = create(&mounted, "m1");
    // lxc-monitor gets its messages through the stream.
    Oracle::start(path).compare(&m1, &mut events);

    // It neither blocks nor notices an unmount.
    umount(&mount_point).unwrap();
    bind_mount(store.as_path(), &mount_point);

    // A monitor that hangs delays neither its earlier events nor a new stream.
    start(&m1);
    let monitor = monitor_of(&m1);
    kill(monitor, Signal::SIGSTOP).unwrap();
    assert_eq!(events.until(Running), [Starting, Running].map(changed));
    let mut second = wrap(StateEvents::open(&mounted).unwrap());
    assert_eq!(second.states(), [("m1", Running)]);
    assert_eq!(events.next(Duration::ZERO), None);

    // A monitor that is killed reports nothing.
    kill(monitor, Signal::SIGKILL).unwrap();
    assert_eq!(events.until(Stopped), [changed(Stopped)]);
    assert_eq!(second.until(Stopped), [changed(Stopped)]);
    assert!(m1.wait_gone(LONG).unwrap());
    drop(second);

    // A start under a new spelling is found, and its end is reported in full.
    let link = store.as_path().join("link");
    symlink(path, &link).unwrap();
    oracle("lxc-start", &["-n", "m1", "-P", link.to_str().unwrap()]);
    assert!(!events.until(Running).contains(&changed(Stopped)));
    let linked = wrap(StateEvents::open(&LxcPath::new(&link).unwrap()).unwrap());
    assert_eq!(linked.states(), [("m1", Running)]);
    stop(&m1);
    assert_eq!(events.until(Stopped), normal_end());
    assert_eq!(events.next(Duration::ZERO), None);
    drop((events, linked));

    with_the_daemon(&m1, wrap);
    umount(&mount_point).unwrap();
}

/// The stream gets its messages from `lxc-monitord`, which is then killed.
fn with_the_daemon(m1: &Container, wrap: Twin) {
    let path = m1.lxcpath().as_path().to_str().unwrap();
    let oracle = Oracle::start(path);
    let mut events = wrap(StateEvents::open(m1.lxcpath()).unwrap());
    assert_eq!(events.states(), [("m1", Stopped)]);
    oracle.compare(m1, &mut events);

    let is_daemon = |line: &str| line.contains("lxc-monitord") && line.contains(path);
    let (daemon, _) = processes().find(|(_, line)| is_daemon(line)).unwrap();
    kill(daemon, Signal::SIGKILL).unwrap();
    let event = events.next(LONG);
    let resynced =
        matches!(&event, Some(StateEvent::Resynced { changed, .. }) if changed.is_empty());
    assert!(resynced, "{event:?}");
    start(m1);
    assert_eq!(events.until(Running), [Starting, Running].map(changed));
    stop(m1);
    assert_eq!(events.until(Stopped), normal_end());
}
