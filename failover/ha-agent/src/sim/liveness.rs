//! Service returns within a bound whenever a capable node and a quorum exist.

use ha_failover::facts::Disk;

use super::drbd::UP_TO_DATE;
use super::limits::Limit;
use super::record::TIME_TO_RECORD;
use super::scenario::{
    AGENT_OUT, CLIENT_LEASE, Fault, JOBS_IMPAIRED, Kind, Kinds, Millis, NO_CLIENTS, NO_ETCD,
    NOT_ARMED, PROMOTION_WITHIN, SECOND, Topology,
};
use super::world::{At, Verdict, World};
use crate::host::FlapCounts;

/// The bound after partial failures, which may need every rung of recovery.
pub(super) const RECOVERY_BOUND: Millis = 360 * SECOND;

/// What it costs to move a failed service to a node whose store then freezes: a start and an examination time out.
const FROZEN_DETOUR: Millis = 180 * SECOND;

const ETCD_IMPAIRED: Kinds = NO_ETCD.and(Kinds::of(&[Kind::EtcdLossy]));

/// The faults that keep a node from running a store.
const DISABLING: Kinds = Kinds::all_but(&[
    Kind::LinkCut,
    Kind::AllLinksCut,
    Kind::IsolatedAfterResync,
    Kind::EtcdSlow,
    Kind::WitnessDown,
    Kind::FenceDeviceBroken,
    Kind::Verify,
]);

/// The faults that are neither a clean failure of a node or network nor routine work.
const PARTIAL: Kinds = JOBS_IMPAIRED.and(NO_CLIENTS).and(Kinds::of(&[
    Kind::DiskHung,
    Kind::DiskFailed,
    Kind::ReadOnly,
    Kind::StateDirFull,
    Kind::StateDirHung,
    Kind::ContainerBroken,
    Kind::DependencyAway,
    Kind::Unkillable,
    Kind::StoreFrozen,
    Kind::ShellInStore,
    Kind::Locked,
    Kind::ConfBroken,
    Kind::HandedBack,
]));

impl World {
    /// Runs once a second.
    pub(super) fn audit(&mut self, store: usize) {
        self.follow_time(store);
        self.serve_clients(store);
        self.check_record(store);
        self.track_stranded(store);
        self.check_promotion(store);
        let is_served = self.is_served(store);
        let capable = self
            .nodes_of(store)
            .filter(|at| !is_served && self.is_capable(*at));
        // `None` comes first.
        let Some((limit, node)) = capable.map(|at| (self.excuses_outage(at), at.node)).min() else {
            self.stores[store].outage = None;
            return;
        };
        let now = self.now;
        let outage = &mut self.stores[store].outage;
        outage.take_if(|(_, before)| *before != limit);
        let since = outage.get_or_insert((now, limit)).0;
        let lasts = now - since.max(self.disturbed_at);
        match limit {
            Some(limit) if lasts >= self.cluster.lease => drop(self.limits.insert(limit)),
            Some(_) => {}
            None if lasts > self.bound() => self.conclude(At { node, store }, Verdict::NoService),
            None => self.counts.longest_outage = self.counts.longest_outage.max(lasts),
        }
    }

    /// Call it before a fault begins. One that is alone, and takes the active node away, has the manual's deadline.
    pub(super) fn expect_promotion(&mut self, fault: Fault) {
        const QUIET: Millis = 30 * SECOND;
        let is_alone =
            self.faults.is_empty() || (self.is_whole() && self.now > self.disturbed_at + QUIET);
        let is_promised = is_alone
            && self.cluster.client_lease
            && self.cluster.heartbeat
            && self.now > 2 * CLIENT_LEASE
            && matches!(
                fault.kind,
                Kind::PowerLoss | Kind::KernelHang | Kind::Isolated
            );
        for at in self.stores_on(fault.node) {
            let standby = at.on(usize::from(at.node == 0));
            let is_ready = self.agent_works(standby.node)
                && self[standby].files.flaps == FlapCounts::default()
                && self[standby].unconfirmed.is_none()
                && self.is_redundant(at.store);
            let is_due = is_promised && self.serves(at) && is_ready;
            self.stores[at.store].promotion_due = is_due.then_some((self.now, standby.node));
        }
    }

    fn check_promotion(&mut self, store: usize) {
        let Some((since, node)) = self.stores[store].promotion_due else {
            return;
        };
        if self.disturbed_at > since || self[At { node, store }].drbd.primary {
            self.stores[store].promotion_due = None;
        } else if self.now >= since + PROMOTION_WITHIN {
            self.conclude(At { node, store }, Verdict::LateFailover);
        }
    }

    pub(super) fn bound(&self) -> Millis {
        let mut partial = self
            .faults
            .iter()
            .filter(|(fault, _)| PARTIAL.meets(fault.kind));
        let has_hung = self
            .faults
            .iter()
            .any(|(fault, _)| fault.kind == Kind::DiskHung);
        let disk_timeout = u64::from(has_hung) * self.cluster.disk_timeout * SECOND;
        match partial.next() {
            // A pause that doubles is at most as long as the time before it.
            Some((first, _)) => {
                let is_frozen_too = partial.any(|(other, _)| {
                    other.node != first.node
                        && [first.kind, other.kind].contains(&Kind::StoreFrozen)
                });
                let detour = u64::from(is_frozen_too) * FROZEN_DETOUR;
                RECOVERY_BOUND + disk_timeout + detour + self.disturbed_at.saturating_sub(first.at)
            }
            None => 2 * self.cluster.lease + self.cluster.detection + 60 * SECOND,
        }
    }

    pub(super) fn has_clients(&self, node: usize) -> bool {
        !self.has(node, NO_CLIENTS)
    }

    pub(super) fn serves(&self, at: At) -> bool {
        const FAULTS: Kinds =
            NO_CLIENTS.and(Kinds::of(&[Kind::ContainerBroken, Kind::StoreFrozen]));
        self[at].volatile.answers()
            && self.is_writable(at)
            && !self.writes_block(at)
            && !self.has_at(at, FAULTS)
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
                recorded && self[at].drbd.disk == UP_TO_DATE && self.sees_all(at)
            })
    }

    pub(super) fn sees_all(&self, at: At) -> bool {
        self.live_peers(at).count() + 1 == self.cluster.nodes()
    }

    /// Whether the agent runs, and can read and change its node.
    pub(super) fn agent_acts(&self, node: usize) -> bool {
        let runs = self.machines[node].process.as_ref().is_some_and(|process| {
            process.stopping.is_none()
                && self.now > process.started_at + SECOND
                && process.manages_all
        });
        runs && !self.has(node, AGENT_OUT.and(JOBS_IMPAIRED))
    }

    pub(super) fn agent_works(&self, node: usize) -> bool {
        self.agent_acts(node) && !(self.cluster.uses_etcd() && self.has(node, ETCD_IMPAIRED))
    }

    /// By its data and its health alone: what the agents have recorded does not count.
    fn is_capable(&self, at: At) -> bool {
        let replica = &self[at];
        // With everything repaired, some node must serve.
        self.is_whole()
            || (self.agent_works(at.node)
                && !self.has_at(at, DISABLING.and(NOT_ARMED))
                && (self.record(at.store).is_some() || !self.cluster.uses_etcd())
                && replica.drbd.quorum
                && matches!(replica.drbd.disk, Some(Disk::UpToDate | Disk::Consistent))
                && replica.data == self.stores[at.store].acknowledged
                && !replica.volatile.read_only)
    }

    fn is_whole(&self) -> bool {
        self.active_faults().next().is_none() && self.machines.iter().all(|machine| machine.running)
    }

    /// The limit that keeps a capable node from becoming active.
    fn excuses_outage(&self, at: At) -> Option<Limit> {
        let replica = &self[at];
        let resource = &self.stores[at.store].resource;
        let takeovers = resource
            .automatic
            .as_ref()
            .map_or(0, |automatic| automatic.takeovers);
        if replica.files.flaps.takeovers.len() >= takeovers as usize {
            return Some(Limit::TooManyFailovers);
        }
        if self.is_whole() {
            return None;
        }
        if self.peers_of(at).any(|peer| self.obstructs(peer)) {
            return Some(Limit::ImpairedAgent);
        }
        let is_apart = !replica.drbd.peers[..2].iter().any(|peer| peer.is_live());
        if self.cluster.topology == Topology::QuorumPair {
            let faults = Kinds::of(&[Kind::StateDirFull, Kind::StateDirHung]);
            let in_doubt = replica.files.vote.is_none() || self.had(at.node, faults, self.now);
            return (is_apart && in_doubt).then_some(Limit::VoteInDoubt);
        }
        let (record, standing) = (self.record(at.store)?, &replica.standing);
        if !self.sees_all(at) && self.cannot_rule_out_missed_writes(at) {
            return Some(Limit::UncomparedReplica);
        }
        let can_compare = self.sees_all(at)
            && self.live_peers(at).all(|peer| !self[peer].drbd.primary)
            && self
                .live_peers(at)
                .any(|peer| record.current[peer.node] && self[peer].drbd.disk == UP_TO_DATE);
        let is_outdated = !record.current[at.node]
            && standing.rightly_outdated
            && standing.in_sync_for < TIME_TO_RECORD;
        (standing.needs_peers || (is_outdated && !can_compare)).then_some(Limit::OutdatedReplica)
    }

    /// Whether the replica's resync is unconfirmed, or no running agent has seen its disk UpToDate.
    fn cannot_rule_out_missed_writes(&self, at: At) -> bool {
        let replica = &self[at];
        let process = self.machines[at.node].process.as_ref();
        let was_watched = process
            .is_some_and(|it| replica.standing.current_at > it.started_at + SECOND)
            && !self.had(at.node, AGENT_OUT.and(JOBS_IMPAIRED), self.now);
        let is_ahead = self.peers_of(at).all(|peer| replica.ahead_of[peer.node]);
        replica.unconfirmed.is_some()
            || (replica.drbd.disk == Some(Disk::Consistent) && !was_watched && !is_ahead)
    }

    /// Whether `peer` has the store, or stalls its writes, and its agent cannot change that.
    fn obstructs(&self, peer: At) -> bool {
        let node = peer.node;
        if !self.machines[node].running || self.has(node, Kind::Isolated) {
            return false;
        }
        let drbd = &self[peer].drbd;
        let stalls = drbd.disk.is_some() && self.has_at(peer, Kind::DiskHung);
        let owns = self
            .record(peer.store)
            .is_some_and(|record| record.owner == node);
        // With quorum, a node is armed through its state directory.
        let stays_disarmed = !self.cluster.uses_etcd()
            && self.has(node, Kind::StateDirHung)
            && self.had(node, NOT_ARMED, self.now);
        if drbd.primary || stalls {
            !self.agent_works(node) || stays_disarmed
        } else {
            owns && self.has(node, JOBS_IMPAIRED.and(Kind::EtcdLossy.into()))
        }
    }

    fn track_stranded(&mut self, store: usize) {
        for at in self.nodes_of(store) {
            if self.must_stop(at) {
                self[at].stranded_at = Some(self.now);
            }
            let is_failing = self[at].drbd.primary && !self.serves(at);
            self[at].failing_for = if is_failing {
                self[at].failing_for + 1
            } else {
                0
            };
        }
    }
}
