//! The flap guard: blocks automatic recovery after too many failed starts or failovers.
//!
//! What it counts is in a file of the node, because the trouble that it counts may end the agent,
//! or the node.

use std::time::{Duration, SystemTime};

use crate::host::FlapCounts;

/// The pause after the first failed start. Each further one doubles it.
const FIRST: Duration = Duration::from_secs(15);
/// After so many failed starts in a row no more are tried.
const ATTEMPTS: u32 = 7;
/// How long a takeover counts.
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(crate) struct FlapGuard {
    resource: String,
    counted: FlapCounts,
    saved: FlapCounts,
    /// After a failed start: until when nothing is tried, and why.
    pause: Option<(Duration, String)>,
}

impl FlapGuard {
    /// Continues with the counts of the previous agent.
    pub(crate) fn new(resource: &str, saved: FlapCounts) -> Self {
        FlapGuard {
            resource: resource.to_owned(),
            counted: saved.clone(),
            saved,
            pause: None,
        }
    }

    /// Why nothing is tried at `now`.
    pub(crate) fn why(&self, now: Duration) -> Option<&str> {
        let pause = self.pause.as_ref().filter(|(until, _)| now < *until);
        let given_up = self.counted.given_up.as_deref();
        given_up.or(pause.map(|(_, why)| why.as_str()))
    }

    /// The reason with its remedy.
    pub(crate) fn line(&self, now: Duration) -> Option<String> {
        let (why, name) = (self.why(now)?, &self.resource);
        Some(format!(
            "automatic recovery is blocked: {why}; run `failover resume {name}` to retry"
        ))
    }

    pub(crate) fn start_failed(&mut self, now: Duration, why: String) {
        let failures = self.counted.failures.saturating_add(1);
        let given_up = (failures >= ATTEMPTS)
            .then(|| format!("start limit reached ({failures} starts have failed): {why}"));
        self.pause = Some((now + FIRST * 2_u32.pow(failures.min(ATTEMPTS) - 1), why));
        (self.counted.failures, self.counted.given_up) = (failures, given_up);
    }

    /// The service runs here, whoever has started it. Its takeovers still count.
    pub(crate) fn serves(&mut self) {
        self.pause = None;
        (self.counted.failures, self.counted.given_up) = (0, None);
    }

    /// Counts a takeover, once for each `name`, or holds the resource if it is one too many.
    ///
    /// Only the time of day lasts over a reboot. If that jumps, takeovers are forgotten too early.
    pub(crate) fn may_take_over(&mut self, name: &str, at: SystemTime, limit: u32) -> bool {
        if limit == 0 {
            return true;
        }
        let all = &mut self.counted.takeovers;
        all.retain(|(_, then)| at.duration_since(*then).is_ok_and(|ago| ago < HOUR));
        if all.iter().all(|(known, _)| known != name) {
            if all.len() < limit as usize {
                all.push((name.to_owned(), at));
            } else {
                self.counted.given_up = Some(format!(
                    "this node has reached its failover limit ({limit} in an hour)"
                ));
            }
        }
        self.counted.given_up.is_none()
    }

    /// Resets all counts, on an operator's request.
    pub(crate) fn resume(&mut self) {
        self.pause = None;
        self.counted = FlapCounts::default();
    }

    /// The counts, if they have changed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> Option<FlapCounts> {
        (self.counted != self.saved).then(|| {
            self.saved.clone_from(&self.counted);
            self.saved.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn restart(guard: &mut FlapGuard) {
        *guard = FlapGuard::new("r0", guard.take_unsaved().unwrap_or(guard.saved.clone()));
    }

    #[test]
    fn failed_starts_back_off_and_end() {
        let mut guard = FlapGuard::new("r0", FlapCounts::default());
        for seconds in [15, 30, 60, 120, 240, 480] {
            guard.start_failed(NOW, "no mount".into());
            let until = NOW + Duration::from_secs(seconds);
            assert_eq!(guard.why(until - Duration::from_secs(1)), Some("no mount"));
            assert_eq!(guard.why(until), None);
            restart(&mut guard);
        }
        guard.start_failed(NOW, "no mount".into());
        restart(&mut guard);
        let line = guard.line(Duration::MAX).unwrap();
        assert!(line.contains("7 starts") && line.contains("`failover resume r0`"));
        guard.resume();
        assert_eq!(guard.take_unsaved(), Some(FlapCounts::default()));
    }

    #[test]
    fn too_many_failovers_in_an_hour_block_until_resumed() {
        let guard = &mut FlapGuard::new("r0", FlapCounts::default());
        let takes = |guard: &mut FlapGuard, epoch: u64, minute: u32| {
            restart(guard);
            guard.may_take_over(
                &epoch.to_string(),
                SystemTime::UNIX_EPOCH + HOUR / 60 * minute,
                2,
            )
        };
        // A second attempt does not count, and the first failover has expired by the last.
        assert!(
            takes(guard, 1, 0) && takes(guard, 3, 10) && takes(guard, 3, 11) && takes(guard, 5, 60)
        );
        assert!(!takes(guard, 7, 69) && !takes(guard, 7, 6000));
        assert!(guard.why(NOW).unwrap().contains("2 in an hour"));
        guard.resume();
        assert!(takes(guard, 7, 6000) && takes(guard, 9, 6001));
        assert!(takes(guard, 11, 5), "the clock was set back");
        assert!((0..100).all(|epoch| guard.may_take_over(
            &epoch.to_string(),
            SystemTime::now(),
            0
        )));
    }
}
