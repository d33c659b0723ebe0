//! The record of a named snapshot. Its field names are a stored format.
//!
//! In format 1, the snapshot is a copy of the root file system with its nested subvolumes in their places, and the record
//! has what a manifest has in format 2.

use std::collections::BTreeMap;
use std::path::Path;

use btrfs_ops::{Scope, Subvolume, filesystem_info};
use ha_container::own_files::Relocation;
use ha_container::subvolumes::Properties;
use ha_container::{Bytes, Usage};
use lxc_rs::ConfigFile;
use node_ops::shown;
use serde::{Deserialize, Serialize};

use super::{NamedSnapshot, Taken};
use crate::catalogue::{Entry, Part, State};
use crate::error::{At, Result, ensure};
use crate::manifest::{self, Manifest, Nested, SavedFile};
use crate::repository::Repository;
use crate::restore::RestorePoint;

/// The newest format that is read, and the one that is written.
pub(super) const VERSION: u32 = 2;

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
    #[serde(flatten)]
    pub(super) taken: Taken,
    #[serde(flatten)]
    pub(super) format1: Option<Format1>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Format1 {
    config: String,
    /// The same, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    binary_config: Option<Vec<u8>>,
    /// The number of nested subvolumes.
    #[serde(default)]
    nested: usize,
    /// The read-only flags and quotas of those that have any. Release 0.2.1 did not record them.
    #[serde(default)]
    subvolumes: Option<Vec<Properties>>,
    /// Files in the container's directory that its configuration names, by their path there.
    #[serde(default)]
    files: BTreeMap<String, File<String>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    binary_files: BTreeMap<String, File<Vec<u8>>>,
    /// What the container uses or has in its directory, and the snapshot does not hold.
    #[serde(default)]
    lacks: Vec<String>,
    /// The container uses some of that.
    #[serde(default)]
    incomplete: bool,
}

#[derive(Serialize, Deserialize)]
struct File<T> {
    mode: u32,
    #[serde(default)]
    owner: Option<(u32, u32)>,
    text: T,
}

impl<T: AsRef<[u8]>> File<T> {
    fn saved_at(&self, path: &str) -> SavedFile {
        let ((uid, gid), content) = (self.owner.unwrap_or_default(), self.text.as_ref());
        SavedFile {
            path: Bytes(path.into()),
            mode: self.mode,
            uid,
            gid,
            modified: None,
            paths: !content.contains(&0),
            content: Bytes(content.to_vec()),
        }
    }
}

impl Record {
    pub(super) fn parse(text: &[u8], path: &Path) -> Result<Self> {
        let record: Self = serde_json::from_slice(text).at(path)?;
        let (version, path) = (record.version, shown(path));
        ensure!(
            version <= VERSION,
            UnsupportedFormat,
            "{path} was written by a newer release (format {version}); install that on this node"
        );
        ensure!(
            version == VERSION || record.format1.is_some(),
            Damaged,
            "{path}: the snapshot's configuration is missing or invalid"
        );
        Ok(record)
    }
}

/// The text of the record `path`, for a container whose directory has moved. A manifest needs no such change.
pub(crate) fn relocated(text: &[u8], path: &Path, moved: &Relocation) -> Result<Vec<u8>> {
    let mut record = Record::parse(text, path)?;
    if let Some(it) = &mut record.format1 {
        it.binary_config = it.binary_config.take().map(|config| moved.apply(&config));
        let files = it.files.values_mut().map(|file| &mut file.text);
        for text in files.chain([&mut it.config]).chain(&mut it.lacks) {
            *text = String::from_utf8_lossy(&moved.apply(text.as_bytes())).into_owned();
        }
    }
    serde_json::to_vec_pretty(&record).at(path)
}

impl Format1 {
    /// `home` is the container's directory.
    pub(super) fn into_point(self, snapshot: &NamedSnapshot, home: &Path) -> Result<RestorePoint> {
        let root = Subvolume::open(snapshot.path())?;
        let mut found = btrfs_ops::list(&root, Scope::Below)?.subvolumes;
        ensure!(
            found.len() >= self.nested,
            Damaged,
            "{}: only {} of its {} nested subvolumes exist, because its deletion was interrupted; delete it",
            shown(&snapshot.path()),
            found.len(),
            self.nested
        );
        found.sort_by_key(|listed| listed.path.components().count());
        let properties = |path: &Path| {
            let mut all = self.subvolumes.iter().flatten();
            all.find(|it| it.path.path() == path)
                .cloned()
                .unwrap_or_default()
        };
        let mut entry = Entry::new(&snapshot.name, State::Subvolume(root.info()?.into()));
        let mut nested = Vec::new();
        for (listed, part) in found.into_iter().zip(1..) {
            let Properties {
                read_only, quota, ..
            } = properties(&listed.path);
            let (path, state) = (
                Bytes::of(&listed.path),
                State::Subvolume(listed.info.into()),
            );
            nested.push(Nested {
                path,
                part,
                read_only,
                quota,
            });
            entry.parts.push(Part { part, state });
        }
        let text = self.files.iter().map(|(path, file)| file.saved_at(path));
        let binary = self
            .binary_files
            .iter()
            .map(|(path, file)| file.saved_at(path));
        let files = Vec::from_iter(text.chain(binary));
        let quota = properties(Path::new("")).quota;
        let config = self.binary_config.unwrap_or(self.config.into_bytes());
        let contents = files.iter().map(|it| (it.path.path(), &it.content.0[..]));
        let usage = Usage::with_files(home, &ConfigFile::parse(&config), contents);
        let is_incomplete = self.incomplete || self.subvolumes.is_none();
        let manifest = Manifest {
            version: manifest::VERSION,
            home: Bytes::of(home),
            aliases: usage
                .home_spellings()
                .iter()
                .map(|it| Bytes::of(it))
                .collect(),
            rootfs: usage
                .rootfs()
                .map(|it| Bytes::of(&it.path))
                .unwrap_or_default(),
            filesystem: Some(filesystem_info(&root)?.fsid),
            quota,
            nested,
            files,
            omitted: if is_incomplete {
                self.lacks
            } else {
                Vec::new()
            },
            lacks_directories: self.subvolumes.is_none(),
            ..Manifest::default()
        };
        Ok(RestorePoint {
            repository: Repository::new(&snapshot.dir),
            container: snapshot.container.clone(),
            name: snapshot.name.clone(),
            all: vec![entry.clone()],
            entry,
            config,
            manifest,
            in_future: Vec::new(),
        })
    }
}
