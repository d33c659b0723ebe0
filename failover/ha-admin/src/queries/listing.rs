//! Lists the containers of all stores, as their active nodes see them.

use std::fmt;

use ha_core::human;
use ha_core::model::records::backups::BackupState;
use ha_failover::facts::ContainerState;
use ha_failover::{ExitStatus, Placement, Result};
use serde::Serialize;

use crate::model::listed_container::ListedContainer;
use crate::protocol::call;
use crate::session::hosts::Admin;

/// The containers of a cluster.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ContainerList {
    /// The containers, in the order of the placement.
    pub containers: Vec<ListedContainer>,
    /// Why the state of some is unknown.
    pub problems: Vec<String>,
}

impl ContainerList {
    /// Asks the active node of each resource, or of `only` that one. Takes no lock, and changes nothing.
    ///
    /// # Errors
    ///
    /// If the placement is invalid or lacks that resource, and those of [`Admin::connect`].
    pub fn gather(admin: &Admin, only: Option<&str>) -> Result<Self> {
        let mut placement = Placement::load(&admin.placement)?;
        only.map(|name| placement.resource(name)).transpose()?;
        let resources = &mut placement.resources;
        resources.retain(|it| only.is_none_or(|name| it.name == name));
        let hosts = admin.connect_unless(&[], &|here| {
            let is_here = |name| here.active(name).is_ok_and(|active| active.is_some());
            resources.iter().all(|it| is_here(&it.name))
        })?;
        let (mut containers, mut problems) = (Vec::new(), Vec::new());
        for resource in resources.iter() {
            let name = &resource.name;
            let listed =
                hosts
                    .active(name)
                    .map_err(|e| e.chain())
                    .and_then(|active| match active {
                        Some(host) => host
                            .call(call::ListContainers {
                                resource: name.clone(),
                            })
                            .map(Some)
                            .map_err(|e| e.chain()),
                        None => match hosts
                            .unreachable()
                            .iter()
                            .find(|(node, _)| resource.has_data(node))
                        {
                            Some((_, error)) => Err(error.chain()),
                            None => Ok(None),
                        },
                    });
            let state = listed.is_ok().then_some(ContainerState::Stopped);
            let listed: Option<Vec<_>> = listed
                .inspect_err(|why| problems.push(format!("{name}: {why}")))
                .ok()
                .flatten();
            containers.extend(listed.unwrap_or_else(|| {
                let placed = resource.containers.iter().map(|it| ListedContainer {
                    name: it.name.clone(),
                    resource: name.clone(),
                    state: state.clone(),
                    ..ListedContainer::default()
                });
                placed.collect()
            }));
        }
        Ok(ContainerList {
            containers,
            problems,
        })
    }

    /// [`ExitStatus::CannotTell`] if the state of some containers is unknown.
    #[must_use]
    pub fn exit_status(&self) -> ExitStatus {
        if self.problems.is_empty() {
            ExitStatus::Done
        } else {
            ExitStatus::CannotTell
        }
    }
}

impl ListedContainer {
    fn cells(&self) -> [String; 10] {
        let or_dash = |text: Option<String>| {
            text.filter(|it| !it.is_empty())
                .unwrap_or_else(|| "-".to_owned())
        };
        let state = match &self.state {
            Some(ContainerState::Stopped) if self.kept_stopped => "kept stopped".to_owned(),
            Some(state) if self.unplaced => format!("{state}, not placed"),
            state => state
                .as_ref()
                .map_or("unknown".to_owned(), |it| it.to_string()),
        };
        let addresses = Vec::from_iter(self.usage.addresses.iter().map(ToString::to_string));
        let age = self
            .backup_age_s
            .map(|age| format!("{} ago", human::seconds(age)));
        let backup = self.backup.map(|state| match (state, age) {
            (BackupState::Incomplete, Some(age)) => format!("{age}, incomplete"),
            (BackupState::TooOld, Some(age)) => format!("{age}, too old"),
            (_, Some(age)) => age,
            (BackupState::Unknown, None) => "unknown".to_owned(),
            (_, None) => "none".to_owned(),
        });
        let [memory, cpus, disk] = self.usage.cells();
        [
            self.name.clone(),
            self.resource.clone(),
            or_dash(self.node.clone()),
            state,
            or_dash(
                self.healthy
                    .map(|is| if is { "healthy" } else { "failing" }.to_owned()),
            ),
            or_dash(Some(addresses.join(","))),
            memory,
            cpus,
            disk,
            or_dash(backup),
        ]
    }
}

impl fmt::Display for ContainerList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = [
            "NAME",
            "STORE",
            "NODE",
            "STATE",
            "HEALTH",
            "ADDRESSES",
            "MEMORY",
            "CPUS",
            "DISK",
            "BACKUP",
        ];
        let rows = self.containers.iter().map(ListedContainer::cells);
        let rows = Vec::from_iter([head.map(str::to_owned)].into_iter().chain(rows));
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        let widths = Vec::from_iter((0..head.len()).map(width));
        let lines = rows.iter().map(|row| {
            let cells = row
                .iter()
                .zip(&widths)
                .map(|(cell, width)| format!("{cell:width$}"));
            Vec::from_iter(cells).join("  ").trim_end().to_owned()
        });
        f.write_str(&Vec::from_iter(lines).join("\n"))
    }
}
