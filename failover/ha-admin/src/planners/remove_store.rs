//! Removes an empty store from the cluster.

use ha_failover::placement::EngineKind;
use ha_failover::{Code, Facts, Finding, Request, Resource, Result};
use toml_edit::Item;

use crate::action::Action;
use crate::model::container_tables::is_named;
use crate::model::files::{Files, has_settings};
use crate::model::named::backup_settings;
use crate::model::units::backup_timers;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change, Stage};
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

const OPERATION: &str = "remove-store";

/// Takes a store without containers down, and removes its configuration, timers and records from all nodes.
///
/// Its disks and its backups are left as they are. The agents keep protecting the other stores.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RemoveStore {
    /// The resource.
    pub resource: String,
}

impl RemoveStore {
    /// Names the store.
    #[must_use]
    pub fn new(resource: &str) -> Self {
        RemoveStore {
            resource: resource.to_owned(),
        }
    }

    /// Inspects the nodes and plans the remaining steps.
    ///
    /// # Errors
    ///
    /// If the resource is unknown, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let (mut survey, name) = (Survey::take(hosts)?, &self.resource);
        survey.read_named(hosts, [backup_settings(name)])?;
        // An interrupted run may have removed it from this node's files.
        let mut versions = survey
            .nodes
            .iter()
            .flat_map(|node| node.config.settled().resources());
        let resource = match versions.find(|it| it.name == *name) {
            Some(resource) => resource,
            None => survey
                .local()
                .config
                .files
                .placement()?
                .resource(name)?
                .clone(),
        };
        let mut plan = Plan::new(OPERATION, Some(name));
        plan.require_all_nodes(&survey);
        if !plan.is_refused() {
            require_removable(&mut plan, hosts, &survey, &resource)?;
        }
        if !plan.is_refused() {
            take_down(&mut plan, &survey, &resource);
            unregister(&mut plan, &survey, &resource)?;
        }
        plan.bound(hosts)
    }
}

fn require_removable(
    plan: &mut Plan<'_>,
    hosts: &Hosts,
    survey: &Survey,
    resource: &Resource,
) -> Result<()> {
    let (name, all) = (&resource.name, survey.local().config.settled().resources());
    let mut refuse = |code, problem: String, remedy: &str| {
        plan.finding(Finding::error(code, name, problem, remedy))
    };
    let has_other = |node: &&String| {
        all.iter()
            .any(|it| it.name != *name && it.nodes.contains_key(*node))
    };
    if let Some(node) = resource.nodes.keys().find(|node| !has_other(node)) {
        let remedy = "to end the cluster, run `failover disable automatic` and `failover hand-back`, and remove the packages";
        refuse(
            Code::OtherResources,
            format!("it is the only store of {node}"),
            remedy,
        );
    }
    if let Some(managed) = survey.pacemaker.get(name) {
        refuse(
            Code::PacemakerDecides,
            format!("Pacemaker manages it as {}", managed.id),
            "delete that resource first",
        );
    }
    for source in all.iter().map(|it| &it.name) {
        let is_readable =
            |(_, facts): &(_, &Facts)| facts.drbd.iter().all(|it| it.suspended.is_none());
        let Some((active, _)) = survey.active(source).filter(is_readable) else {
            continue;
        };
        let resource = source.clone();
        let moves = hosts
            .get(&active.name)?
            .call(call::OutgoingMoves { resource })?;
        for (container, to) in moves.iter().filter(|(_, to)| *to == name || source == name) {
            refuse(
                Code::OperationOpen,
                format!("the move of container {container} from {source} to {to} was interrupted"),
                &format!("run `failover move-container {source} {container} --to {to}` first"),
            );
        }
    }
    if !resource.containers.is_empty() {
        let names =
            Vec::from_iter(resource.containers.iter().map(|it| it.name.as_str())).join(", ");
        refuse(
            Code::ContainerExists,
            format!("it has containers: {names}"),
            "use `failover move-container` or `failover remove-container` first",
        );
    } else if let Some((active, facts)) = survey.active(name) {
        if facts
            .drbd
            .as_ref()
            .is_some_and(|drbd| drbd.suspended.is_some())
        {
            refuse(
                Code::IoSuspended,
                "its I/O is suspended".into(),
                "see `failover status`",
            );
            return Ok(());
        }
        let files = hosts.get(&active.name)?.call(call::StoreContents {
            resource: name.clone(),
        })?;
        if !files.is_empty() {
            let problem = format!("it still holds {}", files.join(", "));
            refuse(
                Code::MountPointNotEmpty,
                problem,
                &format!("move or delete that on {} first", active.name),
            );
        }
        let resource = name.clone();
        let holders = hosts
            .get(&active.name)?
            .call(call::StoreHolders { resource })?;
        if !holders.is_empty() {
            let problem = format!("it is in use on {}: {}", active.name, holders.join("; "));
            refuse(Code::MountHeld, problem, "end that use first");
        }
    } else {
        plan.finding(Finding::warning(
            Code::StoreNotMounted,
            name,
            "it is not mounted, so it may still hold files",
            "they stay on its disks, which are not erased",
        ));
    }
    Ok(())
}

/// Each step leaves the store less managed than before, so a failure is resumed and not rolled back.
fn take_down(plan: &mut Plan<'_>, survey: &Survey, resource: &Resource) {
    let name = &resource.name;
    // The active node comes last, so that no standby is left to take over.
    let mut members = Vec::from_iter(
        survey
            .nodes
            .iter()
            .filter(|node| node.facts.contains_key(name)),
    );
    members.sort_by_key(|node| node.is_active(name));
    let managed = || {
        members
            .iter()
            .filter(|node| resource.needs_agent(&node.name))
    };
    for node in managed() {
        let (text, resource) = (format!("take {name} from the agents"), name.clone());
        plan.call(
            &node.name,
            "release-store",
            text,
            call::ReleaseStore { resource },
        );
    }
    for node in managed().filter(|_| resource.engine() == Some(EngineKind::Etcd)) {
        let forget = call::Forget {
            resource: name.clone(),
            etcd_is_gone: false,
        };
        plan.call(
            &node.name,
            "forget",
            format!("delete the record of {name} in etcd"),
            forget,
        );
    }
    members
        .iter()
        .for_each(|node| plan.disable_units(node, backup_timers(name)));
    if let Some((active, _)) = survey.active(name) {
        plan.act(
            &active.name,
            "stop",
            format!("unmount {name}"),
            Action::operate(name, Request::Stop),
        );
    }
    for node in members.iter().rev() {
        plan.act(
            &node.name,
            "down",
            format!("take {name} down"),
            Action::operate(name, Request::Down),
        );
    }
    plan.checkpoint();
    for code in [Code::Serving, Code::AgentDecides] {
        plan.waive(code, name);
    }
}

fn unregister(plan: &mut Plan<'_>, survey: &Survey, resource: &Resource) -> Result<()> {
    let (name, mut change) = (&resource.name, Change::of(survey));
    change.require_applied(plan, None, &|_| {});
    change.edit(|files| remove_from(files, name))?;
    change.write(backup_settings(name), None);
    change.add_with(plan, Activation::Reload, &|plan, stage| {
        let members = survey
            .nodes
            .iter()
            .filter(|node| resource.nodes.contains_key(&node.name));
        for node in members.filter(|_| stage == Stage::Reloaded) {
            let (text, resource) = (format!("delete the records of {name}"), name.clone());
            plan.call(
                &node.name,
                "delete-records",
                text,
                call::DeleteRecords { resource },
            );
        }
    });
    Ok(())
}

fn remove_from(files: &mut Files, name: &str) -> Result<()> {
    let mut document = files.document()?;
    match document.get_mut("resource") {
        Some(Item::ArrayOfTables(tables)) => tables.retain(|table| !is_named(table, name)),
        Some(Item::Value(toml_edit::Value::Array(tables))) => tables.retain(|it| {
            it.as_inline_table().and_then(|it| it.get("name")?.as_str()) != Some(name)
        }),
        _ => {}
    }
    files.placement = document.to_string();
    let Some(path) = files
        .drbd_config()?
        .resource(name)
        .map(|it| it.location().file)
    else {
        return Ok(());
    };
    files.edit_drbd(name, |document, head| document.remove(&[], head).map(drop))?;
    // A file with nothing but comments goes too, unless an `include` names it exactly.
    let mut without = files.clone();
    let text = without.drbd.remove(&path).unwrap_or_default();
    if !has_settings(&text) && without.drbd_config().is_ok() {
        *files = without;
    }
    Ok(())
}
