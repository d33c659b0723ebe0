//! Whether files may be deleted or replaced: they are the container's own, and nothing else uses them.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::path::canonical_prefix;
use crate::rootfs::Rootfs;
use crate::{layout, mount_table};

/// A configuration that was copied by hand may name the files of another container, or of this machine.
pub(crate) fn belongs_to(files: &Path, dir: &Path) -> bool {
    let (lxcpath, files, dir) = (
        dir.parent().unwrap_or(dir),
        canonical_prefix(files),
        canonical_prefix(dir),
    );
    if dir.starts_with(&files) || files.starts_with(&dir) {
        return !dir.starts_with(&files);
    }
    let overlaps = |layer: &Path| {
        let layer = canonical_prefix(layer);
        layer.starts_with(&files) || files.starts_with(&layer) && layer.parent().is_some()
    };
    let is_used_by = |name: &String| {
        let other = canonical_prefix(&lxcpath.join(name));
        other != dir && rootfs_of(&other).is_some_and(|it| it.layers().into_iter().any(overlaps))
    };
    container_around(&files).is_none()
        && layout::containers(lxcpath).is_ok_and(|names| !names.iter().any(is_used_by))
}

/// The root file system of the container or snapshot in `dir`.
pub(crate) fn rootfs_of(dir: &Path) -> Option<Rootfs> {
    Rootfs::of_items(&layout::config(dir).ok()?.expanded(Path::new("/")))
}

/// The nearest directory above a canonical path that is a container's or a snapshot's.
pub(crate) fn container_around(path: &Path) -> Option<&Path> {
    (path.ancestors().skip(1)).find(|above| rootfs_of(above).is_some())
}

fn busy(text: String) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::ResourceBusy, text))
}

/// At a mount point, this crate's deletion would stop halfway, and liblxc's would empty what is mounted there.
pub(crate) fn refuse_mount_points(dir: &Path) -> io::Result<()> {
    let (dir, points) = (canonical_prefix(dir), mount_table::mount_points()?);
    match points.iter().find(|point| point.starts_with(&dir)) {
        Some(point) => busy(format!("unmount {} first", point.display())),
        None => Ok(()),
    }
}

/// Refuses mount points in `dir`, and mounts of its directories elsewhere, which a deletion would empty.
pub(crate) fn refuse_mounts(dir: &Path) -> io::Result<()> {
    refuse_mount_points(dir)?;
    match File::open(dir).map(btrfs_ops::mounts_below) {
        Ok(mounts) => mounts?.pop().map_or(Ok(()), |at| {
            let (point, pid) = (at.mount_point.display(), at.pid);
            busy(match at.own_namespace {
                true => format!("unmount {point} first"),
                false => format!("process {pid} has it mounted at {point}: stop that first"),
            })
        }),
        Err(_) => Ok(()),
    }
}
