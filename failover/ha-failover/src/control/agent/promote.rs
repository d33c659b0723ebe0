//! The agent's promotion, which takes no lock and needs no plan.

use std::time::Duration;

use drbd_nl::{Drbd, ResourceName};

use ha_core::done::{Failure, FailureKind};
use ha_node::node::Node;

/// Makes this node Primary, unless a peer finds its replica to be older than it once was.
///
/// # Errors
///
/// In that case, and if DRBD refuses or exceeds `deadline`.
pub fn promote(node: &Node, deadline: Duration) -> Result<(), Failure> {
    let failed = |why: &dyn ToString| Failure::new(FailureKind::Failed, why.to_string());
    let resource = ResourceName::new(&node.resource().name).map_err(|e| failed(&e))?;
    node.promote_unless_older(&node.observed()?, || {
        let promoted = Drbd::open().and_then(|drbd| drbd.primary(&resource, deadline)?.done());
        promoted.map_err(|e| failed(&e))
    })
}
