//! The supervisor of a node: all decisions, without a thread, clock or I/O of its own.
//!
//! | module | decides |
//! |---|---|
//! | [`node`] | what happens once for all stores: jobs, etcd sessions, fencing, client networks |
//! | [`store`] | recovery, failback and draining, for either engine |
//! | [`etcd`], [`quorum`] | when a store starts and steps down |
//!
//! Jobs that can block run in the [`Host`], and their results arrive as an [`Input`]. The
//! supervisor must never block: it renews the leases of all stores, and the host kills the
//! containers of a store whose deadline passes.
//!
//! A store that is active here under the agent's control must stay supervised, because nothing else
//! would stop it when a peer takes over. [`Supervisor::remove`] therefore refuses a store that has
//! containers and is active in automatic mode.

mod engine;
mod etcd;
mod kernel;
mod mode_change;
mod node;
mod quorum;
mod reader;
mod service;
mod store;

use std::collections::BTreeMap;
use std::time::Duration;

use ha_failover::agent::{AgentRequest, AgentResponse};
use ha_failover::disarmed::Disarmed;

use crate::host::{
    ClientId, Host, Input, Job, JobResult, Name, Output, PowerAction, StoreJob, StoreSetup,
};
use mode_change::ModeChange;
use node::{Context, MAX_READING_INTERVAL, NodeState, next_multiple};
use reader::DrbdReader;
use store::Store;

/// How long a stopping agent waits for its last notes to reach etcd.
const NOTE_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Supervisor {
    node: NodeState,
    stores: BTreeMap<Name, Store>,
    drbd_reader: DrbdReader,
    mode_change: Option<ModeChange>,
    /// When a stopping agent exits even if its last notes have not reached etcd.
    note_flush_deadline: Option<Duration>,
    /// The agent was asked to stop and has nothing left to wait for, so the process may exit.
    has_stopped: bool,
}

impl Supervisor {
    pub(crate) fn new(node: &str) -> Self {
        Supervisor {
            node: NodeState::new(node),
            stores: BTreeMap::new(),
            drbd_reader: DrbdReader::default(),
            mode_change: None,
            note_flush_deadline: None,
            has_stopped: false,
        }
    }

    /// Adds a store, or changes its settings. Returns `false` if the change needs a restart of the
    /// agent.
    pub(crate) fn configure(&mut self, host: &mut dyn Host, setup: StoreSetup) -> bool {
        let cx = &mut Context::new(host, &mut self.node);
        let name = Name::from(setup.resource.name.as_str());
        let setup_is_applied = match self.stores.get_mut(&name) {
            Some(store) => store.apply_changed_setup(cx, &setup),
            None => {
                let store = Store::new(cx, &setup, self.stores.len());
                self.stores.insert(name, store);
                true
            }
        };
        self.select_probed_networks();
        setup_is_applied
    }

    /// Stops managing a store. Returns `false`, and keeps the store, if an operation is running or
    /// the store's service on this node depends on the agent.
    pub(crate) fn remove(&mut self, host: &mut dyn Host, name: &str) -> bool {
        let cx = &mut Context::new(host, &mut self.node);
        if self
            .stores
            .get_mut(name)
            .is_some_and(|store| !store.release_if_removable(cx))
        {
            return false;
        }
        self.stores.remove(name);
        self.select_probed_networks();
        true
    }

    fn select_probed_networks(&mut self) {
        let used_networks = self
            .stores
            .values()
            .flat_map(|store| &store.service.networks);
        self.node.networks.set_probed_networks(used_networks);
    }

    /// Whether the process may exit, after [`Input::Stop`].
    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    /// Applies one input. Call [`Supervisor::step`] after each batch of inputs.
    pub(crate) fn handle(&mut self, host: &mut dyn Host, input: Input) {
        let now = host.now();
        match input {
            Input::Finished(id, result) => {
                if let Some(job) = self.node.jobs.remove_finished(id) {
                    self.job_ended(host, job, result);
                }
            }
            Input::Progress(id, step_timeout) => {
                let job = self
                    .node
                    .jobs
                    .extend_deadline(id, now.saturating_add(step_timeout));
                if let Some(Job::Store(name, StoreJob::Operate(..))) = job {
                    self.node.start_slots.extend_deadline(now, name);
                }
            }
            Input::Etcd(session, reply) => {
                if let Some(session) = self.node.etcd_sessions.get_mut(&session) {
                    session.handle_reply(now, reply);
                }
                self.deliver_etcd_events(host);
            }
            Input::EtcdCapacity(session, warning) => {
                self.node.set_etcd_capacity_warning(session, warning)
            }
            Input::DrbdChanged(name) => {
                self.with_store(&name, |s| s.service.schedule.request_reading())
            }
            Input::ContainerExited(name, container) => {
                let cx = &mut Context::new(host, &mut self.node);
                if let Some(store) = self.stores.get_mut(&name) {
                    store.container_exited(cx, &container);
                }
            }
            Input::Links(name, links) => {
                self.with_store(&name, |s| s.service.set_container_links(links));
                self.node.networks_changed = true;
            }
            Input::Silenced(name) => self.with_store(&name, |s| s.service.containers_killed = true),
            Input::Gated(name, is_gated) => self.with_store(&name, |s| {
                if std::mem::replace(&mut s.service.is_gated, is_gated) != is_gated {
                    s.service.schedule.wake();
                }
            }),
            Input::OffNetwork(name, deadline) => {
                self.with_store(&name, |s| s.service.confirm_off_network(deadline));
            }
            Input::HeartbeatLost(address) => {
                let cx = &mut Context::new(host, &mut self.node);
                for store in self.stores.values_mut() {
                    store.service.handle_missed_heartbeat(cx, address);
                }
            }
            Input::Request(client, request) => {
                if let Err(error) = self.handle_request(host, client, request) {
                    host.respond(client, AgentResponse::Error { error });
                }
            }
            Input::Stop(reason) => {
                self.node.stop_reason = Some(reason);
                for store in self.stores.values_mut() {
                    store.service.schedule.request_reading();
                }
            }
        }
    }

    /// Does everything that is due, and returns the time of the next call if no input arrives.
    pub(crate) fn step(&mut self, host: &mut dyn Host) -> Duration {
        let now = host.now();
        while let Some((id, job, failure)) = self.node.jobs.take_overdue(now) {
            host.cancel(id);
            self.job_ended(host, job, Err(failure));
        }
        if std::mem::take(&mut self.node.networks_changed) {
            self.select_probed_networks();
        }
        for name in self.node.start_slots.dequeue_for_free_slots(now) {
            self.with_store(&name, |store| store.service.schedule.wake());
        }
        let cx = &mut Context::new(host, &mut self.node);
        let mut next_step_at = self.drbd_reader.step_stores(cx, &mut self.stores);
        self.mode_change.take_if(|change| change.advance(cx));
        cx.start_node_jobs();
        if self.deliver_etcd_events(host) {
            next_step_at = now;
        }
        self.check_if_agent_may_exit(now);
        let session_poll_times = self
            .node
            .etcd_sessions
            .values()
            .map(|session| session.next_poll());
        session_poll_times.fold(
            next_step_at.min(next_multiple(now, MAX_READING_INTERVAL)),
            Duration::min,
        )
    }

    fn with_store(&mut self, name: &str, change: impl FnOnce(&mut Store)) {
        if let Some(store) = self.stores.get_mut(name) {
            change(store);
        }
    }

    fn job_ended(&mut self, host: &mut dyn Host, job: Job, result: JobResult) {
        let cx = &mut Context::new(host, &mut self.node);
        match job {
            Job::Read { .. } => self
                .drbd_reader
                .read_job_ended(cx, &mut self.stores, result),
            Job::ProbeNetwork(network) => {
                if cx.node.networks.probe_ended(cx.now, &network, result) {
                    self.stores
                        .values_mut()
                        .for_each(|store| store.service.schedule.wake());
                }
            }
            Job::Power {
                store,
                node,
                action,
            } => {
                let node_is_connected = cx.node.connected_peers.contains(&node);
                let waiting_stores = cx.node.fencing.power_job_ended(
                    cx.now,
                    &node,
                    action,
                    node_is_connected,
                    &result,
                );
                let is_confirmed_off = matches!(result, Ok(Output::Fenced(_)));
                // A node that was told to stay off must be switched on again, even if the result is
                // no evidence for any store.
                if is_confirmed_off && waiting_stores.is_empty() {
                    self.with_store(&store, |store| store.peer_fenced(&node, None));
                }
                for (name, revision) in waiting_stores.into_iter().filter(|_| is_confirmed_off) {
                    self.with_store(&name, |store| store.peer_fenced(&node, Some(revision)));
                }
                if action == PowerAction::On && result.is_ok() {
                    for store in self.stores.values_mut() {
                        store
                            .service
                            .flap_guard
                            .note_node_switched_on(&node, host.wall_clock());
                    }
                }
                // Wake every store, because a store that noticed the peer's failure while this
                // fence job ran can use the job's confirmation that the peer is off.
                for store in self.stores.values_mut().filter(|_| is_confirmed_off) {
                    store.service.schedule.wake();
                }
            }
            Job::Store(name, job) => {
                if let Some(store) = self.stores.get_mut(&name) {
                    store.job_ended(cx, job, result);
                }
            }
        }
    }

    /// Passes the pending events of all etcd sessions to their stores. Returns whether there was an
    /// event.
    fn deliver_etcd_events(&mut self, host: &mut dyn Host) -> bool {
        let cx = &mut Context::new(host, &mut self.node);
        let mut delivered_an_event = false;
        while let Some(event) = cx
            .node
            .etcd_sessions
            .values_mut()
            .find_map(|s| s.next_event())
        {
            delivered_an_event = true;
            if let Some(change) = &mut self.mode_change {
                change.handle_etcd_event(&event);
            }
            if let Some(store) = self.stores.get_mut(&event.resource) {
                store.handle_etcd_event(cx, event);
            }
        }
        delivered_an_event
    }

    fn handle_request(
        &mut self,
        host: &mut dyn Host,
        client: ClientId,
        request: AgentRequest,
    ) -> Result<(), String> {
        let cx = &mut Context::new(host, &mut self.node);
        let disarm_request = match &request {
            AgentRequest::FencePeer { resource, .. }
            | AgentRequest::Switch { resource, .. }
            | AgentRequest::Takeover { resource, .. }
            | AgentRequest::Resume { resource } => {
                let store = self.stores.get_mut(resource.as_str());
                let store =
                    store.ok_or_else(|| format!("failover-agent does not manage {resource}"))?;
                return store.handle_request(cx, client, &request);
            }
            AgentRequest::Disarm { mode, reason, on } => Some(Disarmed::new(*mode, reason, on)),
            AgentRequest::Arm => None,
            _ => return Err("this version of failover-agent does not support the request".into()),
        };
        if self.mode_change.is_some() {
            return Err("another `failover arm` or `failover disarm` is in progress".into());
        }
        let stores = self.stores.iter();
        let stores = stores.filter_map(|(name, store)| Some((name.clone(), store.etcd_session()?)));
        self.mode_change = Some(ModeChange::begin(
            cx,
            client,
            disarm_request.as_ref(),
            stores,
        ));
        Ok(())
    }

    fn check_if_agent_may_exit(&mut self, now: Duration) {
        if self.node.stop_reason.is_none()
            || self.has_stopped
            || !self.stores.values().all(Store::may_exit)
        {
            return;
        }
        self.has_stopped = now
            >= *self
                .note_flush_deadline
                .get_or_insert(now + NOTE_FLUSH_TIMEOUT)
            || self
                .node
                .etcd_sessions
                .values()
                .all(|session| session.is_flushed());
        if self.has_stopped {
            self.stores.values().for_each(Store::log_exit);
        }
    }
}
