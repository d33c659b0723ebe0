//! What one node confirms to another, and what the other concludes from it. UDP and ssh carry the
//! same [`Testimony`].

use std::path::Path;

use drbd_nl::{
    Connection, ConnectionState, Device, DiskState, PeerDevice, ReplicationState, Resource,
};
use serde::{Deserialize, Serialize};

use crate::node::drbd::{facts, role};
use crate::state::confirmed_policy;
use crate::state::generations::{Arrival, Generations, PeerGeneration, UNKNOWN, generation_on};
use crate::state::resync_markers::{Marker, MarkerKind, UNCONFIRMED_RESYNC_DIR, drbd_object_names};
use crate::state::root_block::RootBlock;
use ha_core::model::facts::{Disk, Drbd, Protocol, Role};
use ha_core::runtime;

/// A node's statement to one peer, from its kernel's state and its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Testimony {
    /// Whether its fencing policy and protocol keep it from writing without an UpToDate peer.
    /// DRBD 8.4 reports no policy without a disk.
    has_policy: Option<bool>,
    /// It takes the peer for UpToDate, and would not go on unnoticed after losing it.
    relies_on_peer: bool,
    /// What it has recorded of the peer's generation.
    pub(super) of_peer: PeerGeneration,
    /// The last transaction of its own replica, while no node is Primary. A replica that DRBD takes
    /// for complete must have that too.
    at_rest: Option<RootBlock>,
    /// How its own replica has arrived, until a peer's word has cleared it.
    pub(super) arrival: Option<Arrival>,
}

impl Testimony {
    /// The part that DRBD's state alone shows.
    pub fn of_state(drbd: &Drbd, sees_peer_up_to_date: bool) -> Self {
        let has_policy = drbd.freezes() && drbd.protocol != Some(Protocol::A);
        Testimony {
            has_policy: drbd.fencing.is_some().then_some(has_policy),
            // Without a disk, a node cannot acknowledge a write that its peer lacks.
            relies_on_peer: sees_peer_up_to_date
                && (confirms_resyncs(drbd) || drbd.has_lost_its_disks()),
            ..Testimony::default()
        }
    }
}

/// Whether DRBD's settings keep an UpToDate replica current, so that the end of a resync matters.
pub(super) fn confirms_resyncs(drbd: &Drbd) -> bool {
    drbd.freezes() || drbd.quorum.is_some()
}

/// One reading of a resource in the kernel, with this node's records about it.
pub(super) struct Evidence<'a> {
    pub(super) resource: &'a Resource,
    pub(super) drbd: Drbd,
    pub(super) name: String,
    pub(super) generations: Option<&'a Generations>,
}

impl<'a> Evidence<'a> {
    pub(super) fn new(resource: &'a Resource, generations: Option<&'a Generations>) -> Self {
        Evidence {
            resource,
            drbd: facts(resource, &[]),
            name: resource.name.to_string(),
            generations,
        }
    }

    /// If the record is lost, the disk is compared as it is. Beside the active node, DRBD may already have made it
    /// look current, so it is copied in full.
    pub(super) fn arrival(&self) -> Option<Arrival> {
        let mut arrival = self.generations?.arrival()?;
        if arrival.generation == UNKNOWN {
            arrival.generation = self.generation().unwrap_or(UNKNOWN);
            arrival.is_older |= self.drbd.primary_peer().is_some();
        }
        Some(arrival)
    }

    pub(super) fn testimony_for(&self, connection: &Connection) -> Testimony {
        let of_peer = |records: &Generations| {
            let mut known = records.of_peer(node_id(connection));
            known
                .alone_since
                .take_if(|_| self.note_caught_up(connection));
            // Only the active node may have its peer copied in full without a record. At rest, the disks are compared.
            if known.had == UNKNOWN && self.drbd.role != Role::Primary {
                known.had = 0;
            }
            known
        };
        let is_at_rest = self.drbd.role != Role::Primary
            && self.drbd.primary_peer().is_none()
            && !self.is_given_up();
        Testimony {
            of_peer: self.generations.map(of_peer).unwrap_or_default(),
            at_rest: (self.whole_disk().filter(|_| is_at_rest)).and_then(RootBlock::of),
            arrival: self.arrival(),
            ..Testimony::of_state(&self.drbd, is_up_to_date(connection))
        }
    }

    /// Returns whether this peer is UpToDate, and then records that.
    pub(super) fn note_caught_up(&self, connection: &Connection) -> bool {
        let has_caught_up = is_up_to_date(connection) && resync_is_over(connection);
        if let Some(records) = self.generations.filter(|_| has_caught_up) {
            let _ = records.record_caught_up(node_id(connection));
        }
        has_caught_up
    }

    /// Whether the word of this peer counts: it is the Primary, or there is none.
    pub(super) fn is_authority(&self, connection: &Connection) -> bool {
        let is_alone = self.drbd.primary_peer().is_none() && self.drbd.connected();
        role(connection.peer_role) == Role::Primary || (is_alone && !is_diskless(connection))
    }

    /// Whether this replica is complete, as far as the local kernel knows. It may be a resync's source.
    pub(super) fn is_complete(&self, connection: &Connection) -> bool {
        use ReplicationState::{PausedSyncS, SyncSource, WFBitMapS};
        let is_source =
            |it: &PeerDevice| matches!(it.replication, WFBitMapS | SyncSource | PausedSyncS);
        self.drbd.all_disks(Disk::UpToDate)
            && all_volumes(connection, |it| is_steady(it) || is_source(it))
    }

    /// Whether this replica's data is meant to be replaced, even by an older one.
    pub(super) fn is_given_up(&self) -> bool {
        self.is_copied_in_full() || self.arrival().is_some_and(|it| it.is_discarded)
    }

    /// Whether this node still needs a statement of this peer.
    pub(super) fn has_question_for(&self, connection: &Connection) -> bool {
        let lacks_policy = self.drbd.freezes()
            && !confirmed_policy::peers(&self.name).contains(&node_id(connection));
        self.drbd.role != Role::Primary
            && self.is_authority(connection)
            && (lacks_policy || self.arrival().is_some() || !self.resync_markers().is_empty())
    }

    /// Records what a peer has confirmed. `resyncs` are the markers of the resyncs that had ended
    /// here before the peer was asked.
    ///
    /// Errors of the state directory are ignored: the question then stays open, and is repeated.
    pub(super) fn accept(&self, connection: &Connection, said: &Testimony, resyncs: &[Marker]) {
        if let Some((records, mut arrival)) = self.generations.zip(self.arrival()) {
            let own = said.at_rest.and_then(|_| self.generation());
            let mut missing = said
                .at_rest
                .filter(|root| own.is_some_and(|it| it < root.generation));
            if let Some(root) = missing.take_if(|root| self.lacks_only_superblock(own, *root))
                && own == Some(arrival.generation)
            {
                arrival.generation = root.generation;
                let _ = records.update_arrival(|it| it.generation = root.generation);
            }
            let is_behind = missing.is_some() && self.is_complete(connection);
            if arrival.is_older || is_behind || said.of_peer.exceeds(arrival) {
                let _ = records.update_arrival(|arrival| arrival.is_older = true);
                confirmed_policy::forget(&self.name);
                return;
            }
            // Until the peer has seen the end of the resync, it may be compared with this arrival again.
            let is_settled = said.of_peer.alone_since.is_none();
            if self.is_authority(connection) && self.is_complete(connection) && is_settled {
                records.forget_arrival();
            }
        }
        if let Some(has_policy) = said.has_policy {
            let counts = has_policy && self.drbd.freezes();
            confirmed_policy::record(&self.name, node_id(connection), counts);
        }
        if said.relies_on_peer && self.is_authority(connection) {
            resyncs.iter().for_each(Marker::remove);
        }
    }

    /// Whether this replica, of the generation `own`, has the blocks of the transaction that follows.
    fn lacks_only_superblock(&self, own: Option<u64>, root: RootBlock) -> bool {
        own == root.generation.checked_sub(1) && self.whole_disk().is_some_and(|it| root.is_on(it))
    }

    pub(super) fn markers(&self) -> Vec<Marker> {
        let minors = self.resource.devices.iter().map(|device| device.minor.0);
        let objects = drbd_object_names(&self.name, minors);
        Marker::list(&runtime::resolve(UNCONFIRMED_RESYNC_DIR), &objects)
    }

    /// The markers of the unconfirmed resyncs to this node.
    pub(super) fn resync_markers(&self) -> Vec<Marker> {
        let mut markers = self.markers();
        markers.retain(|marker| marker.kind == MarkerKind::Target);
        markers
    }

    fn store(&self) -> Option<&'a Device> {
        let volume = u32::from(self.generations?.volume);
        let mut devices = self.resource.devices.iter();
        devices.find(|device| device.volume.0 == volume)
    }

    /// Whether the resync that is about to begin covers the whole store.
    pub(super) fn is_copied_in_full(&self) -> bool {
        let covers = |store: &Device, connection: &Connection| {
            let marked = connection
                .peer_device(store.volume)
                .map(|it| it.out_of_sync().0);
            let size = store.statistics.size.0;
            !self.is_complete(connection) && size > 0 && marked >= Some(size)
        };
        let connections = self.resource.connections.iter();
        let mut connected = connections.filter(|it| it.state == ConnectionState::Connected);
        self.store()
            .is_some_and(|store| connected.any(|it| covers(store, it)))
    }

    /// The store's backing device, if it holds a consistent state.
    fn whole_disk(&self) -> Option<&'a Path> {
        use DiskState::{Consistent, Outdated, UpToDate};
        let is_whole = |it: &&Device| matches!(it.disk_state, Outdated | Consistent | UpToDate);
        self.store().filter(is_whole)?.backing_dev.as_deref()
    }

    /// The store's Btrfs generation, if its disk holds a consistent state.
    pub(super) fn generation(&self) -> Option<u64> {
        generation_on(self.whole_disk()?)
    }

    /// The node IDs of the disconnected peers that must have this replica's generation, which must
    /// have been read before the kernel's state.
    ///
    /// A peer has every completed write of this replica until DRBD begins a generation without it.
    /// If a node crashes just while the superblock is in flight, the peer is copied in full without
    /// need. Allowing for that would let an image pass that lacks a whole transaction.
    pub(super) fn absent_peers_in_sync(&self) -> Vec<u32> {
        let is_usable = |it: &&Device| it.disk_state != DiskState::Outdated;
        let Some(store) = self.store().filter(is_usable) else {
            return Vec::new();
        };
        let absent = self.resource.connections.iter();
        let absent = absent.filter(|it| it.state != ConnectionState::Connected);
        let mut peers: Vec<_> = absent
            .filter_map(|connection| {
                let seen = &connection.peer_device(store.volume)?.statistics;
                Some((node_id(connection), seen.bitmap_uuid))
            })
            .collect();
        // While it is StandAlone, DRBD 8.4 has no connection, and reports on the device instead.
        if store.out_of_sync.is_some() && self.resource.connections.is_empty() {
            peers.push((0, store.bitmap_uuid));
        }
        // The lowest bit of a UUID only shows the role.
        peers.retain(|(_, uuid)| uuid.is_none_or(|it| it.0 & !1 == 0) && !self.drbd.asynchronous());
        peers.into_iter().map(|(node_id, _)| node_id).collect()
    }

    /// The node IDs of the peers for whose fencing I/O is suspended.
    pub(super) fn unfenced_peers(&self) -> Vec<u32> {
        let is_unknown = |it: &PeerDevice| it.peer_disk_state == DiskState::DUnknown;
        let connections = self.resource.connections.iter();
        let unfenced = connections
            .filter(|it| self.drbd.suspended_for_fencing && it.peer_devices.iter().any(is_unknown));
        unfenced.map(node_id).collect()
    }
}

pub(super) fn node_id(connection: &Connection) -> u32 {
    connection.peer_node_id.map_or(0, |id| id.0)
}

/// Whether this node's kernel takes all disks of a peer for UpToDate, and so would fence it.
pub(super) fn is_up_to_date(connection: &Connection) -> bool {
    all_volumes(connection, |v| v.peer_disk_state == DiskState::UpToDate)
}

pub(super) fn is_diskless(connection: &Connection) -> bool {
    all_volumes(connection, |v| v.peer_disk_state == DiskState::Diskless)
}

pub(super) fn resync_is_over(connection: &Connection) -> bool {
    all_volumes(connection, is_steady)
}

fn is_steady(volume: &PeerDevice) -> bool {
    use ReplicationState::{Established, VerifyS, VerifyT};
    matches!(volume.replication, Established | VerifyS | VerifyT)
}

fn all_volumes(connection: &Connection, holds: impl Fn(&PeerDevice) -> bool) -> bool {
    let volumes = &connection.peer_devices;
    connection.state == ConnectionState::Connected
        && !volumes.is_empty()
        && volumes.iter().all(holds)
}
