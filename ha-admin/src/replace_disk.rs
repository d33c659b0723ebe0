//! Replaces the disk of a standby.

use std::path::{Path, PathBuf};

use drbd_conf::{MetaDisk, VolumeView};
use ha_failover::facts::{Disk, Drbd};
use ha_failover::{Attestation, Code, Finding, Resource, Result};

use crate::change::{Activation, Change};
use crate::disk::{self, Disks};
use crate::error::{failed, usage};
use crate::host::Host;
use crate::hosts::Hosts;
use crate::plan::Plan;
use crate::protocol::{Call, DiskInfo, Inventory, Layout};
use crate::steps;

/// Rebuilds a standby's replica on a new disk while the containers keep running.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplaceDisk {
    /// The resource.
    pub resource: String,
    /// The node with the new disk.
    pub node: String,
    /// The volume; by default the store's.
    pub volume: Option<u16>,
    /// The new disk, if its name differs from that in drbd.conf.
    pub disk: Option<PathBuf>,
    /// A new device for external metadata.
    pub meta_disk: Option<PathBuf>,
    /// Consent to destroy data on the new devices.
    pub erase: Option<Attestation>,
    /// Wait for the resync. The default is true.
    pub wait: bool,
}

impl ReplaceDisk {
    /// Replaces the device that drbd.conf names.
    #[must_use]
    pub fn new(resource: &str, node: &str) -> Self {
        ReplaceDisk {
            resource: resource.to_owned(),
            node: node.to_owned(),
            volume: None,
            disk: None,
            meta_disk: None,
            erase: None,
            wait: true,
        }
    }

    /// Checks the surviving replica and the new disk, and plans the replacement.
    ///
    /// # Errors
    ///
    /// If the resource, node or volume is unknown, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let (name, node) = (&self.resource, &self.node);
        let mut plan = Plan::new("replace-disk", Some(name));
        if hosts.unreachable().contains_key(node) {
            steps::require_all_nodes(&mut plan, hosts);
            return Ok(plan);
        }
        let target = hosts.get(node)?;
        let mut change = Change::begin(hosts)?;
        change.require_current(&mut plan, None);
        let placement = change.local().placement()?;
        let resource = placement.resource(name)?;
        let number = self.volume.unwrap_or(resource.volume);
        let own = change
            .nodes
            .iter()
            .find(|n| n.host.name() == node)
            .map_or(change.local(), |n| &n.new);
        let view = own.drbd_view(name, node)?;
        let volume = view
            .volume(number.into())
            .filter(|volume| volume.disk.is_some());
        let volume = volume
            .ok_or_else(|| usage(format!("{node} has no disk for volume {number} of {name}")))?;
        let Some((active, drbd)) = survivor(&mut plan, hosts, resource, node)? else {
            return Ok(plan);
        };
        if let Some(id) = ha_failover::pacemaker::instance(name)
            .filter(|_| !ha_failover::pacemaker::is_paused(name, node))
        {
            plan.finding(Finding::error(
                Code::PacemakerDecides,
                name,
                format!("Pacemaker manages it as {id}, and would react to the missing disk"),
                "run `crm_attribute --name maintenance-mode --update true` first, and set it to false afterwards",
            ));
        }
        let inventory: Inventory = target.call(&Call::Inventory)?;
        let replica = Replica {
            resource,
            volume,
            survivor: &drbd,
            drbd9: inventory.drbd9,
            disk: self.disk.as_deref(),
            meta_disk: self.meta_disk.as_deref(),
            same_machine: true,
        };
        replica.plan(
            &mut plan,
            &mut Disks::new(target, self.erase.as_ref()),
            &mut change,
        )?;
        if change
            .nodes
            .iter()
            .any(|n| n.new != n.old || n.found.is_pending())
        {
            change.add_to(&mut plan, Activation::Deferred)?;
        }
        steps::join(&mut plan, name, active, target);
        let checked = name.clone();
        plan.step(
            node,
            "check-disk",
            "check that DRBD uses the new disk",
            move |_| require_attached(target, &checked, number),
        );
        if resource.needs_agent(node) {
            plan.step(
                node,
                "reload-agent",
                "reload the agent",
                steps::call(
                    target,
                    Call::ReloadAgent {
                        resource: name.clone(),
                    },
                ),
            );
        }
        if self.wait {
            steps::wait_sync(&mut plan, hosts, name, active, target);
        }
        Ok(plan)
    }
}

/// An agent may have attached the old disk again before drbd.conf was changed.
fn require_attached(host: &Host, resource: &str, volume: u16) -> Result<()> {
    if let Some(volume) = host.facts(resource)?.conf.volumes.get(&volume) {
        let info: DiskInfo = host.call(&Call::InspectDisk {
            path: volume.disk.clone(),
            slot: None,
        })?;
        if !info.minors.contains(&volume.minor) {
            return Err(failed(format!(
                "{resource} is not attached to {}",
                volume.disk.display()
            ))
            .remedy(format!("see the kernel log of {}", host.name())));
        }
    }
    Ok(())
}

/// The active node and its state, if the replica on `target` can be rebuilt from it.
pub(crate) fn survivor<'a>(
    plan: &mut Plan<'_>,
    hosts: &'a Hosts,
    resource: &Resource,
    target: &str,
) -> Result<Option<(&'a Host, Drbd)>> {
    let name = &resource.name;
    let active = hosts.active(name)?;
    let state = active.map(|host| host.drbd(name)).transpose()?.flatten();
    let takeover = format!("run `failover takeover {name}` on the surviving node first");
    let (code, problem, remedy) = match active.zip(state) {
        None => (
            Code::NobodyServes,
            "no node is active, so no replica is known to be current".to_owned(),
            takeover,
        ),
        Some((host, _)) if host.name() == target => (
            Code::Serving,
            format!("it is active on {target}"),
            format!("run `failover switch {name}` first"),
        ),
        Some((host, drbd)) if !drbd.all_disks(Disk::UpToDate) => (
            Code::DiskNotUpToDate,
            format!(
                "the disk of {} is not UpToDate, so {target} may have the only good replica",
                host.name()
            ),
            format!("see `failover status {name}`"),
        ),
        Some((host, drbd)) if drbd.suspended.is_some() => (
            Code::IoSuspended,
            format!("I/O is suspended on {}", host.name()),
            takeover,
        ),
        found => return Ok(found),
    };
    plan.finding(Finding::error(code, name, problem, remedy));
    Ok(None)
}

/// One volume to rebuild.
pub(crate) struct Replica<'r> {
    pub(crate) resource: &'r Resource,
    pub(crate) volume: &'r VolumeView,
    pub(crate) survivor: &'r Drbd,
    pub(crate) drbd9: bool,
    pub(crate) disk: Option<&'r Path>,
    pub(crate) meta_disk: Option<&'r Path>,
    /// Whether metadata on the configured device is that of the replaced disk.
    pub(crate) same_machine: bool,
}

impl Replica<'_> {
    /// Plans blank devices for the volume and puts their names into drbd.conf, unless it is attached to them.
    pub(crate) fn plan<'a>(
        &self,
        plan: &mut Plan<'a>,
        disks: &mut Disks<'a>,
        change: &mut Change<'_>,
    ) -> Result<()> {
        let (name, node, volume) = (&self.resource.name, disks.host.name(), self.volume);
        let (Some(configured), Ok(number)) = (volume.disk.as_deref(), u16::try_from(volume.number))
        else {
            return Ok(());
        };
        let path = self.disk.unwrap_or(configured);
        let old_meta = match &volume.meta_disk {
            Some(MetaDisk::Flexible(path)) => Some((path.as_path(), None)),
            Some(MetaDisk::Indexed(path, slot)) => Some((path.as_path(), Some(*slot))),
            _ => None,
        };
        let new_meta = self
            .meta_disk
            .filter(|new| old_meta.is_none_or(|(old, _)| old != *new));
        let owner = (name.as_str(), volume.number);
        let Some(data) = disks.inspect(plan, path, None, owner)? else {
            return Ok(());
        };
        let mut meta = None;
        if let Some((path, slot)) = new_meta.map(|path| (path, None)).or(old_meta) {
            meta = disks
                .inspect(plan, path, slot, owner)?
                .map(|info| (info, path, slot));
        }
        let attached = |info: &DiskInfo| info.minors.contains(&volume.minor);
        if attached(&data) && new_meta.is_none() {
            plan.finding(Finding::warning(
                Code::NothingToDo,
                node,
                format!(
                    "{name} is already attached to {}, which is kept",
                    path.display()
                ),
                "--disk selects another device",
            ));
            return Ok(());
        }

        let needed = self
            .survivor
            .volumes
            .get(&number)
            .and_then(|v| v.size)
            .unwrap_or_default();
        let bitmaps = disk::bitmaps(self.drbd9, self.resource.nodes.len());
        // The metadata goes first: it must never describe a disk that lacks the data.
        if let Some((info, path, slot)) = &meta {
            disks.require_capacity(
                plan,
                info,
                disk::external_capacity(info.size, bitmaps),
                needed,
            );
            let layout = slot.map_or(
                if info.device == *path {
                    Layout::Unpartitioned
                } else {
                    Layout::Gpt
                },
                Layout::Slot,
            );
            if self.same_machine && new_meta.is_none() && info.only_drbd_metadata {
                disks.reset(info, layout);
            } else {
                disks.take(plan, info, layout, Some(volume.minor));
            }
        }
        let capacity = |size| {
            if meta.is_some() {
                size
            } else {
                disk::internal_capacity(size, bitmaps)
            }
        };
        let layouts = disk::layouts(&data, path, Some(configured));
        let best = layouts
            .iter()
            .find(|(_, _, size)| capacity(*size) >= needed)
            .or(layouts.last());
        let (layout, backing, size) = best.copied().unwrap_or((Layout::Gpt, path, 0));
        disks.require_capacity(plan, &data, capacity(size), needed);
        disks.take(plan, &data, layout, Some(volume.minor));
        let is_up = disks.host.drbd(name)?.is_some();
        disks.format(plan, name, is_up.then_some(number));

        change.edit(|files| {
            let view = files.drbd_view(name, node)?;
            if view.volume(volume.number).and_then(|v| v.disk.as_deref()) != Some(backing) {
                files.set_device(name, node, volume.number, "disk", backing)?;
            }
            new_meta.map_or(Ok(()), |path| {
                files.set_device(name, node, volume.number, "meta-disk", path)
            })
        })
    }
}
