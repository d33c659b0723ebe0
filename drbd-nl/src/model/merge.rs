//! Applies events to the model.

use super::change::{Change, ObjectState};
use super::event::{Action, Event, EventKind};
use super::keys::ObjectKey;
use super::state::{
    Connection, Device, Path, PeerDevice, Resource, ResourceInfo, ResourceStatistics, State,
};
use super::update::{make_room, set};
use std::cmp::Ordering;

impl State {
    /// Applies one event to the model, as [`Watcher`](crate::Watcher) does with
    /// the events it reads. Returns the changes. The list is empty when the
    /// event repeats what the model has, or when the object that it belongs to
    /// is missing.
    ///
    /// The objects must be sorted, as they are in every state that this crate
    /// returns.
    pub fn apply(&mut self, event: Event) -> Vec<Change> {
        let mut changes = Vec::new();
        merge(self, event, &mut changes);
        changes
    }
}

/// Applies one event to a sorted model and keeps it sorted; false when the
/// object that it belongs to is missing. A repeated change, or the end of an
/// object that is already gone, does nothing.
pub(crate) fn merge(state: &mut State, event: Event, changes: &mut Vec<Change>) -> bool {
    // Calls of the helper and the older events repeat what other events say.
    let Some(object) = key(&event.kind) else {
        return true;
    };
    let renamed = match &event.kind {
        EventKind::Resource { new_name, .. } => new_name.clone(),
        _ => None,
    };
    let old = ObjectState::find(state, &object);
    let action = match merge_object(state, event) {
        Merged::Changed(action) => action,
        Merged::Unchanged => return true,
        Merged::NoOwner => return false,
    };
    let new = match renamed {
        Some(resource) if action == Action::Rename => {
            ObjectState::find(state, &ObjectKey::Resource { resource })
        }
        _ => ObjectState::find(state, &object),
    };
    changes.push(Change {
        object,
        action,
        old,
        new,
    });
    true
}

/// What an event did to the model.
enum Merged {
    Changed(Action),
    Unchanged,
    /// The object that it belongs to is missing.
    NoOwner,
}

/// The object that an event is about.
fn key(kind: &EventKind) -> Option<ObjectKey> {
    let resource = kind.resource()?.clone();
    Some(match *kind {
        EventKind::Resource { .. } => ObjectKey::Resource { resource },
        EventKind::Device { volume, .. } => ObjectKey::Device { resource, volume },
        EventKind::Connection { peer_node_id, .. } => ObjectKey::Connection {
            resource,
            peer_node_id,
        },
        EventKind::PeerDevice {
            peer_node_id,
            volume,
            ..
        } => ObjectKey::PeerDevice {
            resource,
            peer_node_id,
            volume,
        },
        EventKind::Path {
            peer_node_id,
            ref addresses,
            ..
        } => ObjectKey::Path {
            resource,
            peer_node_id,
            addresses: addresses.clone(),
        },
        _ => return None,
    })
}

fn merge_object(state: &mut State, event: Event) -> Merged {
    let destroy = event.action == Action::Destroy;
    let EventKind::Resource {
        resource,
        info,
        statistics,
        new_name,
    } = event.kind
    else {
        return match event
            .kind
            .resource()
            .and_then(|name| state.by_name_mut(name))
        {
            Some(owner) => merge_part(owner, event.kind, destroy),
            None => without_owner(destroy),
        };
    };
    let at = state.resources.binary_search_by(|r| r.name.cmp(&resource));
    Merged::Changed(match (at, destroy, new_name) {
        (Ok(at), true, _) => {
            state.resources.remove(at);
            Action::Destroy
        }
        (Ok(at), false, Some(new_name)) => {
            state.resources[at].name = new_name;
            state.sort();
            Action::Rename
        }
        (Err(_), true, _) | (Err(_), false, Some(_)) => return Merged::Unchanged,
        (Ok(at), false, None) => {
            if !update(&mut state.resources[at], info, statistics) {
                return Merged::Unchanged;
            }
            Action::Change
        }
        (Err(at), false, None) => {
            let mut made = Resource::new(resource);
            update(&mut made, info, statistics);
            state.resources.insert(at, made);
            Action::Create
        }
    })
}

fn without_owner(expected: bool) -> Merged {
    if expected {
        Merged::Unchanged
    } else {
        Merged::NoOwner
    }
}

/// Applies what an event says about the resource itself; tells whether anything
/// changed.
fn update(
    resource: &mut Resource,
    info: Option<ResourceInfo>,
    statistics: Option<ResourceStatistics>,
) -> bool {
    info.is_some_and(|info| resource.update(info))
        | statistics.is_some_and(|s| set(&mut resource.write_ordering, s.write_ordering))
}

/// Applies an event about a part of a resource.
fn merge_part(owner: &mut Resource, kind: EventKind, destroy: bool) -> Merged {
    let (differs, action) = match kind {
        EventKind::Device {
            volume,
            minor,
            info,
            statistics,
            ..
        } => {
            if destroy {
                let removed = remove(&mut owner.devices, |d| d.volume == volume);
                (removed, Action::Destroy)
            } else {
                let Some(minor) = minor else {
                    return Merged::Unchanged;
                };
                let (found, action) = entry(
                    &mut owner.devices,
                    |d| d.volume.cmp(&volume),
                    || Device::new(minor, volume),
                );
                let differs = set(&mut found.minor, minor)
                    | info.is_some_and(|info| found.update(info))
                    | statistics.is_some_and(|s| set(&mut found.statistics, s));
                (differs, action)
            }
        }
        EventKind::Connection {
            peer_node_id,
            name,
            addresses,
            info,
            statistics,
            ..
        } => {
            if destroy {
                let removed = remove(&mut owner.connections, |c| c.peer_node_id == peer_node_id);
                (removed, Action::Destroy)
            } else {
                // 8.4 lists the connection of a resource without a network
                // configuration in the initial state, and nowhere else.
                if peer_node_id.is_none() && addresses.is_none() {
                    return Merged::Unchanged;
                }
                let (found, action) = entry(
                    &mut owner.connections,
                    |c| c.peer_node_id.cmp(&peer_node_id),
                    || Connection::new(peer_node_id),
                );
                // 8.4 reports the addresses here; 9 has events for paths.
                let only = addresses.filter(|_| peer_node_id.is_none());
                let differs = (name.is_some() && set(&mut found.name, name))
                    | only.is_some_and(|pair| set(&mut found.paths, vec![Path::new(pair, None)]))
                    | info.is_some_and(|info| found.update(info))
                    | statistics.is_some_and(|s| set(&mut found.statistics, s));
                (differs, action)
            }
        }
        EventKind::PeerDevice {
            volume,
            peer_node_id,
            info,
            statistics,
            ..
        } => {
            let Some(owner) = owner.connection_mut(peer_node_id) else {
                return without_owner(destroy || peer_node_id.is_none());
            };
            if destroy {
                let removed = remove(&mut owner.peer_devices, |p| p.volume == volume);
                (removed, Action::Destroy)
            } else {
                let (found, action) = entry(
                    &mut owner.peer_devices,
                    |p| p.volume.cmp(&volume),
                    || PeerDevice::new(volume),
                );
                let differs = info.is_some_and(|info| found.update(info))
                    | statistics.is_some_and(|s| set(&mut found.statistics, s));
                (differs, action)
            }
        }
        EventKind::Path {
            peer_node_id,
            addresses,
            established,
            ..
        } => {
            let Some(owner) = owner.connection_mut(peer_node_id) else {
                return without_owner(destroy);
            };
            // These keep the order in which they came.
            let found = owner.paths.iter_mut().find(|p| p.addresses == addresses);
            match found {
                _ if destroy => {
                    let removed = remove(&mut owner.paths, |p| p.addresses == addresses);
                    (removed, Action::Destroy)
                }
                Some(path) => (set(&mut path.established, established), Action::Change),
                None => {
                    owner.paths.push(Path::new(addresses, established));
                    (true, Action::Create)
                }
            }
        }
        _ => return Merged::Unchanged,
    };
    if differs || action == Action::Create {
        Merged::Changed(action)
    } else {
        Merged::Unchanged
    }
}

/// The object in a sorted list; inserted at its place if it is missing.
fn entry<T>(
    list: &mut Vec<T>,
    order: impl Fn(&T) -> Ordering,
    make: impl FnOnce() -> T,
) -> (&mut T, Action) {
    match list.binary_search_by(order) {
        Ok(at) => (&mut list[at], Action::Change),
        Err(at) => {
            make_room(list);
            list.insert(at, make());
            (&mut list[at], Action::Create)
        }
    }
}

fn remove<T>(list: &mut Vec<T>, same: impl Fn(&T) -> bool) -> bool {
    let before = list.len();
    list.retain(|item| !same(item));
    list.len() != before
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
pub(super) mod tests {
    use super::super::address::AddressPair;
    use super::super::enums::{ConnectionState, DiskState, ReplicationState, Role, WriteOrdering};
    use super::super::ids::{Minor, NodeId, ResourceName, Sectors, VolumeNumber};
    use super::super::state::{
        ConnectionInfo, ConnectionStatistics, DeviceInfo, DeviceStatistics, PeerDeviceInfo,
        PeerDeviceStatistics, ResyncSuspended, Suspended,
    };
    use super::*;

    fn event(action: Action, kind: EventKind) -> Event {
        Event {
            seq: 1,
            action,
            continues: false,
            kind,
        }
    }

    /// r0 with all its parts, outer objects first; `late` selects the later
    /// values.
    fn kinds(name: &str, late: bool) -> [EventKind; 5] {
        let resource = || ResourceName::new(name).unwrap();
        let peer_node_id = Some(NodeId(1));
        let volume = VolumeNumber(0);
        let role = if late { Role::Primary } else { Role::Secondary };
        let disk_state = if late {
            DiskState::UpToDate
        } else {
            DiskState::Inconsistent
        };
        [
            EventKind::Resource {
                resource: resource(),
                info: Some(ResourceInfo {
                    role,
                    suspended: Suspended::default(),
                    fail_io: None,
                }),
                statistics: None,
                new_name: None,
            },
            EventKind::Device {
                resource: resource(),
                volume,
                minor: Some(Minor(7)),
                info: Some(DeviceInfo {
                    disk_state,
                    intentional_diskless: None,
                    quorum: None,
                    backing_dev: None,
                    open: None,
                }),
                statistics: None,
            },
            EventKind::Connection {
                resource: resource(),
                peer_node_id,
                name: Some("n1".into()),
                addresses: None,
                info: Some(ConnectionInfo {
                    state: ConnectionState::Connected,
                    peer_role: role,
                }),
                statistics: None,
            },
            EventKind::PeerDevice {
                resource: resource(),
                volume,
                peer_node_id,
                info: Some(PeerDeviceInfo {
                    replication: ReplicationState::Established,
                    peer_disk_state: disk_state,
                    resync_suspended: ResyncSuspended::default(),
                    peer_intentional_diskless: None,
                }),
                statistics: None,
            },
            EventKind::Path {
                resource: resource(),
                peer_node_id,
                addresses: AddressPair {
                    local: "10.0.0.1:1".parse().unwrap(),
                    remote: "10.0.0.2:1".parse().unwrap(),
                },
                established: Some(late),
            },
        ]
    }

    pub(in crate::model) fn words(changes: &[Change]) -> Vec<String> {
        let word = |change: &Change| format!("{:?} {}", change.action, change.object);
        changes.iter().map(word).collect()
    }

    pub(in crate::model) const OBJECTS: [&str; 5] = [
        "resource r0",
        "device r0/0",
        "connection r0 peer-node-id 1",
        "peer-device r0/0 peer-node-id 1",
        "path r0 peer-node-id 1 ipv4:10.0.0.1:1 ipv4:10.0.0.2:1",
    ];

    /// The state with r0 in it, with early or late values.
    pub(in crate::model) fn state(late: bool) -> State {
        let mut state = State::empty();
        for kind in kinds("r0", late) {
            state.apply(event(Action::Exists, kind));
        }
        state
    }

    #[test]
    fn events_create_change_and_destroy_every_kind_of_object() {
        let mut state = State::empty();
        for (late, action) in [(false, "Create"), (true, "Change")] {
            for (kind, object) in kinds("r0", late).into_iter().zip(OBJECTS) {
                let changes = state.apply(event(Action::Change, kind.clone()));
                assert_eq!(words(&changes), [format!("{action} {object}")]);
                // A repetition is none.
                assert_eq!(state.apply(event(Action::Change, kind)), []);
            }
        }
        assert_eq!(state, self::state(true));
        for (kind, object) in kinds("r0", true).into_iter().zip(OBJECTS).rev() {
            let changes = state.apply(event(Action::Destroy, kind.clone()));
            assert_eq!(words(&changes), [format!("Destroy {object}")]);
            assert_eq!(state.apply(event(Action::Destroy, kind)), []);
        }
        assert_eq!(state, State::empty());
    }

    #[test]
    fn applying_events_yields_the_same_changes_as_comparing_the_old_and_new_state() {
        let mut model = state(false);
        let events = kinds("r0", true).map(|kind| event(Action::Change, kind));
        let changes: Vec<_> = events.into_iter().flat_map(|e| model.apply(e)).collect();
        assert_eq!(changes, super::super::difference(&state(false), &model));
        for change in changes {
            assert!(change.old.is_some() && change.new.is_some() && change.old != change.new);
        }
    }

    /// An event about a part of a missing object means that events were missed,
    /// unless the part is destroyed.
    #[test]
    fn a_change_event_for_an_object_without_its_parent_signals_lost_events() {
        for (kind, owner) in kinds("r0", false)
            .into_iter()
            .zip([false, true, true, true, true])
        {
            let mut state = State::empty();
            let mut merged = |action| {
                let mut changes = Vec::new();
                let whole = merge(&mut state, event(action, kind.clone()), &mut changes);
                assert!(changes.is_empty() || whole);
                whole
            };
            assert!(merged(Action::Destroy), "{kind:?}");
            assert_eq!(merged(Action::Change), !owner, "{kind:?}");
        }
        // 8.4 reports volumes whose connection is not configured.
        let mut state = state(false);
        let legacy = EventKind::PeerDevice {
            resource: ResourceName::new("r0").unwrap(),
            volume: VolumeNumber(0),
            peer_node_id: None,
            info: None,
            statistics: None,
        };
        assert!(merge(
            &mut state,
            event(Action::Change, legacy),
            &mut Vec::new()
        ));
        // And of that connection.
        let legacy = EventKind::Connection {
            resource: ResourceName::new("r0").unwrap(),
            peer_node_id: None,
            name: None,
            addresses: None,
            info: None,
            statistics: None,
        };
        assert_eq!(state.apply(event(Action::Change, legacy)), []);
        assert_eq!(state, self::state(false));
    }

    /// An event about r0 or a part of it, with three things that vary.
    fn varied(of: usize, [info, statistics, rest]: [bool; 3]) -> EventKind {
        let [mut resource, mut device, mut connection, mut peer_device, _] = kinds("r0", info);
        let number = u64::from(statistics);
        if let EventKind::Resource { statistics, .. } = &mut resource {
            let write_ordering = Some(WriteOrdering::from(u32::from(number != 0)));
            *statistics = Some(ResourceStatistics { write_ordering });
        }
        if let EventKind::Device {
            statistics, minor, ..
        } = &mut device
        {
            *minor = Some(Minor(u32::from(rest)));
            *statistics = Some(DeviceStatistics {
                al_writes: number,
                ..DeviceStatistics::default()
            });
        }
        if let EventKind::PeerDevice { statistics, .. } = &mut peer_device {
            *statistics = Some(PeerDeviceStatistics {
                sent: Sectors(number),
                ..PeerDeviceStatistics::default()
            });
        }
        if let EventKind::Connection {
            peer_node_id,
            name,
            addresses,
            statistics,
            ..
        } = &mut connection
        {
            *statistics = Some(ConnectionStatistics {
                congested: number != 0,
                ..ConnectionStatistics::default()
            });
            *name = Some(if rest { "n1" } else { "n2" }.into());
            // As 8.4 has it.
            if of == 4 {
                *peer_node_id = None;
                let port = 1 + u16::from(rest);
                let end = |ip: [u8; 4]| (std::net::Ipv4Addr::from(ip), port).into();
                *addresses = Some(AddressPair {
                    local: end([10, 0, 0, 1]),
                    remote: end([10, 0, 0, 2]),
                });
            }
        }
        match of {
            0 => resource,
            1 => device,
            3 => peer_device,
            _ => connection,
        }
    }

    /// Any new value in an event makes exactly one change; no new value makes
    /// none.
    #[test]
    fn an_event_yields_one_change_if_any_value_differs_and_none_otherwise() {
        let all = || (0..8).map(|n| [n & 1 != 0, n & 2 != 0, n & 4 != 0]);
        for (of, from, to) in
            (0..5).flat_map(|of| all().flat_map(move |from| all().map(move |to| (of, from, to))))
        {
            let made = |parts| {
                let mut made = state(false);
                made.apply(event(Action::Change, varied(of, parts)));
                made
            };
            let mut state = made(from);
            let (was, is) = (varied(of, from), varied(of, to));
            let changes = state.apply(event(Action::Change, is.clone()));
            assert_eq!(changes.len(), usize::from(was != is), "{was:?} {is:?}");
            assert_eq!(state, made(to), "{was:?} {is:?}");
        }
    }

    /// A connection keeps its name when an event does not give it. A part of a
    /// missing connection is reported as such, unless it is destroyed.
    #[test]
    fn a_connection_keeps_its_name_and_orphaned_paths_signal_lost_events() {
        let mut with = state(false);
        let mut nameless = kinds("r0", false)[2].clone();
        if let EventKind::Connection { name, .. } = &mut nameless {
            *name = None;
        }
        assert_eq!(with.apply(event(Action::Change, nameless)), []);
        assert_eq!(with, state(false));
        let mut without = State::empty();
        let [resource, _, _, peer_device, path] = kinds("r0", false);
        without.apply(event(Action::Create, resource));
        for kind in [peer_device, path] {
            for (action, whole) in [(Action::Destroy, true), (Action::Change, false)] {
                let event = event(action, kind.clone());
                assert_eq!(merge(&mut without, event, &mut Vec::new()), whole);
            }
        }
    }

    #[test]
    fn a_renamed_resource_is_found_by_its_new_name_and_stays_sorted() {
        let mut state = state(false);
        for kind in kinds("r1", false) {
            state.apply(event(Action::Create, kind));
        }
        let rename = EventKind::Resource {
            resource: ResourceName::new("r0").unwrap(),
            info: None,
            statistics: None,
            new_name: Some(ResourceName::new("r9").unwrap()),
        };
        let changes = state.apply(event(Action::Rename, rename));
        assert_eq!(words(&changes), ["Rename resource r0"]);
        for (side, name) in [(&changes[0].old, "r0"), (&changes[0].new, "r9")] {
            assert!(
                matches!(side, Some(ObjectState::Resource(r)) if r.name == name),
                "{side:?}"
            );
        }
        let names: Vec<_> = state.resources.iter().map(|r| r.name.to_string()).collect();
        assert_eq!(names, ["r1", "r9"]);
        assert_eq!(
            state
                .by_name(&ResourceName::new("r9").unwrap())
                .unwrap()
                .devices
                .len(),
            1
        );
    }
}
