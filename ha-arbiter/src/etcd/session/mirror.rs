//! A copy of all keys below the prefix, kept up to date by reading only what has changed.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::ALIVE;
use crate::etcd::call::{Entry, Header, Listing};

/// After so many incremental reads everything is read again. They cannot show that a key went back,
/// as it does when etcd is restored with a raised revision.
const INCREMENTAL_READS: u32 = 64;

#[derive(Debug, Default)]
pub(super) struct Mirror {
    keys: BTreeMap<Arc<str>, Entry>,
    header: Header,
    incremental_reads_left: u32,
    heard: BTreeMap<String, Duration>,
}

impl Mirror {
    /// The revision after which the next read has to look for changes.
    pub(super) fn begin_read(&mut self) -> u64 {
        let left = self.incremental_reads_left.checked_sub(1);
        self.incremental_reads_left = left.unwrap_or(INCREMENTAL_READS);
        left.map_or(0, |_| self.header.revision)
    }

    /// Makes the next read a full one.
    pub(super) fn distrust(&mut self) {
        self.incremental_reads_left = 0;
    }

    pub(super) fn is_newer_than(&self, header: Header) -> bool {
        header.cluster == self.header.cluster && header.revision < self.header.revision
    }

    /// Applies a read, and reports each key that differs. Changes nothing and returns `false` if
    /// a `full` read is needed.
    pub(super) fn update(
        &mut self,
        now: Duration,
        listing: Listing,
        full: bool,
        mut changed: impl FnMut(&str),
    ) -> bool {
        if full {
            // etcd sorts by key.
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
            if !full || self.keys.get(&key) != Some(&entry) {
                changed(&key);
                self.note_writer(now, &key);
                self.keys.insert(key, entry);
            }
        }
        true
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.keys.get(key)
    }

    /// The keys of a resource.
    pub(super) fn below(&self, resource: &str) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        let (first, end) = (format!("{resource}/"), format!("{resource}0"));
        self.keys
            .range::<str, _>((Bound::Included(&*first), Bound::Excluded(&*end)))
    }

    pub(super) fn heard(&self, node: &str) -> Option<Duration> {
        self.heard.get(node).copied()
    }

    fn note_writer(&mut self, now: Duration, key: &str) {
        let of_status = || key.split_once('/')?.1.strip_prefix("notes/node-");
        let Some(node) = key.strip_prefix(ALIVE).or_else(of_status) else {
            return;
        };
        if let Some(heard) = self.heard.get_mut(node) {
            *heard = now;
        } else {
            self.heard.insert(node.to_owned(), now);
        }
    }
}
