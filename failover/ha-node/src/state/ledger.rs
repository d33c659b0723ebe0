//! Reads and writes the [`Ledger`] in a resource's state directory.
//!
//! [`StateDir::ledger`] reports a damaged ledger as an error, because treating it as empty would
//! forget the owner and the epoch.

use std::path::{Path, PathBuf};

use ha_core::error::{Error, ErrorKind, Result};
use ha_core::files::{make_dirs, read_versioned, write_json};
use ha_core::model::records::ledger::{FORMAT_VERSION, Ledger};
use ha_core::stored;
use node_ops::files;

/// The name of the file that keeps a copy of the ledger when the store's metadata is wiped.
const WIPED_LEDGER_FILE: &str = stored::WIPED_LEDGER.name;
const LEDGER_FILE: &str = stored::LEDGER.name;

/// The state directory of one resource on this node.
#[derive(Clone, Debug)]
pub struct StateDir {
    dir: PathBuf,
}

impl StateDir {
    /// Opens `<state_dir>/<resource>` and creates it if needed. A new directory is on disk when
    /// this returns.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] or [`ErrorKind::Permission`].
    pub fn open(state_dir: &Path, resource: &str) -> Result<Self> {
        let dir = state_dir.join(resource);
        make_dirs(&dir)?;
        files::own_dir(&dir).map_err(|e| Error::host(ErrorKind::State, e))?;
        Ok(StateDir { dir })
    }

    /// Refers to `<state_dir>/<resource>` without creating it, for callers that only read.
    #[must_use]
    pub fn at(state_dir: &Path, resource: &str) -> Self {
        StateDir {
            dir: state_dir.join(resource),
        }
    }

    /// Returns the path of the resource's state directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the ledger's file.
    pub(crate) fn ledger_path(&self) -> PathBuf {
        self.dir.join(LEDGER_FILE)
    }

    /// Reads the ledger. Returns an empty ledger if the file does not exist yet.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when the file exists but cannot be read or parsed, or a newer release
    /// wrote it in a format that this release does not know.
    pub fn ledger(&self) -> Result<Ledger> {
        let stored_ledger = read_versioned(&self.dir.join(LEDGER_FILE), FORMAT_VERSION.into())?;
        Ok(stored_ledger.unwrap_or_default())
    }

    /// Keeps a copy of the ledger, which is about to be replaced by an empty ledger.
    pub(crate) fn back_up_ledger_before_wipe(&self, ledger: &Ledger) -> Result<()> {
        write_json(&self.dir.join(WIPED_LEDGER_FILE), ledger)
    }

    /// Replaces the ledger. The new ledger is on disk when this returns.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`].
    pub fn write_ledger(&self, ledger: &Ledger) -> Result<()> {
        let mut ledger = ledger.clone();
        ledger.version = FORMAT_VERSION;
        write_json(&self.dir.join(LEDGER_FILE), &ledger)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;

    use serde_json::Value;

    use super::*;
    use ha_core::error::ErrorKind;

    use crate::state::owner::{self, DAMAGED_OWNER_FILE, OWNER_FILE};
    use ha_core::model::records::ledger::{Current, OwnerRecord, STORE_DIR};

    #[test]
    fn ledger_round_trips_and_a_corrupt_ledger_is_reported_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path(), "r0").unwrap();
        assert_eq!(state.ledger().unwrap(), Ledger::default());
        let ledger = Ledger {
            version: 1,
            epoch: 7,
            owner: Some("node2".into()),
            current: Some(Current::new("boot", "now", Some(5))),
            ..Ledger::default()
        };
        state.write_ledger(&ledger).unwrap();
        assert_eq!(state.ledger().unwrap(), ledger);
        let epoch_too_large = format!("{{\"epoch\": {}}}", u64::MAX);
        for damaged in ["{", &epoch_too_large] {
            fs::write(state.path().join(LEDGER_FILE), damaged).unwrap();
            assert_eq!(state.ledger().unwrap_err().kind(), ErrorKind::Damaged);
        }
    }

    #[test]
    fn owner_record_round_trips_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(owner::read(dir.path()).unwrap(), None);
        let record = OwnerRecord::new("node1", 3, serde_json::json!({"name": "r0"}));
        owner::write(dir.path(), &record).unwrap();
        assert_eq!(owner::read(dir.path()).unwrap(), Some(record));
        let mode = |path: &Path| {
            use std::os::unix::fs::MetadataExt;
            fs::metadata(path).unwrap().mode() & 0o7777
        };
        let record_dir = dir.path().join(STORE_DIR);
        assert_eq!(mode(&record_dir), 0o700);
        for file in [OWNER_FILE, "room-for-the-next-owner"] {
            assert_eq!(mode(&record_dir.join(file)), 0o600, "{file}");
        }
    }

    // Fault 56
    #[test]
    fn damaged_owner_record_is_set_aside_when_a_new_record_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let record = OwnerRecord::new("node1", 3, serde_json::json!({"name": "r0"}));
        owner::write(dir.path(), &record).unwrap();
        let record_dir = dir.path().join(STORE_DIR);
        fs::write(record_dir.join(OWNER_FILE), "{\"version\": 1, \"own").unwrap();
        let read = owner::read(dir.path()).unwrap_err();
        assert_eq!(read.kind(), ErrorKind::Damaged);
        assert_eq!(owner::read_unless_damaged(dir.path()).unwrap(), None);
        owner::write(dir.path(), &record).unwrap();
        assert_eq!(owner::read(dir.path()).unwrap(), Some(record));
        let aside = fs::read_to_string(record_dir.join(DAMAGED_OWNER_FILE)).unwrap();
        assert_eq!(aside, "{\"version\": 1, \"own");
        // A record with the largest epoch counts as damaged, because no claim could exceed it.
        let epoch_too_large = OwnerRecord::new("node1", u64::MAX, serde_json::json!({}));
        owner::write(dir.path(), &epoch_too_large).unwrap();
        assert_eq!(owner::read_unless_damaged(dir.path()).unwrap(), None);
    }

    /// Reads and rewrites files that have both an earlier release's fields and a later release's
    /// fields.
    #[test]
    fn unknown_fields_are_preserved_and_a_newer_format_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path(), "r0").unwrap();
        let path = state.path().join(LEDGER_FILE);
        let old = r#"{"version": 1, "epoch": 4, "owner": "node1", "serving": true, "fsid": null,
            "current": {"boot_id": "b", "at": "then", "uuid": 7},
            "backing": {"0": {"size": 9, "max_peers": 2, "al_bytes": 3}},
            "tombstone": {"node": "node2", "epoch": 4, "at": "then", "evidence": "power"},
            "later": {"a": [1, 2]}}"#;
        fs::write(&path, old).unwrap();
        let mut ledger = state.ledger().unwrap();
        assert_eq!((ledger.epoch, ledger.backing[&0].size), (4, 9));
        ledger.epoch = 5;
        ledger.hand_back();
        state.write_ledger(&ledger).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let written: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(written["later"], serde_json::json!({"a": [1, 2]}), "{text}");
        assert_eq!(written["epoch"], 5);
        assert!(!text.contains("tombstone"), "{text}");
        assert_eq!(state.ledger().unwrap(), ledger);
        let newer = text.replace("\"version\": 1", "\"version\": 2");
        fs::write(&path, &newer).unwrap();
        assert_eq!(state.ledger().unwrap_err().kind(), ErrorKind::State);

        // Unknown fields also survive in the store, although each claim builds a new owner record.
        let place = dir.path().join(STORE_DIR);
        fs::create_dir(&place).unwrap();
        let path = place.join(OWNER_FILE);
        let old = r#"{"version": 1, "owner": "node2", "epoch": 2, "fsid": null,
            "placement_digest": "d", "placement": {}, "later": true,
            "tombstone": {"node": "node2", "epoch": 4, "at": "then", "evidence": "power"}}"#;
        fs::write(&path, old).unwrap();
        let record = OwnerRecord::new("node1", 3, serde_json::json!({"name": "r0"}));
        owner::write(dir.path(), &record).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let written: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (&written["owner"], &written["later"]),
            (&"node1".into(), &true.into())
        );
        assert!(!text.contains("tombstone"), "{text}");
        // An owner record in a newer format is neither read nor overwritten.
        let newer = text.replace("\"version\": 1", "\"version\": 2");
        fs::write(&path, &newer).unwrap();
        assert!(owner::read(dir.path()).is_err());
        assert!(owner::write(dir.path(), &record).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), newer);
    }
}
