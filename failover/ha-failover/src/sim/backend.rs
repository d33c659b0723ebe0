//! Adapts the model to operations that run concurrently on several threads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::Model;
use crate::control::backend::{Backend, Controllers, LockGuard};
use crate::control::{agent::Health, cluster::Cluster, machine::Machine};
use crate::preflight::{Report, Reports, Subject};
use ha_core::done::{Done, Failure, FailureKind};
use ha_core::error::{Error, ErrorKind, Result};
use ha_core::exec::journal::HistoryEntry;
use ha_core::exec::journal::{Entry, Record};
use ha_core::exec::world::World;
use ha_core::finding::Finding;
use ha_core::model::action::Action;
use ha_core::model::evidence::{FenceEvidence, Fencer, Power};
use ha_core::model::facts::{Facts, OpenOperation, Role};
use ha_core::model::plan::Plan;
use ha_core::model::preflight::{Published, Reuse};
use ha_core::model::records::ledger::Ledger;
use ha_core::model::records::lock::Working;
use ha_core::model::records::maintenance::Maintenance;
use ha_core::model::request::{Armed, Request};
use ha_core::placement::Resource;

/// How often a node that waits for its peer checks the model.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The model of one resource, and the operations that run on it.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) model: Model,
    /// The command that holds the lock, by node.
    locks: BTreeMap<String, String>,
    /// The node promoted since the last release, even if it has rolled back. The releasing node thus
    /// sees a promotion however the threads are scheduled.
    promoted: Option<String>,
}

/// The state shared by all views of a simulated cluster.
#[derive(Clone, Debug)]
pub(super) struct Machines {
    stores: BTreeMap<String, Arc<Mutex<Store>>>,
    maintenance: Arc<Mutex<BTreeMap<String, Maintenance>>>,
    pub(super) conditions: Arc<Mutex<BTreeMap<String, Conditions>>>,
}

impl Machines {
    pub(super) fn new(resources: &[Resource]) -> Self {
        let store = |resource: &Resource| {
            let store = Store {
                model: Model::serving(resource),
                locks: BTreeMap::new(),
                promoted: None,
            };
            (resource.name.clone(), Arc::new(Mutex::new(store)))
        };
        Machines {
            stores: resources.iter().map(store).collect(),
            maintenance: Arc::default(),
            conditions: Arc::default(),
        }
    }

    pub(super) fn store(&self, resource: &str) -> Result<&Arc<Mutex<Store>>> {
        self.stores.get(resource).ok_or_else(|| {
            Error::new(
                ErrorKind::UnknownResource,
                format!("the simulator has no resource `{resource}`"),
            )
        })
    }

    /// Locks each store in turn.
    pub(super) fn stores(&self) -> impl Iterator<Item = MutexGuard<'_, Store>> {
        self.stores.values().map(|store| lock(store))
    }

    pub(super) fn is_powered(&self, node: &str) -> bool {
        self.stores()
            .any(|store| store.model.nodes.get(node).is_some_and(|n| n.powered))
    }

    pub(super) fn power_off(&self, node: &str) {
        self.stores()
            .for_each(|mut store| store.model.power_off(node));
    }
}

impl Fencer for Machines {
    fn status(&mut self, node: &str) -> Result<Power> {
        Ok(if self.is_powered(node) {
            Power::On
        } else {
            Power::Off
        })
    }

    fn off(&mut self, node: &str) -> Result<()> {
        self.power_off(node);
        Ok(())
    }

    fn describe(&self) -> String {
        "the simulated fence device".into()
    }
}

#[derive(Clone)]
struct SimulatedNode {
    name: String,
    resource: Resource,
    store: Arc<Mutex<Store>>,
    maintenance: Arc<Mutex<BTreeMap<String, Maintenance>>>,
    cancelled: Arc<AtomicBool>,
}

impl SimulatedNode {
    /// Locks the store, unless this node is off.
    fn powered(&self) -> Result<MutexGuard<'_, Store>> {
        let store = lock(&self.store);
        if store.model.nodes[&self.name].powered {
            return Ok(store);
        }
        Err(Error::new(
            ErrorKind::Observe,
            format!("{} is powered off", self.name),
        ))
    }

    /// Whether `action` waits for something that another thread may still do.
    fn must_wait(&self, store: &Store, action: &Action) -> bool {
        let model = &store.model;
        let fails = model
            .faults
            .iter()
            .any(|f| f.node == self.name && f.step == action.name());
        match action {
            _ if fails || self.interrupted() => false,
            Action::AwaitPeerSecondary { node, .. } => {
                model.connected(&self.name, node) && model.nodes[node].role == Role::Primary
            }
            Action::AwaitPeerPrimary { node, .. } => {
                store.promoted.is_none() && store.locks.contains_key(node)
            }
            _ => false,
        }
    }
}

impl World for SimulatedNode {
    fn facts(&mut self) -> Result<Facts> {
        let store = self.powered()?;
        let mut facts = store.model.facts(&self.name);
        facts.maintenance = lock(&self.maintenance).get(&self.name).cloned();
        facts.working = store.locks.get(&self.name).map(|command| Working {
            pid: std::process::id().to_string(),
            command: command.clone(),
        });
        Ok(facts)
    }

    fn perform(
        &mut self,
        action: &Action,
        evidence: &[FenceEvidence],
        deadline: Duration,
    ) -> Result<Done, Failure> {
        let started = Instant::now();
        while self.must_wait(&lock(&self.store), action) {
            if started.elapsed() >= deadline {
                return Err(Failure::new(
                    FailureKind::Timeout,
                    format!("{action}: timed out"),
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let mut store = lock(&self.store);
        let result = store
            .model
            .step(&self.name, action, evidence, self.interrupted());
        match (action, &result) {
            (Action::Promote, Ok(_)) => store.promoted = Some(self.name.clone()),
            (Action::AwaitPeerPrimary { node, .. }, Err(e))
                if e.kind == FailureKind::Pending && store.promoted.as_ref() == Some(node) =>
            {
                return Ok(Done::now());
            }
            _ => {}
        }
        result
    }

    fn make_ready(&mut self, plan: &Plan) {
        if matches!(plan.request(), Request::Release { .. }) {
            lock(&self.store).promoted = None;
        }
    }

    /// A pending step advances simulated time, so there is nothing to sleep for.
    fn rest(&self) {}

    fn journal(&mut self, record: &Record) -> Result<()> {
        if let Some(node) = self.powered()?.model.nodes.get_mut(&self.name) {
            node.journal.push(record.clone());
        }
        Ok(())
    }

    fn interrupted(&self) -> bool {
        self.cancelled.load(Ordering::SeqCst)
    }

    fn now(&self) -> Duration {
        lock(&self.store).model.now
    }

    fn wall(&self) -> String {
        lock(&self.store).model.wall(&self.name)
    }
}

impl Backend for SimulatedNode {
    fn facts(&mut self) -> Result<Facts> {
        World::facts(self)
    }

    fn operation(&self, _: Option<&OpenOperation>) -> Box<dyn World + '_> {
        Box::new(self.clone())
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn lock(&self, command: &str) -> Result<LockGuard> {
        let mut store = self.powered()?;
        if let Some(holder) = store.locks.get(&self.name) {
            let message = format!(
                "{} is locked on {} by `{holder}`",
                self.resource.name, self.name
            );
            return Err(Error::new(ErrorKind::Locked, message));
        }
        store.locks.insert(self.name.clone(), command.to_owned());
        Ok(Box::new(SimulatedLock {
            store: Arc::clone(&self.store),
            node: self.name.clone(),
        }))
    }

    fn ledger(&self) -> Result<Ledger> {
        Ok(self.powered()?.model.nodes[&self.name].ledger.clone())
    }

    fn note(&self, facts: &Facts) -> Result<()> {
        if !facts.ledger.handed_back {
            self.powered()?.model.note(&self.name);
        }
        Ok(())
    }

    fn peer_armed(&self, node: Option<&str>) -> (Armed, Option<String>) {
        let store = lock(&self.store);
        let waiting = store.model.reaches(&self.name).into_iter().find(|peer| {
            let last = store.model.nodes[peer]
                .journal
                .last()
                .map(|record| &record.entry);
            node.is_none_or(|node| node == peer)
                && store.locks.contains_key(peer)
                && matches!(
                    last,
                    Some(Entry::Intent {
                        action: Action::AwaitPeerSecondary { .. },
                        ..
                    })
                )
        });
        match waiting {
            Some(peer) => (Armed::Yes, Some(peer)),
            None => (Armed::No("no peer is waiting to take over".into()), None),
        }
    }

    fn disconnected_peers(&self) -> Vec<String> {
        lock(&self.store).model.apart(&self.name)
    }

    fn drbd(&self) -> Option<ha_core::model::facts::Drbd> {
        lock(&self.store).model.drbd(&self.name)
    }

    fn await_loss(&self, _node: &str, limit: Duration) -> Result<()> {
        self.powered()?.model.pass(limit);
        Ok(())
    }
}

struct SimulatedLock {
    store: Arc<Mutex<Store>>,
    node: String,
}

impl Drop for SimulatedLock {
    fn drop(&mut self) {
        lock(&self.store).locks.remove(&self.node);
    }
}

/// What a simulated node shows apart from its replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) controllers: Controllers,
    /// What its preflight checks find.
    pub(crate) preflight: Vec<Finding>,
}

impl Machines {
    fn conditions(&self, node: &str) -> Conditions {
        lock(&self.conditions)
            .get(node)
            .cloned()
            .unwrap_or_default()
    }
}

/// A simulated node has no agent, no files and no configuration of its containers.
impl Machine for Machines {
    fn backends(&self, cluster: &Cluster, resources: &[&str]) -> Result<Vec<Box<dyn Backend>>> {
        let open = |name: &&str| {
            let resource = cluster.placement.resource(name)?;
            resource.has(&cluster.name)?;
            Ok(Box::new(SimulatedNode {
                name: cluster.name.clone(),
                resource: resource.clone(),
                store: Arc::clone(self.store(name)?),
                maintenance: Arc::clone(&self.maintenance),
                cancelled: Arc::clone(cluster.interrupted()),
            }) as _)
        };
        resources.iter().map(open).collect()
    }

    fn require_host(&self, what: &str) -> Result<()> {
        let message = format!("{what} is not available on a simulated cluster");
        Err(Error::new(ErrorKind::Usage, message).remedy("test it on real nodes"))
    }

    fn set_maintenance(&self, cluster: &Cluster, reason: Option<&str>) -> Result<()> {
        let mut nodes = lock(&self.maintenance);
        match reason {
            Some(reason) => nodes.insert(cluster.name.clone(), Maintenance::since_now(reason)),
            None => nodes.remove(&cluster.name),
        };
        Ok(())
    }

    fn can_record(&self, _: &Cluster, _: &str) -> Result<()> {
        Ok(())
    }

    fn controllers(&self, cluster: &Cluster, _: &Resource, _: bool) -> Controllers {
        self.conditions(&cluster.name).controllers
    }

    fn agents(&self, _: &Cluster) -> BTreeMap<String, Health> {
        BTreeMap::new()
    }

    fn history(&self, _: &Cluster, _: &str) -> Vec<HistoryEntry> {
        Vec::new()
    }

    fn requirements(&self, _: &[Subject<'_>]) -> Published {
        Published::new()
    }

    fn handover_obstacles(&self, cluster: &Cluster, _: Subject<'_>) -> Vec<Finding> {
        self.conditions(&cluster.name).preflight
    }

    fn preflight(
        &self,
        cluster: &Cluster,
        subjects: &[Subject<'_>],
        _: &BTreeMap<String, Health>,
        _: &Published,
        _: Reuse,
    ) -> Reports {
        let report = Report {
            findings: self.conditions(&cluster.name).preflight,
            ..Report::default()
        };
        let names = subjects.iter().map(|(resource, _)| resource.name.clone());
        // Without a finding there is no report, because nothing was checked.
        names
            .filter(|_| !report.findings.is_empty())
            .map(|name| (name, report.clone()))
            .collect()
    }
}
