//! What a program that looks often needs to know, besides DRBD: without gathering all facts.

use super::Node;
use crate::node::Records;
use crate::state::lock;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::kernel_device;
use ha_core::model::records::lock::Working;

/// From linux/major.h.
const DRBD_MAJOR: u32 = 147;

/// A resource's local state apart from DRBD, cheap enough to poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalState {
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
    /// [`Conf::calls_helper`](ha_core::model::facts::Conf::calls_helper), as of when this handle was made.
    #[must_use]
    pub fn calls_helper(&self) -> bool {
        self.conf.facts.calls_helper
    }

    /// Reads the ledger, the mount table and the resource's lock.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when the record cannot be read, [`ErrorKind::Observe`] when the mount
    /// table cannot.
    pub fn glance(&self) -> Result<LocalState> {
        let ledger = self.records.ledger()?;
        Ok(LocalState {
            claimed: ledger.serving && ledger.claimed_in.as_deref() == Some(&self.boot_id),
            epoch: ledger.epoch,
            mounted: self.store_mounted()?,
            working: self.records.working(),
        })
    }

    /// Whether the store is at its mount point; another file system there does not count. Does not
    /// touch the state directory.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Observe`] when the mount table cannot be read.
    pub fn store_mounted(&self) -> Result<bool> {
        let mut mounts = node_ops::mounts::table().map_err(|e| {
            Error::new(ErrorKind::Observe, "the mount table cannot be read").caused_by(e)
        })?;
        mounts.retain(|mount| mount.mount_point == self.resource.mount);
        let configured = self.conf.facts.volumes.get(&self.resource.volume);
        // DRBD is asked only if drbd.conf disagrees: a running resource keeps its minor.
        let is_ours = |minor| {
            configured.is_some_and(|volume| volume.minor == minor)
                || self.recent_device() == kernel_device(minor)
        };
        let mut devices = mounts.iter().filter_map(|mount| mount.source_device());
        Ok(devices.any(|device| device.major == DRBD_MAJOR && is_ours(device.minor)))
    }
}

impl Records {
    /// The command that holds the resource's lock.
    #[must_use]
    pub fn working(&self) -> Option<Working> {
        lock::find_holder(self.state.path())
    }
}
