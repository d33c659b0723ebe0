//! Finds containers and volumes of a resource that are in use although the placement does not list
//! them.

use std::collections::BTreeMap;
use std::fs;

use lxc_rs::{Container, LxcPath};

use super::Node;
use super::host_snapshot::HostSnapshot;
use ha_core::model::facts::{ContainerFacts, ContainerState, Drbd, Role, kernel_device};

impl Node {
    /// Those of the `defined` containers that run and are not in the placement.
    pub(super) fn unplaced_containers(
        &self,
        defined: &[String],
    ) -> BTreeMap<String, ContainerFacts> {
        let placed: std::collections::BTreeSet<_> =
            self.resource.containers.iter().map(|c| &c.name).collect();
        let running = |name: &String| {
            let lxcpath = LxcPath::spelled(&self.resource.lxcpath).ok()?;
            let container = Container::open(&lxcpath, name.as_str()).ok()?;
            let mut facts = ContainerFacts::new(Some(ContainerState::Running));
            facts.init_pid = Some(i32::try_from(container.init_pid().ok()??).ok()?);
            Some((name.clone(), facts))
        };
        defined
            .iter()
            .filter(|name| !placed.contains(name))
            .filter_map(running)
            .collect()
    }

    /// The mounts, stacked devices and processes that use a volume other than the store's.
    pub(super) fn volume_users(
        &self,
        drbd: &Drbd,
        containers: Option<&BTreeMap<String, ContainerFacts>>,
        look: &HostSnapshot,
    ) -> BTreeMap<u16, Vec<String>> {
        let mut all = BTreeMap::new();
        for (&number, volume) in &drbd.volumes {
            if number == self.resource.volume || drbd.role != Role::Primary {
                continue;
            }
            let device = kernel_device(volume.minor);
            let mounts = look
                .mounts
                .with(&device)
                .filter(|(_, of_device)| *of_device);
            let mounts =
                mounts.map(|(mount, _)| format!("mounted at {}", mount.mount_point.display()));
            let stacked = fs::read_dir(format!("/sys/block/drbd{}/holders", volume.minor));
            let stacked = stacked.into_iter().flatten().flatten();
            let stacked = stacked.map(|entry| format!("held by {}", entry.file_name().display()));
            let mut users: Vec<_> = mounts.chain(stacked).collect();
            if users.is_empty() && self.scope.holders {
                let holders = look.holders(&self.snapshots, |all| all.of_device(&device));
                // A placed container that opens the device releases it when it stops.
                let holders = self.foreign(holders, containers.unwrap_or(&BTreeMap::new()));
                users.extend(holders.iter().map(|holder| format!("held by {holder}")));
            }
            if !users.is_empty() {
                all.insert(number, users);
            }
        }
        all
    }
}
