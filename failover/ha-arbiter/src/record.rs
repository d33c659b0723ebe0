//! The arbiter's record of a resource, and the changes that the rules allow.
//!
//! # Invariants
//!
//! Every swap expects the revision of the record from which it was derived. A late or concurrent
//! request therefore fails, where it would otherwise restore an old owner or make a node with old
//! data current.
//!
//! No swap empties `current`, because no node could then prove that it has every acknowledged
//! write. A node is removed from `current` only by the owner: a former owner that outdated its
//! successor could resume its own writes, and the replicas would diverge.
//!
//! No swap shortens `lease`, because the former owner may still count on the longer time.

use std::time::Duration;

use crate::node::{Node, Nodes};
use crate::refused::Refused;

/// The owner of a resource, and the nodes that have every acknowledged write. It is one value, and
/// only changed by compare-and-swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// A counter that increases with each change of the owner.
    pub epoch: u64,
    /// The only node that may record the others as outdated.
    pub owner: Node,
    /// The nodes that have every acknowledged write.
    pub current: Nodes,
    /// How long an owner may stay active after its last renewal; a node that takes over waits as
    /// long. The agents never decrease it, so that a node that restarts during its wait still finds
    /// the former owner's lease here.
    pub lease: Duration,
}

/// The version of the record that a compare-and-swap compares. The revision changes with every
/// write, even if the record stays the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision that a swap expects when the engine has no record yet.
    pub const NONE: Revision = Revision(0);
}

/// Identifies the owner's lease. The owner passes it to the engine with each renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease(pub u64);

/// The record, with its revision, as it was read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VersionedRecord {
    /// The owner and the current nodes of the resource.
    pub record: Record,
    /// The revision at which the record was last written.
    pub revision: Revision,
    /// The owner's lease is valid.
    pub held: bool,
}

/// A change of the record that only happens if the revision is still the expected one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Swap {
    /// The required revision of the record.
    pub expect: Revision,
    /// The new record.
    pub record: Record,
}

impl Swap {
    /// The first record of a resource that is active on `owner`; `current` are the nodes that are
    /// connected to it and have nothing out of sync.
    #[must_use]
    pub fn first(owner: Node, current: Nodes, lease: Duration) -> Self {
        Swap {
            expect: Revision::NONE,
            record: Record {
                epoch: 1,
                owner,
                current: current.with(owner),
                lease,
            },
        }
    }
}

impl VersionedRecord {
    /// The swap that replaces exactly this revision with `record`.
    fn swap_to_record(&self, record: Record) -> Swap {
        Swap {
            expect: self.revision,
            record,
        }
    }

    /// Rule 1: returns the swap that removes `lost_peers` from the current nodes, so that writes
    /// may be acknowledged without those peers.
    ///
    /// The swap writes even if none of `lost_peers` is current: the revision must change, so that
    /// no older request can add those peers again.
    pub(crate) fn swap_to_outdate(&self, me: Node, lost_peers: Nodes) -> Result<Swap, Refused> {
        Refused::NotOwner.unless(self.record.owner == me)?;
        let remaining_current_nodes = self.record.current.but(lost_peers);
        Refused::LastCurrent.unless(remaining_current_nodes.contains(me))?;
        Ok(self.swap_to_record(Record {
            current: remaining_current_nodes,
            ..self.record
        }))
    }

    /// Rule 2: makes `me` the owner. The other nodes stay current until `me` is about to write, so
    /// they can still take over if `me` fails first. With `is_in_sync`, `me` need not be recorded
    /// as current, because it is in sync with a node that is (rule 9).
    pub(crate) fn swap_to_take_over(
        &self,
        me: Node,
        lease: Duration,
        is_in_sync: bool,
    ) -> Result<Swap, Refused> {
        Refused::NotCurrent.unless(self.record.current.contains(me) || is_in_sync)?;
        Ok(self.swap_to_record(Record {
            epoch: self.record.epoch + u64::from(self.record.owner != me),
            owner: me,
            current: self.record.current.with(me),
            lease: self.record.lease.max(lease),
        }))
    }

    /// Returns the swap with which the owner takes its lease again, after a restart of its agent or
    /// after the lease has ended too early.
    pub(crate) fn swap_to_reacquire(&self, lease: Duration) -> Swap {
        self.swap_to_record(Record {
            lease: self.record.lease.max(lease),
            ..self.record
        })
    }

    /// Rules 4 and 7: records exactly the nodes in `clean_nodes` as current, which may exclude the
    /// owner itself. `clean_nodes` must have been read from DRBD after the record was read, or it
    /// could name a node that has missed writes since.
    pub(crate) fn swap_to_set_current(&self, clean_nodes: Nodes) -> Result<Swap, Refused> {
        Refused::LastCurrent.unless(!clean_nodes.is_empty())?;
        Ok(self.swap_to_record(Record {
            current: clean_nodes,
            ..self.record
        }))
    }

    /// Rule 6: returns the swap that makes `target` the owner in a switchover. The swap must not be
    /// sent before the present owner has stopped the service.
    pub(crate) fn swap_to_hand_over(&self, target: Node) -> Result<Swap, Refused> {
        Refused::TargetNotReady.unless(self.record.current.contains(target))?;
        Ok(self.swap_to_record(Record {
            epoch: self.record.epoch + 1,
            owner: target,
            ..self.record
        }))
    }
}
