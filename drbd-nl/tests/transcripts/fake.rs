//! The simulated kernel announces the same as real ones in the same story:
//! connect, first sync, roles; also with three nodes, one of them diskless.

use crate::{load, several};
use drbd_nl::codec::{Decoded, decode};
use drbd_nl::testing::FakeCluster;
use drbd_nl::wire::Little;
use drbd_nl::{
    AddressPair, ConnectionRef, ConnectionState, DeviceOptions, Dialect, DiskOptions, Drbd, Event,
    EventKind, MetaDisk, Minor, NetOptions, NewUuidOptions, NodeId, Operation, Outcome, RawEvent,
    ResourceName, ResourceOptions, VolumeNumber,
};
use std::collections::BTreeMap;
use std::time::Duration;

type Story = BTreeMap<String, Vec<String>>;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Adds the state in an event to those of its object, without repetitions.
fn tell(story: &mut Story, event: &Event) {
    let (object, state) = match &event.kind {
        EventKind::Resource { info: Some(i), .. } => ("resource".to_owned(), i.role.to_string()),
        EventKind::Device {
            volume,
            info: Some(i),
            ..
        } => (format!("device {volume}"), i.disk_state.to_string()),
        EventKind::Connection {
            peer_node_id,
            info: Some(i),
            ..
        } => (
            format!("connection {}", peer_node_id.unwrap_or_default()),
            format!("{} {}", i.state, i.peer_role),
        ),
        EventKind::PeerDevice {
            volume,
            peer_node_id,
            info: Some(i),
            statistics,
            ..
        } => {
            let peer = peer_node_id.unwrap_or_default();
            // Whether its data is stable.
            let flags = statistics.as_ref().and_then(|s| s.uuid_flags);
            if let Some(flags) = flags {
                let stable = (flags & 1 << 5 != 0).to_string();
                add(story, format!("stable {volume} {peer}"), stable);
            }
            let state = format!("{} {}", i.replication, i.peer_disk_state);
            (format!("peer device {volume} {peer}"), state)
        }
        EventKind::Helper(helper) => (
            format!("helper {}", helper.volume.unwrap_or_default()),
            helper.name.to_string(),
        ),
        _ => return,
    };
    add(story, object, state);
}

fn add(story: &mut Story, object: String, state: String) {
    let states = story.entry(object).or_default();
    if states.last() != Some(&state) {
        states.push(state);
    }
}

/// Up to the moment the peer goes.
fn ends(event: &Event) -> bool {
    matches!(
        &event.kind,
        EventKind::Connection { info: Some(i), .. } if i.state == ConnectionState::TearDown
    )
}

#[test]
fn the_fake_emits_the_recorded_state_sequence_of_two_nodes() {
    for family in load::all() {
        let run = family
            .runs
            .iter()
            .find(|run| run.name.ends_with("events2-live-connect") && run.node == "n0")
            .unwrap_or_else(|| panic!("{}: no live run", family.name));
        let mut real = Story::new();
        'run: for message in run.received().filter(|m| m.kind() == run.family) {
            for item in decode::<Little>(family.dialect, run.family, &message.bytes).unwrap() {
                let Decoded::Event(event) = item else {
                    continue;
                };
                if ends(&event) {
                    break 'run;
                }
                tell(&mut real, &event);
            }
        }
        // What is already part of the end.
        for (object, states) in &mut real {
            if object.starts_with("peer device") && states.ends_with(&["Off DUnknown".into()]) {
                states.pop();
            }
        }
        let fake = play(family.dialect);
        assert_eq!(real, fake, "{}", family.name);
    }
}

/// The view of the first of three nodes: the others connect, the disks are
/// declared equal, two nodes are Primary in turn, the others leave.
#[test]
fn the_fake_emits_the_recorded_state_sequence_of_three_nodes() {
    let told = |story: &mut Story, event: &Event| {
        if !matches!(event.kind, EventKind::Helper(_)) {
            tell(story, event);
        }
    };
    let fake = play_three(told);
    for family in load::all().iter().filter(|f| f.dialect == Dialect::V9) {
        let run = family
            .runs
            .iter()
            .find(|run| run.name.ends_with("events2-live-three"))
            .unwrap_or_else(|| panic!("{}: no live run", family.name));
        let mut real = Story::new();
        for message in run.received().filter(|m| m.kind() == run.family) {
            for item in decode::<Little>(family.dialect, run.family, &message.bytes).unwrap() {
                if let Decoded::Event(event) = item {
                    told(&mut real, &event);
                }
            }
        }
        assert_eq!(real, fake, "{}", family.name);
    }
}

fn play_three(told: impl Fn(&mut Story, &Event)) -> Story {
    let names = ["n0", "n1", "n2"];
    let cluster = FakeCluster::new(Dialect::V9, names);
    let r0 = || ResourceName::new("r0").unwrap();
    let nodes = names.map(|name| {
        cluster.add_disk(name, several::DISK, 49_108);
        Drbd::with_connector(cluster.node(name)).unwrap()
    });
    let run = |node: u32, operation: Operation| {
        let outcome = nodes[node as usize].run(&operation, TIMEOUT).unwrap();
        assert_eq!(outcome, Outcome::Done, "{operation}");
    };
    let up = |node: u32| {
        for operation in several::up(&names, node, Some(2)) {
            run(node, operation);
        }
    };
    up(0);
    let mut events = nodes[0].events().unwrap();
    up(1);
    up(2);
    let equal = Operation::NewCurrentUuid {
        minor: Minor(0),
        options: NewUuidOptions::new().clear_bitmap(true),
    };
    run(0, equal);
    for node in [0, 2, 2] {
        run(node, Operation::Primary { resource: r0() });
        run(node, Operation::Secondary { resource: r0() });
    }
    run(0, Operation::Primary { resource: r0() });
    cluster.cut("n0", "n2");
    cluster.cut("n1", "n2");
    cluster.cut("n0", "n1");
    run(0, Operation::Secondary { resource: r0() });
    run(0, Operation::Down { resource: r0() });
    let mut story = Story::new();
    while let Some(RawEvent::Event(event)) = events.try_next().unwrap() {
        told(&mut story, &event);
    }
    story
}

fn play(dialect: Dialect) -> Story {
    let cluster = FakeCluster::new(dialect, ["n0", "n1"]);
    let r0 = || ResourceName::new("r0").unwrap();
    let nodes = ["n0", "n1"].map(|name| {
        for volume in 0..2 {
            cluster.add_disk(name, format!("/dev/disk{volume}"), 40_000);
        }
        Drbd::with_connector(cluster.node(name)).unwrap()
    });
    let run = |node: usize, operation: Operation| {
        let _ = nodes[node].run(&operation, TIMEOUT).unwrap();
    };
    let address = |node: u32| format!("10.77.0.{}:7000", node + 1).parse().unwrap();
    let connection = |node: u32| {
        ConnectionRef::only(r0())
            .peer_node_id(NodeId(1 - node))
            .addresses(AddressPair {
                local: address(node),
                remote: address(1 - node),
            })
    };
    let connect = |node: u32| Operation::Connect {
        connection: connection(node),
        name: Some("peer".into()),
        options: Box::new(NetOptions::new()),
    };
    for node in 0..2u32 {
        let at = node as usize;
        run(
            at,
            Operation::NewResource {
                resource: r0(),
                node_id: Some(NodeId(node)),
                options: ResourceOptions::new(),
            },
        );
        for volume in 0..2 {
            run(
                at,
                Operation::NewMinor {
                    resource: r0(),
                    volume: VolumeNumber(volume),
                    minor: Minor(volume),
                    options: DeviceOptions::new(),
                },
            );
            run(
                at,
                Operation::Attach {
                    minor: Minor(volume),
                    backing_dev: format!("/dev/disk{volume}").into(),
                    meta_disk: MetaDisk::Internal,
                    options: Box::new(DiskOptions::new()),
                },
            );
        }
    }
    if dialect == Dialect::V9 {
        run(
            0,
            Operation::NewPeer {
                resource: r0(),
                peer_node_id: NodeId(1),
                name: "peer".into(),
                options: Box::new(NetOptions::new()),
            },
        );
    }
    let mut events = nodes[0].events().unwrap();
    run(1, connect(1));
    run(0, connect(0));
    run(0, Operation::InitializeFromHere { resource: r0() });
    run(0, Operation::Secondary { resource: r0() });
    run(1, Operation::Primary { resource: r0() });
    run(1, Operation::Secondary { resource: r0() });
    run(0, Operation::Primary { resource: r0() });
    let mut story = Story::new();
    while let Some(RawEvent::Event(event)) = events.try_next().unwrap() {
        tell(&mut story, &event);
    }
    story
}
