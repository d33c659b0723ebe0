//! A model of etcd for tests and simulations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::call::{
    Call, Change, Command, Header, KeyEntry, LeaseId, Listing, Operation, Reply, Response,
};

/// Answers [`Call`]s as etcd does, for one prefix, on the caller's clock. A clone of this value can
/// stand for a backup of etcd.
#[derive(Clone, Debug, Default)]
pub struct InMemory {
    keys: BTreeMap<Arc<str>, KeyEntry>,
    /// The length and the expiry time of each lease.
    leases: BTreeMap<LeaseId, (Duration, Duration)>,
    last_lease_id: i64,
    revision: u64,
}

impl InMemory {
    /// Executes `call` at `now`.
    pub fn call(&mut self, now: Duration, call: Call) -> Reply {
        self.expire(now);
        let response = match call.command {
            Command::GrantLease(length) => {
                self.last_lease_id += 1;
                self.leases
                    .insert(LeaseId(self.last_lease_id), (length, now + length));
                Response::LeaseGranted(LeaseId(self.last_lease_id), length)
            }
            Command::KeepAlive(id) => match self.leases.get_mut(&id) {
                Some((length, end)) => {
                    *end = now + *length;
                    Response::LeaseKeptAlive
                }
                None => Response::NoSuchLease,
            },
            Command::Read(read, preceding_operation) => {
                match self.apply_changes(Vec::from_iter(preceding_operation.map(Change::unguarded)))
                {
                    Response::ChangesWritten(..) => {
                        Response::Read(self.list_keys_changed_after(read.after_revision))
                    }
                    refusal => refusal,
                }
            }
            Command::Write(changes) => self.apply_changes(changes),
        };
        Reply {
            id: call.id,
            result: Ok(response),
        }
    }

    /// Ends the leases that expire by `time`, and deletes their keys.
    pub fn expire(&mut self, time: Duration) {
        if self.leases.values().any(|(_, end)| *end <= time) {
            self.leases.retain(|_, (_, end)| *end > time);
            self.keys
                .retain(|_, entry| entry.lease.is_none_or(|id| self.leases.contains_key(&id)));
            self.revision += 1;
        }
    }

    /// The value of a key below the prefix, such as `r0/record`.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(|entry| &*entry.value)
    }

    /// Writes a permanent key below the prefix, or deletes a key.
    pub fn set(&mut self, key: &str, value: Option<&str>) {
        self.apply_changes(vec![Change::unguarded(match value {
            Some(value) => Operation::Put(key.into(), value.into(), None),
            None => Operation::Delete(key.into()),
        })]);
    }

    fn list_keys_changed_after(&self, after_revision: u64) -> Listing {
        let changed_keys = self
            .keys
            .iter()
            .filter(|(_, entry)| entry.revision > after_revision);
        Listing {
            header: self.header(),
            changed_keys: changed_keys
                .map(|(key, entry)| (Arc::clone(key), entry.clone()))
                .collect(),
            total_key_count: self.keys.len() as u64,
        }
    }

    fn apply_changes(&mut self, changes: Vec<Change>) -> Response {
        let revision_of = |key| self.keys.get(key).map_or(0, |entry| entry.revision);
        let guards_held: Vec<bool> = changes
            .iter()
            .map(|change| {
                change
                    .guard
                    .as_ref()
                    .is_none_or(|(key, expected_revision)| revision_of(key) == *expected_revision)
            })
            .collect();
        let accepted_changes = changes
            .into_iter()
            .zip(&guards_held)
            .filter(|(_, held)| **held);
        let operations: Vec<_> = accepted_changes
            .flat_map(|(change, _)| change.operations)
            .collect();
        let uses_expired_lease = |operation: &Operation| matches!(operation, Operation::Put(_, _, Some(id)) if !self.leases.contains_key(id));
        if operations.iter().any(uses_expired_lease) {
            return Response::NoSuchLease;
        }
        let revision = self.revision + 1;
        for operation in operations {
            self.revision = revision;
            match operation {
                Operation::Put(key, value, lease) => self.keys.insert(
                    key,
                    KeyEntry {
                        value,
                        revision,
                        lease,
                    },
                ),
                Operation::Delete(key) => self.keys.remove(&key),
            };
        }
        Response::ChangesWritten(self.header(), guards_held)
    }

    fn header(&self) -> Header {
        Header {
            cluster: 1,
            revision: self.revision,
        }
    }
}
