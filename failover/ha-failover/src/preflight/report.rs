//! What the preflight checks examine, and what they report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use ha_core::finding::Finding;
use ha_core::model::facts::{Facts, Role};
use ha_core::model::readiness::Blocks;
use ha_core::placement::Resource;

/// The preflight result for one resource on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Report {
    /// The checks that failed.
    pub findings: Vec<Finding>,
    /// Whether the containers' requirements were checked. False on the active node, and on a
    /// standby that has not received them.
    pub requirements_checked: bool,
    /// The age in seconds of the oldest fence device test; `None` if there was none.
    pub fence_age_s: Option<u64>,
    /// The age in seconds of liblxc's verdict on the containers' configurations; `None` if there
    /// was none.
    pub liblxc_age_s: Option<u64>,
    /// The age in seconds of the last [rehearsal](super::rehearse); `None` if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rehearsal_age_s: Option<u64>,
    /// The node is active, and its state directory, store or disk is failing.
    pub failing: bool,
}

/// One node's reports, by resource.
pub(crate) type Reports = BTreeMap<String, Report>;

/// A resource and this node's facts about it.
pub(crate) type Subject<'a> = (&'a Resource, &'a Facts);

impl Report {
    /// The first finding that would make a failover to this node fail now.
    pub(crate) fn obstacle(&self) -> Option<&Finding> {
        self.findings
            .iter()
            .find(|f| f.blocks() >= Blocks::Failover)
    }
}

pub(super) fn is_active(facts: &Facts) -> bool {
    facts.drbd.as_ref().is_some_and(|d| d.role == Role::Primary)
}
