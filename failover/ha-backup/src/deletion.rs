//! Deletes snapshots: those that a policy does not keep, and those that must give way in a full store.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use btrfs_ops::{DeleteOptions, ErrorKind, delete, delete_many};
use nix::sys::statvfs::statvfs;

use crate::catalogue::{Entry, State, components};
use crate::chain::{last_common, mark_broken};
use crate::error::{At, Result};
use crate::inventory::{Source, Stored};
use crate::layout::{config_path, stream_path};
use crate::repository::{Location, Repository};
use crate::target::Target;

/// Snapshots give way while less than one part in so many of their file system is free.
const FREE_SHARE: u64 = 4;
/// How long Btrfs may take to free the space of deleted snapshots.
const CLEANING: Duration = Duration::from_secs(300);

impl Repository {
    /// Deletes the oldest snapshots that `target` has intact, until a quarter of the file system is free. The parent of
    /// each container's next send stays. Returns the deleted ones, as container and name.
    ///
    /// # Errors
    ///
    /// As for [`prune`](Self::prune).
    pub fn make_room(&self, target: &Target) -> Result<Vec<(String, String)>> {
        if !self.is_short_of_space()? {
            return Ok(Vec::new());
        }
        let (scan, mut sent) = (self.scan()?, Vec::new());
        let target = target.clone().cached_in(&self.dir);
        for (container, entries) in &scan.containers {
            let mut backups = target.entries(container)?.unwrap_or_default();
            mark_broken(&mut backups);
            let parent = last_common(&backups, entries).unwrap_or_default();
            let stored = Stored::new(backups, &Source::new(entries));
            let is_safe = |entry: &&Entry| {
                let is_copy = |copy: &Entry| copy.name == entry.name && copy.defect().is_none();
                *entry.name < *parent && !stored.lacks(entry) && stored.entries.iter().any(is_copy)
            };
            sent.extend(entries.iter().filter(is_safe).map(|it| (container, it)));
        }
        sent.sort_by_key(|(_, entry)| &entry.name);
        let (mut deleted, mut left, mut count) = (Vec::new(), &sent[..], 1);
        while !left.is_empty() && self.is_short_of_space()? {
            // Each round waits for Btrfs, so the rounds grow.
            let (round, rest) = left.split_at(count.min(left.len()));
            (left, count) = (rest, count * 2);
            for (container, _) in &scan.containers {
                let own = round.iter().filter(|(name, _)| *name == container);
                let own = Vec::from_iter(own.map(|(_, entry)| *entry));
                let mounted =
                    self.delete(container, &own, &DeleteOptions::new().cleaned(CLEANING))?;
                let gone = own.iter().filter(|entry| !mounted.contains(&entry.name));
                deleted.extend(gone.map(|entry| (container.clone(), entry.name.clone())));
            }
        }
        Ok(deleted)
    }

    fn is_short_of_space(&self) -> Result<bool> {
        let space = statvfs(&self.dir).at(&self.dir)?;
        Ok(space.blocks_available() < space.blocks() / FREE_SHARE)
    }

    /// Deletes snapshots, which are sorted by name, and returns those that stay because they are mounted.
    pub(crate) fn delete(
        &self,
        container: &str,
        entries: &[&Entry],
        options: &DeleteOptions,
    ) -> Result<HashSet<String>> {
        // Newest first, so that an interrupted run leaves no stream file without its parent.
        let entries = entries.iter().rev().copied();
        if let Location::Files(host) = &self.location {
            for entry in entries {
                host.remove_entry(container, entry)?;
            }
            return Ok(HashSet::new());
        }
        let dir = self.dir.join(container);
        // The root file systems are deleted first: without one, the rest is no longer a snapshot.
        let roots = entries.clone().map(|it| (it.name.clone(), &it.state));
        let mounted = delete_components(&dir, roots, options)?;
        let gone = entries.filter(|entry| !mounted.contains(&entry.name));
        let parts = gone.clone().flat_map(|entry| {
            components(std::slice::from_ref(entry)).filter(|(name, _)| *name != entry.name)
        });
        // The next run deletes a part that is mounted now.
        delete_components(&dir, parts, options)?;
        for entry in gone {
            let config = config_path(&dir.join(&entry.name));
            match fs::remove_file(&config) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.at(&config)?,
            }
            if entry.removed {
                self.mark_removed(container, &entry.name, false)?;
            }
        }
        Ok(mounted)
    }
}

/// Deletes stream files and subvolumes, and returns the names of those that are mounted.
fn delete_components<'a>(
    dir: &Path,
    all: impl Iterator<Item = (String, &'a State)>,
    options: &DeleteOptions,
) -> Result<HashSet<String>> {
    let (mut subvolumes, mut mounted) = (Vec::new(), HashSet::new());
    for (name, state) in all {
        let stream = stream_path(dir, &name);
        match state {
            State::Stream { .. } => fs::remove_file(&stream).at(&stream)?,
            _ => subvolumes.push(name),
        }
    }
    if subvolumes.is_empty() {
        return Ok(mounted);
    }
    let (dir, options) = (
        File::open(dir).at(dir)?,
        options.clone().absent_is_success(),
    );
    match delete_many(&dir, &subvolumes, &options) {
        Err(error) if error.kind() == ErrorKind::Mounted => {}
        deleted => return Ok(deleted.map(|_| mounted)?),
    }
    for name in subvolumes {
        match delete(&dir, &name, &options) {
            Err(error) if error.kind() == ErrorKind::Mounted => _ = mounted.insert(name),
            deleted => _ = deleted?,
        }
    }
    Ok(mounted)
}
