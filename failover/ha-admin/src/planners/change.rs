//! Changes the configuration of all nodes as one transaction.

mod connections;
mod named;
mod standing;

use std::collections::BTreeSet;

use ha_failover::{Code, Finding, Resource, Result, Severity};

use crate::action::Action;
use crate::model::diff;
use crate::model::files::Files;
use crate::model::generation::Generation;
use crate::model::named::Contents;
use crate::plan::Plan;
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::APPLY;
use crate::protocol::call;
use crate::session::hosts::Hosts;

/// Plans an edit of each node's files: validation, installation, reload and rollback.
///
/// `edit` must leave files that it has already edited as they are. Unreachable nodes are recorded
/// as behind. The plan is refused if a node is behind, or has an edit that was not applied.
///
/// # Errors
///
/// If a node's files cannot be read or are locked, and those of `edit`.
pub fn edit<'a>(
    plan: &mut Plan<'a>,
    hosts: &'a Hosts,
    edit: impl FnMut(&mut Files) -> Result<()>,
) -> Result<()> {
    let survey = Survey::take(hosts)?;
    let mut change = Change::of(&survey);
    change.require_applied(plan, None, &|_| {});
    change.edit(edit)?;
    change.add_to(plan, Activation::Reload);
    plan.bind(hosts)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activation {
    /// Reload the kernel and the agents.
    Reload,
    /// Also change the connections. The backing devices must exist.
    Full,
    /// Later steps put the files into effect.
    Deferred,
}

/// One node's part of a change.
pub(crate) struct NodeChange<'s> {
    pub(crate) node: &'s NodeSurvey,
    /// What a rollback restores.
    pub(crate) old: Files,
    pub(crate) new: Files,
    /// The named files that change.
    written: Contents,
}

/// A point in a change at which further steps can run. If one fails, the change is rolled back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The files are in place, and not in effect yet.
    Installed,
    Reloaded,
}

pub(crate) struct Change<'s> {
    survey: &'s Survey,
    /// The reachable nodes, the local one first.
    pub(crate) nodes: Vec<NodeChange<'s>>,
}

impl<'s> Change<'s> {
    pub(crate) fn of(survey: &'s Survey) -> Self {
        let unchanged = |node: &'s NodeSurvey| NodeChange {
            node,
            old: node.config.settled().clone(),
            new: node.config.files.clone(),
            written: Contents::new(),
        };
        Change {
            survey,
            nodes: survey.nodes.iter().map(unchanged).collect(),
        }
    }

    /// An empty change that begins where this one ends.
    pub(crate) fn next(&self) -> Self {
        let after = |change: &NodeChange<'s>| NodeChange {
            node: change.node,
            old: change.new.clone(),
            new: change.new.clone(),
            written: Contents::new(),
        };
        Change {
            survey: self.survey,
            nodes: self.nodes.iter().map(after).collect(),
        }
    }

    /// Whether it leaves the placement and drbd.conf as they are.
    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.iter().all(|node| node.new == node.old)
    }

    /// The local node's files, with the edits so far.
    pub(crate) fn local(&self) -> &Files {
        &self.nodes[0].new
    }

    /// Refuses to build on files that are behind, or have an edit that the change would put into effect. See
    /// [`Survey::unapplied`] for `ignore`.
    pub(crate) fn require_applied(
        &self,
        plan: &mut Plan<'_>,
        except: Option<&str>,
        ignore: &dyn Fn(&mut Resource),
    ) {
        let survey = self.survey;
        let nodes = || {
            survey
                .nodes
                .iter()
                .filter(|node| Some(&*node.name) != except)
        };
        for node in nodes() {
            let (config, applied) = (&node.config, node.config.applied.as_ref());
            if config.is_record_damaged {
                plan.finding(Finding::error(
                    Code::PlacementDiffers,
                    &node.name,
                    "its record of the applied configuration is damaged, so its files may have an edit that was not applied",
                    "run `failover apply` first, which writes a new record",
                ));
                continue;
            }
            // The same edit on all nodes was distributed by hand.
            let is_alone =
                || nodes().any(|other| !other.config.files.has_same_drbd_settings(&config.files));
            let (code, problem) = if survey.ahead_of(node).is_some() {
                (
                    Code::NodeBehind,
                    "it has missed a configuration change".to_owned(),
                )
            } else if config.is_pending()
                && applied.is_some_and(|a| a.pending_by.as_deref() != Some(APPLY))
            {
                // Its own rerun resumes it.
                continue;
            } else if config.is_pending() {
                (
                    Code::PlacementDiffers,
                    "`failover apply` was interrupted".to_owned(),
                )
            } else if applied.is_some_and(|a| !a.files.has_same_drbd_settings(&config.files))
                && is_alone()
            {
                (
                    Code::PlacementDiffers,
                    "its drbd.conf has an edit that was not applied".to_owned(),
                )
            } else if let Some(what) = survey
                .unapplied(node, ignore)
                .filter(|_| !nodes().any(|n| n.config.is_pending()))
            {
                (
                    Code::PlacementDiffers,
                    format!("{what} differs from what is in effect"),
                )
            } else {
                continue;
            };
            plan.finding(Finding::error(
                code,
                &node.name,
                problem,
                "run `failover apply` first, or revert the edit",
            ));
        }
    }

    pub(crate) fn edit(&mut self, mut edit: impl FnMut(&mut Files) -> Result<()>) -> Result<()> {
        self.nodes
            .iter_mut()
            .try_for_each(|node| edit(&mut node.new))
    }

    pub(crate) fn add_to(self, plan: &mut Plan<'_>, activation: Activation) {
        self.add_with(plan, activation, &|_, _| {});
    }

    /// Like [`add_to`](Self::add_to). `more` adds steps at each stage.
    pub(crate) fn add_with(
        self,
        plan: &mut Plan<'_>,
        activation: Activation,
        more: &dyn Fn(&mut Plan<'_>, Stage),
    ) {
        self.validate(plan, activation);
        let survey = self.survey;
        let changes = self.nodes.iter().any(|n| {
            let config = &n.node.config;
            n.new != n.old
                || n.new != config.files
                || config.is_pending()
                || config.applied.is_none()
        });
        let behind = self.report_unreachable(plan, changes || self.writes_files());
        let generation = self.generation();
        let rewirings = if activation == Activation::Full {
            self.rewirings(plan)
        } else {
            Vec::new()
        };
        let reloaded = || {
            (self.nodes.iter().map(|change| change.node))
                .filter(|_| activation != Activation::Deferred)
        };
        rewirings
            .iter()
            .filter(|_| changes)
            .for_each(|rewiring| rewiring.add_rollback(plan));
        for node in reloaded().filter(|_| changes || self.writes_files()) {
            plan.undo(
                &node.name,
                "reload",
                "reload the previous configuration",
                Action::call(call::Reload),
            );
        }
        self.add_file_steps(plan);
        for NodeChange { node, old, new, .. } in self.nodes.iter().filter(|_| changes) {
            for (file, lines) in diff::between(old, new, &survey.placement_path) {
                plan.difference(&node.name, file, lines);
            }
            let restore = call::Restore { old: old.clone() };
            plan.undo(
                &node.name,
                "restore-config",
                "restore the previous files",
                Action::call(restore),
            );
            let operation = Some(plan.summary().operation.clone());
            let install = call::Install {
                old: old.clone(),
                new: new.clone(),
                operation,
            };
            plan.act(
                &node.name,
                "install-config",
                "write the configuration",
                Action::call(install),
            );
        }
        more(plan, Stage::Installed);
        for node in reloaded() {
            plan.act(
                &node.name,
                "reload",
                "reload DRBD's settings, the placement and the agent",
                Action::call(call::Reload),
            );
        }
        rewirings
            .iter()
            .for_each(|rewiring| rewiring.add_steps(plan));
        more(plan, Stage::Reloaded);
        self.add_commit(plan, &behind, &generation);
    }

    /// Writes named files whose predecessors have become useless. All nodes must be reachable.
    pub(crate) fn add_without_rollback(self, plan: &mut Plan<'_>) {
        for NodeChange { node, written, .. } in self.nodes.iter().filter(|n| !n.written.is_empty())
        {
            let write = call::WriteNamedFiles(written.clone());
            plan.call(
                &node.name,
                "write-files",
                "write the new credentials",
                write,
            );
        }
        let generation = self.generation();
        self.add_commit(plan, &BTreeSet::new(), &generation);
    }

    fn add_commit(self, plan: &mut Plan<'_>, behind: &BTreeSet<String>, generation: &Generation) {
        plan.checkpoint();
        let versions = self.common_versions();
        for NodeChange { node, new, .. } in self.nodes {
            let mut versions = versions.clone();
            versions.retain(|path, version| node.named.common.get(path) != Some(version));
            let commit = call::Commit {
                behind: behind.clone(),
                files: Some(new),
                generation: Some(generation.clone()),
                versions,
            };
            plan.act(
                &node.name,
                "commit-config",
                "record the configuration as applied",
                Action::call(commit),
            );
        }
    }

    /// The present one, if all nodes have it and keep their files.
    fn generation(&self) -> Generation {
        let present = self.nodes[0].node.config.generation();
        let stays = self.nodes.iter().all(|n| {
            n.node.config.generation() == present
                && n.node
                    .config
                    .applied
                    .as_ref()
                    .is_some_and(|a| a.files == n.new)
        });
        let earlier = self
            .survey
            .nodes
            .iter()
            .filter_map(|node| node.config.generation());
        present
            .filter(|_| stays)
            .cloned()
            .unwrap_or_else(|| Generation::after(earlier, &self.survey.id))
    }

    /// Returns those that will be behind.
    fn report_unreachable(&self, plan: &mut Plan<'_>, changes: bool) -> BTreeSet<String> {
        let mut behind = BTreeSet::new();
        for (node, finding) in &self.survey.unreachable {
            let mut finding = finding.clone();
            if changes || self.survey.missed_by(node).is_some() {
                behind.insert(node.clone());
                finding.code = Code::NodeBehind;
            }
            finding.severity = Severity::Warning;
            finding.remedy =
                "it keeps its old configuration; run `failover apply` when it is back".into();
            plan.finding(finding);
        }
        behind
    }

    fn validate(&self, plan: &mut Plan<'_>, activation: Activation) {
        let ours = self.local().resources();
        let resumes = self.nodes.iter().any(|n| n.node.config.is_pending());
        for NodeChange { node, old, new, .. } in &self.nodes {
            // The files of an interrupted change differ from their record anyway, so only the other nodes show an edit.
            if resumes
                && old.has_same_drbd_settings(&self.nodes[0].old)
                && !new.has_same_drbd_settings(self.local())
            {
                plan.finding(Finding::error(
                    Code::PlacementDiffers,
                    &node.name,
                    "its drbd.conf would differ from this node's, after an interrupted change or an edit",
                    "repeat the interrupted command, or revert the edit; `failover apply --from NODE` keeps that node's files",
                ));
            }
            let check_disks = activation == Activation::Full;
            plan.check(
                &node.name,
                call::Validate {
                    old: old.clone(),
                    new: new.clone(),
                    check_disks,
                },
            );
            if let Some(error) = &node.login_error {
                let remedy = format!(
                    "correct its `ssh` entry in the placement; {} still works",
                    node.destination.as_deref().unwrap_or_default()
                );
                plan.finding(Finding::error(
                    Code::NodeNotReached,
                    &node.name,
                    error,
                    remedy,
                ));
            }
            for theirs in new.resources() {
                if ours
                    .iter()
                    .any(|r| r.name == theirs.name && r.digest() != theirs.digest())
                {
                    plan.finding(Finding::error(
                        Code::PlacementDiffers,
                        &theirs.name,
                        format!("its placement on {} differs from this node's", node.name),
                        "run `failover apply` first, on the node that has the right one",
                    ));
                }
            }
        }
    }
}
