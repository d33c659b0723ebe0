//! Stores the two records by which a node refuses a resync: the lead, which says that this replica
//! has writes that its peer lacks, and the verdict of damage. `transitions` decides how they
//! change.
//!
//! The records are files in the resource's state directory, so that they survive a reboot. DRBD
//! tells its usermode helper only a resource name or a minor, and the helper has no placement, so
//! the runtime directory has a link to the record for each of those names.
//!
//! The helper allows a resync if it finds no link. After a boot the links must therefore be
//! published again before DRBD connects, or a resync could overwrite the only good copy of some
//! data. For the same reason a lead is linked before its file is written, and a link without a
//! file, or a file that cannot be read, counts as a lead.
//!
//! A refusal holds even if it cannot be stored, so that a full or read-only state directory does
//! not let a resync through.

mod transitions;
mod unjudged;

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use node_ops::files;
use serde::{Deserialize, Serialize};

use super::damage;
use crate::base::clock::wall_clock;
use crate::base::files::{read_json, write_json};
use crate::base::runtime;
pub(crate) use transitions::{Evidence, Guards, Lead, Suspicion, Transition};

/// The runtime directory with the links to each resource's [`AHEAD_FILE`]. A link counts as a lead
/// even while that file is missing.
pub(crate) const AHEAD_DIR: &str = runtime_path!("ahead");
const AHEAD_FILE: &str = "ahead.json";

/// The content of [`AHEAD_FILE`]. The file exists while this replica has writes that its peer
/// lacks.
#[derive(Debug, Serialize, Deserialize)]
struct AheadRecord {
    version: u32,
    /// When it became known that the peer has written too.
    diverged: Option<String>,
    /// The replication address of the peer that has written too, if DRBD has named it.
    #[serde(default)]
    peer: Option<IpAddr>,
}

/// Locates the guard records of one resource, and their links.
pub(crate) struct GuardFiles {
    pub(crate) state_dir: PathBuf,
    /// The names by which DRBD refers to the resource.
    pub(crate) drbd_names: Vec<String>,
    /// The replication address of the peer that DRBD's event is about.
    pub(crate) peer: Option<IpAddr>,
}

impl GuardFiles {
    /// Finds a resource's records through the links for `object`, a resource name or minor. Returns
    /// `None` if there is no link, which means that the resource has no record.
    pub(crate) fn linked_from(object: &str) -> Option<Self> {
        Self::linked_in(&[AHEAD_DIR, damage::DIR], object)
    }

    fn linked_in(dirs: &[&str], object: &str) -> Option<Self> {
        let dirs = Vec::from_iter(dirs.iter().copied().map(runtime::resolve));
        let state_of = |link: &Path| Some(fs::read_link(link).ok()?.parent()?.to_owned());
        let state_dir = dirs.iter().find_map(|dir| state_of(&dir.join(object)))?;
        let links = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        let drbd_names = links
            .filter(|link| state_of(&link.path()).as_ref() == Some(&state_dir))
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

    fn link_paths(&self, dir: &str) -> Vec<PathBuf> {
        let dir = runtime::resolve(dir);
        self.drbd_names.iter().map(|name| dir.join(name)).collect()
    }

    /// Creates a link in `dir` to the record `file` for each of the resource's DRBD names.
    fn create_links(&self, dir: &str, file: &str) -> io::Result<()> {
        for link in self.link_paths(dir) {
            files::make_dirs(link.parent().unwrap_or(&link), files::PRIVATE_DIR)
                .map_err(io::Error::other)?;
            match std::os::unix::fs::symlink(self.state_dir.join(file), link) {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the record `file` and its links in `dir`. The file goes first: after a crash in
    /// between, the helper could not find a file without a link in order to remove it.
    fn remove_record(&self, dir: &str, file: &str) -> io::Result<()> {
        match fs::remove_file(self.state_dir.join(file)) {
            Ok(()) => fs::File::open(&self.state_dir)?.sync_all()?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
        for link in self.link_paths(dir) {
            // The link may not exist, so an error is ignored.
            let _ = fs::remove_file(link);
        }
        Ok(())
    }

    /// Protects the lead until the next boot by creating only its links. This works even while the
    /// state directory hangs.
    pub(crate) fn link_lead(&self) -> io::Result<()> {
        self.create_links(AHEAD_DIR, AHEAD_FILE)
    }

    /// Creates the links to the records that exist, so that the usermode helper finds them after a
    /// boot.
    pub(crate) fn publish_links(&self) -> io::Result<()> {
        let guards = self.read();
        self.write(guards, guards)
    }

    /// Returns the time at which a split brain was recorded, if it has not been resolved.
    pub(crate) fn diverged_at(&self) -> Option<String> {
        let record: AheadRecord = read_json(&self.state_dir.join(AHEAD_FILE)).ok()??;
        record.diverged
    }

    /// Whether a split brain is recorded with a node other than the peer of DRBD's event.
    pub(crate) fn has_diverged_from_another(&self) -> bool {
        let record = read_json::<AheadRecord>(&self.state_dir.join(AHEAD_FILE));
        let other = record.ok().flatten().and_then(|it| it.peer);
        other
            .zip(self.peer)
            .is_some_and(|(other, peer)| other != peer)
    }

    fn read(&self) -> Guards {
        let is_linked = self
            .link_paths(AHEAD_DIR)
            .iter()
            .any(|link| link.is_symlink());
        let lead = match read_json::<AheadRecord>(&self.state_dir.join(AHEAD_FILE)) {
            Ok(Some(record)) if record.diverged.is_some() => Lead::Diverged,
            Ok(None) if !is_linked => Lead::None,
            _ => Lead::Ahead,
        };
        // A verdict that cannot be looked up may exist.
        let has_verdict = self.state_dir.join(damage::FILE).try_exists();
        let damage = if !has_verdict.unwrap_or(true) {
            Suspicion::None
        } else if damage::refusal_marker(&self.resource_name()).exists() {
            Suspicion::RefusedAsSource
        } else {
            Suspicion::Recorded
        };
        Guards { lead, damage }
    }

    /// Decides the transition for `evidence` and stores its result. The caller must obey the
    /// returned decision even if storing it failed.
    pub(crate) fn apply(&self, evidence: Evidence) -> (Transition, io::Result<()>) {
        let before = self.read();
        let transition = before.after(evidence);
        let refusal = damage::refusal_marker(&self.resource_name());
        let mut marker_written = Ok(());
        if transition.next.damage != Suspicion::RefusedAsSource {
            // The refusal marker may not exist, so an error is ignored.
            let _ = fs::remove_file(refusal);
        } else if transition.refuses && evidence != Evidence::BecomesTarget {
            marker_written = files::replace(&refusal, b"").map_err(io::Error::other);
        }
        (
            transition,
            self.write(before, transition.next).and(marker_written),
        )
    }

    /// Updates the files and links from `before` to `after`. It never creates a verdict of damage,
    /// which the caller that has the details writes.
    fn write(&self, before: Guards, after: Guards) -> io::Result<()> {
        match (before.damage, after.damage) {
            (Suspicion::None, _) => {}
            (_, Suspicion::None) => self.remove_record(damage::DIR, damage::FILE)?,
            _ => self.create_links(damage::DIR, damage::FILE)?,
        }
        let path = self.state_dir.join(AHEAD_FILE);
        match (before.lead, after.lead) {
            (Lead::None, Lead::None) => Ok(()),
            (_, Lead::None) => self.remove_record(AHEAD_DIR, AHEAD_FILE),
            _ if before.lead == after.lead && path.exists() => {
                self.create_links(AHEAD_DIR, AHEAD_FILE)
            }
            _ => {
                self.create_links(AHEAD_DIR, AHEAD_FILE)?;
                let record = AheadRecord {
                    version: 1,
                    diverged: (after.lead == Lead::Diverged).then(wall_clock),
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
    fn a_verdict_of_damage_that_cannot_be_looked_up_counts_as_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let files = GuardFiles {
            state_dir: dir.path().to_owned(),
            drbd_names: Vec::new(),
            peer: None,
        };
        assert_eq!(files.read().damage, Suspicion::None);
        // A link to itself makes `stat` fail.
        std::os::unix::fs::symlink(damage::FILE, dir.path().join(damage::FILE)).unwrap();
        assert_eq!(files.read().damage, Suspicion::Recorded);
    }
}
