//! Whether the other of two copies counts this node's vote ([`Counted`]), by what DRBD shows.
//!
//! A file of the node has it for the next agent, which may only start when the other copy is lost.

use std::time::Duration;

use ha_arbiter::quorum::{Counted, Pair};
use ha_failover::facts::{Disk, Drbd, Role};

use crate::host::{EventCounts, StateFile};

pub(super) struct Vote {
    notices: Duration,
    counted: Counted,
    /// What the file says of this boot; `None` until it was written.
    saved: Option<Option<u64>>,
    /// There are two copies. With more, a number as `quorum` keeps DRBD from going on alone.
    pair: bool,
}

impl Vote {
    pub(super) fn new(counted: Counted, notices: Duration) -> Self {
        Vote {
            notices,
            counted,
            saved: None,
            pair: true,
        }
    }

    /// Returns what must be saved for the next agent.
    pub(super) fn poll(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        counts: EventCounts,
    ) -> Option<StateFile> {
        self.notices = self.notices.max(drbd.notices_within.unwrap_or_default());
        self.pair = drbd.copies().count() == 1;
        let (_, other) = drbd.copies().next().filter(|_| self.pair)?;
        let good = |disk| matches!(disk, Disk::UpToDate | Disk::Consistent);
        // One that was Inconsistent when it was lost may have been a Primary that has caught up.
        let outdated = other.volumes.values().any(|v| v.disk == Disk::Outdated);
        // The lowest bit only says whether a Primary has made it.
        let generations = drbd.volumes.values().filter_map(|v| v.current_uuid);
        let seen = Pair {
            serves: drbd.primary_with_quorum(),
            good: !counts.held_back && drbd.volumes.values().all(|v| good(v.disk)),
            connected: other.connected(),
            meetings: counts.meetings,
            behind: outdated || (other.connected() && other.counted_out()),
            served: other.role == Role::Primary,
            generation: generations.fold(0, |all, uuid| all.rotate_left(1) ^ (uuid >> 1)),
        };
        self.counted.poll(now, self.notices, &seen);
        let sure = self.counted.sure_of();
        (self.saved.replace(sure) != Some(sure)).then_some(StateFile::Vote(sure))
    }

    /// Whether the other copy may keep a quorum without this node.
    pub(super) fn in_doubt(&self) -> bool {
        self.pair && self.counted.sure_of().is_none()
    }

    /// Until when the other copy's agent may be in doubt, although that copy has all data.
    pub(super) fn in_doubt_there(&self) -> Option<Duration> {
        self.counted.sure_there(self.notices).filter(|_| self.pair)
    }
}
