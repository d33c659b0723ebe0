//! The simulated kernel: programs that use this crate can be tested with it,
//! and it behaves as DRBD does.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

#[path = "fake/asynchronous.rs"]
mod asynchronous;
#[path = "fake/deadlines.rs"]
mod deadlines;
#[path = "fake/errors.rs"]
mod errors;
#[path = "fake/logging.rs"]
mod logging;
#[path = "fake/serialization.rs"]
mod serialization;
#[path = "common/several.rs"]
mod several;
#[path = "fake/traits.rs"]
mod traits;
#[path = "fake/twins.rs"]
mod twins;

use drbd_nl::testing::{FakeCluster, FakeNode, FakeSocket};
use drbd_nl::{
    AddressPair, Base, ConnectionRef, ConnectionState, Connector, DeviceOptions, Dialect,
    DiskOptions, DiskState, Drbd, ErrorKind, InvalidatePeerOptions, MetaDisk, Minor, NetOptions,
    NewUuidOptions, NodeId, Operation, Outcome, PeerDevice, PeerDeviceRef, Relation,
    ReplicationState, ResizeOptions, Resource, ResourceName, ResourceOptions, Role, State,
    SuspendIoOptions, TimeoutType, Update, VerifyOptions, VolumeNumber, Watcher, split_brain,
};
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::thread::ThreadId;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const SIZE: u64 = 131_072;
const BOTH: [Dialect; 2] = [Dialect::V84, Dialect::V9];

fn r0() -> ResourceName {
    ResourceName::new("r0").unwrap()
}

fn connection(node: u32) -> ConnectionRef {
    let address = |host: u32| format!("10.0.0.{}:7788", host + 1).parse().unwrap();
    ConnectionRef::only(r0())
        .peer_node_id(NodeId(1 - node))
        .addresses(AddressPair {
            local: address(node),
            remote: address(1 - node),
        })
}

fn connect(node: u32) -> Operation {
    Operation::Connect {
        connection: connection(node),
        name: Some(["node2", "node1"][node as usize].into()),
        options: Box::new(NetOptions::new().ko_count(3u32).verify_alg("sha1")),
    }
}

fn attach(minor: u32) -> Operation {
    Operation::Attach {
        minor: Minor(minor),
        backing_dev: format!("/dev/disk{minor}").into(),
        meta_disk: MetaDisk::Internal,
        options: Box::new(DiskOptions::new().al_extents(257u32)),
    }
}

struct Pair {
    cluster: FakeCluster,
    nodes: [Drbd<FakeNode>; 2],
}

impl Pair {
    fn new(dialect: Dialect) -> Self {
        let cluster = FakeCluster::new(dialect, ["node1", "node2"]);
        let nodes = ["node1", "node2"].map(|name| {
            cluster.add_disk(name, "/dev/disk0", SIZE);
            Drbd::with_connector(cluster.node(name)).unwrap()
        });
        Self { cluster, nodes }
    }

    fn done(&self, node: u32, operation: Operation) {
        let outcome = self.nodes[node as usize].run(&operation, TIMEOUT);
        assert_eq!(outcome.unwrap(), Outcome::Done, "{operation}");
    }

    fn configure(&self) {
        for node in [0, 1] {
            self.done(
                node,
                Operation::NewResource {
                    resource: r0(),
                    node_id: Some(NodeId(node)),
                    options: ResourceOptions::new(),
                },
            );
            self.done(
                node,
                Operation::NewMinor {
                    resource: r0(),
                    volume: VolumeNumber(0),
                    minor: Minor(0),
                    options: DeviceOptions::new(),
                },
            );
            self.done(node, attach(0));
            self.done(node, connect(node));
        }
    }

    /// Two nodes in sync, the first Primary.
    fn in_sync(dialect: Dialect) -> Self {
        let pair = Self::new(dialect);
        pair.configure();
        pair.nodes[0]
            .watch()
            .unwrap()
            .wait_for(TIMEOUT, |s| s.resource("r0").unwrap().day_zero().is_ok())
            .unwrap();
        pair.done(0, Operation::InitializeFromHere { resource: r0() });
        for node in &pair.nodes {
            node.watch().unwrap().wait_sync(&r0(), TIMEOUT).unwrap();
        }
        pair
    }
}

#[test]
fn a_synced_pair_hands_over_the_primary_role_once_the_device_is_closed() {
    for dialect in BOTH {
        let pair = Pair::in_sync(dialect);
        let [one, two] = &pair.nodes;
        assert_eq!(
            two.primary(&r0(), TIMEOUT).unwrap_err().kind(),
            ErrorKind::PeerIsPrimary
        );
        pair.cluster.set_open("node1", Minor(0), true);
        let error = one.secondary(&r0(), TIMEOUT).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Busy);
        assert!(error.to_string().contains("opened by"), "{error}");
        pair.cluster.set_open("node1", Minor(0), false);
        let state = one.snapshot(TIMEOUT).unwrap();
        assert!(state.consistent);
        let resource = state.resource("r0").unwrap();
        assert!(resource.safe_to_demote(), "{:?}", resource.demotion_risks());
        assert_eq!(one.secondary(&r0(), TIMEOUT).unwrap(), Outcome::Done);
        let ready = |s: &drbd_nl::State| s.resource("r0").unwrap().may_promote();
        two.watch().unwrap().wait_for(TIMEOUT, ready).unwrap();
        assert_eq!(two.primary(&r0(), TIMEOUT).unwrap(), Outcome::Done);
        assert_eq!(two.primary(&r0(), TIMEOUT).unwrap(), Outcome::AlreadyThere);
        let state = one.snapshot(TIMEOUT).unwrap();
        assert_eq!(
            state.resource("r0").unwrap().connections[0].peer_role,
            Role::Primary
        );
        for (node, drbd) in pair.nodes.iter().enumerate().rev() {
            assert_eq!(drbd.down(&r0(), TIMEOUT).unwrap(), Outcome::Done, "{node}");
            assert_eq!(drbd.snapshot(TIMEOUT).unwrap().resources, []);
        }
    }
}

/// The watcher's model always equals a fresh dump, whatever is lost, late or
/// unknown on the way.
#[test]
fn a_watcher_converges_despite_lost_reordered_and_unknown_events() {
    for dialect in BOTH {
        let pair = Pair::in_sync(dialect);
        let mut watcher = pair.nodes[0].watch().unwrap();
        watcher.set_patience(Duration::from_millis(50));
        let mut resynced = 0;
        for (round, fault) in ["", "overrun", "lose", "reorder", "strange"]
            .iter()
            .enumerate()
        {
            match *fault {
                "overrun" => pair.cluster.overrun("node1", 3),
                "lose" => pair.cluster.lose("node1", 2),
                "reorder" => pair.cluster.reorder("node1", 4),
                "strange" => pair.cluster.speak_strangely("node1"),
                _ => {}
            }
            pair.cluster.cut("node1", "node2");
            pair.cluster.write("node1", Minor(0), 1000);
            pair.cluster.heal("node1", "node2");
            while let Some(update) = watcher.next_update(Duration::from_millis(100)).unwrap() {
                if let Update::Resynced(_) = update {
                    resynced += 1;
                }
            }
            let mut fresh = pair.nodes[0].watch().unwrap();
            fresh.refresh().unwrap();
            watcher.refresh().unwrap();
            assert_eq!(watcher.state(), fresh.state(), "{dialect} round {round}");
            let is_in_sync = watcher.state().resource("r0").unwrap().is_in_sync();
            assert!(is_in_sync, "{dialect} {fault}");
        }
        assert!(resynced >= 2, "{dialect}: {resynced}");
    }
}

#[test]
fn a_split_brain_is_signalled_and_resolved_by_discarding_one_side() {
    for dialect in BOTH {
        let pair = Pair::in_sync(dialect);
        let [_, two] = &pair.nodes;
        let mut watcher = two.watch().unwrap();
        pair.cluster.cut("node1", "node2");
        assert!(pair.cluster.write("node1", Minor(0), 800));
        let promote = Operation::PromoteUnfenced { resource: r0() };
        pair.done(1, promote);
        assert!(pair.cluster.write("node2", Minor(0), 64));
        let [ours, theirs] = pair.nodes.each_ref().map(|n| n.snapshot(TIMEOUT).unwrap());
        let sides = [&ours, &theirs].map(|s| s.resource("r0").unwrap());
        if dialect == Dialect::V9 {
            assert_eq!(split_brain(sides[0], sides[1]), [VolumeNumber(0)]);
        }
        pair.cluster.heal("node1", "node2");
        let mut signals = Vec::new();
        while let Some(update) = watcher.try_update().unwrap() {
            if let Update::SplitBrain(signal) = update {
                assert_eq!(signal.resource, Some(r0()));
                signals.push(signal.unsolved);
            }
        }
        assert_eq!(signals, [false, true], "{dialect}");

        let state = two.snapshot(TIMEOUT).unwrap();
        let resource = state.resource("r0").unwrap();
        let plan = resource.discard_plan(&connection(1)).unwrap();
        let text = plan.to_string();
        assert!(text.contains("throw away for r0"), "{text}");
        assert!(text.contains("at least 32 KiB"), "{text}");
        assert!(plan.demote);
        // Data written after the plan was shown is not discarded.
        pair.cluster.set_open("node2", Minor(0), true);
        let go = |plan: &drbd_nl::DiscardPlan| {
            let name = Some("node1".into());
            two.discard_local_data(plan, name, NetOptions::new().verify_alg("sha1"), TIMEOUT)
        };
        assert_eq!(go(&plan).unwrap_err().kind(), ErrorKind::Busy);
        pair.cluster.set_open("node2", Minor(0), false);
        let fresh = Operation::NewCurrentUuid {
            minor: Minor(0),
            options: NewUuidOptions::new(),
        };
        pair.done(1, fresh);
        assert_eq!(go(&plan).unwrap_err().kind(), ErrorKind::InvalidInput);
        let state = two.snapshot(TIMEOUT).unwrap();
        let plan = state.resource("r0").unwrap().discard_plan(&connection(1));
        assert_eq!(go(&plan.unwrap()).unwrap(), Outcome::Done);
        // The survivor is StandAlone as well.
        pair.done(0, connect(0));
        for node in &pair.nodes {
            node.watch().unwrap().wait_sync(&r0(), TIMEOUT).unwrap();
        }
        let [ours, theirs] = pair.nodes.each_ref().map(|n| n.snapshot(TIMEOUT).unwrap());
        let [ours, theirs] = [&ours, &theirs].map(|s| s.resource("r0").unwrap());
        let generations = |r: &drbd_nl::Resource| r.generations(VolumeNumber(0)).unwrap();
        assert_eq!(
            generations(ours).relation(&generations(theirs)),
            Relation::Same
        );
        let against = ours.discard_plan(&connection(0)).unwrap_err();
        assert!(against[0].contains("no split brain"), "{against:?}");
    }
}

#[test]
fn resync_verify_resize_suspend_and_rename_commands_work_on_the_fake() {
    for dialect in BOTH {
        let pair = Pair::in_sync(dialect);
        let [one, _] = &pair.nodes;
        let peer_device = || PeerDeviceRef::only(r0(), VolumeNumber(0));
        let minor = Minor(0);
        for (operation, again) in [
            (
                Operation::PauseSync {
                    peer_device: peer_device(),
                },
                Outcome::AlreadyThere,
            ),
            (
                Operation::ResumeSync {
                    peer_device: peer_device(),
                },
                Outcome::AlreadyThere,
            ),
            (
                Operation::SuspendIo {
                    minor,
                    options: SuspendIoOptions::new(),
                },
                Outcome::Done,
            ),
            (Operation::ResumeIo { minor }, Outcome::Done),
            (
                Operation::Verify {
                    peer_device: peer_device(),
                    options: VerifyOptions::new(),
                },
                Outcome::Done,
            ),
            (
                Operation::Resize {
                    minor,
                    options: ResizeOptions::new().size(SIZE / 2),
                },
                Outcome::AlreadyThere,
            ),
        ] {
            pair.done(0, operation.clone());
            assert_eq!(one.run(&operation, TIMEOUT).unwrap(), again, "{operation}");
        }
        let state = one.snapshot(TIMEOUT).unwrap();
        assert_eq!(state.device(minor).unwrap().1.statistics.size.0, SIZE / 2);
        assert_eq!(
            one.timeout_type(&peer_device(), TIMEOUT).unwrap(),
            TimeoutType::Default
        );
        // A resync that takes some time.
        pair.cluster.hold_resync();
        pair.done(
            0,
            Operation::InvalidatePeer {
                peer_device: peer_device(),
                options: InvalidatePeerOptions::new(),
            },
        );
        pair.cluster.resync(SIZE / 4);
        let state = one.snapshot(TIMEOUT).unwrap();
        let peer = &state.resource("r0").unwrap().connections[0].peer_devices[0];
        assert_eq!(peer.replication, ReplicationState::SyncSource);
        assert_eq!(peer.progress().unwrap().left.0, SIZE - SIZE / 4);
        pair.cluster.resync(u64::MAX);
        one.watch().unwrap().wait_sync(&r0(), TIMEOUT).unwrap();
        // A disk that fails, and objects that DRBD does not know.
        pair.cluster.fail_disk("node2", minor);
        let state = one.snapshot(TIMEOUT).unwrap();
        let peer = &state.resource("r0").unwrap().connections[0].peer_devices[0];
        assert_eq!(peer.peer_disk_state, DiskState::Diskless);
        pair.cluster
            .decree("node1", &r0(), VolumeNumber(0), DiskState::Other(77));
        let state = one.snapshot(TIMEOUT).unwrap();
        assert_eq!(
            state.device(minor).unwrap().1.disk_state,
            DiskState::Other(77)
        );
        let change = Operation::ChangeResourceOptions {
            resource: r0(),
            base: Base::Defaults,
            options: ResourceOptions::new().cpu_mask("3"),
        };
        pair.done(0, change);
        // A connection whose settings are reset keeps its name.
        let name_of = |d: &Drbd<FakeNode>| {
            let state = d.snapshot(TIMEOUT).unwrap();
            state.resource("r0").unwrap().connections[0].name.clone()
        };
        let name = name_of(one);
        assert_eq!(name.is_some(), dialect == Dialect::V9);
        let change = Operation::ChangeNetOptions {
            connection: connection(0),
            base: Base::Defaults,
            options: Box::new(NetOptions::new().ping_int(7u32)),
        };
        pair.done(0, change);
        assert_eq!(name_of(one), name);
        let rename = Operation::RenameResource {
            resource: r0(),
            new_name: ResourceName::new("other").unwrap(),
        };
        match dialect {
            Dialect::V84 => {
                let error = one.run(&rename, TIMEOUT).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::Unsupported);
                assert!(error.to_string().contains("needs DRBD 9.0.28"), "{error}");
            }
            Dialect::V9 => {
                let mut watcher = one.watch_only([r0()]).unwrap();
                pair.done(0, rename);
                let renamed = |s: &drbd_nl::State| s.resource("other").is_some();
                watcher.wait_for(TIMEOUT, renamed).unwrap();
            }
        }
    }
}

#[test]
fn injected_faults_give_a_retry_an_error_or_an_unknown_outcome() {
    let pair = Pair::in_sync(Dialect::V84);
    let [one, _] = &pair.nodes;
    let change = || Operation::ResumeIo { minor: Minor(0) };
    pair.cluster.refuse_next("node1", -18, []);
    assert_eq!(one.run(&change(), TIMEOUT).unwrap(), Outcome::Done);
    pair.cluster.fail_next("node1", 1);
    let error = one.run(&change(), TIMEOUT).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Permission);
    pair.cluster.ignore_next("node1");
    assert_eq!(
        one.run(&change(), Duration::from_millis(50)).unwrap(),
        Outcome::Unknown
    );
    pair.cluster.delay_next("node1", TIMEOUT);
    assert_eq!(
        one.run(&change(), Duration::from_millis(20)).unwrap(),
        Outcome::Unknown
    );
    // Refused on every attempt: the pauses grow until none fits into the
    // deadline.
    let pair = Pair::in_sync(Dialect::V84);
    for _ in 0..20 {
        let busy = ["busy with something"];
        pair.cluster.refuse_next("node1", -18, busy);
    }
    let limit = Duration::from_millis(1800);
    let error = pair.nodes[0].run(&change(), limit).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Transient);
    assert_eq!(error.info(), ["busy with something"]);
}

/// Three nodes of DRBD 9, each connected to both others, and a watcher on each.
struct Trio {
    cluster: FakeCluster,
    nodes: [Drbd<FakeNode>; 3],
    watchers: Mutex<[Watcher<FakeSocket>; 3]>,
}

const TRIO: [&str; 3] = ["node1", "node2", "node3"];

impl Trio {
    /// With new disks, except for a last node that should have none.
    fn new(client: bool) -> Self {
        let cluster = FakeCluster::new(Dialect::V9, TRIO);
        let nodes = TRIO.map(|name| {
            cluster.add_disk(name, several::DISK, SIZE);
            Drbd::with_connector(cluster.node(name)).unwrap()
        });
        let watchers = Mutex::new(nodes.each_ref().map(|node| node.watch().unwrap()));
        let trio = Self {
            cluster,
            nodes,
            watchers,
        };
        for node in 0..3 {
            for operation in several::up(&TRIO, node, client.then_some(2)) {
                trio.done(node, operation);
            }
        }
        trio
    }

    /// Three copies, the first node Primary.
    fn in_sync() -> Self {
        let trio = Self::new(false);
        trio.done(0, Operation::InitializeFromHere { resource: r0() });
        trio
    }

    fn to(&self, peer: u32) -> ConnectionRef {
        ConnectionRef::only(r0()).peer_node_id(NodeId(peer))
    }

    fn done(&self, node: u32, operation: Operation) {
        let outcome = self.nodes[node as usize].run(&operation, TIMEOUT);
        assert_eq!(outcome.unwrap(), Outcome::Done, "{operation}");
        self.watch();
    }

    fn refused(&self, node: u32) -> ErrorKind {
        let error = self.nodes[node as usize].primary(&r0(), TIMEOUT);
        error.unwrap_err().kind()
    }

    fn cut(&self, one: usize, other: usize) {
        self.cluster.cut(TRIO[one], TRIO[other]);
        self.watch();
    }

    fn heal(&self, one: usize, other: usize) {
        self.cluster.heal(TRIO[one], TRIO[other]);
        self.watch();
    }

    fn write(&self, node: usize, sectors: u64) {
        assert!(self.cluster.write(TRIO[node], Minor(0), sectors));
        self.watch();
    }

    /// The events so far bring each model to the state of a dump, except for
    /// counters.
    fn watch(&self) {
        let states = |mut state: State| {
            for resource in &mut state.resources {
                for device in &mut resource.devices {
                    device.statistics = Default::default();
                }
                let connections = resource.connections.iter_mut();
                for peer in connections.flat_map(|c| &mut c.peer_devices) {
                    peer.statistics = Default::default();
                }
            }
            state
        };
        for (watcher, node) in self.watchers.lock().unwrap().iter_mut().zip(&self.nodes) {
            while let Some(update) = watcher.try_update().unwrap() {
                assert!(!matches!(update, Update::Resynced(_)), "{update:?}");
            }
            let fresh = node.watch().unwrap().state().clone();
            assert_eq!(states(watcher.state().clone()), states(fresh));
        }
    }

    fn resource(&self, node: usize) -> Resource {
        let state = self.nodes[node].snapshot(TIMEOUT).unwrap();
        state.resource("r0").unwrap().clone()
    }

    fn disk(&self, node: usize) -> DiskState {
        self.resource(node).devices[0].disk_state
    }

    /// How a node sees the volume of another one.
    fn peer(&self, node: usize, peer: u32) -> PeerDevice {
        let resource = self.resource(node);
        let mut connections = resource.connections.into_iter();
        let found = connections.find(|c| c.peer_node_id == Some(NodeId(peer)));
        found.unwrap().peer_devices.remove(0)
    }

    fn all_in_sync(&self) {
        for node in 0..3 {
            let resource = self.resource(node);
            assert!(resource.is_in_sync(), "{node}: {resource:?}");
            for other in 0..3 {
                assert_eq!(split_brain(&resource, &self.resource(other)), []);
            }
            for connection in &resource.connections {
                let lacks = connection.peer_devices[0].statistics.out_of_sync;
                assert_eq!(lacks.0, 0, "{node} to {connection}");
            }
        }
    }
}

#[test]
fn three_blank_nodes_sync_and_each_becomes_primary_in_turn() {
    let trio = Trio::new(false);
    trio.cluster.hold_resync();
    for node in 0..3 {
        assert_eq!(trio.resource(node).day_zero(), Ok(()));
    }
    trio.done(0, Operation::InitializeFromHere { resource: r0() });
    for peer in [1, 2] {
        let seen = trio.peer(0, peer);
        assert_eq!(seen.replication, ReplicationState::SyncSource);
        assert_eq!(seen.progress().unwrap().left.0, SIZE);
    }
    assert_eq!(trio.peer(1, 2).replication, ReplicationState::Established);
    assert_eq!(trio.disk(2), DiskState::Inconsistent);
    trio.cluster.resync(u64::MAX);
    trio.watch();
    trio.all_in_sync();
    for primary in [0u32, 1, 2, 0] {
        if trio.resource(primary as usize).role != Role::Primary {
            trio.done(primary, Operation::Primary { resource: r0() });
        }
        for other in (0..3).filter(|other| *other != primary) {
            assert_eq!(trio.refused(other), ErrorKind::PeerIsPrimary);
        }
        trio.write(primary as usize, 100);
        trio.all_in_sync();
        assert!(trio.resource(primary as usize).safe_to_demote());
        trio.done(primary, Operation::Secondary { resource: r0() });
        for node in 0..3 {
            assert!(trio.resource(node).may_promote());
        }
    }
    // One node leaves on purpose; the others stay connected.
    trio.done(2, Operation::Down { resource: r0() });
    assert_eq!(trio.peer(0, 1).replication, ReplicationState::Established);
    assert_eq!(trio.peer(0, 2).replication, ReplicationState::Off);
}

/// The node learns of the Primary from the third node, and that its own data is
/// outdated.
#[test]
fn a_node_cut_off_from_only_the_primary_becomes_outdated() {
    let trio = Trio::in_sync();
    trio.cut(0, 1);
    assert_eq!(trio.disk(1), DiskState::Outdated);
    assert_eq!(trio.peer(2, 1).peer_disk_state, DiskState::Outdated);
    assert_eq!(trio.disk(2), DiskState::UpToDate);
    assert_eq!(trio.peer(0, 2).replication, ReplicationState::Established);
    trio.write(0, 800);
    for node in [0, 2] {
        assert_eq!(trio.peer(node, 1).statistics.out_of_sync.0, 800);
    }
    assert_eq!(trio.peer(0, 1).peer_disk_state, DiskState::Outdated);
    // The third node refuses.
    assert_eq!(trio.refused(1), ErrorKind::Refused);
    // The only data it sees depends on the Primary's.
    assert!(!trio.resource(1).may_promote());
    assert!(trio.resource(0).safe_to_demote());
    // Without a Primary, the third node provides what it lacks.
    trio.done(0, Operation::Secondary { resource: r0() });
    assert_eq!(trio.disk(1), DiskState::UpToDate);
    trio.heal(0, 1);
    trio.all_in_sync();

    // The link comes back while the Primary serves.
    trio.done(0, Operation::Primary { resource: r0() });
    trio.cut(0, 1);
    trio.write(0, 800);
    trio.heal(0, 1);
    trio.all_in_sync();
    // Both have lost the Primary: neither is outdated.
    trio.cut(0, 1);
    trio.cut(0, 2);
    for node in [1, 2] {
        assert_eq!(trio.disk(node), DiskState::UpToDate);
    }
}

#[test]
fn a_reconnected_node_resyncs_the_writes_it_missed() {
    let trio = Trio::in_sync();
    trio.cluster.hold_resync();
    trio.cut(0, 2);
    trio.cut(1, 2);
    trio.write(0, 800);
    assert_eq!(trio.disk(1), DiskState::UpToDate);
    // The role moves to another node meanwhile, and with it the record of
    // missing blocks.
    trio.done(0, Operation::Secondary { resource: r0() });
    trio.done(1, Operation::Primary { resource: r0() });
    trio.write(1, 200);
    assert_eq!(split_brain(&trio.resource(1), &trio.resource(2)), []);
    trio.heal(0, 2);
    // It does not reach the Primary, so what it gets is not current yet.
    assert_eq!(trio.peer(2, 0).replication, ReplicationState::SyncTarget);
    trio.cluster.resync(u64::MAX);
    trio.watch();
    assert_eq!(trio.peer(2, 0).replication, ReplicationState::Established);
    assert_eq!(trio.disk(2), DiskState::Inconsistent);
    trio.heal(1, 2);
    let seen = trio.peer(0, 2);
    assert_eq!(seen.replication, ReplicationState::SyncSource);
    assert_eq!(seen.progress().unwrap().total.unwrap().0, 1000);
    // The other copy is a possible source too, and waits.
    let waits = trio.peer(2, 1);
    assert_eq!(waits.replication, ReplicationState::PausedSyncT);
    assert!(waits.resync_suspended.dependency);
    // It becomes the source when the first one is disconnected.
    trio.cut(0, 2);
    let takes = trio.peer(2, 1);
    assert_eq!(takes.replication, ReplicationState::SyncTarget);
    assert!(!takes.resync_suspended.dependency);
    trio.cluster.resync(u64::MAX);
    trio.watch();
    trio.heal(0, 2);
    trio.all_in_sync();
}

#[test]
fn a_resync_reaches_a_node_through_an_intermediate_node() {
    let trio = Trio::in_sync();
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        trio.cut(one, other);
    }
    trio.write(0, 800);
    trio.done(0, Operation::Secondary { resource: r0() });
    trio.heal(1, 2);
    trio.heal(0, 2);
    assert_eq!(trio.peer(2, 1).statistics.out_of_sync.0, 0);
    let current = trio.resource(0).devices[0].statistics.current_uuid;
    assert_eq!(trio.resource(1).devices[0].statistics.current_uuid, current);
    trio.heal(0, 1);
    trio.all_in_sync();
}

/// Links and roles change at random. A node without all written data cannot
/// become Primary, so there is no split brain, and in the end all have the same
/// data.
#[test]
fn random_link_cuts_and_role_changes_end_with_all_nodes_in_sync() {
    let links = [(0, 1), (0, 2), (1, 2)];
    for seed in 0..15u64 {
        let trio = Trio::in_sync();
        let mut latest = 0;
        let mut random = seed;
        let mut below = |n: u64| {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            usize::try_from((random >> 33) % n).unwrap()
        };
        let generation = |node| trio.resource(node).devices[0].statistics.current_uuid;
        let primary = || (0..3).find(|node| trio.resource(*node).role == Role::Primary);
        for _ in 0..25 {
            let (node, (one, other)) = (below(3), links[below(3)]);
            match (below(5), primary()) {
                (0, _) => trio.cut(one, other),
                (1, _) => trio.heal(one, other),
                (2, Some(primary)) => {
                    let primary = u32::try_from(primary).unwrap();
                    trio.done(primary, Operation::Secondary { resource: r0() });
                }
                (_, Some(primary)) => {
                    latest = primary;
                    trio.write(primary, 8);
                }
                // Refused where the data is Outdated.
                (_, None) if generation(node) == generation(latest) => {
                    let _ = trio.nodes[node].primary(&r0(), TIMEOUT);
                    trio.watch();
                }
                _ => {}
            }
        }
        for (one, other) in links {
            trio.heal(one, other);
        }
        trio.all_in_sync();
    }
}

/// Both sides of a partition wrote; the side of two nodes stays together.
#[test]
fn a_split_brain_of_one_node_against_two_is_resolved_by_a_discard() {
    let trio = Trio::in_sync();
    trio.cut(0, 2);
    trio.cut(1, 2);
    trio.write(0, 800);
    trio.done(2, Operation::PromoteUnfenced { resource: r0() });
    trio.write(2, 64);
    trio.done(2, Operation::Secondary { resource: r0() });
    for node in [0, 1] {
        let parted = split_brain(&trio.resource(node), &trio.resource(2));
        assert_eq!(parted, [VolumeNumber(0)]);
        trio.heal(node, 2);
    }
    let alone = trio.resource(2).connections;
    assert!(alone.iter().all(|c| c.state == ConnectionState::StandAlone));
    assert!(trio.resource(0).connections[0].is_connected());
    let plan = trio.resource(2).discard_plan(&trio.to(0)).unwrap();
    let outcome = trio.nodes[2].discard_local_data(&plan, None, NetOptions::new(), TIMEOUT);
    assert_eq!(outcome.unwrap(), Outcome::Done);
    for (node, peer) in [(0, 2), (2, 1), (1, 2)] {
        let connect = Operation::Connect {
            connection: trio.to(peer),
            name: None,
            options: Box::new(NetOptions::new()),
        };
        trio.done(node, connect);
    }
    trio.all_in_sync();
}

#[test]
fn a_diskless_node_counts_as_no_copy_and_serves_from_its_peers() {
    let trio = Trio::new(true);
    assert_eq!(trio.resource(0).day_zero(), Ok(()));
    assert!(trio.resource(2).day_zero().is_err());
    trio.done(0, Operation::InitializeFromHere { resource: r0() });
    trio.all_in_sync();
    assert_eq!(trio.peer(0, 2).peer_disk_state, DiskState::Diskless);
    // It has no copy, so it does not count and cannot take over.
    trio.cut(0, 1);
    trio.cut(1, 2);
    trio.write(0, 800);
    assert_eq!(trio.peer(0, 2).statistics.out_of_sync.0, 0);
    assert!(!trio.resource(0).safe_to_demote());
    trio.heal(0, 1);
    trio.heal(1, 2);
    trio.all_in_sync();
    // It serves from the copies of the others, as long as one is left.
    trio.done(0, Operation::Secondary { resource: r0() });
    trio.done(2, Operation::Primary { resource: r0() });
    trio.cut(0, 1);
    trio.cut(0, 2);
    trio.write(2, 800);
    assert_eq!(trio.peer(1, 0).statistics.out_of_sync.0, 800);
    let disconnect = Operation::Disconnect {
        connection: trio.to(1),
    };
    let error = trio.nodes[2].run(&disconnect, TIMEOUT).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoCurrentData);
    trio.cut(1, 2);
    assert_eq!(trio.resource(2).role, Role::Primary);
    assert!(!trio.cluster.write("node3", Minor(0), 8));
    trio.heal(1, 2);
    trio.heal(0, 2);
    trio.heal(0, 1);
    trio.all_in_sync();
}

#[test]
fn a_second_connection_of_a_resource_is_refused_on_drbd_84() {
    let pair = Pair::in_sync(Dialect::V84);
    for (local, remote, ret_code) in [
        ("10.0.0.1:7788", "10.0.0.3:7788", 102),
        ("10.0.0.1:7789", "10.0.0.2:7788", 103),
        ("10.0.0.1:7789", "10.0.0.3:7788", 125),
    ] {
        let addresses = AddressPair {
            local: local.parse().unwrap(),
            remote: remote.parse().unwrap(),
        };
        let connect = Operation::Connect {
            connection: ConnectionRef::only(r0()).addresses(addresses),
            name: None,
            options: Box::new(NetOptions::new()),
        };
        let error = pair.nodes[0].run(&connect, TIMEOUT).unwrap_err();
        assert_eq!(error.ret_code(), Some(ret_code), "{error}");
    }
    let state = pair.nodes[0].snapshot(TIMEOUT).unwrap();
    assert!(state.resource("r0").unwrap().is_in_sync());
}

/// A node, and the threads that opened sockets to it.
#[derive(Debug)]
struct Opened(FakeNode, Arc<Mutex<Vec<ThreadId>>>);

impl Connector for Opened {
    type Transport = FakeSocket;

    fn open(&self) -> io::Result<FakeSocket> {
        self.1.lock().unwrap().push(std::thread::current().id());
        self.0.open()
    }
}

#[test]
fn snapshots_reuse_one_socket_and_use_a_thread_only_with_a_timeout() {
    let me = std::thread::current().id();
    for (limit, here) in [(TIMEOUT, false), (Duration::MAX, true)] {
        let pair = Pair::in_sync(Dialect::V84);
        let threads = Arc::default();
        let node = Opened(pair.cluster.node("node1"), Arc::clone(&threads));
        let mut drbd = Drbd::with_connector(node).unwrap();
        threads.lock().unwrap().clear();
        for extents in [300u32, 400, 500] {
            // A change between two snapshots disturbs neither.
            let change = Operation::ChangeDiskOptions {
                minor: Minor(0),
                base: Base::Current,
                options: Box::new(DiskOptions::new().al_extents(extents)),
            };
            assert_eq!(pair.nodes[0].run(&change, TIMEOUT).unwrap(), Outcome::Done);
            let state = drbd.snapshot(limit).unwrap();
            assert!(state.consistent);
            assert_eq!(state.resources, pair.cluster.state("node1").resources);
        }
        let opened = threads.lock().unwrap().clone();
        assert_eq!(opened.len(), 1);
        assert_eq!(opened[0] == me, here);
        // After the module was loaded again its groups may have other numbers.
        drbd.reopen().unwrap();
        drbd.snapshot(limit).unwrap();
        assert_eq!(threads.lock().unwrap().len(), 3);
    }
}

#[test]
fn calls_fail_while_the_module_is_unloaded_and_work_after_a_reload() {
    let pair = Pair::in_sync(Dialect::V9);
    let mut drbd = Drbd::with_connector(pair.cluster.node("node1")).unwrap();
    let mut watcher = drbd.watch().unwrap();
    pair.cluster.unload_module("node1");
    assert_eq!(
        watcher.wait_for(TIMEOUT, |_| false).unwrap_err().kind(),
        ErrorKind::ModuleNotLoaded
    );
    assert_eq!(
        drbd.snapshot(TIMEOUT).unwrap_err().kind(),
        ErrorKind::ModuleNotLoaded
    );
    pair.cluster.load_module("node1");
    assert_eq!(drbd.watch().unwrap_err().kind(), ErrorKind::ModuleNotLoaded);
    while watcher
        .next_update(Duration::from_millis(50))
        .unwrap()
        .is_some()
    {}
    assert_eq!(watcher.state().resources, []);
    drbd.reopen().unwrap();
    assert_eq!(drbd.snapshot(TIMEOUT).unwrap().resources, []);
    let new = Operation::NewResource {
        resource: r0(),
        node_id: Some(NodeId(0)),
        options: ResourceOptions::new(),
    };
    assert_eq!(drbd.run(&new, TIMEOUT).unwrap(), Outcome::Done);
    watcher
        .wait_for(TIMEOUT, |s| s.resource("r0").is_some())
        .unwrap();
}

/// A poll loop as programs without tokio write it.
#[test]
fn polling_the_watchers_descriptor_delivers_state_changes() {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    let pair = Pair::in_sync(Dialect::V84);
    let mut watcher = pair.nodes[1].watch().unwrap();
    let cluster = pair.cluster.clone();
    let cutter = std::thread::spawn(move || cluster.cut("node1", "node2"));
    let connecting = |s: &drbd_nl::State| {
        s.resource("r0").unwrap().connections[0].state == ConnectionState::Connecting
    };
    while !connecting(watcher.state()) {
        let mut fds = [PollFd::new(watcher.as_fd(), PollFlags::POLLIN)];
        assert_ne!(poll(&mut fds, PollTimeout::from(60_000u16)).unwrap(), 0);
        while watcher.try_update().unwrap().is_some() {}
    }
    cutter.join().unwrap();
}

#[test]
fn invalid_names_numbers_and_addresses_are_refused() {
    for name in [
        "",
        "all",
        "a b",
        "a/b",
        "\u{7f}",
        &"x".repeat(128),
        &"x".repeat(300),
    ] {
        assert!(ResourceName::new(name).is_err(), "{name:?}");
    }
    for dialect in BOTH {
        let pair = Pair::in_sync(dialect);
        let one = &pair.nodes[0];
        let minor = |minor, volume| Operation::NewMinor {
            resource: r0(),
            volume: VolumeNumber(volume),
            minor: Minor(minor),
            options: DeviceOptions::new(),
        };
        let huge = ResourceName::from_kernel(&[b'x'; 70_000]);
        let nul = ResourceName::from_kernel(b"r\0");
        for operation in [
            minor(1 << 20, 1),
            minor(1, 65_536),
            minor(u32::MAX, 1),
            Operation::ChangeDiskOptions {
                minor: Minor(0),
                base: Base::Current,
                options: Box::new(DiskOptions::new().al_extents(3u32)),
            },
            Operation::Down { resource: huge },
            Operation::Down { resource: nul },
        ] {
            let error = one.run(&operation, TIMEOUT).unwrap_err();
            let kind = error.kind();
            assert_eq!(kind, ErrorKind::InvalidInput, "{operation}: {error}");
        }
        // The two ends of a path cannot have different address families.
        let mixed = AddressPair {
            local: "10.0.0.9:1".parse().unwrap(),
            remote: "[::1]:1".parse().unwrap(),
        };
        let path = ConnectionRef::only(r0())
            .addresses(mixed)
            .peer_node_id(NodeId(40));
        let wrong = Operation::Connect {
            connection: path,
            name: Some("far".into()),
            options: Box::new(NetOptions::new()),
        };
        let error = one.run(&wrong, TIMEOUT).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
        assert!(error.to_string().contains("10.0.0.9"), "{error}");
        // A name that is not UTF-8 is kept, and JSON of it is well-formed.
        let strange = ResourceName::from_kernel(b"r\xff\"\n");
        let new = Operation::NewResource {
            resource: strange.clone(),
            node_id: Some(NodeId(0)),
            options: ResourceOptions::new(),
        };
        assert_eq!(one.run(&new, TIMEOUT).unwrap(), Outcome::Done);
        let state = one.snapshot(TIMEOUT).unwrap();
        assert!(state.resources.iter().any(|r| r.name == strange));
        let json = serde_json::to_string(&drbd_nl::json::Status(&state)).unwrap();
        let back: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(back.as_array().unwrap().len(), 2);
        assert_eq!(one.down(&strange, TIMEOUT).unwrap(), Outcome::Done);
    }
}
