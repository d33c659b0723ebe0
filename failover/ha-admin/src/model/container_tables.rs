//! Finds and edits the containers in a resource's table of the placement.

use ha_failover::Result;
use toml_edit::{ArrayOfTables, Item, Table};

use crate::base::error::failed;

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
