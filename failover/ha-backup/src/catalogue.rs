//! Reads the snapshots and stream files of one container.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use bounded_read::Limit;
use btrfs_ops::stream::{Command as Item, Reader};
use btrfs_ops::{Generation, Subvolume, SubvolumeInfo, Uuid, is_subvolume};
use jiff::Timestamp;
use node_ops::shown;
use serde::{Deserialize, Serialize};

use crate::error::{At, Context, Error, Result, error};
use crate::layout::{
    CONFIG_LIMIT, REMOVED, STREAM, TEST_RECORD, config_path, is_component_name, is_in_future,
    parse_part_name, part_name, snapshot_time,
};
use crate::manifest::Manifest;
use crate::test_record::TestRecord;

/// A snapshot in a repository.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Entry {
    /// The time of the snapshot in UTC, such as `20261122T140032Z`.
    pub name: String,
    /// How the root file system is stored.
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schemars(with = "FlatState"))]
    pub state: State,
    /// The snapshots of nested subvolumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Part>,
    /// Descriptions of missing or unreadable parts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damage: Vec<String>,
    /// It is the last of its container, which was then removed, or replaced by another of its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Descriptions of the container's data that the snapshot does not include.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omitted: Vec<String>,
    /// Those of `omitted` whose data is not in the store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outside: Vec<String>,
    /// The UUID of the file system on which it was taken, then those from whose backups the container was restored.
    /// Empty for snapshots of releases up to 0.2.1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>"))]
    pub stores: Vec<Uuid>,
    /// Its stream files that a check has found damaged.
    #[serde(skip)]
    pub(crate) corrupt: Vec<String>,
}

/// The snapshot of a subvolume nested in the root file system.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Part {
    /// The `N` in the name `TIME.N`.
    pub part: u32,
    /// How the subvolume is stored.
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schemars(with = "FlatState"))]
    pub state: State,
}

/// How one subvolume of a snapshot is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum State {
    /// As a Btrfs subvolume.
    Subvolume(Box<SubvolumeInfo>),
    /// As a file with a send stream.
    #[non_exhaustive]
    Stream {
        /// The file size.
        bytes: u64,
        /// The UUID of the snapshot that was sent.
        uuid: Option<Uuid>,
        /// The UUID of the parent, if the stream is incremental.
        parent: Option<Uuid>,
        /// The transaction of the snapshot's last change before it was sent.
        #[serde(default)]
        ctransid: Option<Generation>,
        /// The same for the parent, if the stream is incremental.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        parent_ctransid: Option<Generation>,
    },
    /// The subvolume or file cannot be read.
    #[serde(rename = "bad")]
    Unreadable {
        /// The reason.
        error: String,
    },
    /// Only nested parts exist: the run is still active or was interrupted.
    Absent,
}

// The schema of a flattened `State`, which has exactly one of these keys.
#[cfg(feature = "schema")]
#[derive(Serialize, schemars::JsonSchema)]
#[allow(dead_code, reason = "only describes a schema")]
struct FlatState {
    /// Stored as a subvolume with these properties.
    #[serde(skip_serializing_if = "Option::is_none")]
    subvolume: Option<serde_json::Map<String, serde_json::Value>>,
    /// Stored as a stream file: `bytes`, `uuid`, `parent`, `ctransid` and `parent_ctransid`.
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<serde_json::Map<String, serde_json::Value>>,
    /// Unreadable, with the reason in `error`.
    #[serde(skip_serializing_if = "Option::is_none")]
    bad: Option<std::collections::BTreeMap<String, String>>,
    /// Only nested parts exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    absent: Option<()>,
}

impl State {
    pub(crate) fn unreadable(error: Error) -> Self {
        Self::Unreadable {
            error: format!("{error:#}"),
        }
    }

    /// The UUID of the sender's snapshot, or the one that it was received from.
    pub(crate) fn origin(&self) -> Option<Uuid> {
        match self {
            Self::Subvolume(info) => btrfs_ops::origin(info),
            Self::Stream { uuid, .. } => *uuid,
            Self::Unreadable { .. } | Self::Absent => None,
        }
    }
}

impl Entry {
    pub(crate) fn new(name: &str, state: State) -> Self {
        Self {
            name: name.to_owned(),
            state,
            parts: Vec::new(),
            damage: Vec::new(),
            removed: false,
            omitted: Vec::new(),
            outside: Vec::new(),
            stores: Vec::new(),
            corrupt: Vec::new(),
        }
    }

    /// Returns when the snapshot was taken.
    #[must_use]
    pub fn time(&self) -> Option<Timestamp> {
        snapshot_time(&self.name)
    }

    /// Whether the snapshot is dated in the future, so that its age is unknown. It is never the newest.
    #[must_use]
    pub fn is_in_future(&self) -> bool {
        self.time().is_some_and(is_in_future)
    }

    /// Whether the snapshot has a defect other than being unfinished.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        !self.is_absent() && self.defect().is_some()
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self.state, State::Absent)
    }

    /// Whether one of its subvolumes has inherited a received UUID, as in snapshots of releases up to 0.2.2.
    pub(crate) fn inherits_received_uuid(&self) -> bool {
        components(std::slice::from_ref(self)).any(
            |(_, state)| matches!(state, State::Subvolume(info) if info.inherits_received_uuid()),
        )
    }

    /// Describes why the snapshot cannot be restored or sent, if so.
    #[must_use]
    pub fn defect(&self) -> Option<String> {
        match &self.state {
            State::Unreadable { error } => Some(error.clone()),
            State::Absent => Some("its root file system is missing".to_owned()),
            _ if self.damage.is_empty() => None,
            _ => Some(self.damage.join("; ")),
        }
    }
}

/// All subvolumes or stream files of some entries, with their names: for each entry the parts first.
pub(crate) fn components(all: &[Entry]) -> impl Iterator<Item = (String, &State)> {
    all.iter().flat_map(|entry| {
        let parts = entry.parts.iter();
        let parts = parts.map(|part| (part_name(&entry.name, part.part), &part.state));
        let own = (!entry.is_absent()).then(|| (entry.name.clone(), &entry.state));
        parts.chain(own)
    })
}

/// The newest intact snapshot that is not dated in the future. `all` is sorted by name.
pub(crate) fn newest(all: &[Entry]) -> Option<&Entry> {
    all.iter()
        .rfind(|entry| entry.defect().is_none() && !entry.is_in_future())
}

/// The entries of a directory, oldest first; none if there is no directory. Includes entries that cannot be read.
pub(crate) fn entries(dir: &Path) -> Result<Vec<Entry>> {
    entries_named(dir, "")
}

/// Like [`entries`], for those whose names begin with `prefix`.
pub(crate) fn entries_named(dir: &Path, prefix: &str) -> Result<Vec<Entry>> {
    let names = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        names => names.at(dir)?,
    };
    let (mut states, mut removed) = (Vec::new(), HashSet::new());
    for name in names {
        let name = name.at(dir)?.file_name();
        // Names of our own snapshots are valid text.
        let Some(name) = name.to_str().filter(|it| it.starts_with(prefix)) else {
            continue;
        };
        removed.extend(name.strip_suffix(REMOVED).map(str::to_owned));
        let stem = name.strip_suffix(STREAM);
        let (stem, stream) = (stem.unwrap_or(name), stem.is_some());
        if !is_component_name(stem) {
            continue;
        }
        let path = dir.join(name);
        let state = if stream {
            Some(stream_state(&path))
        } else {
            subvolume_state(&path).transpose()
        };
        states
            .extend(state.map(|state| (stem.to_owned(), state.unwrap_or_else(State::unreadable))));
    }
    let manifest = |name: &str| Ok(read_config(dir, name)?.1);
    let record = bounded_read::read(dir.join(TEST_RECORD), Limit::STATE);
    let corrupt = TestRecord::parse(record.ok().as_deref()).corrupt;
    let is_removed = |name: &str| removed.contains(name);
    Ok(assemble(states, manifest, is_removed, &corrupt))
}

/// Groups subvolumes or stream files, which are named `TIME` and `TIME.N`, into entries.
pub(crate) fn assemble(
    states: Vec<(String, State)>,
    mut manifest: impl FnMut(&str) -> Result<Manifest>,
    is_removed: impl Fn(&str) -> bool,
    corrupt: &BTreeSet<String>,
) -> Vec<Entry> {
    let (mut found, mut parts) = (Vec::new(), Vec::new());
    for (name, state) in states {
        match parse_part_name(&name) {
            Some((snapshot, part)) => parts.push((snapshot.to_owned(), Part { part, state })),
            None => found.push(Entry::new(&name, state)),
        }
    }
    parts.sort_by(|(a, one), (b, other)| (a, one.part).cmp(&(b, other.part)));
    let mut positions: HashMap<_, usize> = found
        .iter()
        .map(|entry| entry.name.clone())
        .zip(0..)
        .collect();
    for (snapshot, part) in parts {
        let at = *positions.entry(snapshot.clone()).or_insert_with(|| {
            found.push(Entry::new(&snapshot, State::Absent));
            found.len() - 1
        });
        if let Some(entry) = found.get_mut(at) {
            entry.parts.push(part);
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    let mut successor = None;
    for entry in found.iter_mut().rev().filter(|entry| !entry.is_absent()) {
        let manifest = manifest(&entry.name);
        let names = components(std::slice::from_ref(entry)).map(|(name, _)| name);
        entry.corrupt = names.filter(|name| corrupt.contains(name)).collect();
        entry.damage = damage(entry, &manifest);
        entry.removed = is_removed(&entry.name);
        if let Ok(manifest) = manifest {
            let identity = manifest.filesystem.zip(manifest.created);
            // A move to another store gives the same container a new directory.
            entry.removed |=
                (identity.zip(successor)).is_some_and(|((store, own), (next_store, next))| {
                    store == next_store && own != next
                });
            successor = identity;
            entry.stores = manifest.stores();
            (entry.omitted, entry.outside) = (manifest.omitted, manifest.outside);
        }
    }
    found
}

pub(crate) fn corrupt_file(name: &str) -> String {
    format!("{name}{STREAM} does not match its checksums, as {TEST_RECORD} records")
}

/// The missing parts of an entry.
fn damage(entry: &Entry, manifest: &Result<Manifest>) -> Vec<String> {
    let mut damage = Vec::from_iter(entry.corrupt.iter().map(|name| corrupt_file(name)));
    match manifest {
        Err(error) => damage.push(format!("{error:#}")),
        Ok(manifest) => {
            let parts: HashSet<_> = entry.parts.iter().map(|part| part.part).collect();
            if manifest.mounted.iter().any(|it| !parts.contains(&it.part)) {
                damage.push("the snapshot of its mounted data is missing".to_owned());
            }
            let in_mounted = manifest.mounted.iter().flat_map(|it| &it.nested);
            for nested in manifest.nested.iter().chain(in_mounted) {
                if !parts.contains(&nested.part) {
                    let path = shown(nested.path.path()).to_string();
                    damage.push(format!(
                        "the snapshot of its nested subvolume {path} is missing"
                    ));
                }
            }
        }
    }
    for part in &entry.parts {
        if let State::Unreadable { error } = &part.state {
            damage.push(error.clone());
        }
    }
    damage
}

/// The configuration of a snapshot, and the data saved with it.
pub(crate) fn read_config(dir: &Path, name: &str) -> Result<(Vec<u8>, Manifest)> {
    let path = config_path(&dir.join(name));
    let text = match bounded_read::read(&path, CONFIG_LIMIT) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        text => Some(text.at(&path)?),
    };
    parse_config(text.as_deref(), &path)
}

/// Like [`read_config`], for the contents of the file `path`, if it exists.
pub(crate) fn parse_config(text: Option<&[u8]>, path: &Path) -> Result<(Vec<u8>, Manifest)> {
    let path = shown(path);
    let missing = || error!(Damaged, "{path}: the snapshot's configuration is missing");
    Manifest::split(text.ok_or_else(missing)?).context(path)
}

/// `None`: not a subvolume.
fn subvolume_state(path: &Path) -> Result<Option<State>> {
    if !is_subvolume(path)? {
        return Ok(None);
    }
    let info = Subvolume::open(path)?.info()?;
    Ok(Some(State::Subvolume(Box::new(info))))
}

fn stream_state(path: &Path) -> Result<State> {
    let file = File::open(path).at(path)?;
    let bytes = file.metadata().at(path)?.len();
    parse_header(file, bytes, path)
}

/// Reads the start of the stream file `path`, which has so many `bytes`.
pub(crate) fn parse_header(stream: impl Read, bytes: u64, path: &Path) -> Result<State> {
    let mut reader = Reader::new(stream);
    let (uuid, ctransid, parent, parent_ctransid) = match reader.next().context(shown(path))? {
        Some(Item::Subvol { uuid, ctransid, .. }) => (uuid, ctransid, None, None),
        Some(Item::Snapshot {
            uuid,
            clone_uuid,
            ctransid,
            clone_ctransid,
            ..
        }) => (uuid, ctransid, clone_uuid, Some(clone_ctransid)),
        _ => {
            return Err(error!(
                Damaged,
                "{}: the stream has no subvolume header",
                shown(path)
            ));
        }
    };
    Ok(State::Stream {
        bytes,
        uuid,
        parent,
        ctransid: Some(ctransid),
        parent_ctransid,
    })
}
