//! Emergency changes to DRBD, which need no plan, lock or journal.

use std::time::Duration;

use drbd_nl::{Core, Minor, Operation as DrbdOperation};

use crate::node::Node;
use crate::node::Operation;
use crate::node::drbd::outcome;
use crate::node::step::failed;
use ha_core::done::{Done, Failure};
use ha_core::model::facts::{Disk, Drbd, PeerFacts};

/// The time that DRBD 9's worker gets to abort the pending requests.
const ABORT_TIME: Duration = Duration::from_secs(1);

impl Node {
    /// Whether drbd.conf is usable, so that a dropped connection can be made again.
    pub fn can_connect(&self) -> bool {
        self.conf.facts.problem.is_none()
    }
}

impl Operation<'_> {
    /// Detaches the local disks without waiting for their pending requests. On the active node,
    /// I/O continues on the peer's disk; on a standby, the active node stops waiting for this one.
    /// DRBD panics the kernel if the disk later completes one of those requests successfully.
    ///
    /// # Errors
    ///
    /// Refused unless a connected peer is UpToDate. Also fails if DRBD refuses, or does not answer
    /// within `deadline`.
    pub fn detach_by_force(&self, deadline: Duration) -> Result<Done, Failure> {
        let drbd = self.node.observed()?;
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
        self.detach_volumes(&drbd, deadline)?;
        if self.node.family()?.core != Core::V84 {
            // DRBD 9 aborts the requests, forgets that the detach was forced, and then waits for
            // the disk to take its metadata. That blocks every later state change. A second detach
            // lets it give up, which it notices at the next change.
            std::thread::sleep(ABORT_TIME);
            let drbd = self.node.observed()?;
            if !drbd.all_disks(Disk::Diskless) {
                self.detach_volumes(&drbd, deadline)?;
                self.node.nudge()?;
            }
        }
        Ok(Done::now())
    }

    fn detach_volumes(&self, drbd: &Drbd, deadline: Duration) -> Result<(), Failure> {
        for volume in drbd.volumes.values().filter(|v| v.disk != Disk::Diskless) {
            let operation = DrbdOperation::DetachFailingIo {
                minor: Minor(volume.minor),
            };
            outcome(
                self.run("detached", &operation, deadline)?,
                &operation.to_string(),
            )?;
        }
        Ok(())
    }

    /// Resumes I/O that is suspended for fencing. Every peer must be recorded as outdated, and stay so until this returns.
    ///
    /// # Errors
    ///
    /// If DRBD refuses a request, or does not answer within `deadline`.
    pub fn resume_alone(&self, deadline: Duration) -> Result<Done, Failure> {
        let drbd = self.node.observed()?;
        if !drbd.suspended_for_fencing {
            return Ok(Done::already());
        }
        // resume-io begins a new generation. During a handshake, that leaves both nodes waiting for the other's bitmap.
        // Without drbd.conf nothing could connect again, so the standby has to reset such a handshake.
        let dialing = drbd
            .copies()
            .filter(|(_, peer)| self.node.can_connect() && !peer.connected() && !peer.given_up());
        let dialing: Vec<_> = dialing.map(|(name, _)| name).collect();
        let resume = || {
            for peer in &dialing {
                self.disconnect_from(peer, true, deadline)?;
            }
            drbd.volumes.values().try_for_each(|volume| {
                let operation = DrbdOperation::ResumeIo {
                    minor: Minor(volume.minor),
                };
                outcome(
                    self.run("resumed", &operation, deadline)?,
                    &operation.to_string(),
                )
                .map(drop)
            })
        };
        let resumed = resume();
        let connected = (!dialing.is_empty()).then(|| self.connect(deadline));
        resumed?;
        Ok(match connected {
            Some(Err(failure)) => Done::now().note(format!("cannot connect again: {failure}")),
            _ => Done::now(),
        })
    }

    /// Drops the connection to `peer` without asking it, as if DRBD's ping had timed out. This is
    /// no evidence that the peer is down. [`Request::Up`](ha_core::Request::Up) reconnects.
    ///
    /// # Errors
    ///
    /// If DRBD refuses, or does not answer within `deadline`.
    pub fn disconnect_by_force(&self, peer: &str, deadline: Duration) -> Result<Done, Failure> {
        self.disconnect_from(peer, true, deadline)
    }
}
