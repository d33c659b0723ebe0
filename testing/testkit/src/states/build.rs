//! Builds the facts of a healthy cluster, and the snapshot that a node derives from facts.
#![allow(
    clippy::field_reassign_with_default,
    reason = "facts have no other constructor"
)]

use ha_failover::agent::Health;
use ha_failover::facts::{
    ContainerFacts, ContainerState, Disk, Drbd, Link, PeerFacts, PeerVolume, Role, StoreMount,
    VolumeFacts,
};
use ha_failover::preflight::Report;
use ha_failover::status::{Overview, Status};
use ha_failover::watch::{Durations, Snapshot, Store};
use ha_failover::{Facts, Finding, Placement};
use serde_json::json;

const PLACEMENT: &str = r#"
version = 2
[[resource]]
name = "r0"
mount = "/srv/store1"
lxcpath = "/srv/store1/containers"
node = [{ name = "node1", address = "10.0.254.1" }, { name = "node2", address = "10.0.254.2" }]
[resource.fence]
method = "command"
status = ["/usr/local/sbin/power", "status", "{node}"]
off = ["/usr/local/sbin/power", "off", "{node}"]
[[resource.container]]
name = "app"
[[resource.container]]
name = "db"
"#;

/// A node of a healthy cluster in which node1 is active.
pub(super) fn node(name: &str) -> Facts {
    let (active, other) = match name {
        "node1" => (true, "node2"),
        _ => (false, "node1"),
    };
    let role = |active| {
        if active {
            Role::Primary
        } else {
            Role::Secondary
        }
    };
    let mut facts = Facts::default();
    facts.node = name.into();
    facts.resource = "r0".into();
    facts.privileged = true;
    facts.conf.protocol = Some("C".into());
    facts.conf.peers.insert(other.into(), Default::default());
    let volume =
        json!({"minor": 0, "device": "/dev/drbd0", "disk": "/dev/sdb1", "peer_minors": {other: 0}});
    let volume = serde_json::from_value(volume).unwrap();
    facts.conf.volumes.insert(0, volume);
    facts.module.loaded = true;
    let mut drbd = Drbd::bare();
    drbd.role = role(active);
    drbd.fencing = Some("resource-and-stonith".into());
    let mut volume = VolumeFacts::new(0, Disk::UpToDate);
    volume.size = Some(4000 << 20);
    drbd.volumes.insert(0, volume);
    let mut peer = PeerFacts::unknown();
    (peer.link, peer.role) = (Some(Link::Connected), role(!active));
    peer.volumes.insert(0, PeerVolume::new(Disk::UpToDate));
    drbd.peers.insert(other.into(), peer);
    facts.drbd = Some(drbd);
    facts.boot_id = "this one".into();
    let seen = json!({"boot_id": "this one", "at": "2026-12-31T11:59:58Z", "uuid": null});
    facts.ledger.current = serde_json::from_value(seen).unwrap();
    facts.ledger.epoch = 2;
    facts.ledger.owner = Some("node1".into());
    facts.ledger.serving = active;
    facts.mount.point_exists = true;
    facts.mount.lxcpath_exists = active;
    for name in ["app", "db"] {
        let running = active.then_some(ContainerState::Running);
        let container = ContainerFacts::new(running);
        facts.containers.insert(name.into(), container);
    }
    if active {
        let mut store = StoreMount::default();
        store.source = "/dev/drbd0".into();
        (store.size, store.free) = (Some(4000 << 20), Some(2500 << 20));
        facts.mount.store = Some(store);
    }
    facts
}

/// The snapshot of the first node. A node without facts is unreachable.
pub(super) fn observe(nodes: Vec<Facts>) -> Snapshot {
    observe_with(nodes, &|_| {}, &[])
}

/// Also changes the first node's agent, and gives the standby these preflight findings.
pub(super) fn observe_with(
    nodes: Vec<Facts>,
    change: &dyn Fn(&mut Health),
    findings: &[Finding],
) -> Snapshot {
    let mut agent = Health::default();
    (agent.runs, agent.needs_watchdog, agent.watchdog) = (true, true, Some(true));
    if nodes[0].ledger.serving {
        agent.lease_left_s = Some(27);
        agent.ready = [("app".into(), true), ("db".into(), true)].into();
    }
    change(&mut agent);
    let mut text = PLACEMENT.replace("r0", &nodes[0].resource);
    if nodes.len() > 2 {
        text = text.replace(
            "}]",
            r#"}, { name = "node3", address = "10.0.254.3", kind = "diskless" }]"#,
        );
    }
    let placement = Placement::parse(&text, "placement.toml").unwrap();
    let resource = &placement.resources[0];
    let here = nodes[0].node.clone();
    let mut nodes: Vec<_> = nodes.into_iter().map(|f| Status::of(resource, f)).collect();
    nodes[0].warn(Some(&agent));
    for status in nodes.iter_mut().take(2) {
        let mut report = Report::default();
        report.fence_age_s = Some(42);
        if !status.facts.ledger.serving {
            (report.requirements_checked, report.liblxc_age_s) = (true, Some(130));
            report.findings = findings.to_vec();
        }
        status.preflight = Some(report);
    }
    let mut store = Store::new(&here, &nodes[0], Overview::of(resource, &nodes));
    store.agent = Some(agent);
    let figures = json!({
        "disks": {"0": [4096, 8192]}, "peers": {"node2": {"0": [0, 8192]}}, "promotion_score": 10102, "unallocated": 300,
        "operations": {
            "ended": {"start": {"done": 1}}, "steps": {"mount": Durations::of(40)},
            "last": [{"began": "2026-12-31T10:00:00Z", "request": "start", "outcome": "done", "gap_ms": 900}],
        },
    });
    store.figures = serde_json::from_value(figures).unwrap();
    Snapshot::new(&here, "2026-12-31T12:00:05Z".into(), vec![store])
}

pub(super) fn drbd(facts: &mut Facts) -> &mut Drbd {
    facts.drbd.as_mut().unwrap()
}

pub(super) fn peer(facts: &mut Facts) -> &mut PeerFacts {
    drbd(facts).peers.values_mut().next().unwrap()
}

pub(super) fn replica(facts: &mut Facts) -> &mut PeerVolume {
    peer(facts).volumes.get_mut(&0).unwrap()
}

pub(super) fn disk(facts: &mut Facts, state: Disk) {
    drbd(facts).volumes.get_mut(&0).unwrap().disk = state;
}

pub(super) fn store(facts: &mut Facts) -> &mut StoreMount {
    facts.mount.store.as_mut().unwrap()
}

pub(super) fn disconnect(facts: &mut Facts) {
    let peer = peer(facts);
    (peer.link, peer.role) = (Some(Link::Connecting), Role::Unknown);
    replica(facts).disk = Disk::Unknown;
}

/// Turns the active node into a Secondary.
pub(super) fn stop(facts: &mut Facts) {
    drbd(facts).role = Role::Secondary;
    (
        facts.mount.store,
        facts.mount.lxcpath_exists,
        facts.ledger.serving,
    ) = (None, false, false);
    facts
        .containers
        .values_mut()
        .for_each(|container| container.state = None);
}

pub(super) fn suspend(facts: &mut Facts) {
    disconnect(facts);
    drbd(facts).suspended = Some("fencing".into());
    drbd(facts).suspended_for_fencing = true;
}

/// node2 after it has taken over from node1.
pub(super) fn successor() -> Facts {
    let (mut facts, active) = (node("node2"), node("node1"));
    disconnect(&mut facts);
    drbd(&mut facts).role = Role::Primary;
    (facts.mount, facts.containers) = (active.mount, active.containers);
    (facts.ledger.owner, facts.ledger.epoch, facts.ledger.serving) =
        (Some("node2".into()), 3, true);
    facts
}

/// A healthy cluster with node3 as its diskless tiebreaker.
pub(super) fn with_tiebreaker() -> Vec<Facts> {
    let [mut one, mut two, mut three] = ["node1", "node2", "node3"].map(node);
    let mut other = peer(&mut one).clone();
    drbd(&mut three).peers.insert("node2".into(), other.clone());
    disk(&mut three, Disk::Diskless);
    other.diskless = true;
    other.volumes.insert(0, PeerVolume::new(Disk::Diskless));
    for facts in [&mut one, &mut two] {
        drbd(facts).peers.insert("node3".into(), other.clone());
        facts.conf.peers.insert("node3".into(), Default::default());
    }
    vec![one, two, three]
}
