//! When to fail back to the preferred node.

use std::time::Duration;

use ha_failover::placement::{self, Automatic};

/// The timer of a failback. A failback waits until the preferred node has been able to take over
/// for the placement's `calm` time. If the store left that node again soon after the last failback,
/// the next failback waits twice as long as before.
#[derive(Clone, Debug)]
pub(super) struct FailbackTimer {
    /// How long the preferred node must be eligible, or `None` if failback is disabled.
    required_calm_time: Option<Duration>,
    failback_possible_since: Option<Duration>,
    /// When the last failback was due, and how long the wait before it was.
    last_failback: Option<(Duration, Duration)>,
}

impl FailbackTimer {
    pub(super) fn new(automatic: &Automatic) -> Self {
        let is_enabled = automatic.failback == placement::Failback::WhenCalm;
        FailbackTimer {
            required_calm_time: is_enabled.then_some(automatic.calm),
            failback_possible_since: None,
            last_failback: None,
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.required_calm_time.is_some()
    }

    /// Whether a failback is due at `now`. `can_fail_back` means that the service runs well on this
    /// node and that the preferred node could take it over.
    pub(super) fn poll_is_due(&mut self, now: Duration, can_fail_back: bool) -> bool {
        let Some(calm_time) = self.required_calm_time.filter(|_| can_fail_back) else {
            self.failback_possible_since = None;
            return false;
        };
        let possible_since = *self.failback_possible_since.get_or_insert(now);
        let required_wait = match self.last_failback {
            Some((last_failback_at, last_wait))
                if possible_since < last_failback_at + 2 * last_wait =>
            {
                2 * last_wait
            }
            _ => calm_time,
        };
        if now < possible_since + required_wait {
            return false;
        }
        self.failback_possible_since = None;
        self.last_failback = Some((now, required_wait));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failback(calm: Option<u64>) -> FailbackTimer {
        FailbackTimer {
            required_calm_time: calm.map(Duration::from_secs),
            failback_possible_since: None,
            last_failback: None,
        }
    }

    #[test]
    fn failback_happens_only_if_configured_and_after_an_unbroken_calm_period() {
        let moves = |calm: Option<u64>, healthy: &dyn Fn(u64) -> bool| {
            let mut failback = failback(calm);
            let moves =
                |second: &u64| failback.poll_is_due(Duration::from_secs(*second), healthy(*second));
            (0..150).filter(moves).collect::<Vec<_>>()
        };
        assert_eq!(moves(None, &|_| true), [0; 0]);
        assert_eq!(moves(Some(100), &|_| true), [100]);
        // The preferred node was not eligible for a moment, which restarts the wait.
        assert_eq!(moves(Some(100), &|at| at != 60), [0; 0]);
    }

    #[test]
    fn failback_delay_doubles_after_each_failback_that_does_not_last() {
        let mut failback = failback(Some(100));
        // The service returns to this node 10 s after each failback.
        let mut at = 0;
        let mut waited = Vec::new();
        for _ in 0..4 {
            let begun = at;
            while !failback.poll_is_due(Duration::from_secs(at), true) {
                at += 1;
            }
            waited.push(at - begun);
            failback.poll_is_due(Duration::from_secs(at + 1), false);
            at += 10;
        }
        assert_eq!(waited, [100, 200, 400, 800]);
        // The last failback has lasted, so the wait is back to its first length.
        at += 2000;
        assert!(!failback.poll_is_due(Duration::from_secs(at), true));
        assert!(failback.poll_is_due(Duration::from_secs(at + 100), true));
    }
}
