//! What one node confirms to another, and what the other concludes from it. UDP and ssh carry the
//! same [`Testimony`].

use drbd_nl::{Connection, ConnectionState, Device, DiskState, ReplicationState, Resource};
use serde::{Deserialize, Serialize};

use crate::base::runtime;
use crate::model::facts::{Disk, Drbd, Protocol, Role};
use crate::node::drbd::{facts, role};
use crate::state::confirmed_policy;
use crate::state::generations::{Arrival, Generations, generation_on};
use crate::state::resync_markers::{Marker, MarkerKind, UNCONFIRMED_RESYNC_DIR, drbd_object_names};

/// A node's statement to one peer, from its kernel's state and its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Testimony {
    /// Whether its fencing policy and protocol keep it from writing without an UpToDate peer.
    /// DRBD 8.4 reports no policy without a disk.
    has_policy: Option<bool>,
    /// It takes the peer for UpToDate, and would not go on unnoticed after losing it.
    relies_on_peer: bool,
    /// The generation that the peer is known to have had.
    peer_had: Option<u64>,
    /// The generation with which its own replica has arrived, if no peer has compared it yet.
    pub(super) arrived_with: Option<u64>,
}

impl Testimony {
    /// The part that DRBD's state alone shows.
    pub(crate) fn of_state(drbd: &Drbd, sees_peer_up_to_date: bool) -> Self {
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

    pub(super) fn arrival(&self) -> Option<Arrival> {
        self.generations?.arrival()
    }

    pub(super) fn testimony_for(&self, connection: &Connection) -> Testimony {
        let peer_had = |records: &Generations| records.of_peer(node_id(connection));
        Testimony {
            peer_had: self.generations.and_then(peer_had),
            arrived_with: self.arrival().map(|arrival| arrival.generation),
            ..Testimony::of_state(&self.drbd, is_up_to_date(connection))
        }
    }

    /// Whether the word of this peer counts: it is the Primary, or there is none.
    pub(super) fn is_authority(&self, connection: &Connection) -> bool {
        let is_alone = self.drbd.primary_peer().is_none() && self.drbd.connected();
        role(connection.peer_role) == Role::Primary || (is_alone && !is_diskless(connection))
    }

    /// Whether this replica is complete, as far as the local kernel knows.
    pub(super) fn is_complete(&self, connection: &Connection) -> bool {
        self.drbd.all_disks(Disk::UpToDate) && resync_is_over(connection)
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
        if let Some((records, arrival)) = self.generations.zip(self.arrival()) {
            if arrival.is_older || said.peer_had > Some(arrival.generation) {
                let _ = records.update_arrival(|arrival| arrival.is_older = true);
                confirmed_policy::forget(&self.name);
                return;
            }
            if self.is_authority(connection) && self.is_complete(connection) {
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
            !resync_is_over(connection) && size > 0 && marked >= Some(size)
        };
        let connections = self.resource.connections.iter();
        let mut connected = connections.filter(|it| it.state == ConnectionState::Connected);
        self.store()
            .is_some_and(|store| connected.any(|it| covers(store, it)))
    }

    /// The store's Btrfs generation, if its disk holds a consistent state.
    pub(super) fn generation(&self) -> Option<u64> {
        use DiskState::{Consistent, Outdated, UpToDate};
        let is_whole = |it: &&Device| matches!(it.disk_state, Outdated | Consistent | UpToDate);
        generation_on(self.store().filter(is_whole)?.backing_dev.as_ref()?)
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
    use ReplicationState::{Established, VerifyS, VerifyT};
    all_volumes(connection, |v| {
        matches!(v.replication, Established | VerifyS | VerifyT)
    })
}

fn all_volumes(connection: &Connection, holds: impl Fn(&drbd_nl::PeerDevice) -> bool) -> bool {
    let volumes = &connection.peer_devices;
    connection.state == ConnectionState::Connected
        && !volumes.is_empty()
        && volumes.iter().all(holds)
}
