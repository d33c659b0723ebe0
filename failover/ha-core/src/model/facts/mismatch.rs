//! Differences between what a node's files and metadata claim, and what its kernel and disks hold.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::remedy::{Advice, Subcommand as Run, advice};

/// A DRBD setting whose value in the kernel is not that of drbd.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Drift {
    /// Its name in drbd.conf.
    pub setting: String,
    /// The value in effect. A secret is not shown.
    pub running: String,
    /// The value in drbd.conf, or DRBD's default.
    pub configured: String,
}

impl Drift {
    /// Whether durability, failure detection or reconnection depends on the setting.
    ///
    /// The others tune performance. The kernel rounds some of those, so they may never equal the
    /// file.
    #[must_use]
    pub fn affects_failover(&self) -> bool {
        const SETTINGS: &[&str] = &[
            "after-sb-0pri",
            "after-sb-1pri",
            "after-sb-2pri",
            "allow-two-primaries",
            "cram-hmac-alg",
            "disk-flushes",
            "disk-timeout",
            "fencing",
            "ko-count",
            "md-flushes",
            "on-congestion",
            "on-io-error",
            "on-no-data-accessible",
            "on-no-quorum",
            "on-suspended-primary-outdated",
            "ping-int",
            "ping-timeout",
            "protocol",
            "quorum",
            "quorum-minimum-redundancy",
            "rr-conflict",
            "shared-secret",
            "timeout",
        ];
        SETTINGS.contains(&self.setting.as_str())
    }
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Drift {
            setting,
            running,
            configured,
        } = self;
        if running == configured {
            return write!(f, "{setting} differs between the kernel and drbd.conf");
        }
        write!(
            f,
            "{setting} is `{running}` in the kernel and `{configured}` in drbd.conf"
        )
    }
}

/// How a backing device contradicts its DRBD metadata. DRBD itself never inspects the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "found")]
#[non_exhaustive]
pub enum DiskMismatch {
    /// The start of the device is all zeros.
    Blank,
    /// It holds something other than Btrfs.
    NotBtrfs,
    /// It holds another Btrfs than the store.
    OtherFilesystem {
        /// The id of that file system.
        fsid: String,
    },
    /// It holds an earlier state of the store, as a restored image does.
    OlderCopy {
        /// The Btrfs generation on the device.
        generation: u64,
        /// The generation that this node has seen with the same metadata.
        seen: u64,
    },
    /// It cannot be read.
    Unreadable {
        /// The error.
        why: String,
    },
    /// This node's record of it cannot be read.
    Unverified {
        /// The error.
        why: String,
    },
}

impl fmt::Display for DiskMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => {
                f.write_str("the disk is blank, but its DRBD metadata describes a replica")
            }
            Self::NotBtrfs => {
                f.write_str("the disk holds no Btrfs, but its DRBD metadata describes a replica")
            }
            Self::OtherFilesystem { fsid } => write!(
                f,
                "the disk holds the Btrfs {fsid}, which is not this store"
            ),
            Self::OlderCopy { generation, seen } => write!(
                f,
                "the disk holds an older copy of the store than its DRBD metadata describes \
                 (Btrfs generation {generation}; this node had {seen})"
            ),
            Self::Unreadable { why } => write!(f, "the disk cannot be read: {why}"),
            Self::Unverified { why } => write!(
                f,
                "nothing shows whether the disk holds an older copy of the store: {why}"
            ),
        }
    }
}

impl DiskMismatch {
    /// What an operator can do about the disk of `resource` on `node`.
    pub fn remedy(&self, resource: &str, node: &str) -> Advice {
        let check = "check that `disk` in drbd.conf names the right device";
        let prepare = Run::Prepare.of(resource).on(node);
        match self {
            Self::Unreadable { .. } => check.into(),
            Self::Unverified { .. } => {
                "delete that file, unless the disk was restored from an image".into()
            }
            Self::Blank => advice!(
                "{check}; if it is a replacement, {} resets the metadata and resyncs it in full",
                prepare
            ),
            _ => advice!(
                "{check}; to overwrite it from the peer, run {}, then {}",
                Run::WipeMetadata
                    .of(resource)
                    .with_consent("--erase")
                    .on(node),
                prepare
            ),
        }
    }
}
