//! Has a standby compared after a reconnect without a resync.
//!
//! In manual mode the active node suspends I/O until its peer is back, so DRBD finds nothing to
//! resync, and calls no handler on the standby. A VM that is reverted to a snapshot with memory
//! returns in that way. The detached helper therefore stays after an exchange, and is reverted with
//! the VM.

use std::time::Duration;

use super::testimony::Evidence;
use crate::model::facts::{Disk, Role};
use crate::node::Node;
use crate::state::running::PidFile;

/// How long a process takes to notice that another one has replaced it.
const REPLACEMENT_POLL: Duration = Duration::from_secs(2);

impl Node {
    /// Waits until this standby has returned to the active node without a resync, and records that
    /// as an arrival. Returns `None` if that is no longer this process's job.
    pub(super) fn await_return_without_resync(&self) -> Option<()> {
        let is_manual = self.resource.engine().is_none() && !self.state.ledger().ok()?.handed_back;
        if !is_manual || !self.needs_confirmation(&self.observed().ok()?) {
            return None;
        }
        let (name, records) = (&self.resource.name, self.generations());
        let mut watcher = drbd_nl::Drbd::open().ok()?.watch().ok()?;
        let file = PidFile::of_reconnect_watch(name);
        file.claim().ok()?;
        let (mut has_followed, mut left_with) = (false, None);
        while file.is_own() {
            let drbd = Evidence::new(watcher.state().resource(name)?, None).drbd;
            if drbd.role == Role::Primary || !drbd.all_disks(Disk::UpToDate) {
                (has_followed, left_with) = (false, None);
            } else if drbd.is_current() {
                has_followed = drbd.primary_peer().is_some();
                if let Some(generation) = left_with.take().filter(|_| has_followed) {
                    // It may only have missed the superblock that was in flight.
                    return records
                        .record_arrival(u64::saturating_add(generation, 1), true)
                        .ok();
                }
            } else if has_followed && !drbd.connected() {
                (has_followed, left_with) = (false, self.generation());
            }
            watcher.next_update(REPLACEMENT_POLL).ok()?;
        }
        None
    }
}
