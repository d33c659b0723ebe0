//! The containers of the store.

mod addresses;
mod console;
mod create;
mod delete;
pub mod gate_hook;
mod health;
mod helper_hook;
pub mod mount_guard;
mod quotas;
mod shells;
mod stopped;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, PoisonError, mpsc};
use std::time::{Duration, Instant};

use crate::node::Operation;
use crate::state::{change, owner};
use ha_container::{Usage, migration, parent_cgroup, planted_links};
use lxc_rs::{Container, ContainerName, LxcPath, Outcome, PreparedCall, StartOptions, State};

use super::Node;
use super::mounts::Mounts;
use super::probe::Interface;
use super::step::{Performed, failed};
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::{Result, chain};
use ha_core::finding::Finding;
use ha_core::human;
use ha_core::model::action::Action;
use ha_core::model::facts::{ContainerFacts, ContainerState};
use ha_core::model::hazards::omitted_container;
use ha_core::model::plan::Plan;
use ha_core::placement::StartFailed;
use ha_core::placement::{ContainerSpec, KILL};

pub use addresses::AddressUsers;
use console::ConsoleLog;
pub use console::console_logs;
pub use create::NewContainer;
pub use delete::delete_tree;
pub use health::Trouble;
use quotas::StoreQuotas;
pub use shells::OpenShell;
pub use stopped::Hold;

/// A process loads liblxc within this; on a machine that is busier it is not waited for.
const LOADS: Duration = Duration::from_secs(2);

impl Node {
    pub(super) fn container_facts(&self, mounted: bool) -> BTreeMap<String, ContainerFacts> {
        let lxcpath = mounted.then(|| LxcPath::spelled(&self.resource.lxcpath));
        let mut all = BTreeMap::new();
        for spec in &self.resource.containers {
            let facts = match &lxcpath {
                None => ContainerFacts::new(None),
                Some(Err(e)) => {
                    let mut facts = ContainerFacts::new(None);
                    facts.problem = Some(chain(e));
                    facts
                }
                Some(Ok(lxcpath)) => ContainerFacts {
                    kept_stopped: self.kept_stopped(&spec.name),
                    ..one(&self.resource.mount, lxcpath, spec)
                },
            };
            all.insert(spec.name.clone(), facts);
        }
        if lxcpath.is_some() {
            let (mut roots, mut lower) = (Vec::new(), BTreeMap::new());
            let quotas = self.shows().then(|| StoreQuotas::read(&self.resource));
            let quotas = quotas.flatten();
            let is_isolated = self.shows() && super::silence::is_gate_closed(&self.resource);
            for (name, facts) in &mut all {
                if facts.kept_stopped {
                    facts.start_pending = self.is_stopped_for_move(name);
                    facts.start_overdue =
                        facts.start_pending && !change::is_admin_command_running();
                    facts.moved_to = migration::retired_to(&self.resource.lxcpath, name);
                }
                facts.isolated = facts.running() && is_isolated;
                facts.shell_open = facts.running() && OpenShell::exists(&self.resource, name);
                let Ok(usage) = Usage::read(&self.resource.lxcpath.join(name)) else {
                    continue;
                };
                facts.half_restored =
                    !facts.running() && ha_backup::is_half_restored(&self.resource.lxcpath, name);
                facts.planted_link = planted_links::find(&usage, &[]);
                facts.addresses = usage.static_addresses();
                facts.quota = quotas.as_ref().and_then(|it| it.limit_of(&usage));
                let layers = usage.rootfs().into_iter().flat_map(|it| it.layers());
                let mut layers = Vec::from_iter(layers.map(node_ops::paths::resolve));
                let own = layers.pop();
                match facts.kept_stopped {
                    true => roots.extend(own.map(|root| (root, facts))),
                    false => lower.extend(layers.into_iter().map(|layer| (layer, name))),
                }
            }
            quotas.inspect(|it| it.repair(self));
            for (root, facts) in roots {
                if let Some(clone) = lower.get(&root) {
                    facts.problem = Some(format!(
                        "its files must not change while its overlay clone {clone} runs"
                    ));
                }
            }
        }
        all
    }

    /// What is known about the containers without access to the store.
    pub(super) fn monitored_containers(&self) -> BTreeMap<String, ContainerFacts> {
        // If the table cannot be read, nothing is known about them, and the empty map says that.
        let monitored = lxc_rs::monitors().unwrap_or_default();
        let facts = |name: &str| {
            let up = monitored
                .iter()
                .any(|(lxcpath, m)| m.as_str() == name && self.resource.is_in_store(lxcpath));
            ContainerFacts::new(up.then_some(ContainerState::Monitored))
        };
        let specs = self.resource.containers.iter();
        specs.map(|s| (s.name.clone(), facts(&s.name))).collect()
    }

    pub(super) fn spec(&self, name: &str) -> Performed<&ContainerSpec> {
        self.resource
            .containers
            .iter()
            .find(|c| c.name == name)
            .ok_or_else(|| failed(format!("container {name} is not in the placement")))
    }

    fn open_container(&self, name: &str) -> Performed<Container> {
        self.ensure_mounted()?;
        let lxcpath = LxcPath::spelled(&self.resource.lxcpath).map_err(|e| refused(&e))?;
        Container::open(&lxcpath, name).map_err(|e| refused(&e))
    }

    /// liblxc is not used while the store is not mounted: a path below an empty mount point would
    /// be another container.
    pub(super) fn ensure_mounted(&self) -> Performed<()> {
        let target = &self.resource.mount;
        let device = self.recent_device();
        let mounted = Mounts::now().is_ok_and(|mounts| {
            let mut topmost = mounts.with(&device).rev();
            topmost
                .find(|(mount, _)| mount.mount_point == *target)
                .is_some_and(|(_, is_store)| is_store)
        });
        if mounted {
            Ok(())
        } else {
            Err(failed(format!(
                "{}: the store is not mounted",
                target.display()
            )))
        }
    }

    pub(super) fn check_containers(&self) -> Performed {
        self.ensure_mounted()?;
        let lxcpath = LxcPath::spelled(&self.resource.lxcpath).map_err(|e| refused(&e))?;
        if !lxcpath.is_btrfs().map_err(|e| refused(&e))? {
            return Err(failed(format!(
                "{}: not on Btrfs",
                self.resource.lxcpath.display()
            )));
        }
        let links = node_ops::links::list().map_err(|e| failed(e.to_string()))?;
        let mut wrong = Vec::new();
        let specs = self.resource.containers.iter();
        for spec in specs.filter(|it| !self.kept_stopped(&it.name)) {
            let facts = one(&self.resource.mount, &lxcpath, spec);
            if let Some(problem) = facts.problem {
                wrong.push(format!("container {}: {problem}", spec.name));
            }
            if facts.state == Some(ContainerState::Missing) {
                wrong.push(format!(
                    "container {}: it has no configuration below {}",
                    spec.name,
                    self.resource.lxcpath.display()
                ));
            }
            let needs = facts.bridges.iter().map(|bridge| (&*spec.name, &**bridge));
            let exists = |name: &str| links.iter().any(|l| l.name == name && l.is_bridge());
            wrong.extend(
                ha_core::model::readiness::bridges(needs, exists)
                    .iter()
                    .map(|f| f.said()),
            );
        }
        if !wrong.is_empty() {
            return Err(failed(wrong.join("; ")).remedy("correct that, then run the command again"));
        }
        self.check_none_omitted()
    }

    /// Fails if the former owner ran a container that this node's placement lacks. `status` keeps reporting that.
    fn check_none_omitted(&self) -> Performed {
        let record = owner::read_unless_damaged(&self.resource.mount)
            .ok()
            .flatten();
        // Under `start_failed = "undo"`, a failure here would take down the containers that can run.
        let stays = self.resource.start_failed != Some(StartFailed::Undo);
        let Some(record) = record.filter(|it| stays && it.owner != self.name) else {
            return Ok(Done::now());
        };
        let lacking = record
            .containers_dropped_from_placement(&self.resource, &self.defined().unwrap_or_default());
        let findings = (lacking.iter()).map(|it| omitted_container(it, &self.resource, &self.name));
        let findings = Vec::from_iter(findings);
        let Some(first) = findings.first() else {
            return Ok(Done::now());
        };
        let said = Vec::from_iter(findings.iter().map(Finding::said));
        Err(failed(said.join("; ")).remedy(&first.remedy))
    }
}

impl Operation<'_> {
    /// Starts the processes that will stop and start the containers of a plan. Without them the
    /// steps take a little longer, and say what is wrong.
    pub(super) fn begin_ahead(&self, plan: &Plan) {
        type Begin = fn(&Path, ContainerName) -> lxc_rs::Result<PreparedCall>;
        let begin = |action: &Action| {
            let begin: Begin = match action {
                Action::StopContainer { .. } => PreparedCall::shutdown,
                Action::StartContainer { .. } => PreparedCall::start,
                _ => return None,
            };
            Some((begin, ContainerName::new(action.container()?).ok()?))
        };
        let mut all: Vec<(Begin, ContainerName)> = Vec::new();
        let gone = |name: &str| {
            let mut steps = plan.steps().iter().map(|s| &s.action);
            steps.any(|a| matches!(a, Action::VerifyGone { .. }) && a.container() == Some(name))
        };
        for (begin, name) in plan.steps().iter().filter_map(|s| begin(&s.action)) {
            // A start that waits looks like the monitor of a container that is to be stopped first, or to be gone.
            if all.iter().all(|(_, other)| *other != name) && !gone(name.as_str()) {
                all.push((begin, name));
            }
        }
        if all.is_empty() {
            return;
        }
        let (lxcpath, ahead) = (
            self.resource.lxcpath.clone(),
            Arc::clone(&self.progress.ahead),
        );
        let (sender, loaded) = mpsc::channel();
        // Apart, because a store that hangs may keep it.
        let begun = crate::threads::spawn("ha-ahead", move || {
            let begin = all.into_iter().map(|(begin, name)| begin(&lxcpath, name));
            let begun: Vec<_> = begin.filter_map(Result::ok).collect();
            let limit = Instant::now() + LOADS;
            for ahead in &begun {
                ahead.wait(limit.saturating_duration_since(Instant::now()));
            }
            *ahead.lock().unwrap_or_else(PoisonError::into_inner) = begun;
            // Nobody may wait for it.
            let _ = sender.send(());
        });
        // What runs goes on meanwhile. Where nothing runs, nothing waits.
        if begun.is_ok() && !plan.stops().is_empty() {
            let _ = loaded.recv_timeout(LOADS);
        }
    }

    /// Opens a container with the call that was prepared for it, if there is one.
    fn prepared_container(&self, name: &str) -> Performed<Container> {
        let container = self.node.open_container(name)?;
        let mut ahead = self
            .progress
            .ahead
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let at = ahead.iter().position(|a| a.container().as_str() == name);
        Ok(match at {
            Some(at) => container.with_prepared(ahead.swap_remove(at)),
            None => container,
        })
    }

    pub(super) fn start_container(&self, name: &str, deadline: Duration) -> Performed {
        let completed = self
            .records
            .tidy(|| ha_backup::complete_restore(&self.resource.lxcpath, name))?;
        let completed = match completed.map_err(super::snapshots::in_store)? {
            true => "; its interrupted restore or rollback was completed first",
            false => "",
        };
        let container = self.prepared_container(name)?;
        let usage = Usage::read(&container.dir()).ok();
        let mut options = StartOptions::new();
        if let Some(usage) = &usage {
            options = mount_guard::guard(name, usage, &self.node.helper)?;
            options = gate_hook::add(self.resource, usage, &self.node.helper, options)?;
            self.node.require_free_addresses(name, usage)?;
            options = parent_cgroup::join(usage, options);
        }
        let epoch = match self.records.state.ledger() {
            Ok(ledger) => ledger.epoch,
            // Restored by the undo of a stop, which did not need the ledger either.
            Err(e) => owner::read(&self.resource.mount)
                .ok()
                .flatten()
                .map(|record| record.epoch)
                .ok_or_else(|| failed(e.chain()))?,
        };
        let options = options
            .env("FAILOVER_NODE", self.node.name.as_str())
            .env("FAILOVER_EPOCH", epoch.to_string())
            .ignored_rootfs_options()
            .process_defaults();
        let ignored = container
            .ignored_rootfs_options()
            .map_err(|e| refused(&e))?;
        let ignored = ignored.map_or_else(String::new, |options| {
            let options = options.to_string_lossy();
            format!(
                "; its lxc.rootfs.options ({options}) has no effect: liblxc ignores it for btrfs:"
            )
        });
        let (log, remark) = (
            ConsoleLog::of(self.resource, name),
            format!("starting on {}, epoch {epoch}", self.node.name),
        );
        let outcome = self.change("started", || {
            let options = log.begin(&container, &remark, options);
            let start = || container.start(&options, deadline);
            let answers = |started: &_| !matches!(started, Ok(Outcome::Unknown(_)));
            match StoreQuotas::read(self.resource).zip(usage) {
                Some((quotas, usage)) => quotas.without_limits(&usage, start, answers),
                None => start(),
            }
        })?;
        let started = match outcome {
            // Its init was executed; if it has ended since, there is no service.
            Ok(Outcome::Done(())) if matches!(container.state(), Ok(State::Stopped)) => {
                Err(failed(format!(
                    "container {name} was started, and its init exited immediately"
                )))
            }
            Ok(Outcome::Done(())) => {
                // A rollback has no announce step, and neither has the resumption of an operation that is killed here.
                let announced = container.announce(&[]);
                let problem = announced.err().map(|e| format!("; {}", chain(&e)));
                let problem = problem.unwrap_or_default();
                Ok(Done::now().note(format!("epoch {epoch}{completed}{ignored}{problem}")))
            }
            Ok(Outcome::Unknown(unknown)) => Err(Failure::new(
                FailureKind::Unknown,
                format!(
                    "container {name}: it did not finish starting within {}",
                    human::duration(unknown.deadline)
                ),
            )),
            Err(e) if e.kind() == lxc_rs::ErrorKind::AlreadyRunning => match container.state() {
                Ok(State::Frozen) => Err(failed(format!(
                    "container {name} is frozen, and a start does not thaw it"
                ))
                .remedy("thaw it (lxc-unfreeze) and run the command again")),
                Ok(State::Running | State::Starting) => Ok(Done::already()),
                _ => Err(refused(&e)),
            },
            Err(e) => Err(refused(&e)),
        };
        // After a timeout the store may hang.
        if let Some(failure) = started
            .as_ref()
            .err()
            .filter(|it| it.kind != FailureKind::Unknown)
        {
            self.records
                .tidy(|| log.remark(&format!("the start failed: {}", failure.message)))?;
        }
        started
    }

    /// Shuts it down, and kills it when only [`KILL`] is left. When this is done, nothing of it is
    /// left.
    pub(super) fn stop_container(&self, name: &str, deadline: Duration) -> Performed {
        if self.node.ensure_mounted().is_err() {
            // Without the store nothing of it can run: its root file system is in the store.
            return Ok(Done::already());
        }
        let container = self.prepared_container(name)?;
        let deadline = deadline.saturating_sub(KILL);
        match self.change("stopped", || container.shutdown(deadline))? {
            Ok(Outcome::Done(())) => return Ok(Done::now()),
            Err(e) if e.kind() == lxc_rs::ErrorKind::NotRunning => return Ok(Done::already()),
            Ok(Outcome::Unknown(_)) => {}
            Err(e) => return Err(refused(&e)),
        }
        match self.change("stopped", || container.stop(KILL))? {
            Ok(Outcome::Done(())) => Ok(Done::now().note(format!(
                "did not shut down within {}, killed",
                human::duration(deadline)
            ))),
            Err(e) if e.kind() == lxc_rs::ErrorKind::NotRunning => Ok(Done::now()),
            Ok(Outcome::Unknown(_)) => Err(Failure::new(
                FailureKind::Unknown,
                format!(
                    "container {name}: still running {} after it was killed",
                    human::duration(KILL)
                ),
            )
            .remedy("an unkillable task is waiting for I/O: check the kernel log")),
            Err(e) => Err(refused(&e)),
        }
    }

    pub(super) fn verify_gone(&self, name: &str, deadline: Duration) -> Performed {
        if self.node.ensure_mounted().is_err() {
            return Ok(Done::already());
        }
        let container = self.prepared_container(name)?;
        match self.node.waiting(|| container.wait_gone(deadline)) {
            Ok(true) => Ok(Done::now()),
            Ok(false) => Err(failed(format!(
                "container {name}: stopped, but some of its processes remain"
            ))),
            Err(e) => Err(refused(&e)),
        }
    }

    /// Normally the start has begun the announcements already; this step reports if that is not
    /// possible.
    pub(super) fn announce(&self, name: &str) -> Performed {
        let container = self.prepared_container(name)?;
        self.change("announced", || container.announce(&[]))?
            .map_err(|e| refused(&e))?;
        Ok(Done::now())
    }
}

fn one(store: &Path, lxcpath: &LxcPath, spec: &ContainerSpec) -> ContainerFacts {
    let container = match Container::open(lxcpath, spec.name.as_str()) {
        Ok(container) => container,
        Err(e) if e.kind() == lxc_rs::ErrorKind::NotDefined => {
            return ContainerFacts::new(Some(ContainerState::Missing));
        }
        Err(e) => {
            let mut facts = ContainerFacts::new(None);
            facts.problem = Some(chain(&e));
            return facts;
        }
    };
    let mut facts = match container.state() {
        Ok(state) => ContainerFacts::new(Some(super::gather::container_state(state))),
        Err(e) => {
            let mut facts = ContainerFacts::new(None);
            facts.problem = Some(chain(&e));
            return facts;
        }
    };
    let item = |key: &str| container.config_item(key).ok().flatten();
    facts.autostart = item("lxc.start.auto").is_some_and(|v| v != "0");
    if item("lxc.ephemeral").is_some_and(|v| v != "0") {
        facts.problem = Some("it is ephemeral: it would delete itself when it is stopped".into());
    }
    match container.rootfs() {
        Ok(Some(rootfs)) => {
            let layers = rootfs.layers();
            let mut problems = layers.iter().zip(1..).filter_map(|(layer, number)| {
                let path = node_ops::paths::resolve_outside(layer, lxcpath.as_path());
                // The last layer takes the writes. The others may be templates anywhere in the store.
                let problem = if !path.starts_with(store) {
                    "is not in the store, so it is not replicated"
                } else if number == layers.len() && !path.starts_with(lxcpath) {
                    "is not in the lxcpath"
                } else if !layer.is_dir() {
                    "does not exist"
                } else {
                    return None;
                };
                Some(format!(
                    "its root file system {} {problem}",
                    layer.display()
                ))
            });
            facts.problem = problems.next().or(facts.problem);
        }
        Ok(None) => {
            facts.problem = Some("its configuration names no root file system".into());
        }
        Err(e) => facts.problem = Some(chain(&e)),
    }
    match container.bridges() {
        Ok(bridges) => facts.bridges.extend(
            bridges
                .iter()
                .map(|link| link.to_string_lossy().into_owned()),
        ),
        Err(e) => facts.problem = Some(chain(&e)),
    }
    if matches!(
        facts.state,
        Some(ContainerState::Running | ContainerState::Frozen | ContainerState::Other(_))
    ) {
        facts.init_pid = container
            .init_pid()
            .ok()
            .flatten()
            .and_then(|p| i32::try_from(p).ok());
    }
    if let Some(init) = facts.init_pid.filter(|_| facts.running()) {
        let interfaces = Interface::all_of(&container);
        let faults = interfaces
            .iter()
            .filter_map(|it| it.fault(init.cast_unsigned()));
        facts.interface_faults = faults.collect();
    }
    facts
}

/// The failure of a step for an error of liblxc.
fn refused(e: &lxc_rs::Error) -> Failure {
    let failure = failed(chain(e));
    match e.kind() {
        lxc_rs::ErrorKind::Timeout => Failure::new(FailureKind::Unknown, failure.message),
        lxc_rs::ErrorKind::NotDefined => {
            failure.remedy("create it with `failover create-container`")
        }
        lxc_rs::ErrorKind::BridgeMissing => failure.remedy("create the bridge on this host"),
        lxc_rs::ErrorKind::NoPermission => failure.remedy("run it as root"),
        _ => failure,
    }
}
