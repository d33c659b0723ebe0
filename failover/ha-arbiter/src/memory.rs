//! An engine in memory, which defines the behaviour that the other engines must have.

use crate::engine::Engine;
use crate::error::{Error, ErrorKind, Result};
use crate::record::{Lease, Record, Revision, Swap, VersionedRecord};

/// The record of one resource and the owner's lease, without a clock or a disk.
///
/// The model check uses it, and the tests of the other engines compare with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Memory {
    pub(crate) record: Option<Record>,
    pub(crate) revision: Revision,
    pub(crate) lease: Option<Lease>,
}

impl Memory {
    /// An engine without any record.
    #[must_use]
    pub fn new() -> Self {
        Memory::default()
    }

    /// Expires the owner's lease.
    pub fn expire(&mut self) {
        self.lease = None;
    }

    /// Writes the record of `swap` if the revision is the expected one, and sets the owner's lease
    /// to `lease`.
    fn compare_and_swap(&mut self, swap: &Swap, lease: Option<Lease>) -> Result<VersionedRecord> {
        if swap.expect != self.revision {
            let why = format!("its revision is {}, not {}", self.revision.0, swap.expect.0);
            return Err(Error::new(ErrorKind::Lost, "record in memory", why));
        }
        self.record = Some(swap.record);
        self.revision.0 += 1;
        self.lease = lease;
        Ok(self.versioned_record(swap.record))
    }

    fn versioned_record(&self, record: Record) -> VersionedRecord {
        VersionedRecord {
            record,
            revision: self.revision,
            held: self.lease.is_some(),
        }
    }
}

impl Engine for Memory {
    fn observe(&mut self) -> Result<Option<VersionedRecord>> {
        Ok(self.record.map(|record| self.versioned_record(record)))
    }

    fn acquire(&mut self, swap: &Swap) -> Result<(VersionedRecord, Lease)> {
        let lease = Lease(self.revision.0 + 1);
        Ok((self.compare_and_swap(swap, Some(lease))?, lease))
    }

    fn renew(&mut self, lease: Lease) -> Result<()> {
        if self.lease == Some(lease) {
            return Ok(());
        }
        let why = "it has expired, or another process holds it";
        Err(Error::new(ErrorKind::Lost, "lease in memory", why))
    }

    fn release(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        self.compare_and_swap(swap, None)
    }

    fn mark_outdated(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        self.compare_and_swap(swap, self.lease)
    }

    fn mark_current(&mut self, swap: &Swap) -> Result<VersionedRecord> {
        self.compare_and_swap(swap, self.lease)
    }
}
