//! Emergency changes to DRBD, which need no plan, lock or journal.

use std::time::Duration;

use drbd_nl::{Minor, Operation};

use crate::exec::world::{Done, Failure};
use crate::model::facts::{Disk, PeerFacts};
use crate::node::Node;
use crate::node::drbd::outcome;
use crate::node::step::failed;

impl Node {
    /// Detaches the local disks without waiting for their pending requests. On the active node,
    /// I/O continues on the peer's disk; on a standby, the active node stops waiting for this one.
    /// DRBD panics the kernel if the disk later completes one of those requests successfully.
    ///
    /// # Errors
    ///
    /// Refused unless a connected peer is UpToDate. Also fails if DRBD refuses, or does not answer
    /// within `deadline`.
    pub fn detach_by_force(&self, deadline: Duration) -> Result<Done, Failure> {
        let drbd = self.observed()?;
        if drbd.has_lost_its_disks() {
            return Ok(Done::already());
        }
        let has_data = |(name, peer): (&str, &PeerFacts)| {
            peer.connected() && peer.all_disks(Disk::UpToDate) && drbd.differs_from(name).is_none()
        };
        if !drbd.copies().any(has_data) {
            let why = "the disk stays attached, because no connected peer is up to date";
            return Err(failed(format!("{}: {why}", self.resource.name))
                .remedy("repair the disk, or reconnect an up-to-date peer"));
        }
        for volume in drbd.volumes.values().filter(|v| v.disk != Disk::Diskless) {
            let operation = Operation::DetachFailingIo {
                minor: Minor(volume.minor),
            };
            outcome(
                self.run("detached", &operation, deadline)?,
                &operation.to_string(),
            )?;
        }
        Ok(Done::now())
    }

    /// Drops the connection to `peer` without asking it, as if DRBD's ping had timed out. This is
    /// no evidence that the peer is down. [`Request::Up`](crate::Request::Up) reconnects.
    ///
    /// # Errors
    ///
    /// If DRBD refuses, or does not answer within `deadline`.
    pub fn disconnect_by_force(&self, peer: &str, deadline: Duration) -> Result<Done, Failure> {
        self.disconnect_from(peer, true, deadline)
    }
}
