//! Mounting and unmounting.

use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::mount::{MntFlags, umount2};
use nix::sys::stat::Mode;

use super::btrfs::{Fsid, devices_of, find_btrfs};
use super::copies::mounted_copy;
use super::mount::{DeviceNumber, Mount, has_option};
use super::source::check_device;
use super::table::{mount_id, table};
use crate::error::{Error, ErrorKind, Result};
use crate::{Outcome, holders, sys};

const MOUNT: &str = "mount";
const UNMOUNT: &str = "unmount";
const DRBD_MAJOR: u32 = 147;
/// How long a DRBD device that is already Primary may take to become writable.
const DRBD_WRITABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How to mount. By default: the top level (`subvolid=5`), whatever the default
/// subvolume is, writable, on an empty directory.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct MountOptions {
    pub(super) subvolume: Option<PathBuf>,
    pub(super) subvolid: Option<String>,
    pub(super) read_only: bool,
    /// `MOUNT_ATTR_*`, except read-only.
    pub(super) attributes: u32,
    over_content: bool,
    pub(super) more: Vec<(String, Option<String>)>,
}

impl MountOptions {
    /// The defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Mounts this subvolume, by its path below the top level.
    pub fn subvolume(mut self, path: impl Into<PathBuf>) -> Self {
        self.subvolume = Some(path.into());
        self
    }

    /// Makes superblock and mount read-only. Btrfs may still write to the device
    /// to replay its log.
    pub fn read_only(mut self) -> Self {
        self.read_only = true;
        self
    }

    /// Does not update access times.
    pub fn no_atime(self) -> Self {
        self.fstab("noatime")
    }

    /// Accepts a target directory with entries, which the mount hides.
    pub fn over_content(mut self) -> Self {
        self.over_content = true;
        self
    }

    /// Passes another option to Btrfs, e.g. `commit` with `5`, or a flag with
    /// `None`. See btrfs(5).
    pub fn option(mut self, key: impl Into<String>, value: Option<&str>) -> Self {
        self.more.push((key.into(), value.map(str::to_owned)));
        self
    }

    /// Whether `mount` shows the subvolume that these options select.
    #[must_use]
    pub fn selects(&self, mount: &Mount) -> bool {
        let by_path = mount.root == self.root();
        // The kernel takes 0 for the top level.
        match self.subvolid.as_ref().filter(|id| *id != "0") {
            Some(id) => {
                has_option(&mount.super_options, format!("subvolid={id}").as_bytes())
                    && (by_path || self.subvolume.is_none())
            }
            None => by_path,
        }
    }

    /// The subvolume's path from the top level, as in a mount table; `/` if none is selected by path.
    #[must_use]
    pub fn root(&self) -> PathBuf {
        let wanted = self.subvolume.as_deref().unwrap_or(Path::new(""));
        let parts = wanted
            .components()
            .filter(|part| matches!(part, Component::Normal(_)));
        Path::new("/").join(parts.collect::<PathBuf>())
    }
}

/// The result of [`mount_btrfs`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mounted {
    /// Whether it was mounted now or before.
    pub outcome: Outcome,
    /// The file system.
    pub fsid: Fsid,
    /// The mount's line in the mount table.
    pub mount: Mount,
}

/// Mounts the Btrfs on the block device `device` at the directory `target`.
///
/// The mount is created first, then checked (it is a Btrfs, and the kernel uses
/// exactly this device), and then attached to `target`. It is a success if the
/// same subvolume is already mounted there with the same access. Blocks as long
/// as the kernel needs: it may read a lot and replay a log. Waits up to 10 s
/// for a DRBD device that is Primary, but not writable yet.
///
/// # Errors
///
/// [`ErrorKind::NotBlockDevice`] for anything but the absolute path of a block
/// device; labels and UUIDs are refused, also as links. [`ErrorKind::NotReady`]
/// for a DRBD device that is Secondary. [`ErrorKind::WrongFileSystem`] if there
/// is no Btrfs on it, or the kernel took another device for it.
/// [`ErrorKind::AlreadyMounted`] if something else is at `target`, or a copy of
/// the file system, with its UUID, is mounted. [`ErrorKind::NotFound`],
/// [`ErrorKind::NotDirectory`], [`ErrorKind::NotEmpty`] for the target.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
///
/// # Kernel support
///
/// Linux 5.2.
#[doc(alias = "fsopen", alias = "fsmount", alias = "move_mount")]
pub fn mount_btrfs(device: &Path, target: &Path, options: &MountOptions) -> Result<Mounted> {
    let number = check_device(MOUNT, device)?;
    let shown = || format!("{} at {}", device.display(), target.display());
    let refuse = |kind, text: String| Err(Error::message(kind, MOUNT, shown(), text));
    if let Some(wanted) = &options.subvolume
        && wanted.components().any(|part| part == Component::ParentDir)
    {
        let text = format!("subvolume {} contains '..'", wanted.display());
        return refuse(ErrorKind::InvalidArgument, text);
    }
    let place = open_directory(MOUNT, target)?;
    if let Some(there) = mount_rooted_at(place.as_fd())? {
        return same(&there, number, options, &place).map_or_else(
            || {
                let text = format!(
                    "{} of {} {} is mounted there",
                    crate::shown(&there.root),
                    crate::shown(&there.fs_type),
                    crate::shown(&there.source)
                );
                refuse(ErrorKind::AlreadyMounted, text)
            },
            |fsid| {
                Ok(Mounted {
                    outcome: Outcome::AlreadyThere,
                    fsid,
                    mount: there.clone(),
                })
            },
        );
    }
    if !options.over_content && !is_empty(target)? {
        let text = "the target directory is not empty, and the mount would hide its entries";
        return refuse(ErrorKind::NotEmpty, text.into());
    }
    let Some(on_device) = find_btrfs(device)? else {
        return refuse(
            ErrorKind::WrongFileSystem,
            "there is no Btrfs on the device".into(),
        );
    };
    // Since Linux 6.7 the mount would succeed, under a random UUID.
    if let Some(copy) = mounted_copy(on_device.fsid, number)? {
        return refuse(ErrorKind::AlreadyMounted, copy.to_string());
    }

    let mount = make_when_writable(device, number, options)?;
    let root = openat(
        &mount,
        ".",
        OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
    .map_err(|errno| Error::os(MOUNT, shown(), errno))?;
    let fsid = sys::btrfs_fsid(root.as_fd())
        .map(Fsid::from_bytes)
        .map_err(|errno| {
            Error::os(MOUNT, shown(), errno).with_text("what was mounted is not Btrfs")
        })?;
    // Otherwise the mount would stay busy until this function returns.
    drop(root);
    if fsid != on_device.fsid {
        let text = format!(
            "the kernel mounted {fsid}, but the device holds {}",
            on_device.fsid
        );
        return refuse(ErrorKind::WrongFileSystem, text);
    }
    if !devices_of(fsid)?.contains(&number) {
        let text = format!("the kernel uses another device for {fsid}, which has the same UUID");
        return refuse(ErrorKind::WrongFileSystem, text);
    }
    sys::move_mount(mount.as_fd(), place.as_fd())
        .map_err(|errno| Error::os(MOUNT, shown(), errno).with_text("cannot attach the mount"))?;
    let id = mount_id(mount.as_fd()).map_err(Error::after_change)?;
    let mount = table()
        .map_err(Error::after_change)?
        .into_iter()
        .find(|row| Some(row.id) == id)
        .ok_or_else(|| {
            let text = "mounted, but it is not in the mount table: something else unmounted it";
            Error::message(ErrorKind::Other, MOUNT, shown(), text).after_change()
        })?;
    Ok(Mounted {
        outcome: Outcome::Done,
        fsid,
        mount,
    })
}

/// Opens the top-level directory of the Btrfs on `device`, through a mount that is attached nowhere and ends when the
/// descriptor is closed.
///
/// # Errors
///
/// As [`mount_btrfs`] for the device.
pub fn open_top_level(device: &Path) -> Result<OwnedFd> {
    open_detached(device, check_device(MOUNT, device)?, &MountOptions::new())
}

/// Like [`open_top_level`], but writes nothing to `device`. After a crash it therefore shows the last commit, without
/// what only the log tree has.
///
/// # Errors
///
/// As [`mount_btrfs`] for the device.
///
/// # Kernel support
///
/// Linux 5.9.
pub fn open_top_level_read_only(device: &Path) -> Result<OwnedFd> {
    let number = check_device(MOUNT, device)?;
    if let Some(on_device) = find_btrfs(device)?
        && let Some(copy) = mounted_copy(on_device.fsid, number)?
    {
        let (shown, text) = (device.display().to_string(), copy.to_string());
        return Err(Error::message(
            ErrorKind::AlreadyMounted,
            MOUNT,
            shown,
            text,
        ));
    }
    let options = MountOptions::new()
        .read_only()
        .option("rescue", Some("nologreplay"));
    open_detached(device, number, &options)
}

fn open_detached(device: &Path, number: DeviceNumber, options: &MountOptions) -> Result<OwnedFd> {
    let mount = make_when_writable(device, number, options)?;
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    openat(&mount, ".", flags, Mode::empty())
        .map_err(|errno| Error::os(MOUNT, device.display().to_string(), errno))
}

/// Whether the mount at the target is the requested one; returns its fsid then.
fn same(
    there: &Mount,
    device: DeviceNumber,
    options: &MountOptions,
    place: &OwnedFd,
) -> Option<Fsid> {
    let matches = there.fs_type == "btrfs"
        && options.selects(there)
        && there.is_read_only() == options.read_only;
    if !matches {
        return None;
    }
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let root = openat(place, ".", flags, Mode::empty()).ok()?;
    let fsid = sys::btrfs_fsid(root.as_fd()).map(Fsid::from_bytes).ok()?;
    devices_of(fsid).ok()?.contains(&device).then_some(fsid)
}

/// DRBD 8.4 announces the role Primary before it clears the device's read-only flag. A program
/// that mounts on that event would otherwise sometimes fail with `EACCES`.
fn make_when_writable(
    device: &Path,
    number: DeviceNumber,
    options: &MountOptions,
) -> Result<OwnedFd> {
    let deadline = Instant::now() + DRBD_WRITABLE_TIMEOUT;
    loop {
        match make(device, options) {
            Err(error)
                if number.major == DRBD_MAJOR
                    && error.raw_os_error() == Some(Errno::EACCES as i32)
                    && Instant::now() < deadline =>
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            result => return result,
        }
    }
}

/// Creates a mount that is not attached yet.
fn make(device: &Path, options: &MountOptions) -> Result<OwnedFd> {
    let shown = || device.display().to_string();
    let c_string = |bytes: &[u8]| {
        CString::new(bytes).map_err(|_| {
            let text = "an option contains a NUL byte";
            Error::message(ErrorKind::InvalidArgument, MOUNT, shown(), text)
        })
    };
    let fs = sys::fsopen(c"btrfs").map_err(|errno| match errno {
        Errno::ENODEV => Error::os(MOUNT, shown(), errno)
            .with_kind(ErrorKind::Unsupported)
            .with_text("this kernel has no Btrfs, or its module is not loaded"),
        errno => Error::os(MOUNT, shown(), errno),
    })?;
    // The kernel has more information than the errno.
    let explain = |what: &str, errno: Errno| {
        let said = kernel_log(&fs);
        let text = if said.is_empty() {
            what.to_owned()
        } else {
            format!("{what}: {said}")
        };
        Error::os(MOUNT, shown(), errno).with_text(text)
    };
    let set = |key: &str, value: Option<&OsStr>| {
        let key_c = c_string(key.as_bytes())?;
        let value = value.map(|value| c_string(value.as_bytes())).transpose()?;
        sys::fsconfig_set(fs.as_fd(), &key_c, value.as_deref())
            .map_err(|errno| explain(&format!("option {key}"), errno))
    };
    set("source", Some(device.as_os_str()))?;
    if options.subvolume.is_some() {
        set("subvol", Some(options.root().as_os_str()))?;
    }
    match (&options.subvolid, &options.subvolume) {
        (Some(id), _) => set("subvolid", Some(OsStr::new(id)))?,
        (None, None) => set("subvolid", Some(OsStr::new("5")))?,
        (None, Some(_)) => {}
    }
    if options.read_only {
        set("ro", None)?;
    }
    for (key, value) in &options.more {
        set(key, value.as_deref().map(OsStr::new))?;
    }
    sys::fsconfig_create(fs.as_fd()).map_err(|errno| {
        let error = explain("the kernel refused", errno);
        match (errno, &options.subvolume) {
            (Errno::EEXIST, _) => error.with_kind(ErrorKind::AlreadyMounted).with_text(
                "another device with the same UUID is mounted; with DRBD that is its backing disk",
            ),
            (Errno::ENOENT, Some(path)) => {
                error.with_text(format!("there is no subvolume {}", path.display()))
            }
            _ => error,
        }
    })?;
    let mut attributes = options.attributes;
    if options.read_only {
        attributes |= sys::MOUNT_ATTR_RDONLY;
    }
    sys::fsmount(fs.as_fd(), attributes).map_err(|errno| explain("cannot make a mount", errno))
}

/// The kernel's messages for this context, without the prefix for their level.
pub(super) fn kernel_log(fs: &OwnedFd) -> String {
    let Ok(fs) = fs.try_clone() else {
        return String::new();
    };
    let mut fs = File::from(fs);
    let mut lines = Vec::new();
    let mut line = [0u8; 1024];
    // One line each time, then ENODATA.
    while let Ok(length @ 1..) = fs.read(&mut line) {
        let text = String::from_utf8_lossy(&line[..length]);
        let text = text.trim_end();
        lines.push(
            text.split_once(' ')
                .map_or(text, |(_, rest)| rest)
                .to_owned(),
        );
    }
    lines.join("; ")
}

/// Unmounts the file system at `target`; if there are several, the last one.
///
/// Never lazily and never by force. When it returns, the mount is gone; if it
/// was the last mount of its file system in all mount namespaces, all data is
/// on the device. Mounts in other namespaces stay; [`holders::of_device`] lists
/// them.
///
/// # Errors
///
/// [`ErrorKind::Busy`] with [`Error::holders`]; nothing was changed then.
/// [`ErrorKind::NotFound`] if there is no such path, which the cleanup after a
/// failed mount should accept. It is not an error if nothing is mounted there.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
pub fn unmount(target: &Path) -> Result<Outcome> {
    unmount_or(target, |path, error| match holders::of_mount(path) {
        Ok(holders) if holders.iter().any(|holder| holder.blocks_unmount()) => {
            let blocks = |holder: &holders::Holder| holder.blocks_unmount();
            error.with_holders(holders.into_iter().filter(blocks).collect())
        }
        Ok(_) => error.with_text("no holder was found; it may have gone meanwhile"),
        Err(why) => error.with_text(format!("who holds it cannot be found ({why})")),
    })
}

/// Like [`unmount`], for callers that try again: it does not search all processes for the holders, which may take seconds.
///
/// # Errors
///
/// As [`unmount`], but [`Error::holders`] is empty.
pub fn try_unmount(target: &Path) -> Result<Outcome> {
    unmount_or(target, |_, error| error)
}

fn unmount_or(target: &Path, busy: impl FnOnce(&Path, Error) -> Error) -> Result<Outcome> {
    // Resolved once, so that the checked path is the one that is unmounted.
    let path = fs::canonicalize(target).map_err(Error::path(UNMOUNT, target))?;
    if !table()?.iter().any(|mount| mount.mount_point == path) {
        return Ok(Outcome::AlreadyThere);
    }
    match umount2(&path, MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) => Ok(Outcome::Done),
        Err(errno @ Errno::EBUSY) => {
            let error = Error::os(UNMOUNT, path.display().to_string(), errno);
            Err(busy(&path, error))
        }
        Err(errno) => Err(Error::os(UNMOUNT, path.display().to_string(), errno)),
    }
}

/// Opens a directory without keeping it busy for reading.
fn open_directory(op: &'static str, path: &Path) -> Result<OwnedFd> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    nix::fcntl::open(path, flags, Mode::empty()).map_err(|errno| {
        let error = Error::os(op, path.display().to_string(), errno);
        match errno {
            Errno::ENOENT => error.with_text("the target directory does not exist"),
            _ => error,
        }
    })
}

/// The mount that has `fd` as its root directory, if any.
fn mount_rooted_at(fd: BorrowedFd<'_>) -> Result<Option<Mount>> {
    let id = mount_id(fd)?;
    let link = PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    let path = fs::read_link(&link).map_err(Error::path("read", &link))?;
    let row = table()?.into_iter().find(|mount| Some(mount.id) == id);
    Ok(row.filter(|mount| mount.mount_point == path))
}

fn is_empty(directory: &Path) -> Result<bool> {
    let mut entries = fs::read_dir(directory).map_err(Error::path(MOUNT, directory))?;
    Ok(entries.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subvolume_option_is_normalized_to_an_absolute_mount_root() {
        for (subvolume, root) in [
            ("a/b", "/a/b"),
            ("/a/b/", "/a/b"),
            ("./a", "/a"),
            ("/", "/"),
            ("", "/"),
        ] {
            assert_eq!(
                MountOptions::new().subvolume(subvolume).root(),
                Path::new(root)
            );
        }
        assert_eq!(MountOptions::new().root(), Path::new("/"));
    }
}
