//! States of a store by name, for the tests of what shows them: recorded ones, and what `status` says of facts. And which
//! fault of docs/internals/faults.md leads to which state.
#![allow(
    clippy::field_reassign_with_default,
    clippy::unwrap_used,
    reason = "tests; facts have no other constructor"
)]

use ha_failover::agent::Health;
use ha_failover::facts::{
    ContainerFacts, ContainerState, Disk, Drbd, Link, PeerFacts, PeerVolume, QuorumFacts,
    Replication, Role, StoreMount, VolumeFacts,
};
use ha_failover::status::{Overview, Status};
use ha_failover::watch::{Durations, Job, JobKind, Picture, Store};
use ha_failover::{Facts, Placement};
use serde_json::{Value, json};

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

pub(crate) fn states() -> Vec<(String, Picture)> {
    let lines = include_str!("../../src/bin/failover/watch/states.jsonl").lines();
    let read = |line: &str| {
        let value: Value = serde_json::from_str(line).unwrap();
        let name = value["state"].as_str().unwrap().to_owned();
        let picture = serde_json::from_value(value["picture"].clone()).unwrap();
        (name, picture)
    };
    let seen = of_facts()
        .into_iter()
        .map(|(name, picture)| (name.to_owned(), picture));
    lines.map(read).chain(seen).collect()
}

/// A node of a cluster that is well: node1 serves.
fn node(name: &str) -> Facts {
    let (serves, other) = match name {
        "node1" => (true, "node2"),
        _ => (false, "node1"),
    };
    let role = |serves| {
        if serves {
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
    drbd.role = role(serves);
    drbd.fencing = Some("resource-and-stonith".into());
    let mut volume = VolumeFacts::new(0, Disk::UpToDate);
    volume.size = Some(4000 << 20);
    drbd.volumes.insert(0, volume);
    let mut peer = PeerFacts::unknown();
    (peer.link, peer.role) = (Some(Link::Connected), role(!serves));
    peer.volumes.insert(0, PeerVolume::new(Disk::UpToDate));
    drbd.peers.insert(other.into(), peer);
    facts.drbd = Some(drbd);
    facts.boot_id = "this one".into();
    let seen = json!({"boot_id": "this one", "at": "2026-12-31T11:59:58Z", "uuid": null});
    facts.ledger.current = serde_json::from_value(seen).unwrap();
    facts.ledger.epoch = 2;
    facts.ledger.owner = Some("node1".into());
    facts.ledger.serving = serves;
    facts.mount.point_exists = true;
    facts.mount.lxcpath_exists = serves;
    for name in ["app", "db"] {
        let running = serves.then_some(ContainerState::Running);
        let container = ContainerFacts::new(running);
        facts.containers.insert(name.into(), container);
    }
    if serves {
        let mut store = StoreMount::default();
        store.source = "/dev/drbd0".into();
        (store.size, store.free) = (Some(1000), Some(500));
        facts.mount.store = Some(store);
    }
    facts
}

/// What node1 shows when these are the facts of the nodes; one that is missing does not answer.
fn shown(nodes: Vec<Facts>) -> Picture {
    shown_with(nodes, &|_| {})
}

/// The same after a change to the agent of the node that looks.
fn shown_with(nodes: Vec<Facts>, change: &dyn Fn(&mut Health)) -> Picture {
    let mut agent = Health::default();
    (agent.runs, agent.needs_watchdog, agent.watchdog) = (true, true, Some(true));
    if nodes[0].ledger.serving {
        agent.lease_left_s = Some(27);
        agent.ready = [("app".into(), true), ("db".into(), true)].into();
    }
    change(&mut agent);
    let placement = Placement::parse(PLACEMENT, "placement.toml").unwrap();
    let resource = placement.resource("r0").unwrap();
    let here = nodes[0].node.clone();
    let mut nodes: Vec<_> = nodes.into_iter().map(|f| Status::of(resource, f)).collect();
    nodes[0].warn(Some(&agent));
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
    Picture::new(&here, "2026-12-31T12:00:05Z".into(), vec![store])
}

fn drbd(facts: &mut Facts) -> &mut Drbd {
    facts.drbd.as_mut().unwrap()
}

fn peer(facts: &mut Facts) -> &mut PeerFacts {
    drbd(facts).peers.values_mut().next().unwrap()
}

fn copy(facts: &mut Facts) -> &mut PeerVolume {
    peer(facts).volumes.get_mut(&0).unwrap()
}

fn disk(facts: &mut Facts, state: Disk) {
    drbd(facts).volumes.get_mut(&0).unwrap().disk = state;
}

fn store(facts: &mut Facts) -> &mut StoreMount {
    facts.mount.store.as_mut().unwrap()
}

fn apart(facts: &mut Facts) {
    let peer = peer(facts);
    (peer.link, peer.role) = (Some(Link::Connecting), Role::Unknown);
    copy(facts).disk = Disk::Unknown;
}

fn of_facts() -> Vec<(&'static str, Picture)> {
    let both = |change: &dyn Fn(&mut Facts, &mut Facts)| {
        let (mut one, mut two) = (node("node1"), node("node2"));
        change(&mut one, &mut two);
        shown(vec![one, two])
    };
    let one = |change: &dyn Fn(&mut Facts)| both(&|one, _| change(one));
    let agent =
        |change: &dyn Fn(&mut Health)| shown_with(vec![node("node1"), node("node2")], change);
    vec![
        ("calm", one(&|_| {})),
        (
            "agent-not-able",
            agent(&|a| a.engine = Some("etcd does not answer: timeout".into())),
        ),
        ("agent-dead", agent(&|a| *a = Health::default())),
        (
            "disarmed",
            agent(&|a| a.disarmed = Some("Ann: a new switch".into())),
        ),
        (
            "held",
            agent(&|a| {
                a.held = Some("container app is not ready on any node".into());
                a.ready.insert("app".into(), false);
            }),
        ),
        (
            "fencing-failed",
            agent(&|a| a.fencing_failed = Some("node2 cannot be proved to be off".into())),
        ),
        ("scrub", {
            let (mut picture, mut job) = (one(&|_| {}), Job::new(JobKind::Scrub, 4 << 20, 4 << 20));
            (job.left, job.seen_for) = (3 << 20, 10.0);
            picture.stores[0].jobs.push(job);
            picture
        }),
        ("no-watchdog", agent(&|a| a.watchdog = Some(false))),
        (
            "serves-alone",
            shown(vec![{
                let mut one = node("node1");
                apart(&mut one);
                copy(&mut one).disk = Disk::Outdated;
                one
            }]),
        ),
        (
            "waits-alone",
            shown(vec![{
                let mut one = node("node1");
                apart(&mut one);
                drbd(&mut one).suspended = Some("fencing".into());
                drbd(&mut one).suspended_for_fencing = true;
                one
            }]),
        ),
        (
            "owner-lost",
            shown(vec![{
                let mut two = node("node2");
                apart(&mut two);
                two
            }]),
        ),
        (
            "writes-held",
            both(&|one, two| {
                apart(one);
                apart(two);
                drbd(one).suspended = Some("fencing".into());
                drbd(one).suspended_for_fencing = true;
            }),
        ),
        (
            "link-lost",
            both(&|one, two| {
                drbd(one).fencing = None;
                drbd(two).fencing = None;
                apart(one);
                apart(two);
            }),
        ),
        (
            "quorum-lost",
            shown(vec![{
                let mut one = node("node1");
                apart(&mut one);
                drbd(&mut one).suspended = Some("quorum".into());
                drbd(&mut one).quorum = Some(QuorumFacts::new("majority", false));
                one
            }]),
        ),
        (
            "disk-lost",
            both(&|one, two| {
                disk(one, Disk::Diskless);
                copy(two).disk = Disk::Diskless;
            }),
        ),
        (
            "standby-disk-lost",
            both(&|one, two| {
                copy(one).disk = Disk::Diskless;
                disk(two, Disk::Diskless);
            }),
        ),
        (
            "verify-found-differences",
            one(&|one| copy(one).out_of_sync_kib = Some(128)),
        ),
        (
            "resync-interrupted",
            both(&|one, two| {
                (copy(one).disk, copy(one).replication) =
                    (Disk::Inconsistent, Replication::SyncSource);
                copy(one).out_of_sync_kib = Some(2000 << 10);
                apart(one);
                apart(two);
                disk(two, Disk::Inconsistent);
            }),
        ),
        ("read-only", one(&|one| store(one).read_only = true)),
        ("full", one(&|one| store(one).free = Some(10))),
        (
            "disk-errors",
            one(&|one| store(one).device_errors = vec!["3 writes failed".into()]),
        ),
        (
            "container-down",
            one(&|one| {
                let stopped = ContainerFacts::new(Some(ContainerState::Stopped));
                one.containers.insert("app".into(), stopped);
            }),
        ),
        (
            "container-frozen",
            one(&|one| {
                let frozen = ContainerFacts::new(Some(ContainerState::Frozen));
                one.containers.insert("app".into(), frozen);
            }),
        ),
        (
            "command-cut-short",
            one(&|one| {
                let open = json!({"id": "1", "pid": 7, "request": "release", "began": "2026-12-31T11:00:00Z"});
                one.open = Some(serde_json::from_value(open).unwrap());
            }),
        ),
        (
            "module-missing",
            both(&|one, two| {
                one.drbd = None;
                one.module.loaded = false;
                one.mount.store = None;
                one.ledger.serving = false;
                apart(two);
            }),
        ),
        (
            "maintenance",
            one(&|one| {
                let since = json!({"reason": "anna: new disks", "since": "2026-12-30T11:00:00Z"});
                one.maintenance = Some(serde_json::from_value(since).unwrap());
            }),
        ),
    ]
}

/// What becomes of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// This state.
    State(&'static str),
    /// No state of a store: a command meets it, and refuses with this code.
    Code(&'static str),
    /// No state of a store: the program that meets it says this.
    Says(&'static str),
    /// It changes nothing that people would notice.
    Nothing,
}
use Told::{Code, Nothing, Says, State};

/// Each row of docs/internals/faults.md by its beginning, the fault in a few words, and what becomes of it.
pub(crate) const FAULTS: [(&str, &str, Told); 63] = [
    (
        "the owner loses power",
        "the owner loses power",
        State("owner-lost"),
    ),
    (
        "power cut: unflushed",
        "power cut of the owner",
        State("owner-lost"),
    ),
    (
        "`failover-agent` decides: the owner loses power",
        "the owner loses power, and `failover-agent` takes over",
        State("serves-alone"),
    ),
    (
        "the same: the standby loses power",
        "the standby loses power",
        State("serves-alone"),
    ),
    (
        "the same: the owner is cut off",
        "the owner is cut off from everything",
        State("waits-alone"),
    ),
    (
        "the same: two of three members",
        "etcd does not answer",
        State("agent-not-able"),
    ),
    (
        "the same: the agent is killed",
        "`failover-agent` is killed",
        State("agent-dead"),
    ),
    (
        "the same: the owner went on alone, then people",
        "people decide again, and take over where writes are missing",
        Code("data-may-be-stale"),
    ),
    (
        "the same: the preferred node returns",
        "the service goes back to the preferred node",
        Says("the journal of `failover-agent`, and `failover history`"),
    ),
    (
        "the same: the agent of the owner hangs",
        "`failover-agent` hangs: the watchdog resets its node",
        State("serves-alone"),
    ),
    (
        "`failover-agent` decides: a container's `ready`",
        "a container is not ready, and `failover-agent` has given up",
        State("held"),
    ),
    (
        "DRBD 9's quorum decides",
        "DRBD 9 has no quorum",
        State("quorum-lost"),
    ),
    (
        "Pacemaker decides: the standby",
        "the standby loses power, with Pacemaker",
        State("serves-alone"),
    ),
    (
        "the same: only DRBD's link",
        "only DRBD's link breaks",
        State("link-lost"),
    ),
    (
        "the same: the owner loses power",
        "the owner loses power, and Pacemaker takes over",
        State("serves-alone"),
    ),
    (
        "the same: the owner loses power, with a third",
        "the owner loses power, with a third vote",
        State("serves-alone"),
    ),
    (
        "the same: the nodes lose each other",
        "the nodes lose each other, with Pacemaker and no third vote",
        State("serves-alone"),
    ),
    (
        "the same, in a cluster that fences nothing",
        "Pacemaker fences nothing, and the owner is lost",
        State("owner-lost"),
    ),
    (
        "it boots alone after that",
        "a node boots alone",
        State("cannot-tell"),
    ),
    (
        "the link breaks, the owner continues",
        "the link breaks, then the owner is lost",
        State("owner-lost"),
    ),
    (
        "the same without that policy",
        "the link breaks, then the owner is lost, without `fencing`",
        Code("freshness-not-proved"),
    ),
    (
        "the standby is lost; `fencing",
        "the standby is lost, with `fencing`",
        State("waits-alone"),
    ),
    (
        "only the node with old data",
        "only the node with old data remains",
        Code("data-may-be-stale"),
    ),
    (
        "network partition, both nodes are running",
        "the nodes do not see each other",
        State("writes-held"),
    ),
    (
        "network partition, and an operator",
        "somebody has stated wrongly that the owner is off",
        State("writes-held"),
    ),
    (
        "total partition",
        "the nodes do not reach each other nor the power switch",
        State("cannot-tell"),
    ),
    ("one direction cut", "a bad line", State("link-lost")),
    ("the owner hangs", "the owner hangs", State("owner-lost")),
    (
        "the owner's disk fails",
        "the owner's disk fails",
        State("disk-lost"),
    ),
    (
        "the standby's disk fails",
        "the standby's disk fails",
        State("standby-disk-lost"),
    ),
    (
        "the owner's disk and the link",
        "no disk takes writes",
        State("read-only"),
    ),
    (
        "a disk that does not answer",
        "a disk does not answer",
        State("hangs"),
    ),
    ("split brain", "split brain", State("split-brain")),
    (
        "resync interrupted",
        "a resync is interrupted",
        State("resync-interrupted"),
    ),
    (
        "a container ignores its shutdown",
        "a container ignores its shutdown",
        Says("the step `stop-container` of the command, and `failover history`"),
    ),
    (
        "frozen container",
        "a container is frozen",
        State("container-frozen"),
    ),
    (
        "fork bomb",
        "a container does not stop",
        State("command-cut-short"),
    ),
    ("full store", "the store is full", State("full")),
    (
        "no space for a snapshot",
        "no space for a snapshot",
        State("full"),
    ),
    (
        "Btrfs forced read-only",
        "Btrfs takes no writes any more",
        State("read-only"),
    ),
    (
        "stale or second mount",
        "something holds the store",
        Code("mount-held"),
    ),
    (
        "bridge missing",
        "a bridge is missing",
        Code("bridge-missing"),
    ),
    (
        "container missing",
        "a container is missing, or its configuration is wrong",
        Code("container-missing"),
    ),
    ("clocks an hour apart", "clocks differ", Nothing),
    (
        "`kill -9` of the tool",
        "a command is killed",
        State("command-cut-short"),
    ),
    (
        "the tool twice",
        "two commands at once",
        Says("the second command, with the process of the first"),
    ),
    (
        "the new owner is lost, too",
        "the new owner is lost, too",
        State("owner-lost"),
    ),
    (
        "both nodes lost power",
        "both nodes have lost power",
        State("nobody-serves"),
    ),
    (
        "the fence agent hangs",
        "the fence agent hangs",
        Says("`failover takeover`, with what the fence agent printed"),
    ),
    (
        "`kill -9` of `backup`",
        "`backup` is killed",
        Says("the next run of `backup`"),
    ),
    (
        "subvolumes nested",
        "a backup is not whole",
        Says("`backup`, by exit status 6; its unit fails"),
    ),
    (
        "a snapshot that was made writable",
        "a snapshot was changed",
        Says("`backup send`"),
    ),
    (
        "one container, snapshot or stream",
        "a backup cannot be read",
        Says("`backup list`, `verify` and `send`, by exit status 1; their unit fails"),
    ),
    (
        "`/proc` is missing",
        "`/proc` is missing",
        Says("`backup prune` and `failover delete-snapshot`"),
    ),
    (
        "another user creates a symbolic link",
        "a symbolic link in the place of a file",
        Says("the command that would have written the file"),
    ),
    (
        "a torn or damaged line",
        "a damaged journal or ledger",
        Says("`failover status`, as degraded"),
    ),
    (
        "the fence agent gives a wrong result",
        "the fence agent fails",
        Says("`failover takeover`, with what the fence agent printed"),
    ),
    (
        "DRBD's module missing",
        "DRBD's module is missing",
        State("module-missing"),
    ),
    (
        "the module is unloaded",
        "the module is unloaded during a command",
        State("module-missing"),
    ),
    (
        "load: a container that writes",
        "a container that writes while it is stopped",
        Nothing,
    ),
    (
        "`failover-agent` decides: each node that serves is lost",
        "each node that serves is lost, and `failover-agent` has given up",
        State("held"),
    ),
    (
        "the same: etcd is not there at the start",
        "etcd lets no agent in, or is full",
        State("agent-not-able"),
    ),
    (
        "the link of DRBD breaks at the end of a resync",
        "the link breaks at the end of a resync, and the target does not take over",
        Says("`failover-agent status` there, or `crm_mon`"),
    ),
];
