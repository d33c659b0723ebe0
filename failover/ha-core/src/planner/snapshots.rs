//! Plans for snapshots of containers, which are kept in the same store.

use std::time::Duration;

use super::Planner;
use crate::base::finding::Code;
use crate::model::action::Action;
use crate::model::facts::SnapshotFacts;
use crate::placement::is_plain_name;

/// The deadline for steps that copy or delete a container's subvolumes, which may take long on a
/// busy disk.
pub(super) const SUBVOLUME_DEADLINE: Duration = Duration::from_secs(120);
/// The deadline for steps that go through each file of a container's mounted data.
pub(super) const COPY_DEADLINE: Duration = Duration::from_secs(900);

impl<'a> Planner<'a> {
    /// Checks the mounted store, and returns whether it is mounted here. Adds an error if it is
    /// not.
    pub(super) fn require_mounted_store(&mut self) -> bool {
        let name = self.resource_name();
        let Some(store) = &self.facts.mount.store else {
            self.add_error(
                Code::StoreNotMounted,
                self.resource.mount.display().to_string(),
                format!("the store of {name} is not mounted here"),
                match self
                    .facts
                    .drbd
                    .as_ref()
                    .and_then(|drbd| drbd.primary_peer())
                {
                    Some(active_node) => format!("run it on {active_node}, the active node"),
                    None => format!("run it on the active node, or `failover start {name}`"),
                },
            );
            return false;
        };
        self.check_mounted_store(store);
        true
    }

    pub(super) fn find_snapshot(&self, container: &str, name: &str) -> Option<&'a SnapshotFacts> {
        self.facts
            .snapshots
            .get(container)?
            .iter()
            .find(|s| s.name == name)
    }

    pub(super) fn check_name_is_valid(&mut self, name: &str) {
        if !is_plain_name(name) {
            self.add_error(
                Code::BadName,
                format!("`{name}`"),
                "cannot be the name of a container or a snapshot",
                "use letters, digits, `.`, `_`, `-`, at most 64, not starting with `.` or `-`",
            );
        }
    }

    /// Refuses the request unless `container` has a complete snapshot called `name`.
    pub(super) fn require_complete_snapshot(&mut self, container: &str, name: &str) {
        let is_complete = match self.find_snapshot(container, name) {
            Some(snapshot) => snapshot.taken.is_some(),
            None => false,
        };
        if !is_complete {
            let complete_snapshots: Vec<_> = self
                .facts
                .snapshots
                .get(container)
                .into_iter()
                .flatten()
                .filter(|s| s.taken.is_some())
                .map(|s| s.name.as_str())
                .collect();
            self.add_error(
                Code::SnapshotMissing,
                format!("container {container}"),
                format!(
                    "it has no snapshot `{name}`; it has {}",
                    if complete_snapshots.is_empty() {
                        "none".to_owned()
                    } else {
                        complete_snapshots.join(", ")
                    }
                ),
                format!(
                    "`failover snapshots {}` lists them; `failover restore` and `failover clone` take a scheduled one with --snapshot",
                    self.resource.name
                ),
            );
        }
    }

    pub(super) fn plan_snapshot(&mut self, container: &str, name: &str, defers_trim: bool) {
        self.check_name_is_valid(name);
        if !self.require_mounted_store() {
            return;
        }
        if !self.facts.lxcpath.iter().any(|c| c == container) {
            self.add_error(
                Code::ContainerMissing,
                format!("container {container}"),
                format!(
                    "it has no configuration below {}",
                    self.resource.lxcpath.display()
                ),
                format!("there are: {}", self.facts.lxcpath.join(", ")),
            );
        }
        if let Some(SnapshotFacts {
            taken: Some(at), ..
        }) = self.find_snapshot(container, name)
        {
            self.add_error(
                Code::SnapshotExists,
                format!("container {container}"),
                format!("snapshot `{name}` was taken at {at}"),
                "choose another name, or delete that one first",
            );
        }
        self.add_step(
            Action::Snapshot {
                container: container.to_owned(),
                name: name.to_owned(),
                defers_trim,
            },
            COPY_DEADLINE,
        );
    }

    pub(super) fn plan_snapshot_restore(&mut self, container: &str, name: &str, into: &str) {
        self.check_name_is_valid(into);
        if !self.require_mounted_store() {
            return;
        }
        self.require_complete_snapshot(container, name);
        if self.facts.lxcpath.iter().any(|c| c == into) {
            self.add_error(
                Code::ContainerExists,
                format!("container {into}"),
                "it already exists",
                "choose another name: a container is never overwritten",
            );
        }
        let is_placed = self.resource.containers.iter().any(|c| c.name == into);
        if !is_placed {
            self.add_warning(
                Code::ContainerMissing,
                format!("container {into}"),
                "it is not in the placement: it moves with the store, but `failover` does not start or stop it",
                "add it to the placement of all nodes if it should run; `failover start-container` then starts it",
            );
        }
        if into != container {
            self.add_warning(
                Code::ContainerAddress,
                format!("container {into}"),
                format!(
                    "it gets a new host name, machine ID and MAC addresses, but shares IP addresses and mounts from outside the \
                     store with {container}"
                ),
                "change them before running both containers",
            );
        }
        self.add_step(
            Action::RestoreSnapshot {
                container: container.to_owned(),
                name: name.to_owned(),
                into: into.to_owned(),
            },
            COPY_DEADLINE,
        );
    }

    pub(super) fn plan_snapshot_deletion(&mut self, container: &str, name: &str) {
        if !self.require_mounted_store() {
            return;
        }
        // An incomplete snapshot may be deleted too, so the check for a complete snapshot runs only
        // to report one that does not exist at all.
        if self.find_snapshot(container, name).is_none() {
            self.require_complete_snapshot(container, name);
        }
        self.findings.extend(self.facts.data_in_use(container));
        self.add_step(
            Action::DeleteSnapshot {
                container: container.to_owned(),
                name: name.to_owned(),
            },
            SUBVOLUME_DEADLINE,
        );
    }
}
