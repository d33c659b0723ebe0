//! Refuses manual operations while `failover-agent` or Pacemaker controls a resource.
//!
//! Operations and their dry runs share these checks. A simulated cluster has neither controller.

use super::cluster::Cluster;
use super::{agent, pacemaker};
use crate::base::finding::Refusal;
use crate::model::request::Request;
use crate::placement::Resource;

/// The name of a switchover in a refusal.
pub(crate) const SWITCH: &str = "switch";

pub(crate) fn refuse(cluster: &Cluster, resource: &Resource, request: &Request) -> Option<Refusal> {
    if cluster.for_agent || cluster.is_simulated() {
        return None;
    }
    agent::in_charge(&cluster.placement.local.state_dir, resource, request)
        .or_else(|| pacemaker::in_charge(resource, &cluster.name, request.name()))
}

pub(crate) fn refuse_switchover(cluster: &Cluster, resource: &Resource) -> Option<Refusal> {
    if cluster.is_simulated() {
        return None;
    }
    pacemaker::in_charge(resource, &cluster.name, SWITCH)
        .or_else(|| agent::frozen(resource, SWITCH))
}

/// The reason why boot and shutdown skip a resource, if Pacemaker manages it.
pub(crate) fn managed_by_pacemaker(cluster: &Cluster, resource: &str) -> Option<String> {
    if cluster.is_simulated() {
        return None;
    }
    pacemaker::left_to(resource, &cluster.name)
}
