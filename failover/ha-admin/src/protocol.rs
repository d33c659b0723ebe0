//! The JSON lines between an operation and `failover serve-admin`.

pub(crate) mod call;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::backup_program::Backup;
use crate::model::files::Files;
use crate::model::generation::Generation;
pub(crate) use call::{Call, TypedCall};

pub(crate) const VERSION: u32 = 1;
/// Counts compatible additions. A client refuses a server below this revision, which is that of release 0.2.3.
pub(crate) const REVISION: u32 = 2;

/// How often a client sends an empty line to a server on another node, and after how long without one the server
/// gives up its lock. sshd may take hours to notice that a client's machine has failed.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);
pub(crate) const SILENCE: Duration = Duration::from_secs(45);

/// The operation that starts the agents after it has changed the configuration.
pub(crate) const ENABLE_AUTOMATIC: &str = "enable automatic";

/// The operation that distributes an edit.
pub(crate) const APPLY: &str = "apply";

/// The operation that gives a node the others' files, whatever its own say.
pub(crate) const REPLACE_NODE: &str = "replace-node";

/// For each job of a first backup, which copies everything.
pub(crate) const BACKUP_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// The server's first line.
#[derive(Serialize, Deserialize)]
pub(crate) struct Greeting {
    /// Absent if a restricted key has started `serve-peer` instead.
    pub(crate) admin_protocol: Option<u32>,
    pub(crate) node: String,
    /// The oldest servers omit it, and must still get the message that refuses them.
    #[serde(default)]
    pub(crate) revision: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reply<T> {
    Done(T),
    Failed {
        message: String,
        remedy: Option<String>,
    },
}

/// A backup, and what the store has under its name.
#[derive(Serialize, Deserialize)]
pub(crate) struct Restorable {
    pub(crate) backup: Backup,
    pub(crate) exists: bool,
    /// An interrupted restore has left it.
    pub(crate) is_unfinished: bool,
    /// The last attempt to restore it has failed.
    pub(crate) has_failed: bool,
    /// The reasons not to restore it, such as the mounts from outside the store that a restore would add.
    #[serde(default)]
    pub(crate) obstacles: Vec<ha_failover::Finding>,
    /// The node knows [`call::PrepareRestore`], which release 0.2.3 does not.
    #[serde(default)]
    pub(crate) can_prepare: bool,
}

/// How far a root file system is from being a subvolume.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Conversion {
    Needed,
    /// The former root file system is yet to be deleted.
    Unfinished,
    Done,
}

/// The result of [`Host::command`](crate::Host::command).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CommandOutput {
    /// The exit status; `None` after a signal or the timeout.
    pub status: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// The end of standard error.
    pub stderr: String,
}

/// The software on a node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) drbd9: bool,
    /// What a node needs and this one lacks.
    pub(crate) missing: Vec<String>,
    pub(crate) has_agent: bool,
    pub(crate) has_statusd: bool,
    pub(crate) has_backup: bool,
    /// The project's enabled units; `None` without systemd.
    pub(crate) units: Option<BTreeSet<String>>,
}

/// A node's configuration and its history.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NodeConfig {
    pub(crate) files: Files,
    pub(crate) applied: Option<Applied>,
    /// The node has a record that cannot be parsed, so nothing shows whether `files` were edited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_record_damaged: bool,
    /// The nodes that missed a change which this one has.
    pub(crate) behind: BTreeSet<String>,
}

/// The configuration that last took effect on a node.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Applied {
    pub(crate) files: Files,
    /// A later change has begun and was not completed.
    pub(crate) pending: bool,
    /// The operation of that change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pending_by: Option<String>,
    /// The files of a pending `apply`, unless this node had an edit of its own when they arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) received: Option<Files>,
    /// The records that release 0.2.1 stored have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Option<Generation>,
}

impl Applied {
    /// Whether `present` has no edit that was made on this node. An installation or a rollback can end between two
    /// files, so each file may have either its applied or its received version.
    pub(crate) fn accounts_for(&self, present: &Files) -> bool {
        let versions = || std::iter::once(&self.files).chain(&self.received);
        let mut paths = present.drbd.keys().chain(self.files.drbd.keys());
        versions().any(|files| files.placement == present.placement)
            && versions().any(|files| files.drbd_conf == present.drbd_conf)
            && paths
                .all(|path| versions().any(|files| files.drbd.get(path) == present.drbd.get(path)))
    }
}

impl NodeConfig {
    pub(crate) fn is_pending(&self) -> bool {
        self.applied.as_ref().is_some_and(|applied| applied.pending)
    }

    pub(crate) fn generation(&self) -> Option<&Generation> {
        self.applied.as_ref()?.generation.as_ref()
    }

    /// The files before any interrupted change.
    pub(crate) fn settled(&self) -> &Files {
        self.applied
            .as_ref()
            .filter(|applied| applied.pending)
            .map_or(&self.files, |applied| &applied.files)
    }
}

/// A file that a replacement node needs, such as a password file.
#[derive(Serialize, Deserialize)]
pub(crate) struct AuxiliaryFile {
    pub(crate) path: PathBuf,
    pub(crate) mode: u32,
    pub(crate) group: Option<String>,
    pub(crate) content: Vec<u8>,
}

/// A block device, or the disk on which a missing partition would be.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct DiskInfo {
    /// The inspected device.
    pub(crate) device: PathBuf,
    /// The directories of the device and its partitions in /sys.
    pub(crate) real: Vec<PathBuf>,
    pub(crate) size: u64,
    /// The name and size of its partition under each table that it can take.
    pub(crate) layouts: Vec<(Layout, PathBuf, u64)>,
    /// The data on it.
    pub(crate) contents: Vec<String>,
    pub(crate) only_drbd_metadata: bool,
    /// The mounts and devices that claim it.
    pub(crate) holders: Vec<String>,
    /// The DRBD minors among them.
    pub(crate) minors: Vec<u32>,
    /// The resources and volumes that drbd.conf puts on it.
    pub(crate) configured: Vec<(String, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Layout {
    Gpt,
    Msdos,
    Unpartitioned,
    /// One slot of a shared metadata device.
    Slot(u32),
}

/// The reply to [`call::Zero`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ZeroProgress {
    Done,
    Reached {
        offset: u64,
        size: u64,
    },
    /// With the reason.
    Impossible(String),
}

/// An order to make a device blank.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Format {
    pub(crate) device: PathBuf,
    pub(crate) layout: Layout,
    /// What the plan saw on it. Anything else is not erased.
    pub(crate) contents: Vec<String>,
    /// Also creates internal DRBD 9 metadata with so many bitmap slots.
    #[serde(default)]
    pub(crate) slots: Option<u32>,
}

/// A node's public keys.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SshIdentity {
    pub(crate) peer_key: String,
    pub(crate) host_keys: Vec<String>,
}

/// How to reach etcd, with credentials in PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct EtcdLogin {
    pub(crate) endpoints: Vec<String>,
    pub(crate) ca: String,
    pub(crate) certificate: String,
    pub(crate) key: String,
}

/// The reply to each is the list of [`EtcdMember`]s. It proves that the endpoint belongs to a majority.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum EtcdRequest {
    List,
    Add { peer_url: String },
    AddLearner { peer_url: String },
    Promote { id: u64 },
    Remove { id: u64 },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EtcdMember {
    pub(crate) id: u64,
    pub(crate) peer_url: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_learner: bool,
}
