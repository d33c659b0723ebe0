//! Has a standby compared after a reconnect without a resync.
//!
//! In manual mode the active node suspends I/O until its peer is back, so DRBD finds nothing to
//! resync, and calls no handler on the standby. A VM that is reverted to a snapshot with memory
//! returns in that way. A detached helper therefore watches DRBD, and is reverted with the VM.

use std::time::Duration;
use std::{env, fs, mem};

use super::testimony::Evidence;
use super::{CONFIRM, spawn_detached};
use crate::node::Node;
use crate::node::timed_call::OPERATION_DUMP_TIMEOUT;
use crate::state::generations::Generations;
use crate::state::running::PidFile;
use ha_core::model::facts::{Disk, Drbd, Replication, Role};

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
            && shares_mounts_with_init()
        {
            let _ = self.records.tidy(|| self.generations().publish(name));
            // The next status tries again.
            let _ = self
                .records
                .tidy(|| spawn_detached(&self.helper, CONFIRM, &format!("{WATCH}{name}")));
        }
    }

    fn is_manual(&self) -> bool {
        self.resource.engine().is_none()
            && self.records.state.ledger().is_ok_and(|it| !it.handed_back)
    }
}

/// A process in another mount namespace would keep its copy of the store's mount.
fn shares_mounts_with_init() -> bool {
    let namespace = |process| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    namespace("self") == namespace("1")
}

/// Records each return of this standby or its disk without a resync as an arrival, and has a lost disk
/// copied in full. It ends with the resource or with manual mode, but needs no readable placement.
pub(super) fn watch(name: &str, open: impl Fn() -> Option<Node>) -> Option<()> {
    // After an upgrade, the kernel reports the path of this program as deleted.
    let helper = env::current_exe().ok()?;
    let kernel = drbd_nl::Drbd::open().ok()?;
    let mut watcher = kernel.watch().ok()?;
    let records = Generations::find(name)?;
    // The events of DRBD 8.4 do not name the backing device.
    let generation = || {
        let state = kernel.snapshot(OPERATION_DUMP_TIMEOUT).ok()?;
        Evidence::new(state.resource(name)?, Some(&records)).generation()
    };
    let file = PidFile::of_reconnect_watch(name);
    file.claim().ok()?;
    // The peer may have left before this process began.
    let (mut was_current, mut left_with, mut was_detached) = (true, None, false);
    while file.is_own() {
        let drbd = Evidence::new(watcher.state().resource(name)?, None).drbd;
        let mut volumes = drbd.copies().flat_map(|(_, peer)| peer.volumes.values());
        let resyncs =
            volumes.any(|it| it.exchanging_bitmaps || it.replication == Replication::SyncSource);
        if drbd.role == Role::Primary || resyncs || !drbd.all_disks(Disk::UpToDate) {
            left_with = None;
            was_current &= drbd.role != Role::Primary && drbd.connected();
            was_detached &= drbd.role != Role::Primary && !resyncs;
            if drbd.all_disks(Disk::Diskless) && mem::take(&mut was_current) {
                was_detached = true;
                if let Some(node) = open().filter(Node::is_manual) {
                    node.distrust_detached_disk();
                }
            }
        } else if drbd.is_current() {
            was_current = true;
            let is_reattached = mem::take(&mut was_detached);
            let attached_with = || is_reattached.then(generation)?;
            if let Some(generation) = left_with.take().or_else(attached_with) {
                if open().is_some_and(|node| !node.is_manual()) {
                    break;
                }
                if records.record_arrival(generation, !is_reattached).is_ok() {
                    let _ = spawn_detached(&helper, CONFIRM, name);
                }
            }
        } else if was_current && !drbd.connected() {
            (was_current, left_with) = (false, generation());
        }
        watcher.next_update(POLL).ok()?;
    }
    None
}
