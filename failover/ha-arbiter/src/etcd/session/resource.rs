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
use super::mirror::KeyMirror;
use crate::error::Result;
use crate::etcd::call::{Header, KeyEntry};
use crate::etcd::wire::{Subject, check_store, parse_record, store_of};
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
    /// The store's identity. A node that was not given it keeps the one in its nodes' record.
    pub(super) store: Option<String>,
    /// Fails if the record was that of another store when it was last parsed.
    pub(super) is_own_record: Result<()>,
    /// The etcd cluster's identity and the newest revisions seen, which reveal another cluster or a
    /// restore.
    pub(super) known_cluster: Option<Known>,
    /// The value of `known_cluster` when the read in flight was sent. The read is compared with
    /// this copy, because a write that finishes first advances `known_cluster`.
    pub(super) known_cluster_before_read: Option<Known>,
    /// A read was sent since the resource was added.
    pub(super) was_read_since_added: bool,
    /// Whether the owner's key exists, according to the last read or write.
    pub(super) owner_key_exists: bool,
    /// The time from which the session deletes the owner's key. Each acquisition or renewal that is
    /// requested moves it on by one lease.
    pub(super) owner_key_expires_at: Duration,
    /// The notes to keep on the node's lease, by key.
    pub(super) notes_on_node_lease: BTreeMap<Arc<str>, Arc<str>>,
    /// One of the resource's keys has changed in the mirror since the record, the owner's key and
    /// the notes were parsed.
    pub(super) has_unparsed_changes: bool,
    pub(super) record: Result<Option<VersionedRecord>>,
    /// The revision of the record, or of the note `FORGOTTEN` if the record was forgotten.
    record_revision: Option<u64>,
    pub(super) owner_entry: Option<KeyEntry>,
    pub(super) notes: BTreeMap<String, Note>,
    pub(super) notes_version: u64,
    /// Whether the other nodes have been told that etcd was restored.
    pub(super) is_restore_marker_written: bool,
}

impl Resource {
    pub(super) fn new(
        name: &str,
        members: Members,
        known: Option<Known>,
        previous_state: Option<Self>,
    ) -> Self {
        match previous_state {
            Some(previous_state) => Resource {
                members,
                known_cluster: known,
                known_cluster_before_read: None,
                was_read_since_added: false,
                has_unparsed_changes: true,
                is_restore_marker_written: false,
                ..previous_state
            },
            None => Resource {
                name: name.into(),
                store: None,
                is_own_record: Ok(()),
                members,
                known_cluster: known,
                known_cluster_before_read: None,
                was_read_since_added: false,
                owner_key_exists: false,
                owner_key_expires_at: Duration::ZERO,
                notes_on_node_lease: BTreeMap::new(),
                has_unparsed_changes: true,
                record: Ok(None),
                record_revision: None,
                owner_entry: None,
                notes: BTreeMap::new(),
                notes_version: 0,
                is_restore_marker_written: false,
            },
        }
    }

    pub(super) fn key(&self, name: &str) -> Arc<str> {
        [&self.name, "/", name].concat().into()
    }

    pub(super) fn subject(&self) -> Subject<'_> {
        Subject {
            resource: &self.name,
            members: &self.members,
            store: self.store.as_deref(),
        }
    }

    pub(super) fn is_etcd_restored_from_backup(&self) -> bool {
        self.known_cluster.is_some_and(|known| known.restored)
    }

    /// Whether the resource's keys have been read, and the last read gave no error.
    pub(super) fn was_read_successfully(&self) -> bool {
        self.notes_version > 0 && self.record.is_ok()
    }

    /// Whether a read's `header` has an older revision than this resource had seen when the read
    /// was sent. The read is then stale, or etcd was restored from a backup.
    pub(super) fn has_seen_newer_revision_than(&self, header: Header) -> bool {
        self.known_cluster_before_read.is_some_and(|known| {
            !known.restored && known.cluster == header.cluster && header.revision < known.revision
        })
    }

    /// Updates the resource from a read that is known not to be stale.
    pub(super) fn update_from_read(
        &mut self,
        header: Header,
        mirror: &KeyMirror,
        config: &SessionConfig,
    ) {
        let is_other_cluster = self
            .known_cluster
            .is_some_and(|known| known.cluster != header.cluster);
        if !is_other_cluster && std::mem::take(&mut self.has_unparsed_changes) {
            self.record = self.parse_keys(mirror, config);
        }
        let record_revision = self.record_revision;
        let newest_known_record_revision = self
            .known_cluster_before_read
            .map_or(0, |known| known.record);
        let is_restored = self.has_seen_newer_revision_than(header)
            || record_revision
                .is_some_and(|record_revision| record_revision < newest_known_record_revision);
        if let Err(error) =
            self.merge_known_cluster(header, record_revision.unwrap_or(0), is_restored)
        {
            (self.record, self.has_unparsed_changes) = (Err(error), true);
        }
    }

    /// Merges a response's revisions into `known_cluster`. Fails if the response comes from another
    /// etcd cluster, or if this cluster was restored from a backup.
    pub(super) fn merge_known_cluster(
        &mut self,
        header: Header,
        record_revision: u64,
        restored: bool,
    ) -> Result<()> {
        let Header { cluster, revision } = header;
        let reported_cluster = Known {
            cluster,
            revision,
            record: record_revision,
            restored,
        };
        let known_cluster = *self.known_cluster.insert(
            self.known_cluster
                .unwrap_or(reported_cluster)
                .and(reported_cluster),
        );
        if known_cluster.cluster != cluster {
            return Err(http::other_cluster_error(
                "etcd",
                cluster,
                known_cluster.cluster,
            ));
        }
        if known_cluster.restored {
            Err(http::restored_error())
        } else {
            Ok(())
        }
    }

    fn parse_keys(
        &mut self,
        mirror: &KeyMirror,
        config: &SessionConfig,
    ) -> Result<Option<VersionedRecord>> {
        (self.owner_entry, self.record_revision) = (None, None);
        let (mut record, mut notes) = (None, BTreeMap::new());
        let mut validation_result = Ok(());
        for (key, entry) in mirror.keys_of_resource(&self.name) {
            match &key[self.name.len() + 1..] {
                RECORD_KEY => record = Some(entry),
                OWNER_KEY => self.owner_entry = Some(entry.clone()),
                RESTORED_KEY => {
                    self.is_restore_marker_written = true;
                    validation_result = Err(http::restored_error());
                }
                other => notes.extend(other.strip_prefix(NOTES_PREFIX).map(|name| {
                    let note = Note {
                        text: (*entry.value).to_owned(),
                        revision: entry.revision,
                    };
                    (name.to_owned(), note)
                })),
            }
            let machine_id = config.machine_id.as_deref();
            validation_result = validation_result.and(suitability::reject_duplicate_node_name(
                &entry.value,
                &self.name,
                &config.node_name,
                machine_id,
            ));
        }
        self.owner_key_exists = self.owner_entry.is_some();
        let record_bytes = record.map_or(&[][..], |entry| entry.value.as_bytes());
        self.is_own_record = check_store(record_bytes, self.subject());
        self.is_own_record.clone()?;
        self.store = self.store.take().or_else(|| store_of(record_bytes));
        validation_result?;
        let deleted_record_note_revision = notes.get(FORGOTTEN).map(|note| note.revision);
        self.record_revision = record
            .map(|record| record.revision)
            .or(deleted_record_note_revision);
        if self.notes_version == 0 || notes != self.notes {
            self.notes = notes;
            self.notes_version += 1;
        }
        let Some(entry) = record else {
            return Ok(None);
        };
        let record = parse_record(record_bytes, self.subject())?;
        Ok(Some(versioned_record(
            record,
            entry.revision,
            self.owner_key_exists,
        )))
    }
}
