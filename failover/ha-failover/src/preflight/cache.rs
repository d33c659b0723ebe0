//! The results of slow checks, shared by all processes of a node until it reboots.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use ha_core::files::{make_dirs, read_json, write_json};
use ha_core::finding::Finding;
use ha_core::model::preflight::Reuse;
use ha_core::runtime;
use ha_core::stored;

const DIR: &str = stored::PREFLIGHT_CACHE.name;

/// Seconds until a pass expires.
const PASS_LASTS: u64 = 300;
/// Seconds until a failure expires. Retrying a rejected login more often could lock the account.
const FAILURE_LASTS: u64 = 60;
/// Seconds until a volatile result is forgotten: less than a node takes to boot.
const VOLATILE_LASTS: u64 = 5;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    /// A [`hash`] of what the result depends on.
    inputs: u64,
    /// Seconds since boot.
    at: u64,
    pub(super) findings: Vec<Finding>,
    /// The result may have been caused by a peer that was down.
    #[serde(default)]
    volatile: bool,
}

impl Entry {
    pub(super) fn new(inputs: u64, findings: Vec<Finding>) -> Self {
        Entry {
            inputs,
            at: now(),
            findings,
            volatile: false,
        }
    }

    pub(super) fn volatile(self, volatile: bool) -> Self {
        Entry { volatile, ..self }
    }

    /// The stored result, if it is for these inputs.
    pub(super) fn read(name: &str, inputs: u64) -> Option<Self> {
        let entry: Self = read_json(&path(name)).ok()??;
        let forgotten = entry.volatile && entry.age_s() >= VOLATILE_LASTS;
        (entry.inputs == inputs && !forgotten).then_some(entry)
    }

    /// Stores the result if possible; otherwise the check runs again next time.
    pub(super) fn store(self, name: &str) -> Self {
        let _ = make_dirs(&runtime::resolve(DIR)).and_then(|()| write_json(&path(name), &self));
        self
    }

    pub(super) fn age_s(&self) -> u64 {
        now().saturating_sub(self.at)
    }

    pub(super) fn is_usable(&self, reuse: Reuse) -> bool {
        match (reuse, self.findings.is_empty()) {
            (Reuse::Nothing, _) | (Reuse::Passes, false) => false,
            (_, true) => self.age_s() < PASS_LASTS,
            (Reuse::Recent, false) => self.age_s() < FAILURE_LASTS,
        }
    }
}

pub(super) fn path(name: &str) -> PathBuf {
    runtime::resolve(DIR).join(name)
}

/// Returns whether the entry existed.
pub(super) fn remove(name: &str) -> bool {
    fs::remove_file(path(name)).is_ok()
}

pub(super) fn hash(inputs: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    inputs.hash(&mut hasher);
    hasher.finish()
}

/// A value that changes whenever the file does.
pub(super) fn stamp(file: impl AsRef<Path>) -> Option<u64> {
    let m = fs::metadata(file).ok()?;
    Some(hash((m.ino(), m.size(), m.ctime(), m.ctime_nsec())))
}

fn now() -> u64 {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0, |now| Duration::from(now).as_secs())
}
