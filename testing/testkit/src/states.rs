//! Named cluster states for the tests of status displays. The product derives each from facts.

mod build;
mod faults;

use std::sync::LazyLock;

use ha_failover::Facts;
use ha_failover::agent::Health;
use ha_failover::facts::{
    ContainerFacts, ContainerState, Disk, Link, QuorumFacts, Replication, Role,
};
use ha_failover::operate::integrity::{CheckKind, CheckSummary};
use ha_failover::watch::{Job, JobKind, Snapshot};
use serde_json::json;

use build::{
    disconnect, disk, drbd, node, observe, observe_with, peer, replica, stop, store, successor,
    suspend, with_tiebreaker,
};
pub use faults::{FAULTS, Symptom};

type States = Vec<(&'static str, Snapshot)>;

static STATES: LazyLock<States> = LazyLock::new(|| {
    [
        general(),
        agent_faults(),
        link_faults(),
        outages(),
        storage_faults(),
        service_faults(),
    ]
    .concat()
});

/// All states, with their names.
#[must_use]
pub fn states() -> Vec<(String, Snapshot)> {
    STATES
        .iter()
        .map(|(name, snapshot)| ((*name).to_owned(), snapshot.clone()))
        .collect()
}

/// The state of this name.
#[must_use]
pub fn state(name: &str) -> Snapshot {
    let found = STATES.iter().find(|(other, _)| *other == name);
    found
        .unwrap_or_else(|| panic!("there is no state {name}"))
        .1
        .clone()
}

/// A resync from node1 to node2.
#[must_use]
pub fn resync(left_kib: u64) -> Snapshot {
    let mut snapshot = both(&|one, two| {
        (replica(one).disk, replica(one).replication) =
            (Disk::Inconsistent, Replication::SyncSource);
        disk(two, Disk::Inconsistent);
        replica(two).replication = Replication::SyncTarget;
        (replica(one).out_of_sync_kib, replica(two).out_of_sync_kib) =
            (Some(left_kib), Some(left_kib));
    });
    snapshot.stores[0].syncs[0].kib_per_second = Some(20480);
    snapshot
}

fn both(change: &dyn Fn(&mut Facts, &mut Facts)) -> Snapshot {
    let (mut one, mut two) = (node("node1"), node("node2"));
    change(&mut one, &mut two);
    observe(vec![one, two])
}

fn one(change: &dyn Fn(&mut Facts)) -> Snapshot {
    both(&|one, _| change(one))
}

fn both_secondary(one: &mut Facts, two: &mut Facts) {
    stop(one);
    peer(two).role = Role::Secondary;
}

/// Stores without their facts: web17 has no active node, and web60 is full.
fn many(count: usize) -> Snapshot {
    let mut snapshot = one(&|_| {});
    let stores = (0..count).flat_map(|n| {
        both(&|one, two| {
            (one.resource, two.resource) = (format!("web{n}"), format!("web{n}"));
            match n {
                17 => both_secondary(one, two),
                60 => store(one).free = Some(10 << 20),
                _ => {}
            }
        })
        .stores
    });
    snapshot.stores = stores.collect();
    snapshot
        .stores
        .iter_mut()
        .for_each(|store| store.drop_facts());
    snapshot
}

fn general() -> States {
    let [calm, mut well, mut hangs] = [(); 3].map(|()| one(&|_| {}));
    let failovers = json!([
    {"at": "2026-12-31T10:00:00Z", "kind": "switchover", "from": "node2", "to": "node1", "downtime_ms": 900, "reason": "root: failback"},
    {"at": "2026-12-30T03:12:40Z", "kind": "failover", "from": "node1", "to": "node2", "downtime_ms": 1400},
    ]);
    well.stores[0].failovers = serde_json::from_value(failovers).unwrap();
    well.events = vec![format!("10:00:01  {}", well.stores[0].overview.summary)];
    hangs.trouble = Some("no status from this node for 12 s".into());
    vec![
        ("well", well),
        ("calm", calm),
        ("three-nodes", observe(with_tiebreaker())),
        ("many", many(30)),
        ("hundred", many(100)),
        ("looking", Snapshot::default()),
        ("hangs", hangs),
        ("resync", resync(1_200_000)),
        ("scrub", {
            let (mut snapshot, mut job) =
                (one(&|_| {}), Job::new(JobKind::Scrub, 4 << 20, 4 << 20));
            (job.left, job.seen_for) = (3 << 20, 10.0);
            snapshot.stores[0].jobs.push(job);
            // For the metrics: an earlier result, and a container that is stopped on purpose.
            let facts = snapshot.stores[0].facts.as_mut().unwrap();
            facts
                .checks
                .push(CheckSummary::new(CheckKind::Scrub, "node1", true));
            let container = facts.containers.values_mut().next().unwrap();
            container.state = Some(ha_failover::facts::ContainerState::Stopped);
            container.kept_stopped = true;
            snapshot
        }),
    ]
}

fn agent_faults() -> States {
    let agent = |change: &dyn Fn(&mut Health)| {
        observe_with(vec![node("node1"), node("node2")], change, &[])
    };
    vec![
        (
            "agent-not-able",
            agent(&|a| a.engine = Some("etcd is unreachable: timeout".into())),
        ),
        ("agent-dead", agent(&|a| *a = Health::default())),
        (
            "disarmed",
            agent(&|a| a.disarmed = Some("Ann: a new switch".into())),
        ),
        (
            "held",
            agent(&|a| {
                a.held = Some("container app fails its health check on every node".into());
                a.ready.insert("app".into(), false);
            }),
        ),
        (
            "fencing-failed",
            agent(&|a| a.fencing_failed = Some("fencing of node2 failed".into())),
        ),
        ("no-watchdog", agent(&|a| a.watchdog = Some(false))),
    ]
}

fn link_faults() -> States {
    vec![
        (
            "serves-alone",
            observe(vec![{
                let mut one = node("node1");
                disconnect(&mut one);
                replica(&mut one).disk = Disk::Outdated;
                one
            }]),
        ),
        (
            "waits-alone",
            observe(vec![{
                let mut one = node("node1");
                suspend(&mut one);
                one
            }]),
        ),
        (
            "owner-lost",
            observe(vec![{
                let mut two = node("node2");
                disconnect(&mut two);
                two
            }]),
        ),
        (
            "writes-held",
            both(&|one, two| {
                suspend(one);
                disconnect(two);
            }),
        ),
        (
            "link-lost",
            both(&|one, two| {
                drbd(one).fencing = None;
                drbd(two).fencing = None;
                disconnect(one);
                disconnect(two);
            }),
        ),
        (
            "quorum-lost",
            observe(vec![{
                let mut one = node("node1");
                disconnect(&mut one);
                drbd(&mut one).suspended = Some("quorum".into());
                drbd(&mut one).quorum = Some(QuorumFacts::new("majority", false));
                one
            }]),
        ),
    ]
}

fn outages() -> States {
    let mut rebooted = node("node1");
    stop(&mut rebooted);
    disconnect(&mut rebooted);
    (rebooted.boot_id, rebooted.ledger.serving) = ("the next one".into(), true);
    vec![
        ("nobody-serves", both(&both_secondary)),
        ("cannot-tell", observe(vec![rebooted])),
        (
            "false-attestation",
            both(&|one, two| {
                suspend(one);
                *two = successor();
            }),
        ),
        (
            "split-brain",
            both(&|one, two| {
                *two = successor();
                for facts in [one, two] {
                    disconnect(facts);
                    peer(facts).link = Some(Link::StandAlone);
                    facts.split_brain = Some("reported by DRBD at 2026-12-31T11:58:00Z".into());
                }
            }),
        ),
    ]
}

fn storage_faults() -> States {
    vec![
        (
            "disk-lost",
            both(&|one, two| {
                disk(one, Disk::Diskless);
                replica(two).disk = Disk::Diskless;
            }),
        ),
        (
            "standby-disk-lost",
            both(&|one, two| {
                replica(one).disk = Disk::Diskless;
                disk(two, Disk::Diskless);
            }),
        ),
        (
            "verify-found-differences",
            one(&|one| replica(one).out_of_sync_kib = Some(128)),
        ),
        (
            "resync-interrupted",
            both(&|one, two| {
                (replica(one).disk, replica(one).replication) =
                    (Disk::Inconsistent, Replication::SyncSource);
                replica(one).out_of_sync_kib = Some(2000 << 10);
                disconnect(one);
                disconnect(two);
                disk(two, Disk::Inconsistent);
            }),
        ),
        (
            "backup-failed",
            one(&|one| {
                let job = json!([{
                "settings": "r0", "kind": "send", "node": "node1", "failure": "the target is not mounted",
                "incomplete": false, "overdue": true, "max_age_s": 93_600,
                }]);
                one.backups = serde_json::from_value(job).unwrap();
            }),
        ),
        ("read-only", one(&|one| store(one).read_only = true)),
        ("full", one(&|one| store(one).free = Some(10 << 20))),
        (
            "disk-errors",
            one(&|one| store(one).device_errors = vec!["3 writes failed".into()]),
        ),
    ]
}

fn service_faults() -> States {
    let finding = json!({
    "code": "bridge-missing", "severity": "error", "subject": "container app",
    "evidence": "bridge br1 does not exist", "remedy": "create the bridge",
    });
    let findings = [serde_json::from_value(finding).unwrap()];
    vec![
        (
            "preflight-failed",
            observe_with(vec![node("node1"), node("node2")], &|_| {}, &findings),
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
                stop(one);
                one.drbd = None;
                one.module.loaded = false;
                disconnect(two);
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
