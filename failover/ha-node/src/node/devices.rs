//! Resolves a resource's block device and replication endpoints.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::{Node, conf, drbd, host_snapshot, step};

impl Node {
    /// The device of the store: from the kernel while the resource runs, else from drbd.conf.
    pub(super) fn device(&self) -> PathBuf {
        let seen = self.state_of_drbd().ok();
        self.device_in(seen.as_deref())
    }

    /// [`Node::device`] for those who ask often whether it is mounted. A volume keeps its minor, so
    /// a recent reading that has one will do.
    pub(super) fn recent_device(&self) -> PathBuf {
        let since = Instant::now().checked_sub(Duration::from_secs(1));
        let recent = self.state_since(since).ok();
        let seen = recent
            .as_ref()
            .and_then(|state| state.resource(&self.resource.name));
        if recent.is_none()
            || seen.is_some_and(|r| self.seen(r).device(self.resource.volume).is_some())
        {
            self.device_in(recent.as_deref())
        } else {
            self.device()
        }
    }

    pub(super) fn device_by(&self, look: &host_snapshot::HostSnapshot) -> PathBuf {
        self.device_in(look.drbd.as_deref())
    }

    fn device_in(&self, state: Option<&drbd_nl::State>) -> PathBuf {
        let seen = state.and_then(|s| s.resource(&self.resource.name));
        let seen = seen.map(|r| drbd::facts(r, &self.conf.others));
        let running = seen.and_then(|drbd| drbd.device(self.resource.volume));
        match self.conf.facts.volumes.get(&self.resource.volume) {
            Some(volume) => conf::device_node(volume, running),
            None => running.unwrap_or_default(),
        }
    }

    /// The endpoints of the connections to the other nodes: from drbd.conf, or from the kernel if
    /// that has none.
    pub(super) fn paths(&self) -> Vec<conf::Ends> {
        if !self.conf.paths.is_empty() {
            return self.conf.paths.clone();
        }
        let Ok(state) = self.with_drbd(|drbd| drbd.snapshot(step::MIN_TIMEOUT)) else {
            return Vec::new();
        };
        let connections = state.resource(&self.resource.name).into_iter();
        let others = &self.conf.others;
        connections
            .flat_map(|r| &r.connections)
            .flat_map(|c| {
                let known = others.iter().find(|o| others.len() == 1 || o.is_at(c));
                let node = known.map(|o| o.name.clone()).unwrap_or_default();
                c.paths.iter().filter_map(move |path| {
                    Some(conf::Ends {
                        node: node.clone(),
                        ours: path.addresses.local.socket_addr()?,
                        theirs: path.addresses.remote.socket_addr()?,
                    })
                })
            })
            .collect()
    }
}
