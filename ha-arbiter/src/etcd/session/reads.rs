//! One read answers every observation and renewal, and shows which keys need upkeep.

use std::sync::Arc;
use std::time::Duration;

use super::{FENCE_LOCK, Lifetime, OutgoingNote, Session, Task, failure};
use crate::engine::{Answer, Request};
use crate::error::{Error, ErrorKind, Result};
use crate::etcd::call::{Change, Entry, Listing, Operation, Read, Response};
use crate::etcd::{OWNER, RECORD, RESTORED};

impl<T> Session<T> {
    pub(super) fn next_read(&mut self) -> Option<Read> {
        if self.reading.in_flight.is_some() {
            return None;
        }
        let mut wanted = self.reading.tick(self.now, self.config.renew);
        for pending in self.pending.iter_mut().filter(|pending| pending.is_read()) {
            (pending.sent, wanted) = (Some(0), true);
        }
        if !wanted {
            return None;
        }
        // A stale read must not prolong a lease. Whatever else follows from a read is a guarded write.
        let renews = (self.pending.iter())
            .any(|pending| matches!(pending.task, Task::Request(Request::Renew(_))));
        for resource in self.resources.values_mut() {
            resource.known_before_read = resource.known;
            resource.is_being_read = true;
        }
        Some(Read {
            after: self.mirror.begin_read(),
            barrier: self.went_back || renews,
        })
    }

    pub(super) fn handle_read(&mut self, read: Read, result: Result<Response>) {
        let Ok(Response::Read(listing)) = result else {
            self.reachable = None;
            self.mirror.distrust();
            self.fail(&failure(result), |pending| {
                pending.is_read() && pending.sent.is_some()
            });
            return;
        };
        let revision = listing.header.revision;
        if self.apply(read, listing) {
            self.reachable = Some((self.reachable_since().unwrap_or(self.now), self.now));
            self.answer_reads();
            self.plan_upkeep(revision);
        } else {
            self.mirror.distrust();
            self.reading.due = Duration::ZERO;
        }
    }

    /// Updates the mirror and the resources. `false`: the read has to be repeated in full.
    fn apply(&mut self, read: Read, listing: Listing) -> bool {
        let header = listing.header;
        // Only a read through the log tells a restored etcd from a stale read, which is possible
        // before 3.4.42, 3.5.28 and 3.6.9.
        self.went_back = !read.barrier
            && (self.mirror.is_newer_than(header)
                || self
                    .resources
                    .values()
                    .any(|resource| resource.is_newer_than(header)));
        let mark_dirty = |key: &str| {
            let name = key.split_once('/').map_or(key, |(name, _)| name);
            if let Some(resource) = self.resources.get_mut(name) {
                resource.dirty = true;
            }
        };
        if self.went_back
            || !self
                .mirror
                .update(self.now, listing, read.after == 0, mark_dirty)
        {
            return false;
        }
        for resource in self
            .resources
            .values_mut()
            .filter(|resource| resource.is_being_read)
        {
            resource.update(header, &self.mirror, &self.config);
        }
        true
    }

    fn answer_reads(&mut self) {
        for mut pending in std::mem::take(&mut self.pending) {
            let resource = &self.resources[&pending.resource];
            if !pending.is_read() || pending.sent.take().is_none() || !resource.is_being_read {
                self.pending.push(pending);
                continue;
            }
            let result = match (&pending.task, &resource.record) {
                // A record that cannot be parsed can still be forgotten.
                (_, Err(error)) if error.kind() == ErrorKind::Unfit => Err(error.clone()),
                (Task::ReadToForget, _) => match self.mirror.get(&resource.key(RECORD)) {
                    Some(record) => {
                        pending.task = Task::Forget(record.clone());
                        self.pending.push(pending);
                        continue;
                    }
                    None => Ok(Answer::Seen(None)),
                },
                (Task::Request(Request::Renew(lease)), _) => {
                    let lost =
                        |why| Err(Error::new(ErrorKind::Lost, "etcd, the owner's lease", why));
                    match &resource.owner {
                        Some(key) if key.revision == lease.0 && key.lease == self.lease => {
                            Ok(Answer::Renewed)
                        }
                        Some(_) => lost("another process has taken it"),
                        None => lost("it has expired"),
                    }
                }
                (_, record) => record.clone().map(Answer::Seen),
            };
            self.events.push_back(pending.finish(result));
        }
    }

    fn plan_upkeep(&mut self, revision: u64) {
        self.upkeep.clear();
        let is_ours = |entry: &Entry| entry.lease.is_some() && entry.lease == self.lease;
        let delete =
            |key, entry: &Entry| Change::at_revision(entry.revision, Operation::Delete(key));
        let put_name = |key, lease| {
            Change::at_revision(0, Operation::Put(key, Arc::clone(&self.config.node), lease))
        };
        for resource in self.resources.values() {
            if let Some(owner) = &resource.owner
                && is_ours(owner)
                && self.now >= resource.claimed_until
            {
                self.upkeep.push(delete(resource.key(OWNER), owner));
            }
            if resource.is_restored() && !resource.restore_announced {
                self.upkeep.push(put_name(resource.key(RESTORED), None));
            }
            if !resource.is_usable() || revision < self.notes_written {
                continue;
            }
            for (key, text) in &resource.own_notes {
                if !self
                    .mirror
                    .get(key)
                    .is_some_and(|note| is_ours(note) && note.value == *text)
                {
                    let note = OutgoingNote::new(Some(Arc::clone(text)), Lifetime::Node);
                    self.outbox.entry(Arc::clone(key)).or_insert(note);
                }
            }
        }
        // Only a read that was in flight can be older than a write.
        self.notes_written = 0;
        for (key, entry) in self.removed.iter().flat_map(|name| self.mirror.below(name)) {
            if is_ours(entry) {
                self.upkeep.push(delete(Arc::clone(key), entry));
            }
        }
        match self.mirror.get(FENCE_LOCK) {
            None if self.wants_fence_lock && self.lease.is_some() => {
                self.upkeep.push(put_name(FENCE_LOCK.into(), self.lease));
            }
            Some(lock)
                if is_ours(lock)
                    && (!self.wants_fence_lock || lock.revision == self.released_fence_lock) =>
            {
                self.released_fence_lock = lock.revision;
                self.upkeep.push(delete(FENCE_LOCK.into(), lock));
            }
            _ => {}
        }
    }
}
