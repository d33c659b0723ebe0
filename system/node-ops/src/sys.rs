#![allow(
    unsafe_code,
    reason = "system calls without a safe wrapper in nix are here"
)]
//! System calls that nix does not wrap, each with one thin function.

use std::ffi::CStr;
use std::mem::{offset_of, size_of};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::request_code_none;

/// Takes ownership of a descriptor that a call returned.
///
/// # Safety
///
/// `result` is -1 with errno set, or a new descriptor without an owner.
pub(crate) unsafe fn descriptor(result: libc::c_long) -> Result<OwnedFd, Errno> {
    let fd = Errno::result(result)?;
    let fd = RawFd::try_from(fd).map_err(|_| Errno::EBADF)?;
    // SAFETY: not -1, so by the caller's promise a descriptor without an owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

// ---- the mount interface of Linux 5.2, include/uapi/linux/mount.h ----------

const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;
const FSCONFIG_SET_FLAG: libc::c_uint = 0;
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 0x04;
const MOVE_MOUNT_T_EMPTY_PATH: libc::c_uint = 0x40;
pub(crate) const MOUNT_ATTR_RDONLY: libc::c_uint = 0x01;
pub(crate) const MOUNT_ATTR_NOSUID: libc::c_uint = 0x02;
pub(crate) const MOUNT_ATTR_NODEV: libc::c_uint = 0x04;
pub(crate) const MOUNT_ATTR_NOEXEC: libc::c_uint = 0x08;
pub(crate) const MOUNT_ATTR__ATIME: libc::c_uint = 0x70;
pub(crate) const MOUNT_ATTR_NOATIME: libc::c_uint = 0x10;
pub(crate) const MOUNT_ATTR_STRICTATIME: libc::c_uint = 0x20;
pub(crate) const MOUNT_ATTR_NODIRATIME: libc::c_uint = 0x80;
pub(crate) const MOUNT_ATTR_NOSYMFOLLOW: libc::c_uint = 0x20_0000;

pub(crate) fn fsopen(fs_type: &CStr) -> Result<OwnedFd, Errno> {
    // SAFETY: the string is NUL-terminated and lives for the call.
    let fd = unsafe { libc::syscall(libc::SYS_fsopen, fs_type.as_ptr(), FSOPEN_CLOEXEC) };
    // SAFETY: fsopen returns -1 or a new descriptor.
    unsafe { descriptor(fd) }
}

/// `value` `None` sets a flag.
pub(crate) fn fsconfig_set(
    fs: BorrowedFd<'_>,
    key: &CStr,
    value: Option<&CStr>,
) -> Result<(), Errno> {
    let command = if value.is_some() {
        FSCONFIG_SET_STRING
    } else {
        FSCONFIG_SET_FLAG
    };
    let value = value.map_or(std::ptr::null(), CStr::as_ptr);
    // SAFETY: strings are NUL-terminated and live for the call; this command
    // takes a string, or none for a flag, and an aux of 0.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_fsconfig,
            fs.as_raw_fd(),
            command,
            key.as_ptr(),
            value,
            0,
        )
    })
    .map(drop)
}

pub(crate) fn fsconfig_create(fs: BorrowedFd<'_>) -> Result<(), Errno> {
    let null = std::ptr::null::<libc::c_char>();
    // SAFETY: this command takes no key, no value and an aux of 0.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_fsconfig,
            fs.as_raw_fd(),
            FSCONFIG_CMD_CREATE,
            null,
            null,
            0,
        )
    })
    .map(drop)
}

/// Creates a mount that is not attached yet, as an `O_PATH` descriptor.
pub(crate) fn fsmount(fs: BorrowedFd<'_>, attributes: libc::c_uint) -> Result<OwnedFd, Errno> {
    // SAFETY: no pointers.
    let fd = unsafe {
        libc::syscall(
            libc::SYS_fsmount,
            fs.as_raw_fd(),
            FSMOUNT_CLOEXEC,
            attributes,
        )
    };
    // SAFETY: fsmount returns -1 or a new descriptor.
    unsafe { descriptor(fd) }
}

/// Attaches a mount to the directory `target`.
pub(crate) fn move_mount(mount: BorrowedFd<'_>, target: BorrowedFd<'_>) -> Result<(), Errno> {
    let empty = c"".as_ptr();
    let flags = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH;
    // SAFETY: both strings are static; the flags say to use the descriptors.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            mount.as_raw_fd(),
            empty,
            target.as_raw_fd(),
            empty,
            flags,
        )
    })
    .map(drop)
}

// ---- Btrfs, to check what was mounted -------------------------------------

/// `struct btrfs_ioctl_fs_info_args`, linux/btrfs.h, with the fields that are used here.
#[repr(C)]
struct BtrfsFsInfo {
    max_id: u64,
    num_devices: u64,
    fsid: [u8; 16],
    rest: [u8; 992],
}
const _: () = assert!(size_of::<BtrfsFsInfo>() == 1024 && offset_of!(BtrfsFsInfo, fsid) == 16);
nix::ioctl_read!(
    /// `BTRFS_IOC_FS_INFO`.
    ///
    /// # Safety
    ///
    /// `data` is valid for writes.
    btrfs_fs_info,
    0x94,
    31,
    BtrfsFsInfo
);

/// The UUID of the Btrfs that `fd` is on.
pub(crate) fn btrfs_fsid(fd: BorrowedFd<'_>) -> Result<[u8; 16], Errno> {
    let mut info = BtrfsFsInfo {
        max_id: 0,
        num_devices: 0,
        fsid: [0; 16],
        rest: [0; 992],
    };
    // SAFETY: the request writes one structure of 1024 bytes of integers.
    unsafe { btrfs_fs_info(fd.as_raw_fd(), &raw mut info) }?;
    Ok(info.fsid)
}

// ---- modules --------------------------------------------------------------

/// `MODULE_INIT_COMPRESSED_FILE`, linux/module.h, Linux 5.17.
pub(crate) const MODULE_INIT_COMPRESSED_FILE: libc::c_int = 4;

pub(crate) fn finit_module(
    file: BorrowedFd<'_>,
    parameters: &CStr,
    flags: libc::c_int,
) -> Result<(), Errno> {
    // SAFETY: the string is NUL-terminated and lives for the call.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_finit_module,
            file.as_raw_fd(),
            parameters.as_ptr(),
            flags,
        )
    })
    .map(drop)
}

// ---- watchdog, linux/watchdog.h -------------------------------------------

/// `struct watchdog_info`.
#[repr(C)]
#[derive(Default)]
pub(crate) struct WatchdogInfo {
    pub(crate) options: u32,
    pub(crate) firmware_version: u32,
    pub(crate) identity: [u8; 32],
}
const _: () = assert!(size_of::<WatchdogInfo>() == 40);
nix::ioctl_read!(
    /// `WDIOC_GETSUPPORT`.
    ///
    /// # Safety
    ///
    /// `data` is valid for writes.
    wdioc_getsupport,
    b'W',
    0,
    WatchdogInfo
);
nix::ioctl_read!(
    /// `WDIOC_KEEPALIVE`.
    ///
    /// # Safety
    ///
    /// `data` is valid for writes.
    wdioc_keepalive,
    b'W',
    5,
    libc::c_int
);
nix::ioctl_readwrite!(
    /// `WDIOC_SETTIMEOUT`.
    ///
    /// # Safety
    ///
    /// `data` is valid for reads and writes.
    wdioc_settimeout,
    b'W',
    6,
    libc::c_int
);
nix::ioctl_read!(
    /// `WDIOC_GETTIMEOUT`.
    ///
    /// # Safety
    ///
    /// `data` is valid for writes.
    wdioc_gettimeout,
    b'W',
    7,
    libc::c_int
);

nix::ioctl_readwrite!(
    /// `WDIOC_SETPRETIMEOUT`.
    ///
    /// # Safety
    ///
    /// `data` is valid for reads and writes.
    wdioc_setpretimeout,
    b'W',
    8,
    libc::c_int
);
nix::ioctl_read!(
    /// `WDIOC_GETPRETIMEOUT`.
    ///
    /// # Safety
    ///
    /// `data` is valid for writes.
    wdioc_getpretimeout,
    b'W',
    9,
    libc::c_int
);

/// In seconds.
pub(crate) fn watchdog_pretimeout(fd: BorrowedFd<'_>) -> Result<libc::c_int, Errno> {
    let mut seconds = 0;
    // SAFETY: the request writes one integer.
    unsafe { wdioc_getpretimeout(fd.as_raw_fd(), &raw mut seconds) }?;
    Ok(seconds)
}

pub(crate) fn watchdog_clear_pretimeout(fd: BorrowedFd<'_>) -> Result<(), Errno> {
    let mut seconds = 0;
    // SAFETY: the request reads and writes one integer.
    unsafe { wdioc_setpretimeout(fd.as_raw_fd(), &raw mut seconds) }.map(drop)
}

pub(crate) fn watchdog_info(fd: BorrowedFd<'_>) -> Result<WatchdogInfo, Errno> {
    let mut info = WatchdogInfo::default();
    // SAFETY: the request writes one structure of 40 bytes of integers.
    unsafe { wdioc_getsupport(fd.as_raw_fd(), &raw mut info) }?;
    Ok(info)
}

pub(crate) fn watchdog_feed(fd: BorrowedFd<'_>) -> Result<(), Errno> {
    let mut unused = 0;
    // SAFETY: the request writes one integer at most.
    unsafe { wdioc_keepalive(fd.as_raw_fd(), &raw mut unused) }.map(drop)
}

/// In seconds; `None` reads it only.
pub(crate) fn watchdog_timeout(
    fd: BorrowedFd<'_>,
    set: Option<libc::c_int>,
) -> Result<libc::c_int, Errno> {
    if let Some(mut seconds) = set {
        // SAFETY: the request reads and writes one integer.
        unsafe { wdioc_settimeout(fd.as_raw_fd(), &raw mut seconds) }?;
    }
    let mut seconds = 0;
    // SAFETY: the request writes one integer.
    unsafe { wdioc_gettimeout(fd.as_raw_fd(), &raw mut seconds) }?;
    Ok(seconds)
}

// ---- processes ------------------------------------------------------------

pub(crate) fn pidfd_open(pid: u32) -> Result<OwnedFd, Errno> {
    let pid = libc::pid_t::try_from(pid).map_err(|_| Errno::ESRCH)?;
    // SAFETY: no pointers. The kernel sets close-on-exec by itself.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    // SAFETY: pidfd_open returns -1 or a new descriptor.
    unsafe { descriptor(fd) }
}

// ---- block devices, linux/fs.h ---------------------------------------------

nix::ioctl_none!(
    /// `BLKRRPART`.
    ///
    /// # Safety
    ///
    /// No safety condition: the request takes no argument.
    blkrrpart,
    0x12,
    95
);

/// Makes the kernel read a disk's partition table again.
pub(crate) fn reread_partitions(disk: BorrowedFd<'_>) -> Result<(), Errno> {
    // SAFETY: this request takes no argument.
    unsafe { blkrrpart(disk.as_raw_fd()) }.map(drop)
}

/// `BLKPG_RESIZE_PARTITION`, linux/blkpg.h, Linux 3.6.
const BLKPG_RESIZE_PARTITION: libc::c_int = 3;

/// `struct blkpg_partition`: numbers, and names that the kernel ignores.
#[repr(C)]
struct BlkpgPartition {
    start: libc::c_longlong,
    length: libc::c_longlong,
    number: libc::c_int,
    names: [u8; 128],
}
const _: () =
    assert!(size_of::<BlkpgPartition>() == 152 && offset_of!(BlkpgPartition, number) == 16);

/// `struct blkpg_ioctl_arg`.
#[repr(C)]
struct BlkpgArgument {
    op: libc::c_int,
    flags: libc::c_int,
    size: libc::c_int,
    data: *mut BlkpgPartition,
}

nix::ioctl_write_ptr_bad!(
    /// `BLKPG`: takes a structure, although its number (`_IO`) does not contain that.
    ///
    /// # Safety
    ///
    /// `data` and what its own `data` points to are valid for reads, and
    /// `size` is that of the latter.
    blkpg,
    request_code_none!(0x12, 105),
    BlkpgArgument
);

/// Tells the kernel the new length of a partition, which may be in use. Its start must be
/// unchanged.
pub(crate) fn resize_partition(
    disk: BorrowedFd<'_>,
    number: u32,
    start: u64,
    length: u64,
) -> Result<(), Errno> {
    let mut partition = BlkpgPartition {
        start: start.try_into().map_err(|_| Errno::EOVERFLOW)?,
        length: length.try_into().map_err(|_| Errno::EOVERFLOW)?,
        number: number.try_into().map_err(|_| Errno::EOVERFLOW)?,
        names: [0; 128],
    };
    let argument = BlkpgArgument {
        op: BLKPG_RESIZE_PARTITION,
        flags: 0,
        size: size_of::<BlkpgPartition>() as libc::c_int,
        data: &raw mut partition,
    };
    // SAFETY: both structures have the layouts of the header (checked above) and live for the
    // call; this operation only reads them.
    unsafe { blkpg(disk.as_raw_fd(), &raw const argument) }.map(drop)
}

// ---- sockets --------------------------------------------------------------

/// Requests the kernel's error texts (`NETLINK_EXT_ACK`).
pub(crate) fn netlink_ext_ack(socket: BorrowedFd<'_>) -> Result<(), Errno> {
    let on: libc::c_int = 1;
    // SAFETY: the option takes an int; the pointer and its size are of one that
    // lives for the call.
    Errno::result(unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_NETLINK,
            libc::NETLINK_EXT_ACK,
            (&raw const on).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    })
    .map(drop)
}

/// A socket for sending whole Ethernet frames; it receives none.
pub(crate) fn packet_socket() -> Result<OwnedFd, Errno> {
    // SAFETY: no pointers.
    let fd = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, 0) };
    // SAFETY: socket returns -1 or a new descriptor.
    unsafe { descriptor(fd.into()) }
}

fn broadcast_address(ifindex: u32, protocol: u16) -> Result<libc::sockaddr_ll, Errno> {
    Ok(libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as libc::c_ushort,
        sll_protocol: protocol.to_be(),
        sll_ifindex: libc::c_int::try_from(ifindex).map_err(|_| Errno::ENXIO)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff; 8],
    })
}

/// Makes a packet socket send and receive one protocol on one interface.
pub(crate) fn bind_packet_socket(
    socket: BorrowedFd<'_>,
    ifindex: u32,
    protocol: u16,
) -> Result<(), Errno> {
    let address = broadcast_address(ifindex, protocol)?;
    let length = size_of_val(&address) as libc::socklen_t;
    // SAFETY: the address lives for the call, with its own length.
    let bound = unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) };
    Errno::result(bound).map(drop)
}

/// Sends one frame out of the interface.
pub(crate) fn send_frame(socket: BorrowedFd<'_>, ifindex: u32, frame: &[u8]) -> Result<(), Errno> {
    let address = broadcast_address(ifindex, libc::ETH_P_ARP as u16)?;
    // SAFETY: frame and address live for the call, with their own lengths.
    let sent = Errno::result(unsafe {
        libc::sendto(
            socket.as_raw_fd(),
            frame.as_ptr().cast(),
            frame.len(),
            0,
            (&raw const address).cast(),
            size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    })?;
    if usize::try_from(sent) == Ok(frame.len()) {
        Ok(())
    } else {
        Err(Errno::EMSGSIZE)
    }
}
