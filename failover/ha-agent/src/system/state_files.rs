//! The agent's files for one store.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bounded_read::Limit;
use ha_arbiter::etcd::Known;
use ha_arbiter::quorum::Counted;
use ha_core::files::{make_dirs, read_mirrored, write_mirrored};
use ha_core::stored;
use ha_failover::agent;
use ha_failover::preflight::reserve;
use ha_failover::runtime::resolve;
use node_ops::files;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::host::FlapCounts;

/// Has a file for each store with the time of its last renewal.
const RENEWALS: &str = stored::RENEWALS.name;

const FLAPS: &str = stored::AGENT_HELD.name;
const VOTE: &str = stored::AGENT_COUNTED.name;
const ABANDONED: &str = stored::ARBITER_ABANDONED.name;
const DISK_FAILED: &str = stored::DISK_FAILED.name;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Known")]
struct KnownFields {
    cluster: u64,
    #[serde(default)]
    record: u64,
    #[serde(default)]
    restored: bool,
    revision: u64,
}

#[derive(Serialize, Deserialize)]
struct KnownFile(#[serde(with = "KnownFields")] Known);

#[derive(Serialize, Deserialize)]
struct VoteFile {
    boot_id: String,
    generation: u64,
}

/// The table of stored files says what follows if one cannot be read.
pub(crate) struct StateFiles<'a> {
    pub(crate) state_dir: &'a Path,
    pub(crate) store: &'a str,
}

impl StateFiles<'_> {
    fn path(&self, file: &str) -> PathBuf {
        self.state_dir.join(self.store).join(file)
    }

    pub(crate) fn flaps(&self) -> FlapCounts {
        read_json(&self.path(FLAPS)).unwrap_or_default()
    }

    pub(crate) fn set_flaps(&self, counts: &FlapCounts) -> Result<()> {
        write_json(&self.path(FLAPS), counts)
    }

    pub(crate) fn vote(&self, boot_id: &str) -> Counted {
        let recalled = |file: VoteFile| Counted::recalled(file.generation, file.boot_id == boot_id);
        read_json(&self.path(VOTE))
            .map(recalled)
            .unwrap_or_default()
    }

    pub(crate) fn set_vote(&self, generation: Option<u64>) -> Result<()> {
        let Some(generation) = generation else {
            return remove(&self.path(VOTE));
        };
        write_json(
            &self.path(VOTE),
            &VoteFile {
                boot_id: node_ops::host::boot_id()?,
                generation,
            },
        )
    }

    pub(crate) fn known(&self) -> Result<Option<Known>> {
        let file = read_mirrored(&agent::noted(self.state_dir, self.store)).map_err(|error| {
            let remedy = "delete that file, unless etcd was replaced or restored from a backup";
            ha_failover::Error::new(error.kind(), format!("{}; {remedy}", error.chain()))
        })?;
        Ok(file.map(|KnownFile(known)| known))
    }

    pub(crate) fn set_known(&self, known: Known) -> Result<()> {
        let path = agent::noted(self.state_dir, self.store);
        make_dirs(&self.state_dir.join(self.store))?;
        Ok(write_mirrored(&path, &KnownFile(known))?)
    }

    /// An unreadable marker counts as an empty one, because the node is in manual mode all the same.
    pub(crate) fn manual_marker(&self) -> Option<String> {
        let path = agent::by_hand(self.state_dir, self.store);
        let marker = bounded_read::read_to_string(&path, Limit::STATE);
        marker.ok().or_else(|| path.exists().then(String::new))
    }

    /// With an empty marker, the next agent applies the last record once more.
    pub(crate) fn set_manual_marker(&self, marker: Option<&str>) -> Result<()> {
        let path = agent::by_hand(self.state_dir, self.store);
        marker.map_or_else(|| remove(&path), |marker| write(&path, marker.as_bytes()))
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.path(ABANDONED).exists()
    }

    pub(crate) fn set_abandoned(&self, abandoned: bool) -> Result<()> {
        let path = self.path(ABANDONED);
        if abandoned {
            write(&path, b"")
        } else {
            remove(&path)
        }
    }

    /// Whether the agent of an earlier release has marked the disk as having missed writes.
    pub(crate) fn disk_failed(&self) -> bool {
        self.path(DISK_FAILED).exists()
    }

    pub(crate) fn clear_disk_failed(&self) -> Result<()> {
        remove(&self.path(DISK_FAILED))
    }
}

/// The time of a store's last renewal, for the next process of this boot.
#[derive(Default)]
pub(crate) struct RenewalFile(Option<(File, Duration)>);

impl RenewalFile {
    pub(crate) fn read(store: &str) -> Option<Duration> {
        let text = bounded_read::read_to_string(resolve(RENEWALS).join(store), Limit::STATE);
        text.ok()?.trim().parse().ok().map(Duration::from_millis)
    }

    pub(crate) fn remove(store: &str) -> Result<()> {
        remove(&resolve(RENEWALS).join(store))
    }

    /// Costs one write to memory. After a failure the next process has less time, which is safe.
    pub(crate) fn update(&mut self, store: &str, renewed: Option<Duration>) {
        if self.0.as_ref().map(|(_, at)| *at) == renewed {
            return;
        }
        let file = self.0.take().map(|(file, _)| file);
        let Some(at) = renewed else {
            let _ = Self::remove(store);
            return;
        };
        let open = || {
            files::make_dirs(&resolve(RENEWALS), files::PRIVATE_DIR).ok()?;
            files::open(&resolve(RENEWALS).join(store)).ok()
        };
        if let Some(file) = file.or_else(open) {
            let _ = file.write_all_at(format!("{:<20}", at.as_millis()).as_bytes(), 0);
            self.0 = Some((file, at));
        }
    }
}

pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&bounded_read::read(path, Limit::STATE).ok()?).ok()
}

fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    write(
        path,
        &serde_json::to_vec(value).map_err(|e| Error::io(path.display(), e.into()))?,
    )
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    if let Some(dir) = path.parent() {
        files::make_dirs(dir, files::PRIVATE_DIR)?;
    }
    Ok(reserve::retry(path, || files::replace(path, bytes))?)
}

pub(super) fn remove(path: &Path) -> Result<()> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io(path.display(), e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn unreadable_manual_marker_still_means_manual_mode() {
        let state_dir = tempfile::tempdir().unwrap();
        let files = StateFiles {
            state_dir: state_dir.path(),
            store: "r0",
        };
        assert_eq!(files.manual_marker(), None);
        write(&agent::by_hand(state_dir.path(), "r0"), b"\xff").unwrap();
        assert_eq!(files.manual_marker().as_deref(), Some(""));
    }

    #[test]
    fn agent_state_files_of_release_0_2_round_trip_byte_for_byte() {
        let stored =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/compat/0.2/stored/node1");
        let copy = tempfile::tempdir().unwrap();
        let [old, new] = [&*stored, copy.path()].map(|state_dir| StateFiles {
            state_dir,
            store: "r0",
        });
        assert!(!old.flaps().takeovers.is_empty());
        new.set_flaps(&old.flaps()).unwrap();
        new.set_known(old.known().unwrap().unwrap()).unwrap();
        let documents = |files: StateFiles<'_>| {
            [files.path(FLAPS), agent::noted(files.state_dir, "r0")]
                .map(|path| read_json::<serde_json::Value>(&path).unwrap())
        };
        assert_eq!(documents(old), documents(new));
    }
}
