//! Deletes subvolumes, and waits for the result.
//!
//! Deletion is asynchronous in two ways: the name disappears at once, but can
//! return after a crash before the next commit; and the space is freed later by
//! the kernel's cleaner. [`DeleteOptions`] selects what to wait for.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;

use crate::deadline::{progressed, within, within_on};
use crate::descriptor::{DIRECTORY, What, id_in, target, target_in, what_is};
use crate::error::{Error, ErrorKind, MountedAt, Request, Result};
use crate::filesystem::{filesystem_info, sync, wait_cleaned_since};
use crate::mounts::{self, Mounts};
use crate::quota::forget_stale_groups;
use crate::roots::path_of_id;
use crate::subvolume::{self, Subvolume};
use crate::types::{SubvolId, check_name};
use crate::uapi;

/// How to delete. By default the subvolume must exist and must not be mounted,
/// and the call does not wait.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct DeleteOptions {
    absent_is_success: bool,
    while_mounted: bool,
    wait: Wait,
    /// When the timeout of a running deletion expires.
    deadline: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Wait {
    #[default]
    Nothing,
    /// The deletion is one of several, and what follows the last one covers it.
    Deferred,
    Commit,
    Cleaned(Duration),
}

impl DeleteOptions {
    /// The defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// A missing subvolume is not an error: the result is
    /// [`Deleted::WasAbsent`]. For callers that repeat a step.
    pub fn absent_is_success(mut self) -> Self {
        self.absent_is_success = true;
        self
    }

    /// Deletes it even if it is mounted somewhere. The kernel allows that, but
    /// processes that use it lose their file system.
    pub fn even_while_mounted(mut self) -> Self {
        self.while_mounted = true;
        self
    }

    /// The same options without any waiting.
    pub(crate) fn without_waiting(&self) -> Self {
        Self {
            wait: Wait::Deferred,
            ..self.clone()
        }
    }

    fn started(&self, timeout: Duration) -> Self {
        Self {
            deadline: Instant::now().checked_add(timeout),
            ..self.clone()
        }
    }

    /// Runs a deletion so that it keeps the timeout of these options, if they have one.
    pub(crate) fn bounded<T: Send + 'static>(
        &self,
        object: impl FnOnce() -> String,
        deletion: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let Wait::Cleaned(timeout) = self.wait else {
            return deletion(self);
        };
        let (op, options) = (Request::Delete.op(), self.started(timeout));
        within(timeout, op, object(), move || deletion(&options)).map_err(may_go_on)
    }

    /// [`bounded`](Self::bounded) for a deletion that needs a descriptor.
    pub(crate) fn bounded_on<T: Send + 'static>(
        &self,
        fd: BorrowedFd<'_>,
        object: impl FnOnce() -> String,
        deletion: impl FnOnce(BorrowedFd<'_>, &Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let Wait::Cleaned(timeout) = self.wait else {
            return deletion(fd, self);
        };
        let (op, options) = (Request::Delete.op(), self.started(timeout));
        within_on(fd, timeout, op, object(), move |fd| deletion(fd, &options)).map_err(may_go_on)
    }

    /// Returns when the deletion is on disk, so that a crash cannot undo it.
    /// The space is not free yet.
    pub fn durable(mut self) -> Self {
        self.wait = Wait::Commit;
        self
    }

    /// Returns when the deletion is on disk and the cleaner has freed the
    /// space. Fails with [`ErrorKind::TimedOut`] after `timeout`; the deletion
    /// is durable then too, and the cleaner continues. If the file system does
    /// not answer for a second after `timeout`, the call fails, and a thread
    /// finishes the deletion when it can.
    ///
    /// The cleaner waits until the last file of the subvolume is closed,
    /// including a [`Subvolume`] value that the caller still has.
    pub fn cleaned(mut self, timeout: Duration) -> Self {
        self.wait = Wait::Cleaned(timeout);
        self
    }
}

/// A deletion continues after its deadline.
fn may_go_on(error: Error) -> Error {
    let late = error.kind() == ErrorKind::TimedOut;
    error.after_change_if(late)
}

/// The result of [`delete`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
pub enum Deleted {
    /// It existed and was deleted.
    Done(SubvolId),
    /// No subvolume had this name or id; only with
    /// [`DeleteOptions::absent_is_success`].
    WasAbsent,
}

impl Deleted {
    /// The id of the subvolume that this call deleted.
    #[must_use]
    pub fn id(self) -> Option<SubvolId> {
        match self {
            Self::Done(id) => Some(id),
            Self::WasAbsent => None,
        }
    }
}

/// The kernel refuses to delete what it is sending, and a dropped async send takes a moment to end.
fn destroy_by_id(fs: BorrowedFd<'_>, id: u64) -> Result<(), Errno> {
    #[cfg(feature = "tokio")]
    for _ in 0..1000 {
        if !crate::asynchronous::SENDS.has_dropped_calls() {
            break;
        }
        match uapi::snap_destroy_by_id(fs, id) {
            Err(Errno::EPERM) => std::thread::sleep(Duration::from_millis(5)),
            result => return result,
        }
    }
    uapi::snap_destroy_by_id(fs, id)
}

/// Deletes the subvolume `name` in the directory `parent`.
///
/// The kernel deletes a mounted subvolume without a warning, so this first
/// searches the mount tables of all mount namespaces that the caller can see.
/// It can miss namespaces of processes that the caller may not inspect, and a
/// mount made at the same moment. `/proc` must be mounted. A caller in a chroot
/// below the mount needs a `/proc` that shows a process outside of the chroot.
/// The search grows with the number of processes; [`delete_many`] makes one for all names.
///
/// Deletes exactly the subvolume that was checked, by its id, even if the name
/// is exchanged meanwhile (by name before Linux 5.7).
///
/// # Errors
///
/// [`ErrorKind::NotFound`], [`ErrorKind::NotSubvolume`],
/// [`ErrorKind::Mounted`] (with [`Error::mounts`]), [`ErrorKind::NoProc`] if
/// `/proc` does not tell where it is mounted, [`ErrorKind::NotEmpty`] if
/// subvolumes are nested in it, [`ErrorKind::Permission`] also for the default
/// subvolume and one that is being sent.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`, or ownership and mount option `user_subvol_rm_allowed`; in
/// that case a read-only subvolume must be made writable first.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{DeleteOptions, Subvolume};
///
/// let store = Subvolume::open("/srv/store1")?;
/// btrfs_ops::delete(&store, "data.1", &DeleteOptions::new())?;
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs subvolume delete")]
#[doc(alias = "BTRFS_IOC_SNAP_DESTROY_V2")]
pub fn delete(
    parent: impl AsFd,
    name: impl AsRef<OsStr>,
    options: &DeleteOptions,
) -> Result<Deleted> {
    let (parent, name) = (parent.as_fd(), name.as_ref());
    let (shown, name) = (|| target_in(parent, name), name.to_owned());
    options.bounded_on(parent, shown, move |parent, options| {
        delete_in(parent, &name, options)
    })
}

/// Deletes several subvolumes of the directory `parent`, with one search of the mount tables. The waiting that
/// `options` request is done once, at the end.
///
/// # Errors
///
/// As [`delete`]. It stops at the first error.
///
/// # Privileges
///
/// As [`delete`].
pub fn delete_many<N: AsRef<OsStr>>(
    parent: impl AsFd,
    names: impl IntoIterator<Item = N>,
    options: &DeleteOptions,
) -> Result<Vec<Deleted>> {
    let parent = parent.as_fd();
    let names = Vec::from_iter(names.into_iter().map(|name| name.as_ref().to_owned()));
    let deletion = move |parent: BorrowedFd<'_>, options: &DeleteOptions| {
        let (mut mounts, each) = (Mounts::default(), options.without_waiting());
        let (mut done, mut ids) = (Vec::new(), Vec::new());
        for name in &names {
            let deleted = delete_checked(parent, name, &each, &mut mounts)
                .map_err(|error| error.after_change_if(!ids.is_empty()))?;
            ids.extend(deleted.id());
            done.push(deleted);
        }
        wait(parent, &ids, options).map(|()| done)
    };
    options.bounded_on(parent, || target(parent), deletion)
}

/// [`delete`] on the calling thread.
pub(crate) fn delete_in(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    options: &DeleteOptions,
) -> Result<Deleted> {
    delete_checked(parent, name, options, &mut Mounts::default())
}

fn delete_checked(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    options: &DeleteOptions,
    mounts: &mut Mounts,
) -> Result<Deleted> {
    let op = Request::Delete.op();
    let bytes = check_name(op, name)?;
    let shown = || target_in(parent, name);
    let not_subvolume = || Error::message(ErrorKind::NotSubvolume, op, shown(), "not a subvolume");
    let child = match openat(parent, name, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty()) {
        Ok(child) => child,
        Err(Errno::ENOENT) if options.absent_is_success => return Ok(Deleted::WasAbsent),
        Err(Errno::ENOTDIR | Errno::ELOOP) => return Err(not_subvolume()),
        Err(errno) => return Err(Error::os(op, shown(), errno)),
    };
    match what_is(child.as_fd()).map_err(|errno| Error::os(op, shown(), errno))? {
        What::Subvolume => {}
        What::Inside => return Err(not_subvolume()),
        What::OtherFileSystem => {
            let text = "not on a Btrfs file system";
            return Err(Error::message(ErrorKind::NotBtrfs, op, shown(), text));
        }
    }
    // Something else may be mounted on the name. Then this is not the subvolume
    // with this name in `parent`.
    let id = subvolume::containing(&child)?;
    guard(parent, id, Some(child.as_fd()), options, mounts, &shown)?;
    let result = match destroy_by_id(parent, id.get()) {
        // Before Linux 5.7, through an id-mapped mount, and with a path beyond PATH_MAX.
        Err(Errno::ENOTTY | Errno::EOPNOTSUPP | Errno::ENAMETOOLONG) => {
            uapi::snap_destroy(parent, bytes)
        }
        other => other,
    };
    // The cleaner would wait for this descriptor.
    drop(child);
    finish(parent, id, result, options, shown)
}

/// Deletes the subvolume at `path`: [`delete`] in the directory that contains
/// it.
///
/// # Errors
///
/// As [`delete`]. With [`DeleteOptions::absent_is_success`] the directory must
/// still exist.
pub fn delete_path(path: impl AsRef<Path>, options: &DeleteOptions) -> Result<Deleted> {
    let path = path.as_ref();
    let (shown, path) = (|| path.display().to_string(), path.to_owned());
    options.bounded(shown, move |options| {
        let (parent, name) = subvolume::split(Request::Delete.op(), &path)?;
        delete_in(parent.as_fd(), name, options)
    })
}

/// Deletes the subvolume `id` of the file system of `fs`, whatever its path is.
///
/// # Errors
///
/// As [`delete`].
///
/// # Privileges
///
/// As [`delete`]; and `CAP_SYS_ADMIN` to find its mounts, unless
/// [`DeleteOptions::even_while_mounted`] is given.
///
/// # Kernel support
///
/// Linux 5.7.
#[doc(alias = "BTRFS_SUBVOL_SPEC_BY_ID")]
pub fn delete_by_id(fs: impl AsFd, id: SubvolId, options: &DeleteOptions) -> Result<Deleted> {
    let fs = fs.as_fd();
    let deletion = move |fs: BorrowedFd<'_>, options: &DeleteOptions| {
        let shown = || id_in(id, fs);
        guard(fs, id, None, options, &mut Mounts::default(), &shown)?;
        let answer = destroy_by_id(fs, id.get());
        finish(fs, id, answer, options, shown)
    };
    options.bounded_on(fs, || id_in(id, fs), deletion)
}

impl Subvolume {
    /// Deletes this subvolume, whatever its current name is: see
    /// [`delete_by_id`].
    ///
    /// # Errors
    ///
    /// As [`delete`]; [`ErrorKind::Mounted`] also if its parent directory cannot
    /// be reached because it was opened through a mount of itself.
    pub fn delete(self, options: &DeleteOptions) -> Result<Deleted> {
        let shown = target(self.as_fd());
        options.bounded(|| shown, move |options| self.delete_itself(options))
    }

    fn delete_itself(self, options: &DeleteOptions) -> Result<Deleted> {
        let op = Request::Delete.op();
        let id = self.id()?;
        let name = target(self.as_fd());
        let shown = || name.clone();
        let mounts = &mut Mounts::default();
        guard(
            self.as_fd(),
            id,
            Some(self.as_fd()),
            options,
            mounts,
            &shown,
        )?;
        // The cleaner waits until the last descriptor of the subvolume is
        // closed, so the wait needs a descriptor of something else.
        let parent = openat(&self, "..", DIRECTORY, Mode::empty())
            .map_err(|errno| Error::os(op, shown(), errno))?;
        if filesystem_info(&parent).ok().map(|fs| fs.fsid) != Some(filesystem_info(&self)?.fsid) {
            let text = "it is the root of the mount it was opened through; delete it by id";
            return Err(Error::message(ErrorKind::Mounted, op, shown(), text));
        }
        let result = destroy_by_id(self.as_fd(), id.get());
        drop(self);
        finish(parent.as_fd(), id, result, options, shown)
    }
}

/// The mounts of the directory `dir`, or of anything in it, in all mount namespaces that the caller can see.
///
/// # Errors
///
/// [`ErrorKind::NoProc`] if `/proc` does not tell.
pub fn mounts_below(dir: impl AsFd) -> Result<Vec<MountedAt>> {
    let dir = dir.as_fd();
    let found = mounts::path_below_top_level(dir).and_then(|path| Mounts::default().of(dir, &path));
    found.map_err(|why| {
        Error::message(
            ErrorKind::NoProc,
            "find mounts",
            target(dir),
            why.to_string(),
        )
    })
}

/// Refuses a subvolume that is mounted, or has something in it that is.
pub(crate) fn guard(
    fs: BorrowedFd<'_>,
    id: SubvolId,
    root: Option<BorrowedFd<'_>>,
    options: &DeleteOptions,
    mounts: &mut Mounts,
    shown: &dyn Fn() -> String,
) -> Result<()> {
    if options.while_mounted {
        return Ok(());
    }
    let op = Request::Delete.op();
    let blind = |why: mounts::Blind| {
        let text = format!(
            "where it is mounted cannot be told, so it is not deleted ({why}; \
             `even_while_mounted` does not look)"
        );
        Error::message(ErrorKind::NoProc, op, shown(), text)
    };
    let path: Option<PathBuf> = match (path_of_id(fs, id), root) {
        (Ok(path), _) => path,
        (Err(error), Some(root)) if error.kind() == ErrorKind::Permission => {
            Some(mounts::path_below_top_level(root).map_err(blind)?)
        }
        (Err(error), None) if error.kind() == ErrorKind::Permission => {
            return Err(Error::message(
                ErrorKind::Permission,
                op,
                shown(),
                "finding where a subvolume of this id is mounted needs CAP_SYS_ADMIN",
            ));
        }
        (Err(error), _) => return Err(error),
    };
    // No such subvolume: the kernel's error is more precise.
    let Some(path) = path else { return Ok(()) };
    let mounts = mounts.of(fs, &path).map_err(blind)?;
    if mounts.is_empty() {
        Ok(())
    } else {
        Err(Error::mounted(op, shown(), mounts))
    }
}

fn finish(
    fs: BorrowedFd<'_>,
    id: SubvolId,
    result: Result<(), Errno>,
    options: &DeleteOptions,
    shown: impl Fn() -> String,
) -> Result<Deleted> {
    let done = match result {
        // Another process was faster; the caller still wants to wait.
        Err(Errno::ENOENT) if options.absent_is_success => Deleted::WasAbsent,
        answer => {
            Request::Delete.change(fs, shown, answer)?;
            Deleted::Done(id)
        }
    };
    progressed();
    wait(fs, &[id], options).map(|()| done)
}

/// Waits for deleted subvolumes as `options` request, and tidies up the quota groups.
fn wait(fs: BorrowedFd<'_>, ids: &[SubvolId], options: &DeleteOptions) -> Result<()> {
    let begun = Instant::now();
    let waited = match options.wait {
        Wait::Deferred => return Ok(()),
        Wait::Nothing => Ok(()),
        Wait::Commit => sync(fs),
        Wait::Cleaned(timeout) => {
            let timeout = options
                .deadline
                .map_or(timeout, |at| at.saturating_duration_since(begun));
            let cleaned = |id: &SubvolId| wait_cleaned_since(fs, *id, begun, timeout);
            sync(fs).and_then(|()| ids.iter().try_for_each(cleaned))
        }
    };
    waited.map_err(Error::after_change)?;
    if let Some(newest) = ids.iter().max() {
        forget_stale_groups(fs, *newest, matches!(options.wait, Wait::Cleaned(_)));
    }
    Ok(())
}
