//! How two states differ.

use super::change::{Change, ObjectState};
use super::event::Action;
use super::keys::ObjectKey;
use super::state::{Resource, State};
use std::collections::BTreeMap;

/// The changes that turn `old` into `new`: first what is destroyed, inner
/// objects first, then what is created or changed, outer objects first.
pub(crate) fn difference(old: &State, new: &State) -> Vec<Change> {
    // Nearly all objects are unchanged.
    let (mut was, mut is) = (Vec::new(), Vec::new());
    let (mut before, mut after) = (old.resources.as_slice(), new.resources.as_slice());
    while let ([a, before_rest @ ..], [b, after_rest @ ..]) = (before, after) {
        let order = a.name.cmp(&b.name);
        if order.is_le() {
            before = before_rest;
        }
        if order.is_ge() {
            after = after_rest;
        }
        if order.is_eq() && a == b {
            continue;
        }
        was.extend(order.is_le().then_some(a));
        is.extend(order.is_ge().then_some(b));
    }
    was.extend(before);
    is.extend(after);
    let (mut was, is) = (objects(was), objects(is));
    let made: Vec<_> = is
        .into_iter()
        .filter_map(|(object, new)| {
            let old = was.remove(&object);
            let action = match &old {
                None => Action::Create,
                Some(old) if *old != new => Action::Change,
                Some(_) => return None,
            };
            Some(Change {
                object,
                action,
                old,
                new: Some(new),
            })
        })
        .collect();
    let gone = was.into_iter().rev().map(|(object, old)| Change {
        object,
        action: Action::Destroy,
        old: Some(old),
        new: None,
    });
    gone.chain(made).collect()
}

fn objects(resources: Vec<&Resource>) -> BTreeMap<ObjectKey, ObjectState> {
    let mut objects = BTreeMap::new();
    for resource in resources {
        let name = || resource.name.clone();
        for device in &resource.devices {
            let key = ObjectKey::Device {
                resource: name(),
                volume: device.volume,
            };
            objects.insert(key, ObjectState::Device(device.clone().into()));
        }
        for connection in &resource.connections {
            let peer_node_id = connection.peer_node_id;
            for peer in &connection.peer_devices {
                let key = ObjectKey::PeerDevice {
                    resource: name(),
                    peer_node_id,
                    volume: peer.volume,
                };
                objects.insert(key, ObjectState::PeerDevice(peer.clone().into()));
            }
            for path in &connection.paths {
                let addresses = path.addresses.clone();
                let key = ObjectKey::Path {
                    resource: name(),
                    peer_node_id,
                    addresses,
                };
                objects.insert(key, ObjectState::Path(path.clone().into()));
            }
            let key = ObjectKey::Connection {
                resource: name(),
                peer_node_id,
            };
            objects.insert(key, ObjectState::connection(connection));
        }
        objects.insert(
            ObjectKey::Resource { resource: name() },
            ObjectState::resource(resource),
        );
    }
    objects
}

#[cfg(test)]
mod tests {
    use super::super::merge::tests::{OBJECTS, state, words};
    use super::*;

    #[test]
    fn a_state_diff_lists_created_objects_parent_first_and_destroyed_ones_child_first() {
        let (empty, early, late) = (State::empty(), state(false), state(true));
        assert_eq!(difference(&early, &early), []);
        assert_eq!(difference(&empty, &empty), []);
        for (before, after, action) in [
            (&empty, &late, "Create"),
            (&late, &empty, "Destroy"),
            (&early, &late, "Change"),
        ] {
            let mut seen = words(&difference(before, after));
            if action == "Destroy" {
                seen.reverse();
            }
            assert_eq!(seen, OBJECTS.map(|object| format!("{action} {object}")));
        }
    }
}
