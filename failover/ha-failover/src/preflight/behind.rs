//! The nodes that were unreachable during a configuration change, and have not caught up.

use std::collections::BTreeSet;
use std::path::Path;

use ha_core::error::Result;
use ha_core::files::{read_json, write_json};
use ha_core::finding::{Code, Finding, Severity};
use ha_core::placement::Resource;
use ha_core::remedy::{Subcommand as Run, advice};
use ha_core::stored;

const FILE: &str = stored::BEHIND.name;

/// Reads this node's list.
#[must_use]
pub fn nodes(state_dir: &Path) -> BTreeSet<String> {
    read_json(&state_dir.join(FILE))
        .ok()
        .flatten()
        .unwrap_or_default()
}

/// Replaces this node's list.
///
/// # Errors
///
/// [`ErrorKind::State`](crate::ErrorKind::State) if it cannot be written.
pub fn record(state_dir: &Path, nodes: &BTreeSet<String>) -> Result<()> {
    write_json(&state_dir.join(FILE), nodes)
}

pub(super) fn findings(nodes: &BTreeSet<String>, resource: &Resource) -> Vec<Finding> {
    let finding = |node| {
        Finding::new(
            Severity::Warning,
            Code::NodeBehind,
            node,
            format!("{node} is behind: it has missed a configuration change"),
            advice!("run {} when it is reachable", Run::Apply.alone()),
        )
    };
    nodes
        .iter()
        .filter(|node| resource.nodes.contains_key(*node))
        .map(finding)
        .collect()
}
