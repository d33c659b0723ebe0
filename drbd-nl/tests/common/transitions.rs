//! The states that each object went through, from a watcher and from `drbdsetup events2`.

use crate::lines::unstamped;
use drbd_nl::{Change, ObjectState};
use std::collections::BTreeMap;

/// The values of each field in order, by `OBJECT VOLUME FIELD`. There is one resource and one peer.
pub(crate) type Transitions = BTreeMap<String, Vec<String>>;

/// The fields that are compared, as drbdsetup names them.
fn fields(object: &ObjectState) -> Vec<(String, String)> {
    let field = |key: &str, value: &dyn ToString| (key.to_owned(), value.to_string());
    match object {
        ObjectState::Resource(r) => vec![field("resource - role", &r.role)],
        ObjectState::Device(d) => vec![field(&format!("device {} disk", d.volume), &d.disk_state)],
        ObjectState::Connection(c) => vec![
            field("connection - connection", &c.state),
            field("connection - role", &c.peer_role),
        ],
        ObjectState::PeerDevice(p) => vec![
            field(
                &format!("peer-device {} replication", p.volume),
                &p.replication,
            ),
            field(
                &format!("peer-device {} peer-disk", p.volume),
                &p.peer_disk_state,
            ),
        ],
        _ => Vec::new(),
    }
}

/// Also asserts that each change begins where the last one ended, so none is repeated or missing.
pub(crate) fn of_changes(changes: impl Iterator<Item = Change>) -> Transitions {
    let mut all = Transitions::new();
    for change in changes {
        for (key, old) in change.old.iter().flat_map(fields) {
            assert_eq!(all[&key].last(), Some(&old), "{change:?}");
        }
        for (key, new) in change.new.iter().flat_map(fields) {
            all.entry(key).or_default().push(new);
        }
    }
    all.values_mut().for_each(Vec::dedup);
    all
}

pub(crate) fn of_events2(printed: &str) -> Transitions {
    let mut all = Transitions::new();
    for line in printed.lines().map(unstamped) {
        let object = line.split(' ').nth(1).unwrap();
        let pairs: BTreeMap<_, _> = line.split(' ').filter_map(|w| w.split_once(':')).collect();
        let volume = pairs.get("volume").unwrap_or(&"-");
        for field in ["role", "disk", "connection", "replication", "peer-disk"] {
            if let Some(value) = pairs.get(field) {
                let values = all.entry(format!("{object} {volume} {field}")).or_default();
                values.push((*value).to_owned());
            }
        }
    }
    all.values_mut().for_each(Vec::dedup);
    all
}
