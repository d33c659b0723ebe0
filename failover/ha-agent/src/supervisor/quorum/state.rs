//! The state of the quorum engine for one store.

use std::time::Duration;

use ha_arbiter::quorum::{Agent, Config, Observation};
use ha_failover::facts::{Disk, Drbd, PeerFacts};

use super::rejoin::DisarmedModeQueries;
use super::vote::VoteTracker;
use crate::host::{FailedNodes, LocalState, QuorumSetup, StoreSetup};
use crate::supervisor::kernel;
use crate::supervisor::node::{Context, MAX_READING_INTERVAL, RETRY_DELAY};
use crate::supervisor::service::{Cause, Service};

/// How much longer a node waits before a takeover for each more preferred node that could take over
/// as well.
const DELAY_PER_PREFERRED_NODE: Duration = Duration::from_secs(2);

/// The progress of a switchover. The `String` in a variant is the name of the target node.
pub(super) enum SwitchoverStage {
    None,
    /// This node is being added to the store's failed nodes, so that the store does not return.
    RecordingFailedNode(String, Cause),
    /// The write of the list of failed nodes has ended, and the switchover begins as soon as no
    /// operation is running.
    ReadyToBegin(String, Cause),
    /// The store cannot be stopped cleanly, so the target is asked whether it could take over. If
    /// it can, the recovery ladder frees the store by force.
    CheckingTarget(String, Cause),
    Running(Cause),
}

/// The steps of a system shutdown.
#[derive(Clone, Copy)]
pub(super) enum ShutdownStage {
    NotBegun,
    /// This node stays active until this time at most, so that the peer can become sure that its
    /// vote counts.
    WaitingForPeerVote(Duration),
    Stopping,
}

pub(crate) struct QuorumEngine {
    pub(super) setup: QuorumSetup,
    pub(super) has_replica: bool,
    pub(super) state_machine: Agent,
    pub(super) observation: Observation,
    pub(super) local_state: LocalState,
    pub(super) local_state_due_at: Duration,
    pub(super) vote_tracker: VoteTracker,
    /// The peer is not yet sure that its vote counts, so it would not take over if this node failed
    /// now.
    pub(super) peer_doubts_its_vote: bool,
    /// Why the kernel's `quorum` setting is unsafe, if it is.
    pub(super) quorum_setting_problem: Option<String>,
    pub(super) disarmed_mode_queries: DisarmedModeQueries,
    /// The service is fully started on this node, which has quorum.
    pub(super) serves_with_quorum: bool,
    /// The service may be only partly running, because the last start has not completed or
    /// containers were stopped since.
    pub(super) service_may_be_partly_running: bool,
    /// A command or a failed switchover has worked on the store. The operation journal must be read
    /// to learn whether that work was interrupted.
    pub(super) needs_journal_check: bool,
    /// The agent has stopped the service. This flag overrides the ledger, which still records this
    /// node as active if the stop could not write to it.
    pub(super) stopped_by_agent: bool,
    /// Why DRBD refused the last promotion.
    pub(super) promotion_refusal: Option<String>,
    pub(super) next_trial_promotion_at: Duration,
    /// The nodes on which a container has exhausted its restarts. The list is kept in the store, so
    /// it is `None` unless the store is active here.
    pub(super) failed_nodes: Option<FailedNodes>,
    pub(super) switchover: SwitchoverStage,
    /// Until when this node leaves the store to a peer after a forced stop.
    pub(super) leave_store_to_peer_until: Duration,
    pub(super) shutdown_stage: ShutdownStage,
}

impl QuorumEngine {
    pub(crate) fn new(
        service: &mut Service,
        cx: &Context<'_>,
        store: &StoreSetup,
        setup: &QuorumSetup,
    ) -> Self {
        let config = state_machine_config(service);
        tracing::info!(
            resource = %service.name,
            "failover begins within {:.1} s of a node failure; a node steps down within {} s of \
             losing quorum",
            (setup.detection + config.grace).as_secs_f32(),
            config.stop.as_secs()
        );
        service.status.decides = true;
        if store.claimed {
            set_kill_and_reset_deadline(service, Some(cx.now + config.stop));
        }
        QuorumEngine {
            setup: setup.clone(),
            has_replica: service.resource.has_data(cx.me()),
            state_machine: Agent::new(cx.now),
            observation: Observation::default(),
            local_state: LocalState {
                claimed: store.claimed,
                mounted: store.claimed,
                ..LocalState::default()
            },
            local_state_due_at: Duration::ZERO,
            vote_tracker: VoteTracker::new(setup.counted, setup.detection),
            peer_doubts_its_vote: false,
            quorum_setting_problem: None,
            disarmed_mode_queries: DisarmedModeQueries::default(),
            serves_with_quorum: false,
            service_may_be_partly_running: store.interrupted,
            needs_journal_check: false,
            stopped_by_agent: false,
            promotion_refusal: None,
            next_trial_promotion_at: Duration::ZERO,
            failed_nodes: None,
            switchover: SwitchoverStage::None,
            leave_store_to_peer_until: Duration::ZERO,
            shutdown_stage: ShutdownStage::NotBegun,
        }
    }

    /// Builds the input of the state machine from a reading that began `reading_age` ago.
    pub(super) fn build_observation(
        &mut self,
        service: &Service,
        cx: &Context<'_>,
        drbd: &Drbd,
        reading_age: Duration,
    ) -> Observation {
        let replica_nodes = service.resource.data_nodes();
        self.quorum_setting_problem = kernel::quorum_setting_problem(drbd, replica_nodes.len());
        self.peer_doubts_its_vote = self
            .vote_tracker
            .peer_unsure_of_quorum_until()
            .is_some_and(|until| cx.now < until);
        let more_preferred_nodes = replica_nodes.iter().take_while(|node| **node != cx.me());
        let more_preferred_nodes = more_preferred_nodes
            .filter(|node| drbd.peers.get(**node).is_some_and(PeerFacts::is_up_to_date));
        let quorum_lost_since_reading = reading_age > MAX_READING_INTERVAL
            && cx
                .host
                .announced(&service.name)
                .is_some_and(|events| !events.quorum);
        let drbd_has_quorum = !drbd.lacks_quorum() && !quorum_lost_since_reading;
        let local_state = &self.local_state;
        Observation {
            primary: service.is_primary,
            quorum: drbd_has_quorum && self.quorum_setting_problem.is_none(),
            fit: drbd
                .volumes
                .values()
                .all(|volume| matches!(volume.disk, Disk::UpToDate | Disk::Consistent)),
            uncounted: self.vote_tracker.own_vote_is_in_doubt(),
            waits: !drbd_has_quorum && drbd.quorum.as_ref().is_some_and(|quorum| quorum.suspends),
            left: (local_state.claimed && !self.stopped_by_agent) || local_state.mounted,
            whole: local_state.claimed
                && local_state.mounted
                && !self.service_may_be_partly_running,
            served: drbd.primary_peer().is_some(),
            preferred: u32::try_from(more_preferred_nodes.count()).unwrap_or(u32::MAX),
        }
    }
}

pub(super) fn state_machine_config(service: &Service) -> Config {
    let automatic = service.automatic_settings();
    Config {
        grace: automatic.grace,
        turn: DELAY_PER_PREFERRED_NODE,
        pause: RETRY_DELAY,
        stop: automatic.lease,
    }
}

/// Sets the time at which the host kills the containers and the watchdog resets the node. `None`
/// lifts both deadlines.
pub(super) fn set_kill_and_reset_deadline(service: &mut Service, deadline: Option<Duration>) {
    service.use_watchdog(
        Duration::from_secs(service.automatic_settings().lease.as_secs() / 2),
        deadline,
    );
    service.deadlines.silence = deadline;
}

/// Whether DRBD has stopped connecting to a peer or the tiebreaker. DRBD does so on both ends of a
/// connection when an old Primary returns before it has stepped down.
pub(super) fn has_given_up_connecting(drbd: &Drbd) -> bool {
    drbd.given_up() || drbd.peers.values().any(PeerFacts::given_up)
}
