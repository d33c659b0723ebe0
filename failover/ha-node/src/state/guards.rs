//! Stores the two records by which a node refuses a resync: the ahead record, which says that this
//! replica has writes that its peer lacks, and the verdict of damage. `transitions` decides how
//! they change.
//!
//! The records are files in the resource's state directory, so that they survive a reboot. DRBD
//! tells its usermode helper only a resource name or a minor, and the helper has no placement, so
//! the runtime directory has a link to the record for each of those names.
//!
//! The helper allows a resync if it finds no link. After a boot the links must therefore be
//! published again before DRBD connects, or a resync could overwrite the only good copy of some
//! data. For the same reason the ahead record is linked before its file is written, and a link
//! without a file, or a file that cannot be read, counts as that record.
//!
//! A refusal holds even if it cannot be stored, so that a full or read-only state directory does
//! not let a resync through.

mod unjudged;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use node_ops::files;
use serde::{Deserialize, Serialize};

use super::damage;
use ha_core::clock::wall_clock;
use ha_core::files::{read_json, write_json};
use ha_core::model::records::guards::{
    DamageSuspicion, GuardEvent, Guards, Transition, UnreplicatedWrites,
};
use ha_core::runtime;
use ha_core::stored;
pub(crate) use unjudged::Segment;

/// The runtime directory with the links to each resource's [`AHEAD_OF_PEER_FILE`]. A link alone
/// already marks the replica as having writes that its peer lacks, even while the file is missing.
pub(crate) const AHEAD_OF_PEER_LINKS_DIR: &str = stored::AHEAD_LINKS.name;
const AHEAD_OF_PEER_FILE: &str = stored::AHEAD.name;

/// The content of [`AHEAD_OF_PEER_FILE`]. The file exists while this replica has writes that its
/// peer lacks.
#[derive(Debug, Serialize, Deserialize)]
struct UnreplicatedWritesRecord {
    version: u32,
    /// When this node learned of a split brain, in which the peer also has writes of its own.
    diverged: Option<String>,
    /// The replication address of the other node in the split brain, if DRBD has named it.
    #[serde(default)]
    peer: Option<IpAddr>,
}

/// Locates the records by which a resource refuses a resync (its replica is ahead, or may be
/// damaged), and the links through which DRBD's usermode helper finds them.
pub(crate) struct GuardFiles {
    pub(crate) state_dir: PathBuf,
    /// The names by which DRBD refers to the resource.
    pub(crate) drbd_names: Vec<String>,
    /// The replication address of the peer for which DRBD has called the usermode helper.
    pub(crate) peer: Option<IpAddr>,
}

impl GuardFiles {
    /// Finds a resource's records through the links for `object`, a resource name or minor. Returns
    /// `None` if there is no link, which means that the resource has no record.
    pub(crate) fn find_by_drbd_name(object: &str) -> Option<Self> {
        Self::find_by_links_in(&[AHEAD_OF_PEER_LINKS_DIR, damage::DIR], object)
    }

    fn find_by_links_in(dirs: &[&str], object: &str) -> Option<Self> {
        let dirs = Vec::from_iter(dirs.iter().copied().map(runtime::resolve));
        let state_dir_of_link = |link: &Path| Some(fs::read_link(link).ok()?.parent()?.to_owned());
        let state_dir = dirs
            .iter()
            .find_map(|dir| state_dir_of_link(&dir.join(object)))?;
        let links = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        let drbd_names = links
            .filter(|link| state_dir_of_link(&link.path()).as_ref() == Some(&state_dir))
            .filter_map(|link| link.file_name().into_string().ok())
            .collect();
        Some(GuardFiles {
            state_dir,
            drbd_names,
            peer: None,
        })
    }

    /// Returns the resource's name, which is the name of its state directory.
    pub(crate) fn resource_name(&self) -> String {
        let name = self.state_dir.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    fn helper_link_paths(&self, dir: &str) -> Vec<PathBuf> {
        let dir = runtime::resolve(dir);
        self.drbd_names.iter().map(|name| dir.join(name)).collect()
    }

    /// Whether `link` exists and leads to a record of this resource. Another resource may have left
    /// a link for one of this resource's minors.
    fn owns_link(&self, link: &Path) -> bool {
        let resource_name_of = |record: PathBuf| Some(record.parent()?.file_name()?.to_owned());
        let linked_resource = fs::read_link(link).ok().and_then(resource_name_of);
        linked_resource.is_some() && linked_resource.as_deref() == self.state_dir.file_name()
    }

    fn existing_own_links(&self, dir: &str) -> Vec<PathBuf> {
        let mut links = self.helper_link_paths(dir);
        links.retain(|link| self.owns_link(link));
        links
    }

    /// Creates a link in `dir` to the record `file` for each of the resource's DRBD names.
    fn create_helper_links(&self, dir: &str, file: &str) -> io::Result<()> {
        for link in self.helper_link_paths(dir) {
            files::make_dirs(link.parent().unwrap_or(&link), files::PRIVATE_DIR)
                .map_err(io::Error::other)?;
            match std::os::unix::fs::symlink(self.state_dir.join(file), link) {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the links that another resource has left for `minors`, which the kernel must have
    /// confirmed as this resource's. Such a link would hide this resource's records from the
    /// usermode helper.
    pub(crate) fn remove_inherited_links(&self, minors: &BTreeSet<u32>) -> io::Result<()> {
        for dir in [
            AHEAD_OF_PEER_LINKS_DIR,
            damage::DIR,
            unjudged::UNJUDGED_VERIFY_DIR,
        ] {
            for minor in minors {
                let link = runtime::resolve(dir).join(format!("minor-{minor}"));
                if link.is_symlink()
                    && !self.owns_link(&link)
                    && let Err(e) = fs::remove_file(link)
                    && e.kind() != io::ErrorKind::NotFound
                {
                    return Err(e);
                }
            }
        }
        Ok(())
    }

    /// Removes the record `file` and then its links in `dir`. In the opposite order, a crash could
    /// leave a file without links, which the usermode helper could neither find nor remove.
    fn remove_record(&self, dir: &str, file: &str) -> io::Result<()> {
        match fs::remove_file(self.state_dir.join(file)) {
            Ok(()) => fs::File::open(&self.state_dir)?.sync_all()?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
        for link in self.existing_own_links(dir) {
            // Another process may have removed the link, so an error is ignored.
            let _ = fs::remove_file(link);
        }
        Ok(())
    }

    /// Marks the replica as ahead of its peer until the next boot, so that no resync overwrites it.
    /// Only the runtime links are created, so this works even while the state directory hangs.
    pub(crate) fn mark_ahead_of_peer_until_reboot(&self) -> io::Result<()> {
        self.create_helper_links(AHEAD_OF_PEER_LINKS_DIR, AHEAD_OF_PEER_FILE)
    }

    /// Creates the links to the records that exist, so that the usermode helper finds them after a
    /// boot.
    pub(crate) fn publish_links(&self) -> io::Result<()> {
        let guards = self.read_records();
        self.write_records(guards, guards)
    }

    /// Returns the time at which a split brain was recorded, if it has not been resolved.
    pub(crate) fn split_brain_recorded_at(&self) -> Option<String> {
        let record: UnreplicatedWritesRecord =
            read_json(&self.state_dir.join(AHEAD_OF_PEER_FILE)).ok()??;
        record.diverged
    }

    /// Whether a split brain is recorded with a node other than `self.peer`, for which DRBD has
    /// called the usermode helper.
    pub(crate) fn has_split_brain_with_other_peer(&self) -> bool {
        let record =
            read_json::<UnreplicatedWritesRecord>(&self.state_dir.join(AHEAD_OF_PEER_FILE));
        let split_brain_peer = record.ok().flatten().and_then(|it| it.peer);
        split_brain_peer
            .zip(self.peer)
            .is_some_and(|(recorded_peer, peer)| recorded_peer != peer)
    }

    fn read_records(&self) -> Guards {
        let has_ahead_of_peer_link = !self.existing_own_links(AHEAD_OF_PEER_LINKS_DIR).is_empty();
        let unreplicated_writes =
            match read_json::<UnreplicatedWritesRecord>(&self.state_dir.join(AHEAD_OF_PEER_FILE)) {
                Ok(Some(record)) if record.diverged.is_some() => UnreplicatedWrites::Diverged,
                Ok(None) if !has_ahead_of_peer_link => UnreplicatedWrites::None,
                _ => UnreplicatedWrites::Ahead,
            };
        // If the lookup of the damage verdict's file fails, the file is assumed to exist, so that a
        // possibly damaged replica does not become the source of a resync.
        let has_verdict = self.state_dir.join(damage::VERDICT_FILE).try_exists();
        let damage = if !has_verdict.unwrap_or(true) {
            DamageSuspicion::None
        } else if damage::refused_resync_marker_path(&self.resource_name()).exists() {
            DamageSuspicion::RefusedAsSource
        } else {
            DamageSuspicion::Recorded
        };
        Guards {
            unreplicated_writes,
            damage,
        }
    }

    /// Applies `event` to the stored records of unreplicated writes and of damage. Returns the
    /// transition, which says whether a resync is refused, and the result of storing it. The caller
    /// must obey a refusal even if the records could not be stored.
    pub(crate) fn apply(&self, event: GuardEvent) -> (Transition, io::Result<()>) {
        let old_guards = self.read_records();
        let transition = old_guards.transition_on(event);
        let refusal_marker_path = damage::refused_resync_marker_path(&self.resource_name());
        let mut marker_write_result = Ok(());
        if transition.new_guards.damage != DamageSuspicion::RefusedAsSource {
            // The refusal marker may not exist, so an error is ignored.
            let _ = fs::remove_file(refusal_marker_path);
        } else if transition.refuses_resync && event != GuardEvent::BecomesTarget {
            marker_write_result =
                files::replace(&refusal_marker_path, b"").map_err(io::Error::other);
        }
        (
            transition,
            self.write_records(old_guards, transition.new_guards)
                .and(marker_write_result),
        )
    }

    /// Stores the change from `old_guards` to `new_guards` in the records' files, and in the links
    /// by which DRBD's helper finds them. The file that marks the replica as damaged is never
    /// created here, because only the check that found the damage can name the damaged blocks.
    fn write_records(&self, old_guards: Guards, new_guards: Guards) -> io::Result<()> {
        match (old_guards.damage, new_guards.damage) {
            (DamageSuspicion::None, _) => {}
            (_, DamageSuspicion::None) => self.remove_record(damage::DIR, damage::VERDICT_FILE)?,
            _ => self.create_helper_links(damage::DIR, damage::VERDICT_FILE)?,
        }
        let path = self.state_dir.join(AHEAD_OF_PEER_FILE);
        match (
            old_guards.unreplicated_writes,
            new_guards.unreplicated_writes,
        ) {
            (UnreplicatedWrites::None, UnreplicatedWrites::None) => Ok(()),
            (_, UnreplicatedWrites::None) => {
                self.remove_record(AHEAD_OF_PEER_LINKS_DIR, AHEAD_OF_PEER_FILE)
            }
            _ if old_guards.unreplicated_writes == new_guards.unreplicated_writes
                && path.exists() =>
            {
                self.create_helper_links(AHEAD_OF_PEER_LINKS_DIR, AHEAD_OF_PEER_FILE)
            }
            _ => {
                self.create_helper_links(AHEAD_OF_PEER_LINKS_DIR, AHEAD_OF_PEER_FILE)?;
                let record = UnreplicatedWritesRecord {
                    version: 1,
                    diverged: (new_guards.unreplicated_writes == UnreplicatedWrites::Diverged)
                        .then(wall_clock),
                    peer: self.peer,
                };
                write_json(&path, &record).map_err(io::Error::other)
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn disk_counts_as_damaged_if_stat_of_the_damage_file_fails() {
        let dir = tempfile::tempdir().unwrap();
        let files = GuardFiles {
            state_dir: dir.path().to_owned(),
            drbd_names: Vec::new(),
            peer: None,
        };
        assert_eq!(files.read_records().damage, DamageSuspicion::None);
        // A link to itself makes `stat` fail.
        std::os::unix::fs::symlink(damage::VERDICT_FILE, dir.path().join(damage::VERDICT_FILE))
            .unwrap();
        assert_eq!(files.read_records().damage, DamageSuspicion::Recorded);
    }
}
