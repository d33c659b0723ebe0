//! Watches the running containers. Reports the exit of any at once, with one thread for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ha_failover::Resource;
use ha_node::node::probe::Interface;
use ha_node::node::silence;
use lxc_rs::{Container, LxcPath};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use tracing::{debug, warn};

use crate::error::{Error, Result};
use crate::host::{Input, Name};
use crate::runtime::{Notify, locked, now, spawn};

/// liblxc shows a container as stopped only after its monitor has cleaned up, so each exit is
/// reported a second time.
const CLEANUP: Duration = Duration::from_secs(1);

pub(super) struct Exits {
    epoll: Epoll,
    /// By store and container.
    watched: Mutex<BTreeMap<(Name, String), Watched>>,
}

struct Watched {
    /// The pidfd of its init process.
    init: OwnedFd,
    interfaces: Vec<Interface>,
}

impl Exits {
    pub(super) fn start(notify: Notify) -> Result<Arc<Self>> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)
            .map_err(|e| Error::io("epoll", e.into()))?;
        let exits = Arc::new(Exits {
            epoll,
            watched: Mutex::default(),
        });
        let own = Arc::clone(&exits);
        spawn("ha-exits", move || {
            let mut reports = BTreeSet::new();
            loop {
                let next = reports.first().map(|(at, _)| *at);
                for container in own.wait(next.map(|at: Duration| at.saturating_sub(now()))) {
                    let times = [CLEANUP / 10, CLEANUP].map(|pause| now() + pause);
                    reports.extend(times.map(|at| (at, container.clone())));
                }
                for (_, (store, container)) in reports.extract_if(.., |(at, _)| *at <= now()) {
                    notify(Input::ContainerExited(store, container));
                }
            }
        })?;
        Ok(exits)
    }

    /// If the container cannot be watched, the next health check notices its exit.
    pub(super) fn watch(&self, resource: &Resource, container: &str) -> Option<()> {
        let opened = open(resource, container)?;
        let init = opened.init_pidfd().ok()??;
        silence::remember(opened.init_pid().ok()??);
        let interfaces = Interface::all_of(&opened);
        let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLONESHOT, token(&init));
        let mut watched = locked(&self.watched);
        self.epoll.add(&init, event).ok()?;
        let replaced = watched.insert(key(resource, container), Watched { init, interfaces });
        // Two jobs may have begun to watch it at once.
        if let Some(Watched { init, .. }) = replaced {
            let _ = self.epoll.delete(init);
        }
        Some(())
    }

    /// Whether the container is watched and has not been seen to exit.
    pub(super) fn is_running(&self, resource: &Resource, container: &str) -> bool {
        locked(&self.watched).contains_key(&key(resource, container))
    }

    /// The links to which the watched containers of a store are connected; `None` if none is watched.
    pub(super) fn links(&self, resource: &Resource) -> Option<BTreeSet<String>> {
        let names = resource.containers.iter().map(|it| &it.name);
        let mut running = names
            .filter(|name| self.is_running(resource, name))
            .peekable();
        running.peek()?;
        let interfaces = running.flat_map(|name| self.interfaces(resource, name));
        let interfaces = interfaces.filter(Interface::leads_to_host);
        Some(interfaces.map(|it| it.link().to_owned()).collect())
    }

    /// The interfaces of a watched container that have left their bridge.
    pub(super) fn loose(&self, resource: &Resource, container: &str) -> Vec<Interface> {
        let mut all = self.interfaces(resource, container);
        all.retain(Interface::is_loose);
        all
    }

    /// Puts those back.
    pub(super) fn reattach(&self, resource: &Resource, container: &str) -> Option<()> {
        for interface in self.loose(resource, container) {
            let (store, link) = (&resource.name, interface.link());
            match interface.reattach(&open(resource, container)?) {
                Ok(()) => {
                    warn!(resource = %store, "container {container} had left the bridge {link}, and is attached again")
                }
                // `failover status` reports it, and the next probe tries again.
                Err(e) => {
                    debug!(resource = %store, "container {container} stays off {link}: {}", e.chain())
                }
            }
        }
        Some(())
    }

    fn interfaces(&self, resource: &Resource, container: &str) -> Vec<Interface> {
        let watched = locked(&self.watched);
        let found = watched.get(&key(resource, container));
        found.map_or_else(Vec::new, |it| it.interfaces.clone())
    }

    /// Returns the stores and names of the containers that have exited.
    fn wait(&self, timeout: Option<Duration>) -> Vec<(Name, String)> {
        // The timeout is rounded up to whole milliseconds.
        let timeout = timeout.and_then(|it| u16::try_from(it.as_millis() + 1).ok());
        let mut events = [EpollEvent::empty(); 256];
        let count = self
            .epoll
            .wait(&mut events, EpollTimeout::from(timeout))
            .unwrap_or_default();
        let mut exited_containers = Vec::new();
        locked(&self.watched).retain(|container, Watched { init, .. }| {
            let exited = events[..count]
                .iter()
                .any(|event| event.data() == token(init));
            if exited {
                // The monitor shares the open file, so closing it would not end the watch.
                let _ = self.epoll.delete(&*init);
                exited_containers.push(container.clone());
            }
            !exited
        });
        exited_containers
    }
}

fn open(resource: &Resource, container: &str) -> Option<Container> {
    Container::open(&LxcPath::spelled(&resource.lxcpath).ok()?, container).ok()
}

fn key(resource: &Resource, container: &str) -> (Name, String) {
    (resource.name.as_str().into(), container.to_owned())
}

fn token(fd: &OwnedFd) -> u64 {
    fd.as_raw_fd().unsigned_abs().into()
}
