//! Three nodes with DRBD 9 and three simulated ones: the same steps have the
//! same results.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

#[path = "common/several.rs"]
mod several;

use drbd_nl::testing::{FakeCluster, FakeNode};
use drbd_nl::{Dialect, Drbd, Minor, Operation, ResourceName, State};
use std::time::Duration;
use uml_lab::Lab;

const NODES: [&str; 3] = ["node1", "node2", "node3"];
const TIMEOUT: Duration = Duration::from_secs(60);

const CONF: &str = "resource r0 {
    options { auto-promote no; quorum off; }
    net { protocol C; ping-int 1; timeout 10; connect-int 1; }
    volume 0 { device minor 0; disk /dev/ubda; meta-disk internal; }
    on node1 { node-id 0; address 10.0.254.1:7700; }
    on node2 { node-id 1; address 10.0.254.2:7700; }
    on node3 { node-id 2; address 10.0.254.3:7700; }
    connection-mesh { hosts node1 node2 node3; }
}\n";

#[derive(Clone, Copy, Debug)]
enum Step {
    Primary(usize),
    /// Another one is Primary.
    RefusedPrimary(usize),
    Secondary(usize),
    Write(usize),
    Cut(usize, usize),
    Heal(usize, usize),
}

const STORY: &[Step] = &[
    // One link alone.
    Step::RefusedPrimary(1),
    Step::Cut(0, 1),
    Step::Write(0),
    Step::RefusedPrimary(1),
    Step::Secondary(0),
    Step::Heal(0, 1),
    Step::Primary(0),
    Step::Cut(0, 1),
    Step::Write(0),
    Step::Heal(0, 1),
    // A node is disconnected, the role moves, and it returns link by link.
    Step::Cut(0, 2),
    Step::Cut(1, 2),
    Step::Write(0),
    Step::Secondary(0),
    Step::Primary(1),
    Step::Write(1),
    Step::Heal(0, 2),
    Step::Heal(1, 2),
    // Both have lost the Primary.
    Step::Cut(0, 1),
    Step::Cut(1, 2),
    Step::Primary(0),
    Step::Write(0),
    // Both write. Which of them becomes StandAlone when they meet again is
    // random.
    Step::Write(1),
];

struct Fake {
    cluster: FakeCluster,
    nodes: [Drbd<FakeNode>; 3],
}

fn r0() -> ResourceName {
    ResourceName::new("r0").unwrap()
}

impl Fake {
    fn new() -> Self {
        let cluster = FakeCluster::new(Dialect::V9, NODES);
        let nodes = NODES.map(|name| {
            cluster.add_disk(name, several::DISK, 60_000);
            Drbd::with_connector(cluster.node(name)).unwrap()
        });
        let fake = Self { cluster, nodes };
        for (at, node) in (0..).zip(&fake.nodes) {
            for operation in several::up(&NODES, at, None) {
                node.run(&operation, TIMEOUT).unwrap().done().unwrap();
            }
        }
        let initialize = Operation::InitializeFromHere { resource: r0() };
        fake.nodes[0]
            .run(&initialize, TIMEOUT)
            .unwrap()
            .done()
            .unwrap();
        fake
    }

    fn take(&self, step: Step) {
        let (cluster, nodes) = (&self.cluster, &self.nodes);
        match step {
            Step::Primary(at) => nodes[at].primary(&r0(), TIMEOUT).unwrap().done().unwrap(),
            Step::RefusedPrimary(_) => {}
            Step::Secondary(at) => nodes[at].secondary(&r0(), TIMEOUT).unwrap().done().unwrap(),
            Step::Write(at) => assert!(cluster.write(NODES[at], Minor(0), 512)),
            Step::Cut(one, other) => cluster.cut(NODES[one], NODES[other]),
            Step::Heal(one, other) => cluster.heal(NODES[one], NODES[other]),
        }
    }

    fn seen(&self) -> Vec<String> {
        NODES
            .into_iter()
            .map(|name| in_words(&self.cluster.state(name)))
            .collect()
    }
}

/// Roles, disks and connections.
fn in_words(state: &State) -> String {
    let resource = state.resource("r0").unwrap();
    let mut words = format!("{} {}", resource.role, resource.devices[0].disk_state);
    for connection in &resource.connections {
        let peer = &connection.peer_devices[0];
        words += &format!(
            "; {}: {} {} {} {}",
            connection.peer_node_id.unwrap(),
            connection.state,
            connection.peer_role,
            peer.replication,
            peer.peer_disk_state
        );
    }
    words
}

/// After each step every node sees the same.
#[test]
#[ignore = "needs DRBD 9"]
fn drbd9_the_fake_matches_three_real_nodes_after_every_step() {
    let mut builder = Lab::builder()
        .name("drbd-nl-three")
        .packages(["drbd-utils"]);
    for name in NODES {
        builder = builder.node(name, |n| n.disk("32M"));
    }
    let Some(lab) = builder
        .wire("repl", |mut wire| {
            for (name, host) in NODES.into_iter().zip(1..) {
                wire = wire.port(name, format!("10.0.254.{host}/24"));
            }
            wire
        })
        .start_for_test()
    else {
        return;
    };
    let run = |at: usize, command: &str| {
        let sh = uml_lab::Command::new("sh")
            .args(["-c", command])
            .deadline(TIMEOUT);
        lab.node(NODES[at]).run(sh).unwrap()
    };
    let ok = |at: usize, command: &str| {
        let output = run(at, command);
        assert!(output.status.success(), "{command}: {output:?}");
        output
    };
    for (at, name) in NODES.into_iter().enumerate() {
        let node = lab.node(name);
        node.load_module("drbd", ["usermode_helper=/bin/true"])
            .unwrap();
        node.write_file("/etc/drbd.conf", CONF, 0o600).unwrap();
        ok(
            at,
            "drbdadm create-md --force --max-peers 3 r0 && drbdadm up r0",
        );
    }
    let seen = || -> Vec<String> {
        (0..3)
            .map(|at| {
                let output = ok(at, "drbdsetup status r0 --json");
                let all: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
                let text = |value: &serde_json::Value| value.as_str().unwrap_or("?").to_owned();
                let r = &all[0];
                let mut words = format!(
                    "{} {}",
                    text(&r["role"]),
                    text(&r["devices"][0]["disk-state"])
                );
                let mut connections = r["connections"].as_array().unwrap().clone();
                connections.sort_by_key(|c| c["peer-node-id"].as_u64());
                for c in connections {
                    let peer = &c["peer_devices"][0];
                    words += &format!(
                        "; {}: {} {} {} {}",
                        c["peer-node-id"],
                        text(&c["connection-state"]),
                        text(&c["peer-role"]),
                        text(&peer["replication-state"]),
                        text(&peer["peer-disk-state"])
                    );
                }
                words
            })
            .collect()
    };
    let same = |what: &str, expected: &[String]| {
        let mut real = seen();
        for _ in 0..120 {
            if real == expected {
                println!("{what}: {real:#?}");
                return;
            }
            std::thread::sleep(Duration::from_millis(500));
            real = seen();
        }
        panic!("{what}: {real:#?}, and the fake has {expected:#?}");
    };
    let wire = lab.wire("repl");
    ok(
        0,
        "drbdsetup wait-connect-resource r0 && drbdadm primary --force r0",
    );
    let fake = Fake::new();
    same("first sync", &fake.seen());
    for step in STORY {
        match *step {
            Step::Primary(at) => drop(ok(at, "drbdadm primary r0")),
            Step::RefusedPrimary(at) => {
                let output = run(at, "drbdsetup primary r0");
                let text = String::from_utf8_lossy(&output.stderr);
                let error = fake.nodes[at].primary(&r0(), TIMEOUT).unwrap_err();
                let code = format!("({})", error.ret_code().unwrap());
                assert!(text.contains(&code), "{text}, and the fake says {error}");
            }
            Step::Secondary(at) => drop(ok(at, "drbdadm secondary r0")),
            Step::Write(at) => {
                ok(
                    at,
                    "dd if=/dev/urandom of=/dev/drbd0 bs=64k count=4 oflag=direct",
                );
            }
            Step::Cut(one, other) => {
                wire.cut(NODES[one], NODES[other]);
                wire.cut(NODES[other], NODES[one]);
            }
            Step::Heal(one, other) => {
                wire.heal(NODES[one], NODES[other]);
                wire.heal(NODES[other], NODES[one]);
            }
        }
        fake.take(*step);
        same(&format!("{step:?}"), &fake.seen());
    }
}
