//! Remembers that the local disk has missed writes.
//!
//! DRBD continues without a failed disk, whose metadata still says UpToDate, and the record lists it until the owner
//! reaches etcd. The marker keeps that disk from becoming active before a resync.

use std::time::Duration;

use super::Service;
use crate::host::{JobResult, StateFile, StoreJob};
use crate::supervisor::node::{Context, RETRY};

/// How long a detach waits for a hung state directory.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct DiskMarker {
    pub(crate) is_set: bool,
    saved: bool,
    save_at: Duration,
    changed_at: Duration,
    /// The agent is about to detach the disk, which still looks good.
    pub(crate) detaching: bool,
}

impl DiskMarker {
    pub(super) fn new(is_set: bool) -> Self {
        DiskMarker {
            is_set,
            saved: is_set,
            save_at: Duration::ZERO,
            changed_at: Duration::ZERO,
            detaching: false,
        }
    }

    pub(crate) fn saved(&mut self, now: Duration, is_set: bool, result: &JobResult) {
        self.save_at = now + RETRY;
        if result.is_ok() {
            (self.saved, self.save_at) = (is_set, now);
        }
    }
}

impl Service {
    /// Returns whether the change is saved, or no longer worth waiting for.
    pub(crate) fn mark_disk(&mut self, cx: &mut Context<'_>, is_set: bool) -> bool {
        let marker = &mut self.disk_marker;
        if std::mem::replace(&mut marker.is_set, is_set) != is_set {
            marker.changed_at = cx.now;
        }
        if marker.saved == is_set && marker.save_at != Duration::MAX {
            return true;
        }
        let is_overdue = cx.now >= marker.changed_at + SAVE_TIMEOUT;
        if cx.now >= marker.save_at {
            marker.save_at = Duration::MAX;
            self.submit(cx, StoreJob::Save(StateFile::DiskFailed(is_set)));
        }
        is_overdue
    }
}
