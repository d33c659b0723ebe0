//! The production checklist, evaluated on all nodes.

mod items;

use std::fmt;

use ha_failover::{ExitStatus, Placement, Result};
use serde::Serialize;

use crate::base::error::usage;
use crate::ensemble::Machine;
use crate::model::examination::Tick;
use crate::planners::enable::etcd::is_managed;
use crate::protocol::call;
use crate::session::hosts::Hosts;
use items::WitnessState;
pub use items::{ChecklistItem, ItemState};

/// What a cluster needs before it goes into production.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Checklist {
    /// The items.
    pub items: Vec<ChecklistItem>,
}

impl Checklist {
    /// Examines all nodes. Takes no lock, and changes nothing.
    ///
    /// # Errors
    ///
    /// If the placement is invalid, or this node cannot be examined.
    pub fn evaluate(hosts: &Hosts) -> Result<Self> {
        let placement = Placement::load(hosts.placement_path())?;
        let mut silent = Vec::from_iter(
            hosts
                .unreachable()
                .iter()
                .map(|(node, e)| (node.clone(), e.chain())),
        );
        let mut nodes = Vec::new();
        for host in hosts.iter() {
            let (name, is_local) = (host.name().to_owned(), host.destination().is_none());
            match host.call(call::Examine { doctor: is_local }) {
                Ok(examination) => nodes.push((name, examination)),
                Err(e) if is_local => return Err(e),
                Err(e) => silent.push((name, e.chain())),
            }
        }
        let has_members = placement.resources.iter().any(is_managed);
        let witness = has_members
            .then(|| examine_witness(hosts, &placement))
            .flatten();
        Ok(Checklist {
            items: items::judge(&placement.resources, &nodes, &silent, witness.as_ref()),
        })
    }

    /// Records on all reachable nodes that a person has checked these items today.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Usage`](ha_failover::ErrorKind::Usage) without a name, or for an item that the program checks itself;
    /// and if a node cannot record it.
    pub fn tick(hosts: &Hosts, items: &[String], by: &str) -> Result<()> {
        if let Some(item) = items
            .iter()
            .find(|it| !items::BY_HAND.contains(&it.as_str()))
        {
            let problem = format!(
                "`{}` is no item that a person checks",
                node_ops::shown(item)
            );
            return Err(
                usage(problem).remedy(format!("name any of: {}", items::BY_HAND.join(", ")))
            );
        }
        if by.trim().is_empty() {
            return Err(usage("the name is empty").remedy("say with --by who has checked it"));
        }
        let tick = Tick {
            by: by.trim().to_owned(),
            at: ha_core::clock::wall_clock(),
        };
        let call = call::Tick(items.iter().map(|it| (it.clone(), tick.clone())).collect());
        hosts.iter().try_for_each(|host| host.call(call.clone()))
    }

    fn count(&self, state: ItemState) -> usize {
        self.items.iter().filter(|item| item.state == state).count()
    }

    /// [`ExitStatus::Degraded`] while an item is open.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        if self.count(ItemState::Open) == 0 {
            ExitStatus::Done
        } else {
            ExitStatus::Degraded
        }
    }
}

fn examine_witness(hosts: &Hosts, placement: &Placement) -> Option<WitnessState> {
    let own = Machine::Node(hosts.local().name().to_owned())
        .inspect(hosts)
        .ok()?;
    let is_node = |name: &str| placement.resources.iter().any(|r| r.has_data(name));
    let (name, at) = own.members.into_iter().find(|(name, _)| !is_node(name))?;
    let facts = Machine::Other(at.ip().to_string()).inspect(hosts);
    Some((name, facts.map(|facts| facts.is_enabled)))
}

impl fmt::Display for Checklist {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ChecklistItem {
            text,
            state,
            details,
            ..
        } in &self.items
        {
            let state = match state {
                ItemState::Open => "OPEN",
                ItemState::NotCheckable => "check",
                ItemState::Done => "done",
            };
            writeln!(f, "{state:6} {text}")?;
            details
                .iter()
                .try_for_each(|line| writeln!(f, "         {}", node_ops::shown(line)))?;
        }
        let [done, open, unknown] = [ItemState::Done, ItemState::Open, ItemState::NotCheckable]
            .map(|state| self.count(state));
        write!(f, "{done} done, {open} open, {unknown} for you to check")?;
        let unticked = self
            .items
            .iter()
            .filter(|it| it.state == ItemState::NotCheckable && it.details.is_empty());
        let names = Vec::from_iter(
            unticked
                .map(|it| it.item)
                .filter(|it| items::BY_HAND.contains(it)),
        );
        if names.is_empty() {
            return Ok(());
        }
        write!(
            f,
            "\nonce you have, run `failover checklist --tick {} --by NAME`",
            names.join(",")
        )
    }
}
