//! The users of a mount or device, as values and as text.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use crate::mounts::Mount;
use crate::shown::shown;

/// A user that keeps a mount, a file system or a block device busy.
///
/// `Display` names it in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Holder {
    /// A process.
    Process(ProcessHolder),
    /// A mount.
    Mount(MountHolder),
    /// A loop device on a file of this file system.
    #[non_exhaustive]
    Loop {
        /// The loop device.
        #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
        device: PathBuf,
        /// The file behind it.
        #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
        backing_file: PathBuf,
    },
    /// A swap file on this file system, or swapping to this device.
    #[non_exhaustive]
    Swap {
        /// The file or device.
        #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
        path: PathBuf,
    },
    /// A block device on top of this one: device mapper, md.
    #[non_exhaustive]
    StackedDevice {
        /// Its name in /sys/block.
        #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
        name: OsString,
        /// Its kind and name, if the kernel reports them: `device mapper "vg-data"`, `md raid1`.
        #[cfg_attr(feature = "serde", serde(default))]
        title: Option<String>,
    },
    /// A user of a related device: the disk of this partition, a partition of this disk, or a device on top of it.
    #[non_exhaustive]
    By {
        /// The other device.
        #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
        device: PathBuf,
        /// The holder of that device.
        holder: Box<Holder>,
    },
}

/// A process that uses the object.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct ProcessHolder {
    /// Its id.
    pub pid: u32,
    /// Its name, at most 15 bytes.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub comm: OsString,
    /// If it is the monitor of an LXC container: of which one.
    pub lxc_monitor: Option<LxcMonitor>,
    /// How it uses the object; not empty.
    pub uses: Vec<Use>,
}

/// liblxc's monitor process of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct LxcMonitor {
    /// The lxcpath of the container.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub lxcpath: PathBuf,
    /// Its name.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub container: OsString,
}

/// One file or device that a process uses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Use {
    /// By what.
    pub by: By,
    /// The path, as the process sees it.
    #[cfg_attr(feature = "serde", serde(with = "crate::text"))]
    pub path: PathBuf,
    /// True if it was opened through the mount in question, and so prevents its unmounting; false if it was opened
    /// through another mount of the same file system, or is the block device itself.
    pub through_this_mount: bool,
}

/// How a process uses a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum By {
    /// Its working directory.
    WorkingDirectory,
    /// Its root directory.
    RootDirectory,
    /// The program it runs.
    Executable,
    /// An open descriptor.
    Descriptor(u32),
    /// A file mapped into its memory.
    Mapping,
    /// An open descriptor of the block device itself.
    Device(u32),
}

/// A mount that uses the object.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct MountHolder {
    /// How it is related.
    pub relation: Relation,
    /// The mount's line in its mount table.
    pub mount: Mount,
    /// A process in the mount namespace of that mount.
    pub pid: u32,
    /// True if that is the namespace of the calling process.
    pub own_namespace: bool,
}

/// How a mount is related to the one in question.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
#[non_exhaustive]
pub enum Relation {
    /// It is mounted on top of the mount in question, which therefore cannot be unmounted.
    OnTop,
    /// It is another mount of the same file system: a bind mount, another subvolume, or a copy in another namespace
    /// that the kernel does not unmount with it.
    /// The mount in question can be unmounted, but the file system and its device stay in use.
    SameFilesystem,
    /// An overlay with a layer from it.
    OverlayLayer,
}

impl Holder {
    /// Whether it prevents the unmounting. Other users only keep the file system, and so the device, busy after that.
    #[must_use]
    pub fn blocks_unmount(&self) -> bool {
        match self {
            Self::Process(process) => process.uses.iter().any(|item| item.through_this_mount),
            Self::Mount(mount) => mount.relation != Relation::SameFilesystem,
            Self::Loop { .. } | Self::Swap { .. } => true,
            Self::StackedDevice { .. } | Self::By { .. } => false,
        }
    }

    /// Whether it prevents others from claiming the block device. A process does so by open files in a file system on
    /// it, even if that was unmounted, but not by having the device itself open.
    #[must_use]
    pub fn claims_device(&self) -> bool {
        match self {
            Self::Process(process) => {
                let mut uses = process.uses.iter();
                uses.any(|item| !matches!(item.by, By::Device(_)))
            }
            Self::By { holder, .. } => holder.claims_device(),
            _ => true,
        }
    }
}

impl fmt::Display for By {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WorkingDirectory => f.write_str("working directory"),
            Self::RootDirectory => f.write_str("root directory"),
            Self::Executable => f.write_str("program"),
            Self::Descriptor(number) => write!(f, "open file {number}"),
            Self::Mapping => f.write_str("mapped file"),
            Self::Device(number) => write!(f, "open device {number}"),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(ProcessHolder {
                pid,
                comm,
                lxc_monitor,
                uses,
            }) => {
                write!(f, "process {pid} ({}", shown(comm))?;
                if let Some(LxcMonitor { lxcpath, container }) = lxc_monitor {
                    let (name, path) = (shown(container), shown(lxcpath));
                    write!(f, ", monitor of LXC container {name} in {path}")?;
                }
                f.write_str(")")?;
                const SHOWN: usize = 3;
                for (i, item) in uses.iter().take(SHOWN).enumerate() {
                    let comma = if i == 0 { ":" } else { "," };
                    write!(f, "{comma} {} {}", item.by, shown(&item.path))?;
                }
                if uses.len() > SHOWN {
                    write!(f, " and {} more", uses.len() - SHOWN)?;
                }
                Ok(())
            }
            Self::Mount(MountHolder {
                relation,
                mount,
                pid,
                own_namespace,
            }) => {
                let point = shown(&mount.mount_point);
                match relation {
                    Relation::OnTop => write!(f, "mount on top at {point}")?,
                    Relation::SameFilesystem => {
                        write!(f, "mount of {} at {point}", shown(&mount.root))?;
                    }
                    Relation::OverlayLayer => write!(f, "overlay at {point}")?,
                }
                if !own_namespace {
                    write!(f, " in the mount namespace of process {pid}")?;
                }
                Ok(())
            }
            Self::Loop {
                device,
                backing_file,
            } => {
                write!(
                    f,
                    "loop device {} on {}",
                    shown(device),
                    shown(backing_file)
                )
            }
            Self::Swap { path } => write!(f, "swap on {}", shown(path)),
            Self::StackedDevice { name, title: None } => {
                write!(f, "block device {} on top", shown(name))
            }
            Self::StackedDevice {
                name,
                title: Some(title),
            } => write!(f, "block device {} on top ({})", shown(name), shown(title)),
            Self::By { device, holder } => write!(f, "{} in use by {holder}", shown(device)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_only_has_a_device_open_does_not_claim_it() {
        let process = |by| {
            Holder::Process(ProcessHolder {
                pid: 1,
                comm: "smartd".into(),
                lxc_monitor: None,
                uses: vec![Use {
                    by,
                    path: "/dev/sda".into(),
                    through_this_mount: false,
                }],
            })
        };
        // Of a partition's disk as well.
        let of_disk = |holder| Holder::By {
            device: "/dev/sda".into(),
            holder: Box::new(holder),
        };
        for (by, claims) in [(By::Device(3), false), (By::WorkingDirectory, true)] {
            assert_eq!(process(by).claims_device(), claims);
            assert_eq!(of_disk(process(by)).claims_device(), claims);
        }
        let path = "/dev/sda2".into();
        assert!(of_disk(Holder::Swap { path }).claims_device());
    }

    #[test]
    fn a_process_holder_prints_all_its_uses_on_one_line() {
        let holder = Holder::Process(ProcessHolder {
            pid: 42,
            comm: "sleep".into(),
            lxc_monitor: None,
            uses: vec![
                Use {
                    by: By::WorkingDirectory,
                    path: "/srv/store1".into(),
                    through_this_mount: true,
                },
                Use {
                    by: By::Descriptor(3),
                    path: "/srv/store1/x".into(),
                    through_this_mount: true,
                },
            ],
        });
        assert_eq!(
            holder.to_string(),
            "process 42 (sleep): working directory /srv/store1, open file 3 /srv/store1/x"
        );
        assert!(holder.blocks_unmount());
    }
}
