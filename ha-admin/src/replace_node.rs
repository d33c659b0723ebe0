//! Puts a freshly installed machine in the place of a lost node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ha_failover::placement::EngineKind;
use ha_failover::{Attestation, Code, Finding, Resource, Result};

use crate::change::{Activation, Change};
use crate::disk::Disks;
use crate::error::usage;
use crate::hosts::Hosts;
use crate::plan::Plan;
use crate::protocol::{Call, Inventory};
use crate::replace_disk::{Replica, survivor};
use crate::{random, steps};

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
        let (node, local) = (self.node.as_str(), hosts.local());
        if local.name() == node {
            return Err(usage(format!("{node} cannot replace itself"))
                .remedy("run the command on a surviving node"));
        }
        let mut plan = Plan::new("replace-node", None);
        steps::require_all_nodes(&mut plan, hosts);
        if plan.is_refused() {
            return Ok(plan);
        }
        let target = hosts.get(node)?;
        let mut change = Change::begin(hosts)?;
        change.require_current(&mut plan, Some(node));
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
        for new in change.nodes.iter_mut().filter(|n| n.host.name() == node) {
            new.new = files.adapted_to(&new.found.files, None)?;
        }
        let inventory = steps::require_software(&mut plan, target)?;
        self.check_controllers(&mut plan, &resources, &inventory);

        let mut disks = Disks::new(target, self.erase.as_ref());
        let mut sources = Vec::new();
        for resource in &resources {
            let name = &resource.name;
            let Some((active, drbd)) = survivor(&mut plan, hosts, resource, node)? else {
                continue;
            };
            sources.push((resource, active));
            if !drbd.connected_to(node) {
                rotate_secret(&mut change, name)?;
            } else if target.drbd(name)?.is_none() {
                plan.finding(Finding::error(
                    Code::PeerConnected,
                    name,
                    format!("another machine is still connected as {node}"),
                    "shut the old machine down first",
                ));
            }
            for volume in &files.drbd_view(name, node)?.volumes {
                let [disk, meta_disk] = [&self.disks, &self.meta_disks].map(|all| {
                    all.get(name)
                        .filter(|_| volume.number == u32::from(resource.volume))
                        .map(PathBuf::as_path)
                });
                Replica {
                    resource,
                    volume,
                    survivor: &drbd,
                    drbd9: inventory.drbd9,
                    disk,
                    meta_disk,
                    same_machine: false,
                }
                .plan(&mut plan, &mut disks, &mut change)?;
            }
        }
        plan.step(
            node,
            "copy-files",
            "copy the other configuration files and credentials",
            move |reporter| {
                steps::call(
                    target,
                    Call::WriteAuxiliaryFiles(local.call(&Call::ReadAuxiliaryFiles)?),
                )(reporter)
            },
        );
        steps::exchange_keys(&mut plan, hosts);
        change.add_to(&mut plan, Activation::Reload)?;
        if resources
            .iter()
            .any(|r| r.engine() == Some(EngineKind::Etcd) && r.has_data(node))
        {
            plan.step(
                node,
                "enroll",
                "bind the node's name in etcd to this machine",
                steps::call(target, Call::Enroll),
            );
        }
        for (resource, active) in &sources {
            steps::join(&mut plan, &resource.name, active, target);
        }
        let units = local
            .call::<Inventory>(&Call::Inventory)?
            .units
            .unwrap_or_default();
        steps::enable_units(&mut plan, target, &inventory, units);
        for (resource, active) in sources
            .iter()
            .filter(|(resource, _)| self.wait && resource.has_data(node))
        {
            steps::wait_sync(&mut plan, hosts, &resource.name, active, target);
        }
        steps::preflight(&mut plan, target);
        Ok(plan)
    }

    fn check_controllers(
        &self,
        plan: &mut Plan<'_>,
        resources: &[Resource],
        inventory: &Inventory,
    ) {
        let node = &self.node;
        if !inventory.has_agent && resources.iter().any(|r| r.needs_agent(node)) {
            plan.finding(Finding::error(
                Code::ProgramMissing,
                node,
                "it lacks failover-agent",
                "install ha-failover-agent",
            ));
        }
        if resources
            .iter()
            .any(|r| ha_failover::pacemaker::instance(&r.name).is_some())
        {
            plan.finding(Finding::warning(
                Code::PacemakerDecides,
                node,
                "its membership in Pacemaker is not restored",
                "afterwards install pacemaker and ha-failover-ocf there, copy /etc/corosync from this node, and start both services",
            ));
        }
    }
}

/// Gives a resource a secret that the old machine does not know.
fn rotate_secret(change: &mut Change<'_>, resource: &str) -> Result<()> {
    let secret = random::shared_secret()?;
    change.edit(|files| {
        files.edit_drbd(resource, |document, head| {
            let net = [head, "net"];
            if document.get(&net, "cram-hmac-alg").is_none() {
                document.set(&net, "cram-hmac-alg", "sha256")?;
            }
            document.set(&net, "shared-secret", &secret)
        })
    })
}
