//! A subvolume, represented by a descriptor of its root directory.
//!
//! A snapshot needs a transaction commit (milliseconds); creating a subvolume
//! does not (tens of microseconds). Snapshots in the same directory wait for
//! each other; in different directories they share commits.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;

use crate::descriptor::{DIRECTORY, What, target, target_in, what_is};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::info::{Access, SubvolumeInfo};
use crate::quota::{is_in_group, resume_accounting};
use crate::types::{QgroupId, SubvolId, check_name};
use crate::uapi;

/// What [`Subvolume::make_writable`] does about a received UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReceivedUuid {
    /// Fail if there is one.
    Refuse,
    /// Clear it. The subvolume can no longer be the parent of incremental
    /// receives.
    Clear,
}

fn raw(qgroups: &[QgroupId]) -> Vec<u64> {
    qgroups.iter().map(|qgroup| qgroup.raw()).collect()
}

/// A subvolume, represented by a descriptor of its root directory.
///
/// The descriptor still refers to the same subvolume after it was renamed.
/// Dropping the value closes the descriptor and changes nothing on disk. It can
/// be used by several threads, because it contains only the descriptor.
#[derive(Debug)]
pub struct Subvolume {
    // Invariant: was the root directory of a subvolume when it was opened.
    fd: OwnedFd,
}

impl AsFd for Subvolume {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl From<Subvolume> for OwnedFd {
    fn from(subvolume: Subvolume) -> Self {
        subvolume.fd
    }
}

impl Subvolume {
    /// Opens the subvolume whose root directory is `path`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotFound`], [`ErrorKind::Permission`] (the directory cannot
    /// be read), [`ErrorKind::NotBtrfs`], [`ErrorKind::NotSubvolume`].
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        const OP: &str = "open subvolume";
        let path = path.as_ref();
        let fd = nix::fcntl::open(path, DIRECTORY, Mode::empty()).map_err(|errno| match errno {
            Errno::ENOTDIR => {
                let text = "not a directory";
                Error::message(
                    ErrorKind::NotSubvolume,
                    OP,
                    path.display().to_string(),
                    text,
                )
            }
            errno => Error::os(OP, path.display().to_string(), errno),
        })?;
        Self::check(OP, fd, || path.display().to_string())
    }

    /// Takes ownership of a descriptor of a subvolume's root directory.
    ///
    /// It must have been opened for reading, not with `O_PATH`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotBtrfs`], [`ErrorKind::NotSubvolume`].
    pub fn from_fd(fd: OwnedFd) -> Result<Self> {
        let target = target(fd.as_fd());
        Self::check("open subvolume", fd, || target)
    }

    /// Another descriptor of the same subvolume. There is no `Clone`, because this can fail.
    ///
    /// # Errors
    ///
    /// The process has too many open files.
    pub fn try_clone(&self) -> Result<Self> {
        let failed = |error| Error::io("open subvolume", target(self.as_fd()), error);
        let fd = self.fd.try_clone().map_err(failed)?;
        Ok(Self { fd })
    }

    fn check(op: &'static str, fd: OwnedFd, target: impl FnOnce() -> String) -> Result<Self> {
        match what_is(fd.as_fd()) {
            Ok(What::Subvolume) => Ok(Self { fd }),
            Ok(What::OtherFileSystem) => {
                let text = "not on a Btrfs file system";
                Err(Error::message(ErrorKind::NotBtrfs, op, target(), text))
            }
            Ok(What::Inside) => {
                let text = "not the root directory of a subvolume";
                Err(Error::message(ErrorKind::NotSubvolume, op, target(), text))
            }
            Err(errno) => Err(Error::os(op, target(), errno)),
        }
    }

    /// Creates an empty subvolume `name` in the directory `parent`.
    ///
    /// It is durable after [`sync`](crate::sync) or the next commit (30 s by
    /// default); creating it does not wait for one.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidName`], [`ErrorKind::AlreadyExists`],
    /// [`ErrorKind::NotBtrfs`], [`ErrorKind::ReadOnly`],
    /// [`ErrorKind::Permission`], [`ErrorKind::NoSpace`].
    ///
    /// # Privileges
    ///
    /// Write permission on `parent`, as for `mkdir`.
    ///
    /// # Kernel support
    ///
    /// Linux 3.6.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use btrfs_ops::Subvolume;
    ///
    /// let store = Subvolume::open("/srv/store1")?;
    /// let data = Subvolume::create(&store, "data")?;
    /// println!("{}", data.id()?);
    /// # Ok::<(), btrfs_ops::Error>(())
    /// ```
    #[doc(alias = "btrfs subvolume create")]
    #[doc(alias = "BTRFS_IOC_SUBVOL_CREATE_V2")]
    pub fn create(parent: impl AsFd, name: impl AsRef<OsStr>) -> Result<Self> {
        Self::create_in_qgroups(parent, name, &[])
    }

    /// Creates a subvolume like [`create`](Self::create), which is a member of
    /// these qgroups from the beginning, in addition to its own.
    ///
    /// The kernel ignores groups that do not exist, and all groups while quotas
    /// are off: [`qgroups`](crate::qgroups) lists the existing ones.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create).
    #[doc(alias = "BTRFS_SUBVOL_QGROUP_INHERIT")]
    pub fn create_in_qgroups(
        parent: impl AsFd,
        name: impl AsRef<OsStr>,
        qgroups: &[QgroupId],
    ) -> Result<Self> {
        let (parent, name) = (parent.as_fd(), name.as_ref());
        let bytes = check_name(Request::Create.op(), name)?;
        let answer = uapi::subvol_create(parent, bytes, &raw(qgroups));
        Request::Create.change(parent, || target_in(parent, name), answer)?;
        open_new(Request::Create, parent, name).map_err(Error::after_change)
    }

    /// Creates an empty subvolume at `path`: [`create`](Self::create) in the
    /// directory that contains it.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create), and [`ErrorKind::NotFound`] if the directory
    /// does not exist.
    pub fn create_path(path: impl AsRef<Path>) -> Result<Self> {
        let (parent, name) = split(Request::Create.op(), path.as_ref())?;
        Self::create(parent, name)
    }

    /// Takes a snapshot of this subvolume, as `name` in the directory `parent`.
    ///
    /// The snapshot contains everything written before, synced or not, and is
    /// durable when this returns: the kernel commits a transaction for it.
    /// Nested subvolumes are not included; an empty directory takes their
    /// place. On a frozen file system (`fsfreeze`) this blocks until it is
    /// thawed.
    ///
    /// A read-only snapshot of a received subvolume keeps its received UUID, a
    /// writable one does not.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create); [`ErrorKind::OtherFileSystem`] if `parent`
    /// is not on the same Btrfs, [`ErrorKind::Busy`] if a swap file is active
    /// in it.
    ///
    /// # Privileges
    ///
    /// Write permission on `parent`; the source must belong to the caller, or
    /// the caller has `CAP_SYS_ADMIN`.
    ///
    /// # Kernel support
    ///
    /// Linux 2.6.38.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use btrfs_ops::{Access, Subvolume};
    ///
    /// let store = Subvolume::open("/srv/store1")?;
    /// Subvolume::open("/srv/store1/data")?.snapshot(&store, "data.1", Access::ReadOnly)?;
    /// # Ok::<(), btrfs_ops::Error>(())
    /// ```
    #[doc(alias = "btrfs subvolume snapshot")]
    #[doc(alias = "BTRFS_IOC_SNAP_CREATE_V2")]
    pub fn snapshot(
        &self,
        parent: impl AsFd,
        name: impl AsRef<OsStr>,
        access: Access,
    ) -> Result<Self> {
        self.snapshot_in_qgroups(parent, name, access, &[])
    }

    /// Takes a snapshot like [`snapshot`](Self::snapshot), which is a member of
    /// these qgroups from the beginning, in addition to its own; see
    /// [`create_in_qgroups`](Self::create_in_qgroups).
    ///
    /// That can stop the kernel's accounting for the whole file system, as can any snapshot of a member. So a rescan is
    /// begun; see [`wait_quota_rescan`](crate::wait_quota_rescan). Without `CAP_SYS_ADMIN` it is not, and no limit
    /// holds until the administrator's rescan.
    ///
    /// # Errors
    ///
    /// As [`snapshot`](Self::snapshot).
    #[doc(alias = "BTRFS_SUBVOL_QGROUP_INHERIT")]
    pub fn snapshot_in_qgroups(
        &self,
        parent: impl AsFd,
        name: impl AsRef<OsStr>,
        access: Access,
        qgroups: &[QgroupId],
    ) -> Result<Self> {
        let (parent, name) = (parent.as_fd(), name.as_ref());
        let bytes = check_name(Request::Snapshot.op(), name)?;
        let read_only = access == Access::ReadOnly;
        let answer = uapi::snap_create(parent, self.as_fd(), bytes, read_only, &raw(qgroups));
        let both = || format!("{} as {}", target(self.as_fd()), target_in(parent, name));
        Request::Snapshot.change(parent, both, answer)?;
        if !qgroups.is_empty() || self.id().is_ok_and(|id| is_in_group(parent, id)) {
            resume_accounting(parent).map_err(Error::after_change)?;
        }
        open_new(Request::Snapshot, parent, name).map_err(Error::after_change)
    }

    /// Takes a snapshot at `path`: [`snapshot`](Self::snapshot) in the directory
    /// that contains it.
    ///
    /// # Errors
    ///
    /// As [`snapshot`](Self::snapshot), and [`ErrorKind::NotFound`] if the
    /// directory does not exist.
    pub fn snapshot_path(&self, path: impl AsRef<Path>, access: Access) -> Result<Self> {
        let (parent, name) = split(Request::Snapshot.op(), path.as_ref())?;
        self.snapshot(parent, name, access)
    }

    /// The state of this subvolume.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotFound`] if it has been deleted.
    ///
    /// # Kernel support
    ///
    /// Linux 4.18.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use btrfs_ops::Subvolume;
    ///
    /// let info = Subvolume::open("/srv/store1/data.1")?.info()?;
    /// if let Some(source) = info.parent_uuid {
    ///     println!("subvolume {} is a snapshot of {source}", info.id);
    /// }
    /// # Ok::<(), btrfs_ops::Error>(())
    /// ```
    #[doc(alias = "btrfs subvolume show")]
    #[doc(alias = "BTRFS_IOC_GET_SUBVOL_INFO")]
    pub fn info(&self) -> Result<SubvolumeInfo> {
        info(self)
    }

    /// The id of this subvolume. Also works if it was deleted.
    ///
    /// # Errors
    ///
    /// None is known for a descriptor of a subvolume.
    #[doc(alias = "BTRFS_IOC_INO_LOOKUP")]
    pub fn id(&self) -> Result<SubvolId> {
        containing(self)
    }

    /// Read-only or not.
    ///
    /// # Errors
    ///
    /// None is known for a descriptor of a subvolume.
    #[doc(alias = "BTRFS_IOC_SUBVOL_GETFLAGS")]
    pub fn access(&self) -> Result<Access> {
        Ok(Access::from_read_only(
            self.flags()? & uapi::SUBVOL_RDONLY != 0,
        ))
    }

    /// Makes the subvolume read-only. Commits a transaction if it was writable.
    ///
    /// Files that are open for writing stay writable: stop or freeze the
    /// writing processes first.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Permission`], [`ErrorKind::ReadOnly`] (the whole file
    /// system is).
    ///
    /// # Privileges
    ///
    /// The owner of the subvolume, or `CAP_FOWNER`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use btrfs_ops::Subvolume;
    ///
    /// Subvolume::open("/srv/store1/data")?.make_read_only()?;
    /// # Ok::<(), btrfs_ops::Error>(())
    /// ```
    #[doc(alias = "btrfs property set ro")]
    #[doc(alias = "BTRFS_IOC_SUBVOL_SETFLAGS")]
    pub fn make_read_only(&self) -> Result<()> {
        let flags = self.flags()?;
        if flags & uapi::SUBVOL_RDONLY == 0 {
            self.set_flags(flags | uapi::SUBVOL_RDONLY)?;
        }
        Ok(())
    }

    /// Makes the subvolume writable. Commits a transaction if it was read-only.
    ///
    /// The kernel keeps the received UUID, and a later incremental receive
    /// would take the changed subvolume for the sender's original. So a
    /// subvolume with a received UUID is refused, or the UUID is cleared. To
    /// get something writable, a writable [`snapshot`](Self::snapshot) is
    /// better: it keeps the parent for incremental receives, and has no
    /// received UUID itself.
    ///
    /// The kernel clears a UUID only on a writable subvolume, so this takes two
    /// steps. If the second one fails, the error says so, and the subvolume is
    /// writable with its UUID.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ReceivedUuidSet`]; [`ErrorKind::Permission`] also while it
    /// is being sent.
    ///
    /// # Privileges
    ///
    /// The owner of the subvolume, or `CAP_FOWNER`.
    #[doc(alias = "BTRFS_IOC_SET_RECEIVED_SUBVOL")]
    pub fn make_writable(&self, received: ReceivedUuid) -> Result<()> {
        let origin = self.info()?.received_uuid;
        if let (Some(uuid), ReceivedUuid::Refuse) = (origin, received) {
            return Err(Error::message(
                ErrorKind::ReceivedUuidSet,
                Request::SetFlags.op(),
                target(self.as_fd()),
                format!(
                    "it was received from {uuid}; take a writable snapshot instead, or clear the \
                     received uuid"
                ),
            ));
        }
        let flags = self.flags()?;
        if flags & uapi::SUBVOL_RDONLY != 0 {
            self.set_flags(flags & !uapi::SUBVOL_RDONLY)?;
        }
        if origin.is_some() {
            let fd = self.as_fd();
            Request::SetReceived
                .change(fd, || target(fd), uapi::set_received(fd, [0; 16], 0))
                .map_err(|error| error.after_change_if(flags & uapi::SUBVOL_RDONLY != 0))?;
        }
        Ok(())
    }

    fn flags(&self) -> Result<u64> {
        let fd = self.as_fd();
        Request::GetFlags.query(fd, uapi::subvol_getflags(fd))
    }

    fn set_flags(&self, flags: u64) -> Result<()> {
        let fd = self.as_fd();
        Request::SetFlags.change(fd, || target(fd), uapi::subvol_setflags(fd, flags))
    }
}

/// Tells whether `path` is the root directory of a subvolume.
///
/// False for anything else that exists, on any file system, and for the empty
/// directory in a snapshot in place of a nested subvolume.
///
/// # Errors
///
/// [`ErrorKind::NotFound`], [`ErrorKind::Permission`] of the path itself.
pub fn is_subvolume(path: impl AsRef<Path>) -> Result<bool> {
    const OP: &str = "is subvolume";
    let path = path.as_ref();
    let wrap = |errno| Error::os(OP, path.display().to_string(), errno);
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
    let fd = nix::fcntl::open(path, flags, Mode::empty()).map_err(wrap)?;
    Ok(what_is(fd.as_fd()).map_err(wrap)? == What::Subvolume)
}

/// The state of the subvolume that contains `fd`, which can be any file in it.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`]; [`ErrorKind::NotFound`] if the subvolume has been
/// deleted; [`ErrorKind::NotSubvolume`] for the empty directory in a snapshot
/// in place of a nested subvolume.
///
/// # Kernel support
///
/// Linux 4.18.
#[doc(alias = "BTRFS_IOC_GET_SUBVOL_INFO")]
pub fn info(fd: impl AsFd) -> Result<SubvolumeInfo> {
    let fd = fd.as_fd();
    let args = Request::Info.query(fd, uapi::subvol_info(fd))?;
    Ok(SubvolumeInfo::from_args(&args))
}

/// The id of the subvolume that contains `fd`.
pub(crate) fn containing(fd: impl AsFd) -> Result<SubvolId> {
    let fd = fd.as_fd();
    let id = Request::Info.query(fd, uapi::containing_tree(fd))?;
    Ok(SubvolId::from_kernel(id))
}

/// The id of the subvolume that contains `fd`: a descriptor of any file or
/// directory, but not opened with `O_PATH`, which does not support ioctls.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`].
#[doc(alias = "BTRFS_IOC_INO_LOOKUP", alias = "rootid")]
pub fn subvolume_id(fd: impl AsFd) -> Result<SubvolId> {
    containing(fd)
}

/// Opens the subvolume that was just created in `parent`.
pub(crate) fn open_new(
    request: Request,
    parent: BorrowedFd<'_>,
    name: &OsStr,
) -> Result<Subvolume> {
    let flags = DIRECTORY | OFlag::O_NOFOLLOW;
    let fd = openat(parent, name, flags, Mode::empty()).map_err(|errno| {
        let target = format!(
            "{} (made, but it cannot be opened)",
            target_in(parent, name)
        );
        Error::os(request.op(), target, errno)
    })?;
    Subvolume::check(request.op(), fd, || target_in(parent, name))
}

/// Opens the directory of `path` and returns the last name in it. Works on the
/// bytes, because `Path` would drop a trailing `.` and hide a wrong name.
pub(crate) fn split<'a>(op: &'static str, path: &'a Path) -> Result<(OwnedFd, &'a OsStr)> {
    let bytes = path.as_os_str().as_bytes();
    let end = bytes
        .iter()
        .rposition(|&b| b != b'/')
        .map_or(0, |last| last + 1);
    let start = bytes[..end]
        .iter()
        .rposition(|&b| b == b'/')
        .map_or(0, |slash| slash + 1);
    let name = OsStr::from_bytes(&bytes[start..end]);
    check_name(op, name)?;
    let parent = match OsStr::from_bytes(&bytes[..start]) {
        empty if empty.is_empty() => Path::new("."),
        parent => Path::new(parent),
    };
    let fd = nix::fcntl::open(parent, DIRECTORY, Mode::empty())
        .map_err(|errno| Error::os(op, parent.display().to_string(), errno))?;
    Ok((fd, name))
}
