//! The state of all stores at one time, and the changes since the previous snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::control::agent::Health;
use crate::status::{Failover, Overview, Problem, ProblemKind, Status, rank, why_not};
use ha_core::exit;
use ha_core::finding::Severity;
use ha_core::model::facts::{Facts, Replication};
use ha_node::node::counters::{Counters, Job};

/// How many log entries a snapshot keeps.
const MAX_EVENTS: usize = 200;

/// The state of all stores at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Snapshot {
    /// The observing node.
    pub node: String,
    /// The time, as RFC 3339.
    pub at: String,
    /// Why the data is stale.
    #[serde(default)]
    pub trouble: Option<String>,
    /// The stores, in the order of the placement.
    pub stores: Vec<Store>,
    /// Recent changes as text, oldest first.
    #[serde(default)]
    pub events: Vec<String>,
}

/// One store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Store {
    /// The cluster-wide status.
    pub overview: Overview,
    /// Running resyncs.
    #[serde(default)]
    pub syncs: Vec<Resync>,
    /// Running verifies, scrubs and balances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<Job>,
    /// Container states, if the observing node is active.
    #[serde(default)]
    pub containers: BTreeMap<String, String>,
    /// Recent failovers and switchovers, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failovers: Vec<Failover>,
    /// The running command.
    #[serde(default)]
    pub working: Option<String>,
    /// The raw observations, if requested (`watch --socket`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(
        feature = "schema",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    pub facts: Option<Box<Facts>>,
    /// The health of the observing node's agent; only with `facts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(
        feature = "schema",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    pub agent: Option<Health>,
    /// The observing node's counters; only with `facts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(
        feature = "schema",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    pub figures: Option<Counters>,
    /// The codes that keep the observing node from taking over; only with `facts`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub findings: BTreeSet<String>,
}

/// A resync between the observing node and a peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Resync {
    /// The source node.
    pub from: String,
    /// The target node.
    pub to: String,
    /// The volume.
    pub volume: u16,
    /// The remaining data, in KiB.
    pub left_kib: u64,
    /// The size of the volume, in KiB.
    pub size_kib: u64,
    /// The rate in KiB/s, if known.
    #[serde(default)]
    pub kib_per_second: Option<u64>,
}

impl Resync {
    /// The part that is identical on both nodes, in percent.
    #[must_use]
    pub fn percent(&self) -> u64 {
        let done = self.size_kib.saturating_sub(self.left_kib);
        done.saturating_mul(100)
            .checked_div(self.size_kib)
            .unwrap_or(100)
    }

    /// The remaining seconds at the current speed.
    #[must_use]
    pub fn seconds(&self) -> Option<u64> {
        self.left_kib.checked_div(self.kib_per_second?)
    }
}

impl Store {
    /// Combines the status of the observing `node` with the cluster-wide one.
    #[must_use]
    pub fn new(node: &str, status: &Status, overview: Overview) -> Self {
        let serves = overview.nodes.get(node).is_some_and(|n| n.serves);
        let containers = status.facts.containers.iter().filter(|_| serves);
        let unable = overview
            .nodes
            .get(node)
            .filter(|n| n.cannot_serve.is_some());
        let refusal = unable.and_then(|_| why_not(&status.facts, &status.resource));
        let findings = refusal.into_iter().flat_map(|refusal| refusal.findings);
        let preflight = status.preflight.iter().flat_map(|r| r.findings.clone());
        Store {
            overview,
            syncs: syncs(node, status),
            containers: containers
                .filter_map(|(name, c)| Some((name.clone(), c.state.as_ref()?.to_string())))
                .collect(),
            working: status.working.as_ref().map(|w| w.command.clone()),
            facts: Some(Box::new(status.facts.clone())),
            agent: None,
            jobs: Vec::new(),
            failovers: Vec::new(),
            figures: None,
            findings: findings
                .filter(|f| f.severity == Severity::Error)
                .chain(preflight)
                .map(|f| f.code.to_string())
                .collect(),
        }
    }

    /// [`Overview::problems`] without the resyncs that are in [`Store::syncs`].
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let is_listed = |p: &Problem| {
            self.syncs.iter().any(|sync| {
                p.kind == ProblemKind::Resync
                    && p.node.as_ref() == Some(&sync.to)
                    && p.volume == Some(sync.volume)
            })
        };
        let mut problems = self.overview.problems();
        problems.retain(|p| !is_listed(p));
        problems
    }

    /// Removes the facts and the fields that accompany them.
    pub fn drop_facts(&mut self) {
        (self.facts, self.agent, self.figures) = (None, None, None);
        self.findings.clear();
    }
}

fn syncs(node: &str, status: &Status) -> Vec<Resync> {
    let Some(drbd) = &status.facts.drbd else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for (peer, facts) in &drbd.peers {
        for (volume, copy) in &facts.volumes {
            let (from, to) = match copy.replication {
                Replication::SyncSource => (node, peer.as_str()),
                Replication::SyncTarget => (peer.as_str(), node),
                _ => continue,
            };
            let size = drbd.volumes.get(volume).and_then(|v| v.size);
            all.push(Resync {
                from: from.to_owned(),
                to: to.to_owned(),
                volume: *volume,
                left_kib: copy.out_of_sync_kib.unwrap_or_default(),
                size_kib: size.unwrap_or_default() / 1024,
                kib_per_second: None,
            });
        }
    }
    all
}

impl Snapshot {
    /// Creates the snapshot that `node` took at the time `at`.
    #[must_use]
    pub fn new(node: &str, at: String, stores: Vec<Store>) -> Self {
        Snapshot {
            node: node.to_owned(),
            at,
            stores,
            ..Self::default()
        }
    }

    /// Whether nothing is under way that has progress to show.
    pub(super) fn is_at_rest(&self) -> bool {
        self.stores.iter().all(|s| {
            let is_failing_over = s.agent.as_ref().is_some_and(|agent| agent.failing_over);
            s.syncs.is_empty() && s.jobs.is_empty() && s.working.is_none() && !is_failing_over
        })
    }

    /// The same state at the time `at`, when the peers' responses are older by `elapsed`.
    pub(super) fn aged(&self, elapsed: Duration, at: String) -> Self {
        let mut snapshot = Snapshot { at, ..self.clone() };
        let elapsed = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let views = snapshot
            .stores
            .iter_mut()
            .flat_map(|s| s.overview.nodes.values_mut());
        for view in views.filter(|view| view.age_ms > 0) {
            view.age_ms = view.age_ms.saturating_add(elapsed);
        }
        snapshot
    }

    /// The store with the most serious problem.
    #[must_use]
    pub fn worst(&self) -> Option<&Store> {
        let stores = self.stores.iter().rev();
        stores.max_by_key(|s| rank(s.overview.exit))
    }

    /// The exit status for the current state.
    #[must_use]
    pub fn exit(&self) -> u8 {
        self.worst().map_or(exit::DONE, |s| s.overview.exit)
    }

    /// The time of day, such as `12:00:05`.
    #[must_use]
    pub fn clock(&self) -> &str {
        self.at.get(11..19).unwrap_or(&self.at)
    }

    /// Compares two snapshots, ignoring ages, counters and free space.
    #[must_use]
    pub fn same_state(&self, other: &Snapshot) -> bool {
        let timeless = |snapshot: &Snapshot| {
            let mut snapshot = snapshot.clone();
            snapshot.at.clear();
            let stores = snapshot.stores.iter_mut();
            for store in stores {
                store.drop_facts();
                for view in store.overview.nodes.values_mut() {
                    // The findings are in `degraded` as well.
                    (view.age_ms, view.preflight, view.space) = (0, None, None);
                }
            }
            snapshot
        };
        timeless(self) == timeless(other)
    }

    /// Updates the log and the rates from the snapshot taken `seconds` earlier.
    pub fn follows(&mut self, before: &Snapshot, seconds: f64) {
        let mut events = before.events.clone();
        let clock = self.clock().to_owned();
        for store in &mut self.stores {
            let name = &store.overview.resource;
            let same = |s: &&Store| s.overview.resource == *name;
            let old = before.stores.iter().find(same);
            for sync in &mut store.syncs {
                let was = old.and_then(|o| {
                    let mut all = o.syncs.iter();
                    all.find(|s| (&s.from, &s.to, s.volume) == (&sync.from, &sync.to, sync.volume))
                });
                sync.kib_per_second = was.and_then(|was| speed(was, sync, seconds));
            }
            if let Some(old) = old {
                for job in &mut store.jobs {
                    job.follows(&old.jobs, seconds);
                }
                let entries = changes(&old.overview, &store.overview);
                events.extend(entries.into_iter().map(|text| format!("{clock}  {text}")));
            }
        }
        events.drain(..events.len().saturating_sub(MAX_EVENTS));
        self.events = events;
    }
}

/// The average of the previous and the current speed, so that the remaining
/// time does not jump.
fn speed(was: &Resync, now: &Resync, seconds: f64) -> Option<u64> {
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "only displayed"
    )]
    let seen = (was.left_kib.checked_sub(now.left_kib)? as f64 / seconds.max(0.1)) as u64;
    Some(was.kib_per_second.map_or(seen, |old| (old + seen) / 2))
}

/// The log entries for a change. Progress alone is not logged.
fn changes(old: &Overview, new: &Overview) -> Vec<String> {
    let name = &new.resource;
    let mut entries = Vec::new();
    if old.summary != new.summary {
        entries.push(new.summary.clone());
    }
    let (before, after) = (old.problems(), new.problems());
    for (problems, others, label) in [(&after, &before, ""), (&before, &after, "resolved: ")] {
        let known: BTreeSet<_> = others.iter().map(Problem::identity).collect();
        let changed = problems.iter().filter(|p| !known.contains(&p.identity()));
        entries.extend(changed.map(|p| format!("{name}: {label}{}", p.text)));
    }
    entries
}
