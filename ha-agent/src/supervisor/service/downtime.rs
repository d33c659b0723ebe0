//! Measures the downtime that this node observes.

use std::time::Duration;

use ha_failover::agent::{FailoverTimes, ResourceStatus};

#[derive(Default)]
pub(crate) struct DowntimeTimer {
    /// Since when no node has been active.
    since: Option<Duration>,
    start_began: Duration,
}

impl DowntimeTimer {
    pub(crate) fn observe(&mut self, now: Duration, any_active: bool) {
        self.since = (!any_active).then(|| self.since.unwrap_or(now));
    }

    pub(crate) fn begin_start(&mut self, now: Duration) {
        self.start_began = now;
    }

    /// Logs and publishes the times of a start that has succeeded.
    pub(crate) fn finish_start(&self, now: Duration, status: &mut ResourceStatus) {
        let Some(since) = self.since else {
            return;
        };
        let elapsed = [since, self.start_began].map(|at| now.saturating_sub(at));
        let [downtime, start] = elapsed.map(|time| time.as_secs_f32());
        tracing::info!(resource = %status.resource, "downtime {downtime:.1} s, including {start:.1} s to start");
        let mut times = FailoverTimes::default();
        [times.downtime_ms, times.start_ms] =
            elapsed.map(|time| time.as_millis().try_into().unwrap_or(u64::MAX));
        status.last_failover = Some(times);
    }
}
