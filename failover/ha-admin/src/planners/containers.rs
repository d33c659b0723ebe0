//! What the operations on containers have in common.

use ha_core::remedy::{Subcommand as Run, advice};
use ha_failover::facts::ContainerFacts;
use ha_failover::{Code, Facts, Finding, Result, Severity};

use crate::plan::Plan;
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::call;
use crate::session::host::Host;

/// Finds the node on which the store is mounted and writable, or refuses the plan.
pub(crate) fn active_store<'s>(
    plan: &mut Plan<'_>,
    survey: &'s Survey,
    resource: &str,
) -> Option<(&'s NodeSurvey, &'s Facts)> {
    let active = survey.active(resource).filter(|(_, facts)| {
        facts
            .mount
            .store
            .as_ref()
            .is_some_and(|store| !store.read_only)
            && facts
                .drbd
                .as_ref()
                .is_some_and(|drbd| drbd.suspended.is_none())
    });
    if active.is_none() {
        plan.require_all_nodes(survey);
        plan.finding(Finding::error(
            Code::StoreNotMounted,
            resource,
            "no reachable node has its store mounted and writable",
            format!("see `failover status {resource}`"),
        ));
    }
    active
}

/// Finds a container of the placement, or refuses the plan.
pub(crate) fn placed_container<'f>(
    plan: &mut Plan<'_>,
    facts: &'f Facts,
    name: &str,
) -> Option<&'f ContainerFacts> {
    let container = facts.containers.get(name);
    if container.is_none() {
        let placed = Vec::from_iter(facts.containers.keys().map(String::as_str)).join(", ");
        plan.finding(Finding::error(
            Code::ContainerMissing,
            format!("container {name}"),
            format!("the placement of {} has no such container", facts.resource),
            format!("it has: {placed}"),
        ));
    }
    container
}

/// Refuses to take a container's files, or `only_root` those of its root file system, from the host or from a running
/// container that is not among the `stopped`.
pub(crate) fn refuse_running_users(
    plan: &mut Plan<'_>,
    active: &Host,
    (resource, name): (&str, &str),
    only_root: bool,
    stopped: &[String],
) -> Result<()> {
    let facts = active.call(call::Facts {
        resource: resource.to_owned(),
        removing: Some(name.to_owned()),
        only_root,
    })?;
    for user in facts.data_users.iter().flatten() {
        let runs = |name: &String| facts.containers.get(name).is_some_and(|it| it.running());
        let remedy = match &user.container {
            Some(other) if stopped.contains(other) || !runs(other) => continue,
            Some(other) => advice!(
                "run {} first, and start it afterwards",
                Run::StopContainer.of(resource).with(other)
            ),
            None => "unmount it, or end that process, first".into(),
        };
        let problem = format!("its data is in use: {user}");
        plan.finding(Finding::new(
            Severity::Error,
            Code::ContainerDataInUse,
            format!("container {name}"),
            problem,
            remedy,
        ));
    }
    Ok(())
}
