//! Has a standby compared after a reconnect without a resync.
//!
//! In manual mode the active node suspends I/O until its peer is back, so DRBD finds nothing to
//! resync, and calls no handler on the standby. A VM that is reverted to a snapshot with memory
//! returns in that way. A detached helper therefore watches DRBD, and is reverted with the VM.

use std::time::Duration;

use super::testimony::Evidence;
use super::{CONFIRM, spawn_detached};
use crate::model::facts::{Disk, Drbd, Replication, Role};
use crate::node::Node;
use crate::state::running::PidFile;

/// Comes before the name of the resource that the detached helper is to watch.
pub(super) const WATCH: &str = "watch/";
/// How long a process takes to notice that it is not needed any more.
const POLL: Duration = Duration::from_secs(2);

impl Node {
    /// Starts the watching helper in manual mode, unless it runs.
    pub(super) fn ensure_reconnect_watch(&self, drbd: &Drbd) {
        let name = &self.resource.name;
        if self.is_manual()
            && self.resource.has_data(&self.name)
            && !PidFile::of_reconnect_watch(name).is_running()
            && self.needs_confirmation(drbd)
        {
            // The next status tries again.
            let _ = self.tidy(|| spawn_detached(&self.helper, CONFIRM, &format!("{WATCH}{name}")));
        }
    }

    fn is_manual(&self) -> bool {
        self.resource.engine().is_none() && self.state.ledger().is_ok_and(|it| !it.handed_back)
    }
}

/// Records each return of this standby without a resync as an arrival, and has a lost disk copied in
/// full. It ends with the resource or with manual mode.
pub(super) fn watch(name: &str, open: impl Fn() -> Option<Node>) -> Option<()> {
    let mut watcher = drbd_nl::Drbd::open().ok()?.watch().ok()?;
    let file = PidFile::of_reconnect_watch(name);
    file.claim().ok()?;
    let node = || open().filter(Node::is_manual);
    let (mut was_current, mut left_with) = (false, None);
    while file.is_own() {
        let drbd = Evidence::new(watcher.state().resource(name)?, None).drbd;
        let mut volumes = drbd.copies().flat_map(|(_, peer)| peer.volumes.values());
        let resyncs =
            volumes.any(|it| it.exchanging_bitmaps || it.replication == Replication::SyncSource);
        if drbd.role == Role::Primary || resyncs || !drbd.all_disks(Disk::UpToDate) {
            left_with = None;
            if drbd.all_disks(Disk::Diskless) && std::mem::take(&mut was_current) {
                node()?.distrust_detached_disk();
            }
            was_current &= drbd.role != Role::Primary && drbd.connected();
        } else if drbd.is_current() {
            was_current = true;
            if let Some(generation) = left_with.take() {
                let node = node()?;
                // It may only have missed the superblock that was in flight.
                let generation = u64::saturating_add(generation, 1);
                if node.generations().record_arrival(generation, true).is_ok() {
                    node.start_exchange();
                }
            }
        } else if was_current && !drbd.connected() {
            (was_current, left_with) = (false, node()?.generation());
        }
        watcher.next_update(POLL).ok()?;
    }
    None
}
