//! Applies the preflight checks of the containers' requirements to trees.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ha_failover::placement::{Placement, Resource};
use ha_failover::preflight;

use super::lxc::{Kind, LxcFile};
use super::lxc_checks::{PACKAGED_INCLUDES, bridges};
use super::report::{Finding, Severity};
use super::tree::Tree;

/// What the containers need and a node lacks, and what the trees cannot show.
pub(super) fn findings(
    trees: &BTreeMap<String, Tree>,
    placement: Option<&Placement>,
) -> Vec<Finding> {
    let resources = placement.map_or(&[][..], |placement| &placement.resources);
    let (mut found, mut configured) = (Vec::new(), BTreeSet::new());
    for home in trees.values() {
        for file in &home.lxc {
            let Kind::Container(name) = &file.kind else {
                continue;
            };
            configured.insert(name);
            let path = on_node(home, &file.file);
            let lists = |resource: &&Resource| resource.containers.iter().any(|c| c.name == *name);
            let store = resources
                .iter()
                .find(|resource| path.starts_with(&resource.mount));
            let (mut nodes, mut stores) = (vec![home], Vec::new());
            let others = trees.values().filter(|tree| tree.name != home.name);
            if let Some(resource) = store.or_else(|| resources.iter().find(lists)) {
                nodes.extend(others.filter(|tree| has_replica(resource, tree)));
                stores.extend(resources.iter().map(|resource| resource.mount.clone()));
            } else if placement.is_none() {
                nodes.extend(others);
                stores.extend(path.parent().map(Path::to_owned));
            } else {
                // It is in no store, so it never runs on another node.
                continue;
            }
            found.extend(of_container(
                name,
                file,
                &nodes,
                &stores,
                placement.is_some(),
            ));
        }
    }
    let placed = resources.iter().flat_map(|resource| &resource.containers);
    for container in placed.filter(|c| !c.guest && !configured.contains(&c.name)) {
        let what = format!(
            "container {}, whose configuration is in no tree",
            container.name
        );
        found.push(not_checked(
            None,
            &what,
            "put its configuration into the active node's tree",
        ));
    }
    let needs_bridge = trees.values().any(|tree| !bridges(tree).is_empty());
    for tree in trees
        .values()
        .filter(|tree| needs_bridge && tree.network.is_none())
    {
        let remedy = "put etc/network/interfaces into the tree; it may be empty if another program defines the bridges";
        found.push(not_checked(Some(tree), "the containers' bridges", remedy));
    }
    found
}

/// `nodes` begins with the tree that has `file`. Unless `knows_stores`, a file that one node lacks may be in a store.
fn of_container(
    name: &str,
    file: &LxcFile,
    nodes: &[&Tree],
    stores: &[PathBuf],
    knows_stores: bool,
) -> Vec<Finding> {
    let home = nodes[0];
    let config = file.flattened(&home.root);
    let items = file.config.expanded(&home.root).into_iter();
    let includes = items.filter(|item| item.key == "lxc.include");
    let mut includes: Vec<_> = includes.map(|item| PathBuf::from(item.value)).collect();
    includes.retain(|path| !path.starts_with(Path::new("/").join(PACKAGED_INCLUDES)));
    let roots: Vec<_> = nodes.iter().map(|tree| tree.root.clone()).collect();
    let (mut found, mut unchecked) = (Vec::new(), BTreeSet::new());
    for tree in nodes {
        let report =
            preflight::Report::of_tree(name, &config, &includes, &tree.root, &roots, stores);
        for mut finding in report.findings {
            finding.evidence = bounded_read::excerpt(&finding.evidence).into_owned();
            if finding.severity != ha_failover::Severity::Error {
                unchecked.insert(finding.evidence);
                continue;
            }
            let mut finding = Finding::of_node(&tree.name, finding);
            if !knows_stores {
                finding.severity = Severity::Warning;
                finding.remedy += "; if it is in a store, pass `--placement`";
            }
            found.push(finding);
        }
    }
    if !unchecked.is_empty() {
        let what = format!(
            "what container {name} needs and the trees cannot show: {}",
            Vec::from_iter(unchecked).join(", ")
        );
        let remedy = "put these files into the tree of each node, or run `doctor` without `--tree` on a node";
        found.push(not_checked(None, &what, remedy));
    }
    found
}

fn has_replica(resource: &Resource, tree: &Tree) -> bool {
    let mut nodes = resource.nodes.keys();
    nodes.any(|node| drbd_conf::same_host(node, &tree.name) && resource.has_data(node))
}

/// The path that a file of a tree has on its node.
fn on_node(tree: &Tree, file: &Path) -> PathBuf {
    Path::new("/").join(file.strip_prefix(&tree.root).unwrap_or(file))
}

fn not_checked(tree: Option<&Tree>, what: &str, remedy: &str) -> Finding {
    Finding {
        code: "not-checked".into(),
        severity: Severity::Warning,
        node: tree.map(|tree| tree.name.clone()),
        message: format!("not checked: {what}"),
        evidence: Vec::new(),
        remedy: remedy.into(),
    }
}
