//! The `Host` of a simulated node, and its way to etcd.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use ha_arbiter::etcd::Call;
use ha_arbiter::{Error, ErrorKind};
use ha_failover::agent::{AgentResponse, ResourceStatus};
use ha_failover::facts::Disk;

use super::facts::address;
use super::scenario::{Kind, Millis, NO_ETCD, SECOND};
use super::world::{At, Event, Pid, Process, World, store_index};
use crate::host::{Announced, ClientId, Deadlines, Host, Input, Job, JobId, Name};

pub(super) struct SimHost<'a> {
    pub(super) world: &'a mut World,
    pub(super) pid: Pid,
}

impl SimHost<'_> {
    pub(super) fn process(&mut self) -> &mut Process {
        self.world
            .process(self.pid)
            .expect("no call of the host ends the process")
    }

    fn at(&self, store: &str) -> At {
        At {
            node: self.pid.node,
            store: store_index(store),
        }
    }
}

impl Host for SimHost<'_> {
    fn now(&self) -> Duration {
        self.world.clock(self.pid.node)
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.world.now)
    }

    fn submit(&mut self, id: JobId, job: &Job) {
        self.world
            .submit(self.pid.node, Some((self.pid, id)), job.clone());
    }

    fn cancel(&mut self, id: JobId) {
        self.process().cancelled.push(id);
    }

    fn call_etcd(&mut self, _: usize, call: Call) {
        match self.world.etcd_latency(self.pid.node) {
            Some(delay) => self.world.after(delay, Event::EtcdReceives(self.pid, call)),
            None => self.world.fail_call(self.pid, &call),
        }
    }

    fn announced(&self, store: &str) -> Option<Announced> {
        let drbd = &self.world[self.at(store)].drbd;
        Some(Announced {
            primary: drbd.primary,
            quorum: drbd.quorum,
            current_peers: drbd
                .peers
                .iter()
                .filter(|peer| peer.connection.is_some() && peer.disk == Some(Disk::UpToDate))
                .count(),
            disks_usable: matches!(drbd.disk, Some(Disk::UpToDate | Disk::Consistent)),
        })
    }

    fn hears(&self, _: IpAddr) -> Option<bool> {
        None
    }

    fn lacks_etcd(&self, peer: IpAddr) -> bool {
        let world = &self.world;
        let mut senders = (0..world.cluster.nodes()).filter(|node| {
            address(*node) == peer
                && world.cluster.heartbeat
                && world.link_works(self.pid.node, *node)
        });
        senders.any(|node| {
            let mut processes = world.machines[node].process.iter();
            processes.any(|it| it.deadlines.iter().any(|it| it.lacks_etcd))
        })
    }

    fn set_deadlines(&mut self, store: &Name, deadlines: Deadlines) {
        let at = self.at(store);
        let before = std::mem::replace(&mut self.process().deadlines[at.store], deadlines);
        self.world.set_gate(at, before, deadlines);
        self.world[at].volatile.renewed = deadlines.renewed;
        if deadlines.silence == Some(Duration::ZERO) {
            self.world.silence(at, Duration::ZERO);
        }
        self.world.enforce_isolation(at);
        self.world.machines[at.node]
            .watchdog
            .feeder
            .set(store, deadlines);
    }

    fn watchdog(&self) -> Option<Result<String, String>> {
        self.world.machines[self.pid.node]
            .watchdog
            .feeder
            .status()
            .cloned()
    }

    fn publish(&mut self, status: &ResourceStatus) {
        let at = self.at(&status.resource);
        if self.world.trace.is_some() && self.world[at].status != status.text {
            self.world[at].status.clone_from(&status.text);
            self.world.log(
                at.node,
                format_args!("r{} status: {}", at.store, status.text),
            );
        }
    }

    fn respond(&mut self, client: ClientId, response: AgentResponse) {
        self.world
            .log(self.pid.node, format_args!("responds {response:?}"));
        self.world
            .helper_ends(self.pid.node, client, Some(response));
    }
}

impl World {
    pub(super) fn etcd_receives(&mut self, pid: Pid, call: Call) {
        let latency = self.etcd_latency(pid.node);
        if latency.is_none() {
            self.fail_call(pid, &call);
        }
        let reply = self.etcd.call(Duration::from_millis(self.now), call);
        self.stores_on(pid.node).for_each(|at| self.read_record(at));
        if let Some(delay) = latency {
            self.after(delay, Event::Deliver(pid, Box::new(Input::Etcd(0, reply))));
        }
    }

    /// The time for one way. `None`: the message is lost.
    fn etcd_latency(&mut self, node: usize) -> Option<Millis> {
        if self.has(node, NO_ETCD) {
            return None;
        }
        if self.has(node, Kind::EtcdLossy) && self.rng.u8(..4) == 0 {
            return self.rng.bool().then(|| self.rng.u64(..40 * SECOND));
        }
        // The client allows 1.5 s for a round trip.
        let slow = self
            .active_faults()
            .find(|fault| fault.kind == Kind::EtcdSlow)
            .copied();
        Some(slow.map_or(1, |fault| {
            200 + u64::from(fault.detail % 480) + self.rng.u64(..20)
        }))
    }

    /// The connection is refused or times out, or the call never returns.
    fn fail_call(&mut self, pid: Pid, call: &Call) {
        if let Some(delay) = [1, 1500, 4500].get(usize::from(self.rng.u8(..4))) {
            let reply = call.failed(Error::new(ErrorKind::Silent, "etcd", "unreachable"));
            self.after(*delay, Event::Deliver(pid, Box::new(Input::Etcd(0, reply))));
        }
    }
}
