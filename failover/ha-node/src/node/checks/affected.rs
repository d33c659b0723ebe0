//! Finds out what differing or damaged blocks are used for.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use btrfs_ops::{BlockUse, DeviceMap, Extent, FileRef, Scope, SubvolId};
use confined_fs::Dir;
use nix::fcntl::{FcntlArg, OFlag, PosixFadviseAdvice, fcntl, posix_fadvise};

use super::kernel_log::BLOCK;
use super::run::Run;
use ha_core::model::records::checks::{Affected, AffectedFile};

/// `status` reads the record often, so it has to stay small.
const MAX_FILES: usize = 200;
/// Each costs a lookup and a read.
const MAX_DATA_BLOCKS: usize = 1 << 16;
/// The superblocks have no logical address.
const SUPERBLOCKS: [u64; 3] = [64 << 10, 64 << 20, 256 << 30];
/// Since Linux 6.4, a scrub reports only the start of the stripe that has a damaged block.
const STRIPE: u64 = 64 << 10;

/// Adds up what blocks are used for.
pub(super) struct Tally<'a, 'b> {
    run: &'a mut Run<'b>,
    affected: Affected,
    files: BTreeSet<FileRef>,
    data_blocks: usize,
    subvolumes: BTreeMap<SubvolId, PathBuf>,
    /// One of the differing blocks cannot be read here.
    pub(super) unreadable: bool,
}

impl<'a, 'b> Tally<'a, 'b> {
    /// Starts with `bytes` of unknown use.
    pub(super) fn new(run: &'a mut Run<'b>, bytes: u64) -> Self {
        // The extent tree must be complete.
        let is_known = bytes > 0 && btrfs_ops::sync(&run.store).is_ok();
        let subvolumes = is_known.then(|| subvolume_paths(run).ok()).flatten();
        Tally {
            run,
            affected: Affected {
                bytes,
                unknown_bytes: bytes,
                ..Affected::default()
            },
            files: BTreeSet::new(),
            data_blocks: 0,
            subvolumes: subvolumes.unwrap_or_default(),
            unreadable: false,
        }
    }

    /// Identifies up to `bytes` by the device offsets that a verify has reported.
    pub(super) fn add_differences(&mut self, mut bytes: u64, offsets: impl Iterator<Item = u64>) {
        let device = btrfs_ops::devices(&self.run.store)
            .ok()
            .and_then(|mut all| all.pop());
        let map = device.and_then(|device| DeviceMap::read(&self.run.store, device.id).ok());
        let Some(map) = map.filter(|_| !self.subvolumes.is_empty()) else {
            return;
        };
        let mut group: Option<(Range<u64>, Vec<Extent>)> = None;
        for offset in offsets {
            let mut found = Some(if SUPERBLOCKS.contains(&offset) {
                BlockUse::Metadata
            } else {
                BlockUse::Unused
            });
            if let Some((range, logical)) = map
                .block_group(offset)
                .zip(map.logical(offset))
                .filter(|_| !SUPERBLOCKS.contains(&offset))
            {
                if group.as_ref().is_none_or(|(known, _)| *known != range) {
                    let extents = btrfs_ops::extents(&self.run.store, range.clone()).ok();
                    let Some(extents) = extents.filter(|_| self.goes_on()) else {
                        return;
                    };
                    group = Some((range, extents));
                }
                let extents = group.as_ref().map_or(&[][..], |(_, extents)| extents);
                let extent = extents.get(extents.partition_point(|e| e.range.end <= logical));
                match extent.filter(|e| e.range.contains(&logical)) {
                    Some(extent) if extent.is_metadata => found = Some(BlockUse::Metadata),
                    Some(_) => {
                        found = self.look_up(logical);
                        self.unreadable |= found.is_some() && self.reads(logical) == Some(false);
                    }
                    None => {}
                }
            }
            if let Some(found) = found {
                let counts = bytes >= BLOCK;
                bytes = bytes.saturating_sub(BLOCK);
                self.add(found, counts);
            }
        }
    }

    /// Identifies damage by the logical addresses that a scrub has reported. Those in `nodes` were tree nodes then, and
    /// may have been replaced since.
    pub(super) fn add_damage(
        &mut self,
        addresses: impl Iterator<Item = u64>,
        nodes: &BTreeSet<u64>,
    ) {
        let addresses =
            addresses.filter(|address| address % STRIPE == 0 || !nodes.contains(address));
        let (stripes, exact): (Vec<_>, Vec<_>) =
            addresses.partition(|address| address % STRIPE == 0);
        for found in Vec::from_iter(exact.iter().filter_map(|logical| self.look_up(*logical))) {
            self.add(found, true);
        }
        let candidates = stripes
            .iter()
            .flat_map(|start| (0..STRIPE / BLOCK).map(move |n| start + n * BLOCK));
        let mut metadata = nodes.len() as u64 * (STRIPE / BLOCK);
        for logical in candidates.filter(|logical| exact.binary_search(logical).is_err()) {
            match self.look_up(logical) {
                Some(BlockUse::Metadata) => metadata += 1,
                Some(found @ BlockUse::Data(_)) if self.reads(logical) != Some(true) => {
                    self.add(found, true)
                }
                _ => {}
            }
        }
        // A tree node cannot be tested, so it accounts for what the files do not.
        for _ in 0..(self.affected.unknown_bytes / BLOCK).min(metadata) {
            self.add(BlockUse::Metadata, true);
        }
    }

    pub(super) fn finish(mut self) -> Affected {
        let describe = |file: &FileRef| AffectedFile {
            path: match self.path(file) {
                Some(path) => node_ops::shown(&self.run.node.resource.mount.join(path)).to_string(),
                None => format!("inode {} of subvolume {}", file.inode, file.subvolume),
            },
            checksummed: file.has_checksums(&self.run.store).unwrap_or(false),
        };
        self.affected.files = self.files.iter().map(describe).collect();
        self.affected
    }

    fn goes_on(&mut self) -> bool {
        self.run.heartbeat();
        !self.run.cancelled()
    }

    fn look_up(&mut self, logical: u64) -> Option<BlockUse> {
        self.data_blocks += 1;
        let may =
            self.data_blocks <= MAX_DATA_BLOCKS && self.files.len() < MAX_FILES && self.goes_on();
        may.then(|| btrfs_ops::block_use(&self.run.store, logical).ok())?
    }

    fn add(&mut self, found: BlockUse, counts: bool) {
        let bytes = if counts {
            BLOCK.min(self.affected.unknown_bytes)
        } else {
            0
        };
        match found {
            BlockUse::Unused => self.affected.unused_bytes += bytes,
            BlockUse::Metadata => self.affected.metadata_bytes += bytes,
            BlockUse::Data(users) => self.files.extend(users),
        }
        self.affected.unknown_bytes -= bytes;
    }

    /// Relative to the mount point.
    fn path(&self, file: &FileRef) -> Option<PathBuf> {
        Some(
            self.subvolumes
                .get(&file.subvolume)?
                .join(file.path(&self.run.store).ok()?),
        )
    }

    /// Whether a data block can be read from the disk; `None` if none of its files can be opened.
    fn reads(&self, logical: u64) -> Option<bool> {
        let store = Dir::open(&self.run.node.resource.mount).ok()?;
        let users = btrfs_ops::block_users(&self.run.store, logical).ok()?;
        users.iter().find_map(|(user, offset)| {
            let file = store.inode(self.path(user)?).ok()?.open().ok()?;
            let offset = offset - offset % BLOCK;
            // Compressed data is read through the page cache in any case.
            let _ = posix_fadvise(
                &file,
                offset.try_into().ok()?,
                128 << 10,
                PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            );
            fcntl(&file, FcntlArg::F_SETFL(OFlag::O_DIRECT)).ok()?;
            let mut buffer = [0; 2 * BLOCK as usize];
            let start = buffer.as_ptr().align_offset(BLOCK as usize);
            match file.read_at(buffer.get_mut(start..start + BLOCK as usize)?, offset) {
                Ok(_) => Some(true),
                Err(e) => (e.raw_os_error() == Some(libc::EIO)).then_some(false),
            }
        })
    }
}

fn subvolume_paths(run: &Run<'_>) -> btrfs_ops::Result<BTreeMap<SubvolId, PathBuf>> {
    let below = btrfs_ops::list(&run.store, Scope::Below)?.subvolumes;
    let below = below.into_iter().map(|s| (s.info.id, s.path));
    Ok(below
        .chain([(btrfs_ops::subvolume_id(&run.store)?, PathBuf::new())])
        .collect())
}
