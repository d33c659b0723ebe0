//! The probes of a recurring `monitor`: disk, client network, state directory and health checks.

use std::thread;
use std::time::Duration;

use ha_failover::facts::{ContainerState, Drbd, Role};
use ha_failover::{Cluster, Node, Status, Trouble, preflight};
use ha_node::node::probe::{self, StoreFault};
use nix::time::{ClockId, clock_gettime};

use super::health::{Health, Response};
use crate::error::{Error, Result};

/// One run of the probes. A probe that cannot run is no fault.
pub(super) struct Probes<'a> {
    cluster: &'a Cluster,
    resource: &'a str,
    /// Of each probe.
    deadline: Duration,
    now: Duration,
    health: Health,
    /// In maintenance mode, faults are only reported.
    paused: bool,
    pub(super) faults: Vec<String>,
    /// The containers to restart.
    pub(super) unhealthy: Vec<String>,
}

pub(super) fn since_boot() -> Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_BOOTTIME)
        .map_err(Error::system)?
        .into())
}

impl<'a> Probes<'a> {
    /// `timeout` is that of the whole action.
    pub(super) fn new(cluster: &'a Cluster, resource: &'a str, timeout: Duration) -> Result<Self> {
        Ok(Probes {
            cluster,
            resource,
            deadline: timeout / 12,
            now: since_boot()?,
            health: Health::load(resource),
            paused: ha_failover::pacemaker::is_paused(resource, cluster.name()),
            faults: Vec::new(),
            unhealthy: Vec::new(),
        })
    }

    pub(super) fn is_impaired(&self) -> bool {
        self.health.is_impaired(self.now)
    }

    pub(super) fn save(&self) -> Result<()> {
        self.health.save(self.resource)
    }

    /// Returns whether the disk hangs, in which case reading the status would hang too. After
    /// `disk_timeout` it is detached.
    pub(super) fn disk_hangs(&mut self, node: &Node, drbd: &Drbd) -> bool {
        let earlier = self.health.hung_probe.take();
        if drbd.has_lost_its_disks() {
            if node.resource().has_data(self.cluster.name()) {
                self.health.impair(self.now);
            }
            return false;
        }
        let (pid, fault) = match earlier.filter(|pid| is_blocked(*pid)) {
            // Each further probe would leave another process that cannot exit.
            Some(pid) => (pid, "the disk still does not respond".to_owned()),
            None => match node.probe_store(self.deadline) {
                Ok(Some(fault @ StoreFault::DiskHung { .. })) => {
                    (std::process::id(), fault.to_string())
                }
                Ok(Some(fault)) => {
                    self.faults.push(fault.to_string());
                    self.health.impair(self.now);
                    return false;
                }
                _ => return false,
            },
        };
        self.health.hung_probe = Some(pid);
        self.faults.push(fault);
        if earlier.is_none() {
            self.health.hung_since = self.now;
        } else if !self.paused
            && self.now.saturating_sub(self.health.hung_since) >= node.resource().disk_timeout()
        {
            let detached = node.operation().detach_by_force(2 * self.deadline);
            self.faults
                .push(detached.map_or_else(|e| e.message, |_| "it was detached".into()));
        }
        true
    }

    /// Runs the probes other than the disk's.
    pub(super) fn run(&mut self, seen: &Status) {
        let has_data = seen.resource.has_data(self.cluster.name());
        let Some(drbd) = seen.facts.drbd.as_ref().filter(|_| has_data) else {
            return;
        };
        let active = drbd.role == Role::Primary;
        let stored = preflight::required_links(self.cluster, &seen.resource);
        let running = seen.facts.containers.values().filter(|it| it.running());
        let links = running.flat_map(|it| &it.bridges).chain(&stored);
        let networks = seen.resource.client_networks_with(links);
        if let Ok(fault) = probe::client_network(&networks, self.deadline / 2) {
            self.health.note_network(fault.is_some(), active, self.now);
            self.faults.extend(fault.map(|fault| fault.to_string()));
        }
        if let Some(finding) = preflight::state_dir(self.cluster, &seen.resource) {
            self.faults.push(finding.evidence);
            // The running service does not need it.
            if !active {
                self.health.impair(self.now);
            }
        }
        if active && drbd.suspended.is_none() && seen.working.is_none() {
            self.check_containers(seen);
        }
    }

    fn check_containers(&mut self, seen: &Status) {
        let (cluster, resource, deadline) = (self.cluster, self.resource, self.deadline);
        thread::scope(|scope| {
            let mut checks = Vec::new();
            for spec in seen
                .resource
                .containers
                .iter()
                .filter(|c| c.ready.is_some())
            {
                let facts = seen.facts.containers.get(&spec.name);
                if facts.is_some_and(|c| c.state == Some(ContainerState::Running)) {
                    let check = move || cluster.node(resource)?.trouble(&spec.name, deadline);
                    checks.push((spec, scope.spawn(check)));
                } else {
                    self.health.note_stopped(spec, self.now);
                }
            }
            for (spec, check) in checks {
                let fault = match check.join() {
                    Ok(Ok(None)) => None,
                    Ok(Ok(Some(Trouble::NotReady(fault)))) => Some(fault),
                    _ => continue,
                };
                if !self.paused {
                    match self.health.note_check(spec, fault.is_none(), self.now) {
                        Response::None => continue,
                        Response::Report => {}
                        Response::Restart => self.unhealthy.push(spec.name.clone()),
                    }
                }
                self.faults.extend(fault);
            }
        });
    }
}

/// Whether the process still has the thread of its disk probe.
fn is_blocked(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let mut names =
        threads.filter_map(|t| node_ops::host::kernel_file(&t.path().join("comm")).ok());
    names.any(|name| name.trim_ascii() == probe::DISK_THREAD.as_bytes())
}
