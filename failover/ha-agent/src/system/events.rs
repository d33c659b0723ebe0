//! DRBD's events, read once for all resources.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use drbd_nl::{Connection, DiskState, Drbd, Resource, Role, Update, Watcher};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::Result;
use crate::host::{Announced, EventCounts, Input, Name, Reading};
use crate::runtime::{Notify, locked, spawn};

/// The longest wait for events. A reading may replace the watcher meanwhile.
const MAX_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Events(Mutex<State>);

struct State {
    watcher: Option<Watcher>,
    /// The watcher's socket, to wait for it without the lock.
    socket: Option<Arc<OwnedFd>>,
    followed: BTreeMap<Name, Followed>,
    notify: Notify,
}

#[derive(Default)]
struct Followed {
    connected: BTreeSet<String>,
    losses: u64,
    /// The connected nodes with a disk, and how often one was added.
    replicas: BTreeSet<String>,
    meetings: u64,
    lapses: u64,
}

impl Followed {
    fn observe(&mut self, watcher: Option<&Watcher>, resource: &str) {
        let (connected, replicas) = (
            connected(watcher, resource, |_| true),
            connected(watcher, resource, has_disk),
        );
        self.losses += u64::from(!self.connected.is_subset(&connected));
        self.meetings += u64::from(!replicas.is_subset(&self.replicas));
        let seen = watcher.and_then(|watcher| watcher.state().resource(resource));
        self.lapses += u64::from(seen.is_some_and(misses_writes));
        (self.connected, self.replicas) = (connected, replicas);
    }
}

impl Events {
    pub(super) fn start(notify: Notify) -> Result<Arc<Self>> {
        let events = Arc::new(Events(Mutex::new(State {
            watcher: None,
            socket: None,
            followed: BTreeMap::new(),
            notify,
        })));
        let own = Arc::clone(&events);
        spawn("ha-events", move || {
            loop {
                own.wait();
            }
        })?;
        Ok(events)
    }

    fn wait(&self) {
        let mut state = locked(&self.0);
        state.read();
        let (socket, wakeup) = (
            state.socket.clone(),
            state.watcher.as_ref().and_then(Watcher::wakeup),
        );
        drop(state);
        let limit = PollTimeout::try_from(wakeup.unwrap_or(MAX_WAIT)).unwrap_or(PollTimeout::MAX);
        let waited = socket.is_some_and(|socket| {
            poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], limit).is_ok()
        });
        if !waited {
            thread::sleep(MAX_WAIT / 4);
        }
    }

    /// Adds the counts of all events so far. Can block, because lost events cause a dump.
    pub(super) fn count(&self, reading: &mut Reading) {
        let mut state = locked(&self.0);
        state.read();
        for (name, store) in &mut reading.stores {
            let of = state.follow(name);
            store.counts = EventCounts {
                losses: of.losses + 1,
                meetings: of.meetings,
                lapses: of.lapses,
            };
        }
    }

    /// Does not block.
    pub(super) fn announced(&self, resource: &str) -> Option<Announced> {
        let state = self.0.try_lock().ok()?;
        let Some(resource) = state.watcher.as_ref()?.state().resource(resource) else {
            return Some(Announced::default());
        };
        let devices = || resource.devices.iter();
        Some(Announced {
            primary: resource.role == Role::Primary,
            quorum: devices().all(|device| device.quorum != Some(false)),
            current_peers: resource
                .connections
                .iter()
                .filter(|c| is_current(c))
                .count(),
            disks_usable: devices()
                .all(|d| matches!(d.disk_state, DiskState::UpToDate | DiskState::Consistent)),
        })
    }
}

impl State {
    fn follow(&mut self, resource: &Name) -> &mut Followed {
        self.followed.entry(resource.clone()).or_insert_with(|| {
            let mut followed = Followed::default();
            followed.observe(self.watcher.as_ref(), resource);
            followed
        })
    }

    fn read(&mut self) {
        if self.watcher.is_none() {
            self.watch(Drbd::open().and_then(|drbd| drbd.watch()).ok());
        }
        while let Some(watcher) = &mut self.watcher {
            match watcher.try_update() {
                Ok(None) => return,
                Ok(Some(Update::Changed(changes))) => {
                    for change in changes {
                        self.changed(change.object.resource().to_string().into());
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

    fn changed(&mut self, resource: Name) {
        self.followed
            .entry(resource.clone())
            .or_default()
            .observe(self.watcher.as_ref(), &resource);
        (self.notify)(Input::DrbdChanged(resource));
    }

    fn missed(&mut self) {
        for (resource, followed) in &mut self.followed {
            followed.losses += 1;
            followed.lapses += 1;
            followed.observe(self.watcher.as_ref(), resource);
        }
    }
}

fn is_current(connection: &Connection) -> bool {
    let mut disks = connection.peer_devices.iter();
    connection.is_connected() && disks.all(|p| p.peer_disk_state == DiskState::UpToDate)
}

/// Whether a local disk is behind, or is lost while DRBD can continue on a peer's.
fn misses_writes(resource: &Resource) -> bool {
    resource
        .devices
        .iter()
        .any(|device| match device.disk_state {
            DiskState::UpToDate | DiskState::Consistent => false,
            DiskState::Inconsistent | DiskState::Outdated => true,
            _ => resource.connections.iter().any(Connection::is_connected),
        })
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
