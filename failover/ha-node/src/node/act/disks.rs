//! The disks below DRBD: partitions, DRBD's metadata, and using more space after a disk was
//! enlarged.

use std::fs;
use std::path::Path;
use std::time::Duration;

use btrfs_ops::Size;
use drbd_nl::Dialect;
use node_ops::partitions;

use crate::node::Node;
use crate::node::Operation;
use crate::node::drbd::outcome;
use crate::node::step::{Performed, error, failed, host};
use ha_core::done::Done;
use ha_core::error::chain;
use ha_core::human;
use ha_core::model::facts::Disk;
use ha_core::model::records::guards::GuardEvent;

/// The minimum number of peers that DRBD 9 metadata gets room for. With room for only one peer DRBD
/// writes no activity log while it is Secondary of a Primary, and when it becomes Primary itself it
/// treats the extents that are then in memory as logged. Its writes there are not marked if it is
/// lost, and the peer never receives them.
const PEERS: u32 = 2;

impl Node {
    /// How many peers new metadata has room for: every other node of the placement. A disk that would be too small
    /// with a spare slot gets none.
    fn peers(&self, volume: u16, disk: &Path) -> u32 {
        let others = self.resource.nodes.len().saturating_sub(1);
        let others = u32::try_from(others).unwrap_or(u32::MAX);
        let usable = |size, peers| drbd_md::internal_usable(size, peers, 32 << 10);
        let needed = self
            .records
            .former_backing(volume)
            .and_then(|b| drbd_md::internal_usable(b.size, b.max_peers, b.al_bytes));
        let is_tight = partitions::size(disk)
            .is_ok_and(|size| usable(size, PEERS) < needed && usable(size, 1) >= needed);
        if is_tight { others } else { others.max(PEERS) }
    }

    /// The most data that a disk of `size` bytes can hold beside new metadata. A `blank` one has yet to get that.
    pub fn new_capacity(&self, volume: u16, size: u64, blank: bool) -> Option<u64> {
        if self.conf.targets.get(&volume)?.placement() != drbd_md::Placement::Internal {
            return Some(size);
        }
        let drbd9 = node_ops::modules::version("drbd")
            .is_ok_and(|version| version.is_some_and(|v| v.starts_with("9.")));
        let disk = &self.conf.facts.volumes.get(&volume)?.disk;
        let peers = if blank && drbd9 {
            self.peers(volume, disk)
        } else {
            1
        };
        drbd_md::internal_usable(size, peers, 32 << 10).map(drbd_md::Sectors::bytes)
    }
}

impl Operation<'_> {
    pub(super) fn partition(&self, disk: &Path, deadline: Duration) -> Performed {
        self.change("partitioned", || partitions::create_single(disk, deadline))?
            .map(|made| {
                let size = human::bytes(made.size);
                Done::now().note(format!("{}, {size}", made.device.display()))
            })
            .map_err(|e| host(&e))
    }

    pub(super) fn grow_partition(&self, disk: &Path, number: u32) -> Performed {
        self.change("grown", || partitions::grow(disk, number))?
            .map(|room| Done::now().note(human::bytes(room.partition.size)))
            .map_err(|e| host(&e))
    }

    pub(super) fn create_metadata(&self, volume: u16, disk: &Path) -> Performed {
        // The version of a module that may have been loaded just now.
        let version = node_ops::modules::version("drbd").ok().flatten();
        if let Some(what) = version.and_then(|v| self.node.conf.not_of_release(&v).pop()) {
            return Err(failed(what).remedy("correct drbd.conf; nothing was written"));
        }
        let target = self.target(volume, disk)?;
        let mut options = match self.node.dialect()? {
            Dialect::V84 => drbd_md::CreateOptions::default(),
            Dialect::V9 => drbd_md::CreateOptions::v09(self.node.peers(volume, disk)),
        };
        // The data stays until a resync overwrites it: it may be the last copy.
        if self.records.holds_wiped_replica(volume, disk) {
            let found = drbd_md::probe(&target).map_err(|e| failed(chain(&e)))?;
            let names = found.signatures.into_iter().map(|signature| signature.name);
            options = options.overwrite(drbd_md::Overwrite::Named(names.collect()));
        }
        self.change("created", || drbd_md::create(&target, &options))?
            .map_err(|e| failed(chain(&e)))?;
        self.node.update_guards(GuardEvent::Replaced)?;
        Ok(Done::now())
    }

    pub(super) fn wipe_metadata(&self, volume: u16, disk: &Path) -> Performed {
        let target = self.target(volume, disk)?;
        self.node.forget_disks()?;
        if let Ok(was) = drbd_md::read(&target) {
            self.records.note_wiped(volume, disk, &target, &was)?;
        }
        match self.change("wiped", || drbd_md::wipe(&target))? {
            Ok(was) => Ok(Done::now().note(match was.current_uuid {
                Some(uuid) => format!("generation {:016X}", uuid.0),
                None => "no generation".to_owned(),
            })),
            Err(e) if e.kind() == drbd_md::ErrorKind::NoMetadata => Ok(Done::already()),
            Err(e) => Err(failed(chain(&e))),
        }
    }

    pub(super) fn apply_activity_log(&self, volume: u16, disk: &Path) -> Performed {
        let target = self.target(volume, disk)?;
        let applied = self
            .change("applied", || drbd_md::apply_activity_log(&target))?
            .map_err(|e| failed(chain(&e)))?;
        if !applied.changed() {
            return Ok(Done::already());
        }
        let marked = human::bytes(applied.marked.bytes());
        Ok(Done::now().note(if applied.everything {
            format!(
                "the node failed without an activity log (al-updates no): all {marked} \
             marked out of sync"
            )
        } else {
            format!(
                "{} extents, {marked} marked out of sync",
                applied.extents.len()
            )
        }))
    }

    /// Marks all blocks of each detached volume as out of sync, if its node has crashed and its metadata has room for
    /// one peer. The activity log may then lack extents that were written ([`PEERS`]), and a resync of the others would
    /// leave the replicas different without any sign.
    pub(super) fn distrust_one_slot_logs(&self) -> Performed<()> {
        if self.node.dialect()? == Dialect::V84 {
            return Ok(());
        }
        let seen = self.node.snapshot().map_err(|e| error(&e))?;
        for (number, target) in &self.node.conf.targets {
            let volume = seen.as_ref().and_then(|drbd| drbd.volumes.get(number));
            if volume.is_some_and(|volume| volume.disk != Disk::Diskless) {
                continue;
            }
            // DRBD does not attach metadata that cannot be read, and reports why.
            if drbd_md::read(target).is_ok_and(|it| it.may_lack_logged_writes()) {
                self.change("marked", || drbd_md::ensure_attachable(target))?
                    .map_err(|e| failed(chain(&e)))?;
            }
        }
        Ok(())
    }

    pub(super) fn target(&self, volume: u16, disk: &Path) -> Performed<drbd_md::Target> {
        self.node.conf.targets.get(&volume).cloned().ok_or_else(|| {
            failed(format!(
                "{}: volume {volume} is not in drbd.conf",
                disk.display()
            ))
        })
    }

    pub(super) fn move_metadata(&self, volume: u16, disk: &Path, from: u64) -> Performed {
        let target = self.target(volume, disk)?;
        let moved = self
            .change("moved", || drbd_md::move_after_grow(&target, from))?
            .map_err(|e| failed(chain(&e)))?;
        Ok(match moved.from {
            Some(_) => Done::now().note(format!("{} for data", human::bytes(moved.usable.bytes()))),
            None => Done::already(),
        })
    }

    pub(super) fn grow_device(&self, volume: u16, deadline: Duration) -> Performed {
        let used = || -> Performed<u64> {
            let seen = self.node.observed()?;
            let volume = seen.volumes.get(&volume);
            volume.and_then(|v| v.size).ok_or_else(|| {
                failed(format!(
                    "{}: DRBD reports no device size",
                    self.resource.name
                ))
            })
        };
        let before = used()?;
        let ledger = self.records.state.ledger().map_err(|e| failed(e.chain()))?;
        let size = |disk: &Path, _| node_ops::partitions::size(disk).ok();
        let backing = self
            .node
            .backing(&ledger, self.node.family().ok().as_ref(), size)
            .remove(&volume);
        let offers = backing.and_then(|b| b.offers);
        if offers == Some(before) {
            return Ok(Done::already());
        }
        let operation = self
            .node
            .conf
            .resize(&self.node.family()?, volume)
            .map_err(failed)?;
        outcome(
            self.run("resized", &operation, deadline)?,
            &operation.to_string(),
        )?;
        let now = used()?;
        if now > before {
            return Ok(Done::now().note(format!(
                "{} -> {}",
                human::bytes(before),
                human::bytes(now)
            )));
        }
        let (name, peer) = (&self.resource.name, self.node.peer());
        Err(failed(format!(
            "{name}: the size remains {}: the disk of {peer} has no additional space",
            human::bytes(before)
        ))
        .remedy(format!(
            "enlarge the disk of {peer}, run `failover grow {name}` there, then here again"
        )))
    }

    pub(super) fn grow_store(&self, target: &Path) -> Performed {
        let store =
            fs::File::open(target).map_err(|e| failed(format!("{}: {e}", target.display())))?;
        let devices = btrfs_ops::devices(&store).map_err(|e| failed(chain(&e)))?;
        let [device] = &devices[..] else {
            return Err(failed(format!(
                "{}: the file system spans {} devices; only one is supported",
                target.display(),
                devices.len()
            )));
        };
        let resized = self
            .change("resized", || {
                btrfs_ops::resize(&store, device.id, Size::Max)
            })?
            .map_err(|e| failed(chain(&e)))?;
        let (before, after) = (resized.before.0, resized.after.0);
        Ok(if before == after {
            Done::already()
        } else {
            Done::now().note(format!(
                "{} -> {}",
                human::bytes(before),
                human::bytes(after)
            ))
        })
    }
}
