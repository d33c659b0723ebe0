//! Observes this node.

use std::path::Path;

use super::local::Status;
use crate::control::agent::Health;
use crate::control::cluster::Cluster;
use crate::preflight::{Reuse, Subject};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::placement::{Placement, Resource};

/// Reads the status of this node's resources, or of `only` one. Changes nothing.
///
/// # Errors
///
/// [`ErrorKind::Placement`] when the placement, or the resource, does not have this node; [`ErrorKind::Permission`] for
/// users other than root, who can read almost nothing.
pub fn status(cluster: &Cluster, only: Option<&str>) -> Result<Vec<Status>> {
    look(cluster, only, false)
}

/// Like [`status`], for operators and monitoring systems: with the warnings of [`Status::warn`] and this node's
/// [`preflight`](crate::preflight) findings. Waits up to 2 s for the agent, and up to 8 s for the first test of a fence device.
///
/// # Errors
///
/// Those of [`status`].
pub fn with_warnings(cluster: &Cluster, only: Option<&str>) -> Result<Vec<Status>> {
    let mut all = status(cluster, only)?;
    let agents = Health::ask(cluster);
    let subjects = subjects(&all);
    let published = cluster.machine.requirements(&subjects);
    let reports = cluster
        .machine
        .preflight(cluster, &subjects, &agents, &published, Reuse::Recent);
    for one in &mut all {
        one.warn(agents.get(&one.resource.name));
        one.set_preflight(reports.get(&one.resource.name));
    }
    Ok(all)
}

pub(crate) fn subjects(all: &[Status]) -> Vec<Subject<'_>> {
    all.iter().map(|one| (&one.resource, &one.facts)).collect()
}

/// Like [`status`], with the holders of the store where a plan needs them.
pub(crate) fn look(cluster: &Cluster, only: Option<&str>, holders: bool) -> Result<Vec<Status>> {
    let placement = cluster.placement();
    let resources = resources_of(placement, cluster.path(), cluster.name(), only)?;
    let names: Vec<&str> = resources.iter().map(|r| r.name.as_str()).collect();
    let all = cluster.observe(&names, holders)?;
    let seen = resources.into_iter().zip(all).map(|(resource, facts)| {
        let mut facts = facts?;
        facts.as_root("status")?;
        let working = facts.working.take();
        Ok(Status::during(resource, facts, working))
    });
    seen.collect()
}

/// The resources to examine: the named one, or all that this node has.
pub(super) fn resources_of<'a>(
    placement: &'a Placement,
    path: &Path,
    name: &str,
    only: Option<&str>,
) -> Result<Vec<&'a Resource>> {
    let wanted: Vec<&Resource> = match only {
        Some(only) => vec![placement.resource(only)?],
        None => placement.resources.iter().collect(),
    };
    let here: Vec<&Resource> = wanted
        .iter()
        .copied()
        .filter(|r| r.nodes.contains_key(name))
        .collect();
    if !here.is_empty() {
        return Ok(here);
    }
    let mut nodes: Vec<&str> = wanted
        .iter()
        .flat_map(|r| r.nodes.keys().map(String::as_str))
        .collect();
    nodes.sort_unstable();
    nodes.dedup();
    let of = only.map(|o| format!(" of {o}")).unwrap_or_default();
    Err(Error::new(
        ErrorKind::Placement,
        format!(
            "this host is called `{name}`, which is not a node{of} in {}; its nodes are {}",
            path.display(),
            nodes.join(", ")
        ),
    )
    .remedy("run it on one of them; if this host is one of them under another name: `failover --node NAME status`"))
}
