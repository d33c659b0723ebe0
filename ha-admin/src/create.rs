//! Creates a store.

mod generate;
mod options;

use std::net::SocketAddr;
use std::path::PathBuf;

use ha_failover::{Code, Finding, Request, Result};

use crate::change::{Activation, Change};
use crate::disk::{self, Disks};
use crate::error::usage;
use crate::files::Files;
use crate::host::Host;
use crate::hosts::Hosts;
use crate::plan::Plan;
use crate::protocol::{Call, DiskInfo, Layout};
use crate::steps;
use generate::Choices;
pub use options::{Create, DrbdOption, NewNode};

const FIRST_PORT: u16 = 7788;
/// Slightly above the minimum of mkfs.btrfs.
const SMALLEST_STORE: u64 = 128 << 20;

impl Create {
    /// Checks the nodes and disks, and plans the store. `hosts` must include its nodes: see
    /// [`Admin::connect_with`](crate::Admin::connect_with).
    ///
    /// # Errors
    ///
    /// As [`Create::validate`]; if the name belongs to a different resource, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        self.validate()?;
        let name = &self.name;
        let mut plan = Plan::new("create", Some(name));
        steps::require_all_nodes(&mut plan, hosts);
        if plan.is_refused() {
            return Ok(plan);
        }
        let members = self
            .nodes
            .iter()
            .map(|node| hosts.get(&node.name))
            .collect::<Result<Vec<_>>>()?;
        let inventories = members
            .iter()
            .map(|host| steps::require_software(&mut plan, host))
            .collect::<Result<Vec<_>>>()?;
        let mut change = Change::begin(hosts)?;
        change.require_current(&mut plan, None);
        let earlier = change
            .nodes
            .iter()
            .find_map(|node| self.generated(&node.new))
            .cloned();
        let (minor, port) = unused_minor_and_port(&change);
        let mut choices = Choices {
            minor,
            port: self.port.unwrap_or(port),
            drbd9: inventories.iter().all(|i| i.drbd9),
            backing: Vec::new(),
            ssh: Vec::new(),
        };
        if members.len() > 2 && !choices.drbd9 {
            plan.finding(Finding::error(
                Code::NotOfRelease,
                name,
                "more than two nodes need DRBD 9",
                "install it on all nodes, or name two",
            ));
        }
        for (node, host) in self.nodes.iter().zip(&members) {
            choices.backing.push(self.plan_disks(
                &mut plan,
                host,
                node,
                choices.drbd9,
                earlier.is_some(),
            )?);
            choices
                .ssh
                .push(steps::peer_destination(hosts, host, node.address)?);
            if earlier.is_none() {
                let check = Call::CheckNewStore {
                    address: SocketAddr::new(node.address, choices.port),
                    mount: self.mount.clone(),
                };
                host.call::<Vec<Finding>>(&check)?
                    .into_iter()
                    .for_each(|finding| plan.finding(finding));
            }
        }
        if plan.is_refused() {
            return Ok(plan);
        }
        let text = earlier.map_or_else(|| self.resource_file(change.local(), &choices), Ok)?;
        change.edit(|files| {
            self.add_to_drbd_conf(files, &text)?;
            self.add_to_placement(files, &choices.ssh)?;
            self.require_same(files, &choices)
        })?;
        let resources = change.local().resources();
        steps::exchange_keys(&mut plan, hosts);
        change.add_to(&mut plan, Activation::Deferred)?;
        self.bring_up(&mut plan, &members);

        let pacemaker = resources
            .iter()
            .any(|r| ha_failover::pacemaker::instance(&r.name).is_some());
        if pacemaker {
            plan.finding(Finding::warning(
                Code::PacemakerDecides,
                name,
                "Pacemaker manages other stores, and is not told about this one",
                "add a promotable clone of ocf:ha-failover:store for it",
            ));
        }
        for (host, inventory) in members.iter().zip(&inventories) {
            if resources
                .iter()
                .any(|r| r.name == *name && r.automatic.is_some())
            {
                plan.step(
                    host.name(),
                    "reload-agent",
                    "hand the store to the agent",
                    steps::call(
                        host,
                        Call::ReloadAgent {
                            resource: name.clone(),
                        },
                    ),
                );
            } else if !pacemaker {
                steps::enable_units(
                    &mut plan,
                    host,
                    inventory,
                    ["ha-failover-boot.service".to_owned()].into(),
                );
            }
            if inventory.units.is_some() {
                let timers = ["verify", "scrub"].map(|check| format!("ha-failover-{check}.timer"));
                steps::enable_units(&mut plan, host, inventory, timers.into());
            }
        }
        for standby in members[1..].iter().filter(|_| self.wait) {
            steps::wait_sync(&mut plan, hosts, name, members[0], standby);
        }
        members
            .iter()
            .for_each(|host| steps::preflight(&mut plan, host));
        Ok(plan)
    }

    /// Plans one node's devices, and returns the backing device.
    fn plan_disks<'a>(
        &self,
        plan: &mut Plan<'a>,
        host: &'a Host,
        node: &NewNode,
        drbd9: bool,
        resumed: bool,
    ) -> Result<PathBuf> {
        let (mut disks, owner) = (
            Disks::new(host, self.erase.as_ref()),
            (self.name.as_str(), 0),
        );
        let Some(data) = disks.inspect(plan, &node.disk, None, owner)? else {
            return Ok(node.disk.clone());
        };
        // Disks are cleared before the configuration is written, so after that their data is the
        // store's. Repeating a command line with --erase must not destroy it.
        let is_new =
            |info: &DiskInfo| !resumed || (info.contents.is_empty() && info.holders.is_empty());
        let bitmaps = disk::bitmaps(drbd9, self.nodes.len());
        let (layout, backing, size) = disk::layouts(&data, &node.disk, None)
            .first()
            .copied()
            .unwrap_or((Layout::Gpt, &node.disk, 0));
        disks.require_capacity(
            plan,
            &data,
            disk::internal_capacity(size, bitmaps),
            SMALLEST_STORE,
        );
        if let Some(path) = &node.meta_disk
            && let Some(meta) = disks.inspect(plan, path, None, owner)?
            && is_new(&meta)
        {
            disks.require_capacity(
                plan,
                &meta,
                disk::external_capacity(meta.size, bitmaps),
                size,
            );
            disks.take(
                plan,
                &meta,
                if meta.device == *path {
                    Layout::Unpartitioned
                } else {
                    Layout::Gpt
                },
                None,
            );
        }
        if is_new(&data) {
            disks.take(plan, &data, layout, None);
        }
        disks.format(plan, &self.name, None);
        Ok(backing.to_owned())
    }

    /// Checks that a resource of an earlier run is the requested one.
    fn require_same(&self, files: &Files, choices: &Choices) -> Result<()> {
        let (name, placement) = (&self.name, files.placement()?);
        let resource = placement.resource(name)?;
        let mut same =
            resource.nodes.len() == self.nodes.len() && resource.lxcpath.starts_with(&self.mount);
        for (node, backing) in self.nodes.iter().zip(&choices.backing) {
            same = same
                && resource
                    .nodes
                    .get(&node.name)
                    .is_some_and(|placed| placed.address == node.address)
                && files
                    .drbd_view(name, &node.name)?
                    .volume(0)
                    .is_some_and(|volume| {
                        let meta_disk = node
                            .meta_disk
                            .clone()
                            .map_or(drbd_conf::MetaDisk::Internal, drbd_conf::MetaDisk::Flexible);
                        volume.disk.as_deref() == Some(backing.as_path())
                            && volume.meta_disk == Some(meta_disk)
                    });
        }
        if same {
            return Ok(());
        }
        Err(usage(format!(
            "{name} already exists with other nodes, addresses, disks or mount point"
        ))
        .remedy(
            "choose another name, or change it with `failover apply` or `failover replace-disk`",
        ))
    }

    fn bring_up<'a>(&self, plan: &mut Plan<'a>, members: &[&'a Host]) {
        let first = members[0];
        let (name, all) = (self.name.clone(), members.to_vec());
        plan.step(
            first.name(),
            "prepare",
            "create DRBD's metadata, attach and connect on all nodes",
            move |_| {
                steps::in_parallel(
                    &name,
                    all.into_iter()
                        .map(|host| (host, Request::Prepare))
                        .collect(),
                )
            },
        );
        let (name, all) = (self.name.clone(), members.to_vec());
        plan.step(
            first.name(),
            "initialize",
            format!(
                "create the file system and mount it at {}",
                self.mount.display()
            ),
            move |reporter| {
                for host in all {
                    if host.facts(&name)?.ledger.epoch > 0 {
                        reporter.note("the store exists, and is left as it is");
                        return Ok(());
                    }
                }
                first.operate(&name, Request::initialize(false))
            },
        );
    }
}

fn unused_minor_and_port(change: &Change<'_>) -> (u32, u16) {
    let (mut minors, mut ports) = (Vec::new(), Vec::new());
    for node in &change.nodes {
        let Ok(config) = node.new.drbd_config() else {
            continue;
        };
        for view in config
            .resources
            .iter()
            .filter_map(|r| r.for_node(node.host.name()).ok())
        {
            minors.extend(view.volumes.iter().map(|volume| volume.minor));
            ports.extend(
                view.peers
                    .iter()
                    .flat_map(|peer| &peer.paths)
                    .map(|(own, _)| own.socket.port()),
            );
        }
    }
    // `failover drill` listens on 7790.
    let port = (FIRST_PORT..u16::MAX).find(|port| *port != 7790 && !ports.contains(port));
    (
        (0..u32::MAX)
            .find(|minor| !minors.contains(minor))
            .unwrap_or_default(),
        port.unwrap_or(FIRST_PORT),
    )
}
