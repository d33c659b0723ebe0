//! State and events serialize and deserialize.

use super::*;
use drbd_nl::{Address, Change, RawEvent, Release, Secret, Uuid};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{from_value, json, to_value};
use std::fmt::Debug;

fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    let line = serde_json::to_string(value).unwrap();
    assert_eq!(serde_json::from_str::<T>(&line).unwrap(), *value, "{line}");
}

#[test]
fn states_updates_and_events_round_trip() {
    for dialect in BOTH {
        let pair = Pair::in_sync(dialect);
        let drbd = &pair.nodes[1];
        let (mut watcher, mut events) = (drbd.watch().unwrap(), drbd.events().unwrap());
        let mut state = drbd.snapshot(TIMEOUT).unwrap();
        let options = state.resources[0].connections[0].options.as_mut();
        options.unwrap().shared_secret = None;
        round_trip(&state);
        let mut variants = std::collections::HashSet::new();
        let mut read = || {
            while let Some(update) = watcher.try_update().unwrap() {
                round_trip(&update);
                variants.insert(format!("{:?}", (0, std::mem::discriminant(&update))));
            }
            while let Some(event) = events.try_next().unwrap() {
                round_trip(&event);
                variants.insert(format!("{:?}", (1, std::mem::discriminant(&event))));
            }
        };
        pair.cluster.cut("node1", "node2");
        pair.done(1, Operation::PromoteUnfenced { resource: r0() });
        for node in ["node1", "node2"] {
            pair.cluster.write(node, Minor(0), 8);
        }
        pair.cluster.heal("node1", "node2");
        read();
        pair.cluster.overrun("node2", 1);
        pair.done(1, Operation::Secondary { resource: r0() });
        read();
        pair.cluster.unload_module("node2");
        pair.cluster.load_module("node2");
        read();
        assert_eq!(
            variants.len(),
            6 + 4,
            "every variant of `Update` and `RawEvent`"
        );
    }
}

#[test]
fn an_update_is_one_json_object_with_both_states() {
    let pair = Pair::in_sync(Dialect::V9);
    let mut watcher = pair.nodes[0].watch().unwrap();
    pair.done(0, Operation::Secondary { resource: r0() });
    let update = to_value(watcher.next_update(TIMEOUT).unwrap()).unwrap();
    let change = &update["Changed"][0];
    assert_eq!(change["old"]["Resource"]["role"], "Primary");
    assert_eq!(change["new"]["Resource"]["role"], "Secondary");
    // What earlier releases wrote.
    let released = json!({"object": {"Resource": {"resource": "r0"}}, "action": "Change"});
    for key in ["object", "action"] {
        assert_eq!(change[key], released[key]);
    }
    assert_eq!(from_value::<Change>(released).unwrap().old, None);
    assert_eq!(to_value(RawEvent::Overrun).unwrap(), "Overrun");
}

#[test]
fn unusual_values_round_trip_and_invalid_ones_are_refused() {
    round_trip(&(Uuid(u64::MAX), DiskState::Other(77), Release::new(9, 2, 18)));
    round_trip(&drbd_nl::DiskFlags::from_bits_retain(u32::MAX));
    let addr = "10.0.0.1:1".parse().unwrap();
    round_trip(&[27, 33].map(|family| Address::Other4 { family, addr }));
    round_trip(&[Address::Raw([].into()), Address::Raw([1, 0xfe].into())]);
    for bad in ["", "a b", "a/b", "all"] {
        assert!(from_value::<ResourceName>(json!(bad)).is_err(), "{bad}");
    }
    for bad in [
        "",
        "raw:1",
        "raw:a\u{e4}b",
        "af99999:10.0.0.1:1",
        "ipv4:[::1]:1",
    ] {
        assert!(from_value::<Address>(json!(bad)).is_err(), "{bad}");
    }
    assert!(from_value::<Role>(json!("Boss")).is_err());
    assert!(from_value::<Uuid>(json!("10000000000000000")).is_err());
}

#[test]
fn a_shared_secret_serializes_as_a_placeholder_that_deserializes_as_unset() {
    let plain = NetOptions::new().ko_count(3u32);
    let written = to_value(plain.clone().shared_secret(Secret::new("hunter2"))).unwrap();
    assert_eq!(
        written,
        json!({"ko_count": 3, "shared_secret": "(not shown)"})
    );
    assert_eq!(from_value::<NetOptions>(written).unwrap(), plain);
}
