//! A store's service on this node: its running operation, its deadlines and its status.
//!
//! A store runs at most one operation at a time, so [`Service::begin_operation`] may be called only
//! while the service is idle. A second operation would replace the record of the first, which could
//! then no longer be cancelled before a stop.
//!
//! The end of an operation invalidates all earlier readings of DRBD. The operation may have changed
//! the node's role, and the engine must not decide on the state from before it.

mod cause;
mod downtime;
mod eviction;
mod flap_guard;
mod lock_wait;
mod schedule;
mod suspicion;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ha_core::model::recovery::Policy;
use ha_failover::Resource;
use ha_failover::agent::{AgentState, ResourceStatus};
use ha_failover::disarmed::Disarmed;
use ha_failover::facts::Drbd;
use ha_failover::placement::{Automatic, ClientNetwork, Watchdog};
use tracing::{info, warn};

use super::node::{Context, RETRY_DELAY};
use crate::host::{
    Deadlines, FailureKind, Job, JobId, JobResult, Name, Operation, StateFile, StoreJob, StoreSetup,
};
pub(super) use cause::{Cause, CauseKind};
use downtime::DowntimeTimer;
use eviction::Eviction;
use flap_guard::FlapGuard;
use lock_wait::LockWait;
use schedule::StoreStepSchedule;

const DRBD_UP_RETRY_DELAY: Duration = Duration::from_secs(20);

/// A store whose starts and stops have failed for this long is stuck.
const FAILURE_TIME_UNTIL_STUCK: Duration = Duration::from_secs(60);

/// The pause before a failed stop is retried if the service must stop before the lease ends.
const URGENT_STOP_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The pause before a failed stop of an evicted store is retried. The pause can be long, because an
/// evicted store neither answers clients nor writes.
const EVICTED_STOP_RETRY_DELAY: Duration = Duration::from_secs(10);

/// How long a forced stop gets to make blocked I/O fail, before the store is evicted instead.
const FORCED_STOP_IO_TIMEOUT: Duration = Duration::from_secs(5);

/// An operation that has ended, with its result and whether it was cancelled.
pub(super) struct EndedOperation {
    pub(super) operation: Operation,
    pub(super) cancelled: bool,
    pub(super) result: JobResult,
}

pub(super) struct Service {
    pub(super) name: Name,
    pub(super) resource: Arc<Resource>,
    /// The other nodes that have a replica, with the most preferred node first.
    pub(super) peers: Vec<String>,
    pub(super) networks: Vec<ClientNetwork>,
    /// The host's network links that the containers use, or `None` if this node probes no client
    /// network for the store.
    pub(super) container_links: Option<BTreeSet<String>>,
    pub(super) schedule: StoreStepSchedule,
    pub(super) status: ResourceStatus,
    pub(super) deadlines: Deadlines,
    pub(super) flap_guard: FlapGuard,
    /// DRBD's state in the last reading, or `None` if the resource is not configured in the kernel.
    pub(super) drbd: Option<Arc<Drbd>>,
    pub(super) is_primary: bool,
    /// The agent should bring the DRBD resource up if it is not configured in the kernel.
    pub(super) wants_drbd_up: bool,
    /// Containers were killed at a deadline since the last start.
    pub(super) containers_killed: bool,
    /// The host's last [`Input::Gated`](crate::host::Input::Gated).
    pub(super) is_gated: bool,
    /// The `isolate` and `silence` deadlines, in that order, that the host has confirmed as
    /// enforced, so that no container answers clients.
    enforced_isolate_and_kill_deadlines: [Option<Duration>; 2],
    /// For each connected peer whose heartbeats are missing, since when they have been expected.
    heartbeats_missing_since: BTreeMap<String, Duration>,
    /// The fault that recovery could not repair.
    pub(super) degraded_reason: Option<String>,
    /// Why the last switchover away from a fault was refused or has failed.
    pub(super) switchover_error: Option<String>,
    /// Why the store is stuck, so that only a forced stop or an eviction can free it.
    pub(super) stuck_reason: Option<String>,
    /// The store is stuck, and the recovery ladder is freeing it by a forced stop or an eviction.
    pub(super) forced_recovery_active: bool,
    /// The agent is about to exit, and starts nothing more.
    pub(super) agent_is_exiting: bool,
    /// A job that drops a DRBD connection is running.
    pub(super) disconnect_is_running: bool,
    /// The fault of a local disk that is still attached, but hangs or fails.
    pub(super) disk_fault: Option<String>,
    /// The peer that does not acknowledge writes and so stalls the health checks, and since when.
    pub(super) stalling_peer: Option<(String, Duration)>,
    /// The last operation has timed out, so another operation on the store would probably hang too.
    pub(super) last_operation_hung: bool,
    /// Why the store's configuration is unusable: see [`StoreSetup::fault`].
    pub(super) setup_fault: Option<String>,
    /// The peer that was active last, or `None` if this node has been active since.
    pub(super) former_active_peer: Option<String>,
    /// The peer that was active last. Unlike `former_active_peer`, it stays set when this node
    /// becomes active.
    pub(super) last_active_peer: Option<String>,
    pub(super) lock_wait: Option<LockWait>,
    eviction: Eviction,
    /// When the store is evicted if the running forced stop has not yet made its blocked I/O fail.
    forced_stop_io_deadline: Duration,
    running_operation: Option<(JobId, Operation)>,
    operation_is_cancelled: bool,
    downtime: DowntimeTimer,
    start_or_stop_failing_since: Option<Duration>,
    operation_retry_at: Duration,
    drbd_up_retry_at: Duration,
    /// When the last attempt to bring DRBD up ended, if it failed.
    pub(super) drbd_up_failed_at: Option<Duration>,
    /// The earliest time at which missed heartbeats may reset a connection again.
    next_heartbeat_reset_at: Duration,
}

impl Service {
    pub(super) fn new(setup: &StoreSetup, me: &str) -> Self {
        let resource = &setup.resource;
        let mut service = Service {
            name: resource.name.as_str().into(),
            resource: Arc::clone(resource),
            peers: Vec::new(),
            networks: Vec::new(),
            container_links: None,
            schedule: StoreStepSchedule::default(),
            status: ResourceStatus::new(&resource.name),
            deadlines: Deadlines::default(),
            flap_guard: FlapGuard::new(&resource.name, setup.flaps.clone()),
            drbd: None,
            is_primary: setup.claimed,
            wants_drbd_up: !setup.handed_back,
            containers_killed: false,
            is_gated: false,
            enforced_isolate_and_kill_deadlines: [None; 2],
            heartbeats_missing_since: BTreeMap::new(),
            degraded_reason: None,
            switchover_error: None,
            stuck_reason: None,
            forced_recovery_active: false,
            agent_is_exiting: false,
            disconnect_is_running: false,
            disk_fault: None,
            stalling_peer: None,
            last_operation_hung: false,
            setup_fault: setup.fault.clone(),
            former_active_peer: None,
            last_active_peer: None,
            lock_wait: None,
            eviction: Eviction::None,
            forced_stop_io_deadline: Duration::ZERO,
            running_operation: None,
            operation_is_cancelled: false,
            downtime: DowntimeTimer::default(),
            start_or_stop_failing_since: None,
            operation_retry_at: Duration::ZERO,
            drbd_up_retry_at: Duration::ZERO,
            drbd_up_failed_at: None,
            next_heartbeat_reset_at: Duration::ZERO,
        };
        service.apply_setup(setup, me);
        service
    }

    pub(super) fn apply_setup(&mut self, setup: &StoreSetup, me: &str) {
        self.resource = Arc::clone(&setup.resource);
        self.peers = self
            .resource
            .others(me)
            .into_iter()
            .map(str::to_owned)
            .collect();
        let links = self.container_links.take().unwrap_or_default();
        self.container_links = (self.resource.has_data(me)
            && self.automatic_settings().failed_probes > 0)
            .then(BTreeSet::new);
        self.networks.clear();
        self.set_container_links(links);
        self.status.placement = Some(setup.digest.clone());
        self.schedule.invalidate_readings();
    }

    pub(super) fn set_container_links(&mut self, new_links: BTreeSet<String>) {
        if let Some(links) = &mut self.container_links {
            self.networks = self.resource.client_networks_with(&new_links);
            *links = new_links;
        }
    }

    pub(super) fn automatic_settings(&self) -> &Automatic {
        self.resource
            .automatic
            .as_ref()
            .expect("only such resources are supervised")
    }

    pub(super) fn recovery_policy(&self) -> Policy {
        Policy::of(self.automatic_settings())
    }

    /// Whether a move for `cause` must happen even if the store cannot be stopped cleanly.
    pub(super) fn must_move_even_by_force(&self, cx: &Context<'_>, cause: CauseKind) -> bool {
        let container_or_network_fails = self.status.ready.values().any(|ready| !ready)
            || cx
                .node
                .networks
                .persistent_network_fault(cx.now, &self.networks)
                .is_some();
        cause.is_outage()
            || cause == CauseKind::Container
            || (cause == CauseKind::Disk && container_or_network_fails)
    }

    pub(super) fn submit(&self, cx: &mut Context<'_>, job: StoreJob) -> JobId {
        cx.submit(Job::Store(self.name.clone(), job))
    }

    pub(super) fn current_operation(&self) -> Option<&Operation> {
        self.running_operation
            .as_ref()
            .map(|(_, operation)| operation)
    }

    pub(super) fn is_starting(&self) -> bool {
        matches!(self.current_operation(), Some(Operation::Start { .. }))
    }

    pub(super) fn is_stopping(&self) -> bool {
        matches!(
            self.current_operation(),
            Some(Operation::Stop | Operation::ForceStop)
        )
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running_operation.is_none()
            && !self.disconnect_is_running
            && self.eviction != Eviction::Running
    }

    pub(super) fn may_stop(&self, now: Duration) -> bool {
        self.is_idle() && now >= self.operation_retry_at
    }

    pub(super) fn may_start(&self, now: Duration) -> bool {
        self.may_stop(now)
            && !self.forced_recovery_active
            && !self.agent_is_exiting
            && !self.is_evicting()
    }

    pub(super) fn delay_next_operation(&mut self, now: Duration) {
        self.operation_retry_at = now
            + if self.is_evicted() {
                EVICTED_STOP_RETRY_DELAY
            } else {
                RETRY_DELAY
            };
    }

    /// Shortens the pause after a failed stop. Killing the containers at their deadline ends
    /// whatever has kept the store busy, so the next stop can follow almost at once.
    pub(super) fn retry_stop_soon(&mut self, now: Duration) {
        if !self.is_evicted() {
            self.operation_retry_at = now + URGENT_STOP_RETRY_DELAY;
        }
    }

    /// Notes that the host has enforced `deadline`, unless that deadline has been replaced since.
    pub(super) fn confirm_off_network(&mut self, deadline: Duration) {
        let previously_confirmed = self.enforced_isolate_and_kill_deadlines;
        let current_deadlines = [self.deadlines.isolate, self.deadlines.silence];
        for (confirmed, current_deadline) in self
            .enforced_isolate_and_kill_deadlines
            .iter_mut()
            .zip(current_deadlines)
        {
            if current_deadline == Some(deadline) {
                *confirmed = current_deadline;
            }
        }
        if self.enforced_isolate_and_kill_deadlines != previously_confirmed {
            self.schedule.wake();
        }
    }

    /// Returns whether the host has enforced the current [`Deadlines::isolate`], and whether it has
    /// enforced the current [`Deadlines::silence`].
    pub(super) fn isolation_and_kill_are_enforced(&mut self) -> [bool; 2] {
        let current_deadlines = [self.deadlines.isolate, self.deadlines.silence];
        for (confirmed, current_deadline) in self
            .enforced_isolate_and_kill_deadlines
            .iter_mut()
            .zip(current_deadlines)
        {
            confirmed.take_if(|confirmed| Some(*confirmed) != current_deadline);
        }
        self.enforced_isolate_and_kill_deadlines
            .map(|confirmed| confirmed.is_some())
    }

    pub(super) fn is_io_blocked(&self) -> bool {
        let blocks_io =
            |drbd: &Drbd| drbd.suspended_for_fencing || drbd.lacks_quorum() || drbd.fails_all_io();
        self.is_primary && self.drbd.as_deref().is_some_and(blocks_io)
    }

    /// Evicts a store that must stop at once but whose I/O is blocked, unless a forced stop still
    /// has time to make that I/O fail. An operation that waits for the I/O would otherwise keep the
    /// store's lock until the watchdog resets the node.
    pub(super) fn evict_if_io_blocks_stop(&mut self, cx: &mut Context<'_>) {
        self.schedule.wake_at(cx.now, self.operation_retry_at);
        let drbd_fails_all_io = self.drbd.as_deref().is_some_and(Drbd::fails_all_io);
        if self.is_io_blocked() && (drbd_fails_all_io || cx.now >= self.forced_stop_io_deadline) {
            self.evict(cx, "it cannot write, and has not stopped yet");
        }
    }

    pub(super) fn begin_operation(
        &mut self,
        cx: &mut Context<'_>,
        operation: Operation,
        reason: Option<String>,
    ) {
        if matches!(operation, Operation::Start { .. }) {
            self.containers_killed = false;
            self.downtime.begin_start(cx.now);
            self.status.set_state(AgentState::Starting, "starting");
        }
        if operation == Operation::ForceStop && self.is_io_blocked() {
            self.forced_stop_io_deadline = cx.now + FORCED_STOP_IO_TIMEOUT;
        }
        let job_id = self.submit(cx, StoreJob::Operate(operation.clone(), reason));
        // In a frozen file system a restart hangs before it reports any progress, so its job gets
        // the longest stop time of its containers as its first deadline.
        let restarted = (self.resource.containers.iter())
            .filter(|it| operation.restarted_containers().contains(&it.name));
        if let Some(stop_time) = restarted.map(|it| it.stop_within()).max() {
            (cx.node.jobs).set_deadline(job_id, cx.now.saturating_add(stop_time));
        }
        (self.running_operation, self.operation_is_cancelled) = (Some((job_id, operation)), false);
    }

    /// Cancels the running operation, unless it is a stop.
    pub(super) fn interrupt_operation(&mut self, cx: &mut Context<'_>) {
        if let Some((id, _)) = self
            .running_operation
            .as_ref()
            .filter(|_| !self.operation_is_cancelled && !self.is_stopping())
        {
            cx.host.cancel(*id);
            self.operation_is_cancelled = true;
        }
    }

    /// Begins a stop. If no stop can begin yet, cancels any other running operation to make way.
    pub(super) fn step_down(
        &mut self,
        cx: &mut Context<'_>,
        why: &str,
        must_force_stop: bool,
        reason: Option<String>,
    ) {
        if !self.may_stop(cx.now) {
            return self.interrupt_operation(cx);
        }
        self.status
            .set_state(AgentState::Stopping, format!("stepping down: {why}"));
        let must_force_stop = must_force_stop || self.forced_recovery_active || self.is_evicting();
        // A forced stop may take the DRBD resource down, so the agent must bring it up again
        // afterwards.
        self.wants_drbd_up |= must_force_stop;
        let stop_operation = if must_force_stop {
            Operation::ForceStop
        } else {
            Operation::Stop
        };
        self.begin_operation(cx, stop_operation, reason);
    }

    pub(super) fn finish_operation(
        &mut self,
        cx: &mut Context<'_>,
        operation: Operation,
        result: JobResult,
    ) -> EndedOperation {
        if operation != Operation::Promote || result.is_err() {
            cx.node.start_slots.release(&self.name);
        }
        if operation == Operation::Up {
            self.drbd_up_failed_at = result.is_err().then_some(cx.now);
        }
        match (&operation, &result) {
            (Operation::Up, Ok(_)) => self.wants_drbd_up = false,
            (Operation::Start { .. }, Ok(_)) => {
                self.clear_stuck();
                self.flap_guard.note_service_running();
                self.downtime.finish_start(cx.now, &mut self.status);
            }
            (Operation::Stop | Operation::ForceStop, Ok(_)) => self.end_eviction(),
            (Operation::ExplainQuorum, _) | (_, Ok(_)) => {}
            (_, Err(failure)) => warn!(resource = %self.name, "{}", failure.why),
        }
        let failure_kind = result.as_ref().err().map(|failure| failure.kind);
        if failure_kind == Some(FailureKind::NotBegun) && !self.operation_is_cancelled {
            self.submit(cx, StoreJob::InterruptCommand { only_hung: true });
        }
        // The wait for the store's lock ends only if this operation has held the lock. An operation
        // is refused before it takes the lock, so a refusal does not show that the lock is free.
        let held_store_lock = !matches!(
            failure_kind,
            Some(FailureKind::NotBegun | FailureKind::Refused)
        );
        self.lock_wait
            .take_if(|_| held_store_lock && operation != Operation::Examine);
        self.last_operation_hung = failure_kind == Some(FailureKind::TimedOut);
        (self.running_operation, self.forced_stop_io_deadline) = (None, Duration::ZERO);
        self.schedule.invalidate_readings();
        EndedOperation {
            operation,
            cancelled: self.operation_is_cancelled,
            result,
        }
    }

    /// Notes that a start or a necessary stop has failed. After [`FAILURE_TIME_UNTIL_STUCK`] of
    /// failures, the store counts as stuck.
    pub(super) fn note_start_or_stop_failure(&mut self, now: Duration, why: &str) {
        if now >= *self.start_or_stop_failing_since.get_or_insert(now) + FAILURE_TIME_UNTIL_STUCK {
            self.stuck_reason.get_or_insert_with(|| why.to_owned());
        }
    }

    pub(super) fn clear_stuck(&mut self) {
        (self.stuck_reason, self.start_or_stop_failing_since) = (None, None);
    }

    pub(super) fn start_failed(&mut self, now: Duration, why: String) {
        self.flap_guard
            .start_failed(&self.recovery_policy(), now, why);
        self.status.failed_starts += 1;
    }

    /// Counts a failover towards the hourly limit. Calls with the same `attempt_id` count only
    /// once. Returns `false` if the failover would exceed the limit.
    pub(super) fn count_failover(&mut self, cx: &mut Context<'_>, attempt_id: &str) -> bool {
        let hourly_limit = self.automatic_settings().takeovers;
        let is_within_limit = self.flap_guard.count_failover_within_limit(
            attempt_id,
            cx.now,
            cx.host.wall_clock(),
            hourly_limit,
        );
        self.save_flap_counts(cx);
        is_within_limit
    }

    pub(super) fn save_flap_counts(&mut self, cx: &mut Context<'_>) {
        if let Some(counts) = self.flap_guard.take_unsaved_counts() {
            self.submit(cx, StoreJob::Save(StateFile::Flaps(counts)));
        }
    }

    pub(super) fn switchover_failed(&mut self, cause: CauseKind, why: &str) {
        warn!(resource = %self.name, "no switchover: {why}");
        if cause.is_fault() {
            self.switchover_error = Some(why.to_owned());
        }
    }

    /// Begins the operation that configures and connects the DRBD resource, unless the service is
    /// busy, the agent is exiting or the last attempt was too recent.
    pub(super) fn bring_drbd_up(&mut self, cx: &mut Context<'_>) {
        if self.is_idle() && !self.agent_is_exiting && cx.now >= self.drbd_up_retry_at {
            self.drbd_up_retry_at = cx.now + DRBD_UP_RETRY_DELAY;
            self.begin_operation(cx, Operation::Up, None);
        }
    }

    /// Clears the deadlines of a DRBD resource that is not configured in the kernel, updates the
    /// status, and brings the resource up if that is wanted.
    pub(super) fn handle_drbd_down(&mut self, cx: &mut Context<'_>, in_manual_mode: bool) {
        self.clear_deadlines();
        self.status.served_by = None;
        if let Some(disarmed) = self.status.disarmed.as_ref().filter(|_| in_manual_mode) {
            self.status.set_state(AgentState::Manual, disarmed.line());
        } else if self.wants_drbd_up {
            self.status
                .set_state(AgentState::Configuring, "bringing DRBD up");
            self.bring_drbd_up(cx);
        } else if self.is_idle() {
            let status_text = format!("DRBD is down; run `failover up {}`", self.name);
            self.status.set_state(AgentState::Down, status_text);
        }
    }

    pub(super) fn reset_connection(&mut self, cx: &mut Context<'_>, peer: &str, why: &str) {
        warn!(resource = %self.name, "{why} from {peer}: dropping the connection");
        self.disconnect_is_running = true;
        self.submit(cx, StoreJob::Disconnect(peer.to_owned()));
    }

    /// Asks the host to open the watchdog, unless the placement turns it off. If `reset_at` is set,
    /// the watchdog resets the node by that time.
    pub(super) fn use_watchdog(&mut self, timeout: Duration, reset_at: Option<Duration>) {
        let watchdog_is_enabled = self.automatic_settings().watchdog != Watchdog::Off;
        self.deadlines.watchdog_timeout = watchdog_is_enabled.then_some(timeout);
        self.deadlines.reset = reset_at.filter(|_| watchdog_is_enabled);
    }

    pub(super) fn clear_deadlines(&mut self) {
        (self.deadlines.silence, self.deadlines.reset) = (None, None);
    }

    /// Returns the reason why the store must not start on this node: the node is unavailable, or a
    /// required watchdog is not open.
    pub(super) fn why_unavailable(&self, cx: &Context<'_>) -> Option<String> {
        let why_node_is_unavailable = cx.node.why_unavailable();
        if why_node_is_unavailable.is_some()
            || self.automatic_settings().watchdog != Watchdog::Required
        {
            return why_node_is_unavailable;
        }
        let still_opening_error = || Err("it is being opened".to_owned());
        let why = cx
            .host
            .watchdog()
            .unwrap_or_else(still_opening_error)
            .err()?;
        Some(format!("a watchdog is required: {why}"))
    }

    pub(super) fn set_active_node(&mut self, now: Duration, node: Option<&str>) {
        if self.status.served_by.as_deref() != node {
            self.status.served_by = node.map(str::to_owned);
            if let Some(node) = node {
                self.former_active_peer = self.peers.iter().find(|peer| *peer == node).cloned();
                self.last_active_peer = self
                    .former_active_peer
                    .clone()
                    .or(self.last_active_peer.take());
            }
        }
        self.downtime.note_whether_active(now, node.is_some());
    }

    pub(super) fn set_disarmed(&mut self, disarmed: Option<&Disarmed>) {
        if self.status.disarmed.as_ref() != disarmed {
            let text = disarmed.map_or_else(|| "armed again".to_owned(), Disarmed::line);
            info!(resource = %self.name, "{text}");
            self.status.disarmed = disarmed.cloned();
        }
    }

    pub(super) fn report_not_ready(&mut self, why: &str) {
        self.status.set_state(
            AgentState::StandbyNotReady,
            format!("cannot take over: {why}"),
        );
    }

    pub(super) fn report_running(&mut self) {
        let Some(why) = &self.degraded_reason else {
            return self.status.set_active();
        };
        let status_text = format!(
            "active but degraded: {why}; run `failover resume {}` to retry now",
            self.name
        );
        self.status
            .set_state(AgentState::ActiveDegraded, status_text);
    }

    /// Begins a forced stop if the store has been evicted, and reports the eviction in the status.
    pub(super) fn stop_if_evicted(&mut self, cx: &mut Context<'_>, reason: Option<String>) {
        if self.is_evicted() {
            self.step_down(cx, "it was evicted", true, reason);
            let status_text = "the store was evicted from this node, and waits for its processes to exit or for a reboot";
            self.status.set_state(AgentState::Stopping, status_text);
            self.degraded_reason = None;
        }
    }

    /// The reason to record for a start if a peer is disconnected, which makes the start a
    /// failover.
    pub(super) fn failover_reason(&self) -> Option<String> {
        let drbd = self.drbd.as_ref()?;
        let peers = self.peers.iter().map(String::as_str);
        let disconnected_peers: Vec<_> = peers.filter(|peer| !drbd.connected_to(peer)).collect();
        (!disconnected_peers.is_empty())
            .then(|| format!("disconnected from {}", disconnected_peers.join(", ")))
    }
}
