//! What pruning decides about one snapshot.

use btrfs_ops::retention::Reason;
use serde::{Deserialize, Serialize};

/// Whether a snapshot is kept, and why.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PruneDecision {
    /// The container's name.
    pub container: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// False if the snapshot was deleted, or would be in a dry run.
    pub keep: bool,
    /// The reasons, such as `"daily"` or `{"pinned": "last-common"}` in JSON.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<serde_json::Value>"))]
    pub reasons: Vec<PruneReason>,
    /// The target that holds the snapshot; absent for the pruned repository itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// A reason to keep or delete a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PruneReason {
    /// A retained incremental stream depends on the snapshot.
    #[serde(rename = "needed-by-a-kept-one")]
    ParentOfRetained,
    /// A retained stream has a broken chain, so none of the container's snapshots is deleted.
    #[serde(rename = "not-known")]
    BrokenChain,
    /// The target lacks the snapshot, which is yet to be sent, or has inherited a received UUID.
    #[serde(rename = "not-sent")]
    NotSent,
    /// The policy or a pin decided.
    #[serde(untagged)]
    Policy(Reason),
}

impl PruneDecision {
    pub(crate) fn retain(&mut self, reason: PruneReason) {
        if !self.keep {
            self.keep = true;
            self.reasons = vec![reason];
        }
    }
}
