//! Gives restored subvolumes what a stream does not carry: inode flags, read-only flags and quotas.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use btrfs_ops::filesystem_info;
use confined_fs::{Attributes, Dir, Flags, Inode, Locks, Loss, copy_content};
use ha_container::Budget;
use ha_container::disk_limits::{LEAST_ROOM, Limited};
use ha_container::subvolumes::{self, Origin, Properties, Quota};
use node_ops::shown;

use crate::error::{Result, ensure};
use crate::manifest::{FileFlags, Manifest, Nested};

/// A subvolume in the container's directory, and what it must get.
pub(crate) struct Tree<'a> {
    pub(crate) name: &'a Path,
    pub(crate) flags: &'a [FileFlags],
    pub(crate) quota: &'a Quota,
    pub(crate) nested: &'a [Nested],
    /// Whether the original is still there, so that a copy which does not fit its limit can be refused. Otherwise the
    /// limit is raised.
    pub(crate) may_refuse: bool,
}

/// Returns what could not be set.
pub(crate) fn seal(
    home: &Dir,
    tree: &Tree<'_>,
    manifest: &Manifest,
    budget: &mut Budget<'_>,
) -> Result<Vec<Loss>> {
    let rootfs = home.dir(tree.name)?;
    let (mut locks, mut lost) = (Locks::default(), Vec::new());
    for file in tree.flags {
        let (path, flags) = (file.path.path(), Flags::from_bits(file.flags));
        let Ok(inode) = rootfs.inode(path) else {
            lost.push(Loss::new(path, format!("inode flags {flags}")));
            continue;
        };
        let has_data = inode.metadata().is_file() && inode.metadata().len() > 0;
        if has_data && flags.contains(Flags::NO_COW) && !inode.flags()?.contains(Flags::NO_COW) {
            if budget.reserve(inode.metadata().blocks() * 512).is_err() {
                lost.push(Loss::new(
                    path,
                    "inode flag C: no space to rewrite the file",
                ));
                let others = Flags::from_bits(flags.bits() & !Flags::NO_COW.bits());
                locks.set_flags(&inode, path, others, &mut lost);
                continue;
            }
            rewrite_without_cow(home, &inode, &mut lost)?;
        }
        locks.set_flags(&inode, path, flags, &mut lost);
    }
    locks.apply(&rootfs, &mut lost);
    for loss in &mut lost {
        loss.path = Path::new("/").join(&loss.path);
    }

    let top = Properties {
        quota: tree.quota.clone(),
        ..Properties::default()
    };
    let nested = tree.nested.iter().map(|nested| Properties {
        path: nested.path.clone(),
        read_only: nested.read_only,
        quota: nested.quota.clone(),
    });
    let origin = match manifest.filesystem == Some(filesystem_info(home)?.fsid) {
        true => Origin::SameFileSystem,
        false => Origin::Other,
    };
    let all = Vec::from_iter(nested.chain([top]));
    lost.extend(subvolumes::seal(&rootfs, &all, origin)?);
    for copy in Limited::among(&rootfs, &all)? {
        let (path, used, limit) = (Path::new("/").join(&copy.path), copy.used, copy.limit);
        let [used_mib, limit_mib] = [used, limit].map(|bytes| bytes.div_ceil(1 << 20));
        ensure!(
            !tree.may_refuse || used + LEAST_ROOM <= limit,
            InvalidInput,
            "the copy of {} takes {used_mib} MiB, which uses up its disk limit of {limit_mib} MiB; raise that with `failover set-container --disk`, and repeat the command",
            shown(&copy.path)
        );
        if used > limit {
            let raised = copy.make_room(home)? >> 20;
            let what = format!(
                "only its disk limit of {limit_mib} MiB: the copy takes {used_mib} MiB, so the limit is {raised} MiB now"
            );
            lost.push(Loss::new(path, what));
        }
    }
    Ok(lost)
}

/// Btrfs changes that flag only of an empty file. The file is refilled in place, so that it keeps its hard links.
fn rewrite_without_cow(home: &Dir, inode: &Inode, lost: &mut Vec<Loss>) -> Result<()> {
    let (attributes, file, spare) = (
        Attributes::of(inode)?,
        inode.open_writable()?,
        home.create_unnamed()?,
    );
    let rewrite = || -> io::Result<()> {
        copy_content(&file, &spare, &mut |_| Ok(()))?;
        file.set_len(0)?;
        inode.set_flags(Flags::NO_COW)?;
        copy_content(&spare, &file, &mut |_| Ok(()))
    };
    rewrite().map_err(|error| confined_fs::Error::new(inode.path(), error))?;
    Ok(attributes.apply(inode, inode.path(), lost)?)
}
