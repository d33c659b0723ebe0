//! Which peers have confirmed, in this boot, that `fencing resource-and-stonith` is in effect there.
//!
//! Each confirmation is an empty file in the runtime directory. A peer that gives its policy up
//! causes a resync to this node first, and the start of a resync removes all confirmations.

use std::fs;
use std::path::PathBuf;

use node_ops::files;

use ha_core::runtime;
use ha_core::stored;

const DIR: &str = stored::CONFIRMED_POLICY.name;

fn dir(resource: &str) -> PathBuf {
    runtime::resolve(DIR).join(resource)
}

/// The node IDs of the peers that have confirmed their policy.
pub(crate) fn peers(resource: &str) -> Vec<u32> {
    let entries = fs::read_dir(dir(resource)).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Records what a peer has said. If the file cannot be created, a takeover is only refused.
pub(crate) fn record(resource: &str, node_id: u32, has_policy: bool) {
    let dir = dir(resource);
    let path = dir.join(node_id.to_string());
    if has_policy {
        let _ = files::make_dirs(&dir, files::PRIVATE_DIR).and_then(|()| files::create_new(&path));
    } else {
        let _ = fs::remove_file(path);
    }
}

pub(crate) fn forget(resource: &str) {
    for node_id in peers(resource) {
        record(resource, node_id, false);
    }
}
