//! Changes the limits and the health check of a container while it runs.

use ha_failover::{Code, Finding, Result};
use toml_edit::value;

use crate::model::container_tables::{container_tables, is_named};
use crate::model::limits::Limits;
use crate::model::ready::ReadyCheck;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::containers::{active_store, placed_container};
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::call;
use crate::session::hosts::Hosts;

const OPERATION: &str = "set-container";

/// Changes a container's limits and its health check, without a restart.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SetContainer {
    /// The resource.
    pub resource: String,
    /// The container.
    pub name: String,
    /// Its new limits.
    pub limits: Limits,
    /// Its new health check. A running container must pass it.
    pub ready: Option<ReadyCheck>,
}

impl SetContainer {
    /// Names the container, and changes nothing yet.
    #[must_use]
    pub fn new(resource: &str, name: &str) -> Self {
        SetContainer {
            resource: resource.to_owned(),
            name: name.to_owned(),
            limits: Limits::default(),
            ready: None,
        }
    }

    /// Inspects the nodes and plans the change.
    ///
    /// # Errors
    ///
    /// If the resource is unknown, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let (survey, Self { resource, name, .. }) = (Survey::take(hosts)?, self);
        let placement = survey.local().config.files.placement()?;
        let placed = placement
            .resource(resource)?
            .containers
            .iter()
            .find(|it| it.name == *name);
        let mut plan = Plan::new(OPERATION, Some(resource));
        let active = active_store(&mut plan, &survey, resource);
        let Some((active, facts)) =
            active.filter(|(_, facts)| placed_container(&mut plan, facts, name).is_some())
        else {
            return Ok(plan);
        };
        if let Some(refusal) = facts.retired_original(name) {
            plan.finding(refusal);
        }
        if let Some(ready) = &self.ready {
            let ready = ready.to_toml(placed.and_then(|it| Some(it.addresses.first()?.ip)));
            let mut change = Change::of(&survey);
            change.require_applied(&mut plan, None, &|_| {});
            change.edit(|files| {
                files.edit_resource(resource, |table| {
                    let own = container_tables(table)?
                        .iter_mut()
                        .filter(|it| is_named(it, name));
                    own.for_each(|table| match &ready {
                        Some(ready) => table["ready"] = value(ready.clone()),
                        None => _ = table.remove("ready"),
                    });
                    Ok(())
                })
            })?;
            change.add_to(&mut plan, Activation::Reload);
        }
        plan.set_limits(&survey, active, (resource, name), self.limits);
        plan.bound(hosts)
    }
}

impl Plan<'_> {
    /// Has every replica check that it can enforce the limits, because the container could not start there otherwise.
    pub(crate) fn set_limits(
        &mut self,
        survey: &Survey,
        active: &NodeSurvey,
        (resource, name): (&str, &str),
        limits: Limits,
    ) {
        if limits.is_empty() {
            return;
        }
        let (resource, name) = (resource.to_owned(), name.to_owned());
        for node in survey
            .nodes
            .iter()
            .filter(|it| it.facts.contains_key(&resource))
        {
            let (resource, name) = (resource.clone(), name.clone());
            self.check(
                &node.name,
                call::CheckLimits {
                    resource,
                    name,
                    limits,
                },
            );
        }
        for node in survey
            .unreachable
            .keys()
            .filter(|_| limits.memory.is_some() || limits.cpus.is_some())
        {
            let problem = "it is not known whether it has cgroup v2, which the limits need";
            self.finding(Finding::warning(
                Code::NodeNotReached,
                node,
                problem,
                "check `failover status` when it is back",
            ));
        }
        let text = format!("set the limits of {name}: {limits}");
        self.call(
            &active.name,
            "set-limits",
            text,
            call::SetLimits {
                resource,
                name,
                limits,
            },
        );
    }
}
