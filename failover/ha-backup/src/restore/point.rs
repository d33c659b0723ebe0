//! Finds the snapshot or backup that a restore starts from.

use std::io;
use std::path::{Path, PathBuf};

use btrfs_ops::{SendOptions, Subvolume};
use node_ops::shown;

use super::Purpose;
use crate::catalogue::{Entry, components, newest, parse_config};
use crate::chain::mark_broken;
use crate::error::{At, Result, ensure, error};
use crate::layout::{CONFIG, CONFIG_LIMIT};
use crate::manifest::Manifest;
use crate::mounted::file_system_of;
use crate::repository::{Repository, name_list};

/// The snapshot to restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreSource<'a> {
    container: &'a str,
    snapshot: Option<&'a str>,
}

impl<'a> RestoreSource<'a> {
    /// Selects a snapshot of `container` by name, or with `None` the newest. That is refused if it is damaged, or if one is
    /// dated in the future: an older one must be named.
    #[must_use]
    pub fn new(container: &'a str, snapshot: Option<&'a str>) -> Self {
        Self {
            container,
            snapshot,
        }
    }

    pub(crate) fn container(&self) -> &'a str {
        self.container
    }

    pub(crate) fn snapshot(&self) -> Option<&'a str> {
        self.snapshot
    }

    fn find<'e>(&self, dir: &Path, all: &'e [Entry], purpose: Purpose) -> Result<&'e Entry> {
        // A test replaces nothing, so a wrong clock need not stop it.
        let counts =
            |it: &&Entry| !it.is_absent() && !(purpose == Purpose::Test && it.is_in_future());
        let entry = match self.snapshot {
            Some(name) => all.iter().find(|entry| entry.name == name),
            None => all.iter().rfind(counts).or(all.last()),
        };
        let entry = entry.ok_or_else(|| {
            error!(
                NoSnapshot,
                "{}: no snapshot {}; found: {}",
                shown(dir),
                shown(self.snapshot.unwrap_or_default()),
                name_list(all.iter().map(|entry| entry.name.as_str()))
            )
        })?;
        let (dir, name) = (shown(dir), &entry.name);
        let other = newest(all).map_or_else(String::new, |it| {
            format!(
                "; `--snapshot {}` selects the newest intact one before now",
                it.name
            )
        });
        if let Some(defect) = entry.defect() {
            return Err(error!(
                Damaged,
                "{dir}/{name} cannot be restored: {defect}{other}"
            ));
        }
        ensure!(
            self.snapshot.is_some() || !entry.is_in_future(),
            NoSnapshot,
            "{dir}: {name} is dated in the future; correct this host's clock, or name a snapshot{other}"
        );
        Ok(entry)
    }
}

/// A backup, as [`Backups::describe`](crate::Backups::describe) finds it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Description {
    /// The container's name.
    pub container: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// The file system on which it was taken; old releases name none.
    pub store: Option<btrfs_ops::Uuid>,
    /// The text that was [stored with it](crate::SnapshotOptions::annotate).
    pub annotation: Option<String>,
    /// The containers to restore first: it mounts from their directories, or a part of what they mount.
    pub needs: Vec<String>,
    /// The mount entries for which a restore brings no data, such as those of the host's directories.
    pub host_mounts: Vec<ha_container::MountEntry>,
    /// The MAC and IP addresses that its configuration fixes, each with its link.
    pub addresses: Vec<String>,
    pub(crate) mounts: Vec<PathBuf>,
}

/// One saved state of a container: a named snapshot, a snapshot in a repository, or a backup on a target. Every kind of
/// restore starts from one.
#[derive(Debug)]
pub struct RestorePoint {
    pub(crate) repository: Repository,
    pub(crate) container: String,
    /// The name by which the operator knows it.
    pub(crate) name: String,
    pub(crate) entry: Entry,
    /// All snapshots of the container in the repository, among them the parents of `entry`.
    pub(crate) all: Vec<Entry>,
    pub(crate) config: Vec<u8>,
    pub(crate) manifest: Manifest,
    /// The snapshots that were passed over because they are dated in the future.
    pub(crate) in_future: Vec<String>,
}

impl Repository {
    pub(crate) fn point(
        &self,
        source: RestoreSource<'_>,
        purpose: Purpose,
    ) -> Result<RestorePoint> {
        let (container, dir) = (source.container, self.dir.join(source.container));
        let mut all = self.as_served(self.required_entries(container)?);
        mark_broken(&mut all);
        let entry = source.find(&dir, &all, purpose)?.clone();
        let file = format!("{}{CONFIG}", entry.name);
        let text = self.read(container, &file, CONFIG_LIMIT)?;
        let (config, manifest) = parse_config(text.as_deref(), &dir.join(file))?;
        let in_future = all.iter().rev();
        let in_future = in_future.filter(|it| source.snapshot.is_none() && it.is_in_future());
        Ok(RestorePoint {
            repository: self.clone(),
            container: container.to_owned(),
            name: entry.name.clone(),
            in_future: in_future.map(|it| it.name.clone()).collect(),
            entry,
            all,
            config,
            manifest,
        })
    }
}

impl RestorePoint {
    /// Tells what a restore needs, and what it does not bring.
    #[must_use]
    pub fn describe(&self) -> Description {
        let sources = || self.manifest.mount_sources();
        Description {
            host_mounts: self.manifest.host_mounts(&self.config),
            addresses: self
                .usage_at(self.manifest.home.path())
                .0
                .static_addresses(),
            container: self.container.clone(),
            snapshot: self.name.clone(),
            store: self.manifest.filesystem,
            needs: sources().filter_map(|it| it.owner.clone()).collect(),
            mounts: sources().map(|it| it.real.path().to_owned()).collect(),
            annotation: self.manifest.annotation.clone(),
        }
    }

    /// The container's directory in the repository.
    pub(crate) fn dir(&self) -> PathBuf {
        self.repository.dir.join(&self.container)
    }

    /// Whether a restore into `lxcpath` can share the blocks of this local snapshot, and they are intact. They may be
    /// the very ones whose damage is the reason for the restore, so all are read.
    pub(crate) fn can_share(&self, lxcpath: &Path) -> bool {
        let read = |name: &str| -> Result<u64> {
            let mut stream = Subvolume::open(self.dir().join(name))?.send(&SendOptions::new())?;
            io::copy(&mut stream, &mut io::sink()).at(&self.dir())
        };
        file_system_of(&self.repository.dir) == file_system_of(lxcpath)
            && components(std::slice::from_ref(&self.entry)).all(|(name, _)| read(&name).is_ok())
    }
}
