//! Reads this node's record of the configuration that was last applied.

use std::path::Path;

use ha_core::files::read_mirrored;
use ha_core::stored;
use ha_failover::{Placement, Resource, Result};

use crate::base::system;
use crate::protocol::Applied;

pub(crate) const DIRECTORY: &str = stored::CONFIGURATION_DIR;

pub(crate) const RECORD: &str = stored::APPLIED.name;

pub(crate) fn read(state_dir: &Path) -> Result<Option<Applied>> {
    read_mirrored(&state_dir.join(DIRECTORY).join(RECORD))
}

/// Returns `None` also for an unreadable record, so that `apply` can replace it. The planners learn of the damage from
/// [`NodeConfig::is_record_damaged`](crate::protocol::NodeConfig::is_record_damaged).
pub(crate) fn applied(state_dir: &Path) -> Option<Applied> {
    read(state_dir).ok()?
}

/// The resources as they were last applied, or else last used.
pub(crate) fn earlier_resources(state_dir: &Path) -> Vec<Resource> {
    if let Some(applied) = applied(state_dir) {
        return applied.files.resources();
    }
    last_used(state_dir)
        .map(|placement| placement.resources)
        .unwrap_or_default()
}

/// The placement of this node's latest operation.
pub(crate) fn last_used(state_dir: &Path) -> Option<Placement> {
    let mut copies = Vec::from_iter(
        system::entries(state_dir)
            .into_iter()
            .map(|dir| dir.join(stored::LAST_PLACEMENT.name)),
    );
    copies.sort_by_cached_key(|copy| copy.metadata().and_then(|m| m.modified()).ok());
    copies
        .iter()
        .rev()
        .find_map(|copy| Placement::load(copy).ok())
}
