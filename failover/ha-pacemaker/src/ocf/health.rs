//! What `monitor` remembers of partial failures between its runs, and what follows from them.
//!
//! Times are since boot.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_core::model::recovery::{Attempts, Check, Policy};
use ha_failover::placement::ContainerSpec;
use ha_failover::runtime::resolve;
use node_ops::files;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::managed::RUNTIME_DIR;

/// Longer than the standby's monitor interval, so that it reports a shared outage first.
const NETWORK_DAMPING: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Health {
    /// The last `monitor` process, if it found the disk hung.
    pub(super) hung_probe: Option<u32>,
    pub(super) hung_since: Duration,
    /// The node attribute for a degraded instance is known to be absent.
    pub(super) reported_healthy: bool,
    network_down_since: Option<Duration>,
    impaired_until: Duration,
    containers: BTreeMap<String, Container>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Container {
    attempts: Attempts,
    starting_until: Duration,
}

/// The response to a health check.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Response {
    None,
    Report,
    Restart,
}

fn path(resource: &str) -> PathBuf {
    resolve(RUNTIME_DIR).join(".health").join(resource)
}

impl Health {
    pub(super) fn load(resource: &str) -> Self {
        let text =
            bounded_read::read(path(resource), bounded_read::Limit::STATE).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) fn save(&self, resource: &str) -> Result<()> {
        let (path, text) = (
            path(resource),
            serde_json::to_vec(self).map_err(Error::system)?,
        );
        files::make_dirs(path.parent().unwrap_or(Path::new("/")), files::PRIVATE_DIR)
            .and_then(|()| files::replace(&path, &text))
            .map_err(Error::system)
    }

    /// Whether a healthy peer should be preferred to this node.
    pub(super) fn is_impaired(&self, now: Duration) -> bool {
        now < self.impaired_until
    }

    /// Notes a fault of the node. It counts for a while after its end, in case it flaps.
    pub(super) fn impair(&mut self, now: Duration) {
        self.impaired_until = self.impaired_until.max(now + NETWORK_DAMPING);
    }

    pub(super) fn note_network(&mut self, down: bool, active: bool, now: Duration) {
        self.network_down_since = down.then(|| self.network_down_since.unwrap_or(now));
        match self.network_down_since {
            // Only for this run: after a shared outage, the active node must recover first.
            Some(since) if active && now >= since + NETWORK_DAMPING => {
                self.impaired_until = self.impaired_until.max(now + Duration::from_nanos(1));
            }
            Some(_) if !active => self.impair(now),
            _ => {}
        }
    }

    /// A container that is not running gets its `start_deadline` before failed checks count.
    pub(super) fn note_stopped(&mut self, spec: &ContainerSpec, now: Duration) {
        let container = self.containers.entry(spec.name.clone()).or_default();
        container.starting_until = now.saturating_add(spec.start_deadline);
    }

    pub(super) fn note_check(
        &mut self,
        spec: &ContainerSpec,
        passed: bool,
        now: Duration,
    ) -> Response {
        let container = self.containers.entry(spec.name.clone()).or_default();
        if passed {
            container.starting_until = Duration::ZERO;
        } else if now < container.starting_until {
            return Response::None;
        }
        let policy = Policy::default();
        let check = if passed { Check::Passed } else { Check::Failed };
        let response = container.attempts.observe(&policy, now, check);
        if response.relocate {
            self.impaired_until = now + policy.calm();
        }
        if !response.restart {
            return if passed {
                Response::None
            } else {
                Response::Report
            };
        }
        container.attempts.restart(&policy, now);
        self.note_stopped(spec, now);
        Response::Restart
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn times() -> impl Iterator<Item = Duration> {
        (0..30).map(|n| Duration::from_secs(10 * n))
    }

    #[test]
    fn network_fault_marks_the_standby_unfit_earlier_and_longer_than_the_active_node() {
        let impaired = |active| -> Vec<_> {
            let mut health = Health::default();
            let found = times().filter(|&now| {
                health.note_network(now.as_secs() <= 40, active, now);
                health.is_impaired(now)
            });
            found.map(|now| now.as_secs()).collect()
        };
        assert_eq!(impaired(true), [30, 40]);
        assert_eq!(impaired(false), [0, 10, 20, 30, 40, 50, 60]);
    }

    #[test]
    fn failing_container_is_restarted_twice_before_the_node_counts_as_impaired() {
        let text = "version = 1\n[[resource]]\nname = 'r0'\nmount = '/s'\nlxcpath = '/s/c'\nowner = 'a'
                    nodes = { a.address = '10.0.0.1', b.address = '10.0.0.2' }\ncontainer = [{ name = 'web' }]";
        let placement = ha_failover::Placement::parse(text, "test").unwrap();
        let (mut health, mut restarts) = (Health::default(), Vec::new());
        let impaired = times().find(|&now| {
            if health.note_check(&placement.resources[0].containers[0], false, now)
                == Response::Restart
            {
                restarts.push(now.as_secs());
            }
            health.is_impaired(now)
        });
        assert_eq!(restarts, [20, 70]);
        assert_eq!(impaired, Some(Duration::from_secs(120)));
    }
}
