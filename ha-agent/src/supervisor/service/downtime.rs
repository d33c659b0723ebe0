//! Measures the downtime that this node observes.

use std::time::Duration;

use ha_failover::agent::{FailoverTimes, ResourceStatus};

/// DRBD notices a node's failure within this time after its heartbeats have stopped. A later loss
/// of the active node is a separate failure, whose downtime does not begin at that alarm.
const HEARTBEAT_ALARM_VALIDITY: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(crate) struct DowntimeTimer {
    /// Since when no node has been active.
    since: Option<Duration>,
    silent_since: Option<Duration>,
    start_began: Duration,
}

impl DowntimeTimer {
    pub(crate) fn observe(&mut self, now: Duration, any_active: bool) {
        let silent_since = self
            .silent_since
            .filter(|at| now < *at + HEARTBEAT_ALARM_VALIDITY);
        self.since = (!any_active).then(|| self.since.or(silent_since).unwrap_or(now));
    }

    /// Notes that the active node has sent no heartbeat since `at`. If that node has failed, the
    /// downtime began at `at`.
    pub(crate) fn note_missed_heartbeat(&mut self, at: Duration) {
        self.silent_since = Some(at);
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
