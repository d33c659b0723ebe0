//! What a session knows about one resource.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::SessionConfig;
use super::mirror::Mirror;
use crate::error::Result;
use crate::etcd::call::{Entry, Header};
use crate::etcd::wire::parse_record;
use crate::etcd::{
    FORGOTTEN, Known, NOTES, Note, OWNER, RECORD, RESTORED, http, seen, suitability,
};
use crate::node::Members;
use crate::record::VersionedRecord;

#[derive(Debug)]
pub(super) struct Resource {
    pub(super) name: Arc<str>,
    pub(super) members: Members,
    pub(super) known: Option<Known>,
    /// `known` when the read in flight was sent. A write may overtake that read.
    pub(super) known_before_read: Option<Known>,
    /// A read was sent since the resource was added.
    pub(super) is_being_read: bool,
    /// Whether the owner's key exists, by the last read or write.
    pub(super) held: bool,
    /// When the owner's key is deleted, unless it is renewed.
    pub(super) claimed_until: Duration,
    /// The notes to keep on the node's lease, by key.
    pub(super) own_notes: BTreeMap<Arc<str>, Arc<str>>,
    /// A key has changed since the fields below were derived from the mirror.
    pub(super) dirty: bool,
    pub(super) record: Result<Option<VersionedRecord>>,
    /// The revision of the record, or of the note that has replaced it.
    record_revision: Option<u64>,
    pub(super) owner: Option<Entry>,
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
                is_being_read: false,
                dirty: true,
                restore_announced: false,
                ..before
            },
            None => Resource {
                name: name.into(),
                members,
                known,
                known_before_read: None,
                is_being_read: false,
                held: false,
                claimed_until: Duration::ZERO,
                own_notes: BTreeMap::new(),
                dirty: true,
                record: Ok(None),
                record_revision: None,
                owner: None,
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

    /// Whether it has been read, without an error.
    pub(super) fn is_usable(&self) -> bool {
        self.notes_version > 0 && self.record.is_ok()
    }

    /// Whether a read is older than what was known when it was sent.
    pub(super) fn is_newer_than(&self, header: Header) -> bool {
        self.known_before_read.is_some_and(|known| {
            !known.restored && known.cluster == header.cluster && header.revision < known.revision
        })
    }

    /// Takes in a read that is known not to be stale.
    pub(super) fn update(&mut self, header: Header, mirror: &Mirror, config: &SessionConfig) {
        let is_foreign = self
            .known
            .is_some_and(|known| known.cluster != header.cluster);
        if !is_foreign && std::mem::take(&mut self.dirty) {
            self.record = self.parse(mirror, config);
        }
        let record = self.record_revision;
        let newest = self.known_before_read.map_or(0, |known| known.record);
        let restored = self.is_newer_than(header) || record.is_some_and(|record| record < newest);
        if let Err(error) = self.learn(header, record.unwrap_or(0), restored) {
            (self.record, self.dirty) = (Err(error), true);
        }
    }

    /// Refuses another cluster and a restored one.
    pub(super) fn learn(&mut self, header: Header, record: u64, restored: bool) -> Result<()> {
        let Header { cluster, revision } = header;
        let found = Known {
            cluster,
            revision,
            record,
            restored,
        };
        let known = *self.known.insert(self.known.unwrap_or(found).and(found));
        if known.cluster != cluster {
            return Err(http::other_cluster("etcd", cluster, known.cluster));
        }
        if known.restored {
            Err(http::restored())
        } else {
            Ok(())
        }
    }

    fn parse(
        &mut self,
        mirror: &Mirror,
        config: &SessionConfig,
    ) -> Result<Option<VersionedRecord>> {
        (self.owner, self.record_revision) = (None, None);
        let (mut record, mut notes) = (None, BTreeMap::new());
        let mut verdict = Ok(());
        for (key, entry) in mirror.below(&self.name) {
            match &key[self.name.len() + 1..] {
                RECORD => record = Some(entry),
                OWNER => self.owner = Some(entry.clone()),
                RESTORED => {
                    self.restore_announced = true;
                    verdict = Err(http::restored());
                }
                other => notes.extend(other.strip_prefix(NOTES).map(|name| {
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
        self.held = self.owner.is_some();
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
        Ok(Some(seen(record, entry.revision, self.held)))
    }
}
