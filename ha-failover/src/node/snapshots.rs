//! Snapshots of containers: read-only subvolumes in the store, each with everything that is needed
//! to restore a container. They move with the store.

mod own_files;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bounded_read::Limit;
use btrfs_ops::{Access, DeleteOptions, Scope, Subvolume};
use lxc_rs::{ConfigFile, Container, LxcPath};
use node_ops::files;
use node_ops::paths::resolve;
use serde::{Deserialize, Serialize};

use self::own_files::{OwnFiles, SavedFile};
use super::Node;
use super::step::{Performed, failed};
use crate::base::error::{Error, ErrorKind, Result, chain};
use crate::base::files::{read_versioned, write_json};
use crate::exec::world::{Done, Failure, World};
use crate::model::facts::SnapshotFacts;
use crate::placement::Resource;
use crate::state::ledger::STORE_DIR;

const SNAPSHOTS: &str = "snapshots";
/// Exists in a container's directory while it is being restored from a snapshot.
const UNFINISHED: &str = ".restoring";
/// The newest format of [`SnapshotRecord`] that is read, and the one that is written.
const VERSION: u32 = 1;

/// The record that belongs to a snapshot's subvolume.
#[derive(Debug, Serialize, Deserialize)]
struct SnapshotRecord {
    version: u32,
    taken: String,
    epoch: u64,
    node: String,
    /// The container's configuration at that time.
    config: String,
    /// How many subvolumes were nested in its root file system. They are in the snapshot, but were
    /// not taken at exactly the same moment.
    #[serde(default)]
    nested: usize,
    /// Files in the container's directory that its configuration names, by their path there.
    #[serde(default)]
    files: BTreeMap<String, SavedFile>,
    /// Paths in the container's directory that its configuration names but the snapshot does not
    /// contain.
    #[serde(default)]
    lacks: Vec<String>,
}

fn btrfs(e: &btrfs_ops::Error) -> Failure {
    let failure = failed(chain(e));
    match e.raw_os_error() {
        Some(libc::ENOSPC) => failure.remedy(
            "free space in the store; deleting snapshots frees the data that only they contain",
        ),
        Some(libc::EROFS) => failure.remedy("the store is read-only: check the kernel log"),
        _ => failure,
    }
}

fn host(e: &node_ops::Error) -> Failure {
    failed(chain(e))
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

impl Node {
    pub(super) fn snapshot_dir(&self, container: &str) -> PathBuf {
        self.resource
            .mount
            .join(STORE_DIR)
            .join(SNAPSHOTS)
            .join(container)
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

    pub(super) fn take_snapshot(&self, container: &str, name: &str) -> Performed {
        self.ensure_mounted()?;
        let lxcpath = LxcPath::new(&self.resource.lxcpath).map_err(|e| failed(chain(&e)))?;
        let opened = Container::open(&lxcpath, container).map_err(|e| failed(chain(&e)))?;
        let rootfs = opened
            .rootfs()
            .map_err(|e| failed(chain(&e)))?
            .ok_or_else(|| failed(format!("container {container}: no root file system")))?;
        if !rootfs.is_subvolume() {
            return Err(failed(format!(
                "container {container}: {} is not a Btrfs subvolume",
                rootfs.path.display()
            ))
            .remedy("create the container with `failover create-container`"));
        }
        let file = opened.config_file();
        let config = bounded_read::read_to_string(&file, Limit::CONFIG)
            .map_err(io("configuration", &file))?;
        let dir = self.snapshot_dir(container);
        // Below the store's own directory, whatever created that.
        self.tidy(|| files::make_dirs(&dir, files::PRIVATE_DIR))?
            .map_err(|e| host(&e))?;
        let target = dir.join(name);
        // What an interrupted run left has no record, and is from another time.
        let absent = DeleteOptions::new().absent_is_success();
        self.tidy(|| btrfs_ops::delete_nested_path(&target, &absent))?
            .map_err(|e| btrfs(&e))?;
        let source = Subvolume::open(&rootfs.path).map_err(|e| btrfs(&e))?;
        let into = File::open(&dir).map_err(io("directory", &dir))?;
        let taken = self
            .change("taken", || {
                source.snapshot_nested(&into, name, Access::ReadOnly)
            })?
            .map_err(|e| btrfs(&e))?;
        let (files, lacks) = OwnFiles::new(&opened.dir(), &config).save()?;
        let ledger = self.state.ledger().map_err(|e| failed(e.chain()))?;
        let kept = SnapshotRecord {
            version: VERSION,
            taken: self.wall(),
            epoch: ledger.epoch,
            node: self.name.clone(),
            config,
            nested: taken.count - 1,
            files,
            lacks,
        };
        self.change("recorded", || write_json(&meta(&dir, name), &kept))?
            .map_err(|e| failed(e.chain()))?;
        self.flush_store()?;
        Ok(Done::now().note(said(&target, &kept)))
    }

    pub(super) fn restore_snapshot(&self, container: &str, name: &str, into: &str) -> Performed {
        self.ensure_mounted()?;
        let (mut kept, source) = self.open_snapshot(container, name)?;
        let dir = self.resource.lxcpath.join(into);
        let marker = dir.join(UNFINISHED);
        let rootfs = dir.join("rootfs");
        if dir.exists() && !marker.exists() {
            return Err(failed(format!("{}: already exists", dir.display())));
        }
        let items = ConfigFile::parse(kept.config.as_bytes()).expanded(Path::new("/"));
        self.tidy(|| files::make_dir(&dir, 0o770).and_then(|_| files::open(&marker)))?
            .map_err(|e| host(&e))?;
        let absent = DeleteOptions::new().absent_is_success();
        self.tidy(|| btrfs_ops::delete_nested_path(&rootfs, &absent))?
            .map_err(|e| btrfs(&e))?;
        self.point("marked");
        let in_dir = File::open(&dir).map_err(io("directory", &dir))?;
        self.change("copied", || {
            source.snapshot_nested(&in_dir, "rootfs", Access::ReadWrite)
        })?
        .map_err(|e| btrfs(&e))?;
        let placed = self.resource.lxcpath.join(container);
        // The configuration may reach its directory through other symbolic links than the placement.
        let spelled =
            lxc_rs::Rootfs::of_items(&items).and_then(|r| r.path.parent().map(Path::to_owned));
        let original = spelled
            .filter(|dir| resolve(dir) == resolve(&placed))
            .unwrap_or_else(|| placed.clone());
        let own = OwnFiles::new(&placed, &kept.config);
        let left_out = self.tidy(|| own.copy(&kept.files, &original, &dir))??;
        kept.lacks.extend(left_out);
        let copy = ConfigFile::parse(kept.config.as_bytes()).for_copy(&original, &dir);
        self.tidy(|| copy.restrict_dir(&dir))?
            .map_err(|e| failed(chain(&e)))?;
        let config = dir.join("config");
        self.change("configured", || files::replace(&config, &copy.to_bytes()))?
            .map_err(|e| host(&e))?;
        self.tidy(|| fs::remove_file(&marker).and_then(|()| File::open(&dir)?.sync_all()))?
            .map_err(io("file", &marker))?;
        self.flush_store()?;
        Ok(Done::now().note(said(&dir, &kept)))
    }

    /// Opens a complete snapshot.
    fn open_snapshot(&self, container: &str, name: &str) -> Performed<(SnapshotRecord, Subvolume)> {
        let kept_in = self.snapshot_dir(container);
        let kept: SnapshotRecord = read_versioned(&meta(&kept_in, name), VERSION.into())
            .map_err(|e| failed(e.chain()))?
            .ok_or_else(|| failed(format!("container {container}: no snapshot `{name}`")))?;
        let source = Subvolume::open(kept_in.join(name)).map_err(|e| btrfs(&e))?;
        let there = btrfs_ops::list(&source, Scope::Below).map_err(|e| btrfs(&e))?;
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

    pub(super) fn delete_snapshot(&self, container: &str, name: &str) -> Performed {
        self.ensure_mounted()?;
        let dir = self.snapshot_dir(container);
        let record = meta(&dir, name);
        // The record is deleted last: without it the subvolume could not be identified.
        let options = DeleteOptions::new().absent_is_success().durable();
        self.change("deleted", || {
            btrfs_ops::delete_nested_path(dir.join(name), &options)
        })?
        .map_err(|e| btrfs(&e))?;
        match self.change("forgotten", || fs::remove_file(&record))? {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(io("file", &record)(e));
            }
            _ => {}
        }
        let _ = fs::remove_dir(&dir);
        Ok(Done::now())
    }

    pub(super) fn flush_store(&self) -> Performed<()> {
        let mount = &self.resource.mount;
        let dir = File::open(mount).map_err(io("directory", mount))?;
        btrfs_ops::sync(&dir).map_err(|e| btrfs(&e))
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

/// The text for the result of a step: the path, the number of nested subvolumes, and the missing
/// parts.
fn said(path: &Path, kept: &SnapshotRecord) -> String {
    let mut note = path.display().to_string();
    if kept.nested > 0 {
        let s = if kept.nested == 1 { "" } else { "s" };
        note.push_str(&format!(", with {} nested subvolume{s}", kept.nested));
    }
    if !kept.lacks.is_empty() {
        note.push_str(&format!(", NOT INCLUDED: {}", kept.lacks.join(", ")));
    }
    note
}
