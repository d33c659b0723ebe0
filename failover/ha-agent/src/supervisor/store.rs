//! One supervised store: its engine, and the recovery that is the same for both engines.
//!
//! Every step, with or without a reading of DRBD, ends in [`Store::end_step`], which passes changed
//! deadlines to the host. The host enforces the deadlines that it was last given. A step that
//! skipped the update would let healthy containers be killed, or let a node that has lost the store
//! keep answering clients.
//!
//! The watchdog's deadline is lifted for an eviction only after the eviction has succeeded. Until
//! then, a reset may be the only way to keep this node from answering beside its successor.

mod disk_probes;
mod failback;
mod handshake;
mod health;
mod ladder;
mod relocation;
mod restart;

use std::collections::BTreeMap;
use std::time::Duration;

use ha_arbiter::Revision;
use ha_arbiter::etcd::Event;
use ha_failover::agent::{AgentRequest, AgentResponse, AgentState, Obstacle, ResourceStatus};
use ha_failover::facts::Role;
use tracing::{info, warn};

use super::engine::Engine;
use super::etcd::EtcdEngine;
use super::node::{Context, EtcdRequester, MAX_READING_INTERVAL, RETRY_DELAY, next_multiple};
use super::quorum::QuorumEngine;
use super::service::{CauseKind, Service};
use crate::host::{
    ClientId, Deadlines, EngineSetup, JobResult, Operation, StateFile, StopReason, StoreJob,
    StoreReading, StoreSetup,
};
use handshake::BitmapExchangeWatch;
use health::HealthMonitor;
use ladder::RecoveryLadder;
use relocation::Relocation;

/// How long DRBD may be unreadable before the status says so.
const REPORT_DRBD_UNREADABLE_AFTER: Duration = Duration::from_secs(5);

/// How long a store may take to move when the agent stops. The systemd unit's stop timeout is
/// longer.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Store {
    pub(super) service: Service,
    engine: Box<dyn Engine>,
    health: HealthMonitor,
    relocation: Relocation,
    recovery_ladder: RecoveryLadder,
    bitmap_exchange_watch: BitmapExchangeWatch,
    drain_deadline: Option<Duration>,
    /// The active peer that this standby has noted in its ledger.
    recorded_owner: Option<String>,
    record_owner_retry_at: Duration,
    published_status: ResourceStatus,
    /// The deadlines that were last passed to the host.
    deadlines_sent_to_host: Option<Deadlines>,
}

impl Store {
    pub(super) fn new(cx: &mut Context<'_>, setup: &StoreSetup, index: usize) -> Self {
        let mut service = Service::new(setup, cx.me());
        let engine: Box<dyn Engine> = match &setup.engine {
            EngineSetup::Etcd(etcd) => Box::new(EtcdEngine::new(&mut service, cx, setup, etcd)),
            EngineSetup::Quorum(quorum) => {
                Box::new(QuorumEngine::new(&mut service, cx, setup, quorum))
            }
        };
        cx.host.publish(&service.status);
        Store {
            engine,
            health: HealthMonitor::new(index),
            relocation: Relocation::new(&service),
            recovery_ladder: RecoveryLadder::default(),
            bitmap_exchange_watch: BitmapExchangeWatch::default(),
            drain_deadline: None,
            recorded_owner: None,
            record_owner_retry_at: Duration::ZERO,
            published_status: service.status.clone(),
            deadlines_sent_to_host: None,
            service,
        }
    }

    pub(super) fn apply_changed_setup(&mut self, cx: &mut Context<'_>, setup: &StoreSetup) -> bool {
        let (old_resource, new_resource) = (&self.service.resource, &setup.resource);
        // A new mount point or lxcpath is refused while this node is Primary, because the agent
        // could no longer find the running containers.
        let paths_changed = self.service.is_primary
            && (old_resource.mount != new_resource.mount
                || old_resource.lxcpath != new_resource.lxcpath);
        if paths_changed || !self.engine.apply_changed_setup(&setup.engine) {
            return false;
        }
        self.service.setup_fault.clone_from(&setup.fault);
        if self.service.resource != setup.resource {
            info!(resource = %self.service.name, "the placement was reloaded");
            self.service.apply_setup(setup, cx.me());
            self.health.reset_container_health();
            self.relocation = Relocation::new(&self.service);
            self.publish_status(cx);
        }
        true
    }

    /// Releases the store's deadlines and its place in the etcd session. Returns `false`, and
    /// releases nothing, while an operation runs or the agent is responsible for active containers.
    pub(super) fn release_if_removable(&mut self, cx: &mut Context<'_>) -> bool {
        let service = &self.service;
        let has_active_containers = service.is_primary && !service.resource.containers.is_empty();
        if !service.is_idle() || (has_active_containers && service.status.decides) {
            return false;
        }
        cx.host.set_deadlines(&service.name, Deadlines::default());
        if let Some(session) = self.etcd_session() {
            cx.etcd_session(session).remove(&service.name);
        }
        true
    }

    pub(super) fn step(
        &mut self,
        cx: &mut Context<'_>,
        reading: Option<&StoreReading>,
        reading_age: Duration,
    ) {
        let service = &mut self.service;
        service
            .schedule
            .begin_step(next_multiple(cx.now, MAX_READING_INTERVAL));
        service.drbd = reading.map(|reading| reading.drbd.clone());
        self.set_role(reading.is_some_and(|reading| reading.drbd.role == Role::Primary));
        let service = &mut self.service;
        match reading {
            Some(reading) => {
                // The resource is up, but `wants_drbd_up` stays set while an operation runs,
                // because a stop may be about to take the resource down.
                service.wants_drbd_up &= !service.is_idle();
                self.engine.reconcile(service, cx, reading, reading_age);
            }
            None => self.engine.reconcile_while_drbd_down(service, cx),
        }
        self.recover_from_faults(cx);
        self.record_active_peer_in_ledger(cx);
        self.end_step(cx);
    }

    pub(super) fn step_without_reading(
        &mut self,
        cx: &mut Context<'_>,
        waited_time: Duration,
        read_error: Option<&str>,
    ) {
        if let Some(drbd_events) = cx.host.announced(&self.service.name) {
            self.set_role(drbd_events.primary);
        }
        self.engine.reconcile_without_reading(&mut self.service, cx);
        if waited_time >= REPORT_DRBD_UNREADABLE_AFTER {
            let why = read_error.unwrap_or("DRBD does not report its state");
            self.service.status.set_state(AgentState::Unknown, why);
        }
        if self.runs_health_probes() {
            self.health.watch_storage(&mut self.service, cx);
        }
        self.end_step(cx);
    }

    fn set_role(&mut self, is_primary: bool) {
        let service = &mut self.service;
        if std::mem::replace(&mut service.is_primary, is_primary) != is_primary {
            self.health.reset_container_health();
        }
        if !is_primary {
            service.degraded_reason = None;
            service.clear_stuck();
        }
    }

    fn is_armed(&self) -> bool {
        self.service.status.decides && self.service.status.disarmed.is_none()
    }

    fn runs_health_probes(&self) -> bool {
        self.is_armed() && self.service.automatic_settings().failed_probes > 0
    }

    /// Runs the recovery actions that need no force: detaches a failing disk, restarts a container,
    /// or switches over.
    fn recover_from_faults(&mut self, cx: &mut Context<'_>) {
        let (is_armed, runs_health_probes) = (self.is_armed(), self.runs_health_probes());
        let (service, engine) = (&mut self.service, &mut *self.engine);
        if runs_health_probes {
            self.health.watch_storage(service, cx);
        } else {
            service.status.ready.clear();
        }
        if is_armed {
            self.bitmap_exchange_watch
                .reset_connection_if_overdue(service, cx);
        }
        let service_is_steady = is_armed
            && engine.is_running_steadily()
            && service.is_idle()
            && !service.forced_recovery_active
            && !service.is_evicting()
            && cx.node.stop_reason.is_none();
        if service_is_steady && runs_health_probes {
            self.health.watch_containers(service, engine, cx);
        } else {
            self.health.pause_container_probes(service);
        }
        let mut service_is_healthy = false;
        if service_is_steady && service.is_idle() {
            match self.health.fault_requiring_move(service, cx) {
                // After a failed switchover for a disk fault, wait for a fresh health check. That
                // check's result decides whether the next attempt may use force.
                Some(cause)
                    if cause.kind == CauseKind::Disk
                        && service.switchover_error.is_some()
                        && !self.health.has_fresh_container_probe => {}
                Some(cause) => self
                    .relocation
                    .move_away_from_fault(service, engine, cx, cause),
                None if self.health.handle_stalling_peer(service, cx) => {}
                None => {
                    (
                        service_is_healthy,
                        service.degraded_reason,
                        service.lock_wait,
                    ) = (true, None, None)
                }
            }
        }
        self.relocation
            .fail_back(service, engine, cx, service_is_healthy);
    }

    /// Notes the active peer in a standby's ledger. No operation runs on a standby when the store
    /// moves between other nodes, so nothing else would update that ledger.
    fn record_active_peer_in_ledger(&mut self, cx: &mut Context<'_>) {
        let status = &self.service.status;
        let active_peer = status
            .served_by
            .as_ref()
            .filter(|node| status.decides && *node != cx.me());
        if active_peer != self.recorded_owner.as_ref()
            && self.service.is_idle()
            && cx.now >= self.record_owner_retry_at
        {
            self.recorded_owner = active_peer.cloned();
            if let Some(active_peer) = active_peer {
                self.service
                    .submit(cx, StoreJob::RecordOwner(active_peer.clone()));
            }
        }
    }

    fn end_step(&mut self, cx: &mut Context<'_>) {
        let service = &mut self.service;
        self.recovery_ladder.step(service, &mut *self.engine, cx);
        service.continue_eviction(cx);
        if let Some(reason) = cx.node.stop_reason.filter(|_| !service.agent_is_exiting) {
            service.agent_is_exiting = reason == StopReason::Restart
                || cx.now >= *self.drain_deadline.get_or_insert(cx.now + DRAIN_TIMEOUT)
                || self.engine.drain(service, cx, reason);
        }
        self.engine.finish_step(service, cx);
        let peer_and_agent_runs =
            |peer: &String| (peer.clone(), self.engine.peer_agent_runs(service, cx, peer));
        let agent_runs_by_peer = BTreeMap::from_iter(service.peers.iter().map(peer_and_agent_runs));
        service.update_peer_heartbeat_status(cx, |peer| agent_runs_by_peer[peer]);
        service.save_flap_counts(cx);
        if service.deadlines.silence == Some(Duration::ZERO) {
            service.evict_if_io_blocks_stop(cx);
        }
        let mut deadlines = service.deadlines;
        if service.forced_recovery_active || service.is_evicting() {
            deadlines.silence = Some(Duration::ZERO);
        }
        deadlines.reset.take_if(|_| service.is_evicted());
        deadlines.lacks_etcd = service.status.engine.is_some();
        deadlines.needs_standby = service.needs_standby(cx.me());
        if self.deadlines_sent_to_host.replace(deadlines) != Some(deadlines) {
            cx.host.set_deadlines(&service.name, deadlines);
        }
        self.publish_status(cx);
    }

    fn publish_status(&mut self, cx: &mut Context<'_>) {
        let failover_limit = self.service.automatic_settings().takeovers;
        let Service {
            is_primary,
            status,
            flap_guard,
            degraded_reason,
            setup_fault,
            ..
        } = &mut self.service;
        if setup_fault.is_some() {
            status.unprotected.clone_from(setup_fault);
        }
        status.held = flap_guard
            .pause_reason(cx.now)
            .or(degraded_reason.as_deref())
            .map(str::to_owned);
        let reached_limit = flap_guard.reached_failover_limit(cx.host.wall_clock(), failover_limit);
        if let Some((_, why)) = reached_limit.filter(|_| !*is_primary && status.served_by.is_some())
        {
            let remedy = format!("run `failover resume {}` there", status.resource);
            status.obstacle.get_or_insert(Obstacle { why, remedy });
        }
        if let (AgentState::Standby, Some(why)) = (status.state, &status.obstacle) {
            status.set_state(
                AgentState::StandbyNotReady,
                format!("cannot take over: {why}"),
            );
        }
        if status.served_by.as_deref() != Some(cx.me()) {
            status.ready.clear();
        }
        status.set_watchdog(cx.host.watchdog());
        if *status == self.published_status {
            return;
        }
        if status.text != self.published_status.text {
            let (resource, from, to) =
                (&status.resource, self.published_status.state, status.state);
            if status.held.is_some() || to == AgentState::Unknown {
                warn!(%resource, ?from, ?to, "{}", status.description());
            } else {
                info!(%resource, ?from, ?to, "{}", status.description());
            }
        }
        self.published_status.clone_from(status);
        cx.host.publish(status);
    }

    pub(super) fn job_ended(&mut self, cx: &mut Context<'_>, job: StoreJob, result: JobResult) {
        let service = &mut self.service;
        match job {
            StoreJob::Operate(operation, _) => {
                match (&operation, &result) {
                    (Operation::Restart(containers), Ok(_)) => {
                        self.health.restart_succeeded();
                        let ready = containers.iter().map(|name| (name.clone(), true));
                        service.status.ready.extend(ready);
                        service.clear_stuck();
                    }
                    (Operation::Restart(containers), Err(failure)) => {
                        self.health.restart_failed(containers, failure);
                    }
                    _ => {}
                }
                let ended_operation = service.finish_operation(cx, operation, result);
                self.engine.operation_ended(service, cx, ended_operation);
            }
            StoreJob::ProbeContainers => self.health.containers_probed(service, cx.now, result),
            StoreJob::FindExits => self.health.exits_found(service, result),
            StoreJob::ProbeStorage { .. } => self.health.storage_probed(service, cx.now, result),
            StoreJob::Evict => service.eviction_ended(cx.now, result),
            StoreJob::Deactivate | StoreJob::InterruptCommand { .. } => {
                if let Err(failure) = result {
                    warn!(resource = %service.name, "{}", failure.why);
                }
            }
            StoreJob::Detach => self.health.detach_ended(service, result),
            StoreJob::CheckSwitchover(to) => self.relocation.failback_checked(service, &to, result),
            StoreJob::RecordOwner(_) if result.is_err() => {
                (self.recorded_owner, self.record_owner_retry_at) = (None, cx.now + RETRY_DELAY);
            }
            StoreJob::Disconnect(peer) => {
                service.disconnect_is_running = false;
                service.schedule.invalidate_readings();
                if let Err(failure) = result {
                    warn!(resource = %service.name, "cannot reset the connection to {peer}: {}", failure.why);
                }
            }
            job => {
                if let (
                    StoreJob::Save(StateFile::Flaps(_) | StateFile::Vote(_) | StateFile::Known(_)),
                    Err(failure),
                ) = (&job, &result)
                {
                    warn!(resource = %service.name, "cannot save the agent's state: {}", failure.why);
                }
                self.engine.job_ended(service, cx, job, result);
            }
        }
    }

    pub(super) fn handle_request(
        &mut self,
        cx: &mut Context<'_>,
        client: ClientId,
        request: &AgentRequest,
    ) -> Result<(), String> {
        let service = &mut self.service;
        match request {
            AgentRequest::Resume { .. } => cx.host.respond(client, AgentResponse::Done {}),
            _ => self.engine.handle_request(service, cx, client, request)?,
        }
        if matches!(
            request,
            AgentRequest::Resume { .. } | AgentRequest::Takeover { .. }
        ) {
            service.flap_guard.reset_pause_and_counts();
            service.degraded_reason = None;
            self.health.reset_including_backoff();
            self.relocation.clear_move_pauses();
            self.engine.clear_failed_nodes(service, cx);
        }
        service.schedule.request_reading();
        Ok(())
    }

    pub(super) fn container_exited(&mut self, cx: &mut Context<'_>, container: &str) {
        self.health
            .container_exited(&mut self.service, cx, container);
        self.service.schedule.wake();
    }

    pub(super) fn handle_etcd_event(&mut self, cx: &mut Context<'_>, event: Event<EtcdRequester>) {
        self.engine.handle_etcd_event(&mut self.service, cx, event);
    }

    pub(super) fn peer_fenced(&mut self, peer: &str, revision: Option<Revision>) {
        self.engine.peer_fenced(&mut self.service, peer, revision);
        self.service.schedule.invalidate_readings();
    }

    pub(super) fn etcd_session(&self) -> Option<usize> {
        self.engine.etcd_session()
    }

    pub(super) fn needs_local_state(&self, now: Duration) -> bool {
        self.engine.needs_local_state(&self.service, now)
    }

    pub(super) fn may_exit(&self) -> bool {
        self.service.agent_is_exiting
            && (matches!(self.service.current_operation(), None | Some(Operation::Up))
                || self.service.is_evicted())
    }

    pub(super) fn log_exit(&self) {
        let text = match (self.service.is_primary, self.etcd_session()) {
            (true, Some(_)) if self.service.status.isolated => {
                "its containers stay off the network until failover-agent runs again, or \
                 `failover-agent forget` switches it to manual failover"
            }
            (true, Some(_)) => {
                "remains active without failover-agent. If the replication link fails, I/O is \
                 suspended here and the peer takes over"
            }
            (true, None) => "remains active without failover-agent",
            (false, _) => "no automatic failover to this node while failover-agent is stopped",
        };
        info!(resource = %self.service.name, "{text}");
    }
}
