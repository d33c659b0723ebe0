//! Limits how many stores start at a time, because too many starts would take the CPU from the
//! lease renewals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::host::Name;

const MAX_PARALLEL_STARTS: usize = 16;

/// A start that makes no progress for this long is probably waiting for something, and loses its
/// slot to the next store.
const START_SLOT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct StartSlots {
    /// The stores that hold a slot, each with the time at which its slot expires.
    slot_holders: BTreeMap<Name, Duration>,
    waiting_stores: BTreeSet<Name>,
}

impl StartSlots {
    /// Takes a slot and returns `true` if `store` may start now. Otherwise the store is queued, and
    /// is woken when a slot is free.
    pub(crate) fn take_or_queue(&mut self, now: Duration, store: &Name) -> bool {
        self.release(store);
        let has_slot = self.count_free_slots(now) > 0;
        if has_slot {
            self.slot_holders
                .insert(store.clone(), now + START_SLOT_TIMEOUT);
        } else {
            self.waiting_stores.insert(store.clone());
        }
        has_slot
    }

    /// Postpones the expiry of the start slot of `store`, because its operation has made progress.
    pub(crate) fn extend_deadline(&mut self, now: Duration, store: &str) {
        if let Some(expires_at) = self.slot_holders.get_mut(store) {
            *expires_at = now + START_SLOT_TIMEOUT;
        }
    }

    pub(crate) fn release(&mut self, store: &str) {
        self.slot_holders.remove(store);
        self.waiting_stores.remove(store);
    }

    /// Removes as many stores from the queue as there are free slots, and returns them so that the
    /// caller can wake them.
    pub(crate) fn dequeue_for_free_slots(&mut self, now: Duration) -> Vec<Name> {
        (0..self.count_free_slots(now))
            .map_while(|_| self.waiting_stores.pop_first())
            .collect()
    }

    fn count_free_slots(&mut self, now: Duration) -> usize {
        self.slot_holders.retain(|_, expires_at| now < *expires_at);
        MAX_PARALLEL_STARTS - self.slot_holders.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns slots that r0 to r15 hold, with r16 and r17 in the queue.
    fn full_slots() -> StartSlots {
        let mut slots = StartSlots::default();
        for n in 0..MAX_PARALLEL_STARTS + 2 {
            let store = format!("r{n}").into();
            assert_eq!(
                slots.take_or_queue(Duration::ZERO, &store),
                n < MAX_PARALLEL_STARTS
            );
        }
        slots
    }

    #[test]
    fn released_start_slot_admits_exactly_one_waiting_store() {
        let (mut slots, now) = (full_slots(), Duration::from_secs(1));
        assert!(slots.dequeue_for_free_slots(now).is_empty());
        assert!(
            slots.take_or_queue(now, &"r0".into()),
            "it has its slot already"
        );
        slots.release("r0");
        assert_eq!(slots.dequeue_for_free_slots(now), ["r16".into()]);
        assert!(slots.take_or_queue(now, &"r16".into()));
        assert!(!slots.take_or_queue(now, &"r17".into()));
    }

    #[test]
    fn a_slow_start_keeps_its_slot_and_a_stalled_one_does_not() {
        let mut slots = full_slots();
        for n in 1..MAX_PARALLEL_STARTS {
            slots.extend_deadline(START_SLOT_TIMEOUT / 2, &format!("r{n}"));
        }
        assert_eq!(
            slots.dequeue_for_free_slots(START_SLOT_TIMEOUT),
            ["r16".into()]
        );
    }
}
