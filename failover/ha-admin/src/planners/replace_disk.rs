//! Replaces the disk of a standby.

use std::path::{Path, PathBuf};

use drbd_conf::{MetaDisk, VolumeView};
use ha_failover::facts::{Disk, Drbd};
use ha_failover::{Attestation, Code, Finding, Resource, Result};

use crate::action::Action;
use crate::base::error::usage;
use crate::model::replica::may_be_last_replica;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::disk::{self, Disks};
use crate::planners::survey::{Device, Survey};
use crate::protocol::{DiskInfo, Layout};
use crate::session::hosts::Hosts;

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
        let mut survey = Survey::take(hosts)?;
        if !survey.unreachable.contains_key(&self.node) {
            let (_, volume) = self.volume(&survey)?;
            for (path, slot) in devices(&volume, self.disk.as_deref(), self.meta_disk.as_deref()) {
                survey.inspect_disk(hosts, &self.node, &path, slot)?;
            }
        }
        self.plan_from(&survey)?.bound(hosts)
    }

    fn volume(&self, survey: &Survey) -> Result<(Resource, VolumeView)> {
        let (name, node) = (&self.resource, &self.node);
        let files = &survey.node(node)?.config.files;
        let resource = survey
            .local()
            .config
            .files
            .placement()?
            .resource(name)?
            .clone();
        let number = self.volume.unwrap_or(resource.volume);
        let volume = files
            .drbd_view(name, node)?
            .volume(number.into())
            .filter(|volume| volume.disk.is_some())
            .cloned();
        let volume = volume
            .ok_or_else(|| usage(format!("{node} has no disk for volume {number} of {name}")))?;
        Ok((resource, volume))
    }

    pub(crate) fn plan_from(&self, survey: &Survey) -> Result<Plan<'static>> {
        let (name, node) = (&self.resource, &self.node);
        let mut plan = Plan::new("replace-disk", Some(name));
        if survey.unreachable.contains_key(node) {
            plan.require_all_nodes(survey);
            return Ok(plan);
        }
        let (resource, volume) = &self.volume(survey)?;
        let mut change = Change::of(survey);
        change.require_applied(&mut plan, None, &|_| {});
        let Some((active, drbd)) = survivor(&mut plan, survey, resource, node) else {
            return Ok(plan);
        };
        if let Some(id) = survey
            .pacemaker
            .get(name)
            .filter(|managed| !managed.paused.contains(node))
            .map(|managed| &managed.id)
        {
            plan.finding(Finding::error(
                Code::PacemakerDecides,
                name,
                format!("Pacemaker manages it as {id}, and would react to the missing disk"),
                "run `crm_attribute --name maintenance-mode --update true` first, and set it to false afterwards",
            ));
        }
        let replica = Replica {
            resource,
            volume,
            survivor: drbd,
            disk: self.disk.as_deref(),
            meta_disk: self.meta_disk.as_deref(),
            same_machine: true,
        };
        replica.plan(
            &mut plan,
            &mut Disks::new(survey.node(node)?, self.erase.as_ref()),
            &mut change,
        )?;
        if change
            .nodes
            .iter()
            .any(|n| n.new != n.old || n.node.config.is_pending())
        {
            change.add_to(&mut plan, Activation::Deferred);
        }
        plan.join(name, active, node);
        let volume = self.volume.unwrap_or(resource.volume);
        let check = Action::RequireAttached {
            resource: name.clone(),
            volume,
        };
        plan.act(
            node,
            "check-disk",
            "check that DRBD uses the new disk",
            check,
        );
        if resource.needs_agent(node) {
            plan.reload_agent(name, node, "reload the agent");
        }
        if self.wait {
            plan.wait_sync(name, active, node);
        }
        Ok(plan)
    }
}

fn configured_meta_disk(volume: &VolumeView) -> Option<(&Path, Option<u32>)> {
    match &volume.meta_disk {
        Some(MetaDisk::Flexible(path)) => Some((path, None)),
        Some(MetaDisk::Indexed(path, slot)) => Some((path, Some(*slot))),
        _ => None,
    }
}

/// The devices to inspect for a volume, given those that replace the configured ones.
pub(crate) fn devices(
    volume: &VolumeView,
    disk: Option<&Path>,
    meta_disk: Option<&Path>,
) -> Vec<Device> {
    let whole = [disk.or(volume.disk.as_deref()), meta_disk]
        .into_iter()
        .flatten()
        .map(|path| (path, None));
    whole
        .chain(configured_meta_disk(volume))
        .map(|(path, slot)| (path.to_owned(), slot))
        .collect()
}

/// The active node and its state, if the replica on `target` can be rebuilt from it.
pub(crate) fn survivor<'s>(
    plan: &mut Plan<'_>,
    survey: &'s Survey,
    resource: &Resource,
    target: &str,
) -> Option<(&'s str, &'s Drbd)> {
    let name = &resource.name;
    let active = survey.active(name);
    if let Some(damage) = active
        .and_then(|(_, facts)| facts.damage())
        .filter(|_| resource.has_data(target))
    {
        plan.finding(damage);
    }
    let active = active.and_then(|(node, facts)| Some((&*node.name, facts.drbd.as_ref()?)));
    if let Some((node, kib)) =
        active.and_then(|(node, drbd)| Some((node, drbd.differs_from(target)?)))
    {
        plan.finding(Finding::warning(
            Code::OutOfSync,
            name,
            format!(
                "{} differ between the replicas, and the version of {node} is kept",
                ha_core::human::kib(kib)
            ),
            format!("`failover verify {name} --last` says which one is correct"),
        ));
    }
    let takeover = format!("run `failover takeover {name}` on the surviving node first");
    let (code, problem, remedy) = match active {
        None => (
            Code::NobodyServes,
            "no node is active, so no replica is known to be current".to_owned(),
            takeover,
        ),
        Some((host, _)) if host == target => (
            Code::Serving,
            format!("it is active on {target}"),
            format!("run `failover switch {name}` first"),
        ),
        Some((host, drbd)) if !drbd.all_disks(Disk::UpToDate) => (
            Code::DiskNotUpToDate,
            format!(
                "the disk of {host} is not UpToDate, so {target} may have the only good replica"
            ),
            format!("see `failover status {name}`"),
        ),
        Some((host, drbd)) if drbd.suspended.is_some() => (
            Code::IoSuspended,
            format!("I/O is suspended on {host}"),
            takeover,
        ),
        found => return found,
    };
    plan.finding(Finding::error(code, name, problem, remedy));
    None
}

/// One volume to rebuild.
pub(crate) struct Replica<'r> {
    pub(crate) resource: &'r Resource,
    pub(crate) volume: &'r VolumeView,
    pub(crate) survivor: &'r Drbd,
    pub(crate) disk: Option<&'r Path>,
    pub(crate) meta_disk: Option<&'r Path>,
    /// Whether metadata on the configured device is that of the replaced disk.
    pub(crate) same_machine: bool,
}

impl Replica<'_> {
    /// Plans blank devices for the volume and puts their names into drbd.conf, unless it is attached to them.
    pub(crate) fn plan(
        &self,
        plan: &mut Plan<'_>,
        disks: &mut Disks<'_>,
        change: &mut Change<'_>,
    ) -> Result<()> {
        let target = disks.node;
        let (name, node, volume) = (&self.resource.name, &*target.name, self.volume);
        let (Some(configured), Ok(number)) = (volume.disk.as_deref(), u16::try_from(volume.number))
        else {
            return Ok(());
        };
        let path = self.disk.unwrap_or(configured);
        let old_meta = configured_meta_disk(volume);
        let new_meta = self
            .meta_disk
            .filter(|new| old_meta.is_none_or(|(old, _)| old != *new));
        let owner = (name.as_str(), volume.number);
        let Some(data) = disks.inspect(plan, path, None, owner) else {
            return Ok(());
        };
        let mut meta = None;
        if let Some((path, slot)) = new_meta.map(|path| (path, None)).or(old_meta) {
            meta = disks
                .inspect(plan, path, slot, owner)
                .map(|info| (info, path, slot));
        }
        let attached = |info: &DiskInfo| info.minors.contains(&volume.minor);
        if attached(data) && new_meta.is_none() {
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

        if target
            .drbd(name)
            .is_some_and(|drbd| may_be_last_replica(drbd, number))
        {
            plan.finding(Finding::error(
                Code::NotConnected,
                node,
                format!("its replica of {name} is attached, and not connected to an UpToDate one"),
                format!("restore the connection, or run `failover down {name}` there"),
            ));
        }

        let needed = self
            .survivor
            .volumes
            .get(&number)
            .and_then(|v| v.size)
            .unwrap_or_default();
        let bitmaps = disk::bitmaps(target.inventory.drbd9, self.resource.nodes.len());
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
        let capacity = |size, bitmaps| {
            if meta.is_some() {
                size
            } else {
                disk::internal_capacity(size, bitmaps)
            }
        };
        let layouts = disk::layouts(data, path, Some(configured));
        let fitting = |bitmaps| {
            layouts
                .iter()
                .find(|(_, _, size)| capacity(*size, bitmaps) >= needed)
        };
        // A store from `drbdadm create-md` fills the disk up to one bitmap.
        let is_tight =
            self.resource.nodes.len() == 2 && fitting(bitmaps).is_none() && fitting(1).is_some();
        let bitmaps = if is_tight { 1 } else { bitmaps };
        let (layout, backing, size) =
            fitting(bitmaps)
                .or(layouts.last())
                .copied()
                .unwrap_or((Layout::Gpt, path, 0));
        disks.require_capacity(plan, data, capacity(size, bitmaps), needed);
        disks.take(plan, data, layout, Some(volume.minor));
        if is_tight {
            disks.with_one_slot();
            plan.finding(Finding::warning(
                Code::ActivityLogMayBeSkipped,
                node,
                format!("{} has room for one bitmap slot only, with which DRBD 9 may skip its activity log, so that a crash needs a full resync", path.display()),
                "prefer a device that is larger by 1 MiB and 32 MiB per TiB",
            ));
        }
        let is_up = target.drbd(name).is_some();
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
