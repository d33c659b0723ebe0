//! A model of a resource's nodes, on which plans run in tests.
//!
//! Requires the `testing` feature. A [`Model`] is one resource: DRBD roles, the replicated store, mounts,
//! containers, ledgers and journals. [`SimWorld`] exposes one node of that model to an
//! [`Executor`](crate::exec::Executor). The model checks that at most one node is active and that no
//! acknowledged write is lost. It does not replace tests on real nodes.

mod act;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::exec::journal::Record;
use crate::exec::world::FailureKind;
use crate::model::action::Action;
use crate::model::facts::{Disk, Role, WholeDisk};
use crate::model::ownership;
use crate::model::records::ledger::{Current, Ledger, OwnerRecord};
use crate::placement::Resource;

pub use world::{SimFencer, SimWorld};

/// When simulated time begins: 2000-01-01.
const START: jiff::Timestamp = jiff::Timestamp::constant(946_684_800, 0);
const SIZE: u64 = 1 << 30;
/// How long DRBD takes to notice the loss of an idle peer: `ping-int` and `ping-timeout`.
const NOTICES_WITHIN: Duration = Duration::from_millis(10_500);
const FSID: &str = "11111111-2222-3333-4444-555555555555";

/// The nodes of a resource and their common state.
#[derive(Clone, Debug)]
pub struct Model {
    resource: Resource,
    /// The nodes, by name.
    pub nodes: BTreeMap<String, Node>,
    /// The interrupted links, by the sorted names of their ends.
    cut: BTreeSet<(String, String)>,
    /// The writes, each with the number of its predecessor: the number of a write is its index here.
    writes: Vec<u64>,
    /// The last write that was acknowledged and not explicitly discarded since.
    acknowledged: u64,
    /// The simulated time since the start.
    pub now: Duration,
    violations: Vec<String>,
    /// The failures that later steps will meet.
    pub faults: Vec<Fault>,
    /// The space that each node's disk offers, that DRBD uses, and that the file system uses, in bytes.
    offered: u64,
    used: u64,
    formatted: u64,
    /// Actions that have started and not ended, by node.
    under_way: Vec<(String, Action)>,
    /// Where the next run ends as in a crash, inside a step: node, step, point.
    crash_at: Option<(String, String, String)>,
    /// Whether a Primary that loses its peer suspends writes (`fencing resource-and-stonith`).
    freezes: bool,
    /// Whether DRBD needs time to notice that a node is off.
    notices_late: bool,
    /// Whether only a node with DRBD 9's quorum may write.
    quorum: bool,
    /// The node that a tie-breaker stands with while the nodes are apart.
    votes_with: Option<String>,
}

/// The state of one simulated node.
#[derive(Clone, Debug)]
pub struct Node {
    /// Whether its power is on.
    pub powered: bool,
    boot: u32,
    loaded: bool,
    configured: bool,
    attached: bool,
    /// The nodes that it tries to connect to.
    calls: BTreeSet<String>,
    /// Connects as the node whose changes are discarded.
    discards: bool,
    /// DRBD has reported a split brain.
    split_brain: bool,
    /// An online verify has found differences.
    differs: bool,
    /// Settings of drbd.conf that the kernel does not have yet.
    drift: Vec<crate::model::facts::Drift>,
    /// The nodes that have not confirmed that they have all data of this one.
    unconfirmed: BTreeSet<String>,
    /// Its writes wait because these nodes were lost.
    lost: BTreeSet<String>,
    /// The nodes that it was connected to at its last observation.
    met: BTreeSet<String>,
    /// Nodes that are off but that DRBD here still considers connected: their last shown state, and since when they are
    /// off.
    unnoticed: BTreeMap<String, (Role, Disk, Duration)>,
    /// How far its clocks are ahead.
    ahead: Duration,
    /// The store is mounted at a separate place, to be saved.
    rescue: bool,
    /// The versions of the data that were saved.
    kept: Vec<u64>,
    /// Its DRBD role.
    pub role: Role,
    disk: Disk,
    metadata: bool,
    needs_log: bool,
    /// The disk of the partition that drbd.conf names, if it names one.
    whole: Option<WholeDisk>,
    /// The disk was enlarged while it was not attached; its former size in bytes.
    grown_from: Option<u64>,
    /// The contents of the disk.
    data: Data,
    mounted: bool,
    running: BTreeSet<String>,
    /// Its ledger of the resource.
    pub ledger: Ledger,
    /// Its operation journal, oldest record first.
    pub journal: Vec<Record>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Data {
    /// The last write.
    version: u64,
    owner: Option<Arc<OwnerRecord>>,
    made: bool,
    snapshots: BTreeSet<(String, String)>,
    /// Containers in addition to those of the placement.
    restored: BTreeSet<String>,
    kept_stopped: BTreeSet<String>,
}

/// A failure that is injected into a step.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The node on which the step fails.
    pub node: String,
    /// The name of the step's action.
    pub step: String,
    kind: FailureKind,
}

impl Model {
    /// A healthy resource: up and in sync on all nodes, and active on its preferred node.
    #[must_use]
    pub fn serving(resource: &Resource) -> Self {
        let mut record = OwnerRecord::new(&resource.owner, 1, resource.canonical());
        record.fsid = Some(FSID.into());
        let data = Data {
            version: 1,
            owner: Some(Arc::new(record)),
            made: true,
            ..Data::default()
        };
        let node = |name: &String| {
            let serves = *name == resource.owner;
            let has_data = resource.has_data(name);
            let others: BTreeSet<_> = resource.nodes.keys().filter(|n| *n != name).collect();
            let others: BTreeSet<String> = others.into_iter().cloned().collect();
            let copies = others
                .iter()
                .filter(|n| resource.has_data(n))
                .cloned()
                .collect();
            Node {
                powered: true,
                boot: 1,
                loaded: true,
                configured: true,
                attached: has_data,
                calls: others.clone(),
                discards: false,
                split_brain: false,
                differs: false,
                drift: Vec::new(),
                unconfirmed: BTreeSet::new(),
                lost: BTreeSet::new(),
                met: copies,
                unnoticed: BTreeMap::new(),
                ahead: Duration::ZERO,
                rescue: false,
                kept: Vec::new(),
                role: if serves {
                    Role::Primary
                } else {
                    Role::Secondary
                },
                disk: if has_data {
                    Disk::UpToDate
                } else {
                    Disk::Diskless
                },
                metadata: has_data,
                needs_log: false,
                whole: None,
                grown_from: None,
                data: if has_data {
                    data.clone()
                } else {
                    Data::default()
                },
                mounted: serves,
                running: if serves {
                    resource.containers.iter().map(|c| c.name.clone()).collect()
                } else {
                    BTreeSet::new()
                },
                ledger: Ledger {
                    version: 1,
                    epoch: 1,
                    owner: Some(resource.owner.clone()),
                    serving: serves,
                    fsid: serves.then(|| FSID.into()),
                    claimed_in: serves.then(|| "boot-1".into()),
                    current: has_data.then(|| Current::new("boot-1", "then", None)),
                    ..Ledger::default()
                },
                journal: Vec::new(),
            }
        };
        let nodes = resource.nodes.keys();
        Model {
            resource: resource.clone(),
            nodes: nodes.map(|name| (name.clone(), node(name))).collect(),
            cut: BTreeSet::new(),
            writes: vec![0, 0],
            acknowledged: 1,
            now: Duration::ZERO,
            violations: Vec::new(),
            faults: Vec::new(),
            offered: SIZE,
            used: SIZE,
            formatted: SIZE,
            under_way: Vec::new(),
            crash_at: None,
            freezes: true,
            notices_late: false,
            quorum: false,
            votes_with: None,
        }
    }

    /// The nodes before the first initialization: connected, with new metadata and no data.
    #[must_use]
    pub fn blank(resource: &Resource) -> Self {
        let mut cluster = Model::serving(resource);
        cluster.acknowledged = 0;
        for node in cluster.nodes.values_mut() {
            node.role = Role::Secondary;
            if node.attached {
                node.disk = Disk::Inconsistent;
            }
            node.data = Data::default();
            node.mounted = false;
            node.running.clear();
            node.ledger = Ledger::default();
        }
        cluster
    }

    /// Doubles the size of all nodes' disks.
    pub fn enlarge_disks(&mut self) {
        self.offered *= 2;
    }

    /// Deletes the ledgers, as if other tools had managed the resource so far.
    pub fn forget_ledgers(&mut self) {
        for node in self.nodes.values_mut() {
            node.ledger = Ledger::default();
        }
    }

    /// Sets whether a Primary that loses its peer suspends writes until the peer is proved to be off (`fencing
    /// resource-and-stonith`, the default here), or continues alone (`dont-care`).
    pub fn set_freezes(&mut self, freezes: bool) {
        self.freezes = freezes;
    }

    /// Enables `quorum majority` with `fencing dont-care`, and adds a tiebreaker that sides with
    /// `votes_with` in a partition.
    pub fn set_quorum(&mut self, votes_with: Option<&str>) {
        self.quorum = true;
        self.freezes = false;
        self.votes_with = votes_with.map(str::to_owned);
    }

    fn quorate(&self, node: &str) -> bool {
        let tie_breaker = usize::from(self.votes_with.as_deref() == Some(node));
        2 * (self.reaches(node).len() + 1 + tie_breaker) > self.nodes.len() + 1
    }

    /// Sets whether DRBD considers a node that is off connected until a ping times out, as on real nodes.
    pub fn set_notices_late(&mut self, late: bool) {
        self.notices_late = late;
    }

    /// Lets time pass.
    pub fn pass(&mut self, time: Duration) {
        self.now += time;
        let now = self.now;
        for node in self.nodes.values_mut() {
            let unnoticed = &mut node.unnoticed;
            unnoticed.retain(|_, (.., since)| now.saturating_sub(*since) < NOTICES_WITHIN);
        }
    }

    /// Makes the next run of a step on a node crash at the given point.
    pub fn crash_inside(&mut self, node: &str, step: &str, point: &str) {
        self.crash_at = Some((node.into(), step.into(), point.into()));
    }

    /// Simulates an online verify that finds differences between the copies.
    pub fn verify_finds_differences(&mut self) {
        for node in self.nodes.values_mut() {
            node.differs = true;
        }
    }

    /// Marks blocks on a node as not confirmed by another one, as DRBD 9 may do when there is a third copy.
    pub fn leave_unconfirmed(&mut self, node: &str, by: &str) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.unconfirmed.insert(by.to_owned());
        }
    }

    /// Records a node's observation of DRBD.
    pub fn note(&mut self, name: &str) {
        let at = self.wall(name);
        if let Some(drbd) = self.drbd(name)
            && let Some(node) = self.nodes.get_mut(name)
        {
            let boot_id = format!("boot-{}", node.boot);
            ownership::record_drbd_state(&mut node.ledger, &drbd, name, &boot_id, &at);
        }
    }

    /// Every time that two nodes were active at once or an acknowledged write was lost.
    #[must_use]
    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// The nodes where the store is mounted and all containers run.
    #[must_use]
    pub fn serves(&self) -> Vec<&str> {
        self.nodes
            .iter()
            .filter(|(_, n)| {
                n.powered && n.mounted && n.running.len() == self.resource.containers.len()
            })
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// The last write that is on a node's disk. Later ones have higher numbers.
    #[must_use]
    pub fn data_version(&self, node: &str) -> Option<u64> {
        self.nodes.get(node).map(|n| n.data.version)
    }

    /// A node's ledger.
    #[must_use]
    pub fn ledger(&self, node: &str) -> Option<&Ledger> {
        self.nodes.get(node).map(|n| &n.ledger)
    }

    /// Interrupts or restores all replication links.
    pub fn set_link(&mut self, up: bool) {
        self.cut.clear();
        if !up {
            let names: Vec<_> = self.nodes.keys().cloned().collect();
            let pairs = names.iter().flat_map(|a| names.iter().map(move |b| (a, b)));
            let pairs = pairs.filter(|(a, b)| a < b);
            self.cut = pairs.map(|(a, b)| (a.clone(), b.clone())).collect();
        }
        self.settle();
    }

    /// Interrupts or restores the replication link between two nodes.
    pub fn set_link_between(&mut self, one: &str, other: &str, up: bool) {
        let ends = (one.min(other).to_owned(), one.max(other).to_owned());
        if up {
            self.cut.remove(&ends);
        } else {
            self.cut.insert(ends);
        }
        self.settle();
    }

    /// Sets a node's clocks ahead of the others'.
    pub fn set_clock_ahead(&mut self, node: &str, ahead: Duration) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.ahead = ahead;
        }
    }

    /// The time by a node's clock.
    pub fn wall(&self, node: &str) -> String {
        let ahead = self.nodes.get(node).map_or(Duration::ZERO, |n| n.ahead);
        let time = START.checked_add(self.now.saturating_add(ahead));
        format!("{:.3}", time.unwrap_or(jiff::Timestamp::MAX))
    }

    /// Performs one write on the active node.
    pub fn write(&mut self) {
        let serving: Vec<String> = self
            .nodes
            .iter()
            .filter(|(_, n)| n.powered && n.mounted && n.role == Role::Primary)
            .map(|(name, _)| name.clone())
            .collect();
        for name in serving {
            self.store(&name, |_| {});
        }
    }

    /// Cuts a node's power.
    pub fn power_off(&mut self, node: &str) {
        self.under_way.retain(|(on, _)| on != node);
        if let Some(was) = self.nodes.get(node).filter(|_| self.notices_late) {
            let shown = (was.role, was.disk, self.now);
            for other in self.reaches(node) {
                if let Some(other) = self.nodes.get_mut(&other) {
                    other.unnoticed.insert(node.to_owned(), shown);
                }
            }
        }
        if let Some(n) = self.nodes.get_mut(node).filter(|n| n.powered) {
            n.powered = false;
            n.needs_log |= n.role == Role::Primary;
            n.lost.clear();
            n.met.clear();
            n.unnoticed.clear();
            n.rescue = false;
            n.role = Role::Secondary;
            n.loaded = false;
            n.configured = false;
            n.attached = false;
            n.calls.clear();
            n.mounted = false;
            n.running.clear();
        }
        self.settle();
    }

    /// Boots a node that is off: nothing is configured on it.
    pub fn power_on(&mut self, node: &str) {
        if let Some(n) = self.nodes.get_mut(node).filter(|n| !n.powered) {
            n.powered = true;
            n.boot += 1;
            n.unconfirmed.clear();
            // DRBD determines it when they connect again.
            for other in self.nodes.values_mut() {
                other.unconfirmed.remove(node);
            }
        }
        for other in self.nodes.values_mut() {
            other.unnoticed.remove(node);
        }
    }

    /// Makes the next attempt of a step on a node fail with this kind, without changing anything.
    pub fn fail_next(&mut self, node: &str, step: &str, kind: FailureKind) {
        self.faults.push(Fault {
            node: node.into(),
            step: step.into(),
            kind,
        });
    }

    /// The other nodes of a node.
    fn others(&self, node: &str) -> BTreeSet<String> {
        let others = self.nodes.keys().filter(|n| *n != node);
        others.cloned().collect()
    }

    /// Whether two nodes are connected.
    pub fn connected(&self, one: &str, other: &str) -> bool {
        let (a, b) = (&self.nodes[one], &self.nodes[other]);
        let up = |n: &Node| n.powered && n.configured;
        let calls = || a.calls.contains(other) && b.calls.contains(one);
        let ends = (one.min(other), one.max(other));
        let cut = |(a, b): &(String, String)| (a.as_str(), b.as_str()) == ends;
        up(a) && up(b) && calls() && !self.cut.iter().any(cut)
    }

    /// The nodes that a node is connected to.
    pub fn reaches(&self, node: &str) -> BTreeSet<String> {
        let mut others = self.others(node);
        others.retain(|other| self.connected(node, other));
        others
    }

    /// The other nodes with a copy that a node is not connected to.
    pub fn apart(&self, node: &str) -> Vec<String> {
        let mut others = self.others(node);
        others.retain(|other| self.resource.has_data(other) && !self.connected(node, other));
        others.into_iter().collect()
    }

    /// Whether the data up to `write` contains the write `earlier`.
    fn contains(&self, mut write: u64, earlier: u64) -> bool {
        while write > earlier {
            write = self.writes[usize::try_from(write).unwrap_or(0)];
        }
        write == earlier
    }

    /// What DRBD does automatically after a change: it suspends writes, resyncs, or stops trying to connect after a
    /// split brain.
    fn settle(&mut self) {
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        // Data that one node gets from another is passed on to nodes that only it can reach.
        for _ in 1..names.len() {
            for one in &names {
                for other in names.iter().filter(|other| *other > one) {
                    if self.connected(one, other) {
                        self.meet(one, other);
                    }
                }
            }
        }
        for name in &names {
            let reaches = self.reaches(name);
            let copies = |n: &String| self.resource.has_data(n);
            let reaches: BTreeSet<String> = reaches.into_iter().filter(copies).collect();
            let freezes = self.freezes;
            let Some(node) = self.nodes.get_mut(name).filter(|n| n.powered) else {
                continue;
            };
            // Suspended from the loss of a node until it is back, or proved to be off.
            node.lost.retain(|lost| !reaches.contains(lost));
            if node.role != Role::Primary {
                node.lost.clear();
            } else if freezes {
                node.lost.extend(node.met.difference(&reaches).cloned());
            }
            node.met = reaches;
        }
        self.outdate(&names);
    }

    /// Connects two nodes: determines whose data is newer, and what happens to the other's.
    fn meet(&mut self, one: &str, other: &str) {
        let (a, b) = (&self.nodes[one], &self.nodes[other]);
        let both_primary = a.role == Role::Primary && b.role == Role::Primary;
        let diverged = !self.contains(a.data.version, b.data.version)
            && !self.contains(b.data.version, a.data.version);
        let data = a.attached && b.attached;
        if both_primary || (data && diverged && a.discards == b.discards) {
            self.give_up(one, other, diverged);
            return;
        }
        if !data {
            return;
        }
        let newer = if diverged {
            b.discards
        } else {
            (a.data.version, a.disk) >= (b.data.version, b.disk)
        };
        let (source, target) = if newer { (one, other) } else { (other, one) };
        let (from, to) = (&self.nodes[source], &self.nodes[target]);
        if from.disk == Disk::UpToDate
            && from.data.version != to.data.version
            && to.role == Role::Primary
        {
            // A Primary cannot be the target of a resync.
            self.give_up(one, other, false);
            return;
        }
        if from.disk == Disk::UpToDate {
            let data = from.data.clone();
            // The victim's acknowledged writes were explicitly discarded.
            if diverged && !self.contains(data.version, self.acknowledged) {
                self.acknowledged = data.version;
            }
            if let Some(target) = self.nodes.get_mut(target) {
                target.data = data;
                target.disk = Disk::UpToDate;
            }
        }
        for name in [one, other] {
            if let Some(node) = self.nodes.get_mut(name) {
                node.discards = false;
                node.split_brain = false;
            }
        }
    }

    fn give_up(&mut self, one: &str, other: &str, diverged: bool) {
        for (name, peer) in [(one, other), (other, one)] {
            if let Some(node) = self.nodes.get_mut(name) {
                node.calls.remove(peer);
                node.split_brain |= diverged;
            }
        }
    }

    /// A node that is connected to another node, but not to the Primary, learns from it that its data is outdated (9).
    fn outdate(&mut self, names: &[String]) {
        let primary = |n: &String| {
            let node = &self.nodes[n];
            node.powered && node.role == Role::Primary
        };
        if !names.iter().any(primary) {
            return;
        }
        let served = |n: &String| self.reaches(n).iter().any(primary);
        let weak: Vec<_> = names
            .iter()
            .filter(|n| !primary(n) && !served(n) && self.reaches(n).iter().any(served))
            .cloned()
            .collect();
        for name in weak {
            if let Some(node) = self
                .nodes
                .get_mut(&name)
                .filter(|n| n.disk == Disk::UpToDate)
            {
                node.disk = Disk::Outdated;
            }
        }
    }

    /// The versions of the data that a node has saved.
    #[must_use]
    pub fn kept(&self, node: &str) -> &[u64] {
        self.nodes.get(node).map_or(&[], |n| &n.kept)
    }

    /// Writes on a node, and on those that it is connected to. Returns `false` if writes are suspended.
    fn store(&mut self, name: &str, change: impl Fn(&mut Data)) -> bool {
        let node = &self.nodes[name];
        // Suspended, or not acknowledged by a node that is off.
        let waits = |peer: &String| self.resource.has_data(peer);
        if !node.lost.is_empty() || node.unnoticed.keys().any(waits) {
            return false;
        }
        if self.quorum && !self.quorate(name) {
            return false;
        }
        let before = node.data.version;
        if !self.contains(before, self.acknowledged) {
            let lost = self.acknowledged;
            self.violations.push(format!(
                "{name} writes on top of {before}, and write {lost} was acknowledged"
            ));
        }
        self.writes.push(before);
        let version = self.writes.len() as u64 - 1;
        self.acknowledged = version;
        let mut reached = self.reaches(name);
        reached.insert(name.to_owned());
        for (_, node) in self.nodes.iter_mut().filter(|(n, _)| reached.contains(*n)) {
            if node.attached {
                change(&mut node.data);
                node.data.version = version;
            }
        }
        true
    }

    fn audit(&mut self, after: &str) {
        let mounted: Vec<_> = self
            .nodes
            .iter()
            .filter(|(_, n)| n.powered && n.mounted)
            .map(|(n, _)| n.clone())
            .collect();
        let running: Vec<_> = self
            .nodes
            .iter()
            .filter(|(_, n)| n.powered && !n.running.is_empty())
            .map(|(n, _)| n.clone())
            .collect();
        if mounted.len() > 1 || running.len() > 1 {
            self.violations.push(format!(
                "after {after}: mounted on {mounted:?}, containers on {running:?}"
            ));
        }
        for (name, n) in &self.nodes {
            if n.powered && !n.running.is_empty() && !n.mounted {
                self.violations.push(format!(
                    "after {after}: containers on {name} without the store"
                ));
            }
        }
    }
}

#[cfg(test)]
mod histories;
#[cfg(test)]
mod tests;
