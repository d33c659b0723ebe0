//! Tells from the notes in etcd whether the agent of another node is alive.

use std::collections::BTreeMap;
use std::time::Duration;

/// A running agent rewrites its note twice in this time.
const MISSED: Duration = Duration::from_secs(14);

/// A longer time between two readings means that etcd was unreachable, perhaps for the other nodes
/// too.
const OUTAGE: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    /// The first and the last reading since the last outage.
    read: Option<(Duration, Duration)>,
    /// The last revision of each node's note, and when it was first read.
    notes: BTreeMap<String, (u64, Duration)>,
}

impl Heartbeats {
    pub(super) fn read(&mut self, now: Duration, revisions: &BTreeMap<String, u64>) {
        let first = self.readings(now).map_or(now, |(first, _)| first);
        self.read = Some((first, now));
        for (node, &revision) in revisions {
            if self
                .notes
                .get(node)
                .is_none_or(|(known, _)| *known != revision)
            {
                self.notes.insert(node.clone(), (revision, now));
            }
        }
    }

    /// Whether `node` has stopped writing while etcd was available. Two nodes cannot find that of
    /// each other.
    pub(super) fn has_stopped(&self, now: Duration, node: &str) -> bool {
        let written = self.notes.get(node).map_or(Duration::ZERO, |(_, at)| *at);
        self.readings(now)
            .is_some_and(|(first, last)| last >= first.max(written) + MISSED)
    }

    fn readings(&self, now: Duration) -> Option<(Duration, Duration)> {
        self.read.filter(|(_, last)| now <= *last + OUTAGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_silence_while_etcd_answers_counts() {
        let mut heartbeats = Heartbeats::default();
        let mut stopped = |second, revision| {
            let now = Duration::from_secs(second);
            heartbeats.read(now, &BTreeMap::from([("node1".to_owned(), revision)]));
            heartbeats.has_stopped(now, "node1")
        };
        assert!(!(0..=70).any(|second| stopped(second, second / 7)));
        assert_eq!((71..100).find(|second| stopped(*second, 10)), Some(84));
        // After an outage the node gets the whole time again.
        assert_eq!((200..300).find(|second| stopped(*second, 10)), Some(214));
        assert!(!stopped(215, 11));
    }
}
