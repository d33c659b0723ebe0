//! The points at which commands record [Btrfs generations](crate::state::generations).

use super::testimony::{Evidence, node_id};
use crate::node::Node;
use crate::node::Operation;
use crate::node::step::{Performed, failed};
use crate::state::generations::{Generations, generation_on};
use crate::state::resync_markers::{Marker, MarkerKind};
use crate::threads;
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::model::facts::{Disk, Drbd, PeerFacts, Role};

/// Whether this node has no disk, and a connected peer has the data.
fn relies_on_peer(drbd: &Drbd) -> bool {
    let has_data = |peer: &PeerFacts| peer.connected() && peer.is_up_to_date();
    drbd.all_disks(Disk::Diskless) && drbd.copies().any(|(_, peer)| has_data(peer))
}

impl Node {
    pub(in crate::node) fn generations(&self) -> Generations {
        Generations {
            state_dir: self.records.state.path().to_owned(),
            volume: self.resource.volume,
        }
    }

    pub(super) fn generation(&self) -> Option<u64> {
        generation_on(&self.conf.facts.volumes.get(&self.resource.volume)?.disk)
    }

    /// Records the generation of a replica that has just been attached, and the generations that the
    /// peers must have. An unusable state directory must not keep a replica from connecting, and
    /// `status` reports it, so errors are ignored.
    pub(in crate::node) fn record_arrival(&self) {
        let records = self.generations();
        let _ = self.records.tidy(|| records.publish(&self.resource.name));
        let _ = self.with_evidence(|evidence| {
            if let Some(generation) = evidence.generation()
                && evidence.drbd.role != Role::Primary
            {
                let _ = self
                    .records
                    .tidy(|| records.record_arrival(generation, false));
            }
        });
    }

    /// Has the detached disk of a standby compared. Beside the active node it is copied in full: nothing
    /// shows how far the disk got, or what has happened to it since.
    pub(in crate::node) fn distrust_detached_disk(&self) {
        let standby = self.observed().ok();
        if let Some(drbd) = standby.filter(|it| it.role != Role::Primary && relies_on_peer(it))
            && let Some(generation) = self.generation()
        {
            let records = self.generations();
            let _ = self.records.tidy(|| {
                records.record_arrival(generation, false)?;
                records.update_arrival(|it| it.is_older |= drbd.primary_peer().is_some())
            });
        }
    }

    /// Records, once for each failure, that a connected peer has lost its disk. DRBD calls no handler here for that.
    pub(super) fn record_diskless_peers(&self, drbd: &Drbd) {
        let records = self.generations();
        for (name, peer) in drbd.copies() {
            if peer.connected() && peer.all_disks(Disk::Diskless) && drbd.all_disks(Disk::UpToDate)
            {
                let id = self.node_id(name);
                let is_new = !records.of_peer(id).is_disk_lost;
                if let Some(generation) = is_new.then(|| self.generation()).flatten() {
                    let _ = self
                        .records
                        .tidy(|| records.record_lost_disk(id, generation));
                }
            }
        }
    }

    /// Before the first connect of an attached replica, records the generations that the peers must
    /// have.
    pub(in crate::node) fn record_absent_peers(&self) {
        let records = self.generations();
        // DRBD 8.4 does not report the protocol before it connects.
        if records.arrival().is_none() || self.conf.facts.protocol.as_deref() != Some("C") {
            return;
        }
        let _ = self.with_evidence(|evidence| {
            if let Some(generation) = evidence.generation() {
                let peers = evidence.absent_peers_in_sync();
                let _ = self
                    .records
                    .tidy(|| records.record_peers(&peers, generation));
            }
        });
    }

    /// Before a promotion, records that the peers which are in sync have the present generation, and that
    /// an absent one has no later one. A thread writes the record, so that the service does not wait for
    /// the disk.
    pub(in crate::node) fn record_peers_before_promotion(&self, seen: &Drbd) {
        let has_consistent_disks = seen.volumes.values().all(|it| it.disk >= Disk::Consistent);
        if !has_consistent_disks || seen.asynchronous() {
            return;
        }
        let is_compared = self.generations().arrival().is_none();
        // With more replicas, the absent one could catch up with another node unnoticed.
        let absent = match Vec::from_iter(seen.copies())[..] {
            [(name, peer)]
                if !peer.connected() && self.conf.facts.protocol.as_deref() == Some("C") =>
            {
                vec![self.node_id(name)]
            }
            _ => Vec::new(),
        };
        // The target of a resync is still to be compared with what it had before that.
        let is_source = |marker: &Marker| matches!(marker.kind, MarkerKind::Source(_));
        let has_unconfirmed_target = self.records.markers(seen).iter().any(is_source);
        let in_sync = seen.copies().filter(|(_, peer)| {
            is_compared
                && peer.volumes.values().all(|it| !it.lacks_generation)
                && (!peer.connected() || (peer.is_up_to_date() && !has_unconfirmed_target))
        });
        let Some(generation) = self.generation() else {
            return;
        };
        let peers: Vec<_> = in_sync.map(|(name, _)| self.node_id(name)).collect();
        let records = self.generations();
        let record = move || {
            let _ = records.record_peers(&peers, generation);
            let _ = records.record_alone_since(&absent, generation);
        };
        let _ = threads::spawn("ha-generations", record);
    }

    /// The generation with which this node has left, if its replica was complete `before`.
    pub fn generation_at_departure(&self, before: &Drbd) -> Option<u64> {
        let is_whole = before.all_disks(Disk::UpToDate) && self.generations().arrival().is_none();
        is_whole.then(|| self.generation())?
    }

    /// Records that `peer` has left with `generation`.
    pub fn record_departure(&self, peer: &str, generation: u64) -> Result<()> {
        self.resource.has(peer)?;
        self.generations()
            .record_peers(&[self.node_id(peer)], generation)
    }

    /// The number by which the records name a peer. It is 0 on DRBD 8.4.
    fn node_id(&self, peer: &str) -> u32 {
        if self.dialect().is_ok_and(|it| it == drbd_nl::Dialect::V84) {
            return 0;
        }
        let id = self.with_evidence(|evidence| self.connection_of(evidence, peer).map(node_id));
        id.ok().flatten().unwrap_or_default()
    }

    /// Calls `work` with a new reading of the resource.
    pub(super) fn with_evidence<T>(&self, work: impl FnOnce(&Evidence<'_>) -> T) -> Result<T> {
        let (state, name) = (self.state_of_drbd()?, &self.resource.name);
        let resource = state.resource(name).ok_or_else(|| {
            let message = format!("{name} is down on {}", self.name);
            Error::new(ErrorKind::Observe, message)
        })?;
        Ok(work(&Evidence::new(resource, Some(&self.generations()))))
    }
}

impl Operation<'_> {
    /// The same for the active node, which would read from the disk at once, and so cannot wait for
    /// its peer's word.
    pub(in crate::node) fn invalidate_detached_disk(&self) -> Performed<()> {
        if (self.node.observed())
            .is_ok_and(|drbd| drbd.role == Role::Primary && relies_on_peer(&drbd))
        {
            for target in self.node.conf.targets.values() {
                self.change("marked", || drbd_md::invalidate(target))?
                    .map_err(|e| failed(chain(&e)))?;
            }
        }
        Ok(())
    }
}
