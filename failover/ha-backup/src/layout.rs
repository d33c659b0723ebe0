//! File names and directories of a repository.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use btrfs_ops::filesystem_info;
use jiff::fmt::strtime;
use jiff::{SignedDuration, Timestamp};
use node_ops::{files, shown};

use crate::error::{At, Result, error};

/// The format of snapshot names, in UTC.
const NAME: &str = "%Y%m%dT%H%M%SZ";
pub(crate) const STREAM: &str = ".stream";
pub(crate) const CONFIG: &str = ".config";
/// An empty file that marks the last snapshot of a removed container.
pub(crate) const REMOVED: &str = ".removed";
pub(crate) const TEST_RECORD: &str = "restore-test.json";
/// How far the clocks of two hosts may differ before a time counts as being in the future.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
/// It includes the saved files, of which binary ones need four times their size.
pub(crate) const CONFIG_LIMIT: Limit = Limit::new("a snapshot's configuration", 64 << 20);

pub(crate) fn snapshot_name(time: Timestamp) -> String {
    time.strftime(NAME).to_string()
}

pub(crate) fn snapshot_time(name: &str) -> Option<Timestamp> {
    let time = strtime::parse(NAME, name).ok()?.to_datetime().ok()?;
    Some(time.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp())
}

/// Whether a time can only come from a clock that was or is wrong.
pub(crate) fn is_in_future(time: Timestamp) -> bool {
    time.duration_since(Timestamp::now()) > CLOCK_SKEW
}

/// Whether this is `TIME` or `TIME.N`.
pub(crate) fn is_component_name(name: &str) -> bool {
    snapshot_time(name).is_some() || parse_part_name(name).is_some()
}

/// The name of the snapshot of a nested subvolume, next to that of the root file system.
pub(crate) fn part_name(snapshot: &str, part: u32) -> String {
    format!("{snapshot}.{part}")
}

/// The snapshot and the part in such a name.
pub(crate) fn parse_part_name(name: &str) -> Option<(&str, u32)> {
    let (snapshot, part) = name.split_once('.')?;
    let number: u32 = part.parse().ok()?;
    (snapshot_time(snapshot).is_some() && number.to_string() == part).then_some((snapshot, number))
}

pub(crate) fn stream_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}{STREAM}"))
}

/// Creates the directory of a container in a directory for snapshots, private, and without following links.
pub(crate) fn create_container_dir(dir: &Path, container: &str) -> Result<PathBuf> {
    files::make_dirs(dir, files::PRIVATE_DIR)?;
    let path = dir.join(container);
    files::make_dir(&path, files::PRIVATE_DIR)?.done()?;
    Ok(path)
}

/// Refuses a directory that is not on Btrfs, or would not be, before anything is created.
pub(crate) fn require_btrfs(dir: &Path, remedy: &str) -> Result<()> {
    let absolute = std::path::absolute(dir).at(dir)?;
    let existing = absolute.ancestors().find(|d| d.exists());
    let existing = existing.unwrap_or(Path::new("/"));
    let fd = File::open(existing).at(existing)?;
    match filesystem_info(&fd) {
        Err(e) if e.kind() == btrfs_ops::ErrorKind::NotBtrfs => Err(error!(
            NotBtrfs,
            "{}: not on a Btrfs file system; {remedy}",
            shown(dir)
        )),
        // Other errors are reported by the code that uses it.
        _ => Ok(()),
    }
}

pub(crate) fn config_path(snapshot: &Path) -> PathBuf {
    let mut name = snapshot.as_os_str().to_owned();
    name.push(CONFIG);
    name.into()
}

/// Writes the configuration of a snapshot before the snapshot is created, so that every snapshot has its configuration.
pub(crate) fn write_config(snapshot: &Path, bytes: &[u8]) -> Result<()> {
    CONFIG_LIMIT
        .check(bytes.len() as u64)
        .at(&config_path(snapshot))?;
    Ok(files::replace(&config_path(snapshot), bytes)?)
}

/// Deletes the configuration of a snapshot that could not be created.
pub(crate) fn remove_unused_config(snapshot: &Path) {
    let stream = {
        let mut name = snapshot.as_os_str().to_owned();
        name.push(STREAM);
        PathBuf::from(name)
    };
    if !snapshot.exists() && !stream.exists() {
        // It is harmless if it stays.
        let _ = fs::remove_file(config_path(snapshot));
    }
}

/// Creates a snapshot at `path`, after writing its configuration, so that every snapshot has its configuration.
pub(crate) fn with_config<T>(
    path: &Path,
    config: Option<&[u8]>,
    make: impl FnOnce() -> Result<T>,
) -> Result<T> {
    if let Some(config) = config {
        write_config(path, config)?;
    }
    let made = make();
    if made.is_err() && config.is_some() {
        remove_unused_config(path);
    }
    made
}
