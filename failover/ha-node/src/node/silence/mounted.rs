//! Reads mount tables from `/proc/PID/mountstats`.
//!
//! `mountinfo` and `mounts` show the name of each Btrfs subvolume, which the kernel looks up on the disk. Reading them
//! blocks while the store is suspended, unless that name is in the page cache.

use std::io;
use std::path::PathBuf;

use bounded_read::Limit;
use node_ops::mounts::unescape;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mounted {
    pub(super) device: PathBuf,
    pub(super) point: PathBuf,
    pub(super) fs_type: String,
}

/// The mounts of a process, as seen from its root directory.
pub(super) fn table_of(pid: u32) -> io::Result<Vec<Mounted>> {
    let lines = bounded_read::read(format!("/proc/{pid}/mountstats"), Limit::KERNEL)?;
    Ok(lines.split(|&b| b == b'\n').filter_map(parse).collect())
}

/// `None` for a line of statistics, and for a mount without a device name.
fn parse(line: &[u8]) -> Option<Mounted> {
    let words = Vec::from_iter(line.split(|&b| b == b' '));
    let [
        b"device",
        device,
        b"mounted",
        b"on",
        point,
        b"with",
        b"fstype",
        fs_type,
        ..,
    ] = words[..]
    else {
        return None;
    };
    Some(Mounted {
        device: unescape(device).into(),
        point: unescape(point).into(),
        fs_type: String::from_utf8_lossy(fs_type).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_parsed_and_its_statistics_are_skipped() {
        let expected = Mounted {
            device: "/dev/drbd0".into(),
            point: "/srv/my store".into(),
            fs_type: "btrfs".into(),
        };
        let line = br"device /dev/drbd0 mounted on /srv/my\040store with fstype btrfs";
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse(b"\tage:\t1"), None);
    }
}
