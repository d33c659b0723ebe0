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
    /// The lxcpath, in the store.
    Containers,
    /// A directory of local snapshots for backups, or a backup target.
    Backups,
    /// The directory in which the changes of a split brain's victim are saved.
    Rescue,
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
    /// The newest format version that is read, if the file has one that is checked.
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
            "until the maintenance ends", "operations are refused, except stops and `release`; for the agent, the node is in maintenance";
        DISARMED = "disarmed.json", None, "the mode of automatic failover with DRBD quorum",
            "until a newer mode replaces it", "the agent freezes; the mode of a peer, `arm` or `disarm` replaces it";
        BEHIND = "behind.json", None, "the nodes that missed a configuration change",
            "until the next change", "`status` reports it; changes go by the generations, and replace it";
    }
    Configuration {
        APPLIED = "applied.json", None, "the configuration that was last applied, with its generation",
            "until the next change", "its copy is used. Without that, `boot` uses drbd.conf as it is, and warns; other changes are refused until `apply` has run";
        COMMON_FILES = "common-files.json", None, "the versions of the distributed files",
            "permanent", "no peer's file is overwritten; after an I/O error, the change fails";
        TICKS = "ticks.json", None, "the ticked items of the checklist",
            "permanent", "the items are open again; after an I/O error, `checklist` fails";
        CHANGE_JOURNAL = "journal.jsonl", None, "the journal of configuration changes",
            "rotated like a resource's journal", "damaged lines are skipped";
        PREVIOUS_FILES = "NAME.previous", None, "the last replaced version of a configuration file",
            "until that file is replaced again", "it is never read";
        REJECTED_FILES = "NAME.rejected", None, "an edit that was rolled back or replaced",
            "until the next such edit", "it is never read";
    }
    Resource {
        LEDGER = "ledger.json", Some(FORMAT_VERSION), "owner, epoch, and the evidence that this replica is current",
            "permanent", "operations are refused, except those that stop the service";
        WIPED_LEDGER = "ledger.json.wiped", Some(FORMAT_VERSION), "the ledger from before `wipe-metadata`",
            "until the next wipe", "it is never read";
        JOURNAL = "journal.jsonl", None, "the operation journal. A plan reads only what follows the last line that is marked `settled`",
            "rotated at 4 MiB, with three older files", "damaged lines are skipped; plans warn of those that they read, unless they are cut short";
        CHECK_JOURNAL = "checks", None, "the journal of integrity commands",
            "rotated like the operation journal", "damaged lines are skipped";
        LOCK = "lock", None, "the lock, and the name of its holder",
            "the file stays; the lock lasts for one operation", "the holder has no name; the lock is the kernel's";
        RESERVED_SPACE = ".reserved-space", None, "room for the records of a failover on a full file system",
            "until that room is needed; a later operation restores it", "it is never read";
        LAST_PLACEMENT = "placement.toml", None, "the placement of the last operation. The default state directory has a copy too",
            "until the next operation", "it cannot replace a broken placement";
        TIMINGS = "timings.json", None, "the durations of steps",
            "until each step runs again", "plans predict no downtime";
        SUPERSEDED_GENERATION = "superseded-generation.json", None, "the applied generation that an edit in effect has superseded",
            "it counts until the next change", "its copy is used. Without that, `boot` uses the applied configuration, and warns";
        DISKS = "disks.json", None, "what the disks last held",
            "until the replica is wiped or handed back", "its copy is used. Without that, any command records an attached disk anew, and a detached one with a complete replica is not attached";
        WIPED = "wiped.json", None, "the replica that was given up on a disk",
            "until the next wipe", "the disk counts as holding foreign data";
        ARRIVAL = "arrival.json", None, "the Btrfs generation with which the replica returned",
            "until a peer has compared it, or the replica is invalidated or serves", "its copy is used. Without that, the replica is not confirmed: it is compared as it is, or copied in full from the active node";
        PEER_GENERATIONS = "peer-generations.json", None, "the Btrfs generations that the peers have had",
            "until this replica is overwritten, wiped or handed back", "its copy is used. Without that, a returning peer counts as ahead, and refuses a resync until an operator chooses the victim";
        BEFORE_RESYNC = "before-resync.json", None, "with three replicas, DRBD's generations from before an unconfirmed resync",
            "until the resync is confirmed", "after a declared takeover, DRBD may refuse the resync as unrelated data";
        HAD_FENCING_POLICY = "had-fencing-policy", None, "a peer may rely on this node's fencing policy",
            "until the policy is withdrawn", "only its existence counts";
        AHEAD = "ahead.json", None, "the replica has writes that its peer lacks",
            "until a resync to the peer, a resolved split brain, a wipe or `hand-back`", "the replica counts as ahead; a recorded split brain is not shown";
        DAMAGED = "damaged", None, "the verdict that the replica may be damaged",
            "until a check refutes it, an operator overrides it, or the replica is overwritten", "the replica counts as damaged";
        UNJUDGED = "unjudged.json", None, "the segment that a verify is comparing",
            "until the verify has judged it, or it has become a verdict", "the replica counts as damaged";
        REQUIREMENTS = "requirements.json", None, "what the containers need from a standby",
            "until the active node publishes them again", "they count as not checked until they are published again";
        DRILL = "drill.json", None, "the last drill with a power-off",
            "until the next one", "the checklist asks for a drill";
        ARBITER = "arbiter.json", None, "etcd has a record of the store, with that etcd's identity and revision",
            "until manual mode or `failover-agent forget`", "its copy is used. Without that, the agent reports the file, and does not load the store";
        ARBITER_ABANDONED = "arbiter-abandoned", None, "the record in etcd was given up",
            "until `forget` has deleted that record, or the agent has a new one", "only its existence counts";
        BY_HAND = "by-hand", None, "manual mode overrides the record in etcd",
            "until `arm`", "the node is in manual mode";
        AGENT_HELD = "agent-held.json", None, "the failure counts that delay recovery",
            "until the counts expire", "the counts begin again";
        AGENT_COUNTED = "agent-counted.json", None, "the data generation in which the peer counts this node as a voter",
            "while that is certain", "the agent waits until it is certain again";
        DISK_FAILED = "disk-failed", None, "the mark of a failed disk, by the agent of an earlier release",
            "until `failover-agent forget`", "only its existence counts";
        LOCAL_STOPS = "stopped", None, "containers that are kept stopped while the store is full, or while a restore runs",
            "until the container is started, or the store is mounted again", "the container counts as one that should run";
    }
    Store {
        OWNER = "owner.json", Some(FORMAT_VERSION), "owner, epoch and placement",
            "until the next claim or `reload`", "the next claim replaces a damaged one; after an I/O error, operations are refused, except those that stop the service";
        DAMAGED_OWNER = "owner.json.damaged", None, "an unreadable owner record that was replaced",
            "until the next one", "it is never read";
        STORE_RESERVE = "room-for-the-next-owner", None, "room for the owner record in a full store, in numbered pieces",
            "until that room is needed; the next claim restores it", "it is never read";
        UNWELL = "unwell.json", None, "the nodes on which a container has failed",
            "until the failure expires", "no node counts as having failed";
        STOPS = "stopped", None, "a file for each container that is kept stopped; it contains `move` if a move is to start the container",
            "until the container is started", "it counts as an operator's stop";
        CONSOLE = "console", None, "the containers' console logs",
            "until the container is removed", "`logs` fails";
        VERIFY = "verify.json", None, "the result and the checkpoint of a verify",
            "until the next verify", "a verify is due, and a replica that takes over counts as damaged";
        SCRUB = "scrub.json", None, "the result and the checkpoint of a scrub",
            "until the next scrub", "a scrub is due";
        BACKUPS = "backups", None, "a record for each backup job",
            "until `disable backups`; each run updates it", "the job counts as failed";
        SNAPSHOTS = "snapshots", None, "the containers' snapshots, and a record for each",
            "until the snapshot is deleted", "the command that uses it fails";
    }
    Containers {
        STAGING = ".creating", None, "containers that are being created",
            "until the container is complete", "it is only a working directory";
        UNREGISTERED = "NAME/.unregistered", None, "the container is not yet in the placement, and what it lacks",
            "until it is placed", "the command that places it fails";
        RESTORED = "NAME/.restored", None, "that container comes from a backup",
            "until it is placed", "only its existence counts";
        RESTORED_FROM = "NAME/.restored-from", None, "the other stores from whose backups the container comes",
            "until the container is removed", "their backups count as those of another store";
        IDENTITY = "NAME/.identity", None, "tells the container from others that have had its name",
            "until the container is removed", "a rollback to its earlier snapshots is refused";
        RESTORE_PLAN = ".backup-unfinished.NAME/.plan.json", None, "the renames of a restore or rollback that is ready",
            "until that ends, or for an hour if no rename was made", "the container's start fails with the file's name";
        MOVE = ".moving-out.NAME/move.json", None, "the destination and the progress of a move",
            "until the move ends", "`status` reports an interrupted move, and `move-container` fails with the file's name";
    }
    Backups {
        KNOWN_TARGETS = ".targets.json", None, "the targets that the snapshots were sent to",
            "permanent", "sending fails, and names the remedy";
        SURVEYS = ".surveys.json", None, "a cache of what the snapshots contain",
            "until the next run", "the snapshots are read";
        TARGET_CACHE = "NAME/.target-ID.json", None, "the headers and checksums of the stream files on a host",
            "each listing updates it", "the headers are read again, and the next check downloads the files";
        DEPARTED = ".departed.NAME", None, "that container has moved, and may have left backups on the target",
            "until the next send", "only its existence counts";
        RESTORE_TEST = "NAME/restore-test.json", None, "the result of the last restore test, and the damaged stream files",
            "until the next one", "the backup counts as untested, and its files as intact";
    }
    Rescue {
        KEPT = "kept.json", None, "the saved streams, in their order",
            "until an operator deletes it", "the resolution fails, and overwrites nothing";
    }
    Runtime {
        FENCED = "/run/ha-failover/fenced", None, "proof of fencing, for `drbd-helper`",
            "while the promoting process holds its lock", "the peer is not fenced";
        SPLIT_BRAIN = "/run/ha-failover/split-brain", None, "DRBD's reports of a split brain",
            "until the nodes connect", "the split brain is reported without its time";
        CURRENT = "/run/ha-failover/current", None, "when a resync to this node ended",
            "until the next resync begins, or the replica may have missed writes", "it is no evidence";
        UNCONFIRMED = "/run/ha-failover/unconfirmed", None, "resyncs and returns that the peer has not confirmed",
            "until the confirmation", "only its existence counts";
        CONFIRMED_POLICY = "/run/ha-failover/confirmed-policy", None, "the peers that have confirmed their fencing policy",
            "until `down` or a resync", "only its existence counts";
        DIFFERS = "/run/ha-failover/differs", None, "the peers with which a verify has found differences",
            "until a resync", "only its existence counts";
        AHEAD_LINKS = "/run/ha-failover/ahead", None, "links by which `drbd-helper` finds `ahead.json`",
            "as long as that file; without the file, until it is lifted or the node reboots", "a link alone marks the replica as ahead";
        DAMAGED_LINKS = "/run/ha-failover/damaged", None, "the same for `damaged`, and notes of refused resyncs",
            "as long as that file", "only its existence counts";
        UNJUDGED_LINKS = "/run/ha-failover/unjudged", None, "links by which `drbd-helper` records a verdict for a killed verify",
            "until the segment is judged", "only its existence counts";
        GENERATION_LOCATIONS = "/run/ha-failover/generations", None, "where `drbd-helper` records Btrfs generations",
            "this boot", "the helper records none until the next operation";
        EXCHANGES = "/run/ha-failover/exchanges", None, "the process that exchanges confirmations",
            "as long as that process", "another one is started";
        RECONNECTS = "/run/ha-failover/reconnects", None, "the process that watches for reconnects",
            "as long as that process", "another one is started";
        RESYNC_HANDLERS = "/run/ha-failover/resync-handlers", None, "the process that runs the handlers for the end of a resync",
            "as long as those handlers", "none counts as running";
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
        SHELLS = "/run/ha-failover/shells", None, "a file for each container, which `failover shell` locks",
            "until the next boot", "no shell counts as open";
        BOOT_PENDING = "/run/ha-failover/boot-pending", None, "the stores whose start at boot still waits",
            "until they start, or an operator intervenes", "it counts as an intervention, so the start is not retried";
        QUIET_CACHE = "/run/ha-failover/quiet.json", None, "a cache of the directories without other managers",
            "until a directory changes", "the directories are read";
        PREFLIGHT_CACHE = "/run/ha-failover/preflight", None, "a cache of slow preflight checks",
            "until a result expires", "the check runs again";
        RENEWALS = "/run/ha-failover/agent", None, "the time of each store's last lease renewal",
            "until the next renewal", "no earlier renewal counts";
        WATCHDOG = "/run/ha-failover/watchdog.json", None, "the watchdog that an agent has armed",
            "until it is disarmed", "the next agent feeds the watchdog, without the earlier deadlines";
        PACEMAKER = "/run/ha-failover/pacemaker", None, "the stores that Pacemaker manages, their restarts and their health",
            "until Pacemaker stops the store", "the action fails, and the peer is not fenced; health counts begin again";
        AGENT_SOCKET = "/run/ha-failover/agent.sock", None, "the agent's socket",
            "while the agent runs", "no agent counts as running";
        RESCUE_MOUNT = "/run/ha-failover/rescue", None, "where a split brain's victim is mounted while its changes are saved",
            "one step", "it is only a mount point";
        REHEARSAL = "/run/ha-failover/rehearsal", None, "the lxcpath of the preflight's rehearsal",
            "one rehearsal", "it is only a working directory";
        BACKUP_FROZEN = "/run/ha-failover/backup-frozen", None, "the lock of snapshots, and the containers that `backup` has frozen",
            "until they are thawed", "snapshots fail, and name the remedy";
        BACKUP_LOCKS = "/run/ha-failover/backup-JOB@NAME.lock", None, "the lock of a backup job",
            "one run", "it is never read";
    }
}
