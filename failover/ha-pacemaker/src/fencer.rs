//! Pacemaker's fencing as evidence for a takeover.

use ha_failover::{Error, Fencer, Power};

use crate::managed::ManagedResource;
use crate::xml::NodeState;

/// A [`Fencer`] that only confirms Pacemaker's fencing, and never powers a node off itself.
#[derive(Debug)]
pub struct PacemakerFencer {
    /// The resource.
    pub managed: ManagedResource,
    /// The nodes that were just seen to be [`NodeState::Off`].
    pub off: Vec<String>,
}

impl Fencer for PacemakerFencer {
    fn status(&mut self, node: &str) -> ha_failover::Result<Power> {
        if self.off.iter().any(|off| off == node) {
            return Ok(Power::Off);
        }
        Ok(match self.managed.node_state(node) {
            Ok(NodeState::Off) => Power::Off,
            Ok(NodeState::Member) => Power::On,
            Ok(NodeState::Unconfirmed(why)) => Power::Unknown(why),
            Err(e) => Power::Unknown(e.to_string()),
        })
    }

    fn off(&mut self, node: &str) -> ha_failover::Result<()> {
        let why = match self.status(node)? {
            Power::Off => return Ok(()),
            Power::On => {
                format!("{node} is a member of the cluster, so Pacemaker does not fence it")
            }
            other => format!("Pacemaker has not fenced {node}: {other}"),
        };
        Err(Error::new(ha_failover::ErrorKind::Fence, why).remedy(
            "`stonith_admin --history` shows what was tried; if you have powered the node off, run \
             `stonith_admin --confirm NODE`",
        ))
    }

    fn describe(&self) -> String {
        "Pacemaker".to_owned()
    }
}
