//! The data of one picture, and the changes since the previous one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Figures, Job};
use crate::base::exit;
use crate::base::finding::Severity;
use crate::control::agent::Health;
use crate::model::facts::{Facts, Replication};
use crate::status::{Overview, Status, rank, why_not};

/// Events that are kept.
const EVENTS: usize = 200;

/// The state of all stores at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Picture {
    /// The node that looked.
    pub node: String,
    /// When, as RFC 3339.
    pub at: String,
    /// Why there is no newer picture.
    #[serde(default)]
    pub trouble: Option<String>,
    /// The stores, in the order of the placement.
    pub stores: Vec<Store>,
    /// What has changed since the first picture, oldest first.
    #[serde(default)]
    pub events: Vec<String>,
}

/// One store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Store {
    /// The answers of its nodes.
    pub overview: Overview,
    /// Resyncs that run.
    #[serde(default)]
    pub syncs: Vec<Sync>,
    /// Other long work on the node that looked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<Job>,
    /// The state of each container on the node that looked, if it serves.
    #[serde(default)]
    pub containers: BTreeMap<String, String>,
    /// A command that is working on it now.
    #[serde(default)]
    pub working: Option<String>,
    /// What the node that looks sees of it; only where it was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub facts: Option<Box<Facts>>,
    /// The agent of that node, if it needs one; only with the facts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<Health>,
    /// Its counters there; only with the facts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub figures: Option<Figures>,
    /// The codes of the findings that keep that node from taking over; only with the facts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub findings: BTreeSet<String>,
}

/// A resync between the node that looked and another one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sync {
    /// The source of the data.
    pub from: String,
    /// The node that receives it.
    pub to: String,
    /// The volume.
    pub volume: u16,
    /// The remaining amount.
    pub left_kib: u64,
    /// The size of the volume.
    pub size_kib: u64,
    /// The amount copied per second, if known.
    #[serde(default)]
    pub kib_per_second: Option<u64>,
}

impl Sync {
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
    /// What a node shows of a store: its own state, beside those of all nodes.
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
            figures: None,
            findings: findings
                .filter(|f| f.severity == Severity::Error)
                .chain(preflight)
                .map(|f| f.code.to_string())
                .collect(),
        }
    }

    /// Removes the facts, and what comes only with them.
    pub fn drop_facts(&mut self) {
        (self.facts, self.agent, self.figures) = (None, None, None);
        self.findings.clear();
    }
}

fn syncs(node: &str, status: &Status) -> Vec<Sync> {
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
            all.push(Sync {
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

impl Picture {
    /// All stores as a node saw them at a time.
    #[must_use]
    pub fn new(node: &str, at: String, stores: Vec<Store>) -> Self {
        Picture {
            node: node.to_owned(),
            at,
            stores,
            ..Self::default()
        }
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

    /// When, as `12:00:05`.
    #[must_use]
    pub fn clock(&self) -> &str {
        self.at.get(11..19).unwrap_or(&self.at)
    }

    /// Whether it has the same content as another one, ignoring their age.
    #[must_use]
    pub fn tells(&self, other: &Picture) -> bool {
        let timeless = |picture: &Picture| {
            let mut picture = picture.clone();
            picture.at.clear();
            let stores = picture.stores.iter_mut();
            for store in stores {
                store.drop_facts();
                for view in store.overview.nodes.values_mut() {
                    // The findings are in `degraded` as well.
                    (view.age_ms, view.preflight) = (0, None);
                }
            }
            picture
        };
        timeless(self) == timeless(other)
    }

    /// Makes this picture the successor of another one: keeps the earlier events, and adds new ones.
    pub fn follows(&mut self, before: &Picture, seconds: f64) {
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
                let news = changes(&old.overview, &store.overview);
                events.extend(news.into_iter().map(|text| format!("{clock}  {text}")));
            }
        }
        events.drain(..events.len().saturating_sub(EVENTS));
        self.events = events;
    }
}

/// The average of the previous and the current speed, so that the remaining
/// time does not jump.
fn speed(was: &Sync, now: &Sync, seconds: f64) -> Option<u64> {
    #[allow(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a speed for people"
    )]
    let seen = (was.left_kib.checked_sub(now.left_kib)? as f64 / seconds.max(0.1)) as u64;
    Some(was.kib_per_second.map_or(seen, |old| (old + seen) / 2))
}

/// A text without its counters. The digits in a name, and the number of a volume, say what it is about.
fn words(text: &str) -> Vec<&str> {
    let mut before = "";
    let words = text.split_whitespace().filter(|word| {
        let names = std::mem::replace(&mut before, word) == "volume";
        names || word.contains(char::is_alphabetic)
    });
    words.collect()
}

/// The reported changes; changed counters are not reported.
fn changes(old: &Overview, new: &Overview) -> Vec<String> {
    let name = &new.resource;
    let mut all = Vec::new();
    if words(&old.summary) != words(&new.summary) {
        all.push(new.summary.clone());
    }
    let known = |list: &[String], text: &str| list.iter().any(|t| words(t) == words(text));
    let came = new
        .degraded
        .iter()
        .filter(|text| !known(&old.degraded, text));
    all.extend(came.map(|text| format!("{name}: {text}")));
    let went = old
        .degraded
        .iter()
        .filter(|text| !known(&new.degraded, text));
    all.extend(went.map(|text| format!("{name}: no longer: {text}")));
    all
}
