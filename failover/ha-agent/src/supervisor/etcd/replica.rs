//! Decides whether the record in etcd may be believed when it lists the local replica as current.
//!
//! The owner corrects the record before it writes without a lost peer, because DRBD suspends I/O
//! until then. In two cases DRBD continues at once, and the record can be out of date for any time:
//!
//! - A disk has failed. Its metadata still says that it is consistent, so after a reboot it cannot
//!   be told from the disk of a node that has only lost power.
//! - A resync has ended on its target, and the link has failed before the source learned of that.
//!
//! A replica that cannot rule out both cases must not become active until DRBD has compared it with
//! its peers. Nothing has to be written anywhere for that, so it also holds if etcd, the state
//! directory and the agents have all failed.

use ha_arbiter::VersionedRecord;
use ha_failover::agent::Obstacle;
use ha_failover::facts::{Disk, Drbd};

use super::state::EtcdEngine;
use crate::host::StoreReading;
use crate::supervisor::service::Service;

/// Why the local replica may lack writes although the record lists it as current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplicaDoubt {
    ResyncUnconfirmed,
    /// This process has not watched the disk ever since it was last UpToDate.
    NotCompared,
}

#[derive(Default)]
pub(super) struct ReplicaWatch {
    /// The count of [lapses](crate::host::EventCounts::lapses) when this process last saw the disk
    /// UpToDate and confirmed.
    lapses_when_current: Option<u64>,
    pub(super) doubt: Option<ReplicaDoubt>,
}

impl ReplicaWatch {
    pub(super) fn update_from_reading(&mut self, reading: &StoreReading) {
        let (drbd, lapses) = (&*reading.drbd, reading.counts.lapses);
        let is_up_to_date = drbd.all_disks(Disk::UpToDate);
        if is_up_to_date && !reading.resync_unconfirmed {
            self.lapses_when_current = Some(lapses);
        }
        self.doubt = if reading.resync_unconfirmed && is_up_to_date {
            Some(ReplicaDoubt::ResyncUnconfirmed)
        } else if self.lapses_when_current == Some(lapses) || needs_no_watch(drbd) {
            None
        } else {
            Some(ReplicaDoubt::NotCompared)
        };
    }
}

impl EtcdEngine {
    /// Why this standby's replica keeps it from taking over. While all nodes are connected and none
    /// is active, DRBD compares the replicas, and the record does not decide.
    pub(super) fn obstacle_to_failover(&self, service: &Service) -> Option<Obstacle> {
        let (drbd, VersionedRecord { record, held, .. }) = (service.drbd.as_deref()?, self.record?);
        if service.is_primary || (drbd.connected() && drbd.primary_peer().is_none()) {
            return None;
        }
        let (name, peers) = (&service.name, service.peers.join(", "));
        let (why, remedy_beside_active_node) = match self.replica.doubt {
            _ if !record.current.contains(self.setup.me) => (
                "it is recorded as outdated".into(),
                "if that outlasts a resync, see `failover status` on the active node",
            ),
            Some(ReplicaDoubt::ResyncUnconfirmed) => (
                format!("{peers} has not confirmed the end of its last resync"),
                "if that lasts, the nodes need ssh, or a `shared-secret` and UDP on DRBD's port",
            ),
            Some(ReplicaDoubt::NotCompared) => (
                format!("it has restarted or lost its disk, and {peers} may have newer data"),
                "wait until DRBD has compared the replicas",
            ),
            None => return None,
        };
        let remedy = match drbd.primary_peer() {
            Some(_) => remedy_beside_active_node.to_owned(),
            None if held && record.owner != self.setup.me => {
                format!(
                    "repair the replication link to {}",
                    self.node_name(record.owner)
                )
            }
            None => format!(
                "start or reconnect {peers}. If that is impossible and writes may be lost, run `failover disarm \
                 ignore --reason TEXT`, then `failover takeover {name} --declare-data-current TEXT`"
            ),
        };
        Some(Obstacle { why, remedy })
    }
}

/// Whether DRBD's own state settles the question. A disk below Consistent is unusable in any
/// case. One with a generation of its own has had no UpToDate peer on whose disk DRBD could have
/// continued.
fn needs_no_watch(drbd: &Drbd) -> bool {
    let mut disks = drbd.volumes.values().map(|volume| volume.disk);
    disks.any(|disk| disk < Disk::Consistent) || drbd.has_own_generation()
}
