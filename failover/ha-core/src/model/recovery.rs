//! When a failed container is restarted, and when its store should move. `failover-agent` and the Pacemaker resource
//! agent share this policy.
//!
//! Restarts become rarer but never end, so the service returns by itself when the cause goes away. All times are those
//! of one monotonic clock.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::placement::{Automatic, EngineKind};

const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// The settings of recovery. The default is that of `[resource.automatic]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    failed_checks: u32,
    restarts: u32,
    calm: Duration,
}

impl Policy {
    /// The policy of a resource under the agent.
    #[must_use]
    pub fn of(automatic: &Automatic) -> Self {
        Policy {
            failed_checks: automatic.failed_probes,
            restarts: automatic.restarts,
            calm: automatic.calm,
        }
    }

    /// After this time without a failure, earlier ones no longer count.
    #[must_use]
    pub fn calm(&self) -> Duration {
        self.calm
    }

    /// The pause after so many attempts in a row. It doubles from 10 s up to `calm`, and to at most 5 minutes.
    #[must_use]
    pub fn pause(&self, attempts: u32) -> Duration {
        let doubled = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(attempts.saturating_sub(1)));
        doubled.min(self.calm.clamp(FIRST_PAUSE, LONGEST_PAUSE))
    }
}

impl Default for Policy {
    fn default() -> Self {
        Policy::of(&Automatic::new(EngineKind::Etcd))
    }
}

/// The result of one look at a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// It runs, and passes its health check.
    Passed,
    /// It fails its health check.
    Failed,
    /// It does not run.
    Exited,
}

/// What follows from a [`Check`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Response {
    /// A restart is due. Call [`Attempts::restart`] if it begins.
    pub restart: bool,
    /// Restarts have not helped, so another node should be tried.
    pub relocate: bool,
}

/// The recent failures and restarts of one container on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempts {
    failed_checks: u32,
    failed_at: Duration,
    restarts: u32,
    not_before: Duration,
    relocating: bool,
}

impl Attempts {
    /// Takes in a check that was made at `now`.
    pub fn observe(&mut self, policy: &Policy, now: Duration, check: Check) -> Response {
        if check == Check::Passed {
            self.failed_checks = 0;
            if now.saturating_sub(self.failed_at) >= policy.calm {
                *self = Attempts::default();
            }
            return Response::default();
        }
        (self.failed_checks, self.failed_at) = (self.failed_checks.saturating_add(1), now);
        let is_down = check == Check::Exited || self.failed_checks >= policy.failed_checks;
        let relocate = is_down && self.restarts >= policy.restarts;
        // The move gets its chance before the next restart.
        if relocate && !std::mem::replace(&mut self.relocating, true) {
            self.not_before = self.not_before.max(now.saturating_add(FIRST_PAUSE));
        }
        Response {
            restart: is_down && self.has_paused(now),
            relocate,
        }
    }

    /// Whether the pause after the last restart is over.
    #[must_use]
    pub fn has_paused(&self, now: Duration) -> bool {
        now >= self.not_before
    }

    /// Counts a restart that begins at `now`.
    pub fn restart(&mut self, policy: &Policy, now: Duration) {
        (self.failed_checks, self.restarts) = (0, self.restarts.saturating_add(1));
        self.not_before = now.saturating_add(policy.pause(self.restarts));
    }

    /// The restarts since the container was last healthy for `calm`.
    #[must_use]
    pub fn restarts(&self) -> u32 {
        self.restarts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the restarts, and of the first wish to move, with one check a second.
    fn play(
        policy: &Policy,
        seconds: u64,
        check: impl Fn(u64) -> Check,
    ) -> (Vec<u64>, Option<u64>) {
        let (mut attempts, mut restarts, mut moved) = (Attempts::default(), Vec::new(), None);
        for second in 0..seconds {
            let now = Duration::from_secs(second);
            let response = attempts.observe(policy, now, check(second));
            if response.restart {
                attempts.restart(policy, now);
                restarts.push(second);
            }
            moved = moved.or(response.relocate.then_some(second));
        }
        (restarts, moved)
    }

    #[test]
    fn restarts_back_off_up_to_the_longest_pause_and_are_never_given_up() {
        let (restarts, moved) = play(&Policy::default(), 1300, |_| Check::Exited);
        assert_eq!(restarts, [0, 10, 30, 70, 150, 310, 610, 910, 1210]);
        assert_eq!(moved, Some(11));
        assert_eq!(Policy::default().pause(u32::MAX), LONGEST_PAUSE);
    }

    #[test]
    fn only_consecutive_failed_checks_cause_a_restart() {
        let policy = Policy::default();
        assert_eq!(
            play(&policy, 20, |_| Check::Failed),
            (vec![2, 12], Some(15))
        );
        let flaky = |second| [Check::Failed, Check::Failed, Check::Passed][second as usize % 3];
        assert_eq!(play(&policy, 100, flaky), (vec![], None));
    }

    #[test]
    fn calm_period_resets_the_restart_count_before_a_move() {
        let exits_every = |period: u64| {
            let check = |second| [Check::Exited, Check::Passed][usize::from(second % period != 0)];
            play(&Policy::default(), 2000, check).1
        };
        assert_eq!((exits_every(500), exits_every(601)), (Some(1000), None));
    }

    #[test]
    fn policy_with_zero_restarts_moves_the_service_at_the_first_failure() {
        let policy = Policy {
            restarts: 0,
            ..Policy::default()
        };
        assert_eq!(play(&policy, 15, |_| Check::Exited), (vec![10], Some(0)));
    }
}
