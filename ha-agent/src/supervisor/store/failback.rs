//! When to fail back to the preferred node.

use std::time::Duration;

use ha_failover::placement::{self, Automatic};

/// Waits until the preferred node has been well for a while. After a return that did not last, it
/// waits for twice as long.
#[derive(Clone, Debug)]
pub(super) struct Failback {
    /// For how long it has to be well, if the service is to go back at all.
    calm: Option<Duration>,
    healthy_since: Option<Duration>,
    /// When the service was last moved back, and how long that had been waited for.
    last: Option<(Duration, Duration)>,
}

impl Failback {
    pub(super) fn new(automatic: &Automatic) -> Self {
        let asked = automatic.failback == placement::Failback::WhenCalm;
        Failback {
            calm: asked.then_some(automatic.calm),
            healthy_since: None,
            last: None,
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.calm.is_some()
    }

    /// Whether the service is to be moved back at `now`. `healthy`: it is served here, and the
    /// preferred node could.
    pub(super) fn observe(&mut self, now: Duration, healthy: bool) -> bool {
        let Some(calm) = self.calm.filter(|_| healthy) else {
            self.healthy_since = None;
            return false;
        };
        let since = *self.healthy_since.get_or_insert(now);
        let wait = match self.last {
            Some((at, waited)) if since < at + 2 * waited => 2 * waited,
            _ => calm,
        };
        if now < since + wait {
            return false;
        }
        self.healthy_since = None;
        self.last = Some((now, wait));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failback(calm: Option<u64>) -> Failback {
        Failback {
            calm: calm.map(Duration::from_secs),
            healthy_since: None,
            last: None,
        }
    }

    #[test]
    fn it_goes_back_only_when_asked_and_after_a_while() {
        let moves = |calm: Option<u64>, healthy: &dyn Fn(u64) -> bool| {
            let mut failback = failback(calm);
            let moves =
                |second: &u64| failback.observe(Duration::from_secs(*second), healthy(*second));
            (0..150).filter(moves).collect::<Vec<_>>()
        };
        assert_eq!(moves(None, &|_| true), [0; 0]);
        assert_eq!(moves(Some(100), &|_| true), [100]);
        // It was away for a moment.
        assert_eq!(moves(Some(100), &|at| at != 60), [0; 0]);
    }

    #[test]
    fn a_return_that_does_not_last_is_tried_less_and_less_often() {
        let mut failback = failback(Some(100));
        // It comes back 10 s after each move.
        let mut at = 0;
        let mut waited = Vec::new();
        for _ in 0..4 {
            let begun = at;
            while !failback.observe(Duration::from_secs(at), true) {
                at += 1;
            }
            waited.push(at - begun);
            failback.observe(Duration::from_secs(at + 1), false);
            at += 10;
        }
        assert_eq!(waited, [100, 200, 400, 800]);
        // It has lasted this time.
        at += 2000;
        assert!(!failback.observe(Duration::from_secs(at), true));
        assert!(failback.observe(Duration::from_secs(at + 100), true));
    }
}
