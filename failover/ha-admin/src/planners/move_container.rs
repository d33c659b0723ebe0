//! Moves a container to another store.
//!
//! The source store records how far a move has come, so a rerun resumes it from any node and after any failover. Until the
//! original is retired, a failure deletes the copy and starts the original again. From then on nothing is rolled back,
//! because the copy may have run.

use ha_container::disk_limits::LEAST_ROOM;
use ha_container::migration::{Scope, Stage};
use ha_core::human;
use ha_failover::placement::is_plain_name;
use ha_failover::{Attestation, Code, Facts, Finding, Request, Resource, Result};
use toml_edit::{Table, value};

use crate::action::{Action, Deferred};
use crate::base::error::usage;
use crate::model::backup_program::{Move, MoveState, MoveStep, Store};
use crate::model::blueprint::ContainerHost;
use crate::model::container_tables::{container_tables, is_named, unregister};
use crate::model::files::Files;
use crate::model::listed_container::ListedContainer;
use crate::plan::Plan;
use crate::planners::change::{Activation, Change};
use crate::planners::containers::{active_store, placed_container};
use crate::planners::survey::Survey;
use crate::protocol::call;
use crate::session::hosts::Hosts;

const OPERATION: &str = "move-container";

/// Moves a container with its snapshots and backups to another store. It is stopped only for the last increment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MoveContainer {
    /// The resource that has the container.
    pub resource: String,
    /// The container.
    pub name: String,
    /// The resource to which it goes.
    pub to: String,
}

impl MoveContainer {
    /// Names the container and its destination.
    #[must_use]
    pub fn new(resource: &str, name: &str, to: &str) -> Self {
        MoveContainer {
            resource: resource.to_owned(),
            name: name.to_owned(),
            to: to.to_owned(),
        }
    }

    /// Inspects the nodes and plans the remaining steps.
    ///
    /// # Errors
    ///
    /// If a resource is unknown, both are the same, or a node cannot be inspected.
    pub fn plan<'a>(&self, hosts: &'a Hosts) -> Result<Plan<'a>> {
        let name = &self.name;
        if !is_plain_name(name) {
            return Err(usage(format!("`{name}` is not a valid container name")));
        }
        if self.resource == self.to {
            return Err(usage(format!("{} is both source and destination", self.to))
                .remedy("name another store, or resume an interrupted move as `failover status` says; `failover switch` moves a store to another node"));
        }
        let survey = Survey::take(hosts)?;
        let placement = survey.local().config.files.placement()?;
        let (from, to) = (
            placement.resource(&self.resource)?,
            placement.resource(&self.to)?,
        );
        let mut plan = Plan::new(OPERATION, Some(&self.resource));
        let source = active_store(&mut plan, &survey, &from.name);
        let destination = active_store(&mut plan, &survey, &to.name);
        let (Some((sender, _)), Some((receiver, facts_there))) = (source, destination) else {
            return Ok(plan);
        };
        for node in [sender, receiver] {
            plan.require_installed(node, "ha-failover-backup", node.inventory.has_backup);
        }
        if plan.is_refused() {
            return Ok(plan);
        }
        let mut what = Move {
            container: name.clone(),
            from: store(from),
            to: store(to),
            bytes: None,
        };
        let inspect = |what: &Move, node: &str, step| {
            let call = call::InspectMove(what.clone().into(), step);
            hosts.get(node)?.call(call)
        };
        let with_users = call::Facts {
            resource: from.name.clone(),
            removing: Some(name.clone()),
            only_root: false,
        };
        let source = inspect(&what, &sender.name, MoveStep::InspectSource)?;
        what.bytes = source.bytes;
        let needed = MoveStep::InspectDestination(source.host_paths.clone());
        let listing = call::ListContainers {
            resource: from.name.clone(),
        };
        let listed = hosts.get(&sender.name)?.call(listing)?;
        let planner = Planner {
            listed: listed.into_iter().find(|it| it.name == *name),
            source,
            destination: inspect(&what, &receiver.name, needed)?,
            offers: hosts.get(&receiver.name)?.call(call::ContainerHost)?,
            facts: hosts.get(&sender.name)?.call(with_users)?,
            facts_there,
            survey: &survey,
            resources: (from, to),
            nodes: (&sender.name, &receiver.name),
            what,
        };
        planner.add_to(&mut plan)?;
        plan.bound(hosts)
    }
}

fn store(resource: &Resource) -> Store {
    Store {
        resource: resource.name.clone(),
        mount: resource.mount.clone(),
        lxcpath: resource.lxcpath.clone(),
    }
}

/// What is known of a move. Each pair has the source first.
struct Planner<'s> {
    what: Move,
    survey: &'s Survey,
    resources: (&'s Resource, &'s Resource),
    /// The active nodes.
    nodes: (&'s str, &'s str),
    source: MoveState,
    destination: MoveState,
    /// What the destination's node has for containers.
    offers: ContainerHost,
    facts: Facts,
    /// The container's health and usage in the source.
    listed: Option<ListedContainer>,
    facts_there: &'s Facts,
}

impl Planner<'_> {
    fn add_to(&self, plan: &mut Plan<'_>) -> Result<()> {
        let (name, progress) = (&self.what.container, &self.source.progress);
        let mut seen = [&self.facts, self.facts_there].into_iter();
        let is_stopped_by_operator = |facts: &Facts| {
            (facts.containers.get(name)).is_some_and(|it| it.kept_stopped && !it.start_pending)
        };
        let mut should_run =
            progress.should_run && !(progress.marks_its_stop && seen.any(is_stopped_by_operator));
        // The service of a retired container must not wait for a node that has failed.
        if progress.stage != Stage::Retired {
            plan.require_all_nodes(self.survey);
        }
        match progress.stage {
            // The container was removed after an interrupted move.
            Stage::Absent if progress.to == self.what.to.resource => {
                self.clean_up(plan, self.nodes.1, MoveStep::CleanDestination);
                self.clean_up(plan, self.nodes.0, MoveStep::CleanSource);
                return Ok(());
            }
            // An earlier run has completed the move.
            Stage::Absent if self.facts_there.containers.contains_key(name) => return Ok(()),
            Stage::Absent => {
                let remedy = format!("it has: {}", self.facts.lxcpath.join(", "));
                let problem = format!("{} has no such container", self.what.from.resource);
                self.refuse(plan, Code::ContainerMissing, problem, remedy);
            }
            Stage::AtSource => {
                should_run |= placed_container(plan, &self.facts, name)
                    .is_some_and(|it| !it.kept_stopped || it.start_pending);
                self.check(plan);
                self.check_start(plan, should_run);
                self.copy(plan, should_run);
            }
            Stage::Retired | Stage::Delivered if progress.to != self.what.to.resource => {
                let (from, to) = (&self.what.from.resource, &progress.to);
                let problem = format!("its move to {to} was interrupted");
                let remedy = format!("run `failover move-container {from} {name} --to {to}` first");
                self.refuse(plan, Code::ContainerState, problem, remedy);
            }
            // The operator has erased both the original and the copy.
            Stage::Retired if !self.destination.has_copy && !self.facts.lxcpath.contains(name) => {
                return self.delete_original(plan);
            }
            Stage::Retired if !self.destination.has_copy => {
                self.give_up(plan);
                return Ok(());
            }
            Stage::Retired | Stage::Delivered => {}
        }
        if plan.is_refused() {
            return Ok(());
        }
        if progress.stage != Stage::Delivered {
            plan.uninterrupted(|plan| self.hand_over(plan, should_run))?;
            // A node whose placement still lists the container could not start the store without the original.
            if let Some(node) = self.survey.unreachable.keys().next() {
                let left =
                    format!("its snapshots and backups; repeat the command when {node} is back");
                plan.step(self.nodes.0, "postpone", "put the rest off", |reporter| {
                    reporter.omit(left);
                    Ok(())
                });
                return Ok(());
            }
            self.copy_history(plan);
        }
        self.delete_original(plan)
    }

    fn refuse(&self, plan: &mut Plan<'_>, code: Code, problem: String, remedy: String) {
        let subject = format!("container {}", self.what.container);
        plan.finding(Finding::error(code, subject, problem, remedy));
    }

    fn check(&self, plan: &mut Plan<'_>) {
        let (name, (from, to)) = (&self.what.container, self.resources);
        for (code, state) in [
            (Code::ContainerConfig, &self.source),
            (Code::ContainerExists, &self.destination),
        ] {
            for obstacle in &state.obstacles {
                self.refuse(
                    plan,
                    code,
                    obstacle.problem.clone(),
                    obstacle.remedy.clone(),
                );
            }
        }
        let running = self.facts.containers.get(name).filter(|it| it.running());
        if let Some(problem) = running.and_then(|it| it.planted_link.clone()) {
            let remedy = "it could not start again".to_owned();
            self.refuse(plan, Code::ContainerConfig, problem, remedy);
        }
        if self.facts_there.containers.contains_key(name) && self.destination.obstacles.is_empty() {
            let problem = format!("the placement of {} has another one of this name", to.name);
            let remedy = "remove that with `failover remove-container`".to_owned();
            self.refuse(plan, Code::ContainerExists, problem, remedy);
        }
        let bridges = self
            .facts
            .containers
            .get(name)
            .into_iter()
            .flat_map(|it| &it.bridges);
        for bridge in bridges.filter(|it| !self.offers.bridges.contains(it)) {
            let problem = format!("{} has no bridge {bridge}", self.nodes.1);
            self.refuse(
                plan,
                Code::BridgeMissing,
                problem,
                "create it there".to_owned(),
            );
        }
        for path in &self.destination.host_paths {
            let problem = format!("{} lacks {}", self.nodes.1, path.display());
            self.refuse(
                plan,
                Code::RequirementMissing,
                problem,
                "create it there".to_owned(),
            );
        }
        for finding in self.facts.data_in_use(name) {
            plan.finding(finding);
        }
        for finding in &self.source.outside_store {
            plan.finding(finding.clone());
        }
        if !self
            .facts_there
            .drbd
            .as_ref()
            .is_some_and(|drbd| drbd.in_sync())
        {
            let problem = format!(
                "{} is not in sync, so it would have only one replica",
                to.name
            );
            let remedy = format!("see `failover status {}`", to.name);
            self.refuse(plan, Code::NotConnected, problem, remedy);
        }
        if let Some((why, bytes)) = self.destination.lacks_space.as_ref().zip(self.what.bytes) {
            let problem = format!("it takes at least {}: {why}", human::bytes(bytes));
            let remedy = format!("see `failover space {}`", to.name);
            self.refuse(plan, Code::StoreFull, problem, remedy);
        }
        let usage = self.listed.as_ref().map(|it| &it.usage);
        let disk = usage.and_then(|it| it.disk_bytes.zip(it.disk_limit_bytes));
        if disk.is_some_and(|(used, limit)| used + LEAST_ROOM > limit) {
            let remedy = "raise it with `--disk` of `failover set-container`".to_owned();
            let problem = "its disk quota is used up, so its copy would not fit".to_owned();
            self.refuse(plan, Code::ContainerState, problem, remedy);
        }
        if self.source.has_backups && !self.destination.has_backups {
            let problem = format!("{} has no backups, so its own would end", to.name);
            let remedy = "run `failover enable backups --to HOST:/DIR` again".to_owned();
            self.refuse(plan, Code::RequirementMissing, problem, remedy);
        }
        let mut warn = |problem: String, remedy: &str| {
            let subject = format!("container {name}");
            plan.finding(Finding::warning(
                Code::ContainerConfig,
                subject,
                problem,
                remedy,
            ));
        };
        for node in to
            .nodes
            .keys()
            .filter(|it| to.has_data(it) && !from.has_data(it))
        {
            let remedy =
                "check that it has the bridges, ID ranges and host files which the container needs";
            warn(
                format!(
                    "{node} has no replica of {}, and has never run it",
                    from.name
                ),
                remedy,
            );
        }
        let mut ordered = from.containers.iter().filter(|it| !it.after.is_empty());
        if ordered.any(|it| it.name == *name || it.after.contains(name)) {
            let problem = format!("it leaves the start order (`after`) of {}", from.name);
            warn(
                problem,
                "containers of different stores start independently",
            );
        }
    }

    /// Refuses to stop a container that is not likely to start again.
    fn check_start(&self, plan: &mut Plan<'_>, should_run: bool) {
        let Some(listed) = self.listed.as_ref().filter(|_| should_run) else {
            return;
        };
        let (store, name) = (&listed.resource, &listed.name);
        if listed.kept_stopped && !self.survey.unreachable.is_empty() {
            let remedy = format!(
                "`failover start-container {store} {name}` runs it until all nodes are back"
            );
            let problem = "an interrupted move has stopped it".to_owned();
            self.refuse(plan, Code::ContainerState, problem, remedy);
        }
        let runs = self
            .facts
            .containers
            .get(&listed.name)
            .is_some_and(|it| it.running());
        if !listed.kept_stopped && (!runs || listed.healthy == Some(false)) {
            let remedy =
                format!("repair it, or move it after `failover stop-container {store} {name}`");
            let problem = "it is not healthy, so its start would fail".to_owned();
            self.refuse(plan, Code::ContainerState, problem, remedy);
        }
    }

    fn call(&self, step: MoveStep) -> call::Move {
        call::Move(self.what.clone().into(), step)
    }

    fn stop_call(&self, store: &Store, only_if_stopped: bool) -> call::StopForMove {
        call::StopForMove {
            resource: store.resource.clone(),
            name: self.what.container.clone(),
            only_if_stopped,
        }
    }

    /// Makes the stop marker of the copy say that the move is to start it.
    fn mark_stop(&self, plan: &mut Plan<'_>) {
        let mark = self.stop_call(&self.what.to, true);
        plan.call(
            self.nodes.1,
            "mark-stop",
            "record that it is to start",
            mark,
        );
    }

    fn transfer(&self, plan: &mut Plan<'_>, step: &str, text: String, scope: Scope) {
        let (what, to) = (self.what.clone(), self.nodes.1.to_owned());
        plan.act(
            self.nodes.0,
            step,
            text,
            Action::Transfer { what, scope, to },
        );
    }

    /// This fails, and does no harm, if the original is retired.
    fn restart_on_failure(&self, plan: &mut Plan<'_>) {
        let name = &self.what.container;
        let start = Action::operate(&self.what.from.resource, Request::start_container(name));
        plan.undo(
            self.nodes.0,
            "start-container",
            format!("start container {name}"),
            start,
        );
    }

    /// Ends with a complete, hidden copy of the stopped container.
    fn copy(&self, plan: &mut Plan<'_>, should_run: bool) {
        let (name, (sender, receiver)) = (&self.what.container, self.nodes);
        let (from, to) = (&self.what.from.resource, &self.what.to.resource);
        for (node, text, step) in [
            (receiver, "delete the copy", MoveStep::CleanDestination),
            (
                sender,
                "delete the snapshots of the move",
                MoveStep::CleanSource,
            ),
        ] {
            plan.undo(node, "clean-up", text, Action::call(self.call(step)));
        }
        let container = self.facts.containers.get(name);
        let was_stopped = container.is_some_and(|it| it.kept_stopped && !it.running());
        if should_run && was_stopped {
            self.restart_on_failure(plan);
        }
        let begin = self.call(MoveStep::Begin(should_run));
        plan.call(sender, "begin-move", "record the move", begin);
        if (self.listed.as_ref()).is_some_and(|it| it.usage.disk_limit_bytes.is_some()) {
            // The first count takes long, so it must not happen while the container is stopped.
            let (text, resource) = (format!("turn on the quotas of {to}"), to.clone());
            plan.call(receiver, "count-usage", text, call::CountUsage { resource });
        }
        let text = format!("copy {name} and its snapshots to {to}");
        self.transfer(plan, "copy-container", text, Scope::Advance);
        if !was_stopped {
            // The first transfer may have taken hours, in which the container has written much.
            let text = "copy what has changed meanwhile".to_owned();
            self.transfer(plan, "copy-changes", text, Scope::Advance);
            self.restart_on_failure(plan);
            let stop = match should_run {
                true => Action::call(self.stop_call(&self.what.from, false)),
                false => Action::operate(from, Request::stop_container(name)),
            };
            plan.act(
                sender,
                "stop-container",
                format!("stop container {name}"),
                stop,
            );
        }
        let text = "copy the last changes".to_owned();
        self.transfer(plan, "copy-last-changes", text, Scope::Container);
        // Retiring may succeed although its reply is lost, so the copy must outlast a failure of that step.
        plan.checkpoint();
    }

    /// Makes the copy the container. No container runs between these steps.
    fn hand_over(&self, plan: &mut Plan<'_>, should_run: bool) -> Result<()> {
        let (name, (sender, receiver)) = (&self.what.container, self.nodes);
        let to = &self.what.to.resource;
        if self.source.progress.stage == Stage::AtSource {
            if should_run {
                self.restart_on_failure(plan);
            }
            let retire = self.call(MoveStep::Retire);
            plan.call(
                sender,
                "retire-original",
                "keep the original from starting",
                retire,
            );
            plan.checkpoint();
        }
        let text = format!("put the copy in its place in {to}");
        plan.call(receiver, "place-copy", text, self.call(MoveStep::Place));
        if should_run {
            self.mark_stop(plan);
        }
        let mut change = Change::of(self.survey);
        change.require_applied(plan, None, &|resource| {
            resource.containers.retain(|it| it.name != *name)
        });
        change.edit(|files| self.move_entry(files))?;
        change.local().placement()?;
        change.add_to(plan, Activation::Reload);
        if should_run {
            let start = call::Operate {
                resource: to.clone(),
                request: Request::start_container(name).into(),
            };
            // A container that does not start must not keep the move from ending, or it could not move back. It
            // stays stopped, because the agents would switch the whole store over for it.
            let left = format!("the start of {name}; run `failover start-container {to} {name}`");
            let text = format!("start container {name}");
            plan.act(
                receiver,
                "start-container",
                text,
                Action::Try(Deferred::new(start), left),
            );
            // The rollback of a failed start writes an operator's marker, which would raise no alert.
            self.mark_stop(plan);
            let started = self.call(MoveStep::MarkStarted);
            plan.call(sender, "mark-started", "record the start", started);
        }
        Ok(())
    }

    /// Moves the container's table in the placement. Files that already have that change stay as they are.
    fn move_entry(&self, files: &mut Files) -> Result<()> {
        let (name, mut entry) = (&self.what.container, Table::new());
        entry.insert("name", value(name));
        files.edit_resource(&self.what.from.resource, |resource| {
            let tables = container_tables(resource)?;
            if let Some(table) = tables.iter().find(|table| is_named(table, name)) {
                // Nested tables would keep their place in the document.
                let mut table = table.clone().into_inline_table();
                table.remove("after");
                entry = table.into_table();
            }
            unregister(resource, name)
        })?;
        files.edit_resource(&self.what.to.resource, |resource| {
            let tables = container_tables(resource)?;
            if !tables.iter().any(|table| is_named(table, name)) {
                tables.push(entry.clone());
            }
            Ok(())
        })
    }

    fn copy_history(&self, plan: &mut Plan<'_>) {
        let (sender, to) = (self.nodes.0, &self.what.to.resource);
        if self.source.has_backups {
            // The source must not send them again, and the destination not before the target has the older ones.
            let text = format!("move its backups to those of {to}");
            plan.call(
                sender,
                "detach-backups",
                "end its backups in the former store",
                self.call(MoveStep::DetachBackups),
            );
            // A local directory is another target on each node.
            let nodes = self.survey.nodes.iter();
            for node in
                nodes.filter(|it| self.resources.0.has_data(&it.name) && it.inventory.has_backup)
            {
                let left = "its earlier backups".to_owned();
                let action = Action::Try(Deferred::new(self.call(MoveStep::MoveBackups)), left);
                plan.act(&node.name, "move-backups", &text, action);
            }
        }
        let text = format!("add its snapshots to {to}");
        self.transfer(plan, "copy-snapshots", text, Scope::History);
        if self.destination.has_backups {
            let (text, resource) = (format!("read the backup target of {to}"), to.clone());
            plan.call(
                self.nodes.1,
                "read-target",
                text,
                call::LookAtTarget { resource },
            );
        }
    }

    fn delete_original(&self, plan: &mut Plan<'_>) -> Result<()> {
        let (name, (sender, receiver)) = (&self.what.container, self.nodes);
        let delivered = self.call(MoveStep::MarkDelivered);
        plan.call(
            sender,
            "mark-delivered",
            "record that the copy is complete",
            delivered,
        );
        self.clean_up(plan, receiver, MoveStep::CleanDestination);
        if self.facts.lxcpath.contains(name) || self.facts.snapshots.contains_key(name) {
            let reason = format!(
                "failover move-container: it is in {}",
                self.what.to.resource
            );
            let delete = Request::remove_container(name, Attestation::new(&reason)?);
            let delete = Action::operate(&self.what.from.resource, delete);
            plan.act(sender, "delete-container", "delete the original", delete);
        }
        self.clean_up(plan, sender, MoveStep::CleanSource);
        Ok(())
    }

    /// The operator has deleted the copy, so the original is all that is left of the container.
    fn give_up(&self, plan: &mut Plan<'_>) {
        let (name, from) = (&self.what.container, &self.what.from.resource);
        let revive = self.call(MoveStep::Revive);
        plan.call(
            self.nodes.0,
            "revive-original",
            "let the original start again",
            revive,
        );
        self.clean_up(plan, self.nodes.1, MoveStep::CleanDestination);
        self.clean_up(plan, self.nodes.0, MoveStep::CleanSource);
        let left = format!(
            "the move, because the copy was deleted. {name} is stopped in {from}; add it to that placement if it is missing"
        );
        plan.step(self.nodes.0, "give-up", "give the move up", |reporter| {
            reporter.omit(left);
            Ok(())
        });
    }

    fn clean_up(&self, plan: &mut Plan<'_>, node: &str, step: MoveStep) {
        let text = "delete the files of the move";
        plan.call(node, "clean-up", text, self.call(step));
    }
}
