//! What a program that looks often needs to know, besides DRBD: without gathering all facts.

use super::Node;
use crate::base::error::{Error, ErrorKind, Result};
use crate::state::lock::Working;

/// A resource's local state apart from DRBD, cheap enough to poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Glance {
    /// The ledger records this node as active since the current boot.
    pub claimed: bool,
    /// The epoch in the ledger.
    pub epoch: u64,
    /// The store is mounted.
    pub mounted: bool,
    /// The command that works on the resource now.
    pub working: Option<Working>,
}

impl Node {
    /// Reads the ledger, the mount table and the resource's lock.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when the record cannot be read, [`ErrorKind::Observe`] when the mount
    /// table cannot.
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
