//! The owner of the store and its epoch: this node's own record, and the record in the store.
//!
//! The ledger is in the state directory on a local file system, and survives a crash of the node.
//! [`OwnerRecord`] is in the store, is replicated with it, and is therefore exactly as new as the
//! data. Epochs order the changes of ownership; the clocks of two nodes are never compared.
//!
//! Both records are replaced atomically and are on disk when the write returns. After a crash, the
//! ledger is what tells a former owner that it must ask its peer before it serves again.
//!
//! [`StateDir::ledger`] reports a damaged ledger as an error, because treating it as empty would
//! forget the owner and the epoch. A damaged owner record is kept under another name and replaced
//! by the next claim.
//!
//! The nodes may run different releases. A record in a newer format is refused, and unknown fields
//! are preserved, so that an older release does not erase what a newer release relies on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use node_ops::files;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::store_reserve;
use crate::base::error::{Error, ErrorKind, Result};
use crate::base::files::{full, make_dirs, read_versioned};
pub(crate) use crate::base::files::{read_json, write_json};
use crate::placement::{Resource, sealed};

/// The directory in the store that holds [`OwnerRecord`].
pub const STORE_DIR: &str = ".ha-failover";
/// The file name of [`OwnerRecord`] in [`STORE_DIR`].
pub const OWNER_FILE: &str = "owner.json";
/// The name of the file that keeps a copy of the ledger when the store's metadata is wiped.
const WIPED_LEDGER_FILE: &str = "ledger.json.wiped";
/// The name under which a damaged owner record is kept when a new record replaces it.
const DAMAGED_OWNER_FILE: &str = "owner.json.damaged";
const LEDGER_FILE: &str = "ledger.json";
/// The newest format of the ledger and the owner record that this release reads, and the format
/// that it writes.
const FORMAT_VERSION: u32 = 1;

/// Fields that this release does not know. They belong to a later release and are preserved.
type UnknownFields = BTreeMap<String, Value>;

/// Deserializes the fields that this release does not know, so that they can be written back.
fn unknown<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<UnknownFields, D::Error> {
    let mut fields = UnknownFields::deserialize(from)?;
    // Early releases wrote `tombstone`. Nothing reads it any more, so it is not preserved.
    fields.remove("tombstone");
    Ok(fields)
}

/// Deserializes an epoch, and rejects a value that counting up from 0 cannot have reached. Such a
/// value is damage, and would leave no room for a higher epoch.
fn epoch<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<u64, D::Error> {
    let epoch = u64::deserialize(from)?;
    if epoch > u64::MAX / 2 {
        return Err(serde::de::Error::custom(format!(
            "epoch {epoch} is out of range"
        )));
    }
    Ok(epoch)
}

/// Deserializes a placement and masks its secrets, which release 0.2.0 stored in clear text.
fn without_secrets<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<Value, D::Error> {
    Value::deserialize(from).map(sealed)
}

/// What this node knows about the ownership of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Ledger {
    /// The format's version: 1.
    pub version: u32,
    /// The highest epoch this node has seen.
    #[serde(deserialize_with = "epoch")]
    pub epoch: u64,
    /// The owner of the resource in the epoch `epoch`.
    pub owner: Option<String>,
    /// This node became active and has not recorded a clean stop since.
    pub serving: bool,
    /// Other tools manage the resource now, and this program does not act on it until it is adopted
    /// again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub handed_back: bool,
    /// When the resource was handed back, by this node's wall clock, for display.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handed_back_at: Option<String>,
    /// The program that the kernel called for DRBD's handlers before the resource was adopted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub helper_before: Option<String>,
    /// This node's disk was made the source of the first sync, and the store is not in use yet: the
    /// first initialization is not finished.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub initializing: bool,
    /// This node, the recorded owner, began a takeover but has not claimed the store. The promotion
    /// may have begun a new DRBD data generation. Nothing was served in that generation, so it must
    /// not count as a sign that the replica is ahead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) unclaimed_generation: bool,
    /// The store's file system id, once known.
    pub fsid: Option<String>,
    /// The boot in which this node became active; `None` after a stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimed_in: Option<String>,
    /// When this node's data was last known to be up to date.
    pub current: Option<Current>,
    /// DRBD's count of received data, read while this standby was not known to be current. A higher
    /// count later shows that replicated writes arrive, and so that the standby is current. Nothing
    /// else would show it, because DRBD calls no handler if it connects without a resync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) received: Option<ReceivedDataCounters>,
    /// The record which shows that this replica lacks acknowledged writes. Cleared after a resync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outdated: Option<String>,
    /// How many KiB last differed between this replica and a peer's although both were UpToDate.
    /// `None` once the replicas are in sync again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differs_kib: Option<u64>,
    /// What is known about the attached disks, by volume, to find the metadata after a disk was
    /// enlarged.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backing: BTreeMap<u16, Backing>,
    /// Fields that a later release wrote, and that are written back unchanged.
    #[serde(flatten, deserialize_with = "unknown")]
    pub(crate) unknown: UnknownFields,
}

impl Ledger {
    /// Records that other tools manage the resource from now on. Epoch and file system id are kept.
    pub(crate) fn hand_back(&mut self) {
        self.handed_back = true;
        self.serving = false;
        self.owner = None;
        self.forget_data_was_current();
        self.helper_before = None;
    }

    /// Drops all evidence that the local data was up to date.
    pub(crate) fn forget_data_was_current(&mut self) {
        self.current = None;
        self.received = None;
    }

    /// Whether the local data was seen to be up to date during this boot.
    pub(crate) fn data_was_current_in_boot(&self, boot_id: &str) -> bool {
        let last_seen_current = self.current.as_ref();
        last_seen_current.is_some_and(|current| current.boot_id == boot_id && !boot_id.is_empty())
    }

    /// Returns the count of received sectors, if it was recorded during the boot `boot_id`.
    pub(crate) fn received_counters_in_boot(&self, boot_id: &str) -> Option<&ReceivedDataCounters> {
        let received = self.received.as_ref();
        received.filter(|it| it.boot_id == boot_id && !boot_id.is_empty())
    }
}

/// One reading of DRBD's counters of the data that a resource has received from all its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReceivedDataCounters {
    /// The boot during which the count was read. DRBD restarts the count at each boot.
    pub(crate) boot_id: String,
    pub(crate) sectors: u64,
    /// Values that every resync changes: the generation UUIDs of all volumes, and their counts of
    /// bitmap writes.
    pub(crate) generations: Vec<u64>,
    /// A `failover` command has seen replicated writes arrive on UpToDate disks since `sectors` was
    /// read. The flag preserves that proof when a later resync makes the counts incomparable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) writes_seen: bool,
}

impl ReceivedDataCounters {
    /// Whether both counts were read in the same boot, with no resync between them.
    pub(crate) fn is_comparable_to(&self, other: &Self) -> bool {
        self.boot_id == other.boot_id && self.generations == other.generations
    }

    /// Whether replicated writes have arrived since `earlier`. A count that grew across a resync is
    /// ignored: DRBD counts resync data too, and the source may have missed the end of the resync
    /// and continued alone.
    pub(crate) fn has_writes_since(&self, earlier: &Self) -> bool {
        earlier.writes_seen || self.is_comparable_to(earlier) && self.sectors > earlier.sectors
    }
}

/// The size and metadata layout of a backing device, recorded while DRBD's internal metadata was at
/// the device's end. They locate the metadata after the device has been enlarged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backing {
    /// The device's size in bytes.
    pub size: u64,
    /// The number of peers that the metadata has room for.
    pub max_peers: u32,
    /// The length of the metadata's activity log in bytes.
    pub al_bytes: u64,
}

impl Backing {
    /// Creates the record for a device of this size with this metadata.
    #[must_use]
    pub fn new(size: u64, max_peers: u32, al_bytes: u64) -> Self {
        Backing {
            size,
            max_peers,
            al_bytes,
        }
    }
}

/// The last time at which the local data was known to be up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Current {
    /// The boot during which the data was seen to be up to date. The record proves nothing in
    /// another boot.
    pub boot_id: String,
    /// The time of the observation by this node's wall clock, for display.
    pub at: String,
    /// DRBD's current generation UUID when the data was seen to be up to date.
    pub uuid: Option<u64>,
}

impl Current {
    /// Creates the record that the data was up to date at the time `at` in the boot `boot_id`.
    #[must_use]
    pub fn new(boot_id: impl Into<String>, at: impl Into<String>, uuid: Option<u64>) -> Self {
        Current {
            boot_id: boot_id.into(),
            at: at.into(),
            uuid,
        }
    }
}

/// The record in the store that names its owner and placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OwnerRecord {
    /// The format's version: 1.
    pub version: u32,
    /// The active node, or the last one.
    pub owner: String,
    /// The epoch in which the owner claimed the store.
    #[serde(deserialize_with = "epoch")]
    pub epoch: u64,
    /// The file system's id.
    pub fsid: Option<String>,
    /// The digest of the placement that the owner uses.
    pub placement_digest: String,
    /// The owner's placement, so that differences can be named. Secrets in it are masked.
    #[serde(deserialize_with = "without_secrets")]
    pub placement: serde_json::Value,
    /// The reason given for the operation that claimed the store, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::base::one_line::deserialize_optional")]
    pub reason: Option<String>,
    /// The containers that an earlier owner ran, and that this owner's placement lacks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub omitted: BTreeSet<String>,
    /// Fields that a later release wrote, and that are written back unchanged.
    #[serde(flatten, deserialize_with = "unknown")]
    unknown: UnknownFields,
}

impl OwnerRecord {
    /// Creates the record that `owner` has claimed the store in `epoch` with this placement.
    #[must_use]
    pub fn new(owner: &str, epoch: u64, placement: serde_json::Value) -> Self {
        OwnerRecord {
            version: FORMAT_VERSION,
            owner: owner.to_owned(),
            epoch,
            fsid: None,
            placement_digest: crate::placement::digest_of(&placement),
            placement: sealed(placement),
            reason: None,
            omitted: BTreeSet::new(),
            unknown: UnknownFields::new(),
        }
    }

    /// Returns those of `containers_in_store` that this record's owner or an earlier owner ran, and
    /// that the placement of `resource` lacks.
    pub(crate) fn containers_dropped_from_placement(
        &self,
        resource: &Resource,
        containers_in_store: &[String],
    ) -> BTreeSet<String> {
        #[derive(Deserialize)]
        struct PlacedContainer {
            name: String,
        }
        let previously_placed =
            Vec::<PlacedContainer>::deserialize(&self.placement["containers"]).unwrap_or_default();
        let mut containers = self.containers_still_unplaced(resource, containers_in_store);
        containers.extend(unplaced_containers(
            previously_placed.iter().map(|it| &it.name),
            resource,
            containers_in_store,
        ));
        containers
    }

    /// Returns the containers of [`OwnerRecord::omitted`] that are still among
    /// `containers_in_store`, and still missing from the placement of `resource`.
    pub(crate) fn containers_still_unplaced(
        &self,
        resource: &Resource,
        containers_in_store: &[String],
    ) -> BTreeSet<String> {
        unplaced_containers(self.omitted.iter(), resource, containers_in_store)
    }

    /// Reads the record of a mounted store; `None` if it has none.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`] when the record cannot be read or parsed, or a newer release wrote it
    /// in a format that this release does not know.
    pub fn read(mount: &Path) -> Result<Option<Self>> {
        read_versioned(
            &mount.join(STORE_DIR).join(OWNER_FILE),
            FORMAT_VERSION.into(),
        )
    }

    /// Like [`OwnerRecord::read`], but returns `None` for a damaged record, because such a record
    /// names no owner, and the next claim replaces it.
    pub(crate) fn read_unless_damaged(mount: &Path) -> Result<Option<Self>> {
        match Self::read(mount) {
            Err(e) if e.kind() == ErrorKind::Damaged => Ok(None),
            read => read,
        }
    }

    /// Rewrites the record of a mounted store if release 0.2.0 left secrets in it.
    pub(crate) fn remove_secrets(mount: &Path) -> Result<()> {
        let raw_record = read_json::<Value>(&mount.join(STORE_DIR).join(OWNER_FILE))?;
        match raw_record.zip(Self::read(mount)?) {
            Some((raw_record, record)) if raw_record["placement"] != record.placement => {
                record.write(mount)
            }
            _ => Ok(()),
        }
    }

    /// Writes the record into a mounted store and flushes it. A damaged record is kept under
    /// another name.
    ///
    /// In a full store it uses the space that an earlier record has reserved for it,
    /// so that a full store can still be handed over. Fields of a later version are
    /// preserved.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::State`], e.g. for a full or read-only store, or for a record that a newer
    /// version wrote.
    pub fn write(&self, mount: &Path) -> Result<()> {
        let dir = mount.join(STORE_DIR);
        files::own_dir(&dir).map_err(|e| Error::host(ErrorKind::State, e))?;
        let path = dir.join(OWNER_FILE);
        let mut record = self.clone();
        record.version = FORMAT_VERSION;
        match OwnerRecord::read(mount) {
            Ok(None) => {}
            Ok(Some(old_record)) => {
                for (name, value) in old_record.unknown {
                    record.unknown.entry(name).or_insert(value);
                }
            }
            Err(e) if e.kind() == ErrorKind::Damaged => {
                let damaged_copy_path = dir.join(DAMAGED_OWNER_FILE);
                fs::rename(&path, &damaged_copy_path).map_err(|e| {
                    let message = format!("{} cannot be moved away", node_ops::shown(&path));
                    Error::io(ErrorKind::State, message, e)
                })?;
            }
            Err(e) => return Err(e),
        }
        loop {
            match write_json(&path, &record) {
                Err(e) if full(&e) && store_reserve::release_one_piece(&dir) => {}
                write_result => break write_result?,
            }
        }
        // Space is reserved for the next record, in case the store is full by then. A failure to
        // reserve it does not fail this write.
        let _ = store_reserve::replenish(&dir);
        Ok(())
    }
}

/// Returns the containers among `names` that are in `containers_in_store` but missing from the
/// placement of `resource`.
fn unplaced_containers<'a>(
    names: impl Iterator<Item = &'a String>,
    resource: &Resource,
    containers_in_store: &[String],
) -> BTreeSet<String> {
    let is_placed = |name: &String| resource.containers.iter().any(|it| it.name == *name);
    let unplaced_names =
        names.filter(|name| containers_in_store.contains(name) && !is_placed(name));
    unplaced_names.cloned().collect()
}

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
    use super::*;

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
        assert_eq!(OwnerRecord::read(dir.path()).unwrap(), None);
        let record = OwnerRecord::new("node1", 3, serde_json::json!({"name": "r0"}));
        record.write(dir.path()).unwrap();
        assert_eq!(OwnerRecord::read(dir.path()).unwrap(), Some(record));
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
        record.write(dir.path()).unwrap();
        let record_dir = dir.path().join(STORE_DIR);
        fs::write(record_dir.join(OWNER_FILE), "{\"version\": 1, \"own").unwrap();
        let read = OwnerRecord::read(dir.path()).unwrap_err();
        assert_eq!(read.kind(), ErrorKind::Damaged);
        assert_eq!(OwnerRecord::read_unless_damaged(dir.path()).unwrap(), None);
        record.write(dir.path()).unwrap();
        assert_eq!(OwnerRecord::read(dir.path()).unwrap(), Some(record));
        let aside = fs::read_to_string(record_dir.join(DAMAGED_OWNER_FILE)).unwrap();
        assert_eq!(aside, "{\"version\": 1, \"own");
        // A record with the largest epoch counts as damaged, because no claim could exceed it.
        let epoch_too_large = OwnerRecord::new("node1", u64::MAX, serde_json::json!({}));
        epoch_too_large.write(dir.path()).unwrap();
        assert_eq!(OwnerRecord::read_unless_damaged(dir.path()).unwrap(), None);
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
        record.write(dir.path()).unwrap();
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
        assert!(OwnerRecord::read(dir.path()).is_err());
        assert!(record.write(dir.path()).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), newer);
    }
}
