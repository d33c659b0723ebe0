//! The results of verify and scrub. They are kept in the store, so they follow the active node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use ha_core::clock;
use ha_core::error::Result;
use ha_core::files::{read_json, write_json};
use ha_core::model::records::checks::{Affected, CheckKind, CheckSummary};
use ha_core::model::records::ledger::STORE_DIR;
use ha_core::stored;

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
            saved: jiff::Timestamp::now().as_second(),
        }
    }

    pub(crate) fn predates_this_boot(&self) -> bool {
        let age = jiff::Timestamp::now().as_second().abs_diff(self.saved);
        clock::since_boot().map_or(true, |milliseconds| age >= milliseconds / 1000)
    }

    pub(crate) fn resume_position_for(&self, scope: &str) -> Option<u64> {
        let is_checkpoint_valid = self.scope == scope
            && jiff::Timestamp::now().as_second().abs_diff(self.saved) < Self::VALID_FOR_SECONDS;
        is_checkpoint_valid.then_some(self.position)
    }
}

/// What a store remembers of one kind of check.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CheckRecord {
    /// The result of the last completed check.
    pub last: Option<CheckResult>,
    pub(crate) checkpoint: Option<Checkpoint>,
}

impl CheckRecord {
    /// Reads the record of a verify or scrub from the store at `mount`. An unreadable record counts
    /// as empty, which makes the check due.
    pub fn read(mount: &Path, kind: CheckKind) -> Self {
        Self::try_read(mount, kind).unwrap_or_default()
    }

    /// Like [`CheckRecord::read`], but fails if the record exists and cannot be read.
    pub(crate) fn try_read(mount: &Path, kind: CheckKind) -> Result<Self> {
        Ok(read_json(&check_record_path(mount, kind))?.unwrap_or_default())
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
    let file = match kind {
        CheckKind::Verify => stored::VERIFY,
        CheckKind::Scrub => stored::SCRUB,
    };
    mount.join(STORE_DIR).join(file.name)
}
