//! How a node's configuration relates to what is in effect, and to that of the other nodes.

use ha_failover::Resource;
use ha_failover::placement::differences;

use crate::model::files::Files;
use crate::planners::survey::{NodeSurvey, Survey};

impl Survey {
    /// A node that recorded `node` as unreachable during a change.
    pub(crate) fn missed_by(&self, node: &str) -> Option<&NodeSurvey> {
        self.nodes
            .iter()
            .find(|other| other.config.behind.contains(node))
    }

    /// A node that has applied a later configuration than `node` has.
    pub(crate) fn ahead_of(&self, node: &NodeSurvey) -> Option<&NodeSurvey> {
        let is_later = |other: &&NodeSurvey| {
            let Some((applied, theirs)) =
                other.config.applied.as_ref().zip(other.config.generation())
            else {
                return false;
            };
            // A record that release 0.2.1 stored has no generation, and an interrupted change leaves only the files.
            let has_it = [node.config.settled(), &node.config.files]
                .into_iter()
                .chain(node.config.applied.iter().map(|a| &a.files));
            node.config
                .generation()
                .is_none_or(|ours| theirs.descends_from(ours))
                && !has_it
                    .into_iter()
                    .any(|files| files.has_same_settings(&applied.files))
        };
        self.missed_by(&node.name)
            .or_else(|| self.nodes.iter().find(is_later))
    }

    /// A node that has applied another configuration, of which neither is known to be the later one.
    pub(crate) fn diverged_from(&self, node: &NodeSurvey) -> Option<&NodeSurvey> {
        self.nodes.iter().find(|other| {
            let applied = node
                .config
                .applied
                .as_ref()
                .zip(other.config.applied.as_ref());
            let differs = applied.is_some_and(|(ours, theirs)| {
                !(ours.pending || theirs.pending || ours.files.has_same_settings(&theirs.files))
                    && (ours.generation.is_none() || ours.generation != theirs.generation)
            });
            differs
                && !node.config.files.has_same_settings(&other.config.files)
                && self.ahead_of(node).is_none()
                && self.ahead_of(other).is_none()
        })
    }

    /// Whether the running resources show that a node's files were edited.
    pub(crate) fn shows_an_edit(&self, node: &NodeSurvey) -> bool {
        self.unapplied(node, &|_| {}).is_some()
            || node.facts.values().any(|f| !f.differs_offline.is_empty())
    }

    /// The files that a node works with. Its record may predate changes that were copied and reloaded by hand.
    pub(crate) fn in_effect<'n>(&self, node: &'n NodeSurvey) -> &'n Files {
        match &node.config.applied {
            Some(applied) if self.shows_an_edit(node) => &applied.files,
            _ => node.config.settled(),
        }
    }

    /// The first setting in a node's files that is not in effect. `ignore` removes what does not count from a resource.
    pub(crate) fn unapplied(
        &self,
        node: &NodeSurvey,
        ignore: &dyn Fn(&mut Resource),
    ) -> Option<String> {
        node.config
            .files
            .resources()
            .into_iter()
            .find_map(|mut resource| {
                let drift = node
                    .facts
                    .get(&resource.name)
                    .and_then(|facts| facts.drift.first());
                let in_use = self
                    .active(&resource.name)
                    .and_then(|(_, facts)| facts.store.as_ref());
                let is_in_use = |resource: &Resource| {
                    in_use.is_none_or(|record| {
                        differences(&resource.canonical(), &record.placement).is_empty()
                    })
                };
                let is_edited = !is_in_use(&resource) && {
                    ignore(&mut resource);
                    !is_in_use(&resource)
                };
                let name = &resource.name;
                drift
                    .map(|drift| format!("`{}` of {name} in drbd.conf", drift.setting))
                    .or_else(|| is_edited.then(|| format!("the placement of {name}")))
            })
    }
}
