//! The mount table, and which of its mounts are those of a store.

pub mod checks;

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use node_ops::mounts::{DeviceNumber, Mount};

use ha_core::error::{Error, ErrorKind, Result};

/// The mount table. The device behind each source is looked up once, for all stores.
#[derive(Debug)]
pub(super) struct Mounts(Vec<(Mount, Option<DeviceNumber>)>);

impl Mounts {
    pub(super) fn now() -> Result<Self> {
        let table = node_ops::mounts::table().map_err(|e| {
            Error::new(ErrorKind::Observe, "the mount table cannot be read").caused_by(e)
        })?;
        let with_device = |mount: Mount| {
            let number = number(Path::new(&mount.source));
            (mount, number)
        };
        Ok(Mounts(table.into_iter().map(with_device).collect()))
    }

    /// All mounts, each with whether it is one of the store on `device`, by whichever name of that.
    pub(super) fn with(&self, device: &Path) -> impl DoubleEndedIterator<Item = (&Mount, bool)> {
        let ours = number(device);
        self.0.iter().map(move |(mount, number)| {
            let named = !device.as_os_str().is_empty() && mount.source == device.as_os_str();
            (mount, named || (ours.is_some() && *number == ours))
        })
    }
}

/// The number of the block device that has this path.
fn number(path: &Path) -> Option<DeviceNumber> {
    // DRBD_MAJOR in linux/major.h.
    const DRBD: u32 = 147;
    if !path.is_absolute() {
        return None;
    }
    // The kernel's own name has the minor in it.
    let minor = path.to_str().and_then(|p| p.strip_prefix("/dev/drbd"));
    if let Some(minor) = minor.and_then(|minor| minor.parse().ok()) {
        return Some(DeviceNumber { major: DRBD, minor });
    }
    let data = fs::metadata(path).ok()?;
    let is_device = data.file_type().is_block_device();
    is_device.then(|| DeviceNumber::from_raw(data.rdev()))
}
