//! Writes the name of a clone into its `/etc/hostname`. liblxc would follow links out of the root file system.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use btrfs_ops::{Quotas, Subvolume};
use confined_fs::{Attributes, Dir, Inode};

use crate::storage::Storage;

const FILE: &str = "etc/hostname";

/// Writes it even if a snapshot has inherited a quota that is used up.
pub(super) fn write(storage: &Storage, name: &str) -> io::Result<()> {
    match (replace(storage, name), storage) {
        (Err(error), Storage::Subvolume(path)) if error.kind() == io::ErrorKind::QuotaExceeded => {
            let root = Subvolume::open(path)?;
            let quota = Quotas::read(&root)?.of(root.id()?);
            quota.lift(&root)?;
            let written = replace(storage, name);
            Quotas::read(&root)?.apply(&root, root.id()?, &quota)?;
            written
        }
        (written, _) => written,
    }
}

/// Replaces the file, or a link in its place. Nothing is written if there is neither, or if `/etc` is a link.
fn replace(storage: &Storage, name: &str) -> io::Result<()> {
    let root = Dir::open(storage.files())?;
    let mut old = find(&root, FILE)?;
    if let (None, Storage::Overlay { lower, .. }) = (&old, storage) {
        let (lower, etc) = (Dir::open(lower)?, find(&root, "etc")?);
        let shows_through = etc.as_ref().is_none_or(|etc| etc.metadata().is_dir());
        old = find(&lower, FILE)?.filter(|_| shows_through);
        if old.is_some() && etc.is_none() {
            let etc = root.create_dir("etc", 0o700)?.inode("")?;
            Attributes::of(&lower.inode("etc")?)?.apply(&etc, Path::new("etc"), &mut Vec::new())?;
        }
    }
    let Some(old) = old.filter(|old| old.metadata().is_file() || old.metadata().is_symlink())
    else {
        return Ok(());
    };
    let mode = match old.metadata().is_file() {
        true => old.metadata().mode() & 0o777,
        false => 0o644,
    };
    // The flag `immutable` would prevent the change. The file of a lower directory must stay as it is.
    if let Some(own) = find(&root, FILE)? {
        own.set_flags(own.flags()?.unlocked())?;
    }
    let replace = || root.replace(FILE, name.as_bytes(), mode, Some(old.owner()));
    Ok(root.inode("etc")?.unlocked(replace)??)
}

fn find(root: &Dir, path: &str) -> confined_fs::Result<Option<Inode>> {
    match root.find(path) {
        Err(error) if error.is_obstructed() => Ok(None),
        found => found,
    }
}
