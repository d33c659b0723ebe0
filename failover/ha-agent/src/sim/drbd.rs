//! DRBD's behaviour: connections, failure detection, resyncs, fencing and quorum.

use std::net::IpAddr;

use ha_failover::agent::{AgentRequest, AgentResponse, FenceAuthority, FenceDecision};
use ha_failover::exit::fence_peer::{self, NOT_FENCED};
use ha_failover::facts::Disk;

use super::facts::address;
use super::regression::Regression;
use super::scenario::{Fault, Kind, Kinds, SECOND, STORES, Topology};
use super::world::{At, Drbd, Event, Peer, Verdict, World};
use crate::host::{ClientId, Input};

pub(super) const UP_TO_DATE: Option<Disk> = Some(Disk::UpToDate);
const CONSISTENT: Option<Disk> = Some(Disk::Consistent);
const OUTDATED: Option<Disk> = Some(Disk::Outdated);
const INCONSISTENT: Option<Disk> = Some(Disk::Inconsistent);

const TIEBREAKER: usize = 2;

/// The exit status of the site's own fence-peer handler. DRBD resumes I/O on it.
const UNREACHABLE: u8 = 5;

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
            self.follow_replica(at);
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

    /// Updates what DRBD's metadata, its events and its handlers keep of the replica's state.
    fn follow_replica(&mut self, at: At) {
        let replica = &mut self[at];
        let Drbd {
            disk,
            peers,
            primary,
            ..
        } = replica.drbd;
        for (ahead, peer) in replica.ahead_of.iter_mut().zip(peers) {
            let has_caught_up = peer.connection.is_some() && peer.disk == UP_TO_DATE;
            if *ahead && disk.is_some() && has_caught_up {
                (*ahead, replica.facts) = (false, None);
            }
        }
        let is_connected = peers.iter().any(|peer| peer.connection.is_some());
        let misses_writes = disk.map_or(is_connected, |disk| disk < Disk::Consistent);
        replica.events.lapses += u64::from(misses_writes);
        replica.unconfirmed.take_if(|_| primary);
    }

    /// The Primary answers, or any replica if there is none and all replicas are connected.
    pub(super) fn confirm_resync(&mut self, at: At, id: u64) {
        if self[at].unconfirmed != Some(id) {
            return;
        }
        let has_no_primary = self.live_peers(at).all(|peer| !self[peer].drbd.primary);
        let is_replica = |peer: &At| peer.node < self.cluster.replicas();
        let sees_all =
            self.live_peers(at).filter(is_replica).count() + 1 == self.cluster.replicas();
        let confirms = |peer: At| {
            let counts = self[peer].drbd.primary || (has_no_primary && sees_all);
            let seen = self[peer].drbd.peers[at.node];
            counts && seen.is_live() && seen.disk == UP_TO_DATE
        };
        if self.live_peers(at).filter(is_replica).any(confirms) {
            self[at].unconfirmed = None;
        } else {
            self.after(SECOND, Event::AskConfirmation(at, id));
        }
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
        const OFFLINE: Kinds = Kinds::of(&[Kind::Isolated, Kind::AllLinksCut, Kind::CablePulled]);
        let is_online = |node: usize| self.machines[node].running && !self.has(node, OFFLINE);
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
                        self.promises_heartbeats(other.node) && !works,
                    ) {
                        let alarm = Input::HeartbeatLost(address(other.node));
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

    pub(super) fn can_connect(&self, one: At, other: At) -> bool {
        let listens = |at: At, to: At| {
            let peer = self[at].drbd.peers[to.node];
            // A handshake is a two-phase commit, which waits for every peer that counts as connected.
            let can_commit = !self[at].drbd.peers.iter().any(|peer| peer.broken);
            let hangs = self[at].drbd.disk.is_some() && self.has_at(at, Kind::DiskHung);
            !hangs
                && self[at].drbd.up
                && peer.connection.is_none()
                && !peer.standalone
                && can_commit
        };
        listens(one, other) && listens(other, one) && self.link_works(one.node, other.node)
    }

    pub(super) fn connect(&mut self, one: At, other: At) {
        self[one].dialing[other.node] = false;
        if !self.can_connect(one, other) {
            return;
        }
        if self.have_diverged(one, other) {
            return self.conclude(one, Verdict::SplitBrain);
        }
        let pairs = [(one, other), (other, one)];
        // A Primary can be neither a sync target nor in one partition with another Primary.
        let conflict = pairs.iter().any(|&(at, peer)| {
            let sees_another = self
                .peers_of(at)
                .any(|third| self[peer].drbd.peers[third.node].primary);
            let is_stale = self[at].drbd.disk.is_some() && self.is_behind(at, peer);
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

    /// Drops the connection, and does not try again.
    pub(super) fn stand_alone(&mut self, at: At, node: usize) {
        self.disconnect(at, node);
        (self[at].drbd.peers[node].standalone, self[at].handshake) = (true, None);
    }

    /// Runs once a second.
    pub(super) fn follow_time(&mut self, store: usize) {
        for at in self.nodes_of(store) {
            if self[at].volatile.killed {
                self.end_container(at);
            }
            let hangs = self[at].drbd.disk.is_some() && self.has_at(at, Kind::DiskHung);
            let primary = self
                .live_peers(at)
                .find(|peer| hangs && self[*peer].drbd.primary);
            self[at].stalling_for = primary.map_or(0, |_| self[at].stalling_for + 1);
            if let Some(primary) =
                primary.filter(|_| self[at].stalling_for > self.cluster.stall_timeout)
            {
                self.disconnect(primary, at.node);
                self.settle(store);
            }
        }
    }

    /// DRBD 8.4 has no fencing policy without a disk.
    pub(super) fn fences(&self, at: At) -> bool {
        let has_policy = self[at].drbd.disk.is_some() || !self.runs_8_4();
        self.cluster.uses_etcd() && has_policy && !self.has(at.node, Kind::WeakFencing)
    }

    pub(super) fn call_handler(&mut self, at: At, node: usize) {
        let client = self.new_id();
        self[at].drbd.peers[node].handler = Some(client);
        if self.machines[at.node].process.is_none() || self.has(at.node, Kind::ForeignHelper) {
            return self.after(20, Event::HelperEnds(at.node, client));
        }
        let request = AgentRequest::FencePeer {
            resource: STORES[at.store].to_owned(),
            peer: Some(IpAddr::from([10, 0, 254, node as u8 + 1])),
        };
        self.send(at.node, Input::Request(client, request));
    }

    pub(super) fn helper_ends(
        &mut self,
        node: usize,
        client: ClientId,
        response: Option<AgentResponse>,
    ) {
        let calls = |at: At| {
            let mut peers = self[at].drbd.peers.iter();
            Some((at, peers.position(|peer| peer.handler == Some(client))?))
        };
        let Some((at, peer)) = self.stores_on(node).find_map(calls) else {
            return;
        };
        let decided = response.map_or(NOT_FENCED, |response| {
            FenceDecision::of_agent(response).exit_status()
        });
        let authority = FenceAuthority::of(&self.stores[at.store].resource, &self.ledger(at));
        let status = if self.has(node, Kind::ForeignHelper) {
            UNREACHABLE
        } else {
            authority.exit_status(decided, || UNREACHABLE)
        };
        let is_outdated = status == fence_peer::OUTDATED
            || (status == UNREACHABLE && self[at].drbd.disk == UP_TO_DATE);
        self[at].drbd.peers[peer].handler = None;
        // DRBD ignores the result once a handshake has begun.
        if is_outdated && self[at].handshake.is_none() {
            let peer = &mut self[at].drbd.peers[peer];
            (peer.awaited, peer.disk) = (false, OUTDATED);
            self.continue_alone(at);
        }
        self.settle(at.store);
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
                    || (had
                        && disk.is_some()
                        && (connected(TIEBREAKER) || peers[1 - at.node].is_behind()))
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
        let is_good = |peer: &At| self[*peer].drbd.disk == UP_TO_DATE && !self.is_behind(*peer, at);
        let source = self
            .live_peers(at)
            .filter(is_good)
            .max_by_key(|peer| self[*peer].data);
        // A Primary without a disk knows the generation that it exposes.
        let is_stale = self.live_peers(at).any(|peer| {
            let exposes = self[peer].drbd.primary && self[peer].drbd.disk.is_none();
            self.is_behind(at, peer)
                || (exposes && self[at].data < self.stores[at.store].acknowledged)
        });
        if let Some(far) = far_primary.filter(|_| !primary) {
            self[at].resync = None;
            self[at].drbd.disk = if disk == INCONSISTENT { disk } else { OUTDATED };
            self[far].drbd.peers[at.node].disk = OUTDATED;
        } else if let Some(source) =
            source.filter(|_| is_stale || disk == INCONSISTENT || disk == OUTDATED)
        {
            (self[at].drbd.disk, self[at].data) = (INCONSISTENT, self[source].data);
            self[at].drbd.generation = self[source].drbd.generation;
            if self[at].resync.is_none_or(|(_, from)| from != source.node) {
                let id = self.new_id();
                (self[at].resync, self[at].unconfirmed) = (Some((id, source.node)), Some(id));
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
        (self[at].resync, self[at].drbd.disk) = (None, UP_TO_DATE);
        self.between(20, 300, Event::AskConfirmation(at, id));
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
            && self[at].handshake.is_none()
            && !objects(at)
            && !self.live_peers(at).any(objects)
            && !(self.fences(at) && self.peers_of(at).any(is_unfenced));
        if granted {
            (self[at].drbd.primary, self[at].drbd.disk) = (true, UP_TO_DATE);
            self.continue_alone(at);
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

    /// Does not connect meanwhile.
    pub(super) fn resume_alone(&mut self, at: At) {
        if self[at].drbd.peers.iter().any(|peer| peer.awaited) {
            self[at]
                .handshake
                .take_if(|_| !Regression::ResumesInHandshake.is_active());
            self.resume_io(at);
            self.continue_alone(at);
        }
    }

    pub(super) fn stalling_peer(&self, at: At) -> Option<At> {
        self.peers_of(at).find(|other| {
            let peer = self[at].drbd.peers[other.node];
            let hangs = self[*other].drbd.disk.is_some() && self.has_at(*other, Kind::DiskHung);
            peer.broken || (peer.is_live() && hangs)
        })
    }

    /// Returns whether the containers are silent.
    pub(super) fn evict(&mut self, at: At) -> bool {
        if !self.kill(at) {
            return false;
        }
        if self[at].drbd.primary && self.cluster.uses_etcd() {
            self.peers_of(at)
                .for_each(|peer| self.stand_alone(at, peer.node));
        }
        self.fail_writes(at);
        true
    }

    pub(super) fn fail_io(&mut self, at: At) {
        if self.cannot_write(at) && self.kill(at) {
            self.fail_writes(at);
        }
    }

    fn fail_writes(&mut self, at: At) {
        let by_quorum = !self.cluster.uses_etcd();
        let replica = &mut self[at];
        if !replica.drbd.primary {
            return;
        }
        (replica.volatile.read_only, replica.volatile.shell) = (replica.volatile.mounted, false);
        replica.handshake = None;
        if by_quorum {
            replica.drbd.primary = false;
            return;
        }
        for peer in &mut replica.drbd.peers {
            peer.standalone = peer.connection.is_none();
        }
        self.detach(at);
        self[at].standing.needs_peers |= self.source(at).is_some();
        self.resume_io(at);
    }

    pub(super) fn disk_works(&self, at: At) -> bool {
        !self.has_at(at, Kinds::of(&[Kind::DiskFailed, Kind::DiskHung]))
    }

    pub(super) fn attach(&mut self, at: At) -> bool {
        self[at].drbd.up = true;
        if self[at].metadata.is_none() {
            return true;
        }
        // A Primary attaches old data only if it can resync from a peer.
        let is_too_old = self[at].drbd.primary
            && self.source(at).is_none()
            && self[at].data < self.stores[at.store].acknowledged;
        if is_too_old || !self.disk_works(at) {
            return false;
        }
        let replica = &mut self[at];
        replica.drbd.disk = replica
            .metadata
            .take()
            .map(|disk| disk.min(Disk::Consistent));
        if let Some(peer) = self
            .live_peers(at)
            .find(|peer| self.have_diverged(at, *peer))
        {
            self.conclude(peer, Verdict::SplitBrain);
        }
        true
    }

    /// DRBD continues without the disk, and without asking (rule 7).
    pub(super) fn lose_disk(&mut self, at: At) {
        self.detach(at);
        let standing = &mut self[at].standing;
        (standing.disk_lost, standing.needs_peers) = (true, true);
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
        replica
            .drbd
            .peers
            .iter_mut()
            .for_each(|peer| peer.standalone = true);
        (replica.resync, replica.unconfirmed, replica.handshake) = (None, None, None);
        replica.events.losses += 1;
    }
}
