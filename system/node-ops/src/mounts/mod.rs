//! Mount tables, mounting and unmounting.
//!
//! Btrfs is only mounted by the path of its device. The disk below DRBD has the
//! same label and UUID, and mounting that disk would bypass DRBD. A new mount
//! is checked before it is attached to its target, so a wrong one is never
//! visible.

pub(crate) mod btrfs;
mod copies;
mod fstab;
mod mkfs;
mod mount;
mod source;
pub(crate) mod table;
mod validate;
mod verbs;

pub use btrfs::{BtrfsOnDevice, Fsid, find_btrfs};
pub use copies::{MountedCopy, mounted_copy};
pub use fstab::split_options;
pub use mkfs::{MkfsOptions, Overwrite, mkfs_btrfs, mkfs_btrfs_with};
pub use mount::{DeviceNumber, Mount};
pub use table::{NamespaceTable, all_namespaces, table, table_of, unescape};
pub use validate::RejectedOption;
pub use verbs::{
    MountOptions, Mounted, mount_btrfs, open_top_level, open_top_level_read_only, try_unmount,
    unmount,
};

pub(crate) use mount::block_device;
pub(crate) use table::{fdinfo_mount_id, mount_id, namespaces_of};
