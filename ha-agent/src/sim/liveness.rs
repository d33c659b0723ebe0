//! Service returns within a bound whenever a capable node and a quorum exist.

use serde::Deserialize;

use super::drbd::UP_TO_DATE;
use super::scenario::{
    AGENT_OUT, JOBS_IMPAIRED, Kind, Kinds, Millis, NO_ETCD, NODES, NOT_ARMED, SECOND, Topology,
};
use super::world::{At, Record, Verdict, World, node_index};

/// The bound after partial failures, which may need every rung of recovery.
pub(super) const RECOVERY_BOUND: Millis = 360 * SECOND;

/// The seconds in sync after which etcd must have a replica as up to date.
const TIME_TO_REJOIN: u64 = 10;

const RECORD_KEYS: [&str; 3] = ["r0/record", "r1/record", "r2/record"];

const ETCD_IMPAIRED: Kinds = NO_ETCD.and(Kinds::of(&[Kind::EtcdLossy]));

/// The faults that keep a node from running a store.
const DISABLING: Kinds = Kinds::all_but(&[
    Kind::LinkCut,
    Kind::AllLinksCut,
    Kind::IsolatedAfterResync,
    Kind::EtcdSlow,
    Kind::FenceDeviceBroken,
    Kind::Verify,
]);

/// The faults that are neither a clean failure of a node or network nor routine work.
const PARTIAL: Kinds = JOBS_IMPAIRED.and(Kinds::of(&[
    Kind::DiskHung,
    Kind::DiskFailed,
    Kind::ReadOnly,
    Kind::StateDirFull,
    Kind::StateDirHung,
    Kind::ContainerBroken,
    Kind::Unkillable,
    Kind::ShellInStore,
    Kind::Locked,
    Kind::ClientNetworkDown,
]));

impl World {
    /// Runs once a second.
    pub(super) fn audit(&mut self, store: usize) {
        self.read_record(store);
        self.serve_clients(store);
        self.track_replicas(store);
        let due = if self.is_served(store) {
            None
        } else {
            self.nodes_of(store).find(|at| self.should_serve(*at))
        };
        let Some(at) = due else {
            self.stores[store].outage_since = None;
            return;
        };
        let since = *self.stores[store].outage_since.get_or_insert(self.now);
        let outage = self.now - since.max(self.disturbed_at);
        self.counts.longest_outage = self.counts.longest_outage.max(outage);
        if outage > self.bound() {
            self.conclude(at, Verdict::NoService);
        }
    }

    fn bound(&self) -> Millis {
        if self
            .faults
            .iter()
            .any(|(fault, _)| PARTIAL.meets(fault.kind))
        {
            RECOVERY_BOUND
        } else {
            2 * self.cluster.lease + self.cluster.detection + 60 * SECOND
        }
    }

    fn serves(&self, at: At) -> bool {
        self[at].volatile.answering.is_some()
            && self.is_writable(at)
            && !self.writes_block(at)
            && !self.has_at(
                at,
                const { Kinds::of(&[Kind::ContainerBroken, Kind::ClientNetworkDown]) },
            )
    }

    pub(super) fn is_served(&self, store: usize) -> bool {
        self.nodes_of(store).any(|at| self.serves(at))
    }

    /// Whether every replica is in sync, and recorded as such.
    pub(super) fn is_redundant(&self, store: usize) -> bool {
        self.nodes_of(store)
            .take(self.cluster.replicas())
            .all(|at| {
                let recorded = !self.cluster.uses_etcd()
                    || self
                        .record(store)
                        .is_some_and(|record| record.current[at.node]);
                recorded
                    && self[at].drbd.disk == UP_TO_DATE
                    && self.live_peers(at).count() + 1 == self.cluster.nodes()
            })
    }

    fn agent_works(&self, node: usize) -> bool {
        let runs = self.machines[node].process.as_ref().is_some_and(|process| {
            process.stopping.is_none() && self.now > process.started_at + SECOND
        });
        runs && !self.has(node, AGENT_OUT.and(JOBS_IMPAIRED))
            && !(self.cluster.uses_etcd() && self.has(node, ETCD_IMPAIRED))
    }

    /// Whether this node is capable, has a quorum, and is not obstructed by a peer.
    fn should_serve(&self, at: At) -> bool {
        // Once everything is repaired, there is no excuse.
        if self.active_faults().next().is_none()
            && self.machines.iter().all(|machine| machine.running)
        {
            return true;
        }
        self.is_capable(at) && !self.peers_of(at).any(|peer| self.obstructs(peer, at))
    }

    fn is_capable(&self, at: At) -> bool {
        use ha_failover::facts::Disk::{Consistent, UpToDate};
        let replica = &self[at];
        let is_entitled = match self.cluster.topology {
            Topology::EtcdPair | Topology::EtcdTriple => {
                self.record(at.store).is_some_and(|record| {
                    record.current[at.node] || replica.in_sync_for >= TIME_TO_REJOIN
                })
            }
            Topology::QuorumPair => {
                replica.files.vote.is_some()
                    || replica.drbd.peers[..2].iter().any(|peer| peer.is_live())
            }
            Topology::QuorumTriple => true,
        };
        is_entitled
            && self.agent_works(at.node)
            && !self.has_at(at, DISABLING.and(NOT_ARMED))
            && replica.drbd.quorum
            && matches!(replica.drbd.disk, Some(UpToDate | Consistent))
            && replica.data == self.stores[at.store].acknowledged
            && !replica.volatile.read_only
            && self.local_state(at).command.is_none()
    }

    /// Whether `peer` has the store, or stalls its writes, and nothing can make it let go.
    fn obstructs(&self, peer: At, candidate: At) -> bool {
        let node = peer.node;
        if !self.machines[node].running || self.has(node, Kind::Isolated) {
            return false;
        }
        let drbd = &self[peer].drbd;
        let stalls = drbd.disk.is_some() && self.has_at(peer, Kind::DiskHung);
        let owns = self
            .record(peer.store)
            .is_some_and(|record| record.owner == node);
        if !(drbd.primary || stalls) {
            return owns && self.has(node, JOBS_IMPAIRED.and(Kind::EtcdLossy.into()));
        }
        let needs_reset = self.has_at(peer, Kinds::of(&[Kind::Unkillable, Kind::StateDirHung]));
        let can_leave = |other: At| {
            !self[other].drbd.primary
                || (!self[other].volatile.shell && self.is_capable(other.on(candidate.node)))
        };
        let may_reset = self.cluster.watchdog
            && self
                .stores_on(node)
                .all(|other| other == peer || can_leave(other));
        !self.agent_works(node)
            || self.has_at(peer, Kind::Locked)
            || self.local_state(peer).command.is_some()
            || (needs_reset && !may_reset)
    }

    /// Counts for how long the agents have been able to act on the state of each replica.
    fn track_replicas(&mut self, store: usize) {
        let primary = self.nodes_of(store).find(|at| self[*at].drbd.primary);
        let can_record = primary.is_some_and(|at| {
            self.agent_works(at.node)
                && self.serves(at)
                && self
                    .record(store)
                    .is_some_and(|record| record.owner == at.node)
        });
        for at in self.nodes_of(store) {
            let is_failing = self[at].drbd.primary && !self.serves(at);
            let in_sync = can_record
                && !self.has(at.node, Kind::WeakFencing)
                && self[at].drbd.disk == UP_TO_DATE
                && self[at].data == self.stores[store].acknowledged;
            if self.must_stop(at) {
                self[at].stranded_at = Some(self.now);
            }
            let replica = &mut self[at];
            replica.failing_for = if is_failing {
                replica.failing_for + 1
            } else {
                0
            };
            replica.unrecorded = replica.unrecorded.saturating_sub(can_record.into());
            if primary.is_some() {
                replica.in_sync_for = if in_sync { replica.in_sync_for + 1 } else { 0 };
            }
        }
    }

    fn record(&self, store: usize) -> Option<Record> {
        self.stores[store]
            .record
            .as_ref()
            .map(|(_, record)| *record)
    }

    fn read_record(&mut self, store: usize) {
        #[derive(Deserialize)]
        struct Stored<'a> {
            owner: &'a str,
            current: Vec<&'a str>,
        }
        let text = self.etcd.get(RECORD_KEYS[store]);
        if text
            == self.stores[store]
                .record
                .as_ref()
                .map(|(text, _)| text.as_str())
        {
            return;
        }
        self.stores[store].record = text.map(|text| {
            let stored: Stored<'_> = serde_json::from_str(text).expect("a valid record");
            let current = NODES.map(|node| stored.current.contains(&node));
            (
                text.to_owned(),
                Record {
                    owner: node_index(stored.owner),
                    current,
                },
            )
        });
        // A node that takes over records only itself as up to date.
        self.nodes_of(store).for_each(|at| self[at].in_sync_for = 0);
        let record = self.record(store);
        self.log(
            record.map_or(0, |record| record.owner),
            format_args!("r{store} etcd: {record:?}"),
        );
    }
}
