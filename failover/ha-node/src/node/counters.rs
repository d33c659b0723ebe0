//! What is only shown and decides nothing: counters, and how far long work is.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::node::containers::usage::ContainerUsage;
use ha_core::exec::journal::HistoryEntry;
use ha_core::human;

/// The progress of a verify, scrub or balance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Job {
    /// The kind of job.
    pub kind: JobKind,
    /// The remaining work: block groups for a balance, otherwise KiB.
    pub left: u64,
    /// The total work, in the same unit.
    pub total: u64,
    /// The remaining work when the job was first observed.
    pub left_at_first: u64,
    /// Seconds since the job was first observed.
    pub seen_for: f64,
}

/// The kinds of [`Job`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum JobKind {
    /// A DRBD online verify.
    Verify,
    /// A Btrfs scrub.
    Scrub,
    /// A Btrfs balance.
    Balance,
}

impl fmt::Display for JobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            JobKind::Verify => "verify",
            JobKind::Scrub => "scrub",
            JobKind::Balance => "balance",
        })
    }
}

impl Job {
    /// Creates a newly observed job.
    #[must_use]
    pub fn new(kind: JobKind, left: u64, total: u64) -> Self {
        Job {
            kind,
            left,
            total,
            left_at_first: left,
            seen_for: 0.0,
        }
    }

    /// The part that is done, in percent.
    #[must_use]
    pub fn percent(&self) -> u64 {
        let done = self.total.saturating_sub(self.left);
        done.saturating_mul(100)
            .checked_div(self.total)
            .unwrap_or(0)
    }

    fn per_second(&self) -> Option<f64> {
        let done = self.left_at_first.saturating_sub(self.left);
        (done > 0 && self.seen_for > 0.0).then(|| done as f64 / self.seen_for)
    }

    /// Its average speed, with the unit; `None` before it was seen to advance.
    #[must_use]
    pub fn speed(&self) -> Option<String> {
        self.per_second().map(|rate| match self.kind {
            JobKind::Balance => format!("{:.1} block groups/min", rate * 60.0),
            _ => format!("{}/s", human::bytes((rate * 1024.0) as u64)),
        })
    }

    /// The remaining seconds at that speed.
    #[must_use]
    pub fn seconds(&self) -> Option<u64> {
        Some((self.left as f64 / self.per_second()?) as u64)
    }

    /// Derives the job's rate from its state in `before`, which was `seconds` ago.
    pub fn follows(&mut self, before: &[Job], seconds: f64) {
        // A scrub finds more to do when more is written.
        let done = |job: &Job| job.total.saturating_sub(job.left);
        let same = |was: &&Job| was.kind == self.kind && done(was) <= done(self);
        if let Some(was) = before.iter().find(same) {
            (self.left_at_first, self.seen_for) = (was.left_at_first, was.seen_for + seconds);
        }
    }
}

/// Counters of a store on one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Counters {
    /// Bytes read from and written to the disk of each volume, since it was attached.
    pub disks: BTreeMap<u32, [u64; 2]>,
    /// Bytes received from and sent to each other node, for each volume, since they connected.
    pub peers: BTreeMap<String, BTreeMap<u32, [u64; 2]>>,
    /// DRBD's promotion score; 0 means that the node cannot be promoted.
    pub promotion_score: Option<u32>,
    /// Bytes of the mounted store that belong to no block group.
    pub unallocated: Option<u64>,
    /// What each container of the mounted store uses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub containers: BTreeMap<String, ContainerUsage>,
    /// Statistics from the operation journal.
    pub operations: Operations,
}

/// The operations of a node's journal. The counts do not fall when old files of the journal are
/// deleted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Operations {
    /// How many have ended, by request and outcome.
    pub ended: BTreeMap<String, BTreeMap<String, u64>>,
    /// How long their steps took, by the step's name.
    pub steps: BTreeMap<String, Durations>,
    /// The last one of each request, oldest first.
    pub last: Vec<Operation>,
    /// When the last one began that is counted.
    #[serde(skip)]
    counted: Option<String>,
}

/// A summary of a [`HistoryEntry`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Operation {
    /// When it began, as RFC 3339.
    pub began: String,
    /// The request, e.g. `takeover`. An activation by the agent without a node failure counts as
    /// `start`.
    pub request: String,
    /// The node that was active before, if the operation has moved the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The reason given for the operation.
    pub reason: Option<String>,
    /// `None` while it runs, and after an interruption until the next one begins.
    pub outcome: Option<String>,
    /// The downtime in milliseconds.
    pub gap_ms: Option<u64>,
    /// The steps with problems.
    pub trouble: Vec<String>,
}

/// A histogram of times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Durations {
    /// Cumulative counts for the buckets of [`Durations::LIMITS_MS`].
    pub within: [u64; 7],
    /// The number of samples.
    pub count: u64,
    /// The sum of the samples in milliseconds.
    pub sum_ms: u64,
}

impl Durations {
    /// The upper ends of the buckets.
    pub const LIMITS_MS: [u64; 7] = [10, 100, 500, 2000, 10_000, 30_000, 120_000];

    /// Creates a histogram with one sample.
    #[must_use]
    pub fn of(ms: u64) -> Self {
        Durations {
            within: Self::LIMITS_MS.map(|limit| u64::from(ms <= limit)),
            count: 1,
            sum_ms: ms,
        }
    }

    /// Adds the samples of another histogram.
    pub fn merge(&mut self, other: &Durations) {
        let ours = self
            .within
            .iter_mut()
            .chain([&mut self.count, &mut self.sum_ms]);
        for (ours, theirs) in ours.zip(other.within.iter().chain([&other.count, &other.sum_ms])) {
            *ours = ours.saturating_add(*theirs);
        }
    }
}

impl Operations {
    /// Whether a history reaches back to the last operation that was counted.
    #[must_use]
    pub fn is_continued_by(&self, history: &[HistoryEntry]) -> bool {
        (history.iter()).any(|past| self.counted.as_ref() == Some(&past.began))
    }

    /// Counts what is new in a history.
    pub fn take_in(&mut self, history: &[HistoryEntry]) {
        let known = |past: &HistoryEntry| self.counted.as_ref() == Some(&past.began);
        let new = history.iter().rposition(known).map_or(0, |at| at + 1);
        for (at, past) in history.iter().enumerate().skip(new) {
            let cut_short = (at + 1 < history.len()).then(|| "unknown".to_owned());
            let outcome = past.outcome.clone().or(cut_short);
            let request = if past.routine {
                "start"
            } else {
                past.request.as_str()
            };
            self.last.retain(|last| last.request != request);
            self.last.push(Operation {
                began: past.began.clone(),
                request: request.to_owned(),
                from: past.from.clone(),
                reason: past.reason.clone(),
                outcome: outcome.clone(),
                gap_ms: past.gap_ms,
                trouble: past.trouble.clone(),
            });
            let Some(outcome) = outcome else {
                continue;
            };
            self.counted = Some(past.began.clone());
            let outcomes = self.ended.entry(request.to_owned()).or_default();
            *outcomes.entry(outcome).or_default() += 1;
            for (step, ms) in past.steps.iter().filter_map(|s| Some((s.step, s.ms?))) {
                let times = self.steps.entry(step.to_owned()).or_default();
                times.merge(&Durations::of(ms));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operation_is_counted_once_after_it_has_ended() {
        let past = |began: &str, outcome: Option<&str>| HistoryEntry {
            began: began.into(),
            request: "start".into(),
            outcome: outcome.map(str::to_owned),
            from: None,
            to: None,
            reason: None,
            evidence: None,
            trouble: Vec::new(),
            ms: None,
            gap_ms: None,
            steps: Vec::new(),
            routine: false,
        };
        let done = |began| past(began, Some("done"));
        let mut all = Operations::default();
        for (history, count) in [
            (vec![done("5"), past("6", None)], 1),
            (vec![done("5"), done("6")], 2),
            (vec![done("5"), done("6")], 2),
            // The oldest file has gone, and the clock was set back.
            (vec![done("6"), past("1", None), done("2")], 3),
        ] {
            all.take_in(&history);
            assert_eq!(all.ended["start"]["done"], count);
            assert_eq!(all.last[0].began, history[history.len() - 1].began);
        }
        assert_eq!(all.ended["start"]["unknown"], 1);
    }

    #[test]
    fn job_has_a_time_estimate_only_after_it_has_made_progress() {
        let mut job = Job::new(JobKind::Balance, 10, 20);
        for (left, seconds) in [(10, None), (8, Some(240)), (8, Some(360)), (19, None)] {
            let before = std::mem::replace(&mut job, Job::new(JobKind::Balance, left, 20));
            job.follows(&[before], 30.0);
            assert_eq!(job.seconds(), seconds);
        }
    }
}
