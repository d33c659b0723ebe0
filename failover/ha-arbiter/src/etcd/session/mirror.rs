//! A copy of all keys below the prefix, kept up to date by reading only what has changed.
//!
//! # Invariants
//!
//! After an accepted read, the mirror has the same keys as etcd. An incremental read does not list
//! deleted keys, so it is accepted only if etcd's count of all keys matches, and otherwise a full
//! read follows. A deleted owner key that stayed in the mirror would confirm renewals of a lease
//! that has ended.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use crate::etcd::call::{Header, KeyEntry, Listing};

/// The prefix of the key that each node writes as its sign of life. `@` is invalid in a resource
/// name, so these keys cannot collide with a resource's keys.
pub(super) const ALIVE_PREFIX: &str = "@nodes/alive/";

/// After this many incremental reads, all keys are read again. An incremental read cannot show that
/// a key went back to an older value, as it does when etcd is restored with a raised revision.
const MAX_INCREMENTAL_READS: u32 = 64;

#[derive(Debug, Default)]
pub(super) struct KeyMirror {
    keys: BTreeMap<Arc<str>, KeyEntry>,
    header: Header,
    incremental_reads_left: u32,
    sign_of_life_read_at: BTreeMap<String, Duration>,
}

impl KeyMirror {
    /// Counts a new read, and returns the revision after which it must list changes: zero for a
    /// full read.
    pub(super) fn begin_read(&mut self) -> u64 {
        let reads_left = self.incremental_reads_left.checked_sub(1);
        self.incremental_reads_left = reads_left.unwrap_or(MAX_INCREMENTAL_READS);
        reads_left.map_or(0, |_| self.header.revision)
    }

    /// Makes the next read a full one.
    pub(super) fn require_full_read(&mut self) {
        self.incremental_reads_left = 0;
    }

    pub(super) fn has_seen_newer_revision_than(&self, header: Header) -> bool {
        header.cluster == self.header.cluster && header.revision < self.header.revision
    }

    /// Applies a read, and calls `on_changed_key` for each key that differs. Changes nothing and
    /// returns `false` if the read was incremental and a full read is needed.
    pub(super) fn apply_listing(
        &mut self,
        now: Duration,
        listing: Listing,
        is_full_read: bool,
        mut on_changed_key: impl FnMut(&str),
    ) -> bool {
        if is_full_read {
            // etcd returns the keys in sorted order, so a binary search finds them.
            self.keys.retain(|key, _| {
                let key_still_exists = listing
                    .changed_keys
                    .binary_search_by(|(listed_key, _)| listed_key.cmp(key))
                    .is_ok();
                if !key_still_exists {
                    on_changed_key(key);
                }
                key_still_exists
            });
        } else {
            let added_keys = listing
                .changed_keys
                .iter()
                .filter(|(key, _)| !self.keys.contains_key(key));
            let expected_key_count = (self.keys.len() + added_keys.count()) as u64;
            if listing.total_key_count != expected_key_count
                || listing.header.cluster != self.header.cluster
            {
                return false;
            }
        }
        self.header = listing.header;
        for (key, entry) in listing.changed_keys {
            if !is_full_read || self.keys.get(&key) != Some(&entry) {
                on_changed_key(&key);
                self.record_sign_of_life(now, &key);
                self.keys.insert(key, entry);
            }
        }
        true
    }

    pub(super) fn get(&self, key: &str) -> Option<&KeyEntry> {
        self.keys.get(key)
    }

    /// Iterates over the keys of a resource, with their entries.
    pub(super) fn keys_of_resource(
        &self,
        resource: &str,
    ) -> impl Iterator<Item = (&Arc<str>, &KeyEntry)> {
        let (range_start, range_end) = (format!("{resource}/"), format!("{resource}0"));
        self.keys
            .range::<str, _>((Bound::Included(&*range_start), Bound::Excluded(&*range_end)))
    }

    pub(super) fn last_heard_at(&self, node: &str) -> Option<Duration> {
        self.sign_of_life_read_at.get(node).copied()
    }

    /// Records a sign of life if the changed `key` is a node's alive key or its status note.
    fn record_sign_of_life(&mut self, now: Duration, key: &str) {
        let status_note_node = || key.split_once('/')?.1.strip_prefix("notes/node-");
        let Some(node) = key.strip_prefix(ALIVE_PREFIX).or_else(status_note_node) else {
            return;
        };
        if let Some(read_at) = self.sign_of_life_read_at.get_mut(node) {
            *read_at = now;
        } else {
            self.sign_of_life_read_at.insert(node.to_owned(), now);
        }
    }
}
