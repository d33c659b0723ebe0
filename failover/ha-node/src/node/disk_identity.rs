//! Checks that a backing device holds the data that its DRBD metadata describes.
//!
//! DRBD trusts its metadata. A replaced disk under old external metadata attaches as UpToDate, and
//! can then overwrite the good replica. So each node records what it saw on its disks while they
//! were UpToDate, and compares before it attaches them. A standby cannot mount the store, so the
//! Btrfs superblock is read from below DRBD.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde::{Deserialize, Serialize};

use super::Node;
use super::step::{Performed, error, failed};
use crate::state::ledger::StateDir;
use ha_core::error::chain;
use ha_core::files::{read_mirrored, write_mirrored};
use ha_core::model::facts::{BackingDisk, Disk, DiskMismatch, Drbd};
use ha_core::model::records::ledger::Ledger;
use ha_core::stored;

const FILE: &str = stored::DISKS.name;

/// The start of a device, up to the end of the first Btrfs superblock.
const HEAD: usize = 68 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Content {
    Blank,
    Btrfs {
        fsid: String,
        generation: u64,
        label: String,
    },
    Other,
}

impl Content {
    fn read(disk: &Path) -> Result<Self, String> {
        let mut file = File::open(disk).map_err(|e| e.to_string())?;
        // DRBD writes past the page cache of the backing device.
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)
            .map_err(|e| e.to_string())?;
        if let Some(btrfs) = node_ops::mounts::find_btrfs(disk).map_err(|e| chain(&e))? {
            return Ok(Content::Btrfs {
                fsid: btrfs.fsid.to_string(),
                generation: btrfs.generation,
                label: btrfs.label.to_string_lossy().into_owned(),
            });
        }
        let mut head = vec![0; HEAD];
        file.read_exact(&mut head).map_err(|e| e.to_string())?;
        let blank = head.iter().all(|byte| *byte == 0);
        Ok(if blank {
            Content::Blank
        } else {
            Content::Other
        })
    }

    fn fsid(&self) -> Option<&str> {
        match self {
            Content::Btrfs { fsid, .. } => Some(fsid),
            _ => None,
        }
    }
}

/// What a disk held while it was UpToDate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    content: Content,
    /// DRBD's current UUID at that time.
    uuid: Option<u64>,
}

type Records = BTreeMap<u16, Record>;

/// What DRBD's metadata says about the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    /// Nothing: all of it will be resynced.
    None,
    /// Part of it, or all of it in an unknown generation, is valid.
    Data,
    /// It is a complete state with this current UUID.
    Generation(u64),
}

impl Claim {
    fn of(metadata: &BackingDisk) -> Option<Self> {
        Some(match *metadata {
            BackingDisk::Blank
            | BackingDisk::Metadata {
                just_created: true, ..
            } => Claim::None,
            BackingDisk::Metadata {
                consistent: true,
                current_uuid,
                ..
            } => Claim::Generation(current_uuid),
            BackingDisk::Metadata { .. } | BackingDisk::Grown { .. } => Claim::Data,
            // Refused in any case.
            BackingDisk::Other { .. } | BackingDisk::Unusable { .. } => return None,
        })
    }
}

/// Compares the store's disk with its metadata, the store's id and the last record.
fn compare(
    found: Content,
    claim: Claim,
    store: Option<&str>,
    last: Option<&Record>,
) -> Option<DiskMismatch> {
    match (found, claim) {
        (Content::Btrfs { fsid, .. }, _) if store.is_some_and(|store| store != fsid) => {
            Some(DiskMismatch::OtherFilesystem { fsid })
        }
        (_, Claim::None) | (Content::Btrfs { .. }, Claim::Data) => None,
        (Content::Blank, _) => Some(DiskMismatch::Blank),
        (Content::Other, _) => Some(DiskMismatch::NotBtrfs),
        (Content::Btrfs { generation, .. }, Claim::Generation(uuid)) => {
            // A resync may take Btrfs back, and changes the UUID. Its lowest bit is the role.
            let last = last.filter(|last| last.uuid.is_some_and(|then| then | 1 == uuid | 1))?;
            match last.content {
                Content::Btrfs {
                    generation: seen, ..
                } if seen > generation => Some(DiskMismatch::OlderCopy { generation, seen }),
                _ => None,
            }
        }
    }
}

fn records(state: &StateDir) -> ha_core::error::Result<Records> {
    Ok(read_mirrored(&file(state))?.unwrap_or_default())
}

fn file(state: &StateDir) -> PathBuf {
    state.path().join(FILE)
}

impl Node {
    /// The UUID of the store's file system, if this node has ever had an UpToDate replica of it.
    #[must_use]
    pub fn store_id(&self) -> Option<String> {
        let on_disk = || {
            let record = records(&self.records.state)
                .ok()?
                .remove(&self.resource.volume)?;
            record.content.fsid().map(str::to_owned)
        };
        self.records.state.ledger().ok()?.fsid.or_else(on_disk)
    }

    /// The detached disks that must not be attached with the metadata that they have.
    pub(super) fn disk_mismatches(
        &self,
        detached: &BTreeMap<u16, BackingDisk>,
        ledger: &Ledger,
    ) -> BTreeMap<u16, DiskMismatch> {
        let check = |(&volume, metadata)| {
            let claim = Claim::of(metadata)?;
            Some((volume, self.checked_content(volume, claim, ledger).err()?))
        };
        detached.iter().filter_map(check).collect()
    }

    /// Refuses a wrong disk that another tool has attached as UpToDate.
    pub(super) fn verify_attached_disk(&self, drbd: &Drbd) -> Performed<()> {
        let (name, volume) = (&self.resource.name, self.resource.volume);
        if drbd
            .volumes
            .get(&volume)
            .is_none_or(|v| v.disk < Disk::Outdated)
        {
            return Ok(());
        }
        let ledger = self.records.state.ledger().unwrap_or_default();
        match self.checked_content(volume, Claim::Data, &ledger) {
            // The device may have another name since DRBD opened it.
            Ok(_) | Err(DiskMismatch::Unreadable { .. }) => Ok(()),
            Err(mismatch) => Err(failed(format!("{name}: {mismatch}")).remedy(format!(
                "run `failover down {name}`; {}",
                mismatch.remedy(name, &self.name).text
            ))),
        }
    }

    /// Records what the UpToDate disks hold. Best effort: without it, the previous record still
    /// applies.
    pub(super) fn record_disks(&self, drbd: &Drbd) {
        let Some(ledger) = self.records.state.ledger().ok().filter(|l| !l.handed_back) else {
            return;
        };
        let before = records(&self.records.state).unwrap_or_default();
        let mut now = before.clone();
        for (&number, volume) in &drbd.volumes {
            if volume.disk == Disk::UpToDate
                && let Ok(content) = self.checked_content(number, Claim::None, &ledger)
                && (number != self.resource.volume || content.fsid().is_some())
            {
                now.insert(
                    number,
                    Record {
                        content,
                        uuid: volume.current_uuid,
                    },
                );
            }
        }
        if now != before {
            let _ = self
                .records
                .tidy(|| write_mirrored(&file(&self.records.state), &now));
        }
    }

    /// Replaces an unreadable record while DRBD still vouches for the disks. Later it would prevent their attach.
    pub(super) fn repair_record_of_disks(&self, drbd: &Drbd) {
        if records(&self.records.state).is_err() {
            self.record_disks(drbd);
        }
    }

    /// Forgets the disks, when this node's replica is given up or left to other tools.
    pub(super) fn forget_disks(&self) -> Performed<()> {
        self.records.tidy(|| {
            self.generations().forget_arrival();
            self.generations().forget_peers();
        })?;
        if records(&self.records.state).is_ok_and(|it| it.is_empty()) {
            return Ok(());
        }
        self.records
            .tidy(|| write_mirrored(&file(&self.records.state), &Records::new()))?
            .map_err(|e| error(&e))
    }

    fn checked_content(
        &self,
        volume: u16,
        claim: Claim,
        ledger: &Ledger,
    ) -> Result<Content, DiskMismatch> {
        let disk = self.conf.facts.volumes.get(&volume);
        let found = disk
            .ok_or_else(|| format!("drbd.conf has no volume {volume}"))
            .and_then(|v| Content::read(&v.disk))
            .map_err(|why| DiskMismatch::Unreadable { why })?;
        let last = match records(&self.records.state) {
            Ok(mut records) => records.remove(&volume),
            // Only the record can contradict metadata that claims a complete state.
            Err(e) if matches!(claim, Claim::Generation(_)) => {
                return Err(DiskMismatch::Unverified { why: e.chain() });
            }
            Err(_) => None,
        };
        let target = self.conf.targets.get(&volume);
        let internal = target.is_some_and(|t| t.placement() == drbd_md::Placement::Internal);
        if volume != self.resource.volume {
            // Other volumes may hold anything, and be formatted anew at any time.
            let had_data = last.is_some_and(|last| last.content != Content::Blank);
            let emptied = had_data && found == Content::Blank && claim != Claim::None;
            return if emptied {
                Err(DiskMismatch::Blank)
            } else {
                Ok(found)
            };
        }
        let recorded = last.as_ref().and_then(|last| last.content.fsid());
        let store = ledger.fsid.as_deref().or(recorded);
        match (&found, store) {
            (Content::Btrfs { fsid, label, .. }, None) if self.is_another_store(fsid, label) => {
                Err(DiskMismatch::OtherFilesystem { fsid: fsid.clone() })
            }
            // The first sync starts before the file system is made.
            (_, None) if ledger.initializing || (internal && ledger.epoch == 0) => Ok(found),
            _ => compare(found.clone(), claim, store, last.as_ref()).map_or(Ok(found), Err),
        }
    }

    /// Whether a file system belongs to another resource of the placement. `initialize` labels each
    /// with its name.
    fn is_another_store(&self, fsid: &str, label: &str) -> bool {
        let mut others = self
            .names
            .iter()
            .filter(|name| **name != self.resource.name);
        label != self.resource.name
            && others.any(|name| {
                let state = StateDir::at(&self.local.state_dir, name);
                name == label
                    || state
                        .ledger()
                        .is_ok_and(|l| l.fsid.as_deref() == Some(fsid))
                    || records(&state)
                        .unwrap_or_default()
                        .values()
                        .any(|r| r.content.fsid() == Some(fsid))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn btrfs(fsid: &str, generation: u64) -> Content {
        Content::Btrfs {
            fsid: fsid.into(),
            generation,
            label: String::new(),
        }
    }

    #[test]
    fn foreign_older_or_blank_disk_is_a_mismatch_with_its_metadata() {
        let last = Record {
            content: btrfs("ours", 9),
            uuid: Some(0x11),
        };
        let other = Some(DiskMismatch::OtherFilesystem {
            fsid: "other".into(),
        });
        let older = Some(DiskMismatch::OlderCopy {
            generation: 8,
            seen: 9,
        });
        for (found, claim, expected) in [
            (btrfs("ours", 9), Claim::Generation(0x10), None),
            (btrfs("ours", 8), Claim::Generation(0x10), older),
            // The victim of a split brain, after and during its resync.
            (btrfs("ours", 8), Claim::Generation(0x20), None),
            (btrfs("ours", 8), Claim::Data, None),
            (btrfs("other", 9), Claim::Generation(0x10), other.clone()),
            (btrfs("other", 9), Claim::None, other),
            (Content::Blank, Claim::None, None),
            // A partial resync would leave the rest blank.
            (Content::Blank, Claim::Data, Some(DiskMismatch::Blank)),
            (
                Content::Other,
                Claim::Generation(0x10),
                Some(DiskMismatch::NotBtrfs),
            ),
        ] {
            let case = format!("{found:?}, {claim:?}");
            assert_eq!(
                compare(found, claim, Some("ours"), Some(&last)),
                expected,
                "{case}"
            );
        }
    }
}
