//! The spelling of paths in mount tables, and the mounts of this process.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use bounded_read::Limit;

/// What fstab(5) and the kernel write as an octal escape.
const ESCAPED: &[u8] = b" \t\n\\";

fn escape_of(byte: u8) -> Vec<u8> {
    format!("\\{byte:03o}").into_bytes()
}

pub(crate) fn escape(path: &Path) -> PathBuf {
    let spelled = |byte: &u8| match ESCAPED.contains(byte) {
        true => escape_of(*byte),
        false => vec![*byte],
    };
    OsString::from_vec(
        path.as_os_str()
            .as_bytes()
            .iter()
            .flat_map(spelled)
            .collect(),
    )
    .into()
}

pub(crate) fn unescape(field: &[u8]) -> PathBuf {
    let (mut path, mut rest) = (Vec::new(), field);
    while let Some(first) = rest.first() {
        let is_next = |byte: &&u8| *first == b'\\' && rest.starts_with(&escape_of(**byte));
        let (byte, length) = ESCAPED
            .iter()
            .find(is_next)
            .map_or((first, 1), |byte| (byte, 4));
        path.push(*byte);
        rest = &rest[length..];
    }
    OsString::from_vec(path).into()
}

/// The mount points of this process's namespace.
pub(crate) fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = bounded_read::read("/proc/self/mountinfo", Limit::KERNEL)?;
    let rows = table.split(|byte| *byte == b'\n');
    Ok(rows
        .filter_map(|row| row.split(|byte| *byte == b' ').nth(4))
        .map(unescape)
        .collect())
}
