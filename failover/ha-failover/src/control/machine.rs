//! What a [`Cluster`] asks of the machine as a whole, real or simulated.

use std::collections::BTreeMap;

use ha_core::error::Result;
use ha_core::finding::Finding;
use ha_core::model::preflight::{Published, Reuse};
use ha_core::placement::Resource;
use ha_node::journal::HistoryEntry;

use super::agent::Health;
use super::backend::{Backend, Controllers};
use super::cluster::Cluster;
use crate::preflight::{Reports, Subject};

/// The machine of the node that a [`Cluster`] is on. A [`Backend`] is one of its resources.
pub(crate) trait Machine: Send + Sync {
    fn backends(&self, cluster: &Cluster, resources: &[&str]) -> Result<Vec<Box<dyn Backend>>>;

    /// Fails on a machine that must not touch the host, which `what` would.
    fn require_host(&self, what: &str) -> Result<()>;

    /// Starts maintenance, or ends it if there is no reason.
    fn set_maintenance(&self, cluster: &Cluster, reason: Option<&str>) -> Result<()>;

    /// Fails if an operation could not write its first record.
    fn can_record(&self, cluster: &Cluster, resource: &str) -> Result<()>;

    /// The agent is left out unless `asks_agent` is set, because a hung one delays its answer.
    fn controllers(&self, cluster: &Cluster, resource: &Resource, asks_agent: bool) -> Controllers;

    /// What the agent reports, for each resource that needs it.
    fn agents(&self, cluster: &Cluster) -> BTreeMap<String, Health>;

    /// The earlier operations; none if the journal is unreadable, which the status reports.
    fn history(&self, cluster: &Cluster, resource: &str) -> Vec<HistoryEntry>;

    /// The requirements of the resources whose store is mounted here and responds.
    fn requirements(&self, subjects: &[Subject<'_>]) -> Published;

    /// What would keep this node from starting the containers after a handover.
    fn handover_obstacles(&self, cluster: &Cluster, subject: Subject<'_>) -> Vec<Finding>;

    /// Runs all preflight checks. Requirements that are not in `published` are taken from the state directory.
    fn preflight(
        &self,
        cluster: &Cluster,
        subjects: &[Subject<'_>],
        agents: &BTreeMap<String, Health>,
        published: &Published,
        reuse: Reuse,
    ) -> Reports;
}
