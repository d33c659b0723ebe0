//! The state that all stores of a node share.

mod fencing;
mod jobs;
mod networks;
mod outages;
mod start_slots;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use ha_arbiter::Ticket;
use ha_arbiter::etcd::Session;

use crate::host::{ClientId, Host, Job, JobId, Modes, Name, StopReason};
use fencing::Fencing;
use jobs::RunningJobs;
use networks::NetworkProbes;
pub(super) use networks::NetworkStates;
use start_slots::StartSlots;

/// The longest time between two readings of DRBD.
pub(super) const MAX_READING_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before a failed job or operation is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The sender of a request to etcd. The answer carries this tag, which routes it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EtcdRequester {
    /// A store's state machine, with its incarnation number and the ticket of its request.
    StateMachine(u64, Ticket),
    FenceHandler(ClientId),
    /// The store's engine, outside its state machine. The value is the time of the request.
    Engine(Duration),
    /// The request deletes a record that stayed in etcd because manual mode began while etcd was
    /// unreachable.
    DiscardAbandonedRecord,
    ModeChange(ClientId),
}

#[derive(Default)]
pub(super) struct NodeState {
    pub(super) name: Name,
    pub(super) jobs: RunningJobs,
    pub(super) etcd_sessions: BTreeMap<usize, Session<EtcdRequester>>,
    pub(super) fencing: Fencing,
    pub(super) networks: NetworkProbes,
    /// A store's client networks have changed, so the set of probed networks must be rebuilt.
    pub(super) networks_changed: bool,
    pub(super) modes: Modes,
    /// The peers that are connected for any resource.
    pub(super) connected_peers: BTreeSet<String>,
    pub(super) stop_reason: Option<StopReason>,
    /// The program that the DRBD module calls instead of `drbd-helper`, if there is one.
    pub(super) foreign_helper: Option<PathBuf>,
    /// The warning about etcd's alarms or quota for each session index, if there is one.
    pub(super) etcd_capacity_warnings: BTreeMap<usize, Option<String>>,
    pub(super) start_slots: StartSlots,
    logged_etcd_warnings: BTreeSet<String>,
}

impl NodeState {
    pub(super) fn new(name: &str) -> Self {
        NodeState {
            name: name.into(),
            ..NodeState::default()
        }
    }

    /// Returns the reason why no store may move to this node: maintenance or a shutdown.
    pub(super) fn why_unavailable(&self) -> Option<String> {
        if let Some(reason) = &self.modes.maintenance {
            return Some(format!("in maintenance: {reason}"));
        }
        let is_shutting_down = self.stop_reason == Some(StopReason::Shutdown);
        is_shutting_down.then(|| "it is shutting down".into())
    }

    pub(super) fn set_etcd_capacity_warning(&mut self, session: usize, warning: Option<String>) {
        let last_warning = self.etcd_capacity_warnings.entry(session).or_default();
        if let Some(warning) = warning.as_ref().filter(|_| *last_warning != warning) {
            tracing::warn!("{warning}");
        }
        *last_warning = warning;
    }
}

/// The host, the node's shared state and the current time, which a store needs for its decisions.
pub(super) struct Context<'a> {
    pub(super) host: &'a mut dyn Host,
    pub(super) node: &'a mut NodeState,
    pub(super) now: Duration,
}

impl<'a> Context<'a> {
    pub(super) fn new(host: &'a mut dyn Host, node: &'a mut NodeState) -> Self {
        Context {
            now: host.now(),
            host,
            node,
        }
    }

    /// The name of this node.
    pub(super) fn me(&self) -> &str {
        &self.node.name
    }

    pub(super) fn submit(&mut self, job: Job) -> JobId {
        self.node.jobs.submit(self.host, job)
    }

    pub(super) fn etcd_session(&mut self, index: usize) -> &mut Session<EtcdRequester> {
        self.node
            .etcd_sessions
            .get_mut(&index)
            .expect("created with its first store")
    }

    pub(super) fn take_start_slot(&mut self, store: &Name) -> bool {
        self.node.start_slots.take_or_queue(self.now, store)
    }

    /// Starts the fence jobs, network probes and etcd calls that the stores have asked for. Stores
    /// that need the same job share it.
    pub(super) fn start_node_jobs(&mut self) {
        let fence_jobs = self.node.fencing.due_jobs(self.now);
        for job in fence_jobs
            .into_iter()
            .chain(self.node.networks.due_jobs(self.now))
        {
            self.submit(job);
        }
        for (index, session) in &mut self.node.etcd_sessions {
            session.want_fence_lock(self.node.fencing.needs_fence_lock(*index));
            while let Some(call) = session.poll(self.now) {
                self.host.call_etcd(*index, call);
            }
            if let Some(warning) = session.warning()
                && self.node.logged_etcd_warnings.insert(warning.clone())
            {
                tracing::warn!("{warning}");
            }
        }
    }
}

/// The first multiple of `period` after `now`. Stores that schedule their work at these times share
/// readings of DRBD and requests to etcd.
pub(super) fn next_multiple(now: Duration, period: Duration) -> Duration {
    let nanos_into_period = now.as_nanos() % period.as_nanos();
    now + period - Duration::from_nanos(nanos_into_period.try_into().unwrap_or_default())
}
