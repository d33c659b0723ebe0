//! Probes backing devices and their partitions.

use std::collections::BTreeMap;
use std::path::PathBuf;

use drbd_md::Target;

use crate::node::Node;
use crate::node::host_snapshot::HostSnapshot;
use crate::node::probe::{self, StoreFault};
use ha_core::human;
use ha_core::model::facts::{BackingDisk, Disk, Drbd, Facts, UUID_JUST_CREATED, WholeDisk};
use ha_core::model::records::ledger::Ledger;

impl Node {
    pub(super) fn disks(
        &self,
        drbd: Option<&Drbd>,
        ledger: &Ledger,
        hung: Option<&StoreFault>,
    ) -> BTreeMap<u16, BackingDisk> {
        self.conf
            .targets
            .iter()
            .filter(|(number, _)| {
                drbd.and_then(|d| d.volumes.get(number))
                    .is_none_or(|v| v.disk == Disk::Diskless)
            })
            .map(|(number, target)| {
                if let Some(why) = hung.map(ToString::to_string) {
                    return (*number, BackingDisk::Unusable { why });
                }
                let noted = ledger.backing.get(number).map(|b| b.size);
                let volume = self.conf.facts.volumes.get(number);
                let is_given_up =
                    || volume.is_some_and(|v| self.records.holds_wiped_replica(*number, &v.disk));
                match backing_disk(target, noted, volume.map(|v| v.minor)) {
                    BackingDisk::Other { .. } if is_given_up() => (*number, BackingDisk::Blank),
                    found => (*number, found),
                }
            })
            .collect()
    }

    pub(super) fn unconverted(
        &self,
        detached: &BTreeMap<u16, BackingDisk>,
        look: &HostSnapshot,
    ) -> Vec<u16> {
        let by_version = || {
            look.version
                .as_ref()
                .is_some_and(|version| version.starts_with("9."))
        };
        let drbd9 = look
            .family
            .as_ref()
            .map_or_else(by_version, |f| f.dialect == drbd_nl::Dialect::V9);
        let is_old = |target: &Target| {
            drbd_md::read(target).is_ok_and(|sb| sb.format == drbd_md::Format::V08)
        };
        let used = detached
            .iter()
            .filter(|(_, disk)| drbd9 && matches!(disk, BackingDisk::Metadata { .. }));
        used.map(|(number, _)| *number)
            .filter(|number| self.conf.targets.get(number).is_some_and(is_old))
            .collect()
    }

    /// A detached disk that does not respond, and must not be read.
    pub(super) fn hung_disk(&self, drbd: &Drbd) -> Option<StoreFault> {
        let lost = drbd.volumes.iter().filter(|(_, v)| v.disk.is_lost());
        let mut volumes = lost.filter_map(|(number, _)| self.conf.facts.volumes.get(number));
        let disk = volumes.find(|v| probe::hangs(&v.disk))?.disk.clone();
        Some(StoreFault::DiskHung { disk })
    }

    /// What prevents the kernel from claiming the disks that are not attached.
    pub(super) fn disk_holders(
        &self,
        facts: &Facts,
        look: &HostSnapshot,
    ) -> BTreeMap<u16, Vec<String>> {
        let volumes = facts.disks.keys().filter_map(|number| {
            let disk = &self.conf.facts.volumes.get(number)?.disk;
            let holders = look.holders(&self.snapshots, |all| all.of_disk(disk));
            let names: Vec<_> = holders
                .iter()
                .filter(|h| h.claims_device())
                .map(ToString::to_string)
                .collect();
            (!names.is_empty()).then_some((*number, names))
        });
        volumes.collect()
    }

    pub(super) fn whole_disks(&self) -> BTreeMap<u16, WholeDisk> {
        let volumes = self.conf.facts.volumes.iter();
        volumes
            .filter_map(|(number, volume)| {
                let (disk, part) = node_ops::partitions::locate(&volume.disk)?;
                Some((*number, whole_disk(disk, volume.disk.clone(), part)))
            })
            .collect()
    }
}

fn whole_disk(disk: PathBuf, partition: PathBuf, number: u32) -> WholeDisk {
    let mut facts = WholeDisk {
        exists: partition.exists(),
        number,
        ..WholeDisk::default()
    };
    match node_ops::partitions::disk(&disk) {
        Ok(seen) => {
            let there = seen.partitions.iter();
            facts.holds = there
                .map(|p| format!("partition {} of {}", p.number, human::bytes(p.size)))
                .collect();
            if seen.read_only {
                facts.problem = Some("the device is read-only".into());
            }
        }
        Err(e) => facts.problem = Some(ha_core::error::chain(&e)),
    }
    if facts.exists {
        match node_ops::partitions::room(&disk, number) {
            Ok(room) => facts.room = Some((room.partition.size, room.possible.max(room.in_table))),
            Err(e) => facts.no_room = Some(ha_core::error::chain(&e)),
        }
    }
    match drbd_md::probe(&Target::internal(&disk)) {
        Ok(found) => facts
            .holds
            .extend(found.signatures.iter().map(ToString::to_string)),
        Err(e) if facts.problem.is_none() => facts.problem = Some(ha_core::error::chain(&e)),
        Err(_) => {}
    }
    facts.disk = disk;
    facts.partition = partition;
    facts
}

fn backing_disk(target: &Target, noted: Option<u64>, minor: Option<u32>) -> BackingDisk {
    let found = match drbd_md::probe(target) {
        Ok(found) => found,
        Err(e) => {
            return BackingDisk::Unusable {
                why: ha_core::error::chain(&e),
            };
        }
    };
    if found.metadata.is_none() {
        if let Some(from) = crate::node::backing::size_before(target, noted, minor) {
            return BackingDisk::Grown { from };
        }
        if found.is_empty() {
            return BackingDisk::Blank;
        }
        let what: Vec<_> = found.signatures.iter().map(ToString::to_string).collect();
        return BackingDisk::Other {
            what: what.join(", "),
        };
    }
    match drbd_md::read(target) {
        Ok(superblock) => {
            let uuid = superblock.current_uuid.map_or(0, |u| u.0);
            BackingDisk::Metadata {
                just_created: uuid & !1 == UUID_JUST_CREATED,
                needs_activity_log: superblock.needs_activity_log_applied(),
                current_uuid: uuid,
                consistent: superblock.flags.contains(drbd_md::Flags::CONSISTENT),
            }
        }
        Err(e) => BackingDisk::Unusable {
            why: ha_core::error::chain(&e),
        },
    }
}
