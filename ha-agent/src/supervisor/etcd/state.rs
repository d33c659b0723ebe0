//! The state of the etcd engine for one store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ha_arbiter::etcd::{Session, SessionConfig};
use ha_arbiter::{Agent, Config, Helper, Node, Nodes, Request, Revision, Step, VersionedRecord};
use ha_failover::agent::AgentState;
use ha_failover::placement::Fence;

use super::client_lease::Reachability;
use super::failed_peer::FailedPeer;
use super::notes::{MemberStatus, Notes, SwitchoverRequest};
use super::readiness::Check;
use crate::host::{ClientId, EtcdSetup, StoreSetup};
use crate::supervisor::node::{Asker, Context, TICK};
use crate::supervisor::service::{Cause, Service};

/// The service on this node. Clients may get answers in every phase but `Stopped`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Stopped,
    Starting,
    Running,
    /// The start has failed, and what it has left must be stopped.
    Failed,
}

/// Whether this node has lost the right to run the service. A switchover is no such case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    None,
    /// The containers may shut down until the deadline.
    ByDeadline,
    /// They cannot shut down, or the stop has failed.
    Now,
}

pub(super) enum Switchover {
    None,
    /// The target is asked whether it can start, because its last report may be out of date.
    Asking {
        id: String,
        to: String,
        cause: Cause,
        until: Duration,
    },
    /// The service stops, and the record then names the target.
    Moving {
        to: Node,
        cause: Cause,
        since: Duration,
        refusals: u32,
        /// A stop may have changed something.
        disturbed: bool,
    },
}

impl Switchover {
    pub(super) fn moving(to: Node, cause: Cause, since: Duration) -> Self {
        Switchover::Moving {
            to,
            cause,
            since,
            refusals: 0,
            disturbed: false,
        }
    }
}

/// A call of DRBD's fence-peer handler.
pub(super) struct Handler {
    pub(super) helper: Helper,
    /// Its first step, until it is decided that the peer may be outdated.
    pub(super) first: Option<Step>,
    pub(super) lost: Node,
    pub(super) deadline: Duration,
    /// etcd has the peer as outdated.
    pub(super) recorded: bool,
}

/// Why the former owner is known not to answer clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    Fenced,
    Attested,
    SteppedDown,
}

pub(crate) struct EtcdEngine {
    /// Its `known`, `manual_marker` and `abandoned` follow the state directory.
    pub(super) setup: EtcdSetup,
    /// `None` until there is a record.
    pub(super) machine: Option<Agent>,
    /// Tells the tickets of one machine from those of the next.
    pub(super) incarnation: u64,
    /// The machine has the grace time of an earlier placement.
    pub(super) machine_outdated: bool,
    pub(super) phase: Phase,
    pub(super) urgency: Urgency,
    pub(super) view: ha_arbiter::Drbd,
    /// The configured times with the kernel's ping times.
    pub(super) timing: Config,
    /// By how much the last reading was late.
    pub(super) lag: Duration,
    /// The last moment at which all peers were certainly connected.
    pub(super) connected_at: Duration,
    /// See [`Agent::set_outdated`].
    pub(super) outdated: Nodes,
    /// The disconnected peers that DRBD shows as Outdated, and since when.
    pub(super) marked_outdated: (Nodes, Duration),
    /// The client lease has ended, so the containers are off the network.
    pub(super) is_isolated: bool,
    /// A client lease is configured, but cannot be kept.
    pub(super) ignores_client_lease: bool,
    pub(super) reachability: Reachability,
    pub(super) resuming: bool,
    /// As Primary, this node could acknowledge writes that a current peer lacks.
    pub(super) loses_writes: bool,
    pub(super) files_due_at: Duration,
    pub(super) files_read_at: Duration,
    /// Since when I/O is suspended for a lost peer, and when this agent may resume it.
    pub(super) lost_at: Option<Duration>,
    pub(super) thaw_at: Duration,
    /// This owner has stepped down, and tells its peers not to wait for its lease.
    pub(super) stands_aside: bool,
    pub(super) state_dir: Check,
    pub(super) preflight: Check,
    pub(super) handlers: BTreeMap<ClientId, Handler>,
    pub(super) remind_at: Option<Duration>,

    pub(super) record: Option<VersionedRecord>,
    /// The last read found no record.
    pub(super) no_record: bool,
    /// When the store may next ask etcd without the machine.
    pub(super) observe_at: Duration,
    /// Writes wait until then for the record's revision to be saved.
    pub(super) saving_until: Duration,
    pub(super) known_unsaved: bool,
    pub(super) entering_manual: bool,
    pub(super) manual_error: Option<String>,
    /// The ledger has this node as active. Only read while there is no record.
    pub(super) claimed: bool,

    pub(super) notes: Notes,
    pub(super) notes_version: u64,
    pub(super) announced: Option<MemberStatus>,
    pub(super) network_up: bool,
    pub(super) networks: crate::supervisor::node::NetworkStates,
    /// The last question of the active node whether this one can start.
    pub(super) question: Option<String>,
    /// Why this node gives the store up, and why the previous active node did.
    pub(super) own_fault: Option<String>,
    pub(super) peer_fault: Option<String>,

    pub(super) switchover: Switchover,
    pub(super) queued: Option<(SwitchoverRequest, Cause)>,
    /// The last request that was found in etcd, and the last one that this process has answered.
    pub(super) last_request: Option<String>,
    pub(super) last_answered: Option<String>,
    pub(super) draining: bool,
    /// Since when neither the client network nor etcd has been reachable.
    pub(super) cut_off_since: Option<Duration>,

    /// The former owner and the new epoch, from this node's failover until its start.
    pub(super) taken_from: Option<(Node, u64)>,
    /// The revision for which the machine has fencing evidence.
    pub(super) proved_in: Option<Revision>,
    pub(super) evidence: Option<Evidence>,
    /// Preferred nodes get to query the fence device first.
    pub(super) power_query_at: Duration,
    pub(super) failed_peer: FailedPeer,
}

impl EtcdEngine {
    pub(crate) fn new(
        service: &mut Service,
        cx: &mut Context<'_>,
        store: &StoreSetup,
        setup: &EtcdSetup,
    ) -> Self {
        let config = SessionConfig::new(&service.automatic().prefix, cx.me(), &setup.config);
        let session = cx.node.sessions.entry(setup.session);
        let session =
            session.or_insert_with(|| Session::new(config.machine(setup.machine.clone())));
        if let Err(e) = session.add(&service.name, setup.members.clone(), setup.known) {
            tracing::error!("{e}");
        }
        service.status.set_state(
            AgentState::Initializing,
            "waiting for the first response from etcd",
        );
        let mut engine = EtcdEngine {
            setup: setup.clone(),
            machine: None,
            incarnation: 0,
            machine_outdated: false,
            phase: if store.claimed && !store.interrupted {
                Phase::Running
            } else {
                Phase::Stopped
            },
            urgency: Urgency::None,
            view: ha_arbiter::Drbd::default(),
            timing: Config::clone(&setup.config),
            lag: Duration::ZERO,
            connected_at: Duration::ZERO,
            outdated: Nodes::NONE,
            marked_outdated: (Nodes::NONE, Duration::ZERO),
            is_isolated: false,
            ignores_client_lease: false,
            reachability: Reachability::default(),
            resuming: false,
            loses_writes: false,
            files_due_at: Duration::ZERO,
            files_read_at: Duration::ZERO,
            lost_at: None,
            thaw_at: Duration::ZERO,
            stands_aside: false,
            state_dir: Check::state_dir(),
            preflight: Check::preflight(),
            handlers: BTreeMap::new(),
            remind_at: None,
            record: None,
            no_record: false,
            observe_at: Duration::ZERO,
            saving_until: Duration::ZERO,
            known_unsaved: false,
            entering_manual: false,
            manual_error: None,
            claimed: store.claimed,
            notes: Notes::default(),
            notes_version: 0,
            announced: None,
            network_up: true,
            networks: Default::default(),
            question: None,
            own_fault: None,
            peer_fault: None,
            switchover: Switchover::None,
            queued: None,
            last_request: None,
            last_answered: None,
            draining: false,
            cut_off_since: None,
            taken_from: None,
            proved_in: None,
            evidence: None,
            power_query_at: Duration::ZERO,
            failed_peer: FailedPeer::default(),
        };
        log_failover_time(service, &setup.config, engine.offered_client_lease(service));
        if let Some(renewed) = setup.renewed {
            let machine = engine.start_machine(renewed);
            if store.claimed {
                machine.confirm_first(cx.now);
            }
        }
        engine
    }

    pub(super) fn start_machine(&mut self, renewed: Duration) -> &mut Agent {
        self.incarnation += 1;
        (self.machine_outdated, self.proved_in) = (false, None);
        self.machine
            .insert(Agent::new(self.setup.me, Arc::clone(&self.setup.config), renewed).aligned())
    }

    /// Begins anew, as after a restart of the agent: the service counts as not started.
    pub(super) fn reset(&mut self, service: &mut Service) {
        self.phase = Phase::Stopped;
        if let Some(renewed) = self.machine.as_ref().map(Agent::renewed) {
            self.start_machine(renewed);
        }
        service.schedule.invalidate();
    }

    pub(super) fn stopped(&mut self, service: &mut Service) {
        match self.moving_to() {
            Some(_) => self.phase = Phase::Stopped,
            None => self.reset(service),
        }
    }

    pub(super) fn ask(
        &self,
        service: &Service,
        cx: &mut Context<'_>,
        asker: Asker,
        request: Request,
    ) {
        let now = cx.now;
        cx.session(self.setup.session)
            .ask(now, &service.name, asker, request);
    }

    pub(super) fn name(&self, node: Node) -> &str {
        self.setup.members.name(node).unwrap_or_default()
    }

    pub(super) fn peers(&self) -> Nodes {
        self.setup.config.nodes.without(self.setup.me)
    }

    /// The record on which the machine acts.
    pub(super) fn seen(&self) -> Option<VersionedRecord> {
        self.machine.as_ref()?.seen().copied()
    }

    pub(super) fn is_owner(&self) -> bool {
        self.record
            .is_some_and(|seen| seen.record.owner == self.setup.me)
    }

    pub(super) fn moving_to(&self) -> Option<Node> {
        match self.switchover {
            Switchover::Moving { to, .. } => Some(to),
            _ => None,
        }
    }

    pub(super) fn is_switching(&self) -> bool {
        self.queued.is_some() || !matches!(self.switchover, Switchover::None)
    }
}

fn log_failover_time(service: &Service, config: &Config, client_lease: Option<Duration>) {
    let by_client_lease = client_lease.zip(config.notices_loss);
    let (within, more) = match (by_client_lease, &service.resource.fence) {
        (Some((lease, detection)), _) => (lease + detection + TICK, ""),
        (None, Fence::Operator) => (config.takeover_within(), ""),
        (None, _) => (
            config.takeover_within() - config.lease,
            ", plus the time to fence it; if the node is already off, as soon as DRBD detects \
             the failure",
        ),
    };
    tracing::info!(
        resource = %service.name,
        "failover begins within {} s of a node failure (or of the election, if etcd's leader \
         fails too){more}",
        within.as_secs()
    );
}

/// The name of a request in crash points.
pub(super) fn request_name(request: &Request) -> &'static str {
    match request {
        Request::Observe => "observe",
        Request::Acquire(_) => "acquire",
        Request::Renew(_) => "renew",
        Request::Release(_) => "release",
        Request::MarkOutdated(_) => "mark-outdated",
        Request::MarkCurrent(_) => "mark-current",
    }
}
