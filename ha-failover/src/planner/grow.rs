//! Plans the use of larger disks: partition, DRBD's device, file system.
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

/// The minimum new size of a Btrfs that the kernel accepts.
const MIN_BTRFS_RESIZE_BYTES: u64 = 256 << 20;

impl Planner<'_> {
    pub(super) fn plan_store_growth(&mut self, peer_offers: Option<u64>, wait_sync: bool) {
        let facts = self.facts;
        let name = self.resource_name();
        let peer = self.peer_names_text();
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
            let mut grows = false;
            if let Some(whole) = facts.whole_disks.get(&number) {
                match (whole.room, &whole.no_room) {
                    (Some((now, possible)), _) if possible > now => {
                        grows = true;
                        self.add_step(
                            Action::GrowPartition {
                                volume: number,
                                disk: whole.disk.clone(),
                                number: whole.number,
                                to: possible,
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
            let backing = facts.backing.get(&number);
            let offers = backing.and_then(|b| b.offers);
            let size = volume.size.unwrap_or(0);
            // A volume can grow if its disk offers more space than the volume uses. If the usable
            // space is unknown, the disk's raw size is compared instead, but only if the ledger
            // records no earlier size of the disk.
            grows |= match (offers, backing) {
                (Some(offers), _) => offers > size,
                (None, Some(backing)) => backing.noted.is_none() && backing.size > size,
                _ => false,
            };
            usage_texts.push(format!(
                "{disk} of volume {number} has {} in use",
                human::bytes(size)
            ));
            any_volume_grows |= grows;
            if !grows || !is_primary {
                continue;
            }
            if number == self.resource.volume
                && let Some(theirs) = peer_offers.filter(|theirs| *theirs <= size)
            {
                self.add_error(
                    Code::PeerDiskSmaller,
                    &name,
                    format!(
                        "the disk of {peer} offers {}, and {} are in use: DRBD uses the \
                         smaller disk's size",
                        human::bytes(theirs),
                        human::bytes(size)
                    ),
                    format!(
                        "enlarge that disk, run `failover grow {name}` on {peer}, then \
                     here again"
                    ),
                );
            }
            self.add_step(
                Action::GrowDevice {
                    volume: number,
                    device: conf.device.clone(),
                },
                self.resource.deadlines.drbd,
            );
        }
        let grows_device =
            |s: &crate::model::plan::Step| matches!(s.action, Action::GrowDevice { .. });
        let any_device_grows = self.steps.iter().any(grows_device);
        if any_device_grows || !is_primary {
            self.check_all_in_sync(drbd);
        }
        if any_device_grows {
            self.add_warning(
                Code::PeerDiskNotUpToDate,
                &name,
                format!(
                    "the added space is synced to {peer} afterwards; until then its disk \
                 is not UpToDate, and it cannot take over"
                ),
                format!("choose a suitable time; `failover wait-sync {name}` waits for the resync"),
            );
        }
        let size = drbd.volumes.get(&self.resource.volume).and_then(|v| v.size);
        let store_is_smaller = match (store.and_then(|s| s.size), size) {
            (Some(store), Some(size)) => size >= store.saturating_add(MAX_BTRFS_SECTOR_BYTES),
            _ => false,
        };
        if is_primary && (any_device_grows || store_is_smaller) {
            let store_volume = self.resource.volume;
            let partition = self.steps.iter().find_map(|s| match s.action {
                Action::GrowPartition { volume, to, .. } if volume == store_volume => Some(to),
                _ => None,
            });
            let backing = facts
                .backing
                .get(&store_volume)
                .filter(|_| any_device_grows);
            let new_size = partition.or(backing.and_then(|b| b.offers)).or(size);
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
            let target = self.resource.mount.clone();
            self.add_step(Action::GrowStore { target }, Duration::from_secs(120));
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
                format!("run `failover grow {name}` on {peer}, the active node"),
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
