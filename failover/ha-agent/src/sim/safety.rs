//! No acknowledged write is lost, only one node answers, and no healthy node is fenced or reset.

use ha_failover::facts::Disk;

use super::limits::Limit;
use super::record::Omission;
use super::scenario::{
    AGENT_OUT, JOBS_IMPAIRED, Kind, Kinds, Millis, NO_ETCD, SECOND, Topology, UNSAFE_SETTINGS,
};
use super::world::{At, Verdict, World};

/// How long a returning agent may ask etcd before it steps down.
const TIME_TO_CONFIRM: Millis = 7 * SECOND;

impl World {
    /// Clients use every node that answers, after each change and once a second.
    pub(super) fn serve_clients(&mut self, store: usize) {
        for at in self.nodes_of(store) {
            let writes = self.has_clients(at.node) && !self.has_at(at, Kind::StoreFrozen);
            if !self[at].volatile.answers() || !writes || self.writes_block(at) {
                continue;
            }
            match self.source(at).filter(|_| self.is_writable(at)) {
                Some(source) => self.acknowledge_write(at, source),
                // Btrfs aborts its transaction.
                None => self[at].volatile.read_only = true,
            }
        }
        self.check_one_node_answers(store);
    }

    pub(super) fn is_writable(&self, at: At) -> bool {
        let (drbd, volatile) = (&self[at].drbd, &self[at].volatile);
        drbd.primary && drbd.quorum && volatile.mounted && !volatile.read_only
    }

    fn acknowledge_write(&mut self, at: At, source: At) {
        let before = self.stores[at.store].acknowledged;
        // The peer has continued alone, which is a split brain even if it has written nothing.
        let has_forked = self.peers_of(at).any(|peer| {
            self.precedes(source, peer) && self.had(peer.node, UNSAFE_SETTINGS, self.now)
        });
        if has_forked {
            self[source]
                .standing
                .omitted
                .get_or_insert(Omission::UnsafeSetting);
        }
        if self[source].data != before || has_forked {
            let limit = self.excuses_loss(source);
            self.limits.extend(limit);
            return self.conclude(
                at,
                limit.map_or(Verdict::WriteLost, |_| Verdict::WriteLostAtLimit),
            );
        }
        self.begin_generation(at);
        self.stores[at.store].acknowledged += 1;
        for replica in self.nodes_of(at.store).take(self.cluster.replicas()) {
            let is_reached = replica == at || self[at].drbd.peers[replica.node].is_live();
            if self[replica].data != before {
                continue;
            }
            if is_reached && self[replica].drbd.disk.is_some() {
                self[replica].data += 1;
            } else {
                self.omit(at, replica);
            }
        }
    }

    fn check_one_node_answers(&mut self, store: usize) {
        let answering = || {
            self.nodes_of(store)
                .filter(|at| self[*at].volatile.answers())
        };
        if answering().count() < 2 {
            self.stores[store].overlap_since = None;
            return;
        }
        let since = self.stores[store].overlap_since.unwrap_or(self.now);
        let is_superseded = |at: &At| {
            let drbd = &self[*at].drbd;
            self.cluster.uses_etcd() || !drbd.quorum || drbd.peers.iter().any(|peer| peer.broken)
        };
        let unexcused = answering()
            .filter(|at| !is_superseded(at) || self.now >= self.must_be_silent_by(*at, since));
        if let [_, second, ..] = unexcused.collect::<Vec<_>>()[..] {
            self.conclude(second, Verdict::TwoActiveNodes);
        } else if self.cluster.uses_etcd()
            || self.now > since + self.cluster.detection + self.cluster.lease
        {
            self.limits.insert(Limit::UnguardedNode);
        } else {
            self.limits.insert(Limit::UndetectedIsolation);
        }
        self.stores[store].overlap_since = Some(since);
    }

    /// The documented limits on a node whose successor has answered `since`.
    fn must_be_silent_by(&self, at: At, since: Millis) -> Millis {
        let (cluster, machine) = (&self.cluster, &self.machines[at.node]);
        // Only a watchdog stops a node without an agent, and an agent that exits disarms it.
        let unguarded = !cluster.watchdog
            || self.had(
                at.node,
                Kinds::of(&[Kind::AgentStopped, Kind::AgentRestart]),
                cluster.lease,
            );
        let absent_at = machine
            .unarmed_at
            .max(unguarded.then_some(machine.unguarded_at));
        let agent_back = absent_at.map_or(0, |time| time + TIME_TO_CONFIRM);
        if cluster.client_lease {
            // The kernel keeps the client lease, once an agent has set it.
            let ungated_at = self[at].volatile.ungated_at;
            return ungated_at.map_or(0, |time| time + TIME_TO_CONFIRM);
        }
        if cluster.uses_etcd() {
            return agent_back;
        }
        // An agent that cannot read does not learn that manual mode has ended.
        let is_blind = self.had(at.node, JOBS_IMPAIRED, cluster.lease);
        if self.had(
            at.node,
            Kind::ManualMode,
            if is_blind { self.now } else { cluster.lease },
        ) {
            return Millis::MAX;
        }
        let delays = AGENT_OUT
            .and(JOBS_IMPAIRED)
            .and(Kinds::of(&[Kind::AgentKilled, Kind::AgentRestart]));
        let step_down = if self.had(at.node, delays, cluster.lease) {
            cluster.lease
        } else if cluster.suspends {
            cluster.lease / 2
        } else {
            0
        };
        agent_back.max(since + cluster.detection) + step_down + 2 * SECOND
    }

    /// A node may be fenced only if a fault of its own has just kept it from etcd.
    pub(super) fn judge_fencing(&mut self, node: usize) {
        use Kind::*;
        const RECENT: Millis = 10 * SECOND;
        let causes = AGENT_OUT.and(Kinds::of(&[Isolated, EtcdUnreachable, EtcdLossy]));
        let was_away = self.now <= self.machines[node].unguarded_at + RECENT;
        if !was_away && !self.had(node, causes, RECENT) {
            self.conclude(At { node, store: 0 }, Verdict::HealthyNodeFenced);
        }
    }

    /// Whether DRBD has marked the disks of all peers as Outdated, so that none can take over.
    pub(super) fn has_no_rival(&self, at: At) -> bool {
        let mut peers = self.peers_of(at);
        peers.all(|peer| self[at].drbd.peers[peer.node].disk == Some(Disk::Outdated))
    }

    /// A service that has lost only its peer and etcd must keep its processes, unless a peer can take over.
    pub(super) fn judge_stop(&mut self, at: At) {
        use Kind::*;
        const OWN_FAULTS: Kinds = Kinds::all_but(&[
            LinkCut,
            AllLinksCut,
            Isolated,
            FalseAlarm,
            WitnessDown,
            EtcdNoMajority,
            EtcdDown,
            Election,
            EtcdSlow,
            EtcdUnreachable,
            LeasesExpire,
            FenceDeviceBroken,
        ]);
        const ON_ANY_NODE: Kinds = Kinds::of(&[DiskHung, ReadOnly, ContainerExits, Switchover]);
        let is_owner = self.record(at.store).is_some_and(|it| it.owner == at.node);
        // Without a client lease, the manual says that it stops unless it knows its peer to be outdated.
        let may_wait = self.cluster.client_lease || self.has_no_rival(at);
        if is_owner
            && may_wait
            && self.cluster.topology == Topology::EtcdPair
            && self[at].volatile.answering.is_some()
            && !self.had(at.node, OWN_FAULTS, self.now)
            && !self
                .peers_of(at)
                .any(|peer| self.had(peer.node, ON_ANY_NODE, self.now))
        {
            self.conclude(at, Verdict::HealthyServiceStopped);
        }
    }

    /// An operator has to switch a fenced node on. The agents should have, unless something has kept them from it.
    pub(super) fn judge_left_off(&mut self, node: usize) {
        use Kind::*;
        let interrupts = AGENT_OUT.and(JOBS_IMPAIRED).and(Kinds::of(&[
            AgentKilled,
            AgentRestart,
            AgentStopped,
            Reboot,
            PowerLoss,
            Isolated,
            Disarmed,
            ManualMode,
            FenceDeviceBroken,
        ]));
        let mut peers = (0..self.cluster.nodes()).filter(|peer| *peer != node);
        if peers.any(|peer| self.had(peer, interrupts, self.now)) || self.counts.power_ons >= 3 {
            self.limits.insert(Limit::LeftOff);
        } else {
            self.conclude(At { node, store: 0 }, Verdict::FencedNodeLeftOff);
        }
    }

    /// A container is not to blame while a peer's disk stalls its writes.
    pub(super) fn judge_restart(&mut self, at: At) {
        const RECENT: Millis = 120 * SECOND;
        if self[at].volatile.answering.is_some()
            && !self.had(at.node, Kinds::all_but(&[]), RECENT)
            && self.live_peers(at).any(|peer| self[peer].stalling_for > 10)
        {
            self.conclude(at, Verdict::HealthyContainerRestarted);
        }
    }

    /// A node may be reset only if its agent is out, or it must stop a store and cannot.
    pub(super) fn judge_reset(&mut self, node: usize) {
        use Kind::*;
        self.log(node, format_args!("is reset by its watchdog"));
        self.counts.resets += 1;
        let recent = self.cluster.lease;
        let had = |kinds: Kinds| self.had(node, kinds, recent);
        let obstacles = [Unkillable, StoreFrozen, Locked, StateDirHung, HandedBack];
        let peer_stalls = (0..self.cluster.nodes()).any(|peer| self.had(peer, DiskHung, recent));
        let is_undetected = |at: At| self[at].drbd.peers.iter().any(|peer| peer.broken);
        let cannot_stop = had(JOBS_IMPAIRED.and(Kinds::of(&obstacles)))
            || peer_stalls
            || self.stores_on(node).any(is_undetected);
        // A stop that ends at the last moment may come too late for the watchdog.
        // An agent that cannot read its node does not learn of it at all.
        let slack = if had(JOBS_IMPAIRED) {
            recent + 3 * SECOND
        } else {
            3 * SECOND
        };
        let was_stranded = |at: At| {
            self[at]
                .stranded_at
                .is_some_and(|time| self.now <= time + slack)
        };
        // An agent that is killed while it is being stopped has no successor.
        let is_dead = had(AGENT_OUT) || (had(AgentKilled.into()) && had(AgentStopped.into()));
        let is_justified = is_dead || (cannot_stop && self.stores_on(node).any(was_stranded));
        let is_stopping = |at: At| self.must_stop(at) && self[at].volatile.lock.is_some();
        let was_restarting = had(Kinds::of(&[
            ContainerBroken,
            ContainerExits,
            DependencyAway,
        ]));
        let is_slow = had(NO_ETCD)
            && self.cluster.uses_etcd()
            && was_restarting
            && self.stores_on(node).any(is_stopping);
        if !is_justified && is_slow {
            self.limits.insert(Limit::SlowStop);
        } else if !is_justified {
            self.conclude(At { node, store: 0 }, Verdict::HealthyNodeReset);
        }
    }

    /// Whether the node holds a store although it has lost etcd or quorum, or fails to serve it.
    pub(super) fn must_stop(&self, at: At) -> bool {
        let (drbd, mounted) = (&self[at].drbd, self[at].volatile.mounted);
        let lost_etcd = || {
            self.cluster.uses_etcd()
                && self.had(
                    at.node,
                    NO_ETCD.and(Kind::EtcdLossy.into()),
                    self.cluster.lease,
                )
        };
        (drbd.primary || mounted)
            && (!drbd.primary || !drbd.quorum || self[at].failing_for >= 5 || lost_etcd())
    }
}
