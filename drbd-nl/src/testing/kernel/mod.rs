//! The state machine of the simulated kernel: how DRBD answers requests and
//! what it announces. This file has the state; each file beside it has the
//! rules for one part.

mod agreement;
mod announce;
mod connections;
mod disks;
mod requests;
mod resync;
mod roles;

use super::encode::{self, Voice};
use super::queue::{Item, Shared};
use crate::dialect::Dialect;
use crate::message::decode::Message;
use crate::model::{
    AddressPair, Connection, Device, DiskState, Generations, Minor, NodeId, PeerDevice,
    PeerDeviceOptions, Resource, ResourceName, Sectors, State, Text, Uuid, VolumeNumber,
};
use crate::schema::{codes, ctrl};
use crate::wire::{Native, WireError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

const GROUP: u32 = 7;

#[derive(Debug)]
pub(super) enum Fault {
    Refuse(i32, Vec<Text>),
    Errno(i32),
    Silence,
    Delay(Duration),
}

/// How a node names a peer: by its id; on 8.4, which has one peer, not at all.
type Peer = Option<NodeId>;

/// A disk, attached or not: what its metadata says.
#[derive(Clone, Debug)]
struct Disk {
    size: Sectors,
    /// The size of the device when this disk was last used.
    agreed: Option<Sectors>,
    current: Uuid,
    /// Newest first.
    history: Vec<Uuid>,
    /// The state after the next attach.
    state: DiskState,
    /// A Primary has lost it, and continued with a peer's data.
    is_left_behind: bool,
    bitmaps: BTreeMap<Peer, Bitmap>,
}

/// What a peer lacks, and since which generation.
#[derive(Clone, Copy, Debug, Default)]
struct Bitmap {
    since: Option<Uuid>,
    out_of_sync: Sectors,
}

impl Disk {
    /// A peer that was never connected lacks everything.
    fn bitmap(&self, peer: Peer) -> Bitmap {
        let never_met = Bitmap {
            since: None,
            out_of_sync: self.size,
        };
        self.bitmaps.get(&peer).copied().unwrap_or(never_met)
    }

    /// The generations as they are compared with a peer's. The bitmaps of the
    /// other peers also show where this data comes from.
    fn generations(&self, peer: Peer) -> Generations {
        let others = self.bitmaps.iter().filter(|(other, _)| **other != peer);
        let since = others.filter_map(|(_, bitmap)| bitmap.since);
        Generations {
            current: self.current,
            bitmap: self.bitmap(peer).since,
            history: since.chain(self.history.iter().copied()).collect(),
        }
    }

    /// Begins a generation that these peers do not get.
    fn begin(&mut self, fresh: Uuid, without: &[Peer]) {
        let was = std::mem::replace(&mut self.current, fresh);
        if was.is_just_created() {
            return;
        }
        let mut counted = false;
        for peer in without {
            let mut bitmap = self.bitmap(*peer);
            counted |= *bitmap.since.get_or_insert(was) == was;
            self.bitmaps.insert(*peer, bitmap);
        }
        if !counted {
            self.history.insert(0, was);
        }
    }

    /// Takes over the data of another disk, whose node knows this one as `us`.
    fn take(&mut self, mut data: Self, us: Peer) {
        let was = std::mem::replace(&mut self.current, data.current);
        let since = self.bitmaps.values().filter_map(|bitmap| bitmap.since);
        self.history.extend(since);
        if was != self.current && !was.is_just_created() {
            self.history.insert(0, was);
        }
        data.bitmaps.remove(&us);
        self.bitmaps = data.bitmaps;
    }

    /// Records that this peer has the same data now.
    fn forget(&mut self, peer: Peer) {
        let was = self.bitmaps.insert(peer, Bitmap::default());
        self.history.extend(was.and_then(|bitmap| bitmap.since));
    }
}

#[derive(Debug)]
struct Node {
    name: String,
    voice: Voice,
    loaded: bool,
    state: State,
    disks: BTreeMap<PathBuf, Disk>,
    open: BTreeSet<Minor>,
    /// Connections that will discard the local data.
    discard: BTreeSet<(ResourceName, Peer)>,
    seq: u32,
    ports: u32,
    sockets: Vec<Weak<Shared>>,
    faults: VecDeque<Fault>,
    /// How many announcements get lost, and whether the loss is reported.
    lost: (usize, bool),
    /// How many announcements arrive in reverse order, and those held back.
    reordered: (usize, Vec<Vec<u8>>),
}

#[derive(Debug)]
pub(super) struct Cluster {
    nodes: Vec<Node>,
    cut: BTreeSet<(usize, usize)>,
    pub(super) held: bool,
    uuid: u64,
}

/// A refusal, or an unusual success code.
struct Verdict(i32, Vec<Text>);

type Done = Result<(), Verdict>;

impl Cluster {
    pub(super) fn new<'a>(dialect: Dialect, nodes: impl IntoIterator<Item = &'a str>) -> Self {
        let node = |name: &str| Node {
            name: name.to_owned(),
            voice: Voice {
                dialect,
                family: 28,
                strange: false,
            },
            loaded: true,
            state: State::empty(),
            disks: BTreeMap::new(),
            open: BTreeSet::new(),
            discard: BTreeSet::new(),
            seq: 1,
            ports: 1000,
            sockets: Vec::new(),
            faults: VecDeque::new(),
            lost: (0, false),
            reordered: (0, Vec::new()),
        };
        Self {
            nodes: nodes.into_iter().map(node).collect(),
            cut: BTreeSet::new(),
            held: false,
            uuid: 0x1000,
        }
    }

    #[allow(clippy::panic, reason = "a mistake of the test that uses it")]
    pub(super) fn index(&self, name: &str) -> usize {
        self.nodes
            .iter()
            .position(|node| node.name == name)
            .unwrap_or_else(|| panic!("the fake cluster has no node {name}"))
    }

    fn fresh_uuid(&mut self) -> Uuid {
        self.uuid += 0x10;
        Uuid(self.uuid)
    }

    pub(super) fn unload(&mut self, node: &str) {
        let at = self.index(node);
        for name in self.names(at) {
            // A module in use cannot be unloaded, so nothing has a device open.
            self.nodes[at].open.clear();
            let _ = self.down(at, &name);
        }
        self.negotiate();
        let node = &mut self.nodes[at];
        node.loaded = false;
        let bytes = encode::family(node.voice, ctrl::CTRL_CMD_DELFAMILY, GROUP);
        node.each(|socket| socket.push(Item::Datagram(bytes.clone())));
    }

    pub(super) fn load(&mut self, node: &str) {
        let at = self.index(node);
        let node = &mut self.nodes[at];
        node.loaded = true;
        node.voice.family += 1;
        let bytes = encode::family(node.voice, ctrl::CTRL_CMD_NEWFAMILY, GROUP);
        node.each(|socket| socket.push(Item::Datagram(bytes.clone())));
    }

    pub(super) fn fault(&mut self, node: &str, fault: Fault) {
        let at = self.index(node);
        self.nodes[at].faults.push_back(fault);
    }

    pub(super) fn lose(&mut self, node: &str, announcements: usize, told: bool) {
        let at = self.index(node);
        self.nodes[at].lost = (announcements, told);
    }

    pub(super) fn reorder(&mut self, node: &str, announcements: usize) {
        let at = self.index(node);
        self.nodes[at].reordered = (announcements, Vec::new());
    }

    pub(super) fn speak_strangely(&mut self, node: &str) {
        let at = self.index(node);
        self.nodes[at].voice.strange = true;
    }

    pub(super) fn decree(
        &mut self,
        node: &str,
        resource: &ResourceName,
        volume: VolumeNumber,
        disk: DiskState,
    ) {
        let at = self.index(node);
        self.step(at, |state| {
            if let Some(device) = device_mut(state, resource, volume) {
                device.disk_state = disk;
            }
        });
    }

    pub(super) fn state(&self, node: &str) -> State {
        self.nodes[self.index(node)].state.clone()
    }

    pub(super) fn attach(&mut self, node: usize, socket: &Arc<Shared>) -> u32 {
        let node = &mut self.nodes[node];
        node.sockets.retain(|socket| socket.strong_count() > 0);
        node.sockets.push(Arc::downgrade(socket));
        node.ports += 1;
        node.ports
    }

    fn names(&self, at: usize) -> Vec<ResourceName> {
        let resources = self.nodes[at].state.resources.iter();
        resources.map(|r| r.name.clone()).collect()
    }

    fn key(&self, at: usize, minor: Minor) -> Option<(ResourceName, VolumeNumber)> {
        let (resource, device) = self.nodes[at].state.device(minor)?;
        Some((resource.name.clone(), device.volume))
    }

    fn minor(&self, at: usize, name: &ResourceName, volume: VolumeNumber) -> Option<Minor> {
        Some(self.nodes[at].state.by_name(name)?.device(volume)?.minor)
    }

    /// The name by which the peers know this node.
    fn id(&self, at: usize, name: &ResourceName) -> Peer {
        self.nodes[at].state.by_name(name)?.node_id
    }

    /// Two nodes, each with its name for the other.
    fn ends(&self, a: usize, b: usize, name: &ResourceName) -> [(usize, Peer); 2] {
        [(a, self.id(b, name)), (b, self.id(a, name))]
    }

    fn connection(
        &mut self,
        at: usize,
        name: &ResourceName,
        peer: Peer,
        f: impl FnOnce(&mut Connection),
    ) {
        self.step(at, |state| {
            if let Some(c) = state.by_name_mut(name).and_then(|r| r.connection_mut(peer)) {
                f(c);
            }
        });
    }

    fn peer_device(
        &mut self,
        at: usize,
        name: &ResourceName,
        peer: Peer,
        volume: VolumeNumber,
        f: impl FnOnce(&mut PeerDevice),
    ) {
        self.step(at, |state| {
            if let Some(found) = peer_device_mut(state, name, peer, volume) {
                f(found);
            }
        });
    }

    fn volumes(&self, at: usize, name: &ResourceName) -> Vec<VolumeNumber> {
        let found = self.nodes[at].state.by_name(name);
        found.map_or(Vec::new(), |r| r.devices.iter().map(|d| d.volume).collect())
    }
}

fn refuse(code: i32, text: &str) -> Done {
    Err(verdict(code, text))
}

fn verdict(code: i32, text: &str) -> Verdict {
    let texts = if text.is_empty() {
        Vec::new()
    } else {
        vec![text.into()]
    };
    Verdict(code, texts)
}

fn malformed(_: WireError) -> Verdict {
    verdict(codes::ERR_INVALID_REQUEST, "malformed")
}

fn peer_device(dialect: Dialect, volume: VolumeNumber) -> PeerDevice {
    let mut peer = PeerDevice::new(volume);
    if dialect == Dialect::V9 {
        peer.peer_intentional_diskless = Some(false);
        peer.options = Some(PeerDeviceOptions::defaults(dialect));
        peer.statistics.uuid_flags = Some(0);
    }
    peer
}

fn device_mut<'s>(
    state: &'s mut State,
    name: &ResourceName,
    volume: VolumeNumber,
) -> Option<&'s mut Device> {
    let devices = &mut state.by_name_mut(name)?.devices;
    devices.iter_mut().find(|d| d.volume == volume)
}

fn peer_device_mut<'s>(
    state: &'s mut State,
    name: &ResourceName,
    peer: Peer,
    volume: VolumeNumber,
) -> Option<&'s mut PeerDevice> {
    let connection = state.by_name_mut(name)?.connection_mut(peer)?;
    let peers = &mut connection.peer_devices;
    peers.iter_mut().find(|p| p.volume == volume)
}

fn paths(resource: &Resource) -> impl Iterator<Item = &AddressPair> {
    let paths = resource.connections.iter().flat_map(|c| &c.paths);
    paths.map(|path| &path.addresses)
}

/// Whether a request has this flag, set.
fn flag(message: &Message<'_, Native>, nest: u16, number: u16) -> bool {
    let nest = message.attrs.find(nest).ok().flatten();
    let attr = nest.and_then(|nest| nest.nest().find(number).ok().flatten());
    attr.is_some_and(|attr| attr.bool().unwrap_or(false))
}
