//! The verdict that a replica may be damaged, and so must not be the source of a resync.

use serde::{Deserialize, Serialize};

use super::checks::Affected;
use crate::base::clock::wall_clock;

/// The verdict that this node's replica may be damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// When the verdict was recorded, by this node's wall clock.
    pub since: String,
    /// Why the replica is suspected.
    pub reason: DamageReason,
    /// The blocks that differ from the peer's; `None` if they are not all known.
    pub blocks: Option<Affected>,
}

/// Why a replica is suspected of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DamageReason {
    /// A check has found damage here while the replicas differed.
    FoundDamaged,
    /// A verify has found differences that Btrfs's checksums cannot judge.
    Inconclusive,
    /// A verify has found differences, and has not judged which replica is correct yet.
    VerifyUnfinished,
    /// The node has taken over with a replica that differed from the active one.
    TookOver,
    /// The node was promoted without its peer, and has not read the store's record of the last verify yet.
    TakeoverUnfinished,
    /// The reason is unknown: the verdict's file is unreadable, or another release of this program
    /// wrote it.
    #[serde(other)]
    Unknown,
}

impl Damage {
    /// Creates a verdict of the present time.
    pub fn new(reason: DamageReason, blocks: Option<Affected>) -> Self {
        Damage {
            since: wall_clock(),
            reason,
            blocks,
        }
    }

    /// Whether a Btrfs scrub can tell if the suspected blocks are damaged: each of them is unused,
    /// or has a checksum.
    #[must_use]
    pub fn scrub_can_decide(&self) -> bool {
        self.blocks.as_ref().is_some_and(Affected::is_checksummed)
    }

    /// Whether a scrub can confirm or refute the verdict, and no check has found damage yet.
    pub fn awaits_scrub(&self) -> bool {
        self.scrub_can_decide() && self.reason != DamageReason::FoundDamaged
    }
}
