//! Finds out what differing or damaged blocks are used for.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use btrfs_ops::{BlockUse, DeviceMap, FileRef, Scope, SubvolId};

use super::kernel_log::BLOCK;
use super::run::Run;
use crate::state::checks::{Affected, AffectedFile};

/// `status` reads the record often, so it has to stay small.
const MAX_FILES: usize = 200;
/// The superblocks have no logical address.
const SUPERBLOCKS: [u64; 3] = [64 << 10, 64 << 20, 256 << 30];

/// Classifies `bytes` of the device, of which the blocks at `offsets` are known.
pub(super) fn by_offset(run: &mut Run<'_>, bytes: u64, offsets: &BTreeSet<u64>) -> Affected {
    let device = btrfs_ops::devices(&run.store)
        .ok()
        .and_then(|mut all| all.pop());
    let map = device.and_then(|device| DeviceMap::read(&run.store, device.id).ok());
    classify(run, bytes, offsets, |run, offset| {
        match map.as_ref()?.logical(offset) {
            _ if SUPERBLOCKS.contains(&offset) => Some(BlockUse::Metadata),
            Some(logical) => btrfs_ops::block_use(&run.store, logical).ok(),
            None => Some(BlockUse::Unused),
        }
    })
}

/// Like [`by_offset`], for the logical addresses that a scrub has reported.
pub(super) fn by_address(run: &mut Run<'_>, bytes: u64, addresses: &BTreeSet<u64>) -> Affected {
    classify(run, bytes, addresses, |run, logical| {
        btrfs_ops::block_use(&run.store, logical).ok()
    })
}

fn classify(
    run: &mut Run<'_>,
    bytes: u64,
    blocks: &BTreeSet<u64>,
    look_up: impl Fn(&Run<'_>, u64) -> Option<BlockUse>,
) -> Affected {
    let mut affected = Affected {
        bytes,
        unknown_bytes: bytes,
        ..Affected::default()
    };
    if bytes == 0 {
        return affected;
    }
    let subvolumes = subvolume_paths(run).unwrap_or_default();
    let mut files = BTreeSet::new();
    for block in blocks {
        if run.cancelled() || files.len() >= MAX_FILES {
            break;
        }
        run.heartbeat();
        match look_up(run, *block) {
            Some(BlockUse::Unused) => affected.unused_bytes += BLOCK,
            Some(BlockUse::Metadata) => affected.metadata_bytes += BLOCK,
            Some(BlockUse::Data(users)) => files.extend(users),
            None => continue,
        }
        affected.unknown_bytes = affected.unknown_bytes.saturating_sub(BLOCK);
    }
    let describe = |file: &FileRef| AffectedFile {
        path: match (subvolumes.get(&file.subvolume), file.path(&run.store)) {
            (Some(root), Ok(path)) => node_ops::shown(&root.join(path)).to_string(),
            _ => format!("inode {} of subvolume {}", file.inode, file.subvolume),
        },
        checksummed: file.has_checksums(&run.store).unwrap_or(false),
    };
    affected.files = files.iter().map(describe).collect();
    affected
}

fn subvolume_paths(run: &Run<'_>) -> btrfs_ops::Result<BTreeMap<SubvolId, PathBuf>> {
    let mount = &run.node.resource.mount;
    let below = btrfs_ops::list(&run.store, Scope::Below)?.subvolumes;
    let below = below.into_iter().map(|s| (s.info.id, mount.join(s.path)));
    Ok(below
        .chain([(btrfs_ops::subvolume_id(&run.store)?, mount.clone())])
        .collect())
}
