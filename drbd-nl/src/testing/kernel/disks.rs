//! Volumes and the disks below them.

use super::{Cluster, Disk, Done, Peer, Verdict, device_mut, malformed, peer_device, refuse};
use crate::dialect::Dialect;
use crate::message::decode::{Context, Message};
use crate::model::{
    Device, DeviceOptions, DiskOptions, DiskState, MetaDisk, Minor, NewUuidOptions, ResizeOptions,
    ResourceName, Role, Sectors, Uuid, VolumeNumber,
};
use crate::schema::{self, cmd, codes, tla};
use crate::wire::{NLM_F_EXCL, Native};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

impl Cluster {
    pub(in crate::testing) fn add_disk(&mut self, node: &str, path: PathBuf, sectors: u64) {
        let at = self.index(node);
        let disk = Disk {
            size: Sectors(sectors),
            agreed: None,
            current: Uuid::JUST_CREATED,
            history: Vec::new(),
            state: DiskState::Inconsistent,
            is_left_behind: false,
            bitmaps: BTreeMap::new(),
        };
        self.nodes[at].disks.insert(path, disk);
    }

    pub(in crate::testing) fn write(&mut self, node: &str, minor: Minor, sectors: u64) -> bool {
        let at = self.index(node);
        let Some((resource, device)) = self.nodes[at].state.device(minor) else {
            return false;
        };
        let (name, volume) = (resource.name.clone(), device.volume);
        let able = resource.role == Role::Primary && !resource.suspended.any();
        if !able || !self.has_data(at, &name, volume) {
            return false;
        }
        let mut takers = self.peers(at, &name);
        takers.push(at);
        takers.retain(|taker| self.disk(*taker, &name, volume).is_some());
        // Every node with the write records which nodes lack it.
        let missing: Vec<_> = takers
            .iter()
            .map(|taker| {
                let others = takers.iter().filter(|other| *other != taker);
                let others: Vec<_> = others.map(|other| self.id(*other, &name)).collect();
                let mut peers = self.copies(*taker, &name, volume);
                peers.retain(|peer| !others.contains(peer));
                (*taker, peers)
            })
            .collect();
        let fresh = self.fresh_uuid();
        let begins = missing.iter().any(|(taker, peers)| {
            let disk = self.disk(*taker, &name, volume);
            let begun = |peer| disk.is_some_and(|disk| disk.bitmap(peer).since.is_some());
            peers.iter().any(|peer| !begun(*peer))
        });
        for (taker, peers) in missing {
            // A resync target gets the new generation at the end of the resync.
            let current = self.disk_state(taker, &name, volume) == DiskState::UpToDate;
            if let Some(disk) = self.disk_mut(taker, &name, volume) {
                if begins && current {
                    disk.begin(fresh, &peers);
                }
                for peer in peers {
                    let mut bitmap = disk.bitmap(peer);
                    let lacks = bitmap.out_of_sync.0.saturating_add(sectors);
                    bitmap.out_of_sync = Sectors(lacks.min(disk.size.0));
                    disk.bitmaps.insert(peer, bitmap);
                }
            }
            self.refresh(taker, &name, volume);
        }
        self.step(at, |state| {
            if let Some(device) = device_mut(state, &name, volume) {
                device.statistics.written.0 += sectors;
            }
        });
        true
    }

    pub(in crate::testing) fn fail_disk(&mut self, node: &str, minor: Minor) {
        let at = self.index(node);
        self.drop_disk(at, minor, DiskState::Failed);
    }

    /// Whether a node can read a volume, from its disk or a peer.
    pub(super) fn has_data(&self, at: usize, name: &ResourceName, volume: VolumeNumber) -> bool {
        let mut nodes = self.peers(at, name);
        nodes.push(at);
        nodes
            .iter()
            .any(|node| self.disk_state(*node, name, volume) == DiskState::UpToDate)
    }

    /// The peers that should have a copy, as far as this node knows.
    pub(super) fn copies(&self, at: usize, name: &ResourceName, volume: VolumeNumber) -> Vec<Peer> {
        let resource = self.nodes[at].state.by_name(name);
        let connections = resource.map_or(&[][..], |r| &r.connections);
        let mut peers: BTreeSet<_> = connections.iter().map(|c| c.peer_node_id).collect();
        let met = self.disk(at, name, volume).map(|disk| disk.bitmaps.keys());
        peers.extend(met.into_iter().flatten());
        for connection in connections {
            let peer = connection.peer_device(volume);
            if peer.is_some_and(|peer| peer.peer_intentional_diskless == Some(true)) {
                peers.remove(&connection.peer_node_id);
            }
        }
        peers.into_iter().collect()
    }

    /// Starts a new data generation, which no peer has.
    pub(super) fn begin(&mut self, at: usize, name: &ResourceName, volume: VolumeNumber) {
        let peers = self.copies(at, name, volume);
        let fresh = self.fresh_uuid();
        if let Some(disk) = self.disk_mut(at, name, volume) {
            disk.begin(fresh, &peers);
        }
        self.refresh(at, name, volume);
    }

    /// Declares new disks to be equal.
    fn skip_first_sync(
        &mut self,
        at: usize,
        peers: Vec<usize>,
        name: &ResourceName,
        volume: VolumeNumber,
    ) {
        let Some(current) = self.disk(at, name, volume).map(|disk| disk.current) else {
            return;
        };
        for node in [at].into_iter().chain(peers) {
            let disk = self.disk_mut(node, name, volume);
            if let Some(disk) = disk.filter(|disk| node == at || disk.current.is_just_created()) {
                disk.current = current;
                self.set_disk_state(node, name, volume, DiskState::UpToDate);
                self.keep_disk_state(node, name, volume);
            }
        }
    }

    pub(super) fn disk_mut(
        &mut self,
        at: usize,
        name: &ResourceName,
        volume: VolumeNumber,
    ) -> Option<&mut Disk> {
        let node = &mut self.nodes[at];
        let device = node.state.by_name(name)?.device(volume)?;
        node.disks.get_mut(device.backing_dev.as_ref()?)
    }

    pub(super) fn disk(
        &self,
        at: usize,
        name: &ResourceName,
        volume: VolumeNumber,
    ) -> Option<&Disk> {
        let node = &self.nodes[at];
        let device = node.state.by_name(name)?.device(volume)?;
        node.disks.get(device.backing_dev.as_ref()?)
    }

    pub(super) fn disk_state(
        &self,
        at: usize,
        name: &ResourceName,
        volume: VolumeNumber,
    ) -> DiskState {
        let found = self.nodes[at].state.by_name(name);
        found
            .and_then(|resource| resource.device(volume))
            .map_or(DiskState::Diskless, |device| device.disk_state)
    }

    /// Stores a volume's state in the metadata.
    pub(super) fn keep_disk_state(&mut self, at: usize, name: &ResourceName, volume: VolumeNumber) {
        let state = self.disk_state(at, name, volume);
        if let Some(disk) = self.disk_mut(at, name, volume) {
            disk.state = state;
        }
    }

    /// Sets the state of a volume and informs its peers.
    pub(super) fn set_disk_state(
        &mut self,
        at: usize,
        name: &ResourceName,
        volume: VolumeNumber,
        disk: DiskState,
    ) {
        self.step(at, |state| {
            if let Some(device) = device_mut(state, name, volume) {
                device.disk_state = disk;
            }
        });
        let us = self.id(at, name);
        for peer in self.peers(at, name) {
            self.peer_device(peer, name, us, volume, |p| p.peer_disk_state = disk);
        }
    }

    /// Copies the generations of the disk into the reported state.
    pub(super) fn refresh(&mut self, at: usize, name: &ResourceName, volume: VolumeNumber) {
        let Some(disk) = self.disk(at, name, volume).cloned() else {
            return;
        };
        let state = &mut self.nodes[at].state;
        if let Some(device) = device_mut(state, name, volume) {
            device.statistics.current_uuid = Some(disk.current);
            device.statistics.history_uuids.clone_from(&disk.history);
        }
        let connections = state.by_name_mut(name).map(|r| &mut r.connections);
        for connection in connections.into_iter().flatten() {
            let bitmap = disk.bitmap(connection.peer_node_id);
            let peers = connection.peer_devices.iter_mut();
            for peer in peers.filter(|peer| peer.volume == volume) {
                peer.statistics.bitmap_uuid = bitmap.since;
                if peer.peer_intentional_diskless == Some(true) {
                    peer.statistics.out_of_sync = Sectors(0);
                } else if peer.statistics.resync_total.is_none() {
                    peer.statistics.out_of_sync = bitmap.out_of_sync;
                }
            }
        }
    }

    pub(super) fn new_minor(
        &mut self,
        at: usize,
        message: &Message<'_, Native>,
        context: &Context,
        flags: u16,
    ) -> Done {
        let name = self.known(at, context)?;
        let dialect = self.nodes[at].voice.dialect;
        let minor = message.minor.unwrap_or(Minor(schema::NO_MINOR));
        let volume = context.volume.unwrap_or_default();
        if minor.0 >= 1 << 20 || volume.0 > 65_535 {
            return refuse(codes::ERR_INVALID_REQUEST, "out of range");
        }
        match self.key(at, minor) {
            Some(key) if key == (name.clone(), volume) && flags & NLM_F_EXCL == 0 => return Ok(()),
            Some(_) => return refuse(codes::ERR_MINOR_OR_VOLUME_EXISTS, ""),
            None => {}
        }
        if self.volumes(at, &name).contains(&volume) {
            return refuse(codes::ERR_MINOR_OR_VOLUME_EXISTS, "");
        }
        let given = message.device_options().map_err(malformed)?;
        self.step(at, |state| {
            let Some(resource) = state.by_name_mut(&name) else {
                return;
            };
            let mut device = Device::new(minor, volume);
            if dialect == Dialect::V9 {
                let mut options = DeviceOptions::defaults(dialect);
                options.overlay(&given.unwrap_or_default());
                device.intentional_diskless = options.diskless;
                device.device_options = Some(options);
                device.quorum = Some(true);
                device.open = Some(false);
            }
            resource.devices.push(device);
            for connection in &mut resource.connections {
                connection.peer_devices.push(peer_device(dialect, volume));
            }
        });
        Ok(())
    }

    pub(super) fn on_minor(
        &mut self,
        at: usize,
        message: &Message<'_, Native>,
        defaults: bool,
    ) -> Done {
        let minor = message.minor.unwrap_or(Minor(schema::NO_MINOR));
        let Some((name, volume)) = self.key(at, minor) else {
            return refuse(codes::ERR_MINOR_INVALID, "unknown minor");
        };
        let state = self.disk_state(at, &name, volume);
        let dialect = self.nodes[at].voice.dialect;
        match message.command {
            cmd::DEL_MINOR => {
                let resource = self.nodes[at].state.by_name(&name);
                let connected = resource.is_some_and(|r| !r.connections.is_empty());
                if state != DiskState::Diskless || (dialect == Dialect::V84 && connected) {
                    return refuse(codes::ERR_MINOR_CONFIGURED, "");
                }
                self.step(at, |state| {
                    if let Some(resource) = state.by_name_mut(&name) {
                        resource.devices.retain(|d| d.volume != volume);
                        for connection in &mut resource.connections {
                            connection.peer_devices.retain(|p| p.volume != volume);
                        }
                    }
                });
                Ok(())
            }
            cmd::ATTACH => self.attach_disk(at, message, &name, volume),
            cmd::DETACH if state == DiskState::Diskless => match dialect {
                Dialect::V84 => Err(Verdict(codes::SS_NOTHING_TO_DO, vec![])),
                Dialect::V9 => Ok(()),
            },
            cmd::DETACH => {
                let mut peers = self.peers(at, &name).into_iter();
                let current = |peer| self.disk_state(peer, &name, volume) == DiskState::UpToDate;
                if self.role(at, &name) == Role::Primary && !peers.any(current) {
                    return refuse(codes::SS_NO_UP_TO_DATE_DISK, "");
                }
                let is_needed_by = |peer: &usize| {
                    let mut others = self.peers(*peer, &name);
                    others.retain(|other| *other != at);
                    others.push(*peer);
                    self.role(*peer, &name) == Role::Primary && !others.into_iter().any(current)
                };
                if state == DiskState::UpToDate && self.peers(at, &name).iter().any(is_needed_by) {
                    return refuse(codes::SS_CW_FAILED_BY_PEER, "");
                }
                self.detach(at, minor);
                Ok(())
            }
            cmd::SUSPEND_IO | cmd::RESUME_IO => {
                let suspend = message.command == cmd::SUSPEND_IO;
                self.step(at, |state| {
                    if let Some(resource) = state.by_name_mut(&name) {
                        resource.suspended.user = suspend;
                    }
                });
                Ok(())
            }
            _ if state == DiskState::Diskless => refuse(codes::ERR_NO_DISK, ""),
            cmd::CHG_DISK_OPTS => {
                let given = message.disk().ok().flatten().map(|(_, _, options)| options);
                if let Some(device) = device_mut(&mut self.nodes[at].state, &name, volume) {
                    let kept = device.options.take().filter(|_| !defaults);
                    let mut options = kept.unwrap_or_else(|| DiskOptions::defaults(dialect));
                    options.overlay(&given.unwrap_or_default());
                    device.options = Some(options);
                }
                Ok(())
            }
            cmd::RESIZE => {
                let resource = self.nodes[at].state.by_name(&name);
                let mut peers = resource
                    .iter()
                    .flat_map(|it| &it.connections)
                    .filter_map(|it| it.peer_device(volume));
                if peers.any(|peer| peer.statistics.resync_total.is_some()) {
                    return refuse(codes::ERR_RESIZE_RESYNC, "");
                }
                let has_peer = !self.peers(at, &name).is_empty();
                if dialect == Dialect::V84 && has_peer && self.primaries(at, &name).is_empty() {
                    return refuse(codes::ERR_NO_PRIMARY, "");
                }
                let nest = message.attrs.find(tla::RESIZE_PARMS).ok().flatten();
                let wanted = nest
                    .and_then(|nest| ResizeOptions::decode(dialect, nest.nest()).ok())
                    .and_then(|options| options.size)
                    .filter(|size| *size > 0);
                self.resize(at, &name, volume, wanted.map(Sectors));
                Ok(())
            }
            cmd::OUTDATE => {
                if state == DiskState::Inconsistent {
                    return refuse(codes::SS_LOWER_THAN_OUTDATED, "");
                }
                if state == DiskState::Outdated {
                    return Err(Verdict(codes::SS_NOTHING_TO_DO, vec![]));
                }
                if self.role(at, &name) == Role::Primary && self.peers(at, &name).is_empty() {
                    return refuse(codes::SS_NO_UP_TO_DATE_DISK, "");
                }
                let is_refused = dialect == Dialect::V84 || !self.primaries(at, &name).is_empty();
                if is_refused && !self.peers(at, &name).is_empty() {
                    return refuse(codes::SS_CONNECTED_OUTDATES, "");
                }
                self.set_disk_state(at, &name, volume, DiskState::Outdated);
                self.keep_disk_state(at, &name, volume);
                Ok(())
            }
            cmd::INVALIDATE => {
                let mut peers = self.peers(at, &name).into_iter();
                let current =
                    |peer: &usize| self.disk_state(*peer, &name, volume) == DiskState::UpToDate;
                let Some(source) = peers.find(current) else {
                    return refuse(codes::SS_NEED_CONNECTION, "");
                };
                self.start_resync(source, at, &name, volume);
                Ok(())
            }
            _ => {
                let nest = message.attrs.find(tla::NEW_C_UUID_PARMS).ok().flatten();
                let options =
                    nest.and_then(|nest| NewUuidOptions::decode(dialect, nest.nest()).ok());
                let clear = options.is_some_and(|options| options.clear_bitmap == Some(true));
                let disk = self.disk(at, &name, volume);
                let new = disk.is_some_and(|disk| disk.current.is_just_created());
                let peers = self.peers(at, &name);
                let allowed = peers.is_empty() || clear && new;
                if !allowed {
                    return refuse(codes::ERR_CONNECTED, "");
                }
                self.begin(at, &name, volume);
                if clear {
                    self.skip_first_sync(at, peers, &name, volume);
                }
                Ok(())
            }
        }
    }

    fn attach_disk(
        &mut self,
        at: usize,
        message: &Message<'_, Native>,
        name: &ResourceName,
        volume: VolumeNumber,
    ) -> Done {
        if self.disk_state(at, name, volume) != DiskState::Diskless {
            return refuse(codes::ERR_DISK_CONFIGURED, "");
        }
        let Some((path, meta, given)) = message.disk().ok().flatten() else {
            return refuse(codes::ERR_MANDATORY_TAG, "required attribute missing");
        };
        let node = &self.nodes[at];
        let Some(disk) = node.disks.get(&path).cloned() else {
            return refuse(codes::ERR_OPEN_DISK, "no such disk");
        };
        if let MetaDisk::Other(..) = meta {
            return refuse(116, "");
        }
        let devices = node.state.resources.iter().flat_map(|r| &r.devices);
        if devices
            .filter_map(|d| d.backing_dev.as_ref())
            .any(|p| *p == path)
        {
            return refuse(114, "");
        }
        let device = node
            .state
            .by_name(name)
            .and_then(|resource| resource.device(volume));
        if device.is_some_and(|device| disk.size < device.statistics.size) {
            return refuse(111, "");
        }
        let is_stale = disk.is_left_behind
            && self.role(at, name) == Role::Primary
            && !self.has_data(at, name, volume);
        let disk_state = match (is_stale, node.voice.dialect) {
            (true, Dialect::V84) => return refuse(150, ""),
            (true, Dialect::V9) if disk.state != DiskState::Inconsistent => DiskState::Outdated,
            _ => disk.state,
        };
        let mut options = DiskOptions::defaults(node.voice.dialect);
        options.overlay(&given);
        self.step(at, |state| {
            if let Some(device) = device_mut(state, name, volume) {
                device.disk_state = DiskState::Attaching;
                device.backing_dev = Some(path);
                device.meta_disk = Some(meta);
                device.options = Some(options);
            }
        });
        self.set_size(at, name, volume, disk.agreed.unwrap_or(disk.size));
        self.agree_on_size(at, name, volume);
        self.refresh(at, name, volume);
        self.set_disk_state(at, name, volume, disk_state);
        Ok(())
    }

    pub(super) fn detach(&mut self, at: usize, minor: Minor) {
        let passing = match self.nodes[at].voice.dialect {
            Dialect::V84 => DiskState::Failed,
            Dialect::V9 => DiskState::Detaching,
        };
        self.drop_disk(at, minor, passing);
    }

    fn drop_disk(&mut self, at: usize, minor: Minor, passing: DiskState) {
        let Some((name, volume)) = self.key(at, minor) else {
            return;
        };
        self.keep_disk_state(at, &name, volume);
        self.set_disk_state(at, &name, volume, passing);
        let continues = self.role(at, &name) == Role::Primary && self.has_data(at, &name, volume);
        if let Some(disk) = self.disk_mut(at, &name, volume) {
            disk.is_left_behind = continues;
        }
        self.step(at, |state| {
            if let Some(device) = device_mut(state, &name, volume) {
                device.disk_state = DiskState::Diskless;
                device.backing_dev = None;
                device.meta_disk = None;
                device.options = None;
            }
        });
        self.set_disk_state(at, &name, volume, DiskState::Diskless);
        if self.peers(at, &name).is_empty() && self.role(at, &name) != Role::Primary {
            self.set_size(at, &name, volume, Sectors(0));
        }
    }
}
