//! DRBD's data generations, and the handshake in which two nodes compare them.

use ha_failover::facts::Disk;

use super::scenario::SECOND;
use super::world::{At, Event, World};

/// A connection of DRBD 8.4 that has sent its generation, and waits for the peer's.
#[derive(Clone, Copy)]
pub(super) struct Handshake {
    id: u64,
    generation: u64,
}

impl World {
    /// The pairs run DRBD 8.4, and the larger clusters DRBD 9.
    pub(super) fn runs_8_4(&self) -> bool {
        self.cluster.nodes() == 2
    }

    /// Gives the replicas that `primary` writes to a new generation, if another one has theirs.
    pub(super) fn begin_generation(&mut self, primary: At) {
        let Some(source) = self.source(primary) else {
            return;
        };
        let parent = self[source].drbd.generation;
        let (reached, left): (Vec<_>, Vec<_>) = self
            .nodes_of(primary.store)
            .take(self.cluster.replicas())
            .filter(|at| self[*at].drbd.generation == parent)
            .partition(|at| {
                self[*at].drbd.disk.is_some()
                    && (*at == primary || self[primary].drbd.peers[at.node].is_live())
            });
        if left.is_empty() {
            return;
        }
        let parents = &mut self.stores[primary.store].parents;
        parents.push(parent);
        let generation = parents.len() as u64;
        for at in reached {
            self[at].drbd.generation = generation;
            self[at].facts = None;
            for peer in &left {
                self[at].ahead_of[peer.node] = true;
            }
        }
    }

    /// DRBD 8.4 does not wait for the first write.
    pub(super) fn continue_alone(&mut self, at: At) {
        if self.runs_8_4() && self[at].drbd.primary && self[at].drbd.disk.is_some() {
            self.begin_generation(at);
        }
    }

    pub(super) fn precedes(&self, one: At, other: At) -> bool {
        let parents = &self.stores[one.store].parents;
        let parent = |generation: &u64| Some(parents[generation.checked_sub(1)? as usize]);
        let mut ancestors = std::iter::successors(parent(&self[other].drbd.generation), parent);
        ancestors.any(|ancestor| ancestor == self[one].drbd.generation)
    }

    /// Whether `at` needs a resync from `peer`.
    pub(super) fn is_behind(&self, at: At, peer: At) -> bool {
        self[at].data < self[peer].data
            || (self[peer].drbd.disk.is_some() && self.precedes(at, peer))
    }

    pub(super) fn have_diverged(&self, one: At, other: At) -> bool {
        let is_whole = |at: At| {
            self[at]
                .drbd
                .disk
                .is_some_and(|disk| disk != Disk::Inconsistent)
        };
        is_whole(one)
            && is_whole(other)
            && self[one].drbd.generation != self[other].drbd.generation
            && !self.precedes(one, other)
            && !self.precedes(other, one)
    }

    pub(super) fn begin_handshake(&mut self, one: At, other: At) {
        if !self.runs_8_4() || !self.can_connect(one, other) {
            return self.connect(one, other);
        }
        let id = self.new_id();
        for at in [one, other] {
            let generation = self[at].drbd.generation;
            self[at].handshake = Some(Handshake { id, generation });
        }
        let longest = [20, 20, 3 * SECOND][usize::from(self.rng.u8(..3))];
        self.between(1, longest, Event::HandshakeEnds(one, id));
    }

    /// If a generation has begun meanwhile, the nodes wait for each other's bitmap for ever.
    pub(super) fn end_handshake(&mut self, one: At, id: u64) {
        let other = one.on(1 - one.node);
        let sent = [one, other].map(|at| self[at].handshake.take().filter(|sent| sent.id == id));
        let [Some(first), Some(second)] = sent else {
            self[one].dialing[other.node] = false;
            return;
        };
        self.connect(one, other);
        for (source, target, sent) in [(one, other, first), (other, one, second)] {
            if sent.generation != self[source].drbd.generation
                && self[source].drbd.peers[target.node].is_live()
            {
                self[source].drbd.peers[target.node].wedged = true;
                self[target].drbd.peers[source.node].wedged = true;
                self.log(target.node, format_args!("handshake is wedged"));
                let disk = &mut self[target].drbd.disk;
                *disk = disk.map(|disk| disk.min(Disk::Outdated));
            }
        }
    }
}
