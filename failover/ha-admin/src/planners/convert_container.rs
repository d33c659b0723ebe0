//! Gives a container a root file system that can have snapshots and backups.

use ha_failover::{Code, Finding, Request, Result};

use crate::action::Action;
use crate::plan::Plan;
use crate::planners::containers::{active_store, placed_container, refuse_running_users};
use crate::planners::survey::Survey;
use crate::protocol::{Conversion, call};
use crate::session::hosts::Hosts;

const OPERATION: &str = "convert-container";

/// Converts a root file system that is a plain directory or an overlay to a subvolume. The container is stopped meanwhile.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConvertContainer {
    /// The resource.
    pub resource: String,
    /// The container.
    pub name: String,
}

impl ConvertContainer {
    /// Names the container.
    #[must_use]
    pub fn new(resource: &str, name: &str) -> Self {
        ConvertContainer {
            resource: resource.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Inspects the nodes and plans the remaining steps.
    ///
    /// # Errors
    ///
    /// If the resource is unknown, a node cannot be inspected, or the root file system is not in the lxcpath.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let (survey, Self { resource, name }) = (Survey::take(hosts)?, self);
        survey
            .local()
            .config
            .files
            .placement()?
            .resource(resource)?;
        let mut plan = Plan::new(OPERATION, Some(resource));
        let Some((active, facts)) = active_store(&mut plan, &survey, resource) else {
            return Ok(plan);
        };
        let Some(container) = placed_container(&mut plan, facts, name) else {
            return Ok(plan);
        };
        if plan.is_refused() {
            return Ok(plan);
        }
        let (node, names) = (&active.name, || (resource.clone(), name.clone()));
        let (conversion, was_interrupted): (Conversion, bool) = {
            let (resource, name) = names();
            hosts
                .get(node)?
                .call(call::InspectRoot { resource, name })?
        };
        let should_run = !container.kept_stopped || was_interrupted;
        let start = || Action::operate(resource, Request::start_container(name));
        if conversion == Conversion::Needed {
            refuse_running_users(&mut plan, hosts.get(node)?, (resource, name), true, &[])?;
            if should_run {
                plan.undo(
                    node,
                    "start-container",
                    format!("start container {name}"),
                    start(),
                );
                let stop = Action::operate(resource, Request::stop_container(name));
                plan.act(
                    node,
                    "stop-container",
                    format!("stop container {name}"),
                    stop,
                );
            }
            let (text, (resource, name)) = (
                format!("copy the files of {name} into a subvolume"),
                names(),
            );
            plan.call(
                node,
                "convert-root",
                text,
                call::ConvertRoot {
                    resource,
                    name,
                    should_run,
                },
            );
            plan.checkpoint();
        }
        match (conversion, should_run) {
            (Conversion::Needed | Conversion::Unfinished, true) => plan.act(
                node,
                "start-container",
                format!("start container {name}"),
                start(),
            ),
            (_, false) => plan.finding(Finding::warning(
                Code::ContainerState,
                format!("container {name}"),
                "it is kept stopped, and stays so",
                format!("if it should run, use `failover start-container {resource} {name}`"),
            )),
            _ => {}
        }
        if conversion != Conversion::Done {
            let (resource, name) = names();
            plan.call(
                node,
                "delete-former-root",
                "delete the former root file system",
                call::DeleteFormerRoot { resource, name },
            );
        }
        plan.bound(hosts)
    }
}
