//! Tells the operator's symbolic links from those that a container may have planted.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use confined_fs::Inode;
use node_ops::mounts::Mount;
use node_ops::paths::resolve_where;
use rustix::io::Errno;

use crate::error::Result;
use crate::usage::Usage;
use crate::users::Neighbours;

/// All its paths are resolved.
pub(super) struct Links {
    home: PathBuf,
    /// The mount point above `home`; the lxcpath if that is the host's root.
    store: PathBuf,
    /// What the container and its neighbours can write to.
    writable: Vec<PathBuf>,
}

pub(super) enum Found {
    Nothing,
    File(Box<Inode>, Vec<u8>),
    Large,
    /// The path has a link in it that is not followed.
    Link,
    Other,
}

impl Links {
    /// `own` are configurations of one container.
    pub(super) fn new(own: &[&Usage], neighbours: &Neighbours, table: &[Mount]) -> Self {
        let home = own.first().map_or(Path::new("/"), |usage| usage.home());
        let mount_points = table.iter().map(|mount| mount.mount_point.as_path());
        let above = mount_points.filter(|dir| dir.parent().is_some() && home.starts_with(dir));
        let writable = own.iter().flat_map(|usage| usage.writable());
        Self {
            store: above.min().or(home.parent()).unwrap_or(home).to_owned(),
            writable: writable.chain(neighbours.writable()).collect(),
            home: home.to_owned(),
        }
    }

    /// Resolves the operator's links. In the store, those are only the ones on the way to the container's directory, and
    /// in that directory itself.
    pub(super) fn resolve(&self, path: &Path) -> PathBuf {
        resolve_where(path, &|link| {
            let dir = link.parent().unwrap_or(link);
            (self.home.starts_with(dir) || !link.starts_with(&self.store))
                && !self
                    .writable
                    .iter()
                    .any(|writable| dir.starts_with(writable))
        })
    }

    pub(super) fn read(&self, path: &Path, limit: u64) -> Result<Found> {
        let inode = match Inode::without_links(&self.resolve(path)) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::InvalidFilename
                ) =>
            {
                return Ok(Found::Nothing);
            }
            Err(error) if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) => {
                return Ok(Found::Link);
            }
            Err(error) if error.is_obstructed() => return Ok(Found::Other),
            inode => inode?,
        };
        Ok(match inode.read(limit)? {
            Some(content) => Found::File(inode.into(), content),
            None if inode.metadata().is_symlink() => Found::Link,
            None if inode.metadata().is_file() => Found::Large,
            None => Found::Other,
        })
    }
}
