//! Chooses the next action of a node that is not the recorded owner: it reads the record
//! periodically, and takes over when rule 2 allows it.
//!
//! # Invariants
//!
//! A standby takes over only if its disk is UpToDate, and it is either recorded as current or in
//! sync with a current node (rule 9). DRBD's disk state alone proves nothing: a disconnected disk
//! stays UpToDate while the owner acknowledges writes without it, and a takeover would lose them.
//!
//! Taking over the record does not permit serving. The engine may expire a lease early, so the new
//! owner still waits for the former owner, in the module `owner`.

use std::time::Duration;

use super::{Action, Agent, Drbd};
use crate::engine::Request;
use crate::record::{Swap, VersionedRecord};
use crate::refused::Refused;

impl Agent {
    /// Takes over if that is allowed, and otherwise reads the record when a read is due.
    pub(super) fn poll_as_standby(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        last_record: &VersionedRecord,
        has_response_to_act_on: bool,
    ) -> Result<Action, Refused> {
        let is_read_due =
            now >= self.next_request_due_at(self.record_read_at, self.standby_read_interval());
        match self.takeover_swap(now, drbd, last_record) {
            Ok(swap) if has_response_to_act_on || !is_read_due => {
                Ok(self.start_request(now, Request::Acquire(swap)))
            }
            Err(why) if !is_read_due => Err(why),
            _ => Ok(self.start_request(now, Request::Observe)),
        }
    }

    /// How often a standby reads the record. It reads more often while it sees no Primary, because
    /// a switchover may be about to name it as owner.
    pub(super) fn standby_read_interval(&self) -> Duration {
        if self.saw_primary_peer {
            self.config.renew
        } else {
            self.config.renew / 4
        }
    }

    /// Rule 9: whether DRBD shows that this node has every acknowledged write, whatever the record says.
    ///
    /// This requires that all nodes are connected and none is Primary. No node can then write
    /// without first changing the record, which would make this node's swap fail.
    pub(super) fn has_all_acknowledged_writes(
        &self,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> bool {
        let all_peers_connected = self.config.nodes.without(self.me).is_within(drbd.connected);
        #[cfg(test)]
        let all_peers_connected = all_peers_connected
            || crate::check::is_rule_broken(
                crate::check::BrokenRule::TakeoverWithoutSeeingAllPeers,
            );
        all_peers_connected
            && drbd.primaries.is_empty()
            && drbd.clean.contains(self.me)
            && !last_record.record.current.among(drbd.clean).is_empty()
    }

    /// Returns the swap that makes this node the owner, or the reason why it may not take over yet
    /// (rule 2).
    fn takeover_swap(
        &self,
        now: Duration,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> Result<Swap, Refused> {
        let swap = last_record.swap_to_take_over(
            self.me,
            self.config.lease,
            self.has_all_acknowledged_writes(drbd, last_record),
        )?;
        Refused::DiskNotUpToDate.unless(drbd.clean.contains(self.me))?;
        Refused::PeerPrimary.unless(drbd.primaries.is_empty())?;
        if !self.fenced_nodes.contains(last_record.record.owner)
            && !self.has_peer_client_lease_ended(now, drbd)
        {
            Refused::LeaseHeld.unless(!last_record.held)?;
            // A connected owner is alive and may be about to start the service, for example just
            // after a switchover to it. So this standby waits one more lease before it takes over,
            // unless the owner is not recorded as current and therefore cannot serve.
            let owner_is_alive = drbd
                .connected
                .among(last_record.record.current)
                .contains(last_record.record.owner);
            let extra_wait = if owner_is_alive {
                self.config.lease
            } else {
                Duration::ZERO
            };
            Refused::Grace
                .unless(now >= self.lease_expired_since + self.config.grace + extra_wait)?;
        }
        Ok(swap)
    }
}
