//! Copies a directory tree into a root file system.

use std::collections::HashMap;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use confined_fs::{Destination, Dir, Flow, Step};
use nix::unistd::{getegid, geteuid};

use crate::wire::Owner;

/// Copies the content of `from` into the existing directory `to`. Subvolumes become directories, and mounts are not
/// entered.
///
/// If the caller may not change owners, returns the files that should have other ones; those of root and of the caller
/// are not listed.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<Vec<Owner>> {
    let (from, to) = (Dir::open(from)?, Dir::open(to)?);
    let mut deferred = Deferred::default();
    match ordinary_user() {
        true => copy_with(&from, &to, &mut deferred)?,
        false => copy_with(&from, &to, &mut ())?,
    }
    deferred.with_all_names(&to)
}

/// Fails if the copy lacks anything except hints for Btrfs.
pub(crate) fn copy_with(from: &Dir, to: &Dir, destination: &mut dyn Destination) -> io::Result<()> {
    let mut copied = confined_fs::copy(from, to, destination)?;
    copied.locks.apply(to, &mut copied.lost);
    match copied.lost.iter().find(|loss| !loss.is_storage_hint) {
        Some(loss) => Err(io::Error::other(format!("cannot copy {loss}"))),
        None => Ok(()),
    }
}

/// Whether the caller is not root, by the same check as in liblxc.
pub(crate) fn ordinary_user() -> bool {
    !geteuid().is_root()
}

/// The owners that the caller cannot set, by path.
#[derive(Default)]
struct Deferred(Vec<(std::path::PathBuf, confined_fs::Owner)>);

impl Destination for Deferred {
    /// The caller's own files belong to the container's root, like all files of root.
    fn owner(&mut self, path: &Path, original: confined_fs::Owner) -> Option<confined_fs::Owner> {
        let unless = |id, own| if id == own { 0 } else { id };
        let user = unless(original.user, geteuid().as_raw());
        let group = unless(original.group, getegid().as_raw());
        if (user, group) != (0, 0) {
            self.0
                .push((path.to_owned(), confined_fs::Owner { user, group }));
        }
        None
    }
}

impl Deferred {
    /// Lists a file with several hard links under each of its names.
    fn with_all_names(self, root: &Dir) -> io::Result<Vec<Owner>> {
        let named = |path: &Path, owner: confined_fs::Owner| Owner {
            path: path.as_os_str().as_bytes().to_vec(),
            user: owner.user,
            group: owner.group,
        };
        let (mut owners, mut linked) = (Vec::new(), HashMap::new());
        for (path, owner) in self.0 {
            let inode = root.inode(&path)?;
            match inode.metadata() {
                file if file.nlink() > 1 && !file.is_dir() => _ = linked.insert(file.ino(), owner),
                _ => owners.push(named(&path, owner)),
            }
        }
        if !linked.is_empty() {
            root.walk(|entry| {
                let owner = linked.get(&entry.inode.metadata().ino());
                let owner = owner.filter(|_| entry.step == Step::File);
                owners.extend(owner.map(|owner| named(entry.path, *owner)));
                io::Result::Ok(Flow::Continue)
            })?;
        }
        Ok(owners)
    }
}
