//! Fills a new root file system from a directory or a tar archive.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use btrfs_ops::{Access, Subvolume, filesystem_info};
use confined_fs::{Destination, Dir, Entry, Locks, Loss, Special};
use lxc_rs::IdMap;
use node_ops::mounts;
use node_ops::paths::resolve;

use crate::archive::{self, survey::Archive};
use crate::bytes::Bytes;
use crate::error::Result;
use crate::exposure;
use crate::mount::is_virtual;
use crate::space::Budget;
use crate::subvolumes::{Origin, Properties, Quotas, as_subvolume, seal};

/// A filled root file system in which everything is still writable.
#[derive(Debug)]
#[must_use = "the copy is not faithful until `seal` is called"]
pub struct Import {
    locks: Locks,
    subvolumes: Vec<Properties>,
    origin: Origin,
    lost: Vec<Loss>,
}

impl Import {
    /// Copies the directory `source` into the empty subvolume `rootfs`, with its nested subvolumes.
    ///
    /// # Errors
    ///
    /// If a file cannot be copied, the store would run full, or `deadline` passes. `rootfs` is then incomplete.
    pub fn directory(source: &Path, rootfs: &Dir, deadline: Duration) -> Result<Self> {
        let source = Dir::open(resolve(source))?;
        let fsid = |dir| filesystem_info(dir).ok().map(|info| info.fsid);
        let mut filler = Filler::new(rootfs, deadline);
        if fsid(&source).is_some() {
            filler.quotas = Quotas::read(&source)?;
        }
        if let Some(top) = as_subvolume(&source.inode("")?) {
            filler.subvolumes.push(Properties {
                quota: filler.quotas.of(top.id()?),
                ..Properties::default()
            });
        }
        let mut copied = confined_fs::copy(&source, rootfs, &mut filler)?;
        let table = mounts::table()?;
        for path in copied.mount_points {
            let at = source.path().join(&path);
            let mount = table.iter().rfind(|mount| mount.mount_point == at);
            if !mount.is_some_and(|mount| is_virtual(&mount.fs_type)) {
                copied.lost.push(Loss::new(
                    path,
                    "another file system is mounted there; copy it separately",
                ));
            }
        }
        Ok(Self {
            locks: copied.locks,
            subvolumes: filler.subvolumes,
            origin: if fsid(&source) == fsid(rootfs) {
                Origin::SameFileSystem
            } else {
                Origin::Other
            },
            lost: copied.lost,
        })
    }

    /// Unpacks the tar archive `source` into the empty directory `rootfs`. A compressed one needs its program: gzip, bzip2,
    /// xz, zstd, lzip or lzop. Of an export or image of Incus or LXD, only the root file system is unpacked.
    ///
    /// # Errors
    ///
    /// As [`directory`](Self::directory); also if the archive is damaged or truncated, or has `..` in a path.
    pub fn archive(source: &Path, rootfs: &Dir, deadline: Duration) -> Result<Self> {
        Self::unpack(&Archive::survey(source)?, None, rootfs, deadline)
    }

    /// The same. With a `map`, each file gets its owner on the host at once.
    pub(crate) fn unpack(
        source: &Archive,
        map: Option<&IdMap>,
        rootfs: &Dir,
        deadline: Duration,
    ) -> Result<Self> {
        let mut filler = Filler::new(rootfs, deadline);
        let (locks, lost) =
            archive::unpack(source, map, rootfs, &mut |bytes| filler.reserve(bytes))?;
        Ok(Self {
            locks,
            subvolumes: Vec::new(),
            origin: Origin::Other,
            lost,
        })
    }

    /// Deletes the device nodes outside `/dev`, which an unprivileged container cannot have, and counts them as lost.
    ///
    /// # Errors
    ///
    /// If one cannot be deleted.
    pub fn drop_devices(&mut self, rootfs: &Dir) -> Result<()> {
        // The conversion of the owners deletes those in `/dev`. A whiteout of overlayfs opens nothing.
        let stays = |path: &Path, node: &Special| {
            path.starts_with("dev") || *node == Special::Character(0, 0)
        };
        self.lost.extend(exposure::remove_unless(rootfs, stays)?);
        Ok(())
    }

    /// Sets what forbids changes: immutable and append-only flags, read-only subvolumes and quotas. Returns everything
    /// that the copy lacks.
    ///
    /// # Errors
    ///
    /// If a subvolume cannot be made read-only.
    pub fn seal(mut self, rootfs: &Dir) -> Result<Vec<Loss>> {
        self.locks.apply(rootfs, &mut self.lost);
        self.lost
            .extend(seal(rootfs, &self.subvolumes, self.origin)?);
        for loss in &mut self.lost {
            loss.path = Path::new("/").join(&loss.path);
        }
        Ok(self.lost)
    }
}

struct Filler<'a> {
    budget: Budget<'a>,
    end: Option<Instant>,
    writes: u64,
    /// Those of the source.
    quotas: Quotas,
    subvolumes: Vec<Properties>,
}

impl<'a> Filler<'a> {
    fn new(rootfs: &'a Dir, deadline: Duration) -> Self {
        Self {
            budget: Budget::new(rootfs),
            end: Instant::now().checked_add(deadline),
            writes: 0,
            quotas: Quotas::default(),
            subvolumes: Vec::new(),
        }
    }

    fn create_subvolume(
        &mut self,
        original: &Subvolume,
        source: Entry<'_>,
        parent: &Dir,
    ) -> btrfs_ops::Result<()> {
        // Files of different subvolumes then differ in their generation, so that a backup can send one as the difference
        // to another.
        btrfs_ops::sync(parent)?;
        Subvolume::create(parent, source.name)?;
        self.subvolumes.push(Properties {
            path: Bytes::of(source.path),
            read_only: original.access()? == Access::ReadOnly,
            quota: self.quotas.of(original.id()?),
        });
        Ok(())
    }
}

impl Destination for Filler<'_> {
    fn create_dir(&mut self, source: Entry<'_>, parent: &Dir) -> confined_fs::Result<()> {
        let Some(original) = as_subvolume(source.inode) else {
            return ().create_dir(source, parent);
        };
        let created = self.create_subvolume(&original, source, parent);
        created
            .map_err(|error| confined_fs::Error::new(source.inode.path(), io::Error::other(error)))
    }

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        // Reading the clock is a system call on some machines.
        self.writes += 1;
        if self.writes % 16 == 1 && self.end.is_some_and(|end| Instant::now() > end) {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "not copied before the deadline; raise it",
            ));
        }
        self.budget.reserve(bytes)
    }
}
