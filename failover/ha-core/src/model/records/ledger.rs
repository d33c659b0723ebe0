//! The owner of the store and its epoch: this node's own record, and the record in the store.
//!
//! The ledger is in the state directory on a local file system, and survives a crash of the node.
//! [`OwnerRecord`] is in the store, is replicated with it, and is therefore exactly as new as the
//! data. Epochs order the changes of ownership; the clocks of two nodes are never compared.
//!
//! Both records are replaced atomically and are on disk when the write returns. After a crash, the
//! ledger is what tells a former owner that it must ask its peer before it serves again.
//!
//! The nodes may run different releases. A record in a newer format is refused, and unknown fields
//! are preserved, so that an older release does not erase what a newer release relies on.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::placement::{Resource, sealed};

/// The directory in the store that holds [`OwnerRecord`].
pub const STORE_DIR: &str = ".ha-failover";
/// The newest format of the ledger and the owner record that this release reads, and the format
/// that it writes.
pub const FORMAT_VERSION: u32 = 1;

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
    pub unclaimed_generation: bool,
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
    pub received: Option<ReceivedDataCounters>,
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
    pub unknown: UnknownFields,
}

impl Ledger {
    /// Records that other tools manage the resource from now on. Epoch and file system id are kept.
    pub fn hand_back(&mut self) {
        self.handed_back = true;
        self.serving = false;
        self.owner = None;
        self.forget_data_was_current();
        self.helper_before = None;
    }

    /// Drops all evidence that the local data was up to date.
    pub fn forget_data_was_current(&mut self) {
        self.current = None;
        self.received = None;
    }

    /// Whether the local data was seen to be up to date during this boot.
    pub fn data_was_current_in_boot(&self, boot_id: &str) -> bool {
        let last_seen_current = self.current.as_ref();
        last_seen_current.is_some_and(|current| current.boot_id == boot_id && !boot_id.is_empty())
    }

    /// Returns the count of received sectors, if it was recorded during the boot `boot_id`.
    pub fn received_counters_in_boot(&self, boot_id: &str) -> Option<&ReceivedDataCounters> {
        let received = self.received.as_ref();
        received.filter(|it| it.boot_id == boot_id && !boot_id.is_empty())
    }
}

/// One reading of DRBD's counters of the data that a resource has received from all its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedDataCounters {
    /// The boot during which the count was read. DRBD restarts the count at each boot.
    pub boot_id: String,
    /// The sectors of 512 bytes that the replica has received.
    pub sectors: u64,
    /// Values that every resync changes: the generation UUIDs of all volumes, and their counts of
    /// bitmap writes.
    pub generations: Vec<u64>,
    /// A `failover` command has seen replicated writes arrive on UpToDate disks since `sectors` was
    /// read. The flag preserves that proof when a later resync makes the counts incomparable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub writes_seen: bool,
}

impl ReceivedDataCounters {
    /// Whether both counts were read in the same boot, with no resync between them.
    pub fn is_comparable_to(&self, other: &Self) -> bool {
        self.boot_id == other.boot_id && self.generations == other.generations
    }

    /// Whether replicated writes have arrived since `earlier`. A count that grew across a resync is
    /// ignored: DRBD counts resync data too, and the source may have missed the end of the resync
    /// and continued alone.
    pub fn has_writes_since(&self, earlier: &Self) -> bool {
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

    /// Takes over the fields that a later release has written into `previous`, which this record replaces.
    pub fn keep_unknown_fields_of(&mut self, previous: Self) {
        for (name, value) in previous.unknown {
            self.unknown.entry(name).or_insert(value);
        }
    }

    /// Returns those of `containers_in_store` that this record's owner or an earlier owner ran, and
    /// that the placement of `resource` lacks.
    pub fn containers_dropped_from_placement(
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
    pub fn containers_still_unplaced(
        &self,
        resource: &Resource,
        containers_in_store: &[String],
    ) -> BTreeSet<String> {
        unplaced_containers(self.omitted.iter(), resource, containers_in_store)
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
