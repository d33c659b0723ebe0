//! What the program `observe` reads on a node, from the kernel, the file system and `drbdsetup`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The host's marker files. Nothing may change them.
pub const HOST_DIR: &str = "/srv/host";
/// Text that only the marker files and the marker disk have.
pub const HOST_TEXT: &str = "HOST-ONLY-MARKER";
/// A host directory that containers mount at `/mnt/host`, and write to when they start.
pub const SERVICE_DIR: &str = "/run/service";
/// Holds a backup target with stream files for each store.
pub const STREAMS: &str = "/var/backups";
/// A Btrfs of the node's own, with a backup target for each store.
pub const VAULT: &str = "/mnt/vault";

/// The type of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A regular file.
    File {
        /// Its length.
        size: u64,
        /// A hash of its content; of both ends if it is large.
        hash: u64,
        /// The time of its last modification, in seconds.
        modified: i64,
        /// The number of its names.
        links: u64,
        /// Whether it consists mostly of holes.
        sparse: bool,
    },
    /// A plain directory.
    Directory,
    /// The root of a Btrfs subvolume.
    Subvolume {
        /// Whether it is read-only.
        sealed: bool,
    },
    /// A symbolic link to this path.
    Link(String),
    /// A block device.
    Disk,
    /// A character device, FIFO or socket.
    Special,
}

/// A file with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its type and content.
    pub kind: Kind,
    /// Its permissions.
    pub mode: u32,
    /// Its user and group, less the first ID of the container's range.
    pub owner: (i64, i64),
    /// The inode flags immutable, append-only, no-dump and NOCOW.
    pub flags: u32,
    /// Extended attributes, with ACLs and capabilities. Their IDs are counted like the owner.
    pub attributes: BTreeMap<String, Vec<u8>>,
}

/// A workload leaves this file beside a root file system whose disk limit has not stopped it.
pub const BEYOND_LIMIT: &str = "data.beyond-limit";

/// Files by their relative paths.
pub type Tree = BTreeMap<String, Entry>;

/// The directory of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// Its LXC configuration.
    pub config: String,
    /// The permissions of the directory.
    pub mode: u32,
    /// Its root file system, without mount points.
    pub root: Tree,
    /// The files beside that whose names begin with `data`.
    pub beside: Tree,
    /// What it sees of the mounts below `/mnt`, if it runs.
    pub mounted: Option<Tree>,
}

impl Container {
    /// Whether it has an ID map.
    pub fn is_unprivileged(&self) -> bool {
        setting(&self.config, "lxc.idmap").is_some()
    }

    /// Whether it has an init program.
    pub fn can_start(&self) -> bool {
        self.root.contains_key("sbin/init")
    }
}

/// How the configuration of a move's original begins once it is kept from starting.
pub const RETIRED: &str = "# This container has moved";

/// The first value of a key in an LXC configuration.
pub fn setting<'a>(config: &'a str, key: &str) -> Option<&'a str> {
    let mut settings = config.lines().filter_map(|line| line.split_once('='));
    let found = settings.find(|(name, _)| name.trim() == key);
    found.map(|(_, value)| value.trim())
}

/// A mounted store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    /// All containers that have a directory, in the placement or not.
    pub containers: BTreeMap<String, Container>,
    /// The names in its top directory.
    pub names: BTreeSet<String>,
}

/// A DRBD resource on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Whether it is Primary.
    pub primary: bool,
    /// Whether its I/O is suspended, or fails for lack of quorum.
    pub blocked: bool,
    /// Whether its disk is UpToDate.
    pub current: bool,
    /// Whether all peers are connected.
    pub connected: bool,
    /// Whether a resync is running.
    pub syncing: bool,
    /// Where it is mounted.
    pub mount: Option<String>,
    /// The containers that run from it, with the process ID of their init.
    pub running: BTreeMap<String, u32>,
    /// Its files, or the error from reading them; `None` if there was no attempt.
    pub store: Option<Result<Store, String>>,
}

/// The names of backups, by container.
pub type Backups = BTreeMap<String, BTreeSet<String>>;

/// The state of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The configuration files, by path.
    pub files: BTreeMap<String, String>,
    /// The edits that `apply` has rolled back.
    pub rejected: Vec<String>,
    /// The files in [`HOST_DIR`], and some device nodes.
    pub host: Tree,
    /// The files in [`SERVICE_DIR`].
    pub service: Tree,
    /// The DRBD resources that are up.
    pub replicas: BTreeMap<String, Replica>,
    /// The backups, by directory.
    pub backups: BTreeMap<String, Backups>,
    /// The arguments of the `failover` and `backup` processes.
    pub commands: Vec<String>,
    /// The enabled units.
    pub units: BTreeSet<String>,
}
