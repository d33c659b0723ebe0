//! The record that belongs to a snapshot's subvolume. Its field names are a stored format.

use std::collections::BTreeMap;

use confined_fs::{Loss, Owner};
use ha_container::own_files::{OwnFile, Relocation};
use ha_container::subvolumes::Properties;
use serde::{Deserialize, Serialize};

/// The newest format that is read, and the one that is written.
pub(super) const VERSION: u32 = 1;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SnapshotRecord {
    pub(super) version: u32,
    pub(super) taken: String,
    pub(super) epoch: u64,
    pub(super) node: String,
    /// The container's configuration at that time.
    pub(super) config: String,
    /// The same, if it is not UTF-8. Earlier releases then use the text, in which those bytes are replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) binary_config: Option<Vec<u8>>,
    /// How many subvolumes were nested in its root file system.
    #[serde(default)]
    pub(super) nested: usize,
    /// The read-only flags and quotas of those that have any. Release 0.2.1 did not record them.
    #[serde(default)]
    pub(super) subvolumes: Option<Vec<Properties>>,
    /// Files in the container's directory that its configuration names, by their path there.
    #[serde(default)]
    pub(super) files: BTreeMap<String, SavedFile<String>>,
    /// Those that are not text, which release 0.2.1 cannot read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) binary_files: BTreeMap<String, SavedFile<Vec<u8>>>,
    /// What the container uses or has in its directory, and the snapshot does not hold.
    #[serde(default)]
    pub(super) lacks: Vec<String>,
    /// The container uses some of that.
    #[serde(default)]
    pub(super) incomplete: bool,
}

/// The text of a snapshot's record, for a container whose directory has moved.
///
/// # Errors
///
/// If the record is damaged, or of a later release.
pub fn relocated_snapshot_record(text: &[u8], moved: &Relocation) -> std::io::Result<Vec<u8>> {
    let mut record: SnapshotRecord = serde_json::from_slice(text)?;
    if record.version > VERSION {
        return Err(std::io::Error::other("a later release has written it"));
    }
    record.binary_config = record.binary_config.map(|config| moved.apply(&config));
    let files = record.files.values_mut().map(|file| &mut file.text);
    for text in files.chain([&mut record.config]).chain(&mut record.lacks) {
        *text = String::from_utf8_lossy(&moved.apply(text.as_bytes())).into_owned();
    }
    Ok(serde_json::to_vec_pretty(&record)?)
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedFile<T> {
    mode: u32,
    #[serde(default)]
    owner: Option<(u32, u32)>,
    text: T,
}

impl<T> SavedFile<T> {
    fn new(file: &OwnFile, text: T) -> Self {
        let owner = file.owner.map(|owner| (owner.user, owner.group));
        let mode = file.mode;
        Self { mode, owner, text }
    }
}

impl<T: AsRef<[u8]>> SavedFile<T> {
    fn at(&self, path: &str) -> OwnFile {
        OwnFile {
            path: path.into(),
            mode: self.mode,
            owner: self.owner.map(|(user, group)| Owner { user, group }),
            is_config: false,
            content: self.text.as_ref().to_vec(),
        }
    }
}

impl SnapshotRecord {
    pub(super) fn config(&self) -> &[u8] {
        self.binary_config
            .as_deref()
            .unwrap_or(self.config.as_bytes())
    }

    /// Whether release 0.2.1 or an earlier one has taken it.
    pub(super) fn is_old(&self) -> bool {
        self.subvolumes.is_none()
    }

    /// Whether the container uses something that it lacks.
    pub(super) fn is_incomplete(&self) -> bool {
        self.incomplete || self.is_old() && !self.lacks.is_empty()
    }

    /// Adds files, and returns those that it cannot hold.
    pub(super) fn add_files(&mut self, files: &[OwnFile]) -> Vec<Loss> {
        let mut lost = Vec::new();
        for file in files {
            match (file.path.to_str(), String::from_utf8(file.content.clone())) {
                (Some(path), Ok(text)) => {
                    _ = self.files.insert(path.into(), SavedFile::new(file, text))
                }
                (Some(path), Err(binary)) => {
                    let saved = SavedFile::new(file, binary.into_bytes());
                    self.binary_files.insert(path.into(), saved);
                }
                (None, _) => lost.push(Loss::new(&file.path, "its name is not UTF-8")),
            }
        }
        lost
    }

    pub(super) fn own_files(&self) -> Vec<OwnFile> {
        let text = self.files.iter().map(|(path, file)| file.at(path));
        let binary = self.binary_files.iter().map(|(path, file)| file.at(path));
        text.chain(binary).collect()
    }

    /// The read-only flags of the snapshot's time, with the quotas that apply `now`: those are the operator's policy.
    pub(super) fn properties(&self, now: Vec<Properties>) -> Vec<Properties> {
        let Some(then) = &self.subvolumes else {
            return now;
        };
        let mut all: BTreeMap<_, _> = then
            .iter()
            .map(|one| (one.path.clone(), one.clone()))
            .collect();
        for Properties { path, quota, .. } in now {
            let writable = Properties {
                path: path.clone(),
                ..Properties::default()
            };
            all.entry(path).or_insert(writable).quota = quota;
        }
        all.into_values().collect()
    }
}
