//! Judges the segment of a verify that a power loss has interrupted, before DRBD attaches the disk.
//!
//! DRBD may have marked blocks as different that the verify has not recorded, so the whole segment
//! is scrubbed. That takes seconds. A verdict that waited for a scrub of the mounted store would
//! leave the cluster without a standby for hours, although the replica is almost always intact.

use std::io;
use std::path::Path;

use btrfs_ops::{BlockUse, Bytes, DeviceMap};
use node_ops::files;

use super::kernel_log::{BLOCK, difference_before_peer_loss};
use crate::node::Node;
use crate::node::step::{Performed, error};
use crate::state::guards::Segment;
use ha_core::model::records::checks::Affected;
use ha_core::model::records::damage::{Damage, DamageReason};
use ha_core::model::records::guards::GuardEvent;
use ha_core::runtime;
use ha_core::stored;

impl Node {
    /// Records a verdict of damage for an unjudged segment, and lifts it if the segment is intact on
    /// `disk`, the store's detached backing device.
    pub(in crate::node) fn judge_interrupted_verify(&self, disk: &Path) -> Performed<()> {
        // The verdict comes first, so that it stays, and the next attempt skips the scrub, if the disk hangs.
        let Some(segment) = self.suspect_unjudged_segment()? else {
            return Ok(());
        };
        let is_intact = if segment.volume == u32::from(self.resource.volume) {
            self.records.tidy(|| is_segment_intact(disk, &segment))?
        } else {
            // No other volume has checksums.
            segment.differences.filter(Vec::is_empty).map(|_| true)
        };
        match is_intact {
            Some(true) => self.update_guards(GuardEvent::DamageRefuted),
            Some(false) => {
                // The helper starts a scrub of the mounted store for this verdict, which lifts it or names the files.
                let blocks = Some(Affected::default());
                self.record_damage(&Damage::new(DamageReason::VerifyUnfinished, blocks))
                    .map_err(|e| error(&e))
            }
            None => Ok(()),
        }
    }

    /// Records a verdict on a standby that has lost the active node while a verify's differences were unresolved.
    ///
    /// When a crashed Primary returns, DRBD 9 resyncs it from the surviving standby, although that
    /// has never mounted the store and so has not read the verify's record. DRBD calls no handler
    /// for an aborted verify, so only the kernel log tells of it. Does not call into DRBD.
    pub fn suspect_standby_as_source(&self) -> io::Result<()> {
        let (name, owner) = (
            &self.resource.name,
            self.records.ledger().ok().and_then(|it| it.owner),
        );
        if owner.as_ref() == Some(&self.name) {
            return Ok(());
        }
        let Some(sequence) = difference_before_peer_loss(name) else {
            return Ok(());
        };
        // The message stays in the log, and must not bring back a verdict that an operator has lifted.
        let dir = runtime::resolve(stored::CHECK_LOCKS.name).join(name);
        let marker = dir.join(format!("suspected-{sequence}"));
        if marker.exists() {
            return Ok(());
        }
        self.guard_files_of(None)
            .record_damage_from_abandoned_verify()?;
        files::make_dirs(&dir, files::PRIVATE_DIR)
            .and_then(|()| files::replace(&marker, b""))
            .map_err(io::Error::other)
    }
}

/// Whether a scrub proves the segment intact. Writes nothing to `disk`. Returns `None` if that cannot be mounted, or if
/// no checksum covers a difference.
fn is_segment_intact(disk: &Path, segment: &Segment) -> Option<bool> {
    let store = node_ops::mounts::open_top_level_read_only(disk).ok()?;
    let device = btrfs_ops::devices(&store).ok()?.pop()?;
    let map = DeviceMap::read(&store, device.id).ok()?;
    let differences = segment.differences.clone()?.into_iter();
    let offsets = differences.flat_map(|range| range.step_by(BLOCK as usize));
    for logical in offsets.filter_map(|offset| map.logical(offset)) {
        if let BlockUse::Data(files) = btrfs_ops::block_use(&store, logical).ok()?
            && !files
                .iter()
                .all(|it| it.has_checksums(&store).unwrap_or(false))
        {
            return None;
        }
    }
    let range = Bytes(segment.bytes.start)..Bytes(segment.bytes.end);
    // Linux 7.2 refuses to scrub a file system whose log tree was not replayed.
    let counters = btrfs_ops::scrub_range(&store, device.id, range, true);
    Some(counters.is_ok_and(|it| !it.any()))
}
