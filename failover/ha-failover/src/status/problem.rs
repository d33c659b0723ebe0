//! The problems of a resource, and the detection of those that concern replication.

use serde::{Deserialize, Deserializer, Serialize};

use ha_core::finding::{Code, Finding};
use ha_core::human;
use ha_core::model::facts::{Disk, Drbd, Replication, Role};
use ha_core::model::readiness::{Blocks, Rule};
use ha_core::placement::Resource;
use ha_core::remedy::{Advice, Remedy, Subcommand as Run, advice};

/// A problem of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Problem {
    /// The kind of problem.
    pub kind: ProblemKind,
    /// The affected node, if known.
    pub node: Option<String>,
    /// The affected volume, if any.
    pub volume: Option<u16>,
    /// The code of the finding behind it, if there is one and this release knows it.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "known_code"
    )]
    pub code: Option<Code>,
    /// The problem and its remedy, as text.
    pub text: String,
    /// The commands that `text` recommends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
}

/// The words of `text` without its counters. Digits in names and volume numbers are kept.
fn without_counters(text: &str) -> String {
    let mut previous = "";
    let words = text.split_whitespace().filter(|word| {
        let is_volume = std::mem::replace(&mut previous, word) == "volume";
        is_volume || word.contains(char::is_alphabetic)
    });
    words.collect::<Vec<_>>().join(" ")
}

fn known_code<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Code>, D::Error> {
    let name = Option::<String>::deserialize(from)?;
    Ok(Code::ALL
        .iter()
        .copied()
        .find(|code| name.as_deref() == Some(code.as_str())))
}

/// The kinds of problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// The replication link to the node is down.
    Disconnected,
    /// The node's disk is not UpToDate.
    Disk,
    /// The node is the target of a resync.
    Resync,
    /// The node's replica differs, and no resync is running.
    OutOfSync,
    /// The node cannot take over, for a reason that no other problem states.
    CannotTakeOver,
    /// The node has not reported its status.
    Unreachable,
    /// Any other problem.
    #[serde(other)]
    Other,
}

impl Problem {
    pub(super) fn new(kind: ProblemKind, node: Option<&str>, text: impl Into<Advice>) -> Self {
        let Advice { text, remedies } = text.into();
        Problem {
            kind,
            node: node.map(str::to_owned),
            volume: None,
            code: None,
            text,
            remedies,
        }
    }

    /// A problem of `node` that does not concern replication.
    pub(super) fn on(node: &str, code: Code, text: impl Into<Advice>) -> Self {
        Problem {
            code: Some(code),
            ..Problem::new(ProblemKind::Other, Some(node), text)
        }
    }

    pub(crate) fn found(node: &str, finding: &Finding) -> Self {
        Problem {
            remedies: finding.remedies.clone(),
            ..Problem::on(node, finding.code, crate::preflight::line(node, finding))
        }
    }

    /// A line from a node whose release sends no more.
    pub(super) fn untyped(text: impl Into<Advice>) -> Self {
        Problem::new(ProblemKind::Other, None, text)
    }

    /// What it keeps its node from doing.
    pub(super) fn blocks(&self) -> Blocks {
        self.code
            .map_or(Blocks::Nothing, |code| Rule::of(code).blocks)
    }

    /// An opaque key that stays the same while only the problem's progress or counters change.
    #[must_use]
    pub fn identity(&self) -> String {
        if self.has_progress() {
            format!("{:?}", (self.kind, &self.node, self.volume))
        } else {
            without_counters(&self.text)
        }
    }

    /// Whether the text states an amount of data that is out of sync.
    pub(super) fn has_progress(&self) -> bool {
        matches!(self.kind, ProblemKind::Resync | ProblemKind::OutOfSync)
    }
}

/// The problems of links and replicas that the node `here` observes.
pub(super) fn replication_problems(resource: &Resource, here: &str, drbd: &Drbd) -> Vec<Problem> {
    let mut problems = link_problems(&resource.name, here, drbd);
    for (&number, volume) in &drbd.volumes {
        let mut add = |kind, node: &str, mut text: Advice| {
            if drbd.volumes.len() > 1 {
                text = advice!("volume {number}: {}", text);
            }
            problems.push(Problem {
                volume: Some(number),
                ..Problem::new(kind, Some(node), text)
            });
        };
        let replicas = || {
            let connected = drbd.copies().filter(|(_, p)| p.connected());
            connected.filter_map(|(n, p)| Some((n, p.volumes.get(&number)?)))
        };
        let is_target = replicas().any(|(_, v)| v.replication == Replication::SyncTarget);
        if volume.disk != Disk::UpToDate && !is_target && resource.has_data(here) {
            add(
                ProblemKind::Disk,
                here,
                advice!("the disk of {here} is {}", volume.disk.to_string()),
            );
        }
        for (peer, replica) in replicas() {
            let resync = |from: &str, to: &str| match replica.out_of_sync_kib {
                Some(kib) => advice!("resync from {from} to {to}, {} left", human::kib(kib)),
                None => format!("resync from {from} to {to}").into(),
            };
            let both_current = volume.disk == Disk::UpToDate && drbd.unconfirmed_by(peer).is_none();
            match (replica.replication, replica.out_of_sync_kib) {
                // The peer has all data; DRBD only waits for its report.
                (Replication::SyncSource, _) if replica.has_all() => {}
                (Replication::SyncSource, _) => add(ProblemKind::Resync, peer, resync(here, peer)),
                (Replication::SyncTarget, _) => add(ProblemKind::Resync, here, resync(peer, here)),
                _ if replica.disk != Disk::UpToDate => {
                    add(
                        ProblemKind::Disk,
                        peer,
                        advice!("the disk of {peer} is {}", replica.disk.to_string()),
                    );
                }
                (_, Some(kib @ 1..)) if both_current => {
                    let (name, size) = (&resource.name, human::kib(kib));
                    let text = advice!(
                        "{size} differ between {here} and {peer}, and no resync is running: determine the correct replica, then run {} on the node with the wrong one",
                        Run::Resync.of(name).with_consent("--accept")
                    );
                    add(ProblemKind::OutOfSync, peer, text);
                }
                _ => {}
            }
        }
    }
    problems
}

fn link_problems(name: &str, here: &str, drbd: &Drbd) -> Vec<Problem> {
    let replicates = drbd.copies().any(|(_, p)| p.connected());
    let disconnected = drbd.peers.iter().filter(|(_, p)| !p.connected());
    let problems = disconnected.map(|(peer, facts)| {
        let impact = if facts.diskless {
            ": its quorum vote is missing".to_owned()
        } else if drbd.role != Role::Primary || drbd.suspended.is_some() {
            String::new()
        } else if replicates {
            ": it misses new writes".to_owned()
        } else {
            format!(": new writes are only on {here}")
        };
        let text = if facts.given_up() {
            advice!(
                "{peer} is not connected (StandAlone){impact}. Check `failover status {name}` on {peer}; \
                 unless both nodes have written, {} reconnects them. If DRBD drops the connection again, the \
                 kernel log says why; a node that was restored from an image needs `wipe-metadata`",
                Run::Up.of(name).on(here)
            )
        } else {
            format!("{peer} is not connected{impact}").into()
        };
        Problem::new(ProblemKind::Disconnected, Some(peer), text)
    });
    problems.collect()
}
