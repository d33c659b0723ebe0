//! Removes the leftovers of interrupted snapshots and sends.

use std::borrow::Cow;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use btrfs_ops::{DeleteOptions, delete_path, filesystem_info, remove_partial_receives};
use nix::fcntl::{Flock, FlockArg, OFlag};

use crate::catalogue::{State, entries};
use crate::error::{At, Result};
use crate::layout::{
    CONFIG, STREAM, parse_part_name, part_name, remove_unused_config, snapshot_time, stream_path,
};

/// Deletes what interrupted runs have left: parts and configurations without their snapshot, incomplete files, and
/// incomplete received subvolumes. Only those older than the newest snapshot, unless no other run can be active.
/// Returns the deleted names.
pub(crate) fn remove_orphans(dir: &Path, exclusive: bool) -> Result<Vec<String>> {
    let all = entries(dir)?;
    let finished = || all.iter().filter(|entry| !entry.is_absent());
    let newest = finished().rfind(|entry| !entry.is_in_future());
    let newest = newest.map(|entry| entry.name.clone());
    let old = |name: &str| exclusive || newest.as_deref().is_some_and(|newest| name < newest);
    let mut removed = Vec::new();
    for entry in all
        .iter()
        .filter(|entry| entry.is_absent() && old(&entry.name))
    {
        for part in &entry.parts {
            let name = part_name(&entry.name, part.part);
            if let State::Subvolume(_) = part.state {
                delete_path(dir.join(&name), &DeleteOptions::new().absent_is_success())?;
            } else {
                let stream = stream_path(dir, &name);
                fs::remove_file(&stream).at(&stream)?;
            }
            removed.push(name);
        }
    }
    let names = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(removed),
        names => names.at(dir)?,
    };
    for entry in names {
        let name = entry.at(dir)?.file_name();
        let Some(name) = name.to_str() else { continue };
        if let Some(stem) = name.strip_suffix(CONFIG)
            && snapshot_time(stem).is_some()
            && old(stem)
            && !finished().any(|entry| entry.name == stem)
        {
            remove_unused_config(&dir.join(stem));
        }
        if being_written(name).is_some_and(&old) && remove_if_unlocked(&dir.join(name))? {
            removed.push(name.to_owned());
        }
    }
    let fd = File::open(dir).at(dir)?;
    // On other file systems nothing is received.
    if filesystem_info(&fd).is_ok() {
        let partial = remove_partial_receives(&fd)?;
        let names = partial.iter().map(|one| one.name.to_string_lossy());
        removed.extend(names.map(Cow::into_owned));
    }
    Ok(removed)
}

/// The snapshot that an incomplete file belongs to, if this is the name of one.
fn being_written(name: &str) -> Option<&str> {
    let name = name.strip_prefix('.')?.strip_suffix(".new")?;
    let stem = name
        .strip_suffix(CONFIG)
        .or_else(|| name.strip_suffix(STREAM))?;
    match parse_part_name(stem) {
        Some((snapshot, _)) => Some(snapshot),
        None => snapshot_time(stem).map(|_| stem),
    }
}

/// Deletes a file if no process holds it.
fn remove_if_unlocked(path: &Path) -> Result<bool> {
    let options = File::options()
        .read(true)
        .custom_flags(OFlag::O_NOFOLLOW.bits())
        .open(path);
    let file = match options {
        Ok(file) => file,
        // A link that another user created, or deleted meanwhile: not ours.
        Err(_) => return Ok(false),
    };
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(_lock) => {
            fs::remove_file(path).at(path)?;
            Ok(true)
        }
        Err(_) => Ok(false),
    }
}
