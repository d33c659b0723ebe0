//! The size of a file system on its devices, while it is mounted.

use std::os::fd::AsFd;

use nix::errno::Errno;

use crate::descriptor::target;
use crate::error::{Error, Request, Result};
use crate::types::Bytes;
use crate::uapi;

/// The new size of a file system on one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Size {
    /// The whole device, with its current size.
    Max,
    /// This many bytes, rounded down to whole sectors.
    Bytes(Bytes),
}

/// The result of [`resize`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Resized {
    /// The size on this device before.
    pub before: Bytes,
    /// The size on this device now.
    pub after: Bytes,
}

/// Changes the size of the mounted file system of `fd` on the device `devid` (1 if there is only
/// one; see [`devices`](crate::devices)).
///
/// Growing is fast. Shrinking moves data from the end, and blocks until that is done. Durable when
/// it returns. To grow, first grow the block device (with DRBD: on both nodes, then the resource);
/// to shrink, shrink the block device last.
///
/// # Errors
///
/// [`ErrorKind::NotFound`](crate::ErrorKind::NotFound) for no such device;
/// [`ErrorKind::InvalidSize`](crate::ErrorKind::InvalidSize) below 256 MiB or
/// beyond the end of the device; [`ErrorKind::NoSpace`](crate::ErrorKind::NoSpace) if the data does
/// not fit; [`ErrorKind::Busy`](crate::ErrorKind::Busy) while a balance, a replacement or another
/// resize runs.
///
/// # Privileges
///
/// `CAP_SYS_ADMIN`.
///
/// # Examples
///
/// ```no_run
/// use btrfs_ops::{Size, Subvolume};
///
/// let store = Subvolume::open("/srv/store1")?;
/// let resized = btrfs_ops::resize(&store, 1, Size::Max)?;
/// println!("grew by {} bytes", resized.after.0 - resized.before.0);
/// # Ok::<(), btrfs_ops::Error>(())
/// ```
#[doc(alias = "btrfs filesystem resize")]
#[doc(alias = "BTRFS_IOC_RESIZE")]
pub fn resize(fd: impl AsFd, devid: u64, size: Size) -> Result<Resized> {
    let fd = fd.as_fd();
    let shown = || format!("device {devid} of {}", target(fd));
    let wrap = |errno| Error::ioctl(Request::Resize, shown(), fd, errno);
    let total = || uapi::dev_info(fd, devid).map(|args| Bytes(args.total_bytes));
    let before = total().map_err(wrap)?;
    let text = match size {
        Size::Max => format!("{devid}:max"),
        Size::Bytes(Bytes(bytes)) => format!("{devid}:{bytes}"),
    };
    match uapi::resize(fd, &text) {
        // Some kernels return this error if it already has that size.
        Err(Errno::EINVAL) if size == Size::Bytes(before) => {}
        answer => Request::Resize.change(fd, shown, answer)?,
    }
    let after = total().map_err(|errno| wrap(errno).after_change())?;
    Ok(Resized { before, after })
}
