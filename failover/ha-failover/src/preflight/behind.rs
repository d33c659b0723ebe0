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
///
/// # Errors
///
/// If the list exists and cannot be read.
pub fn nodes(state_dir: &Path) -> Result<BTreeSet<String>> {
    Ok(read_json(&state_dir.join(FILE))?.unwrap_or_default())
}

/// Replaces this node's list.
///
/// # Errors
///
/// [`ErrorKind::State`](crate::ErrorKind::State) if it cannot be written.
pub fn record(state_dir: &Path, nodes: &BTreeSet<String>) -> Result<()> {
    write_json(&state_dir.join(FILE), nodes)
}

pub(super) fn findings(nodes: &Result<BTreeSet<String>>, resource: &Resource) -> Vec<Finding> {
    let nodes = match nodes {
        Ok(nodes) => nodes,
        Err(error) => {
            return vec![Finding::new(
                Severity::Warning,
                Code::NodeBehind,
                &resource.name,
                format!(
                    "a node may have missed a configuration change: {}",
                    error.chain()
                ),
                advice!(
                    "run {}, and delete the file if it is still reported",
                    Run::Apply.alone()
                ),
            )];
        }
    };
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
