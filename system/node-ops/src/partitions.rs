//! Creates and grows partitions in GPT and `msdos` tables.
//!
//! [`create_single`] destroys the content of the disk. The caller must check
//! that this is allowed; [`disk`] and [`crate::holders::of_device`] help with
//! that.
//!
//! Data of an earlier use at the edges of the new partition (the first block of
//! a file system, DRBD metadata at the end) would be recognised again later. So
//! both ends of the disk are overwritten with zeros.

mod gpt;
mod zero;

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use mbrman::{BOOT_INACTIVE, CHS, MBR, MBRPartitionEntry};
use nix::errno::Errno;

use crate::error::{Error, ErrorKind, Result};
use crate::{holders, sys};
use gpt::Gpt;
pub use zero::{Zeroing, zero};

const OP: &str = "partition";

/// The start of the partition, and the alignment of its end.
const ALIGNMENT: u64 = 1 << 20;
/// The size of the area at each end that is overwritten with zeros.
const EDGE: u64 = 4 << 20;
/// The type of a Linux partition.
const LINUX: u8 = 0x83;

/// A whole disk, as the kernel reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disk {
    /// Its device node.
    pub device: PathBuf,
    /// Its size in bytes.
    pub size: u64,
    /// Bytes in a logical sector.
    pub sector: u32,
    /// The kernel does not allow writes to it.
    pub read_only: bool,
    /// The partitions that the kernel has found on it, in order.
    pub partitions: Vec<Partition>,
}

/// A partition, as the kernel reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    /// Its device node.
    pub device: PathBuf,
    /// Its number.
    pub number: u32,
    /// Its start on the disk, in bytes.
    pub start: u64,
    /// Its size in bytes.
    pub size: u64,
}

/// Splits the name of a partition into its disk and its number: `/dev/sdb1` is
/// the first of `/dev/sdb`, `/dev/nvme0n1p2` the second of `/dev/nvme0n1`.
///
/// Uses only the names; neither needs to exist. `None` if it is not the name of
/// a partition.
#[must_use]
pub fn split_name(partition: &Path) -> Option<(PathBuf, u32)> {
    let name = partition.to_str()?;
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let number = name[stem.len()..].parse().ok().filter(|n| *n > 0)?;
    let short = stem
        .strip_suffix('p')
        .filter(|s| s.ends_with(|c: char| c.is_ascii_digit()))
        // udev's persistent names below /dev/disk.
        .or_else(|| stem.strip_suffix("-part"));
    let disk = match short {
        Some(disk) => disk,
        // `nvme0n1` is a disk: if the disk's name ends in a number, its
        // partitions have a `p`.
        None => {
            let mut last = stem.chars().rev();
            let letter = last.next().is_some_and(|c| c.is_ascii_alphabetic());
            if !letter || last.next().is_some_and(|c| c.is_ascii_digit()) {
                return None;
            }
            stem
        }
    };
    (!disk.ends_with('/')).then(|| (disk.into(), number))
}

/// The directory of a block device in /sys. It is found by number, since a device node can have any name.
#[must_use]
pub fn sysfs(device: &Path) -> Option<PathBuf> {
    let number = fs::metadata(device)
        .ok()
        .filter(|m| m.file_type().is_block_device())?
        .rdev();
    fs::canonicalize(format!(
        "/sys/dev/block/{}:{}",
        libc::major(number),
        libc::minor(number)
    ))
    .ok()
}

fn attribute(dir: &Path, name: &str) -> Option<u32> {
    bounded_read::read_to_string(dir.join(name), bounded_read::Limit::KERNEL)
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Finds the disk and number of a partition: from the kernel if it exists, otherwise by its name.
///
/// Unlike [`split_name`], this knows that the logical volume `/dev/vg/store1` is no partition of
/// `/dev/vg/store`, and it follows names such as `/dev/disk/by-partuuid/…`.
#[must_use]
pub fn locate(partition: &Path) -> Option<(PathBuf, u32)> {
    let named = split_name(partition);
    let Some(dir) = sysfs(partition) else {
        return named.filter(|(disk, _)| first_partition(disk).is_some());
    };
    let (number, parent) = (attribute(&dir, "partition")?, dir.parent()?);
    let named = named
        .map(|(disk, _)| disk)
        .filter(|disk| sysfs(disk).as_deref() == Some(parent));
    Some((
        named.unwrap_or(Path::new("/dev").join(parent.file_name()?)),
        number,
    ))
}

/// The name that a disk's first partition has or would have. `None` if the kernel does not look
/// for partitions on the device, as on a logical volume or a partition.
#[must_use]
pub fn first_partition(disk: &Path) -> Option<PathBuf> {
    let dir = sysfs(disk)?;
    if attribute(&dir, "ext_range")? < 2 || attribute(&dir, "loop/partscan") == Some(0) {
        return None;
    }
    if disk.starts_with("/dev/disk/by-id") || disk.starts_with("/dev/disk/by-path") {
        return Some(format!("{}-part1", disk.to_str()?).into());
    }
    let name = dir.file_name()?.to_str()?;
    let infix = if name.ends_with(|c: char| c.is_ascii_digit()) {
        "p"
    } else {
        ""
    };
    Some(format!("/dev/{name}{infix}1").into())
}

/// The format of a partition table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Label {
    /// A GUID partition table.
    Gpt,
    /// An `msdos` table: up to 2 TiB with sectors of 512 bytes.
    Msdos,
}

impl Label {
    /// The size in bytes of the partition that [`create`] would make; `None` if it cannot.
    #[must_use]
    pub fn capacity(self, disk: &Disk) -> Option<u64> {
        let (checked, backup) = match self {
            Label::Msdos => (disk.size, 0),
            // Only the lower limits apply.
            Label::Gpt => (
                disk.size.min(3 * EDGE),
                u64::from(disk.sector.max(16 << 10)) + u64::from(disk.sector),
            ),
        };
        Layout::of(checked, disk.sector).ok()?;
        Some((disk.size - backup) / ALIGNMENT * ALIGNMENT - ALIGNMENT)
    }
}

/// Examines a whole disk.
///
/// # Errors
///
/// [`ErrorKind::NotFound`], [`ErrorKind::NotBlockDevice`] (also for a partition),
/// [`ErrorKind::Malformed`] for invalid content in /sys.
pub fn disk(device: &Path) -> Result<Disk> {
    const LOOK: &str = "look at disk";
    let shown = || device.display().to_string();
    // /sys has only the kernel's name, and /dev also has others, e.g. from
    // udev's rules.
    let real = fs::canonicalize(device).map_err(Error::path(LOOK, device))?;
    let file_type = fs::metadata(&real)
        .map_err(Error::path(LOOK, device))?
        .file_type();
    let name = real.file_name().unwrap_or_default();
    let dir = sysfs(&real).unwrap_or_else(|| Path::new("/sys/class/block").join(name));
    if !file_type.is_block_device() || dir.join("partition").exists() {
        let text = "not a whole block device";
        return Err(Error::message(
            ErrorKind::NotBlockDevice,
            LOOK,
            shown(),
            text,
        ));
    }
    let number = |path: PathBuf| -> Result<u64> {
        let text = bounded_read::read_to_string(&path, bounded_read::Limit::KERNEL)
            .map_err(Error::path(LOOK, &path))?;
        text.trim().parse().map_err(|_| {
            Error::message(
                ErrorKind::Malformed,
                LOOK,
                path.display().to_string(),
                "not a number",
            )
        })
    };
    let mut partitions = Vec::new();
    for entry in fs::read_dir(&dir).map_err(Error::path(LOOK, &dir))? {
        let path = entry.map_err(Error::path(LOOK, &dir))?.path();
        if !path.join("partition").exists() {
            continue;
        }
        partitions.push(Partition {
            device: Path::new("/dev").join(path.file_name().unwrap_or_default()),
            number: u32::try_from(number(path.join("partition"))?).unwrap_or(u32::MAX),
            start: number(path.join("start"))?.saturating_mul(512),
            size: number(path.join("size"))?.saturating_mul(512),
        });
    }
    partitions.sort_by_key(|p| p.number);
    Ok(Disk {
        device: device.to_owned(),
        size: number(dir.join("size"))?.saturating_mul(512),
        sector: u32::try_from(number(dir.join("queue/logical_block_size"))?).unwrap_or(512),
        read_only: number(dir.join("ro"))? != 0,
        partitions,
    })
}

/// Like [`create`], with an `msdos` table, or with a GPT if the disk is too large for that.
///
/// # Errors
///
/// As [`create`].
pub fn create_single(device: &Path, deadline: Duration) -> Result<Partition> {
    let fits = Label::Msdos.capacity(&disk(device)?).is_some();
    create(
        device,
        if fits { Label::Msdos } else { Label::Gpt },
        deadline,
    )
}

/// Writes a table with one aligned Linux partition over the whole disk,
/// makes the kernel read it, and waits until the partition's device node
/// exists.
///
/// Both ends of the disk are overwritten with zeros, including tables and their
/// backups. On disk when this returns.
///
/// # Errors
///
/// [`ErrorKind::Busy`], with the users of the disk or its partitions,
/// [`ErrorKind::InvalidArgument`] for a disk too small, or larger than an `msdos`
/// table supports (2 TiB with sectors of 512 bytes), [`ErrorKind::ReadOnly`],
/// [`ErrorKind::TimedOut`] when the node does not appear, and the errors of
/// [`disk`].
///
/// # Privileges
///
/// Permission to write the disk, and CAP_SYS_ADMIN.
pub fn create(device: &Path, label: Label, deadline: Duration) -> Result<Partition> {
    let begun = Instant::now();
    let shown = device.display().to_string();
    let seen = disk(device)?;
    if seen.read_only {
        let text = "the kernel takes no writes for it";
        return Err(Error::message(ErrorKind::ReadOnly, OP, shown, text));
    }
    let io = |e: std::io::Error| Error::io(OP, shown.clone(), e).after_change();
    let mut file = open_exclusively(device, &seen.partitions)?;
    let msdos = Layout::of(seen.size, seen.sector);
    let Some(capacity) = label.capacity(&seen) else {
        return Err(Error::message(
            ErrorKind::InvalidArgument,
            OP,
            shown,
            msdos.err().unwrap_or_default(),
        ));
    };
    let (signature, guids) = (random()?, random()?);
    zero_edges(&mut file, seen.size).map_err(io)?;
    let written = match (label, msdos) {
        (Label::Msdos, Ok(layout)) => file.write_all_at(&layout.table(signature), 0),
        _ => Gpt::new(
            seen.size,
            seen.sector,
            ALIGNMENT..ALIGNMENT + capacity,
            guids,
        )
        .write(&file),
    };
    written.and_then(|()| file.sync_all()).map_err(io)?;
    reread(file, device, deadline).map_err(Error::after_change)?;
    loop {
        let partitions = disk(device).map_err(Error::after_change)?.partitions;
        if let Some(first) = partitions.into_iter().next()
            && first.device.exists()
            && first_partition(device).is_none_or(|name| name.exists())
        {
            return Ok(first);
        }
        if begun.elapsed() >= deadline {
            let text = "the table is written, but the partition's device node did not appear";
            return Err(Error::message(ErrorKind::TimedOut, OP, shown, text).after_change());
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Removes the signatures of any block device by overwriting both of its ends with zeros.
///
/// # Errors
///
/// [`ErrorKind::Busy`], with its users, and the errors of [`size`].
///
/// # Privileges
///
/// As [`create`].
pub fn erase(device: &Path, deadline: Duration) -> Result<()> {
    let partitions = disk(device).map(|disk| disk.partitions).unwrap_or_default();
    let mut file = open_exclusively(device, &partitions)?;
    zero_edges(&mut file, size(device)?)
        .and_then(|()| file.sync_all())
        .map_err(Error::path("erase", device))
        .map_err(Error::after_change)?;
    if partitions.is_empty() {
        Ok(())
    } else {
        reread(file, device, deadline).map_err(Error::after_change)
    }
}

fn open_exclusively(device: &Path, partitions: &[Partition]) -> Result<File> {
    /// Newer kernels release a disk a moment after its last user, such as DRBD, has gone.
    const RELEASE: Duration = Duration::from_secs(2);
    let begun = Instant::now();
    loop {
        let opened = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_EXCL)
            .open(device);
        let failed = |cause| Error::io(OP, device.display().to_string(), cause);
        let cause = match opened {
            Err(cause) if cause.raw_os_error() == Some(libc::EBUSY) => cause,
            opened => return opened.map_err(failed),
        };
        if begun.elapsed() >= RELEASE {
            let devices = std::iter::once(device).chain(partitions.iter().map(|p| &*p.device));
            let users: Vec<_> = devices
                .flat_map(|used| holders::of_device(used).unwrap_or_default())
                .collect();
            return Err(failed(cause).with_kind(ErrorKind::Busy).with_holders(users));
        }
        thread::sleep(Duration::from_millis(10));
    }
}

/// Makes the kernel read the table, and waits for udev, which reads it again when the disk is closed.
fn reread(file: File, device: &Path, deadline: Duration) -> Result<()> {
    let begun = Instant::now();
    loop {
        match sys::reread_partitions(file.as_fd()) {
            Ok(()) => break,
            // Another program (udev, blkid) has a partition open for a moment.
            Err(Errno::EBUSY) if begun.elapsed() < deadline => {
                thread::sleep(Duration::from_millis(50))
            }
            Err(errno) => {
                return Err(Error::os(
                    "re-read the partition table of",
                    device.display().to_string(),
                    errno,
                ));
            }
        }
    }
    drop(file);
    if Path::new("/run/udev/control").exists() {
        // Best effort: callers wait for the device node in any case.
        let _ = crate::program::run(
            std::process::Command::new("udevadm").arg("settle"),
            deadline / 2,
        );
    }
    Ok(())
}

/// A partition, and the size that it could have.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Room {
    /// The partition, as the kernel reports it.
    pub partition: Partition,
    /// Its size in the table on the disk, in bytes.
    pub in_table: u64,
    /// The possible size: up to the next partition, the end of the disk or the
    /// limit of the table.
    pub possible: u64,
}

impl Room {
    /// Whether it can grow; an unaligned rest at the end does not count.
    #[must_use]
    pub fn is_more(&self) -> bool {
        self.possible > self.partition.size || self.in_table > self.partition.size
    }
}

/// Tells how large a partition could be. Changes nothing.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] when the disk has no such partition,
/// [`ErrorKind::Unsupported`] for another kind of table and for a logical
/// partition, and the errors of [`disk`].
///
/// # Privileges
///
/// Permission to read the disk.
pub fn room(device: &Path, number: u32) -> Result<Room> {
    const LOOK: &str = "look for room beside partition";
    let shown = || format!("{number} of {}", device.display());
    let seen = disk(device)?;
    let kernel = seen
        .partitions
        .iter()
        .find(|p| p.number == number)
        .cloned()
        .ok_or_else(|| {
            let text = "the kernel has no such partition";
            Error::message(ErrorKind::NotFound, LOOK, shown(), text)
        })?;
    let mut file = File::open(device).map_err(Error::path(LOOK, device))?;
    let table = Table::read(&mut file, seen.sector).map_err(|e| Error::io(LOOK, shown(), e))?;
    let room = match table.gpt(&file, &seen).map_err(Error::path(LOOK, device))? {
        Some(gpt) => gpt
            .extent(number, ALIGNMENT)
            .map(|(start, in_table, possible)| Room {
                partition: Partition {
                    start,
                    ..kernel.clone()
                },
                in_table,
                possible,
            }),
        None => table.room(number, seen.size),
    };
    let Some(mut room) = room else {
        let text = "not a primary partition of an msdos table, nor a partition of a valid GPT";
        return Err(Error::message(ErrorKind::Unsupported, LOOK, shown(), text));
    };
    if room.partition.start != kernel.start {
        let text = format!(
            "it begins at byte {} in the kernel and at {} in the table",
            kernel.start, room.partition.start
        );
        return Err(Error::message(ErrorKind::Malformed, LOOK, shown(), text));
    }
    room.partition = kernel;
    room.possible = room.possible.max(room.partition.size);
    Ok(room)
}

/// Grows a partition as far as possible without moving it, while it is in use.
///
/// The table is on disk before the kernel is
/// informed. After an interruption, call this again. The content of the
/// partition is not touched.
///
/// # Errors
///
/// As [`room`]; [`ErrorKind::Busy`] when the kernel does not accept the new
/// size (another partition is in the way), [`ErrorKind::ReadOnly`].
///
/// # Privileges
///
/// Permission to write the disk, and CAP_SYS_ADMIN.
///
/// # Kernel support
///
/// Linux 3.6.
#[doc(alias = "BLKPG_RESIZE_PARTITION")]
pub fn grow(device: &Path, number: u32) -> Result<Room> {
    const GROW: &str = "grow partition";
    let shown = || format!("{number} of {}", device.display());
    let before = room(device, number)?;
    if !before.is_more() {
        return Ok(before);
    }
    let io = |e: std::io::Error| Error::io(GROW, shown(), e);
    // Not opened exclusively, because the partition is in use.
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(device)
        .map_err(io)?;
    let seen = disk(device)?;
    let size = before.possible.max(before.in_table);
    let mut table = Table::read(&mut file, seen.sector).map_err(io)?;
    let unwritten = |e| io(e).after_change();
    if let Some(mut gpt) = table.gpt(&file, &seen).map_err(io)? {
        gpt.set_size(number, size);
        gpt.write(&file).map_err(unwritten)?;
    } else if size != before.in_table {
        table.set_size(number, size);
        table.write(&mut file).map_err(unwritten)?;
        file.sync_all().map_err(unwritten)?;
    }
    sys::resize_partition(file.as_fd(), number, before.partition.start, size)
        .map_err(|errno| Error::os(GROW, shown(), errno).after_change())?;
    room(device, number).map_err(Error::after_change)
}

/// The size of a block device in bytes; accepts any of its names.
///
/// # Errors
///
/// [`ErrorKind::NotFound`], [`ErrorKind::Malformed`].
pub fn size(device: &Path) -> Result<u64> {
    const LOOK: &str = "size of";
    let real = fs::canonicalize(device).map_err(Error::path(LOOK, device))?;
    let path = sysfs(&real)
        .unwrap_or_else(|| Path::new("/sys/class/block").join(real.file_name().unwrap_or_default()))
        .join("size");
    let text = bounded_read::read_to_string(&path, bounded_read::Limit::KERNEL)
        .map_err(Error::path(LOOK, &path))?;
    let sectors: u64 = text.trim().parse().map_err(|_| {
        let shown = path.display().to_string();
        Error::message(ErrorKind::Malformed, LOOK, shown, "not a number")
    })?;
    Ok(sectors.saturating_mul(512))
}

/// The first sector of a disk with an `msdos` table, as bytes: unknown parts
/// are kept.
pub(crate) struct Table {
    pub(crate) sector: u64,
    pub(crate) bytes: [u8; 512],
}

/// The position of the four entries, and the length of one.
const ENTRIES: usize = 446;
const ENTRY: usize = 16;
/// Types of entries for a chain of logical partitions, or for protecting a GPT.
const NOT_PLAIN: [u8; 4] = [0x05, 0x0f, 0x85, 0xee];

impl Table {
    fn read(file: &mut File, sector: u32) -> std::io::Result<Self> {
        let mut bytes = [0; 512];
        file.seek(SeekFrom::Start(0))?;
        file.read_exact(&mut bytes)?;
        Ok(Table {
            sector: u64::from(sector),
            bytes,
        })
    }

    /// The GPT that this table protects.
    fn gpt(&self, file: &File, disk: &Disk) -> std::io::Result<Option<Gpt>> {
        if (1..=4).any(|n| self.entry(n).is_some_and(|e| e.0 == 0xee)) {
            Gpt::read(file, disk.size, disk.sector)
        } else {
            Ok(None)
        }
    }

    fn write(&self, file: &mut File) -> std::io::Result<()> {
        file.seek(SeekFrom::Start(0))?;
        file.write_all(&self.bytes)
    }

    fn number(&self, at: usize) -> u64 {
        let mut four = [0; 4];
        four.copy_from_slice(&self.bytes[at..at + 4]);
        u64::from(u32::from_le_bytes(four))
    }

    /// Type, first byte and length in bytes of a used entry.
    fn entry(&self, number: u32) -> Option<(u8, u64, u64)> {
        let index = usize::try_from(number).ok()?.checked_sub(1)?;
        if index >= 4 {
            return None;
        }
        let at = ENTRIES + index * ENTRY;
        let (kind, sectors) = (self.bytes[at + 4], self.number(at + 12));
        (kind != 0 && sectors != 0).then(|| {
            (
                kind,
                self.number(at + 8) * self.sector,
                sectors * self.sector,
            )
        })
    }

    /// The current and possible size of a partition on a disk of `size` bytes,
    /// according to the table; `None` if it is not a plain partition.
    pub(crate) fn room(&self, number: u32, size: u64) -> Option<Room> {
        if self.bytes[510..] != [0x55, 0xaa] {
            return None;
        }
        let (kind, start, in_table) = self.entry(number)?;
        if NOT_PLAIN.contains(&kind) || (1..=4).any(|n| self.entry(n).is_some_and(|e| e.0 == 0xee))
        {
            return None;
        }
        let next = (1..=4)
            .filter_map(|n| self.entry(n))
            .map(|(_, other, _)| other)
            .filter(|other| *other > start)
            .min();
        // The limit is the start of the next partition. The end of the disk is
        // rounded as when the partition was created.
        let end = next.unwrap_or(size / ALIGNMENT * ALIGNMENT).min(size);
        let most = u64::from(u32::MAX) * self.sector;
        let possible = end.saturating_sub(start).min(most) / self.sector * self.sector;
        Some(Room {
            partition: Partition {
                device: PathBuf::new(),
                number,
                start,
                size: in_table,
            },
            in_table,
            possible: possible.max(in_table),
        })
    }

    pub(crate) fn set_size(&mut self, number: u32, bytes: u64) {
        let at = ENTRIES + (number as usize - 1) * ENTRY + 12;
        let sectors = u32::try_from(bytes / self.sector).unwrap_or(u32::MAX);
        self.bytes[at..at + 4].copy_from_slice(&sectors.to_le_bytes());
    }
}

fn zero_edges(file: &mut File, size: u64) -> std::io::Result<()> {
    let bytes = EDGE.min(size);
    let zeros = vec![0; bytes as usize];
    file.write_all_at(&zeros, 0)?;
    file.write_all_at(&zeros, size - bytes)
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|e| Error::io(OP, "random bytes", e.into()))?;
    Ok(bytes)
}

/// The one partition, in sectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Layout {
    sector: u32,
    first: u32,
    sectors: u32,
}

impl Layout {
    fn of(size: u64, sector: u32) -> std::result::Result<Self, String> {
        if sector < 512 || !sector.is_power_of_two() || u64::from(sector) > ALIGNMENT {
            return Err(format!("sectors of {sector} bytes"));
        }
        let end = size / ALIGNMENT * ALIGNMENT;
        if end < 3 * EDGE {
            return Err(format!("{size} bytes is too small for a store"));
        }
        let sectors = (end - ALIGNMENT) / u64::from(sector);
        Ok(Layout {
            sector,
            first: (ALIGNMENT / u64::from(sector)) as u32,
            sectors: u32::try_from(sectors)
                .map_err(|_| format!("{size} bytes is more than an msdos table can describe"))?,
        })
    }

    /// The first sector of the disk.
    fn table(self, signature: [u8; 4]) -> Vec<u8> {
        let mut sector = std::io::Cursor::new(vec![0; 4096]);
        let mut mbr = MBR::new_from(&mut sector, self.sector.min(4096), signature)
            .expect("room for one sector is given");
        mbr[1] = MBRPartitionEntry {
            boot: BOOT_INACTIVE,
            first_chs: CHS::empty(),
            sys: LINUX,
            last_chs: CHS::empty(),
            starting_lba: self.first,
            sectors: self.sectors,
        };
        let mut header = std::io::Cursor::new(Vec::new());
        mbr.header
            .write_into(&mut header)
            .expect("a vector takes all writes");
        header.into_inner()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_partition_name_splits_into_disk_and_number() {
        let of = |name: &str| {
            split_name(Path::new(name)).map(|(disk, n)| (disk.display().to_string(), n))
        };
        assert_eq!(of("/dev/sdb1"), Some(("/dev/sdb".into(), 1)));
        assert_eq!(of("/dev/ubda12"), Some(("/dev/ubda".into(), 12)));
        assert_eq!(of("/dev/nvme0n1p2"), Some(("/dev/nvme0n1".into(), 2)));
        assert_eq!(of("/dev/mmcblk0p1"), Some(("/dev/mmcblk0".into(), 1)));
        for none in [
            "/dev/sdb",
            "/dev/sdb0",
            "/dev/dm-3",
            "/dev/nvme0n1",
            "/dev/loop0",
            "/dev/1",
            "",
            "/dev/sdb99999999999",
        ] {
            assert_eq!(of(none), None, "{none}");
        }
    }

    #[test]
    fn a_new_partition_is_mib_aligned_and_unsuitable_disks_are_refused() {
        let mib = |n: u64| n << 20;
        let layout = Layout::of(mib(64) + 700_000, 512).unwrap();
        assert_eq!((layout.first, layout.sectors), (2048, 63 * 2048));
        let large = Layout::of(mib(64), 4096).unwrap();
        assert_eq!((large.first, large.sectors), (256, 63 * 256));
        for (size, sector) in [
            (0, 512),
            (mib(11), 512),
            (mib(64), 0),
            (mib(64), 511),
            (3 << 40, 512),
            (u64::MAX, 4096),
        ] {
            assert!(Layout::of(size, sector).is_err(), "{size} {sector}");
        }
    }

    #[test]
    fn a_partition_can_grow_up_to_the_next_partition_or_the_disks_end() {
        let mib = |n: u64| n << 20;
        let mut table = Table {
            sector: 512,
            bytes: [0; 512],
        };
        assert!(table.room(1, mib(64)).is_none(), "no table");
        let made = Layout::of(mib(64), 512).unwrap().table([1, 2, 3, 4]);
        table.bytes.copy_from_slice(&made);
        let room = table.room(1, mib(64)).unwrap();
        assert_eq!((room.in_table, room.possible), (mib(63), mib(63)));
        assert!(!room.is_more());
        let room = table.room(1, mib(100) + 4096).unwrap();
        assert_eq!(room.possible, mib(99), "the end is aligned");
        assert!(table.room(2, mib(100)).is_none());
        // The next partition is the limit, and can grow itself.
        table.bytes[462 + 4] = 0x83;
        table.bytes[462 + 8..462 + 12].copy_from_slice(&(80u32 << 11).to_le_bytes());
        table.bytes[462 + 12..462 + 16].copy_from_slice(&(4u32 << 11).to_le_bytes());
        assert_eq!(table.room(1, mib(100)).unwrap().possible, mib(79));
        assert_eq!(table.room(2, mib(100)).unwrap().possible, mib(20));
        table.set_size(2, mib(20));
        assert_eq!(table.room(2, mib(100)).unwrap().in_table, mib(20));
        // A disk that shrank, the limit of the table, a GPT, an extended
        // partition.
        assert!(!table.room(1, mib(10)).unwrap().is_more());
        assert_eq!(
            table.room(2, 5 << 40).unwrap().possible,
            u64::from(u32::MAX) * 512
        );
        assert!(table.room(0, mib(100)).is_none() && table.room(5, mib(100)).is_none());
        for kind in NOT_PLAIN {
            table.bytes[462 + 4] = kind;
            assert!(table.room(2, mib(100)).is_none(), "{kind:x}");
        }
    }

    /// The bytes according to the format, independent of our code.
    #[test]
    fn a_new_mbr_has_the_bytes_that_the_format_defines() {
        let bytes = Layout::of(64 << 20, 512).unwrap().table([1, 2, 3, 4]);
        assert_eq!(bytes.len(), 512);
        assert_eq!(bytes[..440], [0; 440]);
        assert_eq!(bytes[440..446], [1, 2, 3, 4, 0, 0]);
        assert_eq!(bytes[446], 0, "not active");
        assert_eq!(bytes[450], 0x83);
        assert_eq!(bytes[454..458], 2048u32.to_le_bytes());
        assert_eq!(bytes[458..462], (63u32 * 2048).to_le_bytes());
        assert_eq!(bytes[462..510], [0; 48]);
        assert_eq!(bytes[510..], [0x55, 0xaa]);
    }
}
