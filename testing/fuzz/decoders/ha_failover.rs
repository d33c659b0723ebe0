//! The peer protocol, another node's facts, the agent's status, Pacemaker's configuration, and the marker.
//!
//! The byte 0xff, which no text contains, stands for the largest number: a fuzzer would rarely find its 20 digits.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, Cursor};
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use ha_core::exec::world::World;
use ha_failover::peer::{Line, Peer, Session};
use ha_failover::sim::{Model, SimWorld};
use ha_failover::status::Overview;
use ha_failover::{Facts, Placement, Request, Resource, Status, fuzz, plan};
use ha_node::state::marker::{self, Marker};
use nix::fcntl::{Flock, FlockArg};

/// Added to a choice for a resource of three nodes.
pub const THREE_NODES: u8 = 128;
/// The only ledger that a marker may name: the fuzzer must not choose a file to be read.
pub const LEDGER: &str = "/nonexistent/ledger.json";

/// What node1 sees while it serves: with two nodes, and with three.
pub static HERE: LazyLock<[Status; 2]> = LazyLock::new(|| {
    let two = include_str!("../../../failover/ha-failover/examples/placement.toml");
    let third = "\n[[resource.node]]\nname = \"node3\"\naddress = \"10.0.254.3\"\n[resource.fence]";
    [two, &two.replace("\n[resource.fence]", third)].map(|text| {
        let resource = &Placement::parse(text, "fuzz.toml").unwrap().resources[0];
        Status::of(resource, facts_in(Model::serving(resource), "node1"))
    })
});

/// What a node of a simulated cluster sees.
pub fn facts_in(cluster: Model, node: &str) -> Facts {
    let cluster = Rc::new(RefCell::new(cluster));
    SimWorld::new(&cluster, node).facts().unwrap()
}

/// Gives `bytes` to the decoder that `choice` selects, and tells whether it accepted them.
pub fn read(choice: u8, bytes: &[u8]) -> bool {
    let parts: Vec<_> = bytes.split(|byte| *byte == 0xff).collect();
    let bytes = &parts.join(u64::MAX.to_string().as_bytes())[..];
    let here = &HERE[usize::from(choice / THREE_NODES)];
    match choice % THREE_NODES % 6 {
        0 => fuzz::questions(bytes) > 0,
        1 => answers(here, bytes),
        2 => serde_json::from_slice(bytes).is_ok_and(|(request, facts)| {
            judge(here, &request, facts);
            true
        }),
        3 => serde_json::from_slice(bytes).is_ok_and(|told| {
            let health = fuzz::agent_status(&here.resource, &told);
            let mut status = here.clone();
            status.warn(Some(&health));
            shown(&status.to_string());
            health.runs
        }),
        4 => fuzz::pacemaker(&String::from_utf8_lossy(bytes), "r0", "node2"),
        _ => marker(&here.resource, bytes),
    }
}

/// A node that sends these bytes, whatever it is asked.
struct Sends(Vec<u8>);

impl Peer for Sends {
    fn node(&self) -> &str {
        "node2"
    }

    fn connect(&self) -> ha_failover::Result<Line> {
        Ok(Line {
            from: Box::new(Cursor::new(self.0.clone())),
            to: Box::new(io::sink()),
            complaints: None,
            program: None,
        })
    }
}

fn answers(here: &Status, bytes: &[u8]) -> bool {
    let session = Session::open(&Sends(bytes.to_vec()));
    let Ok(values) = session.and_then(|mut s| s.statuses(None, false, Duration::from_secs(10)))
    else {
        return false;
    };
    let overview = fuzz::answers(here, "node2", &values);
    shown(&overview.to_string());
    overview.nodes["node2"].unknown.is_none()
}

/// Plans with the facts of another node, and gives the verdicts.
fn judge(here: &Status, request: &Request, facts: Facts) {
    match plan(&facts, &here.resource, request) {
        Ok(plan) => drop((
            plan.to_string(),
            plan.deadline_ms(),
            plan.predicted_gap_ms(),
        )),
        Err(refusal) => {
            assert!(!refusal.findings.is_empty());
            drop(refusal.to_string());
        }
    }
    let mut status = Status::of(&here.resource, facts);
    status.warn(None);
    drop(status.to_json());
    shown(&status.to_string());
    shown(&Overview::of(&here.resource, &[here.clone(), status]).to_string());
}

/// Nothing that another node says controls the terminal.
fn shown(text: &str) {
    assert!(!text.contains(['\x1b', '\r', '\u{9b}']), "{text:?}");
}

/// The word `BOOT` stands for the id of this boot.
fn marker(resource: &Resource, bytes: &[u8]) -> bool {
    let boot_id = node_ops::host::boot_id().unwrap();
    let text = String::from_utf8_lossy(bytes).replace("BOOT", &boot_id);
    if serde_json::from_str::<Marker>(&text).is_ok_and(|m| m.ledger != Path::new(LEDGER)) {
        return false;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(&resource.name);
    fs::write(&path, text).unwrap();
    let _held = Flock::lock(File::open(path).unwrap(), FlockArg::LockExclusive).unwrap();
    let peer = IpAddr::from([10, 0, 254, 2]);
    marker::holds(dir.path(), resource.name.as_ref(), Some(peer)).is_ok_and(|marker| {
        assert_eq!((&marker.resource, marker.epoch), (&resource.name, 0));
        assert_eq!(marker.boot_id, boot_id);
        assert!(marker.off.values().any(|all| all.contains(&peer)));
        true
    })
}
