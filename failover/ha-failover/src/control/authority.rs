//! Refuses manual operations while `failover-agent` or Pacemaker controls a resource.
//!
//! Operations and their dry runs share these checks, on real and on simulated nodes.

use super::cluster::Cluster;
use super::{agent, pacemaker};
use ha_core::finding::Refusal;
use ha_core::model::request::Request;
use ha_core::placement::Resource;

/// The name of a switchover in a refusal.
pub(crate) const SWITCH: &str = "switch";

pub(crate) fn refuse(cluster: &Cluster, resource: &Resource, request: &Request) -> Option<Refusal> {
    if cluster.for_agent || !(request.serves() || *request == Request::Down) {
        return None;
    }
    let seen = cluster
        .machine
        .controllers(cluster, resource, request.serves());
    agent::in_charge(seen.agent, seen.has_noted_record, resource, request)
        .or_else(|| pacemaker::in_charge(&seen.pacemaker?, resource, &cluster.name, request.name()))
}

pub(crate) fn refuse_switchover(cluster: &Cluster, resource: &Resource) -> Option<Refusal> {
    let seen = cluster
        .machine
        .controllers(cluster, resource, resource.by_quorum());
    (seen.pacemaker)
        .and_then(|control| pacemaker::in_charge(&control, resource, &cluster.name, SWITCH))
        .or_else(|| agent::frozen(&seen.agent?, resource, SWITCH))
}

/// The reason why boot and shutdown skip a resource, if Pacemaker manages it.
pub(crate) fn managed_by_pacemaker(cluster: &Cluster, resource: &Resource) -> Option<String> {
    Some(
        cluster
            .machine
            .controllers(cluster, resource, false)
            .pacemaker?
            .skip_reason(),
    )
}
