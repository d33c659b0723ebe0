//! Subvolumes that contain others, and the exchange of two subvolumes.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use confined_fs::Dir;
use nix::fcntl::{OFlag, RenameFlags, openat, renameat2};
use nix::sys::stat::Mode;

use crate::call::changed;
use crate::delete::{DeleteOptions, Deleted, delete_in, guard};
use crate::descriptor::{DIRECTORY, is_btrfs, target, target_in};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::filesystem::filesystem_info;
use crate::info::Access;
use crate::list::list;
use crate::listing::{Listed, Scope};
use crate::mounts::Mounts;
use crate::quota::Unlimited;
use crate::subvolume::{ReceivedUuid, Subvolume, containing, split};
use crate::types::QgroupId;
use crate::types::{Generation, SubvolId, check_name};

/// The result of [`Subvolume::snapshot_nested`].
#[derive(Debug)]
#[non_exhaustive]
pub struct NestedSnapshot {
    /// The snapshot of the subvolume itself.
    pub top: Subvolume,
    /// The number of snapshots, including those of nested subvolumes.
    pub count: usize,
    /// The first and the last of their transactions. They differ; if that
    /// matters, stop or freeze the writing processes.
    pub transactions: (Generation, Generation),
}

/// A directory whose content others may control.
fn confined(op: &'static str, dir: BorrowedFd<'_>) -> Result<Dir> {
    let fd = dir.try_clone_to_owned();
    let fd = fd.map_err(|error| Error::io(op, target(dir), error))?;
    Ok(Dir::from_fd(fd, target(dir)))
}

/// Opens the subvolume at `path`, without following links or entering mounts.
fn open_below(op: &'static str, root: &Dir, path: &Path) -> Result<Subvolume> {
    let dir = root.dir(path).map_err(|e| Error::confined(op, &e))?;
    Subvolume::from_fd(dir.into())
}

impl Subvolume {
    /// Snapshots this subvolume and all subvolumes inside it, each at the same
    /// place in the copy. It is an error if some of them cannot be seen.
    ///
    /// Each nested snapshot takes up to two commits, so the copies are from
    /// slightly different moments. Snapshots of read-only received subvolumes lose their
    /// received UUID. If anything fails, the completed snapshots are deleted.
    ///
    /// # Errors
    ///
    /// As [`snapshot`](Self::snapshot); [`ErrorKind::Permission`] if a nested
    /// one cannot be opened.
    ///
    /// # Privileges
    ///
    /// As [`snapshot`](Self::snapshot), for each.
    ///
    /// # Kernel support
    ///
    /// Linux 5.6 (`openat2`).
    pub fn snapshot_nested(
        &self,
        parent: impl AsFd,
        name: impl AsRef<OsStr>,
        access: Access,
    ) -> Result<NestedSnapshot> {
        self.snapshot_nested_in_qgroups(parent, name, access, &[])
    }

    /// Like [`snapshot_nested`](Self::snapshot_nested), but each snapshot is a
    /// member of these qgroups from the beginning, in addition to its own; see
    /// [`snapshot_in_qgroups`](Self::snapshot_in_qgroups).
    ///
    /// # Errors
    ///
    /// As [`snapshot_nested`](Self::snapshot_nested).
    #[doc(alias = "BTRFS_SUBVOL_QGROUP_INHERIT")]
    pub fn snapshot_nested_in_qgroups(
        &self,
        parent: impl AsFd,
        name: impl AsRef<OsStr>,
        access: Access,
        qgroups: &[QgroupId],
    ) -> Result<NestedSnapshot> {
        let (parent, name) = (parent.as_fd(), name.as_ref());
        let op = Request::Snapshot.op();
        // Before the copy is made, because it may be inside this subvolume.
        let mut listing = list(self, Scope::Below)?;
        if let Some(hidden) = listing.unreachable.pop() {
            return Err(hidden.error);
        }
        let mut nested = listing.subvolumes;
        nested.sort_by_key(|listed| listed.path.components().count());
        let top = self.snapshot_in_qgroups(parent, name, Access::ReadWrite, qgroups)?;
        let first = top.info().map_err(Error::after_change)?.otransid;
        let mut last = first;
        let holders: HashSet<_> = nested
            .iter()
            .filter_map(|listed| listed.info.parent)
            .collect();
        let mut copy = || -> Result<()> {
            let (from, to) = (confined(op, self.as_fd())?, confined(op, top.as_fd())?);
            let (mut writable, mut unlimited) = (Vec::new(), Unlimited::new(parent));
            unlimited.lift_copy(self.id()?, top.id()?)?;
            for Listed { path, info } in &nested {
                // By its id it is found even if it is moved meanwhile, but that needs privileges.
                let source = Subvolume::open_by_id(self, info.id);
                let source = source.or_else(|_| open_below(op, &from, path))?;
                let is_final = !holders.contains(&info.id) && info.received_uuid.is_none();
                let at_first = if is_final { access } else { Access::ReadWrite };
                let copy = top.replace_placeholder(path, |into, name| {
                    source.snapshot_in_qgroups(into, name, at_first, qgroups)
                })?;
                if !is_final {
                    unlimited.lift_copy(info.id, copy.id()?)?;
                }
                last = last.max(copy.info()?.otransid);
                writable.extend((at_first != access).then_some(path));
            }
            // The inner ones first, because a read-only one cannot be changed inside.
            for path in writable.into_iter().rev() {
                open_below(op, &to, path)?.make_read_only()?;
            }
            if access == Access::ReadOnly {
                top.make_read_only()?;
            }
            Ok(())
        };
        if let Err(error) = copy() {
            drop(top);
            let options = DeleteOptions::new();
            return Err(match delete_nested(parent, name, &options) {
                Ok(_) => error,
                Err(left) => error
                    .after_change()
                    .noted(format!("what was made is left: {left}")),
            });
        }
        Ok(NestedSnapshot {
            count: nested.len() + 1,
            top,
            transactions: (first, last),
        })
    }

    /// Has `create` put something at `path` below this subvolume, where its original had a nested subvolume.
    ///
    /// A snapshot has an empty directory there, which is deleted, and a received subvolume has nothing. `create` gets the
    /// parent directory and the name. That directory keeps its times, and may be immutable.
    ///
    /// # Errors
    ///
    /// Those of `create`; the system's error if something else is there, or if the path has a symbolic link in it.
    pub fn replace_placeholder<T>(
        &self,
        path: &Path,
        create: impl FnOnce(BorrowedFd<'_>, &OsStr) -> Result<T>,
    ) -> Result<T> {
        let op = Request::Snapshot.op();
        let root = confined(op, self.as_fd())?;
        let replace = || {
            let (dir, name) = root.parent_of(path)?;
            dir.inode("")?.unnoticed(|| {
                if dir
                    .find(name)?
                    .is_some_and(|there| there.metadata().is_dir())
                {
                    dir.remove(name)?;
                }
                Ok(create(dir.as_fd(), name))
            })?
        };
        let replaced = replace().map_err(|e| Error::confined(op, &e));
        // The placeholder may be gone.
        replaced
            .and_then(|created| created)
            .map_err(Error::after_change)
    }
}

/// Deletes the subvolume `name` in the directory `parent` and all subvolumes
/// inside it, the inner ones first; returns their ids. The waiting that
/// `options` request is done once, at the end.
///
/// Subvolumes inside a read-only one cannot be deleted, so read-only ones that
/// contain others are made writable first; without `CAP_SYS_ADMIN` all of them
/// are. Immutable and append-only flags that are in the way are cleared.
///
/// # Errors
///
/// As [`delete`](crate::delete). Before anything is changed: [`ErrorKind::Mounted`] if any of
/// them is, and [`ErrorKind::Permission`] if a nested one cannot be seen.
///
/// # Privileges
///
/// As [`delete`](crate::delete), for each.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{DeleteOptions, Subvolume};
///
/// let store = Subvolume::open("/srv/store1")?;
/// let deleted = btrfs_ops::delete_nested(&store, "backup", &DeleteOptions::new())?;
/// println!("deleted {} subvolumes", deleted.len());
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs subvolume delete --recursive")]
pub fn delete_nested(
    parent: impl AsFd,
    name: impl AsRef<OsStr>,
    options: &DeleteOptions,
) -> Result<Vec<SubvolId>> {
    let (parent, name) = (parent.as_fd(), name.as_ref());
    let (shown, name) = (|| target_in(parent, name), name.to_owned());
    options.bounded_on(parent, shown, move |parent, options| {
        delete_nested_in(parent, &name, options)
    })
}

/// What a nested deletion has done so far.
#[derive(Default)]
struct Deletion {
    deleted: Vec<SubvolId>,
    /// Whether it has passed its checks and begun to change subvolumes.
    begun: bool,
}

fn delete_nested_in(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    options: &DeleteOptions,
) -> Result<Vec<SubvolId>> {
    let mut done = Deletion::default();
    let result = delete_all(parent, name, options, &mut done).or_else(|error| {
        if error.raw_os_error() != Some(libc::EDQUOT) {
            return Err(error);
        }
        let top = openat(parent, name, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty());
        let top = Subvolume::from_fd(top.map_err(|_| error)?)?;
        let nested = list(&top, Scope::Below)?.subvolumes;
        let all = nested.iter().map(|listed| listed.info.id);
        let mut unlimited = Unlimited::new(parent);
        unlimited.lift_all(all.chain([top.id()?, containing(parent)?]))?;
        drop(top);
        delete_all(parent, name, options, &mut done)
    });
    match result {
        Ok(()) => Ok(done.deleted),
        Err(error) => Err(error.after_change_if(done.begun)),
    }
}

fn delete_all(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    options: &DeleteOptions,
    done: &mut Deletion,
) -> Result<()> {
    let op = Request::Delete.op();
    check_name(op, name)?;
    // If it cannot be opened, the following calls report it better.
    if let Ok(fd) = openat(parent, name, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty()) {
        let top = Subvolume::from_fd(fd)?;
        let mut listing = list(&top, Scope::Below)?;
        if let Some(hidden) = listing.unreachable.pop() {
            return Err(hidden.error);
        }
        let mut nested = listing.subvolumes;
        nested.sort_by_key(|listed| Reverse(listed.path.components().count()));
        if !nested.is_empty() {
            let shown = || target_in(parent, name);
            let mounts = &mut Mounts::default();
            guard(
                parent,
                top.id()?,
                Some(top.as_fd()),
                options,
                mounts,
                &shown,
            )?;
        }
        let each = options.without_waiting().even_while_mounted();
        let root = confined(op, top.as_fd())?;
        let open = |path: &Path| open_below(op, &root, path);
        let holders: HashSet<_> = nested
            .iter()
            .filter_map(|listed| listed.info.parent)
            .collect();
        if !nested.is_empty() {
            done.begun = true;
            open(Path::new(""))?.make_writable(ReceivedUuid::Clear)?;
        }
        for listed in nested
            .iter()
            .filter(|listed| holders.contains(&listed.info.id))
        {
            open(&listed.path)?.make_writable(ReceivedUuid::Clear)?;
            crate::deadline::progressed();
        }
        for listed in nested {
            // Also makes sure that no mount is in its place.
            let found = (root.inode(&listed.path)).and_then(|_| root.parent_of(&listed.path));
            let (from, name) = found.map_err(|e| Error::confined(op, &e))?;
            done.deleted
                .extend(delete_protected(from.as_fd(), name, &each)?.id());
        }
    }
    if let Deleted::Done(id) = delete_protected(parent, name, options)? {
        done.deleted.push(id);
    }
    Ok(())
}

/// Deletes the subvolume at `path` and all subvolumes inside it:
/// [`delete_nested`] in the directory that contains it.
///
/// # Errors
///
/// As [`delete_nested`]. With [`DeleteOptions::absent_is_success`] the directory
/// must still exist.
pub fn delete_nested_path(
    path: impl AsRef<Path>,
    options: &DeleteOptions,
) -> Result<Vec<SubvolId>> {
    let path = path.as_ref();
    let (shown, path) = (|| path.display().to_string(), path.to_owned());
    options.bounded(shown, move |options| {
        let (parent, name) = split(Request::Delete.op(), &path)?;
        delete_nested_in(parent.as_fd(), name, options)
    })
}

/// Deletes `name` in the directory `parent` with everything in it: subvolumes, read-only or not, and immutable files.
/// It follows no link, works on any file system, and succeeds if `name` does not exist.
///
/// # Errors
///
/// As [`delete_nested`], with the name of what cannot be deleted; [`ErrorKind::Busy`] at a mount point.
///
/// # Privileges
///
/// As [`delete`](crate::delete) for each subvolume.
pub fn remove_tree(parent: impl AsFd, name: impl AsRef<OsStr>) -> Result<()> {
    /// Takes both types of error, which the public one does not.
    struct Failure(Error);
    impl From<confined_fs::Error> for Failure {
        fn from(error: confined_fs::Error) -> Self {
            Self(Error::confined(Request::Delete.op(), &error))
        }
    }
    let (op, name, mut begun) = (Request::Delete.op(), name.as_ref(), false);
    check_name(op, name)?;
    let removed = confined(op, parent.as_fd())?.remove_tree(name, |entry| {
        let is_root = entry.inode.metadata().ino() == crate::uapi::FIRST_FREE_OBJECTID
            && is_btrfs(entry.parent.as_fd()) == Some(true);
        let (parent, options) = (entry.parent.as_fd(), DeleteOptions::new());
        // The second way lists all subvolumes of the file system.
        if is_root && delete_in(parent, entry.name, &options).is_err() {
            delete_nested_in(parent, entry.name, &options).map_err(Failure)?;
        }
        begun = true;
        Ok(is_root)
    });
    removed.map_err(|Failure(error)| error.after_change_if(begun))
}

/// Deletes a subvolume that may be immutable, or be in an immutable directory.
fn delete_protected(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    options: &DeleteOptions,
) -> Result<Deleted> {
    let error = match delete_read_only(parent, name, options) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => error,
        other => return other,
    };
    let dir = confined(Request::Delete.op(), parent)?;
    let mut unlocked = false;
    let mut unlock = || -> Option<Result<Deleted>> {
        let subvolume = dir.inode(name).ok()?;
        let flags = subvolume.flags().ok()?;
        if flags != flags.unlocked() {
            let opened = Subvolume::from_fd(subvolume.open_dir().ok()?.into()).ok()?;
            opened.make_writable(ReceivedUuid::Clear).ok()?;
            unlocked = true;
            subvolume.set_flags(flags.unlocked()).ok()?;
        }
        // The cleaner would wait for this descriptor.
        drop(subvolume);
        let again = || delete_read_only(parent, name, options);
        dir.inode("").ok()?.unlocked(again).ok()
    };
    let result = unlock().unwrap_or(Err(error));
    result.map_err(|error| error.after_change_if(unlocked))
}

/// Deletes a subvolume that may be read-only: without `CAP_SYS_ADMIN` it must
/// be made writable first.
fn delete_read_only(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    options: &DeleteOptions,
) -> Result<Deleted> {
    match delete_in(parent, name, options) {
        Err(error) if error.kind() == ErrorKind::ReadOnly => {
            let fd = openat(parent, name, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty());
            let writable = fd
                .map_err(|errno| Error::os(Request::Delete.op(), target_in(parent, name), errno))
                .and_then(|fd| Subvolume::from_fd(fd)?.make_writable(ReceivedUuid::Clear));
            // Otherwise that was not the reason, and the first error is more
            // useful.
            match writable {
                Ok(()) => delete_in(parent, name, options).map_err(Error::after_change),
                Err(_) => Err(error),
            }
        }
        other => other,
    }
}

/// Exchanges two subvolumes in one atomic step: at no moment is one of the
/// names missing. To roll back, exchange the subvolume in use with a writable
/// snapshot of an earlier state, then delete the old one.
///
/// Open descriptors and mounts still refer to the same subvolumes as before.
/// Durable after [`sync`](crate::sync).
///
/// # Errors
///
/// [`ErrorKind::NotSubvolume`], [`ErrorKind::NotFound`],
/// [`ErrorKind::OtherFileSystem`]; [`ErrorKind::ReadOnly`] if a parent is.
///
/// # Privileges
///
/// Write permission on both directories.
#[doc(alias = "RENAME_EXCHANGE")]
pub fn exchange(
    parent: impl AsFd,
    name: impl AsRef<OsStr>,
    other_parent: impl AsFd,
    other_name: impl AsRef<OsStr>,
) -> Result<()> {
    const OP: &str = "exchange subvolumes";
    let (parent, name) = (parent.as_fd(), name.as_ref());
    let (other_parent, other_name) = (other_parent.as_fd(), other_name.as_ref());
    let open = |parent: BorrowedFd<'_>, name: &OsStr| {
        check_name(OP, name)?;
        let fd = openat(parent, name, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty())
            .map_err(|errno| Error::os(OP, target_in(parent, name), errno))?;
        Subvolume::from_fd(fd)
    };
    let (one, other) = (open(parent, name)?, open(other_parent, other_name)?);
    let shown = || {
        format!(
            "{} and {}",
            target_in(parent, name),
            target_in(other_parent, other_name)
        )
    };
    if filesystem_info(&one)?.fsid != filesystem_info(&other)?.fsid {
        let text = "they are on different file systems";
        return Err(Error::message(
            ErrorKind::OtherFileSystem,
            OP,
            shown(),
            text,
        ));
    }
    let flags = RenameFlags::RENAME_EXCHANGE;
    let result = renameat2(parent, name, other_parent, other_name, flags);
    changed(
        OP,
        shown,
        result.map_err(|errno| Error::os(OP, shown(), errno)),
    )
}
