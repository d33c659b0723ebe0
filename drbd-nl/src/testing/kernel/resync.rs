//! Resyncs.

use super::agreement::algorithm;
use super::{Cluster, Done, Peer, device_mut, peer_device_mut, refuse};
use crate::model::{
    DiskState, PeerDevice, Relation, ReplicationState, ResourceName, Role, Sectors,
    UUID_FLAG_STABLE, VolumeNumber,
};
use crate::schema::{cmd, codes};

impl Cluster {
    /// Applies the consequences of a change in connections: a node that lost a
    /// Primary which others still reach becomes Outdated, nodes that lack data
    /// get it, and all nodes learn whose data is stable.
    pub(super) fn settle(&mut self) {
        // A node that was resynced can be the source for another one.
        let nodes = self.nodes.len();
        for at in (0..nodes).cycle().take(nodes * nodes) {
            for name in self.names(at) {
                let far = self.is_far(at, &name);
                for volume in self.volumes(at, &name) {
                    self.begin_alone(at, &name, volume);
                    if far {
                        self.outdate(at, &name, volume);
                    } else if !self.stays_outdated(at, &name, volume) {
                        self.catch_up(at, &name, volume);
                    }
                }
                self.tell_stable(at, &name);
            }
        }
    }

    /// A Primary of DRBD 8.4 without its peer begins a generation at once, and not at its first write.
    fn begin_alone(&mut self, at: usize, name: &ResourceName, volume: VolumeNumber) {
        let has_begun = |disk: &super::Disk| disk.bitmaps.values().any(|it| it.since.is_some());
        if self.nodes[at].voice.dialect == crate::Dialect::V84
            && self.role(at, name) == Role::Primary
            && self.peers(at, name).is_empty()
            && !self.copies(at, name, volume).is_empty()
            && self.disk_state(at, name, volume) == DiskState::UpToDate
            && !self.disk(at, name, volume).is_some_and(has_begun)
        {
            self.begin(at, name, volume);
        }
    }

    /// Among connected Secondaries of DRBD 9, only a request makes a disk Outdated, and that lasts.
    fn stays_outdated(&self, at: usize, name: &ResourceName, volume: VolumeNumber) -> bool {
        let is_same =
            |peer: &usize| matches!(self.relation(at, *peer, name, volume), Some(Relation::Same));
        self.nodes[at].voice.dialect == crate::Dialect::V9
            && self.disk_state(at, name, volume) == DiskState::Outdated
            && self.primaries(at, name).is_empty()
            && self.nodes[at]
                .state
                .by_name(name)
                .is_some_and(|it| it.connections.len() == self.peers(at, name).len())
            && self.peers(at, name).iter().all(is_same)
    }

    /// Whether there is a Primary that others reach and this node does not.
    fn is_far(&self, at: usize, name: &ResourceName) -> bool {
        let peers = self.peers(at, name);
        let mut primaries = self.primaries(at, name).into_iter();
        primaries.any(|primary| primary != at && !peers.contains(&primary))
    }

    /// Tells the peers whether the local data is stable, which it is not beside
    /// a Primary.
    fn tell_stable(&mut self, at: usize, name: &ResourceName) {
        let (us, peers) = (self.id(at, name), self.peers(at, name));
        let primary = |node: &usize| self.role(*node, name) == Role::Primary;
        let stable = primary(&at) || !peers.iter().any(primary);
        for volume in self.volumes(at, name) {
            if self.disk(at, name, volume).is_none() {
                continue;
            }
            for peer in &peers {
                self.peer_device(*peer, name, us, volume, |p| {
                    if let Some(flags) = &mut p.statistics.uuid_flags {
                        *flags = if stable { UUID_FLAG_STABLE } else { 0 };
                    }
                });
            }
        }
    }

    /// The Primary learns of it through the other nodes.
    fn outdate(&mut self, at: usize, name: &ResourceName, volume: VolumeNumber) {
        let state = self.disk_state(at, name, volume);
        if !matches!(state, DiskState::UpToDate | DiskState::Consistent) {
            return;
        }
        self.set_disk_state(at, name, volume, DiskState::Outdated);
        self.keep_disk_state(at, name, volume);
        let us = self.id(at, name);
        for primary in self.primaries(at, name) {
            self.peer_device(primary, name, us, volume, |p| {
                p.peer_disk_state = DiskState::Outdated;
            });
        }
    }

    /// Gets what a peer has and this node lacks.
    pub(super) fn catch_up(&mut self, at: usize, name: &ResourceName, volume: VolumeNumber) {
        let mut peers = self.peers(at, name);
        peers.sort_by_key(|peer| self.disk_state(*peer, name, volume) != DiskState::UpToDate);
        for peer in peers {
            let (ours, theirs) = (
                self.disk_state(at, name, volume),
                self.disk_state(peer, name, volume),
            );
            let replication = self.replication(at, name, self.id(peer, name), volume);
            let idle = [ReplicationState::Established, ReplicationState::PausedSyncT];
            if !replication.is_some_and(|replication| idle.contains(&replication)) {
                continue;
            }
            match self.relation(at, peer, name, volume) {
                Some(Relation::TheirsIsNewer) if theirs != DiskState::Inconsistent => {
                    self.start_resync(peer, at, name, volume);
                }
                Some(Relation::Same) if theirs == DiskState::UpToDate => match ours {
                    DiskState::Inconsistent => self.start_resync(peer, at, name, volume),
                    DiskState::Outdated => {
                        self.set_disk_state(at, name, volume, DiskState::UpToDate);
                    }
                    DiskState::UpToDate => self.make_equal(at, peer, name, volume),
                    _ => {}
                },
                // A Primary without a disk can only have written to its one peer.
                None if [ours, theirs] == [DiskState::Outdated, DiskState::Diskless]
                    && self.role(peer, name) == Role::Primary
                    && self.copies(peer, name, volume).len() == 1 =>
                {
                    self.set_disk_state(at, name, volume, DiskState::UpToDate);
                }
                // DRBD 8.4 has no Outdated disk on an established connection.
                Some(Relation::Same) | None
                    if ours == DiskState::Outdated
                        && matches!(theirs, DiskState::Outdated | DiskState::Diskless)
                        && self.nodes[at].voice.dialect == crate::Dialect::V84 =>
                {
                    self.set_disk_state(at, name, volume, DiskState::UpToDate);
                }
                _ => {}
            }
        }
    }

    fn replication(
        &self,
        at: usize,
        name: &ResourceName,
        peer: Peer,
        volume: VolumeNumber,
    ) -> Option<ReplicationState> {
        let connection = self.towards(at, name, peer)?;
        Some(connection.peer_device(volume)?.replication)
    }

    /// Records that two nodes lack nothing of each other.
    fn make_equal(&mut self, a: usize, b: usize, name: &ResourceName, volume: VolumeNumber) {
        for (at, peer) in self.ends(a, b, name) {
            if let Some(disk) = self.disk_mut(at, name, volume) {
                disk.forget(peer);
            }
            self.refresh(at, name, volume);
        }
    }

    pub(super) fn start_resync(
        &mut self,
        source: usize,
        target: usize,
        name: &ResourceName,
        volume: VolumeNumber,
    ) {
        let [(_, to), (_, from)] = self.ends(source, target, name);
        let size = self
            .disk(target, name, volume)
            .map_or(Sectors(0), |d| d.size);
        let differs = self
            .disk(source, name, volume)
            .map_or(size, |d| d.bitmap(to).out_of_sync);
        let left = if differs.0 == 0 { size } else { differs };
        // A node resyncs from one peer at a time.
        let waits = self.peers(target, name).into_iter().any(|peer| {
            let replication = self.replication(target, name, self.id(peer, name), volume);
            peer != source && replication == Some(ReplicationState::SyncTarget)
        });
        let (ours, theirs) = if waits {
            (ReplicationState::PausedSyncS, ReplicationState::PausedSyncT)
        } else {
            (ReplicationState::SyncSource, ReplicationState::SyncTarget)
        };
        if self.replication(target, name, from, volume) != Some(ReplicationState::PausedSyncT) {
            let (ours, theirs) = (ReplicationState::WFBitMapS, ReplicationState::WFBitMapT);
            self.peer_device(source, name, to, volume, |p| p.replication = ours);
            self.peer_device(target, name, from, volume, |p| p.replication = theirs);
            self.helper(source, name, to, Some(volume), "before-resync-source");
            self.helper(target, name, from, Some(volume), "before-resync-target");
        }
        self.peer_device(source, name, to, volume, |p| {
            p.replication = ours;
            p.resync_suspended.peer = waits;
            p.peer_disk_state = DiskState::Inconsistent;
            p.statistics.out_of_sync = left;
            p.statistics.resync_total = Some(left);
        });
        self.step(target, |state| {
            if let Some(device) = device_mut(state, name, volume) {
                device.disk_state = DiskState::Inconsistent;
            }
            if let Some(peer) = peer_device_mut(state, name, from, volume) {
                peer.replication = theirs;
                peer.resync_suspended.dependency = waits;
                peer.statistics.out_of_sync = left;
                peer.statistics.resync_total = Some(left);
            }
        });
        self.set_disk_state(target, name, volume, DiskState::Inconsistent);
        self.keep_disk_state(target, name, volume);
        if !self.held {
            self.copy(u64::MAX);
        }
    }

    pub(in crate::testing) fn resync(&mut self, sectors: u64) {
        self.copy(sectors);
        self.settle();
    }

    fn copy(&mut self, sectors: u64) {
        for source in 0..self.nodes.len() {
            for name in self.names(source) {
                for target in self.peers(source, &name) {
                    for volume in self.shared(source, target, &name) {
                        self.resync_volume(source, target, &name, volume, sectors);
                    }
                }
            }
        }
    }

    fn resync_volume(
        &mut self,
        source: usize,
        target: usize,
        name: &ResourceName,
        volume: VolumeNumber,
        sectors: u64,
    ) {
        let ends = self.ends(source, target, name);
        let [(_, to), _] = ends;
        if self.replication(source, name, to, volume) != Some(ReplicationState::SyncSource) {
            return;
        }
        let peer = peer_device_mut(&mut self.nodes[source].state, name, to, volume);
        let left = peer.map_or(0, |peer| peer.statistics.out_of_sync.0);
        let left = left.saturating_sub(sectors);
        if left > 0 {
            // Progress is not announced.
            for (at, peer) in ends {
                let state = &mut self.nodes[at].state;
                if let Some(peer) = peer_device_mut(state, name, peer, volume) {
                    peer.statistics.out_of_sync = Sectors(left);
                }
            }
            return;
        }
        // An unreachable Primary continues to write, so the target's data is
        // not current yet.
        let state = if self.is_far(target, name) {
            DiskState::Inconsistent
        } else {
            let data = self.disk(source, name, volume).cloned();
            if let Some((disk, data)) = self.disk_mut(target, name, volume).zip(data) {
                disk.take(data, to);
            }
            self.make_equal(source, target, name, volume);
            self.disk_state(source, name, volume)
        };
        // Other possible sources stop waiting.
        let finish = |p: &mut PeerDevice| {
            if !matches!(
                p.replication,
                ReplicationState::Off | ReplicationState::Established
            ) {
                p.replication = ReplicationState::Established;
                p.resync_suspended.peer = false;
                p.resync_suspended.dependency = false;
                p.statistics.out_of_sync = Sectors(0);
                p.statistics.resync_total = None;
            }
        };
        self.step(target, |model| {
            if let Some(device) = device_mut(model, name, volume) {
                device.disk_state = state;
            }
            let connections = model.by_name_mut(name).map(|r| &mut r.connections);
            let peers = connections.into_iter().flatten();
            let peers = peers.flat_map(|c| &mut c.peer_devices);
            peers.filter(|p| p.volume == volume).for_each(finish);
        });
        for peer in self.peers(target, name) {
            self.peer_device(peer, name, to, volume, |p| {
                p.peer_disk_state = state;
                finish(p);
            });
        }
        self.keep_disk_state(target, name, volume);
        for at in [source, target] {
            self.refresh(at, name, volume);
        }
    }

    pub(super) fn on_peer_device(
        &mut self,
        at: usize,
        command: u8,
        name: &ResourceName,
        peer: Peer,
        volume: VolumeNumber,
    ) -> Done {
        let Some(other) = self.peer(at, name, peer) else {
            return refuse(codes::SS_NEED_CONNECTION, "");
        };
        let us = self.id(at, name);
        let found = peer_device_mut(&mut self.nodes[at].state, name, peer, volume);
        let Some(found) = found.map(|found| found.clone()) else {
            return refuse(codes::ERR_INVALID_REQUEST, "unknown volume");
        };
        match command {
            cmd::PAUSE_SYNC | cmd::RESUME_SYNC => {
                let pause = command == cmd::PAUSE_SYNC;
                if found.resync_suspended.user == pause {
                    return refuse(
                        if pause {
                            codes::ERR_PAUSE_IS_SET
                        } else {
                            codes::ERR_PAUSE_IS_CLEAR
                        },
                        "",
                    );
                }
                self.peer_device(at, name, peer, volume, |p| p.resync_suspended.user = pause);
                self.peer_device(other, name, us, volume, |p| p.resync_suspended.peer = pause);
            }
            cmd::INVAL_PEER => {
                if found.replication != ReplicationState::Established {
                    return refuse(codes::SS_RESYNC_RUNNING, "");
                }
                self.start_resync(at, other, name, volume);
            }
            _ => {
                let options = self
                    .towards(at, name, peer)
                    .and_then(|c| c.options.as_ref());
                if options.is_none_or(|options| algorithm(&options.verify_alg).is_none()) {
                    return refuse(codes::SS_NO_VERIFY_ALG, "");
                }
                for replication in [ReplicationState::VerifyS, ReplicationState::Established] {
                    self.peer_device(at, name, peer, volume, |p| p.replication = replication);
                }
            }
        }
        Ok(())
    }
}
