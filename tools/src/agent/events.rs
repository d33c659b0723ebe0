//! DRBD's events, read once for all resources: each wakes only the task that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::thread;

use drbd_nl::{Drbd, Update, Watcher};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::desk::{Bell, TICK, locked};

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
    bell: Bell,
    connected: BTreeSet<String>,
    losses: u64,
}

impl Events {
    /// Starts the thread that waits for them.
    pub(super) fn start() -> Result<Arc<Self>, String> {
        let events = Arc::<Self>::default();
        let waits = Arc::clone(&events);
        let work = move || {
            loop {
                waits.wait();
            }
        };
        let thread = thread::Builder::new().name("ha-events".into());
        thread.spawn(work).map_err(|e| e.to_string())?;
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

    /// Rings the bell from now on, whenever `resource` changes.
    pub(super) fn follow(&self, resource: &str, bell: Bell) {
        let mut state = locked(&self.0);
        let followed = Followed {
            bell,
            connected: connected(state.watcher.as_ref(), resource),
            losses: 1,
        };
        state.followed.insert(resource.to_owned(), followed);
    }

    /// How many connections of a resource were lost, by all that was announced so far. A loss counts also when it is over
    /// before anybody looks, and so do events that were missed.
    pub(super) fn losses(&self, resource: &str) -> u64 {
        let mut state = locked(&self.0);
        state.read();
        state.followed.get(resource).map_or(0, |of| of.losses)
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
                Ok(Some(Update::Helper(_) | Update::SplitBrain(_))) => {}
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
            let connected = connected(self.watcher.as_ref(), resource);
            followed.losses += u64::from(!followed.connected.is_subset(&connected));
            followed.connected = connected;
            followed.bell.ring();
        }
    }

    fn missed(&mut self) {
        for (resource, followed) in &mut self.followed {
            followed.losses += 1;
            followed.connected = connected(self.watcher.as_ref(), resource);
        }
    }
}

fn connected(watcher: Option<&Watcher>, resource: &str) -> BTreeSet<String> {
    let seen = watcher.and_then(|watcher| watcher.state().resource(resource));
    let connections = seen.iter().flat_map(|r| &r.connections);
    let connected = connections.filter(|c| c.is_connected());
    connected.map(ToString::to_string).collect()
}
