//! Functions for a whole file system: identity, devices, space, commits.

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;

use crate::deadline::within_on;
use crate::descriptor::{id_in, is_btrfs, target};
use crate::error::{Error, ErrorKind, Request, Result};
use crate::roots::is_live_or_pending;
use crate::types::{Bytes, Generation, SubvolId, Uuid};
use crate::uapi;

/// Identity and geometry (`struct btrfs_ioctl_fs_info_args`).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct FilesystemInfo {
    /// UUID of the file system. To find out whether two descriptors are on the
    /// same file system, compare this, not `st_dev`.
    pub fsid: Uuid,
    /// Last committed transaction; `None` before Linux 5.10.
    pub generation: Option<Generation>,
    /// The label, as bytes; empty if there is none.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub label: OsString,
    /// Number of devices.
    pub devices: u64,
    /// Size of a metadata node.
    pub node_size: Bytes,
    /// Size of a sector.
    pub sector_size: Bytes,
}

/// Reads identity and geometry of the file system that `fd` is on.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`].
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::Subvolume;
///
/// let store = Subvolume::open("/srv/store1")?;
/// println!("uuid: {}", btrfs_ops::filesystem_info(&store)?.fsid);
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs filesystem show")]
#[doc(alias = "BTRFS_IOC_FS_INFO")]
pub fn filesystem_info(fd: impl AsFd) -> Result<FilesystemInfo> {
    let fd = fd.as_fd();
    let request = Request::FilesystemInfo;
    let args = request.query(fd, uapi::fs_info(fd, uapi::FS_INFO_FLAG_GENERATION))?;
    let fsid = Uuid::from_bytes(args.fsid).ok_or_else(|| {
        Error::message(
            ErrorKind::Malformed,
            request.op(),
            target(fd),
            "the fsid is zero",
        )
    })?;
    // The kernel returns the flags that it knows and has answered.
    let answered = args.flags & uapi::FS_INFO_FLAG_GENERATION != 0;
    Ok(FilesystemInfo {
        fsid,
        generation: answered.then_some(Generation(args.generation)),
        label: label(fd)?,
        devices: args.num_devices,
        node_size: Bytes(args.nodesize.into()),
        sector_size: Bytes(args.sectorsize.into()),
    })
}

/// Reads the label; empty if there is none.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`].
#[doc(alias = "BTRFS_IOC_GET_FSLABEL")]
pub fn label(fd: impl AsFd) -> Result<OsString> {
    let fd = fd.as_fd();
    require_btrfs(fd)?;
    let bytes = Request::Label.query(fd, uapi::get_label(fd))?;
    Ok(OsString::from_vec(bytes))
}

/// Changes the label; an empty one removes it. Commits a transaction.
///
/// # Errors
///
/// [`ErrorKind::InvalidName`] if it is longer than 255 bytes or contains a NUL
/// or newline; [`ErrorKind::ReadOnly`].
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
#[doc(alias = "BTRFS_IOC_SET_FSLABEL")]
pub fn set_label(fd: impl AsFd, label: impl AsRef<OsStr>) -> Result<()> {
    let (fd, label) = (fd.as_fd(), label.as_ref());
    let bytes = label.as_bytes();
    if bytes.len() > 255 || bytes.iter().any(|b| matches!(b, 0 | b'\n')) {
        let text = "a label has at most 255 bytes, and no NUL or newline";
        let shown = label.display().to_string();
        return Err(Error::message(
            ErrorKind::InvalidName,
            Request::Label.op(),
            shown,
            text,
        ));
    }
    require_btrfs(fd)?;
    Request::Label.change(fd, || target(fd), uapi::set_label(fd, bytes))
}

/// Other file systems have the same ioctl numbers for their labels.
fn require_btrfs(fd: BorrowedFd<'_>) -> Result<()> {
    if is_btrfs(fd) == Some(true) {
        return Ok(());
    }
    let text = "not on a Btrfs file system";
    Err(Error::message(
        ErrorKind::NotBtrfs,
        Request::Label.op(),
        target(fd),
        text,
    ))
}

/// One device of a file system.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Device {
    /// Its number in the file system.
    pub id: u64,
    /// Its UUID in the file system.
    pub uuid: Option<Uuid>,
    /// Its path as the kernel knows it; `None` if the device is missing. It may
    /// differ from the path that was given to `mount`.
    #[cfg_attr(feature = "serde", serde(with = "crate::text::option"))]
    pub path: Option<PathBuf>,
    /// The size that Btrfs uses.
    pub total: Bytes,
    /// The part that is allocated to block groups.
    pub allocated: Bytes,
}

/// Lists the devices of the file system that `fd` is on.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`].
#[doc(alias = "BTRFS_IOC_DEV_INFO")]
pub fn devices(fd: impl AsFd) -> Result<Vec<Device>> {
    let fd = fd.as_fd();
    let fs = Request::FilesystemInfo.query(fd, uapi::fs_info(fd, 0))?;
    // Device 0 exists while a device is being replaced.
    devices_between(fd, 0, fs.max_id)
}

pub(crate) fn devices_between(fd: BorrowedFd<'_>, least: u64, most: u64) -> Result<Vec<Device>> {
    let mut devices = Vec::new();
    // There are gaps in the numbers where devices were removed.
    for id in least..=most {
        let args = match uapi::dev_info(fd, id) {
            Err(Errno::ENODEV) => continue,
            answer => Request::FilesystemInfo.query(fd, answer)?,
        };
        let path = uapi::until_nul(&args.path);
        devices.push(Device {
            id: args.devid,
            uuid: Uuid::from_bytes(args.uuid),
            // Newer kernels report a missing device by these words.
            path: (!matches!(path, b"" | b"<missing disk>"))
                .then(|| PathBuf::from(OsStr::from_bytes(path))),
            total: Bytes(args.total_bytes),
            allocated: Bytes(args.bytes_used),
        });
    }
    Ok(devices)
}

/// Error counters of one device. They are kept when the file system is
/// unmounted, so compare them with an earlier reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct DeviceStats {
    /// The device's number in the file system.
    pub device: u64,
    /// Writes that failed.
    pub write_errors: u64,
    /// Reads that failed.
    pub read_errors: u64,
    /// Flushes that failed.
    pub flush_errors: u64,
    /// Blocks with a wrong checksum or content.
    pub corruption_errors: u64,
    /// Blocks with a wrong transaction number: a write was lost.
    pub generation_errors: u64,
}

impl DeviceStats {
    /// True if any counter is above zero.
    #[must_use]
    pub fn any(&self) -> bool {
        self.write_errors != 0
            || self.read_errors != 0
            || self.flush_errors != 0
            || self.corruption_errors != 0
            || self.generation_errors != 0
    }
}

/// Reads the error counters of all devices that are present.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`].
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::Subvolume;
///
/// let store = Subvolume::open("/srv/store1")?;
/// for stats in btrfs_ops::device_stats(&store)? {
///     println!("device {} has errors: {}", stats.device, stats.any());
/// }
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs device stats")]
#[doc(alias = "BTRFS_IOC_GET_DEV_STATS")]
pub fn device_stats(fd: impl AsFd) -> Result<Vec<DeviceStats>> {
    let fd = fd.as_fd();
    stats_of(fd, &devices(fd)?)
}

pub(crate) fn stats_of(fd: BorrowedFd<'_>, devices: &[Device]) -> Result<Vec<DeviceStats>> {
    let mut all = Vec::new();
    for device in devices {
        let [write, read, flush, corruption, generation] = match uapi::dev_stats(fd, device.id) {
            Err(Errno::ENODEV) => continue,
            answer => Request::DeviceStats.query(fd, answer)?,
        };
        all.push(DeviceStats {
            device: device.id,
            write_errors: write,
            read_errors: read,
            flush_errors: flush,
            corruption_errors: corruption,
            generation_errors: generation,
        });
    }
    Ok(all)
}

/// The content of a block group (`BTRFS_BLOCK_GROUP_*`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum BlockGroupKind {
    /// File content.
    Data,
    /// The chunk tree.
    System,
    /// Everything else.
    Metadata,
    /// Data and metadata together (`mkfs.btrfs --mixed`).
    Mixed,
    /// The part of metadata that is reserved for emergencies; if any of it is
    /// used, that is an alarm.
    GlobalReserve,
    /// An unknown combination, as received.
    Other(u64),
}

/// How a block group is distributed over devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Profile {
    /// One copy.
    Single,
    /// Two copies, possibly on one device.
    Dup,
    /// Striped.
    Raid0,
    /// Two copies on two devices.
    Raid1,
    /// Three copies.
    Raid1c3,
    /// Four copies.
    Raid1c4,
    /// Mirrored and striped.
    Raid10,
    /// Single parity.
    Raid5,
    /// Double parity.
    Raid6,
    /// An unknown combination, as received.
    Other(u64),
}

/// Space of one kind and profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct SpaceGroup {
    /// Its contents.
    pub kind: BlockGroupKind,
    /// How it is spread; one logical byte takes two on the devices with
    /// [`Profile::Dup`].
    pub profile: Profile,
    /// Allocated to this kind, in logical bytes.
    pub allocated: Bytes,
    /// Of that, used.
    pub used: Bytes,
}

/// Space of a file system.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Space {
    /// One row for each kind and profile in use.
    pub groups: Vec<SpaceGroup>,
    /// Size of all devices.
    pub total: Bytes,
    /// Not allocated to any block group, over all devices. When this is zero,
    /// metadata can be full while data has room.
    pub unallocated: Bytes,
}

impl Space {
    /// Less than an eighth of the space allocated for metadata is free (without
    /// the emergency reserve), and the unallocated space is not enough for
    /// another block group of 256 MiB, or of a tenth of a small file system.
    /// Snapshots and deletions may fail then although there is space for data.
    #[must_use]
    pub fn metadata_nearly_full(&self) -> bool {
        let metadata = self
            .groups
            .iter()
            .filter(|group| matches!(group.kind, BlockGroupKind::Metadata | BlockGroupKind::Mixed));
        let (allocated, used) = metadata.fold((0u64, 0u64), |(allocated, used), group| {
            (allocated + group.allocated.0, used + group.used.0)
        });
        let reserve = self
            .groups
            .iter()
            .find(|group| group.kind == BlockGroupKind::GlobalReserve)
            .map_or(0, |group| group.allocated.0);
        let free = allocated.saturating_sub(used).saturating_sub(reserve);
        let room = (256 << 20).min(self.total.0 / 10);
        free < allocated / 8 && self.unallocated.0 < room
    }

    /// Used bytes of the emergency reserve: more than zero means that metadata
    /// is almost full. It is zero while there is room to refill the reserve, from which routine work borrows too.
    #[must_use]
    pub fn reserve_used(&self) -> Bytes {
        if !self.metadata_nearly_full() {
            return Bytes(0);
        }
        let reserve = |group: &&SpaceGroup| group.kind == BlockGroupKind::GlobalReserve;
        Bytes(
            self.groups
                .iter()
                .filter(reserve)
                .map(|group| group.used.0)
                .sum(),
        )
    }
}

/// Reads how space is allocated and used. The values of `statvfs` (and `df`)
/// are misleading on Btrfs.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`].
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::Subvolume;
///
/// let store = Subvolume::open("/srv/store1")?;
/// let space = btrfs_ops::space(&store)?;
/// println!("{} of {} bytes are unallocated", space.unallocated, space.total);
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs filesystem usage", alias = "btrfs filesystem df")]
#[doc(alias = "BTRFS_IOC_SPACE_INFO")]
pub fn space(fd: impl AsFd) -> Result<Space> {
    let fd = fd.as_fd();
    space_of(fd, &devices(fd)?)
}

pub(crate) fn space_of(fd: BorrowedFd<'_>, devices: &[Device]) -> Result<Space> {
    let rows = Request::Space.query(fd, uapi::space_info(fd))?;
    let groups = rows
        .into_iter()
        .map(|row| SpaceGroup {
            kind: group_kind(row.flags),
            profile: profile(row.flags),
            allocated: Bytes(row.total_bytes),
            used: Bytes(row.used_bytes),
        })
        .collect();
    let total = devices.iter().map(|d| d.total.0).sum();
    let unallocated = devices
        .iter()
        .map(|d| d.total.0.saturating_sub(d.allocated.0))
        .sum();
    Ok(Space {
        groups,
        total: Bytes(total),
        unallocated: Bytes(unallocated),
    })
}

/// `BTRFS_BLOCK_GROUP_DATA`, `_SYSTEM`, `_METADATA`, and
/// `BTRFS_SPACE_INFO_GLOBAL_RSV`, btrfs_tree.h.
fn group_kind(flags: u64) -> BlockGroupKind {
    const GLOBAL_RSV: u64 = 1 << 49;
    match flags & (0b111 | GLOBAL_RSV) {
        1 => BlockGroupKind::Data,
        2 => BlockGroupKind::System,
        4 => BlockGroupKind::Metadata,
        5 => BlockGroupKind::Mixed,
        other if other & GLOBAL_RSV != 0 => BlockGroupKind::GlobalReserve,
        other => BlockGroupKind::Other(other),
    }
}

/// `BTRFS_BLOCK_GROUP_RAID0` to `_RAID1C4`, btrfs_tree.h.
fn profile(flags: u64) -> Profile {
    match flags & 0x7f8 {
        0 => Profile::Single,
        0x008 => Profile::Raid0,
        0x010 => Profile::Raid1,
        0x020 => Profile::Dup,
        0x040 => Profile::Raid10,
        0x080 => Profile::Raid5,
        0x100 => Profile::Raid6,
        0x200 => Profile::Raid1c3,
        0x400 => Profile::Raid1c4,
        other => Profile::Other(other),
    }
}

/// Writes all data of this file system to its devices and commits. Blocks until
/// that is done; everything before the call is on disk then.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`], [`ErrorKind::Device`].
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::Subvolume;
///
/// btrfs_ops::sync(Subvolume::open("/srv/store1")?)?;
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs filesystem sync")]
#[doc(alias = "BTRFS_IOC_SYNC")]
pub fn sync(fd: impl AsFd) -> Result<()> {
    let fd = fd.as_fd();
    Request::Sync.change(fd, || target(fd), uapi::sync(fd))
}

/// Begins to commit the changes so far, and returns their transaction, for
/// [`wait_sync`]. Does not wait until it is on disk.
///
/// Data in the page cache is not written by this; use [`sync`] for that.
///
/// # Errors
///
/// [`ErrorKind::NotBtrfs`], [`ErrorKind::ReadOnly`], [`ErrorKind::Device`].
#[doc(alias = "BTRFS_IOC_START_SYNC")]
pub fn start_sync(fd: impl AsFd) -> Result<Generation> {
    let fd = fd.as_fd();
    let started = Request::Sync.change(fd, || target(fd), uapi::start_sync(fd));
    started.map(Generation)
}

/// Waits until a transaction is on disk: one from [`start_sync`], or that of an
/// [`otransid`](crate::SubvolumeInfo::otransid) or
/// [`generation`](crate::SubvolumeInfo::generation). `None` means the current
/// one, if there is any. Blocks.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] for a transaction that has not begun yet;
/// [`ErrorKind::NotBtrfs`], [`ErrorKind::Device`].
#[doc(alias = "BTRFS_IOC_WAIT_SYNC")]
pub fn wait_sync(fd: impl AsFd, transaction: Option<Generation>) -> Result<()> {
    let fd = fd.as_fd();
    // For the kernel, 0 is the current one.
    let transid = transaction.map_or(0, |transaction| transaction.0);
    match uapi::wait_sync(fd, transid) {
        Err(Errno::EINVAL) if is_btrfs(fd) == Some(true) => {
            let text = format!("transaction {transid} has not begun");
            let kind = ErrorKind::NotFound;
            Err(Error::message(kind, Request::Sync.op(), target(fd), text))
        }
        waited => Request::Sync.query(fd, waited),
    }
}

/// Waits until a deleted subvolume is cleaned, i.e. its space is free.
///
/// Commits first, because the cleaner starts after a commit (otherwise this was
/// seen to take a minute). If the file system does not answer, this returns a second after the timeout; a thread then
/// keeps the file system busy until it does.
///
/// Without `CAP_SYS_ADMIN` the kernel does not report when a single subvolume
/// is cleaned; then this waits until no deletion is pending.
///
/// # Errors
///
/// [`ErrorKind::TimedOut`]; [`ErrorKind::AlreadyExists`] if the subvolume was
/// not deleted (only detected with `CAP_SYS_ADMIN`); [`ErrorKind::Permission`]
/// without it before Linux 6.13.
#[doc(alias = "BTRFS_IOC_SUBVOL_SYNC_WAIT")]
pub fn wait_cleaned(fs: impl AsFd, id: SubvolId, timeout: Duration) -> Result<()> {
    let begun = Instant::now();
    let (fs, op) = (fs.as_fd(), Request::WaitCleaned.op());
    within_on(fs, timeout, op, id_in(id, fs), move |fs| {
        sync(fs)?;
        wait_cleaned_since(fs, id, begun, timeout)
    })
}

pub(crate) fn wait_cleaned_since(
    fs: BorrowedFd<'_>,
    id: SubvolId,
    begun: Instant,
    timeout: Duration,
) -> Result<()> {
    let request = Request::WaitCleaned;
    let shown = || id_in(id, fs);
    let mut step = Duration::from_millis(1);
    loop {
        match is_live_or_pending(fs, id) {
            Ok(None) => return Ok(()),
            Ok(Some(true)) => {
                let text = "the subvolume is not deleted";
                return Err(Error::message(
                    ErrorKind::AlreadyExists,
                    request.op(),
                    shown(),
                    text,
                ));
            }
            Ok(Some(false)) => {}
            Err(error) if error.kind() == ErrorKind::Permission => {
                match uapi::pending_deletions(fs) {
                    Ok(0) => return Ok(()),
                    Ok(_) => {}
                    // Before Linux 6.13 a search is the only way.
                    Err(Errno::ENOTTY) => {
                        let text = "deleted, but seeing when it is cleaned needs CAP_SYS_ADMIN \
                                    (or Linux 6.13)";
                        return Err(Error::message(
                            ErrorKind::Permission,
                            request.op(),
                            shown(),
                            text,
                        ));
                    }
                    Err(errno) => return Err(Error::ioctl(request, shown(), fs, errno)),
                }
            }
            Err(error) => return Err(error),
        }
        let left = timeout.saturating_sub(begun.elapsed());
        if left.is_zero() {
            let text = "deleted, but not cleaned before the deadline";
            return Err(Error::message(
                ErrorKind::TimedOut,
                request.op(),
                shown(),
                text,
            ));
        }
        thread::sleep(left.min(step));
        step = (step * 2).min(Duration::from_millis(200));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_group_flags_decode_to_kind_and_profile() {
        assert_eq!(group_kind(1), BlockGroupKind::Data);
        assert_eq!(group_kind(0x22), BlockGroupKind::System);
        assert_eq!(group_kind(4 | 1 << 49), BlockGroupKind::GlobalReserve);
        assert_eq!(group_kind(1 << 49), BlockGroupKind::GlobalReserve);
        assert_eq!(group_kind(6), BlockGroupKind::Other(6));
        assert_eq!(profile(0x24), Profile::Dup);
        assert_eq!(profile(0x18), Profile::Other(0x18));
    }
}
