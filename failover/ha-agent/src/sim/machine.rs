//! A node's power, its agent process, and the deadlines that the process enforces.

use std::collections::VecDeque;
use std::time::Duration;

use super::history::ENFORCE_INTERVAL;
use super::host::SimHost;
use super::regression::Regression;
use super::scenario::{AGENT_OUT, Kind, Kinds, NODES, SECOND, STORES};
use super::watchdog::Watchdog;
use super::world::{At, Event, Pid, Process, Volatile, World};
use crate::host::{Deadlines, EventCounts, Host, Input, StopReason};
use crate::supervisor::Supervisor;

impl World {
    pub(super) fn boot(&mut self, node: usize) {
        let machine = &self.machines[node];
        if machine.running
            || machine.fenced
            || self.has(node, Kinds::of(&[Kind::PowerLoss, Kind::KernelHang]))
        {
            return;
        }
        self.log(node, format_args!("boots"));
        let machine = &mut self.machines[node];
        (machine.powered, machine.running, machine.booted_at) = (true, true, self.now);
        machine.boots += 1;
        // Two clocks differ by up to half the margin in the longest lease.
        machine.clock_rate = self.rng.u64(984..=1016);
        machine.watchdog = Watchdog::new(self.cluster.watchdog);
        self.between(0, SECOND, Event::StartAgent(node));
    }

    /// Stops everything on the node except its watchdog.
    pub(super) fn halt(&mut self, node: usize) {
        self.machines[node].running = false;
        self.end_process(node);
        for at in self.stores_on(node) {
            self.unload(at);
            self[at].volatile = Volatile::default();
            self.settle(at.store);
        }
    }

    /// The node boots again unless it has lost its power supply or was fenced.
    pub(super) fn power_cycle(&mut self, node: usize) {
        self.halt(node);
        self.machines[node].powered = false;
        self.end_faults_of_boot(node);
        let powered = !self.has(node, Kind::PowerLoss) && !self.machines[node].fenced;
        (self.machines[node].powered, self.machines[node].watchdog) =
            (powered, Watchdog::default());
        self.between(10 * SECOND, 45 * SECOND, Event::Boot(node));
    }

    pub(super) fn start_agent(&mut self, node: usize) {
        let machine = &self.machines[node];
        if !machine.running
            || machine.process.is_some()
            || self.has(node, Kinds::of(&[Kind::AgentDown, Kind::AgentStopped]))
        {
            return;
        }
        self.log(node, format_args!("agent starts"));
        let (pid, now) = (
            Pid {
                node,
                id: self.new_id(),
            },
            self.clock(node),
        );
        self.machines[node].watchdog.agent_starts(now);
        self.machines[node].process = Some(Process {
            pid,
            started_at: self.now,
            supervisor: Some(Box::new(Supervisor::new(NODES[node]))),
            manages_all: false,
            supervises: [false; 3],
            inbox: VecDeque::new(),
            wake_at: self.now,
            stopping: None,
            cancelled: Vec::new(),
            saves: VecDeque::new(),
            deadlines: Default::default(),
        });
        for at in self.stores_on(node) {
            self[at].events = EventCounts {
                losses: 1,
                ..EventCounts::default()
            };
        }
        if !self.configure(node) {
            self.log(node, format_args!("agent exits: no store can be managed"));
            self.machines[node].watchdog.agent_exits();
            self.machines[node].process = None;
            self.after(2 * SECOND, Event::StartAgent(node));
        }
    }

    /// Returns whether any store is usable.
    pub(super) fn configure(&mut self, node: usize) -> bool {
        let (mut usable, mut sound) = (0, 0);
        self.with_supervisor(node, |supervisor, host| {
            let is_new = host.process().started_at == host.world.now;
            for at in host.world.stores_on(node) {
                match host.world.setup(at) {
                    Ok(setup) if !host.process().supervises[at.store] || setup.fault.is_none() => {
                        host.process().supervises[at.store] = true;
                        (usable, sound) = (usable + 1, sound + usize::from(setup.fault.is_none()));
                        assert!(
                            supervisor.configure(host, setup),
                            "the placement is compatible"
                        );
                    }
                    _ if is_new => {
                        host.set_deadlines(&STORES[at.store].into(), Deadlines::default())
                    }
                    _ => {}
                }
            }
            host.process().manages_all |= sound == host.world.cluster.stores;
        });
        usable > 0
    }

    /// The agent sets its misconfigured stores up again.
    pub(super) fn retry_setup(&mut self, node: usize) {
        let process = self.machines[node].process.as_ref();
        if process.is_some_and(|process| !process.manages_all) && !self.has(node, AGENT_OUT) {
            self.configure(node);
        }
    }

    /// systemd starts the next agent.
    pub(super) fn end_process(&mut self, node: usize) {
        let Some(process) = self.machines[node].process.take() else {
            return;
        };
        for at in self.stores_on(node) {
            for client in self[at]
                .drbd
                .peers
                .into_iter()
                .filter_map(|peer| peer.handler)
            {
                self.after(1, Event::HelperEnds(node, client));
            }
            self[at].volatile.promoting = false;
            for replica in &mut self.stores[at.store].replicas {
                replica
                    .volatile
                    .lock
                    .take_if(|(_, agent)| *agent == Some(process.pid));
            }
        }
        self.between(150, 900, Event::StartAgent(node));
    }

    pub(super) fn stop_agent(&mut self, node: usize, reason: StopReason) {
        if let Some(process) = self.machines[node]
            .process
            .as_mut()
            .filter(|process| process.stopping.is_none())
        {
            process.stopping = Some(reason);
            self.send(node, Input::Stop(reason));
        }
    }

    /// The supervisor that is due first.
    pub(super) fn next_wake(&self) -> Option<(u64, usize)> {
        let runnable = self
            .machines
            .iter()
            .filter(|machine| !machine.faults.meets(AGENT_OUT));
        let processes = runnable.filter_map(|machine| machine.process.as_ref());
        processes
            .map(|process| (process.wake_at.max(self.now), process.pid.node))
            .min()
    }

    pub(super) fn step_agent(&mut self, node: usize) {
        self.counts.steps += 1;
        let mut stopped = None;
        self.with_supervisor(node, |supervisor, host| {
            while let Some(input) = host.process().inbox.pop_front() {
                supervisor.handle(host, input);
            }
            let next = supervisor.step(host);
            let wake_at = host.world.when(node, next);
            let process = host.process();
            if process.inbox.is_empty() {
                process.wake_at = wake_at;
            }
            stopped = process.stopping.filter(|_| supervisor.has_stopped());
        });
        if let Some(reason) = stopped {
            self.log(node, format_args!("agent exits: {reason:?}"));
            let now = self.clock(node);
            for at in self.stores_on(node) {
                self[at]
                    .volatile
                    .gate
                    .take_if(|(until, connection)| connection.is_some() || now < *until);
            }
            self.machines[node].watchdog.agent_exits();
            self.end_process(node);
            if reason == StopReason::Shutdown {
                self.stores_on(node).for_each(|at| self.take_down(at));
                self.power_cycle(node);
            }
        }
    }

    fn with_supervisor(
        &mut self,
        node: usize,
        work: impl FnOnce(&mut Supervisor, &mut SimHost<'_>),
    ) {
        if let Some(process) = &mut self.machines[node].process
            && let Some(mut supervisor) = process.supervisor.take()
        {
            let mut host = SimHost {
                pid: process.pid,
                world: self,
            };
            work(&mut supervisor, &mut host);
            host.process().supervisor = Some(supervisor);
        }
    }

    /// Whether the peers expect heartbeats from a node.
    pub(super) fn promises_heartbeats(&self, node: usize) -> bool {
        let mut stores = self.machines[node]
            .process
            .iter()
            .flat_map(|it| it.deadlines);
        self.cluster.heartbeat && !stores.any(|deadlines| deadlines.needs_standby)
    }

    pub(super) fn enforce_deadlines(&mut self, node: usize) {
        let now = self.clock(node);
        let is_unarmed = |process: &Process| {
            let deadlines = |at: At| process.deadlines[at.store];
            self.stores_on(node).any(|at| {
                let Deadlines {
                    isolate,
                    silence,
                    reset,
                    ..
                } = deadlines(at);
                self[at].drbd.primary && isolate.or(silence).or(reset).is_none()
            })
        };
        if self.has(node, AGENT_OUT) && self.machines[node].process.as_ref().is_some_and(is_unarmed)
        {
            self.machines[node].unarmed_at = Some(self.now);
        }
        let is_unattended = self.has(node, AGENT_OUT) || self.machines[node].process.is_none();
        for at in self.stores_on(node) {
            self.enforce_isolation(at);
            let volatile = &self[at].volatile;
            if volatile.isolated && volatile.answering.is_some() {
                self.counts.isolated_ms += ENFORCE_INTERVAL;
            }
            if is_unattended && self[at].volatile.gate.is_none() {
                self[at].volatile.ungated_at = Some(self.now);
            }
        }
        let machine = &mut self.machines[node];
        if machine.powered && machine.watchdog.has_fired(now) {
            self.judge_reset(node);
            return self.power_cycle(node);
        }
        let Some(process) = machine
            .process
            .as_ref()
            .filter(|_| !machine.faults.meets(Kind::AgentFrozen))
        else {
            machine.unguarded_at = self.now;
            return;
        };
        let due = (process.deadlines).map(|deadlines| deadlines.silence.filter(|at| now >= *at));
        machine.watchdog.poll(now);
        for at in self.stores_on(node) {
            if let Some(deadline) = due[at.store] {
                self.silence(at, deadline);
            }
        }
    }

    pub(super) fn set_gate(&mut self, at: At, before: Deadlines, deadlines: Deadlines) {
        let connection = match self[at].volatile.gate {
            Some((_, Some(known))) if before.connection == deadlines.connection => Some(known),
            _ => self[at].drbd.peers.iter().find_map(|peer| peer.connection),
        };
        let connection = connection.filter(|_| deadlines.connection.is_some());
        self[at].volatile.gate = deadlines.isolate.map(|until| (until, connection));
        if before.isolate.is_none() && deadlines.isolate.is_some() {
            self.send(
                at.node,
                Input::Gated(self.stores[at.store].name.clone(), true),
            );
        }
    }

    /// The kernel isolates. Only a running agent confirms it, once it has given the connection up.
    pub(super) fn enforce_isolation(&mut self, at: At) {
        let (now, replica) = (self.clock(at.node), &self[at]);
        let is_up = |id| (replica.drbd.peers.iter()).any(|it| it.connection == Some(id));
        let is_enforced =
            !Regression::LeaseFailsOpen.is_active() || !self.has(at.node, Kind::AgentFrozen);
        let due = replica.volatile.gate.filter(|(until, connection)| {
            now >= *until && !connection.is_some_and(is_up) && is_enforced
        });
        if std::mem::replace(&mut self[at].volatile.isolated, due.is_some()) != due.is_some() {
            self.log(
                at.node,
                format_args!("r{} isolated: {}", at.store, due.is_some()),
            );
            if due.is_some() && self.has_no_rival(at) {
                self.judge_stop(at);
            }
        }
        if let Some((deadline, None)) = due.filter(|_| !self.has(at.node, Kind::AgentFrozen)) {
            self.confirm_off_network(at, deadline);
        }
    }

    pub(super) fn silence(&mut self, at: At, deadline: Duration) {
        let populated = self[at].volatile.populated;
        if self.kill(at) {
            if populated {
                self.send(at.node, Input::Silenced(self.stores[at.store].name.clone()));
            }
            self.confirm_off_network(at, deadline);
        }
    }

    fn confirm_off_network(&mut self, at: At, deadline: Duration) {
        let name = self.stores[at.store].name.clone();
        self.send(at.node, Input::OffNetwork(name, deadline));
    }

    /// Unplugs and kills the containers. Returns whether it was done.
    pub(super) fn kill(&mut self, at: At) -> bool {
        if self[at].volatile.shell && Regression::HolderBlocksStepDown.is_active() {
            return false;
        }
        if self[at].volatile.answering.is_some() {
            self.log(at.node, format_args!("r{} silenced", at.store));
            self.judge_stop(at);
        }
        self.end_container(at);
        true
    }
}
