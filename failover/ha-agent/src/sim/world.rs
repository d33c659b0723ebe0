//! The state of the simulated cluster, and its queue of events.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::{Arguments, Write};
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use ha_arbiter::etcd::{Call, InMemory, Known};
use ha_core::model::records::ledger::Ledger;
use ha_failover::Resource;
use ha_failover::facts::{self, Disk};
use ha_failover::journal;

use super::generations::Handshake;
use super::limits::Limit;
use super::operations::Run;
use super::record::{Record, Standing};
use super::scenario::{Cluster, Fault, Kinds, Millis, NODES, STORES, Scope};
use super::watchdog::Watchdog;
use crate::host::{
    ClientId, Deadlines, EventCounts, FailedNodes, FlapCounts, Input, Job, JobId, Name, StopReason,
};
use crate::supervisor::Supervisor;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) rng: Rng,
    pub(super) now: Millis,
    /// Sorted by time, the next event last.
    pub(super) queue: Vec<(Millis, Event)>,
    pub(super) machines: Vec<Machine>,
    pub(super) stores: Vec<Store>,
    pub(super) etcd: InMemory,
    /// The faults that have begun, and when each has ended.
    pub(super) faults: Vec<(Fault, Option<Millis>)>,
    /// When a fault last began or ended.
    pub(super) disturbed_at: Millis,
    pub(super) last_id: u64,
    pub(super) verdict: Option<Verdict>,
    /// The limits that have excused a violation.
    pub(super) limits: BTreeSet<Limit>,
    /// Cleared when all faults are repaired.
    pub(super) has_operator: bool,
    pub(super) trace: Option<String>,
    pub(super) counts: Counts,
}

/// Why a history has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    WriteLost,
    StaleReplicaListed,
    RecordBesideManualMode,
    SplitBrain,
    TwoActiveNodes,
    HealthyNodeFenced,
    HealthyNodeReset,
    HealthyContainerRestarted,
    HealthyServiceStopped,
    LateFailover,
    FencedNodeLeftOff,
    NoService,
    NoRedundancy,
    BusyLoop,
    /// Not a violation, but nothing can be judged after it.
    WriteLostAtLimit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) steps: u64,
    pub(super) starts: u64,
    pub(super) fenced: u64,
    pub(super) power_ons: u64,
    pub(super) resets: u64,
    /// For how long running containers were off the network.
    pub(super) isolated_ms: Millis,
    /// The longest time without service while it was due.
    pub(super) longest_outage: Millis,
}

/// One store on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct At {
    pub(super) node: usize,
    pub(super) store: usize,
}

impl At {
    pub(super) fn on(self, node: usize) -> At {
        At { node, ..self }
    }
}

/// One run of the agent on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pid {
    pub(super) node: usize,
    pub(super) id: u64,
}

pub(super) enum Event {
    Inject(Fault),
    Repair(usize),
    Boot(usize),
    StartAgent(usize),
    Deliver(Pid, Box<Input>),
    EtcdReceives(Pid, Call),
    Work(Box<Task>),
    /// DRBD notices that the connection with this id has failed.
    Detect(At, u64),
    Connect(At, usize),
    HandshakeEnds(At, u64),
    ResyncEnds(At, u64),
    /// The target of the resync with this id asks for the confirmation of its end.
    AskConfirmation(At, u64),
    /// DRBD's helper ends without a response of the agent.
    HelperEnds(usize, ClientId),
    /// The host's threads feed the watchdog and silence containers.
    Enforce,
    Audit,
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) powered: bool,
    /// Powered, and its kernel does not hang.
    pub(super) running: bool,
    /// It stays off until it is switched on.
    pub(super) fenced: bool,
    pub(super) boots: u64,
    pub(super) booted_at: Millis,
    /// Microseconds on its clock per true millisecond.
    pub(super) clock_rate: u64,
    /// The active faults of the node and of the cluster.
    pub(super) faults: Kinds,
    pub(super) process: Option<Process>,
    /// When there was last no agent to enforce deadlines.
    pub(super) unguarded_at: Millis,
    /// When it was last Primary while its agent, stalled since before that, had set no deadline.
    pub(super) unarmed_at: Option<Millis>,
    pub(super) watchdog: Watchdog,
}

pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) started_at: Millis,
    /// `None` while it is being called.
    pub(super) supervisor: Option<Box<Supervisor>>,
    /// Every store has a usable configuration.
    pub(super) manages_all: bool,
    pub(super) supervises: [bool; 3],
    pub(super) inbox: VecDeque<Input>,
    pub(super) wake_at: Millis,
    pub(super) stopping: Option<StopReason>,
    pub(super) cancelled: Vec<JobId>,
    /// The unfinished jobs that write state files, in order.
    pub(super) saves: VecDeque<JobId>,
    pub(super) deadlines: [Deadlines; 3],
}

pub(super) struct Store {
    pub(super) name: Name,
    pub(super) resource: Arc<Resource>,
    pub(super) replicas: [Replica; 3],
    /// The number of writes that clients were told are safe.
    pub(super) acknowledged: u64,
    pub(super) epoch: u64,
    pub(super) failed_nodes: FailedNodes,
    pub(super) overlap_since: Option<Millis>,
    /// Since when a capable node has not served, and the excuse.
    pub(super) outage: Option<(Millis, Option<Limit>)>,
    /// When the active node failed, as the only recent fault, and the standby that must become Primary.
    pub(super) promotion_due: Option<(Millis, usize)>,
    /// The parent of each of DRBD's generations, from generation 1 on.
    pub(super) parents: Vec<u64>,
    /// The last text of the record in etcd, and its meaning.
    pub(super) record: Option<(String, Record)>,
}

#[derive(Default)]
pub(super) struct Replica {
    pub(super) drbd: Drbd,
    /// `drbd` as last announced, and as the supervisor reads it.
    pub(super) announced: Drbd,
    pub(super) facts: Option<Arc<facts::Drbd>>,
    pub(super) events: EventCounts,
    /// The newest write that the disk has, or is being synchronized to.
    pub(super) data: u64,
    /// The disk's state in its metadata, while it is not attached.
    pub(super) metadata: Option<Disk>,
    /// The id and the source of a resync to this replica.
    pub(super) resync: Option<(u64, usize)>,
    /// The id of the last resync, until its source has confirmed the end.
    pub(super) unconfirmed: Option<u64>,
    /// The peers that lack the disk's generation, according to its metadata.
    pub(super) ahead_of: [bool; 3],
    /// The peers to which a connection is being made.
    pub(super) dialing: [bool; 3],
    pub(super) handshake: Option<Handshake>,
    /// The active faults of this replica alone.
    pub(super) faults: Kinds,
    pub(super) volatile: Volatile,
    pub(super) files: StateFiles,
    /// The last status in the trace.
    pub(super) status: String,
    pub(super) standing: Standing,
    /// Seconds for which its disk has stalled a Primary's writes.
    pub(super) stalling_for: u64,
    /// Seconds for which it has been Primary without serving clients.
    pub(super) failing_for: u64,
    /// When it was last seen Primary or mounted although it could not serve.
    pub(super) stranded_at: Option<Millis>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Drbd {
    pub(super) up: bool,
    pub(super) primary: bool,
    pub(super) quorum: bool,
    /// `None`: diskless.
    pub(super) disk: Option<Disk>,
    pub(super) generation: u64,
    pub(super) peers: [Peer; 3],
}

/// What DRBD believes about a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Peer {
    /// The id of the connection.
    pub(super) connection: Option<u64>,
    /// The connection has failed, which DRBD has not noticed yet.
    pub(super) broken: bool,
    /// The handshake never ends.
    pub(super) wedged: bool,
    pub(super) standalone: bool,
    pub(super) primary: bool,
    /// `None`: diskless if connected, else unknown.
    pub(super) disk: Option<Disk>,
    /// I/O is suspended until it is fenced.
    pub(super) awaited: bool,
    pub(super) handler: Option<ClientId>,
}

impl Peer {
    pub(super) fn is_live(&self) -> bool {
        self.connection.is_some() && !self.broken && !self.wedged
    }

    pub(super) fn is_behind(&self) -> bool {
        matches!(self.disk, Some(Disk::Outdated | Disk::Inconsistent))
    }
}

/// What a reboot ends.
#[derive(Default)]
pub(super) struct Volatile {
    pub(super) mounted: bool,
    pub(super) read_only: bool,
    pub(super) shell: bool,
    /// The containers have processes.
    pub(super) populated: bool,
    /// Since when they answer clients.
    pub(super) answering: Option<Millis>,
    /// The deadline in the kernel, and the ID of the connection that postpones it.
    pub(super) gate: Option<(Duration, Option<u64>)>,
    /// When they last ran without that deadline, and without an agent to set it.
    pub(super) ungated_at: Option<Millis>,
    /// Their frames are dropped, so they answer nobody for the time being.
    pub(super) isolated: bool,
    /// They exit as soon as they can.
    pub(super) killed: bool,
    /// A request to become Primary is under way.
    pub(super) promoting: bool,
    /// The task that has the lock, and its agent.
    pub(super) lock: Option<(u64, Option<Pid>)>,
    /// That task has ended, except for a step that is blocked in the kernel.
    pub(super) holder_hangs: bool,
    pub(super) renewed: Option<Duration>,
}

impl Volatile {
    pub(super) fn answers(&self) -> bool {
        self.answering.is_some() && !self.isolated
    }
}

#[derive(Default)]
pub(super) struct StateFiles {
    pub(super) flaps: FlapCounts,
    /// The generation, and the boot in which it was saved.
    pub(super) vote: Option<(u64, u64)>,
    pub(super) known: Option<Known>,
    pub(super) manual_marker: Option<String>,
    pub(super) ledger: Ledger,
    /// The records of operations that have not ended.
    pub(super) journal: Vec<journal::Record>,
}

/// A job of an agent, or an operator's command.
pub(super) struct Task {
    pub(super) id: u64,
    pub(super) node: usize,
    pub(super) agent: Option<(Pid, JobId)>,
    pub(super) job: Job,
    /// Empty until an operation is planned.
    pub(super) runs: Vec<Run>,
    pub(super) blocked_since: Option<Millis>,
    pub(super) reported: bool,
}

impl World {
    pub(super) fn after(&mut self, delay: Millis, event: Event) {
        let at = self.now + delay;
        let position = self.queue.partition_point(|(time, _)| *time > at);
        self.queue.insert(position, (at, event));
    }

    pub(super) fn between(&mut self, least: Millis, most: Millis, event: Event) {
        let delay = self.rng.u64(least..=most);
        self.after(delay, event);
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn has(&self, node: usize, kinds: impl Into<Kinds>) -> bool {
        self.machines[node].faults.meets(kinds)
    }

    pub(super) fn has_at(&self, at: At, kinds: impl Into<Kinds>) -> bool {
        self.machines[at.node]
            .faults
            .and(self[at].faults)
            .meets(kinds)
    }

    /// Whether such a fault has affected the node, or one of its stores, in the last `period`.
    pub(super) fn had(&self, node: usize, kinds: impl Into<Kinds>, period: Millis) -> bool {
        let kinds = kinds.into();
        self.faults.iter().any(|(fault, ended)| {
            kinds.meets(fault.kind)
                && (fault.node == node || fault.kind.scope() == Scope::Cluster)
                && ended.is_none_or(|ended| self.now <= ended + period)
        })
    }

    pub(super) fn active_faults(&self) -> impl Iterator<Item = &Fault> {
        self.faults
            .iter()
            .filter_map(|(fault, ended)| ended.is_none().then_some(fault))
    }

    pub(super) fn stores_on(&self, node: usize) -> impl Iterator<Item = At> + use<> {
        (0..self.cluster.stores).map(move |store| At { node, store })
    }

    pub(super) fn nodes_of(&self, store: usize) -> impl Iterator<Item = At> + use<> {
        (0..self.cluster.nodes()).map(move |node| At { node, store })
    }

    pub(super) fn peers_of(&self, at: At) -> impl Iterator<Item = At> + use<> {
        self.nodes_of(at.store).filter(move |peer| *peer != at)
    }

    /// The node's time since boot.
    pub(super) fn clock(&self, node: usize) -> Duration {
        let machine = &self.machines[node];
        BOOT_TIME + Duration::from_micros((self.now - machine.booted_at) * machine.clock_rate)
    }

    /// When the node's clock reaches `time`.
    pub(super) fn when(&self, node: usize, time: Duration) -> Millis {
        let machine = &self.machines[node];
        let micros = time.saturating_sub(BOOT_TIME).as_micros() as u64;
        self.now
            .max(machine.booted_at + micros.div_ceil(machine.clock_rate))
    }

    pub(super) fn process(&mut self, pid: Pid) -> Option<&mut Process> {
        self.machines[pid.node]
            .process
            .as_mut()
            .filter(|process| process.pid == pid)
    }

    /// Gives an input to the node's agent, if there is one.
    pub(super) fn send(&mut self, node: usize, input: Input) {
        if let Some(process) = &mut self.machines[node].process {
            process.inbox.push_back(input);
            process.wake_at = self.now;
        }
    }

    pub(super) fn log(&mut self, node: usize, text: Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            let _ = writeln!(
                trace,
                "{:4}.{:03} {} {text}",
                self.now / 1000,
                self.now % 1000,
                NODES[node]
            );
        }
    }

    pub(super) fn conclude(&mut self, at: At, verdict: Verdict) {
        self.log(at.node, format_args!("r{} VERDICT {verdict:?}", at.store));
        self.verdict.get_or_insert(verdict);
    }
}

/// What a clock shows when the system has started.
const BOOT_TIME: Duration = Duration::from_secs(20);

pub(super) fn node_index(name: &str) -> usize {
    NODES
        .iter()
        .position(|node| *node == name)
        .expect("a simulated node")
}

pub(super) fn store_index(name: &str) -> usize {
    STORES
        .iter()
        .position(|store| *store == name)
        .expect("a simulated store")
}

impl Index<At> for World {
    type Output = Replica;

    fn index(&self, at: At) -> &Replica {
        &self.stores[at.store].replicas[at.node]
    }
}

impl IndexMut<At> for World {
    fn index_mut(&mut self, at: At) -> &mut Replica {
        &mut self.stores[at.store].replicas[at.node]
    }
}
