//! The copies of the data: waits until they are identical, and replaces a wrong one.

use std::time::{Duration, Instant};

use drbd_nl::{
    Core, ErrorKind, InvalidateOptions, InvalidatePeerOptions, Minor, Operation as DrbdOperation,
    PeerDeviceRef, VolumeNumber,
};

use super::connection::{ASK, Handshakes, met};
use crate::node::Node;
use crate::node::Operation;
use crate::node::confirmation::{AskPeer, OPERATION_GRACE};
use crate::node::drbd::{failure, outcome};
use crate::node::step::{MIN_TIMEOUT, Performed, Retry, error, failed};
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::Error;
use ha_core::human;
use ha_core::model::facts::{Disk, Drbd, PeerFacts, Replication, Role};

impl Node {
    /// Waits until the replicas are in sync and the peer has confirmed it, and records that. The resource's lock is
    /// taken only for the record. `shows` receives DRBD's state whenever it may have changed.
    pub fn wait_until_confirmed(
        &mut self,
        deadline: Duration,
        shows: &mut dyn FnMut(&Drbd),
        ask: AskPeer<'_>,
    ) -> ha_core::error::Result<()> {
        let observe = |failure: Failure| {
            let failure = match failure.kind {
                FailureKind::Interrupted => failed("interrupted; the resync continues"),
                _ => failure,
            };
            let error = Error::new(ha_core::error::ErrorKind::Observe, failure.message);
            match failure.remedy {
                Some(remedy) => error.remedy(remedy),
                None => error,
            }
        };
        let limit = Retry::within(deadline);
        let mut meeting = Handshakes::default();
        // A missing resource has no events.
        let mut last = self.observed().map_err(observe)?;
        loop {
            let known = self.watch(limit.left(), |drbd| {
                let Some(drbd) = drbd else {
                    return Some(Err(self.not_configured()));
                };
                shows(drbd);
                last.clone_from(drbd);
                if self.has_synced(drbd) {
                    return Some(Ok(true));
                }
                let differs = || drbd.differs_here().map(|_| Ok(false));
                self.hopeless(drbd, &mut meeting).map(Err).or_else(differs)
            });
            let synced = match known {
                Err(e) | Ok(Some(Err(e))) => return Err(observe(e)),
                Ok(None) => return Err(observe(self.not_in_sync(&last, deadline))),
                Ok(Some(Ok(synced))) => synced,
            };
            if !synced {
                self.still_differs(None, &limit).map_err(observe)?;
                continue;
            }
            if !self.await_end_report(&limit).map_err(observe)? {
                continue;
            }
            self.confirm_resync(ask).map_err(observe)?;
            match self
                .records
                .lock(&format!("wait-sync {}", self.resource.name))
            {
                Ok(_lock) => {
                    let facts = self.facts()?;
                    // The link may have been lost meanwhile.
                    if let Some(drbd) = facts.drbd.as_ref().filter(|d| self.has_synced(d)) {
                        self.record_disks(drbd);
                        self.repeat_report_if_unfenced(drbd);
                        return self.note(&facts);
                    }
                }
                Err(e)
                    if e.kind() == ha_core::error::ErrorKind::Locked && !limit.left().is_zero() =>
                {
                    std::thread::sleep(ASK);
                }
                Err(e) => return Err(e),
            }
        }
    }

    /// On the source of a resync that has sent everything, waits for the target to report the end. If
    /// the link fails before that, DRBD 8.4 does not detect a later split brain. The report
    /// [can be dropped](ha_core::model::facts::PeerVolume::has_all), and the target repeats it by itself only under the fencing
    /// policy. Returns whether the replicas are still in sync.
    fn await_end_report(&self, limit: &Retry) -> Performed<bool> {
        let patience = if self.observed()?.freezes() {
            limit.left()
        } else {
            limit.left().min(OPERATION_GRACE)
        };
        let synced = self.watch(patience, |drbd| match drbd {
            Some(drbd) if drbd.awaits_end_of_resync() => None,
            drbd => Some(drbd.is_some_and(|drbd| self.has_synced(drbd))),
        })?;
        let (name, peer) = (&self.resource.name, self.peer());
        synced.ok_or_else(|| {
            failed(format!(
                "{name}: {peer} has all data, but has not reported the end of the resync"
            ))
            .remedy(format!(
                "run `failover wait-sync {name}` on {peer}, which repeats the report"
            ))
        })
    }

    /// Whether all replicas are identical; beside an active node, whether this one is identical to
    /// that one. A node without a disk knows the states of the others.
    fn has_synced(&self, drbd: &Drbd) -> bool {
        let whole = |(_, p): (&str, &PeerFacts)| p.connected() && p.all_disks(Disk::UpToDate);
        drbd.is_current() || (!self.resource.has_data(&self.name) && drbd.copies().all(whole))
    }

    /// Checks again whether the copy here differs from that of `node`, or from any other one; that
    /// is a failure.
    pub(super) fn still_differs(&self, node: Option<&str>, limit: &Retry) -> Performed<()> {
        let seen = self.at_rest(limit.left()).map_err(|e| error(&e))?;
        let differs = |drbd: Drbd| match node {
            Some(node) => drbd.differs_from(node),
            None => drbd.differs_here(),
        };
        match seen.and_then(differs) {
            Some(kib) => Err(self.differs(kib)),
            None => Ok(()),
        }
    }

    /// Why waiting will not make the two replicas identical, if that is so.
    fn hopeless(&self, drbd: &Drbd, meeting: &mut Handshakes) -> Option<Failure> {
        // Differences between other nodes do not prevent this one from getting the data that is served.
        if drbd.primary_peer().is_some() {
            return None;
        }
        // One side may keep trying to connect (9): then the handler's report decides.
        let told = !drbd.connected() && self.split_brain_reports().iter().any(|w| w.exists());
        if drbd.given_up() || told {
            return Some(self.given_up(drbd));
        }
        let refused = meeting.refused(drbd, Instant::now());
        refused.map(|peer| self.hung_up(&peer))
    }

    /// The message when the deadline passes before the two replicas are identical.
    fn not_in_sync(&self, drbd: &Drbd, deadline: Duration) -> Failure {
        let name = &self.resource.name;
        let seen = met(drbd);
        let after = human::duration(deadline);
        Failure::new(
            FailureKind::Timeout,
            format!("{name}: not in sync after {after} ({seen})"),
        )
        .remedy(format!("check `failover status {name}` on both nodes"))
    }

    fn differs(&self, kib: u64) -> Failure {
        let size = human::kib(kib);
        let name = &self.resource.name;
        failed(format!(
            "{name}: {size} differ between two UpToDate replicas; DRBD does not resync them \
             automatically"
        ))
        .remedy(format!(
            "determine which replica is correct; on the node with the bad one: `failover \
             resync {name} --accept \"who: why\"`"
        ))
    }
}

impl Operation<'_> {
    pub(super) fn await_sync(&self, deadline: Duration) -> Performed {
        let limit = Retry::within(deadline);
        let mut meeting = Handshakes::default();
        loop {
            let done = self.node.watch(limit.left(), |drbd| {
                let drbd = drbd?;
                if drbd.is_current() {
                    return Some(Ok(None));
                }
                if let Some(why) = self.node.hopeless(drbd, &mut meeting) {
                    return Some(Err(why));
                }
                drbd.differs_here().map(|kib| Ok(Some(kib)))
            })?;
            match done {
                Some(Ok(None)) if self.node.await_end_report(&limit)? => return Ok(Done::now()),
                Some(Ok(None)) => {}
                Some(Ok(Some(_))) => self.node.still_differs(None, &limit)?,
                Some(Err(failure)) => return Err(failure),
                None => return Err(self.node.not_in_sync(&self.node.observed()?, deadline)),
            }
        }
    }

    /// Replaces this copy by that of `from` where they differ: the parts that DRBD has marked, or
    /// everything if DRBD no longer knows the parts.
    pub(super) fn resync(&self, from: &str, deadline: Duration) -> Performed {
        let limit = Retry::within(deadline);
        let seen = self.node.observed()?;
        if seen.role == Role::Primary {
            return Err(failed(format!(
                "{}: this node is Primary: its replica is in use",
                self.resource.name
            )));
        }
        if seen.in_sync_with(from) {
            return Ok(Done::already());
        }
        let parts = match self.node.family()?.core {
            Core::V84 => self.meet_again(&seen, from, &limit)?,
            _ => self.invalidate_parts(&seen, from, &limit)?,
        };
        if !parts {
            let all = self.copied_from(from)?;
            self.invalidate(&self.node.observed()?, from, &all, &limit)?
                .map_err(|e| failure(&e))?;
        }
        self.await_sync(limit.left())?;
        self.await_same(from, &limit)?;
        Ok(Done::now().note(if parts {
            "the out-of-sync blocks were resynced"
        } else {
            "DRBD has not marked the differing blocks: resynced in full"
        }))
    }

    /// DRBD 8.4 replaces the marked parts after a reconnect, if the peer has written in between.
    /// Returns whether it does; if not, the marks stay.
    fn meet_again(&self, seen: &Drbd, from: &str, limit: &Retry) -> Performed<bool> {
        if seen.differs_from(from).is_some() {
            self.disconnect(&[from.to_owned()], &[], limit.left())?;
        }
        self.connect(limit.left())?;
        let mut meeting = Handshakes::default();
        let met = self.node.watch(limit.left(), |drbd| {
            let drbd = drbd?;
            if let Some(peer) = meeting.refused(drbd, Instant::now()) {
                return Some(Err(self.node.hung_up(&peer)));
            }
            if drbd.given_up() {
                return Some(Err(self.node.given_up(drbd)));
            }
            let volumes = || {
                drbd.peers
                    .get(from)
                    .into_iter()
                    .flat_map(|p| p.volumes.values())
            };
            let under_way = volumes().any(|v| v.replication == Replication::SyncTarget);
            if volumes().any(|v| v.replication == Replication::SyncSource) {
                return Some(Err(failed(
                    "DRBD considers this node's replica newer and is syncing it to the peer",
                )));
            }
            (drbd.settled() || under_way).then(|| Ok(drbd.differs_from(from).is_none()))
        })?;
        met.unwrap_or_else(|| {
            Err(Failure::new(
                FailureKind::Timeout,
                format!("{from} is unreachable"),
            ))
        })
    }

    /// DRBD 9 clears the marks at a reconnect (`uuid_compare()=no-sync`, "cleared bm UUID and
    /// bitmap") without a resync. So the nodes stay connected, and the marked parts are
    /// invalidated. Returns whether that is possible: releases before 9.0.29, and the 8.4 dialect,
    /// can only invalidate everything.
    fn invalidate_parts(&self, seen: &Drbd, from: &str, limit: &Retry) -> Performed<bool> {
        if !seen.connected_to(from) {
            return Err(failed(format!(
                "{}: not connected: DRBD would forget which blocks differ",
                self.resource.name
            ))
            .remedy(format!(
                "run `failover up {0}`, and repeat the online verify",
                self.resource.name
            )));
        }
        if seen.marked(from).is_none() {
            // Already active, started by an interrupted run.
            return Ok(true);
        }
        let parts = self.copied_from(from)?.reset_bitmap(false);
        match self.invalidate(seen, from, &parts, limit)? {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == ErrorKind::Unsupported => Ok(false),
            Err(e) => Err(failure(&e)),
        }
    }

    /// Sends another node the parts that are marked as out of sync with it from here, which is
    /// Primary.
    pub(super) fn resync_peer(&self, node: &str, deadline: Duration) -> Performed {
        let limit = Retry::within(deadline);
        let seen = self.node.observed()?;
        let name = &self.resource.name;
        if seen.in_sync_with(node) {
            return Ok(Done::already());
        }
        if seen.unconfirmed_by(node).is_none() || seen.role != Role::Primary {
            return Err(failed(format!(
                "{name}: nothing is sent to {node}: this node is {}; {}",
                seen.role,
                met(&seen)
            )));
        }
        self.send_marked(&seen, node, &limit)?
            .map_err(|e| failure(&e))?;
        self.await_same(node, &limit)?;
        Ok(Done::now())
    }

    /// Invalidates the marked parts of another node's replica.
    pub(super) fn send_marked(
        &self,
        seen: &Drbd,
        node: &str,
        limit: &Retry,
    ) -> Performed<drbd_nl::Result<()>> {
        let id = self.node.connection_to(node)?.and_then(|c| c.peer_node_id);
        let volumes = seen
            .peers
            .get(node)
            .into_iter()
            .flat_map(|copy| &copy.volumes);
        for (number, _) in volumes.filter(|(_, v)| v.out_of_sync_kib != Some(0)) {
            let mut peer_device =
                PeerDeviceRef::only(self.node.resource_name()?, VolumeNumber(u32::from(*number)));
            peer_device.peer_node_id = id;
            let operation = DrbdOperation::InvalidatePeer {
                peer_device,
                options: InvalidatePeerOptions::new().reset_bitmap(false),
            };
            match self.try_run("request", &operation, limit.left().max(MIN_TIMEOUT))? {
                Ok(o) => outcome(o, &operation.to_string())?,
                Err(e) => return Ok(Err(e)),
            };
        }
        Ok(Ok(()))
    }

    /// Waits until nothing is marked between this copy and another one.
    fn await_same(&self, node: &str, limit: &Retry) -> Performed<()> {
        let same = self.node.watch(limit.left(), |drbd| {
            let same = drbd?.in_sync_with(node);
            (same || !drbd?.connected_to(node)).then_some(same)
        })?;
        let name = &self.resource.name;
        match same {
            Some(true) => Ok(()),
            Some(false) => Err(failed(format!("{name}: the connection to {node} was lost"))),
            None => {
                let seen = met(&self.node.observed()?);
                let message = format!("{name}: {node} has not received all data in time ({seen})");
                Err(Failure::new(FailureKind::Timeout, message))
            }
        }
    }

    /// The copy from which this one is restored, if there are several.
    fn copied_from(&self, node: &str) -> Performed<InvalidateOptions> {
        let options = InvalidateOptions::new();
        let several = self.resource.others(&self.node.name).len() > 1;
        let id = self.node.connection_to(node)?.and_then(|c| c.peer_node_id);
        Ok(match id.and_then(|id| i32::try_from(id.0).ok()) {
            Some(id) if several => options.sync_from_peer_node_id(id),
            _ => options,
        })
    }

    /// Invalidates this node's replica in the volumes that have something out of sync.
    fn invalidate(
        &self,
        seen: &Drbd,
        from: &str,
        options: &InvalidateOptions,
        limit: &Retry,
    ) -> Performed<drbd_nl::Result<()>> {
        let Some(copy) = seen.peers.get(from) else {
            return Ok(Ok(()));
        };
        for (number, volume) in &seen.volumes {
            let theirs = copy.volumes.get(number);
            let right =
                theirs.is_some_and(|v| v.disk == Disk::UpToDate && v.out_of_sync_kib != Some(0));
            if volume.disk != Disk::UpToDate || !right {
                continue;
            }
            // Without the other node there would be no copy left.
            if !self.node.observed()?.connected_to(from) {
                return Err(failed(format!(
                    "{}: the connection was lost; nothing was discarded",
                    self.resource.name
                )));
            }
            let operation = DrbdOperation::Invalidate {
                minor: Minor(volume.minor),
                options: options.clone(),
            };
            match self.try_run("request", &operation, limit.left().max(MIN_TIMEOUT))? {
                Ok(o) => outcome(o, &operation.to_string())?,
                Err(e) => return Ok(Err(e)),
            };
        }
        Ok(Ok(()))
    }
}
