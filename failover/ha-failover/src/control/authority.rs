//! Refuses manual operations while `failover-agent` or Pacemaker controls a resource.
//!
//! Operations and their dry runs share these checks, on real and on simulated nodes.

use super::backend::Controllers;
use super::cluster::Cluster;
use super::{agent, pacemaker};
use crate::base::finding::Refusal;
use crate::model::request::Request;
use crate::node::cib::Control;
use crate::placement::Resource;
use crate::state::arbiter::noted;

/// The name of a switchover in a refusal.
pub(crate) const SWITCH: &str = "switch";

impl Controllers {
    /// The agent is left out unless `asks_agent` is set, because a hung one delays its answer.
    fn observe(cluster: &Cluster, resource: &Resource, asks_agent: bool) -> Self {
        let name = &resource.name;
        if let Some(simulation) = &cluster.simulation {
            return simulation.conditions(&cluster.name).controllers;
        }
        let engine = resource.engine().filter(|_| asks_agent);
        Controllers {
            agent: engine.and_then(|_| agent::status(name)),
            has_noted_record: asks_agent
                && noted(&cluster.placement.local.state_dir, name).exists(),
            pacemaker: Control::of(name, &cluster.name),
        }
    }
}

pub(crate) fn refuse(cluster: &Cluster, resource: &Resource, request: &Request) -> Option<Refusal> {
    if cluster.for_agent || !(request.serves() || *request == Request::Down) {
        return None;
    }
    let seen = Controllers::observe(cluster, resource, request.serves());
    agent::in_charge(seen.agent, seen.has_noted_record, resource, request)
        .or_else(|| pacemaker::in_charge(&seen.pacemaker?, resource, &cluster.name, request.name()))
}

pub(crate) fn refuse_switchover(cluster: &Cluster, resource: &Resource) -> Option<Refusal> {
    let seen = Controllers::observe(cluster, resource, resource.by_quorum());
    (seen.pacemaker)
        .and_then(|control| pacemaker::in_charge(&control, resource, &cluster.name, SWITCH))
        .or_else(|| agent::frozen(&seen.agent?, resource, SWITCH))
}

/// The reason why boot and shutdown skip a resource, if Pacemaker manages it.
pub(crate) fn managed_by_pacemaker(cluster: &Cluster, resource: &Resource) -> Option<String> {
    Some(
        Controllers::observe(cluster, resource, false)
            .pacemaker?
            .skip_reason(),
    )
}
