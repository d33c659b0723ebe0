//! Probes a store's containers and disk, repairs what it can in place, and names what it cannot.

use std::time::Duration;

use ha_failover::facts::Disk;
use tracing::{debug, warn};

use super::restart::Restarts;
use crate::host::{JobResult, Operation, Output, ProbeFailures, StorageFault, StoreJob};
use crate::supervisor::engine::Engine;
use crate::supervisor::node::{Context, next_multiple};
use crate::supervisor::service::{Cause, CauseKind, Service};

/// Failed disk probes in a row before a detach.
const STRIKES: u32 = 2;

/// How much longer a standby waits, so that it keeps its disk if both hang.
const STANDBY_DELAY: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Probe {
    due_at: Duration,
    running: bool,
    /// Something else has worked on the containers since it began.
    overtaken: bool,
}

pub(super) struct Health {
    /// Spreads the probes of many stores over their interval.
    phase: Duration,
    containers: Probe,
    storage: Probe,
    restarts: Restarts,
    /// Waits for a reading that shows whether a command is at work.
    unjudged: Option<ProbeFailures>,
    /// The containers were checked since anything else has worked on them.
    pub(super) is_fresh: bool,
    container_fault: Option<Cause>,
    storage_fault: Option<(StorageFault, String)>,
    strikes: u32,
    first_strike: Duration,
    last_strike: Duration,
    detaching: bool,
}

impl Health {
    pub(super) fn new(index: usize) -> Self {
        Health {
            phase: Duration::from_secs(index as u64),
            containers: Probe::default(),
            storage: Probe::default(),
            restarts: Restarts::default(),
            unjudged: None,
            is_fresh: false,
            container_fault: None,
            storage_fault: None,
            strikes: 0,
            first_strike: Duration::ZERO,
            last_strike: Duration::ZERO,
            detaching: false,
        }
    }

    /// Forgets the containers' history.
    pub(super) fn reset(&mut self) {
        self.restarts.moved();
        (self.unjudged, self.container_fault) = (None, None);
        self.storage_fault
            .take_if(|(fault, _)| *fault == StorageFault::ReadOnly);
        self.containers.overtaken = true;
        self.probe_containers_now();
    }

    pub(super) fn resume(&mut self) {
        self.restarts = Restarts::default();
        self.reset();
    }

    pub(super) fn probe_containers_now(&mut self) {
        self.containers.due_at = Duration::ZERO;
    }

    pub(super) fn restart_timed_out(&mut self, container: &str, why: &str) {
        let why = format!("container {container} cannot be restarted: {why}");
        self.container_fault = Some(Cause::new(CauseKind::Stuck, why));
    }

    /// The fault that only a move can repair.
    pub(super) fn fault(&self, service: &Service, cx: &Context<'_>) -> Option<Cause> {
        if service.automatic().failed_probes == 0 {
            return None;
        }
        if let Some(stuck) = self
            .container_fault
            .as_ref()
            .filter(|cause| cause.kind == CauseKind::Stuck)
        {
            return Some(stuck.clone());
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
        let network = cx.node.networks.fault(cx.now, &service.networks);
        network
            .map(|why| Cause::new(CauseKind::Network, why))
            .or_else(|| self.container_fault.clone())
    }

    /// Runs on standbys too, because a hung disk there stalls the active node's writes.
    pub(super) fn watch_storage(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        service.disk_marker.detaching = self.detaching;
        if service.drbd.is_none() || lacks_disk(service) {
            (self.strikes, service.disk_fault) = (0, None);
            // A store that runs on a peer's disk can still become read-only.
            if !service.primary {
                return;
            }
        }
        let mut patience = match self.storage_fault {
            Some((StorageFault::DiskHung, _)) => service.resource.disk_timeout(),
            _ => Duration::ZERO,
        };
        if !service.primary {
            patience = patience.saturating_add(STANDBY_DELAY);
        }
        if self.strikes >= STRIKES
            && self.last_strike - self.first_strike >= patience
            && !self.detaching
        {
            self.detach(service, cx);
        }
        if self.storage.due_at.is_zero() {
            self.storage.due_at = self.next_probe(service, cx.now);
        }
        if !self.storage.running && cx.now >= self.storage.due_at {
            (self.storage.running, self.storage.due_at) = (true, self.next_probe(service, cx.now));
            let has_disk = !lacks_disk(service);
            service.submit(cx, StoreJob::ProbeStorage { has_disk });
        }
    }

    /// With etcd the disk is marked first, so that no crash can come between the two.
    fn detach(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let has_other_replica = (service.drbd.iter().flat_map(|drbd| drbd.copies()))
            .any(|(_, peer)| peer.connected() && peer.all_disks(Disk::UpToDate));
        if !has_other_replica {
            return;
        }
        service.disk_marker.detaching = true;
        if service.resource.by_quorum() || service.mark_disk(cx, true) {
            (self.strikes, self.detaching) = (STRIKES - 1, true);
            service.submit(cx, StoreJob::Detach);
        }
    }

    pub(super) fn storage_probed(
        &mut self,
        service: &mut Service,
        now: Duration,
        result: JobResult,
    ) {
        self.storage.running = false;
        let Ok(Output::Storage(fault)) = result else {
            return;
        };
        if lacks_disk(service) && !matches!(fault, Some((StorageFault::ReadOnly, _))) {
            return;
        }
        if let Some((_, why)) = fault.as_ref().filter(|_| fault != self.storage_fault) {
            warn!(resource = %service.name, "{why}");
            service.schedule.reread();
        }
        match fault {
            Some((StorageFault::DiskHung | StorageFault::DiskFailed, _)) => {
                if self.strikes == 0 {
                    self.first_strike = now;
                }
                (self.strikes, self.last_strike) = (self.strikes + 1, now);
                self.storage.due_at = now + Duration::from_secs(1);
            }
            _ => self.strikes = 0,
        }
        service.disk_fault = fault
            .as_ref()
            .filter(|_| self.strikes > 0)
            .map(|(_, why)| why.clone());
        self.storage_fault = fault;
    }

    pub(super) fn detach_ended(&mut self, service: &mut Service, result: JobResult) {
        self.detaching = false;
        service.schedule.invalidate();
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

    /// Returns whether a peer stalls the writes. Drops it when its own agent has had the time to detach its disk.
    pub(super) fn follow_stall(&self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        let Some((peer, since)) = service.stall.clone() else {
            return false;
        };
        service.degraded = Some(format!(
            "{peer} does not acknowledge writes, so failed health checks do not count"
        ));
        service.report_running();
        let patience = service
            .resource
            .disk_timeout()
            .saturating_add(3 * STANDBY_DELAY);
        if cx.now.saturating_sub(since) >= patience && service.status.engine.is_none() {
            service.reset_connection(cx, &peer, "no acknowledgement");
        }
        true
    }

    pub(super) fn pause_containers(&mut self, service: &mut Service) {
        self.is_fresh = false;
        (self.containers.overtaken, self.unjudged, service.stall) = (true, None, None);
        self.probe_containers_now();
    }

    pub(super) fn watch_containers(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
    ) {
        if let Some(failures) = self.unjudged.take() {
            self.judge(service, engine, cx, &failures);
        }
        if service.is_idle() && !self.containers.running && cx.now >= self.containers.due_at {
            self.containers = Probe {
                due_at: self.next_probe(service, cx.now),
                running: true,
                overtaken: false,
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
        (self.containers.running, self.is_fresh) = (false, !self.containers.overtaken);
        match result {
            _ if self.containers.overtaken => {}
            Ok(Output::Containers(failures)) => {
                if !failures.is_empty() {
                    service.schedule.invalidate();
                }
                (self.unjudged, service.stall) = (Some(failures), None);
            }
            Ok(Output::Stalled(peer)) => {
                let known = service.stall.take().filter(|(known, _)| *known == peer);
                service.stall = known.or(Some((peer, now)));
            }
            _ => {}
        }
    }

    fn judge(
        &mut self,
        service: &mut Service,
        engine: &mut dyn Engine,
        cx: &mut Context<'_>,
        failures: &ProbeFailures,
    ) {
        let names = service.resource.containers.iter().map(|c| &c.name);
        service.status.ready = names
            .map(|name| (name.clone(), !failures.contains_key(name)))
            .collect();
        if failures.is_empty() {
            (self.container_fault, service.hung) = (None, false);
            service.clear_stuck();
        } else if self.strikes > 0 {
            // A restart would hang on the same disk.
            return;
        }
        let recovery =
            self.restarts
                .observe(&service.policy(), &service.resource, cx.now, failures);
        if recovery.forget {
            engine.clear_failed_nodes(service, cx);
        }
        if let Some(why) = recovery.relocate {
            self.container_fault
                .get_or_insert(Cause::new(CauseKind::Container, why));
        }
        if let Some((container, why)) = recovery.restart {
            warn!(resource = %service.name, "restarting container {container}: {why}");
            let reason = format!("container {container}: {why}");
            service.begin(cx, Operation::Restart(container), Some(reason));
        }
    }

    pub(super) fn restart_succeeded(&mut self) {
        self.container_fault
            .take_if(|cause| cause.kind == CauseKind::Stuck);
    }

    fn next_probe(&self, service: &Service, now: Duration) -> Duration {
        next_multiple(now + self.phase, service.automatic().probe_every) - self.phase
    }
}

fn lacks_disk(service: &Service) -> bool {
    let mut volumes = service.drbd.iter().flat_map(|drbd| drbd.volumes.values());
    volumes.any(|volume| matches!(volume.disk, Disk::Diskless | Disk::Failed | Disk::Detaching))
}
