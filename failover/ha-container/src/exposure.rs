//! Directory modes and device nodes by which a container and its host could reach each other's files.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use confined_fs::{Dir, Entry, Flow, Loss, Owner, Special, Step};

use crate::error::Result;
use crate::usage::Usage;

/// The character devices that LXC gives every container or commonly binds into one: a whiteout, null, zero, full, random,
/// urandom, tty, ptmx, tun and fuse.
const HARMLESS: [(u32, u32); 10] = [
    (0, 0),
    (1, 3),
    (1, 5),
    (1, 7),
    (1, 8),
    (1, 9),
    (5, 0),
    (5, 2),
    (10, 200),
    (10, 229),
];

pub(crate) const DEVICE_DROPPED: &str =
    "a device node, which an unprivileged container cannot have; bind it with lxc.mount.entry";

/// Gives a container's directory the mode and owner that liblxc does: 0770, and with an ID map the container's root. Other
/// users of the host then cannot reach the set-user-ID programs in it.
///
/// # Errors
///
/// The system's.
pub fn restrict(home: &Dir, usage: &Usage) -> Result<()> {
    let (inode, map) = (home.inode("")?, usage.id_map());
    // liblxc takes init's IDs if root is not mapped.
    let init = |key| usage.value(key)?.to_str()?.parse().ok();
    let user = map.user(0).or_else(|| map.user(init("lxc.init.uid")?));
    let group = map.group(0).or_else(|| map.group(init("lxc.init.gid")?));
    inode.set_mode(0o770)?;
    Ok(inode.set_owner(Owner {
        user: user.unwrap_or(inode.owner().user),
        group: group.unwrap_or(inode.owner().group),
    })?)
}

/// The mode of a container's directory, if every user of the host can enter it.
///
/// # Errors
///
/// If it cannot be opened.
pub fn open_mode(usage: &Usage) -> Result<Option<u32>> {
    let mode = Dir::open(usage.home())?.inode("")?.metadata().mode() & 0o777;
    Ok((mode & 0o001 != 0).then_some(mode))
}

/// Whether a file is a character device that gives no access to the host.
#[must_use]
pub fn is_harmless(node: &Special) -> bool {
    matches!(*node, Special::Character(major, minor) if HARMLESS.contains(&(major, minor)))
}

/// The other device nodes in a root file system. They give an unprivileged container the host's devices.
///
/// # Errors
///
/// If a directory cannot be read.
pub fn devices(rootfs: &Dir) -> Result<Vec<PathBuf>> {
    each_device(rootfs, |_, node| is_harmless(node), |_| Ok(()))
}

/// Deletes the [`devices`] from the root file system of an unprivileged container, and returns them.
///
/// # Errors
///
/// If one cannot be deleted.
pub fn remove_devices(rootfs: &Dir, usage: &Usage) -> Result<Vec<Loss>> {
    if usage.id_map().is_empty() {
        return Ok(Vec::new());
    }
    remove_unless(rootfs, |_, node| is_harmless(node))
}

pub(crate) fn remove_unless(rootfs: &Dir, stays: fn(&Path, &Special) -> bool) -> Result<Vec<Loss>> {
    let remove = |entry: Entry<'_>| {
        entry
            .parent
            .inode("")?
            .unnoticed(|| entry.parent.remove(entry.name))?
            .map(drop)
    };
    let removed = each_device(rootfs, stays, remove)?.into_iter();
    Ok(removed
        .map(|path| Loss::new(path, DEVICE_DROPPED))
        .collect())
}

fn each_device(
    rootfs: &Dir,
    stays: fn(&Path, &Special) -> bool,
    mut act: impl FnMut(Entry<'_>) -> confined_fs::Result<()>,
) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    rootfs.walk_nodes(|entry| -> confined_fs::Result<Flow> {
        if entry.step == Step::File
            && let Some(node @ (Special::Block(..) | Special::Character(..))) =
                entry.inode.special()?
            && !stays(entry.path, &node)
        {
            act(entry)?;
            found.push(entry.path.to_owned());
        }
        Ok(Flow::Continue)
    })?;
    Ok(found)
}
