//! Snapshots of containers: read-only subvolumes in the store, each with everything that is needed
//! to restore a container. They move with the store.

mod record;
mod restore;
mod rollback;
mod take;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use btrfs_ops::{DeleteOptions, Scope, Subvolume};
use confined_fs::Loss;
use node_ops::shown;

pub use self::record::relocated_snapshot_record;
use self::record::{SnapshotRecord, VERSION};
pub use self::take::THAW;
use super::Node;
use super::step::{Performed, failed};
use super::users::Data;
use crate::node::Operation;
use ha_core::done::{Done, Failure};
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::files::read_versioned;
use ha_core::model::facts::SnapshotFacts;
use ha_core::model::records::ledger::STORE_DIR;
use ha_core::placement::Resource;

const SNAPSHOTS: &str = "snapshots";
/// Exists in a container's directory while it is being restored from a snapshot.
const UNFINISHED: &str = ".restoring";

/// A failure to read or change the store.
fn in_store(error: impl Into<ha_container::Error>) -> Failure {
    let error = error.into();
    let failure = failed(chain(&error));
    match error.raw_os_error() {
        Some(libc::ENOSPC) => failure.remedy(
            "free space in the store; deleting snapshots frees the data that only they contain",
        ),
        Some(libc::EROFS) => failure.remedy("the store is read-only: check the kernel log"),
        _ => failure,
    }
}

fn io(what: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Failure {
    let path = path.display().to_string();
    move |e| failed(format!("{what} {path}: {e}"))
}

/// The names of the snapshots in a store that is mounted here, of all its containers.
#[must_use]
pub fn snapshot_names(resource: &Resource) -> BTreeSet<String> {
    let all = resource.mount.join(STORE_DIR).join(SNAPSHOTS);
    let mut found = BTreeSet::new();
    for container in names(&all).unwrap_or_default() {
        let dir = all.join(container);
        let here = names(&dir).unwrap_or_default().into_iter();
        found.extend(here.filter(|name| dir.join(name).is_dir()));
    }
    found
}

/// The directory of a container's snapshots in the store at `mount`.
#[must_use]
pub fn snapshot_directory(mount: &Path, container: &str) -> PathBuf {
    mount.join(STORE_DIR).join(SNAPSHOTS).join(container)
}

impl Node {
    pub(super) fn snapshot_dir(&self, container: &str) -> PathBuf {
        snapshot_directory(&self.resource.mount, container)
    }

    pub(super) fn snapshot_facts(&self) -> Result<BTreeMap<String, Vec<SnapshotFacts>>> {
        let mut all = BTreeMap::new();
        for container in names(&self.resource.mount.join(STORE_DIR).join(SNAPSHOTS))? {
            let dir = self.snapshot_dir(&container);
            let mut snapshots = Vec::new();
            for name in names(&dir)? {
                if !dir.join(&name).is_dir() {
                    continue;
                }
                let kept: Option<SnapshotRecord> =
                    read_versioned(&meta(&dir, &name), VERSION.into())?;
                snapshots.push(match kept {
                    Some(kept) => SnapshotFacts {
                        name,
                        taken: Some(kept.taken),
                        epoch: kept.epoch,
                        node: kept.node,
                    },
                    None => SnapshotFacts {
                        name,
                        ..SnapshotFacts::default()
                    },
                });
            }
            snapshots.sort_by(|a, b| (&a.taken, &a.name).cmp(&(&b.taken, &b.name)));
            all.insert(container, snapshots);
        }
        Ok(all)
    }

    /// The containers below the lxcpath: directories with a configuration.
    pub(super) fn defined(&self) -> Result<Vec<String>> {
        let lxcpath = &self.resource.lxcpath;
        let mut all = names(lxcpath)?;
        // A container that is still being restored from a snapshot does not count yet.
        all.retain(|name| {
            let dir = lxcpath.join(name);
            dir.join("config").is_file() && !dir.join(UNFINISHED).exists()
        });
        Ok(all)
    }

    /// Opens a complete snapshot.
    fn open_snapshot(&self, container: &str, name: &str) -> Performed<(SnapshotRecord, Subvolume)> {
        let kept_in = self.snapshot_dir(container);
        let kept: SnapshotRecord = read_versioned(&meta(&kept_in, name), VERSION.into())
            .map_err(|e| failed(e.chain()))?
            .ok_or_else(|| failed(format!("container {container}: no snapshot `{name}`")))?;
        let source = Subvolume::open(kept_in.join(name)).map_err(in_store)?;
        let there = btrfs_ops::list(&source, Scope::Below).map_err(in_store)?;
        let there = there.subvolumes.len();
        if there < kept.nested {
            return Err(failed(format!(
                "snapshot `{name}` of container {container}: only {there} of its {} nested \
                 subvolumes exist: its deletion was interrupted",
                kept.nested
            ))
            .remedy("restore another snapshot, and delete this one"));
        }
        Ok((kept, source))
    }
}

impl Operation<'_> {
    pub(super) fn delete_snapshot(&self, container: &str, name: &str) -> Performed {
        self.node.ensure_mounted()?;
        self.node.refuse_if_used(&Data::Snapshot {
            container: container.to_owned(),
            name: name.to_owned(),
        })?;
        let dir = self.node.snapshot_dir(container);
        let record = meta(&dir, name);
        // The record is deleted last: without it the subvolume could not be identified.
        let options = DeleteOptions::new().absent_is_success().durable();
        self.change("deleted", || {
            btrfs_ops::delete_nested_path(dir.join(name), &options)
        })?
        .map_err(in_store)?;
        match self.change("forgotten", || fs::remove_file(&record))? {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(io("file", &record)(e));
            }
            _ => {}
        }
        self.remove_snapshot_dir(container)?;
        Ok(Done::now())
    }

    /// Does nothing while it has snapshots.
    pub(super) fn remove_snapshot_dir(&self, container: &str) -> Performed<()> {
        self.records
            .tidy(|| drop(fs::remove_dir(self.node.snapshot_dir(container))))
    }

    pub(super) fn flush_store(&self) -> Performed<()> {
        let mount = &self.resource.mount;
        let dir = File::open(mount).map_err(io("directory", mount))?;
        btrfs_ops::sync(&dir).map_err(in_store)
    }
}

fn meta(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.json"))
}

/// The names in a directory, sorted; none if it does not exist.
fn names(dir: &Path) -> Result<Vec<String>> {
    let mut all = Vec::new();
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(all),
        Err(e) => {
            return Err(Error::io(
                ErrorKind::Observe,
                format!("{}: cannot be read", dir.display()),
                e,
            ));
        }
    };
    for entry in entries.flatten() {
        if let Ok(name) = entry.file_name().into_string() {
            all.push(name);
        }
    }
    all.sort();
    Ok(all)
}

/// The result of a step: the path, the number of nested subvolumes, and what the snapshot lacks. It is incomplete if
/// something is `lost`.
fn result(path: &Path, record: &SnapshotRecord, lost: &[Loss]) -> Done {
    let mut note = shown(path).to_string();
    if record.nested > 0 {
        let s = if record.nested == 1 { "" } else { "s" };
        note.push_str(&format!(", with {} nested subvolume{s}", record.nested));
    }
    if !record.lacks.is_empty() {
        note.push_str(&format!(", NOT INCLUDED: {}", record.lacks.join(", ")));
    }
    match lost {
        [] => Done::now().note(note),
        _ => Done::now()
            .note(note)
            .without(ha_container::described(lost).join(", ")),
    }
}
