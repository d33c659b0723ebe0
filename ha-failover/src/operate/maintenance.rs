//! Drains a node and keeps resources off it.

use super::parallel::GroupReport;
use super::perform::internal;
use super::survey::{REPLY_TIMEOUT, survey_node};
use super::switch::switch_from;
use crate::base::error::{Error, Result};
use crate::base::exit;
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::PeerRequest;
use crate::event::Observer;
use crate::placement::Resource;

/// Puts a node into maintenance for this reason: prevents it from starting to serve, then moves away what it serves.
/// Without a reason, maintenance ends; nothing moves back automatically.
///
/// # Errors
///
/// As for [`switch_from`]. What could not be moved is in the report; then the node is in maintenance only if it was
/// before.
pub fn maintenance(
    cluster: &Cluster,
    node: &str,
    reason: Option<&str>,
    observer: &mut dyn Observer,
) -> Result<GroupReport> {
    let resources = &cluster.placement.resources;
    let shares = |r: &&Resource| r.nodes.contains_key(node);
    cluster.placement.has_node(node)?;
    let resource = resources.iter().find(shares);
    let resource = resource.ok_or_else(|| internal("a node without a resource"))?;
    let set = |reason: Option<&str>| {
        if node == cluster.name {
            return cluster.set_maintenance(reason);
        }
        let ask = PeerRequest::Maintenance {
            reason: reason.map(str::to_owned),
        };
        cluster
            .connect(resource, node)?
            .query(&ask, REPLY_TIMEOUT)
            .map(drop)
    };
    if reason.is_none() {
        set(None)?;
        return Ok(GroupReport::new(Vec::new()));
    }
    cluster.guard.ends_in_order();
    let before = survey_node(cluster, resource, node)?.facts.maintenance;
    // It must not start to serve anything while the rest is moved away.
    set(reason)?;
    let moved = switch_from(cluster, node, observer);
    let empty = moved.as_ref().is_ok_and(|m| m.exit() == exit::DONE);
    if !empty && before.is_none() {
        set(None).map_err(|e| {
            let text = format!("{node} still serves something, and stays in maintenance");
            let off = format!("run `failover maintenance {node} off`, or move the rest away");
            Error::new(e.kind(), text).caused_by(e).remedy(off)
        })?;
    }
    moved
}
