//! What the operations on containers have in common.

use ha_failover::facts::ContainerFacts;
use ha_failover::{Code, Facts, Finding, Result};
use toml_edit::{ArrayOfTables, Item, Table};

use crate::error::failed;
use crate::host::Host;
use crate::plan::Plan;
use crate::protocol::Call;
use crate::survey::{NodeSurvey, Survey};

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

/// Refuses to take a container's files from the host, or from a running container that is not among the `stopped`.
pub(crate) fn refuse_running_users(
    plan: &mut Plan<'_>,
    active: &Host,
    (resource, name): (&str, &str),
    stopped: &[String],
) -> Result<()> {
    let facts: Facts = active.call(&Call::Facts {
        resource: resource.to_owned(),
        removing: Some(name.to_owned()),
    })?;
    for user in facts.data_users.iter().flatten() {
        let runs = |name: &String| facts.containers.get(name).is_some_and(|it| it.running());
        let remedy = match &user.container {
            Some(other) if stopped.contains(other) || !runs(other) => continue,
            Some(other) => format!(
                "run `failover stop-container {resource} {other}` first, and start it afterwards"
            ),
            None => "unmount it, or end that process, first".to_owned(),
        };
        let problem = format!("its data is in use: {user}");
        plan.finding(Finding::error(
            Code::ContainerDataInUse,
            format!("container {name}"),
            problem,
            remedy,
        ));
    }
    Ok(())
}

/// The `[[resource.container]]` tables. An inline array is converted.
pub(crate) fn container_tables(resource: &mut Table) -> Result<&mut ArrayOfTables> {
    const KEY: &str = "container";
    if !resource.contains_array_of_tables(KEY) {
        let inline = resource
            .remove(KEY)
            .and_then(|item| item.into_array_of_tables().ok());
        resource.insert(KEY, Item::ArrayOfTables(inline.unwrap_or_default()));
    }
    resource[KEY]
        .as_array_of_tables_mut()
        .ok_or_else(|| failed("the placement's containers cannot be edited"))
}

pub(crate) fn is_named(table: &Table, name: &str) -> bool {
    table.get("name").and_then(Item::as_str) == Some(name)
}

/// Removes a container from a resource's table.
pub(crate) fn unregister(resource: &mut Table, container: &str) -> Result<()> {
    let containers = container_tables(resource)?;
    let own = containers.iter().find(|table| is_named(table, container));
    let inherited = own
        .and_then(|table| table.get("after")?.as_array().cloned())
        .unwrap_or_default();
    containers.retain(|table| !is_named(table, container));
    for after in containers
        .iter_mut()
        .filter_map(|table| table.get_mut("after").and_then(Item::as_array_mut))
    {
        let before = after.len();
        after.retain(|other| other.as_str() != Some(container));
        // It still starts after those that the removed container waited for.
        let waited = after.len() < before;
        for name in inherited
            .iter()
            .filter_map(|name| name.as_str())
            .filter(|_| waited)
        {
            if after.iter().all(|other| other.as_str() != Some(name)) {
                after.push(name);
            }
        }
    }
    Ok(())
}
