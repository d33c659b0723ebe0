//! How a container is cloned.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use crate::path::LxcPath;

/// How a container is cloned.
///
/// By default the clone of a root file system on `btrfs:` is a Btrfs snapshot, with one for each nested subvolume. The clone gets its
/// own host name (its container name), new hardware addresses, and no fixed names of interfaces on
/// this machine, so that both can run. IP addresses in the configuration remain the same as the
/// original's.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct CloneOptions {
    pub(crate) lxcpath: Option<LxcPath>,
    pub(crate) keep_name: bool,
    pub(crate) keep_mac: bool,
    pub(crate) allow_running: bool,
    pub(crate) copy: bool,
    pub(crate) maybe_snapshot: bool,
    pub(crate) keep_backing: bool,
    pub(crate) snapshot_by: bool,
    pub(crate) backing: Option<Vec<u8>>,
    pub(crate) data: Option<Vec<u8>>,
    pub(crate) size: u64,
    pub(crate) hook_arguments: Vec<Vec<u8>>,
}

impl CloneOptions {
    /// A Btrfs snapshot in the same lxcpath, with its own name and hardware addresses.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the clone in another lxcpath. A snapshot needs the same file system.
    pub fn lxcpath(mut self, lxcpath: &LxcPath) -> Self {
        self.lxcpath = Some(lxcpath.clone());
        self
    }

    /// Keeps the host name (`LXC_CLONE_KEEPNAME`).
    pub fn keep_host_name(mut self) -> Self {
        self.keep_name = true;
        self
    }

    /// Keeps the hardware addresses (`LXC_CLONE_KEEPMACADDR`) and the names of interfaces
    /// (`lxc.net.*.veth.pair`): for a clone that replaces the original, not for one that runs
    /// beside it.
    pub fn keep_hardware_addresses(mut self) -> Self {
        self.keep_mac = true;
        self
    }

    /// Allows a running original (`LXC_CLONE_ALLOW_RUNNING`). The clone then looks like the disk
    /// after a crash; for a better state, freeze the container and sync first.
    pub fn allow_running(mut self) -> Self {
        self.allow_running = true;
        self
    }

    /// Copies file by file instead of taking a snapshot. The copy of an overlay still shares its lower layer.
    pub fn copy(mut self) -> Self {
        self.copy = true;
        self
    }

    /// Takes a snapshot if the driver supports it, and copies otherwise
    /// (`LXC_CLONE_MAYBE_SNAPSHOT`); for drivers other than `btrfs:`.
    pub fn maybe_snapshot(mut self) -> Self {
        self.maybe_snapshot = true;
        self
    }

    /// Keeps the driver of the original (`LXC_CLONE_KEEPBDEVTYPE`).
    pub fn keep_backing(mut self) -> Self {
        self.keep_backing = true;
        self
    }

    /// The driver of the clone, e.g. `dir`, and the data it needs.
    pub fn backing(mut self, driver: impl Into<OsString>, data: Option<OsString>) -> Self {
        self.backing = Some(driver.into().into_vec());
        self.data = data.map(OsString::into_vec);
        self
    }

    /// Makes the clone as a snapshot by another driver than the original's. `overlay` stores the
    /// clone's changes on top of an original with driver `dir`, which must not change from then on.
    /// liblxc records this and does not destroy an original with such clones.
    pub fn snapshot_by(mut self, driver: impl Into<OsString>) -> Self {
        self.backing = Some(driver.into().into_vec());
        self.snapshot_by = true;
        self
    }

    /// Size of the clone's block device in bytes, for drivers that use one.
    pub fn size(mut self, bytes: u64) -> Self {
        self.size = bytes;
        self
    }

    /// Adds an argument for the original's `lxc.hook.clone`.
    pub fn hook_argument(mut self, argument: impl Into<OsString>) -> Self {
        self.hook_arguments.push(argument.into().into_vec());
        self
    }
}
