//! Checks drbd.conf against the placement, and the kernel module.

use crate::base::finding::Code;
use crate::model::action::Action;
use crate::model::facts::{ConfProblem, Role};
use crate::placement::listed;
use crate::planner::{Planner, QUICK};

impl Planner<'_> {
    pub(in crate::planner) fn drbd_conf(&mut self) {
        let facts = self.facts;
        let conf = &facts.conf;
        let path = conf.path.display().to_string();
        match &conf.problem {
            Some(ConfProblem::Unusable(text)) => {
                self.error(
                    Code::DrbdConfUnusable,
                    path,
                    text,
                    "correct the file at that position",
                );
                return;
            }
            Some(ConfProblem::NoResource(text)) => {
                self.error(
                    Code::DrbdConfNoResource,
                    path,
                    text,
                    format!(
                        "add resource {} to drbd.conf or correct the placement",
                        self.name()
                    ),
                );
                return;
            }
            Some(ConfProblem::NoSuchNode(text)) => {
                self.error(
                    Code::DrbdConfNoSuchNode,
                    path,
                    text,
                    "the names after `on` must be what `uname -n` prints on each node",
                );
                return;
            }
            None => {}
        }
        self.same_nodes(&path);
        if !self.resource.has_data(&facts.node) {
            return;
        }
        let Some(volume) = conf.volumes.get(&self.resource.volume) else {
            let has: Vec<_> = conf.volumes.keys().map(u16::to_string).collect();
            self.error(
                Code::PlacementDisagreesWithDrbdConf,
                &path,
                format!(
                    "{} has no volume {}; it has {}",
                    self.name(),
                    self.resource.volume,
                    has.join(", ")
                ),
                "correct `volume` in the placement",
            );
            return;
        };
        let mut others = volume.peer_minors.iter();
        if let Some((peer, theirs)) = others.find(|(_, theirs)| **theirs != volume.minor) {
            self.warn(
                Code::DrbdConfAdvice,
                &path,
                format!(
                    "{} is minor {} here and {theirs} on {peer}",
                    self.name(),
                    volume.minor
                ),
                "use the same minor on all nodes, or never refer to the device by its number",
            );
        }
        if conf.two_primaries {
            self.error(
                Code::DrbdConfPromotes,
                &path,
                "allow-two-primaries is on",
                "remove it: mounting Btrfs on two nodes corrupts it",
            );
        }
        if !conf.become_primary_on.is_empty() {
            self.warn(
                Code::DrbdConfPromotes,
                &path,
                format!("become-primary-on {}: DRBD's own boot script would promote without asking the peer", conf.become_primary_on.join(" ")),
                "remove it and keep drbd.service off; this tool promotes",
            );
        }
        for (number, _) in facts.backing.iter().filter(|(_, b)| b.may_skip_log) {
            self.warn(
                Code::ActivityLogMayBeSkipped,
                self.name(),
                format!(
                    "volume {number}: DRBD 9 metadata with room for one peer: after a role \
                     change, writes may bypass the activity log; if this node then fails, {} \
                     can silently miss them",
                    self.peer()
                ),
                "create the metadata again with room for two (`drbdadm create-md --max-peers 2`), on one node at a time, and let it resync; a module that emulates DRBD 8.4 must be replaced first",
            );
        }
        // One line for all of them: remarks that matter for a plan have findings of their own.
        let remarks = conf.advice.len();
        if remarks > 0 {
            self.warn(
                Code::DrbdConfAdvice,
                &path,
                format!("{remarks} remark{}", if remarks == 1 { "" } else { "s" }),
                "it works as it is; `doctor` lists them",
            );
        }
        if let Some(protocol) = conf.protocol.as_ref().filter(|p| *p != "C") {
            self.warn(
                Code::WeakPromise,
                &path,
                format!("protocol {protocol}: an acknowledged write may exist on this node only"),
                "use protocol C if no acknowledged write may be lost",
            );
        }
    }

    /// Checks that drbd.conf and the placement name the same nodes.
    fn same_nodes(&mut self, path: &str) {
        let facts = self.facts;
        let (node, peers) = (&facts.node, &facts.conf.peers);
        let placed: Vec<&String> = self.resource.nodes.keys().filter(|n| *n != node).collect();
        let connected: Vec<&String> = peers.keys().collect();
        if !connected.is_empty() && connected != placed {
            let evidence = match (&connected[..], &placed[..]) {
                ([theirs], [peer]) => format!(
                    "the peer of {node} is `{theirs}` in drbd.conf and `{peer}` in the placement"
                ),
                _ => format!(
                    "{node} is connected to {} in drbd.conf, and the placement has {}",
                    listed(&connected),
                    listed(&placed)
                ),
            };
            self.error(
                Code::PlacementDisagreesWithDrbdConf,
                path,
                evidence,
                "use the same names in both files",
            );
        }
    }

    /// Checks that drbd.conf and the placement give each node the same address.
    pub(in crate::planner) fn same_addresses(&mut self) {
        let facts = self.facts;
        if facts.conf.problem.is_some() {
            return;
        }
        let (node, peers) = (&facts.node, &facts.conf.peers);
        let path = &facts.conf.path.display().to_string();
        let address = |node: &str| self.resource.nodes.get(node).map(|n| n.address.to_string());
        let mut ours: Vec<_> = peers.values().filter_map(|p| p.address.as_ref()).collect();
        ours.sort_unstable();
        ours.dedup();
        let mut differ = Vec::new();
        if let (Some(placed), Some(first)) = (address(node), ours.first())
            && !ours.contains(&&placed)
        {
            differ.push((node, *first, placed));
        }
        // A node with a separate link to each other node has several addresses.
        if ours.len() == 1 {
            let theirs = peers
                .iter()
                .filter_map(|(n, p)| Some((n, p.peer_address.as_ref()?, address(n)?)));
            differ.extend(theirs.filter(|(_, address, placed)| *address != placed));
        }
        for (node, address, placed) in differ {
            self.error(
                Code::PlacementDisagreesWithDrbdConf,
                path,
                format!(
                    "{node} has the address {address} in drbd.conf and {placed} in the placement"
                ),
                "use the same address in both files",
            );
        }
    }

    /// Checks the module, for requests that configure.
    pub(in crate::planner) fn module(&mut self) {
        let module = &self.facts.module;
        self.check_helper_installed();
        if !module.loaded {
            return;
        }
        if let Some(helper) = self.other_helper() {
            let wanted = module.wanted_helper.display();
            let name = self.name();
            let runs = self
                .facts
                .drbd
                .as_ref()
                .is_some_and(|d| d.role == Role::Primary || d.primary_peer().is_some());
            // drbd-utils has the module loaded at each boot, with drbdadm as its helper.
            let managed =
                self.facts.ledger.owner.is_some() || !self.facts.ledger.backing.is_empty();
            if !runs && (managed || self.facts.strangers.is_empty()) {
                let helper = module.wanted_helper.clone();
                self.step(Action::SetHelper { helper }, QUICK);
                return;
            }
            let remedy = if runs {
                format!(
                    "{name} is active: run `failover adopt {name}` on {} nodes, the active \
                     node first; it sets the helper without downtime",
                    if self.others().len() > 1 {
                        "all"
                    } else {
                        "both"
                    }
                )
            } else {
                let others = match &self.facts.strangers[..] {
                    [] => String::new(),
                    others => format!(
                        " (then the handlers of {} are no longer called as drbd.conf says)",
                        others.join(", ")
                    ),
                };
                format!(
                    "first run `printf %s {wanted} > /sys/module/drbd/parameters/usermode_helper`{others}, then this command again; if {helper} must stay, name it in the placement as local.usermode_helper"
                )
            };
            self.error(
                Code::ModuleHelperDiffers,
                "module drbd",
                format!(
                    "DRBD was loaded before, and the kernel calls {helper} for its handlers, not {wanted}"
                ),
                remedy,
            );
        }
    }

    /// The program that the kernel calls for its handlers, if it is the wrong one.
    pub(in crate::planner) fn other_helper(&self) -> Option<String> {
        let module = &self.facts.module;
        let wanted = module.wanted_helper.as_os_str();
        module.helper.clone().filter(|h| wanted != h.as_str())
    }

    pub(in crate::planner) fn check_helper_installed(&mut self) {
        let module = &self.facts.module;
        if !module.wanted_helper.as_os_str().is_empty()
            && self
                .facts
                .missing_programs
                .iter()
                .any(|p| module.wanted_helper.as_os_str() == p.as_str())
        {
            self.error(
                Code::ProgramMissing,
                module.wanted_helper.display().to_string(),
                "DRBD's usermode helper is missing",
                "install it beside `failover`, or name it in the placement by local.usermode_helper",
            );
        }
    }
}
