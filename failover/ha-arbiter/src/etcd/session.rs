//! Serves all resources of a node from one etcd: one lease, one read for all renewals, and batched
//! writes.
//!
//! Lease calls, reads and writes each have their own lane with at most one call in flight, so no
//! kind of call delays the others.
//!
//! # Invariants
//!
//! A request is answered only by a call that was sent after the request was queued. The agent
//! counts its lease from the time of the request, so an earlier read could confirm a lease that
//! another node had already taken.
//!
//! The node's lease is shared by all resources, so a keep-alive proves nothing about one resource.
//! Each renewal is confirmed from that resource's owner key. An owner key that is no longer renewed
//! is deleted, because the shared lease would otherwise block the failover of that resource for
//! ever.

mod config;
mod lease;
mod mirror;
mod reads;
mod resource;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::call::{Call, Change, Command, KeyEntry, LeaseId, Operation, Read, Reply, Response};
use super::{Known, NOTES_PREFIX, Note, suitability};
use crate::engine::{Answer, Request};
use crate::error::{Error, ErrorKind, Result};
use crate::node::{Members, is_valid_name};
use crate::record::Revision;
use crate::schedule::next_multiple;
pub use config::SessionConfig;
use mirror::{ALIVE_PREFIX, KeyMirror};
use resource::Resource;

/// The key of the lock that lets only one node fence at a time.
const FENCE_LOCK_KEY: &str = "@nodes/fencing";

/// How long etcd keeps a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The note stays until it is deleted.
    Permanent,
    /// The note stays until the node's lease ends. The session writes it again whenever it is
    /// missing or differs.
    Node,
    /// The note stays for this time. It is dropped if it cannot be written within that time either.
    For(Duration),
}

/// The outcome of a request to a [`Session`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Event<T> {
    /// The resource of the request.
    pub resource: Arc<str>,
    /// The caller's tag.
    pub tag: T,
    /// The request that this event answers.
    pub request: Request,
    /// The answer for the state machine.
    pub answer: Answer,
    /// The cause of [`Answer::Lost`] or [`Answer::Silent`].
    pub error: Option<Error>,
}

/// Batches the requests of all resources of a node, and keeps the node's lease.
///
/// It has no clock and does no I/O. Pass each call from [`poll`](Self::poll) to a
/// [`Client`](super::Client) and its reply to [`handle_reply`](Self::handle_reply), and drain
/// [`next_event`](Self::next_event) after both. `T` is the caller's tag for a request.
///
/// A renewal is confirmed by a linearizable read that was sent after it was requested, never by the
/// keep-alive. An owner's key that is not renewed for the length of a lease is deleted, as if it
/// had a lease of its own.
#[derive(Debug)]
pub struct Session<T> {
    config: SessionConfig,
    now: Duration,
    last_call_id: u64,
    resources: BTreeMap<Arc<str>, Resource>,
    /// The names of removed resources. The session deletes those of their keys that are attached to
    /// the node's lease.
    removed_resources: BTreeSet<Arc<str>>,
    mirror: KeyMirror,
    pending_tasks: Vec<PendingTask<T>>,
    events: VecDeque<Event<T>>,
    /// The notes that still have to be written to etcd or deleted there, by key.
    note_outbox: BTreeMap<Arc<str>, OutgoingNote>,
    /// Writes that the last read has shown to be necessary, such as deleting an unrenewed owner
    /// key. If they fail, the next read plans them again.
    upkeep_changes: Vec<Change>,
    /// The write in flight includes `upkeep_changes`, so the session reads again as soon as that
    /// write has succeeded.
    needs_read_after_write: bool,
    /// The revision at which notes were last written, or zero if a read has been processed since. A
    /// read with an older revision does not show those notes yet.
    notes_written_revision: u64,
    alive_key: Arc<str>,
    last_error: Option<Error>,

    lease_lane: CallLane<LeaseCall>,
    read_lane: CallLane<Read>,
    write_lane: CallLane<()>,

    /// The node's lease, to which its owner keys and its sign of life are attached.
    lease: Option<LeaseId>,
    /// etcd has rejected a write because one of its leases had expired. Writes do not use the
    /// node's lease until a keep-alive or a new grant shows that it is valid.
    lease_may_have_expired: bool,
    /// The error with which a full etcd has refused the node's lease.
    lease_refusal: Option<Error>,
    /// The length of the lease that etcd has granted, if it is longer than requested.
    overlong_granted_lease: Option<Duration>,
    /// The last read had an older revision than an earlier response. The next read then goes
    /// through etcd's log, to tell a stale read from a restore.
    last_read_had_older_revision: bool,
    /// The times of the first and the last successful read since etcd was last unreachable.
    first_and_last_successful_read_at: Option<(Duration, Duration)>,
    /// Each renewal and each write includes a sign of life. See [`Session::show_renewals`].
    renewals_write_alive_key: bool,
    wants_fence_lock: bool,
    /// The revision of the last fence lock that this session has begun to release.
    released_fence_lock_revision: u64,
}

/// Schedules the calls of one kind (lease, read or write), of which at most one is in flight.
#[derive(Debug)]
struct CallLane<P> {
    /// The id, the deadline and the purpose of the call in flight, if there is one.
    in_flight: Option<(u64, Duration, P)>,
    /// When the periodic call is due.
    periodic_call_due_at: Duration,
    /// The last call has failed. Until `periodic_call_due_at`, only a caller's request starts
    /// another call, so that background work does not retry in a tight loop.
    last_call_failed: bool,
}

/// The purpose of a lease call: the node's own lease, or a lease of the given length for expiring
/// notes.
#[derive(Clone, Copy, Debug)]
enum LeaseCall {
    ForNode,
    ForNotes(Duration),
}

/// A caller's request that has not produced its [`Event`] yet.
#[derive(Debug)]
struct PendingTask<T> {
    resource: Arc<str>,
    tag: T,
    task: Task,
    deadline: Duration,
    /// Set while the task is part of the call in flight. For a write it is the index of the task's
    /// change, and for a read it is zero.
    position_in_call: Option<usize>,
}

#[derive(Debug)]
enum Task {
    Request(Request),
    /// The first step of [`Session::forget`], which reads the record.
    ReadRecordToForget,
    /// The second step of [`Session::forget`], which replaces this record by a note.
    ForgetRecord(KeyEntry),
    /// The read that shows whose record `DiscardRecord` would delete.
    ReadRecordToDiscard,
    /// Deletes the record of this revision without keeping it, for [`Session::discard`].
    DiscardRecord(u64),
}

#[derive(Debug)]
struct OutgoingNote {
    text: Option<Arc<str>>,
    lifetime: Lifetime,
    /// When a poll first saw this note. [`Lifetime::For`] limits the retries from this time on.
    retries_began_at: Option<Duration>,
    /// The etcd lease that deletes this note when its time is over, if the note expires.
    lease: Option<LeaseId>,
    is_in_flight: bool,
}

impl<T> Session<T> {
    /// Creates a session without resources.
    #[must_use]
    pub fn new(config: SessionConfig) -> Self {
        Session {
            alive_key: format!("{ALIVE_PREFIX}{}", config.node_name).into(),
            config,
            now: Duration::ZERO,
            last_call_id: 0,
            resources: BTreeMap::new(),
            removed_resources: BTreeSet::new(),
            mirror: KeyMirror::default(),
            pending_tasks: Vec::new(),
            events: VecDeque::new(),
            note_outbox: BTreeMap::new(),
            upkeep_changes: Vec::new(),
            needs_read_after_write: false,
            notes_written_revision: 0,
            last_error: None,
            lease_lane: CallLane::IDLE,
            read_lane: CallLane::IDLE,
            write_lane: CallLane::IDLE,
            lease: None,
            lease_may_have_expired: false,
            lease_refusal: None,
            overlong_granted_lease: None,
            last_read_had_older_revision: false,
            first_and_last_successful_read_at: None,
            renewals_write_alive_key: false,
            wants_fence_lock: false,
            released_fence_lock_revision: 0,
        }
    }

    /// Adds a resource. For a resource that was already added, replaces its members and the
    /// [`known`](Self::known) state of the etcd cluster.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Config`] if the name is invalid, or this node is not a member.
    pub fn add(&mut self, resource: &str, members: Members, known: Option<Known>) -> Result<()> {
        if !is_valid_name(resource) {
            return Err(config_error(resource, "invalid resource name"));
        }
        if members.node(&self.config.node_name).is_none() {
            return Err(config_error(
                resource,
                format!("{} is not one of its nodes", self.config.node_name),
            ));
        }
        self.removed_resources.remove(resource);
        let added_resource =
            Resource::new(resource, members, known, self.resources.remove(resource));
        self.resources
            .insert(Arc::clone(&added_resource.name), added_resource);
        Ok(())
    }

    /// Sets the identity of a resource's store, as [`EtcdOptions::store`](super::EtcdOptions::store) does.
    pub fn set_store(&mut self, resource: &str, id: &str) {
        if let Some(resource) = self.resources.get_mut(resource) {
            (resource.store, resource.has_unparsed_changes) = (Some(id.to_owned()), true);
        }
    }

    /// Removes a resource, and deletes those of its keys that are on the node's lease.
    pub fn remove(&mut self, resource: &str) {
        self.removed_resources
            .extend(self.resources.remove(resource).map(|removed| removed.name));
        let error = config_error(resource, "it was removed from the etcd session");
        self.fail_pending_tasks(&error, |pending| *pending.resource == *resource);
    }

    /// Queues a request to etcd. The request results in exactly one [`Event`], within the request
    /// timeout.
    pub fn ask(&mut self, now: Duration, resource: &str, tag: T, request: Request) {
        if matches!(request, Request::Acquire(_) | Request::Renew(_))
            && let Some(resource) = self.resources.get_mut(resource)
        {
            resource.owner_key_expires_at = now + self.config.lease_length;
        }
        self.queue_task(now, resource, tag, Task::Request(request));
    }

    /// Queues the deletion of the record, as [`Etcd::forget`](super::Etcd::forget) performs it. On
    /// success, the event is that of a [`Request::Observe`] that found no record.
    pub fn forget(&mut self, now: Duration, resource: &str, tag: T) {
        self.queue_task(now, resource, tag, Task::ReadRecordToForget);
    }

    /// Queues the deletion of the record without keeping a copy, as
    /// [`Etcd::discard`](super::Etcd::discard) performs it. The event is the same as for
    /// [`forget`](Self::forget).
    pub fn discard(&mut self, now: Duration, resource: &str, tag: T) {
        self.queue_task(now, resource, tag, Task::ReadRecordToDiscard);
    }

    /// Ends this session's lease on one resource now, and leaves the record as it is.
    pub fn vacate(&mut self, resource: &str) {
        if let Some(resource) = self.resources.get_mut(resource)
            && !std::mem::take(&mut resource.owner_key_expires_at).is_zero()
        {
            self.read_lane.periodic_call_due_at = Duration::ZERO;
        }
    }

    /// Writes a note, or deletes it if there is no text. Failed writes are repeated.
    pub fn set_note(&mut self, resource: &str, name: &str, text: Option<&str>, lifetime: Lifetime) {
        let key: Arc<str> = format!("{resource}/{NOTES_PREFIX}{name}").into();
        let text = text.map(Arc::from);
        let Some(resource) = self.resources.get_mut(resource) else {
            return;
        };
        // The notes beside another store's record are that store's too.
        if resource.is_own_record.is_err() && (text.is_none() || lifetime != Lifetime::Node) {
            return;
        }
        let previous_text = resource.notes_on_node_lease.remove(&key);
        if let (Some(new_text), Lifetime::Node) = (&text, lifetime) {
            resource
                .notes_on_node_lease
                .insert(Arc::clone(&key), Arc::clone(new_text));
            // Queue no write if the text is unchanged, or if the resource has no successful read
            // yet. Only a read shows whether another machine uses this node's name;
            // `plan_upkeep_writes` then queues the note.
            if previous_text == text || !resource.was_read_successfully() {
                return;
            }
        }
        self.note_outbox
            .insert(key, OutgoingNote::new(text, lifetime));
    }

    /// Stops repeating a [`set_note`](Self::set_note). A write in flight may still take effect.
    pub fn cancel_note(&mut self, resource: &str, name: &str) {
        self.note_outbox
            .remove(format!("{resource}/{NOTES_PREFIX}{name}").as_str());
    }

    /// Makes each later renewal and write include a [sign of life](Self::heard) in the same
    /// transaction. Call this before promising a [client lease](crate::Silence) in a note. A full
    /// etcd then confirms no renewal, because each renewal writes a key.
    pub fn show_renewals(&mut self) {
        self.renewals_write_alive_key = true;
    }

    /// Takes or releases the lock that lets only one node of the prefix fence at a time.
    pub fn want_fence_lock(&mut self, wanted: bool) {
        if std::mem::replace(&mut self.wants_fence_lock, wanted) != wanted {
            self.read_lane.periodic_call_due_at = Duration::ZERO;
        }
    }

    /// Returns the next call to send to etcd. Queue all requests that are due first, and then poll
    /// until the result is `None`.
    pub fn poll(&mut self, now: Duration) -> Option<Call> {
        self.now = now;
        self.expire_overdue_work();
        let (id, deadline) = (self.last_call_id + 1, now + self.config.request_timeout);
        let command = if let Some((purpose, command)) = self.next_lease_call() {
            self.lease_lane.in_flight = Some((id, deadline, purpose));
            command
        } else if let Some(changes) = self.next_write_batch() {
            self.write_lane.in_flight = Some((id, deadline, ()));
            Command::Write(changes)
        } else {
            let read = self.next_read()?;
            self.read_lane.in_flight = Some((id, deadline, read));
            let alive_key_lease = self
                .lease
                .filter(|_| self.renewals_write_alive_key && read.uses_write_barrier);
            Command::Read(
                read,
                alive_key_lease.map(|lease| self.put_alive_key_operation(lease)),
            )
        };
        self.last_call_id = id;
        Some(Call {
            id,
            prefix: Arc::clone(&self.config.prefix),
            command,
        })
    }

    /// Processes the reply to a call. A reply that arrives after [`poll`](Self::poll) has timed its
    /// call out answers no request.
    pub fn handle_reply(&mut self, now: Duration, reply: Reply) {
        self.now = now;
        self.last_error = reply.result.as_ref().err().cloned();
        if reply.result.is_err() {
            self.mirror.require_full_read();
        }
        if let Some(purpose) = self.lease_lane.finish_call(&reply) {
            self.handle_lease_response(purpose, reply.result);
        } else if let Some(read) = self.read_lane.finish_call(&reply) {
            self.handle_read_response(read, reply.result);
        } else if self.write_lane.finish_call(&reply).is_some() {
            self.handle_write_response(reply.result);
        }
    }

    /// Removes and returns the oldest outcome of a request, if there is one.
    pub fn next_event(&mut self) -> Option<Event<T>> {
        self.events.pop_front()
    }

    /// The time of the next poll. The caller must poll earlier if it queues a request or receives a
    /// reply.
    #[must_use]
    pub fn next_poll(&self) -> Duration {
        let next_lane_timer = self
            .lease_lane
            .next_wakeup_at()
            .min(self.read_lane.next_wakeup_at())
            .min(self.write_lane.next_wakeup_at());
        self.pending_tasks
            .first()
            .map_or(next_lane_timer, |oldest_task| {
                next_lane_timer.min(oldest_task.deadline)
            })
    }

    /// Whether all requests are answered and all notes written.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        let no_read_or_write_in_flight =
            self.read_lane.in_flight.is_none() && self.write_lane.in_flight.is_none();
        no_read_or_write_in_flight
            && self.pending_tasks.is_empty()
            && self.note_outbox.is_empty()
            && self.upkeep_changes.is_empty()
    }

    /// A resource's notes by name, as of the last read.
    #[must_use]
    pub fn notes(&self, resource: &str) -> &BTreeMap<String, Note> {
        static NO_NOTES: BTreeMap<String, Note> = BTreeMap::new();
        self.resources
            .get(resource)
            .map_or(&NO_NOTES, |resource| &resource.notes)
    }

    /// A counter that increases whenever [`notes`](Self::notes) change. It is zero until they have
    /// been read.
    #[must_use]
    pub fn notes_version(&self, resource: &str) -> u64 {
        self.resources
            .get(resource)
            .map_or(0, |resource| resource.notes_version)
    }

    /// The etcd cluster's identity and newest revisions, which the next process passes to
    /// [`add`](Self::add).
    #[must_use]
    pub fn known(&self, resource: &str) -> Option<Known> {
        self.resources.get(resource)?.known_cluster
    }

    /// The time at which this session last read a new sign of life of `node`. A session writes a
    /// sign of life in each renewal interval.
    #[must_use]
    pub fn heard(&self, node: &str) -> Option<Duration> {
        self.mirror.last_heard_at(node)
    }

    /// The record's revision in the last read of etcd. [`notes`](Self::notes) and
    /// [`heard`](Self::heard) come from that same read.
    #[must_use]
    pub fn read_revision(&self, resource: &str) -> Option<Revision> {
        let record = self.resources.get(resource)?.record.as_ref().ok()?;
        record.map(|last_record| last_record.revision)
    }

    /// The time since which every read of etcd has succeeded. Returns `None` if the last read has
    /// failed, or the next one is overdue.
    #[must_use]
    pub fn reachable_since(&self) -> Option<Duration> {
        let (first_read_at, last_read_at) = self.first_and_last_successful_read_at?;
        (self.now <= last_read_at + self.config.renewal_interval + self.config.request_timeout)
            .then_some(first_read_at)
    }

    /// Whether this node held the [fence lock](Self::want_fence_lock) at the last read.
    #[must_use]
    pub fn holds_fence_lock(&self) -> bool {
        let is_our_lock = |lock: &KeyEntry| {
            lock.value == self.config.node_name
                && lock.revision != self.released_fence_lock_revision
        };
        self.wants_fence_lock
            && self.reachable_since().is_some()
            && self.mirror.get(FENCE_LOCK_KEY).is_some_and(is_our_lock)
    }

    /// Why this node has no lease, while etcd is too full to grant one. Reads still succeed then.
    #[must_use]
    pub fn lease_refusal(&self) -> Option<&Error> {
        self.lease_refusal.as_ref()
    }

    /// A warning if etcd grants longer leases than requested.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        self.overlong_granted_lease.map(suitability::lease_warning)
    }

    fn put_alive_key_operation(&self, lease: LeaseId) -> Operation {
        Operation::Put(Arc::clone(&self.alive_key), Arc::default(), Some(lease))
    }

    fn queue_task(&mut self, now: Duration, name: &str, tag: T, task: Task) {
        let resource = self.resources.get(name);
        let pending_task = PendingTask {
            resource: resource.map_or_else(|| name.into(), |resource| Arc::clone(&resource.name)),
            tag,
            task,
            deadline: now + self.config.request_timeout,
            position_in_call: None,
        };
        match resource {
            Some(_) => self.pending_tasks.push(pending_task),
            None => {
                let error = config_error(name, "it was not added to the etcd session");
                self.events.push_back(pending_task.into_event(Err(error)));
            }
        }
    }

    /// Ends the notes, calls and requests whose deadline has passed.
    fn expire_overdue_work(&mut self) {
        let now = self.now;
        self.note_outbox.retain(|_, note| match note.lifetime {
            Lifetime::For(length) => now < *note.retries_began_at.get_or_insert(now) + length,
            _ => true,
        });
        let overdue_call_ids = [
            self.lease_lane.overdue_call_id(now),
            self.read_lane.overdue_call_id(now),
            self.write_lane.overdue_call_id(now),
        ];
        for id in overdue_call_ids.into_iter().flatten() {
            let result = Err(self.timeout_error());
            self.handle_reply(now, Reply { id, result });
        }
        if self
            .pending_tasks
            .first()
            .is_some_and(|oldest| now >= oldest.deadline)
        {
            self.fail_pending_tasks(&self.timeout_error(), |pending| now >= pending.deadline);
        }
    }

    fn timeout_error(&self) -> Error {
        let last_known_error = self.last_error.as_ref().or(self.lease_refusal());
        last_known_error.cloned().unwrap_or_else(|| {
            let why = format!("no response within {:?}", self.config.request_timeout);
            Error::new(ErrorKind::Silent, "etcd", why)
        })
    }

    /// Ends each pending task for which `is_affected` holds with `error`.
    fn fail_pending_tasks(&mut self, error: &Error, is_affected: impl Fn(&PendingTask<T>) -> bool) {
        let failed_tasks = self
            .pending_tasks
            .extract_if(.., |pending| is_affected(pending));
        self.events
            .extend(failed_tasks.map(|pending| pending.into_event(Err(error.clone()))));
    }
}

impl<P: Copy> CallLane<P> {
    const IDLE: Self = CallLane {
        in_flight: None,
        periodic_call_due_at: Duration::ZERO,
        last_call_failed: false,
    };

    /// If `reply` answers the call in flight, frees the lane and returns that call's purpose.
    fn finish_call(&mut self, reply: &Reply) -> Option<P> {
        let (_, _, purpose) = self.in_flight.take_if(|(id, ..)| *id == reply.id)?;
        self.last_call_failed = reply.result.is_err();
        Some(purpose)
    }

    fn overdue_call_id(&self, now: Duration) -> Option<u64> {
        self.in_flight
            .and_then(|(id, deadline, _)| (now >= deadline).then_some(id))
    }

    fn next_wakeup_at(&self) -> Duration {
        self.in_flight
            .map_or(self.periodic_call_due_at, |(_, deadline, _)| deadline)
    }

    /// Returns whether the periodic call is due, and if so, schedules the next periodic call.
    fn take_due_periodic_call(&mut self, now: Duration, interval: Duration) -> bool {
        let is_due = now >= self.periodic_call_due_at;
        if is_due {
            (self.periodic_call_due_at, self.last_call_failed) =
                (next_multiple(now, interval), false);
        }
        is_due
    }
}

impl<T> PendingTask<T> {
    fn is_read(&self) -> bool {
        matches!(
            self.task,
            Task::Request(Request::Observe | Request::Renew(_))
                | Task::ReadRecordToForget
                | Task::ReadRecordToDiscard
        )
    }

    fn into_event(self, result: Result<Answer>) -> Event<T> {
        let (answer, error) = Answer::from_result(result);
        Event {
            resource: self.resource,
            tag: self.tag,
            request: match self.task {
                Task::Request(request) => request,
                _ => Request::Observe,
            },
            answer,
            error,
        }
    }
}

impl OutgoingNote {
    fn new(text: Option<Arc<str>>, lifetime: Lifetime) -> Self {
        OutgoingNote {
            // A note without text is a deletion. It counts as `Permanent`, so that it does not wait
            // for a lease.
            lifetime: if text.is_some() {
                lifetime
            } else {
                Lifetime::Permanent
            },
            text,
            retries_began_at: None,
            lease: None,
            is_in_flight: false,
        }
    }
}

fn config_error(resource: &str, why: impl Into<String>) -> Error {
    Error::new(ErrorKind::Config, format!("resource {resource}"), why)
}

/// Returns the error of a call that has failed, or that has received the response to another kind
/// of command.
fn call_error(result: Result<Response>) -> Error {
    result
        .err()
        .unwrap_or_else(|| Error::new(ErrorKind::Malformed, "etcd", "unexpected response"))
}
