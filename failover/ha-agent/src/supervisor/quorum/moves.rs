//! Switchovers of a quorum store, which reach the target by ssh, and the system's shutdown.
//!
//! At a shutdown the store is stopped, and DRBD is taken down, while the node is still connected,
//! so that the peers keep their quorum. Before that, the active node waits a limited time until the
//! peer is sure that its vote counts. Otherwise the peer would not take over.

use ha_failover::agent::AgentState;

use super::state::{QuorumEngine, ShutdownStage, SwitchoverStage};
use crate::host::{FailedNodes, Failure, FailureKind, JobResult, Operation, StoreJob};
use crate::supervisor::engine::Engine;
use crate::supervisor::node::Context;
use crate::supervisor::service::{Cause, CauseKind, Service};

impl QuorumEngine {
    pub(super) fn advance_switchover(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if !self.serves_with_quorum {
            (self.failed_nodes, self.switchover) = (None, SwitchoverStage::None);
        } else if self.failed_nodes.is_none() {
            self.failed_nodes = Some(FailedNodes::new());
            service.submit(cx, StoreJob::ReadFailedNodes);
        } else if let (SwitchoverStage::ReadyToBegin(to, cause), true) =
            (&self.switchover, service.is_idle())
        {
            self.begin_switch(service, cx, to.clone(), cause.clone());
        }
    }

    pub(super) fn begin_switch(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        to: String,
        cause: Cause,
    ) {
        service.status.set_state(
            AgentState::SwitchingOver,
            format!("switching over to {to}: {}", cause.text),
        );
        service.begin_operation(cx, Operation::Switch(to), Some(cause.reason(cx.me())));
        self.switchover = SwitchoverStage::Running(cause);
    }

    pub(super) fn ask_if_target_can_take_over(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        to: &str,
        cause: Cause,
    ) {
        service.submit(cx, StoreJob::AskStandby(to.to_owned()));
        self.switchover = SwitchoverStage::CheckingTarget(to.to_owned(), cause);
    }

    pub(super) fn target_check_ended(&mut self, service: &mut Service, result: JobResult) {
        let SwitchoverStage::CheckingTarget(to, cause) =
            std::mem::replace(&mut self.switchover, SwitchoverStage::None)
        else {
            return;
        };
        match result {
            Err(failure) => {
                service.switchover_failed(cause.kind, &format!("{to}: {}", failure.why))
            }
            Ok(_) => {
                (service.stuck_reason, service.last_operation_hung) =
                    (Some(cause.text), cause.kind == CauseKind::Stuck)
            }
        }
        service.schedule.wake();
    }

    pub(super) fn switch_failed(
        &mut self,
        service: &mut Service,
        cx: &mut Context<'_>,
        to: String,
        failure: &Failure,
    ) {
        let SwitchoverStage::Running(cause) =
            std::mem::replace(&mut self.switchover, SwitchoverStage::None)
        else {
            return;
        };
        let stop_was_obstructed =
            matches!(failure.kind, FailureKind::NotBegun | FailureKind::InUse);
        self.needs_journal_check |= !stop_was_obstructed;
        service.switchover_failed(cause.kind, &format!("{to}: {}", failure.why));
        match (cause.kind, failure.kind) {
            (kind, _) if stop_was_obstructed => {
                let store_is_locked = failure.kind == FailureKind::NotBegun;
                if service.must_move_even_by_force(cx, kind)
                    && !(store_is_locked && service.should_keep_waiting_for_lock(cx))
                {
                    self.ask_if_target_can_take_over(service, cx, &to, cause);
                }
            }
            (kind, FailureKind::TimedOut) if kind.is_fault() => {
                service.stuck_reason = Some(cause.text)
            }
            (CauseKind::Container, FailureKind::Failed) => {
                self.add_failed_node(service, cx, to, &failure.why)
            }
            _ => {}
        }
    }

    pub(super) fn add_failed_node(
        &mut self,
        service: &Service,
        cx: &mut Context<'_>,
        node: String,
        why: &str,
    ) {
        let failed_nodes = self.failed_nodes.get_or_insert_default();
        failed_nodes.insert(node, why.to_owned());
        service.submit(cx, StoreJob::WriteFailedNodes(failed_nodes.clone()));
    }

    pub(super) fn failed_nodes_written(&mut self, service: &mut Service, result: JobResult) {
        if let SwitchoverStage::RecordingFailedNode(to, cause) = &self.switchover {
            // The switchover continues even if the list of failed nodes could not be written to the
            // store, because an unwritable store is one more reason to leave this node.
            if let Err(failure) = result {
                tracing::warn!(resource = %service.name, "cannot record this node as failed: {}", failure.why);
            }
            self.switchover = SwitchoverStage::ReadyToBegin(to.clone(), cause.clone());
            service.schedule.wake();
        }
    }

    /// Begins a switchover to a peer because the agent is stopping, if the store is active on this
    /// node.
    pub(super) fn switch_over_before_exit(&mut self, service: &mut Service, cx: &mut Context<'_>) {
        if service.status.served_by.as_deref() != Some(cx.me()) {
            return;
        }
        let cause = Cause::new(CauseKind::Requested, "failover-agent is stopping");
        let disarmed = service.status.disarmed.as_ref();
        match disarmed.map_or_else(
            || self.choose_target(service, None, cause.kind),
            |disarmed_mode| Err(disarmed_mode.line()),
        ) {
            Ok(to) => self.begin_switch(service, cx, to, cause),
            Err(why) => service.switchover_failed(cause.kind, &why),
        }
    }

    /// Advances a system shutdown. The node leaves while it is connected, so that the peers keep
    /// their quorum without it. Returns `true` once the stop has ended and, on a Secondary, taking
    /// DRBD down has begun.
    pub(super) fn shut_down(&mut self, service: &mut Service, cx: &mut Context<'_>) -> bool {
        let stay_active_until = match self.shutdown_stage {
            ShutdownStage::NotBegun => {
                tracing::info!(resource = %service.name, "system shutdown: stopping cleanly");
                self.vote_tracker
                    .peer_unsure_of_quorum_until()
                    .unwrap_or_default()
            }
            ShutdownStage::WaitingForPeerVote(stay_active_until) => stay_active_until,
            ShutdownStage::Stopping => {
                if !service.is_primary {
                    service.begin_operation(cx, Operation::Down, None);
                }
                return true;
            }
        };
        // Delay the shutdown while the peer is not sure that its quorum vote counts. The peer can
        // become sure only while this node is active, and would otherwise never take over.
        if self.serves_with_quorum && self.peer_doubts_its_vote && cx.now < stay_active_until {
            self.shutdown_stage = ShutdownStage::WaitingForPeerVote(stay_active_until);
            service.status.set_state(
                AgentState::Stopping,
                "staying active until the peer's quorum vote is sure to count",
            );
        } else {
            self.shutdown_stage = ShutdownStage::Stopping;
            service.begin_operation(cx, Operation::Stop, None);
        }
        false
    }
}
