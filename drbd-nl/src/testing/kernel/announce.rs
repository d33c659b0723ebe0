//! The announcements of a node about its changes.

use super::super::encode::{About, Object};
use super::super::queue::{Item, Shared};
use super::{Cluster, Node, Peer};
use crate::model::{Action, NodeId, ObjectKey, ResourceName, State, VolumeNumber, difference};
use crate::schema::NOTIFY_CONTINUES;
use std::sync::Weak;

impl Cluster {
    /// Changes the state of a node, and announces the differences as one change.
    pub(super) fn step(&mut self, at: usize, change: impl FnOnce(&mut State)) {
        let node = &mut self.nodes[at];
        let old = node.state.clone();
        change(&mut node.state);
        node.state.sort();
        let changes = difference(&bare(&old), &bare(&node.state));
        let mut messages = Vec::new();
        for change in &changes {
            let (state, nh_type) = match change.action {
                Action::Destroy => (&old, 3),
                Action::Create => (&node.state, 1),
                _ => (&node.state, 2),
            };
            let Some(object) = find(state, &change.object) else {
                continue;
            };
            messages.push((object, nh_type));
        }
        let last = messages.len().saturating_sub(1);
        let voice = node.voice;
        let bytes: Vec<_> = messages
            .into_iter()
            .enumerate()
            .map(|(nr, (object, nh_type))| {
                let continues = if nr < last { NOTIFY_CONTINUES } else { 0 };
                if nh_type == 3 {
                    voice.destroyed(object, nh_type | continues)
                } else {
                    voice.event(object, nh_type | continues)
                }
            })
            .collect();
        for bytes in bytes {
            node.announce(bytes);
        }
    }

    /// Calls the helper program, which answers at once.
    pub(super) fn helper(
        &mut self,
        at: usize,
        name: &ResourceName,
        peer: Peer,
        volume: Option<VolumeNumber>,
        what: &str,
    ) {
        let node = &mut self.nodes[at];
        let found = node.state.by_name(name);
        let minor = volume.and_then(|volume| Some(found?.device(volume)?.minor.0));
        let about = About {
            resource: Some(name.clone()),
            volume,
            minor,
            peer,
            ..About::default()
        };
        for response in [false, true] {
            let bytes = node.voice.helper(&about, what, response);
            node.announce(bytes);
        }
    }
}

impl Node {
    /// A live event: numbered, and possibly lost or late.
    pub(super) fn announce(&mut self, bytes: Vec<u8>) {
        self.seq += 1;
        let seq = self.seq;
        let (left, told) = &mut self.lost;
        if *left > 0 {
            *left -= 1;
            if *told {
                *told = false;
                self.each(|socket| socket.push(Item::Overrun));
            }
            return;
        }
        let (count, waiting) = &mut self.reordered;
        let mut bytes = bytes;
        if let Some(place) = bytes.get_mut(8..12) {
            place.copy_from_slice(&seq.to_ne_bytes());
        }
        if *count > 0 {
            waiting.insert(0, bytes);
            if waiting.len() == *count {
                *count = 0;
                for late in std::mem::take(waiting) {
                    self.each(|socket| socket.push(Item::Datagram(late.clone())));
                }
            }
            return;
        }
        self.each(|socket| socket.push(Item::Datagram(bytes.clone())));
    }

    pub(super) fn each(&mut self, f: impl Fn(&Shared)) {
        self.sockets.retain(|socket| socket.strong_count() > 0);
        for socket in self.sockets.iter().filter_map(Weak::upgrade) {
            if socket.joined() {
                f(&socket);
            }
        }
    }
}

/// Without settings and other fields that are not announced.
fn bare(state: &State) -> State {
    let mut state = state.clone();
    for resource in &mut state.resources {
        resource.options = None;
        for device in &mut resource.devices {
            device.options = None;
            device.device_options = None;
            device.meta_disk = None;
        }
        for connection in &mut resource.connections {
            connection.options = None;
            for peer in &mut connection.peer_devices {
                peer.options = None;
            }
        }
    }
    state
}

fn find<'s>(state: &'s State, key: &ObjectKey) -> Option<Object<'s>> {
    let over = |resource: &ResourceName, peer: &Option<NodeId>| {
        let found = state.by_name(resource)?;
        let connection = found.connections.iter().find(|c| c.peer_node_id == *peer)?;
        Some((found, connection))
    };
    Some(match key {
        ObjectKey::Resource { resource } => Object::Resource(state.by_name(resource)?),
        ObjectKey::Device { resource, volume } => {
            let found = state.by_name(resource)?;
            Object::Device(found, found.device(*volume)?)
        }
        ObjectKey::Connection {
            resource,
            peer_node_id,
        } => {
            let (found, connection) = over(resource, peer_node_id)?;
            Object::Connection(found, connection)
        }
        ObjectKey::PeerDevice {
            resource,
            peer_node_id,
            volume,
        } => {
            let (found, connection) = over(resource, peer_node_id)?;
            Object::PeerDevice(found, connection, connection.peer_device(*volume)?)
        }
        // 8.4 has no events about paths.
        ObjectKey::Path {
            resource,
            peer_node_id: Some(peer),
            addresses,
        } => {
            let (found, connection) = over(resource, &Some(*peer))?;
            let path = connection
                .paths
                .iter()
                .find(|p| p.addresses == *addresses)?;
            Object::Path(found, connection, path)
        }
        ObjectKey::Path { .. } => return None,
    })
}
