//! Carries out a [`Job`] on the calling thread.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ha_failover::operate::{self, Guard};
use ha_failover::placement::ContainerSpec;
use ha_failover::{
    EventKind, FenceEvidence, Node, Power, Resource, Trouble, agent, disarmed, preflight,
};
use ha_node::node::probe::{self, StoreFault};
use ha_node::{fence, threads};

use super::catalog::{Catalog, Entry};
use super::exits::Exits;
use super::failed_nodes;
use super::operations::{self, DRBD_TIMEOUT, failed};
use super::read::{Sources, foreign_command, is_own};
use super::silencer::Silencer;
use crate::error::Result;
use crate::host::{
    Failure, FailureKind, FenceSetup, Input, Job, JobId, JobResult, Operation, Output, PowerAction,
    ProbeFailures, StateFile, StorageFault, StoreJob,
};
use crate::runtime::Notify;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const QUOTA_INTERVAL: Duration = Duration::from_secs(30);
const STALL_PERIOD: Duration = Duration::from_secs(1);
const GATEWAY_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Clone)]
pub(super) struct Runner {
    pub(super) catalog: Arc<Catalog>,
    pub(super) sources: Sources,
    pub(super) exits: Arc<Exits>,
    pub(super) silencer: Silencer,
    pub(super) notify: Notify,
    /// When the quotas of each store were last checked.
    pub(super) quotas_checked: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl Runner {
    /// The output of a job that has nothing to do, and so needs no thread.
    pub(super) fn known_output(&self, job: &Job) -> Option<Output> {
        let Job::Store(name, StoreJob::ProbeContainers) = job else {
            return None;
        };
        let resource = &self.catalog.get(name)?.resource;
        let healthy = resource
            .containers
            .iter()
            .all(|c| self.is_known_healthy(resource, c));
        (healthy && !self.are_quotas_due(name)).then(|| Output::Containers(ProbeFailures::new()))
    }

    fn are_quotas_due(&self, store: &str) -> bool {
        let checked = self.quotas_checked.lock();
        let checked = checked.unwrap_or_else(PoisonError::into_inner);
        (checked.get(store)).is_none_or(|at| at.elapsed() >= QUOTA_INTERVAL)
    }

    fn check_quotas(&self, node: &Node) {
        let store = &node.resource().name;
        if self.are_quotas_due(store) {
            node.repair_quotas();
            let checked = self.quotas_checked.lock();
            (checked.unwrap_or_else(PoisonError::into_inner)).insert(store.clone(), Instant::now());
        }
    }

    fn is_known_healthy(&self, resource: &Resource, container: &ContainerSpec) -> bool {
        container.ready.is_none()
            && self.exits.is_running(resource, &container.name)
            && self.exits.loose(resource, &container.name).is_empty()
    }

    pub(super) fn run(&self, id: JobId, job: Job, guard: &Guard) -> JobResult {
        let entry = |name: &str| {
            self.catalog
                .get(name)
                .ok_or_else(|| failed("it was removed from the placement"))
        };
        match job {
            Job::Read { inspect } => Ok(Output::Reading(
                self.sources.read(Arc::clone(&self.catalog), inspect)?,
            )),
            Job::ProbeNetwork(network) => {
                let fault = probe::client_network(&[network], GATEWAY_TIMEOUT)?;
                Ok(Output::Network(fault.map(|fault| fault.to_string())))
            }
            Job::Power {
                store,
                node,
                action,
            } => power(entry(&store)?, &node, action),
            Job::Store(name, job) => self.store_job(entry(&name)?, job, guard, &|step| {
                (self.notify)(Input::Progress(id, step))
            }),
        }
    }

    fn store_job(
        &self,
        entry: &Entry,
        job: StoreJob,
        guard: &Guard,
        progress: &(dyn Fn(Duration) + Sync),
    ) -> JobResult {
        let (cluster, resource) = (&entry.cluster, &entry.resource);
        let step = |work: &dyn Fn(&mut Node) -> Result<(), ha_failover::Failure>| {
            entry
                .with_node(work)?
                .map_err(|failure| failed(failure.message))
        };
        match job {
            StoreJob::Operate(operation, reason) => {
                let result = operations::run(entry, &operation, reason.as_deref(), guard, progress);
                self.silencer.note_new_container(&resource.name);
                return result;
            }
            StoreJob::ProbeContainers => return self.probe_containers(entry, progress),
            StoreJob::FindExits => return entry.with_node(|node| self.find_exits(node))?,
            StoreJob::ProbeStorage { has_disk } => return probe_storage(entry, has_disk),
            StoreJob::ReadFailedNodes => {
                return Ok(Output::FailedNodes(failed_nodes::read(&resource.mount)));
            }
            StoreJob::WriteFailedNodes(list) => {
                failed_nodes::write(&resource.mount, &list).map_err(failed)?
            }
            StoreJob::ResumeIo => {
                step(&|node| node.operation().resume_alone(DRBD_TIMEOUT).map(drop))?
            }
            StoreJob::Evict => step(&|node| node.operation().evict(DRBD_TIMEOUT).map(drop))?,
            StoreJob::Deactivate => step(&|node| node.operation().deactivate().map(drop))?,
            StoreJob::InterruptCommand { only_hung } => {
                entry.with_node(|node| interrupt_command(node, only_hung))?
            }
            StoreJob::Preflight => {
                let obstacle = preflight::obstacle(cluster, &resource.name)?;
                return Ok(Output::Obstacle(
                    obstacle.map(|finding| finding.to_string()),
                ));
            }
            StoreJob::CheckMounts => {
                let mount = preflight::data_left_behind(resource);
                return Ok(Output::Obstacle(mount.map(|finding| finding.to_string())));
            }
            StoreJob::ReadFenceSetup => return fence_setup(entry),
            StoreJob::Detach => {
                step(&|node| node.operation().detach_by_force(DRBD_TIMEOUT).map(drop))?
            }
            StoreJob::Disconnect(peer) => {
                step(&|node| agent::reset_connection(node, &peer, DRBD_TIMEOUT))?
            }
            StoreJob::ReportResyncEnd => step(&|node| node.report_end_of_resync())?,
            StoreJob::CheckStateDir => agent::can_record(entry.files().state_dir, &resource.name)?,
            StoreJob::CheckSwitchover(to) => {
                if let Some(finding) = preflight::data_left_behind(resource) {
                    return Err(Failure::new(FailureKind::Refused, finding));
                }
                let plan = operate::plan_switch(cluster, &resource.name, Some(&to));
                // With etcd a switchover needs no ssh, so an unreachable peer is no obstacle.
                if let Ok(EventKind::Refused(why)) = plan.map(|event| event.what) {
                    return Err(Failure::new(Operation::Switch(to).refused(&why), why));
                }
            }
            StoreJob::AskStandby(peer) => {
                if let Some(why) = ha_failover::status::peer_obstacle(cluster, resource, &peer) {
                    return Err(Failure::new(FailureKind::Refused, why));
                }
            }
            StoreJob::SyncMode(peer) => disarmed::agree(cluster, resource, &peer)?,
            StoreJob::RecordOwner(peer) => agent::record_owner(cluster, &resource.name, &peer)?,
            StoreJob::Save(file) => save(entry, file).map_err(failed)?,
        }
        Ok(Output::Done)
    }

    fn probe_containers(&self, entry: &Entry, progress: &(dyn Fn(Duration) + Sync)) -> JobResult {
        let resource = &entry.resource;
        let unknown =
            (resource.containers.iter()).filter(|it| !self.is_known_healthy(resource, it));
        let unknown = Vec::from_iter(unknown.map(|it| &it.name).enumerate());
        let results = threads::overlapping(&unknown, |(index, name)| {
            if index % 8 == 7 {
                progress(PROBE_TIMEOUT);
            }
            entry.with_node(|node| self.check_container(node, name, PROBE_TIMEOUT))?
        });
        let mut failures = ProbeFailures::new();
        for ((_, name), result) in unknown.into_iter().zip(results) {
            failures.extend(result?.map(|trouble| (name.clone(), trouble)));
        }
        let has_failed_check = failures.values().any(|trouble| *trouble != Trouble::Ended);
        Ok(entry.with_node(|node| {
            if has_failed_check && let Ok(Some(peer)) = node.stalling_peer(STALL_PERIOD) {
                return Output::Stalled(peer);
            }
            if failures.is_empty() {
                self.check_quotas(node);
            }
            Output::Containers(failures)
        })?)
    }

    fn find_exits(&self, node: &Node) -> JobResult {
        let (resource, mut exits) = (node.resource(), ProbeFailures::new());
        let names = resource.containers.iter().map(|it| &it.name);
        for name in names.filter(|name| !self.exits.is_running(resource, name)) {
            // Without time, no health check runs.
            if self.check_container(node, name, Duration::ZERO)? == Some(Trouble::Ended) {
                exits.insert(name.clone(), Trouble::Ended);
            }
        }
        Ok(Output::Containers(exits))
    }

    /// Fails if a command may be the cause of the trouble.
    fn check_container(
        &self,
        node: &Node,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<Trouble>, Failure> {
        let resource = node.resource();
        // Before the health check, which would fail without the network and cause a restart.
        if !self.exits.is_running(resource, name) && self.exits.watch(resource, name).is_some() {
            self.silencer.note_new_container(&resource.name);
        }
        self.exits.reattach(resource, name);
        let trouble = node.trouble(name, timeout).unwrap_or_else(|e| {
            tracing::debug!(resource = %resource.name, "cannot check {name}: {}", e.chain());
            None
        });
        match trouble.as_ref().and_then(|_| foreign_command(node)) {
            Some(command) => Err(Failure::new(FailureKind::NotBegun, command)),
            None => Ok(trouble),
        }
    }
}

fn probe_storage(entry: &Entry, has_disk: bool) -> JobResult {
    let fault = entry.with_node(|node| {
        if has_disk {
            node.probe_store(PROBE_TIMEOUT)
        } else {
            node.probe_mount()
        }
    })??;
    Ok(Output::Storage(fault.and_then(|fault| {
        let kind = match fault {
            StoreFault::ReadOnly { .. } => StorageFault::ReadOnly,
            StoreFault::DiskHung { .. } => StorageFault::DiskHung,
            StoreFault::DiskFailed { .. } => StorageFault::DiskFailed,
            _ => return None,
        };
        Some((kind, fault.to_string()))
    })))
}

fn power(entry: &Entry, node: &str, action: PowerAction) -> JobResult {
    let mut fencer = fence::for_resource(&entry.resource)
        .ok_or_else(|| failed("no fence device is configured"))?;
    Ok(match action {
        PowerAction::Test => Output::Power(fencer.status(node)?),
        PowerAction::ConfirmOff => {
            let _ = FenceEvidence::seen(&mut *fencer, node)?;
            Output::Fenced(format!(
                "fenced {node}: its power was off, and the fence device was told to keep it off"
            ))
        }
        PowerAction::Fence => {
            Output::Fenced(FenceEvidence::obtain(&mut *fencer, node)?.to_string())
        }
        PowerAction::FenceLate => match fencer.status(node)? {
            Power::Unknown(why) => return Err(failed(why)),
            _ => Output::Fenced(FenceEvidence::obtain(&mut *fencer, node)?.to_string()),
        },
        PowerAction::On => {
            fence::power_on(&entry.resource, node)?;
            Output::Done
        }
    })
}

fn interrupt_command(node: &Node, only_hung: bool) {
    let working = node
        .records()
        .working()
        .filter(|working| !is_own(&working.pid));
    if let Some(working) =
        working.filter(|working| (!only_hung || working.is_hung()) && working.interrupt())
    {
        let (resource, command) = (&node.resource().name, working.command);
        tracing::warn!(%resource, "asked `failover {command}` (process {}) to end: it blocks the recovery", working.pid);
    }
}

fn fence_setup(entry: &Entry) -> JobResult {
    let ledger = entry.with_node(|node| node.records().ledger())??;
    // drbdadm reads drbd.conf at each call.
    let calls_helper = agent::foreign_helper(&entry.cluster).is_some()
        && entry.cluster.node(&entry.resource.name)?.calls_helper();
    Ok(Output::FenceSetup(FenceSetup::new(
        &entry.resource,
        &ledger,
        calls_helper,
    )))
}

fn save(entry: &Entry, file: StateFile) -> Result<()> {
    let files = entry.files();
    match file {
        StateFile::Flaps(counts) => files.set_flaps(&counts),
        StateFile::Vote(generation) => files.set_vote(generation),
        StateFile::Known(known) => files.set_known(known),
        StateFile::EnterManual { has_all, marker } => {
            entry.with_node(|node| agent::enter_manual_mode(node, has_all))??;
            marker.map_or(Ok(()), |marker| files.set_manual_marker(Some(&marker)))
        }
        StateFile::ClearManualMarker => files.set_manual_marker(None),
        StateFile::ClearAbandoned => files.set_abandoned(false),
    }
}
