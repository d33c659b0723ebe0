//! State files that say whether an arbiter or an operator decides where a resource is active.

use std::path::{Path, PathBuf};

use ha_core::placement::Resource;
use ha_core::stored;

/// The name of the file with this node's copy of the arbiter's record. [`noted`] returns its path.
pub const ARBITER_RECORD_FILE: &str = stored::ARBITER.name;

/// Returns the path of this node's copy of the arbiter's record. Intended for `failover-agent`.
#[must_use]
pub fn noted(state_dir: &Path, resource: &str) -> PathBuf {
    state_dir.join(resource).join(ARBITER_RECORD_FILE)
}

/// Returns the path of the file that puts a resource in manual mode. Intended for `failover-agent`.
#[must_use]
pub fn by_hand(state_dir: &Path, resource: &str) -> PathBuf {
    state_dir.join(resource).join(stored::BY_HAND.name)
}

/// Whether the resource has an arbiter's record, but this node has no copy of it and is not in
/// manual mode. This is the value of [`Facts::record_unseen`](ha_core::model::facts::Facts::record_unseen).
pub(crate) fn is_arbiter_record_unread(state_dir: &Path, resource: &Resource) -> bool {
    let name = &resource.name;
    resource.has_record() && !noted(state_dir, name).exists() && !by_hand(state_dir, name).exists()
}
