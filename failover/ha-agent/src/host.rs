//! The boundary between the supervisor and the machine.
//!
//! No method of [`Host`] blocks. Whatever can block is a [`Job`], whose result arrives later as an
//! [`Input`], or never.

mod job;
mod operation;
mod reading;
mod setup;

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use ha_arbiter::etcd::{Call, Reply};
use ha_failover::agent::{AgentRequest, AgentResponse, ResourceStatus};

pub(crate) use job::{
    Failure, FailureKind, Job, JobId, JobResult, Operation, Output, PowerAction, ProbeFailures,
    StateFile, StorageFault, StoreJob,
};
pub(crate) use operation::is_overdue_start;
pub(crate) use reading::{Announced, EventCounts, LocalState, Modes, Reading, StoreReading};
pub(crate) use setup::{
    EngineSetup, EtcdSetup, FailedNodes, FenceSetup, FlapCounts, Name, QuorumSetup, StoreSetup,
};

/// Everything that the supervisor can observe or cause.
pub(crate) trait Host {
    /// The time since boot, including suspend.
    fn now(&self) -> Duration;

    /// The time of day, for counts that outlast a reboot.
    fn wall_clock(&self) -> SystemTime;

    /// Starts a job, which ends with [`Input::Finished`].
    fn submit(&mut self, id: JobId, job: &Job);

    /// Interrupts an operation after its current step. Other jobs continue.
    fn cancel(&mut self, id: JobId);

    /// Sends a call of an [`EtcdSetup::session`], which ends with [`Input::Etcd`].
    fn call_etcd(&mut self, session: usize, call: Call);

    /// What DRBD's events say about a store; `None` unless they are being received.
    fn announced(&self, store: &str) -> Option<Announced>;

    /// Whether heartbeats from this address have arrived lately; `None` if its port is closed.
    fn hears(&self, peer: IpAddr) -> Option<bool>;

    /// Whether the heartbeats from this address have lately said that their node does not reach etcd.
    fn lacks_etcd(&self, peer: IpAddr) -> bool;

    /// Replaces a store's deadlines. The host enforces them even if the supervisor stalls.
    fn set_deadlines(&mut self, store: &Name, deadlines: Deadlines);

    /// The watchdog in use, or why there is none; `None` until the first attempt to open it ends.
    fn watchdog(&self) -> Option<Result<String, String>>;

    /// Publishes a changed status.
    fn publish(&mut self, status: &ResourceStatus);

    /// Answers an [`Input::Request`].
    fn respond(&mut self, client: ClientId, response: AgentResponse);

    /// Marks a point at which crash tests can kill the process.
    fn crash_point(&self, _when: &str, _what: &str) {}
}

/// The limits on a store's service on this node. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deadlines {
    /// From then on, containers are off the network and keep running. They return when this moves or is removed. The
    /// kernel enforces it, also after a crash of the agent.
    pub(crate) isolate: Option<Duration>,
    /// The current connection to the peer postpones `isolate` while it lasts. The number changes with each connection.
    pub(crate) connection: Option<u64>,
    /// The store is safe without a running agent, so the watchdog may wait for systemd to replace a hung one.
    pub(crate) fails_closed: bool,
    /// From then on, containers are unplugged and killed, which causes [`Input::Silenced`].
    pub(crate) silence: Option<Duration>,
    /// The watchdog is fed only while it would still fire by then.
    pub(crate) reset: Option<Duration>,
    /// Opens the watchdog with at most this timeout. It stays open, also across a crash.
    pub(crate) watchdog_timeout: Option<Duration>,
    /// Kept until the next boot as [`EtcdSetup::renewed`].
    pub(crate) renewed: Option<Duration>,
    /// The service would not survive a false alarm, so the standbys must expect no heartbeats.
    pub(crate) needs_standby: bool,
    /// This node does not reach etcd, which its heartbeats are to say.
    pub(crate) lacks_etcd: bool,
}

/// Identifies a connection to the agent's socket.
pub(crate) type ClientId = u64;

/// What the host tells the supervisor.
#[derive(Debug)]
pub(crate) enum Input {
    Finished(JobId, JobResult),
    /// An operation is making progress, and its current step may take this long.
    Progress(JobId, Duration),
    Etcd(usize, Reply),
    /// Whether a session's etcd has raised an alarm or is near its quota.
    EtcdCapacity(usize, Option<String>),
    DrbdChanged(Name),
    /// With the name of the container.
    ContainerExited(Name, String),
    /// The containers of the store use these links of the host.
    Links(Name, std::collections::BTreeSet<String>),
    Silenced(Name),
    /// Whether the kernel would take all containers of the store off the network at [`Deadlines::isolate`], and
    /// knows the [`Deadlines::connection`].
    Gated(Name, bool),
    /// No container answers, because the host has enforced this one of the store's [`Deadlines`].
    OffNetwork(Name, Duration),
    /// The heartbeats from this replication address have stopped arriving.
    HeartbeatLost(IpAddr),
    /// From an operator, or from DRBD's fence-peer handler. The host itself answers `Status` and
    /// `Reload`.
    Request(ClientId, AgentRequest),
    Stop(StopReason),
}

/// Why the agent is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// Another agent follows, so active stores stay.
    Restart,
    /// No agent follows.
    Stop,
    /// The machine is shutting down.
    Shutdown,
}
