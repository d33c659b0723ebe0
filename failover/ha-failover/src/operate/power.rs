//! Reads a node's power state, and switches it on.

use super::announce_step;
use crate::control::cluster::Cluster;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::evidence::Power;
use ha_node::fence;

/// Returns the power state that the fence device of `node` reports. With `switch_on`, switches it on first.
///
/// # Errors
///
/// [`ErrorKind::Usage`] if no store has a fence device for this node; [`ErrorKind::Fence`] if the device fails, does not
/// know the state, or leaves the node off.
pub fn power(cluster: &Cluster, node: &str, switch_on: bool) -> Result<Power> {
    let resources = cluster.placement().resources.iter();
    let mut devices = resources
        .filter(|it| it.has_data(node))
        .filter_map(|it| Some((it, fence::for_resource(it)?)));
    let (resource, mut fencer) = devices.next().ok_or_else(|| {
        Error::new(
            ErrorKind::Usage,
            format!("the placement has no fence device for `{node}`"),
        )
        .remedy(
            "name a node with a replica; `failover enable fencing --agent ...` sets the devices up",
        )
    })?;
    announce_step(
        cluster,
        &format!("use the fence device of {node}"),
        resource.fence.longest(),
    );
    if switch_on {
        fence::power_on(resource, node)?;
    }
    match fencer.status(node)? {
        Power::On => Ok(Power::On),
        Power::Off if !switch_on => Ok(Power::Off),
        other => Err(Error::new(
            ErrorKind::Fence,
            format!("the power state of {node} is {other}"),
        )
        .remedy("check the device, and its address and login in [resource.fence]")),
    }
}
