//! Plays a scenario: its faults, the time to cope with those that stay, their repair, and the recovery without an
//! operator.

use std::sync::Arc;

use fastrand::Rng;

use super::drbd::UP_TO_DATE;
use super::facts::resource;
use super::limits::Limit;
use super::liveness::RECOVERY_BOUND;
use super::scenario::{Millis, NODES, SECOND, STORES, Scenario, Scope};
use super::world::{At, Event, Machine, Store, Verdict, World};

pub(super) const ENFORCE_INTERVAL: Millis = 250;
const OPERATOR_INTERVAL: Millis = 5 * SECOND;
/// An agent has switched a fenced node on by then, even if no service runs.
const LONGEST_OFF: Millis = 90 * SECOND;

const MAX_FENCINGS: usize = 4;

/// More steps of the supervisors in one second are a busy loop.
const MAX_STEPS_PER_SECOND: u64 = 600;

pub(super) fn play(scenario: &Scenario, traced: bool) -> World {
    let mut world = World::new(scenario, traced);
    let mut last_change = 0;
    for fault in &scenario.faults {
        world.after(fault.at, Event::Inject(*fault));
        let lasts = fault.lasts.filter(|_| fault.kind.scope() != Scope::Moment);
        last_change = last_change.max(fault.at + lasts.unwrap_or(0));
    }
    let quiet_from = last_change + world.cluster.lease;
    world.run_until(|world| {
        // A degraded store gets the time for a failover, also for one that must not happen.
        let is_well = (0..world.cluster.stores)
            .all(|store| world.is_served(store) && world.is_redundant(store));
        let extra = if is_well {
            0
        } else {
            world.cluster.lease + 10 * SECOND
        };
        world.now > quiet_from + extra
            && world
                .stores
                .iter()
                .all(|store| store.outage.is_none_or(|(_, limit)| limit.is_some()))
    });

    (0..world.faults.len()).for_each(|index| world.repair(index));
    world.has_operator = false;
    let until = world.now + 2 * world.bound();
    while world.verdict.is_none() && world.now < until && world.tend() {
        let next = world.now + OPERATOR_INTERVAL;
        world.run_until(|world| world.now >= next);
    }

    let unwell = |world: &World| {
        (0..world.cluster.stores)
            .find(|store| !world.is_served(*store) || !world.is_redundant(*store))
    };
    let has_fenced = |world: &World| world.machines.iter().any(|machine| machine.fenced);
    for _ in 0..MAX_FENCINGS {
        let (least, most) = (
            world.now + 3 * SECOND,
            world.now + RECOVERY_BOUND + world.bound(),
        );
        world.run_until(|world| {
            has_fenced(world) || world.now > unwell(world).map_or(least, |_| most)
        });
        if !has_fenced(&world) {
            break;
        }
        // The others must do all that they can without the fenced nodes, which includes switching them on.
        let waited = world.now + LONGEST_OFF;
        world.run_until(|world| {
            let is_due = |store: &Store| store.outage.is_some_and(|(_, limit)| limit.is_none());
            !has_fenced(world) || (world.now > waited && !world.stores.iter().any(is_due))
        });
        world.switch_fenced_nodes_on();
    }
    if let Some(store) = unwell(&world).filter(|_| !world.limits.contains(&Limit::TooManyFailovers))
    {
        world.conclude(At { node: 0, store }, Verdict::NoRedundancy);
    }
    world
}

impl World {
    /// Every store is in sync and active on its preferred node, and the agents are about to start.
    fn new(scenario: &Scenario, traced: bool) -> Self {
        let cluster = scenario.cluster;
        let store = |index: usize| Store {
            name: STORES[index].into(),
            resource: Arc::new(resource(&cluster, index)),
            replicas: Default::default(),
            acknowledged: 0,
            epoch: 1,
            failed_nodes: Default::default(),
            overlap_since: None,
            outage: None,
            promotion_due: None,
            parents: Vec::new(),
            record: None,
        };
        let mut world = World {
            cluster,
            rng: Rng::with_seed(!scenario.seed),
            now: 0,
            queue: vec![(SECOND, Event::Audit), (0, Event::Enforce)],
            machines: (0..cluster.nodes()).map(|_| Machine::default()).collect(),
            stores: (0..cluster.stores).map(store).collect(),
            etcd: Default::default(),
            faults: Vec::new(),
            disturbed_at: 0,
            last_id: 0,
            verdict: None,
            limits: Default::default(),
            has_operator: true,
            trace: traced.then(String::new),
            counts: Default::default(),
        };
        (0..cluster.nodes()).for_each(|node| world.boot(node));
        for store in 0..cluster.stores {
            let active = At {
                node: store % cluster.replicas(),
                store,
            };
            for at in world.nodes_of(store) {
                let replica = &mut world[at];
                replica.drbd.up = true;
                replica.drbd.disk = UP_TO_DATE.filter(|_| at.node < cluster.replicas());
                replica.files.vote = Some((0, 1));
                replica.files.ledger.owner = Some(NODES[active.node].to_owned());
                world.peers_of(at).for_each(|peer| world.connect(at, peer));
            }
            world[active].drbd.primary = true;
            world.record_claim(active);
            let volatile = &mut world[active].volatile;
            volatile.mounted = true;
            (volatile.populated, volatile.answering) = (true, Some(0));
            world.settle(store);
        }
        world
    }

    /// `done` is asked once a second.
    fn run_until(&mut self, done: impl Fn(&World) -> bool) {
        let mut steps_before = self.counts.steps;
        while self.verdict.is_none() {
            let (next_event, _) = self.queue.last().expect("audits never end");
            if let Some((time, node)) = self.next_wake().filter(|(time, _)| time < next_event) {
                self.now = time;
                self.step_agent(node);
                if self.counts.steps > steps_before + MAX_STEPS_PER_SECOND {
                    self.conclude(At { node, store: 0 }, Verdict::BusyLoop);
                }
            } else if let Some((time, event)) = self.queue.pop() {
                self.now = time;
                let is_audit = matches!(event, Event::Audit);
                self.dispatch(event);
                if is_audit {
                    steps_before = self.counts.steps;
                    if done(self) {
                        return;
                    }
                }
            }
        }
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Inject(fault) => self.inject(fault),
            Event::Repair(index) => self.repair(index),
            Event::Boot(node) => self.boot(node),
            Event::StartAgent(node) => self.start_agent(node),
            Event::Deliver(pid, input) => {
                if self.process(pid).is_some() {
                    self.send(pid.node, *input);
                }
            }
            Event::EtcdReceives(pid, call) => self.etcd_receives(pid, call),
            Event::Work(task) => self.work(task),
            Event::Detect(at, id) => {
                if let Some(peer) = self[at]
                    .drbd
                    .peers
                    .iter()
                    .position(|peer| peer.connection == Some(id))
                {
                    self.disconnect(at, peer);
                    self.settle(at.store);
                }
            }
            Event::Connect(at, peer) => {
                self.begin_handshake(at, at.on(peer));
                self.settle(at.store);
            }
            Event::HandshakeEnds(at, id) => {
                self.end_handshake(at, id);
                self.settle(at.store);
            }
            Event::HelperEnds(node, client) => self.helper_ends(node, client, None),
            Event::ResyncEnds(at, id) => {
                self.end_resync(at, id);
                self.settle(at.store);
            }
            Event::AskConfirmation(at, id) => self.confirm_resync(at, id),
            Event::Enforce => {
                self.count_etcd_members();
                (0..self.cluster.nodes()).for_each(|node| self.enforce_deadlines(node));
                self.after(ENFORCE_INTERVAL, Event::Enforce);
            }
            Event::Audit => {
                (0..self.cluster.stores).for_each(|store| self.audit(store));
                if self.has_operator && self.now.is_multiple_of(OPERATOR_INTERVAL) {
                    self.tend();
                }
                if self.now.is_multiple_of(15 * SECOND) {
                    (0..self.cluster.nodes()).for_each(|node| self.retry_setup(node));
                }
                self.after(SECOND, Event::Audit);
            }
        }
    }
}
