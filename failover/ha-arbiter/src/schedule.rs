//! Aligns periodic requests to common times, so that those of all resources can be batched.

use std::time::Duration;

/// The first multiple of `period` after `time`.
pub(crate) fn next_multiple(time: Duration, period: Duration) -> Duration {
    let to_nanos = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let since_last_multiple = to_nanos(time).checked_rem(to_nanos(period)).unwrap_or(0);
    time + period - Duration::from_nanos(since_last_multiple)
}
