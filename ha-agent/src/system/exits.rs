//! Reports the exit of any container at once, with one thread for all of them.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ha_failover::Resource;
use lxc_rs::{Container, LxcPath};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use crate::error::{Error, Result};
use crate::host::{Input, Name};
use crate::runtime::{Notify, locked, spawn};

/// liblxc shows a container as stopped only after its monitor has cleaned up, so each exit is
/// reported a second time.
const CLEANUP: Duration = Duration::from_secs(1);

pub(super) struct Exits {
    epoll: Epoll,
    /// The pidfd of each init process, by store and container.
    watched: Mutex<BTreeMap<(Name, String), OwnedFd>>,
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
            loop {
                let stores = own.wait();
                for pause in [CLEANUP / 10, CLEANUP] {
                    std::thread::sleep(pause);
                    stores
                        .iter()
                        .for_each(|store| notify(Input::ContainerExited(store.clone())));
                }
            }
        })?;
        Ok(exits)
    }

    /// If the container cannot be watched, the next health check notices its exit.
    pub(super) fn watch(&self, resource: &Resource, container: &str) -> Option<()> {
        if !self.is_running(resource, container) {
            let lxcpath = LxcPath::spelled(&resource.lxcpath).ok()?;
            let init = Container::open(&lxcpath, container)
                .ok()?
                .init_pidfd()
                .ok()??;
            let event =
                EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLONESHOT, token(&init));
            let mut watched = locked(&self.watched);
            self.epoll.add(&init, event).ok()?;
            watched.insert(key(resource, container), init);
        }
        Some(())
    }

    /// Whether the container is watched and has not been seen to exit.
    pub(super) fn is_running(&self, resource: &Resource, container: &str) -> bool {
        locked(&self.watched).contains_key(&key(resource, container))
    }

    fn wait(&self) -> Vec<Name> {
        let mut events = [EpollEvent::empty(); 256];
        let count = self
            .epoll
            .wait(&mut events, EpollTimeout::NONE)
            .unwrap_or_default();
        let mut stores = Vec::new();
        locked(&self.watched).retain(|(store, _), init| {
            let exited = events[..count]
                .iter()
                .any(|event| event.data() == token(init));
            if exited {
                // The monitor shares the open file, so closing it would not end the watch.
                let _ = self.epoll.delete(&*init);
                stores.push(store.clone());
            }
            !exited
        });
        stores
    }
}

fn key(resource: &Resource, container: &str) -> (Name, String) {
    (resource.name.as_str().into(), container.to_owned())
}

fn token(fd: &OwnedFd) -> u64 {
    fd.as_raw_fd().unsigned_abs().into()
}
