//! Plans the part of a change that concerns DRBD's addresses and peers.

use drbd_conf::NodeView;
use ha_failover::{Code, Finding};

use super::{Change, NodeChange};
use crate::action::Action;
use crate::plan::Plan;
use crate::protocol::call;

/// A resource whose connections must be made anew.
pub(super) struct Rewiring {
    resource: String,
    /// The nodes on which it is up, the active one last.
    nodes: Vec<String>,
}

fn same_connections(a: &NodeView, b: &NodeView) -> bool {
    a.peers
        .iter()
        .map(|p| (&p.name, &p.paths))
        .eq(b.peers.iter().map(|p| (&p.name, &p.paths)))
}

impl Change<'_> {
    pub(super) fn rewirings(&self, plan: &mut Plan<'_>) -> Vec<Rewiring> {
        let mut all = Vec::new();
        for resource in self.local().resources() {
            let name = &resource.name;
            let members = || {
                self.nodes
                    .iter()
                    .filter(|n| resource.nodes.contains_key(&n.node.name))
            };
            let changes = |n: &NodeChange<'_>| {
                let [old, new] =
                    [&n.old, &n.new].map(|files| files.drbd_view(name, &n.node.name).ok());
                // The files may have been copied by hand.
                n.node
                    .facts
                    .get(name)
                    .is_some_and(|facts| !facts.differs_offline.is_empty())
                    || old
                        .zip(new)
                        .is_some_and(|(old, new)| !same_connections(&old, &new))
            };
            let (mut up, down): (Vec<_>, Vec<_>) =
                members().partition(|n| n.node.drbd(name).is_some());
            if !up.iter().any(|n| changes(n)) {
                continue;
            }
            for (node, unreachable) in self
                .survey
                .unreachable
                .iter()
                .filter(|(node, _)| resource.nodes.contains_key(*node))
            {
                // A peer that is down gets the new addresses later.
                if up.iter().any(|n| {
                    n.node
                        .drbd(name)
                        .is_some_and(|drbd| drbd.connected_to(node))
                }) {
                    plan.finding(unreachable.clone());
                }
            }
            for NodeChange { node, .. } in down {
                plan.finding(Finding::warning(
                    Code::NotConnected,
                    &node.name,
                    format!("{name} is down there"),
                    format!("afterwards run `failover prepare {name}` there"),
                ));
            }
            let differs = |n: &&&NodeChange<'_>| {
                n.node
                    .drbd(name)
                    .is_some_and(|drbd| drbd.differs_kib().is_some())
            };
            if let Some(NodeChange { node, .. }) = up.iter().find(differs) {
                plan.finding(Finding::error(
                    Code::OutOfSync,
                    &node.name,
                    format!("the replicas of {name} differ, and a new connection would overwrite one of them"),
                    format!("repair that first: see `failover verify {name} --last`"),
                ));
            }
            up.sort_by_key(|n| n.node.is_active(name));
            all.push(Rewiring {
                resource: name.clone(),
                nodes: up.iter().map(|n| n.node.name.clone()).collect(),
            });
        }
        all
    }
}

impl Rewiring {
    fn reconnect(&self) -> Action {
        Action::call(call::Reconnect {
            resource: self.resource.clone(),
        })
    }

    pub(super) fn add_rollback(&self, plan: &mut Plan<'_>) {
        for node in self.nodes.iter().rev() {
            plan.undo(
                node,
                "reconnect",
                format!("restore the connections of {}", self.resource),
                self.reconnect(),
            );
        }
    }

    pub(super) fn add_steps(&self, plan: &mut Plan<'_>) {
        let resource = &self.resource;
        for node in &self.nodes {
            plan.act(
                node,
                "reconnect",
                format!("change the connections of {resource}"),
                self.reconnect(),
            );
        }
        for node in &self.nodes {
            let peers = self
                .nodes
                .iter()
                .filter(|peer| *peer != node)
                .cloned()
                .collect();
            let action = Action::AwaitConnected {
                resource: resource.clone(),
                peers,
            };
            plan.act(
                node,
                "await-connected",
                format!("wait until {resource} is connected"),
                action,
            );
        }
    }
}
