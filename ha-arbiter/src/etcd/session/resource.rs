//! The session's state for one resource: its record, owner key and notes as parsed from the mirror,
//! and the newest etcd revisions seen.
//!
//! # Invariants
//!
//! A resource whose etcd was restored from a backup stays refused, even after the revisions have
//! grown again. The restored record may name a node as current that has since missed writes.
//!
//! A read is compared with the revisions that were known when it was sent. A write can finish while
//! the read is in flight, and comparing with that write would report a restore that never happened.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::config::SessionConfig;
use super::mirror::Mirror;
use crate::error::Result;
use crate::etcd::call::{Entry, Header};
use crate::etcd::wire::parse_record;
use crate::etcd::{
    FORGOTTEN, Known, NOTES_PREFIX, Note, OWNER_KEY, RECORD_KEY, RESTORED_KEY, http, suitability,
    versioned_record,
};
use crate::node::Members;
use crate::record::VersionedRecord;

#[derive(Debug)]
pub(super) struct Resource {
    pub(super) name: Arc<str>,
    pub(super) members: Members,
    /// The etcd cluster's identity and the newest revisions seen, which reveal another cluster or a
    /// restore.
    pub(super) known: Option<Known>,
    /// The value of `known` when the read in flight was sent. A write may overtake that read.
    pub(super) known_before_read: Option<Known>,
    /// A read was sent since the resource was added.
    pub(super) was_read_since_added: bool,
    /// Whether the owner's key exists, by the last read or write.
    pub(super) owner_key_exists: bool,
    /// The time from which the session deletes the owner's key. Each acquisition or renewal that is
    /// requested moves it on by one lease.
    pub(super) claimed_until: Duration,
    /// The notes to keep on the node's lease, by key.
    pub(super) own_notes: BTreeMap<Arc<str>, Arc<str>>,
    /// A key has changed since the fields below were derived from the mirror.
    pub(super) needs_parsing: bool,
    pub(super) record: Result<Option<VersionedRecord>>,
    /// The revision of the record, or of the note that has replaced it.
    record_revision: Option<u64>,
    pub(super) owner_entry: Option<Entry>,
    pub(super) notes: BTreeMap<String, Note>,
    pub(super) notes_version: u64,
    /// Whether the other nodes have been told that etcd was restored.
    pub(super) restore_announced: bool,
}

impl Resource {
    pub(super) fn new(
        name: &str,
        members: Members,
        known: Option<Known>,
        before: Option<Self>,
    ) -> Self {
        match before {
            Some(before) => Resource {
                members,
                known,
                known_before_read: None,
                was_read_since_added: false,
                needs_parsing: true,
                restore_announced: false,
                ..before
            },
            None => Resource {
                name: name.into(),
                members,
                known,
                known_before_read: None,
                was_read_since_added: false,
                owner_key_exists: false,
                claimed_until: Duration::ZERO,
                own_notes: BTreeMap::new(),
                needs_parsing: true,
                record: Ok(None),
                record_revision: None,
                owner_entry: None,
                notes: BTreeMap::new(),
                notes_version: 0,
                restore_announced: false,
            },
        }
    }

    pub(super) fn key(&self, name: &str) -> Arc<str> {
        [&self.name, "/", name].concat().into()
    }

    pub(super) fn is_restored(&self) -> bool {
        self.known.is_some_and(|known| known.restored)
    }

    /// Whether the resource's keys have been read, and the last read gave no error.
    pub(super) fn is_usable(&self) -> bool {
        self.notes_version > 0 && self.record.is_ok()
    }

    /// Whether the revision that was known when the read was sent is newer than the read's
    /// `header`.
    pub(super) fn is_newer_than(&self, header: Header) -> bool {
        self.known_before_read.is_some_and(|known| {
            !known.restored && known.cluster == header.cluster && header.revision < known.revision
        })
    }

    /// Updates the resource from a read that is known not to be stale.
    pub(super) fn update(&mut self, header: Header, mirror: &Mirror, config: &SessionConfig) {
        let is_foreign = self
            .known
            .is_some_and(|known| known.cluster != header.cluster);
        if !is_foreign && std::mem::take(&mut self.needs_parsing) {
            self.record = self.parse_keys(mirror, config);
        }
        let record = self.record_revision;
        let newest = self.known_before_read.map_or(0, |known| known.record);
        let restored = self.is_newer_than(header) || record.is_some_and(|record| record < newest);
        if let Err(error) = self.merge_known(header, record.unwrap_or(0), restored) {
            (self.record, self.needs_parsing) = (Err(error), true);
        }
    }

    /// Merges a response's revisions into `known`. Fails if the response comes from another etcd
    /// cluster, or if this cluster was restored.
    pub(super) fn merge_known(
        &mut self,
        header: Header,
        record: u64,
        restored: bool,
    ) -> Result<()> {
        let Header { cluster, revision } = header;
        let found = Known {
            cluster,
            revision,
            record,
            restored,
        };
        let known = *self.known.insert(self.known.unwrap_or(found).and(found));
        if known.cluster != cluster {
            return Err(http::other_cluster_error("etcd", cluster, known.cluster));
        }
        if known.restored {
            Err(http::restored_error())
        } else {
            Ok(())
        }
    }

    fn parse_keys(
        &mut self,
        mirror: &Mirror,
        config: &SessionConfig,
    ) -> Result<Option<VersionedRecord>> {
        (self.owner_entry, self.record_revision) = (None, None);
        let (mut record, mut notes) = (None, BTreeMap::new());
        let mut verdict = Ok(());
        for (key, entry) in mirror.keys_of_resource(&self.name) {
            match &key[self.name.len() + 1..] {
                RECORD_KEY => record = Some(entry),
                OWNER_KEY => self.owner_entry = Some(entry.clone()),
                RESTORED_KEY => {
                    self.restore_announced = true;
                    verdict = Err(http::restored_error());
                }
                other => notes.extend(other.strip_prefix(NOTES_PREFIX).map(|name| {
                    let note = Note {
                        text: (*entry.value).to_owned(),
                        revision: entry.revision,
                    };
                    (name.to_owned(), note)
                })),
            }
            let machine = config.machine.as_deref();
            verdict = verdict.and(suitability::check_writer(
                &entry.value,
                &self.name,
                &config.node,
                machine,
            ));
        }
        self.owner_key_exists = self.owner_entry.is_some();
        verdict?;
        let forgotten = notes.get(FORGOTTEN).map(|note| note.revision);
        self.record_revision = record.map(|record| record.revision).or(forgotten);
        if self.notes_version == 0 || notes != self.notes {
            self.notes = notes;
            self.notes_version += 1;
        }
        let Some(entry) = record else {
            return Ok(None);
        };
        let record = parse_record(entry.value.as_bytes(), &self.members, &self.name)?;
        Ok(Some(versioned_record(
            record,
            entry.revision,
            self.owner_key_exists,
        )))
    }
}
