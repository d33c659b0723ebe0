//! The facts from which administrative operations are planned.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ha_failover::facts::{Drbd, Role};
use ha_failover::{Code, ErrorKind, Facts, Finding, Result, pacemaker};

use crate::base::error::{refusal, usage};
use crate::base::random;
use crate::model::blueprint::ContainerHost;
use crate::model::named::NamedFiles;
use crate::protocol::{DiskInfo, Inventory, NodeConfig, call};
use crate::session::host::Host;
use crate::session::hosts::Hosts;

/// A device, and a slot if it is shared.
pub(crate) type Device = (PathBuf, Option<u32>);

/// The state of all nodes, read under their configuration locks.
pub(crate) struct Survey {
    pub(crate) placement_path: PathBuf,
    /// The reachable nodes, the local one first.
    pub(crate) nodes: Vec<NodeSurvey>,
    /// The others, each with the refusal that it causes.
    pub(crate) unreachable: BTreeMap<String, Finding>,
    /// The resources that Pacemaker manages.
    pub(crate) pacemaker: BTreeMap<String, Managed>,
    /// The id of a new generation.
    pub(crate) id: String,
    /// Unused shared secrets: one for each resource, and one more.
    pub(crate) secrets: Vec<String>,
}

pub(crate) struct Managed {
    pub(crate) id: String,
    /// The nodes on which Pacemaker leaves it alone.
    pub(crate) paused: Vec<String>,
}

pub(crate) struct NodeSurvey {
    pub(crate) name: String,
    /// The ssh destination; `None` for the local node.
    pub(crate) destination: Option<String>,
    /// Why its `ssh` entry in the placement did not work, if an earlier entry did.
    pub(crate) login_error: Option<String>,
    pub(crate) config: NodeConfig,
    pub(crate) inventory: Inventory,
    /// By resource. A node whose files are invalid has none.
    pub(crate) facts: BTreeMap<String, Facts>,
    /// What follows is filled in only for the operations that need it.
    pub(crate) disks: BTreeMap<Device, Result<DiskInfo, Finding>>,
    pub(crate) offers: ContainerHost,
    pub(crate) named: NamedFiles,
    /// Whether it can resolve the local node's name.
    pub(crate) resolves_local: bool,
}

impl NodeSurvey {
    fn take(host: &Host, config: NodeConfig) -> Result<Self> {
        let mut facts = BTreeMap::new();
        for resource in config
            .files
            .resources()
            .iter()
            .filter(|r| r.nodes.contains_key(host.name()))
        {
            match host.facts(&resource.name) {
                Err(e) if e.kind() == ErrorKind::Peer => return Err(e),
                found => facts.extend(found.map(|found| (resource.name.clone(), found))),
            }
        }
        Ok(NodeSurvey {
            name: host.name().to_owned(),
            destination: host.destination().map(str::to_owned),
            login_error: host.login_error.clone(),
            config,
            inventory: host.call(call::Inventory)?,
            facts,
            disks: BTreeMap::new(),
            offers: ContainerHost::default(),
            named: NamedFiles::default(),
            resolves_local: true,
        })
    }

    pub(crate) fn drbd(&self, resource: &str) -> Option<&Drbd> {
        self.facts.get(resource)?.drbd.as_ref()
    }

    pub(crate) fn has_enabled(&self, unit: &str) -> bool {
        self.inventory
            .units
            .iter()
            .any(|units| units.contains(unit))
    }

    pub(crate) fn is_active(&self, resource: &str) -> bool {
        self.drbd(resource)
            .is_some_and(|drbd| drbd.role == Role::Primary)
    }
}

impl Survey {
    /// The locks are held until `hosts` is dropped.
    pub(crate) fn take(hosts: &Hosts) -> Result<Self> {
        // A common order prevents a deadlock between two administrators.
        let by_name: BTreeMap<_, _> = hosts.iter().map(|host| (host.name(), host)).collect();
        let mut configs = BTreeMap::new();
        for (name, host) in by_name {
            configs.insert(name, host.call(call::ReadConfig)?);
        }
        let survey = |host: &Host| Some(NodeSurvey::take(host, configs.remove(host.name())?));
        let nodes: Vec<_> = hosts.iter().filter_map(survey).collect::<Result<_>>()?;
        let unreachable = hosts.unreachable().iter();
        let resources = nodes[0].config.files.resources();
        let managed = |resource: &ha_failover::Resource| {
            let (name, id) = (&resource.name, pacemaker::instance(&resource.name)?);
            let paused = resource
                .nodes
                .keys()
                .filter(|node| pacemaker::is_paused(name, node))
                .cloned()
                .collect();
            Some((name.clone(), Managed { id, paused }))
        };
        Ok(Survey {
            placement_path: hosts.placement_path().to_owned(),
            unreachable: unreachable
                .map(|(node, e)| (node.clone(), refusal(Code::NodeNotReached, node, e)))
                .collect(),
            pacemaker: resources.iter().filter_map(managed).collect(),
            id: random::shared_secret()?[..16].to_owned(),
            secrets: (0..=resources.len())
                .map(|_| random::shared_secret())
                .collect::<Result<_>>()?,
            nodes,
        })
    }

    /// Adds what a device of a node holds.
    pub(crate) fn inspect_disk(
        &mut self,
        hosts: &Hosts,
        node: &str,
        path: &Path,
        slot: Option<u32>,
    ) -> Result<()> {
        let Some(surveyed) = self.nodes.iter_mut().find(|n| n.name == node) else {
            return Ok(());
        };
        let info = match hosts.get(node)?.call(call::InspectDisk {
            path: path.to_owned(),
            slot,
        }) {
            Err(e) if e.kind() == ErrorKind::Peer => return Err(e),
            info => info.map_err(|e| refusal(Code::DiskUnusable, node, &e)),
        };
        surveyed.disks.insert((path.to_owned(), slot), info);
        Ok(())
    }

    /// Adds the files that any node's configuration names, and `more`.
    pub(crate) fn read_named(
        &mut self,
        hosts: &Hosts,
        more: impl IntoIterator<Item = PathBuf>,
    ) -> Result<()> {
        let mut paths = BTreeSet::from_iter(more);
        // A later node may name a file that an earlier one has too.
        for _ in 0..2 {
            for (node, host) in self.nodes.iter_mut().zip(hosts.iter()) {
                if node.named.contents.is_empty() || !node.named.contents.keys().eq(&paths) {
                    node.named = host.call(call::ReadNamedFiles(paths.clone()))?;
                    paths.extend(node.named.contents.keys().cloned());
                }
            }
        }
        Ok(())
    }

    /// The reachable nodes that have a replica.
    pub(crate) fn data_nodes(&self) -> Vec<&NodeSurvey> {
        let resources = self.local().config.files.resources();
        self.nodes
            .iter()
            .filter(|node| resources.iter().any(|r| r.has_data(&node.name)))
            .collect()
    }

    pub(crate) fn local(&self) -> &NodeSurvey {
        &self.nodes[0]
    }

    pub(crate) fn node(&self, name: &str) -> Result<&NodeSurvey> {
        self.nodes
            .iter()
            .find(|node| node.name == name)
            .ok_or_else(|| match self.unreachable.get(name) {
                Some(finding) => ha_failover::Error::new(ErrorKind::Peer, finding.evidence.clone())
                    .remedy(finding.remedy.clone()),
                None => usage(format!("the placement has no node `{name}`")),
            })
    }

    /// The node on which a resource is Primary, and its facts.
    pub(crate) fn active(&self, resource: &str) -> Option<(&NodeSurvey, &Facts)> {
        let node = self.nodes.iter().find(|node| node.is_active(resource))?;
        Some((node, node.facts.get(resource)?))
    }
}
