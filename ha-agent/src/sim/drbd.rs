//! DRBD's behaviour: connections, failure detection, resyncs, fencing and quorum.

use std::net::IpAddr;

use ha_failover::agent::AgentRequest;
use ha_failover::facts::Disk;

use super::scenario::{Fault, Kind, NODES, SECOND, STORES, Topology};
use super::world::{At, Drbd, Event, Peer, World};
use crate::host::{ClientId, Input};

pub(super) const UP_TO_DATE: Option<Disk> = Some(Disk::UpToDate);
const CONSISTENT: Option<Disk> = Some(Disk::Consistent);
const OUTDATED: Option<Disk> = Some(Disk::Outdated);
const INCONSISTENT: Option<Disk> = Some(Disk::Inconsistent);

const TIEBREAKER: usize = 2;

impl World {
    /// Lets DRBD react to a change, announces the new state, and lets the clients write.
    pub(super) fn settle(&mut self, store: usize) {
        let states = |world: &World| {
            world.stores[store]
                .replicas
                .each_ref()
                .map(|replica| replica.drbd)
        };
        loop {
            let before = states(self);
            for at in self.nodes_of(store) {
                if self[at].drbd.up {
                    self.follow_links(at);
                }
            }
            for at in self.nodes_of(store) {
                if self[at].drbd.up {
                    self.count_votes(at);
                    self.compare_data(at);
                }
            }
            if before == states(self) {
                break;
            }
        }
        for at in self.nodes_of(store) {
            let mut visible = self[at].drbd;
            for peer in &mut visible.peers {
                (peer.broken, peer.handler) = (false, None);
            }
            if std::mem::replace(&mut self[at].announced, visible) != visible {
                self.announce(at);
            }
        }
        self.serve_clients(store);
    }

    pub(super) fn announce(&mut self, at: At) {
        self[at].facts = None;
        self.log_drbd(at);
        self.send(
            at.node,
            Input::DrbdChanged(self.stores[at.store].name.clone()),
        );
    }

    pub(super) fn link_works(&self, one: usize, other: usize) -> bool {
        let is_online = |node: usize| {
            self.machines[node].running
                && !self.has(node, Kind::Isolated)
                && !self.has(node, Kind::AllLinksCut)
        };
        let cuts = |fault: &Fault| {
            fault.kind == Kind::LinkCut
                && [(one, other), (other, one)].contains(&(fault.node, fault.peer))
        };
        is_online(one) && is_online(other) && !self.active_faults().any(cuts)
    }

    fn follow_links(&mut self, at: At) {
        for other in self.peers_of(at) {
            let (peer, theirs) = (self[at].drbd.peers[other.node], self[other].drbd);
            let works = self.link_works(at.node, other.node);
            match peer.connection {
                Some(_) if peer.broken => {}
                Some(id) if works && theirs.peers[at.node].connection == Some(id) => {
                    let peer = &mut self[at].drbd.peers[other.node];
                    (peer.primary, peer.disk) = (theirs.primary, theirs.disk);
                }
                Some(id) => {
                    self[at].drbd.peers[other.node].broken = true;
                    // A closed socket is noticed at once.
                    let most = if works { 10 } else { self.cluster.detection };
                    self.between(most / 3, most, Event::Detect(at, id));
                    if let (Some(process), true) = (
                        &self.machines[at.node].process,
                        self.cluster.heartbeat && !works,
                    ) {
                        let alarm = Input::HeartbeatLost(NODES[other.node].to_owned());
                        self.after(300, Event::Deliver(process.pid, Box::new(alarm)));
                    }
                }
                None if at.node < other.node
                    && !self[at].dialing[other.node]
                    && self.can_connect(at, other) =>
                {
                    self[at].dialing[other.node] = true;
                    self.between(300, 8 * SECOND, Event::Connect(at, other.node));
                }
                None => {}
            }
        }
    }

    fn can_connect(&self, one: At, other: At) -> bool {
        let listens = |at: At, to: At| {
            let peer = self[at].drbd.peers[to.node];
            // A handshake is a two-phase commit, which waits for every peer that counts as connected.
            let can_commit = !self[at].drbd.peers.iter().any(|peer| peer.broken);
            self[at].drbd.up && peer.connection.is_none() && !peer.standalone && can_commit
        };
        listens(one, other) && listens(other, one) && self.link_works(one.node, other.node)
    }

    pub(super) fn connect(&mut self, one: At, other: At) {
        self[one].dialing[other.node] = false;
        if !self.can_connect(one, other) {
            return;
        }
        let pairs = [(one, other), (other, one)];
        // A Primary can be neither a sync target nor in one partition with another Primary.
        let conflict = pairs.iter().any(|&(at, peer)| {
            let sees_another = self
                .peers_of(at)
                .any(|third| self[peer].drbd.peers[third.node].primary);
            let is_stale = self[at].drbd.disk.is_some() && self[at].data < self[peer].data;
            self[at].drbd.primary && (self[peer].drbd.primary || sees_another || is_stale)
        });
        let connection = Some(self.new_id());
        for (at, peer) in pairs {
            if conflict {
                self[at].drbd.peers[peer.node].standalone = true;
            } else {
                self[at].drbd.peers[peer.node] = Peer {
                    connection,
                    ..Peer::default()
                };
                self[at].events.meetings += u64::from(peer.node < self.cluster.replicas());
            }
        }
    }

    pub(super) fn disconnect(&mut self, at: At, node: usize) {
        let peer = self[at].drbd.peers[node];
        if peer.connection.is_none() {
            return;
        }
        let awaited = self[at].drbd.primary && peer.disk == UP_TO_DATE && self.fences(at);
        self[at].drbd.peers[node] = Peer {
            disk: peer.disk.filter(|_| peer.is_behind()),
            awaited,
            ..Peer::default()
        };
        self[at].events.losses += 1;
        if awaited {
            self.call_handler(at, node);
        }
    }

    /// DRBD 8.4, which the pairs run, has no fencing policy without a disk.
    pub(super) fn fences(&self, at: At) -> bool {
        let has_policy = self[at].drbd.disk.is_some() || self.cluster.nodes() > 2;
        self.cluster.uses_etcd() && has_policy && !self.has(at.node, Kind::WeakFencing)
    }

    pub(super) fn call_handler(&mut self, at: At, node: usize) {
        if self.machines[at.node].process.is_some() {
            let client = self.new_id();
            self[at].drbd.peers[node].handler = Some(client);
            let peer = Some(IpAddr::from([10, 0, 254, node as u8 + 1]));
            let request = AgentRequest::FencePeer {
                resource: STORES[at.store].to_owned(),
                peer,
            };
            self.send(at.node, Input::Request(client, request));
        }
    }

    pub(super) fn handler_exits(&mut self, node: usize, client: ClientId, outdated: bool) {
        for at in self.stores_on(node) {
            if let Some(peer) = self[at]
                .drbd
                .peers
                .iter_mut()
                .find(|peer| peer.handler == Some(client))
            {
                peer.handler = None;
                if outdated {
                    (peer.awaited, peer.disk) = (false, OUTDATED);
                }
                self.settle(at.store);
            }
        }
    }

    fn count_votes(&mut self, at: At) {
        let Drbd {
            peers,
            quorum: had,
            disk,
            ..
        } = self[at].drbd;
        let connected = |node: usize| peers[node].connection.is_some();
        self[at].drbd.quorum = match self.cluster.topology {
            Topology::EtcdPair | Topology::EtcdTriple => true,
            Topology::QuorumPair if at.node == TIEBREAKER => connected(0) || connected(1),
            // A tiebreaker keeps a quorum but never grants one, and a peer that is behind has no vote.
            Topology::QuorumPair => {
                connected(1 - at.node)
                    || (had && (connected(TIEBREAKER) || peers[1 - at.node].is_behind()))
            }
            Topology::QuorumTriple => {
                let voters = (0..3).filter(|node| connected(*node) && peers[*node].disk.is_some());
                voters.count() + usize::from(disk.is_some()) >= 2
            }
        };
    }

    pub(super) fn live_peers(&self, at: At) -> impl Iterator<Item = At> + use<> {
        let peers = self[at].drbd.peers;
        self.peers_of(at)
            .filter(move |peer| peers[peer.node].is_live())
    }

    /// The replica from which a Primary reads.
    pub(super) fn source(&self, at: At) -> Option<At> {
        std::iter::once(at)
            .chain(self.live_peers(at))
            .find(|at| self[*at].drbd.disk == UP_TO_DATE)
    }

    fn compare_data(&mut self, at: At) {
        let Drbd {
            disk,
            primary,
            peers,
            ..
        } = self[at].drbd;
        if disk.is_none() {
            self[at].resync = None;
            return;
        }
        // A Primary outdates a node that it reaches only through a third one.
        let far_primary = self
            .live_peers(at)
            .flat_map(|peer| self.live_peers(peer))
            .find(|far| {
                let drbd = &self[*far].drbd;
                *far != at
                    && drbd.primary
                    && drbd.quorum
                    && drbd.peers[at.node].connection.is_none()
                    && self.source(*far).is_some()
            });
        let is_good =
            |peer: &At| self[*peer].drbd.disk == UP_TO_DATE && self[*peer].data >= self[at].data;
        let source = self
            .live_peers(at)
            .filter(is_good)
            .max_by_key(|peer| self[*peer].data);
        let is_stale = self
            .live_peers(at)
            .any(|peer| self[peer].data > self[at].data);
        if let Some(far) = far_primary.filter(|_| !primary) {
            self[at].resync = None;
            self[at].drbd.disk = if disk == INCONSISTENT { disk } else { OUTDATED };
            self[far].drbd.peers[at.node].disk = OUTDATED;
        } else if let Some(source) =
            source.filter(|_| is_stale || disk == INCONSISTENT || disk == OUTDATED)
        {
            (self[at].drbd.disk, self[at].data) = (INCONSISTENT, self[source].data);
            if self[at].resync.is_none_or(|(_, from)| from != source.node) {
                let id = self.new_id();
                self[at].resync = Some((id, source.node));
                self.between(200, 4 * SECOND, Event::ResyncEnds(at, id));
            }
        } else if disk == INCONSISTENT {
            self[at].resync = None;
        } else if is_stale {
            self[at].drbd.disk = OUTDATED;
        } else if disk == CONSISTENT && peers[..self.cluster.replicas()].iter().any(Peer::is_live) {
            self[at].drbd.disk = UP_TO_DATE;
        }
    }

    pub(super) fn end_resync(&mut self, at: At, id: u64) {
        let Some((_, source)) = self[at].resync.filter(|(running, _)| *running == id) else {
            return;
        };
        if self.has_at(at, Kind::DiskHung) || self.has_at(at.on(source), Kind::DiskHung) {
            return self.after(SECOND, Event::ResyncEnds(at, id));
        }
        let replica = &mut self[at];
        (replica.resync, replica.drbd.disk, replica.drbd.generation) = (None, UP_TO_DATE, id);
        let trap = self
            .active_faults()
            .find(|fault| fault.kind == Kind::IsolatedAfterResync && fault.node == source);
        if let Some(&trap) = trap.filter(|_| !self.had(source, Kind::Isolated, self.now)) {
            self.inject(Fault {
                kind: Kind::Isolated,
                ..trap
            });
        }
    }

    /// Whether a write would wait, rather than succeed or fail.
    pub(super) fn writes_block(&self, at: At) -> bool {
        let drbd = &self[at].drbd;
        let hangs = |at: At| self[at].drbd.disk.is_some() && self.has_at(at, Kind::DiskHung);
        let waits = drbd.peers.iter().any(|peer| peer.broken || peer.awaited)
            || (!drbd.quorum && self.cluster.suspends);
        hangs(at) || (drbd.primary && (waits || self.live_peers(at).any(hangs)))
    }

    pub(super) fn promote(&mut self, at: At) -> bool {
        let drbd = self[at].drbd;
        let objects = |at: At| {
            self[at]
                .drbd
                .peers
                .iter()
                .any(|peer| peer.broken || peer.primary)
        };
        let is_unfenced = |peer: At| {
            drbd.peers[peer.node].connection.is_none() && !drbd.peers[peer.node].is_behind()
        };
        let granted = drbd.up
            && drbd.quorum
            && [UP_TO_DATE, CONSISTENT].contains(&drbd.disk)
            && !objects(at)
            && !self.live_peers(at).any(objects)
            && !(self.fences(at) && self.peers_of(at).any(is_unfenced));
        if granted {
            (self[at].drbd.primary, self[at].drbd.disk) = (true, UP_TO_DATE);
        }
        self[at].drbd.primary
    }

    pub(super) fn resume_io(&mut self, at: At) {
        for peer in &mut self[at].drbd.peers {
            peer.awaited = false;
        }
    }

    /// Whether a stop by force fails the writes, instead of shutting the containers down.
    pub(super) fn cannot_write(&self, at: At) -> bool {
        let drbd = &self[at].drbd;
        let is_apart = self
            .peers_of(at)
            .take(self.cluster.replicas() - 1)
            .any(|peer| drbd.peers[peer.node].connection.is_none());
        !drbd.quorum
            || drbd.peers.iter().any(|peer| peer.awaited)
            || (is_apart && drbd.disk.is_none())
    }

    pub(super) fn fail_io(&mut self, at: At) {
        if !self[at].drbd.primary || !self.cannot_write(at) || !self.kill(at) {
            return;
        }
        let replica = &mut self[at];
        replica.volatile.read_only = replica.volatile.mounted;
        if !replica.drbd.quorum {
            replica.drbd.primary = false;
            return;
        }
        for peer in &mut replica.drbd.peers {
            peer.standalone = peer.connection.is_none();
        }
        self.detach(at);
        self.resume_io(at);
    }

    pub(super) fn bring_up(&mut self, at: At) {
        let disk_works = !self.has_at(at, Kind::DiskFailed) && !self.has_at(at, Kind::DiskHung);
        // A Primary attaches old data only if it can resync from a peer.
        let is_too_old = self[at].drbd.primary
            && self.source(at).is_none()
            && self[at].data < self.stores[at.store].acknowledged;
        let replica = &mut self[at];
        replica.drbd.up = true;
        if disk_works
            && !is_too_old
            && let Some(disk) = replica.metadata.take()
        {
            replica.drbd.disk = if disk == Disk::UpToDate {
                CONSISTENT
            } else {
                Some(disk)
            };
        }
        for peer in &mut replica.drbd.peers {
            peer.standalone = false;
        }
    }

    pub(super) fn detach(&mut self, at: At) {
        let replica = &mut self[at];
        replica.metadata = replica.drbd.disk.take().or(replica.metadata);
    }

    /// A Secondary that leaves a Primary in order is outdated, unless it has the last replica.
    pub(super) fn take_down(&mut self, at: At) {
        if self[at].drbd.disk == UP_TO_DATE
            && self.live_peers(at).any(|peer| self[peer].drbd.primary)
            && self
                .live_peers(at)
                .any(|peer| self[peer].drbd.disk == UP_TO_DATE)
        {
            self[at].drbd.disk = OUTDATED;
            for peer in self.live_peers(at) {
                self[peer].drbd.peers[at.node].disk = OUTDATED;
            }
            self.may_fall_behind(at);
        }
        self.unload(at);
    }

    pub(super) fn unload(&mut self, at: At) {
        self.detach(at);
        let replica = &mut self[at];
        replica.drbd = Drbd {
            generation: replica.drbd.generation,
            ..Drbd::default()
        };
        replica.resync = None;
        replica.events.losses += 1;
    }
}
