//! Keeps the backups of different stores apart.
//!
//! Each snapshot names the file system on which it was taken. A container that is restored on another one remembers its
//! former file systems, so that a rebuilt store continues their backups.

use std::collections::HashSet;
use std::path::Path;

use bounded_read::Limit;
use btrfs_ops::{Uuid, filesystem_info};
use confined_fs::Dir;
use node_ops::shown;

use crate::catalogue::{Entry, newest};
use crate::error::{At, Result, error};
use crate::manifest::Manifest;
use crate::target::Target;

/// In the container's directory.
const PREDECESSORS: &str = ".restored-from";
const IDENTITY: &str = ".identity";

/// The file systems whose backups a repository continues.
pub(crate) struct Lineage(HashSet<Uuid>);

impl Lineage {
    pub(crate) fn of(containers: &[(String, Vec<Entry>)]) -> Self {
        let entries = containers.iter().flat_map(|(_, entries)| entries);
        Self(entries.flat_map(|entry| &entry.stores).copied().collect())
    }

    pub(crate) fn has(&self, backup: &Entry) -> bool {
        backup
            .stores
            .first()
            .is_some_and(|store| self.0.contains(store))
    }

    /// The other store from which the newest of these backups is. Those of old releases name none.
    pub(crate) fn stranger(&self, backups: &[Entry]) -> Option<Uuid> {
        let store = *newest(backups)?.stores.first()?;
        (!self.0.is_empty() && !self.0.contains(&store)).then_some(store)
    }

    /// Refuses to continue a container's backups if the newest is another store's.
    pub(crate) fn require_own(&self, target: &Target, name: &str, backups: &[Entry]) -> Result<()> {
        match self.stranger(backups).filter(|_| !target.is_new) {
            Some(store) => Err(error!(
                OtherStore,
                "{target} holds the backups of another store: the newest of {} is from file system {store}",
                shown(name)
            )),
            None => Ok(()),
        }
    }

    /// Refuses a target that has only backups of other stores. Stores that already share one may go on.
    pub(crate) fn require_own_target(&self, target: &Target) -> Result<()> {
        let (there, mut verdict) = (target.repository(), Ok(()));
        // The send reports a target that cannot be read.
        let names = match there.containers() {
            Err(error) if error.is_stall() => return Err(error),
            names => names.unwrap_or_default(),
        };
        for name in names {
            let backups = there.entries(&name).unwrap_or_default();
            if backups.iter().any(|backup| self.has(backup)) {
                return Ok(());
            }
            verdict = verdict.and_then(|()| self.require_own(target, &name, &backups));
        }
        verdict
    }
}

/// The file systems from which the container in the directory `home` was restored or moved.
#[must_use]
pub fn predecessors(home: &Path) -> Vec<Uuid> {
    let text = bounded_read::read(home.join(PREDECESSORS), Limit::STATE).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Records the other file systems from which a container that keeps its name was restored.
pub(crate) fn inherit(home: &Dir, manifest: &Manifest) -> Result<()> {
    let (own, mut stores) = (filesystem_info(home)?.fsid, manifest.stores());
    stores.retain(|store| *store != own);
    if !stores.is_empty() {
        let text = serde_json::to_vec(&stores).at(home.path())?;
        home.replace(PREDECESSORS, &text, 0o600, None)?;
    }
    Ok(())
}

/// A random text that tells the container in the directory `home` from others that have had its name. It has one from
/// its first named snapshot on, and keeps it through moves and restores.
pub(crate) fn identity(home: &Path) -> Option<String> {
    bounded_read::read_to_string(home.join(IDENTITY), Limit::STATE).ok()
}

pub(crate) fn ensure_identity(home: &Path) -> Result<()> {
    if identity(home).is_none() {
        let random = getrandom::u64().map_err(|error| error!(Io, "no random number: {error}"))?;
        Dir::open(home)?.replace(IDENTITY, format!("{random:016x}\n").as_bytes(), 0o600, None)?;
    }
    Ok(())
}

/// A snapshot that is older than the identity counts as one of the container at `place`.
pub(crate) fn inherit_identity(home: &Dir, manifest: &Manifest, place: &Path) -> Result<()> {
    if let Some(text) = manifest.identity.clone().or_else(|| identity(place)) {
        home.replace(IDENTITY, text.as_bytes(), 0o600, None)?;
    }
    Ok(())
}
