//! The named snapshots of containers, which are in the store and move with it. `ha_backup` takes and restores them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ha_backup::{Event, NamedSnapshot, RestorePoint, SnapshotOptions, Taken};
use ha_container::Usage;
use node_ops::shown;

use super::Node;
use super::confirmation::DETACHED;
use super::step::{Performed, error, failed};
use super::users::Data;
use crate::node::Operation;
use ha_container::migration::{INCOMING, OUTGOING};
use ha_core::done::{Done, Failure};
use ha_core::error::{Error, ErrorKind, Result, chain};
use ha_core::model::facts::SnapshotFacts;
use ha_core::model::records::ledger::STORE_DIR;
use ha_core::placement::Resource;

const SNAPSHOTS: &str = "snapshots";
/// The option with which the helper is started to thaw a container if this process is killed.
pub const THAW: &str = "--thaw-if-killed";

/// A failure to read or change the store.
pub(super) fn in_store(error: impl Into<ha_backup::Error>) -> Failure {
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
                let kept = self.named(&container, &name).taken().map_err(|e| {
                    Error::new(ErrorKind::State, "cannot read a snapshot's record").caused_by(e)
                })?;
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
        all.retain(|name| !name.starts_with(OUTGOING) && !name.starts_with(INCOMING));
        all.retain(|name| lxcpath.join(name).join("config").is_file());
        Ok(all)
    }

    /// What the container would use after a rollback, and the paths for which that brings data; `None` if the snapshot
    /// cannot be opened.
    pub fn usage_in_snapshot(&self, container: &str, name: &str) -> Option<(Usage, Vec<PathBuf>)> {
        let point = self.open_snapshot(container, name).ok()?;
        Some(point.usage_at(&self.resource.lxcpath.join(container)))
    }

    fn named(&self, container: &str, name: &str) -> NamedSnapshot {
        NamedSnapshot::new(self.snapshot_dir(container), container, name)
    }

    fn open_snapshot(&self, container: &str, name: &str) -> Performed<RestorePoint> {
        self.ensure_mounted()?;
        let named = self.named(container, name);
        named.open(&self.resource.lxcpath).map_err(in_store)
    }

    fn thaw_helper(&self) -> [OsString; 4] {
        let detached = format!("{DETACHED}=1").into();
        [
            "env".into(),
            detached,
            self.helper.clone().into(),
            THAW.into(),
        ]
    }
}

impl Operation<'_> {
    pub(super) fn take_snapshot(
        &self,
        container: &str,
        name: &str,
        defers_trim: bool,
    ) -> Performed {
        self.node.ensure_mounted()?;
        let (named, lxcpath) = (self.node.named(container, name), &self.resource.lxcpath);
        let epoch = self.records.state.ledger().map_err(|e| error(&e))?.epoch;
        let options = SnapshotOptions::default()
            .thaw_helper(self.node.thaw_helper())
            .defer_trim(defers_trim);
        let report = self.change("taken", || named.take(lxcpath, &options, &mut ()))?;
        let report = report.map_err(|e| match e.kind() {
            ha_backup::ErrorKind::NotBtrfs => in_store(e).remedy(format!(
                "convert it with `failover convert-container {} {container}`",
                self.resource.name
            )),
            _ => in_store(e),
        })?;
        let taken = Taken {
            taken: ha_core::clock::wall_clock(),
            epoch,
            node: self.node.name.clone(),
        };
        self.change("recorded", || named.record(taken))?
            .map_err(in_store)?;
        self.flush_store()?;
        let omitted = report.containers.into_iter().flat_map(|it| it.omitted);
        let omitted = Vec::from_iter(omitted.chain(report.failures.iter().map(|e| chain(e))));
        let root = named.path().join(container).join(report.name);
        Ok(result(vec![shown(&root).to_string()], &omitted))
    }

    pub(super) fn restore_snapshot(&self, container: &str, name: &str, into: &str) -> Performed {
        let (point, lxcpath) = (
            self.node.open_snapshot(container, name)?,
            &self.resource.lxcpath,
        );
        // It has the original's addresses, so no agent may start it once it is placed.
        if into != container {
            self.keep_stopped(into)?;
        }
        let report = self.change("copied", || point.restore(lxcpath, into, &mut ()))?;
        let report = report.map_err(in_store)?;
        let path = shown(&lxcpath.join(into)).to_string();
        Ok(result(
            [vec![path], report.remarks()].concat(),
            &report.omitted,
        ))
    }

    pub(super) fn prepare_rollback(&self, container: &str, name: &str) -> Performed {
        let point = self.node.open_snapshot(container, name)?;
        let prepare = || point.prepare_rollback(&self.resource.lxcpath, &mut ());
        let report = self.change("copied", prepare)?.map_err(in_store)?;
        Ok(result(report.remarks(), &[]))
    }

    pub(super) fn roll_back(&self, container: &str, name: &str) -> Performed {
        let point = self.node.open_snapshot(container, name)?;
        self.node
            .refuse_if_used(&Data::Root(container.to_owned()))?;
        let mut observer = |event: &Event| {
            if let Event::Replaced(_) = event {
                self.point("exchanged");
            }
        };
        let roll_back = || point.roll_back(&self.resource.lxcpath, &mut observer);
        let report = self.change("configured", roll_back)?.map_err(in_store)?;
        Ok(result(report.remarks(), &report.omitted))
    }

    /// Deletes the working files of a container's restore or rollback, unless that still runs.
    ///
    /// # Errors
    ///
    /// If the store is not mounted, or something remains.
    pub fn discard_restore(&self, container: &str) -> std::result::Result<Done, Failure> {
        self.node.ensure_mounted()?;
        let discard = || {
            ha_backup::discard_restore(&self.resource.lxcpath, container)?;
            NamedSnapshot::trim_all(&self.node.snapshot_dir(container), container)
        };
        self.change("deleted", discard)?.map_err(in_store)?;
        Ok(Done::now())
    }

    pub(super) fn delete_snapshot(&self, container: &str, name: &str) -> Performed {
        self.node.ensure_mounted()?;
        self.node.refuse_if_used(&Data::Snapshot {
            container: container.to_owned(),
            name: name.to_owned(),
        })?;
        let named = self.node.named(container, name);
        // Without its record, what an interruption leaves is listed as incomplete.
        self.change("forgotten", || named.delete_record())?
            .map_err(in_store)?;
        self.change("deleted", || named.delete_data())?
            .map_err(in_store)?;
        self.flush_store()?;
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

/// The result of a step, which is incomplete if something is `omitted`.
fn result(mut notes: Vec<String>, omitted: &[String]) -> Done {
    let omitted = omitted.join(", ");
    notes.extend((!omitted.is_empty()).then(|| format!("NOT INCLUDED: {omitted}")));
    match (notes.is_empty(), omitted.is_empty()) {
        (true, _) => Done::now(),
        (_, true) => Done::now().note(notes.join("; ")),
        _ => Done::now().note(notes.join("; ")).without(omitted),
    }
}
