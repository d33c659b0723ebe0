//! Collects swaps, notes and upkeep into one transaction.
//!
//! # Invariants
//!
//! Each swap is guarded by the revision of its own record, and its record and owner key change
//! together or not at all. A conflict of one resource therefore affects no other resource in the
//! batch.
//!
//! A swap is sent again only if etcd has said that it wrote nothing. After any other failure the
//! caller is told that the result is unknown, because a second attempt would report a conflict with
//! a first attempt that succeeded.

use std::sync::Arc;
use std::time::Duration;

use super::resource::Resource;
use super::{Lifetime, PendingTask, Session, SessionConfig, Task, call_error};
use crate::engine::{Answer, Request};
use crate::error::{Error, ErrorKind, Result};
use crate::etcd::call::{Change, Header, LeaseId, Operation, Response};
use crate::etcd::wire::{OwnerValue, encode_record};
use crate::etcd::{
    FORGOTTEN, NOTES_PREFIX, OWNER_KEY, RECORD_KEY, RESTORED_KEY, http, versioned_record,
};
use crate::record::{Lease, Swap};

/// The maximum number of changes in one write transaction. The limit keeps a transaction well below
/// etcd's default `--max-txn-ops` of 128.
const MAX_CHANGES_PER_BATCH: usize = 32;

/// The changes of one write transaction, no two of which write the same key.
#[derive(Default)]
struct Batch(Vec<Change>);

impl Batch {
    fn is_full(&self) -> bool {
        self.0.len() >= MAX_CHANGES_PER_BATCH
    }

    /// Adds `change` and returns its position, or `None` if it has to wait for the next batch.
    fn add(&mut self, change: Change) -> Option<usize> {
        if self.is_full() || self.0.iter().any(|other| other.writes_same_key_as(&change)) {
            return None;
        }
        self.0.push(change);
        Some(self.0.len() - 1)
    }
}

impl<T> Session<T> {
    pub(super) fn next_write_batch(&mut self) -> Option<Vec<Change>> {
        if self.write_lane.in_flight.is_some() {
            return None;
        }
        let lease = self.lease.filter(|_| !self.lease_may_have_expired);
        let mut batch = Batch::default();
        let is_sign_of_life_due = self
            .write_lane
            .take_due_periodic_call(self.now, self.config.renewal_interval);
        if let Some(lease) = lease.filter(|_| is_sign_of_life_due || self.renewals_write_alive_key)
        {
            batch.add(Change::unguarded(self.put_alive_key_operation(lease)));
        }
        // So far the batch holds at most the write of this node's alive key. Unless that write is
        // due, the batch is sent only if other changes join it.
        let optional_alive_key_writes = if is_sign_of_life_due {
            0
        } else {
            batch.0.len()
        };
        self.add_requests(&mut batch, lease);
        if !self.write_lane.last_call_failed {
            self.needs_read_after_write |= !self.upkeep_changes.is_empty();
            self.upkeep_changes
                .retain(|change| batch.add(change.clone()).is_none());
            self.add_notes(&mut batch, lease);
        }
        (batch.0.len() > optional_alive_key_writes).then_some(batch.0)
    }

    fn add_requests(&mut self, batch: &mut Batch, lease: Option<LeaseId>) {
        if self.pending_tasks.iter().all(PendingTask::is_read) {
            return;
        }
        for mut pending in std::mem::take(&mut self.pending_tasks) {
            if !pending.is_read() && !batch.is_full() {
                let resource = &self.resources[&pending.resource];
                match build_etcd_write(&pending.task, resource, lease, &self.config) {
                    Ok(change) => {
                        pending.position_in_call = change.and_then(|change| batch.add(change))
                    }
                    Err(error) => {
                        self.events.push_back(pending.into_event(Err(error)));
                        continue;
                    }
                }
            }
            self.pending_tasks.push(pending);
        }
    }

    fn add_notes(&mut self, batch: &mut Batch, node_lease: Option<LeaseId>) {
        for (key, note) in &mut self.note_outbox {
            let lease = match note.lifetime {
                Lifetime::Permanent => None,
                Lifetime::Node => node_lease,
                Lifetime::For(_) => note.lease,
            };
            if lease.is_some() || note.lifetime == Lifetime::Permanent {
                let operation = match &note.text {
                    Some(text) => Operation::Put(Arc::clone(key), Arc::clone(text), lease),
                    None => Operation::Delete(Arc::clone(key)),
                };
                note.is_in_flight = batch.add(Change::unguarded(operation)).is_some();
            }
        }
    }

    pub(super) fn handle_write_response(&mut self, result: Result<Response>) {
        if let Ok(Response::ChangesWritten(header, guards_held)) = result {
            self.answer_writes(header, &guards_held);
            return;
        }
        self.write_lane.last_call_failed = true;
        for note in self.note_outbox.values_mut() {
            (note.is_in_flight, note.lease) = (false, None);
        }
        if let Ok(Response::NoSuchLease) = result {
            // etcd wrote nothing, because a lease had expired. Check the node's lease at once, and
            // leave the requests pending so that they are sent again.
            self.lease_may_have_expired = true;
            self.lease_lane.periodic_call_due_at = Duration::ZERO;
            for pending in self
                .pending_tasks
                .iter_mut()
                .filter(|pending| !pending.is_read())
            {
                pending.position_in_call = None;
            }
        } else {
            self.fail_pending_tasks(&call_error(result), |pending| {
                !pending.is_read() && pending.position_in_call.is_some()
            });
        }
    }

    fn answer_writes(&mut self, header: Header, guards_held: &[bool]) {
        if self.note_outbox.values().any(|note| note.is_in_flight) {
            self.note_outbox.retain(|_, note| !note.is_in_flight);
            self.notes_written_revision = header.revision;
        }
        let has_conflict = guards_held.contains(&false);
        if has_conflict {
            self.mirror.require_full_read();
        }
        if std::mem::take(&mut self.needs_read_after_write) && !has_conflict {
            self.read_lane.periodic_call_due_at = Duration::ZERO;
        }
        for pending in self.pending_tasks.extract_if(.., |pending| {
            !pending.is_read() && pending.position_in_call.is_some()
        }) {
            let guard_held = pending
                .position_in_call
                .and_then(|position| guards_held.get(position))
                == Some(&true);
            let result = match self.resources.get_mut(&pending.resource) {
                Some(resource) if guard_held => answer_for_task(&pending.task, resource, header),
                _ => Err(Error::new(
                    ErrorKind::Lost,
                    format!("etcd, {}", pending.resource),
                    "the record has changed since it was read",
                )),
            };
            self.events.push_back(pending.into_event(result));
        }
    }
}

/// Builds the etcd change that executes `task`. Returns `None` for a read, and for an acquisition
/// while the node has no lease.
fn build_etcd_write(
    task: &Task,
    resource: &Resource,
    lease: Option<LeaseId>,
    config: &SessionConfig,
) -> Result<Option<Change>> {
    if resource.is_etcd_restored_from_backup() {
        return Err(http::restored_error());
    }
    let deleted_record_note_key = [NOTES_PREFIX, FORGOTTEN].concat();
    let delete_operation = |name: &str| Operation::Delete(resource.key(name));
    let put_record = |swap: &Swap| {
        encode_record(&swap.record, resource.subject())
            .map(|value| Operation::Put(resource.key(RECORD_KEY), value.into(), None))
    };
    let (expected_revision, operations) = match task {
        Task::Request(Request::Acquire(swap)) if lease.is_some() => {
            let owner = OwnerValue {
                epoch: swap.record.epoch,
                machine: config.machine_id.as_deref(),
                node: &config.node_name,
            };
            let put_owner = Operation::Put(resource.key(OWNER_KEY), owner.to_json().into(), lease);
            (
                Some(swap.expect.0),
                vec![
                    put_record(swap)?,
                    put_owner,
                    delete_operation(&deleted_record_note_key),
                ],
            )
        }
        Task::Request(Request::Release(swap)) => (
            Some(swap.expect.0),
            vec![put_record(swap)?, delete_operation(OWNER_KEY)],
        ),
        Task::Request(Request::MarkOutdated(swap) | Request::MarkCurrent(swap)) => {
            (Some(swap.expect.0), vec![put_record(swap)?])
        }
        Task::ForgetRecord(record) => {
            let put_deleted_record_note = Operation::Put(
                resource.key(&deleted_record_note_key),
                Arc::clone(&record.value),
                None,
            );
            (
                Some(record.revision),
                vec![
                    put_deleted_record_note,
                    delete_operation(RECORD_KEY),
                    delete_operation(OWNER_KEY),
                ],
            )
        }
        Task::DiscardRecord(revision) => (
            Some(*revision),
            [
                RECORD_KEY,
                OWNER_KEY,
                RESTORED_KEY,
                &deleted_record_note_key,
            ]
            .map(delete_operation)
            .into(),
        ),
        Task::Request(_) | Task::ReadRecordToForget | Task::ReadRecordToDiscard => return Ok(None),
    };
    let guard = expected_revision.map(|revision| (resource.key(RECORD_KEY), revision));
    Ok(Some(Change { guard, operations }))
}

/// Returns the answer to a task whose change etcd has made, and updates `resource` with the result.
fn answer_for_task(task: &Task, resource: &mut Resource, header: Header) -> Result<Answer> {
    let written_record = |swap: &Swap, held| versioned_record(swap.record, header.revision, held);
    let answer = match task {
        Task::Request(Request::Acquire(swap)) => {
            Answer::Acquired(written_record(swap, true), Lease(header.revision))
        }
        Task::Request(Request::Release(swap)) => Answer::Seen(Some(written_record(swap, false))),
        Task::Request(Request::MarkOutdated(swap) | Request::MarkCurrent(swap)) => {
            Answer::Seen(Some(written_record(swap, resource.owner_key_exists)))
        }
        _ => {
            return resource
                .merge_known_cluster(header, 0, false)
                .map(|()| Answer::Seen(None));
        }
    };
    if let Answer::Acquired(new_record, _) | Answer::Seen(Some(new_record)) = answer {
        resource.owner_key_exists = new_record.held;
    }
    resource.merge_known_cluster(header, header.revision, false)?;
    Ok(answer)
}
