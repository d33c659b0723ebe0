//! Brings containers back from their backups: a broken one, a removed one, or all of a lost cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ha_failover::facts::ContainerState;
use ha_failover::placement::{Fence, is_plain_name};
use ha_failover::{Code, Facts, Finding, Request, Resource, Result};
use toml_edit::{Item, Table, Value, value};

use crate::action::{Action, Deferred};
use crate::base::error::{failed, refusal, usage};
use crate::model::backup_program::{Backup, Place, Record, Selection};
use crate::model::backup_settings::with_retention;
use crate::model::container_tables::{container_tables, is_named};
use crate::model::named::{NamedFile, backup_settings};
use crate::model::units::STATUSD;
use crate::model::units::backup_timers;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::containers::{active_store, refuse_running_users};
use crate::planners::enable::BackupTarget;
use crate::planners::survey::{NodeSurvey, Survey};
use crate::protocol::{Restorable, call};
use crate::session::hosts::Hosts;

const OPERATION: &str = "restore";

/// Restores containers under their own names, adds them to the placement of all nodes, and starts them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Restore {
    /// The resource.
    pub resource: String,
    /// These replace the store's containers of the same names, which are kept. Without any, all that the store lacks are
    /// restored, except those that were removed.
    pub containers: Vec<String>,
    /// As it was given to [`EnableBackups`](crate::EnableBackups); by default the target of the resource's backup settings.
    pub from: Option<BackupTarget>,
    /// The name or time of the snapshot; by default each container's newest.
    pub snapshot: Option<String>,
    /// The store that has made the backups, if that is another one.
    pub of_store: Option<String>,
    /// Restores only this file or directory into the one container, which is not stopped.
    pub path: Option<PathBuf>,
}

impl Restore {
    /// Restores what the store lacks from its own target.
    #[must_use]
    pub fn new(resource: &str) -> Self {
        Restore {
            resource: resource.to_owned(),
            containers: Vec::new(),
            from: None,
            snapshot: None,
            of_store: None,
            path: None,
        }
    }

    /// Reads the target from the active node, and plans the remaining steps.
    ///
    /// # Errors
    ///
    /// If the resource is unknown, a name is invalid, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        if let Some(name) = self.containers.iter().find(|name| !is_plain_name(name)) {
            return Err(usage(format!(
                "`{}` is not a valid container name",
                node_ops::shown(name)
            )));
        }
        if let Some(name) = self.of_store.as_ref().filter(|name| !is_plain_name(name)) {
            let name = node_ops::shown(name);
            return Err(usage(format!("`{name}` is not a valid resource name")));
        }
        if self.path.is_some() && self.containers.len() != 1 {
            return Err(usage("--path needs exactly one container"));
        }
        let (mut survey, resource) = (Survey::take(hosts)?, self.resource.clone());
        survey.read_named(hosts, [])?;
        survey
            .local()
            .config
            .files
            .placement()?
            .resource(&resource)?;
        let mut plan = Plan::new(OPERATION, Some(&resource));
        let Some((active, facts)) = active_store(&mut plan, &survey, &resource) else {
            return Ok(plan);
        };
        if plan.is_refused() {
            return Ok(plan);
        }
        for name in self.containers.iter().filter(|_| self.path.is_none()) {
            refuse_running_users(
                &mut plan,
                hosts.get(&active.name)?,
                (&resource, name),
                false,
                &self.containers,
            )?;
        }
        let containers = BTreeSet::from_iter(self.containers.iter().cloned());
        let selection = self.select(containers.into_iter().collect(), self.snapshot.clone());
        match hosts.get(&active.name)?.call(call::FindBackups {
            resource,
            selection,
        }) {
            Ok(mut found) => {
                self.find_second_instances(hosts, &survey, &mut found)?;
                self.find_used_addresses(&survey, &mut found);
                self.add_steps(&mut plan, &survey, (active, facts), found)?;
            }
            Err(error) => {
                let remedy = format!(
                    "root on {} must reach the target; --from [HOST:]/DIR names it as `enable backups --to` did",
                    active.name
                );
                plan.finding(refusal(
                    Code::RequirementMissing,
                    "the backups",
                    &error.remedy(remedy),
                ));
            }
        }
        plan.bound(hosts)
    }

    fn select(&self, containers: Vec<String>, snapshot: Option<String>) -> Selection {
        let store = self.of_store.as_ref().unwrap_or(&self.resource);
        let settings = || Place::Settings(store.clone());
        Selection {
            place: (self.from.as_ref()).map_or_else(settings, |from| from.place(store)),
            containers,
            snapshot,
        }
    }

    fn add_steps(
        &self,
        plan: &mut Plan<'_>,
        survey: &Survey,
        (active, facts): (&NodeSurvey, &Facts),
        mut found: Vec<Restorable>,
    ) -> Result<()> {
        let (resource, node, is_all) = (&self.resource, &active.name, self.containers.is_empty());
        found.retain(|it| !is_all || !it.exists || it.is_unfinished);
        let problem_of = |it: &Restorable| it.backup.problem.clone();
        // With nothing to restore, the time or the name was probably mistyped.
        if !is_all || found.iter().all(|it| it.backup.problem.is_some()) {
            for problem in found.iter().filter_map(problem_of) {
                let remedy =
                    "`--snapshot TIME` selects another of those that `failover snapshots` lists";
                let error = failed(problem).remedy(remedy);
                plan.finding(refusal(Code::SnapshotMissing, "the backups", &error));
            }
            if plan.is_refused() {
                return Ok(());
            }
        }
        if let (Some(path), [restorable]) = (&self.path, &found[..]) {
            self.add_path(plan, node, restorable, path);
            return Ok(());
        }
        // One backup that cannot be restored must not keep a whole cluster down.
        found.retain(|restorable| {
            let Some(left) = self.why_left_out(restorable).filter(|_| is_all) else {
                return true;
            };
            let text = format!("leave container {} out", restorable.backup.container);
            plan.step(node, "skip-container", text, move |reporter| {
                reporter.omit(left);
                Ok(())
            });
            false
        });
        for finding in found.iter().flat_map(|it| &it.obstacles) {
            plan.finding(finding.clone());
        }
        found.sort_by_key(|it| {
            it.backup
                .record
                .as_ref()
                .map_or(usize::MAX, |it| it.position)
        });
        let mut due = owners_first(&found);
        // A container that the operator names may have run since.
        due.retain(|it| !is_all || !it.is_unfinished);
        self.restore(plan, node, facts, &due);
        // What the operator has not named stays out of the placement if it was.
        let is_placed =
            |it: &&Backup| !is_all || it.record.as_ref().is_none_or(|it| it.entry.is_some());
        let placed = Vec::from_iter(found.iter().map(|it| &it.backup).filter(is_placed));
        let backup_of = |name: &str| placed.iter().find(|it| it.container == name);
        let mut change = Change::of(survey);
        change.require_applied(plan, None, &|resource| {
            resource.containers.retain(|c| backup_of(&c.name).is_none())
        });
        change.edit(|files| files.edit_resource(resource, |table| register(table, &placed)))?;
        let placement = change.local().placement()?;
        let newest = found
            .iter()
            .map(|it| &it.backup)
            .max_by_key(|it| &it.snapshot);
        let newest_record = newest
            .and_then(|it| it.record.as_ref())
            .filter(|_| self.of_store.is_none());
        // Otherwise the former backups would be pruned by the default policy, or by the one that `create` has copied.
        if let Some(retention) = newest_record.and_then(|it| it.retention.as_ref()) {
            let (path, store) = (backup_settings(resource), placement.resource(resource)?);
            let nodes = change.nodes.iter_mut();
            for node in nodes.filter(|it| store.has_data(&it.node.name)) {
                let text = match (node.file(&path), &self.from) {
                    (None, Some(from)) if is_all || facts.containers.is_empty() => {
                        from.settings(store, retention)?
                    }
                    (Some(file), _) if facts.containers.is_empty() => {
                        with_retention(&file.text(), retention)
                    }
                    _ => continue,
                };
                node.write(&path, Some(NamedFile::private(text)));
            }
        }
        change.add_to(plan, Activation::Reload);
        plan.checkpoint();
        for name in placement
            .resource(resource)?
            .containers
            .iter()
            .map(|it| &it.name)
        {
            let was_stopped = |it: &Backup| it.record.as_ref().is_some_and(|it| it.is_stopped);
            if backup_of(name).is_some_and(|it| !is_all || !was_stopped(it)) {
                let start = call::Operate {
                    resource: resource.clone(),
                    request: Request::start_container(name).into(),
                };
                let start = Action::Try(Deferred::new(start), format!("the start of {name}"));
                plan.act(
                    node,
                    "start-container",
                    format!("start container {name}"),
                    start,
                );
            }
        }
        for Backup {
            container: name,
            record,
            ..
        } in found.iter().map(|it| &it.backup)
        {
            let finish = call::FinishContainer {
                resource: resource.clone(),
                name: name.clone(),
            };
            plan.act(
                node,
                "finish-container",
                format!("record container {name} as restored"),
                Action::Finish(finish),
            );
            if record.is_none() && !facts.containers.contains_key(name) {
                let problem = "its backup has no entry of the placement, so it gets no health check or start order";
                plan.finding(Finding::warning(
                    Code::ContainerConfig,
                    name,
                    problem,
                    "add them to the placement",
                ));
            }
        }
        if let Some(record) = newest_record.filter(|_| is_all) {
            self.remind(plan, active, placement.resource(resource)?, record);
        }
        Ok(())
    }

    fn add_path(&self, plan: &mut Plan<'_>, node: &str, restorable: &Restorable, path: &Path) {
        let (name, snapshot) = (&restorable.backup.container, &restorable.backup.snapshot);
        if !restorable.exists {
            let remedy = "restore the whole container, without --path";
            plan.finding(Finding::error(
                Code::ContainerMissing,
                name,
                "the store does not have it",
                remedy,
            ));
        }
        let call = call::RestorePath {
            resource: self.resource.clone(),
            selection: self.select(vec![name.clone()], Some(snapshot.clone())),
            path: path.to_owned(),
        };
        let text = format!(
            "restore {} in container {name} from {snapshot}",
            node_ops::shown(path)
        );
        plan.act(node, "restore-path", text, Action::RestorePath(call));
    }

    /// A container must not run in two stores.
    fn find_second_instances(
        &self,
        hosts: &Hosts,
        survey: &Survey,
        found: &mut [Restorable],
    ) -> Result<()> {
        let placement = survey.local().config.files.placement()?;
        let others = (placement.resources.iter()).filter(|it| it.name != self.resource);
        for store in others {
            for Restorable {
                backup,
                exists,
                obstacles,
                ..
            } in &mut *found
            {
                let name = &backup.container;
                // Two stores may each have a container of their own with this name.
                let was_restored_there = || {
                    let host = hosts.get(&survey.active(&store.name)?.0.name).ok()?;
                    let call = call::FormerStores {
                        resource: store.name.clone(),
                        name: name.clone(),
                    };
                    Some(host.call(call).ok()?.contains(backup.store.as_ref()?))
                };
                if store.containers.iter().any(|it| it.name == *name)
                    && (self.of_store.as_ref() == Some(&store.name)
                        || !*exists && was_restored_there() == Some(true))
                {
                    let problem = format!("it is placed in {}", store.name);
                    let remedy = "move it with `failover move-container`, or remove it there first";
                    obstacles.push(Finding::error(Code::ContainerExists, name, problem, remedy));
                }
            }
        }
        Ok(())
    }

    /// A container that runs must not be replaced by one whose start would be refused.
    fn find_used_addresses(&self, survey: &Survey, found: &mut [Restorable]) {
        let stores = survey.nodes.iter().flat_map(|node| &node.facts);
        let all =
            stores.flat_map(|(store, facts)| facts.containers.iter().map(move |it| (store, it)));
        let running = Vec::from_iter(all.filter(|(_, (_, it))| it.running()));
        let is_named =
            |store: &String, name| *store == self.resource && self.containers.contains(name);
        for Restorable {
            backup, obstacles, ..
        } in found
        {
            let name = &backup.container;
            if !running
                .iter()
                .any(|(store, (it, _))| *it == name && is_named(store, it))
            {
                continue;
            }
            for (store, (other, facts)) in running
                .iter()
                .filter(|(store, (it, _))| !is_named(store, it))
            {
                if let Some(address) = facts
                    .addresses
                    .iter()
                    .find(|it| backup.addresses.contains(it))
                {
                    let problem = format!(
                        "container {other} of {store} has the address of its backup, {address}"
                    );
                    let remedy =
                        "stop one of the two first, or make a copy of it with `failover clone`";
                    obstacles.push(Finding::error(
                        Code::ContainerAddress,
                        name,
                        problem,
                        remedy,
                    ));
                }
            }
        }
    }

    /// What a restore of all containers reports instead of restoring this one.
    fn why_left_out(&self, restorable: &Restorable) -> Option<String> {
        let (resource, name) = (&self.resource, &restorable.backup.container);
        if let Some(problem) = &restorable.backup.problem {
            return Some(format!(
                "container {name}: {problem}; `failover restore {resource} {name} --snapshot TIME` restores another backup"
            ));
        }
        if let Some(Finding {
            evidence, remedy, ..
        }) = restorable.obstacles.first()
        {
            return Some(format!(
                "container {name}: {evidence}; {remedy}; then run `failover restore {resource}` again"
            ));
        }
        restorable.has_failed.then(|| format!(
            "container {name}, whose restore has failed; `failover restore {resource} {name}` tries again, and `--snapshot TIME` selects an older backup"
        ))
    }

    /// The copies are prepared before all that run are stopped, because they may share data. After a failure, each starts again: as it was, or restored.
    fn restore(&self, plan: &mut Plan<'_>, node: &str, facts: &Facts, due: &[&Restorable]) {
        let resource = &self.resource;
        let should_run = |name: &&String| {
            let placed = facts.containers.get(*name);
            placed.is_some_and(|it| !it.kept_stopped && it.state != Some(ContainerState::Missing))
        };
        let running = Vec::from_iter(due.iter().map(|it| &it.backup.container).filter(should_run));
        let start_on_failure = |plan: &mut Plan<'_>| {
            for name in &running {
                let start = Action::operate(resource, Request::start_container(name));
                plan.undo(
                    node,
                    "start-container",
                    format!("start container {name}"),
                    start,
                );
            }
        };
        start_on_failure(plan);
        // Where a container's mounted data goes depends on the containers that it needs.
        let waits = |it: &Backup| {
            let mut needed = due.iter().map(|other| &other.backup.container);
            needed.any(|name| it.needs.contains(name) && !running.contains(&name))
        };
        let can_prepare = due.iter().all(|it| it.can_prepare);
        let is_early = |it: &&&Restorable| can_prepare && !running.is_empty() && !waits(&it.backup);
        for Restorable { backup, .. } in due.iter().filter(is_early) {
            let (name, snapshot) = (&backup.container, &backup.snapshot);
            let call = call::PrepareRestore {
                resource: resource.clone(),
                selection: self.select(vec![name.clone()], Some(snapshot.clone())),
            };
            let text = format!("prepare a copy of {snapshot} of container {name}");
            let discard = Action::call(call::DiscardRestore {
                resource: resource.clone(),
                name: name.clone(),
            });
            let undo = format!("delete the prepared copy of container {name}");
            plan.undo(node, "discard-restore", undo, discard);
            plan.call(node, "prepare-restore", text, call);
        }
        for name in &running {
            if can_prepare {
                let (resource, name) = (resource.clone(), (*name).clone());
                let text = format!("keep container {name} from starting during the restore");
                plan.call(
                    node,
                    "hold-container",
                    text,
                    call::HoldContainer { resource, name },
                );
            }
            let stop = Action::operate(resource, Request::stop_container(name));
            plan.act(
                node,
                "stop-container",
                format!("stop container {name}"),
                stop,
            );
        }
        for Restorable { backup, exists, .. } in due {
            let (name, snapshot) = (&backup.container, &backup.snapshot);
            let keeps = if *exists {
                ", and keep the present one"
            } else {
                ""
            };
            let call = call::RestoreContainer {
                resource: resource.clone(),
                selection: self.select(vec![name.clone()], Some(snapshot.clone())),
            };
            plan.call(
                node,
                "restore-container",
                format!("restore container {name} from {snapshot}{keeps}"),
                call,
            );
            plan.checkpoint();
            start_on_failure(plan);
        }
    }

    /// Names what the former cluster had, and this one lacks.
    fn remind(
        &self,
        plan: &mut Plan<'_>,
        active: &NodeSurvey,
        resource: &Resource,
        record: &Record,
    ) {
        let has_backups = backup_timers(&resource.name)
            .iter()
            .any(|it| active.has_enabled(it));
        let to = self
            .from
            .as_ref()
            .map_or("[HOST:]/DIR".into(), ToString::to_string);
        let enable_backups = format!("enable backups --to {to}");
        let features = [
            (
                record.has_fencing && resource.fence == Fence::Operator,
                "`failover enable fencing ...`".to_owned(),
            ),
            (
                record.has_automatic && resource.automatic.is_none(),
                "`failover enable automatic ...`".to_owned(),
            ),
            (
                record.has_monitoring && !active.has_enabled(STATUSD),
                "`failover enable monitoring ...`".to_owned(),
            ),
            (!has_backups, format!("`failover {enable_backups}`")),
        ];
        let remaining = features.iter().filter(|(lacks, _)| *lacks);
        let commands = Vec::from_iter(remaining.map(|(_, it)| it.as_str()));
        if commands.is_empty() {
            return;
        }
        let secrets = record.secrets.join(", ");
        let (configuration, retention) = (
            &record.configuration,
            record.retention.as_deref().unwrap_or_default(),
        );
        let text = format!(
            "# The backup does not have these secrets: {secrets}\n\n{configuration}\n# Backups\n{retention}"
        );
        let keep = call::KeepConfiguration {
            resource: resource.name.clone(),
            text,
        };
        plan.call(
            &active.name,
            "keep-configuration",
            "save the former configuration for reference",
            keep,
        );
        let next = format!(
            "these commands remain: {}. The backup does not have these secrets: {secrets}",
            commands.join(", ")
        );
        plan.step(
            &active.name,
            "next-steps",
            "list what remains to be enabled",
            move |reporter| {
                reporter.note(next);
                Ok(())
            },
        );
    }
}

/// A container's mounted data may belong into the directory of another.
fn owners_first(all: &[Restorable]) -> Vec<&Restorable> {
    let (mut left, mut ordered) = (Vec::from_iter(all), Vec::new());
    while !left.is_empty() {
        let is_ready = |it: &&Restorable| {
            !left
                .iter()
                .any(|other| it.backup.needs.contains(&other.backup.container))
        };
        let next = left.iter().position(is_ready).unwrap_or(0);
        ordered.push(left.remove(next));
    }
    ordered
}

/// Adds the entries that the resource lacks.
fn register(resource: &mut Table, backups: &[&Backup]) -> Result<()> {
    let containers = container_tables(resource)?;
    for Backup {
        container: name,
        record,
        ..
    } in backups
    {
        if containers.iter().any(|table| is_named(table, name)) {
            continue;
        }
        let text = record
            .as_ref()
            .and_then(|it| it.entry.as_deref())
            .unwrap_or("{}");
        let Ok(Value::InlineTable(entry)) = text.trim().parse() else {
            return Err(failed(format!(
                "the backup of {name} has an invalid entry of the placement"
            )));
        };
        let mut table = entry.into_table();
        table["name"] = value(name);
        if let Some(after) = table.get_mut("after").and_then(Item::as_array_mut) {
            let exists = |other: &str| {
                backups.iter().any(|it| it.container == other)
                    || containers.iter().any(|it| is_named(it, other))
            };
            after.retain(|other| other.as_str().is_some_and(exists));
        }
        containers.push(table);
    }
    Ok(())
}
