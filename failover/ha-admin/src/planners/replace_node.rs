//! Puts a freshly installed machine in the place of a lost node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use drbd_conf::VolumeView;
use ha_failover::placement::{EngineKind, Fence, Timing, Watchdog};
use ha_failover::{Attestation, Code, Finding, Resource, Result};

use crate::action::Action;
use crate::base::error::usage;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::disk::Disks;
use crate::planners::enable::etcd::{EtcdSurvey, is_managed};
use crate::planners::replace_disk::{Replica, devices, survivor};
use crate::planners::retire_keys::{BackupKeys, replace_etcd_authority};
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::{REPLACE_NODE, call};
use crate::session::hosts::Hosts;

/// Rebuilds a node from the survivor, and locks the old machine out.
///
/// The new machine needs the old one's host name, addresses, bridges and packages.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplaceNode {
    /// The node.
    pub node: String,
    /// The disks whose names differ from those in drbd.conf, by resource.
    pub disks: BTreeMap<String, PathBuf>,
    /// The same for external metadata.
    pub meta_disks: BTreeMap<String, PathBuf>,
    /// Consent to destroy data on the new machine's devices.
    pub erase: Option<Attestation>,
    /// Wait for the resync. The default is true.
    pub wait: bool,
}

impl ReplaceNode {
    /// Replaces a node by a machine with the same device names.
    #[must_use]
    pub fn new(node: &str) -> Self {
        ReplaceNode {
            node: node.to_owned(),
            disks: BTreeMap::new(),
            meta_disks: BTreeMap::new(),
            erase: None,
            wait: true,
        }
    }

    /// Checks the surviving replicas and the new machine, and plans the replacement.
    ///
    /// # Errors
    ///
    /// If the node is this one or unknown, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut survey = Survey::take(hosts)?;
        let files = survey.local().config.files.clone();
        for resource in files.resources().iter().filter(|r| r.has_data(&self.node)) {
            for volume in &files.drbd_view(&resource.name, &self.node)?.volumes {
                let [disk, meta_disk] = self.replacements(resource, volume);
                for (path, slot) in devices(volume, disk, meta_disk) {
                    survey.inspect_disk(hosts, &self.node, &path, slot)?;
                }
            }
        }
        let model = files
            .resources()
            .into_iter()
            .find(|r| is_managed(r) && r.has_data(&self.node));
        survey.read_named(hosts, [])?;
        if !survey.unreachable.is_empty() || self.node == survey.local().name {
            return self.plan_from(&survey, None, None)?.bound(hosts);
        }
        let etcd = model.map(|model| {
            let timing = model.automatic.and_then(|automatic| automatic.timing);
            EtcdSurvey::take(hosts, &survey, None, timing.unwrap_or(Timing::Relaxed))
        });
        let had_secrets = files.resources().iter().any(|r| r.has_data(&self.node));
        let backup_keys = had_secrets.then(|| BackupKeys::prepare(hosts, &survey));
        self.plan_from(&survey, etcd.transpose()?.as_ref(), backup_keys.flatten())?
            .bound(hosts)
    }

    /// The disk and the metadata device that were named for a volume.
    fn replacements(&self, resource: &Resource, volume: &VolumeView) -> [Option<&Path>; 2] {
        let is_store = volume.number == u32::from(resource.volume);
        [&self.disks, &self.meta_disks].map(|all| {
            all.get(&resource.name)
                .filter(|_| is_store)
                .map(PathBuf::as_path)
        })
    }

    pub(crate) fn plan_from(
        &self,
        survey: &Survey,
        etcd: Option<&EtcdSurvey>,
        backup_keys: Option<BackupKeys>,
    ) -> Result<Plan<'static>> {
        let (node, local) = (self.node.as_str(), survey.local());
        if local.name == node {
            return Err(usage(format!("{node} cannot replace itself"))
                .remedy("run the command on a surviving node"));
        }
        let mut plan = Plan::new(REPLACE_NODE, None);
        plan.require_all_nodes(survey);
        if plan.is_refused() {
            return Ok(plan);
        }
        let target = survey.node(node)?;
        let mut change = Change::of(survey);
        change.require_applied(&mut plan, Some(node), &|_| {});
        let files = change.local().clone();
        let mut resources = files.placement()?.resources;
        resources.retain(|resource| resource.nodes.contains_key(node));
        if let Some(name) = self
            .disks
            .keys()
            .chain(self.meta_disks.keys())
            .find(|name| {
                !resources
                    .iter()
                    .any(|r| r.name == **name && r.has_data(node))
            })
        {
            return Err(usage(format!(
                "{node} has no replica of a resource `{name}`"
            )));
        }
        for new in change.nodes.iter_mut().filter(|n| n.node.name == node) {
            new.new = files.adapted_to(&new.node.config.files, None)?;
        }
        plan.require_software(target);
        check_controllers(&mut plan, survey, &resources, target);

        let mut disks = Disks::new(target, self.erase.as_ref());
        let mut sources = Vec::new();
        for (resource, secret) in resources.iter().zip(&survey.secrets) {
            let name = &resource.name;
            let Some((active, drbd)) = survivor(&mut plan, survey, resource, node) else {
                continue;
            };
            sources.push((resource, active));
            if !drbd.connected_to(node) {
                rotate_secret(&mut change, name, secret)?;
            } else if target.drbd(name).is_none() {
                plan.finding(Finding::error(
                    Code::PeerConnected,
                    name,
                    format!("another machine is still connected as {node}"),
                    "shut the old machine down first",
                ));
            }
            for volume in &files.drbd_view(name, node)?.volumes {
                let [disk, meta_disk] = self.replacements(resource, volume);
                Replica {
                    resource,
                    volume,
                    survivor: drbd,
                    disk,
                    meta_disk,
                    same_machine: false,
                }
                .plan(&mut plan, &mut disks, &mut change)?;
            }
        }
        change.supply(node);
        // A tiebreaker needs no secrets.
        if resources.iter().any(|r| r.has_data(node)) {
            plan.act(
                node,
                "copy-files",
                "copy the other configuration files and credentials that it lacks",
                Action::CopyFiles,
            );
        }
        plan.exchange_keys(survey);
        let last = change.next();
        change.add_to(&mut plan, Activation::Reload);
        etcd.into_iter()
            .for_each(|etcd| etcd.replace_member(&mut plan, node));
        let needs_watchdog = |r: &Resource| {
            r.has_data(node)
                && r.automatic
                    .as_ref()
                    .is_some_and(|a| a.watchdog != Watchdog::Off)
        };
        if target.inventory.units.is_some() && resources.iter().any(needs_watchdog) {
            plan.call(
                node,
                "set-up-watchdog",
                "set up a watchdog",
                call::SetUpWatchdog,
            );
        }
        if resources
            .iter()
            .any(|r| r.engine() == Some(EngineKind::Etcd) && r.has_data(node))
        {
            plan.act(
                node,
                "enroll",
                "bind the node's name in etcd to this machine",
                Action::call(call::Enroll),
            );
        }
        for (resource, active) in &sources {
            plan.join(&resource.name, active, node);
        }
        plan.enable_units(target, local.inventory.units.clone().unwrap_or_default());
        // Before the wait for the resync, which gives up the lock of the configuration.
        if let Some(keys) = backup_keys {
            keys.replace(&mut plan, last.next());
        }
        if let Some(etcd) = etcd {
            replace_etcd_authority(&mut plan, etcd, last)?;
        }
        let has_password =
            |r: &Resource| r.has_data(node) && matches!(r.fence, Fence::Agent { .. });
        if resources.iter().any(has_password) {
            plan.finding(Finding::warning(
                Code::MachineUnusable,
                node,
                "the old machine has the password of the fence devices",
                "unless its disks are wiped, change it there, and repeat `failover enable fencing ...`",
            ));
        }
        for (resource, active) in sources
            .iter()
            .filter(|(resource, _)| self.wait && resource.has_data(node))
        {
            plan.wait_sync(&resource.name, active, node);
        }
        plan.preflight(node);
        Ok(plan)
    }
}

fn check_controllers(
    plan: &mut Plan<'_>,
    survey: &Survey,
    resources: &[Resource],
    target: &NodeSurvey,
) {
    let node = &target.name;
    if !target.inventory.has_agent && resources.iter().any(|r| r.needs_agent(node)) {
        plan.finding(Finding::error(
            Code::ProgramMissing,
            node,
            "it lacks failover-agent",
            "run `apt install ./ha-failover-agent_*.deb` there",
        ));
    }
    if resources
        .iter()
        .any(|r| survey.pacemaker.contains_key(&r.name))
    {
        plan.finding(Finding::warning(
                Code::PacemakerDecides,
                node,
                "its membership in Pacemaker is not restored",
                "afterwards install pacemaker and ha-failover-ocf there, copy /etc/corosync from this node, and start both services",
            ));
    }
}

/// Gives a resource a secret that the old machine does not know.
fn rotate_secret(change: &mut Change<'_>, resource: &str, secret: &str) -> Result<()> {
    change.edit(|files| {
        files.edit_drbd(resource, |document, head| {
            let net = [head, "net"];
            if document.get(&net, "cram-hmac-alg").is_none() {
                document.set(&net, "cram-hmac-alg", "sha256")?;
            }
            document.set(&net, "shared-secret", secret)
        })
    })
}
