//! DRBD's events, read once for all resources: each wakes only the task that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::thread;

use drbd_nl::{Connection, DiskState, Drbd, HelperEvent, Update, Watcher};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::Result;
use crate::runtime::{TICK, locked, spawn};
use crate::waker::Waker;

#[derive(Default)]
pub(super) struct Events(Mutex<State>);

#[derive(Default)]
struct State {
    watcher: Option<Watcher>,
    /// The watcher's socket, to wait for it without the lock.
    socket: Option<Arc<OwnedFd>>,
    followed: BTreeMap<String, Followed>,
}

struct Followed {
    waker: Waker,
    connected: BTreeSet<String>,
    losses: u64,
    /// The connected nodes with a disk, and how often one was added.
    copies: BTreeSet<String>,
    meetings: u64,
    /// How many handlers run for the end of a resync to this node.
    ending: usize,
}

#[derive(Clone, Copy, Default)]
pub(super) struct EventCounts {
    /// How many connections were made with nodes that have a disk.
    pub(super) meetings: u64,
    /// DRBD waits for its handler `after-resync-target`. It reports the end of the resync only
    /// after that.
    pub(super) held_back: bool,
}

impl Followed {
    fn observe(&mut self, watcher: Option<&Watcher>, resource: &str) {
        let (connected, copies) = (
            connected(watcher, resource, |_| true),
            connected(watcher, resource, has_disk),
        );
        self.losses += u64::from(!self.connected.is_subset(&connected));
        self.meetings += u64::from(!copies.is_subset(&self.copies));
        (self.connected, self.copies) = (connected, copies);
    }
}

impl Events {
    /// Starts the thread that waits for them.
    pub(super) fn start() -> Result<Arc<Self>> {
        let events = Arc::<Self>::default();
        let waits = Arc::clone(&events);
        let work = move || {
            loop {
                waits.wait();
            }
        };
        spawn("ha-events", work)?;
        Ok(events)
    }

    fn wait(&self) {
        let socket = {
            let mut state = locked(&self.0);
            state.read();
            state.socket.clone()
        };
        // A task may replace the watcher meanwhile.
        let limit = PollTimeout::try_from(8 * TICK).unwrap_or(PollTimeout::MAX);
        let waited = socket.is_some_and(|socket| {
            poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], limit).is_ok()
        });
        if !waited {
            thread::sleep(TICK);
        }
    }

    /// Wakes the task whenever `resource` changes.
    pub(super) fn follow(&self, resource: &str, waker: Waker) {
        let mut state = locked(&self.0);
        let followed = Followed {
            waker,
            connected: connected(state.watcher.as_ref(), resource, |_| true),
            copies: connected(state.watcher.as_ref(), resource, has_disk),
            losses: 1,
            meetings: 0,
            ending: 0,
        };
        state.followed.insert(resource.to_owned(), followed);
    }

    /// How many connections of a resource were lost, by all that was announced so far. A loss
    /// counts also when it is over before anybody looks, and so do events that were missed.
    pub(super) fn losses(&self, resource: &str) -> u64 {
        let mut state = locked(&self.0);
        state.read();
        state.followed.get(resource).map_or(0, |of| of.losses)
    }

    /// What a look at DRBD does not show of a resource, by all that was announced so far.
    pub(super) fn counts(&self, resource: &str) -> EventCounts {
        let mut state = locked(&self.0);
        state.read();
        let counts = |of: &Followed| EventCounts {
            meetings: of.meetings,
            held_back: of.ending > 0,
        };
        state.followed.get(resource).map(counts).unwrap_or_default()
    }
}

impl State {
    fn read(&mut self) {
        if self.watcher.is_none() {
            self.watch(Drbd::open().and_then(|drbd| drbd.watch()).ok());
        }
        while let Some(watcher) = &mut self.watcher {
            match watcher.try_update() {
                Ok(None) => return,
                Ok(Some(Update::Changed(changes))) => {
                    for change in changes {
                        self.changed(&change.object.resource().to_string());
                    }
                }
                Ok(Some(Update::Helper(helper))) => self.handles(&helper),
                Ok(Some(Update::SplitBrain(_))) => {}
                Ok(Some(_)) => self.missed(),
                Err(_) => self.watch(None),
            }
        }
    }

    fn watch(&mut self, watcher: Option<Watcher>) {
        let socket = watcher.as_ref().map(|w| w.as_fd().try_clone_to_owned());
        self.socket = socket.and_then(Result::ok).map(Arc::new);
        self.watcher = watcher;
        self.missed();
    }

    fn changed(&mut self, resource: &str) {
        if let Some(followed) = self.followed.get_mut(resource) {
            followed.observe(self.watcher.as_ref(), resource);
            followed.waker.wake();
        }
    }

    fn handles(&mut self, helper: &HelperEvent) {
        let resource = helper.resource.as_ref().map(ToString::to_string);
        if let Some(followed) = resource.and_then(|name| self.followed.get_mut(&name))
            && helper.name == "after-resync-target"
        {
            followed.ending = match helper.status {
                None => followed.ending + 1,
                Some(_) => followed.ending.saturating_sub(1),
            };
        }
    }

    fn missed(&mut self) {
        for (resource, followed) in &mut self.followed {
            followed.losses += 1;
            followed.ending = 0;
            followed.observe(self.watcher.as_ref(), resource);
        }
    }
}

fn has_disk(connection: &Connection) -> bool {
    let mut there = connection.peer_devices.iter();
    there.any(|p| !matches!(p.peer_disk_state, DiskState::Diskless | DiskState::DUnknown))
}

fn connected(
    watcher: Option<&Watcher>,
    resource: &str,
    which: fn(&Connection) -> bool,
) -> BTreeSet<String> {
    let seen = watcher.and_then(|watcher| watcher.state().resource(resource));
    let connections = seen.iter().flat_map(|r| &r.connections);
    let connected = connections.filter(|c| c.is_connected() && which(c));
    connected.map(ToString::to_string).collect()
}
