//! Mount tables: `/proc/PID/mountinfo` with all fields, as bytes.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bounded_read::Limit;

use super::mount::{DeviceNumber, Mount};
use crate::error::{Error, ErrorKind, Result};

/// The mount table of the calling process.
///
/// # Errors
///
/// [`ErrorKind::NotFound`] if /proc is not mounted, [`ErrorKind::Malformed`] if
/// a line does not have the documented form.
///
/// # Source
///
/// proc(5), `/proc/pid/mountinfo`.
pub fn table() -> Result<Vec<Mount>> {
    read(Path::new("/proc/self/mountinfo"))
}

/// The mount table of another process, as seen from its root directory.
///
/// # Errors
///
/// As [`table`]; [`ErrorKind::NotFound`] if there is no such process,
/// [`ErrorKind::Permission`] if the caller may not look at it.
pub fn table_of(pid: u32) -> Result<Vec<Mount>> {
    read(&PathBuf::from(format!("/proc/{pid}/mountinfo")))
}

fn read(path: &Path) -> Result<Vec<Mount>> {
    const OP: &str = "read mount table";
    let bytes = crate::host::kernel_file(path).map_err(Error::path(OP, path))?;
    parse(&bytes).map_err(|line| {
        let line = crate::shown(OsStr::from_bytes(line));
        let text = format!("not in the documented form: {line}");
        Error::message(ErrorKind::Malformed, OP, path.display().to_string(), text)
    })
}

/// The mount table of one mount namespace.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NamespaceTable {
    /// Inode number of the namespace, as `/proc/PID/ns/mnt` shows it.
    pub namespace: u64,
    /// A process in it.
    pub pid: u32,
    /// True for the namespace of the calling process.
    pub own: bool,
    /// Its mounts, as that process sees them.
    pub mounts: Vec<Mount>,
}

/// The mount tables of all mount namespaces with a process that the caller may
/// inspect; the caller's own is first.
///
/// Namespaces that only exist by a descriptor or a bind mount are not visible.
/// Processes that end meanwhile are skipped.
///
/// # Errors
///
/// As [`table`].
pub fn all_namespaces() -> Result<Vec<NamespaceTable>> {
    namespaces_of(&crate::process::all()?)
}

/// The tables of the caller's namespace and of those of `pids`.
pub(crate) fn namespaces_of(pids: &[u32]) -> Result<Vec<NamespaceTable>> {
    let own = Path::new("/proc/self/ns/mnt");
    let own_namespace = fs::metadata(own)
        .map_err(Error::path("read mount table", own))?
        .ino();
    let mut tables = vec![NamespaceTable {
        namespace: own_namespace,
        pid: std::process::id(),
        own: true,
        mounts: table()?,
    }];
    let mut seen = HashSet::from([own_namespace]);
    for &pid in pids {
        // Reading the link needs fewer permissions than following it; without
        // either, the process is skipped.
        let Ok(namespace) = fs::metadata(format!("/proc/{pid}/ns/mnt")) else {
            continue;
        };
        let namespace = namespace.ino();
        if seen.contains(&namespace) {
            continue;
        }
        match table_of(pid) {
            Ok(mounts) if !mounts.is_empty() => {
                seen.insert(namespace);
                tables.push(NamespaceTable {
                    namespace,
                    pid,
                    own: false,
                    mounts,
                });
            }
            Err(error) if error.kind() == ErrorKind::Malformed => return Err(error),
            // It has ended, is about to end, or may not be inspected.
            _ => {}
        }
    }
    Ok(tables)
}

/// Id of the mount through which a descriptor was opened.
pub(crate) fn mount_id(fd: BorrowedFd<'_>) -> Result<Option<u64>> {
    let path = PathBuf::from(format!("/proc/self/fdinfo/{}", fd.as_raw_fd()));
    let text =
        bounded_read::read_to_string(&path, Limit::KERNEL).map_err(Error::path("read", &path))?;
    Ok(fdinfo_mount_id(&text))
}

/// `mnt_id` of `/proc/PID/fdinfo/N`.
pub(crate) fn fdinfo_mount_id(text: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok())
}

/// Parses a whole table; the error is the first invalid line.
pub(crate) fn parse(table: &[u8]) -> Result<Vec<Mount>, &[u8]> {
    table
        .split(|&b| b == b'\n')
        .filter(|line| !line.is_empty())
        .map(|line| parse_line(line).ok_or(line))
        .collect()
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|&b| b == b' ');
    let number = |field: &[u8]| std::str::from_utf8(field).ok()?.parse().ok();
    let id = number(fields.next()?)?;
    let parent = number(fields.next()?)?;
    let superblock = DeviceNumber::parse(fields.next()?)?;
    let root = unescape(fields.next()?).into();
    let mount_point = unescape(fields.next()?).into();
    let options = unescape(fields.next()?);
    // Any number of optional fields, ended by a hyphen.
    let mut propagation: Vec<&[u8]> = Vec::new();
    loop {
        match fields.next()? {
            b"-" => break,
            field => propagation.push(field),
        }
    }
    Some(Mount {
        id,
        parent,
        superblock,
        root,
        mount_point,
        options,
        propagation: OsString::from_vec(propagation.join(&b' ')),
        fs_type: unescape(fields.next()?),
        source: unescape(fields.next()?),
        super_options: unescape(fields.next()?),
    })
}

/// Undoes the kernel's octal escapes (`\040` for a blank).
#[must_use]
pub fn unescape(field: &[u8]) -> OsString {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, tail)) = rest.split_first() {
        let digits = tail.get(..3).filter(|d| {
            // Three octal digits of at most 255.
            d[0] <= b'3' && d.iter().all(|b| (b'0'..=b'7').contains(b))
        });
        if let (b'\\', Some(&[a, b, c])) = (first, digits) {
            out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
            rest = &tail[3..];
        } else {
            out.push(first);
            rest = tail;
        }
    }
    OsString::from_vec(out)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const LINE: &[u8] = b"36 35 0:41 /sub\\040vol /mnt/a\\134b\\011c ro,noatime shared:7 master:2 \
        - btrfs /dev/drbd0 rw,space_cache=v2,subvolid=256,subvol=/sub\\040vol";

    #[test]
    fn a_mountinfo_line_is_parsed_into_its_fields() {
        let mount = &parse(LINE).unwrap()[0];
        assert_eq!((mount.id, mount.parent), (36, 35));
        assert_eq!(
            mount.superblock,
            DeviceNumber {
                major: 0,
                minor: 41
            }
        );
        assert_eq!(mount.root, Path::new("/sub vol"));
        assert_eq!(mount.mount_point, Path::new("/mnt/a\\b\tc"));
        assert_eq!(mount.propagation, "shared:7 master:2");
        assert_eq!(mount.fs_type, "btrfs");
        assert_eq!(mount.source, "/dev/drbd0");
        assert!(mount.is_read_only() && !mount.is_superblock_read_only());
    }

    #[test]
    fn a_non_utf8_mount_point_keeps_its_bytes() {
        let line = b"1 0 8:1 / /caf\xe9 rw - ext4 none rw,errors=remount-ro\n";
        let mount = &parse(line).unwrap()[0];
        assert_eq!(mount.mount_point.as_os_str().as_bytes(), b"/caf\xe9");
        assert!(!mount.is_read_only(), "errors=remount-ro is not ro");
        assert_eq!(mount.propagation, "");
        assert_eq!(mount.source_device(), None);
    }

    #[test]
    fn octal_escapes_are_decoded_and_invalid_ones_kept() {
        for (field, expected) in [
            (&b"a\\040b"[..], &b"a b"[..]),
            (b"\\012", b"\n"),
            (b"\\04", b"\\04"),
            (b"\\08x", b"\\08x"),
            (b"\\777", b"\\777"),
            (b"\\", b"\\"),
            (b"\\377", b"\xff"),
        ] {
            assert_eq!(unescape(field).as_bytes(), expected);
        }
    }

    #[test]
    fn truncated_mountinfo_lines_are_refused() {
        let last = LINE.iter().rposition(|&b| b == b' ').unwrap();
        for cut in 1..last {
            assert!(parse(&LINE[..cut]).is_err(), "accepted {cut} bytes");
        }
    }

    #[test]
    fn the_mount_id_is_parsed_from_fdinfo() {
        assert_eq!(
            fdinfo_mount_id("pos:\t0\nflags:\t02\nmnt_id:\t29\nino:\t3\n"),
            Some(29)
        );
        assert_eq!(fdinfo_mount_id("pos:\t0\n"), None);
    }

    #[test]
    fn the_hosts_table_has_the_root_mount_and_the_own_namespace_comes_first() {
        assert!(
            table()
                .unwrap()
                .iter()
                .any(|mount| mount.mount_point == Path::new("/"))
        );
        let all = all_namespaces().unwrap();
        assert!(all[0].own && all[1..].iter().all(|table| !table.own));
        assert_eq!(table_of(u32::MAX).unwrap_err().kind(), ErrorKind::NotFound);
    }
}
