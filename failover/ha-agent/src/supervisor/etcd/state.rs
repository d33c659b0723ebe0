//! The state of the etcd engine for one store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ha_arbiter::etcd::{Session, SessionConfig};
use ha_arbiter::{Agent, Config, Helper, Node, Nodes, Request, Revision, Step, VersionedRecord};
use ha_failover::agent::AgentState;
use ha_failover::placement::Fence;

use super::client_lease::EtcdReachability;
use super::failed_peer::FailedPeerRecovery;
use super::notes::{MemberStatus, Notes, SwitchoverRequest};
use super::readiness::CachedCheck;
use super::replica::ReplicaWatch;
use crate::host::{ClientId, EtcdSetup, StoreSetup};
use crate::supervisor::node::{Context, EtcdRequester, MAX_READING_INTERVAL};
use crate::supervisor::service::{Cause, Service};

/// The state of the service on this node. Clients may get answers in every phase but `Stopped`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServicePhase {
    Stopped,
    Starting,
    Running,
    /// The start has failed, and whatever it has mounted or started must be stopped.
    StartFailed,
}

/// How urgently this node must stop the service because it has lost the right to run it. A
/// switchover is not urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopUrgency {
    None,
    /// The containers have until the lease's deadline to shut down cleanly.
    ByDeadline,
    /// The containers are killed at once, because the store cannot write or a stop has failed.
    Now,
}

pub(super) enum Switchover {
    None,
    /// The switchover's target is asked whether it can start the store, because its last report may
    /// be out of date.
    AskingTarget {
        id: String,
        to: String,
        cause: Cause,
        /// When this node stops waiting for the target's answer.
        until: Duration,
    },
    /// The service is being stopped on this node, after which the record names the target as the
    /// owner.
    HandingOver {
        to: Node,
        cause: Cause,
        /// When the handover began.
        since: Duration,
        refused_stops: u32,
        /// A failed stop may have stopped part of the service, which must be started again if the
        /// switchover is aborted.
        service_partly_stopped: bool,
    },
}

impl Switchover {
    pub(super) fn handing_over(to: Node, cause: Cause, since: Duration) -> Self {
        Switchover::HandingOver {
            to,
            cause,
            since,
            refused_stops: 0,
            service_partly_stopped: false,
        }
    }
}

/// A call of DRBD's fence-peer handler that the agent has not answered yet.
pub(super) struct FenceHandlerCall {
    pub(super) helper: Helper,
    /// The first step of the arbiter's [`Helper`]. The step is held back here until the agent has
    /// decided whether the peer may be outdated.
    pub(super) pending_first_step: Option<Step>,
    pub(super) lost_peer: Node,
    pub(super) deadline: Duration,
    /// Whether etcd has confirmed that the record lists the lost peer as outdated.
    pub(super) peer_is_outdated: bool,
}

/// Why the former owner is known not to answer clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OffEvidence {
    Fenced,
    Attested,
    SteppedDown,
}

pub(crate) struct EtcdEngine {
    /// The store's settings. The fields `known`, `manual_marker` and `abandoned` are updated
    /// together with their files in the state directory.
    pub(super) setup: EtcdSetup,
    /// The arbiter's state machine, or `None` while this node knows of no record.
    pub(super) state_machine: Option<Agent>,
    /// Counts the state machines that were started, so that a late answer to an earlier state
    /// machine is ignored.
    pub(super) state_machine_incarnation: u64,
    /// The state machine still uses the grace time of an earlier placement, and must be replaced.
    pub(super) state_machine_has_stale_grace: bool,
    pub(super) phase: ServicePhase,
    pub(super) stop_urgency: StopUrgency,
    /// DRBD's state in the last reading, as the input of the state machine.
    pub(super) drbd_view: ha_arbiter::Drbd,
    pub(super) replica: ReplicaWatch,
    /// The configured timeouts, adjusted to the failure detection time that the kernel uses.
    pub(super) timing: Config,
    /// How much older than `READING_AGE_ALLOWANCE` the last reading of DRBD was. This excess is
    /// added to the time that DRBD needs to detect a lost peer.
    pub(super) excess_reading_age: Duration,
    /// The last moment at which all peers were certainly connected.
    pub(super) all_peers_connected_at: Duration,
    /// The disconnected peers that cannot take over, because DRBD has marked them Outdated: see
    /// [`Agent::set_outdated`].
    pub(super) outdated_nodes: Nodes,
    /// When `outdated_nodes` last had a peer. That peer must connect again before it can take over,
    /// and counts the client lease from then.
    pub(super) peer_seen_outdated_at: Duration,
    /// The disconnected peers that DRBD shows as Outdated, and since when.
    pub(super) peers_marked_outdated_since: (Nodes, Duration),
    /// The client lease has ended, so the containers are off the network.
    pub(super) is_isolated: bool,
    /// A client lease is configured, but this node cannot honour it with the current settings. The
    /// flag keeps the warning from being logged repeatedly.
    pub(super) ignores_client_lease: bool,
    pub(super) etcd_reachability: EtcdReachability,
    /// A resume-io job is running.
    pub(super) resuming_io: bool,
    /// DRBD's protocol, fencing policy or fence-peer handler is unsafe, so that this node, as
    /// Primary, could acknowledge writes that a current peer lacks.
    pub(super) may_lose_writes: bool,
    /// When the settings of DRBD's fence-peer handler are next read from the ledger and drbd.conf,
    /// or `Duration::MAX` while that read is running.
    pub(super) fence_setup_due_at: Duration,
    pub(super) fence_setup_read_at: Duration,
    /// Since when I/O is suspended because a peer was lost.
    pub(super) peer_lost_at: Option<Duration>,
    /// From when the agent may outdate a lost peer itself. Until then, only DRBD's fence-peer
    /// handler outdates the peer.
    pub(super) may_outdate_peer_at: Duration,
    /// This node has stepped down, and tells its peers that they need not wait for its lease.
    pub(super) announces_step_down: bool,
    pub(super) state_dir_check: CachedCheck,
    pub(super) preflight_check: CachedCheck,
    pub(super) mounts_check: CachedCheck,
    pub(super) fence_handler_calls: BTreeMap<ClientId, FenceHandlerCall>,
    /// When this node next repeats its report that the resync has ended, while the record still
    /// lists this node as outdated.
    pub(super) next_resync_end_report_at: Option<Duration>,

    /// The newest ownership record that etcd has returned, whether the engine or its state machine
    /// asked for it.
    pub(super) record: Option<VersionedRecord>,
    /// The last read of etcd found no record for this store.
    pub(super) etcd_has_no_record: bool,
    /// When the engine may next send a request of its own to etcd, apart from those of the state
    /// machine. It is `Duration::MAX` while such a request is under way.
    pub(super) next_request_at: Duration,
    /// Until when a start or a resumption of I/O waits for the record's revision to be saved.
    pub(super) revision_save_deadline: Duration,
    pub(super) revision_save_failed: bool,
    pub(super) entering_manual_mode: bool,
    pub(super) leaving_manual_mode: bool,
    pub(super) manual_mode_entry_error: Option<String>,
    /// The ledger records this node as active. The ledger is only read while there is no record.
    pub(super) ledger_says_active: bool,

    pub(super) notes: Notes,
    pub(super) notes_version: u64,
    /// The status that this node has last written to its note in etcd.
    pub(super) published_member_status: Option<MemberStatus>,
    pub(super) client_networks_up: bool,
    pub(super) client_network_states: crate::supervisor::node::NetworkStates,
    /// The id of the active node's last question whether this node can start the store.
    pub(super) last_readiness_question_id: Option<String>,
    /// The fault for which this node gives the store up.
    pub(super) own_step_down_fault: Option<String>,
    /// The fault for which the previous active node gave the store up.
    pub(super) peer_step_down_fault: Option<String>,

    pub(super) switchover: Switchover,
    pub(super) queued_switchover: Option<(SwitchoverRequest, Cause)>,
    /// The id of the last switchover request that was found in etcd.
    pub(super) last_switchover_request_id: Option<String>,
    /// The id of the last switchover request that this process has answered.
    pub(super) last_answered_switchover_id: Option<String>,
    pub(super) is_draining: bool,
    /// Since when neither the client network nor etcd has been reachable.
    pub(super) network_and_etcd_lost_since: Option<Duration>,

    /// The node from which this node has taken the record, and the record's new epoch. The value is
    /// cleared when the service starts here.
    pub(super) former_owner_and_epoch: Option<(Node, u64)>,
    /// The revision of the record at which the state machine was given evidence that the former
    /// owner is off. The evidence counts for that revision only.
    pub(super) record_revision_when_peer_was_off: Option<Revision>,
    pub(super) off_evidence: Option<OffEvidence>,
    /// From when this node may ask the fence device whether the owner is off. Less preferred nodes
    /// wait longer, so that a preferred node takes over first.
    pub(super) may_query_owner_power_at: Duration,
    pub(super) failed_peer_recovery: FailedPeerRecovery,
}

impl EtcdEngine {
    pub(crate) fn new(
        service: &mut Service,
        cx: &mut Context<'_>,
        store: &StoreSetup,
        setup: &EtcdSetup,
    ) -> Self {
        let session_config =
            SessionConfig::new(&service.automatic_settings().prefix, cx.me(), &setup.config);
        let session = cx.node.etcd_sessions.entry(setup.session);
        let session =
            session.or_insert_with(|| Session::new(session_config.machine(setup.machine.clone())));
        if let Err(e) = session.add(&service.name, setup.members.clone(), setup.known) {
            tracing::error!("{e}");
        }
        if let Some(id) = &setup.store {
            session.set_store(&service.name, id);
        }
        service.status.set_state(
            AgentState::Initializing,
            "waiting for the first response from etcd",
        );
        let mut engine = EtcdEngine {
            setup: setup.clone(),
            state_machine: None,
            state_machine_incarnation: 0,
            state_machine_has_stale_grace: false,
            phase: if store.claimed && !store.interrupted {
                ServicePhase::Running
            } else {
                ServicePhase::Stopped
            },
            stop_urgency: StopUrgency::None,
            drbd_view: ha_arbiter::Drbd::default(),
            replica: ReplicaWatch::default(),
            timing: Config::clone(&setup.config),
            excess_reading_age: Duration::ZERO,
            all_peers_connected_at: Duration::ZERO,
            outdated_nodes: Nodes::NONE,
            peer_seen_outdated_at: Duration::ZERO,
            peers_marked_outdated_since: (Nodes::NONE, Duration::ZERO),
            is_isolated: false,
            ignores_client_lease: false,
            etcd_reachability: EtcdReachability::default(),
            resuming_io: false,
            may_lose_writes: false,
            fence_setup_due_at: Duration::ZERO,
            fence_setup_read_at: Duration::ZERO,
            peer_lost_at: None,
            may_outdate_peer_at: Duration::ZERO,
            announces_step_down: false,
            state_dir_check: CachedCheck::state_dir(),
            preflight_check: CachedCheck::preflight(),
            mounts_check: CachedCheck::mounts(),
            fence_handler_calls: BTreeMap::new(),
            next_resync_end_report_at: None,
            record: None,
            etcd_has_no_record: false,
            next_request_at: Duration::ZERO,
            revision_save_deadline: Duration::ZERO,
            revision_save_failed: false,
            entering_manual_mode: false,
            leaving_manual_mode: false,
            manual_mode_entry_error: None,
            ledger_says_active: store.claimed,
            notes: Notes::default(),
            notes_version: 0,
            published_member_status: None,
            client_networks_up: true,
            client_network_states: Default::default(),
            last_readiness_question_id: None,
            own_step_down_fault: None,
            peer_step_down_fault: None,
            switchover: Switchover::None,
            queued_switchover: None,
            last_switchover_request_id: None,
            last_answered_switchover_id: None,
            is_draining: false,
            network_and_etcd_lost_since: None,
            former_owner_and_epoch: None,
            record_revision_when_peer_was_off: None,
            off_evidence: None,
            may_query_owner_power_at: Duration::ZERO,
            failed_peer_recovery: FailedPeerRecovery::default(),
        };
        log_failover_time(service, &setup.config, engine.offered_client_lease(service));
        if let Some(last_renewal_at) = setup.renewed {
            let state_machine = engine.start_state_machine(last_renewal_at);
            if store.claimed {
                state_machine.confirm_first(cx.now);
            }
        }
        engine
    }

    pub(super) fn start_state_machine(&mut self, last_renewal_at: Duration) -> &mut Agent {
        self.state_machine_incarnation += 1;
        (
            self.state_machine_has_stale_grace,
            self.record_revision_when_peer_was_off,
        ) = (false, None);
        self.state_machine.insert(
            Agent::new(
                self.setup.me,
                Arc::clone(&self.setup.config),
                last_renewal_at,
            )
            .aligned(),
        )
    }

    /// Marks the service as stopped and replaces the state machine, as after a restart of the
    /// agent. The time of the last renewal is kept.
    pub(super) fn restart_state_machine(&mut self, service: &mut Service) {
        self.phase = ServicePhase::Stopped;
        if let Some(last_renewal_at) = self.state_machine.as_ref().map(Agent::renewed) {
            self.start_state_machine(last_renewal_at);
        }
        service.schedule.invalidate_readings();
    }

    pub(super) fn note_service_stopped(&mut self, service: &mut Service) {
        match self.switchover_target() {
            Some(_) => self.phase = ServicePhase::Stopped,
            None => self.restart_state_machine(service),
        }
    }

    pub(super) fn ask_etcd(
        &self,
        service: &Service,
        cx: &mut Context<'_>,
        requester: EtcdRequester,
        request: Request,
    ) {
        let now = cx.now;
        cx.etcd_session(self.setup.session)
            .ask(now, &service.name, requester, request);
    }

    pub(super) fn node_name(&self, node: Node) -> &str {
        self.setup.members.name(node).unwrap_or_default()
    }

    pub(super) fn peers(&self) -> Nodes {
        self.setup.config.nodes.without(self.setup.me)
    }

    /// The record as the state machine has last seen it, which may be older than `self.record`.
    pub(super) fn state_machine_record(&self) -> Option<VersionedRecord> {
        self.state_machine.as_ref()?.seen().copied()
    }

    pub(super) fn is_owner(&self) -> bool {
        self.record
            .is_some_and(|versioned| versioned.record.owner == self.setup.me)
    }

    pub(super) fn switchover_target(&self) -> Option<Node> {
        match self.switchover {
            Switchover::HandingOver { to, .. } => Some(to),
            _ => None,
        }
    }

    pub(super) fn has_pending_switchover(&self) -> bool {
        self.queued_switchover.is_some() || !matches!(self.switchover, Switchover::None)
    }
}

fn log_failover_time(service: &Service, config: &Config, client_lease: Option<Duration>) {
    let client_lease_and_detection = client_lease.zip(config.notices_loss);
    let (failover_time, fencing_remark) =
        match (client_lease_and_detection, &service.resource.fence) {
            (Some((lease, detection)), _) => (lease + detection + MAX_READING_INTERVAL, ""),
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
         fails too){fencing_remark}",
        failover_time.as_secs()
    );
}

/// The name by which crash tests select a request to etcd as the point at which to kill the agent.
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
