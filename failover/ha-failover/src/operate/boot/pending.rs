//! Marks resources whose boot has not finished.

use std::fs;
use std::path::PathBuf;

use node_ops::files;

use ha_core::model::request::Request;
use ha_core::runtime;
use ha_core::stored;
use ha_node::journal::HistoryEntry;
use ha_node::node::Node;

/// Has a file for each resource with an unfinished boot. Its content is [`last_intervention`] at that boot.
const PENDING: &str = stored::BOOT_PENDING.name;

pub(super) fn marker(name: &str) -> PathBuf {
    runtime::resolve(PENDING).join(name)
}

/// Identifies the last operation by which an operator took charge of the resource.
pub(super) fn last_intervention(node: &Node) -> String {
    let harmless = [Request::Boot, Request::Up, Request::Start, Request::Reload].map(|r| r.name());
    let intervenes = |op: &HistoryEntry| !harmless.contains(&op.request.as_str());
    let latest = node
        .records()
        .latest_history(|latest| latest.iter().any(intervenes));
    let last = latest.unwrap_or_default().into_iter().rfind(intervenes);
    last.map_or_else(String::new, |op| format!("{} {}", op.request, op.began))
}

/// Notes that a boot has begun. Without the note it is only not retried.
pub(super) fn arm(node: &Node) {
    let (marker, text) = (marker(&node.resource().name), last_intervention(node));
    let _ = files::make_dirs(&runtime::resolve(PENDING), files::PRIVATE_DIR)
        .and_then(|()| files::replace(&marker, text.as_bytes()));
}

pub(super) fn cancel(name: &str) {
    // It may not exist.
    let _ = fs::remove_file(marker(name));
}
