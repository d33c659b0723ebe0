//! The root file systems that are directories of this machine. This crate copies and deletes them itself: liblxc's
//! copies lack nested subvolumes, ACLs and inode flags.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

use btrfs_ops::{Access, Listed, Subvolume};
use confined_fs::{Attributes, Destination, Dir, Entry};

use crate::job::Job;
use crate::path::canonical_prefix;
use crate::rootfs::{self, Rootfs};
use crate::tree;

/// A root file system, by its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    Subvolume(PathBuf),
    Directory(PathBuf),
    Overlay { lower: PathBuf, upper: PathBuf },
}

impl Storage {
    /// `None` for what is left to liblxc: other drivers, and the files of an unprivileged user, which belong to the ids
    /// of the container.
    pub(crate) fn of(rootfs: &Rootfs) -> Option<Self> {
        let path = match rootfs.path.is_symlink() {
            true => canonical_prefix(&rootfs.path),
            false => rootfs.path.clone(),
        };
        match (rootfs.driver.as_deref(), &rootfs.layers()[..]) {
            _ if tree::ordinary_user() || !rootfs.path.is_absolute() => None,
            (Some("btrfs"), _) => Some(Self::Subvolume(path)),
            (Some("dir"), _) => Some(Self::Directory(path)),
            // Without a driver, it may be an image or a device.
            (None, _) if path.is_dir() || !(path.exists() || path.starts_with("/dev")) => {
                Some(Self::Directory(path))
            }
            (Some("overlay" | "overlayfs"), [lower, upper]) => Some(Self::Overlay {
                lower: lower.into(),
                upper: upper.into(),
            }),
            _ => None,
        }
    }

    /// One with the same driver in a container's directory, under the names that liblxc uses.
    pub(crate) fn moved_to(&self, dir: &Path) -> Self {
        match self {
            Self::Subvolume(_) => Self::Subvolume(dir.join("rootfs")),
            Self::Directory(_) => Self::Directory(dir.join("rootfs")),
            Self::Overlay { lower, .. } => Self::overlay(lower, dir),
        }
    }

    /// An overlay that keeps its changes in a container's directory.
    pub(crate) fn overlay(lower: &Path, dir: &Path) -> Self {
        Self::Overlay {
            lower: lower.to_owned(),
            upper: dir.join("overlay/delta"),
        }
    }

    /// The directory with the container's own files.
    pub(crate) fn files(&self) -> &Path {
        let (Self::Subvolume(path) | Self::Directory(path) | Self::Overlay { upper: path, .. }) =
            self;
        path
    }

    pub(crate) fn to_rootfs(&self) -> Rootfs {
        let (driver, mut path) = match self {
            Self::Subvolume(_) => ("btrfs", OsString::new()),
            Self::Directory(_) => ("dir", OsString::new()),
            Self::Overlay { lower, .. } => (
                "overlay",
                [lower.as_os_str(), "".as_ref()].join(":".as_ref()),
            ),
        };
        path.push(self.files());
        Rootfs {
            driver: Some(driver.to_owned()),
            path: path.into(),
        }
    }

    /// Fills this new root file system from `source`. `shares` allows a Btrfs snapshot.
    pub(crate) fn fill(&self, source: &Self, shares: bool, job: &Job) -> io::Result<()> {
        let from = Dir::open(source.files())?;
        let root = Attributes::of(&from.inode("")?)?;
        if let Self::Overlay { upper, .. } = self {
            // The container's root must reach both.
            let work = upper.with_file_name("work");
            for dir in [work.parent().unwrap_or(&work), &work] {
                let (parent, name) = split(dir)?;
                let made = parent.create_dir(name, 0o755)?.inode("")?;
                made.set_owner(from.inode("")?.owner())?;
            }
        }
        let (parent, name) = split(self.files())?;
        match (source, self) {
            (Self::Directory(_), Self::Overlay { .. }) => {
                let upper = parent.create_dir(name, 0o700)?.inode("")?;
                Ok(root.apply(&upper, Path::new(""), &mut Vec::new())?)
            }
            _ => source.copy_to(
                self.files(),
                matches!(self, Self::Subvolume(_)),
                shares,
                job,
            ),
        }
    }

    /// Copies its own files to the new directory or subvolume `to`.
    pub(crate) fn copy_to(
        &self,
        to: &Path,
        subvolume: bool,
        shares: bool,
        job: &Job,
    ) -> io::Result<()> {
        let (parent, name) = split(to)?;
        let nested = rootfs::nested(self.files())?;
        if subvolume && shares {
            Subvolume::open(self.files())?.snapshot_nested(&parent, name, Access::ReadWrite)?;
        } else {
            let mut copier = Copier { job, subvolume };
            match subvolume {
                true => drop(Subvolume::create(&parent, name)?),
                false => drop(parent.create_dir(name, 0o700)?),
            }
            tree::copy_with(&Dir::open(self.files())?, &parent.dir(name)?, &mut copier)?;
        }
        let is_read_only = |listed: &&Listed| subvolume && listed.info.access == Access::ReadOnly;
        for listed in nested.iter().filter(is_read_only) {
            Subvolume::from_fd(parent.dir(name)?.dir(&listed.path)?.into())?.make_read_only()?;
        }
        Ok(())
    }

    /// The temporary place for a new root file system, and for one that is being deleted.
    pub(crate) fn aside(&self) -> PathBuf {
        let mut name = OsString::from(".");
        name.push(self.files().file_name().unwrap_or_default());
        name.push(".restore");
        self.files().with_file_name(name)
    }
}

/// Ends a copy at the deadline, and keeps nested subvolumes apart in a subvolume.
pub(crate) struct Copier<'a> {
    pub(crate) job: &'a Job,
    pub(crate) subvolume: bool,
}

impl Destination for Copier<'_> {
    fn create_dir(&mut self, source: Entry<'_>, parent: &Dir) -> confined_fs::Result<()> {
        if !self.subvolume || !rootfs::has_root_inode(source.inode.metadata()) {
            return parent.create_dir(source.name, 0o700).map(drop);
        }
        let created = Subvolume::create(parent, source.name).map(drop);
        created.map_err(|error| confined_fs::Error::new(source.inode.path(), error))
    }

    fn reserve(&mut self, _bytes: u64) -> io::Result<()> {
        Ok(self.job.check()?)
    }
}

/// Identifies the Btrfs file system of a directory.
pub(crate) fn file_system(dir: &Path) -> Option<impl PartialEq + use<>> {
    Some(btrfs_ops::filesystem_info(Dir::open(dir).ok()?).ok()?.fsid)
}

/// Opens the directory of a path that no container controls, and returns it with the last name.
pub(crate) fn split(path: &Path) -> io::Result<(Dir, &OsStr)> {
    let (parent, name) =
        (path.parent().zip(path.file_name())).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((Dir::open(parent)?, name))
}

/// Deletes a file or tree with the subvolumes in it. It need not exist.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match split(path) {
        Ok((parent, name)) => Ok(btrfs_ops::remove_tree(&parent, name)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
