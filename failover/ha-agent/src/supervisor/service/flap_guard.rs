//! The flap guard: pauses after a failed start, and limits the failovers to this node and the
//! power-ons of its peers.
//!
//! The counts are saved in the state directory, because the faults that they count may crash the
//! agent or the node.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use ha_core::model::recovery::Policy;

use crate::host::FlapCounts;

/// How long a failover or a power-on counts towards its limit.
const FLAP_COUNT_WINDOW: Duration = Duration::from_secs(3600);

/// The maximum number of times that fenced nodes are switched on within an hour. A node that keeps
/// failing stays off.
const MAX_POWER_ONS: usize = 3;

#[derive(Debug)]
pub(crate) struct FlapGuard {
    resource: String,
    counts: FlapCounts,
    saved_counts: FlapCounts,
    /// Until when automatic starts are paused, and why.
    start_pause: Option<(Duration, String)>,
}

impl FlapGuard {
    /// Creates a flap guard with the counts that the previous agent process has saved.
    pub(crate) fn new(resource: &str, saved_counts: FlapCounts) -> Self {
        FlapGuard {
            resource: resource.to_owned(),
            counts: FlapCounts {
                given_up: None,
                ..saved_counts.clone()
            },
            saved_counts,
            start_pause: None,
        }
    }

    /// Why automatic starts are paused at `now`, or `None` if they are not.
    pub(crate) fn pause_reason(&self, now: Duration) -> Option<&str> {
        let pause = self.start_pause.as_ref().filter(|(until, _)| now < *until);
        pause.map(|(_, why)| why.as_str())
    }

    /// The status text for a pause: its reason and the remedy.
    pub(crate) fn pause_status_text(&self, now: Duration) -> Option<String> {
        let (why, name) = (self.pause_reason(now)?, &self.resource);
        Some(format!(
            "automatic recovery is delayed: {why}; run `failover resume {name}` to retry now"
        ))
    }

    pub(crate) fn start_failed(&mut self, policy: &Policy, now: Duration, why: String) {
        self.counts.failures = self.counts.failures.saturating_add(1);
        // Pause automatic starts. Adding 1 to the count makes the first pause twice as long as that
        // before a container restart, which leaves time to stop the store and for a peer to start
        // it.
        self.start_pause = Some((
            now + policy.pause(self.counts.failures.saturating_add(1)),
            why,
        ));
    }

    /// Ends the pause and resets the count of failed starts, because the service runs on this node,
    /// whoever has started it. Earlier failovers still count towards their limit.
    pub(crate) fn note_service_running(&mut self) {
        (self.start_pause, self.counts.failures) = (None, 0);
    }

    /// Counts a failover, once for each `attempt_id`. If the failover would exceed `limit`, returns
    /// `false` and pauses until the oldest counted failover has expired.
    ///
    /// `wall_clock` dates the failover, because no other clock lasts over a reboot. If that clock
    /// jumps, failovers are forgotten too early.
    pub(crate) fn count_failover_within_limit(
        &mut self,
        attempt_id: &str,
        now: Duration,
        wall_clock: SystemTime,
        limit: u32,
    ) -> bool {
        let counted_failovers = &mut self.counts.takeovers;
        counted_failovers.retain(|(_, counted_at)| time_left(*counted_at, wall_clock).is_some());
        if limit == 0 || counted_failovers.iter().any(|(id, _)| id == attempt_id) {
            return true;
        }
        let Some((wait, why)) = self.reached_failover_limit(wall_clock, limit) else {
            let failover = (attempt_id.to_owned(), wall_clock);
            self.counts.takeovers.push(failover);
            return true;
        };
        self.start_pause = Some((now + wait, why));
        false
    }

    /// If another failover would exceed `limit`, returns how long it would have to wait, and why.
    pub(crate) fn reached_failover_limit(
        &self,
        wall_clock: SystemTime,
        limit: u32,
    ) -> Option<(Duration, String)> {
        let times_left = || {
            let failovers = self.counts.takeovers.iter();
            failovers.filter_map(|(_, counted_at)| time_left(*counted_at, wall_clock))
        };
        let wait = times_left().min()?;
        (limit > 0 && times_left().count() >= limit as usize).then(|| {
            let why = format!("this node has reached its failover limit ({limit} in an hour)");
            (wait, why)
        })
    }

    /// Ends the pause and resets the counts of failed starts, failovers and power-ons. The fenced
    /// nodes that are to be switched on are kept.
    pub(crate) fn reset_pause_and_counts(&mut self) {
        self.start_pause = None;
        self.counts = FlapCounts {
            fenced: std::mem::take(&mut self.counts.fenced),
            ..FlapCounts::default()
        };
    }

    /// The fenced nodes that are to be switched on.
    pub(crate) fn nodes_to_switch_on(&mut self) -> &mut BTreeSet<String> {
        &mut self.counts.fenced
    }

    pub(crate) fn may_switch_on(&mut self, wall_clock: SystemTime) -> bool {
        let power_on_times = &mut self.counts.power_ons;
        power_on_times.retain(|switched_on_at| time_left(*switched_on_at, wall_clock).is_some());
        power_on_times.len() < MAX_POWER_ONS
    }

    pub(crate) fn note_node_switched_on(&mut self, node: &str, wall_clock: SystemTime) {
        if self.counts.fenced.remove(node) {
            self.counts.power_ons.push(wall_clock);
        }
    }

    /// Returns the counts for saving, if they have changed since the last call.
    pub(crate) fn take_unsaved_counts(&mut self) -> Option<FlapCounts> {
        (self.counts != self.saved_counts).then(|| {
            self.saved_counts.clone_from(&self.counts);
            self.saved_counts.clone()
        })
    }
}

/// For how much longer an event counts towards its limit. One in the future does not count.
fn time_left(happened_at: SystemTime, wall_clock: SystemTime) -> Option<Duration> {
    let age = wall_clock.duration_since(happened_at).ok()?;
    FLAP_COUNT_WINDOW
        .checked_sub(age)
        .filter(|left| !left.is_zero())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn restart(guard: &mut FlapGuard) {
        *guard = FlapGuard::new(
            "r0",
            guard
                .take_unsaved_counts()
                .unwrap_or(guard.saved_counts.clone()),
        );
    }

    #[test]
    fn failed_starts_back_off_up_to_five_minutes_and_are_never_given_up() {
        let given_up = FlapCounts {
            given_up: Some("by an agent of 0.2.1".into()),
            ..FlapCounts::default()
        };
        let mut guard = FlapGuard::new("r0", given_up);
        assert_eq!(guard.pause_reason(NOW), None);
        for seconds in [20, 40, 80, 160, 300, 300, 300, 300, 300] {
            guard.start_failed(&Policy::default(), NOW, "no mount".into());
            let until = NOW + Duration::from_secs(seconds);
            assert_eq!(
                guard.pause_reason(until - Duration::from_secs(1)),
                Some("no mount")
            );
            assert_eq!(guard.pause_reason(until), None);
            restart(&mut guard);
        }
        guard.reset_pause_and_counts();
        assert_eq!(guard.take_unsaved_counts(), Some(FlapCounts::default()));
    }

    #[test]
    fn failover_over_the_hourly_limit_waits_until_the_oldest_has_expired() {
        let guard = &mut FlapGuard::new("r0", FlapCounts::default());
        let minutes = |minutes: u32| FLAP_COUNT_WINDOW / 60 * minutes;
        let takes = |guard: &mut FlapGuard, epoch: u64, minute: u32| {
            restart(guard);
            let now = minutes(minute);
            guard.count_failover_within_limit(
                &epoch.to_string(),
                now,
                SystemTime::UNIX_EPOCH + now,
                2,
            )
        };
        // The second attempt at epoch 3 does not count, and the failover at minute 0 has expired by
        // minute 60.
        assert!(
            takes(guard, 1, 0) && takes(guard, 3, 10) && takes(guard, 3, 11) && takes(guard, 5, 60)
        );
        assert!(!takes(guard, 7, 65));
        assert!(
            guard
                .pause_reason(minutes(69))
                .unwrap()
                .contains("2 in an hour")
        );
        assert_eq!(guard.pause_reason(minutes(70)), None);
        assert!(takes(guard, 7, 70) && !takes(guard, 9, 71));
        guard.reset_pause_and_counts();
        assert!(takes(guard, 9, 71) && takes(guard, 11, 72));
        assert!(takes(guard, 13, 5), "the clock was set back");
        assert!((0..100).all(|epoch| guard.count_failover_within_limit(
            &epoch.to_string(),
            NOW,
            SystemTime::now(),
            0
        )));
    }
}
