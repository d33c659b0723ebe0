//! The datagrams that a simulated kernel has sent to a socket.

use crate::socket::Deadline;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// A datagram, or a notice that some are missing.
#[derive(Clone, Debug)]
pub(super) enum Item {
    Datagram(Vec<u8>),
    Overrun,
}

/// The state shared by the kernel's end and the user's end of a socket.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) queue: Mutex<Queue>,
    arrived: Condvar,
    bell: UnixStream,
    pub(super) ear: UnixStream,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) items: VecDeque<Item>,
    joined: bool,
}

impl Shared {
    pub(super) fn new() -> io::Result<Self> {
        let (bell, ear) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        ear.set_nonblocking(true)?;
        Ok(Self {
            queue: Mutex::default(),
            arrived: Condvar::new(),
            bell,
            ear,
        })
    }

    pub(super) fn push(&self, item: Item) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.items.push_back(item);
        // If the pipe is full, the reader wakes up anyway.
        let _ = (&self.bell).write(&[1]);
        self.arrived.notify_all();
    }

    pub(super) fn joined(&self) -> bool {
        let queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.joined
    }

    pub(super) fn set_joined(&self, joined: bool) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.joined = joined;
    }

    pub(super) fn pop(&self, deadline: Deadline) -> Option<Item> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if let Some(item) = queue.items.pop_front() {
                if queue.items.is_empty() {
                    let mut rings = [0; 512];
                    while matches!((&self.ear).read(&mut rings), Ok(1..)) {}
                }
                return Some(item);
            }
            if deadline.passed() {
                return None;
            }
            let wait = deadline.left().min(Duration::from_secs(60));
            queue = self
                .arrived
                .wait_timeout(queue, wait)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }
}
