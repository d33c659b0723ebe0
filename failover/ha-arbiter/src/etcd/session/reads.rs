//! Sends and processes the session's reads. One read answers every observation and renewal, and
//! shows which keys need upkeep.
//!
//! # Invariants
//!
//! A read that confirms a renewal goes through etcd's log, and the owner key must still have the
//! revision and the lease with which this session wrote it. Some etcd versions can return a stale
//! read, which would let a former owner stay active beside its successor.
//!
//! Each upkeep change compares the revision that the read has shown for its key. A late deletion
//! therefore cannot remove an owner key or a fence lock that was written since.

use std::sync::Arc;
use std::time::Duration;

use super::{FENCE_LOCK_KEY, Lifetime, OutgoingNote, Session, Task, call_error};
use crate::engine::{Answer, Request};
use crate::error::{Error, ErrorKind, Result};
use crate::etcd::call::{Change, KeyEntry, Listing, Operation, Read, Response};
use crate::etcd::{OWNER_KEY, RECORD_KEY, RESTORED_KEY};

impl<T> Session<T> {
    pub(super) fn next_read(&mut self) -> Option<Read> {
        if self.read_lane.in_flight.is_some() {
            return None;
        }
        let mut is_read_needed = self
            .read_lane
            .take_due_periodic_call(self.now, self.config.renewal_interval);
        for pending in self
            .pending_tasks
            .iter_mut()
            .filter(|pending| pending.is_read())
        {
            (pending.position_in_call, is_read_needed) = (Some(0), true);
        }
        if !is_read_needed {
            return None;
        }
        // A stale read must not prolong a lease, so a read for a renewal goes through etcd's log.
        // Other reads may be stale, because a swap that is based on them fails its comparison.
        let has_pending_renewal = (self.pending_tasks.iter())
            .any(|pending| matches!(pending.task, Task::Request(Request::Renew(_))));
        for resource in self.resources.values_mut() {
            resource.known_cluster_before_read = resource.known_cluster;
            resource.was_read_since_added = true;
        }
        Some(Read {
            after_revision: self.mirror.begin_read(),
            uses_write_barrier: self.last_read_had_older_revision || has_pending_renewal,
        })
    }

    pub(super) fn handle_read_response(&mut self, read: Read, result: Result<Response>) {
        let Ok(Response::Read(listing)) = result else {
            self.first_and_last_successful_read_at = None;
            self.mirror.require_full_read();
            self.fail_pending_tasks(&call_error(result), |pending| {
                pending.is_read() && pending.position_in_call.is_some()
            });
            return;
        };
        let revision = listing.header.revision;
        if self.apply_read(read, listing) {
            self.first_and_last_successful_read_at =
                Some((self.reachable_since().unwrap_or(self.now), self.now));
            self.answer_reads();
            self.plan_upkeep_writes(revision);
        } else {
            self.mirror.require_full_read();
            self.read_lane.periodic_call_due_at = Duration::ZERO;
        }
    }

    /// Updates the mirror and the resources. Returns `false` if the read must be repeated in full.
    fn apply_read(&mut self, read: Read, listing: Listing) -> bool {
        let header = listing.header;
        // A read with an older revision than seen before is repeated through etcd's Raft log. Only
        // that shows whether etcd was restored from a backup or the read was merely stale, as is
        // possible before etcd 3.4.42, 3.5.28 and 3.6.9.
        self.last_read_had_older_revision = !read.uses_write_barrier
            && (self.mirror.has_seen_newer_revision_than(header)
                || self
                    .resources
                    .values()
                    .any(|resource| resource.has_seen_newer_revision_than(header)));
        let mark_resource_changed = |key: &str| {
            let resource_name = key
                .split_once('/')
                .map_or(key, |(resource_name, _)| resource_name);
            if let Some(resource) = self.resources.get_mut(resource_name) {
                resource.has_unparsed_changes = true;
            }
        };
        if self.last_read_had_older_revision
            || !self.mirror.apply_listing(
                self.now,
                listing,
                read.after_revision == 0,
                mark_resource_changed,
            )
        {
            return false;
        }
        for resource in self
            .resources
            .values_mut()
            .filter(|resource| resource.was_read_since_added)
        {
            resource.update_from_read(header, &self.mirror, &self.config);
        }
        true
    }

    fn answer_reads(&mut self) {
        for mut pending in std::mem::take(&mut self.pending_tasks) {
            let resource = &self.resources[&pending.resource];
            if !pending.is_read()
                || pending.position_in_call.take().is_none()
                || !resource.was_read_since_added
            {
                self.pending_tasks.push(pending);
                continue;
            }
            let result = match (&pending.task, &resource.record) {
                (_, Err(error)) if resource.is_own_record.is_err() => Err(error.clone()),
                (Task::ReadRecordToDiscard, _) => {
                    let record = self.mirror.get(&resource.key(RECORD_KEY));
                    pending.task = Task::DiscardRecord(record.map_or(0, |record| record.revision));
                    self.pending_tasks.push(pending);
                    continue;
                }
                // An `Unfit` error, such as a restore from a backup, fails every other task. Other
                // errors do not, so that `forget` can delete a record that cannot be parsed.
                (_, Err(error)) if error.kind() == ErrorKind::Unfit => Err(error.clone()),
                (Task::ReadRecordToForget, _) => match self.mirror.get(&resource.key(RECORD_KEY)) {
                    Some(record) => {
                        pending.task = Task::ForgetRecord(record.clone());
                        self.pending_tasks.push(pending);
                        continue;
                    }
                    None => Ok(Answer::Seen(None)),
                },
                (Task::Request(Request::Renew(lease)), _) => {
                    let lease_lost_error =
                        |why| Err(Error::new(ErrorKind::Lost, "etcd, the owner's lease", why));
                    match &resource.owner_entry {
                        Some(key) if key.revision == lease.0 && key.lease == self.lease => {
                            Ok(Answer::Renewed)
                        }
                        Some(_) => lease_lost_error("another process has taken it"),
                        None => lease_lost_error("it has expired"),
                    }
                }
                (_, record) => record.clone().map(Answer::Seen),
            };
            self.events.push_back(pending.into_event(result));
        }
    }

    /// Plans the writes that the read at `revision` shows to be necessary: it deletes unrenewed
    /// owner keys and the keys of removed resources, announces a restore, rewrites missing notes,
    /// and takes or releases the fence lock.
    fn plan_upkeep_writes(&mut self, revision: u64) {
        self.upkeep_changes.clear();
        let is_on_node_lease =
            |entry: &KeyEntry| entry.lease.is_some() && entry.lease == self.lease;
        let delete_if_unchanged = |key, entry: &KeyEntry| {
            Change::guarded_by_revision(entry.revision, Operation::Delete(key))
        };
        let put_node_name_if_absent = |key, lease| {
            Change::guarded_by_revision(
                0,
                Operation::Put(key, Arc::clone(&self.config.node_name), lease),
            )
        };
        for resource in self.resources.values() {
            if let Some(owner) = &resource.owner_entry
                && is_on_node_lease(owner)
                && self.now >= resource.owner_key_expires_at
            {
                self.upkeep_changes
                    .push(delete_if_unchanged(resource.key(OWNER_KEY), owner));
            }
            if resource.is_etcd_restored_from_backup() && !resource.is_restore_marker_written {
                self.upkeep_changes
                    .push(put_node_name_if_absent(resource.key(RESTORED_KEY), None));
            }
            if !resource.was_read_successfully() || revision < self.notes_written_revision {
                continue;
            }
            for (key, text) in &resource.notes_on_node_lease {
                if !self
                    .mirror
                    .get(key)
                    .is_some_and(|note| is_on_node_lease(note) && note.value == *text)
                {
                    let note = OutgoingNote::new(Some(Arc::clone(text)), Lifetime::Node);
                    self.note_outbox.entry(Arc::clone(key)).or_insert(note);
                }
            }
        }
        // Forget the revision at which notes were last written. Only the read that is being
        // processed can have been sent before that write ended, so every later read shows those
        // notes.
        self.notes_written_revision = 0;
        for (key, entry) in self
            .removed_resources
            .iter()
            .flat_map(|name| self.mirror.keys_of_resource(name))
        {
            if is_on_node_lease(entry) {
                self.upkeep_changes
                    .push(delete_if_unchanged(Arc::clone(key), entry));
            }
        }
        match self.mirror.get(FENCE_LOCK_KEY) {
            None if self.wants_fence_lock && self.lease.is_some() => {
                self.upkeep_changes
                    .push(put_node_name_if_absent(FENCE_LOCK_KEY.into(), self.lease));
            }
            Some(lock)
                if is_on_node_lease(lock)
                    && (!self.wants_fence_lock
                        || lock.revision == self.released_fence_lock_revision) =>
            {
                self.released_fence_lock_revision = lock.revision;
                self.upkeep_changes
                    .push(delete_if_unchanged(FENCE_LOCK_KEY.into(), lock));
            }
            _ => {}
        }
    }
}
