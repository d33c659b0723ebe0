//! The quorum engine: drives [`ha_arbiter::quorum::Agent`] for one store.
//!
//! There is no record and no lease: the kernel promotes a node only where no other node can write.
//! That holds only if DRBD's `quorum` setting excludes the other side of a partition. With a weaker
//! setting, the engine tells the state machine that this node has no quorum, so that the service
//! does not run here.
//!
//! Quorum blocks writes, but does not stop containers from answering clients. The engine must
//! therefore keep the deadlines up to date while a command or an operation works on the store, and
//! while DRBD cannot be read.

mod actions;
mod moves;
mod rejoin;
mod report;
mod state;
mod vote;

use std::time::Duration;

use ha_arbiter::quorum::Agent;
use ha_failover::agent::{AgentRequest, AgentResponse, AgentState};
use ha_failover::disarmed::{Disarmed, Mode};
use ha_failover::exit::fence_peer::NOT_FENCED;

use super::engine::Engine;
use super::node::Context;
use super::service::{Cause, CauseKind, EndedOperation, Service};
use crate::host::{
    ClientId, EngineSetup, FailedNodes, JobResult, Operation, Output, StopReason, StoreJob,
    StoreReading,
};
pub(super) use state::QuorumEngine;
use state::{SwitchoverStage, has_given_up_connecting};

/// How often the ledger, mount and lock of a store are read while nothing happens to the store.
const LOCAL_STATE_READ_INTERVAL: Duration = Duration::from_secs(10);

/// The agent learns from the state directory whether an operator's command is still running. If a
/// periodic read of that directory is this late, the agent assumes that the command has ended.
const ASSUME_COMMAND_ENDED_AFTER: Duration = Duration::from_secs(60);

/// How long this node waits for a peer to take over a store that was stopped here by force, before
/// it may start the store again itself.
const WAIT_FOR_PEER_TAKEOVER: Duration = Duration::from_secs(20);

impl Engine for QuorumEngine {
    fn reconcile(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        reading: &StoreReading,
        reading_age: Duration,
    ) {
        let (drbd, in_manual_mode) = (&*reading.drbd, apply_disarmed_mode(service, cx));
        self.serves_with_quorum = false;
        if !self.has_replica {
            service.set_active_node(cx.now, drbd.primary_peer());
            service
                .status
                .set_state(AgentState::Tiebreaker, "diskless tiebreaker");
            if !in_manual_mode && has_given_up_connecting(drbd) {
                service.bring_drbd_up(cx);
            }
            return;
        }
        self.infer_unmount_from_demotion(service, service.is_primary, !drbd.lacks_quorum());
        if let Some(local_state) = &reading.local {
            self.local_state.clone_from(local_state);
            self.local_state_due_at = cx.now + LOCAL_STATE_READ_INTERVAL;
        } else if cx.now > self.local_state_due_at + ASSUME_COMMAND_ENDED_AFTER
            && self.local_state.command.take().is_some()
        {
            // The store's local state has been unreadable for too long, so assume that the
            // operator's command has ended and that a Primary has the store mounted. The health
            // checks then resume, and notice if the command has left the service incomplete.
            (self.local_state.claimed, self.local_state.mounted) =
                (service.is_primary, service.is_primary);
            self.needs_journal_check = false;
        }
        self.stopped_by_agent &= !service.is_primary;
        self.disarmed_mode_queries
            .query_connected_peers(service, cx, drbd);
        if let Some(vote_file) = self.vote_tracker.update_from_reading(cx.now, reading) {
            service.submit(cx, StoreJob::Save(vote_file));
        }
        let previous_observation = self.observation;
        self.observation = self.build_observation(service, cx, drbd, reading_age);
        self.report_roles(service, cx, drbd);
        if !self.observation.primary && !self.observation.left {
            service.end_eviction();
        }
        if service.is_evicting() {
            self.update_deadlines_only(service, cx.now);
            service.stop_if_evicted(cx, None);
        } else if in_manual_mode && service.is_idle() {
            service.clear_deadlines();
            service.clear_stuck();
            (self.state_machine, self.needs_journal_check) = (Agent::new(cx.now), true);
            let status_text = service.status.disarmed.as_ref().map(Disarmed::line);
            service
                .status
                .set_state(AgentState::Manual, status_text.unwrap_or_default());
        } else if self.observation != previous_observation && !service.schedule.has_local_state {
            // DRBD's state has changed, possibly through an operator's command. Decide only after a
            // reading that includes the store's ledger, mount and lock, which would show that
            // command.
            service.schedule.request_reading();
            self.update_deadlines_only(service, cx.now);
        } else {
            self.poll_and_act(service, cx, drbd);
        }
    }

    fn reconcile_without_reading(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let in_manual_mode = apply_disarmed_mode(service, cx);
        if in_manual_mode || !self.has_replica {
            return service.clear_deadlines();
        }
        // Without a reading, take the role and the quorum from DRBD's event stream. If that stream
        // is not available either, the deadlines stay unchanged.
        if let Some(drbd_events) = cx.host.announced(&service.name) {
            self.infer_unmount_from_demotion(service, drbd_events.primary, drbd_events.quorum);
            self.observation.primary = drbd_events.primary;
            self.observation.quorum = drbd_events.quorum && self.quorum_setting_problem.is_none();
            self.update_deadlines_only(service, cx.now);
        }
    }

    fn reconcile_while_drbd_down(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        let in_manual_mode = apply_disarmed_mode(service, cx);
        (self.observation, self.local_state, self.serves_with_quorum) = Default::default();
        service.end_eviction();
        service.handle_drbd_down(cx, in_manual_mode);
    }

    fn finish_step(&mut self, service: &mut Service, _: &mut Context<'_>) {
        service.status.obstacle = self.obstacle_to_failover(service);
    }

    fn operation_ended(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        ended_operation: EndedOperation,
    ) {
        match (ended_operation.operation, ended_operation.result) {
            (Operation::Start { .. }, Ok(_)) => {
                (self.service_may_be_partly_running, self.promotion_refusal) = (false, None);
                (self.local_state.claimed, self.local_state.mounted) = (true, true);
            }
            (Operation::Start { .. }, Err(failure)) => {
                self.start_failed(service, cx, failure, ended_operation.cancelled)
            }
            (Operation::Stop | Operation::ForceStop | Operation::Switch(_), Ok(_)) => {
                (
                    self.stopped_by_agent,
                    self.local_state.mounted,
                    self.switchover,
                ) = (true, false, SwitchoverStage::None);
            }
            (Operation::Stop | Operation::ForceStop, Err(failure)) => {
                self.service_may_be_partly_running = true;
                service.delay_next_operation(cx.now);
                service.note_start_or_stop_failure(cx.now, &failure.why);
            }
            (Operation::Switch(to), Err(failure)) => self.switch_failed(service, cx, to, &failure),
            (Operation::ExplainQuorum, result) => {
                self.promotion_refusal = result.err().map(|failure| failure.why)
            }
            (Operation::Examine, result) => {
                self.service_may_be_partly_running = matches!(result, Ok(Output::Interrupted(true)))
            }
            _ => {}
        }
    }

    fn job_ended(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        job: StoreJob,
        result: JobResult,
    ) {
        match (job, result) {
            (StoreJob::SyncMode(peer), result) => self
                .disarmed_mode_queries
                .query_ended(service, cx.now, peer, result),
            (StoreJob::ReadFailedNodes, Ok(Output::FailedNodes(failed_nodes))) => {
                self.failed_nodes = Some(failed_nodes)
            }
            (StoreJob::AskStandby(_), result) => self.target_check_ended(service, result),
            (StoreJob::WriteFailedNodes(_), result) => self.failed_nodes_written(service, result),
            _ => {}
        }
    }

    fn handle_request(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        client: ClientId,
        request: &AgentRequest,
    ) -> Result<(), String> {
        if !matches!(request, AgentRequest::FencePeer { .. }) {
            return Err(format!(
                "{} uses DRBD quorum: run `failover switch`, `failover takeover` or `failover \
                 maintenance`",
                service.name
            ));
        }
        let why = "DRBD quorum does not fence peers; set `fencing dont-care`".into();
        cx.host.respond(
            client,
            AgentResponse::FencePeer {
                status: NOT_FENCED,
                why,
            },
        );
        Ok(())
    }

    fn is_running_steadily(&self) -> bool {
        self.serves_with_quorum && matches!(self.switchover, SwitchoverStage::None)
    }

    fn objection_to_target(&self, _: &Service, peer: &str, cause: CauseKind) -> Option<String> {
        if cause == CauseKind::Stuck && self.peer_doubts_its_vote {
            return Some("its quorum vote is not yet sure to count".into());
        }
        self.failed_nodes
            .as_ref()?
            .get(peer)
            .filter(|_| cause.avoids_failed_nodes())
            .cloned()
    }

    fn switch_over(&mut self, service: &mut Service, cx: &mut Context<'_>, to: &str, cause: Cause) {
        if cause.kind == CauseKind::Stuck {
            return self.ask_if_target_can_take_over(service, cx, to, cause);
        }
        if cause.kind != CauseKind::Container {
            return self.begin_switch(service, cx, to.to_owned(), cause);
        }
        self.add_failed_node(service, cx, cx.me().to_owned(), &cause.text);
        self.switchover = SwitchoverStage::RecordingFailedNode(to.to_owned(), cause);
    }

    fn yield_to(&mut self, service: &mut Service, cx: &mut Context<'_>, _: &str, _: Cause) {
        self.leave_store_to_peer_until =
            cx.now + service.automatic_settings().grace + WAIT_FOR_PEER_TAKEOVER;
    }

    fn clear_failed_nodes(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if let Some(failed_nodes) = self.failed_nodes.as_mut().filter(|nodes| !nodes.is_empty()) {
            failed_nodes.clear();
            service.submit(cx, StoreJob::WriteFailedNodes(FailedNodes::new()));
        }
    }

    fn drain(&mut self, service: &mut Service, cx: &mut Context<'_>, reason: StopReason) -> bool {
        match reason {
            _ if !self.has_replica || service.is_evicted() => true,
            _ if !service.is_idle() => false,
            StopReason::Shutdown => self.shut_down(service, cx),
            _ => {
                self.switch_over_before_exit(service, cx);
                true
            }
        }
    }

    fn apply_changed_setup(&mut self, setup: &EngineSetup) -> bool {
        let EngineSetup::Quorum(new_setup) = setup else {
            return false;
        };
        self.setup.synchronous = new_setup.synchronous;
        true
    }

    fn needs_local_state(&self, service: &Service, now: Duration) -> bool {
        let is_idle_standby =
            self.observation.served && !self.observation.left && self.local_state.command.is_none();
        let store_is_steady =
            (self.serves_with_quorum || is_idle_standby) && !service.schedule.awaits_new_reading();
        self.has_replica && (!store_is_steady || now >= self.local_state_due_at)
    }
}

impl QuorumEngine {
    /// Records the store as unmounted if this node has become Secondary while it kept quorum and no
    /// eviction was under way. With quorum, only an eviction demotes a mounted store, so the mount
    /// need not be read to know this.
    fn infer_unmount_from_demotion(
        &mut self,
        service: &Service,
        is_primary: bool,
        has_quorum: bool,
    ) {
        if self.observation.primary
            && self.observation.quorum
            && !is_primary
            && has_quorum
            && !service.is_evicting()
        {
            (self.local_state.mounted, self.local_state.claimed) = (false, false);
        }
    }
}

/// Applies the node's disarmed mode to the store. Returns whether the store is in manual mode.
fn apply_disarmed_mode(service: &mut Service, cx: &Context<'_>) -> bool {
    let disarmed = cx.node.modes.disarmed.as_ref();
    service.set_disarmed(disarmed);
    service.status.decides = disarmed.is_none_or(|disarmed| disarmed.mode != Mode::Ignore);
    !service.status.decides
}
