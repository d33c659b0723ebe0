//! What a program that looks often needs to know, besides DRBD: without gathering all facts.

use super::Node;
use crate::base::error::{Error, ErrorKind, Result};
use crate::state::lock::Working;

/// What is left of a service on this node, and who works on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Glance {
    /// This node has recorded in this boot that it serves.
    pub claimed: bool,
    /// In which epoch, by this node's record.
    pub epoch: u64,
    /// The store is mounted.
    pub mounted: bool,
    /// The command that works on the resource now.
    pub working: Option<Working>,
}

impl Node {
    /// Looks at this node's record, the mount table and the resource's lock.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when the record cannot be read, [`ErrorKind::Observe`] when the mount table cannot.
    pub fn glance(&self) -> Result<Glance> {
        let ledger = self.ledger()?;
        let mounts = node_ops::mounts::table().map_err(|e| {
            Error::new(ErrorKind::Observe, "the mount table cannot be read").caused_by(e)
        })?;
        Ok(Glance {
            claimed: ledger.serving && ledger.claimed_in.as_deref() == Some(&self.boot_id),
            epoch: ledger.epoch,
            mounted: mounts.iter().any(|m| m.mount_point == self.resource.mount),
            working: Working::on(self.state.path()),
        })
    }
}
