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
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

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
    own: bool,
    rows: Vec<Row>,
}

/// The mount tables that can be seen, the caller's first. A table shows what is
/// below the root directory of its process, so there is one for each mount
/// namespace and root directory.
///
/// Skips processes that end meanwhile, or that the caller may not inspect.
fn tables() -> Seen<Vec<Table>> {
    const OWN: &str = "/proc/self/mountinfo";
    const NAMESPACE: &str = "/proc/self/ns/mnt";
    let rows = parse(&bounded_read::read(OWN, Limit::KERNEL).map_err(unread(OWN))?);
    let mut tables = vec![Table {
        pid: std::process::id(),
        own: true,
        rows,
    }];
    let own = fs::read_link(NAMESPACE).map_err(unread(NAMESPACE))?;
    // For each process, "/" is its own root directory.
    let root = |path: &Path| {
        let root = fs::metadata(path.join("root"));
        root.ok().map(|root| (root.dev(), root.ino()))
    };
    let mut seen = HashSet::from([(own.clone(), root(Path::new("/proc/self")))]);
    for entry in fs::read_dir("/proc").map_err(unread("/proc"))? {
        let entry = entry.map_err(unread("/proc"))?;
        let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<u32>().ok())
        else {
            continue;
        };
        let process = entry.path();
        let Ok(namespace) = fs::read_link(process.join("ns/mnt")) else {
            continue;
        };
        let view = (namespace, root(&process));
        if seen.contains(&view) {
            continue;
        }
        if let Ok(table) = bounded_read::read(process.join("mountinfo"), Limit::KERNEL) {
            tables.push(Table {
                pid,
                own: view.0 == own,
                rows: parse(&table),
            });
            seen.insert(view);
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

/// The mounts of the file system of `fd` that contain `path` (below the top
/// level) or a directory inside it.
pub(crate) fn of_subvolume(fd: BorrowedFd<'_>, path: &Path) -> Seen<Vec<MountedAt>> {
    let id = mount_id(fd)?;
    let tables = tables()?;
    // Mount ids are unique in the kernel, so they are the same in all tables.
    let mut rows = tables.iter().flat_map(|table| &table.rows);
    let device = rows
        .find(|row| row.mount_id == id)
        .map(|row| row.device.clone())
        .ok_or(Blind::NotInTables)?;
    let path = Path::new("/").join(path);
    let (mut found, mut seen) = (Vec::new(), HashSet::new());
    for table in &tables {
        for row in table.rows.iter().filter(|row| row.device == device) {
            if row.root.starts_with(&path) && seen.insert(row.mount_id) {
                found.push(MountedAt {
                    mount_point: row.mount_point.clone(),
                    pid: table.pid,
                    own_namespace: table.own,
                });
            }
        }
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
