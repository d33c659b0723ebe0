//! Distributes an edited configuration.

use std::path::Path;

use ha_failover::{Code, Finding, Remedy, Result, Subcommand};

use crate::model::files::Files;
use crate::model::named::{NOTIFY, digest};
use crate::plan::Plan;
use crate::planners::change::{Activation, Change, NodeChange};
use crate::planners::enable::monitoring::restart_statusd;
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::APPLY;
use crate::session::hosts::Hosts;

/// Puts one node's placement and DRBD configuration into effect on all nodes, with the files that they name.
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
        let mut survey = Survey::take(hosts)?;
        survey.read_named(hosts, [])?;
        self.plan_from(&survey)?.bound(hosts)
    }

    pub(crate) fn plan_from(&self, survey: &Survey) -> Result<Plan<'static>> {
        let mut plan = Plan::new(APPLY, None);
        let source = match self
            .from
            .as_deref()
            .map(|node| survey.node(node))
            .transpose()?
        {
            Some(source) => source,
            None => match default_source(survey) {
                Ok(source) => source,
                Err(finding) => {
                    plan.finding(*finding);
                    return Ok(plan);
                }
            },
        };
        let mut change = Change::of(survey);
        for NodeChange { node, old, .. } in &mut change.nodes {
            old.clone_from(survey.in_effect(node));
        }
        let mut files = source.config.files.clone();
        let resources = files.placement()?.resources;
        let config = files.drbd_config()?;
        let applied = source.config.applied.as_ref().map(|applied| &applied.files);

        // The source was edited in place. A peer has the version before that, even if the record is
        // missing or predates changes that were copied by hand.
        let has_previous = |n: &&NodeChange<'_>| {
            n.node.name != source.name
                && survey.ahead_of(n.node).is_none()
                && n.old.placement().is_ok()
                && n.old.drbd_config().is_ok()
        };
        let previous = match change.nodes.iter().find(has_previous) {
            Some(peer) => peer.old.adapted_to(applied.unwrap_or(&files), None)?,
            None => applied.unwrap_or(&files).clone(),
        };
        for resource in resources
            .iter()
            .filter(|r| config.resource(&r.name).is_some())
        {
            // drbdadm of 8.4 cannot read a node id.
            if resource
                .nodes
                .keys()
                .all(|node| survey.node(node).is_ok_and(|node| node.inventory.drbd9))
            {
                files.pin_node_ids(resource, &previous)?;
            }
        }
        for NodeChange { node, old, new, .. } in &mut change.nodes {
            if node.name == source.name {
                (*old, *new) = (previous.clone(), files.clone());
            } else {
                *new = files.adapted_to(&node.config.files, applied)?;
            }
        }
        change.distribute(&mut plan, source);
        // The source's own file may have been edited.
        let is_new = |node: &&NodeChange<'_>| {
            let last = node
                .node
                .named
                .common
                .get(Path::new(NOTIFY))
                .and_then(|version| version.digest);
            digest(node.file(NOTIFY)) != last
        };
        let restarts = Vec::from_iter(change.nodes.iter().filter(is_new).map(|change| change.node));
        change.add_to(&mut plan, Activation::Full);
        restarts
            .into_iter()
            .for_each(|node| restart_statusd(&mut plan, node));
        Ok(plan)
    }
}

/// Whether a node's files were edited. Without a record, only an edit that differs from what is in effect shows.
/// With a damaged record, they may have been.
fn is_edited(survey: &Survey, node: &NodeSurvey) -> bool {
    let config = &node.config;
    match &config.applied {
        Some(applied) => !applied.accounts_for(&config.files),
        None => config.is_record_damaged || survey.shows_an_edit(node),
    }
}

/// Chooses the source so that no change is silently reverted.
fn default_source(survey: &Survey) -> Result<&NodeSurvey, Box<Finding>> {
    let local = survey.local();
    let refuse = |code, other: &NodeSurvey, source: &NodeSurvey, problem: &str| {
        let (other, source) = (&other.name, &source.name);
        let choices = [other, source].map(|node| Remedy::new(Subcommand::Apply, &["--from", node]));
        let [theirs, ours] = &choices;
        let remedy = format!("choose the files to keep: `{theirs}` or `{ours}`");
        let mut finding = Finding::error(code, other, problem, remedy);
        finding.remedies.extend(choices);
        Err(finding.into())
    };
    let has_own_edit = |node: &NodeSurvey| is_edited(survey, node) && !node.config.is_pending();
    let source = match (survey.missed_by(&local.name), survey.ahead_of(local)) {
        (Some(ahead), _) if !has_own_edit(local) && survey.missed_by(&ahead.name).is_none() => {
            ahead
        }
        (Some(ahead), _) => {
            return refuse(
                Code::NodeBehind,
                ahead,
                local,
                "it has a change that this node missed, and this node has changes of its own",
            );
        }
        (None, Some(ahead)) => {
            return refuse(
                Code::NodeBehind,
                ahead,
                local,
                "it has applied a later configuration than this node has",
            );
        }
        (None, None) => local,
    };
    if let Some(other) = survey.diverged_from(source) {
        return refuse(
            Code::PlacementDiffers,
            other,
            source,
            "it has applied another configuration, and neither follows from the other",
        );
    }
    let name = &source.name;
    let (files, applied) = (&source.config.files, source.config.applied.as_ref());
    // A node without a usable placement has nothing to lose.
    for other in survey.nodes.iter().filter(|n| {
        n.name != source.name && (n.config.applied.is_some() || n.config.files.placement().is_ok())
    }) {
        let theirs = &other.config.files;
        let is_kept = match other.config.applied {
            Some(_) => files
                .adapted_to(theirs, applied.map(|a| &a.files))
                .is_ok_and(|new: Files| new == *theirs),
            None => files.has_same_settings(theirs),
        };
        let problem = match (
            is_edited(survey, source) || source.config.is_pending(),
            is_edited(survey, other),
        ) {
            _ if is_kept => continue,
            _ if other.config.is_record_damaged => format!(
                "its files differ from those of {name}, and its record of the applied configuration is damaged"
            ),
            // Without a record, the files of a node that is behind only look edited.
            _ if other.config.applied.is_none() && survey.ahead_of(other).is_some() => continue,
            (false, true) if other.config.is_pending() => {
                format!("it has the files of an interrupted change, and {name} has not")
            }
            (false, true) => format!("its files were edited, and those of {name} were not"),
            (true, true) if !other.config.is_pending() => {
                format!("its files and those of {name} have different edits")
            }
            (false, false) if applied.is_none() && other.config.applied.is_none() => {
                format!("its files differ from those of {name}, and nothing shows which are newer")
            }
            _ => continue,
        };
        return refuse(Code::PlacementDiffers, other, source, &problem);
    }
    Ok(source)
}
