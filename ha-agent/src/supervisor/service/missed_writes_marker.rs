//! Remembers that the local disk has missed writes.
//!
//! DRBD continues without a failed disk, whose metadata still says UpToDate, and the record in etcd
//! lists this node as current until the owner removes it. In that window neither DRBD nor the
//! record would keep the disk from becoming active, which would lose acknowledged writes. The
//! marker must therefore stay set until the disk has all writes again.
//!
//! The marker is saved in the state directory, so that it outlasts a reboot. A failed save is
//! retried. A detach waits for the save for at most [`MARKER_SAVE_TIMEOUT`], because the state
//! directory may be on the disk that hangs.

use std::time::Duration;

use super::Service;
use crate::host::{JobResult, StateFile, StoreJob};
use crate::supervisor::node::{Context, RETRY_DELAY};

/// How long a detach waits for the marker to be saved, in case the state directory hangs.
const MARKER_SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct MissedWritesMarker {
    pub(crate) is_set: bool,
    /// The value of `is_set` that was last saved in the state directory.
    saved_is_set: bool,
    /// When the next save may begin, or `Duration::MAX` while a save is running.
    next_save_at: Duration,
    changed_at: Duration,
    /// The agent is about to detach the disk. DRBD still shows the disk as good, which must not
    /// clear the marker.
    pub(crate) detach_is_pending: bool,
}

impl MissedWritesMarker {
    pub(super) fn new(is_set: bool) -> Self {
        MissedWritesMarker {
            is_set,
            saved_is_set: is_set,
            next_save_at: Duration::ZERO,
            changed_at: Duration::ZERO,
            detach_is_pending: false,
        }
    }

    pub(crate) fn save_ended(&mut self, now: Duration, is_set: bool, result: &JobResult) {
        self.next_save_at = now + RETRY_DELAY;
        if result.is_ok() {
            (self.saved_is_set, self.next_save_at) = (is_set, now);
        }
    }
}

impl Service {
    /// Sets or clears the missed-writes marker, and saves it. Returns whether the marker is saved,
    /// or [`MARKER_SAVE_TIMEOUT`] has passed since it changed.
    pub(crate) fn set_missed_writes_marker(&mut self, cx: &mut Context<'_>, is_set: bool) -> bool {
        let marker = &mut self.missed_writes_marker;
        if std::mem::replace(&mut marker.is_set, is_set) != is_set {
            marker.changed_at = cx.now;
        }
        if marker.saved_is_set == is_set && marker.next_save_at != Duration::MAX {
            return true;
        }
        let save_is_overdue = cx.now >= marker.changed_at + MARKER_SAVE_TIMEOUT;
        if cx.now >= marker.next_save_at {
            marker.next_save_at = Duration::MAX;
            self.submit(cx, StoreJob::Save(StateFile::DiskFailed(is_set)));
        }
        save_is_overdue
    }
}
