//! Finds the mounts of a subvolume, in every mount namespace that can be seen.
//!
//! The kernel deletes a subvolume that is mounted elsewhere without a warning,
//! and detaches bind mounts on it. So [`delete`](crate::delete) checks first.
//!
//! The mount tables are in /proc. If one cannot be read, that is not about the
//! subvolume, so it has its own type of error, [`Blind`].

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use rustix::fs::{AtFlags, StatxFlags, statx};
use rustix::io::Errno;

use crate::error::MountedAt;

/// The needed fields of a line in `/proc/PID/mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) mount_id: u64,
    /// `major:minor` of the superblock: the same for all mounts of one file
    /// system, unlike `st_dev`, which is different for each subvolume.
    device: Vec<u8>,
    /// Path of the mount's root below the top level.
    pub(crate) root: PathBuf,
    pub(crate) mount_point: PathBuf,
}

/// Parses a mount table. Lines without the documented format are skipped.
pub(crate) fn parse(table: &[u8]) -> Vec<Row> {
    table
        .split(|&b| b == b'\n')
        .filter_map(parse_line)
        .collect()
}

fn parse_line(line: &[u8]) -> Option<Row> {
    let mut fields = line.split(|&b| b == b' ');
    let mount_id = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let _parent = fields.next()?;
    let device = fields.next()?.to_vec();
    let root = fields.next()?;
    let mount_point = fields.next()?;
    // If the directory of a mount was removed, its root is not a valid path.
    if root.ends_with(b"//deleted") {
        return None;
    }
    Some(Row {
        mount_id,
        device,
        root: unescape(root),
        mount_point: unescape(mount_point),
    })
}

/// Undoes the kernel's octal escapes of blank, tab, newline, backslash and `#`.
fn unescape(field: &[u8]) -> PathBuf {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, tail)) = rest.split_first() {
        let digits = tail
            .get(..3)
            .filter(|d| d.iter().all(|b| (b'0'..=b'7').contains(b)));
        if let (b'\\', Some(&[a, b, c])) = (first, digits) {
            out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
            rest = &tail[3..];
        } else {
            out.push(first);
            rest = tail;
        }
    }
    PathBuf::from(OsStr::from_bytes(&out))
}

/// Why the mounts of a subvolume are unknown.
#[derive(Debug)]
pub(crate) enum Blind {
    /// A file of /proc cannot be read.
    Unread(PathBuf, io::Error),
    /// No visible table contains the mount of the descriptor.
    NotInTables,
}

impl fmt::Display for Blind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unread(path, error) => {
                write!(f, "{} cannot be read: {error}", path.display())?;
                match error.kind() {
                    io::ErrorKind::NotFound => f.write_str("; /proc must be mounted for this"),
                    _ => Ok(()),
                }
            }
            Self::NotInTables => f.write_str(
                "no mount table that can be seen has the mount of this descriptor: in a chroot, \
                 /proc must show a process outside of it",
            ),
        }
    }
}

type Seen<T> = Result<T, Blind>;

fn unread(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Blind {
    let path = path.into();
    move |error| Blind::Unread(path, error)
}

/// A mount table and one process that uses it.
struct Table {
    pid: u32,
    text: Vec<u8>,
}

/// The mount tables that can be seen, the caller's first. A table shows what is
/// below the root directory of its process, so there is one for each root directory in each mount.
///
/// Skips processes that end meanwhile, or that the caller may not inspect.
fn tables() -> Seen<Vec<Table>> {
    const OWN: &str = "/proc/self/mountinfo";
    let mut tables = vec![Table {
        pid: std::process::id(),
        text: bounded_read::read(OWN, Limit::KERNEL).map_err(unread(OWN))?,
    }];
    let proc = fs::File::open("/proc").map_err(unread("/proc"))?;
    // A mount is in one namespace only. Before Linux 5.8 its id is not reported, and each process counts.
    let view = |process: &dyn fmt::Display| {
        let (path, wanted) = (
            format!("{process}/root"),
            StatxFlags::MNT_ID | StatxFlags::INO,
        );
        let root = statx(&proc, path, AtFlags::STATX_DONT_SYNC, wanted)?;
        let has_id = root.stx_mask & StatxFlags::MNT_ID.bits() != 0;
        rustix::io::Result::Ok(has_id.then_some((
            root.stx_mnt_id,
            root.stx_dev_minor,
            root.stx_ino,
        )))
    };
    let mut seen: HashSet<_> = view(&"self").into_iter().flatten().collect();
    for entry in fs::read_dir("/proc").map_err(unread("/proc"))? {
        let name = entry.map_err(unread("/proc"))?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        let view = match view(&pid) {
            Err(Errno::NOENT | Errno::SRCH | Errno::ACCESS | Errno::PERM) => continue,
            Ok(Some(view)) if seen.contains(&view) => continue,
            view => view.ok().flatten(),
        };
        // A process whose root is in another namespace has an empty table.
        if let Ok(text) = bounded_read::read(format!("/proc/{pid}/mountinfo"), Limit::KERNEL)
            && !text.is_empty()
        {
            tables.push(Table { pid, text });
            seen.extend(view);
        }
    }
    Ok(tables)
}

/// The id of the mount that `fd` was opened through.
fn mount_id(fd: BorrowedFd<'_>) -> Seen<u64> {
    let path = format!("/proc/self/fdinfo/{}", fd.as_raw_fd());
    let text = bounded_read::read_to_string(&path, Limit::KERNEL).map_err(unread(&path))?;
    text.lines()
        .find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok())
        .ok_or(Blind::NotInTables)
}

/// The path of `fd` below the top level, from the mount it was opened through.
/// For callers that cannot search trees.
pub(crate) fn path_below_top_level(fd: BorrowedFd<'_>) -> Seen<PathBuf> {
    const TABLE: &str = "/proc/self/mountinfo";
    let id = mount_id(fd)?;
    let table = parse(&bounded_read::read(TABLE, Limit::KERNEL).map_err(unread(TABLE))?);
    let row = table.iter().find(|row| row.mount_id == id);
    let row = row.ok_or(Blind::NotInTables)?;
    let path = format!("/proc/self/fd/{}", fd.as_raw_fd());
    let path = fs::read_link(&path).map_err(unread(&path))?;
    let rest = path.strip_prefix(&row.mount_point);
    Ok(row.root.join(rest.map_err(|_| Blind::NotInTables)?))
}

/// The mounts of one file system in all tables. They are read at the first question.
#[derive(Default)]
pub(crate) struct Mounts(Option<Vec<(u32, Row)>>);

impl Mounts {
    /// The mounts of the file system of `fd` that contain `path` (below the top
    /// level) or a directory inside it.
    pub(crate) fn of(&mut self, fd: BorrowedFd<'_>, path: &Path) -> Seen<Vec<MountedAt>> {
        let rows = match &mut self.0 {
            Some(rows) => rows,
            unread => unread.insert(of_file_system(fd)?),
        };
        let (path, mut seen) = (Path::new("/").join(path), HashSet::new());
        let namespace =
            |process: &dyn fmt::Display| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
        let found = rows
            .iter()
            .filter(|(_, row)| row.root.starts_with(&path) && seen.insert(row.mount_id))
            .map(|(pid, row)| MountedAt {
                mount_point: row.mount_point.clone(),
                pid: *pid,
                own_namespace: *pid == std::process::id() || namespace(pid) == namespace(&"self"),
            });
        Ok(found.collect())
    }
}

/// The rows of the file system of `fd`, each with a process that sees it.
fn of_file_system(fd: BorrowedFd<'_>) -> Seen<Vec<(u32, Row)>> {
    let (id, tables) = (mount_id(fd)?, tables()?);
    // Mount ids are unique in the kernel, so they are the same in all tables.
    let mut rows = tables.iter().flat_map(|table| parse(&table.text));
    let own = rows.find(|row| row.mount_id == id);
    let device = own.ok_or(Blind::NotInTables)?.device;
    let is_ours = |line: &&[u8]| line.split(|&b| b == b' ').nth(2) == Some(&device[..]);
    let mut found = Vec::new();
    for Table { pid, text } in &tables {
        let lines = text.split(|&b| b == b'\n').filter(is_ours);
        found.extend(lines.filter_map(parse_line).map(|row| (*pid, row)));
    }
    Ok(found)
}

/// Whether /proc works for reaching files, as this crate does.
pub(crate) fn proc_is_there(fd: BorrowedFd<'_>) -> Seen<()> {
    let path = format!("/proc/self/fd/{}", fd.as_raw_fd());
    fs::read_link(&path).map(drop).map_err(unread(&path))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn mountinfo_lines_are_parsed_and_unescaped_and_short_lines_skipped() {
        let table =
            b"36 35 0:41 /sub\\040vol /mnt/a\\134b rw,noatime shared:7 - btrfs /dev/drbd0 rw\n\
            37 35 0:41 /gone//deleted /mnt/c rw - btrfs /dev/drbd0 rw\n\
            short line\n\
            38 35 8:1 / /x\\04 rw - ext4 /dev/sda1 rw\n";
        let rows = parse(table);
        assert_eq!(rows.len(), 2);
        assert_eq!(rows[0].mount_id, 36);
        assert_eq!(rows[0].device, b"0:41");
        assert_eq!(rows[0].root, Path::new("/sub vol"));
        assert_eq!(rows[0].mount_point, Path::new("/mnt/a\\b"));
        assert_eq!(rows[1].mount_point, Path::new("/x\\04"));
    }

    #[test]
    fn a_truncated_mountinfo_line_does_not_panic() {
        let line = b"36 35 0:41 /s\\040v /mnt rw - btrfs /dev/drbd0 rw";
        for cut in 0..line.len() {
            assert!(parse(&line[..cut]).len() <= 1);
        }
    }
}
