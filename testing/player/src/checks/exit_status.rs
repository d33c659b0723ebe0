//! Check 3: the exit status describes the state. With 0, what was asked for holds and the service runs. With 2 and 3,
//! nothing has changed. With 4, it is as before.

use std::collections::BTreeSet;

use testkit::PLACEMENT_FILE;

use super::command::{Id, Request};
use super::data::difference;
use super::state::{State, Stopped};
use super::{Check, Violation};
use crate::observation::{Entry, Observation, Replica};
use crate::site::{Ran, other};

/// One command, and the state around it.
pub(super) struct Case<'a> {
    pub(super) request: &'a Request,
    pub(super) ran: &'a Ran,
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    pub(super) stopped: &'a Stopped,
    /// No node or link has failed lately.
    pub(super) steady: bool,
    /// Neither an agent nor another command has had a reason to act.
    pub(super) alone: bool,
    /// Every store had a standby and all its containers, and no fault was waiting for its repair.
    pub(super) healthy: bool,
    pub(super) handed_back: bool,
}

fn violation(rule: &'static str, detail: String) -> Violation {
    Violation::new(Check::ExitStatus, rule, detail)
}

/// What holds for each command, whatever has disturbed it.
pub(super) fn crash(ran: &Ran) -> Option<Violation> {
    let panic = ran.output.lines().find(|line| line.contains("panicked at"));
    let panic = panic.map(|line| violation("a command has panicked", line.to_owned()));
    let last_line = || ran.output.lines().last().unwrap_or_default().to_owned();
    panic.or_else(|| {
        ran.hung
            .then(|| violation("a command has not ended", last_line()))
    })
}

impl Case<'_> {
    pub(super) fn judge(&self) -> Option<Violation> {
        let as_before = self.ran.status == Some(4);
        let judged = |rule, found: Option<String>| found.map(|detail| violation(rule, detail));
        match self.ran.status {
            _ if self.request.only_reads() => {
                judged("a query has changed something", self.change(false))
                    .or_else(|| judged("the status is wrong", self.wrong_verdict()))
            }
            Some(2 | 3) => judged(
                "a refused command has changed something",
                self.change(false),
            ),
            // A resumed operation also undoes the steps of its interrupted run.
            Some(4) if self.ran.output.contains("resumes: ") => None,
            Some(4) => judged(
                "an undone command has left a change",
                self.change(as_before),
            ),
            Some(0) if self.steady => judged(
                "exit status 0, but what was asked for does not hold",
                self.unmet(),
            )
            .or_else(|| {
                judged(
                    "exit status 0, but the service has suffered",
                    self.loss_of_service(),
                )
            }),
            Some(1 | 5 | 6) if self.healthy && self.alone && !self.ran.signalled => judged(
                "a command has failed without a fault, and the service has suffered",
                self.loss_of_service(),
            )
            .or_else(|| {
                judged(
                    "a command has failed half-way without a fault",
                    self.change(true).filter(|_| self.ran.status != Some(6)),
                )
            }),
            _ => None,
        }
    }

    /// The first change. With `may_restart`, a container may have another process.
    fn change(&self, may_restart: bool) -> Option<String> {
        if !self.alone {
            return None;
        }
        for (node, old) in &self.before.nodes {
            let Some(new) = self.after.nodes.get(node) else {
                return Some(format!("{node} is off"));
            };
            // An undone `apply` returns to the files that were applied before, and sets the edit aside.
            let is_set_aside = |text| {
                may_restart && *self.request == Request::Apply && new.rejected.contains(text)
            };
            let has_changed = |path: &&String| {
                let was = old.files.get(*path);
                was != new.files.get(*path) && !was.is_some_and(is_set_aside)
            };
            if old.units != new.units {
                return Some(format!(
                    "{node}: its units were {:?}, and are {:?}",
                    old.units, new.units
                ));
            }
            if let Some(path) = old.files.keys().chain(new.files.keys()).find(has_changed) {
                return Some(format!("{node}: {path} has changed"));
            }
            for store in old.replicas.keys().chain(new.replicas.keys()) {
                let role = |it: &Replica| {
                    let running = it
                        .running
                        .iter()
                        .map(|(name, pid)| (name.clone(), (!may_restart).then_some(*pid)));
                    (it.primary, it.mount.clone(), Vec::from_iter(running))
                };
                let (old, new) = (
                    old.replicas.get(store).map(role),
                    new.replicas.get(store).map(role),
                );
                // A rollback may start what had crashed.
                let has_recovered = |(old, new): (&(bool, _, Vec<_>), &(bool, _, Vec<_>))| {
                    may_restart
                        && (old.0, &old.1) == (new.0, &new.1)
                        && old.2.iter().all(|it| new.2.contains(it))
                };
                if old != new && !old.as_ref().zip(new.as_ref()).is_some_and(has_recovered) {
                    return Some(format!(
                        "{node}: Primary, mount and containers of {store} were {old:?}, and are {new:?}"
                    ));
                }
            }
            if !may_restart
                && let Some(change) = difference(&old.service, &new.service, |_| true, Entry::clone)
            {
                return Some(format!(
                    "{node}: in the directory that containers mount from the host, {change}"
                ));
            }
        }
        self.before.stores().iter().find_map(|store| {
            let (old, new) = (self.before.files(store)?, self.after.files(store)?);
            let name = new
                .containers
                .keys()
                .find(|name| !old.containers.contains_key(*name))?;
            Some(format!("{store} has a new container {name}"))
        })
    }

    fn wrong_verdict(&self) -> Option<String> {
        let Request::Status(store) = self.request else {
            return None;
        };
        let stores = store.clone().map_or_else(
            || self.before.placement(self.ran.node).into_keys().collect(),
            |it| BTreeSet::from([it]),
        );
        let defect = |state| {
            stores
                .iter()
                .find_map(|store| self.stopped.defect(state, store))
        };
        match self.ran.status? {
            0 if self.steady && !self.handed_back => defect(self.before)
                .and(defect(self.after))
                .map(|it| format!("healthy, but {it}")),
            status @ 11..=13 if self.healthy && self.alone && !self.before.running().is_empty() => {
                let idle =
                    |store: &String| !self.after.running().iter().any(|id| id.store == *store);
                (!stores.iter().any(idle))
                    .then(|| format!("exit status {status}, but all is in service and in sync"))
            }
            _ => None,
        }
    }

    /// What a successful command has not achieved.
    fn unmet(&self) -> Option<String> {
        let (after, here) = (self.after, self.ran.node);
        let serves = |store: &str, node: &str| match after.active(store) {
            Some(active) if active != node => Some(format!("{store} is active on {active}")),
            _ => self.stopped.outage(after, store, false),
        };
        let runs = |id: &Id| (!after.running().contains(id)).then(|| format!("{id} does not run"));
        let rests = |id: &Id| after.running().contains(id).then(|| format!("{id} runs"));
        let placing = |id| {
            after
                .nodes
                .keys()
                .filter(|node| after.places(node, id))
                .count()
        };
        let stores = |store: &Option<String>| {
            store
                .clone()
                .map_or_else(|| after.stores(), |it| BTreeSet::from([it]))
        };
        match self.request {
            Request::Switch { store, to } => serves(
                store,
                to.as_deref().or(self.before.active(store).map(other))?,
            ),
            Request::Serve(store) => serves(store, here),
            Request::Drain(node) => (after
                .stores()
                .iter()
                .filter(|it| self.before.active(it) == Some(node)))
            .find_map(|store| serves(store, other(node))),
            Request::TakeOver(lost) => (after
                .stores()
                .iter()
                .filter(|it| self.before.active(it) == Some(lost)))
            .find_map(|store| serves(store, here)),
            Request::Halt(store) if self.alone => stores(store)
                .into_iter()
                .find(|it| after.active(it) == Some(here))
                .map(|it| format!("{it} is still active here")),
            Request::CreateStore(store) if !self.before.stores().contains(store) => {
                self.stopped.outage(after, store, false)
            }
            Request::Synchronize(store) => (stores(store).into_iter())
                .find(|it| {
                    testkit::BOTH
                        .iter()
                        .any(|node| !after.replica(node, it).is_some_and(|it| it.current))
                })
                .map(|it| format!("a replica of {it} is not up to date")),
            Request::Apply => {
                let placements = after.nodes.values().map(|it| it.files.get(PLACEMENT_FILE));
                let resources = after
                    .nodes
                    .values()
                    .map(|it| it.files.get("/etc/drbd.d/r0.res"));
                let differ = BTreeSet::from_iter(placements).len() > 1
                    || BTreeSet::from_iter(resources).len() > 1;
                differ.then(|| "the nodes have different files".into())
            }
            Request::Set { feature, on } => {
                let has = |node: &Observation| match feature.as_str() {
                    "fencing" => node
                        .files
                        .get(PLACEMENT_FILE)
                        .is_some_and(|it| it.contains("method")),
                    "automatic" => node.units.contains("failover-agent.service"),
                    "monitoring" => node.units.contains("ha-failover-statusd.service"),
                    _ => node.units.contains("ha-failover-backup-send@r0.timer"),
                };
                let wrong = testkit::BOTH
                    .into_iter()
                    .find(|node| after.nodes.get(node).is_some_and(|it| has(it) != *on));
                let processes = |state: &State| {
                    Vec::from_iter(
                        state
                            .nodes
                            .values()
                            .flat_map(|it| it.replicas.values())
                            .flat_map(|it| it.running.clone()),
                    )
                };
                let restarted = self.alone && processes(self.before) != processes(after);
                (wrong.map(|node| format!("{node}: {feature} is not as it was asked for")))
                    .or(restarted.then(|| "a container was restarted".into()))
            }
            Request::Create { id, .. } | Request::Clone { into: id, .. }
                if placing(id) != after.nodes.len() =>
            {
                Some(format!("{id} is not in each placement"))
            }
            Request::Create {
                id, start: true, ..
            } if self.before.container(id).is_none() => runs(id),
            Request::Backup(Some(store)) if self.before.active(store) == Some(here) => {
                let dir = format!("/srv/{store}/backups");
                let count = |state: &State| {
                    state
                        .backups()
                        .filter(|it| (it.0, it.1) == (here, &dir))
                        .map(|it| it.3)
                        .sum::<usize>()
                };
                let has_containers = !self.before.files(store)?.containers.is_empty();
                (has_containers
                    && after.files(store).is_some()
                    && count(after) <= count(self.before))
                .then(|| format!("{dir} has no new backup"))
            }
            Request::Prune if self.alone => {
                let is_placed = |name: &str| {
                    after
                        .placement(here)
                        .values()
                        .any(|names| names.contains(name))
                };
                let mut kept = self
                    .before
                    .backups()
                    .filter(|it| it.3 > 0 && is_placed(it.2));
                let lost = kept.find(|old| {
                    !after
                        .backups()
                        .any(|it| (it.0, it.1, it.2) == (old.0, old.1, old.2) && it.3 > 0)
                })?;
                Some(format!(
                    "{}: {} has no backup of {} left",
                    lost.0, lost.1, lost.2
                ))
            }
            Request::Remove { id, .. } if placing(id) > 0 => {
                Some(format!("{id} is still in a placement"))
            }
            Request::Relocate { id, to } if placing(id) > 0 || placing(to) < after.nodes.len() => {
                Some(format!("a placement does not have {id} in {}", to.store))
            }
            Request::Relocate { id, to } if self.before.running().contains(id) => runs(to),
            Request::Remove { id, .. } | Request::Stop(id) => rests(id),
            Request::Start(id) | Request::Restart(id) | Request::Replace(id) => runs(id),
            Request::Rollback { id, .. } | Request::Convert(id)
                if self.before.running().contains(id) =>
            {
                runs(id)
            }
            _ => None,
        }
    }

    /// A container that ran, and that the command had no reason to stop.
    fn loss_of_service(&self) -> Option<String> {
        if self.request.halts() && self.ran.status == Some(0) || !self.alone {
            return None;
        }
        let can_start = |id: &Id| {
            self.after
                .container(id)
                .or(self.before.container(id))
                .is_some_and(|it| it.can_start())
        };
        let (before, after) = (self.before.running(), self.after.running());
        let mut lost = before.difference(&after);
        let lost = lost.find(|id| {
            self.request.stops() != Some(id) && !self.stopped.0.contains(id) && can_start(id)
        })?;
        Some(
            self.stopped
                .outage(self.after, &lost.store, true)
                .unwrap_or(format!("{lost} no longer runs")),
        )
    }
}
