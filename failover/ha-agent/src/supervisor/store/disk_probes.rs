//! Judges a disk by its recent probes.
//!
//! Errors count also if good probes come between them. Hangs do not, because a detached disk that
//! completes its requests after all makes the kernel panic.

use std::collections::VecDeque;
use std::time::Duration;

use crate::host::StorageFault;

/// A disk has failed after this many bad probes in a row, or after [`ERRORS`] among its last [`PROBES`].
const FAILURES_IN_A_ROW: u32 = 2;
const ERRORS: usize = 3;
const PROBES: usize = 8;

#[derive(Default)]
pub(super) struct DiskProbes {
    failures_in_a_row: u32,
    first_failure_at: Duration,
    last_failure_at: Duration,
    /// For each of the last probes, its time if it ended with an error. The newest comes first.
    errors: VecDeque<Option<Duration>>,
}

impl DiskProbes {
    pub(super) fn note(&mut self, now: Duration, fault: Option<StorageFault>) {
        let is_error = fault == Some(StorageFault::DiskFailed);
        self.errors.push_front(is_error.then_some(now));
        self.errors.truncate(PROBES);
        if !is_error && fault != Some(StorageFault::DiskHung) {
            self.failures_in_a_row = 0;
            return;
        }
        if self.failures_in_a_row == 0 {
            self.first_failure_at = now;
        }
        self.failures_in_a_row += 1;
        self.last_failure_at = now;
    }

    pub(super) fn last_probe_failed(&self) -> bool {
        self.failures_in_a_row > 0
    }

    /// Whether the disk has failed, and the probes that show it span at least `time`.
    pub(super) fn has_failed_for(&self, time: Duration) -> bool {
        let spans_time = |since: &Duration| self.last_failure_at - *since >= time;
        let mut earlier_errors = self.errors.iter().flatten().skip(ERRORS - 1);
        (self.failures_in_a_row >= FAILURES_IN_A_ROW && spans_time(&self.first_failure_at))
            || (self.errors.front().is_some_and(Option::is_some) && earlier_errors.any(spans_time))
    }

    /// Makes the disk count as failed again only after another bad probe.
    pub(super) fn await_next_failure(&mut self) {
        self.failures_in_a_row = FAILURES_IN_A_ROW - 1;
        self.errors.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of the probe after which the disk has failed, if each `period`th one finds `fault`.
    fn fails_at(fault: StorageFault, period: u64) -> Option<u64> {
        let mut probes = DiskProbes::default();
        (0..100).find(|number| {
            probes.note(
                Duration::from_secs(*number),
                (number % period == 0).then_some(fault),
            );
            probes.has_failed_for(Duration::ZERO)
        })
    }

    #[test]
    fn frequent_errors_fail_a_disk_but_passing_hangs_do_not() {
        let results = |fault| [1, 2, 3, 4].map(|period| fails_at(fault, period));
        assert_eq!(
            results(StorageFault::DiskFailed),
            [Some(1), Some(4), Some(6), None]
        );
        assert_eq!(results(StorageFault::DiskHung), [Some(1), None, None, None]);
    }
}
