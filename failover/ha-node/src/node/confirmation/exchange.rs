//! The detached helper's loop: it asks the peers, answers them, and acts on their answers.
//!
//! One process for each resource does that. A new one replaces the previous one, and continues
//! from the markers and records, so an event never has to find a running process. The process ends
//! when neither this node nor a peer has a question.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use drbd_nl::{Connection, ConnectionState, InvalidateOptions, Operation as DrbdOperation};

use super::testimony::{
    Evidence, Testimony, confirms_resyncs, is_diskless, is_up_to_date, node_id, resync_is_over,
};
use super::wire::{Message, Wire, ends};
use crate::node::drbd::role;
use crate::node::timed_call::OPERATION_DUMP_TIMEOUT;
use crate::state::confirmed_policy;
use crate::state::generations::Generations;
use crate::state::guards::GuardFiles;
use crate::state::resync_markers::{Marker, MarkerKind, UNCONFIRMED_RESYNC_DIR, drbd_object_names};
use crate::state::running::PidFile;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::model::facts::Role;
use ha_core::model::records::guards::GuardEvent;
use ha_core::runtime;
use ha_core::secret::nonce;

/// The shortest and the longest time between two questions.
const PAUSE: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];
/// A node without a question stops listening when the replicas have been in sync for this long.
const LISTEN_FOR: Duration = Duration::from_secs(120);
/// How long a process stays after the last question, for a peer whose process was just replaced.
const LINGER: Duration = Duration::from_secs(1);
/// How long the generation of a resync's source is awaited by UDP, before it is asked by ssh.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long that source may take to compare itself with this replica.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(8);

/// The least pause after a dump of DRBD's state that `took` so long. Each dump covers all resources,
/// so many exchanges at once would otherwise starve DRBD's connections. With few resources, a slow
/// dump only means a busy node, and a long pause would prolong the time in which a takeover is refused.
fn backoff(took: Duration, resources: usize) -> Duration {
    let limit = Duration::from_millis(500 * resources.min(20) as u64);
    (took * 20).min(limit)
}

/// Asks the peer behind a connection by ssh.
pub(super) type Login<'a> = &'a dyn Fn(&Evidence<'_>, &Connection) -> Option<Testimony>;

pub(super) enum Progress {
    Done,
    Waiting,
    /// The replica is complete, and a peer has not confirmed that. `by_udp` tells whether it could
    /// be asked that way.
    Unanswered {
        by_udp: bool,
    },
}

/// What this process has heard from one peer.
#[derive(Default)]
struct Peer {
    /// The nonces of its latest questions, which the next round answers.
    questions: Vec<u128>,
    last_question: Option<u128>,
    seen: BTreeSet<u128>,
    testimony: Option<Testimony>,
    is_satisfied: bool,
    /// It has been told, in reply to `last_question`, that this node is satisfied too.
    has_last_word: bool,
}

pub(super) struct Exchange {
    drbd: drbd_nl::Drbd,
    resource: String,
    objects: Vec<String>,
    generations: Option<Generations>,
    nonce: u128,
    wire: Wire,
    peers: BTreeMap<u32, Peer>,
    begun: Instant,
    in_sync_since: Instant,
    idle_since: Option<Instant>,
    next_question: Instant,
    pause: Duration,
    /// A resync to this node has begun or ended since the exchange began.
    pub(super) has_received_resync: bool,
}

fn unreadable(error: drbd_nl::Error) -> Error {
    Error::new(ErrorKind::Observe, "DRBD's state cannot be read").caused_by(error)
}

impl Exchange {
    /// Takes over the exchange for a minor or resource; `None` if the kernel does not have it.
    /// `records` finds those of a resource that no command has brought up in this boot.
    pub(super) fn about(
        object: &str,
        records: impl FnOnce(&str) -> Option<Generations>,
    ) -> Result<Option<Self>> {
        let drbd = drbd_nl::Drbd::open().map_err(unreadable)?;
        let state = drbd.snapshot(OPERATION_DUMP_TIMEOUT).map_err(unreadable)?;
        let found = state.resources.iter().find_map(|resource| {
            let name = resource.name.to_string();
            let objects = drbd_object_names(&name, resource.devices.iter().map(|d| d.minor.0));
            let is_meant = objects.iter().any(|o| o == object);
            is_meant.then_some((resource, name, objects))
        });
        let Some((resource, name, objects)) = found else {
            return Ok(None);
        };
        let nonce = nonce().map_err(|e| Error::io(ErrorKind::Observe, "no nonce", e))?;
        PidFile::of_exchange(&name).claim()?;
        let now = Instant::now();
        let exchange = Exchange {
            generations: Generations::find(&name).or_else(|| records(&name)),
            drbd,
            resource: name,
            objects,
            nonce,
            wire: Wire::default(),
            peers: BTreeMap::new(),
            begun: now,
            in_sync_since: now,
            idle_since: None,
            next_question: now,
            pause: PAUSE[0],
            has_received_resync: false,
        };
        exchange.look_after_loss(&Evidence::new(resource, exchange.generations.as_ref()));
        Ok(Some(exchange))
    }

    pub(super) fn resource(&self) -> &str {
        &self.resource
    }

    fn is_replaced(&self) -> bool {
        !PidFile::of_exchange(&self.resource).is_own()
    }

    fn markers(&self) -> Vec<Marker> {
        Marker::list(&runtime::resolve(UNCONFIRMED_RESYNC_DIR), &self.objects)
    }

    pub(super) fn has_unconfirmed_resync(&self) -> bool {
        let markers = self.markers();
        markers.iter().any(|it| it.kind == MarkerKind::Target)
    }

    /// Records the generation that a lost peer has, while I/O is still suspended.
    fn look_after_loss(&self, before: &Evidence<'_>) {
        let mut requests = self.markers();
        requests.retain(|marker| marker.kind == MarkerKind::LookAfterLoss);
        let look = || {
            let generation = before.generation()?;
            let state = self.drbd.snapshot(OPERATION_DUMP_TIMEOUT).ok()?;
            let after = Evidence::new(state.resource(&self.resource)?, before.generations);
            let (in_sync, mut out_of_sync) = (after.absent_peers_in_sync(), after.unfenced_peers());
            out_of_sync.retain(|peer| !in_sync.contains(peer));
            Some((generation, in_sync, out_of_sync))
        };
        let known = (!before.drbd.connected()).then(look).flatten();
        // The handler does not wait for the state directory.
        requests.iter().for_each(Marker::remove);
        if let Some((records, (generation, in_sync, out_of_sync))) = before.generations.zip(known) {
            // Without the record, only the comparison is missed.
            let _ = records.record_peers(&in_sync, generation);
            let _ = records.record_peers_out_of_sync(&out_of_sync, generation);
        }
    }

    /// Records the generation that a resync is about to overwrite. If the source has returned with a
    /// lower one, or has started alone from one, it was reverted, and this replica is recorded as ahead,
    /// so that the handler refuses the resync. Returns whether the handler may go on.
    fn look_before_resync(&mut self, evidence: &Evidence<'_>, login: Login<'_>) -> bool {
        confirmed_policy::forget(&self.resource);
        if evidence.is_copied_in_full() {
            self.generations
                .iter()
                .for_each(Generations::forget_arrival);
            return true;
        }
        let Some((records, generation)) = evidence.generations.zip(evidence.generation()) else {
            return true;
        };
        // After an attach, the generation is recorded already.
        let _ = records.record_arrival(generation, true);
        let connections = evidence.resource.connections.iter();
        let mut sources = connections.filter(|it| is_connected(it) && !resync_is_over(it));
        sources.all(|source| {
            let id = node_id(source);
            let said = self.peers.get(&id).and_then(|peer| peer.testimony);
            if said.is_none() && self.wire.reaches(id) && self.begun.elapsed() < SOURCE_TIMEOUT {
                return false;
            }
            let said = said.or_else(|| login(evidence, source));
            // Only here is a victim sure to be the target, and its survivor still knows where they have parted.
            if let Some(arrival) = evidence.arrival().filter(|it| it.is_discarded) {
                let parted = said.zip(arrival.diverged_at);
                let is_older =
                    parted.is_none_or(|(said, at)| said.of_peer.has_diverged_elsewhere(at));
                let _ = records.update_arrival(|it| it.is_older |= is_older);
                return true;
            }
            let Some(said) = said else {
                return true;
            };
            let is_primary = role(source.peer_role) == Role::Primary;
            let lower = said
                .arrival
                .filter(|it| !is_primary && it.generation < generation);
            // Only the source can see whether it lacks more than the last superblock, and only while connected.
            if lower.is_some_and(|it| !it.is_older) && self.begun.elapsed() < VERDICT_TIMEOUT {
                return false;
            }
            if lower.is_some()
                || evidence
                    .arrival()
                    .is_some_and(|it| said.of_peer.is_passed_by(it))
            {
                let guards = GuardFiles {
                    state_dir: records.state_dir.clone(),
                    drbd_names: self.objects.clone(),
                    peer: None,
                };
                // The links in the runtime directory suffice for the refusal.
                let _ = guards.apply(GuardEvent::UnreplicatedWrites);
                let _ = records.record_peers(&[id], generation);
                // The source must hear that now, because the refusal ends the connection.
                let peer = self.peers.entry(id).or_default();
                peer.questions.extend(peer.last_question);
            }
            true
        })
    }

    /// Handles what has arrived, asks what is open, and waits a moment for more.
    pub(super) fn round(&mut self, login: Login<'_>) -> Result<Progress> {
        if self.is_replaced() {
            return Ok(Progress::Done);
        }
        // In this order: the state must be newer than each question that is answered and each marker asked about.
        let received = self.wire.receive();
        let markers = self.markers();
        let begun = Instant::now();
        let state = self.drbd.snapshot(OPERATION_DUMP_TIMEOUT);
        let state = state.map_err(unreadable)?;
        let backoff = backoff(begun.elapsed(), state.resources.len());
        let Some(resource) = state.resource(&self.resource) else {
            markers.iter().for_each(Marker::remove);
            return Ok(self.finish());
        };
        let generations = self.generations.clone();
        let evidence = Evidence::new(resource, generations.as_ref());
        let of_kind = |kind| markers.iter().filter(move |it| it.kind == kind).cloned();
        let resyncs: Vec<_> = of_kind(MarkerKind::Target).collect();
        self.note_following(&evidence, &resyncs);
        for connection in &resource.connections {
            evidence.note_caught_up(connection);
            self.wire.open(&self.resource, connection);
            let from_peer = received.iter().filter(|(id, _)| *id == node_id(connection));
            for (_, message) in from_peer {
                self.hear(&evidence, connection, message, &resyncs);
            }
        }
        for request in of_kind(MarkerKind::LookBeforeResync) {
            if self.look_before_resync(&evidence, login) {
                request.remove();
            }
        }
        self.invalidate_older_replica(&evidence);

        let is_due = Instant::now() >= self.next_question;
        if is_due {
            self.next_question = Instant::now() + self.pause.max(backoff);
            self.pause = (self.pause * 5 / 4).min(PAUSE[1]);
        }
        for connection in &resource.connections {
            self.speak(&evidence, connection, &resyncs, is_due);
        }
        let progress = self.progress(&evidence, &markers);
        if !matches!(progress, Progress::Done) {
            let left = self.next_question.saturating_duration_since(Instant::now());
            self.wire.wait(left);
        }
        Ok(progress)
    }

    /// Updates the records once DRBD writes a peer's data to this replica.
    fn note_following(&mut self, evidence: &Evidence<'_>, resyncs: &[Marker]) {
        let drbd = &evidence.drbd;
        if let Some(records) = evidence.generations {
            if !resyncs.is_empty() && !self.has_received_resync {
                records.forget_peers();
            }
            if !resyncs.is_empty() || drbd.primary_peer().is_some() {
                let _ = records.update_arrival(|arrival| arrival.has_followed_peer = true);
            }
        }
        self.has_received_resync |= !resyncs.is_empty();
        if drbd.role == Role::Primary || (drbd.fencing.is_some() && !confirms_resyncs(drbd)) {
            resyncs.iter().for_each(Marker::remove);
        }
    }

    fn hear(
        &mut self,
        evidence: &Evidence<'_>,
        connection: &Connection,
        message: &Message,
        resyncs: &[Marker],
    ) {
        let peer = self.peers.entry(node_id(connection)).or_default();
        match *message {
            Message::Question(nonce) => peer.questions.push(nonce),
            Message::Answer {
                nonce,
                testimony,
                is_satisfied,
            } => {
                // A marker's nonce is sent only after the end of its resync.
                let about = resyncs.iter().find(|marker| marker.nonce == nonce);
                if nonce == self.nonce || about.is_some() {
                    (peer.testimony, peer.is_satisfied) = (Some(testimony), is_satisfied);
                    let about = Vec::from_iter(about.cloned());
                    evidence.accept(connection, &testimony, &about);
                }
            }
        }
    }

    /// Asks a peer if that `is_due`, and answers its questions.
    fn speak(
        &mut self,
        evidence: &Evidence<'_>,
        connection: &Connection,
        resyncs: &[Marker],
        is_due: bool,
    ) {
        let id = node_id(connection);
        let peer = self.peers.entry(id).or_default();
        let mut questions = std::mem::take(&mut peer.questions);
        // A new nonce shows that a process there has begun to listen.
        let is_new = questions.last().is_some_and(|it| peer.seen.insert(*it));
        if (is_due || is_new) && is_connected(connection) {
            if evidence.is_authority(connection) && evidence.is_complete(connection) {
                for marker in resyncs {
                    self.wire.send(id, &Message::Question(marker.nonce));
                }
            }
            self.wire.send(id, &Message::Question(self.nonce));
        }
        let is_satisfied = peer.testimony.is_some()
            && evidence.is_complete(connection)
            && !evidence.has_question_for(connection);
        peer.last_question = questions.last().copied().or(peer.last_question);
        // The last word is sent unasked, because the peer waits for it.
        if is_satisfied && !peer.has_last_word && questions.is_empty() {
            questions.extend(peer.last_question);
        }
        peer.has_last_word = is_satisfied && (peer.has_last_word || !questions.is_empty());
        for nonce in questions {
            let answer = Message::Answer {
                nonce,
                testimony: evidence.testimony_for(connection),
                is_satisfied,
            };
            self.wire.send(id, &answer);
        }
    }

    /// Starts a full resync of a replica that a peer has found to be older. DRBD refuses that until
    /// its own partial resync has ended, so an error only means that the next round tries again.
    fn invalidate_older_replica(&self, evidence: &Evidence<'_>) {
        let mut connections = evidence.resource.connections.iter();
        let has_source = connections
            .any(|it| evidence.is_authority(it) && evidence.is_complete(it) && is_up_to_date(it));
        let may_invalidate = has_source && evidence.drbd.role != Role::Primary;
        let older = evidence
            .arrival()
            .filter(|it| it.is_older && may_invalidate);
        let is_due = |records: &&Generations| older.is_some_and(|it| records.can_replace(it));
        let Some(records) = evidence.generations.filter(is_due) else {
            return;
        };
        let mut devices = evidence.resource.devices.iter();
        let are_invalidated = devices.all(|device| {
            let operation = DrbdOperation::Invalidate {
                minor: device.minor,
                options: InvalidateOptions::new(),
            };
            let outcome = self.drbd.run(&operation, OPERATION_DUMP_TIMEOUT);
            outcome.is_ok_and(|outcome| outcome.done().is_ok())
        });
        if are_invalidated {
            records.forget_arrival();
        }
    }

    fn progress(&mut self, evidence: &Evidence<'_>, markers: &[Marker]) -> Progress {
        let (drbd, connections) = (&evidence.drbd, &evidence.resource.connections);
        let replicas = || {
            let connected = connections.iter().filter(|it| is_connected(it));
            connected.filter(|it| !is_diskless(it) || role(it.peer_role) == Role::Primary)
        };
        let is_alone = replicas().next().is_none();
        if is_alone || !replicas().all(resync_is_over) {
            self.in_sync_since = Instant::now();
        }
        let has_listened = self.in_sync_since.elapsed() > LISTEN_FOR;
        let is_served = |connection: &Connection| {
            let peer = self.peers.get(&node_id(connection));
            let is_satisfied = peer.is_some_and(|peer| peer.is_satisfied);
            let is_steady = resync_is_over(connection);
            has_listened
                || !self.wire.reaches(node_id(connection))
                || (is_satisfied && is_steady && evidence.is_complete(connection))
        };
        for connection in replicas().filter(|it| is_up_to_date(it) && is_served(it)) {
            let owed = markers.iter().filter(|it| is_owed_to(it, connection));
            owed.for_each(Marker::remove);
        }
        let asked = replicas().find(|it| evidence.has_question_for(it));
        if let Some(connection) = asked.filter(|it| evidence.is_complete(it)) {
            let by_udp = self.wire.reaches(node_id(connection));
            return Progress::Unanswered { by_udp };
        }
        // A peer that needs no resync returns without any handler being called, so this process
        // must still be there.
        let expects_peer = drbd.peers.values().any(|peer| {
            let needs_resync = peer.volumes.values().any(|it| it.lacks_generation);
            !peer.connected() && !peer.given_up() && !needs_resync
        });
        let has_question = evidence.arrival().is_some() || !evidence.resync_markers().is_empty();
        let must_stay = (expects_peer && (is_alone || drbd.suspended_for_fencing))
            || (has_question && drbd.role != Role::Primary);
        if must_stay || asked.is_some() || !replicas().all(is_served) {
            self.idle_since = None;
            return Progress::Waiting;
        }
        if self.idle_since.get_or_insert_with(Instant::now).elapsed() < LINGER {
            return Progress::Waiting;
        }
        let owed = markers.iter();
        owed.filter(|it| matches!(it.kind, MarkerKind::Source(_)))
            .for_each(Marker::remove);
        self.finish()
    }

    fn finish(&self) -> Progress {
        if !self.is_replaced() {
            PidFile::of_exchange(&self.resource).remove();
        }
        Progress::Done
    }
}

fn is_connected(connection: &Connection) -> bool {
    connection.state == ConnectionState::Connected
}

fn is_owed_to(marker: &Marker, connection: &Connection) -> bool {
    let is_peer = |ip| ends(connection).any(|(_, remote)| remote.ip() == ip);
    matches!(marker.kind, MarkerKind::Source(peer) if peer.is_none_or(is_peer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_after_a_slow_dump_grows_with_the_number_of_stores() {
        let slow = Duration::from_secs(1);
        assert_eq!(backoff(slow, 1), Duration::from_millis(500));
        assert_eq!(backoff(slow, 100), Duration::from_secs(10));
        assert_eq!(backoff(slow / 100, 100), Duration::from_millis(200));
    }
}
