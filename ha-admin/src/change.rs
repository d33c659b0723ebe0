//! Changes the configuration of all nodes as one transaction.

use std::collections::{BTreeMap, BTreeSet};

use ha_failover::{Code, Finding, Result, Severity};

use crate::diff;
use crate::error::refusal;
use crate::files::Files;
use crate::host::Host;
use crate::hosts::Hosts;
use crate::plan::Plan;
use crate::protocol::{Call, NodeConfig};
use crate::steps::call;

/// Plans an edit of each node's files: validation, installation, reload and rollback.
///
/// `edit` must leave files that it has already edited as they are. Unreachable nodes are recorded
/// as behind.
///
/// # Errors
///
/// If a node's files cannot be read or are locked, and those of `edit`.
pub fn edit<'a>(
    plan: &mut Plan<'a>,
    hosts: &'a Hosts,
    edit: impl FnMut(&mut Files) -> Result<()>,
) -> Result<()> {
    let mut change = Change::begin(hosts)?;
    change.require_current(plan, None);
    change.edit(edit)?;
    change.add_to(plan, Activation::Reload)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activation {
    /// Reload the kernel and the agents.
    Reload,
    /// Later steps put the files into effect.
    Deferred,
}

/// One node's part of a change.
pub(crate) struct NodeChange<'a> {
    pub(crate) host: &'a Host,
    pub(crate) found: NodeConfig,
    /// What a rollback restores.
    pub(crate) old: Files,
    pub(crate) new: Files,
}

pub(crate) struct Change<'a> {
    hosts: &'a Hosts,
    /// The reachable nodes, the local one first.
    pub(crate) nodes: Vec<NodeChange<'a>>,
}

impl<'a> Change<'a> {
    /// Locks and reads the configuration of the reachable nodes.
    pub(crate) fn begin(hosts: &'a Hosts) -> Result<Self> {
        // A common order prevents a deadlock between two administrators.
        let by_name: BTreeMap<_, _> = hosts.iter().map(|host| (host.name(), host)).collect();
        let mut nodes = Vec::new();
        for host in by_name.into_values() {
            let found: NodeConfig = host.call(&Call::ReadConfig)?;
            nodes.push(NodeChange {
                host,
                old: found.settled().clone(),
                new: found.files.clone(),
                found,
            });
        }
        nodes.sort_by_key(|node| node.host.destination().is_some());
        Ok(Change { hosts, nodes })
    }

    /// The local node's files, with the edits so far.
    pub(crate) fn local(&self) -> &Files {
        &self.nodes[0].new
    }

    /// A node that has a change which `node` missed.
    pub(crate) fn ahead_of(&self, node: &str) -> Option<&NodeChange<'a>> {
        self.nodes
            .iter()
            .find(|other| other.found.behind.contains(node))
    }

    /// Refuses to build on the files of a node that is behind.
    pub(crate) fn require_current(&self, plan: &mut Plan<'_>, except: Option<&str>) {
        for name in self
            .hosts
            .iter()
            .map(Host::name)
            .filter(|name| Some(*name) != except)
        {
            if self.ahead_of(name).is_some() {
                plan.finding(Finding::error(
                    Code::NodeBehind,
                    name,
                    "it has missed a configuration change",
                    "run `failover apply` first",
                ));
            }
        }
    }

    pub(crate) fn edit(&mut self, mut edit: impl FnMut(&mut Files) -> Result<()>) -> Result<()> {
        self.nodes
            .iter_mut()
            .try_for_each(|node| edit(&mut node.new))
    }

    pub(crate) fn add_to(self, plan: &mut Plan<'a>, activation: Activation) -> Result<()> {
        self.validate(plan)?;
        let unreachable = self.hosts.unreachable();
        let changes = self.nodes.iter().any(|n| {
            n.new != n.old
                || n.new != n.found.files
                || n.found.is_pending()
                || n.found.applied.is_none()
        });
        let behind: BTreeSet<_> = unreachable
            .keys()
            .filter(|node| changes || self.ahead_of(node).is_some())
            .cloned()
            .collect();
        for (node, error) in unreachable {
            let code = if behind.contains(node) {
                Code::NodeBehind
            } else {
                Code::NodeNotReached
            };
            let mut finding = refusal(code, node, error);
            finding.severity = Severity::Warning;
            finding.remedy =
                "it keeps its old configuration; run `failover apply` when it is back".into();
            plan.finding(finding);
        }
        let reloaded = || {
            self.hosts
                .iter()
                .filter(|_| activation == Activation::Reload)
        };
        for host in reloaded().filter(|_| changes) {
            plan.on_failure(
                host.name(),
                "reload",
                "reload the previous configuration",
                call(host, Call::Reload),
            );
        }
        for NodeChange { host, old, new, .. } in self.nodes.into_iter().filter(|_| changes) {
            for (file, lines) in diff::between(&old, &new, self.hosts.placement_path()) {
                plan.difference(host.name(), file, lines);
            }
            plan.on_failure(
                host.name(),
                "restore-config",
                "restore the previous files",
                call(host, Call::Restore { old: old.clone() }),
            );
            plan.step(
                host.name(),
                "install-config",
                "write the configuration",
                call(host, Call::Install { old, new }),
            );
        }
        for host in reloaded() {
            plan.step(
                host.name(),
                "reload",
                "reload DRBD's settings, the placement and the agent",
                call(host, Call::Reload),
            );
        }
        plan.checkpoint();
        for host in self.hosts.iter() {
            plan.step(
                host.name(),
                "commit-config",
                "record the configuration as applied",
                call(
                    host,
                    Call::Commit {
                        behind: behind.clone(),
                    },
                ),
            );
        }
        Ok(())
    }

    fn validate(&self, plan: &mut Plan<'_>) -> Result<()> {
        let ours = self.local().resources();
        for NodeChange { host, old, new, .. } in &self.nodes {
            let findings: Vec<Finding> = host.call(&Call::Validate {
                old: old.clone(),
                new: new.clone(),
            })?;
            findings
                .into_iter()
                .for_each(|finding| plan.finding(finding));
            for theirs in new.resources() {
                if ours
                    .iter()
                    .any(|r| r.name == theirs.name && r.digest() != theirs.digest())
                {
                    plan.finding(Finding::error(
                        Code::PlacementDiffers,
                        &theirs.name,
                        format!("its placement on {} differs from this node's", host.name()),
                        "run `failover apply` first, on the node that has the right one",
                    ));
                }
            }
        }
        Ok(())
    }
}
