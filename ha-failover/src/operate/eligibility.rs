//! Which node is active, and which could take over.

use super::survey::{preflight_all, survey_node};
use super::switch_planning::{require_node, switch_refusal};
use crate::base::error::Result;
use crate::base::finding::Refusal;
use crate::control::cluster::Cluster;
use crate::model::plan::settle;
use crate::status::{self, Overview, why_not};

/// What a node could do for a resource now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It is Primary, has the store mounted, and can write to it.
    Serves,
    /// It does not serve, and could.
    CouldServe,
    /// It could not serve: all findings against it.
    CannotServe(Refusal),
}

/// Whether a node serves a resource or could serve it now, and why not.
///
/// # Errors
///
/// [`ErrorKind::Peer`] when the node cannot be reached, [`ErrorKind::Usage`] when the resource has no such node.
pub fn why(cluster: &Cluster, resource: &str, node: Option<&str>) -> Result<Standing> {
    let resource = cluster.placement.resource(resource)?;
    let node = node.unwrap_or(&cluster.name);
    require_node(resource, node)?;
    let state = survey_node(cluster, resource, node)?;
    let held = (state.facts.drbd.as_ref()).is_some_and(|drbd| drbd.suspended.is_some());
    if state.is_primary() && state.facts.mount.store.is_some() && !held {
        return Ok(Standing::Serves);
    }
    let mut refused = why_not(&state.facts, resource);
    let answers = preflight_all(cluster, Some(&resource.name));
    if let Some(report) = answers
        .report(node, resource)
        .filter(|r| !r.findings.is_empty())
    {
        let all = refused.get_or_insert_with(|| switch_refusal(resource, Vec::new()));
        all.findings.extend(report.findings.iter().cloned());
        settle(&mut all.findings);
    }
    Ok(refused.map_or(Standing::CouldServe, Standing::CannotServe))
}

impl Cluster {
    /// Returns the cluster-wide status of each resource of this node, as `failover status` shows it.
    ///
    /// Queries all peers, and includes preflight checks and the agents' health. An unreachable peer
    /// is part of the result, and can delay it by 20 s.
    ///
    /// # Errors
    ///
    /// Those of [`status::status`].
    pub fn status(&self) -> Result<Vec<Overview>> {
        Ok(status::survey(self, None)?.1)
    }
}
