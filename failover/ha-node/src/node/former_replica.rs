//! What a node knows about a replica that was given up, so that its disk or an identical one can take a new replica.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hasher};
use std::io::Read;
use std::path::{Path, PathBuf};

use drbd_md::{Placement, Superblock, Target, Uuid};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde::{Deserialize, Serialize};

use super::step::{Performed, error};
use crate::node::Operation;
use crate::node::Records;
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::exec::world::World;
use ha_core::files::{read_json, write_json};
use ha_core::model::records::guards::GuardEvent;
use ha_core::model::records::ledger::Backing;
use ha_core::stored;

const FILE: &str = stored::WIPED.name;
/// The start of a device, up to the end of the first Btrfs superblock.
const HEAD: usize = 68 << 10;
/// `wipefs` clears only this.
const BTRFS_MAGIC: std::ops::Range<usize> = 0x1_0040..0x1_0048;

/// A disk whose internal metadata was wiped with consent.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Wiped {
    backing: Backing,
    /// It changes when the file system is mounted, as for a rescue.
    head: u64,
}

fn fingerprint(disk: &Path) -> Option<u64> {
    let (mut file, mut head) = (File::open(disk).ok()?, vec![0; HEAD]);
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).ok()?;
    file.read_exact(&mut head).ok()?;
    head[BTRFS_MAGIC].fill(0);
    let mut hasher = DefaultHasher::new();
    hasher.write(&head);
    Some(hasher.finish())
}

impl Records {
    fn wiped_file(&self) -> PathBuf {
        self.state.path().join(FILE)
    }

    fn wiped(&self) -> BTreeMap<u16, Wiped> {
        read_json(&self.wiped_file())
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    fn write_wiped(&self, volume: u16, wiped: Option<Wiped>) -> Performed<()> {
        let mut all = self.wiped();
        if all.remove(&volume).is_none() && wiped.is_none() {
            return Ok(());
        }
        all.extend(wiped.map(|wiped| (volume, wiped)));
        self.tidy(|| write_json(&self.wiped_file(), &all))?
            .map_err(|e| error(&e))
    }

    /// Unused metadata proves nothing about the data in front of it.
    pub(super) fn note_wiped(
        &self,
        volume: u16,
        disk: &Path,
        target: &Target,
        was: &Superblock,
    ) -> Performed<()> {
        let is_used = was
            .current_uuid
            .is_some_and(|uuid| !uuid.same_generation(Uuid::JUST_CREATED));
        let log = u64::from(was.al_stripes) * u64::from(was.al_stripe_size_4k) * 4096;
        let known = node_ops::partitions::size(disk).ok().zip(fingerprint(disk));
        let known = known.filter(|_| is_used && target.placement() == Placement::Internal);
        self.write_wiped(
            volume,
            known.map(|(size, head)| Wiped {
                backing: Backing::new(size, was.max_peers, log),
                head,
            }),
        )
    }

    /// Whether a disk holds just what was left when its metadata was wiped.
    pub(super) fn holds_wiped_replica(&self, volume: u16, disk: &Path) -> bool {
        self.wiped()
            .get(&volume)
            .is_some_and(|wiped| fingerprint(disk) == Some(wiped.head))
    }

    /// The disk of the last replica, if it had internal metadata.
    pub(super) fn former_backing(&self, volume: u16) -> Option<Backing> {
        let noted = self
            .state
            .ledger()
            .ok()
            .and_then(|mut ledger| ledger.backing.remove(&volume));
        noted.or_else(|| self.wiped().get(&volume).map(|wiped| wiped.backing))
    }
}

impl Operation<'_> {
    /// Records that this standby's replica is about to be detached for good. Requires the lock.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`], or those of [`Node::facts`](super::Node::facts).
    pub fn give_up_replica(&mut self, volume: u16) -> Result<()> {
        let facts = World::facts(self)?;
        self.node.note(&facts)?;
        self.node.note_outdated(Some(
            "this node's ledger, since `failover replace-disk` gave its disk up",
        ))?;
        self.node
            .update_guards(GuardEvent::Replaced)
            .and_then(|()| self.record(|ledger| _ = ledger.backing.remove(&volume)))
            .map(drop)
            .map_err(|failure| Error::new(ErrorKind::State, failure.message))
    }
}
