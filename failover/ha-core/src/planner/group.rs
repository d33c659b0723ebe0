//! Plans a switchover of several resources: drains a node, or moves every resource to its preferred
//! node.
//!
//! As with one resource, each node does its part: the target node waits, and the active node
//! releases. Both nodes print the same complete plan. If any resource cannot move, nothing is
//! planned.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::finding::{Code, Finding, Refusal};
use crate::model::facts::{Facts, Role};
use crate::model::plan::Plan;
use crate::model::request::{Armed, Request};
use crate::placement::{Resource, listed};
use crate::planner::plan;

/// A request for all resources at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "request")]
#[non_exhaustive]
pub enum GroupRequest {
    /// Drain a node.
    #[non_exhaustive]
    Evacuate {
        /// The node to be emptied.
        node: String,
    },
    /// Switch each resource over to its preferred node.
    Balance,
}

impl GroupRequest {
    /// Creates a [`GroupRequest::Evacuate`] that drains `node`.
    #[must_use]
    pub fn evacuate(node: &str) -> Self {
        GroupRequest::Evacuate {
            node: node.to_owned(),
        }
    }

    /// Returns the request's name on the command line.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            GroupRequest::Evacuate { .. } => "evacuate",
            GroupRequest::Balance => "balance",
        }
    }

    /// Returns the node that should serve `resource`, or `None` if the request does not concern it.
    fn target_node<'a>(&self, resource: &'a Resource) -> Option<&'a str> {
        match self {
            GroupRequest::Evacuate { node } if resource.has_data(node) => {
                resource.others(node).first().copied()
            }
            GroupRequest::Evacuate { .. } => None,
            GroupRequest::Balance => Some(&resource.owner),
        }
    }
}

impl fmt::Display for GroupRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupRequest::Evacuate { node } => write!(f, "evacuate {node}"),
            GroupRequest::Balance => f.write_str("balance"),
        }
    }
}

/// The plans that this node runs for a request that concerns all resources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct GroupPlan {
    /// The request for which the plans were made.
    pub group: GroupRequest,
    /// The node on which the plans run.
    pub node: String,
    /// The plans for the resources that this node takes over.
    pub takes: Vec<Plan>,
    /// The plans for the resources that this node releases. They run at the same time as `takes`.
    pub gives: Vec<Plan>,
    /// The resources that need no action, and why.
    pub stays: Vec<(String, String)>,
}

impl GroupPlan {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.takes.iter().chain(&self.gives).all(Plan::is_empty)
    }
}

impl fmt::Display for GroupPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "plan: {} on {}", self.group, self.node)?;
        for (resource, why) in &self.stays {
            write!(f, "\n  {resource}: {why}")?;
        }
        if self.takes.len() + self.gives.len() > 1 {
            write!(f, "\n  in parallel:")?;
        }
        let mut plans = self.takes.iter().chain(&self.gives);
        plans.try_for_each(|plan| write!(f, "\n{plan}"))
    }
}

/// What the peer reports about a resource before a switchover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerReport {
    /// The digest of the peer's placement, if known.
    pub placement: Option<String>,
    /// Whether the peer is waiting to take over the resource.
    pub armed: Armed,
}

/// Plans a request for all resources, or refuses it with the findings of all of them.
///
/// This does no I/O. `peer_report` returns what the peer reports about a resource.
///
/// # Errors
///
/// One [`Refusal`] for each resource that cannot be moved; then nothing is planned.
pub fn plan_group(
    resources: &[(&Facts, &Resource)],
    group: &GroupRequest,
    peer_report: &dyn Fn(&str) -> PeerReport,
) -> Result<GroupPlan, Vec<Refusal>> {
    let node = resources
        .first()
        .map_or_else(String::new, |(facts, _)| facts.node.clone());
    let mut refusals = Vec::new();
    let (mut takes, mut gives, mut stays) = (Vec::new(), Vec::new(), Vec::new());
    let placement_nodes: BTreeSet<&String> =
        resources.iter().flat_map(|(_, r)| r.nodes.keys()).collect();
    if let GroupRequest::Evacuate { node: drained } = group
        && !placement_nodes.contains(drained)
    {
        let placement_nodes: Vec<_> = placement_nodes.into_iter().collect();
        return Err(vec![Refusal {
            request: group.name().to_owned(),
            resource: drained.clone(),
            findings: vec![Finding::error(
                Code::NodeNotInPlacement,
                drained,
                "the placement has no node of this name",
                format!("its nodes are {}", listed(&placement_nodes)),
            )],
        }]);
    }
    for (facts, resource) in resources {
        let Some(target) = group.target_node(resource) else {
            stays.push((resource.name.clone(), "not on that node".into()));
            continue;
        };
        let is_target = facts.node == target;
        let is_interrupted =
            |request: &str| facts.open.as_ref().is_some_and(|o| o.request == request);
        let is_primary = facts.drbd.as_ref().is_some_and(|d| d.role == Role::Primary);
        let primary_peer = facts.drbd.as_ref().and_then(|d| d.primary_peer());
        let active_node = if is_primary {
            Some(facts.node.as_str())
        } else {
            primary_peer
        };
        // A drain moves only the resources that are active on the drained node.
        let must_leave = |node: &str| match group {
            GroupRequest::Evacuate { node: drained } => node == drained,
            GroupRequest::Balance => node != target,
        };
        let report_from_peer = peer_report(&resource.name);
        let request =
            if is_target && (primary_peer.is_some_and(must_leave) || is_interrupted("handover")) {
                Request::handover(report_from_peer.placement)
            } else if !is_target
                && ((is_primary && must_leave(&facts.node)) || is_interrupted("release"))
            {
                Request::Release {
                    to: Some(target.to_owned()),
                    peer_placement: report_from_peer.placement,
                    peer_armed: report_from_peer.armed,
                }
            } else if let Some(active_node) = active_node {
                let no_action_reason = if must_leave(active_node) {
                    format!("switches over from {active_node} to {target}")
                } else {
                    format!("already active on {active_node}")
                };
                stays.push((resource.name.clone(), no_action_reason));
                continue;
            } else if facts.ledger.handed_back {
                stays.push((resource.name.clone(), "left to other tools".into()));
                continue;
            } else {
                refusals.push(Refusal {
                    request: group.name().to_owned(),
                    resource: resource.name.clone(),
                    findings: vec![Finding::error(
                        Code::NobodyServes,
                        &resource.name,
                        "no active node is known, so there is nothing to switch over",
                        format!(
                            "`failover status {}` on the other nodes; start it first",
                            resource.name
                        ),
                    )],
                });
                continue;
            };
        match plan(facts, resource, &request) {
            Ok(plan) if is_target => takes.push(plan),
            Ok(plan) => gives.push(plan),
            Err(refusal) => refusals.push(refusal),
        }
    }
    if refusals.is_empty() {
        Ok(GroupPlan {
            group: group.clone(),
            node,
            takes,
            gives,
            stays,
        })
    } else {
        Err(refusals)
    }
}
