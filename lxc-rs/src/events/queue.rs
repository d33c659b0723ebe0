//! The queue between the tracker's thread and the caller.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::eventfd::{EfdFlags, EventFd};

use super::event::StateEvent;
use crate::error::Error;
use crate::state::State;

/// How many items are kept until they are read.
const CAPACITY: usize = 4096;

#[derive(Debug)]
pub(super) enum Item {
    Event(StateEvent),
    /// The states of all containers, after events may have been lost.
    States(BTreeMap<String, State>),
    Failed(Error),
}

pub(super) struct Queue {
    items: Mutex<VecDeque<Item>>,
    /// Readable while there are items.
    filled: EventFd,
}

impl Queue {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            items: Mutex::default(),
            filled: eventfd()?,
        })
    }

    /// Appends an item. If the queue is full, its content is replaced by `states`, which must
    /// include the effect of the item.
    pub(super) fn push(&self, item: Item, states: impl FnOnce() -> BTreeMap<String, State>) {
        let mut items = self.lock();
        if items.len() < CAPACITY {
            items.push_back(item);
        } else {
            *items = [Item::States(states())].into();
        }
        // Fails only if the counter is full, and then it is readable.
        let _ = self.filled.write(1);
    }

    pub(super) fn pop(&self) -> Option<Item> {
        let mut items = self.lock();
        let item = items.pop_front();
        if items.is_empty() {
            // Fails only if the counter is zero already.
            let _ = self.filled.read();
        }
        item
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Item>> {
        self.items.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.filled.as_fd()
    }
}

pub(super) fn eventfd() -> io::Result<EventFd> {
    let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
    Ok(EventFd::from_flags(flags)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_queue_overflow_replaces_the_events_with_the_current_states() {
        let queue = Queue::new().unwrap();
        let (container, state) = ("m1".to_owned(), State::Running);
        let states = BTreeMap::from([(container.clone(), state)]);
        let event = StateEvent::Changed { container, state };
        for _ in 0..=CAPACITY {
            queue.push(Item::Event(event.clone()), || states.clone());
        }
        assert!(matches!(queue.pop(), Some(Item::States(now)) if now == states));
        assert!(queue.filled.read().is_err());
        assert!(queue.pop().is_none());
    }
}
