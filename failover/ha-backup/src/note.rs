//! Notes about a restored container.

use std::fmt;
use std::path::PathBuf;

use node_ops::shown;

/// A difference between a restored container and its original, or a conflict to resolve before
/// both run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreNote {
    /// This host file differs from the saved version and was left unchanged.
    HostFileChanged(PathBuf),
    /// A host file is missing, so the saved version was put into the container's directory.
    HostFileRelocated {
        /// The original path.
        from: PathBuf,
        /// The path that the configuration now uses.
        to: PathBuf,
    },
    /// This saved file, typically a hook, still refers to the original's directory.
    HardCodedPath(PathBuf),
    /// liblxc rejects the restored configuration with this message.
    InvalidConfig(String),
    /// A restore test ran without these mounts.
    MountsSkipped(Vec<PathBuf>),
    /// A restore test ran without the hooks and scripts of these keys, which run on the host.
    HooksSkipped(Vec<String>),
    /// A restore test has used the sender's snapshot, because the store has no room for the backup.
    NotDownloaded,
    /// The original mounts the same host data.
    SharedMounts(Vec<PathBuf>),
    /// The original claims the same physical interface.
    SharedInterface(String),
    /// The original has the same IP addresses.
    SharedAddresses(Vec<String>),
    /// The MAC addresses were replaced.
    NewMacAddresses,
    /// The host-side veth names were replaced.
    NewVethNames,
    /// `lxc.start.auto` was turned off.
    AutostartDisabled,
    /// The mounted data of this path was restored below `elsewhere` in the container's directory, and is mounted from there.
    DataRelocated(PathBuf),
    /// Mounted data was not restored, because another user has data at its path.
    SharedDataKept {
        /// The source of the mount.
        path: PathBuf,
        /// Who uses it, and how.
        user: String,
    },
    /// A rollback has left this as it is, because the snapshot lacks it.
    NotInSnapshot(String),
    /// The mounted data that was in the way is now at this path.
    DataSetAside(PathBuf),
    /// The container that was replaced now has this name.
    ContainerSetAside(String),
}

impl fmt::Display for RestoreNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |paths: &[PathBuf]| {
            let paths: Vec<_> = paths.iter().map(|path| shown(path).to_string()).collect();
            paths.join(", ")
        };
        match self {
            Self::HostFileChanged(path) => write!(
                f,
                "{} has changed since the snapshot and was not overwritten",
                shown(path)
            ),
            Self::HostFileRelocated { from, to } => write!(
                f,
                "{} is missing on this host; restored as {}",
                shown(from),
                shown(to)
            ),
            Self::HardCodedPath(path) => write!(
                f,
                "{} refers to the original container's directory; review it",
                shown(path)
            ),
            Self::InvalidConfig(error) => {
                write!(f, "liblxc rejects the configuration: {}", shown(error))
            }
            Self::MountsSkipped(paths) => write!(f, "not mounted during the test: {}", list(paths)),
            Self::HooksSkipped(keys) => {
                write!(f, "not run during the test: {}", shown(&keys.join(", ")))
            }
            Self::NotDownloaded => f.write_str(
                "the store has no room for a download, so its own copy of this backup was tested",
            ),
            Self::SharedMounts(paths) => write!(
                f,
                "same mounts as the original: {}; change them before running both",
                list(paths)
            ),
            Self::SharedInterface(link) => {
                write!(f, "same physical interface as the original: {link}")
            }
            Self::SharedAddresses(addresses) => write!(
                f,
                "same IP addresses as the original: {}; change them before running both",
                addresses.join(", ")
            ),
            Self::NewMacAddresses => f.write_str("new MAC addresses assigned"),
            Self::NewVethNames => f.write_str("new veth names assigned (lxc.net.*.veth.pair)"),
            Self::DataRelocated(path) => write!(
                f,
                "{} cannot be restored in its place; it is now mounted from `elsewhere` in the container's directory",
                shown(path)
            ),
            Self::SharedDataKept { path, user } => write!(
                f,
                "{} stays as it is, because {}; a restore under another name has the saved data",
                shown(path),
                shown(user)
            ),
            Self::NotInSnapshot(what) => {
                write!(f, "unchanged, because the snapshot lacks it: {what}")
            }
            Self::DataSetAside(path) => write!(
                f,
                "the replaced data is in {} until you delete it",
                shown(path)
            ),
            Self::ContainerSetAside(name) => {
                write!(f, "the replaced container is kept as {}", shown(name))
            }
            Self::AutostartDisabled => f.write_str("autostart disabled (lxc.start.auto)"),
        }
    }
}
