//! The nodes that exhausted a container's restarts, kept in the store for the next active node.

use std::path::Path;

use ha_core::model::records::ledger::STORE_DIR;
use ha_core::stored;
use node_ops::files;

use super::state_files::{read_json, remove};
use crate::error::{Error, Result};
use crate::host::FailedNodes;

const FILE: &str = stored::UNWELL.name;

/// A list that cannot be read rules out no node.
pub(super) fn read(mount: &Path) -> FailedNodes {
    read_json(&mount.join(STORE_DIR).join(FILE)).unwrap_or_default()
}

pub(super) fn write(mount: &Path, failed: &FailedNodes) -> Result<()> {
    let path = mount.join(STORE_DIR).join(FILE);
    if failed.is_empty() {
        return remove(&path);
    }
    let text = serde_json::to_vec(failed).map_err(|e| Error::io(FILE, e.into()))?;
    Ok(files::replace(&path, &text)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn failed_nodes_are_written_only_if_the_store_directory_exists() {
        let dir = tempfile::tempdir().unwrap();
        let failed = FailedNodes::from([("node1".into(), "it has exited".into())]);
        assert!(write(dir.path(), &failed).is_err());
        std::fs::create_dir(dir.path().join(STORE_DIR)).unwrap();
        for list in [failed, FailedNodes::new()] {
            write(dir.path(), &list).unwrap();
            assert_eq!(read(dir.path()), list);
        }
    }
}
