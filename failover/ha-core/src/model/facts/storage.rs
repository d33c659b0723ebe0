//! Facts about backing devices, mounts and snapshots.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A backing device that is not attached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "holds")]
pub enum BackingDisk {
    /// No known signature was found.
    Blank,
    /// DRBD metadata of the version that this kernel uses.
    Metadata {
        /// Never used: created, but never synced.
        just_created: bool,
        /// It was Primary when the node failed: its activity log must be applied before attaching.
        needs_activity_log: bool,
        /// The current generation.
        current_uuid: u64,
        /// Marked as consistent when it was last written.
        consistent: bool,
    },
    /// DRBD metadata at the former end of the device: the device was enlarged while it was not
    /// attached.
    Grown {
        /// The former size of the device in bytes.
        from: u64,
    },
    /// Something else, which would be destroyed.
    Other {
        /// The recognized data.
        what: String,
    },
    /// It cannot be opened.
    Unusable {
        /// The cause of the failure.
        why: String,
    },
}

/// The size of a backing device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackingFacts {
    /// Its size now, in bytes.
    pub size: u64,
    /// Its size when its metadata was last seen at its end.
    pub noted: Option<u64>,
    /// The space for data in bytes, if known.
    pub offers: Option<u64>,
    /// Its metadata has room for one peer, and this DRBD version (DRBD 9) then writes no activity
    /// log while it is Secondary, and only a part of it when it becomes Primary.
    pub may_skip_log: bool,
}

/// A disk with a partition that drbd.conf uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WholeDisk {
    /// The disk.
    pub disk: PathBuf,
    /// The partition that drbd.conf names.
    pub partition: PathBuf,
    /// Its number.
    pub number: u32,
    /// Whether that partition is there.
    pub exists: bool,
    /// What the disk contains, including partition tables and partitions.
    pub holds: Vec<String>,
    /// The partition's size in bytes and its possible size, if it can be enlarged.
    pub room: Option<(u64, u64)>,
    /// Why the partition cannot be enlarged.
    pub no_room: Option<String>,
    /// Why it cannot be partitioned.
    pub problem: Option<String>,
}

/// A snapshot of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SnapshotFacts {
    /// Its name.
    pub name: String,
    /// When it was taken, by the clock of the node that was active; `None` for an incomplete one.
    pub taken: Option<String>,
    /// The epoch in which it was taken.
    pub epoch: u64,
    /// The node that was active at the time.
    pub node: String,
}

/// The mount point, and what is mounted there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MountFacts {
    /// Whether the mount point is a directory.
    pub point_exists: bool,
    /// Whether it has entries of its own (only checked while nothing is mounted there).
    pub point_has_entries: bool,
    /// The store's mount at the mount point.
    pub store: Option<StoreMount>,
    /// The source of another file system that is mounted at the mount point.
    pub occupied_by: Option<String>,
    /// Other places where the store's device is mounted.
    pub elsewhere: Vec<PathBuf>,
    /// Whether the lxcpath exists (only checked while the store is mounted).
    pub lxcpath_exists: bool,
    /// Processes outside the placement's containers that hold the mount.
    pub holders: Vec<String>,
}

/// The mounted store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreMount {
    /// The device.
    pub source: PathBuf,
    /// The file system type.
    pub fs_type: String,
    /// The file system's id.
    pub fsid: Option<String>,
    /// Whether it is read-only now.
    pub read_only: bool,
    /// Its size on its device in bytes, if known.
    pub size: Option<u64>,
    /// Bytes that can still be written, if known.
    pub free: Option<u64>,
    /// The errors of its device as text; empty if there were none.
    pub device_errors: Vec<String>,
}
