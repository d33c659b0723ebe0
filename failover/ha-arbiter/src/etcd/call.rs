//! The requests of a session and etcd's responses. Keys are relative to the prefix.

use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, Result};

/// One request of a [`Session`](super::Session), for a [`Client`](super::Client) to send.
#[derive(Clone, Debug)]
pub struct Call {
    pub(super) id: u64,
    /// The prefix of all keys, without a final slash.
    pub(super) prefix: Arc<str>,
    pub(super) command: Command,
}

impl Call {
    /// The reply for a call that could not be made, or whose response was lost.
    #[must_use]
    pub fn failed(&self, error: Error) -> Reply {
        Reply {
            id: self.id,
            result: Err(error),
        }
    }
}

/// The result of a [`Call`].
#[derive(Clone, Debug)]
pub struct Reply {
    pub(super) id: u64,
    pub(super) result: Result<Response>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaseId(pub(super) i64);

#[derive(Clone, Debug)]
pub(super) enum Command {
    GrantLease(Duration),
    KeepAlive(LeaseId),
    /// Reads the keys below the prefix. The optional operation precedes the read in the same
    /// transaction.
    Read(Read, Option<Operation>),
    /// Executes independent changes of distinct keys in one transaction.
    Write(Vec<Change>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    /// Only keys that were written after this revision are returned.
    pub(super) after_revision: u64,
    /// Makes the read part of a write transaction, which goes through etcd's Raft log and so cannot
    /// return stale data.
    pub(super) uses_write_barrier: bool,
}

/// Operations that etcd executes together, and only if the guard holds.
#[derive(Clone, Debug)]
pub(super) struct Change {
    /// A key, and the revision that it must have; zero if it must be absent.
    pub(super) guard: Option<(Arc<str>, u64)>,
    pub(super) operations: Vec<Operation>,
}

#[derive(Clone, Debug)]
pub(super) enum Operation {
    /// Writes a key with a value, optionally attached to a lease.
    Put(Arc<str>, Arc<str>, Option<LeaseId>),
    Delete(Arc<str>),
}

impl Change {
    pub(super) fn unguarded(operation: Operation) -> Self {
        Change {
            guard: None,
            operations: vec![operation],
        }
    }

    pub(super) fn guarded_by_revision(revision: u64, operation: Operation) -> Self {
        Change {
            guard: Some((Arc::clone(operation.key()), revision)),
            operations: vec![operation],
        }
    }

    /// Whether both changes write the same key, which etcd rejects within one transaction.
    pub(super) fn writes_same_key_as(&self, other: &Change) -> bool {
        let mut own_operations = self.operations.iter();
        own_operations.any(|ours| {
            other
                .operations
                .iter()
                .any(|theirs| ours.key() == theirs.key())
        })
    }
}

impl Operation {
    fn key(&self) -> &Arc<str> {
        let (Operation::Put(key, ..) | Operation::Delete(key)) = self;
        key
    }
}

#[derive(Clone, Debug)]
pub(super) enum Response {
    LeaseGranted(LeaseId, Duration),
    LeaseKeptAlive,
    /// A lease of the command has expired, and nothing was written.
    NoSuchLease,
    Read(Listing),
    /// The transaction was executed. The list says for each change whether its guard held.
    ChangesWritten(Header, Vec<bool>),
}

/// The cluster id and the revision from the header of an etcd response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    pub(super) cluster: u64,
    pub(super) revision: u64,
}

/// The result of a read: the keys that were written after the requested revision.
#[derive(Clone, Debug)]
pub(super) struct Listing {
    pub(super) header: Header,
    pub(super) changed_keys: Vec<(Arc<str>, KeyEntry)>,
    /// The number of all keys below the prefix, changed or not. A lower number than expected shows
    /// that a key was deleted.
    pub(super) total_key_count: u64,
}

/// The value of an etcd key, with the revision of its last write and its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyEntry {
    pub(super) value: Arc<str>,
    pub(super) revision: u64,
    pub(super) lease: Option<LeaseId>,
}
