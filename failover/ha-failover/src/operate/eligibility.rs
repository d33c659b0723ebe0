//! Which node is active, and which could take over.

use super::survey::{preflight_all, survey_node};
use super::switch_planning::{require_node, switch_refusal};
use crate::control::cluster::Cluster;
use crate::status::{self, Overview, why_not};
use ha_core::error::Result;
use ha_core::finding::{Code, Finding, Refusal};
use ha_core::model::plan::settle;
use ha_core::model::readiness::Blocks;

/// Whether a node runs a resource or could run it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Eligibility {
    /// Active: the node is Primary, and the store is mounted and writable.
    Serves,
    /// A standby that could take over.
    CouldServe,
    /// The node could not take over, because of these findings.
    CannotServe(Refusal),
}

/// Explains whether `node`, by default this one, could take over a resource.
///
/// # Errors
///
/// [`ErrorKind::Peer`](crate::ErrorKind::Peer) if the node is unreachable;
/// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the resource has no such node.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, operate::{self, Eligibility}};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// match operate::why(&cluster, "r0", Some("node2"))? {
///     Eligibility::CannotServe(refusal) => println!("{refusal}"),
///     _ => println!("node2 can run r0"),
/// }
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover why")]
pub fn why(cluster: &Cluster, resource: &str, node: Option<&str>) -> Result<Eligibility> {
    let resource = cluster.placement.resource(resource)?;
    let node = node.unwrap_or(&cluster.name);
    require_node(resource, node)?;
    let state = survey_node(cluster, resource, node)?;
    let held = (state.facts.drbd.as_ref()).is_some_and(|drbd| drbd.suspended.is_some());
    if state.is_primary() && state.facts.mount.store.is_some() && !held {
        return Ok(Eligibility::Serves);
    }
    let mut refused = why_not(&state.facts, resource);
    let mut hazards = state.facts.hazards(resource);
    hazards.retain(|finding| finding.blocks() >= Blocks::Failover);
    let answers = preflight_all(cluster, Some(&resource.name));
    let report = answers
        .report(node, resource)
        .into_iter()
        .flat_map(|r| &r.findings);
    let findings = report.filter(|f| f.blocks() >= Blocks::Switchover).cloned();
    let findings: Vec<_> = findings.chain(hazards).collect();
    if !findings.is_empty() {
        let all = refused.get_or_insert_with(|| switch_refusal(resource, Vec::new()));
        all.findings.extend(findings);
        settle(&mut all.findings);
    }
    // Only the status has the agent's own reasons.
    if refused.is_none() && resource.automatic.is_some() {
        let (_, overviews) = status::survey(cluster, Some(&resource.name))?;
        let problems = overviews.iter().flat_map(Overview::problems);
        let findings: Vec<_> = problems
            .filter(|it| it.code == Some(Code::AgentRefuses) && it.node.as_deref() == Some(node))
            .map(|it| {
                Finding::error(
                    Code::AgentRefuses,
                    node,
                    &it.text,
                    "see `failover-agent status` there",
                )
            })
            .collect();
        refused = (!findings.is_empty()).then(|| switch_refusal(resource, findings));
    }
    Ok(refused.map_or(Eligibility::CouldServe, Eligibility::CannotServe))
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
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use ha_failover::Cluster;
    ///
    /// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
    /// for overview in cluster.status()? {
    ///     println!("{}", overview.headline());
    ///     for problem in overview.problems() {
    ///         println!("  {}", problem.text);
    ///     }
    /// }
    /// # Ok::<(), ha_failover::Error>(())
    /// ```
    #[doc(alias = "failover status")]
    pub fn status(&self) -> Result<Vec<Overview>> {
        Ok(status::survey(self, None)?.1)
    }
}
