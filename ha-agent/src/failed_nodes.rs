//! The nodes that exhausted a container's restarts, kept in the store for the next active node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ha_failover::ledger::STORE_DIR;
use node_ops::files;

use crate::error::{Error, Result};

const FILE: &str = "unwell.json";

/// The nodes, and what was wrong on each.
pub(super) type FailedNodes = BTreeMap<String, String>;

fn file(mount: &Path) -> PathBuf {
    mount.join(STORE_DIR).join(FILE)
}

/// What is noted in the store that is mounted there. What cannot be read is no reason against a
/// node.
pub(super) fn read(mount: &Path) -> FailedNodes {
    let bytes = std::fs::read(file(mount)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Notes that a container fails its health check on `node`.
///
/// # Errors
///
/// If the store is not writable. Without the entry the service could flap between nodes.
pub(super) fn add(mount: &Path, node: &str, why: &str) -> Result<()> {
    let mut all = read(mount);
    all.insert(node.to_owned(), why.to_owned());
    let text = serde_json::to_vec(&all).map_err(|e| Error::io(FILE, e.into()))?;
    Ok(files::replace(&file(mount), &text)?)
}

/// All is well again.
pub(super) fn forget(mount: &Path) {
    // Without it nothing is to be forgotten.
    let _ = std::fs::remove_file(file(mount));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn it_is_in_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let mount = dir.path();
        assert!(add(mount, "node1", "it has ended").is_err(), "no store");
        std::fs::create_dir(mount.join(STORE_DIR)).unwrap();
        assert!(read(mount).is_empty());
        add(mount, "node1", "it has ended").unwrap();
        add(mount, "node2", "no answer").unwrap();
        assert_eq!(read(mount)["node1"], "it has ended");
        assert_eq!(read(mount).len(), 2);
        forget(mount);
        assert!(read(mount).is_empty());
    }
}
