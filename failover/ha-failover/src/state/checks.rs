//! The results of verify and scrub. They are kept in the store, so they follow the active node.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ledger::STORE_DIR;
use crate::base::error::Result;
use crate::base::files::{read_json, write_json};
use crate::base::{clock, human};

/// The kinds of integrity check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum CheckKind {
    /// DRBD compares the replicas.
    Verify,
    /// Btrfs compares the active replica with its checksums.
    Scrub,
}

impl fmt::Display for CheckKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CheckKind::Verify => "verify",
            CheckKind::Scrub => "scrub",
        })
    }
}

/// When and how a check completed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CheckSummary {
    /// The check.
    pub kind: CheckKind,
    /// The node that was active.
    pub node: String,
    /// When it completed, in seconds since 1970.
    pub finished: i64,
    /// Whether it left no differences and no damage.
    pub clean: bool,
}

impl CheckSummary {
    /// Describes a check that has just completed.
    #[doc(hidden)]
    #[must_use]
    pub fn new(kind: CheckKind, node: &str, clean: bool) -> Self {
        CheckSummary {
            kind,
            node: node.to_owned(),
            finished: now_unix_seconds(),
            clean,
        }
    }

    /// Returns the time since the check completed. A time in the future counts by its distance, so
    /// that a wrong clock cannot postpone checks indefinitely.
    #[must_use]
    pub fn age(&self) -> Duration {
        Duration::from_secs(now_unix_seconds().abs_diff(self.finished))
    }
}

impl fmt::Display for CheckSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = match (self.kind, self.clean) {
            (CheckKind::Verify, true) => "no differences",
            (CheckKind::Verify, false) => "found differences",
            (CheckKind::Scrub, true) => "no damage",
            (CheckKind::Scrub, false) => "found damage",
        };
        write!(
            f,
            "last {}: {} ago on {}, {result}",
            self.kind,
            human::duration(self.age()),
            self.node
        )
    }
}

/// The result of a completed check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CheckResult {
    /// When and how it completed.
    pub summary: CheckSummary,
    /// The peers whose replicas differ.
    pub peers: BTreeSet<String>,
    /// The blocks that differ between the replicas.
    pub differences: Affected,
    /// The blocks of the active replica that fail their checksums or cannot be read.
    pub damage: Affected,
    /// The errors that a scrub has repaired.
    pub repaired: u64,
    /// What Btrfs's checksums say about the active replica.
    pub active_replica: Integrity,
    /// The peers whose differing blocks were overwritten, because each is unused or intact on the active node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub resynced: BTreeSet<String>,
}

/// The state of a replica according to Btrfs's checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Integrity {
    /// All checksums match.
    Intact,
    /// At least one block is damaged.
    Damaged,
    /// All checksums match, but they may not cover every block that differs.
    Inconclusive,
    /// No scrub has completed as part of this check.
    NotChecked,
}

/// What a set of blocks is used for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Affected {
    /// The size of all the blocks.
    pub bytes: u64,
    /// The part that holds Btrfs metadata.
    pub metadata_bytes: u64,
    /// The part that is free space.
    pub unused_bytes: u64,
    /// The part whose use was not determined. If there is any, `files` may be incomplete.
    pub unknown_bytes: u64,
    /// The files with data in these blocks.
    pub files: BTreeSet<AffectedFile>,
}

impl Affected {
    pub(crate) fn add(&mut self, other: Affected) {
        self.bytes += other.bytes;
        self.metadata_bytes += other.metadata_bytes;
        self.unused_bytes += other.unused_bytes;
        self.unknown_bytes += other.unknown_bytes;
        self.files.extend(other.files);
    }

    pub(crate) fn are_all_blocks_unused(&self) -> bool {
        self.unused_bytes == self.bytes && self.files.is_empty()
    }

    /// Whether each block is unused or has a checksum.
    pub(crate) fn is_checksummed(&self) -> bool {
        self.unknown_bytes == 0 && self.files.iter().all(|file| file.checksummed)
    }

    /// Whether this damage accounts for all `differences` that are in use, so that the other replica is the good one.
    pub(crate) fn explains_differences(&self, differences: &Self) -> bool {
        let used_bytes = |blocks: &Self| blocks.bytes.saturating_sub(blocks.unused_bytes);
        differences.unknown_bytes + differences.metadata_bytes == 0
            && differences.files.is_subset(&self.files)
            && used_bytes(self) >= used_bytes(differences)
    }

    /// Whether a block that is in use may be in both sets.
    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        !self.are_all_blocks_unused()
            && !other.are_all_blocks_unused()
            && (self.unknown_bytes + other.unknown_bytes > 0
                || self.metadata_bytes.min(other.metadata_bytes) > 0
                || !self.files.is_disjoint(&other.files))
    }
}

/// A file with a differing or damaged block.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AffectedFile {
    /// Its path, with unprintable bytes escaped.
    pub path: String,
    /// Whether Btrfs has checksums of its data.
    pub checksummed: bool,
}

/// The position up to which an unfinished verify or scrub has found no differences or damage. A
/// later run resumes there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// Identifies the disks that `position` refers to.
    scope: String,
    position: u64,
    /// When the checkpoint was saved, in seconds since 1970.
    saved: i64,
}

impl Checkpoint {
    const VALID_FOR_SECONDS: u64 = 7 * 86_400;

    pub(crate) fn new(scope: &str, position: u64) -> Self {
        Checkpoint {
            scope: scope.to_owned(),
            position,
            saved: now_unix_seconds(),
        }
    }

    pub(crate) fn predates_this_boot(&self) -> bool {
        let age = now_unix_seconds().abs_diff(self.saved);
        clock::since_boot().map_or(true, |milliseconds| age >= milliseconds / 1000)
    }

    pub(crate) fn resume_position_for(&self, scope: &str) -> Option<u64> {
        let is_checkpoint_valid = self.scope == scope
            && now_unix_seconds().abs_diff(self.saved) < Self::VALID_FOR_SECONDS;
        is_checkpoint_valid.then_some(self.position)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct CheckRecord {
    pub(crate) last: Option<CheckResult>,
    pub(crate) checkpoint: Option<Checkpoint>,
}

impl CheckRecord {
    /// Reads the record of a verify or scrub from the store at `mount`. An unreadable record counts
    /// as empty, which makes the check due.
    pub(crate) fn read(mount: &Path, kind: CheckKind) -> Self {
        read_json(&check_record_path(mount, kind))
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// Returns the differing blocks that the last verify found and did not resync. Returns `None`
    /// while a later verify is unfinished, because that verify may have found more.
    pub(crate) fn unresolved_differences(self) -> Option<Affected> {
        let last_result = self.last.filter(|_| self.checkpoint.is_none())?;
        (last_result.resynced != last_result.peers).then_some(last_result.differences)
    }

    pub(crate) fn write(&self, mount: &Path, kind: CheckKind) -> Result<()> {
        write_json(&check_record_path(mount, kind), self)
    }
}

pub(crate) fn last_check_summaries(mount: &Path) -> Vec<CheckSummary> {
    [CheckKind::Verify, CheckKind::Scrub]
        .into_iter()
        .filter_map(|kind| Some(CheckRecord::read(mount, kind).last?.summary))
        .collect()
}

fn check_record_path(mount: &Path, kind: CheckKind) -> PathBuf {
    mount.join(STORE_DIR).join(format!("{kind}.json"))
}

fn now_unix_seconds() -> i64 {
    jiff::Timestamp::now().as_second()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One block for each word: `free`, `tree`, `?`, or a file, which has no checksums if it starts with `+`.
    fn blocks(words: &str) -> Affected {
        let mut all = Affected::default();
        for word in words.split_whitespace() {
            all.bytes += 1;
            match word {
                "free" => all.unused_bytes += 1,
                "tree" => all.metadata_bytes += 1,
                "?" => all.unknown_bytes += 1,
                _ => {
                    _ = all.files.insert(AffectedFile {
                        path: word.into(),
                        checksummed: !word.starts_with('+'),
                    })
                }
            }
        }
        all
    }

    #[test]
    fn known_damage_explains_verify_differences_only_if_it_covers_each_differing_block() {
        for (differences, damage, explains) in [
            ("a b free", "a b", true),
            ("a b", "a c", false),
            ("a a", "a", false),
            ("a ?", "a b", false),
            ("a tree", "a tree", false),
        ] {
            assert_eq!(
                blocks(damage).explains_differences(&blocks(differences)),
                explains,
                "{differences} / {damage}"
            );
        }
    }

    #[test]
    fn a_peer_is_overwritten_only_if_every_differing_block_is_unused_or_intact() {
        for (differences, damage, overlap, checksummed) in [
            ("free free", "a ?", false, true),
            ("free a tree", "", false, true),
            ("a tree", "b free", false, true),
            ("a b", "b", true, true),
            ("a", "b ?", true, true),
            ("tree", "tree", true, true),
            ("free ?", "", false, false),
            ("free ?", "a", true, false),
            ("a +b", "", false, false),
        ] {
            let seen = (
                blocks(damage).may_overlap(&blocks(differences)),
                blocks(differences).is_checksummed(),
            );
            assert_eq!(seen, (overlap, checksummed), "{differences} / {damage}");
        }
    }
}
