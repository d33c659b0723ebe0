//! Tells the backups of a removed container from backups that have stopped.
//!
//! Only the host that takes the snapshots can see that a container is gone. A send passes that on as a mark on the last
//! snapshot, so a later snapshot of the same name counts again.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use btrfs_ops::filesystem_info;
use node_ops::shown;

use crate::catalogue::{Entry, State, newest, read_config};
use crate::error::{Context, Error, Result};
use crate::repository::{Location, Repository};
use crate::target::Target;

/// Followed by a container's name, an empty file in a repository that [`Repository::send_departures`] deletes.
pub(crate) const DEPARTED: &str = ".departed.";

impl Repository {
    /// Marks the backups that containers have left on `target` when they moved to another store, as those of removed
    /// containers. A send does that too.
    ///
    /// # Errors
    ///
    /// If the target cannot be read or written. The next call tries again.
    pub fn send_departures(&self, target: &Target) -> Result<()> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        for name in files.filter_map(|file| file.file_name().into_string().ok()) {
            let Some(container) = name.strip_prefix(DEPARTED) else {
                continue;
            };
            // Otherwise it has returned, or another container has its name.
            if self.entries(container)?.is_empty() {
                let backups = target.entries(container)?.unwrap_or_default();
                if let Some(last) = newest(&backups).filter(|last| !last.removed) {
                    let there = target.repository();
                    there.mark_removed(container, &last.name, true)?;
                }
            }
            // In a read-only store it stays, and is harmless.
            let _ = fs::remove_file(self.dir.join(name));
        }
        Ok(())
    }

    /// Returns the selected containers that have snapshots and have not been removed.
    ///
    /// # Errors
    ///
    /// `NoRepository` or `NoSnapshot` if the repository is missing or empty; `Io` if it cannot be read.
    pub fn current_containers(&self) -> Result<Vec<String>> {
        let mut scan = self.scan()?;
        Error::combine(&mut scan.failures)?;
        scan.containers.retain(|(container, entries)| {
            newest(entries).is_none_or(|last| !self.is_removed(container, last))
        });
        Ok(scan.containers.into_iter().map(|(name, _)| name).collect())
    }

    /// Whether the container was removed after its snapshot `last`.
    pub(crate) fn is_removed(&self, container: &str, last: &Entry) -> bool {
        match (&self.location, &last.state) {
            (Location::Local, State::Subvolume(info)) if info.received_uuid.is_none() => {
                is_gone(&self.dir.join(container), &last.name).unwrap_or(last.removed)
            }
            _ => last.removed,
        }
    }

    /// Updates the marks on a target after a send, and adds to its `failures`.
    ///
    /// The selection does not apply, because a removed container has left it.
    pub(crate) fn send_removals(&self, target: &Target, failures: &mut Vec<Error>) {
        let there = target.repository();
        for container in self.containers().unwrap_or_default() {
            if failures.iter().any(Error::is_stall) {
                return;
            }
            let sent = self.send_removal(&container, &there).context(format_args!(
                "{}: cannot record in {target} whether the container was removed",
                shown(&container)
            ));
            failures.extend(sent.err());
        }
    }

    fn send_removal(&self, container: &str, there: &Repository) -> Result<()> {
        let entries = self.entries(container).unwrap_or_default();
        let Some(last) = newest(&entries) else {
            return Ok(());
        };
        // The local mark shows that a target may have one, without asking it on every send.
        let removed = self.is_removed(container, last);
        if !removed && !last.removed {
            return Ok(());
        }
        let copies = there.entries(container)?;
        let is_copy = |copy: &&Entry| copy.state.origin() == last.state.origin();
        if let Some(copy) = copies.iter().rfind(is_copy)
            && copy.removed != removed
        {
            there.mark_removed(container, &copy.name, removed)?;
        }
        if last.removed != removed {
            // A read-only or full store must still be backed up. The next send tries again.
            let _ = self.mark_removed(container, &last.name, removed);
        }
        Ok(())
    }
}

/// Whether the container's directory is missing; `None` unless its lxcpath is on the file system of its snapshots.
fn is_gone(snapshots: &Path, snapshot: &str) -> Option<bool> {
    let (_, manifest) = read_config(snapshots, snapshot).ok()?;
    let home = manifest.home.path();
    let fsid = |dir: &Path| Some(filesystem_info(&File::open(dir).ok()?).ok()?.fsid);
    if !home.is_absolute() || fsid(home.parent()?)? != fsid(snapshots)? {
        return None;
    }
    Some(fs::symlink_metadata(home).is_err_and(|e| e.kind() == io::ErrorKind::NotFound))
}
