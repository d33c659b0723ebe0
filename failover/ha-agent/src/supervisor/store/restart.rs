//! Applies the recovery policy to all containers of a store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_core::model::recovery::{Attempts, Check, Policy};
use ha_failover::{Resource, Trouble};

use crate::host::ProbeFailures;

/// The maximum number of doublings of the wait after which the store may return to nodes on which
/// its containers have failed.
const MAX_RETRY_WAIT_DOUBLINGS: u32 = 6;

/// The recovery actions that follow from a probe of the containers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RecoveryActions {
    /// The names of the containers to restart in one plan, with the reasons.
    pub(super) containers_to_restart: Vec<(String, String)>,
    /// Why the store should move to another node, if a container has exhausted its restarts.
    pub(super) relocation_reason: Option<String>,
    /// The nodes on which containers have failed may be tried again.
    pub(super) may_retry_failed_nodes: bool,
}

#[derive(Default)]
pub(super) struct ContainerRestarts {
    attempts_by_container: BTreeMap<String, Attempts>,
    /// The containers that are restarted alone until they pass a probe.
    separated: BTreeSet<String>,
    /// Until when the containers of an interrupted restart may fail their checks, as they still start.
    starting_until: BTreeMap<String, Duration>,
    /// Whether all containers passed the last probe, and since when the probes have had that
    /// result.
    probe_verdict_since: Option<(bool, Duration)>,
    /// How many times in a row the list of failed nodes was cleared while the fault persisted.
    failed_node_retry_rounds: u32,
}

impl ContainerRestarts {
    /// Resets the containers' restart counts after the store has moved. `failed_node_retry_rounds`
    /// is kept, so that a fault which recurs on every node moves the store less and less often.
    pub(super) fn reset_after_move(&mut self) {
        (self.attempts_by_container, self.probe_verdict_since) = Default::default();
    }

    /// Notes that the restart of `containers` was refused. One obstacle refuses the whole plan, and
    /// must not keep the others down.
    pub(super) fn separate(&mut self, containers: &[String]) {
        self.separated.extend(containers.iter().cloned());
    }

    /// Whether the container's last restart was long enough ago.
    pub(super) fn may_restart(&self, container: &str, now: Duration) -> bool {
        (self.attempts_by_container.get(container)).is_none_or(|it| it.has_paused(now))
    }

    pub(super) fn allow_start_time(
        &mut self,
        resource: &Resource,
        names: &[String],
        now: Duration,
    ) {
        let specs = (resource.containers.iter()).filter(|it| names.contains(&it.name));
        let until = specs.map(|it| (it.name.clone(), now.saturating_add(it.start_deadline)));
        self.starting_until.extend(until);
    }

    /// Takes in a probe of all containers.
    pub(super) fn choose_recovery_actions(
        &mut self,
        policy: &Policy,
        resource: &Resource,
        now: Duration,
        failures: &ProbeFailures,
    ) -> RecoveryActions {
        let passed = (resource.containers.iter()).filter(|it| !failures.contains_key(&it.name));
        for name in passed.map(|container| &container.name) {
            self.separated.remove(name);
            self.starting_until.remove(name);
            if let Some(attempts) = self.attempts_by_container.get_mut(name) {
                attempts.observe(policy, now, Check::Passed);
            }
        }
        RecoveryActions {
            may_retry_failed_nodes: self.may_retry_failed_nodes(policy, now, failures.is_empty()),
            ..self.respond_to(policy, resource, now, failures)
        }
    }

    /// Takes in failures, which say nothing about the other containers.
    pub(super) fn respond_to(
        &mut self,
        policy: &Policy,
        resource: &Resource,
        now: Duration,
        failures: &ProbeFailures,
    ) -> RecoveryActions {
        let mut recovery = RecoveryActions::default();
        for name in resource.containers.iter().map(|container| &container.name) {
            let is_starting = (self.starting_until.get(name)).is_some_and(|until| now < *until);
            let counts = |trouble: &&Trouble| **trouble == Trouble::Ended || !is_starting;
            let Some(trouble) = failures.get(name).filter(counts) else {
                continue;
            };
            let check_result = if *trouble == Trouble::Ended {
                Check::Exited
            } else {
                Check::Failed
            };
            let attempts = self.attempts_by_container.entry(name.clone()).or_default();
            let policy_response = attempts.observe(policy, now, check_result);
            if policy_response.relocate {
                let why = || {
                    format!(
                        "container {name}: {trouble}, even after {} restarts",
                        attempts.restarts()
                    )
                };
                recovery.relocation_reason.get_or_insert_with(why);
            }
            let is_joinable = |name: &String| !self.separated.contains(name);
            let first_chosen = recovery.containers_to_restart.first();
            if policy_response.restart
                && first_chosen.is_none_or(|(first, _)| is_joinable(first) && is_joinable(name))
            {
                attempts.restart(policy, now);
                recovery
                    .containers_to_restart
                    .push((name.clone(), trouble.to_string()));
            }
        }
        recovery
    }

    /// Whether the containers have been healthy, or unhealthy, for so long that the nodes on which
    /// they failed may be tried again.
    fn may_retry_failed_nodes(
        &mut self,
        policy: &Policy,
        now: Duration,
        all_containers_passed: bool,
    ) -> bool {
        self.probe_verdict_since
            .take_if(|(was_healthy, _)| *was_healthy != all_containers_passed);
        let (_, since) = self
            .probe_verdict_since
            .get_or_insert((all_containers_passed, now));
        let failed_node_retry_rounds = if all_containers_passed {
            0
        } else {
            self.failed_node_retry_rounds
        };
        if now.saturating_sub(*since) < policy.calm().saturating_mul(1 << failed_node_retry_rounds)
        {
            return false;
        }
        *since = now;
        self.failed_node_retry_rounds = if all_containers_passed {
            0
        } else {
            MAX_RETRY_WAIT_DOUBLINGS.min(failed_node_retry_rounds + 1)
        };
        true
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn resource() -> Resource {
        let text =
            "version = 1\n[[resource]]\nname = 'r0'\nmount = '/s'\nlxcpath = '/s/c'\nowner = 'a'
                    nodes = { a.address = '10.0.0.1', b.address = '10.0.0.2' }
                    container = [{ name = 'db' }, { name = 'web' }]";
        ha_failover::Placement::parse(text, "test")
            .unwrap()
            .resources
            .remove(0)
    }

    fn exited(names: &[&str]) -> ProbeFailures {
        names
            .iter()
            .map(|name| ((*name).to_owned(), Trouble::Ended))
            .collect()
    }

    #[test]
    fn containers_are_restarted_together_unless_that_was_refused() {
        fn restarted_at(restarts: &mut ContainerRestarts, second: u64) -> Vec<String> {
            let (now, both) = (Duration::from_secs(second), exited(&["web", "db"]));
            let recovery =
                restarts.choose_recovery_actions(&Policy::default(), &resource(), now, &both);
            Vec::from_iter(
                recovery
                    .containers_to_restart
                    .into_iter()
                    .map(|(name, _)| name),
            )
        }
        let mut restarts = ContainerRestarts::default();
        let both = restarted_at(&mut restarts, 0);
        assert_eq!(both, ["db", "web"]);
        restarts.separate(&both);
        assert_eq!(restarted_at(&mut restarts, 10), ["db"]);
        assert_eq!(restarted_at(&mut restarts, 10), ["web"]);
    }

    #[test]
    fn a_container_whose_restart_was_cut_short_gets_its_start_deadline() {
        let (mut restarts, resource) = (ContainerRestarts::default(), resource());
        restarts.allow_start_time(&resource, &["db".into()], Duration::ZERO);
        let failures = ProbeFailures::from([("db".into(), Trouble::NotReady(String::new()))]);
        let restarts_at = |second: &u64| {
            let now = Duration::from_secs(*second);
            let recovery = restarts.respond_to(&Policy::default(), &resource, now, &failures);
            !recovery.containers_to_restart.is_empty()
        };
        assert_eq!((0..60).step_by(10).find(restarts_at), Some(50));
    }

    #[test]
    fn failed_nodes_are_forgotten_at_doubling_intervals_while_failures_last() {
        let (mut restarts, resource) = (ContainerRestarts::default(), resource());
        let mut forgets = |minutes: std::ops::Range<u64>, failures: ProbeFailures| {
            let at = |minute: &u64| Duration::from_secs(60 * minute);
            let forgets = |minute: &u64| {
                restarts
                    .choose_recovery_actions(&Policy::default(), &resource, at(minute), &failures)
                    .may_retry_failed_nodes
            };
            minutes.filter(forgets).collect::<Vec<_>>()
        };
        assert_eq!(forgets(0..100, exited(&["db"])), [10, 30, 70]);
        assert_eq!(forgets(100..115, exited(&[])), [110]);
        assert_eq!(forgets(115..130, exited(&["db"])), [125]);
    }
}
