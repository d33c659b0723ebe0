//! Chooses the next action of the node that the record names as owner: it keeps the lease, starts
//! the service, records which nodes are current, and performs switchovers.
//!
//! # Invariants
//!
//! A new owner is promoted only when every disconnected peer is fenced or has had a whole lease to
//! stop (rule 3), or has let its client lease end (rule 10). A peer that is merely unreachable may
//! still answer clients.
//!
//! [`Action::Serve`] directly follows a successful swap that leaves no lagging or disconnected peer
//! current. [`Action::ResumeIo`] directly follows a successful swap that leaves only this node
//! current. A read would not do, because only a write makes older requests fail that would add a
//! peer again. A peer that stayed current could take over without the writes that follow.
//!
//! A switchover changes the owner only after this node is Secondary, and only to a target that is
//! both recorded as current and UpToDate in DRBD (rule 6). Otherwise two nodes could be active, or
//! the target could start with old data.

use std::time::Duration;

use super::{Action, Agent, Drbd};
use crate::engine::Request;
use crate::node::{Node, Nodes};
use crate::record::{Swap, VersionedRecord};
use crate::refused::Refused;

impl Agent {
    /// Checks that this node, which is Primary, may continue to answer clients.
    pub(super) fn may_stay_primary(
        &self,
        now: Duration,
        any_disk_is_clean: bool,
    ) -> Result<(), Refused> {
        if let Some(last_record) = self.last_record {
            Refused::NotOwner.unless(last_record.record.owner == self.me)?;
        }
        Refused::NoData.unless(any_disk_is_clean)?;
        let has_lease_time_left = now + self.config.stop < self.until() || self.is_confirming(now);
        Refused::EvidenceOver.unless(has_lease_time_left || self.leaves_network)
    }

    /// Whether the lease leaves time for one more request, the renewal after it, and stepping down.
    pub(super) fn has_time_for_request_before_renewal(&self, now: Duration) -> bool {
        now + 2 * self.config.patience + self.config.stop < self.until()
    }

    /// Chooses the owner's next action, and renews the lease when a renewal is due.
    pub(super) fn poll_as_owner(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        last_record: &VersionedRecord,
        has_response_to_act_on: bool,
    ) -> Result<Action, Refused> {
        if !drbd.primary
            && let Err(why) = self.check_fit_to_serve(drbd, last_record)
        {
            if self.switchover_target.is_none()
                && self.has_all_acknowledged_writes(drbd, last_record)
            {
                let swap = last_record.swap_to_take_over(self.me, self.config.lease, true)?;
                return Ok(self.start_request(now, Request::Acquire(swap)));
            }
            // This node cannot serve, so it stops renewing: a standby can take over only after the
            // lease has expired.
            self.lease = None;
            // A requested switchover still completes although this node cannot serve, for example
            // because its disk has failed.
            if let Some(target) = self.switchover_target.take() {
                let mut swap = self.switchover_swap(target, drbd, last_record)?;
                swap.record.current = swap.record.current.without(self.me);
                return Ok(self.start_request(now, Request::Release(swap)));
            }
            return if now >= self.next_request_due_at(self.record_read_at, self.config.renew) {
                Ok(self.start_request(now, Request::Observe))
            } else {
                Err(why)
            };
        }
        let Some(lease) = self.lease else {
            return Ok(self.start_request(
                now,
                Request::Acquire(last_record.swap_to_reacquire(self.config.lease)),
            ));
        };
        if now < self.next_request_due_at(self.confirmed_renewal_at, self.config.renew) {
            return self.next_owner_step(now, drbd, last_record);
        }
        // A lease renewal is due, but one other step may go first: a request, or the local action
        // that the last response permits. Otherwise a slow engine would leave the owner time for
        // nothing but renewals.
        let may_act_before_renewal = match self.just_written_current_nodes {
            Some(_) => drbd.frozen || !drbd.serving,
            None => self.has_time_for_request_before_renewal(now),
        };
        if has_response_to_act_on && may_act_before_renewal {
            let is_switchover_requested = self.switchover_target.is_some();
            let step = self.next_owner_step(now, drbd, last_record);
            // Return the step instead of renewing if the step is an action other than waiting.
            // During a switchover return a refusal too, because `next_owner_step` reports that
            // refusal only once.
            if is_switchover_requested || !matches!(step, Ok(Action::Wait(_)) | Err(_)) {
                self.renewal_postponed = self.pending_request.is_none();
                return step;
            }
        }
        Ok(self.start_request(now, Request::Renew(lease)))
    }

    /// The owner's next step, apart from renewing its lease.
    fn next_owner_step(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> Result<Action, Refused> {
        if let Some(target) = self.switchover_target {
            return match self.switchover_swap(target, drbd, last_record) {
                // The service still writes while it stops for the switchover, so a node whose disk
                // has failed must first be removed from the current nodes (rule 7).
                Ok(_) if drbd.serving && !last_record.record.current.is_within(drbd.clean) => {
                    self.update_current_nodes(now, drbd, last_record)
                }
                Ok(_) if drbd.primary => Ok(Action::LetGo(Refused::NotOwner)),
                Ok(swap) => Ok(self.start_request(now, Request::Release(swap))),
                Err(why) => {
                    self.switchover_target = None;
                    Err(why)
                }
            };
        }
        match drbd {
            Drbd { frozen: true, .. } => self.resume_suspended_io(now, drbd, last_record),
            Drbd { serving: true, .. } => self.update_current_nodes(now, drbd, last_record),
            _ => self.prepare_to_serve(now, drbd, last_record),
        }
    }

    /// Returns the swap that makes `target` the owner. The swap is refused unless `target` is a
    /// current peer with an UpToDate disk and I/O is not suspended (rule 6).
    fn switchover_swap(
        &self,
        target: Node,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> Result<Swap, Refused> {
        let swap = last_record.swap_to_hand_over(target)?;
        Refused::TargetNotReady.unless(target != self.me && drbd.clean.contains(target))?;
        Refused::WritesWait.unless(!drbd.frozen)?;
        Ok(swap)
    }

    /// Checks that this node is recorded as current and that its disk is UpToDate.
    fn check_fit_to_serve(
        &self,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> Result<(), Refused> {
        Refused::NotCurrent.unless(last_record.record.current.contains(self.me))?;
        Refused::DiskNotUpToDate.unless(drbd.clean.contains(self.me))
    }

    /// Resumes I/O that is still suspended because the fence-peer handler could not record a lost
    /// peer. The first call records all peers as outdated, and the call after the response resumes.
    fn resume_suspended_io(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> Result<Action, Refused> {
        if self.just_written_current_nodes.take() == Some(Nodes::only(self.me)) {
            return Ok(Action::ResumeIo);
        }
        // Record all peers as outdated, even the connected ones. One of them may be lost just
        // before resume-io, which would then also release the writes that wait for that peer.
        // `update_current_nodes` adds the connected peers again afterwards.
        let swap = last_record.swap_to_outdate(self.me, self.config.nodes.without(self.me))?;
        Refused::DiskNotUpToDate.unless(drbd.clean.contains(self.me))?;
        Ok(self.start_request(now, Request::MarkOutdated(swap)))
    }

    /// While the service runs, keeps the record's current nodes equal to the nodes that DRBD shows
    /// as UpToDate (rules 4 and 7).
    fn update_current_nodes(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> Result<Action, Refused> {
        self.just_written_current_nodes = None;
        let current_nodes = last_record.record.current;
        // DRBD continues without a failed disk, or a node that has shut down cleanly, and does not
        // call the fence-peer handler. So the agent must record those changes.
        // If the handler has removed a peer, the record is written once more. Only this agent's own
        // swap proves that no older request can add that peer again, which rule 5 needs.
        let counts_removed_peer = self.config.notices_loss.is_some()
            && !self.possibly_current_peers.is_within(current_nodes);
        if drbd.clean != current_nodes || counts_removed_peer {
            let swap = last_record.swap_to_set_current(drbd.clean)?;
            let request = if drbd.clean.is_within(current_nodes) {
                Request::MarkOutdated(swap)
            } else {
                Request::MarkCurrent(swap)
            };
            return Ok(self.start_request(now, request));
        }
        // Read the record periodically: the fence-peer handler changes it too, so the agent's copy
        // can be out of date.
        if now >= self.next_request_due_at(self.record_read_at, self.config.renew) {
            return Ok(self.start_request(now, Request::Observe));
        }
        Ok(Action::Wait(None))
    }

    /// Takes an owner that is not serving yet through its steps: wait for the former owner,
    /// promote, record the lagging peers as outdated, and start the service.
    fn prepare_to_serve(
        &mut self,
        now: Duration,
        drbd: &Drbd,
        last_record: &VersionedRecord,
    ) -> Result<Action, Refused> {
        Refused::PeerPrimary.unless(drbd.primaries.is_empty())?;
        // A connected Secondary cannot be serving. A disconnected peer may be, until its lease has
        // expired or it is fenced.
        let peers = self.config.nodes.without(self.me);
        let disconnected_peers = peers.but(drbd.connected);
        let peer_leases_ended = now >= self.takeover_wait_started_at + last_record.record.lease
            || self.has_peer_client_lease_ended(now, drbd);
        Refused::MaySpeak
            .unless(disconnected_peers.but(self.fenced_nodes).is_empty() || peer_leases_ended)?;
        Refused::EvidenceOver.unless(now + self.config.stop < self.until())?;
        if !drbd.primary {
            self.just_written_current_nodes = None;
            return Ok(Action::Promote);
        }
        // This node is Primary, so no connected peer can become Primary any more. One more swap now
        // confirms that this node is still the owner, and outdates the peers that lack its data.
        // The fence-peer handler does not cover them all: DRBD does not call it for a connected
        // peer that is resyncing, nor for a peer that it considers Outdated, which may since have
        // become current under another owner.
        let lagging_peers = peers.but(drbd.clean);
        let excludes_lagging_peers =
            |current_nodes: Nodes| current_nodes.among(lagging_peers).is_empty();
        if self
            .just_written_current_nodes
            .take()
            .is_some_and(excludes_lagging_peers)
        {
            return Ok(Action::Serve);
        }
        Ok(self.start_request(
            now,
            Request::MarkOutdated(last_record.swap_to_outdate(self.me, lagging_peers)?),
        ))
    }
}
