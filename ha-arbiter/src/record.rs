//! The arbiter's record of a resource, and the changes that the rules allow.

use std::time::Duration;

use crate::node::{Node, Nodes};
use crate::refused::Refused;

/// The owner of a resource, and the nodes that have every acknowledged write. It is one value, and
/// only changed by compare-and-swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// Increases with each change of the owner.
    pub epoch: u64,
    /// The only node that may record the others as outdated.
    pub owner: Node,
    /// The nodes that have every acknowledged write.
    pub current: Nodes,
    /// How long an owner may stay active after its last renewal; a node that takes over waits as
    /// long. It never decreases by itself, because a node that restarts while it waits must find it
    /// here.
    pub lease: Duration,
}

/// The value for the comparison of a compare-and-swap: it changes with every write, even if the
/// record stays the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// There is no record.
    pub const NONE: Revision = Revision(0);
}

/// The owner's proof towards the engine that it holds the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease(pub u64);

/// The record, with its revision, as it was read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VersionedRecord {
    /// The record.
    pub record: Record,
    /// Its revision.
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
    fn becomes(&self, record: Record) -> Swap {
        Swap {
            expect: self.revision,
            record,
        }
    }

    /// Rule 1: `lost` are no longer current, so that writes may be acknowledged without them.
    ///
    /// This writes even if they were not current before: the revision must change, so that no older
    /// request can add them again.
    pub(crate) fn outdate(&self, me: Node, lost: Nodes) -> Result<Swap, Refused> {
        Refused::NotOwner.unless(self.record.owner == me)?;
        let current = self.record.current.but(lost);
        Refused::LastCurrent.unless(current.contains(me))?;
        Ok(self.becomes(Record {
            current,
            ..self.record
        }))
    }

    /// Rule 2: `me` takes over. The others stay current until it is about to write.
    pub(crate) fn take(&self, me: Node, lease: Duration, in_sync: bool) -> Result<Swap, Refused> {
        Refused::NotCurrent.unless(self.record.current.contains(me) || in_sync)?;
        Ok(self.becomes(Record {
            epoch: self.record.epoch + u64::from(self.record.owner != me),
            owner: me,
            current: self.record.current.with(me),
            lease: self.record.lease.max(lease),
        }))
    }

    /// The owner takes its lease again: after a restart, or after the lease ended too early.
    pub(crate) fn again(&self, lease: Duration) -> Swap {
        self.becomes(Record {
            lease: self.record.lease.max(lease),
            ..self.record
        })
    }

    /// Rules 4 and 7: exactly the nodes in `clean` have the owner's writes, which may exclude its own disk. This must
    /// have been observed after the record was read.
    pub(crate) fn list(&self, clean: Nodes) -> Result<Swap, Refused> {
        Refused::LastCurrent.unless(!clean.is_empty())?;
        Ok(self.becomes(Record {
            current: clean,
            ..self.record
        }))
    }

    /// Rule 6: the owner has stopped the service, and `to` becomes the owner.
    pub(crate) fn give(&self, to: Node) -> Result<Swap, Refused> {
        Refused::TargetNotReady.unless(self.record.current.contains(to))?;
        Ok(self.becomes(Record {
            epoch: self.record.epoch + 1,
            owner: to,
            ..self.record
        }))
    }
}
