//! Decides when a container that fails its health check is restarted, and when its store moves.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_failover::Trouble;
use ha_failover::placement::Automatic;

use crate::host::ProbeFailures;

/// What to do about failed health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecoveryAction {
    /// Restart this container, for this reason.
    Restart(String, String),
    /// Restarts do not help: serve on another node, or leave it as it is.
    Relocate(String),
    /// All has been well for so long that earlier troubles no longer count.
    Forget,
}

/// Counts the troubles of one service on this node.
#[derive(Clone, Debug)]
pub(super) struct RestartPolicy {
    failed_probes: u32,
    restarts: u32,
    calm: Duration,
    /// Failed probes in a row.
    failed: BTreeMap<String, u32>,
    restarted: BTreeMap<String, u32>,
    healthy_since: Option<Duration>,
}

impl RestartPolicy {
    pub(super) fn new(automatic: &Automatic) -> Self {
        RestartPolicy {
            failed_probes: automatic.failed_probes,
            restarts: automatic.restarts,
            calm: automatic.calm,
            failed: BTreeMap::new(),
            restarted: BTreeMap::new(),
            healthy_since: None,
        }
    }

    /// Processes what was seen of all containers at `now`.
    pub(super) fn observe(
        &mut self,
        now: Duration,
        failures: &ProbeFailures,
    ) -> Option<RecoveryAction> {
        self.failed.retain(|name, _| failures.contains_key(name));
        if failures.is_empty() {
            let since = *self.healthy_since.get_or_insert(now);
            if now < since + self.calm {
                return None;
            }
            self.healthy_since = Some(now);
            self.restarted.clear();
            return Some(RecoveryAction::Forget);
        }
        self.healthy_since = None;
        let mut action = None;
        for (name, trouble) in failures {
            let failed = self.failed.entry(name.clone()).or_default();
            *failed += 1;
            let enough = *trouble == Trouble::Ended || *failed >= self.failed_probes;
            // One at a time; the others wait for the next poll.
            if !enough || action.is_some() {
                continue;
            }
            *failed = 0;
            let restarted = self.restarted.entry(name.clone()).or_default();
            action = Some(if *restarted < self.restarts {
                *restarted += 1;
                RecoveryAction::Restart(name.clone(), trouble.to_string())
            } else {
                RecoveryAction::Relocate(format!(
                    "container {name}: {trouble}, even after {restarted} restarts"
                ))
            });
        }
        action
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn restart_policy() -> RestartPolicy {
        RestartPolicy {
            failed_probes: 3,
            restarts: 2,
            calm: Duration::from_secs(600),
            failed: BTreeMap::new(),
            restarted: BTreeMap::new(),
            healthy_since: None,
        }
    }

    fn failures(all: &[(&str, Trouble)]) -> ProbeFailures {
        let all = all.iter().cloned();
        all.map(|(name, why)| (name.to_owned(), why)).collect()
    }

    #[test]
    fn restarted_then_moved() {
        let mut restart_policy = restart_policy();
        let silent = || Trouble::NotReady("no answer".into());
        let unready = failures(&[("web", silent())]);
        let mut cures = Vec::new();
        for second in 0..9 {
            cures.extend(restart_policy.observe(Duration::from_secs(second), &unready));
        }
        let restart = RecoveryAction::Restart("web".into(), "no answer".into());
        let elsewhere = "container web: no answer, even after 2 restarts";
        assert_eq!(
            cures,
            [
                restart.clone(),
                restart,
                RecoveryAction::Relocate(elsewhere.into())
            ]
        );
        // Probes that fail now and then are not in a row.
        let mut restart_policy = self::restart_policy();
        for _ in 0..10 {
            assert_eq!(restart_policy.observe(Duration::ZERO, &unready), None);
            assert_eq!(restart_policy.observe(Duration::ZERO, &unready), None);
            assert_eq!(
                restart_policy.observe(Duration::ZERO, &ProbeFailures::new()),
                None
            );
        }
    }

    #[test]
    fn one_that_has_ended_is_restarted_at_once() {
        let mut restart_policy = restart_policy();
        let both = failures(&[("db", Trouble::Ended), ("web", Trouble::Ended)]);
        let at = Duration::from_secs;
        let why = Trouble::Ended.to_string();
        assert_eq!(
            restart_policy.observe(at(0), &both),
            Some(RecoveryAction::Restart("db".into(), why.clone()))
        );
        let web = failures(&[("web", Trouble::Ended)]);
        assert_eq!(
            restart_policy.observe(at(1), &web),
            Some(RecoveryAction::Restart("web".into(), why.clone()))
        );
        assert_eq!(restart_policy.observe(at(2), &ProbeFailures::new()), None);
        assert_eq!(restart_policy.observe(at(601), &ProbeFailures::new()), None);
        assert_eq!(
            restart_policy.observe(at(602), &ProbeFailures::new()),
            Some(RecoveryAction::Forget)
        );
        for _ in 0..2 {
            let action = restart_policy.observe(at(603), &web);
            assert_eq!(
                action,
                Some(RecoveryAction::Restart("web".into(), why.clone()))
            );
        }
        assert!(matches!(
            restart_policy.observe(at(604), &web),
            Some(RecoveryAction::Relocate(_))
        ));
    }
}
