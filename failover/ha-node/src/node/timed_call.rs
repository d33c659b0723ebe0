//! Calls that may hang in the kernel: each runs on a thread of its own, and is given up at its
//! deadline.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use drbd_nl::Drbd;

use super::Node;
use crate::threads;
use ha_core::done::{Failure, FailureKind};
use ha_core::human;

/// Additional time for a step after its deadline, so that its own error is reported first.
pub(super) const GRACE: Duration = Duration::from_millis(500);

/// The most that a step may be late because it has waited or read.
pub const LATE: Duration = OPERATION_DUMP_TIMEOUT;

/// The timeout for a DRBD state dump during an operation. Concurrent operations on other stores
/// restart the dump, and a failure would leave a service down.
pub(super) const OPERATION_DUMP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a call is waited for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    deadline: Duration,
    /// The most that its waits add.
    late: Duration,
}

impl Limit {
    pub(super) fn of_step(deadline: Duration) -> Self {
        Limit {
            deadline,
            late: LATE,
        }
    }

    /// For a call that only reads, and whose deadline allows for that.
    pub(super) fn of_look(deadline: Duration) -> Self {
        Limit {
            deadline,
            late: Duration::ZERO,
        }
    }

    fn left(self, begun: Instant, waits: &Waits, now: Instant) -> Duration {
        let more = GRACE + waits.until(now).min(self.late);
        self.deadline
            .saturating_add(more)
            .saturating_sub(now - begun)
    }
}

/// The time that a call has spent in [`Node::waiting`].
#[derive(Debug, Default)]
pub(super) struct Waits {
    ended: Duration,
    since: Option<Instant>,
}

impl Waits {
    fn until(&self, now: Instant) -> Duration {
        self.ended + self.since.map_or(Duration::ZERO, |since| now - since)
    }
}

impl Node {
    /// Runs something that changes nothing: a reading of DRBD's state, a pause, or a wait for a
    /// peer or a container. On a busy node it ends late, which is no sign that the step hangs. So
    /// the step gets that time again, up to [`LATE`] in all.
    pub(super) fn waiting<T>(&self, wait: impl FnOnce() -> T) -> T {
        let waits = || self.waits.lock().unwrap_or_else(PoisonError::into_inner);
        if waits().since.is_some() {
            return wait();
        }
        waits().since = Some(Instant::now());
        let result = wait();
        let mut waits = waits();
        waits.ended = waits.until(Instant::now());
        waits.since = None;
        result
    }

    /// Runs a call that may hang in the kernel on a thread of its own, and stops waiting at the
    /// deadline.
    pub(super) fn run_timed<T: Send + 'static>(
        &self,
        what: &str,
        limit: Limit,
        work: impl FnOnce(&mut Node) -> T + Send + 'static,
    ) -> std::result::Result<T, Failure> {
        let apart = self.spawn_timed(what, limit, work)?;
        loop {
            if let Some(ended) = apart.ended(apart.left()) {
                return ended.map(|(result, drbd)| {
                    self.drbd.replace(drbd);
                    result
                });
            }
        }
    }

    /// Starts such a call, for callers that wait for several.
    pub(super) fn spawn_timed<T: Send + 'static>(
        &self,
        what: &str,
        limit: Limit,
        work: impl FnOnce(&mut Node) -> T + Send + 'static,
    ) -> std::result::Result<TimedCall<T>, Failure> {
        let begun = Instant::now();
        let mut node = self.detached();
        let abandoned = Arc::clone(&node.records.abandoned);
        let waits = Arc::clone(&node.waits);
        let caller = thread::current();
        let (sender, ended) = mpsc::channel();
        threads::spawn("ha-step", move || {
            let result = work(&mut node);
            let drbd = node.drbd.take();
            // Including its reference to the resource's lock: the receiver of the answer may release that lock and
            // take it again.
            drop(node);
            // The receiver may have given up.
            let _ = sender.send((result, drbd));
            caller.unpark();
        })
        .map_err(|e| {
            Failure::new(
                FailureKind::Failed,
                format!("{what}: cannot start a thread: {e}"),
            )
        })?;
        Ok(TimedCall {
            what: what.to_owned(),
            begun,
            limit,
            waits,
            abandoned,
            ended,
        })
    }
}

/// A call on a thread of its own.
#[derive(Debug)]
pub(super) struct TimedCall<T> {
    what: String,
    begun: Instant,
    limit: Limit,
    waits: Arc<Mutex<Waits>>,
    /// Tells the thread that no caller waits any more.
    abandoned: Arc<AtomicBool>,
    ended: mpsc::Receiver<(T, Option<Drbd>)>,
}

impl<T> TimedCall<T> {
    /// How long it is still waited for.
    fn left(&self) -> Duration {
        let waits = self.waits.lock().unwrap_or_else(PoisonError::into_inner);
        self.limit.left(self.begun, &waits, Instant::now())
    }

    /// Its result, if it ends within this time and before its own deadline.
    pub(super) fn ended(
        &self,
        within: Duration,
    ) -> Option<std::result::Result<(T, Option<Drbd>), Failure>> {
        let what = &self.what;
        // Without a look at the clock, because each of many steps is asked whenever one ends.
        let ended = match self.ended.try_recv() {
            Err(mpsc::TryRecvError::Empty) if within.is_zero() => {
                Err(mpsc::RecvTimeoutError::Timeout)
            }
            Err(_) => self.ended.recv_timeout(within),
            Ok(ended) => Ok(ended),
        };
        match ended {
            Ok(ended) => Some(Ok(ended)),
            Err(mpsc::RecvTimeoutError::Disconnected) => Some(Err(Failure::new(
                FailureKind::Unknown,
                format!("{what}: the thread exited without a result"),
            ))),
            Err(mpsc::RecvTimeoutError::Timeout) if !self.left().is_zero() => None,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                self.abandoned.store(true, Ordering::SeqCst);
                Some(Err(Failure::new(
                    FailureKind::Unknown,
                    format!(
                        "{what}: timed out after {}; it hangs in the kernel and may still \
                         take effect",
                        human::duration(self.limit.deadline)
                    ),
                )
                .remedy(
                    "check the kernel log for hung I/O, then run the same command again; \
                 it checks the state first",
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_deadline_counts_only_time_spent_waiting_and_has_an_upper_bound() {
        let seconds = Duration::from_secs;
        let begun = Instant::now();
        let step = Limit::of_step(seconds(10));
        let left = |limit: Limit, waits: &Waits, at| limit.left(begun, waits, begun + seconds(at));

        assert_eq!(left(step, &Waits::default(), 10), GRACE);
        assert_eq!(left(step, &Waits::default(), 11), Duration::ZERO);

        // A slow reading, then a request that hangs: that has had the whole deadline.
        let read = Waits {
            ended: seconds(12),
            since: None,
        };
        assert_eq!(left(step, &read, 12), seconds(10) + GRACE);
        assert_eq!(left(step, &read, 23), Duration::ZERO);
        assert_eq!(left(Limit::of_look(seconds(10)), &read, 12), Duration::ZERO);

        let waits = Waits {
            ended: seconds(1),
            since: Some(begun + seconds(2)),
        };
        assert_eq!(left(step, &waits, 40), seconds(9) + GRACE);
        assert_eq!(left(step, &waits, 71), Duration::ZERO);
    }
}
