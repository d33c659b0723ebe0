//! Records of Btrfs generations, by which the nodes detect a replica that has gone back in time.
//!
//! DRBD's UUIDs do not change while the nodes are connected. So an image of a node that was taken
//! during a connection passes for the replica as it was at the end of that connection, and a resync
//! leaves out what was written in between. The node's own records are reverted with it, so only its
//! peer can tell: it records the generation that the node had when it left, and the node records
//! the generation with which it returns, before a resync overwrites its superblock.
//!
//! Both records are in the state directory. DRBD's helper has no placement, and finds that
//! directory through a file in the runtime directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use node_ops::files;
use serde::{Deserialize, Serialize};

use ha_core::error::{Error, ErrorKind, Result};
use ha_core::files::{make_dirs, read_json, read_mirrored, remove_mirrored, write_mirrored};
use ha_core::runtime;
use ha_core::stored;

const LOCATIONS_DIR: &str = stored::GENERATION_LOCATIONS.name;
const ARRIVAL_FILE: &str = stored::ARRIVAL.name;
const PEERS_FILE: &str = stored::PEER_GENERATIONS.name;

/// Stands for the generation in a record that cannot be read.
pub(crate) const UNKNOWN: u64 = u64::MAX;

/// What this node knows of a peer's Btrfs generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerGeneration {
    /// It has had at least this one.
    pub(crate) had: u64,
    /// This node's generation when it lost a peer whose disk may have failed some time before. Nothing
    /// shows how far that disk got, so it counts as older if it is attached again.
    pub(crate) lost_at: u64,
    /// The peer was seen without its disk at `lost_at`, and has not been UpToDate since.
    pub(crate) is_disk_lost: bool,
    /// This node's generation when it was first promoted without the peer, until the peer is UpToDate again.
    pub(crate) alone_since: Option<u64>,
    /// This node was to be the victim of a split brain and has given up the rest, but was not overwritten.
    pub(crate) is_given_up: bool,
}

impl PeerGeneration {
    /// The peer may be newer, so it refuses a resync. It may also be reverted, so it is copied in full once it has caught up.
    fn unknown() -> Self {
        PeerGeneration {
            had: UNKNOWN,
            alone_since: Some(0),
            ..PeerGeneration::default()
        }
    }

    /// Whether a replica that has arrived like this must be copied in full.
    pub(crate) fn exceeds(self, arrival: Arrival) -> bool {
        let was_detached = self.is_disk_lost || !arrival.has_stayed_attached;
        let may_be_newer = self.had == UNKNOWN && self.alone_since.is_some();
        (self.had > arrival.generation && !may_be_newer)
            || (self.lost_at > arrival.generation && was_detached)
    }

    /// Whether this node has parted from the peer at another generation than the peer from it. One of them was reverted
    /// then, and neither bitmap has the writes in between.
    pub(crate) fn has_diverged_elsewhere(self, at: u64) -> bool {
        self.is_given_up
            || self.had > at
            || self
                .alone_since
                .is_some_and(|since| since.saturating_add(1) < at)
    }

    /// Whether a replica that has arrived like this has transactions that this node lacks, because this
    /// node has started from an image. A crashed Primary can be ahead by the superblock that was in flight.
    pub(crate) fn is_passed_by(self, arrival: Arrival) -> bool {
        self.alone_since
            .is_some_and(|since| since.saturating_add(1) < arrival.generation)
    }
}

/// What a replica held when it was attached or began a resync. The record lasts until a peer has
/// compared it, the replica is invalidated, or this node serves it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Arrival {
    pub(crate) generation: u64,
    /// The disk has not been detached, and only a resync has caused this record.
    pub(crate) has_stayed_attached: bool,
    /// DRBD has written to the replica since, so that it now looks current in any case.
    pub(crate) has_followed_peer: bool,
    /// A peer knows that this node once had a later generation.
    pub(crate) is_older: bool,
    /// The replica is the victim of a split brain, so the survivor's generation may be lower.
    pub(crate) is_discarded: bool,
    /// The generation from which the victim's bitmap has its writes.
    pub(crate) diverged_at: Option<u64>,
}

/// Reads the generation from below DRBD. Returns `None` if `disk` has no Btrfs or cannot be read.
pub(crate) fn generation_on(disk: &Path) -> Option<u64> {
    super::root_block::open(disk)?;
    Some(node_ops::mounts::find_btrfs(disk).ok()??.generation)
}

type Peers = BTreeMap<u32, PeerGeneration>;

/// The records of one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generations {
    pub(crate) state_dir: PathBuf,
    /// The volume that holds the store.
    pub(crate) volume: u16,
}

impl Generations {
    /// Finds the records that a command has [published](Generations::publish) in this boot.
    pub(crate) fn find(resource: &str) -> Option<Self> {
        read_json(&runtime::resolve(LOCATIONS_DIR).join(resource)).ok()?
    }

    pub(crate) fn publish(&self, resource: &str) -> Result<()> {
        if Self::find(resource).as_ref() == Some(self) {
            return Ok(());
        }
        let dir = runtime::resolve(LOCATIONS_DIR);
        make_dirs(&dir)?;
        let text = serde_json::to_vec(self).unwrap_or_default();
        files::replace(&dir.join(resource), &text).map_err(|e| Error::host(ErrorKind::State, e))
    }

    pub(crate) fn arrival(&self) -> Option<Arrival> {
        read_mirrored(&self.state_dir.join(ARRIVAL_FILE)).unwrap_or(Some(Arrival {
            generation: UNKNOWN,
            has_followed_peer: true,
            ..Arrival::default()
        }))
    }

    /// Records an arrival with `generation`, unless an earlier one has not been compared yet.
    pub(crate) fn record_arrival(&self, generation: u64, has_stayed_attached: bool) -> Result<()> {
        // A partial resync can lower the generation of a replica that still has to be copied in full.
        let earlier = self.arrival();
        let arrival = Arrival {
            generation,
            has_stayed_attached,
            is_older: earlier.is_some_and(|it| it.is_older),
            diverged_at: earlier.and_then(|it| it.diverged_at),
            ..Arrival::default()
        };
        match earlier {
            Some(earlier) if earlier.generation <= generation || earlier.generation == UNKNOWN => {
                Ok(())
            }
            _ => write_mirrored(&self.state_dir.join(ARRIVAL_FILE), &arrival),
        }
    }

    pub(crate) fn update_arrival(&self, change: impl FnOnce(&mut Arrival)) -> Result<()> {
        let Some(before) = self.arrival() else {
            return Ok(());
        };
        let mut arrival = before;
        change(&mut arrival);
        if arrival == before {
            return Ok(());
        }
        write_mirrored(&self.state_dir.join(ARRIVAL_FILE), &arrival)
    }

    /// Records that this replica is the victim of a split brain.
    pub(crate) fn record_discarded(&self) -> Result<()> {
        let peers = self
            .peers()
            .unwrap_or_else(|_| [(0, PeerGeneration::unknown())].into());
        let known = peers.values().flat_map(|it| {
            [
                it.alone_since,
                (it.had > 0 || it.is_given_up).then_some(it.had),
            ]
        });
        let earliest = known.flatten().min();
        self.update_arrival(|arrival| {
            arrival.is_discarded = true;
            arrival.diverged_at = arrival
                .diverged_at
                .or(earliest)
                .or(Some(arrival.generation));
        })?;
        // The survivor must not be compared with the data that is discarded.
        let given_up = PeerGeneration {
            is_given_up: true,
            ..PeerGeneration::default()
        };
        self.update_peers(&Vec::from_iter(peers.into_keys()), |peer| *peer = given_up)
    }

    /// Whether the record can be changed. One that cannot be forgotten would have the replica copied again and again.
    pub(crate) fn can_replace(&self, arrival: Arrival) -> bool {
        write_mirrored(&self.state_dir.join(ARRIVAL_FILE), &arrival).is_ok()
    }

    pub(crate) fn forget_arrival(&self) {
        self.remove(ARRIVAL_FILE);
    }

    /// The record of the peer with this node ID. DRBD 8.4 has no node IDs, and its peer counts as 0.
    pub(crate) fn of_peer(&self, node_id: u32) -> PeerGeneration {
        let of_peer = |peers: Peers| peers.get(&node_id).copied().unwrap_or_default();
        self.peers().map_or(PeerGeneration::unknown(), of_peer)
    }

    /// Records that these peers have had at least `generation`.
    pub(crate) fn record_peers(&self, node_ids: &[u32], generation: u64) -> Result<()> {
        self.update_peers(node_ids, |peer| {
            if generation > peer.had || peer.had == UNKNOWN {
                peer.had = generation;
                // The peer has caught up that far, even if no process has seen that.
                peer.alone_since = peer.alone_since.map(|since| since.max(generation));
            }
        })
    }

    /// Records [`PeerGeneration::is_disk_lost`].
    pub(crate) fn record_lost_disk(&self, node_id: u32, generation: u64) -> Result<()> {
        self.update_peers(&[node_id], |peer| {
            (peer.lost_at, peer.is_disk_lost) = (generation, true);
        })
    }

    /// Records [`PeerGeneration::lost_at`].
    pub(crate) fn record_peers_out_of_sync(&self, node_ids: &[u32], generation: u64) -> Result<()> {
        self.update_peers(node_ids, |peer| peer.lost_at = generation)
    }

    /// Records [`PeerGeneration::alone_since`], unless an earlier one still holds.
    pub(crate) fn record_alone_since(&self, node_ids: &[u32], generation: u64) -> Result<()> {
        self.update_peers(node_ids, |peer| {
            peer.alone_since = peer.alone_since.or(Some(generation))
        })
    }

    /// Forgets what holds only until the peer is UpToDate again.
    pub(crate) fn record_caught_up(&self, node_id: u32) -> Result<()> {
        let known = self.of_peer(node_id);
        if known.alone_since.is_none() && !known.is_disk_lost && !known.is_given_up {
            return Ok(());
        }
        self.update_peers(&[node_id], |peer| {
            (peer.alone_since, peer.is_disk_lost, peer.is_given_up) = (None, false, false);
        })
    }

    fn update_peers(&self, node_ids: &[u32], change: impl Fn(&mut PeerGeneration)) -> Result<()> {
        let (before, unrecorded) = match self.peers() {
            Ok(peers) => (peers, PeerGeneration::default()),
            Err(_) => (Peers::new(), PeerGeneration::unknown()),
        };
        let mut peers = before.clone();
        for node_id in node_ids {
            change(peers.entry(*node_id).or_insert(unrecorded));
        }
        if peers == before {
            return Ok(());
        }
        write_mirrored(&self.state_dir.join(PEERS_FILE), &peers)
    }

    /// Forgets the peers' generations, because this replica is overwritten, and the data that they
    /// describe may have been given up.
    pub(crate) fn forget_peers(&self) {
        self.remove(PEERS_FILE);
    }

    fn peers(&self) -> Result<Peers> {
        Ok(read_mirrored(&self.state_dir.join(PEERS_FILE))?.unwrap_or_default())
    }

    /// An error is ignored, because a record that stays costs at most a full resync.
    fn remove(&self, file: &str) {
        if remove_mirrored(&self.state_dir.join(file)).is_ok() {
            let _ = fs::File::open(&self.state_dir).and_then(|dir| dir.sync_all());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn verdict_on_a_victim_outlasts_a_lower_generation_and_a_change_of_victim() {
        let dir = tempfile::tempdir().unwrap();
        let records = Generations {
            state_dir: dir.path().into(),
            volume: 0,
        };
        records.record_peers(&[0], 20).unwrap();
        records.record_arrival(25, false).unwrap();
        records.record_discarded().unwrap();
        assert!(records.of_peer(0).has_diverged_elsewhere(30));
        // The survivor may have been the victim before, and must never be overwritten for that.
        let survivor = records.arrival().unwrap();
        assert_eq!(survivor.diverged_at, Some(20));
        assert!(!records.of_peer(0).exceeds(survivor));

        records.update_arrival(|it| it.is_older = true).unwrap();
        records.record_arrival(16, false).unwrap();
        assert!(records.arrival().unwrap().is_older);
    }

    #[test]
    fn uncompared_arrival_outlasts_later_generations_and_peers_never_go_back() {
        let dir = tempfile::tempdir().unwrap();
        let records = Generations {
            state_dir: dir.path().into(),
            volume: 0,
        };
        for (found, recorded) in [(9, 9), (12, 9), (7, 7)] {
            records.record_arrival(found, false).unwrap();
            assert_eq!(records.arrival().unwrap().generation, recorded);
        }
        records.record_peers(&[0], 9).unwrap();
        records.record_peers(&[0, 1], 5).unwrap();
        assert_eq!([0, 1, 2].map(|id| records.of_peer(id).had), [9, 5, 0]);
    }

    #[test]
    fn unreadable_generation_stays_unknown_until_it_is_compared_or_seen_again() {
        let dir = tempfile::tempdir().unwrap();
        let records = Generations {
            state_dir: dir.path().into(),
            volume: 0,
        };
        for file in [ARRIVAL_FILE, PEERS_FILE] {
            fs::write(dir.path().join(file), "{").unwrap();
        }
        records.record_arrival(9, true).unwrap();
        assert_eq!(records.arrival().unwrap().generation, UNKNOWN);
        records.forget_arrival();
        assert_eq!(records.arrival(), None);

        records.record_lost_disk(0, 9).unwrap();
        assert_eq!(records.of_peer(0).had, UNKNOWN);
        records.record_peers(&[0], 12).unwrap();
        assert_eq!(records.of_peer(0).had, 12);
    }

    #[test]
    fn loss_of_a_peer_that_was_out_of_sync_counts_only_against_a_disk_that_was_detached() {
        let known = PeerGeneration {
            had: 4,
            lost_at: 9,
            ..PeerGeneration::default()
        };
        let exceeds = |generation, has_stayed_attached| {
            known.exceeds(Arrival {
                generation,
                has_stayed_attached,
                ..Arrival::default()
            })
        };
        assert!(exceeds(8, false) && exceeds(3, true));
        assert!(!exceeds(9, false) && !exceeds(4, true));
    }

    #[test]
    fn only_a_replica_beyond_the_superblock_in_flight_has_passed_a_node_that_started_alone() {
        let is_passed_by = |alone_since, generation| {
            let arrival = Arrival {
                generation,
                ..Arrival::default()
            };
            PeerGeneration {
                alone_since,
                ..PeerGeneration::default()
            }
            .is_passed_by(arrival)
        };
        assert!(is_passed_by(Some(7), 9));
        assert!(!is_passed_by(Some(7), 8));
        assert!(!is_passed_by(None, 99));
    }
}
