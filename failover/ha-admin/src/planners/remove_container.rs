//! Removes a container from the cluster.

use ha_failover::{Attestation, Code, Facts, Finding, Request, Result};

use crate::action::Action;
use crate::model::container_tables::unregister;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::containers::active_store;
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

const OPERATION: &str = "remove-container";

/// Stops a container, removes it from the placement of all nodes, and deletes its data.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RemoveContainer {
    /// The resource.
    pub resource: String,
    /// The container.
    pub name: String,
    /// Leaves its files and snapshots in the store.
    pub keep_data: bool,
    /// The consent to delete them.
    pub erase: Option<Attestation>,
}

impl RemoveContainer {
    /// Names the container. The plan is refused unless `erase` or `keep_data` is set.
    #[must_use]
    pub fn new(resource: &str, name: &str) -> Self {
        RemoveContainer {
            resource: resource.to_owned(),
            name: name.to_owned(),
            keep_data: false,
            erase: None,
        }
    }

    /// Inspects the nodes and plans the remaining steps.
    ///
    /// # Errors
    ///
    /// If the resource is unknown, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let mut survey = Survey::take(hosts)?;
        let active = survey
            .nodes
            .iter_mut()
            .find(|node| node.is_active(&self.resource));
        if let Some(active) = active.filter(|_| !self.keep_data) {
            let with_users = call::Facts {
                resource: self.resource.clone(),
                removing: Some(self.name.clone()),
                only_root: false,
            };
            active.facts.insert(
                self.resource.clone(),
                hosts.get(&active.name)?.call(with_users)?,
            );
        }
        self.plan_from(&survey)?.bound(hosts)
    }

    pub(crate) fn plan_from(&self, survey: &Survey) -> Result<Plan<'static>> {
        let name = &self.name;
        let dir = survey
            .local()
            .config
            .files
            .placement()?
            .resource(&self.resource)?
            .lxcpath
            .join(name);
        let mut plan = Plan::new(OPERATION, Some(&self.resource));
        let Some((active, facts)) = active_store(&mut plan, survey, &self.resource) else {
            return Ok(plan);
        };
        if let Some(finding) = self.obstacle(facts) {
            plan.finding(finding);
            return Ok(plan);
        }
        if let Some(refusal) = facts.retired_original(name) {
            plan.finding(refusal);
        }
        for finding in facts.data_in_use(name) {
            plan.finding(finding);
        }
        if facts.containers.contains_key(name) {
            let stop = Action::operate(&self.resource, Request::stop_container(name));
            plan.act(
                &active.name,
                "stop-container",
                format!("stop container {name}"),
                stop,
            );
            plan.checkpoint();
        }
        let mut change = Change::of(survey);
        change.require_applied(&mut plan, None, &|resource| {
            resource.containers.retain(|c| c.name != *name)
        });
        change
            .edit(|files| files.edit_resource(&self.resource, |table| unregister(table, name)))?;
        change.add_to(&mut plan, Activation::Reload);
        if self.keep_data {
            return Ok(plan);
        }
        // A node whose placement still lists the container could not start the store without it.
        plan.require_all_nodes(survey);
        let snapshots = facts
            .snapshots
            .get(name)
            .into_iter()
            .flatten()
            .map(|snapshot| format!("snapshot {}", snapshot.name));
        let data: Vec<_> = std::iter::once(dir.display().to_string())
            .chain(snapshots)
            .collect();
        plan.destroys(
            format!("container {name}"),
            data.join(", "),
            self.erase.as_ref(),
        );
        if let Some(erase) = self.erase.clone() {
            let delete = Action::operate(&self.resource, Request::remove_container(name, erase));
            plan.act(
                &active.name,
                "delete-container",
                format!("delete container {name} and its snapshots"),
                delete,
            );
        }
        Ok(plan)
    }

    fn obstacle(&self, facts: &Facts) -> Option<Finding> {
        let (name, subject) = (&self.name, format!("container {}", self.name));
        if facts.unplaced_containers.contains(name) {
            return Some(Finding::error(
                Code::ContainerNotPlaced,
                subject,
                "it is running outside the placement",
                "stop it with `lxc-stop`",
            ));
        }
        let known = facts.containers.contains_key(name)
            || facts.lxcpath.contains(name)
            || facts.snapshots.contains_key(name);
        (!known).then(|| {
            Finding::error(
                Code::ContainerMissing,
                subject,
                format!("{} has no such container", self.resource),
                format!("it has: {}", facts.lxcpath.join(", ")),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn removing_a_container_keeps_the_start_order_of_the_other_containers() {
        let container = |name: &str, after: &str| {
            format!("[[container]]\nname = \"{name}\"\nafter = [{after}]\n")
        };
        let [db, other] = [container("db", ""), container("other", "")];
        let text = [
            &db[..],
            &container("app", "\"db\""),
            &container("web", "\"app\""),
            &other,
        ]
        .concat();
        let mut placement: toml_edit::DocumentMut = text.parse().unwrap();
        unregister(&mut placement, "app").unwrap();
        assert_eq!(
            placement.to_string(),
            [db, container("web", "\"db\""), other].concat()
        );
    }
}
