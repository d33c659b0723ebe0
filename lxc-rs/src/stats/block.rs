//! The block I/O of a container, per device and in total.
//!
//! The kernel charges a request to the cgroup again on each device that it passes: on DRBD, on the
//! logical volume below that, and on the disk. The total must count it once, so each device
//! contributes only what the devices above it do not explain.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The directory with a link `MAJOR:MINOR` to each block device.
pub(super) const SYSFS: &str = "/sys/dev/block";

/// Counters of block I/O (`io.stat`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct IoStats {
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Read requests.
    pub reads: u64,
    /// Write requests.
    pub writes: u64,
}

impl IoStats {
    /// Reads the words `KEY=NUMBER` of one line.
    fn parse(words: &str) -> Self {
        let number = |key| {
            let mut words = words.split_ascii_whitespace();
            let number = words.find_map(|word| word.strip_prefix(key)?.parse().ok());
            number.unwrap_or(0)
        };
        Self {
            read_bytes: number("rbytes="),
            written_bytes: number("wbytes="),
            reads: number("rios="),
            writes: number("wios="),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            read_bytes: self.read_bytes.saturating_add(other.read_bytes),
            written_bytes: self.written_bytes.saturating_add(other.written_bytes),
            reads: self.reads.saturating_add(other.reads),
            writes: self.writes.saturating_add(other.writes),
        }
    }

    /// The I/O that is left without that of the device `above`. A layer may split requests, so none
    /// is left where no byte is.
    fn without(self, above: Self) -> Self {
        let read_bytes = self.read_bytes.saturating_sub(above.read_bytes);
        let written_bytes = self.written_bytes.saturating_sub(above.written_bytes);
        Self {
            read_bytes,
            written_bytes,
            reads: self.reads.saturating_sub(above.reads).min(read_bytes),
            writes: self.writes.saturating_sub(above.writes).min(written_bytes),
        }
    }
}

/// Returns the total and the counters by device name, from the text of `io.stat`.
pub(super) fn read(io_stat: &str, sysfs: &Path) -> (IoStats, BTreeMap<String, IoStats>) {
    let mut charged = BTreeMap::new();
    for (number, words) in io_stat.lines().filter_map(|line| line.split_once(' ')) {
        // A device that has been removed keeps its number as its name.
        let link = sysfs.join(number);
        charged.insert(link.canonicalize().unwrap_or(link), IoStats::parse(words));
    }
    let mut direct = charged.clone();
    for (device, counters) in &charged {
        for lower in charged_disks_below(device, &charged) {
            direct
                .entry(lower)
                .and_modify(|rest| *rest = rest.without(*counters));
        }
    }
    let mut by_name = BTreeMap::new();
    for (device, counters) in charged {
        let name = device.file_name().unwrap_or_default();
        by_name.insert(name.to_string_lossy().into_owned(), counters);
    }
    let total = direct.into_values().fold(IoStats::default(), IoStats::plus);
    (total, by_name)
}

/// The nearest devices below `device` that have counters. The I/O of a partition is charged to its
/// disk.
fn charged_disks_below(device: &Path, charged: &BTreeMap<PathBuf, IoStats>) -> Vec<PathBuf> {
    let mut disks = Vec::new();
    let entries = fs::read_dir(device.join("slaves")).into_iter().flatten();
    for mut lower in entries.filter_map(|entry| entry.ok()?.path().canonicalize().ok()) {
        if lower.join("partition").exists() {
            lower.pop();
        }
        if charged.contains_key(&lower) {
            disks.push(lower);
        } else {
            disks.extend(charged_disks_below(&lower, charged));
        }
    }
    disks.sort();
    disks.dedup();
    disks
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Reads `io_stat` on a host with drbd0 on md0, which mirrors sda1 and sdb.
    fn on_stacked_devices(io_stat: &str) -> (IoStats, BTreeMap<String, IoStats>) {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for (number, name) in [
            ("147:0", "drbd0"),
            ("9:0", "md0"),
            ("8:0", "sda"),
            ("8:16", "sdb"),
        ] {
            fs::create_dir_all(at(name).join("slaves")).unwrap();
            symlink(at(name), at(number)).unwrap();
        }
        fs::create_dir(at("sda/sda1")).unwrap();
        fs::write(at("sda/sda1/partition"), "1").unwrap();
        symlink(at("md0"), at("drbd0/slaves/md0")).unwrap();
        symlink(at("sda/sda1"), at("md0/slaves/sda1")).unwrap();
        symlink(at("sdb"), at("md0/slaves/sdb")).unwrap();
        read(io_stat, dir.path())
    }

    #[test]
    fn a_write_through_stacked_devices_counts_once() {
        let (total, by_name) = on_stacked_devices(
            "8:0 wbytes=100 wios=4\n8:16 wbytes=100 wios=4\n9:0 wbytes=100 wios=2\n147:0 wbytes=100 wios=1\n",
        );
        assert_eq!((total.written_bytes, total.writes), (100, 1));
        assert!(by_name.keys().eq(["drbd0", "md0", "sda", "sdb"]));
        assert_eq!(by_name["sda"].writes, 4);
    }

    #[test]
    fn direct_io_to_a_backing_disk_is_added_even_if_a_layer_has_no_counters() {
        let (total, _) = on_stacked_devices("8:0 rbytes=7 rios=1 wbytes=130\n147:0 wbytes=100\n");
        assert_eq!(
            (total.read_bytes, total.reads, total.written_bytes),
            (7, 1, 130)
        );
    }

    #[test]
    fn removed_devices_are_summed_without_overflow() {
        let (total, by_name) = on_stacked_devices(
            "1:0 rbytes=1 wbytes=20 dbytes=5\n7:0 \n1:16 rbytes=10 wbytes=18446744073709551615\n",
        );
        assert_eq!((total.read_bytes, total.written_bytes), (11, u64::MAX));
        assert_eq!(by_name["1:0"].written_bytes, 20);
    }
}
