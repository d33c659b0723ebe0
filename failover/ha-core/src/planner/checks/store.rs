//! Checks the mount point, the file system and the containers.

use crate::base::finding::Code;
use crate::base::remedy::{Subcommand as Run, advice};
use crate::model::facts::{ContainerFacts, ContainerState};
use crate::model::readiness;
use crate::planner::Planner;

impl Planner<'_> {
    /// Checks whether the store could be mounted and the containers started here.
    pub(in crate::planner) fn check_service_can_start(&mut self) {
        self.check_service_can_start_ignoring(|container| container.kept_stopped);
    }

    /// Checks whether the store could be mounted and the containers started here, ignoring the
    /// configuration and bridges of the containers for which `stays_stopped` holds.
    pub(in crate::planner) fn check_service_can_start_ignoring(
        &mut self,
        stays_stopped: fn(&ContainerFacts) -> bool,
    ) {
        let mount = &self.facts.mount;
        self.check_mount_point();
        for other_mount_point in &mount.elsewhere {
            self.add_error(
                Code::StoreMountedElsewhere,
                other_mount_point.display().to_string(),
                format!("the device of {} is mounted here too", self.resource_name()),
                "unmount it",
            );
        }
        if let Some(store) = &mount.store {
            self.check_mounted_store(&store.clone());
        }
        let facts = self.facts;
        let containers_to_start = facts.containers.iter().filter(|(_, c)| !stays_stopped(c));
        let configured_bridges = containers_to_start
            .flat_map(|(name, c)| c.bridges.iter().map(move |b| (&**name, &**b)));
        let needed_bridges = readiness::placed_bridges(self.resource).chain(configured_bridges);
        self.add_findings(readiness::bridges(needed_bridges, |name| {
            facts.bridges.get(name) != Some(&false)
        }));
        for (name, container) in &self.facts.containers {
            let subject = format!("container {name}");
            if let Some(problem) = container
                .problem
                .as_ref()
                .filter(|_| !stays_stopped(container))
            {
                self.add_error(
                    Code::ContainerConfig,
                    &subject,
                    problem,
                    "correct its configuration in the store",
                );
            }
            if container.state == Some(ContainerState::Missing) {
                self.findings
                    .push(readiness::missing_container(self.resource, name));
            }
            if container.autostart {
                self.add_warning(
                    Code::ContainerAutostart,
                    &subject,
                    "lxc.start.auto is on: lxc-autostart would start it at boot",
                    "set lxc.start.auto = 0",
                );
            }
        }
    }

    /// Warns that another resource with suspended I/O may block the mount. While a commit of
    /// another Btrfs waits for suspended writes, it holds that file system's device lock, which
    /// every mount of a Btrfs needs (`btrfs_free_stale_devices`, seen with Linux 6.1).
    fn warn_of_suspended_stores(&mut self) {
        for suspended_resource in &self.facts.held {
            self.add_warning(
                Code::OtherStoreHeld,
                suspended_resource,
                "its I/O is suspended: a mount on this node may block until it resumes",
                format!(
                    "a takeover resumes it first, if it waits for the same node. Otherwise restore its peer, or run \
                 `failover takeover {suspended_resource}` here if the peer is off"
                ),
            );
        }
    }

    /// Checks that the mounted store is a writable Btrfs, and is the file system that the ledger
    /// records.
    pub(in crate::planner) fn check_mounted_store(
        &mut self,
        store: &crate::model::facts::StoreMount,
    ) {
        let mount_point = self.resource.mount.display().to_string();
        if store.fs_type != "btrfs" {
            self.add_error(
                Code::NotBtrfs,
                &mount_point,
                format!(
                    "{} is {}, not Btrfs",
                    self.resource.lxcpath.display(),
                    store.fs_type
                ),
                "mount the resource's Btrfs there; containers need subvolumes",
            );
        }
        if store.read_only {
            self.add_error(
                Code::StoreReadOnly,
                &mount_point,
                "mounted read-only, perhaps after I/O errors",
                "check the kernel log; mount the store again once the disk is healthy",
            );
        }
        if !store.device_errors.is_empty() {
            self.add_warning(
                Code::StoreErrors,
                &mount_point,
                format!(
                    "its device has had errors: {}",
                    store.device_errors.join(", ")
                ),
                "check the kernel log and the disk; a scrub finds damaged data",
            );
        }
        if store.free == Some(0) {
            self.add_warning(
                Code::StoreFull,
                &mount_point,
                "the store is full",
                "free some space before the containers need it",
            );
        }
        if let (Some(recorded_fsid), Some(mounted_fsid)) = (&self.facts.ledger.fsid, &store.fsid)
            && recorded_fsid != mounted_fsid
        {
            self.add_error(
                Code::StoreIdDiffers,
                &mount_point,
                format!(
                    "the file system is {mounted_fsid}, but the ledger records {recorded_fsid}"
                ),
                "find out which disk this is before anything writes to it",
            );
        }
    }

    /// Checks that the mount point is an empty directory, or has the store mounted on it.
    pub(in crate::planner) fn check_mount_point(&mut self) {
        let mount_point = self.resource.mount.display().to_string();
        let mount = &self.facts.mount;
        if mount.store.is_none() && mount.occupied_by.is_none() {
            self.warn_of_suspended_stores();
        }
        if let Some(source) = &mount.occupied_by {
            self.add_error(
                Code::MountPointOccupied,
                mount_point,
                format!("{source} is mounted there"),
                "unmount it",
            );
        } else if mount.store.is_none() && !mount.point_exists {
            self.add_error(
                Code::MountPointMissing,
                // The path is reported as the placement spells it, with symbolic links unresolved,
                // because the facts may come from a peer whose links differ from the local ones.
                self.resource.written_mount.display().to_string(),
                "the mount point is not a directory",
                advice!(
                    "run {} or create the directory",
                    self.remedy_on_this_node(Run::Prepare)
                ),
            );
        } else if mount.store.is_none() && mount.point_has_entries {
            self.add_error(
                Code::MountPointNotEmpty,
                mount_point,
                "the mount point has entries that the mount would hide",
                "find out what wrote there while the store was not mounted, and move it",
            );
        }
    }

    /// Refuses the request if anything besides the placed containers uses the store, because the
    /// unmount or the demotion would then fail.
    pub(in crate::planner) fn check_store_has_no_other_users(&mut self) {
        self.findings.extend(self.facts.unplaced(self.resource));
        for holder in &self.facts.mount.holders {
            self.add_error(
                Code::MountHeld,
                self.resource.mount.display().to_string(),
                format!("held by {holder}"),
                "release the mount first; nothing has been stopped yet",
            );
        }
        for other_mount_point in &self.facts.mount.elsewhere {
            self.add_error(
                Code::StoreMountedElsewhere,
                other_mount_point.display().to_string(),
                "the store is mounted here too and would keep the device busy",
                "unmount it",
            );
        }
    }
}
