//! The thread that reads the monitors' messages and scans their sockets.
//!
//! It never waits for a monitor: each state query has a thread of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::EventFd;

use super::event::{CALL, StateEvent};
use super::model::Model;
use super::queue::{Item, Queue, eventfd};
use super::source::Source;
use crate::client;
use crate::error::Error;
use crate::monitors::{Monitor, Sockets, TABLE};
use crate::path::ContainerName;
use crate::state::State;
use crate::sys::Library;

/// The time between scans, and while the result of the last one is uncertain.
const SCAN: Duration = Duration::from_secs(1);
const RESCAN: Duration = Duration::from_millis(200);
/// How long to wait at first for a daemon that is just ending.
const JOIN: Duration = Duration::from_secs(5);
/// Containers under further spellings are queried at each scan instead.
const MAX_SOURCES: usize = 16;

/// Ends the thread when it is dropped.
pub(super) struct Running {
    signal: Arc<Signal>,
    thread: Option<JoinHandle<()>>,
}

struct Signal {
    wake: EventFd,
    stop: AtomicBool,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.signal.stop.store(true, Ordering::SeqCst);
        let _ = self.signal.wake.write(1);
        if let Some(thread) = self.thread.take() {
            // If it has panicked, it has ended as well.
            let _ = thread.join();
        }
    }
}

/// A source of messages, and which of its containers are ours.
struct Channel {
    source: Source,
    /// `None` for all. A spelling that was found by a scan may be another lxcpath that only shares
    /// some containers with ours.
    names: Option<BTreeSet<String>>,
}

struct Answer {
    name: String,
    number: u64,
    state: Option<State>,
}

pub(super) struct Tracker {
    lxcpath: PathBuf,
    library: Library,
    queue: Arc<Queue>,
    signal: Arc<Signal>,
    channels: Vec<Channel>,
    model: Model,
    /// The monitors of the last scan, and whether each is ours. Each is compared with the lxcpath
    /// only once, because a path lookup keeps the file system busy while it lasts.
    monitors: BTreeMap<Monitor, bool>,
    lxcpath_exists: bool,
    answers: (Sender<Answer>, Receiver<Answer>),
    /// Messages may have been lost: all monitors must be queried.
    stale: bool,
    /// What queries and scans find is reported together, when the model has settled.
    resyncing: bool,
    failing: bool,
}

impl Tracker {
    /// Joins the sources of `lxcpath` and of its other `spellings`, and starts the thread. Its first
    /// result is an [`Item::States`] or an [`Item::Failed`].
    pub(super) fn start(
        lxcpath: PathBuf,
        spellings: &[PathBuf],
        defined: &[ContainerName],
        library: Library,
        queue: Arc<Queue>,
    ) -> io::Result<Running> {
        let signal = Arc::new(Signal {
            wake: eventfd()?,
            stop: AtomicBool::new(false),
        });
        let mut source = Source::new(&lxcpath);
        source.join(JOIN)?;
        let names = None;
        let mut tracker = Self {
            lxcpath,
            library,
            queue,
            signal: signal.clone(),
            channels: vec![Channel { source, names }],
            model: Model::default(),
            monitors: BTreeMap::new(),
            lxcpath_exists: true,
            answers: mpsc::channel(),
            stale: true,
            resyncing: true,
            failing: false,
        };
        for spelling in spellings {
            tracker.channel(spelling, None);
        }
        for name in defined {
            tracker.model.define(name.as_str());
        }
        let thread = std::thread::Builder::new()
            .name("lxc-rs events".to_owned())
            .spawn(move || tracker.run())?;
        let thread = Some(thread);
        Ok(Running { signal, thread })
    }

    fn run(mut self) {
        let mut last_scan = None;
        while !self.signal.stop.load(Ordering::SeqCst) {
            // Messages that were sent before an answer must be applied before it.
            let answers: Vec<_> = self.answers.1.try_iter().collect();
            let source_ended = !self.read_messages();
            for answer in answers {
                let event = self.model.answer(&answer.name, answer.number, answer.state);
                self.report_found(event);
            }
            if source_ended || self.until_scan(last_scan).is_zero() {
                self.scan();
                last_scan = Some(Instant::now());
            }
            if self.resyncing && !self.stale && self.model.is_settled(Instant::now()) {
                self.resyncing = false;
                self.report(Item::States(self.model.states()));
            }
            self.sleep(self.until_scan(last_scan));
        }
    }

    fn until_scan(&self, last_scan: Option<Instant>) -> Duration {
        let settled = self.model.is_settled(Instant::now());
        let pause = if settled { SCAN } else { RESCAN };
        last_scan.map_or(Duration::ZERO, |last| pause.saturating_sub(last.elapsed()))
    }

    fn sleep(&self, time: Duration) {
        let sources = self.channels.iter().flat_map(|one| one.source.fds());
        let fds = sources.chain([self.signal.wake.as_fd()]);
        let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let timeout = PollTimeout::try_from(time + Duration::from_millis(1));
        match poll(&mut fds, timeout.unwrap_or(PollTimeout::MAX)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => std::thread::sleep(RESCAN),
        }
        // Fails if nothing woke it.
        let _ = self.signal.wake.read();
    }

    /// Applies all pending messages; false if a source has ended.
    fn read_messages(&mut self) -> bool {
        let mut intact = true;
        for index in 0..self.channels.len() {
            let source = &mut self.channels[index].source;
            let was_joined = source.is_joined();
            let records = source.read();
            intact &= source.is_joined() == was_joined;
            for record in records {
                let (channel, name) = (&mut self.channels[index], record.container());
                if let Some(names) = &mut channel.names {
                    if record.is_start() {
                        names.remove(name);
                        let monitor = Monitor::new(channel.source.spelling(), name);
                        names.extend(monitor.is_in(&self.lxcpath).then_some(monitor.name));
                    }
                    if !names.contains(name) {
                        continue;
                    }
                }
                for event in self.model.record(index, record) {
                    self.report(Item::Event(event));
                }
            }
        }
        intact
    }

    fn scan(&mut self) {
        for Channel { source, .. } in &mut self.channels {
            if !source.is_joined() && source.join(Duration::ZERO).is_ok() {
                (self.stale, self.resyncing) = (true, true);
            }
        }
        let ours = match self.find_monitors() {
            Ok(ours) => ours,
            Err(error) => {
                if !std::mem::replace(&mut self.failing, true) {
                    let error = Error::io(CALL, format!("cannot read {TABLE}"), error);
                    self.report(Item::Failed(error.at(&self.lxcpath)));
                }
                return;
            }
        };
        self.failing = false;
        let (now, stale) = (Instant::now(), std::mem::take(&mut self.stale));
        let found = self.model.scan(|name| ours.contains_key(name), now);
        self.report_found(found);
        for (name, monitor) in ours {
            let heard = self.channel(monitor.spelling.as_ref(), Some(&name));
            if let Some(number) = self.model.query(&name, stale || !heard, now) {
                self.query(monitor, number);
            }
        }
    }

    /// The monitors of our containers, by name.
    fn find_monitors(&mut self) -> io::Result<BTreeMap<String, Monitor>> {
        let guesses = self.channels.iter().flat_map(|channel| {
            let names = self.model.names();
            names.map(|name| Monitor::new(channel.source.spelling(), name))
        });
        let found = Sockets::read()?.monitors(self.monitors.keys().cloned().chain(guesses));
        let mut previous = std::mem::take(&mut self.monitors);
        if !self.lxcpath_exists && self.lxcpath.exists() {
            // It may have appeared as a link to containers that already run.
            previous.retain(|_, ours| *ours);
            self.lxcpath_exists = true;
        }
        for monitor in found {
            let ours = previous.get(&monitor).copied().unwrap_or_else(|| {
                let ours = monitor.is_in(&self.lxcpath);
                self.lxcpath_exists = ours || self.lxcpath.exists();
                ours && ContainerName::new(monitor.name.as_str()).is_ok()
            });
            self.monitors.insert(monitor, ours);
        }
        let ours = self.monitors.iter().filter(|(_, ours)| **ours);
        let named = ours.map(|(monitor, _)| (monitor.name.clone(), monitor.clone()));
        Ok(named.collect())
    }

    /// Listens to the container `name` under `spelling`, or to all. Tells whether its messages
    /// were being received already.
    fn channel(&mut self, spelling: &Path, name: Option<&str>) -> bool {
        let mut channels = self.channels.iter_mut();
        if let Some(channel) = channels.find(|channel| channel.source.spelling() == spelling) {
            let names = channel.names.as_mut().zip(name);
            let added = names.is_some_and(|(names, name)| names.insert(name.to_owned()));
            return channel.source.is_joined() && !added;
        }
        // The FIFO of any other path would not be in its own directory below /run/lxc.
        let is_plain = spelling.is_absolute()
            && !spelling
                .components()
                .any(|part| part == Component::ParentDir);
        if is_plain && self.channels.len() < MAX_SOURCES {
            let mut source = Source::new(spelling);
            // The next scan tries again.
            let _ = source.join(Duration::ZERO);
            let names = name.map(|name| [name.to_owned()].into());
            self.channels.push(Channel { source, names });
        }
        false
    }

    fn query(&mut self, monitor: Monitor, number: u64) {
        let name = monitor.name.clone();
        let (library, answers) = (self.library.clone(), self.answers.0.clone());
        let signal = Arc::downgrade(&self.signal);
        let ask = move || {
            let state = client::state_of(CALL, &library, &monitor).ok();
            let answer = Answer {
                name: monitor.name,
                number,
                state,
            };
            if let (Ok(()), Some(signal)) = (answers.send(answer), signal.upgrade()) {
                let _ = signal.wake.write(1);
            }
        };
        let thread = std::thread::Builder::new().name("lxc-rs query".to_owned());
        if thread.spawn(ask).is_err() {
            // The next scan tries again.
            self.model.answer(&name, number, None);
            self.stale = true;
        }
    }

    fn report_found(&self, events: impl IntoIterator<Item = StateEvent>) {
        for event in events.into_iter().filter(|_| !self.resyncing) {
            self.report(Item::Event(event));
        }
    }

    fn report(&self, item: Item) {
        self.queue.push(item, || self.model.states());
    }
}
