//! Plans `grow`, which makes use of enlarged disks: it grows the partition, then the DRBD device,
//! then the file system.
//!
//! DRBD enlarges a device to what both disks offer, and only while one node is Primary. So the
//! standby only prepares its disk, and the active node does the rest.

use std::time::Duration;

use super::{Planner, QUICK_STEP_DEADLINE};
use crate::base::finding::Code;
use crate::base::human;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::action::Action;
use crate::model::facts::{Disk, Role};

/// The size of a Btrfs is a multiple of its sector size, which is at most this many bytes. Less
/// unused space than that is no reason to grow the store.
const MAX_BTRFS_SECTOR_BYTES: u64 = 64 << 10;

/// The smallest size to which the kernel resizes a Btrfs file system.
const MIN_BTRFS_RESIZE_BYTES: u64 = 256 << 20;

impl Planner<'_> {
    pub(super) fn plan_store_growth(&mut self, peer_usable_bytes: Option<u64>, wait_sync: bool) {
        let facts = self.facts;
        let name = self.resource_name();
        let peer_names = self.peer_names_text();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        self.check_all_connected(drbd);
        if drbd.role != Role::Primary && drbd.primary_peer().is_none() {
            self.add_error(
                Code::NotPrimary,
                &name,
                "no node is Primary, and DRBD grows a device only while one is",
                format!("`failover start {name}` on its owner first"),
            );
        }
        let is_primary = drbd.role == Role::Primary;
        let store = facts.mount.store.clone();
        if is_primary {
            match &store {
                None => self.add_error(
                    Code::StoreNotMounted,
                    self.resource.mount.display().to_string(),
                    "a file system can grow only while it is mounted",
                    advice!("{} first", self.remedy_on_this_node(Run::Start)),
                ),
                Some(store) => self.check_mounted_store(store),
            }
        }
        let (mut any_volume_grows, mut usage_texts) = (false, Vec::new());
        for (&number, conf) in &facts.conf.volumes {
            let Some(volume) = drbd.volumes.get(&number) else {
                continue;
            };
            let disk = conf.disk.display().to_string();
            let mut volume_can_grow = false;
            if let Some(whole_disk) = facts.whole_disks.get(&number) {
                match (whole_disk.room, &whole_disk.no_room) {
                    (Some((current_size, possible_size)), _) if possible_size > current_size => {
                        volume_can_grow = true;
                        self.add_step(
                            Action::GrowPartition {
                                volume: number,
                                disk: whole_disk.disk.clone(),
                                number: whole_disk.number,
                                to: possible_size,
                            },
                            QUICK_STEP_DEADLINE,
                        );
                    }
                    (None, Some(why)) => self.add_warning(
                        Code::PartitionNotGrowable,
                        &disk,
                        why,
                        "if its disk has room, grow the partition by other means, then run this again",
                    ),
                    _ => {}
                }
            }
            let backing_disk = facts.backing.get(&number);
            let usable_bytes = backing_disk.and_then(|b| b.offers);
            let device_size = volume.size.unwrap_or(0);
            // A volume can grow if its disk offers more space than the volume uses. If the usable
            // space is unknown, the disk's raw size is compared instead, but only if the ledger
            // records no earlier size of the disk.
            volume_can_grow |= match (usable_bytes, backing_disk) {
                (Some(usable_bytes), _) => usable_bytes > device_size,
                (None, Some(backing_disk)) => {
                    backing_disk.noted.is_none() && backing_disk.size > device_size
                }
                _ => false,
            };
            usage_texts.push(format!(
                "{disk} of volume {number} has {} in use",
                human::bytes(device_size)
            ));
            any_volume_grows |= volume_can_grow;
            if !volume_can_grow || !is_primary {
                continue;
            }
            if number == self.resource.volume
                && let Some(peer_usable_bytes) =
                    peer_usable_bytes.filter(|bytes| *bytes <= device_size)
            {
                self.add_error(
                    Code::PeerDiskSmaller,
                    &name,
                    format!(
                        "the disk of {peer_names} offers {}, and {} are in use: DRBD uses the \
                         smaller disk's size",
                        human::bytes(peer_usable_bytes),
                        human::bytes(device_size)
                    ),
                    format!(
                        "enlarge that disk, run `failover grow {name}` on {peer_names}, then \
                     here again"
                    ),
                );
            }
            self.add_step(
                Action::GrowDevice {
                    volume: number,
                    device: conf.device.clone(),
                },
                // The request also waits for the peer's answer.
                self.resource.deadlines.drbd + self.resource.deadlines.connect,
            );
        }
        let is_grow_device_step =
            |s: &crate::model::plan::Step| matches!(s.action, Action::GrowDevice { .. });
        let any_device_grows = self.steps.iter().any(is_grow_device_step);
        if any_device_grows || !is_primary {
            self.check_all_in_sync(drbd);
        }
        if any_device_grows {
            self.add_warning(
                Code::PeerDiskNotUpToDate,
                &name,
                format!(
                    "the added space is synced to {peer_names} afterwards; until then its disk \
                 is not UpToDate, and it cannot take over"
                ),
                format!("choose a suitable time; `failover wait-sync {name}` waits for the resync"),
            );
        }
        let device_size = drbd.volumes.get(&self.resource.volume).and_then(|v| v.size);
        let store_is_smaller = match (store.and_then(|s| s.size), device_size) {
            (Some(store), Some(device_size)) => {
                device_size >= store.saturating_add(MAX_BTRFS_SECTOR_BYTES)
            }
            _ => false,
        };
        if is_primary && (any_device_grows || store_is_smaller) {
            let store_volume = self.resource.volume;
            let grown_partition_size = self.steps.iter().find_map(|s| match s.action {
                Action::GrowPartition { volume, to, .. } if volume == store_volume => Some(to),
                _ => None,
            });
            let backing_disk = facts
                .backing
                .get(&store_volume)
                .filter(|_| any_device_grows);
            let new_size = grown_partition_size
                .or(backing_disk.and_then(|b| b.offers))
                .or(device_size);
            if let Some(new_size) = new_size.filter(|s| *s < MIN_BTRFS_RESIZE_BYTES) {
                self.add_error(
                    Code::StoreTooSmall,
                    self.resource.mount.display().to_string(),
                    format!(
                        "the new size would be {}, and Btrfs cannot be resized to less than \
                         256 MiB",
                        human::bytes(new_size)
                    ),
                    "make the disks larger than that",
                );
            }
            let mount_point = self.resource.mount.clone();
            self.add_step(
                Action::GrowStore {
                    target: mount_point,
                },
                Duration::from_secs(120),
            );
        }
        let sizes_are_recorded = facts.backing.iter().all(|(number, b)| {
            let volume = drbd.volumes.get(number);
            b.noted == Some(b.size) || volume.is_none_or(|v| v.disk == Disk::Diskless)
        });
        if !self.steps.is_empty() || (is_primary && !sizes_are_recorded) {
            if wait_sync && is_primary {
                self.add_step(Action::AwaitSync, self.resource.deadlines.sync);
            }
            self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
        } else if wait_sync
            && is_primary
            && drbd.connected()
            && (!drbd.in_sync() || drbd.awaits_end_of_resync())
        {
            // An interrupted run has enlarged the device, and only the wait for the resync remains.
            self.add_step(Action::AwaitSync, self.resource.deadlines.sync);
            self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
        } else if any_volume_grows {
            self.add_warning(
                Code::NothingToDo,
                &name,
                "this node's disk has already been enlarged",
                format!("run `failover grow {name}` on {peer_names}, the active node"),
            );
        } else {
            self.add_error(
                Code::NothingToGrow,
                &name,
                format!("the disk has no unused space: {}", usage_texts.join(", ")),
                "make the disk larger first, on both nodes",
            );
        }
    }
}
