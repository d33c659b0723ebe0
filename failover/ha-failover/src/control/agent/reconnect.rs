//! Resets a DRBD connection whose peer is suspected to have failed.

use std::time::Duration;

use ha_core::done::{Failure, FailureKind};
use ha_core::exec::world::World;
use ha_core::model::action::Action;
use ha_node::node::Node;

/// Drops the connection to `peer` and starts connecting again, as DRBD does after a ping timeout.
///
/// # Errors
///
/// If drbd.conf is unusable, an operation holds the resource's lock, or DRBD refuses a request or exceeds `deadline`.
pub fn reset_connection(node: &mut Node, peer: &str, deadline: Duration) -> Result<(), Failure> {
    if !node.can_connect() {
        return Err(Failure::new(
            FailureKind::Failed,
            "drbd.conf cannot be used, so nothing could connect again",
        ));
    }
    let lock = node.records().lock("failover-agent resets a connection");
    let _lock = lock.map_err(|e| Failure::new(FailureKind::Failed, e.chain()))?;
    let mut operation = node.operation();
    operation.disconnect_by_force(peer, deadline)?;
    operation.perform(&Action::Connect, &[], deadline).map(drop)
}
