//! How nodes meet and part.

use super::super::encode;
use super::{Cluster, Done, Peer, Verdict, flag, malformed, paths, peer_device, refuse, verdict};
use crate::dialect::Dialect;
use crate::message::decode::{Context, Message};
use crate::model::{
    AddressPair, Connection, ConnectionState, DiskState, NetOptions, NodeId, Path,
    PeerDeviceOptions, Relation, ReplicationState, Resource, ResourceName, Role, Sectors, Text,
    VolumeNumber,
};
use crate::schema::{self, cmd, codes, tla};
use crate::wire::Native;
use std::collections::BTreeSet;

impl Cluster {
    pub(in crate::testing) fn cut(&mut self, one: &str, other: &str) {
        let (a, b) = (self.index(one), self.index(other));
        self.cut.insert((a.min(b), a.max(b)));
        for name in self.names(a) {
            if !self.are_linked(a, b, &name, encode::up) {
                continue;
            }
            for (at, peer) in self.ends(a, b, &name) {
                self.disconnected(at, &name, peer, ConnectionState::NetworkFailure);
            }
        }
        self.negotiate();
    }

    pub(in crate::testing) fn heal(&mut self, one: &str, other: &str) {
        let (a, b) = (self.index(one), self.index(other));
        self.cut.remove(&(a.min(b), a.max(b)));
        self.negotiate();
    }

    /// A node's connection to a peer.
    pub(super) fn towards(
        &self,
        at: usize,
        name: &ResourceName,
        peer: Peer,
    ) -> Option<&Connection> {
        let connections = &self.nodes[at].state.by_name(name)?.connections;
        connections.iter().find(|c| c.peer_node_id == peer)
    }

    /// Whether two nodes have a connection to each other, with both ends in
    /// this state.
    fn are_linked(
        &self,
        a: usize,
        b: usize,
        name: &ResourceName,
        wanted: impl Fn(&Connection) -> bool,
    ) -> bool {
        let ends = self.ends(a, b, name);
        let [ours, theirs] = ends.map(|(at, peer)| self.towards(at, name, peer));
        let ends = ours.zip(theirs).filter(|_| a != b);
        let Some((ours, theirs)) = ends.filter(|(c, d)| wanted(c) && wanted(d)) else {
            return false;
        };
        let meets = |ours: &Path, theirs: &Path| {
            let (ours, theirs) = (&ours.addresses, &theirs.addresses);
            ours.local == theirs.remote && ours.remote == theirs.local
        };
        let mut paths = ours.paths.iter();
        paths.any(|path| theirs.paths.iter().any(|other| meets(path, other)))
    }

    /// The nodes that are connected to this one.
    pub(super) fn peers(&self, at: usize, name: &ResourceName) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|other| self.are_linked(at, *other, name, encode::up))
            .collect()
    }

    /// The node of this name, if it is connected.
    pub(super) fn peer(&self, at: usize, name: &ResourceName, peer: Peer) -> Option<usize> {
        let mut peers = self.peers(at, name).into_iter();
        peers.find(|other| self.id(*other, name) == peer)
    }

    /// The reachable Primaries, also through other nodes, including this node.
    pub(super) fn primaries(&self, at: usize, name: &ResourceName) -> BTreeSet<usize> {
        let mut reached = BTreeSet::from([at]);
        let mut next = vec![at];
        while let Some(node) = next.pop() {
            let peers = self.peers(node, name).into_iter();
            next.extend(peers.filter(|peer| reached.insert(*peer)));
        }
        reached.retain(|node| self.role(*node, name) == Role::Primary);
        reached
    }

    /// The volumes that both nodes have.
    pub(super) fn shared(&self, a: usize, b: usize, name: &ResourceName) -> Vec<VolumeNumber> {
        let theirs = self.volumes(b, name);
        let mut ours = self.volumes(a, name);
        ours.retain(|volume| theirs.contains(volume));
        ours
    }

    /// How the data of two nodes is related, if both have a disk.
    pub(super) fn relation(
        &self,
        a: usize,
        b: usize,
        name: &ResourceName,
        volume: VolumeNumber,
    ) -> Option<Relation> {
        let [ours, theirs] = self
            .ends(a, b, name)
            .map(|(at, peer)| Some(self.disk(at, name, volume)?.generations(peer)));
        Some(ours?.relation(&theirs?))
    }

    /// Connects nodes that wait for each other, and starts resyncs.
    pub(super) fn negotiate(&mut self) {
        let waiting = |c: &Connection| c.state == ConnectionState::Connecting;
        for a in 0..self.nodes.len() {
            for name in self.names(a) {
                for b in 0..self.nodes.len() {
                    let cut = self.cut.contains(&(a.min(b), a.max(b)));
                    if !cut && self.are_linked(a, b, &name, waiting) {
                        self.meet(a, b, &name);
                    }
                }
            }
        }
        self.settle();
    }

    fn meet(&mut self, a: usize, b: usize, name: &ResourceName) {
        if !self.can_agree(a, b, name) {
            for (at, peer) in self.ends(a, b, name) {
                self.disconnected(at, name, peer, ConnectionState::Disconnecting);
            }
            return;
        }
        let volumes = self.shared(a, b, name);
        let parted: Vec<_> = volumes
            .iter()
            .copied()
            .filter(|volume| {
                let relation = self.relation(a, b, name, *volume);
                matches!(relation, Some(Relation::SplitBrain | Relation::Unrelated))
            })
            .collect();
        let ends = self.ends(a, b, name);
        let [we, they] = ends.map(|(at, peer)| {
            let discard = &mut self.nodes[at].discard;
            discard.remove(&(name.clone(), peer))
        });
        let apart = !parted.is_empty();
        let unsolved = apart && we == they;
        let (ours, theirs) = (self.primaries(a, name), self.primaries(b, name));
        let two_primaries = !ours.is_subset(&theirs) && !theirs.is_subset(&ours);
        let refused = unsolved || two_primaries;
        let dialect = self.nodes[a].voice.dialect;
        if dialect == Dialect::V84 || refused {
            for (at, peer) in ends {
                self.connection(at, name, peer, |c| c.state = ConnectionState::Connected);
            }
        }
        if refused {
            for (at, peer) in ends {
                if apart {
                    let volume = volumes.first().copied();
                    self.helper(at, name, peer, volume, "initial-split-brain");
                    self.helper(at, name, peer, volume, "split-brain");
                }
                self.disconnected(at, name, peer, ConnectionState::Disconnecting);
            }
            return;
        }
        for ((at, peer), other) in ends.into_iter().zip([b, a]) {
            let role = self.role(other, name);
            let states: Vec<_> = volumes
                .iter()
                .map(|volume| (*volume, self.disk_state(other, name, *volume)))
                .collect();
            self.connection(at, name, peer, |c| {
                c.state = ConnectionState::Connected;
                c.peer_role = role;
                for path in &mut c.paths {
                    path.established = path.established.map(|_| true);
                }
                for peer in &mut c.peer_devices {
                    if let Some((_, disk)) = states.iter().find(|(v, _)| *v == peer.volume) {
                        peer.replication = ReplicationState::Established;
                        peer.peer_disk_state = *disk;
                    }
                }
            });
        }
        for volume in &volumes {
            self.agree_on_size(a, name, *volume);
        }
        for volume in parted {
            let (source, target) = if we { (b, a) } else { (a, b) };
            self.start_resync(source, target, name, volume);
        }
        for volume in volumes {
            for at in [a, b] {
                self.catch_up(at, name, volume);
            }
        }
    }

    /// One side of a connection ends. It waits for the peer again, unless the
    /// disconnect was requested.
    fn disconnected(&mut self, at: usize, name: &ResourceName, peer: Peer, why: ConnectionState) {
        for volume in self.volumes(at, name) {
            self.keep_disk_state(at, name, volume);
        }
        self.connection(at, name, peer, |c| {
            c.state = why;
            c.peer_role = Role::Unknown;
            for path in &mut c.paths {
                path.established = path.established.map(|_| false);
            }
            for peer in &mut c.peer_devices {
                peer.replication = ReplicationState::Off;
                // A bad state of the peer's disk is remembered after the
                // disconnect.
                let known = [DiskState::Inconsistent, DiskState::Outdated];
                if !known.contains(&peer.peer_disk_state) {
                    peer.peer_disk_state = DiskState::DUnknown;
                }
                peer.resync_suspended.peer = false;
                peer.resync_suspended.dependency = false;
                peer.statistics.resync_total = None;
            }
        });
        if why == ConnectionState::Disconnecting {
            self.connection(at, name, peer, |c| c.state = ConnectionState::StandAlone);
            if self.nodes[at].voice.dialect == Dialect::V84 {
                self.step(at, |state| {
                    if let Some(resource) = state.by_name_mut(name) {
                        resource.connections.clear();
                    }
                });
            }
        } else {
            self.connection(at, name, peer, |c| c.state = ConnectionState::Unconnected);
            self.connection(at, name, peer, |c| c.state = ConnectionState::Connecting);
        }
    }

    /// Whether a Primary can continue without this peer.
    fn may_lose(&self, at: usize, name: &ResourceName, peer: Peer) -> bool {
        let mut others = self.peers(at, name);
        others.retain(|other| self.id(*other, name) != peer);
        others.push(at);
        self.role(at, name) != Role::Primary
            || self.volumes(at, name).into_iter().all(|volume| {
                let current =
                    |node: &usize| self.disk_state(*node, name, volume) == DiskState::UpToDate;
                others.iter().any(current) || !self.has_data(at, name, volume)
            })
    }

    pub(super) fn hang_up(&mut self, at: usize, name: &ResourceName, peer: Peer) {
        let other = self.peer(at, name, peer);
        let us = self.id(at, name);
        self.disconnected(at, name, peer, ConnectionState::Disconnecting);
        if let Some(other) = other {
            self.disconnected(other, name, us, ConnectionState::TearDown);
        }
    }

    pub(super) fn on_connection(
        &mut self,
        at: usize,
        message: &Message<'_, Native>,
        context: &Context,
        resource: &Resource,
        defaults: bool,
    ) -> Done {
        let (name, dialect) = (&resource.name, self.nodes[at].voice.dialect);
        let peer = context.peer_node_id;
        let found = resource.connections.iter().find(|c| c.peer_node_id == peer);
        let known =
            || found.ok_or_else(|| verdict(codes::ERR_INVALID_REQUEST, "unknown connection"));
        match message.command {
            cmd::CONNECT if dialect == Dialect::V84 => {
                let Some(pair) = context.addresses.clone() else {
                    return refuse(codes::ERR_INVALID_REQUEST, "addresses missing");
                };
                for taken in self.nodes[at].state.resources.iter().flat_map(paths) {
                    if taken.local == pair.local {
                        return refuse(codes::ERR_LOCAL_ADDR, "");
                    }
                    if taken.remote == pair.remote {
                        return refuse(codes::ERR_PEER_ADDR, "");
                    }
                }
                // 8.4 has one connection, to whichever peer.
                if found.is_some() {
                    return refuse(codes::ERR_NET_CONFIGURED, "");
                }
                let given = message.net_options().map_err(malformed)?;
                self.make_connection(at, name, None, None, given, Some(pair));
                let number = schema::net_conf::DISCARD_MY_DATA;
                self.dial(at, name, None, flag(message, tla::NET_CONF, number))
            }
            cmd::NEW_PEER => {
                let Some(peer) = peer else {
                    return refuse(codes::ERR_INVALID_REQUEST, "peer node id missing");
                };
                if peer.0 >= 32 || resource.node_id == Some(peer) {
                    return refuse(codes::ERR_INVALID_REQUEST, "peer node id out of range");
                }
                if found.is_some() {
                    return refuse(codes::ERR_INVALID_REQUEST, "connection exists");
                }
                let given = message.net_options().map_err(malformed)?;
                let conn_name = connection_name(message);
                self.make_connection(at, name, Some(peer), conn_name, given, None);
                Ok(())
            }
            cmd::CHG_NET_OPTS => {
                known()?;
                let given = message.net_options().map_err(malformed)?;
                let state = &mut self.nodes[at].state;
                if let Some(c) = state.by_name_mut(name).and_then(|r| r.connection_mut(peer)) {
                    let kept = c.options.take().filter(|_| !defaults);
                    let mut options = kept.unwrap_or_else(|| NetOptions::defaults(dialect));
                    options.overlay(&given.unwrap_or_default());
                    c.options = Some(options);
                    // The name is one of the settings, and has no default.
                    let kept = c.name.take().filter(|_| !defaults);
                    c.name = connection_name(message).or(kept);
                }
                Ok(())
            }
            cmd::CHG_PEER_DEVICE_OPTS => {
                known()?;
                let given = message.peer_device_options().map_err(malformed)?;
                let volume = context.volume.unwrap_or_default();
                self.peer_device(at, name, peer, volume, |p| {
                    let kept = p.options.take().filter(|_| !defaults);
                    let mut options = kept.unwrap_or_else(|| PeerDeviceOptions::defaults(dialect));
                    options.overlay(&given.unwrap_or_default());
                    p.peer_intentional_diskless = options.bitmap.map(|bitmap| !bitmap);
                    p.options = Some(options);
                });
                self.refresh(at, name, volume);
                Ok(())
            }
            cmd::NEW_PATH | cmd::DEL_PATH => {
                let connection = known()?;
                let pair = path_of(message)
                    .ok_or_else(|| verdict(codes::ERR_MANDATORY_TAG, "addresses missing"))?;
                let there = connection.paths.iter().any(|p| p.addresses == pair);
                let new = message.command == cmd::NEW_PATH;
                if new == there {
                    let code = if new {
                        codes::ERR_LOCAL_AND_PEER_ADDR
                    } else {
                        codes::ERR_INVALID_REQUEST
                    };
                    return refuse(code, "");
                }
                self.step(at, |state| {
                    let found = state.by_name_mut(name);
                    if let Some(c) = found.and_then(|r| r.connection_mut(peer)) {
                        if new {
                            c.paths.push(Path::new(pair, Some(false)));
                        } else {
                            c.paths.retain(|p| p.addresses != pair);
                        }
                    }
                });
                Ok(())
            }
            cmd::CONNECT => {
                let connection = known()?;
                if connection.state != ConnectionState::StandAlone {
                    return refuse(codes::ERR_NET_CONFIGURED, "");
                }
                if connection.paths.is_empty() {
                    return refuse(codes::ERR_INVALID_REQUEST, "connection endpoint(s) missing");
                }
                let number = schema::connect_parms::DISCARD_MY_DATA;
                self.dial(at, name, peer, flag(message, tla::CONNECT_PARMS, number))
            }
            cmd::DISCONNECT | cmd::DEL_PEER => {
                let connection = known()?;
                if connection.state == ConnectionState::StandAlone {
                    if message.command == cmd::DISCONNECT {
                        return Err(Verdict(codes::SS_NOTHING_TO_DO, vec![]));
                    }
                } else {
                    let number = schema::disconnect_parms::FORCE_DISCONNECT;
                    let force = flag(message, tla::DISCONNECT_PARMS, number);
                    if !force && !self.may_lose(at, name, peer) {
                        return refuse(codes::SS_NO_UP_TO_DATE_DISK, "");
                    }
                    self.hang_up(at, name, peer);
                }
                if message.command == cmd::DEL_PEER {
                    self.step(at, |state| {
                        if let Some(r) = state.by_name_mut(name) {
                            r.connections.retain(|c| c.peer_node_id != peer);
                        }
                    });
                }
                Ok(())
            }
            _ => refuse(137, "unknown command"),
        }
    }

    fn make_connection(
        &mut self,
        at: usize,
        name: &ResourceName,
        peer: Option<NodeId>,
        conn_name: Option<Text>,
        given: Option<NetOptions>,
        pair: Option<AddressPair>,
    ) {
        let dialect = self.nodes[at].voice.dialect;
        let mut options = NetOptions::defaults(dialect);
        options.overlay(&given.unwrap_or_default());
        self.step(at, |state| {
            let Some(resource) = state.by_name_mut(name) else {
                return;
            };
            let mut connection = Connection::new(peer);
            connection.name = conn_name;
            connection.options = Some(options);
            connection
                .paths
                .extend(pair.map(|pair| Path::new(pair, None)));
            if dialect == Dialect::V9 {
                connection.statistics.application_in_flight = Some(Sectors(0));
                connection.statistics.resync_in_flight = Some(Sectors(0));
            }
            let volumes = resource.devices.iter().map(|device| device.volume);
            connection.peer_devices = volumes.map(|v| peer_device(dialect, v)).collect();
            resource.connections.push(connection);
        });
        for volume in self.volumes(at, name) {
            self.refresh(at, name, volume);
        }
    }

    fn dial(&mut self, at: usize, name: &ResourceName, peer: Peer, discard: bool) -> Done {
        if discard {
            if self.role(at, name) == Role::Primary {
                return refuse(codes::ERR_DISCARD_IMPOSSIBLE, "");
            }
            self.nodes[at].discard.insert((name.clone(), peer));
        }
        self.connection(at, name, peer, |c| c.state = ConnectionState::Unconnected);
        self.connection(at, name, peer, |c| c.state = ConnectionState::Connecting);
        Ok(())
    }
}

fn connection_name(message: &Message<'_, Native>) -> Option<Text> {
    let nest = message.attrs.find(tla::NET_CONF).ok().flatten()?;
    let name = nest.nest().find(schema::net_conf::NAME).ok().flatten()?;
    Some(Text::from_bytes(name.string()))
}

/// The path in a request: as a dump's, but one.
fn path_of(message: &Message<'_, Native>) -> Option<AddressPair> {
    let found = message.paths().ok()?;
    found.into_iter().next().map(|path| path.addresses)
}
