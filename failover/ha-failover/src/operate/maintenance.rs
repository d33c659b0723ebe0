//! Drains a node and keeps resources off it.

use super::automatic;
use super::parallel::GroupReport;
use super::perform::internal;
use super::reporter::{Reporter, sink_to};
use super::survey::{REPLY_TIMEOUT, survey_node};
use super::switch::{plan_switch_from, switch_from};
use crate::control::cluster::Cluster;
use crate::control::peer::protocol::PeerRequest;
use ha_core::error::{Error, Result};
use ha_core::event::{Event, EventKind, Observer, Report};
use ha_core::exit;
use ha_core::placement::Resource;

/// Drains a node and keeps resources off it. Without a reason, ends maintenance; nothing fails
/// back. If the switchover of one resource is refused, none moves.
///
/// # Errors
///
/// As for [`switch_from`]. If a resource cannot be switched over, the report says so, and the node
/// stays in maintenance only if it already was.
///
/// # Examples
///
/// ```no_run
/// use ha_failover::{Cluster, Event, operate};
///
/// let cluster = Cluster::load("/etc/ha-failover/placement.toml")?;
/// let mut print = |event: &Event| println!("{event}");
/// operate::maintenance(&cluster, "node2", Some("new firmware"), &mut print)?.done()?;
/// # Ok::<(), ha_failover::Error>(())
/// ```
#[doc(alias = "failover maintenance")]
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
    let refused = refusals(cluster, node, observer)?;
    if !refused.is_empty() {
        return Ok(GroupReport::new(refused));
    }
    // The agent of a node in maintenance would not take a store back from a target that fails.
    let mut by_agent = None;
    if resources
        .iter()
        .filter(shares)
        .any(|r| automatic::decides(r).is_some())
    {
        let moved = switch_from(cluster, node, observer)?;
        if moved.exit() != exit::DONE {
            return Ok(moved);
        }
        by_agent = Some(moved);
    }
    // Set before the last drain, so that nothing becomes active there meanwhile.
    set(reason)?;
    let moved = match by_agent {
        None => switch_from(cluster, node, observer),
        Some(first) => switch_from(cluster, node, &mut |_: &Event| {}).map(|last| {
            if last.exit() == exit::DONE {
                first
            } else {
                last
            }
        }),
    };
    let empty = moved.as_ref().is_ok_and(|m| m.exit() == exit::DONE);
    if !empty && before.is_none() {
        set(None).map_err(|e| {
            let text = format!("{node} still has active resources and remains in maintenance");
            let off = format!("run `failover maintenance {node} off`, or switch them over");
            Error::new(e.kind(), text).caused_by(e).remedy(off)
        })?;
    }
    moved
}

/// Reports each store that could not leave `node`, before any of them moves.
fn refusals(cluster: &Cluster, node: &str, observer: &mut dyn Observer) -> Result<Vec<Report>> {
    let sink = sink_to(observer);
    let refuse = |event: Event| match (event.resource, event.what) {
        (Some(name), EventKind::Refused(refusal)) => Some(
            Reporter::new(cluster, &name, &sink)
                .per_resource()
                .refuse(refusal),
        ),
        _ => None,
    };
    Ok(plan_switch_from(cluster, node)?
        .into_iter()
        .filter_map(refuse)
        .collect())
}
