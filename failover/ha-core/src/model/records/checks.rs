//! The results of integrity checks.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::human;

/// The kinds of integrity check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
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

/// What a set of blocks is used for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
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
    /// Adds the blocks and files of `other`.
    pub fn add(&mut self, other: Affected) {
        self.bytes += other.bytes;
        self.metadata_bytes += other.metadata_bytes;
        self.unused_bytes += other.unused_bytes;
        self.unknown_bytes += other.unknown_bytes;
        self.files.extend(other.files);
    }

    /// Whether the file system uses none of the blocks.
    pub fn are_all_blocks_unused(&self) -> bool {
        self.unused_bytes == self.bytes && self.files.is_empty()
    }

    /// Whether each block is unused or has a checksum.
    pub fn is_checksummed(&self) -> bool {
        self.unknown_bytes == 0 && self.files.iter().all(|file| file.checksummed)
    }

    /// Whether this damage accounts for all `differences` that are in use, so that the other replica is the good one.
    pub fn explains_differences(&self, differences: &Self) -> bool {
        let used_bytes = |blocks: &Self| blocks.bytes.saturating_sub(blocks.unused_bytes);
        differences.unknown_bytes + differences.metadata_bytes == 0
            && differences.files.is_subset(&self.files)
            && used_bytes(self) >= used_bytes(differences)
    }

    /// Whether a block that is in use may be in both sets.
    pub fn may_overlap(&self, other: &Self) -> bool {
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
pub struct AffectedFile {
    /// Its path, with unprintable bytes escaped.
    pub path: String,
    /// Whether Btrfs has checksums of its data.
    pub checksummed: bool,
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
