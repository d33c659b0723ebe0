//! Recent failovers and switchovers, from the operation journals of all nodes.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::control::cluster::Cluster;
use ha_core::exec::journal::HistoryEntry;
use ha_core::model::action::AWAITS_TAKER;

/// How many failovers are listed.
const LISTED: usize = 10;
/// A stop and a start that are further apart do not belong to one switchover.
const PAIRING_WINDOW_MS: u64 = 60_000;
/// A smaller measured clock offset is rounding and latency.
const MIN_CLOCK_OFFSET_S: u64 = 3;

/// A completed change of the active node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Failover {
    /// When the operation began, as RFC 3339.
    pub at: String,
    /// Whether the change was planned.
    pub kind: FailoverKind,
    /// The previously active node, if known.
    pub from: Option<String>,
    /// The node that became active.
    pub to: String,
    /// The time to stop and start the service, in milliseconds. Excludes failure detection and
    /// fencing; unknown for a switchover whose source is unreachable.
    pub downtime_ms: Option<u64>,
    /// Who requested the change, and why.
    pub reason: Option<String>,
}

/// Whether a change of the active node was planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum FailoverKind {
    /// The active node failed or was isolated.
    Failover,
    /// The active node stopped the service first.
    Switchover,
}

impl fmt::Display for FailoverKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// An operation in which one node became active or stepped down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Transition {
    node: String,
    began: String,
    /// When the store was mounted or unmounted, as Unix time in milliseconds.
    at_ms: i64,
    activates: bool,
    /// The node took over without its peer.
    unplanned: bool,
    from: Option<String>,
    gap_ms: Option<u64>,
    reason: Option<String>,
}

impl Transition {
    /// The latest transitions in a node's history.
    pub(crate) fn recent(node: &str, history: &[HistoryEntry]) -> Vec<Self> {
        let all = history
            .iter()
            .rev()
            .filter_map(|entry| Self::of(node, entry));
        all.take(2 * LISTED).collect()
    }

    /// Whether older operations would add nothing to [`Transition::recent`].
    pub(crate) fn are_recent_in(history: &[HistoryEntry]) -> bool {
        Self::recent("", history).len() == 2 * LISTED
    }

    fn of(node: &str, entry: &HistoryEntry) -> Option<Self> {
        if !matches!(entry.outcome.as_deref()?, "done" | "incomplete") {
            return None;
        }
        let step = entry
            .steps
            .iter()
            .rfind(|s| matches!(s.step, "mount" | "unmount"))?;
        let began: Timestamp = entry.began.parse().ok()?;
        // The target counts its own promotion, for which the source waits.
        let wait = entry
            .steps
            .iter()
            .find(|s| s.step == AWAITS_TAKER)
            .and_then(|s| s.ms);
        Some(Transition {
            node: node.to_owned(),
            began: entry.began.clone(),
            at_ms: began.as_millisecond().saturating_add_unsigned(step.at_ms),
            activates: step.step == "mount",
            unplanned: entry.request == "takeover" && !entry.routine,
            from: entry.from.clone(),
            gap_ms: entry.gap_ms.map(|ms| ms.saturating_sub(wait.unwrap_or(0))),
            reason: entry.reason.clone(),
        })
    }

    /// Corrects the time of a peer whose clock is `ahead_s` seconds ahead.
    pub(super) fn on_local_clock(&self, ahead_s: i64) -> Self {
        let mut corrected = self.clone();
        if ahead_s.unsigned_abs() >= MIN_CLOCK_OFFSET_S {
            corrected.at_ms = self.at_ms.saturating_sub(ahead_s.saturating_mul(1000));
        }
        corrected
    }
}

/// This node's latest transitions; none if its journal is unreadable, which the status reports.
pub(super) fn transitions(cluster: &Cluster, resource: &str) -> Vec<Transition> {
    Transition::recent(cluster.name(), &cluster.machine.history(cluster, resource))
}

/// Pairs the transitions of all nodes. The newest failover comes first.
pub(super) fn merge(mut transitions: Vec<Transition>) -> Vec<Failover> {
    transitions.sort_by_key(|t| t.at_ms);
    let (starts, stops): (Vec<_>, Vec<_>) = transitions.into_iter().partition(|t| t.activates);
    let (mut failovers, mut active) = (Vec::new(), None);
    for start in starts {
        let previous = active
            .replace(start.node.clone())
            .filter(|node| *node != start.node);
        let from = start.from.or(previous);
        let distance = |stop: &&Transition| stop.at_ms.abs_diff(start.at_ms);
        let of_source = stops
            .iter()
            .filter(|stop| Some(&stop.node) == from.as_ref());
        let stop = of_source
            .min_by_key(distance)
            .filter(|stop| distance(stop) <= PAIRING_WINDOW_MS);
        let (kind, downtime_ms) = if start.unplanned {
            (FailoverKind::Failover, start.gap_ms)
        } else if from.is_some() {
            let parts = stop.and_then(|stop| stop.gap_ms).zip(start.gap_ms);
            (
                FailoverKind::Switchover,
                parts.map(|(stop, start)| stop.saturating_add(start)),
            )
        } else {
            continue;
        };
        failovers.push(Failover {
            at: start.began,
            kind,
            from,
            to: start.node,
            downtime_ms,
            reason: start.reason,
        });
    }
    failovers.into_iter().rev().take(LISTED).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transition(node: &str, at_s: i64, activates: bool, gap_ms: u64) -> Transition {
        Transition {
            node: node.into(),
            at_ms: at_s * 1000,
            activates,
            gap_ms: Some(gap_ms),
            ..Transition::default()
        }
    }

    #[test]
    fn journals_of_two_nodes_merge_into_failovers_with_their_downtime() {
        // The clock of node2 is an hour ahead.
        let peer = |at_s: i64, activates, gap_ms| {
            transition("node2", at_s + 3600, activates, gap_ms).on_local_clock(3600)
        };
        let all = merge(vec![
            transition("node1", 0, true, 1),
            transition("node1", 100, false, 300),
            Transition {
                unplanned: true,
                ..transition("node1", 900, true, 700)
            },
            peer(101, true, 500),
            // A restart on the same node is not listed.
            peer(110, false, 1),
            peer(111, true, 1),
        ]);
        let listed: Vec<_> = all
            .iter()
            .map(|f| (f.kind, f.from.as_deref(), f.to.as_str(), f.downtime_ms))
            .collect();
        assert_eq!(
            listed,
            [
                (FailoverKind::Failover, Some("node2"), "node1", Some(700)),
                (FailoverKind::Switchover, Some("node1"), "node2", Some(800))
            ]
        );
    }

    #[test]
    fn switchover_known_from_only_one_journal_has_unknown_downtime() {
        let handover = Transition {
            from: Some("node1".into()),
            ..transition("node2", 0, true, 500)
        };
        assert_eq!(merge(vec![handover])[0].downtime_ms, None);
    }
}
