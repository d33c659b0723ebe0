//! Runs operations on several resources in parallel, and combines their reports.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use super::reporter::lock;
use ha_core::error::Result;
use ha_core::event::{EndOutcome, EndRecord, EventBody, EventRecord, Report};
use ha_core::exec::Outcome;
use ha_core::exit;
use ha_core::exit_status::ExitStatus;
use ha_node::threads;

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
    in_turn(usize::MAX, None, all)
}

/// How many stores move at a time. More would only compete for the CPUs.
pub(super) fn width() -> usize {
    16 * thread::available_parallelism().map_or(1, usize::from)
}

/// When all queued work starts regardless of the width.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    /// Nothing has finished for this long.
    pub(super) stall: Duration,
    pub(super) total: Duration,
}

/// Like [`in_parallel`], but works on `width` resources at a time, in their order.
pub(super) fn in_turn<W: FnOnce() -> Report + Send>(
    width: usize,
    patience: Option<Patience>,
    all: impl Iterator<Item = (String, W)>,
) -> Vec<Report> {
    let _threads = threads::Reuse::begin();
    let all: Vec<_> = all.enumerate().collect();
    let (count, begun) = (all.len(), Instant::now());
    let queue = Mutex::new(all.into_iter());
    let next = || lock(&queue).next();
    let (sender, finished) = mpsc::channel();
    let worker = || {
        while let Some((index, (name, work))) = next() {
            let crashed = |_| Report::new(&name, Outcome::Crashed, Duration::ZERO);
            let report = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(crashed);
            let _ = sender.send((index, report));
        }
    };
    let mut reports = Vec::new();
    thread::scope(|scope| {
        let start = |workers| (0..workers).for_each(|_| drop(scope.spawn(worker)));
        start(width.min(count));
        if let Some(Patience { stall, total }) = patience {
            while reports.len() < count
                && let Some(left) = total.checked_sub(begun.elapsed())
                && let Ok(report) = finished.recv_timeout(stall.min(left))
            {
                reports.push(report);
            }
            let queued = lock(&queue).len();
            start(queued);
        }
    });
    reports.extend(finished.try_iter());
    reports.sort_by_key(|(index, _)| *index);
    reports.into_iter().map(|(_, report)| report).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Runs 12 jobs with a width of 3, which finish only in groups. Returns the most at a time.
    fn concurrency(group: usize, patience: Option<Patience>) -> usize {
        let together = &Barrier::new(group);
        let (working, most) = (&AtomicUsize::new(0), &AtomicUsize::new(0));
        let jobs = (0..12).map(|n| {
            let work = move || {
                most.fetch_max(working.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                together.wait();
                working.fetch_sub(1, Ordering::SeqCst);
                assert!(n % 2 == 0, "on purpose");
                Report::new("r", Outcome::Done, Duration::ZERO)
            };
            (n.to_string(), work)
        });
        let reports = in_turn(3, patience, jobs);
        let done: Vec<_> = reports.iter().map(|r| r.outcome == Outcome::Done).collect();
        assert_eq!(done, [true, false].repeat(6));
        most.load(Ordering::SeqCst)
    }

    #[test]
    fn parallel_jobs_stay_within_the_concurrency_limit_even_if_some_panic() {
        assert_eq!(concurrency(3, None), 3);
    }

    #[test]
    fn stalled_jobs_do_not_block_the_queued_jobs() {
        let (short, long) = (Duration::from_millis(10), Duration::from_secs(86_400));
        for (stall, total) in [(short, long), (long, short)] {
            assert_eq!(concurrency(12, Some(Patience { stall, total })), 12);
        }
    }
}
