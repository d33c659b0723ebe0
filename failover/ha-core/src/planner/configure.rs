//! Plans bringing a resource up and down, preparing its disks, and its first initialization.
//!
//! These plans can destroy a replica, so each destructive step has a precondition. Metadata is
//! created only on a blank disk. `partition` overwrites a disk that holds anything, and
//! `wipe-metadata` removes used metadata, only with the operator's `--erase`. `initialize`
//! overwrites the peers and makes a file system, so it requires that the local metadata is new,
//! that all replicas are Inconsistent and that the ledger knows no store, unless it continues its
//! own interrupted run.
//!
//! Bringing a resource up never promotes the node, because a node that has just booted does not
//! know whether a peer has taken over.

use std::path::Path;
use std::time::Duration;

use super::{Planner, QUICK_STEP_DEADLINE};
use crate::base::finding::Code;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::action::Action;
use crate::model::facts::{
    BackingDisk, Disk, DiskMismatch, Drbd, PeerFacts, PeerVolume, Replication, Role,
    UUID_JUST_CREATED, VolumeFacts,
};

impl Planner<'_> {
    /// Plans `partition`: for each backing device in drbd.conf that is a partition, creates that
    /// partition on its disk.
    pub(super) fn plan_partition(&mut self, erase: bool) {
        let facts = self.facts;
        let name = self.resource_name();
        if facts.whole_disks.is_empty() && facts.conf.problem.is_none() {
            let disk_paths: Vec<_> = facts
                .conf
                .volumes
                .values()
                .map(|v| v.disk.display().to_string())
                .collect();
            self.add_warning(
                Code::NothingToDo,
                &name,
                format!("drbd.conf uses no partition: {}", disk_paths.join(", ")),
                "name a partition there (`disk /dev/sdb1`) if there should be one",
            );
        }
        for (&volume, whole_disk) in &facts.whole_disks {
            let subject = whole_disk.disk.display().to_string();
            if let Some(problem) = &whole_disk.problem {
                self.add_error(
                    Code::DiskUnusable,
                    subject,
                    problem,
                    "check `disk` in drbd.conf and what uses the device",
                );
                continue;
            }
            if facts
                .drbd
                .as_ref()
                .and_then(|d| d.volumes.get(&volume))
                .is_some_and(|v| v.disk != Disk::Diskless)
            {
                self.add_warning(
                    Code::NothingToDo,
                    subject,
                    format!("{} is attached", whole_disk.partition.display()),
                    "no action is needed",
                );
                continue;
            }
            if whole_disk.number != 1 {
                self.add_error(
                    Code::DiskUnusable,
                    subject,
                    format!(
                        "drbd.conf uses {}, and only the first partition can be made here",
                        whole_disk.partition.display()
                    ),
                    "use the first partition in drbd.conf, or partition the disk manually",
                );
                continue;
            }
            if let Some(BackingDisk::Metadata {
                just_created: false,
                current_uuid,
                ..
            }) = facts.disks.get(&volume)
            {
                self.add_error(
                    Code::DiskNotBlank,
                    whole_disk.partition.display().to_string(),
                    format!("it holds DRBD metadata of generation {current_uuid:016X}: a store was on it"),
                    format!("if that is not needed any more: `failover wipe-metadata {name} --erase \"who: why\"`, then run the command again"),
                );
                continue;
            }
            if whole_disk.exists && !erase {
                self.add_warning(
                    Code::NothingToDo,
                    subject,
                    format!("{} already exists", whole_disk.partition.display()),
                    "`--erase \"who: why\"` would create it again",
                );
                continue;
            }
            if !whole_disk.holds.is_empty() && !erase {
                self.add_error(
                    Code::DiskNotBlank,
                    subject,
                    format!("it holds {}", whole_disk.holds.join(", ")),
                    format!("if none of that is needed any more: `failover partition {name} --erase \"who: why\"`"),
                );
                continue;
            }
            if !whole_disk.holds.is_empty() {
                self.add_warning(
                    Code::DiskNotBlank,
                    subject,
                    format!(
                        "it holds {}, which will be lost",
                        whole_disk.holds.join(", ")
                    ),
                    "accepted by the operator",
                );
            }
            self.add_step(
                Action::Partition {
                    volume,
                    disk: whole_disk.disk.clone(),
                    partition: whole_disk.partition.clone(),
                },
                Duration::from_secs(120),
            );
        }
    }

    /// Plans `wipe-metadata`, which removes the DRBD metadata and resets the ledger after a failed
    /// first initialization, or for a store that is no longer needed.
    pub(super) fn plan_wipe_metadata(&mut self, erase: bool) {
        let facts = self.facts;
        let name = self.resource_name();
        if facts.drbd.is_some() {
            self.add_error(
                Code::Serving,
                &name,
                "it is configured in the kernel, which writes the metadata",
                advice!("run {} first", self.remedy_on_this_node(Run::Down)),
            );
            return;
        }
        let erase_command = format!("`failover wipe-metadata {name} --erase \"who: why\"`");
        let mut signs_of_use = Vec::new();
        for (&volume, disk) in &facts.disks {
            let Some(path) = facts.conf.volumes.get(&volume).map(|v| v.disk.clone()) else {
                continue;
            };
            let subject = path.display().to_string();
            match disk {
                BackingDisk::Blank | BackingDisk::Other { .. } => {
                    self.add_warning(
                        Code::NothingToDo,
                        subject,
                        format!("volume {volume} has no DRBD metadata there"),
                        "nothing is removed from it",
                    );
                    continue;
                }
                BackingDisk::Unusable { why } => {
                    self.add_error(
                        Code::DiskUnusable,
                        subject,
                        why,
                        "check `disk` in drbd.conf and what uses the device",
                    );
                    continue;
                }
                BackingDisk::Grown { .. } => {
                    self.add_error(
                        Code::DiskUnusable,
                        subject,
                        "the disk was grown, and the metadata is still at its former end",
                        format!("run `failover up {name}`, which moves it, then `failover down {name}` and this again"),
                    );
                    continue;
                }
                BackingDisk::Metadata {
                    just_created: true, ..
                } => {}
                BackingDisk::Metadata { current_uuid, .. } => {
                    signs_of_use.push((subject, format!("it holds DRBD metadata of generation {current_uuid:016X}: a store was on it")));
                }
            }
            self.add_step(
                Action::WipeMetadata { volume, disk: path },
                Duration::from_secs(120),
            );
        }
        let ledger = &facts.ledger;
        let ledger_knows_store = ledger.epoch > 0
            || ledger.fsid.is_some()
            || ledger.initializing
            || ledger.owner.is_some();
        if ledger_knows_store {
            signs_of_use.push((
                name.clone(),
                format!(
                    "this node's ledger records a store at epoch {}",
                    ledger.epoch
                ),
            ));
            self.add_step(Action::RecordWiped, QUICK_STEP_DEADLINE);
        }
        for (subject, evidence) in signs_of_use {
            if erase {
                self.add_warning(
                    Code::DiskNotBlank,
                    subject,
                    evidence,
                    "accepted by the operator",
                );
            } else {
                self.add_error(
                    Code::DiskNotBlank,
                    subject,
                    evidence,
                    format!(
                        "if this replica is no longer needed: {erase_command}. The file system \
                     stays on the disk until the node is prepared again, and resynced in full"
                    ),
                );
            }
        }
    }

    /// Plans `prepare`, `up` and `boot`: load the module, make the metadata usable, attach and
    /// connect. No step promotes the node. Only with `create_metadata` does a blank disk get new
    /// metadata.
    pub(super) fn plan_bring_up(&mut self, create_metadata: bool, settle_deadline: Duration) {
        let facts = self.facts;
        let drbd_deadline = self.resource.deadlines.drbd;
        self.check_module_usermode_helper();
        if facts.conf.problem.is_some() {
            return;
        }
        if !facts.drbd.as_ref().is_some_and(Drbd::settled) {
            let path = facts.conf.path.display().to_string();
            for setting in &facts.conf.not_of_release {
                self.add_error(
                    Code::NotOfRelease,
                    &path,
                    setting,
                    "this node's DRBD does not support this setting: remove it, or install a \
                     release that does; `doctor --fix-into` writes a corrected file",
                );
            }
            for setting in &facts.conf.left_out {
                let remedy = "the setting requires a newer DRBD and is ignored";
                self.add_warning(Code::NotOfRelease, &path, setting, remedy);
            }
        }
        if !facts.mount.point_exists {
            let path = self.resource.mount.clone();
            self.add_step(Action::EnsureDirectory { path }, QUICK_STEP_DEADLINE);
        }
        if !facts.module.loaded {
            let helper = facts.module.wanted_helper.clone();
            self.add_step(Action::LoadModule { helper }, Duration::from_secs(30));
        }
        // A diskless tiebreaker has nothing to attach, so it counts as attached once its volumes
        // are configured.
        let has_replica = self.resource.has_data(&facts.node);
        let is_attached = facts
            .drbd
            .as_ref()
            .is_some_and(|d| d.attached() || (!has_replica && !d.volumes.is_empty()));
        if !is_attached {
            for (&number, conf) in &facts.conf.volumes {
                let disk = conf.disk.clone();
                let subject = disk.display().to_string();
                if facts
                    .drbd
                    .as_ref()
                    .and_then(|d| d.volumes.get(&number))
                    .is_some_and(|v| v.disk != Disk::Diskless)
                {
                    continue;
                }
                if let Some(holders) = facts.disk_holders.get(&number) {
                    self.add_error(
                        Code::DiskUnusable,
                        subject,
                        format!(
                            "it is held by {}, so DRBD cannot claim it",
                            holders.join(", ")
                        ),
                        "release the device first, or correct `disk` in drbd.conf",
                    );
                    continue;
                }
                if let Some(refusal) = facts.disk_mismatch(number) {
                    if !self.reset_metadata_of_blank_disk(number, &disk, create_metadata) {
                        self.findings.push(refusal);
                    }
                    continue;
                }
                if facts.unconverted.contains(&number) {
                    self.add_error(
                        Code::NotOfRelease,
                        subject,
                        "its metadata has the format of DRBD 8.4, and this node has DRBD 9",
                        format!("convert it with `drbdadm create-md {}` of drbd-utils 9, and answer yes to the conversion", self.resource_name()),
                    );
                    continue;
                }
                let lacks_partition = facts
                    .whole_disks
                    .get(&number)
                    .is_some_and(|whole| !whole.exists);
                match facts.disks.get(&number) {
                    Some(BackingDisk::Unusable { why }) if lacks_partition => {
                        let remedy = advice!("if the disk is new, run {} first", self.remedy_on_this_node(Run::Partition));
                        self.add_error(Code::DiskUnusable, subject, why, remedy);
                    }
                    Some(BackingDisk::Blank) if create_metadata => {
                        self.add_step(Action::CreateMetadata { volume: number, disk }, Duration::from_secs(120));
                    }
                    Some(BackingDisk::Blank) => self.add_error(
                        Code::MetadataMissing,
                        subject,
                        format!("volume {number} of {} has no DRBD metadata", self.resource_name()),
                        advice!("if this disk is new, run {}; otherwise find out what happened to it", self.remedy_on_this_node(Run::Prepare)),
                    ),
                    Some(BackingDisk::Metadata { needs_activity_log: true, .. }) => {
                        self.add_step(Action::ApplyActivityLog { volume: number, disk }, Duration::from_secs(120));
                    }
                    Some(BackingDisk::Metadata { .. }) => {}
                    Some(&BackingDisk::Grown { from }) => {
                        self.add_step(Action::MoveMetadata { volume: number, disk, from }, Duration::from_secs(120));
                    }
                    Some(BackingDisk::Other { what }) => self.add_error(
                        Code::DiskNotBlank,
                        subject,
                        format!("it holds {what}"),
                        format!(
                            "if that is not needed any more, erase the whole device (`blkdiscard --zeroout --force {}`) and run the command again",
                            disk.display()
                        ),
                    ),
                    Some(BackingDisk::Unusable { why }) => self.add_error(Code::DiskUnusable, subject, why, "check `disk` in drbd.conf and what uses the device"),
                    None => {}
                }
            }
        }
        // If another tool attached the resource, `auto-promote` may be on, and opening the device
        // would promote the node. The attach step is then repeated to turn it off.
        let is_auto_promote_on = facts.drbd.as_ref().and_then(|d| d.auto_promote) == Some(true);
        if !is_attached || is_auto_promote_on {
            self.add_step(Action::Attach, drbd_deadline);
        }
        if let Some(address) = &facts.conf.foreign_address
            && !facts.drbd.as_ref().is_some_and(Drbd::connected)
        {
            let node = &facts.node;
            self.add_error(
                Code::AddressNotHere,
                address,
                format!(
                    "{} assigns this address to {node}, but no interface of this host has \
                 it: DRBD would drop the connection",
                    facts.conf.path.display()
                ),
                "add it to an interface, or correct `address` in drbd.conf; \
                 `disable-ip-verification` in `global` disables this check",
            );
        }
        // DRBD 9 counts a diskless tiebreaker's quorum vote only once the local metadata lists it,
        // and lists it only at the moment when it connects. A connected tiebreaker that is not
        // counted is therefore disconnected and connected again.
        let peers = facts
            .drbd
            .iter()
            .filter(|d| d.role != Role::Primary || d.connected())
            .flat_map(|d| &d.peers);
        let uncounted_tiebreakers = peers.filter(|(_, p)| {
            p.diskless && p.connected() && (p.uncounted || (has_replica && !is_attached))
        });
        let tiebreakers_to_reconnect: Vec<_> = uncounted_tiebreakers
            .map(|(name, _)| name.clone())
            .collect();
        let must_reconnect_tiebreakers = !tiebreakers_to_reconnect.is_empty();
        if must_reconnect_tiebreakers {
            self.add_step(
                Action::Disconnect {
                    from: tiebreakers_to_reconnect,
                },
                drbd_deadline,
            );
        }
        let has_no_standalone_peer = |d: &Drbd| !d.peers.values().any(PeerFacts::given_up);
        let must_connect =
            must_reconnect_tiebreakers || !facts.drbd.as_ref().is_some_and(has_no_standalone_peer);
        // The request is refused on a Primary that serves alone and whose replica may be damaged.
        // Connecting would start a resync from that replica, and the usermode helper would refuse
        // the resync and drop the connection again.
        let serves_alone = |d: &Drbd| d.suspended.is_none() && !d.settled();
        if (must_connect || facts.refused_as_source)
            && !must_reconnect_tiebreakers
            && self.is_primary()
        {
            let is_serving_alone = facts.drbd.as_ref().is_some_and(serves_alone);
            self.add_findings(facts.damage().filter(|_| is_serving_alone));
        }
        if must_connect {
            self.add_step(Action::Connect, drbd_deadline);
        }
        if must_reconnect_tiebreakers || !facts.drbd.as_ref().is_some_and(Drbd::settled) {
            self.add_step(Action::Settle, settle_deadline);
        }
        self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
    }

    /// Plans new metadata for a disk that has metadata but a blank data area, so that the disk is
    /// resynced in full. Returns whether it added those steps. If the metadata claims a complete
    /// replica, only `prepare` resets it, because the disk with that replica may merely have
    /// another device name now.
    fn reset_metadata_of_blank_disk(
        &mut self,
        volume: u16,
        disk: &Path,
        is_prepare_request: bool,
    ) -> bool {
        let Some(BackingDisk::Metadata { consistent, .. }) = self.facts.disks.get(&volume) else {
            return false;
        };
        let is_data_area_blank =
            self.facts.disk_mismatches.get(&volume) == Some(&DiskMismatch::Blank);
        if !is_data_area_blank || (*consistent && !is_prepare_request) {
            return false;
        }
        self.add_warning(
            Code::DiskDataMismatch,
            disk.display().to_string(),
            DiskMismatch::Blank.to_string(),
            "the metadata is reset, and the disk is resynced in full",
        );
        let (disk, deadline) = (disk.to_owned(), Duration::from_secs(120));
        self.add_step(
            Action::WipeMetadata {
                volume,
                disk: disk.clone(),
            },
            deadline,
        );
        self.add_step(Action::CreateMetadata { volume, disk }, deadline);
        true
    }

    pub(super) fn plan_down(&mut self) {
        let name = self.resource_name();
        if self.facts.mount.store.is_some() || !self.facts.mount.elsewhere.is_empty() {
            self.add_error(
                Code::Serving,
                &name,
                "its store is mounted",
                advice!("run {} first", self.remedy_on_this_node(Run::Stop)),
            );
        } else if self.is_primary() {
            self.add_error(
                Code::Serving,
                &name,
                "this node is Primary",
                advice!("run {} first", self.remedy_on_this_node(Run::Stop)),
            );
        }
        let drbd = self.facts.drbd.as_ref();
        if let Some(active_node) = drbd
            .filter(|d| d.differs_here().is_some())
            .and_then(Drbd::primary_peer)
        {
            self.add_warning(
                Code::OutOfSync,
                &name,
                format!("this replica differs from that of {active_node}, which overwrites it when it returns, unless a verify has found {active_node} damaged"),
                format!("`failover verify {name} --last` says which one is correct"),
            );
        }
        if self.facts.drbd.is_some() {
            self.add_step(Action::TakeDown, self.resource.deadlines.drbd);
        }
    }

    pub(super) fn plan_initialize(
        &mut self,
        wait_sync: bool,
        zeroed: bool,
        node_size: Option<u32>,
    ) {
        let name = self.resource_name();
        let deadlines = self.resource.deadlines.clone();
        let Some(drbd) = self.require_drbd_up() else {
            return;
        };
        self.check_all_connected(drbd);
        let ledger = &self.facts.ledger;
        // This run resumes an initialization that began on this node and was killed, failed or lost
        // power. The data on the disks then comes from this node.
        let resumes_initialization = ledger.initializing
            && ledger.epoch == 0
            && drbd.all_disks(Disk::UpToDate)
            && drbd.primary_peer().is_none();
        let is_already_initialized = ledger.epoch == 1
            && ledger.serving
            && ledger.owner.as_deref() == Some(&self.facts.node)
            && drbd.role == Role::Primary
            && self.facts.mount.store.is_some();
        if is_already_initialized {
            self.add_warning(
                Code::NothingToDo,
                &name,
                "it was initialised here already",
                format!("`failover start {name}` starts any stopped containers"),
            );
            if wait_sync && (!drbd.in_sync() || drbd.awaits_end_of_resync()) {
                self.add_step(Action::AwaitSync, deadlines.sync);
                self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
            }
            return;
        }
        if !resumes_initialization {
            // A disconnected peer passes this test although its disks are unknown, because
            // `check_all_connected` has already refused the request in that case.
            let is_peer_uninitialized = |peer: &PeerFacts| {
                let is_replication_idle = |v: &PeerVolume| v.replication == Replication::Idle;
                !peer.connected()
                    || (peer.all_disks(Disk::Inconsistent)
                        && peer.volumes.values().all(is_replication_idle))
            };
            let is_just_created = |v: &VolumeFacts| v.current_uuid == Some(UUID_JUST_CREATED);
            let are_disks_fresh = drbd.all_disks(Disk::Inconsistent)
                && drbd.copies().all(|(_, peer)| is_peer_uninitialized(peer))
                && drbd.volumes.values().all(is_just_created)
                && drbd.role == Role::Secondary
                && drbd.primary_peer().is_none()
                && ledger.epoch == 0
                && ledger.fsid.is_none();
            if !are_disks_fresh {
                let volume_descriptions: Vec<_> = drbd
                    .volumes
                    .iter()
                    .map(|(n, v)| {
                        let peer_volumes = drbd.copies().filter_map(|(_, p)| p.volumes.get(n));
                        let peer_disk_states: String =
                            peer_volumes.map(|v| format!("/{}", v.disk)).collect();
                        let uuid = v.current_uuid;
                        let generation = uuid.map_or("unknown".into(), |u| format!("{u:016X}"));
                        format!(
                            "volume {n} {}{peer_disk_states} generation {generation}",
                            v.disk
                        )
                    })
                    .collect();
                self.add_error(
                    Code::NotDayZero,
                    &name,
                    format!("these are not fresh disks: {}, epoch {}", volume_descriptions.join(", "), ledger.epoch),
                    format!("if it was initialised before, use `failover start {name}` or `handover`; to start over, on all nodes: `failover down {name}`, `failover wipe-metadata {name} --erase \"who: why\"`, `failover prepare {name}`"),
                );
            }
        }
        if self
            .facts
            .missing_programs
            .iter()
            .any(|p| p == "mkfs.btrfs")
            && ledger.fsid.is_none()
        {
            self.add_error(
                Code::ProgramMissing,
                "mkfs.btrfs",
                "the program is not installed",
                "install btrfs-progs",
            );
        }
        self.check_mount_point();
        let device = self.store_device();
        if drbd.role != Role::Primary {
            if zeroed && !resumes_initialization {
                self.add_step(Action::SkipInitialSync, deadlines.drbd);
            }
            let promote_action = if resumes_initialization || zeroed {
                Action::Promote
            } else {
                Action::InitializeFromHere
            };
            self.add_step(promote_action, deadlines.promote);
        }
        if ledger.fsid.is_none() && self.facts.mount.store.is_none() {
            self.add_step(
                Action::MakeFilesystem {
                    device: device.clone(),
                    node_size,
                    zeroed,
                },
                Duration::from_secs(120),
            );
        }
        if self.facts.mount.store.is_none() {
            self.add_step(
                Action::Mount {
                    device,
                    target: self.resource.mount.clone(),
                },
                deadlines.mount,
            );
        }
        self.add_step(
            Action::EnsureDirectory {
                path: self.resource.lxcpath.clone(),
            },
            QUICK_STEP_DEADLINE,
        );
        self.add_step(Action::VerifyStore, QUICK_STEP_DEADLINE);
        self.add_step(Action::Claim { takeover: false }, QUICK_STEP_DEADLINE);
        if wait_sync {
            self.add_step(Action::AwaitSync, deadlines.sync);
            self.add_step(Action::RecordSeen, QUICK_STEP_DEADLINE);
        }
    }
}
