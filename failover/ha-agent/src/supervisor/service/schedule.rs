//! When a store needs its next step, and which reading of DRBD it may use.
//!
//! After [`StoreStepSchedule::invalidate_readings`], a store accepts only a reading that began
//! later. Rule 4 of `ha-arbiter` depends on this order: the owner reads the record, then sees the
//! peer UpToDate, and then records the peer as current. An older reading could show a peer as
//! UpToDate that has missed writes since, and a failover to that peer would lose them.

use std::time::Duration;

/// How long a store waits for a reading of DRBD before it takes a step, and renews its lease,
/// without a reading.
const MAX_READING_WAIT: Duration = Duration::from_millis(500);

/// Whether a reading of DRBD has begun, or arrived, since
/// [`StoreStepSchedule::invalidate_readings`] last ruled out the earlier readings.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ReadingFreshness {
    #[default]
    /// Every reading of DRBD so far began before the last
    /// [`StoreStepSchedule::invalidate_readings`].
    Stale,
    /// A reading of DRBD began after the last [`StoreStepSchedule::invalidate_readings`], and has
    /// not arrived yet.
    Requested,
    /// The newest reading of DRBD began after the last [`StoreStepSchedule::invalidate_readings`],
    /// so the store may use it.
    Fresh,
}

#[derive(Default)]
pub(crate) struct StoreStepSchedule {
    reading_freshness: ReadingFreshness,
    /// The store needs a new reading, because its state may have changed since the last one began.
    needs_new_reading: bool,
    /// A reading that was started because of `needs_new_reading` is under way.
    new_reading_under_way: bool,
    step_due_at: Duration,
    /// Since when the store has waited for a reading of DRBD, and the time of its next step without
    /// a reading.
    reading_wait: Option<(Duration, Duration)>,
    /// The reading that is under way includes the store's local state.
    reading_includes_local_state: bool,
    /// The store's local state (ledger, mount and lock) was requested with the last reading.
    pub(crate) has_local_state: bool,
}

impl StoreStepSchedule {
    pub(crate) fn wake(&mut self) {
        self.step_due_at = Duration::ZERO;
    }

    pub(crate) fn wake_at(&mut self, now: Duration, at: Duration) {
        if at > now {
            self.step_due_at = self.step_due_at.min(at);
        }
    }

    /// Asks for a new reading of DRBD. A reading that is already under way can still be used.
    pub(crate) fn request_reading(&mut self) {
        self.needs_new_reading = true;
    }

    /// Rules out every reading of DRBD that has already begun, and asks for a new reading. An older
    /// reading could show a peer as UpToDate that has missed writes since, and the peer would
    /// wrongly be recorded as current (rule 4 of `ha-arbiter`).
    pub(crate) fn invalidate_readings(&mut self) {
        (self.reading_freshness, self.needs_new_reading) = (ReadingFreshness::Stale, true);
    }

    pub(crate) fn awaits_new_reading(&self) -> bool {
        self.needs_new_reading || self.new_reading_under_way
    }

    pub(crate) fn note_drbd_reading_began(&mut self, reading_includes_local_state: bool) {
        self.new_reading_under_way |= std::mem::take(&mut self.needs_new_reading);
        self.reading_includes_local_state = reading_includes_local_state;
        if self.reading_freshness == ReadingFreshness::Stale {
            self.reading_freshness = ReadingFreshness::Requested;
        }
    }

    pub(crate) fn note_drbd_reading_arrived(&mut self) {
        self.has_local_state = self.reading_includes_local_state;
        if std::mem::take(&mut self.new_reading_under_way) {
            self.wake();
        }
        if self.reading_freshness == ReadingFreshness::Requested {
            self.reading_freshness = ReadingFreshness::Fresh;
        }
    }

    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.awaits_new_reading() || now >= self.step_due_at
    }

    pub(crate) fn accepts_reading(&self, reading_is_new: bool, reading_is_recent: bool) -> bool {
        self.reading_freshness == ReadingFreshness::Fresh
            && (reading_is_new || (reading_is_recent && !self.awaits_new_reading()))
    }

    /// If a step without a reading of DRBD is due, returns how long the store has waited for a
    /// reading.
    pub(crate) fn waited_time_if_step_is_overdue(&mut self, now: Duration) -> Option<Duration> {
        let (since, step_at) = self
            .reading_wait
            .get_or_insert((now, now + MAX_READING_WAIT));
        (now >= *step_at).then(|| {
            *step_at = now + MAX_READING_WAIT;
            now.saturating_sub(*since)
        })
    }

    pub(crate) fn begin_step(&mut self, next_step_at: Duration) {
        (self.step_due_at, self.reading_wait) = (next_step_at, None);
    }

    pub(crate) fn next_step(&self, now: Duration) -> Duration {
        match self.reading_wait {
            Some((_, step_at)) => step_at,
            None if self.is_due(now) => now + MAX_READING_WAIT,
            None => self.step_due_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_reading_is_rejected_after_an_invalidation_but_not_after_a_mere_drbd_event() {
        let mut schedule = StoreStepSchedule::default();
        schedule.note_drbd_reading_began(false);
        schedule.invalidate_readings();
        schedule.note_drbd_reading_arrived();
        assert!(!schedule.accepts_reading(true, true));

        // A DRBD event during a reading does not rule that reading out, or a stream of events would
        // starve the store.
        schedule.note_drbd_reading_began(false);
        schedule.request_reading();
        schedule.note_drbd_reading_arrived();
        assert!(schedule.accepts_reading(true, true));
        assert!(!schedule.accepts_reading(false, true));
    }
}
