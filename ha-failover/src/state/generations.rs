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

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use node_ops::files;
use serde::{Deserialize, Serialize};

use crate::base::error::{Error, ErrorKind, Result};
use crate::base::files::{make_dirs, read_json, write_json};
use crate::base::runtime;

const LOCATIONS_DIR: &str = runtime_path!("generations");
const ARRIVAL_FILE: &str = "arrival.json";
const PEERS_FILE: &str = "peer-generations.json";

/// What a replica held when it was attached or began a resync. The record lasts until a peer has
/// compared it, the replica is invalidated, or this node serves it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Arrival {
    pub(crate) generation: u64,
    /// DRBD has written to the replica since, so that it now looks current in any case.
    pub(crate) has_followed_peer: bool,
    /// A peer knows that this node once had a later generation.
    pub(crate) is_older: bool,
    /// The replica is the victim of a split brain, so the survivor's generation may be lower.
    pub(crate) is_discarded: bool,
}

/// Reads the generation from below DRBD. Returns `None` if `disk` has no Btrfs or cannot be read.
pub(crate) fn generation_on(disk: &Path) -> Option<u64> {
    let file = fs::File::open(disk).ok()?;
    // DRBD writes past the page cache of the backing device.
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).ok()?;
    Some(node_ops::mounts::find_btrfs(disk).ok()??.generation)
}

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
        read_json(&self.state_dir.join(ARRIVAL_FILE)).ok()?
    }

    /// Records an arrival with `generation`, unless an earlier one has not been compared yet.
    pub(crate) fn record_arrival(&self, generation: u64) -> Result<()> {
        let arrival = Arrival {
            generation,
            ..Arrival::default()
        };
        match self.arrival() {
            Some(earlier) if earlier.generation <= generation => Ok(()),
            _ => write_json(&self.state_dir.join(ARRIVAL_FILE), &arrival),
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
        write_json(&self.state_dir.join(ARRIVAL_FILE), &arrival)
    }

    pub(crate) fn forget_arrival(&self) {
        self.remove(ARRIVAL_FILE);
    }

    /// The generation that the peer with this node ID is known to have had. DRBD 8.4 has no node
    /// IDs, and its peer counts as 0.
    pub(crate) fn of_peer(&self, node_id: u32) -> Option<u64> {
        self.peers().get(&node_id).copied()
    }

    /// Records that these peers have had at least these generations.
    pub(crate) fn record_peers(&self, known: impl IntoIterator<Item = (u32, u64)>) -> Result<()> {
        let before = self.peers();
        let mut peers = before.clone();
        for (node_id, generation) in known {
            let recorded = peers.entry(node_id).or_default();
            *recorded = generation.max(*recorded);
        }
        if peers == before {
            return Ok(());
        }
        write_json(&self.state_dir.join(PEERS_FILE), &peers)
    }

    /// Forgets the peers' generations, because this replica is overwritten, and the data that they
    /// describe may have been given up.
    pub(crate) fn forget_peers(&self) {
        self.remove(PEERS_FILE);
    }

    fn peers(&self) -> BTreeMap<u32, u64> {
        let peers = read_json(&self.state_dir.join(PEERS_FILE));
        peers.ok().flatten().unwrap_or_default()
    }

    /// An error is ignored, because a record that stays costs at most a full resync.
    fn remove(&self, file: &str) {
        if fs::remove_file(self.state_dir.join(file)).is_ok() {
            let _ = fs::File::open(&self.state_dir).and_then(|dir| dir.sync_all());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn uncompared_arrival_outlasts_later_generations_and_peers_never_go_back() {
        let dir = tempfile::tempdir().unwrap();
        let records = Generations {
            state_dir: dir.path().into(),
            volume: 0,
        };
        for (found, recorded) in [(9, 9), (12, 9), (7, 7)] {
            records.record_arrival(found).unwrap();
            assert_eq!(records.arrival().unwrap().generation, recorded);
        }
        records.record_peers([(0, 9), (1, 4)]).unwrap();
        records.record_peers([(0, 8), (1, 5)]).unwrap();
        assert_eq!(
            [0, 1, 2].map(|id| records.of_peer(id)),
            [Some(9), Some(5), None]
        );
    }
}
