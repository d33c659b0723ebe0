//! Processes that use a file system or a device, according to /proc.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use bounded_read::Limit;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

use crate::holder::{By, Holder, LxcMonitor, ProcessHolder, Use};
use crate::mounts::{DeviceNumber, fdinfo_mount_id, mount_id};

/// What to look for in processes.
pub(super) struct Sought {
    pub(super) mounts: HashSet<u64>,
    pub(super) superblocks: HashSet<DeviceNumber>,
    pub(super) this_mount: Option<u64>,
    pub(super) device: Option<DeviceNumber>,
}

impl Sought {
    /// The processes that use any of it, and how.
    pub(super) fn among(&self, processes: &[Process]) -> Vec<Holder> {
        let held = processes.iter().filter_map(|process| {
            let uses = self.uses_of(process);
            (!uses.is_empty()).then(|| {
                Holder::Process(ProcessHolder {
                    pid: process.pid,
                    comm: process.comm.clone(),
                    lxc_monitor: process.lxc_monitor.clone(),
                    uses,
                })
            })
        });
        held.collect()
    }

    fn uses_of(&self, process: &Process) -> Vec<Use> {
        let mut uses = Vec::new();
        for open in &process.open {
            let path = || fs::read_link(&open.link).unwrap_or_default();
            if let Some(mount) = open.mount.filter(|id| self.mounts.contains(id)) {
                uses.push(Use {
                    by: open.by,
                    path: path(),
                    through_this_mount: self.this_mount == Some(mount),
                });
            }
            if let By::Descriptor(number) = open.by
                && self.device.is_some()
                && open.device() == self.device
            {
                uses.push(Use {
                    by: By::Device(number),
                    path: path(),
                    through_this_mount: false,
                });
            }
        }
        for map in &process.maps {
            if !self.superblocks.contains(&map.superblock) {
                continue;
            }
            let files = PathBuf::from(format!("/proc/{}/map_files", process.pid));
            // Without permission for more, only the superblock is known.
            let mount = mount_of_link(&files.join(OsStr::from_bytes(&map.range)));
            let program = uses.iter().any(|item| {
                item.by == By::Executable && item.path.as_os_str().as_bytes() == map.path
            });
            if !program {
                uses.push(Use {
                    by: By::Mapping,
                    path: PathBuf::from(OsString::from_vec(map.path.clone())),
                    through_this_mount: mount.is_some() && mount == self.this_mount,
                });
            }
        }
        uses
    }
}

/// The data in /proc about a process that may be a user.
#[derive(Debug)]
pub(super) struct Process {
    pid: u32,
    comm: OsString,
    lxc_monitor: Option<LxcMonitor>,
    open: Vec<Open>,
    /// Mapped files, each once.
    maps: Vec<Map>,
}

/// Something that a process has open.
#[derive(Debug)]
struct Open {
    by: By,
    link: PathBuf,
    /// The mount through which it was opened.
    mount: Option<u64>,
    /// Determined when devices are searched.
    device: OnceLock<Option<DeviceNumber>>,
}

impl Open {
    fn new(by: By, link: PathBuf, mount: Option<u64>) -> Self {
        Open {
            by,
            link,
            mount,
            device: OnceLock::new(),
        }
    }

    fn device(&self) -> Option<DeviceNumber> {
        *self.device.get_or_init(|| device_of(&self.link))
    }
}

/// `None` if the process has ended. One that may not be inspected has no entries.
pub(super) fn look_at(pid: u32) -> Option<Process> {
    let dir = PathBuf::from(format!("/proc/{pid}"));
    // A thread of the kernel, of which file systems and DRBD have many, or a process that has ended: nothing is open.
    if fs::read_link(dir.join("exe")).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return None;
    }
    let mut open = Vec::new();
    for (name, by) in [
        ("cwd", By::WorkingDirectory),
        ("root", By::RootDirectory),
        ("exe", By::Executable),
    ] {
        let link = dir.join(name);
        let mount = mount_of_link(&link);
        open.push(Open::new(by, link, mount));
    }
    for entry in fs::read_dir(dir.join("fd")).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let Some(number) = name.to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let info = bounded_read::read_to_string(dir.join("fdinfo").join(&name), Limit::KERNEL)
            .unwrap_or_default();
        let by = By::Descriptor(number);
        open.push(Open::new(by, entry.path(), fdinfo_mount_id(&info)));
    }
    let maps = bounded_read::read(dir.join("maps"), Limit::KERNEL).unwrap_or_default();
    let mut seen = HashSet::new();
    let mut maps: Vec<_> = maps.split(|&b| b == b'\n').filter_map(parse_map).collect();
    maps.retain(|map| seen.insert((map.superblock, map.path.clone())));
    let mut comm = bounded_read::read(dir.join("comm"), Limit::KERNEL).ok()?;
    comm.truncate(comm.trim_ascii_end().len());
    let cmdline = bounded_read::read(dir.join("cmdline"), Limit::KERNEL).unwrap_or_default();
    Some(Process {
        pid,
        comm: OsString::from_vec(comm),
        lxc_monitor: lxc_monitor(&cmdline),
        open,
        maps,
    })
}

/// The mount that a link in /proc leads through. Opens the link without
/// accessing the file system.
fn mount_of_link(link: &Path) -> Option<u64> {
    let fd = open(link, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).ok()?;
    mount_id(fd.as_fd()).ok()?
}

/// The block device, if this is an open descriptor of one.
fn device_of(link: &Path) -> Option<DeviceNumber> {
    // Only names in /dev are followed: querying a file on a file system that
    // does not respond would hang.
    let path = fs::read_link(link).ok()?;
    let stat = path
        .starts_with("/dev")
        .then(|| fs::metadata(link).ok())??;
    (stat.mode() & libc::S_IFMT == libc::S_IFBLK).then(|| DeviceNumber::from_raw(stat.rdev()))
}

/// A line of `/proc/PID/maps` that refers to a file.
#[derive(Debug)]
pub(crate) struct Map {
    range: Vec<u8>,
    superblock: DeviceNumber,
    path: Vec<u8>,
}

pub(crate) fn parse_map(line: &[u8]) -> Option<Map> {
    let mut fields = line.split(|&b| b == b' ').filter(|field| !field.is_empty());
    let range = fields.next()?;
    let (_permissions, _offset) = (fields.next()?, fields.next()?);
    let (major, minor) = std::str::from_utf8(fields.next()?).ok()?.split_once(':')?;
    let superblock = DeviceNumber {
        major: u32::from_str_radix(major, 16).ok()?,
        minor: u32::from_str_radix(minor, 16).ok()?,
    };
    let _inode = fields.next()?;
    // The path may contain blanks, and begins with a slash.
    let at = line.iter().position(|&b| b == b'/')?;
    Some(Map {
        range: range.to_vec(),
        superblock,
        path: line[at..].to_vec(),
    })
}

/// Recognises the title that liblxc gives its monitor:
/// `[lxc monitor] LXCPATH NAME`.
pub(crate) fn lxc_monitor(cmdline: &[u8]) -> Option<LxcMonitor> {
    let title = cmdline
        .split(|&b| b == 0)
        .next()?
        .strip_prefix(b"[lxc monitor] ")?;
    // A container's name has no blanks.
    let blank = title.iter().rposition(|&b| b == b' ')?;
    Some(LxcMonitor {
        lxcpath: PathBuf::from(OsStr::from_bytes(&title[..blank])),
        container: OsStr::from_bytes(&title[blank + 1..]).to_owned(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn an_lxc_monitors_command_line_yields_lxcpath_and_container() {
        let found = lxc_monitor(b"[lxc monitor] /srv/store 1/lxc web1\0\0\0").unwrap();
        assert_eq!(found.lxcpath, Path::new("/srv/store 1/lxc"));
        assert_eq!(found.container, "web1");
        assert_eq!(lxc_monitor(b"lxc-start\0-n\0web1\0"), None);
        assert_eq!(lxc_monitor(b""), None);
    }

    #[test]
    fn kernel_threads_are_skipped_in_the_scan() {
        // The parent of all others, where the caller sees them.
        assert!(look_at(2).is_none_or(|process| process.comm != "kthreadd"));
        assert!(look_at(std::process::id()).is_some());
    }

    #[test]
    fn a_maps_line_yields_device_and_path_unless_it_is_anonymous() {
        let line = b"7f00-7f01 r-xp 00001000 00:2a 257                 /srv/a b/lib.so";
        let map = parse_map(line).unwrap();
        assert_eq!(map.range, b"7f00-7f01");
        assert_eq!(
            map.superblock,
            DeviceNumber {
                major: 0,
                minor: 42
            }
        );
        assert_eq!(map.path, b"/srv/a b/lib.so");
        assert!(parse_map(b"7f00-7f01 rw-p 00000000 00:00 0 [heap]").is_none());
        assert!(parse_map(b"7f00-7f01 rw-p 00000000 00:00 0").is_none());
        assert!(parse_map(b"").is_none());
    }
}
