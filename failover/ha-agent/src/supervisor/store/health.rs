//! Probes a store's containers and disk, restarts failed containers, detaches a bad disk, and
//! reports the faults that only a move can repair.
//!
//! A disk is detached only while a connected peer is UpToDate, because the store would otherwise
//! lose its last good replica. With etcd, the missed-writes marker is set before the detach, so
//! that the detached disk cannot become active with old data.

use std::time::Duration;

use ha_failover::Trouble;
use ha_failover::facts::Disk;
use tracing::{debug, warn};

use super::disk_probes::DiskProbes;
use super::restart::{ContainerRestarts, RecoveryActions};
use crate::host::{
    Failure, FailureKind, JobResult, Operation, Output, ProbeFailures, StorageFault, StoreJob,
};
use crate::supervisor::engine::Engine;
use crate::supervisor::node::{Context, next_multiple};
use crate::supervisor::service::{Cause, CauseKind, Service};

/// How much longer a standby waits before it detaches its disk. If the disks of both nodes hang,
/// the active node detaches first and the standby keeps its disk.
const STANDBY_DETACH_DELAY: Duration = Duration::from_secs(10);

#[derive(Default)]
struct ProbeState {
    due_at: Duration,
    job_is_running: bool,
    /// An operation, a command or a change of role or settings may have affected the containers
    /// since the probe began, so its result is ignored.
    result_is_stale: bool,
}

pub(super) struct HealthMonitor {
    /// This store's offset in the probe interval, which spreads the probes of many stores.
    probe_stagger_offset: Duration,
    container_probe: ProbeState,
    /// Follows an exit, and does not wait for the health checks of `container_probe`.
    exit_search: ProbeState,
    /// Its result, which is acted on like `pending_probe_result`.
    pending_exits: Option<ProbeFailures>,
    storage_probe: ProbeState,
    restarts: ContainerRestarts,
    /// The result of the last container probe. The result is acted on only in the next step, whose
    /// reading shows whether a command is working on the containers.
    pending_probe_result: Option<ProbeFailures>,
    /// A container probe has completed, and nothing else has worked on the containers since it
    /// began.
    pub(super) has_fresh_container_probe: bool,
    container_fault: Option<Cause>,
    storage_fault: Option<(StorageFault, String)>,
    disk_probes: DiskProbes,
    detach_is_running: bool,
}

impl HealthMonitor {
    pub(super) fn new(index: usize) -> Self {
        HealthMonitor {
            probe_stagger_offset: Duration::from_secs(index as u64),
            container_probe: ProbeState::default(),
            exit_search: ProbeState {
                due_at: Duration::MAX,
                ..ProbeState::default()
            },
            pending_exits: None,
            storage_probe: ProbeState::default(),
            restarts: ContainerRestarts::default(),
            pending_probe_result: None,
            has_fresh_container_probe: false,
            container_fault: None,
            storage_fault: None,
            disk_probes: DiskProbes::default(),
            detach_is_running: false,
        }
    }

    /// Forgets the containers' restart counts and faults, and asks for a new probe.
    pub(super) fn reset_container_health(&mut self) {
        self.restarts.reset_after_move();
        (self.pending_probe_result, self.container_fault) = (None, None);
        self.storage_fault
            .take_if(|(fault, _)| *fault == StorageFault::ReadOnly);
        self.container_probe.result_is_stale = true;
        self.discard_exit_search();
        self.probe_containers_now();
    }

    fn discard_exit_search(&mut self) {
        if self.pending_exits.take().is_some() || self.exit_search.job_is_running {
            (self.exit_search.due_at, self.exit_search.result_is_stale) = (Duration::ZERO, true);
        }
    }

    /// A restart of other containers is cut short, because it can wait minutes for their health
    /// checks. Its rollback leaves them running.
    pub(super) fn container_exited(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        container: &str,
    ) {
        self.exit_search.due_at = Duration::ZERO;
        if let Some(Operation::Restart(others)) = service.current_operation()
            && !others.iter().any(|name| name == container)
            && self.restarts.may_restart(container, cx.now)
        {
            self.restarts
                .allow_start_time(&service.resource, others, cx.now);
            service.interrupt_operation(cx);
        }
    }

    pub(super) fn exits_found(&mut self, service: &mut Service, result: JobResult) {
        self.exit_search.job_is_running = false;
        match result {
            _ if self.exit_search.result_is_stale => {}
            Ok(Output::Containers(exits)) if !exits.is_empty() => {
                service.schedule.invalidate_readings();
                self.pending_exits = Some(exits);
            }
            _ => {}
        }
    }

    pub(super) fn reset_including_backoff(&mut self) {
        self.restarts = ContainerRestarts::default();
        self.reset_container_health();
    }

    fn probe_containers_now(&mut self) {
        self.container_probe.due_at = Duration::ZERO;
    }

    pub(super) fn restart_failed(&mut self, containers: &[String], failure: &Failure) {
        if failure.kind == FailureKind::Refused {
            self.restarts.separate(containers);
        } else if failure.kind == FailureKind::TimedOut {
            let why = match containers {
                [name] => format!("container {name} cannot be restarted: {}", failure.why),
                _ => format!("a restart of containers hangs: {}", failure.why),
            };
            self.container_fault = Some(Cause::new(CauseKind::Stuck, why));
        }
    }

    /// The current fault of the store that only a move can repair, if there is one.
    pub(super) fn fault_requiring_move(
        &self,
        service: &Service,
        cx: &Context<'_>,
    ) -> Option<Cause> {
        if service.automatic_settings().failed_probes == 0 {
            return None;
        }
        if let Some(stuck_cause) = self
            .container_fault
            .as_ref()
            .filter(|cause| cause.kind == CauseKind::Stuck)
        {
            return Some(stuck_cause.clone());
        }
        if let Some((StorageFault::ReadOnly, why)) = &self.storage_fault {
            return Some(Cause::new(CauseKind::ReadOnly, why));
        }
        if lacks_disk(service) {
            let why = self.storage_fault.as_ref().map(|(_, why)| why.as_str());
            return Some(Cause::new(
                CauseKind::Disk,
                why.unwrap_or("the local disk has failed or was detached"),
            ));
        }
        let network_fault = cx
            .node
            .networks
            .persistent_network_fault(cx.now, &service.networks);
        network_fault
            .map(|why| Cause::new(CauseKind::Network, why))
            .or_else(|| self.container_fault.clone())
    }

    /// Probes the disk and the file system, and detaches a disk that keeps failing. This runs on
    /// standbys too, because a hung disk there stalls the active node's writes.
    pub(super) fn watch_storage(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if service.drbd.is_none() || lacks_disk(service) {
            (self.disk_probes, service.disk_fault) = (DiskProbes::default(), None);
            // Without a local disk a standby has nothing to probe. A Primary goes on probing,
            // because a file system that runs on a peer's disk can still become read-only.
            if !service.is_primary {
                return;
            }
        }
        let mut time_before_detach = match self.storage_fault {
            Some((StorageFault::DiskHung, _)) => service.resource.disk_timeout(),
            _ => Duration::ZERO,
        };
        if !service.is_primary {
            time_before_detach = time_before_detach.saturating_add(STANDBY_DETACH_DELAY);
        }
        if self.disk_probes.has_failed_for(time_before_detach) && !self.detach_is_running {
            self.detach_local_disk(service, cx);
        }
        if self.storage_probe.due_at.is_zero() {
            self.storage_probe.due_at = self.next_probe_time(service, cx.now);
        }
        if !self.storage_probe.job_is_running && cx.now >= self.storage_probe.due_at {
            (self.storage_probe.job_is_running, self.storage_probe.due_at) =
                (true, self.next_probe_time(service, cx.now));
            let has_disk = !lacks_disk(service);
            service.submit(cx, StoreJob::ProbeStorage { has_disk });
        }
    }

    /// Detaches the local disk if a connected peer is UpToDate.
    fn detach_local_disk(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let has_other_replica = (service.drbd.iter().flat_map(|drbd| drbd.copies()))
            .any(|(_, peer)| peer.connected() && peer.all_disks(Disk::UpToDate));
        if has_other_replica {
            self.disk_probes.await_next_failure();
            self.detach_is_running = true;
            service.submit(cx, StoreJob::Detach);
        }
    }

    pub(super) fn storage_probed(
        &mut self,
        service: &mut Service,
        now: Duration,
        result: JobResult,
    ) {
        self.storage_probe.job_is_running = false;
        let Ok(Output::Storage(fault)) = result else {
            return;
        };
        if lacks_disk(service) && !matches!(fault, Some((StorageFault::ReadOnly, _))) {
            return;
        }
        if let Some((_, why)) = fault.as_ref().filter(|_| fault != self.storage_fault) {
            warn!(resource = %service.name, "{why}");
            service.schedule.request_reading();
        }
        self.disk_probes
            .note(now, fault.as_ref().map(|(kind, _)| *kind));
        if self.disk_probes.last_probe_failed() {
            self.storage_probe.due_at = now + Duration::from_secs(1);
        }
        service.disk_fault = fault
            .as_ref()
            .filter(|_| self.disk_probes.last_probe_failed())
            .map(|(_, why)| why.clone());
        self.storage_fault = fault;
    }

    pub(super) fn detach_ended(&mut self, service: &mut Service, result: JobResult) {
        self.detach_is_running = false;
        service.schedule.invalidate_readings();
        match result {
            Ok(_) => {
                warn!(resource = %service.name, "detached the local disk; after its repair, run `failover up {}`", service.name);
                if let Some((StorageFault::DiskHung, _)) = self.storage_fault {
                    warn!(resource = %service.name, "the kernel panics if that disk completes its pending requests; move the other stores away and reboot");
                }
            }
            Err(failure) => {
                debug!(resource = %service.name, "the local disk stays attached: {}", failure.why)
            }
        }
    }

    /// Returns whether a peer stalls the writes. Disconnects that peer once its own agent has had
    /// enough time to detach its disk.
    pub(super) fn handle_stalling_peer(&self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        let Some((peer, stalling_since)) = service.stalling_peer.clone() else {
            return false;
        };
        service.degraded_reason = Some(format!(
            "{peer} does not acknowledge writes, so failed health checks do not count"
        ));
        service.report_running();
        let time_before_disconnect = service
            .resource
            .disk_timeout()
            .saturating_add(3 * STANDBY_DETACH_DELAY);
        if cx.now.saturating_sub(stalling_since) >= time_before_disconnect
            && service.status.engine.is_none()
        {
            service.reset_connection(cx, &peer, "no acknowledgement");
        }
        true
    }

    pub(super) fn pause_container_probes(&mut self, service: &mut Service) {
        self.has_fresh_container_probe = false;
        (
            self.container_probe.result_is_stale,
            self.pending_probe_result,
            service.stalling_peer,
        ) = (true, None, None);
        self.discard_exit_search();
        self.probe_containers_now();
    }

    pub(super) fn watch_containers(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
    ) {
        if let Some(failures) = self.pending_probe_result.take() {
            self.act_on_probe_result(service, engine, cx, failures);
        }
        if let Some(exits) = self.pending_exits.take_if(|_| service.is_idle()) {
            self.act_on_exits(service, cx, &exits);
        }
        if service.is_idle()
            && !self.exit_search.job_is_running
            && cx.now >= self.exit_search.due_at
        {
            self.exit_search = ProbeState {
                due_at: Duration::MAX,
                job_is_running: true,
                result_is_stale: false,
            };
            service.submit(cx, StoreJob::FindExits);
        }
        if service.is_idle()
            && !self.container_probe.job_is_running
            && cx.now >= self.container_probe.due_at
        {
            self.container_probe = ProbeState {
                due_at: self.next_probe_time(service, cx.now),
                job_is_running: true,
                result_is_stale: false,
            };
            service.submit(cx, StoreJob::ProbeContainers);
        }
    }

    pub(super) fn containers_probed(
        &mut self,
        service: &mut Service,
        now: Duration,
        result: JobResult,
    ) {
        (
            self.container_probe.job_is_running,
            self.has_fresh_container_probe,
        ) = (false, !self.container_probe.result_is_stale);
        match result {
            _ if self.container_probe.result_is_stale => {}
            Ok(Output::Containers(failures)) => {
                if !failures.is_empty() {
                    service.schedule.invalidate_readings();
                }
                (self.pending_probe_result, service.stalling_peer) = (Some(failures), None);
            }
            Ok(Output::Stalled(peer)) => {
                let same_stalling_peer = service
                    .stalling_peer
                    .take()
                    .filter(|(name, _)| *name == peer);
                service.stalling_peer = same_stalling_peer.or(Some((peer, now)));
            }
            _ => {}
        }
    }

    fn act_on_probe_result(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
        mut failures: ProbeFailures,
    ) {
        let container_names = service
            .resource
            .containers
            .iter()
            .map(|container| &container.name);
        service.status.ready = container_names
            .map(|name| (name.clone(), !failures.contains_key(name)))
            .collect();
        // An administrator may have stopped the service on purpose, and a restart would end that work.
        failures.retain(|_, trouble| !matches!(trouble, Trouble::NotReadyWithShell(_)));
        if failures.is_empty() {
            (self.container_fault, service.last_operation_hung) = (None, false);
            service.clear_stuck();
        } else if self.disk_probes.last_probe_failed() {
            // Restart no container while the local disk fails its probes, because the restart would
            // hang on that disk too.
            return;
        }
        let recovery = self.restarts.choose_recovery_actions(
            &service.recovery_policy(),
            &service.resource,
            cx.now,
            &failures,
        );
        if recovery.may_retry_failed_nodes {
            engine.clear_failed_nodes(service, cx);
        }
        self.recover(service, cx, recovery);
    }

    fn act_on_exits(&mut self, service: &mut Service, cx: &mut Context<'_>, exits: &ProbeFailures) {
        (service.status.ready).extend(exits.keys().map(|name| (name.clone(), false)));
        if !self.disk_probes.last_probe_failed() {
            let policy = service.recovery_policy();
            let recovery = (self.restarts).respond_to(&policy, &service.resource, cx.now, exits);
            self.recover(service, cx, recovery);
        }
    }

    fn recover(&mut self, service: &mut Service, cx: &mut Context<'_>, recovery: RecoveryActions) {
        if let Some(why) = recovery.relocation_reason {
            self.container_fault
                .get_or_insert(Cause::new(CauseKind::Container, why));
        }
        let (mut containers, mut reasons) = (Vec::new(), Vec::new());
        for (container, why) in recovery.containers_to_restart {
            warn!(resource = %service.name, "restarting container {container}: {why}");
            reasons.push(format!("container {container}: {why}"));
            containers.push(container);
        }
        if !containers.is_empty() {
            service.begin_operation(cx, Operation::Restart(containers), Some(reasons.join("; ")));
        }
    }

    pub(super) fn restart_succeeded(&mut self) {
        self.container_fault
            .take_if(|cause| cause.kind == CauseKind::Stuck);
    }

    fn next_probe_time(&self, service: &Service, now: Duration) -> Duration {
        next_multiple(
            now + self.probe_stagger_offset,
            service.automatic_settings().probe_every,
        ) - self.probe_stagger_offset
    }
}

fn lacks_disk(service: &Service) -> bool {
    let mut volumes = service.drbd.iter().flat_map(|drbd| drbd.volumes.values());
    volumes.any(|volume| matches!(volume.disk, Disk::Diskless | Disk::Failed | Disk::Detaching))
}
