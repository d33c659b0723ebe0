//! Connects to the other nodes, and waits until DRBD has compared the data.

use std::collections::BTreeMap;
use std::fs;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use drbd_nl::{ErrorKind, Minor, NewUuidOptions, Operation as DrbdOperation, State};

use crate::node::Operation;
use crate::node::step::{MIN_TIMEOUT, Performed, Retry, error, failed};
use crate::node::{Node, drbd};
use ha_core::done::{Done, Failure};
use ha_core::error::Error;
use ha_core::exec::world::World;
use ha_core::model::evidence::FenceEvidence;
use ha_core::model::facts::{Disk, Drbd, PeerFacts, Role};
use ha_core::model::records::guards::GuardEvent;
use ha_core::placement::listed;

/// How long to wait before checking whether to continue.
pub(super) const ASK: Duration = Duration::from_millis(500);

/// A running node answers within this time. DRBD 9's first attempt can take more than two seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);

/// The time between a split brain and the next attempt to connect.
const RECONNECT: Duration = Duration::from_secs(1);

/// DRBD tries to connect every 10 s (connect-int). A peer that closed the connection and does not
/// answer for longer than this will not return.
const REFUSED: Duration = Duration::from_secs(30);

/// Settings that must be equal on both sides of a connection.
const MUST_AGREE: &str =
    "`net` of drbd.conf (shared-secret, protocol, data-integrity-alg, allow-two-primaries)";

/// Detects whether a peer refused the connection. The node that first detects a split brain, or
/// settings that do not fit, closes the connection and stops trying (StandAlone). The other node
/// may not have received enough to detect it too, and keeps trying.
#[derive(Default)]
pub(super) struct Handshakes {
    /// The nodes that were present while the data was compared, and since when they have been gone.
    met: BTreeMap<String, Option<Instant>>,
}

impl Handshakes {
    /// Takes a new observation. Returns a node that closed the connection while the data was
    /// compared, and has not answered for a while.
    pub(super) fn refused(&mut self, drbd: &Drbd, now: Instant) -> Option<String> {
        for (name, peer) in &drbd.peers {
            if peer.settled() {
                self.met.remove(name);
            } else if peer.connected() {
                self.met.insert(name.clone(), None);
            } else if let Some(parted) = self.met.get_mut(name) {
                let parted = *parted.get_or_insert(now);
                if now.saturating_duration_since(parted) >= REFUSED {
                    return Some(name.clone());
                }
            }
        }
        None
    }

    /// A node that was present and is gone now.
    fn parted(&self) -> Option<&str> {
        let mut met = self.met.iter();
        met.find(|(_, parted)| parted.is_some())
            .map(|(name, _)| name.as_str())
    }
}

impl Node {
    /// Waits until DRBD shows a node as not connected, or until the time is up.
    pub fn await_loss(&self, node: &str, limit: Duration) -> ha_core::error::Result<()> {
        let lost = |drbd: Option<&Drbd>| drbd.is_none_or(|d| !d.connected_to(node)).then_some(());
        let waited = self.watch(limit, lost).map(drop);
        waited.map_err(|failure| Error::new(ha_core::error::ErrorKind::Observe, failure.message))
    }

    /// Waits until the model is as wanted. `wanted` returns `None` for "not yet"; the result is
    /// `None` after the deadline.
    ///
    /// It follows DRBD's events. Some counters change without an event, so they are also read again
    /// from time to time.
    pub(in crate::node) fn watch<T>(
        &self,
        deadline: Duration,
        wanted: impl FnMut(Option<&Drbd>) -> Option<T>,
    ) -> Performed<Option<T>> {
        self.waiting(|| self.follow(deadline, wanted))
    }

    fn follow<T>(
        &self,
        deadline: Duration,
        mut wanted: impl FnMut(Option<&Drbd>) -> Option<T>,
    ) -> Performed<Option<T>> {
        let only = [self.resource_name()?];
        let mut watcher = self
            .with_drbd(|drbd| drbd.watch_only(only))
            .map_err(|e| drbd::failure(&e))?;
        let mut found = None;
        let name = self.resource.name.clone();
        let begun = Instant::now();
        let mut read: Option<(Drbd, Instant)> = None;
        loop {
            let left = deadline.saturating_sub(begun.elapsed());
            let waited = watcher.wait_for(left.min(ASK), |state: &State| {
                let seen = state.resource(&name);
                let seen = seen.map(|r| self.seen(r));
                found = wanted(seen.as_ref());
                found.is_some()
            });
            match waited {
                Ok(()) => return Ok(found),
                Err(e) if e.kind() == ErrorKind::Timeout => {
                    if self.is_interrupted() {
                        return Err(Failure::interrupted());
                    }
                    if left <= ASK {
                        return Ok(None);
                    }
                    // The kernel only tells of all resources at once. So all that wait share one reading, and a watcher
                    // reads for itself when that shows a change.
                    let now = Instant::now();
                    let shared = self.state_since(now.checked_sub(ASK)).ok();
                    let seen = shared.and_then(|state| Some(self.seen(state.resource(&name)?)));
                    let same = |(was, at): &(Drbd, Instant)| {
                        Some(was) == seen.as_ref() && now < *at + 10 * ASK
                    };
                    if !read.as_ref().is_some_and(same) {
                        watcher.refresh().map_err(|e| drbd::failure(&e))?;
                        read = seen.map(|seen| (seen, now));
                    }
                }
                Err(e) => return Err(drbd::failure(&e)),
            }
        }
    }

    /// The message for a connection that DRBD no longer tries to make.
    pub(super) fn given_up(&self, drbd: &Drbd) -> Failure {
        let name = &self.resource.name;
        let standing_alone = drbd.copies().filter(|(_, p)| p.given_up());
        let standing_alone: Vec<_> = standing_alone.map(|(name, _)| name).collect();
        let peer = match &standing_alone[..] {
            [] => self.peer(),
            nodes => listed(nodes),
        };
        let links = node_ops::links::list().ok();
        let why = if self.split_brain_reports().iter().any(|w| w.exists()) {
            format!("DRBD refused the connection to {peer}: split brain")
        } else if self.records.has_refused_as_source(SystemTime::UNIX_EPOCH) {
            format!(
                "this node has refused to resync {peer}, because its own replica may be damaged"
            )
        } else if let Some(address) = links.and_then(|links| self.foreign_address(&links)) {
            format!(
                "DRBD dropped the connection to {peer} (StandAlone): no interface of this \
                 host has {address}, its address in drbd.conf"
            )
        } else {
            format!(
                "DRBD dropped the connection to {peer} (StandAlone): the nodes differ in \
                 their data, or in {MUST_AGREE}, or a new disk is too small; see the kernel log"
            )
        };
        failed(why).remedy(format!("see `failover status {name}` on both nodes"))
    }

    /// The message for a peer that answered and closed the connection at once.
    pub(super) fn hung_up(&self, peer: &str) -> Failure {
        let name = &self.resource.name;
        failed(format!(
            "{name}: {peer} closed the connection during the handshake and has not \
             reconnected: it may have detected a split brain, damage on its own disk, too small a disk here, or a different value in \
             {MUST_AGREE}"
        ))
        .remedy(format!("see `failover status {name}` on {peer}"))
    }
}

impl Operation<'_> {
    pub(in crate::node) fn connect(&self, deadline: Duration) -> Performed {
        self.connect_begins();
        let operations = self
            .node
            .conf
            .connect(&self.node.family()?)
            .map_err(failed)?;
        let (connections, preparation): (Vec<_>, Vec<_>) = operations
            .into_iter()
            .partition(|it| matches!(it, DrbdOperation::Connect { .. }));
        let limit = Retry::within(deadline);
        let run = |operations| self.run_all(operations, limit.left().max(MIN_TIMEOUT));
        let connect_all = || {
            let prepared = run(&preparation)?;
            // DRBD 9 shows what the peers lack only once all are configured. A Primary is never overwritten, and must
            // be able to connect without its state directory.
            if self.node.observed()?.role != Role::Primary {
                self.node.record_lead()?;
                self.node.record_absent_peers();
            }
            let mut done = Done::already();
            for (n, connection) in connections.chunks(1).enumerate() {
                if !done.already {
                    self.met_one(n, HANDSHAKE_TIMEOUT.min(limit.left() / 2))?;
                }
                let one = run(connection)?;
                if !one.already {
                    done = one;
                }
            }
            Ok(if done.already { prepared } else { done })
        };
        connect_all().map_err(|mut failure: Failure| {
            let up = || format!("run `failover up {}`", self.resource.name);
            failure.remedy.get_or_insert_with(up);
            failure
        })
    }

    /// Waits briefly until this node and those that it connects to, `count` of them, have compared
    /// their data.
    ///
    /// If a resync from one node starts while another node is still comparing, DRBD 9 may take that
    /// report for the start of another resync, and the Primary closes the connection ("Can not
    /// start OV/resync since it is already active", seen with 9.3.3).
    fn met_one(&self, count: usize, timeout: Duration) -> Performed<()> {
        let compared = |drbd: &Drbd| {
            let there = drbd.peers.values().filter(|p| p.connected());
            there.clone().count() >= count && !there.into_iter().any(PeerFacts::busy)
        };
        self.node
            .watch(timeout, |drbd| drbd.filter(|d| compared(d)).map(drop))?;
        Ok(())
    }

    pub(super) fn connect_discarding(&self, deadline: Duration) -> Performed {
        self.node.update_guards(GuardEvent::WritesDiscarded)?;
        self.node.record_arrival();
        let records = self.node.generations();
        self.records
            .tidy(|| records.record_discarded())?
            .map_err(|e| error(&e))?;
        self.progress.discards.store(true, Ordering::SeqCst);
        self.connect_begins();
        let operations = self
            .node
            .conf
            .connect(&self.node.family()?)
            .map_err(failed)?;
        let operations: Vec<_> = operations
            .into_iter()
            .map(|operation| match operation {
                DrbdOperation::Connect {
                    connection,
                    name,
                    options,
                } => DrbdOperation::ConnectDiscardingLocalData {
                    connection,
                    name,
                    options,
                },
                other => other,
            })
            .collect();
        self.run_all(&operations, deadline)
    }

    fn connect_begins(&self) {
        let mut begun = self
            .progress
            .connect_begun
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *begun = Some(SystemTime::now());
    }

    /// A node that is confirmed off is not asked: DRBD would wait for its answer until the ping
    /// timeout.
    pub(in crate::node) fn disconnect(
        &self,
        from: &[String],
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> Performed {
        let limit = Retry::within(deadline);
        let mut already = true;
        for node in from {
            let is_off = evidence.iter().any(|e| e.node() == node);
            let done = self.disconnect_from(node, is_off, limit.left().max(MIN_TIMEOUT))?;
            already &= done.already;
        }
        Ok(if already {
            Done::already()
        } else {
            Done::now()
        })
    }

    /// Closes the connection to one node, if there is one.
    pub(super) fn disconnect_from(
        &self,
        node: &str,
        unilaterally: bool,
        deadline: Duration,
    ) -> Performed {
        let Some(connection) = self.node.connection_to(node)? else {
            return Ok(Done::already());
        };
        let operation = if unilaterally {
            DrbdOperation::DisconnectUnilaterally { connection }
        } else {
            DrbdOperation::Disconnect { connection }
        };
        match self.try_run("disconnected", &operation, deadline)? {
            Ok(outcome) => drbd::outcome(outcome, "disconnect"),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(Done::already()),
            Err(e) => Err(drbd::failure(&e)),
        }
    }

    /// Waits until the other nodes are connected and all data is compared, until DRBD stops trying,
    /// or until the deadline.
    pub(super) fn settle(&self, deadline: Duration) -> Performed {
        let limit = Retry::within(deadline);
        let settled = self.await_handshake(deadline);
        // The wish to discard holds for one handshake, which the survivor ends if DRBD misses the split brain.
        if settled.is_err() && self.progress.discards.load(Ordering::SeqCst) && !self.interrupted()
        {
            let peers = self.resource.others(&self.node.name).into_iter();
            let left = || limit.left().max(MIN_TIMEOUT);
            self.disconnect(&Vec::from_iter(peers.map(str::to_owned)), &[], left())?;
            self.connect_discarding(left())?;
            return self.await_handshake(left());
        }
        settled
    }

    fn await_handshake(&self, deadline: Duration) -> Performed {
        // The wait may be interrupted, and no handler runs if the peer connects later without a resync.
        self.node.ensure_exchange();
        self.node.note_received_before_wait();
        // The step before started the connection, and it may have been refused at once.
        let begun = *self
            .progress
            .connect_begun
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let since = begun.unwrap_or(SystemTime::UNIX_EPOCH);
        let mut meeting = Handshakes::default();
        let connected = self.node.watch(deadline, |drbd| {
            let drbd = drbd?;
            if let Some(peer) = meeting.refused(drbd, Instant::now()) {
                return Some(Err(self.node.hung_up(&peer)));
            }
            if drbd.settled() {
                return Some(Ok(met(drbd)));
            }
            // One side may keep trying (9).
            (drbd.given_up() || (!drbd.connected() && self.split_brain_since(since)))
                .then(|| Err(self.node.given_up(drbd)))
        })?;
        let were_there = matches!(connected, Some(Ok(_)));
        self.node.met_peers.store(were_there, Ordering::SeqCst);
        if let Some(text) = connected {
            return Ok(Done::now().note(text?));
        }
        match meeting.parted() {
            Some(peer) if !self.node.observed()?.connected_to(peer) => Err(self.node.hung_up(peer)),
            _ => Ok(Done::now().note(met(&self.node.observed()?))),
        }
    }

    /// Waits for the peer whose changes are discarded. Before it starts to discard, it may connect
    /// with all its writes: then DRBD detects the split brain again, and both ends stop trying.
    pub(super) fn await_victim(&self, deadline: Duration) -> Performed {
        let limit = Retry::within(deadline);
        let (mut attempted, mut has_begun_generation) = (None, false);
        loop {
            let seen = self.node.observed()?;
            if seen.given_up() {
                if !has_begun_generation && self.misses_split_brain(&seen, attempted) {
                    let left = limit.left().max(MIN_TIMEOUT);
                    if seen.role == Role::Primary {
                        self.begin_generation(&seen, left)?;
                    } else {
                        // This begins a generation too, and DRBD 9 completes no resync from an outdated disk.
                        self.promote_to_rescue(left)?;
                        self.demote(left)?;
                    }
                    has_begun_generation = true;
                }
                attempted = Some(SystemTime::now());
                self.connect(limit.left())?;
            }
            let mut most_unsent = None;
            let known = self.node.watch(limit.left(), |drbd| {
                let drbd = drbd?;
                // This node is the source before the victim's handler has decided, so only progress shows its consent.
                let unsent = drbd.unsent_resync_kib();
                most_unsent = unsent.map(|now| now.max(most_unsent.unwrap_or(now)));
                let is_accepted = drbd.settled() && (unsent.is_none() || unsent < most_unsent);
                (is_accepted || drbd.given_up()).then_some(is_accepted)
            })?;
            match known {
                Some(true) => return self.settle(limit.left()),
                Some(false) => {}
                None => {
                    let drbd = self.node.observed()?;
                    let (apart, seen) = (drbd.apart(), met(&drbd));
                    if !apart.is_empty() && apart.len() < drbd.copies().count() {
                        let (name, apart) = (&self.resource.name, listed(&apart));
                        let text = format!("there is still no connection to {apart} ({seen})");
                        return Err(failed(text).remedy(format!(
                            "run `failover up {name}` on {apart}; if that reports a split brain, run this command \
                             there with that node as the victim, and here again"
                        )));
                    }
                    let peer = self.node.peer();
                    let text = format!("{peer} has not begun to discard its changes ({seen})");
                    return Err(failed(text).remedy(format!(
                        "run this command on {peer}, and here again once that has saved its changes"
                    )));
                }
            }
            if self.interrupted() {
                return Err(Failure::interrupted());
            }
            std::thread::sleep(RECONNECT.min(limit.left()));
        }
    }

    /// Whether DRBD takes this replica for merely older than the victim's, and so would ignore that one's wish to discard.
    /// Its handshake then outdates a Secondary, and ends on a Primary without a report.
    fn misses_split_brain(&self, seen: &Drbd, attempted: Option<SystemTime>) -> bool {
        let was_unreported = attempted.is_some_and(|since| !self.split_brain_since(since));
        (seen.all_disks(Disk::Outdated) && self.node.diverged().is_some())
            || (seen.role == Role::Primary && seen.has_own_generation() && was_unreported)
    }

    /// Makes DRBD see the split brain: the victim knows nothing of the new generation.
    pub(in crate::node) fn begin_generation(&self, seen: &Drbd, deadline: Duration) -> Performed {
        let operations = seen
            .volumes
            .values()
            .map(|volume| DrbdOperation::NewCurrentUuid {
                minor: Minor(volume.minor),
                options: NewUuidOptions::new(),
            });
        self.run_all(&Vec::from_iter(operations), deadline)
    }

    /// Connects a damaged node again. Returns whether it has refused the resync once more. That shows that the peer is
    /// Secondary and outdated now, and lets DRBD's `fence-peer` handler say so.
    pub(super) fn outdate_by_handshake(&self, deadline: Duration) -> Performed<bool> {
        let begun = SystemTime::now();
        self.connect(deadline)?;
        let has_ended = |drbd: &&Drbd| drbd.settled() || drbd.given_up();
        self.node
            .watch(deadline, |drbd| drbd.filter(has_ended).map(drop))?;
        Ok(self.records.has_refused_as_source(begun))
    }

    /// Whether the kernel's split-brain handler has reported one since `since`.
    fn split_brain_since(&self, since: SystemTime) -> bool {
        self.node
            .split_brain_reports()
            .iter()
            .filter_map(|word| fs::metadata(word).ok()?.modified().ok())
            .any(|at| at >= since)
    }
}

/// The result for each of the other nodes.
pub(super) fn met(drbd: &Drbd) -> String {
    let words = drbd.peers.iter().map(|(name, peer)| {
        if !peer.connected() {
            format!("{name} is not connected")
        } else if peer.settled() {
            format!("{name} is {}, disks {}", peer.role, disks(drbd, peer))
        } else {
            format!("{name} is connected, and DRBD's handshake is in progress")
        }
    });
    words.collect::<Vec<_>>().join("; ")
}

fn disks(drbd: &Drbd, peer: &PeerFacts) -> String {
    let both = drbd.volumes.iter().filter_map(|(number, volume)| {
        let theirs = peer.volumes.get(number)?;
        Some(format!("{}/{}", volume.disk, theirs.disk))
    });
    both.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use ha_core::model::facts::{Link, PeerVolume, VolumeFacts};

    #[test]
    fn peer_that_drops_the_handshake_and_stays_away_counts_as_refusing() {
        let seen = |link: Link, peer_disk: Disk| {
            let mut drbd = Drbd::bare();
            drbd.volumes.insert(0, VolumeFacts::new(0, Disk::UpToDate));
            let mut peer = PeerFacts::unknown();
            peer.link = Some(link);
            peer.volumes.insert(0, PeerVolume::new(peer_disk));
            drbd.peers.insert("node2".into(), peer);
            // A node that is absent all the time does not disturb the others.
            drbd.peers.insert("node3".into(), PeerFacts::unknown());
            drbd
        };
        let away = seen(Link::Connecting, Disk::Unknown);
        let comparing = seen(Link::Connected, Disk::Unknown);
        let settled = seen(Link::Connected, Disk::UpToDate);
        let begun = Instant::now();
        let at = |meeting: &mut Handshakes, drbd: &Drbd, seconds: u64| {
            let refused = meeting.refused(drbd, begun + Duration::from_secs(seconds));
            assert!(refused.as_deref().is_none_or(|node| node == "node2"));
            refused.is_some()
        };
        // It is off, or the link is interrupted: it may still come.
        let mut meeting = Handshakes::default();
        assert!(!at(&mut meeting, &away, 0) && !at(&mut meeting, &away, 1000));
        // It was present, all was well, and it is lost.
        assert!(!at(&mut meeting, &comparing, 1000) && !at(&mut meeting, &settled, 1001));
        assert!(!at(&mut meeting, &away, 1002) && !at(&mut meeting, &away, 2000));
        // It closed the connection while the data was compared, and does not return.
        assert!(!at(&mut meeting, &comparing, 2000) && !at(&mut meeting, &away, 2001));
        assert!(!at(&mut meeting, &away, 2030) && at(&mut meeting, &away, 2031));
        // It occurs repeatedly.
        let mut meeting = Handshakes::default();
        for second in (0..200).step_by(20) {
            assert!(!at(&mut meeting, &comparing, second));
            assert!(!at(&mut meeting, &away, second + 1));
        }
    }
}
