//! Distributes an edited configuration.

use ha_failover::{Code, Finding, Result};

use crate::change::{Activation, Change, NodeChange};
use crate::hosts::Hosts;
use crate::plan::Plan;

/// Puts one node's placement and DRBD configuration into effect on all nodes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Apply {
    /// The node whose files count. By default it is this one, unless it is behind.
    pub from: Option<String>,
}

impl Apply {
    /// Validates the files on all nodes and plans their distribution.
    ///
    /// # Errors
    ///
    /// If the files cannot be read or parsed, or another change holds their lock.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut plan = Plan::new("apply", None);
        let mut change = Change::begin(hosts)?;
        let source = match &self.from {
            Some(node) => {
                hosts.get(node)?;
                change.nodes.iter().find(|n| n.host.name() == node)
            }
            None => default_source(&change, &mut plan),
        };
        let Some(source) = source else {
            return Ok(plan);
        };
        let (name, files) = (source.host.name(), source.found.files.clone());
        files.placement()?;
        files.drbd_config()?;
        let applied = source
            .found
            .applied
            .as_ref()
            .map(|applied| applied.files.clone());

        // The source was edited in place. A peer has the version before that, even if the record is
        // missing or predates changes that were copied by hand.
        let has_previous = |n: &&NodeChange<'_>| {
            n.host.name() != name
                && change.ahead_of(n.host.name()).is_none()
                && n.old.placement().is_ok()
                && n.old.drbd_config().is_ok()
        };
        let previous = match change.nodes.iter().find(has_previous) {
            Some(peer) => peer
                .old
                .adapted_to(applied.as_ref().unwrap_or(&files), None)?,
            None => applied.clone().unwrap_or_else(|| files.clone()),
        };
        for node in &mut change.nodes {
            if node.host.name() == name {
                node.old = previous.clone();
            } else {
                node.new = files.adapted_to(&node.found.files, applied.as_ref())?;
            }
        }
        change.add_to(&mut plan, Activation::Reload)?;
        Ok(plan)
    }
}

/// Chooses the source so that no change is silently reverted.
fn default_source<'c, 'a>(
    change: &'c Change<'a>,
    plan: &mut Plan<'_>,
) -> Option<&'c NodeChange<'a>> {
    let is_edited = |n: &NodeChange<'_>| {
        n.found
            .applied
            .as_ref()
            .is_some_and(|applied| applied.files != n.found.files)
    };
    let local = &change.nodes[0];
    let here = local.host.name();
    let (code, other, problem) = match change.ahead_of(here) {
        Some(ahead)
            if (!is_edited(local) || local.found.is_pending())
                && change.ahead_of(ahead.host.name()).is_none() =>
        {
            return Some(ahead);
        }
        Some(ahead) => (
            Code::NodeBehind,
            ahead,
            "it has a change that this node missed, and this node has changes of its own",
        ),
        None => match change.nodes.iter().find(|n| is_edited(n)) {
            Some(edited) if !is_edited(local) && !local.found.is_pending() => (
                Code::PlacementDiffers,
                edited,
                "its files were edited, and this node's were not",
            ),
            _ => return Some(local),
        },
    };
    let other = other.host.name();
    plan.finding(Finding::error(code, other, problem, format!("choose the files to keep: `failover apply --from {other}` or `failover apply --from {here}`")));
    None
}
