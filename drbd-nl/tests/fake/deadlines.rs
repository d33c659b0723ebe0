//! Every function with a timeout returns while the kernel still hangs.

use super::twins::{AnyWatcher, Style};
use super::*;
use drbd_nl::socket::{Deadline, Received};
use drbd_nl::{Result, Transport};
use std::collections::BTreeSet;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Condvar, mpsc};

const LIMIT: Duration = Duration::from_millis(100);
/// Far more than any call needs, and less than the crate's own limit for a dump.
const BOUND: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Hang {
    /// Requests, and reads that continue a dump, block in the system call.
    Blocks,
    /// Requests are accepted and never answered.
    Silent,
}

/// What a watcher has to do when the kernel begins to hang.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Backlog {
    None,
    Overrun,
    Reload,
}

#[derive(Debug, Default)]
struct Gate(Mutex<Option<Hang>>, Condvar);

impl Gate {
    fn set(&self, hang: Option<Hang>) {
        *self.0.lock().unwrap() = hang;
        self.1.notify_all();
    }

    /// Blocks as the kernel does; false if it is silent.
    fn pass(&self) -> bool {
        let blocks = |hang: &mut Option<Hang>| *hang == Some(Hang::Blocks);
        self.1
            .wait_while(self.0.lock().unwrap(), blocks)
            .unwrap()
            .is_none()
    }
}

#[derive(Debug)]
struct GatedNode(FakeNode, Arc<Gate>);

#[derive(Debug)]
struct Gated<T: ?Sized = FakeSocket> {
    gate: Arc<Gate>,
    dumping: Arc<AtomicBool>,
    socket: Box<T>,
}

impl Connector for GatedNode {
    type Transport = Gated;

    fn open(&self) -> io::Result<Gated> {
        Ok(Gated {
            gate: Arc::clone(&self.1),
            dumping: Arc::default(),
            socket: Box::new(self.0.open()?),
        })
    }
}

/// The 16 bits of a netlink header at this offset.
fn field(message: &[u8], at: usize) -> i32 {
    u16::from_ne_bytes([message[at], message[at + 1]]).into()
}

impl<T: Transport + ?Sized> Transport for Gated<T> {
    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        if !self.gate.pass() {
            return Ok(());
        }
        self.dumping
            .store(field(datagram, 6) & libc::NLM_F_DUMP != 0, SeqCst);
        self.socket.send(datagram)
    }

    fn receive(&mut self, buffer: &mut Vec<u8>, deadline: Deadline) -> io::Result<Received> {
        if self.dumping.load(SeqCst) && !self.gate.pass() {
            std::thread::sleep(deadline.left());
            return Ok(Received::TimedOut);
        }
        let received = self.socket.receive(buffer, deadline)?;
        if matches!(received, Received::Datagram(_)) && field(buffer, 4) == libc::NLMSG_DONE {
            self.dumping.store(false, SeqCst);
        }
        Ok(received)
    }

    fn join(&mut self, group: u32) -> io::Result<()> {
        self.socket.join(group)
    }

    fn port(&self) -> u32 {
        self.socket.port()
    }

    fn share(&self) -> Option<Box<dyn Transport + Send>> {
        Some(Box::new(Gated {
            gate: Arc::clone(&self.gate),
            dumping: Arc::clone(&self.dumping),
            socket: self.socket.share()?,
        }))
    }
}

impl AsFd for Gated {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// A disconnected Primary whose kernel is about to hang.
struct Case {
    pair: Pair,
    drbd: Drbd<GatedNode>,
    gate: Arc<Gate>,
    hang: Hang,
    backlog: Backlog,
}

impl Case {
    fn new(hang: Hang, backlog: Backlog) -> Self {
        let (pair, gate) = (Pair::in_sync(Dialect::V9), Arc::<Gate>::default());
        pair.cluster.cut("node1", "node2");
        let node = GatedNode(pair.cluster.node("node1"), Arc::clone(&gate));
        let drbd = Drbd::with_connector(node).unwrap();
        Self {
            pair,
            drbd,
            gate,
            hang,
            backlog,
        }
    }

    fn hung(&self) -> &Drbd<GatedNode> {
        self.gate.set(Some(self.hang));
        &self.drbd
    }

    fn watcher(&self) -> Watcher<Gated> {
        let (watcher, cluster) = (self.drbd.watch().unwrap(), &self.pair.cluster);
        match self.backlog {
            Backlog::None => {}
            Backlog::Overrun => {
                cluster.overrun("node1", 1000);
                self.pair.done(0, Operation::Secondary { resource: r0() });
            }
            Backlog::Reload => {
                cluster.unload_module("node1");
                cluster.load_module("node1");
            }
        }
        self.hung();
        watcher
    }

    /// Runs an async change that the kernel never answers.
    fn unanswered<T>(&self, change: impl AsyncFnOnce(drbd_nl::AsyncDrbd) -> T) -> T {
        self.pair.cluster.ignore_next("node1");
        block_on(change(self.pair.cluster.drbd("node1").unwrap().into()))
    }

    fn stream_times_out(
        &self,
        wait: impl AsyncFnOnce(drbd_nl::Updates<Gated>) -> Result<()>,
    ) -> bool {
        timed_out(block_on(async {
            wait(self.watcher().into_stream()?).await
        }))
    }

    /// Reads updates until there are no more.
    fn updates(&self, style: Style) -> bool {
        let mut watcher = AnyWatcher::new(style, self.watcher());
        loop {
            match watcher.next(LIMIT) {
                Ok(Some(_)) => {}
                Ok(None) => return true,
                error => return timed_out(error),
            }
        }
    }

    fn wait_for(&self, style: Style) -> bool {
        timed_out(AnyWatcher::new(style, self.watcher()).wait_for(LIMIT, |_| false))
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(future)
}

fn timed_out<T>(result: Result<T>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::Timeout)
}

/// On a busy machine the time may be over before the request is sent.
fn unknown(result: Result<Outcome>) -> bool {
    matches!(result, Ok(Outcome::Unknown)) || timed_out(result)
}

/// The file and name of a function, and a call that tells whether it gave up.
type Row = (&'static str, fn(&Case) -> bool);

const REQUESTS: &[Row] = &[
    ("client.rs snapshot", |c| {
        timed_out(c.hung().snapshot(LIMIT))
    }),
    ("client.rs ensure", |c| {
        c.hung().ensure(&connect(0), LIMIT).is_err()
    }),
    ("asynchronous.rs run", |c| {
        unknown(c.unanswered(async |it| it.run(&Operation::Down { resource: r0() }, LIMIT).await))
    }),
    ("asynchronous.rs ensure", |c| {
        c.unanswered(async |it| it.ensure(&Operation::Down { resource: r0() }, LIMIT).await)
            .is_err()
    }),
    ("asynchronous.rs primary", |c| {
        unknown(c.unanswered(async |it| it.primary(&r0(), LIMIT).await))
    }),
    ("asynchronous.rs secondary", |c| {
        unknown(c.unanswered(async |it| it.secondary(&r0(), LIMIT).await))
    }),
    ("asynchronous.rs down", |c| {
        unknown(c.unanswered(async |it| it.down(&r0(), LIMIT).await))
    }),
    ("asynchronous.rs change", |c| {
        unknown(c.unanswered(async |it| {
            it.change(&r0(), LIMIT, |drbd, left| drbd.down(&r0(), left))
                .await?
        }))
    }),
    ("client.rs run", |c| {
        unknown(c.hung().run(&connect(0), LIMIT))
    }),
    ("client.rs run_reported", |c| {
        let report = c
            .hung()
            .run_reported(&Operation::Outdate { minor: Minor(0) }, LIMIT);
        unknown(report.map(|report| report.outcome))
    }),
    ("client.rs timeout_type", |c| {
        let peer_device = PeerDeviceRef::only(r0(), VolumeNumber(0));
        timed_out(c.hung().timeout_type(&peer_device, LIMIT))
    }),
    ("client.rs primary", |c| {
        unknown(c.hung().primary(&r0(), LIMIT))
    }),
    ("client.rs secondary", |c| {
        unknown(c.hung().secondary(&r0(), LIMIT))
    }),
    ("client.rs down", |c| unknown(c.hung().down(&r0(), LIMIT))),
    ("recover.rs discard_local_data", |c| {
        let plan = c.drbd.snapshot(TIMEOUT).unwrap().resources[0].discard_plan(&connection(0));
        timed_out(
            c.hung()
                .discard_local_data(&plan.unwrap(), None, NetOptions::new(), LIMIT),
        )
    }),
    ("events.rs next_event", |c| {
        let mut events = c.drbd.events().unwrap();
        c.hung();
        (0..2).all(|_| events.next_event(LIMIT).unwrap().is_none())
    }),
];

/// These run with each [`Backlog`].
const WAITS: &[Row] = &[
    ("watch.rs next_update", |c| c.updates(Style::Blocking)),
    // Its caller sets the timeout, which expires only if polling returns.
    ("stream.rs recv", |c| c.updates(Style::Async)),
    ("wait.rs wait_for", |c| c.wait_for(Style::Blocking)),
    ("stream.rs wait_for", |c| c.wait_for(Style::Async)),
    ("stream.rs wait_connect", |c| {
        c.stream_times_out(async |mut it| it.wait_connect(&r0(), LIMIT).await)
    }),
    ("stream.rs wait_sync", |c| {
        c.stream_times_out(async |mut it| it.wait_sync(&r0(), LIMIT).await)
    }),
    ("stream.rs wait_disconnect", |c| {
        c.pair.cluster.heal("node1", "node2");
        c.stream_times_out(async |mut it| it.wait_disconnect(&r0(), LIMIT).await)
    }),
    ("wait.rs wait_connect", |c| {
        timed_out(c.watcher().wait_connect(&r0(), LIMIT))
    }),
    ("wait.rs wait_sync", |c| {
        timed_out(c.watcher().wait_sync(&r0(), LIMIT))
    }),
    ("wait.rs wait_disconnect", |c| {
        c.pair.cluster.heal("node1", "node2");
        timed_out(c.watcher().wait_disconnect(&r0(), LIMIT))
    }),
];

#[test]
fn every_timeout_is_kept_while_the_kernel_hangs() {
    let requests = REQUESTS.iter().map(|row| (row, Backlog::None));
    let backlogs = [Backlog::None, Backlog::Overrun, Backlog::Reload];
    let waits = WAITS
        .iter()
        .flat_map(|row| backlogs.map(|backlog| (row, backlog)));
    let (sender, results) = mpsc::channel();
    let (mut running, mut gates) = (BTreeSet::new(), Vec::new());
    for (&(name, call), backlog) in requests.chain(waits) {
        for hang in [Hang::Blocks, Hang::Silent] {
            let (case, sender) = (Case::new(hang, backlog), sender.clone());
            let name = format!("{name}, {hang:?}, backlog {backlog:?}");
            running.insert(name.clone());
            gates.push(Arc::clone(&case.gate));
            std::thread::spawn(move || sender.send((name, call(&case))));
        }
    }
    drop(sender);
    while let Ok((name, gave_up)) = results.recv_timeout(BOUND) {
        assert!(gave_up, "{name} had another result");
        running.remove(&name);
    }
    gates.iter().for_each(|gate| gate.set(None));
    assert!(running.is_empty(), "did not return: {running:#?}");
}

#[test]
fn queries_to_a_hung_kernel_do_not_pile_up() {
    let case = Case::new(Hang::Blocks, Backlog::None);
    for _ in 0..30 {
        assert!(timed_out(case.hung().snapshot(LIMIT / 10)));
    }
    // The case, its node, and the socket of each blocked query.
    assert!(Arc::strong_count(&case.gate) <= 2 + 2 * 2);
    case.gate.set(None);
    case.drbd.snapshot(TIMEOUT).unwrap();
}

#[test]
fn a_watcher_resyncs_after_a_hung_kernel_resumes() {
    for style in [Style::Blocking, Style::Async] {
        let case = Case::new(Hang::Blocks, Backlog::Overrun);
        let mut watcher = AnyWatcher::new(style, case.watcher());
        assert!(timed_out(watcher.wait_for(LIMIT, |_| true)));
        case.gate.set(None);
        let update = watcher.next(TIMEOUT).unwrap();
        assert!(matches!(update, Some(Update::Resynced(_))), "{update:?}");
        let demoted = |state: &State| state.resources[0].role == Role::Secondary;
        watcher.wait_for(TIMEOUT, demoted).unwrap();
    }
}

/// Adds the public functions that are async or take a `Duration`.
fn with_timeouts(directory: &Path, found: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let file = path.file_name().unwrap().to_str().unwrap();
        match file {
            // The simulated kernel, and internals.
            "testing" | "socket.rs" => {}
            _ if path.is_dir() => with_timeouts(&path, found),
            _ => {
                let text = std::fs::read_to_string(&path).unwrap();
                for marker in ["pub fn ", "pub async fn "] {
                    for function in text.split(marker).skip(1) {
                        let signature = function.split('{').next().unwrap();
                        if marker.contains("async") || signature.contains(": Duration") {
                            let name = signature.split(['(', '<']).next().unwrap();
                            found.insert(format!("{file} {name}"));
                        }
                    }
                }
            }
        }
    }
}

#[test]
fn every_function_with_a_timeout_is_covered_by_the_timeout_test() {
    let mut found = BTreeSet::new();
    with_timeouts(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src"),
        &mut found,
    );
    // Their durations are no timeouts.
    found.remove("decide.rs since");
    found.remove("watch.rs set_patience");
    // The first three have no timeout. The last keeps it with the code of `run`; a simulated node's queries cannot hang.
    for name in ["open", "start", "watch", "snapshot"] {
        found.remove(&format!("asynchronous.rs {name}"));
    }
    let listed = REQUESTS.iter().chain(WAITS).map(|row| row.0.to_owned());
    assert_eq!(found, listed.collect());
}
