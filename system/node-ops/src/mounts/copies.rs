//! Finds a mounted block copy of a Btrfs, such as an LVM snapshot.

use std::fmt;
use std::path::PathBuf;

use super::btrfs::{Fsid, devices_of};
use super::mount::DeviceNumber;
use super::table::table;
use crate::error::{ErrorKind, Result};
use crate::shown;

/// Another device that is mounted under the UUID of a Btrfs. While it is, the original cannot be mounted under that UUID.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MountedCopy {
    /// The device that holds the copy.
    pub device: PathBuf,
    /// Where it is mounted; `None` if only in other mount namespaces.
    pub mount_point: Option<PathBuf>,
}

impl fmt::Display for MountedCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} has the same UUID and is mounted ",
            shown(&self.device)
        )?;
        match &self.mount_point {
            Some(point) => write!(f, "at {}", shown(point)),
            None => f.write_str("in another mount namespace"),
        }
    }
}

/// Checks whether the Btrfs `fsid` is mounted from a device other than `original`, in any mount namespace. Opens no device.
///
/// # Errors
///
/// Errors of reading sysfs or the mount table.
pub fn mounted_copy(fsid: Fsid, original: DeviceNumber) -> Result<Option<MountedCopy>> {
    let devices = match devices_of(fsid) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        devices => devices?,
    };
    let Some(&copy) = devices.first().filter(|_| !devices.contains(&original)) else {
        return Ok(None);
    };
    let mut mounts = table()?.into_iter();
    Ok(Some(
        match mounts.find(|mount| mount.source_device() == Some(copy)) {
            Some(mount) => MountedCopy {
                device: mount.source.into(),
                mount_point: Some(mount.mount_point),
            },
            None => MountedCopy {
                device: format!("/dev/block/{copy}").into(),
                mount_point: None,
            },
        },
    ))
}
