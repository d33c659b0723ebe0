//! The placement with which each resource is operated, and handles for its jobs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ha_failover::{Cluster, Node, Resource};

use super::state_files::StateFiles;
use crate::host::Name;
use crate::runtime::locked;

/// Creating a handle parses drbd.conf, so enough for a reading and both probes are made in advance.
const HANDLES: usize = 3;

pub(crate) type Catalog = BTreeMap<Name, Arc<Entry>>;

pub(crate) struct Entry {
    pub(super) cluster: Cluster,
    pub(crate) resource: Arc<Resource>,
    idle: Mutex<Vec<Node>>,
}

impl Entry {
    pub(super) fn with_node<T>(&self, work: impl FnOnce(&mut Node) -> T) -> ha_failover::Result<T> {
        let idle = locked(&self.idle).pop();
        let mut node = idle.map_or_else(|| self.cluster.node(&self.resource.name), Ok)?;
        node.ask_holders(false);
        let result = work(&mut node);
        locked(&self.idle).push(node);
        Ok(result)
    }

    pub(super) fn files(&self) -> StateFiles<'_> {
        StateFiles {
            state_dir: &self.cluster.placement().local.state_dir,
            store: &self.resource.name,
        }
    }
}

/// Covers all resources of this node, including those in manual mode.
pub(super) fn build(cluster: &Cluster) -> ha_failover::Result<Catalog> {
    let resources = cluster.placement().resources.iter();
    let here = resources.filter(|resource| resource.nodes.contains_key(cluster.name()));
    let names: Vec<_> = here
        .flat_map(|resource| [resource.name.as_str(); HANDLES])
        .collect();
    let mut catalog = Catalog::new();
    for node in cluster.nodes(&names)? {
        let entry = catalog
            .entry(node.resource().name.as_str().into())
            .or_insert_with(|| {
                Arc::new(Entry {
                    cluster: cluster.clone(),
                    resource: Arc::new(node.resource().clone()),
                    idle: Mutex::default(),
                })
            });
        locked(&entry.idle).push(node);
    }
    Ok(catalog)
}
