//! The table of the files that a node stores. `docs/reference/files.md` is generated from it.

use crate::model::records::ledger::FORMAT_VERSION;

/// The directory that a [`StoredFile`] is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The placement's `state_dir`.
    Node,
    /// [`CONFIGURATION_DIR`] in `state_dir`.
    Configuration,
    /// The directory of one resource in `state_dir`.
    Resource,
    /// [`STORE_DIR`](crate::model::records::ledger::STORE_DIR) in the store, which is replicated.
    Store,
    /// The [runtime directory](crate::runtime), which a reboot empties.
    Runtime,
}

/// The directory of the configuration's records in `state_dir`. No resource has this name.
pub const CONFIGURATION_DIR: &str = ".config";

/// A file that a node stores, or a directory of like files.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct StoredFile {
    /// Its directory.
    pub place: Place,
    /// Its name there. In the runtime directory, it is the default path, for [`resolve`](crate::runtime::resolve).
    pub name: &'static str,
    /// The format version in it, if it has one. A newer version is refused.
    pub version: Option<u32>,
    /// What it records.
    pub content: &'static str,
    /// How long it is kept.
    pub lifetime: &'static str,
    /// What follows if it exists and cannot be read.
    pub if_unreadable: &'static str,
}

macro_rules! table {
    ($($place:ident { $($file:ident = $name:literal, $version:expr, $content:literal, $lifetime:literal, $if_unreadable:literal;)* })*) => {
        $($(
            #[doc = concat!("`", $name, "`: ", $content, ".")]
            pub const $file: StoredFile = StoredFile {
                place: Place::$place,
                name: $name,
                version: $version,
                content: $content,
                lifetime: $lifetime,
                if_unreadable: $if_unreadable,
            };
        )*)*

        /// All files, by their place.
        pub const ALL: &[StoredFile] = &[$($($file,)*)*];
    };
}

// Each row has the name, the version, the content, the lifetime, and what follows if the file is unreadable.
table! {
    Node {
        MAINTENANCE = "maintenance.json", None, "why the node is in maintenance",
            "until the maintenance ends", "the command fails, and names the file";
        DISARMED = "disarmed.json", None, "the mode of automatic failover with DRBD quorum",
            "until a newer mode replaces it", "the command fails, and names the file";
        BEHIND = "behind.json", None, "the nodes that missed a configuration change",
            "until the next change", "`status` reports it";
    }
    Configuration {
        APPLIED = "applied.json", None, "the configuration that was last applied, with its generation",
            "until the next change", "`boot` uses the copy, and warns. Changes are refused until `apply` has run";
        APPLIED_COPY = "applied.copy.json", None, "a copy of `applied.json`",
            "until the next change", "if both are unreadable, `boot` uses drbd.conf as it is, and warns";
        COMMON_FILES = "common-files.json", None, "the versions of the distributed files",
            "permanent", "no peer's file is overwritten";
        TICKS = "ticks.json", None, "the ticked items of the checklist",
            "permanent", "the items are open again";
    }
    Resource {
        LEDGER = "ledger.json", Some(FORMAT_VERSION), "owner, epoch, and the evidence that this replica is current",
            "permanent", "operations are refused, except those that stop the service";
        WIPED_LEDGER = "ledger.json.wiped", Some(FORMAT_VERSION), "the ledger from before `wipe-metadata`",
            "until the next wipe", "it is never read";
        JOURNAL = "journal.jsonl", None, "the operation journal. Configuration changes have their own in `.config`",
            "rotated at 4 MiB, with three older files", "`status` reports damaged lines, and the others count";
        LOCK = "lock", None, "the lock, and the name of its holder",
            "one operation", "the holder has no name; the lock is the kernel's";
        RESERVED_SPACE = ".reserved-space", None, "room for the records of a failover on a full file system",
            "until that room is needed", "it is never read";
        LAST_PLACEMENT = "placement.toml", None, "the placement of the last operation",
            "until the next operation", "it cannot replace a broken placement";
        TIMINGS = "timings.json", None, "the durations of steps",
            "until each step runs again", "plans predict no downtime";
        SUPERSEDED_GENERATION = "superseded-generation.json", None, "the applied generation that an edit in effect has superseded",
            "until the next change", "`boot` prefers the applied configuration";
        DISKS = "disks.json", None, "what the disks last held",
            "until a disk is wiped", "the store's UUID and DRBD's metadata are still compared, but not the Btrfs generation";
        WIPED = "wiped.json", None, "the replica that was given up on a disk",
            "until the disk has a new replica", "the disk counts as holding foreign data";
        ARRIVAL = "arrival.json", None, "the Btrfs generation with which the replica returned",
            "until the peer has compared it", "the next attach or resync records it anew";
        PEER_GENERATIONS = "peer-generations.json", None, "the Btrfs generations that the peers have had",
            "permanent", "they are unknown until they are recorded again";
        BEFORE_RESYNC = "before-resync.json", None, "with three replicas, DRBD's generations from before an unconfirmed resync",
            "until the resync is confirmed", "DRBD refuses the next resync as unrelated data";
        HAD_FENCING_POLICY = "had-fencing-policy", None, "a peer may rely on this node's fencing policy",
            "until the policy is withdrawn", "only its existence counts";
        AHEAD = "ahead.json", None, "the replica has writes that its peer lacks",
            "until a resync to the peer", "the replica counts as ahead";
        DAMAGED = "damaged", None, "the verdict that the replica may be damaged",
            "until a check refutes it, or the replica is overwritten", "the replica counts as damaged";
        UNJUDGED = "unjudged.json", None, "the segment that a verify is comparing",
            "until the verify has judged it", "the replica counts as damaged";
        REQUIREMENTS = "requirements.json", None, "what the containers need from a standby",
            "until the active node publishes them again", "they count as not checked";
        DRILL = "drill.json", None, "the last drill with a power-off",
            "until the next one", "the command fails, and names the file";
        ARBITER = "arbiter.json", None, "etcd has a record of the store, and that etcd's identity",
            "until `failover-agent forget`", "etcd still counts as having a record, and its identity is learned again";
        ARBITER_ABANDONED = "arbiter-abandoned", None, "the record in etcd was given up",
            "until the agent has a new record", "only its existence counts";
        BY_HAND = "by-hand", None, "manual mode overrides the record in etcd",
            "until `arm`", "the node is in manual mode";
        AGENT_HELD = "agent-held.json", None, "the failure counts that delay recovery",
            "until the counts expire", "the counts begin again";
        AGENT_COUNTED = "agent-counted.json", None, "the wait for quorum after a resync",
            "until the wait ends", "it counts as absent";
        DISK_FAILED = "disk-failed", None, "the mark of a failed disk, by the agent of an earlier release",
            "until the replica is recorded as outdated", "only its existence counts";
        LOCAL_STOPS = "stopped", None, "containers that are kept stopped, if the store was full",
            "until the store is mounted again", "only its existence counts";
    }
    Store {
        OWNER = "owner.json", Some(FORMAT_VERSION), "owner, epoch and placement",
            "until the next claim", "the next claim replaces it";
        DAMAGED_OWNER = "owner.json.damaged", None, "an unreadable owner record that was replaced",
            "permanent", "it is never read";
        STORE_RESERVE = "room-for-the-next-owner", None, "room for the owner record in a full store",
            "until that room is needed", "it is never read";
        UNWELL = "unwell.json", None, "the nodes on which a container has failed",
            "until the failure expires", "no node counts as having failed";
        STOPS = "stopped", None, "a file for each container that is kept stopped",
            "until the container is started", "only its existence counts";
        CONSOLE = "console", None, "the containers' console logs",
            "until the container is removed", "`logs` fails";
        VERIFY = "verify.json", None, "the result and the checkpoint of a verify",
            "until the next verify", "a verify is due";
        SCRUB = "scrub.json", None, "the result and the checkpoint of a scrub",
            "until the next scrub", "a scrub is due";
        BACKUPS = "backups", None, "a record for each backup job",
            "until the job runs again", "the job counts as failed";
    }
    Runtime {
        FENCED = "/run/ha-failover/fenced", None, "proof of fencing, for `drbd-helper`",
            "while the promoting process holds its lock", "the peer is not fenced";
        SPLIT_BRAIN = "/run/ha-failover/split-brain", None, "DRBD's reports of a split brain",
            "until the nodes connect", "only its existence counts";
        CURRENT = "/run/ha-failover/current", None, "when a resync to this node ended",
            "until the next resync", "it is no evidence";
        UNCONFIRMED = "/run/ha-failover/unconfirmed", None, "resyncs and returns that the peer has not confirmed",
            "until the confirmation", "only its existence counts";
        CONFIRMED_POLICY = "/run/ha-failover/confirmed-policy", None, "the peers that have confirmed their fencing policy",
            "until `down` or a resync", "the policy is not confirmed";
        DIFFERS = "/run/ha-failover/differs", None, "the peers with which a verify has found differences",
            "until a resync", "only its existence counts";
        AHEAD_LINKS = "/run/ha-failover/ahead", None, "links by which `drbd-helper` finds `ahead.json`",
            "as long as that file", "the replica counts as ahead";
        DAMAGED_LINKS = "/run/ha-failover/damaged", None, "the same for `damaged`",
            "as long as that file", "only its existence counts";
        UNJUDGED_LINKS = "/run/ha-failover/unjudged", None, "the same for `unjudged.json`",
            "as long as that file", "only its existence counts";
        GENERATION_LOCATIONS = "/run/ha-failover/generations", None, "where `drbd-helper` records Btrfs generations",
            "until the next operation", "the helper records none";
        EXCHANGES = "/run/ha-failover/exchanges", None, "the process that exchanges confirmations",
            "as long as that process", "another one is started";
        RECONNECTS = "/run/ha-failover/reconnects", None, "the process that watches for reconnects",
            "as long as that process", "another one is started";
        PROMOTING = "/run/ha-failover/promoting", None, "the process that is about to promote",
            "as long as that process", "none counts as running";
        PAUSED = "/run/ha-failover/paused", None, "the resyncs that this node has paused",
            "until they resume", "only its existence counts";
        UPLINKS = "/run/ha-failover/uplinks", None, "the bridges that have had an uplink",
            "this boot", "only its existence counts";
        HOOKS = "/run/ha-failover/hooks", None, "the failure of the last hook",
            "until the hook runs again", "no failure is reported";
        CHECK_LOCKS = "/run/ha-failover/checks", None, "the lock of a verify or scrub, and the request to cancel it",
            "one check", "only its existence counts";
        ADMIN_LOCK = "/run/ha-failover/admin", None, "the lock of a configuration change",
            "one command", "the holder has no name";
        BOOT_PENDING = "/run/ha-failover/boot-pending", None, "the stores whose start at boot still waits",
            "until they start", "only its existence counts";
        QUIET_CACHE = "/run/ha-failover/quiet.json", None, "a cache of the directories without other managers",
            "until a directory changes", "the directories are read";
        PREFLIGHT_CACHE = "/run/ha-failover/preflight", None, "a cache of slow preflight checks",
            "until a result expires", "the check runs again";
        RENEWALS = "/run/ha-failover/agent", None, "the time of each store's last lease renewal",
            "until the next renewal", "no earlier renewal counts";
        WATCHDOG = "/run/ha-failover/watchdog.json", None, "the watchdog that an agent has armed",
            "until it is disarmed", "it counts as absent";
        PACEMAKER = "/run/ha-failover/pacemaker", None, "the stores that Pacemaker manages, and their restarts",
            "until Pacemaker stops the store", "the action fails";
    }
}
