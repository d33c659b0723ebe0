//! What creating and removing a container have in common.

use ha_failover::{Code, Facts, Finding, Result};
use toml_edit::{ArrayOfTables, Item, Table};

use crate::error::failed;
use crate::plan::Plan;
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
