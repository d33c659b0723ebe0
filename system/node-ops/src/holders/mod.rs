//! Finds the users of a mount or a block device.
//!
//! Processes are matched by the id of the mount through which they opened a file, not by `st_dev`, because on Btrfs
//! each subvolume has its own. Mounts are searched in every mount namespace that has a process. No file on the file
//! systems in question is opened, so this does not hang if one does not respond.
//!
//! Not visible are: descriptors in transit over a socket, mounts of namespaces without a process, threads with their
//! own working directory (`unshare(CLONE_FS)`), and uses inside the kernel, such as an NFS export or a running send.

pub(crate) mod processes;

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use self::processes::{Process, Sought};
use crate::error::{Error, ErrorKind, Result};
use crate::mounts::{DeviceNumber, Mount, NamespaceTable, block_device, namespaces_of, unescape};
use crate::process;
use bounded_read::Limit;

pub use crate::holder::{By, Holder, LxcMonitor, MountHolder, ProcessHolder, Relation, Use};

/// A snapshot of all processes, mounts, loop devices and swap, for finding the users of several mounts and devices.
/// Most of the time is spent on reading the processes.
#[derive(Debug)]
pub struct Look {
    tables: Vec<NamespaceTable>,
    processes: Vec<Process>,
    /// The files of loop devices, with these.
    loops: Vec<(PathBuf, PathBuf)>,
    swaps: Vec<PathBuf>,
}

const OP: &str = "find holders of";

impl Look {
    /// Looks.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotFound`] if /proc is not mounted.
    ///
    /// # Privileges
    ///
    /// `CAP_SYS_PTRACE` for the processes of other users, which are otherwise skipped.
    pub fn new() -> Result<Self> {
        Self::at_processes(&process::all()?)
    }

    /// Leaves out the processes that were sent SIGKILL, and the mount namespaces that have no others. Reading those can
    /// wait for the same suspended file system as they do.
    ///
    /// # Errors
    ///
    /// As [`Look::new`].
    pub fn without_killed() -> Result<Self> {
        let mut pids = process::all()?;
        pids.retain(|pid| !process::is_killed(*pid));
        Self::at_processes(&pids)
    }

    fn at_processes(pids: &[u32]) -> Result<Self> {
        Ok(Look {
            tables: namespaces_of(pids)?,
            processes: Vec::from_iter(pids.iter().copied().filter_map(processes::look_at)),
            loops: loops()?,
            swaps: swaps()?,
        })
    }

    /// As [`of_mount`].
    ///
    /// # Errors
    ///
    /// As [`of_mount`].
    pub fn of_mount(&self, path: &Path) -> Result<Vec<Holder>> {
        self.at(path, false)
    }

    /// As [`of_mount`], and also the users of the mounted block device: processes that have it open, and devices on top
    /// of it.
    ///
    /// # Errors
    ///
    /// As [`of_mount`].
    pub fn of_mount_and_device(&self, path: &Path) -> Result<Vec<Holder>> {
        self.at(path, true)
    }

    fn at(&self, path: &Path, with_device: bool) -> Result<Vec<Holder>> {
        let path = fs::canonicalize(path).map_err(Error::path(OP, path))?;
        let tables = &self.tables;
        // The last one is on top.
        let own = tables.iter().find(|table| table.own);
        let rows = own.map_or(&[][..], |table| &table.mounts);
        let Some(target) = rows.iter().rfind(|mount| mount.mount_point == path) else {
            let text = "nothing is mounted there";
            let shown = path.display().to_string();
            return Err(Error::message(ErrorKind::InvalidArgument, OP, shown, text));
        };
        let same = |mount: &Mount| mount.superblock == target.superblock;
        let device = with_device.then(|| target.source_device()).flatten();
        let mut found = mounts(tables, &same, Some(target));
        let sought = Sought {
            mounts: ids(tables, &same),
            superblocks: HashSet::from([target.superblock]),
            this_mount: Some(target.id),
            device,
        };
        found.extend(sought.among(&self.processes));
        found.extend(self.files(&mount_points(tables, &same), device));
        if let Some(device) = device {
            found.extend(stacked(device)?);
        }
        Ok(found)
    }

    /// As [`of_device`].
    ///
    /// # Errors
    ///
    /// As [`of_device`].
    pub fn of_device(&self, device: &Path) -> Result<Vec<Holder>> {
        fs::metadata(device).map_err(Error::path(OP, device))?;
        let Some(number) = block_device(device) else {
            let text = "not a block device";
            let shown = device.display().to_string();
            return Err(Error::message(ErrorKind::NotBlockDevice, OP, shown, text));
        };
        let tables = &self.tables;
        // Btrfs assigns its own numbers to superblocks and names the device; other file systems use the device's
        // number. In another namespace the name may not lead to the device, so a superblock that was found by name in
        // one namespace counts in all.
        let rows = || tables.iter().flat_map(|table| &table.mounts);
        let superblocks: HashSet<DeviceNumber> = rows()
            .filter(|row| row.superblock == number || row.source_device() == Some(number))
            .map(|row| row.superblock)
            .collect();
        let same = |mount: &Mount| superblocks.contains(&mount.superblock);
        let mut found = mounts(tables, &same, None);
        let sought = Sought {
            mounts: ids(tables, &same),
            superblocks: superblocks.clone(),
            this_mount: None,
            device: Some(number),
        };
        found.extend(sought.among(&self.processes));
        found.extend(self.files(&mount_points(tables, &same), Some(number)));
        found.extend(stacked(number)?);
        Ok(found)
    }

    /// As [`of_disk`].
    ///
    /// # Errors
    ///
    /// As [`of_device`].
    pub fn of_disk(&self, disk: &Path) -> Result<Vec<Holder>> {
        let mut found = self.of_device(disk)?;
        let mut seen = Vec::new();
        self.on_top(&mut found, &mut seen);
        let Some(number) = block_device(disk) else {
            return Ok(found);
        };
        for device in relatives(Path::new("/sys/dev/block"), number) {
            // The kernel knows more devices than there are in /dev.
            let Ok(mut holders) = self.of_device(&device) else {
                continue;
            };
            self.on_top(&mut holders, &mut seen);
            found.extend(holders.into_iter().map(|holder| Holder::By {
                device: device.clone(),
                holder: Box::new(holder),
            }));
        }
        Ok(found)
    }

    /// Adds the users of all devices stacked on a device, at any level.
    fn on_top(&self, found: &mut Vec<Holder>, seen: &mut Vec<OsString>) {
        let stacked: Vec<OsString> = found
            .iter()
            .filter_map(|holder| match holder {
                Holder::StackedDevice { name, .. } => Some(name.clone()),
                _ => None,
            })
            .collect();
        for name in stacked {
            if seen.contains(&name) {
                continue;
            }
            seen.push(name.clone());
            let device = Path::new("/dev").join(&name);
            let mut above = self.of_device(&device).unwrap_or_default();
            self.on_top(&mut above, seen);
            found.extend(above.into_iter().map(|holder| Holder::By {
                device: device.clone(),
                holder: Box::new(holder),
            }));
        }
    }

    /// Loop devices and swap on files below `points`, or on `device`.
    fn files(&self, points: &[PathBuf], device: Option<DeviceNumber>) -> Vec<Holder> {
        let ours = |file: &PathBuf| {
            points.iter().any(|point| file.starts_with(point))
                || (device.is_some() && block_device(file) == device)
        };
        let loops = self.loops.iter().filter(|(_, file)| ours(file));
        let loops = loops.map(|(device, file)| Holder::Loop {
            device: device.clone(),
            backing_file: file.clone(),
        });
        let swaps = self.swaps.iter().filter(|file| ours(file));
        let swaps = swaps.map(|path| Holder::Swap { path: path.clone() });
        loops.chain(swaps).collect()
    }
}

/// All users of the file system mounted at `path`, except for the mount itself. [`Holder::blocks_unmount`] tells which
/// ones prevent its unmounting.
///
/// Includes the caller if it uses something. Empty if there are none. For several mounts or devices, use one [`Look`].
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if there is no such path;
/// [`ErrorKind::InvalidArgument`] if nothing is mounted there.
///
/// # Privileges
///
/// As [`Look::new`].
pub fn of_mount(path: &Path) -> Result<Vec<Holder>> {
    Look::new()?.of_mount(path)
}

/// As [`of_mount`], and also the users of the mounted block device: processes that have it open, and devices on top of
/// it.
///
/// # Errors
///
/// As [`of_mount`].
///
/// # Privileges
///
/// As [`Look::new`].
pub fn of_mount_and_device(path: &Path) -> Result<Vec<Holder>> {
    Look::new()?.of_mount_and_device(path)
}

/// All users of a block device: all mounts of the file system on it, in every mount namespace, and the users of these
/// mounts; processes that have the device itself open; devices and swap on top of it.
///
/// # Errors
///
/// [`ErrorKind::NotFound`], [`ErrorKind::NotBlockDevice`].
///
/// # Privileges
///
/// As [`Look::new`].
pub fn of_device(device: &Path) -> Result<Vec<Holder>> {
    Look::new()?.of_device(device)
}

/// All users that can prevent a disk from being claimed, as DRBD does at the attach: those of the disk itself
/// ([`of_device`]), of the whole disk if it is a partition, of its partitions if it is a disk, and of all devices on
/// top of these. Use it to find the reason of an `EBUSY` in advance.
///
/// A process that has the device open is listed, although it only prevents the claim if it has claimed the device
/// itself.
///
/// # Errors
///
/// As [`of_device`].
///
/// # Privileges
///
/// As [`Look::new`].
pub fn of_disk(disk: &Path) -> Result<Vec<Holder>> {
    Look::new()?.of_disk(disk)
}

/// The whole disk of a partition, or the partitions of a disk. `sys` is the kernel's directory of devices by number.
fn relatives(sys: &Path, number: DeviceNumber) -> Vec<PathBuf> {
    let Ok(own) = fs::canonicalize(sys.join(number.to_string())) else {
        return Vec::new();
    };
    let device = |dir: &Path| {
        let name = dir.file_name()?.to_str()?;
        // Stands for a slash in the device's name.
        Some(Path::new("/dev").join(name.replace('!', "/")))
    };
    let is_partition = |dir: &Path| dir.join("partition").is_file();
    if is_partition(&own) {
        return own.parent().and_then(device).into_iter().collect();
    }
    let entries = fs::read_dir(&own).into_iter().flatten().flatten();
    let mut parts: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    parts.retain(|dir| is_partition(dir));
    parts.sort();
    parts.iter().filter_map(|dir| device(dir)).collect()
}

fn ids(tables: &[NamespaceTable], same: &dyn Fn(&Mount) -> bool) -> HashSet<u64> {
    let rows = tables.iter().flat_map(|table| &table.mounts);
    rows.filter(|mount| same(mount))
        .map(|mount| mount.id)
        .collect()
}

/// The caller's mounts of the file system.
fn mount_points(tables: &[NamespaceTable], same: &dyn Fn(&Mount) -> bool) -> Vec<PathBuf> {
    let own = tables
        .iter()
        .filter(|table| table.own)
        .flat_map(|table| &table.mounts);
    own.filter(|mount| same(mount))
        .map(|mount| mount.mount_point.clone())
        .collect()
}

fn mounts(
    tables: &[NamespaceTable],
    same: &dyn Fn(&Mount) -> bool,
    target: Option<&Mount>,
) -> Vec<Holder> {
    let points = mount_points(tables, same);
    let mut found = Vec::new();
    for table in tables {
        for mount in &table.mounts {
            let relation = if target.is_some_and(|target| target.id == mount.id) {
                continue;
            } else if target.is_some_and(|target| target.id == mount.parent) {
                Relation::OnTop
            } else if same(mount) {
                if target.is_some_and(|target| !table.own && goes_with(tables, target, mount)) {
                    continue;
                }
                Relation::SameFilesystem
            } else if table.own && has_layer_in(mount, &points) {
                Relation::OverlayLayer
            } else {
                continue;
            };
            found.push(Holder::Mount(MountHolder {
                relation,
                mount: mount.clone(),
                pid: table.pid,
                own_namespace: table.own,
            }));
        }
    }
    found
}

/// Whether the kernel unmounts `copy` together with `target`, as it does in each service that systemd gives a mount
/// namespace: it is at the same place, on a mount that receives what happens on the target's parent, and has nothing on
/// top (mount_namespaces(7), "Shared subtrees").
fn goes_with(tables: &[NamespaceTable], target: &Mount, copy: &Mount) -> bool {
    let rows = || tables.iter().flat_map(|table| &table.mounts);
    let parent_and_place = |mount: &Mount| {
        let parent = rows().find(|row| row.id == mount.parent)?;
        let below = mount.mount_point.strip_prefix(&parent.mount_point).ok()?;
        Some((parent, parent.root.join(below)))
    };
    let (Some((source, place)), Some((mut receiver, there))) =
        (parent_and_place(target), parent_and_place(copy))
    else {
        return false;
    };
    let Some(sends) = peer_group(source, "shared:") else {
        return false;
    };
    if place != there || rows().any(|row| row.parent == copy.id) {
        return false;
    }
    // The tables were read one after the other, so a chain of masters may look endless.
    for _ in tables {
        let master = peer_group(receiver, "master:");
        if [peer_group(receiver, "shared:"), master].contains(&Some(sends)) {
            return true;
        }
        match master.and_then(|_| rows().find(|row| peer_group(row, "shared:") == master)) {
            Some(next) => receiver = next,
            None => break,
        }
    }
    false
}

/// The number after `shared:` or `master:`.
fn peer_group(mount: &Mount, tag: &str) -> Option<u64> {
    let mut fields = mount.propagation.to_str()?.split(' ');
    fields.find_map(|field| field.strip_prefix(tag)?.parse().ok())
}

/// Whether it is an overlay with a layer below one of these paths. Uses the mount options, which contain the paths as
/// they were given at the mount.
fn has_layer_in(mount: &Mount, points: &[PathBuf]) -> bool {
    mount.fs_type == "overlay"
        && mount
            .super_options
            .as_bytes()
            .split(|&b| b == b',')
            .any(|option| {
                let Some(equals) = option.iter().position(|&b| b == b'=') else {
                    return false;
                };
                let (key, dirs) = (&option[..equals], &option[equals + 1..]);
                key.ends_with(b"dir")
                    && dirs.split(|&b| b == b':').any(|dir| {
                        let dir = Path::new(OsStr::from_bytes(dir));
                        points.iter().any(|point| dir.starts_with(point))
                    })
            })
}

/// All loop devices, with their files.
fn loops() -> Result<Vec<(PathBuf, PathBuf)>> {
    let block = Path::new("/sys/block");
    let mut found = Vec::new();
    let entries = match fs::read_dir(block) {
        Ok(entries) => entries,
        // A kernel without block devices, or without sysfs, has no loop devices.
        Err(_) => return Ok(found),
    };
    for entry in entries {
        let entry = entry.map_err(Error::path("list", block))?;
        let Ok(mut file) =
            bounded_read::read(entry.path().join("loop/backing_file"), Limit::KERNEL)
        else {
            continue;
        };
        if file.last() == Some(&b'\n') {
            file.pop();
        }
        let device = Path::new("/dev").join(entry.file_name());
        found.push((device, PathBuf::from(OsString::from_vec(file))));
    }
    Ok(found)
}

/// All that is swapped to.
///
/// A file that was enabled in another mount namespace has its path there.
///
/// # Errors
///
/// If `/proc/swaps` cannot be read.
pub fn swaps() -> Result<Vec<PathBuf>> {
    let table = Path::new("/proc/swaps");
    let bytes = match bounded_read::read(table, Limit::KERNEL) {
        Ok(bytes) => bytes,
        // A kernel without swap.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::path("read", table)(error)),
    };
    let paths = bytes.split(|&b| b == b'\n').skip(1).filter_map(|line| {
        let end = line.iter().position(|b| b.is_ascii_whitespace())?;
        Some(PathBuf::from(unescape(&line[..end])))
    });
    Ok(paths.collect())
}

/// Block devices that the kernel stacked on `device`.
fn stacked(device: DeviceNumber) -> Result<Vec<Holder>> {
    let dir = PathBuf::from(format!("/sys/dev/block/{device}/holders"));
    let mut found = Vec::new();
    for entry in fs::read_dir(&dir).into_iter().flatten() {
        let name = entry.map_err(Error::path("list", &dir))?.file_name();
        let title = title(&Path::new("/sys/class/block").join(&name));
        found.push(Holder::StackedDevice { name, title });
    }
    Ok(found)
}

/// The kind and name of a device, from its directory in /sys.
fn title(device: &Path) -> Option<String> {
    let text = |file: &str| {
        let text = bounded_read::read_to_string(device.join(file), Limit::KERNEL).ok()?;
        Some(text.trim_end().to_owned()).filter(|text| !text.is_empty())
    };
    let mapped = text("dm/name").map(|name| format!("device mapper \"{name}\""));
    mapped.or_else(|| text("md/level").map(|level| format!("md {level}")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;

    #[test]
    fn a_stacked_device_is_shown_with_its_device_mapper_name_or_raid_level() {
        let dir = tempfile::tempdir().unwrap();
        for (device, file, text) in [
            ("dm-0", "dm/name", "vg-data\n"),
            ("md0", "md/level", "raid1\n"),
            ("drbd0", "size", "8\n"),
        ] {
            let file = dir.path().join(device).join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let of = |name: &str| {
            let title = title(&dir.path().join(name));
            let name = name.into();
            Holder::StackedDevice { name, title }.to_string()
        };
        assert_eq!(
            of("dm-0"),
            "block device dm-0 on top (device mapper \"vg-data\")"
        );
        assert_eq!(of("md0"), "block device md0 on top (md raid1)");
        assert_eq!(of("drbd0"), "block device drbd0 on top");
    }

    #[test]
    fn relatives_are_the_partitions_of_a_disk_or_the_disk_of_a_partition() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().join("devices/c0!d0");
        for (name, partition) in [("c0!d0p1", true), ("c0!d0p2", true), ("queue", false)] {
            fs::create_dir_all(disk.join(name)).unwrap();
            if partition {
                fs::write(disk.join(name).join("partition"), "1\n").unwrap();
            }
        }
        let sys = dir.path().join("block");
        fs::create_dir(&sys).unwrap();
        std::os::unix::fs::symlink(&disk, sys.join("104:0")).unwrap();
        std::os::unix::fs::symlink(disk.join("c0!d0p2"), sys.join("104:2")).unwrap();
        let of = |minor| relatives(&sys, DeviceNumber { major: 104, minor });
        let parts = ["/dev/c0/d0p1", "/dev/c0/d0p2"].map(PathBuf::from);
        assert_eq!(of(0), parts);
        assert_eq!(of(2), [PathBuf::from("/dev/c0/d0")]);
        assert!(of(9).is_empty());
    }

    #[test]
    fn control_characters_in_a_process_name_are_escaped() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("e\x1b[31mvil\nok");
        std::os::unix::fs::symlink("/bin/sleep", &program).unwrap();
        let mut child = std::process::Command::new(&program)
            .arg("1000")
            .spawn()
            .unwrap();
        let found = of_mount(Path::new("/"));
        child.kill().unwrap();
        child.wait().unwrap();
        let found = found.unwrap();
        let holder = found
            .iter()
            .find(|holder| matches!(holder, Holder::Process(p) if p.pid == child.id()))
            .unwrap();
        let text = holder.to_string();
        assert!(text.contains(r"(e\x1b[31mvil\nok)"), "{text}");
        assert!(!text.contains(char::is_control), "{text:?}");
    }

    /// The number of reads by this thread.
    fn reads() -> u64 {
        let io = fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = io.lines().find_map(|line| line.strip_prefix("syscr: "));
        count.unwrap().parse().unwrap()
    }

    #[test]
    fn one_scan_of_the_processes_serves_repeated_queries() {
        let begun = reads();
        let look = Look::new().unwrap();
        let looked = reads();
        for _ in 0..100 {
            look.of_mount_and_device(Path::new("/proc")).unwrap();
        }
        let (walk, asked) = (looked - begun, (reads() - looked) / 100);
        // For each process at least its mount table, name and command line.
        let processes = process::all().unwrap().len() as u64;
        assert!(
            walk > processes && asked < processes,
            "{walk} {asked} {processes}"
        );
    }

    #[test]
    fn the_test_process_is_found_as_a_holder_of_the_root_mount() {
        let found = of_mount(Path::new("/")).unwrap();
        let me = std::process::id();
        assert!(
            found
                .iter()
                .any(|holder| matches!(holder, Holder::Process(p) if p.pid == me
                && p.uses.iter().any(|u| u.by == By::RootDirectory && u.through_this_mount))),
            "{found:?}"
        );
        let error = of_mount(Path::new("/proc/self")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        let error = of_device(Path::new("/dev/null")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotBlockDevice);
    }
}
