//! The mailbox and published status of a task, for both engines.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use ha_failover::agent::ResourceStatus;

use crate::events::Events;
use crate::runtime::{TICK, locked, log, now};
use crate::waker::Waker;

/// The side of a task that other threads have.
pub(super) struct TaskHandle<Message> {
    status: Mutex<ResourceStatus>,
    polled_ms: AtomicU64,
    message: Mutex<Sender<Message>>,
    waker: Waker,
}

/// The side of the task itself.
pub(super) struct Inbox<Message> {
    message: Receiver<Message>,
    wakeups: Receiver<()>,
    waker: Waker,
}

impl<Message> TaskHandle<Message> {
    pub(super) fn new(resource: &str, events: &Events) -> (Self, Inbox<Message>) {
        let (sender, message) = channel();
        let (waker, wakeups) = Waker::new();
        events.follow(resource, waker.clone());
        let mailbox = TaskHandle {
            status: Mutex::new(ResourceStatus::new(resource)),
            polled_ms: AtomicU64::new(0),
            message: Mutex::new(sender),
            waker: waker.clone(),
        };
        mailbox.mark_polled();
        (
            mailbox,
            Inbox {
                message,
                wakeups,
                waker,
            },
        )
    }

    pub(super) fn status(&self) -> ResourceStatus {
        locked(&self.status).clone()
    }

    /// Publishes the status, and logs its description when that changes.
    pub(super) fn publish(&self, status: &ResourceStatus) {
        let mut published = locked(&self.status);
        if published.text != status.text && !status.text.is_empty() {
            log(&status.resource, status.description());
        }
        published.clone_from(status);
    }

    /// How long ago the task last polled.
    pub(super) fn since_poll(&self) -> Duration {
        now().saturating_sub(Duration::from_millis(self.polled_ms.load(Ordering::SeqCst)))
    }

    pub(super) fn mark_polled(&self) {
        let ms = u64::try_from(now().as_millis()).unwrap_or(u64::MAX);
        self.polled_ms.store(ms, Ordering::SeqCst);
    }

    pub(super) fn wake(&self) {
        self.waker.wake();
    }

    pub(super) fn send(&self, message: Message) {
        self.enqueue(message);
        self.wake();
    }

    /// Queues a message that can wait for the next tick.
    pub(super) fn enqueue(&self, message: Message) {
        self.waker.invalidate(Instant::now());
        // Without a task nobody listens.
        let _ = locked(&self.message).send(message);
    }
}

impl<Message> Inbox<Message> {
    pub(super) fn next(&self) -> Option<Message> {
        self.message.try_recv().ok()
    }

    /// A reading of DRBD will do if it was begun after this: after all messages, the task's last
    /// step, and the last tick.
    pub(super) fn since(&self) -> Instant {
        let past = past_tick(now());
        let at = Instant::now();
        self.waker.invalidate(at.checked_sub(past).unwrap_or(at));
        self.waker.valid_since()
    }

    /// Waits until there is a message, the resource has changed in DRBD, or the next tick has come.
    /// That is at the same moment for all tasks, so that they share what they read.
    pub(super) fn wait(&self) {
        self.wait_until(Duration::MAX);
    }

    /// [`Inbox::wait`], which ends at `due` at the latest unless that is over.
    pub(super) fn wait_until(&self, due: Duration) {
        self.waker.invalidate(Instant::now());
        let at = now();
        let tick = TICK.saturating_sub(past_tick(at));
        let _ = self
            .wakeups
            .recv_timeout(due.checked_sub(at).unwrap_or(tick).min(tick));
    }
}

fn past_tick(at: Duration) -> Duration {
    Duration::from_micros(u64::try_from(at.as_micros() % TICK.as_micros()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 4 depends on it: DRBD is read after the record.
    #[test]
    fn no_reading_from_before_news_will_do() {
        let (mailbox, inbox) = TaskHandle::new("r0", &Events::default());
        let all: [&dyn Fn(); 4] = [
            &|| mailbox.enqueue(()),
            &|| mailbox.send(()),
            &|| mailbox.wake(),
            &|| inbox.wait(),
        ];
        for happens in all {
            let before = Instant::now();
            happens();
            assert!(inbox.since() >= before);
        }
        let before = Instant::now();
        std::thread::sleep(TICK);
        assert!(inbox.since() >= before);
    }
}
