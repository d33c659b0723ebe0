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

use crate::etcd::call::{Entry, Header, Listing};

/// The prefix of the key that each node writes as its sign of life. `@` is invalid in a resource
/// name, so these keys cannot collide with a resource's keys.
pub(super) const ALIVE_PREFIX: &str = "@nodes/alive/";

/// After this many incremental reads, all keys are read again. An incremental read cannot show that
/// a key went back to an older value, as it does when etcd is restored with a raised revision.
const MAX_INCREMENTAL_READS: u32 = 64;

#[derive(Debug, Default)]
pub(super) struct Mirror {
    keys: BTreeMap<Arc<str>, Entry>,
    header: Header,
    incremental_reads_left: u32,
    sign_of_life_read_at: BTreeMap<String, Duration>,
}

impl Mirror {
    /// Counts a new read, and returns the revision after which it must list changes: zero for a
    /// full read.
    pub(super) fn begin_read(&mut self) -> u64 {
        let left = self.incremental_reads_left.checked_sub(1);
        self.incremental_reads_left = left.unwrap_or(MAX_INCREMENTAL_READS);
        left.map_or(0, |_| self.header.revision)
    }

    /// Makes the next read a full one.
    pub(super) fn require_full_read(&mut self) {
        self.incremental_reads_left = 0;
    }

    pub(super) fn has_seen_newer_revision_than(&self, header: Header) -> bool {
        header.cluster == self.header.cluster && header.revision < self.header.revision
    }

    /// Applies a read, and calls `changed` for each key that differs. Changes nothing and returns
    /// `false` if the read was incremental and a full read is needed.
    pub(super) fn update(
        &mut self,
        now: Duration,
        listing: Listing,
        is_full_read: bool,
        mut changed: impl FnMut(&str),
    ) -> bool {
        if is_full_read {
            // etcd returns the keys in sorted order, so a binary search finds them.
            self.keys.retain(|key, _| {
                let exists = listing
                    .changed
                    .binary_search_by(|(found, _)| found.cmp(key))
                    .is_ok();
                if !exists {
                    changed(key);
                }
                exists
            });
        } else {
            let added = listing
                .changed
                .iter()
                .filter(|(key, _)| !self.keys.contains_key(key));
            let expected = (self.keys.len() + added.count()) as u64;
            if listing.count != expected || listing.header.cluster != self.header.cluster {
                return false;
            }
        }
        self.header = listing.header;
        for (key, entry) in listing.changed {
            if !is_full_read || self.keys.get(&key) != Some(&entry) {
                changed(&key);
                self.record_sign_of_life(now, &key);
                self.keys.insert(key, entry);
            }
        }
        true
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.keys.get(key)
    }

    /// Iterates over the keys of a resource, with their entries.
    pub(super) fn keys_of_resource(
        &self,
        resource: &str,
    ) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        let (first, end) = (format!("{resource}/"), format!("{resource}0"));
        self.keys
            .range::<str, _>((Bound::Included(&*first), Bound::Excluded(&*end)))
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
        if let Some(heard) = self.sign_of_life_read_at.get_mut(node) {
            *heard = now;
        } else {
            self.sign_of_life_read_at.insert(node.to_owned(), now);
        }
    }
}
