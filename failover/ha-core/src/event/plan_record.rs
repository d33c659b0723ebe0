//! Plans as they appear in events.
//!
//! [`Plan`] itself cannot be deserialized, because only the planner may create something runnable.

use serde::{Deserialize, Serialize};

use super::switch_plan::SwitchPlan;
use crate::base::finding::Finding;
use crate::model::facts::Before;
use crate::model::plan::{EvidenceNeed, Lasts, Plan, Step, Undo};
use crate::model::request::Request;
use crate::planner::group::{GroupPlan, GroupRequest};

/// A description of a plan. It cannot be executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PlanRecord {
    /// The operation.
    pub request: Request,
    /// The resource.
    pub resource: String,
    /// The node that runs the plan.
    pub node: String,
    /// That node's boot ID.
    pub boot_id: String,
    /// The nodes that must be confirmed off first.
    pub evidence: Vec<EvidenceNeed>,
    /// Warnings.
    pub findings: Vec<Finding>,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The rollback steps, in order.
    pub undo: Vec<Undo>,
    /// The changes that a rollback cannot revert.
    pub lasting: Vec<Lasts>,
    /// The state that a rollback restores.
    #[serde(flatten)]
    pub before: Before,
    /// The interrupted operation that this plan resumes.
    pub resumes: Option<String>,
}

/// A description of both halves of a switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SwitchRecord {
    /// The active node, if there is one.
    pub from: Option<String>,
    /// The target node.
    pub to: String,
    /// The target's plan.
    pub take: PlanRecord,
    /// The active node's plan.
    pub give: Option<PlanRecord>,
}

/// A description of one node's plans for several resources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct GroupRecord {
    /// The operation.
    pub group: GroupRequest,
    /// The node that runs the plans.
    pub node: String,
    /// The plans for resources that become active on it.
    pub takes: Vec<PlanRecord>,
    /// The plans for resources that it releases.
    pub gives: Vec<PlanRecord>,
    /// The resources that need no action, each with the reason.
    pub stays: Vec<(String, String)>,
}

impl From<&Plan> for PlanRecord {
    fn from(plan: &Plan) -> Self {
        let plan = plan.clone();
        PlanRecord {
            request: plan.request,
            resource: plan.resource,
            node: plan.node,
            boot_id: plan.boot_id,
            evidence: plan.evidence,
            findings: plan.findings,
            steps: plan.steps,
            undo: plan.undo,
            lasting: plan.lasting,
            before: plan.before,
            resumes: plan.resumes,
        }
    }
}

impl From<&SwitchPlan> for SwitchRecord {
    fn from(plan: &SwitchPlan) -> Self {
        SwitchRecord {
            from: plan.from.clone(),
            to: plan.to.clone(),
            take: (&plan.take).into(),
            give: plan.give.as_ref().map(Into::into),
        }
    }
}

impl From<&GroupPlan> for GroupRecord {
    fn from(plan: &GroupPlan) -> Self {
        GroupRecord {
            group: plan.group.clone(),
            node: plan.node.clone(),
            takes: plan.takes.iter().map(Into::into).collect(),
            gives: plan.gives.iter().map(Into::into).collect(),
            stays: plan.stays.clone(),
        }
    }
}
