//! Follows the record in etcd, and checks that it lists no replica without every acknowledged write.

use ha_failover::facts::Disk;
use serde::Deserialize;

use super::drbd::UP_TO_DATE;
use super::limits::Limit;
use super::scenario::{Kind, Kinds, Millis, NODES, SECOND, UNSAFE_SETTINGS};
use super::world::{At, Verdict, World, node_index};

/// The seconds that a working owner has to correct the record. With a slow etcd it has twice as many.
pub(super) const TIME_TO_RECORD: u64 = 10;

const KEYS: [&str; 3] = ["r0/record", "r1/record", "r2/record"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) owner: usize,
    pub(super) current: [bool; 3],
}

/// Why DRBD has acknowledged a write without a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Omission {
    /// The replica knows that it is behind.
    Flagged,
    DiskLost,
    UnsafeSetting,
    UnreportedResync,
    /// The record must not have listed it.
    Outdated,
}

/// What the agents have been able to do about a replica. Times are in seconds.
#[derive(Default)]
pub(super) struct Standing {
    /// Set while it lacks a write.
    pub(super) omitted: Option<Omission>,
    /// Its disk was lost, and it has not been in sync since.
    pub(super) disk_lost: bool,
    /// Its peers may have written without its disk, and it has not been in sync with all of them since.
    pub(super) needs_peers: bool,
    /// When its disk was last UpToDate and confirmed.
    pub(super) current_at: Millis,
    /// For how long a working owner could have removed it from the record, and added it.
    stale_for: u64,
    pub(super) in_sync_for: u64,
    /// For how long its agent, as the owner, could have acted on an unsafe setting.
    unsafe_for: u64,
    /// The protocol had to remove it from the record.
    pub(super) rightly_outdated: bool,
}

impl World {
    pub(super) fn record(&self, store: usize) -> Option<Record> {
        let record = self.stores[store].record.as_ref();
        record.map(|(_, record)| *record)
    }

    /// Takes in what `writer` has changed.
    pub(super) fn read_record(&mut self, writer: At) {
        #[derive(Deserialize)]
        struct Stored<'a> {
            owner: &'a str,
            current: Vec<&'a str>,
        }
        let store = writer.store;
        let (text, before) = (self.etcd.get(KEYS[store]), self.record(store));
        let known = self.stores[store].record.as_ref();
        if text == known.map(|(text, _)| text.as_str()) {
            return;
        }
        self.stores[store].record = text.map(|text| {
            let stored: Stored<'_> = serde_json::from_str(text).expect("a valid record");
            let record = Record {
                owner: node_index(stored.owner),
                current: NODES.map(|node| stored.current.contains(&node)),
            };
            (text.to_owned(), record)
        });
        let record = self.record(store);
        self.log(writer.node, format_args!("r{store} etcd: {record:?}"));
        for at in self.nodes_of(store) {
            // Its `takeover` would not know of writes that the owner acknowledges alone.
            if before.is_none() && record.is_some() && self[at].files.manual_marker.is_some() {
                self.conclude(at, Verdict::RecordBesideManualMode);
            }
            let listed = |record: Option<Record>| record.is_some_and(|r| r.current[at.node]);
            if listed(before) && !listed(record) {
                self[at].standing.rightly_outdated = self.must_outdate(writer, at);
                self[at].standing.in_sync_for = 0;
            }
        }
    }

    /// Only a node that is about to write for clients needs to outdate a good replica.
    fn must_outdate(&self, writer: At, at: At) -> bool {
        const RECENT: u64 = 40 * SECOND;
        // A late request was sent by an earlier state of the writer.
        let is_late = self.had(writer.node, Kind::EtcdLossy, RECENT);
        let is_writing = self[writer].drbd.primary || self[writer].volatile.promoting || is_late;
        let is_only_unplugged = self.has(writer.node, Kind::CablePulled)
            && !self.had(writer.node, Kinds::all_but(&[Kind::CablePulled]), RECENT)
            && self.agent_works(at.node)
            && !self.had(at.node, Kinds::all_but(&[]), RECENT);
        (is_writing && !is_only_unplugged) || self[at].drbd.disk != UP_TO_DATE && at == writer
    }

    /// Notes that `writer` acknowledges a write without a replica that has all earlier ones.
    pub(super) fn omit(&mut self, writer: At, at: At) {
        let replica = &self[at];
        let believed = self[writer].drbd.peers[at.node].disk;
        let omission = match replica.drbd.disk.or(replica.metadata) {
            Some(Disk::Outdated | Disk::Inconsistent) => Omission::Flagged,
            _ if replica.standing.disk_lost => Omission::DiskLost,
            _ if self.had(writer.node, UNSAFE_SETTINGS, self.now) => Omission::UnsafeSetting,
            _ if believed == Some(Disk::Inconsistent) => Omission::UnreportedResync,
            _ => Omission::Outdated,
        };
        self[at].standing.omitted = Some(omission);
    }

    /// The limit under which a replica can become active without a write. Only an operator's override excuses that.
    pub(super) fn excuses_loss(&self, at: At) -> Option<Limit> {
        let unsafe_for = self.peers_of(at).map(|peer| self[peer].standing.unsafe_for);
        let is_excused = self[at].standing.omitted == Some(Omission::UnsafeSetting)
            && unsafe_for.max() <= Some(TIME_TO_RECORD);
        is_excused.then_some(Limit::UnrecordedSetting)
    }

    /// Runs once a second.
    pub(super) fn check_record(&mut self, store: usize) {
        let record = self.record(store);
        let owner = record.map(|record| At {
            node: record.owner,
            store,
        });
        let owner = owner.filter(|at| self.agent_works(at.node) && self.serves(*at));
        for at in self.nodes_of(store).take(self.cluster.replicas()) {
            let has_all = self[at].data == self.stores[store].acknowledged;
            let is_listed = record.is_some_and(|record| record.current[at.node]);
            let in_sync = has_all
                && self[at].drbd.disk == UP_TO_DATE
                && self
                    .live_peers(at)
                    .any(|peer| self[peer].drbd.disk == UP_TO_DATE);
            let is_safe = owner.is_some_and(|owner| !self.has_at(owner, UNSAFE_SETTINGS));
            let allowed = TIME_TO_RECORD * (1 + u64::from(self.has(at.node, Kind::EtcdSlow)));
            let can_check = owner == Some(at) && !self.has(at.node, Kind::StateDirHung);
            let is_compared = self.sees_all(at)
                && self
                    .live_peers(at)
                    .all(|peer| self[peer].drbd.disk == UP_TO_DATE);
            if self[at].drbd.disk == UP_TO_DATE && self[at].unconfirmed.is_none() {
                self[at].standing.current_at = self.now;
            }
            let standing = &mut self[at].standing;
            standing.needs_peers &= !(in_sync && is_compared);
            let count = |seconds: u64, lasts: bool, counts: bool| {
                if lasts {
                    seconds + u64::from(counts)
                } else {
                    0
                }
            };
            standing.omitted.take_if(|_| has_all);
            standing.disk_lost &= !in_sync;
            standing.stale_for = count(standing.stale_for, is_listed && !has_all, owner.is_some());
            standing.in_sync_for = count(standing.in_sync_for, has_all, in_sync && is_safe);
            standing.unsafe_for = count(standing.unsafe_for, !is_safe, can_check);
            let is_wrong = is_listed && standing.omitted == Some(Omission::Outdated);
            if is_wrong || standing.stale_for > allowed {
                self.conclude(at, Verdict::StaleReplicaListed);
            }
        }
    }
}
