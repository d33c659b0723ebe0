//! Limits how many stores start at a time during a boot.
//!
//! All at once can starve DRBD's connections, which drops them and suspends I/O.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::operate::parallel::width;
use crate::operate::reporter::lock;

/// If no start ends for this long, more are let in, so that slow stores do not keep the others down.
const STALL: Duration = Duration::from_secs(30);

pub(super) struct Slots {
    width: usize,
    stall: Duration,
    state: Mutex<State>,
    freed: Condvar,
}

struct State {
    free: usize,
    changed_at: Instant,
}

/// Frees its slot when dropped.
pub(super) struct Slot<'a>(&'a Slots);

impl Default for Slots {
    fn default() -> Self {
        Slots::new(width(), STALL)
    }
}

impl Slots {
    fn new(width: usize, stall: Duration) -> Self {
        Slots {
            width,
            stall,
            state: Mutex::new(State {
                free: width,
                changed_at: Instant::now(),
            }),
            freed: Condvar::new(),
        }
    }

    /// Calls `waiting` before each wait, of which none is longer than [`STALL`].
    pub(super) fn take(&self, waiting: impl Fn()) -> Slot<'_> {
        let mut state = lock(&self.state);
        while state.free == 0 {
            let Some(left) = self.stall.checked_sub(state.changed_at.elapsed()) else {
                state.free = self.width;
                self.freed.notify_all();
                break;
            };
            waiting();
            let woken = self.freed.wait_timeout(state, left);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        state.free -= 1;
        state.changed_at = Instant::now();
        Slot(self)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).free += 1;
        self.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Runs 12 starts that end only in groups. Returns the most at a time.
    fn concurrency(slots: &Slots, group: usize) -> usize {
        let together = Barrier::new(group);
        let (starting, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        std::thread::scope(|scope| {
            for _ in 0..12 {
                scope.spawn(|| {
                    let _slot = slots.take(|| {});
                    let count = starting.fetch_add(1, Ordering::SeqCst) + 1;
                    most.fetch_max(count, Ordering::SeqCst);
                    together.wait();
                    starting.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        most.into_inner()
    }

    #[test]
    fn concurrent_starts_are_limited_to_the_number_of_slots() {
        let slots = Slots::new(3, Duration::from_secs(86_400));
        assert_eq!(concurrency(&slots, 3), 3);
    }

    #[test]
    fn stalled_starts_free_their_slots_for_waiting_starts() {
        let slots = Slots::new(3, Duration::from_millis(10));
        assert_eq!(concurrency(&slots, 12), 12);
    }
}
