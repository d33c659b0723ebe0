//! The real [`Host`]: threads, DRBD, liblxc, etcd and files.

mod catalog;
mod events;
mod exits;
mod failed_nodes;
mod heartbeat;
mod jobs;
mod leadership;
mod links;
mod load;
mod operations;
mod read;
mod silencer;
mod state_files;
mod watchdog;

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use ha_arbiter::etcd::{Call, Client};
use ha_failover::agent::{AgentResponse, ResourceStatus};
use ha_failover::operate::Guard;
use ha_failover::placement::Watchdog as WatchdogMode;

use crate::error::Result;
use crate::host::{
    Announced, ClientId, Deadlines, Failure, FailureKind, Host, Input, Job, JobId, Name, StoreJob,
};
use crate::runtime::{self, Notify, locked, spawn};
use crate::workers::{Work, Workers};
pub(crate) use catalog::Catalog;
use events::Events;
use exits::Exits;
use heartbeat::Heartbeats;
use jobs::Runner;
use leadership::Leadership;
pub(crate) use load::{Loaded, Loader};
use read::Sources;
use silencer::Silencer;
pub(crate) use state_files::{RenewalFile, StateFiles};
pub(crate) use watchdog::Watchdog;

/// Limits the threads that one hung disk can cost: so many similar jobs may be unfinished.
const MAX_SIMILAR_JOBS: usize = 4;

/// How often the local etcd member is tried again. Another one may fail with the active node, and
/// delay the failover by a request's timeout.
const ETCD_RETURN_INTERVAL: Duration = Duration::from_secs(5);

/// How often etcd is asked for its alarms and its size, and each member whether it runs. A warning outlasts its cause by
/// this time, and notifications follow it.
const ETCD_CAPACITY_INTERVAL: Duration = Duration::from_secs(5);

/// How long an exiting agent waits for its files.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The published status of each store, in the order of the placement.
pub(crate) type Statuses = Arc<Mutex<Vec<ResourceStatus>>>;

pub(crate) struct System {
    pub(crate) statuses: Statuses,
    runner: Runner,
    /// Takes each new catalog to the thread of [`links`].
    links: Sender<Arc<Catalog>>,
    running: Arc<Mutex<BTreeMap<JobId, (Job, Guard)>>>,
    operations: Workers,
    probes: Workers,
    etcd_calls: Workers,
    /// One thread writes all state files, in order.
    saver: Sender<Work>,
    etcd: BTreeMap<usize, Client>,
    etcd_warnings: BTreeMap<usize, String>,
    etcd_return_at: BTreeMap<usize, Duration>,
    etcd_capacity_at: BTreeMap<usize, Duration>,
    leadership: Leadership,
    watchdog: Watchdog,
    heartbeats: Heartbeats,
    renewals: BTreeMap<Name, RenewalFile>,
    clients: BTreeMap<ClientId, Sender<AgentResponse>>,
    last_client: ClientId,
}

impl System {
    pub(crate) fn start(watchdog: Watchdog, notify: Notify) -> Result<Self> {
        // The silencer shares this pool, which has idle threads even if no new one can be started.
        let workers = Workers::new("ha-read");
        let (saver, saves) = mpsc::channel::<Work>();
        spawn("ha-save", move || saves.into_iter().for_each(|save| save()))?;
        let exits = Exits::start(Arc::clone(&notify))?;
        Ok(System {
            links: links::follow(Arc::clone(&exits), Arc::clone(&notify))?,
            statuses: Statuses::default(),
            runner: Runner {
                catalog: Arc::default(),
                silencer: Silencer::start(workers.clone(), Arc::clone(&notify))?,
                sources: Sources {
                    events: Events::start(Arc::clone(&notify))?,
                    workers,
                    busy: Arc::default(),
                },
                exits,
                notify,
                quotas_checked: Arc::default(),
            },
            running: Arc::default(),
            operations: Workers::new("ha-operate"),
            probes: Workers::new("ha-probe"),
            etcd_calls: Workers::new("ha-etcd"),
            saver,
            etcd: BTreeMap::new(),
            etcd_warnings: BTreeMap::new(),
            etcd_return_at: BTreeMap::new(),
            etcd_capacity_at: BTreeMap::new(),
            leadership: Leadership::default(),
            watchdog,
            heartbeats: Heartbeats::default(),
            renewals: BTreeMap::new(),
            clients: BTreeMap::new(),
            last_client: 0,
        })
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.runner.catalog)
    }

    /// Running jobs keep the placement with which they began.
    pub(crate) fn configure(&mut self, me: &str, catalog: Catalog, clients: Vec<(usize, Client)>) {
        let resources = || catalog.values().map(|entry| &*entry.resource);
        if resources()
            .flat_map(|r| &r.automatic)
            .any(|a| a.watchdog == WatchdogMode::Required)
        {
            self.watchdog.require();
        }
        let secret = |store: &str, peer: &str| {
            let entry = catalog.get(store)?;
            entry.with_node(|node| node.shared_secret(peer)).ok()?
        };
        self.heartbeats
            .configure(me, resources(), secret, &self.runner.notify);
        self.etcd.extend(clients);
        self.runner.catalog = Arc::new(catalog);
        // That thread ends only with the process.
        let _ = self.links.send(self.catalog());
    }

    pub(crate) fn add_client(&mut self, responses: Sender<AgentResponse>) -> ClientId {
        self.last_client += 1;
        self.clients.insert(self.last_client, responses);
        self.last_client
    }

    /// Ends in order. Merely dropping the value leaves the watchdog armed.
    pub(crate) fn close(self) {
        self.runner.silencer.close();
        self.watchdog.close();
        let (done, saved) = mpsc::channel::<()>();
        let _ = self.saver.send(Box::new(move || drop(done)));
        let _ = saved.recv_timeout(SAVE_TIMEOUT);
    }
}

impl Host for System {
    fn now(&self) -> Duration {
        runtime::now()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn submit(&mut self, id: JobId, job: &Job) {
        if let Some(output) = self.runner.known_output(job) {
            return (self.runner.notify)(Input::Finished(id, Ok(output)));
        }
        let workers = match job {
            Job::Read { .. } => &self.runner.sources.workers,
            Job::ProbeNetwork(_)
            | Job::Store(
                _,
                StoreJob::ProbeContainers
                | StoreJob::FindExits
                | StoreJob::ProbeStorage { .. }
                | StoreJob::ReadFenceSetup,
            ) => &self.probes,
            Job::Power { .. } | Job::Store(..) => &self.operations,
        };
        let is_save = matches!(job, Job::Store(_, StoreJob::Save(_)));
        let (mut running, guard) = (locked(&self.running), Guard::default());
        if !is_save
            && running
                .values()
                .filter(|(other, _)| are_similar(job, other))
                .count()
                >= MAX_SIMILAR_JOBS
        {
            let failure = Failure::new(FailureKind::TimedOut, "earlier attempts are still hung");
            return (self.runner.notify)(Input::Finished(id, Err(failure)));
        }
        running.insert(id, (job.clone(), guard.clone()));
        drop(running);
        let (runner, running, job) = (self.runner.clone(), Arc::clone(&self.running), job.clone());
        let work = move || {
            let run = std::panic::AssertUnwindSafe(|| runner.run(id, job, &guard));
            let result = std::panic::catch_unwind(run)
                .unwrap_or_else(|_| Err(operations::failed("internal error")));
            locked(&running).remove(&id);
            (runner.notify)(Input::Finished(id, result));
        };
        if is_save {
            // The thread lives as long as this sender.
            let _ = self.saver.send(Box::new(work));
        } else {
            workers.run(work);
        }
    }

    fn cancel(&mut self, id: JobId) {
        if let Some((_, guard)) = locked(&self.running).get(&id) {
            guard.interrupted().store(true, Ordering::SeqCst);
        }
    }

    fn call_etcd(&mut self, session: usize, call: Call) {
        let Some(client) = self.etcd.get(&session).cloned() else {
            return;
        };
        if let Some(warning) = client
            .warning()
            .filter(|new| self.etcd_warnings.get(&session) != Some(new))
        {
            tracing::warn!("{warning}");
            self.etcd_warnings.insert(session, warning);
        }
        let now = self.now();
        let is_due = |all: &mut BTreeMap<usize, Duration>, interval| {
            let at = all.entry(session).or_default();
            let is_due = now >= *at;
            *at = if is_due { now + interval } else { *at };
            is_due
        };
        let returns = is_due(&mut self.etcd_return_at, ETCD_RETURN_INTERVAL);
        let measures = is_due(&mut self.etcd_capacity_at, ETCD_CAPACITY_INTERVAL);
        let (notify, leadership) = (Arc::clone(&self.runner.notify), self.leadership.clone());
        self.etcd_calls.run(move || {
            notify(Input::Etcd(session, client.call(call)));
            if returns && let Err(e) = client.return_to_first() {
                tracing::debug!("{e}");
            }
            if measures && let Ok(warning) = client.capacity_warning() {
                let is_healthy = warning.is_none();
                notify(Input::EtcdCapacity(session, warning));
                // Never while a member is down: a change of leader could delay a failover.
                if is_healthy {
                    leadership.hand_over(&client);
                }
            }
        });
    }

    fn announced(&self, store: &str) -> Option<Announced> {
        self.runner.sources.events.announced(store)
    }

    fn hears(&self, peer: IpAddr) -> Option<bool> {
        self.heartbeats.hears(peer)
    }

    fn lacks_etcd(&self, peer: IpAddr) -> bool {
        self.heartbeats.lacks_etcd(peer)
    }

    fn set_deadlines(&mut self, store: &Name, deadlines: Deadlines) {
        self.watchdog.set(store, deadlines);
        self.heartbeats.withhold(store, deadlines.needs_standby);
        self.heartbeats.report_etcd(store, deadlines.lacks_etcd);
        if let Some(entry) = self.runner.catalog.get(store) {
            self.runner.silencer.set(store, entry, deadlines);
        }
        self.renewals
            .entry(store.clone())
            .or_default()
            .update(store, deadlines.renewed);
    }

    fn watchdog(&self) -> Option<Result<String, String>> {
        self.watchdog.status()
    }

    fn publish(&mut self, status: &ResourceStatus) {
        let mut statuses = locked(&self.statuses);
        match statuses
            .iter_mut()
            .find(|known| known.resource == status.resource)
        {
            Some(known) => known.clone_from(status),
            None => statuses.push(status.clone()),
        }
    }

    fn respond(&mut self, client: ClientId, response: AgentResponse) {
        if let Some(client) = self.clients.remove(&client) {
            // The client may have given up.
            let _ = client.send(response);
        }
    }

    fn crash_point(&self, when: &str, what: &str) {
        runtime::point(when, what);
    }
}

fn are_similar(a: &Job, b: &Job) -> bool {
    match (a, b) {
        (Job::Read { .. }, Job::Read { .. }) => true,
        (Job::ProbeNetwork(a), Job::ProbeNetwork(b)) => a == b,
        (Job::Store(a, job), Job::Store(b, other)) => {
            a == b && discriminant(job) == discriminant(other)
        }
        _ => false,
    }
}
