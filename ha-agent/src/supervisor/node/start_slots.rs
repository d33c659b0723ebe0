//! Limits how many stores start at a time. More would take the CPU from the lease renewals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::host::Name;

const SLOTS: usize = 16;

/// A start without progress for so long is probably waiting, and lets the next one begin.
const STALL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct StartSlots {
    /// Each with its expiry.
    taken: BTreeMap<Name, Duration>,
    waiting: BTreeSet<Name>,
}

impl StartSlots {
    /// Whether `store` may start now. If not, it is among the next to be woken.
    pub(crate) fn take(&mut self, now: Duration, store: &Name) -> bool {
        self.release(store);
        let free = self.free(now) > 0;
        if free {
            self.taken.insert(store.clone(), now + STALL);
        } else {
            self.waiting.insert(store.clone());
        }
        free
    }

    /// Notes that the operation of `store` has made progress.
    pub(crate) fn extend(&mut self, now: Duration, store: &str) {
        if let Some(until) = self.taken.get_mut(store) {
            *until = now + STALL;
        }
    }

    pub(crate) fn release(&mut self, store: &str) {
        self.taken.remove(store);
        self.waiting.remove(store);
    }

    /// Removes as many stores from the queue as there are free slots.
    pub(crate) fn next_in_line(&mut self, now: Duration) -> Vec<Name> {
        (0..self.free(now))
            .map_while(|_| self.waiting.pop_first())
            .collect()
    }

    fn free(&mut self, now: Duration) -> usize {
        self.taken.retain(|_, until| now < *until);
        SLOTS - self.taken.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores r0 to r15 have the slots; r16 and r17 wait.
    fn full() -> StartSlots {
        let mut slots = StartSlots::default();
        for n in 0..SLOTS + 2 {
            let store = format!("r{n}").into();
            assert_eq!(slots.take(Duration::ZERO, &store), n < SLOTS);
        }
        slots
    }

    #[test]
    fn each_finished_start_admits_one_store() {
        let (mut slots, now) = (full(), Duration::from_secs(1));
        assert!(slots.next_in_line(now).is_empty());
        assert!(slots.take(now, &"r0".into()), "it has its slot already");
        slots.release("r0");
        assert_eq!(slots.next_in_line(now), ["r16".into()]);
        assert!(slots.take(now, &"r16".into()));
        assert!(!slots.take(now, &"r17".into()));
    }

    #[test]
    fn a_slow_start_keeps_its_slot_and_a_stalled_one_does_not() {
        let mut slots = full();
        for n in 1..SLOTS {
            slots.extend(STALL / 2, &format!("r{n}"));
        }
        assert_eq!(slots.next_in_line(STALL), ["r16".into()]);
    }
}
