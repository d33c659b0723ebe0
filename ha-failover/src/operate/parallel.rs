//! Runs operations on several resources in parallel, and combines their reports.

use std::sync::{Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use super::reporter::lock;
use crate::base::error::Result;
use crate::base::exit;
use crate::base::exit_status::ExitStatus;
use crate::event::{EndOutcome, EndRecord, EventBody, EventRecord, Report};
use crate::exec::Outcome;

/// The result of an operation on several resources.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "some of the operations may have been refused, undone, or left unfinished"]
#[non_exhaustive]
pub struct GroupReport {
    /// The result of each resource.
    pub reports: Vec<Report>,
}

impl GroupReport {
    pub(super) fn new(reports: Vec<Report>) -> Self {
        GroupReport { reports }
    }

    /// The most important exit status of all resources.
    #[must_use]
    pub fn exit(&self) -> u8 {
        let order = [
            exit::UNKNOWN,
            exit::ERROR,
            exit::UNDONE,
            exit::REFUSED,
            exit::INCOMPLETE,
        ];
        let ended = |status: &u8| self.reports.iter().any(|r| r.outcome.exit() == *status);
        order.into_iter().find(ended).unwrap_or(exit::DONE)
    }

    /// [`GroupReport::exit`] as an enum.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        self.exit().into()
    }

    /// The name of [`GroupReport::kind`].
    #[must_use]
    pub fn word(&self) -> &'static str {
        self.kind().as_str()
    }

    /// The outcome that determines [`GroupReport::exit`].
    #[must_use]
    pub fn kind(&self) -> EndOutcome {
        let exit = self.exit();
        let mut outcomes = self.reports.iter().map(|r| &r.outcome);
        let worst = outcomes.find(|o| o.exit() == exit);
        worst.map_or(EndOutcome::Done, Outcome::kind)
    }

    /// Turns any outcome other than success into an error.
    ///
    /// # Errors
    ///
    /// That of [`Report::done`] for the first resource that did not succeed.
    pub fn done(self) -> Result<()> {
        self.reports.into_iter().try_for_each(Report::done)
    }
}

impl From<&GroupReport> for EventRecord {
    fn from(report: &GroupReport) -> Self {
        Self::new(EventBody::End(EndRecord::new(report.kind(), report.exit())))
    }
}

/// Works on several resources in parallel, each with its name. A panic ends the work on its resource like a crash.
pub(super) fn in_parallel<W: FnOnce() -> Report + Send>(
    all: impl Iterator<Item = (String, W)>,
) -> Vec<Report> {
    thread::scope(|scope| {
        let all: Vec<_> = all.map(|(name, work)| (name, scope.spawn(work))).collect();
        let joined = all.into_iter().map(|(name, work)| {
            let crashed = |_| Report::new(&name, Outcome::Crashed, Duration::ZERO);
            work.join().unwrap_or_else(crashed)
        });
        joined.collect()
    })
}

/// Limits the number of threads that work at once.
pub(super) struct Semaphore {
    free: Mutex<usize>,
    freed: Condvar,
}

/// Released on drop.
pub(super) struct Permit<'a>(&'a Semaphore);

impl Semaphore {
    pub(super) fn new(free: usize) -> Self {
        Semaphore {
            free: Mutex::new(free),
            freed: Condvar::new(),
        }
    }

    pub(super) fn acquire(&self) -> Permit<'_> {
        let free = self.freed.wait_while(lock(&self.free), |free| *free == 0);
        *free.unwrap_or_else(PoisonError::into_inner) -= 1;
        Permit(self)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *lock(&self.0.free) += 1;
        self.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn the_semaphore_limits_concurrency_and_survives_a_panic() {
        let (semaphore, together) = (&Semaphore::new(3), &Barrier::new(3));
        let (working, most) = (&AtomicUsize::new(0), &AtomicUsize::new(0));
        let reports = in_parallel((0..12).map(|n| {
            let work = move || {
                let _permit = semaphore.acquire();
                most.fetch_max(working.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                together.wait();
                working.fetch_sub(1, Ordering::SeqCst);
                assert!(n % 2 == 0, "on purpose");
                Report::new("r", Outcome::Done, Duration::ZERO)
            };
            (n.to_string(), work)
        }));
        let done = reports.iter().filter(|r| r.outcome == Outcome::Done);
        assert_eq!((done.count(), most.load(Ordering::SeqCst)), (6, 3));
    }
}
