//! A node that is not the recorded owner.

use std::time::Duration;

use super::{Action, Agent, Drbd};
use crate::engine::Request;
use crate::record::VersionedRecord;
use crate::refused::Refused;

impl Agent {
    /// What a standby does next.
    pub(super) fn stand_by(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        seen: &VersionedRecord,
    ) -> Result<Action, Refused> {
        // While nobody is seen to serve, the record may name this node soon.
        let rests = if drbd.primaries.is_empty() {
            self.setup.renew / 4
        } else {
            self.setup.renew
        };
        if now >= self.read + rests {
            return Ok(self.ask(now, Request::Observe));
        }
        let swap = seen.take(self.me, self.setup.lease)?;
        Refused::DiskNotUpToDate.unless(drbd.clean.contains(self.me))?;
        Refused::PeerPrimary.unless(drbd.primaries.is_empty())?;
        if !self.off.contains(seen.record.owner) {
            Refused::LeaseHeld.unless(!seen.held)?;
            // An owner that is connected lives, and may be about to serve: after a switchover it
            // has only just been named. One that is not current cannot.
            let lives = drbd
                .connected
                .among(seen.record.current)
                .contains(seen.record.owner);
            let more = if lives {
                self.setup.lease
            } else {
                Duration::ZERO
            };
            Refused::Grace.unless(now >= self.vacant + self.setup.grace + more)?;
        }
        Ok(self.ask(now, Request::Acquire(swap)))
    }
}
