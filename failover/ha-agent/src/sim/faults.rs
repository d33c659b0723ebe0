//! Begins and ends faults, and plays the operator.

use std::sync::Arc;
use std::time::Duration;

use ha_failover::agent::AgentRequest;
use ha_failover::facts::Disk;

use super::drbd::UP_TO_DATE;
use super::facts::address;
use super::scenario::{AGENT_OUT, Fault, Kind, Kinds, NODES, NOT_ARMED, STORES, Scope};
use super::world::{At, Event, World};
use crate::host::{Input, Job, Operation, StopReason, StoreJob};

/// How long a shell stays in a store after the last repair.
const SHELL_TIME: u64 = 60_000;

impl World {
    pub(super) fn inject(&mut self, fault: Fault) {
        let (node, at) = (
            fault.node,
            At {
                node: fault.node,
                store: fault.store,
            },
        );
        if !self.is_possible(fault.kind, at) {
            return;
        }
        self.log(
            node,
            format_args!(
                "FAULT {:?} (r{}, peer {})",
                fault.kind, fault.store, fault.peer
            ),
        );
        self.expect_promotion(fault);
        if let Some(lasts) = fault.lasts.filter(|_| fault.kind.scope() != Scope::Moment) {
            self.after(lasts, Event::Repair(self.faults.len()));
        }
        self.faults.push((
            fault,
            (fault.kind.scope() == Scope::Moment).then_some(self.now),
        ));
        self.apply_faults(fault.kind);
        let active = self
            .nodes_of(at.store)
            .find(|at| self[*at].volatile.mounted);
        match (fault.kind, active) {
            (Kind::PowerLoss, _) => self.power_cycle(node),
            (Kind::KernelHang, _) => self.halt(node),
            (Kind::AgentDown | Kind::AgentKilled, _) => self.end_process(node),
            (Kind::AgentRestart, _) => self.stop_agent(node, StopReason::Restart),
            (Kind::AgentStopped, _) => self.stop_agent(node, StopReason::Stop),
            (Kind::Reboot, _) => self.stop_agent(node, StopReason::Shutdown),
            (Kind::FalseAlarm, _) if self.promises_heartbeats(fault.peer) => {
                self.send(node, Input::HeartbeatLost(address(fault.peer)))
            }
            (Kind::LeasesExpire, _) => self.etcd.expire(Duration::MAX),
            (Kind::DiskFailed, _) => self.lose_disk(at),
            (Kind::ReadOnly, Some(active)) => self[active].volatile.read_only = true,
            (Kind::ShellInStore, Some(active)) => self[active].volatile.shell = true,
            (Kind::ContainerExits, Some(active)) => {
                (
                    self[active].volatile.populated,
                    self[active].volatile.answering,
                ) = (false, None);
                self.send(
                    active.node,
                    Input::ContainerExited(self.stores[at.store].name.clone(), "db".into()),
                );
            }
            (Kind::Switchover, Some(active)) => self.switch_over(active, node),
            (Kind::Maintenance, Some(active)) if active == at => self.switch_over(active, node),
            (Kind::Disarmed | Kind::ManualMode, _) => self.request_mode(node),
            (Kind::Resume, _) => self.resume(at),
            (Kind::Reload, _) => self.reload(at),
            _ => {}
        }
        (0..self.cluster.stores).for_each(|store| self.settle(store));
    }

    fn is_possible(&self, kind: Kind, at: At) -> bool {
        match kind {
            _ if kind.scope() == Scope::Replica && at.node >= self.cluster.replicas() => false,
            Kind::KernelHang => self.machines[at.node].running,
            Kind::Reload => !self.has(at.node, AGENT_OUT),
            // No software survives the loss of the last replica.
            Kind::DiskFailed => self
                .live_peers(at)
                .any(|peer| self[peer].drbd.disk == UP_TO_DATE),
            _ => true,
        }
    }

    pub(super) fn repair(&mut self, index: usize) {
        let (fault, None) = self.faults[index] else {
            return;
        };
        self.log(fault.node, format_args!("REPAIRED {:?}", fault.kind));
        self.faults[index].1 = Some(self.now);
        self.apply_faults(fault.kind);
        match fault.kind {
            Kind::PowerLoss => self.between(0, 5000, Event::Boot(fault.node)),
            Kind::KernelHang
                if self.machines[fault.node].powered && !self.machines[fault.node].running =>
            {
                self.power_cycle(fault.node)
            }
            Kind::AgentDown | Kind::AgentStopped => self.start_agent(fault.node),
            Kind::Disarmed | Kind::ManualMode => self.request_mode(fault.node),
            _ => {}
        }
        (0..self.cluster.stores).for_each(|store| self.settle(store));
    }

    /// Ends the faults that do not survive a reboot.
    pub(super) fn end_faults_of_boot(&mut self, node: usize) {
        use Kind::*;
        let transient = Kinds::of(&[
            KernelHang,
            AgentFrozen,
            SupervisorStalled,
            NetlinkHung,
            Unkillable,
            StoreFrozen,
            Locked,
        ]);
        for index in 0..self.faults.len() {
            let (fault, _) = self.faults[index];
            if fault.node == node && transient.meets(fault.kind) {
                self.repair(index);
            }
        }
    }

    fn apply_faults(&mut self, changed: Kind) {
        self.disturbed_at = self.now;
        let kinds = |world: &World, applies: &dyn Fn(&Fault) -> bool| {
            let faults = world.active_faults().filter(|fault| applies(fault));
            faults.fold(Kinds::default(), |all, fault| all.and(fault.kind.into()))
        };
        for node in 0..self.cluster.nodes() {
            self.machines[node].faults = kinds(self, &|fault| match fault.kind.scope() {
                Scope::Cluster => true,
                scope => scope == Scope::Node && fault.node == node,
            });
            for at in self.stores_on(node) {
                self[at].faults = kinds(self, &|fault| {
                    fault.kind.scope() == Scope::Replica
                        && (fault.node, fault.store) == (node, at.store)
                });
                if matches!(changed, Kind::Verify | Kind::WeakFencing) {
                    self.announce(at);
                }
            }
        }
    }

    /// A stopped command ends, and one that is blocked in the kernel does not.
    pub(super) fn interrupt_command(&mut self, at: At) {
        for index in 0..self.faults.len() {
            let (fault, _) = self.faults[index];
            if (fault.kind, fault.node, fault.store, fault.detail % 2)
                == (Kind::Locked, at.node, at.store, 0)
            {
                self.repair(index);
            }
        }
    }

    /// Two of etcd's members run on the nodes, and fail with them.
    pub(super) fn count_etcd_members(&mut self) {
        if !self.cluster.uses_etcd() || !self.cluster.etcd_on_nodes {
            return;
        }
        let is_up = |node: &usize| self.machines[*node].running && !self.has(*node, Kind::Isolated);
        let members = (0..2).filter(is_up).count() + usize::from(!self.has(0, Kind::WitnessDown));
        let lost = |(fault, ended): &(Fault, Option<u64>)| {
            fault.kind == Kind::EtcdNoMajority && ended.is_none()
        };
        match self.faults.iter().position(lost) {
            Some(index) if members >= 2 => self.repair(index),
            None if members < 2 => self.inject(Fault::lasting(Kind::EtcdNoMajority, 0, self.now)),
            _ => {}
        }
    }

    /// What the manual asks of an operator after a repair. Nothing here starts a managed store or resumes recovery.
    /// Returns whether anything was left to do.
    pub(super) fn tend(&mut self) -> bool {
        let is_disarmed = STORES
            .iter()
            .any(|store| self.etcd.get(&format!("{store}/notes/disarmed")).is_some());
        if is_disarmed && !self.has(0, NOT_ARMED) {
            (0..self.cluster.nodes()).for_each(|node| self.request_mode(node));
        }
        if self
            .active_faults()
            .any(|fault| fault.kind != Kind::EtcdNoMajority)
        {
            return true;
        }
        // Requests and jobs that were delayed take effect first.
        let is_unsure = self.now < self.disturbed_at + 3000;
        let mut is_busy = is_disarmed || is_unsure;
        for store in 0..self.cluster.stores {
            for at in self.nodes_of(store) {
                self[at].volatile.shell &= self.now < self.disturbed_at + SHELL_TIME;
                let is_detached =
                    self[at].drbd.up && self[at].metadata.is_some() && self[at].standing.disk_lost;
                // The agent does not bring up a store that was handed back. Its adoption does.
                let is_unadopted = self.machines[at.node].running
                    && !self[at].drbd.up
                    && self.had(at.node, Kind::HandedBack, self.now);
                if is_detached || is_unadopted {
                    self.command(at, Operation::Up);
                }
                is_busy |= is_detached || is_unadopted || self[at].volatile.shell;
            }
            if self.cluster.uses_etcd() && self.stores[store].record.is_none() {
                self.start_unmanaged(store);
                is_busy = true;
            }
        }
        // That work may need every node.
        if is_busy && self.now > self.disturbed_at + 2 * SHELL_TIME {
            self.switch_fenced_nodes_on();
        }
        is_busy
    }

    pub(super) fn switch_fenced_nodes_on(&mut self) {
        for node in 0..self.cluster.nodes() {
            if std::mem::take(&mut self.machines[node].fenced) {
                self.judge_left_off(node);
                self.disturbed_at = self.now;
                self.boot(node);
            }
        }
    }

    /// After manual mode, the agents wait until a node is active.
    fn start_unmanaged(&mut self, store: usize) {
        let primary = self.nodes_of(store).find(|at| self[*at].drbd.primary);
        let at = primary.unwrap_or(At { node: 0, store });
        let in_sync = self
            .live_peers(at)
            .filter(|peer| self[*peer].drbd.disk == Some(Disk::UpToDate));
        let is_whole = self.local_state(at).claimed && self[at].volatile.mounted;
        if in_sync.count() + 1 == self.cluster.nodes() && !is_whole && self.promote(at) {
            self.settle(store);
            let start = Operation::Start {
                epoch: Some(0),
                routine: true,
                requested: false,
                from: None,
            };
            self.command(at, start);
        }
    }

    fn resume(&mut self, at: At) {
        self.request(
            at.node,
            AgentRequest::Resume {
                resource: STORES[at.store].to_owned(),
            },
        );
    }

    fn switch_over(&mut self, active: At, typed_on: usize) {
        if self.cluster.uses_etcd() {
            self.request(
                typed_on,
                AgentRequest::Switch {
                    resource: STORES[active.store].to_owned(),
                    to: None,
                },
            );
        } else {
            let to = NODES[(active.node + 1) % self.cluster.replicas()];
            self.command(active, Operation::Switch(to.to_owned()));
        }
    }

    fn reload(&mut self, at: At) {
        if let Some(automatic) = &mut Arc::make_mut(&mut self.stores[at.store].resource).automatic {
            automatic.probe_every -= Duration::from_secs(1);
        }
        self.configure(at.node);
    }

    fn request_mode(&mut self, node: usize) {
        if self.cluster.uses_etcd() {
            let disarm = |mode| AgentRequest::Disarm {
                mode,
                reason: "work".to_owned(),
                on: NODES[node].to_owned(),
            };
            self.request(node, self.wanted_mode().map_or(AgentRequest::Arm, disarm));
        }
    }

    fn request(&mut self, node: usize, request: AgentRequest) {
        let client = self.new_id();
        self.send(node, Input::Request(client, request));
    }

    fn command(&mut self, at: At, operation: Operation) {
        let name = self.stores[at.store].name.clone();
        self.submit(
            at.node,
            None,
            Job::Store(name, StoreJob::Operate(operation, None)),
        );
    }
}
