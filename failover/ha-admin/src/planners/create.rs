//! Creates a store.

mod generate;
mod options;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ha_failover::{Code, Finding, Result};

use crate::action::Action;
use crate::action::new_store::{Initialize, Zero, Zeroed};
use crate::base::error::usage;
use crate::model::files::{Files, has_settings};
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::disk::{self, Disks};
use crate::planners::enable::{backups, quorum};
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::{DiskInfo, Layout, call};
use crate::session::hosts::Hosts;
use generate::Choices;
pub use options::{Create, DrbdOption, NewNode};

const FIRST_PORT: u16 = 7788;
/// Slightly above the minimum of mkfs.btrfs.
const SMALLEST_STORE: u64 = 128 << 20;
/// The slowest zeroing, in bytes per second, that is worth a wait: twice the fastest resync.
const SLOWEST_ZEROING: u64 = 1 << 30;
/// The time that zeroing may take in any case.
const SHORT_WAIT: Duration = Duration::from_secs(60);

impl Create {
    /// Checks the nodes and disks, and plans the store. `hosts` must include its nodes: see
    /// [`Admin::connect_with`](crate::Admin::connect_with).
    ///
    /// # Errors
    ///
    /// As [`Create::validate`]; if the name belongs to a different resource, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        self.validate()?;
        let mut survey = Survey::take(hosts)?;
        for node in &self.nodes {
            for path in node.meta_disk.iter().chain([&node.disk]) {
                survey.inspect_disk(hosts, &node.name, path, None)?;
            }
        }
        survey.read_named(hosts, [])?;
        for (peer, host) in survey.nodes.iter_mut().zip(hosts.iter()).skip(1) {
            peer.resolves_local = host.call(call::Resolves {
                name: hosts.local().name().to_owned(),
            })?;
        }
        self.plan_from(&survey)?.bound(hosts)
    }

    pub(crate) fn plan_from(&self, survey: &Survey) -> Result<Plan<'static>> {
        let name = &self.name;
        let mut plan = Plan::new("create", Some(name));
        plan.suggest(Some(format!(
            "failover create-container {name} NAME --template download -- -d debian -r trixie -a amd64"
        )));
        plan.require_all_nodes(survey);
        if plan.is_refused() {
            return Ok(plan);
        }
        let members = self
            .nodes
            .iter()
            .map(|node| survey.node(&node.name))
            .collect::<Result<Vec<_>>>()?;
        members
            .iter()
            .for_each(|member| plan.require_software(member));
        let mut change = Change::of(survey);
        change.require_applied(&mut plan, None, &|_| {});
        let earlier = survey
            .nodes
            .iter()
            .map(|node| &node.config.files)
            // `remove-store` leaves the file's comments if an `include` names it.
            .find(|files| self.generated(files).is_some_and(|it| has_settings(it)));
        let (minor, port) = unused_minor_and_port(survey);
        let mut choices = Choices {
            minor,
            port,
            secret: survey.secrets[0].clone(),
            drbd9: members.iter().all(|member| member.inventory.drbd9),
            backing: Vec::new(),
            ssh: Vec::new(),
        };
        earlier
            .into_iter()
            .for_each(|files| choices.keep(files, self));
        choices.port = self.port.unwrap_or(choices.port);
        if members.len() > 2 && !choices.drbd9 {
            plan.finding(Finding::error(
                Code::NotOfRelease,
                name,
                "more than two nodes need DRBD 9",
                "install it on all nodes, or name two",
            ));
        }
        let mut blank = true;
        for (node, member) in self.nodes.iter().zip(&members) {
            let (backing, is_new) =
                self.plan_disks(&mut plan, member, node, choices.drbd9, earlier.is_some());
            blank &= is_new;
            choices.backing.push(backing);
            // The destination by which the others reach it.
            let by_name = survey.nodes.iter().all(|peer| peer.resolves_local);
            let own = || {
                if by_name {
                    node.name.clone()
                } else {
                    node.address.to_string()
                }
            };
            choices
                .ssh
                .push(member.destination.clone().unwrap_or_else(own));
            if earlier.is_none() {
                let address = SocketAddr::new(node.address, choices.port);
                plan.check(
                    &node.name,
                    call::CheckNewStore {
                        address,
                        mount: self.mount.clone(),
                    },
                );
            }
        }
        if plan.is_refused() {
            return Ok(plan);
        }
        let has_begun = |member: &&NodeSurvey| {
            member
                .facts
                .get(name)
                .is_some_and(|f| f.ledger.epoch > 0 || f.ledger.initializing)
        };
        let existing = earlier.filter(|_| !blank && members.iter().any(has_begun));
        let text = match existing.and_then(|files| self.generated(files)) {
            Some(text) => text.clone(),
            // The options of an earlier run may have been wrong.
            None => self.resource_file(change.local(), &choices)?,
        };
        earlier.map_or(Ok(()), |files| {
            self.require_same(files, &choices, existing.is_some())
        })?;
        change.edit(|files| {
            self.add_to_drbd_conf(files, &text, existing.is_none())?;
            self.add_to_placement(files, &choices.ssh)?;
            self.require_same(files, &choices, false)
        })?;
        let resources = change.local().resources();
        let corrects = members.iter().any(|member| member.drbd(name).is_some())
            && change.nodes.iter().any(|n| n.new != n.old);
        let sibling = self.sibling(change.local());
        let timers = match &sibling {
            Some(sibling) => backups::inherit(&mut plan, &mut change, sibling, name)?,
            None => BTreeSet::new(),
        };
        let created = change.next();
        let zeroed = Zeroed::default();
        if blank {
            self.zero_disks(&mut plan, &members, &choices, zeroed.clone());
        }
        plan.exchange_keys(survey);
        change.add_to(
            &mut plan,
            if corrects {
                Activation::Reload
            } else {
                Activation::Deferred
            },
        );
        self.bring_up(&mut plan, blank, zeroed);
        for member in members.iter().filter(|_| !timers.is_empty()) {
            plan.enable_units(member, timers.clone());
        }
        let model = sibling.filter(|sibling| sibling.by_quorum() && self.nodes.len() == 2);

        let pacemaker = !survey.pacemaker.is_empty();
        if pacemaker {
            plan.finding(Finding::warning(
                Code::PacemakerDecides,
                name,
                "Pacemaker manages other stores, and is not told about this one",
                "add a promotable clone of ocf:ha-failover:store for it",
            ));
        }
        for member in &members {
            if resources
                .iter()
                .any(|r| r.name == *name && r.automatic.is_some())
            {
                plan.reload_agent(name, &member.name, "hand the store to the agent");
            } else if !pacemaker {
                plan.enable_units(member, ["ha-failover-boot.service".to_owned()].into());
            }
            if member.inventory.units.is_some() {
                plan.enable_units(
                    member,
                    ["verify", "scrub"]
                        .map(|check| format!("ha-failover-{check}.timer"))
                        .into(),
                );
            }
        }
        if let Some(model) = &model {
            quorum::inherit(&mut plan, survey, created, model, name)?;
        }
        for standby in &members[1..] {
            if self.wait {
                plan.wait_sync(name, &members[0].name, &standby.name);
            } else {
                // Zeroed disks need no resync, so no handler records that the replica is current.
                let up = Action::operate(name, ha_failover::Request::Up);
                plan.act(&standby.name, "up", "record the state of its replica", up);
            }
        }
        members
            .iter()
            .for_each(|member| plan.preflight(&member.name));
        Ok(plan)
    }

    /// Plans one node's devices. Returns the backing device, and whether it starts blank.
    fn plan_disks(
        &self,
        plan: &mut Plan<'_>,
        member: &NodeSurvey,
        node: &NewNode,
        drbd9: bool,
        resumed: bool,
    ) -> (PathBuf, bool) {
        let (mut disks, owner) = (
            Disks::new(member, self.erase.as_ref()),
            (self.name.as_str(), 0),
        );
        let Some(data) = disks.inspect(plan, &node.disk, None, owner) else {
            return (node.disk.clone(), false);
        };
        // Disks are cleared before the configuration is written, so after that their data is the
        // store's. Repeating a command line with --erase must not destroy it.
        let is_new =
            |info: &DiskInfo| !resumed || (info.contents.is_empty() && info.holders.is_empty());
        let bitmaps = disk::bitmaps(drbd9, self.nodes.len());
        let (layout, backing, size) = disk::layouts(data, &node.disk, None)
            .first()
            .copied()
            .unwrap_or((Layout::Gpt, &node.disk, 0));
        disks.require_capacity(
            plan,
            data,
            disk::internal_capacity(size, bitmaps),
            SMALLEST_STORE,
        );
        if let Some(path) = &node.meta_disk
            && let Some(meta) = disks.inspect(plan, path, None, owner)
            && is_new(meta)
        {
            disks.require_capacity(
                plan,
                meta,
                disk::external_capacity(meta.size, bitmaps),
                size,
            );
            disks.take(
                plan,
                meta,
                if meta.device == *path {
                    Layout::Unpartitioned
                } else {
                    Layout::Gpt
                },
                None,
            );
        }
        if is_new(data) {
            disks.take(plan, data, layout, None);
        }
        disks.format(plan, &self.name, None);
        (backing.to_owned(), is_new(data))
    }

    /// Checks that a resource of an earlier run is the requested one. A store that `exists` must have the options too.
    fn require_same(&self, files: &Files, choices: &Choices, exists: bool) -> Result<()> {
        let (name, resources) = (&self.name, files.resources());
        let Some(resource) = resources.iter().find(|r| r.name == *name) else {
            return Ok(());
        };
        if exists && !self.with_options(files)?.has_same_settings(files) {
            return Err(usage(format!("{name} already exists with other options"))
                .remedy("leave them out, or edit the files and run `failover apply`"));
        }
        let mut same = resource.data_nodes().len() == self.nodes.len()
            && resource.lxcpath.starts_with(&self.mount);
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
        let port =
            |view: drbd_conf::NodeView| Some(view.peers.first()?.paths.first()?.0.socket.port());
        if same
            && (!exists || port(files.drbd_view(name, &self.nodes[0].name)?) == Some(choices.port))
        {
            return Ok(());
        }
        Err(usage(format!(
            "{name} already exists with other nodes, addresses, port, disks or mount point"
        ))
        .remedy(
            "choose another name, or change it with `failover apply` or `failover replace-disk`",
        ))
    }

    fn zero_disks(
        &self,
        plan: &mut Plan<'_>,
        members: &[&NodeSurvey],
        choices: &Choices,
        result: Zeroed,
    ) {
        let sizes = self.nodes.iter().zip(members).filter_map(|(node, member)| {
            Some(
                member
                    .disks
                    .get(&(node.disk.clone(), None))?
                    .as_ref()
                    .ok()?
                    .size,
            )
        });
        // Without a wait, the store is wanted soon, and the sync runs in the background.
        let size = sizes.min().filter(|_| self.wait).unwrap_or(0);
        let names = self.nodes.iter().map(|node| node.name.clone());
        let zero = Zero {
            devices: names.zip(choices.backing.iter().cloned()).collect(),
            within: SHORT_WAIT + Duration::from_secs(size / SLOWEST_ZEROING),
            result,
        };
        plan.act(
            &self.nodes[0].name,
            "zero-disks",
            "zero the disks of all nodes if they can do that quickly, which saves the initial sync",
            Action::Zero(zero),
        );
    }

    fn bring_up(&self, plan: &mut Plan<'_>, blank: bool, zeroed: Zeroed) {
        let (resource, first) = (self.name.clone(), &self.nodes[0].name);
        let nodes = Vec::from_iter(self.nodes.iter().map(|node| node.name.clone()));
        let prepare = Action::Prepare {
            resource: resource.clone(),
            nodes: nodes.clone(),
            blank,
        };
        plan.act(
            first,
            "prepare",
            "create DRBD's metadata, attach and connect on all nodes",
            prepare,
        );
        let text = format!(
            "create the file system and mount it at {}",
            self.mount.display()
        );
        plan.act(
            first,
            "initialize",
            text,
            Action::Initialize(Initialize {
                resource,
                nodes,
                zeroed,
                node_size: self.node_size,
            }),
        );
    }
}

fn unused_minor_and_port(survey: &Survey) -> (u32, u16) {
    let (mut minors, mut ports) = (Vec::new(), Vec::new());
    for node in &survey.nodes {
        let Ok(config) = node.config.files.drbd_config() else {
            continue;
        };
        for view in config
            .resources
            .iter()
            .filter_map(|r| r.for_node(&node.name).ok())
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
