//! What is known of a host's files without reading them, so that a listing downloads only the new ones.
//!
//! It can be kept in the sender's repository. If it is lost or unreadable there, the files are read again.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use super::listing::Periods;
use crate::catalogue::State;
use crate::cksum::Cksum;
use crate::error::Result;
use crate::layout::CONFIG_LIMIT;
use crate::manifest::Manifest;

/// Clones share what they know.
#[derive(Clone, Default)]
pub(crate) struct Cache {
    /// The repository, and the file's name in each container's directory.
    place: Option<(PathBuf, String)>,
    containers: Arc<Mutex<HashMap<String, Known>>>,
}

/// The files of one container, by name. Each comes with its line of `ls`, which changes with the file.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Known {
    streams: BTreeMap<String, (String, State)>,
    /// With the size, because one that was just uploaded has no line yet.
    configs: BTreeMap<String, (u64, Option<String>, Manifest)>,
    /// What `cksum` prints for each intact stream.
    sums: BTreeMap<String, [u64; 2]>,
    #[serde(default)]
    pub(super) periods: Periods,
    #[serde(skip)]
    is_changed: bool,
}

impl Cache {
    /// A cache in `repository`, for the target with this description.
    pub(crate) fn in_repository(repository: &Path, target: &str) -> Self {
        let mut sum = Cksum::new();
        sum.update(target.as_bytes());
        let name = format!(".target-{:08x}.json", sum.printed()[0]);
        Self {
            place: Some((repository.to_owned(), name)),
            ..Self::default()
        }
    }

    pub(super) fn with<T>(&self, container: &str, work: impl FnOnce(&mut Known) -> T) -> T {
        let load = || {
            let text = bounded_read::read(self.file(container)?, CONFIG_LIMIT).ok()?;
            serde_json::from_slice(&text).ok()
        };
        let mut all = (self.containers.lock()).unwrap_or_else(PoisonError::into_inner);
        let known = all.entry(container.to_owned());
        work(known.or_insert_with(|| load().unwrap_or_default()))
    }

    /// Does nothing if the repository is full or read-only, or lacks the container.
    pub(super) fn save(&self, container: &str) {
        self.with(container, |known| {
            if std::mem::take(&mut known.is_changed)
                && let Some(file) = self.file(container)
                && let Ok(text) = serde_json::to_vec(known)
            {
                let _ = node_ops::files::replace(&file, &text);
            }
        });
    }

    fn file(&self, container: &str) -> Option<PathBuf> {
        let (repository, name) = self.place.as_ref()?;
        Some(repository.join(container).join(name))
    }
}

impl Known {
    /// Forgets the files with this prefix that have changed. `listed` gives the size and line of a file that exists.
    pub(super) fn retain<'a>(
        &mut self,
        prefix: &str,
        listed: impl Fn(&str) -> Option<(u64, &'a str)>,
    ) {
        let is_other = |name: &str| !name.starts_with(prefix);
        self.sums
            .retain(|name, _| is_other(name) || listed(name).is_some());
        self.streams.retain(|name, (line, _)| {
            is_other(name) || listed(name).is_some_and(|(_, now)| now == line)
        });
        self.configs.retain(|name, (size, line, _)| {
            is_other(name)
                || listed(name).is_some_and(|(bytes, now)| {
                    bytes == *size && line.get_or_insert_with(|| now.to_owned()) == now
                })
        });
    }

    pub(super) fn set_periods(&mut self, periods: Periods) {
        self.is_changed |= self.periods != periods;
        self.periods = periods;
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.streams.contains_key(name) || self.configs.contains_key(name)
    }

    /// The header of a stream file; `read` is called if it is not known.
    pub(super) fn stream(
        &mut self,
        name: &str,
        line: &str,
        read: impl FnOnce() -> Result<State>,
    ) -> Result<State> {
        if let Some((_, state)) = self.streams.get(name) {
            return Ok(state.clone());
        }
        let state = read()?;
        self.streams
            .insert(name.to_owned(), (line.to_owned(), state.clone()));
        self.is_changed = true;
        Ok(state)
    }

    /// The summary of a configuration; `read` is called if it is not known, or was just uploaded and so has no `line`.
    pub(super) fn manifest(
        &mut self,
        name: &str,
        (size, line): (u64, Option<&str>),
        read: impl FnOnce() -> Result<Manifest>,
    ) -> Result<Manifest> {
        if let Some((.., manifest)) = self.configs.get(name).filter(|_| line.is_some()) {
            return Ok(manifest.clone());
        }
        let manifest = read()?.summary();
        let known = (size, line.map(str::to_owned), manifest.clone());
        self.configs.insert(name.to_owned(), known);
        self.is_changed = true;
        Ok(manifest)
    }

    pub(super) fn sum(&self, name: &str) -> Option<[u64; 2]> {
        self.sums.get(name).copied()
    }

    pub(super) fn set_sum(&mut self, name: &str, sum: &Cksum) {
        self.sums.insert(name.to_owned(), sum.printed());
        self.is_changed = true;
    }

    pub(super) fn replace_stream(&mut self, name: &str, sum: &Cksum) {
        self.streams.remove(name);
        self.set_sum(name, sum);
    }
}
