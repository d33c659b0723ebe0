//! Detects a local target whose disk is not mounted.

use std::path::Path;
use std::{fs, io};

use bounded_read::Limit;
use ha_container::MountEntry;
use node_ops::paths::resolve;
use node_ops::{mounts, shown};

use crate::error::{At, Result, ensure};
use crate::layout::snapshot_time;

/// Refuses a directory below a mount point of `/etc/fstab` on which nothing is mounted.
pub(crate) fn require_mounted(dir: &Path) -> Result<()> {
    let fstab = Path::new("/etc/fstab");
    let text = match bounded_read::read(fstab, Limit::CONFIG) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => text.at(fstab)?,
    };
    let written = std::path::absolute(dir).at(dir)?;
    let real = resolve(&written);
    // Other mount points are not resolved: one of them may be a hung network file system.
    let innermost = text
        .split(|byte| *byte == b'\n')
        .filter_map(|line| Some(MountEntry::parse(line)?.target))
        .filter(|point| written.starts_with(point) || real.starts_with(point))
        .map(|point| resolve(&point))
        .filter(|point| point.parent().is_some())
        .max_by_key(|point| point.components().count());
    if let Some(point) = innermost {
        ensure!(
            mounts::table()?
                .iter()
                .any(|mount| mount.mount_point == point),
            NotMounted,
            "{}: {} is in /etc/fstab but not mounted; mount it and try again",
            shown(dir),
            shown(&point)
        );
    }
    Ok(())
}

/// Whether any container has a file of a snapshot in `dir`.
pub(crate) fn holds_backups(dir: &Path) -> Result<bool> {
    let containers = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        containers => containers.at(dir)?,
    };
    let listings = containers
        .flatten()
        .flat_map(|entry| fs::read_dir(entry.path()));
    Ok(listings.flatten().flatten().any(|file| {
        let name = file.file_name();
        name.to_string_lossy()
            .split('.')
            .next()
            .and_then(snapshot_time)
            .is_some()
    }))
}
