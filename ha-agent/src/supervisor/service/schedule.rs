//! When a store needs its next step, and which reading of DRBD it may use.

use std::time::Duration;

/// How long a store waits for a reading before it renews its lease without one.
const PATIENCE: Duration = Duration::from_millis(500);

/// How the readings relate to the last event that made earlier ones unusable.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Freshness {
    #[default]
    Stale,
    Requested,
    Fresh,
}

#[derive(Default)]
pub(crate) struct Schedule {
    freshness: Freshness,
    /// Something has changed since the last reading began.
    changed: bool,
    /// A reading that covers such a change is under way.
    rereading: bool,
    due_at: Duration,
    /// Since when a reading is awaited, and the time of the next step without it.
    waiting: Option<(Duration, Duration)>,
    inspecting: bool,
    /// The local state was requested with the last reading.
    pub(crate) inspected: bool,
}

impl Schedule {
    pub(crate) fn wake(&mut self) {
        self.due_at = Duration::ZERO;
    }

    pub(crate) fn wake_at(&mut self, now: Duration, at: Duration) {
        if at > now {
            self.due_at = self.due_at.min(at);
        }
    }

    /// Asks for a new reading. One that is under way can still be used.
    pub(crate) fn reread(&mut self) {
        self.changed = true;
    }

    /// Rules out every reading that has already begun. Rule 4 depends on this.
    pub(crate) fn invalidate(&mut self) {
        (self.freshness, self.changed) = (Freshness::Stale, true);
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.changed || self.rereading
    }

    pub(crate) fn reading_began(&mut self, inspecting: bool) {
        self.rereading |= std::mem::take(&mut self.changed);
        self.inspecting = inspecting;
        if self.freshness == Freshness::Stale {
            self.freshness = Freshness::Requested;
        }
    }

    pub(crate) fn reading_arrived(&mut self) {
        self.inspected = self.inspecting;
        if std::mem::take(&mut self.rereading) {
            self.wake();
        }
        if self.freshness == Freshness::Requested {
            self.freshness = Freshness::Fresh;
        }
    }

    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.has_changed() || now >= self.due_at
    }

    pub(crate) fn accepts_reading(&self, is_new: bool, is_recent: bool) -> bool {
        self.freshness == Freshness::Fresh && (is_new || (is_recent && !self.has_changed()))
    }

    /// Returns how long a reading has been awaited, if it is time for a step without one.
    pub(crate) fn give_up_waiting(&mut self, now: Duration) -> Option<Duration> {
        let (since, step_at) = self.waiting.get_or_insert((now, now + PATIENCE));
        (now >= *step_at).then(|| {
            *step_at = now + PATIENCE;
            now.saturating_sub(*since)
        })
    }

    pub(crate) fn begin_step(&mut self, next: Duration) {
        (self.due_at, self.waiting) = (next, None);
    }

    pub(crate) fn next_step(&self, now: Duration) -> Duration {
        match self.waiting {
            Some((_, step_at)) => step_at,
            None if self.is_due(now) => now + PATIENCE,
            None => self.due_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_that_began_before_an_answer_is_not_used() {
        let mut schedule = Schedule::default();
        schedule.reading_began(false);
        schedule.invalidate();
        schedule.reading_arrived();
        assert!(!schedule.accepts_reading(true, true));

        // Events alone cannot starve the store.
        schedule.reading_began(false);
        schedule.reread();
        schedule.reading_arrived();
        assert!(schedule.accepts_reading(true, true));
        assert!(!schedule.accepts_reading(false, true));
    }
}
