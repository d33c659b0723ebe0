//! Measures the downtime that this node observes.

use std::time::Duration;

use ha_failover::agent::{FailoverTimes, ResourceStatus};

/// How long after the active node's heartbeats stop a downtime is still dated from that moment.
/// DRBD notices a node's failure within this time, so a later loss of the active node is a separate
/// failure.
const HEARTBEAT_ALARM_VALIDITY: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(crate) struct DowntimeTimer {
    /// Since when no node has been active.
    no_active_node_since: Option<Duration>,
    heartbeats_stopped_at: Option<Duration>,
    start_began_at: Duration,
}

impl DowntimeTimer {
    pub(crate) fn note_whether_active(&mut self, now: Duration, some_node_is_active: bool) {
        let heartbeats_stopped_at = self
            .heartbeats_stopped_at
            .filter(|at| now < *at + HEARTBEAT_ALARM_VALIDITY);
        self.no_active_node_since = (!some_node_is_active).then(|| {
            self.no_active_node_since
                .or(heartbeats_stopped_at)
                .unwrap_or(now)
        });
    }

    /// Notes that the active node has sent no heartbeat since `at`. If that node has failed, the
    /// downtime began at `at`.
    pub(crate) fn note_missed_heartbeat(&mut self, at: Duration) {
        self.heartbeats_stopped_at = Some(at);
    }

    pub(crate) fn begin_start(&mut self, now: Duration) {
        self.start_began_at = now;
    }

    /// Logs and publishes the times of a start that has succeeded.
    pub(crate) fn finish_start(&self, now: Duration, status: &mut ResourceStatus) {
        let Some(downtime_began_at) = self.no_active_node_since else {
            return;
        };
        let downtime_and_start_time =
            [downtime_began_at, self.start_began_at].map(|at| now.saturating_sub(at));
        let [downtime, start_time] = downtime_and_start_time.map(|time| time.as_secs_f32());
        tracing::info!(resource = %status.resource, "downtime {downtime:.1} s since a peer was last shown as active, including {start_time:.1} s to start");
        let mut failover_times = FailoverTimes::default();
        [failover_times.downtime_ms, failover_times.start_ms] =
            downtime_and_start_time.map(|time| time.as_millis().try_into().unwrap_or(u64::MAX));
        status.last_failover = Some(failover_times);
    }
}
